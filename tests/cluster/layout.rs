//! Tests that each situation gives `tidewater layout` and `tidewater upgrade` one clear outcome and exit code.

use std::time::Duration;

use serde_json::Value;
use tidewater::data::consistency::{Consistency, Level};

use crate::cluster::bad_input::SmallDisk;
use crate::common::{Cluster, LATEST_VERSION, WAIT_MAX, free_ports, run_test, told, until};

const LONGEST: Duration = Duration::from_secs(240);
const KEYS: usize = 64;

/// Returns the output of `layout show --output json`.
pub async fn show(cluster: &Cluster) -> Value {
    cluster.operate("layout show --output json").await.expect(0).json()
}

/// Returns the members' names from the JSON form of a stable layout.
#[track_caller]
pub fn members(shown: &Value) -> Vec<String> {
    assert_eq!(shown["stable"], true, "{shown}");
    let name = |node: &Value| node["name"].as_str().expect("a name").to_owned();
    shown["nodes"].as_array().expect("a list").iter().map(name).collect()
}

/// Starts a cluster that holds some keys.
pub async fn start(nodes: u16) -> Cluster {
    let cluster = Cluster::start_resizable(nodes, false).await;
    cluster.until_founded().await;
    let client = cluster.client_in_sync(WAIT_MAX).await;
    for at in 0..KEYS {
        client.set(format!("key:{at}"), at.to_string()).await.expect("all nodes are up");
    }
    cluster
}

/// Checks that every owner has the keys that [`start`] wrote.
pub async fn assert_keys_are_kept(cluster: &Cluster) {
    let all = Consistency { read: Level::All, owners_only: true, ..Consistency::default() };
    let client = cluster.client().await.with(all).within(WAIT_MAX);
    cluster.until_in_sync(&client).await;
    for at in 0..KEYS {
        let read = client.get(format!("key:{at}")).await.expect("all owners are up");
        assert!(read.value == Some(at.to_string().into()) && read.receipt.disagreed.is_empty(), "{read:?}");
    }
}

#[test]
fn a_change_needs_an_admin_certificate_and_a_new_name() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_small(2).await;
        let status = cluster.operate("status --output json").await.expect(0).json();
        assert!(
            status["cluster_version"] == LATEST_VERSION && status["nodes"][1]["protocol"] == LATEST_VERSION,
            "{status}"
        );
        told(
            &cluster.operate("upgrade finalize").await.expect(0).out,
            &[&format!("already runs at version {LATEST_VERSION}")],
        );

        let plain = cluster.path().join("plain");
        std::fs::create_dir(&plain).expect("created");
        for file in ["ca.crt", "client.crt", "client.key"] {
            std::fs::copy(cluster.local.tls_dir().join(file), plain.join(file)).expect("copied");
        }
        cluster.operate("layout set n1 --weight 2 --tls-dir plain").await.fails(1, &["needs an admin certificate"]);
        told(&cluster.operate("layout show --tls-dir plain").await.expect(0).out, &["2 members", "is stable"]);

        cluster.operate("layout remove n1").await.fails(2, &["2 replicas need 2 members"]);
        cluster.operate("layout remove n7").await.fails(4, &["no member n7; it has n1, n2"]);
        cluster.operate("layout apply 0123456789abcdef").await.fails(4, &["no reachable member has the plan"]);
        cluster.operate("layout abort --yes").await.fails(1, &["no layout change is in progress"]);
        cluster.operate("layout evict n2 --yes").await.fails(1, &["n2 is up"]);
        let lower = cluster.operate("layout remove n1 --replicas 1").await.expect(0).out;
        told(&lower, &["remove n1", "DISK NEEDED", "Balance: ", "Warning: each key has one copy"]);
        let apply = lower.lines().last().and_then(|line| line.trim().strip_prefix("tidewater ")).expect("a command");
        cluster.operate(apply).await.fails(2, &["Add --yes"]);

        cluster
            .operate(&format!("layout add {}", cluster.node(2).quic))
            .await
            .fails(1, &["the name n2 is already taken"]);
        let third = cluster.make_joiner();
        let waiting = format!("layout add {}", cluster.node(third).quic);
        cluster.operate(&waiting).await.fails(1, &["cannot join: it does not answer"]);
        cluster.edit_settings(third, "name = \"n3\"", "name = \"n2\"");
        cluster.edit_settings(third, "\"n3.", "\"../n2/n2.");
        let twin = cluster.operate("node --config data/n3/node.toml").await;
        assert_ne!(twin.code, 0);
        told(&format!("{}{}", twin.out, twin.err), &["a member called n2 is already running"]);
        assert_eq!(show(&cluster).await["layout"], 1);
    });
}

