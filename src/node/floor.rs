//! The protocol that decides when garbage collection is safe, run by each owner for one partition at a time.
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
//! A member that is down or stores hints blocks garbage collection for all owners, and `tidewater status` names it.
//! After the maximum downtime it is fenced and excluded (`node::fence`).
//!
//! Steps 4 and 5 establish causal stability (Baquero, Almeida and Shoker, "Making operation-based CRDTs
//! operation-based", 2014). The watermark is the equivalent for data ordered by timestamps instead of dots.
//!
//! This module only decides which questions to ask. The shard sends and answers them, and the replica drops the rows.
//! See `docs/design/garbage-collection.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use crate::data::clock::Hlc;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::node::planted::Planted;
use crate::wire::message::{Answer, Fence, Question, Ticket};

/// A question that gets no reply within this time is sent again.
const AGAIN_US: u64 = 3_000_000;
/// A member that replied "not yet" (it stores hints or lags) is asked again after this time.
const HOLDING_AGAIN_US: u64 = 900_000;
/// A GC round restarts if the owners have not all applied its stable frontier within this time, because a write in the
/// frontier may have been lost with a disk.
const REACHED_MAX_US: u64 = 30_000_000;

/// The result of a GC round: the bounds within which one partition's garbage may be dropped.
#[derive(Clone, Debug, Default)]
pub struct Cut {
    /// The GC watermark: every write with an earlier timestamp has already been applied here.
    pub floor: Hlc,
    /// This node's hybrid logical clock when the GC round started.
    pub began: Hlc,
    /// The stable frontier: dots that every owner has applied.
    pub target: Context,
}

/// The steps of a GC round, in order. The module documentation explains each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Every member confirms that the members to be excluded are down from its view too, before any member fences them.
    Away,
    Floor,
    Settling,
    Hints,
    Seen,
    Reached,
    Done,
}

/// The state of one partition's GC round.
struct Ask {
    number: Ticket,
    step: Step,
    since_us: u64,
    /// Members excluded from this round because they are fenced or about to be.
    without: Vec<Fence>,
    /// Members that have not yet given a satisfactory answer in the current step.
    waiting: BTreeSet<NodeId>,
    /// The members in `waiting` that replied "not yet" instead of staying silent.
    holding: BTreeSet<NodeId>,
    /// Per member, the earliest monotonic time at which the question is repeated.
    again_us: BTreeMap<NodeId, u64>,
    /// Monotonic time at which the settling step ends.
    settled_us: u64,
    /// Monotonic time at which the stable frontier was computed.
    cut_us: u64,
    cut: Cut,
    /// The join of the contexts that owners sent in the confirmation step. This replica must cover it before
    /// collecting.
    reached: Context,
}

impl Ask {
    fn start_over(&mut self, members: &[NodeId]) {
        self.step = if self.without.is_empty() { Step::Floor } else { Step::Away };
        self.cut = Cut { floor: Hlc(u64::MAX), began: self.cut.began, target: Context::default() };
        self.reached = Context::default();
        self.waiting = members.iter().copied().filter(|node| !is_among(&self.without, *node)).collect();
        self.holding.clear();
        self.again_us.clear();
    }
}

fn is_among(fences: &[Fence], node: NodeId) -> bool {
    fences.iter().any(|fence| fence.node == node)
}

/// Describes the members that are blocking garbage collection in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub partition: Partition,
    /// Microseconds since the GC round started.
    pub for_us: u64,
    pub by: Vec<NodeId>,
    /// True if the members in `by` replied that they store hints or lag. False if they have not replied.
    pub told: bool,
}

/// Tracks the GC rounds that one shard has started, at most one per partition.
pub struct Floors {
    /// The local node, which initiates these rounds.
    me: NodeId,
    asks: BTreeMap<Partition, Ask>,
    rest_until_us: BTreeMap<Partition, u64>,
    /// How long a round waits after fixing the watermark, so that older in-flight writes arrive.
    settle_us: u64,
    /// Minimum pause between two GC rounds of one partition.
    rest_us: u64,
    /// The bug that the simulator injects to test its checkers. Always `None` in production.
    pub planted: Planted,
}

