//! The protocol that decides when garbage collection is safe, run by an owner for one partition at a time.
//!
//! A tombstone, an expired TTL generation or an operation ID may be dropped only when no write that it must suppress
//! can still arrive. A GC round establishes that in five steps:
//!
//! 1. **Watermark.** Every member promises a time below which it will timestamp no more writes in this partition. A
//!    member that stores hints for the partition refuses. The lowest promise is the GC watermark: every write below it
//!    already exists. No promise exceeds the wall clock of the initiator or of the member, and the initiator promises
//!    last and no more than the others. Otherwise a clock that was briefly an hour ahead would expire values an hour
//!    early and reject operation IDs for an hour.
//! 2. **Settling.** The initiator waits until messages that were in flight have arrived or their requests have ended.
//! 3. **Hints.** Every member confirms again that it stores no hints, so late hints have been delivered too. Each
//!    member also records the watermark, because values that expired before it are about to be dropped.
//! 4. **Contexts.** Every owner sends its causal context. Their join is the stable frontier, which contains every write
//!    below the watermark.
//! 5. **Confirmation.** Every owner confirms that it has applied the whole frontier. The initiator must also apply
//!    everything that the owners had at that point, which includes the writes that they made before they learned of a
//!    removal.
//!
//! The members of a round are those of the partition's circle (`ring::circle`). One that is down or stores hints blocks
//! the round, and `tidewater status` names it. After the maximum downtime it is fenced and excluded (`node::fence`).
//!
//! Steps 4 and 5 establish causal stability (Baquero, Almeida and Shoker, "Making operation-based CRDTs
//! operation-based", 2014). The watermark is the equivalent for data ordered by timestamps instead of dots.
//!
//! This module only decides which questions to ask. The shard sends and answers them, and the replica drops the rows.
//! See `docs/design/garbage-collection.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::control::RoundResult;
use crate::wire::message::{Answer, Fence, Question, Ticket};

/// A question that gets no reply within this time is sent again.
const RETRY_US: u64 = 3_000_000;
/// A member that replied "not yet" (it stores hints or lags) is asked again after this time.
const NOT_READY_RETRY_US: u64 = 900_000;
/// A GC round restarts if the owners have not all applied its stable frontier (the union of their causal contexts)
/// within this time, because one of those writes may have been lost with a disk.
const CONFIRMATION_TIMEOUT_US: u64 = 30_000_000;

/// The result of a GC round: the bounds within which one partition's garbage may be dropped.
#[derive(Clone, Debug, Default)]
pub struct GcBounds {
    /// The GC watermark: every write with an earlier timestamp has already been applied here.
    pub floor: Hlc,
    /// This node's hybrid logical clock when it started the GC round, or first answered it.
    pub began: Hlc,
    /// The stable frontier: dots that every owner has applied.
    pub target: Context,
}

/// The steps of a GC round, in order. The module documentation explains each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum RoundStage {
    /// Every member confirms that it too sees the members to be left out of the GC round as down. Only then does any
    /// member fence them (refuse their messages until their disk is wiped).
    ConfirmDown,
    #[default]
    Watermark,
    Settling,
    Hints,
    Contexts,
    Confirmation,
    Done,
}

/// The state of one partition's GC round.
#[derive(Default)]
struct Round {
    number: Ticket,
    step: RoundStage,
    since_us: u64,
    /// Members left out of this GC round because they are fenced (excluded for being down too long) or about to be.
    without: Vec<Fence>,
    /// Members that have not yet given a satisfactory answer in the current step of the GC round.
    waiting: BTreeSet<NodeId>,
    /// The awaited members that replied "not yet", for example because they store hints or lag, instead of staying
    /// silent.
    not_ready: BTreeSet<NodeId>,
    /// Per member, the earliest monotonic time at which the question is repeated.
    retry_at_us: BTreeMap<NodeId, u64>,
    /// Monotonic time at which the GC round stops waiting for in-flight writes to arrive.
    settled_us: u64,
    /// Monotonic time at which the GC round computed the union of the owners' causal contexts (the stable frontier).
    frontier_at_us: u64,
    bounds: GcBounds,
    /// The union of the causal contexts with which the owners answered the GC round's last question. This replica must
    /// have applied all of it before it collects garbage.
    confirmed: Context,
    /// True once the result has been given to the other owners, or if it came from one of them.
    is_shared: bool,
}

