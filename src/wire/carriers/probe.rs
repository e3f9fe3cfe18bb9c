//! Carries a probe of a peer's health as a question about no increments. Every release answers that at once, with an empty
//! `Body::Tallied`, and reads nothing for it.

use crate::wire::message::{Body, Ticket};

pub(crate) fn encode(ticket: Ticket) -> Body {
    Body::AskTallied { ticket, op_ids: Vec::new() }
}

pub(crate) fn is_probe(body: &Body) -> bool {
    matches!(body, Body::AskTallied { op_ids, .. } if op_ids.is_empty())
}

/// The answer about increments that the peer does not know looks like the answer to a probe.
pub(crate) fn may_be_answer(body: &Body) -> bool {
    matches!(body, Body::Tallied { dots: Some(dots), .. } if dots.is_empty())
}
