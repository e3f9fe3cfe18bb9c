//! Passes each request and message to the component for its consistency level.

use std::sync::Arc;

use super::Shard;
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, Request};
use crate::data::terms::{Terms, TermsError};
use crate::node::coordinator::unit::bundle::Interpreter;
use crate::node::coordinator::{Attachment, Origin};
use crate::node::effects::Effects;
use crate::node::event::ClientRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::node::replica::Overlay;
use crate::node::shortcuts::Shortcuts;
use crate::node::{freshness, probes, serial, session};
use crate::storage::StoreError;
use crate::wire::levels::{AskedOperation, Bounds, LevelBody, LevelMessage, Probe};
use crate::wire::message::Ticket;
use crate::wire::zone::ZoneBody;

impl Shard {
    /// Makes the session tokens of this shard's replies fold at `count` entries, so that short tests reach the floor.
    pub(crate) fn limit_session_entries(&mut self, count: usize) {
        self.coordinator.lifecycle.confirmer.limit_session_entries(count);
    }

    pub(crate) fn set_interpreter(&mut self, interpreter: Arc<dyn Interpreter>) {
        self.coordinator.lifecycle.units.set_interpreter(interpreter);
    }

    pub(crate) fn set_shortcuts(&mut self, shortcuts: Shortcuts) {
        self.replica.shortcuts = shortcuts;
    }

    /// Makes this shard skip the garbage of even the smallest keys.
    pub(crate) fn skip_garbage_eagerly(&mut self) {
        self.replica.thresholds = crate::node::replica::garbage::Thresholds::EAGER;
    }

    /// Makes this shard forget the operation IDs in its memory after `keep_us`, so that short outages outlast them.
    pub(crate) fn limit_recent_operations(&mut self, keep_us: u64) {
        self.replica.recent.shorten(keep_us);
    }

    /// Starts a client's request.
    #[inline]
    pub(super) fn handle_request(
        &mut self,
        now: Now,
        call: ClientRequest,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let ClientRequest { ticket, sole, .. } = call;
        let mut attachment = Attachment::None;
        let has_policy =
            self.view.is_serial(&call.request.key) && self.options.planted != InjectedBug::SerialPoliciesIgnored;
        if call.terms.is_some() || has_policy {
            match self.is_serial(now, &call.request, call.terms.as_deref().unwrap_or(&Terms::default())) {
                Err(error) => {
                    out.refuse(ticket, error.into());
                    return Ok(());
                }
                Ok(true) => return self.with_serial(now, overlay, out, |serial, cx| serial.handle_request(cx, call)),
                Ok(false) => {
                    let fallback = call.terms.as_ref().and_then(|terms| terms.fallback);
                    let bounds = call.terms.filter(|terms| terms.is_bounded());
                    let bounds = bounds.map(|terms| Bounds { max_age_ms: terms.max_age_ms, session: terms.session });
                    attachment = match fallback {
                        Some(level) => Attachment::Fallback(level, bounds),
                        None => bounds.map_or(Attachment::None, Attachment::Bounds),
                    };
                }
            }
        }
        self.coordinate(now, Origin::Door { ticket, sole }, call.request, attachment, overlay, out)
    }

    /// Checks a request's terms, and returns true if the request is serial.
    fn is_serial(&self, now: Now, request: &Request, terms: &Terms) -> Result<bool, TermsError> {
        if terms.max_age_ms.is_some() && !request.is_read() {
            return Err(TermsError::Conflict("MAXAGE applies only to reads, and this command writes".into()));
        }
        if let Some(token) = &terms.session {
            session::check(token, &self.view, now.wall_ms, self.options.clock_ahead_max_ms)?;
        }
        serial::applies(request, terms, &self.view)
    }

    /// Starts a request that is not serial.
    #[inline]
    pub(super) fn coordinate(
        &mut self,
        now: Now,
        origin: Origin,
        request: Request,
        attachment: Attachment,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let undecided = self.undecided_for_request(now, &request);
        self.coordinator.lacks_room = !self.has_room;
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.start(&mut cx, origin, request, attachment, undecided)
    }

