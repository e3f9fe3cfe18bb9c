//! An expiry removes the writes that came before it, and no later one, even if owners have missed writes or TTLs.

use std::sync::Arc;

use super::cuts::{Add, collections, increment, names, other_writes};
use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, Request, SetExpiry};
use crate::data::sorted::{self, Position, ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;
use crate::node::event::{Event, News};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;

#[test]
fn a_sibling_with_an_old_context_does_not_take_the_ttl_of_a_deleted_key() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    let sibling = |value: &'static str, context| Op::SiblingsPut { value: value.into(), context };
    let Reply::Siblings { context, .. } = cluster.run(0, "k", sibling("old", None)) else { panic!("no siblings") };
    cluster.isolate(Some(2));
    cluster.expire_after(2, 5_000);
    assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(true));
    cluster.isolate(Some(1));
    let put = cluster.request(
        "k",
        sibling("new", Some(context)),
        Consistency { read: Level::Count(1), ..Consistency::default() },
    );
    cluster.call(0, put, Terms::default()).0.result.unwrap();
    cluster.repairs = true;
    cluster.heal();
    cluster.each_owner_answers(&Op::Exists, &Reply::Bool(true));
}

#[test]
fn an_expiry_spares_the_later_entries_of_a_collection_of_any_size() {
    for ((add, count), size) in collections().into_iter().flat_map(|kind| [(kind.clone(), 1), (kind, 600)]) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", add(names("old", size)));
        cluster.each_owner_answers(&count, &Reply::Integer(size as i64));
        cluster.isolate(Some(2));
        cluster.expire_after(2, 500);
        cluster.run(0, "k", add(names("early", 1)));
        cluster.wait(1);
        cluster.run(0, "k", add(names("late", 2)));
        cluster.heal();
        for _ in 0..2 {
            cluster.each_owner_answers(&count, &Reply::Integer(2));
            cluster.each_owner_answers(&Op::Deadline, &Reply::Deadline(Some(None)));
            cluster.wait(100);
        }
        cluster.run(1, "k", add(names("last", 1)));
        cluster.expire_after(1, 500);
        cluster.each_owner_answers(&count, &Reply::Integer(3));
        cluster.wait(1);
        cluster.each_owner_answers(&count, &Reply::Integer(0));
        cluster.collects_everything();
    }
}

#[test]
fn an_expiry_spares_a_later_write_of_every_other_type() {
    for write in other_writes() {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", write.clone());
        // No node notices this cut.
        cluster.isolated = Some(2);
        let op = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 1_000), condition: DeadlineCondition::Always };
        cluster.at_level(2, op, Consistency::ONE).result.unwrap();
        cluster.wait(2);
        cluster.run(0, "k", write);
        cluster.heal();
        cluster.wait(150);
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(true));
        cluster.run(0, "k", Op::Delete);
        cluster.collects_everything();
    }
}

#[test]
fn a_value_does_not_survive_its_own_ttl_if_that_passes_during_its_pre_read() {
    let mut cluster = Cluster::distant();
    let lock =
        |at_ms| Op::Set { value: "v".into(), expiry: SetExpiry::At(at_ms), condition: Condition::Absent, old: false };
    for _ in 0..5 {
        cluster.run(0, "k", lock(cluster.now.wall_ms + 60_000));
        cluster.expire_after(0, 60_000);
        cluster.run(0, "k", Op::Delete);
    }
    assert_eq!(cluster.run(0, "k", lock(cluster.now.wall_ms + 5)), Reply::Bool(true));
    cluster.each_owner_answers(&Op::Get, &Reply::Value(None));
}

#[test]
fn a_retried_increment_counts_once_beside_a_surviving_tally() {
    let increment = |by: &[u8]| Op::Increment { by: Decimal::parse(by).unwrap(), integer: true };
    let mut cluster = Cluster::new();
    cluster.write_at(1, "k", increment(b"100"));
    cluster.isolate(Some(0));
    cluster.expire_after(1, 500);
    cluster.wait(1);
    let first = cluster.request("k", increment(b"1"), Consistency::ONE);
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    cluster.call(1, Request { attempt: Attempt::Retry, ..first }, Terms::default()).0.result.unwrap();
    cluster.heal();
    for _ in 0..2 {
        cluster.each_owner_answers(&Op::Get, &text("1"));
        cluster.wait(100);
    }
}

