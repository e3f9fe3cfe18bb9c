//! `tidewater-bench compare-redis`: runs the same load on Tidewater and on Redis Cluster, alternately, on this machine.
//!
//! Both systems keep three copies: three Tidewater nodes, and three Redis primaries with two replicas each and
//! `appendfsync everysec`. Both get RESP requests from 64 connections without pipelining, on 100,000 uniformly chosen
//! keys with 100-byte values. Each run starts empty servers, and only one system runs at a time. Alternating makes
//! changes in machine speed affect both, so the ratios are the result. A run that fails the checker ends the
//! comparison.
//!
//! Needs `redis-server` and `redis-cli`. Each run's results are kept in `bench-out/compare-TIME`.

use std::collections::BTreeSet;
use std::future::pending;
use std::path::{Path, PathBuf};

use serde::Serialize;
use tokio::sync::mpsc;

use super::redis_cluster::Redis;
use crate::args::{self, Verb};
use crate::cluster::Outcome;
use crate::report::{State, Verdict};
use crate::results::Results;
use crate::run::run_with;
use crate::{Arguments, block_on, median, report, stop_signal, unless};

const TIDEWATER_PORT: u16 = 24_100;
/// The command line for both systems.
const LOAD: &str = "tidewater-bench run --keys 100000 --distribution uniform --value-bytes 100 --connections 64 \
    --warm-up 3s --duration 10s --verify-keys 2000 --settle 60s";

/// A system and its configuration in one case.
struct Contender {
    name: &'static str,
    durability: &'static str,
    redis: bool,
    extra: &'static [&'static str],
}

struct Case {
    name: &'static str,
    load: &'static [&'static str],
    /// The first contender is the baseline for the ratios.
    contenders: &'static [Contender],
}

const REDIS: Contender = Contender {
    name: "Redis Cluster",
    durability: "1 of 3 in memory, log fsynced every second",
    redis: true,
    extra: &[],
};
const REDIS_WAIT: Contender = Contender {
    name: "Redis Cluster, WAIT 1",
    durability: "2 of 3 in memory, log fsynced every second",
    redis: true,
    extra: &["--wait", "1"],
};
const QUORUM: Contender = Contender {
    name: "Tidewater, quorum",
    durability: "2 of 3 in the log file, fsynced within some ms",
    redis: false,
    extra: &["--read-level", "quorum", "--write-level", "quorum"],
};
const ONE: Contender = Contender {
    name: "Tidewater, one",
    durability: "1 of 3 asked",
    redis: false,
    extra: &["--read-level", "one", "--write-level", "quorum"],
};
const CASES: &[Case] = &[
    Case { name: "SET", load: &["--workload", "mix", "--read-share", "0"], contenders: &[QUORUM, REDIS, REDIS_WAIT] },
    Case {
        name: "GET",
        load: &["--workload", "c"],
        contenders: &[
            Contender { durability: "2 of 3 asked", ..QUORUM },
            ONE,
            Contender { durability: "1 of 3 asked", ..REDIS },
        ],
    },
    Case { name: "mix", load: &["--workload", "mix", "--read-share", "0.5"], contenders: &[QUORUM, REDIS, REDIS_WAIT] },
];

/// One contender's medians over all rounds of a case.
#[derive(Serialize)]
struct Row {
    case: &'static str,
    system: &'static str,
    /// Name and version reported by the servers.
    servers: String,
    durability: &'static str,
    operations_per_second: f64,
    server_cpu_us_per_operation: f64,
    p99_us: f64,
    server_memory_bytes: f64,
    errors: u64,
    /// Highest CPU utilization of the load generator's threads in any round.
    load_thread_share: f64,
    /// The baseline's throughput divided by this contender's, as the median over the rounds. `cpu_ratio` is the same
    /// for CPU per operation.
    throughput_ratio: f64,
    cpu_ratio: f64,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let arguments = Arguments::parse(words, "Runs the same load on Tidewater and Redis Cluster, alternately.", 3);
    block_on(unless(stop_signal(), compare(&arguments)))
}

async fn compare(arguments: &Arguments) -> Outcome<()> {
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs();
    let kept = PathBuf::from("bench-out").join(format!("compare-{started}"));
    let mut rows = Vec::new();
    for case in CASES.iter().filter(|case| arguments.wants(case.name)) {
        let mut runs = vec![Vec::new(); case.contenders.len()];
        for round in 0..arguments.rounds {
            for (at, contender) in case.contenders.iter().enumerate() {
                let folder = kept.join(format!("{}-{}-{round}", case.name, contender.name.replace([' ', ','], "")));
                let run = measure(case, contender, &folder).await?;
                if !arguments.json {
                    let (name, rate, cpu_us) = (contender.name, rate(&run), cpu_us(&run));
                    println!("{:4} round {}: {name:22} {rate:8.0}/s  {cpu_us:6.1} us", case.name, round + 1);
                }
                runs[at].push(run);
            }
        }
        for (at, contender) in case.contenders.iter().enumerate() {
            rows.push(row(case, contender, &runs[0], &runs[at]));
        }
    }
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    } else {
        print(&rows);
        println!("\nresults of each run: {}", kept.display());
    }
    Ok(())
}

