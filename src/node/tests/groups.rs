//! Consumer groups deliver each entry once while the owners agree, and at least once otherwise.

use std::ops::RangeInclusive;

use super::Cluster;
use super::serial::serial;
use crate::data::clock::Hlc;
use crate::data::consistency::Consistency;
use crate::data::id::Incarnation;
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::{DeadlineCondition, Key, Op, RequestError};
use crate::data::row::{Generation, Put, Row};
use crate::data::section::Section;
use crate::data::stream::{Entry, NewId, StreamError, StreamId, StreamOp};
use crate::data::stream_group::{Claim, GroupAction as Action, GroupOp, GroupReply as Answer};
use crate::data::terms::Terms;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::group::rows::Group;
use crate::storage::{MemoryStore, Space, Storage};
use crate::wire::codec;
use crate::wire::message::Scope;

const CREATE: Action = Action::Create { start: None, entries_read: None, makes_stream: true };

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

fn op(action: Action) -> Op {
    GroupOp { group: "g".into(), action }.into()
}

fn read(count: u64) -> Action {
    Action::Read { consumer: "ada".into(), count, no_ack: false }
}

fn set_id(ms: u64) -> Action {
    Action::SetId { start: Some(id(ms)), entries_read: None }
}

fn auto_claim(count: u64) -> Action {
    Action::AutoClaim { claim: Claim { consumer: "bob".into(), ..Claim::default() }, from: StreamId::MIN, count }
}

fn add(cluster: &mut Cluster, node: usize, ms: u64) {
    let (id, fields) = (NewId::Exact(id(ms)), vec!["f".into(), "v".into()]);
    cluster.run(node, "k", StreamOp::Add { id, fields, if_exists: false, trim: None }.into());
}

fn fill(cluster: &mut Cluster, all: RangeInclusive<u64>) {
    let entries = Vec::from_iter(all.map(|ms| Entry::new(id(ms), ms, &["f".into(), "v".into()])));
    for page in entries.chunks(1_000) {
        cluster.run(0, "k", StreamOp::Import { entries: page.to_vec() }.into());
    }
}

fn run(cluster: &mut Cluster, node: usize, action: Action) -> Answer {
    Answer::of(&cluster.run(node, "k", op(action))).unwrap()
}

fn delivered(answer: Answer) -> Vec<u64> {
    let Answer::Delivered { entries, .. } = &answer else { panic!("{answer:?}") };
    entries.iter().map(|entry| entry.id.ms).collect()
}

fn drain(cluster: &mut Cluster, node: usize) -> Vec<u64> {
    delivered(run(cluster, node, read(u64::MAX)))
}

/// Returns the pending entries with their numbers of deliveries.
fn pending(cluster: &mut Cluster, node: usize) -> Vec<(u64, u64)> {
    let all =
        Action::Pending { from: StreamId::MIN, to: StreamId::MAX, count: u64::MAX, consumer: None, min_idle_ms: 0 };
    let Answer::Pending { pending, .. } = run(cluster, node, all) else { panic!("no group") };
    pending.iter().map(|it| (it.id.ms, it.deliveries)).collect()
}

fn with_group(mut cluster: Cluster) -> Cluster {
    assert_eq!(run(&mut cluster, 0, CREATE), Answer::Count(1));
    cluster
}

/// Adds an entry that node 1 gets only after `repairs` is set again.
fn add_past_node_1(cluster: &mut Cluster, ms: u64) {
    cluster.repairs = false;
    cluster.isolate(Some(1));
    add(cluster, 0, ms);
    cluster.isolate(None);
}