impl Round {
    fn start_over(&mut self, members: impl Iterator<Item = NodeId>) {
        self.step = if self.without.is_empty() { RoundStage::Watermark } else { RoundStage::ConfirmDown };
        self.bounds = GcBounds { floor: Hlc(u64::MAX), began: self.bounds.began, target: Context::default() };
        (self.confirmed, self.is_shared) = (Context::default(), false);
        self.waiting = members.filter(|node| !is_excluded(&self.without, *node)).collect_tree();
        self.not_ready.clear();
        self.retry_at_us.clear();
    }
}

fn is_excluded(fences: &[Fence], node: NodeId) -> bool {
    fences.iter().any(|fence| fence.node == node)
}

/// Describes the members that are blocking garbage collection in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcBlocker {
    pub partition: Partition,
    /// Microseconds since the GC round started.
    pub for_us: u64,
    pub by: Vec<NodeId>,
    /// True if the members that block garbage collection replied that they store hints or lag. False if they have not
    /// replied.
    pub told: bool,
}

/// Tracks the GC rounds that one shard has started or adopted, at most one per partition.
pub struct GcRounds {
    /// The local node, which initiates the GC rounds.
    me: NodeId,
    rounds: BTreeMap<Partition, Round>,
    rest_until_us: BTreeMap<Partition, u64>,
    /// How long a GC round waits, after every member has promised to create no more writes below some timestamp, so
    /// that older writes still in flight arrive.
    settle_us: u64,
    /// Minimum pause between two GC rounds of one partition.
    rest_us: u64,
    /// The bug that the simulator injects to test its checkers. Always `None` in production.
    pub planted: InjectedBug,
}

impl GcRounds {
    pub fn new(me: NodeId, settle_us: u64, rest_us: u64) -> Self {
        Self {
            me,
            rounds: BTreeMap::new(),
            rest_until_us: BTreeMap::new(),
            settle_us,
            rest_us,
            planted: InjectedBug::None,
        }
    }

    /// Abandons all GC rounds in progress, as a restart would.
    pub fn begin_anew(&mut self) {
        self.rounds.clear();
    }

    /// Returns true if the partition has no GC round in progress and the pause since its last round is over.
    pub fn may_begin(&self, partition: Partition, now_us: u64) -> bool {
        !self.rounds.contains_key(&partition)
            && self.rest_until_us.get(&partition).is_none_or(|until_us| *until_us <= now_us)
    }

    /// Returns the ID of the partition's GC round, if one is in progress.
    pub(crate) fn number(&self, partition: Partition) -> Option<Ticket> {
        self.rounds.get(&partition).map(|round| round.number)
    }

    /// Starts a GC round with ID `number` that asks all `members` except those in `without`, which are excluded for
    /// being down too long. `began` is this node's current hybrid logical clock.
    pub fn begin(
        &mut self,
        partition: Partition,
        number: Ticket,
        began: Hlc,
        now_us: u64,
        members: impl Iterator<Item = NodeId>,
        without: Vec<Fence>,
    ) {
        let mut round = Round { number, since_us: now_us, without, ..Round::default() };
        round.bounds.began = began;
        round.start_over(members);
        self.rounds.insert(partition, round);
    }

