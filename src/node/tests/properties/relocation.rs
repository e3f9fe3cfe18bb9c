//! Relocation of misplaced writes: a coordinator missed an expiry change and wrote into the wrong TTL generation, while
//! messages are delayed, lost or reordered.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ops::{add, expire_at, increment, members, set};
use super::{Cluster, Envelope};
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::mutation::Effect;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};
use crate::data::path::{Component, parse_row_key};
use crate::data::row::Put;
use crate::node::event::{Event, News};
use crate::storage::{Space, Storage};

#[test]
fn an_owner_that_missed_an_extended_expiry_does_not_make_data_outlive_it() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 1_000), None).unwrap();
    let ends_ms = net.now.wall_ms + 60_000;
    net.finish(0, expire_at(ends_ms), Some(1)).unwrap();
    net.skip_ms(1_500);
    let added = net.start(0, Level::Quorum, add("b"));
    net.deliver_if(|envelope| envelope.from == 1 || envelope.to == 1);
    net.deliver_all();
    assert_eq!(net.result(added), Ok(Reply::Integer(1)));
    net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    net.skip_ms(60_000);
    net.assert_reads_everywhere(&Op::SetMembers, &members(&[]));
}

/// The write is relocated because of the expiry and then re-timestamped because of a newer write, while other writes
/// continue.
#[test]
fn a_relocated_and_retimestamped_value_stays_in_its_last_generation() {
    let mut net = Cluster::scripted();
    net.finish(2, set("v0"), None).unwrap();
    net.finish(1, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_100);
    // This write has a later timestamp and reaches no other node.
    net.start(0, Level::Count(1), set("other"));
    net.in_flight.clear();
    net.now.wall_ms -= 100;
    let put = net.start(2, Level::Quorum, set("v2"));
    net.deliver_if(|envelope| envelope.to == 1 && envelope.is_write());
    // The relocated write reaches only node 0.
    net.deliver_if(|envelope| envelope.from == 1);
    net.deliver_if(|envelope| envelope.to == 0);
    net.deliver_if(|envelope| envelope.from == 0);
    let delayed = std::mem::take(&mut net.in_flight);
    net.skip_ms(200);
    net.attempt(1, "other", Level::Quorum, set("x"), None);
    net.deliver_except(|envelope| envelope.to == 2);
    net.in_flight = delayed;
    net.deliver_all();
    assert_eq!(net.result(put), Ok(Reply::Bool(true)));
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("v2".into())));
}

#[test]
fn a_member_removed_meanwhile_is_not_relocated() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    let ends_ms = net.now.wall_ms + 1_000;
    net.start(0, Level::Count(1), expire_at(ends_ms));
    net.in_flight.clear();
    net.skip_ms(2_000);
    let added = net.start(2, Level::Quorum, add("b"));
    net.deliver_if(|envelope| envelope.to == 1);
    net.in_flight.retain(|envelope| envelope.from != 1);
    net.deliver_if(|envelope| envelope.to == 0);
    let late = std::mem::take(&mut net.in_flight);
    let removed = net.start(1, Level::Quorum, Op::SetRemove { members: vec!["b".into()] });
    net.deliver_between(1, 2);
    assert_eq!(net.result(removed), Ok(Reply::Integer(1)));
    net.in_flight = late;
    net.deliver_all();
    // An owner refused the write, and it has been removed, so it cannot be relocated.
    assert!(net.await_response(added).result.is_err());
    net.deliver_between(1, 2);
    assert_eq!(net.finish(1, Op::SetMembers, Some(0)), Ok(members(&["a"])));
}

#[test]
fn an_increment_deleted_meanwhile_is_not_subtracted_twice() {
    let mut net = Cluster::scripted();
    for _ in 0..3 {
        net.finish(2, increment(), None).unwrap();
    }
    let ends_ms = net.now.wall_ms + 10_000;
    for op in [expire_at(ends_ms), Op::Delete] {
        net.start(0, Level::Count(1), op);
        net.in_flight.clear();
    }
    let added = net.start(2, Level::Quorum, increment());
    net.deliver_if(|envelope| envelope.to == 1);
    net.in_flight.retain(|envelope| envelope.from != 1);
    net.deliver_if(|envelope| envelope.to == 0);
    let late = std::mem::take(&mut net.in_flight);
    let deleted = net.start(1, Level::Quorum, Op::Delete);
    net.deliver_between(1, 2);
    assert_eq!(net.result(deleted), Ok(Reply::Bool(true)));
    net.in_flight = late;
    net.deliver_all();
    assert_eq!(net.result(added), Ok(Reply::Integer(4)));
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(None));
    net.skip_ms(20_000);
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(None));
}

