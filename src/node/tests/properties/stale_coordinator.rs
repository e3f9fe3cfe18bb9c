//! A stale coordinator has missed recent writes that the other owners acknowledged. With quorum reads and writes, its
//! own writes must not be lost and its replies must match those of a single node.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;

use super::model::Model;
use super::ops::{add, dice, expire_at, increment, set};
use super::{Cluster, Envelope};
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::op::{
    Condition, DeadlineCondition, Key, Op, Outcome, Reply, Request, RequestError, Response, SetExpiry,
};
use crate::data::path::PLACES;
use crate::node::coordinator::plan;
use crate::node::io::Traffic;
use crate::wire::message::Body;

/// After a stall all request deadlines have passed, but the peers' replies may be waiting unread.
#[test]
fn a_stalled_coordinator_reads_pending_replies_before_timing_out() {
    // The first owner coordinates both writes itself. A forwarded write would expire during the stall.
    // A conditional write needs a pre-read before it writes.
    for condition in [Condition::Always, Condition::Absent] {
        for (timer_first, is_answered) in [(false, true), (true, true), (true, false)] {
            let mut net = Cluster::scripted();
            let set = Op::Set { value: "x".into(), expiry: SetExpiry::Never, condition, old: false };
            let request = Request::new(Key::new("k"), set);
            let stall_ms = request.timeout_us / 1_000 + 700;
            let ticket = net.post(0, request, true);
            net.skip_ms(stall_ms);
            if timer_first {
                net.deliver(0, None);
            }
            assert!(net.response(ticket).is_none(), "nothing has been read yet");
            if is_answered {
                let peer = net.in_flight[0].to;
                net.deliver_if(|envelope| envelope.to == peer || envelope.from == peer);
            } else {
                // The deadline is extended only by the time lost in the stall, plus 100 ms to read the replies.
                (0..43).for_each(|_| net.tick(50));
            }
            let actual = net.result(ticket);
            match actual {
                Ok(_) if is_answered => {}
                Err(RequestError::Timeout { .. }) if !is_answered => {}
                _ => panic!("{condition:?}, {timer_first}, {is_answered}: {actual:?}"),
            }
        }
    }
}

/// A client times out on one coordinator, retries on another and then writes a new value. The first coordinator's
/// delayed write must not overwrite that value.
#[test]
fn a_delayed_first_attempt_does_not_overwrite_the_next_write() {
    let write = |value: &str, wall_ms: u64, fresh: bool| {
        let op_id = Some(OpId::new(wall_ms, [value.as_bytes()[0]; 10]));
        Request { op_id, attempt: Attempt::marked(fresh), ..Request::new(Key::new("k"), set(value)) }
    };
    // `ask` runs until only the messages that `holds` selects are left.
    let ask = |cluster: &mut Cluster, at: usize, request: Request, holds: &dyn Fn(&Envelope) -> bool| {
        cluster.answers.clear();
        cluster.post(at, request, false);
        cluster.deliver_except(holds);
        // The abandoned coordinator may reply with an error.
        cluster.answers.values().filter_map(|(response, _)| response.result.clone().ok()).collect::<Vec<_>>()
    };
    // The first coordinator either wrote immediately, or received the request late and did a pre-read.
    for late in [false, true] {
        let cluster = &mut Cluster { holds: |_| true, ..Cluster::in_sync(3) };
        let (first, second) = (1, 0);
        let sent_ms = cluster.now.wall_ms;
        cluster.skip_ms(if late { 500 } else { 0 });
        // Only the first coordinator's reads get through. The replies and its writes are held back.
        let actual = ask(cluster, first, write("old", sent_ms, true), &|one| {
            one.to == first || one.from == first && !one.is_read()
        });
        assert!(actual.is_empty(), "the first attempt is unacknowledged");
        cluster.skip_ms(if late { 1 } else { 401 });
        // The second coordinator cannot find the first attempt, because the first coordinator is unresponsive.
        let silent = |one: &Envelope| one.from == first || one.to == first;
        let mut actual = ask(cluster, second, write("old", sent_ms, false), &silent);
        for _ in 0..20 {
            if !actual.is_empty() {
                break;
            }
            cluster.skip_ms(10);
            actual = ask(cluster, second, Request::new(Key::new("z"), Op::Get), &silent);
            actual.retain(|actual| !matches!(actual, Reply::Value(_)));
        }
        assert!(matches!(actual[..], [Reply::Bool(true)]), "{late}: {actual:?}");
        cluster.skip_ms(5);
        let next = write("new", cluster.now.wall_ms, true);
        let actual = ask(cluster, second, next, &silent);
        assert!(matches!(actual[..], [Reply::Bool(true)]), "{late}: {actual:?}");
        cluster.skip_ms(5);
        cluster.deliver_all();
        for node in 0..3 {
            let actual = ask(cluster, node, Request::new(Key::new("k"), Op::Get), &|_| false);
            assert_eq!(actual, [Reply::Value(Some(Bytes::from_static(b"new")))], "{late}, at {node}");
        }
    }
}

