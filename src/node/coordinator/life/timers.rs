//! Moves requests on when a timer fires, a link breaks, a peer becomes unresponsive or the owners change.

use super::Lifecycle;
use crate::data::id::{NodeId, Partition};
use crate::data::op::RequestError;
use crate::node::coordinator::confirm::bounds::fail_behind;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::{refused_among, timeout};
use crate::node::coordinator::forwarding::client::releases_client;
use crate::node::coordinator::forwarding::succession::REVOKED_AFTER_US;
use crate::node::coordinator::lower_level::{lower_level_due_us, review_lower_level};
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::read::silence::{lose_reader, review_reads, wake_reads};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::counter_dedup::{finish_dedup, skip_dedup_owner};
use crate::node::coordinator::retry::first_reply::{continue_recall, finish_recall, stop_awaiting_recall};
use crate::node::coordinator::waiting::key_lock::stop_awaiting_key;
use crate::node::coordinator::write::fallback::{lose_replica, replace_unresponsive_owners, wake_write};
use crate::node::coordinator::write::light_write::promote_light_writes;
use crate::node::coordinator::write::replicate::{count_acks, replicate_at_lower_level};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

impl Lifecycle {
    /// Returns the time of the parts' earliest timer.
    #[inline]
    pub(in crate::node::coordinator) fn due_us(&self) -> Option<u64> {
        self.units.due_us().into_iter().chain(self.forwarder.due_us()).chain(self.confirmer.due_us()).min()
    }

    pub(crate) fn handle_deadlines(&mut self, cx: &mut RequestContext) -> Result<(), StoreError> {
        let now_us = cx.now.mono_us;
        self.forwarder.advance_searches(cx);
        for waiting in self.confirmer.take_due_vouchers(now_us) {
            let next = self.confirmer.check_zone_vouchers(cx, waiting)?;
            self.follow(cx, next)?;
        }
        for awaited in self.confirmer.take_due_dots(now_us) {
            let reply = self.confirmer.check_dots(cx, awaited);
            self.take_owner_reply(cx, reply)?;
        }
        while let Some((ticket, round)) = self.confirmer.take_due_round(cx) {
            self.advance_round(cx, ticket, round)?;
        }
        promote_light_writes(cx, now_us);
        while let Some((ticket, running)) = cx.requests.unpark_due(now_us) {
            let next = self.wake(cx, ticket, running)?;
            self.follow(cx, next)?;
        }
        self.report_to_successors(cx);
        while let Some(next) = self.units.advance_due_lock(cx) {
            self.follow(cx, next?)?;
        }
        Ok(())
    }

    fn wake(&mut self, cx: &mut RequestContext, ticket: Ticket, mut running: Box<InFlightRequest>) -> Step {
        if cx.options.planted == InjectedBug::DeadlinesForgotten {
            running.wake_us = u64::MAX;
            return Ok(Next::Wait(ticket, running));
        } else if let Stage::AwaitingUnit { place_us } = running.stage {
            return self.units.stop_waiting(cx, (place_us, ticket), running);
        } else if running.is_cancelled_read() {
            return Ok(Next::Finish(running, Err(RequestError::given_up())));
        } else if cx.now.mono_us >= running.deadline_us || releases_client(cx, &running) {
            return Ok(Next::TimeOut(ticket, running));
        } else if let Stage::Forwarded { to, .. } = running.stage {
            return self.forwarder.check_attempt(cx, ticket, running, to);
        }
        let mut stage = std::mem::replace(&mut running.stage, Stage::Starting);
        if let Stage::Reading(reads) = &mut stage {
            review_reads(cx, &running, reads);
        }
        let settles = lower_level_due_us(cx.peers, &running, &stage).is_some_and(|due_us| due_us <= cx.now.mono_us);
        match stage {
            Stage::Reading(_) if settles => Ok(Next::LowerLevel(running)),
            Stage::Reading(reads) => wake_reads(cx, ticket, running, reads),
            Stage::Replicating(replicating) if settles => replicate_at_lower_level(cx, ticket, running, replicating),
            Stage::Replicating(replicating) => wake_write(cx, ticket, running, replicating),
            Stage::Deduplicating(dedup) => finish_dedup(running, *dedup),
            Stage::Recalling(recall) => stop_awaiting_recall(cx, ticket, running, recall),
            Stage::AwaitingClock if running.is_waited_for(cx) => Ok(Next::Begin(running)),
            Stage::AwaitingClock => Ok(Next::Restart(running, Restart::TreatAsRetry)),
            Stage::Queued(reads) => stop_awaiting_key(cx, ticket, running, reads),
            stage => {
                running.wake_us = running.deadline_us;
                Ok(running.wait_in(stage, ticket))
            }
        }
    }

