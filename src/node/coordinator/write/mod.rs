//! The write phase, from the merged rows to the last acknowledgement.
//!
//! `build` has the data type plan the write, follows `decision`, and stores the delta. `replicate` sends the delta to the owners,
//! and `fallback` to other nodes in place of unreachable owners. `rebuild` recovers a delta from stored state when a fallback node
//! needs it later. `tombstone` decides whether a `DEL` guards against a string that it has not seen. `light_write` is the shortcut
//! for a plain `SET`.
//!
//! An acknowledgement can report something that the coordinator did not know, which causes another round: a later value
//! (`later_timestamp`), further entries to replace (`counter_reset`), or another TTL generation (`relocate`). `provisional`
//! tracks the writes that may still be relocated.

pub(super) mod build;
pub(super) mod counter_reset;
pub(super) mod decision;
pub(super) mod fallback;
mod later_timestamp;
pub(super) mod light_write;
pub mod provisional;
mod rebuild;
mod relocate;
pub(super) mod replicate;
mod tombstone;
