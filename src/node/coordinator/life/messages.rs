//! Passes each message of a peer to the part that awaits it, and runs the request that then continues.

use super::Lifecycle;
use super::admit::Attachment;
use crate::data::id::{Dot, NodeId, OpId, Partition};
use crate::data::op::Response;
use crate::data::terms::Proof;
use crate::node::coordinator::Origin;
use crate::node::coordinator::confirm::OwnerReply;
use crate::node::coordinator::confirm::round::Round;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::forwarding::copies::Arrival;
use crate::node::coordinator::forwarding::unwrap_message;
use crate::node::coordinator::next::Step;
use crate::node::coordinator::read::gather::take_reading;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::retry::counter_dedup::take_dots;
use crate::node::coordinator::retry::first_reply::continue_recall;
use crate::node::coordinator::write::light_write::take_light_ack;
use crate::node::coordinator::write::replicate::take_ack;
use crate::storage::StoreError;
use crate::wire::forward::{Extra, Forward};
use crate::wire::forwarding::{Forwarding, ForwardingBody};
use crate::wire::levels::{EarlyReply, ProbeReply};
use crate::wire::message::{Kept, Reading, Refusal, Ticket};

type Handled = Result<(), StoreError>;

impl Lifecycle {
    /// Continues the request with this ticket, if it still waits. `step` gets the request and its stage.
    #[inline]
    pub(super) fn resume(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        step: impl FnOnce(&mut Self, &mut RequestContext, Box<InFlightRequest>, Stage) -> Step,
    ) -> Handled {
        let Some(mut running) = cx.requests.unpark(ticket) else { return Ok(()) };
        let stage = std::mem::replace(&mut running.stage, Stage::Starting);
        let next = step(self, cx, running, stage)?;
        self.follow(cx, next)
    }

    /// Starts a request that the node `from` has forwarded. `undecided` is as in [`Self::start`].
    #[inline]
    pub(crate) fn take_forward(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        forward: Forward,
        undecided: Option<u64>,
    ) -> Handled {
        let attachment = match forward.extra.map(|extra| *extra) {
            Some(Extra::Bounds(bounds)) => Attachment::Bounds(bounds),
            Some(Extra::Voucher { epoch, seen }) if epoch == cx.view.epoch() => Attachment::Voucher(seen),
            Some(Extra::Voucher { .. }) | None => Attachment::None,
        };
        self.start(cx, Origin::Peer { node: from, ticket: forward.ticket }, forward.request, attachment, undecided)
    }

