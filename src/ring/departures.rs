//! Tracks the nodes that leave the layout in an orderly way. Such a node may pass its clients' requests to the members.

use std::collections::VecDeque;

use super::layout::MEMBERS_MAX;
use super::slot;
use super::view::View;
use crate::data::id::{NodeId, Partition};

/// A connection counts as a cluster client's if a plain client would choose its slots with at most this probability.
const COINCIDENCE: f64 = 1e-3;

/// The departures that one process has seen.
#[derive(Default)]
pub(crate) struct Departures {
    /// At most [`MEMBERS_MAX`] nodes, oldest first.
    nodes: VecDeque<NodeId>,
    /// If this node has departed: for each partition, whether the slot map used to name this node.
    was_first_owner: Vec<bool>,
    /// The share of true values in `was_first_owner`.
    share: f64,
}

impl Departures {
    /// Takes note of the view of a new epoch on the node `me`.
    pub(crate) fn observe(&mut self, view: &View, me: NodeId) {
        self.nodes.retain(|node| view.member(*node).is_none());
        let Some(former) = view.former_layout() else { return };
        let members = former.members().map(|member| member.id);
        self.nodes.extend(members.filter(|node| view.is_active(*node) && view.layout.member(*node).is_none()));
        while self.nodes.len() > MEMBERS_MAX {
            self.nodes.pop_front();
        }
        if former.member(me).is_some() {
            let is_first = |partition| former.owners(Partition(partition)).next() == Some(me);
            self.was_first_owner = (0..former.layout.partitions).map(is_first).collect();
            let count = self.was_first_owner.iter().filter(|was| **was).count();
            self.share = count as f64 / self.was_first_owner.len() as f64;
        }
    }

    /// Returns true if `node` is leaving the layout or has left it, and was not evicted.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns true if a client that sent the distinct `slots` to this node evidently follows the old slot map. On one of
    /// three nodes, that takes seven slots which all belonged to this node.
    pub(crate) fn follows_old_slot_map(&self, slots: &[u16]) -> bool {
        let partition = |at: &u16| slot::partition_of_slot(*at, self.was_first_owner.len() as u16);
        self.share.powi(slots.len() as i32) <= COINCIDENCE
            && slots.iter().all(|at| self.was_first_owner.get(usize::from(partition(at).0)) == Some(&true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::tests::{finalized, layout};
    use crate::ring::record::{Command, Record};

    #[test]
    fn a_removed_node_departs_at_the_switch_and_an_evicted_one_never() {
        let (before, me) = (finalized(2, &["a", "b", "c"]), NodeId::from_name("a"));
        let departed = |command, is_up| {
            let mut departures = Departures::default();
            let records = std::iter::successors(before.after(&command, |_| is_up).ok(), Record::advanced);
            let observe = |record| {
                departures.observe(&View::of_record(&record), me);
                departures.contains(me)
            };
            records.map(observe).collect::<Vec<_>>()
        };
        let remove = Command::Apply(Layout { members: layout(2, &["b", "c"]).members, ..before.layout.successor() });
        assert_eq!(departed(remove, true), [false, false, false, true, true, true, true]);
        assert_eq!(departed(Command::Evict { node: me, accept_data_loss: true }, false), [false; 8]);
    }

    #[test]
    fn only_many_slots_of_this_node_reveal_a_cluster_client() {
        let third = Departures { was_first_owner: vec![true, false, false], share: 1.0 / 3.0, ..Departures::default() };
        let slots = [0, 1, 2, 3, 4, 5, 6, 7, 8, 16_000];
        assert_eq!([6, 7, 10].map(|count| third.follows_old_slot_map(&slots[..count])), [false, true, false]);
        assert!(!Departures { was_first_owner: vec![true], share: 1.0, ..third }.follows_old_slot_map(&slots));
    }
}
