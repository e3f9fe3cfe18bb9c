//! Zone-aware consistency levels: which nodes they wait for, and where the copies are stored.

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::{Ack, Consistency, Level};
use crate::data::id::NodeId;
use crate::data::op::{Condition, Op, Reply, RequestError, SetExpiry};
use crate::node::io::ShardOptions;
use crate::ring::layout::Layout;
use crate::ring::record::tests::layout;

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

/// Returns a layout with each member in the zone named by the first letter of its name.
fn layout_of_zones(names: &[&str], replicas: u8) -> Layout {
    let mut layout = layout(replicas, names);
    layout.members.iter_mut().for_each(|member| member.zone = member.name[..1].into());
    layout
}

impl Cluster {
    fn zone(&self, node: usize) -> u16 {
        self.view.zone_of(self.id(node))
    }

    /// Returns the first other node in the zone of `node`. That is an owner, if the zone has another.
    fn neighbour(&self, node: usize) -> usize {
        self.all_but(node).into_iter().find(|other| self.zone(*other) == self.zone(node)).unwrap()
    }
}

#[test]
fn each_quorum_is_met_in_each_zone_or_not_at_all() {
    let layout = layout_of_zones(&["a1", "a2", "a3", "b1", "b2", "b3"], 3);
    let mut cluster = Cluster::with_layout(layout);
    let alone = (0..3).find(|owner| cluster.neighbour(*owner) >= 3).unwrap();
    let (zone, here) = (cluster.zone(alone), usize::from(alone == 0));
    cluster.take_down(alone);
    let response = cluster.ask_with(here, at(Level::EachQuorum), add());
    assert_eq!(response.result, Ok(Reply::Integer(1)));
    let fallback =
        response.receipt.acks.iter().find(|ack| place(ack) == cluster.id(alone)).expect("its place is filled");
    assert_eq!(fallback.zone, zone);
    let read = cluster.ask_with(here, at(Level::EachQuorum), Op::SetMembers);
    assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])), "the fallback node has the hint");

    let others = Vec::from_iter((0..6).filter(|node| cluster.zone(*node) != zone));
    cluster.cut_off(&others);
    for op in [add(), Op::SetMembers] {
        let response = cluster.ask_with(here, at(Level::EachQuorum), op);
        assert!(matches!(response.result, Err(RequestError::Unavailable { .. })), "{response:?}");
    }
}

#[test]
fn a_local_quorum_is_that_of_the_node_that_was_asked() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    for asked in 2..4 {
        // The local owner is unreachable but not yet marked down.
        let mut cluster = Cluster::with_layout(layout.clone());
        let near = cluster.neighbour(asked);
        cluster.unreachable = vec![near];
        let response = cluster.ask_with(asked, at(Level::LocalQuorum), add());
        assert_eq!(response.result, Ok(Reply::Integer(1)));
        assert!(response.receipt.acks.iter().any(|ack| place(ack) == cluster.id(near)), "{response:?}");
        // Once it is marked down, the read can still succeed, unless it requires owners of this zone.
        cluster.take_down(near);
        let read = cluster.ask_with(asked, at(Level::LocalQuorum), Op::SetMembers);
        assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])));
        let strict = Consistency { owners_only: true, ..at(Level::LocalQuorum) };
        let read = cluster.ask_with(asked, strict, Op::SetMembers);
        assert!(matches!(read.result, Err(RequestError::Unavailable { .. })), "{read:?}");
    }
}

/// The coordinator must not wait until the deadline for the only owner in the client's zone.
#[test]
fn a_read_falls_back_to_another_zone_if_its_own_is_unresponsive() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2", "c1", "c2"], 3);
    for asked in 3..6 {
        let mut cluster = Cluster::with_layout(layout.clone());
        assert_eq!(cluster.ask_with(0, Consistency::default(), add()).result, Ok(Reply::Integer(1)));
        let near = cluster.neighbour(asked);
        cluster.unreachable = vec![near];
        let read = cluster.ask_with(asked, at(Level::LocalQuorum), Op::SetMembers);
        assert_eq!(read.result, Ok(Reply::Members(vec![Bytes::from_static(b"x")])), "{:?}", read.receipt);
    }
}

#[test]
fn a_fallback_node_is_in_the_zone_of_the_owner_that_it_replaces() {
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    for (away, here) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::with_layout(layout.clone());
        cluster.take_down(away);
        let response = cluster.ask_with(here, Consistency { zones: 2, ..Consistency::default() }, add());
        assert_eq!(response.result, Ok(Reply::Integer(1)));
    }
}

#[test]
fn the_only_copy_in_a_zone_is_not_offloaded() {
    const HINT_BYTES_MAX: u64 = 2_000;
    let layout = layout_of_zones(&["a1", "a2", "b1", "b2"], 2);
    let (away, here) = (0, 1);
    let mut cluster =
        Cluster::configured(layout, |id| ShardOptions { hint_bytes_max: HINT_BYTES_MAX, ..ShardOptions::new(id) });
    let fallback = cluster.neighbour(away);
    cluster.take_down(away);
    while cluster.hints(fallback).1 <= HINT_BYTES_MAX / 4 * 3 {
        let value = Bytes::from_static(b"x");
        let set = Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false };
        let response = cluster.ask_with(here, Consistency { zones: 2, ..Consistency::default() }, set);
        assert!(response.result.is_ok(), "{response:?}");
    }
    let kept = cluster.hints(fallback);
    cluster.pass(5);
    assert_eq!(cluster.hints(fallback), kept);
}