#[test]
fn a_retry_is_not_reported_done_if_the_first_attempt_had_expired() {
    // Retry on a node that knows the expiry, and on one that does not.
    for again_at in [1, 2] {
        let mut net = Cluster::scripted();
        net.finish(2, add("a"), None).unwrap();
        net.finish(1, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
        net.skip_ms(2_000);
        let (_, op_id) = net.attempt(2, "k", Level::Quorum, add("b"), None);
        // All owners receive the write, but their replies are lost.
        net.deliver_except(|envelope| envelope.to == 2);
        net.in_flight.clear();
        net.skip_ms(300);
        let (again, _) = net.attempt(again_at, "k", Level::Quorum, add("b"), Some(op_id));
        if again_at == 1 {
            net.deliver_between(1, 0);
            assert_eq!(net.result(again), Ok(Reply::Integer(1)));
            net.assert_reads_everywhere(&Op::SetMembers, &members(&["b"]));
        } else {
            for _ in 0..100 {
                net.deliver_all();
                net.skip_ms(100);
                net.deliver(2, None);
            }
            assert!(net.result(again).is_err(), "the member is not visible on any node");
        }
    }
}

/// An operation ID maps to the operation's last mutation. If that were the one that cancels the misplaced increment, a
/// retry would count the increment again.
#[test]
fn the_last_mutation_of_a_relocated_increment_is_the_one_that_counts() {
    for before in [0, 2] {
        let mut net = Cluster::scripted();
        net.finish(0, increment(), None).unwrap();
        for _ in 0..before {
            net.finish(2, increment(), None).unwrap();
        }
        let ends_ms = net.now.wall_ms + 10_000;
        net.finish(0, expire_at(ends_ms), Some(2)).unwrap();
        net.finish(0, Op::Delete, Some(2)).unwrap();
        let (added, op_id) = net.attempt(2, "k", Level::Quorum, increment(), None);
        let is_count = |effect: &Effect| matches!(effect.put, Some(Put::Tally { .. }));
        let (mut seen, mut writes) = (BTreeSet::new(), 0);
        while !net.in_flight.is_empty() {
            for delta in net.in_flight.iter().flat_map(Envelope::deltas) {
                if let Some(last) =
                    delta.mutations.last().filter(|last| delta.op_id == Some(op_id) && seen.insert(last.dot))
                {
                    assert!(last.effects.iter().any(is_count), "{before} before: {last:?}");
                    writes += 1;
                }
            }
            net.deliver_at(0);
        }
        assert!(net.result(added).is_ok());
        assert!(writes >= 2, "{before} before: the increment was not relocated");
        net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
    }
}

/// A node that knows the retry must not subtract the relocated increment a second time.
#[test]
fn a_relocated_increment_counts_once_beside_its_retry() {
    for (before, after) in [(0, 0), (2, 0), (2, 1)] {
        let mut net = Cluster::scripted();
        for _ in 0..before {
            net.finish(2, increment(), None).unwrap();
        }
        net.finish(0, set_at("10", net.now.wall_ms + 60_000), Some(2)).unwrap();
        let (_, x) = net.attempt(2, "k", Level::Quorum, increment(), None);
        let mut late = std::mem::take(&mut net.in_flight);
        for _ in 0..after {
            net.start(2, Level::Quorum, increment());
            late.append(&mut net.in_flight);
        }
        net.skip_ms(300);
        let (again, _) = net.attempt(1, "k", Level::Quorum, increment(), Some(x));
        net.deliver_between(1, 0);
        assert_eq!(net.result(again), Ok(Reply::Integer(11)));
        net.in_flight = late;
        net.deliver_all();
        let sum = (11 + after).to_string();
        net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some(sum.clone().into())));
    }
}