#[test]
fn the_operations_follow_redis_also_when_they_are_serial() {
    for terms in [Terms::default(), serial()] {
        let cluster = &mut Cluster::new();
        let run = |cluster: &mut Cluster, action| {
            Answer::of(&cluster.run_with(1, "k", op(action), terms.clone()).0.result.unwrap()).unwrap()
        };
        assert_eq!(run(cluster, read(1)), Answer::NoStream);
        add(cluster, 0, 1);
        assert_eq!(run(cluster, read(1)), Answer::NoGroup);
        assert_eq!([run(cluster, CREATE), run(cluster, CREATE)], [1, 0].map(Answer::Count));
        fill(cluster, 2..=6);
        assert_eq!(delivered(run(cluster, read(4))), [2, 3, 4, 5]);
        let Answer::Groups(groups) = run(cluster, Action::Groups) else { panic!("no stream") };
        assert_eq!((groups[0].consumers, groups[0].pending, groups[0].lag), (1, 4, Some(1)));
        assert_eq!(run(cluster, Action::Ack { ids: vec![id(2), id(2), id(6)] }), Answer::Count(1));
        cluster.run(0, "k", StreamOp::Delete { ids: vec![id(3)] }.into());
        assert_eq!(delivered(run(cluster, Action::Reread { consumer: "ada".into(), after: id(0), count: 2 })), [3, 4]);
        let Answer::Delivered { entries, deleted, next, .. } = run(cluster, auto_claim(2)) else { panic!("no group") };
        assert_eq!((entries.len(), deleted, next), (1, vec![id(3)], id(5)));
        assert_eq!(pending(cluster, 2), [(4, 3), (5, 1)]);
        run(cluster, set_id(1));
        assert_eq!(delivered(run(cluster, read(2))), [2, 4]);
        assert_eq!(pending(cluster, 2), [(2, 1), (4, 1), (5, 1)]);
        assert_eq!([run(cluster, Action::Destroy), run(cluster, Action::Destroy)], [Answer::Count(1), Answer::NoGroup]);
    }
}

#[test]
fn an_entry_that_arrives_behind_the_cursor_is_delivered() {
    for planted in [InjectedBug::None, InjectedBug::GroupCursorIsId, InjectedBug::GroupCursorClosesGaps] {
        let cluster = &mut with_group(Cluster::new().with_bug_everywhere(planted));
        add(cluster, 0, 1);
        add_past_node_1(cluster, 2);
        add(cluster, 0, 3);
        cluster.isolate(Some(1));
        assert_eq!(drain(cluster, 1), [1, 3]);
        cluster.repairs = true;
        cluster.isolate(None);
        cluster.wait(3);
        assert_eq!(drain(cluster, 0) == [2], planted == InjectedBug::None, "{planted:?}");
    }
}

#[test]
fn the_cursors_of_two_sides_unite_with_and_without_repair() {
    for repairs in [true, false] {
        let cluster = &mut Cluster { repairs, ..with_group(Cluster::new()) };
        cluster.isolate(Some(1));
        for (node, ms) in [(1, 1), (1, 3), (1, 5), (1, 6), (0, 2), (0, 4), (0, 6)] {
            add(cluster, node, ms);
        }
        assert_eq!([delivered(run(cluster, 1, read(1))), delivered(run(cluster, 0, read(2)))], [vec![1], vec![2, 4]]);
        cluster.isolate(Some(2));
        assert!(
            matches!(run(cluster, 0, Action::Export), Answer::Position { start, .. } if start.successor() == Some(id(3)))
        );
        assert_eq!(Vec::from_iter((0..6).flat_map(|_| delivered(run(cluster, 0, read(1))))), [3, 5, 6, 6]);
    }
}

#[test]
fn a_second_creation_skips_no_entry_that_the_first_must_deliver() {
    let cluster = &mut Cluster::new();
    cluster.isolate(Some(1));
    assert_eq!(run(cluster, 0, CREATE), Answer::Count(1));
    add(cluster, 1, 1);
    assert_eq!(run(cluster, 1, CREATE), Answer::Count(1));
    cluster.isolate(None);
    cluster.wait(3);
    assert_eq!(drain(cluster, 0), [1]);
    assert!(drain(cluster, 0).is_empty());
}

#[test]
fn an_id_of_two_entries_stays_pending_until_both_deliveries_are_acknowledged() {
    let cluster = &mut with_group(Cluster::new());
    cluster.isolate(Some(1));
    (0..2).for_each(|node| add(cluster, node, 1));
    cluster.isolate(None);
    cluster.wait(3);
    for _ in 0..2 {
        assert_eq!(delivered(run(cluster, 0, read(1))), [1]);
    }
    for left in [1, 0] {
        assert_eq!(run(cluster, 0, Action::Ack { ids: vec![id(1)] }), Answer::Count(1));
        assert_eq!(pending(cluster, 0).len(), left);
    }
}

