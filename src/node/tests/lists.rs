//! Lists keep their order through any node, survive retries, and cost the same at every length.

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::Consistency;
use crate::data::list::{self, End, ListOp};
use crate::data::op::{DeadlineCondition, Op, Reply, RequestError};
use crate::data::terms::Terms;
use crate::storage::Space;

const ALL: ListOp = ListOp::Range { start: 0, stop: -1 };

fn values(numbers: std::ops::Range<usize>) -> Vec<Bytes> {
    numbers.map(|number| format!("v{number}").into()).collect()
}

fn push(values: Vec<Bytes>) -> ListOp {
    ListOp::Push { end: End::Right, values, if_exists: false }
}

fn pop(count: usize) -> ListOp {
    ListOp::Pop { end: End::Left, count: count as u64 }
}

fn serial() -> Terms {
    Terms { serial: Some(true), ..Terms::default() }
}

impl Cluster {
    fn list(&mut self, node: usize, op: ListOp) -> Reply {
        self.run(node, "k", op.into())
    }

    /// Runs an operation, and returns its reply with the number of entries, live or deleted, that it cost.
    fn list_cost(&mut self, op: ListOp, terms: &Terms) -> (Reply, usize) {
        let request = self.request("k", op.into(), Consistency::default());
        self.take_reads();
        self.take_index_tombstones();
        let reply = self.call(0, request, terms.clone()).0.result.unwrap();
        (reply, self.take_reads() + self.take_index_tombstones())
    }
}

#[test]
fn both_ends_cost_the_same_at_any_length_and_after_any_traffic() {
    for terms in [Terms::default(), serial()] {
        let [short, long, worn] = [(10, 0), (3_000, 0), (10, 1_500)].map(|(length, passed)| {
            let mut cluster = Cluster::new();
            cluster.list(0, push(values(0..length + 2 * passed)));
            cluster.list(0, pop(passed));
            cluster.list(0, ListOp::Pop { end: End::Right, count: passed as u64 });
            cluster.list_cost(ListOp::Length, &terms);
            let ops = [End::Left, End::Right].into_iter().flat_map(|end| {
                let push = ListOp::Push { end, values: values(0..1), if_exists: false };
                [push, ListOp::Length, ListOp::Pop { end, count: 1 }, ListOp::Pop { end, count: 1 }]
            });
            // A pop meets no tombstone. A push puts those of its end inside the list, where the store passes them once.
            let pops = [End::Left, End::Right].map(|end| cluster.list_cost(ListOp::Pop { end, count: 1 }, &terms).1);
            ops.clone().for_each(|op| drop(cluster.list_cost(op, &terms)));
            ops.map(|op| cluster.list_cost(op, &terms).1).chain(pops).max().unwrap()
        });
        assert!(short < 100 && long <= short + 10 && worn <= short + 10, "{short}, {long}, {worn} with {terms:?}");
    }
}

#[test]
fn a_drained_queue_leaves_nothing_and_polling_it_writes_nothing() {
    let mut cluster = Cluster::new();
    cluster.list(1, push(values(0..500)));
    (0..50).for_each(|number| drop(cluster.list(number % 3, pop(10))));
    (0..200).for_each(|_| cluster.tick(1_000));
    (0..3).for_each(|node| assert_eq!(cluster.list(node, pop(1)), Reply::Members(Vec::new())));
    assert!(cluster.list_cost(pop(1), &Terms::default()).1 <= 4);
    for node in 0..3 {
        let spaces = [(Space::Rows, 0), (Space::Log, 0), (Space::Meta, b'z')];
        assert_eq!(spaces.map(|(space, first)| cluster.stored(node, space, first).0), [0; 3]);
    }
}

