//! The view of an [`Op`] by data type, which borrows the payload and which `node::types` executes.
//!
//! For the fields and replies of an operation, see the matching variant of `Op`.

use bytes::Bytes;

use super::decimal::Decimal;
use super::flush::FlushOp;
use super::hyperloglog::SketchOp;
use super::list::ListOp;
use super::op::{Condition, DeadlineCondition, Op, SetExpiry};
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
    QuickLength,
    Page { from: u64, limit: u32, remove: bool },
    Pick { count: u32, repeat: bool, remove: bool, seed: u64 },
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum HashOp<'a> {
    Set { fields: &'a [(Bytes, Bytes)], absent_only: bool },
    Get(&'a [Bytes]),
    Remove(&'a [Bytes]),
    All,
    Length,
    QuickLength,
    Page { from: u64, limit: u32, remove: bool },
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

impl Op {
    #[inline]
    pub(crate) fn operation(&self) -> Operation<'_> {
        use Operation::{Counter, Flag, Hash, Key, Set, Siblings, String};
        match *self {
            Op::Kind => Key(KeyOp::Type),
            Op::Kinds => Key(KeyOp::Types),
            Op::Exists => Key(KeyOp::Exists),
            Op::Deadline => Key(KeyOp::Expiry),
            Op::SetDeadline { at_ms, condition } => Key(KeyOp::SetExpiry(at_ms, condition)),
            Op::Delete => Key(KeyOp::Delete),
            Op::DeleteRest => Key(KeyOp::DeleteRest),
            Op::FinishDelete => Key(KeyOp::FinishDelete),
            Op::Get => String(StringOp::Get),
            Op::Set { ref value, expiry, condition, old } => String(StringOp::Set { value, expiry, condition, old }),
            Op::GetDelete => String(StringOp::GetDelete),
            Op::GetExpire { at_ms } => String(StringOp::GetExpire(at_ms)),
            Op::Append { ref value } => String(StringOp::Append(value)),
            Op::Increment { ref by, integer } => Counter(Increment { field: None, by, integer }),
            Op::HashIncrement { ref field, ref by, integer } => Counter(Increment { field: Some(field), by, integer }),
            Op::SetAdd { ref members } => Set(SetOp::Add(members)),
            Op::SetRemove { ref members } => Set(SetOp::Remove(members)),
            Op::SetContains { ref members } => Set(SetOp::Contains(members)),
            Op::SetMembers => Set(SetOp::Members),
            Op::SetLength => Set(SetOp::Length),
            Op::SetQuickLength => Set(SetOp::QuickLength),
            Op::SetPage { from, limit } => Set(SetOp::Page { from, limit, remove: false }),
            Op::SetPageRemove { from, limit } => Set(SetOp::Page { from, limit, remove: true }),
            Op::SetPick { count, repeat, remove, seed } => Set(SetOp::Pick { count, repeat, remove, seed }),
            Op::HashSet { ref fields, absent_only } => Hash(HashOp::Set { fields, absent_only }),
            Op::HashGet { ref fields } => Hash(HashOp::Get(fields)),
            Op::HashRemove { ref fields } => Hash(HashOp::Remove(fields)),
            Op::HashAll => Hash(HashOp::All),
            Op::HashLength => Hash(HashOp::Length),
            Op::HashQuickLength => Hash(HashOp::QuickLength),
            Op::HashPage { from, limit } => Hash(HashOp::Page { from, limit, remove: false }),
            Op::HashPageRemove { from, limit } => Hash(HashOp::Page { from, limit, remove: true }),
            Op::SiblingsGet => Siblings(SiblingsOp::Get),
            Op::SiblingsPut { ref value, ref context } => {
                Siblings(SiblingsOp::Put { value, context: context.as_ref() })
            }
            Op::FlagGet => Flag(FlagOp::Get),
            Op::FlagSet { on } => Flag(FlagOp::Set(on)),
            Op::Sorted(ref op) => Operation::Sorted(op),
            Op::HyperLogLog(ref op) => Operation::HyperLogLog(op),
            Op::List(ref op) => Operation::List(op),
            Op::Stream(ref op) => Operation::Stream(op),
            Op::Group(ref op) => Operation::Group(op),
            Op::Flush(ref op) => Operation::Flush(op),
            Op::Step(ref op) => Operation::Step(op),
        }
    }
}
