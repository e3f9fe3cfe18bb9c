//! A *bundle* is one request that carries a script, or consecutive commands of a transaction, to the owner of their slot.
//!
//! The types are encoded by position.

use std::cell::Cell;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::id::OpId;
use super::op::{Access, Key, Op, Reply, RequestError};
use super::unit::LockId;

/// The most requests that one bundle runs.
pub(crate) const COMMANDS_MAX: usize = 256;
/// The most bytes that one bundle carries, and the most that it reads and writes at its owner besides strings.
pub(crate) const BYTES_MAX: usize = 1 << 20;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Bundle {
    pub turn: Turn,
    pub work: Work,
}

/// The condition under which the owner runs a bundle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Turn {
    /// No unit holds the keys. The bundle goes to the first reachable owner, unless a `probe` has already found one.
    Free { probe: Option<LockId> },
    /// The bundle's unit holds the keys. With a `stamp`, a transaction may still be queued for them.
    Held { lock_id: LockId, stamp: Option<u64> },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    Commands(Vec<Command>),
    /// Only the interpreter decodes `call`. The script's writes get operation IDs that are derived from the request's.
    Script {
        declared: Vec<Key>,
        is_read_only: bool,
        call: Bytes,
    },
}

/// A command of a transaction that needs one request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub key: Key,
    pub op: Op,
    pub op_id: Option<OpId>,
    /// True if the command's TTL counts from the end of the bundle's wait.
    pub is_timed: bool,
    /// True if the owner releases the key once the bundle is stored. In a free turn, true if the driver may repeat the command.
    pub releases: bool,
}

/// The reply to a bundle. Its receipt is the weakest of the writes that changed data, or else of all commands.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// The result of each command.
    Results(Vec<Result<Reply, RequestError>>),
    /// The script has run to its end. With a `failure`, one of its writes has not met its level.
    Script {
        reply: Bytes,
        failure: Option<RequestError>,
    },
    Declined(Decline),
}

/// The reason for which a bundle has left no trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Decline {
    /// The bundle was not sent, because its owner may have failed. The driver probes the owners first.
    OwnerUnheard,
    /// Another unit still needs a key. The driver sends the bundle again.
    Queued,
    /// The owner lacks the script's source.
    NoSource,
    /// The cause may soon pass, like an unconfirmed copy.
    NotNow,
    /// The work exceeds a limit, leaves its slot, or contains a command that no bundle runs.
    Unfit,
}

impl Verdict {
    pub fn of(reply: &Reply) -> Option<&Self> {
        if let Reply::Verdict(verdict) = reply { Some(verdict) } else { None }
    }
}

impl From<Verdict> for Reply {
    fn from(verdict: Verdict) -> Self {
        Self::Verdict(Box::new(verdict))
    }
}

/// Decodes a verdict, and refuses one inside another. A damaged message could otherwise nest deeply enough to overflow the stack.
pub(super) fn outermost_verdict<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Verdict>, D::Error> {
    thread_local! {
        static IS_IN_VERDICT: Cell<bool> = const { Cell::new(false) };
    }
    if IS_IN_VERDICT.replace(true) {
        return Err(D::Error::custom("a verdict contains another verdict"));
    }
    let verdict = Deserialize::deserialize(deserializer);
    IS_IN_VERDICT.set(false);
    verdict
}

impl Bundle {
    /// Returns the strongest access of the bundle's commands.
    pub fn access(&self) -> Access {
        let commands = self.work.commands().iter().map(|command| command.op.access());
        let script = matches!(self.work, Work::Script { is_read_only: false, .. }).then_some(Access::Write);
        commands.chain(script).max().unwrap_or(Access::Read)
    }

    pub fn is_script(&self) -> bool {
        matches!(self.work, Work::Script { .. })
    }

    /// Returns true if the bundle may belong to a transaction on several keys, whose driver repeats a failed command.
    pub fn may_be_repeated(&self) -> bool {
        matches!(self.turn, Turn::Held { .. }) && !self.is_script()
            || self.work.commands().iter().any(|command| command.releases)
            || self.work.commands().windows(2).any(|pair| pair[0].key != pair[1].key)
    }
}

impl Work {
    /// Returns the keys that are known before the work runs. A key may occur several times.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let declared = if let Self::Script { declared, .. } = self { &declared[..] } else { &[] };
        self.commands().iter().map(|command| &command.key).chain(declared)
    }

    pub fn commands(&self) -> &[Command] {
        if let Self::Commands(commands) = self { commands } else { &[] }
    }
}

/// Returns true for a read that has no limit of its own, because the frontends send it in pages.
pub(crate) fn is_unbounded_read(op: &Op) -> bool {
    matches!(op, Op::SetMembers | Op::HashAll)
}
