//! The engine on disk: RocksDB, one column family per space. The only file that names it.
//!
//! A commit is one write to the log shared by all column families, so a batch is atomic across spaces; the log is written at
//! once and synced when asked, so that a killed process loses nothing and a power cut loses only what was not synced. When a
//! column family is written out, RocksDB first syncs the logs that hold its batches for the others, which keeps the batch whole.
//!
//! What it cannot tell: a log damaged *before* its synced end looks like one that ends there. The node that finds itself
//! without the clean-shutdown mark takes a new incarnation and syncs with its peers, which hold what it acknowledged.

use std::ffi::{CStr, CString};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use rocksdb::properties::{
    ACTUAL_DELAYED_WRITE_RATE, BACKGROUND_ERRORS, ESTIMATE_PENDING_COMPACTION_BYTES, IS_WRITE_STOPPED, LEVELSTATS,
    LIVE_SST_FILES_SIZE, PropName, num_files_at_level,
};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactionDecision, DB,
    DBCompressionType, DBRecoveryMode, ErrorKind, FlushOptions, LogLevel, LruCacheOptions, Options, ReadOptions,
    SliceTransform, WriteBatch, WriteBufferManager, WriteOptions,
};

use super::contract::{Batch, Op, Space, Storage, StoreError, prefix_end};
use super::torn_log::cut_torn_logs;

/// How much of a row's key says which object it belongs to: `partition u16 | key hash u64`.
const ROW_PREFIX_BYTES: usize = 2 + 8;

/// Where to go on in the memory table of the log, by `partition u16 | incarnation u64`.
const LOG_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=fixed:10";

/// The least time between two tries of a write for which RocksDB is behind with writing out or compacting.
const BEHIND_PAUSE: Duration = Duration::from_millis(1);
/// Each refusal doubles the wait up to this, or up to two shares where those take longer.
const BEHIND_US_MAX: u64 = 200_000;
/// Who waits longer looks this often whether it has caught up.
const BEHIND_STEP: Duration = Duration::from_millis(10);

/// Who waits still longer looks this often whether the store's files grow.
const GROWTH_STEP: Duration = Duration::from_millis(500);

/// A compaction takes a table and what overlaps it in the next level, up to so much together, and up to twice as much where that spares the
/// next one. What it writes stands beside what it has read until it is done, and needs so much room. The default is 1.6 GB.
const COMPACTION_BYTES_MAX: u64 = 256 << 20;

/// While nothing is behind, a compaction rests after so many bytes: so it takes a few hundredths of a core for a while, and not a core for a
/// tenth of a second, again and again, on all owners of the same rows at once.
const WALK_BYTES: usize = 32 << 10;
const WALK_PAUSE: Duration = Duration::from_millis(3);
/// It is behind with so many tables that are not sorted yet. RocksDB begins with four, and makes writers wait from twenty on.
const UNSORTED_MAX: u64 = 8;
/// Or with so many bytes to be moved to deeper levels.
const UNMOVED_BYTES_MAX: u64 = 1 << 30;
/// Of the log so many come together before they are put in order, twice as many as of the others: most of what is in them has been dropped by
/// then, and to move it before would be for nothing. Twice as many again, and it is behind.
const LOG_TABLES: u64 = 8;

/// With less memory than this RocksDB writes out every few thousand rows: 32 MiB.
const MEMORY_BYTES_MIN: usize = 32 << 20;

/// The format of RocksDB's table files. RocksDB raises its default over time; with the default, a dependency update
/// could write tables that earlier Tidewater releases cannot read. Version 7 needs RocksDB 10.4 or later.
const TABLE_FORMAT_VERSION: i32 = 7;

/// How much the engine may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RocksOptions {
    /// Memory for everything that grows with the data: cached blocks, their indexes and filters, and, up to a quarter, what waits to be
    /// written out. Less than 32 MiB is taken as 32 MiB. A rule of thumb: a third of the machine's memory, since the operating
    /// system's cache holds the same blocks compressed. Default 256 MiB.
    pub memory_bytes: usize,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self { memory_bytes: 256 << 20 }
    }
}

