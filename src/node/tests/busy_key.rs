//! The writes of many clients to one key share their round trips, and still run in sequence.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, Op, Reply, Request, SetExpiry};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;
use crate::node::injected_bugs::InjectedBug;
use crate::node::shortcuts::{Shortcut, Shortcuts};

const CLIENTS: usize = 30;

fn values(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("v{number}").into()).collect()
}

fn push(values: Vec<Bytes>) -> Op {
    ListOp::Push { end: End::Right, values, if_exists: false }.into()
}

fn pop(count: u64) -> Op {
    ListOp::Pop { end: End::Left, count }.into()
}

fn zadd(count: usize) -> Op {
    let members = values(count).into_iter().zip(0..).map(|(member, score)| (member, f64::from(score))).collect();
    SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into()
}

fn zpopmin() -> Op {
    SortedOp::RemoveRange { selection: Selection::new(Range::Rank(0, 0)), returns: true }.into()
}

fn distinct(replies: &[Reply]) -> usize {
    BTreeSet::from_iter(replies.iter().map(|reply| format!("{reply:?}"))).len()
}

fn members(reply: Reply) -> Vec<Bytes> {
    let Reply::Members(members) = reply else { panic!("{reply:?}") };
    members
}

impl Cluster {
    /// Sends the operations to the first owner, a millisecond apart. Returns their replies, and the most round trips of any.
    fn run_together(&mut self, ops: impl IntoIterator<Item = Op>) -> (Vec<Reply>, u64) {
        self.run_at_nodes(ops.into_iter().map(|op| (0, op)))
    }