#[test]
fn a_serial_entry_is_delivered_although_a_restored_cursor_has_passed_its_position() {
    let (cluster, mut group) = (&mut Cluster::new(), Group { placed: 1, ..Group::default() });
    add(cluster, 0, 1);
    group.cursor.dots.insert_upto(Incarnation::SERIAL, 50);
    let now = cluster.now;
    cluster.with_replica(0, |replica, overlay| {
        let written = replica.build_and_apply(overlay, now, &Key::new("k"), None, false, Hlc(0), |mint| {
            let put =
                Some(Put::Field { stamp: mint.stamp, life: Generation(0), payload: codec::encode_revised(&group) });
            let effects = vec![Effect { path: Section::GROUPS.path(b"g"), removes: Vec::new(), put }];
            vec![Mutation { dot: mint.dot(), effects }]
        });
        written.unwrap();
        replica.finish(overlay);
    });
    cluster.wait(3);
    assert_eq!(drain(cluster, 0), [1]);
    let add =
        StreamOp::Add { id: NewId::Exact(id(2)), fields: vec!["f".into(), "v".into()], if_exists: false, trim: None };
    cluster.run_with(0, "k", add.into(), serial()).0.result.unwrap();
    assert_eq!(drain(cluster, 0), [2]);
}

#[test]
fn a_claim_keeps_a_pending_entry_that_its_owner_merely_lacks() {
    let cluster = &mut with_group(Cluster::new());
    add_past_node_1(cluster, 1);
    assert_eq!(drain(cluster, 0), [1]);
    cluster.isolate(Some(1));
    assert!(delivered(run(cluster, 1, auto_claim(9))).is_empty());
    assert_eq!(pending(cluster, 1), [(1, 1)]);
}

#[test]
fn concurrent_consumers_get_each_entry_once() {
    let cluster = &mut with_group(Cluster { delay_us: 3_000, ..Cluster::of(&["a", "b", "c", "d"], 1) });
    fill(cluster, 1..=60);
    let tickets = Vec::from_iter((0..40).map(|number| {
        let request = cluster.request("k", op(read(2)), Consistency::default());
        cluster.submit(number % 4, request, Terms::default())
    }));
    let replies = tickets.into_iter().map(|ticket| cluster.answer(ticket).0.result.unwrap());
    let mut all = Vec::from_iter(replies.flat_map(|reply| delivered(Answer::of(&reply).unwrap())));
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(1..=60_u64));
}

#[test]
fn a_delivery_that_is_forwarded_again_keeps_its_reply() {
    let cluster = &mut with_group(Cluster::of(&["z"; 4], 1));
    (1..=2).for_each(|ms| add(cluster, 3, ms));
    cluster.cut.insert((0, 3));
    assert_eq!(delivered(run(cluster, 3, read(1))), [1]);
    assert_eq!(drain(cluster, 1), [2]);
}

#[test]
fn a_delivery_costs_the_same_at_any_length_and_an_empty_poll_writes_nothing() {
    let [short, long] = [10, 3_000].map(|length| {
        let cluster = &mut with_group(Cluster::new());
        fill(cluster, 1..=length);
        run(cluster, 0, read(length / 2));
        run(cluster, 0, read(1));
        let request = cluster.request("k", op(read(1)), Consistency::default());
        cluster.take_reads();
        cluster.call(0, request, Terms::default()).0.result.unwrap();
        let cost = cluster.take_reads();
        drain(cluster, 0);
        assert!(cluster.run_with(0, "k", op(read(1)), Terms::default()).0.receipt.unchanged);
        cluster.run(0, "k", Op::Delete);
        assert_eq!(cluster.stored(0, Space::Meta, b'z').0, 0);
        cost
    });
    assert!(long <= short + 10, "{short}, {long}");
}

#[test]
fn the_index_follows_consumers_that_are_added_rewritten_and_removed() {
    let cluster = &mut with_group(Cluster::new());
    fill(cluster, 1..=6);
    let entries = |cluster: &mut Cluster| cluster.stored(0, Space::Meta, b'z').0;
    let counts = ["a", "c", "b", "b", "a"].map(|name| {
        run(cluster, 0, Action::Read { consumer: name.into(), count: 1, no_ack: true });
        entries(cluster)
    });
    assert_eq!(counts.map(|count| count - counts[0]), [0, 1, 2, 2, 2]);
    run(cluster, 0, Action::DeleteConsumer { consumer: "b".into(), from: StreamId::MIN });
    assert_eq!(entries(cluster), counts[1]);
    assert_eq!(drain(cluster, 1), [6]);
}

