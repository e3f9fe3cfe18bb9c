//! Decides which incoming connections to accept, and registers each link when it opens and closes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::peer::{Peer, count, is_same_address};
use super::{Inner, OTHER_CLUSTER, OUTDATED};
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::endpoint::{Arrival, Endpoint};
use crate::net::link::{CloseCode, Link, LinkEnd, Sink};
use crate::net::task;
use crate::net::tls::{PeerIdentity, Protocol};
use crate::wire::frame::Class;

impl Inner {
    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().expect("no code panics under the lock").get(&node).cloned()
    }

    /// The member at the other end of `link`.
    pub(super) fn peer_of(&self, link: &Link) -> Option<Arc<Peer>> {
        self.member(link.peer())
    }

    fn member(&self, identity: &PeerIdentity) -> Option<Arc<Peer>> {
        let PeerIdentity::Node(name) = identity else { return None };
        self.peer(NodeId::from_name(name)).filter(|peer| peer.member.name == *name)
    }

    /// Registers a new link to or from a member.
    pub(super) fn join(&self, peer: &Peer, link: Link) {
        let mut links = lock(&peer.links);
        if peer.removed.load(Ordering::Relaxed) {
            return link.close(CloseCode::NotMember, "no longer a member");
        }
        // The handshake may have begun before the upgrade was finalized.
        if self.endpoint.identity().refuses(link.protocol()) {
            return link.close(CloseCode::NotMember, OUTDATED);
        }
        let now_us = clock::mono_us();
        // Links with different addresses may lead to different processes.
        let leads_elsewhere = |other: &Link| !is_same_address(other.remote(), link.remote());
        let (replaced, lost) = if link.dialled() {
            links.dialled_us = now_us;
            (links.dialled.replace(link.clone()), links.accepted.take_if(|other| leads_elsewhere(other)))
        } else {
            let is_old = now_us.saturating_sub(links.dialled_us) >= self.options.settle_ms * 1000;
            (links.accepted.replace(link.clone()), links.dialled.take_if(|other| is_old || leads_elsewhere(other)))
        };
        // The link may have closed before it was registered, in which case no further close event follows.
        if link.end().is_some() {
            links.remove(&link);
        }
        peer.choose(&mut links);
        drop(links);
        for replaced in [replaced, lost].into_iter().flatten() {
            replaced.close(CloseCode::Replaced, "replaced by a newer link");
        }
        self.report_change(peer, "the link closed immediately after opening");
    }

    /// Unregisters a member's closed link.
    fn leave(&self, peer: &Peer, link: &Link, why: &str) {
        let mut links = lock(&peer.links);
        links.remove(link);
        peer.choose(&mut links);
        drop(links);
        self.report_change(peer, why);
    }

    /// Tells `Inbound` if the link to `peer` went up or down since the last report. It compares the current state with
    /// the reported one, so `on_up` and `on_down` alternate regardless of which task calls this first.
    fn report_change(&self, peer: &Peer, why: &str) {
        let mut reported = lock(&peer.reported);
        let links = lock(&peer.links);
        let now = peer.current().map(|_| links.ended);
        drop(links);
        // Always wake the dialling task: it may be waiting on a link that opened and closed between two reports.
        peer.wake.notify_one();
        if *reported == now {
            return;
        }
        if reported.is_some() {
            *lock(&peer.trouble) = why.to_owned();
            self.inbound.on_down(peer.member.id, why);
        }
        if now.is_some() {
            count(&peer.ups, 1);
            peer.close_circuit();
            lock(&peer.trouble).clear();
            self.layouts.meet(peer.member.id, true);
            self.inbound.on_up(peer.member.id);
        }
        *reported = now;
    }

    /// Records that a member has a different layout, unless the members have agreed on a record. Also does
    /// nothing while a link to the member exists: either the mismatch is stale, or that link closes soon and the next
    /// dial finds the mismatch again.
    pub(super) fn note_other_layout(&self, peer: &Peer) {
        if peer.current().is_none() && !self.endpoint.identity().has_cluster_id() {
            self.layouts.meet(peer.member.id, false);
        }
    }

    /// Closes the links of a member that was removed or readdressed.
    pub(super) fn remove_member(&self, peer: &Peer) {
        peer.removed.store(true, Ordering::Relaxed);
        peer.wake.notify_one();
        let mut held = lock(&peer.links);
        let links = std::mem::take(&mut *held);
        peer.choose(&mut held);
        drop(held);
        self.report_change(peer, "no longer a member");
        for link in [links.dialled, links.accepted].into_iter().flatten() {
            link.close(CloseCode::NotMember, "the layout has changed");
        }
    }

    fn arrive(self: &Arc<Self>, arrival: Arrival) {
        if matches!(arrival.protocol(), Protocol::OtherCluster(_)) {
            *lock(&self.refused_node) = Some(arrival.remote());
            return self.refuse_stranger(arrival, OTHER_CLUSTER);
        }
        if !arrival.protocol().is_peer() {
            return self.arrive_client(arrival);
        }
        if arrival.peer() == self.endpoint.identity().bearer() {
            return self.duplicates.refuse(arrival);
        }
        // The lock keeps `set_members` from missing a non-member that it has just made a member.
        let mut non_members = lock(&self.non_members);
        if let Some(peer) = self.member(arrival.peer()) {
            drop(non_members);
            if peer.current().is_some_and(|link| !is_same_address(link.remote(), arrival.remote())) {
                task::spawn(self.clone().arbitrate(peer, arrival));
                return;
            }
            return self.join(&peer, arrival.welcome(self.clone()));
        }
        let name = arrival.peer().name();
        let id = NodeId::from_name(name);
        let has_free_id = id != self.me && self.peer(id).is_none();
        let is_current = !self.endpoint.identity().refuses(arrival.protocol());
        if is_current && has_free_id && non_members.has_room_for(id) {
            return non_members.insert(id, arrival.welcome(self.clone()));
        }
        let text = format!("{name} is not a member of the layout");
        self.refuse_stranger(arrival, &text);
    }

    pub(super) fn refuse_stranger(&self, arrival: Arrival, text: &str) {
        let refused = self.strangers_refused.fetch_add(1, Ordering::Relaxed) + 1;
        // The node keeps redialling, so log only at powers of two.
        if refused.is_power_of_two() {
            tracing::warn!(remote = %arrival.remote(), refused, "refused: {text}");
        }
        arrival.refuse(CloseCode::NotMember, text);
    }

    fn arrive_client(self: &Arc<Self>, arrival: Arrival) {
        if self.clients.fetch_add(1, Ordering::Relaxed) >= self.options.clients_max {
            self.clients.fetch_sub(1, Ordering::Relaxed);
            count(&self.clients_refused, 1);
            return arrival.refuse(CloseCode::Overloaded, "too many clients on this node; try another");
        }
        arrival.welcome(self.clone());
    }
}

