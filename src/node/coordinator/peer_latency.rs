//! Tracks each peer's latency and responsiveness, to decide when to hedge and which nodes to ask first.
//!
//! The failure detector needs seconds to declare a node down. This module lets a coordinator learn from the first
//! missed reply, so that later requests do not all wait for the same node. An unresponsive peer still receives its
//! writes, and any message from it makes it responsive again. Only the choice of nodes depends on this state.

use std::collections::BTreeMap;

use crate::data::id::NodeId;

/// The lower bound of the hedge delay: the wait before a slow read is also sent to other owners. `HEDGE_MAX_US` is the
/// upper bound.
const HEDGE_MIN_US: u64 = 2_000;
const HEDGE_MAX_US: u64 = 100_000;
/// The assumed 99th-percentile latency of a peer that has not replied yet.
const HIGH_FIRST_US: u64 = 20_000;
/// A peer that missed a reply counts as unresponsive once it has sent nothing for this long since it was asked.
pub(super) const SILENT_US: u64 = 50_000;
/// A peer counts as responsive again this long after it last failed to reply in time, so that one lost reply on a quiet
/// link does not exclude the peer forever.
const SILENT_LAPSE_US: u64 = 1_000_000;

#[derive(Default)]
pub(super) struct PeerLatency {
    peers: BTreeMap<NodeId, Peer>,
    /// How often a peer that had missed a reply was heard again.
    pub silences_ended: u64,
}

struct Peer {
    /// An estimate of the peer's recent 99th-percentile latency: it rises in large steps when exceeded, and otherwise
    /// falls in small ones.
    high_us: u64,
    heard_us: u64,
    /// The send time of the oldest request that the peer did not answer in time; `None` once any message arrives from
    /// the peer.
    missing_since_us: Option<u64>,
    /// The time at which the peer last failed to reply in time.
    missed_us: u64,
    /// The time until which the peer counts as late, even if other messages from it arrive.
    late_until_us: u64,
}

impl PeerLatency {
    /// Records that a message of any kind arrived from the peer.
    pub(super) fn heard(&mut self, node: NodeId, now_us: u64) {
        let peer = self.peer(node);
        peer.heard_us = now_us;
        self.silences_ended += u64::from(peer.missing_since_us.take().is_some());
    }

