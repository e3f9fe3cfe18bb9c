//! Bounds and estimates the disk space that compactions need. A compaction's input stays on disk until its output is
//! complete, so the number and size of the compactions must follow the size of the disk.

use rocksdb::DB;
use rocksdb::properties::{BASE_LEVEL, LEVELSTATS};

use super::family;
use super::files::space_property;
use crate::storage::contract::Space;

/// The range of one compaction's input limit. RocksDB's default is 1.6 GB.
const INPUT_BYTES_MIN: u64 = 16 << 20;
const INPUT_BYTES_MAX: u64 = 256 << 20;
/// The jobs that run no ordinary compaction: one flushes, and one merges level 0 into the base level.
const OTHER_JOBS: u64 = 2;
const JOBS_MAX: u64 = 16;

/// The limits of a store's compactions. From a capacity of 512 MiB on, the ordinary compactions together need at most a
/// tenth of it, and the base level's target is at most a sixteenth.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionLimits {
    /// The number of threads that flush and compact.
    pub jobs: u64,
    /// The input limit of one compaction. RocksDB may double it if that saves another compaction.
    pub input_bytes: u64,
    /// The largest target size of the base level, into which RocksDB merges level 0.
    pub base_level_bytes: u64,
}

impl CompactionLimits {
    /// `threads` counts the node's worker threads, and `capacity_bytes` is the size to which the store can grow.
    pub(super) fn new(threads: u16, capacity_bytes: u64) -> Self {
        let input_bytes = (capacity_bytes / 32).clamp(INPUT_BYTES_MIN, INPUT_BYTES_MAX);
        let affordable = OTHER_JOBS + capacity_bytes / 10 / (2 * input_bytes);
        let jobs = u64::from(threads / 2).min(affordable).clamp(OTHER_JOBS + 1, JOBS_MAX);
        Self { jobs, input_bytes, base_level_bytes: (capacity_bytes / 16).max(2 * INPUT_BYTES_MIN) }
    }

    /// Returns the size at which a table ends.
    pub(super) fn table_bytes(self) -> u64 {
        self.input_bytes / 4
    }

    /// Estimates the bytes that compactions of `spaces` may write before their input can be deleted. `tables` has the
    /// sizes of the table files. The result never exceeds the size of the spaces.
    pub(super) fn reserve_bytes(self, spaces: &[Levels], tables: &[u64]) -> u64 {
        // A compaction reads whole tables, and those may have been written under a higher limit.
        let largest = tables.iter().copied().max().unwrap_or(0);
        let each = (self.input_bytes + 2 * largest).clamp(2 * self.input_bytes, 2 * INPUT_BYTES_MAX);
        let merged: u64 = spaces.iter().map(|levels| levels.merged_bytes).sum();
        let total: u64 = spaces.iter().map(|levels| levels.total_bytes).sum();
        total.min(merged + (self.jobs - OTHER_JOBS) * each)
    }
}

/// The sizes of one space's levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Levels {
    /// Level 0 and the base level, which RocksDB merges all at once. Under heavy writes both grow far beyond their
    /// targets; 1.8 GB has been observed. After a full sync the base level is empty, and the last level has all rows.
    merged_bytes: u64,
    total_bytes: u64,
}

impl Levels {
    pub(super) fn of(db: &DB, space: Space) -> Self {
        let statistics = db.property_value_cf(family(db, space), LEVELSTATS).ok().flatten().unwrap_or_default();
        Self::parse(&statistics, space_property(db, space, BASE_LEVEL) as usize)
    }

    /// Parses RocksDB's level statistics: two header lines, then `level files size(MB)` per level.
    fn parse(statistics: &str, base_level: usize) -> Self {
        let bytes = |line: &str| Some(line.split_whitespace().nth(2)?.parse::<u64>().ok()? << 20);
        let levels: Vec<u64> = statistics.lines().skip(2).filter_map(bytes).collect();
        // The levels between level 0 and the base level are empty.
        Self { merged_bytes: levels.iter().take(base_level.saturating_add(1)).sum(), total_bytes: levels.iter().sum() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_base_level_is_merged_with_level_0() {
        let statistics = "Level Files Size(MB)\n-----\n  0  2  12\n  1  0  0\n  2  40  2600\n";
        let limits = CompactionLimits::new(1, u64::MAX);
        let reserve_mib = |base_level| limits.reserve_bytes(&[Levels::parse(statistics, base_level)], &[]) >> 20;
        assert_eq!([1, 2].map(reserve_mib), [12 + 512, 2_612]);
        assert_eq!(limits.reserve_bytes(&[Levels::parse("", 0)], &[]), 0);
    }

    #[test]
    fn jobs_follow_the_threads() {
        assert_eq!([1, 2, 8, 32, 128].map(|threads| CompactionLimits::new(threads, 1 << 40).jobs), [3, 3, 4, 16, 16]);
    }

    #[test]
    fn a_store_can_fill_four_fifths_of_any_disk_with_any_threads() {
        for (capacity, threads) in (29..44).flat_map(|bits| [1, 8, 32, 256].map(|threads| (1_u64 << bits, threads))) {
            let limits = CompactionLimits::new(threads, capacity);
            let levels = Levels { merged_bytes: limits.base_level_bytes, total_bytes: capacity / 5 * 4 };
            assert!(limits.reserve_bytes(&[levels], &[2 * limits.table_bytes()]) < capacity / 5, "{limits:?}");
        }
    }

    #[test]
    fn tables_from_a_larger_disk_raise_the_reserve() {
        let (limits, levels) = (CompactionLimits::new(1, 1 << 30), Levels { merged_bytes: 0, total_bytes: 700 << 20 });
        assert_eq!([8, 64].map(|mib: u64| limits.reserve_bytes(&[levels], &[mib << 20]) >> 20), [64, 160]);
    }
}
