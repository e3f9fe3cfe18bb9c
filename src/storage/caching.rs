//! Lets a reader influence an engine's cache: find the entries that a read lacks, load them, or scan without displacing any.

use std::cell::RefCell;

use bytes::Bytes;

use super::contract::{Batch, Space, Storage, StoreError, Visitor};

/// A range ends after this many bytes, so that concurrent prefetches do not displace each other's blocks.
const BYTES_MAX: usize = 1 << 20;
/// The end of a rehearsed scan is unknown. Its load covers this many bytes, and `GROWTH` times those that were cached.
const READ_AHEAD_BYTES: usize = 8 << 10;
const GROWTH: usize = 4;

/// Entries that a caller is about to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    pub(crate) space: Space,
    pub(crate) from: Vec<u8>,
    /// The exclusive end of a range, or `None` for the single key `from`.
    pub(crate) to: Option<Vec<u8>>,
    pub(crate) entries_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) reverse: bool,
    pub(crate) reuse: Reuse,
}

/// Whether the entries of an extent deserve room in the engine's cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reuse {
    Likely,
    /// A pass over a partition reads each row once, so a load brings it only into the operating system's cache.
    Never,
}

impl Extent {
    pub(crate) fn row(key: Vec<u8>) -> Self {
        Self::entry(Space::Rows, key)
    }

    pub(crate) fn entry(space: Space, key: Vec<u8>) -> Self {
        Self { space, from: key, to: None, entries_max: 1, bytes_max: BYTES_MAX, reverse: false, reuse: Reuse::Likely }
    }

    /// Describes the first `entries_max` entries with `from <= key < to`.
    pub(crate) fn range(space: Space, from: Vec<u8>, to: Vec<u8>, entries_max: usize) -> Self {
        Self { to: Some(to), entries_max, ..Self::entry(space, from) }
    }

    /// Returns a visitor that accepts as many entries as this range has.
    pub(crate) fn counter(&self) -> impl FnMut(&[u8], &[u8]) -> bool {
        let (mut entries, mut bytes) = (0, 0);
        move |key, value| {
            let has_room = bytes < self.bytes_max;
            (entries, bytes) = (entries + 1, bytes + key.len() + value.len());
            entries < self.entries_max && has_room
        }
    }

    /// Scans this range of `store` in its direction, without a limit on the entries.
    pub(crate) fn scan(&self, store: &(impl Storage + ?Sized), visit: Visitor) -> Result<(), StoreError> {
        let to = self.to.as_deref().unwrap_or_default();
        match self.reverse {
            true => store.scan_back(self.space, &self.from, to, visit),
            false => store.scan(self.space, &self.from, to, visit),
        }
    }

    /// Returns the memory that this description takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.from.len() + self.to.as_ref().map_or(0, Vec::len)
    }
}

/// A view of a store for the rehearsal of a read. It never waits for the disk: a read of an uncached entry fails with an error that
/// does not stop the store, so the reader cannot take that entry for absent.
pub(super) struct CachedOnly<'a> {
    pub store: &'a dyn Storage,
    pub missing: RefCell<Vec<Extent>>,
}

impl CachedOnly<'_> {
    fn miss(&self, extents: impl IntoIterator<Item = Extent>) -> Result<(), StoreError> {
        let mut missing = self.missing.borrow_mut();
        let before = missing.len();
        missing.extend(extents);
        if missing.len() == before {
            Ok(())
        } else {
            Err(StoreError::Invalid { what: "an entry is not cached".into() })
        }
    }

    fn scan_range(&self, range: Extent, visit: Visitor) -> Result<(), StoreError> {
        let mut bytes = 0;
        let is_whole = self.store.scan_cached(&range, &mut |key, value| {
            bytes += key.len() + value.len();
            visit(key, value)
        })?;
        let bytes_max = READ_AHEAD_BYTES + bytes + (GROWTH * bytes).min(BYTES_MAX);
        self.miss((!is_whole).then_some(Extent { bytes_max, ..range }))
    }
}

impl Storage for CachedOnly<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.expect(&mut std::iter::once(Extent::entry(space, key.to_vec())))?;
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.scan_range(Extent::range(space, from.to_vec(), to.to_vec(), usize::MAX), visit)
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.scan_range(Extent { reverse: true, ..Extent::range(space, from.to_vec(), to.to_vec(), usize::MAX) }, visit)
    }

    fn expect(&self, extents: &mut dyn Iterator<Item = Extent>) -> Result<(), StoreError> {
        self.miss(extents.filter(|extent| !self.store.is_cached(extent)))
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a rehearsal is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}

/// Limits how often one input is rehearsed. Each round finds the entries to which those of the last round lead.
#[derive(Clone, Default)]
pub(crate) struct Rounds {
    count: u8,
    first_missing: Option<Extent>,
    /// The loads that the cache has not kept.
    lost: u8,
}

impl Rounds {
    const MAX: u8 = 16;

    /// Returns true if the `missing` entries are worth a load. They are not if the cache has failed to keep two loads. A compaction
    /// can take one from a cache of any size. An extent without reuse is never kept, so it gets at most one load.
    pub fn advance(&mut self, missing: &[Extent]) -> bool {
        self.count += 1;
        let last = std::mem::replace(&mut self.first_missing, missing.first().cloned());
        self.lost += u8::from(self.first_missing == last);
        let lost_max = |first: &Extent| u8::from(first.reuse == Reuse::Likely);
        self.count <= Self::MAX && self.first_missing.as_ref().is_some_and(|first| self.lost <= lost_max(first))
    }
}

/// A view of a store in which every scan is a [`Storage::scan_once`].
pub(crate) struct SinglePass<'a>(pub &'a dyn Storage);

impl Storage for SinglePass<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut found = None;
        self.0.scan_once(space, key, &[key, &[0]].concat(), &mut |_, value| {
            found = Some(Bytes::copy_from_slice(value));
            false
        })?;
        Ok(found)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.0.scan_once(space, from, to, visit)
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.0.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }
}
