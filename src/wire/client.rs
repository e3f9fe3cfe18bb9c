//! Messages between a native client and a node. One connection carries many requests at once, and tickets match the
//! replies to them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::choices::{Choices, KeyPolicy};
use crate::data::id::NodeId;
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::terms::{Proof, Terms};
use crate::data::token::SessionToken;
use crate::ring::layout::Layout;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::fault::{FaultOrder, FaultStatus};
use crate::wire::feed::{Changes, Query};
use crate::wire::status::{KeyStatus, NodeStatus};

/// A request from a client. The client chooses `ticket`, which must be unique among its in-flight requests on the
/// connection.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ClientFrame {
    /// Runs an operation on one key.
    Request {
        ticket: u64,
        request: Request,
        /// A request with terms, even the default ones, asks for a proof.
        terms: Option<Box<ClientTerms>>,
        /// The options that the request names itself, if its consistency does not show them.
        own: Option<Choices>,
        /// The node may create the write only within this time of its sending.
        lease_us: Option<u64>,
    },
    /// Reads one page of a partition's keys.
    Scan { ticket: u64, scan: ScanRequest },
    /// Asks for a key's slot, partition, owners, fallback nodes and policy.
    Where { ticket: u64, key: Key },
    /// Asks for the node's status.
    Status { ticket: u64 },
    /// Asks for the node's local state of one key.
    Explain { ticket: u64, key: Key },
    /// Starts a scrub, in which the node compares all its rows with those of the other owners. The reply is a node
    /// status that shows the scrub's progress.
    Scrub { ticket: u64 },
    /// Asks for the layout, the liveness of its members and the node's [`Fitness`].
    Layout { ticket: u64 },
    /// Injects or heals a fault, if the node allows fault injection.
    Fault { ticket: u64, order: FaultOrder },
    /// Reads the change feed.
    Changes { ticket: u64, query: Query },
    /// The only request that a node may send on a client link.
    Admin { ticket: u64, request: AdminRequest },
}

impl ClientFrame {
    /// Returns the message for a request that has no terms, no options of its own and no lease.
    pub fn plain(ticket: u64, request: Request) -> Self {
        Self::Request { ticket, request, terms: None, own: None, lease_us: None }
    }
}

/// A node's reply to the [`ClientFrame`] with the same `ticket`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ServerFrame {
    Response {
        ticket: u64,
        response: Response,
        proof: Option<Box<Proof>>,
        /// The policy of the request's key. Only a response with a proof has one.
        policy: Option<Arc<KeyPolicy>>,
    },
    ScanPage {
        ticket: u64,
        page: Result<ScanPage, RequestError>,
    },
    Where {
        ticket: u64,
        whereabouts: KeyLocation,
        policy: Option<Arc<KeyPolicy>>,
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
        fitness: Fitness,
    },
    /// All injected faults that are now active at the node, or the reason why it rejected the fault injection command.
    Fault {
        ticket: u64,
        status: Result<Box<FaultStatus>, RequestError>,
    },
    Changes {
        ticket: u64,
        changes: Result<Changes, RequestError>,
    },
    Admin {
        ticket: u64,
        reply: AdminReply,
    },
}

impl ServerFrame {
    /// Returns the message for a response that has no proof.
    pub fn plain(ticket: u64, response: Response) -> Self {
        Self::Response { ticket, response, proof: None, policy: None }
    }

    pub fn ticket(&self) -> u64 {
        match self {
            Self::Response { ticket, .. }
            | Self::ScanPage { ticket, .. }
            | Self::Where { ticket, .. }
            | Self::Status { ticket, .. }
            | Self::Explained { ticket, .. }
            | Self::Layout { ticket, .. }
            | Self::Fault { ticket, .. }
            | Self::Changes { ticket, .. }
            | Self::Admin { ticket, .. } => *ticket,
        }
    }
}

/// The terms that a native client may ask for. Unlike a frontend in the node, it cannot open a serial unit.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClientTerms {
    pub serial: Option<bool>,
    pub max_age_ms: Option<u64>,
    pub session: Option<SessionToken>,
    pub if_equal: Option<Bytes>,
}

impl From<ClientTerms> for Terms {
    fn from(ClientTerms { serial, max_age_ms, session, if_equal }: ClientTerms) -> Self {
        Self { serial, max_age_ms, session, if_equal, ..Self::default() }
    }
}

/// A node's advice about where to send requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Fitness {
    /// False while the node refuses all requests, or reaches no majority of the members.
    pub serves: bool,
    pub yielding: Vec<NodeId>,
}
