//! Flushes, and the modes of key scans.

use std::sync::Arc;

use super::{Cluster, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::flush::{Cutoff, FlushOp, KeyPart};
use crate::data::id::{Incarnation, Namespace, NodeId, Partition};
use crate::data::op::{
    Condition, DeadlineCondition, Op, Reply, RequestError, ScanMode, ScanPage, ScanRequest, SetExpiry,
};
use crate::data::terms::Terms;
use crate::node::effects::{Effects, Outgoing};
use crate::node::event::{Event, News};
use crate::node::flush::barrier::Databases;
use crate::node::flush::{FlushMode, FlushOrder};
use crate::node::io::{ShardOptions, Traffic};
use crate::node::replica::Overlay;
use crate::node::shard::Shard;
use crate::ring::record::{Change, Phase, Record};
use crate::ring::view::View;
use crate::storage::{Space, Storage};
use crate::wire::flush::{FlushRecord, PauseRequest};
use crate::wire::joined::Joined;
use crate::wire::page_reply::PageReply;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};

fn scan(cluster: &mut Cluster, mode: ScanMode, owners_min: u8) -> ScanPage {
    ask_owners(cluster, mode, owners_min).into_keys().unwrap()
}

fn ask_owners(cluster: &mut Cluster, mode: ScanMode, owners_min: u8) -> PageReply {
    let scan = ScanRequest { limit: 1, timeout_us: 1_000_000, ..ScanRequest::new(Partition(0)) };
    cluster.deliver(0, Event::Scan { ticket: 0, scan: ScanRequest { mode, owners_min, ..scan } });
    while cluster.pages.is_empty() {
        cluster.tick(10);
    }
    cluster.pages.pop().unwrap()
}

fn cutoff(cluster: &mut Cluster) -> Cutoff {
    ask_owners(cluster, ScanMode::Cutoff, 2).into_cutoff().unwrap()
}

fn flush(cluster: &mut Cluster, key: &str, cutoff: &Cutoff) {
    for part in [KeyPart::Members, KeyPart::Fields, KeyPart::Rest] {
        cluster.run(0, key, FlushOp { cutoff: cutoff.clone(), part, from: 0, limit: 10 }.into());
    }
}

/// Sends `FLUSHALL ASYNC` to the first node, and waits for the reply.
fn flush_async(cluster: &mut Cluster) {
    let id = cluster.events;
    submit(cluster, pause(id));
    await_reply(cluster);
    let order = run_order(cluster, id);
    submit(cluster, order);
    await_reply(cluster);
}

fn pause(id: u64) -> FlushOrder {
    FlushOrder::Pause { id, request: PauseRequest { namespace: None, timeout_us: 1_000_000 } }
}

fn run_order(cluster: &mut Cluster, id: u64) -> FlushOrder {
    let record = FlushRecord {
        namespace: None,
        consistency: Consistency::default(),
        timeout_us: 1_000_000,
        cutoff: cutoff(cluster),
    };
    FlushOrder::Run { id, mode: FlushMode::Async, records: vec![(Partition(0), record)] }
}

fn submit(cluster: &mut Cluster, order: FlushOrder) {
    cluster.deliver(0, Event::Flush { ticket: 0, order: Arc::new(order) });
}

/// Gives the first node an order, or runs its deadlines. Returns the error that a flush gets.
fn error_of(cluster: &mut Cluster, order: Option<FlushOrder>) -> RequestError {
    let (_, shard, store) = &mut cluster.nodes[0];
    let (overlay, out) = (&mut Overlay::new(store as &dyn Storage), &mut Effects::new(shard.epoch()));
    match order.map(Arc::new) {
        Some(order) => shard.handle_event(cluster.now, Event::Flush { ticket: 0, order }, overlay, out).unwrap(),
        None => shard.handle_deadlines(cluster.now, overlay, out).unwrap(),
    }
    out.pages.remove(0).1.unwrap_err()
}

fn await_reply(cluster: &mut Cluster) {
    for _ in 0..1_000 {
        if cluster.pages.pop().is_some() {
            return;
        }
        cluster.tick(5);
    }
    panic!("the flush has not replied");
}

