//! `tidewater-bench compare-cassandra`: the CPU, peak rate, latency, memory and recovery of Tidewater and Cassandra.
//! `docs/design/benchmark.md` describes the method.

mod contender;
mod output;
mod restart;
mod results;
mod turn;
mod usage;
mod warm_up;
mod workload;

use std::cell::RefCell;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, value_parser};

use self::contender::Contender;
use self::results::{NAMES, Results, Rounds, medians};
use self::turn::Turn;
use self::workload::{Keys, Requests, Workload};
use super::cassandra::{Cassandra, Tuning};
use super::client::Client;
use super::deployment::Deployment;
use super::store::Store;
use super::testbed::Testbed;
use super::{duration, missing_for};
use crate::cluster::Outcome;
use crate::machine::made;
use crate::network::HOSTS;
use crate::report::table::Table;
use crate::tools::files;
use crate::{block_on, stop_signal, unless};

const STORES: [Store; 2] = [Store::Tidewater, Store::Cassandra];

/// Compare the CPU, peak rate, p99, memory and recovery of Tidewater and Cassandra at quorum (needs root, CASSANDRA_HOME
/// and the Cargo feature `cassandra`)
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// YCSB A, B and C, increments, and conditional inserts at Tidewater's default level and at its serial one
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', default_value = "a,b,c,counter,insert,serial-insert")]
    workloads: Vec<Workload>,
    /// Turns of each store for each workload, both at the peak and at the equal rate
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Length of a turn, from 1s to 10m
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// Requests per second in the paced turns; a workload gets at most half of the slower store's peak
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(10..=1_000_000))]
    rate: u32,
    /// Strings and counters in each store
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Writes that the restarted node misses
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    missed_writes: u32,
    /// Each node's memory: Tidewater's `memory` and Cassandra's heap
    #[arg(long, value_name = "MIB", default_value_t = 2_048, value_parser = value_parser!(u32).range(512..=31_744))]
    memory_mib: u32,
    /// Interval between both stores' background fsyncs, from 1ms to 10s; Tidewater's own default is 10ms, and Cassandra's 10s
    #[arg(long, default_value = "10s", value_parser = fsync_interval)]
    fsync_interval: Duration,
    /// The longest wait for Cassandra's JIT compilers to become idle
    #[arg(long, default_value = "40m", value_parser = humantime::parse_duration)]
    warm_up_max: Duration,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

fn fsync_interval(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| format!("{error}: use 10ms, 1s ..."))?;
    if (1..=10_000).contains(&time.as_millis()) { Ok(time) } else { Err("use 1ms to 10s".into()) }
}

impl Options {
    fn tidewater_settings(&self) -> [String; 2] {
        [format!("memory={}MiB", self.memory_mib), format!("fsync_interval={}ms", self.fsync_interval.as_millis())]
    }

    fn tuning(&self) -> Tuning {
        Tuning { heap_mib: self.memory_mib, fsync_interval: Some(self.fsync_interval) }
    }

    /// Starts and fills the store at this position of [`STORES`].
    async fn start(&self, at: usize, testbed: &mut Testbed) -> Outcome<Contender> {
        eprintln!("starting {}, and writing {} keys", NAMES[at], self.keys);
        let deployment = match STORES[at] {
            Store::Cassandra => Deployment::Cassandra(Cassandra::start(testbed, self.tuning()).await?),
            _ => Deployment::tidewater(testbed, HOSTS.len(), &self.tidewater_settings()).await?,
        };
        testbed.supervise(deployment.until_healthy()).await?;
        let servers = at * HOSTS.len()..(at + 1) * HOSTS.len();
        let contender = Contender {
            name: NAMES[at],
            deployment,
            pids: servers.clone().filter_map(|server| testbed.pid(server)).collect(),
            servers,
            client: Client::routed(STORES[at]).await?,
            requests: RefCell::new(Requests::new(self.keys)),
            increments: RefCell::default(),
        };
        testbed.supervise(contender.fill(Keys::Strings, self.keys)).await?;
        Ok(contender)
    }

