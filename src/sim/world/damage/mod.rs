//! Damages stored rows so that their checksums fail, and repairs the store at the node's next start as the host does.

use super::World;
use super::events::Event;
use crate::data::id::Partition;
use crate::node::damage::{Damage, has_sound_copy, partition_of};
use crate::node::injected_bugs::InjectedBug;
use crate::node::last_stop::StopMark;
use crate::sim::check::{floors, rows};
use crate::sim::random::Random;
use crate::storage::{Batch, Space, Storage};

/// The pause between a checksum error and the node's stop, and between two attempts to repair its store.
pub(super) const RESTART_US: u64 = 200_000;

impl World {
    /// Schedules the damage of one to three rows, each on a random node.
    pub(crate) fn schedule_damage(&mut self, seed: u64) {
        let mut random = Random::new(seed).fork("damage");
        for _ in 0..random.between(1, 3) {
            self.after(random.between(self.plan.hurt_us / 8, self.plan.hurt_us), Event::Rot { draw: random.draw() });
        }
    }

    /// Damages one row. Reads fail only once they reach it.
    pub(super) fn rot(&mut self, draw: u64) {
        let mut random = Random::new(draw);
        let at = random.below(self.nodes.len() as u64) as usize;
        let partitions = (0..self.plan.partitions).map(Partition);
        let keys_of = |partition| floors::read(self, at, |_| Ok(rows(self, at, partition).into_keys()));
        let keys: Vec<_> = partitions.flat_map(keys_of).collect();
        if !self.healed && !keys.is_empty() {
            let key = random.pick(&keys).to_vec();
            self.trace.line(|| format!("{:>10} {at} gets a damaged row {key:?}", self.now_us));
            self.count("sim_checksums_broken", 1);
            self.nodes[at].disk.rot(Space::Rows, key);
        }
    }

    /// Deletes the partitions that the previous run has found damaged. Returns false if the node must stay down for now.
    pub(super) fn repair_store(&mut self, at: usize) -> bool {
        let Some((space, key)) = self.nodes[at].disk.damage_site() else { return true };
        let find = |disk: &dyn Storage| Damage::find(disk, partition_of(space, &key), self.plan.partitions);
        let damage = floors::read(self, at, |disk| self.nodes[at].disk.with_checksums(|| find(disk)));
        let is_sound = |other: usize, partition| {
            let node = &self.nodes[other];
            let holds = self.is_reachable(at, other) && !node.failed && node.placement.is_holder(partition, node.id);
            other != at && holds && node.disk.with_checksums(|| has_sound_copy(&node.disk, partition)) == Ok(true)
        };
        let is_confirmed = |partition: &Partition| (0..self.nodes.len()).any(|other| is_sound(other, *partition));
        // The loss of a partition is that of a disk, which the votes tolerate only while all other nodes are running.
        let are_running = (0..self.nodes.len()).all(|other| other == at || self.nodes[other].is_running());
        let may_start =
            damage.is_empty() || damage.partitions.iter().all(is_confirmed) && are_running && self.may_lose_disk();
        if !may_start {
            self.after(RESTART_US, Event::Start { node: at });
            return false;
        }
        self.nodes[at].disk.forget_damage_site();
        if !damage.is_empty() {
            self.discard(at, &damage);
        }
        true
    }

    fn discard(&mut self, at: usize, damage: &Damage) {
        let before = self.knowledge(at);
        let mut batch = floors::read(self, at, |disk| damage.discard_batch(disk));
        if self.planted == InjectedBug::DamagedRowsDropped {
            batch = Batch::new();
            let of_rows = damage.ranges().filter(|(space, ..)| *space == Space::Rows);
            of_rows.for_each(|(space, from, to)| batch.delete_range(space, from, to));
        }
        self.nodes[at].disk.set_broken(Default::default());
        self.nodes[at].disk.commit(&batch, true).expect("a node starts on a disk that works");
        self.note_commit(at, self.nodes[at].incarnation, &Batch::new(), true);
        // A repair voids the mark of an orderly stop, and the node takes a new incarnation, as after a reboot.
        self.nodes[at].stop_mark = StopMark::Missing;
        self.nodes[at].boots += 1;
        damage.partitions.iter().for_each(|partition| self.levels.votes.lose_partition(at, *partition));
        self.ghost.forgot(at, None, self.now_us);
        self.count("sim_partitions_repaired", damage.partitions.len() as u64);
        self.trace.line(|| format!("{:>10} {at} gives up {damage:?}", self.now_us));
        self.note_lost(at, &before);
    }
}

#[cfg(test)]
mod tests;
