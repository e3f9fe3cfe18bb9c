//! A write that one owner forwards to another takes one round trip on a busy key.

use bytes::Bytes;

use super::{Cluster, ROUND_TRIP_US};
use crate::data::consistency::{Consistency, Level};
use crate::data::list::{End, ListOp};
use crate::data::op::{Op, Reply, Response};
use crate::data::sorted::{ScoreRule, SortedOp};
use crate::data::stream::{NewId, StreamId, StreamOp};
use crate::data::stream_group::{GroupAction, GroupOp, GroupReply};
use crate::data::terms::Terms;
use crate::node::event::{ClientRequest, Event};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::storage::Space;

fn push(values: &[&'static str]) -> Op {
    let values = values.iter().copied().map(Bytes::from).collect();
    ListOp::Push { end: End::Right, values, if_exists: false }.into()
}

fn pop() -> Op {
    ListOp::Pop { end: End::Left, count: 1 }.into()
}

fn popped(value: &'static str) -> Reply {
    Reply::Members(vec![value.into()])
}

fn name(number: u64) -> Bytes {
    format!("m{number}").into()
}

impl Cluster {
    /// Sends 200 writes to `node`, one every 2 ms. Returns the replies, and the round trips of the last write.
    fn stream(&mut self, node: usize, write: impl Fn(u64) -> Op) -> (Vec<Reply>, u64) {
        let mut tickets = Vec::new();
        for number in 0..200 {
            self.tick(1);
            let request = self.request("k", write(number), Consistency::default());
            tickets.push(self.submit(node, request, Terms::default()));
        }
        let sent_us = self.now.mono_us;
        let replies = tickets.into_iter().map(|ticket| self.answer(ticket).0.result.unwrap()).collect();
        (replies, (self.now.mono_us - sent_us) / ROUND_TRIP_US)
    }

    /// Returns the response to a write, and its round trips.
    fn timed(&mut self, node: usize, op: Op, consistency: Consistency) -> (Response, u64) {
        let (request, began_us) = (self.request("k", op, consistency), self.now.mono_us);
        (self.call(node, request, Terms::default()).0, (self.now.mono_us - began_us) / ROUND_TRIP_US)
    }
}

#[test]
fn a_forwarded_pop_takes_one_round_trip_on_a_busy_key_and_two_on_an_idle_one() {
    for is_one_down in [false, true] {
        let mut cluster = Cluster::distant();
        cluster.isolate(is_one_down.then_some(2));
        cluster.run(0, "k", push(&["a", "b", "c"]));
        cluster.wait(1);
        for (value, expected) in [("a", 2), ("b", 1), ("c", 1)] {
            let (Response { result, receipt }, round_trips) = cluster.timed(1, pop(), Consistency::default());
            assert_eq!((result, receipt.owners(), round_trips), (Ok(popped(value)), 2, expected));
        }
    }
}

#[test]
fn a_forwarded_delivery_takes_one_round_trip_unless_its_reply_is_large() {
    let op = |action| Op::from(GroupOp { group: "g".into(), action });
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", op(GroupAction::Create { start: None, entries_read: None, makes_stream: true }));
    for (ms, bytes) in [(1, 1), (2, 1), (3, 8 << 10)] {
        let (id, fields) = (NewId::Exact(StreamId { ms, seq: 0 }), vec!["f".into(), "v".repeat(bytes).into()]);
        cluster.run(0, "k", StreamOp::Add { id, fields, if_exists: false, trim: None }.into());
    }
    cluster.wait(1);
    let [_, small, large] = [1, 2, 3].map(|ms: u64| {
        let read = op(GroupAction::Read { consumer: "c".into(), count: 1, no_ack: false });
        let (response, round_trips) = cluster.timed(1, read, Consistency::default());
        let reply = GroupReply::of(&response.result.unwrap());
        assert!(matches!(reply, Some(GroupReply::Delivered { entries, .. }) if entries[0].id.ms == ms));
        round_trips
    });
    assert_eq!((small, large), (1, 2));
}

#[test]
fn a_forwarded_removal_takes_one_round_trip_on_a_busy_key() {
    let names = || (0..200).map(name);
    let scored = names().map(|member| (member, 1.0)).collect();
    let fields = names().map(|field| (field, "v".into())).collect();
    let zadd = Op::from(SortedOp::Add { members: scored, rule: ScoreRule::ALWAYS, counts_changes: false });
    let zrem: fn(u64) -> Op = |number| Op::from(SortedOp::Remove { members: vec![name(number)] });
    for (fill, remove) in [
        (zadd, zrem),
        (Op::HashSet { fields, absent_only: false }, |number| Op::HashRemove { fields: vec![name(number)] }),
        (Op::SetAdd { members: names().collect() }, |number| Op::SetRemove { members: vec![name(number)] }),
    ] {
        for is_one_down in [false, true] {
            let mut cluster = Cluster::distant();
            cluster.run(0, "k", fill.clone());
            cluster.isolate(is_one_down.then_some(2));
            assert_eq!(cluster.stream(1, remove), (vec![Reply::Integer(1); 200], 1), "{:?}", remove(0));
            assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(false));
        }
    }
}

