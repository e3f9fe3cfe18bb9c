//! An immutable snapshot of the layout and of the members' liveness as one node sees it.

use std::sync::Arc;

use super::layout::{Layout, Member};
use super::record::Record;
use super::slot;
use super::table::Table;
use super::transition::Epoch;
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::op::{Key, KeyLocation};

/// A layout with its placement table and the liveness of each member. Clones share the layout and table, and copy only
/// the per-member state.
#[derive(Clone, Debug)]
pub struct View {
    pub layout: Arc<Layout>,
    lookup: Arc<Lookup>,
    pub(super) epoch: Arc<Epoch>,
    /// The liveness of each member: first those of `layout.members`, in order, then any joining or departing members
    /// that `layout` does not list.
    up: Vec<bool>,
    /// The ID of each member's data directory, which changes when it is wiped, or 0 if it is unknown.
    stores: Vec<StoreId>,
    /// The members that have asked the other owners to coordinate in their place.
    pub(super) yielding: Vec<NodeId>,
}

/// Lookup tables derived from the layout.
#[derive(Debug)]
struct Lookup {
    table: Table,
    /// Each member's ID and index in the layout, sorted by ID.
    index: Vec<(NodeId, u16)>,
    /// The owners of all partitions, concatenated. Every request looks them up.
    owners: Vec<NodeId>,
    /// Each member's zone number, by index in the layout.
    zones: Vec<u16>,
    zone_names: Vec<String>,
}

impl View {
    /// Creates a view in which every member is down. This builds the placement table, which is slow; use
    /// [`View::with_up`] to change liveness.
    pub fn new(layout: Arc<Layout>) -> Self {
        let up = vec![false; layout.members.len()];
        Self::with_liveness(layout, up)
    }

    /// Like [`View::new`], but of the agreed record of epoch 1. For tests and benchmarks.
    #[doc(hidden)]
    pub fn agreed(layout: Arc<Layout>) -> Self {
        Self::of_record(&Record::first(Arc::unwrap_or_clone(layout)).successor())
    }

    /// Creates a view in which `up[i]` is the liveness of `layout.members[i]`. Members beyond the end of `up` are down.
    pub fn with_liveness(layout: Arc<Layout>, mut up: Vec<bool>) -> Self {
        up.resize(layout.members.len(), false);
        let lookup = Arc::new(Lookup::new(&layout));
        let stores = vec![StoreId::default(); up.len()];
        Self { layout, lookup, epoch: Arc::new(Epoch::FIRST), up, stores, yielding: Vec::new() }
    }

    pub(super) fn with_epoch(mut self, epoch: Epoch) -> Self {
        let members = self.layout.members.len() + epoch.extra_members.len();
        self.up.resize(members, false);
        self.stores.resize(members, StoreId::default());
        Self { epoch: Arc::new(epoch), ..self }
    }

    /// Returns a copy in which every member is up, except those that are evicted (declared dead).
    pub fn all_up(&self) -> Self {
        self.with_flags(&vec![true; self.up.len()])
    }

    /// Returns a copy in which `up[i]` is the liveness of member `i`. Evicted members and those beyond `up` are down.
    pub fn with_flags(&self, up: &[bool]) -> Self {
        let is_up = |(at, member): (usize, &Member)| up.get(at) == Some(&true) && !self.is_evicted(member.id);
        let up = self.members().enumerate().map(is_up).collect();
        Self { up, ..self.clone() }
    }

    /// Returns a copy in which `node` is up or down. Has no effect if `node` is not a member or is evicted.
    pub fn with_up(&self, node: NodeId, up: bool) -> Self {
        let mut view = self.clone();
        if let Some(flag) = self.index_of(node).and_then(|at| view.up.get_mut(at)) {
            *flag = up && !self.is_evicted(node);
        }
        view
    }

    /// Returns a copy that records the store ID of `node`. Has no effect if `node` is not a member.
    pub fn with_store(&self, node: NodeId, store: StoreId) -> Self {
        let mut view = self.clone();
        if let Some(held) = self.index_of(node).and_then(|at| view.stores.get_mut(at)) {
            *held = store;
        }
        view
    }

    /// Returns the store ID that a member reported when it was last up, or `StoreId(0)` if it is unknown.
    pub fn store_of(&self, node: NodeId) -> StoreId {
        self.index_of(node).map_or(StoreId::default(), |at| self.stores[at])
    }

