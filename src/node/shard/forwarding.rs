//! Passes leases, relayed messages and closed ports to the coordinator.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::Origin;
use crate::node::effects::Effects;
use crate::node::io::RequestTicket;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::forward::Forward;
use crate::wire::forwarding::{Forwarding, Leg};
use crate::wire::message::Ticket;

impl Shard {
    /// Records that a client starts no other attempt of a request before `until_us`, and may start one then. The first call
    /// must precede the request.
    pub(crate) fn extend_lease(&mut self, ticket: RequestTicket, until_us: u64) {
        self.coordinator.requests().extend_lease(Origin::Door { ticket, sole: false }, until_us);
    }

    /// Returns true if a forwarded request that could not be sent waits for another way to the same owner.
    pub(crate) fn hold_unsent(&mut self, ticket: Ticket) -> bool {
        self.coordinator.requests().hold_unsent(ticket)
    }

    #[inline]
    pub(super) fn take_forward(
        &mut self,
        now: Now,
        from: NodeId,
        forward: Forward,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let undecided = self.undecided_for_request(now, &forward.request);
        self.coordinator.lacks_room = !self.has_room;
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.take_forward(&mut cx, from, forward, undecided)
    }

    pub(super) fn handle_forwarding(
        &mut self,
        now: Now,
        source: (NodeId, Partition),
        message: Forwarding,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        // A relay opens no way to a node that this shard would not hear directly.
        if let Leg::To(peer) | Leg::From(peer) = message.leg
            && (peer == self.options.me || !self.view.is_active(peer) || self.fences.refuses(&self.view, peer))
        {
            return Ok(());
        }
        let request = message.request().filter(|_| !matches!(message.leg, Leg::To(_)));
        let undecided = request.and_then(|request| self.undecided_for_request(now, request));
        self.coordinator.lacks_room = !self.has_room;
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.handle_forwarding(&mut cx, source, message, undecided)
    }

    pub(super) fn handle_closed_port(
        &mut self,
        now: Now,
        node: NodeId,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (coordinator, cx) = self.split_coordinator(now, overlay, out);
        let was_responsive = !cx.peers.is_unresponsive(node);
        cx.peers.give_up(node, now.mono_us);
        coordinator.forwarder.note_closed_port(&cx, node);
        self.serial.handle_link_down(node);
        if was_responsive { self.handle_unresponsive(now, node, overlay, out) } else { Ok(()) }
    }
}