    /// Records a member's answer in a GC round. Answers to an earlier round or to a different question are ignored.
    pub fn take(&mut self, now_us: u64, from: NodeId, partition: Partition, number: Ticket, answer: Answer) {
        let Some(round) = self.rounds.get_mut(&partition).filter(|round| round.number == number) else { return };
        if !round.waiting.contains(&from) {
            return;
        }
        let satisfied = match (round.step, answer) {
            (RoundStage::Watermark, Answer::Floor(Some(floor))) => {
                let fastest = self.planted == InjectedBug::FloorOfTheFastest && round.bounds.floor != Hlc(u64::MAX);
                round.bounds.floor =
                    if fastest { round.bounds.floor.max(floor) } else { round.bounds.floor.min(floor) };
                true
            }
            (RoundStage::ConfirmDown, Answer::Away(away)) => away,
            (RoundStage::Hints, Answer::Hints(keeps)) => !keeps,
            (RoundStage::Contexts, Answer::Seen(seen)) => {
                round.bounds.target.join(&seen);
                true
            }
            (RoundStage::Confirmation, Answer::Seen(seen)) => {
                let satisfied = seen.covers(&round.bounds.target) || self.planted == InjectedBug::OwnersNotAsked;
                if satisfied {
                    round.confirmed.join(&seen);
                }
                satisfied
            }
            (RoundStage::Watermark, Answer::Floor(None)) => false,
            _ => return,
        };
        if satisfied {
            round.waiting.remove(&from);
            round.not_ready.remove(&from);
        } else {
            round.not_ready.insert(from);
            round.retry_at_us.insert(from, now_us + NOT_READY_RETRY_US);
        }
    }