#[derive(Clone, Debug)]
struct Step {
    at: usize,
    /// The owner that misses this step's write.
    misses: Option<usize>,
    rest_ms: u64,
    draw: u64,
}

fn step() -> impl Strategy<Value = Step> {
    let rest_ms = prop_oneof![5 => Just(0), 2 => 0..1_000_u64, 1 => 0..6_000_u64];
    (0..3_usize, proptest::option::weighted(0.3, 0..3_usize), rest_ms, any::<u64>()).prop_map(
        |(at, misses, rest_ms, draw)| Step { at, misses: misses.filter(|misses| *misses != at), rest_ms, draw },
    )
}

/// Describes which operations a test applies to its key.
#[derive(Clone, Debug)]
struct Use {
    /// The read operation, which determines the key's type.
    read: Op,
    /// If true, the key gets increments but no overwrites. An overwrite removes only the increments that it observed.
    counts: bool,
    /// If true, the key is given expiry times.
    ends: bool,
}

fn uses() -> impl Strategy<Value = Use> {
    let reads = vec![Op::Get, Op::Get, Op::SetMembers, Op::HashAll, Op::SiblingsGet, Op::FlagGet];
    (proptest::sample::select(reads), any::<bool>(), any::<bool>()).prop_map(|(read, counts, ends)| Use {
        read,
        counts,
        ends,
    })
}

/// Draws an operation of any data type. `number` makes a sibling's value unique.
fn any_op(below: &mut impl FnMut(usize) -> usize, number: usize, wall_ms: u64) -> Op {
    let members = Vec::from_iter((0..=below(2)).map(|_| Bytes::from(format!("m{}", below(4)))));
    let (by, soon) = (Decimal::from_integer(1 + below(9) as i64), wall_ms + below(5_001) as u64);
    let (from, limit) = (PLACES / 1_024 * below(1_024) as u64, 1 + below(3) as u32);
    match below(27) {
        0 => Op::Kind,
        1 => Op::Exists,
        2 => Op::Deadline,
        3 => Op::SetDeadline { at_ms: (below(10) < 7).then_some(soon), condition: DeadlineCondition::Always },
        4 | 5 => Op::Delete,
        6..=8 => Op::Set {
            value: by.to_string().into(),
            expiry: [SetExpiry::Never, SetExpiry::Keep, SetExpiry::At(soon)][below(3)],
            condition: [Condition::Always, Condition::Absent, Condition::Present][below(3)],
            old: below(5) == 0,
        },
        9 => Op::GetDelete,
        10 => Op::GetExpire { at_ms: [None, Some(None), Some(Some(soon))][below(3)] },
        11 => Op::Append { value: "1".into() },
        12 | 13 => Op::Increment { by, integer: below(2) == 0 },
        14 | 15 => Op::SetAdd { members },
        16 => Op::SetRemove { members },
        17 => Op::SetPick { count: 1, repeat: false, remove: below(2) == 0, seed: below(usize::MAX) as u64 },
        18 | 19 => Op::HashSet {
            fields: members.into_iter().map(|field| (field, by.to_string().into())).collect(),
            absent_only: below(10) < 3,
        },
        20 => Op::HashRemove { fields: members },
        21 => Op::HashIncrement { field: members[0].clone(), by, integer: false },
        22 => Op::SiblingsPut { value: format!("v{number}").into(), context: None },
        23 => Op::SetPageRemove { from, limit },
        24 => Op::HashPageRemove { from, limit },
        25 => Op::DeleteRest,
        _ => Op::FlagSet { on: below(2) == 0 },
    }
}

