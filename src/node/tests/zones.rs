//! At `LocalQuorum`, a key has one first owner for all zones, and a request reaches it with one round trip.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, Request, Response, SetExpiry};
use crate::data::terms::Terms;
use crate::data::unit::{Action, Claim, LockId};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions};

const LOCAL: Consistency = Consistency { read: Level::LocalQuorum, write: Level::LocalQuorum, ..Consistency::ONE };

/// Starts the first owner alone in one zone. The other zone has the owners 1 and 2, and the fallback node 3.
fn two_zones(planted: InjectedBug) -> Cluster {
    let start = |alone: usize| Cluster::of(&[0, 1, 2, 3].map(|at| if at == alone { "a" } else { "b" }), 1);
    let mut cluster = (0..4).map(start).find(|it| it.view.zone_name(it.nodes[0].0) == "a").unwrap();
    cluster.nodes =
        cluster.nodes.iter().map(|(id, ..)| cluster.boot(ShardOptions { planted, ..ShardOptions::new(*id) })).collect();
    cluster.wait(5);
    cluster.delay_us = ROUND_TRIP_US / 2;
    // The nodes measure their round trips.
    for node in (0..4).cycle().take(40) {
        cluster.run(node, "other", append());
    }
    settle(&mut cluster);
    cluster
}

fn settle(cluster: &mut Cluster) {
    (0..100).for_each(|_| cluster.tick(5));
}

fn push() -> Op {
    ListOp::Push { end: End::Right, values: vec!["job".into()], if_exists: false }.into()
}

fn pop() -> Op {
    ListOp::Pop { end: End::Left, count: 1 }.into()
}

fn job() -> Reply {
    Reply::Members(vec!["job".into()])
}

fn append() -> Op {
    Op::Append { value: "x".into() }
}

fn claim() -> Op {
    Op::Set { value: "v".into(), expiry: SetExpiry::Never, condition: Condition::Absent, old: false }
}

fn send(cluster: &mut Cluster, node: usize, key: &str, op: Op) -> RequestTicket {
    let request = cluster.request(key, op, LOCAL);
    cluster.submit(node, request, Terms::default())
}

/// Returns the response to a request, and its round trips between the zones.
fn timed(cluster: &mut Cluster, node: usize, key: &str, op: Op) -> (Response, u64) {
    let (began_us, ticket) = (cluster.now.mono_us, send(cluster, node, key, op));
    await_timed(cluster, ticket, began_us)
}

fn await_timed(cluster: &mut Cluster, ticket: RequestTicket, began_us: u64) -> (Response, u64) {
    (cluster.answer(ticket).0, (cluster.now.mono_us - began_us + ROUND_TRIP_US / 2) / ROUND_TRIP_US)
}

