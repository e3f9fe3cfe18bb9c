//! The `backups` scenario: an operator backs up the cluster under faults, every disk is destroyed, and the clients
//! continue on a cluster that is restored from the backup. In some runs the operator then changes its layout.
//!
//! The members take their leases and checkpoints at staggered times. The steps of the backup reach every running node,
//! even across a cut, which allows more orders than a real network does.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use super::control::Decided;
use super::events::Event;
use crate::data::collect::CollectTree;
use crate::data::id::{Dot, Incarnation, OpId, Partition, StoreId};
use crate::data::mutation::Delta;
use crate::node::backup::{Coverage, HintLease, Inventory, LEASE_US, co_owner_batch, restore_batch, restored_record};
use crate::node::injected_bugs::InjectedBug;
use crate::node::last_stop::StopMark;
use crate::node::serial::inspect_vote;
use crate::ring::layout::Layout;
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::sim::check::backups::{self, RestoreChecker};
use crate::sim::check::serial::is_restored_whole;
use crate::sim::disk::SimDisk;
use crate::sim::exemption::Exemption;
use crate::sim::history::End;
use crate::sim::oracle::{GlobalDot, Knowledge};
use crate::sim::plan::{Kind, Plan};
use crate::sim::random::Random;
use crate::storage::{Space, Storage};

/// The number of backups that the operator attempts before the run continues without a restore.
const ATTEMPTS_MAX: u32 = 4;
/// The minimum time for which clients use the restored cluster.
const AFTERMATH_US: u64 = 2_000_000;
/// The interval at which a backup looks for a gap in a member's serial writes.
const GAP_POLL_US: usize = 1_000;

/// A finished backup.
struct Backup {
    /// The layout that served reads.
    layout: Layout,
    checkpoints: BTreeMap<usize, SimDisk>,
    is_complete: bool,
    began_us: u64,
    ended_us: u64,
    /// The dots that each disk held when the backup began.
    held: Vec<Knowledge>,
}

/// Returns true if the operator changes the layout of the restored cluster in this run.
pub(crate) fn resizes(seed: u64, plan: &Plan) -> bool {
    plan.replicas == 3 && Random::new(seed).fork("resizes").chance(500_000)
}

/// Returns the writes of the proposals that a disk's votes hold.
fn writes_in_votes(disk: &SimDisk) -> Vec<(Partition, Delta)> {
    let mut writes = Vec::new();
    let scanned = disk.scan(Space::Meta, &[], &[u8::MAX], &mut |key, value| {
        if let Some((partition, vote, _)) = inspect_vote(key, value) {
            let deltas = vote.accepted.iter().flat_map(|proposal| proposal.deltas.iter());
            writes.extend(deltas.map(|delta| (partition, Delta::clone(delta))));
        }
        true
    });
    scanned.expect("the copy has no faults");
    writes
}

impl World {
    /// Runs the fault phase with a backup and a restore. Returns the checker for the restored cluster, or `None` if no
    /// backup has succeeded.
    pub(crate) fn run_with_restore(&mut self, seed: u64) -> Option<RestoreChecker> {
        let mut random = Random::new(seed).fork("backup");
        // In half of the runs, the layout stays as it is until the restore.
        if random.fork("changes").chance(500_000) {
            self.queue.retain(|_, event| !matches!(event, Event::Operate));
        }
        self.run_until(random.between(self.plan.hurt_us / 10, self.plan.hurt_us / 2));
        let backup = (0..ATTEMPTS_MAX).find_map(|_| self.back_up(&mut random));
        self.run_until(self.now_us + random.below(1_500_000));
        let checker = backup.filter(|_| self.violation.is_none()).map(|backup| self.restore_all(backup, &mut random));
        self.plan.hurt_us = self.plan.hurt_us.max(self.now_us + AFTERMATH_US);
        self.run_until(self.plan.hurt_us);
        checker
    }

