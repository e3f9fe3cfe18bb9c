//! Predicts whether a node can meet a consistency level, given the members it currently sees as up.
//!
//! Load balancers (`/ready?level=`) and Redis cluster clients (`CLUSTER SLOTS`) use the answer to avoid a node that is
//! cut off from its peers. Requests never consult it: the coordinator evaluates each request on its own.

use crate::data::consistency::{Ack, Consistency};
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::quorum::{Owners, Quorum};
use crate::ring::layout::Layout;

/// The share of the key space that one node can serve at one consistency level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The number of partitions for which both reads and writes through this node can meet the consistency level.
    pub served: u16,
    pub partitions: u16,
    /// Members that the node sees as up, itself included.
    pub members_up: usize,
    pub members: usize,
}

impl Coverage {
    /// Returns true if clients should keep using this node.
    ///
    /// A node in a minority must serve every partition, because a better node probably exists. For a node that sees a
    /// majority of the members, more than half of the partitions is enough. Otherwise losing all owners of a single
    /// partition would take every node out of service at once.
    pub fn is_sufficient(&self) -> bool {
        let sees_majority = self.members_up * 2 > self.members;
        self.served == self.partitions || (sees_majority && self.served > self.partitions / 2)
    }
}

/// The nodes that can serve one partition.
pub(crate) struct PartitionNodes {
    /// Indices into the layout's members.
    pub owners: Vec<usize>,
    /// `None` if every other member is a fallback node.
    pub fallbacks: Option<Vec<NodeId>>,
}

/// Counts the partitions for which node `me` can meet `consistency`.
///
/// `up[i]` is the liveness of `layout.members[i]`. `consistency` must be valid for the layout. The cost is linear in the
/// number of partitions, unless all members are up.
pub(crate) fn coverage(
    layout: &Layout,
    up: &[bool],
    me: NodeId,
    nodes_of: impl Fn(Partition) -> PartitionNodes,
    consistency: &Consistency,
) -> Coverage {
    let (partitions, members) = (layout.partitions, layout.members.len());
    let members_up = up.iter().filter(|is_up| **is_up).count();
    if members_up == members {
        return Coverage { served: partitions, partitions, members_up, members };
    }
    let is_served = predictor(layout, up, me, consistency);
    let served = (0..partitions).filter(|partition| is_served(nodes_of(Partition(*partition)))).count() as u16;
    Coverage { served, partitions, members_up, members }
}

/// Returns true if node `me` can meet `consistency` for a partition with these `nodes`. The arguments are as in
/// [`coverage`].
pub(crate) fn serves(
    layout: &Layout,
    up: &[bool],
    me: NodeId,
    nodes: PartitionNodes,
    consistency: &Consistency,
) -> bool {
    predictor(layout, up, me, consistency)(nodes)
}

fn predictor(layout: &Layout, up: &[bool], me: NodeId, consistency: &Consistency) -> impl Fn(PartitionNodes) -> bool {
    let zones = layout.zones();
    let zone_number = |zone: &str| zones.binary_search(&zone).map_or(u16::MAX, |at| at as u16);
    let nodes: Vec<(NodeId, u16)> =
        layout.members.iter().map(|member| (member.id, zone_number(&member.zone))).collect();
    let live: Vec<(NodeId, u16)> = nodes.iter().zip(up).filter(|(_, is_up)| **is_up).map(|(node, _)| *node).collect();
    let my_zone = nodes.iter().find(|node| node.0 == me).map_or(u16::MAX, |node| node.1);
    move |PartitionNodes { owners, fallbacks }| {
        let owners: Owners = owners.into_iter().filter_map(|at| nodes.get(at).copied()).collect();
        let is_in_circle =
            |node: &(NodeId, u16)| owners.contains(node) || fallbacks.as_ref().is_none_or(|all| all.contains(&node.0));
        let live: Vec<(NodeId, u16)> = live.iter().copied().filter(is_in_circle).collect();
        can_serve(&owners, &live, my_zone, consistency)
    }
}

