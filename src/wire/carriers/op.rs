//! Encodes operations on sorted sets and HyperLogLogs as extended operations (`data::extended`).
//!
//! The payload is the code of the data type followed by the encoded operation, so that the type is known without
//! decoding.

use serde::Serialize;

use crate::data::extended::{Access, Extended, Tag};
use crate::data::hyperloglog::SketchOp;
use crate::data::op::Op;
use crate::data::sorted::SortedOp;
use crate::data::types::Type;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};

/// A decoded operation on a sorted set or a HyperLogLog.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum TypedOp {
    Sorted(SortedOp),
    Sketch(SketchOp),
}

impl TypedOp {
    /// Decodes the operation that `op` carries. Returns `None` if `op` is any other operation, or is malformed.
    pub fn of(op: &Op) -> Option<Self> {
        let extended = Extended::of(op)?;
        let encoded = extended.payload.get(1..)?;
        match carried_type(op)? {
            Type::SortedSet => {
                let sorted: SortedOp = codec::decode_v6(encoded, MESSAGE_BYTES_MAX).ok()?;
                (sorted.access() == extended.access).then_some(Self::Sorted(sorted))
            }
            Type::HyperLogLog => {
                let sketch: SketchOp = codec::decode_v6(encoded, MESSAGE_BYTES_MAX).ok()?;
                (sketch.access() == extended.access).then_some(Self::Sketch(sketch))
            }
            _ => None,
        }
    }
}

/// Returns true if `op` carries another operation or a step of a transaction or script.
pub(crate) fn is_carrier(op: &Op) -> bool {
    Extended::of(op).is_some()
}

/// Returns the data type of the operation that `op` carries, without decoding it.
pub(crate) fn carried_type(op: &Op) -> Option<Type> {
    let extended = Extended::of(op).filter(|extended| extended.tag == Tag::TYPED)?;
    Type::from_code(*extended.payload.first()?)
}

fn carry(of: Type, access: Access, op: &impl Serialize) -> Op {
    let payload = [&[of.code()][..], &codec::encode_v6(op)[..]].concat();
    Extended { tag: Tag::TYPED, access, payload: &payload }.into_op()
}

impl SortedOp {
    /// Returns the operation that carries this one.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::SortedSet, self.access(), &self)
    }
}

impl SketchOp {
    /// Returns the operation that carries this one.
    pub(crate) fn into_op(self) -> Op {
        carry(Type::HyperLogLog, self.access(), &self)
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
        assert_eq!(TypedOp::of(&op), Some(TypedOp::Sorted(add)));
        assert_eq!(Extended::of(&SketchOp::Count.into_op()).expect("an extended operation").payload, b"h\x06\x01");
    }

    #[test]
    fn a_write_that_claims_to_be_a_read_is_malformed() {
        let op = SortedOp::Remove { members: vec!["a".into()] }.into_op();
        let forged = Extended { access: Access::Read, ..Extended::of(&op).expect("an extended operation") };
        assert_eq!(TypedOp::of(&forged.into_op()), None);
    }
}
