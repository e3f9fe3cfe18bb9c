//! Moves requests on when a timer fires, a link breaks or this node was stalled.

use super::errors::{refused_among, timeout};
use super::node_set::NodeMap;
use super::read::gather;
use super::request::{InFlightRequest, Stage};
use super::restart::Restart;
use super::{Coordinator, HEARS_US, RequestContext};
use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// A timer that fires this late shows that the node was stalled: its process was stopped, or its machine was suspended.
const STALL_US: u64 = 100_000;

impl Coordinator {
    pub(crate) fn handle_deadlines(&mut self, cx: &mut RequestContext) -> Result<(), StoreError> {
        self.advance_searches(cx);
        self.advance_zone_vouchers(cx)?;
        self.advance_zone_replies(cx)?;
        self.wake_rounds(cx)?;
        self.promote_light_writes(cx, cx.now.mono_us);
        self.park_queued_writes(cx.now.mono_us);
        while let Some((at_us, ticket)) = self.wakes.first().copied() {
            if at_us > cx.now.mono_us {
                break;
            }
            let Some(running) = self.unpark(ticket) else {
                self.wakes.remove(&(at_us, ticket));
                continue;
            };
            self.wake(cx, ticket, running)?;
            self.park_queued_writes(cx.now.mono_us);
        }
        self.report_to_successors(cx);
        self.ask_about_unanswered(cx);
        self.store_increment_ids(cx)?;
        self.advance_unit_locks(cx)
    }

    /// Notes an interruption if no batch has run for a while after the shard's timer at `due_us`. Call this before
    /// [`Self::stood_still`], which finds a stall only while requests are in flight.
    pub(crate) fn check_punctual(&mut self, now_us: u64, due_us: u64) {
        if self.batch_us > 0 && now_us >= due_us.max(self.batch_us).saturating_add(STALL_US) {
            self.note_interruption(now_us);
        }
    }

    /// Detects a stall of this node and extends the request deadlines that the stall consumed. Returns true after a
    /// stall. Call this before the first input of a batch.
    ///
    /// A stall is not the peers' fault: their replies may already be waiting. Only requests whose client cannot retry
    /// elsewhere get more time. Extensions do not add up over several stalls, so a node that is always late still times
    /// out. No request is extended beyond `settle_us`, the maximum lifetime that garbage collection relies on.
    pub fn stood_still(&mut self, now_us: u64, settle_us: u64) -> bool {
        self.batch_us = now_us;
        let Some(since_us) = self.first_wake_us() else { return false };
        if now_us < since_us.saturating_add(STALL_US) {
            return false;
        }
        self.note_interruption(now_us);
        let lost_us = now_us - since_us + HEARS_US;
        self.light_writes.note_stall(lost_us);
        self.park_queued_writes(u64::MAX);
        self.postpone_light_reads(now_us, lost_us);
        let waits = |running: &InFlightRequest| running.is_sole();
        for (ticket, running) in self.running.iter_mut().filter(|(_, running)| waits(running)) {
            let longest_us = running.request.timeout_us.saturating_add(lost_us).min(settle_us);
            let latest_us = running.started_us.saturating_add(longest_us);
            let more_us = lost_us.min(latest_us.saturating_sub(running.deadline_us));
            self.wakes.remove(&(running.wake_us, *ticket));
            running.deadline_us += more_us;
            running.asked_us += more_us;
            // A lease needs its renewal now.
            let has_lease = matches!(running.stage, Stage::Forwarded { .. }) && !running.attempt.is_timed();
            running.attempt.postpone(more_us);
            running.wake_us = if has_lease { now_us } else { running.wake_us.saturating_add(more_us) };
            self.wakes.insert((running.wake_us, *ticket));
        }
        // Even a request that gets no more time must not leave an owner whose reply it could not read.
        for running in self.running.values_mut() {
            if let Stage::Forwarded { to, .. } = running.stage {
                running.attempt.listen_until(now_us + self.peers.patience_us(to));
            }
        }
        true
    }