#[test]
fn a_retried_increment_that_outlives_its_first_attempt_counts_once() {
    let by = Decimal::from_integer(1);
    let of_field = Op::HashIncrement { field: "f".into(), by, integer: true };
    for (increment, read, once) in [
        (Op::Increment { by, integer: true }, Op::Get, text("1")),
        (of_field, Op::HashAll, Reply::Pairs(vec![("f".into(), "1".into())])),
    ] {
        // Garbage collection resets the tallies of a key's first generation, and drops those of a later one.
        for is_recreated in [false, true] {
            let mut cluster = Cluster::of(&["z"; 4], 1);
            if is_recreated {
                cluster.run(0, "k", increment.clone());
                cluster.expire_after(0, 50);
                cluster.tick(100);
            }
            cluster.run(0, "k", increment.clone());
            // Only the first owner learns of the TTL, which passes between the two attempts.
            cluster.cut.extend((1..4).map(|to| (0, to)));
            let op = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 50), condition: DeadlineCondition::Always };
            assert_eq!(cluster.at_level(0, op, Consistency::ONE).result, Ok(Reply::Bool(true)));
            assert_eq!(cluster.run_twice(increment.clone()).result, Ok(Reply::Integer(2)));
            cluster.wait(3);
            cluster.heal();
            for _ in 0..3 {
                cluster.each_owner_answers(&read, &once);
                cluster.wait(100);
            }
            assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(true));
            cluster.collects_everything();
        }
    }
}

/// An increment, a read, and the reply to that read after a number of increments.
type Counter = (Op, Op, fn(u8) -> Reply);

fn counters() -> [Counter; 3] {
    let by = Decimal::from_integer(1);
    let of_member = Op::from(SortedOp::Increment { member: "m".into(), by: 1.0, rule: ScoreRule::ALWAYS });
    let range = Op::from(SortedOp::Range { selection: Selection::lowest(9) });
    [
        (Op::Increment { by, integer: true }, Op::Get, |count| text(&count.to_string())),
        (Op::HashIncrement { field: "f".into(), by, integer: true }, Op::HashAll, |count| {
            Reply::Pairs(vec![("f".into(), count.to_string().into())])
        }),
        (of_member, range, |count| Reply::Pairs(sorted::pairs(vec![Position::new(count.into(), "m".into())]))),
    ]
}

/// Starts a rate limiter's second window while the first owner is cut off. The window's second increment is first attempted at
/// that owner, in another generation.
fn window_with_two_attempts(increment: &Op) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", increment.clone());
    cluster.expire_after(0, 50);
    cluster.isolate(Some(0));
    cluster.run(1, "k", increment.clone());
    let first = cluster.request("k", increment.clone(), Consistency::ONE);
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    cluster.call(1, Request { attempt: Attempt::Retry, ..first }, Terms::default()).0.result.unwrap();
    cluster
}

#[test]
fn an_expired_counter_stays_expired() {
    for (increment, ..) in counters() {
        let mut cluster = window_with_two_attempts(&increment);
        cluster.expire_after(1, 500);
        cluster.wait(1);
        cluster.heal();
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
        cluster.collects_everything();
    }
}

#[test]
fn an_increment_expires_with_its_last_attempt_and_leaves_the_rest_of_its_tally() {
    for (increment, read, total) in counters() {
        for ttl_ms in [500, 20_000] {
            let mut cluster = window_with_two_attempts(&increment);
            cluster.expire_after(1, ttl_ms);
            (0..3).for_each(|_| drop(cluster.run(0, "k", increment.clone())));
            cluster.wait(1);
            cluster.heal();
            if ttl_ms > 500 {
                cluster.each_owner_answers(&read, &total(5));
                assert_eq!(cluster.run(1, "k", read.clone()), total(5));
                cluster.wait(20);
            }
            cluster.each_owner_answers(&read, &total(3));
            cluster.run(0, "k", Op::Delete);
            cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
            cluster.collects_everything();
        }
    }
}

