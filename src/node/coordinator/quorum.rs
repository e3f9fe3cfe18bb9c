//! Decides whether a set of acknowledgements satisfies a consistency level.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::node_set::NodeMap;
use crate::data::consistency::{Ack, Consistency, Level, Receipt};
use crate::data::id::NodeId;

/// The owners of a partition, each with its zone.
pub type Owners = SmallVec<[(NodeId, u16); 4]>;

/// Pairs of an owner and the fallback node that replaces it.
pub type StandIns = SmallVec<[(NodeId, NodeId); 4]>;

/// The acknowledgements that a request needs from the replicas of its partition.
#[derive(Clone, Debug)]
pub struct Quorum {
    level: Level,
    durable: Option<Level>,
    zones: u8,
    owners_only: bool,
    owners: Owners,
    my_zone: u16,
    /// A quorum that is needed too, such as that of the key's owners in the other layout of a layout change.
    joint: Option<Box<Quorum>>,
}

impl Quorum {
    /// The quorum for the read level, to which `zones` and `durable` do not apply.
    /// `my_zone` is the zone of the node that received the request from the client.
    pub fn read(consistency: &Consistency, owners: Owners, my_zone: u16) -> Self {
        Self {
            level: consistency.read,
            durable: None,
            zones: 1,
            owners_only: consistency.owners_only,
            owners,
            my_zone,
            joint: None,
        }
    }

    pub fn write(consistency: &Consistency, owners: Owners, my_zone: u16) -> Self {
        Self {
            level: consistency.write,
            durable: consistency.durable,
            zones: consistency.zones,
            owners_only: consistency.owners_only,
            owners,
            my_zone,
            joint: None,
        }
    }

    /// Requires the same consistency level among `co_owners` too: the key's owners in the other layout of a layout
    /// change. The required number of zones does not apply to them, because that layout may have fewer zones.
    pub(crate) fn jointly_with(self, co_owners: Owners) -> Self {
        Self { joint: Some(Box::new(Self { owners: co_owners, zones: 1, ..self.clone() })), ..self }
    }

    /// Returns the quorum that needs both this one and `other`. It reports the greater number as needed.
    pub(crate) fn and(self, other: Self) -> Self {
        let (mut first, second) = if other.needed() > self.needed() { (other, self) } else { (self, other) };
        first.joint = Some(Box::new(match first.joint.take() {
            Some(joint) => joint.and(second),
            None => second,
        }));
        first
    }

    /// Returns, for the client's receipt, the number of acknowledgements needed and the `acks` that count. A layout
    /// change can require a quorum of both the old and the new owners. The result then describes the group with fewer
    /// owner acknowledgements to spare, so that the receipt shows if either quorum was degraded.
    pub(crate) fn summary(&self, acks: &NodeMap<Ack>) -> (u8, Vec<Ack>) {
        let of = |quorum: &Self| (quorum.needed(), acks.values().filter(|ack| quorum.counts(ack)).cloned().collect());
        let strength = |(needed, acks): &(u8, Vec<Ack>)| {
            let owners = acks.iter().filter(|ack| ack.stand_in_for.is_none()).count() as i16;
            (owners - i16::from(*needed), owners)
        };
        let first = of(self);
        self.joint.as_deref().map(of).filter(|second| strength(second) < strength(&first)).unwrap_or(first)
    }

    /// Stores the [`Self::summary`] in `receipt`, and reuses the receipt's memory.
    pub(crate) fn summarize(&self, acks: &NodeMap<Ack>, receipt: &mut Receipt) {
        if self.joint.is_some() {
            (receipt.needed, receipt.acks) = self.summary(acks);
            return;
        }
        receipt.needed = self.needed();
        receipt.acks.clear();
        receipt.acks.extend(acks.values().filter(|ack| self.counts(ack)).cloned());
    }

    /// Returns true if the acknowledgement comes from one of this quorum's owners, or from a fallback node for one of
    /// them.
    fn counts(&self, ack: &Ack) -> bool {
        self.owners.iter().any(|owner| owner.0 == ack.stand_in_for.unwrap_or(ack.node))
    }