    fn run_at_nodes(&mut self, ops: impl IntoIterator<Item = (usize, Op)>) -> (Vec<Reply>, u64) {
        let mut tickets = Vec::new();
        for (node, op) in ops {
            let request = self.request("k", op, Consistency::default());
            tickets.push(self.submit(node, request, Terms::default()));
        }
        let responses: Vec<_> = tickets.into_iter().map(|ticket| self.answer(ticket).0).collect();
        assert!(
            responses.iter().all(|response| response.receipt.coordinator == Some(self.nodes[0].0)),
            "{responses:?}"
        );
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
        Cluster::distant().run_together(values(CLIENTS).into_iter().map(|one| Op::from(add(one))));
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

#[test]
fn a_pop_at_one_takes_no_element_that_a_longer_pop_has_selected() {
    // Without rounds, each phase of the long pop takes a round trip.
    for delay_ms in [30, 90, 150] {
        let mut cluster = Cluster::distant();
        cluster.forbid_rounds();
        cluster.run(0, "k", push(values(3_000)));
        let long = cluster.request("k", pop(2_500), Consistency::default());
        let long = cluster.submit(0, long, Terms::default());
        (0..delay_ms).for_each(|_| cluster.tick(1));
        let short = cluster.request("k", pop(1), Consistency::ONE);
        let short = cluster.submit(0, short, Terms::default());
        let popped = [long, short].into_iter().flat_map(|ticket| members(cluster.answer(ticket).0.result.unwrap()));
        assert_eq!(BTreeSet::from_iter(popped).len(), 2_501, "after {delay_ms} ms");
    }
}

#[test]
fn pops_from_large_sets_share_their_round_trips_with_or_without_a_member() {
    let spop = |seed| Op::SetPick { count: 1, remove: true, repeat: false, seed };
    let sets =
        [(zadd(1_000), vec![zpopmin(); 90]), (Op::SetAdd { members: values(1_000) }, (0..90).map(spop).collect())];
    for ((fill, pops), nodes) in sets.iter().flat_map(|set| [(set, 3), (set, 2)]) {
        let mut cluster = Cluster::distant();
        cluster.run(0, "k", fill.clone());
        cluster.isolate((nodes == 2).then_some(2));
        let (popped, round_trips) = cluster.run_at_nodes((0..nodes).cycle().zip(pops.clone()));
        assert_eq!((distinct(&popped), round_trips), (pops.len(), 2), "{:?} on {nodes} nodes", pops[0]);
    }
}

#[test]
fn a_capped_list_takes_two_round_trips_for_each_push_and_trim() {
    let mut cluster = Cluster::distant();
    cluster.run(0, "k", push(values(1_000)));
    let trim = Op::from(ListOp::Trim { start: -1_000, stop: -1 });
    let (_, round_trips) =
        cluster.run_together((0..CLIENTS).flat_map(|_| [push(values(1)), trim.clone(), trim.clone()]));
    assert_eq!((cluster.run(1, "k", ListOp::Length.into()), round_trips), (Reply::Integer(1_000), 2));
}

#[test]
fn a_forwarded_pop_keeps_waiting_at_an_owner_whose_queue_is_long() {
    // Without rounds, each pop holds the key for two round trips.
    let mut cluster = Cluster::distant();
    cluster.forbid_rounds();
    cluster.run(0, "k", zadd(1_000));
    let (popped, _) = cluster.run_at_nodes([0, 1, 2].repeat(3).into_iter().map(|node| (node, zpopmin())));
    assert_eq!(distinct(&popped), 9);
}

#[test]
fn a_trim_that_finds_nothing_still_reaches_the_owners_that_have_the_elements() {
    for planted in [InjectedBug::None, InjectedBug::UnsharedWritesIgnored] {
        let (mut cluster, trim) = (Cluster::distant_with_bug(planted), Op::from(ListOp::Trim { start: 0, stop: 9 }));
        cluster.run(0, "k", push(values(20)));
        (cluster.repairs, cluster.cut) = (false, [(0, 1), (0, 2)].into());
        let alone = cluster.request("k", trim.clone(), Consistency::ONE);
        cluster.call(0, alone, Terms::default()).0.result.unwrap();
        cluster.cut.clear();
        cluster.run(0, "k", trim);
        cluster.isolate(Some(0));
        let length = if planted == InjectedBug::None { 10 } else { 20 };
        assert_eq!(cluster.run(1, "k", ListOp::Length.into()), Reply::Integer(length));
    }
}

#[test]
fn a_retry_pops_nothing_more_at_an_owner_that_has_the_removal_without_its_id() {
    for planted in [InjectedBug::None, InjectedBug::AttemptsUnasked] {
        let mut cluster = Cluster::distant_with_bug(planted);
        cluster.run(0, "k", push(values(3)));
        cluster.isolate(Some(0));
        let first = cluster.request("k", pop(1), Consistency::default());
        cluster.call(1, first.clone(), Terms::default()).0.result.unwrap();
        cluster.isolate(None);
        cluster.with_replica(0, |replica, _| replica.forget_recent(u64::MAX, 0));
        cluster.call(0, Request { attempt: Attempt::Retry, ..first }, Terms::default());
        let length = if planted == InjectedBug::None { 2 } else { 1 };
        assert_eq!(cluster.run(1, "k", ListOp::Length.into()), Reply::Integer(length));
    }
}

#[test]
fn sets_at_three_coordinators_take_two_round_trips_whichever_owner_answers_first() {
    let (mut cluster, mut tickets) = (Cluster::distant().with_rivals(&[1, 2]), Vec::new());
    for number in 0..600 {
        if number % 10 == 0 {
            cluster.stalled = Some((number / 10 % 3, cluster.now.mono_us + 4_000));
        }
        let request = cluster.request("k", put("v"), Consistency::default());
        tickets.push(cluster.submit(number % 3, request, Terms::default()));
    }
    let responses: Vec<_> = tickets.into_iter().map(|ticket| cluster.answer(ticket).0).collect();
    assert!(responses.iter().all(|response| response.result.is_ok()));
    assert_eq!(responses.iter().map(|response| response.receipt.took_us / ROUND_TRIP_US).max(), Some(2));
}

#[test]
fn a_set_wins_against_the_earlier_value_of_each_owner_that_acknowledges_it() {
    for (planted, winner) in [(InjectedBug::None, "last"), (InjectedBug::OneReportTrusted, "fastest clock")] {
        let mut cluster = Cluster::distant_with_bug(planted);
        (cluster.repairs, cluster.cut) = (false, [(1, 0), (1, 2), (2, 0), (2, 1)].into());
        for (node, ahead_ms, value) in [(1, 200, "fast clock"), (2, 450, "fastest clock")] {
            cluster.ahead_ms = Some((node, ahead_ms));
            let request = cluster.request("k", put(value), Consistency::ONE);
            cluster.call(node, request, Terms::default()).0.result.unwrap();
        }
        cluster.cut.clear();
        let all = Consistency { read: Level::All, write: Level::All, ..Consistency::default() };
        let replies = [put("last"), Op::Get].map(|op| {
            let request = cluster.request("k", op, all);
            cluster.call(0, request, Terms::default()).0.result.unwrap()
        });
        assert_eq!(replies[1], text(winner));
    }
}

#[test]
fn a_pop_does_not_take_a_popped_element_whose_push_arrives_during_its_pre_read() {
    for (planted, popped) in [(InjectedBug::None, "v0"), (InjectedBug::LateEntriesTrusted, "late")] {
        let mut cluster = Cluster::distant_with_bug(planted);
        cluster.forbid_rounds();
        cluster.run(0, "k", push(values(2)));
        cluster.wait(1);
        cluster.repairs = false;
        cluster.isolate(Some(0));
        let late = Op::from(ListOp::Push { end: End::Left, values: vec!["late".into()], if_exists: false });
        let request = cluster.request("k", late, Consistency::default());
        let pushed = cluster.submit(1, request, Terms::default());
        let delayed = cluster.copy_next_write();
        cluster.answer(pushed).0.result.unwrap();
        assert_eq!(cluster.run(1, "k", pop(1)), Reply::Members(vec!["late".into()]));
        cluster.isolate(None);
        let request = cluster.request("k", pop(1), Consistency::default());
        let ticket = cluster.submit(0, request, Terms::default());
        cluster.deliver(0, delayed);
        assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Members(vec![popped.into()])));
    }
}

