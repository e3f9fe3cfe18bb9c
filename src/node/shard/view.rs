//! Reacts to changes in cluster membership: a peer going down, coming back or restarting with an empty disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::id::{NodeId, StoreId};
use crate::node::effects::Effects;
use crate::node::replica::Turn;
use crate::ring::view::View;
use crate::storage::StoreError;

use super::Shard;
use super::anti_entropy::ROUND_PARTS;
use super::outage::Outage;

impl Shard {
    /// Installs a new cluster view and reacts to each peer that went down, returned or replaced its disk.
    pub(super) fn handle_view(
        &mut self,
        now: Now,
        view: Arc<View>,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let before = std::mem::replace(&mut self.view, view);
        out.epoch = self.view.epoch();
        self.replica.cluster_version = self.view.version();
        self.coordinator.view_number += 1;
        self.outage = Outage::new(&self.options);
        self.fences.observe(&self.view, self.options.me, now.mono_us);
        if before.epoch() != self.view.epoch() {
            self.change_epoch(now, &before, turn, out)?;
        }
        let former = before.peers_of(self.options.me).filter(|member| self.view.member(member.id).is_none());
        let peers: Vec<NodeId> = self.view.peers_of(self.options.me).chain(former).map(|member| member.id).collect();
        for peer in peers {
            // A changed store ID means that the peer was wiped. Treat the peer as newly returned: if its old store was
            // fenced, messages that arrived before this view were refused.
            let wiped =
                before.store_of(peer) != self.view.store_of(peer) && before.store_of(peer) != StoreId::default();
            if wiped {
                self.anti_entropy.forget_peer(peer);
                self.abandon_snapshots_with(now, peer);
                // The trim frontiers were computed from the peer's old reports.
                self.trim_frontiers.clear();
                self.trims.clear();
            }
            match (before.is_up(peer) && !wiped, self.view.is_up(peer)) {
                (false, true) => {
                    self.handle_peer_up(now, peer, out);
                }
                (true, false) => {
                    self.serial.handle_link_down(peer);
                    self.anti_entropy.peer_left(peer);
                    self.abandon_snapshots_with(now, peer);
                    let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
                    coordinator.lose_link(&mut cx, peer)?;
                }
                _ => {}
            }
        }
        // This must run after the loop, which invalidates the reports that returning peers sent before their outage.
        self.update_fence_records(turn);
        Ok(())
    }

    /// Persists the facts that decide whether a down member may be fenced (excluded) without losing writes: which
    /// members (this node included) were wiped, and which peers this replica has caught up with since.
    pub(super) fn update_fence_records(&mut self, turn: &mut Turn) {
        let (view, me) = (self.view.clone(), self.options.me);
        self.fences.forget_former_members(turn, &view);
        let (replica, anti_entropy) = (&self.replica, &self.anti_entropy);
        let knows = |peer| {
            let mut shared =
                replica.partitions_loaded().filter(|(at, _)| view.is_holder(*at, me) && view.is_holder(*at, peer));
            shared.all(|(at, state)| anti_entropy.told_by(peer, at).is_some_and(|theirs| state.seen.covers(theirs)))
        };
        // Comparing every partition is expensive, so do it only while a record is waiting to be cleared.
        let waits = self.fences.waits();
        let caught_up: Vec<NodeId> =
            view.peers_of(me).map(|peer| peer.id).filter(|peer| waits && view.is_up(*peer) && knows(*peer)).collect();
        let novice = replica.partitions_loaded().filter(|(at, state)| state.novice && view.is_holder(*at, me));
        let owners: BTreeSet<NodeId> =
            novice.flat_map(|(at, _)| view.holders(at)).filter(|owner| *owner != me).collect();
        let unknown: Vec<NodeId> = owners.into_iter().filter(|owner| !knows(*owner)).collect();
        self.fences.gone_since(turn, unknown.into_iter(), me);
        if self.fences.learn(turn, &view, me, |peer| caught_up.contains(&peer)) {
            view.up_members().for_each(|member| self.anti_entropy.hear_anew(member.id));
        }
    }

    /// Handles a peer that came up or whose link was restored. Sends it the list of stores excluded for being down too
    /// long, schedules its hints, and starts a whole anti-entropy round that pulls missing dots from it without delay.
    pub(super) fn handle_peer_up(&mut self, now: Now, peer: NodeId, out: &mut Effects) {
        if !self.view.is_up(peer) {
            return;
        }
        self.coordinator.heard(peer, now.mono_us);
        self.serial.handle_peer_up(peer);
        self.anti_entropy.peer_returned(peer);
        let view = self.view.clone();
        self.replica.may_lack(|partition| view.is_holder(partition, peer));
        self.send_fences(peer, out);
        self.deliveries.schedule(now);
        // Run a whole round now instead of waiting for the timer.
        self.round_at_us = now.mono_us;
        self.parts_due = ROUND_PARTS;
    }
}
