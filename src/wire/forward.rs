//! A request on its way to the node that coordinates it. Four released messages carry one, and all decode into [`Forward`].

use super::forwarding::Relayed;
use super::levels::{Bounds, LevelBody, LevelMessage};
use super::message::{Body, PeerMessage, Ticket};
use super::shard_message::Message;
use crate::data::context::Context;
use crate::data::id::Partition;
use crate::data::op::Request;

pub(crate) struct Forward {
    pub ticket: Ticket,
    pub request: Request,
    pub extra: Extra,
}

/// What a forwarded request has beside its own fields.
pub(crate) enum Extra {
    None,
    /// The client's session token or maximum age.
    Bounds(Bounds),
    /// The causal context of the owner that has forwarded the request.
    Voucher(Context),
}

impl Forward {
    /// Returns the message for a direct link.
    #[inline]
    pub fn into_message(self, partition: Partition) -> Message {
        let Self { ticket, request, extra } = self;
        let body = match extra {
            Extra::None => return PeerMessage { partition, body: Body::Forward { ticket, request } }.into(),
            Extra::Bounds(bounds) => LevelBody::Forward { ticket, request: Box::new(request), bounds },
            Extra::Voucher(seen) => LevelBody::VouchedForward { ticket, request: Box::new(request), seen },
        };
        LevelMessage { partition, body }.into()
    }
}

impl From<Relayed> for Forward {
    fn from(Relayed { ticket, request, bounds, .. }: Relayed) -> Self {
        Self { ticket, request, extra: bounds.map_or(Extra::None, Extra::Bounds) }
    }
}
