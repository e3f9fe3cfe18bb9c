//! Node processes of this build that run on a copy of a sample store or backup.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tidewater::Client;

use crate::common::{Cluster, Output, PROGRAM, command, output_within, until_some};
use crate::compat::resp::Resp;

/// The time limit for any one step.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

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
        Self::configure(copy_of(sample), count, 2).await.restore_and_start("").await
    }

    /// Like [`Self::restore`], for a backup whose key is in the sample's file `key_file`.
    pub async fn restore_encrypted(sample: &str, key_file: &str) -> Self {
        let cluster = Self::configure(copy_of(sample), 3, 2).await;
        cluster.link(key_file);
        cluster.restore_and_start(&format!("--key-file {key_file}")).await
    }

    async fn restore_and_start(self, flags: &str) -> Self {
        self.link("backups");
        for number in 1..=self.nodes.local.plan.nodes {
            let line = format!("restore --config data/n{number}/node.toml --from backups --restore-id compat {flags}");
            self.cli(line.trim_end()).await;
        }
        self.start().await
    }

    /// Links a file or directory of the sample into the working directory of the subcommands.
    fn link(&self, name: &str) {
        std::os::unix::fs::symlink(self.folder.path().join(name), self.nodes.path().join(name)).unwrap();
    }

    /// Starts the only member of a cluster on its data directory `n1`.
    pub async fn open(sample: &str) -> Self {
        Self::open_replicas(sample, 1).await
    }

    /// Like [`Self::open`], with further top-level lines in the node's settings.
    pub async fn open_with(sample: &str, settings: &str) -> Self {
        let Self { nodes, folder } = Self::configure(copy_of(sample), 1, 1).await;
        Self { nodes: nodes.with("", settings), folder }.start().await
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

    pub async fn client(&self) -> Client {
        self.nodes.client().await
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
    run_in_copy_of(sample, "backup verify --restore --from backups --scratch .").await.expect(0);
}

/// Runs a subcommand that needs no cluster in a temporary copy of a sample.
pub async fn run_in_copy_of(sample: &str, line: &str) -> Output {
    let (folder, mut program) = (copy_of(sample), command(line.split(' ')));
    output_within(WAIT_MAX, program.current_dir(folder.path())).await
}

/// Returns a temporary copy of a directory in `tests/compat`.
pub fn copy_of(sample: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    crate::compat::store::copy(&Path::new(env!("REPOSITORY")).join("tests/compat").join(sample), folder.path());
    folder
}