#[test]
fn a_superseded_attempt_leaves_the_retry_counted_for_good() {
    for (increment, read, total) in counters() {
        let mut cluster = window_with_two_attempts(&increment);
        cluster.heal();
        for count in 2..=4 {
            cluster.each_owner_answers(&read, &total(count));
            assert_eq!(cluster.run(1, "k", read.clone()), total(count));
            cluster.run(0, "k", increment.clone());
            (0..500).for_each(|_| cluster.tick(1_000));
        }
    }
}

#[test]
fn an_increment_that_a_deletion_has_missed_keeps_its_ttl() {
    for (counts, deletes, pause) in [(0, 2, 0), (2, 0, 0), (0, 2, 30)] {
        let mut cluster = Cluster::new();
        let at_ms = cluster.now.wall_ms + 20_000;
        let expiry = SetExpiry::At(at_ms);
        cluster.run(0, "k", Op::Set { value: "5".into(), expiry, condition: Condition::Always, old: false });
        cluster.isolate(Some(2));
        cluster.run(counts, "k", increment());
        cluster.wait(pause);
        cluster.run(deletes, "k", Op::Delete);
        cluster.heal();
        cluster.each_owner_answers(&Op::Deadline, &Reply::Deadline((pause == 0).then_some(Some(at_ms))));
        cluster.collects_everything();
    }
}

fn number_until(at_ms: u64) -> Op {
    Op::Set { value: "5".into(), expiry: SetExpiry::At(at_ms), condition: Condition::Always, old: false }
}

#[test]
fn an_expired_increment_stays_gone_whichever_command_has_replaced_its_number() {
    let gone = || Reply::Value(None);
    for (op, sees_number, expected) in [
        (Op::Delete, true, gone()),
        (Op::Delete, false, gone()),
        (Op::GetDelete, true, gone()),
        (put("7"), true, text("7")),
        (put("7"), false, text("7")),
    ] {
        // No view shows the cut.
        let mut cluster = Cluster { isolated: (!sees_number).then_some(2), ..Cluster::new() };
        cluster.run(2, "k", number_until(cluster.now.wall_ms + 2_000));
        cluster.isolated = Some(2);
        assert_eq!(cluster.run(2, "k", increment()), Reply::Integer(6));
        cluster.run(0, "k", op);
        cluster.wait(3);
        assert_eq!(cluster.run(2, "k", Op::Get), gone());
        cluster.heal();
        cluster.each_owner_answers(&Op::Get, &expected);
        cluster.run(0, "k", Op::Delete);
        cluster.collects_everything();
    }
}

#[test]
fn an_increment_keeps_the_ttl_of_a_number_that_its_coordinator_has_missed() {
    let mut cluster = Cluster { repairs: false, isolated: Some(1), ..Cluster::new() };
    cluster.run(1, "k", number_until(cluster.now.wall_ms + 2_000));
    cluster.isolated = Some(0);
    assert!(cluster.at_level(2, increment(), super::own_quorum()).receipt.stamped_again);
    cluster.run(0, "k", Op::Delete);
    cluster.repairs = true;
    cluster.heal();
    cluster.each_owner_answers(&Op::Get, &Reply::Value(None));
}

#[test]
fn an_increment_does_not_restore_a_ttl_whose_removal_its_coordinator_has_missed() {
    let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always };
    for (op, expected) in [(Op::Delete, "1"), (put("7"), "8"), (persist, "6")] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", number_until(cluster.now.wall_ms + 2_000));
        cluster.isolated = Some(2);
        cluster.run(0, "k", op);
        cluster.isolated = None;
        cluster.run(2, "k", increment());
        cluster.repairs = true;
        cluster.heal();
        cluster.each_owner_answers(&Op::Get, &text(expected));
    }
}

#[test]
fn every_increment_of_a_number_with_its_own_ttl_takes_one_round_trip() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", number_until(cluster.now.wall_ms + 60_000));
    for (node, sum) in [(1, 6), (2, 7), (1, 8)] {
        let began_us = cluster.now.mono_us;
        assert_eq!(cluster.run(node, "k", increment()), Reply::Integer(sum));
        assert!(cluster.now.mono_us - began_us < 2 * ROUND_TRIP_US);
    }
}