    fn wake(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
    ) -> Result<(), StoreError> {
        if cx.options.planted == InjectedBug::DeadlinesForgotten {
            running.wake_us = u64::MAX;
            self.park(ticket, running);
            return Ok(());
        }
        if let Stage::AwaitingUnit { place_us } = running.stage {
            return self.stop_waiting(cx, (place_us, ticket), running);
        }
        if running.is_cancelled_read() {
            return self.finish(cx, running, Err(RequestError::given_up()));
        }
        if cx.now.mono_us >= running.deadline_us || self.releases_client(cx, &running) {
            return self.time_out(cx, ticket, running);
        }
        let nearer = match &running.stage {
            Stage::Reading(reads) => self.nearer(cx, &running, &reads.failed),
            _ => None,
        };
        if let Stage::Reading(reads) = &mut running.stage {
            if let Some(nearer) = nearer {
                reads.quorum = nearer;
            }
            // An owner that is slow but responsive may hold data that the weak replies lack, so it gets half of the
            // time.
            let is_silent = |node| self.peers.is_unresponsive(node);
            let half_us = running.asked_us + running.deadline_us.saturating_sub(running.asked_us) / 2;
            if cx.now.mono_us >= half_us || reads.expected().all(is_silent) {
                reads.settle();
            }
        }
        let settles = self.lower_level_due_us(&running).is_some_and(|due_us| due_us <= cx.now.mono_us);
        match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Reading(_) if settles => self.restart_at_lower_level(cx, running),
            Stage::Replicating(replicating) if settles => {
                self.replicate_at_lower_level(cx, ticket, running, replicating)
            }
            Stage::Forwarded { to, tried } => {
                running.stage = Stage::Forwarded { to, tried };
                self.check_attempt(cx, ticket, running, to)
            }
            Stage::Reading(reads) if reads.reread.is_waiting() => {
                self.restart(cx, running, Restart::DigestsInsufficient)
            }
            Stage::Reading(reads) if reads.best_effort => self.decide(cx, running, reads),
            Stage::Reading(reads) if reads.is_met() => self.decide(cx, running, reads),
            Stage::Reading(mut reads) => {
                // A first attempt seeks a missed string, and would pay a round trip for giving up before its quorum.
                reads.find_prior_attempt &= running.request.fresh;
                // Hedge the slow read: ask all remaining owners too.
                cx.stats.add("hedges_total", u64::from(!reads.hedged));
                reads.hedged = true;
                if self.mark_overdue(cx, &running, &mut reads) {
                    return self.ask(cx, ticket, running, reads);
                }
                // Keep the ticket, so that replies in flight still match.
                for node in gather::unasked_owners(cx, running.partition, &reads) {
                    reads.asked.insert(node, None);
                    self.send_read(cx, node, ticket, &running, &reads, reads.local_digest());
                }
                running.wake_us = running.deadline_us.min(gather::next_check_us(cx, &running, &reads));
                running.stage = Stage::Reading(reads);
                self.park(ticket, running);
                Ok(())
            }
            Stage::Deduplicating(dedup) => self.finish_dedup(cx, running, *dedup),
            Stage::Recalling(recall) => self.stop_awaiting_recall(cx, ticket, running, recall),
            Stage::AwaitingClock if running.is_waited_for(cx) => self.begin(cx, running),
            Stage::AwaitingClock => self.restart(cx, running, Restart::TreatAsRetry),
            Stage::Replicating(replicating) if !replicating.lost_to.is_empty() => {
                self.exceed_reports(cx, running, replicating)
            }
            Stage::Replicating(replicating) if replicating.quorum.met(&replicating.acks) => {
                self.acknowledged(cx, ticket, running, replicating)
            }
            Stage::Queued(reads) => self.stop_awaiting_key(cx, ticket, running, reads),
            Stage::Replicating(replicating) => self.replace_slow_nodes(cx, ticket, running, replicating),
            stage => {
                running.stage = stage;
                running.wake_us = running.deadline_us;
                self.park(ticket, running);
                Ok(())
            }
        }
    }

    /// Fails a request whose deadline has passed. A read that only awaits the check for double-counted increments is
    /// answered instead.
    pub(super) fn time_out(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
    ) -> Result<(), StoreError> {
        let mutation = !running.needs.is_read();
        let mut refusal = None;
        let (needed, acks, mutation) = match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Reading(reads) if reads.is_behind() => return self.fail_behind(cx, running, &reads),
            Stage::Recalling(recall) => return self.finish_recall(cx, running, *recall),
            Stage::AwaitingClock | Stage::Confirming => (0, NodeMap::default(), false),
            Stage::Reading(reads) => (reads.quorum.needed(), reads.acks, false),
            Stage::Deduplicating(dedup) => return self.finish_dedup(cx, running, *dedup),
            Stage::Replicating(replicating) => {
                // The silent replicas may have stored the write, so the error stays a timeout.
                refusal = replicating.refused.filter(|error| matches!(error, RequestError::Timeout { .. }));
                (replicating.quorum.needed(), replicating.acks, true)
            }
            Stage::Queued(_) => {
                self.leave_key_queue(ticket, &running);
                (0, NodeMap::default(), false)
            }
            Stage::Forwarded { .. } => (0, NodeMap::default(), mutation && running.attempt.may_have_run()),
            _ => (0, NodeMap::default(), mutation),
        };
        running.receipt.acks = acks.values().cloned().collect();
        let error = refusal.into_iter().fold(timeout(cx, &running, needed, &acks, mutation), refused_among);
        cx.stats.add("timeouts_total", 1);
        self.finish(cx, running, Err(error))
    }

    pub(crate) fn lose_link(&mut self, cx: &mut RequestContext, node: NodeId) -> Result<(), StoreError> {
        self.leave_out_of_rounds(cx, node)?;
        self.promote_light_writes(cx, u64::MAX);
        self.park_queued_writes(u64::MAX);
        let concerned: Vec<Ticket> = self
            .running
            .iter()
            .filter(|(_, running)| match &running.stage {
                Stage::Forwarded { to, .. } => *to == node,
                Stage::Reading(reads) => reads.reread.waits_for(node) || reads.awaited().any(|awaited| awaited == node),
                Stage::Deduplicating(dedup) => dedup.awaited().any(|awaited| awaited == node),
                Stage::Replicating(replicating) => replicating.pending.contains(node),
                Stage::Recalling(recall) => recall.awaited.contains(node),
                _ => false,
            })
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in concerned {
            let Some(mut running) = self.unpark(ticket) else { continue };
            match std::mem::replace(&mut running.stage, Stage::Starting) {
                Stage::Forwarded { to, tried } => {
                    running.stage = Stage::Forwarded { to, tried };
                    // The write may have arrived before the link broke, and the owner may apply it until its lease
                    // ends. An earlier retry would let the client write a newer value in that time.
                    if !running.needs.is_read() || running.attempt.is_bound() {
                        running.attempt.lose_link(cx.now.mono_us);
                        self.park(ticket, running);
                        continue;
                    }
                    self.forward_on(cx, running, true)?;
                }
                Stage::Reading(reads) if reads.reread.waits_for(node) => {
                    self.restart(cx, running, Restart::DigestsInsufficient)?;
                }
                Stage::Reading(mut reads) => {
                    reads.failed.insert(node);
                    if let Some(nearer) = self.nearer(cx, &running, &reads.failed) {
                        reads.quorum = nearer;
                    }
                    self.ask_or_wait(cx, ticket, running, reads)?;
                }
                Stage::Deduplicating(dedup) => self.skip_dedup_owner(cx, ticket, running, dedup, node)?,
                Stage::Recalling(mut recall) => {
                    recall.hear(node, None);
                    self.continue_recall(cx, ticket, running, recall)?;
                }
                Stage::Replicating(mut replicating) => {
                    // The node may or may not have stored the write, so a fallback node takes its place. The node is
                    // not asked again for another owner, because its first reply could be mistaken for the second.
                    replicating.refusers.insert(node);
                    if let Some(place) = replicating.pending.remove(node) {
                        let owner = place.unwrap_or(node);
                        replicating.replaced.remove(owner);
                        self.ask_fallbacks(cx, ticket, &running, &mut replicating, &[owner])?;
                    }
                    self.count_acks(cx, ticket, running, replicating)?;
                }
                stage => {
                    running.stage = stage;
                    self.park(ticket, running);
                }
            }
        }
        Ok(())
    }
}