    pub(crate) fn lose_link(&mut self, cx: &mut RequestContext, node: NodeId) -> Result<(), StoreError> {
        self.end_light_waits(cx, node)?;
        for ticket in cx.requests.select(|running| running.stage.awaited().contains(&node)) {
            self.resume(cx, ticket, |life, cx, mut running, stage| match stage {
                Stage::Forwarded { .. } => {
                    running.stage = stage;
                    life.forwarder.lose_link(cx, ticket, running)
                }
                Stage::Reading(reads) => lose_reader(cx, (node, ticket), running, reads),
                Stage::Replicating(replicating) => lose_replica(cx, (node, ticket), running, replicating),
                Stage::Deduplicating(dedup) => skip_dedup_owner(ticket, running, dedup, node),
                Stage::Recalling(mut recall) => {
                    recall.hear(node, None);
                    continue_recall(cx, ticket, running, recall)
                }
                stage => Ok(running.wait_in(stage, ticket)),
            })?;
        }
        Ok(())
    }

    /// Continues the requests that await `node`, which has become unresponsive.
    pub(crate) fn stop_awaiting(&mut self, cx: &mut RequestContext, node: NodeId) -> Result<(), StoreError> {
        self.confirmer.note_interruption(cx.now.mono_us);
        self.retries.note_unresponsive(cx, node);
        self.forwarder.search_ahead(cx, node);
        self.end_light_waits(cx, node)?;
        let awaits = |running: &InFlightRequest| running.stage.awaited().contains(&node);
        for ticket in cx.requests.select(|running| running.may_lower_level() || awaits(running)) {
            let Some(mut running) = cx.requests.unpark(ticket) else { continue };
            review_lower_level(cx, &mut running);
            let next = if releases_client(cx, &running) {
                running.wake_us = cx.now.mono_us;
                Next::Wait(ticket, running)
            } else if awaits(&running) {
                continue_without(cx, ticket, running, node)?
            } else {
                Next::Wait(ticket, running)
            };
            self.follow(cx, next)?;
        }
        Ok(())
    }

    /// Stops the rounds from waiting for `peer`, and turns the light writes into ordinary requests.
    fn end_light_waits(&mut self, cx: &mut RequestContext, peer: NodeId) -> Result<(), StoreError> {
        for ticket in self.confirmer.leave_out(peer) {
            let Some(round) = self.confirmer.take_round_without(ticket, peer) else { continue };
            self.advance_round(cx, ticket, round)?;
        }
        promote_light_writes(cx, u64::MAX);
        Ok(())
    }

    /// Restarts the read phases of the partitions whose owners have changed.
    pub(crate) fn restart_reads(
        &mut self,
        cx: &mut RequestContext,
        has_new_owners: impl Fn(Partition) -> bool,
    ) -> Result<(), StoreError> {
        cx.requests.forget_replies(&has_new_owners);
        let has_moved = |it: &InFlightRequest| matches!(it.stage, Stage::Reading(_)) && has_new_owners(it.partition);
        for ticket in cx.requests.select(has_moved) {
            self.resume(cx, ticket, |_, _, running, _| Ok(Next::Restart(running, Restart::OwnersChanged)))?;
        }
        Ok(())
    }

