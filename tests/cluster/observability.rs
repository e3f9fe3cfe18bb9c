//! Tests of logs, the slow log and metrics, and of the files in `deploy/monitoring` against a real node's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::common::{Cluster, Resp, WAIT_MAX, run_test, send_signal, until};

const LONGEST: Duration = Duration::from_secs(120);
const ALERTS: &str = include_str!("../../deploy/monitoring/alerts.yml");

/// Starts a cluster whose nodes have the additional TOML sections `settings`, and allow fault injection.
pub async fn start_with(nodes: u16, settings: &str) -> Cluster {
    let mut cluster = Cluster::make(nodes).await.with("", "allow_faults = true").with("layout", "partitions = 32");
    (1..=nodes).for_each(|number| cluster.edit_settings(number, "[quic]\n", &format!("{settings}\n[quic]\n")));
    cluster.start_all().await;
    cluster.until_all_see_each_other().await;
    cluster.until_in_sync(&cluster.client().await).await;
    cluster
}

/// Returns a key that begins with `private`, and whose first owner is n1.
pub async fn private_key(cluster: &Cluster) -> String {
    let mut resp = cluster.resp(1).await;
    for key in (0..200).map(|number| format!("private{number}")) {
        if field(&flat(&mut resp, &format!("TW.WHERE {key}")).await, "node") == "n1" {
            return key;
        }
    }
    panic!("n1 is the first owner of no key");
}

/// Sends a command and returns the strings and numbers in its reply, without the nesting.
async fn flat(resp: &mut Resp, line: &str) -> Vec<String> {
    resp.flat(line).await.iter().map(|item| item.trim_start_matches(':').to_owned()).collect()
}

fn field<'a>(items: &'a [String], name: &str) -> &'a str {
    items.iter().skip_while(|item| *item != name).nth(1).unwrap_or_else(|| panic!("no {name} in {items:?}"))
}

/// Parses the complete lines of a JSON log.
fn json_lines(log: &str) -> Vec<Value> {
    let complete = log.rsplit_once('\n').map_or("", |(complete, _)| complete);
    complete.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"))).collect()
}

#[test]
fn the_slow_log_shows_the_receipt_and_where_the_time_went() {
    run_test(LONGEST, async {
        let cluster = start_with(3, "[log]\nformat = \"json\"\nslow_threshold = \"50ms\"").await;
        let key = private_key(&cluster).await;
        cluster.run("faults delay n1 n3 80ms --for 60s").await.expect(0);
        let mut resp = cluster.resp(1).await;
        assert_eq!(resp.line("CLIENT SETNAME shop").await, "+OK");
        assert_eq!(resp.line(&format!("TW.WITH WRITE all TIMEOUT 10000 -- SET {key} payload")).await, "+OK");

        let entry = flat(&mut resp, "SLOWLOG GET 1").await;
        let [_, _, took_us, arguments @ .., client, name] = &entry[..] else { panic!("{entry:?}") };
        assert_eq!(arguments, ["SET", &key, "payload"]);
        assert!(took_us.parse::<u64>().unwrap() >= 80_000 && client.starts_with("127.0.0.1:") && name == "shop");
        let details = flat(&mut resp, "SLOWLOG DETAILS 1").await;
        assert_eq!((field(&details, "consistency"), field(&details, "result")), ("all", "OK"));
        assert!(field(&details, "receipt").starts_with("coordinator=n1 needed=3 acks="), "{details:?}");
        let time = |name: &str| field(&details, &format!("{name}-us")).parse::<u64>().unwrap();
        let parts: u64 = ["frontend", "queue", "execute", "commit", "replicas"].map(time).iter().sum();
        assert!(time("replicas") >= 80_000 && parts == time("took"), "{details:?}");

        let is_logged = |line: &Value| line["target"] == "tidewater::slow" && line["command"] == "set";
        until("the line is written", WAIT_MAX, async || json_lines(&cluster.log(1)).iter().any(is_logged)).await;
        let line = json_lines(&cluster.log(1)).into_iter().find(is_logged).unwrap();
        assert_eq!(
            (line["took_us"].as_u64(), line["receipt"].as_str()),
            (Some(time("took")), Some(field(&details, "receipt")))
        );
        assert!(!cluster.log(1).contains("private") && !cluster.log(1).contains("payload"));

        assert_eq!(resp.line("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2").await, "+OK");
        assert_eq!(flat(&mut resp, "CONFIG GET slowlog-max-len").await, ["slowlog-max-len", "2"]);
        assert_eq!(resp.line("SLOWLOG LEN").await, ":2");
        assert!(resp.line("CONFIG SET slowlog-log-slower-than -1 slowlog-max-len many").await.starts_with("-ERR"));
        assert_eq!(flat(&mut resp, "CONFIG GET slowlog-log-*").await[1], "0", "a refused command changes nothing");
        assert_eq!(resp.line("CONFIG SET slowlog-log-slower-than -1").await, "+OK");
        assert_eq!((resp.line("SLOWLOG RESET").await, resp.line("SLOWLOG LEN").await), ("+OK".into(), ":0".into()));
    });
}

