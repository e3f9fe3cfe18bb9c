//! Keeps the cost of a row scan proportional to the rows that exist, however many were deleted or overwritten.
//!
//! An LSM engine keeps a deleted row and its tombstone until they are compacted, and every scan must step over both. A
//! set used as a job queue can hold ten members among a hundred thousand such entries. Compaction does not help while
//! they are still in the memtable.
//!
//! So each scan counts its steps. If a key range turns out to be *sparse*, needing many steps per row, its rows are
//! copied into this cache, and later scans of that range do not touch the engine. Commits keep the copy current, so
//! further churn in the range costs readers nothing.
//!
//! One instance serves the rows. Another serves the indexes, in which a stack or a priority queue leaves the same trail.
//!
//! Invariants:
//! 1. Within a cached range, the cache has exactly the keys that the engine has.
//! 2. A partition's lock is held throughout every scan of it and every commit to it, so a scan sees all of a batch or
//!    none of it. Lanes own separate partitions and do not contend.
//! 3. The cache holds only copies. Dropping any partition's ranges is always safe.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::INDEX_TAG;
use super::contract::{Batch, Op, Space, StoreError, Visitor, prefix_end};
use super::memory::within;

/// A key range is sparse, and so is cached, if a scan of it steps over more than
/// `STEPS_PER_ROW * live rows + STEPS_PER_SEEK` RocksDB entries, live or deleted.
const STEPS_PER_ROW: u64 = 3;
/// The approximate cost of starting a RocksDB scan, as the number of entries that could be stepped over in that time.
const STEPS_PER_SEEK: u64 = 16;
/// A scan decides what to cache in chunks of up to this many rows, so that only the parts of a large collection that
/// consist mostly of deleted entries are cached.
const CHUNK_ROWS: usize = 64;
/// A chunk of scanned rows, which is cached or not as a whole, ends once it has buffered this many bytes, even if it
/// has fewer than [`CHUNK_ROWS`] rows.
const CHUNK_BYTES: usize = 64 << 10;
/// The largest row value that is cached. For a larger one only the key is cached, and the value is read by a point
/// lookup, which tombstones do not slow down.
const VALUE_BYTES_MAX: usize = 256;
/// The estimated memory overhead of one cached row or range.
const ENTRY_BYTES: usize = 96;
/// The number of separately locked slots in the cache: one for each partition of the largest possible cluster.
const SLOTS: usize = 16_384;

/// The keys that one cache serves: those of `space` that start with `tag`, which a partition's number follows.
#[derive(Clone, Copy)]
pub(super) struct Region {
    space: Space,
    tag: &'static [u8],
}

/// Read access to the space of a [`Region`] in the engine.
pub(super) trait Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError>;

    fn scan_back(&self, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError>;

    /// Returns a running count of the entries, live or dead, that scans on this thread have stepped over.
    fn steps(&self) -> u64;
}

/// An in-memory copy of the key ranges in which the engine holds far more dead entries than rows.
pub(super) struct SparseCache {
    region: Region,
    slots: Box<[Mutex<Slot>]>,
    bytes: AtomicUsize,
    bytes_max: usize,
    /// The number of per-partition slots that eviction has visited. It selects the next slot to clear, round robin.
    next_victim: AtomicUsize,
}

/// The cached ranges of one partition, if it has any.
type Slot = Option<Box<Cached>>;

#[derive(Default)]
struct Cached {
    /// Maps the inclusive start of each cached range to its exclusive end. Ranges neither overlap nor touch.
    ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    /// All rows within the cached `ranges`, by key. `None` stands for a value that is above [`VALUE_BYTES_MAX`] and
    /// must be read from the engine.
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
}

/// The rows that a scan of the engine has visited since the key `from`.
struct Chunk {
    from: Vec<u8>,
    /// The engine's count of entries stepped over ([`Rows::steps`]) when the scan was at this chunk's start key.
    steps_before: u64,
    /// The keys of the chunk's rows and those values that are small enough to cache, concatenated.
    data: Vec<u8>,
    /// The length of each row's key, and of its value if that is in `data`.
    lengths: Vec<(usize, Option<usize>)>,
}

