//! The upgrade from commit 91e5e12c, of a cluster with level policies and circles, under transactions and scripts.

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NODES, Versions};
use crate::serial_load::{PREFIX, SerialLoad};
use crate::steps::{
    finalize, finalizing_is_refused, old_release_is_shut_out, readmit_n4, roll_back_and_upgrade_all, start_load,
    upgrade_half,
};
use crate::unit_load::UnitLoad;

/// The versions to which a new cluster of the release finalizes itself.
const RELEASED: Versions = Versions { cluster: 8, format: 9 };

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_level_policies_and_circles_is_upgraded_and_rolled_back_under_transactions() {
    println!("starting four old nodes, and setting policies and circles");
    let mut cluster = Cluster::start_old("TIDEWATER_91E5E12C", NODES.len()).await;
    cluster.until_at(RELEASED).await;
    set_policies_and_circles(&cluster).await;
    let load = start_load(&cluster, true).await;
    let (serial, units) = (SerialLoad::start(&cluster), UnitLoad::start(&cluster));
    let check = async |cluster: &Cluster, node| {
        tokio::join!(serial.until_served(), units.until_served());
        check_record(cluster, node).await;
    };
    check(&cluster, 1).await;

    upgrade_half(&mut cluster, &load, check).await;
    units_need_no_retry(&cluster).await;
    let newest = cluster.newest_versions().await;
    let raises_version = newest.cluster > RELEASED.cluster;
    assert!(raises_version || newest == RELEASED, "{newest:?} differs from the release without a higher version");

    println!("changing a level policy and the circles with each release");
    cluster.expect(New, "policy add --prefix other: --max-age 500ms", 0).await;
    cluster.expect(Old, "policy remove --prefix other:", 0).await;
    cluster.expect(Old, "layout fallbacks all --wait", 0).await;
    assert_eq!(cluster.total(&NODES, "cluster_circles").await, 0);
    cluster.expect(New, "layout fallbacks circle --yes --wait", 0).await;
    if raises_version {
        finalizing_is_refused(&cluster).await;
    }
    roll_back_and_upgrade_all(&mut cluster, &load, check).await;
    // A rollback is still possible.
    cluster.until_at(RELEASED).await;
    finalize(&mut cluster, &load, newest).await;
    check(&cluster, 1).await;
    units.stop_and_check(&cluster).await;
    serial.stop_and_check(&cluster).await;
    load.stop_and_audit(&cluster.nodes).await;

    assert!(cluster.expect(Old, "policy list", 0).await.contains("cache:"));
    if raises_version {
        old_release_is_shut_out(&mut cluster, newest).await;
        readmit_n4(&mut cluster, newest).await;
    }
    for node in NODES {
        check_record(&cluster, node).await;
        cluster.check_frames(node).await;
    }
}

/// Sets the policies and circles that the loads and [`check_record`] expect, with the old release.
pub async fn set_policies_and_circles(cluster: &Cluster) {
    for line in [
        &format!("policy add --prefix {PREFIX} --serial"),
        "policy add --prefix levels: --read two --write two --durable one",
        "policy add --prefix cache: --read one --write all --fallback one",
        "layout fallbacks circle --yes --wait",
    ] {
        cluster.expect(Old, line, 0).await;
    }
}

/// Checks that a node has circles, and takes the levels of a write and a read from their policy.
pub async fn check_record(cluster: &Cluster, node: u16) {
    assert_eq!(cluster.total(&[node], "cluster_circles").await, 1, "the circles of n{node}");
    let mut resp = cluster.resp(node).await;
    resp.expect(&[("TW.CONSISTENCY TIMEOUT 10000", "OK")]).await;
    for (line, reply, needed) in [("SET cache:page text", "OK", "needed 3"), ("GET cache:page", "text", "needed 1")] {
        resp.expect(&[(line, reply)]).await;
        let receipt = resp.call("TW.RECEIPT").await;
        assert!(receipt.contains("policy cache:") && receipt.contains(needed), "`{line}` at n{node}: {receipt}");
    }
}

/// Checks that transactions and scripts succeed at their first attempt, even if a new owner declines the groups, deferred
/// writes and script offers of an old node. The tags are many, so that each node meets first owners of both releases.
pub async fn units_need_no_retry(cluster: &Cluster) {
    const SCRIPT: &str = "return{redis.call('APPEND',KEYS[1],'s'),redis.call('GET',KEYS[1])}";
    for node in NODES {
        let mut resp = cluster.resp(node).await;
        resp.expect(&[("TW.CONSISTENCY OWNERS yes TIMEOUT 10000", "OK")]).await;
        for tag in 0..12 {
            let (key, other) = (format!("{{{tag}}}:n{node}"), format!("other:{tag}:n{node}"));
            for (second, replies) in [(&key, "OK 2"), (&other, "OK 1")] {
                let (set, append) = (format!("SET {key} a"), format!("APPEND {second} b"));
                resp.expect(&[
                    ("MULTI", "OK"),
                    (set.as_str(), "QUEUED"),
                    (append.as_str(), "QUEUED"),
                    ("EXEC", replies),
                ])
                .await;
            }
            resp.expect(&[(format!("EVAL {SCRIPT} 1 {key}").as_str(), "2 as")]).await;
        }
    }
}
