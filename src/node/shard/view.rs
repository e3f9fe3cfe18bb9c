//! Reacts to changes in cluster membership: a new epoch, or a peer going down, coming back or losing its disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId};
use crate::data::op::RequestError;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Overlay;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::Body;
use crate::wire::shard_message::Message;

use super::{Background, FENCED_OUT, Shard};

impl Shard {
    /// Installs a new cluster view and reacts to each peer that went down, returned or replaced its disk.
    pub(super) fn handle_view(
        &mut self,
        now: Now,
        view: Arc<View>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let before = std::mem::replace(&mut self.view, view);
        out.epoch = self.view.epoch();
        self.coordinator.view_number += 1;
        self.coordinator.lifecycle.confirmer.note_interruption(now.mono_us);
        self.switch_expiries(now, overlay);
        self.coordinator.peers.retain(|node| self.view.member(node).is_some());
        self.background.gc.change_view(&self.options);
        self.fences.observe(&self.view, self.options.me, now.mono_us);
        if before.epoch() != self.view.epoch() {
            self.change_epoch(now, &before, overlay, out)?;
        }
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.follow_order(&mut cx, &before);
        let former = before.peers_of(self.options.me).filter(|member| self.view.member(member.id).is_none());
        let peers: Vec<NodeId> = self.view.peers_of(self.options.me).chain(former).map(|member| member.id).collect();
        for peer in peers {
            // A changed store ID means that the peer was wiped. Treat the peer as newly returned: if its old store was
            // fenced, messages that arrived before this view were refused.
            let wiped =
                before.store_of(peer) != self.view.store_of(peer) && before.store_of(peer) != StoreId::default();
            if wiped {
                let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
                repair.forget_peer(cx, peer);
            }
            match (before.is_up(peer) && !wiped, self.view.is_up(peer)) {
                (false, true) => self.handle_peer_up(now, peer, overlay, out),
                (true, false) => {
                    self.serial.handle_link_down(peer);
                    let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
                    repair.handle_link_down(cx, peer);
                    let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                    coordinator.retries.note_down(&cx, peer);
                    coordinator.lose_link(&mut cx, peer)?;
                }
                _ => {}
            }
        }
        // This must run after the loop, which invalidates the reports that returning peers sent before their outage.
        self.update_fence_records(overlay);
        Ok(())
    }

    /// Persists the facts that decide whether a down member may be fenced (excluded) without losing writes: which
    /// members (this node included) were wiped, and which peers this replica has caught up with since.
    pub(super) fn update_fence_records(&mut self, overlay: &mut Overlay) {
        let (view, me) = (self.view.clone(), self.options.me);
        self.fences.forget_former_members(overlay, &view);
        let (replica, anti_entropy) = (&self.replica, &self.background.repair.anti_entropy);
        let knows = |peer| {
            let mut shared =
                replica.partitions_loaded().filter(|(at, _)| view.is_holder(*at, me) && view.is_holder(*at, peer));
            shared.all(|(at, state)| anti_entropy.told_by(peer, at).is_some_and(|theirs| state.seen.covers(theirs)))
        };
        // Comparing every partition is expensive, so do it only while a record is waiting to be cleared.
        let waits = self.fences.waits();
        let caught_up: Vec<NodeId> =
            view.peers_of(me).map(|peer| peer.id).filter(|peer| waits && view.is_up(*peer) && knows(*peer)).collect();
        let bootstrapping = replica.partitions_loaded().filter(|(at, state)| state.novice && view.is_holder(*at, me));
        let owners: BTreeSet<NodeId> =
            bootstrapping.flat_map(|(at, _)| view.holders(at)).filter(|owner| *owner != me).collect_tree();
        let unknown: Vec<NodeId> = owners.into_iter().filter(|owner| !knows(*owner)).collect();
        self.fences.gone_since(overlay, unknown.into_iter(), me);
        if self.fences.learn(overlay, &view, me, |peer| caught_up.contains(&peer)) {
            view.up_members().for_each(|member| self.background.repair.anti_entropy.hear_anew(member.id));
        }
    }

    /// Handles a peer that came up or whose link was restored. Sends it the list of stores excluded for being down too
    /// long, schedules its hints, and starts a whole anti-entropy round that pulls missing dots from it without delay.
    pub(super) fn handle_peer_up(&mut self, now: Now, peer: NodeId, overlay: &mut Overlay, out: &mut Effects) {
        self.replica.unshared.reset_link(peer);
        if !self.view.is_up(peer) {
            return;
        }
        self.coordinator.note_message(peer, now.mono_us);
        self.coordinator.lifecycle.confirmer.note_interruption(now.mono_us);
        self.serial.handle_peer_up();
        let (Background { repair, handoff, gc, .. }, cx) = &mut self.split_background(now, overlay, out);
        cx.replica.may_lack(|partition| cx.view.is_holder(partition, peer));
        repair.handle_peer_up(now, peer);
        gc.send_fences(cx, peer);
        handoff.handle_peer_up(now);
    }

