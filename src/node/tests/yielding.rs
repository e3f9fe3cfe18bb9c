//! A node that yields passes its role on without a second coordinator, and one that is cut off releases its clients.

use std::sync::Arc;

use super::{Cluster, put};
use crate::data::consistency::Consistency;
use crate::data::failure::Overload;
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response};
use crate::data::terms::Terms;
use crate::data::unit::{Action, Claim, LockId};
use crate::node::event::{ClientRequest, Event, News};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;

impl Cluster {
    /// Gives the `informed` nodes a view in which exactly the `yielding` nodes yield.
    pub(super) fn announce_yielding(&mut self, yielding: &[usize], informed: &[usize]) {
        let view = yielding.iter().fold(self.view.clone(), |view, node| view.with_yielding(self.nodes[*node].0, true));
        informed.iter().for_each(|node| self.deliver(*node, Event::News(News::View(Arc::new(view.clone())))));
    }

    /// Returns the result of a write with a client's lease at the first node, and its duration in milliseconds.
    fn write_with_lease(&mut self, consistency: Consistency, lease_us: u64) -> (Result<Reply, RequestError>, u64) {
        let request = self.request("k", put("v"), consistency);
        self.requests += 1;
        let (ticket, began) = (self.requests, self.now);
        self.nodes[0].1.extend_lease(ticket, began.mono_us + lease_us);
        self.deliver(0, Event::Request(ClientRequest { ticket, request, terms: None, sole: false }));
        (self.answer(ticket).0.result, self.now.wall_ms - began.wall_ms)
    }
}

fn claim() -> Op {
    Op::SetRemove { members: vec!["job".into()] }
}

#[test]
fn the_first_owner_that_does_not_yield_coordinates() {
    let mut cluster = Cluster::new();
    for (yielding, first) in [(vec![0], 1), (vec![0, 1], 2), (vec![0, 1, 2], 0), (vec![], 0)] {
        cluster.announce_yielding(&yielding, &[0, 1, 2]);
        let began_ms = cluster.now.wall_ms;
        for node in 0..3 {
            let (response, _) = cluster.run_with(node, "k", claim(), Terms::default());
            assert_eq!(response.receipt.coordinator, Some(cluster.nodes[first].0), "{yielding:?}");
        }
        assert!(cluster.now.wall_ms - began_ms < 50, "{yielding:?}");
    }
}

#[test]
fn a_returning_first_owner_waits_for_the_commands_of_its_predecessor() {
    for (bug, winners) in [(InjectedBug::None, 1), (InjectedBug::SuccessorsStartAtOnce, 2)] {
        let mut cluster = Cluster::distant_with_bug(bug);
        cluster.run(1, "k", Op::SetAdd { members: vec!["job".into()] });
        cluster.announce_yielding(&[0], &[0, 1, 2]);
        cluster.wait(3);
        let [early, late] = [(); 2].map(|()| cluster.request("k", claim(), Consistency::default()));
        let early = cluster.submit(1, early, Terms::default());
        cluster.announce_yielding(&[], &[0, 1, 2]);
        let late = cluster.submit(0, late, Terms::default());
        let replies = [early, late].map(|ticket| cluster.answer(ticket).0.result.unwrap());
        assert_eq!(replies.iter().filter(|reply| **reply == Reply::Integer(1)).count(), winners, "{bug:?}");
    }
}

#[test]
fn a_node_that_has_yielded_without_a_link_reports_on_the_new_one() {
    let mut cluster = Cluster::new();
    cluster.isolated = Some(0);
    cluster.announce_yielding(&[0], &[0, 1, 2]);
    cluster.isolated = None;
    let (successor, began_ms) = (cluster.nodes[1].0, cluster.now.wall_ms);
    cluster.deliver(0, Event::News(News::RoundTrip(successor, 100)));
    cluster.run(1, "k", claim());
    assert!(cluster.now.wall_ms - began_ms < 50);
}

