//! Isolates transactions and scripts (*units*) by locking each of their keys at its first reachable owner.
//!
//! `lock` is the owner's side: it grants a key to one unit at a time. `lock_set` is the side of the node that drives the
//! unit: it decides which key to ask for next. `routing` keeps a unit's requests at the owner that granted the lock, and
//! `watch` detects the writes that fail a `WATCH`.
//!
//! The other files save round trips: `preparation` before a unit has its locks, `steps` for the commands of a transaction,
//! and `deferral` for the writes of a script.

pub(super) mod deferral;
pub(super) mod lock;
pub(crate) mod lock_set;
pub(super) mod preparation;
mod routing;
pub(super) mod steps;
pub(crate) mod watch;
