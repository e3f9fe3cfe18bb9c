//! A shard finds a failed peer once and in time, and never suspects a healthy one.

use super::{Cluster, put, text};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Op, Request, Response};
use crate::data::terms::Terms;
use crate::node::event::{ClientRequest, Event, News};
use crate::node::injected_bugs::InjectedBug;

const ALARMS: &str = "peers_unresponsive_total";
const PROBES: &str = "health_probes_total";

fn pass(cluster: &mut Cluster, ms: u64) {
    (0..ms).for_each(|_| cluster.tick(1));
}

/// Returns true if the first node shows its frontends that `peer` is unresponsive.
fn is_reported(cluster: &Cluster, peer: usize) -> bool {
    cluster.nodes[0].1.health_board().is_unresponsive(cluster.nodes[peer].0)
}

/// Starts three owners, of which the first knows the others only from their handshakes.
fn connected(round_trip_us: u64) -> Cluster {
    let mut cluster = Cluster { delay_us: round_trip_us / 2, ..Cluster::distant() };
    for peer in [1, 2] {
        cluster.deliver(0, Event::News(News::RoundTrip(cluster.nodes[peer].0, round_trip_us)));
    }
    cluster
}

/// Runs a request at the first node with the fallback level `one`.
fn with_fallback(cluster: &mut Cluster, op: Op) -> Response {
    let request = cluster.request("k", op, Consistency::default());
    cluster.call(0, request, Terms { fallback: Some(Level::Count(1)), ..Terms::default() }).0
}

#[test]
fn a_healthy_local_cluster_sends_no_probe() {
    let mut cluster = connected(2_000);
    for op in [put("v"), Op::Get, Op::Delete] {
        cluster.run(0, "k", op);
        pass(&mut cluster, 300);
    }
    assert_eq!((cluster.count(PROBES), cluster.count(ALARMS)), (0, 0));
}

#[test]
fn the_first_request_to_unmeasured_local_peers_settles_within_150_ms() {
    for op in [put("v"), Op::Get] {
        for mut cluster in [connected(2_000), Cluster::new(), Cluster::of(&["z"; 5], 1)] {
            cluster.isolated = Some(0);
            let Response { result, receipt } = with_fallback(&mut cluster, op.clone());
            assert!(result.is_ok() && receipt.is_degraded() && receipt.took_us <= 150_000, "{result:?}, {receipt:?}");
        }
    }
}

#[test]
fn unmeasured_distant_peers_raise_no_alarm() {
    for round_trip_us in [30_000, 120_000, 200_000, 400_000] {
        let mut cluster = connected(round_trip_us);
        for op in [put("v"), Op::Get] {
            let Response { result, receipt } = with_fallback(&mut cluster, op);
            assert!(result.is_ok() && !receipt.is_degraded(), "{result:?}, {receipt:?}");
        }
        pass(&mut cluster, 3_000);
        let probes = cluster.count(PROBES);
        pass(&mut cluster, 1_000);
        assert_eq!((cluster.count(ALARMS), cluster.count("hedges_total"), cluster.count(PROBES)), (0, 0, probes));
    }
}

#[test]
fn a_probe_corrects_a_slow_handshake() {
    let mut cluster = Cluster { delay_us: 0, ..connected(80_000) };
    pass(&mut cluster, 200);
    cluster.isolated = Some(0);
    assert!(with_fallback(&mut cluster, put("v")).receipt.took_us <= 150_000);
}

#[test]
fn a_write_beyond_the_quorum_finds_a_cut_and_only_an_answer_ends_it() {
    let mut cluster = Cluster::new();
    cluster.cut.insert((0, 2));
    cluster.run(0, "k", put("v"));
    for _ in 0..20 {
        pass(&mut cluster, 110);
        cluster.run(2, "k", put("the peer still sends"));
        assert!(is_reported(&cluster, 2) && !is_reported(&cluster, 1));
    }
    cluster.cut.clear();
    pass(&mut cluster, 50);
    assert!(!is_reported(&cluster, 2), "no request is needed");
}

#[test]
fn the_late_reply_of_a_leader_that_receives_nothing_does_not_end_its_silence() {
    let mut cluster = Cluster::of(&["a", "b", "c", "d"], 1);
    cluster.serially(0, put("v")).unwrap();
    cluster.cut = [(1, 0), (2, 0)].into();
    let request = cluster.request("k", put("w"), Consistency::default());
    cluster.submit(3, request, super::serial::serial());
    cluster.cut.insert((3, 0));
    pass(&mut cluster, 200);
    for _ in 0..300 {
        pass(&mut cluster, 10);
        assert!(cluster.nodes[3].1.health_board().is_unresponsive(cluster.nodes[0].0));
    }
}

#[test]
fn an_idle_shard_checks_the_finding_of_another() {
    let mut cluster = Cluster { cut: [(0, 2)].into(), ..Cluster::new() };
    let mut other = crate::node::health::Health::default();
    cluster.nodes[0].1.share_health_board(other.board.clone());
    for peer in [1, 2] {
        other.give_up(cluster.nodes[peer].0, 0);
    }
    pass(&mut cluster, 2_000);
    assert_eq!(cluster.nodes[0].1.status().stats.get(ALARMS), 1);
}

