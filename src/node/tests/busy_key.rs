//! The writes of many clients to one key share their round trips, and still run in sequence.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Cluster, ROUND_TRIP_US};
use crate::data::consistency::Consistency;
use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, Op, Reply, SetExpiry};
use crate::data::sorted::{ScoreRule, SortedOp};
use crate::data::terms::Terms;

const CLIENTS: usize = 30;

fn values(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("v{number}").into()).collect()
}

fn push(values: Vec<Bytes>) -> Op {
    ListOp::Push { end: End::Right, values, if_exists: false }.into_op()
}

fn pop(count: u64) -> Op {
    ListOp::Pop { end: End::Left, count }.into_op()
}

fn members(reply: Reply) -> Vec<Bytes> {
    let Reply::Members(members) = reply else { panic!("{reply:?}") };
    members
}

impl Cluster {
    /// Sends the operations to the first owner, a millisecond apart. Returns their replies, and the most round trips of any.
    fn run_together(&mut self, ops: impl IntoIterator<Item = Op>) -> (Vec<Reply>, u64) {
        let mut tickets = Vec::new();
        for op in ops {
            let request = self.request("k", op, Consistency::default());
            tickets.push(self.submit(0, request, Terms::default()));
        }
        let responses: Vec<_> = tickets.into_iter().map(|ticket| self.answer(ticket).0).collect();
        let round_trips = responses.iter().map(|response| response.receipt.took_us / ROUND_TRIP_US).max().unwrap();
        (responses.into_iter().map(|response| response.result.unwrap()).collect(), round_trips)
    }
}

#[test]
fn pushes_and_pops_take_two_round_trips_however_many_wait() {
    let mut cluster = Cluster::distant();
    let (lengths, round_trips) = cluster.run_together(values(CLIENTS).into_iter().map(|value| push(vec![value])));
    assert_eq!((lengths, round_trips), ((1..=CLIENTS as i64).map(Reply::Integer).collect(), 2));
    let (popped, round_trips) = cluster.run_together(vec![pop(1); CLIENTS + 3]);
    assert_eq!((popped.into_iter().flat_map(members).collect(), round_trips), (values(CLIENTS), 2));
}

#[test]
fn one_of_many_conditional_writes_succeeds() {
    let claim = |value| Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Absent, old: false };
    let mut cluster = Cluster::distant();
    for ops in [values(CLIENTS).into_iter().map(claim).collect(), vec![Op::Delete; CLIENTS]] {
        let (replies, round_trips) = cluster.run_together(ops);
        let successes = replies.iter().filter(|reply| matches!(reply, Reply::Bool(true) | Reply::Integer(1))).count();
        assert_eq!((successes, round_trips), (1, 2), "{replies:?}");
    }
}

#[test]
fn additions_to_a_sorted_set_take_two_round_trips_however_many_wait() {
    let add = |member| SortedOp::Add { members: vec![(member, 1.0)], rule: ScoreRule::ALWAYS, counts_changes: false };
    let (replies, round_trips) =
        Cluster::distant().run_together(values(CLIENTS).into_iter().map(|one| add(one).into_op()));
    assert!(replies.iter().all(|reply| *reply == Reply::Integer(1)) && round_trips <= 2, "{round_trips}: {replies:?}");
}

#[test]
fn an_owner_that_has_missed_many_writes_pops_each_element_once() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", push(values(600)));
    cluster.repairs = false;
    cluster.isolate(Some(0));
    cluster.run(1, "k", pop(600));
    cluster.run(1, "k", push(values(900)));
    cluster.isolate(None);
    let (popped, _) = cluster.run_together(vec![pop(1); 5]);
    assert_eq!(BTreeSet::from_iter(popped.into_iter().flat_map(members)), BTreeSet::from_iter(values(5)));
}

#[test]
fn no_write_takes_an_element_that_a_longer_one_has_selected() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", push(values(3_000)));
    // The second pop needs two read phases, and the later pops are answered between them.
    let (popped, _) = cluster.run_together([1, 2_500].into_iter().chain([1; CLIENTS]).map(pop));
    let popped: Vec<Bytes> = popped.into_iter().flat_map(members).collect();
    assert_eq!(popped.len(), 2_501 + CLIENTS);
    assert_eq!(BTreeSet::from_iter(popped), BTreeSet::from_iter(values(2_501 + CLIENTS)));
}
