//! Continues a read phase whose replicas do not answer.

use super::gather::{
    ask, ask_or_wait, half_time_us, hints_due_us, next_check_us, quorum_read, send_read, unasked_owners,
};
use super::phase::ReadPhase;
use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::restart::Restart;
use crate::wire::message::Ticket;

/// Lowers the demands of a read phase whose timer has fired, as far as its level allows.
pub(in crate::node::coordinator) fn review_reads(
    cx: &RequestContext,
    running: &InFlightRequest,
    reads: &mut ReadPhase,
) {
    if let Some(nearer) = nearer(cx, running, &reads.failed) {
        reads.quorum = nearer;
    }
    // An owner that is slow but responsive may hold data that the weak replies lack, so it gets half of the time.
    let half_us = running.asked_us + running.deadline_us.saturating_sub(running.asked_us) / 2;
    if cx.now.mono_us >= half_us || reads.expected().all(|node| cx.peers.is_unresponsive(node)) {
        reads.settle();
    }
}

/// Ends a read phase whose timer has fired, or hedges it by asking all remaining owners too.
pub(in crate::node::coordinator) fn wake_reads(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
) -> Step {
    if reads.reread.is_waiting() {
        return Ok(Next::Restart(running, Restart::DigestsInsufficient));
    } else if reads.best_effort
        || reads.has_all_rows()
        || reads.is_met() && cx.now.mono_us >= hints_due_us(cx, &running)
    {
        return Ok(Next::Decide(running, reads));
    }
    // A first attempt seeks a missed string, and would pay a round trip for giving up before its quorum.
    reads.find_prior_attempt &= running.request.is_first_attempt();
    cx.stats.add("hedges_total", u64::from(!reads.hedged));
    reads.hedged = true;
    if mark_overdue(cx, &running, &mut reads) {
        return ask(cx, ticket, running, reads);
    }
    // The ticket stays, so that replies in flight still match.
    for node in unasked_owners(cx, running.partition, &reads) {
        reads.asked.insert(node, None);
        send_read(cx, node, ticket, &running, &reads, reads.shortcut());
    }
    running.wake_us = running.deadline_us.min(next_check_us(cx, &running, &reads));
    Ok(running.wait_in(Stage::Reading(reads), ticket))
}

/// Continues a read phase whose link to `node` has broken.
pub(in crate::node::coordinator) fn lose_reader(
    cx: &mut RequestContext,
    (node, ticket): (NodeId, Ticket),
    running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
) -> Step {
    if reads.reread.waits_for(node) {
        return Ok(Next::Restart(running, Restart::DigestsInsufficient));
    }
    reads.failed.insert(node);
    if let Some(nearer) = nearer(cx, &running, &reads.failed) {
        reads.quorum = nearer;
    }
    ask_or_wait(cx, ticket, running, reads)
}

impl ReadPhase {
    /// Records that `node` has become unresponsive. Returns true if the request's timer should fire now.
    pub(in crate::node::coordinator) fn note_silent(&mut self, node: NodeId) -> bool {
        // The timer of such a read is near, and would end its wait for the other owners too.
        let is_brief = self.best_effort || self.has_all_rows() || self.find_prior_attempt && !self.hedged;
        self.silent.insert(node);
        self.reread.waits_for(node) || !is_brief
    }
}

/// Stops expecting read replies from nodes that are unresponsive or too slow. Returns true if there were any such
/// nodes.
fn mark_overdue(cx: &RequestContext, running: &InFlightRequest, reads: &mut ReadPhase) -> bool {
    let is_overdue = |node: &NodeId| cx.now.mono_us >= half_time_us(cx, running) || cx.peers.is_unresponsive(*node);
    let overdue: Vec<NodeId> = reads.expected().filter(|node| !reads.strict && is_overdue(node)).collect();
    reads.overdue.extend(overdue.iter().copied());
    !overdue.is_empty()
}

/// Recomputes the quorum of a `LocalQuorum` read that was forwarded from another zone: if that zone's owners have
/// stopped responding, this node's zone is used instead. Returns `None` for other requests.
fn nearer(cx: &RequestContext, running: &InFlightRequest, failed: &NodeSet) -> Option<Quorum> {
    let is_local = running.needs.is_read() && running.request.consistency.read == Level::LocalQuorum;
    let is_from_afar = || running.zone(cx) != cx.view.zone_of(cx.options.me);
    (is_local && is_from_afar()).then(|| quorum_read(cx, running, failed))
}
