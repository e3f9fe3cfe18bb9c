//! The agreement on a fence below cluster version 10, which runs inside a GC round instead of in the cluster record.
//!
//! The round first asks every member whether it consents, and then names the fence in its request for a watermark. Each node
//! counts the downtime by itself, from its own start.

use super::Fences;
use crate::node::replica::Overlay;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Fence;

impl Fences {
    /// Fences (excludes) a down member as a garbage-collection round proposed, if this node agrees. The member must
    /// have been down from this node's view for at least `settle_us`, so that none of its messages is still in flight.
    ///
    /// Returns `None` if this node disagrees, `Some(false)` if the fence already existed, and `Some(true)` if it is new
    /// and the caller must fsync it.
    pub fn agree(
        &mut self,
        overlay: &mut Overlay,
        view: &View,
        fence: Fence,
        now_us: u64,
        settle_us: u64,
    ) -> Result<Option<bool>, StoreError> {
        if !self.may_be_fenced(overlay, view, fence, now_us, settle_us)? {
            return Ok(None);
        }
        // The round excludes the member as a whole. If the proposer missed that the member was wiped, fence the newer
        // store too.
        let other = self.other_store(view, fence).map(|store| Fence { store, ..fence });
        let fresh = [self.adopt(overlay, fence), other.is_some_and(|other| self.adopt(overlay, other))];
        Ok(Some(fresh.contains(&true)))
    }
}
