//! Tests of the README's guarantees under network faults. They use only Redis commands and the replies to them.
//!
//! `shared_keys` runs many clients on each key, and `history` checks their replies. The other tests each provoke one race,
//! on many keys at once: `types` lists the commands, `caller` sends them, and `trial` injects the fault.

mod caller;
mod expiry;
mod failed_pops;
mod history;
mod levels;
mod repeats;
mod shared_keys;
mod trial;
mod types;

use std::time::Duration;

use crate::common::Cluster;

const LONGEST: Duration = Duration::from_secs(400);

/// Options of `TW.WITH`.
const ONE: &str = "READ one WRITE one";
const DEFAULT: &str = "";
const STRICT: &str = "OWNERS yes";
const ALL: &str = "READ all WRITE all OWNERS yes";

/// Starts four nodes, so that every key has a node that does not own it.
async fn start() -> Cluster {
    let cluster = Cluster::make(4).await.with_faults().with("layout", "partitions = 64").started().await;
    cluster.until_all_see_each_other().await;
    cluster.until_founded().await;
    settle(&cluster).await;
    cluster
}

async fn settle(cluster: &Cluster) {
    cluster.until_all_see_each_other().await;
    cluster.operate("status --wait in-sync --timeout 90s").await.expect(0);
}

/// Returns a hash tag whose first owner is n1, and which the node `outsider` does not own.
async fn tag_without(cluster: &Cluster, outsider: &str) -> String {
    let mut resp = cluster.resp(1).await;
    for tag in (0..1_000).map(|number| format!("{{{number}}}")) {
        let reply = resp.flat(&format!("TW.WHERE {tag}")).await;
        let owners: Vec<&str> =
            reply.windows(2).filter(|pair| pair[0].ends_with("node")).map(|pair| &pair[1][..]).collect();
        if owners[0] == "n1" && !owners[..3].contains(&outsider) {
            return tag;
        }
    }
    panic!("{outsider} owns every partition whose first owner is n1")
}

async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
