//! Scenarios for four guarantees: expired requests have no effect, a rate limiter's key expires, a strict read ignores an
//! owner that lost its data, and a sloppy quorum stays available. The simulator checks the same rules at random.

use super::Cluster;
use super::ops::{add, expire_at, increment, members, set};
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::op::{Op, Reply, RequestError, Response};
use crate::wire::levels::LevelBody;

/// Five nodes, with the three owners of the key `k` first.
fn five_nodes() -> (Cluster, [usize; 5]) {
    (Cluster::in_sync(5), [0, 1, 2, 3, 4])
}

fn strict() -> Consistency {
    Consistency { owners_only: true, ..Consistency::default() }
}

fn text(value: &str) -> Reply {
    Reply::Value(Some(value.to_owned().into()))
}

/// Asserts that a request succeeded with a degraded receipt, and returns its reply.
#[track_caller]
fn degraded(response: Response) -> Reply {
    assert!(response.result.is_ok() && response.receipt.is_degraded(), "{response:?}");
    assert!(response.receipt.acks.len() >= usize::from(response.receipt.needed), "{response:?}");
    response.result.unwrap()
}

fn hash_increment() -> Op {
    Op::HashIncrement { field: "f".into(), by: Decimal::from_integer(1), integer: true }
}

fn hash_set() -> Op {
    Op::HashSet { fields: vec![("f".into(), "v".into())], absent_only: false }
}

#[test]
fn a_forwarded_write_that_arrives_after_its_deadline_has_no_effect() {
    let mut network = Cluster::scripted();
    network.finish(0, set("a"), None).unwrap();
    let ticket = network.start(1, Level::Quorum, Op::Append { value: "-late".into() });
    let delayed = std::mem::take(&mut network.in_flight);
    assert!(matches!(delayed[..], [ref one] if one.message.is_forward()));
    network.skip_ms(2_000);
    network.deliver(1, None);
    assert!(matches!(network.result(ticket), Err(RequestError::Timeout { mutation: true, .. })));

    network.finish(2, set("b"), None).unwrap();
    network.in_flight = delayed;
    network.deliver_all();
    network.assert_reads_everywhere(&Op::Get, &text("b"));
}

#[test]
fn a_write_whose_pre_read_is_answered_after_the_deadline_has_no_effect() {
    let mut network = Cluster::scripted();
    network.finish(0, set("a"), None).unwrap();
    let ticket = network.start(0, Level::Quorum, Op::Delete);
    network.deliver_if(|envelope| envelope.to != 0);
    network.skip_ms(2_001);
    network.deliver_all();
    assert!(matches!(network.result(ticket), Err(RequestError::Timeout { mutation: false, .. })));
    network.assert_reads_everywhere(&Op::Get, &text("a"));
}

/// The owner runs the requests. This harness has no clock correction, so the other owners refuse the write's timestamp.
#[test]
fn a_lease_does_not_expire_by_the_owners_wall_clock() {
    let (mut cluster, [a, .., e]) = five_nodes();
    cluster.write(e, "k", set("v"));
    cluster.ahead_ms = Some((a, 60_000));
    let read = cluster.ask(e, Op::Get);
    assert_eq!((read.result, read.receipt.coordinator), (Ok(text("v")), Some(cluster.id(a))));
    assert_eq!(cluster.ask(e, set("w")).result, Err(RequestError::ClockAhead { bound_ms: 500 }));
}

#[test]
fn exactly_one_client_starts_each_window_of_a_rate_limiter() {
    for addition in [increment(), hash_increment(), add("m"), hash_set()] {
        let mut network = Cluster::scripted();
        network.finish(0, addition.clone(), None).unwrap();
        // More windows than a bounded probe has rows.
        for window in 0..80 {
            assert_eq!(network.finish(1, expire_at(network.now.wall_ms + 200), None), Ok(Reply::Bool(true)));
            network.skip_ms(300);
            assert_eq!(network.finish(2, Op::Exists, None), Ok(Reply::Bool(false)), "{addition:?}, window {window}");
            let tickets = [2, 1, 0].map(|at| network.post_op(at, addition.clone()));
            network.deliver_all();
            let firsts = tickets.into_iter().filter(|ticket| network.result(*ticket) == Ok(Reply::Integer(1)));
            assert_eq!(firsts.count(), 1, "{addition:?}, window {window}");
        }
    }
}