    fn back_up(&mut self, random: &mut Random) -> Option<Backup> {
        self.run_until(self.now_us + random.below(300_000));
        let (began_us, held) = (self.now_us, (0..self.nodes.len()).map(|at| self.knowledge(at)).collect());
        // A short lease sometimes expires before the checkpoint.
        let lease_us = *random.pick(&[1_500_000, LEASE_US, LEASE_US, LEASE_US]);
        let (mut leases, view) = (Vec::new(), self.placement().clone());
        for at in self.members() {
            self.run_until(self.now_us + random.below(50_000));
            let node = &self.nodes[at];
            let takes_part = view.layout.member(node.id).is_some() && node.placement.epoch() == view.epoch();
            if node.is_running() && !node.failed && takes_part {
                let lease = HintLease::default();
                lease.grant(self.now_of(at).mono_us + lease_us);
                for lane in &mut self.nodes[at].lanes {
                    lane.core.shard.obey_hint_lease(lease.clone());
                }
                leases.push((at, self.nodes[at].process, lease));
            }
        }
        let (mut checkpoints, mut inventories) = (BTreeMap::new(), BTreeMap::new());
        let gap_us = *random.pick(&[10_000, 500_000, 1_500_000]);
        while !leases.is_empty() {
            let (at, process, lease) = leases.swap_remove(random.below(leases.len() as u64) as usize);
            // A gap in the serial order is brief, and the worst moment for a checkpoint.
            let due_us = self.now_us + random.below(gap_us);
            for until_us in (self.now_us..due_us).step_by(GAP_POLL_US).chain([due_us]) {
                self.run_until(until_us);
                if !checkpoints.is_empty() && self.has_serial_gap(at) {
                    break;
                }
            }
            let node = &self.nodes[at];
            if !lease.release(self.now_of(at).mono_us)
                || node.process != process
                || !node.is_running()
                || node.failed
                || node.placement.epoch() != view.epoch()
            {
                leases.iter().for_each(|(.., lease)| lease.grant(0));
                self.count("sim_backups_interrupted", 1);
                return None;
            }
            let checkpoint = node.disk.checkpoint_copy();
            let inventory = Inventory::read(&checkpoint, self.plan.partitions, self.wall_ms(at));
            inventories.insert(node.id, Inventory { store: node.store, ..inventory.expect("the copy has no faults") });
            checkpoints.insert(at, checkpoint);
            self.trace.line(|| format!("{:>10} {at} creates a checkpoint", self.now_us));
        }
        if let Some(problem) = inventories.values().find_map(|inventory| inventory.difference(inventory)) {
            self.violate("backups", format!("verification would reject a checkpoint: {problem}"));
        }
        let coverage = Coverage::of(&view, &inventories);
        self.count(if coverage.is_ok() { "sim_backups_made" } else { "sim_backups_without_majority" }, 1);
        let Coverage { included, is_complete } = coverage.ok()?;
        checkpoints.retain(|at, _| included.contains(&self.nodes[*at].id));
        self.count("sim_backups_in_changes", view.phase().is_some().into());
        Some(Backup { layout: (*view.layout).clone(), checkpoints, is_complete, began_us, ended_us: self.now_us, held })
    }

    fn has_serial_gap(&self, at: usize) -> bool {
        let seen = |partition| self.nodes[at].shard(partition)?.seen(partition);
        let mut contexts = (0..self.plan.partitions).map(Partition).filter_map(seen);
        contexts.any(|seen| seen.upto(Incarnation::SERIAL) < seen.greatest(Incarnation::SERIAL))
    }

    /// Destroys the cluster and restores it.
    fn restore_all(&mut self, mut backup: Backup, random: &mut Random) -> RestoreChecker {
        self.trace.line(|| format!("{:>10} -- restoring; complete: {} --", self.now_us, backup.is_complete));
        self.count(if backup.is_complete { "sim_restores_complete" } else { "sim_restores_partial" }, 1);
        // For the other checkers, every disk is replaced by an old copy.
        self.count(&format!("fault_{}", Kind::OldDisk.name()), 1);
        let (all, members) = (0..self.nodes.len(), self.members());
        let due = backups::due(self, &backup.held, (backup.began_us, backup.ended_us), backup.is_complete);
        let before: Vec<Knowledge> = all.clone().map(|at| self.knowledge(at)).collect();
        // The checkers know the records by their epochs, so the restored cluster continues the numbers.
        let epoch = if self.moves.is_some() { self.placement().epoch() } else { 0 };
        let old = Record { epoch, ..Record::first(backup.layout.clone()) };
        let mut record = restored_record("backup", "restore", (old.epoch, self.placement().version()), &old.layout);
        // A restore keeps the policies, and the operator repeats any later ones before the clients return.
        record.policies.extend(self.moves.iter().flat_map(|moves| moves.latest().record.policies.iter().cloned()));
        if self.planted == InjectedBug::RestoreKeepsOrigin {
            record.origin = old.origin;
        }
        // One old machine survives and is started by mistake. Nodes accept a link only if their origins are equal, so the
        // operator normally notices that it is refused, and restores it too.
        let is_accepted = record.origin == old.origin;
        let survivor = is_accepted.then_some(*random.pick(&members));
        if !is_accepted {
            self.queue.retain(|_, event| !matches!(event, Event::Deliver(_) | Event::DeliverControl { .. }));
        }
        self.queue.retain(|_, event| !matches!(event, Event::Answer { .. }));
        let (mut restored, mut in_rows, mut in_votes) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for at in all.clone() {
            self.kill(at, false, random.between(1_000, 500_000));
            let disk = backup.checkpoints.remove(&at).unwrap_or_default();
            let dropped = co_owner_batch(&disk, self.nodes[at].id).expect("the copy has no faults");
            disk.commit(&dropped, true).expect("the copy has no faults");
            let mut batch = restore_batch(&disk, record.clone()).expect("the copy has no faults");
            if self.planted == InjectedBug::RestoreOmitsContexts {
                batch.delete_range(Space::Meta, &b"s"[..], &b"t"[..]);
            }
            disk.commit(&batch, true).expect("the copy has no faults");
            restored.push(Knowledge::read(&disk, self.plan.partitions).expect("the copy has no faults"));
            in_rows.extend(backups::dots_in_rows(&disk, self.plan.partitions));
            for (partition, delta) in writes_in_votes(&disk) {
                in_votes.extend(delta.mutations.iter().map(|mutation| (partition, mutation.dot)));
                delta.op_id.into_iter().for_each(|op_id| self.reopen_serial_call(op_id, backup.began_us));
            }
            if survivor != Some(at) {
                self.replace_disk(at, disk);
            }
        }
        for (at, before) in all.zip(&before) {
            self.note_lost(at, before);
        }
        self.rewind_serial_history(&restored, &in_rows, &in_votes);
        self.install_restored_record(record);
        // The procedure restarts the clients, because their causal contexts name writes that no longer exist.
        self.clients.iter_mut().for_each(|client| client.read = Default::default());
        if let Err(message) = backups::contains(self, &restored, &due) {
            self.violate("backups", message);
        }
        RestoreChecker::new(&before, &restored, &in_rows)
    }