#[test]
fn a_change_that_breaks_a_policy_needs_consent_and_fails_doctor() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        let apply = async |cluster: &Cluster, change: &str, flags: &str| {
            cluster.operate(&format!("layout apply {} --wait{flags}", cluster.plan(change).await)).await
        };
        apply(&cluster, "set n3 --zone east", "").await.expect(0);
        cluster.operate("policy add --prefix apart: --zones 2").await.expect(0);
        cluster.operate("policy add --prefix order: --write three").await.expect(0);
        apply(&cluster, "set n3 --zone z1", "").await.fails(2, &["apart:", "ZONES 2", "--yes"]);
        apply(&cluster, "set --replicas 2", "").await.fails(2, &["order:", "WRITE 3", "--yes"]);
        apply(&cluster, "set --replicas 2", " --yes").await.expect(0);
        told(&cluster.operate("doctor").await.expect(1).out, &["fail  policies", "order:"]);
        cluster.operate("policy add --prefix order: --write all").await.expect(0);
        told(&cluster.operate("doctor").await.expect(0).out, &["ok    policies"]);
        let shrink =
            format!("layout members {} --remove-only --yes --keep-policies", cluster.local.addresses()[..2].join(" "));
        cluster.operate(&shrink).await.fails(2, &["apart:", "Nothing was changed"]);
        cluster.stop(3).await;
        let same_members = format!("layout members {} --wait-timeout 1s", cluster.local.addresses().join(" "));
        cluster.run(&same_members).await.fails(1, &["down: n3"]);
        cluster.run("layout evict n3").await.fails(2, &["apart:", "--yes"]);
    });
}

#[test]
fn of_two_operators_one_wins_and_the_other_plan_is_stale() {
    run_test(LONGEST, async {
        let cluster = start(3).await;
        let plans = [cluster.plan("set n1 --zone east").await, cluster.plan("set n2 --zone west").await];
        let [first, second] = plans.each_ref().map(|plan| format!("layout apply {plan}"));
        let outcomes: [_; 2] = tokio::join!(cluster.operate(&first), cluster.operate(&second)).into();
        let winner = usize::from(outcomes[0].code != 0);
        assert_eq!([outcomes[winner].code, outcomes[1 - winner].code], [0, 1], "{outcomes:#?}");
        let reason = &outcomes[1 - winner].err;
        assert!(reason.contains("another layout change is in progress") || reason.contains("is stale"), "{reason}");

        let again = cluster.operate(&format!("layout apply {} --wait", plans[winner])).await.expect(0);
        told(&again.out, &["has been applied already", "Layout 2", "is stable"]);
        let refused = cluster.operate(&format!("layout apply {}", plans[1 - winner])).await.expect(1);
        told(&refused.err, &["the plan is stale: the layout is now version 2"]);
        let shown = show(&cluster).await;
        assert!(shown["nodes"][winner]["zone"] != "z1" && shown["nodes"][1 - winner]["zone"] == "z1", "{shown}");
        told(&cluster.operate("status").await.expect(0).out, &["configuration of n1, n2, n3 is outdated"]);
        cluster.configure_join(2, &format!("'{}'", cluster.node(1).quic));
        cluster.configure_join(3, "'not an address'");
        let names_the_rest =
            async || cluster.operate("status").await.out.contains("configuration of n1, n3 is outdated");
        until("status sees the valid edit", WAIT_MAX, names_the_rest).await;
        assert_keys_are_kept(&cluster).await;
    });
}

#[test]
fn a_dead_member_is_evicted_and_returns_only_with_an_empty_data_directory() {
    run_test(LONGEST, async {
        let mut cluster = start(4).await;
        let plan = cluster.plan("set n1 --weight 2").await;
        cluster.kill(4).await;
        let changed = cluster.operate(&format!("layout apply {plan} --wait")).await.expect(0);
        assert!(changed.out.contains("Absent: n4") && !changed.out.contains("cannot finish"), "{changed:?}");
        cluster.operate("layout evict n4").await.fails(2, &["Add --yes"]);
        let evicted = cluster.operate("layout evict n4 --yes --wait --output json").await.expect(0).json();
        assert_eq!(members(&evicted), ["n1", "n2", "n3"]);
        assert_keys_are_kept(&cluster).await;

        cluster.restart(4).await;
        let add = format!("layout add {}", cluster.node(4).quic);
        until("n4 learns of its eviction", WAIT_MAX, async || {
            cluster.operate(&add).await.err.contains("empty its data directory")
        })
        .await;
        cluster.stop(4).await;
        std::fs::remove_dir_all(&cluster.node(4).store).expect("removed");
        cluster.configure_join(4, &format!("{:?}", cluster.node(1).quic));
        cluster.restart(4).await;
        let plan = cluster.plan(&format!("add {} --zone z1", cluster.node(4).quic)).await;
        let back = cluster.operate(&format!("layout apply {plan} --wait --output json")).await.expect(0).json();
        assert_eq!(members(&back), ["n1", "n2", "n3", "n4"]);
        assert_keys_are_kept(&cluster).await;
    });
}

