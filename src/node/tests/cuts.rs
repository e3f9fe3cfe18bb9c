//! One network cut neither loses an acknowledged write nor revives a removed one.

use bytes::Bytes;

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::flush::KeyPart;
use crate::data::list::{End, ListOp};
use crate::data::op::{DeadlineCondition, Op, Outcome, Reply, Request, Response};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::data::step::StepOp;
use crate::data::terms::Terms;
use crate::data::unit::Action;
use crate::node::event::{Event, Received};
use crate::node::replica::ordered::score_index;
use crate::storage::Space;
use crate::wire::message::{Body, PeerMessage};
use crate::wire::shard_message::Message;

pub(super) type Add = fn(Vec<Bytes>) -> Op;

fn zadd(names: Vec<Bytes>) -> Op {
    let members = names.into_iter().map(|name| (name, 1.0)).collect();
    SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into()
}

fn push(values: Vec<Bytes>) -> Op {
    ListOp::Push { end: End::Right, values, if_exists: false }.into()
}

/// Returns, for each kind of collection, its addition and a count. The sorted set is counted in two ways.
pub(super) fn collections() -> [(Add, Op); 5] {
    let scores = Range::Score(std::ops::Bound::Included(0.0), std::ops::Bound::Unbounded);
    [
        (|members| Op::SetAdd { members }, Op::SetLength),
        (
            |names| Op::HashSet {
                fields: names.into_iter().map(|name| (name, "v".into())).collect(),
                absent_only: false,
            },
            Op::HashLength,
        ),
        (zadd, Op::from(SortedOp::Count { range: Range::ALL })),
        (zadd, Op::from(SortedOp::Count { range: scores })),
        (push, Op::from(ListOp::Length)),
    ]
}

/// Returns one write of each data type that has no count.
pub(super) fn other_writes() -> [Op; 5] {
    let by = Decimal::parse(b"5").unwrap();
    [
        put("new"),
        Op::Increment { by, integer: true },
        Op::HashIncrement { field: "f".into(), by, integer: true },
        Op::FlagSet { on: true },
        Op::SiblingsPut { value: "v".into(), context: None },
    ]
}

pub(super) fn names(prefix: &str, count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("{prefix}{number}").into()).collect()
}

impl Cluster {
    pub(super) fn at_level(&mut self, node: usize, op: Op, consistency: Consistency) -> Response {
        let request = self.request("k", op, consistency);
        self.call(node, request, Terms::default()).0
    }

    pub(super) fn expire_after(&mut self, node: usize, ms: u64) {
        let op = Op::SetDeadline { at_ms: Some(self.now.wall_ms + ms), condition: DeadlineCondition::Always };
        assert_eq!(self.run(node, "k", op), Reply::Bool(true));
    }

    #[track_caller]
    pub(super) fn each_owner_answers(&mut self, op: &Op, reply: &Reply) {
        for node in 0..3 {
            assert_eq!(
                self.at_level(node, op.clone(), Consistency::ONE).result.as_ref(),
                Ok(reply),
                "{op:?} at {node}"
            );
        }
    }

    #[track_caller]
    pub(super) fn collects_everything(&mut self) {
        (0..1_000).for_each(|_| self.tick(1_000));
        for node in 0..3 {
            assert_eq!((self.rows(node), self.stored(node, Space::Meta, score_index::TAG).0), (0, 0), "node {node}");
        }
    }

    /// Sends a write through the fourth node to the first owner, which stores it but is not heard.
    pub(super) fn run_twice(&mut self, op: Op) -> Response {
        self.cut.extend((1..4).map(|to| (0, to)));
        self.at_level(3, op, Consistency { read: Level::Count(1), ..Consistency::default() })
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.isolate(None);
        self.wait(8);
    }
}

#[test]
fn a_write_that_has_run_twice_stays_deleted() {
    for write in collections().map(|(add, _)| add(names("a", 2))).into_iter().chain(other_writes()) {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(0, "k", write.clone());
        cluster.run_twice(write.clone()).result.unwrap();
        cluster.isolate(Some(0));
        assert_eq!(cluster.run(1, "k", Op::Delete), Reply::Bool(true), "{write:?}");
        cluster.heal();
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
        cluster.collects_everything();
    }
}

