//! One shard's table of which peers answer it, and how fast. `docs/design/health.md` gives the reasons.
//!
//! ```text
//!           question           25 ms and a round trip           patience
//! answered ──────────> awaited ──────────────────────> probed ──────────> unresponsive
//!     ^───────────────────┴──────── any answer ───────────┴────────────────────┘
//! ```
//!
//! The failure detector needs seconds, and calls a peer up if any member reaches it. This table finds a fault once for all
//! requests. An unresponsive peer still receives its writes.

mod board;
mod latency;
mod messages;
mod own_delay;

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::effects::Outgoing;
use super::io::Traffic;
use crate::data::id::{NodeId, Partition};
use crate::wire::message::Ticket;
use crate::wire::shard_message::Message;
pub(crate) use board::HealthBoard;
use latency::{HIGH_FIRST_US, Latency, NEAR_US, SAMPLE_MAX_US, with_margin};
use messages::Timing;

/// The patience with a peer whose round trip takes no time.
pub(crate) const PATIENCE_MIN_US: u64 = 100_000;
/// A peer is probed after this long and a round trip without an answer, and then at this interval.
const PROBE_US: u64 = 25_000;
/// The interval between the probes of an unresponsive peer.
const REPROBE_US: u64 = 50_000;
/// A busy shard measures a peer that has slowed down at least this often, because its requests avoid that peer.
const REMEASURE_US: u64 = 250_000;
/// A timer that fires this late shows that the shard was not listening.
const STALL_US: u64 = 20_000;
/// The shortest interval between two updates of the figures that cover all peers.
const SUMMARY_US: u64 = 10_000;
/// The bounds of the hedge delay. Only a longer round trip raises the upper one.
const HEDGE_MIN_US: u64 = 2_000;
const HEDGE_MAX_US: u64 = 100_000;

/// The table. It has at most one entry for each member.
#[derive(Default)]
pub(crate) struct Health {
    peers: BTreeMap<NodeId, Peer>,
    /// The monotonic time at which the current batch began.
    now_us: u64,
    /// True if the current batch follows a stall.
    was_stalled: bool,
    /// No peer becomes unresponsive before this time, because the answers from a stall may still be unread.
    listens_until_us: u64,
    /// The 99th percentile of the median peer, and the longest round trip, as of `summarized_us`.
    median_high_us: u64,
    farthest_us: u64,
    summarized_us: u64,
    /// How often a peer has answered after it had to be probed.
    pub silences_ended: u64,
    pub board: HealthBoard,
    board_cursor: u64,
}

#[derive(Default)]
struct Peer {
    latency: Latency,
    answered_us: u64,
    /// The partition of a recent question. It takes a probe to the peer's shard, and the answer back to this one.
    address: Option<Partition>,
    wait: Option<Wait>,
}

/// The state of a peer that owes an answer.
#[derive(Clone, Copy)]
struct Wait {
    /// The start of the silence, moved forward by this node's own stalls.
    since_us: u64,
    next_probe_us: u64,
    probed_us: Option<u64>,
    is_unresponsive: bool,
}

impl Peer {
    fn start_clock(&mut self, since_us: u64, now_us: u64, assumed_us: u64) -> &mut Wait {
        self.wait.get_or_insert_with(|| {
            let delay_us = PROBE_US + self.latency.round_trip_us().unwrap_or(assumed_us);
            // However old the question is, the peer gets the rest of its patience to answer a probe.
            let since_us = since_us.max(self.answered_us).max(now_us.saturating_sub(delay_us)).min(now_us);
            Wait { since_us, next_probe_us: since_us + delay_us, probed_us: None, is_unresponsive: false }
        })
    }
}

