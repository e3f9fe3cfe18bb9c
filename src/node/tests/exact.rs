//! The replies to majority writes are those of one Redis: through any node of a healthy cluster, and through a node that returns.

use super::*;
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::op::{DeadlineCondition, Outcome, RequestError};
use crate::data::sorted::{ScoreRule, SortedOp};

fn increment(field: Option<&'static str>) -> Op {
    let (by, integer) = (Decimal::from_integer(1), true);
    field.map_or(Op::Increment { by, integer }, |field| Op::HashIncrement { field: field.into(), by, integer })
}

/// Returns the additions that reply 1 only to their first client.
fn additions() -> [Op; 5] {
    [
        increment(None),
        increment(Some("f")),
        Op::SetAdd { members: vec!["m".into()] },
        Op::HashSet { fields: vec![("f".into(), "1".into())], absent_only: false },
        Op::from(SortedOp::Add { members: vec![("m".into(), 1.0)], rule: ScoreRule::ALWAYS, counts_changes: false }),
    ]
}

fn addition_to_sketch() -> Op {
    SketchOp::Merge(Sketch::of([b"m"])).into()
}

fn expire_in(cluster: &Cluster, ms: u64) -> Op {
    Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + ms), condition: DeadlineCondition::Always }
}

#[test]
fn racing_additions_get_the_replies_of_one_order() {
    for op in additions().into_iter().chain([addition_to_sketch()]) {
        let mut cluster = Cluster { delay_us: 10_000, ..Cluster::of(&["a", "b", "c", "d", "e"], 1) };
        let in_turn = [0; 5].map(|node| cluster.run(node, "alone", op.clone()));
        let tickets = [4, 3, 2, 1, 0].map(|node| {
            let request = cluster.request("k", op.clone(), Consistency::default());
            cluster.submit(node, request, Terms::default())
        });
        let raced = tickets.map(|ticket| cluster.answer(ticket).0.result.unwrap());
        let count = |replies: &[Reply], reply| replies.iter().filter(|other| **other == reply).count();
        assert!(raced.iter().all(|it| count(&raced, it.clone()) == count(&in_turn, it.clone())), "{op:?}: {raced:?}");
    }
}

#[test]
fn one_client_starts_a_key_anew_after_its_expiry() {
    for op in additions() {
        let mut cluster = Cluster { delay_us: 10_000, ..Cluster::new() };
        cluster.run(0, "k", op.clone());
        cluster.run(0, "k", expire_in(&cluster, 500));
        cluster.wait(1);
        let tickets = [2, 1, 0].map(|node| {
            let request = cluster.request("k", op.clone(), Consistency::default());
            cluster.submit(node, request, Terms::default())
        });
        let replies = tickets.map(|ticket| cluster.answer(ticket).0.result.unwrap());
        let starts = replies.iter().filter(|reply| **reply == Reply::Integer(1)).count();
        assert_eq!(starts, 1, "{op:?} : {replies:?}");
    }
}

#[test]
fn a_write_through_another_owner_takes_one_round_trip_to_the_first() {
    let claim = Op::Set { value: "1".into(), expiry: SetExpiry::Never, condition: Condition::Absent, old: false };
    for op in additions().into_iter().chain([put("1"), claim]) {
        let mut cluster = Cluster::distant();
        for (node, key) in [(1, "a"), (2, "b")] {
            let request = cluster.request(key, op.clone(), Consistency::default());
            let (began_us, (response, _)) = (cluster.now.mono_us, cluster.call(node, request, Terms::default()));
            assert_eq!(response.receipt.coordinator, Some(cluster.id(0)), "{op:?}");
            assert_eq!((response.result.is_ok(), cluster.now.mono_us - began_us), (true, ROUND_TRIP_US), "{op:?}");
        }
    }
}

#[test]
fn an_addition_gets_past_a_first_owner_that_has_just_been_cut_off() {
    for op in additions().into_iter().chain([addition_to_sketch()]) {
        let mut cluster = Cluster::new();
        let first = cluster.run(1, "before", op.clone());
        cluster.tick(50);
        cluster.cut = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
        assert_eq!(cluster.run(1, "k", op.clone()), first, "{op:?}");
    }
}

