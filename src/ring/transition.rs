//! The parts of a [`View`] that come from the cluster record: the epoch, the evicted members and, during a layout
//! change, the second layout.
//!
//! During a change a partition has two sets of owners, and a third term names their union:
//!
//! | Term | Nodes |
//! |---|---|
//! | owners | its owners in the layout that serves reads |
//! | co-owners | its owners in the other layout, until [`Phase::Release`] |
//! | holders | both sets; they accept writes and take part in anti-entropy |

use std::sync::Arc;

use super::attendance::Attendance;
use super::circle::Fallbacks;
use super::layout::{Layout, Member};
use super::record::{LATEST_VERSION, Phase, Record};
use super::view::View;
use crate::data::choices::{KeyPolicy, Rule};
use crate::data::id::{NodeId, Partition};
use crate::data::notification::Notified;
use crate::data::op::Key;

/// The lookup data of one cluster record (the agreed layout and the state of its change), shared by all views of it.
#[derive(Debug)]
pub(super) struct Epoch {
    number: u64,
    is_founded: bool,
    origin: u64,
    policies: Vec<Arc<KeyPolicy>>,
    fallbacks: Fallbacks,
    notified: Notified,
    version: u16,
    settled: u64,
    evicted: Vec<NodeId>,
    attendance: Attendance,
    /// The phase of the layout change in progress, and the placement of whichever of its two layouts does not serve
    /// reads.
    change: Option<(Phase, View)>,
    /// During a layout change, the joining or departing members that are missing from the layout that serves reads.
    pub extra_members: Vec<Member>,
    /// During a layout change, the zones that are missing from the layout that serves reads. They are numbered after
    /// that layout's own zones.
    extra_zones: Vec<String>,
}

impl Epoch {
    pub(super) const FIRST: Self = Self {
        number: 0,
        is_founded: true,
        origin: 0,
        policies: Vec::new(),
        fallbacks: Fallbacks::All,
        notified: Notified::NONE,
        version: LATEST_VERSION,
        settled: 0,
        evicted: Vec::new(),
        attendance: Attendance::FULL,
        change: None,
        extra_members: Vec::new(),
        extra_zones: Vec::new(),
    };
}

impl View {
    /// Builds the view of a cluster record (the agreed layout and the state of its change), with every member down.
    /// This builds one or two placement tables, which is slow.
    pub(crate) fn of_record(record: &Record) -> Self {
        let view = Self::new(Arc::new(record.layout.clone()));
        let change = record.change.as_ref().map(|change| (change.phase, Self::new(Arc::new(change.other.clone()))));
        let other_zones = change.iter().flat_map(|(_, other)| other.zone_names());
        let epoch = Epoch {
            number: record.epoch,
            is_founded: record.is_founded(),
            origin: record.origin ^ record.salt,
            policies: record.key_policies().into_iter().map(Arc::new).collect(),
            fallbacks: record.fallbacks,
            notified: record.notified,
            version: record.version,
            settled: record.settled,
            evicted: record.evicted.iter().copied().collect(),
            attendance: record.attendance.clone(),
            extra_members: record.members().skip(record.layout.members.len()).cloned().collect(),
            extra_zones: other_zones.filter(|zone| !view.zone_names().contains(zone)).cloned().collect(),
            change,
        };
        view.with_epoch(epoch)
    }

    /// Returns a copy with the liveness and store IDs that `earlier` has for the members that both views share.
    pub(crate) fn with_liveness_of(&self, earlier: &View) -> Self {
        let copy = |view: View, node| view.with_up(node, earlier.is_up(node)).with_store(node, earlier.store_of(node));
        let mut view = self.members().map(|member| member.id).fold(self.clone(), copy);
        view.yielding = earlier.yielding.iter().copied().filter(|node| self.member(*node).is_some()).collect();
        view
    }

