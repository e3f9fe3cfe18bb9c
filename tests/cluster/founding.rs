//! A new cluster with a late member, and a wiped majority that looks like one.

use std::time::Duration;

use crate::common::{Cluster, LATEST_VERSION, Resp, WAIT_MAX, run_test, until};

const LONGEST: Duration = Duration::from_secs(180);

async fn until_reply(resp: &mut Resp, line: &str, reply: &str) {
    until(&format!("{line} replies {reply}"), WAIT_MAX, async || resp.line(line).await == reply).await;
}

async fn until_all_have_met(cluster: &Cluster, nodes: u16) {
    for node in 1..=nodes {
        until("the founding ends", WAIT_MAX, async || cluster.metric(node, "cluster_founding").await == 0).await;
    }
}

#[test]
fn a_removed_member_stays_removed_through_a_cut_while_one_node_is_late() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(4).await.with_faults().with("layout", "partitions = 64");
        for node in 1..=3 {
            cluster.restart(node).await;
        }
        cluster.until_connected(&[1, 2, 3]).await;
        let (mut resp, mut number) = (cluster.resp(2).await, 0);
        until_reply(&mut resp, "EXISTS none", ":0").await;
        until("a key has the owners n1, n2 and n3", LONGEST, async || {
            number += 1;
            let place = resp.flat(&format!("TW.WHERE room:{number}")).await;
            let position = |name| place.iter().position(|word| word == name).expect("every node is listed");
            position("n1") < position("n2").min(position("n3")) && position("n2").max(position("n3")) < position("n4")
        })
        .await;
        let strict = |level: &str, name: &str, argument: &str| -> Vec<String> {
            let prefix = format!("TW.WITH OWNERS yes READ {level} WRITE {level} TIMEOUT 10000");
            (0..5).map(|key| format!("{prefix} -- {name} {{room:{number}}}:{key} {argument}")).collect()
        };
        until_reply(&mut resp, &strict("all", "SISMEMBER", "ada")[0], ":0").await;
        assert_eq!(resp.pipeline(strict("all", "SADD", "ada")).await, [":1"; 5]);
        assert_eq!(resp.pipeline(strict("all", "EXPIRE", "3600")).await, [":1"; 5]);
        // A strict quorum does not count an owner that is still catching up.
        until("the partitions without n4 have caught up", LONGEST, async || {
            let (mut owned, mut caught_up) = (0, 0);
            for node in 1..=3 {
                owned += cluster.metric(node, "partitions_owned").await;
                caught_up += cluster.metric(node, "partitions_caught_up").await;
            }
            // Each partition has two of these owners, and one without n4 has a third.
            caught_up > 0 && caught_up / 3 + 2 * 64 == owned
        })
        .await;
        cluster.operate("faults cut n1 n2,n3 --one-way").await.expect(0);
        assert_eq!(resp.pipeline(strict("quorum", "SADD", "eve")).await, [":1"; 5]);
        assert_eq!(resp.pipeline(strict("quorum", "SREM", "eve")).await, [":1"; 5]);

        cluster.restart(4).await;
        cluster.operate("faults heal").await.expect(0);
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        assert_eq!(resp.pipeline(strict("all", "SISMEMBER", "eve")).await, [":0"; 5]);
    });
}

#[test]
fn a_majority_serves_the_latest_version_and_its_sessions_outlast_the_arrival_of_the_last_member() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(3).await.with("layout", "partitions = 16");
        cluster.restart(2).await;
        let refusal = cluster.resp(2).await.line("TW.WITH WRITE one -- SET early 1").await;
        assert!(refusal.starts_with('-') && refusal.contains("n1, n3"), "{refusal}");
        assert_eq!(cluster.page(2, "/ready?level=one").await.0, 503);

        cluster.restart(3).await;
        until_reply(&mut cluster.resp(2).await, "SET first 1", "+OK").await;
        assert_eq!(cluster.metric(2, "cluster_version").await, LATEST_VERSION);
        cluster.stop(2).await;
        cluster.restart(2).await;
        let mut resp = cluster.resp(2).await;
        until_reply(&mut resp, "EXISTS first", ":1").await;
        resp.run_all(&["XADD stream 1-1 a 1", "RPUSH list a", "EVAL return(1) 1 first"]).await;
        let token = resp.flat("TW.WITH SESSION new -- SET second 2").await.pop().expect("a token");

        // The late member's first start has failed before it opened its store.
        drop(tidewater::internal::storage::DataFolder::open(&cluster.node(1).store, "n1", "dev", "").expect("created"));
        cluster.restart(1).await;
        until_all_have_met(&cluster, 3).await;
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        let mut late = cluster.resp(1).await;
        assert_eq!(late.flat(&format!("TW.WITH SESSION {token} -- GET second")).await[0], "2");
        assert_eq!(late.pipeline(["XLEN stream", "LLEN list", "EXISTS early"]).await, [":1", ":1", ":0"]);
    });
}

#[test]
fn a_recovery_gives_up_a_member_that_never_starts() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(4).await.with("layout", "partitions = 16");
        for node in 1..=3 {
            cluster.restart(node).await;
        }
        cluster.until_connected(&[1, 2, 3]).await;
        until_reply(&mut cluster.resp(1).await, "SET lock:a 1", "+OK").await;
        let hash = cluster.plan("recover --timeout 3s").await;
        cluster.operate(&format!("layout recover {hash} --yes --wait --timeout 3s")).await.expect(0);
        cluster.operate("policy add --prefix lock: --serial").await.expect(0);
        assert_eq!(cluster.resp(2).await.line("SETNX lock:a 2").await, ":0");
    });
}

#[test]
fn a_wiped_majority_rejoins_the_member_that_has_the_data() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(3).await.with("layout", "partitions = 16").started().await;
        until_all_have_met(&cluster, 3).await;
        until_reply(&mut cluster.resp(1).await, "TW.WITH WRITE all -- SET before 1", "+OK").await;
        cluster.stop(3).await;
        for node in [1, 2] {
            cluster.destroy(node).await;
        }
        for node in [1, 2] {
            cluster.restart(node).await;
        }
        until_reply(&mut cluster.resp(1).await, "SET meanwhile 1", "+OK").await;

        cluster.restart(3).await;
        until_all_have_met(&cluster, 3).await;
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        for node in 1..=3 {
            assert_eq!(cluster.resp(node).await.line("TW.WITH READ one -- EXISTS before meanwhile").await, ":2");
        }
    });
}
