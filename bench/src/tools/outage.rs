//! `tidewater-bench outage`: measures the cost of an outage of one of three nodes under load.
//!
//! Each kind of outage gets a new cluster: `kill` (SIGKILL), `pause` (SIGSTOP) and `cut` (link down, needs root). The
//! tool reports the writes and client errors during the outage, the time and background traffic needed to converge, and
//! the findings of a scrub. It then runs the healthy cluster at full load and reports read repairs and background
//! traffic.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum, value_parser};
use tidewater::ClientOptions;
use tokio::time::sleep;

use crate::check::ledger::{KEYS_MAX, Ledger};
use crate::cluster::{Cluster, NODES, Outcome};
use crate::load::pool::{Connector, Pool, Stage};
use crate::load::values::Name;
use crate::load::workload::Workload;
use crate::load::world::World;
use crate::{stop_signal, unless};

/// Index of the node that has the outage.
const VICTIM: usize = 2;
const CONNECTIONS: usize = 64;
const VALUE_BYTES: u32 = 100;
/// Length of the load before the outage.
const WARM_UP: Duration = Duration::from_secs(5);
/// Length of the closed-loop load after the recovery.
const FULL_LOAD: Duration = Duration::from_secs(20);

/// Measure the cost of a node outage
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Length of the outage, in seconds
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..))]
    away: u64,
    /// Requests per second
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u64).range(1..))]
    rate: u64,
    /// Number of keys
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..=i64::from(KEYS_MAX)))]
    keys: u32,
    /// Run only this kind of outage
    #[arg(long)]
    only: Option<OutageKind>,
    /// A killed node loses its disk
    #[arg(long)]
    wipe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutageKind {
    Kill,
    Pause,
    Cut,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    tokio::runtime::Runtime::new()?.block_on(unless(stop_signal(), run(&options)))
}

async fn run(options: &Options) -> Outcome<()> {
    println!(
        "{NODES} nodes, all owners; {} requests/s, half SET, half GET, at quorum, {VALUE_BYTES}-byte values, {} keys; one node down for {} s",
        options.rate, options.keys, options.away
    );
    for &kind in options.only.as_ref().map_or(OutageKind::value_variants(), std::slice::from_ref) {
        // SAFETY: `geteuid` takes no arguments and cannot fail.
        if kind == OutageKind::Cut && unsafe { libc::geteuid() } != 0 {
            println!("\ncut: skipped, it needs root to create network namespaces");
            continue;
        }
        outage(kind, options).await?;
    }
    Ok(())
}

async fn outage(kind: OutageKind, options: &Options) -> Outcome<()> {
    let mut cluster = Cluster::start(kind == OutageKind::Cut).await?;
    let (world, mut pool) = preload(&cluster, 1, options.keys).await?;
    world.go_by_the_clock(options.rate as f64);
    pool.begin(Stage::Run);
    sleep(WARM_UP).await;
    // Taking the counts resets them.
    pool.second();
    let outage_us = world.now_us();
    match kind {
        OutageKind::Kill => cluster.kill(VICTIM)?,
        OutageKind::Pause => cluster.signal(VICTIM, libc::SIGSTOP)?,
        OutageKind::Cut => cluster.set_link(VICTIM, "down")?,
    }
    if kind == OutageKind::Kill && options.wipe {
        fs::remove_dir_all(&cluster.nodes[VICTIM].store)?;
    }
    sleep(Duration::from_secs(options.away)).await;
    let counts = pool.second();
    world.end_now();
    pool.end().await?;
    let changed = || (0..options.keys).filter(|key| world.ledger.register(*key).before().at_us >= outage_us);
    let objects = changed().count();
    let bytes: usize = changed().map(|key| Name::of(0, key).as_bytes().len() + VALUE_BYTES as usize).sum();

    let sent = cluster.counters("background_sent_bytes_total").await;
    let began = Instant::now();
    match kind {
        OutageKind::Kill => cluster.spawn(VICTIM)?,
        OutageKind::Pause => cluster.signal(VICTIM, libc::SIGCONT)?,
        OutageKind::Cut => cluster.set_link(VICTIM, "up")?,
    }
    cluster.until_open(VICTIM).await?;
    let open = began.elapsed();
    cluster.until_level().await?;
    let converged = began.elapsed();
    let now = cluster.counters("background_sent_bytes_total").await;
    // A restarted node's counters began again at zero.
    let exchanged: u64 =
        now.iter().zip(&sent).map(|(now, before)| if now < before { *now } else { now - before }).sum();

    let name = format!("{kind:?}").to_lowercase();
    println!("\n{name}{}", if options.wipe && kind == OutageKind::Kill { ", disk lost" } else { "" });
    println!("  during outage   {} acknowledged, {} failed", counts.done, counts.errors);
    println!("  changed         {objects} objects, {bytes} bytes");
    println!("  answers after   {:.1} s", open.as_secs_f64());
    println!("  converged after {:.1} s", converged.as_secs_f64());
    println!("  repair traffic  {exchanged} bytes, {:.2} times the changed objects", exchanged as f64 / bytes as f64);

    let scrub = cluster.scrub().await?;
    println!(
        "  scrub           {} partitions, {} rows compared, {} skipped, {} findings",
        scrub.partitions_done, scrub.rows, scrub.skipped, scrub.findings
    );

    let (world, mut pool) = preload(&cluster, 2, options.keys).await?;
    let repairs = cluster.total("read_repairs_total").await;
    let background = cluster.total("background_sent_bytes_total").await;
    let foreground = cluster.total("foreground_sent_bytes_total").await;
    pool.begin(Stage::Run);
    sleep(FULL_LOAD).await;
    let counts = pool.second();
    let rate = counts.done as f64 / FULL_LOAD.as_secs_f64();
    world.end_now();
    pool.end().await?;
    let repairs = cluster.total("read_repairs_total").await - repairs;
    let background = cluster.total("background_sent_bytes_total").await - background;
    let foreground = cluster.total("foreground_sent_bytes_total").await - foreground;
    let share = 100.0 * background as f64 / (foreground + background) as f64;
    println!("  then, all up    {rate:.0}/s from {CONNECTIONS} callers, {} failed", counts.errors);
    println!(
        "                  {repairs} read repairs, {share:.1} % of the bytes between nodes were background traffic"
    );
    cluster.until_level().await
}

/// Preloads the keys of a load of reads and writes. `run` names the keys.
async fn preload(cluster: &Cluster, run: u32, keys: u32) -> Outcome<(Arc<World>, Pool)> {
    let workload = Workload::named("mix", None, 0.0)?;
    let (ledger, sizes) = (Ledger::new(run, workload.model, keys), (VALUE_BYTES, VALUE_BYTES));
    let world = Arc::new(World { ledger, sizes, workers: CONNECTIONS, ..World::sample(workload, keys) });
    let options = Box::new(ClientOptions { timeout: Duration::from_secs(10), ..cluster.options.clone() });
    let mut pool = Pool::start(&world, &Connector::Native { options, consistency: Default::default(), clients: 1 }, 1)?;
    pool.go(Stage::Fill).await?;
    cluster.until_level().await?;
    Ok((world, pool))
}
