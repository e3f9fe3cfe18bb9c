//! Tests of the findings for states that are hard to produce in a real cluster.

use super::probe::{NodeProbe, Probed, Served};
use super::*;
use crate::admin::ClusterStatus;
use crate::admin::layout::Survey;
use crate::ring::layout::Layout;
use crate::ring::record::Command;
use crate::ring::record::tests::{finalized, layout};
use crate::wire::counters::{
    DATA_ENCRYPTION, DEFAULT_USER_OPEN, PACKET_LOSS, SERIAL_STOPPED, SERIAL_VOTES_WAITING, SETTING_HASH,
    SUSPECT_SECRETS, UNSUPPORTED_COMMANDS,
};
use crate::wire::status::{
    CERTIFICATE_DAYS, CLUSTER_VERSION, CLUSTER_VERSION_MAX, DISK_FREE, DISK_LOW, DISK_NEEDED, NodeStatus, PeerStatus,
};
use crate::wire::validity::Validity;

/// Returns a healthy cluster of the nodes `a` and `b`, after `change` has been applied to the status of `a`.
fn probed(change: impl Fn(&mut NodeStatus)) -> Probed {
    let members = layout(1, &["a", "b"]).members;
    let status = |name: &str| {
        let mut status = NodeStatus::sample(name);
        let counters = [
            (CERTIFICATE_DAYS, 400),
            (DISK_FREE, 1 << 40),
            (DISK_NEEDED, 1 << 30),
            (CLUSTER_VERSION, 12),
            (CLUSTER_VERSION_MAX, 12),
            ("memory_allowed_bytes", 640 << 20),
            ("memory_limit_bytes", 640 << 20),
            ("worker_threads", 2),
            ("cpu_limit_millicores", 1_500),
            ("udp_receive_buffer_bytes", 4 << 20),
            ("udp_send_buffer_bytes", 4 << 20),
        ];
        status.counters = counters.map(|(name, value)| (name.to_owned(), value)).into();
        status.counters.insert(SETTING_HASH.key("cluster"), 1);
        let others = members.iter().filter(|member| member.name != name).map(|member| PeerStatus {
            node: member.id,
            name: member.name.clone(),
            zone: member.zone.clone(),
            quic: member.quic.clone(),
            up: true,
            connected: true,
            absence: None,
        });
        status.peers = others.collect();
        if name == "a" {
            change(&mut status);
        }
        status
    };
    let nodes = members.iter().map(|member| (member.clone(), Ok(status(&member.name)))).collect();
    let probe = |name: &str| NodeProbe { name: name.into(), closed_ports: Vec::new(), requests: Ok(Served::default()) };
    let cluster = ClusterStatus { layout: 1, nodes, clocks: Default::default() };
    let survey = Ok(Survey::sample(&finalized(1, &["a", "b"]), |_| ()));
    Probed { cluster, survey, seeds: Vec::new(), nodes: vec![probe("a"), probe("b")], is_read_only: false }
}

fn with_counter(name: &str, value: u64) -> Probed {
    probed(|status| status.counters.extend([(name.to_owned(), value)]))
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let checks = checks::all(&probed(|_| {}), Validity::of_days(400));
    assert!(text(&checks).ends_with("\n\n0 failures, 0 warnings\n"), "{}", text(&checks));
    assert_eq!(to_json(&checks)["checks"][0], json!({ "check": "reachability", "status": "ok", "findings": [] }));
}

#[test]
fn a_large_store_beside_spare_memory_is_mentioned_without_a_warning() {
    for (store_bytes, limit_bytes, expected) in
        [(9 << 30, 12 << 30, true), (1 << 30, 12 << 30, false), (9 << 30, 1 << 30, false)]
    {
        let probed = probed(|status| {
            status.store_bytes = store_bytes;
            status.counters.insert("memory_limit_bytes".into(), limit_bytes);
        });
        let text = text(&checks::all(&probed, Validity::of_days(400)));
        assert_eq!(text.contains("the store far exceeds the cache on a"), expected, "{text}");
        assert!(text.ends_with("0 failures, 0 warnings\n"), "{text}");
    }
}