#[test]
fn a_relocated_addition_expires_with_the_survivors() {
    let add = |prefix| Op::SetAdd { members: names(prefix, 1) };
    for [old, late, last] in [["old", "late", "last"].map(add), [increment(), increment(), increment()]] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", old);
        cluster.isolate(Some(2));
        cluster.expire_after(2, 500);
        cluster.isolate(Some(1));
        cluster.run(1, "k", late);
        cluster.isolate(Some(0));
        cluster.repairs = true;
        cluster.wait(8);
        cluster.expire_after(1, 30_000);
        cluster.repairs = false;
        cluster.isolate(None);
        assert!(cluster.at_level(0, last, super::own_quorum()).receipt.stamped_again);
        cluster.repairs = true;
        cluster.wait(30);
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
    }
}

#[test]
fn an_addition_starts_a_window_if_a_missed_ttl_has_passed_by_its_coordinators_clock() {
    let hash = Op::HashSet { fields: vec![("f".into(), "v".into())], absent_only: false };
    for add in [increment(), Op::SetAdd { members: names("m", 1) }, hash] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", add.clone());
        cluster.cut.insert((0, 2));
        cluster.expire_after(0, 100);
        cluster.cut.clear();
        cluster.ahead_ms = Some((2, 200));
        assert_eq!(cluster.at_level(2, add.clone(), super::own_quorum()).result, Ok(Reply::Integer(1)), "{add:?}");
        cluster.expire_after(2, 500);
        cluster.repairs = true;
        cluster.heal();
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
    }
}

#[test]
fn an_addition_after_a_deletion_inherits_no_ttl_from_a_misplaced_entry() {
    let counter: (Add, Op) = (|_| increment(), Op::Get);
    for ((add, count), has_deletion) in
        collections().into_iter().chain([counter]).flat_map(|it| [(it.clone(), true), (it, false)])
    {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", add(names("old", 1)));
        cluster.expire_after(0, 30_000);
        cluster.isolate(Some(0));
        cluster.run(1, "k", Op::Delete);
        // No owner checks this addition, so it stays in the deleted generation.
        cluster.run(0, "k", add(names("misplaced", 1)));
        cluster.repairs = has_deletion;
        cluster.heal();
        cluster.run(0, "k", add(names("new", 1)));
        cluster.repairs = true;
        cluster.wait(30);
        cluster.each_owner_answers(&count, &if count == Op::Get { text("1") } else { Reply::Integer(1) });
    }
}

/// Returns the additions that read no other owner first, each with a removal of the entry `old0` and a count.
fn blind_additions() -> [(Add, Op, Op); 4] {
    let [(sadd, scard), (hset, hlen), ..] = collections();
    [
        (sadd, Op::SetRemove { members: names("old", 1) }, scard.clone()),
        (sadd, Op::SetPick { count: 1, repeat: false, remove: true, seed: 1 }, scard),
        (hset, Op::HashRemove { fields: names("old", 1) }, hlen),
        (|_| increment(), Op::GetDelete, Op::Get),
    ]
}

#[test]
fn an_addition_to_an_emptied_key_inherits_no_ttl_from_a_misplaced_entry() {
    for ((add, remove, count), has_removal) in
        blind_additions().into_iter().flat_map(|it| [(it.clone(), true), (it, false)])
    {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", add(names("old", 1)));
        cluster.expire_after(0, 30_000);
        cluster.isolate(Some(0));
        cluster.run(1, "k", remove);
        cluster.run(0, "k", add(names("misplaced", 1)));
        cluster.repairs = has_removal;
        cluster.heal();
        cluster.run(0, "k", add(names("new", 1)));
        cluster.repairs = true;
        cluster.wait(30);
        cluster.each_owner_answers(&count, &if count == Op::Get { text("1") } else { Reply::Integer(1) });
    }
}