impl Sink for Inner {
    fn on_frames(&self, link: &Link, class: Class, frames: Vec<Bytes>) {
        if link.protocol().is_peer() {
            self.inbound.on_frames(NodeId::from_name(link.peer().name()), class, frames);
        } else {
            self.inbound.on_client_frames(link, frames);
        }
    }

    fn on_datagram(&self, link: &Link, datagram: Bytes) {
        // Only members gossip.
        if let Some(peer) = self.peer_of(link).filter(|_| link.protocol().is_peer()) {
            self.inbound.on_datagram(peer.member.id, datagram);
        }
    }

    fn on_closed(&self, link: &Link, end: &LinkEnd) {
        if !link.protocol().is_peer() {
            self.clients.fetch_sub(1, Ordering::Relaxed);
            return self.inbound.on_client_gone(link);
        }
        lock(&self.non_members).remove(link);
        if let Some(peer) = self.peer_of(link) {
            self.leave(&peer, link, &end.text);
        }
    }
}

/// Accepts incoming connections. A layout mismatch counts only if it comes from a member, so that an unknown node
/// cannot take this one out of service.
pub(super) async fn accept(endpoint: Endpoint, inner: Weak<Inner>) {
    loop {
        tokio::select! {
            Some(arrival) = endpoint.accept() => {
                let Some(inner) = inner.upgrade() else { return };
                inner.arrive(arrival);
            }
            Some((node, address)) = endpoint.mismatched_node() => {
                let Some(inner) = inner.upgrade() else { return };
                *lock(&inner.refused_node) = Some(address);
                if let Some(peer) = inner.member(&node) {
                    inner.note_other_layout(&peer);
                }
            }
            else => return,
        }
    }
}
