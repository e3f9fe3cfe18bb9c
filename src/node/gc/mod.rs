//! Garbage collection: runs the watermark rounds of `node::gc_watermark`, answers the questions of
//! other members' rounds, drives the collector, and fences members that have been down too long.

mod following;
mod outage;

use crate::data::clock::Hlc;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::fence::Fences;
use crate::node::gc_watermark::{GcBounds, GcRounds};
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::gc::Position;
use crate::node::replica::{Overlay, Replica};
use crate::storage::StoreError;
use crate::wire::message::{Answer, Body, Fence, Question, Ticket};

use crate::node::io::ShardOptions;
use following::Following;
use outage::Outage;

/// Maximum number of partitions that start a GC round during one anti-entropy round.
const GC_ROUND_STARTS_MAX: usize = 64;

/// One shard's garbage collection.
pub(super) struct Gc {
    pub rounds: GcRounds,
    pub outage: Outage,
    following: Following,
    /// The stores of members that are down and fenced, or to whose fencing this shard consents.
    pub consents: Vec<Fence>,
    /// The partition being garbage-collected, the agreed bounds of that collection, and the collector's position.
    collecting: Option<(Partition, GcBounds, Position)>,
    pub collect_at_us: u64,
}

/// Returns the members of a partition's round, and the fences that the round needs: `without`, or none if all fenced
/// nodes are outside the partition's circle. A fence applies to the whole cluster, so a round that needs one asks every
/// member.
fn participants<'a>(cx: &ShardContext, partition: Partition, without: &'a [Fence]) -> (Vec<NodeId>, &'a [Fence]) {
    let view = cx.view;
    let keepers: Vec<NodeId> = match cx.options.planted {
        InjectedBug::AbsentMembersUnasked => view.circle(partition).collect(),
        _ => view.keepers(partition).collect(),
    };
    if without.iter().all(|fence| view.has_circles() && !keepers.contains(&fence.node)) {
        (keepers, &[])
    } else {
        (view.layout.members.iter().map(|member| member.id).collect(), without)
    }
}

/// Makes a fence that is new to this shard durable, and raises the alarm unless the fence `is_known` to the operator.
fn note_fence(cx: &mut ShardContext, fence: Fence, is_known: bool) {
    cx.out.sync_if(true);
    if !is_known {
        cx.stats.add("members_fenced_total", 1);
        let name = cx.view.name_of(fence.node);
        cx.alarms.push(format!(
            "{name} exceeded the maximum downtime (horizon) and is fenced; empty its data directory before restarting it"
        ));
    }
}

impl Gc {
    pub fn new(options: &ShardOptions) -> Self {
        let mut rounds = GcRounds::new(options.me, options.settle_us, options.collect_rest_us);
        rounds.planted = options.planted;
        Self {
            rounds,
            outage: Outage::new(options),
            following: Following::default(),
            consents: Vec::new(),
            collecting: None,
            collect_at_us: u64::MAX,
        }
    }

    /// Discards the state of the current outage, because that state depends on which members were down in the previous
    /// view.
    pub fn change_view(&mut self, options: &ShardOptions) {
        self.outage = Outage::new(options);
        self.consents.clear();
    }

    /// Discards all rounds and the running collection, because their owners or their timestamps no longer hold.
    pub fn begin_anew(&mut self) {
        self.rounds.begin_anew();
        self.following = Following::default();
        self.collecting = None;
    }

    pub fn collecting(&self) -> Option<(Partition, &GcBounds)> {
        self.collecting.as_ref().map(|(partition, bounds, _)| (*partition, bounds))
    }

    /// Ends the collection of a partition whose copy a snapshot has replaced.
    pub fn forget_partition(&mut self, cx: &mut ShardContext, partition: Partition) {
        if self.collecting.take_if(|(collected, ..)| *collected == partition).is_some() {
            self.begin_collecting(cx);
        }
    }

    /// Handles a member's answer in one of this node's rounds.
    pub fn handle_answer(
        &mut self,
        cx: &mut ShardContext,
        repair: &Repair,
        from: NodeId,
        partition: Partition,
        number: Ticket,
        answer: Answer,
    ) -> Result<(), StoreError> {
        if self.is_gc_round(partition, number) {
            self.rounds.take(cx.now.mono_us, from, partition, number, answer);
            return self.send_gc_questions(cx, repair, Some(partition));
        }
        self.outage.take(cx.now.mono_us, from, partition, number, answer);
        self.advance_outage_round(cx, repair, partition)
    }

