//! Messages between a native client and a node. One connection carries many requests at once, and tickets match the
//! replies to them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::choices::{Choices, KeyPolicy};
use crate::data::id::NodeId;
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::terms::{Proof, Terms};
use crate::data::token::SessionToken;
use crate::ring::layout::Layout;
use crate::wire::fault::{FaultOrder, FaultStatus};
use crate::wire::feed::Query;
use crate::wire::status::{KeyStatus, NodeStatus};

/// A request from a client. The client chooses `ticket`, which must be unique among its in-flight requests on the
/// connection.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ClientMessage {
    /// Runs an operation on one key.
    Request { ticket: u64, request: Request },
    /// Reads one page of a partition's keys.
    Scan { ticket: u64, scan: ScanRequest },
    /// Asks for a key's slot, partition, owners and fallback nodes.
    Where { ticket: u64, key: Key },
    /// Asks for the node's status.
    Status { ticket: u64 },
    /// Asks for the node's local state of one key.
    Explain { ticket: u64, key: Key },
    /// Starts a scrub, in which the node compares all its rows with those of the other owners. The reply is a node
    /// status that shows the scrub's progress.
    Scrub { ticket: u64 },
    /// Asks for the layout and the liveness of its members.
    Layout { ticket: u64 },
    /// Injects or heals a fault, if the node allows fault injection.
    Fault { ticket: u64, order: FaultOrder },
}

/// A node's reply to the [`ClientMessage`] with the same `ticket`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ServerMessage {
    Response {
        ticket: u64,
        response: Response,
    },
    ScanPage {
        ticket: u64,
        page: Result<ScanPage, RequestError>,
    },
    Where {
        ticket: u64,
        whereabouts: KeyLocation,
    },
    Status {
        ticket: u64,
        status: Box<NodeStatus>,
    },
    Explained {
        ticket: u64,
        known: Result<Box<KeyStatus>, RequestError>,
    },
    /// The cluster's layout and the liveness of its members: `up[i]` is true if `layout.members[i]` is up.
    Layout {
        ticket: u64,
        layout: Layout,
        up: Vec<bool>,
    },
    /// All injected faults that are now active at the node, or the reason why it rejected the fault injection command.
    Fault {
        ticket: u64,
        status: Result<Box<FaultStatus>, RequestError>,
    },
}

/// The terms that a native client may ask for. Unlike a frontend in the node, it cannot open a serial unit.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClientTerms {
    pub serial: Option<bool>,
    pub max_age_ms: Option<u64>,
    pub session: Option<SessionToken>,
    pub if_equal: Option<Bytes>,
    /// The options that the request names itself, if its consistency does not show them. They travel beside the terms,
    /// because protocol 7 has no place for them.
    #[serde(skip)]
    pub own: Option<Choices>,
}

impl ClientTerms {
    /// Returns false if a node that knows neither terms nor policies meets these terms.
    pub fn asks_for_guarantee(&self) -> bool {
        self.serial == Some(true) || self.max_age_ms.is_some() || self.session.is_some() || self.if_equal.is_some()
    }
}

impl From<ClientTerms> for Terms {
    fn from(ClientTerms { serial, max_age_ms, session, if_equal, .. }: ClientTerms) -> Self {
        Self { serial, max_age_ms, session, if_equal, ..Self::default() }
    }
}

/// A request that needs a client link of version 7. A later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ClientMessageV7 {
    Request {
        ticket: u64,
        request: Request,
        terms: ClientTerms,
    },
    /// This and the following variant need a client link of version 8.
    RequestWithChoices {
        ticket: u64,
        request: Request,
        terms: ClientTerms,
        own: Choices,
    },
    /// Like [`ClientMessage::Where`], and also asks for the key's policy.
    Where {
        ticket: u64,
        key: Key,
    },
    /// The encoded message of a write that the node may create only within `lease_us` of its sending. This and the following
    /// variant need a client link of version 9.
    Leased {
        lease_us: u64,
        frame: Bytes,
    },
    /// Like [`ClientMessage::Layout`], and also asks for the node's [`Fitness`].
    Layout {
        ticket: u64,
    },
    /// Reads the change feed, and needs a client link of version 9. The reply is a [`ServerMessage::ScanPage`].
    Changes {
        ticket: u64,
        query: Query,
    },
}

/// A node's advice about where to send requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Fitness {
    /// False while the node refuses all requests, or reaches no majority of the members.
    pub serves: bool,
    pub yielding: Vec<NodeId>,
}

/// A node's reply to a [`ClientMessageV7`]. A response without a proof may also be a [`ServerMessage::Response`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ServerMessageV7 {
    Response {
        ticket: u64,
        response: Response,
        proof: Proof,
    },
    /// The reply about a key that has a policy. It needs a client link of version 8.
    WithPolicy {
        message: Box<ServerMessage>,
        proof: Proof,
        policy: KeyPolicy,
    },
    /// Answers [`ClientMessageV7::Layout`].
    WithFitness {
        message: Box<ServerMessage>,
        fitness: Fitness,
    },
}
