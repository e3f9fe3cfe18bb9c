//! The guarantees that a request can ask for beyond counting replicas, and the evidence that its reply carries.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::choices::KeyPolicy;
use super::consistency::Level;
use super::op::{Key, RequestError};
use super::token::SessionToken;

/// The additional conditions of one request. The default asks for none.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// Whether the request must be linearizable. `None` leaves the choice to the key's policy.
    pub serial: Option<bool>,
    /// The greatest age that the reply to a read may have.
    pub max_age_ms: Option<u64>,
    /// The earlier reads and writes that the request must follow. A session begins with the default token.
    pub session: Option<SessionToken>,
    /// For a serial `SET`: the string that the key must hold.
    pub if_equal: Option<Bytes>,
    /// The request's part in a serial transaction or script.
    pub step: Option<UnitStep>,
    /// The level to settle for if too few nodes can be reached.
    pub fallback: Option<Level>,
    /// The policy of the request's key, which the receipt names. It stays on the node that has looked it up.
    #[serde(skip)]
    pub policy: Option<Arc<KeyPolicy>>,
}

impl Terms {
    /// Returns the terms for a request that carries them only if they ask for something.
    #[inline]
    pub fn unless_default(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }

    /// Returns true if the terms limit how stale the data may be.
    pub fn is_bounded(&self) -> bool {
        self.session.is_some() || self.max_age_ms.is_some()
    }

    pub fn action(&self) -> Option<&UnitAction> {
        self.step.as_ref().map(|step| &step.action)
    }

    /// Returns true for a step of an open serial unit. The unit blocks its partition, so the step must not wait behind
    /// the requests that wait for the unit.
    pub fn continues_unit(&self) -> bool {
        self.action().is_some_and(|action| !matches!(action, UnitAction::Begin(_)))
    }

    /// Returns whether the request is serial, or `None` if the key's policy decides.
    pub fn is_serial(&self) -> Option<bool> {
        self.action().map(|_| true).or(self.serial)
    }
}

/// One step of a serial transaction or script (a unit). The keys of all its requests must share a slot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct UnitStep {
    /// The random number that identifies the unit.
    pub unit: u64,
    pub action: UnitAction,
}

/// The kind of a [`UnitStep`]. Only `Run` executes the request's operation. The other steps carry `Op::Exists`, and
/// their reply is `Reply::Bool(true)`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum UnitAction {
    /// Opens the unit. If a watched key has changed, the reply is `Reply::Bool(false)` and no unit is open.
    Begin(Vec<Watch>),
    /// Runs a command. Its reply and its effect count only if `Commit` succeeds. After a failure of the cluster, as
    /// opposed to one of the command, the caller must not commit.
    Run,
    /// Keeps an idle unit open.
    Renew,
    /// Applies all of the unit's writes, or none. No other step can have an unknown outcome.
    Commit,
    /// Discards the unit's writes.
    Abort,
}

/// The result of a serial `EXISTS`, by which a transaction later detects a change of the key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Watch {
    pub key: Key,
    pub position: u64,
    pub existed: bool,
}

/// The evidence for a serial, bounded-staleness or session reply. It complements the receipt.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Proof {
    /// The place of a serial command in the order of its partition. Every write that changes data has a higher position
    /// than all commands before it, so the position can serve as a fencing token.
    pub position: Option<u64>,
    /// The reply includes every write that a majority of the owners held this many milliseconds before the read began.
    pub age_ms: Option<u64>,
    /// The token for the session's next request.
    pub session: Option<SessionToken>,
    /// The Unix time at which a serial command evaluated expiry.
    pub(crate) time_ms: Option<u64>,
    /// The policy of the request's key. Only the response to a native client carries it, beside the proof.
    #[serde(skip)]
    pub(crate) policy: Option<Arc<KeyPolicy>>,
}

/// The reason why a request did not get the guarantee that it asked for. The request was not applied. This is a view of
/// a [`RequestError`]; see [`RequestError::terms`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TermsError {
    /// No reachable node has all that the session has read or written. The text says which nodes did not answer.
    #[error("the reachable replicas are behind this session: {0}")]
    Behind(String),
    /// The session token is damaged, or belongs to another cluster.
    #[error("the session token is invalid: {0}")]
    BadSession(String),
    /// The options contradict each other, the operation or the key's policy.
    #[error("{0}")]
    Conflict(String),
    /// The cluster's upgrade has not been finalized.
    #[error("the request needs a later cluster version; run `tidewater upgrade finalize`")]
    NotFinalized,
}

impl TermsError {
    /// Returns the error of a frontend whose backend is no member of a cluster.
    pub(crate) fn without_cluster() -> Self {
        Self::Conflict("SERIAL, MAXAGE and SESSION need a cluster".into())
    }
}

impl RequestError {
    /// Returns the cause if the request has failed because of its serial, age or session options.
    pub fn terms(&self) -> Option<TermsError> {
        match self {
            Self::Behind(cause) => Some(TermsError::Behind(cause.clone())),
            Self::BadSession(cause) => Some(TermsError::BadSession(cause.clone())),
            Self::Conflict(cause) => Some(TermsError::Conflict(cause.clone())),
            _ => None,
        }
    }
}

impl From<TermsError> for RequestError {
    fn from(error: TermsError) -> Self {
        match error {
            TermsError::Behind(cause) => Self::Behind(cause),
            TermsError::BadSession(cause) => Self::BadSession(cause),
            TermsError::Conflict(_) | TermsError::NotFinalized => Self::Conflict(error.to_string()),
        }
    }
}
