//! Streams assign unique IDs in order, keep what a trim must keep, and cost the same after any traffic.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::Cluster;
use crate::data::attempt::Attempt;
use crate::data::consistency::Consistency;
use crate::data::list::End;
use crate::data::op::{DeadlineCondition, Op, Reply, Request, RequestError};
use crate::data::path::Path;
use crate::data::section::Section;
use crate::data::stream::{self, Entry, Head, Keep, NewId, Span, StreamError, StreamId, StreamOp, Trim};
use crate::data::terms::Terms;
use crate::node::event::{Event, Received};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::storage::Space;
use crate::wire::message::{Body, PeerMessage};

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

fn ids(all: RangeInclusive<u64>) -> Vec<StreamId> {
    all.map(id).collect()
}

fn fields() -> Vec<Bytes> {
    vec!["f".into(), "v".into()]
}

fn add(id: NewId, trim: Option<Trim>) -> StreamOp {
    StreamOp::Add { id, fields: fields(), if_exists: false, trim }
}

fn add_at(ms: u64) -> StreamOp {
    add(NewId::Exact(id(ms)), None)
}

fn import(all: RangeInclusive<u64>) -> StreamOp {
    StreamOp::Import { entries: all.map(|ms| Entry::new(id(ms), ms, &fields())).collect() }
}

fn trim(keep: Keep, is_approximate: bool) -> Trim {
    Trim { keep, is_approximate, limit: 0 }
}

fn serial() -> Terms {
    Terms { serial: Some(true), ..Terms::default() }
}

fn with_bug(planted: InjectedBug) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..3 {
        cluster.nodes[node] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[node].0) });
    }
    cluster.wait(5);
    cluster
}

fn attempt(cluster: &mut Cluster, node: usize, op: StreamOp, terms: &Terms) -> Result<Reply, RequestError> {
    cluster.run_with(node, "k", op.into(), terms.clone()).0.result
}

fn run(cluster: &mut Cluster, node: usize, op: StreamOp) -> Reply {
    cluster.run(node, "k", op.into())
}

fn id_in(reply: Reply) -> StreamId {
    let Reply::Value(Some(text)) = &reply else { panic!("{reply:?}") };
    StreamId::parse(text).unwrap()
}

fn ids_in(reply: &Reply) -> Vec<StreamId> {
    stream::entries_of(reply).unwrap().into_iter().map(|entry| entry.id).collect()
}

fn all(cluster: &mut Cluster, node: usize) -> Vec<StreamId> {
    ids_in(&run(cluster, node, StreamOp::Range(Span::ALL)))
}

#[test]
fn both_sides_of_a_partition_choose_different_ids() {
    for bug in [InjectedBug::None, InjectedBug::StreamIdsUntagged] {
        let cluster = &mut with_bug(bug);
        run(cluster, 0, add_at(1 << 50));
        cluster.isolate(Some(2));
        let [one, other] = [0, 2].map(|node| id_in(run(cluster, node, add(NewId::Auto, None))));
        assert_eq!(one != other, bug == InjectedBug::None);
        cluster.isolate(None);
        assert_eq!(all(cluster, 1), [id(1 << 50), one.min(other), one.max(other)]);
    }
}

#[test]
fn the_last_id_outlasts_its_entry() {
    let to_none = trim(Keep::MaxLen(0), false);
    for bug in [InjectedBug::None, InjectedBug::StreamHeadsUnwritten] {
        for removal in [StreamOp::Delete { ids: ids(2..=3) }, StreamOp::Trim(to_none), add(NewId::Auto, Some(to_none))]
        {
            let cluster = &mut with_bug(bug);
            run(cluster, 0, import(1..=2));
            run(cluster, 1, removal);
            let is_refused = attempt(cluster, 2, add_at(2), &Terms::default()) == Err(StreamError::IdTooSmall.into());
            assert_eq!(is_refused, bug == InjectedBug::None);
        }
    }
}

