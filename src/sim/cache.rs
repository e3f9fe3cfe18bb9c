//! The cache of a simulated disk, and the counts of the rows that a lane uses.
//!
//! The cache holds whole keys, because the rows or the index entries of a simulated key would share one block of a real store. The log
//! and the other metadata are always cached.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::disk::SimDisk;
use crate::storage::{Batch, Extent, INDEX_TAG, SharedStorage, Space, Storage, StoreError, Visitor};

/// The length of a row key's partition and key hash.
const PREFIX_BYTES: usize = 2 + 8;

type Block = (Space, [u8; PREFIX_BYTES]);

fn block_of(space: Space, key: &[u8]) -> Option<Block> {
    let key = match space {
        Space::Rows => key,
        Space::Meta => key.strip_prefix(&[INDEX_TAG])?,
        _ => return None,
    };
    Some((space, *key.first_chunk()?))
}

/// What the readers of a disk have done.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The rows and index entries that were read.
    pub rows: u64,
    /// The blocks that were loaded beforehand, and those for which a reader would have waited.
    pub loaded: u64,
    pub unloaded: u64,
    /// The same two figures for the commands of clients.
    pub for_commands: [u64; 2],
}

#[derive(Default)]
pub(crate) struct Cache {
    /// `None` while the cache has every block.
    blocks: Option<BTreeSet<Block>>,
    pub usage: Usage,
}

impl Cache {
    pub fn empty(&mut self) {
        self.blocks = Some(BTreeSet::new());
    }

    fn has(&self, space: Space, key: &[u8]) -> bool {
        self.blocks.as_ref().zip(block_of(space, key)).is_none_or(|(blocks, block)| blocks.contains(&block))
    }

    /// Adds the block of an entry. Returns true if it was missing.
    pub fn add(&mut self, space: Space, key: &[u8]) -> bool {
        self.blocks.as_mut().zip(block_of(space, key)).is_some_and(|(blocks, block)| blocks.insert(block))
    }

    fn note_read(&mut self, space: Space, key: &[u8]) {
        self.usage.rows += u64::from(block_of(space, key).is_some());
        self.usage.unloaded += u64::from(self.add(space, key));
    }

    fn load(&mut self, space: Space, key: &[u8]) {
        self.usage.loaded += u64::from(self.add(space, key));
    }
}

/// A disk as its lanes see it. The checkers read the disk itself, so they are not counted.
pub(crate) struct CachedDisk<'a> {
    pub disk: &'a SimDisk,
    pub cache: &'a RefCell<Cache>,
}

impl CachedDisk<'_> {
    /// Visits the keys of the entries in `extent`, until `visit` returns false.
    fn visit_keys(&self, extent: &Extent, mut visit: impl FnMut(&[u8]) -> bool) {
        if extent.to.is_some() {
            let mut has_room = extent.counter();
            drop(extent.scan(self.disk, &mut |key, value| visit(key) && has_room(key, value)));
        } else if matches!(self.disk.get(extent.space, &extent.from), Ok(Some(_))) {
            visit(&extent.from);
        }
    }

    fn counting<'v>(&'v self, space: Space, visit: Visitor<'v>) -> impl FnMut(&[u8], &[u8]) -> bool {
        move |key, value| {
            self.cache.borrow_mut().note_read(space, key);
            visit(key, value)
        }
    }
}

impl Storage for CachedDisk<'_> {
    /// The filters of a real store find that a row is absent without reading its block.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.disk.get(space, key)?.inspect(|_| self.cache.borrow_mut().note_read(space, key)))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.disk.scan(space, from, to, &mut self.counting(space, visit))
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.disk.scan_back(space, from, to, &mut self.counting(space, visit))
    }

    fn is_cached(&self, extent: &Extent) -> bool {
        let mut is_cached = true;
        self.visit_keys(extent, |key| {
            is_cached = self.cache.borrow().has(extent.space, key);
            is_cached
        });
        is_cached
    }

    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        let mut is_whole = true;
        range.scan(self.disk, &mut |key, value| {
            is_whole = self.cache.borrow().has(range.space, key);
            is_whole && visit(key, value)
        })?;
        Ok(is_whole)
    }

    fn prefetch(&self, extent: &Extent) {
        self.visit_keys(extent, |key| {
            self.cache.borrow_mut().load(extent.space, key);
            true
        });
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.disk.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.disk.sync()
    }

    fn snapshot(&self) -> Option<SharedStorage> {
        self.disk.snapshot()
    }

    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }
}
