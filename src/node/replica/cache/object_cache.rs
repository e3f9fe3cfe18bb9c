//! The object cache: for recently used keys, which components may have rows, and either all rows of a small
//! object or the single rows that were looked up. The first few single rows live in their key's entry. Each further member
//! or field gets an entry of its own, so that the frequently used part of a large collection stays cached.
//!
//! The cache is bounded in bytes and evicts with `quick_cache`'s Clock-PRO variant, which resembles S3-FIFO (Yang et
//! al., SOSP 2023).
//!
//! Invariants:
//! 1. A cached mask never omits a component that has rows, though it may include one whose rows are gone. Every new
//!    row updates it through [`Objects::saw`]. Registers are the exception: readers check the current batch for them
//!    until [`Objects::changed`] runs at its end.
//! 2. Cached rows equal the committed rows. Readers bypass the cache for a key that the current batch has touched, and
//!    [`Objects::changed`] applies the batch's changes just before the commit. A failed commit stops the store.
//! 3. An entry counts only while its era is that of its partition. Forgetting a partition starts a new era, because
//!    finding its entries would stop the lane for a walk through the whole cache.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packed::{self, Packed};
use crate::data::id::Partition;
use crate::data::path::Component;
use crate::node::replica::ordered::heads::Head;

/// The estimated overhead of a cache entry besides its key and rows. It is a constant so that eviction is the same on
/// every machine.
const OBJECT_BYTES: usize = 128;

/// The number of rows that cost about as much to step through as one new scan, and the most single rows that share
/// their key's cache entry.
pub const SMALL_ROWS: usize = 8;
/// The maximum size of an object that is cached whole, in bytes. The number of its rows does not matter.
pub const SMALL_BYTES: usize = 4 << 10;
/// The same limit for the row of a plain string, once it has been read. It allows a value of 32 KiB.
pub(in crate::node::replica) const STRING_BYTES: usize = 33 << 10;
/// One in this many cache misses checks whether a key that was too large has shrunk. The number is prime, so that a
/// client that cycles through its keys has each of them checked.
pub(super) const RESCAN_MISSES: u64 = 127;

/// A bit set of row components (register, counter, set members and so on).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mask(u16);

impl Mask {
    pub fn of(component: Component) -> Self {
        Self(1 << component as u8)
    }

    pub fn add(&mut self, component: Component) {
        self.0 |= 1 << component as u8;
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns true if the mask contains no row kind other than the register, which holds a string value.
    pub fn is_plain(self) -> bool {
        self.0 & !Self::of(Component::Register).0 == 0
    }

    /// Returns true if the mask contains a component that does not belong to a string.
    pub fn is_mixed(self) -> bool {
        let of_strings = [Component::Register, Component::Deadline, Component::Counter, Component::Retry];
        Component::ALL.into_iter().any(|component| !of_strings.contains(&component) && self.has_any(&[component]))
    }

    pub fn has_any(self, components: &[Component]) -> bool {
        components.iter().any(|component| self.0 & (1 << *component as u8) != 0)
    }
}

/// The cached rows of an object.
#[derive(Clone, Debug, Default)]
pub enum Held {
    /// The key's rows are not cached: they have not been read, or have changed since they were read.
    #[default]
    Nothing,
    /// All rows of the key are cached.
    All(Packed),
    /// The key's rows were too large to cache when they were last scanned.
    TooMuch,
}

impl Held {
    fn bytes(&self) -> usize {
        if let Held::All(rows) = self { rows.bytes() } else { 0 }
    }

    /// Returns the state after one row has been set to `row`, or deleted if that is `None`.
    fn changed(self, component: Component, member: &[u8], row: Option<&[u8]>) -> Self {
        let rows = match self {
            Held::All(rows) => rows,
            unknown => return unknown,
        };
        if row.is_some_and(|row| row.len() > STRING_BYTES) {
            return Held::Nothing;
        }
        let rows = rows.with(component, member, row);
        if rows.bytes() <= SMALL_BYTES || rows.is_plain() { Held::All(rows) } else { Held::Nothing }
    }
}

/// The cache entry of one object.
#[derive(Clone, Debug)]
pub struct Known {
    pub mask: Mask,
    pub held: Held,
    /// Single rows of a key that is not cached whole. An empty row stands for one that is known to be absent.
    single: Packed,
    /// A lower bound on the number of the key's committed field and member rows.
    pub(in crate::node::replica) entries_min: u32,
    /// Set in the separate entry for the head of one of a key's indexes.
    head: Option<Arc<Head>>,
    era: u32,
    bytes: usize,
}

impl Known {
    fn new(prefix: &[u8], era: u32, mask: Mask, held: Held, single: Packed) -> Self {
        let bytes = OBJECT_BYTES + prefix.len() + held.bytes() + single.bytes();
        Self { bytes, era, mask, held, single, entries_min: 0, head: None }
    }

