//! Asks an owner what became of an unanswered write, after the next coordinator has rejected that write.
//!
//! For example, n1 stalls with a forwarded `SADD`, and n2 takes over and finds a string. `WRONGTYPE` would be a wrong answer if
//! n1 has applied the write. The sender therefore awaits n1 again under the first ticket, and sends it a copy that cannot run.
//! The outcome stays unknown if n1 is down, is silent until the deadline, or has forgotten its own rejection.

use std::ops::ControlFlow::{Break, Continue};

use super::attempt::{attempt_us, send_relayed};
use super::reach::Reach;
use super::{CHECK_US, Forwarder, Way};
use crate::data::failure::Overload;
use crate::data::id::NodeId;
use crate::data::op::{Outcome, Reply, RequestError};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::is_rejection;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// The only attempt of a write whose outcome is unknown. Its lease has ended.
#[derive(Clone, Copy)]
pub(in crate::node::coordinator) struct Abandoned {
    pub owner: NodeId,
    pub ticket: Ticket,
    /// The time of the attempt's first send, on the owner's clock.
    pub original_us: u64,
}

pub(in crate::node::coordinator) enum Inquiry {
    /// No coordinator has rejected the write so far.
    Possible(Abandoned),
    /// The request awaits the attempt's reply. After a copy, that reply is due at `answer_us`.
    Open { attempt: Abandoned, rejection: RequestError, answer_us: Option<u64> },
    /// The attempt's reply is lost, so the request runs at its owner again, which finds an applied write by its operation ID.
    Retried { rejection: RequestError },
}

impl InFlightRequest {
    pub(in crate::node::coordinator) fn is_inquiring(&self) -> bool {
        matches!(self.inquiry.as_deref(), Some(Inquiry::Open { .. }))
    }

    /// Returns the rejection that an inquiry holds back. This node must not coordinate such a request again.
    #[inline]
    pub(in crate::node::coordinator) fn held_rejection(&self) -> Option<RequestError> {
        match self.inquiry.as_deref()? {
            Inquiry::Open { rejection, .. } | Inquiry::Retried { rejection } => Some(rejection.clone()),
            Inquiry::Possible(_) => None,
        }
    }
}

impl Forwarder {
    /// Sends a copy once the owner can be reached, or ends an inquiry that can get no answer.
    pub(super) fn check_inquiry(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Step {
        let (now_us, partition, left_us) = (cx.now.mono_us, running.partition, running.remaining_us(cx));
        let Some(Inquiry::Open { attempt, rejection, answer_us }) = running.inquiry.as_deref_mut() else {
            unreachable!("the caller has checked that the inquiry is open")
        };
        let Abandoned { owner, ticket, original_us } = *attempt;
        if running.cancelled || !cx.view.is_up(owner) || self.contacts.is_dead(owner) {
            let rejection = rejection.clone();
            return Ok(Next::Finish(running, Err(rejection)));
        }
        cx.peers.expect(owner, partition, now_us);
        match (self.reach(cx, owner), *answer_us) {
            (Reach::Unknown | Reach::Lost, _) => *answer_us = None,
            (Reach::Through(hop), None) => {
                *answer_us = Some(now_us + attempt_us(cx, owner, left_us));
                send_relayed(cx, &running, (Way { peer: owner, hop, partition }, ticket), 0, Some(original_us));
            }
            // The attempt may be stuck at its owner, whose own messages were lost too.
            (_, Some(due_us)) if now_us >= due_us => return self.retry_after_inquiry(cx, running, owner),
            _ => {}
        }
        running.wake_us = running.deadline_us.min(now_us + CHECK_US);
        Ok(Next::Wait(ticket, running))
    }

    /// Continues an inquiry whose owner is reachable, but gives no reply to the attempt.
    pub(super) fn retry_after_inquiry(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        owner: NodeId,
    ) -> Step {
        running.inquiry = running.held_rejection().map(|rejection| Box::new(Inquiry::Retried { rejection }));
        self.forward(cx, running, owner, NodeSet::default())
    }
}

/// Returns the request if `result` may end it. Otherwise opens an inquiry.
#[inline]
pub(in crate::node::coordinator) fn pass_inquiry(
    cx: &RequestContext,
    mut running: Box<InFlightRequest>,
    result: &Result<Reply, RequestError>,
) -> Gate {
    match (running.inquiry.as_deref(), result) {
        (Some(&Inquiry::Possible(attempt)), Err(error)) if is_rejection(error) => {
            running.inquiry = Some(Box::new(Inquiry::Open { attempt, rejection: error.clone(), answer_us: None }));
            running.stage = Stage::Forwarded { to: attempt.owner, tried: NodeSet::default() };
            running.wake_us = cx.now.mono_us;
            running.forgo_lower_level();
            Break(Next::Wait(attempt.ticket, running))
        }
        _ => Continue(running),
    }
}

/// Handles the owner's reply during an inquiry. Returns the request if that reply goes to the client.
pub(super) fn take_inquiry_reply(
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    result: &Result<Reply, RequestError>,
) -> Result<Gate, StoreError> {
    // The owner's lane may have refused only the copy.
    if result.as_ref().is_err_and(|error| !rules_out_write(error)) {
        return Ok(Break(Next::Wait(ticket, running)));
    }
    let rejection = running.held_rejection().filter(|_| result.as_ref().is_err_and(|error| !is_rejection(error)));
    (running.inquiry, running.unanswered_forward) = (None, None);
    match rejection {
        Some(rejection) => Ok(Break(Next::Finish(running, Err(rejection)))),
        None => Ok(Continue(running)),
    }
}

/// Returns true if this reply shows that no copy of an attempt has written anything, or ever will. The owner keeps such
/// replies, because no retry could find them by an operation ID.
pub(in crate::node::coordinator) fn rules_out_write(error: &RequestError) -> bool {
    match error {
        // A node may refuse one copy with these errors while another copy runs.
        RequestError::Protocol(_) | RequestError::CollectionTooLarge { entries: 0, .. } => false,
        RequestError::Overloaded(cause) => matches!(cause, Overload::LeaseEnded),
        RequestError::Timeout { .. } | RequestError::Unavailable { .. } | RequestError::Behind(_) => {
            error.outcome() == Outcome::NotApplied
        }
        _ => is_rejection(error),
    }
}
