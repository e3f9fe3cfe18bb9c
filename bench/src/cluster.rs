//! A local cluster of real node processes that the benchmark can kill, pause and restart.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidewater::internal::admin::ClusterStatus;
use tidewater::internal::cli::{config, connect};
use tidewater::internal::devcluster::process::ReadyFile;
use tidewater::internal::devcluster::{ClusterSpec, LocalCluster, LocalNode, Resizer};
use tidewater::wire::status::ScrubStatus;
use tidewater::{Client, ClientOptions};
use tokio::time::sleep;

use crate::network::{HOSTS, Namespace, Network, address};
use crate::process::{Process, prepare};
use crate::wait::retry;

pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub const NODES: u16 = 3;
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
const JOINER_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Parameters of a local cluster.
#[derive(Clone, Copy, Debug)]
pub struct ClusterOptions {
    pub nodes: u16,
    pub replicas: u8,
    /// The first of three ports per node.
    pub first_port: u16,
    /// Run each of three nodes in its own network namespace. This needs root and iproute2.
    pub apart: bool,
    /// Start the nodes with `allow_faults`, so that they accept fault injection commands.
    pub allow_faults: bool,
    /// Number of zones over which the nodes are spread.
    pub zones: u16,
}

impl ClusterOptions {
    pub(crate) fn three_nodes(first_port: u16) -> Self {
        Self { nodes: NODES, replicas: 3, first_port, apart: false, allow_faults: false, zones: 1 }
    }
}

/// A node's process and files. Dropping it kills the process, even if the cluster failed to start.
pub struct Node {
    pub name: String,
    /// `host:port` of the node's RESP listener.
    pub resp: String,
    config: PathBuf,
    pub store: PathBuf,
    log: PathBuf,
    namespace: Option<Namespace>,
    child: Option<Process>,
}

/// Running node processes and a client connected to them. Dropping it kills the nodes and deletes their data.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub client: Client,
    pub options: ClientOptions,
    program: PathBuf,
    /// The values of `--set` for every node.
    settings: Vec<String>,
    network: Option<Network>,
    folder: TempDir,
}

impl Cluster {
    /// Starts three nodes, each in its own network namespace if `apart` is set.
    pub async fn start(apart: bool) -> Outcome<Self> {
        Self::start_as(ClusterOptions { apart, ..ClusterOptions::three_nodes(17_000) }).await
    }

    pub async fn start_as(wanted: ClusterOptions) -> Outcome<Self> {
        Self::start_with(wanted, Vec::new()).await
    }

    /// Starts every node, now and later, with these values of `--set`.
    pub(crate) async fn start_with(wanted: ClusterOptions, settings: Vec<String>) -> Outcome<Self> {
        let ClusterOptions { nodes: count, first_port: first, apart, .. } = wanted;
        let program = std::env::current_exe()?.with_file_name("tidewater");
        if !program.exists() {
            return Err(format!("{} is missing: install or build it beside tidewater-bench", program.display()).into());
        }
        let folder = tempfile::tempdir()?;
        let data = folder.path().join("data");
        let wish = ClusterSpec {
            nodes: Some(count),
            replicas: Some(wanted.replicas),
            resp_port: Some(first),
            quic_port: Some(first),
            http_port: Some(first + count),
            zones: Some(wanted.zones),
            ..ClusterSpec::default()
        };
        let local = LocalCluster::open(&data, &wish, program.clone())?;
        local.check_overrides(&settings)?;
        let mut seeds = local.addresses();
        let identity = connect::identity(&local.tls_dir())?;
        let network = apart.then(Network::new).transpose()?;
        if let Some(network) = &network {
            network.connect_machine()?;
            seeds = (0..HOSTS.len()).map(|host| format!("{}:{}", address(host), first + host as u16)).collect();
            move_nodes(&local, &seeds)?;
        }
        let mut nodes = Vec::new();
        for (at, node) in local.nodes().iter().enumerate() {
            if wanted.allow_faults {
                allow_faults(node)?;
            }
            nodes.push(Node::new(node, network.as_ref().and_then(|network| network.hosts.get(at).cloned())));
        }
        // Dropping is harmless: `LocalCluster` stops only the nodes it started itself.
        drop(local);
        for node in &mut nodes {
            node.spawn(&program, &settings)?;
        }
        let options = ClientOptions::new(seeds, identity);
        let client = retry(Duration::from_secs(20), 100, || Client::connect(options.clone())).await;
        let client = client.map_err(|error| format!("{error}\n{}", nodes[0].last_words()))?;
        let cluster = Self { nodes, client, options, program, settings, network, folder };
        cluster.until_level().await?;
        // The resizer knows only the loopback addresses.
        if !apart {
            Resizer::open(&data)?.until_founded(Duration::from_secs(60)).await?;
            cluster.until_level().await?;
        }
        Ok(cluster)
    }