    /// Returns the committed row at a path, or `Some(None)` if that row is absent. Returns `None` if it is not cached.
    pub(in crate::node::replica) fn row(&self, component: Component, member: &[u8]) -> Option<Option<&[u8]>> {
        match &self.held {
            Held::All(rows) => Some(rows.get(component, member)),
            _ if !self.mask.has_any(&[component]) => Some(None),
            _ => self.single.get(component, member).map(|row| Some(row).filter(|row| !row.is_empty())),
        }
    }
}

/// The prefix shared by all row keys of one object. A short one is stored inline, which saves each lookup a CPU cache
/// miss.
type Prefix = SmallVec<[u8; 48]>;

/// Returns the cache key of a row that has its own entry. A prefix states its length, so no prefix equals this key.
fn separate_name(prefix: &[u8], component: Component, member: &[u8]) -> Prefix {
    let mut name = Prefix::with_capacity(prefix.len() + 1 + member.len());
    name.extend_from_slice(prefix);
    name.push(component as u8);
    name.extend_from_slice(member);
    name
}

/// One shard's cache of which row kinds each key has, and of its rows. It is keyed by row-key prefix.
pub struct Objects {
    cache: Cache<Prefix, Known, Weight, Seeded, DefaultLifecycle<Prefix, Known>>,
    hasher: Seeded,
    /// Each partition's era (the number of times [`Objects::forget`] invalidated it), by partition number; 0 if absent.
    eras: Vec<u32>,
    /// The number of reads answered from the cache.
    pub hits: u64,
    /// The number of reads that went to the store.
    pub misses: u64,
    /// The keys that a rehearsal has brought into the cache. It has counted the miss of each, so the real read counts no hit.
    pub rehearsed: u64,
}

impl Objects {
    #[inline]
    pub fn count_hit(&mut self) {
        match self.rehearsed.checked_sub(1) {
            Some(left) => self.rehearsed = left,
            None => self.hits += 1,
        }
    }

    /// Creates a cache of about `bytes` bytes; 0 disables caching. `seed` seeds the key hash.
    pub fn new(bytes: u64, seed: u64) -> Self {
        let hasher = Seeded::new(seed);
        Self {
            cache: Cache::with(bytes, Weight, hasher, DefaultLifecycle::default()),
            hasher,
            eras: Vec::new(),
            hits: 0,
            rehearsed: 0,
            misses: 0,
        }
    }

    pub fn get(&self, prefix: &[u8]) -> Option<&Known> {
        self.cache.get(prefix).filter(|known| known.era == self.era(prefix))
    }

    fn era(&self, prefix: &[u8]) -> u32 {
        let partition = prefix.first_chunk().map(|bytes| usize::from(u16::from_be_bytes(*bytes)));
        partition.and_then(|partition| self.eras.get(partition)).map_or(0, |era| *era)
    }

    /// Returns true if the next cache miss should scan its key even if that key was too large to cache.
    pub(in crate::node::replica) fn is_rescan_due(&self) -> bool {
        (self.misses + 1).is_multiple_of(RESCAN_MISSES)
    }

    /// Returns the size limit in bytes.
    pub(in crate::node::replica) fn capacity(&self) -> u64 {
        self.cache.capacity()
    }

    pub fn remember(&mut self, prefix: &[u8], mask: Mask, held: Held) {
        self.cache.insert(prefix.into(), Known::new(prefix, self.era(prefix), mask, held, Packed::default()));
    }

