use std::collections::BTreeMap;

use crate::admin::status::{ClockReading, ClusterStatus};
use crate::data::id::NodeId;
use crate::ring::layout::Member;
use crate::wire::fault::FaultStatus;
use crate::wire::status::{
    AbsenceStatus, CERTIFICATE_DAYS, DISK_FREE, DISK_LOW, DISK_NEEDED, LAYOUT_HASH, NodeStatus, PeerStatus, SyncStatus,
    TIME, WALL_CLOCK,
};

fn member(name: &str) -> Member {
    Member {
        id: NodeId::from_name(name),
        name: name.into(),
        zone: "a".into(),
        weight: 1,
        quic: String::new(),
        resp: String::new(),
        http: String::new(),
    }
}

fn status(name: &str) -> NodeStatus {
    NodeStatus::sample(name)
}

fn cluster(nodes: Vec<(&str, Result<NodeStatus, String>)>) -> ClusterStatus {
    let nodes = nodes.into_iter().map(|(name, status)| (member(name), status)).collect();
    ClusterStatus { layout: 1, nodes, clocks: BTreeMap::new() }
}

#[test]
fn clock_skew_is_reported_only_beyond_the_measurement_error() {
    let clocks = |clocks: &[(&str, i64, u64)]| {
        let mut cluster = cluster(clocks.iter().map(|(name, ..)| (*name, Ok(status(name)))).collect());
        let reading = |(name, ahead_ms, error_ms): &(&str, i64, u64)| {
            (NodeId::from_name(name), ClockReading { ahead_ms: *ahead_ms, error_ms: *error_ms })
        };
        cluster.clocks = clocks.iter().map(reading).collect();
        cluster.clock_notes()
    };
    assert!(clocks(&[]).is_empty());
    let mut known = status("n1");
    known.counters.extend([(WALL_CLOCK.into(), 3_700_000), (TIME.into(), 100_000)]);
    let mut cluster = cluster(vec![("n1", Ok(known)), ("n2", Ok(status("n2"))), ("n3", Ok(status("n3")))]);
    let ahead = |name, ahead_ms| (NodeId::from_name(name), ClockReading { ahead_ms, error_ms: 1 });
    cluster.clocks = [ahead("n1", 3_600_000), ahead("n2", 0), ahead("n3", 0)].into();
    assert_eq!(cluster.clock_notes(), ["n1's clock is 1 h 00 m ahead of n3's; it is using its peers' time"]);
    assert_eq!(
        clocks(&[("n1", 3_600_007, 1), ("n2", -5, 1), ("n3", 7, 1)]),
        ["n1's clock is 1 h 00 m ahead of n3's"],
        "skew is relative to the median node, not to the local clock"
    );
    assert_eq!(clocks(&[("n1", 0, 1), ("n2", -9_000, 1)]), ["n1's clock is 9.0 s ahead of n2's"]);
    assert_eq!(clocks(&[("n1", 0, 1), ("n2", -9_000, 1), ("n3", 0, 1)]), ["n2's clock is 9.0 s behind n1's"]);
    assert!(
        clocks(&[("n1", 0, 1), ("n2", 300, 60), ("n3", 0, 1)]).is_empty(),
        "the skew is within the measurement error"
    );
}