#[test]
fn a_strict_read_fails_rather_than_count_an_owner_that_lost_its_data() {
    let (mut cluster, [a, b, c, ..]) = five_nodes();
    cluster.ask(a, set("old")).result.unwrap();
    cluster.lagging = Some(c);
    cluster.ask_with(a, strict(), set("new")).result.unwrap();
    cluster.wipe(a);
    cluster.cut_off(&[a, c]);

    for node in [a, c] {
        let error = cluster.ask_with(node, strict(), Op::Get).result.unwrap_err();
        assert!(matches!(error, RequestError::Unavailable { .. }), "{error:?}");
        assert!(error.to_string().contains("still catching up"), "{error}");
        assert!(cluster.ask_with(node, strict(), Op::Delete).result.is_err());
        assert_eq!(degraded(cluster.ask(node, Op::Get)), text("old"));
    }

    cluster.reconnect();
    for node in [a, b, c] {
        let response = cluster.ask_with(node, strict(), Op::Get);
        assert!(!response.receipt.is_degraded(), "{response:?}");
        assert_eq!(response.result, Ok(text("new")));
    }
}

#[test]
fn a_strict_read_succeeds_if_every_owner_replies() {
    let (mut cluster, [a, b, c, ..]) = five_nodes();
    cluster.ask(a, set("v")).result.unwrap();
    cluster.lagging = Some(a);
    cluster.wipe(a);
    for node in [a, b, c] {
        let response = cluster.ask_with(node, Consistency { read: Level::All, ..strict() }, Op::Get);
        assert_eq!((response.receipt.owners(), response.result), (3, Ok(text("v"))));
    }
}

#[test]
fn one_owner_and_a_fallback_node_serve_every_request() {
    // A bridge looks like the second case: the failure detector reports the unreachable owners as up.
    for is_detected in [true, false] {
        let (mut cluster, [a, b, c, d, e]) = five_nodes();
        if is_detected {
            cluster.cut_off(&[c, d, e]);
        }
        cluster.unreachable = vec![a, b];
        for node in [c, d, e] {
            assert_eq!(degraded(cluster.ask(node, Op::SetMembers)), members(&[]));
            let op_id = OpId::new(cluster.now.wall_ms, [200 + node as u8; 10]);
            assert_eq!(degraded(cluster.ask_with_id(node, add("m"), op_id)), Reply::Integer(1));
            assert_eq!(degraded(cluster.ask(node, Op::SetMembers)), members(&["m"]));
            assert_eq!(degraded(cluster.ask(node, Op::Delete)), Reply::Bool(true));
            assert!(cluster.ask_with(node, strict(), Op::SetMembers).result.is_err());
        }
    }
}

#[test]
fn fallback_nodes_alone_accept_writes_but_never_report_absence() {
    for is_detected in [true, false] {
        let (mut cluster, [a, b, c, d, e]) = five_nodes();
        cluster.ask(a, add("before")).result.unwrap();
        if is_detected {
            cluster.cut_off(&[d, e]);
        }
        cluster.unreachable = vec![a, b, c];
        assert!(cluster.ask(d, Op::SetMembers).result.is_err());
        degraded(cluster.ask_with_id(d, add("during"), OpId::new(cluster.now.wall_ms, [7; 10])));

        let contains = |member: &'static str| Op::SetContains { members: vec![member.into()] };
        assert_eq!(degraded(cluster.ask(e, contains("during"))), Reply::Bools(vec![true]));
        assert!(cluster.ask(e, contains("before")).result.is_err());
        assert!(cluster.ask(e, Op::SetRemove { members: vec!["before".into()] }).result.is_err());

        assert!(cluster.ask(e, Op::Delete).result.is_err());

        cluster.reconnect();
        cluster.pass(5);
        assert_eq!(cluster.ask_with(a, strict(), Op::SetMembers).result, Ok(members(&["before", "during"])));
    }
}

