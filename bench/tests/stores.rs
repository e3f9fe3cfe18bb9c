//! End-to-end runs of the comparison of stores, of random faults and of the workloads with contended keys.

use std::process::Command;

use serde_json::Value;

use super::{Ended, bench};

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

#[test]
fn missing_programs_and_unsupported_faults_are_named() {
    for (options, expected) in [
        ("", &["package etcd-server", "package redis-server", "package iproute2"][..]),
        ("--stores cassandra", &["Cassandra", "`make bench-stores`"]),
        ("--fault 'at 1s clock n1 +1h'", &["partition, cut, pause and kill"]),
        ("--fault 'at 1s kill n4'", &["there is no node n4"]),
        ("--fault 'at 1s kill n1 for 1m'", &["raise --duration"]),
    ] {
        let run = Ended::with_report(bench(&format!("stores {options}")).env("PATH", "").env_remove("CASSANDRA_HOME"));
        assert!(run.code == Some(1) && expected.iter().all(|text| run.output.contains(text)), "{}", run.output);
    }
}

/// On a machine that does not allow namespaces, this tests the advice instead.
#[test]
fn clients_are_cut_off_with_their_host() {
    let probe = "echo 1 > /proc/sys/net/ipv4/ip_forward && ip link add type veth && ip rule add blackhole";
    let is_possible =
        Command::new("unshare").args(["--net", "sh", "-c", probe]).output().is_ok_and(|ended| ended.status.success());
    let options = "--stores tidewater --rate 60 --warm-up 2s --duration 5s --fault 'at 0s partition n1 | n2,n3'";
    let run = Ended::with_report(&mut bench(&format!("stores {options}")));
    if !is_possible && run.code == Some(1) {
        let causes = ["need root", "package iproute2", "Not measured: ip "];
        assert!(causes.iter().any(|cause| run.output.contains(cause)), "{}", run.output);
        return crate::common::skip("this machine does not allow network namespaces");
    }
    let store = &run.results::<Value>(0)["stores"][0];
    let [minority, majority] = [0, 1].map(|side| &store["sides"][side]);
    assert!(minority["hosts"] == "n1" && majority["hosts"] == "n2,n3", "{store}");
    let writes = &minority["writes"]["in_fault"];
    assert!(number(&writes["answered"]) < number(&writes["sent"]), "{}", run.output);
    assert!(number(&majority["writes"]["in_fault"]["answered"]) > 0.0, "{}", run.output);
    assert!(
        number(&store["check"]["keys"]) > 100.0 && store["check"]["unread"] == 0 && store["check"]["lost"] == 0,
        "{store}"
    );
    for text in [&run.output, &run.file("report.md"), &run.file("report.html")] {
        assert!(text.contains("start of partition n1") && text.contains("first success"), "{text}");
        assert!(text.contains(&format!("0 of {}", majority["acknowledged_writes"])), "{text}");
    }
}

#[test]
#[ignore = "needs root, redis-server and etcd: make test-stores"]
fn the_default_partition_shows_the_writes_that_redis_loses() {
    let run = Ended::with_report(&mut bench("stores --rate 60"));
    let results = run.results::<Value>(0);
    let available = ["tidewater-fallback", "tidewater-sloppy"];
    let names = [&["tidewater"], &available[..], &["tidewater-serial", "redis", "redis-wait", "etcd"]].concat();
    for (at, name) in names.into_iter().enumerate() {
        let store = &results["stores"][at];
        let [minority, majority] = [0, 1].map(|side| &store["sides"][side]);
        let answered = |side: &Value| number(&side["writes"]["seconds"][16]["answered"]);
        assert!(store["store"] == name && answered(majority) > 0.0, "{}", run.output);
        assert_eq!(answered(minority) > 0.0, available.contains(&name), "{}", run.output);
        assert_eq!(store["events"].as_array().unwrap().len(), 8, "two events, sides and operations: {store}");
        assert_eq!(minority["lost_writes"] != 0, name == "redis", "{}", run.output);
    }
}

#[test]
#[ignore = "needs root, Cassandra and the feature `cassandra`: make test-stores"]
fn cassandra_answers_a_cut_off_host_only_at_one() {
    let names = ["cassandra", "cassandra-one", "cassandra-serial"];
    let run = Ended::with_report(&mut bench(&format!("stores --rate 60 --stores {}", names.join(","))));
    let results = run.results::<Value>(0);
    for (at, name) in names.into_iter().enumerate() {
        let (store, is_at_one) = (&results["stores"][at], name == "cassandra-one");
        let [minority, majority] = [0, 1].map(|side| &store["sides"][side]);
        let answered = |side: &Value| number(&side["writes"]["seconds"][16]["answered"]);
        assert!(store["store"] == name && answered(majority) > 0.0, "{}", run.output);
        assert_eq!(answered(minority) > 0.0, is_at_one, "{}", run.output);
        let check = &store["check"];
        assert!(number(&check["keys"]) > 900.0 && check["unread"] == 0 && check["lost"] == 0, "{check}");
        assert_eq!(check["stale"] != 0, is_at_one, "{}", run.output);
    }
}

