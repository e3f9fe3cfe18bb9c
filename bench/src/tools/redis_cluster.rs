//! Starts a local Redis Cluster with three copies of the data, for the comparisons. Needs `redis-server` and `redis-cli`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::cluster::Outcome;
use crate::process::{Process, prepare};
use crate::target::wire::Wire;

pub(super) const PRIMARIES: usize = 3;
pub(super) const COPIES: usize = 3;
/// The settings of the Redis Cluster tutorial. In addition, replication starts at once instead of after five seconds.
pub(super) const SETTINGS: &str = "--cluster-enabled yes --cluster-node-timeout 5000 --appendonly yes --appendfsync everysec --repl-diskless-sync-delay 0";
const SLOTS: usize = 16_384;
/// First Redis port. The cluster bus uses ports 10,000 higher, which must stay below the ephemeral range (32,768).
const REDIS_PORT: u16 = 21_000;
/// Time allowed for the servers to start or to catch up.
const WITHIN: Duration = Duration::from_secs(60);

/// A local Redis Cluster, killed on drop.
pub(super) struct Redis {
    servers: Vec<Process>,
    _folder: TempDir,
}

impl Redis {
    pub(super) async fn start() -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let mut redis = Self { servers: Vec::new(), _folder: folder };
        for port in ports() {
            let home = redis._folder.path().join(port.to_string());
            fs::create_dir_all(&home)?;
            let mut server = Command::new("redis-server");
            server.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
            server.args(SETTINGS.split(' ')).arg("--dir").arg(&home);
            let server = Process::spawn(prepare(&mut server, File::create(home.join("log"))?)?);
            redis.servers.push(server.map_err(|error| format!("{error}; it is in the package redis-server"))?);
        }
        form(&ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect::<Vec<_>>()).await?;
        Ok(redis)
    }

    /// Returns the addresses of the primaries.
    pub(super) fn addresses(&self) -> Vec<String> {
        ports().take(PRIMARIES).map(|port| format!("127.0.0.1:{port}")).collect()
    }

    pub(super) async fn until_replicated(&self) -> Outcome<()> {
        until_replicated(ports().skip(PRIMARIES)).await
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Process::id).collect()
    }
}

fn ports() -> impl Iterator<Item = u16> {
    (0..PRIMARIES * COPIES).map(|at| REDIS_PORT + at as u16)
}

/// Joins empty servers into a cluster. The first [`PRIMARIES`] are the primaries, and server `n` replicates primary
/// `n % PRIMARIES`. `redis-cli --cluster create` would choose the replicas' places by itself.
pub(super) async fn form(servers: &[SocketAddr]) -> Outcome<()> {
    for (at, server) in servers.iter().enumerate() {
        retry("Redis did not start", async || command(server, "PING").await).await?;
        command(server, &format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1)).await?;
        if at < PRIMARIES {
            let slots = (at * SLOTS / PRIMARIES..(at + 1) * SLOTS / PRIMARIES).map(|slot| slot.to_string());
            command(server, &format!("CLUSTER ADDSLOTS {}", slots.collect::<Vec<_>>().join(" "))).await?;
        }
        for other in &servers[..at] {
            command(server, &format!("CLUSTER MEET {} {}", other.ip(), other.port())).await?;
        }
    }
    for (at, server) in servers.iter().enumerate().skip(PRIMARIES) {
        let replicate = format!("CLUSTER REPLICATE {}", command(&servers[at % PRIMARIES], "CLUSTER MYID").await?);
        retry("a Redis replica did not find its primary", async || command(server, &replicate).await).await?;
    }
    retry("Redis did not form a cluster", async || check_whole(servers).await).await
}

/// Succeeds if all servers are up and agree on the primaries, and every replica is linked to its primary.
pub(super) async fn check_whole(servers: &[SocketAddr]) -> Outcome<()> {
    let mut views = BTreeSet::new();
    for server in servers {
        let nodes = command(server, "CLUSTER NODES").await?;
        let primaries = nodes.lines().filter(|line| line.contains("master"));
        views.insert(primaries.filter_map(|line| line.split(' ').next()).map(String::from).collect::<BTreeSet<_>>());
        let is_whole = nodes.matches("slave").count() == servers.len() - PRIMARIES
            && !nodes.contains("fail")
            && command(server, "CLUSTER INFO").await?.contains("cluster_state:ok")
            && !command(server, "INFO replication").await?.contains("master_link_status:down");
        if !is_whole || views.len() > 1 {
            return Err(format!("{server} does not see a whole cluster").into());
        }
    }
    Ok(())
}

/// Sends the words of `line` on a new connection.
pub(super) async fn command(server: &SocketAddr, line: &str) -> Outcome<String> {
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    let reply = async { Outcome::Ok(Wire::open(&server.to_string()).await?.ask_text(&words).await??) };
    let reply = timeout(WITHIN, reply).await.unwrap_or_else(|_| Err("no answer".into()));
    reply.map_err(|error| format!("{server}: {error}").into())
}

/// Repeats `attempt` until it succeeds or the time is up. The error then begins with `failure`.
pub(super) async fn retry<T>(failure: &str, mut attempt: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if began.elapsed() > WITHIN => {
                return Err(format!("{failure} within {WITHIN:?}: {error}").into());
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Waits until the Redis or Kvrocks replicas on these ports have applied everything that their primaries hold.
pub(super) async fn until_replicated(replicas: impl Iterator<Item = u16>) -> Outcome<()> {
    for replica in replicas {
        let primary = u16::try_from(replication_field(replica, "master_port")?)?;
        let written = replication_field(primary, "master_repl_offset")?;
        let what = format!("the replica on port {replica} has caught up");
        until(&what, || Ok(replication_field(replica, "slave_repl_offset")? >= written)).await?;
    }
    Ok(())
}

fn replication_field(port: u16, name: &str) -> Outcome<u64> {
    let info = ask(port, &["info", "replication"])?;
    let number = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok());
    number.ok_or_else(|| format!("the server on port {port} reports no {name}").into())
}

pub(super) fn ask(port: u16, words: &[&str]) -> Outcome<String> {
    let answer = Command::new("redis-cli")
        .args(["-p", &port.to_string()])
        .args(words)
        .output()
        .map_err(|error| format!("redis-cli: {error}; it is in the package redis-tools"))?;
    Ok(String::from_utf8_lossy(&answer.stdout).into_owned())
}

pub(super) async fn until(what: &str, mut done: impl FnMut() -> Outcome<bool>) -> Outcome<()> {
    let began = Instant::now();
    while !done()? {
        if began.elapsed() > WITHIN {
            return Err(format!("timed out after {} s waiting until {what}", WITHIN.as_secs()).into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
