//! At `LocalQuorum`, each zone has its own first owner, so no request waits for another zone.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::list::{End, ListOp};
use crate::data::op::{DeadlineCondition, Op, Reply, Request, Response};
use crate::data::terms::Terms;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::ring::record::OUTCOMES_VERSION;
use crate::wire::unit::{Action, Claim, Envelope, LockId};

const LOCAL: Consistency = Consistency { read: Level::LocalQuorum, write: Level::LocalQuorum, ..Consistency::ONE };

/// Starts two owners in one zone, and an owner and a fallback node in the other.
fn two_zones() -> Cluster {
    Cluster { delay_us: ROUND_TRIP_US / 2, ..Cluster::of(&["a", "a", "b", "b"], 1) }
}

fn push() -> Op {
    ListOp::Push { end: End::Right, values: vec!["job".into()], if_exists: false }.into_op()
}

fn pop() -> Op {
    ListOp::Pop { end: End::Left, count: 1 }.into_op()
}

#[track_caller]
fn call_in_zone(cluster: &mut Cluster, node: usize, request: Request) -> Response {
    let began_us = cluster.now.mono_us;
    let (response, _) = cluster.call(node, request, Terms::default());
    assert!(cluster.now.mono_us - began_us < ROUND_TRIP_US / 2, "node {node} has waited for the other zone");
    response
}

#[test]
fn expiries_pushes_and_pops_wait_for_no_other_zone() {
    for node in 0..4 {
        let mut cluster = two_zones();
        let at_ms = Some(cluster.now.wall_ms + 60_000);
        for (key, op, reply) in [
            ("k", put("v"), Reply::Bool(true)),
            ("k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }, Reply::Bool(true)),
            ("k", Op::GetExpire { at_ms: Some(None) }, text("v")),
            ("queue", push(), Reply::Integer(1)),
            ("queue", pop(), Reply::Members(vec!["job".into()])),
        ] {
            let request = cluster.request(key, op, LOCAL);
            assert_eq!(call_in_zone(&mut cluster, node, request).result, Ok(reply));
        }
    }
}

#[test]
fn a_unit_waits_for_no_other_zone_even_if_it_may_be_a_retry() {
    for (node, fresh) in (0..4).flat_map(|node| [(node, true), (node, false)]) {
        let mut cluster = two_zones();
        let lock = Action::LockAndConfirm { unit: 1, claim: Claim::Firm, waited_us: 0, wait_us: 0 };
        let request = Request { op_id: None, ..cluster.request("k", lock.into_op(), LOCAL) };
        let grantor = call_in_zone(&mut cluster, node, request).receipt.coordinator.unwrap();
        let op = Envelope { action: Action::Run(LockId { unit: 1, node: grantor }), op: push() }.into_op();
        let request = Request { fresh, ..cluster.request("k", op, LOCAL) };
        assert_eq!(call_in_zone(&mut cluster, node, request).result, Ok(Reply::Integer(1)));
    }
}

/// Returns the number of nodes that coordinate the pops of all nodes' clients.
fn first_owners(mut cluster: Cluster, consistency: Consistency) -> usize {
    let mut coordinators = Vec::new();
    for node in 0..4 {
        let request = cluster.request("k", pop(), consistency);
        coordinators.push(cluster.call(node, request, Terms::default()).0.receipt.coordinator.unwrap());
    }
    coordinators.sort_unstable();
    coordinators.dedup();
    coordinators.len()
}

#[test]
fn each_zone_has_one_first_owner() {
    for (planted, expected) in [(InjectedBug::None, 2), (InjectedBug::LocalQuorumsLeaveZone, 1)] {
        let mut cluster = two_zones();
        cluster.nodes = cluster
            .nodes
            .iter()
            .map(|(id, ..)| cluster.boot(ShardOptions { planted, ..ShardOptions::new(*id) }))
            .collect();
        cluster.wait(5);
        assert_eq!(first_owners(cluster, LOCAL), expected, "{planted:?}");
    }
}

#[test]
fn a_quorum_read_or_an_earlier_cluster_version_keeps_one_first_owner() {
    assert_eq!(first_owners(two_zones(), Consistency { read: Level::Quorum, ..LOCAL }), 1);
    let mut cluster = two_zones();
    cluster.set_version(OUTCOMES_VERSION);
    assert_eq!(first_owners(cluster, LOCAL), 1);
}