#[test]
fn in_sync_requires_no_hints_and_no_lag() {
    assert!(cluster(vec![("n1", Ok(status("n1"))), ("n2", Ok(status("n2")))]).is_in_sync());
    let hints = NodeStatus { hints: 1, ..status("n2") };
    let behind = NodeStatus { behind: 2, ..status("n2") };
    let lag = NodeStatus { peer_lag: [("n1".to_owned(), 3)].into(), ..status("n2") };
    for (lagging, open) in [(hints, 1), (behind, 2), (lag, 3)] {
        let cluster = cluster(vec![("n1", Ok(status("n1"))), ("n2", Ok(lagging))]);
        assert!(cluster.is_healthy() && !cluster.is_in_sync());
        assert_eq!(cluster.behind(), Some(open));
    }
    let started = cluster(vec![("n1", Ok(status("n1"))), ("n2", Ok(NodeStatus { unheard: 1, ..status("n2") }))]);
    assert!(started.is_healthy() && !started.is_in_sync());
    assert_eq!(started.behind(), None, "the lag is unknown");
    assert!(started.text().contains("n2 is waiting for anti-entropy reports on 1 partition"));
    let silent = cluster(vec![("n1", Ok(status("n1"))), ("n2", Err("no answer".into()))]);
    assert!(!silent.is_in_sync() && !silent.is_healthy());
    assert_eq!(silent.behind(), None);
}

#[test]
fn unreachable_nodes_failed_stores_and_hints_are_reported() {
    let fenced = NodeStatus { fenced: Some("checksum mismatch".into()), ..status("n2") };
    let hints = NodeStatus { hints: 4, hints_for: [("n3".to_owned(), 4)].into(), ..status("n1") };
    let cluster = cluster(vec![("n1", Ok(hints)), ("n2", Ok(fenced)), ("n3", Err("no answer".into()))]);
    let text = cluster.text();
    for expected in ["n1 keeps 4 hints for n3", "n2 has a failed store: checksum mismatch", "n3 does not answer"] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(cluster.json()["nodes"][2]["up"], false);
    assert_eq!(cluster.json()["well"], false);
    assert_eq!(cluster.json()["nodes"][1]["fenced"], "checksum mismatch");
    assert!(!text.contains("fenced"), "the text uses this word only for excluded members: {text}");
}

#[test]
fn layout_mismatch_and_certificate_expiry_are_reported() {
    let reported = |name: &str, layout: u64, days: u64| {
        let counters = [(LAYOUT_HASH.to_owned(), layout), (CERTIFICATE_DAYS.to_owned(), days)].into();
        Ok(NodeStatus { counters, ..status(name) })
    };
    let all = vec![("n1", reported("n1", 7, 400)), ("n2", reported("n2", 8, 30)), ("n3", reported("n3", 8, 29))];
    let mismatched = cluster(all);
    assert!(!mismatched.is_healthy());
    assert_eq!(mismatched.layout_mismatches(), [("n1", "n2")]);
    let text = mismatched.text();
    for expected in ["n1 has a different layout from n2", "n3's certificate expires in 29 days"] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("n2's certificate"), "{text}");
    let two = cluster(vec![("n1", reported("n1", 7, 400)), ("n2", reported("n2", 8, 400)), ("n3", Ok(status("n3")))]);
    assert_eq!(two.layout_mismatches(), [("n2", "n1")], "a node that reports no layout hash is no mismatch");
}

#[test]
fn disk_warning_precedes_a_full_disk() {
    let reported = |low: u64, free_mib: u64| {
        let counters = [(DISK_LOW, low), (DISK_FREE, free_mib << 20), (DISK_NEEDED, 64 << 20)];
        let counters = counters.map(|(name, count)| (name.to_owned(), count)).into();
        cluster(vec![("n1", Ok(NodeStatus { counters, ..status("n1") }))]).text()
    };
    assert!(!reported(0, 256).contains("disk"));
    assert!(
        reported(0, 255).contains("n1's disk is filling up (255.0 MiB free): below 64.0 MiB writes"),
        "{}",
        reported(0, 255)
    );
    assert!(reported(1, 63).contains("n1's disk is nearly full (63.0 MiB free)"), "{}", reported(1, 63));
}

