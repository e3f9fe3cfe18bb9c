//! The reads and pre-reads of a batch share one question per peer.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Op, Reply, Response};
use crate::data::terms::Terms;
use crate::node::effects::Effects;
use crate::node::event::{ClientRequest, Event};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Overlay;
use crate::storage::Storage;

const CONFIRMED: &str = "reads_confirmed_by_context_total";

fn get(cluster: &mut Cluster) -> Response {
    cluster.run_with(0, "k", Op::Get, Terms::default()).0
}

#[test]
fn the_reads_of_a_batch_send_one_message_to_each_peer_that_their_level_needs() {
    for (read, peers) in [(Level::Quorum, 1), (Level::All, 2)] {
        let mut cluster = Cluster::of(&["z"; 3], 16);
        let keys: Vec<String> = (0..50).map(|number| number.to_string()).collect();
        keys.iter().for_each(|key| drop(cluster.run(1, key, put(key))));
        let consistency = Consistency { read, ..Consistency::default() };
        let requests: Vec<_> = keys.iter().map(|key| cluster.request(key, Op::Get, consistency)).collect();
        let (_, shard, store) = &mut cluster.nodes[0];
        let (mut overlay, mut out) = (Overlay::new(store as &dyn Storage), Effects::new(shard.epoch()));
        shard.begin(cluster.now);
        for (request, ticket) in requests.into_iter().zip(1_000..) {
            let event = Event::Request(ClientRequest { ticket, request, terms: None, sole: true });
            shard.handle_event(cluster.now, event, &mut overlay, &mut out).unwrap();
        }
        shard.end_batch(&mut overlay, &mut out);
        store.commit(&overlay.into_batch(), false).unwrap();
        assert_eq!((out.sends.len(), out.replies.len()), (peers, 0));
        out.sends.into_iter().for_each(|sent| cluster.send(0, sent));
        for (key, ticket) in keys.iter().zip(1_000..) {
            let Response { result, receipt } = cluster.answer(ticket).0;
            assert_eq!((result, receipt.owners(), receipt.is_degraded()), (Ok(text(key)), peers + 1, false));
        }
        assert_eq!((cluster.count(CONFIRMED), cluster.count("reads_total")), (50, 50));
    }
}

#[test]
fn a_read_uses_no_answer_from_before_its_arrival() {
    for (planted, expected) in [(InjectedBug::None, "new"), (InjectedBug::SentRoundsJoined, "old")] {
        let mut cluster = Cluster::distant_with_bug(planted).with_rivals(&[1]);
        cluster.run(0, "k", put("old"));
        cluster.repairs = false;
        let first = cluster.request("k", Op::Get, Consistency::default());
        cluster.submit(0, first, Terms::default());
        // The answer is on its way while the other owners acknowledge a write.
        (0..35).for_each(|_| cluster.tick(1));
        (cluster.delay_us, cluster.isolated) = (0, Some(0));
        cluster.run(1, "k", put("new"));
        (cluster.delay_us, cluster.isolated) = (ROUND_TRIP_US / 2, None);
        assert_eq!(get(&mut cluster).result, Ok(text(expected)));
    }
}

#[test]
fn owners_that_differ_compare_rows_and_then_skip_rounds_for_a_while() {
    for writer in [0, 1] {
        let mut cluster = Cluster { repairs: false, isolated: Some(0), ..Cluster::distant() };
        cluster.run(writer, "k", put("v"));
        cluster.isolated = None;
        for round_trips in [2, 1] {
            let Response { result, receipt } = get(&mut cluster);
            assert_eq!((result, receipt.took_us / ROUND_TRIP_US), (Ok(text("v")), round_trips));
            assert!(!receipt.disagreed.is_empty());
        }
        cluster.repairs = true;
        cluster.wait(10);
        assert_eq!((get(&mut cluster).receipt.took_us, cluster.count(CONFIRMED)), (ROUND_TRIP_US, 1));
    }
}

#[test]
fn a_round_asks_the_other_owner_if_one_is_slow() {
    for lost in [1, 2] {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", put("v"));
        cluster.cut.insert((0, lost));
        let Response { result, receipt } = get(&mut cluster);
        assert_eq!((result, receipt.missing), (Ok(text("v")), vec![cluster.nodes[lost].0]));
        assert_eq!(cluster.count(CONFIRMED), 1);
    }
}

