//! Tests in which nodes join and leave under checked load at quorum: nothing is lost, duplicated or resurrected.

use std::time::Duration;

use serde_json::Value;
use tidewater::data::consistency::Consistency;

use crate::cluster::layout::{members, show};
use crate::common::{
    Cluster, Collection, LATEST_VERSION, Load, Resp, WAIT_MAX, Workload, free_ports, run_test, told, until,
};

const LONGEST: Duration = Duration::from_secs(300);
const CLIENTS: u32 = 4;

async fn start_load(cluster: &Cluster, consistency: Consistency) -> Load {
    cluster.until_in_sync(&cluster.client().await).await;
    let deletes = Some(consistency);
    let workload = Workload {
        clients: CLIENTS,
        consistency,
        deletes,
        collection: Some(Collection::Set),
        repeats: true,
        ..Workload::default()
    };
    let load = Load::start(cluster, workload).await;
    load.goes_on().await;
    load
}

#[test]
fn three_nodes_grow_to_five_and_shrink_to_three_new_ones_without_a_client_error() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, true).await;
        let load = start_load(&cluster, Consistency::default()).await;
        cluster.until_founded().await;

        let (four, five) = (cluster.start_joiner().await, cluster.start_joiner().await);
        let grow = cluster.plan(&format!("add {four} {five}")).await;
        let grown = cluster.operate(&format!("layout apply {grow} --wait --output json")).await.expect(0);
        assert_eq!(members(&grown.json()), ["n1", "n2", "n3", "n4", "n5"]);
        load.goes_on().await;

        // One change replaces the first three nodes with a sixth.
        let six = cluster.start_joiner().await;
        let add = cluster.plan(&format!("add {six}")).await;
        let replace = cluster.plan(&format!("remove n1 n2 n3 --plan {add}")).await;
        let shrunk = cluster.operate(&format!("layout apply {replace} --yes --wait --output json")).await.expect(0);
        assert_eq!(members(&shrunk.json()), ["n4", "n5", "n6"]);
        assert_eq!(shrunk.json()["layout"], 3);
        for number in 1..=3 {
            cluster.stop(number).await;
        }
        load.goes_on().await;
        load.stop_and_audit(&cluster).await.assert_no_errors();
    });
}

#[test]
fn dev_grows_one_node_to_three_and_removes_the_first_without_a_client_error() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(1, true).await;
        let load = start_load(&cluster, Consistency::default()).await;
        cluster.operate("dev --data data --remove-node 1").await.fails(2, &["the last node"]);
        for (flag, expected) in [
            ("--add-node", ["n2 has joined", "2 nodes, 2 owners"]),
            ("--add-node", ["n3 has joined", "3 nodes, 3 owners"]),
            ("--remove-node 1", ["n1 has left", "2 nodes, 2 owners"]),
        ] {
            let resized = cluster.operate(&format!("dev --data data {flag}")).await;
            // The harness adopts a new node first, so that it stops the node even if the test fails.
            cluster.local.poll();
            told(&resized.expect(0).out, &expected);
            load.goes_on().await;
        }
        assert_eq!(cluster.local.nodes().iter().map(|node| node.number).collect::<Vec<_>>(), [2, 3]);
        let ledger = load.stop_and_audit(&cluster).await;
        ledger.assert_no_errors();

        cluster.local.stop_all(WAIT_MAX).await;
        cluster.operate("dev --data data --add-node").await.fails(1, &["the cluster is not running"]);
        cluster.start_all().await;
        cluster.until_in_sync(&cluster.client().await).await;
        let status = cluster.operate("status").await.expect(0);
        assert!(
            status.out.contains(&format!("cluster version {LATEST_VERSION}")) && !status.out.contains("outdated"),
            "{status:#?}"
        );
        ledger.audit(&cluster.client().await.within(Duration::from_secs(10))).await;
    });
}

/// A rate at which a joiner needs minutes for the ballast, so that its change stays in the copy phase.
const SLOW: &str = "sync_rate = \"4KiB\"\ncluster = ";

/// Writes 1 MiB, and waits until the logs are trimmed, so that a joiner needs a full sync.
async fn write_ballast(cluster: &Cluster) {
    let client = cluster.client_in_sync(Duration::from_secs(10)).await;
    for at in 0..256 {
        client.set(format!("ballast:{at}"), vec![b'x'; 4_096]).await.expect("all nodes are up");
    }
    cluster.until_logs_are_trimmed(&client, WAIT_MAX * 3).await;
}

/// Starts a node that copies slowly, and returns the hash of the plan that adds it.
async fn plan_slow_joiner(cluster: &mut Cluster) -> String {
    let number = cluster.make_joiner();
    cluster.edit_settings(number, "cluster = ", SLOW);
    cluster.restart(number).await;
    cluster.plan(&format!("add {}", cluster.node(number).quic)).await
}

