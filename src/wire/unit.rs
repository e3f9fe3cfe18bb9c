//! The requests with which a transaction or a script (a *unit*) takes its key, runs its commands and releases the key.
//!
//! Each travels as an ordinary [`Request`](crate::data::op::Request) whose operation is an [`Envelope`]. Nodes of the
//! first release cannot open one, so envelopes need cluster version 6. The types are encoded by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::id::NodeId;
use crate::data::op::Op;

/// The SHA-1 digest that names a script.
pub(crate) type ScriptId = [u8; 20];

/// A unit's exclusive use of one key at one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Hold {
    /// The random number that identifies the unit.
    pub unit: u64,
    /// The node that granted the hold. It coordinates all commands of the unit.
    pub node: NodeId,
}

/// What an [`Envelope`] asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Waits until the key is free and takes it. The receipt's coordinator is the node that granted the hold.
    Begin { unit: u64 },
    /// Runs the envelope's operation, provided that the unit still holds the key.
    Run(Hold),
    /// Reports that the unit is still running, although it has no command in flight.
    Renew(Hold),
    /// Releases the key.
    End(Hold),
    /// Adds a script to the script directory, which the first reachable owner of the request's key keeps in memory.
    StoreScript { id: ScriptId, source: Bytes },
    /// Returns a script from the directory as `Reply::Value`.
    FetchScript { id: ScriptId },
    /// Empties the directory.
    FlushScripts,
}

impl Action {
    /// Returns the hold under which the action runs, if it belongs to a unit that has begun.
    pub fn hold(&self) -> Option<Hold> {
        match self {
            Action::Run(hold) | Action::Renew(hold) | Action::End(hold) => Some(*hold),
            _ => None,
        }
    }

    /// Returns the operation that carries this action alone.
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
