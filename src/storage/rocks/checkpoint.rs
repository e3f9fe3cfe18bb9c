//! Creates RocksDB checkpoints.

use std::path::Path;

use rocksdb::DB;
use rocksdb::checkpoint::Checkpoint;

use super::failed;
use crate::storage::contract::StoreError;

/// Flushes the write buffers, links the table and blob files into the new directory `to`, and copies the rest of the log.
pub(super) fn create(db: &DB, to: &Path) -> Result<(), StoreError> {
    Checkpoint::new(db)
        .and_then(|checkpoint| checkpoint.create_checkpoint(to))
        .map_err(|error| failed("creating a checkpoint", error))
}

#[cfg(test)]
mod tests {
    use crate::storage::{Batch, ReadOnlyStore, RocksOptions, RocksStore, Space, Storage};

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
