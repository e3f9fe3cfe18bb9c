//! The in-memory engine: four ordered maps behind one lock, for tests, the simulator's disk and throwaway nodes.
//!
//! It is also the reference model against which the other engines are tested.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::contract::{Batch, Op, Space, Storage, StoreError, Visitor};

/// A [`Storage`] engine that keeps everything in memory and loses it when dropped.
#[derive(Default)]
pub struct MemoryStore {
    contents: RwLock<Contents>,
}

/// The entries of all spaces, without a lock. The simulated disk stores its entries this way too.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    spaces: [BTreeMap<Bytes, Bytes>; Space::ALL.len()],
    /// The total size of the keys and values.
    pub(crate) bytes: u64,
}

impl MemoryStore {
    pub fn new() -> Self {
        Self::default()
    }

    // The lock is poisoned only if a commit panicked midway, for example when out of memory; a panicking visitor holds
    // only a read lock. Half a batch must not be served, so poisoning is an error.
    fn read(&self) -> Result<RwLockReadGuard<'_, Contents>, StoreError> {
        self.contents.read().map_err(|_| poisoned())
    }

    fn write(&self) -> Result<RwLockWriteGuard<'_, Contents>, StoreError> {
        self.contents.write().map_err(|_| poisoned())
    }
}

impl Storage for MemoryStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.read()?.get(space, key))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if from >= to {
            return Ok(());
        }
        self.read()?.scan(space, from, to, visit);
        Ok(())
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if from >= to {
            return Ok(());
        }
        self.read()?.scan_back(space, from, to, visit);
        Ok(())
    }

    fn commit(&self, batch: &Batch, _sync: bool) -> Result<(), StoreError> {
        batch.check()?;
        self.write()?.commit(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.read().map(|_| ())
    }

    /// Returns the total size of the keys and values in memory.
    fn size_bytes(&self) -> u64 {
        self.contents.read().unwrap_or_else(PoisonError::into_inner).bytes
    }
}

impl Contents {
    pub(crate) fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.spaces[space.index()].get(key).cloned()
    }

    pub(crate) fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) {
        if from < to {
            self.spaces[space.index()].range::<[u8], _>(within(from, to)).all(|(key, value)| visit(key, value));
        }
    }

    pub(crate) fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) {
        if from < to {
            self.spaces[space.index()].range::<[u8], _>(within(from, to)).rev().all(|(key, value)| visit(key, value));
        }
    }

    pub(crate) fn commit(&mut self, batch: &Batch) {
        batch.ops().for_each(|op| self.apply(op));
    }

    pub(crate) fn apply(&mut self, op: &Op) {
        match op {
            Op::Put { space, key, value } => {
                self.bytes += (key.len() + value.len()) as u64;
                if let Some(old) =
                    self.spaces[space.index()].insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                {
                    self.bytes -= (key.len() + old.len()) as u64;
                }
            }
            Op::Delete { space, key } => self.remove(*space, key),
            Op::DeleteRange { space, from, to } => {
                let keys = self.spaces[space.index()].range::<[u8], _>(within(from, to));
                let keys: Vec<Bytes> = keys.map(|(key, _)| key.clone()).collect();
                for key in keys {
                    self.remove(*space, &key);
                }
            }
        }
    }

    fn remove(&mut self, space: Space, key: &[u8]) {
        if let Some(old) = self.spaces[space.index()].remove(key) {
            self.bytes -= (key.len() + old.len()) as u64;
        }
    }
}

/// Returns the bounds `from <= key < to`. Callers must ensure `from <= to`, or `BTreeMap::range` panics.
pub(super) fn within<'a>(from: &'a [u8], to: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Bound::Included(from), Bound::Excluded(to))
}

fn poisoned() -> StoreError {
    StoreError::Corrupt { doing: "using the in-memory store", message: "a commit panicked halfway".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_tracks_the_contents() {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        batch.put(Space::Rows, "a", "1234");
        batch.put(Space::Rows, "b", "1");
        batch.put(Space::Log, "a", "");
        store.commit(&batch, false).unwrap();
        assert_eq!(store.size_bytes(), 5 + 2 + 1);
        batch.clear();
        batch.put(Space::Rows, "a", "1");
        batch.delete(Space::Rows, "missing");
        batch.delete_range(Space::Log, "a", "b");
        store.commit(&batch, false).unwrap();
        assert_eq!(store.size_bytes(), 4);
    }
}
