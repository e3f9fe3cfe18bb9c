//! Measures goodput under overload and the time to recover afterwards: `make bench-overload`.
//!
//! Each scenario first measures the cluster's capacity for quorum `SET`s with a moderate closed-loop load. Many
//! connections then send a light load, the overload, and the light load again. Latency counts from the time a command
//! was due to be sent, so a backlog in the client or in a socket is included.

use std::collections::VecDeque;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use redis_protocol::resp2::types::RangeFrame;
use tidewater::data::id::mix64;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::target::wire::{Wire, command};
use crate::{block_on, each, stop_signal, unless};

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;
/// Capacity is the best throughput of this many connections at these pipeline depths.
const CAPACITY_CONNECTIONS: usize = 45;
const CAPACITY_DEPTHS: [usize; 3] = [4, 16, 48];
/// An open-loop connection sends the commands that have become due in one write at this interval.
const TICK: Duration = Duration::from_millis(100);
/// The load before and after the overload, as a fraction of capacity.
const LIGHT_SHARE: f64 = 0.25;
const LIGHT_BEFORE: Duration = Duration::from_secs(2);
const LIGHT_AFTER: Duration = Duration::from_secs(6);
/// An open-loop reply counts as goodput only within the default request timeout.
const USEFUL_WITHIN: Duration = Duration::from_secs(2);
/// Latency is normal in a bucket if its 90th percentile is below twice that of the light load before the overload, or
/// below `NORMAL_MIN`.
const BUCKET: Duration = Duration::from_millis(250);
const NORMAL_MIN: Duration = Duration::from_millis(100);
/// Latency has recovered at the start of this many consecutive normal buckets.
const NORMAL_BUCKETS: u32 = 4;
/// How long to wait for outstanding replies at the end of a run.
const DRAIN: Duration = Duration::from_secs(3);

/// Goodput under overload, and the time until latency is normal again.
#[derive(Parser)]
struct Options {
    /// Run only this scenario
    #[arg(long)]
    only: Option<Scenario>,
    /// Connections during the overload, spread over all nodes
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Duration of the overload, in seconds
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(2..))]
    seconds: u16,
    /// The first of the ports to use
    #[arg(long, default_value_t = 17_000, value_parser = value_parser!(u16).range(1..65_000))]
    port: u16,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Scenario {
    /// Five nodes; the connections offer three times capacity without waiting for replies
    OpenLoop,
    /// Three nodes; each connection keeps 128 commands in flight
    ClosedLoop,
}

#[derive(Clone, Copy)]
enum Load {
    /// Commands per second over all connections.
    Rate(f64),
    /// Commands in flight per connection.
    Depth(usize),
}

/// One command. Times are relative to the start of the run.
struct Sample {
    due: Duration,
    /// The time of the reply, or the end of the run if there was none.
    answered: Duration,
    is_ok: bool,
}

impl Sample {
    fn latency(&self) -> Duration {
        self.answered.saturating_sub(self.due)
    }
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    rlimit::increase_nofile_limit(u64::from(options.connections) + 1_024)?;
    let all = async {
        for scenario in [Scenario::OpenLoop, Scenario::ClosedLoop] {
            if options.only.is_none_or(|only| only == scenario) {
                measure(scenario, &options).await?;
            }
        }
        Ok(())
    };
    block_on(unless(stop_signal(), all))
}

