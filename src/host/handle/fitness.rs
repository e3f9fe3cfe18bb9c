//! Reports whether this node reaches a majority of the members, and which members its clients should spare.

use super::Handle;
use crate::data::id::NodeId;
use crate::wire::client::Fitness;

impl Handle {
    /// Returns the members that are down or unresponsive if the others are no majority, and otherwise none.
    pub(in crate::host) fn missing_for_quorum(&self) -> Vec<NodeId> {
        let view = self.view();
        let members = || view.members().map(|member| member.id).filter(|node| view.is_active(*node));
        let is_missing = |node: &NodeId| !view.is_up(*node) || self.inner.health.is_unresponsive(*node);
        let missing: Vec<NodeId> = members().filter(is_missing).collect();
        if view.is_active(self.me()) && missing.len() * 2 >= members().count() { missing } else { Vec::new() }
    }

    pub(in crate::host) fn fitness(&self) -> Fitness {
        let view = self.view();
        let yielding = view.up_members().map(|member| member.id).filter(|node| view.yields(*node)).collect();
        Fitness {
            serves: self.outage().is_none() && self.knows_record() && self.missing_for_quorum().is_empty(),
            yielding,
        }
    }
}