/// An open RocksDB. Dropping it syncs and closes it.
pub struct RocksStore {
    db: DB,
    path: PathBuf,
    /// Writers were to wait when this was last looked at.
    behind: AtomicBool,
    /// Held by the one who waits until RocksDB takes his write.
    slow: Mutex<()>,
    /// Of the last write that it took.
    last_bytes: AtomicUsize,
    /// Counts what was done while somebody waited: writes that it took, and looks at which its files had grown.
    progress: AtomicU64,
    /// Compactions are behind, and do not rest.
    hurry: Arc<AtomicBool>,
}

impl RocksStore {
    /// Opens the store in the folder `path`, creating it if there is none, and replays what its log holds.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the folder cannot be used or another process has it open, [`StoreError::Corrupt`] if what it holds
    /// is damaged beyond what a power cut explains, [`StoreError::Full`].
    pub fn open(path: &Path, options: RocksOptions) -> Result<Self, StoreError> {
        let is_new = holds_no_data(path).map_err(|error| unreadable(path, &error))?;
        // Whoever comes second while the store is open is refused below, and has cut nothing: a log that is being written has
        // no damage.
        let cut_bytes = cut_torn_logs(path).map_err(|error| unreadable(path, &error))?;
        if cut_bytes > 0 {
            tracing::warn!(cut_bytes, "the store's log ended in garbage, as after a power cut; it was cut there");
        }
        let memory_bytes = options.memory_bytes.max(MEMORY_BYTES_MIN);
        let cache = block_cache(memory_bytes);
        // Write buffers are charged to the cache: one number bounds both, but while writing out is behind. Writers are not stalled at the
        // bound, since with a failing disk they would be stalled for ever; the number of buffers of each space is what bounds them then.
        let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(memory_bytes / 4, false, cache.clone());
        let hurry = Arc::new(AtomicBool::new(false));
        let buffer_share = buffer_share();
        let spaces = Space::ALL.map(|space| {
            let mut options = space_options(space, memory_bytes, buffer_share, &cache, &buffers);
            options.set_compaction_filter_factory(Walks { hurry: hurry.clone() });
            ColumnFamilyDescriptor::new(space.name(), options)
        });
        let mut db_options = db_options(memory_bytes, &buffers);
        db_options.create_if_missing(is_new);
        let db =
            DB::open_cf_descriptors(&db_options, path, spaces).map_err(|error| failed("opening the store", error))?;
        #[cfg(target_os = "linux")]
        make_way();
        Ok(Self {
            db,
            path: path.to_owned(),
            behind: AtomicBool::new(false),
            slow: Mutex::new(()),
            last_bytes: AtomicUsize::new(0),
            progress: AtomicU64::new(0),
            hurry,
        })
    }

    fn family(&self, space: Space) -> &ColumnFamily {
        self.db.cf_handle(space.name()).expect("opening created a column family for every space")
    }

