//! `tidewater-bench outage`: measures the cost of an outage of one of three nodes under load.
//!
//! Each kind of outage gets a new cluster: `kill` (SIGKILL), `pause` (SIGSTOP) and `cut` (link down, needs root). The
//! tool reports the writes and client errors during the outage, the time and background traffic needed to converge, and
//! the findings of a scrub. It then runs the healthy cluster at full load and reports read repairs and background
//! traffic.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tidewater::Client;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::cluster::{Cluster, NODES, Outcome};
use crate::{stop_signal, unless};

/// Index of the node that has the outage.
const VICTIM: usize = 2;
const CONNECTIONS: usize = 64;
const VALUE_BYTES: usize = 100;
/// Length of the load before the outage.
const WARM_UP: Duration = Duration::from_secs(5);
/// Length of the closed-loop load after the recovery.
const FULL_LOAD: Duration = Duration::from_secs(20);

struct Options {
    away: Duration,
    rate: u64,
    keys: usize,
    only: Option<String>,
    wipe: bool,
}

impl Options {
    fn parse(words: &[String]) -> Self {
        let mut read = Self { away: Duration::from_secs(60), rate: 2_000, keys: 20_000, only: None, wipe: false };
        let mut words = words.iter().skip(1).cloned();
        while let Some(word) = words.next() {
            let mut number = || words.next().and_then(|word| word.parse::<u64>().ok()).filter(|number| *number > 0);
            let understood = match word.as_str() {
                "--away" => number().map(|seconds| read.away = Duration::from_secs(seconds)),
                "--rate" => number().map(|rate| read.rate = rate),
                "--keys" => number().map(|keys| read.keys = keys as usize),
                "--wipe" => {
                    read.wipe = true;
                    Some(())
                }
                "--only" => {
                    read.only = words.next();
                    read.only
                        .as_deref()
                        .filter(|only| OutageKind::ALL.iter().any(|kind| kind.name() == *only))
                        .map(|_| ())
                }
                _ => None,
            };
            if understood.is_none() {
                eprintln!(
                    "Measures the cost of a node outage.\n\nusage: [--away SECONDS (default 60)] [--rate PER_SECOND (default 2000)] [--keys N \
                     (default 20000)] [--only kill|pause|cut] [--wipe: a killed node loses its disk]"
                );
                std::process::exit(if matches!(word.as_str(), "--help" | "-h") { 0 } else { 2 });
            }
        }
        read
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OutageKind {
    Kill,
    Pause,
    Cut,
}

impl OutageKind {
    const ALL: [OutageKind; 3] = [OutageKind::Kill, OutageKind::Pause, OutageKind::Cut];

    fn name(self) -> &'static str {
        match self {
            OutageKind::Kill => "kill",
            OutageKind::Pause => "pause",
            OutageKind::Cut => "cut",
        }
    }
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse(words);
    tokio::runtime::Runtime::new()?.block_on(unless(stop_signal(), run(&options)))
}

async fn run(options: &Options) -> Outcome<()> {
    println!(
        "{NODES} nodes, all owners; {} requests/s, half SET, half GET, at quorum, {VALUE_BYTES}-byte values, {} keys; one node down for {} s",
        options.rate,
        options.keys,
        options.away.as_secs()
    );
    for kind in OutageKind::ALL {
        if options.only.as_deref().is_some_and(|only| only != kind.name()) {
            continue;
        }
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
    let load = Arc::new(Load::new(options.keys));
    load.fill(&cluster.client).await?;
    cluster.until_level().await?;

    let clients = load.start(&cluster.client, Some(options.rate));
    sleep(WARM_UP).await;
    let before = load.counts();
    load.forget_changes();
    match kind {
        OutageKind::Kill => cluster.kill(VICTIM)?,
        OutageKind::Pause => cluster.signal(VICTIM, libc::SIGSTOP)?,
        OutageKind::Cut => cluster.set_link(VICTIM, "down")?,
    }
    if kind == OutageKind::Kill && options.wipe {
        fs::remove_dir_all(&cluster.nodes[VICTIM].store)?;
    }
    sleep(options.away).await;
    let counts = load.counts();
    load.stop(clients).await;
    let (objects, bytes) = load.changes();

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

    println!("\n{}{}", kind.name(), if options.wipe && kind == OutageKind::Kill { ", disk lost" } else { "" });
    println!("  during outage   {} acknowledged, {} failed", counts.0 - before.0, counts.1 - before.1);
    println!("  changed         {objects} objects, {bytes} bytes");
    println!("  answers after   {:.1} s", open.as_secs_f64());
    println!("  converged after {:.1} s", converged.as_secs_f64());
    println!("  repair traffic  {exchanged} bytes, {:.2} times the changed objects", exchanged as f64 / bytes as f64);

    let scrub = cluster.scrub().await?;
    println!(
        "  scrub           {} partitions, {} rows compared, {} skipped, {} findings",
        scrub.partitions_done, scrub.rows, scrub.skipped, scrub.findings
    );

    let repairs = cluster.total("read_repairs_total").await;
    let background = cluster.total("background_sent_bytes_total").await;
    let foreground = cluster.total("foreground_sent_bytes_total").await;
    let (before, began) = (load.counts(), Instant::now());
    let clients = load.start(&cluster.client, None);
    sleep(FULL_LOAD).await;
    let counts = load.counts();
    let rate = (counts.0 - before.0) as f64 / began.elapsed().as_secs_f64();
    load.stop(clients).await;
    let repairs = cluster.total("read_repairs_total").await - repairs;
    let background = cluster.total("background_sent_bytes_total").await - background;
    let foreground = cluster.total("foreground_sent_bytes_total").await - foreground;
    let share = 100.0 * background as f64 / (foreground + background) as f64;
    println!("  then, all up    {rate:.0}/s from {CONNECTIONS} callers, {} failed", counts.1 - before.1);
    println!(
        "                  {repairs} read repairs, {share:.1} % of the bytes between nodes were background traffic"
    );
    cluster.until_level().await
}

/// The clients' load and its counters.
struct Load {
    keys: usize,
    changed: Vec<AtomicBool>,
    acknowledged: AtomicU64,
    failed: AtomicU64,
    stopped: AtomicBool,
}

impl Load {
    fn new(keys: usize) -> Self {
        Self {
            keys,
            changed: (0..keys).map(|_| AtomicBool::new(false)).collect(),
            acknowledged: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }

    fn key(at: usize) -> String {
        format!("key:{at:08}")
    }

    async fn fill(self: &Arc<Self>, client: &Client) -> Outcome<()> {
        let mut writers = JoinSet::new();
        for first in 0..CONNECTIONS {
            let (load, client) = (self.clone(), client.clone());
            writers.spawn(async move {
                for at in (first..load.keys).step_by(CONNECTIONS) {
                    client.set(Self::key(at), vec![b'.'; VALUE_BYTES]).await?;
                }
                Ok::<(), tidewater::ClientError>(())
            });
        }
        while let Some(written) = writers.join_next().await {
            written??;
        }
        Ok(())
    }

    /// Starts the clients at a total of `rate` requests per second, or in a closed loop for `None`.
    fn start(self: &Arc<Self>, client: &Client, rate: Option<u64>) -> JoinSet<()> {
        self.stopped.store(false, Ordering::Relaxed);
        let mut callers = JoinSet::new();
        for number in 0..CONNECTIONS {
            let (load, client) = (self.clone(), client.within(Duration::from_secs(10)));
            let every = rate.map(|rate| Duration::from_secs(1) * CONNECTIONS as u32 / rate as u32);
            callers.spawn(async move { load.call(&client, number, every).await });
        }
        callers
    }

    async fn call(&self, client: &Client, number: usize, every: Option<Duration>) {
        let mut ticks = every.map(|every| {
            let mut ticks = interval(every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            ticks
        });
        // A linear congruential generator is random enough to choose keys.
        let mut state = number as u64 + 1;
        while !self.stopped.load(Ordering::Relaxed) {
            if let Some(ticks) = &mut ticks {
                ticks.tick().await;
            }
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            let at = (state >> 33) as usize % self.keys;
            let done = if state >> 63 == 0 {
                let done = client.set(Self::key(at), format!("{state:0>VALUE_BYTES$}")).await.is_ok();
                self.changed[at].store(true, Ordering::Relaxed);
                done
            } else {
                client.get(Self::key(at)).await.is_ok()
            };
            let count = if done { &self.acknowledged } else { &self.failed };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn stop(&self, mut callers: JoinSet<()>) {
        self.stopped.store(true, Ordering::Relaxed);
        while callers.join_next().await.is_some() {}
    }

    /// Returns the numbers of acknowledged and failed requests so far.
    fn counts(&self) -> (u64, u64) {
        (self.acknowledged.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }

    fn forget_changes(&self) {
        self.changed.iter().for_each(|changed| changed.store(false, Ordering::Relaxed));
    }

    /// Returns the number of keys written since `forget_changes`, and the bytes of their keys and values.
    fn changes(&self) -> (u64, u64) {
        let count = self.changed.iter().filter(|changed| changed.load(Ordering::Relaxed)).count() as u64;
        (count, count * (Self::key(0).len() + VALUE_BYTES) as u64)
    }
}
