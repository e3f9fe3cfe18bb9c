//! Counts the downtime of members in the cluster record, and fences a member once all others consent.
//!
//! The shards decide whether their node consents (`node::fence`). The record outlasts restarts, and so does the count.

use std::collections::{BTreeMap, BTreeSet};

use super::{Control, TICK_US};
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::Record;
use crate::wire::control::Observation;

/// The record gains downtime in this many steps, each of which is an epoch. A new driver loses the unfinished step.
const STEPS: u64 = 16;
const STEP_US_MIN: u64 = 500_000;
const STEP_US_MAX: u64 = 3_600_000_000;

/// The downtime that this node has counted as the driver, and that is not in the record yet.
#[derive(Default)]
pub(super) struct Countdown {
    /// The maximum downtime. 0 disables fencing.
    horizon_us: u64,
    /// For each member, the recorded downtime when the count began, and the microseconds counted since.
    counted: BTreeMap<NodeId, (u64, u64)>,
}

fn recorded_us(record: &Record, node: &NodeId) -> u64 {
    record.attendance.downtimes.get(node).copied().unwrap_or(0)
}

impl Control {
    /// Sets the downtime after which a member is fenced. 0 disables fencing.
    pub(crate) fn with_horizon(mut self, horizon_us: u64) -> Self {
        self.countdown.horizon_us = horizon_us;
        self
    }

    fn observations(&self) -> impl Iterator<Item = Option<&Observation>> {
        self.up.iter().map(|node| self.roll.observation(*node, self.ticks))
    }

    /// Returns true if this node, or another member that is up, reaches `node`.
    fn is_reached(&self, node: NodeId) -> bool {
        self.up.contains(&node) || self.observations().flatten().any(|it| !it.unreached.contains(&node))
    }

    /// Adds one tick to the downtime of each member that none of a running majority reaches.
    pub(super) fn count_downtime(&mut self) {
        let (record, mut counted) = (&self.state.record, std::mem::take(&mut self.countdown.counted));
        let Some(own) = self.roll.observation(self.me, self.ticks) else { return };
        let has_majority = record.voters().filter(|node| self.up.contains(node)).count() * 2 > record.voters().count();
        let counts = has_majority && self.observations().all(|observation| observation.is_some());
        let recorded = |node: &NodeId| recorded_us(record, node);
        let is_due = |node: &NodeId| {
            !self.is_reached(*node)
                && recorded(node) < self.countdown.horizon_us
                && own.fences.iter().all(|fence| fence.node != *node)
        };
        counted.retain(|node, (before_us, _)| is_due(node) && *before_us == recorded(node));
        for node in own.unreached.iter().filter(|node| counts && is_due(node)) {
            counted.entry(*node).or_insert((recorded(node), 0)).1 += TICK_US;
        }
        self.countdown.counted = counted;
    }

    /// Returns the record with new downtimes, if a step is complete or a member has returned.
    pub(super) fn next_downtimes(&self) -> Option<Record> {
        let (record, Countdown { horizon_us, counted }) = (&self.state.record, &self.countdown);
        let step_us = (horizon_us / STEPS).clamp(STEP_US_MIN, STEP_US_MAX);
        let mut downtimes = record.attendance.downtimes.clone();
        // A record that has arrived since the last tick may hold a count already.
        let unrecorded = || counted.iter().filter(|(node, (before_us, _))| *before_us == recorded_us(record, node));
        if unrecorded().any(|(_, (before_us, since_us))| *since_us >= step_us.min(horizon_us - before_us)) {
            downtimes.extend(unrecorded().map(|(node, (before_us, since_us))| (*node, before_us + since_us)));
        }
        downtimes.retain(|node, _| record.is_active(*node) && !self.is_reached(*node));
        (downtimes != record.attendance.downtimes).then(|| record.with_downtimes(downtimes))
    }

    /// Returns the record that fences the members to whose exclusion every other member consents.
    pub(super) fn next_fences(&self) -> Option<Record> {
        let record = &self.state.record;
        let nodes_of = |it: &Observation| it.fences.iter().map(|fence| fence.node).collect_tree::<BTreeSet<_>>();
        let own = self.roll.observation(self.me, self.ticks).filter(|own| !own.fences.is_empty())?;
        let (excluded, mut stores) = (nodes_of(own), BTreeSet::<(NodeId, StoreId)>::new());
        let is_asked = |node: &NodeId| {
            !excluded.contains(node) && (self.bug != InjectedBug::ConsentsNotAwaited || *node == self.me)
        };
        for node in record.active().map(|member| member.id).filter(is_asked) {
            let theirs = self.roll.observation(node, self.ticks).filter(|theirs| nodes_of(theirs) == excluded)?;
            // A member may have missed that the excluded one was wiped, so all their stores are fenced.
            stores.extend(theirs.fences.iter().map(|fence| (fence.node, fence.store)));
        }
        let attendance = &record.attendance;
        stores.retain(|(node, store)| attendance.downtimes.contains_key(node) && !attendance.is_fenced(*node, *store));
        (record.is_stable() && !stores.is_empty()).then(|| record.with_fences(&stores))
    }
}