impl Floors {
    pub fn new(me: NodeId, settle_us: u64, rest_us: u64) -> Self {
        Self { me, asks: BTreeMap::new(), rest_until_us: BTreeMap::new(), settle_us, rest_us, planted: Planted::None }
    }

    /// Abandons all GC rounds in progress, as a restart would.
    pub fn begin_anew(&mut self) {
        self.asks.clear();
    }

    /// Returns true if the partition has no GC round in progress and the pause since its last round is over.
    pub fn may_begin(&self, partition: Partition, now_us: u64) -> bool {
        !self.asks.contains_key(&partition)
            && self.rest_until_us.get(&partition).is_none_or(|until_us| *until_us <= now_us)
    }

    /// Starts a GC round with ID `number` that asks all `members` except the fenced ones in `without`. `began` is this
    /// node's current hybrid logical clock.
    pub fn begin(
        &mut self,
        partition: Partition,
        number: Ticket,
        began: Hlc,
        now_us: u64,
        members: impl Iterator<Item = NodeId>,
        without: Vec<Fence>,
    ) {
        let cut = Cut { floor: Hlc(u64::MAX), began, target: Context::default() };
        let ask = Ask {
            number,
            step: if without.is_empty() { Step::Floor } else { Step::Away },
            since_us: now_us,
            waiting: members.filter(|node| !is_among(&without, *node)).collect(),
            without,
            holding: BTreeSet::new(),
            again_us: BTreeMap::new(),
            settled_us: 0,
            cut_us: 0,
            cut,
            reached: Context::default(),
        };
        self.asks.insert(partition, ask);
    }

    /// Records a member's answer in a GC round. Answers to an earlier round or to a different question are ignored.
    pub fn take(&mut self, now_us: u64, from: NodeId, partition: Partition, number: Ticket, answer: Answer) {
        let Some(ask) = self.asks.get_mut(&partition).filter(|ask| ask.number == number) else { return };
        if !ask.waiting.contains(&from) {
            return;
        }
        let met = match (ask.step, answer) {
            (Step::Floor, Answer::Floor(Some(floor))) => {
                let fastest = self.planted == Planted::FloorOfTheFastest && ask.cut.floor != Hlc(u64::MAX);
                ask.cut.floor = if fastest { ask.cut.floor.max(floor) } else { ask.cut.floor.min(floor) };
                true
            }
            (Step::Away, Answer::Away(away)) => away,
            (Step::Hints, Answer::Hints(keeps)) => !keeps,
            (Step::Seen, Answer::Seen(seen)) => {
                ask.cut.target.join(&seen);
                true
            }
            (Step::Reached, Answer::Seen(seen)) => {
                let met = seen.covers(&ask.cut.target) || self.planted == Planted::OwnersNotAsked;
                if met {
                    ask.reached.join(&seen);
                }
                met
            }
            (Step::Floor, Answer::Floor(None)) => false,
            _ => return,
        };
        if met {
            ask.waiting.remove(&from);
            ask.holding.remove(&from);
        } else {
            ask.holding.insert(from);
            ask.again_us.insert(from, now_us + HOLDING_AGAIN_US);
        }
    }

