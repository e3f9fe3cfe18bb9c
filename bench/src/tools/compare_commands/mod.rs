//! `tidewater-bench compare-commands`: the server CPU per command on Tidewater, Redis Cluster and Kvrocks.
//! `docs/design/benchmark.md` describes the method.

mod cases;
mod system;

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Parser;
use serde::Serialize;

use self::cases::Case;
use self::system::{MASTERS, Servers, System, until_idle};
use super::redis_cluster::Redis;
use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::report::format::NONE;
use crate::{block_on, median, stop_signal, unless};

const TIDEWATER_PORT: u16 = 24_200;
const GET_KVROCKS: &str = "run `micromamba create -p DIR -c conda-forge kvrocks` and pass --kvrocks DIR/bin/kvrocks";

/// Compare the server CPU per command of Tidewater, Redis Cluster and Kvrocks
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Print one JSON document instead of a table
    #[arg(long)]
    json: bool,
    /// Runs of each case on each system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Measure the cases whose name contains this text, such as GET, 'SET EX' or uncached; '' selects all
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Keys, or entries of collections, per master; the uncached cases have seven times as many
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    /// Commands per run; doubled for GET and for pipelines, and a quarter for the largest commands
    #[arg(long, default_value_t = 40_000, value_parser = clap::value_parser!(u64).range(1_000..=2_000_000))]
    requests: u64,
    /// The Kvrocks server [default: kvrocks on PATH, if it is there]
    #[arg(long, value_name = "PROGRAM")]
    kvrocks: Option<PathBuf>,
    /// Leave out Redis Cluster, which keeps three copies of all keys in memory
    #[arg(long)]
    no_redis: bool,
    /// Only send the load to these running Tidewater nodes, to train a profile-guided build; it overwrites keys
    #[arg(long, hide = true, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with_all = ["json", "kvrocks"])]
    train: Vec<String>,
}

/// The medians of one case over all rounds. A ratio is Tidewater's CPU divided by the other system's in the same round.
#[derive(Serialize)]
struct Row {
    case: String,
    /// The number of keys, or of possible entries, over all masters.
    keys: u64,
    tidewater_us: f64,
    /// `None` with `--no-redis`.
    redis_us: Option<f64>,
    ratio: Option<f64>,
    /// `None` for a read.
    ratio_with_wait: Option<f64>,
    kvrocks_us: Option<f64>,
    ratio_to_kvrocks: Option<f64>,
}

impl Row {
    const HEADINGS: [&str; 6] = ["Tidewater us", "Kvrocks us", "ratio", "Redis us", "ratio", "with WAIT 1"];

    fn line(&self) -> String {
        let figures = [
            Some(self.tidewater_us),
            self.kvrocks_us,
            self.ratio_to_kvrocks,
            self.redis_us,
            self.ratio,
            self.ratio_with_wait,
        ];
        line(&self.case, figures.map(|figure| figure.map_or_else(|| NONE.to_owned(), |figure| format!("{figure:.2}"))))
    }
}

fn line(name: &str, cells: [String; 6]) -> String {
    format!("{name:26}{}", cells.map(|cell| format!("{cell:>13}")).concat())
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    block_on(unless(stop_signal(), compare(&options)))
}

async fn compare(options: &Options) -> Outcome<()> {
    let cases = Case::select(options.only.as_deref(), options.keys * MASTERS);
    if cases.is_empty() {
        eprintln!("compare-commands: --only selects none of its cases");
        return Ok(());
    }
    if !options.train.is_empty() {
        return train(cases, options).await;
    }
    let mut systems = Systems::start(find_programs(options)?, !options.no_redis).await?;
    let show = |line: String| if options.json { eprintln!("{line}") } else { println!("{line}") };
    show(line("server CPU per command", Row::HEADINGS.map(String::from)));
    let mut rows = Vec::new();
    for case in cases {
        let row = systems.measure(case, options).await?;
        show(row.line());
        rows.push(row);
    }
    if options.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    }
    Ok(())
}