#[test]
fn an_owner_that_is_far_behind_costs_little_and_its_own_writes_count() {
    for stale in [0, 1] {
        let mut cluster = Cluster::new();
        cluster.list(0, push(values(0..3_000)));
        cluster.isolate(Some(stale));
        cluster.list(2, pop(2_000));
        cluster.list(2, push(values(3_000..4_500)));
        cluster.list(stale, push(vec!["own".into()]));
        cluster.list(stale, ListOp::Remove { count: 1, value: "v2000".into() });
        cluster.repairs = false;
        // Every quorum must include the stale owner.
        cluster.isolate(Some(2));
        for (op, wanted) in [
            (ListOp::Length, Reply::Integer(2_500)),
            (pop(1), Reply::Members(values(2_001..2_002))),
            (push(values(0..1)), Reply::Integer(2_500)),
            (ListOp::Pop { end: End::Right, count: 2 }, Reply::Members(vec!["v0".into(), "own".into()])),
        ] {
            let (reply, cost) = cluster.list_cost(op.clone(), &Terms::default());
            assert_eq!(reply, wanted, "{op:?}");
            assert!(cost < 200, "{op:?} read {cost} entries");
        }
        assert!(cluster.rows(stale) > 2_900, "the owner has not caught up");
    }
}

#[test]
fn concurrent_clients_get_distinct_lengths_and_each_element_once_in_order() {
    let mut cluster = Cluster { delay_us: 3_000, ..Cluster::of(&["a", "b", "c", "d"], 1) };
    cluster.list(0, push(values(0..1_000)));
    cluster.take_reads();
    let mut run_all = |op: ListOp| {
        let tickets = Vec::from_iter((0..40).map(|number| {
            let request = cluster.request("k", op.clone().into(), Consistency::default());
            cluster.submit(1 + number % 3, request, Terms::default())
        }));
        let mut replies = Vec::from_iter(tickets.into_iter().map(|ticket| cluster.answer(ticket).0.result.unwrap()));
        // A request through an owner can overtake one through another node, but not one through the same node.
        let rank = |reply: &Reply| match reply {
            Reply::Members(members) => values(0..40).iter().position(|value| *value == members[0]).unwrap() as i64,
            Reply::Integer(length) => *length,
            other => panic!("{other:?}"),
        };
        assert!((0..3).all(|node| replies.iter().skip(node).step_by(3).is_sorted_by_key(rank)), "{replies:?}");
        replies.sort_by_key(rank);
        replies
    };
    assert_eq!(run_all(push(values(0..1))), Vec::from_iter((1_001..=1_040).map(Reply::Integer)));
    assert_eq!(run_all(pop(1)), Vec::from_iter((0..40).map(|number| Reply::Members(values(number..number + 1)))));
    let reads = cluster.take_reads();
    assert!(reads < 80 * 100, "{reads}");
}

#[test]
fn a_request_that_is_forwarded_again_runs_once_and_keeps_its_reply() {
    let cases = [(pop(1), Reply::Members(values(0..1)), 1..5), (push(values(5..6)), Reply::Integer(6), 0..6)];
    for (op, reply, rest) in cases {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.list(3, push(values(0..5)));
        cluster.cut.insert((0, 3));
        let (response, _) = cluster.run_with(3, "k", op.into(), Terms::default());
        assert_eq!((response.result, response.receipt.duplicate), (Ok(reply), true));
        assert_eq!(cluster.list(1, ALL), Reply::Members(values(rest)));
    }
}

#[test]
fn pushes_on_both_sides_of_a_partition_survive_a_deletion_and_merge_by_time() {
    let mut cluster = Cluster::new();
    cluster.list(0, push(values(7..9)));
    cluster.isolate(Some(2));
    cluster.list(2, push(values(0..1)));
    cluster.run(0, "k", Op::Delete);
    cluster.list(0, push(values(1..2)));
    let retried = cluster.request("k", push(values(2..4)).into(), Consistency::ONE);
    [0, 2].into_iter().for_each(|node| drop(cluster.call(node, retried.clone(), Terms::default())));
    cluster.isolate(None);
    assert_eq!(cluster.list(1, ListOp::Length), Reply::Integer(4));
    assert_eq!(cluster.list(2, pop(9)), Reply::Members(values(0..4)));
}

