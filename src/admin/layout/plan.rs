//! Computes the consequences of a layout change: the data that moves, the disk space needed, and the guarantees lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::ChangeError;
use crate::admin::format::counted;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, Partition, hash64};
use crate::ring::layout::{Layout, Member};
use crate::ring::policy::UnmetPolicy;
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::wire::codec;

/// The extra disk space that a node needs for compaction and new writes, as a percentage of the data that it receives.
const DISK_MARGIN_PERCENT: u64 = 25;

/// A plan's ID: a hash of `Record::origin`, which identifies the cluster, and of every field of the new layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PlanHash(pub u64);

impl PlanHash {
    pub(crate) fn of(origin: u64, layout: &Layout) -> Self {
        Self(hash64(&codec::encode(&(origin, layout))))
    }
}

impl fmt::Display for PlanHash {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl FromStr for PlanHash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_hash = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let hash = u64::from_str_radix(text, 16).ok().filter(|_| is_hash);
        hash.map(Self).ok_or_else(|| "use the 16 hexadecimal digits that the plan printed".into())
    }
}

/// The consequences of changing from one layout to the next.
#[derive(Clone, Debug)]
pub(crate) struct LayoutPlan {
    pub hash: PlanHash,
    pub before: Layout,
    pub after: Layout,
    /// The number of partitions that get at least one new owner.
    pub partitions_moved: u32,
    /// The members of both layouts, sorted by name.
    pub nodes: Vec<NodePlan>,
    /// The policies, levels and zone failures that the new layout cannot meet or survive, one sentence each.
    pub warnings: Vec<String>,
    /// True if the new layout cannot meet a policy that the old one meets.
    pub breaks_policy: bool,
}

/// One node's part in a [`LayoutPlan`]. Sizes are estimates of bytes on disk.
#[derive(Clone, Debug)]
pub(crate) struct NodePlan {
    /// The member as the new layout describes it, or as the old one does if it leaves.
    pub member: Member,
    /// The member as the old layout describes it, or `None` if it joins.
    pub before: Option<Member>,
    pub is_leaving: bool,
    pub partitions_before: u32,
    pub partitions_after: u32,
    /// The partitions that the node must copy, and their size.
    pub partitions_received: u32,
    pub bytes_received: u64,
    /// The size of all partitions that the node owns afterwards.
    pub bytes_after: u64,
    /// The disk space available to the node, if it is known.
    pub disk_free: Option<u64>,
    /// True if the node gives up more than it receives, and can be absent until it has done so. It then needs no free space.
    pub is_relieved: bool,
}

impl NodePlan {
    /// Returns the free space that the node needs. It deletes its old copies only after it has received the new ones.
    pub(crate) fn disk_needed(&self) -> u64 {
        self.bytes_received.saturating_add(self.bytes_received / 100 * DISK_MARGIN_PERCENT)
    }

    /// Fails if the node is known to lack the space for its new partitions.
    fn check_disk(&self) -> Result<(), ChangeError> {
        match self.disk_free {
            Some(free) if !self.is_relieved && self.partitions_received > 0 && free <= self.disk_needed() => {
                Err(ChangeError::NoSpace { name: self.member.name.clone(), needed: self.disk_needed(), free })
            }
            _ => Ok(()),
        }
    }
}

