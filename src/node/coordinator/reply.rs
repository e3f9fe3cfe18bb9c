//! Sends a response to the sender of its request.

use super::context::RequestContext;
use super::request::{InFlightRequest, Stage};
use super::{Origin, missing};
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::data::op::{Reply, RequestError, Response};
use crate::data::terms::Proof;
use crate::node::effects::Effects;
use crate::node::io::Traffic;
use crate::ring::view::View;
use crate::wire::message::{Body, PeerMessage};

pub(super) fn push_answer(out: &mut Effects, origin: Origin, partition: Partition, response: Response) {
    match origin {
        Origin::Door { ticket, .. } => out.answer(ticket, response, None),
        Origin::Peer { node, ticket } => {
            let body = Body::ForwardReply { ticket, response: Box::new(response), proof: None };
            out.send(node, Traffic::Foreground, PeerMessage { partition, body });
        }
        Origin::Scan { ticket, place } => {
            // An owner has listed the key. A scan has no receipt, so it must not omit the key on a fallback node's
            // word.
            let Response { result, receipt } = response;
            let used_fallback = receipt.acks.iter().any(|ack| ack.stand_in_for.is_some_and(|owner| owner != ack.node));
            let result = match result {
                Ok(Reply::Kind(None)) if used_fallback && receipt.is_degraded() => Err(RequestError::Unavailable {
                    needed: receipt.needed,
                    reachable: receipt.owners() as u8,
                    missing: Vec::new(),
                }),
                result => result,
            };
            out.kinds.push((ticket, place, result));
        }
    }
}

/// Sends the response to a request with bounds, together with its proof.
pub(super) fn push_proven(
    cx: &mut RequestContext,
    origin: Origin,
    partition: Partition,
    response: Response,
    proof: Proof,
) {
    if let Origin::Peer { node, ticket } = origin {
        let body = Body::ForwardReply { ticket, response: Box::new(response), proof: Some(Box::new(proof)) };
        return cx.out.send(node, Traffic::Foreground, PeerMessage { partition, body });
    }
    if let Origin::Door { ticket, .. } = origin {
        return cx.out.answer(ticket, response, Some(proof));
    }
    push_answer(cx.out, origin, partition, response);
}

impl InFlightRequest {
    /// Fails the request at once, as in `Coordinator::fail_requests`.
    pub(super) fn abort(
        mut self: Box<Self>,
        view: &View,
        out: &mut Effects,
        now: Now,
        error: &dyn Fn(bool) -> RequestError,
    ) {
        let started = matches!(
            self.stage,
            Stage::Replicating(_) | Stage::Recalling(_) | Stage::Settling | Stage::Forwarded { .. }
        );
        // An owner that left a forwarded write unanswered may have applied it.
        let started = started || self.unanswered_forward.is_some();
        let result = Err(error(started && !self.needs.is_read()));
        self.receipt.took_us = now.mono_us.saturating_sub(self.started_us);
        self.receipt.missing = missing(view, self.partition, &self.receipt.acks);
        push_answer(out, self.origin, self.partition, Response { result, receipt: self.receipt });
    }
}
