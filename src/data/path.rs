//! The on-disk key of a row.
//!
//! ```text
//! partition u16 | key hash u64 | namespace u16 | key length u16 | key | component u8 | [name hash u64] | member
//! ```
//!
//! All integers are big-endian, so byte order equals numeric order. A partition, a range of key hashes and a single key
//! are each one range scan.
//!
//! Only the rows of set members and hash fields have the name hash, a hash of the member or field name. Ordering by
//! that hash lets one range scan read a page of a large collection, and lets a number serve as the page's cursor.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::id::{Incarnation, Namespace, OpId, Partition, hash64};
use super::op::Key;
use super::row::Generation;

/// The kinds of row that a key can have, in on-disk order: the rows of a string are adjacent and precede the
/// collections, which can be large. Each variant documents the contents of [`Path::member`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum Component {
    /// The row of the string's last-writer-wins value. [`Path::member`] is empty.
    Register = 1,
    /// The expiry of one TTL generation (a part of the key's history that expires together), if it was set after the
    /// generation began. [`Path::member`] is the generation.
    Deadline = 2,
    /// One writer's sum of its own increments to the string. [`Path::member`] is the TTL generation (the key's expiry
    /// period), then the writer's incarnation.
    Counter = 3,
    /// An increment to the string that may be a retry. [`Path::member`] is the TTL generation (the key's expiry
    /// period), then the operation ID.
    Retry = 4,
    /// The row of the key's boolean flag. [`Path::member`] is empty.
    Flag = 5,
    /// One value of a multi-value register. [`Path::member`] is the value's dot.
    Sibling = 6,
    /// A hash field's last-writer-wins value. [`Path::member`] is the field name.
    Field = 7,
    /// One writer's sum of its own increments to a hash field. [`Path::member`] is the field's length as a `u32`, the
    /// field, the TTL generation (the key's expiry period) and the writer's incarnation.
    FieldCounter = 8,
    /// An increment to a hash field that may be a retry. [`Path::member`] is the field's length as a `u32`, the field,
    /// the TTL generation (the key's expiry period) and the operation ID.
    FieldRetry = 9,
    /// A set member. [`Path::member`] is the member itself.
    Member = 10,
}

impl Component {
    /// Returns true if rows of this component hold increments, of a string or of a hash field.
    pub fn counts(self) -> bool {
        matches!(self, Component::Counter | Component::Retry | Component::FieldCounter | Component::FieldRetry)
    }

    /// Every component, in on-disk order.
    pub const ALL: [Component; 10] = [
        Component::Register,
        Component::Deadline,
        Component::Counter,
        Component::Retry,
        Component::Flag,
        Component::Sibling,
        Component::Field,
        Component::FieldCounter,
        Component::FieldRetry,
        Component::Member,
    ];

    /// Returns the component with this on-disk number, if there is one.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte).wrapping_sub(1)).copied()
    }
}

/// The address of a row within its key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Path {
    /// The kind of row.
    pub component: Component,
    /// Distinguishes the rows of one kind within a key: for example, the set member or the field name. See
    /// [`Component`] for its layout.
    pub member: Bytes,
}

impl Path {
    /// Creates a path from its parts.
    pub fn new(component: Component, member: impl Into<Bytes>) -> Self {
        Self { component, member: member.into() }
    }

    /// Returns the path of the row that holds the expiry of a TTL generation: a part of the key's history whose
    /// entries expire together.
    pub fn deadline(generation: Generation) -> Self {
        Self::new(Component::Deadline, generation.0.to_be_bytes().to_vec())
    }

    /// Returns the path of the sum of the increments that the writer `incarnation` made in a TTL generation (an
    /// expiry period of the key). `field` selects a hash field, or the key's string if it is `None`.
    pub fn tally(field: Option<&[u8]>, generation: Generation, incarnation: Incarnation) -> Self {
        Self::counted(field, generation, &incarnation.0.to_be_bytes(), Component::Counter, Component::FieldCounter)
    }

    /// Returns the path of a retried increment in a TTL generation (an expiry period of the key). `field` selects
    /// a hash field, or the key's string if it is `None`.
    pub fn retry(field: Option<&[u8]>, generation: Generation, op_id: OpId) -> Self {
        Self::counted(field, generation, &op_id.0, Component::Retry, Component::FieldRetry)
    }

    /// Returns the operation ID if this is the path of a retried increment.
    pub fn op_id(&self) -> Option<OpId> {
        if !matches!(self.component, Component::Retry | Component::FieldRetry) {
            return None;
        }
        let (_, tail) = self.member.split_at_checked(self.member.len().checked_sub(16)?)?;
        Some(OpId(tail.try_into().ok()?))
    }

    fn counted(
        field: Option<&[u8]>,
        generation: Generation,
        tail: &[u8],
        plain: Component,
        in_field: Component,
    ) -> Self {
        let mut member = Vec::with_capacity(32 + field.map_or(0, <[u8]>::len));
        if let Some(field) = field {
            member.extend_from_slice(&field_prefix(field));
        }
        member.extend_from_slice(&generation.0.to_be_bytes());
        member.extend_from_slice(tail);
        Self::new(if field.is_some() { in_field } else { plain }, member)
    }