#[test]
fn long_work_takes_several_requests() {
    let cluster = &mut with_group(Cluster::new());
    fill(cluster, 1..=35_500);
    // Returns the counts of the partial answers, and the last answer.
    let finish = |cluster: &mut Cluster, mut action| {
        let mut counts = Vec::new();
        loop {
            match run(cluster, 0, action) {
                Answer::Partial { count, rest } => {
                    counts.push(count);
                    action = rest.action;
                }
                last => return (counts, last),
            }
        }
    };
    let delete = Action::DeleteConsumer { consumer: "ada".into(), from: StreamId::MIN };
    for (removal, partial, last) in [(delete, [1_024; 2], 452), (Action::Destroy, [0; 2], 1)] {
        run(cluster, 0, set_id(33_000));
        let (earlier, entries) = finish(cluster, read(u64::MAX));
        assert!(!earlier.is_empty(), "one request sufficed");
        assert_eq!(delivered(entries), Vec::from_iter(33_001..=35_500_u64));
        assert_eq!(finish(cluster, removal), (partial.to_vec(), Answer::Count(last)));
    }
    assert_eq!(cluster.key_rows(0), 35_501);
}

#[test]
fn a_group_continues_after_a_full_sync_or_a_snapshot() {
    for has_worker in [false, true] {
        let cluster = &mut with_group(Cluster { compares_ids: true, ..Cluster::new() });
        fill(cluster, 1..=4);
        run(cluster, 0, read(2));
        cluster.wait(30);
        cluster.worker = has_worker.then(|| (MemoryStore::new().staging(), 100_000));
        cluster.wipe(2);
        cluster.wait(60);
        cluster.isolate(Some(2));
        assert_eq!(drain(cluster, 2), [3, 4]);
    }
}

#[test]
fn a_cursor_forgets_the_writers_whose_entries_are_gone() {
    let cluster = &mut with_group(Cluster::new());
    for ms in 1..=20 {
        cluster.with_replica(0, |replica, _| replica.reincarnate(Incarnation(ms)));
        add(cluster, 0, ms);
        assert_eq!(drain(cluster, 0), [ms]);
        cluster.run(0, "k", StreamOp::Delete { ids: vec![id(ms.max(2))] }.into());
    }
    let scope = Scope::Fields(vec![Section::GROUPS.field(b"g")]);
    let rows = cluster.with_replica(0, |replica, overlay| replica.read(overlay, &Key::new("k"), &scope).unwrap());
    let Some((_, Row::Field(values))) = rows.last() else { panic!("{rows:?}") };
    assert!(Group::of(values.iter()).unwrap().cursor.dots.intervals().count() <= 8);
}

#[test]
fn a_group_expires_with_its_stream() {
    let cluster = &mut with_group(Cluster::new());
    fill(cluster, 1..=30);
    let at_ms = Some(cluster.now.wall_ms + 500);
    cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    run(cluster, 1, read(1));
    cluster.wait(1);
    assert_eq!(run(cluster, 1, read(1)), Answer::NoStream);
    add(cluster, 0, 7);
    run(cluster, 1, Action::Create { start: Some(id(0)), entries_read: None, makes_stream: false });
    assert_eq!(delivered(run(cluster, 1, read(1))), [7]);
    assert_eq!(pending(cluster, 1), [(7, 1)]);
}

#[test]
fn entries_that_were_passed_as_expired_are_delivered_if_a_concurrent_persist_wins() {
    let expire = |at_ms| Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
    for persists in [true, false] {
        let cluster = &mut Cluster::new();
        fill(cluster, 1..=30);
        let at_ms = cluster.now.wall_ms + 8_000;
        cluster.run(0, "k", expire(Some(at_ms)));
        cluster.isolate(Some(1));
        if persists {
            cluster.run(1, "k", expire(None));
        }
        cluster.wait(6);
        add(cluster, 0, 31);
        run(cluster, 0, Action::Create { start: Some(id(0)), entries_read: None, makes_stream: false });
        assert_eq!(drain(cluster, 0), [31]);
        cluster.heal();
        let all = Vec::from_iter((0..3).flat_map(|node| delivered(run(cluster, node, read(20)))));
        assert_eq!(all, if persists { Vec::from_iter(1..=30_u64) } else { Vec::new() });
    }
}

#[test]
fn a_long_name_and_another_type_are_refused() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", super::put("v"));
    let long = Action::CreateConsumer { consumer: vec![0_u8; 1_025].into() };
    for (action, error) in
        [(CREATE, RequestError::WrongType), (read(1), RequestError::WrongType), (long, StreamError::NameTooLong.into())]
    {
        assert_eq!(cluster.run_with(0, "k", op(action), Terms::default()).0.result, Err(error));
    }
}
