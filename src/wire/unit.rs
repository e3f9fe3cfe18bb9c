//! The requests with which a transaction or a script (a *unit*) locks its key, runs its commands and unlocks the key.
//!
//! Each travels as an ordinary [`Request`](crate::data::op::Request) whose operation is an [`Envelope`]. Nodes of the
//! first release cannot open one, so envelopes need cluster version 6. The types are encoded by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::id::NodeId;
use crate::data::op::Op;

/// The SHA-1 digest that names a script.
pub(crate) type ScriptId = [u8; 20];

/// The exclusive lock that a transaction or script has on one key at one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Hold {
    /// The random number that identifies the transaction or script.
    pub unit: u64,
    /// The node that granted the lock. It coordinates all commands of the transaction or script.
    pub node: NodeId,
}

/// A step of a transaction or script, or an operation on the stored scripts. It is sent in an [`Envelope`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Waits until the key is free and locks it. The receipt's coordinator is the node that granted the lock.
    Begin { unit: u64 },
    /// Runs the envelope's operation, provided that the transaction or script still has the key's lock.
    Run(Hold),
    /// Keeps the lock by reporting that the transaction or script is still running, with no command in flight.
    Renew(Hold),
    /// Releases the key.
    End(Hold),
    /// Adds a script to the script directory, which the first reachable owner of the request's key keeps in memory.
    StoreScript { id: ScriptId, source: Bytes },
    /// Returns a script from the directory as `Reply::Value`.
    FetchScript { id: ScriptId },
    /// Empties the script directory: the in-memory cache that nodes consult when their own script cache misses.
    FlushScripts,
}

impl Action {
    /// Returns the lock that the action uses, if the action belongs to a transaction or script that has already begun.
    pub fn hold(&self) -> Option<Hold> {
        match self {
            Action::Run(hold) | Action::Renew(hold) | Action::End(hold) => Some(*hold),
            _ => None,
        }
    }

    /// Encodes this action as an [`Op`], in an envelope that has no operation to run.
    pub fn into_op(self) -> Op {
        Envelope { action: self, op: Op::Exists }.into_op()
    }
}

/// An action and the operation that it applies to. Only [`Action::Run`] executes the operation; the other actions carry
/// [`Op::Exists`], so that they count as reads.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub action: Action,
    pub op: Op,
}