#[test]
fn a_command_takes_one_round_trip_if_its_first_owner_is_in_another_zone() {
    let mut cluster = two_zones(InjectedBug::None);
    for node in 0..4 {
        let at_ms = Some(cluster.now.wall_ms + 60_000);
        for (key, op, reply) in [
            ("k", claim(), Reply::Bool(true)),
            ("k", claim(), Reply::Bool(false)),
            ("k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }, Reply::Bool(true)),
            ("k", Op::GetExpire { at_ms: Some(None) }, text("v")),
            ("queue", push(), Reply::Integer(1)),
            ("queue", pop(), job()),
        ] {
            let (Response { result, receipt }, trips) = timed(&mut cluster, node, &format!("{key}{node}"), op);
            assert_eq!((result, trips), (Ok(reply), u64::from(node > 0)), "node {node}");
            assert_eq!(receipt.coordinator, Some(cluster.nodes[0].0));
            assert!(node == 0 || receipt.missing.is_empty(), "{receipt:?}");
            settle(&mut cluster);
        }
    }
}

#[test]
fn a_command_sees_a_write_of_its_zone_that_is_still_on_its_way() {
    let mut cluster = two_zones(InjectedBug::None);
    assert_eq!(timed(&mut cluster, 2, "k", put("v")).1, 0);
    let (response, trips) = timed(&mut cluster, 1, "k", append());
    assert_eq!((response.result, trips), (Ok(Reply::Integer(2)), 1));
}

#[test]
fn a_write_without_effect_takes_one_round_trip_although_its_zone_lacks_the_cause() {
    let mut cluster = two_zones(InjectedBug::None);
    timed(&mut cluster, 0, "k", claim());
    let (response, trips) = timed(&mut cluster, 1, "k", claim());
    assert_eq!((response.result, trips), (Ok(Reply::Bool(false)), 1));
}

#[test]
fn a_command_under_a_lock_takes_one_round_trip() {
    let mut cluster = two_zones(InjectedBug::None);
    let lock = Action::LockAndConfirm { unit: 1, claim: Claim::Firm, waited_us: 0, wait_us: 0 };
    let request = Request { op_id: None, ..cluster.request("k", Op::Exists, LOCAL) }.with_action(lock);
    assert_eq!(cluster.call(1, request, Terms::default()).0.result, Ok(Reply::Bool(true)));
    for (op, reply) in [(push(), Reply::Integer(1)), (pop(), job())] {
        settle(&mut cluster);
        let run = Action::Run(LockId { unit: 1, node: cluster.nodes[0].0 });
        let (began_us, request) = (cluster.now.mono_us, cluster.request("k", op, LOCAL).with_action(run));
        let ticket = cluster.submit(1, request, Terms::default());
        let (response, trips) = await_timed(&mut cluster, ticket, began_us);
        assert_eq!((response.result, trips), (Ok(reply), 1));
    }
}

#[test]
fn one_client_of_all_zones_wins() {
    let mut cluster = two_zones(InjectedBug::None);
    timed(&mut cluster, 0, "queue", push());
    for (key, op, won) in
        [("lock", claim(), Reply::Bool(true)), ("queue", pop(), job()), ("log", append(), Reply::Integer(4))]
    {
        settle(&mut cluster);
        let tickets = [3, 2, 1, 0].map(|node| send(&mut cluster, node, key, op.clone()));
        let replies = tickets.map(|ticket| cluster.answer(ticket).0.result.unwrap());
        assert_eq!(replies.iter().filter(|reply| **reply == won).count(), 1, "{replies:?}");
    }
}

#[test]
fn a_first_owner_that_has_missed_a_write_reads_the_zone() {
    for (planted, length) in [(InjectedBug::None, 2), (InjectedBug::ZoneVouchersUncompared, 1)] {
        let mut cluster = Cluster { repairs: false, cut: [(2, 0)].into(), ..two_zones(planted) };
        timed(&mut cluster, 2, "k", put("v"));
        cluster.cut.clear();
        assert_eq!(timed(&mut cluster, 1, "k", append()).0.result, Ok(Reply::Integer(length)));
    }
}

#[test]
fn a_reply_waits_for_a_fallback_node_if_an_owner_in_the_zone_misses_the_write() {
    for planted in [InjectedBug::None, InjectedBug::ZoneRepliesUnchecked] {
        let mut cluster = Cluster { repairs: false, cut: [(0, 2)].into(), ..two_zones(planted) };
        let (Response { result, receipt }, _) = timed(&mut cluster, 1, "k", push());
        assert_eq!((result, cluster.key_rows(2)), (Ok(Reply::Integer(1)), 0));
        assert_eq!(receipt.missing.contains(&cluster.nodes[2].0), planted == InjectedBug::None);
    }
}

#[test]
fn a_durable_write_waits_for_its_fsyncs() {
    let mut cluster = two_zones(InjectedBug::None);
    let request = cluster.request("k", push(), Consistency { durable: Some(Level::LocalQuorum), ..LOCAL });
    let (Response { result, receipt }, _) = cluster.call(1, request, Terms::default());
    assert_eq!((result, receipt.acks.iter().filter(|ack| ack.fsynced).count()), (Ok(Reply::Integer(1)), 3));
}