#[test]
fn a_range_waits_for_the_first_owner_and_so_has_no_gap() {
    for (bug, wanted) in [(InjectedBug::None, 1..=2), (InjectedBug::AnyOwnerReadsStreams, 2..=2)] {
        let cluster = &mut with_bug(bug);
        cluster.repairs = false;
        cluster.cut.extend([(0, 1), (0, 2)]);
        for ms in 1..=2 {
            let request = cluster.request("k", add_at(ms).into(), Consistency::ONE);
            cluster.call(0, request, Terms::default()).0.result.unwrap();
            cluster.cut.clear();
        }
        cluster.stalled = Some((0, cluster.now.mono_us + 300_000));
        assert_eq!(all(cluster, 1), ids(wanted));
    }
}

#[test]
fn a_trim_keeps_enough_entries_while_the_owners_differ() {
    for (bug, is_approximate, kept) in [
        (InjectedBug::None, false, 700..=700),
        (InjectedBug::None, true, 850..=850),
        (InjectedBug::EstimatedLengthsTrimmed, true, 0..=699),
    ] {
        let cluster = &mut with_bug(bug);
        run(cluster, 0, import(1..=2_000));
        cluster.isolate(Some(1));
        run(cluster, 1, StreamOp::Delete { ids: ids(801..=2_000) });
        run(cluster, 0, import(2_001..=2_050));
        cluster.repairs = false;
        cluster.isolate(Some(2));
        run(cluster, 0, StreamOp::Trim(trim(Keep::MaxLen(700), is_approximate)));
        let length = all(cluster, 0).len();
        assert!(kept.contains(&length), "{length} with {bug:?}, {is_approximate}");
    }
}

#[test]
fn ranges_trims_and_the_head_follow_redis() {
    for terms in [Terms::default(), serial()] {
        let cluster = &mut Cluster::new();
        let mut run = |op| attempt(cluster, 1, op, &terms).unwrap();
        run(import(1..=450));
        for (low, high, from, count, wanted) in [
            (3, 5, End::Left, 9, ids(3..=5)),
            (3, 999, End::Left, 2, ids(3..=4)),
            (3, 5, End::Right, 2, vec![id(5), id(4)]),
            (5, 3, End::Left, 9, Vec::new()),
            (451, 999, End::Right, 9, Vec::new()),
        ] {
            let span = Span { low: id(low), high: id(high), from, count };
            assert_eq!(ids_in(&run(StreamOp::Range(span))), wanted);
            assert_eq!(ids_in(&run(StreamOp::Page(span))), wanted);
        }
        for (trim, removed) in [
            (trim(Keep::MaxLen(351), true), 0),
            (Trim { limit: 150, ..trim(Keep::MaxLen(10), true) }, 100),
            (trim(Keep::MinId(id(250)), true), 100),
            (trim(Keep::MinId(id(250)), false), 49),
            (trim(Keep::MaxLen(3), false), 198),
        ] {
            assert_eq!(run(StreamOp::Trim(trim)), Reply::Integer(removed), "{trim:?}");
        }
        assert_eq!(run(StreamOp::Delete { ids: vec![id(450), id(450), id(7)] }), Reply::Integer(1));
        run(StreamOp::SetId { last_id: id(500), entries_added: Some(9), max_deleted_id: None });
        let last_id = id_in(run(add(NewId::InMs(500), Some(trim(Keep::MaxLen(2), false)))));
        let Reply::StreamInfo(Some(info)) = run(StreamOp::Info) else { panic!("the stream exists") };
        assert_eq!(info.head, Head { last_id, entries_added: 10, max_deleted_id: id(450) });
        assert_eq!((last_id.seq, info.length, info.first.unwrap().id), (1, 2, id(449)));
    }
}

