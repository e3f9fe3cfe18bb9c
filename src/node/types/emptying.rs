//! Decides whether a removal other than `DEL` leaves its key empty.
//!
//! Sorted sets and lists need no rule. Their additions read the other owners first, and so find the key empty themselves.

use super::Found;
use crate::data::operation::{FlagOp, HashOp, Operation, SetOp, StringOp};
use crate::wire::message::Collection;

/// For a removal that names its members or fields, returns their collection and their number.
pub(crate) fn named_entries(operation: Operation) -> Option<(Collection, usize)> {
    match operation {
        Operation::Set(SetOp::Remove(members)) => Some((Collection::Members, members.len())),
        Operation::Hash(HashOp::Remove(fields)) => Some((Collection::Fields, fields.len())),
        _ => None,
    }
}

/// Returns true if `found` has live entries, the operation removes them all, and no further page follows.
pub(crate) fn removes_all(operation: Operation, &Found { object, next, wall_ms, .. }: &Found) -> bool {
    let leaves_none = match operation {
        Operation::Set(SetOp::Pick { count, remove: true, repeat: false, .. }) => {
            next.is_none() && object.members(wall_ms).count() <= count as usize
        }
        Operation::String(StringOp::GetDelete) => object.text(None, wall_ms).is_some(),
        Operation::Flag(FlagOp::Set(false)) => true,
        _ => named_entries(operation).is_some(),
    };
    leaves_none && object.is_visible(wall_ms)
}
