//! Decides which requests at `LocalQuorum` stay in their client's zone, and which take that zone's vouchers along.
//!
//! A key has one first owner for all zones, or two zones could pop one job. Only a plain removal prefers its own zone.

use smallvec::SmallVec;

use super::context::RequestContext;
use super::request::InFlightRequest;
use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::data::unit::Action;

impl InFlightRequest {
    /// Returns true if `owner` coordinates the request only after all owners in the client's zone.
    pub(super) fn is_remote_owner(&self, cx: &RequestContext, owner: NodeId) -> bool {
        let is_local_removal = self.needs.is_plain_removal() && self.request.consistency.write == Level::LocalQuorum;
        is_local_removal && cx.view.zone_of(owner) != self.zone(cx)
    }

    /// Returns the key's owners in the order in which they coordinate this request.
    pub(super) fn owners_in_order(&self, cx: &RequestContext) -> SmallVec<[NodeId; 8]> {
        let mut owners: SmallVec<[NodeId; 8]> = cx.view.coordinators(self.partition).collect();
        owners.sort_by_key(|owner| self.is_remote_owner(cx, *owner));
        owners
    }

    /// Returns the key's owners in the client's zone that are up.
    pub(super) fn zone_owners(&self, cx: &RequestContext) -> SmallVec<[NodeId; 4]> {
        let is_near = |owner: &NodeId| cx.view.zone_of(*owner) == self.zone(cx) && cx.view.is_up(*owner);
        cx.view.owners(self.partition).filter(is_near).collect()
    }

    /// Returns true if the owners in the client's zone send their vouchers to `coordinator`. Both the sender and the coordinator
    /// evaluate this. A voucher would not show a later attempt, so the request must be the only one until its lease ends.
    #[inline]
    pub(super) fn takes_zone_vouchers(&self, cx: &RequestContext, coordinator: NodeId) -> bool {
        self.request.consistency.stays_in_zone()
            && cx.view.zone_of(coordinator) != self.zone(cx)
            && !cx.view.has_other_layouts()
            && self.request.is_first_attempt()
            && (self.is_sole() || self.lease.is_exclusive)
            && self.bounded.is_none()
            && match self.unit.action.as_deref() {
                Some(action) => matches!(action, Action::Run(_) | Action::Bundle(_)),
                None => self.needs.has_pre_read(),
            }
    }
}