    /// Returns true if acknowledgements from fallback nodes do not count toward this quorum.
    pub(crate) fn is_owners_only(&self) -> bool {
        self.owners_only
    }

    /// Returns true if the zone of a fallback node can decide whether this quorum is met.
    pub(crate) fn needs_zones(&self) -> bool {
        self.zones > 1
            || self.level == Level::EachQuorum
            || self.durable == Some(Level::EachQuorum)
            || self.joint.as_ref().is_some_and(|joint| joint.needs_zones())
    }

    /// Returns false if no acknowledgement for `owner` helps to meet this quorum, as in another zone at `LocalQuorum`.
    pub(crate) fn depends_on(&self, owner: NodeId) -> bool {
        !self.is_far(owner)
            || self.zones > 1
            || self.durable.is_some_and(|level| level != Level::LocalQuorum)
            || self.joint.as_ref().is_some_and(|joint| joint.depends_on(owner))
    }

    /// The number of owners of the partition.
    pub(crate) fn owner_count(&self) -> usize {
        self.owners.len()
    }

    /// The number of distinct nodes that must reply, ignoring any requirement that they span several zones.
    pub fn needed(&self) -> u8 {
        self.needed_at(self.level)
    }

    fn needed_at(&self, level: Level) -> u8 {
        let count = self.owners.len() as u8;
        match level {
            Level::LocalQuorum => majority(self.in_zone(self.local_zone())),
            Level::EachQuorum => self.each_zone().values().map(|owners| majority(*owners)).sum(),
            // A level above the replica count means all replicas.
            level => level.needed(count).min(count.max(1)),
        }
    }

    /// The smallest number of owners that hold a write acknowledged at this level. For `LocalQuorum` that is the
    /// smallest majority of any zone.
    pub fn least(&self) -> u8 {
        match self.level {
            Level::LocalQuorum => self.each_zone().into_values().map(majority).min().unwrap_or(1),
            _ => self.needed(),
        }
    }

    /// Returns true if the acknowledgements satisfy the level and the zone and durability requirements.
    pub fn met(&self, acks: &NodeMap<Ack>) -> bool {
        // Every default request asks this before its peers have answered.
        if self.level == Level::Quorum && acks.len() < usize::from(self.needed_at(Level::Quorum)) {
            return false;
        }
        let any = self.level == Level::Any || !self.owners_only;
        let counted = || acks.values().filter(|ack| (ack.stand_in_for.is_none() || any) && self.counts(ack));
        let zones = || self.zones <= 1 || distinct(counted(), |ack| ack.zone) >= usize::from(self.zones);
        let durable = |level| self.is_met_by(level, counted().filter(|ack| ack.fsynced));
        self.is_met_by(self.level, counted())
            && zones()
            && self.durable.is_none_or(durable)
            && self.joint.as_ref().is_none_or(|joint| joint.met(acks))
    }