fn restart(cluster: &mut Cluster, node: usize, options: ShardOptions) {
    let (id, shard, store) = &mut cluster.nodes[node];
    let (view, mut overlay) = (Arc::new(cluster.view.clone()), Overlay::new(store as &dyn Storage));
    *shard = Shard::start(options, view, Incarnation(id.0 ^ cluster.events), cluster.now, &mut overlay).unwrap();
    store.commit(&overlay.into_batch(), false).unwrap();
}

fn has_stored_keys(cluster: &mut Cluster) -> bool {
    !scan(cluster, ScanMode::Stored, 2).keys.is_empty()
}

fn stored_flushes(cluster: &Cluster) -> [usize; 3] {
    [0, 1, 2].map(|node| cluster.stored(node, Space::Meta, b'X').0)
}

fn add(member: &'static str) -> Op {
    Op::SetAdd { members: vec![member.into()] }
}

fn increment() -> Op {
    Op::Increment { by: Decimal::parse(b"1").unwrap(), integer: true }
}

fn expire(cluster: &mut Cluster, node: usize, after_ms: u64) {
    let at_ms = Some(cluster.now.wall_ms + after_ms);
    cluster.run(node, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
}

#[test]
fn a_command_after_an_early_reply_finds_an_empty_key_at_every_node() {
    let if_absent = Op::Set { value: "new".into(), expiry: SetExpiry::Never, condition: Condition::Absent, old: false };
    for (old, new, read, expected) in [
        (add("old"), add("new"), Op::SetMembers, Reply::Members(vec!["new".into()])),
        (increment(), increment(), Op::Get, text("1")),
        (put("old"), Op::Append { value: "new".into() }, Op::Get, text("new")),
        (put("old"), if_absent, Op::Get, text("new")),
        (add("old"), increment(), Op::Get, text("1")),
        (put("old"), Op::Get, Op::Get, Reply::Value(None)),
    ] {
        for node in 0..4 {
            let mut cluster = Cluster::of(&["z"; 4], 1);
            let on_empty_key = cluster.run(node, "other", new.clone());
            cluster.run(node, "k", old.clone());
            expire(&mut cluster, node, 2_000);
            flush_async(&mut cluster);
            assert!(has_stored_keys(&mut cluster) && scan(&mut cluster, ScanMode::Full, 2).keys.is_empty());
            assert_eq!(cluster.run(node, "k", new.clone()), on_empty_key, "{new:?} at {node}");
            cluster.wait(3);
            assert_eq!((cluster.run(1, "k", read.clone()), stored_flushes(&cluster)), (expected.clone(), [0; 3]));
        }
    }
}

#[test]
fn a_write_that_overlaps_a_flush_runs_wholly_before_or_after_it() {
    for (write, node) in [increment(), Op::Append { value: "1".into() }].iter().flat_map(|op| [(op, 0), (op, 2)]) {
        let mut cluster = Cluster::distant();
        let start = |cluster: &mut Cluster| {
            let request = cluster.request("k", write.clone(), Consistency::default());
            cluster.submit(node, request, Terms::default())
        };
        cluster.run(node, "k", write.clone());
        let early = [(); 3].map(|()| start(&mut cluster));
        submit(&mut cluster, pause(1));
        await_reply(&mut cluster);
        assert!(early.iter().all(|ticket| cluster.answers.contains_key(ticket)));
        let order = run_order(&mut cluster, 1);
        let late = start(&mut cluster);
        submit(&mut cluster, order);
        assert_eq!(cluster.answer(late).0.result, Ok(Reply::Integer(1)), "{write:?} at {node}");
        cluster.wait(5);
        assert_eq!(cluster.run(1, "k", Op::Get), text("1"));
    }
}

#[test]
fn a_pause_waits_for_light_reads_and_writes() {
    for (op, is_cut) in [Op::Get, put("v")].into_iter().flat_map(|op| [(op.clone(), false), (op, true)]) {
        let mut cluster = Cluster::new().with_rivals(&[2]);
        let all = Consistency { read: Level::All, write: Level::All, ..Consistency::default() };
        let request = cluster.request("k", op, all);
        cluster.cut.extend(is_cut.then_some((2, 1)));
        let ticket = cluster.submit(2, request, Terms::default());
        submit(&mut cluster, pause(1));
        assert_eq!([cluster.answers.contains_key(&ticket), !cluster.pages.is_empty()], [!is_cut; 2]);
    }
}

#[test]
fn a_flush_fails_rather_than_split_a_compound_command() {
    let mut cluster = Cluster::new();
    let (barrier, databases) = (cluster.nodes[1].1.flush_barrier().clone(), Databases::of([Namespace(0)]));
    let command = barrier.enter(databases).unwrap();
    submit(&mut cluster, pause(1));
    assert!(barrier.enter(databases).is_none());
    assert_eq!(cluster.run(1, "k", increment()), Reply::Integer(1), "the running command continues");
    cluster.now.mono_us += 500_000;
    assert!(
        matches!(error_of(&mut cluster, None), RequestError::Overloaded(cause) if cause.to_string().contains("still running"))
    );
    submit(&mut cluster, FlushOrder::Cancel { id: 1 });
    await_reply(&mut cluster);
    assert!(barrier.enter(databases).is_some());

    submit(&mut cluster, pause(2));
    assert!(cluster.pages.is_empty());
    drop(command);
    await_reply(&mut cluster);
}

#[test]
fn a_pause_ends_by_itself_and_its_flush_then_fails() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", put("old"));
    submit(&mut cluster, pause(1));
    await_reply(&mut cluster);
    let order = run_order(&mut cluster, 1);
    cluster.wait(4);
    assert_eq!([0, 1].map(|node| cluster.run(node, "k", Op::Get)), ["old"; 2].map(text));
    assert!(matches!(error_of(&mut cluster, Some(order)), RequestError::Timeout { .. }));
}

