//! The shard's side of garbage collection: runs the watermark rounds of `node::gc_watermark`, answers the questions of
//! other members' rounds, drives the collector, and fences members that have been down too long.

use crate::data::clock::{Hlc, Now};
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::op::RequestError;
use crate::node::effects::Effects;
use crate::node::fence::Fences;
use crate::node::gc_watermark::GcBounds;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Turn;
use crate::node::replica::gc::Position;
use crate::storage::StoreError;
use crate::wire::message::{Answer, Body, Fence, Question, Ticket};

use super::{FENCED_OUT, Shard, background};

/// Maximum number of partitions that start a GC round during one anti-entropy round.
pub(super) const GC_ROUND_STARTS_MAX: usize = 64;

impl Shard {
    /// Starts a GC round for each partition that has garbage due, and advances the rounds in progress.
    pub(super) fn start_gc_rounds(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        let view = self.view.clone();
        let me = self.options.me;
        // Persist the store IDs of the initial view too, which arrived without a view change.
        self.update_fence_records(turn);
        if view.is_changing() {
            return Ok(());
        }
        let without = self.fences.without(turn, &view, me, now.mono_us)?;
        let all: Vec<NodeId> = view.layout.members.iter().map(|member| member.id).collect();
        self.gc_rounds.leave_out(&without, &all);
        let wall_ms = self.replica.clock.last().wall_ms().max(now.wall_ms);
        let begin: Vec<Partition> = self
            .replica
            .partitions_loaded()
            .map(|(partition, _)| partition)
            .filter(|partition| view.is_owner(*partition, self.options.me))
            .filter(|partition| self.replica.has_due(*partition, wall_ms))
            .filter(|partition| self.gc_rounds.may_begin(*partition, now.mono_us))
            .filter(|partition| self.collecting.as_ref().is_none_or(|(at, ..)| at != partition))
            .take(GC_ROUND_STARTS_MAX)
            .collect();
        for partition in begin {
            let began = self.replica.clock.tick(now, Hlc(0));
            if self.options.planted == InjectedBug::FloorNotAsked {
                let target = self.replica.state(turn, partition)?.seen.clone();
                self.collecting = Some((partition, GcBounds { floor: began, began, target }, Position::default()));
                self.collect_at_us = now.mono_us;
                break;
            }
            let number = self.next_ticket;
            self.next_ticket += 1;
            self.gc_rounds.begin(partition, number, began, now.mono_us, all.iter().copied(), without.clone());
        }
        self.start_outage_rounds(now, turn, out)?;
        self.send_gc_questions(now, None, turn, out)
    }

    /// Sends the due questions of the GC round for partition `only`, or of all rounds if `None`. Questions to this node
    /// are answered directly.
    pub(super) fn send_gc_questions(
        &mut self,
        now: Now,
        only: Option<Partition>,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let view = self.view.clone();
        let members: Vec<NodeId> = view.layout.members.iter().map(|member| member.id).collect();
        loop {
            let me = self.options.me;
            let owners = |partition| view.owners(partition).collect();
            let (wall, is_up) = (Hlc::from_wall_ms(now.wall_ms), |node| node == me || view.is_up(node));
            let questions = self.gc_rounds.poll(only, now.mono_us, wall, &members, owners, is_up);
            let own = self.ask_gc_questions(now, questions, turn, out)?;
            if own.is_empty() {
                break;
            }
            for (partition, number, answer) in own {
                self.gc_rounds.take(now.mono_us, me, partition, number, answer);
            }
        }
        self.begin_collecting(now);
        Ok(())
    }