    /// Disables deletion of the logs and stores on drop, and returns their directory.
    pub fn keep(&mut self) -> PathBuf {
        self.folder.disable_cleanup(true);
        self.folder.path().to_owned()
    }

    /// The cluster's directory, as `tidewater dev --data` names it.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Returns the nodes' `op_id_window`, from the file, the environment and the `--set` values that they start with.
    pub fn op_id_window(&self) -> Outcome<Duration> {
        let environment: Vec<_> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        let loaded = config::load(&self.nodes[0].config, &environment, &self.settings)?;
        Ok(Duration::from_millis(loaded.config.op_id_window_ms))
    }

    /// Starts `count` nodes that accept fault commands, and waits until they are ready to join.
    pub async fn start_joiners(&mut self, count: usize) -> Outcome<()> {
        let first = self.nodes.len();
        let mut resizer = Resizer::open(&self.data())?;
        for _ in 0..count {
            let node = resizer.create_node()?;
            allow_faults(&node)?;
            self.nodes.push(Node::new(&node, None));
        }
        drop(resizer);
        (first..self.nodes.len()).try_for_each(|at| self.spawn(at))?;
        for node in &self.nodes[first..] {
            let ready = retry(JOINER_START_TIMEOUT, 20, || async { ReadyFile::read(&node.store).ok_or(()) }).await;
            ready.map_err(|()| node.failure("did not start"))?;
        }
        Ok(())
    }

    pub fn spawn(&mut self, at: usize) -> Outcome<()> {
        self.nodes[at].spawn(&self.program, &self.settings)
    }

    pub fn kill(&mut self, at: usize) -> Outcome<()> {
        self.nodes[at].child = None;
        Ok(())
    }

    /// Sends SIGTERM to a node and waits for it to exit. Returns false if the node had to be killed after 30 seconds.
    pub async fn stop_gently(&mut self, at: usize) -> Outcome<bool> {
        self.signal(at, libc::SIGTERM)?;
        let began = Instant::now();
        while let Some(child) = &mut self.nodes[at].child
            && child.0.try_wait()?.is_none()
        {
            if began.elapsed() > Duration::from_secs(30) {
                return self.kill(at).map(|()| false);
            }
            sleep(Duration::from_millis(20)).await;
        }
        self.nodes[at].child = None;
        Ok(true)
    }

