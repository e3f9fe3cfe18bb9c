//! Encodes the errors that steer retries and takeovers as texts in a [`RequestError`], and decodes them into a [`Signal`].
//!
//! Released nodes and clients compare these texts, so they are part of the protocol and must not change.

use crate::data::failure::{Failure, Invalid};
use crate::data::op::{RequestError, Response};
use crate::wire::message::Refusal;

/// A lane has dropped a request or a replica's read that had waited for too long.
pub(crate) const QUEUE_EXPIRED: &str = "the request expired or was cancelled in the queue; it was not executed";
/// A node refuses work before its lanes start. Queued work could run after its sender had already retried on another node.
pub(crate) const STARTING: &str =
    "the node is starting and has not synchronised its clock yet; the request was not executed";
pub(crate) const SHUTTING_DOWN: &str = "the node is shutting down";
pub(crate) const DISK_FULL: &str = "the disk is nearly full: free some space";
pub(crate) const FENCED: &str = "the sender is fenced";
/// The sender's own lane has refused a forwarded request.
pub(crate) const NOT_SENT: &str = "the request was not sent";

/// The parts by which a receiver recognizes [`Signal::NotCoordinating`]. A node puts its name before most of these texts.
const NOT_COORDINATING: [&str; 5] = ["the node is starting", SHUTTING_DOWN, "disk is nearly full", FENCED, NOT_SENT];
const IN_FLIGHT: &str = "requests are in flight";
const HINTS_FULL: &str = "no room for another hint";
const LEASE_ENDED: &str = "the request's lease ended before it could run; it was not executed";
const EXPIRED_IN_TRANSIT: &str = "the request expired before it reached the node; it was not executed";
const PASSED_ON: &str = "another owner now coordinates the key";
const STILL_WAITING: &str = "a transaction or script holds the key";
const REPLY_LOST: &str = "the reply to the first attempt";
const REMOVALS_LOST: &str = "the list of the entries that the first attempt removed";
const ATTEMPT_UNKNOWN: &str = "the outcome of an earlier attempt at an owner that does not answer";

/// The meaning of an error for the sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// The request had written nothing when its lease ended, and may be sent again with a new one.
    LeaseEnded,
    /// The request's timeout had passed when it reached the node.
    ExpiredInTransit,
    /// Another owner has become the first, so the sender routes the request again.
    PassedOn,
    /// The request has not run, because it waits for its key. The sender may send it to the same owner again.
    StillWaiting,
    /// The shard is at its limit of requests.
    AtLimit,
    /// The node is overloaded in any other way.
    Busy,
    /// The node runs no such request for this sender: it is starting, stopping or out of space, or the request has not reached it.
    NotCoordinating,
    /// An earlier attempt of the write was applied, and its reply is not known.
    ReplyLost,
    /// A retry cannot tell the other owners which entries its first attempt has removed.
    RemovalsLost,
    /// A write is not repeated, because an earlier attempt may have run and cannot be undone.
    AttemptUnknown,
    /// Another write has used the operation ID.
    IdReused,
}

impl Signal {
    /// Returns true if the node still coordinates other requests, beside which the next owner would be a second coordinator.
    pub fn is_from_busy_owner(self) -> bool {
        use Signal::{AtLimit, Busy, ExpiredInTransit, LeaseEnded, PassedOn, StillWaiting};
        matches!(self, LeaseEnded | ExpiredInTransit | PassedOn | StillWaiting | AtLimit | Busy)
    }
}

impl RequestError {
    pub(crate) fn signal(&self) -> Option<Signal> {
        match self {
            Self::Overloaded(cause) => Some(match cause.as_str() {
                LEASE_ENDED => Signal::LeaseEnded,
                EXPIRED_IN_TRANSIT => Signal::ExpiredInTransit,
                PASSED_ON => Signal::PassedOn,
                STILL_WAITING => Signal::StillWaiting,
                HINTS_FULL => Signal::NotCoordinating,
                _ if cause.ends_with(IN_FLIGHT) => Signal::AtLimit,
                _ if NOT_COORDINATING.iter().any(|text| cause.contains(text)) => Signal::NotCoordinating,
                _ => Signal::Busy,
            }),
            Self::Timeout { needed: 0, got: 0, missing, mutation: true } => match &missing[..] {
                [text] if text == REPLY_LOST => Some(Signal::ReplyLost),
                [text] if text == REMOVALS_LOST => Some(Signal::RemovalsLost),
                [text] if text == ATTEMPT_UNKNOWN => Some(Signal::AttemptUnknown),
                _ => None,
            },
            Self::BadConsistency(_) => (*self == Self::id_reused()).then_some(Signal::IdReused),
            _ => None,
        }
    }