    /// Advances the GC rounds and returns the questions to send now, as (partition, recipient, round ID, question),
    /// including those addressed to this node. `wall` is this node's wall clock.
    ///
    /// Pass `only` after an answer to advance just that partition. After an outage all partitions run rounds at once,
    /// and visiting each of them for every answer would be quadratic.
    pub fn poll(
        &mut self,
        only: Option<Partition>,
        now_us: u64,
        wall: Hlc,
        members: &[NodeId],
        owners: impl Fn(Partition) -> Vec<NodeId>,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Vec<(Partition, NodeId, Ticket, Question)> {
        let mut questions = Vec::new();
        let range = only.map_or((Unbounded, Unbounded), |only| (Included(only), Included(only)));
        for (partition, round) in self.rounds.range_mut(range) {
            if matches!(round.step, RoundStage::Confirmation | RoundStage::Done)
                && round.frontier_at_us + CONFIRMATION_TIMEOUT_US <= now_us
            {
                round.start_over(members.iter().copied());
            }
            if round.waiting.is_empty() {
                let next: Vec<NodeId> = match round.step {
                    RoundStage::ConfirmDown => {
                        round.step = RoundStage::Watermark;
                        members.to_vec()
                    }
                    RoundStage::Watermark => {
                        round.step = RoundStage::Settling;
                        round.settled_us = now_us + self.settle_us;
                        Vec::new()
                    }
                    RoundStage::Settling if round.settled_us <= now_us => {
                        round.step = RoundStage::Hints;
                        members.to_vec()
                    }
                    RoundStage::Hints => {
                        round.step = RoundStage::Contexts;
                        owners(*partition)
                    }
                    RoundStage::Contexts => {
                        round.step = RoundStage::Confirmation;
                        round.frontier_at_us = now_us;
                        owners(*partition)
                    }
                    RoundStage::Confirmation => {
                        round.step = RoundStage::Done;
                        Vec::new()
                    }
                    RoundStage::Settling | RoundStage::Done => Vec::new(),
                };
                let without = &round.without;
                round.waiting.extend(next.into_iter().filter(|node| !is_excluded(without, *node)));
                round.retry_at_us.clear();
            }
            let last = round.waiting.len() == 1;
            let question = match round.step {
                RoundStage::ConfirmDown => Question::Away { members: round.without.clone() },
                RoundStage::Watermark => {
                    Question::Floor { without: round.without.clone(), upto: wall.min(round.bounds.floor) }
                }
                RoundStage::Hints => Question::Hints { floor: round.bounds.floor },
                RoundStage::Contexts | RoundStage::Confirmation => Question::Seen,
                RoundStage::Settling | RoundStage::Done => continue,
            };
            let may_ask = |node: NodeId| round.step != RoundStage::Watermark || node != self.me || last;
            for node in round.waiting.iter().filter(|node| is_up(**node) && may_ask(**node)) {
                if round.retry_at_us.get(node).is_none_or(|retry_at_us| *retry_at_us <= now_us) {
                    round.retry_at_us.insert(*node, now_us + RETRY_US);
                    questions.push((*partition, *node, round.number, question.clone()));
                }
            }
        }
        questions
    }

    /// Restarts the partition's GC round if it is waiting for a member newly listed in `without` (the members excluded
    /// for being down too long), or left out a member no longer listed. A restarted round asks the rest of `members`.
    pub(crate) fn leave_out_of(&mut self, partition: Partition, without: &[Fence], members: &[NodeId]) {
        let Some(round) = self.rounds.get_mut(&partition) else { return };
        let back = round.without.iter().any(|fence| !without.contains(fence));
        let waits = without.iter().any(|fence| round.waiting.contains(&fence.node) && !round.without.contains(fence));
        if back || waits {
            round.without = without.to_vec();
            round.start_over(members.iter().copied());
        }
    }

    /// Returns the ID and the result of the partition's round, once, when the round is complete.
    pub(crate) fn take_result(&mut self, partition: Partition) -> Option<(Ticket, RoundResult)> {
        let round =
            self.rounds.get_mut(&partition).filter(|round| round.step == RoundStage::Done && !round.is_shared)?;
        round.is_shared = true;
        let GcBounds { floor, target, .. } = round.bounds.clone();
        Some((round.number, RoundResult { floor, target, confirmed: round.confirmed.clone() }))
    }

    /// Records another owner's result as a complete round with the ID `number`, unless the partition has a round in
    /// progress. `began` is this node's hybrid logical clock when it first answered that owner.
    pub(crate) fn adopt(
        &mut self,
        partition: Partition,
        (number, began): (Ticket, Hlc),
        now_us: u64,
        result: RoundResult,
    ) {
        let RoundResult { floor, target, confirmed } = result;
        self.rounds.entry(partition).or_insert_with(|| Round {
            number,
            step: RoundStage::Done,
            since_us: now_us,
            frontier_at_us: now_us,
            bounds: GcBounds { floor, began, target },
            confirmed,
            is_shared: true,
            ..Round::default()
        });
    }

    /// Returns the partitions that have a round in progress.
    pub(crate) fn partitions(&self) -> Vec<Partition> {
        self.rounds.keys().copied().collect()
    }

    /// Returns the members that the partition's round leaves out.
    pub(crate) fn left_out(&self, partition: Partition) -> &[Fence] {
        self.rounds.get(&partition).map_or(&[], |round| &round.without)
    }

    /// Returns a partition that is ready for garbage collection, with its bounds, and starts the pause before its next
    /// round. A partition is ready when its GC round is complete and the local causal context, which `mine` returns,
    /// includes every dot that the owners reported in the round's last step.
    pub fn next_cut<'a>(
        &mut self,
        now_us: u64,
        mine: impl Fn(Partition) -> Option<&'a Context>,
    ) -> Option<(Partition, GcBounds)> {
        let is_done = |(partition, round): &(&Partition, &Round)| {
            round.step == RoundStage::Done && mine(**partition).is_some_and(|mine| mine.covers(&round.confirmed))
        };
        // Take the oldest round first, so that partitions that finish rounds quickly do not starve it.
        let (partition, _) = self.rounds.iter().filter(is_done).min_by_key(|(_, round)| round.since_us)?;
        let partition = *partition;
        let round = self.rounds.remove(&partition).expect("found just above");
        self.rest_until_us.insert(partition, now_us + self.rest_us);
        Some((partition, round.bounds))
    }