fn draw_op(of: &Use, draw: u64, number: usize, wall_ms: u64) -> Op {
    let mut below = dice(draw);
    if below(4) == 0 {
        return of.read.clone();
    }
    let own = plan::needs(&of.read).rows.components();
    loop {
        let op = any_op(&mut below, number, wall_ms);
        let wanted = match op {
            Op::Append { .. } => !of.counts && !of.ends,
            Op::Set { expiry, condition, .. } => {
                let ends = matches!(expiry, SetExpiry::At(_)) || expiry == SetExpiry::Keep;
                !of.counts && if of.ends { condition == Condition::Always } else { !ends }
            }
            Op::HashSet { absent_only, .. } => !(of.counts || of.ends && absent_only),
            Op::Increment { .. } | Op::HashIncrement { .. } => of.counts,
            Op::SetDeadline { .. } => of.ends,
            Op::GetExpire { at_ms } => of.ends || at_ms.is_none(),
            _ => true,
        };
        if wanted && plan::needs(&op).rows.components().is_none_or(|components| Some(components) == own) {
            return op;
        }
    }
}

/// Returns true if a reply contains all expected data. Extra data is allowed, because a stale coordinator may keep it
/// past its expiry.
fn contains_all(actual: &Reply, expected: &Reply) -> bool {
    match (actual, expected) {
        (Reply::Members(actual), Reply::Members(expected)) => expected.iter().all(|one| actual.contains(one)),
        (Reply::Siblings { values: actual, .. }, Reply::Siblings { values: expected, .. }) => {
            expected.iter().all(|one| actual.contains(one))
        }
        (Reply::Pairs(actual), Reply::Pairs(expected)) => expected.iter().all(|(field, value)| {
            let actual = actual.iter().find(|(other, _)| other == field);
            actual.is_some_and(|(_, actual)| at_least(actual, value))
        }),
        (Reply::Value(actual), Reply::Value(Some(expected))) => {
            actual.as_ref().is_some_and(|actual| at_least(actual, expected))
        }
        (Reply::Bool(actual), Reply::Bool(expected)) => *actual || !expected,
        _ => true,
    }
}

fn at_least(actual: &[u8], expected: &[u8]) -> bool {
    Decimal::parse(actual).is_some_and(|actual| Some(actual) >= Decimal::parse(expected))
}

