//! `tidewater-bench compare-commands`: the server CPU of single commands on Tidewater and on Redis Cluster, when both
//! already hold a million keys of mixed types. `docs/benchmarking.md` describes the method.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use redis_protocol::resp2::types::RangeFrame;
use serde::Serialize;
use tidewater::data::id::mix64;
use tidewater::ring::slot::slot;

use super::redis_cluster::Redis;
use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::machine::Meter;
use crate::target::slots::Shared;
use crate::target::wire::{Wire, command};
use crate::{Arguments, median, stop_signal, unless};

const KEYS_PER_TYPE: u64 = 200_000;
const CACHED_KEYS: u64 = 30_000;
const VALUE_BYTES: usize = 100;
const CONNECTIONS_PER_MASTER: usize = 21;
const PIPELINE: usize = 16;
const MEASURE_FOR: Duration = Duration::from_secs(3);
/// The time after a run during which the servers' deferred work still counts.
const SETTLE_FOR: Duration = Duration::from_secs(1);
const TIDEWATER_PORT: u16 = 24_200;

#[derive(Clone, Copy, PartialEq)]
enum Verb {
    Set,
    Get,
    SetWithTtl,
    Increment,
    HashSet,
    SetAdd,
}

impl Verb {
    const WRITES: [Self; 5] = [Self::Set, Self::SetWithTtl, Self::Increment, Self::HashSet, Self::SetAdd];

    fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::SetWithTtl => "SET EX",
            Self::Increment => "INCR",
            Self::HashSet => "HSET",
            Self::SetAdd => "SADD",
        }
    }

    fn key(self, number: u64) -> String {
        let prefix = match self {
            Self::Set | Self::Get => "string",
            Self::SetWithTtl => "expiring",
            Self::Increment => "counter",
            Self::HashSet => "hash",
            Self::SetAdd => "set",
        };
        format!("{prefix}:{number}")
    }

    /// Appends the command for `key` to `out`. `random` chooses the value, and one of four fields or members.
    fn encode(self, key: &str, random: u64, out: &mut Vec<u8>) {
        let value: Vec<u8> = (0..).flat_map(|at| mix64(random ^ at).to_le_bytes()).take(VALUE_BYTES).collect();
        let (key, entry) = (key.as_bytes(), [b'a' + (random % 4) as u8]);
        match self {
            Self::Set => command(out, &[b"SET", key, &value]),
            Self::Get => command(out, &[b"GET", key]),
            Self::SetWithTtl => command(out, &[b"SET", key, &value, b"EX", b"86400"]),
            Self::Increment => command(out, &[b"INCR", key]),
            Self::HashSet => command(out, &[b"HSET", key, &entry, &value]),
            Self::SetAdd => command(out, &[b"SADD", key, &entry]),
        }
    }
}

#[derive(Clone, Copy)]
struct Case {
    verb: Verb,
    /// The number of commands that a connection sends before it reads their replies.
    depth: usize,
    keys: u64,
}

impl Case {
    fn all() -> Vec<Self> {
        use Verb::{Get, HashSet, Increment, Set, SetAdd, SetWithTtl};
        let single = [Set, Get, SetWithTtl, Increment, HashSet, SetAdd].map(|verb| (verb, 1));
        let shapes = single.into_iter().chain([Set, Get, Increment].map(|verb| (verb, PIPELINE)));
        let cases =
            shapes.flat_map(|(verb, depth)| [CACHED_KEYS, KEYS_PER_TYPE].map(|keys| Self { verb, depth, keys }));
        cases.chain([Self { verb: Increment, depth: PIPELINE, keys: 1 }]).collect()
    }

    fn name(self) -> String {
        let pipelined = if self.depth > 1 { format!(" by {}", self.depth) } else { String::new() };
        let keys = match self.keys {
            1 => "one key",
            CACHED_KEYS => "cached",
            _ => "uncached",
        };
        format!("{}{pipelined}, {keys}", self.verb.name())
    }
}

/// The servers of one system.
struct System<'a> {
    addresses: Vec<String>,
    pids: Vec<u32>,
    /// Set for Tidewater, whose replicas can still be catching up after a run.
    cluster: Option<&'a Cluster>,
}

