//! Tracks which nodes, this one included, have a nearly full disk, and which peers may have elected another leader unnoticed.
//! `node::health` tracks which peers answer.

use std::collections::BTreeMap;

use super::SerialContext;
use super::voter::LOYALTY_US;
use crate::data::id::{NodeId, Partition};
use crate::wire::serial::SerialBody;

/// The shortest interval between two pings to one peer.
const PING_US: u64 = 100_000;
/// A report of a full disk is a reason to refuse commands for this long.
const FULL_US: u64 = 500_000;

#[derive(Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

#[derive(Default)]
struct Peer {
    heard_us: Option<u64>,
    /// The end of the latest silence in which the peer may have elected another leader.
    resumed_us: u64,
    next_ping_us: u64,
    /// The time of the latest sign that the node's disk is nearly full, unless it has had room since.
    full_at_us: Option<u64>,
}

impl Peers {
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        let peer = self.0.entry(node).or_default();
        if peer.heard_us.replace(now_us).is_none_or(|at_us| now_us >= at_us + LOYALTY_US) {
            peer.resumed_us = now_us;
        }
    }

    pub fn set_room(&mut self, node: NodeId, has_room: bool, now_us: u64) {
        self.0.entry(node).or_default().full_at_us = (!has_room).then_some(now_us);
    }

    pub fn has_room(&self, node: NodeId) -> bool {
        self.0.get(&node).is_none_or(|peer| peer.full_at_us.is_none())
    }

    /// Returns true if the disk of `node` was nearly full a moment ago. An older report is no reason to refuse a command.
    pub fn is_surely_full(&self, node: NodeId, now_us: u64) -> bool {
        self.0.get(&node).and_then(|peer| peer.full_at_us).is_some_and(|at_us| now_us < at_us + FULL_US)
    }

    /// Returns true if the disk of `node` is nearly full, and the other voters can form a majority without such nodes.
    pub fn spares(&self, cx: &SerialContext, partition: Partition, node: NodeId) -> bool {
        !self.has_room(node) && cx.is_majority(partition, |other| self.has_room(other) && cx.may_respond(other))
    }

    /// Returns true if a command that asks for more than a majority should wait for the vote of `node`.
    pub fn may_vote(&self, cx: &SerialContext, partition: Partition, node: NodeId) -> bool {
        cx.may_respond(node) && !self.spares(cx, partition, node)
    }

    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns true if `node` is this node, or has sent a message within the last [`PING_US`] and has not been
    /// silent for long since `since_us`.
    pub fn is_heard_since(&self, cx: &SerialContext, node: NodeId, since_us: u64) -> bool {
        let heard_us = self.0.get(&node).filter(|peer| peer.resumed_us <= since_us).and_then(|peer| peer.heard_us);
        node == cx.options.me || heard_us.is_some_and(|at_us| cx.now.mono_us < at_us + PING_US)
    }

    /// Asks the peer's shard for `partition` whether it is alive and has room, unless a ping has just been sent.
    pub fn ping(&mut self, cx: &mut SerialContext, node: NodeId, partition: Partition) {
        let (peer, now_us) = (self.0.entry(node).or_default(), cx.now.mono_us);
        if now_us >= peer.next_ping_us && cx.view.is_up(node) {
            peer.next_ping_us = now_us + PING_US;
            cx.send(node, partition, SerialBody::Ping);
        }
    }
}