    fn is_met_by<'a>(&self, level: Level, acks: impl Iterator<Item = &'a Ack> + Clone) -> bool {
        // Each owner's place counts once, whether the owner or a fallback node fills it. A node fills one place.
        let place = |ack: &Ack| ack.stand_in_for.unwrap_or(ack.node);
        let filled = |zone: u16, from_anywhere: bool| {
            let fills =
                |ack: &Ack, owner| place(ack) == owner && (from_anywhere || ack.node == owner || ack.zone == zone);
            let here = self.owners.iter().filter(|owner| owner.1 == zone);
            here.filter(|owner| acks.clone().any(|ack| fills(ack, owner.0))).count() as u8
        };
        match level {
            Level::LocalQuorum => {
                let zone = self.local_zone();
                filled(zone, true) >= majority(self.in_zone(zone))
            }
            // Every zone needs its own copies, so a fallback node in another zone does not count.
            Level::EachQuorum => {
                let mut zones = self.each_zone().into_iter();
                zones.all(|(zone, owners)| filled(zone, false) >= majority(owners))
            }
            _ => distinct(acks, place) >= usize::from(self.needed_at(level)),
        }
    }

    /// Assigns fallback nodes from `free` (nodes with their zones) to the owners for which `is_away` is true. Each
    /// owner first gets a node in its own zone, because zone levels may need that. The remaining nodes then serve the
    /// remaining owners, local owners first.
    pub fn stand_ins(
        &self,
        is_away: impl Fn(NodeId) -> bool,
        free: impl Iterator<Item = (NodeId, u16)> + Clone,
    ) -> StandIns {
        let owners = self.owners.iter().chain(self.joint.iter().flat_map(|joint| &joint.owners));
        let mut away: Owners = owners.filter(|owner| is_away(owner.0)).copied().collect();
        away.sort_by_key(|owner| owner.1 != self.local_zone());
        let mut pairs = StandIns::new();
        for is_near in [true, false] {
            for (owner, zone) in &away {
                if pairs.iter().any(|pair| pair.0 == *owner) {
                    continue;
                }
                let suits =
                    |(node, of): &(NodeId, u16)| (!is_near || of == zone) && !pairs.iter().any(|pair| pair.1 == *node);
                let found = free.clone().find(suits);
                pairs.extend(found.map(|(node, _)| (*owner, node)));
            }
        }
        pairs
    }

    /// Returns true if the level is `LocalQuorum` and `node` is not an owner in the local zone.
    pub fn is_far(&self, node: NodeId) -> bool {
        self.level == Level::LocalQuorum && !self.owners.contains(&(node, self.local_zone()))
    }

    pub(super) fn local_zone(&self) -> u16 {
        // If the client's zone has no owner, the first owner's zone counts as local.
        if self.in_zone(self.my_zone) > 0 { self.my_zone } else { self.owners.first().map_or(0, |owner| owner.1) }
    }

    fn in_zone(&self, zone: u16) -> u8 {
        self.owners.iter().filter(|owner| owner.1 == zone).count() as u8
    }

    fn each_zone(&self) -> BTreeMap<u16, u8> {
        let mut zones = BTreeMap::new();
        for (_, zone) in &self.owners {
            *zones.entry(*zone).or_insert(0) += 1;
        }
        zones
    }
}

/// Counts the distinct values of `of` among a few acknowledgements, without allocating.
fn distinct<'a, T: PartialEq>(acks: impl Iterator<Item = &'a Ack> + Clone, of: impl Fn(&Ack) -> T) -> usize {
    let first = |(at, ack): &(usize, &Ack)| !acks.clone().take(*at).any(|other| of(other) == of(ack));
    acks.clone().enumerate().filter(first).count()
}

