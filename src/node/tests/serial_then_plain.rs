//! Plain requests that follow an acknowledged serial write of which only the leader knows the decision.

use super::serial::{serial, typed_writes};
use super::*;
use crate::data::id::Partition;
use crate::data::op::{Outcome, ScanRequest};
use crate::wire::levels::LevelBody;

fn strict() -> Consistency {
    Consistency { owners_only: true, ..Consistency::default() }
}

/// Returns a cluster in which node 0 has acknowledged `write` and is cut off. Only node 1 has accepted the write, and it
/// has not heard the decision.
fn after_lost_decision(write: Op) -> Cluster {
    lose_decision(Cluster::of(&["a", "b", "c"], 1), write)
}

fn lose_decision(mut cluster: Cluster, write: Op) -> Cluster {
    cluster.delay_us = 20_000;
    cluster.serially(0, Op::Exists).unwrap();
    cluster.cut = BTreeSet::from([(0, 2), (2, 0)]);
    let request = cluster.request("k", write, Consistency::default());
    let ticket = cluster.submit(0, request, serial());
    while cluster.nodes[1].1.undecided_writes(Partition(0)) == 0 {
        cluster.tick(1);
    }
    cluster.cut.insert((0, 1));
    cluster.answer(ticket).0.result.unwrap();
    cluster.cut.insert((1, 0));
    cluster
}

impl Cluster {
    fn plainly(&mut self, node: usize, op: Op, consistency: Consistency) -> Response {
        let request = self.request("k", op, consistency);
        self.call(node, request, Terms::default()).0
    }

    fn lose_serial_messages(&mut self, seconds: u64) {
        for _ in 0..seconds * 100 {
            self.queue.retain(|_, (_, event)| match event {
                Some(Event::Peer(received)) => !matches!(received.message.level(), Some(LevelBody::Serial(_))),
                _ => true,
            });
            self.tick(10);
        }
    }

    /// Makes the two connected nodes see node 0 as down, without letting time pass.
    fn mark_leader_down(&mut self) {
        let view = Arc::new(self.view.clone().with_up(self.nodes[0].0, false));
        [1, 2].into_iter().for_each(|node| self.deliver(node, Event::News(News::View(view.clone()))));
    }
}

#[test]
fn a_quorum_read_of_any_type_sees_the_write() {
    let mut reference = Cluster::new();
    for (write, read) in typed_writes() {
        reference.run(0, "k", Op::Delete);
        reference.run(0, "k", write.clone());
        let expected = reference.run(0, "k", read.clone());
        for (node, consistency) in [(1, strict()), (2, strict()), (1, Consistency::default()), (2, Default::default())]
        {
            let mut cluster = after_lost_decision(write.clone());
            let reply = cluster.plainly(node, read.clone(), consistency).result;
            assert_eq!(reply.as_ref(), Ok(&expected), "{read:?} at node {node}");
        }
    }
}

#[test]
fn a_plain_write_replaces_or_removes_a_value_of_any_type() {
    for (write, _) in typed_writes() {
        for (node, op) in [(1, put("0")), (2, put("0")), (1, Op::Delete), (2, Op::Delete)] {
            let mut cluster = after_lost_decision(write.clone());
            cluster.mark_leader_down();
            assert_eq!(cluster.plainly(node, op.clone(), strict()).result, Ok(Reply::Bool(true)), "{write:?} {op:?}");
            cluster.cut.clear();
            cluster.isolate(None);
            let kinds = if op == Op::Delete { Vec::new() } else { vec![crate::data::op::Type::String] };
            assert_eq!(cluster.run(0, "k", Op::Kinds), Reply::Kinds(kinds), "{write:?} {op:?} at node {node}");
            assert_eq!(cluster.run(0, "k", Op::Get), if op == Op::Delete { Reply::Value(None) } else { text("0") });
        }
    }
}

#[test]
fn a_plain_condition_sees_the_write() {
    for node in [1, 2] {
        let mut cluster = after_lost_decision(put("held"));
        cluster.mark_leader_down();
        assert_eq!(cluster.plainly(node, cluster.lock(9_000), strict()).result, Ok(Reply::Bool(false)));
    }
}

