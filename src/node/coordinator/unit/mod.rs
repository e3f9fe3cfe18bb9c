//! Isolates transactions and scripts (*units*) by locking each of their keys at its first reachable owner.
//!
//! `lock` is the owner's side: it grants a key to one unit at a time. `lock_set` is the side of the node that drives the
//! unit: it decides which key to ask for next. `forwarding::units` keeps a unit's requests at the owner that granted
//! the lock, and `watch` detects the writes that fail a `WATCH`.
//!
//! A *bundle* is one request with many commands, which needs no lock if they are a whole unit (`bundle`). A *trial* is one run of
//! those commands under a savepoint, which is rolled back if any would have to wait (`trial`). `stamps` orders the
//! locks of transactions on several slots. `overdue` keeps a bundle whole after its message was lost.

pub(crate) mod bundle;
pub(super) mod lock;
pub(crate) mod lock_set;
mod overdue;

mod stamps;
pub(crate) mod trial;
pub(crate) mod watch;

use super::request::InFlightRequest;

/// The transactions and scripts that one shard isolates.
#[derive(Default)]
pub(crate) struct Units {
    locks: lock::UnitLocks,
    bundles: bundle::Bundles,
}

impl Units {
    /// Drops all locks, and returns the bundles whose writes are replicating.
    pub(super) fn stop(&mut self) -> impl Iterator<Item = Box<InFlightRequest>> + use<> {
        self.locks = Default::default();
        self.bundles.take_settling()
    }
}