#[test]
fn each_problem_gets_one_finding_with_its_remedy() {
    let mut firewalled = probed(|_| {});
    firewalled.cluster.nodes[1].1 = Err("timed out".into());
    let unfinalized = {
        let mut probed = probed(|_| {});
        for status in probed.cluster.nodes.iter_mut().filter_map(|(_, status)| status.as_mut().ok()) {
            status.counters.insert(CLUSTER_VERSION.into(), 11);
        }
        probed
    };
    for (probed, line, remedy) in [
        (firewalled, "fail  reachability  b does not answer", "open UDP"),
        (probed(|a| a.peers[0].connected = false), "fail  links         a cannot reach b", "UDP must pass both ways"),
        (with_counter(CERTIFICATE_DAYS, 9), "warn  certificates  a's certificate expires in 9 days", "reloads"),
        (with_counter(CERTIFICATE_DAYS, 0), "fail  certificates  a's certificate has expired", "tls issue"),
        (with_counter(DISK_FREE, 2 << 30), "warn  disks         a has 2", "Add disk space"),
        (with_counter(DISK_LOW, 1), "fail  disks         a refuses writes", "Add disk space"),
        (probed(|a| a.fenced = Some("I/O error".into())), "fail  disks         a serves no data: I/O", "/health"),
        (with_counter("memory_limit_bytes", 256 << 20), "warn  resources     a may use 640 MiB", "`memory`"),
        (with_counter("cpu_limit_millicores", 250), "warn  resources     a has 2 threads", "`threads`"),
        (with_counter("udp_send_buffer_bytes", 212_992), "warn  udp-buffers   a got 208", "wmem_max=4194304"),
        (with_counter(CLUSTER_VERSION_MAX, 11), "warn  versions      the nodes run different", "rolling upgrade"),
        (unfinalized, "warn  versions      the cluster has version 11", "upgrade finalize"),
        (with_counter(&SETTING_HASH.key("cluster"), 2), "fail  settings      `cluster` must be equal", "--check"),
        (probed(|a| a.scrub.findings = 2), "warn  replication   a's last scrub found 2", "tidewater scrub"),
        (with_counter(&PACKET_LOSS.key("b"), 304), "warn  links         a lost 30 % of its latest packets to b", "UDP"),
        (with_counter(SERIAL_STOPPED, 3), "fail  serial        a cannot run serial commands in 3 of", "evict"),
        (with_counter(SERIAL_VOTES_WAITING, 3), "warn  serial        a takes no part in the serial", "Bring back"),
        (with_counter(SUSPECT_SECRETS, 2), "warn  security      on a a password", "node --check"),
        (with_counter(DEFAULT_USER_OPEN, 1), "warn  security      on a the user `default`", "default off"),
        (probed(|a| a.faults = Some(Default::default())), "warn  security      `allow_faults` is set on a,", "remove"),
        (with_counter(&UNSUPPORTED_COMMANDS.key("lpush"), 7), "warn  commands      since they started", "phpredis"),
    ] {
        let checks = checks::all(&probed, Validity::of_days(400));
        let text = text(&checks);
        // The settings of a node that does not answer are skipped.
        let skipped = probed.cluster.nodes.iter().filter(|(_, status)| status.is_err()).count();
        assert_eq!(checks.iter().map(|check| check.findings.len()).sum::<usize>(), 1 + skipped, "{text}");
        let mut lines = text.lines().skip_while(|printed| !printed.starts_with(line));
        assert!(lines.nth(1).is_some_and(|advice| advice.contains(remedy)), "wanted {line} and {remedy} in\n{text}");
    }
}

#[test]
fn requests_that_the_user_may_not_send_are_skipped() {
    let mut probed = probed(|_| {});
    for node in &mut probed.nodes {
        node.requests = Ok(Served { denied: vec!["a read"], ..Served::default() });
    }
    let text = text(&checks::all(&probed, Validity::of_days(400)));
    assert_eq!(text.matches("  requests  ").count(), 1, "{text}");
    assert!(text.contains("skip  requests") && text.ends_with("\n0 failures, 0 warnings\n"), "{text}");
}

