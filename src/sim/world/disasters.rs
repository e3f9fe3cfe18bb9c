//! Takes several members away at once, and recovers the cluster from the survivors as an operator would.
//!
//! The lost members keep their disks and start again later, so the recovered record must fence them.

use super::World;
use crate::data::collect::CollectTree;
use crate::ring::record::{Command, Record};
use crate::ring::recovery::Recovery;
use crate::sim::random::Random;

/// The lost members stay away for between this time and twice this time.
const ABSENCE_US: u64 = 3_000_000;

impl World {
    /// Sometimes stops `decider` and other members at the moment at which it has chosen a record. Returns true if it
    /// did; no survivor then learns of that record.
    pub(super) fn strike_after_decision(&mut self, decider: usize) -> bool {
        let Some(random) = self.moves.as_mut().and_then(|moves| moves.disasters.as_mut()) else { return false };
        let mut random = Random::new(random.draw());
        random.chance(60_000) && self.strike(decider, &mut random)
    }

    /// In a run with disasters, causes one or recovers from one. Returns true if that was the operator's action.
    pub(super) fn operate_on_disaster(&mut self) -> bool {
        let Some(random) = self.moves.as_mut().and_then(|moves| moves.disasters.as_mut()) else { return false };
        let mut random = Random::new(random.draw());
        let victim = *random.pick(&self.members());
        self.recover(&mut random) || random.chance(100_000) && self.strike(victim, &mut random)
    }

    /// Stops `victim` and a random set of other members, and may empty the disk of a survivor. One voter is spared.
    fn strike(&mut self, victim: usize, random: &mut Random) -> bool {
        let (members, latest) = (self.members(), self.placement());
        let spared = *random.pick(&members);
        let known = &self.nodes[spared].placement;
        let can_recover =
            known.epoch() >= latest.settled().max(1) && known.layout.member(self.nodes[spared].id).is_some();
        if self.healed || spared == victim || !can_recover || !self.nodes.iter().all(|node| node.is_running()) {
            return false;
        }
        // Some disk must keep the latest record.
        let mut may_wipe = [spared, victim].iter().any(|node| self.nodes[*node].placement.epoch() == latest.epoch());
        self.count("sim_disasters", 1);
        self.trace.line(|| format!("{:>10} DISASTER spares {spared}", self.now_us));
        self.kill(victim, false, ABSENCE_US + random.below(ABSENCE_US));
        for node in members.into_iter().filter(|node| ![spared, victim].contains(node)) {
            if random.chance(600_000) {
                self.kill(node, false, ABSENCE_US + random.below(ABSENCE_US));
            } else if std::mem::take(&mut may_wipe) {
                self.kill(node, false, 10_000);
                self.wipe(node);
            }
        }
        true
    }

    /// Submits the recovery that the command line would plan, if members are stopped and too few others can vote.
    fn recover(&mut self, random: &mut Random) -> bool {
        let states = || self.nodes.iter().filter_map(|node| Some((node.id, node.control.as_ref()?.state())));
        let newest = states().map(|(_, state)| &state.record).max_by_key(|record| record.epoch);
        // The operator knows about its earlier recoveries, and does not recover a second cluster from the lost members.
        let latest = self.moves.as_ref().map(|moves| &moves.latest().record);
        let is_current = |record: &&Record| latest.is_some_and(|it| it.epoch <= record.epoch + 1 && record.epoch > 0);
        let Some(record) = newest.filter(is_current) else { return false };
        let is_stopped = |node: &_| states().all(|(running, _)| running != *node);
        let lost = record.active().map(|member| member.id).filter(is_stopped).collect_tree();
        let recovery = Recovery { epoch: record.epoch, lost, moved: Vec::new() };
        let voters = || states().filter(|(node, _)| record.voters().any(|voter| voter == *node));
        let has_majority = voters().filter(|(_, state)| state.may_vote).count() > record.voters().count() / 2;
        let survivors: Vec<usize> = voters().filter_map(|(node, _)| self.number_of(node)).collect();
        if has_majority || recovery.lost.is_empty() || survivors.is_empty() {
            return false;
        }
        // Sometimes two operators act at once.
        for _ in 0..1 + u64::from(random.chance(300_000)) {
            self.command(*random.pick(&survivors), Command::Recover(recovery.clone()));
        }
        true
    }
}