#[test]
fn absence_warning_precedes_fencing() {
    let away = |for_ms, left_ms, fenced| NodeStatus {
        peers: vec![PeerStatus {
            node: NodeId::from_name("n3"),
            name: "n3".into(),
            zone: "a".into(),
            quic: String::new(),
            up: false,
            connected: false,
            absence: Some(AbsenceStatus { for_ms, left_ms, fenced }),
        }],
        ..status("n1")
    };
    let polled = |one: NodeStatus| {
        cluster(vec![("n1", Ok(one)), ("n2", Ok(away(1_000, Some(9_000), false))), ("n3", Err("no answer".into()))])
    };
    let warned = polled(away(7_000, Some(3_000), false)).text();
    assert!(warned.contains("n3 has been unreachable for 7.0 s; in 3.0 s it will be fenced"), "{warned}");
    let fenced = polled(away(11_000, None, true));
    assert!(fenced.text().contains("n3 exceeded the maximum downtime (`horizon`) and is fenced"), "{}", fenced.text());
    assert_eq!(fenced.json()["nodes"][0]["peers"][0]["absence"]["fenced"], true);
    let never = polled(away(11_000, None, false)).text();
    assert!(never.contains("tombstones are kept until it returns"), "{never}");
    let started = cluster(vec![("n1", Ok(away(7, Some(9_000), false))), ("n3", Ok(status("n3")))]).text();
    assert!(!started.contains("unreachable"), "n3 has just started and replies: {started}");
}

/// Returns a cluster whose nodes reach only those on their own side, and count down to fencing all the others.
fn split(sides: &[&[&str]]) -> ClusterStatus {
    let names = sides.concat();
    let report = |name: &str| {
        let side = sides.iter().find(|side| side.contains(&name)).expect("every node has a side");
        let mut report = status(name);
        for other in names.iter().filter(|other| **other != name) {
            let up = side.contains(other);
            report.peers.push(PeerStatus {
                node: NodeId::from_name(other),
                name: (*other).into(),
                zone: "a".into(),
                quic: String::new(),
                up,
                connected: up,
                absence: (!up).then_some(AbsenceStatus { for_ms: 7_000, left_ms: Some(3_000), fenced: false }),
            });
        }
        report
    };
    cluster(names.iter().map(|name| (*name, Ok(report(name)))).collect())
}

#[test]
fn a_partition_is_named_and_only_a_majority_fences() {
    let cut = split(&[&["n3"], &["n1", "n2"]]);
    let text = cut.text();
    assert!(text.contains("network partition: n1, n2 | n3;"), "{text}");
    for part in ["cut off", "will be fenced"] {
        let named: Vec<&str> = text.lines().filter(|line| line.contains(part)).map(|line| &line[..2]).collect();
        assert_eq!(named, ["n3"], "{text}");
    }
    assert_eq!(cut.json()["network_partition"], serde_json::json!([["n1", "n2"], ["n3"]]));
    let even = split(&[&["n1", "n3"], &["n2", "n4"]]).text();
    assert!(even.contains("network partition: n1, n3 | n2, n4;") && !even.contains("fenced"), "{even}");
    assert!(split(&[&["n1", "n2", "n3"]]).partition().is_empty());
    assert!(split(&[&["n1", "n2", "n3"]]).is_connected() && !cut.is_connected());
}

#[test]
fn a_restart_or_a_failed_store_is_not_a_partition() {
    let changes: [fn(&mut NodeStatus); 2] = [|n3| n3.uptime_ms = 500, |n3| n3.fenced = Some("I/O error".into())];
    for change in changes {
        let mut cluster = split(&[&["n1", "n2"], &["n3"]]);
        change(cluster.nodes[2].1.as_mut().expect("n3 answers"));
        assert!(cluster.partition().is_empty(), "{}", cluster.text());
    }
}

