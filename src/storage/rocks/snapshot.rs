//! A snapshot or a checkpoint as a read-only store that other threads can own.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, Options, ReadOptions, Snapshot};

use super::files::{BLOB_BYTES, space_property};
use super::{failed, family};
use crate::storage::contract::{Batch, Space, Storage, StoreError, Visitor};

/// The most table files that a checkpoint reader keeps open, since the node's own store needs file descriptors too.
const OPEN_FILES_MAX: i32 = 64;

/// A database's state at one moment. Its reads do not fill the block cache, so they evict no data that requests need.
pub(crate) struct ReadOnlyStore {
    /// Set if `db` is a live store. It borrows from `db`, and is declared first so that it is dropped first.
    snapshot: Option<Snapshot<'static>>,
    db: Arc<DB>,
}

impl ReadOnlyStore {
    pub(super) fn pin(db: Arc<DB>) -> Self {
        // SAFETY: the `Arc` keeps the database at a fixed address for as long as this struct lives. The only reference is
        // stored in `snapshot`, which never leaves the struct and is dropped before the `Arc`.
        let borrowed: &'static DB = unsafe { &*Arc::as_ptr(&db) };
        Self { snapshot: Some(borrowed.snapshot()), db }
    }

    /// Opens a checkpoint or a closed store, without changing its files.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let mut options = Options::default();
        options.set_max_open_files(OPEN_FILES_MAX);
        // This must match the store's own option. Otherwise RocksDB tries to edit the manifest of a read-only database if
        // that lists a log, and crashes.
        options.set_track_and_verify_wals_in_manifest(true);
        let db = DB::open_cf_for_read_only(&options, path, Space::ALL.map(Space::name), false);
        db.map(|db| Self { snapshot: None, db: db.into() }).map_err(|error| failed("opening a checkpoint", error))
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        self.snapshot.iter().for_each(|snapshot| options.set_snapshot(snapshot));
        options.fill_cache(false);
        options
    }

    fn unreadable(&self, error: rocksdb::Error) -> StoreError {
        failed(if self.snapshot.is_some() { "reading a snapshot" } else { "reading a checkpoint" }, error)
    }
}

impl Storage for ReadOnlyStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.db.get_cf_opt(family(&self.db, space), key, &self.options());
        Ok(value.map_err(|error| self.unreadable(error))?.map(Bytes::from))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        scan_in_total_order(&self.db, self.options(), space, (from, to), visit).map_err(|error| self.unreadable(error))
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a snapshot or checkpoint is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns 0 for a snapshot, which has no files of its own.
    fn size_bytes(&self) -> u64 {
        if self.snapshot.is_some() {
            return 0;
        }
        let files = self.db.live_files().unwrap_or_default();
        files.iter().map(|file| file.size as u64).sum::<u64>() + space_property(&self.db, Space::Rows, BLOB_BYTES)
    }
}

/// Scans `from <= key < to` without the prefix filters, as [`Storage::scan`] describes.
fn scan_in_total_order(
    db: &DB,
    mut options: ReadOptions,
    space: Space,
    (from, to): (&[u8], &[u8]),
    visit: Visitor,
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