/// Another node's increment appears in the generation that the first attempt has just left.
#[test]
fn a_retried_increment_does_not_return_to_a_generation_that_it_has_left() {
    let mut net = Cluster::scripted();
    net.start(0, Level::Count(1), set_at("10", net.now.wall_ms + 60_000));
    net.in_flight.clear();
    let (_, op_id) = net.attempt(2, "k", Level::Quorum, increment(), None);
    let late = std::mem::take(&mut net.in_flight);
    net.skip_ms(300);
    let (again, _) = net.attempt(0, "k", Level::Count(1), increment(), Some(op_id));
    assert_eq!(net.await_response(again).result, Ok(Reply::Integer(11)));
    net.in_flight = late;
    net.deliver_if(|envelope| envelope.to == 0);
    net.start(1, Level::Count(1), increment());
    net.deliver_if(|envelope| (envelope.from, envelope.to) == (1, 0));
    net.deliver_between(0, 2);
    net.deliver_all();
    assert_eq!(net.finish(0, Op::Get, None), Ok(Reply::Value(Some("12".into()))));
}

/// A retry transfers an operation's rows one at a time. If two rows shared a dot, receiving one would hide the other.
#[test]
fn a_relocated_increment_survives_the_retry_of_an_earlier_one() {
    let mut net = Cluster::scripted();
    let (first, x) = net.attempt(2, "k", Level::Quorum, increment(), None);
    net.deliver_all();
    assert!(net.result(first).is_ok());
    net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    assert!(net.finish(0, increment(), Some(2)).is_ok());
    let added = net.start(2, Level::Quorum, increment());
    net.deliver_if(|envelope| envelope.to == 0 && envelope.is_write());
    net.deliver_if(|envelope| envelope.to == 2);
    let round_two = std::mem::take(&mut net.in_flight);
    let (again, _) = net.attempt(2, "k", Level::Quorum, increment(), Some(x));
    net.deliver_all();
    assert!(net.result(again).is_ok());
    net.in_flight = round_two;
    net.deliver_all();
    let actual = net.result(added);
    assert!(actual.is_ok());
    for at in 0..3 {
        let one = net.start(at, Level::Count(1), Op::Get);
        assert_eq!(net.result(one), Ok(Reply::Value(Some("2".into()))), "at {at} alone");
    }
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("2".into())));
}

/// The stale node adds a member and loses the replies. Asserts that a retry succeeds only if the member is visible.
fn assert_retry_is_truthful(net: &mut Cluster, again_at: usize) {
    let (_, op_id) = net.attempt(2, "k", Level::Quorum, add("b"), None);
    net.deliver_except(|envelope| envelope.to == 2);
    net.in_flight.clear();
    net.skip_ms(300);
    let (again, _) = net.attempt(again_at, "k", Level::Quorum, add("b"), Some(op_id));
    for _ in 0..100 {
        net.deliver_all();
        net.skip_ms(100);
        net.deliver(again_at, None);
    }
    if net.result(again).is_ok() {
        net.assert_reads_everywhere(&Op::SetMembers, &members(&["b"]));
    }
}