#[test]
fn a_deletion_joins_the_round_only_if_it_needs_its_tombstone_anyway() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", put("v"));
    get(&mut cluster);
    let before = cluster.count("confirmed_requests_total");
    for was_present in [true, false] {
        assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(was_present));
        assert_eq!(cluster.count("confirmed_requests_total"), before + 1);
    }
}

#[test]
fn one_read_of_a_burst_loads_its_rows_at_once_unless_the_value_is_small() {
    for (bytes, confirmed) in [(100, 3), (64 << 10, 2)] {
        let (mut cluster, value) = (Cluster::distant(), "v".repeat(bytes));
        cluster.run(0, "k", put(&value));
        get(&mut cluster);
        let (before, request) = (cluster.count(CONFIRMED), cluster.request("k", Op::Get, Consistency::default()));
        for ticket in [(); 3].map(|()| cluster.submit(0, request.clone(), Terms::default())) {
            assert_eq!(cluster.answer(ticket).0.result, Ok(text(&value)));
        }
        assert_eq!(cluster.count(CONFIRMED) - before, confirmed);
    }
}

#[test]
fn a_stall_during_a_round_makes_no_peer_unresponsive() {
    let (mut cluster, all) = (Cluster::distant(), Consistency { read: Level::All, ..Consistency::default() });
    let stalled = cluster.request("k", Op::Get, all);
    let stalled = cluster.submit(0, stalled, Terms::default());
    cluster.tick(400);
    // The peers' answers are still on their way.
    cluster.tick(15);
    let next = cluster.request("k", Op::Get, all);
    for ticket in [stalled, cluster.submit(0, next, Terms::default())] {
        assert_eq!(cluster.answer(ticket).0.receipt.owners(), 3);
    }
    assert_eq!(cluster.count(CONFIRMED), 1);
}

#[test]
fn a_replica_with_a_pre_removed_dot_wastes_no_round_on_a_read() {
    let mut cluster = Cluster { repairs: false, isolated: Some(0), ..Cluster::distant() };
    cluster.run(1, "set", Op::SetAdd { members: vec!["a".into()] });
    cluster.isolated = None;
    cluster.run(0, "set", Op::SetRemove { members: vec!["a".into()] });
    cluster.wait(2);
    assert_eq!(get(&mut cluster).receipt.took_us, ROUND_TRIP_US);
}

#[test]
fn rounds_learn_to_avoid_a_peer_that_receives_nothing() {
    for lost in [1, 2] {
        let mut cluster = Cluster::distant();
        cluster.cut.insert((0, lost));
        for number in 0..30 {
            cluster.wait(2);
            let took_us = get(&mut cluster).receipt.took_us;
            assert!(number < 2 || took_us == ROUND_TRIP_US, "read {number} took {took_us} µs");
        }
    }
}

#[test]
fn reads_of_another_kind_do_not_hide_a_burst_of_large_ones() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", put(&"v".repeat(64 << 10)));
    let requests = [Op::Deadline, Op::Deadline, Op::Get].map(|op| cluster.request("k", op, Consistency::default()));
    let loaded = requests.map(|request| {
        cluster.take_reads();
        cluster.submit(0, request, Terms::default());
        cluster.take_reads()
    });
    assert!(loaded[2] > 0, "{loaded:?}");
}

#[test]
fn pre_reads_skip_rounds_after_one_has_got_no_answer() {
    let mut cluster = Cluster { cut: [(0, 1), (0, 2)].into(), ..Cluster::new() };
    let remove = || Op::SetRemove { members: vec!["a".into()] };
    let unanswered = cluster.request("first", remove(), Consistency::default());
    cluster.submit(0, unanswered, Terms::default());
    (0..30).for_each(|_| cluster.tick(10));
    cluster.cut.clear();
    // The next probes show that the peers are responsive.
    (0..5).for_each(|_| cluster.tick(10));
    cluster.write_at(1, "k", put("v"));
    for confirmed in [0, 1] {
        cluster.run(0, "second", remove());
        assert_eq!(cluster.count("confirmed_requests_total"), confirmed);
        cluster.wait(5);
    }
}
