//! Watches the votes on serial commands, and aims faults at their leaders.

use super::World;
use super::events::Event;
use crate::data::id::Partition;
use crate::sim::check::votes::Votes;
use crate::sim::level_load;
use crate::sim::plan::{Fault, Kind};
use crate::wire::serial::SerialBody;

/// Before a fault that is aimed at a leader, some of its messages are lost for this long, so that its voters differ.
const PRELUDE_US: u64 = 100_000;

impl World {
    /// Shows an event to the checker of votes.
    pub(super) fn check_votes(&mut self, check: impl FnOnce(&mut Votes, &Self) -> Result<(), String>) {
        let mut votes = std::mem::take(&mut self.levels.votes);
        if let Err(message) = check(&mut votes, self) {
            self.violate("votes", message);
        }
        self.levels.votes = votes;
    }

    /// In a run with random crashes, sometimes cuts off a leader that has applied a proposal and not yet announced it,
    /// and may crash or wipe it or its voter. Returns true if the message `body` is lost.
    pub(super) fn ambush(&mut self, leader: usize, voter: usize, body: &SerialBody) -> bool {
        let (due_us, random) = (self.levels.ambush_us, &mut self.levels.net);
        if self.healed || self.plan.crash_at_turn_ppm == 0 || self.now_us + PRELUDE_US < due_us {
            return false;
        }
        if self.now_us < due_us || !matches!(body, SerialBody::Chosen(_)) {
            return matches!(body, SerialBody::Ask { .. }) && random.chance(300_000);
        }
        self.levels.ambush_us = self.now_us + random.between(2_000_000, 5_000_000);
        let kind = *random.pick(&[Kind::Slow, Kind::Slow, Kind::Pause, Kind::PowerCut, Kind::Wipe]);
        let (node, for_us) = (*random.pick(&[leader, voter]), random.between(300_000, 1_500_000));
        let fault = Fault { at_us: self.now_us, kind, node, other: node, for_us: for_us / 4, draw: 0 };
        self.inflict(&Fault { kind: Kind::Isolate, node: leader, for_us, ..fault });
        self.after(1, Event::Fault(self.plan.faults.len()));
        self.plan.faults.push(fault);
        self.count("sim_leaders_ambushed", 1);
        true
    }

    /// Returns false if the loss of another disk could exceed what serial commands tolerate: a chosen proposal must
    /// stay on some disk of its majority. A lone founder that is wiped learns that its cluster has grown only if its peers
    /// reach it in time.
    pub(super) fn may_lose_votes(&self) -> bool {
        if !level_load::has_serial(&self.plan) {
            return true;
        }
        let view = self.placement();
        let is_whole = view.members().all(|member| view.is_active(member.id));
        let is_calm =
            self.plan.faults.is_empty() && self.plan.crash_at_turn_ppm == 0 && self.plan.weather.loss_ppm == 0;
        let is_founder_safe = self.base.owner_count() > 1 || is_calm;
        let fewest = match is_calm && !view.is_changing() {
            true => view.owner_count(),
            false => self.fewest_owners_around(view.layout.version).into(),
        };
        let has_recovered = |(node, partition): &(usize, Partition)| !view.is_holder(*partition, self.nodes[*node].id);
        is_whole && is_founder_safe && fewest > 1 && self.levels.votes.recovering.iter().all(has_recovered)
    }
}