#[test]
fn one_flush_too_many_is_refused_before_it_removes_anything() {
    let mut cluster = Cluster::new();
    (0..32).for_each(|id| submit(&mut cluster, pause(id)));
    assert!(matches!(error_of(&mut cluster, Some(pause(32))), RequestError::Overloaded(_)));
}

#[test]
fn a_node_with_an_empty_store_applies_a_running_flush_to_its_first_command() {
    for node in [2, 3] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(0, "k", put("10"));
        flush_async(&mut cluster);
        let first = View::of_record(&Record::first((*cluster.view.layout).clone())).all_up();
        let current = std::mem::replace(&mut cluster.view, first);
        cluster.wipe(node);
        cluster.view = current.clone();
        let id = cluster.nodes[node].0;
        cluster.deliver(0, Event::News(News::LinkUp(id)));
        assert_eq!(cluster.stored(node, Space::Meta, b'X').0, 0);
        cluster.deliver(node, Event::News(News::View(Arc::new(current))));
        assert_eq!(cluster.stored(node, Space::Meta, b'X').0, 1);
        assert_eq!(cluster.run(node, "k", increment()), Reply::Integer(1), "node {node}");
    }
}

#[test]
fn a_layout_change_waits_until_a_joining_node_has_the_unfinished_flushes() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.run(0, "k", put("old"));
    flush_async(&mut cluster);
    cluster.stalled = Some((0, u64::MAX));
    cluster.wipe(3);
    let other = (*cluster.view.layout).clone();
    let mut layout = other.clone();
    layout.members.retain(|member| member.id != cluster.nodes[3].0);
    let change = Some(Change { phase: Phase::Copy, other });
    let record = Record { epoch: 2, change, ..Record::first(layout) };
    let view = Arc::new(View::of_record(&record).all_up());
    cluster.cut.extend([(1, 3), (2, 3)]);
    (1..4).for_each(|node| cluster.deliver(node, Event::News(News::View(view.clone()))));
    for expected in [(false, 0), (true, 1)] {
        cluster.wait(1);
        assert_eq!((cluster.nodes[1].1.progress().is_done, cluster.stored(3, Space::Meta, b'X').0), expected);
        cluster.cut.clear();
    }
}