#[test]
fn a_forwarded_write_that_lacks_a_dead_owner_names_that_owner() {
    for op in additions().into_iter().chain([put("1")]) {
        let mut cluster = Cluster { delay_us: 10_000, ..Cluster::of(&["a", "b", "c"], 1) };
        cluster.run(1, "before", op.clone());
        cluster.cut = [(0, 2), (2, 0), (1, 2), (2, 1)].into();
        let request = cluster.request("k", op.clone(), Consistency { write: Level::All, ..Consistency::default() });
        let ticket = cluster.submit(1, request, Terms::default());
        (0..50).for_each(|_| cluster.tick(1));
        cluster.isolate(Some(2));
        let error = cluster.answer(ticket).0.result.unwrap_err();
        let (RequestError::Timeout { missing, .. } | RequestError::Unavailable { missing, .. }) = &error else {
            panic!("{op:?}: {error}")
        };
        assert_eq!(missing, &[cluster.view.name_of(cluster.id(2))], "{op:?}: {error}");
    }
}

#[test]
fn a_returned_owner_computes_no_reply_from_its_old_copy() {
    for (op, absent, node) in additions().into_iter().flat_map(|op| (0..9).map(move |at| (op.clone(), at / 3, at % 3)))
    {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        let [first, second] = [0; 2].map(|node| cluster.run(node, "alone", op.clone()));
        cluster.isolate(Some(absent));
        assert_eq!(cluster.run((absent + 1) % 3, "k", op.clone()), first);
        cluster.isolate(None);
        assert_eq!(cluster.run(node, "k", op.clone()), second, "{op:?} at {node} after the return of {absent}");
    }
}

#[test]
fn a_returned_owner_keeps_a_ttl_that_was_extended_in_its_absence() {
    // An addition of another member finds no live entry among its own rows.
    let member = |name: &'static str| Op::SetAdd { members: vec![name.into()] };
    for (op, next) in additions().map(|op| (op.clone(), op)).into_iter().chain([(member("a"), member("b"))]) {
        let mut cluster = Cluster { repairs: false, ..Cluster::of(&["a", "b", "c"], 1) };
        cluster.run(0, "k", op.clone());
        cluster.run(0, "k", expire_in(&cluster, 5_000));
        cluster.isolate(Some(0));
        cluster.run(1, "k", expire_in(&cluster, 3_600_000));
        let extended = cluster.run(1, "k", Op::Deadline);
        cluster.isolate(None);
        cluster.delay_us = 40_000;
        cluster.run(0, "k", next);
        (cluster.repairs, cluster.delay_us) = (true, 0);
        cluster.wait(5);
        assert_eq!(cluster.run(0, "k", Op::Deadline), extended, "{op:?}");
    }
}

#[test]
fn one_cut_link_leaves_the_first_owner_as_the_only_coordinator() {
    let mut cluster = Cluster { cut: [(0, 1), (1, 0)].into(), ..Cluster::new() };
    for count in 1..=300 {
        let (response, _) = cluster.run_with(count as usize % 3, "k", increment(None), Terms::default());
        assert_eq!((response.result, response.receipt.coordinator), (Ok(Reply::Integer(count)), Some(cluster.id(0))));
    }
}

#[test]
fn a_returned_owner_counts_its_unheard_increment_once_in_a_reply() {
    let mut cluster = Cluster { repairs: false, cut: [(0, 1), (0, 2), (2, 0)].into(), ..Cluster::new() };
    let request = cluster.request("k", increment(None), Consistency::default());
    let ticket = cluster.submit(1, request, Terms::default());
    cluster.cut.insert((1, 0));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(1)));
    cluster.cut.clear();
    cluster.wait(1);
    assert_eq!(cluster.run(0, "k", increment(None)), Reply::Integer(2));
}

