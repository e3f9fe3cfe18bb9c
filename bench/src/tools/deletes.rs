//! `tidewater-bench deletes`: checks that mass deletes during an outage stay deleted and are garbage-collected.
//!
//! The tool fills three nodes, kills one, deletes every key and restarts the node with its old data. It reports the
//! time to converge, the number of resurrected values (read from all owners) and the time until no tombstone is left.
//! It also reports disk use when full, after garbage collection and after compaction.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Parser;
use tidewater::data::consistency::{Consistency, Level};
use tokio::task::yield_now;

use super::probe;
use crate::cluster::{Cluster, NODES, Outcome};
use crate::each::{Each, noise};
use crate::{stop_signal, unless, wait};

/// Index of the node that is killed.
const VICTIM: usize = 2;
/// RocksDB's directory within a node's data directory.
const ENGINE: &str = "store";
/// Time allowed for garbage-collecting all tombstones.
const GONE_WITHIN: Duration = Duration::from_secs(300);

/// Measure mass deletes while an owner is down
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Number of keys
    #[arg(long, default_value = "100000")]
    keys: NonZeroUsize,
    /// Size of each value
    #[arg(long, default_value = "1000")]
    value_bytes: NonZeroUsize,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let Options { keys, value_bytes } = Options::parse_from(words);
    tokio::runtime::Runtime::new()?.block_on(unless(stop_signal(), run(keys.get(), value_bytes.get())))
}

async fn run(keys: usize, value_bytes: usize) -> Outcome<()> {
    println!("{NODES} nodes, all owners; {keys} keys with values of {value_bytes} bytes");
    let mut cluster = Cluster::start(false).await?;
    let each = Each { keys, client: cluster.client.clone() };
    each.call(move |client, key| {
        let value = noise(&key, value_bytes);
        async move { client.set(key, value).await.map(|_| 0) }
    })
    .await?;
    cluster.until_level().await?;
    println!("  filled          {}", sizes(&cluster));

    cluster.kill(VICTIM)?;
    let began = Instant::now();
    let deleted = each.call(async |client, key| client.delete(key).await.map(|answer| u64::from(answer.value))).await?;
    println!("  deleted         {deleted} keys in {:.1} s, node {} down", began.elapsed().as_secs_f64(), VICTIM + 1);

    let began = Instant::now();
    cluster.spawn(VICTIM)?;
    cluster.until_open(VICTIM).await?;
    cluster.until_level().await?;
    println!("  converged after {:.1} s", began.elapsed().as_secs_f64());
    let tombstones = || probe::total(&cluster, Duration::from_secs(1), |status| status.garbage);
    println!("  tombstones      {} over all nodes", tombstones().await?);
    let all = Consistency { read: Level::All, ..Consistency::default() };
    let read_all = Each { keys, client: cluster.client.with(all) };
    let count_values = || read_all.call(async |client, key| Ok(client.get(key).await?.value.is_some().into()));
    let back = count_values().await?;
    println!("  resurrected     {back} of {keys}, read from all owners");
    let mut returned = back;
    let left = GONE_WITHIN.saturating_sub(began.elapsed());
    wait::until("the tombstones were not collected", left, 200, || async { Ok(tombstones().await? == 0) }).await?;
    println!("  none left after {:.1} s", began.elapsed().as_secs_f64());
    let back = count_values().await?;
    println!("  resurrected     {back} of {keys}, read from all owners again");
    returned += back;
    println!("  disk            {}", sizes(&cluster));
    for at in 0..cluster.nodes.len() {
        cluster.stop_gently(at).await?;
    }
    for node in &cluster.nodes {
        // Compaction blocks this thread, so check for a stop signal between stores.
        yield_now().await;
        compact(&node.store.join(ENGINE))?;
    }
    println!("  compacted       {}", sizes(&cluster));
    if returned > 0 { Err(format!("{returned} deleted values returned").into()) } else { Ok(()) }
}

/// Describes the disk use of each node's store.
fn sizes(cluster: &Cluster) -> String {
    let sizes = cluster.nodes.iter().map(|node| {
        let megabytes = |is_wanted| probe::file_bytes(&node.store.join(ENGINE), is_wanted) as f64 / 1e6;
        format!("{:.1} + {:.1}", megabytes(|kind| kind == "sst"), megabytes(|kind| kind == "log"))
    });
    format!("{} MB in tables and write-ahead logs", Vec::from_iter(sizes).join(", "))
}

/// Compacts a store completely, as RocksDB would do eventually.
fn compact(store: &Path) -> Outcome<()> {
    let mut options = rocksdb::Options::default();
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    let names = rocksdb::DB::list_cf(&options, store)?;
    let spaces = names.iter().map(|name| rocksdb::ColumnFamilyDescriptor::new(name, options.clone()));
    let store = rocksdb::DB::open_cf_descriptors(&options, store, spaces)?;
    for name in &names {
        let space = store.cf_handle(name).ok_or("a column family that was just listed")?;
        store.flush_cf(&space)?;
        store.compact_range_cf(&space, None::<&[u8]>, None::<&[u8]>);
    }
    Ok(())
}
