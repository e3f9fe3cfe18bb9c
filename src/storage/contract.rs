//! The interface between `node` and a storage engine.
//!
//! Every engine gives these guarantees, which `tests/storage` checks:
//!
//! 1. **Order.** The keys of a space are ordered as byte strings. A scan visits them in that order, each once.
//! 2. **Atomicity.** A batch is applied completely or not at all, across all spaces, even after a crash or a power cut.
//! 3. **Prefix durability.** After a power cut the store holds a prefix of the committed batches. The prefix includes
//!    every batch committed before the last successful `sync` or `commit(.., true)`.
//! 4. **Read your writes.** Once `commit` has returned, every read on any thread sees the batch.
//! 5. **Snapshot scans.** A scan sees all of a batch or none of it.
//! 6. **No silent errors.** Unreadable data is never reported as absent. After a failed `commit` or `sync` the state at
//!    the next start is unknown, so wrap the engine in [`FailStop`](super::FailStop) to stop using it.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::bulk::{MemoryStaging, Staging, Tables};
use super::caching::Extent;

/// The maximum total size of the keys and values in one batch: 1 GiB. RocksDB's own limit is 4 GiB, and the key and
/// value limits that clients see are far lower.
pub const MAX_BATCH_BYTES: usize = 1 << 30;

/// A storage engine shared by all lanes of a node.
pub type SharedStorage = Arc<dyn Storage + Send + Sync>;

/// Receives the key and value of each entry in a scan, and returns false to end the scan.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// One of the store's four key spaces. One batch can write to all of them atomically.
///
/// They are separate because their access patterns differ: rows are long-lived and read by key or prefix, log entries
/// and hints are written once, read in order and dropped, and metadata is small.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Space {
    /// The rows of objects. A key starts with ten bytes, `partition u16 | key hash u64`, both big-endian. An engine may
    /// use that prefix to speed up scans, but must accept any key.
    Rows,
    /// The replication log: mutations that some owner may still lack.
    Log,
    /// Hints: writes stored for an unreachable owner.
    Hints,
    /// Partition checkpoints, indexes and other small node metadata.
    Meta,
}

impl Space {
    pub const ALL: [Space; 4] = [Space::Rows, Space::Log, Space::Hints, Space::Meta];

    /// Returns this space's position in [`Space::ALL`].
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns the name used in log messages and for the RocksDB column family.
    pub fn name(self) -> &'static str {
        match self {
            Space::Rows => "rows",
            Space::Log => "log",
            Space::Hints => "hints",
            Space::Meta => "meta",
        }
    }
}

impl fmt::Display for Space {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// One write operation in a [`Batch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Put {
        space: Space,
        key: Bytes,
        value: Bytes,
    },
    Delete {
        space: Space,
        key: Bytes,
    },
    /// Deletes every key with `from <= key < to`.
    DeleteRange {
        space: Space,
        from: Bytes,
        to: Bytes,
    },
}

impl Op {
    fn bytes(&self) -> usize {
        match self {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key, .. } => key.len(),
            Op::DeleteRange { from, to, .. } => from.len() + to.len(),
        }
    }
}

