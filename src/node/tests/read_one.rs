//! A node that does not own a key serves `READ one` from a nearby owner, and keeps to that owner.

use std::collections::BTreeSet;

use super::{Cluster, put, text};
use crate::data::consistency::Consistency;
use crate::data::op::{Op, Reply, Response};
use crate::data::terms::Terms;

fn at_one(cluster: &mut Cluster, node: usize, op: Op) -> Response {
    let request = cluster.request("k", op, Consistency::ONE);
    cluster.call(node, request, Terms::default()).0
}

#[test]
fn a_read_stays_within_its_zone() {
    let mut cluster = Cluster::of(&["a", "b", "c"].repeat(3), 1);
    cluster.run(0, "k", put("v"));
    cluster.delay_us = 50_000;
    for node in 3..9 {
        let began_us = cluster.now.mono_us;
        assert_eq!(at_one(&mut cluster, node, Op::Get).result, Ok(text("v")));
        assert!(cluster.now.mono_us - began_us < cluster.delay_us, "node {node} left its zone");
    }
}

#[test]
fn a_client_removes_its_own_write_although_the_nearby_owner_lacks_it() {
    let mut cluster = Cluster { cut: [(0, 1), (0, 2)].into(), ..Cluster::of(&["a", "b", "c"].repeat(2), 1) };
    for node in 3..6 {
        at_one(&mut cluster, node, put("v")).result.unwrap();
        assert_eq!(at_one(&mut cluster, node, Op::Delete).result, Ok(Reply::Bool(true)));
    }
}

#[test]
fn a_hot_key_uses_all_its_owners_and_each_node_keeps_to_one() {
    let mut cluster = Cluster::of(&["z"; 16], 1);
    cluster.run(0, "k", put("v"));
    let mut used = BTreeSet::new();
    for node in 3..16 {
        let [first, second] = [Op::Get, Op::Get].map(|op| at_one(&mut cluster, node, op).receipt.coordinator);
        assert_eq!(first, second);
        used.insert(first);
    }
    assert_eq!(used.len(), 3);
}

#[test]
fn another_zone_answers_while_the_nearby_owner_is_down() {
    let mut cluster = Cluster::of(&["a", "b", "c"].repeat(2), 1);
    cluster.run(0, "k", put("v"));
    cluster.isolate(Some(1));
    for node in 3..6 {
        assert_eq!(at_one(&mut cluster, node, Op::Get).result, Ok(text("v")));
    }
}
