//! Node processes of this build that run on a copy of a sample store or backup.

use std::fmt::Write as _;
use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::resp::Resp;

/// The time limit for any one step.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The cluster `compat`, with 8 partitions and new certificates. Dropping it kills the nodes.
pub struct SampleCluster {
    nodes: Vec<Child>,
    names: &'static [&'static str],
    /// The address at which each node serves QUIC and RESP.
    addresses: Vec<String>,
    pub folder: TempDir,
}

impl SampleCluster {
    /// Restores a backup of three nodes with N = 2, and starts the nodes.
    pub async fn restore(sample: &str) -> Self {
        let cluster = Self::configure(copy_of(sample), &["n1", "n2", "n3"], 2).await;
        for name in cluster.names {
            let line = format!("restore --config {name}.toml --from backups --restore-id compat");
            run(cluster.folder.path(), &line).await;
        }
        cluster.start().await
    }

    /// Starts the only member of a cluster on its data directory `n1`.
    pub async fn open(sample: &str) -> Self {
        Self::configure(copy_of(sample), &["n1"], 1).await.start().await
    }

    /// Issues the certificates, and writes each node's configuration with free loopback ports.
    async fn configure(folder: TempDir, names: &'static [&'static str], replicas: u8) -> Self {
        run(folder.path(), "tls init --dir tls --cluster compat").await;
        run(folder.path(), "tls issue --dir tls --name client --role client").await;
        let addresses: Vec<_> = names.iter().map(|_| (free_address(), free_address())).collect();
        let mut layout = format!("[layout]\nreplicas = {replicas}\npartitions = 8\n");
        for (name, (own, http)) in names.iter().zip(&addresses) {
            let _ = write!(
                layout,
                "[[layout.members]]\nname = '{name}'\nquic = '{own}'\nresp = '{own}'\nhttp = '{http}'\n"
            );
        }
        for (name, (own, http)) in names.iter().zip(&addresses) {
            run(folder.path(), &format!("tls issue --dir tls --name {name} --role node")).await;
            // With `horizon = 0`, no member is ever fenced for its downtime.
            let config = format!(
                "cluster = 'compat'\nname = '{name}'\ndata = '{name}'\nthreads = 1\nexchange_interval = '200ms'\n\
                 horizon = '0s'\nquic.listen = '{own}'\nresp.listen = '{own}'\nhttp.listen = '{http}'\n\
                 tls = {{ authority = 'tls/ca.crt', certificate = 'tls/{name}.crt', key = 'tls/{name}.key' }}\n{layout}"
            );
            fs::write(folder.path().join(format!("{name}.toml")), config).unwrap();
        }
        Self { nodes: Vec::new(), names, addresses: addresses.into_iter().map(|(own, _)| own).collect(), folder }
    }

    async fn start(mut self) -> Self {
        for name in self.names {
            let mut node = command(self.folder.path(), &format!("node --config {name}.toml --set log.filter=error"));
            self.nodes.push(node.stdout(Stdio::null()).spawn().expect("the program runs"));
        }
        self.connect().await;
        self.cli("status --wait in-sync --timeout 90s").await;
        self
    }

    /// Runs a subcommand against the cluster, requires success, and returns the output.
    pub async fn cli(&self, line: &str) -> String {
        run(self.folder.path(), &format!("{line} --tls-dir tls --connect {}", self.addresses.join(","))).await
    }

    /// Returns a new connection to each node.
    pub async fn connect(&self) -> Vec<Resp> {
        let (began, mut connections) = (Instant::now(), Vec::new());
        while let Some(address) = self.addresses.get(connections.len()) {
            match Resp::connect(address).await {
                Ok(resp) => connections.push(resp),
                Err(error) => {
                    assert!(began.elapsed() < WAIT_MAX, "no node answers at {address}: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        connections
    }

    /// Ends the nodes before their folder is removed.
    pub async fn kill(mut self) {
        for node in &mut self.nodes {
            node.kill().await.expect("it is a child");
        }
    }
}

/// Checks every file's hash in a sample backup, and every row against the digests that the release recorded.
pub async fn verify_backup(sample: &str) {
    run(copy_of(sample).path(), "backup verify --restore --from backups --scratch .").await;
}

/// Returns a temporary copy of a directory in `tests/compat`.
pub fn copy_of(sample: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    crate::store::copy(&Path::new("tests/compat").join(sample), folder.path());
    folder
}

/// Returns an address that is free for TCP and UDP, and that no other test of this process gets.
fn free_address() -> String {
    static TRIED: AtomicU16 = AtomicU16::new(0);
    // The ports lie below the ephemeral range, so that no outgoing connection takes one before its node has started.
    let first = 30_000 + std::process::id() as u16 % 50 * 40;
    let mut addresses = (0..700).map(|_| format!("127.0.0.1:{}", first + TRIED.fetch_add(1, Ordering::Relaxed)));
    addresses.find(|at| TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()).expect("a free port")
}

fn command(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidewater"));
    command.args(line.split(' ')).current_dir(folder).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs the words of `line`, requires success, and returns the output.
async fn run(folder: &Path, line: &str) -> String {
    let output = tokio::time::timeout(WAIT_MAX, command(folder, line).output()).await;
    let output = output.unwrap_or_else(|_| panic!("`{line}` did not exit")).expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "`{line}`: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}
