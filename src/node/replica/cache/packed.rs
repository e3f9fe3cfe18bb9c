//! A compact encoding of one object's rows, used in the object cache and for read digests.
//!
//! Rows are concatenated in path order, each in its on-disk encoding:
//!
//! ```text
//! | component u8 | member length u32 | row length u32 | member | row | next row ...
//! ```
//!
//! The row encoding is canonical, so equal rows have equal bytes. Two replicas can compare an object by a hash of this
//! form, and a cached object is hashed without being decoded.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_128;

use crate::data::path::{Component, Path};
use crate::data::row::Row;
use crate::wire::codec;

const HEAD_BYTES: usize = 1 + 4 + 4;

/// The rows of one object in a single buffer. Only this module builds the buffer, so it is always well formed. Clones share it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Packed(Bytes);

/// One row within a [`Packed`] buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece<'a> {
    pub component: Component,
    pub member: &'a [u8],
    /// The row in its on-disk encoding.
    pub row: &'a [u8],
}

impl Piece<'_> {
    /// Returns a sort key that orders packed rows like their paths.
    fn order(&self) -> (Component, &[u8]) {
        (self.component, self.member)
    }
}

impl Packed {
    /// Packs `pieces`, which must be sorted by path.
    pub fn new<'a>(pieces: impl Iterator<Item = Piece<'a>> + Clone) -> Self {
        let bytes = pieces.clone().map(|piece| bytes(piece.member, piece.row)).sum();
        let mut packed = Vec::with_capacity(bytes);
        pieces.for_each(|piece| push(&mut packed, piece));
        Self(packed.into())
    }

    /// Returns the size of the buffer in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn rows(&self) -> usize {
        self.pieces().count()
    }

    pub fn pieces(&self) -> Pieces<'_> {
        Pieces(&self.0)
    }

    /// Returns `part`, which must lie within one of the pieces, without copying it. The result keeps all rows in memory.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.0.slice_ref(part)
    }

    /// Returns the row at this path.
    pub(in crate::node::replica) fn get(&self, component: Component, member: &[u8]) -> Option<&[u8]> {
        self.pieces().find(|piece| piece.order() == (component, member)).map(|piece| piece.row)
    }

    /// Returns a copy in which the row at this path is set to `row`, or removed if that is `None`.
    pub fn with(&self, component: Component, member: &[u8], row: Option<&[u8]>) -> Self {
        let at = (component, member);
        let (mut start, mut end) = (0, 0);
        for piece in self.pieces() {
            let next = end + bytes(piece.member, piece.row);
            match piece.order().cmp(&at) {
                Ordering::Less => (start, end) = (next, next),
                Ordering::Equal => end = next,
                Ordering::Greater => break,
            }
        }
        let mut packed = Vec::with_capacity(self.0.len() - (end - start) + row.map_or(0, |row| bytes(member, row)));
        packed.extend_from_slice(&self.0[..start]);
        if let Some(row) = row {
            push(&mut packed, Piece { component, member, row });
        }
        packed.extend_from_slice(&self.0[end..]);
        Self(packed.into())
    }

    /// Replaces a row in place. Returns false and changes nothing unless a row of the same length exists at this path.
    pub fn overwrite(&mut self, component: Component, member: &[u8], row: &[u8]) -> bool {
        let mut end = 0;
        let held = self.pieces().find(|piece| {
            end += bytes(piece.member, piece.row);
            piece.order() == (component, member)
        });
        if held.is_none_or(|piece| piece.row.len() != row.len()) {
            return false;
        }
        // This copies the buffer only if a clone or a reply still uses it.
        let mut buffer = BytesMut::from(std::mem::take(&mut self.0));
        buffer[end - row.len()..end].copy_from_slice(row);
        self.0 = buffer.freeze();
        true
    }

    /// Returns true if the buffer is empty or holds only a register row (a string value or its tombstone).
    pub fn is_plain(&self) -> bool {
        let mut pieces = self.pieces();
        pieces.next().is_none_or(|piece| piece.component == Component::Register && pieces.next().is_none())
    }

    /// Returns the same hash as [`digest`] does for the decoded rows.
    pub fn digest(&self) -> u128 {
        xxh3_128(&self.0)
    }
}