#[test]
fn a_write_that_a_later_one_overtakes_keeps_its_place() {
    let far = Op::SetDeadline { at_ms: Some(BOOT_MS + 3_600_000), condition: DeadlineCondition::Always };
    let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always };
    let field = |value: &'static str| Op::HashSet { fields: vec![("f".into(), value.into())], absent_only: false };
    let member = |name: &'static str| Op::SetAdd { members: vec![name.into()] };
    let without = |name: &'static str| Op::SetRemove { members: vec![name.into()] };
    let types = [
        (vec![put("1"), put("2"), increment(None), Op::Append { value: "3".into() }, Op::GetDelete], Op::Get),
        (vec![field("1"), field("2"), increment(Some("f")), Op::HashRemove { fields: vec!["f".into()] }], Op::HashAll),
        (vec![member("a"), member("b"), without("a"), without("b")], Op::SetMembers),
    ];
    for (mut ops, read) in types {
        ops.extend([Op::Delete, far.clone(), persist.clone()]);
        let pairs = ops.iter().flat_map(|one| ops.iter().map(move |two| [one, two]));
        for (pair, history) in pairs.flat_map(|pair| [0, 1, 2].map(|history| (pair, history))) {
            let outcome = |holds: fn(&Envelope) -> bool| {
                let mut cluster = Cluster::new();
                [&ops[0], &far][..history].iter().for_each(|op| drop(cluster.run(0, "k", Op::clone(op))));
                (cluster.holds, cluster.repairs) = (holds, false);
                let tickets = pair.map(|op| {
                    let request = cluster.request("k", op.clone(), Consistency::default());
                    cluster.submit(0, request, Terms::default())
                });
                cluster.release();
                let replies = tickets.map(|ticket| cluster.answer(ticket).0.result);
                (replies, [&read, &Op::Deadline].map(|op| cluster.run(0, "k", op.clone())))
            };
            assert_eq!(outcome(Envelope::is_write), outcome(|_| false), "{pair:?} after {history} writes");
        }
    }
}

#[test]
fn a_retry_does_not_deny_a_persist_that_an_unheard_owner_has_run() {
    // The second owner repeats the write itself, and the third forwards it to the second.
    for (addition, node) in additions().into_iter().flat_map(|addition| [(addition.clone(), 1), (addition, 2)]) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", addition.clone());
        cluster.run(0, "k", expire_in(&cluster, 200));
        cluster.cut.extend([(0, 1), (0, 2)]);
        let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Some };
        let request = cluster.request("k", persist, Consistency::default());
        let result = cluster.call(node, request, Terms::default()).0.result;
        assert!(result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown), "{addition:?}: {result:?}");
        cluster.heal();
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(true));
    }
}

#[test]
fn a_weak_change_of_a_ttl_is_answered_although_its_key_expires_during_the_failover() {
    for (addition, node) in additions().into_iter().flat_map(|addition| [(addition.clone(), 1), (addition, 2)]) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", addition.clone());
        cluster.run(0, "k", expire_in(&cluster, 200));
        cluster.unreachable = vec![0];
        let request = cluster.request("k", expire_in(&cluster, 60_000), Consistency::ONE);
        assert_eq!(cluster.call(node, request, Terms::default()).0.result, Ok(Reply::Bool(false)), "{addition:?}");
    }
}

#[test]
fn an_addition_does_not_start_a_key_anew_whose_extension_its_owner_has_missed() {
    for addition in additions() {
        let mut cluster = Cluster { repairs: false, ..Cluster::new().with_rivals(&[1]) };
        cluster.run(0, "k", addition.clone());
        cluster.run(0, "k", expire_in(&cluster, 5_000));
        cluster.wait(4);
        cluster.cut.insert((1, 0));
        cluster.run(1, "k", expire_in(&cluster, 3_600_000));
        cluster.cut.clear();
        cluster.wait(2);
        assert_ne!(cluster.run(0, "k", addition.clone()), Reply::Integer(1), "{addition:?}");
    }
}
