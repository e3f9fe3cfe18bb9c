//! The options with which RocksDB is opened.

use std::hash::{BuildHasher, RandomState};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel, LruCacheOptions,
    Options, SliceTransform, WriteBufferManager,
};

use super::ROW_PREFIX_BYTES;
use super::reserve::CompactionLimits;
use crate::storage::contract::Space;

/// A RocksDB option that speeds up appends to the replication log. The memtable remembers its last insert position for
/// each 10-byte key prefix, `partition u16 | incarnation u64`.
const LOG_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=fixed:10";

/// A write buffer is flushed once it holds this many range deletions. RocksDB sorts all of them again at the first read
/// after each new one, and the replication log is trimmed with range deletions.
pub(super) const RANGE_DELETIONS_MAX: u32 = 4_096;

/// A row of at least this size is stored in a blob file, so that compactions move only a reference to it.
const BLOB_BYTES_MIN: u64 = 4 << 10;
/// A blob file ends at this size. Collecting a file's garbage needs that much free space.
const BLOB_FILE_BYTES: u64 = 32 << 20;

/// The number of level-0 tables that counts as a compaction backlog. RocksDB starts compacting at 4 and throttles
/// writes at 20.
const LEVEL0_TABLES_MAX: u64 = 8;
/// The number of level-0 tables that triggers a compaction of the replication log, twice the default. By then most of
/// their entries have been trimmed and need not be rewritten. Twice this number counts as a backlog.
const LOG_TABLES: u64 = 8;

/// The format of RocksDB's table files. RocksDB raises its default over time; with the default, a dependency update
/// could write tables that earlier Tidewater releases cannot read. Version 7 needs RocksDB 10.4 or later.
const TABLE_FORMAT_VERSION: i32 = 7;

/// Lowers the scheduling priority of RocksDB's compaction threads. Failure is ignored.
///
/// A compaction burst takes a core for 100 ms, which causes most of the tail latency at half of peak load. RocksDB
/// itself offers only normal or minimal priority, and minimal is too low: on a busy machine compaction must still keep
/// up, or writes stall. The flush thread keeps its priority, because lanes stop when the write buffers are full;
/// lowering it caused request timeouts on a busy machine.
#[cfg(target_os = "linux")]
pub(super) fn lower_compaction_priority() {
    const NICE: libc::c_int = 10;
    let Ok(threads) = std::fs::read_dir("/proc/self/task") else { return };
    for thread in threads.flatten() {
        let compacts = super::pacing::is_compaction_thread(&thread.path());
        let id = thread.file_name().to_str().and_then(|id| id.parse::<libc::id_t>().ok());
        if let Some(id) = id.filter(|_| compacts) {
            // SAFETY: setpriority takes only integers and accesses no memory.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, id, NICE) };
        }
    }
}

/// Creates the block cache with one shard per 16 MiB. A smaller shard rejects blocks when its pinned entries fill it,
/// and a few lanes cause little contention.
pub(super) fn block_cache(memory_bytes: usize) -> Cache {
    let shards = (memory_bytes / (16 << 20)).clamp(1, 64);
    let mut options = LruCacheOptions::default();
    options.set_capacity(memory_bytes);
    options.set_num_shard_bits(shards.ilog2() as i32);
    Cache::new_lru_cache_opts(&options)
}

/// Returns the size of a space's write buffer. Beyond 64 MiB it grows at a quarter of the rate, because a larger memtable
/// makes each insert slower.
fn write_buffer_bytes(space: Space, memory_bytes: usize) -> usize {
    let share = match space {
        Space::Rows => memory_bytes / 8,
        Space::Log => memory_bytes / 16,
        Space::Hints | Space::Meta => memory_bytes / 32,
    };
    share.clamp(1 << 20, (share / 4).clamp(64 << 20, 256 << 20))
}