    /// Sends the questions of GC rounds to their recipients, and returns the answers to those addressed to this node.
    pub(super) fn ask_gc_questions(
        &mut self,
        now: Now,
        questions: Vec<(Partition, NodeId, Ticket, Question)>,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<Vec<(Partition, Ticket, Answer)>, StoreError> {
        let mut own = Vec::new();
        for (partition, node, number, question) in questions {
            if node == self.options.me {
                own.push((partition, number, self.answer_gc_question(now, partition, question, turn, out)?));
            } else {
                background(out, node, partition, Body::Ask { number, question });
            }
        }
        Ok(own)
    }

    /// Returns true if `number` is the ID of the partition's current GC round among all members.
    pub(crate) fn is_gc_round(&self, partition: Partition, number: Ticket) -> bool {
        self.gc_rounds.number(partition) == Some(number)
    }

    /// Answers one question of a GC round, whether the round belongs to a peer or to this node.
    pub(super) fn answer_gc_question(
        &mut self,
        now: Now,
        partition: Partition,
        question: Question,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<Answer, StoreError> {
        let keeps = self.hints.has_any(partition) && self.options.planted != InjectedBug::HintsHoldNothing;
        // A round must know every node that has data of the partition. It waits while that set is changing.
        let has_old_copy = self.has_old_copy(partition) && self.options.planted != InjectedBug::OldCopiesIgnoredByGc;
        // A snapshot that is not installed yet may hold writes that no causal context reports.
        let keeps = keeps || has_old_copy || self.view.is_changing() || self.snapshots.is_receiving(partition);
        Ok(match question {
            Question::Floor { without, .. } if !self.fence(now, &without, turn, out)? || keeps => Answer::Floor(None),
            Question::Floor { upto, .. } => {
                // The promise must survive a power cut.
                out.sync_if(true);
                Answer::Floor(Some(self.replica.promise(turn, now, partition, upto)?))
            }
            Question::Away { members } => {
                let settle_us = self.options.settle_us;
                let mut all = true;
                for fence in members {
                    all &= self.fences.may_be_fenced(turn, &self.view, fence, now.mono_us, settle_us)?;
                }
                Answer::Away(all || self.options.planted == InjectedBug::FencesNotAgreed)
            }
            Question::Hints { floor } => {
                self.replica.agree(turn, partition, floor)?;
                Answer::Hints(keeps || self.serial.holds_writes_before(partition, floor))
            }
            Question::Seen => Answer::Seen(self.replica.state(turn, partition)?.seen.clone()),
        })
    }

    /// Fences each member in `without` (refuses it until its disk is wiped), if this node agrees that it has been down
    /// too long. Returns true if all of them are now fenced here.
    pub(super) fn fence(
        &mut self,
        now: Now,
        without: &[Fence],
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<bool, StoreError> {
        if self.options.planted == InjectedBug::FencesNotAgreed {
            return Ok(true);
        }
        let settle_us = self.options.settle_us;
        for fence in without {
            let already_recorded = Fences::is_written(turn, *fence)?;
            match self.fences.agree(turn, &self.view, *fence, now.mono_us, settle_us)? {
                None => return Ok(false),
                Some(false) => {}
                Some(true) => {
                    out.sync_if(true);
                    // Another shard of this node recorded the fence first and has raised the alarm.
                    if already_recorded {
                        continue;
                    }
                    self.stats.add("members_fenced_total", 1);
                    let name = self.view.name_of(fence.node);
                    self.alarms.push(format!(
                        "{name} exceeded the maximum downtime (horizon) and is fenced; empty its data directory before restarting it"
                    ));
                }
            }
        }
        Ok(true)
    }

    /// Sends a peer the list of fenced stores (data directories excluded because their node was down too long), which
    /// the peer forgets if it loses its disk. The list is sent once per partition of this shard, because the peer may
    /// divide its partitions among shards differently.
    pub(super) fn send_fences(&mut self, peer: NodeId, out: &mut Effects) {
        let fences = self.fences.all();
        if fences.is_empty() {
            return;
        }
        let (lane, lanes) = (self.options.lane, self.options.lanes);
        for partition in (lane..self.view.layout.partitions).step_by(usize::from(lanes)).map(Partition) {
            background(out, peer, partition, Body::Fences { fences: fences.clone() });
        }
    }

    /// Handles the news that peer `by` has fenced this node (excluded it for being down too long): raises an alarm,
    /// fails all in-flight requests and refuses new ones.
    pub(super) fn fence_out(&mut self, now: Now, by: NodeId, out: &mut Effects) {
        self.fenced_out = true;
        let name = self.view.name_of(self.options.me).to_string();
        let by = self.view.name_of(by);
        self.alarms.push(format!("{by} has fenced this node: {FENCED_OUT}"));
        self.fail_requests(now, out, |mutation| RequestError::StoreFailed {
            node: name.clone(),
            cause: FENCED_OUT.to_string(),
            mutation,
        });
    }

    /// Returns the reason why this node refuses all requests, if its peers have fenced it for being down too long.
    pub fn fenced_out(&self) -> Option<&'static str> {
        self.fenced_out.then_some(FENCED_OUT)
    }

    /// Returns true if this node has fenced the member's data directory `store`: excluded it from the cluster because
    /// the member was down too long.
    pub fn has_fenced(&self, node: NodeId, store: StoreId) -> bool {
        self.fences.has_fenced(node, store)
    }

    /// Returns the partition that is being garbage-collected, if any, and the agreed bounds of that collection.
    pub fn collecting(&self) -> Option<(Partition, &GcBounds)> {
        self.collecting.as_ref().map(|(partition, cut, _)| (*partition, cut))
    }

    /// If the collector is idle, starts it on the next partition whose GC round is complete.
    pub(super) fn begin_collecting(&mut self, now: Now) {
        if self.collecting.is_some() {
            return;
        }
        let replica = &self.replica;
        let next = self.gc_rounds.next_cut(now.mono_us, |partition| Some(&replica.loaded(partition)?.seen));
        if let Some((partition, cut)) = next {
            self.stats.add("floors_total", 1);
            self.collecting = Some((partition, cut, Position::default()));
            self.collect_at_us = now.mono_us;
        }
    }

    /// Runs one bounded step of the garbage collector and schedules the next.
    pub(super) fn collect(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        self.collect_at_us = u64::MAX;
        let Some((partition, cut, mut position)) = self.collecting.take() else { return Ok(()) };
        if !self.view.is_owner(partition, self.options.me) {
            return Ok(());
        }
        let counts = |owner: &NodeId| !self.fences.is_fenced(&self.view, *owner);
        let names = self.view.owners(partition).find(counts) == Some(self.options.me);
        let collected = self.replica.collect(turn, now, partition, &cut, &mut position, names)?;
        self.stats.add("delete_rows_dropped_total", collected.delete_rows);
        self.stats.add("expired_rows_dropped_total", collected.expired_rows);
        self.stats.add("counter_rows_dropped_total", collected.counter_rows);
        self.stats.add("deadlines_dropped_total", collected.deadlines);
        self.stats.add("lives_reopened_total", collected.reopened);
        self.stats.add("op_ids_forgotten_total", collected.op_ids);
        if collected.done {
            self.begin_collecting(now);
        } else {
            self.collecting = Some((partition, cut, position));
            self.collect_at_us = now.mono_us;
        }
        Ok(())
    }
}