impl SparseCache {
    /// Creates a cache that uses about `bytes_max` bytes at most.
    pub(super) fn new(region: Region, bytes_max: usize) -> Self {
        Self {
            region,
            slots: (0..SLOTS).map(|_| Mutex::default()).collect(),
            bytes: AtomicUsize::new(0),
            bytes_max,
            next_victim: AtomicUsize::new(0),
        }
    }

    /// Scans rows like [`Storage::scan`](super::Storage::scan), reading cached ranges from memory and the rest from
    /// `engine`. A scan that spans partitions bypasses the cache.
    pub(super) fn scan(&self, engine: &impl Rows, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if !self.region.is_within_partition(from, to) {
            return engine.scan(from, to, visit);
        }
        let mut slot = self.lock(self.region.slot_of(from));
        let mut next = Some(from.to_vec());
        while let Some(at) = next.filter(|at| at.as_slice() < to) {
            next = match slot.as_deref().and_then(|cached| Some((cached, cached.range_end(&at)?))) {
                Some((cached, end)) => {
                    let end = end.min(to);
                    visit_cached(engine, cached.rows.range::<[u8], _>(within(&at, end)), visit)?.then(|| end.to_vec())
                }
                None => self.scan_engine(&mut slot, engine, at, to, visit)?,
            };
        }
        drop(slot);
        self.evict();
        Ok(())
    }

    /// Like [`Self::scan`], in descending order.
    pub(super) fn scan_back(
        &self,
        engine: &impl Rows,
        from: &[u8],
        to: &[u8],
        visit: Visitor,
    ) -> Result<(), StoreError> {
        if !self.region.is_within_partition(from, to) {
            return engine.scan_back(from, to, visit);
        }
        let mut slot = self.lock(self.region.slot_of(from));
        let mut next = Some(to.to_vec());
        while let Some(at) = next.filter(|at| at.as_slice() > from) {
            next = match slot.as_deref().and_then(|cached| Some((cached, cached.range_before(&at)?))) {
                Some((cached, (start, end))) if *end >= at => {
                    let start = start.as_slice().max(from);
                    visit_cached(engine, cached.rows.range::<[u8], _>(within(start, &at)).rev(), visit)?
                        .then(|| start.to_vec())
                }
                _ => self.scan_engine_back(&mut slot, engine, from, &at, visit)?,
            };
        }
        drop(slot);
        self.evict();
        Ok(())
    }

    /// Calls `write`, which must commit `batch` to the engine, and applies the batch to the cached ranges.
    pub(super) fn commit<E>(&self, batch: &Batch, write: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut touched: Vec<usize> = batch.ops().filter_map(|op| self.region.slots_of(op)).flatten().collect();
        // Locking in ascending order rules out deadlock.
        touched.sort_unstable();
        touched.dedup();
        let mut slots: Vec<_> = touched.iter().map(|index| self.lock(*index)).collect();
        let result = write();
        if result.is_err() {
            // The engine may or may not have applied the batch.
            slots.iter_mut().for_each(|slot| self.clear(slot));
        } else if slots.iter().any(|slot| slot.is_some()) {
            for op in batch {
                for index in self.region.slots_of(op).into_iter().flatten() {
                    self.apply(&mut slots[touched.partition_point(|other| *other < index)], op);
                }
            }
        }
        drop(slots);
        self.evict();
        result
    }

    /// Drops all cached ranges, because the engine has changed in another way than by a commit.
    pub(super) fn clear_all(&self) {
        if self.bytes.load(Ordering::Relaxed) > 0 {
            (0..SLOTS).for_each(|index| self.clear(&mut self.lock(index)));
        }
    }

