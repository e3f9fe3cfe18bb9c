//! Frees the disk space of deleted and overwritten data.
//!
//! RocksDB flushes and compacts when enough bytes have been written, and deletions write almost none. For example, a
//! node that hands over all its partitions writes a few kilobytes, and RocksDB alone would keep every table. A thread
//! therefore reviews the store at intervals, and starts the flushes and compactions that `policy` asks for.

mod policy;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use rocksdb::properties::{
    AGGREGATED_TABLE_PROPERTIES, NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_ENTRIES_IMM_MEM_TABLES, NUM_SNAPSHOTS,
};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Range};

use super::files::{self, BLOB_BYTES, BLOB_FILES, BLOB_GARBAGE_BYTES, space_property};
use super::reserve::{CompactionLimits, Levels};
use super::{family, flush_all, has_backlog};
use crate::storage::contract::{Batch, Op, Space};
use policy::{Changes, REVIEW_SECONDS, Usage};

/// The most deleted ranges of one space that wait for a review. Further ones are left to RocksDB's own compactions.
const RANGES_MAX: usize = 1 << 16;
/// The last of RocksDB's seven levels, which holds the oldest data.
const LAST_LEVEL: i32 = 6;

/// The key ranges of each space that were deleted since its last review.
type DeletedRanges = Arc<Mutex<[Vec<(Bytes, Bytes)>; Space::ALL.len()]>>;

/// Owns the thread. Dropping this ends all of the database's background work.
pub(super) struct Reclaimer {
    db: Arc<DB>,
    deleted: DeletedRanges,
    /// Dropping the sender stops the thread.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Reclaimer {
    pub(super) fn start(db: Arc<DB>, limits: CompactionLimits) -> std::io::Result<Self> {
        let (deleted, (stop, stopped)) = (DeletedRanges::default(), mpsc::channel());
        let mut reviewer = Reviewer::new(db.clone(), limits, deleted.clone());
        let thread = std::thread::Builder::new().name("reclaim".into()).spawn(move || {
            while stopped.recv_timeout(Duration::from_secs(REVIEW_SECONDS)) == Err(RecvTimeoutError::Timeout) {
                // `Storage::check` reports a failed flush or compaction.
                if let Err(error) = reviewer.review() {
                    tracing::debug!(%error, "could not reclaim disk space");
                }
            }
        })?;
        Ok(Self { db, deleted, thread: Some((stop, thread)) })
    }

    /// Records the range deletions of a committed batch.
    pub(super) fn record(&self, batch: &Batch) {
        for op in batch {
            if let Op::DeleteRange { space, from, to } = op {
                let ranges = &mut self.deleted.lock().unwrap_or_else(PoisonError::into_inner)[space.index()];
                if ranges.len() < RANGES_MAX {
                    ranges.push((Bytes::copy_from_slice(from), Bytes::copy_from_slice(to)));
                }
            }
        }
    }

    fn stop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.db.cancel_all_background_work(false);
        self.stop();
    }
}

/// The state of the thread.
struct Reviewer {
    db: Arc<DB>,
    limits: CompactionLimits,
    deleted: DeletedRanges,
    changes: [Changes; Space::ALL.len()],
    /// The database's count of written entries at the previous review.
    sequence: u64,
    is_first: bool,
}

impl Reviewer {
    fn new(db: Arc<DB>, limits: CompactionLimits, deleted: DeletedRanges) -> Self {
        Self { sequence: db.latest_sequence_number(), db, limits, deleted, changes: Default::default(), is_first: true }
    }

    fn review(&mut self) -> Result<(), rocksdb::Error> {
        let sequence = self.db.latest_sequence_number();
        let writes = sequence.saturating_sub(std::mem::replace(&mut self.sequence, sequence));
        if has_backlog(&self.db) != Ok(false) {
            return Ok(());
        }
        if std::mem::take(&mut self.is_first) {
            self.recall_deleted_ranges()?;
        }
        let bytes = |extension| files::sizes(self.db.path(), extension).iter().sum::<u64>();
        let log_bytes = bytes("log");
        // A flush writes at most as much as the log holds, and a full disk would stop the store.
        if self.free_bytes() > log_bytes && policy::should_flush(log_bytes, bytes("sst") + bytes("blob")) {
            flush_all(&self.db)?;
        }
        // A compaction must keep everything that a snapshot can read.
        if space_property(&self.db, Space::Rows, NUM_SNAPSHOTS) > 0 {
            return Ok(());
        }
        for space in Space::ALL {
            let (usage, dropped_bytes) = (self.usage(space)?, self.take_dropped_bytes(space));
            if self.changes[space.index()].review(&usage, writes, dropped_bytes) && self.headroom(space)? > 0 {
                self.compact(space);
            }
        }
        self.collect_blobs()
    }

