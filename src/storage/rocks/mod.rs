//! The on-disk engine: RocksDB, with one column family per space. No other module uses RocksDB directly.
//!
//! A commit is one write to the write-ahead log that all column families share, so a batch is atomic across spaces. The
//! log is written immediately and synced on request: a killed process loses nothing, and a power cut loses only
//! unsynced batches. Before RocksDB flushes one column family it syncs the logs that hold the same batches for the
//! others, so batches stay complete.
//!
//! Damage *before* the synced end of a log is indistinguishable from a log that ends there. That is safe because a node
//! without a clean-shutdown marker takes a new incarnation and syncs with its peers, which hold the writes that it
//! acknowledged.

mod checkpoint;
pub(super) mod disk_reads;
mod files;
mod pacing;
mod reclaim;
mod reserve;
pub(super) mod snapshot;
mod staging;
mod tuning;
mod writing;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use rocksdb::properties::{
    ACTUAL_DELAYED_WRITE_RATE, BACKGROUND_ERRORS, ESTIMATE_PENDING_COMPACTION_BYTES, IS_WRITE_STOPPED,
    LIVE_SST_FILES_SIZE, PropName, num_files_at_level,
};
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, ErrorKind, FlushOptions, Options, PerfContext, PerfMetric, Range,
    ReadOptions, ReadTier, WriteBatch, WriteBufferManager, WriteOptions,
};

use super::CompactionPacer;
use super::bulk::{Staging, Tables};
use super::caching::Extent;
use super::contract::{Batch, SharedStorage, Space, Storage, StoreError, Visitor, prefix_end};
use super::engine_stats::EngineStats;
use super::sparse_cache::{self, Region, SparseCache};
use super::torn_log::cut_torn_logs;
use files::{BLOB_BYTES, BLOB_GARBAGE_BYTES, space_property};
use pacing::Pacing;
use reclaim::Reclaimer;
use reserve::{CompactionLimits, Levels};
use tuning::{block_cache, buffer_share, db_options, level0_tables_max, space_options};

/// The length of the row-key prefix that identifies an object: `partition u16 | key hash u64`.
const ROW_PREFIX_BYTES: usize = 2 + 8;

/// The amount of pending compaction that counts as a backlog, in bytes.
const PENDING_COMPACTION_BYTES_MAX: u64 = 1 << 30;
/// The lower and upper bound on the number of table files that RocksDB may keep open. Reading a closed table costs an
/// extra open. A table holds about 64 MiB, so the bounds correspond to 32 GiB and 1 TiB of data.
const OPEN_TABLES_MIN: u64 = 512;
const OPEN_TABLES_MAX: u64 = 16_384;

/// The minimum memory budget. With less, RocksDB would flush every few thousand rows.
const MEMORY_BYTES_MIN: usize = 32 << 20;

/// The cache of sparse key ranges gets one part in this many of the memory budget.
const SPARSE_CACHE_DIVISOR: usize = 16;

/// A check of the cache gives up at a run of this many deleted entries. The sparse-range cache serves such ranges.
const PROBE_SKIPS_MAX: u64 = 64;

/// Resource limits for a [`RocksStore`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RocksOptions {
    /// The memory budget for everything that grows with the data: the block cache, indexes, filters and, up to a
    /// quarter, write buffers. The default is 256 MiB, and values below 32 MiB count as 32 MiB. About a third of the
    /// machine's memory works well, because the operating system caches the same blocks in compressed form.
    pub memory_bytes: usize,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self { memory_bytes: 256 << 20 }
    }
}

/// A [`Storage`] engine backed by RocksDB. Dropping it syncs and closes the database.
pub struct RocksStore {
    db: Arc<DB>,
    space_options: Arc<[Options; Space::ALL.len()]>,
    /// Locked during a checkpoint and during an ingestion. A checkpoint lists the tables before it copies the log, so
    /// without the lock it could miss ingested tables and yet contain a batch that was committed after them.
    table_list: Mutex<()>,
    limits: CompactionLimits,
    sparse: SparseCache,
    sparse_indexes: SparseCache,
    staging_room: Arc<staging::MemoryRoom>,
    path: PathBuf,
    /// True if RocksDB was throttling writes at the last attempt.
    throttled: AtomicBool,
    /// Held by the one writer that is waiting for RocksDB to accept its batch.
    throttled_writer: Mutex<()>,
    /// Writes that do not take `throttled_writer` hold this read lock. An ingestion takes both locks to stop all
    /// writes.
    prompt_writers: RwLock<()>,
    /// The size in bytes of the last batch that RocksDB accepted, from which it computes the next write's delay.
    last_bytes: AtomicUsize,
    /// Incremented when a blocking commit finishes, or sees the store's files change size while it waits.
    progress: AtomicU64,
    /// The number of commits that RocksDB has made wait, and their total wait in microseconds.
    stalls: AtomicU64,
    stalled_us: AtomicU64,
    pacing: Arc<Pacing>,
    reclaimer: Reclaimer,
}

