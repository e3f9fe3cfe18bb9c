//! Selects a few members for a periodic message. If every member sent it to all others, a cluster's traffic would grow with
//! the square of its size.

use crate::data::id::NodeId;

/// The most members that get a periodic message at once.
pub(super) const FAN_OUT: usize = 4;

/// Returns the members whose turn it is. Consecutive values of `turn` reach all of them.
pub(super) fn in_turn(members: &[NodeId], turn: u64) -> impl Iterator<Item = NodeId> {
    let count = members.len().max(1);
    let first = (turn % count as u64) as usize * FAN_OUT % count;
    members.iter().copied().cycle().skip(first).take(FAN_OUT.min(count))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn consecutive_turns_reach_every_member() {
        for count in [0, 1, 4, 5, 8, 99] {
            let members: Vec<NodeId> = (0..count).map(NodeId).collect();
            let turns = 97..97 + count.div_ceil(FAN_OUT as u64);
            assert!(turns.clone().all(|turn| in_turn(&members, turn).count() == FAN_OUT.min(members.len())));
            let reached: BTreeSet<NodeId> = turns.flat_map(|turn| in_turn(&members, turn)).collect();
            assert_eq!(reached.len(), members.len());
        }
    }
}
