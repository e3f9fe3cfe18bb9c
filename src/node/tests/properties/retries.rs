//! Retried operations take effect once, even if two coordinators ran them without knowing of each other.

use super::ops::{add, increment, set};
use super::{Cluster, Envelope, numbered};
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry};
use crate::node::event::Event;

/// Runs one increment on two coordinators: the first applies it only locally, and the second answers the retry.
fn count_twice(cluster: &mut Cluster) {
    let op_id = OpId::new(cluster.now.wall_ms, [200; 10]);
    cluster.unreachable = cluster.all_but(1);
    let pending = cluster.post_attempt(1, increment(), op_id, true);
    assert!(cluster.response(pending).is_none(), "no other owner receives the first attempt");
    cluster.unreachable = vec![1];
    assert_eq!(cluster.retry(0, increment(), op_id).result, Ok(Reply::Integer(1)));
}

/// After an expiry, each attempt starts its own TTL generation. Deduplication must work across generations.
#[test]
fn an_increment_retried_after_an_expiry_counts_once() {
    let mut cluster = Cluster::in_sync(3);
    assert_eq!(cluster.ask(1, increment()).result, Ok(Reply::Integer(1)));
    let at_ms = Some(cluster.now.wall_ms + 1_000);
    let ends = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
    assert_eq!(cluster.ask(1, ends).result, Ok(Reply::Bool(true)));
    cluster.pass(2);
    count_twice(&mut cluster);
    cluster.unreachable.clear();
    cluster.pass(5);
    for at in 0..3 {
        assert_eq!(cluster.ask(at, Op::Get).result, Ok(Reply::Value(Some("1".into()))), "at {at}");
    }
}

/// One attempt missed a value with an expiry time, so the two attempts are in different TTL generations.
#[test]
fn attempts_that_saw_different_values_count_once() {
    let set =
        |value: &'static str, expiry| Op::Set { value: value.into(), condition: Condition::Always, expiry, old: false };
    for (first, again) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::in_sync(3);
        assert!(cluster.ask(1, set("0", SetExpiry::Never)).result.is_ok());
        cluster.pass(2);
        cluster.unreachable = vec![1];
        let at_ms = cluster.now.wall_ms + 600_000;
        assert!(cluster.ask(0, set("5", SetExpiry::At(at_ms))).result.is_ok());
        let op_id = OpId::new(cluster.now.wall_ms, [200; 10]);
        for (at, is_retry) in [(first, false), (again, true)] {
            cluster.unreachable = cluster.all_but(at);
            cluster.post_attempt(at, increment(), op_id, !is_retry);
        }
        cluster.unreachable.clear();
        for _ in 0..2 {
            cluster.pass(5);
            for at in 0..3 {
                assert_eq!(cluster.ask(at, Op::Get).result, Ok(Reply::Value(Some("6".into()))), "{first} at {at}");
            }
            // The count stays right after a later running total includes the increment.
            let more = cluster.ask(first, increment()).result;
            assert_eq!(more, Ok(Reply::Integer(7)));
            let less = Op::Increment { by: Decimal::from_integer(-1), integer: true };
            assert_eq!(cluster.ask(first, less).result, Ok(Reply::Integer(6)));
        }
        assert!(cluster.ask(2, set("1", SetExpiry::Never)).result.is_ok());
        cluster.pass(5);
        assert_eq!(cluster.ask(1, Op::Get).result, Ok(Reply::Value(Some("1".into()))));
    }
}

/// The duplicate and its removal sum to 0, which must read as an absent key and not as the value 0.
#[test]
fn a_retried_increment_that_was_deleted_leaves_no_value() {
    let mut cluster = Cluster::in_sync(3);
    count_twice(&mut cluster);
    assert_eq!(cluster.ask(0, Op::Delete).result, Ok(Reply::Bool(true)));
    cluster.unreachable.clear();
    cluster.pass(5);
    for at in 0..3 {
        assert_eq!(cluster.ask(at, Op::Get).result, Ok(Reply::Value(None)), "at {at}");
        assert_eq!(cluster.ask(at, Op::Exists).result, Ok(Reply::Bool(false)), "at {at}");
    }
    assert_eq!(cluster.ask(1, increment()).result, Ok(Reply::Integer(1)));
}