#[test]
fn racing_additions_to_an_emptied_key_inherit_no_ttl() {
    for ((add, remove, count), gap_ms) in
        blind_additions().into_iter().flat_map(|it| [0, 20, 40].map(|ms| (it.clone(), ms)))
    {
        let mut cluster = Cluster::distant_with_bug(InjectedBug::None);
        cluster.run(0, "k", add(names("old", 1)));
        cluster.wait(1);
        (cluster.cut, cluster.repairs) = ([(0, 2), (1, 2)].into(), false);
        cluster.expire_after(0, 5_000);
        cluster.run(0, "k", remove);
        cluster.tick(100);
        cluster.cut.clear();
        let tickets = [(2, "first"), (0, "second")].map(|(node, name)| {
            let request = cluster.request("k", add(names(name, 1)), Consistency::default());
            let ticket = cluster.submit(node, request, Terms::default());
            (0..gap_ms).for_each(|_| cluster.tick(1));
            ticket
        });
        assert!(tickets.into_iter().all(|ticket| cluster.answer(ticket).0.result.is_ok()));
        cluster.repairs = true;
        cluster.wait(8);
        cluster.each_owner_answers(&count, &if count == Op::Get { text("2") } else { Reply::Integer(2) });
    }
}

#[test]
fn racing_additions_inherit_no_ttl_after_two_removals_have_each_taken_half_of_a_key() {
    let [(sadd, scard), (hset, hlen), ..] = collections();
    let kinds: [(Add, Add, Op); 2] =
        [(sadd, |members| Op::SetRemove { members }, scard), (hset, |fields| Op::HashRemove { fields }, hlen)];
    let (sound, buggy) = (InjectedBug::None, InjectedBug::DoubtfulAnchorsTrusted);
    let races = [(0, 1, sound), (20, 1, sound), (40, 1, sound), (20, 100, sound), (20, 1, buggy)];
    for ((add, remove, count), (gap_ms, size, planted)) in
        kinds.into_iter().flat_map(|it| races.map(|race| (it.clone(), race)))
    {
        let mut cluster = Cluster::distant();
        cluster.nodes[2] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[2].0) });
        cluster.wait(5);
        cluster.run(0, "k", add([names("x", 1), names("y", 1)].concat()));
        cluster.expire_after(0, 8_000);
        cluster.wait(1);
        (cluster.cut, cluster.repairs) = ([(0, 1), (1, 0)].into(), false);
        for (node, other) in [(0, 1), (1, 0)] {
            let view = cluster.view.clone().with_up(cluster.nodes[other].0, false);
            cluster.deliver(node, Event::News(News::View(Arc::new(view))));
        }
        cluster.wait(3);
        for (op, gap_ms, members, size) in [(remove, 0, ["x", "y"], 1), (add, gap_ms, ["a", "b"], size)] {
            let tickets = [0, 1].map(|node| {
                let request = cluster.request("k", op(names(members[node], size)), Consistency::default());
                let ticket = cluster.submit(node, request, Terms::default());
                (0..gap_ms).for_each(|_| cluster.tick(1));
                ticket
            });
            assert_eq!(
                tickets.map(|ticket| cluster.answer(ticket).0.result),
                [size as i64; 2].map(|it| Ok(Reply::Integer(it)))
            );
        }
        cluster.repairs = true;
        cluster.heal();
        cluster.each_owner_answers(&count, &Reply::Integer(if planted == sound { 2 * size as i64 } else { 1 }));
    }
}

#[test]
fn a_removal_keeps_the_ttl_of_a_key_with_entries_that_its_coordinator_has_missed() {
    // The larger collection does not fit in the page that the removal reads first.
    for (missed, is_alone) in [(1, true), (1, false), (2_100, false)] {
        for (add, remove, _) in blind_additions().into_iter().filter(|(.., count)| *count != Op::Get) {
            let mut cluster = Cluster { repairs: false, ..Cluster::new() };
            cluster.run(0, "k", add(names("old", 1)));
            cluster.expire_after(0, 60_000);
            let expiry = cluster.run(0, "k", Op::Deadline);
            cluster.isolate(Some(0));
            cluster.run(1, "k", add(names("missed", missed)));
            cluster.isolate(is_alone.then_some(0));
            assert_ne!(cluster.run(0, "k", remove.clone()), Reply::Integer(0));
            cluster.repairs = true;
            cluster.heal();
            cluster.run(0, "k", add(names("new", 1)));
            assert_eq!(cluster.run(0, "k", Op::Deadline), expiry, "{remove:?}, {missed}, {is_alone}");
        }
    }
}

