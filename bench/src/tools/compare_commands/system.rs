//! Loads one system with `redis-benchmark` and measures the CPU of its servers.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::try_join_all;
use redis_protocol::resp2::types::RangeFrame;
use tidewater::data::id::mix64;
use tidewater::ring::slot::slot;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::cases::{Case, Verb, expand};
use super::kvrocks::Kvrocks;
use crate::cluster::{Cluster, Outcome};
use crate::machine::Meter;
use crate::target::slots::Shared;
use crate::target::wire::{Wire, command};
use crate::tools::redis_cluster::Redis;

/// The number of masters in each of the two clusters.
pub(super) const MASTERS: u64 = 3;
const CONNECTIONS: u64 = 64;
const PRELOAD_DEPTH: u64 = 100;
/// The time after the replicas have caught up during which the servers' deferred work still counts.
const SETTLE_FOR: Duration = Duration::from_secs(1);
const RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

pub(super) enum Servers {
    Tidewater(Box<Cluster>),
    Redis(Redis),
    Kvrocks(Kvrocks),
}

impl Servers {
    fn masters(&self) -> Vec<String> {
        match self {
            Self::Tidewater(cluster) => cluster.nodes.iter().map(|node| node.resp.clone()).collect(),
            Self::Redis(redis) => redis.addresses(),
            Self::Kvrocks(kvrocks) => vec![kvrocks.address()],
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Self::Tidewater(cluster) => cluster.pids(),
            Self::Redis(redis) => redis.pids(),
            Self::Kvrocks(kvrocks) => kvrocks.pids(),
        }
    }

    async fn settle(&self) -> Outcome<()> {
        match self {
            Self::Tidewater(cluster) => cluster.until_level().await?,
            Self::Redis(redis) => redis.until_replicated().await?,
            Self::Kvrocks(kvrocks) => kvrocks.until_replicated().await?,
        }
        sleep(SETTLE_FOR).await;
        Ok(())
    }

    /// Returns the CPU microseconds that all servers use for `work`, including its replication.
    async fn cpu_us(&self, work: impl Future<Output = Outcome<()>>) -> Outcome<f64> {
        let mut meter = Meter::default();
        meter.look(&self.pids());
        work.await?;
        self.settle().await?;
        meter.look(&self.pids());
        Ok(meter.used_us() as f64)
    }