/// A first attempt that exists only in an expired TTL generation does not count as done.
#[test]
fn a_retry_on_a_node_that_knows_the_expiry_succeeds_only_if_visible() {
    let mut net = Cluster::scripted();
    net.finish(2, add("a"), None).unwrap();
    net.finish(1, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    assert_retry_is_truthful(&mut net, 1);
}

fn set_at(value: &str, at_ms: u64) -> Op {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Op::Set { value, expiry: SetExpiry::At(at_ms), condition: Condition::Always, old: false }
}

/// A value's initial expiry has no row of its own, and can later be replaced by an earlier one.
#[test]
fn an_increment_restarts_after_a_missed_shortened_expiry() {
    let mut net = Cluster::scripted();
    net.finish(0, set_at("5", net.now.wall_ms + 60_000), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    net.finish(2, increment(), None).unwrap();
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
}

/// The write that starts a TTL generation must not override an expiry set since, however often it is re-sent.
#[test]
fn a_concurrent_expiry_wins_over_the_start_of_a_generation() {
    for before in [3, 0] {
        let mut net = Cluster::scripted();
        net.finish(0, increment(), None).unwrap();
        for _ in 0..before {
            net.finish(2, increment(), None).unwrap();
        }
        net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
        net.skip_ms(2_000);
        let added = net.start(2, Level::Quorum, increment());
        net.deliver_if(|envelope| envelope.to == 0 && envelope.is_write());
        net.deliver_if(|envelope| envelope.to == 2);
        // Node 1 loses the first write, and only node 0 gets the relocated one.
        let first = net.in_flight.iter().position(|envelope| envelope.to == 1).unwrap();
        net.in_flight.remove(first);
        net.deliver_if(|envelope| envelope.to == 0 && envelope.is_write());
        let ends_ms = net.now.wall_ms + 60_000;
        let expire = net.start(0, Level::Quorum, expire_at(ends_ms));
        net.deliver_if(|envelope| envelope.from + envelope.to == 1);
        // The reply is delayed.
        net.deliver_if(|envelope| envelope.from == 2 && envelope.to == 1);
        net.deliver_if(|envelope| envelope.from == 1 && envelope.to == 2);
        net.deliver_all();
        assert!(net.result(added).is_ok() && net.result(expire).is_ok());
        net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
        net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    }
}

/// A retry finds the first attempt in the generation that it was relocated to.
#[test]
fn a_retry_finds_a_relocated_increment() {
    let mut net = Cluster::scripted();
    net.finish(2, increment(), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    let (_, y) = net.attempt(2, "k", Level::Quorum, increment(), None);
    net.deliver_if(|envelope| envelope.to == 0 && envelope.is_write());
    net.deliver_if(|envelope| envelope.to == 2);
    net.in_flight.clear();
    net.skip_ms(300);
    let (again, _) = net.attempt(2, "k", Level::Quorum, increment(), Some(y));
    for _ in 0..50 {
        net.deliver_all();
        net.skip_ms(100);
        net.deliver(2, None);
    }
    let actual = net.result(again);
    assert!(actual.is_ok());
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
}

#[test]
fn repairing_one_row_of_a_relocated_increment_does_not_hide_the_other() {
    let mut net = Cluster::scripted();
    let count = || Op::HashIncrement { field: "f".into(), by: Decimal::from_integer(1), integer: true };
    for _ in 0..2 {
        net.finish(2, count(), None).unwrap();
    }
    let ends_ms = net.now.wall_ms + 100_000;
    for op in [expire_at(ends_ms), Op::Delete] {
        net.finish(0, op, Some(2)).unwrap();
    }
    let added = net.start(2, Level::Quorum, count());
    net.deliver_if(|envelope| envelope.to == 0 && envelope.is_write());
    net.deliver_if(|envelope| envelope.to == 2);
    let late: Vec<Envelope> = {
        let all = std::mem::take(&mut net.in_flight);
        let (late, now): (Vec<_>, Vec<_>) = all.into_iter().partition(|envelope| envelope.to == 1);
        net.in_flight = now;
        late
    };
    net.deliver_all();
    assert!(net.result(added).is_ok());
    // Read a different field of the key through all owners.
    net.start(0, Level::All, Op::HashGet { fields: vec!["g".into()] });
    net.deliver_all();
    for _ in 0..60 {
        net.skip_ms(100);
        net.deliver(0, None);
        net.deliver_all();
    }
    net.in_flight = late;
    net.deliver_all();
    net.assert_reads_everywhere(&Op::HashGet { fields: vec!["f".into()] }, &Reply::Values(vec![Some("1".into())]));
}

/// The same rule holds in TTL generations after the first.
#[test]
fn a_retry_of_an_expired_attempt_in_a_later_generation_succeeds_only_if_visible() {
    let mut net = Cluster::scripted();
    net.finish(2, add("a"), None).unwrap();
    net.finish(1, expire_at(net.now.wall_ms + 1_000), None).unwrap();
    net.skip_ms(2_000);
    net.finish(2, add("a"), None).unwrap();
    net.finish(1, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    assert_retry_is_truthful(&mut net, 2);
}

/// The coordinator of the addition missed the `PERSIST` and believes that the set has expired.
#[test]
fn an_addition_joins_a_set_whose_persist_the_coordinator_missed() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 1_000), None).unwrap();
    let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always };
    net.finish(0, persist, Some(2)).unwrap();
    net.skip_ms(2_000);
    net.finish(2, add("b"), None).unwrap();
    net.assert_reads_everywhere(&Op::SetMembers, &members(&["a", "b"]));
    net.finish(0, expire_at(net.now.wall_ms + 1_000), None).unwrap();
    net.skip_ms(2_000);
    net.assert_reads_everywhere(&Op::SetMembers, &members(&[]));
}

