//! The parameters with which a local cluster is created.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::files::read_toml;
use super::roster::Roster;
use crate::admin::CliError;

/// The maximum number of nodes of a local cluster.
pub(super) const NODES_MAX: u16 = 100;

/// The parameters with which a local cluster was created, stored in `dev.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub nodes: u16,
    /// The first node's port for each protocol. Each further node uses the next port number.
    pub resp_port: u16,
    pub quic_port: u16,
    pub http_port: u16,
    pub replicas: u8,
    pub zones: u16,
}

/// Requested parameters for a local cluster. `None` means the stored value for an existing cluster, or the default for
/// a new one.
#[derive(Clone, Debug, Default)]
pub struct ClusterSpec {
    pub nodes: Option<u16>,
    pub resp_port: Option<u16>,
    pub quic_port: Option<u16>,
    pub http_port: Option<u16>,
    pub replicas: Option<u8>,
    pub zones: Option<u16>,
    /// Starts the nodes with fault injection enabled. This choice is not stored, so it may differ between runs.
    pub allow_faults: bool,
}

impl Plan {
    /// Reads the plan of the cluster in `data`, if there is one.
    pub(super) fn stored(data: &Path) -> Result<Option<Self>, CliError> {
        read_toml(&data.join("dev.toml"))
    }

    /// Reads and validates the plan of the cluster in `data`, which must exist.
    pub(super) fn existing(data: &Path) -> Result<Self, CliError> {
        let plan = Self::stored(data)?.ok_or_else(|| {
            CliError::failed(format!("{} holds no cluster made by `tidewater dev`: is --data right?", data.display()))
        })?;
        plan.check()?;
        Ok(plan)
    }

    /// Returns the zone of node `number`. Zones are assigned round-robin.
    pub(super) fn zone(&self, number: u16) -> String {
        format!("z{}", (number - 1) % self.zones + 1)
    }

    pub(super) fn new(spec: &ClusterSpec) -> Result<Self, CliError> {
        let nodes = spec.nodes.unwrap_or(3);
        let most = u8::try_from(nodes).unwrap_or(u8::MAX);
        let plan = Self {
            nodes,
            resp_port: spec.resp_port.unwrap_or(7001),
            quic_port: spec.quic_port.unwrap_or(9001),
            http_port: spec.http_port.unwrap_or(8001),
            replicas: spec.replicas.unwrap_or(3.min(most)),
            zones: spec.zones.unwrap_or(1),
        };
        Ok(plan)
    }

    /// Returns a copy of this stored plan, or a usage error if `spec` conflicts with it. For a resized cluster, `spec`
    /// may give the node and replica counts either as at creation or as they are now (in `roster`).
    pub(super) fn matching(&self, spec: &ClusterSpec, roster: &Roster, data: &Path) -> Result<Self, CliError> {
        let differs = |requested: Option<u16>, made: u16| requested.is_some_and(|requested| requested != made);
        let nodes = spec.nodes.filter(|nodes| usize::from(*nodes) != roster.nodes.len());
        let replicas = spec.replicas.filter(|replicas| *replicas != roster.replicas);
        let differences: Vec<String> = [
            ("--nodes", differs(nodes, self.nodes), self.nodes),
            ("--resp-port", differs(spec.resp_port, self.resp_port), self.resp_port),
            ("--quic-port", differs(spec.quic_port, self.quic_port), self.quic_port),
            ("--http-port", differs(spec.http_port, self.http_port), self.http_port),
            ("--replicas", differs(replicas.map(u16::from), self.replicas.into()), self.replicas.into()),
            ("--zones", differs(spec.zones, self.zones), self.zones),
        ]
        .into_iter()
        .filter(|(_, differs, _)| *differs)
        .map(|(flag, _, made)| format!("{flag} {made}"))
        .collect();
        if differences.is_empty() {
            return Ok(self.clone());
        }
        let (data, made) = (data.display(), differences.join(" "));
        Err(CliError::usage(format!(
            "the cluster in {data} was made with {made}: omit the flag, use another --data, or delete {data} and all of \
             its data. To resize the cluster, start it and use --add-node or --remove-node"
        )))
    }

    pub(super) fn check(&self) -> Result<(), CliError> {
        let refuse = |message: String| Err(CliError::usage(message));
        if self.nodes == 0 || self.nodes > NODES_MAX {
            return refuse(format!("--nodes {}: use 1 to {NODES_MAX}", self.nodes));
        }
        if self.replicas == 0 || self.replicas > 7 || u16::from(self.replicas) > self.nodes {
            return refuse(format!("--replicas {}: use 1 to {}", self.replicas, self.nodes.min(7)));
        }
        if self.zones == 0 || self.zones > self.nodes {
            return refuse(format!("--zones {}: use 1 to {}, the number of nodes", self.zones, self.nodes));
        }
        let ports = [("--resp-port", self.resp_port), ("--quic-port", self.quic_port), ("--http-port", self.http_port)];
        for (flag, port) in ports {
            if port == 0 || port.checked_add(self.nodes - 1).is_none() {
                let most = u16::MAX - (self.nodes - 1);
                return refuse(format!("{flag} {port}: with {} nodes use 1 to {most}", self.nodes));
            }
        }
        if self.resp_port.abs_diff(self.http_port) < self.nodes {
            let (resp, http, nodes) = (self.resp_port, self.http_port, self.nodes);
            return refuse(format!(
                "--resp-port {resp} and --http-port {http} overlap: {nodes} nodes need {nodes} ports of each"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_plans_are_refused() {
        let plan = Plan { nodes: 3, resp_port: 7001, quic_port: 9001, http_port: 8001, replicas: 3, zones: 1 };
        plan.check().expect("fine");
        for (wrong, expected) in [
            (Plan { replicas: 4, ..plan.clone() }, "--replicas 4: use 1 to 3"),
            (Plan { zones: 4, ..plan.clone() }, "--zones 4: use 1 to 3"),
            (Plan { nodes: 101, ..plan.clone() }, "--nodes 101: use 1 to 100"),
            (Plan { resp_port: 65_534, ..plan.clone() }, "--resp-port 65534: with 3 nodes use 1 to 65533"),
            (Plan { http_port: 7003, ..plan.clone() }, "overlap"),
        ] {
            let error = wrong.check().expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
