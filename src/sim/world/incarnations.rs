//! Chooses the incarnation of a starting node, as `host::incarnation` does.

use super::World;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::last_stop::LastStop;
use crate::node::replica::resume;
use crate::sim::check::floors;
use crate::storage::Storage;

impl World {
    /// Sets and records the incarnation of node `at`.
    pub(super) fn choose_incarnation(&mut self, at: usize, last_stop: LastStop) {
        let environment = self.nodes[at].store.0.wrapping_add(self.nodes[at].boots);
        if last_stop != LastStop::Recent && self.now_us > 0 && self.planted != InjectedBug::IncarnationResumed {
            let (resumed, new) = (self.resumable(at, environment), Incarnation(self.identity.draw()));
            self.nodes[at].incarnation = resumed.unwrap_or(new);
            self.count(if resumed.is_some() { "sim_incarnations_resumed" } else { "sim_incarnations_minted" }, 1);
        }
        let node = &self.nodes[at];
        let batch = resume::record_run(node.incarnation, environment);
        node.disk.commit(&batch, false).expect("a node starts on a disk that works");
        self.ghost.committed(at, node.incarnation, &batch, false).expect("the batch has no dots");
    }

    fn resumable(&self, at: usize, environment: u64) -> Option<Incarnation> {
        let view = &self.nodes[at].placement;
        let incarnation = floors::read(self, at, |disk| resume::previous_run(disk, environment))?;
        let claim = floors::read(self, at, |disk| resume::claim(disk, view, incarnation))?;
        // An old disk is modelled as a block-level rollback, which only the other members can reveal. If the next write
        // is gone from every disk, it is modelled as a copied directory, because the oracle allows no dot to recur.
        let is_lost = |(partition, last): (Partition, &u64)| {
            self.ghost.is_dot_lost((partition, Dot { incarnation, counter: last + 1 }))
        };
        if (0..self.plan.partitions).map(Partition).zip(&claim.last_counters).any(is_lost) {
            return None;
        }
        let mut members = self.nodes.iter().enumerate().filter(|(other, node)| *other != at && view.is_active(node.id));
        let is_confirmed = members.all(|(other, node)| {
            self.is_reachable(at, other)
                && !node.failed
                && resume::confirms(&node.disk, &node.placement, &claim) == Ok(true)
        });
        (is_confirmed || self.planted == InjectedBug::ResumedUnconfirmed).then_some(incarnation)
    }
}
