//! `tidewater-bench soak`: checks that CPU, memory and disk follow the live data and not its history.
//!
//! The patterns take turns within each interval, so that the nodes' CPU time can be attributed to one pattern.
//! `docs/design/benchmark.md` describes the method.

mod load;
mod output;
mod patterns;
mod results;

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use tokio::time::timeout;

use self::load::Load;
use self::patterns::{Pattern, STEP_COMMANDS_MAX};
use self::results::{PatternCost, Results, Sample};
use super::{files, probe};
use crate::cluster::{Cluster, ClusterOptions, NODES, Outcome};
use crate::machine::{Meter, made};
use crate::report::State;
use crate::{block_on, median, stop_signal, unless};

const DURATION_MAX: Duration = Duration::from_secs(86_400);
const INTERVAL: Duration = Duration::from_secs(10);
/// A short run shortens its intervals to have this many.
const INTERVALS_MIN: u32 = 20;
/// The outage has intervals of the same length, so this multiple of the duration limits their number.
const OUTAGE_FACTOR_MAX: u32 = 100;
/// The run ends when the load is this far behind its schedule.
const LAG_MAX: Duration = Duration::from_secs(60);

/// Check that CPU per command, memory and disk stay constant while keys are emptied and refilled and nodes restart
#[derive(Parser)]
struct Options {
    /// Length of the run before the outage, at most a day; judging the plateau needs twice the nodes' `op_id_window` plus 6m
    #[arg(long, default_value = "40m", value_parser = time)]
    duration: Duration,
    /// Commands per second
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// How often the next node is killed and restarted; 0s for never
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = time)]
    restart_every: Duration,
    /// How long the load then continues with one node down; 0s for no outage [default: a quarter of --duration]
    #[arg(long, value_name = "DURATION", value_parser = time)]
    outage: Option<Duration>,
    /// Families (limiter, cache, queue, leaderboard, counter) or single patterns, such as cache-hash [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = pattern_name)]
    patterns: Vec<String>,
    /// First port of the local cluster
    #[arg(long, default_value_t = 17_000, value_parser = clap::value_parser!(u16).range(1_024..=65_000))]
    port: u16,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl Options {
    fn patterns(&self) -> Vec<Pattern> {
        let is_named = |pattern: &Pattern| self.patterns.iter().any(|word| pattern.is_named(word));
        Pattern::ALL.into_iter().filter(|pattern| self.patterns.is_empty() || is_named(pattern)).collect()
    }

    fn intervals(&self) -> u32 {
        (self.duration.div_duration_f64(INTERVAL) as u32).max(INTERVALS_MIN)
    }

    fn interval(&self) -> Duration {
        self.duration / self.intervals()
    }

    fn outage_intervals(&self) -> u32 {
        self.outage.map_or(self.intervals() / 4, |outage| outage.div_duration_f64(self.interval()).ceil() as u32)
    }

    /// The time that one pattern has in each interval.
    fn turn(&self) -> Duration {
        self.interval() / self.patterns().len() as u32
    }

    fn validate(&self) -> Result<(), String> {
        let turn = self.turn();
        if (turn.as_secs_f64() * f64::from(self.rate)).round() < STEP_COMMANDS_MAX as f64 {
            return Err(format!(
                "a pattern's turn of {turn:.1?} has fewer than {STEP_COMMANDS_MAX} commands: raise --rate or \
                 --duration, or choose fewer --patterns"
            ));
        }
        if self.outage.is_some_and(|outage| outage > self.duration * OUTAGE_FACTOR_MAX) {
            return Err(format!("--outage may be at most {OUTAGE_FACTOR_MAX} times --duration"));
        }
        if !self.restart_every.is_zero() && self.restart_every < turn {
            return Err(format!("--restart-every must be at least one pattern's turn, which is {turn:.1?}"));
        }
        Ok(())
    }

    /// Returns true if the restart that follows `done` earlier ones is due at `now`. The first comes after half a
    /// period, so that no restart falls on the edge of a window. No node restarts during the outage.
    fn is_restart_due(&self, done: u32, now: Duration) -> bool {
        let due = self.restart_every * done + self.restart_every / 2;
        !self.restart_every.is_zero() && (due..self.interval() * self.intervals()).contains(&now)
    }
}

fn time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| format!("{error}: use 30s, 20m, 2h ..."))?;
    if time <= DURATION_MAX { Ok(time) } else { Err("the maximum is one day".into()) }
}

fn pattern_name(word: &str) -> Result<String, String> {
    if Pattern::ALL.iter().any(|pattern| pattern.is_named(word)) {
        return Ok(word.to_owned());
    }
    Err(format!("the patterns are {}", Pattern::ALL.map(Pattern::name).join(", ")))
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    options.validate()?;
    let folder = files::create_folder(options.out.clone())?;
    let mut results = Results {
        made: made(&std::env::args().collect::<Vec<_>>()),
        rate: options.rate,
        interval_s: options.interval().as_secs_f64(),
        patterns: options.patterns().into_iter().map(Pattern::name).collect(),
        ..Results::default()
    };
    match block_on(unless(stop_signal(), run(&options, &mut results))) {
        Err(error) if results.samples.is_empty() => return Err(error),
        ended => results.cut_short = ended.err().map(|error| error.to_string()),
    }
    output::print_summary(&results);
    output::write(&results, &folder)?;
    println!("\nreport      {}", folder.join("report.html").display());
    if results.verdict().state == State::Kept { Ok(()) } else { Err("the soak run did not pass".into()) }
}

