//! A request with a fallback level settles for it only if too few nodes can be reached, and a write then applies once.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::op::RequestError;

fn fallback(level: Level) -> Terms {
    Terms { fallback: Some(level), ..Terms::default() }
}

fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

impl Cluster {
    /// Runs a request with the fallback `one`, and returns its response and the milliseconds that it took.
    fn run_or_settle(&mut self, node: usize, op: Op, consistency: Consistency) -> (Response, u64) {
        let request = self.request("k", op, consistency);
        let began_ms = self.now.wall_ms;
        (self.call(node, request, fallback(Level::Count(1))).0, self.now.wall_ms - began_ms)
    }
}

#[test]
fn a_healthy_cluster_meets_the_level_that_was_asked_for() {
    let mut cluster = Cluster::distant();
    for (node, op) in [(0, put("v")), (1, Op::Get), (2, Op::Delete)] {
        let (Response { result, receipt }, _) = cluster.run_or_settle(node, op, Consistency::default());
        assert!(result.is_ok() && !receipt.is_degraded() && receipt.acks.len() >= 2, "{result:?}, {receipt:?}");
    }
    assert_eq!(cluster.count("level_fallbacks_total"), 0);
}

#[test]
fn a_known_partition_adds_no_wait() {
    let mut cluster = Cluster::distant();
    cluster.isolate(Some(2));
    for (op, expected) in [(put("v"), Reply::Bool(true)), (Op::Get, text("v")), (Op::Delete, Reply::Bool(true))] {
        let (Response { result, receipt }, took_ms) = cluster.run_or_settle(2, op, Consistency::default());
        assert_eq!((result, receipt.needed, receipt.is_degraded(), took_ms), (Ok(expected), 2, true, 0));
    }
    assert_eq!(cluster.count("level_fallbacks_total"), 3);
}

#[test]
fn a_write_into_an_unnoticed_partition_settles_in_time_and_counts_once() {
    let mut cluster = Cluster::distant();
    cluster.cut = [(2, 0), (2, 1), (0, 2), (1, 2)].into();
    let waits = [1, 2, 3].map(|sum| {
        let (Response { result, receipt }, took_ms) = cluster.run_or_settle(2, increment(), Consistency::default());
        assert_eq!((result, receipt.is_degraded()), (Ok(Reply::Integer(sum)), true));
        took_ms
    });
    assert!(waits[0] <= 250 && waits[1..] == [0, 0], "only the first request waits for the silent owners: {waits:?}");
    cluster.cut.clear();
    cluster.wait(10);
    assert_eq!(cluster.run(0, "k", Op::Get), text("3"));
}

#[test]
fn a_level_that_fails_only_for_its_zones_is_degraded_too() {
    let mut cluster = Cluster::of(&["a", "a", "b"], 1);
    let zone_of = |node: usize| cluster.view.zone_of(cluster.nodes[node].0);
    let alone = (0..3).find(|node| (0..3).all(|other| other == *node || zone_of(other) != zone_of(*node))).unwrap();
    cluster.isolate(Some(alone));
    let request = cluster.request("k", put("v"), Consistency { zones: 2, ..Consistency::default() });
    let (Response { result, receipt }, _) = cluster.call((alone + 1) % 3, request, fallback(Level::Quorum));
    assert_eq!((result, receipt.owners(), receipt.is_degraded()), (Ok(Reply::Bool(true)), 2, true));
}

#[test]
fn a_serial_command_never_settles() {
    let mut cluster = Cluster::new();
    cluster.isolate(Some(0));
    let request = cluster.request("k", put("v"), Consistency::default());
    let (response, _) = cluster.call(0, request, Terms { serial: Some(true), ..fallback(Level::Any) });
    assert!(matches!(response.result, Err(RequestError::Unavailable { .. })), "{response:?}");
    assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(None));
}

#[test]
fn a_read_that_settles_states_no_age() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", put("v"));
    cluster.isolate(Some(1));
    let request = cluster.request("k", Op::Get, Consistency::default());
    let (response, proof) = cluster.call(1, request, Terms { max_age_ms: Some(500), ..fallback(Level::Count(1)) });
    assert_eq!((response.result, response.receipt.is_degraded(), proof.age_ms), (Ok(text("v")), true, None));
}

#[test]
fn a_conditional_write_that_another_owner_may_have_run_does_not_settle() {
    let mut cluster = Cluster::distant();
    let key = crate::data::op::Key::new("k");
    let first = cluster.view.owners(cluster.view.partition_of(&key.bytes)).next().unwrap();
    let node = (0..3).find(|node| cluster.nodes[*node].0 != first).unwrap();
    cluster.cut = (0..3).filter(|other| *other != node).flat_map(|other| [(node, other), (other, node)]).collect();
    let Op::Set { value, expiry, old, .. } = put("v") else { unreachable!() };
    let take = Op::Set { value, expiry, old, condition: crate::data::op::Condition::Absent };
    let (Response { result, .. }, _) = cluster.run_or_settle(node, take.clone(), Consistency::default());
    assert!(matches!(result, Err(RequestError::Timeout { mutation: true, .. })), "{result:?}");

    cluster.isolate(Some(node));
    let retry = Request { attempt: Attempt::Retry, ..cluster.request("k", take.clone(), Consistency::default()) };
    assert!(cluster.call(node, retry, fallback(Level::Count(1))).0.result.is_err());
    let first_attempt = cluster.request("k", take, Consistency::default());
    assert!(cluster.call(node, first_attempt, fallback(Level::Count(1))).0.result.is_ok());
}
