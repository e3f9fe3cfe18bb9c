//! The upgrade from commit 6b03212, of a new cluster with lists and a serial policy.

use libc::{SIGKILL, SIGTERM};

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NAMES, Versions};
use crate::load::Load;
use crate::serial_load::{PREFIX, SerialLoad};
use crate::steps::{
    finalize, finalizing_is_refused, old_release_gets_no_link, old_release_refuses_the_store, restart_empty,
    restart_with_hints,
};

/// The versions to which a new cluster of the release finalizes itself.
const RELEASED: Versions = Versions { cluster: 7, format: 8 };

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_lists_and_policies_is_upgraded_rolled_back_and_finalized() {
    println!("starting four old nodes, and storing a policy, a lock and a list");
    let mut cluster = Cluster::start_old("TIDEWATER_6B03212", NAMES.len()).await;
    cluster.until_settled().await;
    cluster.until_at(RELEASED).await;
    cluster.cli.expect(Old, &format!("policy add --prefix {PREFIX} --serial"), 0).await;
    fill(&cluster).await;
    let (load, serial) = (Load::start_with_sorted_set(&cluster), SerialLoad::start(&cluster));
    load.until_served().await;
    serial.until_served().await;

    println!("upgrading n1, which then loses its disk and copies everything from old nodes");
    restart_with_hints(&mut cluster, &load, "n1", SIGTERM, New).await;
    check(&cluster, &serial).await;
    restart_empty(&mut cluster, &load, "n1", New).await;
    check(&cluster, &serial).await;

    println!("upgrading n2, changing a policy with each release, and rolling n2 back");
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, New).await;
    cluster.cli.expect(New, "policy add --prefix other: --serial", 0).await;
    cluster.cli.expect(Old, "policy remove --prefix other:", 0).await;
    check(&cluster, &serial).await;
    finalizing_is_refused(&cluster).await;
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, Old).await;
    check(&cluster, &serial).await;

    println!("upgrading n2 and n3 after kills; n4 loses its disk and copies everything from new nodes");
    restart_with_hints(&mut cluster, &load, "n2", SIGKILL, New).await;
    serial.until_served().await;
    restart_with_hints(&mut cluster, &load, "n3", SIGKILL, New).await;
    serial.until_served().await;
    restart_empty(&mut cluster, &load, "n4", Old).await;
    check(&cluster, &serial).await;

    println!("upgrading n4 and finalizing");
    cluster.stop("n4", SIGTERM).await;
    cluster.start("n4", New).await;
    // A rollback is still possible.
    cluster.until_at(RELEASED).await;
    let newest = cluster.newest_versions().await;
    assert!(newest.cluster > RELEASED.cluster && newest.format > RELEASED.format, "{newest:?}");
    finalize(&mut cluster, &load, newest).await;
    check(&cluster, &serial).await;
    serial.stop_and_check(&cluster).await;
    load.stop_and_check(&cluster).await;

    println!("checking that the old command line still works, and that old nodes are shut out");
    cluster.cli.expect(Old, "status", 0).await;
    assert!(cluster.cli.expect(Old, "policy list", 0).await.contains(PREFIX));
    assert_eq!(cluster.cli.expect(Old, "get serial:lock --serial", 0).await.trim_end(), "holder");
    assert_eq!(cluster.cli.expect(Old, "incr id:order --serial", 0).await, "1\n");
    old_release_refuses_the_store(&mut cluster, newest).await;
    old_release_gets_no_link(&mut cluster).await;
    cluster.kill("n4").await;
    cluster.start("n4", New).await;
    cluster.until_in_sync().await;
    cluster.until_at(newest).await;
    for name in NAMES {
        check_node(&cluster, name).await;
        cluster.check_frames(name).await;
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
    cluster.resp("n1").await.expect(&writes).await;
}

/// Checks that serial commands make progress, and that every node serves the data of [`fill`].
async fn check(cluster: &Cluster, serial: &SerialLoad) {
    serial.until_served().await;
    for name in NAMES {
        check_node(cluster, name).await;
    }
}

/// A node that does not own `list` passes the script to an owner, which may run the other release.
async fn check_node(cluster: &Cluster, name: &str) {
    let mut resp = cluster.resp(name).await;
    let steps = [
        ("TW.CONSISTENCY OWNERS yes TIMEOUT 10000", "OK"),
        ("LRANGE list 0 -1", "a b c d"),
        ("EVAL return(redis.call('LINDEX',KEYS[1],ARGV[1])) 1 list 2", "c"),
        ("SET serial:lock thief NX", "nil"),
        ("GET serial:lock", "holder"),
    ];
    resp.expect(&steps).await;
    let receipt = resp.call("TW.RECEIPT").await;
    assert!(receipt.contains("position"), "{name} does not apply the policy: {receipt}");
}