    /// Scans the engine from `from` to the next cached range or to `to`, and caches the parts that consist mostly of
    /// dead entries. Returns the key at which to continue, or `None` if the scan is over.
    fn scan_engine(
        &self,
        slot: &mut Slot,
        engine: &impl Rows,
        from: Vec<u8>,
        to: &[u8],
        visit: Visitor,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let next_range = slot.as_deref().and_then(|cached| cached.next_start(&from, to)).map(<[u8]>::to_vec);
        let end = next_range.as_deref().unwrap_or(to);
        let mut chunk = Chunk::new(from.clone(), engine.steps());
        let mut keep_going = true;
        engine.scan(&from, end, &mut |key, value| {
            chunk.push(key, value);
            keep_going = visit(key, value);
            if !keep_going || chunk.is_full() {
                let after_key = [key, &[0]].concat();
                let steps = engine.steps();
                self.insert_if_sparse(slot, &chunk, &after_key, steps);
                chunk.restart(after_key, steps);
            }
            keep_going
        })?;
        if !keep_going {
            return Ok(None);
        }
        // Each gap between cached ranges costs a scan one more seek. Charging for it closes the small gaps.
        let extra_steps = if next_range.is_some() { 2 * STEPS_PER_SEEK } else { 0 };
        self.insert_if_sparse(slot, &chunk, end, engine.steps() + extra_steps);
        Ok(next_range)
    }

    /// Like [`Self::scan_engine`], from `to` down to the previous cached range or to `from`.
    fn scan_engine_back(
        &self,
        slot: &mut Slot,
        engine: &impl Rows,
        from: &[u8],
        to: &[u8],
        visit: Visitor,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let previous = slot.as_deref().and_then(|cached| cached.range_before(to));
        let next_range = previous.map(|(_, end)| end).filter(|end| end.as_slice() > from).cloned();
        let start = next_range.as_deref().unwrap_or(from);
        // A chunk's start is known only when the chunk ends.
        let (mut chunk, mut end, mut keep_going) = (Chunk::new(Vec::new(), engine.steps()), to.to_vec(), true);
        engine.scan_back(start, to, &mut |key, value| {
            chunk.push(key, value);
            keep_going = visit(key, value);
            if !keep_going || chunk.is_full() {
                let steps = engine.steps();
                chunk.from = key.to_vec();
                self.insert_if_sparse(slot, &chunk, &end, steps);
                end = std::mem::take(&mut chunk.from);
                chunk.restart(Vec::new(), steps);
            }
            keep_going
        })?;
        if !keep_going {
            return Ok(None);
        }
        chunk.from = start.to_vec();
        let extra_steps = if next_range.is_some() { 2 * STEPS_PER_SEEK } else { 0 };
        self.insert_if_sparse(slot, &chunk, &end, engine.steps() + extra_steps);
        Ok(next_range)
    }

    /// Caches the range from the chunk's start to `to` if it consists mostly of dead entries. `steps` is the engine's
    /// count of entries stepped over ([`Rows::steps`]) when the scan reached `to`.
    fn insert_if_sparse(&self, slot: &mut Slot, chunk: &Chunk, to: &[u8], steps: u64) {
        let steps_max = STEPS_PER_SEEK + STEPS_PER_ROW * chunk.lengths.len() as u64;
        let is_sparse = steps.saturating_sub(chunk.steps_before) > steps_max;
        if is_sparse && chunk.from.as_slice() < to && !self.is_over_limit() {
            self.update(slot.get_or_insert_default(), |cached| cached.insert(chunk, to));
        }
    }

    fn apply(&self, slot: &mut Slot, op: &Op) {
        let Some(cached) = slot else { return };
        match op {
            Op::Put { key, value, .. } if cached.range_end(key).is_some() => {
                self.update(cached, |cached| cached.put(key, small(value)));
            }
            Op::Put { .. } => {}
            Op::Delete { key, .. } => self.update(cached, |cached| cached.delete(key)),
            Op::DeleteRange { .. } => self.clear(slot),
        }
    }

