//! Decides when this node *yields*, and tracks which members do. A node that yields comes last among the coordinators of its
//! partitions, but still stores and votes.
//!
//! ```text
//! datagram = 'Y' notice+            the sender's own notice is the first
//! notice   = node:u64 generation:u64 number:u32 nearest_us:u32 flags:u8
//! ```
//!
//! Members pass each other's notices on, so that the two ends of a cut link agree on the order too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use crate::data::id::NodeId;
use crate::ring::view::View;

/// The first byte of the datagram, which differs from those of SWIM and of the clocks.
const TAG: u8 = b'Y';
const NOTICE_BYTES: usize = 25;
/// The most notices of other members in one datagram.
const PASSED_ON_MAX: usize = 32;
/// The end of a member's yielding is passed on for this long.
const PASSED_ON_US: u64 = 30_000_000;
/// With at most this many peers, a node passes a change on at once. With more, that would flood the cluster.
const FEW_PEERS: usize = 8;
/// A node passes on at most this many changes between two ticks. Two nodes that are not yet members of each other's view
/// forget each other's notices, and would otherwise answer each other without end.
const PASSES_PER_TICK: u8 = 2;
/// The number of ticks at which a node repeats its own change, in case of packet loss.
const REPEATS: u8 = 2;

/// A node is slow if its latency for its nearest peer exceeds the members' median by this factor and this margin.
const SLOW_FACTOR: u64 = 4;
const SLOW_MARGIN_US: u64 = 50_000;
/// Slowness begins and ends after this many ticks in a row. A stall of the process counts as one.
const SLOW_TICKS: u32 = 15;

/// What a node knows about itself.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Condition {
    /// The generation of its process in SWIM.
    pub generation: u64,
    /// True from its start, with or without data, until it has caught up with the other owners.
    pub is_catching_up: bool,
    pub is_stopping: bool,
    /// The time that a write of its nearest peer takes: the round trip, and this node's own delay.
    pub nearest_us: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Notice {
    /// The generation of the member's process, and the number of its changes.
    version: (u64, u32),
    /// 0 if unknown.
    nearest_us: u32,
    yields: bool,
    /// True if the member has started with an empty store, and has not caught up.
    is_empty: bool,
}

struct Known {
    notice: Notice,
    passed_on_until_us: u64,
}

/// One node's knowledge of the members that yield. It has one entry per member.
pub(crate) struct Yielding {
    me: NodeId,
    own: Notice,
    condition: Condition,
    peers: BTreeMap<NodeId, Known>,
    /// True once this node has met a member that may have data. Until then, an empty node may be part of a new cluster.
    has_met_data: bool,
    is_slow: bool,
    /// The consecutive ticks that have contradicted `is_slow`.
    contrary_ticks: u32,
    has_news: bool,
    repeats: u8,
    /// The changes of other members that this node has learned directly since the last tick.
    passes: u8,
}