/// The coordinator of an increment missed a value with an expiry. The increment expires with that value, in either
/// order of arrival.
#[test]
fn an_increment_expires_with_a_value_that_its_coordinator_missed() {
    for before in [None, Some(set("7")), Some(increment())] {
        for learns_of_value in [false, true] {
            let mut net = Cluster::scripted();
            if let Some(before) = &before {
                net.finish(2, before.clone(), None).unwrap();
            }
            let ends_ms = net.now.wall_ms + 60_000;
            let counted = if learns_of_value {
                // The coordinator receives the value while its increment is in flight.
                let put = net.start(0, Level::Quorum, set_at("0", ends_ms));
                net.deliver_except(|envelope| envelope.to == 2);
                assert!(net.result(put).is_ok());
                let late = std::mem::take(&mut net.in_flight);
                let counted = net.start(2, Level::Quorum, increment());
                net.deliver_except(|envelope| envelope.to == 2);
                net.in_flight.splice(0..0, late);
                net.deliver_all();
                net.result(counted)
            } else {
                net.finish(0, set_at("0", ends_ms), Some(2)).unwrap();
                net.finish(2, increment(), None)
            };
            assert!(counted.is_ok());
            net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
            net.skip_ms(61_000);
            net.assert_reads_everywhere(&Op::Get, &Reply::Value(None));
            net.assert_reads_everywhere(&Op::Exists, &Reply::Bool(false));
        }
    }
}

/// A rate limiter acts on the reply, so the reply must not include an expired count.
#[test]
fn the_reply_to_a_relocated_write_excludes_expired_data() {
    let field = || Op::HashIncrement { field: "f".into(), by: Decimal::from_integer(1), integer: true };
    let one = Reply::Integer(1);
    for (op, times) in [(increment(), 3), (field(), 3), (add("a"), 1)] {
        let mut net = Cluster::scripted();
        for _ in 0..times {
            net.finish(0, op.clone(), None).unwrap();
        }
        net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
        net.skip_ms(2_000);
        assert_eq!(net.finish(2, op, None).as_ref(), Ok(&one));
        net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(None)));
    }
}

/// Concurrent writes whose coordinator missed an expiry must share one new TTL generation.
#[test]
fn concurrent_relocations_share_one_generation() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
    net.skip_ms(2_000);
    let tickets: Vec<u64> = (0..50).map(|at| net.start(2, Level::Quorum, add(&format!("m{at}")))).collect();
    net.deliver_all();
    for ticket in tickets {
        assert!(net.result(ticket).is_ok());
    }
    assert_eq!(net.finish(0, Op::SetLength, None), Ok(Reply::Integer(50)));
    // Setting an expiry writes one mutation per TTL generation, which reveals their number.
    let ended = net.start(0, Level::Quorum, expire_at(net.now.wall_ms + 60_000));
    let mut most = 0;
    while !net.in_flight.is_empty() {
        for delta in net.in_flight.iter().flat_map(Envelope::deltas) {
            most = most.max(delta.mutations.len());
        }
        net.deliver_at(0);
    }
    assert!(net.result(ended).is_ok());
    assert!((1..5).contains(&most), "{most} generations");
}

/// Node 1 has the new generation's expiry row, but still holds the deleted value. It must not report that row as news to
/// a coordinator that has it too, or the increment would move back and expire with the deleted value.
#[test]
fn a_relocated_increment_does_not_return_to_the_deleted_generation() {
    let mut net = Cluster::scripted();
    net.finish(1, increment(), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 10_000), None).unwrap();
    // Only node 0 learns that the key is deleted and re-created. All nodes learn of the new TTL.
    for op in [Op::Delete, increment()] {
        net.start(0, Level::Count(1), op);
        net.in_flight.clear();
    }
    net.start(0, Level::Count(1), expire_at(net.now.wall_ms + 60_000));
    net.deliver_all();
    let ticket = net.start(2, Level::Quorum, increment());
    // Node 0's report relocates the increment. From then on, only node 1 answers.
    net.deliver_if(|envelope| envelope.to == 0);
    net.deliver_if(|envelope| envelope.from == 0);
    net.deliver_between(1, 2);
    assert!(net.result(ticket).is_ok());
    net.deliver_all();
    net.skip_ms(20_000);
    assert_eq!(net.finish(0, Op::Get, None), Ok(Reply::Value(Some("2".into()))));
}

