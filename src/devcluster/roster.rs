//! The list of a local cluster's present nodes and their ports.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::files::{read_toml, write_toml};
use super::plan::NODES_MAX;
use super::{LocalNode, Plan};
use crate::admin::CliError;

const FILE: &str = "nodes.toml";
const DEFAULT_REPLICAS: u8 = 3;
/// The distance to the cluster ports. It is large, because users put further clusters on nearby ports.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

/// The nodes whose processes should run. They are stored in `nodes.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// The highest number that a node has ever had.
    pub last_number: u16,
    pub replicas: u8,
    /// The target replica count. While the cluster has fewer members than this, it has one replica per member.
    pub replicas_wanted: u8,
    /// The `resp.cluster_port_offset` in the generated settings.
    #[serde(default)]
    pub cluster_port_offset: u16,
    pub nodes: Vec<Entry>,
}

/// One node of a [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub number: u16,
    /// The node's name, if it was restored from a backup and is not simply `n` followed by its number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub resp_port: u16,
    pub quic_port: u16,
    pub http_port: u16,
    /// True from the creation of an added node until its layout change has ended.
    pub is_joining: bool,
}

impl Roster {
    /// Returns the roster of a cluster that has never been resized. `plan` must be valid.
    pub(super) fn first(plan: &Plan) -> Self {
        let entry = |offset: u16| Entry {
            number: offset + 1,
            name: None,
            resp_port: plan.resp_port + offset,
            quic_port: plan.quic_port + offset,
            http_port: plan.http_port + offset,
            is_joining: false,
        };
        let is_default = u16::from(plan.replicas) == plan.nodes.min(DEFAULT_REPLICAS.into());
        Self {
            last_number: plan.nodes,
            replicas: plan.replicas,
            replicas_wanted: if is_default { DEFAULT_REPLICAS } else { plan.replicas },
            cluster_port_offset: 0,
            nodes: (0..plan.nodes).map(entry).collect(),
        }
    }

    /// Gives the nodes of a new cluster their cluster ports, unless one of those ports cannot be used.
    pub(super) fn with_cluster_ports(self) -> Self {
        let is_free = |port: u16| {
            self.nodes.iter().all(|node| node.http_port != port)
                && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        };
        let fits = self.nodes.iter().all(|node| node.resp_port.checked_add(CLUSTER_PORT_OFFSET).is_some_and(is_free));
        Self { cluster_port_offset: if fits { CLUSTER_PORT_OFFSET } else { 0 }, ..self }
    }

    pub(super) fn load(data: &Path, plan: &Plan) -> Result<Self, CliError> {
        let path = data.join(FILE);
        let roster: Self = read_toml(&path)?.unwrap_or_else(|| Self::first(plan));
        if roster.nodes.is_empty() || roster.nodes.iter().any(|node| !(1..=roster.last_number).contains(&node.number)) {
            let message =
                format!("{} is damaged: it must list nodes with numbers from 1 to last_number", path.display());
            return Err(CliError::failed(message));
        }
        Ok(roster)
    }

    pub(super) fn store(&self, data: &Path) -> Result<(), CliError> {
        write_toml(&data.join(FILE), self)
    }

    pub(super) fn local_nodes(&self, data: &Path) -> Vec<LocalNode> {
        self.nodes.iter().map(|entry| LocalNode::new(data, entry)).collect()
    }

    pub(super) fn entry(&self, number: u16) -> Result<&Entry, CliError> {
        self.nodes.iter().find(|entry| entry.number == number).ok_or_else(|| self.no_such_node(number))
    }

    pub(super) fn no_such_node(&self, number: u16) -> CliError {
        let numbers = match self.nodes.len() == usize::from(self.last_number) {
            true => format!("1 to {}", self.last_number),
            false => self.nodes.iter().map(|entry| entry.number.to_string()).collect::<Vec<_>>().join(", "),
        };
        CliError::usage(format!("there is no node {number}: this cluster has {numbers}"))
    }

    /// Returns the replica count after a resize from `members_before` to `members` members, at most one per member.
    /// That is `replicas_wanted`, unless the operator has set the current count, `replicas`, with `tidewater layout`.
    pub(super) fn replicas_for(&self, replicas: u8, members_before: usize, members: usize) -> u8 {
        let at_most = |replicas: u8, members: usize| usize::from(replicas).min(members) as u8;
        let was_set = replicas != self.replicas && replicas != at_most(self.replicas_wanted, members_before);
        at_most(if was_set { replicas } else { self.replicas_wanted }, members)
    }

