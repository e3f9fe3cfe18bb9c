//! Reads and writes of the largest allowed value, of which a message holds only one copy.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::failure::Busy;
use crate::data::op::DeadlineCondition;

/// Returns a cluster with a fallback node, in which only requests move data, and a `SET` of 8 MiB with the reply that reads it.
fn large_set() -> (Cluster, Request, Reply) {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 4], 1) };
    let value = "x".repeat(8 << 20);
    let request = cluster.request("k", put(&value), Consistency::default());
    (cluster, request, text(&value))
}

#[test]
fn a_retry_replicates_the_value_in_messages_that_fit() {
    for (first_coordinators, next) in [(&[0][..], 1), (&[0], 0), (&[0, 1], 2), (&[0, 1], 0)] {
        let (mut cluster, request, value) = large_set();
        cluster.cut = (0..4).flat_map(|from| (0..4).map(move |to| (from, to))).collect();
        for node in first_coordinators {
            let alone = Request { consistency: Consistency::ONE, ..request.clone() };
            cluster.call(*node, alone, Terms::default()).0.result.unwrap();
        }
        cluster.cut.clear();
        // The second retry finds the write at every owner.
        for _ in 0..2 {
            let consistency = Consistency { read: Level::All, write: Level::All, ..Consistency::default() };
            let retry = Request { attempt: Attempt::Retry, consistency, ..request.clone() };
            let response = cluster.call(next, retry, Terms::default()).0;
            assert!(response.result.is_ok() && response.receipt.duplicate, "{response:?}");
        }
        assert!(cluster.largest_rows < 15 << 20, "a message has {} bytes", cluster.largest_rows);
        let read = cluster.request("k", Op::Get, Consistency::ONE);
        assert!(cluster.call(2, read, Terms::default()).0.result == Ok(value), "the third owner lacks the value");
    }
}

fn set_field(name: &'static str, bytes: usize) -> Op {
    Op::HashSet { fields: vec![(name.into(), vec![b'x'; bytes].into())], absent_only: false }
}

#[test]
fn a_returned_owner_overwrites_fields_whose_values_fit_in_no_message() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    let names = ["a", "b"];
    names.iter().for_each(|name| _ = cluster.run(0, "k", set_field(name, 1)));
    cluster.isolate(Some(0));
    names.iter().for_each(|name| _ = cluster.run(1, "k", set_field(name, 8 << 20)));
    cluster.isolate(None);

    let fields = Vec::from_iter(names.map(|name| (name.into(), "new".into())));
    assert_eq!(cluster.run(0, "k", Op::HashSet { fields, absent_only: false }), Reply::Integer(0));
    assert!(cluster.largest_rows > 16 << 20, "the owner has read the old values");
    let read = Op::HashGet { fields: Vec::from_iter(names.map(Bytes::from)) };
    assert!(cluster.run(1, "k", read) == Reply::Values(vec![Some("new".into()); 2]));
}

#[test]
fn an_acknowledged_write_beats_the_values_that_fit_in_no_message() {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["a", "b", "c"], 1) };
    let names = ["a", "b"];
    cluster.isolate(Some(0));
    cluster.ahead_ms = Some((1, 450));
    names.iter().for_each(|name| _ = cluster.run(1, "k", set_field(name, 8 << 20)));
    (cluster.ahead_ms, cluster.isolated) = (None, None);
    cluster.reconnect();

    // The report of the later timestamps arrives when the client may have retried the write.
    cluster.delay_us = 20_000;
    let fields = Vec::from_iter(names.map(|name| (name.into(), "new".into())));
    let is_acknowledged = cluster.ask(0, Op::HashSet { fields, absent_only: false }).result.is_ok();
    assert!(cluster.largest_rows > 16 << 20, "the owner has read the old values");
    cluster.delay_us = 0;
    let read = Op::HashGet { fields: vec!["a".into()] };
    assert!(!is_acknowledged || cluster.run(1, "k", read) == Reply::Values(vec![Some("new".into())]));
}

