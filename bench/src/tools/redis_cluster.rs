//! Starts Redis Cluster or Kvrocks with three copies of the data, for the comparisons. Needs `redis-cli`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::probe::{TIMEOUT, command};
use crate::cluster::Outcome;
use crate::process::{Process, prepare};
use crate::wait;

pub(super) const PRIMARIES: usize = 3;
pub(super) const COPIES: usize = 3;
/// The settings of the Redis Cluster tutorial. In addition, replication starts at once instead of after five seconds.
pub(super) const SETTINGS: &str = "--cluster-enabled yes --cluster-node-timeout 5000 --appendonly yes --appendfsync everysec --repl-diskless-sync-delay 0";
const SLOTS: usize = 16_384;
/// First Redis port. The cluster bus uses ports 10,000 higher, which must stay below the ephemeral range (32,768).
const REDIS_PORT: u16 = 21_000;
const KVROCKS_PORT: u16 = 21_100;

/// Local Redis or Kvrocks servers, killed on drop.
pub(super) struct Redis {
    servers: Vec<Process>,
    /// The ports of the primaries. Those of the replicas follow them.
    primaries: Range<u16>,
    folder: TempDir,
}

impl Redis {
    pub(super) async fn start() -> Outcome<Self> {
        let mut redis = Self::new(REDIS_PORT..REDIS_PORT + PRIMARIES as u16)?;
        for port in redis.ports() {
            let started =
                redis.spawn(Command::new("redis-server").args(["--save", ""]).args(SETTINGS.split(' ')), port);
            started.map_err(|error| format!("{error}; it is in the package redis-server"))?;
        }
        form(&redis.ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect::<Vec<_>>()).await?;
        Ok(redis)
    }

    /// Starts a Kvrocks primary with two replicas, all with default settings.
    pub(super) async fn start_kvrocks(program: &Path) -> Outcome<Self> {
        let mut kvrocks = Self::new(KVROCKS_PORT..KVROCKS_PORT + 1)?;
        for port in kvrocks.ports() {
            // Kvrocks would share its port with another Kvrocks server instead of failing.
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| format!("port {port} for Kvrocks: {error}"))?;
            let (flags, ready) = match port {
                KVROCKS_PORT => (Vec::new(), "role:master"),
                _ => (vec!["--slaveof".to_owned(), format!("127.0.0.1 {KVROCKS_PORT}")], "master_link_status:up"),
            };
            kvrocks.spawn(Command::new(program).args(flags), port)?;
            let is_ready = || async { Ok(replication_info(port)?.contains(ready)) };
            let started = wait::until(&format!("Kvrocks did not start on port {port}"), TIMEOUT, 100, is_ready).await;
            let log = kvrocks.folder.path().join(format!("{port}/log"));
            started.map_err(|error| format!("{error}\n{}", fs::read_to_string(log).unwrap_or_default()))?;
        }
        Ok(kvrocks)
    }

    fn new(primaries: Range<u16>) -> Outcome<Self> {
        Ok(Self { servers: Vec::new(), primaries, folder: tempfile::tempdir()? })
    }

    fn ports(&self) -> Range<u16> {
        self.primaries.start..self.primaries.start + (self.primaries.len() * COPIES) as u16
    }

    fn spawn(&mut self, server: &mut Command, port: u16) -> Outcome<()> {
        let home = self.folder.path().join(port.to_string());
        fs::create_dir_all(&home)?;
        server.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(&home);
        Process::spawn(prepare(server, File::create(home.join("log"))?)?).map(|server| self.servers.push(server))
    }

    /// Returns the addresses of the primaries.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.primaries.clone().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Waits until the replicas have applied everything that their primaries hold.
    pub(super) async fn until_replicated(&self) -> Outcome<()> {
        for replica in self.ports().skip(self.primaries.len()) {
            let primary = u16::try_from(replication_field(replica, "master_port")?)?;
            let written = replication_field(primary, "master_repl_offset")?;
            let caught_up = || async { Ok(replication_field(replica, "slave_repl_offset")? >= written) };
            wait::until(&format!("the replica on port {replica} did not catch up"), TIMEOUT, 100, caught_up).await?;
        }
        Ok(())
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Process::id).collect()
    }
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

/// Repeats `attempt` until it succeeds or the time is up. The error then begins with `failure`.
pub(super) async fn retry<T>(failure: &str, attempt: impl AsyncFn() -> Outcome<T>) -> Outcome<T> {
    let ended = wait::retry(TIMEOUT, 100, || attempt()).await;
    ended.map_err(|error| format!("{failure} within {TIMEOUT:?}: {error}").into())
}

fn replication_field(port: u16, name: &str) -> Outcome<u64> {
    let info = replication_info(port)?;
    let number = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok());
    number.ok_or_else(|| format!("the server on port {port} reports no {name}").into())
}

fn replication_info(port: u16) -> Outcome<String> {
    let answer = Command::new("redis-cli").args(["-p", &port.to_string(), "info", "replication"]).output();
    let answer = answer.map_err(|error| format!("redis-cli: {error}; it is in the package redis-tools"))?;
    Ok(String::from_utf8_lossy(&answer.stdout).into_owned())
}