    /// Appends a joining node with the next number. For each protocol, the search for a port starts at the plan's first
    /// port + number - 1, and takes the first port that no other node has and that `is_free` accepts. The same must hold
    /// for the cluster port that belongs to a RESP port.
    pub(super) fn add(&mut self, plan: &Plan, is_free: impl Fn(u16) -> bool) -> Result<Entry, CliError> {
        let number = self.last_number.checked_add(1).filter(|_| self.nodes.len() < usize::from(NODES_MAX));
        let number = number.ok_or_else(|| CliError::usage(format!("a local cluster has at most {NODES_MAX} nodes")))?;
        let next = |first: u16, offset: u16, taken: &[u16]| {
            let is_unused = |port: u16| !taken.contains(&port) && is_free(port);
            let mut ports = first.checked_add(number - 1).into_iter().flat_map(|from| from..=u16::MAX);
            let port = ports.find(|port| is_unused(*port) && port.checked_add(offset).is_some_and(is_unused));
            port.ok_or_else(|| CliError::failed(format!("no port above {first} is free for n{number}")))
        };
        let udp: Vec<u16> = self.nodes.iter().map(|node| node.quic_port).collect();
        let offset = self.cluster_port_offset;
        let tcp_ports = |node: &Entry| [node.resp_port, node.resp_port.saturating_add(offset), node.http_port];
        let mut tcp: Vec<u16> = self.nodes.iter().flat_map(tcp_ports).collect();
        let (quic_port, resp_port) = (next(plan.quic_port, 0, &udp)?, next(plan.resp_port, offset, &tcp)?);
        tcp.extend([resp_port, resp_port + offset]);
        let entry = Entry {
            number,
            name: None,
            resp_port,
            quic_port,
            http_port: next(plan.http_port, 0, &tcp)?,
            is_joining: true,
        };
        self.last_number = number;
        self.nodes.push(entry.clone());
        Ok(entry)
    }
}

/// Returns the QUIC addresses of the members of the local cluster in `data`. The list is empty if `data` holds no
/// readable cluster.
pub(crate) fn member_addresses(data: &Path) -> Vec<String> {
    let Ok(plan) = Plan::existing(data) else { return Vec::new() };
    let roster = Roster::load(data, &plan).ok();
    let members = roster.into_iter().flat_map(|roster| roster.nodes).filter(|entry| !entry.is_joining);
    members.map(|entry| LocalNode::new(data, &entry).quic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(nodes: u16, replicas: u8) -> Plan {
        Plan { nodes, resp_port: 7001, quic_port: 9001, http_port: 7001 + nodes, replicas, zones: 1 }
    }

    #[test]
    fn a_new_node_gets_the_next_ports_that_are_unused() {
        let plan = plan(2, 2);
        let mut roster = Roster::first(&plan);
        let added = roster.add(&plan, |port| port != 7006).expect("ports are free");
        assert_eq!((added.number, added.quic_port, added.resp_port, added.http_port), (3, 9003, 7005, 7007));
        roster.nodes.pop();
        assert_eq!(roster.add(&plan, |_| true).expect("ports are free").number, 4);
        assert!(roster.no_such_node(3).to_string().ends_with("has 1, 2, 4"));
        assert!(roster.add(&plan, |_| false).is_err());
    }

    #[test]
    fn a_cluster_port_must_be_unused_too() {
        let plan = plan(2, 2);
        let mut roster = Roster { cluster_port_offset: CLUSTER_PORT_OFFSET, ..Roster::first(&plan) };
        assert_eq!(roster.add(&plan, |port| port != 17_005).expect("ports are free").resp_port, 7006);
        for unfit in [Plan { resp_port: 60_000, ..plan.clone() }, Plan { http_port: 17_002, ..plan }] {
            assert_eq!(Roster::first(&unfit).with_cluster_ports().cluster_port_offset, 0);
        }
    }

    #[test]
    fn the_replica_count_follows_the_node_count_unless_it_was_chosen() {
        let single = Roster::first(&plan(1, 1));
        assert_eq!([2, 3, 4].map(|members| single.replicas_for(1, 1, members)), [2, 3, 3]);
        assert_eq!(Roster::first(&plan(3, 2)).replicas_for(2, 3, 4), 2);
        let three = Roster::first(&plan(3, 3));
        assert_eq!([three.replicas_for(3, 3, 2), three.replicas_for(5, 5, 6), three.replicas_for(5, 5, 4)], [2, 5, 4]);
    }
}
