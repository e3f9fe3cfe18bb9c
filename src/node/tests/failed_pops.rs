//! The notes of removals show exactly which elements of an unseen pop are gone anyway.

use std::ops::Range;

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::Consistency;
use crate::data::list::{End, ListOp};
use crate::data::op::{Key, Op, Reply, Request};
use crate::data::sorted::{ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;
use crate::node::removal_notes::{PoppedElements, removals_key};
use crate::node::replies::{ReplyRow, StoredReply};

fn names(numbers: Range<u64>) -> Vec<Bytes> {
    numbers.map(|number| format!("{number:05}").into()).collect()
}

/// Returns, for each kind of queue, a write of `size` elements, a pop of them all, and a removal of all but the first.
fn queues(size: u64) -> [[Op; 3]; 3] {
    let members = names(0..size).into_iter().map(|name| (name, 1.0)).collect();
    [
        [
            Op::SetAdd { members: names(0..size) },
            Op::SetPick { count: size.try_into().unwrap(), repeat: false, remove: true, seed: 1 },
            Op::SetRemove { members: names(1..size) },
        ],
        [
            SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false },
            SortedOp::RemoveRange { selection: Selection::lowest(size), returns: true },
            SortedOp::Remove { members: names(1..size) },
        ]
        .map(Op::from),
        [
            ListOp::Push { end: End::Right, values: names(0..size), if_exists: false },
            ListOp::Pop { end: End::Left, count: size },
            ListOp::Pop { end: End::Right, count: size - 1 },
        ]
        .map(Op::from),
    ]
}

fn pop_alone(cluster: &mut Cluster, pop: Op) -> Request {
    let request = Request { remember: true, ..cluster.request("k", pop, Consistency::ONE) };
    cluster.call(0, request.clone(), Terms::default()).0.result.unwrap();
    request
}

/// Returns the positions of the elements that the recovery of `pop` puts back.
fn restored(cluster: &mut Cluster, pop: &Request) -> Vec<usize> {
    let mut again = pop.clone();
    again.repeat_after_unknown();
    cluster.call(0, again, Terms::default()).0.result.unwrap();
    let (row, wall_ms) = (ReplyRow::of(pop, None, &cluster.view).unwrap(), cluster.now.wall_ms);
    let mut read = |key: Key, op| cluster.call(0, Request::new(key, op), Terms::default()).0.result.unwrap();
    let Reply::Value(Some(reply)) = read(row.key, Op::Get) else { panic!("no stored reply") };
    let mut popped = PoppedElements::new(pop.op_id, StoredReply::decode_whole(&reply).unwrap().2);
    while let Some(op) = popped.next_read() {
        popped.take_page(read(removals_key(&pop.key), op));
    }
    popped.gone(None, wall_ms).into_iter().enumerate().filter(|(_, is_gone)| !is_gone).map(|(at, _)| at).collect()
}

#[test]
fn a_removal_of_any_size_covers_only_its_own_elements_while_a_member_is_down() {
    for [fill, pop, removal] in [2, 40, 1_100].into_iter().flat_map(queues) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", fill);
        cluster.isolate(Some(0));
        cluster.run(1, "k", removal);
        assert!(cluster.rows(1) - cluster.key_rows(1) <= 3, "a note lists many elements");
        // The pop leaves a later note about the same elements, which must not replace that of the removal.
        let pop = pop_alone(&mut cluster, pop);
        cluster.isolate(Some(1));
        assert_eq!(restored(&mut cluster, &pop), [0], "{:?}", pop.op);
        cluster.isolate(None);
        (0..1_000).for_each(|_| cluster.tick(1_000));
        assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [0; 3]);
    }
}

#[test]
fn removals_at_one_leave_notes_before_any_node_has_noticed_a_cut() {
    let (mut cluster, [[fill, pop, _], ..]) = (Cluster::new(), queues(300));
    cluster.run(0, "k", fill);
    cluster.isolated = Some(0);
    let pop = pop_alone(&mut cluster, pop);
    for member in names(1..300) {
        let removal = cluster.request("k", Op::SetRemove { members: vec![member] }, Consistency::ONE);
        assert_eq!(cluster.call(1, removal, Terms::default()).0.result, Ok(Reply::Integer(1)));
    }
    cluster.isolate(None);
    assert_eq!(restored(&mut cluster, &pop), [0]);
}