pub(super) fn db_options(memory_bytes: usize, limits: CompactionLimits, buffers: &WriteBufferManager) -> Options {
    let mut options = Options::default();
    options.create_missing_column_families(true);
    options.set_write_buffer_manager(buffers);

    // After a power cut, replay up to the first incomplete record and no further. Together with `torn_log`, this yields
    // a prefix of the batches.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Record synced logs in the manifest, so that a missing log fails the open instead of silently losing rows.
    options.set_track_and_verify_wals_in_manifest(true);
    // A rarely written space keeps old logs alive. Beyond this size it is flushed, which also bounds replay time.
    options.set_max_total_wal_size((memory_bytes as u64).clamp(64 << 20, 1 << 30));

    // RocksDB gives a quarter of the jobs to flushes. It runs one compaction at a time until level-0 tables pile up, because
    // that one may be busy with deeper levels until writes stall.
    options.set_max_background_jobs(limits.jobs as i32);
    // Have the kernel write steadily, because bursts make an fsync wait. Durability does not depend on this.
    options.set_bytes_per_sync(1 << 20);
    options.set_wal_bytes_per_sync(1 << 20);
    // A lane that drops the last iterator on an obsolete file does not wait for the file's deletion.
    options.set_avoid_unnecessary_blocking_io(true);

    // The manifest grows with every flush. RocksDB rewrites it at this size, or at six times its live part if that is more.
    options.set_max_manifest_file_size(256 << 10);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(4 << 20);
    options.set_keep_log_file_num(2);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// Returns a random factor for the write buffer size, from 161 to 256 in units of 1/256. Owners of the same rows fill
/// their buffers at the same pace; with equal sizes they would all flush at once, and none would answer quickly.
pub(super) fn buffer_share() -> usize {
    256 - (RandomState::new().hash_one(0) % 96) as usize
}

pub(super) fn space_options(
    space: Space,
    memory_bytes: usize,
    buffer_share: usize,
    limits: CompactionLimits,
    cache: &Cache,
    buffers: &WriteBufferManager,
) -> Options {
    let mut tables = BlockBasedOptions::default();
    tables.set_format_version(TABLE_FORMAT_VERSION);
    tables.set_block_cache(cache);
    // Indexes and filters grow with the data, so they live in the cache and count against the budget. They are evicted
    // after data blocks, because without them a read costs a block per table. Those of level 0, which every read
    // checks, are pinned.
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_cache_index_and_filter_blocks_with_high_priority(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Partition indexes and filters. Whole, they take a megabyte per table, which a small cache would evict and reload
    // for every row.
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    tables.set_metadata_block_size(8 << 10);
    tables.set_pin_top_level_index_and_filter(true);
    // Rows are small and read by key. An 8 KiB block compresses almost as well as a 16 KiB one and costs half as much
    // to read.
    tables.set_block_size(8 << 10);

    let mut options = match space {
        // Log entries arrive in key order per partition and incarnation, so each can be inserted after the previous one
        // without a search.
        Space::Log => Options::default().get_options_from_string(LOG_HINTS).expect("a valid RocksDB option"),
        _ => Options::default(),
    };
    let range_deletions = format!("memtable_max_range_deletions={RANGE_DELETIONS_MAX}");
    options = options.get_options_from_string(range_deletions.as_str()).expect("a valid RocksDB option");
    options.set_write_buffer_manager(buffers);
    // Log entries are trimmed within seconds, usually unread, so compressing them is wasted work.
    options.set_compression_type(if space == Space::Log { DBCompressionType::None } else { DBCompressionType::Lz4 });
    // Normally one buffer is being filled and at most one flushed. RocksDB throttles writers at five and stops them at
    // six, so a briefly busy machine causes no stall.
    options.set_max_write_buffer_number(6);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_compaction_bytes(limits.input_bytes);
    options.set_target_file_size_base(limits.table_bytes());
    // Any compaction filter, even the pacer, would otherwise make RocksDB rewrite every table each 30 days.
    options.set_periodic_compaction_seconds(0);
    // Compact a table early if half of any 10,000 consecutive entries are tombstones, so that scans need not skip them.
    options.add_compact_on_deletion_collector_factory(10_000, 5_000, 0.5);

    let write_buffer_bytes = write_buffer_bytes(space, memory_bytes);
    options.set_write_buffer_size(write_buffer_bytes / 256 * buffer_share);
    // Keys are hashed, so every four flushed tables are merged with the whole first sorted level. That level must
    // therefore be no larger than they are. RocksDB's default of 256 MiB suits only the largest write buffers.
    let base_level_bytes = if space == Space::Log { 256 << 20 } else { 4 * write_buffer_bytes as u64 };
    options.set_max_bytes_for_level_base(base_level_bytes.min(limits.base_level_bytes));

    match space {
        Space::Rows => {
            // Ten bits per key give 1% false positives. Filter both whole keys (for an absent row, such as each new set
            // member) and prefixes (for an absent object).
            tables.set_bloom_filter(10.0, false);
            tables.set_whole_key_filtering(true);
            options.set_prefix_extractor(SliceTransform::create_fixed_prefix(ROW_PREFIX_BYTES));
            options.set_memtable_prefix_bloom_ratio(0.1);
            options.set_memtable_whole_key_filtering(true);
            // `reclaim` collects the garbage in blob files. The other spaces hold no large values for long.
            options.set_enable_blob_files(true);
            options.set_min_blob_size(BLOB_BYTES_MIN);
            options.set_blob_file_size(BLOB_FILE_BYTES);
            options.set_blob_compression_type(DBCompressionType::Lz4);
            options.set_blob_cache(cache);
        }
        // Small and read by key.
        Space::Meta => tables.set_bloom_filter(10.0, false),
        // Read in order, so no Bloom filter.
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

/// Returns the number of level-0 tables at which a space has a compaction backlog.
pub(super) fn level0_tables_max(space: Space) -> u64 {
    if space == Space::Log { 2 * LOG_TABLES } else { LEVEL0_TABLES_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_buffers_follow_the_memory() {
        let rows_mib = |memory_mib: usize| write_buffer_bytes(Space::Rows, memory_mib << 20) >> 20;
        assert_eq!([32, 256, 2_048, 4_096, 8_192, 65_536].map(rows_mib), [4, 32, 64, 128, 256, 256]);
    }
}
