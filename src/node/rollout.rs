//! Decides when a restarted node has caught up, so that a rolling restart may continue with the next node.
//!
//! The next step of a rollout may destroy another node's disk. The started node must therefore hold everything that
//! the other owners can give it: rows, operation IDs, serial votes, users and its vote on the cluster record.

use crate::wire::counters::{FOUNDING, PARTITIONS_CAUGHT_UP};
use crate::wire::status::{IS_MEMBER, NodeStatus};

/// Returns the reason why the node with this status has not caught up, or `None` if it has. `has_cluster_state` is true
/// if the node has the cluster record, its vote on the next one, and the users.
pub(crate) fn obstacle(status: &NodeStatus, has_cluster_state: bool) -> Option<String> {
    let read = |name| status.counters.get(name).copied().unwrap_or(0);
    let absent = status.peers.iter().filter(|peer| !(peer.up && peer.connected));
    let absent: Vec<&str> = absent.map(|peer| peer.name.as_str()).collect();
    let (owned, caught_up) = (u64::from(status.partitions_owned), read(PARTITIONS_CAUGHT_UP));
    if read(IS_MEMBER) == 0 {
        Some("waits to be added".to_owned())
    } else if !absent.is_empty() {
        Some(format!("waits for {}", absent.join(", ")))
    } else if caught_up != owned {
        Some(format!("has caught up on {caught_up} of its {owned} partitions"))
    } else if status.unheard > 0 {
        Some(format!("waits for reports, operation IDs or serial votes in {} partitions", status.unheard))
    } else if read(FOUNDING) > 0 || !has_cluster_state {
        Some("waits for the cluster record, its vote or the users".to_owned())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            obstacle(&NodeStatus { behind: 7, ..good.clone() }, true),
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
            assert!(obstacle(&status, has_cluster_state).is_some_and(|why| why.contains(expected)), "{expected}");
        }
    }
}