#[test]
fn a_scan_lists_the_key() {
    for node in [1, 2] {
        let mut cluster = after_lost_decision(put("v"));
        cluster.mark_leader_down();
        let scan = ScanRequest { limit: 10, ..ScanRequest::new(Partition(0)) };
        cluster.deliver(node, Event::Scan { ticket: 0, scan });
        (0..200).for_each(|_| cluster.tick(10));
        assert_eq!(cluster.pages[0].clone().into_keys().unwrap().keys.len(), 1);
    }
}

#[test]
fn other_keys_and_the_level_one_do_not_wait() {
    let mut cluster = after_lost_decision(put("v"));
    cluster.mark_leader_down();
    assert_eq!(cluster.plainly(1, Op::Get, Consistency::ONE).result, Ok(Reply::Value(None)));
    cluster.run(1, "other", put("v"));
    assert_eq!(cluster.run(2, "other", Op::Get), text("v"));
    assert_eq!(cluster.count("serial_decisions_awaited_total"), 0);
}

#[test]
fn without_a_decision_only_strict_requests_fail() {
    let mut cluster = after_lost_decision(put("v"));
    cluster.wipe(2);
    cluster.mark_leader_down();
    assert!(cluster.plainly(1, Op::Get, strict()).result.is_err());
    let refusal = cluster.plainly(1, put("w"), strict()).result.unwrap_err();
    assert_eq!(refusal.outcome(), Outcome::NotApplied, "{refusal}");
    let sloppy = cluster.plainly(1, Op::Get, Consistency::default());
    assert!(sloppy.result.is_ok() && sloppy.receipt.is_degraded(), "{sloppy:?}");
    cluster.plainly(1, put("w"), Consistency::default()).result.unwrap();
}

#[test]
fn a_coordinator_does_not_count_its_own_copy_before_the_decision() {
    for (planted, value) in
        [(InjectedBug::None, text("v")), (InjectedBug::UndecidedCoordinatorCounts, Reply::Value(None))]
    {
        let mut cluster = lose_decision(Cluster::of(&["a", "b", "c"], 1).with_bug_everywhere(planted), put("v"));
        assert_eq!(cluster.plainly(1, Op::Get, strict()).result, Ok(value));
    }
}

#[test]
fn a_wiped_owner_counts_only_once_it_has_its_vote() {
    let mut cluster = Cluster { compares_ids: true, ..after_lost_decision(put("v")) };
    cluster.wipe(0);
    cluster.cut.clear();
    // The replica catches up, but all serial messages are lost, so the write stays only in the vote of node 1.
    cluster.lose_serial_messages(5);
    cluster.queue.clear();
    cluster.isolated = Some(1);
    for node in [0, 2] {
        let reply = cluster.plainly(node, Op::Get, strict()).result;
        assert!(reply.is_err(), "{reply:?} at node {node}");
    }
    cluster.isolate(None);
    cluster.wait(10);
    cluster.isolate(Some(1));
    assert_eq!(cluster.plainly(0, Op::Get, strict()).result, Ok(text("v")));
}

#[test]
fn the_replies_of_all_owners_do_not_replace_the_decision() {
    let mut cluster = after_lost_decision(put("v"));
    cluster.wipe(0);
    cluster.cut.clear();
    let request = cluster.request("k", Op::Get, strict());
    let ticket = cluster.submit(1, request, Terms::default());
    cluster.lose_serial_messages(3);
    let reply = cluster.answer(ticket).0.result;
    assert!(reply.is_err(), "{reply:?}");
}

#[test]
fn a_scan_of_a_majority_fails_without_the_decision() {
    let mut cluster = Cluster { scan_errors: Some(Vec::new()), ..after_lost_decision(put("v")) };
    cluster.mark_leader_down();
    let scan = ScanRequest { limit: 10, ..ScanRequest::new(Partition(0)) };
    cluster.deliver(1, Event::Scan { ticket: 0, scan });
    cluster.lose_serial_messages(3);
    assert_eq!(cluster.scan_errors.unwrap().len(), 1, "{:?}", cluster.pages);
}
