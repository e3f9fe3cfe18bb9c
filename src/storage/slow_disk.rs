//! The injected fault `slow-disk`: a wrapper that delays disk reads, commits and syncs on the calling thread.
//!
//! Only a node with `allow_faults` has this wrapper. The engine's flushes and compactions keep their speed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::bulk::{Staging, Tables};
use super::caching::Extent;
use super::contract::{Batch, SharedStorage, Space, Storage, StoreError, Visitor};
use super::engine_stats::EngineStats;

/// Runs a call to the engine, and returns the number of its reads that missed the cache.
type ReadCounter = fn(&mut dyn FnMut()) -> u64;

/// The delays of a [`SlowDisk`], which may change while the store is in use.
#[derive(Debug, Default)]
pub(crate) struct DiskControl {
    read_us: AtomicU32,
    write_us: AtomicU32,
}

impl DiskControl {
    /// Sets the delay of each read that misses the cache, and of each commit and sync.
    pub(crate) fn set(&self, read_us: u32, write_us: u32) {
        self.read_us.store(read_us, Ordering::Relaxed);
        self.write_us.store(write_us, Ordering::Relaxed);
    }
}

pub(crate) struct SlowDisk {
    storage: SharedStorage,
    control: Arc<DiskControl>,
    count_reads: ReadCounter,
    sleep: fn(Duration),
}

impl SlowDisk {
    pub(crate) fn wrap(storage: SharedStorage, control: Arc<DiskControl>) -> SharedStorage {
        #[cfg(feature = "rocks")]
        let count_reads: ReadCounter = super::rocks::disk_reads::count_disk_reads;
        #[cfg(not(feature = "rocks"))]
        let count_reads: ReadCounter = |call| {
            call();
            0
        };
        Arc::new(Self { storage, control, count_reads, sleep: std::thread::sleep })
    }

    fn read<T>(&self, call: impl FnOnce() -> T) -> T {
        if self.control.read_us.load(Ordering::Relaxed) == 0 {
            return call();
        }
        let (mut call, mut result) = (Some(call), None);
        let reads = (self.count_reads)(&mut || result = call.take().map(|call| call()));
        // Each read has its own sleep, so that the end of the fault also ends the wait of a long scan.
        (0..reads).for_each(|_| self.wait(&self.control.read_us));
        result.expect("the counter runs the call once")
    }

    fn write<T>(&self, call: impl FnOnce() -> T) -> T {
        self.wait(&self.control.write_us);
        call()
    }

    fn wait(&self, delay_us: &AtomicU32) {
        if let us @ 1.. = delay_us.load(Ordering::Relaxed) {
            (self.sleep)(Duration::from_micros(us.into()));
        }
    }
}

impl Storage for SlowDisk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read(|| self.storage.get(space, key))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.read(|| self.storage.scan(space, from, to, visit))
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.read(|| self.storage.scan_back(space, from, to, visit))
    }

    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.read(|| self.storage.scan_once(space, from, to, visit))
    }

    fn is_cached(&self, extent: &Extent) -> bool {
        self.storage.is_cached(extent)
    }

    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        self.storage.scan_cached(range, visit)
    }

    fn prefetch(&self, extent: &Extent) {
        self.read(|| self.storage.prefetch(extent));
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        if batch.is_empty() && !sync {
            return self.storage.commit(batch, sync);
        }
        self.write(|| self.storage.commit(batch, sync))
    }

    /// Declines while commits are delayed, as an engine does that is throttling writes.
    fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        if !batch.is_empty() && self.control.write_us.load(Ordering::Relaxed) > 0 {
            return Ok(false);
        }
        self.storage.commit_at_once(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.write(|| self.storage.sync())
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.write(|| self.storage.flush())
    }

    fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
        self.storage.checkpoint(to)
    }

    fn snapshot(&self) -> Option<SharedStorage> {
        let (storage, control) = (self.storage.snapshot()?, self.control.clone());
        Some(Arc::new(Self { storage, control, count_reads: self.count_reads, sleep: self.sleep }))
    }

    fn staging(&self) -> Box<dyn Staging> {
        self.storage.staging()
    }

    fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
        self.write(|| self.storage.ingest(tables))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.storage.check()
    }

    fn progress(&self) -> u64 {
        self.storage.progress()
    }

    fn size_bytes(&self) -> u64 {
        self.storage.size_bytes()
    }

    fn range_bytes(&self, space: Space, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
        self.read(|| self.storage.range_bytes(space, ranges))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.storage.free_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.storage.spare_bytes()
    }

    fn engine_stats(&self) -> Option<EngineStats> {
        self.storage.engine_stats()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::storage::MemoryStore;

    thread_local!(static SLEPT_US: Cell<u128> = const { Cell::new(0) });

    /// Returns a store in which every read misses the cache three times, and whose sleeps only count.
    fn store() -> SlowDisk {
        let count_reads: ReadCounter = |call| {
            call();
            3
        };
        let sleep = |time: Duration| SLEPT_US.set(SLEPT_US.get() + time.as_micros());
        SlowDisk { storage: Arc::new(MemoryStore::new()), control: Arc::default(), count_reads, sleep }
    }

    #[test]
    fn each_missed_read_waits_but_a_check_of_the_cache_does_not() {
        let (store, extent) = (store(), Extent::row(b"k".to_vec()));
        store.get(Space::Rows, b"k").unwrap();
        assert_eq!(SLEPT_US.take(), 0);
        store.control.set(10, 0);
        store.get(Space::Rows, b"k").unwrap();
        assert_eq!(SLEPT_US.take(), 30);
        store.prefetch(&extent);
        store.scan(Space::Rows, b"a", b"z", &mut |_, _| true).unwrap();
        assert_eq!(SLEPT_US.take(), 60);
        assert!(store.is_cached(&extent));
        store.sync().unwrap();
        assert_eq!(SLEPT_US.take(), 0);
    }

    #[test]
    fn commits_and_syncs_wait_and_a_prompt_commit_declines() {
        let (store, mut batch) = (store(), Batch::new());
        batch.put(Space::Rows, &b"k"[..], &b"v"[..]);
        store.control.set(0, 7);
        assert!(!store.commit_at_once(&batch).unwrap());
        assert_eq!((store.get(Space::Rows, b"k").unwrap(), SLEPT_US.take()), (None, 0));
        store.commit(&batch, false).unwrap();
        store.sync().unwrap();
        assert_eq!(SLEPT_US.take(), 14);
        store.control.set(0, 0);
        assert!(store.commit_at_once(&batch).unwrap());
    }
}
