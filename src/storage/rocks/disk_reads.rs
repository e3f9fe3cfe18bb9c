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
}
