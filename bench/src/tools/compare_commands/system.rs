//! Loads one system and measures the CPU of its servers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, TryFutureExt, try_join_all};
use tidewater::data::id::mix64;
use tidewater::ring::slot::slot;
use tokio::time::{sleep, timeout};

use super::cases::{Call, Case};
use crate::cluster::{Cluster, Outcome};
use crate::each;
use crate::target::slots::{Map, Shared};
use crate::target::wire::Wire;
use crate::tools::redis_cluster::Redis;
use crate::tools::{pipeline, probe};

/// The number of masters in each of the two clusters.
pub(super) const MASTERS: u64 = 3;
const CONNECTIONS: usize = 64;
/// The time after the replicas have caught up during which the servers' deferred work still counts.
const SETTLE_FOR: Duration = Duration::from_secs(1);
/// The servers are idle once they have used less CPU than this in each of [`IDLE_SECONDS`] consecutive seconds.
/// The timers of the 15 processes alone take about half of it.
const IDLE_CPU_US: f64 = 250_000.0;
const IDLE_SECONDS: u32 = 3;
/// The longest wait for idle servers, for each started [`KEYS_PER_LOAD`] keys.
const MOST_SECONDS_UNTIL_IDLE: u64 = 30;
/// The most keys that are preloaded at once or read to warm the caches. It bounds the tool's memory and the replicas' lag.
const KEYS_PER_LOAD: u64 = 1_000_000;
const RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

pub(super) enum Servers {
    Tidewater(Box<Cluster>),
    /// Redis Cluster or Kvrocks.
    Redis(Redis),
    /// The RESP addresses of Tidewater nodes that this tool has not started, and does not measure.
    External(Vec<String>),
}

impl Servers {
    fn masters(&self) -> Vec<String> {
        match self {
            Self::Tidewater(cluster) => cluster.nodes.iter().map(|node| node.resp.clone()).collect(),
            Self::Redis(redis) => redis.addresses(),
            Self::External(addresses) => addresses.clone(),
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Self::Tidewater(cluster) => cluster.pids(),
            Self::Redis(redis) => redis.pids(),
            Self::External(_) => Vec::new(),
        }
    }

    async fn settle(&self) -> Outcome<()> {
        match self {
            Self::Tidewater(cluster) => cluster.until_level().await?,
            Self::Redis(redis) => redis.until_replicated().await?,
            Self::External(_) => return Ok(()),
        }
        sleep(SETTLE_FOR).await;
        Ok(())
    }
}

/// Sends `calls` on `count` connections, in pipelines of `depth` that each end with the command `then`. Fails at an error
/// reply or a missing key.
async fn send(address: &str, count: usize, calls: Vec<Call>, depth: u64, then: Option<&str>) -> Outcome<()> {
    let (batches, then) = (calls.chunks(depth as usize), then.map(pipeline::words));
    let mut wires = try_join_all((0..count.min(batches.len())).map(|_| Wire::open(address))).await?;
    each::deal(&mut wires, batches, async |wire, calls| {
        let reply = pipeline::send(wire, calls.iter().flat_map(|call| &call.commands).chain(&then), true).await?;
        reply.map(drop).map_err(|error| format!("{address}: {}: {error}", calls[0].commands[0][0]).into())
    })
    .await
}

/// Waits for the servers of `systems` to become idle, so that a case is not charged for the compaction that the previous
/// one has caused.
pub(super) async fn until_idle(systems: &[&mut System], keys: u64) -> Outcome<()> {
    let pids: Vec<u32> = systems.iter().flat_map(|system| system.servers.pids()).collect();
    let mut idle_seconds = 0;
    let seconds_max = MOST_SECONDS_UNTIL_IDLE * keys.div_ceil(KEYS_PER_LOAD);
    for _ in 0..seconds_max {
        let ((), used_us) = probe::cpu_us(&pids, sleep(Duration::from_secs(1)).map(Ok)).await?;
        idle_seconds = if used_us < IDLE_CPU_US { idle_seconds + 1 } else { 0 };
        if idle_seconds == IDLE_SECONDS {
            return Ok(());
        }
    }
    eprintln!("the servers are still busy after {seconds_max} s, so the next row includes earlier work");
    Ok(())
}

