//! The messages that accompany forwarded requests: clock readings, renewals of leases, and relays through a third node.
//!
//! They are encoded by position.

use serde::{Deserialize, Serialize};

use super::levels::Bounds;
use super::message::Ticket;
use crate::data::id::NodeId;
use crate::data::op::{Request, Response};
use crate::data::terms::Proof;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Forwarding {
    pub leg: Leg,
    pub body: ForwardingBody,
}

/// The part of its path on which a message is. A message passes at most one relay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Leg {
    Direct,
    /// The recipient passes the message on to this node.
    To(NodeId),
    /// The sender has received the message from this node.
    From(NodeId),
}

/// All times but `asked_us` are on the clock of the owner, which receives the requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ForwardingBody {
    /// Asks for the owner's clocks. Unless it is urgent, the question and its answer are background traffic.
    AskClock {
        asked_us: u64,
        is_urgent: bool,
    },
    Clock {
        asked_us: u64,
        mono_us: u64,
        wall_ms: u64,
    },
    /// Extends the lease of a forwarded request.
    Renew {
        ticket: Ticket,
        until_us: u64,
    },
    Request(Box<Relayed>),
    Reply {
        ticket: Ticket,
        response: Box<Response>,
        proof: Option<Box<Proof>>,
    },
    /// Answers a copy of a request that may have run, and will do nothing more.
    ReplyLost {
        ticket: Ticket,
    },
    /// A `LevelBody::KeysInUse` that needs a relay.
    KeysInUse(Option<Vec<u64>>),
}

/// A request for its first owner that takes a detour, or a copy of one that is unanswered.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Relayed {
    pub ticket: Ticket,
    pub request: Request,
    pub bounds: Option<Bounds>,
    /// The end of the lease.
    pub until_us: u64,
    /// For a copy, the earliest time at which the original can have arrived.
    pub original_us: Option<u64>,
}

impl Forwarding {
    pub fn request(&self) -> Option<&Request> {
        if let ForwardingBody::Request(relayed) = &self.body { Some(&relayed.request) } else { None }
    }

    pub fn response(&self) -> Option<&Response> {
        if let ForwardingBody::Reply { response, .. } = &self.body { Some(response) } else { None }
    }
}