/// Write operations that become visible and durable together. They apply in order, so a later one overrides an earlier
/// one.
#[derive(Clone, Default, Debug)]
pub struct Batch {
    ops: Vec<Op>,
    bytes: usize,
}

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with capacity for `ops` operations.
    pub fn with_capacity(ops: usize) -> Self {
        Self { ops: Vec::with_capacity(ops), bytes: 0 }
    }

    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.push(Op::Put { space, key: key.into(), value: value.into() });
    }

    /// Deletes a key. Deleting a missing key is not an error.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        self.push(Op::Delete { space, key: key.into() });
    }

    /// Deletes every key with `from <= key < to`; an empty range adds no operation. Engines keep a range tombstone
    /// until they compact, so [`Batch::delete`] is cheaper for a few keys.
    pub fn delete_range(&mut self, space: Space, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        let (from, to) = (from.into(), to.into());
        if from < to {
            self.push(Op::DeleteRange { space, from, to });
        }
    }

    /// Moves all operations of `other` to the end of this batch.
    pub fn append(&mut self, other: &mut Batch) {
        self.bytes += other.bytes;
        self.ops.append(&mut other.ops);
        other.bytes = 0;
    }

    /// Calls `keep` for each operation in order, and removes those for which it returns false.
    pub(crate) fn retain(&mut self, keep: impl FnMut(&Op) -> bool) {
        self.ops.retain(keep);
        self.bytes = self.ops.iter().map(Op::bytes).sum();
    }

    /// Returns the number of operations.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the total size of the keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes all operations and keeps the allocated capacity.
    pub fn clear(&mut self) {
        self.ops.clear();
        self.bytes = 0;
    }

    /// Iterates over the operations in order.
    pub fn ops(&self) -> std::slice::Iter<'_, Op> {
        self.ops.iter()
    }

    /// Rejects a batch larger than [`MAX_BATCH_BYTES`]. Every engine calls this before it writes.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        if self.bytes > MAX_BATCH_BYTES {
            return Err(StoreError::Invalid {
                what: format!("a batch of {} bytes exceeds the limit of {MAX_BATCH_BYTES}", self.bytes),
            });
        }
        Ok(())
    }

    fn push(&mut self, op: Op) {
        self.bytes += op.bytes();
        self.ops.push(op);
    }
}

impl<'a> IntoIterator for &'a Batch {
    type Item = &'a Op;
    type IntoIter = std::slice::Iter<'a, Op>;

    fn into_iter(self) -> Self::IntoIter {
        self.ops()
    }
}

/// An ordered key-value store of byte strings, with atomic batches and snapshot scans.
///
/// Methods may be called from many threads at once, provided that the threads write disjoint key ranges.
pub trait Storage {
    /// Returns the value of `key`. `None` means that the key is certainly absent; unreadable data is an error.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Calls `visit(key, value)` for each entry with `from <= key < to` in ascending order, until it returns false.
    ///
    /// The scan buffers no results, so the visitor sets any limit. The visitor must not call the store, because the
    /// engine may hold a lock. After an error, the entries already visited are valid but incomplete.
    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError>;

