//! Decides when a restarted node has caught up, so that a rolling restart may continue with the next node.
//!
//! The next step of a rollout may destroy another node's disk. The started node must therefore hold everything that
//! the other owners can give it: rows, operation IDs, serial votes, users and its vote on the cluster record.

use crate::data::id::NodeId;
use crate::ring::layout::Layout;
use crate::ring::record::Record;
use crate::wire::counters::{CATCHING_UP, FOUNDING, PARTITIONS_CAUGHT_UP, PARTITIONS_CURRENT};
use crate::wire::status::{IS_MEMBER, LANES_SILENT, NodeStatus};

/// For this long after a node's start, a member that seems down may merely not have been reached yet.
const LINKING_MS: u64 = 10_000;

/// The members with which a node must have caught up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Members {
    All,
    /// Those that are up, if they are a majority. A node that started empty still needs all other owners.
    Up,
}

/// Returns true if `node` is a member that no running layout change adds or removes. A joining node owns no partition at
/// first, and so would seem to lack nothing.
pub(crate) fn is_established(record: &Record, node: NodeId) -> bool {
    let lists_node = |layout: &Layout| layout.member(node).is_some();
    lists_node(&record.layout) && record.change.as_ref().is_none_or(|change| lists_node(&change.other))
}

/// Returns the reason why the node with this status has not caught up with `members`, or `None` if it has.
/// `has_cluster_state` is true if the node has the cluster record, its vote on the next one, and the users.
pub(crate) fn obstacle(status: &NodeStatus, members: Members, has_cluster_state: bool) -> Option<String> {
    let read = |name| status.counters.get(name).copied().unwrap_or(0);
    let absent = status.peers.iter().filter(|peer| !(peer.up && peer.connected));
    let absent: Vec<&str> = absent.map(|peer| peer.name.as_str()).collect();
    // Without a majority this node may be the one that is cut off, and a rollout must not spread the cause.
    let is_minority = (1..=status.peers.len() / 2).contains(&absent.len());
    let skips_absent = members == Members::Up && is_minority && status.uptime_ms >= LINKING_MS;
    let (caught_up, unheard) = match skips_absent {
        true => (read(PARTITIONS_CURRENT), read(LANES_SILENT)),
        false => (read(PARTITIONS_CAUGHT_UP), status.unheard),
    };
    let owned = u64::from(status.partitions_owned);
    if read(IS_MEMBER) == 0 {
        Some("waits to be added".to_owned())
    } else if !absent.is_empty() && !skips_absent {
        Some(format!("waits for {}", absent.join(", ")))
    } else if caught_up != owned {
        Some(format!("has caught up on {caught_up} of its {owned} partitions"))
    } else if unheard > 0 {
        Some(format!("waits for reports, operation IDs or serial votes in {unheard} partitions"))
    } else if read(FOUNDING) > 0 && !skips_absent || !has_cluster_state {
        Some("waits for the cluster record, its vote or the users".to_owned())
    } else {
        None
    }
}

/// Returns true if the node with this status has yet to catch up with the members that are up, and may yield for that
/// reason. A node that yields because it is slow has caught up.
pub(crate) fn is_catching_up(status: &NodeStatus) -> bool {
    status.counters.get(CATCHING_UP).is_some_and(|gauge| *gauge > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::Command;
    use crate::ring::record::tests::{finalized, layout};
    use crate::wire::counters::CAUGHT_UP;
    use crate::wire::counters::YIELDING;
    use crate::wire::status::PeerStatus;

    #[test]
    fn neither_slowness_nor_a_member_that_is_down_counts_as_catching_up() {
        let with = |counters: &[(&str, u64)]| {
            let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
            is_catching_up(&NodeStatus { counters, ..NodeStatus::sample("a") })
        };
        assert!(with(&[(CATCHING_UP, 1), (CAUGHT_UP, 1), (YIELDING, 1)]), "the peers do not know yet");
        assert!(!with(&[(CATCHING_UP, 0), (CAUGHT_UP, 1), (YIELDING, 1)]), "the node is slow");
        assert!(!with(&[(CATCHING_UP, 0), (CAUGHT_UP, 0)]), "a member is down");
    }

    #[test]
    fn only_a_member_with_all_its_state_has_caught_up() {
        let with = |name: &str, value: u64| {
            let mut status = NodeStatus::sample("a");
            let counters = [(IS_MEMBER, 1), (PARTITIONS_CAUGHT_UP, 16), (name, value)];
            status.counters.extend(counters.map(|(name, value)| (name.to_owned(), value)));
            status
        };
        let good = with(FOUNDING, 0);
        assert_eq!(
            obstacle(&NodeStatus { behind: 7, ..good.clone() }, Members::All, true),
            None,
            "the latest writes may be in flight"
        );
        for (status, has_cluster_state, expected) in [
            (with(IS_MEMBER, 0), true, "to be added"),
            (with(PARTITIONS_CAUGHT_UP, 15), true, "15 of its 16 partitions"),
            (NodeStatus { unheard: 2, ..good.clone() }, true, "serial votes in 2 partitions"),
            (with(FOUNDING, 1), true, "cluster record"),
            (good, false, "its vote"),
        ] {
            for members in [Members::All, Members::Up] {
                let why = obstacle(&status, members, has_cluster_state);
                assert!(why.is_some_and(|why| why.contains(expected)), "{expected}");
            }
        }
    }

    #[test]
    fn only_a_minority_that_stays_down_is_skipped() {
        let status = |peers_up: &[bool], uptime_ms: u64, current: u64| {
            let peer = |&up: &bool| {
                let (node, name, zone, quic) = (NodeId::from_name("b"), "b".to_owned(), String::new(), String::new());
                PeerStatus { node, name, zone, quic, up, connected: up, absence: None }
            };
            let counters = [(IS_MEMBER.to_owned(), 1), (PARTITIONS_CURRENT.to_owned(), current)].into();
            let peers = peers_up.iter().map(peer).collect();
            NodeStatus { peers, uptime_ms, counters, unheard: 16, ..NodeStatus::sample("a") }
        };
        let good = status(&[true, false], LINKING_MS, 16);
        assert_eq!(obstacle(&good, Members::Up, true), None);
        assert_eq!(obstacle(&good, Members::All, true).as_deref(), Some("waits for b"));
        for waiting in [
            status(&[true, false], LINKING_MS - 1, 16),
            status(&[true, false], LINKING_MS, 15),
            status(&[false, false], LINKING_MS, 16),
            status(&[true, false, false], LINKING_MS, 16),
        ] {
            assert!(obstacle(&waiting, Members::Up, true).is_some(), "{waiting:?}");
        }
    }

    #[test]
    fn a_joining_node_is_established_only_after_its_change() {
        let before = finalized(1, &["a"]);
        let next = Layout { members: layout(1, &["a", "b"]).members, ..before.layout.successor() };
        let copying = before.after(&Command::Apply(next), |_| true).expect("all are up");
        let established = |record: &Record| ["a", "b"].map(|name| is_established(record, NodeId::from_name(name)));
        assert_eq!([established(&before), established(&copying)], [[true, false]; 2]);
        assert_eq!(established(&finalized(1, &["a", "b"])), [true, true]);
    }
}