/// Increments with client-chosen operation IDs must not each keep a row that every later increment reads.
#[test]
fn increments_with_operation_ids_count_once_and_use_few_rows() {
    let mut cluster = Cluster::in_sync(3);
    cluster.ask(1, Op::Exists);
    for number in 0..50_u8 {
        cluster.pass(1);
        let op_id = OpId::new(cluster.now.wall_ms, [number; 10]);
        let away = usize::from(number) % 3;
        for at in 0..3 {
            // Every fifth increment misses one owner and is retried too.
            cluster.unreachable = if number % 5 == 0 { vec![away] } else { Vec::new() };
            if !cluster.unreachable.contains(&at) {
                assert!(cluster.ask_with_id(at, increment(), op_id).result.is_ok(), "{number} at {at}");
            }
        }
        cluster.unreachable.clear();
    }
    cluster.pass(5);
    for at in 0..3 {
        assert_eq!(cluster.ask(at, Op::Get).result, Ok(Reply::Value(Some("50".into()))), "at {at}");
        assert!(cluster.key_rows(at) < 12, "{} rows at {at}", cluster.key_rows(at));
    }
}

/// A client whose reply was lost must not get a retry reply claiming that it acquired a lock that another client holds.
#[test]
fn a_retry_gets_the_first_reply_or_an_unknown_outcome() {
    let set =
        |value: &'static str, condition, old| Op::Set { value: value.into(), expiry: SetExpiry::Never, condition, old };
    let add = Op::SetAdd { members: vec!["a".into(), "b".into()] };
    let pick = Op::SetPick { count: 1, repeat: false, remove: true, seed: 7 };
    let absent = Op::HashSet { fields: vec![("f".into(), "v".into())], absent_only: true };
    for (value_held, op) in [
        (Some(set("other", Condition::Always, false)), set("mine", Condition::Absent, false)),
        (None, set("mine", Condition::Absent, false)),
        (None, set("mine", Condition::Present, false)),
        (Some(set("other", Condition::Always, false)), set("mine", Condition::Present, false)),
        (Some(set("other", Condition::Always, false)), Op::GetDelete),
        (Some(set("other", Condition::Always, false)), set("mine", Condition::Always, true)),
        (Some(set("other", Condition::Always, false)), Op::GetExpire { at_ms: None }),
        (None, Op::GetDelete),
        (Some(add), pick.clone()),
        (None, pick),
        (None, absent.clone()),
        (Some(absent.clone()), absent),
    ] {
        let mut cluster = Cluster::in_sync(3);
        if let Some(value_held) = value_held {
            cluster.ask(1, value_held);
        }
        let op_id = OpId::new(cluster.now.wall_ms, [9; 10]);
        let first = cluster.retry(1, op.clone(), op_id).result;
        for node in 0..3 {
            let actual = cluster.retry(node, op.clone(), op_id).result;
            let is_unknown = actual.as_ref().is_err_and(RequestError::is_unanswered);
            assert!(
                actual == first || is_unknown && matches!(op, Op::GetDelete | Op::Set { old: true, .. }),
                "{op:?}: {first:?}, then {actual:?}"
            );
        }
    }
}

/// As in Redis, only the sum matters: 10.5 + 0.5 is an integer.
#[test]
fn a_decimal_that_became_an_integer_can_be_incremented() {
    let id = 0;
    let mut cluster = Cluster::with_layout(numbered(1, 1, 1));
    let expiry = SetExpiry::Never;
    cluster.ask(id, Op::Set { value: "10.5".into(), expiry, condition: Condition::Always, old: false });
    assert!(cluster.ask(id, increment()).result.is_err());
    let half = Decimal::parse(b"0.5").expect("a number");
    assert!(cluster.ask(id, Op::Increment { by: half, integer: false }).result.is_ok());
    assert_eq!(cluster.ask(id, increment()).result, Ok(Reply::Integer(12)));
}

/// A pop that finds the set empty propagates an earlier removal. Its retry must not report the removed member as
/// popped.
#[test]
fn a_retried_pop_does_not_return_a_member_that_another_client_removed() {
    let members = || vec!["job".into()];
    for behind in 0..3 {
        for at in 0..3 {
            let mut cluster = Cluster::in_sync(3);
            cluster.ask(1, Op::SetAdd { members: members() });
            cluster.pass(3);
            cluster.lagging = Some(behind);
            let other = (behind + 1) % 3;
            assert_eq!(cluster.ask(other, Op::SetRemove { members: members() }).result, Ok(Reply::Integer(1)));
            cluster.lagging = None;
            let pick = Op::SetPick { count: 1, repeat: false, remove: true, seed: 7 };
            let op_id = OpId::new(cluster.now.wall_ms, [9; 10]);
            for _ in 0..3 {
                let actual = cluster.retry(at, pick.clone(), op_id).result;
                let is_none = matches!(&actual, Ok(Reply::Members(members)) if members.is_empty());
                assert!(is_none || actual.as_ref().is_err_and(RequestError::is_unanswered), "{actual:?}");
            }
        }
    }
}

