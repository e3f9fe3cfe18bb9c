//! Upgrades a cluster of the first release node by node, under checked load. Run it with `make test-upgrade`, which
//! builds that release and passes its path in `TIDEWATER_RELEASED`.

mod cluster;
mod load;

use libc::{SIGKILL, SIGTERM};

use cluster::Release::{New, Old};
use cluster::{Cluster, NAMES, Release, until};
use load::Load;

const FINALIZE: &str = "upgrade finalize --yes";

#[tokio::test(flavor = "multi_thread")]
async fn a_loaded_cluster_is_upgraded_rolled_back_and_finalized() {
    let mut cluster = Cluster::start_old().await;
    cluster.until_settled().await;
    let load = Load::start(&cluster);
    load.until_served().await;

    println!("upgrading n1, which then loses its disk and copies everything from old nodes");
    restart_with_hints(&mut cluster, &load, "n1", SIGTERM, New).await;
    restart_empty(&mut cluster, &load, "n1", New).await;

    println!("upgrading n2; finalizing fails while old nodes run; rolling n2 back");
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, New).await;
    let refusal = cluster.cli.expect(New, FINALIZE, 1).await;
    assert!(refusal.contains("n3") && refusal.contains("n4"), "{refusal}");
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, Old).await;

    println!("upgrading n2 and n3 after kills; n4 loses its disk and copies everything from new nodes");
    restart_with_hints(&mut cluster, &load, "n2", SIGKILL, New).await;
    restart_with_hints(&mut cluster, &load, "n3", SIGKILL, New).await;
    restart_empty(&mut cluster, &load, "n4", Old).await;

    println!("upgrading n4 and finalizing");
    cluster.stop("n4", SIGTERM).await;
    cluster.start("n4", New).await;
    assert_eq!(NAMES.map(|name| cluster.format(name)), [6; 4], "a rollback is still possible");
    cluster.cli.expect(New, FINALIZE, 0).await;
    let is_finalized = async || (cluster.total(&NAMES, "cluster_version").await == 6 * 4).then_some(());
    until("all nodes run at version 6", is_finalized).await;
    assert_eq!(NAMES.map(|name| cluster.format(name)), [7; 4]);
    load.until_served().await;
    cluster.stop("n1", SIGKILL).await;
    cluster.start("n1", New).await;
    load.until_served().await;
    load.stop_and_check(&cluster).await;

    println!("checking that the old release is shut out");
    old_release_is_shut_out(&mut cluster).await;
    for name in NAMES {
        cluster.check_frames(name).await;
    }
}

/// Restarts a node with `release`. It stays down until nodes of the other release hold hints, which they must deliver.
async fn restart_with_hints(cluster: &mut Cluster, load: &Load, name: &'static str, signal: i32, release: Release) {
    cluster.stop(name, signal).await;
    let others = cluster.names_of(if release == Old { New } else { Old });
    let delivered = cluster.total(&others, "hints_delivered_total").await;
    let has_hints = async || {
        for other in &others {
            if cluster.status(other).await.hints_for.get(name).is_some_and(|hints| *hints > 0) {
                return Some(());
            }
        }
        None
    };
    until(&format!("one of {others:?} holds a hint for {name}"), has_hints).await;
    load.until_served().await;
    cluster.start(name, release).await;
    assert!(cluster.total(&others, "hints_delivered_total").await > delivered, "{others:?} delivered no hint");
    load.until_served().await;
}

/// Restarts a node with `release` and an empty data directory, and waits until it has finished a full sync.
async fn restart_empty(cluster: &mut Cluster, load: &Load, name: &'static str, release: Release) {
    let others: Vec<&str> = NAMES.into_iter().filter(|other| *other != name).collect();
    for other in &others {
        let has_trimmed = async || (cluster.total(&[other], "log_trimmed_total").await > 0).then_some(());
        until(&format!("{other} has trimmed its log, so that only a full sync can help"), has_trimmed).await;
    }
    cluster.stop(name, SIGTERM).await;
    cluster.wipe(name);
    cluster.start(name, release).await;
    let has_synced = async || (cluster.status(name).await.sync.done > 0).then_some(());
    until(&format!("{name} has finished a full sync"), has_synced).await;
    load.until_served().await;
}

/// Checks that the old release refuses a finalized data directory, and gets no link with an empty one.
async fn old_release_is_shut_out(cluster: &mut Cluster) {
    cluster.stop("n4", SIGTERM).await;
    let refusal = cluster.cli.expect(Old, "node --config n4.toml", 1).await;
    assert!(refusal.contains("format 7"), "{refusal}");

    cluster.wipe("n4");
    cluster.spawn("n4", Old);
    let is_outvoted = async || (cluster.total(&["n4"], "layout_outvoted").await == 1).then_some(());
    until("the old node refuses requests", is_outvoted).await;
    assert!(cluster.status("n4").await.peers.iter().all(|peer| !peer.connected && !peer.up));
    assert_eq!(cluster.total(&["n1", "n2", "n3"], "layout_outvoted").await, 0);
    cluster.cli.expect(Old, "put served yes --timeout 30s", 0).await;

    // The emptied node learns the record from its peers.
    cluster.stop("n4", SIGTERM).await;
    cluster.start("n4", New).await;
    cluster.until_in_sync().await;
    assert_eq!((cluster.total(&["n4"], "cluster_version").await, cluster.format("n4")), (6, 7));
}