    fn write(&self, batch: &Batch, writing: &WriteOptions) -> Result<(), rocksdb::Error> {
        // Few batches are for all spaces, and they come in the order of these.
        let mut last = None;
        let mut family = |space: Space| match last {
            Some((of, family)) if of == space => family,
            _ => last.insert((space, self.family(space))).1,
        };
        // Twelve bytes of header, and per step a tag, a column family and two lengths.
        let mut writes = WriteBatch::with_capacity_bytes(12 + batch.bytes() + 12 * batch.len());
        for op in batch {
            match op {
                Op::Put { space, key, value } => writes.put_cf(family(*space), key, value),
                Op::Delete { space, key } => writes.delete_cf(family(*space), key),
                Op::DeleteRange { space, from, to } => writes.delete_range_cf(family(*space), from, to),
            }
        }
        self.db.write_opt(writes, writing)?;
        self.last_bytes.store(batch.bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// The lengths of some files in the folder, by their names.
    fn files_bytes(&self, which: impl Fn(&Path) -> bool) -> u64 {
        let Ok(files) = fs::read_dir(&self.path) else { return 0 };
        let files = files.filter_map(Result::ok).filter(|file| which(Path::new(&file.file_name())));
        files.filter_map(|file| file.metadata().ok()).filter(|file| file.is_file()).map(|file| file.len()).sum()
    }

    /// A number that RocksDB tells of itself.
    fn number(&self, name: &PropName) -> Result<u64, StoreError> {
        let told = self.db.property_int_value(name);
        Ok(told.map_err(|error| failed("asking the store how it is", error))?.unwrap_or(0))
    }

    /// Are compactions behind with what they have to do?
    fn is_behind(&self) -> Result<bool, StoreError> {
        let unsorted = num_files_at_level(0);
        for space in Space::ALL {
            let number = |name: &PropName| {
                let told = self.db.property_int_value_cf(self.family(space), name);
                told.map(Option::unwrap_or_default).map_err(|error| failed("asking the store how it is", error))
            };
            if number(&unsorted)? >= unsorted_max(space)
                || number(ESTIMATE_PENDING_COMPACTION_BYTES)? > UNMOVED_BYTES_MAX
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn sync_log(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(|error| failed("syncing the store", error))
    }
}

impl Storage for RocksStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.db.get_pinned_cf(self.family(space), key) {
            Ok(value) => Ok(value.map(|pinned| Bytes::copy_from_slice(&pinned))),
            Err(error) => Err(failed("reading the store", error)),
        }
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if from >= to {
            return Ok(());
        }
        let mut reading = ReadOptions::default();
        reading.set_iterate_upper_bound(to);
        if space == Space::Rows {
            // Within one object's rows the prefix filters answer most "has this key anything?" without touching a block. Across
            // objects they would hide what they have not been asked about.
            let within_prefix = is_within_row_prefix(from, to);
            reading.set_prefix_same_as_start(within_prefix);
            reading.set_total_order_seek(!within_prefix);
        }
        let mut rows = self.db.raw_iterator_cf_opt(self.family(space), reading);
        rows.seek(from);
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(());
            }
            rows.next();
        }
        // An iterator ends alike at the last row and at the first one that it cannot read.
        rows.status().map_err(|error| failed("scanning the store", error))
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        batch.check()?;
        if batch.is_empty() {
            return if sync { self.sync_log() } else { Ok(()) };
        }
        // Where its disk is full RocksDB would let writers wait until there is room, which may be never: so it is asked not to, and whoever
        // waits asks whether it is still at work. While it is only behind it lets writers have a rate, and charges for what it refuses: who
        // asks again too soon puts off everybody, himself too. So one at a time asks, when his share should have come.
        let _turn = self.slow.lock().expect("nothing that can panic happens under the lock");
        let mut writing = WriteOptions::default();
        writing.set_sync(sync);
        writing.set_no_slowdown(true);
        // It is charged by the write before.
        let bytes = self.last_bytes.load(Ordering::Relaxed).max(batch.bytes()) as u64;
        let (mut slept, mut size_bytes) = (Duration::ZERO, 0);
        let mut sleep = |time: Duration| {
            std::thread::sleep(time);
            slept += time;
            if slept >= GROWTH_STEP {
                slept = Duration::ZERO;
                let before = std::mem::replace(&mut size_bytes, self.size_bytes());
                self.progress.fetch_add(u64::from(size_bytes != before), Ordering::Relaxed);
            }
        };
        let mut tries = 0;
        loop {
            if let Some(share_us) = (bytes * 1_250_000).checked_div(self.number(ACTUAL_DELAYED_WRITE_RATE)?) {
                // A second try charges a second share; more than a moment beside that would only keep those waiting who are behind it.
                let longest_us = BEHIND_US_MAX.max(share_us * 2);
                let mut left = Duration::from_micros((share_us << tries).min(longest_us)) + BEHIND_PAUSE;
                tries = (tries + 1).min(20);
                while !left.is_zero() && self.number(ACTUAL_DELAYED_WRITE_RATE)? > 0 {
                    let step = left.min(BEHIND_STEP);
                    sleep(step);
                    left -= step;
                }
            }
            match self.write(batch, &writing) {
                Err(error) if error.kind() == ErrorKind::Incomplete => self.check()?,
                result => {
                    self.progress.fetch_add(1, Ordering::Relaxed);
                    return result.map_err(|error| failed("writing to the store", error));
                }
            }
            sleep(BEHIND_PAUSE);
        }
    }

    fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        batch.check()?;
        if batch.is_empty() {
            return Ok(true);
        }
        // Each refusal is charged for: none is asked for while it is known to come.
        if self.behind.load(Ordering::Relaxed) {
            if self.number(ACTUAL_DELAYED_WRITE_RATE)? + self.number(IS_WRITE_STOPPED)? > 0 {
                return Ok(false);
            }
            self.behind.store(false, Ordering::Relaxed);
        }
        let mut writing = WriteOptions::default();
        writing.set_no_slowdown(true);
        match self.write(batch, &writing) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                self.behind.store(true, Ordering::Relaxed);
                Ok(false)
            }
            Err(error) => Err(failed("writing to the store", error)),
        }
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.sync_log()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.sync_log()?;
        let families = Space::ALL.map(|space| self.family(space));
        let mut flushing = FlushOptions::default();
        flushing.set_wait(true);
        self.db
            .flush_cfs_opt(&families.each_ref().map(|family| *family), &flushing)
            .map_err(|error| failed("writing out the store", error))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.hurry.store(self.is_behind()?, Ordering::Relaxed);
        match self.number(BACKGROUND_ERRORS)? {
            0 => Ok(()),
            errors => Err(StoreError::Io {
                doing: "writing out or compacting in the background",
                message: format!("failed {errors} times; the file LOG in the store's folder says how"),
            }),
        }
    }

    fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    /// The lengths of the files in the folder, the log included.
    fn size_bytes(&self) -> u64 {
        self.files_bytes(|_| true)
    }

    fn free_bytes(&self) -> Option<u64> {
        let path = CString::new(self.path.as_os_str().as_bytes()).ok()?;
        let mut found = std::mem::MaybeUninit::<libc::statvfs>::uninit();
        // SAFETY: `path` ends with a zero byte and `found` is room for one statvfs, both alive over the call.
        if unsafe { libc::statvfs(path.as_ptr(), found.as_mut_ptr()) } != 0 {
            return None;
        }
        // SAFETY: statvfs answered 0, so it has filled `found`.
        let found = unsafe { found.assume_init() };
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn spare_bytes(&self) -> u64 {
        let levels = Space::ALL.map(|space| {
            let told = self.db.property_value_cf(self.family(space), LEVELSTATS);
            levels_mib(&told.ok().flatten().unwrap_or_default())
        });
        // What one under way has written already needs no more room: its tables lie there, and are not in use yet.
        let in_use = Space::ALL.map(|space| {
            let told = self.db.property_int_value_cf(self.family(space), LIVE_SST_FILES_SIZE);
            told.ok().flatten().unwrap_or_default()
        });
        let written_bytes = self
            .files_bytes(|name| name.extension().is_some_and(|kind| kind == "sst"))
            .saturating_sub(in_use.iter().sum());
        (compacting_mib(&levels) << 20).saturating_sub(written_bytes)
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // Who needs to know whether this worked has called `flush` before; without it the log is replayed at the next start.
        let _ = self.sync_log();
    }
}

