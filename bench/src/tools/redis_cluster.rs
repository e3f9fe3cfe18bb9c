//! Starts a local Redis Cluster with three copies of the data, for the comparisons. Needs `redis-server` and `redis-cli`.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::time::sleep;

use crate::cluster::Outcome;

const PRIMARIES: usize = 3;
const COPIES: usize = 3;
/// First Redis port. The cluster bus uses ports 10,000 higher, which must stay below the ephemeral range (32,768).
const REDIS_PORT: u16 = 21_000;
/// Time allowed for the servers to start or to catch up.
const WITHIN: Duration = Duration::from_secs(30);

/// A local Redis Cluster, killed on drop.
pub(super) struct Redis {
    servers: Vec<Child>,
    _folder: TempDir,
}

impl Redis {
    pub(super) async fn start() -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let mut redis = Self { servers: Vec::new(), _folder: folder };
        for port in ports() {
            let home = redis._folder.path().join(port.to_string());
            fs::create_dir_all(&home)?;
            let log = File::create(home.join("log"))?;
            let words = format!(
                "--bind 127.0.0.1 --port {port} --cluster-enabled yes --cluster-node-timeout 5000 --appendonly yes --appendfsync everysec"
            );
            let server = Command::new("redis-server")
                .args(words.split(' '))
                // Start replication at once instead of after five seconds.
                .args(["--save", "", "--repl-diskless-sync-delay", "0"])
                .arg("--dir")
                .arg(&home)
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .map_err(|error| format!("redis-server: {error}; it is in the package redis-server"))?;
            redis.servers.push(server);
        }
        for port in ports() {
            let what = format!("the Redis server on port {port} answers");
            until(&what, || Ok(ask(port, &["ping"])?.trim() == "PONG")).await?;
        }
        let mut create = vec!["--cluster".to_string(), "create".to_string()];
        create.extend(ports().map(|port| format!("127.0.0.1:{port}")));
        create.extend(["--cluster-replicas", &(COPIES - 1).to_string(), "--cluster-yes"].map(str::to_owned));
        let made = Command::new("redis-cli").args(&create).stdin(Stdio::null()).output()?;
        if !made.status.success() {
            return Err(format!("redis-cli --cluster create: {}", String::from_utf8_lossy(&made.stdout)).into());
        }
        for port in ports() {
            until(&format!("the Redis server on port {port} sees a whole cluster"), || {
                let replication = ask(port, &["info", "replication"])?;
                let linked = match replication.contains("role:master") {
                    true => replication.contains(&format!("connected_slaves:{}", COPIES - 1)),
                    false => replication.contains("master_link_status:up"),
                };
                Ok(linked && ask(port, &["cluster", "info"])?.contains("cluster_state:ok"))
            })
            .await?;
        }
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
        self.servers.iter().map(Child::id).collect()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

fn ports() -> impl Iterator<Item = u16> {
    (0..PRIMARIES * COPIES).map(|at| REDIS_PORT + at as u16)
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