#[test]
fn the_log_filter_changes_at_run_time_and_no_level_reveals_a_password() {
    run_test(LONGEST, async {
        let cluster = start_with(1, "[log]\nfilter = \"info\"\nkey_names = true").await;
        let mut resp = cluster.resp(1).await;
        assert!(resp.line("CONFIG SET log-filter tidewater=loud").await.starts_with("-ERR the log filter was not"));
        assert_eq!(resp.line("CONFIG SET log-filter trace slowlog-log-slower-than 0").await, "+OK");
        assert_eq!(resp.line("SET named 1").await, "+OK");
        for line in [
            "AUTH hunter2",
            "AUTH someone hunter2",
            "HELLO 2 AUTH someone hunter2",
            "AUHT hunter2",
            "ACL SETUSER someone on >hunter2",
            "CONFIG SET requirepass hunter2",
            "TW.WITH READ one -- AUTH hunter2",
            "MIGRATE host 1 key 0 1 AUTH hunter2",
        ] {
            flat(&mut resp, line).await;
        }
        let entries = flat(&mut resp, "SLOWLOG DETAILS -1").await.join(" ");
        assert!(entries.contains("HELLO (redacted)") && !entries.contains("hunter2"), "{entries}");
        cluster.client().await.get("named").await.unwrap();
        cluster.until_logged(1, " TRACE ").await;

        cluster.edit_settings(1, "filter = \"info\"", "filter = \"warn\"");
        send_signal(cluster.pid(1), libc::SIGHUP);
        cluster.until_logged(1, "to=\"warn\"").await;
        assert_eq!(flat(&mut resp, "CONFIG GET log-filter").await, ["log-filter", "warn"]);
        let log = cluster.log(1);
        assert!(log.contains("command=\"set\" key=\"named\"") && !log.contains("hunter2"));
    });
}

/// Returns the metric names in PromQL text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("tidewater_") || word.starts_with("process_")).collect()
}

