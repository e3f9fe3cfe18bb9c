//! Keeps the requests of a transaction or script (a *unit*) at the node that keeps the lock of their key.
//!
//! The request that takes the lock changes no data, so it moves on to the next owner if an owner does not reply. All
//! later requests go to the node that granted the lock and to no other, and each runs at most once. A command whose outcome
//! is unknown is therefore never run again.
//!
//! An owner whose disk is nearly full could not store the unit's writes, so it leaves its locks to the next owner. The last
//! reachable owner never does, so units that only read or remove stay isolated even if all disks are full.

use super::Forwarder;
use crate::data::bundle::{Bundle, Verdict};
use crate::data::failure::Overload;
use crate::data::id::NodeId;
use crate::data::op::{Reply, RequestError};
use crate::data::unit::Action;
use crate::node::coordinator::Origin;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::stand_ins::check_reachable;
use crate::node::coordinator::unit::bundle::HEARD_US;
use crate::node::coordinator::unit::lock::waited_too_long;

/// A request that waits for a locked key at an owner is not forwarded again if it has less time than this left.
const FORWARD_AGAIN_US_MIN: u64 = 10_000;

impl InFlightRequest {
    /// Returns true if the node that answers this request gets the later requests of its unit.
    #[inline]
    fn seeks_grantor(&self) -> bool {
        matches!(
            self.unit.action.as_deref(),
            Some(Action::Lock { .. } | Action::Prepare { .. } | Action::Propose { .. })
        )
    }
}

impl Forwarder {
    /// Returns true if a bundle must wait for a probe, because its owner `to` may have failed unnoticed.
    pub(super) fn needs_probe(&self, cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> bool {
        let age_max_us = if running.has_lower_level() {
            // A fallback level is meant for faults, so a failure may go unnoticed for at most one more round trip.
            cx.peers.round_trip_us(to)
        } else if running.takes_zone_vouchers(cx, to) && !cx.peers.is_late(to) {
            // A probe would be a second round trip to another zone.
            return false;
        } else {
            HEARD_US + cx.peers.hedge_us([to], [])
        };
        let is_heard = self.unit_replied_us.get(&to).is_some_and(|at_us| at_us + age_max_us >= cx.now.mono_us);
        !(is_heard && running.bundle().is_some_and(Bundle::is_script))
    }

    /// Records the reply of the owner `from` to a request that this node has forwarded for a unit.
    pub(in crate::node::coordinator) fn note_unit_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        running: &InFlightRequest,
        reply: &Reply,
    ) {
        self.unit_replied_us.insert(from, cx.now.mono_us);
        let commands = running.bundle().map(|bundle| bundle.work.commands()).unwrap_or_default();
        if !commands.is_empty() && matches!(Verdict::of(reply), Some(Verdict::Results(_))) {
            let reads = commands.iter().filter(|command| command.op.is_read()).count();
            running.count_commands(cx, reads, commands.len() - reads);
        }
    }

    /// Refuses a request for a lock that this node must not grant. Its sender then asks the next owner.
    #[inline]
    pub(in crate::node::coordinator) fn check_grantor(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
    ) -> Result<(), RequestError> {
        let (Origin::Peer { node, .. }, true) = (running.origin, running.seeks_grantor()) else { return Ok(()) };
        // The sender has noticed this node's return before this node has. The unit's commands would find no quorum here, and
        // could no longer go to the next owner.
        if !cx.view.is_up(node) {
            check_reachable(cx, running)?;
        }
        if self.other_grantor(cx, running, &NodeSet::default()).is_some() {
            return Err(Overload::NoLocks { node: cx.view.name_of(cx.options.me).into() }.into());
        }
        Ok(())
    }

    /// Sends a request to the same owner again, after that owner has reported that it still waits for its key. Another owner would
    /// run it in the middle of the transaction, script or long write that has the key.
    pub(super) fn keep_waiting(&mut self, cx: &mut RequestContext, running: Box<InFlightRequest>) -> Step {
        match &running.stage {
            _ if running.cancelled => Ok(Next::Finish(running, Err(RequestError::given_up()))),
            Stage::Forwarded { to, tried } if running.remaining_us(cx) >= FORWARD_AGAIN_US_MIN => {
                let (to, tried) = (*to, tried.clone());
                cx.requests.note_waiting(&running);
                self.forward(cx, running, to, tried)
            }
            _ => Ok(Next::Finish(running, Err(waited_too_long()))),
        }
    }

    /// Returns the first other owner outside `tried`, if the request asks for a lock that this node must not grant for lack
    /// of room.
    #[inline]
    pub(in crate::node::coordinator) fn other_grantor(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        if !cx.lacks_room || !running.seeks_grantor() {
            return None;
        }
        let me = cx.options.me;
        let is_usable = |node: NodeId| node != me && !tried.contains(node) && !self.is_replaced(cx, node);
        let owners = running.owners_in_order(cx);
        let has_successor = owners.iter().copied().skip_while(|node| *node != me).any(is_usable);
        owners.into_iter().find(|node| has_successor && is_usable(*node))
    }
}