impl RocksStore {
    /// Opens or creates the store in the directory `path` and replays its write-ahead log.
    ///
    /// # Errors
    /// - [`StoreError::Io`] if the directory is unusable or another process has it open.
    /// - [`StoreError::Corrupt`] if the data is damaged in a way that a power cut does not explain.
    /// - [`StoreError::Full`] if the disk is full.
    pub fn open(path: &Path, options: RocksOptions) -> Result<Self, StoreError> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(256) as u16);
        Self::open_for_node(path, options, cores, 0, Arc::new(|_| ()))
    }

    /// Like [`RocksStore::open`]. `threads` counts the node's worker threads, and `spare_files` the file descriptors
    /// available to the store. Compactions call `pacer` at intervals, and `pacer` may sleep to slow them down.
    pub(crate) fn open_for_node(
        path: &Path,
        options: RocksOptions,
        threads: u16,
        spare_files: u64,
        pacer: CompactionPacer,
    ) -> Result<Self, StoreError> {
        let is_new = holds_no_data(path).map_err(|error| unreadable(path, &error))?;
        // If another process has the store open, this truncates nothing, because a log being written has no damage. The
        // open below then fails.
        let cut_bytes = cut_torn_logs(path).map_err(|error| unreadable(path, &error))?;
        if cut_bytes > 0 {
            tracing::warn!(cut_bytes, "truncated a damaged tail of the write-ahead log, probably left by a power cut");
        }
        let memory_bytes = options.memory_bytes.max(MEMORY_BYTES_MIN);
        let sparse_bytes = memory_bytes / SPARSE_CACHE_DIVISOR;
        let cache = block_cache(memory_bytes - sparse_bytes);
        // Write buffers are charged to the block cache, so one budget covers both unless flushes are behind. Writers do
        // not stall at the budget, because a failing disk would stall them forever; the buffer count per space is then
        // the limit.
        let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(memory_bytes / 4, false, cache.clone());
        let pacing = Pacing::new(pacer);
        let (buffer_share, limits) = (buffer_share(), CompactionLimits::new(threads, files::capacity_bytes(path)));
        let space_options =
            Space::ALL.map(|space| space_options(space, memory_bytes, buffer_share, limits, &cache, &buffers));
        let spaces = Space::ALL.map(|space| {
            let mut options = space_options[space.index()].clone();
            pacing.install(space, &mut options);
            ColumnFamilyDescriptor::new(space.name(), options)
        });
        let mut db_options = db_options(memory_bytes, limits, &buffers);
        db_options.create_if_missing(is_new);
        db_options.set_max_open_files(spare_files.clamp(OPEN_TABLES_MIN, OPEN_TABLES_MAX) as i32);
        let db =
            DB::open_cf_descriptors(&db_options, path, spaces).map_err(|error| failed("opening the store", error))?;
        files::check_blobs(&db)?;
        staging::clear(path).map_err(|error| unreadable(path, &error))?;
        #[cfg(target_os = "linux")]
        tuning::lower_compaction_priority();
        let db = Arc::new(db);
        Ok(Self {
            reclaimer: Reclaimer::start(db.clone(), limits).map_err(|error| unreadable(path, &error))?,
            db,
            space_options: Arc::new(space_options),
            table_list: Mutex::new(()),
            limits,
            sparse: SparseCache::new(Region::ROWS, sparse_bytes - sparse_bytes / 4),
            sparse_indexes: SparseCache::new(Region::INDEXES, sparse_bytes / 4),
            staging_room: staging::MemoryRoom::new(memory_bytes),
            path: path.to_owned(),
            throttled: AtomicBool::new(false),
            throttled_writer: Mutex::new(()),
            prompt_writers: RwLock::new(()),
            last_bytes: AtomicUsize::new(0),
            progress: AtomicU64::new(0),
            stalls: AtomicU64::new(0),
            stalled_us: AtomicU64::new(0),
            pacing,
        })
    }

    fn family(&self, space: Space) -> &ColumnFamily {
        family(&self.db, space)
    }

    /// Scans a key range with a RocksDB iterator.
    fn iterate(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.iterate_with(ReadOptions::default(), space, from, to, visit).map_err(unscannable)
    }

    fn iterate_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.iterate_back_with(ReadOptions::default(), space, from, to, visit).map_err(unscannable)
    }

    fn iterate_back_with(
        &self,
        mut options: ReadOptions,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: Visitor,
    ) -> Result<(), rocksdb::Error> {
        if from >= to {
            return Ok(());
        }
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        options.set_total_order_seek(true);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(space), options);
        rows.seek_to_last();
        while rows.item().is_some_and(|(key, value)| visit(key, value)) {
            rows.prev();
        }
        rows.status()
    }

    /// Returns the sparse-range cache for a scan that starts at `from`, with its access to the engine.
    fn sparse_for(&self, space: Space, from: &[u8]) -> Option<(&SparseCache, CountedRows<'_>)> {
        let caches = [(Region::ROWS, &self.sparse), (Region::INDEXES, &self.sparse_indexes)];
        let (_, cache) = caches.into_iter().find(|(region, _)| region.contains(space, from))?;
        Some((cache, CountedRows { store: self, space, counters: PerfContext::default() }))
    }

    fn iterate_with(
        &self,
        mut options: ReadOptions,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: Visitor,
    ) -> Result<(), rocksdb::Error> {
        if from >= to {
            return Ok(());
        }
        options.set_iterate_upper_bound(to);
        if space == Space::Rows {
            // Within one object, prefix filters detect most absent keys without reading a block. A scan across objects
            // must not use them, or it would miss rows with other prefixes.
            let within_prefix = is_within_row_prefix(from, to);
            options.set_prefix_same_as_start(within_prefix);
            options.set_total_order_seek(!within_prefix);
        }
        let mut rows = self.db.raw_iterator_cf_opt(self.family(space), options);
        rows.seek(from);
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(());
            }
            rows.next();
        }
        // An iterator also ends at an unreadable row; only its status shows the difference.
        rows.status()
    }

    /// Reads the entries of `extent` and discards them. This bypasses the sparse-range cache, whose lock would make the
    /// partition's lane wait for the disk.
    fn touch(&self, extent: &Extent, options: ReadOptions) -> Result<(), rocksdb::Error> {
        let Some(to) = &extent.to else {
            return self.db.get_pinned_cf_opt(self.family(extent.space), &extent.from, &options).map(drop);
        };
        let iterate = if extent.reverse { Self::iterate_back_with } else { Self::iterate_with };
        iterate(self, options, extent.space, &extent.from, to, &mut extent.counter())
    }

    /// Reads an integer property of the database.
    fn property(&self, name: &PropName) -> Result<u64, StoreError> {
        let value = self.db.property_int_value(name);
        Ok(value.map_err(|error| failed("reading the store's statistics", error))?.unwrap_or(0))
    }

    /// Describes the failure of a background flush or compaction, of which there have been `errors`.
    fn background_error(&self, errors: u64) -> StoreError {
        let doing = "flushing or compacting in the background";
        // RocksDB exposes the cause only as the result of the next write. Corruption must be recognized, because it
        // survives a restart.
        let mut writing = WriteOptions::default();
        writing.set_no_slowdown(true);
        match self.db.write_opt(WriteBatch::default(), &writing) {
            Err(error) if error.kind() == ErrorKind::Corruption => failed(doing, error),
            _ => StoreError::Io {
                doing,
                message: format!("failed {errors} times; see the file store/LOG in the data directory"),
            },
        }
    }

    fn sync_log(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(|error| failed("syncing the store", error))
    }
}

