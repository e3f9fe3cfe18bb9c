//! Decides when a write that has lost to a later timestamp is repeated.
//!
//! A write must win against every write that an acknowledging owner had when the request began. For example, n2 reports that it
//! has timestamp 9, so n1 repeats its write with timestamp 10. If n2 then reports 11, that write has arrived during the request.
//! It is concurrent and may win, so n1 does not repeat its own again. A `SET` of a busy key therefore takes two rounds.

use super::replicate::{EXTRA_WAIT_US, acknowledged, retimestamp};
use crate::data::id::NodeId;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::timeout;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::read::phase::is_owner;
use crate::node::coordinator::request::{InFlightRequest, Replicating, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::message::Ticket;

impl InFlightRequest {
    /// Returns true if the write's timestamp is later than one that `owner` has reported during this request.
    ///
    /// An owner's reply to the pre-read counts as such a report once it is too late for a new timestamp. Otherwise a
    /// concurrent write would fail a request whose pre-read has waited for an unreachable node.
    pub(super) fn has_exceeded(&self, cx: &RequestContext, round: &Replicating, owner: NodeId) -> bool {
        let exceeded = &round.corrections.exceeded;
        let was_read = self.paging.phases == 0
            && self.unit.action.is_none()
            && !self.extra_read.oversized.contains(owner)
            && self.receipt.acks.iter().any(|ack| ack.node == owner && is_owner(ack));
        exceeded.contains(owner)
            || was_read && !self.is_waited_for(cx)
            || !exceeded.is_empty() && cx.options.planted == InjectedBug::OneReportTrusted
    }
}

/// Continues a write that has lost to a later timestamp at some owners. The acknowledgement of an owner that it has already
/// exceeded may make those owners unnecessary, so the write waits briefly for one before it takes another round.
pub(super) fn weigh_newer_writes(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    // Fallback nodes report nothing, and only an owner itself can confirm its increments or a doubtful expiry.
    let may_leave_out = replicating.replaced.is_empty()
        && replicating.corrections.counts.is_empty()
        && !running.provisional.await_all_owners;
    let will_count = |node| running.has_exceeded(cx, &replicating, node) && !cx.peers.is_unresponsive(node);
    if may_leave_out && replicating.quorum.met(&replicating.acks) {
        replicating.lost_to = Default::default();
        acknowledged(cx, ticket, running, replicating)
    } else if may_leave_out && replicating.pending.nodes().any(will_count) {
        running.wake_us = running.wake_us.min(cx.now.mono_us + EXTRA_WAIT_US);
        Ok(running.wait_in(Stage::Replicating(replicating), ticket))
    } else {
        exceed_reports(cx, running, replicating)
    }
}

/// Repeats a write with a timestamp later than all that it has lost to, or fails it if its client may have moved on.
pub(in crate::node::coordinator) fn exceed_reports(
    cx: &mut RequestContext,
    running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    if !running.is_waited_for(cx) {
        let error = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
        return Ok(Next::Finish(running, Err(error)));
    }
    replicating.corrections.exceeded.extend(replicating.lost_to.nodes());
    let above = replicating.lost_to.values().copied().max().unwrap_or_default();
    retimestamp(cx, running, replicating, above)
}
