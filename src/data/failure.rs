//! The exact causes inside a [`RequestError`], and the classes of errors on which programs and frontends act.
//!
//! Stored replies contain these causes, so an enum grows only at its end.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::acl::Denial;
use super::op::{RequestError, Response};
use super::stream::StreamError;
use super::types::RESERVED_NAME;

/// The mistake in a request that is invalid, whatever the cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Invalid {
    /// The key's namespace does not exist.
    #[error("DB index is out of range: use 0 to 15")]
    Namespace,
    /// The name of a hash field starts with the reserved bytes.
    #[error("{}", RESERVED_NAME)]
    ReservedField,
    /// The operation cannot be decoded.
    #[error("the operation is malformed")]
    Malformed,
    /// A member of a sorted set is too long.
    #[error("the member has {size} bytes; a sorted set allows at most {limit}")]
    MemberTooLarge {
        /// The member's length in bytes.
        size: u64,
        /// The maximum length in bytes.
        limit: u64,
    },
    /// An increment would make a score NaN.
    #[error("resulting score is not a number (NaN)")]
    NanScore,
    /// `LSET` found no list, or `XSETID` no stream.
    #[error("no such key")]
    NoSuchKey,
    /// `LSET` found no element at its index.
    #[error("index out of range")]
    IndexOutOfRange,
    /// No ID of a permitted length fits between the neighbours of an `LINSERT`.
    #[error("too many insertions have split this gap of the list; COPY the list to renumber its elements")]
    NoPlace,
    /// Another write has used the operation ID.
    #[error(
        "the operation ID belongs to a different write, so this one was not executed: make a new ID for each write"
    )]
    IdReused,
    /// The cursor of the change feed is damaged or too long.
    #[error("invalid cursor: use 0, $ or a cursor of at most 4 MiB that the feed has returned")]
    FeedCursor,
    /// The consumer of the change feed has asked for a share that does not exist.
    #[error("invalid shard: count from 0, and use at most as many shards as the cluster has partitions")]
    FeedShard,
    /// A stream refuses the operation.
    #[error("{0}")]
    Stream(StreamError),
}

/// The reason why a node has not run a request that may succeed later.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Overload {
    /// A queue, a buffer or a lock is not available. The text names the resource, and no retry depends on it.
    #[error("{0}")]
    Resource(String),
    /// A node has refused the request before its coordinator saw it.
    #[error("{node}: {cause}")]
    Refused {
        /// The node's name.
        node: String,
        /// The node's reason.
        cause: Busy,
    },
    /// The node or its shard is at its limit of requests.
    #[error("{requests} requests are in flight")]
    AtLimit {
        /// The number of requests in flight.
        requests: u64,
    },
    /// The client disconnected while the request was queued.
    #[error("request cancelled because the client disconnected; it was not executed")]
    Cancelled,
    /// The request had written nothing when its lease ended, and may be sent again with a new one.
    #[error("the request's lease ended before it could run; it was not executed")]
    LeaseEnded,
    /// The request's timeout had passed when it reached the node.
    #[error("the request expired before it reached the node; it was not executed")]
    ExpiredInTransit,
    /// Another owner has become the first, so the sender routes the request again.
    #[error("another owner now coordinates the key")]
    PassedOn,
    /// The request waits for its key. The sender may send it to the same owner again.
    #[error("a transaction or script holds the key")]
    StillWaiting,
    /// A node that is not an owner has no capacity to store the write as a hint.
    #[error("no room for another hint")]
    HintsFull,
    /// An owner is too short of disk space to run a transaction or script.
    #[error("{node} grants no locks while its disk is nearly full")]
    NoLocks {
        /// The owner's name.
        node: String,
    },
}

/// The reason why a node refuses a request or a peer's message without looking at its key.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Busy {
    /// A queue or a buffer is full. The text names the resource, and no retry depends on it.
    #[error("{0}")]
    Resource(Box<str>),
    /// A lane has dropped a request or a replica's read that had waited for too long.
    #[error("the request expired or was cancelled in the queue; it was not executed")]
    ExpiredInQueue,
    /// The node's lanes have not started. Queued work could run after its sender had already retried on another node.
    #[error("the node is starting and has not synchronised its clock yet; the request was not executed")]
    Starting,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node's disk is nearly full, and the message would add data.
    #[error("the disk is nearly full: free some space")]
    DiskFull,
    /// The node has fenced the sender.
    #[error("the sender is fenced")]
    Fenced,
    /// The sender's own lane could not send a forwarded request. The text is the link's error.
    #[error("{0}; the request was not sent")]
    NotSent(Box<str>),
}

impl Busy {
    /// Returns the error for a request that `node` refuses for this reason.
    pub(crate) fn at(self, node: &str) -> RequestError {
        Overload::Refused { node: node.into(), cause: self }.into()
    }
}

impl Overload {
    /// Returns true if the node still coordinates other requests, beside which the next owner would be a second
    /// coordinator. A node does not if it is starting, stopping or out of space, or if the request has not reached it.
    pub(crate) fn is_from_busy_owner(&self) -> bool {
        match self {
            Self::Refused { cause, .. } => matches!(cause, Busy::Resource(_) | Busy::ExpiredInQueue),
            Self::HintsFull | Self::NoLocks { .. } => false,
            Self::Resource(_)
            | Self::AtLimit { .. }
            | Self::Cancelled
            | Self::LeaseEnded
            | Self::ExpiredInTransit
            | Self::PassedOn
            | Self::StillWaiting => true,
        }
    }
}

