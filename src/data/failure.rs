//! The causes for which a request fails, including those that the released [`RequestError`] has no variant for.
//!
//! Code that builds or classifies an error uses [`Failure`]. `wire::carriers::error` converts it to and from the
//! released type.

use serde::{Deserialize, Serialize};

use super::acl::Denial;
use super::op::RequestError;
use super::stream::StreamError;

/// The cause of a failed request.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Failure {
    /// The access rules refused the request.
    Denied(Denial),
    /// The request needs a feature that is unavailable until the upgrade is finalized.
    NotFinalized(Feature),
    /// The request itself is invalid, whatever the cluster's version or state.
    Invalid(Invalid),
    /// A cause that [`RequestError`] has a variant for. Here `BadConsistency` means only an impossible consistency.
    Request(RequestError),
}

/// A feature that needs a later cluster version than the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Feature {
    /// Namespaces other than 0.
    Namespaces,
    /// Sorted sets and HyperLogLogs.
    NewTypes,
    /// Transactions and scripts on a key.
    Transactions,
    Lists,
    Feed,
    Streams,
}

/// The mistake in an invalid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Invalid {
    /// The key's namespace does not exist.
    Namespace,
    /// The name of a hash field starts with the reserved bytes.
    ReservedField,
    /// The operation cannot be decoded.
    Malformed,
    /// A member of a sorted set has `size` bytes, which is more than `limit`.
    MemberTooLarge {
        size: u64,
        limit: u64,
    },
    /// An increment would make a score NaN.
    NanScore,
    /// `LSET` found no list, or `XSETID` no stream.
    NoSuchKey,
    /// `LSET` found no element at its index.
    IndexOutOfRange,
    /// No ID of a permitted length fits between the neighbours of an `LINSERT`.
    NoPlace,
    /// The operation ID was used for another write.
    IdReused,
    /// The cursor of the change feed is damaged or too long.
    FeedCursor,
    /// The consumer of the change feed has asked for a share that does not exist.
    FeedShard,
    Stream(StreamError),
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

impl Failure {
    pub(crate) fn kind(&self) -> ErrorKind {
        use RequestError::{BadConsistency, KeyTooLarge, ValueTooLarge};
        match self {
            Self::Denied(_) => ErrorKind::Denied,
            Self::NotFinalized(_) => ErrorKind::NotFinalized,
            Self::Invalid(_) | Self::Request(KeyTooLarge { .. } | ValueTooLarge { .. }) => ErrorKind::InvalidInput,
            Self::Request(BadConsistency(_)) => ErrorKind::ImpossibleConsistency,
            Self::Request(_) => ErrorKind::Other,
        }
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
}

/// The effect of a command that has failed. It is encoded by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Applied {
    No,
    Unknown,
    InPart,
}