    /// Caches one committed row of a key that is not cached whole, or its absence. `mask` holds the key's row kinds.
    pub(super) fn remember_row(
        &mut self,
        prefix: &[u8],
        mask: Mask,
        component: Component,
        member: &[u8],
        row: Option<&[u8]>,
    ) {
        let row = row.unwrap_or_default();
        let Some(room) = SMALL_BYTES.checked_sub(packed::bytes(member, row)) else { return };
        let era = self.era(prefix);
        let (known, none) = (self.cache.peek(prefix).filter(|known| known.era == era), Packed::default());
        let has_room = |rows: &&Packed| rows.rows() < SMALL_ROWS && rows.bytes() <= room;
        if component >= Component::Field && known.is_some_and(|known| !has_room(&&known.single)) {
            let name = separate_name(prefix, component, member);
            let separate = Known::new(&name, era, mask, Held::Nothing, none.with(component, b"", Some(row)));
            return self.cache.insert(name, separate);
        }
        let others = known.map(|known| &known.single).filter(has_room).unwrap_or(&none);
        let held = known.map_or(Held::Nothing, |known| known.held.clone());
        let known = Known::new(prefix, era, mask, held, others.with(component, member, Some(row)));
        self.cache.insert(prefix.into(), known);
    }

    /// Records that a scan has found `count` committed field and member rows of a key, if the key is cached.
    pub(in crate::node::replica) fn remember_entries(&mut self, prefix: &[u8], count: usize) {
        if let Some(mut known) = self.cache.peek_mut(prefix) {
            known.entries_min = known.entries_min.max(count.try_into().unwrap_or(u32::MAX));
        }
    }

    /// Returns the head of the key's index of `section`. Its entry has a name that no row can have.
    pub(in crate::node::replica) fn head(&self, prefix: &[u8], section: &[u8]) -> Option<Arc<Head>> {
        self.get(&separate_name(prefix, Component::Register, section))?.head.clone()
    }

    pub(in crate::node::replica) fn set_head(&mut self, prefix: &[u8], section: &[u8], head: Option<Arc<Head>>) {
        let name = separate_name(prefix, Component::Register, section);
        let empty = Known::new(&name, self.era(prefix), Mask::default(), Held::Nothing, Packed::default());
        let bytes = empty.bytes + head.as_ref().map_or(0, |head| head.bytes());
        self.cache.insert(name, Known { head, bytes, ..empty });
    }

    /// Like [`Known::row`], for a member or field that has a cache entry of its own.
    pub(super) fn separate_row(&self, prefix: &[u8], component: Component, member: &[u8]) -> Option<Option<&[u8]>> {
        let row = self.get(&separate_name(prefix, component, member))?.single.get(component, b"")?;
        Some(Some(row).filter(|row| !row.is_empty()))
    }

    /// Updates the cache entry of a member or field, if there is one. This must happen even if its key's entry has been
    /// evicted, because the key may be cached again.
    fn change_separate_row(&mut self, prefix: &[u8], component: Component, member: &[u8], row: &[u8]) {
        let name = separate_name(prefix, component, member);
        let Some(mut known) = self.cache.peek_mut(&name[..]) else { return };
        if !row.is_empty() && known.single.overwrite(component, b"", row) {
            return;
        }
        let (era, mask) = (known.era, known.mask);
        drop(known);
        // The removed members of a queue would otherwise fill the cache.
        if row.is_empty() || packed::bytes(member, row) > SMALL_BYTES {
            self.cache.remove(&name[..]);
        } else {
            let changed =
                Known::new(&name, era, mask, Held::Nothing, Packed::default().with(component, b"", Some(row)));
            self.cache.insert(name, changed);
        }
    }

    /// Adds `component` to a key's cached set of row kinds when a row is written. An uncached key stays uncached,
    /// because its other row kinds are unknown. Registers (string values) are deferred to [`Objects::changed`]: they
    /// are the most common write, and each lookup here is likely a CPU cache miss.
    pub fn saw(&mut self, prefix: &[u8], component: Component) {
        if component == Component::Register {
            return;
        }
        if let Some(mut known) = self.cache.peek_mut(prefix) {
            known.mask.add(component);
        }
    }

