//! Messages between a native client and a node. One connection carries many requests at once, and tickets match the
//! replies to them.

use serde::{Deserialize, Serialize};

use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::ring::layout::Layout;
use crate::wire::fault::{FaultOrder, FaultStatus};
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