    /// Runs `redis-benchmark`, which fails at the first error reply.
    async fn benchmark(&self, arguments: &str) -> Outcome<()> {
        let masters = self.masters();
        let (host, port) = masters[0].rsplit_once(':').ok_or("an address has no port")?;
        let cluster = if masters.len() > 1 { " --cluster" } else { "" };
        let words = format!("-h {host} -p {port}{cluster} -c {CONNECTIONS} --csv {arguments}");
        let mut program = Command::new("redis-benchmark");
        program.args(words.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
        let ended = timeout(RUN_TIMEOUT, program.output())
            .await
            .map_err(|_| format!("redis-benchmark {words} did not end within {RUN_TIMEOUT:?}"))??;
        if ended.status.success() {
            return Ok(());
        }
        Err(format!("redis-benchmark {words}: {}: {}", ended.status, String::from_utf8_lossy(&ended.stderr).trim())
            .into())
    }

    /// Finds the hash tag that `redis-benchmark` uses for each master, by letting it write a key on each.
    async fn tagged_masters(&self) -> Outcome<Vec<Master>> {
        let addresses = self.masters();
        if let [address] = &addresses[..] {
            return Ok(vec![Master { address: address.clone(), tag: "{tag}".into() }]);
        }
        self.benchmark("-n 2000 SET {tag} 1").await?;
        let mut tags = BTreeSet::new();
        for address in &addresses {
            let mut wire = Wire::open(address).await?;
            let RangeFrame::Array(keys) = wire.ask(&[b"KEYS", b"*"]).await? else {
                return Err(format!("{address} did not list its keys").into());
            };
            for key in keys {
                if let RangeFrame::BulkString(range) = key {
                    tags.insert(wire.text(range));
                }
            }
        }
        if tags.len() != addresses.len() {
            let count = tags.len();
            return Err(format!(
                "redis-benchmark used {count} hash tags instead of one per master, so its reads would miss the \
                 preloaded keys; use the redis-benchmark of Redis 7.0"
            )
            .into());
        }
        let shared = Shared::open(&addresses, matches!(self, Self::Tidewater(_))).await?;
        let map = shared.newer(&mut 0).ok_or("the servers reported no slot map")?;
        let master = |tag: String| {
            let owner = map.owner(slot(tag.as_bytes())).ok_or("a slot has no master")?;
            Outcome::Ok(Master { address: map.nodes[owner].clone(), tag })
        };
        tags.into_iter().map(master).collect()
    }
}

struct Master {
    address: String,
    tag: String,
}

impl Master {
    /// Sends `template` once for each of `numbers`, in pipelines of `depth` that each end with the command `then`.
    /// Fails at an error reply or a missing key.
    async fn send(&self, template: &str, numbers: Vec<u64>, depth: u64, then: Option<&str>) -> Outcome<()> {
        let mut wire = Wire::open(&self.address).await?;
        for numbers in numbers.chunks(depth as usize) {
            let commands = numbers.iter().map(|number| expand(template, &self.tag, *number));
            let commands: Vec<_> = commands.chain(then.map(String::from)).collect();
            for text in &commands {
                command(wire.out(), &text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            }
            wire.send().await?;
            for text in &commands {
                match wire.reply().await? {
                    RangeFrame::Error(error) => {
                        return Err(format!("{}: {text}: {}", self.address, wire.text(error)).into());
                    }
                    RangeFrame::Null => return Err(format!("{}: {text}: the key is missing", self.address).into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

pub(super) struct System {
    servers: Servers,
    masters: Vec<Master>,
    /// The commands and key counts that have been preloaded.
    preloaded: Vec<(Verb, u64)>,
    runs: u64,
}

impl System {
    pub(super) async fn new(servers: Servers) -> Outcome<Self> {
        Ok(Self { masters: servers.tagged_masters().await?, servers, preloaded: Vec::new(), runs: 0 })
    }

    /// A single master gets as many keys as all masters of a cluster together.
    fn keys_per_master(&self, case: Case) -> u64 {
        case.keys * MASTERS / self.masters.len() as u64
    }

    /// Creates the case's keys. Before a `GET`, it also reads them, which proves that they exist and warms the caches.
    pub(super) async fn prepare(&mut self, case: Case) -> Outcome<()> {
        let keys = self.keys_per_master(case);
        let write = case.verb.preload().filter(|verb| !self.preloaded.contains(&(*verb, keys)));
        self.preloaded.extend(write.map(|verb| (verb, keys)));
        for verb in write.into_iter().chain((case.verb == Verb::Get).then_some(Verb::Get)) {
            let template = verb.template(0);
            let sweeps =
                self.masters.iter().map(|master| master.send(&template, (0..keys).collect(), PRELOAD_DEPTH, None));
            try_join_all(sweeps).await?;
            if verb != Verb::Get {
                self.servers.settle().await?;
            }
        }
        Ok(())
    }

    /// Returns the server CPU per command in microseconds.
    pub(super) async fn measure(&mut self, case: Case, requests: u64) -> Outcome<f64> {
        self.runs += 1;
        let (keys, template) = (self.keys_per_master(case), case.verb.template(self.runs));
        let arguments = format!("-r {keys} -n {requests} -P {} {template}", case.depth);
        Ok(self.servers.cpu_us(self.servers.benchmark(&arguments)).await? / requests as f64)
    }

    /// Like [`Self::measure`], but with `WAIT 1` after each command or pipeline, which `redis-benchmark` cannot send.
    pub(super) async fn measure_with_wait(&mut self, case: Case, requests: u64) -> Outcome<f64> {
        self.runs += 1;
        let (run, keys, template) = (self.runs, self.keys_per_master(case), case.verb.template(self.runs));
        let connections = (0..CONNECTIONS).zip(self.masters.iter().cycle()).map(|(first, master)| {
            let numbers = (first..requests).step_by(CONNECTIONS as usize).map(|at| mix64((run << 32) | at) % keys);
            master.send(&template, numbers.collect(), case.depth, Some("WAIT 1 0"))
        });
        Ok(self.servers.cpu_us(async { try_join_all(connections).await.map(drop) }).await? / requests as f64)
    }
}