#[test]
#[ignore = "needs root, Cassandra and the feature `cassandra`: make test-stores"]
fn the_clients_of_a_killed_cassandra_node_return_with_it() {
    let options = "--stores cassandra --rate 30 --duration 90s --fault 'at 2s kill n1 for 3s'";
    let run = Ended::with_report(&mut bench(&format!("stores {options}")));
    let writes = &run.results::<Value>(0)["stores"][0]["sides"][0]["writes"]["seconds"];
    assert_eq!([3, 88].map(|second| writes[second]["answered"] != 0), [false, true], "{}", run.output);
}

#[test]
#[ignore = "needs root, Cassandra and the feature `cassandra`: make test-stores"]
fn the_comparison_with_cassandra_has_every_figure_and_warns_of_a_cold_jvm() {
    let options = "--rounds 1 --duration 2s --keys 1000 --missed-writes 500 --memory-mib 1024 --warm-up-max 10s";
    let run = Ended::with_report(&mut bench(&format!("compare-cassandra {options}")));
    let results = run.results::<Value>(0);
    let workloads = results["workloads"].as_array().unwrap();
    let names: Vec<_> = workloads.iter().map(|rounds| &rounds["workload"]).collect();
    assert_eq!(names, ["a", "b", "c", "counter", "insert", "serial-insert"]);
    for store in 0..2 {
        for rounds in workloads {
            let [peak, paced] = ["peak", "paced"].map(|kind| &rounds[kind][0][store]);
            for figure in ["answered", "p99_us", "server_cpu_us", "memory_bytes"] {
                assert!(number(&peak[figure]) > 0.0 && number(&paced[figure]) > 0.0, "{rounds}");
            }
            assert_eq!(
                number(&paced["answered"]) + number(&paced["failed"]),
                2.0 * number(&rounds["rate"]),
                "{rounds}"
            );
        }
        assert_eq!(workloads[0]["peak"][0][store]["compiler_cpu_us"] != 0.0, store == 1, "{results}");
        let restart = &results["restart"][store];
        assert!(number(&restart["seconds"]) > 0.0 && restart["missing"] == 0, "{restart}");
        assert_eq!(results["wrong_counters"][store], 0);
    }
    for text in [&run.output, &run.file("report.md")] {
        let parts = ["still busy", "Cassandra wins in", "far below", "internode_encryption:all", "memory=1024MiB"];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
    let log = run.file("logs/n1-2.log");
    assert!(log.contains("encryption = encrypted") && !log.contains("encryption = unencrypted"), "{log}");
    assert!(log.contains("AmazonCorrettoCryptoProvider health check OK"), "{log}");
}

#[test]
fn the_comparison_with_cassandra_names_what_is_missing() {
    for (options, code, expected) in [("", 1, "`make bench-cassandra`"), ("--fsync-interval 1m", 2, "use 1ms to 10s")] {
        let run = Ended::with_report(bench(&format!("compare-cassandra {options}")).env_remove("CASSANDRA_HOME"));
        assert!(run.code == Some(code) && run.output.contains(expected), "{}", run.output);
    }
}

#[test]
fn contended_workloads_are_serial_under_random_faults_that_replay() {
    let run = |(port, workload): (u16, &str)| {
        let options = "--serial --random-faults 7 --rate 100 --warm-up 1s --duration 2s";
        let run = Ended::with_report(&mut bench(&format!("run --port {port} --workload {workload} {options}")));
        let (results, schedule) = (run.results::<Value>(0), run.file("schedule.txt"));
        assert!(
            results["check"]["keys_read_at_end"] == 8 && number(&results["check"]["verified"]) > 8.0,
            "{}",
            run.output
        );
        let faults: Vec<_> = schedule.lines().filter(|line| line.starts_with("at ")).map(String::from).collect();
        assert!(!faults.is_empty() && faults.iter().all(|line| run.output.contains(line)), "{}", run.output);
        assert_eq!(results["faults"].as_array().unwrap().len(), faults.len());
        faults
    };
    // Three clusters at once would leave a small machine no CPU for the requests.
    let [first, second, third] = [(22_700, "locks"), (22_720, "queues"), (22_740, "conflicts")].map(run);
    assert!(first == second && first == third);
}