    /// Handles the message that the peer `from` has produced in `epoch`.
    pub(super) fn handle_level_message(
        &mut self,
        now: Now,
        (from, epoch): (NodeId, u64),
        LevelMessage { partition, body }: LevelMessage,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let is_unwanted = !self.view.is_founded()
            || partition.0 >= self.view.layout.partitions
            || self.fences.refuses(&self.view, from);
        // A node that has lost its disk stores writes before it learns the cluster record, and a fenced sender is told so.
        if is_unwanted && !matches!(body, LevelBody::Writes(_) | LevelBody::Together(_)) {
            if let LevelBody::Flush { id, news } = body
                && !self.view.is_founded()
            {
                self.background.flushes.keep_early(from, (partition, id), news);
            }
            return Ok(());
        }
        self.coordinator.note_message(from, now.mono_us);
        self.serial.heard(from, now.mono_us);
        let reply = match body {
            LevelBody::Serial(body) => {
                let (sender, has_room) = (serial::Sender { node: from, epoch, partition }, self.has_room);
                return self
                    .with_serial(now, overlay, out, |serial, cx| serial.handle_message(cx, sender, body, has_room));
            }
            LevelBody::Flush { id, news } => {
                return self.with_flushes(now, overlay, out, |flushes, cx| {
                    flushes.handle_news(cx, from, (partition, id), news)
                });
            }
            LevelBody::Writes(batch) => return self.handle_writes(now, (from, partition), batch, overlay, out),
            LevelBody::Together(together) => {
                return self.handle_together(now, (from, partition), together, overlay, out);
            }
            LevelBody::Acknowledged(ack) => {
                for ticket in ack.tickets() {
                    let unshared = &mut self.replica.unshared;
                    if ack.result.is_ok() {
                        unshared.acknowledge_batched(from, ticket, |written| self.view.is_owner(written, from));
                    } else {
                        unshared.refuse_batched(ticket);
                    }
                }
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                return ack
                    .tickets()
                    .try_for_each(|ticket| coordinator.take_write_ack(&mut cx, from, ticket, ack.result.clone()));
            }
            LevelBody::KeysInUse(keys) => {
                if self.view.is_owner(partition, from) {
                    let (coordinator, cx) = self.split_coordinator(now, overlay, out);
                    coordinator.forwarder.take_keys_in_use(&cx, (partition, from), keys);
                }
                return Ok(());
            }
            LevelBody::Forwarding(message) => {
                return self.handle_forwarding(now, (from, partition), message, overlay, out);
            }
            LevelBody::Zone { .. } if epoch != self.view.epoch() => return Ok(()),
            LevelBody::Zone { ticket, body } => {
                return self.handle_zone_message(now, (from, partition, ticket), body, overlay, out);
            }
            LevelBody::Feed { ticket, body } => {
                return self.handle_feed_message(now, (from, partition, ticket), body, overlay, out);
            }
            LevelBody::EarlyReply(early) => {
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                return coordinator.take_early_reply(&mut cx, (from, partition), early);
            }
            LevelBody::Round { probe, operations } => self.answer_round(epoch, &probe, &operations, overlay)?,
            LevelBody::RoundReply { reply, known } => {
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                return coordinator.take_round_reply(&mut cx, (from, partition), reply, known);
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
        out.send_level(from, partition, reply);
        Ok(())
    }

    fn handle_zone_message(
        &mut self,
        now: Now,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        body: ZoneBody,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        match body {
            ZoneBody::AskVoucher { coordinator: to, op_id } => {
                let body = ZoneBody::Voucher { sender: from, seen: self.voucher(partition, op_id, overlay)? };
                out.send_level(to, partition, LevelBody::Zone { ticket, body });
            }
            ZoneBody::Voucher { sender, seen } => {
                coordinator.confirmer.take_zone_voucher(&cx, from, (sender, ticket), seen)
            }
            ZoneBody::Reply { response, seen } => {
                coordinator.confirmer.hold_zone_reply(&mut cx, from, ticket, *response, &seen)
            }
            ZoneBody::Await(seen) => coordinator.confirmer.await_dots(&cx, (from, partition, ticket), seen),
            ZoneBody::Stored => coordinator.take_zone_ack(&mut cx, from, ticket)?,
        }
        Ok(())
    }

    /// Returns the context that a round would get from this node for the first attempt of `op_id`.
    fn voucher(
        &mut self,
        partition: Partition,
        op_id: Option<OpId>,
        overlay: &Overlay,
    ) -> Result<Option<Context>, StoreError> {
        self.replica.state(overlay, partition)?;
        let (epoch, probe) = (self.view.epoch(), Probe { round: 0, digests: [(partition, None)].into() });
        let operation = op_id.map(|op_id| AskedOperation { partition, op_id, is_retry: false });
        Ok(match self.answer_round(epoch, &probe, operation.as_slice(), overlay)? {
            LevelBody::RoundReply { reply, known } if known.is_empty() => {
                reply.contexts.into_iter().find_map(|(_, seen)| seen)
            }
            _ => None,
        })
    }

    /// Answers the question of a round that a peer has sent in `epoch`.
    fn answer_round(
        &mut self,
        epoch: u64,
        probe: &Probe,
        operations: &[AskedOperation],
        overlay: &Overlay,
    ) -> Result<LevelBody, StoreError> {
        let Self { view, options, replica, serial, .. } = self;
        let reply = probes::answer(probe, view, options, replica, |replica, partition| {
            // The leader may have acknowledged a serial write that this owner has only accepted.
            let accepted = if serial.is_idle() { None } else { serial.undecided_position(partition, None) };
            epoch == view.epoch()
                && replica.may_vouch(partition)
                && !accepted.is_some_and(|position| serial.is_undecided(replica, partition, None, position))
        });
        let mut known = Vec::new();
        for &AskedOperation { partition, op_id, is_retry } in operations {
            if replica.knows_recent(op_id) || is_retry && replica.known_op(overlay, partition, op_id)?.is_some() {
                known.push(op_id);
            }
        }
        Ok(LevelBody::RoundReply { reply, known })
    }

    /// Returns true if this replica would vouch for a causal context with this digest.
    pub(crate) fn has_context(&mut self, partition: Partition, digest: u64) -> bool {
        self.replica.may_vouch(partition) && self.replica.context_digest(partition) == Some(digest)
    }

    /// Returns the keys of the requests that wait for the answers of a round.
    pub(crate) fn keys_in_round(&self, round: Ticket) -> Vec<Key> {
        self.coordinator.lifecycle.confirmer.keys_in_round(round)
    }

    /// Asks the other owners for the contexts of the partitions whose age reads have recently needed.
    pub(super) fn send_probes(&mut self, now: Now, out: &mut Effects) {
        let probes = self.coordinator.freshness.probe(now, &self.view, &self.options, &mut self.replica);
        self.stats.add("freshness_probes_total", probes.len() as u64);
        probes.into_iter().for_each(|(to, message)| out.send(to, Traffic::Foreground, message));
    }
}