#[test]
fn a_joiner_with_a_full_disk_is_a_failure() {
    let before = finalized(1, &["a", "b"]);
    let next = Layout { members: layout(1, &["a", "b", "c"]).members, ..before.layout.successor() };
    let copy = before.after(&Command::Apply(next), |_| true).expect("all are up");
    let survey = Survey::sample(&copy, |status| {
        if status.member.name == "c" {
            (status.is_done, status.disk_free_bytes) = (false, Some(0));
        }
    });
    let text = text(&checks::all(&Probed { survey: Ok(survey), ..probed(|_| {}) }, Validity::of_days(400)));
    for expected in ["fail  disks         c takes part", "warn  layout ", "waiting for c (disk full)"] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn eviction_is_advised_only_if_a_majority_can_vote() {
    let advice = |without_vote: &[&str]| {
        let mut probed = probed(|a| a.peers[0].up = false);
        probed.cluster.nodes[1].1 = Err("timed out".into());
        let record = finalized(3, &["a", "b", "c"]);
        probed.survey =
            Ok(Survey::sample(&record, |status| status.is_done = !without_vote.contains(&&*status.member.name)));
        text(&checks::all(&probed, Validity::of_days(400)))
    };
    assert!(advice(&["b"]).contains("layout evict"));
    let stuck = advice(&["b", "c"]);
    assert!(stuck.contains("layout recover") && !stuck.contains("evict"), "{stuck}");
}

#[test]
fn seeds_of_different_clusters_are_a_failure_but_a_removed_seed_is_not() {
    use crate::ring::record::Record;

    let both = finalized(1, &["a", "b"]);
    let only = |name| Record { layout: layout(1, &[name]), epoch: both.epoch + 7, ..both.clone() };
    let seed = |record: &Record, at: usize| {
        let member = &both.layout.members[at];
        let mut status = Survey::sample(&both, |_| ()).status(member).expect("it answers").clone();
        status.record = record.clone();
        (member.quic.clone(), status)
    };
    for (of_a, of_b, is_split) in [
        (both.clone(), both.clone(), false),
        (only("a"), only("a"), false),
        (only("a"), both.clone(), false),
        (only("a"), only("b"), true),
        (both.clone(), Record { salt: both.salt + 1, ..both.clone() }, true),
        (both.clone(), Record { origin: both.origin + 1, ..both.clone() }, true),
    ] {
        let text = text(&checks::all(
            &Probed { seeds: vec![seed(&of_a, 0), seed(&of_b, 1)], ..probed(|_| {}) },
            Validity::of_days(400),
        ));
        assert_eq!(text.contains("fail  identity      the addresses lead to 2 separate clusters"), is_split, "{text}");
    }
}

#[test]
fn a_zone_that_differs_from_the_layout_gets_a_warning() {
    let survey = Ok(Survey::sample(&finalized(1, &["a", "b"]), |status| status.member.zone = "moon".into()));
    let text = text(&checks::all(&Probed { survey, ..probed(|_| {}) }, Validity::of_days(400)));
    assert!(text.contains("a runs in zone moon") && text.ends_with("\n0 failures, 2 warnings\n"), "{text}");
}

#[test]
fn encryption_is_reported_without_a_finding() {
    for (method, line) in
        [("dm-crypt", "dm-crypt on a; not reported by b"), ("fscrypt", "fscrypt on a"), ("none", "neither")]
    {
        let text = text(&checks::all(&with_counter(&DATA_ENCRYPTION.key(method), 1), Validity::of_days(400)));
        assert!(text.contains(&format!("ok    encryption    {line}")), "{text}");
    }
}

#[test]
fn settings_that_cannot_be_compared_are_named() {
    let mut probed = probed(|a| a.counters.retain(|name, _| SETTING_HASH.label_of(name).is_none()));
    probed.cluster.nodes[1].1 = Err("timed out".into());
    let text = text(&checks::all(&probed, Validity::of_days(400)));
    for (name, why) in [("a", "does not report them"), ("b", "does not answer")] {
        let line = format!("skip  settings      the settings of {name} were not compared, because it {why}");
        assert!(text.contains(&line), "{text}");
    }
}
