//! Asks the other owners for their causal contexts once per batch.
//!
//! The requests of a batch that want a confirmation join its *round*. At the end of the batch, the round sends each peer that
//! they need one question about all their partitions. For example, 50 `GET`s at `quorum` cost two messages and one timer.
//!
//! A request joins only a round that has not been sent, so every answer is newer than the request. `light_read` and
//! `confirmation` decide what the answers mean for their requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;

use super::Confirmer;
use super::light_read::LightRead;
use crate::data::clock::Now;
use crate::data::consistency::{Ack, Receipt};
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, RequestError, Response, SizeClass};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::reply::push_answer;
use crate::node::coordinator::waiting::{Requests, Stall, Waiting};
use crate::node::coordinator::{Origin, ack};
use crate::node::effects::Effects;
use crate::node::health::Health;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions};
use crate::node::probes::{PeerLanes, Probed};
use crate::node::replica::Replica;
use crate::node::shortcuts::Shortcut;
use crate::ring::view::View;
use crate::wire::levels::{AskedOperation, LevelBody, Probe, ProbeReply};
use crate::wire::message::Ticket;

/// A round lasts for at most the remaining time of any of its requests, divided by this number.
pub(super) const TIME_PARTS: u64 = 8;
/// A partition that a round has failed to confirm counts as contested for this many times the round's duration, within the
/// limits below. Failed rounds thus take a small share of its time on any network.
const CONTESTED_FACTOR: u64 = 50;
const CONTESTED_US_MIN: u64 = 10_000;
const CONTESTED_US_MAX: u64 = 1_000_000;
/// The most finished rounds whose memory a shard keeps for later ones.
const SPARES_MAX: usize = 8;
/// A round that awaits the dots of an answer compares that answer again at this interval.
const RECHECK_US: u64 = 2_000;

/// What a round knows about one peer's context of one partition.
#[derive(PartialEq)]
enum Answer {
    Unsent,
    /// The question is addressed to this partition, and so is its reply.
    Awaited(Partition),
    Equal,
    Differs(Context),
    Declined,
}

/// One partition of a round.
pub(super) struct Subject {
    partition: Partition,
    /// The value of `PartitionState::forgotten` for which the answers hold.
    pub resets: u64,
    /// The local context when the round was sent, with its digest.
    own: Option<(u64, Arc<Context>)>,
    answers: SmallVec<[(NodeId, Answer); 2]>,
}

/// The answers about one partition, compared with the local replica.
#[derive(Default)]
pub(super) struct Standing {
    /// This owner, and those that confirm its copy. Empty if the local replica can no longer be confirmed.
    pub acks: NodeMap<Ack>,
    pub is_awaiting: bool,
    /// True if an owner has declined, or has answered without confirming the copy.
    pub has_dissent: bool,
    pub has_refusal: bool,
    /// The owners that have answered without confirming the copy.
    pub ahead: SmallVec<[NodeId; 2]>,
}

impl Subject {
    /// Returns the local context as of the question.
    pub fn own(&self) -> Option<&Context> {
        self.own.as_ref().map(|(_, context)| &**context)
    }

    /// Returns the peers that have yet to answer.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.answers.iter().filter(|(_, it)| matches!(it, Answer::Unsent | Answer::Awaited(_))).map(|(node, _)| *node)
    }

    /// Returns true if the local replica has applied no write since the question.
    pub fn is_unchanged(&self, replica: &mut Replica) -> bool {
        self.own.as_ref().is_some_and(|(digest, _)| replica.context_digest(self.partition) == Some(*digest))
    }

    /// Returns the dots that all the other owners in `acks` have.
    pub fn shared(&self, acks: &NodeMap<Ack>) -> Option<Arc<Context>> {
        let contexts = self.answers.iter().filter(|(node, _)| acks.contains(*node)).filter_map(|(_, it)| match it {
            Answer::Differs(theirs) => Some(Arc::new(theirs.clone())),
            _ => self.own.as_ref().map(|(_, own)| own.clone()),
        });
        contexts.reduce(|one, other| if one == other { one } else { Arc::new(one.intersection(&other)) })
    }
}