/// Applies a plan, and waits until node `number` has received a part of its data.
async fn apply_partly(cluster: &Cluster, plan: &str, number: usize) {
    let received = |shown: &Value| shown["nodes"][number - 1]["progress"]["bytes_received"].as_u64().unwrap_or(0);
    let before = received(&cluster.operate(&format!("layout apply {plan} --output json")).await.expect(0).json());
    until("the joiner receives rows", WAIT_MAX * 3, async || received(&show(cluster).await) > before + 4_096).await;
    assert_eq!(show(cluster).await["change"]["phase"], "copy");
}

#[test]
fn backups_policies_and_addresses_work_during_a_change_beside_a_dead_member() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make_resizable(3, 1, false).await.started().await;
        cluster.until_founded().await;
        write_ballast(&cluster).await;
        let plan = plan_slow_joiner(&mut cluster).await;
        apply_partly(&cluster, &plan, 4).await;
        cluster.kill(3).await;
        let notify = "CONFIG SET notify-keyspace-events Ex";
        assert_eq!(Resp::connect(&cluster.node(1).resp).await.line(notify).await, "+OK");
        let moved = cluster.plan(&format!("set n3 --http 127.0.0.1:{}", free_ports(1))).await;
        cluster.operate(&format!("layout apply {moved}")).await.expect(0);
        told(&cluster.operate(&format!("layout apply {plan}")).await.expect(0).out, &["applied already"]);
        told(&cluster.operate("backup create").await.expect(0).out, &["is partial"]);
        cluster.operate("policy add --prefix cart: --fallback one --wait-timeout 1s").await.fails(3, &["n3"]);
        let add_serial = "policy add --prefix lock: --serial";
        let pending = cluster.operate(&format!("{add_serial} --wait-timeout 1s")).await;
        pending.fails(3, &["n3", "a layout change is in progress"]);

        let (old, new) = (cluster.node(3).quic.clone(), format!("127.0.0.1:{}", free_ports(1)));
        let plan = cluster.plan(&format!("set n3 --quic {new} --resp {new}")).await;
        cluster.operate(&format!("layout apply {plan}")).await.expect(0);
        told(&cluster.operate(&format!("layout apply {plan}")).await.expect(0).out, &["applied already"]);
        assert_eq!(show(&cluster).await["change"]["phase"], "copy");
        cluster.operate("layout abort --yes --wait --wait-timeout 90s").await.expect(0);
        cluster.edit_settings(3, &old, &new);
        cluster.restart(3).await;
        let ended = cluster.operate("layout show --wait --output json").await.expect(0).json();
        assert!(members(&ended) == ["n1", "n2", "n3"] && ended["nodes"][2]["quic"] == new, "{ended}");
        cluster.operate(add_serial).await.expect(0);
        told(&cluster.operate("policy list").await.expect(0).out, &["cart:", "lock:"]);
    });
}

#[test]
fn a_change_survives_an_abort_a_killed_joiner_and_a_partition() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, true).await;
        cluster.until_founded().await;
        write_ballast(&cluster).await;
        // A delete may miss a write that a fallback node acknowledged, so the audit needs strict quorums during faults.
        let load = start_load(&cluster, Consistency { owners_only: true, ..Consistency::default() }).await;

        let plan = plan_slow_joiner(&mut cluster).await;
        apply_partly(&cluster, &plan, 4).await;
        told(&cluster.operate("status").await.expect(0).out, &["changing to layout 2: copy, "]);
        cluster.operate("layout set n1 --weight 2").await.fails(1, &["another layout change is in progress"]);
        cluster.operate("layout abort").await.fails(2, &["--yes"]);
        let aborted = cluster.operate("layout abort --yes --wait --output json").await.expect(0).json();
        assert!(aborted["layout"] == 1 && members(&aborted) == ["n1", "n2", "n3"], "{aborted}");

        // The plan is still valid, and the joiner has left cleanly.
        apply_partly(&cluster, &plan, 4).await;
        cluster.kill(4).await;
        load.goes_on().await;
        cluster.operate("layout show --wait --wait-timeout 1s").await.fails(1, &["still in progress", "n4 (down)"]);
        cluster.edit_settings(4, SLOW, "cluster = ");
        cluster.restart(4).await;
        let grown = cluster.operate("layout show --wait --output json").await.expect(0).json();
        assert_eq!(members(&grown), ["n1", "n2", "n3", "n4"]);

        let plan = plan_slow_joiner(&mut cluster).await;
        apply_partly(&cluster, &plan, 5).await;
        cluster.operate("faults cut n1 n2,n3,n4").await.expect(0);
        cluster.stop(5).await;
        cluster.edit_settings(5, SLOW, "cluster = ");
        cluster.restart(5).await;
        load.goes_on().await;
        cluster.operate("faults heal").await.expect(0);
        let grown = cluster.operate("layout show --wait --output json").await.expect(0).json();
        assert_eq!(members(&grown), ["n1", "n2", "n3", "n4", "n5"]);

        load.goes_on().await;
        // Clients of the isolated node may have seen errors.
        load.stop_and_audit(&cluster).await;
        let client = cluster.client().await.within(Duration::from_secs(10));
        for at in 0..256 {
            let value = client.get(format!("ballast:{at}")).await.expect("all nodes are up").value;
            assert_eq!(value.map(|value| value.len()), Some(4_096), "ballast:{at}");
        }
    });
}