fn majority(count: u8) -> u8 {
    count / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners() -> Owners {
        smallvec::smallvec![(NodeId(1), 0), (NodeId(2), 0), (NodeId(3), 1)]
    }

    fn acks(list: &[(u64, Option<u64>, u16, bool)]) -> NodeMap<Ack> {
        list.iter()
            .map(|(node, place, zone, fsynced)| {
                let ack = Ack { node: NodeId(*node), zone: *zone, stand_in_for: place.map(NodeId), fsynced: *fsynced };
                (NodeId(*node), ack)
            })
            .collect()
    }

    fn write(level: Level) -> Consistency {
        Consistency { write: level, ..Consistency::default() }
    }

    /// A read of one zone's two owners does not intersect a write that only the other zone's single owner acknowledged.
    #[test]
    fn a_local_quorum_may_have_been_that_of_another_zone() {
        let least = |level, zone| Quorum::write(&write(level), owners(), zone).least();
        assert_eq!((least(Level::LocalQuorum, 0), least(Level::LocalQuorum, 1)), (1, 1));
        assert_eq!((least(Level::EachQuorum, 0), least(Level::Quorum, 1)), (3, 2));
    }

    #[test]
    fn a_fallback_node_fills_its_owners_place_once() {
        let quorum = Quorum::write(&write(Level::Quorum), owners(), 0);
        assert!(!quorum.met(&acks(&[(1, None, 0, false)])));
        assert!(quorum.met(&acks(&[(1, None, 0, false), (9, Some(2), 0, false)])));
        assert!(!quorum.met(&acks(&[(2, None, 0, false), (9, Some(2), 0, false)])), "one place, filled twice");
        let strict = Consistency { owners_only: true, ..write(Level::Quorum) };
        let strict = Quorum::write(&strict, owners(), 0);
        assert!(!strict.met(&acks(&[(1, None, 0, false), (9, Some(2), 0, false)])));
    }

    #[test]
    fn zones_and_fsyncs_are_asked_apart() {
        let zones = Quorum::write(&Consistency { zones: 2, ..write(Level::Quorum) }, owners(), 0);
        assert!(!zones.met(&acks(&[(1, None, 0, false), (2, None, 0, false)])));
        assert!(zones.met(&acks(&[(1, None, 0, false), (3, None, 1, false)])));
        let durable = Consistency { durable: Some(Level::Count(1)), ..write(Level::Quorum) };
        let durable = Quorum::write(&durable, owners(), 0);
        assert!(!durable.met(&acks(&[(1, None, 0, false), (2, None, 0, false)])));
        assert!(durable.met(&acks(&[(1, None, 0, true), (2, None, 0, false)])));
    }

    #[test]
    fn local_and_each_quorum_count_by_zone() {
        let local = Quorum::write(&write(Level::LocalQuorum), owners(), 0);
        assert_eq!(local.needed(), 2);
        assert!(!local.met(&acks(&[(1, None, 0, false), (3, None, 1, false)])));
        assert!(local.met(&acks(&[(1, None, 0, false), (2, None, 0, false)])));
        let each = Quorum::write(&write(Level::EachQuorum), owners(), 0);
        assert_eq!(each.needed(), 3);
        assert!(!each.met(&acks(&[(1, None, 0, false), (2, None, 0, false)])));
        assert!(each.met(&acks(&[(1, None, 0, false), (2, None, 0, false), (3, None, 1, false)])));
    }

    #[test]
    fn each_zone_has_a_copy_of_its_own() {
        let each = Quorum::write(&write(Level::EachQuorum), owners(), 0);
        let near = [(1, None, 0, false), (2, None, 0, false)];
        assert!(!each.met(&acks(&[near[0], near[1], (9, Some(3), 0, false)])));
        assert!(each.met(&acks(&[near[0], near[1], (9, Some(3), 1, false)])));
        let local = Quorum::write(&write(Level::LocalQuorum), owners(), 0);
        assert!(local.met(&acks(&[near[0], (9, Some(2), 1, false)])), "it says whom to wait for, not where copies are");
    }

    #[test]
    fn fsyncs_are_asked_for_by_zone() {
        let durable = |write, durable, zone| {
            Quorum::write(&Consistency { write, durable: Some(durable), ..Consistency::default() }, owners(), zone)
        };
        let each = durable(Level::Quorum, Level::EachQuorum, 0);
        assert!(!each.met(&acks(&[(1, None, 0, true), (2, None, 0, true), (3, None, 1, false)])));
        assert!(each.met(&acks(&[(1, None, 0, true), (2, None, 0, true), (3, None, 1, true)])));
        let local = durable(Level::LocalQuorum, Level::LocalQuorum, 1);
        assert!(local.met(&acks(&[(3, None, 1, true)])), "it is the only one there");
    }

    #[test]
    fn owners_get_fallback_nodes_in_their_own_zone_first() {
        let quorum = |zone| Quorum::write(&write(Level::LocalQuorum), owners(), zone);
        let pairs = |zone, away: &[u64], free: &[(u64, u16)]| {
            let free = free.iter().map(|(node, zone)| (NodeId(*node), *zone));
            let pairs = quorum(zone).stand_ins(|owner| away.contains(&owner.0), free);
            pairs.into_iter().map(|(owner, node)| (owner.0, node.0)).collect::<Vec<_>>()
        };
        assert_eq!(pairs(0, &[1, 3], &[(8, 1), (9, 0)]), [(1, 9), (3, 8)]);
        assert_eq!(pairs(0, &[2, 3], &[(9, 0)]), [(2, 9)]);
        assert_eq!(pairs(0, &[2, 3], &[(9, 2)]), [(2, 9)], "for whom the level waits");
        assert_eq!(pairs(1, &[2, 3], &[(9, 2)]), [(3, 9)]);
        assert_eq!(pairs(0, &[1, 2, 3], &[(7, 0), (8, 0), (9, 0)]), [(1, 7), (2, 8), (3, 9)]);
    }
}