#[derive(Default)]
pub(in crate::node::coordinator) struct Round {
    pub epoch: u64,
    asked_us: u64,
    /// The time at which the round asks the remaining owners too.
    hedge_us: u64,
    /// Set while the round awaits dots that an answer has shown.
    recheck_us: Option<u64>,
    /// The partitions for which the round has asked for such dots.
    fetched: SmallVec<[Partition; 2]>,
    pub until_us: u64,
    /// In ascending order of their partitions.
    subjects: Vec<Subject>,
    /// The time of each peer's first question.
    peers: NodeMap<u64>,
    pub operations: Vec<AskedOperation>,
    /// The operations that a peer has reported as applied.
    pub known: Vec<OpId>,
    pub(super) reads: VecDeque<LightRead>,
    /// The round's entries in `Confirmer::questions`.
    pub(super) questions: VecDeque<Ticket>,
}

impl Round {
    /// Returns the numbers of light reads and of other questions that wait.
    pub fn counts(&self) -> (usize, usize) {
        (self.reads.len(), self.questions.len())
    }

    fn due_us(&self) -> u64 {
        self.hedge_us.min(self.until_us).min(self.recheck_us.unwrap_or(u64::MAX))
    }

    /// Adds a question to `node` about the subject at index `at`. Returns false if the round already has that question.
    fn ask(&mut self, at: usize, node: NodeId, now_us: u64) -> bool {
        if !self.peers.contains(node) {
            self.peers.insert(node, now_us);
        }
        let answers = &mut self.subjects[at].answers;
        let is_new = answers.iter().all(|(asked, _)| *asked != node);
        answers.extend(is_new.then_some((node, Answer::Unsent)));
        is_new
    }

    /// Keeps a stall of this node from counting as the peers' silence.
    pub fn skip_stall(&mut self, now_us: u64) {
        self.asked_us = now_us;
        self.peers = self.peers.nodes().map(|node| (node, now_us)).collect();
    }

    fn place(&self, partition: Partition) -> Result<usize, usize> {
        self.subjects.binary_search_by_key(&partition, |subject| subject.partition)
    }

    pub(super) fn subject(&self, partition: Partition) -> &Subject {
        &self.subjects[self.place(partition).expect("a request has added its partition")]
    }

    /// Evaluates the answers about a partition. An owner with another context confirms the local copy if the local replica
    /// has all its dots, and its context passes `suffices`.
    pub(super) fn standing(
        &self,
        cx: &RequestContext,
        partition: Partition,
        suffices: impl Fn(&Context) -> bool,
    ) -> Standing {
        let (subject, me) = (self.subject(partition), cx.options.me);
        let is_current = self.epoch == cx.view.epoch() && cx.replica.may_vouch(partition);
        let mut standing = Standing::default();
        let Some(state) = cx.replica.loaded(partition).filter(|it| is_current && it.forgotten == subject.resets) else {
            return standing;
        };
        let is_trusting = cx.options.planted == InjectedBug::ContextsUncompared;
        let confirms = |theirs: &Context| state.seen.covers(theirs) && suffices(theirs) || is_trusting;
        standing.acks.insert(me, ack(cx, me, None, false));
        for (node, answer) in &subject.answers {
            match answer {
                Answer::Unsent | Answer::Awaited(_) => standing.is_awaiting = true,
                Answer::Declined => (standing.has_dissent, standing.has_refusal) = (true, true),
                Answer::Differs(theirs) if !confirms(theirs) => {
                    standing.has_dissent = true;
                    standing.ahead.push(*node);
                }
                Answer::Equal | Answer::Differs(_) => {
                    standing.acks.insert(*node, ack(cx, *node, None, false));
                }
            }
        }
        standing
    }