/// Returns a network in which node 2 has missed that a counter with a TTL was deleted and re-created.
fn with_missed_recreation() -> Cluster {
    let mut net = Cluster::scripted();
    net.finish(1, increment(), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 100_000), None).unwrap();
    for op in [Op::Delete, increment()] {
        net.start(0, Level::Count(1), op);
        net.deliver_except(|envelope| envelope.to == 2);
        net.in_flight.clear();
    }
    net
}

/// Increments at node 2. Node 1 answers the first attempt, and only node 0 answers the relocated ones.
fn increment_on_a_stale_report(net: &mut Cluster) {
    let ticket = net.start(2, Level::Quorum, increment());
    net.deliver_if(|envelope| envelope.to == 1);
    net.deliver_if(|envelope| envelope.from == 1);
    net.deliver_between(0, 2);
    assert!(net.result(ticket).is_ok());
    net.deliver_all();
}

#[test]
fn an_increment_is_not_relocated_into_a_generation_that_has_expired() {
    let mut net = with_missed_recreation();
    net.start(0, Level::Count(1), expire_at(net.now.wall_ms + 1_000));
    net.deliver_except(|envelope| envelope.to == 1);
    net.in_flight.clear();
    net.skip_ms(2_000);
    increment_on_a_stale_report(&mut net);
    assert_eq!(net.finish(0, Op::Get, None), Ok(Reply::Value(Some("1".into()))));
}

#[test]
fn an_increment_does_not_stay_in_a_target_generation_that_was_deleted() {
    let mut net = with_missed_recreation();
    net.start(0, Level::Count(1), expire_at(net.now.wall_ms + 10_000));
    net.deliver_all();
    net.start(0, Level::Count(1), Op::Delete);
    net.in_flight.clear();
    increment_on_a_stale_report(&mut net);
    net.skip_ms(20_000);
    assert_eq!(net.finish(0, Op::Get, None), Ok(Reply::Value(Some("1".into()))));
}

/// The coordinator applied a delete that reached no other owner. A second delete must still reach a quorum.
#[test]
fn a_delete_of_a_locally_deleted_key_still_reaches_a_quorum() {
    let mut net = Cluster::scripted();
    net.finish(0, set("v"), None).unwrap();
    net.start(0, Level::Quorum, Op::Delete);
    net.deliver_except(Envelope::is_write);
    net.in_flight.clear();
    assert_eq!(net.finish(0, Op::Delete, None), Ok(Reply::Bool(false)));
    // Read without node 0, as if its disk were lost.
    let read = net.start(1, Level::Quorum, Op::Get);
    net.deliver_between(1, 2);
    assert_eq!(net.result(read), Ok(Reply::Value(None)));
}

/// One owner missed a value and another lost its disk. The third has the value and is slow but responsive.
#[test]
fn a_wiped_owner_does_not_count_while_another_owner_is_slow() {
    let mut net = Cluster::scripted();
    net.finish(1, set("v"), Some(0)).unwrap();
    net.wipe(2);
    let put = Op::Set { value: "w".into(), expiry: SetExpiry::Never, condition: Condition::Absent, old: false };
    let put = net.start(0, Level::Quorum, put);
    for _ in 0..8 {
        net.deliver_if(|envelope| envelope.from == 2 || envelope.to == 2);
        net.skip_ms(5);
        net.deliver(0, None);
    }
    assert!(net.answers.is_empty());
    net.deliver_all();
    assert_eq!(net.result(put), Ok(Reply::Bool(false)));
}

