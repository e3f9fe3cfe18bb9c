//! Command handlers, one family per file. A handler turns arguments into a plan and does no I/O.
//!
//! Each family's `COMMANDS` table lists the handlers with the metadata that `COMMAND` reports (arity, flags and key
//! positions, which cluster clients route by). Semantics and texts follow Redis 7. Commands that Tidewater cannot
//! support are listed in `refused.rs` with the reason.

mod acl;
mod bits;
pub mod client;
pub mod cluster;
mod copy;
pub mod counters;
mod databases;
mod dump;
mod feed;
pub mod hashes;
mod hyperloglog;
pub mod info;
pub mod keys;
mod lists;
#[cfg(test)]
mod manual;
mod memory;
mod observability;
mod pops;
mod prelude;
mod pubsub;
pub mod refused;
pub mod scan;
pub(crate) mod scripting;
mod sentinel;
pub mod server;
mod setrange;
pub mod sets;
mod sorted_algebra;
mod sorted_sets;
mod steps;
mod stream_groups;
mod stream_reads;
mod stream_report;
mod streams;
pub mod strings;
mod table;
pub mod tidewater;
pub mod transactions;
mod whole_value;

pub use super::context::Command;
pub use super::flags::*;
pub(super) use table::builder;
pub use table::{all, find, unknown};
