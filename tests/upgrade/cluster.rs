//! A cluster of four nodes, each of which runs either an old release or the current build.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tidewater::Client;
use tidewater::data::id::NodeId;
use tidewater::devcluster::process::Signal;
use tidewater::wire::status::NodeStatus;

use crate::common::{self, Cli, PROGRAM, until, until_some};
use crate::resp::Resp;

/// One more node than replicas, so that every key has a fallback node to store hints.
pub const NODES: [u16; 4] = [1, 2, 3, 4];
/// The time limit for any one step.
pub const WAIT_MAX: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Release {
    Old,
    New,
}

/// The cluster version and the store format of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    pub cluster: u64,
    pub format: u64,
}

pub struct Cluster {
    pub nodes: common::Cluster,
    running: BTreeMap<u16, Release>,
    old_cli: Cli,
    pub client: Client,
}

impl Cluster {
    /// Starts the first `members` nodes with the old release, whose path is in the environment variable `variable`.
    pub async fn start_old(variable: &str, members: usize) -> Self {
        let program: PathBuf = std::env::var_os(variable).expect("run this with `make test-upgrade`").into();
        let nodes = common::Cluster::make_portable("shop", NODES.len() as u16, members, &program).await;
        let mut nodes = nodes.with("layout", "partitions = 16");
        nodes.wait_max = WAIT_MAX;
        // The first release has no admin role.
        nodes.run("tls issue --dir data/tls --name admin --role admin").await.expect(0);
        let running: BTreeMap<_, _> = NODES[..members].iter().map(|node| (*node, Release::Old)).collect();
        for node in running.keys() {
            nodes.spawn(*node, &program).await;
        }
        let old_cli = Cli { program, seeds: nodes.local.addresses()[..members].to_vec(), ..nodes.cli() };
        let client = until_some("a node answers", WAIT_MAX, async || nodes.connect_as("data/tls").await.ok()).await;
        let cluster = Self { nodes, running, old_cli, client };
        cluster.until_settled().await;
        cluster
    }

    pub fn cli(&self, release: Release) -> Cli {
        match release {
            Release::Old => self.old_cli.clone(),
            Release::New => Cli { program: PROGRAM.into(), ..self.old_cli.clone() },
        }
    }

    /// Runs a command line, and requires this exit code. Returns the standard output and error.
    pub async fn expect(&self, release: Release, line: &str, code: i32) -> String {
        let output = self.cli(release).run(line).await;
        assert_eq!(output.code, code, "`{line}`: {output:#?}");
        output.out + &output.err
    }

    pub async fn resp(&self, node: u16) -> Resp {
        let connect = async || Resp::connect(&self.nodes.node(node).resp).await.ok();
        until_some(&format!("n{node} accepts a Redis client"), WAIT_MAX, connect).await
    }

    /// Starts a node without waiting for it.
    pub async fn spawn(&mut self, node: u16, release: Release) {
        assert!(self.nodes.node(node).pid().is_none(), "n{node} is running");
        self.running.insert(node, release);
        self.configure(node, release);
        self.nodes.spawn(node, &self.cli(release).program).await;
    }

    /// Gives a node the settings with which it runs a release.
    pub fn configure(&self, node: u16, release: Release) {
        // The steps wait for trimmed logs. The old releases trim this soon by default, and most lack the setting.
        let (config, short_log) = (&self.nodes.node(node).config, "feed.retain = '10s'\n");
        let settings = std::fs::read_to_string(config).expect("the node has settings").replace(short_log, "");
        let added = if release == Release::New { short_log } else { "" };
        std::fs::write(config, format!("{added}{settings}")).expect("written");
    }

    /// Starts a node, and waits until all nodes see each other and have delivered their hints.
    pub async fn start(&mut self, node: u16, release: Release) {
        self.spawn(node, release).await;
        self.until_settled().await;
    }

    /// Waits until all nodes see each other, hold no hints and run no full sync.
    pub async fn until_settled(&self) {
        for &node in self.running.keys() {
            let is_settled = |status: &NodeStatus| {
                let is_copying = status.unheard + status.sync.under_way > 0;
                status.hints == 0 && !is_copying && status.peers.iter().all(|peer| peer.up && peer.connected)
            };
            until_some(&format!("n{node} has settled"), WAIT_MAX, async || {
                self.try_status(node).await.filter(is_settled)
            })
            .await;
        }
    }

    /// Checks that a node has decoded every frame, then sends it a signal and waits for it to exit.
    pub async fn stop(&mut self, node: u16, signal: Signal) {
        self.check_frames(node).await;
        self.running.remove(&node).expect("it runs");
        self.nodes.local.signal(node, signal).expect("ours");
        self.nodes.until_gone(node).await;
    }

    pub async fn check_frames(&self, node: u16) {
        let counters = self.status(node).await.counters;
        for counter in ["frames_refused_total", "frames_broken_total", "messages_refused_total"] {
            assert_eq!(counters.get(counter).copied().unwrap_or(0), 0, "{counter} of n{node}");
        }
    }

    /// Returns the running nodes of one release.
    pub fn nodes_of(&self, release: Release) -> Vec<u16> {
        self.running.iter().filter(|(_, runs)| **runs == release).map(|(node, _)| *node).collect()
    }

    async fn try_status(&self, node: u16) -> Option<NodeStatus> {
        self.client.status(NodeId::from_name(&self.nodes.node(node).name)).await.ok()
    }

    pub async fn status(&self, node: u16) -> NodeStatus {
        until_some(&format!("n{node} reports its status"), WAIT_MAX, async || self.try_status(node).await).await
    }

    /// Returns the sum of a counter over some nodes.
    pub async fn total(&self, nodes: &[u16], counter: &str) -> u64 {
        let mut sum = 0;
        for &node in nodes {
            sum += self.status(node).await.counters.get(counter).copied().unwrap_or(0);
        }
        sum
    }

    /// Returns the store format that a node's data directory records.
    pub fn format(&self, node: u16) -> u64 {
        let marker = fs::read_to_string(self.nodes.node(node).store.join("tidewater.toml")).expect("it has started");
        marker.parse::<toml::Table>().expect("TOML")["format"].as_integer().expect("a number") as u64
    }

    /// Returns the versions to which the current build finalizes. One node must run that build.
    pub async fn newest_versions(&self) -> Versions {
        let node = self.nodes_of(Release::New)[0];
        let text = self.expect(Release::New, "--version", 0).await;
        // The text names the format after finalization last.
        let digits =
            text.rsplit_once("store format ").and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
        let format = digits.and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("no store format: {text}"));
        Versions { cluster: self.status(node).await.counters["cluster_version_max"], format }
    }

    /// Waits until every running node has these versions.
    pub async fn until_at(&self, versions: Versions) {
        for &node in self.running.keys() {
            let is_there = async || self.total(&[node], "cluster_version").await == versions.cluster;
            until(&format!("n{node} runs at version {}", versions.cluster), WAIT_MAX, is_there).await;
            assert_eq!(self.format(node), versions.format, "the store format of n{node}");
        }
    }
}