#[test]
fn the_count_of_a_large_collection_leaves_out_a_superseded_attempt() {
    for (add, count) in collections() {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run_twice(add(names("a", 600))).result.unwrap();
        assert_eq!(cluster.at_level(0, count.clone(), Consistency::ONE).result, Ok(Reply::Integer(600)));
        cluster.isolate(Some(0));
        cluster.run(1, "k", Op::Delete);
        cluster.run(1, "k", add(names("b", 500)));
        cluster.heal();
        cluster.each_owner_answers(&count, &Reply::Integer(500));
        cluster.wait(90);
        cluster.each_owner_answers(&count, &Reply::Integer(500));
        assert_eq!([0, 1, 2].map(|node| cluster.key_rows(node)), [500; 3], "{count:?}");
    }
}

#[test]
fn a_pop_that_may_have_run_fails_and_the_next_ones_succeed() {
    let queues: [(Add, Op); 3] = [
        (push, Op::from(ListOp::Pop { end: End::Left, count: 1 })),
        (zadd, Op::from(SortedOp::RemoveRange { selection: Selection::new(Range::Rank(0, 0)), returns: true })),
        (|members| Op::SetAdd { members }, Op::SetPick { count: 1, repeat: false, remove: true, seed: 1 }),
    ];
    for (add, pop) in queues {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        // The owner has just replied to this node, so the pop needs no probe.
        cluster.run(3, "k", add(names("job", 9)));
        assert_eq!(cluster.run_twice(pop.clone()).result.unwrap_err().outcome(), Outcome::Unknown);
        for _ in 0..3 {
            cluster.run(3, "k", pop.clone());
            cluster.wait(2);
        }
    }
}

#[test]
fn two_attempts_of_a_pop_that_overlap_take_at_most_one_element() {
    for delay_ms in (0..3 * ROUND_TRIP_US / 1_000).step_by(5) {
        let mut cluster = Cluster::distant();
        cluster.run(0, "k", Op::SetAdd { members: names("job", 50) });
        cluster.wait(2);
        let pop = |seed| Op::SetPick { count: 1, repeat: false, remove: true, seed };
        let late = cluster.request("k", pop(1), Consistency::ONE);
        let mut retry = Request { op: pop(2), ..late.clone() };
        retry.repeat_after_unknown();
        for (node, request) in [(1, retry), (0, late)] {
            let message = Box::new(PeerMessage {
                partition: cluster.view.partition_of(b"k"),
                body: Body::Forward { ticket: 1, request, extra: None },
            });
            let (from, epoch, message) = (cluster.nodes[2].0, cluster.nodes[2].1.epoch(), Message::plain(message));
            cluster.deliver(node, Event::Peer(Received { from, epoch, arrived_us: 0, message }));
            (0..delay_ms).for_each(|_| cluster.tick(1));
        }
        (0..500).for_each(|_| cluster.tick(1));
        let left = cluster.run(0, "k", Op::SetLength);
        assert!(matches!(left, Reply::Integer(49 | 50)), "{left:?} after {delay_ms} ms");
    }
}

#[test]
fn a_later_deletion_at_one_wins_against_a_string_that_it_has_not_seen() {
    let mut cluster = Cluster::distant();
    cluster.at_level(0, put("old"), Consistency::ONE).result.unwrap();
    assert_eq!(cluster.at_level(1, Op::Delete, Consistency::ONE).result, Ok(Reply::Bool(false)));
    cluster.wait(1);
    cluster.each_owner_answers(&Op::Get, &Reply::Value(None));
    cluster.at_level(2, put("new"), Consistency::ONE).result.unwrap();
    cluster.wait(1);
    cluster.each_owner_answers(&Op::Get, &text("new"));
}

#[test]
fn a_removal_that_finds_its_work_done_meets_its_level() {
    let remove = Op::SetRemove { members: names("a", 1) };
    for (read, again) in
        [Level::Count(1), Level::Quorum].into_iter().flat_map(|it| [(it, remove.clone()), (it, Op::Delete)])
    {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", Op::SetAdd { members: names("a", 1) });
        cluster.cut.insert((0, 2));
        cluster.run(0, "k", remove.clone());
        cluster.cut.clear();
        cluster
            .at_level(0, again.clone(), Consistency { read, write: Level::All, ..Consistency::default() })
            .result
            .unwrap();
        assert_eq!(cluster.rows(2), 0, "{again:?} at {read:?}");

        let durable = Consistency { read, durable: Some(Level::Quorum), ..Consistency::default() };
        let acks = cluster.at_level(0, again, durable).receipt.acks;
        assert!(acks.iter().filter(|ack| ack.fsynced).count() >= 2, "{acks:?}");
    }
}

