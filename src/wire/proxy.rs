//! The messages with which a node passes its clients' work to another: all requests if it leaves the layout, and otherwise
//! scripts. They need a link of version 7.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::unit::ScriptId;
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::failure::{Applied, Code};
use crate::data::id::Namespace;
use crate::data::op::{Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::terms::{Proof, Terms};
use crate::data::token::SessionToken;

/// A request from a leaving node, which has checked the client's rights, or the member's reply.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ProxyMessage {
    /// The member must not run the request after the wall time `deadline_ms`.
    Request {
        request: Request,
        deadline_ms: u64,
    },
    Response(Response),
    Scan(ScanRequest),
    Page(Result<ScanPage, RequestError>),
    /// The client of the request with this ticket has given up, so the member must not start it.
    Cancel,
    RequestWithTerms {
        request: Request,
        deadline_ms: u64,
        terms: Box<Terms>,
    },
    ResponseWithProof(Response, Box<Proof>),
    Script(ScriptMessage),
    /// Needs a link of version 8.
    RequestWithFallback {
        request: Request,
        deadline_ms: u64,
        terms: Box<Terms>,
        fallback: Level,
    },
}

/// A message between the node that has received a script (the sender) and the owner that is to run it. Only nodes
/// of protocol 8 or earlier make offers, and later nodes decline them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ScriptMessage {
    Offer(ScriptId),
    Accepted {
        has_source: bool,
    },
    /// The owner has not started the script, and never will.
    Declined,
    Run(Box<ScriptCall>),
    /// The sender's heartbeat. A script whose client has left must not start.
    Waiting {
        has_client_left: bool,
    },
    /// The owner's reply to a heartbeat.
    Running,
    /// A piece of a large reply, whose end follows in `Done`.
    Part(Bytes),
    Done(Box<ScriptOutcome>),
    /// Either node has given up, and the script stops wherever it is.
    Abandon,
    /// Takes the place of `Done` after an error, on a link of version 8. The outcome's reply is the error's text.
    Failed(Box<ScriptOutcome>, Code, Applied),
}

/// A script with the state of its connection. The sender has checked the client's right to call it. The call in
/// a bundle is never serial, and has no peer, maximum age or session.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptCall {
    /// The script, unless the owner has it.
    pub source: Option<Bytes>,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
    pub is_serial: bool,
    pub login: Delegation,
    /// The client's address, for the log of refused commands.
    pub peer: String,
    pub namespace: Namespace,
    pub consistency: Consistency,
    pub timeout_us: u64,
    pub max_age_ms: Option<u64>,
    pub session: Option<SessionToken>,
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

/// A script's reply, and the changes to the state of its connection.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptOutcome {
    /// The reply in RESP3. The sender converts it for a client that uses RESP2.
    pub reply: Bytes,
    /// The weakest receipt, and the number of requests.
    pub receipt: Option<(Receipt, usize)>,
    pub mutation: bool,
    pub position: Option<u64>,
    pub age_ms: Option<u64>,
    pub session: Option<SessionToken>,
}