async fn measure(scenario: Scenario, options: &Options) -> Outcome<()> {
    let nodes = if scenario == Scenario::OpenLoop { 5 } else { 3 };
    let cluster = Cluster::start_as(ClusterOptions { nodes, ..ClusterOptions::three_nodes(options.port) }).await?;
    let duration = Duration::from_secs(options.seconds.into());
    let capacity = capacity(&cluster, duration / 3).await?;
    cluster.until_level().await?;
    let (overload, useful_within, shape) = match scenario {
        Scenario::OpenLoop => (Load::Rate(3.0 * capacity), USEFUL_WITHIN, "open loop at three times capacity"),
        Scenario::ClosedLoop => (Load::Depth(128), Duration::MAX, "128 SETs in flight on each"),
    };
    let (light, start, end) = (Load::Rate(LIGHT_SHARE * capacity), LIGHT_BEFORE, LIGHT_BEFORE + duration);
    let phases = [(start, light), (end, overload), (end + LIGHT_AFTER, light)];
    let samples = run(&cluster, options.connections.into(), &phases).await?;

    let during = || samples.iter().filter(|sample| (start..end).contains(&sample.answered));
    let per_second = |count: usize| count as f64 / duration.as_secs_f64();
    let goodput = per_second(during().filter(|sample| sample.is_ok && sample.latency() <= useful_within).count());
    let succeeded = || during().filter(|sample| sample.is_ok);
    let latency_ms = |percent| percentile(succeeded().map(Sample::latency), percent).as_millis();
    println!("{nodes} nodes, {} connections, {shape}, for {} s", options.connections, options.seconds);
    println!("  capacity   {capacity:8.0} /s");
    println!("  goodput    {goodput:8.0} /s  {:.0} % of capacity", 100.0 * goodput / capacity);
    println!(
        "  succeeded  {:8.0} /s  p50 {} ms, p99 {} ms",
        per_second(succeeded().count()),
        latency_ms(50),
        latency_ms(99)
    );
    println!("  errors     {:8.0} /s", per_second(during().filter(|sample| !sample.is_ok).count()));
    if let Load::Depth(depth) = overload {
        let drain = (depth * usize::from(options.connections)) as f64 / capacity;
        println!("  the commands in flight at the end are {drain:.2} s of work at capacity");
    }
    match recovery(&samples, end) {
        Some(took) => println!("  latency is normal {:.2} s after the overload", took.as_secs_f64()),
        None => println!("  latency is not normal within {} s after the overload", LIGHT_AFTER.as_secs()),
    }
    Ok(())
}

/// Returns the best throughput at a moderate load, in commands per second. Each depth is measured for `duration`.
async fn capacity(cluster: &Cluster, duration: Duration) -> Outcome<f64> {
    let warm_up = Duration::from_secs(1);
    let (mut best, end) = (0, warm_up + duration);
    for depth in CAPACITY_DEPTHS {
        let samples = run(cluster, CAPACITY_CONNECTIONS, &[(end, Load::Depth(depth))]).await?;
        best =
            best.max(samples.iter().filter(|sample| sample.is_ok && (warm_up..end).contains(&sample.answered)).count());
    }
    if best == 0 { Err("no SET succeeded".into()) } else { Ok(best as f64 / duration.as_secs_f64()) }
}

/// Returns how long after `end` latency became normal for a whole second. An error counts as infinitely slow.
fn recovery(samples: &[Sample], end: Duration) -> Option<Duration> {
    let p90 = |from: Duration, to: Duration| {
        let due = samples.iter().filter(|sample| (from..to).contains(&sample.due));
        percentile(due.map(|sample| if sample.is_ok { sample.latency() } else { Duration::MAX }), 90)
    };
    let normal = p90(Duration::ZERO, LIGHT_BEFORE / 4 * 3).saturating_mul(2).max(NORMAL_MIN);
    let buckets = LIGHT_AFTER.div_duration_f64(BUCKET) as u32;
    let is_normal = |bucket: u32| p90(end + BUCKET * bucket, end + BUCKET * (bucket + 1)) <= normal;
    (0..=buckets - NORMAL_BUCKETS)
        .find(|first| (*first..first + NORMAL_BUCKETS).all(is_normal))
        .map(|first| BUCKET * first)
}

fn percentile(latencies: impl Iterator<Item = Duration>, percent: usize) -> Duration {
    let mut latencies: Vec<Duration> = latencies.collect();
    let at = latencies.len() * percent / 100;
    if latencies.is_empty() { Duration::ZERO } else { *latencies.select_nth_unstable(at).1 }
}