    /// Updates the cache after a row has been set to `row`, or deleted if that is `None`. `is_all` is true if the
    /// object has no other row. A key's entry is created or grows only within the free capacity.
    pub fn changed(&mut self, prefix: &[u8], component: Component, member: &[u8], row: Option<&[u8]>, is_all: bool) {
        if component >= Component::Field {
            self.change_separate_row(prefix, component, member, row.unwrap_or_default());
        }
        let room = self.cache.capacity().saturating_sub(self.cache.weight()) as usize;
        let era = self.era(prefix);
        if let Some(mut known) = self.cache.peek_mut(prefix).filter(|known| known.era == era) {
            if row.is_some() {
                known.mask.add(component);
            }
            if let (Held::All(rows), Some(row)) = (&mut known.held, row)
                && rows.overwrite(component, member, row)
            {
                return;
            }
            let entries_min = known.entries_min.saturating_sub(row.is_none().into());
            let held = std::mem::take(&mut known.held).changed(component, member, row);
            let (mut single, row) = (std::mem::take(&mut known.single), row.unwrap_or_default());
            if single.get(component, member).is_some() && !single.overwrite(component, member, row) {
                single = single.with(component, member, (single.bytes() + row.len() <= SMALL_BYTES).then_some(row));
            }
            let changed = Known::new(prefix, era, known.mask, held, single);
            *known = match changed.bytes <= known.bytes + room {
                true => changed,
                false => Known::new(prefix, era, known.mask, Held::Nothing, Packed::default()),
            };
            known.entries_min = entries_min;
            return;
        }
        if let Some(row) = row.filter(|row| is_all && row.len() <= SMALL_BYTES)
            && OBJECT_BYTES + prefix.len() + packed::bytes(member, row) <= room
        {
            let rows = Packed::default().with(component, member, Some(row));
            self.remember(prefix, Mask::of(component), Held::All(rows));
        }
    }

    /// Returns the seeded key hasher. The seed keeps clients from choosing colliding keys.
    pub fn hasher(&self) -> Seeded {
        self.hasher
    }

    /// Invalidates all cached keys of these partitions. The stale entries take space until evicted or replaced.
    pub(in crate::node::replica) fn forget(&mut self, partitions: &[Partition]) {
        for at in partitions.iter().map(|partition| usize::from(partition.0)) {
            self.eras.resize(self.eras.len().max(at + 1), 0);
            self.eras[at] += 1;
        }
    }

    /// Empties the cache.
    pub fn clear(&mut self) {
        self.cache.clear();
    }
}

struct Weight;

impl Weighter<Prefix, Known> for Weight {
    fn weight(&self, _: &Prefix, known: &Known) -> u64 {
        known.bytes as u64
    }
}

/// A hasher builder that gives the same hashes for the same seed on every machine, as the simulator requires.
#[derive(Clone, Copy)]
pub struct Seeded {
    seed: u64,
}

impl Seeded {
    pub fn new(seed: u64) -> Self {
        Self { seed }
    }
}

impl BuildHasher for Seeded {
    type Hasher = SeededHasher;

