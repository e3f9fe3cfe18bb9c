//! The operations on a stream's consumer groups, and their replies. `docs/design/consumer-groups.md` describes the design.
//!
//! All types are encoded by position, so a later release may only append variants. Times are Unix milliseconds.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::op::{Access, Reply};
use super::stream::{Entry, StreamId};

/// The maximum length of a group's or a consumer's name. Each pending entry stores both.
pub(crate) const NAME_BYTES_MAX: usize = 1_024;
/// The most entries that one operation delivers or claims from a range.
pub(crate) const DELIVERED_MAX: u64 = 10_000;

/// An operation on the group `group`. Without the stream it returns `NoStream`, and without the group `NoGroup`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct GroupOp {
    pub group: Bytes,
    pub action: GroupAction,
}

/// The work of a [`GroupOp`]. Each comment names the variant of [`GroupReply`]. A `start` of `None` stands for `$`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupAction {
    /// `Count`: 1, or 0 if the group exists.
    Create { start: Option<StreamId>, entries_read: Option<u64>, makes_stream: bool },
    /// `Count`: 1.
    SetId { start: Option<StreamId>, entries_read: Option<u64> },
    /// `Count`: 1; or `Partial`.
    Destroy,
    /// `Count`: 1, or 0 if the consumer exists.
    CreateConsumer { consumer: Bytes },
    /// `Count`: the consumer's pending entries from the ID `from` on; or `Partial`.
    DeleteConsumer { consumer: Bytes, from: StreamId },
    /// `Delivered`: entries that are new to the group; or `Partial`.
    Read { consumer: Bytes, count: u64, no_ack: bool },
    /// `Delivered`: the consumer's pending entries above `after`.
    Reread { consumer: Bytes, after: StreamId, count: u64 },
    /// `Count`: the entries that were pending. A missing stream gives `NoGroup`.
    Ack { ids: Vec<StreamId> },
    /// `Delivered`.
    Claim { claim: Claim, ids: Vec<StreamId> },
    /// `Delivered`, after examining up to `10 * count` pending entries from the ID `from` on.
    AutoClaim { claim: Claim, from: StreamId, count: u64 },
    /// `Pending`: the entries from `from` to `to`, both included.
    Pending { from: StreamId, to: StreamId, count: u64, consumer: Option<Bytes>, min_idle_ms: u64 },
    /// `Consumers`.
    Consumers,
    /// `Groups`: all groups of the stream. The operation's `group` is ignored.
    Groups,
    /// `Position`: the state with which a copy of the group misses no entry.
    Export,
    /// `Count`: 1. Writes consumers and pending entries, and ignores [`Consumer::pending`].
    Import { consumers: Vec<Consumer>, pending: Vec<Pending> },
}

/// The options of `XCLAIM` and `XAUTOCLAIM`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub consumer: Bytes,
    pub min_idle_ms: u64,
    pub just_id: bool,
    pub force: bool,
    /// The new delivery time; by default the present.
    pub time: Option<ClaimTime>,
    pub retry_count: Option<u64>,
    pub last_id: Option<StreamId>,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ClaimTime {
    Idle(u64),
    At(u64),
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub id: StreamId,
    pub consumer: Bytes,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub name: Bytes,
    /// The time of the last operation that has written the consumer's row.
    pub seen_ms: u64,
    /// The time at which the consumer last read or claimed an entry.
    pub active_ms: Option<u64>,
    pub pending: u64,
}

/// One group in the reply to `XINFO GROUPS`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct GroupInfo {
    pub name: Bytes,
    pub consumers: u64,
    pub pending: u64,
    pub last_delivered: StreamId,
    pub entries_read: Option<u64>,
    pub lag: Option<u64>,
}

/// The reply to a [`GroupOp`]. `now_ms` is the coordinator's time, from which idle times count.
///
/// Stored replies contain this type, so its encoding is part of the store format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupReply {
    NoStream,
    NoGroup,
    Count(u64),
    /// The operation has done as much as one request may. The caller sends `rest` under another operation ID, and adds
    /// `count` to its result.
    Partial {
        count: u64,
        rest: Box<GroupOp>,
    },
    /// An entry has no fields with [`Claim::just_id`], or if `Reread` finds it deleted. A claim has dropped the pending
    /// entries in `deleted`. `AutoClaim` continues at `next`, which is otherwise `0-0`.
    Delivered {
        entries: Vec<Entry>,
        deleted: Vec<StreamId>,
        next: StreamId,
        is_new_consumer: bool,
    },
    Pending {
        pending: Vec<Pending>,
        now_ms: u64,
    },
    /// The consumers by name, and the lowest and highest pending ID.
    Consumers {
        consumers: Vec<Consumer>,
        ends: Option<(StreamId, StreamId)>,
        now_ms: u64,
    },
    /// The groups by name.
    Groups(Vec<GroupInfo>),
    Position {
        start: StreamId,
        entries_read: Option<u64>,
    },
}

impl GroupReply {
    /// Returns a copy of the group's reply in `reply`, or `None` for any other reply.
    pub fn of(reply: &Reply) -> Option<Self> {
        if let Reply::Group(reply) = reply { Some(Self::clone(reply)) } else { None }
    }
}

impl From<GroupReply> for Reply {
    fn from(reply: GroupReply) -> Self {
        Self::Group(Box::new(reply))
    }
}

impl GroupOp {
    pub(crate) fn access(&self) -> Access {
        use GroupAction as Action;
        match self.action {
            Action::Pending { .. } | Action::Consumers | Action::Groups | Action::Export => Access::Read,
            Action::Destroy | Action::DeleteConsumer { .. } | Action::Ack { .. } => Access::Remove,
            _ => Access::Write,
        }
    }

    /// Returns the consumer whose row the operation may change.
    pub(crate) fn consumer(&self) -> Option<&Bytes> {
        use GroupAction as Action;
        match &self.action {
            Action::CreateConsumer { consumer } | Action::DeleteConsumer { consumer, .. } => Some(consumer),
            Action::Read { consumer, .. } | Action::Reread { consumer, .. } => Some(consumer),
            Action::Claim { claim, .. } | Action::AutoClaim { claim, .. } => Some(&claim.consumer),
            _ => None,
        }
    }
}
