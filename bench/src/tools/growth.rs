//! `tidewater-bench growth`: measures how CPU per request, inter-node traffic, memory and start-up time depend on data
//! size.
//!
//! Small and large data sets are measured alternately on three-node clusters at quorum, so that their ratio is
//! meaningful on a noisy machine. CPU covers all three nodes, including background work during a round but not work
//! deferred beyond it. The large set is one hot key, whereas the small sets are many keys.

use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use futures_util::future::try_join_all;
use tidewater::data::id::hash64;
use tidewater::internal::data::path::PLACES;
use tidewater::{Client, ClientError};
use tokio::time::timeout;

use super::pipeline;
use super::probe::{self, TIMEOUT, total};
use crate::cluster::{Cluster, ClusterOptions, NODES, Outcome};
use crate::each::{self, Each, key, noise};
use crate::target::wire::Wire;
use crate::{block_on, median, stop_signal, unless, wait};

const VALUE_BYTES: usize = 100;
/// Keys or members written at once during the preload.
const BATCH: usize = 500;
/// Ratio of the large store's key count to the small store's.
const TIMES: usize = 100;
/// Members of a small set.
const FEW: usize = 10;
/// Page size in members. `PAGED` is the size of the small set from which pages are read.
const PAGE: u32 = 100;
const PAGED: usize = 1_000;
/// Truncating this many log entries has a negligible cost.
const LOG_ENTRIES_MAX: u64 = 10_000;

/// Measure how CPU per request, inter-node traffic, memory and start-up time depend on data size
#[derive(Parser)]
struct Options {
    /// Keys of the large store; the small one has a hundredth
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(100..))]
    keys: u32,
    /// Members of the large set
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1_000..))]
    members: u32,
    /// Key requests per round; sets get fewer. CPU time has a resolution of 10 ms, so small numbers are imprecise
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u32).range(100..))]
    requests: u32,
    /// Number of rounds; the median is reported
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// The first of twelve ports
    #[arg(long, default_value_t = 17_000, value_parser = value_parser!(u16).range(1..65_000))]
    port: u16,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    let both = async {
        members(&options).await?;
        keys(&options).await
    };
    block_on(unless(stop_signal(), both))
}

async fn start(first_port: u16) -> Outcome<Cluster> {
    // `until_settled` waits for trimmed logs.
    Cluster::start_with(ClusterOptions::three_nodes(first_port), vec!["feed.retain=10s".into()]).await
}

async fn members(options: &Options) -> Outcome<()> {
    let cluster = start(options.port).await?;
    println!("An idle node takes {} MiB.\n", peak_mib(&cluster)?);
    println!("A small set beside one of {} members", options.members);
    let patient = cluster.client.within(TIMEOUT);
    for (set, members) in [("paged", PAGED), ("large", options.members as usize)] {
        for from in (0..members).step_by(BATCH) {
            patient.add_to_set(set, (from..members.min(from + BATCH)).map(key)).await?;
        }
    }
    until_settled(&cluster).await?;
    let additions = options.requests as usize / 5;
    let (mut added, mut paged) = (Vec::new(), Vec::new());
    for round in 0..options.rounds {
        // A single set would grow too much, so use many and add about `FEW` members to each.
        let sets = additions / FEW;
        let begin = move |client: Client, set| async move {
            client.add_to_set(format!("{round}:{set}"), (0..FEW).map(key)).await.map(|_| 0)
        };
        Each { keys: sets, client: patient.clone() }.call(begin).await?;
        let add = |is_large| {
            cost(&cluster, additions, move |client, name| async move {
                let set = if is_large { "large".into() } else { format!("{round}:{}", pick_key(&name, round, sets)) };
                client.add_to_set(set, [format!("{round}:{name}")]).await.map(|_| 1)
            })
        };
        added.push([add(false).await?, add(true).await?]);
        let page = |set: &'static str| {
            cost(&cluster, additions / 5, move |client, name| async move {
                // Start in the first half of the set, so that a full page follows.
                let page = client.set_page(set, hash64(name.as_bytes()) % (PLACES / 2), PAGE).await?;
                Ok(u64::from(page.value.items.len() >= PAGE as usize))
            })
        };
        paged.push([page("paged").await?, page("large").await?]);
    }
    print_costs(&format!("add a member (small: {FEW} to {})", 2 * FEW), &added);
    print_costs(&format!("read a page of {PAGE} (small: {PAGED})"), &paged);
    Ok(())
}

async fn keys(options: &Options) -> Outcome<()> {
    let (few, many, requests) = (options.keys as usize / TIMES, options.keys as usize, options.requests as usize);
    println!("\nA store of {few} keys beside one of {many}, with values of {VALUE_BYTES} bytes");
    let (small, mut large) = (start(options.port).await?, start(options.port + 2 * NODES).await?);
    fill(&small, few).await?;
    let began = Instant::now();
    fill(&large, many).await?;
    println!("  filled in {:.0} s, with {} MiB a node at most", began.elapsed().as_secs_f64(), peak_mib(&large)?);

    let get = |cluster, round, among| {
        cost(cluster, requests, move |client, name| async move {
            client.get(pick_key(&name, round, among)).await.map(|answer| u64::from(answer.value.is_some()))
        })
    };
    let set = |cluster, round, among| {
        cost(cluster, requests, move |client, name| async move {
            client.set(pick_key(&name, round, among), noise(&name, VALUE_BYTES)).await.map(|_| 1)
        })
    };
    let (mut cached, mut any, mut written) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..options.rounds {
        cached.push([get(&small, round, few).await?, get(&large, round, few).await?]);
    }
    print_costs(&format!("GET among the same {few} keys"), &cached);
    for round in 0..options.rounds {
        any.push([get(&small, round, few).await?, get(&large, round, many).await?]);
    }
    print_costs("GET among all keys", &any);
    // Use new round numbers, which select keys that were not just read.
    for round in options.rounds..2 * options.rounds {
        written.push([set(&small, round, few).await?, set(&large, round, many).await?]);
    }
    print_costs("SET among all keys", &written);
    println!("  a node took {} MiB at most (the setting: TIDEWATER_MEMORY)", peak_mib(&large)?);

    large.kill(0)?;
    println!("  first answer after kill -9: {:.2} s", restart(&mut large, 0).await?.as_secs_f64());
    large.until_level().await?;
    if !large.stop_gently(1).await? {
        return Err("a node had to be killed, because it did not shut down cleanly".into());
    }
    println!("  first answer after a clean shutdown: {:.2} s", restart(&mut large, 1).await?.as_secs_f64());
    Ok(())
}