    /// Returns the epoch: the revision number of the cluster record, which rises with every operator command and every
    /// phase of a layout change.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.number
    }

    /// See [`Record::is_founded`].
    pub(crate) fn is_founded(&self) -> bool {
        self.epoch.is_founded
    }

    /// Returns the number that identifies the cluster in session tokens. A restore changes it.
    pub(crate) fn origin(&self) -> u64 {
        self.epoch.origin
    }

    /// Returns the keyspace events that the nodes publish.
    #[inline]
    pub(crate) fn notified(&self) -> Notified {
        self.epoch.notified
    }

    pub(crate) fn has_policies(&self) -> bool {
        !self.epoch.policies.is_empty()
    }

    /// Returns true if each partition has only as many fallback nodes as owners.
    #[inline]
    pub(crate) fn has_circles(&self) -> bool {
        !self.epoch.fallbacks.is_all()
    }

    /// Returns true if a policy makes the commands on `key` serial.
    #[inline]
    pub(crate) fn is_serial(&self, key: &Key) -> bool {
        self.policy_of(key).is_some_and(|policy| policy.rule == Rule::Serial)
    }

    /// Returns the policy that applies to `key`: of those that cover it, the one with the longest prefix.
    #[inline]
    pub(crate) fn policy_of(&self, key: &Key) -> Option<&Arc<KeyPolicy>> {
        self.policies().iter().find(|policy| policy.covers(key))
    }

    /// Returns all policies, with the longest prefix first.
    pub(crate) fn policies(&self) -> &[Arc<KeyPolicy>] {
        &self.epoch.policies
    }

    /// Returns the cluster version, which determines the messages and formats that a node may use.
    pub(crate) fn version(&self) -> u16 {
        self.epoch.version
    }

    /// Returns the latest epoch (revision of the cluster record) that every present member is known to have reached.
    pub(crate) fn settled(&self) -> u64 {
        self.epoch.settled
    }

    #[inline]
    pub(crate) fn attendance(&self) -> &Attendance {
        &self.epoch.attendance
    }

    /// Returns the phase of the layout change in progress, if there is one.
    pub(crate) fn phase(&self) -> Option<Phase> {
        self.epoch.change.as_ref().map(|(phase, _)| *phase)
    }

    /// Returns the layout that does not serve reads, during a layout change.
    pub(super) fn other_layout(&self) -> Option<&Layout> {
        self.epoch.change.as_ref().map(|(_, other)| &*other.layout)
    }

    /// Returns the placement of the old or aborted layout, from [`Phase::Switch`] until the change ends.
    pub(super) fn former_layout(&self) -> Option<&View> {
        self.epoch.change.as_ref().filter(|(phase, _)| *phase >= Phase::Switch).map(|(_, other)| other)
    }

    /// Returns true if a layout change is in progress, or one is about to remove a member that was declared dead.
    pub(crate) fn is_changing(&self) -> bool {
        self.epoch.change.is_some() || !self.epoch.evicted.is_empty()
    }

    /// Returns the members of the layout and, during a change, the joining or departing ones that it does not list.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> + '_ {
        self.layout.members.iter().chain(&self.epoch.extra_members)
    }

    pub(crate) fn is_evicted(&self, node: NodeId) -> bool {
        self.epoch.evicted.contains(&node)
    }

    /// Returns true if `node` is a member and is not evicted (declared dead by an operator).
    pub(crate) fn is_active(&self, node: NodeId) -> bool {
        self.index_of(node).is_some() && !self.is_evicted(node)
    }

    /// Returns true if `node` may coordinate requests and accept hints, which needs a member that is not evicted. A
    /// joining node qualifies from [`Phase::CatchUp`] on, because its peers may then already use the new layout. A
    /// departing node stops qualifying at [`Phase::Release`], in which it must hand over its hints.
    pub(crate) fn takes_requests(&self, node: NodeId) -> bool {
        let is_in_between = matches!(self.phase(), Some(Phase::CatchUp | Phase::Switch | Phase::Drain));
        self.is_active(node) && (is_in_between || !self.epoch.extra_members.iter().any(|member| member.id == node))
    }

    /// Returns the partition's co-owners: during a layout change, its owners in whichever of the old and new layouts
    /// does not serve reads. Some may be owners in both. Empty outside a change and in its last phase.
    pub(crate) fn co_owners(&self, partition: Partition) -> &[NodeId] {
        if self.phase() == Some(Phase::Release) { &[] } else { self.other_owners(partition) }
    }

    /// Like [`View::co_owners`], but in the last phase too.
    pub(super) fn other_owners(&self, partition: Partition) -> &[NodeId] {
        self.epoch.change.as_ref().map_or(&[], |(_, other)| other.owner_ids(partition))
    }

    /// Returns true if the partition has different sets of owners in the two layouts of a change.
    pub(crate) fn is_moving(&self, partition: Partition) -> bool {
        let others = self.other_owners(partition);
        let differs = others.len() != self.owner_count() || others.iter().any(|node| !self.is_owner(partition, *node));
        !others.is_empty() && differs
    }

    /// Returns true if the cluster is returning to the layout from which its change began.
    pub(crate) fn is_aborting(&self) -> bool {
        self.former_layout().is_some_and(|other| other.layout.version > self.layout.version)
    }

    /// Returns the partition's newcomers if they replace its leaving owners, zone by zone, and all of them are present. Once they
    /// have every earlier write, a write on W old owners is on at least W new ones, whatever the owners that stay have.
    pub(crate) fn replacements(&self, partition: Partition) -> Option<Vec<NodeId>> {
        let (phase, other) = self.epoch.change.as_ref().filter(|_| !self.is_aborting())?;
        let (old, new) = if *phase < Phase::Switch { (self, other) } else { (other, self) };
        let in_zone = |view: &View, zone: &str| view.owners(partition).filter(|it| view.zone_name(*it) == zone).count();
        let keeps_zone = |node: NodeId| {
            let zone = old.zone_name(node);
            in_zone(new, zone) >= in_zone(old, zone) && (!new.is_owner(partition, node) || new.zone_name(node) == zone)
        };
        let newcomers: Vec<NodeId> = new.owners(partition).filter(|node| !old.is_owner(partition, *node)).collect();
        let are_present = !newcomers.is_empty() && newcomers.iter().all(|node| self.is_present(*node));
        (are_present && old.owners(partition).all(keeps_zone)).then_some(newcomers)
    }

    /// Returns true if `node` owned the partition in the layout that the cluster is leaving.
    pub(crate) fn was_owner(&self, partition: Partition, node: NodeId) -> bool {
        self.former_layout().is_some_and(|former| former.is_owner(partition, node))
    }

    /// Returns true if, in this phase of a layout change, a write must satisfy its consistency level among both the old
    /// and the new owners.
    pub(crate) fn counts_co_owners(&self) -> bool {
        matches!(self.phase(), Some(Phase::Dual | Phase::CatchUp | Phase::Switch))
    }

    /// Returns the nodes that accept the partition's writes: its owners, followed during a layout change by those that
    /// own it only in the other (old or new) layout.
    pub(crate) fn holders(&self, partition: Partition) -> impl Iterator<Item = NodeId> + Clone + '_ {
        let others = self.co_owners(partition).iter().copied().filter(move |node| !self.is_owner(partition, *node));
        self.owners(partition).chain(others)
    }

    pub(crate) fn is_holder(&self, partition: Partition, node: NodeId) -> bool {
        self.is_owner(partition, node) || self.co_owners(partition).contains(&node)
    }

    /// Returns the nodes whose acknowledgements count toward a write's consistency level: the partition's owners or, in
    /// the middle phases of a layout change, both its old and its new owners.
    pub(crate) fn write_owners(&self, partition: Partition) -> impl Iterator<Item = NodeId> + Clone + '_ {
        self.holders(partition).take(if self.counts_co_owners() { usize::MAX } else { self.owner_count() })
    }

    /// Returns the zone that `node` has in the second layout of a change (the one that does not serve reads), numbered
    /// as in [`View::zone_of`]. Returns `u16::MAX` if there is no change or that layout does not list `node`.
    pub(crate) fn co_owner_zone(&self, node: NodeId) -> u16 {
        let Some((_, other)) = &self.epoch.change else { return u16::MAX };
        let mut zones = self.zone_names().iter().chain(&self.epoch.extra_zones);
        zones.position(|zone| zone == other.zone_name(node)).map_or(u16::MAX, |at| at as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::Command;
    use crate::ring::record::tests::layout;

    #[test]
    fn in_adjacent_phases_writes_reach_the_owners_that_are_read() {
        let before = Record::first(layout(3, &["a", "b", "c"])).successor();
        let next = Layout { members: layout(3, &["c", "d", "e", "f"]).members, ..before.layout.successor() };
        let copy = before.after(&Command::Apply(next), |_| true).expect("all are up");
        let records = [before].into_iter().chain(std::iter::successors(Some(copy), Record::advanced));
        let views: Vec<View> = records.map(|record| View::of_record(&record)).collect();
        for pair in views.windows(2) {
            for partition in (0..8).map(Partition) {
                for (writer, reader) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                    let written: Vec<NodeId> = writer.write_owners(partition).collect();
                    assert!(reader.owners(partition).all(|owner| written.contains(&owner)), "{:?}", reader.phase());
                    assert!(written.iter().all(|node| reader.is_holder(partition, *node)), "{:?}", reader.phase());
                }
                assert!(pair[0].stand_ins(partition).all(|node| !pair[0].is_holder(partition, node)));
            }
        }
    }
}
