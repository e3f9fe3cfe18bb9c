//! Direct answers equal those from the rows.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::{Cluster, put};
use crate::data::attempt::Attempt;
use crate::data::clock::{AsOf, Hlc};
use crate::data::list::{End, ListOp};
use crate::data::object::Object;
use crate::data::op::{DeadlineCondition, Key, Op, Reply, Request};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::node::coordinator::plan;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::cache::object_cache::Objects;
use crate::node::replica::{Overlay, Replica};
use crate::storage::Storage;
use crate::wire::message::Scope;

fn names(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("v{number}").into()).collect()
}

fn push(end: End, count: usize) -> Op {
    ListOp::Push { end, values: names(count), if_exists: false }.into()
}

fn zadd(count: usize) -> Op {
    let members = names(count).into_iter().zip((0..7).map(f64::from).cycle()).collect();
    SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into()
}

impl Cluster {
    /// Returns the direct answer from the first owner's store, and the answer from all of the key's rows.
    fn both_answers(&self, op: &Op) -> (Option<Reply>, Reply) {
        let (overlay, key) = (Overlay::new(&self.nodes[0].2 as &dyn Storage), Key::new("k"));
        let mut replica = Replica::new(crate::data::id::Incarnation(1), 1, Objects::new(1 << 20, 7));
        let object = Object::new(replica.read(&overlay, &key, &Scope::Everything).unwrap());
        let as_of = AsOf { wall_ms: self.now.wall_ms, floor: Hlc(0) };
        let direct = replica.answer_directly(&overlay, &key, op.operation(), as_of).unwrap();
        (direct, plan::answer(op, &key, &object, None, as_of.wall_ms))
    }
}

#[test]
fn a_direct_answer_equals_the_one_from_the_rows_and_ends_with_the_ttl() {
    let ranges = [(0, -1), (3, 9), (-5, -2), (-99, 2), (35, 99)].map(|(start, stop)| ListOp::Range { start, stop });
    let of_list = ranges.into_iter().chain([ListOp::Length, ListOp::Index { index: -3 }]).map(Op::from);
    let by_name = Range::Name(Included("v3".into()), Excluded("v35".into()));
    let ranges = [Range::ALL, Range::Rank(2, 9), Range::Score(Excluded(1.0), Included(4.0)), by_name];
    let of_sorted = ranges.into_iter().flat_map(|range| {
        [(false, 0, None), (true, 0, None), (true, 2, Some(3))].map(|(reverse, offset, limit)| {
            Op::from(SortedOp::Range { selection: Selection { range: range.clone(), reverse, offset, limit } })
        })
    });
    let hash = Op::HashSet { fields: names(12).into_iter().zip(names(12)).collect(), absent_only: false };
    for (write, reads) in [
        (put("v"), vec![Op::Get]),
        (Op::SetAdd { members: names(12) }, vec![Op::SetMembers]),
        (hash, vec![Op::HashAll, Op::HashGet { fields: names(13) }]),
        (push(End::Left, 40), of_list.collect()),
        (zadd(200), of_sorted.collect()),
    ] {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", write);
        for read in &reads {
            let (direct, expected) = cluster.both_answers(read);
            assert_eq!(direct, Some(expected), "{read:?}");
        }
        let at_ms = Some(cluster.now.wall_ms + 500);
        cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        cluster.wait(1);
        assert!(reads.iter().all(|read| cluster.both_answers(read).0.is_none()), "{reads:?}");
    }
}

#[test]
fn the_index_gives_no_direct_answer_for_a_score_that_may_count_a_retry_twice() {
    let mut cluster = Cluster::new();
    let range = Op::from(SortedOp::Range { selection: Selection::new(Range::ALL) });
    for fresh in [true, false] {
        let op = Op::from(SortedOp::Increment { member: "m".into(), by: 1.0, rule: ScoreRule::ALWAYS });
        let request = Request { attempt: Attempt::marked(fresh), ..cluster.request("k", op, Default::default()) };
        cluster.call(0, request, Default::default()).0.result.unwrap();
        assert_eq!(cluster.both_answers(&range).0.is_some(), fresh);
    }
}

#[test]
fn the_cached_header_of_a_list_follows_each_push() {
    for bug in [InjectedBug::None, InjectedBug::IndexHeadsKept] {
        let mut cluster = Cluster::distant_with_bug(bug);
        (0..2).for_each(|_| drop(cluster.run(0, "k", push(End::Right, 2))));
        let (indexed, _) = cluster.both_answers(&Op::from(ListOp::Length));
        assert_eq!(indexed, Some(Reply::Integer(if bug == InjectedBug::None { 4 } else { 2 })));
    }
}
