//! The steps that the upgrades from all releases share.

use std::time::{Duration, Instant};

use libc::{SIGKILL, SIGTERM};

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NAMES, Release, Versions, until};
use crate::load::Load;

pub const FINALIZE: &str = "upgrade finalize --yes";
/// The time for which a node of the old release tries to get a link to a finalized cluster.
const SHUT_OUT_TIME: Duration = Duration::from_secs(5);

/// Restarts a node with `release`. It stays down until nodes of the other release hold hints, which they must deliver.
pub async fn restart_with_hints(cluster: &mut Cluster, load: &Load, name: &'static str, signal: i32, release: Release) {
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
pub async fn restart_empty(cluster: &mut Cluster, load: &Load, name: &'static str, release: Release) {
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

/// Checks that finalizing fails, and that the error names the nodes that run the old release.
pub async fn finalizing_is_refused(cluster: &Cluster) {
    let refusal = cluster.cli.expect(New, FINALIZE, 1).await;
    assert!(cluster.names_of(Old).iter().all(|name| refusal.contains(name)), "{refusal}");
}

/// Finalizes with the current build, and checks that a node keeps the new versions when it is killed.
pub async fn finalize(cluster: &mut Cluster, load: &Load, newest: Versions) {
    cluster.cli.expect(New, FINALIZE, 0).await;
    cluster.until_at(newest).await;
    load.until_served().await;
    cluster.stop("n1", SIGKILL).await;
    cluster.start("n1", New).await;
    cluster.until_at(newest).await;
    load.until_served().await;
}

/// Checks that the old release refuses the finalized data directory of n4, and leaves n4 stopped.
pub async fn old_release_refuses_the_store(cluster: &mut Cluster, newest: Versions) {
    cluster.stop("n4", SIGTERM).await;
    let refusal = cluster.cli.expect(Old, "node --config n4.toml", 1).await;
    assert!(refusal.contains(&format!("format {}", newest.format)), "{refusal}");
}

/// Starts the stopped n4 with the old release and an empty data directory. Checks that n4 gets no link, and that the
/// other nodes still serve the old client.
pub async fn old_release_gets_no_link(cluster: &mut Cluster) {
    let others = cluster.names_of(New);
    let has_link = async |cluster: &Cluster| {
        for other in &others {
            if cluster.status(other).await.peers.iter().any(|peer| peer.name == "n4" && peer.connected) {
                return true;
            }
        }
        false
    };
    until("the links to n4 are closed", async || (!has_link(cluster).await).then_some(())).await;
    cluster.wipe("n4");
    cluster.spawn("n4", Old);
    let began = Instant::now();
    while began.elapsed() < SHUT_OUT_TIME {
        assert!(!has_link(cluster).await, "a finalized node has a link to the old release");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster.total(&others, "layout_outvoted").await, 0);
    cluster.cli.expect(Old, "put served yes --timeout 30s", 0).await;
}
