//! The store's size follows its live data, in tables and in blob files.

use std::fs;
use std::path::Path;

use rocksdb::properties::LIVE_SST_FILES_SIZE;
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::storage::{Extent, ReadOnlyStore, RocksOptions, RocksStore, Storage, StoreError};

/// Opens a store whose reviews the test runs.
fn open(path: &Path) -> (RocksStore, Reviewer) {
    let mut store = RocksStore::open(path, RocksOptions::default()).unwrap();
    store.reclaimer.stop();
    let reviewer = Reviewer::new(store.db.clone(), store.limits, store.reclaimer.deleted.clone());
    (store, reviewer)
}

fn key(number: u32) -> Vec<u8> {
    format!("row {number:08}").into_bytes()
}

/// Returns a value that does not compress.
fn value(number: u32, bytes: u32) -> Vec<u8> {
    let word = |at| xxh3_128(&(u64::from(number) << 32 | u64::from(at)).to_le_bytes()).to_le_bytes();
    (0..bytes / 16).map(word).collect::<Vec<_>>().concat()
}

fn fill(store: &RocksStore, space: Space, numbers: std::ops::Range<u32>, bytes: u32) {
    let mut batch = Batch::new();
    numbers.for_each(|number| batch.put(space, key(number), value(number, bytes)));
    store.commit(&batch, false).unwrap();
}

/// Returns the size of the tables and blob files in use. RocksDB deletes the others in the background.
fn used_bytes(store: &RocksStore, space: Space) -> u64 {
    space_property(&store.db, space, LIVE_SST_FILES_SIZE) + space_property(&store.db, space, BLOB_BYTES)
}

#[test]
fn every_kind_of_removal_frees_its_space_even_across_a_restart() {
    let removals: [fn(&mut Batch, Space, u32); 3] = [
        |batch, space, end| batch.delete_range(space, key(0), key(end)),
        |batch, space, end| (0..end).for_each(|number| batch.delete(space, key(number))),
        |batch, space, end| (0..end).for_each(|number| batch.put(space, key(number), "tombstone")),
    ];
    let cases = [(Space::Rows, 2_048, false), (Space::Rows, 16_384, false), (Space::Log, 2_048, true)];
    for (kind, remove) in removals.into_iter().enumerate() {
        for (space, bytes, restarts) in cases {
            let (folder, count) = (tempfile::tempdir().unwrap(), (3 << 20) / bytes);
            let (mut store, mut reviewer) = open(folder.path());
            fill(&store, space, 0..count, bytes);
            reviewer.compact(space);
            let (before, mut batch) = (used_bytes(&store, space), Batch::new());
            remove(&mut batch, space, count / 2);
            assert!(store.commit_at_once(&batch).unwrap());
            if restarts {
                drop((store, reviewer));
                (store, reviewer) = open(folder.path());
            }
            (0..2).for_each(|_| reviewer.review().unwrap());
            let after = used_bytes(&store, space);
            assert!(after < before * 6 / 10, "removal {kind} in {space}, {bytes} bytes each: {before} to {after}");
            assert_eq!(store.get(space, &key(count / 2)).unwrap().unwrap(), value(count / 2, bytes));
        }
    }
}

#[test]
fn a_queue_leaves_neither_deletion_markers_nor_old_values() {
    let folder = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let (store, mut reviewer) = open(folder.path());
        let (first, mut batch) = (round * 3_000, Batch::new());
        fill(&store, Space::Meta, first + 100..first + 3_100, 128);
        (first..first + 3_000).for_each(|number| batch.delete(Space::Meta, key(number)));
        store.commit(&batch, false).unwrap();
        reviewer.review().unwrap();
        let usage = reviewer.usage(Space::Meta).unwrap();
        assert!(usage.old_entries + usage.new_entries < 4_200 && usage.table_bytes < 128 << 10, "{usage:?}");
        assert_eq!(files::sizes(folder.path(), "log").last(), Some(&0));
    }
}

#[test]
fn blobs_are_measured_checkpointed_and_verified_but_not_compacted() {
    let folder = tempfile::tempdir().unwrap();
    let (path, copy) = (folder.path().join("store"), folder.path().join("copy"));
    let (store, mut reviewer) = open(&path);
    fill(&store, Space::Rows, 0..100, 4_096);
    store.checkpoint(&copy).unwrap();
    let checkpoint = ReadOnlyStore::open(&copy).unwrap();
    assert_eq!(checkpoint.get(Space::Rows, &key(7)).unwrap().unwrap(), value(7, 4_096));
    let range_bytes = store.range_bytes(Space::Rows, &[(key(0), key(100))]).unwrap()[0];
    for bytes in [files::sizes(&path, "blob")[0], checkpoint.size_bytes(), range_bytes] {
        assert!((400_000..450_000).contains(&bytes), "{bytes}");
    }

    let mut paths = fs::read_dir(&path).unwrap().map(|file| file.unwrap().path());
    let blob = paths.find(|path| path.extension().is_some_and(|extension| extension == "blob")).unwrap();
    let mut bytes = fs::read(&blob).unwrap();
    bytes[1_000] ^= 0xff;
    fs::write(&blob, bytes).unwrap();
    fill(&store, Space::Rows, 50..51, 16);
    reviewer.compact(Space::Rows);
    assert_eq!(reviewer.usage(Space::Rows).unwrap().new_entries, 0, "the compaction has not read the damaged value");
    assert!(matches!(store.get(Space::Rows, &key(0)), Err(StoreError::Corrupt { .. })));
    let scanned = store.scan_once(Space::Rows, &key(0), &key(100), &mut |_, _| true);
    assert!(matches!(scanned, Err(StoreError::Corrupt { .. })));

    drop((store, reviewer));
    drop(open(&path));
    fs::remove_file(blob).unwrap();
    assert!(matches!(RocksStore::open(&path, RocksOptions::default()), Err(StoreError::Corrupt { .. })));
}

#[test]
fn a_prefetch_fills_the_cache_and_a_single_pass_does_not() {
    for bytes in [1_024, 8_192] {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = open(folder.path());
        fill(&store, Space::Rows, 0..100, bytes);
        let extents = [Extent::row(key(7)), Extent::range(Space::Rows, key(50), key(100), 20)];
        assert!(extents.iter().all(|extent| store.is_cached(extent)), "the rows are in the write buffer");
        store.flush().unwrap();
        store.scan_once(Space::Rows, &key(0), &key(100), &mut |_, _| true).unwrap();
        for extent in &extents {
            assert!(!store.is_cached(extent), "{bytes} bytes, {extent:?}");
            store.prefetch(extent);
            assert!(store.is_cached(extent), "{bytes} bytes, {extent:?}");
        }
        assert!(!store.is_cached(&Extent::row(key(99))));
        let last = Extent { reverse: true, ..extents[1].clone() };
        assert!(!store.is_cached(&last), "{bytes} bytes");
        store.prefetch(&last);
        assert!(store.is_cached(&last), "{bytes} bytes");
    }
}
