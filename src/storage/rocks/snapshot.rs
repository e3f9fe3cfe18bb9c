//! A RocksDB snapshot as a read-only store that other threads can own.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, ReadOptions, Snapshot};

use super::{failed, family};
use crate::storage::contract::{Batch, Space, Storage, StoreError};

/// A database's state at one moment. Its reads do not fill the block cache, so they evict no data that requests need.
pub(super) struct PinnedStore {
    /// Borrows from `db`, and is declared first so that it is dropped first.
    snapshot: Snapshot<'static>,
    db: Arc<DB>,
}

impl PinnedStore {
    pub(super) fn new(db: Arc<DB>) -> Self {
        // SAFETY: the `Arc` keeps the database at a fixed address for as long as this struct lives. The only reference is
        // stored in `snapshot`, which never leaves the struct and is dropped before the `Arc`.
        let borrowed: &'static DB = unsafe { &*Arc::as_ptr(&db) };
        Self { snapshot: borrowed.snapshot(), db }
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options.fill_cache(false);
        options
    }
}

impl Storage for PinnedStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.db.get_cf_opt(family(&self.db, space), key, &self.options());
        Ok(value.map_err(|error| failed("reading a snapshot", error))?.map(Bytes::from))
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        scan_in_total_order(&self.db, self.options(), space, (from, to), visit)
            .map_err(|error| failed("scanning a snapshot", error))
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a snapshot is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns 0, because a snapshot has no files of its own.
    fn size_bytes(&self) -> u64 {
        0
    }
}

/// Scans `from <= key < to` without the prefix filters, as [`Storage::scan`] describes.
pub(super) fn scan_in_total_order(
    db: &DB,
    mut options: ReadOptions,
    space: Space,
    (from, to): (&[u8], &[u8]),
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), rocksdb::Error> {
    if from >= to {
        return Ok(());
    }
    options.set_iterate_upper_bound(to);
    options.set_total_order_seek(true);
    let mut entries = db.raw_iterator_cf_opt(family(db, space), options);
    entries.seek(from);
    while entries.item().is_some_and(|(key, value)| visit(key, value)) {
        entries.next();
    }
    entries.status()
}