    /// Returns the TTL generation (the part of the key's history that shares one expiry) that the path names. Only the
    /// paths of expiry rows and of rows with increments name one.
    pub fn generation(&self) -> Option<Generation> {
        let rest = match self.component {
            Component::Deadline | Component::Counter | Component::Retry => &self.member[..],
            Component::FieldCounter | Component::FieldRetry => {
                let length = u32::from_be_bytes(self.member.get(..4)?.try_into().ok()?) as usize;
                self.member.get(4 + length..)?
            }
            _ => return None,
        };
        Some(Generation(u64::from_be_bytes(rest.get(..8)?.try_into().ok()?)))
    }

    /// Returns the hash of the set member or hash field, which orders collection rows on disk. `None` for other rows.
    pub fn name_hash(&self) -> Option<u64> {
        match self.component {
            Component::Member => Some(place_order(&self.member)),
            _ => self.field().map(|field| place_order(&field)),
        }
    }

    /// Returns a sort key that matches the order of rows on disk.
    pub fn order(&self) -> (Component, Option<u64>, &Bytes) {
        (self.component, self.name_hash(), &self.member)
    }

    /// Returns the row's cursor position in a scan of its set or hash, or `None` if the row belongs to neither.
    /// Positions are below 2^53, so that clients that store numbers as doubles keep them exact.
    pub fn place(&self) -> Option<u64> {
        self.name_hash().map(|hash| hash >> PLACE_SHIFT)
    }

    /// Returns the hash field that a `Field`, `FieldCounter` or `FieldRetry` row belongs to.
    pub fn field(&self) -> Option<Bytes> {
        match self.component {
            Component::Field => Some(self.member.clone()),
            Component::FieldCounter | Component::FieldRetry => {
                let length = u32::from_be_bytes(self.member.get(..4)?.try_into().ok()?) as usize;
                (self.member.len() >= 4 + length).then(|| self.member.slice(4..4 + length))
            }
            _ => None,
        }
    }
}

/// Returns the hash (XXH3) of a member or field name, which determines the order in which scans return it.
pub fn place_order(name: &[u8]) -> u64 {
    xxh3_64(name)
}

/// The number of low bits that are dropped from the hash of a set member or field name to give its scan cursor
/// position.
const PLACE_SHIFT: u32 = 11;
/// The number of distinct cursor positions in a scan of a set or hash.
pub const PLACES: u64 = 1 << (64 - PLACE_SHIFT);

/// Returns the smallest name hash (of a set member or hash field) at the scan cursor position `place`, in its
/// big-endian on-disk form. Returns `None` if `place` is out of range.
pub fn place_start(place: u64) -> Option<[u8; 8]> {
    (place < PLACES).then(|| (place << PLACE_SHIFT).to_be_bytes())
}

/// Returns the prefix of [`Path::member`] that all counter rows of a hash field share.
pub fn field_prefix(field: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(4 + field.len());
    prefix.extend_from_slice(&(field.len() as u32).to_be_bytes());
    prefix.extend_from_slice(field);
    prefix
}

/// Returns the hash that orders keys within a partition.
pub fn key_hash(key: &Key) -> u64 {
    hash64(&key.bytes) ^ u64::from(key.namespace.0).rotate_left(48)
}

/// The on-disk prefix shared by all rows of one key. Every request builds several, so short ones avoid the heap.
pub type KeyPrefix = SmallVec<[u8; 64]>;

/// Returns the on-disk prefix of all rows of `key`. Panics if the key is 64 KiB or longer.
pub fn key_prefix(partition: Partition, key: &Key) -> KeyPrefix {
    let length =
        u16::try_from(key.bytes.len()).expect("the key was checked against key_size_max, which is below 64 KiB");
    let mut inline = [0; 64];
    inline[..2].copy_from_slice(&partition.0.to_be_bytes());
    inline[2..10].copy_from_slice(&key_hash(key).to_be_bytes());
    inline[10..12].copy_from_slice(&key.namespace.0.to_be_bytes());
    inline[12..14].copy_from_slice(&length.to_be_bytes());
    let end = 14 + key.bytes.len();
    let Some(name) = inline.get_mut(14..end) else { return [&inline[..14], &key.bytes].concat().into() };
    name.copy_from_slice(&key.bytes);
    KeyPrefix::from_buf_and_len(inline, end)
}

/// Returns the on-disk key of the row at `path`, given its [`key_prefix`].
pub fn row_key(prefix: &[u8], path: &Path) -> Vec<u8> {
    // This allocates the exact size: converting a vector with spare capacity to `Bytes` costs a second allocation.
    join_row_key(prefix, path, |parts| parts.concat())
}

/// Like [`row_key`], for a lookup. A short key avoids the heap.
pub(crate) fn lookup_key(prefix: &[u8], path: &Path) -> SmallVec<[u8; 128]> {
    let mut key = SmallVec::<[u8; 128]>::new();
    join_row_key(prefix, path, |parts| parts.iter().for_each(|part| key.extend_from_slice(part)));
    key
}

