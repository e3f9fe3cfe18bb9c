//! Takes each question of the change feed from owner to owner, until one can answer it from its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition, mix64};
use crate::data::op::RequestError;
use crate::node::coordinator::not_in_layout;
use crate::node::effects::Effects;
use crate::node::feed::{Answers, Questions, Round, Work};
use crate::node::io::RequestTicket;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::feed::{Answer, FeedBody, Position};
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::page_reply::PageReply;

/// The most rounds that one shard runs at once.
const ROUNDS_MAX: usize = 256;

/// This shard's share of a [`Round`].
pub(super) struct PendingRound {
    pub client: RequestTicket,
    /// The time at which a further owner is asked for each open partition.
    pub due_us: u64,
    deadline_us: u64,
    ticket: Ticket,
    questions: Arc<Questions>,
    open: BTreeMap<Partition, Search>,
    answers: Answers,
}

/// The search for an owner that can answer one question.
#[derive(Default)]
struct Search {
    /// The most preferred owner is last.
    unasked: Vec<NodeId>,
    awaited: Vec<NodeId>,
    resets: Vec<Position>,
}

impl PendingRound {
    fn record(&mut self, partition: Partition, from: NodeId, answer: Answer) {
        let Some(search) = self.open.get_mut(&partition).filter(|search| search.awaited.contains(&from)) else {
            return;
        };
        search.awaited.retain(|node| *node != from);
        match answer {
            Answer::Declined => {}
            Answer::Reset(start) if self.questions[&partition].0.position.is_some() => search.resets.push(start),
            mut answer => {
                // The page rules out a rollback, so the owners that asked for a reset may continue from this position too.
                if let Answer::Page { position, .. } = &mut answer
                    && let Some(asked) = &self.questions[&partition].0.position
                {
                    for start in &search.resets {
                        position.get_or_insert_with(|| asked.clone()).add_fingerprints(start);
                    }
                }
                self.open.remove(&partition);
                self.answers.push((partition, Ok(answer)));
            }
        }
    }
}

impl Shard {
    pub(super) fn start_feed_round(
        &mut self,
        now: Now,
        client: RequestTicket,
        round: Arc<Round>,
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let me = self.options.me;
        let refusal = match self.view.takes_requests(me) {
            true if self.feeds.len() + self.surveys.pending.len() < ROUNDS_MAX => None,
            true => Some(RequestError::overloaded("too many consumers are reading the change feed")),
            false => Some(not_in_layout(&self.view, me)),
        };
        if let Some(error) = refusal {
            out.pages.push((client, Err(error)));
            return Ok(());
        }
        let deadline_us = now.mono_us + round.timeout_us.clamp(1, self.options.settle_us.max(1));
        let questions = match &round.work {
            Work::Survey { partitions, members } => {
                return self.start_survey((client, deadline_us), partitions.clone(), members, overlay, out);
            }
            Work::Questions(questions) => questions.clone(),
        };
        // The order changes every second, so that an owner that receives no writes or reports cannot stall the feed.
        let rank =
            |node: &NodeId| (!self.coordinator.peers.is_unresponsive(*node), mix64(node.0 ^ (now.mono_us >> 20)));
        let mut open = BTreeMap::new();
        for &partition in questions.keys().filter(|partition| self.replica.share.contains(**partition)) {
            let mut unasked: Vec<NodeId> = self.view.holders(partition).filter(|node| self.view.is_up(*node)).collect();
            unasked.sort_by_key(rank);
            open.insert(partition, Search { unasked, ..Search::default() });
        }
        let ticket = self.tickets.issue();
        self.feeds.insert(
            ticket,
            PendingRound { client, due_us: 0, deadline_us, ticket, questions, open, answers: Vec::new() },
        );
        self.widen_feed_round(now, ticket, overlay, out)
    }

    pub(super) fn handle_feed_timeouts(
        &mut self,
        now: Now,
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.surveys.expire(now.mono_us, out);
        let due: Vec<Ticket> = self.feeds.values().filter(|it| it.due_us <= now.mono_us).map(|it| it.ticket).collect();
        due.into_iter().try_for_each(|ticket| self.widen_feed_round(now, ticket, overlay, out))
    }