/// Maps a request name to one of the first `among` keys, differently in each round.
fn pick_key(name: &str, round: u32, among: usize) -> String {
    key(hash64(format!("{round}:{name}").as_bytes()) as usize % among)
}

/// Writes the keys through one RESP pipeline per node.
async fn fill(cluster: &Cluster, keys: usize) -> Outcome<()> {
    let mut wires = try_join_all(cluster.nodes.iter().map(|node| Wire::open(&node.resp))).await?;
    for wire in &mut wires {
        wire.ask_text(&[b"TW.CONSISTENCY", b"TIMEOUT", b"10000"]).await??;
    }
    let set = |name: String| vec![b"SET".to_vec(), name.clone().into_bytes(), noise(&name, VALUE_BYTES)];
    each::deal(&mut wires, (0..keys).step_by(BATCH), async |wire, from| {
        let batch: Vec<_> = (from..keys.min(from + BATCH)).map(key).map(set).collect();
        let reply = timeout(TIMEOUT, pipeline::send(wire, &batch, false)).await??;
        reply.map(drop).map_err(|error| format!("writing the keys from {}: {error}", key(from)).into())
    })
    .await?;
    until_settled(cluster).await
}

/// The cost of one request, summed over all nodes.
struct Cost {
    cpu_us: f64,
    sent_bytes: f64,
}

/// Measures the cost of `call`, which must return 1 if it found its data. A miss is an error, because it would be
/// misleadingly cheap.
async fn cost<F, A>(cluster: &Cluster, requests: usize, call: F) -> Outcome<Cost>
where
    F: Fn(Client, String) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Result<u64, ClientError>> + Send,
{
    let (before, load) = (sent_bytes(cluster).await?, Each { keys: requests, client: cluster.client.within(TIMEOUT) });
    let (found, cpu_us) = probe::cpu_us(&cluster.pids(), load.call(call)).await?;
    if found < requests as u64 {
        return Err(format!("only {found} of {requests} requests found their data").into());
    }
    let sent = sent_bytes(cluster).await?.saturating_sub(before);
    Ok(Cost { cpu_us: cpu_us / requests as f64, sent_bytes: sent as f64 / requests as f64 })
}

async fn sent_bytes(cluster: &Cluster) -> Outcome<u64> {
    let names = ["foreground_sent_bytes_total", "background_sent_bytes_total"];
    total(cluster, TIMEOUT, |status| names.iter().filter_map(|name| status.counters.get(*name)).sum()).await
}

/// Waits until the nodes have truncated the logs from the preload, so that this work is not measured.
async fn until_settled(cluster: &Cluster) -> Outcome<()> {
    cluster.until_level().await?;
    let is_settled = || async { Ok(total(cluster, TIMEOUT, |status| status.log_entries).await? <= LOG_ENTRIES_MAX) };
    wait::until("the nodes did not drop their logs", 5 * TIMEOUT, 500, is_settled).await
}

/// Prints the median small and large costs of `rounds`, and their median ratio.
fn print_costs(what: &str, rounds: &[[Cost; 2]]) {
    let of = |figure: &dyn Fn(&[Cost; 2]) -> f64| median(rounds.iter().map(figure).collect());
    let [small_us, large_us] = [0, 1].map(|side| of(&|round| round[side].cpu_us));
    let [small_bytes, large_bytes] = [0, 1].map(|side| of(&|round| round[side].sent_bytes));
    let ratio = of(&|[small, large]| large.cpu_us / small.cpu_us);
    let ratio = if ratio.is_normal() { format!("{ratio:.2} times") } else { "too few --requests for a ratio".into() };
    println!(
        "  {what:34} CPU {small_us:6.1} and {large_us:6.1} us: {ratio}; between nodes {small_bytes:.0} and {large_bytes:.0} bytes"
    );
}

/// Returns the highest peak resident memory (`VmHWM`) of any node, in MiB.
fn peak_mib(cluster: &Cluster) -> Outcome<u64> {
    cluster.pids().into_iter().try_fold(0, |most: u64, pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        Ok(most.max(kib.ok_or("a node has ended")?.parse::<u64>()? >> 10))
    })
}

/// Restarts a node and returns the time until it answers a quorum read.
async fn restart(cluster: &mut Cluster, at: usize) -> Outcome<Duration> {
    let began = Instant::now();
    cluster.spawn(at)?;
    probe::until_answered(&cluster.nodes[at], &format!("GET {}", key(0))).await?;
    Ok(began.elapsed())
}