impl Response {
    /// Returns the cause if the request has failed with [`RequestError::Overloaded`].
    #[inline]
    pub(crate) fn overload(&self) -> Option<&Overload> {
        match &self.result {
            Err(RequestError::Overloaded(cause)) => Some(cause),
            _ => None,
        }
    }
}

impl From<Invalid> for RequestError {
    fn from(mistake: Invalid) -> Self {
        Self::Invalid(mistake)
    }
}

impl From<StreamError> for RequestError {
    fn from(error: StreamError) -> Self {
        Self::Invalid(Invalid::Stream(error))
    }
}

impl From<Overload> for RequestError {
    fn from(cause: Overload) -> Self {
        Self::Overloaded(cause)
    }
}

impl From<Denial> for RequestError {
    fn from(denial: Denial) -> Self {
        match denial {
            // The client may retry after these denials.
            Denial::Throttled | Denial::NotReady => Self::overloaded(denial.to_string()),
            _ => Self::Denied(denial.to_string()),
        }
    }
}

/// The general cause of an error, as [`RequestError::kind`] returns it. A later release may add kinds for errors that
/// are now `Other`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The user lacks a right, or has been disabled or deleted.
    Denied,
    /// The request needs a feature that is unavailable until an operator runs `tidewater upgrade finalize`.
    NotFinalized,
    /// An argument is not allowed, such as an oversized key, value or member, or a database that does not exist.
    InvalidInput,
    /// The cluster can never satisfy the requested consistency.
    ImpossibleConsistency,
    /// Any other cause. The error's variant identifies it.
    Other,
}

impl RequestError {
    /// Returns the general cause of this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Denied(_) => ErrorKind::Denied,
            Self::Invalid(_) | Self::KeyTooLarge { .. } | Self::ValueTooLarge { .. } => ErrorKind::InvalidInput,
            Self::BadConsistency(_) | Self::BadSession(_) | Self::Conflict(_) => ErrorKind::ImpossibleConsistency,
            _ => ErrorKind::Other,
        }
    }

    /// Returns true if the access rules refused the request. The error's text then starts with `NOPERM`.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Denied(_))
    }
}

/// The cause of a command's error, as far as the Redis frontend acts on it. It is encoded by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Code {
    /// The command or its data is at fault, in a way that has no variant of its own.
    Command,
    /// A script has returned or raised the error. Its text is the user's, and shows nothing about the cluster.
    Script,
    WrongType,
    Denied,
    CrossSlot,
    NoReplicas,
    Timeout,
    Overloaded,
    StoreFailed,
    ClockAhead,
    Disconnected,
    Stopping,
    OutOfService,
    Behind,
    BadSession,
    /// A transaction or script has stopped halfway.
    Incomplete,
    /// Another write has used the operation ID.
    IdReused,
}

/// The effect of a command that has failed. It is encoded by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Applied {
    No,
    Unknown,
    InPart,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Outcome;

    #[test]
    fn a_denial_has_its_own_variant_unless_a_retry_may_succeed() {
        let denied = RequestError::from(Denial::Forbidden("no access".into()));
        assert_eq!(denied, RequestError::Denied("no access".into()));
        assert_eq!((denied.kind(), denied.word(), denied.retryable()), (ErrorKind::Denied, "ERR", false));
        assert_eq!(denied.to_string(), "NOPERM no access");
        assert!(RequestError::from(Denial::NotReady).retryable());
    }

    #[test]
    fn a_lost_result_of_an_earlier_attempt_claims_no_missed_deadline() {
        use RequestError::{AttemptUnknown, ChangesLost, RemovalsLost, ReplyLost};
        for error in [ReplyLost, RemovalsLost, ChangesLost, AttemptUnknown] {
            assert_eq!((error.word(), error.outcome(), error.retryable()), ("TIMEOUT", Outcome::Unknown, true));
            assert_eq!(error.clone().in_part(), error);
            assert!(!error.to_string().contains("deadline"), "{error}");
        }
    }

    #[test]
    fn a_session_that_is_behind_fails_like_a_lack_of_replicas() {
        let behind = RequestError::Behind("n2 did not answer".into());
        assert_eq!((behind.word(), behind.exact_word()), ("NOREPLICAS", "BEHIND"));
        assert_eq!((behind.outcome(), behind.retryable()), (Outcome::NotApplied, true));
        assert_eq!(behind.terms().map(RequestError::from), Some(behind.clone()));
        assert_eq!(behind.in_part().word(), "TIMEOUT");
    }

    #[test]
    fn only_an_owner_that_still_coordinates_is_busy() {
        let refused = |cause| Overload::Refused { node: "n1".into(), cause };
        for cause in [Busy::Starting, Busy::ShuttingDown, Busy::DiskFull, Busy::Fenced, Busy::NotSent("full".into())] {
            assert!(!refused(cause).is_from_busy_owner());
        }
        assert!(!Overload::HintsFull.is_from_busy_owner());
        assert!(refused(Busy::ExpiredInQueue).is_from_busy_owner() && Overload::LeaseEnded.is_from_busy_owner());
    }
}