    /// Process IDs of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.child.as_ref().map(Process::id)).collect()
    }

    pub fn signal(&self, at: usize, signal: libc::c_int) -> Outcome<()> {
        self.nodes[at].child.as_ref().ok_or("the node is not running")?.signal(signal)
    }

    pub fn set_link(&self, at: usize, state: &str) -> Outcome<()> {
        let network = self.network.as_ref().ok_or("the nodes have no links of their own")?;
        network.router.ip(&format!("link set dev {} {state}", HOSTS[at]))
    }

    pub async fn until_open(&self, at: usize) -> Outcome<()> {
        let node = &self.nodes[at];
        // Look up by name: the layout sorts differently (n10 before n2).
        let id = self.client.member(&node.name)?.id;
        let asker = self.client.within(Duration::from_millis(300));
        retry(CONVERGE_TIMEOUT, 20, || asker.status(id)).await.map(drop).map_err(|_| node.failure("does not answer"))
    }

    async fn status(&self) -> ClusterStatus {
        ClusterStatus::poll(&self.client, Duration::from_secs(1)).await
    }

    pub async fn until_level(&self) -> Outcome<()> {
        let in_sync = || async {
            let status = self.status().await;
            if status.is_in_sync() { Ok(()) } else { Err(status) }
        };
        let failure = format!("the replicas did not converge within {CONVERGE_TIMEOUT:?}");
        retry(CONVERGE_TIMEOUT, 50, in_sync).await.map_err(|status| format!("{failure}:\n{}", status.text()).into())
    }

    /// Returns the named counter of each node in layout order, with 0 for a node that does not reply.
    pub async fn counters(&self, name: &str) -> Vec<u64> {
        let statuses = self.status().await.nodes.into_iter().map(|(_, status)| status.ok());
        statuses.map(|status| status.and_then(|status| status.counters.get(name).copied()).unwrap_or(0)).collect()
    }

    pub async fn total(&self, name: &str) -> u64 {
        self.counters(name).await.iter().sum()
    }

    /// Runs a scrub on every node, waits for all to finish and returns the summed result.
    pub async fn scrub(&self) -> Outcome<ScrubStatus> {
        let (layout, _) = self.client.layout();
        for member in &layout.members {
            self.client.scrub(member.id).await?;
        }
        let finished = || async {
            let scrubs = self.status().await.nodes.into_iter().filter_map(|(_, status)| Some(status.ok()?.scrub));
            let scrubs: Vec<_> = scrubs.filter(|scrub| !scrub.running).collect();
            if scrubs.len() == self.nodes.len() { Ok(scrubs) } else { Err("the scrub did not finish in time") }
        };
        Ok(retry(CONVERGE_TIMEOUT, 200, finished).await?.iter().fold(ScrubStatus::default(), |sum, scrub| {
            ScrubStatus {
                partitions_done: sum.partitions_done + scrub.partitions_done,
                skipped: sum.skipped + scrub.skipped,
                rows: sum.rows + scrub.rows,
                findings: sum.findings + scrub.findings,
                ..sum
            }
        }))
    }
}

/// Gives each node its address in a private network, where RESP needs no password. QUIC uses the same port over UDP.
pub(crate) fn move_nodes(local: &LocalCluster, addresses: &[String]) -> io::Result<()> {
    for node in local.nodes() {
        let mut text = fs::read_to_string(&node.config)?.replace("[resp]\n", "[resp]\nopen = true\n");
        for (member, address) in local.nodes().iter().zip(addresses) {
            text = text.replace(&member.resp, address).replace(&member.quic, address);
        }
        fs::write(&node.config, text)?;
    }
    Ok(())
}

fn allow_faults(node: &LocalNode) -> io::Result<()> {
    fs::write(&node.config, format!("allow_faults = true\n{}", fs::read_to_string(&node.config)?))
}

impl Node {
    fn new(node: &LocalNode, namespace: Option<Namespace>) -> Self {
        let (config, store, log) = (node.config.clone(), node.store.clone(), node.log.clone());
        Self { name: node.name.clone(), resp: node.resp.clone(), config, store, log, namespace, child: None }
    }

    /// Starts the process, unless it is already running.
    fn spawn(&mut self, program: &Path, settings: &[String]) -> Outcome<()> {
        if let Some(child) = &mut self.child
            && child.0.try_wait()?.is_none()
        {
            return Ok(());
        }
        let mut command = Command::new(program);
        if let Some(namespace) = &self.namespace {
            namespace.contain(&mut command);
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        command.arg("node").arg("--config").arg(&self.config);
        command.args(settings.iter().map(|setting| format!("--set={setting}")));
        self.child = Some(Process::spawn(prepare(&mut command, log)?)?);
        Ok(())
    }

    /// Returns an error with the node's name, `what` and the end of its log.
    pub(crate) fn failure(&self, what: &str) -> Box<dyn Error + Send + Sync> {
        format!("{} {what}:\n{}", self.name, self.last_words()).into()
    }

    pub fn last_words(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}