impl LayoutPlan {
    /// Plans the change from the record's layout to `after`. A partition that is missing from `sizes` counts as empty.
    pub(crate) fn new(
        record: &Record,
        after: Layout,
        sizes: &BTreeMap<Partition, u64>,
        disk_free: &BTreeMap<NodeId, u64>,
    ) -> Self {
        let before = record.layout.clone();
        let (old, new) = (View::new(Arc::new(before.clone())), View::new(Arc::new(after.clone())));
        let size = |partition: Partition| sizes.get(&partition).copied().unwrap_or(0);
        let node = |member: &Member| {
            let received = || new.partitions_owned(member.id).filter(|partition| !old.is_owner(*partition, member.id));
            let given_up = old.partitions_owned(member.id).filter(|partition| !new.is_owner(*partition, member.id));
            let bytes_received = received().map(size).sum();
            NodePlan {
                member: member.clone(),
                before: before.member(member.id).cloned(),
                is_leaving: after.member(member.id).is_none(),
                partitions_before: old.partitions_owned(member.id).count() as u32,
                partitions_after: new.partitions_owned(member.id).count() as u32,
                partitions_received: received().count() as u32,
                bytes_received,
                bytes_after: new.partitions_owned(member.id).map(size).sum(),
                disk_free: disk_free.get(&member.id).copied(),
                is_relieved: given_up.map(size).sum::<u64>() > bytes_received,
            }
        };
        let leaving = before.members.iter().filter(|member| after.member(member.id).is_none());
        let mut nodes: Vec<NodePlan> = after.members.iter().chain(leaving).map(node).collect();
        nodes.sort_by(|a, b| a.member.name.cmp(&b.member.name));
        let moves = |partition: &Partition| new.owners(*partition).any(|owner| !old.is_owner(*partition, owner));
        let (unmet, unmet_before) = (record.unmet_policies(&after), record.unmet_policies(&before));
        let policy_warnings: Vec<String> = unmet.iter().map(UnmetPolicy::to_string).collect();
        Self {
            hash: PlanHash::of(record.origin, &after),
            partitions_moved: partitions(&new).filter(moves).count() as u32,
            nodes,
            breaks_policy: unmet.iter().any(|now| unmet_before.iter().all(|known| known.policy != now.policy)),
            warnings: [policy_warnings, level_warnings(&old, &new), zone_warnings(&old, &new)].concat(),
            before,
            after,
        }
    }

    /// Returns the number of partition copies that are transferred. A partition counts once for each new owner.
    pub(crate) fn copies_moved(&self) -> u32 {
        self.nodes.iter().map(|node| node.partitions_received).sum()
    }

    /// Returns a lower bound on the partition copies that any placement must transfer, ignoring zones and changed
    /// weights. It is the larger of two numbers: the joining members' share of all copies by weight, and the copies in
    /// the new layout minus those that the remaining members already store.
    pub(crate) fn copies_min(&self) -> f64 {
        let sum = |of: &dyn Fn(&NodePlan) -> u32| f64::from(self.nodes.iter().map(of).sum::<u32>());
        let (copies, weights) =
            (sum(&|node| node.partitions_after), sum(&|node| u32::from(!node.is_leaving) * node.member.weight));
        let share =
            |node: &NodePlan| (copies * f64::from(node.member.weight) / weights).min(self.after.partitions.into());
        let joining: f64 = self.nodes.iter().filter(|node| node.before.is_none()).map(share).sum();
        joining.max(copies - sum(&|node| u32::from(!node.is_leaving) * node.partitions_before))
    }

    pub(crate) fn bytes_moved(&self) -> u64 {
        self.nodes.iter().map(|node| node.bytes_received).sum()
    }

    /// Returns the highest ratio of a member's partitions to the share that its weight implies. 1 is a perfect balance.
    pub(crate) fn imbalance(&self) -> f64 {
        let staying = || self.nodes.iter().filter(|node| !node.is_leaving);
        let copies: u32 = staying().map(|node| node.partitions_after).sum();
        let weights: u32 = staying().map(|node| node.member.weight).sum();
        let per_weight = f64::from(copies) / f64::from(weights);
        let ratio = |node: &NodePlan| f64::from(node.partitions_after) / f64::from(node.member.weight) / per_weight;
        staying().map(ratio).fold(1.0, f64::max)
    }

    /// Returns true if the change removes a member, lowers the replica count or breaks a policy.
    pub(crate) fn is_destructive(&self) -> bool {
        self.breaks_policy
            || self.after.replicas < self.before.replicas
            || self.nodes.iter().any(|node| node.is_leaving)
    }

    /// Returns an error for each node that lacks the disk space for its new partitions.
    pub(crate) fn disk_errors(&self) -> impl Iterator<Item = ChangeError> {
        self.nodes.iter().filter_map(|node| node.check_disk().err())
    }
}

fn partitions(view: &View) -> impl Iterator<Item = Partition> + use<> {
    (0..view.layout.partitions).map(Partition)
}

/// Returns the smallest number of zones over which the owners of a partition are spread.
fn zones_per_partition(view: &View) -> usize {
    let zones = |partition| view.owners(partition).map(|owner| view.zone_of(owner)).collect_tree::<BTreeSet<_>>().len();
    partitions(view).map(zones).min().unwrap_or(1)
}