impl Yielding {
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            own: Notice::default(),
            condition: Condition::default(),
            peers: BTreeMap::new(),
            has_met_data: false,
            is_slow: false,
            contrary_ticks: 0,
            has_news: false,
            repeats: 0,
            passes: 0,
        }
    }

    /// Sets whether this node has started empty. It then yields like any other, unless all its peers have too.
    pub fn with_empty_store(mut self, is_empty: bool) -> Self {
        self.own.is_empty = is_empty;
        self
    }

    /// Takes this node's condition. Call it every [`TICK_US`](super::TICK_US).
    pub fn update(&mut self, condition: Condition) {
        self.condition = condition;
        self.has_news |= std::mem::replace(&mut self.own.version.0, condition.generation) != condition.generation;
        self.own.nearest_us = condition.nearest_us.map_or(0, |us| u32::try_from(us.max(1)).unwrap_or(u32::MAX));
        self.own.is_empty &= condition.is_catching_up;
        self.contrary_ticks = if self.seems_slow() == self.is_slow { 0 } else { self.contrary_ticks + 1 };
        if self.contrary_ticks >= SLOW_TICKS {
            (self.is_slow, self.contrary_ticks) = (!self.is_slow, 0);
        }
        self.has_news |= std::mem::take(&mut self.passes) > PASSES_PER_TICK || self.repeats > 0;
        self.repeats = self.repeats.saturating_sub(1);
        self.decide();
    }

    /// Returns the reason for which this node yields, if it does.
    pub fn reason(&self) -> Option<&'static str> {
        let is_cluster_new = self.own.is_empty && !self.peers.is_empty() && !self.has_met_data;
        if self.condition.is_stopping {
            Some("stopping")
        } else if self.condition.is_catching_up && !is_cluster_new {
            Some("catching up")
        } else {
            self.is_slow.then_some("slow")
        }
    }

    fn decide(&mut self) {
        let yields = self.reason().is_some();
        if std::mem::replace(&mut self.own.yields, yields) != yields {
            self.own.version.1 = self.own.version.1.saturating_add(1);
            (self.has_news, self.repeats) = (true, REPEATS);
        }
    }

    fn seems_slow(&self) -> bool {
        let own_us = u64::from(self.own.nearest_us);
        if own_us <= SLOW_MARGIN_US {
            return false;
        }
        let others = self.peers.values().map(|known| u64::from(known.notice.nearest_us));
        let mut all_us: Vec<u64> = others.filter(|us| *us > 0).chain([own_us]).collect();
        all_us.sort_unstable();
        let median_us = all_us[all_us.len() / 2];
        own_us > SLOW_FACTOR * median_us && own_us > median_us + SLOW_MARGIN_US
    }

    /// Returns true if all peers should get the datagram now. Otherwise it accompanies those of SWIM.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    pub fn datagram(&self, now_us: u64) -> Bytes {
        let mut others: Vec<_> =
            self.peers.iter().filter(|(_, known)| known.notice.yields || now_us < known.passed_on_until_us).collect();
        others.sort_by_key(|(_, known)| Reverse(known.passed_on_until_us));
        let others = others.into_iter().take(PASSED_ON_MAX).map(|(node, known)| (*node, known.notice));
        let mut bytes = vec![TAG];
        for (node, notice) in std::iter::once((self.me, self.own)).chain(others) {
            bytes.put_u64(node.0);
            bytes.put_u64(notice.version.0);
            bytes.put_u32(notice.version.1);
            bytes.put_u32(notice.nearest_us);
            bytes.put_u8(u8::from(notice.yields) | (u8::from(notice.is_empty) << 1));
        }
        bytes.into()
    }

    /// Takes a datagram from a member, and returns false if it is of another kind. Call [`Yielding::apply`] next.
    pub fn receive(&mut self, now_us: u64, from: NodeId, datagram: &[u8]) -> bool {
        let Some(mut bytes) = datagram.strip_prefix(&[TAG]) else { return false };
        while bytes.len() >= NOTICE_BYTES {
            let (node, version) = (NodeId(bytes.get_u64()), (bytes.get_u64(), bytes.get_u32()));
            let (nearest_us, flags) = (bytes.get_u32(), bytes.get_u8());
            let notice = Notice { version, nearest_us, yields: flags & 1 != 0, is_empty: flags & 2 != 0 };
            if node != self.me {
                self.learn(now_us, node, notice, node == from);
            }
        }
        self.decide();
        true
    }

    fn learn(&mut self, now_us: u64, node: NodeId, notice: Notice, is_direct: bool) {
        self.has_met_data |= !notice.is_empty && !self.peers.contains_key(&node);
        let known = self.peers.entry(node).or_insert(Known { notice: Notice::default(), passed_on_until_us: 0 });
        let (held, differs) = (known.notice.version, known.notice.yields != notice.yields);
        // Either this node or the sender has missed a change.
        if differs {
            known.passed_on_until_us = now_us + PASSED_ON_US;
        }
        // A wiped node starts with a lower generation, until SWIM has raised it.
        if notice.version > held || is_direct && (notice.version == held || notice.version.0 != held.0) {
            known.notice = notice;
            if differs && is_direct && self.peers.len() <= FEW_PEERS {
                self.passes = self.passes.saturating_add(1);
                self.has_news |= self.passes <= PASSES_PER_TICK;
            }
        }
    }

    /// Returns `view` with the members that yield, or `None` if it has them already. Forgets all other nodes.
    pub fn apply(&mut self, view: &View) -> Option<View> {
        self.peers.retain(|node, _| view.member(*node).is_some());
        let all = self.peers.iter().map(|(node, known)| (*node, known.notice.yields));
        let mut changed: Option<View> = None;
        for (node, yields) in all.chain([(self.me, self.own.yields)]) {
            if view.yields(node) != yields {
                changed = Some(changed.as_ref().unwrap_or(view).with_yielding(node, yields));
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED: Condition = Condition { generation: 1, is_catching_up: true, is_stopping: false, nearest_us: None };
    const SERVING: Condition = Condition { is_catching_up: false, ..STARTED };

    fn node(id: u64, is_empty: bool, condition: Condition) -> Yielding {
        let mut node = Yielding::new(NodeId(id)).with_empty_store(is_empty);
        node.update(condition);
        node
    }

    fn send(from: &Yielding, to: &mut Yielding) {
        assert!(to.receive(0, from.me, &from.datagram(0)));
    }

    #[test]
    fn a_wiped_node_yields_until_it_has_caught_up() {
        let (mut wiped, mut peer) = (node(1, true, STARTED), node(2, false, SERVING));
        send(&node(1, false, Condition { generation: 9, ..SERVING }), &mut peer);
        send(&wiped, &mut peer);
        assert!(peer.peers[&wiped.me].notice.yields, "from its first datagram, despite its lower generation");
        send(&node(3, true, STARTED), &mut wiped);
        send(&peer, &mut wiped);
        assert_eq!(wiped.reason(), Some("catching up"));
        wiped.update(SERVING);
        assert_eq!(wiped.reason(), None);
    }

    #[test]
    fn the_members_of_a_new_cluster_do_not_yield() {
        let (mut one, mut other) = (node(1, true, STARTED), node(2, true, STARTED));
        send(&other, &mut one);
        other.update(SERVING);
        send(&other, &mut one);
        assert_eq!(one.reason(), None);
    }

    #[test]
    fn only_lasting_slowness_beside_fast_members_counts() {
        let at = |us| Condition { nearest_us: Some(us), ..SERVING };
        let is_slow = |own_us, others_us, ticks: u32| {
            let mut own = node(1, false, SERVING);
            (2..4).for_each(|id| send(&node(id, false, at(others_us)), &mut own));
            (0..ticks).for_each(|_| own.update(at(own_us)));
            own.own.yields
        };
        assert!(is_slow(200_000, 500, SLOW_TICKS));
        assert!(!is_slow(200_000, 500, SLOW_TICKS - 1));
        assert!(!is_slow(40_000, 500, 100) && !is_slow(200_000, 60_000, 100));
    }

    #[test]
    fn a_change_passes_a_cut_link_and_a_late_datagram_does_not_undo_it() {
        let (mut one, mut between, mut far) =
            (node(1, false, STARTED), node(2, false, SERVING), node(3, false, SERVING));
        let late = one.datagram(0);
        for condition in [STARTED, SERVING] {
            one.update(condition);
            send(&one, &mut between);
            assert!(between.take_news() && between.receive(0, one.me, &late));
            send(&between, &mut far);
            assert_eq!(far.peers[&one.me].notice.yields, condition.is_catching_up);
        }
    }

    #[test]
    fn notices_that_are_forgotten_cause_no_flood() {
        let (stranger, mut own) = (node(1, false, STARTED), node(2, false, SERVING));
        own.take_news();
        let mut broadcasts = 0;
        for _ in 0..100 {
            send(&stranger, &mut own);
            own.peers.clear();
            broadcasts += u8::from(own.take_news());
        }
        assert_eq!(broadcasts, PASSES_PER_TICK);
        own.update(SERVING);
        assert!(own.take_news(), "the next tick passes on the rest");
    }

    #[test]
    fn the_datagram_keeps_its_encoding_and_a_partial_notice_is_ignored() {
        let datagram = node(7, true, Condition { nearest_us: Some(5), ..STARTED }).datagram(0);
        assert_eq!(hex::encode(&datagram), "5900000000000000070000000000000001000000010000000503");
        let mut peer = node(2, false, SERVING);
        assert!(peer.receive(0, NodeId(7), &datagram[..NOTICE_BYTES]) && peer.peers.is_empty());
        assert!(!peer.receive(0, NodeId(7), b"T") && !peer.receive(0, NodeId(7), b""));
    }
}
