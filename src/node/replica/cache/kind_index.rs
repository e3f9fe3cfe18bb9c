//! The kind index: records which kinds of rows (counter, member, ...) each non-plain key has, in four bytes per key.
//!
//! The object cache holds only recently used keys, and the bitmap of `type_filter` fills up in a store of mixed types.
//! Without this index, every write to an uncached key would scan the store on every owner, only to learn the key's
//! type.
//!
//! A partition's key hashes are divided into four million buckets. The index lists each bucket that has a row other
//! than a register (a plain string value). The index is kept only in memory. Lookups build it a little at a time, in
//! hash order, so it *covers* only the buckets below a bound.
//!
//! Invariant: a covered bucket's mask (its set of row kinds) includes every kind that has rows. Every new row updates
//! the mask through [`KindIndex::note`]. Deletions do not, so a partition's index is rebuilt once it has doubled,
//! unless too few rows were deleted for that to shrink it.

use super::object_cache::Mask;
use crate::data::id::Partition;
use crate::data::path::{Component, split_row_key};
use crate::node::replica::Overlay;
use crate::node::replica::keys::upper_bound;
use crate::storage::{Extent, Space, StoreError};

/// The number of low bits of an index entry that flag row kinds, one bit per kind. The high bits are the bucket number.
const KIND_BITS: u32 = Component::ALL.len() as u32;
const BUCKETS: u32 = 1 << (32 - KIND_BITS);
/// The kind bits of a bucket that was too large to examine.
const UNKNOWN: u32 = (1 << KIND_BITS) - 1;

/// The maximum number of entries of one partition, which bounds the cost of an insertion.
const PARTITION_ENTRIES_MAX: usize = 1 << 16;
/// A partition's index is rebuilt once writes have doubled its number of entries and then added this many more.
const GROWTH_MIN: usize = 1_024;

/// One step of building the index reads about this many bytes of rows.
const STEP_BYTES: usize = 16 << 10;

/// One shard's in-memory index of the row kinds (counter, set member and so on) that exist in each key-hash bucket.
pub(in crate::node::replica) struct KindIndex {
    /// The index of each partition, by partition number.
    partitions: Vec<Buckets>,
    entries: usize,
    entries_max: usize,
}

#[derive(Default)]
struct Buckets {
    /// The entries, sorted.
    entries: Vec<u32>,
    /// The first bucket that the index does not cover.
    covered: u32,
    /// The number of entries that writes have added.
    added: usize,
    /// The number of rows other than registers that were deleted.
    deleted: usize,
    /// The number of upcoming [`KindIndex::extend`] calls to skip, to offset a large row read by the last extension.
    pause: usize,
}

/// Returns the partition and bucket of a row key or key prefix.
fn locate(prefix: &[u8]) -> (Partition, u32) {
    let [p0, p1, h0, h1, h2, h3] = prefix.first_chunk().copied().unwrap_or_default();
    (Partition(u16::from_be_bytes([p0, p1])), u32::from_be_bytes([h0, h1, h2, h3]) >> KIND_BITS)
}

fn bit(component: Component) -> u32 {
    1 << (component as u32 - 1)
}

impl Buckets {
    fn find(&self, bucket: u32) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&bucket, |entry| entry >> KIND_BITS)
    }

    /// Adds kind bits to a bucket. Returns true if the bucket had no entry.
    fn add(&mut self, bucket: u32, kinds: u32) -> bool {
        let found = self.find(bucket);
        match found {
            Ok(at) => self.entries[at] |= kinds,
            Err(at) => {
                if self.entries.len() == self.entries.capacity() {
                    self.entries.reserve_exact(4 + self.entries.len() / 8);
                }
                self.entries.insert(at, bucket << KIND_BITS | kinds);
            }
        }
        found.is_err()
    }
}

impl KindIndex {
    /// Creates an empty index that grows to about `bytes_max` bytes.
    pub fn new(bytes_max: u64) -> Self {
        Self { partitions: Vec::new(), entries: 0, entries_max: bytes_max as usize / size_of::<u32>() }
    }