impl Storage for RocksStore {
    /// Tries the cache alone first, so that an entry for which `is_cached` holds never needs the disk. An ordinary lookup reads a
    /// missing Bloom filter even if a scan, which skips filters, has cached the entry's block.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let family = self.family(space);
        match self.db.get_pinned_cf_opt(family, key, &cache_only()).or_else(|_| self.db.get_pinned_cf(family, key)) {
            Ok(value) => Ok(value.map(|pinned| Bytes::copy_from_slice(&pinned))),
            Err(error) => Err(failed("reading the store", error)),
        }
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if from >= to {
            return Ok(());
        }
        match self.sparse_for(space, from) {
            Some((cache, engine)) => cache.scan(&engine, from, to, visit),
            None => self.iterate(space, from, to, visit),
        }
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        match self.sparse_for(space, from) {
            Some((cache, engine)) => cache.scan_back(&engine, from, to, visit),
            None => self.iterate_back(space, from, to, visit),
        }
    }

    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.iterate_with(options, space, from, to, visit).map_err(unscannable)
    }

    fn is_cached(&self, extent: &Extent) -> bool {
        self.touch(extent, cache_only()).err().is_none_or(|error| has_skipped_too_many(&error))
    }

    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        let iterate = if range.reverse { Self::iterate_back_with } else { Self::iterate_with };
        let (to, mut last) = (range.to.as_deref().unwrap_or_default(), Vec::new());
        let scanned = iterate(self, cache_only(), range.space, &range.from, to, &mut |key: &[u8], value: &[u8]| {
            key.clone_into(&mut last);
            visit(key, value)
        });
        match scanned {
            Err(error) if has_skipped_too_many(&error) => {
                let rest = match range.reverse {
                    _ if last.is_empty() => range.clone(),
                    true => Extent { to: Some(last), ..range.clone() },
                    false => Extent { from: [&last[..], &[0]].concat(), ..range.clone() },
                };
                rest.scan(self, visit).map(|()| true)
            }
            // The real read reports any other error than a miss.
            scanned => Ok(scanned.is_ok()),
        }
    }

    fn prefetch(&self, extent: &Extent) {
        let mut options = ReadOptions::default();
        options.fill_cache(extent.reuse == super::Reuse::Likely);
        // The read that follows reports the error.
        drop(self.touch(extent, options));
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        batch.check()?;
        if batch.is_empty() {
            return if sync { self.sync_log() } else { Ok(()) };
        }
        let waiting = self.throttled_writer.lock().expect("no code under this lock panics");
        self.write_when_accepted(&waiting, batch.bytes(), sync, &|writing| self.write(batch, writing))?;
        self.reclaimer.record(batch);
        Ok(())
    }

    fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        batch.check()?;
        if batch.is_empty() {
            return Ok(true);
        }
        let is_written = self.write_at_once(batch)?;
        if is_written {
            self.reclaimer.record(batch);
        }
        Ok(is_written)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.sync_log()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.sync_log()?;
        flush_all(&self.db).map_err(|error| failed("flushing the store", error))
    }

    fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
        let _guard = self.table_list.lock().expect("no code under this lock panics");
        checkpoint::create(&self.db, to)
    }

    fn snapshot(&self) -> Option<SharedStorage> {
        Some(Arc::new(snapshot::ReadOnlyStore::pin(self.db.clone())))
    }

    fn staging(&self) -> Box<dyn Staging> {
        Box::new(staging::FileStaging::new(self, self.staging_room.clone()))
    }

    fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
        if !tables.files.is_empty() {
            let _guard = self.table_list.lock().expect("no code under this lock panics");
            self.ingest_files(&tables.files)?;
        }
        self.commit(&tables.batch, false)
    }

    fn check(&self) -> Result<(), StoreError> {
        self.pacing.backlog.store(has_backlog(&self.db)?, Ordering::Relaxed);
        match self.property(BACKGROUND_ERRORS)? {
            0 => Ok(()),
            errors => Err(self.background_error(errors)),
        }
    }

    fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    fn engine_stats(&self) -> Option<EngineStats> {
        let of_spaces = |name: &PropName| Space::ALL.map(|space| space_property(&self.db, space, name));
        Some(EngineStats {
            stalls: self.stalls.load(Ordering::Relaxed),
            stalled_us: self.stalled_us.load(Ordering::Relaxed),
            is_stalled: self.property(ACTUAL_DELAYED_WRITE_RATE).ok()? + self.property(IS_WRITE_STOPPED).ok()? > 0,
            compaction_debt_bytes: of_spaces(ESTIMATE_PENDING_COMPACTION_BYTES).into_iter().sum(),
            compactions: self.property(rocksdb::properties::NUM_RUNNING_COMPACTIONS).ok()?,
            level0_tables: of_spaces(&num_files_at_level(0)).into_iter().max().unwrap_or(0),
            write_buffer_bytes: of_spaces(rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES).into_iter().sum(),
        })
    }

    /// Returns the total size of the store's files, including the write-ahead log.
    fn size_bytes(&self) -> u64 {
        let files = fs::read_dir(&self.path).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).filter(|file| file.is_file()).map(|file| file.len()).sum()
    }

    fn range_bytes(&self, space: Space, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
        let bounds: Vec<Range> = ranges.iter().map(|(from, to)| Range::new(from, to)).collect();
        let mut sizes = self.db.get_approximate_sizes_cf(self.family(space), &bounds);
        // RocksDB's estimate covers only tables, so each range gets the same share of the blob files as of the tables.
        let [blob_bytes, garbage_bytes] =
            [BLOB_BYTES, BLOB_GARBAGE_BYTES].map(|name| space_property(&self.db, space, name));
        let all =
            self.db.get_approximate_sizes_cf(self.family(space), &[Range::new(&[], &[u8::MAX; ROW_PREFIX_BYTES])]);
        let ratio = blob_bytes.saturating_sub(garbage_bytes) as f64 / all.iter().sum::<u64>().max(1) as f64;
        sizes.iter_mut().for_each(|bytes| *bytes += (*bytes as f64 * ratio) as u64);
        // The write buffers are small enough to be measured entry by entry.
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Memtable);
        options.set_total_order_seek(true);
        let mut buffered = self.db.raw_iterator_cf_opt(self.family(space), options);
        for ((from, to), bytes) in ranges.iter().zip(&mut sizes) {
            buffered.seek(from);
            while let Some((key, value)) = buffered.item().filter(|(key, _)| *key < to.as_slice()) {
                *bytes += (key.len() + value.len()) as u64;
                buffered.next();
            }
            buffered.status().map_err(|error| failed("measuring the store", error))?;
        }
        Ok(sizes)
    }

    fn free_bytes(&self) -> Option<u64> {
        files::free_bytes(&self.path)
    }

    fn spare_bytes(&self) -> u64 {
        let (levels, tables) = (Space::ALL.map(|space| Levels::of(&self.db, space)), files::sizes(&self.path, "sst"));
        // Output that a running compaction has already written needs no more space. Those tables are on disk but not
        // live yet.
        let in_use = Space::ALL.map(|space| {
            let value = self.db.property_int_value_cf(self.family(space), LIVE_SST_FILES_SIZE);
            value.ok().flatten().unwrap_or_default()
        });
        let written_bytes = tables.iter().sum::<u64>().saturating_sub(in_use.iter().sum());
        self.limits.reserve_bytes(&levels, &tables).saturating_sub(written_bytes)
    }
}

