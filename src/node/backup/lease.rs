//! The lease that makes checkpoints of different moments fit together. All members take it before the first checkpoint, and
//! each holds it until its own checkpoint is complete. Two rules apply meanwhile.
//!
//! **A member deletes no hints.** A hint may be the only copy of a write. A fallback node could otherwise deliver it after the
//! owner's checkpoint and delete it before its own, so that neither checkpoint has the write.
//!
//! **A member gets serial writes only by voting for them**, which brings whole proposals in their order. A repair could bring a
//! part of a transaction that the other checkpoints lack. A part that arrived before the lease does no harm, because a majority
//! had accepted its proposal before the first checkpoint.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation};

/// The duration of a lease. Handoff and repair resume after this time if the coordinator of a backup has died.
pub(crate) const LEASE_US: u64 = 60_000_000;

/// The monotonic time at which a node's lease expires. Clones share that time, and a shard reads it just before each
/// decision, so a lease also takes effect in a batch that is already running.
#[derive(Clone, Debug, Default)]
pub(crate) struct HintLease(Arc<AtomicU64>);

impl HintLease {
    /// Starts the lease. `until_us` is the monotonic time at which it expires.
    pub(crate) fn grant(&self, until_us: u64) {
        self.0.store(until_us, Ordering::SeqCst);
    }

    /// Returns true if the lease has been granted, and has neither expired nor been released.
    pub(crate) fn is_held(&self, now_us: u64) -> bool {
        now_us < self.0.load(Ordering::SeqCst)
    }

    /// Returns true if a repair that adds or removes `dots` must wait for the checkpoint.
    pub(crate) fn defers(&self, now_us: u64, mut dots: impl Iterator<Item = Dot>) -> bool {
        self.is_held(now_us) && dots.any(|dot| dot.incarnation == Incarnation::SERIAL)
    }

    /// Returns true if copying from a replica with the causal context `theirs` must wait for the checkpoint.
    pub(crate) fn defers_copy(&self, now_us: u64, theirs: &Context) -> bool {
        self.is_held(now_us) && theirs.greatest(Incarnation::SERIAL) > 0
    }

    /// Ends the lease, and returns true if it was still held. If not, the checkpoint just taken under it is invalid.
    pub(crate) fn release(&self, now_us: u64) -> bool {
        now_us < self.0.swap(0, Ordering::SeqCst)
    }
}