#[test]
fn the_removals_of_one_busy_member_do_not_grow() {
    let mut cluster = Cluster::distant();
    let log_bytes = [(); 3].map(|()| {
        let before = cluster.stored(0, Space::Log, 0).1;
        for _ in 0..300 {
            for op in [Op::SetAdd { members: vec![name(0)] }, Op::SetRemove { members: vec![name(0)] }] {
                let request = cluster.request("k", op, Consistency::default());
                cluster.submit(1, request, Terms::default());
                cluster.tick(1);
            }
        }
        cluster.stored(0, Space::Log, 0).1 - before
    });
    assert!(log_bytes[2] < log_bytes[1] * 5 / 4, "{log_bytes:?}");
}

#[test]
fn a_level_that_two_plain_copies_do_not_meet_gets_no_early_reply() {
    let all = Consistency { write: Level::All, ..Consistency::default() };
    let durable = Consistency { durable: Some(Level::Quorum), ..Consistency::default() };
    for (consistency, expected) in [(all, 3), (durable, 2)] {
        let mut cluster = Cluster::distant();
        cluster.run(1, "k", push(&["a"]));
        let (response, round_trips) = cluster.timed(1, pop(), consistency);
        assert_eq!((response.result, round_trips), (Ok(popped("a")), expected), "{consistency:?}");
    }
}

#[test]
fn a_voucher_with_a_write_that_the_first_owner_lacks_confirms_nothing() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    cluster.run(0, "k", push(&["a", "b"]));
    cluster.cut.insert((1, 0));
    let alone = cluster.request("k", Op::Delete, Consistency::ONE);
    cluster.call(1, alone, Terms::default()).0.result.unwrap();
    cluster.cut = [(2, 0)].into();
    assert_eq!(cluster.run(1, "k", pop()), Reply::Members(Vec::new()));
}

#[test]
fn an_early_reply_waits_for_its_write() {
    for planted in [InjectedBug::None, InjectedBug::EarlyRepliesUnchecked] {
        let mut cluster = Cluster::distant();
        cluster.nodes[1] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[1].0) });
        cluster.wait(5);
        cluster.run(1, "k", push(&["a"]));
        (cluster.repairs, cluster.full, cluster.cut) = (false, [1].into(), [(0, 2)].into());
        cluster.timed(1, push(&["b"]), Consistency::default()).0.result.unwrap();
        cluster.isolate(Some(0));
        let length = if planted == InjectedBug::None { 2 } else { 1 };
        assert_eq!(cluster.run(2, "k", ListOp::Length.into()), Reply::Integer(length));
    }
}

#[test]
fn a_voucher_of_unknown_age_confirms_no_write_that_its_client_may_have_retried() {
    for planted in [InjectedBug::None, InjectedBug::OldVouchersTrusted] {
        let mut cluster = Cluster::distant_with_bug(planted);
        cluster.run(1, "k", push(&["a", "b", "c"]));
        cluster.wait(2);
        cluster.repairs = false;
        let confirmed = cluster.count("confirmed_requests_total");
        let request = cluster.request("k", push(&["d"]), Consistency::default());
        cluster.deliver(1, Event::Request(ClientRequest { ticket: u64::MAX, request, terms: None, sole: false }));
        // The first owner gets only the forwarded request, so nothing else can confirm its copy.
        cluster.cut.extend([(1, 0), (2, 0)]);
        (0..50).for_each(|_| cluster.tick(1));
        assert_eq!(cluster.count("confirmed_requests_total") > confirmed, planted != InjectedBug::None);
    }
}
