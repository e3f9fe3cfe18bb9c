//! A request on its way to the node that coordinates it.

use serde::{Deserialize, Serialize};

use super::forwarding::Relayed;
use super::levels::Bounds;
use super::message::Ticket;
use crate::data::context::Context;
use crate::data::op::Request;

/// A request that has arrived on a direct link or through a relay.
pub(crate) struct Forward {
    pub ticket: Ticket,
    pub request: Request,
    pub extra: Option<Box<Extra>>,
}

/// What a forwarded request has beside its own fields. A later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Extra {
    /// The client's session token or maximum age.
    Bounds(Bounds),
    /// The causal context that the forwarding owner would give in answer to a round. It is valid only in its `epoch`.
    Voucher { epoch: u64, seen: Context },
}

impl Extra {
    pub(crate) fn bounds(&self) -> Option<&Bounds> {
        if let Self::Bounds(bounds) = self { Some(bounds) } else { None }
    }
}

impl From<Relayed> for Forward {
    fn from(Relayed { ticket, request, bounds, .. }: Relayed) -> Self {
        Self { ticket, request, extra: bounds.map(|bounds| Box::new(Extra::Bounds(bounds))) }
    }
}