/// Describes the consistency levels that the new layout cannot meet, or cannot meet while one node is down.
fn level_warnings(old: &View, new: &View) -> Vec<String> {
    let mut warnings = Vec::new();
    let owners = new.owner_count();
    if owners < old.owner_count() {
        warnings.push(format!("a consistency level above {owners} can no longer be met"));
    }
    match owners {
        1 => warnings.push("each key has one copy: its data is unavailable or lost if that node is".into()),
        2 => warnings.push("a quorum needs both owners: with `OWNERS yes` it fails while either is down".into()),
        _ => {}
    }
    let zones = zones_per_partition(new);
    if zones < zones_per_partition(old) {
        let spread = counted(zones as u64, "zone");
        warnings.push(format!("the owners of a key span only {spread}: they can no longer meet `ZONES {}`", zones + 1));
    }
    warnings
}

/// Describes the zones whose loss leaves partitions without a quorum of owners, and the zones that lack owners for a
/// local quorum. A cluster that stays within one zone gets no warning.
fn zone_warnings(old: &View, new: &View) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.zone_names().len() == 1 && new.zone_names().len() == 1 {
        return warnings;
    }
    let owners = new.owner_count();
    for zone in new.zone_names() {
        let inside = |partition| new.owners(partition).filter(|owner| new.zone_name(*owner) == zone).count();
        let inside: Vec<usize> = partitions(new).map(inside).collect();
        let count =
            |is_counted: &dyn Fn(usize) -> bool| inside.iter().filter(|count| is_counted(**count)).count() as u64;
        let no_quorum = count(&|inside| owners - inside <= owners / 2);
        let (no_owner, remote) = (count(&|inside| inside == owners), count(&|inside| inside == 0));
        if no_quorum > 0 {
            let lost = if no_owner > 0 { format!(", {no_owner} of them without any owner") } else { String::new() };
            let no_quorum = counted(no_quorum, "partition");
            warnings.push(format!("losing zone {zone} leaves {no_quorum} without a quorum of owners{lost}"));
        }
        if remote > 0 {
            let remote = counted(remote, "partition");
            warnings.push(format!("zone {zone} has no owner of {remote}: `local-quorum` uses another zone for them"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::choices::{Choice, Choices};
    use crate::data::consistency::Level;
    use crate::data::id::Namespace;
    use crate::ring::policy::Policy;
    use crate::ring::record::tests::layout;

    /// Builds a layout from words such as `a1`, which is a member in zone 1.
    fn zoned(replicas: u8, names: &[&str]) -> Layout {
        let mut layout = Layout { partitions: 64, ..layout(replicas, names) };
        layout.members.iter_mut().for_each(|member| member.zone = member.name[1..].into());
        layout
    }

    /// Plans a change of a cluster whose partitions each take 1,000 bytes.
    fn plan(before: Layout, after: Layout, disk_free: &[(&str, u64)]) -> LayoutPlan {
        let sizes = (0..64).map(|partition| (Partition(partition), 1_000)).collect();
        let disk_free = disk_free.iter().map(|(name, free)| (NodeId::from_name(name), *free)).collect();
        LayoutPlan::new(&Record::first(before), after, &sizes, &disk_free)
    }

    #[test]
    fn growing_from_one_node_to_three_copies_everything_twice() {
        let plan = plan(zoned(1, &["a1"]), zoned(3, &["a1", "b1", "c1"]), &[("a1", 0), ("b1", 80_001), ("c1", 79_999)]);
        assert_eq!((plan.partitions_moved, plan.copies_moved(), plan.bytes_moved()), (64, 128, 128_000));
        assert_eq!(plan.copies_min(), 128.0);
        assert_eq!((plan.imbalance(), plan.is_destructive(), plan.warnings.len()), (1.0, false, 0));
        let short = ChangeError::NoSpace { name: "c1".into(), needed: 80_000, free: 79_999 };
        assert_eq!(plan.disk_errors().collect::<Vec<_>>(), [short], "a1 receives nothing");
    }

    #[test]
    fn a_full_member_that_gives_up_more_than_it_receives_needs_no_space() {
        let (before, after) = (zoned(3, &["n11", "n21", "n31", "n41"]), zoned(3, &["n11", "n21", "n31", "n41", "n51"]));
        let sizes = (0..64).map(|partition| (Partition(partition), 1_000)).collect();
        let full = before.members.iter().map(|member| (member.id, 0)).collect();
        let plan = LayoutPlan::new(&Record::first(before), after, &sizes, &full);
        assert!(
            plan.nodes.iter().any(|node| node.before.is_some() && node.bytes_received > 0),
            "a full member receives data"
        );
        assert_eq!(plan.disk_errors().count(), 0);
    }

    #[test]
    fn a_removal_moves_the_partitions_of_the_departing_member() {
        let plan = plan(zoned(3, &["a1", "b1", "c1", "d1"]), zoned(3, &["b1", "c1", "d1"]), &[]);
        let leaving = &plan.nodes[0];
        assert!(plan.is_destructive() && leaving.is_leaving && leaving.partitions_after == 0);
        assert_eq!(
            (plan.copies_moved(), plan.copies_min()),
            (leaving.partitions_before, leaving.partitions_before.into())
        );
        assert!(plan.nodes[1..].iter().all(|node| node.bytes_after == 64_000));
    }

    #[test]
    fn lost_levels_and_fatal_zones_are_named() {
        let before = || zoned(3, &["a1", "b2", "c3"]);
        assert!(plan(before(), zoned(3, &["a1", "b2", "c3", "d3"]), &[]).warnings.is_empty());
        let warnings = plan(before(), zoned(3, &["a1", "b2", "d2"]), &[]).warnings;
        assert!(warnings[0].contains("`ZONES 3`"), "{warnings:?}");
        assert_eq!(warnings[1..], ["losing zone 2 leaves 64 partitions without a quorum of owners"]);
        let lowered = plan(before(), zoned(1, &["a1", "b2", "c3"]), &[]);
        assert!(lowered.is_destructive());
        for expected in ["a consistency level above 1", "one copy", "without any owner", "`local-quorum`"] {
            assert!(lowered.warnings.iter().any(|line| line.contains(expected)), "{:?}", lowered.warnings);
        }
    }

    #[test]
    fn a_plan_names_each_kind_of_unmet_policy_and_needs_consent_to_break_it() {
        let (spread, none, three) = (zoned(3, &["a1", "b2", "c2"]), Choices::default(), Level::Count(3));
        let (fewer_replicas, mut one_zone) = (Layout { replicas: 2, ..spread.clone() }, spread.clone());
        one_zone.members[0].zone = "2".into();
        for (choices, weaker) in [
            (Choices { read: Some(three), ..none }, &fewer_replicas),
            (Choices { write: Some(three), ..none }, &fewer_replicas),
            (Choices { write: Some(Level::All), durable: Choice::On(three), ..none }, &fewer_replicas),
            (Choices { fallback: Choice::On(three), ..none }, &fewer_replicas),
            (Choices { zones: Some(2), ..none }, &one_zone),
        ] {
            let outcome = |before: &Layout, after: &Layout| {
                let mut record = Record::first(before.clone());
                record.levels.insert(Policy::new(Namespace(0), "order:"), choices);
                let plan = LayoutPlan::new(&record, after.clone(), &BTreeMap::new(), &BTreeMap::new());
                (plan.warnings.iter().any(|warning| warning.contains("order:")), plan.is_destructive())
            };
            assert_eq!(outcome(&spread, weaker), (true, true), "{choices:?}");
            assert_eq!(outcome(weaker, weaker), (true, false), "{choices:?}");
            assert_eq!(outcome(weaker, &spread), (false, false), "{choices:?}");
        }
    }

    #[test]
    fn the_hash_covers_the_origin_the_version_and_the_addresses() {
        let layout = layout(1, &["a"]);
        let mut moved = layout.clone();
        moved.members[0].http = "elsewhere:3".into();
        let hash = PlanHash::of(1, &layout);
        for other in [PlanHash::of(2, &layout), PlanHash::of(1, &layout.successor()), PlanHash::of(1, &moved)] {
            assert_ne!(hash, other);
        }
        assert_eq!(hash.to_string().parse(), Ok(hash));
        assert!("+123456789abcdef".parse::<PlanHash>().is_err() && "12".parse::<PlanHash>().is_err());
    }
}