    /// Returns the members that the partition's GC round is waiting for, or `None` if no round is in progress.
    pub fn held(&self, partition: Partition, now_us: u64) -> Option<GcBlocker> {
        let round = self.rounds.get(&partition)?;
        let told = !round.not_ready.is_empty();
        let by = if told { &round.not_ready } else { &round.waiting };
        // This node promises last, so it counts as a blocker only if it refused or is the only member left.
        let by = by.iter().copied().filter(|node| told || *node != self.me || by.len() == 1);
        Some(GcBlocker { partition, for_us: now_us.saturating_sub(round.since_us), by: by.collect(), told })
    }

    /// Returns the blockers of the longest-running GC round.
    pub fn oldest(&self, now_us: u64) -> Option<GcBlocker> {
        let (partition, _) = self.rounds.iter().min_by_key(|(_, round)| round.since_us)?;
        self.held(*partition, now_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::{Dot, Incarnation};

    const P: Partition = Partition(3);
    const SETTLE_US: u64 = 10_000_000;
    const ME: NodeId = NodeId(9);
    const WALL: Hlc = Hlc(85);
    /// The time at which answers arrive in these tests.
    const AT_US: u64 = 2 * RETRY_US;

    fn seen(upto: u64) -> Context {
        (1..=upto).map(|counter| Dot { incarnation: Incarnation(1), counter }).collect()
    }

    fn asked(gc: &mut GcRounds, now_us: u64) -> Vec<(NodeId, Question)> {
        let members = [NodeId(1), NodeId(2), NodeId(3)];
        let questions = gc.poll(None, now_us, WALL, &members, |_| vec![NodeId(1), NodeId(2)], |_| true);
        questions.into_iter().map(|(_, node, _, question)| (node, question)).collect()
    }

    fn answer(gc: &mut GcRounds, nodes: &[u64], answer: Answer) {
        nodes.iter().for_each(|node| gc.take(AT_US, NodeId(*node), P, 7, answer.clone()));
    }

    #[test]
    fn a_round_completes_only_after_every_member_has_answered() {
        let mut gc = GcRounds::new(ME, SETTLE_US, 1);
        gc.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        assert_eq!(asked(&mut gc, 0).len(), 3);
        assert!(asked(&mut gc, 1).is_empty(), "the questions were just sent");
        assert_eq!(asked(&mut gc, RETRY_US).len(), 3, "no answer came");
        gc.take(AT_US, NodeId(1), P, 7, Answer::Floor(Some(Hlc(90))));
        gc.take(AT_US, NodeId(2), P, 7, Answer::Floor(Some(Hlc(80))));
        gc.take(AT_US, NodeId(3), P, 7, Answer::Floor(None));
        gc.take(AT_US, NodeId(3), P, 6, Answer::Floor(Some(Hlc(70))));
        assert_eq!(gc.oldest(9).map(|held| (held.by, held.told)), Some((vec![NodeId(3)], true)));
        assert!(asked(&mut gc, AT_US).is_empty(), "the member has just refused");
        assert_eq!(
            asked(&mut gc, AT_US + NOT_READY_RETRY_US),
            [(NodeId(3), Question::Floor { without: Vec::new(), upto: Hlc(80) })]
        );
        gc.take(AT_US, NodeId(3), P, 7, Answer::Floor(Some(Hlc(85))));
        let begun_us = AT_US + NOT_READY_RETRY_US;
        assert!(asked(&mut gc, begun_us).is_empty(), "the round is in its settling step");
        assert!(asked(&mut gc, begun_us + SETTLE_US - 1).is_empty());
        assert_eq!(asked(&mut gc, begun_us + SETTLE_US).len(), 3);
        answer(&mut gc, &[1, 2, 3], Answer::Hints(false));
        let now_us = begun_us + SETTLE_US + 1;
        assert_eq!(asked(&mut gc, now_us), [(NodeId(1), Question::Seen), (NodeId(2), Question::Seen)]);
        gc.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        gc.take(AT_US, NodeId(2), P, 7, Answer::Seen(seen(6)));
        assert_eq!(asked(&mut gc, now_us).len(), 2);
        gc.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        gc.take(AT_US, NodeId(2), P, 7, Answer::Seen(seen(9)));
        assert_eq!(
            asked(&mut gc, now_us + NOT_READY_RETRY_US),
            [(NodeId(1), Question::Seen)],
            "the owner lags behind the frontier"
        );
        gc.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(6)));
        assert!(asked(&mut gc, now_us).is_empty());
        let (short, enough) = (seen(8), seen(9));
        assert!(gc.next_cut(now_us, |_| Some(&short)).is_none(), "this node lacks a confirmed dot");
        let (partition, bounds) = gc.next_cut(now_us, |_| Some(&enough)).expect("the round is complete");
        assert_eq!((partition, bounds.floor, bounds.began, bounds.target), (P, Hlc(80), Hlc(5), seen(6)));
        assert!(!gc.may_begin(P, now_us) && gc.may_begin(P, now_us + 1));
    }

