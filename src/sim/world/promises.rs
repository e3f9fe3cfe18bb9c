//! Runs the checkers that apply while the simulation is in progress: after every commit and for every message sent.

use super::World;
use crate::data::context::Context;
use crate::data::id::{Incarnation, Partition};
use crate::node::effects::Effects;
use crate::node::event::{Event as Input, Received};
use crate::node::lane::Obstacle;
use crate::node::replica::inspect;
use crate::sim::check::answers::Facts;
use crate::sim::check::{floors, layouts, rows};
use crate::sim::disk::Broken;
use crate::sim::oracle::Knowledge;
use crate::storage::{Batch, Op, Space};
use crate::wire::control::HandoverBody;
use crate::wire::message::{Body, PeerMessage, Refusal, Role};
use crate::wire::shard_message::Message;
use crate::wire::snapshot::SnapshotBody;

/// Minimum simulated time between two comparisons of one partition's replicas.
const COMPARE_US: u64 = 20_000;

impl World {
    /// Checks a batch that has been committed and whose messages are about to be sent.
    pub(super) fn check_batch(
        &mut self,
        (at, lane): (usize, usize),
        incarnation: Incarnation,
        facts: &Facts,
        batch: &Batch,
        out: &Effects,
    ) {
        if self.damaged {
            return;
        }
        if let Err(message) = floors::read(self, at, |disk| Ok(facts.judge_effects(disk, out))) {
            self.violate("answers", message);
        }
        if let Err(message) =
            floors::reopened(self, at, incarnation, batch).and(floors::swept(self, at, incarnation, batch))
        {
            self.violate("floors", message);
        }
        if let Err(message) = layouts::hints_deleted(self, at, batch) {
            self.violate("layouts", message);
        }
        let mut full_syncs = std::mem::take(&mut self.full_syncs);
        if let Err(message) = full_syncs.committed(self, at, batch) {
            self.violate("full_syncs", message);
        }
        self.full_syncs = full_syncs;
        self.check_gc_round(at, lane);
        for partition in std::mem::take(&mut self.ghost.sure) {
            if let Err(message) = rows::seen(self, at, partition).and_then(|()| rows::alike(self, at, partition)) {
                self.violate("rows", message);
            }
        }
        let mut last = None;
        for op in batch {
            let Op::Put { space: Space::Log, key, .. } = op else { continue };
            let Some(partition) = key.get(..2).map(|key| Partition(u16::from_be_bytes([key[0], key[1]]))) else {
                continue;
            };
            if last.replace(partition) != Some(partition) {
                self.check_rows(at, partition);
            }
        }
    }

    /// Returns the causal context of each partition that shard number `lane` of node `at` stores but no longer owns,
    /// and so may delete in its next batch.
    pub(super) fn old_copies(&self, at: usize, lane: usize) -> Vec<(Partition, Context)> {
        let (node, shard) = (&self.nodes[at], &self.nodes[at].lanes[lane].core.shard);
        let partitions = (0..self.plan.partitions).map(Partition).filter(|_| self.moves.is_some());
        let old = partitions.filter(|partition| !node.placement.is_holder(*partition, node.id));
        old.filter_map(|partition| Some((partition, shard.seen(partition).filter(|seen| !seen.is_empty())?.clone())))
            .collect()
    }

    /// Checks that each of `old_copies` (partitions that the node no longer owns, with their causal contexts) that the
    /// shard's batch has deleted was safe to delete.
    pub(super) fn check_releases(&mut self, at: usize, lane: usize, old_copies: Vec<(Partition, Context)>) {
        for (partition, seen) in old_copies {
            let shard = &self.nodes[at].lanes[lane].core.shard;
            if !shard.seen(partition).is_some_and(Context::is_empty) {
                continue;
            }
            let epoch = shard.epoch();
            if let Err(message) = layouts::released(self, at, epoch, partition, &seen) {
                self.violate("layouts", message);
            }
            // Every holder had fsynced these writes. If none has them now, they were lost with the holders' disks.
            let since_us = self.moves.as_ref().map_or(0, |moves| moves.epochs[&epoch].at_us);
            if self.ghost.forgot_between(since_us, self.now_us) {
                self.note_lost(at, &Knowledge::of_partition(partition, seen));
            }
        }
    }