/// A Redis client times out and retries on another node with a new operation ID. Its first attempt arrives late.
#[test]
fn a_cancelled_write_does_not_overwrite_the_clients_next_write() {
    for (op, has_hung_up, value_held) in [
        (set("old"), false, Some("old")),
        (set("old"), true, Some("new")),
        (Op::Delete, false, None),
        (Op::Delete, true, Some("new")),
    ] {
        let mut net = Cluster::scripted();
        net.finish(0, set("first"), None).unwrap();
        net.skip_ms(1);
        let late = net.post(0, net.first_attempt("k", op.clone()), true);
        let in_flight = std::mem::take(&mut net.in_flight);
        net.skip_ms(1_000);
        if has_hung_up {
            net.deliver(0, Event::Left([late].into()));
        }
        for next in [op, set("new")] {
            let ticket = net.start(1, Level::Quorum, next);
            net.deliver_between(1, 2);
            assert!(net.result(ticket).is_ok());
        }
        let since = std::mem::replace(&mut net.in_flight, in_flight);
        net.deliver_all();
        net.in_flight.extend(since);
        net.deliver_all();
        net.assert_reads_everywhere(&Op::Get, &Reply::Value(value_held.map(Into::into)));
    }
}

#[test]
fn a_removal_retried_at_level_one_keeps_a_later_addition() {
    let mut net = Cluster::scripted();
    let remove = || Op::SetRemove { members: vec!["m".into()] };
    net.finish(0, add("m"), None).unwrap();
    let (_, op_id) = net.attempt(0, "k", Level::Count(1), remove(), None);
    net.deliver_except(|envelope| envelope.to == 2);
    net.in_flight.clear();
    net.finish(0, add("m"), None).unwrap();

    // Node 2 satisfies the level alone, but only the other owners know of the first attempt.
    let (retry, _) = net.attempt(2, "k", Level::Count(1), remove(), Some(op_id));
    net.deliver_all();
    assert!(net.response(retry).unwrap().receipt.duplicate);
    net.assert_reads_everywhere(&Op::SetMembers, &Reply::Members(vec!["m".into()]));
}

/// Delivers the pre-read of node 0 and returns the replies, which are held back. All other messages are lost.
fn hold_read_replies(net: &mut Cluster) -> Vec<Envelope> {
    net.deliver_if(|envelope| envelope.from == 0 && envelope.is_read());
    let mut replies = std::mem::take(&mut net.in_flight);
    replies.retain(|envelope| envelope.to == 0 && envelope.is_read_reply());
    assert!(!replies.is_empty(), "node 0 is in a pre-read");
    replies
}

#[test]
fn a_delete_that_stalls_in_its_second_pre_read_keeps_the_clients_next_write() {
    let mut net = Cluster::scripted();
    net.finish(0, set("first"), None).unwrap();
    let (late, op_id) = net.attempt(0, "k", Level::Quorum, Op::Delete, None);
    let replies = hold_read_replies(&mut net);

    // Another client's write makes node 0 repeat the pre-read.
    net.skip_ms(150);
    net.start(1, Level::Quorum, set("other"));
    net.deliver_if(|envelope| envelope.is_write() || envelope.is_ack());
    net.in_flight = replies;
    net.deliver_if(|envelope| envelope.to == 0);
    let replies = hold_read_replies(&mut net);

    // The client retries at node 1 and writes again. Node 0 receives only that last write.
    for (op, first_try) in [(Op::Delete, Some(op_id)), (set("new"), None)] {
        net.in_flight.clear();
        let (ticket, _) = net.attempt(1, "k", Level::Quorum, op, first_try);
        net.deliver_between(1, 2);
        assert!(net.result(ticket).is_ok());
    }
    net.deliver_if(|envelope| envelope.is_write());
    net.in_flight.splice(0..0, replies);
    net.deliver_all();
    assert!(net.response(late).unwrap().receipt.duplicate, "a third pre-read finds the retry");
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("new".into())));
}

#[test]
fn a_repeated_pre_read_keeps_the_timestamp_that_the_first_one_saw() {
    let mut net = Cluster::scripted();
    // Only node 1 has this write, whose timestamp is ahead of the clock.
    net.now.wall_ms += 400;
    net.start(1, Level::Count(1), set("ahead"));
    net.now.wall_ms -= 400;
    net.in_flight.clear();

    let op_id = OpId::new(net.now.wall_ms, [200; 10]);
    let (retry, _) = net.attempt(0, "k", Level::Quorum, set("new"), Some(op_id));
    net.deliver_if(|envelope| envelope.to != 0);
    net.deliver_if(|envelope| envelope.from == 1);
    net.deliver_if(|envelope| envelope.from == 2);
    let is_repeated = net.in_flight.iter().any(|envelope| envelope.is_read());
    assert!(is_repeated, "the later timestamp causes a second pre-read");

    // Node 1 misses the second pre-read.
    net.deliver_between(0, 2);
    assert_eq!(net.result(retry), Ok(Reply::Bool(true)));
    net.deliver_all();
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("new".into())));
}