#[test]
fn a_first_owner_at_its_limit_stays_the_only_coordinator() {
    let mut cluster = Cluster::new();
    cluster.nodes[0] = cluster.boot(ShardOptions { requests_max: 0, ..ShardOptions::new(cluster.nodes[0].0) });
    let (response, _) = cluster.run_with(1, "k", claim(), Terms::default());
    assert!(matches!(response.result, Err(RequestError::Overloaded(_))), "{response:?}");
}

#[test]
fn a_first_owner_whose_lane_is_busy_stays_the_only_coordinator() {
    let mut cluster = Cluster { refuses_forwards: true, ..Cluster::new() };
    let (response, _) = cluster.run_with(1, "k", claim(), Terms::default());
    assert!(matches!(response.result, Err(RequestError::Overloaded(_))), "{response:?}");
}

#[test]
fn a_unit_that_outlasts_a_succession_loses_its_key() {
    let act = |cluster: &mut Cluster, action: Action| {
        let request = Request::new(Key::new("k"), Op::Exists).with_action(action);
        cluster.call(0, request, Terms::default()).0.result
    };
    let mut cluster = Cluster::new();
    let lock_id = LockId { unit: 1, node: cluster.nodes[0].0 };
    act(&mut cluster, Action::Lock { unit: 1, claim: Claim::Running, waited_us: 0, wait_us: 100_000 }).unwrap();
    cluster.announce_yielding(&[0], &[0, 1, 2]);
    for (ticks, is_held) in [(900, true), (150, false)] {
        (0..ticks).for_each(|_| cluster.tick(10));
        assert_eq!(act(&mut cluster, Action::Run(lock_id)).is_ok(), is_held);
    }
    let (response, _) = cluster.run_with(1, "k", claim(), Terms::default());
    assert_eq!((response.result, response.receipt.coordinator), (Ok(Reply::Integer(0)), Some(cluster.nodes[1].0)));
}

#[test]
fn a_successor_refuses_a_lock_in_time_while_its_predecessor_has_the_key() {
    let act = |cluster: &mut Cluster, node: usize, action: Action| {
        let request = Request::new(Key::new("k"), Op::Exists).with_action(action);
        let Response { result, receipt } = cluster.call(node, request, Terms::default()).0;
        (result, receipt.coordinator)
    };
    let lock = |claim| Action::Lock { unit: 1, claim, waited_us: 0, wait_us: 100_000 };
    for node in 0..3 {
        let mut cluster = Cluster::new();
        let [predecessor, successor] = [0, 1].map(|at| cluster.nodes[at].0);
        assert_eq!(act(&mut cluster, node, lock(Claim::Firm)), (Ok(Reply::Bool(true)), Some(predecessor)));
        cluster.announce_yielding(&[0], &[0, 1, 2]);
        assert_eq!(act(&mut cluster, node, lock(Claim::Reserved)), (Ok(Reply::Integer(0)), Some(successor)));
        act(&mut cluster, node, Action::End(LockId { unit: 1, node: predecessor })).0.unwrap();
        assert_eq!(act(&mut cluster, node, lock(Claim::Reserved)), (Ok(Reply::Bool(true)), Some(successor)));
    }
}

#[test]
fn an_owner_that_has_not_noticed_its_return_grants_no_lock() {
    let mut cluster = Cluster::new();
    let view = cluster.view.with_up(cluster.nodes[1].0, false).with_up(cluster.nodes[2].0, false);
    cluster.deliver(0, Event::News(News::View(Arc::new(view))));
    let action = Action::Lock { unit: 1, claim: Claim::Running, waited_us: 0, wait_us: 100_000 };
    let request = Request::new(Key::new("k"), Op::Exists).with_action(action);
    let (response, _) = cluster.call(1, request, Terms::default());
    assert_eq!(response.receipt.coordinator, Some(cluster.nodes[1].0));
}