    /// Works like [`Storage::scan`], but in descending order. The default buffers the whole range, so a store that serves
    /// requests should override it.
    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        let mut entries = Vec::new();
        self.scan(space, from, to, &mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            true
        })?;
        entries.iter().rev().all(|(key, value)| visit(key, value));
        Ok(())
    }

    /// Works like [`Storage::scan`], but adds nothing to the engine's cache.
    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.scan(space, from, to, visit)
    }

    /// Returns false if reading `extent` would probably need the disk. This call never waits for the disk.
    fn is_cached(&self, _extent: &Extent) -> bool {
        true
    }

    /// Scans a range as far as the engine's cache has its entries. Returns false if it has stopped at one that is missing.
    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        range.scan(self, visit).map(|()| true)
    }

    /// Announces a series of reads, so that a rehearsal finds all their missing entries at once. Only a rehearsal uses `extents`.
    fn expect(&self, _extents: &mut dyn Iterator<Item = Extent>) -> Result<(), StoreError> {
        Ok(())
    }

    /// Loads `extent` into the engine's cache, without making other threads wait.
    fn prefetch(&self, _extent: &Extent) {}

    /// Applies a batch atomically. With `sync`, it and all earlier batches are durable on return. Without, it survives
    /// a process crash but may be lost in a power cut until the next [`Storage::sync`].
    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError>;

    /// Commits a batch without `sync`, unless the engine is throttling writes to catch up with flushes or compactions.
    /// In that case it writes nothing and returns false instead of blocking.
    fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        self.commit(batch, false).map(|()| true)
    }

    /// Makes all batches committed before this call durable.
    fn sync(&self) -> Result<(), StoreError>;

    /// Prepares a clean shutdown: makes all data durable and leaves no log to replay. The store remains usable, but
    /// should be dropped next.
    fn flush(&self) -> Result<(), StoreError> {
        self.sync()
    }

    /// Creates a copy of the store in the new directory `to`. The copy has every batch committed before this call, and
    /// never a partial batch. It shares unchanged files with this store, so `to` must be on the same file system. An
    /// error leaves this store usable.
    fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: format!("this engine cannot write a checkpoint to {}", to.display()) })
    }

    /// Returns a read-only store with exactly the batches committed before this call, or `None` if the engine has no
    /// snapshots. The engine keeps overwritten data until the snapshot is dropped.
    fn snapshot(&self) -> Option<SharedStorage> {
        None
    }

    /// Returns a new, empty area in which to prepare tables for [`Storage::ingest`].
    fn staging(&self) -> Box<dyn Staging> {
        Box::new(MemoryStaging::default())
    }

    /// Adds the keys and values of `tables` to the store. They are durable before any later batch is.
    ///
    /// Unlike a commit, this is not atomic, and a power cut may keep the tables although it loses earlier unsynced
    /// batches. The caller must not use their key ranges meanwhile.
    fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
        self.commit(&tables.batch, false)
    }

    /// Reports an error from the engine's background work, such as a failed flush. It is cheap; call it about once a
    /// second, because an idle node would not otherwise notice.
    fn check(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns a counter that keeps changing while an engine that is throttling [`Storage::commit`] makes progress. A
    /// waiting caller uses it to distinguish a slow disk from a hung one. It never touches the disk.
    fn progress(&self) -> u64 {
        0
    }

    /// Returns the approximate size on disk. It may list a directory, so use it for status and metrics, not per
    /// request.
    fn size_bytes(&self) -> u64;

    /// Estimates the bytes that each range of keys (`from <= key < to`) occupies, including entries that are still in
    /// write buffers. It may read from the disk, so do not call it per request.
    fn range_bytes(&self, space: Space, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
        let measure = |(from, to): &(Vec<u8>, Vec<u8>)| {
            let mut bytes = 0;
            self.scan(space, from, to, &mut |key, value| {
                bytes += (key.len() + value.len()) as u64;
                true
            })?;
            Ok(bytes)
        };
        ranges.iter().map(measure).collect()
    }

    /// Returns the free space of the underlying file system, if there is one. The node uses it to refuse writes
    /// *before* the disk is full, because a full disk stops the store. It makes a system call; call it about once a
    /// second.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns how much free disk space the engine may need temporarily for compaction, even if all new writes are
    /// deletes. The engine fails without that space. Call it about once a second.
    fn spare_bytes(&self) -> u64 {
        0
    }

    /// Returns the engine's write stalls and compaction backlog, if it has such things. It may wait for a lock.
    fn engine_stats(&self) -> Option<super::EngineStats> {
        None
    }
}

