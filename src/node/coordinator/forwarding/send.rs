//! Forwards a request to an owner of its key, and to the next owner if that one does not reply.

use super::Forwarder;
use super::inquiry::{Inquiry, pass_inquiry};
use super::route::is_outsider;
use crate::data::bundle::{Decline, Turn};
use crate::data::consistency::{Consistency, Level};
use crate::data::failure::{Invalid, Overload};
use crate::data::id::NodeId;
use crate::data::op::{Outcome, Request, RequestError, Response};
use crate::data::terms::Proof;
use crate::data::unit::{Action, LockId};
use crate::node::coordinator::confirm::bounds::holders;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::in_doubt;
use crate::node::coordinator::life::admit::check_op_id;
use crate::node::coordinator::next::{Next, Step, pass};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::reply::{push_answer, push_proven};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::retry::attempts::Earlier;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::storage::StoreError;
use crate::wire::forward::Extra;
use crate::wire::message::{Body, PeerMessage, Ticket};

impl InFlightRequest {
    /// Records that `owner` may have run the request.
    pub(super) fn note_unanswered(&mut self, owner: NodeId) {
        // One owner's answer cannot settle two attempts.
        self.inquiry.take_if(|it| self.unanswered_forward.is_some() && matches!(**it, Inquiry::Possible(_)));
        (self.unanswered_forward, self.earlier) = (Some(owner), Earlier::Unanswered);
        self.request.mark_as_retry();
        if !self.needs.may_run_twice() {
            self.forgo_lower_level();
        }
    }
}

impl Forwarder {
    /// Forwards a client's request for the first time. A bundle is thereby bound to that owner, or declined if the owner may have failed.
    pub(in crate::node::coordinator) fn forward_first(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        to: NodeId,
    ) -> Step {
        if running.bundle().is_some_and(|bundle| bundle.turn == (Turn::Free { probe: None })) {
            let needs_probe = self.needs_probe(cx, &running, to);
            if let Some(Action::Bundle(bundle)) = running.unit.action.as_deref_mut() {
                bundle.turn = Turn::Free { probe: Some(LockId { unit: 0, node: to }) };
            }
            if needs_probe && cx.options.planted != InjectedBug::OwnersNotProbed {
                return Ok(running.decline(Decline::OwnerUnheard));
            }
        }
        self.forward(cx, running, to, NodeSet::default())
    }

    /// Sends a request to an owner. The request is still in the stage `Forwarded` if that owner has sent it back as waiting.
    pub(in crate::node::coordinator) fn forward(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        to: NodeId,
        tried: NodeSet,
    ) -> Step {
        let ticket = self.begin_attempt(cx, &mut running, to)?;
        running.asked_us = cx.now.mono_us;
        running.wake_us = running.wake_us.min(running.deadline_us);
        running.stage = Stage::Forwarded { to, tried };
        Ok(Next::Wait(ticket, running))
    }

    /// Continues a forwarded request after the owner did not reply (`silent` is true) or refused: tries the next owner,
    /// or coordinates the request on this node.
    pub(in crate::node::coordinator) fn forward_on(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        silent: bool,
    ) -> Step {
        let Stage::Forwarded { to, mut tried } = std::mem::replace(&mut running.stage, Stage::Starting) else {
            return Ok(Next::Done);
        };
        if running.is_cancelled_read() {
            return Ok(Next::Finish(running, Err(RequestError::given_up())));
        }
        tried.insert(to);
        if silent {
            running.note_unanswered(to);
        }
        if !running.is_waited_for(cx) {
            running.request.mark_as_retry();
        }
        // The command of a transaction or script is sent once, and only to the node that granted its lock.
        if running.lock_id().is_some() {
            let (node, mutation) = (cx.view.name_of(to).to_string(), silent && !running.needs.is_read());
            return Ok(Next::Finish(running, Err(RequestError::Disconnected { node, mutation })));
        }
        // Another unanswered attempt would use up the time that this node needs to coordinate the request itself.
        let is_hurried = silent && !running.attempt.is_bound() && !has_time_for_two(cx, &running, to);
        if is_hurried && !is_outsider(cx, running.partition) {
            return Ok(Next::Begin(running));
        }
        match self.route(cx, &running, &tried)? {
            Some(next) => self.forward(cx, running, next, tried),
            None => Ok(Next::Begin(running)),
        }
    }