impl Health {
    /// Returns true if the peer has answered nothing for its patience, and nothing since.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.silent_since_us(node).is_some()
    }

    /// Returns the time since which an unresponsive peer has owed an answer.
    pub fn silent_since_us(&self, node: NodeId) -> Option<u64> {
        self.wait(node).filter(|wait| wait.is_unresponsive).map(|wait| wait.since_us)
    }

    /// Returns the time since which the peer has owed an answer, even if its patience has not ended.
    pub fn owed_since_us(&self, node: NodeId) -> Option<u64> {
        self.wait(node).map(|wait| wait.since_us)
    }

    /// Returns true if the peer is unresponsive, and has owed an answer for at least `for_us`.
    pub fn is_silent_for(&self, node: NodeId, now_us: u64, for_us: u64) -> bool {
        self.silent_since_us(node).is_some_and(|since_us| now_us.saturating_sub(since_us) >= for_us)
    }

    /// Returns true if the peer should have answered its first probe by now.
    pub fn is_late(&self, node: NodeId) -> bool {
        let due_us = |wait: Wait| wait.since_us + PROBE_US + NEAR_US + 2 * self.round_trip_us(node);
        self.wait(node).is_some_and(|wait| wait.is_unresponsive || self.now_us >= due_us(wait))
    }

    /// Returns the time of the peer's last answer, or 0 if it has sent none.
    pub fn answered_us(&self, node: NodeId) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.answered_us)
    }

    /// Returns the peer's round trip. Without even a handshake, a peer counts as being as far as the farthest other one.
    pub fn round_trip_us(&self, node: NodeId) -> u64 {
        self.measured_us(node).unwrap_or(self.farthest_us)
    }

    /// Returns an estimate of the 99th percentile of the peer's latency.
    pub fn high_us(&self, node: NodeId) -> u64 {
        let high_us = self.peers.get(&node).map_or(HIGH_FIRST_US, |peer| peer.latency.high_us());
        high_us.max(with_margin(self.round_trip_us(node)))
    }

    /// Returns how long the peer may owe an answer before it is unresponsive.
    pub fn patience_us(&self, node: NodeId) -> u64 {
        (PATIENCE_MIN_US + 2 * self.round_trip_us(node)).max((4 * self.median_high_us).min(SAMPLE_MAX_US))
    }

    /// Returns true if the peer is responsive, and so close that asking it costs a client next to nothing.
    pub fn is_near(&self, node: NodeId) -> bool {
        !self.is_unresponsive(node) && self.round_trip_us(node) <= NEAR_US
    }

    /// Returns true if the peer is four times and 10 ms slower than a responsive one of `others`.
    pub fn is_slow(&self, node: NodeId, others: impl IntoIterator<Item = NodeId>) -> bool {
        let Some(own_us) = self.measured_us(node).filter(|own_us| latency::is_much_slower(*own_us, 0)) else {
            return false;
        };
        let responsive = others.into_iter().filter(|other| !self.is_unresponsive(*other));
        responsive.filter_map(|other| self.measured_us(other)).any(|other_us| latency::is_much_slower(own_us, other_us))
    }

    /// Returns true if the peer has been much faster on its present link, so that distance does not explain its latency.
    pub fn has_slowed(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.latency.has_slowed())
    }

    /// Returns how long a read waits for the `asked` peers before it goes to `others` too. The best of those limits the
    /// delay, so that a slow peer cannot raise it.
    pub fn hedge_us(&self, asked: impl IntoIterator<Item = NodeId>, others: impl IntoIterator<Item = NodeId>) -> u64 {
        let usual_us = asked.into_iter().map(|node| self.high_us(node)).max().unwrap_or(HEDGE_MAX_US);
        let limit_us = |node| self.high_us(node).min(HEDGE_MAX_US.max(with_margin(self.round_trip_us(node))));
        let best_us = others.into_iter().filter(|node| !self.is_unresponsive(*node)).map(limit_us).min();
        usual_us.min(best_us.unwrap_or(HEDGE_MAX_US)).max(HEDGE_MIN_US)
    }

    /// Returns the time of the next probe, or the end of a patience if that is earlier.
    pub fn due_us(&self) -> u64 {
        let waits = self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.wait?)));
        waits.map(|(node, wait)| wait.next_probe_us.min(self.give_up_us(node, wait))).min().unwrap_or(u64::MAX)
    }

    /// Starts a batch. The time by which the batch is late counts against no peer.
    pub fn begin(&mut self, now_us: u64) {
        self.now_us = now_us;
        // Another shard's finding starts the clock here too, so that a later request need not wait for it.
        for node in self.board.news(&mut self.board_cursor) {
            self.peers.entry(node).or_default().start_clock(now_us, now_us, self.farthest_us);
        }
        let late_us = now_us.saturating_sub(self.due_us());
        let is_repeated = std::mem::replace(&mut self.was_stalled, late_us >= STALL_US);
        if !self.was_stalled {
            return;
        }
        // A node that is always late must still find a failed peer.
        if !is_repeated {
            self.listens_until_us = now_us + PROBE_US;
        }
        for peer in self.peers.values_mut() {
            peer.latency.forget_questions();
            if let Some(wait) = &mut peer.wait {
                wait.since_us = now_us.min(wait.since_us + late_us);
                wait.next_probe_us = wait.next_probe_us.max(now_us);
            }
        }
    }

    /// Starts the clock of each peer that a batch asks something.
    pub fn note_sends(&mut self, sends: &[Outgoing]) {
        let (now_us, mut is_busy) = (self.now_us, false);
        for send in sends.iter().filter(|send| send.traffic == Traffic::Foreground) {
            let Some(timing) = messages::as_question(&send.message) else { continue };
            let peer = self.peers.entry(send.to).or_default();
            peer.address = Some(send.message.partition());
            peer.start_clock(now_us, now_us, self.farthest_us);
            if let Timing::Prompt(ticket) = timing {
                peer.latency.time_some(ticket, now_us);
            }
            is_busy = true;
        }
        if is_busy && now_us >= self.summarized_us + SUMMARY_US {
            self.summarize();
            for peer in self.peers.values_mut() {
                if peer.latency.has_slowed() && now_us >= peer.latency.measured_us + REMEASURE_US {
                    peer.start_clock(now_us, now_us, 0);
                }
            }
        }
    }

    /// Records that a request has awaited the peer since `since_us`. Any answer stops the peer's clock, so the caller must
    /// repeat this for as long as the request waits. `partition` must belong to this shard.
    pub fn expect(&mut self, node: NodeId, partition: Partition, since_us: u64) {
        let peer = self.peers.entry(node).or_default();
        peer.address = Some(partition);
        peer.start_clock(since_us, self.now_us, self.farthest_us);
    }

    /// Records a message from a peer, whether or not a request still awaits it. Returns true if the message makes the peer
    /// responsive again.
    pub fn receive(&mut self, from: NodeId, message: &Message, now_us: u64) -> bool {
        let Some(timing) = messages::as_answer(message) else { return false };
        let peer = self.peers.entry(from).or_default();
        let was_unresponsive = peer.wait.is_some_and(|wait| wait.is_unresponsive);
        let is_probed = peer.wait.is_some_and(|wait| wait.probed_us.is_some());
        match timing {
            Timing::Prompt(ticket) => peer.latency.measure(ticket, now_us),
            // A peer that receives nothing on this link still sends such replies.
            Timing::Indirect if was_unresponsive || is_probed => return false,
            Timing::Indirect | Timing::Untimed => {}
        }
        self.answered(from, now_us);
        was_unresponsive
    }

    /// Records an answer, which shows that the link works in both directions.
    pub fn answered(&mut self, node: NodeId, now_us: u64) {
        let peer = self.peers.entry(node).or_default();
        peer.answered_us = now_us;
        let Some(wait) = peer.wait.take() else { return };
        self.silences_ended += u64::from(wait.is_unresponsive || wait.probed_us.is_some());
        if wait.is_unresponsive {
            self.board.withdraw(node);
        }
        if peer.latency.take_check() {
            peer.start_clock(now_us, now_us, 0);
        }
    }

    /// Records a sign of life. The peer may still receive nothing, so this only brings its next probe forward.
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        let peer = self.peers.entry(node).or_default();
        if let Some(wait) = peer.wait.as_mut().filter(|wait| wait.is_unresponsive) {
            let earliest_us = wait.probed_us.map_or(0, |at_us| at_us + PROBE_US).max(now_us);
            wait.next_probe_us = wait.next_probe_us.min(earliest_us);
        }
    }

    /// Starts the peer's estimates from the handshake of a new link. `partition` must belong to this shard.
    pub fn connect(&mut self, node: NodeId, partition: Partition, round_trip_us: u64) {
        let peer = self.peers.entry(node).or_default();
        (peer.latency, peer.address) = (Latency::of_handshake(round_trip_us), Some(partition));
        if peer.latency.take_check() {
            peer.start_clock(self.now_us, self.now_us, 0);
        }
        self.summarize();
    }

    /// Makes the peer unresponsive at once, unless it has answered after `since_us`.
    pub fn give_up(&mut self, node: NodeId, since_us: u64) {
        let peer = self.peers.entry(node).or_default();
        if peer.answered_us <= since_us {
            let wait = peer.start_clock(since_us, self.now_us, self.farthest_us);
            if !std::mem::replace(&mut wait.is_unresponsive, true) {
                self.board.report(node, self.now_us);
            }
        }
    }

    /// Makes the peers whose patience has ended unresponsive, and returns them.
    pub fn expire(&mut self, now_us: u64) -> Vec<NodeId> {
        let is_over = |node: &NodeId| self.wait(*node).is_some_and(|wait| self.give_up_us(*node, wait) <= now_us);
        let nodes: Vec<NodeId> = self.peers.keys().copied().filter(is_over).collect();
        nodes.iter().for_each(|node| self.give_up(*node, now_us));
        nodes
    }

    /// Returns the peers to probe now, each with the partition of a recent question. The probes share `ticket`. An
    /// unresponsive peer that is down gets no more until it is heard.
    pub fn take_probes(
        &mut self,
        now_us: u64,
        ticket: Ticket,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Option<Partition>)> {
        let mut probes = Vec::new();
        for (node, peer) in &mut self.peers {
            let Some(wait) = peer.wait.as_mut().filter(|wait| wait.next_probe_us <= now_us) else { continue };
            if wait.is_unresponsive && !is_up(*node) {
                wait.next_probe_us = u64::MAX;
                continue;
            }
            let round_trip_us = peer.latency.round_trip_us().unwrap_or(self.farthest_us);
            wait.next_probe_us = now_us + if wait.is_unresponsive { REPROBE_US } else { PROBE_US + round_trip_us };
            wait.probed_us = Some(now_us);
            peer.latency.time(ticket, now_us);
            probes.push((*node, peer.address));
        }
        probes
    }

    /// Forgets the peers that fail `keeps`.
    pub fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, peer| {
            if !keeps(*node) && peer.wait.is_some_and(|wait| wait.is_unresponsive) {
                self.board.withdraw(*node);
            }
            keeps(*node)
        });
    }

    fn wait(&self, node: NodeId) -> Option<Wait> {
        self.peers.get(&node)?.wait
    }

    fn measured_us(&self, node: NodeId) -> Option<u64> {
        self.peers.get(&node)?.latency.round_trip_us()
    }

    fn give_up_us(&self, node: NodeId, wait: Wait) -> u64 {
        if wait.is_unresponsive {
            u64::MAX
        } else {
            (wait.since_us + self.patience_us(node)).max(self.listens_until_us)
        }
    }

    fn summarize(&mut self) {
        let all = || self.peers.values().map(|peer| &peer.latency);
        let mut highs: SmallVec<[u64; 32]> = all().filter(|it| it.measured_us > 0).map(Latency::high_us).collect();
        highs.sort_unstable();
        self.farthest_us = all().filter_map(Latency::round_trip_us).max().unwrap_or(0);
        // Of two peers the faster one counts, so that one slow peer cannot delay the discovery of the other's failure.
        self.median_high_us = highs.get(highs.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        self.summarized_us = self.now_us;
    }
}
