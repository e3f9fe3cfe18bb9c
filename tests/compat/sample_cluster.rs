//! Node processes of this build that run on a copy of a sample store or backup.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::common::{Cluster, PROGRAM, command, output_within, until_some};
use crate::resp::Resp;

/// The time limit for any one step.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The cluster `compat`, with 8 partitions and new certificates. Dropping it kills the nodes.
pub struct SampleCluster {
    nodes: Cluster,
    /// The copy of the sample, which also holds the nodes' data directories.
    pub folder: TempDir,
}

impl SampleCluster {
    /// Restores a backup of three nodes with N = 2, and starts the nodes.
    pub async fn restore(sample: &str) -> Self {
        Self::restore_members(sample, 3).await
    }

    /// Like [`Self::restore`], for a backup of `count` nodes.
    pub async fn restore_members(sample: &str, count: u16) -> Self {
        let cluster = Self::configure(copy_of(sample), count, 2).await;
        std::os::unix::fs::symlink(cluster.folder.path().join("backups"), cluster.nodes.path().join("backups"))
            .unwrap();
        for number in 1..=count {
            cluster.cli(&format!("restore --config data/n{number}/node.toml --from backups --restore-id compat")).await;
        }
        cluster.start().await
    }

    /// Starts the only member of a cluster on its data directory `n1`.
    pub async fn open(sample: &str) -> Self {
        Self::open_replicas(sample, 1).await
    }

    /// Starts `count` members, each of which owns every partition, on their data directories.
    pub async fn open_replicas(sample: &str, count: u8) -> Self {
        Self::configure(copy_of(sample), count.into(), count).await.start().await
    }

    async fn configure(folder: TempDir, count: u16, replicas: u8) -> Self {
        let nodes = Cluster::make_portable("compat", count, count.into(), PROGRAM.as_ref()).await;
        // With `horizon = 0`, no member is ever fenced for its downtime.
        let nodes = nodes.with("", "horizon = '0s'").with("layout", &format!("replicas = {replicas}\npartitions = 8"));
        for node in nodes.local.nodes() {
            nodes.edit_settings(node.number, "'store'", &format!("{:?}", folder.path().join(&node.name)));
        }
        Self { nodes, folder }
    }

    async fn start(mut self) -> Self {
        for number in 1..=self.nodes.local.plan.nodes {
            self.nodes.spawn(number, PROGRAM.as_ref()).await;
        }
        self.connect().await;
        self.cli("status --wait in-sync --timeout 90s").await;
        self
    }

    /// Runs a subcommand against the cluster, requires success, and returns the output.
    pub async fn cli(&self, line: &str) -> String {
        self.nodes.cli().run(line).await.expect(0).out
    }

    /// Returns a new connection to each node.
    pub async fn connect(&self) -> Vec<Resp> {
        let mut connections = Vec::new();
        for node in self.nodes.local.nodes() {
            connections
                .push(until_some("the node answers", WAIT_MAX, async || Resp::connect(&node.resp).await.ok()).await);
        }
        connections
    }

    /// Ends the nodes before their folder is removed.
    pub async fn kill(self) {
        drop(self.nodes);
    }
}

/// Checks every file's hash in a sample backup, and every row against the digests that the release recorded.
pub async fn verify_backup(sample: &str) {
    let (folder, mut verify) =
        (copy_of(sample), command("backup verify --restore --from backups --scratch .".split(' ')));
    output_within(WAIT_MAX, verify.current_dir(folder.path())).await.expect(0);
}

/// Returns a temporary copy of a directory in `tests/compat`.
pub fn copy_of(sample: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    crate::store::copy(&Path::new("tests/compat").join(sample), folder.path());
    folder
}
