//! Keeps a request at `LocalQuorum` in its client's zone, which has a first owner of its own for each key.
//!
//! A coordinator in another zone would have to read from the client's zone and write back to it. Every kind of request
//! follows the same order, so the pops, conditional writes and units of one zone still run in sequence.

use smallvec::SmallVec;

use super::RequestContext;
use super::request::InFlightRequest;
use super::retry::attempts::Earlier;
use crate::data::choices::Rule;
use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::PROVENANCE_VERSION;

impl InFlightRequest {
    fn stays_in_zone(&self, cx: &RequestContext) -> bool {
        self.request.consistency.stays_in_zone()
            && cx.view.version() >= PROVENANCE_VERSION
            && cx.options.planted != InjectedBug::LocalQuorumsLeaveZone
    }

    /// Returns true if `owner` coordinates the request only after all owners in the client's zone.
    pub(super) fn is_remote_owner(&self, cx: &RequestContext, owner: NodeId) -> bool {
        let is_local_removal = self.needs.is_plain_removal() && self.request.consistency.write == Level::LocalQuorum;
        (is_local_removal || self.stays_in_zone(cx)) && cx.view.zone_of(owner) != self.zone(cx)
    }

    /// Returns the key's owners in the order in which they coordinate this request.
    pub(super) fn owners_in_order(&self, cx: &RequestContext) -> SmallVec<[NodeId; 8]> {
        let mut owners: SmallVec<[NodeId; 8]> = cx.view.coordinators(self.partition).collect();
        owners.sort_by_key(|owner| self.is_remote_owner(cx, *owner));
        owners
    }

    /// Returns true if a unit's command seeks an earlier attempt only in its local quorum. A transaction with an operation ID
    /// would otherwise wait for the other zones once for each write.
    pub(super) fn seeks_attempt_in_zone(&self, cx: &RequestContext) -> bool {
        self.request.consistency.read == Level::LocalQuorum
            && self.stays_in_zone(cx)
            && self.lock_id().is_some()
            && self.earlier != Earlier::Unanswered
    }

    /// Returns true if the request's levels, or those of its key's policy, let every zone coordinate pops of the key.
    pub(super) fn has_first_owner_per_zone(&self, cx: &RequestContext) -> bool {
        let rule = cx.view.policy_of(&self.request.key).map(|policy| policy.rule);
        self.stays_in_zone(cx) || matches!(rule, Some(Rule::Levels(chosen)) if chosen.write == Some(Level::LocalQuorum))
    }
}