    /// Returns the owners of a partition in order of preference, or none if the partition does not exist.
    pub fn owners(&self, partition: Partition) -> impl ExactSizeIterator<Item = NodeId> + Clone + '_ {
        self.owner_ids(partition).iter().copied()
    }

    /// Returns a copy in which `node` yields or does not.
    pub(crate) fn with_yielding(&self, node: NodeId, yields: bool) -> Self {
        let mut view = self.clone();
        view.yielding.retain(|other| *other != node);
        view.yielding.extend(yields.then_some(node));
        view
    }

    /// Returns true if `node` coordinates only what no other owner can, because it is catching up, stopping or slow.
    #[inline]
    pub(crate) fn yields(&self, node: NodeId) -> bool {
        self.yielding.contains(&node)
    }

    /// Returns the owners of a partition in the order in which they act as its first owner. Those that yield come last.
    #[inline]
    pub(crate) fn coordinators(&self, partition: Partition) -> impl Iterator<Item = NodeId> + Clone + '_ {
        let owners = self.owners(partition);
        owners.clone().filter(move |node| !self.yields(*node)).chain(owners.filter(move |node| self.yields(*node)))
    }

    /// Returns the number of owners of each partition: N, or the number of members if that is smaller.
    pub fn owner_count(&self) -> usize {
        self.lookup.table.owner_count()
    }

    /// Returns true if `node` owns `partition`.
    pub fn is_owner(&self, partition: Partition, node: NodeId) -> bool {
        self.owner_ids(partition).contains(&node)
    }

    /// Returns the partition's fallback nodes, in order of preference: all members other than its owners, or only
    /// the first few if the cluster has circles. During a layout change, both its old and its new owners are left out.
    pub fn stand_ins(&self, partition: Partition) -> impl ExactSizeIterator<Item = NodeId> + Clone + '_ {
        let preference = self.lookup.table.preference(partition);
        let owners = self.owner_count().min(preference.len());
        let end = if self.has_circles() { preference.len().min(2 * owners) } else { preference.len() };
        let nodes = preference[owners..end].iter().map(|at| self.layout.members[usize::from(*at)].id);
        // A node cannot be both a fallback node and a holder of one partition.
        let co_owners = self.co_owners(partition);
        let count =
            nodes.len() - co_owners.iter().filter(|excluded| nodes.clone().any(|node| node == **excluded)).count();
        let mut nodes = nodes.filter(move |node| !co_owners.contains(node));
        (0..count).map(move |_| nodes.next().expect("the count leaves out exactly the filtered nodes"))
    }

    /// Returns true if `node` is a member and is up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.index_of(node).is_some_and(|at| self.up[at])
    }

    /// Returns the liveness of each member, in layout order.
    pub fn up(&self) -> &[bool] {
        &self.up[..self.layout.members.len()]
    }

    /// Returns the members that are up, in layout order.
    pub fn up_members(&self) -> impl Iterator<Item = &Member> + '_ {
        self.members().zip(&self.up).filter(|(_, up)| **up).map(|(member, _)| member)
    }

    /// Returns every member except `me`, in layout order.
    pub fn peers_of(&self, me: NodeId) -> impl Iterator<Item = &Member> + '_ {
        self.members().filter(move |member| member.id != me)
    }

    /// Returns the member with this ID.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.index_of(node).and_then(|at| self.members().nth(at))
    }

    /// Returns a member's name, or `?` if `node` is not a member.
    pub fn name_of(&self, node: NodeId) -> &str {
        self.member(node).map_or("?", |member| &member.name)
    }

    /// Returns the index of a member's zone among the sorted zone names, or `u16::MAX` if `node` is not a member.
    pub fn zone_of(&self, node: NodeId) -> u16 {
        let Some(at) = self.index_of(node) else { return u16::MAX };
        self.lookup.zones.get(at).copied().unwrap_or_else(|| self.co_owner_zone(node))
    }

    /// Returns the name of a member's zone, or `?` if `node` is not a member.
    pub fn zone_name(&self, node: NodeId) -> &str {
        self.member(node).map_or("?", |member| &member.zone)
    }

    /// Returns the sorted zone names, indexed by [`View::zone_of`].
    pub fn zone_names(&self) -> &[String] {
        &self.lookup.zone_names
    }

    /// Returns the partition of a key.
    pub fn partition_of(&self, key: &[u8]) -> Partition {
        slot::partition(key, self.layout.partitions)
    }

    /// Returns the partitions that `node` owns, in ascending order.
    pub fn partitions_owned(&self, node: NodeId) -> impl Iterator<Item = Partition> + '_ {
        (0..self.layout.partitions).map(Partition).filter(move |partition| self.is_owner(*partition, node))
    }

    /// Describes a key's slot, partition and preference list, for display.
    pub fn whereabouts(&self, key: &Key) -> KeyLocation {
        let slot = slot::slot(&key.bytes);
        let partition = slot::partition_of_slot(slot, self.layout.partitions);
        let owners = self.owners(partition).map(|node| (node, true));
        let nodes = owners.chain(self.stand_ins(partition).map(|node| (node, false)));
        let describe = |(node, owner)| {
            let (name, zone) = (self.name_of(node).to_owned(), self.zone_name(node).to_owned());
            (node, name, zone, owner, self.is_up(node))
        };
        KeyLocation { slot, partition, layout: self.layout.version, nodes: nodes.map(describe).collect() }
    }

    pub(super) fn owner_ids(&self, partition: Partition) -> &[NodeId] {
        let count = self.owner_count();
        let from = usize::from(partition.0) * count;
        self.lookup.owners.get(from..from + count).unwrap_or_default()
    }

    #[inline]
    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        let index = &self.lookup.index;
        // A request asks this a dozen times, and a few members are found sooner one by one.
        let found = match index.len() <= 8 {
            true => index.iter().find(|(id, _)| *id == node),
            false => index.binary_search_by_key(&node, |(id, _)| *id).ok().map(|at| &index[at]),
        };
        let extra = || Some(index.len() + self.epoch.extra_members.iter().position(|member| member.id == node)?);
        found.map(|(_, at)| usize::from(*at)).or_else(extra)
    }
}