#[test]
fn concurrent_clients_get_distinct_ids_and_leave_the_newest_entries() {
    let cluster = &mut Cluster { delay_us: 3_000, ..Cluster::of(&["a", "b", "c", "d"], 1) };
    let tickets = Vec::from_iter((0..40).map(|number| {
        let op = add(NewId::Auto, Some(trim(Keep::MaxLen(10), false)));
        let request = cluster.request("k", op.into(), Consistency::default());
        cluster.submit(number % 4, request, Terms::default())
    }));
    let mut added = Vec::from_iter(tickets.into_iter().map(|ticket| id_in(cluster.answer(ticket).0.result.unwrap())));
    added.sort_unstable();
    added.dedup();
    assert_eq!(all(cluster, 3), added[30..]);
}

#[test]
fn an_addition_that_is_forwarded_again_keeps_its_id() {
    for new in [NewId::Auto, NewId::Exact(id(2))] {
        let cluster = &mut Cluster::of(&["z"; 4], 1);
        run(cluster, 3, add_at(1));
        cluster.cut.insert((0, 3));
        let added = id_in(run(cluster, 3, add(new, None)));
        assert_eq!(all(cluster, 3), [id(1), added]);
    }
}

#[test]
fn a_stream_expires_with_its_head_and_leaves_no_index() {
    let cluster = &mut Cluster::new();
    run(cluster, 0, import(1..=300));
    let at_ms = Some(cluster.now.wall_ms + 500);
    cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    run(cluster, 1, StreamOp::Trim(trim(Keep::MaxLen(0), false)));
    assert_eq!(cluster.run_with(1, "k", Op::HashAll, Terms::default()).0.result, Err(RequestError::WrongType));
    run(cluster, 1, add_at(301));
    cluster.wait(1);
    run(cluster, 2, add_at(1));
    assert_eq!(cluster.run(2, "k", Op::Deadline), Reply::Deadline(Some(None)));
    assert_eq!(all(cluster, 1), [id(1)]);
    cluster.run(0, "k", Op::Delete);
    assert_eq!(cluster.stored(0, Space::Meta, b'z').0, 0);
}

#[test]
fn a_capped_stream_costs_the_same_after_any_traffic() {
    for is_approximate in [false, true] {
        let [fresh, worn] = [1_000, 5_000].map(|added| {
            let (cluster, cap) = (&mut Cluster::new(), trim(Keep::MaxLen(1_000), is_approximate));
            run(cluster, 0, import(1..=added));
            run(cluster, 0, StreamOp::Trim(cap));
            (0..200).for_each(|_| cluster.tick(1_000));
            cluster.take_reads();
            cluster.take_index_tombstones();
            (0..100).for_each(|_| drop(run(cluster, 0, add(NewId::Auto, Some(cap)))));
            assert_eq!(run(cluster, 0, StreamOp::Length), Reply::Integer(1_000));
            cluster.take_reads() + cluster.take_index_tombstones()
        });
        assert!(fresh < 100 * 100 && worn <= fresh + 500, "{fresh}, {worn}");
    }
}

#[test]
fn pages_of_large_entries_cover_the_stream() {
    let (cluster, large) = (&mut Cluster::new(), [Bytes::from("f"), Bytes::from(vec![7; 400_000])]);
    run(cluster, 0, StreamOp::Import { entries: (1..=5).map(|ms| Entry::new(id(ms), ms, &large)).collect() });
    let (mut rest, mut pages) = (Some(Span::ALL), Vec::new());
    while let Some(span) = rest {
        let reply = run(cluster, 1, StreamOp::Page(span));
        pages.push(ids_in(&reply));
        rest = span.rest(&reply);
    }
    assert_eq!(pages, [ids(1..=2), ids(3..=4), ids(5..=5)]);
}

/// Runs `op` at an isolated node 0, brings the row at `path` to node 1 by read repair, and returns the retry.
fn repair_first_attempt(cluster: &mut Cluster, op: StreamOp, path: &Path) -> Request {
    cluster.isolate(Some(0));
    let first = cluster.request("k", op.into(), Consistency::ONE);
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    let key = first.key.clone();
    let rows = cluster.with_replica(0, |replica, overlay| replica.rows_at(overlay, &key, [path]).unwrap());
    let body = Body::Repair { ticket: None, key, rows, entries: Vec::new(), note: None, sync: false };
    let message = PeerMessage { partition: cluster.view.partition_of(b"k"), body }.into();
    let (from, epoch) = (cluster.nodes[2].0, cluster.nodes[2].1.epoch());
    cluster.deliver(1, Event::Peer(Received { from, epoch, arrived_us: 0, message }));
    Request { attempt: Attempt::Retry, consistency: Consistency::default(), ..first }
}