    /// Starts a GC round for each partition that has garbage due, and advances the rounds in progress.
    pub fn start_gc_rounds(&mut self, cx: &mut ShardContext, repair: &Repair) -> Result<(), StoreError> {
        let view = cx.view;
        let me = cx.options.me;
        // A round needs to know every node that may have data.
        if view.is_changing() || !view.is_founded() {
            return Ok(());
        }
        self.consents = cx.fences.consents(cx.overlay, (view, me), cx.now.mono_us, cx.options.settle_us)?;
        let without = cx.fences.without(view, me);
        for partition in self.rounds.partitions() {
            let (members, without) = participants(cx, partition, &without);
            self.rounds.leave_out_of(partition, without, &members);
        }
        let wall_ms = cx.replica.clock.last().wall_ms().max(cx.now.wall_ms);
        let is_due =
            |partition| cx.replica.has_due(partition, wall_ms) && self.rounds.may_begin(partition, cx.now.mono_us);
        self.following.forget_waits(cx.now.mono_us, is_due);
        let begin: Vec<Partition> = cx
            .replica
            .partitions_loaded()
            .map(|(partition, _)| partition)
            .filter(|partition| view.is_owner(*partition, cx.options.me))
            .filter(|partition| is_due(*partition))
            .filter(|partition| self.collecting.as_ref().is_none_or(|(at, ..)| at != partition))
            .filter(|partition| self.following.is_my_turn(cx, *partition))
            .take(GC_ROUND_STARTS_MAX)
            .collect();
        for partition in begin {
            let began = cx.replica.clock.tick(cx.now, Hlc(0));
            if cx.options.planted == InjectedBug::FloorNotAsked {
                let target = cx.replica.state(cx.overlay, partition)?.seen.clone();
                self.collecting = Some((partition, GcBounds { floor: began, began, target }, Position::default()));
                self.collect_at_us = cx.now.mono_us;
                break;
            }
            let (number, (members, without)) = (cx.tickets.issue(), participants(cx, partition, &without));
            self.rounds.begin(partition, number, began, cx.now.mono_us, members.into_iter(), without.to_vec());
        }
        self.start_outage_rounds(cx, repair)?;
        self.send_gc_questions(cx, repair, None)
    }

    /// Sends the due questions of the GC round for partition `only`, or of all rounds if `None`. Questions to this node
    /// are answered directly.
    fn send_gc_questions(
        &mut self,
        cx: &mut ShardContext,
        repair: &Repair,
        only: Option<Partition>,
    ) -> Result<(), StoreError> {
        let view = cx.view;
        let partitions = only.map_or_else(|| self.rounds.partitions(), |only| vec![only]);
        loop {
            let me = cx.options.me;
            let owners = |partition| view.owners(partition).collect();
            let (wall, is_up) = (Hlc::from_wall_ms(cx.now.wall_ms), |node| node == me || view.is_up(node));
            let mut questions = Vec::new();
            for partition in partitions.iter().copied() {
                let (members, _) = participants(cx, partition, self.rounds.left_out(partition));
                questions.extend(self.rounds.poll(Some(partition), cx.now.mono_us, wall, &members, owners, is_up));
            }
            let own = self.ask_gc_questions(cx, repair, questions)?;
            if own.is_empty() {
                break;
            }
            for (partition, number, answer) in own {
                self.rounds.take(cx.now.mono_us, me, partition, number, answer);
            }
        }
        partitions.into_iter().for_each(|partition| self.share_result(cx, partition));
        self.begin_collecting(cx);
        Ok(())
    }

    /// Sends the questions of GC rounds to their recipients, and returns the answers to those addressed to this node.
    fn ask_gc_questions(
        &mut self,
        cx: &mut ShardContext,
        repair: &Repair,
        questions: Vec<(Partition, NodeId, Ticket, Question)>,
    ) -> Result<Vec<(Partition, Ticket, Answer)>, StoreError> {
        let mut own = Vec::new();
        for (partition, node, number, question) in questions {
            if node == cx.options.me {
                own.push((partition, number, self.answer_gc_question(cx, repair, partition, question)?));
            } else {
                cx.out.send_background(node, partition, Body::Ask { number, question });
            }
        }
        Ok(own)
    }

    /// Returns true if `number` is the ID of the partition's current GC round among all members.
    pub fn is_gc_round(&self, partition: Partition, number: Ticket) -> bool {
        self.rounds.number(partition) == Some(number)
    }

