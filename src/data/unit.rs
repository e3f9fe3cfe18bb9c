//! The requests with which a transaction or a script (a *unit*) locks its keys, runs its commands and unlocks the keys.
//!
//! Each is an ordinary [`Request`](super::op::Request) with an [`Action`]. The types are encoded by position.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, Turn};
use super::id::NodeId;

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

/// A step of a transaction or script, or an operation on the stored scripts.
///
/// The request of an action that is not a [command](Action::is_command) has the operation `Op::Exists`, and counts as a read
/// unless the action is a bundle that may write.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Runs the request's operation, provided that the transaction or script still has the key's lock.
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
    /// holder's ID as an integer, or 0 if the key is only reserved or about to change hands. The receipt's coordinator is the
    /// node that has granted the lock.
    Lock { unit: u64, claim: Claim, waited_us: u64, wait_us: u64 },
    /// Reports that the holder waits at another key for the unit `by`.
    Blocked { lock_id: LockId, by: u64 },
    /// Runs the request's operation when the key is free, or after `wait_us` even if another unit holds the key.
    Visit { wait_us: u64 },
    /// Returns the encoded causal context that the owner `node` has for the key's partition, as `Reply::Value`.
    Context { node: NodeId },
    /// Returns true if the owner `node` may have applied a write to the key that the encoded context `since` lacks.
    Changed { node: NodeId, since: Bytes },
    /// Like `Lock`, and has the owner confirm its copy of the key.
    LockAndConfirm { unit: u64, claim: Claim, waited_us: u64, wait_us: u64 },
    /// Announces a bundle to the owner that would grant a lock. The receipt names that owner.
    Prepare { unit: u64 },
    /// The reply is a `Verdict`.
    Bundle(Box<Bundle>),
    /// Queues a transaction for the key's lock, and returns the owner's stamp as an integer. Returns false if the key stays busy.
    Propose { unit: u64 },
    /// Reports the highest of the stamps that the owners have proposed.
    Stamp { lock_id: LockId, stamp: u64 },
    /// Like `Lock`, at the owner that the ID names, so that this owner coordinates no other request for the key either.
    Hold(LockId),
}

impl Action {
    /// Returns the lock that the action uses, if the action belongs to a transaction or script that has already begun.
    /// A question to one owner is routed like such an action.
    pub fn lock_id(&self) -> Option<LockId> {
        match self {
            Action::Run(lock_id) | Action::Renew(lock_id) | Action::End(lock_id) | Action::Blocked { lock_id, .. } => {
                Some(*lock_id)
            }
            Action::Stamp { lock_id, .. } | Action::Hold(lock_id) => Some(*lock_id),
            Action::Bundle(bundle) => match bundle.turn {
                Turn::Free { probe } => probe,
                Turn::Held { lock_id, .. } => Some(lock_id),
            },
            Action::Context { node } | Action::Changed { node, .. } => Some(LockId { unit: 0, node: *node }),
            _ => None,
        }
    }

    /// Returns true if the action executes the request's operation.
    pub fn is_command(&self) -> bool {
        matches!(self, Action::Run(_) | Action::Visit { .. })
    }
}