    /// Advances the GC rounds and returns the questions to send now, including those addressed to this node. `wall` is
    /// this node's wall clock.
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
        for (partition, ask) in self.asks.range_mut(range) {
            if matches!(ask.step, Step::Reached | Step::Done) && ask.cut_us + REACHED_MAX_US <= now_us {
                ask.start_over(members);
            }
            if ask.waiting.is_empty() {
                let next: Vec<NodeId> = match ask.step {
                    Step::Away => {
                        ask.step = Step::Floor;
                        members.to_vec()
                    }
                    Step::Floor => {
                        ask.step = Step::Settling;
                        ask.settled_us = now_us + self.settle_us;
                        Vec::new()
                    }
                    Step::Settling if ask.settled_us <= now_us => {
                        ask.step = Step::Hints;
                        members.to_vec()
                    }
                    Step::Hints => {
                        ask.step = Step::Seen;
                        owners(*partition)
                    }
                    Step::Seen => {
                        ask.step = Step::Reached;
                        ask.cut_us = now_us;
                        owners(*partition)
                    }
                    Step::Reached => {
                        ask.step = Step::Done;
                        Vec::new()
                    }
                    Step::Settling | Step::Done => Vec::new(),
                };
                let without = &ask.without;
                ask.waiting.extend(next.into_iter().filter(|node| !is_among(without, *node)));
                ask.again_us.clear();
            }
            let last = ask.waiting.len() == 1;
            let question = match ask.step {
                Step::Away => Question::Away { members: ask.without.clone() },
                Step::Floor => Question::Floor { without: ask.without.clone(), upto: wall.min(ask.cut.floor) },
                Step::Hints => Question::Hints { floor: ask.cut.floor },
                Step::Seen | Step::Reached => Question::Seen,
                Step::Settling | Step::Done => continue,
            };
            let in_turn = |node: NodeId| ask.step != Step::Floor || node != self.me || last;
            for node in ask.waiting.iter().filter(|node| is_up(**node) && in_turn(**node)) {
                if ask.again_us.get(node).is_none_or(|again_us| *again_us <= now_us) {
                    ask.again_us.insert(*node, now_us + AGAIN_US);
                    questions.push((*partition, *node, ask.number, question.clone()));
                }
            }
        }
        questions
    }

    /// Updates the set of fenced members that GC rounds exclude. A round restarts if it is waiting for a newly excluded
    /// member, or if a member that it excluded has returned.
    pub fn leave_out(&mut self, without: &[Fence], members: &[NodeId]) {
        for ask in self.asks.values_mut() {
            let back = ask.without.iter().any(|fence| !without.contains(fence));
            let waits = without.iter().any(|fence| ask.waiting.contains(&fence.node) && !ask.without.contains(fence));
            if back || waits {
                ask.without = without.to_vec();
                ask.start_over(members);
            }
        }
    }

    /// Returns a partition that is ready for garbage collection, with its bounds, and starts the pause before its next
    /// round. A partition is ready when its round is complete and the local context, which `mine` returns, covers the
    /// contexts that the owners confirmed.
    pub fn next_cut<'a>(
        &mut self,
        now_us: u64,
        mine: impl Fn(Partition) -> Option<&'a Context>,
    ) -> Option<(Partition, Cut)> {
        let is_done = |(partition, ask): &(&Partition, &Ask)| {
            ask.step == Step::Done && mine(**partition).is_some_and(|mine| mine.covers(&ask.reached))
        };
        // Take the oldest round first, so that partitions that finish rounds quickly do not starve it.
        let (partition, _) = self.asks.iter().filter(is_done).min_by_key(|(_, ask)| ask.since_us)?;
        let partition = *partition;
        let ask = self.asks.remove(&partition).expect("found just above");
        self.rest_until_us.insert(partition, now_us + self.rest_us);
        Some((partition, ask.cut))
    }

    /// Returns the members that the partition's GC round is waiting for, or `None` if no round is in progress.
    pub fn held(&self, partition: Partition, now_us: u64) -> Option<Held> {
        let ask = self.asks.get(&partition)?;
        let told = !ask.holding.is_empty();
        let by = if told { &ask.holding } else { &ask.waiting };
        // This node promises last, so it counts as a blocker only if it refused or is the only member left.
        let by = by.iter().copied().filter(|node| told || *node != self.me || by.len() == 1);
        Some(Held { partition, for_us: now_us.saturating_sub(ask.since_us), by: by.collect(), told })
    }

    /// Returns the blockers of the longest-running GC round.
    pub fn oldest(&self, now_us: u64) -> Option<Held> {
        let (partition, _) = self.asks.iter().min_by_key(|(_, ask)| ask.since_us)?;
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
    const AT_US: u64 = 2 * AGAIN_US;

    fn seen(upto: u64) -> Context {
        (1..=upto).map(|counter| Dot { incarnation: Incarnation(1), counter }).collect()
    }

    fn asked(floors: &mut Floors, now_us: u64) -> Vec<(NodeId, Question)> {
        let members = [NodeId(1), NodeId(2), NodeId(3)];
        let questions = floors.poll(None, now_us, WALL, &members, |_| vec![NodeId(1), NodeId(2)], |_| true);
        questions.into_iter().map(|(_, node, _, question)| (node, question)).collect()
    }

    #[test]
    fn everybody_is_asked_and_nothing_goes_before_all_have_answered() {
        let mut floors = Floors::new(ME, SETTLE_US, 1);
        floors.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        assert_eq!(asked(&mut floors, 0).len(), 3);
        assert!(asked(&mut floors, 1).is_empty(), "it has just been asked");
        assert_eq!(asked(&mut floors, AGAIN_US).len(), 3, "no answer came");
        floors.take(AT_US, NodeId(1), P, 7, Answer::Floor(Some(Hlc(90))));
        floors.take(AT_US, NodeId(2), P, 7, Answer::Floor(Some(Hlc(80))));
        floors.take(AT_US, NodeId(3), P, 7, Answer::Floor(None));
        floors.take(AT_US, NodeId(3), P, 6, Answer::Floor(Some(Hlc(70))));
        assert_eq!(floors.oldest(9).map(|held| (held.by, held.told)), Some((vec![NodeId(3)], true)));
        assert!(asked(&mut floors, AT_US).is_empty(), "it has just said no");
        assert_eq!(
            asked(&mut floors, AT_US + HOLDING_AGAIN_US),
            [(NodeId(3), Question::Floor { without: Vec::new(), upto: Hlc(80) })]
        );
        floors.take(AT_US, NodeId(3), P, 7, Answer::Floor(Some(Hlc(85))));
        let begun_us = AT_US + HOLDING_AGAIN_US;
        assert!(asked(&mut floors, begun_us).is_empty(), "it settles");
        assert!(asked(&mut floors, begun_us + SETTLE_US - 1).is_empty());
        assert_eq!(asked(&mut floors, begun_us + SETTLE_US).len(), 3);
        for node in [1, 2, 3] {
            floors.take(AT_US, NodeId(node), P, 7, Answer::Hints(false));
        }
        let now_us = begun_us + SETTLE_US + 1;
        assert_eq!(asked(&mut floors, now_us), [(NodeId(1), Question::Seen), (NodeId(2), Question::Seen)]);
        floors.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        floors.take(AT_US, NodeId(2), P, 7, Answer::Seen(seen(6)));
        assert_eq!(asked(&mut floors, now_us).len(), 2);
        floors.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        floors.take(AT_US, NodeId(2), P, 7, Answer::Seen(seen(9)));
        assert_eq!(
            asked(&mut floors, now_us + HOLDING_AGAIN_US),
            [(NodeId(1), Question::Seen)],
            "it lags behind the cut"
        );
        floors.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(6)));
        assert!(asked(&mut floors, now_us).is_empty());
        let (short, enough) = (seen(8), seen(9));
        assert!(floors.next_cut(now_us, |_| Some(&short)).is_none(), "what the others had by then is still to come");
        let (partition, cut) = floors.next_cut(now_us, |_| Some(&enough)).expect("all is met");
        assert_eq!((partition, cut.floor, cut.began, cut.target), (P, Hlc(80), Hlc(5), seen(6)));
        assert!(!floors.may_begin(P, now_us) && floors.may_begin(P, now_us + 1));
    }

    #[test]
    fn whoever_asks_promises_last_and_no_more_than_the_others() {
        let mut floors = Floors::new(NodeId(1), 0, 1);
        let members = [NodeId(1), NodeId(2), NodeId(3)];
        floors.begin(P, 7, Hlc(5), 0, members.into_iter(), Vec::new());
        let ask = |floors: &mut Floors, now_us| -> Vec<(NodeId, Question)> {
            let questions = floors.poll(None, now_us, WALL, &members, |_| members.to_vec(), |_| true);
            questions.into_iter().map(|(_, node, _, question)| (node, question)).collect()
        };
        let floor = |upto| Question::Floor { without: Vec::new(), upto: Hlc(upto) };
        assert_eq!(ask(&mut floors, 0), [(NodeId(2), floor(85)), (NodeId(3), floor(85))]);
        floors.take(1, NodeId(2), P, 7, Answer::Floor(Some(Hlc(70))));
        assert!(ask(&mut floors, 1).is_empty());
        assert_eq!(floors.held(P, 1).expect("asked for").by, [NodeId(3)], "nobody waits for the one that asks");
        floors.take(1, NodeId(3), P, 7, Answer::Floor(Some(Hlc(60))));
        assert_eq!(ask(&mut floors, 1), [(NodeId(1), floor(60))]);
    }

    #[test]
    fn a_cut_that_cannot_be_reached_is_asked_for_anew() {
        let mut floors = Floors::new(ME, 0, 1);
        floors.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        asked(&mut floors, 0);
        for node in [1, 2, 3] {
            floors.take(AT_US, NodeId(node), P, 7, Answer::Floor(Some(Hlc(9))));
        }
        asked(&mut floors, AT_US);
        asked(&mut floors, AT_US);
        for node in [1, 2, 3] {
            floors.take(AT_US, NodeId(node), P, 7, Answer::Hints(false));
        }
        asked(&mut floors, AT_US);
        for node in [1, 2] {
            floors.take(AT_US, NodeId(node), P, 7, Answer::Seen(seen(4)));
        }
        assert_eq!(asked(&mut floors, AT_US).len(), 2);
        for node in [1, 2] {
            // The only disk that held dot 4 has been lost.
            floors.take(AT_US, NodeId(node), P, 7, Answer::Seen(seen(3)));
        }
        assert_eq!(asked(&mut floors, AT_US + REACHED_MAX_US).len(), 3, "the floor again");
        floors.take(AT_US, NodeId(1), P, 7, Answer::Seen(seen(4)));
        assert_eq!(floors.oldest(AT_US).expect("asked for").by.len(), 3, "an answer to an earlier question is none");
    }

    #[test]
    fn a_hint_that_came_late_holds_it_too() {
        let mut floors = Floors::new(ME, 0, 1);
        floors.begin(P, 7, Hlc(5), 0, [NodeId(1), NodeId(2), NodeId(3)].into_iter(), Vec::new());
        asked(&mut floors, 0);
        for node in [1, 2, 3] {
            floors.take(AT_US, NodeId(node), P, 7, Answer::Floor(Some(Hlc(9))));
        }
        asked(&mut floors, 1);
        asked(&mut floors, 2);
        floors.take(AT_US, NodeId(1), P, 7, Answer::Hints(true));
        floors.take(AT_US, NodeId(2), P, 7, Answer::Hints(false));
        floors.take(AT_US, NodeId(3), P, 7, Answer::Hints(false));
        assert_eq!(asked(&mut floors, AT_US + HOLDING_AGAIN_US), [(NodeId(1), Question::Hints { floor: Hlc(9) })]);
        floors.take(AT_US, NodeId(1), P, 7, Answer::Hints(false));
        assert_eq!(asked(&mut floors, AT_US + HOLDING_AGAIN_US).len(), 2);
    }
}
