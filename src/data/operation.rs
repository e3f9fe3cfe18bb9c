//! The engine's own model of an operation, with one enum per data type.
//!
//! [`Op`](super::op::Op) has been released and cannot gain variants, so it serves only as the public API and the wire
//! format. `wire::carriers::op` converts it to an [`Operation`], which borrows the payload and which `node::types`
//! executes. For the fields and replies of an operation, see the matching variant of `Op`, if there is one.

use bytes::Bytes;

use super::decimal::Decimal;
use super::flush::FlushOp;
use super::hyperloglog::SketchOp;
use super::list::ListOp;
use super::op::{Condition, DeadlineCondition, SetExpiry};
use super::sorted::SortedOp;
use super::step::StepOp;
use super::stream::StreamOp;
use super::stream_group::GroupOp;

/// An operation on one key, by data type. A match over this enum must have no wildcard arm, so that the compiler lists
/// every place that a new data type has to change.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Operation<'a> {
    Key(KeyOp),
    String(StringOp<'a>),
    Counter(Increment<'a>),
    Set(SetOp<'a>),
    Hash(HashOp<'a>),
    Sorted(&'a SortedOp),
    HyperLogLog(&'a SketchOp),
    List(&'a ListOp),
    Stream(&'a StreamOp),
    /// An operation on a consumer group of a stream.
    Group(&'a GroupOp),
    Siblings(SiblingsOp<'a>),
    Flag(FlagOp),
    Flush(&'a FlushOp),
    Step(&'a StepOp),
}

/// An operation on a key of any data type.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum KeyOp {
    Type,
    Types,
    Exists,
    Expiry,
    SetExpiry(Option<u64>, DeadlineCondition),
    Delete,
    DeleteRest,
    /// Ends a deletion whose earlier steps have removed entries. It acts like `DeleteRest`, but always replies true,
    /// because a retry of the whole deletion gets this step's stored reply.
    FinishDelete,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum StringOp<'a> {
    Get,
    Set { value: &'a Bytes, expiry: SetExpiry, condition: Condition, old: bool },
    GetDelete,
    GetExpire(Option<Option<u64>>),
    Append(&'a Bytes),
}

/// An increment of the hash field `field`, or of the key's string if `field` is `None`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Increment<'a> {
    pub field: Option<&'a Bytes>,
    pub by: &'a Decimal,
    pub integer: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum SetOp<'a> {
    Add(&'a [Bytes]),
    Remove(&'a [Bytes]),
    Contains(&'a [Bytes]),
    Members,
    Length,
    /// Like `Length`, but replies with no value if it would have to read more than one page.
    QuickLength,
    Page {
        from: u64,
        limit: u32,
        remove: bool,
    },
    Pick {
        count: u32,
        repeat: bool,
        remove: bool,
        seed: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum HashOp<'a> {
    Set {
        fields: &'a [(Bytes, Bytes)],
        absent_only: bool,
    },
    Get(&'a [Bytes]),
    Remove(&'a [Bytes]),
    All,
    Length,
    /// Like `Length`, but replies with no value if it would have to read more than one page.
    QuickLength,
    Page {
        from: u64,
        limit: u32,
        remove: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum SiblingsOp<'a> {
    Get,
    Put { value: &'a Bytes, context: Option<&'a Bytes> },
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum FlagOp {
    Get,
    Set(bool),
}
