//! Decodes a released [`Op`] into an [`Operation`], and encodes the operations that `Op` has no variant for.
//!
//! An operation on one of the newer data types travels as an extended operation (`data::extended`). Its payload is the
//! code of the data type followed by the encoded operation, so that the type is known without decoding.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::step_role::StepRole;
use crate::data::extended::{Access, Extended, Tag};
use crate::data::failure::Invalid;
use crate::data::flush::FlushOp;
use crate::data::hyperloglog::SketchOp;
use crate::data::list::ListOp;
use crate::data::op::{Op, RequestError};
use crate::data::operation::{FlagOp, HashOp, Increment, KeyOp, Operation, SetOp, SiblingsOp, StringOp};
use crate::data::sorted::SortedOp;
use crate::data::step::StepOp;
use crate::data::stream::StreamOp;
use crate::data::stream_group::GroupOp;
use crate::data::types::Type;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};
use crate::wire::message::Collection;
use crate::wire::unit::{Action, Envelope};

/// The encoding of [`KeyOp::FinishDelete`].
const FINISH_DELETE: Extended = Extended { tag: Tag::FINISH_DELETE, access: Access::Remove, payload: &[] };
/// The encodings of [`SetOp::QuickLength`] and [`HashOp::QuickLength`].
const SET_LENGTH: Extended = Extended { tag: Tag::QUICK_LENGTH, access: Access::Read, payload: b"s" };
const HASH_LENGTH: Extended = Extended { tag: Tag::QUICK_LENGTH, access: Access::Read, payload: b"h" };

/// The operation that is encoded inside an [`Op`], if any. For an ordinary `Op` this is empty and allocates nothing.
#[derive(Default)]
pub(crate) struct Decoded(Option<Box<Carried>>);

enum Carried {
    /// An ordinary `Op` that arrived inside the [`Envelope`] of a transaction or script.
    Released(Op),
    Sorted(SortedOp),
    HyperLogLog(SketchOp),
    List(ListOp),
    Stream(StreamOp),
    Group(GroupOp),
    FinishDelete,
    Flush(FlushOp),
    Step(StepOp),
    QuickLength(Collection),
    InRole(StepRole, Op, Decoded),
    /// An `Op` whose inner operation cannot be decoded, or does not have the access (read, remove, write) it declares.
    Malformed(Op),
}

impl Decoded {
    /// Decodes the operation inside `op`, if any. For transactions, use [`Self::open`].
    pub fn new(op: &Op) -> Self {
        let carried = match Extended::of(op) {
            None => None,
            Some(FINISH_DELETE) => Some(Carried::FinishDelete),
            Some(SET_LENGTH) => Some(Carried::QuickLength(Collection::Members)),
            Some(HASH_LENGTH) => Some(Carried::QuickLength(Collection::Fields)),
            Some(Extended { tag: Tag::FLUSH, access: Access::Remove, payload }) => {
                let flush = codec::decode_v6(payload, MESSAGE_BYTES_MAX);
                Some(flush.map_or_else(|_| Carried::Malformed(op.clone()), Carried::Flush))
            }
            Some(Extended { tag: Tag::STEP, access: Access::Remove, .. }) => {
                Some(StepOp::of(op).map_or_else(|| Carried::Malformed(op.clone()), Carried::Step))
            }
            Some(Extended { tag: Tag::STEP_ROLE, .. }) => Some(match StepRole::of(op) {
                Some((role, inner)) => {
                    let decoded = Self::new(&inner);
                    Carried::InRole(role, inner, decoded)
                }
                None => Carried::Malformed(op.clone()),
            }),
            Some(_) => carried_type(op).map(|of| decode(op, of).unwrap_or_else(|| Carried::Malformed(op.clone()))),
        };
        Self(carried.map(Box::new))
    }

    /// Decodes the operation of a request. If `op` is the envelope of a transaction or script, returns the operation
    /// inside and the envelope's action. Fails if the envelope is invalid.
    pub fn open(op: &Op) -> Result<(Self, Option<Box<Action>>), RequestError> {
        let Some(Envelope { action, op }) = Envelope::open(op)? else { return Ok((Self::new(op), None)) };
        let carried = Self::new(&op).0.unwrap_or_else(|| Box::new(Carried::Released(op)));
        Ok((Self(Some(carried)), Some(Box::new(action))))
    }

