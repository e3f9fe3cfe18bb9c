//! The part of the cluster record that concerns members which do not take part: absent, evicted and fenced ones.
//!
//! No phase of a layout change waits for an *absent* member. That member keeps its place and its data, and may even be
//! serving its own clients by an earlier layout. See "Absent members" in `docs/design/membership.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::record::{Phase, Record};
use super::view::View;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, Partition, StoreId};

/// The record keeps this many fenced stores of one member. A node that has known an older one still refuses it.
const FENCED_STORES_MAX: usize = 16;

/// What the members have agreed about those that do not take part.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Attendance {
    pub absent: BTreeMap<NodeId, Absent>,
    /// The store with which each joining member was planned. That store has never voted under its name.
    pub joiners: BTreeMap<NodeId, StoreId>,
    /// True if an operator has aborted the removal of the evicted members. They then stay until a plan drops them.
    pub keeps_evicted: bool,
    /// For each member that is down, the microseconds for which a running majority has not reached it.
    pub downtimes: BTreeMap<NodeId, u64>,
    /// The fenced stores of each member, oldest first.
    pub fenced: BTreeMap<NodeId, Vec<StoreId>>,
}

/// The entry of a member for which no phase waits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Absent {
    /// The latest epoch that the member is known to have reached.
    pub reached: u64,
    /// The member's *listed* partitions: those that it held while a change moved their reads without it.
    pub partitions: BTreeSet<Partition>,
}

impl Attendance {
    pub(super) const FULL: Self = Self {
        absent: BTreeMap::new(),
        joiners: BTreeMap::new(),
        keeps_evicted: false,
        downtimes: BTreeMap::new(),
        fenced: BTreeMap::new(),
    };

    pub(crate) fn is_fenced(&self, node: NodeId, store: StoreId) -> bool {
        self.fenced.get(&node).is_some_and(|stores| stores.contains(&store))
    }
}

impl Record {
    pub(crate) fn is_absent(&self, node: NodeId) -> bool {
        self.attendance.absent.contains_key(&node)
    }

    /// Returns true if a phase may end without `node`. A node that joins is awaited until it serves reads, so that an
    /// operator can still abort its addition.
    pub(crate) fn may_be_absent(&self, node: NodeId) -> bool {
        let has_served = |phase| phase >= Phase::Switch || self.layout.member(node).is_some();
        self.is_active(node) && !self.is_absent(node) && self.phase().map_or(!self.is_stable(), has_served)
    }

    /// Returns true if an absent member that has finished the current phase may leave the list. Its writes from an earlier
    /// layout reach the new owners in the catch-up or in the release, so it stays between those two.
    pub(crate) fn may_return(&self, node: NodeId) -> bool {
        let is_in_between = matches!(self.phase(), Some(Phase::Switch | Phase::Drain));
        self.attendance.absent.get(&node).is_some_and(|absent| !is_in_between || absent.partitions.is_empty())
    }

    /// Returns the record in which the members `missing` are absent, and the members `returned` no longer are.
    pub(crate) fn with_absent(&self, missing: &[NodeId], returned: &[NodeId]) -> Self {
        let mut next = self.successor();
        let entry = |node: &NodeId| (*node, Absent { reached: self.settled, partitions: BTreeSet::new() });
        next.attendance.absent.retain(|node, _| !returned.contains(node));
        next.attendance.absent.extend(missing.iter().map(entry));
        next
    }

    /// Returns the record with these downtimes.
    pub(crate) fn with_downtimes(&self, downtimes: BTreeMap<NodeId, u64>) -> Self {
        let mut next = self.successor();
        next.attendance.downtimes = downtimes;
        next
    }

    /// Returns the record in which these stores are fenced too.
    pub(crate) fn with_fences(&self, fences: &BTreeSet<(NodeId, StoreId)>) -> Self {
        let mut next = self.successor();
        for (node, store) in fences.iter().filter(|(node, store)| !self.attendance.is_fenced(*node, *store)) {
            next.attendance.downtimes.remove(node);
            let stores = next.attendance.fenced.entry(*node).or_default();
            stores.push(*store);
            stores.drain(..stores.len().saturating_sub(FENCED_STORES_MAX));
        }
        next
    }

    /// Returns the members among `skipped` without which the current phase must not end. This builds placement tables.
    ///
    /// Every majority of a moving partition's owners must contain a member that takes part. A departing member is also
    /// needed in the last phase, because its data would leave with it.
    pub(crate) fn indispensable(&self, skipped: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let Some(phase) = self.phase().filter(|_| !skipped.is_empty()) else { return BTreeSet::new() };
        let is_departing = |node: &NodeId| phase == Phase::Release && self.layout.member(*node).is_none();
        let mut needed: BTreeSet<NodeId> = skipped.iter().copied().filter(is_departing).collect_tree();
        let view = View::of_record(self);
        for partition in (0..self.layout.partitions).map(Partition).filter(|partition| view.is_moving(*partition)) {
            let others = if phase < Phase::Drain { view.other_owners(partition) } else { &[] };
            for owners in [view.owner_ids(partition), others] {
                let gone = owners.iter().filter(|node| skipped.contains(node) || self.evicted.contains(node));
                if gone.count() * 2 >= owners.len() {
                    needed.extend(owners.iter().filter(|node| skipped.contains(node)));
                }
            }
        }
        needed
    }