    /// Checks a shard that has just left epoch (cluster record revision) `before`. If all members were known to be past
    /// that epoch, the node must have lost its record. The check then fails if the node counts as in sync for one of
    /// its partitions although it has no data for it and another owner does.
    pub(super) fn check_epoch_jump(&mut self, at: usize, lane: usize, before: u64) {
        let (node, shard) = (&self.nodes[at], &self.nodes[at].lanes[lane].core.shard);
        let Some(view) = self.moves.as_ref().map(|moves| &moves.epochs[&shard.epoch()].view) else { return };
        if !view.has_left_epoch(node.id, before) {
            return;
        }
        let state = |node: usize, partition| floors::read(self, node, |disk| inspect(disk, partition));
        let is_trusted_while_empty = |partition: &Partition| {
            let own = state(at, *partition);
            let mut others =
                view.owners(*partition).filter(|id| view.is_active(*id)).filter_map(|id| self.number_of(id));
            !own.novice && own.seen.is_empty() && others.any(|other| !state(other, *partition).seen.is_empty())
        };
        let owned = view.partitions_owned(node.id).filter(|partition| node.lane_of(*partition) == Some(lane));
        if let Some(partition) = owned.collect::<Vec<_>>().into_iter().find(is_trusted_while_empty) {
            self.violate(
                "layouts",
                format!("node {at} lost its record, and counts as in sync while it is empty for {partition:?}"),
            );
        }
    }

    fn check_gc_round(&mut self, at: usize, lane: usize) {
        let held = &mut self.nodes[at].lanes[lane];
        let Some((partition, cut)) = held.core.shard.collecting() else { return };
        if held.cut == Some((partition, cut.began)) {
            return;
        }
        let cut = cut.clone();
        held.cut = Some((partition, cut.began));
        let since_us = self.gc_rounds.get(&(at, partition)).map_or(self.now_us, |(_, since_us)| *since_us);
        self.count("sim_cuts_judged", 1);
        let highest = self.levels.votes.watermarks.entry(partition).or_insert((cut.floor, since_us));
        *highest = (cut.floor, since_us).max(*highest);
        if let Err(message) = floors::cut(self, at, partition, &cut, since_us) {
            self.violate("floors", message);
        }
    }

    fn check_rows(&mut self, at: usize, partition: Partition) {
        let now_us = self.now_us;
        let compared_us = self.compared_us.entry(partition).or_insert(0);
        if *compared_us + COMPARE_US > now_us {
            return;
        }
        *compared_us = now_us;
        if let Err(message) = rows::alike(self, at, partition) {
            self.violate("rows", message);
        }
    }

    /// Shows the checkers the inputs that a lane is about to pass to its shard. Returns the disk state against which the
    /// replies will be checked, and the tickets of the client requests.
    pub(super) fn check_inputs(&mut self, (at, lane): (usize, usize), inputs: &[Input]) -> (Facts, Vec<u64>) {
        let core = &self.nodes[at].lanes[lane].core;
        let obstacles: Vec<Option<Obstacle>> = inputs.iter().map(|input| core.obstacle(input)).collect();
        let (epoch, mut passing) = (core.shard.epoch(), Vec::new());
        for (input, obstacle) in inputs.iter().zip(obstacles) {
            match obstacle {
                Some(Obstacle::Outdated) => self.count("sim_messages_of_other_epochs", 1),
                Some(Obstacle::Refused(Refusal::Busy { .. })) => self.count("sim_inputs_without_room", 1),
                Some(Obstacle::Refused(_)) => self.count("sim_inputs_refused", 1),
                None => passing.push(input),
            }
        }
        for input in &passing {
            if let Input::Peer(received) = input {
                self.check_received(at, epoch, received);
            }
        }
        let (admitted, disk) = (self.note_admitted(at, &passing), &self.nodes[at].disk);
        let broken = disk.set_broken(Broken::Nothing);
        // A new view among the inputs may let pass a message that the current one would not.
        let facts = Facts::before(disk, inputs).expect("injected errors are disabled");
        disk.set_broken(broken);
        (facts, admitted)
    }

