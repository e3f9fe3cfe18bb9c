//! Converts the indexes of lists and sorted sets, and builds those that an earlier release could not.
//!
//! Below cluster version 9, each element of a list had links to its neighbours, and each sorted set had a descending copy of its
//! index. Later versions left both in place, so any earlier format can have them.

use bytes::Bytes;
use serde::Deserialize;

use crate::data::object::Object;
use crate::data::path::{Component, parse_row_key, row_prefix, split_row_key};
use crate::data::types::Type;
use crate::node::replica::ordered::list_index::ENTRY_FORM;
use crate::node::replica::ordered::score_index::{LIST_ENTRIES, TAG, implied_by};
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

/// Deletes a descending entry, or takes the links out of a list's entry. Always returns true, so that the scan goes on.
pub(super) fn convert_entry(key: &[u8], value: &[u8], batch: &mut Batch) -> Result<bool, StoreError> {
    let section = row_prefix(&key[1..]).and_then(|prefix| key.get(1 + prefix.len()));
    match *section.ok_or_else(|| corrupt("an index key"))? {
        DESCENDING => batch.delete(Space::Meta, key.to_vec()),
        LIST_ENTRIES if value.first() != Some(&ENTRY_FORM) => {
            let Link { hash, .. } = decode(value, "a list's link")?;
            batch.put(Space::Meta, key.to_vec(), [&[ENTRY_FORM][..], &hash.to_be_bytes()].concat());
        }
        _ => {}
    }
    Ok(true)
}

/// The search for a key that an earlier release has stored without knowing its data type.
///
/// A replica takes the rows of such a key for hash fields. For example, a member with version 0.2.0 receives a stream when it
/// returns to a majority that has lost its disks and has served under a provisional record. Without an index, that stream would
/// read as empty.
pub(super) struct Unindexed {
    types: Vec<Type>,
    /// The row-key prefix of the first such key.
    found: Option<Vec<u8>>,
}

impl Unindexed {
    /// Begins a search for the types that the cluster `version` lacks.
    pub(super) fn at(version: u16) -> Self {
        Self { types: INDEXED.iter().filter(|(_, since)| version < *since).map(|it| it.0).collect(), found: None }
    }

    pub(super) fn may_exist(&self) -> bool {
        !self.types.is_empty()
    }

    /// Examines the row key `at`, and returns false if it ends the search.
    pub(super) fn note(&mut self, at: &[u8]) -> bool {
        self.found = self.prefix_if_unindexed(at).map(<[u8]>::to_vec);
        self.found.is_none()
    }

    fn prefix_if_unindexed<'a>(&self, at: &'a [u8]) -> Option<&'a [u8]> {
        let (prefix, component, member) = split_row_key(at)?;
        let field = match component {
            Component::Field => member,
            Component::FieldCounter | Component::FieldRetry => member.get(4..)?,
            _ => return None,
        };
        self.types.contains(&Type::of_field(field)).then_some(prefix)
    }

    /// Replaces the index of the key that was found, whose rows it holds in memory meanwhile. Returns the row key that follows
    /// those rows, or `None` if no key was found.
    pub(super) fn index(self, store: &dyn Storage, batch: &mut Batch) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(prefix) = self.found else { return Ok(None) };
        let (mut object, end) = (Object::default(), upper_bound(&prefix));
        try_scan(&Overlay::new(store), Space::Rows, &prefix, &end, |at, value| {
            let (.., path) = parse_row_key(at).ok_or_else(|| corrupt("a row key"))?;
            object.rows.insert(path, decode(value, "a row")?);
            Ok(true)
        })?;
        let start = [&[TAG], &prefix[..]].concat();
        store.scan(Space::Meta, &start, &upper_bound(&start), &mut |at, _| {
            batch.delete(Space::Meta, at.to_vec());
            true
        })?;
        for (at, value) in implied_by(&prefix, &object) {
            batch.put(Space::Meta, at, value);
        }
        Ok(Some(end))
    }
}