#[test]
fn a_stall_makes_no_forwarded_request_leave_its_owner() {
    let mut cluster = Cluster { delay_us: 1_000, ..Cluster::of(&["a", "b", "c", "d"], 1) };
    let (ticket, request) = (u64::MAX, cluster.request("k", Op::Get, Consistency::default()));
    let stall_ms = request.timeout_us / 2_000;
    cluster.deliver(3, Event::Request(ClientRequest { ticket, request, terms: None, sole: false }));
    cluster.tick(stall_ms);
    cluster.answer(ticket).0.result.unwrap();
    assert_eq!(cluster.count("forward_retries_total"), 0);
}

#[test]
fn a_silence_does_not_lapse() {
    for planted in [InjectedBug::None, InjectedBug::SilenceLapses] {
        let mut cluster = Cluster { cut: [(0, 2)].into(), ..Cluster::new().with_bug_everywhere(planted) };
        cluster.run(0, "k", put("v"));
        pass(&mut cluster, 150);
        // The search finds a forgotten silence again, so one check at the end would miss the lapse.
        let lasts = (0..2_000).all(|_| {
            cluster.tick(1);
            is_reported(&cluster, 2)
        });
        assert_eq!(lasts, planted == InjectedBug::None);
    }
}

#[test]
fn an_answer_to_an_earlier_question_does_not_hide_a_failure() {
    let mut cluster = connected(4_000);
    let earlier = cluster.request("other", put("v"), Consistency::default());
    cluster.submit(0, earlier, Terms::default());
    cluster.cut = [(0, 1), (0, 2)].into();
    let Response { result, receipt } = with_fallback(&mut cluster, put("v"));
    assert!(result.is_ok() && receipt.took_us <= 150_000, "{result:?}, {receipt:?}");
}

#[test]
fn a_stall_of_every_node_raises_no_alarm() {
    let mut cluster = connected(4_000);
    for stall_ms in [100, 250, 500] {
        let request = cluster.request("k", put("v"), Consistency::default());
        let ticket = cluster.submit(0, request, Terms::default());
        cluster.tick(stall_ms);
        cluster.answer(ticket).0.result.unwrap();
        pass(&mut cluster, 200);
    }
    assert_eq!(cluster.count(ALARMS), 0);
}

#[test]
fn late_answers_adapt_the_patience_to_a_slower_network() {
    let mut cluster = Cluster { delay_us: 100_000, ..connected(2_000) };
    for _ in 0..10 {
        cluster.run(0, "k", put("v"));
        pass(&mut cluster, 300);
    }
    // The other nodes relay the first node's searches, and so probe their peers too.
    for (_, shard, _) in &cluster.nodes {
        assert_eq!(shard.status().stats.get(ALARMS), 2, "one for each peer");
    }
}

#[test]
fn reads_avoid_a_slow_owner() {
    let mut cluster = Cluster { delay_us: 100_000, ..Cluster::of(&["a", "a", "b"], 1) };
    let near = Vec::from_iter((0..3).filter(|node| cluster.view.zone_name(cluster.nodes[*node].0) == "a"));
    for node in near {
        cluster.run(node, "k", put("v"));
        pass(&mut cluster, 500);
        let Response { result, receipt } = cluster.at_level(node, Op::Get, Consistency::default());
        assert_eq!((result, receipt.took_us), (Ok(text("v")), 0));
    }
}

#[test]
fn a_lagging_owner_asks_only_a_nearby_peer_at_one() {
    for (round_trip_us, value, took_us) in [(2_000, "new", 2_000), (60_000, "old", 0)] {
        let mut cluster = connected(round_trip_us);
        cluster.run(0, "k", put("old"));
        pass(&mut cluster, 1_000);
        cluster.isolate(Some(0));
        cluster.run(1, "k", put("new"));
        cluster.repairs = false;
        cluster.isolate(None);
        let Response { result, receipt } = cluster.at_level(0, Op::Get, Consistency::ONE);
        assert_eq!((result, receipt.is_degraded(), receipt.took_us), (Ok(text(value)), value == "old", took_us));
    }
}

#[test]
fn a_forwarded_write_keeps_to_its_clients_lease() {
    let mut cluster = Cluster::of(&["z"; 5], 1);
    let (ticket, request) = (u64::MAX, cluster.request("k", put("old"), Consistency::default()));
    cluster.stalled = Some((0, cluster.now.mono_us + 200_000));
    cluster.nodes[4].1.extend_lease(ticket, cluster.now.mono_us + 90_000);
    cluster.deliver(4, Event::Request(ClientRequest { ticket, request, terms: None, sole: false }));
    pass(&mut cluster, 100);
    cluster.run(1, "k", put("new"));
    assert!(cluster.answer(ticket).0.result.is_err());
    assert_eq!(cluster.run(0, "k", Op::Get), text("new"));
}

#[test]
fn a_retry_does_not_await_an_owner_that_cannot_answer_in_time() {
    let mut cluster = Cluster { delay_us: 100_000, ..Cluster::of(&["a", "a", "b"], 1) };
    let near = (0..3).find(|node| cluster.view.zone_name(cluster.nodes[*node].0) == "a").unwrap();
    cluster = cluster.with_rivals(&[near]);
    cluster.run(near, "k", put("v"));
    pass(&mut cluster, 500);
    let retry = Request { attempt: Attempt::Retry, ..cluster.request("k", put("w"), Consistency::default()) };
    let Response { result, receipt } = cluster.call(near, retry, Terms::default()).0;
    assert!(result.is_ok() && receipt.took_us < 10_000, "{result:?}, {receipt:?}");
}
