//! Node processes of this build that run on a copy of a sample store or backup.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidewater::Client;
use tidewater::internal::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};

use crate::common::{Cli, Cluster, Output, PROGRAM, command, output_within, until_some};
use crate::compat::checks::{until_migrated, until_scrubbed_clean};
use crate::compat::resp::Resp;

/// The time limit for any one step.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

/// The cluster `compat`, with 8 partitions and new certificates. Dropping it kills the nodes.
pub struct SampleCluster {
    pub nodes: Cluster,
    /// The copy of the sample, which also holds the nodes' data directories.
    pub folder: TempDir,
    command_line: Cli,
    /// Keeps other test runs from using the addresses of a sample that has fixed ones.
    address_lock: Option<TcpListener>,
}

impl SampleCluster {
    /// Restores a backup of three nodes with N = 2, and starts the nodes.
    pub async fn restore(sample: &str) -> Self {
        Self::restore_members(sample, 3).await
    }

    /// Like [`Self::restore`], for a backup of `count` nodes.
    pub async fn restore_members(sample: &str, count: u16) -> Self {
        Self::configure(sample, count, 2).await.restore_and_start("").await
    }

    /// Like [`Self::restore`], for a backup whose key is in the sample's file `key_file`.
    pub async fn restore_encrypted(sample: &str, key_file: &str) -> Self {
        let cluster = Self::configure(sample, 3, 2).await;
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

    /// Starts `count` members, each of which owns every partition, on their data directories.
    pub async fn open_replicas(sample: &str, count: u8) -> Self {
        Self::configure(sample, count.into(), count).await.start().await
    }

    /// Configures `count` members for the sample's data directories, and starts none.
    pub async fn configure(sample: &str, count: u16, replicas: u8) -> Self {
        Self::configure_with_joiners(sample, count, 0, replicas).await
    }

    /// Like [`Self::configure`], with further nodes that the first layout does not list.
    pub async fn configure_with_joiners(sample: &str, members: u16, joiners: u16, replicas: u8) -> Self {
        let folder = copy_of(sample);
        let nodes = Cluster::make_portable("compat", members + joiners, members.into(), PROGRAM.as_ref()).await;
        // With `horizon = 0`, no member is ever fenced for its downtime.
        let nodes = nodes.with("", "horizon = '0s'").with("layout", &format!("replicas = {replicas}\npartitions = 8"));
        for node in nodes.local.nodes() {
            nodes.edit_settings(node.number, "'store'", &format!("{:?}", folder.path().join(&node.name)));
        }
        Self { command_line: nodes.cli(), nodes, folder, address_lock: None }
    }

    /// Keeps the log for an hour. With a short retention, a node could trim it before a slow test has resumed a feed cursor.
    pub fn with_long_log(self) -> Self {
        Self { nodes: self.nodes.with("", "feed.retain = '1h'"), ..self }
    }

    /// Gives node `n` the QUIC address `127.77.{network}.{n}:9001`. A sample with a changed layout needs the addresses in its
    /// cluster record, because the settings do not override those.
    pub async fn on_network(mut self, network: u8) -> Self {
        let lock = async || TcpListener::bind(format!("127.77.{network}.1:9001")).ok();
        self.address_lock = Some(until_some("no other test run uses the addresses", WAIT_MAX, lock).await);
        let nodes = self.nodes.local.nodes();
        self.command_line.seeds = nodes.iter().map(|node| format!("127.77.{network}.{}:9001", node.number)).collect();
        for config in nodes.iter().map(|node| &node.config) {
            let mut settings = fs::read_to_string(config).unwrap();
            for (node, address) in nodes.iter().zip(&self.command_line.seeds) {
                for name in ["quic", "quic.listen"] {
                    settings = settings.replace(&format!("{name} = '{}'", node.quic), &format!("{name} = '{address}'"));
                }
            }
            fs::write(config, settings).unwrap();
        }
        self
    }

    /// Starts all nodes together, and does not wait for them.
    pub async fn spawn(&mut self) {
        for number in 1..=self.nodes.local.plan.nodes {
            self.nodes.spawn(number, PROGRAM.as_ref()).await;
        }
    }

    /// Starts all nodes together, and waits until they are in sync.
    pub async fn start(mut self) -> Self {
        self.spawn().await;
        self.until_in_sync().await;
        self
    }

    pub async fn until_in_sync(&self) {
        self.connect().await;
        self.cli("status --wait in-sync --timeout 90s").await;
    }

    /// Runs a subcommand against the cluster, requires success, and returns the output.
    pub async fn cli(&self, line: &str) -> String {
        self.command_line.run(line).await.expect(0).out
    }

    /// Polls the JSON output of a subcommand until `condition` holds, and returns that output.
    pub async fn until_reported(&self, line: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let report = async || {
            let output = self.command_line.run(&format!("{line} --output json")).await;
            serde_json::from_str(&output.out).ok().filter(&condition)
        };
        until_some(&format!("`{line}` reports the expected state"), WAIT_MAX, report).await
    }

    /// Reads a file of the sample.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    /// Deletes the data directory of a stopped node.
    pub fn wipe(&self, number: u16) {
        fs::remove_dir_all(self.folder.path().join(format!("n{number}"))).unwrap();
    }

    pub async fn client(&self) -> Client {
        self.nodes.client().await
    }

    /// Returns a new connection to each node.
    pub async fn connect(&self) -> Vec<Resp> {
        let mut connections = Vec::new();
        for number in 1..=self.nodes.local.plan.nodes {
            connections.push(self.connect_to(number).await);
        }
        connections
    }

    pub async fn connect_to(&self, number: u16) -> Resp {
        until_some("the node answers", WAIT_MAX, async || Resp::connect(&self.nodes.node(number).resp).await.ok()).await
    }

    /// Waits until the nodes are in sync, and requires a clean scrub and the current version and format. Then ends the nodes
    /// before their folder is removed.
    pub async fn finish(self) {
        self.until_in_sync().await;
        until_scrubbed_clean(&self.command_line).await;
        for node in self.nodes.local.nodes() {
            until_migrated(&node.http, &self.folder.path().join(&node.name)).await;
        }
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

/// Returns the keys and values with this prefix that a node of a sample has stored, as the release wrote them.
pub fn stored(sample: &str, number: u16, space: Space, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let folder = copy_of(&format!("{sample}/n{number}"));
    let store = RocksStore::open(&DataFolder::store_in(folder.path()), RocksOptions::default()).unwrap();
    let mut pairs = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        pairs.push((key.to_vec(), value.to_vec()));
        true
    };
    store.scan(space, prefix, &[prefix, &[0xff; 16]].concat(), &mut visit).unwrap();
    pairs
}