    /// Returns the row kinds that the key with this row-key prefix may have, or `None` if the index does not know.
    pub fn mask(&self, prefix: &[u8]) -> Option<Mask> {
        let (partition, bucket) = locate(prefix);
        let buckets = self.partitions.get(usize::from(partition.0)).filter(|buckets| bucket < buckets.covered)?;
        let kinds = buckets.find(bucket).map_or(0, |at| buckets.entries[at] & UNKNOWN);
        let mut mask = Mask::of(Component::Register);
        Component::ALL.into_iter().filter(|component| kinds & bit(*component) != 0).for_each(|kind| mask.add(kind));
        (kinds != UNKNOWN).then_some(mask)
    }

    /// Records that a row other than a register is being written for the key with this row-key prefix.
    pub fn note(&mut self, prefix: &[u8], component: Component) {
        let (partition, bucket) = locate(prefix);
        let Some(buckets) =
            self.partitions.get_mut(usize::from(partition.0)).filter(|buckets| bucket < buckets.covered)
        else {
            return;
        };
        if !buckets.add(bucket, bit(component)) {
            return;
        }
        buckets.added += 1;
        self.entries += 1;
        let count = buckets.entries.len();
        let has_doubled = buckets.added > count - buckets.added + GROWTH_MIN;
        if has_doubled && buckets.deleted > count / 4
            || count > PARTITION_ENTRIES_MAX
            || self.entries > self.entries_max
        {
            self.forget(partition);
        }
    }

    /// Records the deletion of a row, after which the index may list a bucket that no longer has a matching row.
    pub fn note_deletion(&mut self, prefix: &[u8], component: Component) {
        if let Some(buckets) = self.partitions.get_mut(usize::from(locate(prefix).0.0)) {
            buckets.deleted += usize::from(component != Component::Register);
        }
    }

    /// Returns true if building the index has passed the key with this row-key prefix.
    pub fn covers(&self, prefix: &[u8]) -> bool {
        let (partition, bucket) = locate(prefix);
        self.partitions.get(usize::from(partition.0)).is_some_and(|buckets| bucket < buckets.covered)
    }

    /// Drops the index of a partition.
    pub fn forget(&mut self, partition: Partition) {
        let dropped = self.partitions.get_mut(usize::from(partition.0)).map(std::mem::take);
        self.entries -= dropped.map_or(0, |buckets| buckets.entries.len());
    }

