//! Passes each request and message to the component for its consistency level, and collects their output for the host.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::NodeId;
use crate::data::op::{Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, TermsError};
use crate::node::coordinator::Origin;
use crate::node::io::{Input, Outbox, RequestTicket};
use crate::node::replica::Turn;
use crate::node::{freshness, serial, session};
use crate::ring::record::SNAPSHOTS_VERSION;
use crate::storage::StoreError;
use crate::wire::levels::{Bounds, LevelBody, LevelMessage};
use crate::wire::message::PeerMessage;

/// A client's request with its terms. The other fields are those of [`Input::Request`].
#[derive(Clone, Debug)]
pub(crate) struct LevelRequest {
    pub ticket: RequestTicket,
    pub request: Request,
    pub terms: Terms,
    pub sole: bool,
}

/// A [`LevelMessage`] from a peer.
#[derive(Clone, Debug)]
pub(crate) struct LevelInput {
    pub from: NodeId,
    /// The epoch under which the peer's shard sent the message.
    pub epoch: u64,
    pub message: LevelMessage,
    /// False while this node's disk is nearly full.
    pub has_room: bool,
}

/// The part of a batch's output that [`Outbox`] has no field for. The host sends it after the commit, and after the
/// messages of the `Outbox`.
#[derive(Default, Debug)]
pub(crate) struct LevelOutbox {
    /// Each message with its recipient and the epoch under which the shard produced it.
    pub sends: Vec<(NodeId, u64, LevelMessage)>,
    /// The evidence for some of the batch's replies. A request without terms has a proof if a policy made it serial.
    pub proofs: Vec<(RequestTicket, Proof)>,
}

impl Shard {
    /// Returns the current batch's additional output.
    pub(crate) fn take_level_outbox(&mut self) -> LevelOutbox {
        if !self.coordinator.level_sends.is_empty() || !self.coordinator.proofs.is_empty() {
            self.levels.sends.append(&mut self.coordinator.level_sends);
            self.levels.proofs.append(&mut self.coordinator.proofs);
        }
        std::mem::take(&mut self.levels)
    }

    /// Returns false if [`Shard::take_level_outbox`] would return nothing, as after any batch of default requests.
    #[inline]
    pub(crate) fn has_level_output(&self) -> bool {
        let (levels, coordinator) = (&self.levels, &self.coordinator);
        !(levels.sends.is_empty()
            && levels.proofs.is_empty()
            && coordinator.level_sends.is_empty()
            && coordinator.proofs.is_empty())
    }

    /// Makes the session tokens of this shard's replies fold at `count` entries, so that short tests reach the floor.
    pub(crate) fn limit_session_entries(&mut self, count: usize) {
        self.coordinator.session_entries_max = count;
    }

    /// Starts a request that has terms, or whose key has a policy. An error means that the store failed.
    pub(crate) fn handle_level_request(
        &mut self,
        now: Now,
        call: LevelRequest,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let LevelRequest { ticket, sole, .. } = call;
        if self.fenced_out {
            self.refuse(Input::Request { ticket, request: call.request, sole }, out);
            return Ok(());
        }
        let is_bounded = call.terms.session.is_some() || call.terms.max_age_ms.is_some();
        let check = |token| session::check(token, &self.view, now.wall_ms, self.options.clock_ahead_max_ms);
        let mut checked = call.terms.session.as_ref().map_or(Ok(()), check);
        if call.terms.max_age_ms.is_some() && !call.request.op.is_read() {
            checked = Err(TermsError::Conflict("MAXAGE applies only to reads, and this command writes".into()));
        }
        match checked.and_then(|()| serial::applies(&call.request, &call.terms, &self.view)) {
            Err(error) => self.refuse_terms(ticket, error, out),
            Ok(is_serial) if (is_serial || is_bounded) && self.view.version() < SNAPSHOTS_VERSION => {
                self.refuse_terms(ticket, TermsError::NotFinalized, out);
            }
            Ok(true) => return self.start_serial(now, call, turn, out),
            Ok(false) => {
                let Terms { max_age_ms, session, .. } = call.terms;
                let bounds = is_bounded.then_some(Bounds { max_age_ms, session });
                return self.coordinate(now, Origin::Door { ticket, sole }, call.request, bounds, turn, out);
            }
        }
        Ok(())
    }