/// Returns true if a read and a write of one partition would meet `consistency` when all `live` nodes reply. Nodes are
/// given as (ID, zone number).
fn can_serve(owners: &Owners, live: &[(NodeId, u16)], my_zone: u16, consistency: &Consistency) -> bool {
    let ack = |(node, zone): (NodeId, u16), stand_in_for| (node, Ack { node, zone, stand_in_for, fsynced: true });
    let live_node = |id: NodeId| live.iter().copied().find(|node| node.0 == id);
    let live_owners = || owners.iter().filter_map(|owner| live_node(owner.0));
    let is_met = |quorum: Quorum| {
        let candidates = live.iter().copied().filter(|node| !owners.contains(node));
        let fallbacks = quorum.stand_ins(|owner| live_node(owner).is_none(), candidates);
        let from_fallbacks = fallbacks.iter().filter_map(|(owner, node)| Some(ack(live_node(*node)?, Some(*owner))));
        quorum.met(&live_owners().map(|owner| ack(owner, None)).chain(from_fallbacks).collect())
    };
    // Fallback nodes hold only hints, so a read always needs an owner.
    live_owners().next().is_some()
        && is_met(Quorum::read(consistency, owners.clone(), my_zone))
        && is_met(Quorum::write(consistency, owners.clone(), my_zone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::consistency::Level;
    use crate::ring::layout::Member;

    /// Coverage of the first member. Member `i` is in zone `zones[i]` and is up if `up[i]` is `+`. Partition `p` is
    /// owned by members `p`, `p + 1` and `p + 2`, wrapping around.
    fn cover(zones: &str, up: &str, consistency: Consistency) -> Coverage {
        cover_with(None, zones, up, consistency)
    }

    fn cover_with(fallbacks: Option<Vec<NodeId>>, zones: &str, up: &str, consistency: Consistency) -> Coverage {
        let member = |(at, zone): (usize, char)| Member {
            id: NodeId(at as u64),
            ..Member::named(&format!("n{at}"), &zone.to_string(), Default::default())
        };
        let members: Vec<Member> = zones.chars().enumerate().map(member).collect();
        let count = members.len();
        let layout = Layout { version: 1, parent: 0, replicas: 3, partitions: count as u16, members };
        let up: Vec<bool> = up.chars().map(|sign| sign == '+').collect();
        let owners = |partition: Partition| (0..3).map(|at| (usize::from(partition.0) + at) % count).collect();
        let nodes = |partition| PartitionNodes { owners: owners(partition), fallbacks: fallbacks.clone() };
        coverage(&layout, &up, NodeId(0), nodes, &consistency)
    }

    fn at(level: Level) -> Consistency {
        Consistency { read: level, write: level, ..Consistency::default() }
    }

    #[test]
    fn three_nodes_meet_a_level_when_enough_are_up() {
        for (up, level, expected) in [
            ("+++", Level::All, true),
            ("++-", Level::All, false),
            ("++-", Level::Quorum, true),
            ("+--", Level::Quorum, false),
            ("+--", Level::Count(1), true),
        ] {
            assert_eq!(cover("aaa", up, at(level)).is_sufficient(), expected, "{up} at {level}");
        }
    }

    #[test]
    fn fallback_nodes_count_unless_only_owners_may() {
        assert_eq!(cover("aaaaa", "+++--", at(Level::Quorum)).served, 5);
        assert_eq!(cover("aaaaa", "+++--", Consistency { owners_only: true, ..at(Level::Quorum) }).served, 3);
    }

    #[test]
    fn a_live_node_outside_the_circle_does_not_count() {
        assert_eq!(cover_with(Some(vec![NodeId(3), NodeId(4)]), "aaaaa", "+++--", at(Level::Quorum)).served, 3);
    }

    #[test]
    fn a_partition_without_live_owners_disqualifies_only_a_minority() {
        let minority = cover("aaaaa", "++---", at(Level::Quorum));
        assert_eq!((minority.served, minority.is_sufficient()), (4, false));
        let majority = cover("aaaaaaa", "++++---", at(Level::Quorum));
        assert_eq!((majority.served, majority.is_sufficient()), (6, true));
    }

    #[test]
    fn zones_are_taken_into_account() {
        assert!(cover("aab", "++-", at(Level::LocalQuorum)).is_sufficient());
        assert!(!cover("aab", "+-+", at(Level::LocalQuorum)).is_sufficient());
        assert!(!cover("aab", "++-", at(Level::EachQuorum)).is_sufficient());
        assert!(!cover("aab", "++-", Consistency { zones: 2, ..at(Level::Quorum) }).is_sufficient());
    }
}
