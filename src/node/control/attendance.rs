//! Decides which members a layout change stops waiting for, and when they take part again.
//!
//! Every member tells the driver what it observes. The driver proposes the records; `ring::attendance` computes them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Control, REPEAT_US, TICK_US};
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId};
use crate::node::handover::Progress;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::Record;
use crate::wire::control::Observation;

/// A member becomes absent once it has been down or unable to finish for this long.
const GRACE_US: u64 = 2_000_000;

/// What this node knows of the other members. Times are counted in ticks, so that a pause of this process adds none.
#[derive(Default)]
pub(super) struct Roll {
    /// The ID of this node's store.
    pub store: StoreId,
    /// The progress of this node's shards, as of the latest tick.
    pub progress: Progress,
    /// Each member's latest observation in the current epoch, with the tick at which it arrived.
    observations: BTreeMap<NodeId, (u64, Observation)>,
    /// The tick at which each member was last heard in the current epoch, or at which that epoch began.
    heard_at: BTreeMap<NodeId, u64>,
    /// The tick since which each member has been down or unable to finish.
    stalled_at: BTreeMap<NodeId, u64>,
    /// The absent members that have not finished the current phase, and whether the phase may end without them.
    verdict: Option<(BTreeSet<NodeId>, bool)>,
}

impl Roll {
    pub fn begin_epoch(&mut self) {
        (self.observations, self.heard_at, self.verdict) = Default::default();
    }

    pub fn hear(&mut self, from: NodeId, tick: u64) {
        self.heard_at.insert(from, tick);
    }

    pub fn take(&mut self, from: NodeId, tick: u64, observation: Observation) {
        self.observations.insert(from, (tick, observation));
    }

    /// Returns a member's observation, unless the member has stopped repeating it.
    pub fn observation(&self, node: NodeId, tick: u64) -> Option<&Observation> {
        let (at, observation) = self.observations.get(&node)?;
        ((tick - at) * TICK_US <= 3 * REPEAT_US).then_some(observation)
    }
}

impl Control {
    /// Sets the ID of this node's store.
    pub(crate) fn with_store(mut self, store: StoreId) -> Self {
        self.roll.store = store;
        self
    }

    /// Passes on the progress of this node's shards in the current epoch. Call it before each tick.
    pub(crate) fn observe(&mut self, progress: Progress) {
        self.roll.progress = progress;
    }

    /// Returns what the driver needs to know from this node, if the record gives it a use for that.
    pub(super) fn observation(&self) -> Option<Observation> {
        let (record, progress) = (&self.state.record, &self.roll.progress);
        if record.epoch == 0 {
            return None;
        }
        let members = record.active().map(|member| member.id);
        let unreached: BTreeSet<NodeId> = members.filter(|node| !self.up.contains(node)).collect_tree();
        let is_needed = !record.is_stable() || !unreached.is_empty() || !record.attendance.downtimes.is_empty();
        is_needed.then(|| Observation {
            cannot_finish: progress.lacks_room || record.attendance.is_fenced(self.me, self.roll.store),
            has_vote: self.state.may_vote,
            unreached,
            fences: progress.fences.clone(),
        })
    }

    /// Notes which members are down or cannot finish the phase.
    pub(super) fn call_roll(&mut self) {
        if let Some(own) = self.observation() {
            self.roll.take(self.me, self.ticks, own);
        }
        self.roll.hear(self.me, self.ticks);
        let record = &self.state.record;
        self.roll.stalled_at.retain(|node, _| record.is_active(*node));
        for node in record.active().map(|member| member.id) {
            self.roll.heard_at.entry(node).or_insert(self.ticks);
            if !self.up.contains(&node)
                || self.roll.observation(node, self.ticks).is_some_and(|it| it.cannot_finish || !it.has_vote)
            {
                self.roll.stalled_at.entry(node).or_insert(self.ticks);
            } else {
                self.roll.stalled_at.remove(&node);
            }
        }
    }

    /// Returns true if a member has been down, unable to finish or silent for too long. That also concerns one that has finished
    /// the phase, because the others may still need its writes or its confirmation.
    fn is_missing(&self, node: NodeId) -> bool {
        let since_us = |tick: Option<&u64>| tick.map_or(0, |tick| (self.ticks - tick) * TICK_US);
        // A member that takes another node for the driver still reports to each peer in turn.
        let silence_us = 2 * GRACE_US + self.roll.heard_at.len() as u64 * REPEAT_US;
        since_us(self.roll.stalled_at.get(&node)) >= GRACE_US || since_us(self.roll.heard_at.get(&node)) >= silence_us
    }

    /// Returns false if `node` is known to lack its vote, so that it cannot act as the driver.
    pub(super) fn may_drive(&self, node: NodeId) -> bool {
        self.roll.observation(node, self.ticks).is_none_or(|observation| observation.has_vote)
    }

    /// Returns the record with a new list of absent members, if that list must change.
    pub(super) fn next_absent(&self) -> Option<Record> {
        let record = &self.state.record;
        if record.is_stable() && record.attendance.absent.is_empty() {
            return None;
        }
        let is_missing = |node: &NodeId| self.is_missing(*node) && record.may_be_absent(*node);
        let missing: Vec<NodeId> = record.active().map(|member| member.id).filter(is_missing).collect();
        let returned: Vec<NodeId> =
            self.done.iter().copied().filter(|node| record.may_return(*node) && !self.is_missing(*node)).collect();
        (!missing.is_empty() || !returned.is_empty()).then(|| record.with_absent(&missing, &returned))
    }

    /// Returns true if every present member has finished the current phase, and the phase may end without the others.
    pub(super) fn has_phase_ended(&mut self) -> bool {
        let record = &self.state.record;
        let unfinished = record
            .active()
            .map(|member| member.id)
            .filter(|node| !self.done.contains(node) || record.is_absent(*node) && self.is_missing(*node));
        let (absent, awaited): (BTreeSet<NodeId>, BTreeSet<NodeId>) = unfinished.partition(|it| record.is_absent(*it));
        if awaited.len() > usize::from(self.bug == InjectedBug::BarrierSkipsMember) {
            return false;
        }
        self.roll.verdict.take_if(|(skipped, _)| *skipped != absent);
        let judge = || (absent.clone(), record.indispensable(&absent).is_empty());
        self.roll.verdict.get_or_insert_with(judge).1 || self.bug == InjectedBug::AbsentMajoritySkipped
    }

    /// Returns true if this store was recorded when its node was added, so that it cannot have forgotten a vote.
    pub(super) fn is_planned_store(&self) -> bool {
        self.state.record.attendance.joiners.get(&self.me) == Some(&self.roll.store)
    }
}