#[test]
fn the_state_on_which_a_command_declines_meets_its_level() {
    let (key, member) = (Op::from(StepOp::ConfirmKey), Op::from(StepOp::ConfirmMembers(names("a", 1))));
    let expire = Op::SetDeadline { at_ms: Some(1_900_000_000_000), condition: DeadlineCondition::None };
    // The write that the third owner misses, the declined write, and a read that shows the difference.
    for (missed, declined, read) in [
        (Op::Delete, key.clone(), Op::Exists),
        (put("v"), key, Op::Get),
        (Op::SetRemove { members: names("a", 1) }, member, Op::SetLength),
        (expire.clone(), expire, Op::Deadline),
    ] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.run(0, "k", Op::SetAdd { members: names("a", 100) });
        cluster.cut.insert((0, 2));
        cluster.run(0, "k", missed);
        let expected = cluster.run(0, "k", read.clone());
        cluster.cut.clear();
        cluster
            .at_level(0, declined.clone(), Consistency { write: Level::All, ..Consistency::default() })
            .result
            .unwrap();
        cluster.isolate(Some(2));
        assert_eq!(cluster.run(2, "k", read), expected, "{declined:?}");

        let durable = Consistency { durable: Some(Level::Quorum), ..Consistency::default() };
        let acks = cluster.at_level(0, declined, durable).receipt.acks;
        assert_eq!(acks.iter().filter(|ack| ack.fsynced).count(), 2, "{acks:?}");
    }
}

#[test]
fn the_retry_of_a_paged_deletion_reports_the_key_before_and_after_the_last_step() {
    for ((add, count), is_finished) in collections().into_iter().flat_map(|it| [(it.clone(), false), (it, true)]) {
        let mut cluster = Cluster { remember: true, ..Cluster::new() };
        let part = if count == Op::SetLength { KeyPart::Members } else { KeyPart::Fields };
        cluster.run(0, "k", add(names("a", 9)));
        let page = cluster.run(0, "k", StepOp::RemoveAllButOne { part, from: 0, limit: 20 }.into());
        let Reply::MemberPage { members, next: None } = &page else { panic!("{page:?}") };
        cluster.each_owner_answers(&count, &Reply::Integer(1));
        let retry = Request { attempt: Attempt::Retry, ..cluster.request("k", Op::Delete, Consistency::default()) };
        if is_finished {
            let op = Op::from(StepOp::RemoveLast { part, name: members[0].clone() });
            cluster.call(0, Request { op, ..retry.clone() }, Terms::default()).0.result.unwrap();
        }
        assert_eq!(cluster.call(1, retry, Terms::default()).0.result, Ok(Reply::Bool(true)));
        cluster.each_owner_answers(&Op::Exists, &Reply::Bool(false));
    }
}

#[test]
fn a_default_deletion_wins_against_a_string_that_one_owner_has() {
    for (holder, is_reachable) in [(1, true), (2, true), (1, false), (2, false)] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.isolated = Some(holder);
        cluster.run(holder, "k", put("old"));
        cluster.isolated = (!is_reachable).then_some(holder);
        assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(is_reachable));
        cluster.repairs = true;
        cluster.heal();
        cluster.each_owner_answers(&Op::Get, &Reply::Value(None));
    }
}

#[test]
fn the_deletion_of_a_missing_key_takes_one_round_trip_and_writes_nothing() {
    let mut cluster = Cluster::distant();
    let began_us = cluster.now.mono_us;
    assert!(cluster.at_level(0, Op::Delete, Consistency::default()).receipt.unchanged);
    assert!(cluster.now.mono_us - began_us < 2 * ROUND_TRIP_US);
}

pub(super) fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

#[test]
fn a_tombstone_brings_an_earlier_counter_reset_to_its_level() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    cluster.run(0, "k", increment());
    for (isolated, was_present) in [(0, true), (2, false)] {
        cluster.isolate(Some(isolated));
        assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(was_present));
    }
    cluster.isolate(Some(0));
    assert_eq!(cluster.run(1, "k", Op::Get), Reply::Value(None));
}

#[test]
fn a_watch_ignores_the_deletions_of_a_missing_key() {
    let mut cluster = Cluster::new();
    let node = cluster.nodes[0].0;
    for is_present in [false, true] {
        if is_present {
            cluster.run(0, "k", put("v"));
        }
        let Reply::Value(Some(since)) = cluster.run_action(0, Action::Context { node }, Op::Exists).result.unwrap()
        else {
            panic!("no context")
        };
        for entry in 0..3 {
            cluster.run(entry, "k", Op::Delete);
        }
        assert_eq!(
            cluster.run_action(0, Action::Changed { node, since }, Op::Exists).result.unwrap(),
            Reply::Bool(is_present)
        );
    }
}