async fn measure(case: &Case, contender: &Contender, folder: &Path) -> Outcome<Results> {
    let redis = if contender.redis { Some(Redis::start().await?) } else { None };
    let target = match &redis {
        Some(redis) => {
            let pids: Vec<String> = redis.pids().iter().map(u32::to_string).collect();
            format!("--target resp://{} --server-pids {}", redis.addresses().join(","), pids.join(","))
        }
        None => format!("--protocol resp --port {TIDEWATER_PORT}"),
    };
    let own = [case.load, contender.extra, &["--title", contender.name, "--durability", contender.durability]].concat();
    let words: Vec<_> = LOAD.split(' ').chain(target.split(' ')).chain(own).map(String::from).collect();
    let Some(Verb::Run(args)) = args::parse(words.clone())?.verb else { return Err("the load is not a run".into()) };
    let (progress, _) = mpsc::channel(1);
    let run = run_with(&(*args).into(), &words, &progress, pending).await?;
    let (page, verdict) = (report::write_runs(std::slice::from_ref(&run), folder)?.page, Verdict::of_run(&run));
    if verdict.state != State::Kept {
        return Err(format!("{}, {}: {} See {}", case.name, contender.name, verdict.headline, page.display()).into());
    }
    run.results.cost.server_cpu_us_per_operation.ok_or("the servers' CPU time could not be measured")?;
    Ok(run.results)
}

fn rate(run: &Results) -> f64 {
    run.slices.iter().map(|slice| slice.done).sum::<u64>() as f64 / run.setting.measured_s.max(1.0)
}

fn cpu_us(run: &Results) -> f64 {
    run.cost.server_cpu_us_per_operation.unwrap_or(f64::NAN)
}

fn row(case: &Case, contender: &Contender, first: &[Results], runs: &[Results]) -> Row {
    let of = |what: fn(&Results) -> f64| median(runs.iter().map(what).collect());
    let ratio =
        |what: fn(&Results) -> f64| median(first.iter().zip(runs).map(|(one, two)| what(one) / what(two)).collect());
    Row {
        case: case.name,
        system: contender.name,
        servers: runs.last().map_or_else(String::new, |run| run.made.servers.clone()),
        durability: contender.durability,
        operations_per_second: of(rate),
        server_cpu_us_per_operation: of(cpu_us),
        p99_us: of(|run| run.operations.iter().map(|operation| operation.latency.p99_us).max().unwrap_or(0) as f64),
        server_memory_bytes: of(|run| run.cost.server_memory_bytes.unwrap_or(0) as f64),
        errors: runs.iter().map(report::facts::errors).sum(),
        load_thread_share: runs.iter().map(|run| run.cost.own_thread_share).fold(0.0, f64::max),
        throughput_ratio: ratio(rate),
        cpu_ratio: ratio(cpu_us),
    }
}

fn print(rows: &[Row]) {
    println!(
        "\nMedians. Ratios are the case's first system divided by this one: throughput (more is better) and CPU (less is better).\n"
    );
    println!(
        "{:4} {:22} {:>9} {:>10} {:>8} {:>8} {:>7} {:>11} {:>6}  acknowledged means",
        "", "", "ops/s", "server us", "p99 ms", "MiB", "errors", "throughput", "CPU"
    );
    for row in rows {
        println!(
            "{:4} {:22} {:>9.0} {:>10.1} {:>8.1} {:>8.0} {:>7} {:>10.2}x {:>5.2}x  {}",
            row.case,
            row.system,
            row.operations_per_second,
            row.server_cpu_us_per_operation,
            row.p99_us / 1e3,
            row.server_memory_bytes / f64::from(1 << 20),
            row.errors,
            row.throughput_ratio,
            row.cpu_ratio,
            row.durability
        );
    }
    let servers: BTreeSet<&str> = rows.iter().map(|row| row.servers.as_str()).collect();
    println!("\nMeasured: {}.", servers.into_iter().collect::<Vec<&str>>().join(", "));
    for row in rows {
        if let Some(warning) = report::load_warning(row.load_thread_share) {
            println!("\n{}, {}: {warning}", row.case, row.system);
        }
    }
}