#[test]
fn evicting_the_only_owner_needs_consent_to_the_loss() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        let plan = cluster.plan("set --replicas 1").await;
        cluster.operate(&format!("layout apply {plan} --yes --wait")).await.expect(0);
        cluster.kill(3).await;
        cluster.operate("layout evict n3 --yes").await.fails(1, &["only copies", "--accept-data-loss"]);
        let evicted = cluster.operate("layout evict n3 --yes --accept-data-loss --wait --output json").await.expect(0);
        assert_eq!(members(&evicted.json()), ["n1", "n2"]);
    });
}

#[test]
fn a_member_moves_to_new_addresses_with_its_data() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        cluster.stop(3).await;
        // A local node's QUIC and Redis ports have the same number.
        let (old, new) = (cluster.node(3).quic.clone(), format!("127.0.0.1:{}", free_ports(1)));
        let plan = cluster.plan(&format!("set n3 --quic {new} --resp {new}")).await;
        let moved = cluster.operate(&format!("layout apply {plan} --wait --output json")).await.expect(0).json();
        assert_eq!(moved["nodes"][2]["quic"], new);
        cluster.edit_settings(3, &old, &new);
        cluster.restart(3).await;
        cluster.until_all_see_each_other().await;
        assert_keys_are_kept(&cluster).await;
    });
}

#[test]
fn a_joiner_with_a_full_disk_is_refused_until_it_has_space() {
    run_test(LONGEST, async {
        // Declared first, so that it is dropped after the nodes.
        let Some(disk) = SmallDisk::mount() else { return };
        let mut cluster = start(1).await;
        let joiner = cluster.make_joiner();
        std::fs::create_dir(disk.folder.path().join("store")).expect("created");
        std::os::unix::fs::symlink(disk.folder.path().join("store"), &cluster.node(joiner).store).expect("linked");
        cluster.edit_settings(joiner, "256MiB", "32MiB");
        cluster.restart(joiner).await;
        let add = format!("add {} --replicas 2", cluster.node(joiner).quic);
        let has_obstacle = async || {
            cluster.operate(&format!("layout {add} --output json")).await.expect(0).json()["obstacle"].is_string()
        };
        let apply = format!("layout apply {} --wait --output json", cluster.plan(&add).await);

        disk.fill(20 << 20);
        until("the joiner notices its full disk", WAIT_MAX, async || has_obstacle().await).await;
        cluster.operate(&apply).await.fails(1, &["n2 needs ", "of disk space", "has 0 B available"]);
        assert_eq!(members(&show(&cluster).await), ["n1"]);
        disk.empty();
        until("the joiner notices the free space", WAIT_MAX, async || !has_obstacle().await).await;
        assert_eq!(members(&cluster.operate(&apply).await.expect(0).json()), ["n1", "n2"]);
        assert_keys_are_kept(&cluster).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn circles_survive_a_restart_and_change_beside_a_member_that_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.operate("layout fallbacks circle").await.expect(2);
    cluster.operate("layout fallbacks circle --yes --wait").await.expect(0);
    cluster.stop(3).await;
    cluster.until_connected(&[1, 2]).await;
    let refused = cluster.operate("status --wait in-sync --timeout 4s").await.expect(1);
    told(&refused.err, &["waiting: n3 does not answer", "layout evict"]);
    cluster.restart(3).await;
    cluster.until_all_see_each_other().await;
    assert_eq!(cluster.metric(3, "cluster_circles").await, 1);
    cluster.stop(3).await;
    cluster.until_connected(&[1, 2]).await;
    let widening = cluster.operate("layout fallbacks all").await.expect(0);
    assert!(!widening.out.contains("cannot finish"), "{widening:?}");
    cluster.operate("layout show --wait").await.expect(0);
    cluster.restart(3).await;
    until("n3 has the setting", WAIT_MAX, async || cluster.metric(3, "cluster_circles").await == 0).await;
}
