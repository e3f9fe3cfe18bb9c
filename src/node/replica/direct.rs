//! Answers the most common reads from encoded rows, which are borrowed from the object cache or from an index.
//!
//! A direct answer equals what `DataType::answer` gives for this replica's rows. It is declined wherever the merge rules or
//! the type check have work to do, for example after concurrent writes to a field, or for an empty collection.

use super::cache::object_cache::Held;
use super::cache::packed::{Packed, Piece};
use super::read::text;
use super::{Overlay, Replica};
use crate::data::clock::{AsOf, Stamp};
use crate::data::id::Dot;
use crate::data::op::{Key, Reply};
use crate::data::operation::{HashOp, Operation, SetOp, StringOp};
use crate::data::path::{Component, key_prefix};
use crate::data::row::Generation;
use crate::data::sorted::SortedOp;
use crate::data::types::Type;
use crate::node::shortcuts::Shortcut;
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// The start of an encoded `Row::Field`: its variant, its number of entries, and the first entry up to its payload.
type FieldStart<'a> = (u32, u64, Dot, Stamp, Generation, Option<u64>, Option<&'a [u8]>);
const FIELD_VARIANT: u32 = 1;

/// Returns the value in the encoded row of a field, if that row has a single entry.
pub(super) fn only_value(row: &[u8]) -> Option<&[u8]> {
    let (FIELD_VARIANT, 1, _, _, _, None, value) = codec::peek::<FieldStart>(row)? else { return None };
    value
}

impl Replica {
    /// Returns this replica's reply to a read, or `None` if the caller must evaluate the key's rows.
    pub(crate) fn answer_directly(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        operation: Operation,
        as_of: AsOf,
    ) -> Result<Option<Reply>, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        // The cache and the indexes follow the rows only at the end of the batch.
        if overlay.touches(Space::Rows, &prefix) || !self.shortcuts.allows(Shortcut::DirectAnswer) {
            return Ok(None);
        }
        if let Operation::List(op) = operation {
            return self.answer_from_list_index(overlay, key, op, as_of);
        }
        if let Operation::Stream(op) = operation {
            return self.answer_from_stream_index(overlay, key, op, as_of);
        }
        if let Operation::Sorted(SortedOp::Range { selection }) = operation {
            return self.answer_from_score_index(overlay, key, selection, as_of);
        }
        let Some(Held::All(rows)) = self.objects.get(&prefix).map(|known| &known.held) else { return Ok(None) };
        let reply = if matches!(operation, Operation::String(StringOp::Get)) && rows.is_plain() {
            Some(Reply::Value(text(rows, as_of)?))
        } else {
            answer_collection(rows, operation)
        };
        Ok(reply.inspect(|_| self.objects.count_hit()))
    }
}

/// Answers a read of a set or a hash whose `rows` include no expiry, increment or other type.
fn answer_collection(rows: &Packed, operation: Operation) -> Option<Reply> {
    rows.pieces().next()?;
    if let Operation::Set(op) = operation
        && rows.pieces().all(|piece| piece.component == Component::Member)
    {
        return match op {
            SetOp::Members => Some(Reply::Members(rows.pieces().map(|piece| rows.share(piece.member)).collect())),
            SetOp::Contains(names) => {
                Some(Reply::Bools(names.iter().map(|name| rows.get(Component::Member, name).is_some()).collect()))
            }
            _ => None,
        };
    }
    let Operation::Hash(op) = operation else { return None };
    if !rows.pieces().all(|piece| piece.component == Component::Field && Type::of_field(piece.member) == Type::Hash) {
        return None;
    }
    let value = |row: &[u8]| only_value(row).map(|value| rows.share(value));
    match op {
        HashOp::All => {
            let pair = |piece: Piece| Some((rows.share(piece.member), value(piece.row)?));
            rows.pieces().map(pair).collect::<Option<_>>().map(Reply::Pairs)
        }
        HashOp::Get(names) => {
            let found = names.iter().map(|name| rows.get(Component::Field, name));
            found
                .map(|row| row.map_or(Some(None), |row| value(row).map(Some)))
                .collect::<Option<_>>()
                .map(Reply::Values)
        }
        _ => None,
    }
}