/// Collects rows in any order for a [`Packed`] buffer.
#[derive(Default)]
pub(in crate::node::replica) struct Builder(Vec<u8>);

impl Builder {
    pub fn push(&mut self, piece: Piece) {
        self.0.reserve(bytes(piece.member, piece.row));
        push(&mut self.0, piece);
    }

    pub fn finish(self) -> Packed {
        if Pieces(&self.0).is_sorted_by(|one, two| one.order() < two.order()) {
            return Packed(self.0.into_boxed_slice().into());
        }
        let mut pieces: Vec<Piece> = Pieces(&self.0).collect();
        pieces.sort_unstable_by(|one, two| one.order().cmp(&two.order()));
        Packed::new(pieces.iter().copied())
    }
}

#[derive(Clone)]
pub struct Pieces<'a>(&'a [u8]);

impl<'a> Iterator for Pieces<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        let (head, rest) = self.0.split_first_chunk::<HEAD_BYTES>()?;
        let [component, member @ .., _, _, _, _] = *head;
        let [.., r0, r1, r2, r3] = *head;
        let component = Component::from_byte(component)?;
        let (member, rest) = rest.split_at_checked(u32::from_be_bytes(member) as usize)?;
        let (row, rest) = rest.split_at_checked(u32::from_be_bytes([r0, r1, r2, r3]) as usize)?;
        self.0 = rest;
        Some(Piece { component, member, row })
    }
}

/// Returns the packed size of one row in bytes.
pub fn bytes(member: &[u8], row: &[u8]) -> usize {
    HEAD_BYTES + member.len() + row.len()
}

fn push(packed: &mut Vec<u8>, Piece { component, member, row }: Piece) {
    packed.push(component as u8);
    packed.extend_from_slice(&(member.len() as u32).to_be_bytes());
    packed.extend_from_slice(&(row.len() as u32).to_be_bytes());
    packed.extend_from_slice(member);
    packed.extend_from_slice(row);
}

/// Hashes an object's rows, so that two replicas can check that they agree without sending the rows.
pub fn digest(rows: &BTreeMap<Path, Row>) -> u128 {
    let mut packed = Vec::new();
    for (path, row) in rows {
        push(&mut packed, Piece { component: path.component, member: &path.member, row: &codec::encode(row) });
    }
    xxh3_128(&packed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn packed_rows_behave_like_a_map(
            changes in proptest::collection::vec((1..=10_u8, "[ab]{0,2}", proptest::option::of("[xy]{0,3}")), 0..30),
        ) {
            let mut packed = Packed::default();
            let mut model = BTreeMap::new();
            for (component, member, row) in &changes {
                let component = Component::from_byte(*component).expect("a valid component");
                let row = row.as_ref();
                let before = packed.clone();
                let overwritten = row.is_some_and(|row| packed.overwrite(component, member.as_bytes(), row.as_bytes()));
                let made = before.with(component, member.as_bytes(), row.map(|row| row.as_bytes()));
                prop_assert_eq!(&packed, if overwritten { &made } else { &before });
                packed = made;
                match row {
                    Some(row) => model.insert((component, member.as_bytes()), row.as_bytes()),
                    None => model.remove(&(component, member.as_bytes())),
                };
                let wanted = model.iter().map(|(&(component, member), &row)| Piece { component, member, row });
                prop_assert!(packed.pieces().eq(wanted.clone()));
                prop_assert_eq!(&packed, &Packed::new(wanted));
                prop_assert_eq!(packed.rows(), model.len());
            }
        }
    }
}
