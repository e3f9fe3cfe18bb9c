//! Confirms the copy of a coordinator outside its client's zone, without a round trip back to that zone.
//!
//! The node that forwards the request asks the owners in its zone to send their contexts to the coordinator. Each such *voucher* is
//! newer than the request, like the answer to a round. A request whose vouchers are missing or insufficient asks for itself.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow::{Break, Continue};

use super::Confirmer;
use super::confirmation::{Confirmation, may_confirm, quorums};
use super::round::{TIME_PARTS, acks_of};
use crate::data::context::Context;
use crate::data::id::NodeId;
use crate::node::coordinator::Origin;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::forwarding::lease::is_void;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::zone::ZoneBody;

/// A request waits for its vouchers, and for the writes that they list, for this long plus half a round trip to its sender.
const WAIT_US: u64 = 10_000;
/// The interval at which a shard checks whether awaited writes have arrived.
pub(super) const POLL_US: u64 = 1_000;
/// A shard keeps the vouchers of at most this many requests.
const REQUESTS_MAX: usize = 4_096;

/// The sender and the ticket of a request, and the epoch of its vouchers.
type ForwardId = (NodeId, Ticket, u64);

/// The state of one shard as the coordinator for other zones.
#[derive(Default)]
pub(in crate::node::coordinator) struct ZoneVouchers {
    /// A voucher may arrive before its request. An owner that cannot vouch has sent `None`.
    received: BTreeMap<ForwardId, NodeMap<Option<Context>>>,
    order: VecDeque<ForwardId>,
    /// The parked requests in order of arrival, each with the end of its wait.
    waiting: Vec<(Ticket, ForwardId, u64)>,
    pub(super) due_us: Option<u64>,
}

impl InFlightRequest {
    /// Has the owners in this zone vouch for the attempt with this ticket. Returns false if the attempt takes no such vouchers.
    pub(in crate::node::coordinator) fn ask_zone_to_vouch(
        &self,
        cx: &mut RequestContext,
        coordinator: NodeId,
        ticket: Ticket,
    ) -> Result<bool, StoreError> {
        if !self.takes_zone_vouchers(cx, coordinator) || is_void(ticket) {
            return Ok(false);
        }
        for owner in self.zone_owners(cx) {
            let (to, body) = if owner == cx.options.me {
                (coordinator, ZoneBody::Voucher { sender: owner, seen: self.own_context(cx)? })
            } else {
                (owner, ZoneBody::AskVoucher { coordinator, op_id: self.request.op_id })
            };
            cx.out.send_level(to, self.partition, LevelBody::Zone { ticket, body });
        }
        Ok(true)
    }
}

impl Confirmer {
    pub(crate) fn take_zone_voucher(
        &mut self,
        cx: &RequestContext,
        from: NodeId,
        (sender, ticket): (NodeId, Ticket),
        seen: Option<Context>,
    ) {
        let ZoneVouchers { received, order, due_us, .. } = &mut self.zone_vouchers;
        let id = (sender, ticket, cx.view.epoch());
        order.extend((!received.contains_key(&id)).then_some(id));
        received.entry(id).or_default().insert(from, seen);
        if order.len() > REQUESTS_MAX
            && let Some(oldest) = order.pop_front()
        {
            received.remove(&oldest);
        }
        *due_us = Some(cx.now.mono_us);
    }

    /// Returns a new request, unless it must first wait for the vouchers of its client's zone.
    #[inline]
    pub(in crate::node::coordinator) fn pass_zone_vouchers(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Gate {
        let Origin::Peer { node, ticket } = running.origin else { return Continue(running) };
        // A sender that needs a relay asks for no vouchers.
        if !running.takes_zone_vouchers(cx, cx.options.me) || !cx.hears(node) {
            return Continue(running);
        }
        let wait_us = (WAIT_US + cx.peers.round_trip_us(node) / 2).min(running.remaining_us(cx) / TIME_PARTS);
        let own = cx.ticket();
        self.zone_vouchers.waiting.push((own, (node, ticket, running.epoch), cx.now.mono_us + wait_us));
        self.zone_vouchers.due_us = Some(cx.now.mono_us);
        (running.stage, running.wake_us) = (Stage::Confirming, running.deadline_us);
        Break(Next::Wait(own, running))
    }

    /// Returns the requests that wait for vouchers, if it is time to pass each to [`Self::check_zone_vouchers`].
    #[inline]
    pub(in crate::node::coordinator) fn take_due_vouchers(&mut self, now_us: u64) -> Vec<(Ticket, ForwardId, u64)> {
        let ZoneVouchers { waiting, due_us, .. } = &mut self.zone_vouchers;
        due_us.take_if(|due_us| *due_us <= now_us).map(|_| std::mem::take(waiting)).unwrap_or_default()
    }

    /// Begins a request if its vouchers suffice, or can no longer suffice.
    pub(in crate::node::coordinator) fn check_zone_vouchers(
        &mut self,
        cx: &mut RequestContext,
        (ticket, id, until_us): (Ticket, ForwardId, u64),
    ) -> Step {
        let Some(running) = cx.requests.get(&ticket) else { return Ok(Next::Done) };
        let (epoch, partition, now_us) = (running.epoch, running.partition, cx.now.mono_us);
        let may_redeem = epoch == cx.view.epoch() && may_confirm(cx, partition)?;
        let running = cx.requests.get(&ticket).filter(|_| may_redeem);
        let confirmation = running.map_or(Some(Confirmation::Unasked), |it| self.redeem_zone_vouchers(cx, it, id));
        if confirmation.is_none() && now_us < until_us {
            self.zone_vouchers.waiting.push((ticket, id, until_us));
            self.zone_vouchers.due_us = Some(now_us + POLL_US);
        } else if let Some(mut running) = cx.requests.unpark(ticket) {
            self.zone_vouchers.received.remove(&id);
            (running.stage, running.confirmation) = (Stage::Starting, confirmation.unwrap_or_default());
            return Ok(Next::Begin(running));
        }
        Ok(Next::Done)
    }

    /// Returns the confirmation that the vouchers give, `Unasked` if they will give none, or `None` while they still may.
    fn redeem_zone_vouchers(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        id: ForwardId,
    ) -> Option<Confirmation> {
        let Some(state) = cx.replica.loaded(running.partition) else { return Some(Confirmation::Unasked) };
        let is_trusting = cx.options.planted == InjectedBug::ZoneVouchersUncompared;
        let (mut covered, mut possible, mut shared) = (Vec::new(), Vec::new(), None::<Context>);
        for owner in running.zone_owners(cx) {
            match self.zone_vouchers.received.get(&id).and_then(|vouchers| vouchers.get(owner)) {
                Some(Some(theirs)) if state.seen.covers(theirs) || is_trusting => {
                    covered.push(owner);
                    shared = Some(shared.map_or_else(|| theirs.clone(), |shared| shared.intersection(theirs)));
                }
                Some(None) => continue,
                None if !cx.hears(owner) => continue,
                Some(Some(_)) | None => {}
            }
            possible.push(owner);
        }
        let needed = quorums(cx, running);
        let suffice = |owners: &[NodeId]| !owners.is_empty() && needed.iter().all(|it| it.met(&acks_of(cx, owners)));
        match shared.filter(|_| suffice(&covered)) {
            Some(shared) => Some(Confirmation::by_zone(acks_of(cx, &covered), shared, running.epoch, state.forgotten)),
            None => (!suffice(&possible)).then_some(Confirmation::Unasked),
        }
    }
}
