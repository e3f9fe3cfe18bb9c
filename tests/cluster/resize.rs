//! Tests in which nodes join and leave under checked load at quorum: nothing is lost, duplicated or resurrected.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::Value;
use tidewater::admin::ClusterStatus;
use tidewater::data::consistency::Consistency;
use tidewater::{Client, ClientOptions};
use tokio::task::JoinSet;

use crate::commands::told;
use crate::harness::{Cluster, LATEST_VERSION, WAIT_MAX, until, within};
use crate::layout::{members, show};
use crate::ledger::Ledger;

const LONGEST: Duration = Duration::from_secs(300);
const CLIENTS: usize = 4;

/// Clients that write until the load is audited.
struct Load {
    ledger: Arc<Ledger>,
    clients: JoinSet<()>,
}

impl Load {
    async fn start(cluster: &Cluster, consistency: Consistency) -> Self {
        cluster.until_in_sync(&cluster.client().await).await;
        let (ledger, mut clients) = (Arc::new(Ledger::with_deletes()), JoinSet::new());
        for number in 0..CLIENTS {
            let options = ClientOptions { timeout: Duration::from_secs(10), consistency, ..cluster.client_options() };
            let (client, ledger) = (Client::connect(options).await.expect("all nodes are up"), ledger.clone());
            clients.spawn(async move { ledger.write_until_stopped(client, number).await });
        }
        let load = Self { ledger, clients };
        load.goes_on().await;
        load
    }

    /// Waits until the cluster has acknowledged some more writes.
    async fn goes_on(&self) {
        let acknowledged = || self.ledger.acknowledged.load(Ordering::Relaxed);
        let before = acknowledged();
        until("writes are acknowledged", WAIT_MAX * 3, async || acknowledged() > before + 200).await;
    }

    /// Ends the load, checks every key on all its owners, and returns the errors that the clients saw.
    async fn audit(self, cluster: &Cluster) -> Vec<String> {
        self.goes_on().await;
        self.ledger.stop.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        let client = cluster.client().await.within(Duration::from_secs(10));
        cluster.until_in_sync(&client).await;
        let wrong = self.ledger.audit(&client).await;
        assert!(wrong.is_empty(), "{} keys are wrong: {:#?}", wrong.len(), &wrong[..wrong.len().min(8)]);
        self.ledger.errors.lock().expect("no panic under it").iter().take(8).cloned().collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_grow_to_five_and_shrink_to_three_new_ones_without_a_client_error() {
    within(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, true).await;
        let load = Load::start(&cluster, Consistency::default()).await;
        cluster.operate("upgrade finalize --yes").await.expect(0);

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
        assert_eq!(load.audit(&cluster).await, [""; 0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_grows_one_node_to_three_and_removes_the_first_without_a_client_error() {
    within(LONGEST, async {
        let mut cluster = Cluster::start_resizable(1, true).await;
        let load = Load::start(&cluster, Consistency::default()).await;
        told(&cluster.operate("dev --data data --remove-node 1").await.expect(2).err, &["the last node"]);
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
        let ledger = load.ledger.clone();
        assert_eq!(load.audit(&cluster).await, [""; 0]);

        cluster.local.stop_all(WAIT_MAX).await;
        told(&cluster.operate("dev --data data --add-node").await.expect(1).err, &["the cluster is not running"]);
        cluster.start_all().await;
        cluster.until_in_sync(&cluster.client().await).await;
        let status = cluster.operate("status").await.expect(0);
        assert!(
            status.out.contains(&format!("cluster version {LATEST_VERSION}")) && !status.out.contains("outdated"),
            "{status:#?}"
        );
        assert_eq!(ledger.audit(&cluster.client().await.within(Duration::from_secs(10))).await, [""; 0]);
    })
    .await;
}

/// A rate at which a joiner needs minutes for the ballast, so that its change stays in the copy phase.
const SLOW: &str = "sync_rate = \"4KiB\"\ncluster = ";

/// Writes 1 MiB, and waits until the logs are trimmed, so that a joiner needs a full sync.
async fn write_ballast(cluster: &Cluster) {
    let client = cluster.client().await.within(Duration::from_secs(10));
    cluster.until_in_sync(&client).await;
    for at in 0..256 {
        client.set(format!("ballast:{at}"), vec![b'x'; 4_096]).await.expect("all nodes are up");
    }
    until("the logs are empty", WAIT_MAX * 3, async || {
        let status = ClusterStatus::poll(&client, Duration::from_secs(2)).await;
        status.nodes.iter().all(|(_, status)| status.as_ref().is_ok_and(|status| status.log_entries == 0))
    })
    .await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_survives_an_abort_a_killed_joiner_and_a_partition() {
    within(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, true).await;
        cluster.operate("upgrade finalize --yes").await.expect(0);
        write_ballast(&cluster).await;
        // A delete may miss a write that a fallback node acknowledged, so the audit needs strict quorums during faults.
        let load = Load::start(&cluster, Consistency { owners_only: true, ..Consistency::default() }).await;

        let plan = plan_slow_joiner(&mut cluster).await;
        apply_partly(&cluster, &plan, 4).await;
        told(&cluster.operate("status").await.expect(0).out, &["changing to layout 2: copy, "]);
        told(
            &cluster.operate("layout set n1 --weight 2").await.expect(1).err,
            &["another layout change is in progress"],
        );
        told(&cluster.operate("layout abort").await.expect(2).err, &["--yes"]);
        let aborted = cluster.operate("layout abort --yes --wait --output json").await.expect(0).json();
        assert!(aborted["layout"] == 1 && members(&aborted) == ["n1", "n2", "n3"], "{aborted}");

        // The plan is still valid, and the joiner has left cleanly.
        apply_partly(&cluster, &plan, 4).await;
        cluster.kill(4).await;
        load.goes_on().await;
        let stalled = cluster.operate("layout show --wait --wait-timeout 1s").await.expect(1);
        told(&stalled.err, &["still in progress", "n4 (down)"]);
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
        assert_eq!(show(&cluster).await["stable"], false, "a change needs every member");
        cluster.operate("faults heal").await.expect(0);
        let grown = cluster.operate("layout show --wait --output json").await.expect(0).json();
        assert_eq!(members(&grown), ["n1", "n2", "n3", "n4", "n5"]);

        // Clients of the isolated node may have seen errors.
        load.audit(&cluster).await;
        let client = cluster.client().await.within(Duration::from_secs(10));
        for at in 0..256 {
            let value = client.get(format!("ballast:{at}")).await.expect("all nodes are up").value;
            assert_eq!(value.map(|value| value.len()), Some(4_096), "ballast:{at}");
        }
    })
    .await;
}
