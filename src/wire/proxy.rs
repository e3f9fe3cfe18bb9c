//! The messages with which a node passes its clients' work to another: all requests if it leaves the layout, and scripts in
//! bundles.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::consistency::Consistency;
use crate::data::id::Namespace;
use crate::data::op::{Request, RequestError, Response, ScanRequest};
use crate::data::terms::{Proof, Terms};
use crate::wire::page_reply::PageReply;

/// A request from a leaving node, which has checked the client's rights, or the member's reply.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ProxyMessage {
    /// The member must not run the request after the wall time `deadline_ms`.
    Request {
        request: Request,
        terms: Option<Box<Terms>>,
        deadline_ms: u64,
    },
    Response(Response, Option<Box<Proof>>),
    Scan(ScanRequest),
    Page(Result<PageReply, RequestError>),
    /// The client of the request with this ticket has given up, so the member must not start it.
    Cancel,
}

/// A script with the state of its connection. The sender has checked the client's right to call it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptCall {
    /// The script, unless the owner has it.
    pub source: Option<Bytes>,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
    pub login: Delegation,
    pub namespace: Namespace,
    pub consistency: Consistency,
    pub timeout_us: u64,
}

/// A login that another node has authenticated.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Delegation {
    pub name: String,
    /// The number of times that the user had been disabled or deleted before the login.
    pub logouts: u64,
    /// A hash of the user's rules, or `None` if they allow everything.
    pub rules: Option<u64>,
}
