//! `SCARD`, `HLEN` and `ZCARD` read few rows, and stay exact.

use std::ops::Range;

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::Consistency;
use crate::data::decimal::Decimal;
use crate::data::op::{DeadlineCondition, Op, Reply};
use crate::data::sorted::{self, ScoreRule, SortedOp};
use crate::data::terms::Terms;

fn names(numbers: Range<u32>) -> Vec<Bytes> {
    numbers.map(|number| format!("m{number}").into()).collect()
}

/// An addition, a removal and the count of one data type.
type Collected = (fn(Vec<Bytes>) -> Op, fn(Vec<Bytes>) -> Op, Op);

fn collections() -> [Collected; 3] {
    let hset = |names: Vec<Bytes>| Op::HashSet {
        fields: names.into_iter().map(|it| (it, "1".into())).collect(),
        absent_only: false,
    };
    let zadd = |names: Vec<Bytes>| {
        let members = names.into_iter().map(|name| (name, 1.0)).collect();
        Op::from(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false })
    };
    [
        (|members| Op::SetAdd { members }, |members| Op::SetRemove { members }, Op::SetQuickLength),
        (hset, |fields| Op::HashRemove { fields }, Op::HashQuickLength),
        (
            zadd,
            |members| Op::from(SortedOp::Remove { members }),
            Op::from(SortedOp::Count { range: sorted::Range::ALL }),
        ),
    ]
}

#[test]
fn a_count_follows_additions_removals_and_expiry_without_reading_the_entries() {
    for (add, remove, count) in collections() {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", add(names(0..5_000)));
        assert_eq!(cluster.run(1, "k", count.clone()), Reply::Integer(5_000));
        let expire = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 500), condition: DeadlineCondition::Always };
        for (op, expected) in [(add(names(4_990..5_010)), 5_010), (remove(names(5_005..5_020)), 5_005), (expire, 5_005)]
        {
            cluster.run(2, "k", op);
            cluster.take_reads();
            assert_eq!(cluster.run(1, "k", count.clone()), Reply::Integer(expected));
            assert!(cluster.take_reads() < 20);
        }
        cluster.tick(500);
        assert_eq!(cluster.run(1, "k", count.clone()), Reply::Integer(0));
        cluster.run(0, "k", add(names(0..3)));
        assert_eq!(cluster.run(1, "k", count), Reply::Integer(3));
    }
}

/// Returns the reply to a count at the second node, and the entries that its rehearsal has read.
fn rehearsed(cluster: &mut Cluster, count: &Op) -> (Reply, usize) {
    let [_, (reply, plain), (_, both)] = [false, false, true].map(|rehearses| {
        cluster.rehearses = rehearses;
        cluster.take_reads();
        (cluster.run(1, "k", count.clone()), cluster.take_reads())
    });
    cluster.rehearses = false;
    (reply, both.saturating_sub(plain))
}

#[test]
fn a_rehearsal_keeps_the_cached_count_and_reads_rows_only_if_that_count_cannot_answer() {
    for (add, _, count) in collections() {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", add(names(0..1_000)));
        let (reply, reads) = rehearsed(&mut cluster, &count);
        assert!(reply == Reply::Integer(1_000) && reads < 20, "{reply:?} after {reads} reads");

        // A cached count of 0 does not show the key's data type.
        let at_ms = Some(cluster.now.wall_ms + 500);
        cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        cluster.tick(500);
        let (reply, reads) = rehearsed(&mut cluster, &count);
        assert!(reply == Reply::Integer(0) && reads > 0, "{reply:?} after {reads} reads");
    }
}

#[test]
fn a_field_with_a_value_and_increments_counts_once() {
    let [_, (add, remove, count), _] = collections();
    let increment = |field: &'static str| Op::HashIncrement { field: field.into(), by: Decimal::ZERO, integer: true };
    let mut cluster = Cluster::new();
    cluster.run(0, "k", add(names(0..100)));
    let ops =
        [(increment("m1"), 100), (increment("m100"), 101), (remove(names(99..101)), 99), (increment("m100"), 100)];
    for (node, (op, expected)) in [0, 1, 2, 1].into_iter().zip(ops) {
        cluster.run(node, "k", op);
        assert_eq!(cluster.run(0, "k", count.clone()), Reply::Integer(expected));
    }
}

#[test]
fn writes_during_the_first_count_are_counted_once() {
    let [(add, remove, count), ..] = collections();
    let mut cluster = Cluster::new();
    cluster.run(0, "k", add(names(0..20_000)));
    let request = cluster.request("k", count.clone(), Consistency::default());
    let ticket = cluster.submit(0, request, Terms::default());
    cluster.run(0, "k", remove(names(0..100)));
    cluster.run(0, "k", add(names(20_000..20_200)));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(20_100)));
    assert_eq!(cluster.run(0, "k", count), Reply::Integer(20_100));
}

#[test]
fn an_owner_that_has_missed_a_removal_does_not_use_its_own_count() {
    for (add, remove, count) in collections() {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", add(names(0..100)));
        cluster.run(2, "k", count.clone());
        cluster.repairs = false;
        cluster.cut.insert((0, 2));
        cluster.run(0, "k", remove(names(0..10)));
        cluster.cut.clear();
        assert_eq!(cluster.run(2, "k", count), Reply::Integer(90));
    }
}