    #[test]
    fn the_initiator_promises_last_and_no_more_than_the_others() {
        let mut gc = GcRounds::new(NodeId(1), 0, 1);
        let members = [NodeId(1), NodeId(2), NodeId(3)];
        gc.begin(P, 7, Hlc(5), 0, members.into_iter(), Vec::new());
        let floor = |upto| Question::Floor { without: Vec::new(), upto: Hlc(upto) };
        assert_eq!(asked(&mut gc, 0), [(NodeId(2), floor(85)), (NodeId(3), floor(85))]);
        gc.take(1, NodeId(2), P, 7, Answer::Floor(Some(Hlc(70))));
        assert!(asked(&mut gc, 1).is_empty());
        assert_eq!(gc.held(P, 1).expect("a round is in progress").by, [NodeId(3)], "the initiator is not a blocker");
        gc.take(1, NodeId(3), P, 7, Answer::Floor(Some(Hlc(60))));
        assert_eq!(asked(&mut gc, 1), [(NodeId(1), floor(60))]);
    }

    #[test]
    fn an_unreachable_frontier_restarts_the_round() {
        let mut gc = GcRounds::new(ME, 0, 1);
        gc.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        asked(&mut gc, 0);
        answer(&mut gc, &[1, 2, 3], Answer::Floor(Some(Hlc(9))));
        asked(&mut gc, AT_US);
        asked(&mut gc, AT_US);
        answer(&mut gc, &[1, 2, 3], Answer::Hints(false));
        asked(&mut gc, AT_US);
        answer(&mut gc, &[1, 2], Answer::Seen(seen(4)));
        assert_eq!(asked(&mut gc, AT_US).len(), 2);
        // The only disk that held dot 4 has been lost.
        answer(&mut gc, &[1, 2], Answer::Seen(seen(3)));
        assert_eq!(asked(&mut gc, AT_US + CONFIRMATION_TIMEOUT_US).len(), 3, "the watermark step is repeated");
        gc.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        assert_eq!(gc.oldest(AT_US).expect("a round is in progress").by.len(), 3, "a stale answer is ignored");
    }

    #[test]
    fn a_late_hint_blocks_the_round() {
        let mut gc = GcRounds::new(ME, 0, 1);
        gc.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        asked(&mut gc, 0);
        answer(&mut gc, &[1, 2, 3], Answer::Floor(Some(Hlc(9))));
        asked(&mut gc, 1);
        asked(&mut gc, 2);
        gc.take(AT_US, NodeId(1), P, 7, Answer::Hints(true));
        gc.take(AT_US, NodeId(2), P, 7, Answer::Hints(false));
        gc.take(AT_US, NodeId(3), P, 7, Answer::Hints(false));
        assert_eq!(asked(&mut gc, AT_US + NOT_READY_RETRY_US), [(NodeId(1), Question::Hints { floor: Hlc(9) })]);
        gc.take(AT_US, NodeId(1), P, 7, Answer::Hints(false));
        assert_eq!(asked(&mut gc, AT_US + NOT_READY_RETRY_US).len(), 2);
    }
}
