//! Creates RocksDB checkpoints, and reads them without changing their files.

use std::path::Path;

use bytes::Bytes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{DB, Options, ReadOptions};

use super::files::{BLOB_BYTES, space_property};
use super::snapshot::scan_in_total_order;
use super::{failed, family};
use crate::storage::contract::{Batch, Space, Storage, StoreError};

/// The most table files that a checkpoint reader keeps open, since the node's own store needs file descriptors too.
const OPEN_FILES_MAX: i32 = 64;

/// Flushes the write buffers, links the table and blob files into the new directory `to`, and copies the rest of the log.
pub(super) fn create(db: &DB, to: &Path) -> Result<(), StoreError> {
    Checkpoint::new(db)
        .and_then(|checkpoint| checkpoint.create_checkpoint(to))
        .map_err(|error| failed("creating a checkpoint", error))
}

/// A checkpoint or a closed store, opened for reading.
pub(crate) struct ReadOnlyStore(DB);

impl ReadOnlyStore {
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let mut options = Options::default();
        options.set_max_open_files(OPEN_FILES_MAX);
        // This must match the store's own option. Otherwise RocksDB tries to edit the manifest of a read-only database if
        // that lists a log, and crashes.
        options.set_track_and_verify_wals_in_manifest(true);
        let db = DB::open_cf_for_read_only(&options, path, Space::ALL.map(Space::name), false);
        db.map(Self).map_err(|error| failed("opening a checkpoint", error))
    }
}

impl Storage for ReadOnlyStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value =
            self.0.get_cf(family(&self.0, space), key).map_err(|error| failed("reading a checkpoint", error))?;
        Ok(value.map(Bytes::from))
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        scan_in_total_order(&self.0, options, space, (from, to), visit)
            .map_err(|error| failed("scanning a checkpoint", error))
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a checkpoint is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn size_bytes(&self) -> u64 {
        let files = self.0.live_files().unwrap_or_default();
        files.iter().map(|file| file.size as u64).sum::<u64>() + space_property(&self.0, Space::Rows, BLOB_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{RocksOptions, RocksStore};

    /// Commits use `sync`, so that RocksDB adds write-ahead logs to its manifest while a checkpoint is flushing.
    #[test]
    fn a_checkpoint_of_a_busy_store_has_whole_batches_and_all_earlier_ones() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&folder.path().join("store"), RocksOptions::default()).unwrap();
        let number_in = |store: &dyn Storage, space| store.get(space, b"number").unwrap();
        std::thread::scope(|scope| {
            let checkpoints = scope.spawn(|| {
                for name in 0..10 {
                    let (before, path) = (number_in(&store, Space::Rows), folder.path().join(name.to_string()));
                    store.checkpoint(&path).unwrap();
                    let checkpoint = ReadOnlyStore::open(&path).unwrap();
                    let numbers = Space::ALL.map(|space| number_in(&checkpoint, space));
                    assert!(numbers.iter().all(|number| *number == numbers[0] && *number >= before), "{numbers:?}");
                }
            });
            for number in (0_u64..).take_while(|_| !checkpoints.is_finished()) {
                let mut batch = Batch::new();
                for space in Space::ALL {
                    batch.put(space, &b"number"[..], number.to_be_bytes().to_vec());
                }
                store.commit(&batch, true).unwrap();
            }
        });
    }
}
