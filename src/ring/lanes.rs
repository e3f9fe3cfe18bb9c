//! Divides the partitions among the lanes of one node. The division is fixed while the node's process runs.
//!
//! A partition's lane is normally its number modulo the number of lanes. Two nodes then batch the same partitions, so a
//! frame rarely splits. In a large cluster, a node owns so few partitions that this leaves some lanes empty and gives
//! others several times their share. Such a node instead assigns (*deals*) the partitions to its lanes round-robin,
//! starting with those that it owns.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::layout::{Layout, Member};
use super::table::Table;
use super::view::View;
use crate::data::id::{NodeId, Partition, hash64};

/// The partitions are dealt if their numbers would give one lane more than this percentage of the mean.
const BUSIEST_PERCENT_MAX: usize = 125;

/// The lane of each partition on one node.
#[derive(Clone, Debug)]
pub(crate) struct LaneMap {
    count: u16,
    /// `None` if a partition's number determines its lane.
    dealt: Option<Arc<[u16]>>,
}

impl LaneMap {
    pub(crate) fn by_number(count: u16) -> Self {
        Self { count: count.max(1), dealt: None }
    }

    /// Returns the division for the node `me`. A node that has yet to join assumes that it will join the smallest zone.
    pub(crate) fn of(view: &View, me: NodeId, count: u16) -> Self {
        let by_number = Self::by_number(count);
        if count < 2 {
            return by_number;
        }
        let layout = expected_layout(view, me);
        let (table, index) = (Table::build(&layout), layout.members.iter().position(|member| member.id == me));
        let place = |at| table.preference(at).iter().position(|member| Some(usize::from(*member)) == index);
        let mut order: Vec<(usize, Partition)> =
            (0..layout.partitions).map(Partition).map(|at| (place(at).unwrap_or(usize::MAX), at)).collect();
        order.sort_unstable();
        let mut loads = vec![0; count.into()];
        let owned = order.iter().take_while(|(place, _)| *place < table.owner_count());
        owned.for_each(|(_, partition)| loads[by_number.lane_of(*partition)] += 1);
        let (busiest, total): (usize, usize) = (loads.iter().copied().max().unwrap_or(0), loads.iter().sum());
        if busiest <= total.div_ceil(loads.len()).max(total * BUSIEST_PERCENT_MAX / 100 / loads.len()) {
            return by_number;
        }
        let mut dealt = vec![0; order.len()];
        for ((_, partition), lane) in order.into_iter().zip((0..count).cycle()) {
            dealt[usize::from(partition.0)] = lane;
        }
        Self { count, dealt: Some(dealt.into()) }
    }

    pub(crate) fn count(&self) -> u16 {
        self.count
    }

    /// Returns a partition's lane. A number beyond the cluster's partitions gets a lane too, which refuses it.
    #[inline]
    pub(crate) fn lane_of(&self, partition: Partition) -> usize {
        let dealt = self.dealt.as_ref().and_then(|dealt| dealt.get(usize::from(partition.0)));
        dealt.map_or_else(|| partition.0 % self.count, |lane| *lane).into()
    }

    /// Returns the partitions of one lane.
    pub(crate) fn share(&self, lane: u16) -> LaneShare {
        LaneShare { map: self.clone(), lane }
    }
}

/// Returns the layout in which `me` is, or will probably be, a member.
fn expected_layout(view: &View, me: NodeId) -> Layout {
    let mut layout =
        Layout::clone(view.other_layout().filter(|other| other.member(me).is_some()).unwrap_or(&view.layout));
    let mut zones: BTreeMap<&str, (u32, &Member)> = BTreeMap::new();
    for member in &view.layout.members {
        zones.entry(&member.zone).or_insert((0, member)).0 += member.weight;
    }
    let model = zones.into_values().min_by_key(|(weight, _)| *weight).filter(|_| layout.member(me).is_none());
    layout.members.extend(model.map(|(_, member)| Member { id: me, ..member.clone() }));
    layout
}

/// The partitions that one lane serves.
#[derive(Clone, Debug)]
pub(crate) struct LaneShare {
    map: LaneMap,
    lane: u16,
}

impl LaneShare {
    pub(crate) fn contains(&self, partition: Partition) -> bool {
        self.map.lane_of(partition) == usize::from(self.lane)
    }

    /// Returns the lane's partitions in ascending order, in a cluster with `partitions` of them.
    pub(crate) fn partitions(&self, partitions: u16) -> impl Iterator<Item = Partition> + use<> {
        let share = self.clone();
        (0..partitions).map(Partition).filter(move |partition| share.contains(*partition))
    }

    /// Returns the first of `partitions` in each other lane that has one.
    pub(crate) fn first_of_other_lanes(&self, partitions: impl Iterator<Item = Partition>) -> Vec<Partition> {
        let mut is_found = vec![false; self.map.count.into()];
        is_found[usize::from(self.lane)] = true;
        partitions.filter(|at| !std::mem::replace(&mut is_found[self.map.lane_of(*at)], true)).collect()
    }

    /// Returns a modulus such that partitions with the same remainder always share a lane. Peers use it to group their
    /// freshness probes.
    pub(crate) fn modulus(&self) -> u16 {
        self.map.dealt.as_ref().map_or(self.map.count, |dealt| dealt.len() as u16)
    }

    /// Returns a hash of the assignment of partitions to lanes, or the number of lanes if there is no explicit assignment.
    pub(crate) fn fingerprint(&self) -> u16 {
        let hash = |dealt: &[u16]| hash64(&dealt.iter().flat_map(|lane| lane.to_be_bytes()).collect::<Vec<u8>>());
        self.map.dealt.as_deref().map_or(self.map.count, |dealt| hash(dealt) as u16 | 0x8000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(members: u16) -> View {
        let member = |at: u16| {
            let addresses = [9_000, 7_000, 8_000].map(|base| format!("127.0.0.1:{}", base + at));
            Member::named(&format!("n{at}"), ["a", "b", "c"][usize::from(at % 3)], addresses)
        };
        View::new(Arc::new(Layout::first(3, 1_024, (0..members).map(member).collect()).unwrap()))
    }

    /// Returns the partitions of the node's busiest lane, as a multiple of the mean.
    fn imbalance(map: &LaneMap, view: &View, node: NodeId) -> f64 {
        let mut loads = vec![0_u32; map.count().into()];
        view.partitions_owned(node).for_each(|partition| loads[map.lane_of(partition)] += 1);
        f64::from(loads.iter().max().unwrap() * u32::from(map.count())) / f64::from(loads.iter().sum::<u32>())
    }

    #[test]
    fn no_lane_of_a_hundred_members_holds_half_as_much_again_as_the_mean() {
        let view = view(100);
        for member in view.layout.members.iter().step_by(7) {
            let map = LaneMap::of(&view, member.id, 16);
            assert!(imbalance(&map, &view, member.id) <= 1.5, "{}", member.name);
            let shares: usize = (0..16).map(|lane| map.share(lane).partitions(1_024).count()).sum();
            assert_eq!(shares, 1_024);
        }
    }

    #[test]
    fn a_node_that_starts_before_it_joins_is_balanced_afterwards() {
        let joiner = NodeId::from_name("n98");
        assert!(imbalance(&LaneMap::of(&view(98), joiner, 16), &view(99), joiner) <= 1.5);
    }

    #[test]
    fn a_small_cluster_divides_by_number() {
        let map = LaneMap::of(&view(3), NodeId::from_name("n1"), 16);
        assert_eq!((map.lane_of(Partition(35)), map.share(3).modulus(), map.share(3).fingerprint()), (3, 16, 16));
    }
}
