//! The reply to a write travels and ends with its operation ID.

use super::cuts::increment;
use super::{Cluster, put};
use crate::data::attempt::Attempt;
use crate::data::consistency::Consistency;
use crate::data::failure::Invalid;
use crate::data::id::Partition;
use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, Request, SetExpiry};
use crate::data::terms::Terms;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Replica;
use crate::storage::Space;

/// Pushes an element of `size` bytes and pops it at the first owner. Returns the pop's retry and its reply.
fn pop(cluster: &mut Cluster, size: usize) -> (Request, Reply) {
    let values = vec![vec![b'v'; size].into()];
    cluster.run(0, "k", ListOp::Push { end: End::Right, values, if_exists: false }.into());
    let op = Op::from(ListOp::Pop { end: End::Left, count: 1 });
    let first = Request { remember: true, ..cluster.request("k", op, Consistency::default()) };
    let reply = cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    (Request { attempt: Attempt::Retry, ..first }, reply)
}

fn has_reply(cluster: &mut Cluster, node: usize, pop: &Request) -> bool {
    let op_id = pop.op_id.unwrap();
    cluster.with_replica(node, |_, overlay| Replica::recorded_reply(overlay, Partition(0), op_id).unwrap().is_some())
}

#[test]
fn only_a_large_reply_needs_a_row_and_a_retry_gets_either() {
    for (size, rows) in [(100, 0), (5_000, 1)] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        let (retry, reply) = pop(&mut cluster, size);
        assert_eq!(cluster.rows(1) - cluster.key_rows(1), rows);
        cluster.wait(90);
        cluster.isolate(Some(0));
        let other = Request { op: Op::GetDelete, ..retry.clone() };
        assert_eq!(cluster.call(1, other, Terms::default()).0.result, Err(Invalid::IdReused.into()));
        assert_eq!(cluster.call(3, retry, Terms::default()).0.result, Ok(reply));
        cluster.isolate(None);
        (0..1_000).for_each(|_| cluster.tick(1_000));
        assert_eq!((cluster.rows(1), cluster.stored(1, Space::Meta, b'o').0), (0, 0));
    }
}

#[test]
fn an_owner_that_has_missed_a_pop_gets_its_reply_through_a_retry() {
    for absent in [1, 2] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.isolate(Some(absent));
        let (retry, reply) = pop(&mut cluster, 100);
        cluster.isolate(Some(0));
        assert_eq!(cluster.call(1, retry.clone(), Terms::default()).0.result, Ok(reply));
        assert!(has_reply(&mut cluster, absent, &retry), "owner {absent} has got the ID without its reply");
    }
}

#[test]
fn every_record_keeps_the_later_reply_of_a_pop_that_a_client_has_run_twice() {
    let mut cluster = Cluster::new();
    let push =
        |value: &'static str| Op::from(ListOp::Push { end: End::Left, values: vec![value.into()], if_exists: false });
    cluster.run(0, "k", push("a"));
    cluster.isolate(Some(0));
    cluster.run(1, "k", push("b"));
    let pop = cluster.request("k", ListOp::Pop { end: End::Left, count: 1 }.into(), Consistency::ONE);
    let pop = Request { remember: true, attempt: Attempt::Unmarked, ..pop };
    for (node, value) in [(0, "a"), (1, "b")] {
        assert_eq!(cluster.call(node, pop.clone(), Terms::default()).0.result, Ok(Reply::Members(vec![value.into()])));
        assert!(has_reply(&mut cluster, node, &pop));
        cluster.tick(10);
    }
    cluster.isolate(None);
    cluster.wait(5);
    cluster.isolate(Some(0));
    assert_eq!(cluster.call(1, pop, Terms::default()).0.result, Ok(Reply::Members(vec!["b".into()])));
}

#[test]
fn every_owner_gets_a_small_reply_without_a_string() {
    let set = |condition| Op::Set { value: "2".into(), expiry: SetExpiry::Never, condition, old: false };
    for (index, op) in [set(Condition::Present), set(Condition::Absent), increment()].into_iter().enumerate() {
        let mut cluster = Cluster { delay_us: Cluster::distant().delay_us, ..Cluster::of(&["a", "b", "c", "d"], 1) };
        cluster.run(0, "k", put("1"));
        let (is_forwarded, request) = (op == increment(), cluster.request("k", op, Consistency::default()));
        let op_id = request.op_id.unwrap();
        cluster.submit(
            if is_forwarded { 3 } else { 0 },
            Request { attempt: Attempt::marked(is_forwarded), ..request },
            Terms::default(),
        );
        (0..50).for_each(|_| cluster.tick(10));
        for node in 0..3 {
            let is_in_memory = cluster.with_replica(node, |replica, _| replica.recent.replies.get(op_id).is_some());
            assert_eq!(is_in_memory, !is_forwarded, "{index}");
            assert_eq!(cluster.rows(node), cluster.key_rows(node));
        }
    }
}

