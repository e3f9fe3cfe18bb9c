//! Zone-aware consistency levels: which nodes they wait for, and where the copies are stored.

use std::sync::Arc;

use bytes::Bytes;
use tidewater::data::consistency::{Ack, Consistency, Level};
use tidewater::data::id::NodeId;
use tidewater::data::op::{Condition, Op, Reply, RequestError, SetExpiry};
use tidewater::ring::layout::Layout;
use tidewater::ring::view::View;

use super::cluster::{Cluster, layout_of_zones, placement};

fn add() -> Op {
    Op::SetAdd { members: vec![Bytes::from_static(b"x")] }
}

fn at(level: Level) -> Consistency {
    Consistency { read: level, write: level, ..Consistency::default() }
}

/// Returns the owner that an acknowledgement counts for.
fn place(ack: &Ack) -> NodeId {
    ack.stand_in_for.unwrap_or(ack.node)
}

/// Returns the view, the owners of the key and the other members.
fn owners(layout: &Arc<Layout>) -> (View, Vec<NodeId>, Vec<NodeId>) {
    let (owners, others) = placement(layout);
    (View::new(layout.clone()), owners, others)
}

/// Marks the node as down in the views of all other nodes.
fn lose(cluster: &mut Cluster, layout: &Arc<Layout>, node: NodeId) {
    let others = layout.members.iter().map(|member| member.id).filter(|other| *other != node);
    others.for_each(|other| cluster.set_liveness(other, node, false));
}

#[test]
fn each_quorum_is_met_in_each_zone_or_not_at_all() {
    let layout = layout_of_zones(&["a1", "a2", "a3", "b1", "b2", "b3"], 3);
    let (view, owners, _) = owners(&layout);
    let is_alone =
        |owner: &&NodeId| owners.iter().filter(|other| view.zone_of(**other) == view.zone_of(**owner)).count() == 1;
    let alone = *owners.iter().find(is_alone).unwrap();
    let (zone, here) = (view.zone_of(alone), *owners.iter().find(|owner| **owner != alone).unwrap());

    let mut cluster = Cluster::new(&layout);
    lose(&mut cluster, &layout, alone);
    let response = cluster.run_with(here, at(Level::EachQuorum), add());
    assert_eq!(response.result, Ok(Reply::Integer(1)));
    let fallback = response.receipt.acks.iter().find(|ack| place(ack) == alone).expect("its place is filled");
    assert_eq!(fallback.zone, zone);
    let read = cluster.run_with(here, at(Level::EachQuorum), Op::SetMembers);
    assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])), "the fallback node has the hint");

    let others: Vec<NodeId> =
        layout.members.iter().map(|member| member.id).filter(|node| view.zone_of(*node) != zone).collect();
    cluster.cut_off(&others);
    for op in [add(), Op::SetMembers] {
        let response = cluster.run_with(here, at(Level::EachQuorum), op);
        assert!(matches!(response.result, Err(RequestError::Unavailable { .. })), "{response:?}");
    }
}

#[test]
fn a_local_quorum_is_that_of_the_node_that_was_asked() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    let (view, owners, others) = owners(&layout);
    for asked in others {
        let near = *owners.iter().find(|owner| view.zone_of(**owner) == view.zone_of(asked)).unwrap();
        // The local owner is unreachable but not yet marked down.
        let mut cluster = Cluster::new(&layout);
        cluster.unreachable = vec![near];
        let response = cluster.run_with(asked, at(Level::LocalQuorum), add());
        assert_eq!(response.result, Ok(Reply::Integer(1)));
        assert!(response.receipt.acks.iter().any(|ack| place(ack) == near), "{response:?}");
        // Once it is marked down, the read can still succeed, unless it requires owners of this zone.
        lose(&mut cluster, &layout, near);
        let read = cluster.run_with(asked, at(Level::LocalQuorum), Op::SetMembers);
        assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])));
        let strict = Consistency { owners_only: true, ..at(Level::LocalQuorum) };
        let read = cluster.run_with(asked, strict, Op::SetMembers);
        assert!(matches!(read.result, Err(RequestError::Unavailable { .. })), "{read:?}");
    }
}

/// The coordinator must not wait until the deadline for the only owner in the client's zone.
#[test]
fn a_read_falls_back_to_another_zone_if_its_own_is_unresponsive() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2", "c1", "c2"], 3);
    let (view, owners, others) = owners(&layout);
    for asked in others {
        let near = *owners.iter().find(|owner| view.zone_of(**owner) == view.zone_of(asked)).unwrap();
        let mut cluster = Cluster::new(&layout);
        assert_eq!(cluster.run_with(owners[0], Consistency::default(), add()).result, Ok(Reply::Integer(1)));
        cluster.unreachable = vec![near];
        let read = cluster.run_with(asked, at(Level::LocalQuorum), Op::SetMembers);
        assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])), "{:?}", read.receipt);
    }
}

#[test]
fn a_fallback_node_is_in_the_zone_of_the_owner_that_it_replaces() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    let (_, owners, _) = owners(&layout);
    for (away, here) in [(owners[0], owners[1]), (owners[1], owners[0])] {
        let mut cluster = Cluster::new(&layout);
        lose(&mut cluster, &layout, away);
        let response = cluster.run_with(here, Consistency { zones: 2, ..Consistency::default() }, add());
        assert_eq!(response.result, Ok(Reply::Integer(1)));
    }
}

#[test]
fn the_only_copy_in_a_zone_is_not_offloaded() {
    const HINT_BYTES_MAX: u64 = 2_000;
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    let (view, owners, others) = owners(&layout);
    let (away, here) = (owners[0], owners[1]);
    let fallback = *others.iter().find(|node| view.zone_of(**node) == view.zone_of(away)).unwrap();
    let mut cluster = Cluster::with_hints_of(&layout, HINT_BYTES_MAX);
    lose(&mut cluster, &layout, away);
    while cluster.hints(fallback).1 <= HINT_BYTES_MAX / 4 * 3 {
        let value = Bytes::from_static(b"x");
        let set = Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false };
        let response = cluster.run_with(here, Consistency { zones: 2, ..Consistency::default() }, set);
        assert!(response.result.is_ok(), "{response:?}");
    }
    let kept = cluster.hints(fallback);
    cluster.advance(5);
    assert_eq!(cluster.hints(fallback), kept);
}