/// Lets the sparse-range cache read a [`RocksStore`]'s rows and count the entries that its scans step over.
struct CountedRows<'a> {
    store: &'a RocksStore,
    space: Space,
    /// RocksDB's per-thread counters, which are enabled by default.
    counters: PerfContext,
}

impl sparse_cache::Rows for CountedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(self.space, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StoreError> {
        self.store.iterate(self.space, from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.store.iterate_back(self.space, from, to, visit)
    }

    fn steps(&self) -> u64 {
        self.counters.metric(PerfMetric::InternalKeySkippedCount)
            + self.counters.metric(PerfMetric::InternalDeleteSkippedCount)
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // Callers that need the result call `flush` first. Otherwise the next start replays the log.
        let _ = self.sync_log();
    }
}

fn cache_only() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options.set_max_skippable_internal_keys(PROBE_SKIPS_MAX);
    options
}

/// Only the text distinguishes the limit on skipped entries from a cache miss.
fn has_skipped_too_many(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("Too many internal keys")
}

fn family(db: &DB, space: Space) -> &ColumnFamily {
    db.cf_handle(space.name()).expect("opening fails unless every space has a column family")
}

/// Writes all write buffers to tables, after which RocksDB deletes the write-ahead log.
fn flush_all(db: &DB) -> Result<(), rocksdb::Error> {
    let mut flushing = FlushOptions::default();
    flushing.set_wait(true);
    db.flush_cfs_opt(&Space::ALL.map(|space| family(db, space)), &flushing)
}

