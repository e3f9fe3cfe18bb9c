//! Marks a removal that its sender can run in steps, and those steps.

use crate::data::extended::{Access, Extended, Tag};
use crate::data::op::Op;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StepRole {
    /// The whole command. It fails with `CollectionTooLarge`, and changes nothing, if it exceeds the budget of a step.
    Whole = 0,
    /// A step that removes entries for a `DEL` or an `LTRIM`, and must not publish the event of another command.
    Part = 1,
}

impl StepRole {
    /// Encodes the write `op` with this role.
    pub fn around(self, op: &Op) -> Op {
        let access = if op.only_removes() { Access::Remove } else { Access::Write };
        Extended { tag: Tag::STEP_ROLE, access, payload: &[self as u8] }.into_op_with(&codec::encode_v6(op))
    }

    /// Returns the role and the write that `op` carries, unless it carries none or misstates that write's access.
    pub fn of(op: &Op) -> Option<(Self, Op)> {
        let Extended { access, payload, .. } = Extended::of(op).filter(|extended| extended.tag == Tag::STEP_ROLE)?;
        let (code, encoded) = payload.split_first()?;
        let role = [Self::Whole, Self::Part].into_iter().find(|role| *role as u8 == *code)?;
        let inner: Op = codec::decode_v6(encoded, MESSAGE_BYTES_MAX).ok()?;
        let is_valid = access == if inner.only_removes() { Access::Remove } else { Access::Write }
            && !inner.is_read()
            && Extended::of(&inner).is_none_or(|extended| extended.tag == Tag::TYPED);
        is_valid.then_some((role, inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_carries_only_a_plain_write() {
        let marked = StepRole::Whole.around(&Op::Delete);
        assert_eq!(StepRole::of(&marked), Some((StepRole::Whole, Op::Delete)));
        assert!(marked.only_removes());
        for refused in [Op::Delete, StepRole::Part.around(&marked), StepRole::Part.around(&Op::Get)] {
            assert_eq!(StepRole::of(&refused), None);
        }
    }
}
