//! Four node processes, each of which runs either an old release or the current build.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidewater::admin::{ClusterStatus, certificates};
use tidewater::data::id::NodeId;
use tidewater::wire::status::NodeStatus;
use tidewater::{Client, ClientOptions};
use tokio::process::{Child, Command};

use crate::resp::Resp;

/// One more node than replicas, so that every key has a fallback node to store hints.
pub const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];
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

/// Runs the command line of either release against the cluster.
#[derive(Clone)]
pub struct Cli {
    old_program: PathBuf,
    folder: PathBuf,
    addresses: Vec<String>,
}

impl Cli {
    fn command(&self, release: Release, line: &str) -> Command {
        let mut command = match release {
            Release::Old => Command::new(&self.old_program),
            Release::New => Command::new(env!("CARGO_BIN_EXE_tidewater")),
        };
        command.args(line.split(' ')).current_dir(&self.folder).stdin(Stdio::null()).kill_on_drop(true).env_clear();
        command.env("TIDEWATER_CONNECT", self.addresses.join(",")).env("TIDEWATER_TLS", "tls");
        command
    }

    /// Runs the words of `line` and waits for the program to exit.
    pub async fn run(&self, release: Release, line: &str) -> Output {
        let output = tokio::time::timeout(WAIT_MAX, self.command(release, line).output()).await;
        output.unwrap_or_else(|_| panic!("`{line}` did not exit")).expect("the program runs")
    }

    /// Like [`run`](Self::run), but requires this exit code. Returns the standard output and error.
    pub async fn expect(&self, release: Release, line: &str, code: i32) -> String {
        let output = self.run(release, line).await;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "`{line}`: {text}");
        text
    }
}

/// The cluster. Dropping it kills the nodes.
pub struct Cluster {
    running: BTreeMap<&'static str, (Release, Child)>,
    pub cli: Cli,
    pub client: Client,
    first_port: u16,
    folder: TempDir,
}

impl Cluster {
    /// Starts the first `members` nodes with the old release, whose path is in the environment variable `variable`.
    pub async fn start_old(variable: &str, members: usize) -> Self {
        let old_program = std::env::var_os(variable).expect("run this with `make test-upgrade`").into();
        let folder = tempfile::tempdir().expect("a folder");
        let first_port = free_ports();
        let seeds = NAMES[..members].iter().map(|name| addresses(first_port, name).0).collect();
        let cli = Cli { old_program, folder: folder.path().to_owned(), addresses: seeds };
        cli.expect(Release::Old, "tls init --dir tls --cluster shop", 0).await;
        cli.expect(Release::Old, "tls issue --dir tls --name client --role client", 0).await;
        // The first release has no admin role.
        cli.expect(Release::New, "tls issue --dir tls --name admin --role admin", 0).await;
        for name in NAMES {
            cli.expect(Release::Old, &format!("tls issue --dir tls --name {name} --role node"), 0).await;
        }
        let mut layout = "[layout]\npartitions = 16\n".to_owned();
        for name in &NAMES[..members] {
            let (own, http) = addresses(first_port, name);
            let _ = write!(
                layout,
                "[[layout.members]]\nname = '{name}'\nquic = '{own}'\nresp = '{own}'\nhttp = '{http}'\n"
            );
        }
        let mut running = BTreeMap::new();
        for name in NAMES.into_iter().take(members) {
            configure(&cli, first_port, name, &layout);
            running.insert(name, (Release::Old, spawn(&cli, name, Release::Old)));
        }
        let identity = certificates::identity(&folder.path().join("tls")).expect("just issued");
        let options = ClientOptions::new(cli.addresses.clone(), identity);
        let client = until("a node answers", async || Client::connect(options.clone()).await.ok()).await;
        Self { running, cli, client, first_port, folder }
    }

    /// Gives a node `join` instead of `[layout]`, from its next start on.
    pub fn configure_join(&self, name: &str) {
        let others: Vec<String> = NAMES.iter().filter(|other| **other != name).map(|name| self.address(name)).collect();
        configure(&self.cli, self.first_port, name, &format!("join = {others:?}\n"));
    }

    /// Returns the address at which a node serves QUIC and RESP.
    pub fn address(&self, name: &str) -> String {
        addresses(self.first_port, name).0
    }

    pub async fn resp(&self, name: &str) -> Resp {
        let address = self.address(name);
        until(&format!("{name} accepts a Redis client"), async || Resp::connect(&address).await.ok()).await
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, name: &'static str, release: Release) {
        let earlier = self.running.insert(name, (release, spawn(&self.cli, name, release)));
        assert!(earlier.is_none(), "{name} was running");
    }

    /// Starts a node, and waits until all nodes see each other and have delivered their hints.
    pub async fn start(&mut self, name: &'static str, release: Release) {
        self.spawn(name, release);
        self.until_settled().await;
    }

    /// Waits until all nodes see each other, hold no hints and run no full sync.
    pub async fn until_settled(&self) {
        for name in self.running.keys() {
            let is_settled = |status: &NodeStatus| {
                let is_copying = status.unheard + status.sync.under_way > 0;
                status.hints == 0 && !is_copying && status.peers.iter().all(|peer| peer.up && peer.connected)
            };
            until(&format!("{name} has settled"), async || self.try_status(name).await.filter(is_settled)).await;
        }
    }

    /// Waits until no replica lacks a write. The load must have stopped.
    pub async fn until_in_sync(&self) {
        let is_in_sync = async || ClusterStatus::poll(&self.client, Duration::from_secs(5)).await.is_in_sync();
        until("all replicas are in sync", async || is_in_sync().await.then_some(())).await;
    }