/// Returns true if any space has a compaction backlog.
fn has_backlog(db: &DB) -> Result<bool, StoreError> {
    let unsorted = num_files_at_level(0);
    for space in Space::ALL {
        let number = |name: &PropName| {
            let value = db.property_int_value_cf(family(db, space), name);
            value.map(Option::unwrap_or_default).map_err(|error| failed("reading the store's statistics", error))
        };
        if number(&unsorted)? >= level0_tables_max(space)
            || number(ESTIMATE_PENDING_COMPACTION_BYTES)? > PENDING_COMPACTION_BYTES_MAX
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if every key in `from <= key < to` starts with the first [`ROW_PREFIX_BYTES`] bytes of `from`.
fn is_within_row_prefix(from: &[u8], to: &[u8]) -> bool {
    let Some(prefix) = from.get(..ROW_PREFIX_BYTES) else { return false };
    to.starts_with(prefix) || prefix_end(prefix).is_some_and(|end| to <= end.as_slice())
}

/// Returns true if the directory has no table, blob file or non-empty log, so that creating a new database loses nothing.
/// RocksDB itself would treat any directory without a `CURRENT` file as new.
fn holds_no_data(path: &Path) -> io::Result<bool> {
    let files = match fs::read_dir(path) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        Err(error) => return Err(error),
    };
    for file in files {
        let file = file?;
        let name = PathBuf::from(file.file_name());
        let is = |extension: &str| name.extension().is_some_and(|found| found == extension);
        if is("sst") || is("blob") || (is("log") && file.metadata()?.len() > 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn unreadable(path: &Path, error: &io::Error) -> StoreError {
    let (doing, message) = ("opening the store", format!("{}: {error}", path.display()));
    match error.kind() {
        io::ErrorKind::InvalidData => StoreError::Corrupt { doing, message },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::Full { doing, message },
        _ => StoreError::Io { doing, message },
    }
}

fn unscannable(error: rocksdb::Error) -> StoreError {
    failed("scanning the store", error)
}

fn failed(doing: &'static str, error: rocksdb::Error) -> StoreError {
    let kind = error.kind();
    let message = error.into_string();
    // RocksDB's C API does not expose its out-of-space code, so match the strerror text. The last one comes from a
    // ulimit.
    let is_full = ["No space left on device", "Disk quota exceeded", "Space limit reached", "File too large"];
    if is_full.iter().any(|words| message.contains(words)) {
        return StoreError::Full { doing, message };
    }
    match kind {
        ErrorKind::Corruption => StoreError::Corrupt { doing, message },
        _ => StoreError::Io { doing, message },
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rocksdb_receives_the_table_limit_and_no_periodic_compaction() {
        for (spare_files, tables) in [(0, 512), (5_000, 5_000), (u64::MAX, 16_384)] {
            let folder = tempfile::tempdir().unwrap();
            drop(
                RocksStore::open_for_node(folder.path(), RocksOptions::default(), 1, spare_files, Arc::new(|_| ()))
                    .unwrap(),
            );
            let files = fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().path());
            let latest = files.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().unwrap();
            let written = fs::read_to_string(latest).unwrap();
            assert!(written.contains(&format!("max_open_files={tables}\n")), "{written}");
            let periods = written.lines().filter_map(|line| line.trim().strip_prefix("periodic_compaction_seconds="));
            // RocksDB adds a default column family to those of the spaces.
            assert_eq!(periods.collect::<Vec<_>>(), ["0"; Space::ALL.len() + 1]);
        }
    }

    #[test]
    fn compaction_calls_its_pacer_with_the_backlog_and_keeps_all_rows() {
        let (folder, calls) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let recorded = calls.clone();
        let pacer = Arc::new(move |has_backlog| recorded.lock().unwrap().push(has_backlog));
        let store = RocksStore::open_for_node(folder.path(), RocksOptions::default(), 1, 0, pacer).unwrap();
        let rows = store.family(Space::Rows);
        let has_backlog = || {
            store.check().unwrap();
            store.pacing.backlog.load(Ordering::Relaxed)
        };
        store.db.set_options_cf(rows, &[("level0_file_num_compaction_trigger", "1000")]).unwrap();
        let key = |number: u64| u128::from(number * 7 % 4_000).to_be_bytes();
        for table in 0..level0_tables_max(Space::Rows) {
            assert!(!has_backlog());
            let mut batch = Batch::new();
            (0..500).for_each(|row| batch.put(Space::Rows, key(table * 500 + row).to_vec(), vec![7; 100]));
            store.commit(&batch, false).unwrap();
            store.flush().unwrap();
        }
        assert!(has_backlog(), "the last table creates a backlog");
        store.db.compact_range_cf(rows, None::<&[u8]>, None::<&[u8]>);
        // The compactions of other tests call this pacer too.
        let calls = calls.lock().unwrap().clone();
        assert!(calls.iter().filter(|has_backlog| **has_backlog).count() >= 10, "{calls:?}");
        assert!(!has_backlog());
        assert!((0..4_000).all(|number| store.get(Space::Rows, &key(number)).unwrap().is_some()));
    }

    #[test]
    fn estimates_the_space_needed_for_compaction() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        assert_eq!(store.spare_bytes(), 0);
        let mut batch = Batch::new();
        let mut noise = 1_u64;
        for number in 0..3 << 10 {
            let value = std::iter::repeat_with(|| {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (noise >> 56) as u8
            });
            batch.put(Space::Log, u32::to_be_bytes(number).to_vec(), value.take(1 << 10).collect::<Vec<u8>>());
        }
        store.commit(&batch, false).unwrap();
        store.flush().unwrap();
        assert_eq!(store.spare_bytes(), 3 << 20, "RocksDB's statistics format is unchanged");
    }

    #[test]
    fn a_large_write_buffer_holds_a_bounded_number_of_range_deletions() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions { memory_bytes: 16 << 30 }).unwrap();
        for space in Space::ALL {
            for number in 0..u128::from(tuning::RANGE_DELETIONS_MAX) + 100 {
                let mut batch = Batch::new();
                batch.delete_range(space, number.to_be_bytes().to_vec(), (number + 1).to_be_bytes().to_vec());
                store.commit(&batch, false).unwrap();
            }
            let buffered = space_property(&store.db, space, rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
            assert!(buffered <= u64::from(tuning::RANGE_DELETIONS_MAX), "{space:?}: {buffered}");
        }
    }

    #[test]
    fn corruption_found_by_a_compaction_is_reported_as_damage() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        // Two overlapping tables, so that the compaction must read them. The log's tables are not compressed.
        for _ in 0..2 {
            let mut batch = Batch::new();
            (0..100_u8).for_each(|key| batch.put(Space::Log, vec![key], vec![key; 1_000]));
            store.commit(&batch, false).unwrap();
            store.flush().unwrap();
        }
        store.check().unwrap();
        for path in fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().path()) {
            if path.extension().is_some_and(|extension| extension == "sst") {
                let mut table = fs::read(&path).unwrap();
                table[50_000] ^= 0xff;
                fs::write(&path, table).unwrap();
            }
        }
        store.db.compact_range_cf(store.family(Space::Log), None::<&[u8]>, None::<&[u8]>);
        // RocksDB counts the error shortly after the compaction has returned.
        let error = (0..1_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            store.check().err()
        });
        assert!(matches!(error, Some(StoreError::Corrupt { .. })), "{error:?}");
    }

    #[test]
    fn detects_scans_within_one_row_prefix() {
        let prefix = b"\x00\x010123456\xff";
        let from = [&prefix[..], b"row"].concat();
        assert!(is_within_row_prefix(prefix, &[&prefix[..], b"\xff"].concat()));
        assert!(is_within_row_prefix(&from, &prefix_end(prefix).unwrap()), "up to the next object");
        assert!(!is_within_row_prefix(&from, b"\x00\x0101234570"), "into the next object");
        assert!(!is_within_row_prefix(&prefix[..9], &prefix_end(&prefix[..9]).unwrap()), "shorter than a prefix");
        assert!(is_within_row_prefix(&[0xff; 10], &[0xff; 12]));
        assert!(!is_within_row_prefix(&from, b"\x01"));
    }
}