#[test]
fn injected_faults_are_reported() {
    let clock = crate::wire::fault::ClockFault { offset_ms: 60_000, left_ms: None };
    let injected = FaultStatus { clock: Some(clock), ..FaultStatus::default() };
    let cluster = cluster(vec![
        ("n1", Ok(NodeStatus { faults: Some(injected), ..status("n1") })),
        ("n2", Ok(NodeStatus { faults: Some(FaultStatus::default()), ..status("n2") })),
        ("n3", Ok(status("n3"))),
    ]);
    let text = cluster.text();
    for expected in
        ["n1 has its clock 1 m 00 s ahead (until it is healed): injected fault", "fault injection is enabled on n1, n2"]
    {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(cluster.json()["nodes"][0]["faults"]["clock"]["offset_ms"], 60_000);
    assert!(cluster.json()["nodes"][2]["faults"].is_null());
}

#[test]
fn full_sync_progress_is_reported() {
    let sync = SyncStatus { under_way: 2, permille: 434, waiting: 30, done: 8, rows: 99 };
    let cluster = cluster(vec![("n1", Ok(NodeStatus { sync, ..status("n1") }))]);
    let text = cluster.text();
    assert!(text.contains("n1 is running a full sync of 2 partitions (43 % copied); 30 more"), "{text}");
    assert_eq!(cluster.json()["nodes"][0]["sync"]["permille"], 434);
}

#[test]
fn versions_and_an_outdated_layout_are_reported() {
    use super::versions::Versions;
    use crate::admin::layout::Survey;
    use crate::ring::record::tests::finalized;
    use crate::ring::record::{LATEST_VERSION, Record};

    let cluster = cluster(vec![("n1", Ok(status("n1"))), ("n2", Ok(status("n2")))]);
    let record = Record { version: LATEST_VERSION - 1, ..finalized(2, &["n1", "n2"]) };
    let upgraded =
        Versions(Ok(Survey::sample(&record, |status| status.has_outdated_layout = status.member.name == "n2")));
    let text = cluster.text_with(Some(&upgraded));
    let json = upgraded.added_to(cluster.json(), &cluster);
    assert!(json["cluster_version"] == record.version && json["nodes"][1]["protocol"] == LATEST_VERSION, "{json}");
    assert!(json["change"].is_null(), "{json}");
    let (column, advice) =
        (format!("  {LATEST_VERSION}\n"), format!("`tidewater upgrade finalize` raises it to {LATEST_VERSION}"));
    for expected in [&column, &advice, "configuration of n2 is outdated"] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_failed_survey_is_no_success() {
    let cluster = cluster(vec![("n1", Ok(status("n1")))]);
    let unknown = super::Versions(Err(crate::admin::layout::ChangeError::NoAnswer("timed out".into())));
    assert!(cluster.is_healthy() && !unknown.is_well(&cluster));
    assert!(cluster.text_with(Some(&unknown)).contains("cannot check whether copies are missing"));
    let json = unknown.added_to(cluster.json(), &cluster);
    assert!(json["well"] == false && json["copies_missing"].is_null(), "{json}");
}

#[test]
fn only_a_named_minority_may_be_down_or_catching_up() {
    let mut late = status("n2");
    late.counters.insert(crate::wire::counters::CATCHING_UP.into(), 1);
    let with = |second| cluster(vec![("n1", Ok(status("n1"))), ("n2", second), ("n3", Err("timed out".into()))]);
    let except = ["n3".to_owned()];
    assert!(with(Ok(status("n2"))).has_caught_up_without(&except));
    assert!(!with(Ok(status("n2"))).has_caught_up_without(&[]));
    let failed = NodeStatus { fenced: Some("I/O error".into()), ..status("n2") };
    for second in [Ok(late), Ok(failed), Err("starting".to_owned())] {
        assert!(!with(second).has_caught_up_without(&except));
    }
    let members = ["n1", "n2", "n3"].map(member);
    assert_eq!(super::check_exceptions(&members, &except), Ok(()));
    assert!(super::check_exceptions(&members[1..], &except).unwrap_err().contains("1 of the 2 members"));
    assert!(super::check_exceptions(&members[..2], &except).unwrap_err().contains("n3, which is not a member"));
}