    /// Returns the operation. `op` must be the `Op` from which this value was decoded.
    pub fn operation<'a>(&'a self, op: &'a Op) -> Operation<'a> {
        match self.0.as_deref() {
            None => released(op),
            Some(Carried::Released(op) | Carried::Malformed(op)) => released(op),
            Some(Carried::InRole(_, op, decoded)) => decoded.operation(op),
            Some(Carried::Sorted(op)) => Operation::Sorted(op),
            Some(Carried::HyperLogLog(op)) => Operation::HyperLogLog(op),
            Some(Carried::List(op)) => Operation::List(op),
            Some(Carried::Stream(op)) => Operation::Stream(op),
            Some(Carried::Group(op)) => Operation::Group(op),
            Some(Carried::Flush(op)) => Operation::Flush(op),
            Some(Carried::Step(op)) => Operation::Step(op),
            Some(Carried::FinishDelete) => Operation::Key(KeyOp::FinishDelete),
            Some(Carried::QuickLength(Collection::Members)) => Operation::Set(SetOp::QuickLength),
            Some(Carried::QuickLength(Collection::Fields)) => Operation::Hash(HashOp::QuickLength),
        }
    }

    pub fn step_role(&self) -> Option<StepRole> {
        if let Carried::InRole(role, ..) = self.0.as_deref()? { Some(*role) } else { None }
    }

    /// Refuses an operation that is malformed.
    pub fn check(&self) -> Result<(), RequestError> {
        match self.0.as_deref() {
            Some(Carried::InRole(_, _, decoded)) => decoded.check(),
            Some(Carried::Malformed(_)) => Err(Invalid::Malformed.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the part of `op` that all attempts of one write have in common.
///
/// For example, each attempt of `SET k v EX 10` computes another expiry, and each attempt of `SPOP` draws another seed.
/// A delete may also run in pages, and a transaction's command may be repeated outside its envelope.
pub(crate) fn common_to_attempts(op: &Op) -> Op {
    let mut op = Envelope::open(op).ok().flatten().map_or_else(|| op.clone(), |envelope| envelope.op);
    if let Some((_, inner)) = StepRole::of(&op) {
        op = inner;
    }
    op.expiry_mut().into_iter().for_each(|at_ms| *at_ms = 0);
    match &mut op {
        Op::SetPick { seed, .. } => *seed = 0,
        op if *op == Op::DeleteRest || Extended::of(op) == Some(FINISH_DELETE) => *op = Op::Delete,
        op if matches!(StepOp::of(op), Some(StepOp::RemoveLast { .. })) => *op = Op::Delete,
        _ => {}
    }
    op
}

/// Decodes the operation on the data type `of` that `op` carries. Returns `None` if the operation is malformed.
fn decode(op: &Op, of: Type) -> Option<Carried> {
    fn payload<T: DeserializeOwned>(extended: Extended, access: fn(&T) -> Access) -> Option<T> {
        codec::decode_v6(&extended.payload[1..], MESSAGE_BYTES_MAX).ok().filter(|op| access(op) == extended.access)
    }
    match of {
        Type::SortedSet => payload(Extended::of(op)?, SortedOp::access).map(Carried::Sorted),
        Type::HyperLogLog => payload(Extended::of(op)?, SketchOp::access).map(Carried::HyperLogLog),
        Type::List => payload(Extended::of(op)?, ListOp::access).map(Carried::List),
        Type::Stream => match Extended::of(op)? {
            extended if extended.tag == Tag::STREAM => payload(extended, GroupOp::access).map(Carried::Group),
            extended => payload(extended, StreamOp::access).map(Carried::Stream),
        },
        Type::String | Type::Set | Type::Hash | Type::Siblings | Type::Flag => None,
    }
}

/// Converts `op` variant by variant, as the first release interprets it, without decoding any operation inside it.
fn released(op: &Op) -> Operation<'_> {
    use Operation::{Counter, Flag, Hash, Key, Set, Siblings, String};
    match *op {
        Op::Kind => Key(KeyOp::Type),
        Op::Kinds => Key(KeyOp::Types),
        Op::Exists => Key(KeyOp::Exists),
        Op::Deadline => Key(KeyOp::Expiry),
        Op::SetDeadline { at_ms, condition } => Key(KeyOp::SetExpiry(at_ms, condition)),
        Op::Delete => Key(KeyOp::Delete),
        Op::DeleteRest => Key(KeyOp::DeleteRest),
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
        Op::SetPage { from, limit } => Set(SetOp::Page { from, limit, remove: false }),
        Op::SetPageRemove { from, limit } => Set(SetOp::Page { from, limit, remove: true }),
        Op::SetPick { count, repeat, remove, seed } => Set(SetOp::Pick { count, repeat, remove, seed }),
        Op::HashSet { ref fields, absent_only } => Hash(HashOp::Set { fields, absent_only }),
        Op::HashGet { ref fields } => Hash(HashOp::Get(fields)),
        Op::HashRemove { ref fields } => Hash(HashOp::Remove(fields)),
        Op::HashAll => Hash(HashOp::All),
        Op::HashLength => Hash(HashOp::Length),
        Op::HashPage { from, limit } => Hash(HashOp::Page { from, limit, remove: false }),
        Op::HashPageRemove { from, limit } => Hash(HashOp::Page { from, limit, remove: true }),
        Op::SiblingsGet => Siblings(SiblingsOp::Get),
        Op::SiblingsPut { ref value, ref context } => Siblings(SiblingsOp::Put { value, context: context.as_ref() }),
        Op::FlagGet => Flag(FlagOp::Get),
        Op::FlagSet { on } => Flag(FlagOp::Set(on)),
    }
}

/// Returns true if `op` carries another operation or a step of a transaction or script.
pub(crate) fn is_carrier(op: &Op) -> bool {
    Extended::of(op).is_some()
}

/// Returns the data type of the operation that `op` carries, without decoding it.
pub(crate) fn carried_type(op: &Op) -> Option<Type> {
    let extended = Extended::of(op).filter(|extended| matches!(extended.tag, Tag::TYPED | Tag::STREAM))?;
    Type::from_code(*extended.payload.first()?)
}

/// Returns true if `op` carries a [`GroupOp`], without decoding it.
pub(crate) fn is_group_op(op: &Op) -> bool {
    Extended::of(op).is_some_and(|extended| extended.tag == Tag::STREAM)
}

/// Encodes [`KeyOp::FinishDelete`] inside an [`Op`], which has no variant for it.
pub(crate) fn finish_delete() -> Op {
    FINISH_DELETE.into_op()
}

/// Encodes the `QuickLength` of a set or hash inside an [`Op`], which has no variant for it.
pub(crate) fn quick_length(of: Collection) -> Op {
    if of == Collection::Members { SET_LENGTH.into_op() } else { HASH_LENGTH.into_op() }
}

pub(crate) fn is_finish_delete(op: &Op) -> bool {
    Extended::of(op) == Some(FINISH_DELETE)
}

fn carry(of: Type, access: Access, op: &impl Serialize) -> Op {
    let payload = [&[of.code()][..], &codec::encode_v6(op)[..]].concat();
    Extended { tag: Tag::TYPED, access, payload: &payload }.into_op()
}

impl StepOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        Extended { tag: Tag::STEP, access: Access::Remove, payload: &codec::encode_v6(&self) }.into_op()
    }

    /// Returns the step that `op` carries, if any.
    pub(crate) fn of(op: &Op) -> Option<Self> {
        let extended = Extended::of(op).filter(|extended| extended.tag == Tag::STEP)?;
        codec::decode_v6(extended.payload, MESSAGE_BYTES_MAX).ok()
    }
}

impl FlushOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        Extended { tag: Tag::FLUSH, access: Access::Remove, payload: &codec::encode_v6(&self) }.into_op()
    }
}