#[test]
fn a_retry_keeps_the_explicit_id_of_its_repaired_entry_behind_a_later_one() {
    for new in [NewId::Exact(id(10)), NewId::InMs(10)] {
        for (most, kept) in [(None, 1..=11), (Some(3), 9..=11), (Some(1), 10..=11)] {
            let cluster = &mut Cluster { remember: true, ..Cluster::new() };
            let op = add(new, most.map(|most| trim(Keep::MaxLen(most), false)));
            run(cluster, 0, import(1..=9));
            let retry = repair_first_attempt(cluster, op.clone(), &Section::ENTRIES.path(&id(10).to_bytes()));
            run(cluster, 1, add_at(11));
            assert_eq!(id_in(cluster.call(1, retry, Terms::default()).0.result.unwrap()), id(10));
            assert_eq!(attempt(cluster, 1, op, &Terms::default()), Err(StreamError::IdTooSmall.into()));
            cluster.heal();
            assert_eq!(all(cluster, 0), ids(kept));
            let head = run(cluster, 0, StreamOp::Head);
            assert_eq!(head, Reply::StreamHead(Some(Head { last_id: id(11), entries_added: 11, ..Head::default() })));
        }
    }
}

#[test]
fn a_retry_builds_on_the_repaired_rows_of_the_attempt_that_it_supersedes() {
    let last_id = StreamId { ms: 9, seq: 1 };
    for (most, path, kept) in [
        (2, Section::ENTRIES.path(&last_id.to_bytes()), vec![id(9), last_id]),
        (0, Section::HEAD.path(&[]), Vec::new()),
    ] {
        let (cluster, cap) = (&mut Cluster { remember: true, ..Cluster::new() }, trim(Keep::MaxLen(most), false));
        run(cluster, 0, import(1..=9));
        run(cluster, 0, StreamOp::Trim(cap));
        let retry = repair_first_attempt(cluster, add(NewId::InMs(9), Some(cap)), &path);
        assert_eq!(id_in(cluster.call(1, retry, Terms::default()).0.result.unwrap()), last_id);
        cluster.heal();
        assert_eq!(all(cluster, 0), kept);
        let head = run(cluster, 0, StreamOp::Head);
        assert_eq!(head, Reply::StreamHead(Some(Head { last_id, entries_added: 10, ..Head::default() })));
    }
}

#[test]
fn a_removal_that_has_run_twice_does_not_outlast_a_deletion() {
    for removal in [StreamOp::Delete { ids: ids(1..=1) }, StreamOp::Trim(trim(Keep::MaxLen(0), false))] {
        let cluster = &mut Cluster::of(&["z"; 4], 1);
        run(cluster, 3, import(1..=2));
        cluster.run_twice(removal.into()).result.unwrap();
        cluster.isolate(Some(0));
        assert_eq!(cluster.run(1, "k", Op::Delete), Reply::Bool(true));
        cluster.heal();
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
    }
}

#[test]
fn a_removal_that_is_concurrent_with_a_deletion_brings_back_no_entry() {
    for removal in [StreamOp::Delete { ids: ids(1..=1) }, StreamOp::Trim(trim(Keep::MaxLen(0), false))] {
        let cluster = &mut Cluster::new();
        run(cluster, 0, import(1..=2));
        cluster.isolate(Some(1));
        run(cluster, 1, removal);
        assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(true));
        cluster.heal();
        assert!(all(cluster, 0).is_empty());
        cluster.run(0, "k", Op::Delete);
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
    }
}