#[test]
fn held_commands_keep_their_order_and_a_second_flush_applies_again() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", put("old"));
    for _ in 0..2 {
        flush_async(&mut cluster);
        let tickets = ["a", "b", "c"].map(|value| {
            let request = cluster.request("k", Op::Append { value: value.into() }, Consistency::default());
            cluster.submit(0, request, Terms::default())
        });
        assert_eq!(tickets.map(|ticket| cluster.answer(ticket).0.result.unwrap()), [1, 2, 3].map(Reply::Integer));
    }
}

#[test]
fn a_flush_of_which_a_member_cannot_learn_replies_at_its_end() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.run(0, "k", put("old"));
    cluster.cut.insert((0, 3));
    flush_async(&mut cluster);
    assert!(!has_stored_keys(&mut cluster));
}

#[test]
fn a_flush_outlasts_the_loss_of_its_node_and_a_restart_of_the_others() {
    let mut cluster = Cluster::new();
    for key in ["k", "gone"] {
        cluster.run(1, key, put("old"));
    }
    flush_async(&mut cluster);
    cluster.wipe(0);
    for node in [1, 2] {
        let options = ShardOptions::new(cluster.nodes[node].0);
        restart(&mut cluster, node, options);
    }
    assert_eq!((cluster.run(2, "k", Op::Get), has_stored_keys(&mut cluster)), (Reply::Value(None), true));
    cluster.wait(15);
    assert_eq!((has_stored_keys(&mut cluster), stored_flushes(&cluster)), (false, [0; 3]));
}

#[test]
fn a_key_that_cannot_be_removed_does_not_end_a_flush() {
    let mut cluster = Cluster::new();
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).chain(["a long key".into()]).collect();
    for key in &keys {
        cluster.run(1, key, put("old"));
    }
    let options = ShardOptions { key_size_max: 5, ..ShardOptions::new(cluster.nodes[0].0) };
    restart(&mut cluster, 0, options);
    flush_async(&mut cluster);
    cluster.wait(5);
    let left: Vec<_> = keys.iter().filter(|key| cluster.run(1, key, Op::Exists) == Reply::Bool(true)).collect();
    assert_eq!((left, stored_flushes(&cluster)), (vec![&keys[20]], [0; 3]));
    assert!(cluster.nodes[0].1.take_alarms().iter().any(|alarm| alarm.contains("a flush has left a key")));
}

#[test]
fn a_flush_removes_a_write_that_an_expiry_has_relocated() {
    for write in [add("m"), increment()] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.write_at(2, "k", write.clone());
        cluster.isolate(Some(2));
        expire(&mut cluster, 0, 100);
        cluster.isolate(None);
        assert!(cluster.write_at(2, "k", write).stamped_again);
        flush_async(&mut cluster);
        cluster.repairs = true;
        cluster.wait(10);
        assert_eq!([0, 1, 2].map(|node| cluster.run(node, "k", Op::Exists)), [false; 3].map(Reply::Bool));
    }
}

#[test]
fn a_flush_removes_the_writes_before_its_cutoff_whatever_the_clocks_show() {
    let set = |field: &'static str| Op::HashSet { fields: vec![(field.into(), "v".into())], absent_only: false };
    for (old, new, read, expected) in [
        (put("old"), put("new"), Op::Get, text("new")),
        (put("10"), increment(), Op::Get, text("1")),
        (increment(), increment(), Op::Get, text("1")),
        (add("old"), add("new"), Op::SetMembers, Reply::Members(vec!["new".into()])),
        (add("same"), add("same"), Op::SetLength, Reply::Integer(1)),
        (set("old"), set("new"), Op::HashAll, Reply::Pairs(vec![("new".into(), "v".into())])),
        (Op::FlagSet { on: true }, Op::FlagSet { on: true }, Op::FlagGet, Reply::Bool(true)),
    ] {
        let mut cluster = Cluster { ahead_ms: Some((1, 300)), ..Cluster::new() };
        cluster.write_at(1, "gone", old.clone());
        cluster.write_at(1, "k", old);
        let cutoff = cutoff(&mut cluster);
        cluster.write_at(2, "k", new);
        ["gone", "k"].into_iter().for_each(|key| flush(&mut cluster, key, &cutoff));
        assert_eq!([cluster.run(1, "gone", Op::Exists), cluster.run(1, "k", read)], [Reply::Bool(false), expected]);
    }
}