/// Runs the steps and compares every reply with the sequential model.
fn check_steps(of: &Use, steps: Vec<Step>, exact: bool) -> Result<(), TestCaseError> {
    let mut cluster = Cluster::in_sync(3);
    let mut model = Model::default();
    let mut history = Vec::new();
    for (number, Step { at, misses, rest_ms, draw }) in steps.into_iter().enumerate() {
        cluster.skip_ms(rest_ms);
        let op = model.with_one_expiry(draw_op(of, draw, number, cluster.now.wall_ms), cluster.now.wall_ms);
        (cluster.lagging, cluster.newest_first) = (misses, draw % 2 == 0);
        // At the default level, only the first owner would coordinate writes.
        let consistency = if !of.ends && draw % 3 == 0 { crate::node::tests::own_quorum() } else { Default::default() };
        let response = cluster.ask_with(at, consistency, op.clone());
        let mut actual = response.result;
        history.push(format!("{} at {at}, deaf {misses:?}: {op:?} -> {actual:?}", cluster.now.wall_ms));
        if let Ok(Reply::Siblings { context, .. }) = &mut actual {
            context.clear();
        }
        let checked = model.check(&op, cluster.now.wall_ms, &actual);
        // A write without a pre-read is answered from its coordinator's state, so its reply is not checked.
        let asks = op.is_read() || plan::needs_pre_read(&op);
        let checked = match checked {
            Err((expected, _)) if !exact && of.ends && op == of.read => {
                prop_assert!(
                    matches!((&actual, &expected), (Ok(actual), Ok(expected)) if contains_all(actual, expected)),
                    "{actual:?}, and should contain all of {expected:?}, after\n{}",
                    history.join("\n")
                );
                Ok(())
            }
            checked if asks && (exact || !of.ends) => checked.map_err(|(_, message)| message),
            _ => Ok(()),
        };
        prop_assert!(checked.is_ok(), "{}, after\n{}", checked.unwrap_err(), history.join("\n"));
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5000, ..ProptestConfig::default() })]

    #[test]
    fn replies_match_the_model_through_any_coordinator(of in uses(), steps in proptest::collection::vec(step(), 1..40)) {
        check_steps(&of, steps, false)?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn a_lagging_owner_does_not_change_replies(of in uses(), steps in proptest::collection::vec(step(), 1..40)) {
        let steps = steps.into_iter().map(|step| Step { at: step.at % 2, misses: step.misses.map(|_| 2), ..step });
        check_steps(&of, steps.collect(), true)?;
    }
}

/// Node 1 has missed increments, and node 2 has missed their TTL and their removal. These two form the next write's quorum.
#[test]
fn an_addition_inherits_no_ttl_from_increments_that_an_owner_knows_only_as_reset() {
    let count =
        |field: &'static str| Op::HashIncrement { field: field.into(), by: Decimal::from_integer(1), integer: true };
    // Unlike `Delete`, the removal of a page does not close the generation.
    for removal in [Op::Delete, Op::HashPageRemove { from: 0, limit: 10 }] {
        for (writer, missed_by) in [(0, [1, 1]), (0, [1, 2]), (0, [2, 1]), (2, [1, 1]), (2, [1, 0]), (2, [0, 1])] {
            for field in ["f", "g"] {
                let mut net = Cluster::scripted();
                for misses in missed_by {
                    net.finish(writer, count("f"), Some(misses)).unwrap();
                }
                net.finish(0, expire_at(net.now.wall_ms + 1_000), Some(2)).unwrap();
                net.finish(0, removal.clone(), Some(2)).unwrap();
                net.finish(2, count(field), Some(0)).unwrap();
                net.skip_ms(2_000);
                let expected = Reply::Pairs(vec![(field.into(), "1".into())]);
                assert_eq!(net.finish(1, Op::HashAll, None), Ok(expected), "{removal:?}, {writer}, {missed_by:?}");
            }
        }
    }
}

/// Node 1 has missed the field that keeps the hash alive, and node 2 has missed the TTL and the counter's removal.
#[test]
fn a_reset_says_nothing_about_a_field_that_was_written_between_its_increments() {
    let count = || Op::HashIncrement { field: "count".into(), by: Decimal::from_integer(1), integer: true };
    let write = |field: &'static str| Op::HashSet { fields: vec![(field.into(), "v".into())], absent_only: false };
    let mut net = Cluster::scripted();
    net.loses = |it| it.traffic == Traffic::Background || matches!(it.body(), Some(Body::Repair { .. }));
    let ends_ms = net.now.wall_ms + 1_000;
    net.finish(0, count(), None).unwrap();
    net.finish(0, write("old"), Some(1)).unwrap();
    net.finish(0, count(), None).unwrap();
    net.finish(0, expire_at(ends_ms), Some(2)).unwrap();
    net.finish(0, Op::HashRemove { fields: vec!["count".into()] }, Some(2)).unwrap();
    net.finish(2, write("new"), Some(0)).unwrap();
    net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    net.skip_ms(2_000);
    net.assert_reads_everywhere(&Op::HashAll, &Reply::Pairs(Vec::new()));
}

