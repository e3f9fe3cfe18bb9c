//! `tidewater-bench scale`: measures the idle cost and the cost of a request in growing clusters of real processes.
//!
//! Each cluster gets the same requests at the same rate, through all its nodes in turn. A request's cost is the CPU time
//! and the UDP packets of all nodes, minus their idle cost for the same time.

mod output;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Parser;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use super::{files, pipeline, probe};
use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::machine::made;
use crate::target::wire::Wire;
use crate::{block_on, each, stop_signal, unless, wait};

/// The measured commands, in order. A `#` stands for the request's number.
const COMMANDS: [&str; 4] = ["SET key:# value", "GET key:#", "PUBLISH news #", "DEL key:#"];
/// Many nodes share few cores here, so they get little memory, and more time before they count as down.
const SETTINGS: [&str; 2] = ["memory=32MiB", "swim.suspect=8s"];
const COLLECTED_WITHIN: Duration = Duration::from_secs(180);

/// Plot the idle cost, and the CPU time and packets per request, for growing clusters on this machine
#[derive(Parser)]
struct Options {
    /// The sizes of the clusters
    #[arg(long, default_value = "3,6,12,24,50", value_name = "COUNT,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u16).range(3..=100))]
    nodes: Vec<u16>,
    /// The clusters' fallback nodes, as for `tidewater layout fallbacks`
    #[arg(long, default_value = "circle", value_parser = ["all", "circle"])]
    fallbacks: String,
    /// Requests for each command
    #[arg(long, default_value_t = 4_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    requests: u32,
    /// Requests per second, over all nodes
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// How long each cluster rests, and then how long its idle cost is measured, in seconds
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    idle: u64,
    /// First port of the local clusters
    #[arg(long, default_value_t = 17_000, value_parser = clap::value_parser!(u16).range(1_024..=65_000))]
    port: u16,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, Serialize)]
struct Cost {
    cpu_us: f64,
    packets: f64,
}

/// The measurements of one cluster.
#[derive(Serialize)]
struct Size {
    nodes: u16,
    /// The seconds until all nodes were in sync for the first time.
    start_s: f64,
    /// The cost of one node for one second.
    idle: Cost,
    /// The name of each command, and the cost of one request over all nodes.
    commands: Vec<(&'static str, Cost)>,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let mut options = Options::parse_from(words);
    options.nodes.sort_unstable();
    options.nodes.dedup();
    let folder = files::create_folder(options.out.clone())?;
    let (made, mut sizes) = (made(&std::env::args().collect::<Vec<_>>()), Vec::new());
    let measure_all = async {
        for nodes in &options.nodes {
            eprintln!("measuring {nodes} nodes");
            sizes.push(measure(&options, *nodes).await.map_err(|error| format!("with {nodes} nodes: {error}"))?);
        }
        Ok(())
    };
    let ended = block_on(unless(stop_signal(), measure_all));
    if !sizes.is_empty() {
        output::write(&made, &sizes, &folder)?;
    }
    ended
}

async fn measure(options: &Options, nodes: u16) -> Outcome<Size> {
    let began = Instant::now();
    let layout = ClusterOptions { nodes, zones: 3, ..ClusterOptions::three_nodes(options.port) };
    let cluster = Cluster::start_with(layout, SETTINGS.map(String::from).to_vec()).await?;
    let start_s = began.elapsed().as_secs_f64();
    set_fallbacks(&cluster, options)?;
    let mut wires = try_join_all(cluster.nodes.iter().map(|node| Wire::open(&node.resp))).await?;
    let mut subscriber = Wire::open(&cluster.nodes[0].resp).await?;
    subscriber.ask(&[b"SUBSCRIBE", b"news"]).await?;
    tokio::spawn(async move { while subscriber.reply().await.is_ok() {} });
    let rest = async || {
        sleep(Duration::from_secs(options.idle)).await;
        Ok(())
    };
    rest().await?;
    let (idle, idle_s) = cost_of(&cluster, rest()).await?;
    let mut commands = Vec::new();
    for command in COMMANDS {
        let work = async {
            send(&mut wires, command, options).await?;
            if command.starts_with("DEL") { until_collected(&cluster).await } else { Ok(()) }
        };
        let (total, took_s) = cost_of(&cluster, work).await?;
        let each = |total: f64, idle: f64| (total - idle * took_s / idle_s).max(0.0) / f64::from(options.requests);
        let cost = Cost { cpu_us: each(total.cpu_us, idle.cpu_us), packets: each(total.packets, idle.packets) };
        commands.push((command.split(' ').next().unwrap_or(command), cost));
    }
    let node_seconds = idle_s * f64::from(nodes);
    let idle = Cost { cpu_us: idle.cpu_us / node_seconds, packets: idle.packets / node_seconds };
    Ok(Size { nodes, start_s, idle, commands })
}

fn set_fallbacks(cluster: &Cluster, options: &Options) -> Outcome<()> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("tidewater"));
    command.args(["layout", "fallbacks", &options.fallbacks, "--yes", "--wait", "--wait-timeout", "2m"]);
    command.arg(format!("--connect=127.0.0.1:{}", options.port)).arg("--tls-dir").arg(cluster.data().join("tls"));
    match command.output()? {
        ended if ended.status.success() => Ok(()),
        ended => Err(String::from_utf8_lossy(&ended.stderr).trim().into()),
    }
}

/// Returns the cluster's CPU time and packets during `work`, and the duration of `work` in seconds.
async fn cost_of(cluster: &Cluster, work: impl Future<Output = Outcome<()>>) -> Outcome<(Cost, f64)> {
    let (packets, began) = (packets_sent()?, Instant::now());
    let ((), cpu_us) = probe::cpu_us(&cluster.pids(), work).await?;
    Ok((Cost { cpu_us, packets: packets_sent()? - packets }, began.elapsed().as_secs_f64()))
}

/// Returns the number of UDP packets that all programs on this machine have sent.
fn packets_sent() -> Outcome<f64> {
    const PATH: &str = "/proc/net/snmp";
    let text = fs::read_to_string(PATH).map_err(|error| format!("cannot count packets in {PATH}: {error}"))?;
    let mut lines = text.lines().filter(|line| line.starts_with("Udp:")).map(str::split_whitespace);
    let mut fields = lines.next().zip(lines.next()).into_iter().flat_map(|(names, values)| names.zip(values));
    Ok(fields
        .find(|(name, _)| *name == "OutDatagrams")
        .ok_or(format!("{PATH} has no count of UDP packets"))?
        .1
        .parse()?)
}

async fn send(wires: &mut [Wire], command: &str, options: &Options) -> Outcome<()> {
    let began = Instant::now();
    each::deal(wires, 0..options.requests, async |wire, number| {
        sleep_until(began + Duration::from_secs(number.into()) / options.rate).await;
        let line = command.replace('#', &number.to_string());
        let reply = pipeline::send(wire, &[pipeline::words(&line)], false).await?;
        reply.map(drop).map_err(|error| format!("{line}: {error}").into())
    })
    .await
}

/// Waits until no tombstone is left, so that the cost of a delete includes its garbage collection.
async fn until_collected(cluster: &Cluster) -> Outcome<()> {
    let is_collected = || async {
        sleep(Duration::from_secs(4)).await;
        Ok(matches!(probe::total(cluster, Duration::from_secs(2), |status| status.garbage).await, Ok(0)))
    };
    wait::until("the tombstones were not collected", COLLECTED_WITHIN, 0, is_collected).await
}
