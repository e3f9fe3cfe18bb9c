//! The upgrade from commit 542bf59b, of a cluster with keyspace notifications, under streams, transactions and scripts.

use crate::cluster::Release::Old;
use crate::cluster::{Cluster, NODES, Versions, WAIT_MAX};
use crate::common::{until, until_some};
use crate::from_91e5e12c::{check_record, set_policies_and_circles, units_need_no_retry};
use crate::serial_load::SerialLoad;
use crate::steps::{
    finalize, finalizing_is_refused, old_release_is_shut_out, readmit_n4, roll_back_and_upgrade_all, start_load,
    upgrade_half,
};
use crate::stream_load::StreamLoad;
use crate::unit_load::UnitLoad;

/// The versions to which a new cluster of the release finalizes itself.
const RELEASED: Versions = Versions { cluster: 9, format: 11 };

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_and_rolled_back_under_streams_and_scripts() {
    println!("starting four old nodes, and setting policies, circles and notifications");
    let mut cluster = Cluster::start_old("TIDEWATER_542BF59B", NODES.len()).await;
    cluster.until_at(RELEASED).await;
    let notify = [("TW.CONSISTENCY TIMEOUT 10000", "OK"), ("CONFIG SET notify-keyspace-events Et", "OK")];
    cluster.resp(1).await.expect(&notify).await;
    set_policies_and_circles(&cluster).await;
    let load = start_load(&cluster, true).await;
    let streams = StreamLoad::start(&cluster).await;
    let (serial, units) = (SerialLoad::start(&cluster), UnitLoad::start(&cluster));
    let check = async |cluster: &Cluster, node| {
        tokio::join!(serial.until_served(), units.until_served(), streams.until_served());
        check_settings(cluster, node).await;
    };
    check(&cluster, 1).await;

    upgrade_half(&mut cluster, &load, check).await;
    units_need_no_retry(&cluster).await;
    each_node_resumes_the_cursor_of_another(&cluster).await;
    let newest = cluster.newest_versions().await;
    let raises_version = newest.cluster > RELEASED.cluster;
    assert!(raises_version || newest == RELEASED, "{newest:?} differs from the release without a higher version");
    if raises_version {
        finalizing_is_refused(&cluster).await;
    }
    roll_back_and_upgrade_all(&mut cluster, &load, check).await;
    // A rollback is still possible.
    cluster.until_at(RELEASED).await;
    finalize(&mut cluster, &load, newest).await;
    check(&cluster, 1).await;
    let histories = streams.stop().await;
    units.stop_and_check(&cluster).await;
    serial.stop_and_check(&cluster).await;
    load.stop_and_audit(&cluster.nodes).await;
    histories.check(&cluster).await;

    let listed = cluster.expect(Old, "changes --all --once --prefix stream: --timeout 30s", 0).await;
    assert!(listed.contains("key stream:commands"), "{listed}");
    if raises_version {
        old_release_is_shut_out(&mut cluster, newest).await;
        readmit_n4(&mut cluster, newest).await;
    }
    for node in NODES {
        check_settings(&cluster, node).await;
        cluster.check_frames(node).await;
    }
}

/// Checks that a node has the cluster's policies, circles and notification setting.
async fn check_settings(cluster: &Cluster, node: u16) {
    check_record(cluster, node).await;
    cluster.resp(node).await.expect(&[("CONFIG GET notify-keyspace-events", "notify-keyspace-events tE")]).await;
}

/// Passes one feed cursor around all nodes, so that each release reads the other's. Each node must list a new key without
/// a reset.
async fn each_node_resumes_the_cursor_of_another(cluster: &Cluster) {
    let start = async || feed_page(cluster, 4, "$").await;
    let (mut cursor, _) = until_some("n4 returns a cursor", WAIT_MAX, start).await;
    for node in NODES {
        let key = format!("feed:n{node}");
        let write = format!("TW.WITH OWNERS yes TIMEOUT 10000 -- SET {key} value");
        cluster.resp(node).await.expect(&[(write.as_str(), "OK")]).await;
        until(&format!("n{node} lists {key}"), WAIT_MAX, async || {
            let Some((next, keys)) = feed_page(cluster, node, &cursor).await else { return false };
            cursor = next;
            keys.contains(&key)
        })
        .await;
    }
}

/// Returns the next cursor and the keys of a page, which must have no reset, or `None` if too few owners have answered.
async fn feed_page(cluster: &Cluster, node: u16, cursor: &str) -> Option<(String, Vec<String>)> {
    let mut resp = cluster.resp(node).await;
    resp.expect(&[("TW.CONSISTENCY TIMEOUT 10000", "OK")]).await;
    let reply = resp.call(&format!("TW.CHANGES {cursor} PREFIX feed:")).await;
    let words: Vec<&str> = reply.split_whitespace().collect();
    match words.as_slice() {
        ["NOREPLICAS" | "TIMEOUT"] => None,
        // The slots of a reset would follow the keys.
        [next, keys @ .., "0" | "1"] if keys.iter().all(|key| key.starts_with("feed:")) => {
            Some((next.to_string(), keys.iter().map(ToString::to_string).collect()))
        }
        _ => panic!("n{node} refused or reset the cursor: {reply}"),
    }
}
