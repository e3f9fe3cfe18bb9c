//! Decides which messages start a peer's clock, and which stop it. Background work does neither, because it may queue for long.

use crate::data::failure::Overload;
use crate::data::op::RequestError;
use crate::node::context::SHARD_TICKET;
use crate::wire::feed::{Answer, FeedBody};
use crate::wire::forwarding::{Forwarding, ForwardingBody, Leg};
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Role, Ticket};
use crate::wire::serial::SerialBody;
use crate::wire::shard_message::Message;
use crate::wire::zone::ZoneBody;

/// Whether a question and its answer measure the peer's latency.
#[derive(Clone, Copy)]
pub(super) enum Timing {
    /// The peer normally answers in the batch that receives the question, under this ticket.
    Prompt(Ticket),
    /// The answer may wait for other nodes, a lock or an fsync.
    Untimed,
    /// The reply to a forwarded request, which may have arrived long ago or through a relay.
    Indirect,
}

/// Returns `None` unless the message expects an answer on behalf of a request.
#[inline]
pub(super) fn as_question(message: &Message) -> Option<Timing> {
    match (message.main_body(), message.level()) {
        (Some(Body::Replicate { role: Role::OwnerOfHint, .. }), _) => None,
        (Some(Body::Read { ticket, .. } | Body::Replicate { ticket, sync: false, .. }), _) => {
            Some(Timing::Prompt(*ticket))
        }
        (_, Some(LevelBody::Writes(batch))) => Some(Timing::Prompt(batch.first)),
        (_, Some(LevelBody::Round { probe, .. })) => Some(Timing::Prompt(probe.round)),
        (Some(Body::Replicate { .. } | Body::Repair { ticket: Some(_), .. }), _)
        | (Some(Body::AskTallied { .. } | Body::Scan { .. }), _)
        | (_, Some(LevelBody::Feed { body: FeedBody::Ask(_) | FeedBody::AskFolded(..), .. }))
        | (_, Some(LevelBody::Feed { body: FeedBody::Survey { .. }, .. }))
        | (_, Some(LevelBody::Serial(SerialBody::Ask { .. } | SerialBody::Survey { .. } | SerialBody::Ping))) => {
            Some(Timing::Untimed)
        }
        _ => message.is_forward().then_some(Timing::Untimed),
    }
}

/// Returns `None` unless the message shows that its sender has received a question. A refusal does not: a lane makes one up
/// for each message that it cannot send.
#[inline]
pub(super) fn as_answer(message: &Message) -> Option<Timing> {
    match (message.main_body(), message.level()) {
        (Some(Body::ReplicateAck { ticket, result: Ok(_) }), _) if ticket & SHARD_TICKET == 0 => {
            Some(Timing::Prompt(*ticket))
        }
        (Some(Body::ReadReply { ticket, result: Ok(_) } | Body::Tallied { ticket, dots: Some(_) }), _)
        | (Some(Body::ProbeReply { ticket, is_refused: false }), _) => Some(Timing::Prompt(*ticket)),
        (_, Some(LevelBody::Acknowledged(ack))) if ack.result.is_ok() => Some(Timing::Prompt(ack.first)),
        (_, Some(LevelBody::RoundReply { reply, .. })) if reply.lanes > 0 => Some(Timing::Prompt(reply.round)),
        (Some(Body::ScanReply { page: Ok(_), .. }), _)
        | (_, Some(LevelBody::Feed { body: FeedBody::Answer(Answer::Page { .. } | Answer::Reset(_)), .. }))
        | (_, Some(LevelBody::Feed { body: FeedBody::Surveyed { summary: Some(_), .. }, .. }))
        | (_, Some(LevelBody::Forwarding(Forwarding { leg: Leg::Direct, body: ForwardingBody::Clock { .. } })))
        | (_, Some(LevelBody::Serial(SerialBody::Reply { .. } | SerialBody::Report { .. })))
        | (_, Some(LevelBody::Serial(SerialBody::Pong | SerialBody::NoRoom))) => Some(Timing::Untimed),
        (_, Some(LevelBody::EarlyReply(_) | LevelBody::Zone { body: ZoneBody::Reply { .. }, .. })) => {
            Some(Timing::Indirect)
        }
        _ => match &message.response()?.result {
            Err(RequestError::Overloaded(Overload::LeaseEnded)) => Some(Timing::Indirect),
            Err(RequestError::Overloaded(_) | RequestError::StoreFailed { .. }) => None,
            _ => Some(Timing::Indirect),
        },
    }
}