    /// Asks the partition's remaining responsive owners too. Returns false if none is left.
    pub fn widen(&mut self, cx: &RequestContext, health: &Health, partition: Partition) -> bool {
        let (Ok(at), mut has_grown) = (self.place(partition), false) else { return false };
        let responds = |node| cx.view.is_up(node) && !health.is_unresponsive(node);
        for node in cx.view.owners(partition).filter(|node| *node != cx.options.me && responds(*node)) {
            has_grown |= self.ask(at, node, cx.now.mono_us);
        }
        has_grown
    }

    fn answers(&self) -> impl Iterator<Item = &(NodeId, Answer)> {
        self.subjects.iter().flat_map(|subject| &subject.answers)
    }

    fn answer_mut(&mut self, partition: Partition, peer: NodeId) -> Option<&mut Answer> {
        let at = self.place(partition).ok()?;
        self.subjects[at].answers.iter_mut().find(|(node, _)| *node == peer).map(|(_, answer)| answer)
    }

    /// Stops waiting for `peer` to answer the question that was addressed to `only`, or any question, even an unsent one.
    fn give_up(&mut self, peer: NodeId, only: Option<Partition>) {
        for (node, answer) in self.subjects.iter_mut().flat_map(|subject| &mut subject.answers) {
            let is_open = match only {
                Some(address) => *answer == Answer::Awaited(address),
                None => matches!(answer, Answer::Unsent | Answer::Awaited(_)),
            };
            if *node == peer && is_open {
                *answer = Answer::Declined;
            }
        }
    }
}

/// The rounds of one shard. Each has a request or a lock that waits for it, and ends within a fraction of a request timeout.
#[derive(Default)]
pub(in crate::node::coordinator) struct Rounds {
    /// The round of the current batch.
    joining: Option<Round>,
    sent: BTreeMap<Ticket, Round>,
    timers: BTreeSet<(u64, Ticket)>,
    /// The rounds that have questions to send at the end of the batch.
    unsent: Vec<Ticket>,
    /// The time until which each partition counts as contested.
    contested_us: BTreeMap<Partition, u64>,
    /// The number of light reads in all rounds.
    pub(super) reads: usize,
    /// The hashes of the keys of waiting reads, each with the kind of read whose size was last checked.
    pub(super) arrivals: BTreeMap<u64, Option<SizeClass>>,
    /// The pulls that rounds have asked for, and that the shard has yet to start.
    pulls: Vec<(Partition, NodeId)>,
    lanes: PeerLanes,
    spares: Vec<Round>,
    scratch: Vec<Probed>,
}

impl Rounds {
    pub(super) fn is_contested(&self, partition: Partition, now_us: u64) -> bool {
        self.contested_us.get(&partition).is_some_and(|until_us| now_us < *until_us)
    }

    pub(super) fn contest(&mut self, round: &Round, partition: Partition, now_us: u64) {
        let for_us = now_us.saturating_sub(round.asked_us).saturating_mul(CONTESTED_FACTOR);
        self.contested_us.insert(partition, now_us + for_us.clamp(CONTESTED_US_MIN, CONTESTED_US_MAX));
    }

