//! The upgrade from commit 428aa42, of a finalized cluster with users, sorted sets and a changed layout.

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NODES, Versions, WAIT_MAX};
use crate::common::until_some;
use crate::steps::{
    FINALIZE, finalize, finalizing_is_refused, old_release_is_shut_out, readmit_n4, roll_back_and_upgrade_all,
    start_load, upgrade_half,
};

/// The versions to which the release finalizes.
const RELEASED: Versions = Versions { cluster: 6, format: 7 };

#[tokio::test(flavor = "multi_thread")]
async fn a_finalized_cluster_is_upgraded_rolled_back_and_finalized_again() {
    println!("finalizing three old nodes, storing users and data, and adding n4");
    let mut cluster = Cluster::start_old("TIDEWATER_428AA42", 3).await;
    cluster.expect(Old, FINALIZE, 0).await;
    cluster.until_at(RELEASED).await;
    fill(&cluster).await;
    for line in ["get k --serial", "policy add --prefix id: --serial"] {
        assert!(cluster.expect(New, line, 2).await.contains("upgrade finalize"));
    }
    add_n4(&mut cluster).await;
    let mut users = Vec::new();
    add_user(&cluster, 1, &mut users).await;
    let load = start_load(&cluster, true).await;

    upgrade_half(&mut cluster, &load, async |cluster, node| check(cluster, node, &users).await).await;
    let newest = cluster.newest_versions().await;
    let raises_version = newest.cluster > RELEASED.cluster;
    assert!(raises_version || newest == RELEASED, "{newest:?} differs from the release without a higher version");

    println!("creating a user on a node of each release");
    add_user(&cluster, 2, &mut users).await;
    add_user(&cluster, 3, &mut users).await;
    if raises_version {
        finalizing_is_refused(&cluster).await;
    }
    roll_back_and_upgrade_all(&mut cluster, &load, async |cluster, node| check(cluster, node, &users).await).await;
    // A rollback is still possible.
    cluster.until_at(RELEASED).await;
    finalize(&mut cluster, &load, newest).await;
    load.stop_and_audit(&cluster.nodes).await;

    if raises_version {
        println!("checking that the old command line works under a policy");
        cluster.expect(New, "policy add --prefix id: --serial", 0).await;
        cluster.expect(Old, "layout show", 0).await;
        assert_eq!(cluster.expect(Old, "incr id:order", 0).await, "1\n");

        old_release_is_shut_out(&mut cluster, newest).await;
        readmit_n4(&mut cluster, newest).await;
    } else {
        println!("this build has the release's cluster version, so finalizing does not shut the release out");
    }
    for node in NODES {
        check(&cluster, node, &users).await;
        cluster.check_frames(node).await;
    }
}

/// Writes the kinds of data that need cluster version 6.
async fn fill(cluster: &Cluster) {
    let writes = [
        ("TW.CONSISTENCY WRITE all TIMEOUT 10000", "OK"),
        ("ZADD scores 10 ada 20 grace 30 removed", "3"),
        ("ZINCRBY scores 15.5 ada", "25.5"),
        ("ZREM scores removed", "1"),
        ("PFADD visitors ada grace edsger", "1"),
        ("SELECT 1", "OK"),
        ("SET scores none", "OK"),
    ];
    cluster.resp(1).await.expect(&writes).await;
}

/// Adds n4 with the old release. All nodes get `join`, which a node needs if it loses its disk after a layout change.
async fn add_n4(cluster: &mut Cluster) {
    for node in NODES {
        let mut others = cluster.nodes.local.addresses();
        others.remove(usize::from(node) - 1);
        cluster.nodes.configure_join(node, &format!("{others:?}"));
    }
    cluster.spawn(4, Old).await;
    let add = format!("layout add {} --output json", cluster.nodes.node(4).quic);
    let try_plan = async || Some(cluster.cli(Old).run(&add).await).filter(|output| output.code == 0);
    let plan = until_some("n4 can be added", WAIT_MAX, try_plan).await.json();
    cluster.expect(Old, &format!("layout apply {} --wait", plan["hash"].as_str().expect("a hash")), 0).await;
    let knows_n4 = async || cluster.client.refresh_layout().await.ok().and(cluster.client.member("n4").ok());
    until_some("the client has the new layout", WAIT_MAX, knows_n4).await;
    cluster.until_settled().await;
}

/// Creates a user on a node. The user may only read the sorted set.
async fn add_user(cluster: &Cluster, node: u16, users: &mut Vec<String>) {
    let user = format!("user-of-n{node}");
    let line = format!("ACL SETUSER {user} on >password-of-{user} ~scores +@read");
    cluster.resp(node).await.expect(&[(&line, "OK")]).await;
    users.push(user);
}

/// Checks that a node has the changed layout, serves the data of [`fill`], and enforces the rules of all users.
async fn check(cluster: &Cluster, node: u16, users: &[String]) {
    let status = cluster.status(node).await;
    assert_eq!((status.layout, status.peers.len()), (2, NODES.len() - 1), "the layout of n{node}");
    let mut resp = cluster.resp(node).await;
    let reads = [
        ("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK"),
        ("ZRANGE scores 0 -1 WITHSCORES", "grace 20 ada 25.5"),
        ("PFCOUNT visitors", "3"),
        ("SELECT 1", "OK"),
        ("GET scores", "none"),
        ("SELECT 0", "OK"),
    ];
    resp.expect(&reads).await;
    for user in users {
        let steps = [
            (&format!("AUTH {user} wrong")[..], "WRONGPASS"),
            (&format!("AUTH {user} password-of-{user}"), "OK"),
            ("ZCARD scores", "2"),
            ("ZADD scores 1 refused", "NOPERM"),
            ("PFCOUNT visitors", "NOPERM"),
        ];
        resp.expect(&steps).await;
    }
}
