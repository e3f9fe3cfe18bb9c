//! The requests with which a transaction or a script (a *unit*) locks its keys, runs its commands and unlocks the keys.
//!
//! Each travels as an ordinary [`Request`](crate::data::op::Request) whose operation is an [`Envelope`]. Nodes of the
//! first release cannot open one, so envelopes need cluster version 6, and the actions from `Lock` on need version 7.
//! The types are encoded by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::id::NodeId;
use crate::data::op::Op;

/// The SHA-1 digest that names a script.
pub(crate) type ScriptId = [u8; 20];

/// Identifies the exclusive lock that a transaction or script has on one key at one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LockId {
    /// The random number that identifies the transaction or script.
    pub unit: u64,
    /// The node that granted the lock. It coordinates all commands of the transaction or script.
    pub node: NodeId,
}

/// The strength with which a unit asks for a key or holds it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Claim {
    /// The unit still waits for other keys, so commands and `Running` units may use this one meanwhile.
    Reserved,
    /// The unit is about to run.
    Firm,
    /// The unit has run commands, so it cannot give its keys up.
    Running,
}

/// The place of a request among those that a transaction sends together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    /// The numbers of a transaction are consecutive, also from one group to the next.
    pub number: u32,
    pub is_first: bool,
}

/// A step of a transaction or script, or an operation on the stored scripts. It is sent in an [`Envelope`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Waits until the key is free and locks it. The receipt's coordinator is the node that granted the lock. From cluster
    /// version 7 on, units send `Lock` instead.
    Begin { unit: u64 },
    /// Runs the envelope's operation, provided that the transaction or script still has the key's lock.
    Run(LockId),
    /// Keeps the lock by reporting that the transaction or script is still running, with no command in flight.
    Renew(LockId),
    /// Releases the key.
    End(LockId),
    /// Adds a script to the script directory, which the first reachable owner of the request's key keeps in memory.
    StoreScript { id: ScriptId, source: Bytes },
    /// Returns a script from the directory as `Reply::Value`.
    FetchScript { id: ScriptId },
    /// Empties the script directory: the in-memory cache that nodes consult when their own script cache misses.
    FlushScripts,
    /// Locks the key within `wait_us`, or changes the unit's claim on it. The unit that has `waited_us` longest is next.
    ///
    /// The reply is true if the unit has the key, and false if the holder waits for this unit. Otherwise it is the
    /// holder's ID as an integer, or 0 if the key is only reserved or about to change hands.
    Lock { unit: u64, claim: Claim, waited_us: u64, wait_us: u64 },
    /// Reports that the holder waits at another key for the unit `by`.
    Blocked { lock_id: LockId, by: u64 },
    /// Runs the envelope's operation when the key is free, or after `wait_us` even if another unit holds the key.
    Visit { wait_us: u64 },
    /// Returns the encoded causal context that the owner `node` has for the key's partition, as `Reply::Value`.
    Context { node: NodeId },
    /// Returns true if the owner `node` may have applied a write to the key that the encoded context `since` lacks.
    Changed { node: NodeId, since: Bytes },
    /// Like `Lock`, and has the owner confirm its copy of the key when it grants the lock. Needs cluster version 8.
    LockAndConfirm { unit: u64, claim: Claim, waited_us: u64, wait_us: u64 },
    /// Like `Run`, for a command that the driver sends without waiting for the requests before it. The owner declines it unless
    /// it can keep their order. If it `is_last`, the owner releases the group's keys once the command has taken effect there. If
    /// it `is_timed`, its TTL counts from the end of the group's wait for its keys. Needs cluster version 8.
    Step { lock_id: LockId, place: Place, is_last: bool, is_timed: bool },
    /// Like `Run`, but the owner may answer a write as soon as it has stored it, with a receipt that lists no acknowledgement.
    /// Needs cluster version 8.
    Defer(LockId),
    /// Waits until the unit's deferred writes since its last `Settle` have ended. Fails unless they number `writes`, and all have
    /// met their level. The receipt is their weakest. The unit may have released the key already. Needs cluster version 8.
    Settle { lock_id: LockId, writes: u32 },
    /// Has the owner start the confirmation that the unit's `LockAndConfirm` or `Take` will need. Needs cluster version 8.
    Prepare { unit: u64 },
    /// Like a firm `LockAndConfirm` at `lock_id.node`, at the start of a group of `Step`s. If the key is refused, the owner releases
    /// those that the group has taken. Needs cluster version 8.
    Take { lock_id: LockId, place: Place, waited_us: u64 },
}

impl Action {
    /// Returns the lock that the action uses, if the action belongs to a transaction or script that has already begun.
    /// A question to one owner is routed like such an action.
    pub fn lock_id(&self) -> Option<LockId> {
        match self {
            Action::Run(lock_id) | Action::Renew(lock_id) | Action::End(lock_id) | Action::Blocked { lock_id, .. } => {
                Some(*lock_id)
            }
            Action::Step { lock_id, .. } | Action::Defer(lock_id) | Action::Settle { lock_id, .. } => Some(*lock_id),
            Action::Take { lock_id, .. } => Some(*lock_id),
            Action::Context { node } | Action::Changed { node, .. } => Some(LockId { unit: 0, node: *node }),
            _ => None,
        }
    }

    /// Returns true if the action executes the operation of its envelope.
    pub fn is_command(&self) -> bool {
        matches!(self, Action::Run(_) | Action::Step { .. } | Action::Defer(_) | Action::Visit { .. })
    }

    /// Encodes this action as an [`Op`], in an envelope that has no operation to run.
    pub fn into_op(self) -> Op {
        Envelope { action: self, op: Op::Exists }.into_op()
    }
}

/// An action and the operation that it applies to. The actions that are not [commands](Action::is_command) carry
/// [`Op::Exists`], so that they count as reads.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub action: Action,
    pub op: Op,
}
