//! The lease under which a member deletes no hints.
//!
//! A hint may be the only copy of a write. Without the lease, a fallback node could deliver a hint after the owner's
//! checkpoint and delete it before its own checkpoint, so that neither checkpoint has the write. All members therefore
//! take the lease before the first checkpoint, and each holds it until its own checkpoint is complete.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The duration of a lease. Hinted handoff resumes after this time if the coordinator of a backup has died.
pub(crate) const LEASE_US: u64 = 60_000_000;

/// The monotonic time until which a node keeps its hints. Clones share that time, and a shard reads it just before each
/// deletion, so a lease also takes effect in a batch that is already running.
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

    /// Ends the lease, and returns true if it was still held. If not, the checkpoint just taken under it is invalid.
    pub(crate) fn release(&self, now_us: u64) -> bool {
        now_us < self.0.swap(0, Ordering::SeqCst)
    }
}