    /// Ends the serial history of each partition at the last position that a restored disk has. The restored cluster fills
    /// the later positions anew, so the commands that had them now have an unknown outcome.
    fn rewind_serial_history(
        &mut self,
        restored: &[Knowledge],
        in_rows: &BTreeSet<GlobalDot>,
        in_votes: &BTreeSet<GlobalDot>,
    ) {
        let dot = |counter| Dot { incarnation: Incarnation::SERIAL, counter };
        let last = |partition| {
            let rows = in_rows.range((partition, dot(0))..=(partition, dot(u64::MAX))).map(|(_, dot)| dot.counter);
            restored.iter().map(|disk| disk.serial_position(partition)).chain(rows).max().unwrap_or(0)
        };
        let is_held = |dot| in_votes.contains(&dot) || restored.iter().any(|disk| disk.has(dot));
        for partition in (0..self.plan.partitions).map(Partition) {
            if let Err(message) =
                is_restored_whole(self, partition, last(partition), |at| is_held((partition, dot(at))))
            {
                self.violate("backups", message);
            }
        }
        self.levels.votes.rewind(last);
        self.ghost.rewind_serial_dots(last);
        let base = &self.base;
        for (number, level) in self.levels.calls.iter_mut().filter(|(_, level)| level.is_serial) {
            let last = last(base.partition_of(&self.history.calls[*number].request.key.bytes));
            for answer in [&mut level.first, &mut level.answer] {
                answer.take_if(|answer| answer.proof.position > Some(last));
            }
        }
        self.was_restored = true;
    }

    /// Forgets that a write in a restored vote was refused, or changed nothing, after the backup had begun. The backup may
    /// lack the election that discarded the write's proposal, and the restored cluster can then choose that proposal.
    fn reopen_serial_call(&mut self, op_id: OpId, began_us: u64) {
        let is_call = |number: usize| self.history.calls[number].request.op_id == Some(op_id);
        let Some((&number, level)) = self.levels.calls.iter_mut().find(|(number, _)| is_call(**number)) else { return };
        let is_late = level.answer.take_if(|answer| answer.unchanged && answer.at_us >= began_us).is_some();
        if self.exempts(Exemption::Restore, &self.history.calls[number], is_late) {
            let call = &mut self.history.calls[number];
            (call.end, call.ended_us, call.reply, call.receipt) = (End::Unknown, u64::MAX, None, None);
        }
    }

    fn replace_disk(&mut self, at: usize, disk: SimDisk) {
        let at_ms = self.now_of(at).wall_ms;
        let node = &mut self.nodes[at];
        (node.disk, node.store) = (disk, StoreId(self.identity.draw()));
        node.stop_mark = match self.planted {
            InjectedBug::RestoreResumesIncarnation => StopMark::Clean { at_ms },
            _ => StopMark::Missing,
        };
        // A restored write is durable, whether or not the old disk had fsynced it.
        self.ghost.synced(at);
        self.ghost.forgot(at, None, self.now_us);
    }

    /// In a run with layout changes, makes `record` the latest one and lets the operator begin.
    fn install_restored_record(&mut self, record: Record) {
        let Some(moves) = &mut self.moves else { return };
        moves.configured = BTreeSet::new();
        moves.reached = (0..self.nodes.len()).map(|at| (at, record.epoch)).collect_tree();
        moves.epochs.insert(record.epoch, Decided { view: View::of_record(&record), record, at_us: self.now_us });
        let view = &moves.latest().view;
        self.nodes.iter_mut().for_each(|node| node.placement = view.clone());
        (moves.gone, moves.commands, moves.votes) = Default::default();
        self.queue.retain(|_, event| !matches!(event, Event::Operate));
        if self.changes_layout() {
            self.after(100_000, Event::Operate);
        }
    }
}