    fn build_hasher(&self) -> SeededHasher {
        SeededHasher(self.seed)
    }
}

pub struct SeededHasher(u64);

impl Hasher for SeededHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    // Skip a slice's length prefix: the hash of its bytes already depends on the length.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn register(row: &[u8]) -> Held {
        Held::All(Packed::default().with(Component::Register, b"", Some(row)))
    }

    #[test]
    fn masks_only_grow_and_cached_rows_follow_writes() {
        let mut objects = Objects::new(1 << 20, 7);
        let held = |objects: &Objects, prefix: &[u8]| match &objects.get(prefix).expect("a cached object").held {
            Held::All(rows) => Some(rows.clone()),
            _ => None,
        };
        assert!(objects.get(b"a").is_none());
        objects.saw(b"a", Component::Member);
        assert!(objects.get(b"a").is_none(), "a single write must not create a mask");
        objects.remember(b"a", Mask::default(), Held::All(Packed::default()));
        objects.saw(b"a", Component::Member);
        assert!(objects.get(b"a").expect("a cached object").mask.has_any(&[Component::Member]));
        objects.changed(b"a", Component::Member, b"m", Some(b"row"), false);
        assert!(held(&objects, b"a").is_some(), "the object was cached as empty");
        let read = Packed::default().with(Component::Member, b"m", Some(b"row"));
        objects.remember(b"a", Mask::of(Component::Member), Held::All(read.clone()));
        objects.changed(b"a", Component::Member, b"n", Some(b"row"), false);
        assert_eq!(held(&objects, b"a"), Some(read.with(Component::Member, b"n", Some(b"row"))));
        objects.changed(b"a", Component::Member, b"n", None, false);
        assert_eq!(held(&objects, b"a"), Some(read));
        for number in 0..=u8::MAX {
            objects.changed(b"a", Component::Member, &[number], Some(b"a longer row"), false);
        }
        assert_eq!(held(&objects, b"a"), None, "too many bytes");

        for unknown in [Held::Nothing, Held::TooMuch] {
            objects.remember(b"b", Mask::of(Component::Register), unknown);
            objects.changed(b"b", Component::Register, b"", Some(b"row"), false);
            assert_eq!(held(&objects, b"b"), None);
            objects.remember(b"b", Mask::of(Component::Register), register(b"row"));
            objects.changed(b"b", Component::Register, b"", Some(&vec![0; STRING_BYTES]), false);
            assert!(held(&objects, b"b").is_some(), "a string may be larger than other objects");
            objects.changed(b"b", Component::Register, b"", Some(&vec![0; STRING_BYTES + 1]), false);
            assert_eq!(held(&objects, b"b"), None, "too large");
        }
        objects.changed(b"c", Component::Register, b"", None, true);
        assert!(objects.get(b"c").is_none(), "a deletion must not create an entry");
        objects.changed(b"c", Component::Register, b"", Some(b"row"), true);
        assert_eq!(held(&objects, b"c"), Some(Packed::default().with(Component::Register, b"", Some(b"row"))));
        objects.clear();
        assert!(objects.get(b"a").is_none() && objects.get(b"b").is_none());
    }

    #[test]
    fn nothing_revives_the_rows_of_a_forgotten_partition() {
        let mut objects = Objects::new(1 << 20, 7);
        let (kept, forgotten) = (b"\0\x01a", b"\0\x02a");
        objects.remember(kept, Mask::of(Component::Register), register(b"old"));
        objects.remember(forgotten, Mask::of(Component::Register), register(b"old"));
        objects.forget(&[Partition(2)]);
        objects.changed(forgotten, Component::Member, b"m", Some(b"new"), false);
        assert!(objects.get(kept).is_some() && objects.get(forgotten).is_none());
        let mut mask = Mask::of(Component::Register);
        mask.add(Component::Member);
        objects.remember_row(forgotten, mask, Component::Member, b"m", Some(b"new"));
        let known = objects.get(forgotten).expect("a cached object");
        assert_eq!(
            (known.row(Component::Register, b""), known.row(Component::Member, b"m")),
            (None, Some(Some(&b"new"[..])))
        );
    }

    #[test]
    fn the_rows_of_a_large_key_are_cached_one_by_one_and_follow_writes() {
        let (prefix, kind) = (b"\0\x01a", Component::Member);
        for capacity in [2 << 10, 1 << 20] {
            let mut objects = Objects::new(capacity, 7);
            for row in [Some(&b"new"[..]), Some(b"longer"), None, Some(&[1; 3_000]), Some(&[1; SMALL_BYTES])] {
                objects.forget(&[Partition(1)]);
                assert!((0..100).all(|member| objects.separate_row(prefix, kind, &[member]).is_none()));
                (0..100).for_each(|member| objects.remember_row(prefix, Mask::of(kind), kind, &[member], Some(b"old")));
                objects.cache.remove(&prefix[..]);
                (0..100).for_each(|member| objects.changed(prefix, kind, &[member], row, false));
                let cached: Vec<_> =
                    (0..100).filter_map(|member| objects.separate_row(prefix, kind, &[member])).collect();
                assert!(cached.iter().all(|cached| *cached == row) && objects.cache.weight() <= capacity);
                if capacity == 1 << 20 {
                    let stays = row.is_some_and(|row| row.len() < SMALL_BYTES);
                    assert_eq!(cached.len(), if stays { 100 - SMALL_ROWS } else { 0 });
                }
            }
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut objects = Objects::new(64 << 10, 7);
        for number in 0..10_000_u32 {
            objects.remember(&number.to_be_bytes(), Mask::of(Component::Register), register(&[0; 100]));
            objects.changed(&number.to_be_bytes(), Component::Register, b"", Some(&[0; 300]), false);
        }
        assert!(objects.cache.weight() <= 64 << 10);
        assert!(objects.cache.len() > 100, "the capacity is used");
        let read = objects.cache.len();
        for number in 10_000..20_000_u32 {
            objects.changed(&number.to_be_bytes(), Component::Register, b"", Some(&[0; 100]), true);
        }
        assert!(objects.cache.len() <= read + 1, "writes must not evict entries");
        let mut none = Objects::new(0, 7);
        none.remember(b"a", Mask::default(), Held::All(Packed::default()));
        assert!(none.get(b"a").is_none());
    }
}
