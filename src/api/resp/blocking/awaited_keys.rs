//! Decides whether a cut-off node can still serve a blocking command.

use std::sync::Arc;

use crate::api::resp::cluster::failover::is_cut_off;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::data::choices::Choices;
use crate::data::consistency::Consistency;
use crate::data::op::Key;
use crate::host::member::Member;

/// The keys of a blocking command, with the options that decide their consistency levels.
pub(in crate::api::resp) struct AwaitedKeys {
    pub(super) node: Arc<dyn Member>,
    pub(super) keys: Arc<[Key]>,
    pub(super) consistency: Consistency,
    pub(super) own: Choices,
}

impl AwaitedKeys {
    /// Returns true if the node is cut off at the lowest level of every key, which is its fallback level if it has one.
    pub fn is_stranded(&self, facts: &dyn NodeInfo) -> bool {
        let replicas = facts.layout().0.replicas;
        let lowest = |key: &Key| {
            let (consistency, fallback) = self.node.levels_of(key, self.consistency, self.own);
            fallback.map_or(consistency, |level| consistency.lowered(level, replicas))
        };
        let mut levels: Vec<Consistency> = self.keys.iter().map(lowest).collect();
        levels.dedup();
        levels.iter().all(|consistency| is_cut_off(facts, consistency))
    }
}