    /// Asks for the dots that the local replica lacks from the owners `ahead`, and makes the round look at their answers again.
    pub(super) fn fetch(&mut self, round: &mut Round, partition: Partition, ahead: &[NodeId], now_us: u64) {
        round.recheck_us.get_or_insert(now_us + RECHECK_US);
        if !round.fetched.contains(&partition) {
            round.fetched.push(partition);
            self.pulls.extend(ahead.iter().map(|node| (partition, *node)));
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Round> {
        self.sent.values().chain(&self.joining)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Round> {
        self.sent.values_mut().chain(&mut self.joining)
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<&Round> {
        self.sent.get(&ticket)
    }

    fn take(&mut self, ticket: Ticket) -> Option<Round> {
        let round = self.sent.remove(&ticket)?;
        self.timers.remove(&(round.due_us(), ticket));
        Some(round)
    }

    /// Keeps a round for as long as a request waits for it.
    pub fn keep(&mut self, ticket: Ticket, mut round: Round) {
        if !round.reads.is_empty() || !round.questions.is_empty() {
            self.unsent.extend(round.answers().any(|(_, answer)| *answer == Answer::Unsent).then_some(ticket));
            self.timers.insert((round.due_us(), ticket));
            self.sent.insert(ticket, round);
        } else if self.spares.len() < SPARES_MAX {
            round.subjects.clear();
            round.operations.clear();
            round.known.clear();
            (round.peers, round.recheck_us, round.fetched) = Default::default();
            self.spares.push(round);
        }
    }
}

impl Waiting for Rounds {
    fn count(&self) -> usize {
        self.reads
    }

    fn keys(&self) -> Vec<(Origin, &Key)> {
        self.all().flat_map(|round| &round.reads).map(|read| (read.origin, &read.request.key)).collect()
    }

    #[inline]
    fn due_us(&self) -> Option<u64> {
        self.timers.first().map(|(at_us, _)| *at_us)
    }

    fn has_any_before(&self, epoch: u64) -> bool {
        self.all().any(|round| round.epoch < epoch)
    }

    fn expect_answers(&self, peers: &mut Health, _: &View, _: NodeId, until_us: u64) {
        for round in self.sent.values().filter(|round| round.asked_us <= until_us) {
            for (node, answer) in round.answers() {
                if let (Answer::Awaited(address), Some(asked_us)) = (answer, round.peers.get(*node)) {
                    peers.expect(*node, *address, *asked_us);
                }
            }
        }
    }

    /// A read creates no write.
    fn cancel(&mut self, _: &BTreeSet<RequestTicket>) {}

    fn postpone(&mut self, Stall { now_us, lost_us, .. }: Stall, _: &Health) {
        self.all_mut().for_each(|round| round.skip_stall(now_us));
        let reads = self.all_mut().flat_map(|round| &mut round.reads);
        for read in reads.filter(|read| matches!(read.origin, Origin::Door { sole: true, .. })) {
            read.started_us = now_us.min(read.started_us + lost_us);
        }
    }

    fn fail_all(&mut self, _: &View, out: &mut Effects, _: Now, error: &dyn Fn(bool) -> RequestError) {
        for read in std::mem::take(self).all_mut().flat_map(|round| round.reads.drain(..)) {
            let response = Response { result: Err(error(false)), receipt: Receipt::default() };
            push_answer(out, read.origin, read.partition, response);
        }
    }
}

/// Returns the acknowledgements of this node and of `others`.
pub(super) fn acks_of(cx: &RequestContext, others: &[NodeId]) -> NodeMap<Ack> {
    others.iter().chain([&cx.options.me]).map(|node| (*node, ack(cx, *node, None, false))).collect()
}

/// Returns the shortest prefix of `peers` with which this node satisfies `is_met`.
pub(super) fn fewest<'a>(
    cx: &RequestContext,
    peers: &'a [NodeId],
    is_met: impl Fn(&NodeMap<Ack>) -> bool,
) -> Option<&'a [NodeId]> {
    (0..=peers.len()).map(|count| &peers[..count]).find(|some| is_met(&acks_of(cx, some)))
}

impl Confirmer {
    /// Returns the other owners that a round may ask and that usually answer within `patience_us`, best first. A peer that
    /// the batch asks anyway costs no further message.
    pub(super) fn round_peers(
        &self,
        cx: &mut RequestContext,
        partition: Partition,
        quorum: &Quorum,
        patience_us: u64,
    ) -> SmallVec<[NodeId; 4]> {
        if !cx.replica.shortcuts.allows(Shortcut::Round) {
            return SmallVec::new();
        }
        let answers = |node: &NodeId| {
            *node != cx.options.me
                && cx.view.is_up(*node)
                && !cx.peers.is_unresponsive(*node)
                && cx.peers.high_us(*node) < patience_us
        };
        let is_asked = |node| self.rounds.joining.as_ref().is_some_and(|round| round.peers.contains(node));
        let mut peers: SmallVec<[NodeId; 4]> = cx.view.owners(partition).filter(answers).collect();
        peers.sort_by_key(|node| {
            let is_late = cx.peers.is_late(*node) || cx.peers.is_slow(*node, cx.view.owners(partition));
            (quorum.is_far(*node), cx.view.yields(*node), is_late, !is_asked(*node), cx.peers.hedge_us([*node], []))
        });
        peers
    }

    /// Makes the batch's round ask `peers` about a partition, and end within `patience_us`. The caller adds its request.
    pub(super) fn join_round(
        &mut self,
        cx: &RequestContext,
        partition: Partition,
        peers: &[NodeId],
        patience_us: u64,
    ) -> &mut Round {
        let (Rounds { joining, spares, sent, .. }, asked_us) = (&mut self.rounds, cx.now.mono_us);
        if cx.options.planted == InjectedBug::SentRoundsJoined
            && let Some(round) = sent.values_mut().find(|round| round.place(partition).is_ok())
        {
            return round;
        }
        let round = joining.get_or_insert_with(|| Round {
            epoch: cx.view.epoch(),
            asked_us,
            until_us: u64::MAX,
            ..spares.pop().unwrap_or_default()
        });
        round.until_us = round.until_us.min(asked_us + patience_us);
        let at = round.place(partition).unwrap_or_else(|at| {
            let resets = cx.replica.loaded(partition).map_or(0, |state| state.forgotten);
            round.subjects.insert(at, Subject { partition, resets, own: None, answers: SmallVec::new() });
            at
        });
        for node in peers {
            round.ask(at, *node, asked_us);
        }
        round
    }

    /// Returns the pulls for which rounds wait, each with the owner that has the dots.
    pub(crate) fn take_pulls(&mut self) -> Vec<(Partition, NodeId)> {
        std::mem::take(&mut self.rounds.pulls)
    }

    /// Sends the questions of the batch that ends. They must follow its writes, which their digests include.
    pub(in crate::node::coordinator) fn send_rounds(
        &mut self,
        (requests, peers): (&mut Requests, &Health),
        replica: &mut Replica,
        view: &View,
        options: &ShardOptions,
        out: &mut Effects,
    ) {
        if let Some(mut round) = self.rounds.joining.take() {
            round.subjects.iter_mut().for_each(|subject| subject.own = replica.context_snapshot(subject.partition));
            let delay_us = |subject: &Subject| {
                let asked = || subject.answers.iter().map(|(node, _)| *node);
                let is_spare =
                    |node: &NodeId| *node != options.me && view.is_up(*node) && asked().all(|it| it != *node);
                peers.hedge_us(asked(), view.owners(subject.partition).filter(is_spare))
            };
            let asking = round.subjects.iter().filter(|subject| !subject.answers.is_empty());
            round.hedge_us = round.asked_us + asking.map(delay_us).max().unwrap_or(0);
            self.rounds.keep(requests.ticket(), round);
        }
        let Rounds { unsent, sent, lanes, scratch, .. } = &mut self.rounds;
        for ticket in unsent.drain(..) {
            let Some(round) = sent.get_mut(&ticket) else { continue };
            for peer in round.peers.clone().nodes() {
                let due = round.subjects.iter().filter(|subject| subject.answers.contains(&(peer, Answer::Unsent)));
                scratch.clear();
                scratch.extend(due.map(|subject| (subject.partition, subject.own.as_ref().map(|own| own.0))));
                for digests in lanes.divide(peer, options.lanes, scratch) {
                    let address = digests[0].0;
                    for (partition, _) in digests {
                        *round.answer_mut(*partition, peer).expect("listed above") = Answer::Awaited(address);
                    }
                    let is_listed = |it: &&AskedOperation| digests.iter().any(|(listed, _)| *listed == it.partition);
                    let operations = round.operations.iter().filter(is_listed).copied().collect();
                    let probe = Probe { round: ticket, digests: digests.into() };
                    out.send_level(peer, address, LevelBody::Round { probe, operations });
                }
            }
        }
    }

    /// Handles the reply to the question that was addressed to the partition `address`. It declines the partitions that it omits.
    /// Returns the round, which the caller advances and gives back.
    pub(in crate::node::coordinator) fn take_round_reply(
        &mut self,
        cx: &RequestContext,
        (from, address): (NodeId, Partition),
        reply: ProbeReply,
        known: Vec<OpId>,
    ) -> Option<(Ticket, Round)> {
        let (ticket, now_us) = (reply.round, cx.now.mono_us);
        let mut round = self.rounds.take(ticket)?;
        self.rounds.lanes.learn(from, &reply);
        round.known.extend(known);
        // A late answer would not show that a write has since been retried at another node.
        let is_in_time = now_us < round.until_us;
        for (partition, context) in reply.contexts.into_iter().filter(|_| is_in_time) {
            if let Some(answer) = round.answer_mut(partition, from).filter(|it| **it == Answer::Awaited(address)) {
                *answer = context.map_or(Answer::Equal, Answer::Differs);
            }
        }
        round.give_up(from, Some(address));
        Some((ticket, round))
    }

    /// Returns the round whose timer is the earliest, if that timer is due. Hedges it first if its peers are slow.
    pub(in crate::node::coordinator) fn take_due_round(&mut self, cx: &mut RequestContext) -> Option<(Ticket, Round)> {
        let now_us = cx.now.mono_us;
        let (_, ticket) = self.rounds.timers.first().copied().filter(|(at_us, _)| *at_us <= now_us)?;
        let mut round = self.rounds.take(ticket).expect("a timer belongs to a sent round");
        let is_slow = |it: &&Subject| it.answers.iter().any(|(_, answer)| matches!(answer, Answer::Awaited(_)));
        let slow: Vec<Partition> = round.subjects.iter().filter(is_slow).map(|it| it.partition).collect();
        round.recheck_us = None;
        if round.hedge_us <= now_us && now_us < round.until_us {
            round.hedge_us = u64::MAX;
            cx.stats.add("hedges_total", 1);
            for partition in slow {
                round.widen(cx, cx.peers, partition);
            }
        }
        Some((ticket, round))
    }

    /// Leaves `peer` out of the batch's round. Returns the tickets of the earlier rounds, which may await it too.
    pub(in crate::node::coordinator) fn leave_out(&mut self, peer: NodeId) -> Vec<Ticket> {
        if let Some(round) = &mut self.rounds.joining {
            round.give_up(peer, None);
        }
        self.rounds.sent.keys().copied().collect()
    }

    /// Returns a round that no longer waits for `peer`.
    pub(in crate::node::coordinator) fn take_round_without(&mut self, ticket: Ticket, peer: NodeId) -> Option<Round> {
        let mut round = self.rounds.take(ticket)?;
        round.give_up(peer, None);
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_belongs_to_the_epoch_in_which_it_began() {
        let mut rounds = Rounds::default();
        rounds.sent.insert(1, Round { epoch: 3, ..Round::default() });
        assert!(rounds.has_any_before(4) && !rounds.has_any_before(3));
    }

    #[test]
    fn a_round_does_not_await_a_peer_that_fails_before_the_question_is_sent() {
        let (partition, peer) = (Partition(0), NodeId(1));
        let subjects = vec![Subject { partition, resets: 0, own: None, answers: SmallVec::new() }];
        let mut round = Round { subjects, ..Round::default() };
        round.ask(0, peer, 0);
        for (only, awaited) in [(Some(partition), 1), (None, 0)] {
            round.give_up(peer, only);
            assert_eq!(round.subject(partition).awaited().count(), awaited);
        }
    }
}