pub(crate) fn is_flush(op: &Op) -> bool {
    Extended::of(op).is_some_and(|extended| extended.tag == Tag::FLUSH)
}

impl SortedOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::SortedSet, self.access(), &self)
    }
}

impl SketchOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::HyperLogLog, self.access(), &self)
    }
}

impl ListOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::List, self.access(), &self)
    }
}

impl StreamOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::Stream, self.access(), &self)
    }
}

impl GroupOp {
    /// Encodes this operation inside an [`Op`], which has no variant for it.
    pub(crate) fn into_op(self) -> Op {
        let payload = [Type::Stream.code()];
        Extended { tag: Tag::STREAM, access: self.access(), payload: &payload }.into_op_with(&codec::encode_v6(&self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::sorted::ScoreRule;

    #[test]
    fn the_encoding_is_part_of_the_protocol() {
        let add = SortedOp::Add { members: vec![("a".into(), 2.0)], rule: ScoreRule::ALWAYS, counts_changes: true };
        let op = add.clone().into_op();
        let payload = Extended::of(&op).expect("an extended operation").payload;
        assert_eq!(payload, b"z\x06\x00\x01\x01a\0\0\0\0\0\0\0\x40\x00\x00\x01");
        assert_eq!(Decoded::new(&op).operation(&op), Operation::Sorted(&add));
        assert_eq!(Extended::of(&SketchOp::Count.into_op()).expect("an extended operation").payload, b"h\x06\x01");
        let op = Op::SiblingsPut { value: "".into(), context: Some(b"\xfftwx\x03\x01"[..].into()) };
        assert_eq!(Decoded::new(&op).operation(&op), Operation::Key(KeyOp::FinishDelete));
    }

    #[test]
    fn a_write_that_claims_to_be_a_read_is_malformed() {
        let op = SortedOp::Remove { members: vec!["a".into()] }.into_op();
        let forged = Extended { access: Access::Read, ..Extended::of(&op).expect("an extended operation") }.into_op();
        assert_eq!(Decoded::new(&op).check(), Ok(()));
        assert!(Decoded::new(&forged).check().is_err());
    }
}