    /// Returns this shard's epoch: the revision of the cluster record (the agreed layout and its change phase) that it
    /// works with.
    pub(crate) fn epoch(&self) -> u64 {
        self.view.epoch()
    }

    /// Returns true if a message may be passed to this shard. `epoch` is the revision of the cluster record (the agreed
    /// layout) under which `from` sent it.
    ///
    /// Requests from an outdated epoch are ignored, because a sender that has lost its cluster record would act on an
    /// old layout. Replies are accepted from any epoch, because they only describe the sender's stored data. An absent
    /// member is heard only in the current epoch, because no phase has waited for its requests or for its copies.
    pub(crate) fn admits(&self, from: NodeId, epoch: u64, message: &Message) -> bool {
        let is_reply = matches!(message.level(), Some(LevelBody::Acknowledged(_)))
            || matches!(
                message.main_body(),
                Some(
                    Body::ReplicateAck { .. }
                        | Body::ReadReply { .. }
                        | Body::ForwardReply { .. }
                        | Body::Tallied { .. }
                        | Body::ProbeReply { .. }
                )
            );
        let bug = self.options.planted;
        (self.view.is_active(from) || bug == InjectedBug::EvictedNodesHeard)
            && self.view.is_active(self.options.me)
            && (is_reply || epoch >= self.view.settled() || bug == InjectedBug::StaleEpochsHeard)
            && (epoch >= self.view.epoch() || !self.view.is_absent(from) || bug == InjectedBug::AbsentMembersHeard)
    }

    /// Adapts the shard to a new revision of the cluster record, such as the next phase of a layout change. The new
    /// view is already installed; `before` is the previous one.
    fn change_epoch(
        &mut self,
        now: Now,
        before: &View,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (view, me) = (self.view.clone(), self.options.me);
        let is_astray = view.has_left_epoch(me, before.epoch()) || !view.is_active(me);
        if is_astray || view.is_absent(me) && before.settled() < view.settled() {
            // The cluster did not wait for these requests, so their quorums may belong to a layout that is gone.
            let missing = vec!["the current layout".to_string()];
            let error = |mutation| RequestError::Timeout { needed: 0, got: 0, missing: missing.clone(), mutation };
            self.fail_requests(now, out, error);
        }
        if view.is_absent(me) {
            view.peers_of(me).for_each(|member| self.background.repair.anti_entropy.hear_anew(member.id));
        }
        if is_astray {
            // This node may have counted itself as in sync with owners that are not the real ones.
            self.replica.restart_bootstrap();
        }
        self.coordinator.freshness.change_epoch();
        // Another node may have been the first owner, and have counted an earlier operation ID.
        if self.options.planted != InjectedBug::FirstOwnerTrusted {
            self.replica.began_ms = None;
        }
        let (Background { repair, gc, scrubber, handover, .. }, cx) = &mut self.split_background(now, overlay, out);
        // Garbage collection and scrubs rely on a fixed set of owners.
        gc.begin_anew();
        scrubber.scrub.cancel();
        repair.change_epoch(cx, before);
        handover.plan(cx)?;
        self.adopt_fences(now, overlay, out)?;
        self.with_serial(now, overlay, out, |serial, cx| serial.change_epoch(cx, before))?;
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.restart_reads(&mut cx, |partition| !before.owners(partition).eq(view.owners(partition)))
    }

    /// Applies the fences in the cluster record, which may include this node's own store.
    pub(super) fn adopt_fences(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.view.attendance().is_fenced(self.options.me, self.options.store) {
            self.fence_out(now, None, out);
        }
        let (Background { gc, .. }, cx) = &mut self.split_background(now, overlay, out);
        gc.adopt_fences(cx)
    }

    /// Handles the news that the peer `by`, or else the cluster record, has fenced this node (excluded it for being down too
    /// long): raises an alarm, fails all in-flight requests and refuses new ones.
    pub(super) fn fence_out(&mut self, now: Now, by: Option<NodeId>, out: &mut Effects) {
        self.fenced_out = true;
        let name = self.view.name_of(self.options.me).to_string();
        let by = by.map_or("the cluster", |by| self.view.name_of(by));
        self.alarms.push(format!("{by} has fenced this node: {FENCED_OUT}"));
        self.fail_requests(now, out, |mutation| RequestError::StoreFailed {
            node: name.clone(),
            cause: FENCED_OUT.to_string(),
            mutation,
        });
    }
}