impl System<'_> {
    /// Groups the first `count` keys of `verb` by the address of their master.
    async fn keys_by_master(&self, verb: Verb, count: u64) -> Outcome<Vec<(String, Vec<String>)>> {
        let shared = Shared::open(&self.addresses, self.cluster.is_some()).await?;
        let map = shared.newer(&mut 0).ok_or("the servers reported no slot map")?;
        let mut masters: Vec<_> = map.nodes.iter().map(|address| (address.clone(), Vec::new())).collect();
        for key in (0..count).map(|number| verb.key(number)) {
            masters[map.owner(slot(key.as_bytes())).ok_or("a slot has no master")?].1.push(key);
        }
        masters.retain(|(_, keys)| !keys.is_empty());
        Ok(masters)
    }

    async fn preload(&self) -> Outcome<()> {
        for verb in Verb::WRITES {
            let masters = self.keys_by_master(verb, KEYS_PER_TYPE).await?;
            let load = async |(address, keys): &(String, Vec<String>)| {
                let mut wire = Wire::open(address).await?;
                for (batch, keys) in (0..).zip(keys.chunks(100)) {
                    (0..).zip(keys).for_each(|(at, key)| verb.encode(key, mix64(batch << 8 | at), wire.out()));
                    exchange(&mut wire, keys.len()).await?;
                }
                Outcome::Ok(())
            };
            try_join_all(masters.iter().map(load)).await?;
        }
        self.settle().await
    }

    /// Returns the server CPU per command in microseconds. With `waits`, each batch of commands ends with `WAIT 1`.
    async fn measure(&self, case: Case, waits: bool, round: u64) -> Outcome<f64> {
        let masters = self.keys_by_master(case.verb, case.keys).await?;
        let mut connections = Vec::new();
        for (address, keys) in &masters {
            for _ in 0..CONNECTIONS_PER_MASTER {
                connections.push((Wire::open(address).await?, keys));
            }
        }
        let mut meter = Meter::default();
        meter.look(&self.pids);
        let until = Instant::now() + MEASURE_FOR;
        let drive = async |(number, (mut wire, keys)): (u64, (Wire, &Vec<String>))| {
            let (mut random, mut done) = (mix64(round << 32 | number), 0);
            while Instant::now() < until {
                for _ in 0..case.depth {
                    random = mix64(random.wrapping_add(1));
                    case.verb.encode(&keys[(random >> 32) as usize % keys.len()], random, wire.out());
                }
                if waits {
                    command(wire.out(), &[b"WAIT", b"1", b"0"]);
                }
                exchange(&mut wire, case.depth + usize::from(waits)).await?;
                done += case.depth;
            }
            Outcome::Ok(done)
        };
        let done: usize = try_join_all((0..).zip(connections).map(drive)).await?.into_iter().sum();
        self.settle().await?;
        meter.look(&self.pids);
        Ok(meter.used_us() as f64 / done as f64)
    }

    async fn settle(&self) -> Outcome<()> {
        if let Some(cluster) = self.cluster {
            cluster.until_level().await?;
        }
        tokio::time::sleep(SETTLE_FOR).await;
        Ok(())
    }
}

/// Sends the buffered commands and reads `count` replies. Fails at an error reply.
async fn exchange(wire: &mut Wire, count: usize) -> Outcome<()> {
    wire.send().await?;
    for _ in 0..count {
        if let RangeFrame::Error(text) = wire.reply().await? {
            return Err(format!("a server replied {}", wire.text(text)).into());
        }
    }
    Ok(())
}

/// The medians of one case over all rounds. A ratio is Tidewater's CPU divided by Redis's in the same round.
#[derive(Serialize)]
struct Row {
    case: String,
    tidewater_us: f64,
    redis_us: f64,
    ratio: f64,
    /// `None` for a read.
    ratio_with_wait: Option<f64>,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let what = "Compares the server CPU per command of Tidewater and Redis Cluster, on a million keys of mixed types.";
    let arguments = Arguments::parse(words, what, 3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(unless(stop_signal(), compare(&arguments)))
}

async fn compare(arguments: &Arguments) -> Outcome<()> {
    let cases: Vec<Case> = Case::all().into_iter().filter(|case| arguments.wants(&case.name())).collect();
    if cases.is_empty() {
        eprintln!("compare-commands: --only selects none of its cases");
        return Ok(());
    }
    let servers = Redis::start().await?;
    let options = ClusterOptions {
        nodes: 3,
        replicas: 3,
        first_port: TIDEWATER_PORT,
        apart: false,
        allow_faults: false,
        zones: 1,
    };
    let cluster = Cluster::start_as(options).await?;
    let addresses = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let tidewater = System { addresses, pids: cluster.pids(), cluster: Some(&cluster) };
    let redis = System { addresses: servers.addresses(), pids: servers.pids(), cluster: None };
    eprintln!("loading a million keys into each system");
    tidewater.preload().await?;
    redis.preload().await?;
    if !arguments.json {
        println!(
            "{:22} {:>13} {:>9} {:>6} {:>13}",
            "server CPU per command", "Tidewater us", "Redis us", "ratio", "with WAIT 1"
        );
    }
    let mut rows = Vec::new();
    for case in cases {
        let row = measure_case(&tidewater, &redis, case, arguments.rounds).await?;
        if !arguments.json {
            let with_wait = row.ratio_with_wait.map_or_else(String::new, |ratio| format!("{ratio:.2}"));
            println!(
                "{:22} {:>13.1} {:>9.1} {:>6.2} {with_wait:>13}",
                row.case, row.tidewater_us, row.redis_us, row.ratio
            );
        }
        rows.push(row);
    }
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    }
    Ok(())
}

async fn measure_case(tidewater: &System<'_>, redis: &System<'_>, case: Case, rounds: usize) -> Outcome<Row> {
    let (mut ours, mut theirs, mut theirs_waiting) = (Vec::new(), Vec::new(), Vec::new());
    // An unmeasured run replaces the previous case's keys in Tidewater's caches.
    tidewater.measure(Case { depth: PIPELINE, ..case }, false, rounds as u64).await?;
    for round in 0..rounds as u64 {
        ours.push(tidewater.measure(case, false, round).await?);
        theirs.push(redis.measure(case, false, round).await?);
        if case.verb != Verb::Get {
            theirs_waiting.push(redis.measure(case, true, round).await?);
        }
    }
    let ratio = |theirs: &[f64]| median(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect());
    Ok(Row {
        case: case.name(),
        ratio: ratio(&theirs),
        ratio_with_wait: (!theirs_waiting.is_empty()).then(|| ratio(&theirs_waiting)),
        tidewater_us: median(ours),
        redis_us: median(theirs),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_case_has_its_own_name_and_uses_preloaded_keys() {
        let cases = Case::all();
        assert_eq!(cases.iter().map(|case| case.name()).collect::<BTreeSet<_>>().len(), cases.len());
        for case in cases {
            assert!(case.keys <= KEYS_PER_TYPE && Verb::WRITES.iter().any(|write| write.key(0) == case.verb.key(0)));
        }
    }
}