    /// Runs `change` on one partition's cached ranges, and adds the change in their size to the cache's total size.
    fn update(&self, cached: &mut Cached, change: impl FnOnce(&mut Cached)) {
        let before = cached.bytes;
        change(cached);
        // Atomic addition wraps, so a wrapped negative difference subtracts.
        self.bytes.fetch_add(cached.bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    fn clear(&self, slot: &mut Slot) {
        if let Some(cached) = slot.take() {
            self.bytes.fetch_sub(cached.bytes, Ordering::Relaxed);
        }
    }

    fn is_over_limit(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Drops whole partitions in turn until the cache is within its limit, skipping those that are in use.
    fn evict(&self) {
        for _ in (0..SLOTS).take_while(|_| self.is_over_limit()) {
            let victim = self.next_victim.fetch_add(1, Ordering::Relaxed) % SLOTS;
            if let Ok(mut slot) = self.slots[victim].try_lock() {
                self.clear(&mut slot);
            }
        }
    }

    fn lock(&self, index: usize) -> MutexGuard<'_, Slot> {
        // Only a scan's visitor can panic under the lock, and the slot is consistent whenever the visitor runs.
        self.slots[index].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cached {
    /// Returns the end of the cached range that contains `key`.
    fn range_end(&self, key: &[u8]) -> Option<&[u8]> {
        let (_, end) = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < end.as_slice()).then_some(end.as_slice())
    }

    /// Returns the start of the first cached range that starts in `from..to`.
    fn next_start(&self, from: &[u8], to: &[u8]) -> Option<&[u8]> {
        self.ranges.range::<[u8], _>(within(from, to)).next().map(|(start, _)| start.as_slice())
    }

    /// Returns the last cached range that starts before `key`.
    fn range_before(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.ranges.range::<[u8], _>((Unbounded, Excluded(key))).next_back()
    }

    /// Caches the range from the chunk's start to `to`, merging it with adjacent ranges. It must overlap no cached one.
    fn insert(&mut self, chunk: &Chunk, to: &[u8]) {
        let mut data = chunk.data.as_slice();
        for &(key_bytes, value_bytes) in &chunk.lengths {
            let (key, rest) = data.split_at(key_bytes);
            let (value, rest) = rest.split_at(value_bytes.unwrap_or(0));
            self.put(key, value_bytes.map(|_| value));
            data = rest;
        }
        let previous = self.range_before(&chunk.from);
        let start = previous.filter(|(_, end)| **end == chunk.from).map_or(&chunk.from, |(start, _)| start).clone();
        self.remove_range(&start);
        let end = self.remove_range(to).unwrap_or_else(|| to.to_vec());
        self.bytes += ENTRY_BYTES + start.len() + end.len();
        self.ranges.insert(start, end);
    }

    /// Removes the bounds, but not the rows, of the range that starts at `start`. Returns its end.
    fn remove_range(&mut self, start: &[u8]) -> Option<Vec<u8>> {
        let end = self.ranges.remove(start)?;
        self.bytes -= ENTRY_BYTES + start.len() + end.len();
        Some(end)
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += row_bytes(key, value);
        if let Some(old) = self.rows.insert(key.to_vec(), value.map(<[u8]>::to_vec)) {
            self.bytes -= row_bytes(key, old.as_deref());
        }
    }

    fn delete(&mut self, key: &[u8]) {
        if let Some(old) = self.rows.remove(key) {
            self.bytes -= row_bytes(key, old.as_deref());
        }
    }
}

impl Chunk {
    fn new(from: Vec<u8>, steps_before: u64) -> Self {
        Self { from, steps_before, data: Vec::new(), lengths: Vec::new() }
    }

    /// Starts the next chunk, reusing the buffers.
    fn restart(&mut self, from: Vec<u8>, steps_before: u64) {
        (self.from, self.steps_before) = (from, steps_before);
        self.data.clear();
        self.lengths.clear();
    }

    fn push(&mut self, key: &[u8], value: &[u8]) {
        let value = small(value);
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value.unwrap_or_default());
        self.lengths.push((key.len(), value.map(<[u8]>::len)));
    }

    fn is_full(&self) -> bool {
        self.lengths.len() >= CHUNK_ROWS || self.data.len() >= CHUNK_BYTES
    }
}

/// Returns `value` if it is small enough to cache.
fn small(value: &[u8]) -> Option<&[u8]> {
    (value.len() <= VALUE_BYTES_MAX).then_some(value)
}

fn row_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    ENTRY_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

/// Visits cached rows. Returns false if the visitor stopped.
fn visit_cached<'a>(
    engine: &impl Rows,
    rows: impl Iterator<Item = (&'a Vec<u8>, &'a Option<Vec<u8>>)>,
    visit: Visitor,
) -> Result<bool, StoreError> {
    for (key, value) in rows {
        let keep_going = match value {
            Some(value) => visit(key, value),
            None => engine.get(key)?.is_none_or(|value| visit(key, &value)),
        };
        if !keep_going {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Region {
    pub const ROWS: Self = Self { space: Space::Rows, tag: &[] };
    pub const INDEXES: Self = Self { space: Space::Meta, tag: &[INDEX_TAG] };

    pub fn contains(self, space: Space, key: &[u8]) -> bool {
        space == self.space && key.starts_with(self.tag)
    }

    /// Returns the index of the cache slot for a key's partition. A greater key never has a lower slot.
    fn slot_of(self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(self.tag) else { return if key < self.tag { 0 } else { SLOTS - 1 } };
        let byte = |at: usize| rest.get(at).copied().unwrap_or(0);
        usize::from(u16::from_be_bytes([byte(0), byte(1)])).min(SLOTS - 1)
    }

    /// Returns the cache slots (one per partition) whose entries `op` may change, if any.
    fn slots_of(self, op: &Op) -> Option<RangeInclusive<usize>> {
        match op {
            Op::Put { space, key, .. } | Op::Delete { space, key } => {
                self.contains(*space, key).then(|| self.slot_of(key)..=self.slot_of(key))
            }
            Op::DeleteRange { space, from, to } => {
                (*space == self.space && to[..] > *self.tag).then(|| self.slot_of(from)..=self.slot_of(to))
            }
        }
    }

    /// Returns true if all keys in `from..to` start with the tag and the same two bytes, the partition number.
    fn is_within_partition(self, from: &[u8], to: &[u8]) -> bool {
        let Some(partition) = from.get(..self.tag.len() + 2).filter(|it| it.starts_with(self.tag)) else {
            return false;
        };
        to.starts_with(partition) || prefix_end(partition).is_some_and(|end| to <= end.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;
    use crate::storage::contract::tests::page;
    use crate::storage::{MemoryStore, Storage};

    /// An engine that claims `steps_per_scan` steps for each scan and `steps_per_row` for each row visited.
    #[derive(Default)]
    struct Engine {
        store: MemoryStore,
        steps: Cell<u64>,
        steps_per_scan: Cell<u64>,
        steps_per_row: Cell<u64>,
    }

    impl Rows for Engine {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.store.get(Space::Rows, key)
        }

        fn scan(&self, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
            self.steps.set(self.steps.get() + self.steps_per_scan.get());
            self.store.scan(Space::Rows, from, to, &mut |key, value| {
                self.steps.set(self.steps.get() + self.steps_per_row.get());
                visit(key, value)
            })
        }

        fn scan_back(&self, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
            self.steps.set(self.steps.get() + self.steps_per_scan.get());
            self.store.scan_back(Space::Rows, from, to, visit)
        }

        fn steps(&self) -> u64 {
            self.steps.get()
        }
    }

    #[derive(Clone, Debug)]
    enum StoreAction {
        /// Commits a batch. If the flag is set, the engine applies it but reports an error.
        Commit(Vec<Op>, bool),
        /// Scans a range up to a row limit. The flag makes the engine report the range as sparse.
        Scan(Bytes, Bytes, usize, bool),
    }

    /// Generates short keys around partition boundaries, including partitions that share the last slot.
    fn key() -> impl Strategy<Value = Bytes> {
        let partitions: Vec<&[u8]> =
            vec![&[0, 255], &[0, 255], &[0, 255], &[1, 0], &[1], &[], &[255, 254], &[255, 255]];
        (proptest::sample::select(partitions), proptest::collection::vec(0..3_u8, 0..3))
            .prop_map(|(partition, rest)| Bytes::from([partition, rest.as_slice()].concat()))
    }

    fn step() -> impl Strategy<Value = StoreAction> {
        let space = || proptest::sample::select(vec![Space::Rows, Space::Rows, Space::Rows, Space::Log]);
        let value = (any::<u8>(), proptest::sample::select(vec![0, 1, VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1]))
            .prop_map(|(byte, length)| Bytes::from(vec![byte; length]));
        let op = prop_oneof![
            20 => (space(), key(), value).prop_map(|(space, key, value)| Op::Put { space, key, value }),
            15 => (space(), key()).prop_map(|(space, key)| Op::Delete { space, key }),
            1 => (space(), key(), key()).prop_map(|(space, from, to)| Op::DeleteRange { space, from, to }),
        ];
        prop_oneof![
            1 => (proptest::collection::vec(op, 1..6), proptest::bool::weighted(0.05))
                .prop_map(|(ops, fails)| StoreAction::Commit(ops, fails)),
            3 => (key(), key(), 1..8_usize, any::<bool>()).prop_map(|(one, two, limit, is_sparse)| {
                StoreAction::Scan(one.clone().min(two.clone()), one.max(two), limit, is_sparse)
            }),
        ]
    }

    /// Recomputes the cache's size from its contents.
    fn actual_bytes(cache: &SparseCache) -> usize {
        let bytes = |cached: &Cached| {
            let ranges = cached.ranges.iter().map(|(start, end)| ENTRY_BYTES + start.len() + end.len());
            ranges.chain(cached.rows.iter().map(|(key, value)| row_bytes(key, value.as_deref()))).sum::<usize>()
        };
        (0..SLOTS).map(|index| cache.lock(index).as_deref().map_or(0, bytes)).sum()
    }

    proptest! {
        #[test]
        fn scans_equal_the_engines_and_memory_is_bounded(
            steps in proptest::collection::vec((step(), any::<bool>()), 1..120),
            bytes_max in proptest::sample::select(vec![1 << 10, 1 << 20, 1 << 20]),
        ) {
            let (engine, cache) = (Engine::default(), SparseCache::new(Region::ROWS, bytes_max));
            for (step, reverse) in steps {
                match step {
                    StoreAction::Commit(ops, fails) => {
                        let mut batch = Batch::new();
                        for op in ops {
                            match op {
                                Op::Put { space, key, value } => batch.put(space, key, value),
                                Op::Delete { space, key } => batch.delete(space, key),
                                Op::DeleteRange { space, from, to } => batch.delete_range(space, from, to),
                            }
                        }
                        let result = cache.commit(&batch, || {
                            engine.store.commit(&batch, false).unwrap();
                            if fails { Err(()) } else { Ok(()) }
                        });
                        prop_assert_eq!(result.is_err(), fails);
                    }
                    StoreAction::Scan(from, to, limit, is_sparse) if reverse => {
                        engine.steps_per_scan.set(if is_sparse { 1_000 } else { 0 });
                        let expected = page(limit, |visit| engine.store.scan_back(Space::Rows, &from, &to, visit));
                        prop_assert_eq!(page(limit, |visit| cache.scan_back(&engine, &from, &to, visit)), expected);
                    }
                    StoreAction::Scan(from, to, limit, is_sparse) => {
                        engine.steps_per_scan.set(if is_sparse { 1_000 } else { 0 });
                        let expected = page(limit, |visit| engine.store.scan(Space::Rows, &from, &to, visit));
                        prop_assert_eq!(page(limit, |visit| cache.scan(&engine, &from, &to, visit)), expected);
                    }
                }
                prop_assert!(!cache.is_over_limit());
            }
            prop_assert_eq!(cache.bytes.load(Ordering::Relaxed), actual_bytes(&cache));
        }
    }

    #[test]
    fn only_sparse_ranges_are_cached_and_adjacent_chunks_are_joined() {
        let (engine, cache) = (Engine::default(), SparseCache::new(Region::ROWS, 1 << 20));
        let mut batch = Batch::new();
        for number in 0..1_000_u32 {
            batch.put(Space::Rows, number.to_be_bytes().to_vec(), "value");
        }
        engine.store.commit(&batch, false).unwrap();
        let scan = || page(usize::MAX, |visit| cache.scan(&engine, &[0, 0], &[0, 1], visit));

        engine.steps_per_row.set(STEPS_PER_ROW);
        let expected = scan();
        assert_eq!((expected.len(), actual_bytes(&cache)), (1_000, 0));

        engine.steps_per_row.set(10 * STEPS_PER_ROW);
        assert_eq!(scan(), expected);
        assert_eq!(cache.lock(0).as_ref().unwrap().ranges.len(), 1);
        let steps = engine.steps();
        assert_eq!(scan(), expected);
        assert_eq!(engine.steps(), steps, "a cached range needs no scan of the engine");
    }
}
