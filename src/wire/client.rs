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
    /// Asks for the placement of a key.
    Where { ticket: u64, key: Key },
    /// Asks for the node's status.
    Status { ticket: u64 },
    /// Asks for the node's local state of one key.
    Explain { ticket: u64, key: Key },
    /// Starts a scrub, which compares all rows with the other owners. The reply is a status that shows its progress.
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
    /// `up[i]` is the liveness of `layout.members[i]`.
    Layout {
        ticket: u64,
        layout: Layout,
        up: Vec<bool>,
    },
    /// All faults that are now active, or the reason why the order was rejected.
    Fault {
        ticket: u64,
        status: Result<Box<FaultStatus>, RequestError>,
    },
}
