//! Indexes the rows that an earlier release has stored without knowing their data type.
//!
//! A replica takes such rows for hash fields. For example, a member with version 0.2.0 receives a stream when it returns to a
//! majority that has lost its disks and has served under a provisional record. Without this step, that stream would read as empty
//! after the member's upgrade.
//!
//! ```text
//! Meta  'Indexed'  ->  the data directory's start count u64 | the first row key that has not been examined
//! ```
//! Earlier releases count their starts, which invalidates the mark.

use super::legacy;
use super::score_index::{TAG, implied_by};
use crate::data::object::Object;
use crate::data::path::{Component, split_row_key};
use crate::data::types::Type;
use crate::node::replica::keys::upper_bound;
use crate::node::replica::{Overlay, decode_row, try_scan};
use crate::ring::capability::Capability;
use crate::storage::{Batch, Space, Storage, StoreError};

const KEY: &[u8] = b"Indexed";
/// Follows every row key.
const END: &[u8] = &[u8::MAX; 16];
/// The mark is stored after this many rows, so that a start which a service manager interrupts keeps its progress.
const STEP_ROWS: usize = 100_000;

/// The types that have an index, and the capabilities that introduced them.
const INDEXED: [(Type, Capability); 4] = [
    (Type::SortedSet, Capability::SortedSets),
    (Type::HyperLogLog, Capability::SortedSets),
    (Type::List, Capability::Lists),
    (Type::Stream, Capability::Streams),
];

/// Rebuilds the index of every key whose type is newer than `cluster_version`, and returns the number of those keys.
///
/// Call it before the lanes start. It reads all rows, unless the data directory's previous start has called it too.
pub(crate) fn index_newer_types(store: &dyn Storage, cluster_version: u16, starts: u64) -> Result<u64, StoreError> {
    let newer = Vec::from_iter(INDEXED.iter().filter(|(_, needed)| !needed.is_in(cluster_version)).map(|it| it.0));
    if newer.is_empty() {
        return Ok(0);
    }
    let (mark, previous) = (store.get(Space::Meta, KEY)?.unwrap_or_default(), starts.wrapping_sub(1).to_be_bytes());
    let (mut from, mut keys) = (mark.strip_prefix(&previous).unwrap_or_default().to_vec(), 0);
    loop {
        let mut batch = Batch::new();
        batch.put(Space::Meta, KEY, [&starts.to_be_bytes(), &from[..]].concat());
        store.commit(&batch, false)?;
        if from == END {
            return Ok(keys);
        }
        from = scan_step(store, &newer, &from)?;
        if let Some(prefix) = prefix_if_of(&newer, &from) {
            rebuild_index(store, prefix)?;
            (from, keys) = (upper_bound(prefix), keys + 1);
        }
    }
}

/// Returns the key of the first row of one of the `types` at or after `from`, or else the key at which the step ends.
fn scan_step(store: &dyn Storage, types: &[Type], from: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (mut stop, mut rows) = (None, 0);
    store.scan_once(Space::Rows, from, END, &mut |at, _| {
        rows += 1;
        stop = (rows > STEP_ROWS || prefix_if_of(types, at).is_some()).then(|| at.to_vec());
        stop.is_none()
    })?;
    Ok(stop.unwrap_or_else(|| END.to_vec()))
}

/// Returns the prefix of the row key `at`, if its row belongs to one of the `types`.
fn prefix_if_of<'a>(types: &[Type], at: &'a [u8]) -> Option<&'a [u8]> {
    let (prefix, component, member) = split_row_key(at)?;
    let field = match component {
        Component::Field => member,
        Component::FieldCounter | Component::FieldRetry => member.get(4..)?,
        _ => return None,
    };
    types.contains(&Type::of_field(field)).then_some(prefix)
}

/// Replaces the index entries of one key, whose rows it holds in memory meanwhile.
fn rebuild_index(store: &dyn Storage, prefix: &[u8]) -> Result<(), StoreError> {
    let mut object = Object::default();
    try_scan(&Overlay::new(store), Space::Rows, prefix, &upper_bound(prefix), |at, value| {
        object.rows.extend([decode_row(at, value)?]);
        Ok(true)
    })?;
    let (mut batch, start) = (Batch::new(), [&[TAG], prefix].concat());
    store.scan(Space::Meta, &start, &upper_bound(&start), &mut |at, _| {
        batch.delete(Space::Meta, at.to_vec());
        true
    })?;
    for (at, value) in legacy::earlier_forms(prefix, implied_by(prefix, &object)) {
        batch.put(Space::Meta, at, value);
    }
    store.commit(&batch, false)
}

#[cfg(test)]
mod tests {
    use super::super::score_index::has_entries;
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Dot, Incarnation, Namespace, Partition};
    use crate::data::op::Key;
    use crate::data::path::{Path, key_prefix, row_key};
    use crate::data::row::{Generation, Put, Row};
    use crate::data::section::Section;
    use crate::data::sorted;
    use crate::storage::MemoryStore;
    use crate::wire::codec;

    /// Stores one row without its index, and returns the start of the key's index entries.
    fn store_row(store: &MemoryStore, name: &'static str, path: &Path) -> Vec<u8> {
        let prefix = key_prefix(Partition(0), &Key { namespace: Namespace(0), bytes: name.into() });
        let incarnation = Incarnation(1);
        let stamp = Stamp { hlc: Hlc(1), incarnation };
        let put = Put::Field { stamp, life: Generation(0), payload: sorted::encode_score(2.0) };
        let mut batch = Batch::new();
        batch.put(
            Space::Rows,
            row_key(&prefix, path),
            codec::encode(&Row::born(put, Dot { incarnation, counter: 1 }, &[])),
        );
        store.commit(&batch, true).unwrap();
        [&[TAG], &prefix[..]].concat()
    }

    #[test]
    fn each_version_indexes_the_types_that_it_lacks() {
        let id = bytes::Bytes::from_static(&[1; 16]);
        for (version, lacking) in [(5, 3), (6, 2), (7, 1), (8, 1), (9, 0)] {
            let store = MemoryStore::new();
            let indexes = [
                store_row(&store, "stream", &Section::ENTRIES.path(&id)),
                store_row(&store, "list", &Section::LIST.path(&id)),
                store_row(&store, "scores", &Path::new(Component::Field, sorted::field(b"m"))),
                store_row(&store, "hash", &Path::new(Component::Field, "f")),
            ];
            assert_eq!(index_newer_types(&store, version, 2).unwrap(), lacking);
            for (index, at) in indexes.iter().zip(0..) {
                assert_eq!(has_entries(&Overlay::new(&store), index).unwrap(), at < lacking, "version {version}");
            }
        }
    }

    #[test]
    fn the_rows_are_read_again_only_after_a_start_of_an_earlier_release() {
        let store = MemoryStore::new();
        store_row(&store, "scores", &Path::new(Component::Field, sorted::field(b"m")));
        assert_eq!([2, 3, 4, 6, 7].map(|starts| index_newer_types(&store, 5, starts).unwrap()), [1, 0, 0, 1, 0]);
    }
}
