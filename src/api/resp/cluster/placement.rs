//! A consistent copy of a node's layout and owners.
//!
//! [`NodeInfo::owners`] returns indices into the current layout, which may change between two calls.

use std::sync::Arc;

use crate::api::resp::cluster::node_info::NodeInfo;
use crate::data::consistency::Level;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, KeyLocation};
use crate::node::availability::PartitionNodes;
use crate::ring::layout::{Layout, Member};

/// A view of a node in which the layout, the members' liveness and the owners all belong to one layout version.
pub(in crate::api::resp) struct Placement<'a> {
    node: &'a dyn NodeInfo,
    layout: Arc<Layout>,
    up: Vec<bool>,
    owners: Vec<Vec<usize>>,
}

impl<'a> Placement<'a> {
    pub(in crate::api::resp) fn of(node: &'a dyn NodeInfo) -> Self {
        let (layout, up, owners) =
            Self::read(node, |layout| (0..layout.partitions).map(|at| node.owners(Partition(at))).collect());
        Self { node, layout, up, owners }
    }

    /// Returns the node's layout and liveness with the result of `read`, which is repeated if the layout changes
    /// meanwhile.
    pub(in crate::api::resp) fn read<T>(
        node: &dyn NodeInfo,
        read: impl Fn(&Layout) -> T,
    ) -> (Arc<Layout>, Vec<bool>, T) {
        loop {
            let (layout, up) = node.layout();
            let result = read(&layout);
            if node.layout().0.version == layout.version {
                return (layout, up, result);
            }
        }
    }

    /// Keeps only the master of each partition: its first owner that is `up`, or else its first owner.
    pub(in crate::api::resp) fn with_masters_only(mut self, up: &[bool]) -> Self {
        for owners in &mut self.owners {
            let master = owners.iter().find(|at| up.get(**at) == Some(&true)).or(owners.first()).copied();
            *owners = master.into_iter().collect();
        }
        self
    }

    /// Adds `offset` to the RESP port of every member.
    pub(in crate::api::resp) fn with_port_offset(mut self, offset: u16) -> Self {
        for member in &mut Arc::make_mut(&mut self.layout).members {
            if let Some((host, port)) = member.resp.rsplit_once(':')
                && let Some(port) = port.parse::<u16>().ok().and_then(|port| port.checked_add(offset))
            {
                member.resp = format!("{host}:{port}");
            }
        }
        self
    }

    /// Returns for each partition whether this node is one of its owners.
    pub(in crate::api::resp) fn own_partitions(&self) -> Vec<bool> {
        let me = self.layout.index_of(self.node.me());
        self.owners.iter().map(|owners| me.is_some_and(|me| owners.contains(&me))).collect()
    }
}

impl NodeInfo for Placement<'_> {
    fn wall_ms(&self) -> u64 {
        self.node.wall_ms()
    }

    fn random_u64(&self) -> u64 {
        self.node.random_u64()
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.node.whereabouts(key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        (self.layout.clone(), self.up.clone())
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        self.owners.get(usize::from(partition.0)).cloned().unwrap_or_default()
    }

    fn nodes(&self, partition: Partition) -> PartitionNodes {
        PartitionNodes { owners: self.owners(partition), ..self.node.nodes(partition) }
    }

    fn me(&self) -> NodeId {
        self.node.me()
    }

    fn is_misconfigured(&self) -> bool {
        self.node.is_misconfigured()
    }

    fn fallback_levels(&self) -> Vec<Level> {
        self.node.fallback_levels()
    }
}

/// Returns the host and port of a member's RESP listener. For a wildcard address the host is empty, which makes clients
/// reuse the host they connected to.
pub(in crate::api::resp) fn address(member: &Member) -> (String, u16) {
    let (host, port) = member.resp.rsplit_once(':').unwrap_or((member.resp.as_str(), "0"));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = if matches!(host, "0.0.0.0" | "::" | "*") { "" } else { host };
    (host.to_string(), port.parse().unwrap_or(0))
}