    /// Starts a request that is not serial.
    #[inline]
    pub(super) fn coordinate(
        &mut self,
        now: Now,
        origin: Origin,
        request: Request,
        bounds: Option<Bounds>,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let undecided = self.undecided_for(now, &request.key);
        let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
        coordinator.start(&mut cx, origin, request, bounds, undecided)
    }

    pub(super) fn refuse_terms(&mut self, ticket: RequestTicket, error: TermsError, out: &mut Outbox) {
        out.replies.push((ticket, Response { result: Err(error.clone().into()), receipt: Default::default() }));
        self.levels.proofs.push((ticket, Proof { error: Some(error), ..Proof::default() }));
    }

    /// Handles a peer's message, which [`Shard::admits`] has accepted. An error means that the store failed.
    pub(crate) fn handle_level_message(
        &mut self,
        now: Now,
        LevelInput { from, epoch, message: LevelMessage { partition, body }, has_room }: LevelInput,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if self.fenced_out
            || self.view.version() < SNAPSHOTS_VERSION
            || partition.0 >= self.view.layout.partitions
            || self.fences.refuses(&self.view, from)
        {
            return Ok(());
        }
        self.coordinator.heard(from, now.mono_us);
        self.serial.heard(from, now.mono_us);
        let reply = match body {
            LevelBody::Serial(body) => {
                let sender = serial::Sender { node: from, epoch, partition };
                return self
                    .with_serial(now, turn, out, |serial, cx| serial.handle_message(cx, sender, body, has_room));
            }
            LevelBody::Forward { ticket, request, .. } if !has_room && request.op.asks_for_room() => {
                let cause = format!("the disk of {} is nearly full", self.view.name_of(self.options.me));
                let response = Response { result: Err(RequestError::Overloaded(cause)), receipt: Default::default() };
                LevelBody::ForwardReply { ticket, response: Box::new(response), proof: Box::default() }
            }
            LevelBody::Forward { ticket, request, bounds } => {
                return self.coordinate(now, Origin::Peer { node: from, ticket }, *request, Some(bounds), turn, out);
            }
            LevelBody::ForwardReply { ticket, response, proof } => {
                let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
                return coordinator.handle_proven_reply(&mut cx, from, ticket, *response, Some(proof));
            }
            LevelBody::RecentReply(message) => {
                let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
                return coordinator.handle_recent_reply(&mut cx, from, partition, message);
            }
            LevelBody::DecidedRead(body) => {
                return self.handle_message(now, from, PeerMessage { partition, body: *body }, turn, out);
            }
            // In another epoch, the two nodes may count different majorities.
            LevelBody::Probe(_) | LevelBody::ProbeReply(_) if epoch != self.view.epoch() => return Ok(()),
            LevelBody::Probe(probe) => LevelBody::ProbeReply(freshness::answer(
                probe,
                &self.view,
                &self.options,
                &mut self.replica,
                &self.serial,
            )),
            LevelBody::ProbeReply(reply) => {
                self.coordinator.freshness.handle_reply(now, from, reply, &self.replica, &self.serial);
                return Ok(());
            }
        };
        self.levels.sends.push((from, self.view.epoch(), LevelMessage { partition, body: reply }));
        Ok(())
    }

    /// Asks the other owners for the contexts of the partitions whose age reads have recently needed.
    pub(super) fn send_probes(&mut self, now: Now) {
        let probes = self.coordinator.freshness.probe(now, &self.view, &self.options, &mut self.replica);
        self.stats.add("freshness_probes_total", probes.len() as u64);
        self.levels.sends.extend(probes.into_iter().map(|(to, message)| (to, self.view.epoch(), message)));
    }
}