#[test]
fn sloppy_pops_pass_a_pop_that_holds_the_key_and_awaits_a_stalled_owner() {
    for (node, strict_pops) in [(0, 1), (1, 1), (0, 8)] {
        let mut cluster = Cluster::distant();
        cluster.forbid_rounds();
        cluster.run(0, "k", push(values(3_000)));
        cluster.wait(1);
        let strict = Consistency { read: Level::All, owners_only: true, ..Consistency::default() };
        let counts = [2_500].into_iter().chain([1; 7]).take(strict_pops);
        let held = Vec::from_iter(counts.map(|count| {
            let request = Request { timeout_us: 8_000_000, ..cluster.request("k", pop(count), strict) };
            cluster.submit(0, request, Terms::default())
        }));
        // The long pop has selected the first elements, and the owner misses its second read phase.
        (0..70).for_each(|_| cluster.tick(1));
        cluster.stalled = Some((2, cluster.now.mono_us + 3_000_000));
        let (mut replies, _) = cluster.run_at_nodes(vec![(node, pop(1)); 5]);
        assert!(!cluster.answers.contains_key(&held[0]));
        replies.extend(held.into_iter().map(|ticket| cluster.answer(ticket).0.result.unwrap()));
        let popped = BTreeSet::from_iter(replies.into_iter().flat_map(members));
        assert_eq!(popped, BTreeSet::from_iter(values(2_504 + strict_pops)));
    }
}

impl Cluster {
    /// Makes the owners read each other's rows, instead of confirming their own copies.
    fn forbid_rounds(&mut self) {
        self.nodes.iter_mut().for_each(|(_, shard, _)| shard.set_shortcuts(Shortcuts::without(Shortcut::Round)));
    }
}