/// If the string replaced only the rows that its coordinator knew, the old collection would reappear when the string is
/// deleted.
#[test]
fn a_string_replaces_a_collection_that_its_coordinator_missed() {
    let field = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let adds: [(Op, Op, Reply); 3] = [
        (Op::HashSet { fields: vec![(field("f"), field("x"))], absent_only: false }, Op::HashAll, Reply::Pairs(vec![])),
        (add("a"), Op::SetMembers, members(&[])),
        (Op::FlagSet { on: true }, Op::FlagGet, Reply::Bool(false)),
    ];
    for (add, read, gone) in adds {
        let mut net = Cluster::scripted();
        net.finish(0, add, Some(2)).unwrap();
        assert_eq!(net.finish(2, set("v"), None), Ok(Reply::Bool(true)));
        assert_eq!(net.finish(1, Op::GetDelete, None), Ok(Reply::Value(Some(Bytes::from_static(b"v")))));
        net.assert_reads_everywhere(&read, &gone);
        net.assert_reads_everywhere(&Op::Exists, &Reply::Bool(false));
    }
}

/// Old expiry rows must not accumulate, and a new expiry must not rewrite all earlier ones.
#[test]
fn repeated_set_and_expire_keeps_few_rows() {
    let deadlines = |net: &Cluster| {
        let stores = net.nodes.iter().map(|(.., store)| {
            let mut count = 0;
            store
                .scan(Space::Rows, &[], &[0xff; 12], &mut |at, _| {
                    count +=
                        usize::from(parse_row_key(at).is_some_and(|(.., path)| path.component == Component::Deadline));
                    true
                })
                .unwrap();
            count
        });
        stores.max().unwrap()
    };
    let mut net = Cluster::scripted();
    for round in 0..50 {
        net.finish(round % 3, set(&round.to_string()), None).unwrap();
        let value = Reply::Value(Some(round.to_string().into()));
        net.assert_reads_everywhere(&Op::Get, &value);
        net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(None)));
        let ends_ms = net.now.wall_ms + 86_400_000;
        net.finish(0, expire_at(ends_ms), None).unwrap();
        net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    }
    assert!(deadlines(&net) <= 5, "{}", deadlines(&net));

    let mut net = Cluster::scripted();
    let first_ends_ms = net.now.wall_ms + 60_000;
    for round in 0..10 {
        net.finish(round % 3, Op::Delete, None).unwrap();
        net.finish(0, add("a"), None).unwrap();
        net.finish(1, expire_at(first_ends_ms + round as u64 * 1_000), None).unwrap();
    }
    let generations = deadlines(&net);
    net.skip_ms(60_000 + 8_500);
    net.finish(0, add("b"), None).unwrap();
    net.assert_reads_everywhere(&Op::SetMembers, &members(&["a", "b"]));
    net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(first_ends_ms + 9_000))));
    assert!(generations <= 11, "{generations}");
    // A deleted value's expiry does not apply to later values.
    let ends_ms = net.now.wall_ms + 500;
    net.finish(2, expire_at(ends_ms), None).unwrap();
    net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    net.skip_ms(1_000);
    net.assert_reads_everywhere(&Op::SetMembers, &members(&[]));
}

/// The overwritten value's expiry reaches this owner late, and must not apply to the new value.
#[test]
fn a_value_written_by_a_returning_owner_does_not_inherit_the_old_expiry() {
    let mut net = Cluster::scripted();
    net.finish(0, increment(), None).unwrap();
    net.show_up(1, |node| node != 0);
    let ends = net.start(1, Level::Count(1), expire_at(net.now.wall_ms + 1_000));
    assert!(net.result(ends).is_ok());
    let late = std::mem::take(&mut net.in_flight);
    net.show_up(1, |_| true);
    net.deliver(0, Event::News(News::LinkUp(net.id(1))));
    let put = net.start(0, Level::Quorum, set("0"));
    net.deliver_except(|envelope| envelope.to == 1);
    assert_eq!(net.result(put), Ok(Reply::Bool(true)));
    net.in_flight.extend(late);
    net.deliver_all();
    net.skip_ms(2_000);
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("0".into())));
}