#[test]
fn a_retry_of_an_applied_write_reaches_its_level_through_a_fallback_node() {
    let cases = [
        (set("v"), Op::Get, text("v")),
        (increment(), Op::Get, text("1")),
        (add("m"), Op::SetMembers, members(&["m"])),
        (hash_set(), Op::HashLength, Reply::Integer(1)),
    ];
    for (write, read, expected) in cases {
        let (mut cluster, [a, _, _, d, _]) = five_nodes();
        // The coarse ticks of the start look like stalls, after which an addition would read before it is stored.
        cluster.pass(3);
        // The first attempt reaches only its coordinator, and fails.
        let op_id = OpId::new(cluster.now.wall_ms, [7; 10]);
        cluster.unreachable = cluster.all_but(a);
        let first = cluster.post_attempt(a, write.clone(), op_id, true);
        assert!(cluster.await_response(first).result.is_err());

        cluster.cut_off(&[a, d]);
        let retry = cluster.retry(a, write.clone(), op_id);
        assert!(retry.receipt.duplicate, "{retry:?}");
        degraded(retry);

        // The acknowledged write survives the loss of the only owner that has it.
        cluster.wipe(a);
        cluster.reconnect();
        cluster.pass(10);
        assert_eq!(cluster.ask_with(d, strict(), read).result, Ok(expected), "{write:?}");
    }
}

/// The retry's hint contains the dot of a later write, for which the fallback node already has a hint.
#[test]
fn a_fallback_node_stores_a_retry_that_was_partly_overwritten() {
    let hash = |fields: &[(&'static str, &'static str)]| Op::HashSet {
        fields: fields.iter().map(|(field, value)| ((*field).into(), (*value).into())).collect(),
        absent_only: false,
    };
    let (mut cluster, [a, _, _, d, _]) = five_nodes();
    // The coarse ticks of the start look like stalls, after which an addition would read before it is stored.
    cluster.pass(3);
    let (write, op_id) = (hash(&[("f1", "a"), ("f2", "b")]), OpId::new(cluster.now.wall_ms, [200; 10]));
    cluster.unreachable = cluster.all_but(a);
    let pending = cluster.post_attempt(a, write.clone(), op_id, true);
    assert!(cluster.response(pending).is_none());
    cluster.pass(3);
    cluster.cut_off(&[a, d]);
    degraded(cluster.ask(a, hash(&[("f2", "c")])));
    degraded(cluster.retry(a, write, op_id));

    cluster.wipe(a);
    cluster.reconnect();
    cluster.pass(10);
    let expected = Reply::Pairs(vec![("f1".into(), "a".into()), ("f2".into(), "c".into())]);
    assert_eq!(cluster.ask_with(d, strict(), Op::HashAll).result, Ok(expected));
}

#[test]
fn a_write_whose_forward_was_unanswered_is_not_reported_as_not_applied() {
    let mut network = Cluster::scripted();
    network.finish(0, set("a"), None).unwrap();
    let ticket = network.start(1, Level::Quorum, Op::Append { value: "b".into() });
    network.deliver_except(|envelope| {
        envelope.message.response().is_some() || matches!(envelope.message.level(), Some(LevelBody::EarlyReply(_)))
    });
    assert!(!std::mem::take(&mut network.in_flight).is_empty(), "the first owner's reply is lost");

    // Node 1 coordinates the write itself, and reaches too few owners for the pre-read.
    network.show_up(1, |node| node == 1);
    for _ in 0..30 {
        network.skip_ms(50);
        network.deliver(1, None);
    }
    let result = network.result(ticket);
    assert!(matches!(result, Err(RequestError::Timeout { needed: 2, got: 1, mutation: true, .. })), "{result:?}");
    assert_eq!(network.finish(0, Op::Get, None), Ok(text("ab")));
}