#[test]
fn a_list_expires_whole_and_the_next_one_inherits_nothing() {
    let mut cluster = Cluster::new();
    cluster.list(0, push(values(0..300)));
    let at_ms = Some(cluster.now.wall_ms + 500);
    cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    assert_eq!(cluster.list(1, push(values(0..1))), Reply::Integer(301));
    assert_eq!(cluster.run_with(1, "k", Op::HashAll, Terms::default()).0.result, Err(RequestError::WrongType));
    cluster.wait(1);
    assert_eq!(cluster.list(2, push(values(5..6))), Reply::Integer(1));
    assert_eq!(cluster.run(2, "k", Op::Deadline), Reply::Deadline(Some(None)));
    assert_eq!(cluster.list(1, pop(2)), Reply::Members(values(5..6)));
}

#[test]
fn indexes_from_either_end_select_and_trim_the_right_elements() {
    let indexes = [i64::MIN, -150, -100, -3, -1, 0, 40, 117, i64::MAX];
    let session = Terms { session: Some(Default::default()), ..Terms::default() };
    let (mut cluster, all) = (Cluster::new(), values(0..120));
    let ranges = indexes.into_iter().flat_map(|start| indexes.map(|stop| (start, stop)));
    for ((start, stop), terms) in ranges.zip([Terms::default(), serial(), session, serial()].iter().cycle()) {
        let mut run = |op: ListOp| cluster.run_with(1, "k", op.into(), terms.clone()).0.result.unwrap();
        let absolute = |index: i64| if index < 0 { 120 + index } else { index };
        let kept = (0..120).filter(|at| (absolute(start)..=absolute(stop)).contains(at));
        let wanted = Reply::Members(kept.map(|at| all[at as usize].clone()).collect());
        run(ListOp::Import { first: 0, values: all.clone() });
        assert_eq!(run(ListOp::Range { start, stop }), wanted, "{start} {stop}");
        run(ListOp::Trim { start, stop });
        assert_eq!(run(ALL), wanted, "trimmed to {start} {stop}");
    }
}

#[test]
fn pages_skip_and_repeat_nothing_while_the_list_is_popped() {
    let (mut cluster, mut after, mut read) = (Cluster::new(), None, Vec::new());
    cluster.list(0, push(values(0..450)));
    while read.is_empty() || after.is_some() {
        let page = cluster.list(1, ListOp::Page { from: End::Left, after, skip: 0, limit: 100 });
        let (elements, next) = list::page_of(&page).unwrap();
        cluster.list(2, ListOp::RemoveId { id: elements.last().unwrap().id.clone() });
        cluster.list(2, pop(30));
        read.extend(elements.into_iter().map(|element| element.value));
        after = next;
    }
    assert_eq!(read, values(0..450));
}

#[test]
fn insertions_beside_one_pivot_keep_their_order() {
    let mut cluster = Cluster::new();
    cluster.list(0, push(vec!["v0".into(), "v200".into()]));
    for (number, value) in values(1..200).into_iter().rev().enumerate() {
        cluster.list(number % 3, ListOp::Insert { before: false, pivot: "v0".into(), value });
    }
    assert_eq!(cluster.list(1, ALL), Reply::Members(values(0..201)));
}

#[test]
fn a_pop_whose_reply_would_be_too_large_removes_nothing() {
    let (mut cluster, large) = (Cluster::new(), vec![Bytes::from(vec![7; 8 << 20])]);
    (0..2).for_each(|_| drop(cluster.list(0, push(large.clone()))));
    let refused = cluster.run_with(0, "k", pop(2).into(), Terms::default()).0.result;
    assert!(matches!(refused, Err(RequestError::CollectionTooLarge { .. })));
    assert!(cluster.list(1, pop(1)) == Reply::Members(large));
    assert_eq!(cluster.list(1, ListOp::Length), Reply::Integer(1));
}