    /// Checks that a node has decoded every frame, then sends it a signal and waits for it to exit.
    pub async fn stop(&mut self, name: &str, signal: libc::c_int) {
        self.check_frames(name).await;
        let (_, mut child) = self.running.remove(name).expect("it runs");
        let pid = child.id().and_then(|pid| libc::pid_t::try_from(pid).ok()).expect("it has not been reaped");
        // SAFETY: kill takes two integers, and the process is an unreaped child of this one.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
        tokio::time::timeout(WAIT_MAX, child.wait()).await.expect("it exits").expect("it is a child");
    }

    pub async fn check_frames(&self, name: &str) {
        let counters = self.status(name).await.counters;
        for counter in ["frames_refused_total", "frames_broken_total", "messages_refused_total"] {
            assert_eq!(counters.get(counter).copied().unwrap_or(0), 0, "{counter} of {name}");
        }
    }

    /// Kills a node that may have exited already.
    pub async fn kill(&mut self, name: &str) {
        let (_, mut child) = self.running.remove(name).expect("it was started");
        child.kill().await.expect("it is a child");
    }

    /// Returns the running nodes of one release.
    pub fn names_of(&self, release: Release) -> Vec<&'static str> {
        self.running.iter().filter(|(_, (runs, _))| *runs == release).map(|(name, _)| *name).collect()
    }

    async fn try_status(&self, name: &str) -> Option<NodeStatus> {
        self.client.status(NodeId::from_name(name)).await.ok()
    }

    pub async fn status(&self, name: &str) -> NodeStatus {
        until(&format!("{name} reports its status"), async || self.try_status(name).await).await
    }

    /// Returns the sum of a counter over some nodes.
    pub async fn total(&self, names: &[&str], counter: &str) -> u64 {
        let mut sum = 0;
        for name in names {
            sum += self.status(name).await.counters.get(counter).copied().unwrap_or(0);
        }
        sum
    }

    /// Empties the data directory of a stopped node.
    pub fn wipe(&self, name: &str) {
        fs::remove_dir_all(self.folder.path().join(name)).expect("removed");
    }

    /// Returns the store format that a node's data directory records.
    pub fn format(&self, name: &str) -> u64 {
        let marker = fs::read_to_string(self.folder.path().join(name).join("tidewater.toml")).expect("it has started");
        marker.parse::<toml::Table>().expect("TOML")["format"].as_integer().expect("a number") as u64
    }

    /// Returns the versions to which the current build finalizes. One node must run that build.
    pub async fn newest_versions(&self) -> Versions {
        let name = self.names_of(Release::New)[0];
        let text = self.cli.expect(Release::New, "--version", 0).await;
        // The text names the format after finalization last.
        let digits =
            text.rsplit_once("store format ").and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
        let format = digits.and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("no store format: {text}"));
        Versions { cluster: self.status(name).await.counters["cluster_version_max"], format }
    }

    /// Waits until every running node has these versions.
    pub async fn until_at(&self, versions: Versions) {
        for name in self.running.keys() {
            let is_there = async || (self.total(&[name], "cluster_version").await == versions.cluster).then_some(());
            until(&format!("{name} runs at version {}", versions.cluster), is_there).await;
            assert_eq!(self.format(name), versions.format, "the store format of {name}");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for name in NAMES.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.folder.path().join(format!("{name}.log"))).unwrap_or_default();
            eprintln!("--- the log of {name}\n{log}");
        }
    }
}

/// Returns a node's address for QUIC and RESP, and its address for HTTP.
fn addresses(first_port: u16, name: &str) -> (String, String) {
    let port = first_port + NAMES.iter().position(|known| *known == name).expect("one of NAMES") as u16;
    (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + NAMES.len() as u16))
}

/// Writes a node's configuration. `membership` is its `[layout]` or its `join`.
fn configure(cli: &Cli, first_port: u16, name: &str, membership: &str) {
    let (own, http) = addresses(first_port, name);
    let config = format!(
        "cluster = 'shop'\nname = '{name}'\ndata = '{name}'\nthreads = 1\nexchange_interval = '200ms'\n\
         quic.listen = '{own}'\nresp.listen = '{own}'\nhttp.listen = '{http}'\n\
         tls = {{ authority = 'tls/ca.crt', certificate = 'tls/{name}.crt', key = 'tls/{name}.key' }}\n{membership}"
    );
    fs::write(cli.folder.join(format!("{name}.toml")), config).expect("written");
}

fn spawn(cli: &Cli, name: &str, release: Release) -> Child {
    let log = File::options().create(true).append(true).open(cli.folder.join(format!("{name}.log"))).expect("a log");
    cli.command(release, &format!("node --config {name}.toml"))
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .expect("it runs")
}

/// Polls until `attempt` returns a value. Panics with the description `goal` after [`WAIT_MAX`].
pub async fn until<T>(goal: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(began.elapsed() < WAIT_MAX, "condition not met after {WAIT_MAX:?}: {goal}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the first of enough consecutive ports that are free for TCP and UDP.
fn free_ports() -> u16 {
    // No two tests of this process try the same ports.
    static TRIED: AtomicU16 = AtomicU16::new(0);
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    let mut candidates =
        (0..400).map(|_| 26_000 + (std::process::id() as u16 % 400 + TRIED.fetch_add(1, Ordering::Relaxed)) % 400 * 10);
    candidates.find(|first| (*first..first + 2 * NAMES.len() as u16).all(is_free)).expect("free ports")
}
