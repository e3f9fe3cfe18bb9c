//! A cluster of four nodes, each of which runs either an old release or the current build.

use std::path::PathBuf;
use std::time::Duration;

use tidewater::internal::devcluster::process::Signal;

use crate::checks::{format_of, until_migrated};
use crate::common::{self, Cli, PROGRAM, until, until_some};
use crate::resp::Resp;

/// One more node than replicas, so that every key has a fallback node to store hints.
pub const NODES: [u16; 4] = [1, 2, 3, 4];
/// The time limit for any one step.
pub const WAIT_MAX: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Release {
    /// Commit 20b9660, which has no lists, sorted sets, streams, scripts, policies or stored replies.
    Oldest,
    /// Commit acb5bda8.
    Latest,
}

impl Release {
    fn program(self) -> PathBuf {
        let variable = match self {
            Self::Oldest => "TIDEWATER_20B9660",
            Self::Latest => "TIDEWATER_ACB5BDA8",
        };
        std::env::var_os(variable).expect("run this with `make test-upgrade`").into()
    }

    /// Returns the store format of a new cluster of the release.
    pub fn format(self) -> i64 {
        match self {
            Self::Oldest => 6,
            Self::Latest => 12,
        }
    }
}

pub struct Cluster {
    pub nodes: common::Cluster,
    pub release: Release,
    old_cli: Cli,
}

impl Cluster {
    /// Starts a new cluster of the release, and waits until it is in sync.
    pub async fn start(release: Release) -> Self {
        let program = release.program();
        let nodes = common::Cluster::make_portable("shop", NODES.len() as u16, NODES.len(), &program).await;
        let mut nodes = nodes.with("layout", "partitions = 16");
        nodes.wait_max = WAIT_MAX;
        // The oldest release has no admin role.
        nodes.run("tls issue --dir data/tls --name admin --role admin").await.expect(0);
        let mut cluster = Self { old_cli: Cli { program, ..nodes.cli() }, nodes, release };
        cluster.start_old(&NODES).await;
        cluster.until_old_is_in_sync().await;
        cluster
    }

    /// Starts nodes with the old release, and waits until they accept Redis clients.
    pub async fn start_old(&mut self, nodes: &[u16]) {
        for &node in nodes {
            self.nodes.spawn(node, &self.old_cli.program).await;
        }
        for &node in nodes {
            self.resp(node).await;
        }
    }

    /// Starts nodes with the current build, and does not wait for them.
    pub async fn spawn_new(&mut self, nodes: &[u16]) {
        for &node in nodes {
            self.nodes.spawn(node, PROGRAM.as_ref()).await;
        }
    }

    /// Sends a signal to all these nodes at once, and waits until they have exited.
    pub async fn stop(&mut self, nodes: &[u16], signal: Signal) {
        for &node in nodes {
            self.nodes.local.signal(node, signal).expect("ours");
        }
        for &node in nodes {
            self.nodes.until_gone(node).await;
        }
    }

    /// Repeats a command line of the old release until it succeeds. A new cluster refuses some until it has its ID.
    pub async fn run_old(&self, line: &str) {
        until(&format!("`{line}` succeeds"), WAIT_MAX, async || self.old_cli.run(line).await.code == 0).await;
    }

    pub async fn until_old_is_in_sync(&self) {
        self.run_old("status --wait level --timeout 60s").await;
    }

    pub async fn until_new_is_in_sync(&self) {
        self.nodes.cli().run("status --wait in-sync --timeout 90s").await.expect(0);
    }

    /// Waits until these nodes serve at the cluster version of the current build, and requires its store format.
    pub async fn until_migrated(&self, nodes: &[u16]) {
        for node in nodes.iter().map(|node| self.nodes.node(*node)) {
            until_migrated(&node.http, &node.store).await;
        }
    }

    pub async fn resp(&self, node: u16) -> Resp {
        let connect = async || Resp::connect(&self.nodes.node(node).resp).await.ok();
        until_some(&format!("n{node} accepts a Redis client"), WAIT_MAX, connect).await
    }

    /// Returns the store format that a node's data directory records.
    pub fn format(&self, node: u16) -> i64 {
        format_of(&self.nodes.node(node).store)
    }
}