    /// Handles the reply to a forwarded request. It has a proof if the request has bounds, unless the owner is failing.
    pub(in crate::node::coordinator) fn take_forward_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        response: Response,
        proof: Option<Box<Proof>>,
    ) -> Step {
        // Only the two owners of a hedged read know its ticket, and either may answer it.
        let is_hedged = response.result.is_ok()
            && cx
                .requests
                .get(&ticket)
                .is_some_and(|running| running.attempt.is_hedged() && matches!(running.stage, Stage::Forwarded { .. }));
        let running = if is_hedged { cx.requests.unpark(ticket) } else { unpark_forwarded(cx, from, ticket) };
        let Some(running) = running else { return Ok(Next::Done) };
        let running = pass!(self.end_attempt(cx, (from, ticket), running, &response)?);
        if let (Some(_), Ok(reply)) = (&running.unit.action, &response.result) {
            self.note_unit_reply(cx, from, &running, reply);
        }
        if response.overload() == Some(&Overload::StillWaiting) {
            return self.keep_waiting(cx, running);
        }
        let again = matches!(
            response.result,
            Err(RequestError::Stopping { .. }
                | RequestError::OutOfService { .. }
                | RequestError::StoreFailed { .. }
                | RequestError::Unavailable { .. }
                | RequestError::Behind(_)
                | RequestError::Overloaded(_))
        );
        // The next owner would be a second coordinator beside a busy first owner.
        let again =
            again && !(running.attempt.is_bound() && response.overload().is_some_and(Overload::is_from_busy_owner));
        // If the operation ID is valid by this node's clock, the owner's clock is ahead, and another owner may accept
        // it.
        let again = again
            || matches!(response.result, Err(RequestError::OpIdExpired { .. }))
                && check_op_id(cx.options, &running.request, cx.now.wall_ms).is_ok();
        // An owner that gives up early has reached too few nodes. Another node may reach more, as if that owner were silent.
        // A fallback level can also make up for too few owners or zones among enough answers.
        let may_do_better = |error: &RequestError| {
            is_for_lack_of_nodes(error, running.request.consistency)
                || running.may_lower_level() && error.is_unanswered()
        };
        let again = again
            || response.result.as_ref().is_err_and(may_do_better)
                && running.request.op_id.is_some()
                && has_time_for_two(cx, &running, from);
        // The last node of the circle gives a better reason than this node could.
        let again = again && (!is_outsider(cx, running.partition) || has_untried_node(cx, &running));
        if again && running.lock_id().is_none() && cx.now.mono_us < running.deadline_us {
            let unknown = response.result.is_err_and(|error| error.outcome() == Outcome::Unknown);
            return self.forward_on(cx, running, unknown);
        }
        let Response { result, mut receipt } = response;
        if running.lowers_level_on(&result) {
            return Ok(Next::LowerLevel(running));
        }
        let mut running = pass!(pass_inquiry(cx, running, &result));
        // An owner applies one write for each ID, so this rejection also covers its unanswered attempt.
        let is_id_reused = matches!(result, Err(RequestError::Invalid(Invalid::IdReused)));
        running.unanswered_forward.take_if(|owner| *owner == from && is_id_reused);
        running.settlement(&result).mark(cx, &mut receipt);
        let response = Response { result: result.map_err(|error| in_doubt(cx.view, &running, error)), receipt };
        match proof {
            Some(mut proof) => {
                proof.session.iter_mut().for_each(|token| holders(cx).confirm(token, running.partition));
                push_proven(cx, running.origin, running.partition, response, *proof);
            }
            None => push_answer(cx.out, running.origin, running.partition, response),
        }
        Ok(Next::Done)
    }
}

pub(in crate::node::coordinator) fn send_forward(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    to: NodeId,
    ticket: Ticket,
) -> Result<(), StoreError> {
    let request = running.for_owner(cx);
    let extra = match &running.bounded {
        Some(bounded) => Some(Extra::Bounds(bounded.bounds.clone())),
        None if running.ask_zone_to_vouch(cx, to, ticket)? => None,
        None => running.voucher(cx)?.map(|seen| Extra::Voucher { epoch: cx.view.epoch(), seen }),
    };
    let body = Body::Forward { ticket, request, extra: extra.map(Box::new) };
    cx.out.send(to, Traffic::Foreground, PeerMessage { partition: running.partition, body });
    Ok(())
}

/// Returns true if the request has time for an unanswered attempt at a node like `owner`, and for one more.
fn has_time_for_two(cx: &RequestContext, running: &InFlightRequest, owner: NodeId) -> bool {
    running.remaining_us(cx) >= 2 * cx.peers.patience_us(owner)
}

/// Removes and returns the request that awaits `owner` under this ticket.
pub(in crate::node::coordinator) fn unpark_forwarded(
    cx: &mut RequestContext,
    owner: NodeId,
    ticket: Ticket,
) -> Option<Box<InFlightRequest>> {
    let awaits = matches!(cx.requests.get(&ticket)?.stage, Stage::Forwarded { to, .. } if to == owner);
    if awaits { cx.requests.unpark(ticket) } else { None }
}

impl InFlightRequest {
    /// Returns the request in the form in which it is forwarded now.
    pub(in crate::node::coordinator) fn for_owner(&self, cx: &RequestContext) -> Request {
        let mut request = self.request.clone();
        if self.earlier == Earlier::Unanswered {
            request.repeat_after_unknown();
        }
        request.timeout_us = self.deadline_us.saturating_sub(cx.now.mono_us);
        request
    }
}

/// Returns true if a node of the key's circle is up, and has not received this forwarded request.
fn has_untried_node(cx: &RequestContext, running: &InFlightRequest) -> bool {
    let Stage::Forwarded { to, tried } = &running.stage else { return false };
    cx.view.circle(running.partition).any(|node| node != *to && !tried.contains(node) && cx.view.is_up(node))
}

/// Returns true if the request has failed because its coordinator could not reach enough nodes. Either too few have acknowledged
/// the write, or those that know the result of its earlier attempt have not answered.
fn is_for_lack_of_nodes(error: &RequestError, consistency: Consistency) -> bool {
    // Enough acknowledgements may have come from the wrong zones.
    let is_zonal = |level| matches!(level, Level::LocalQuorum | Level::EachQuorum);
    let has_zones = consistency.zones > 1 || is_zonal(consistency.write) || consistency.durable.is_some_and(is_zonal);
    matches!(error, RequestError::Timeout { needed, got, .. } if got < needed || has_zones && *needed > 0)
        || matches!(error, RequestError::ReplyLost | RequestError::RemovalsLost)
}