/// Stores a write on the first owner only, retries it at the second, and then cuts the first owner off.
fn retry_at_second_owner(cluster: &mut Cluster, request: Request) {
    let around_first: BTreeSet<_> = (1..4).flat_map(|other| [(0, other), (other, 0)]).collect();
    cluster.cut = around_first.clone();
    cluster.call(0, Request { consistency: Consistency::ONE, ..request.clone() }, Terms::default()).0.result.unwrap();
    cluster.cut.clear();
    let consistency = Consistency { read: Level::All, write: Level::All, ..Consistency::default() };
    let response = cluster.call(1, Request { attempt: Attempt::Retry, consistency, ..request }, Terms::default()).0;
    assert!(response.result.is_ok() && response.receipt.duplicate, "{response:?}");
    cluster.cut = around_first;
}

#[test]
fn a_retry_removes_the_collection_that_its_value_has_replaced() {
    let (mut cluster, request, _) = large_set();
    cluster.run(0, "k", set_field("old", 1));
    retry_at_second_owner(&mut cluster, request);
    assert_eq!(cluster.run(2, "k", Op::Kinds), Reply::Kinds(vec![crate::data::op::Type::String]));
}

#[test]
fn a_retried_field_outlives_the_expiry_that_its_first_coordinator_missed() {
    let mut cluster = Cluster { remember: true, ..large_set().0 };
    cluster.run(0, "k", set_field("old", 1));
    cluster.isolate(Some(0));
    let at_ms = Some(cluster.now.wall_ms + 100);
    cluster.run(1, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    cluster.isolate(None);
    let request = cluster.request("k", set_field("new", (8 << 20) - 64), Consistency::default());
    retry_at_second_owner(&mut cluster, request);
    let Reply::Pairs(fields) = cluster.run(2, "k", Op::HashAll) else { panic!("a hash") };
    assert_eq!(Vec::from_iter(fields.into_iter().map(|(name, _)| name)), ["new"]);
}

#[test]
fn a_forward_waits_for_its_payload_to_arrive() {
    let (mut cluster, request, _) = large_set();
    // This write leaves the sender with a reading of the owner's clock.
    cluster.run(3, "other", put("small"));
    cluster.stalled = Some((0, cluster.now.mono_us + 300_000));
    let response = cluster.call(3, request, Terms::default()).0;
    assert_eq!((response.result.is_ok(), cluster.count("forward_retries_total")), (true, 0));
}

/// Lets the reads that are on their way from the first node expire in their replicas' queues, and returns their number.
fn expire_reads(cluster: &mut Cluster) -> usize {
    let mut count = 0;
    for ((at_us, _), (node, event)) in std::mem::take(&mut cluster.queue) {
        match event {
            Some(Event::Peer(Received { epoch, message, .. })) if matches!(message.body(), Some(Body::Read { .. })) => {
                let message = message.refused("peer", Refusal::Busy { cause: Busy::ExpiredInQueue }).unwrap();
                let refusal = Received { from: cluster.nodes[node].0, epoch, arrived_us: 0, message };
                cluster.schedule(at_us, 0, Some(Event::Peer(refusal)));
                count += 1;
            }
            other => cluster.schedule(at_us, node, other),
        }
    }
    count
}

#[test]
fn a_read_that_expires_in_the_queues_of_its_replicas_asks_them_again() {
    let mut cluster = Cluster { repairs: false, ..Cluster::distant() };
    // The first node misses the write, so it needs the rows of another owner.
    cluster.isolate(Some(0));
    cluster.run(1, "k", put("value"));
    cluster.isolate(None);
    let request = cluster.request("k", Op::Get, Consistency::default());
    let ticket = cluster.submit(0, request, Terms::default());
    let mut expired = 0;
    for _ in 0..400 {
        expired += expire_reads(&mut cluster);
        cluster.tick(1);
    }
    assert_eq!(cluster.answer(ticket).0.result, Ok(text("value")));
    assert!(expired > 2, "only {expired} reads expired");
}