/// The coordinator has the key's only entry, but none of its expiry rows.
#[test]
fn a_relocated_addition_keeps_the_ttl_of_the_entry_that_it_replaces() {
    for addition in [add("m"), Op::FlagSet { on: true }] {
        let mut net = Cluster::scripted();
        let ends_ms = net.now.wall_ms + 5_000;
        net.finish(2, addition.clone(), None).unwrap();
        for op in [expire_at(ends_ms - 1_000), Op::Delete, addition.clone()] {
            net.finish(0, op, Some(2)).unwrap();
        }
        net.finish(0, addition.clone(), None).unwrap();
        net.finish(0, expire_at(ends_ms), Some(2)).unwrap();
        net.finish(2, addition, None).unwrap();
        net.assert_reads_everywhere(&Op::Deadline, &Reply::Deadline(Some(Some(ends_ms))));
    }
}

/// Anti-entropy can deliver a mutation before its `Replicate` message. The owner must not then report the expiry that
/// the mutation rewrote as removed.
#[test]
fn an_expiry_survives_a_mutation_that_anti_entropy_delivered_first() {
    let node = 1;
    let mut cluster = Cluster::in_sync(3).with_rivals(&[1, 2]);
    let hset = |list: &[&'static str]| Op::HashSet {
        fields: list.iter().map(|name| (Bytes::from_static(name.as_bytes()), Bytes::from_static(b"7"))).collect(),
        absent_only: false,
    };
    cluster.ask(node, hset(&["m0"]));
    let ends_ms = cluster.now.wall_ms + 60_000;
    cluster.ask(node, Op::SetDeadline { at_ms: Some(ends_ms), condition: DeadlineCondition::Always });
    for rest_ms in (0..2_000).step_by(37) {
        cluster.skip_ms(rest_ms);
        cluster.ask(node, hset(&["m0", "m3"]));
        let left = cluster.ask(node, Op::Deadline);
        assert!(
            matches!(left.result, Ok(Reply::Deadline(Some(Some(at_ms)))) if at_ms == ends_ms),
            "{rest_ms} ms: {left:?}"
        );
    }
}

/// A value that resets increments unknown to its coordinator must not also reset later increments.
#[test]
fn an_increment_after_a_set_survives() {
    let mut cluster = Cluster::in_sync(3).with_rivals(&[1, 2]);
    cluster.lagging = Some(1);
    assert_eq!(cluster.ask_now(0, increment()).result, Ok(Reply::Integer(1)));
    cluster.lagging = None;
    cluster.holds = |envelope| envelope.to == 1 && envelope.is_ack();
    let pending = cluster.post_op(1, set("10"));
    assert!(cluster.response(pending).is_none(), "the coordinator waits for acknowledgements");
    assert!(cluster.ask_now(0, increment()).result.is_ok());
    cluster.release();
    assert_eq!(cluster.result(pending), Ok(Reply::Bool(true)));
    for node in 0..3 {
        let sum = cluster.ask_now(node, Op::Get).result;
        assert_eq!(sum, Ok(Reply::Value(Some(Bytes::from_static(b"11")))), "at {node}");
    }
}

