//! Lists: their operations, and the IDs that order their elements.
//!
//! An element is stored like a hash field (see [`types`](super::types)) whose name is the element's ID. The list is its
//! elements in the byte order of their IDs. `docs/design/lists.md` describes the design.
//!
//! ```text
//! ID = place (one or more big-endian u64 digits) | hash of the operation ID (12 bytes) | number within the push u32
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::id::OpId;
use super::object::Object;
use super::op::{Access, Reply};
use super::path::{Component, Path};
use super::types::Type;

/// The first digit of an imported element. Pushes to the left get lower digits, and pushes to the right higher ones.
const MIDDLE: u64 = 1 << 63;
/// The first digit has this many bits for the pushes within one millisecond.
const SEQUENCE_BITS: u32 = 14;
/// The greatest distance between an inserted digit and its newer neighbour, which leaves space for a run of insertions.
const STEP: u64 = 1 << 32;
/// The maximum length of an ID. Only insertions that keep halving one gap lengthen IDs, by two bits each.
const ID_BYTES_MAX: usize = 4_096;

/// One end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum End {
    /// The head, which has the index 0.
    Left,
    /// The tail, which has the index -1.
    Right,
}

impl End {
    pub(crate) fn opposite(self) -> Self {
        if self == End::Left { End::Right } else { End::Left }
    }

    /// Returns true if a reader that starts at this end meets the ID `one` before `other`.
    pub(crate) fn precedes(self, one: &[u8], other: &[u8]) -> bool {
        if self == End::Left { one < other } else { one > other }
    }
}

/// An operation on a list. It is encoded by position, so a later release may only append variants. A negative index
/// counts from the right, as in Redis.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ListOp {
    /// Pushes the values one after another. Returns the new length as [`Reply::Integer`].
    Push { end: End, values: Vec<Bytes>, if_exists: bool },
    /// Removes up to `count` elements. Returns them as [`Reply::Members`], the outermost first.
    Pop { end: End, count: u64 },
    /// Returns the number of elements as [`Reply::Integer`].
    Length,
    /// Returns the elements from `start` to `stop`, both included, as [`Reply::Members`].
    Range { start: i64, stop: i64 },
    /// Returns one element as [`Reply::Value`].
    Index { index: i64 },
    /// Replaces one element's value and returns `Reply::Bool(true)`. Fails if there is no such element.
    Set { index: i64, value: Bytes },
    /// Inserts beside the leftmost `pivot`. Returns [`Reply::Integer`]: the new length, 0 without a list, or -1 without
    /// the pivot.
    Insert { before: bool, pivot: Bytes, value: Bytes },
    /// Removes the first `count` elements with this value, the last `-count`, or all for 0. Returns their number as
    /// [`Reply::Integer`].
    Remove { count: i64, value: Bytes },
    /// Removes the elements outside `start..=stop`, and returns `Reply::Bool(true)`.
    Trim { start: i64, stop: i64 },
    /// Finds `count` elements with this value, from the match number `rank` on, among `max_len` elements. A `count` or
    /// `max_len` of 0 means all. Decode the reply with [`positions_of`].
    Positions { value: Bytes, rank: i64, count: u64, max_len: u64 },
    /// Reads from the end `from`, or from beyond the ID `after`: skips `skip` elements, and returns up to `limit` or
    /// about 1 MiB. Decode the reply with [`page_of`].
    Page { from: End, after: Option<Bytes>, skip: u64, limit: u32 },
    /// Removes the element with this ID. Returns [`Reply::Bool`]: true if the element was present.
    RemoveId { id: Bytes },
    /// Removes the elements with these IDs. Returns the number that were present as [`Reply::Integer`].
    RemoveIds { ids: Vec<Bytes> },
    /// Writes the elements number `first`, `first + 1`, ... of an imported list, and returns `Reply::Bool(true)`. An
    /// element's ID depends only on its number, so these writes may be repeated and reordered.
    Import { first: u64, values: Vec<Bytes> },
    /// Like `Remove`, but fails with `CollectionTooLarge` instead of searching a long list.
    QuickRemove { count: i64, value: Bytes },
    /// Like `RemoveIds`, for those of the elements that still have this value.
    RemoveEqual { ids: Vec<Bytes>, value: Bytes },
}

impl ListOp {
    /// Returns the read of the outermost element with its ID.
    pub(crate) fn peek(end: End) -> Self {
        Self::Page { from: end, after: None, skip: 0, limit: 1 }
    }

    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Push { .. } | Self::Set { .. } | Self::Insert { .. } | Self::Import { .. } => Access::Write,
            Self::Pop { .. }
            | Self::Remove { .. }
            | Self::Trim { .. }
            | Self::RemoveId { .. }
            | Self::QuickRemove { .. }
            | Self::RemoveEqual { .. }
            | Self::RemoveIds { .. } => Access::Remove,
            Self::Length | Self::Range { .. } | Self::Index { .. } | Self::Positions { .. } | Self::Page { .. } => {
                Access::Read
            }
        }
    }
}

/// An element of a list. Its ID never changes.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Element {
    pub id: Bytes,
    pub value: Bytes,
}

/// Returns the elements in a reply to [`ListOp::Page`] and, if more may follow, the `after` of the next page.
pub(crate) fn page_of(reply: &Reply) -> Option<(Vec<Element>, Option<Bytes>)> {
    let Reply::PairPage { pairs, next } = reply else { return None };
    let elements = pairs.iter().cloned().map(|(id, value)| Element { id, value }).collect();
    Some((elements, next.and(pairs.last()).map(|(id, _)| id.clone())))
}