    /// Adds each measurement to `results` at once, so that a later failure does not discard it.
    async fn compare(&self, logs: &Path, results: &mut Results) -> Outcome<()> {
        let mut testbed = Testbed::new(logs)?;
        testbed.network.router.enter()?;
        let stores = [self.start(0, &mut testbed).await?, self.start(1, &mut testbed).await?];
        let [tidewater, cassandra] = &stores;
        let loads = async {
            results.warm_up.run(cassandra, &self.workloads, self.warm_up_max).await?;
            // A warm-up inserts rows and overwrites others, so Tidewater gets as many requests.
            tidewater.send_many(&self.workloads, results.warm_up.requests).await?;
            for &workload in &self.workloads {
                let requests = results.warm_up.rehearse(cassandra, workload, self.warm_up_max).await?;
                tidewater.send_many(&[workload], requests).await?;
                for store in &stores {
                    store.until_idle().await?;
                }
                eprintln!("measuring {}", workload.name());
                let peak = self.take_turns(&stores, workload, None).await?;
                let rate = equal_rate(self.rate, medians(&peak, Turn::rate));
                let paced = self.take_turns(&stores, workload, Some(rate)).await?;
                results.workloads.push(Rounds { workload, peak, rate, paced });
            }
            results.wrong_counters = Some([tidewater.wrong_counters().await?, cassandra.wrong_counters().await?]);
            Ok(())
        };
        testbed.supervise(loads).await?;
        eprintln!("restarting a node of each store");
        results.restart = Some([
            tidewater.restart(&mut testbed, self.missed_writes, Store::TidewaterOne).await?,
            cassandra.restart(&mut testbed, self.missed_writes, Store::CassandraOne).await?,
        ]);
        Ok(())
    }

    /// The store that begins a round alternates.
    async fn take_turns(
        &self,
        stores: &[Contender; 2],
        workload: Workload,
        rate: Option<f64>,
    ) -> Outcome<Vec<[Turn; 2]>> {
        let mut rounds = vec![[Turn::default(); 2]; self.rounds as usize];
        for (round, turns) in rounds.iter_mut().enumerate() {
            for at in [round % 2, 1 - round % 2] {
                turns[at] = stores[at].turn(workload, rate, self.duration).await?;
            }
        }
        Ok(rounds)
    }
}

/// Near its peak, a store's latency would only show the length of its queue.
fn equal_rate(wanted: u32, [first_peak, second_peak]: [f64; 2]) -> f64 {
    (first_peak.min(second_peak) / 2.0).ceil().min(wanted.into())
}

pub(in super::super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    let missing = Vec::from_iter(missing_for(&STORES));
    if !missing.is_empty() {
        let advice = "`make bench-cassandra` builds the driver and fetches Cassandra.";
        return Err(format!("the stores cannot be compared:\n  {}\n{advice}", missing.join("\n  ")).into());
    }
    let folder = files::create_folder(options.out.clone())?;
    let mut results = Results {
        made: made(&std::env::args().collect::<Vec<_>>()),
        versions: [STORES[0].version()?, STORES[1].version()?],
        settings: [options.tidewater_settings().join(" "), options.tuning().describe()],
        keys: options.keys,
        missed_writes: options.missed_writes,
        warm_up: Default::default(),
        workloads: Vec::new(),
        wrong_counters: None,
        restart: None,
        cut_short: String::new(),
    };
    if let Err(error) = block_on(unless(stop_signal(), options.compare(&folder.join("logs"), &mut results))) {
        results.cut_short = error.to_string();
    }

    let (made, report) = (&results.made, output::report(&results, Table::markdown));
    let provenance = format!("{}\n\n    {}", super::output::provenance(made), made.command);
    files::save(&folder, "results.json", serde_json::to_string_pretty(&results)? + "\n")?;
    files::save(&folder, "report.md", format!("# Tidewater and Cassandra\n\n{report}\n\n{provenance}\n"))?;
    // The files hold the results, so a closed pipe does not change the verdict.
    let text = output::report(&results, Table::text);
    let _ = writeln!(io::stdout(), "{text}\n\nreport      {}", folder.join("report.md").display());
    if results.failures().is_empty() { Ok(()) } else { Err(results.failures().join(" ").into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_equal_rate_stays_below_both_peaks() {
        assert_eq!([[9e3, 5e3], [9e3, 600.0], [0.5, 9e3]].map(|peaks| equal_rate(1_000, peaks)), [1e3, 300.0, 1.0]);
    }

    #[test]
    fn both_stores_get_the_same_memory_and_fsync_interval() {
        let options = Options::parse_from(["compare-cassandra", "--memory-mib", "600", "--fsync-interval", "1s"]);
        assert_eq!(options.tidewater_settings(), ["memory=600MiB", "fsync_interval=1000ms"]);
        let cassandra = options.tuning().describe();
        assert!(cassandra.contains("-Xmx600m") && cassandra.contains("commitlog_sync_period:1000ms"), "{cassandra}");
    }
}