impl Lookup {
    fn new(layout: &Layout) -> Self {
        let table = Table::build(layout);
        let ids = layout.members.iter().map(|member| member.id);
        let mut index: Vec<(NodeId, u16)> = ids.zip(0..=u16::MAX).collect();
        index.sort_unstable();
        let partitions = (0..layout.partitions).map(Partition);
        let owners = partitions.flat_map(|partition| table.owners(partition));
        let owners = owners.map(|at| layout.members[usize::from(*at)].id).collect();
        let names = layout.zones();
        let zone = |member: &Member| {
            let at = names.binary_search(&member.zone.as_str()).expect("a member's zone is among the zones");
            u16::try_from(at).unwrap_or(u16::MAX)
        };
        let zones = layout.members.iter().map(zone).collect();
        let zone_names = names.into_iter().map(str::to_owned).collect();
        Self { table, index, owners, zones, zone_names }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> View {
        let member = |at: u16| {
            let addresses = [9_000, 7_000, 8_000].map(|base| format!("127.0.0.1:{}", base + at));
            Member::named(&format!("n{at}"), ["east", "west"][usize::from(at % 2)], addresses)
        };
        View::new(Arc::new(Layout::first(3, 64, (1..=5).map(member).collect()).unwrap()))
    }

    fn id(name: &str) -> NodeId {
        NodeId::from_name(name)
    }

    #[test]
    fn changing_liveness_leaves_the_original_view_unchanged() {
        let before = view();
        let after = before.with_up(id("n2"), true).with_up(id("stranger"), true);
        assert!(!before.is_up(id("n2")) && after.is_up(id("n2")) && !after.is_up(id("stranger")));
        assert_eq!(after.up_members().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["n2"]);
        assert!(!after.with_up(id("n2"), false).is_up(id("n2")));
        assert_eq!(after.all_up().up(), [true; 5]);
        assert!(Arc::ptr_eq(&before.lookup, &after.lookup), "the table is shared");
        assert_eq!(View::with_liveness(before.layout.clone(), vec![true]).up(), [true, false, false, false, false]);
    }

    #[test]
    fn every_member_is_either_an_owner_or_a_fallback_node() {
        let view = view();
        assert_eq!(view.owner_count(), 3);
        for partition in (0..64).map(Partition) {
            let (owners, stand_ins) = (view.owners(partition), view.stand_ins(partition));
            assert_eq!((owners.len(), stand_ins.len()), (3, 2));
            for owner in owners.clone() {
                assert!(view.is_owner(partition, owner) && !stand_ins.clone().any(|node| node == owner));
            }
            for node in stand_ins {
                assert!(!view.is_owner(partition, node));
            }
        }
        let slots: usize = view.layout.members.iter().map(|member| view.partitions_owned(member.id).count()).sum();
        assert_eq!(slots, 3 * 64);
        assert_eq!(view.owners(Partition(64)).len() + view.stand_ins(Partition(64)).len(), 0);
        assert!(!view.is_owner(Partition(u16::MAX), id("n1")));
    }

    #[test]
    fn names_and_zones_are_found_by_id() {
        let view = view();
        assert_eq!((view.name_of(id("n4")), view.zone_name(id("n4")), view.zone_of(id("n4"))), ("n4", "east", 0));
        assert_eq!((view.name_of(id("n9")), view.zone_name(id("n9")), view.zone_of(id("n9"))), ("?", "?", u16::MAX));
        assert_eq!(view.zone_names(), ["east", "west"]);
        assert_eq!(view.member(id("n5")).unwrap().quic, "127.0.0.1:9005");
        assert_eq!(view.peers_of(id("n1")).count(), 4);
    }

    #[test]
    fn a_key_location_lists_owners_first() {
        let view = view().with_up(id("n1"), true);
        let found = view.whereabouts(&Key::new("foo"));
        assert_eq!((found.slot, found.partition, found.layout), (12_182, view.partition_of(b"foo"), 1));
        let roles: Vec<bool> = found.nodes.iter().map(|node| node.3).collect();
        assert_eq!(roles, [true, true, true, false, false]);
        for (node, name, _, _, up) in &found.nodes {
            assert_eq!((name == "n1", view.name_of(*node)), (*up, name.as_str()));
        }
    }
}