#[test]
fn a_flush_spares_a_later_string_that_it_has_not_seen() {
    let mut cluster = Cluster::new();
    for key in ["k", "gone"] {
        cluster.run(0, key, put("old"));
    }
    let cutoff = cutoff(&mut cluster);
    cluster.isolate(Some(2));
    cluster.run(2, "k", put("new"));
    // The second removal of `k` finds no value.
    ["gone", "k", "k"].into_iter().for_each(|key| flush(&mut cluster, key, &cutoff));
    cluster.isolate(None);
    cluster.wait(90);
    for node in 0..3 {
        assert_eq!(["k", "gone"].map(|key| cluster.run(node, key, Op::Get)), [text("new"), Reply::Value(None)]);
        assert_eq!(cluster.rows(node), 1, "the tombstone is garbage-collected");
    }
}

#[test]
fn a_short_page_examines_few_tombstones() {
    let mut cluster = Cluster::new();
    for key in (0..30).map(|number| format!("k{number}")) {
        cluster.run(0, &key, put("v"));
        cluster.run(0, &key, Op::Delete);
    }
    assert_eq!([ScanMode::Short, ScanMode::Full].map(|mode| scan(&mut cluster, mode, 2).next.is_some()), [true, false]);
}

#[test]
fn a_scan_reads_as_many_owners_as_its_level_needs() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    cluster.isolate(Some(2));
    cluster.run(2, "k", put("v"));
    cluster.isolate(None);
    assert_eq!([2, 3].map(|owners| scan(&mut cluster, ScanMode::Full, owners).keys.len()), [0, 1]);
    cluster.stalled = Some((2, cluster.now.mono_us + 700_000));
    assert_eq!(scan(&mut cluster, ScanMode::Full, 3).keys.len(), 1, "the scan waits for a slow owner");
}

#[test]
fn a_round_asks_each_node_once_for_all_partitions() {
    const PARTITIONS: u16 = 64;
    let mut cluster = Cluster::of(&["z"; 4], PARTITIONS);
    cluster.wait(10);
    for number in 0..20 {
        cluster.run(0, &format!("k{number}"), put("v"));
    }
    let scan = |number| ScanRequest { limit: 20, timeout_us: 1_000_000, ..ScanRequest::new(Partition(number)) };
    let round = Event::ScanRound((0..PARTITIONS).map(|number| (u64::from(number), scan(number))).collect());
    let (_, shard, store) = &mut cluster.nodes[0];
    let (mut out, read) = (Effects::new(shard.epoch()), store.read.get());
    shard.handle_event(cluster.now, round, &mut Overlay::new(store as &dyn Storage), &mut out).unwrap();
    assert_eq!(store.read.get(), read, "the batch that starts a round reads no keys");

    let mut batches: Vec<(NodeId, MessageBatch)> = Vec::new();
    for Outgoing { to, epoch, message, .. } in out.sends {
        match batches.iter_mut().find(|(node, batch)| *node == to && batch.takes(epoch, &message)) {
            Some((_, batch)) => batch.messages.push(message),
            None => batches.push((to, MessageBatch { epoch, messages: vec![message], traced: Vec::new() })),
        }
    }
    assert_eq!(batches.len(), 3);
    // Any further request from the coordinator is lost, so these frames must suffice.
    cluster.cut.clear();
    for (to, batch) in batches {
        let frame = PeerFrame::decode(&PeerFrame::from(batch).encode(), usize::MAX).unwrap();
        assert!(matches!(&frame, PeerFrame::Shard { runs, .. } if matches!(runs[..], [Joined::Scans(_)])));
        let MessageBatch { epoch, messages, .. } = frame.into_batch();
        for message in messages {
            cluster.send(0, Outgoing { to, epoch, traffic: Traffic::Foreground, message });
        }
    }
    cluster.cut.extend((1..4).map(|to| (0, to)));
    out.own_pages.into_iter().for_each(|page| cluster.deliver(0, Event::OwnPage(page)));
    assert_eq!(cluster.pages.len(), usize::from(PARTITIONS));
    assert_eq!(cluster.pages.drain(..).map(|page| page.into_keys().unwrap().keys.len()).sum::<usize>(), 20);
}
