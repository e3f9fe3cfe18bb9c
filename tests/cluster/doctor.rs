//! Tests of `tidewater doctor` on a healthy, a partitioned and a stopped cluster, and with restricted users.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::observability::start_with;
use crate::common::{WAIT_MAX, run_test, told, until};

/// Returns the problems that the check `name` reported as failures.
fn failures(report: &Value, name: &str) -> Vec<String> {
    let check = report["checks"].as_array().unwrap().iter().find(|check| check["check"] == name).unwrap();
    let failed = check["findings"].as_array().unwrap().iter().filter(|finding| finding["status"] == "fail");
    failed.map(|finding| finding["problem"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn doctor_finds_a_partition_and_a_dead_node_and_leaves_no_keys() {
    run_test(Duration::from_secs(150), async {
        let mut cluster = start_with(3, "").await;
        let healthy = cluster.operate("doctor --read-only").await.expect(0).out;
        assert!(healthy.starts_with("ok    reachability  3 nodes") && healthy.contains("ok    links"), "{healthy}");
        assert_eq!(cluster.metric(1, "writes_total").await, 0);
        // The owners of a new cluster count as catching up until their next anti-entropy round.
        until("requests get no warning", WAIT_MAX, async || {
            cluster.operate("doctor").await.expect(0).out.contains("ok    requests      a write, a read and a delete")
        })
        .await;
        for number in 1..=3 {
            assert!(cluster.metric(number, "writes_total").await >= 2, "n{number} got the test writes");
        }
        assert_eq!(cluster.resp(1).await.line("DBSIZE").await, ":0");

        cluster.operate("faults cut n1 n2,n3 --for 100s").await.expect(0);
        cluster.until_connected(&[1]).await;
        cluster.until_connected(&[2, 3]).await;
        let report = cluster.operate("doctor --output json").await.expect(1).json();
        let links: Vec<String> = failures(&report, "links").iter().map(|problem| problem[..18].to_owned()).collect();
        assert_eq!(links, ["n1 cannot reach n2", "n2 cannot reach n1", "n3 cannot reach n1"], "{report:#}");
        let requests = failures(&report, "requests");
        assert!(matches!(&requests[..], [only] if only.starts_with("through n1, a write failed")), "{report:#}");
        assert!(failures(&report, "reachability").is_empty(), "{report:#}");

        cluster.kill(1).await;
        let dead = cluster.operate("doctor").await.expect(1).out;
        assert!(dead.contains("fail  reachability  n1 does not answer") && dead.contains("No node sees n1"), "{dead}");

        cluster.kill(2).await;
        cluster.kill(3).await;
        let stopped = cluster.run("doctor --timeout 500ms").await.expect(1).out;
        assert!(
            stopped.starts_with("fail  reachability") && stopped.contains("-> Check that the nodes run"),
            "{stopped}"
        );
    });
}

#[test]
fn a_monitoring_user_learns_of_risky_settings_refused_commands_and_packet_loss() {
    run_test(Duration::from_secs(150), async {
        let cluster = start_with(2, "").await;
        cluster.until_founded().await;
        let mut resp = cluster.resp(1).await;
        for (user, rules) in [("monitor", "+@monitor"), ("writer", "+@write ~*")] {
            let create = format!("ACL SETUSER {user} on >secret {rules}");
            until("the user is created", WAIT_MAX, async || resp.line(&create).await == "+OK").await;
            cluster.issue(user, "client").await;
        }
        for line in ["GEOADD a b", "geoadd a b", "CLIENT TRACKING on", "hunter2"] {
            assert!(resp.line(line).await.starts_with("-ERR"), "{line}");
        }
        let doctor = async || cluster.operate("doctor --tls-dir monitor").await;
        until("both nodes know the user", WAIT_MAX, async || doctor().await.code == 0).await;
        told(
            &doctor().await.expect(0).out,
            &[
                "lacks the right: a write, a read, a delete",
                "ok    layout",
                "on n1, n2 the user `default` has every right",
                "`allow_faults` is set on n1, n2",
                "commands: GEOADD (2), CLIENT TRACKING (1), unknown names (1)",
            ],
        );
        cluster.operate("doctor --tls-dir writer").await.fails(1, &["it needs @monitor"]);
        let (_, page) = cluster.page(1, "/metrics").await;
        assert!(page.contains("tidewater_unsupported_commands_total{command=\"geoadd\"} 2\n"), "{page}");
        assert!(!page.contains("hunter2"));

        cluster.operate("faults loss n1 n2 30%").await.expect(0);
        until("the loss is measured", WAIT_MAX, async || doctor().await.out.contains("of its latest packets to n"))
            .await;
    });
}