macro_rules! forward_storage {
    ($($pointer:ty),+) => {$(
        impl<S: Storage + ?Sized> Storage for $pointer {
            fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
                (**self).get(space, key)
            }
            fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
                (**self).scan(space, from, to, visit)
            }
            fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
                (**self).scan_back(space, from, to, visit)
            }
            fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
                (**self).scan_once(space, from, to, visit)
            }
            fn is_cached(&self, extent: &Extent) -> bool {
                (**self).is_cached(extent)
            }
            fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
                (**self).scan_cached(range, visit)
            }
            fn expect(&self, extents: &mut dyn Iterator<Item = Extent>) -> Result<(), StoreError> {
                (**self).expect(extents)
            }
            fn prefetch(&self, extent: &Extent) {
                (**self).prefetch(extent)
            }
            fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
                (**self).commit(batch, sync)
            }
            fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
                (**self).commit_at_once(batch)
            }
            fn sync(&self) -> Result<(), StoreError> {
                (**self).sync()
            }
            fn flush(&self) -> Result<(), StoreError> {
                (**self).flush()
            }
            fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
                (**self).checkpoint(to)
            }
            fn snapshot(&self) -> Option<SharedStorage> {
                (**self).snapshot()
            }
            fn staging(&self) -> Box<dyn Staging> {
                (**self).staging()
            }
            fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
                (**self).ingest(tables)
            }
            fn check(&self) -> Result<(), StoreError> {
                (**self).check()
            }
            fn progress(&self) -> u64 {
                (**self).progress()
            }
            fn size_bytes(&self) -> u64 {
                (**self).size_bytes()
            }
            fn range_bytes(&self, space: Space, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
                (**self).range_bytes(space, ranges)
            }
            fn free_bytes(&self) -> Option<u64> {
                (**self).free_bytes()
            }
            fn spare_bytes(&self) -> u64 {
                (**self).spare_bytes()
            }
            fn engine_stats(&self) -> Option<super::EngineStats> {
                (**self).engine_stats()
            }
        }
    )+};
}

forward_storage!(&S, Arc<S>, Box<S>);

/// An error from a storage engine.
///
/// Only [`StoreError::Invalid`] leaves the store unchanged and usable. After any other error the outcome of the call is
/// unknown, and [`FailStop`](super::FailStop) stops the store.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StoreError {
    /// The operating system reported an I/O error.
    #[error("{doing}: {message}; check the disk and the system log, then restart the node")]
    Io { doing: &'static str, message: String },

    /// Stored data failed a checksum or could not be decoded.
    #[error(
        "{doing}: damaged data: {message}; replace the disk if it is failing, then empty the data directory and restart the node to resync it"
    )]
    Corrupt { doing: &'static str, message: String },

    /// The disk is full or the quota is exceeded.
    #[error("{doing}: the disk is full ({message}); free some space, then restart the node")]
    Full { doing: &'static str, message: String },

    /// An earlier error has stopped the store. This call read and wrote nothing.
    #[error("the store has stopped after an earlier error: {cause}")]
    Fenced { cause: String },

    /// The call was invalid, for example an oversized batch. The store is unchanged.
    #[error("invalid storage call: {what}")]
    Invalid { what: String },
}

impl StoreError {
    /// Returns true if the call was invalid and the store is still usable.
    pub fn is_callers_mistake(&self) -> bool {
        matches!(self, StoreError::Invalid { .. })
    }
}

/// Returns the exclusive upper bound of a scan over all keys that start with `prefix`. Returns `None` if there is no
/// such bound, because the prefix is empty or all 0xff.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the first `limit` entries that `scan` visits.
    pub(crate) fn page(limit: usize, scan: impl FnOnce(Visitor) -> Result<(), StoreError>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut entries = Vec::new();
        scan(&mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            entries.len() < limit
        })
        .unwrap();
        entries
    }

    #[test]
    fn prefix_end_is_just_above_all_keys_with_the_prefix() {
        assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\x00"), Some(b"\x01".to_vec()));
        assert_eq!(prefix_end(b"\xff\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }

    #[test]
    fn batch_tracks_its_length_and_size() {
        let mut batch = Batch::new();
        batch.put(Space::Rows, "key", "value");
        batch.delete(Space::Log, "key");
        batch.delete_range(Space::Hints, "a", "c");
        batch.delete_range(Space::Hints, "c", "c");
        batch.delete_range(Space::Hints, "d", "c");
        assert_eq!((batch.len(), batch.bytes()), (3, 8 + 3 + 2), "empty ranges add no operation");
        let mut all = Batch::new();
        all.append(&mut batch);
        assert_eq!((all.len(), all.bytes(), batch.len(), batch.bytes()), (3, 13, 0, 0));
        all.clear();
        assert!(all.is_empty() && all.bytes() == 0);
    }
}