/// A `SET` must not succeed while earlier increments still count, whether the acknowledgements are late or a retry on
/// another node finds the value.
#[test]
fn a_set_does_not_succeed_before_earlier_increments_are_reset() {
    let is_unsure = |response: &Response| {
        response.result.as_ref().is_err_and(|error| error.is_unanswered() && error.outcome() == Outcome::Unknown)
    };
    for (late, other) in [(true, 0), (false, 0), (false, 2)] {
        let mut cluster = Cluster::in_sync(3).with_rivals(&[1, 2]);
        cluster.lagging = Some(1);
        assert_eq!(
            cluster.ask_now(0, Op::Increment { by: Decimal::from_integer(5), integer: true }).result,
            Ok(Reply::Integer(5))
        );
        cluster.lagging = None;
        cluster.holds = |envelope| envelope.to == 1 && envelope.is_ack();
        let op_id = OpId::new(cluster.now.wall_ms, [77; 10]);
        let pending = cluster.post_attempt(1, set("10"), op_id, true);
        assert!(cluster.response(pending).is_none(), "the coordinator waits for acknowledgements");
        if late {
            cluster.pass_ms(150);
            assert!(cluster.response(pending).is_none(), "the coordinator waits for acknowledgements");
            cluster.release();
            let actual = cluster.response(pending);
            assert!(actual.is_some_and(is_unsure), "{actual:?}");
            continue;
        }
        let actual = cluster.retry(other, set("10"), op_id);
        assert!(is_unsure(&actual), "{actual:?}");
        cluster.release();
        assert_eq!(cluster.result(pending), Ok(Reply::Bool(true)));
        assert_eq!(cluster.retry(other, set("10"), op_id).result, Ok(Reply::Bool(true)));
        for node in 0..3 {
            assert_eq!(cluster.ask_now(node, Op::Get).result, Ok(Reply::Value(Some("10".into()))), "at {node}");
        }
    }
}

/// The value is re-timestamped because one owner holds a newer one. An increment made between its two timestamps must
/// survive.
#[test]
fn an_increment_between_two_timestamps_of_a_set_survives() {
    for (ahead, other) in [(0, 2), (2, 0)] {
        let mut cluster = Cluster::in_sync(3).with_rivals(&[1, 2]);
        cluster.ask_now(ahead, increment());
        // Only one owner holds a value with a later timestamp than the coordinator will assign.
        cluster.unreachable = vec![1, other];
        cluster.ahead_ms = Some((ahead, 300));
        let pending = cluster.post_op(ahead, set("7"));
        assert!(cluster.response(pending).is_none(), "the coordinator waits for acknowledgements");
        cluster.unreachable.clear();
        cluster.holds = |envelope| envelope.to == 1 && envelope.is_ack();
        let pending = cluster.post_op(1, set("10"));
        assert!(cluster.response(pending).is_none(), "the coordinator waits for acknowledgements");
        assert!(cluster.ask_now(other, increment()).result.is_ok());
        cluster.release();
        cluster.pass(3);
        let sum = cluster.ask_now(1, Op::Get).result;
        assert!(
            matches!(&sum, Ok(Reply::Value(Some(value))) if value.as_ref() == b"11" || value.as_ref() == b"8"),
            "one of the values, and what was counted on top of it: {sum:?}"
        );
    }
}

/// An increment whose pre-read times out must not continue from a stale total, which would drop the increments made
/// meanwhile.
#[test]
fn an_increment_survives_the_timed_out_pre_read_of_another() {
    for node in 0..3 {
        let mut cluster = Cluster::in_sync(3);
        cluster.ask_now(node, increment());
        cluster.pass(2);
        cluster.unreachable = cluster.all_but(node);
        let op_id = OpId::new(cluster.now.wall_ms, [99; 10]);
        let pending = cluster.post_with_id(node, Level::Count(1), increment(), op_id);
        assert!(cluster.response(pending).is_none(), "the coordinator waits for its pre-read");
        let other = cluster.post_late(node, increment(), true);
        assert!(cluster.response(other).is_some(), "counted at once");
        cluster.await_response(pending).result.unwrap();
        assert_eq!(cluster.read(node, Level::Count(1), Op::Get), Some(Reply::Value(Some(Bytes::from_static(b"3")))));
    }
}