    /// Accounts for the range deletions that an earlier process left in the tables. Their extent is unknown.
    fn recall_deleted_ranges(&mut self) -> Result<(), rocksdb::Error> {
        for space in Space::ALL {
            let properties = self.db.property_value_cf(family(&self.db, space), AGGREGATED_TABLE_PROPERTIES)?;
            let properties = properties.unwrap_or_default();
            if properties.split_once("# range deletions=").is_some_and(|(_, count)| !count.starts_with('0')) {
                self.changes[space.index()].has_old_ranges = true;
            }
        }
        Ok(())
    }

    fn usage(&self, space: Space) -> Result<Usage, rocksdb::Error> {
        let db = &*self.db;
        let buffered = [NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_ENTRIES_IMM_MEM_TABLES];
        let mut usage = Usage {
            new_entries: buffered.into_iter().map(|name| space_property(db, space, name)).sum(),
            blob_files: space_property(db, space, BLOB_FILES),
            blob_bytes: space_property(db, space, BLOB_BYTES),
            blob_garbage_bytes: space_property(db, space, BLOB_GARBAGE_BYTES),
            ..Usage::default()
        };
        for table in db.live_files()?.iter().filter(|table| table.column_family_name == space.name()) {
            // RocksDB reports no entries for a table whose statistics it has not loaded. Assume small rows.
            let entries = if table.num_entries == 0 { table.size as u64 / 64 } else { table.num_entries };
            let old_entries = if table.level == LAST_LEVEL { entries.saturating_sub(table.num_deletions) } else { 0 };
            usage.table_bytes += table.size as u64;
            usage.old_entries += old_entries;
            usage.new_entries += entries - old_entries;
        }
        Ok(usage)
    }

    /// Returns the bytes of tables within the ranges that were deleted since the previous call.
    fn take_dropped_bytes(&self, space: Space) -> u64 {
        let deleted = std::mem::take(&mut self.deleted.lock().unwrap_or_else(PoisonError::into_inner)[space.index()]);
        let ranges: Vec<Range> = deleted.iter().map(|(from, to)| Range::new(from, to)).collect();
        self.db.get_approximate_sizes_cf(family(&self.db, space), &ranges).iter().sum()
    }

    fn free_bytes(&self) -> u64 {
        files::free_bytes(self.db.path()).unwrap_or(u64::MAX)
    }

    /// Returns the disk space that stays free while the tables of `space` are compacted.
    fn headroom(&self, space: Space) -> Result<u64, rocksdb::Error> {
        let buffered_bytes = space_property(&self.db, space, rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES);
        let step_bytes =
            self.limits.reserve_bytes(&[Levels::of(&self.db, space)], &files::sizes(self.db.path(), "sst"));
        let needed_bytes = self.changes[space.index()].needed_bytes(&self.usage(space)?, step_bytes);
        Ok(self.free_bytes().saturating_sub(needed_bytes + buffered_bytes))
    }

    /// Flushes a space and merges all its tables into the last level. RocksDB does so in steps of bounded size.
    fn compact(&mut self, space: Space) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(family(&self.db, space), None::<&[u8]>, None::<&[u8]>, &options);
        self.changes[space.index()] = Changes::default();
    }

    /// Copies the live values of the oldest blob files, so that RocksDB can delete those files.
    ///
    /// RocksDB's blob garbage collection is enabled only for this call. It would otherwise copy the oldest files in
    /// every compaction, even if they hold no garbage.
    fn collect_blobs(&mut self) -> Result<(), rocksdb::Error> {
        const ENABLED: &str = "enable_blob_garbage_collection";
        let usage = self.usage(Space::Rows)?;
        if !policy::should_collect_blobs(&usage) {
            return Ok(());
        }
        let sizes = files::sizes(self.db.path(), "blob");
        let count = policy::blob_files_to_copy(&usage, &sizes, self.headroom(Space::Rows)?);
        if count == 0 {
            return Ok(());
        }
        // RocksDB rounds the number of files down.
        let share = ((count as f64 + 0.5) / sizes.len() as f64).min(1.0).to_string();
        let options = [(ENABLED, "true"), ("blob_garbage_collection_age_cutoff", share.as_str())];
        let enabled = self.db.set_options_cf(family(&self.db, Space::Rows), &options);
        if enabled.is_ok() {
            self.compact(Space::Rows);
        }
        enabled.and(self.db.set_options_cf(family(&self.db, Space::Rows), &[(ENABLED, "false")]))
    }
}

#[cfg(test)]
mod tests;