    /// Returns the time of the peer's last message, or 0 if it has sent none.
    pub(super) fn heard_us(&self, node: NodeId) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.heard_us)
    }

    /// Updates the peer's latency estimate with a reply that took `took_us`.
    pub(super) fn answered(&mut self, node: NodeId, took_us: u64) {
        let peer = self.peer(node);
        let step = (peer.high_us / 64).max(10);
        if took_us > peer.high_us {
            peer.high_us = peer.high_us.saturating_add(step * 8).min(took_us.max(peer.high_us));
        } else {
            peer.high_us = peer.high_us.saturating_sub(step / 12);
        }
    }

    /// Records that the peer did not reply in time to a message sent at `asked_us`.
    pub(super) fn missed(&mut self, node: NodeId, asked_us: u64, now_us: u64) {
        let peer = self.peer(node);
        if now_us.saturating_sub(asked_us) >= SILENT_US {
            peer.late_until_us = now_us + SILENT_LAPSE_US;
        }
        if peer.heard_us <= asked_us {
            // A later request with a shorter wait may have reported its miss first.
            peer.missing_since_us = Some(peer.missing_since_us.map_or(asked_us, |since_us| since_us.min(asked_us)));
            peer.missed_us = now_us;
        }
    }

    /// Returns true if the peer has recently left a request unanswered for long. Unlike [`Self::is_silent`], this includes a
    /// peer that still sends messages but receives none.
    pub(super) fn is_late(&self, node: NodeId, now_us: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| now_us < peer.late_until_us)
    }

    pub(super) fn is_silent(&self, node: NodeId, now_us: u64) -> bool {
        let Some(peer) = self.peers.get(&node) else { return false };
        let Some(missing_since_us) = peer.missing_since_us else { return false };
        now_us.saturating_sub(missing_since_us) >= SILENT_US && now_us.saturating_sub(peer.missed_us) < SILENT_LAPSE_US
    }

    /// Returns true if the peer is unresponsive and has sent nothing for at least `for_us` since a request it missed.
    pub(super) fn is_silent_for(&self, node: NodeId, now_us: u64, for_us: u64) -> bool {
        self.is_silent(node, now_us) && self.is_unheard_for(node, now_us, for_us)
    }

    /// Like [`Self::is_silent_for`], but stays true until the peer is heard, if the peer has missed replies for that long.
    pub(super) fn has_been_silent_for(&self, node: NodeId, for_us: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| self.is_unheard_for(node, peer.missed_us, for_us))
    }

    fn is_unheard_for(&self, node: NodeId, now_us: u64, for_us: u64) -> bool {
        let since_us = self.peers.get(&node).and_then(|peer| peer.missing_since_us);
        since_us.is_some_and(|since_us| now_us.saturating_sub(since_us) >= for_us)
    }

    /// Returns true if the peer is responsive, and usually replies within `limit_us`.
    pub(super) fn answers_within(&self, node: NodeId, now_us: u64, limit_us: u64) -> bool {
        !self.is_silent(node, now_us) && self.peers.get(&node).map_or(HIGH_FIRST_US, |peer| peer.high_us) < limit_us
    }

    /// Returns how long to wait for the `asked` peers before a read is also sent to other owners.
    pub(super) fn hedge_us(&self, asked: impl IntoIterator<Item = NodeId>) -> u64 {
        let high_us = |node| self.peers.get(&node).map_or(HIGH_FIRST_US, |peer| peer.high_us);
        asked.into_iter().map(high_us).max().unwrap_or(HEDGE_MAX_US).clamp(HEDGE_MIN_US, HEDGE_MAX_US)
    }

    fn peer(&mut self, node: NodeId) -> &mut Peer {
        let first =
            || Peer { high_us: HIGH_FIRST_US, heard_us: 0, missing_since_us: None, missed_us: 0, late_until_us: 0 };
        self.peers.entry(node).or_insert_with(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_misses_a_reply_is_unresponsive_until_its_next_message() {
        let node = NodeId(7);
        let mut peers = PeerLatency::default();
        peers.heard(node, 1_000);
        peers.missed(node, 2_000, 12_000);
        peers.missed(node, 30_000, 40_000);
        assert!(!peers.is_silent(node, 2_000 + SILENT_US - 1));
        assert!(peers.is_silent(node, 2_000 + SILENT_US), "counted from the first question that it owes");
        assert!(!peers.is_silent(node, 40_000 + SILENT_LAPSE_US), "it gets another chance");
        peers.missed(node, 41_000 + SILENT_LAPSE_US, 61_000 + SILENT_LAPSE_US);
        assert!(peers.is_silent(node, 61_000 + SILENT_LAPSE_US), "which it has not taken");
        peers.heard(node, 90_000 + SILENT_LAPSE_US);
        assert!(!peers.is_silent(node, 90_000 + SILENT_LAPSE_US));
        peers.missed(node, 80_000 + SILENT_LAPSE_US, 95_000 + SILENT_LAPSE_US);
        assert!(!peers.is_silent(node, 200_000 + SILENT_LAPSE_US), "it has said something since");
        assert!(!peers.is_silent(NodeId(8), 200_000), "nobody has asked it anything");
    }

    #[test]
    fn a_hedge_follows_the_slowest_within_its_bounds() {
        let (quick, slow) = (NodeId(1), NodeId(2));
        let mut peers = PeerLatency::default();
        for _ in 0..10_000 {
            peers.answered(quick, 300);
            peers.answered(slow, 5_000_000);
        }
        assert_eq!(peers.hedge_us([quick]), HEDGE_MIN_US);
        assert_eq!(peers.hedge_us([quick, slow]), HEDGE_MAX_US);
        assert_eq!(peers.hedge_us([]), HEDGE_MAX_US);
        assert_eq!(peers.hedge_us([NodeId(3)]), HIGH_FIRST_US);
    }
}