#[test]
fn a_sender_with_the_old_order_is_sent_back() {
    let mut cluster = Cluster::new();
    cluster.announce_yielding(&[0], &[0, 1]);
    let request = cluster.request("k", claim(), Consistency::default());
    let ticket = cluster.submit(2, request, Terms::default());
    (0..20).for_each(|_| cluster.tick(1));
    assert!(!cluster.answers.contains_key(&ticket));
    cluster.announce_yielding(&[0], &[2]);
    assert_eq!(cluster.answer(ticket).0.receipt.coordinator, Some(cluster.nodes[1].0));
}

#[test]
fn a_successor_runs_nothing_before_it_has_learned_the_order() {
    let mut cluster = Cluster::new();
    cluster.announce_yielding(&[0], &[2]);
    let request = cluster.request("k", claim(), Consistency::default());
    let ticket = cluster.submit(2, request, Terms::default());
    (0..600).for_each(|_| cluster.tick(1));
    assert!(!cluster.answers.contains_key(&ticket));
    cluster.announce_yielding(&[0], &[0, 1]);
    assert_eq!(cluster.answer(ticket).0.receipt.coordinator, Some(cluster.nodes[1].0));
}

#[test]
fn a_long_unit_keeps_its_key_despite_a_cut_link_or_a_second_succession() {
    let act = |cluster: &mut Cluster, action: Action| {
        let request = Request::new(Key::new("k"), Op::Exists).with_action(action);
        cluster.call(0, request, Terms::default()).0.result.unwrap();
    };
    for (cut, yielding) in [(None, vec![0]), (Some((0, 1)), vec![0]), (None, vec![0, 1])] {
        let mut cluster = Cluster::new();
        let lock_id = LockId { unit: 1, node: cluster.nodes[0].0 };
        let hold_for_a_second = |cluster: &mut Cluster| {
            for _ in 0..100 {
                cluster.tick(10);
                act(cluster, Action::Renew(lock_id));
            }
        };
        act(&mut cluster, Action::Lock { unit: 1, claim: Claim::Running, waited_us: 0, wait_us: 100_000 });
        cluster.cut.extend(cut);
        cluster.announce_yielding(&[0], &[0, 1, 2]);
        hold_for_a_second(&mut cluster);
        let request = cluster.request("k", claim(), Consistency::default());
        let ticket = cluster.submit(1, request, Terms::default());
        cluster.announce_yielding(&yielding, &[0, 1, 2]);
        hold_for_a_second(&mut cluster);
        assert!(!cluster.answers.contains_key(&ticket), "{cut:?} {yielding:?}");
        act(&mut cluster, Action::End(lock_id));
        let (response, _) = cluster.answer(ticket);
        assert_eq!(response.result, Ok(Reply::Integer(0)));
        assert_eq!(response.receipt.coordinator, Some(cluster.nodes[yielding.len()].0));
    }
}

#[test]
fn a_node_that_is_cut_off_releases_a_client_with_a_lease() {
    let (mut cluster, quorum) = (Cluster::new(), Consistency::default());
    assert_eq!(cluster.write_with_lease(quorum, 0).0, Err(Overload::LeaseEnded.into()));
    cluster.cut.extend([(0, 1), (0, 2)]);
    for (outcome, most_ms) in [(Outcome::Unknown, 150), (Outcome::NotApplied, 0)] {
        let (result, took_ms) = cluster.write_with_lease(quorum, 90_000);
        assert_eq!(result.unwrap_err().outcome(), outcome);
        assert!(took_ms <= most_ms, "{took_ms} ms");
    }
    assert!(cluster.write_with_lease(Consistency::ONE, 90_000).0.is_ok());
}

#[test]
fn a_read_spares_an_owner_that_yields() {
    for yielding in [1, 2] {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", put("v"));
        cluster.announce_yielding(&[yielding], &[0, 1, 2]);
        let acks = cluster.run_with(0, "k", Op::Get, Terms::default()).0.receipt.acks;
        assert!(acks.len() == 2 && acks.iter().all(|ack| ack.node != cluster.nodes[yielding].0), "{acks:?}");
    }
}
