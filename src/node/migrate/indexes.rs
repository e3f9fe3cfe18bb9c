//! Converts the indexes of lists, sorted sets and streams, and builds those that an earlier release could not.
//!
//! Below cluster version 9, each element of a list had links to its neighbours, and each sorted set had a descending copy of its
//! index. Later versions left both in place, so any earlier format can have them. The first indexes of streams had copies of the rows
//! of groups and consumers, which no write keeps up to date.

use bytes::Bytes;
use serde::Deserialize;

use crate::data::object::Object;
use crate::data::path::{Component, parse_row_key, row_prefix, split_row_key};
use crate::data::types::Type;
use crate::node::replica::ordered::list_index::ENTRY_FORM;
use crate::node::replica::ordered::score_index::{LIST_ENTRIES, STREAM, TAG, implied_by};
use crate::node::replica::{Overlay, corrupt, decode, try_scan, upper_bound};
use crate::storage::{Batch, Space, Storage, StoreError};

/// The key under which earlier releases recorded how far they had completed the indexes.
pub(super) const EARLIER_MARK: &[u8] = b"Indexed";
/// The section of a key's index that held the descending copy.
const DESCENDING: u8 = 1;
/// The types that have an index, and the cluster versions that introduced them.
const INDEXED: [(Type, u16); 4] = [(Type::SortedSet, 6), (Type::HyperLogLog, 6), (Type::List, 7), (Type::Stream, 9)];

#[derive(Deserialize)]
struct Link {
    _neighbours: [Option<Bytes>; 2],
    hash: u64,
}

/// Deletes a descending entry, or takes the links out of a list's entry. Returns the row-key prefix of the entry's key if that
/// key's whole index must be rebuilt.
pub(super) fn convert_entry<'a>(
    key: &'a [u8],
    value: &[u8],
    batch: &mut Batch,
) -> Result<Option<&'a [u8]>, StoreError> {
    let prefix = row_prefix(&key[1..]).ok_or_else(|| corrupt("an index key"))?;
    match (&key[1 + prefix.len()..], value) {
        ([DESCENDING, ..], _) => batch.delete(Space::Meta, key.to_vec()),
        ([LIST_ENTRIES, ..], [form, ..]) if *form != ENTRY_FORM => {
            let Link { hash, .. } = decode(value, "a list's link")?;
            batch.put(Space::Meta, key.to_vec(), [&[ENTRY_FORM][..], &hash.to_be_bytes()].concat());
        }
        ([STREAM, b't', b'g' | b'c', ..], [ENTRY_FORM, hash_and_row @ ..]) if hash_and_row != [0; 8] => {
            return Ok(Some(prefix));
        }
        _ => {}
    }
    Ok(None)
}

/// Returns the indexed types that the cluster `version` lacks.
///
/// A replica takes the rows of such a type for hash fields. For example, a member with version 0.2.0 receives a stream when it
/// returns to a majority that has lost its disks and has served under a provisional record. Without an index, that stream would
/// read as empty.
pub(super) fn types_after(version: u16) -> Vec<Type> {
    INDEXED.iter().filter(|(_, since)| version < *since).map(|(of, _)| *of).collect()
}

/// Returns the prefix of the row key `at`, if its row belongs to one of the `types`.
pub(super) fn prefix_if_of<'a>(types: &[Type], at: &'a [u8]) -> Option<&'a [u8]> {
    let (prefix, component, member) = split_row_key(at)?;
    let field = match component {
        Component::Field => member,
        Component::FieldCounter | Component::FieldRetry => member.get(4..)?,
        _ => return None,
    };
    types.contains(&Type::of_field(field)).then_some(prefix)
}

/// Replaces the index of one key, whose rows it holds in memory meanwhile. Returns the first prefix after that key's `prefix`.
pub(super) fn rebuild(store: &dyn Storage, prefix: &[u8], batch: &mut Batch) -> Result<Vec<u8>, StoreError> {
    let (mut object, end) = (Object::default(), upper_bound(prefix));
    try_scan(&Overlay::new(store), Space::Rows, prefix, &end, |at, value| {
        let (.., path) = parse_row_key(at).ok_or_else(|| corrupt("a row key"))?;
        object.rows.insert(path, decode(value, "a row")?);
        Ok(true)
    })?;
    let start = [&[TAG], prefix].concat();
    store.scan(Space::Meta, &start, &upper_bound(&start), &mut |at, _| {
        batch.delete(Space::Meta, at.to_vec());
        true
    })?;
    for (at, value) in implied_by(prefix, &object) {
        batch.put(Space::Meta, at, value);
    }
    Ok(end)
}
