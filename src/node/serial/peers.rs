//! Tracks which peers answer this node. The failure detector cannot tell: it calls a peer up if any member reaches it.
//! It also tracks which nodes, this one included, have a nearly full disk.

use std::collections::BTreeMap;

use super::SerialContext;
use crate::data::id::{NodeId, Partition};
use crate::wire::serial::SerialBody;

/// A peer that answers no ping for this long is unresponsive.
const UNRESPONSIVE_US: u64 = 500_000;
/// The shortest interval between two pings to one peer.
pub(super) const PING_US: u64 = 100_000;
/// After this long without a ping, a peer that was unresponsive may well have returned.
const FORGET_US: u64 = 2_000_000;
/// An answer shows for this long that the link to its sender works.
const ANSWER_HOLDS_US: u64 = 1_500_000;

#[derive(Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

#[derive(Default)]
struct Peer {
    heard_us: Option<u64>,
    answered_us: Option<u64>,
    /// The end of the latest silence in which the peer may have elected another leader.
    resumed_us: u64,
    /// The time from which the peer counts as unresponsive, unless it answers.
    silent_from_us: Option<u64>,
    next_ping_us: u64,
    /// The time of the first ping after the latest pause of [`FORGET_US`].
    pinged_from_us: u64,
    /// The time of the latest sign that the node's disk is nearly full, unless it has had room since.
    full_at_us: Option<u64>,
}

impl Peers {
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        let peer = self.0.entry(node).or_default();
        if peer.heard_us.replace(now_us).is_none_or(|at_us| now_us >= at_us + UNRESPONSIVE_US) {
            peer.resumed_us = now_us;
        }
    }

    /// Records an answer. Unlike other messages, it shows that the link works in both directions.
    pub fn answered(&mut self, node: NodeId, now_us: u64) {
        let peer = self.0.entry(node).or_default();
        (peer.answered_us, peer.silent_from_us) = (Some(now_us), None);
    }

    pub fn has_answered_lately(&self, node: NodeId, now_us: u64) -> bool {
        self.0.get(&node).and_then(|peer| peer.answered_us).is_some_and(|at_us| now_us < at_us + ANSWER_HOLDS_US)
    }

    pub fn set_room(&mut self, node: NodeId, has_room: bool, now_us: u64) {
        self.0.entry(node).or_default().full_at_us = (!has_room).then_some(now_us);
    }

    pub fn has_room(&self, node: NodeId) -> bool {
        self.0.get(&node).is_none_or(|peer| peer.full_at_us.is_none())
    }

    /// Returns true if the disk of `node` was nearly full a moment ago. An older report is no reason to refuse a command.
    pub fn is_surely_full(&self, node: NodeId, now_us: u64) -> bool {
        self.0.get(&node).and_then(|peer| peer.full_at_us).is_some_and(|at_us| now_us < at_us + UNRESPONSIVE_US)
    }

    /// Returns true if the disk of `node` is nearly full, and the other voters can form a majority without such nodes.
    pub fn spares(&self, cx: &SerialContext, partition: Partition, node: NodeId) -> bool {
        !self.has_room(node) && cx.is_majority(partition, |other| self.has_room(other) && self.may_respond(cx, other))
    }

    /// Returns true if a command that asks for more than a majority should wait for the vote of `node`.
    pub fn may_vote(&self, cx: &SerialContext, partition: Partition, node: NodeId) -> bool {
        self.may_respond(cx, node) && !self.spares(cx, partition, node)
    }

    pub fn connected(&mut self, node: NodeId) {
        self.0.entry(node).or_default().silent_from_us = None;
    }

    pub fn lost(&mut self, node: NodeId) {
        self.0.insert(node, Peer { silent_from_us: Some(0), ..Peer::default() });
    }

    pub fn responds(&self, cx: &SerialContext, node: NodeId) -> bool {
        let silent_from_us = self.0.get(&node).and_then(|peer| peer.silent_from_us);
        cx.is_up(node) && silent_from_us.is_none_or(|from_us| cx.now.mono_us < from_us)
    }

    /// Returns false only if the peer is down or has ignored recent pings. An old silence is a reason to route around
    /// a peer, but not to refuse a command.
    pub fn may_respond(&self, cx: &SerialContext, node: NodeId) -> bool {
        let is_on_trial = |peer: &Peer| cx.now.mono_us < peer.pinged_from_us + UNRESPONSIVE_US;
        self.responds(cx, node) || cx.is_up(node) && self.0.get(&node).is_some_and(is_on_trial)
    }

    /// Returns true if `node` is this node, or has sent a message within the last [`PING_US`] and has not been
    /// silent for long since `since_us`.
    pub fn is_heard_since(&self, cx: &SerialContext, node: NodeId, since_us: u64) -> bool {
        let heard_us = self.0.get(&node).filter(|peer| peer.resumed_us <= since_us).and_then(|peer| peer.heard_us);
        node == cx.options.me || heard_us.is_some_and(|at_us| cx.now.mono_us < at_us + PING_US)
    }

    /// Asks the peer's shard for `partition` whether it is alive, unless a ping has just been sent.
    pub fn ping(&mut self, cx: &mut SerialContext, node: NodeId, partition: Partition) {
        let (peer, now_us) = (self.0.entry(node).or_default(), cx.now.mono_us);
        if now_us >= peer.next_ping_us && cx.view.is_up(node) {
            if now_us >= peer.next_ping_us + FORGET_US {
                peer.pinged_from_us = now_us;
            }
            peer.next_ping_us = now_us + PING_US;
            peer.silent_from_us.get_or_insert(now_us + UNRESPONSIVE_US);
            cx.send(node, partition, SerialBody::Ping);
        }
    }
}
