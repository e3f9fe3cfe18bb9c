//! The client's error type.

use thiserror::Error;

use crate::data::consistency::Receipt;
use crate::data::failure::ErrorKind;
use crate::data::id::OpId;
use crate::data::op::{Outcome, RequestError, Response};
use crate::wire::client::ServerFrame;

/// The reason why a call failed. [`ClientError::outcome`] says whether a write may still have been applied.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The client's certificate or key is unusable. No request was sent.
    #[error("the client's identity cannot be used: {cause}")]
    Identity {
        /// The reason why the certificate or key cannot be used.
        cause: String,
    },
    /// No seed node returned a layout. No data request was sent.
    #[error("no node answered: {}", describe_seeds(.tried))]
    NoSeed {
        /// Each seed address with the error that it gave.
        tried: Vec<(String, String)>,
    },
    /// A node returned an error: on the last attempt, or on an earlier one if the last got no reply.
    #[error("{error}")]
    Refused {
        /// The node's error.
        error: RequestError,
        /// The outcome over all attempts, including earlier calls with the same operation ID. An earlier attempt may
        /// have been applied even though the last was not.
        outcome: Outcome,
        /// The operation ID with which to retry a write so that it is applied once.
        op_id: Option<OpId>,
        /// The report of which replicas answered or were missing, for the attempt that failed with `error`.
        receipt: Box<Receipt>,
        /// The number of attempts made.
        attempts: u32,
    },
    /// No node replied in time.
    #[error("no answer within {waited_ms} ms{}: {last}", tries(*.attempts))]
    NoAnswer {
        /// The reason why the last attempt failed.
        last: String,
        /// The duration of the call in milliseconds.
        waited_ms: u64,
        /// Whether any attempt may have been applied.
        outcome: Outcome,
        /// The operation ID with which to retry a write so that it is applied once.
        op_id: Option<OpId>,
        /// The number of attempts made.
        attempts: u32,
    },
    /// The reply does not match the request, because of a bug or a version mismatch. A write may have been applied.
    #[error("unexpected reply from the node: expected {wanted}, got {got}")]
    UnexpectedReply {
        /// The kind of reply expected.
        wanted: &'static str,
        /// The reply received.
        got: String,
    },
    /// The layout has no member with this ID or name. No request was sent.
    #[error("the layout has no node {node}; it has {members}")]
    UnknownNode {
        /// The requested node ID or name.
        node: String,
        /// The names of the cluster's members, separated by commas.
        members: String,
    },
    /// No member is in [`ClientOptions::zone`](super::ClientOptions::zone). No data request was sent.
    #[error("the layout has no zone {zone}; it has {zones}")]
    UnknownZone {
        /// The requested zone.
        zone: String,
        /// The layout's zones, separated by commas.
        zones: String,
    },
}

fn tries(attempts: u32) -> String {
    if attempts == 1 { String::new() } else { format!(" and {attempts} attempts; last error") }
}

fn describe_seeds(tried: &[(String, String)]) -> String {
    let each: Vec<String> = tried.iter().map(|(address, cause)| format!("{address} ({cause})")).collect();
    if each.is_empty() { "no seed addresses were given".into() } else { each.join(", ") }
}

impl ClientError {
    /// Returns whether the failed call may have taken effect. A read that timed out or was rejected is `NotApplied`.
    pub fn outcome(&self) -> Outcome {
        match self {
            ClientError::Refused { outcome, .. } | ClientError::NoAnswer { outcome, .. } => *outcome,
            ClientError::UnexpectedReply { .. } => Outcome::Unknown,
            ClientError::Identity { .. }
            | ClientError::NoSeed { .. }
            | ClientError::UnknownNode { .. }
            | ClientError::UnknownZone { .. } => Outcome::NotApplied,
        }
    }

    /// Returns the length of the nodes' deduplication window, in milliseconds, if the write was not applied because the
    /// timestamp in its operation ID was outside that window.
    pub(super) fn expired_op_id_window_ms(&self) -> Option<u64> {
        match self {
            ClientError::Refused {
                error: RequestError::OpIdExpired { window_ms },
                outcome: Outcome::NotApplied,
                ..
            } => Some(*window_ms),
            _ => None,
        }
    }

    /// Returns the operation ID to pass to [`Client::named`](super::Client::named) to retry a write whose outcome is
    /// unknown.
    pub fn op_id(&self) -> Option<OpId> {
        match self {
            ClientError::Refused { op_id, .. } | ClientError::NoAnswer { op_id, .. } => *op_id,
            _ => None,
        }
    }

    /// Returns the node's error if this is [`ClientError::Refused`].
    pub fn refusal(&self) -> Option<&RequestError> {
        match self {
            ClientError::Refused { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Returns the general cause of the node's error, or [`ErrorKind::Other`] if this is not [`ClientError::Refused`].
    pub fn kind(&self) -> ErrorKind {
        self.refusal().map_or(ErrorKind::Other, RequestError::kind)
    }

    /// Returns true if the same call may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            ClientError::Refused { error, .. } => error.retryable(),
            ClientError::NoAnswer { .. } | ClientError::NoSeed { .. } => true,
            _ => false,
        }
    }
}

/// Wraps a node's rejection of an administrative request.
pub(super) fn refused(error: RequestError) -> ClientError {
    let outcome = error.outcome();
    ClientError::Refused { error, outcome, op_id: None, receipt: Box::default(), attempts: 1 }
}

/// Returns the error for the message `got`, which arrived in place of the `wanted` one.
pub(super) fn unexpected(wanted: &'static str, got: &ServerFrame) -> ClientError {
    let kind = match got {
        // A node refuses in this form the messages whose own replies cannot carry an error.
        ServerFrame::Response { response: Response { result: Err(error), .. }, .. }
            if error.outcome() == Outcome::NotApplied =>
        {
            return refused(error.clone());
        }
        ServerFrame::Response { .. } => "a response",
        ServerFrame::ScanPage { .. } => "a page of a scan",
        ServerFrame::Where { .. } => "a key location",
        ServerFrame::Status { .. } => "a status",
        ServerFrame::Explained { .. } => "an explanation",
        ServerFrame::Layout { .. } => "a layout",
        ServerFrame::Fault { .. } => "a fault status",
        ServerFrame::Changes { .. } => "a page of the change feed",
        ServerFrame::Admin { .. } => "the reply to an admin request",
    };
    ClientError::UnexpectedReply { wanted, got: kind.into() }
}