/// Adds each sample to `results` at once, so that a run that ends early keeps its measurements.
async fn run(options: &Options, results: &mut Results) -> Outcome<()> {
    let cluster = Cluster::start_as(ClusterOptions::three_nodes(options.port)).await?;
    results.op_id_window_s = cluster.op_id_window()?.as_secs_f64();
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let load = Load::start(&addresses, &options.patterns(), options.rate.into()).await?;
    eprintln!("{NODES} nodes, {} commands/s for {}", options.rate, humantime::format_duration(options.duration));
    if let Some(reason) = results.too_short(options.duration.as_secs_f64()) {
        eprintln!("warning: {reason}");
    }
    let mut soak = Soak { cluster, load, meter: Meter::default() };
    for number in 0..options.intervals() {
        let sample = soak.interval(options, options.interval() * number, results).await?;
        eprintln!("{}", output::progress(&sample, &results.patterns));
        results.samples.push(sample);
    }
    if options.outage_intervals() > 0 {
        soak.outage(options, results).await?;
    }
    soak.until_all_answer().await?;
    soak.cluster.until_level().await?;
    let live_data = soak.load.check().await.map_err(|error| format!("the live data could not be read: {error}"))?;
    if !live_data.differences.is_empty() {
        eprintln!("the nodes' logs and data are kept in {}", soak.cluster.keep().display());
    }
    results.live_data = Some(live_data);
    Ok(())
}

struct Soak {
    cluster: Cluster,
    load: Load,
    meter: Meter,
}

impl Soak {
    /// Gives each pattern one turn, in the interval that is scheduled to begin at `start`.
    async fn interval(&mut self, options: &Options, start: Duration, results: &mut Results) -> Outcome<Sample> {
        let mut sample = Sample { at_s: (start + options.interval()).as_secs_f64(), ..Sample::default() };
        let cpu_at_start = self.cpu_us();
        for (at, name) in results.patterns.iter().enumerate() {
            let (now, cpu_before) = (start + options.turn() * at as u32, self.cpu_us());
            if options.is_restart_due(results.restarts, now) {
                let node = results.restarts as usize % self.cluster.nodes.len();
                self.kill(node).await?;
                self.cluster.spawn(node)?;
                results.restarts += 1;
                sample.restarted.push(self.cluster.nodes[node].name.clone());
            }
            let allowed = (options.turn() + LAG_MAX).saturating_sub(self.load.lag());
            let turn = timeout(allowed, self.load.turn(at, now + options.turn()))
                .await
                .map_err(|_| format!("the load fell {LAG_MAX:?} behind, because the nodes cannot sustain --rate"))??;
            let cpu_us_per_command = (self.cpu_us() - cpu_before) / turn.commands.max(1) as f64;
            sample.patterns.push(PatternCost { cpu_us_per_command, step_p50_us: median(turn.latencies_us) });
            sample.commands += turn.commands;
            for (code, count) in turn.errors {
                sample.errors += count;
                *results.errors.entry(format!("{name} with {code}")).or_default() += count;
            }
        }
        sample.cpu_us_per_command = (self.cpu_us() - cpu_at_start) / sample.commands as f64;
        sample.memory_bytes = std::mem::take(&mut self.meter.memory_bytes);
        sample.lag_s = self.load.lag().as_secs_f64();
        let bytes = |is_wanted| self.cluster.nodes.iter().map(|node| probe::file_bytes(&node.store, is_wanted)).sum();
        (sample.disk_bytes, sample.table_bytes) = (bytes(|_| true), bytes(|kind| matches!(kind, "sst" | "blob")));
        Ok(sample)
    }

    /// Continues the load while one node is down, so that the others can collect no garbage.
    async fn outage(&mut self, options: &Options, results: &mut Results) -> Outcome<()> {
        let node = self.cluster.nodes.len() - 1;
        self.kill(node).await?;
        for number in options.intervals()..options.intervals() + options.outage_intervals() {
            let sample = self.interval(options, options.interval() * number, results).await?;
            eprintln!("{}  {} is down", output::progress(&sample, &results.patterns), self.cluster.nodes[node].name);
            results.outage.push(sample);
        }
        self.cluster.spawn(node)
    }

    fn cpu_us(&mut self) -> f64 {
        self.meter.look(&self.cluster.pids());
        self.meter.used_us() as f64
    }

    /// Kills a node once all are up. The load uses the other nodes until it answers again.
    async fn kill(&mut self, node: usize) -> Outcome<()> {
        self.until_all_answer().await?;
        self.load.disconnect(node);
        self.cluster.kill(node)
    }

    async fn until_all_answer(&self) -> Outcome<()> {
        for node in &self.cluster.nodes {
            probe::until_answered(node, "PING").await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidewater::data::id::NodeId;
    use tidewater::internal::node::io::ShardOptions;

    use super::*;

    #[test]
    fn the_default_run_is_long_enough_for_the_default_op_id_window() {
        let window = Duration::from_millis(ShardOptions::new(NodeId::from_name("n1")).op_id_window_ms);
        let results = Results { op_id_window_s: window.as_secs_f64(), ..Results::default() };
        assert_eq!(results.too_short(Options::parse_from(["soak"]).duration.as_secs_f64()), None);
    }
}