async fn train(cases: Vec<Case>, options: &Options) -> Outcome<()> {
    let mut system = System::new(Servers::External(options.train.clone())).await?;
    for case in cases {
        println!("training with {}", case.name());
        system.prepare(case).await?;
        for _ in 0..options.rounds {
            system.measure(case, case.requests(options.requests), None).await?;
        }
    }
    Ok(())
}

/// Prints the version of each external program, and returns the Kvrocks server if there is one. The error names every
/// required program that is missing.
fn find_programs(options: &Options) -> Outcome<Option<&Path>> {
    let find = |program: &Path, remedy: &str| match Command::new(program).arg("--version").output() {
        Ok(output) => {
            eprintln!("{}", String::from_utf8_lossy(&output.stdout).trim());
            Ok(())
        }
        Err(error) => Err(format!("cannot run {}: {error}; {remedy}", program.display())),
    };
    let mut missing = Vec::new();
    let server = (!options.no_redis).then_some(("redis-server", "redis-server"));
    for (program, package) in server.into_iter().chain([("redis-cli", "redis-tools")]) {
        missing.extend(find(Path::new(program), &format!("install the package {package}")).err());
    }
    let kvrocks = options.kvrocks.as_deref().unwrap_or(Path::new("kvrocks"));
    let found = find(kvrocks, GET_KVROCKS);
    match &found {
        Err(error) if options.kvrocks.is_some() => missing.push(error.clone()),
        Err(error) => eprintln!("Kvrocks is left out: {error}"),
        Ok(()) => {}
    }
    if missing.is_empty() { Ok(found.is_ok().then_some(kvrocks)) } else { Err(missing.join("\n").into()) }
}

struct Systems {
    tidewater: System,
    redis: Option<System>,
    kvrocks: Option<System>,
}

impl Systems {
    async fn start(kvrocks: Option<&Path>, has_redis: bool) -> Outcome<Self> {
        let kvrocks = match kvrocks {
            Some(program) => Some(System::new(Servers::Redis(Redis::start_kvrocks(program).await?)).await?),
            None => None,
        };
        let redis = if has_redis { Some(System::new(Servers::Redis(Redis::start().await?)).await?) } else { None };
        let layout = ClusterOptions::three_nodes(TIDEWATER_PORT);
        let tidewater = System::new(Servers::Tidewater(Box::new(Cluster::start_as(layout).await?))).await?;
        Ok(Self { tidewater, redis, kvrocks })
    }

    async fn measure(&mut self, case: Case, options: &Options) -> Outcome<Row> {
        let mut systems: Vec<_> =
            [&mut self.tidewater].into_iter().chain(&mut self.redis).chain(&mut self.kvrocks).collect();
        for system in &mut systems {
            system.prepare(case).await?;
        }
        until_idle(&systems, case.key_count()).await?;
        let requests = case.requests(options.requests);
        let [mut tidewater, mut redis, mut waiting, mut kvrocks]: [Vec<f64>; 4] = Default::default();
        for _ in 0..options.rounds {
            tidewater.push(self.tidewater.measure(case, requests, None).await?);
            if let Some(system) = &mut self.kvrocks {
                kvrocks.push(system.measure(case, requests, None).await?);
            }
            let Some(system) = &mut self.redis else { continue };
            redis.push(system.measure(case, requests, None).await?);
            if !case.verb.is_read() {
                waiting.push(system.measure(case, requests, Some("WAIT 1 0")).await?);
            }
        }
        let ratio = |other: &[f64]| median(tidewater.iter().zip(other).map(|(ours, theirs)| ours / theirs).collect());
        Ok(Row {
            case: case.name(),
            keys: case.entries,
            ratio: (!redis.is_empty()).then(|| ratio(&redis)),
            ratio_with_wait: (!waiting.is_empty()).then(|| ratio(&waiting)),
            ratio_to_kvrocks: (!kvrocks.is_empty()).then(|| ratio(&kvrocks)),
            tidewater_us: median(tidewater),
            redis_us: (!redis.is_empty()).then(|| median(redis)),
            kvrocks_us: (!kvrocks.is_empty()).then(|| median(kvrocks)),
        })
    }
}