#[test]
fn metrics_cover_commands_peers_and_hot_keys_and_every_name_that_the_monitoring_files_use() {
    run_test(LONGEST, async {
        let mut cluster = start_with(2, "").await;
        cluster.stop(2).await;
        cluster.edit_settings(2, "[quic]\n", "[metrics]\nkey_names = true\n[quic]\n");
        cluster.restart(2).await;
        cluster.until_all_see_each_other().await;
        cluster.until_in_sync(&cluster.client().await).await;
        for number in [1, 2] {
            let mut resp = cluster.resp(number).await;
            assert_eq!(resp.line("TW.WITH WRITE all TIMEOUT 10000 -- SET private 1").await, "+OK");
            assert!(resp.line("SADD private member").await.starts_with("-WRONGTYPE"));
            assert!(resp.line("NONSENSE").await.starts_with("-ERR"));
            assert_eq!(resp.pipeline(["TW.WITH READ one -- GET private"; 1_000]).await, ["1"; 1_000]);
            for option in ["SERIAL yes", "MAXAGE 500", "SESSION yes"] {
                assert_eq!(resp.line(&format!("TW.WITH {option} TIMEOUT 10000 -- GET private")).await, "1");
            }
            assert_eq!(field(&flat(&mut resp, "TW.HOTKEYS").await, "key"), "private");
        }

        let page = cluster.page(1, "/metrics").await.1;
        let samples = page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        let samples: BTreeMap<&str, f64> = samples.map(|(name, value)| (name, value.parse().unwrap())).collect();
        let value = |name: &str| *samples.get(name).unwrap_or_else(|| panic!("no {name} in\n{page}"));
        for (name, expected) in [
            (r#"commands_total{frontend="resp",command="get",level="one",result="OK"}"#, 1_000.0),
            (r#"commands_total{frontend="resp",command="get",level="serial",result="OK"}"#, 1.0),
            (r#"commands_total{frontend="resp",command="get",level="max-age",result="OK"}"#, 1.0),
            (r#"commands_total{frontend="resp",command="get",level="session",result="OK"}"#, 1.0),
            (r#"commands_total{frontend="resp",command="sadd",level="quorum",result="WRONGTYPE"}"#, 1.0),
            (r#"commands_total{frontend="resp",command="rejected",level="none",result="ERR"}"#, 1.0),
            (r#"command_duration_seconds_count{frontend="resp",command="get",level="one"}"#, 1_000.0),
            (r#"achieved_consistency_total{access="write",level="all",owners="2",degraded="false"}"#, 1.0),
            (r#"peer_circuit{peer="n2",state="closed"}"#, 1.0),
            ("store_write_stalled", 0.0),
        ] {
            assert_eq!(value(&format!("tidewater_{name}")), expected, "{name}");
        }
        for name in [
            r#"tidewater_peer_round_trip_seconds{peer="n2"}"#,
            r#"tidewater_peer_packets_sent_total{peer="n2"}"#,
            r#"tidewater_hot_key_requests_per_second{rank="1"}"#,
            "tidewater_store_write_buffer_bytes",
            "process_resident_memory_bytes",
        ] {
            assert!(value(name) > 0.0, "{name}");
        }
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        assert!((value("tidewater_wall_clock_seconds") - now).abs() < 60.0);
        assert!(!page.contains("tidewater_wall_clock_ms") && !page.contains("tidewater_time_ms"));
        assert!(!page.contains("private"), "the route has no password");
        assert!(
            cluster
                .page(2, "/metrics")
                .await
                .1
                .contains(r#"tidewater_hot_key_requests_per_second{rank="1",key="private"}"#)
        );

        let mut exported = BTreeSet::new();
        for (name, kind) in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
            let suffixes: &[&str] = if kind == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
            exported.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
        }
        // Only nodes with a backup target export the backup metrics.
        let is_backup = |name: &str| {
            name.starts_with("tidewater_backup_")
                && tidewater::internal::wire::counters::meaning(&name["tidewater_".len()..]).is_some()
        };
        let dashboard = include_str!("../../deploy/monitoring/grafana-dashboard.json");
        assert!(serde_json::from_str::<Value>(dashboard).unwrap()["panels"].is_array());
        for text in
            [dashboard, ALERTS, include_str!("../../docs/runbook.md"), include_str!("../../docs/observability.md")]
        {
            let names = metric_names(text);
            let unknown: Vec<_> = names.iter().filter(|name| !exported.contains(**name) && !is_backup(name)).collect();
            assert!(names.len() > 5 && unknown.is_empty(), "no node exports {unknown:?}");
        }
    });
}

#[test]
fn every_alert_has_a_unit_test_and_a_runbook_entry() {
    let after = |text: &'static str, prefix: &str| -> Vec<&str> {
        text.lines().filter_map(|line| line.trim_start().strip_prefix(prefix)).collect()
    };
    let alerts = after(ALERTS, "- alert: ");
    assert!(alerts.contains(&"TidewaterNodeDown"));
    assert_eq!(after(include_str!("../../deploy/monitoring/alerts.test.yml"), "- name: "), alerts);
    assert_eq!(after(include_str!("../../docs/runbook.md"), "## "), alerts);
    let anchors: Vec<String> = alerts.iter().map(|alert| alert.to_lowercase()).collect();
    assert_eq!(after(ALERTS, "runbook: docs/runbook.md#"), anchors);
}
