//! Runs the timers of `node::health`, and passes its findings to the components whose requests wait.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::health::HealthBoard;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::message::Body;

/// While requests are in flight, the shard looks at this interval for the peers that they still await.
const REVIEW_US: u64 = 15_000;
/// A review skips younger requests. It thus finds each one by the time that the first probe is due.
const REVIEWED_AGE_US: u64 = 10_000;
/// The time after which `InjectedBug::SilenceLapses` forgets a silence.
const LAPSE_US: u64 = 1_000_000;

impl Shard {
    pub(crate) fn health_board(&self) -> &HealthBoard {
        &self.coordinator.peers.board
    }

    /// Makes the shard report to its node's board. The host must call this before the first batch.
    pub(crate) fn share_health_board(&mut self, board: HealthBoard) {
        self.coordinator.peers.board = board;
    }

    fn has_requests(&self) -> bool {
        self.coordinator.under_way() > 0 || !self.scans.is_empty()
    }

    pub(super) fn begin_health(&mut self, now: Now) {
        self.coordinator.peers.begin(now.mono_us);
        if !self.has_requests() {
            self.review_us = now.mono_us + REVIEW_US;
        }
    }

    pub(super) fn health_due_us(&self) -> u64 {
        self.coordinator.peers.due_us().min(if self.has_requests() { self.review_us } else { u64::MAX })
    }

    /// Returns a partition under which a peer's answer reaches this shard.
    fn own_address(&self) -> Option<Partition> {
        self.replica.share.partitions(self.view.layout.partitions).next()
    }

    pub(super) fn handle_round_trip(&mut self, node: NodeId, round_trip_us: u64) {
        if let Some(partition) = self.own_address() {
            self.coordinator.peers.connect(node, partition, round_trip_us);
        }
    }

    /// Sends the probes that are due, and gives up on the peers whose patience has ended.
    pub(super) fn check_health(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let now_us = now.mono_us;
        if self.review_us <= now_us {
            self.review_us = now_us + REVIEW_US;
            self.coordinator.expect_answers(&self.view, self.options.me, now_us.saturating_sub(REVIEWED_AGE_US));
            self.expect_pages();
        }
        if now_us < self.coordinator.peers.due_us() {
            return Ok(());
        }
        let (unresponsive, ticket) = (self.coordinator.peers.expire(now_us), self.tickets.issue());
        for (node, address) in self.coordinator.peers.take_probes(now_us, ticket, |node| self.view.is_up(node)) {
            let Some(partition) = address.or_else(|| self.own_address()) else { continue };
            self.stats.add("health_probes_total", 1);
            super::reply(out, node, partition, Body::Probe { ticket });
            let peers = &mut self.coordinator.peers;
            if self.options.planted == InjectedBug::SilenceLapses && peers.is_silent_for(node, now_us, LAPSE_US) {
                peers.answered(node, now_us);
            }
        }
        unresponsive.into_iter().try_for_each(|node| self.handle_unresponsive(now, node, overlay, out))
    }

    /// Moves on everything that awaits a peer which has just become unresponsive.
    pub(super) fn handle_unresponsive(
        &mut self,
        now: Now,
        node: NodeId,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.stats.add("peers_unresponsive_total", 1);
        self.wake_scans(now, node);
        self.serial.handle_unresponsive(node, now.mono_us);
        let (background, cx) = &mut self.split_background(now, overlay, out);
        background.repair.handle_unresponsive(cx, node)?;
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.stop_awaiting(&mut cx, node)
    }
}