    /// Answers one question of a GC round, whether the round belongs to a peer or to this node.
    pub fn answer_gc_question(
        &mut self,
        cx: &mut ShardContext,
        repair: &Repair,
        partition: Partition,
        question: Question,
    ) -> Result<Answer, StoreError> {
        let keeps = cx.hints.has_any(partition) && cx.options.planted != InjectedBug::HintsHoldNothing;
        // A round must know every node that has data of the partition. It waits while that set is changing.
        let has_old_copy = cx.has_old_copy(partition) && cx.options.planted != InjectedBug::OldCopiesIgnoredByGc;
        // A snapshot that is not installed yet may hold writes that no causal context reports.
        let keeps =
            keeps || has_old_copy || cx.view.is_changing() || repair.snapshots.is_receiving(cx.replica, partition);
        Ok(match question {
            Question::Floor { without, .. } if !are_fenced(cx, &without) || keeps => Answer::Floor(None),
            Question::Floor { upto, .. } => {
                // The promise must survive a power cut.
                cx.out.sync_if(true);
                Answer::Floor(Some(cx.replica.promise(cx.overlay, cx.now, partition, upto)?))
            }
            Question::Away { members } => Answer::Away(are_fenced(cx, &members)),
            Question::Hints { floor } => {
                cx.replica.agree(cx.overlay, partition, floor)?;
                Answer::Hints(keeps || cx.serial.holds_writes_before(partition, floor))
            }
            Question::Seen => Answer::Seen(cx.replica.state(cx.overlay, partition)?.seen.clone()),
        })
    }

    /// Adopts the fences that the cluster record has for other members.
    pub fn adopt_fences(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let (view, me) = (cx.view, cx.options.me);
        for (node, stores) in view.attendance().fenced.iter().filter(|(node, _)| **node != me) {
            for fence in stores.iter().map(|store| Fence { node: *node, store: *store }) {
                let is_known = Fences::is_written(cx.overlay, fence)?;
                if cx.fences.adopt(cx.overlay, fence) {
                    // An emptied node also learns of stores that were replaced long ago.
                    let is_former = cx.fences.store_of(view, fence.node) != fence.store;
                    note_fence(cx, fence, is_known || is_former);
                }
            }
        }
        Ok(())
    }

    /// Sends a peer the fenced stores (data directories excluded because their node was down too long) that the cluster
    /// record lacks, which the peer forgets if it loses its disk. The list is sent once per partition of this shard, because
    /// the peer may divide its partitions among shards differently.
    pub fn send_fences(&mut self, cx: &mut ShardContext, peer: NodeId) {
        let mut fences = cx.fences.all();
        fences.retain(|fence| !cx.view.attendance().is_fenced(fence.node, fence.store));
        if fences.is_empty() {
            return;
        }
        for partition in cx.replica.share.partitions(cx.view.layout.partitions) {
            cx.out.send_background(peer, partition, Body::Fences { fences: fences.clone() });
        }
    }

    /// If the collector is idle, starts it on the next partition whose GC round is complete.
    fn begin_collecting(&mut self, cx: &mut ShardContext) {
        if self.collecting.is_some() {
            return;
        }
        let replica = &cx.replica;
        let next = self.rounds.next_cut(cx.now.mono_us, |partition| Some(&replica.loaded(partition)?.seen));
        if let Some((partition, cut)) = next {
            cx.stats.add("floors_total", 1);
            self.collecting = Some((partition, cut, Position::default()));
            self.collect_at_us = cx.now.mono_us;
        }
    }

    /// Rehearses the next step of the collector.
    pub fn rehearse(&self, replica: &Replica, overlay: &Overlay) -> Result<(), StoreError> {
        let Some((partition, cut, position)) = &self.collecting else { return Ok(()) };
        replica.rehearse_collection(overlay, *partition, cut, position)
    }

    /// Runs one bounded step of the garbage collector and schedules the next.
    pub fn collect(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        self.collect_at_us = u64::MAX;
        let Some((partition, cut, mut position)) = self.collecting.take() else { return Ok(()) };
        if !cx.view.is_owner(partition, cx.options.me) {
            return Ok(());
        }
        debug_assert!(!cx.view.is_changing(), "garbage collection needs a fixed set of owners");
        let counts = |owner: &NodeId| !cx.fences.is_fenced(cx.view, *owner);
        let names = cx.view.owners(partition).find(counts) == Some(cx.options.me);
        let collected = cx.replica.collect(cx.overlay, cx.now, partition, &cut, &mut position, names)?;
        cx.stats.add("delete_rows_dropped_total", collected.delete_rows);
        cx.stats.add("expired_rows_dropped_total", collected.expired_rows);
        cx.stats.add("counter_rows_dropped_total", collected.counter_rows);
        cx.stats.add("deadlines_dropped_total", collected.deadlines);
        cx.stats.add("lives_reopened_total", collected.reopened);
        cx.stats.add("op_ids_forgotten_total", collected.op_ids);
        if collected.done {
            self.begin_collecting(cx);
        } else {
            self.collecting = Some((partition, cut, position));
            self.collect_at_us = cx.now.mono_us;
        }
        Ok(())
    }
}

/// Returns true if each member in `without` is fenced here. A member that has returned with another store takes part again.
fn are_fenced(cx: &ShardContext, without: &[Fence]) -> bool {
    let is_fenced = |it: &Fence| cx.fences.has_fenced(it.node, it.store) && cx.fences.is_fenced(cx.view, it.node);
    without.iter().all(is_fenced) || cx.options.planted == InjectedBug::FencesNotAgreed
}
