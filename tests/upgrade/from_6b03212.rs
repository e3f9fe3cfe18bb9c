//! The upgrade from commit 6b03212, of a new cluster with lists and a serial policy.

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NODES, Versions};
use crate::serial_load::{PREFIX, SerialLoad};
use crate::steps::{
    finalize, finalizing_is_refused, old_release_is_shut_out, readmit_n4, roll_back_and_upgrade_all, start_load,
    upgrade_half,
};

/// The versions to which a new cluster of the release finalizes itself.
const RELEASED: Versions = Versions { cluster: 7, format: 8 };

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_lists_and_policies_is_upgraded_rolled_back_and_finalized() {
    println!("starting four old nodes, and storing a policy, a lock and a list");
    let mut cluster = Cluster::start_old("TIDEWATER_6B03212", NODES.len()).await;
    cluster.until_at(RELEASED).await;
    cluster.expect(Old, &format!("policy add --prefix {PREFIX} --serial"), 0).await;
    fill(&cluster).await;
    let (load, serial) = (start_load(&cluster, true).await, SerialLoad::start(&cluster));
    serial.until_served().await;

    upgrade_half(&mut cluster, &load, async |cluster, _| check(cluster, &serial).await).await;
    println!("changing a policy with each release");
    cluster.expect(New, "policy add --prefix other: --serial", 0).await;
    cluster.expect(Old, "policy remove --prefix other:", 0).await;
    check(&cluster, &serial).await;
    finalizing_is_refused(&cluster).await;
    roll_back_and_upgrade_all(&mut cluster, &load, async |cluster, _| check(cluster, &serial).await).await;
    // A rollback is still possible.
    cluster.until_at(RELEASED).await;
    let newest = cluster.newest_versions().await;
    assert!(newest.cluster > RELEASED.cluster && newest.format > RELEASED.format, "{newest:?}");
    finalize(&mut cluster, &load, newest).await;
    check(&cluster, &serial).await;
    serial.stop_and_check(&cluster).await;
    load.stop_and_audit(&cluster.nodes).await;

    println!("checking that the old command line still works");
    cluster.expect(Old, "status", 0).await;
    assert!(cluster.expect(Old, "policy list", 0).await.contains(PREFIX));
    assert_eq!(cluster.expect(Old, "get serial:lock --serial", 0).await.trim_end(), "holder");
    assert_eq!(cluster.expect(Old, "incr id:order --serial", 0).await, "1\n");
    old_release_is_shut_out(&mut cluster, newest).await;
    readmit_n4(&mut cluster, newest).await;
    for node in NODES {
        check_node(&cluster, node).await;
        cluster.check_frames(node).await;
    }
}

/// Writes the kinds of data that need cluster version 7.
async fn fill(cluster: &Cluster) {
    let writes = [
        ("TW.CONSISTENCY WRITE all TIMEOUT 10000", "OK"),
        ("SET serial:lock holder NX PX 86400000", "OK"),
        ("RPUSH list b removed d popped", "4"),
        ("LPUSH list a", "5"),
        ("LINSERT list BEFORE d c", "6"),
        ("LREM list 0 removed", "1"),
        ("RPOP list", "popped"),
    ];
    cluster.resp(1).await.expect(&writes).await;
}

/// Checks that serial commands make progress, and that every node serves the data of [`fill`].
async fn check(cluster: &Cluster, serial: &SerialLoad) {
    serial.until_served().await;
    for node in NODES {
        check_node(cluster, node).await;
    }
}

/// A node that does not own `list` passes the script to an owner, which may run the other release.
async fn check_node(cluster: &Cluster, node: u16) {
    let mut resp = cluster.resp(node).await;
    let steps = [
        ("TW.CONSISTENCY OWNERS yes TIMEOUT 10000", "OK"),
        ("LRANGE list 0 -1", "a b c d"),
        ("EVAL return(redis.call('LINDEX',KEYS[1],ARGV[1])) 1 list 2", "c"),
        ("SET serial:lock thief NX", "nil"),
        ("GET serial:lock", "holder"),
    ];
    resp.expect(&steps).await;
    let receipt = resp.call("TW.RECEIPT").await;
    assert!(receipt.contains("position"), "n{node} does not apply the policy: {receipt}");
}