#[test]
fn a_repeated_pop_is_answered_only_once_a_quorum_has_the_string_for_its_recovery() {
    // The second case follows the trimming of the log.
    for seconds in [0, 30] {
        let mut cluster = Cluster::distant();
        let (mut retry, reply) = pop(&mut cluster, 100);
        cluster.wait(seconds);
        retry.repeat_after_unknown();
        assert_eq!(cluster.call(0, retry, Terms::default()).0.result, Ok(reply));
        assert!((0..3).filter(|node| cluster.rows(*node) > cluster.key_rows(*node)).count() >= 2);
    }
}

#[test]
fn a_log_page_carries_the_reply() {
    for planted in [InjectedBug::None, InjectedBug::RepliesLeftBehind] {
        let mut cluster = Cluster::distant_with_bug(planted);
        cluster.isolate(Some(2));
        let (retry, _) = pop(&mut cluster, 100);
        cluster.isolate(Some(1));
        cluster.wait(5);
        assert_eq!(cluster.stored(2, Space::Meta, b'o').0, 1);
        assert_eq!(has_reply(&mut cluster, 2, &retry), planted == InjectedBug::None);
    }
}

#[test]
fn a_log_page_carries_a_reply_that_is_only_in_memory() {
    let mut cluster = Cluster::distant();
    cluster.isolate(Some(2));
    let first = Request {
        attempt: Attempt::Retry,
        ..cluster.request("k", Op::SetAdd { members: vec!["a".into()] }, Consistency::default())
    };
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    cluster.isolate(Some(1));
    cluster.wait(5);
    cluster.isolate(Some(0));
    cluster.cut.extend([(1, 2), (2, 1)]);
    let retry = Request { consistency: Consistency::ONE, ..first };
    let response = cluster.call(2, retry, Terms::default()).0;
    assert_eq!((response.result, response.receipt.duplicate), (Ok(Reply::Integer(1)), true));
}

#[test]
fn only_a_forwarded_increment_has_its_id_and_reply_in_a_record_on_disk() {
    for (node, records) in [(0, 0), (1, 1), (3, 1)] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(node, "set", Op::SetAdd { members: vec!["a".into()] });
        let request = cluster.request("k", increment(), Consistency::default());
        assert_eq!(cluster.call(node, request.clone(), Terms::default()).0.result, Ok(Reply::Integer(1)));
        cluster.wait(90);
        for owner in 0..3 {
            assert_eq!(cluster.stored(owner, Space::Meta, b'o').0, records);
            assert_eq!(has_reply(&mut cluster, owner, &request), records == 1);
            let known = cluster.with_replica(owner, |replica, overlay| {
                replica.known_op(overlay, Partition(0), request.op_id.unwrap()).unwrap()
            });
            assert!(known.is_none_or(|known| known.tally), "the reply has replaced the record of the tally");
        }
        (0..1_000).for_each(|_| cluster.tick(1_000));
        assert_eq!(cluster.stored(1, Space::Meta, b'o').0, 0);
    }
}

#[test]
fn a_comparison_of_ids_carries_the_reply() {
    let mut cluster = Cluster { compares_ids: true, ..Cluster::new() };
    let (retry, _) = pop(&mut cluster, 100);
    cluster.wait(30);
    cluster.wipe(2);
    cluster.wait(60);
    assert!(has_reply(&mut cluster, 2, &retry));
}

#[test]
fn an_expiry_that_moves_later_keeps_one_gc_note_and_is_still_collected() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", Op::SetAdd { members: vec!["a".into()] });
    let notes = [20, 60, 100, 5_000, 80].map(|seconds| {
        let at_ms = Some(cluster.now.wall_ms + seconds * 1_000);
        cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        cluster.stored(1, Space::Meta, b'g').0
    });
    assert_eq!(notes.map(|count| count - notes[0]), [0, 0, 0, 0, 1]);
    let at_ms = Some(cluster.now.wall_ms + 300_000);
    cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    (0..1_000).for_each(|_| cluster.tick(1_000));
    assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [0; 3]);
}
