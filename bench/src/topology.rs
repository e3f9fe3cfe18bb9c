//! The zones of a cluster: the links between them, faults that name them, and the clients that live in them.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use tidewater::ring::layout::Member;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::faults::schedule::{Action, Effect, Fault, Schedule};

/// The nodes that a client can reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sides {
    /// By zone or node if the run has --regions or a network partition, and otherwise none
    #[default]
    Auto,
    /// Each client uses the nodes of one zone
    Zone,
    /// Each client uses one node
    Node,
    /// Every client reaches every node, even across a partition
    None,
}

/// A zone or a node. Its clients use only its nodes, and are therefore cut off with them.
#[derive(Clone, Debug)]
pub(crate) struct Home {
    pub name: String,
    pub nodes: Vec<Member>,
    /// Homes that every fault treats alike have the same side.
    pub side: usize,
}

impl Home {
    pub fn node_names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Fails unless one of this home's nodes accepts a connection at the RESP address that the layout gives it.
    pub async fn check_resp_is_reachable(&self, wait_max: Duration) -> Result<(), String> {
        let mut failures = Vec::new();
        for node in &self.nodes {
            match timeout(wait_max, TcpStream::connect(node.resp.as_str())).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => failures.push(format!("{}: {error}", node.resp)),
                Err(_) => failures.push(format!("{} does not answer", node.resp)),
            }
        }
        Err(format!(
            "the clients of {} must be cut off with it, but cannot reach the RESP address in the cluster's layout ({}); \
             run the benchmark where they can, or let every client use every node with --sides none",
            self.name,
            failures.join("; ")
        ))
    }

    /// Returns the places of this home's nodes among the lists of nodes that a fault names.
    fn roles(&self, fault: &Fault) -> BTreeSet<Option<usize>> {
        let mut action = fault.action.clone();
        let lists = action.node_lists();
        self.nodes.iter().map(|node| lists.iter().position(|list| list.contains(&node.name))).collect()
    }
}

/// The members of a cluster. It is empty if the layout is unknown.
#[derive(Default)]
pub(crate) struct Topology(pub Vec<Member>);

impl Topology {
    fn group(&self, name: fn(&Member) -> &String) -> Vec<Home> {
        // Shorter names come first, so that n2 precedes n10.
        let names: BTreeSet<_> = self.0.iter().map(name).map(|name| (name.len(), name)).collect();
        let nodes = |home| self.0.iter().filter(|member| name(member) == home).cloned().collect();
        names.into_iter().map(|(_, home)| Home { name: home.clone(), nodes: nodes(home), side: 0 }).collect()
    }

    pub fn zones(&self) -> Vec<Home> {
        self.group(|member| &member.zone)
    }

    /// Replaces each zone's name in the faults with its nodes. A node's name wins over a zone of the same name.
    pub fn expand(&self, schedule: &mut Schedule) -> Result<(), String> {
        let mut zones = self.zones();
        zones.retain(|zone| self.0.iter().all(|member| member.name != zone.name));
        let expand = |name: String| zones.iter().find(|zone| zone.name == name).map_or(vec![name], Home::node_names);
        let resizes = schedule.resizes();
        for fault in &mut schedule.faults {
            let written = fault.action.clone();
            for list in fault.action.node_lists() {
                *list = std::mem::take(list).into_iter().flat_map(expand).collect();
            }
            if fault.action == written {
                continue;
            }
            if resizes {
                return Err(format!(
                    "'{}': name the nodes, because this scenario changes the zones' members",
                    fault.text
                ));
            }
            let mut named = BTreeSet::new();
            if let Some(node) = fault.nodes().find(|node| !named.insert(*node)) {
                return Err(format!("'{}' names {node} twice", fault.text));
            }
        }
        Ok(())
    }