/// Runs the `phases`, each given by its end time and its load, on connections spread over all nodes.
async fn run(cluster: &Cluster, count: usize, phases: &[(Duration, Load)]) -> Outcome<Vec<Sample>> {
    let mut connections = Vec::new();
    for (number, node) in (0..count as u64).zip(cluster.nodes.iter().cycle()) {
        // Stagger the connections' fractional commands. Dealing the ticks staggers their times.
        let (wire, owed) = (Wire::open(&node.resp).await?, (mix64(number) % 1_000) as f64 / 1_000.0);
        connections.push(Connection { wire, owed, random: number << 32, due: VecDeque::new(), samples: Vec::new() });
    }
    let (start, end) = (Instant::now(), phases.last().map_or(Duration::ZERO, |(end, _)| *end) + DRAIN);
    let ticks = (end.div_duration_f64(TICK) as usize + 1) * count;
    let load = each::deal(&mut connections, 0..ticks, async |connection, number| {
        let tick = TICK.mul_f64(number as f64 / count as f64);
        timeout_at(start + tick, connection.receive(start, phases)).await.unwrap_or(Ok(()))?;
        if let Some(Load::Rate(rate)) = load_at(phases, tick) {
            let owed = connection.owed + rate * TICK.as_secs_f64() / count as f64;
            connection.push(owed as usize, tick);
            connection.owed = owed.fract();
        }
        Ok(())
    });
    // All connections share one task, whose cooperative budget would cover only a part of them.
    unconstrained(load).await?;
    let unanswered = |due| Sample { due, answered: end, is_ok: false };
    let samples = |one: Connection| one.samples.into_iter().chain(one.due.into_iter().map(unanswered));
    Ok(connections.into_iter().flat_map(samples).collect())
}

fn load_at(phases: &[(Duration, Load)], time: Duration) -> Option<Load> {
    phases.iter().find(|(end, _)| time < *end).map(|(_, load)| *load)
}

struct Connection {
    wire: Wire,
    /// The fraction of a command that is left over from the last tick.
    owed: f64,
    random: u64,
    /// When each unanswered command was due, oldest first.
    due: VecDeque<Duration>,
    samples: Vec<Sample>,
}

impl Connection {
    /// Queues `count` `SET`s of random keys.
    fn push(&mut self, count: usize, due: Duration) {
        for _ in 0..count {
            self.random += 1;
            let key = format!("key:{:06}", mix64(self.random) % KEYS);
            command(self.wire.out(), &[b"SET", key.as_bytes(), &[b'v'; VALUE_BYTES]]);
            self.due.push_back(due);
        }
    }

    /// Records replies until the last one of the run. In a closed loop, a new command replaces each answered one.
    async fn receive(&mut self, start: Instant, phases: &[(Duration, Load)]) -> Outcome<()> {
        let mut now = start.elapsed();
        while load_at(phases, now).is_some() || !self.due.is_empty() {
            if let Some(Load::Depth(depth)) = load_at(phases, now) {
                self.push(depth.saturating_sub(self.due.len()), now);
            }
            let reply = self.wire.reply().await.map_err(|error| format!("the connection to a node failed: {error}"))?;
            now = start.elapsed();
            let due = self.due.pop_front().ok_or("a reply without a command")?;
            self.samples.push(Sample { due, answered: now, is_ok: matches!(reply, RangeFrame::SimpleString(_)) });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_the_start_of_the_first_second_without_slow_or_failed_commands() {
        let ms = Duration::from_millis;
        let sample = |due_ms, took_ms, is_ok| Sample { due: ms(due_ms), answered: ms(due_ms + took_ms), is_ok };
        let mut samples = vec![sample(100, 5, true), sample(10_100, 900, true), sample(12_000, 5, true)];
        assert_eq!(recovery(&samples, ms(10_000)), Some(ms(250)));
        samples.push(sample(11_100, 1, false));
        assert_eq!(recovery(&samples, ms(10_000)), Some(ms(1_250)));
        samples.extend((12..16).map(|second| sample(second * 1_000, 900, true)));
        samples.push(sample(15_900, 900, true));
        assert_eq!(recovery(&samples, ms(10_000)), None);
    }
}