/// Returns the reply to [`ListOp::Positions`].
pub(crate) fn positions_reply(indexes: impl Iterator<Item = u64>) -> Reply {
    Reply::Members(indexes.map(|index| encode(&[index])).collect())
}

/// Returns the indexes in a reply to [`ListOp::Positions`].
pub(crate) fn positions_of(reply: &Reply) -> Option<Vec<u64>> {
    let Reply::Members(indexes) = reply else { return None };
    indexes.iter().map(|index| Some(u64::from_be_bytes(index[..].try_into().ok()?))).collect()
}

/// Returns the path of the row that stores the element `id`.
pub(crate) fn path(id: &[u8]) -> Path {
    Path::new(Component::Field, Type::List.field(id))
}

/// Returns the ID of the element that is stored at `path`, or `None` for any other row.
pub(crate) fn id_at(path: &Path) -> Option<Bytes> {
    Type::List.entry(&path.member).filter(|_| path.component == Component::Field)
}

/// Returns the live elements of `object`, starting at the end `from`.
pub(crate) fn elements(object: &Object, from: End, wall_ms: u64) -> Vec<Element> {
    let element =
        |(path, row)| Some(Element { id: id_at(path)?, value: object.register_in(row, wall_ms)?.payload.clone()? });
    let mut all: Vec<Element> = object.of(Component::Field).filter_map(element).collect();
    if from == End::Right {
        all.reverse();
    }
    all
}

/// Returns the ID for the value number `number` of a push. `outermost` is the ID of the element at that end.
///
/// The place follows the operation's time where it can. The pushes on two sides of a network partition therefore merge
/// in order of time, and two attempts of one push get the same ID unless a later push has overtaken one of them.
pub(crate) fn pushed_id(end: End, outermost: Option<&[u8]>, op_id: OpId, number: u32) -> Bytes {
    let distance = (op_id.wall_ms() + 1) << SEQUENCE_BITS;
    let edge = outermost.map_or(MIDDLE, |id| digit(id, 0));
    match end {
        End::Left => tagged(&[edge.saturating_sub(1).min(MIDDLE - distance)], op_id, u32::MAX - number),
        End::Right => tagged(&[edge.saturating_add(1).max(MIDDLE + distance)], op_id, number + 1),
    }
}

/// Returns an ID between `left` and `right`, close to the one on the side `near`, or `None` if it would be too long.
pub(crate) fn id_between(left: &[u8], right: &[u8], near: End, op_id: OpId) -> Option<Bytes> {
    let (mut place, mut is_below_right) = (Vec::new(), false);
    for at in 0..ID_BYTES_MAX / 8 - 2 {
        let (low, high) = (digit(left, at), if is_below_right { u64::MAX } else { digit(right, at) });
        let step = (high.saturating_sub(low) / 2).min(STEP);
        if step > 0 {
            place.push(if near == End::Left { low + step } else { high - step });
            return Some(tagged(&place, op_id, 1));
        }
        place.push(low);
        is_below_right |= low < high;
    }
    None
}

/// Returns the ID of the element number `number` of an imported list.
pub(crate) fn imported_id(number: u64) -> Bytes {
    encode(&[MIDDLE, number, 1])
}

/// Makes a place unique. `number` is never 0, because no ID would fit between an ID and its extension by zeros.
fn tagged(place: &[u64], op_id: OpId, number: u32) -> Bytes {
    [&encode(place)[..], &xxh3_128(&op_id.0).to_be_bytes()[..12], &number.to_be_bytes()[..]].concat().into()
}

fn encode(digits: &[u64]) -> Bytes {
    digits.iter().flat_map(|digit| digit.to_be_bytes()).collect()
}

fn digit(id: &[u8], at: usize) -> u64 {
    id.get(at * 8..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op_id(wall_ms: u64) -> OpId {
        OpId::new(wall_ms, [0; 10])
    }

    #[test]
    fn a_push_from_a_slow_clock_still_goes_beyond_the_end() {
        for end in [End::Left, End::Right] {
            let first = pushed_id(end, None, op_id(9_000), 0);
            let [second, third] = [0, 1].map(|number| pushed_id(end, Some(&first), op_id(5), number));
            assert!([third, second, first, imported_id(7)].is_sorted_by(|one, two| end.precedes(one, two)));
        }
    }

    #[test]
    fn insertions_at_one_spot_keep_their_order_and_short_ids() {
        for (sides, bytes_max) in [([End::Left; 2], 48), ([End::Right; 2], 48), ([End::Left, End::Right], 2_600)] {
            let (mut left, mut right, mut newer) = (imported_id(0), imported_id(1), End::Right);
            for number in 0..10_000 {
                let id = id_between(&left, &right, newer, op_id(number)).unwrap();
                assert!(left < id && id < right && id.len() <= bytes_max, "{sides:?} {number}: {}", id.len());
                newer = sides[number as usize % 2];
                *(if newer == End::Left { &mut left } else { &mut right }) = id;
            }
        }
    }

    #[test]
    fn the_path_of_an_element_is_part_of_the_store_format() {
        let wanted = b"\xff\x00tw\xfe\x9c\xe1l\x80\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01";
        assert_eq!(&path(&imported_id(5)).member[..], wanted);
    }
}