pub(super) struct System {
    servers: Servers,
    /// `None` for a system with one master.
    slots: Option<Arc<Map>>,
    /// The first key and the number of keys of each working set that has been preloaded.
    preloaded: Vec<(String, u64)>,
    runs: u64,
}

impl System {
    pub(super) async fn new(servers: Servers) -> Outcome<Self> {
        let slots = match servers.masters().len() {
            1 => None,
            _ => {
                let shared = Shared::open(&servers.masters(), !matches!(servers, Servers::Redis(_))).await?;
                Some(shared.newer(&mut 0).ok_or("the servers reported no slot map")?)
            }
        };
        Ok(Self { servers, slots, preloaded: Vec::new(), runs: 0 })
    }

    /// Sends each call to the master of its key. The masters share the connections equally.
    async fn load(&self, calls: impl Iterator<Item = Call>, depth: u64, then: Option<&str>) -> Outcome<()> {
        let masters = self.slots.as_ref().map_or_else(|| self.servers.masters(), |map| map.nodes.clone());
        let mut shares: Vec<Vec<Call>> = masters.iter().map(|_| Vec::new()).collect();
        for call in calls {
            let master = self.slots.as_ref().map_or(Some(0), |map| map.owner(slot(call.key.as_bytes())));
            shares[master.ok_or("a slot has no master")?].push(call);
        }
        let count = CONNECTIONS / shares.iter().filter(|share| !share.is_empty()).count().max(1);
        let loads = masters.iter().zip(shares).map(|(address, share)| send(address, count, share, depth, then));
        let ended = timeout(RUN_TIMEOUT, try_join_all(loads)).await;
        ended.map_err(|_| format!("a run did not end within {RUN_TIMEOUT:?}"))?.map(drop)
    }

    /// Creates the case's keys. Before a read, it also reads up to [`KEYS_PER_LOAD`] of them, which proves that they
    /// exist and warms the caches.
    pub(super) async fn prepare(&mut self, case: Case) -> Outcome<()> {
        let (keys, working_set) = (0..case.key_count(), (case.call(0, 0).key, case.key_count()));
        if !case.verb.has_keys_per_run() && !self.preloaded.contains(&working_set) {
            let loaded = self.preloaded.iter().filter(|(key, _)| *key == working_set.0).map(|(_, count)| *count).max();
            for first in (loaded.unwrap_or(0)..keys.end).step_by(KEYS_PER_LOAD as usize) {
                let missing = first..keys.end.min(first + KEYS_PER_LOAD);
                self.load(missing.filter_map(|number| case.preload(0, number)), case.preload_depth(), None).await?;
                self.servers.settle().await?;
            }
            self.preloaded.push(working_set);
        }
        if case.verb.is_read() {
            let step = keys.end.div_ceil(KEYS_PER_LOAD) as usize;
            self.load(keys.step_by(step).map(|number| case.call(0, number)), case.preload_depth(), None).await?;
        }
        Ok(())
    }

    /// Returns the server CPU per call in microseconds. The command `then` follows each call or pipeline.
    pub(super) async fn measure(&mut self, case: Case, requests: u64, then: Option<&str>) -> Outcome<f64> {
        self.runs += 1;
        let run = self.runs;
        let numbers = (0..requests).map(|at| mix64((run << 32) | at) % case.entries);
        if case.verb.consumes() {
            self.load((0..case.key_count()).filter_map(|number| case.setup(run, number)), 1, None).await?;
            self.load(numbers.clone().filter_map(|number| case.preload(run, number)), case.preload_depth(), None)
                .await?;
            self.servers.settle().await?;
        }
        let load = self.load(numbers.map(|number| case.call(run, number)), case.depth, then);
        let replicated = load.and_then(|()| self.servers.settle());
        Ok(probe::cpu_us(&self.servers.pids(), replicated).await?.1 / requests as f64)
    }
}
