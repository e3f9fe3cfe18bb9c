//! The procedures of `docs/recovery.md`: the ways out when too few members can vote.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::layout::{assert_keys_are_kept, members, start};
use crate::common::{Cluster, free_ports, run_test, told};

const LONGEST: Duration = Duration::from_secs(240);

async fn start_in_sync(nodes: u16) -> Cluster {
    let cluster = start(nodes).await;
    cluster.until_in_sync(&cluster.client().await).await;
    cluster
}

/// Previews and carries out a recovery, checks the remaining members and the keys, and returns the preview.
async fn recover(cluster: &Cluster, survivors: &[&str]) -> Value {
    let preview = cluster.operate("layout recover --output json --timeout 3s").await.expect(0).json();
    assert_eq!(preview["survivors"], json!(survivors));
    let line = format!("layout recover {} --yes --wait --output json", preview["hash"].as_str().expect("a hash"));
    assert_eq!(members(&cluster.operate(&line).await.expect(0).json()), survivors);
    assert_keys_are_kept(cluster).await;
    preview
}

#[test]
fn one_member_is_gone_and_another_has_a_new_disk() {
    run_test(LONGEST, async {
        let mut cluster = start_in_sync(3).await;
        cluster.operate("layout recover").await.fails(1, &["nothing to recover"]);
        cluster.destroy(3).await;
        cluster.destroy(2).await;
        cluster.restart(2).await;
        cluster.until_founded().await;
        assert_eq!(recover(&cluster, &["n1", "n2"]).await["new_stores"], json!(["n2"]));
    });
}

#[test]
fn the_last_of_three_members_continues_and_fences_the_others() {
    run_test(LONGEST, async {
        let mut cluster = start_in_sync(3).await;
        cluster.kill(2).await;
        cluster.kill(3).await;
        cluster.until_connected(&[1]).await;
        let (stale, preview, doctor) = tokio::join!(
            cluster.operate("layout recover 0123456789abcdef --yes"),
            cluster.operate("layout recover"),
            cluster.operate("doctor --read-only")
        );
        assert!(doctor.out.contains("layout recover") && !doctor.out.contains("evict"), "{doctor:?}");
        stale.fails(1, &["differ from the preview"]);
        told(&preview.expect(0).out, &["32 of 32 partitions lose a quorum", "cut off: n2, n3", "Nothing has changed"]);
        recover(&cluster, &["n1"]).await;
        let on_n1 = async |line| cluster.operate(&format!("{line} --connect {}", cluster.node(1).quic)).await;
        told(&on_n1("doctor").await.expect(1).out, &["fail  replication   every key lacks copies", "layout add"]);
        told(&on_n1("status").await.expect(1).out, &["1 member for 3 replicas"]);
        for (line, code) in [("status --wait in-sync", 1), ("status --wait up", 1), ("status --wait level", 0)] {
            told(&on_n1(line).await.expect(code).out, &["1 member for 3 replicas"]);
        }
        assert_eq!(cluster.metric(1, "copies_missing").await, 2);

        assert_eq!(cluster.resp(1).await.line("DEL key:0").await, ":1");
        cluster.restart(2).await;
        cluster.until_logged(2, "is retired and serves no data").await;
        assert_eq!(cluster.resp(1).await.line("GET key:0").await, "(nil)");
    });
}

#[test]
fn doctor_fails_on_the_two_clusters_that_two_recoveries_leave() {
    run_test(LONGEST, async {
        let mut cluster = start_in_sync(2).await;
        let recover_alone = async |cluster: &Cluster| {
            let hash = cluster.plan("recover --timeout 2s").await;
            cluster.operate(&format!("layout recover {hash} --yes --wait --timeout 2s")).await.expect(0);
        };
        cluster.stop(2).await;
        recover_alone(&cluster).await;
        cluster.stop(1).await;
        cluster.restart(2).await;
        recover_alone(&cluster).await;
        cluster.restart(1).await;
        told(&cluster.operate("doctor").await.expect(1).out, &["fail  identity", "2 separate clusters: n1 ("]);
    });
}

#[test]
fn the_backup_of_five_members_is_restored_on_four() {
    run_test(LONGEST, async {
        let mut cluster = start_in_sync(5).await;
        cluster.operate("backup create").await.expect(0);
        for number in 1..=5 {
            cluster.destroy(number).await;
        }
        let lines = [1, 2, 3, 4].map(|number| format!("restore --config data/n{number}/node.toml --restore-id test"));
        for restored in futures_util::future::join_all(lines.iter().map(|line| cluster.operate(line))).await {
            restored.expect(0);
        }
        for number in 1..=4 {
            cluster.restart(number).await;
        }
        assert_eq!(recover(&cluster, &["n1", "n2", "n3", "n4"]).await["partitions"]["quorum_lost"], 0);
    });
}

#[test]
fn two_lost_machines_are_replaced_at_new_addresses() {
    run_test(LONGEST, async {
        let mut cluster = start_in_sync(3).await;
        let moves = [2, 3].map(|number| (number, format!("127.0.0.1:{}", free_ports(1))));
        for (number, address) in &moves {
            cluster.destroy(*number).await;
            // Each replacement knows its own new address, and the old one of the other.
            cluster.edit_settings(*number, &cluster.node(*number).quic, address);
        }
        cluster.restart(2).await;
        cluster.restart(3).await;
        let seeds = format!("--connect {} --timeout 3s", cluster.node(1).quic);
        let mut earlier = String::new();
        for (number, address) in &moves {
            let hash = cluster.plan(&format!("set n{number} --quic {address} --resp {address} {seeds}{earlier}")).await;
            earlier = format!(" --plan {hash}");
        }
        cluster.operate(&format!("layout apply{} {seeds}", earlier.trim_start_matches(" --plan"))).await.expect(0);
        cluster.until_all_see_each_other().await;
        assert_keys_are_kept(&cluster).await;
    });
}