    /// Lists for each absent member the partitions that it holds, and whose owners or their order the change alters.
    pub(super) fn list_moved_partitions(&mut self) {
        if self.attendance.absent.is_empty() {
            return;
        }
        let view = View::of_record(self);
        for partition in (0..self.layout.partitions).map(Partition) {
            if view.owner_ids(partition) != view.other_owners(partition) {
                let holders = self.attendance.absent.iter_mut().filter(|(node, _)| view.is_holder(partition, **node));
                holders.for_each(|(_, absent)| _ = absent.partitions.insert(partition));
            }
        }
    }

    /// Drops the entries of the nodes that are evicted or are no longer members.
    pub(super) fn prune_attendance(&mut self) {
        let active: BTreeSet<NodeId> = self.active().map(|member| member.id).collect_tree();
        let Attendance { absent, downtimes, fenced, .. } = &mut self.attendance;
        absent.retain(|node, _| active.contains(node));
        downtimes.retain(|node, _| active.contains(node));
        fenced.retain(|node, _| active.contains(node));
    }
}

impl View {
    #[inline]
    pub(crate) fn is_absent(&self, node: NodeId) -> bool {
        self.attendance().absent.contains_key(&node)
    }

    /// Returns true if `node` is a member that is neither evicted nor absent.
    pub(crate) fn is_present(&self, node: NodeId) -> bool {
        self.is_active(node) && !self.is_absent(node)
    }

    /// Returns true if `node` owns `partition` together with an absent member.
    pub(crate) fn is_owner_beside_absent(&self, partition: Partition, node: NodeId) -> bool {
        self.is_owner(partition, node) && self.owners(partition).any(|other| other != node && self.is_absent(other))
    }

    /// Returns true if a node may be working by another layout than this one, or may hold writes that were made by one.
    #[inline]
    pub(crate) fn has_other_layouts(&self) -> bool {
        self.is_changing() || !self.attendance().absent.is_empty()
    }

    /// Returns the absent members that list `partition`, and so may serve it by an earlier layout.
    #[inline]
    pub(crate) fn absent_holders(&self, partition: Partition) -> impl Iterator<Item = NodeId> + '_ {
        let absent = self.attendance().absent.iter();
        absent.filter(move |(_, absent)| absent.partitions.contains(&partition)).map(|(node, _)| *node)
    }

    /// Returns true if `node` is known to have left `epoch`. A node that still has that epoch has lost its record.
    pub(crate) fn has_left_epoch(&self, node: NodeId, epoch: u64) -> bool {
        epoch < self.attendance().absent.get(&node).map_or(self.settled(), |absent| absent.reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::Command;
    use crate::ring::record::tests::{finalized, layout};

    fn ids(names: &[&str]) -> Vec<NodeId> {
        names.iter().map(|name| NodeId::from_name(name)).collect()
    }

    /// Returns the records of a change from `old` to `new`, from whose start the members `absent` are absent.
    fn change(old: &[&str], new: &[&str], absent: &[&str]) -> Vec<Record> {
        let before = finalized(3, old);
        let next = Layout { members: layout(3, new).members, ..before.layout.successor() };
        let copy = before.after(&Command::Apply(next), |_| true).unwrap();
        std::iter::successors(Some(copy.with_absent(&ids(absent), &[])), Record::advanced).collect()
    }

    fn is_blocked(record: &Record) -> bool {
        !record.indispensable(&record.attendance.absent.keys().copied().collect()).is_empty()
    }

    #[test]
    fn a_phase_needs_a_majority_of_each_moving_partitions_owners() {
        let (old, new) = (["a", "b", "c"], ["a", "b", "c", "d"]);
        assert!(!change(&old, &new, &["a"]).iter().any(is_blocked));
        assert!(is_blocked(&change(&old, &new, &["a", "b"])[0]));
        let beside_eviction =
            Record { evicted: ids(&["b"]).into_iter().collect(), ..change(&old, &new, &["a"]).remove(0) };
        assert!(is_blocked(&beside_eviction));
    }

    #[test]
    fn only_the_last_phase_waits_for_a_departing_member() {
        let records = change(&["a", "b", "c", "d"], &["b", "c", "d"], &["a"]);
        let blocked: Vec<_> = records.iter().filter(|record| is_blocked(record)).map(Record::phase).collect();
        assert_eq!(blocked, [Some(Phase::Release)]);
    }

    #[test]
    fn an_absent_member_lists_its_partitions_from_the_switch_until_it_returns() {
        let (records, absent) = (change(&["a", "b", "c"], &["a", "b", "c", "d"], &["a"]), NodeId::from_name("a"));
        let lists = |record: &Record| !record.attendance.absent[&absent].partitions.is_empty();
        assert_eq!(records.iter().map(lists).collect::<Vec<_>>(), [false, false, false, true, true, true, true]);
        let may_return: Vec<bool> = records.iter().map(|record| record.may_return(absent)).collect();
        assert_eq!(may_return, [true, true, true, false, false, true, true]);
        let (stable, view) = (&records[6], View::of_record(&records[6]));
        assert!(stable.is_stable() && view.has_other_layouts());
        assert!(!view.has_left_epoch(absent, 1) && view.has_left_epoch(NodeId::from_name("b"), 1));
        assert_eq!(stable.with_absent(&[], &[absent]).attendance, Attendance::FULL);
    }

    #[test]
    fn a_joining_node_is_awaited_until_it_serves_reads() {
        let records = change(&["a", "b", "c"], &["a", "b", "c", "d"], &[]);
        let may_be_absent: Vec<bool> = records.iter().map(|it| it.may_be_absent(NodeId::from_name("d"))).collect();
        assert_eq!(may_be_absent, [false, false, false, true, true, true, false]);
    }
}
