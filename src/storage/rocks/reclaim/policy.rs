//! Decides when the space that a flush or compaction frees is worth its cost.

/// The interval between two reviews of the store, in seconds.
pub(super) const REVIEW_SECONDS: u64 = 5;
/// Less garbage than this is not worth any work.
const BYTES_MIN: u64 = 256 << 10;
const ENTRIES_MIN: u64 = 4_096;
/// A space with at most this many bytes of tables is compacted after any change. One deleted row can hold a large part
/// of so small a space. So it can if the tables are less than a quarter of the size of the blob files.
const SMALL_BYTES_MAX: u64 = 64 << 20;
/// The average rate at which a small space is rewritten.
const SMALL_BYTES_PER_SECOND: u64 = 256 << 10;
/// One collection may copy this many bytes of blobs, or as many as the tables have, which it must rewrite too.
const COLLECTION_BYTES: u64 = 256 << 20;
/// Blob files are merged if there are more than this many, plus one for each MiB of the space.
const BLOB_FILES_MAX: u64 = 256;

/// The contents of one space.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Usage {
    pub table_bytes: u64,
    /// The number of values in the last level.
    pub old_entries: u64,
    /// The number of deletion markers, and of values above the last level. Each may hide an old entry.
    pub new_entries: u64,
    pub blob_files: u64,
    pub blob_bytes: u64,
    /// The part of `blob_bytes` that compactions have found to be unused.
    pub blob_garbage_bytes: u64,
}

/// The changes to one space since it was last compacted in full.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Changes {
    seconds: u64,
    /// The bytes of tables that range deletions have covered.
    dropped_bytes: u64,
    /// True if an earlier process has left range deletions, whose extent is unknown.
    pub has_old_ranges: bool,
}

impl Changes {
    /// Records one interval, in which the store wrote `writes` entries and range deletions covered `dropped_bytes` of
    /// this space. Returns true if the space should be compacted.
    ///
    /// A large space waits until a burst of changes has ended, so that one compaction serves the whole burst.
    pub(super) fn review(&mut self, usage: &Usage, writes: u64, dropped_bytes: u64) -> bool {
        self.seconds += REVIEW_SECONDS;
        self.dropped_bytes += dropped_bytes;
        let &Usage { table_bytes, old_entries, new_entries, blob_bytes, .. } = usage;
        let is_negligible = table_bytes + blob_bytes < BYTES_MIN && new_entries < ENTRIES_MIN;
        let is_cheap = table_bytes <= SMALL_BYTES_MAX.max(blob_bytes / 4).min(self.seconds * SMALL_BYTES_PER_SECOND);
        let is_dropped = self.dropped_bytes > table_bytes / 16 && dropped_bytes <= self.dropped_bytes / 4;
        let is_replaced = new_entries > old_entries / 4 && writes <= new_entries / 16;
        new_entries > 0 && !is_negligible && (is_cheap || is_dropped || is_replaced || self.has_old_ranges)
    }

    /// Returns the free space that a compaction needs, if one of its steps reads up to `step_bytes`. It rewrites no
    /// deleted range, so a nearly full disk can still free the partitions that have moved away.
    pub(super) fn needed_bytes(&self, usage: &Usage, step_bytes: u64) -> u64 {
        step_bytes.min(usage.table_bytes.saturating_sub(self.dropped_bytes))
    }
}

/// Returns true if the write-ahead log is so large a part of the store that the write buffers should be flushed.
pub(super) fn should_flush(log_bytes: u64, data_bytes: u64) -> bool {
    log_bytes > BYTES_MIN.max(data_bytes / 2)
}

/// Returns true if the blob files hold enough garbage, or are so many, that their live values should be copied.
pub(super) fn should_collect_blobs(usage: &Usage) -> bool {
    usage.blob_garbage_bytes > BYTES_MIN.max(usage.blob_bytes / 4).max(usage.table_bytes / 16)
        || usage.blob_files > BLOB_FILES_MAX + ((usage.blob_bytes + usage.table_bytes) >> 20)
}

/// Returns how many blob files one collection may copy. `sizes` lists the files, oldest first.
pub(super) fn blob_files_to_copy(usage: &Usage, sizes: &[u64], free_bytes: u64) -> usize {
    let bytes_max = COLLECTION_BYTES.max(usage.table_bytes).min(free_bytes / 2);
    if usage.blob_bytes.saturating_sub(usage.blob_garbage_bytes) <= bytes_max {
        return sizes.len();
    }
    let mut bytes = 0;
    let fits = |size: &&u64| {
        bytes += **size;
        bytes <= bytes_max
    };
    sizes.iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large(new_entries: u64) -> Usage {
        Usage { table_bytes: 100 << 30, old_entries: 1_000_000_000, new_entries, ..Usage::default() }
    }

    #[test]
    fn a_large_space_is_compacted_only_after_a_burst_that_changed_much_of_it() {
        let mut changes = Changes::default();
        assert!((0..1_000_000).all(|_| !changes.review(&large(120_000_000), 0, 0)), "the levels' usual proportions");
        assert!(!changes.review(&large(400_000_000), 100_000_000, 0));
        assert!(changes.review(&large(400_000_000), 1_000, 0));
        assert!(!changes.review(&large(500), 500, 50 << 30));
        assert!(changes.review(&large(500), 0, 0));
    }

    #[test]
    fn a_small_space_is_rewritten_at_a_bounded_rate_and_only_after_a_change() {
        let reviews = |new_entries| {
            let (mut changes, usage) = (Changes::default(), Usage { table_bytes: 10 << 20, ..large(new_entries) });
            (1..1_000).find(|_| changes.review(&usage, 0, 0))
        };
        assert_eq!((reviews(0), reviews(1)), (None, Some(8)));
    }

    #[test]
    fn deleted_ranges_need_no_free_space_and_one_deleted_blob_is_found() {
        let (mut changes, usage) = (Changes::default(), Usage { table_bytes: 400 << 20, ..large(1) });
        changes.review(&usage, 1, 390 << 20);
        assert_eq!(changes.needed_bytes(&usage, 400 << 20), 10 << 20);
        let (mut changes, usage) = (Changes::default(), Usage { blob_bytes: 10 << 30, ..usage });
        assert!((0..1_000).any(|_| changes.review(&usage, 0, 0)));
    }

    #[test]
    fn a_blob_collection_fits_the_free_space() {
        let usage = Usage { blob_bytes: 6_400 << 20, blob_garbage_bytes: 3_200 << 20, ..Usage::default() };
        let files = [0, 200 << 20, u64::MAX].map(|free_bytes| blob_files_to_copy(&usage, &[64 << 20; 100], free_bytes));
        assert_eq!(files, [0, 1, 4]);
    }
}