    /// Starts the successions that a new view calls for. Their first reports must precede the commands that this node now forwards.
    pub(crate) fn follow_order(&mut self, cx: &mut RequestContext, before: &View) {
        if self.forwarder.follow_order(cx, before) {
            self.report_to_successors(cx);
        }
    }

    /// Sends the reports of this node's successions again on a new link to `node`.
    pub(crate) fn repeat_reports(&mut self, cx: &mut RequestContext, node: NodeId) {
        if self.forwarder.repeat_reports(cx, node) {
            self.report_to_successors(cx);
        }
    }

    fn report_to_successors(&mut self, cx: &mut RequestContext) {
        for partition in self.forwarder.report_to_successors(cx, self.units.keys_in_use()) {
            self.units.revoke(cx, partition, REVOKED_AFTER_US);
        }
    }
}

/// Ends a request's wait for `node`, but not its wait for responsive nodes.
fn continue_without(cx: &mut RequestContext, ticket: Ticket, mut running: Box<InFlightRequest>, node: NodeId) -> Step {
    let is_stuck = running.stage.awaited().into_iter().all(|other| cx.peers.is_unresponsive(other));
    let (wakes, stage) = match std::mem::replace(&mut running.stage, Stage::Starting) {
        Stage::Reading(mut reads) => (reads.note_silent(node) || is_stuck, Stage::Reading(reads)),
        Stage::Replicating(mut replicating) if !is_stuck => {
            replace_unresponsive_owners(cx, ticket, &running, &mut replicating)?;
            return count_acks(cx, ticket, running, replicating);
        }
        Stage::Deduplicating(dedup) => return skip_dedup_owner(ticket, running, dedup, node),
        Stage::Recalling(mut recall) => {
            recall.hear(node, None);
            return continue_recall(cx, ticket, running, recall);
        }
        stage => (true, stage),
    };
    if wakes {
        running.wake_us = cx.now.mono_us;
    }
    Ok(running.wait_in(stage, ticket))
}

/// Fails a request whose deadline has passed. A read that only awaits the check for double-counted increments is
/// answered instead.
pub(super) fn time_out(cx: &mut RequestContext, ticket: Ticket, mut running: Box<InFlightRequest>) -> Step {
    let mutation = !running.needs.is_read();
    let mut refusal = None;
    let (needed, acks, mutation) = match std::mem::replace(&mut running.stage, Stage::Starting) {
        Stage::Reading(reads) if reads.is_behind() => return fail_behind(cx, running, &reads),
        Stage::Recalling(recall) => return finish_recall(cx, running, *recall),
        Stage::AwaitingClock | Stage::Confirming => (0, NodeMap::default(), false),
        Stage::Reading(reads) => (reads.quorum.needed(), reads.acks, false),
        Stage::Deduplicating(dedup) => return finish_dedup(running, *dedup),
        Stage::Replicating(replicating) => {
            // The silent replicas may have stored the write, so the error stays a timeout.
            refusal = replicating.refused.filter(|error| matches!(error, RequestError::Timeout { .. }));
            (replicating.quorum.needed(), replicating.acks, true)
        }
        Stage::Queued(_) => {
            cx.requests.leave_key_queue(ticket, &running);
            (0, NodeMap::default(), false)
        }
        Stage::Forwarded { .. } => (0, NodeMap::default(), mutation && running.attempt.may_have_run()),
        _ => (0, NodeMap::default(), mutation),
    };
    running.receipt.acks = acks.values().cloned().collect();
    let error = refusal.into_iter().fold(timeout(cx, &running, needed, &acks, mutation), refused_among);
    cx.stats.add("timeouts_total", 1);
    Ok(Next::Finish(running, Err(error)))
}