    /// Indexes the next few buckets of a key's partition, after the index could not answer a lookup of that key. Does
    /// nothing once the whole index or the partition's part is three quarters full, to leave capacity for writes.
    ///
    /// No request needs these rows, so none waits for the disk on their account. The rehearsal of a later one loads them.
    pub fn extend(&mut self, overlay: &Overlay, prefix: &[u8]) -> Result<(), StoreError> {
        if self.entries >= self.entries_max / 4 * 3 {
            return Ok(());
        }
        let (partition, _) = locate(prefix);
        let number = usize::from(partition.0);
        if self.partitions.len() <= number {
            self.partitions.resize_with(number + 1, Buckets::default);
        }
        let buckets = &mut self.partitions[number];
        if buckets.covered == BUCKETS || buckets.entries.len() >= PARTITION_ENTRIES_MAX / 4 * 3 {
            return Ok(());
        }
        if buckets.pause > 0 {
            buckets.pause -= 1;
            return Ok(());
        }
        let (start, first) = (partition.0.to_be_bytes(), buckets.covered);
        let from = [&start[..], &(first << KIND_BITS).to_be_bytes()].concat();
        let rest = Extent::range(Space::Rows, from.clone(), upper_bound(&start), usize::MAX);
        if !overlay.store().is_cached(&Extent { bytes_max: STEP_BYTES, ..rest }) {
            return Ok(());
        }
        let (mut found, mut bytes, mut end) = (Vec::new(), 0, BUCKETS);
        overlay.scan(Space::Rows, &from, &upper_bound(&start), &mut |at, value| {
            let (_, bucket) = locate(at);
            if bytes >= STEP_BYTES {
                end = bucket;
                return false;
            }
            bytes += at.len() + value.len();
            match split_row_key(at) {
                Some((_, Component::Register, _)) => {}
                Some((_, component, _)) => found.push((bucket, bit(component))),
                None => found.push((bucket, UNKNOWN)),
            }
            true
        })?;
        // The next step starts at the bucket in which this one stopped, unless that bucket alone exceeds a step.
        if end == first {
            found.push((first, UNKNOWN));
            end += 1;
        }
        for (bucket, kinds) in found.into_iter().filter(|(bucket, _)| *bucket < end) {
            self.entries += usize::from(buckets.add(bucket, kinds));
        }
        buckets.covered = end;
        buckets.pause = (bytes / STEP_BYTES).saturating_sub(1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Key;
    use crate::data::path::{KeyPrefix, Path, key_prefix, row_key};
    use crate::storage::{MemoryStore, Storage};

    fn prefix(name: impl ToString) -> KeyPrefix {
        key_prefix(Partition(3), &Key::new(name.to_string()))
    }

    fn put(overlay: &mut Overlay, prefix: &[u8], component: Component, member: usize) {
        overlay.put(Space::Rows, row_key(prefix, &Path::new(component, member.to_string())), vec![0; 100]);
    }

    #[test]
    fn lookups_build_the_index_in_steps_and_writes_keep_it_current() {
        let store = MemoryStore::new();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let kind = |number: usize| [Component::Register, Component::Counter, Component::Member][number % 3];
        (0..900).for_each(|number| put(&mut overlay, &prefix(number), kind(number), 0));
        (0..1_000).for_each(|member| put(&mut overlay, &prefix("large"), Component::Field, member));
        let mut index = KindIndex::new(1 << 20);
        let known = |index: &KindIndex| (0..900).filter(|number| index.mask(&prefix(number)).is_some()).count();
        index.extend(&overlay, &prefix(0)).unwrap();
        assert!((1..200).contains(&known(&index)), "one step reads only a part");
        (0..20).for_each(|_| index.extend(&overlay, &prefix(0)).unwrap());
        for number in 0..900 {
            let mut wanted = Mask::of(Component::Register);
            wanted.add(kind(number));
            assert_eq!(index.mask(&prefix(number)), Some(wanted));
        }
        assert_eq!(index.mask(&prefix("large")), None);
        assert!(index.mask(&prefix("new")).is_some_and(Mask::is_plain));
        index.note(&prefix("new"), Component::Deadline);
        assert!(index.mask(&prefix("new")).is_some_and(|mask| mask.has_any(&[Component::Deadline])));
    }

    #[test]
    fn a_partition_that_only_grows_is_scanned_once() {
        let mut index = KindIndex::new(1 << 20);
        index.extend(&Overlay::new(&MemoryStore::new() as &dyn Storage), &prefix(0)).unwrap();
        (0..10_000).for_each(|number| index.note(&prefix(number), Component::Counter));
        assert!((0..10_000).all(|number| index.mask(&prefix(number)).is_some_and(|mask| !mask.is_plain())));
    }

    #[test]
    fn keys_that_come_and_go_do_not_fill_the_index() {
        let store = MemoryStore::new();
        let overlay = Overlay::new(&store as &dyn Storage);
        for (bytes_max, entries_max) in [(1 << 20, GROWTH_MIN), (400, 100)] {
            let mut index = KindIndex::new(bytes_max);
            for number in 0..10_000 {
                index.extend(&overlay, &prefix(number)).unwrap();
                assert!(index.mask(&prefix(number)).is_some());
                index.note(&prefix(number), Component::Member);
                assert!(index.mask(&prefix(number)).is_none_or(|mask| !mask.is_plain()));
                index.note_deletion(&prefix(number), Component::Member);
                assert!(index.entries <= entries_max);
            }
        }
    }
}