    /// Returns the homes of the clients. `schedule` must be expanded.
    pub fn homes(&self, sides: Sides, has_regions: bool, schedule: &Schedule) -> Result<Vec<Home>, String> {
        let is_cut = |fault: &&Fault| {
            matches!(fault.action, Action::Network { effect: Effect::Cut, .. } | Action::OneWay { .. })
        };
        let cuts = || schedule.faults.iter().filter(is_cut);
        let splits_a_zone = cuts().any(|cut| self.zones().iter().any(|zone| zone.roles(cut).len() > 1));
        let mut homes = match sides {
            Sides::None => Vec::new(),
            Sides::Auto if schedule.resizes() || !has_regions && cuts().next().is_none() => Vec::new(),
            _ if schedule.resizes() => return Err("--sides needs a fixed layout, but the scenario changes it".into()),
            _ if self.0.is_empty() => return Err("--sides needs a Tidewater layout: give --quic and --tls-dir".into()),
            Sides::Zone if splits_a_zone => return Err("--sides zone: a fault splits a zone; use --sides node".into()),
            Sides::Zone | Sides::Auto if !splits_a_zone => self.zones(),
            _ => self.group(|member| &member.name),
        };
        let roles = |home: &Home| schedule.faults.iter().map(|fault| home.roles(fault)).collect::<Vec<_>>();
        let all: Vec<_> = homes.iter().map(roles).collect();
        for (home, own) in homes.iter_mut().zip(&all) {
            home.side = all.iter().take_while(|other| *other != own).count();
        }
        Ok(homes)
    }
}

/// The link between any two nodes of different zones, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Link {
    pub delay: Duration,
    pub bits_per_s: Option<u64>,
}

#[cfg(test)]
mod tests {
    use tidewater::data::id::NodeId;

    use super::*;
    use crate::faults::schedule::parse;

    /// Returns each home of six nodes in three zones, with its side.
    fn homes(sides: Sides, has_regions: bool, faults: &str) -> Result<String, String> {
        let member = |at: usize| {
            let (name, zone, (quic, resp, http)) =
                (format!("n{}", at + 1), format!("z{}", at % 3 + 1), Default::default());
            Member { id: NodeId::from_name(&name), name, zone, weight: 1, quic, resp, http }
        };
        let (topology, mut schedule) = (Topology((0..6).map(member).collect()), parse(faults).unwrap());
        topology.expand(&mut schedule)?;
        let homes = topology.homes(sides, has_regions, &schedule)?;
        Ok(homes.iter().map(|home| format!("{}:{}", home.name, home.side)).collect::<Vec<_>>().join(" "))
    }

    #[tokio::test]
    async fn a_home_needs_one_reachable_resp_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap().to_string();
        let member = |resp: &str| {
            let (name, zone, quic, http) = Default::default();
            Member { id: NodeId::from_name("n1"), name, zone, weight: 1, quic, resp: resp.to_owned(), http }
        };
        let mut home = Home { name: "z1".into(), nodes: vec![member("portless")], side: 0 };
        let error = home.check_resp_is_reachable(Duration::from_secs(60)).await.unwrap_err();
        assert!(["clients of z1", "portless", "--sides none"].iter().all(|part| error.contains(part)), "{error}");
        home.nodes.push(member(&open));
        assert_eq!(home.check_resp_is_reachable(Duration::from_secs(60)).await, Ok(()));
    }

    #[test]
    fn no_home_spans_a_partition_and_homes_with_the_same_faults_share_a_side() {
        for (has_regions, faults, expected) in [
            (false, "at 1s kill n1", ""),
            (true, "at 1s kill z2", "z1:0 z2:1 z3:0"),
            (false, "at 1s partition z1 | z2,z3", "z1:0 z2:1 z3:1"),
            (true, "at 1s partition n1 | n4,z2,z3", "n1:0 n2:1 n3:1 n4:1 n5:1 n6:1"),
            (true, "at 1s partition n1 | n2\nat 2s add n7", ""),
        ] {
            assert_eq!(homes(Sides::Auto, has_regions, faults).as_deref(), Ok(expected), "{faults}");
        }
        for (faults, expected) in [
            ("at 1s partition z1 | n4", "n4 twice"),
            ("at 1s cut n1 -> z2", "splits a zone"),
            ("at 1s add n7", "fixed layout"),
            ("at 1s add n7\nat 9s kill z1", "name the nodes"),
        ] {
            assert!(homes(Sides::Zone, true, faults).unwrap_err().contains(expected), "{faults}");
        }
    }
}