/// Fallback nodes do not know that the collection has expired, so their writes must not join its TTL generation.
#[test]
fn additions_through_fallback_nodes_do_not_join_an_expired_generation() {
    let mut cluster = Cluster::in_sync(5);
    let (owner, stand_ins) = (0, [3, 4]);
    cluster.ask_now(owner, add("a")).result.unwrap();
    cluster.ask_now(owner, expire_at(cluster.now.wall_ms + 1_000)).result.unwrap();
    cluster.pass(2);
    cluster.cut_off(&stand_ins);
    for member in ["b", "c"] {
        assert_eq!(cluster.ask(stand_ins[0], add(member)).result, Ok(Reply::Integer(1)));
    }
    cluster.reconnect();
    cluster.pass(5);
    assert_eq!(cluster.ask_now(owner, Op::SetMembers).result, Ok(members(&["b", "c"])));
    cluster.ask_now(owner, expire_at(cluster.now.wall_ms + 1_000)).result.unwrap();
    cluster.pass(2);
    assert_eq!(cluster.ask_now(owner, Op::SetMembers).result, Ok(members(&[])));
}

/// A `GETDEL` must not be re-timestamped past an acknowledged value that it did not return.
#[test]
fn getdel_removes_only_the_value_that_it_returns() {
    // A coordinator whose confirmation comes too late reads again, and then finds the new value.
    for (delay_ms, returned, left) in [(0, "old", Some("new")), (400, "new", None)] {
        let mut net = Cluster::scripted();
        net.finish(0, set("old"), None).unwrap();
        net.skip_ms(1_000);
        let taken = net.start(0, Level::Quorum, Op::GetDelete);
        net.deliver_if(Envelope::is_read);
        let written = net.start(1, Level::Quorum, set("new"));
        net.deliver_except(|envelope| envelope.to == 0);
        assert_eq!(net.result(written), Ok(Reply::Bool(true)));
        net.skip_ms(delay_ms);
        net.deliver_all();
        assert_eq!(net.result(taken), Ok(Reply::Value(Some(returned.into()))));
        net.assert_reads_everywhere(&Op::Get, &Reply::Value(left.map(Into::into)));
    }
}

/// Both writes reuse the same empty TTL generation independently, and one coordinator then receives the other's write.
#[test]
fn concurrent_overwrites_both_clear_the_expiry() {
    let mut net = Cluster::scripted();
    for value in ["a", "b", "e", "f", "g"] {
        net.finish(0, set(value), None).unwrap();
        net.finish(0, expire_at(net.now.wall_ms + 60_000), None).unwrap();
    }
    let (one, two) = (net.start(0, Level::Quorum, set("c")), net.start(1, Level::Quorum, set("d")));
    net.deliver_all();
    assert_eq!((net.result(one), net.result(two)), (Ok(Reply::Bool(true)), Ok(Reply::Bool(true))));
    net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(None)));
    let winner = net.finish(0, Op::Get, None).unwrap();
    assert!(["c", "d"].map(|value| Reply::Value(Some(value.into()))).contains(&winner), "{winner:?}");
    net.skip_ms(61_000);
    net.assert_reads_everywhere(&Op::Get, &winner);
}

/// Read repair delivers single rows, and a replica skips a dot that it has applied. With a shared dot, it could keep
/// the relocated increment and never receive the cancellation of the original.
#[test]
fn the_cancellation_of_a_relocated_increment_has_its_own_dot() {
    let mut net = Cluster::scripted();
    for at in [0, 2, 2] {
        net.finish(at, increment(), None).unwrap();
    }
    net.finish(0, expire_at(net.now.wall_ms + 10_000), Some(2)).unwrap();
    net.finish(0, Op::Delete, Some(2)).unwrap();
    let added = net.start(2, Level::Quorum, increment());
    let counts = |effect: &&Effect| matches!(effect.put, Some(Put::Tally { .. } | Put::Floor { .. }));
    let mut is_cancelled = false;
    while !net.in_flight.is_empty() {
        for delta in net.in_flight[0].deltas() {
            let rows: Vec<usize> =
                delta.mutations.iter().map(|one| one.effects.iter().filter(counts).count()).collect();
            assert!(rows.iter().all(|rows| *rows <= 1), "{delta:?}");
            is_cancelled |= rows.iter().sum::<usize>() >= 2;
        }
        net.deliver_at(0);
    }
    assert!(net.result(added).is_ok() && is_cancelled);
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
}
