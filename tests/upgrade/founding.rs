//! Empty nodes of the current build beside a member with an older release, which either has the data or is empty too.

use tidewater::devcluster::process::Signal;

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, WAIT_MAX};
use crate::common::until;
use crate::steps::FINALIZE;

const IN_SYNC: &str = "status --wait in-sync --timeout 90s";

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_20b9660_returns_to_a_wiped_majority() {
    old_member_returns("TIDEWATER_20B9660", 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_91e5e12c_returns_to_a_wiped_majority() {
    old_member_returns("TIDEWATER_91E5E12C", 8).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_542bf59b_returns_to_a_wiped_majority() {
    old_member_returns("TIDEWATER_542BF59B", 9).await;
}

/// That release knows no provisional record, so the two founders may have different versions until n3 arrives.
#[tokio::test(flavor = "multi_thread")]
async fn a_founder_of_542bf59b_completes_a_new_majority() {
    let mut cluster = Cluster::start_old("TIDEWATER_542BF59B", 3).await;
    for node in [3, 2, 1] {
        cluster.stop(node, Signal::Terminate).await;
        std::fs::remove_dir_all(&cluster.nodes.node(node).store).expect("removed");
    }
    cluster.spawn(1, New).await;
    cluster.spawn(2, Old).await;
    write(&cluster, 1, "before", "quorum").await;
    write(&cluster, 2, "meanwhile", "quorum").await;
    cluster.start(3, New).await;
    write(&cluster, 1, "after", "all").await;
    cluster.expect(New, IN_SYNC, 0).await;
    check(&cluster).await;
}

async fn old_member_returns(variable: &str, version: u64) {
    let mut cluster = Cluster::start_old(variable, 3).await;
    until_version(&cluster, &[1, 2, 3], version).await;
    write(&cluster, 1, "before", "all").await;
    for node in [3, 2, 1] {
        cluster.stop(node, Signal::Terminate).await;
    }
    for node in [1, 2] {
        std::fs::remove_dir_all(&cluster.nodes.node(node).store).expect("removed");
        cluster.spawn(node, New).await;
    }
    let newest = cluster.newest_versions().await;
    until_version(&cluster, &[1, 2], newest.cluster).await;
    write(&cluster, 1, "meanwhile", "quorum").await;
    let newer_types =
        ["RPUSH list a b", "ZADD scores 1 a 2 b", "PFADD seen a b", "XADD stream 1-1 a 1", "XGROUP CREATE stream g 0"];
    cluster.nodes.resp(1).await.run_all(&newer_types).await;

    cluster.start(3, Old).await;
    until_version(&cluster, &[1, 2, 3], version).await;
    write(&cluster, 1, "after", "all").await;
    cluster.expect(New, IN_SYNC, 0).await;
    check(&cluster).await;

    // n3 may have refused the frames that its peers sent before they had its version, so this stop counts none.
    cluster.nodes.stop(3).await;
    cluster.start(3, New).await;
    cluster.expect(New, FINALIZE, 0).await;
    cluster.until_at(newest).await;
    cluster.expect(New, IN_SYNC, 0).await;
    check(&cluster).await;
    for (node, level) in [(1, "one"), (3, "one"), (2, "all"), (3, "all")] {
        let reads = ["LLEN list", "LINDEX list 1", "ZCARD scores", "ZRANK scores b", "PFCOUNT seen", "XLEN stream"];
        let reads = reads.map(|read| format!("TW.WITH READ {level} -- {read}"));
        let replies = cluster.nodes.resp(node).await.pipeline(reads).await;
        assert_eq!(replies, [":2", "b", ":2", ":1", ":2", ":1"], "n{node} at {level}");
    }
    let delivered = cluster.nodes.resp(3).await.flat("XREADGROUP GROUP g c STREAMS stream >").await;
    assert_eq!(delivered, ["stream", "1-1", "a", "1"]);
}

async fn until_version(cluster: &Cluster, nodes: &[u16], version: u64) {
    for &node in nodes {
        // The first release reports no version.
        let has_version = async || cluster.total(&[node], "cluster_version").await.max(5) == version;
        until(&format!("n{node} runs at version {version}"), WAIT_MAX, has_version).await;
    }
}

async fn write(cluster: &Cluster, node: u16, name: &str, level: &str) {
    drop(cluster.resp(node).await);
    let mut resp = cluster.nodes.resp(node).await;
    let line = |command: &str| format!("TW.WITH WRITE {level} -- {}", command.replace('%', name));
    until("the node takes a write", WAIT_MAX, async || resp.line(&line("SET % 1")).await == "+OK").await;
    let commands =
        ["SADD set % gone:%", "SREM set gone:%", "HSET hash % 1", "INCR count", "SET gone:% 1", "DEL gone:%"];
    resp.run_all(&commands.map(line)).await;
}

async fn check(cluster: &Cluster) {
    for (node, level) in [(1, "one"), (3, "one"), (2, "all"), (3, "all")] {
        let reads = [
            "EXISTS before meanwhile after",
            "SCARD set",
            "HLEN hash",
            "GET count",
            "EXISTS gone:before gone:meanwhile gone:after",
        ];
        let reads = reads.map(|read| format!("TW.WITH READ {level} -- {read}"));
        let replies = cluster.nodes.resp(node).await.pipeline(reads).await;
        assert_eq!(replies, [":3", ":3", ":3", "3", ":0"], "n{node} at {level}");
    }
}