    pub(crate) fn lease_ended() -> Self {
        Self::Overloaded(LEASE_ENDED.into())
    }

    pub(crate) fn expired_in_transit() -> Self {
        Self::Overloaded(EXPIRED_IN_TRANSIT.into())
    }

    pub(crate) fn passed_on() -> Self {
        Self::Overloaded(PASSED_ON.into())
    }

    pub(crate) fn still_waiting() -> Self {
        Self::Overloaded(STILL_WAITING.into())
    }

    pub(crate) fn at_limit(requests: usize) -> Self {
        Self::Overloaded(format!("{requests} {IN_FLIGHT}"))
    }

    /// Returns the error of a node that is not an owner, and has no room to store a write as a hint.
    pub(crate) fn hints_full() -> Self {
        Self::Overloaded(HINTS_FULL.into())
    }

    pub(crate) fn grants_no_locks(node: &str) -> Self {
        Self::Overloaded(format!("{node} grants no locks while its disk is nearly full"))
    }

    pub(crate) fn reply_lost() -> Self {
        Self::unknown_without(REPLY_LOST)
    }

    pub(crate) fn removals_lost() -> Self {
        Self::unknown_without(REMOVALS_LOST)
    }

    pub(crate) fn attempt_unknown() -> Self {
        Self::unknown_without(ATTEMPT_UNKNOWN)
    }

    pub(crate) fn id_reused() -> Self {
        Failure::Invalid(Invalid::IdReused).into()
    }

    /// Returns the error for a write that may have been applied, and that lacks `what` instead of a replica.
    pub(crate) fn unknown_without(what: &str) -> Self {
        Self::Timeout { needed: 0, got: 0, missing: vec![what.into()], mutation: true }
    }
}

impl Response {
    #[inline]
    pub(crate) fn signal(&self) -> Option<Signal> {
        self.result.as_ref().err()?.signal()
    }
}

impl Refusal {
    pub(crate) fn has_expired_in_queue(&self) -> bool {
        matches!(self, Self::Busy { cause } if cause == QUEUE_EXPIRED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_has_its_signal() {
        let refusal = |cause: &str| Refusal::Busy { cause: cause.into() }.error("n1");
        for (error, signal, is_busy) in [
            (RequestError::lease_ended(), Signal::LeaseEnded, true),
            (RequestError::expired_in_transit(), Signal::ExpiredInTransit, true),
            (RequestError::passed_on(), Signal::PassedOn, true),
            (RequestError::still_waiting(), Signal::StillWaiting, true),
            (RequestError::at_limit(7), Signal::AtLimit, true),
            (refusal(QUEUE_EXPIRED), Signal::Busy, true),
            (RequestError::hints_full(), Signal::NotCoordinating, false),
            (RequestError::grants_no_locks("n1"), Signal::NotCoordinating, false),
            (RequestError::reply_lost(), Signal::ReplyLost, false),
            (RequestError::removals_lost(), Signal::RemovalsLost, false),
            (RequestError::attempt_unknown(), Signal::AttemptUnknown, false),
            (RequestError::id_reused(), Signal::IdReused, false),
        ] {
            assert_eq!((error.signal(), signal.is_from_busy_owner()), (Some(signal), is_busy), "{error}");
        }
        for cause in [STARTING, SHUTTING_DOWN, DISK_FULL, FENCED, NOT_SENT] {
            assert_eq!(refusal(cause).signal(), Some(Signal::NotCoordinating), "{cause}");
        }
        assert_eq!(RequestError::Stopping { node: "n1".into() }.signal(), None);
    }
}
