//! The steps that the upgrades from all releases share.

use std::time::{Duration, Instant};

use tidewater::data::consistency::Consistency;
use tidewater::devcluster::process::Signal::{self, Kill, Terminate};

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NODES, Release, Versions, WAIT_MAX};
use crate::common::{Collection, Load, Workload, until};

pub const FINALIZE: &str = "upgrade finalize --yes";
/// The time for which a node of the old release tries to get a link to a finalized cluster.
const SHUT_OUT_TIME: Duration = Duration::from_secs(5);
/// The number of rounds without a failure that show that a client is served.
const ROUNDS: u64 = 3;

/// Starts a load from the command line of the old release and from the library. Its sloppy quorums produce hints.
pub async fn start_load(cluster: &Cluster, sorted_sets: bool) -> Load {
    let deletes = Some(Consistency { owners_only: true, ..Consistency::default() });
    let collection = sorted_sets.then_some(Collection::SortedSet);
    let workload = Workload { clients: 2, deletes, collection, cli: Some(cluster.cli(Old)), ..Workload::default() };
    let load = Load::start(&cluster.nodes, workload).await;
    load.clients.until_served(ROUNDS).await;
    load
}

/// Upgrades n1 and n2. Calls `check` with each node that has restarted.
pub async fn upgrade_half(cluster: &mut Cluster, load: &Load, check: impl AsyncFn(&Cluster, u16)) {
    println!("upgrading n1, which then loses its disk and copies everything from old nodes; upgrading n2");
    restart_with_hints(cluster, load, 1, Terminate, New).await;
    check(cluster, 1).await;
    restart_empty(cluster, load, 1, New).await;
    check(cluster, 1).await;
    restart_with_hints(cluster, load, 2, Terminate, New).await;
    check(cluster, 2).await;
}

/// Continues after [`upgrade_half`]: rolls n2 back, and then upgrades every node.
pub async fn roll_back_and_upgrade_all(cluster: &mut Cluster, load: &Load, check: impl AsyncFn(&Cluster, u16)) {
    println!("rolling n2 back; upgrading n2 and n3 after kills");
    for (node, signal, release) in [(2, Terminate, Old), (2, Kill, New), (3, Kill, New)] {
        restart_with_hints(cluster, load, node, signal, release).await;
        check(cluster, node).await;
    }
    println!("n4 loses its disk and copies everything from new nodes; upgrading n4");
    restart_empty(cluster, load, 4, Old).await;
    check(cluster, 4).await;
    cluster.stop(4, Terminate).await;
    cluster.start(4, New).await;
}

/// Restarts a node with `release`. It stays down until nodes of the other release hold hints, which they must deliver.
async fn restart_with_hints(cluster: &mut Cluster, load: &Load, node: u16, signal: Signal, release: Release) {
    cluster.stop(node, signal).await;
    let others = cluster.nodes_of(if release == Old { New } else { Old });
    let delivered = cluster.total(&others, "hints_delivered_total").await;
    let has_hints = async || {
        for &other in &others {
            if cluster.status(other).await.hints_for.get(&format!("n{node}")).is_some_and(|hints| *hints > 0) {
                return true;
            }
        }
        false
    };
    until(&format!("one of {others:?} holds a hint for n{node}"), WAIT_MAX, has_hints).await;
    load.clients.until_served(ROUNDS).await;
    cluster.start(node, release).await;
    assert!(cluster.total(&others, "hints_delivered_total").await > delivered, "{others:?} delivered no hint");
    load.clients.until_served(ROUNDS).await;
}

/// Restarts a node with `release` and an empty data directory, and waits until it has finished a full sync.
async fn restart_empty(cluster: &mut Cluster, load: &Load, node: u16, release: Release) {
    let others: Vec<u16> = NODES.into_iter().filter(|other| *other != node).collect();
    for &other in &others {
        // A node tries each owner's log, so one trimmed partition per node would not suffice.
        let logged = cluster.status(other).await.log_entries;
        let has_trimmed = async || cluster.total(&[other], "log_trimmed_total").await > logged;
        until(&format!("n{other} has trimmed its log, so that only a full sync can help"), WAIT_MAX, has_trimmed).await;
    }
    cluster.stop(node, Terminate).await;
    cluster.nodes.destroy(node).await;
    cluster.start(node, release).await;
    let has_synced = async || cluster.status(node).await.sync.done > 0;
    until(&format!("n{node} has finished a full sync"), WAIT_MAX, has_synced).await;
    load.clients.until_served(ROUNDS).await;
}

/// Checks that finalizing fails, and that the error names the nodes that run the old release.
pub async fn finalizing_is_refused(cluster: &Cluster) {
    let refusal = cluster.expect(New, FINALIZE, 1).await;
    assert!(cluster.nodes_of(Old).iter().all(|node| refusal.contains(&format!("n{node}"))), "{refusal}");
}

/// Finalizes with the current build, and checks that a node keeps the new versions when it is killed.
pub async fn finalize(cluster: &mut Cluster, load: &Load, newest: Versions) {
    cluster.expect(New, FINALIZE, 0).await;
    cluster.until_at(newest).await;
    load.clients.until_served(ROUNDS).await;
    cluster.stop(1, Kill).await;
    cluster.start(1, New).await;
    cluster.until_at(newest).await;
    load.clients.until_served(ROUNDS).await;
}

/// Checks that the old release refuses the finalized data directory of n4, and gets no link with an empty one. The
/// other nodes must still serve the old client. Leaves n4 on the old release.
pub async fn old_release_is_shut_out(cluster: &mut Cluster, newest: Versions) {
    println!("checking that the old release is shut out");
    cluster.stop(4, Terminate).await;
    cluster.configure(4, Old);
    let refusal = cluster.expect(Old, "node --config data/n4/node.toml", 1).await;
    assert!(refusal.contains(&format!("format {}", newest.format)), "{refusal}");

    let others = cluster.nodes_of(New);
    let has_link = async |cluster: &Cluster| {
        for &other in &others {
            if cluster.status(other).await.peers.iter().any(|peer| peer.name == "n4" && peer.connected) {
                return true;
            }
        }
        false
    };
    until("the links to n4 are closed", WAIT_MAX, async || !has_link(cluster).await).await;
    cluster.nodes.destroy(4).await;
    cluster.spawn(4, Old).await;
    let began = Instant::now();
    while began.elapsed() < SHUT_OUT_TIME {
        assert!(!has_link(cluster).await, "a finalized node has a link to the old release");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster.total(&others, "layout_outvoted").await, 0);
    cluster.expect(Old, "put served yes --timeout 30s", 0).await;
}

/// Starts n4, which was shut out, with the current build. The emptied node must learn the record from its peers.
pub async fn readmit_n4(cluster: &mut Cluster, newest: Versions) {
    cluster.nodes.kill(4).await;
    cluster.start(4, New).await;
    cluster.nodes.until_in_sync(&cluster.client).await;
    cluster.until_at(newest).await;
}
