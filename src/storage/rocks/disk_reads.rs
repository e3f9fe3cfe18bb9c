//! Counts the reads that RocksDB makes from its files on the calling thread.

use rocksdb::{PerfContext, PerfMetric};

/// Runs `call`, and returns the number of blocks and blobs that it read from files instead of the cache.
///
/// This resets the thread's counters, so it must not run inside another call to the store.
pub(crate) fn count_disk_reads(call: &mut dyn FnMut()) -> u64 {
    let mut counters = PerfContext::default();
    counters.reset();
    call();
    // The binding has no metric for blobs, but the report lists every counter.
    let report = counters.report(true);
    let blobs = report.split(',').find_map(|part| part.trim().strip_prefix("blob_read_count = ")?.parse::<u64>().ok());
    counters.metric(PerfMetric::BlockReadCount) + blobs.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Batch, Extent, RocksOptions, RocksStore, Space, Storage};

    #[test]
    fn only_reads_that_miss_the_cache_are_counted() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let mut batch = Batch::new();
        batch.put(Space::Rows, &b"row of a blob"[..], vec![7; 64 << 10]);
        batch.put(Space::Rows, &b"row of a block"[..], vec![7; 8]);
        store.commit(&batch, false).unwrap();
        let get = |key: &[u8]| count_disk_reads(&mut || assert!(store.get(Space::Rows, key).unwrap().is_some()));
        assert_eq!(get(b"row of a block"), 0, "the row is in a write buffer");
        store.flush().unwrap();
        drop(store);

        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let get = |key: &[u8]| count_disk_reads(&mut || assert!(store.get(Space::Rows, key).unwrap().is_some()));
        let extent = Extent::row(b"row of a block".to_vec());
        assert_eq!(count_disk_reads(&mut || assert!(!store.is_cached(&extent))), 0);
        assert!(count_disk_reads(&mut || store.prefetch(&extent)) > 0);
        assert_eq!(get(b"row of a block"), 0);
        assert!(get(b"row of a blob") > 0, "both rows share a block, so this read is the blob's");
        assert_eq!(get(b"row of a blob"), 0);
    }

    #[test]
    fn a_lookup_in_a_scanned_block_reads_no_filter_from_the_disk() {
        let (folder, key) = (tempfile::tempdir().unwrap(), |number: u32| number.to_be_bytes().to_vec());
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let mut batch = Batch::new();
        (0..50_000).for_each(|number| batch.put(Space::Meta, key(2 * number), vec![7; 8]));
        store.commit(&batch, false).unwrap();
        // The filters of level 0 are pinned.
        store.db.compact_range_cf(store.family(Space::Meta), None::<&[u8]>, None::<&[u8]>);
        drop(store);

        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        for (number, value) in [(20_000, Some(vec![7; 8].into())), (80_001, None)] {
            store.scan(Space::Meta, &key(number - 2), &key(number + 2), &mut |_, _| true).unwrap();
            assert!(store.is_cached(&Extent::entry(Space::Meta, key(number))));
            assert_eq!(count_disk_reads(&mut || assert_eq!(store.get(Space::Meta, &key(number)).unwrap(), value)), 0);
        }
    }

    /// A store opens only 16 of its tables at the start, and a newer table's block or blob may be missing beside an older one's.
    #[test]
    fn a_lookup_returns_the_latest_value_whatever_the_cache_holds() {
        let (folder, key) = (tempfile::tempdir().unwrap(), |number: u8| vec![number; 20]);
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let write = |store: &RocksStore, number: u8, value: Option<Vec<u8>>| {
            let mut batch = Batch::new();
            match value {
                Some(value) => batch.put(Space::Rows, key(number), value),
                None => batch.delete(Space::Rows, key(number)),
            }
            store.commit(&batch, false).unwrap();
            store.flush().unwrap();
        };
        (0..40).for_each(|number| write(&store, number, Some(vec![number; 8])));
        drop(store);

        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        // A compaction would merge the newer tables into older ones before the lookups.
        store.db.set_options_cf(store.family(Space::Rows), &[("disable_auto_compactions", "true")]).unwrap();
        for number in 0..40 {
            assert_eq!(store.get(Space::Rows, &key(number)).unwrap().as_deref(), Some(&[number; 8][..]));
        }
        for (number, value) in [(1, Some(vec![7; 8])), (2, Some(vec![7; 64 << 10])), (3, None)] {
            write(&store, number, value.clone());
            assert!(!store.is_cached(&Extent::row(key(number))));
            assert_eq!(store.get(Space::Rows, &key(number)).unwrap().as_deref(), value.as_deref());
        }
    }
}