    /// Asks one more owner of each open partition.
    fn widen_feed_round(
        &mut self,
        now: Now,
        ticket: Ticket,
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some(mut pending) = self.feeds.remove(&ticket) else { return Ok(()) };
        pending.due_us = pending.deadline_us.min(now.mono_us + self.options.stand_in_after_us);
        let partitions = Vec::from_iter(pending.open.keys().copied());
        self.ask_next_owners(now, pending, &partitions, overlay, out)
    }

    pub(super) fn handle_feed_message(
        &mut self,
        now: Now,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        body: FeedBody,
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        match body {
            FeedBody::Ask(question) => {
                let body = FeedBody::Answer(self.list_changes(now, partition, &question, overlay)?);
                out.send_level(from, partition, LevelBody::Feed { ticket, body });
                Ok(())
            }
            FeedBody::AskFolded(question, folded) => {
                let body = FeedBody::Ask(self.unfold(partition, &question, &folded));
                self.handle_feed_message(now, (from, partition, ticket), body, overlay, out)
            }
            FeedBody::Answer(answer) => {
                let Some(mut pending) = self.feeds.remove(&ticket) else { return Ok(()) };
                pending.record(partition, from, answer);
                self.ask_next_owners(now, pending, &[partition], overlay, out)
            }
            FeedBody::Survey { first, end } => {
                self.answer_survey((from, partition, ticket), first.0..end, overlay, out)
            }
            FeedBody::Surveyed { asked, summary, other_lanes } => {
                self.surveys.record((from, asked, ticket), summary, other_lanes, out);
                Ok(())
            }
        }
    }

    /// Continues the searches for `partitions`, and replies once the round has no open partition.
    fn ask_next_owners(
        &mut self,
        now: Now,
        mut pending: PendingRound,
        partitions: &[Partition],
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (ticket, has_time) = (pending.ticket, now.mono_us < pending.deadline_us);
        for &partition in partitions {
            while let Some(search) = pending.open.get_mut(&partition) {
                let Some(node) = search.unasked.pop().filter(|_| has_time) else {
                    if !has_time || !search.awaited.iter().any(|node| self.view.is_up(*node)) {
                        pending.answers.push((partition, self.end_search(partition, search)));
                        pending.open.remove(&partition);
                    }
                    break;
                };
                search.awaited.push(node);
                let (question, folded) = &pending.questions[&partition];
                if node != self.options.me {
                    let body = match folded {
                        Some(folded) => FeedBody::AskFolded(question.clone(), Box::new(folded.clone())),
                        None => FeedBody::Ask(question.clone()),
                    };
                    out.send_level(node, partition, LevelBody::Feed { ticket, body });
                    break;
                }
                let unfolded = folded.as_ref().map(|folded| self.unfold(partition, question, folded));
                let answer = self.list_changes(now, partition, unfolded.as_ref().unwrap_or(question), overlay)?;
                pending.record(partition, node, answer);
            }
        }
        if pending.open.is_empty() {
            out.pages.push((pending.client, Ok(PageReply::Changes(pending.answers))));
        } else {
            self.feeds.insert(ticket, pending);
        }
        Ok(())
    }

    /// Resets a partition that no log has served, if a majority agrees. One lagging or new owner thus causes no reset.
    fn end_search(&mut self, partition: Partition, search: &mut Search) -> Result<Answer, RequestError> {
        let needed = self.view.owner_count() / 2 + 1;
        if search.resets.len() >= needed {
            self.stats.add("feed_misses_total", 1);
            return Ok(Answer::Reset(search.resets.swap_remove(0)));
        }
        let silent =
            self.view.owners(partition).filter(|node| !self.view.is_up(*node) || search.awaited.contains(node));
        let missing: Vec<String> = silent.map(|node| self.view.name_of(node).to_string()).collect();
        let reachable = (self.view.owner_count() - missing.len()).min(needed - 1) as u8;
        Err(RequestError::Unavailable { needed: needed as u8, reachable, missing })
    }
}