/// What the tables of each level take, as RocksDB tells people: `level files size(MB)`, a line for each, below two lines of heading.
fn levels_mib(told: &str) -> Vec<u64> {
    told.lines().skip(2).filter_map(|line| line.split_whitespace().nth(2)?.parse().ok()).collect()
}

/// How much compactions may write, in MiB, before what they have read can go; `spaces`: what the tables of each level take. Never more than
/// there is.
///
/// Of a space the newest tables, which are not sorted yet, are merged all at once with the whole first level that is. When much is written,
/// both grow far beyond what they are meant to be: 1.8 GB were seen. Beside that one ordinary compaction may be under way.
fn compacting_mib(spaces: &[Vec<u64>]) -> u64 {
    let newest = |levels: &Vec<u64>| {
        let sorted = levels.iter().skip(1).find(|mib| **mib > 0);
        levels.first().into_iter().chain(sorted).sum::<u64>()
    };
    let all = spaces.iter().flatten().sum::<u64>();
    all.min(spaces.iter().map(newest).sum::<u64>() + 2 * (COMPACTION_BYTES_MAX >> 20))
}

/// The threads that compact get out of the lanes' way: a burst of compaction takes a core for a tenth of a second, which at half of the highest
/// rate is most of the slowest answers. Not lower than this: beside a program that takes all cores they must still keep up with the lanes,
/// which wait for them in the end. RocksDB itself knows only all or next to nothing. The thread that writes out keeps its place: the lanes
/// stop when their buffers are full, and beside such a program it took so long, standing back, that requests ended with TIMEOUT. That it cannot
/// be done is no error.
#[cfg(target_os = "linux")]
fn make_way() {
    const NICE: libc::c_int = 10;
    let Ok(threads) = fs::read_dir("/proc/self/task") else { return };
    for thread in threads.flatten() {
        let compacts =
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim_end() == "rocksdb:low");
        let id = thread.file_name().to_str().and_then(|id| id.parse::<libc::id_t>().ok());
        if let Some(id) = id.filter(|_| compacts) {
            // SAFETY: it takes numbers and changes no memory.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, id, NICE) };
        }
    }
}

/// Lets compactions walk. RocksDB asks a filter about every row that it moves: this one keeps them all, and takes its time. Its own limiter
/// of rates knows one fixed rate only, and holds up as well what the lanes wait for, the writing out of their buffers.
struct Walks {
    hurry: Arc<AtomicBool>,
}

/// One compaction.
struct Walk {
    hurry: Arc<AtomicBool>,
    /// Since it rested.
    moved_bytes: usize,
}

const WALK: &CStr = c"tidewater.walk";

impl CompactionFilterFactory for Walks {
    type Filter = Walk;

    fn create(&mut self, _: CompactionFilterContext) -> Walk {
        Walk { hurry: self.hurry.clone(), moved_bytes: 0 }
    }

    fn name(&self) -> &CStr {
        WALK
    }
}

impl CompactionFilter for Walk {
    fn filter(&mut self, _: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        self.moved_bytes += key.len() + value.len();
        if self.moved_bytes >= WALK_BYTES {
            self.moved_bytes = 0;
            if !self.hurry.load(Ordering::Relaxed) {
                std::thread::sleep(WALK_PAUSE);
            }
        }
        CompactionDecision::Keep
    }

    fn name(&self) -> &CStr {
        WALK
    }
}

/// One piece for each 16 MiB: a piece takes in nothing that does not fit beside what is in use there, and a few lanes do not contend.
fn block_cache(memory_bytes: usize) -> Cache {
    let pieces = (memory_bytes / (16 << 20)).clamp(1, 64);
    let mut options = LruCacheOptions::default();
    options.set_capacity(memory_bytes);
    options.set_num_shard_bits(pieces.ilog2() as i32);
    Cache::new_lru_cache_opts(&options)
}