    pub(crate) fn take_read_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        result: Result<Reading, Refusal>,
    ) -> Handled {
        self.resume(cx, ticket, |_, cx, running, stage| match stage {
            Stage::Reading(reads) => take_reading(cx, (from, ticket), running, reads, result),
            Stage::Recalling(mut recall) => {
                recall.hear(from, result.ok().map(|reading| reading.rows));
                continue_recall(cx, ticket, running, recall)
            }
            stage => Ok(running.wait_in(stage, ticket)),
        })
    }

    pub(crate) fn take_write_ack(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        result: Result<Kept, Refusal>,
    ) -> Handled {
        if take_light_ack(cx, from, ticket, &result, |key| self.units.is_free(key)) {
            return Ok(());
        }
        self.resume(cx, ticket, |_, cx, running, stage| match stage {
            Stage::Replicating(replicating) => take_ack(cx, (from, ticket), running, replicating, result),
            stage => Ok(running.wait_in(stage, ticket)),
        })
    }

    pub(crate) fn take_tallied(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        dots: Option<Vec<(OpId, Dot)>>,
    ) -> Handled {
        self.resume(cx, ticket, |_, _, running, stage| match stage {
            Stage::Deduplicating(dedup) if dedup.awaited().any(|node| node == from) => {
                take_dots((from, ticket), running, dedup, dots)
            }
            stage => Ok(running.wait_in(stage, ticket)),
        })
    }

    /// Handles the reply to a forwarded request. It has a proof if the request has bounds, unless the owner is failing.
    pub(crate) fn take_forward_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        response: Response,
        proof: Option<Box<Proof>>,
    ) -> Handled {
        let next = self.forwarder.take_forward_reply(cx, from, ticket, response, proof)?;
        self.follow(cx, next)
    }

    pub(super) fn take_owner_reply(&mut self, cx: &mut RequestContext, reply: Option<OwnerReply>) -> Handled {
        reply.map_or(Ok(()), |reply| self.take_forward_reply(cx, reply.from, reply.ticket, reply.response, None))
    }

    pub(crate) fn take_early_reply(
        &mut self,
        cx: &mut RequestContext,
        source: (NodeId, Partition),
        early: EarlyReply,
    ) -> Handled {
        let reply = self.confirmer.take_early_reply(cx, source, early)?;
        self.take_owner_reply(cx, reply)
    }

    pub(crate) fn take_zone_ack(&mut self, cx: &mut RequestContext, from: NodeId, ticket: Ticket) -> Handled {
        let reply = self.confirmer.take_zone_ack(cx, from, ticket);
        self.take_owner_reply(cx, reply)
    }

    /// Handles a message that the node in `source` has sent or relayed. `undecided` is as in [`Self::start`].
    pub(crate) fn handle_forwarding(
        &mut self,
        cx: &mut RequestContext,
        source: (NodeId, Partition),
        message: Forwarding,
        undecided: Option<u64>,
    ) -> Handled {
        match unwrap_message(cx, source, message) {
            Some((way, ForwardingBody::Request(relayed))) => {
                let copy = relayed.original_us.map(|_| way.id_of(&relayed));
                match self.forwarder.accept_relayed(cx, way, &relayed) {
                    Arrival::New(from) => self.take_forward(cx, from, Forward::from(*relayed), undecided)?,
                    Arrival::Known(next) => self.follow(cx, next)?,
                }
                copy.into_iter().for_each(|id| self.forwarder.note_copy(id, cx.now.mono_us));
                Ok(())
            }
            Some((way, body)) => self.forwarder.receive(cx, way, body).and_then(|next| self.follow(cx, next)),
            None => Ok(()),
        }
    }

    pub(crate) fn take_round_reply(
        &mut self,
        cx: &mut RequestContext,
        source: (NodeId, Partition),
        reply: ProbeReply,
        known: Vec<OpId>,
    ) -> Handled {
        let round = self.confirmer.take_round_reply(cx, source, reply, known);
        round.map_or(Ok(()), |(ticket, round)| self.advance_round(cx, ticket, round))
    }

    /// Continues the requests for which the round's answers suffice, or can no longer suffice, and gives the round back.
    pub(super) fn advance_round(&mut self, cx: &mut RequestContext, ticket: Ticket, mut round: Round) -> Handled {
        let result = self.use_answers(cx, &mut round);
        self.confirmer.rounds_mut().keep(ticket, round);
        result
    }

    /// The reads come first, while the writes have not changed their partitions yet.
    fn use_answers(&mut self, cx: &mut RequestContext, round: &mut Round) -> Handled {
        let ((reads, questions), mut last) = (round.counts(), None);
        for _ in 0..reads {
            let again = self.confirmer.advance_read(cx, round, &mut last, |key| self.units.is_free(key))?;
            if let Some((origin, request, after)) = again {
                // The read need not wait for a serial write that this owner has accepted after the read's arrival.
                self.start(cx, origin, request, Attachment::AfterRound(after), None)?;
            }
        }
        for _ in 0..questions {
            let Some(answered) = self.confirmer.next_answer(cx, round, |node| self.forwarder.uses_relay(node)) else {
                continue;
            };
            if let Some((key, unit)) = answered.unit()
                && !self.units.update_confirmation(cx, key, unit, |held| answered.update(held))
            {
                self.confirmer.answer_probe(&answered, unit);
            }
            for ticket in answered.waiting() {
                self.resume(cx, *ticket, |_, cx, running, _| Ok(answered.resume(cx, running)))?;
            }
        }
        Ok(())
    }
}
