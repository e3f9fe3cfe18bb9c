//! Reports the peers that requests await to `node::health`, and moves those requests on when a peer becomes unresponsive.

use super::request::{InFlightRequest, Stage};
use super::{Coordinator, RequestContext};
use crate::data::id::NodeId;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// The most nodes of a key's circle that are probed on behalf of one request.
const PROBED_MAX: usize = 16;

impl Coordinator {
    /// Keeps the clocks of the peers running that were asked by `until_us`, and have since answered only other questions.
    pub(crate) fn expect_answers(&mut self, view: &View, me: NodeId, until_us: u64) {
        let peers = &mut self.peers;
        self.rounds.expect_answers(peers, until_us);
        self.light_writes.expect_answers(peers, me, until_us);
        let all = self.running.values().map(|running| &**running).chain(self.ack_queue.requests());
        for running in all.filter(|running| running.asked_us <= until_us) {
            let mut nodes = running.stage.awaited();
            // This node may be the one that is cut off. The request must not spend one patience on each node in turn.
            let tries_others = running.may_fall_back() || matches!(running.stage, Stage::Forwarded { .. });
            if tries_others && nodes.iter().any(|node| peers.is_late(*node)) {
                nodes.extend(view.circle(running.partition).filter(|node| view.is_up(*node)).take(PROBED_MAX));
            }
            for node in nodes.into_iter().filter(|node| *node != me) {
                peers.expect(node, running.partition, running.asked_us);
            }
        }
    }

    /// Continues the requests that await `node`, which has become unresponsive.
    pub(crate) fn stop_awaiting(&mut self, cx: &mut RequestContext, node: NodeId) -> Result<(), StoreError> {
        self.note_interruption(cx.now.mono_us);
        self.search_ahead(cx, node);
        self.leave_out_of_rounds(cx, node)?;
        self.promote_light_writes(cx, u64::MAX);
        self.park_queued_writes(u64::MAX);
        let concerned = self.running.iter().filter(|(_, running)| running.may_fall_back() || awaits(running, node));
        for ticket in concerned.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let Some(mut running) = self.unpark(ticket) else { continue };
            self.review_lower_level(cx, &mut running);
            if self.releases_client(cx, &running) {
                running.wake_us = cx.now.mono_us;
                self.park(ticket, running);
            } else if awaits(&running, node) {
                self.continue_without(cx, ticket, running, node)?;
            } else {
                self.park(ticket, running);
            }
        }
        Ok(())
    }

    /// Ends a request's wait for `node`, but not its wait for responsive nodes.
    fn continue_without(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
        node: NodeId,
    ) -> Result<(), StoreError> {
        let is_stuck = running.stage.awaited().into_iter().all(|other| self.peers.is_unresponsive(other));
        let (stage, wakes) = match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Reading(mut reads) => {
                reads.silent.insert(node);
                // The timer of such a read is near, and would end its wait for the other owners too.
                let is_brief = reads.best_effort || reads.is_met() || reads.find_prior_attempt && !reads.hedged;
                let wakes = is_stuck || reads.reread.waits_for(node) || !is_brief;
                (Stage::Reading(reads), wakes)
            }
            Stage::Replicating(mut replicating) if !is_stuck => {
                self.replace_unresponsive_owners(cx, ticket, &running, &mut replicating)?;
                return self.count_acks(cx, ticket, running, replicating);
            }
            Stage::Deduplicating(dedup) => return self.skip_dedup_owner(cx, ticket, running, dedup, node),
            Stage::Recalling(mut recall) => {
                recall.hear(node, None);
                return self.continue_recall(cx, ticket, running, recall);
            }
            // Below cluster version 9, the owner may apply a write or grant a lock until the timer fires.
            stage @ Stage::Forwarded { .. } => {
                (stage, !running.attempt.is_timed() || running.needs.is_read() && running.unit.action.is_none())
            }
            stage => (stage, true),
        };
        running.stage = stage;
        if wakes {
            running.wake_us = cx.now.mono_us;
        }
        self.park(ticket, running);
        Ok(())
    }
}

fn awaits(running: &InFlightRequest, node: NodeId) -> bool {
    running.stage.awaited().contains(&node)
}