    fn check_received(&mut self, at: usize, epoch: u64, Received { from, message, .. }: &Received) {
        if let Err(message) = layouts::admitted(self, at, epoch, *from) {
            self.violate("layouts", message);
        }
        self.check_context(at, *from, message);
        match message {
            Message::Data { message: data, .. } => {
                let PeerMessage { partition, body: Body::SyncPage { seen, .. } } = &**data else { return };
                let mut full_syncs = std::mem::take(&mut self.full_syncs);
                full_syncs.receives(self, at, data);
                self.full_syncs = full_syncs;
                self.ghost.saw_page(at, *partition, seen);
            }
            Message::Handover(message) => match &message.body {
                HandoverBody::Snapshot(SnapshotBody::Ask(None)) => {
                    let seen = floors::read(self, at, |disk| inspect(disk, message.partition)).seen;
                    self.snapshots.asked(at, message.ticket, &seen);
                }
                HandoverBody::DifferingRows(page) => self.ghost.saw_page(at, message.partition, &page.seen),
                // The receiver adopts the sender's round, unless it runs one of its own.
                HandoverBody::RoundResult(_) => {
                    let (place, shard) = ((at, message.partition), self.nodes[at].shard(message.partition));
                    let own = self.gc_rounds.get(&place).zip(shard);
                    if !own.is_some_and(|((number, _), shard)| shard.is_gc_round(message.partition, *number)) {
                        let theirs =
                            self.number_of(*from).and_then(|from| self.gc_rounds.get(&(from, message.partition)));
                        self.gc_rounds.extend(theirs.copied().map(|round| (place, round)));
                    }
                }
                _ => {}
            },
            Message::Level(_) => {}
        }
    }

    /// Checks a message that a node has produced in `epoch`, and is sending.
    pub(super) fn check_sent(&mut self, (from, to): (usize, usize), epoch: u64, message: &Message) {
        self.note_context(from, message);
        match message {
            Message::Data { message, .. } => self.check_sent_data(from, epoch, message),
            Message::Level(_) => {
                message.singles().iter().for_each(|single| self.check_sent_data(from, epoch, single));
                if let Some(body) = message.serial() {
                    self.check_votes(|votes, world| votes.sent(world, (from, to), epoch, message.partition(), body));
                }
            }
            Message::Handover(message) => {
                if let HandoverBody::Snapshot(SnapshotBody::Chunk(chunk)) = &message.body {
                    self.ghost.saw_snapshot(to, message.partition, from);
                    if let Err(message) = self.snapshots.sent(from, message.ticket, chunk) {
                        self.violate("snapshots", message);
                    }
                }
            }
        }
    }

    /// Also records the start of each GC round.
    fn check_sent_data(&mut self, from: usize, epoch: u64, message: &PeerMessage) {
        let PeerMessage { partition, body } = message;
        if let Body::Ask { number, .. } = body
            && self.nodes[from].shard(*partition).is_some_and(|shard| shard.is_gc_round(*partition, *number))
        {
            let gc_rounds = self.gc_rounds.entry((from, *partition)).or_insert((*number, self.now_us));
            if gc_rounds.0 != *number {
                *gc_rounds = (*number, self.now_us);
            }
        }
        if let Body::Replicate { delta, .. } = body
            && let Err(message) = self.ghost.told(*partition, delta)
        {
            self.violate("dots", message);
        }
        if let (Body::Replicate { delta, role: Role::OwnerOfHint, .. }, Some(moves)) = (body, &mut self.moves) {
            moves.hints_sent.extend(delta.mutations.last().map(|mutation| (from, *partition, mutation.dot)));
        }
        if let Err(message) = layouts::sent(self, (from, epoch), message) {
            self.violate("layouts", message);
        }
        let process = self.nodes[from].process;
        if let Err(message) = self.tickets.sent(from, process, body) {
            self.violate("answers", message);
        }
    }
}