fn db_options(memory_bytes: usize, buffers: &WriteBufferManager) -> Options {
    let mut options = Options::default();
    options.create_missing_column_families(true);
    options.set_write_buffer_manager(buffers);

    // After a power cut: replay to the first record that is not whole, never past it. With what `torn_log` does before, a prefix comes out.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Note in the manifest which closed logs were synced, and refuse to open without them, rather than to miss rows.
    options.set_track_and_verify_wals_in_manifest(true);
    // A space that is seldom written keeps old logs alive. Past this the culprit is written out; it also bounds the replay.
    options.set_max_total_wal_size((memory_bytes as u64).clamp(64 << 20, 1 << 30));

    // Behind all lanes one thread writes out and one compacts. While tables pile up that have not been sorted, a second one compacts: the
    // first may be busy for long with old ones, and in the end the lanes wait for it.
    options.set_max_background_jobs(3);
    // Let the kernel write steadily, not in gusts that make an fsync wait. No promise hangs on it.
    options.set_bytes_per_sync(1 << 20);
    options.set_wal_bytes_per_sync(1 << 20);
    // A lane that drops the last iterator on an obsolete file does not wait for its removal.
    options.set_avoid_unnecessary_blocking_io(true);

    // Descriptors and table readers are bounded; a table beyond them is opened again when it is asked for.
    options.set_max_open_files(512);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(4 << 20);
    options.set_keep_log_file_num(4);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// How much of its write buffers a store uses, in 256ths: more than 60 %, and each another share. Owners of the same rows fill them at the same
/// pace: would all write them out at the same moment, there would be none left to answer quickly.
fn buffer_share() -> usize {
    256 - (RandomState::new().hash_one(0) % 96) as usize
}

fn space_options(
    space: Space,
    memory_bytes: usize,
    buffer_share: usize,
    cache: &Cache,
    buffers: &WriteBufferManager,
) -> Options {
    let mut tables = BlockBasedOptions::default();
    tables.set_format_version(TABLE_FORMAT_VERSION);
    tables.set_block_cache(cache);
    // Indexes and filters grow with the data: they live in the cache, where they count and can be dropped, but after the
    // blocks, since without them a read costs a block per table. Those of the newest tables, asked at each read, stay.
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_cache_index_and_filter_blocks_with_high_priority(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // In pieces: whole, those of one table take a megabyte, which a small cache drops at each turn and reads again for the next row.
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    tables.set_metadata_block_size(8 << 10);
    tables.set_pin_top_level_index_and_filter(true);
    // Rows are small and read by point: a block of 8 KiB compresses nearly as well as one of 16 and costs half to read.
    tables.set_block_size(8 << 10);

    let mut options = match space {
        // Entries come in the order of their keys within a partition and an incarnation: each is put right behind the one before, without
        // looking for its place among all.
        Space::Log => Options::default().get_options_from_string(LOG_HINTS).expect("a setting that RocksDB knows"),
        _ => Options::default(),
    };
    options.set_write_buffer_manager(buffers);
    // What the log holds is dropped within seconds, mostly before it is read again.
    options.set_compression_type(if space == Space::Log { DBCompressionType::None } else { DBCompressionType::Lz4 });
    // One being filled and mostly none or one being written out. When there are five, writers are slowed down, and at six they stop: a
    // machine that is busy with something else for a moment makes nobody wait.
    options.set_max_write_buffer_number(6);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
    // A table in which half of ten thousand neighbours are deletions is compacted soon: scans must not wade through the dead.
    options.add_compact_on_deletion_collector_factory(10_000, 5_000, 0.5);

    let write_buffer_bytes = match space {
        Space::Rows => memory_bytes / 8,
        Space::Log => memory_bytes / 16,
        Space::Hints | Space::Meta => memory_bytes / 32,
    };
    options.set_write_buffer_size(write_buffer_bytes.clamp(1 << 20, 64 << 20) / 256 * buffer_share);

    match space {
        Space::Rows => {
            // Ten bits a key: one in a hundred absent rows costs a block. Both whole keys (a point read of a row that is not
            // there, as with every new member of a set) and prefixes (an object of which there is nothing).
            tables.set_bloom_filter(10.0, false);
            tables.set_whole_key_filtering(true);
            options.set_prefix_extractor(SliceTransform::create_fixed_prefix(ROW_PREFIX_BYTES));
            options.set_memtable_prefix_bloom_ratio(0.1);
            options.set_memtable_whole_key_filtering(true);
        }
        // Read by point, small.
        Space::Meta => tables.set_bloom_filter(10.0, false),
        // Read in order only.
        Space::Log => {
            options.set_level_zero_file_num_compaction_trigger(LOG_TABLES as i32);
            options.set_level_zero_slowdown_writes_trigger(5 * LOG_TABLES as i32);
            options.set_level_zero_stop_writes_trigger(9 * LOG_TABLES as i32);
        }
        Space::Hints => {}
    }
    options.set_block_based_table_factory(&tables);
    options
}

/// With so many tables that are not sorted yet, compactions are behind.
fn unsorted_max(space: Space) -> u64 {
    if space == Space::Log { 2 * LOG_TABLES } else { UNSORTED_MAX }
}

/// Whether every key in `from <= key < to` begins with the first [`ROW_PREFIX_BYTES`] of `from`.
fn is_within_row_prefix(from: &[u8], to: &[u8]) -> bool {
    let Some(prefix) = from.get(..ROW_PREFIX_BYTES) else { return false };
    to.starts_with(prefix) || prefix_end(prefix).is_some_and(|end| to <= end.as_slice())
}

/// Whether nothing would be forgotten by starting from nothing. RocksDB takes a folder that has lost its file CURRENT for a new one.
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
        if is("sst") || (is("log") && file.metadata()?.len() > 0) {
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

fn failed(doing: &'static str, error: rocksdb::Error) -> StoreError {
    let kind = error.kind();
    let message = error.into_string();
    // RocksDB's own code for a full disk does not reach its C interface; the words of strerror do. The last is a ulimit's.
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
    use std::sync::mpsc;
    use std::time::Instant;

    use super::*;

    /// Found with ten million keys: refused and asking again every millisecond, each try put off the next.
    #[test]
    fn writers_go_on_while_compaction_is_behind() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        // It has one table more than it likes, for as long as it is open.
        let behind = [("level0_file_num_compaction_trigger", "1000"), ("level0_slowdown_writes_trigger", "1")];
        store.db.set_options_cf(store.family(Space::Rows), &behind).unwrap();
        let batch = |number: u16| {
            let mut batch = Batch::new();
            // Large ones and small ones in turn: each waits for what the one before it has used.
            let bytes = if number.is_multiple_of(2) { 256 << 10 } else { 100 };
            batch.put(Space::Rows, number.to_be_bytes().to_vec(), vec![7; bytes]);
            batch
        };
        store.commit(&batch(0), false).unwrap();
        store.flush().unwrap();
        assert!(store.number(ACTUAL_DELAYED_WRITE_RATE).unwrap() > 0, "it is behind");
        let (done, waiting) = mpsc::channel();
        std::thread::spawn(move || {
            let mut waited = 0;
            for number in 1..=50 {
                if !store.commit_at_once(&batch(number)).unwrap() {
                    waited += 1;
                    store.commit(&batch(number), false).unwrap();
                }
            }
            done.send((waited, store.get(Space::Rows, &50_u16.to_be_bytes()).unwrap().is_some())).unwrap();
        });
        let (waited, is_there) = waiting.recv_timeout(Duration::from_secs(60)).expect("6 MB at megabytes a second");
        assert!(waited > 0 && is_there);
    }

    #[test]
    fn whoever_waits_for_compaction_sees_whether_it_goes_on() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let rows = |settings: &[(&str, &str)]| store.db.set_options_cf(store.family(Space::Rows), settings).unwrap();
        let mut batch = Batch::new();
        batch.put(Space::Rows, "key", "value");
        // It has one table more than it can bear, and does nothing about it.
        rows(&[("level0_file_num_compaction_trigger", "1000"), ("level0_slowdown_writes_trigger", "1")]);
        rows(&[("level0_stop_writes_trigger", "1")]);
        store.commit(&batch, false).unwrap();
        store.flush().unwrap();
        assert!(!store.commit_at_once(&batch).unwrap(), "writes are stopped");
        std::thread::scope(|threads| {
            let writer = threads.spawn(|| store.commit(&batch, false));
            // The first look has nothing to compare with.
            std::thread::sleep(GROWTH_STEP * 3);
            let before = store.progress();
            std::thread::sleep(GROWTH_STEP * 3);
            let stood_still = store.progress() == before;
            // As a table does that is being written.
            let mut table = fs::File::create(folder.path().join("growing")).unwrap();
            let mut went_on = false;
            for _ in 0..600 {
                io::Write::write_all(&mut table, b"more").unwrap();
                std::thread::sleep(Duration::from_millis(50));
                went_on = store.progress() >= before + 2;
                if went_on {
                    break;
                }
            }
            let waited = !writer.is_finished();
            // Before anything is judged, since a writer that waits for ever would be waited for.
            rows(&[("level0_slowdown_writes_trigger", "1000"), ("level0_stop_writes_trigger", "1000")]);
            writer.join().unwrap().unwrap();
            assert!(waited && stood_still && went_on, "{waited} {stood_still} {went_on}");
        });
        assert_eq!(store.get(Space::Rows, b"key").unwrap().as_deref(), Some(&b"value"[..]));
    }

    #[test]
    fn a_compaction_walks_until_it_is_behind_and_keeps_all() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let rows = store.family(Space::Rows);
        let hurries = || {
            store.check().unwrap();
            store.hurry.load(Ordering::Relaxed)
        };
        store.db.set_options_cf(rows, &[("level0_file_num_compaction_trigger", "1000")]).unwrap();
        let key = |number: u64| (number * 7 % 400).to_be_bytes();
        for table in 0..UNSORTED_MAX {
            assert!(!hurries());
            let mut batch = Batch::new();
            (0..50).for_each(|row| batch.put(Space::Rows, key(table * 50 + row).to_vec(), vec![7; 1_000]));
            store.commit(&batch, false).unwrap();
            store.flush().unwrap();
        }
        assert!(hurries(), "the last table was one too many");
        store.hurry.store(false, Ordering::Relaxed);
        let began = Instant::now();
        store.db.compact_range_cf(rows, None::<&[u8]>, None::<&[u8]>);
        // At least: sleeping takes no less than it is told.
        assert!(began.elapsed() >= 10 * WALK_PAUSE, "400 KB were compacted without a rest");
        assert!(!hurries());
        assert!((0..400).all(|number| store.get(Space::Rows, &key(number)).unwrap().is_some()));
    }

    #[test]
    fn compaction_needs_room_for_what_there_is_and_at_most_for_two() {
        let told = "Level Files Size(MB)\n--------------------\n  0        2       12\n  1        0        0\n";
        assert_eq!(levels_mib(told), [12, 0]);
        assert_eq!(compacting_mib(&[vec![], vec![0, 0]]), 0);
        assert_eq!(compacting_mib(&[vec![20, 0, 280], vec![7, 0, 0]]), 307, "all of it");
        assert_eq!(compacting_mib(&[vec![20, 0, 250, 100_000], vec![30, 0, 0, 5_000]]), 270 + 5_030 + 512);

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
        assert_eq!(store.spare_bytes(), 3 << 20, "RocksDB tells it as it did");
    }

    #[test]
    fn a_scan_stays_within_a_prefix_or_it_does_not() {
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
