//! Layout changes, evictions and garbage beside a member that is down or has a full disk.

use std::time::Duration;

use crate::cluster::backup::noise;
use crate::cluster::bad_input::SmallDisk;
use crate::cluster::layout::{members, show};
use crate::common::{Cluster, WAIT_MAX, run_test, told, until};

const LONGEST: Duration = Duration::from_secs(300);
const WAIT: &str = "--yes --wait --wait-timeout 90s --output json";

fn lines(command: &str, prefix: &str, count: u32) -> Vec<String> {
    (0..count).map(|key| command.replace("KEY", &format!("{prefix}{key}"))).collect()
}

#[test]
fn a_node_joins_beside_a_dead_member_which_then_returns_with_its_disk() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(4, false).await;
        cluster.until_founded().await;
        let mut resp = cluster.resp(1).await;
        resp.run_all(&[lines("SET KEY v", "kept", 100), lines("SET KEY v", "gone", 50)].concat()).await;
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        cluster.kill(4).await;
        let joiner = cluster.start_joiner().await;
        resp.run_all(&lines("SET KEY v", "later", 50)).await;
        let plan = cluster.plan(&format!("add {joiner}")).await;
        let grown = cluster.operate(&format!("layout apply {plan} {WAIT}")).await.expect(0).json();
        assert!(members(&grown).len() == 5 && grown["nodes"][3]["absent"] == true, "{grown:#}");
        resp.run_all(&lines("DEL KEY", "gone", 50)).await;
        assert_eq!(resp.pipeline(lines("TW.WITH OWNERS yes -- GET KEY", "kept", 100)).await, ["v"; 100]);
        let at_all = resp.pipeline(lines("TW.WITH READ all OWNERS yes -- GET KEY", "kept", 100)).await;
        assert!(at_all.iter().any(|reply| reply.contains("n4 (absent")), "{at_all:?}");

        cluster.restart(4).await;
        until("n4 takes part again", 3 * WAIT_MAX, async || cluster.total("members_absent").await == 0).await;
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        let mut returned = cluster.resp(4).await;
        for (prefix, count, expected) in [("kept", 100, ":1"), ("later", 50, ":1"), ("gone", 50, ":0")] {
            let replies = returned.pipeline(lines("TW.WITH READ all OWNERS yes -- EXISTS KEY", prefix, count)).await;
            assert!(replies.iter().all(|reply| reply == expected), "{prefix}: {replies:?}");
        }
    });
}

/// Starts a cluster in which n3 has `disk`, and writes 2 MB.
async fn start_with_small_disk(nodes: u16, disk: &SmallDisk) -> Cluster {
    let cluster = Cluster::make_resizable(nodes, 1, false).await;
    disk.hold_store(&cluster, 3);
    let cluster = cluster.started().await;
    cluster.until_founded().await;
    let client = cluster.client_in_sync(WAIT_MAX).await;
    for key in 0..200 {
        client.set(format!("large{key}"), noise(key, 10_000)).await.expect("all nodes have room");
    }
    cluster.until_in_sync(&client).await;
    disk.fill(50 << 20);
    until("the disk is full", WAIT_MAX, async || cluster.metric(3, "disk_low").await == 1).await;
    cluster
}

#[test]
fn a_full_disk_does_not_block_the_node_that_relieves_it() {
    let Some(disk) = SmallDisk::mount() else { return };
    run_test(LONGEST, async {
        let mut cluster = start_with_small_disk(3, &disk).await;
        let mut resp = cluster.resp(1).await;
        resp.run_all(&lines("SET KEY v", "later", 100)).await;
        let joiner = cluster.start_joiner().await;
        let plan = cluster.plan(&format!("add {joiner}")).await;
        cluster.operate(&format!("layout apply {plan} {WAIT}")).await.expect(0);
        assert!(cluster.metric(3, "partitions_released_total").await > 0);
        for (prefix, count) in [("large", 200), ("later", 100)] {
            let replies = resp.pipeline(lines("TW.WITH OWNERS yes -- EXISTS KEY", prefix, count)).await;
            assert!(replies.iter().all(|reply| reply == ":1"), "{prefix}: {replies:?}");
        }
    });
}

#[test]
fn an_eviction_that_would_fill_a_disk_is_refused_until_a_plan_adds_a_node() {
    let Some(disk) = SmallDisk::mount() else { return };
    run_test(LONGEST, async {
        let mut cluster = start_with_small_disk(4, &disk).await;
        cluster.kill(4).await;
        cluster.operate("layout evict n4 --yes").await.fails(1, &["n3 needs", "Nothing was changed", "--plan"]);
        assert_eq!(show(&cluster).await["nodes"][3]["role"], "member");

        disk.empty();
        until("the disk has room", WAIT_MAX, async || cluster.metric(3, "disk_low").await == 0).await;
        let joiner = cluster.start_joiner().await;
        let add = cluster.plan(&format!("add {joiner}")).await;
        let replaced = cluster.operate(&format!("layout evict n4 --plan {add} {WAIT}")).await.expect(0).json();
        assert!(members(&replaced) == ["n1", "n2", "n3", "n5"] && replaced["layout"] == 2, "{replaced:#}");
        let replies = cluster.resp(5).await.pipeline(lines("TW.WITH OWNERS yes -- EXISTS KEY", "large", 200)).await;
        assert_eq!(replies, [":1"; 200]);
    });
}

#[test]
fn popped_jobs_leave_the_disk_during_an_outage() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make_resizable(3, 1, false).await.with("", "op_id_window = '4s'").started().await;
        cluster.until_founded().await;
        cluster.kill(3).await;
        let mut resp = cluster.resp(1).await;
        resp.run_all(&lines("RPUSH jobs KEY", "job", 50)).await;
        for job in 0..50 {
            assert_eq!(resp.flat("BLPOP jobs 5").await.last(), Some(&format!("job{job}")));
        }
        let are_dropped = async || cluster.metric(1, "op_ids_forgotten_total").await >= 50;
        until("the IDs are dropped", 5 * WAIT_MAX, are_dropped).await;
    });
}

#[test]
fn the_countdown_to_a_fence_survives_the_restart_of_every_member() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make_resizable(3, 1, false).await.with("", "horizon = '60s'").started().await;
        cluster.until_founded().await;
        // A member consents to a fence only after it has caught up once.
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        let first_epoch = cluster.metric(1, "cluster_epoch").await;
        cluster.kill(3).await;
        // Each further epoch records a sixteenth of the maximum downtime.
        let is_half_over = async || cluster.metric(1, "cluster_epoch").await >= first_epoch + 8;
        until("half of the time is recorded", 5 * WAIT_MAX, is_half_over).await;
        for number in [1, 2] {
            cluster.stop(number).await;
            cluster.restart(number).await;
        }
        cluster.until_connected(&[1, 2]).await;
        let status = cluster.page(1, "/status").await.1;
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        let absence = &status["peers"][1]["absence"];
        assert!(absence["left_ms"].as_u64().is_some_and(|left_ms| left_ms <= 30_000), "{status:#}");
        until("n3 is fenced", 5 * WAIT_MAX, async || cluster.log(1).contains("n3 exceeded the maximum downtime")).await;
        cluster.restart(3).await;
        until("n3 learns of its fence", WAIT_MAX, async || cluster.page(3, "/health").await.0 == 503).await;
        told(&cluster.page(3, "/health").await.1, &["maximum downtime"]);
    });
}