#[test]
fn a_deletion_does_not_override_a_persist_that_it_has_missed() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", Op::SetAdd { members: names("old", 1) });
    cluster.expire_after(0, 10_000);
    cluster.isolate(Some(2));
    cluster.run(2, "k", Op::SetAdd { members: names("new", 1) });
    cluster.run(2, "k", Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always });
    cluster.run(0, "k", Op::Delete);
    cluster.heal();
    cluster.each_owner_answers(&Op::SetLength, &Reply::Integer(1));
}

#[test]
fn an_addition_outlives_a_deleted_ttl_only_if_an_owner_reports_it_as_misplaced() {
    for (planted, members) in [(InjectedBug::None, 1), (InjectedBug::StraysNotTold, 0)] {
        let mut cluster = Cluster::new();
        for node in 0..3 {
            cluster.nodes[node] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[node].0) });
        }
        cluster.wait(5);
        cluster.run(0, "k", Op::SetAdd { members: names("old", 1) });
        (cluster.isolated, cluster.repairs) = (Some(2), false);
        cluster.expire_after(0, 5_000);
        cluster.run(0, "k", Op::Delete);
        cluster.isolated = None;
        cluster.write_at(2, "k", Op::SetAdd { members: names("new", 1) });
        cluster.repairs = true;
        cluster.heal();
        cluster.each_owner_answers(&Op::SetLength, &Reply::Integer(members));
    }
}

#[test]
fn a_surviving_increment_is_found_behind_many_expired_ones() {
    let mut cluster = Cluster::new();
    // Each retried increment has a row of its own.
    let count = |cluster: &mut Cluster| {
        let retry = Request { attempt: Attempt::Retry, ..cluster.request("k", increment(), Consistency::default()) };
        cluster.call(0, retry, Terms::default()).0.result.unwrap();
    };
    (0..70).for_each(|_| count(&mut cluster));
    cluster.isolate(Some(2));
    cluster.expire_after(2, 500);
    cluster.wait(1);
    count(&mut cluster);
    cluster.heal();
    cluster.expire_after(0, 500);
    cluster.wait(1);
    cluster.each_owner_answers(&Op::Get, &Reply::Value(None));
}

#[test]
fn an_expired_increment_stays_gone_if_the_first_owner_to_collect_it_sets_the_key() {
    // A serial increment has no provenance, so only the number stores its TTL.
    for (serial, planted) in
        [(None, InjectedBug::None), (Some(true), InjectedBug::None), (Some(true), InjectedBug::ExpiredIncrementsKept)]
    {
        let mut cluster = Cluster::distant();
        for node in 0..3 {
            cluster.nodes[node] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[node].0) });
        }
        cluster.wait(2);
        cluster.run(0, "k", number_until(cluster.now.wall_ms + 2_000));
        let request = cluster.request("k", increment(), Consistency::default());
        cluster.call(0, request, Terms { serial, ..Terms::default() }).0.result.unwrap();
        cluster.wait(1);
        let first = (0..50_000).find_map(|_| {
            cluster.tick(20);
            (0..3).find(|node| cluster.key_rows(*node) == 0)
        });
        // The other owners get the new value instead of the result of the GC round.
        cluster.queue.clear();
        cluster.delay_us = 0;
        cluster.at_level(first.expect("an owner collects the key"), put("7"), Consistency::ONE).result.unwrap();
        let values = [0, 1, 2].map(|node| {
            cluster.isolate(Some(node));
            cluster.run(node, "k", Op::Get)
        });
        if planted == InjectedBug::None {
            assert_eq!(values, ["7"; 3].map(text));
        } else {
            assert!(values.contains(&text("8")), "{values:?}");
        }
    }
}