/// Returns the [`lookup_key`] of [`Path::deadline`] without building that path.
pub(crate) fn expiry_key(prefix: &[u8], generation: Generation) -> SmallVec<[u8; 128]> {
    let mut key = lookup_key(prefix, &Path::new(Component::Deadline, Bytes::new()));
    key.extend_from_slice(&generation.0.to_be_bytes());
    key
}

/// Passes the parts of a [`row_key`] to `join`.
#[inline]
pub(crate) fn join_row_key<T>(prefix: &[u8], path: &Path, join: impl FnOnce(&[&[u8]]) -> T) -> T {
    let hash = path.name_hash().map(u64::to_be_bytes);
    join(&[prefix, &[path.component as u8], hash.as_slice().as_flattened(), &path.member])
}

/// Returns the [`key_prefix`] part of a row key, or `None` if `bytes` is not a row key.
pub fn row_prefix(bytes: &[u8]) -> Option<&[u8]> {
    let length = u16::from_be_bytes(bytes.get(12..14)?.try_into().ok()?) as usize;
    bytes.get(14 + length)?;
    bytes.get(..14 + length)
}

/// Splits a row key into key prefix, component and member without copying. Returns `None` if `bytes` is not a row key.
pub fn split_row_key(bytes: &[u8]) -> Option<(&[u8], Component, &[u8])> {
    let prefix = row_prefix(bytes)?;
    let (component, member) = bytes.get(prefix.len()..)?.split_first()?;
    let component = Component::from_byte(*component)?;
    let name_hash_bytes = if component >= Component::Field { 8 } else { 0 };
    Some((prefix, component, member.get(name_hash_bytes..)?))
}

/// Parses a row key into partition, key hash, key and path. Returns `None` if `bytes` is not a row key.
pub fn parse_row_key(bytes: &[u8]) -> Option<(Partition, u64, Key, Path)> {
    let partition = Partition(u16::from_be_bytes(bytes.get(..2)?.try_into().ok()?));
    let hash = u64::from_be_bytes(bytes.get(2..10)?.try_into().ok()?);
    let namespace = Namespace(u16::from_be_bytes(bytes.get(10..12)?.try_into().ok()?));
    let length = u16::from_be_bytes(bytes.get(12..14)?.try_into().ok()?) as usize;
    let key = Bytes::copy_from_slice(bytes.get(14..14 + length)?);
    let component = Component::from_byte(*bytes.get(14 + length)?)?;
    let mut member = bytes.get(15 + length..)?;
    let mut name_hash = None;
    if component >= Component::Field {
        let (hashed, rest) = member.split_first_chunk::<8>()?;
        (name_hash, member) = (Some(u64::from_be_bytes(*hashed)), rest);
    }
    let path = Path { component, member: Bytes::copy_from_slice(member) };
    // A row with the wrong name hash could never be found by a lookup, so treat its key as invalid.
    (path.name_hash() == name_hash).then_some((partition, hash, Key { namespace, bytes: key }, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_keys_round_trip() {
        let key = Key::new("key");
        let prefix = key_prefix(Partition(7), &key);
        for path in [
            Path::new(Component::Register, ""),
            Path::tally(Some(b"field"), Generation(3), Incarnation(9)),
            Path::new(Component::Member, "a member"),
            Path::new(Component::Member, ""),
            Path::new(Component::Field, "a field"),
            Path::retry(Some(b"field"), Generation(3), OpId([7; 16])),
        ] {
            let (partition, hash, parsed, at) = parse_row_key(&row_key(&prefix, &path)).expect("a row key");
            assert_eq!((partition, hash, &parsed, &at), (Partition(7), key_hash(&key), &key, &path));
            assert_eq!(row_prefix(&row_key(&prefix, &path)), Some(&prefix[..]));
        }
        let tally = Path::tally(Some(b"field"), Generation(3), Incarnation(9));
        assert_eq!(tally.generation(), Some(Generation(3)));
        assert_eq!(tally.field().as_deref(), Some(&b"field"[..]));
        let beside = Path::new(Component::Member, "a member");
        let mut displaced = row_key(&prefix, &beside);
        *displaced.last_mut().expect("not empty") = b'!';
        assert_eq!(parse_row_key(&displaced), None, "the name hash does not match the member");
        assert_eq!(tally.place(), Path::new(Component::Field, "field").place());
        let start = [&row_key(&prefix, &beside)[..18], &place_start(beside.place().expect("a place")).expect("is one")]
            .concat();
        assert!(start <= row_key(&prefix, &beside) && place_start(PLACES).is_none());
        for cut in 0..15 {
            assert_eq!(parse_row_key(&row_key(&prefix, &Path::new(Component::Flag, ""))[..cut]), None);
            assert_eq!(row_prefix(&row_key(&prefix, &Path::new(Component::Flag, ""))[..cut]), None);
        }
    }
}
