//! A read-only view of a store, in which the log has one row per entry and no records.

use std::borrow::Borrow;
use std::sync::Arc;

use bytes::Bytes;

use super::index::{Index, KEY_BYTES, Position};
use super::{RECORDS, RECORDS_END};
use crate::storage::{Batch, Extent, SharedStorage, Space, Storage, StoreError, Visitor};

pub(crate) struct LogView<S, I> {
    pub(super) store: S,
    pub(super) index: I,
}

impl<S: Storage> LogView<S, Index> {
    /// Reads the records of all lanes. The store must not change while the view is in use. If the store is itself a view,
    /// this call reads nothing.
    pub(crate) fn replay(store: S) -> Result<Self, StoreError> {
        let (mut index, mut applied) = (Index::default(), Ok(()));
        store.scan_once(Space::Log, RECORDS, RECORDS_END, &mut |_, record| {
            applied = index.apply(&Bytes::copy_from_slice(record), 0, |_| ());
            applied.is_ok()
        })?;
        applied.map(|()| Self { store, index })
    }
}

impl<S: Storage, I: Borrow<Index>> LogView<S, I> {
    /// Merges the entries of the records into `scan_rows`, which returns false if it has stopped at an uncached row.
    fn scan_log(
        &self,
        (from, to): (&[u8], &[u8]),
        visit: Visitor,
        scan_rows: impl FnOnce(&[u8], Visitor) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let mut recorded = self.index.borrow().range(Position::of(from), Position::of(to)).peekable();
        let mut goes_on = true;
        let is_whole = scan_rows(to.min(RECORDS), &mut |key, value| {
            while goes_on && let Some((at, value)) = recorded.next_if(|(at, _)| *at < Position::of(key)) {
                goes_on = visit(&at.key(), value);
            }
            goes_on = goes_on && visit(key, value);
            goes_on
        })?;
        if goes_on && is_whole {
            recorded.all(|(at, value)| visit(&at.key(), value));
        }
        Ok(is_whole)
    }
}

impl<S: Storage, I: Borrow<Index>> Storage for LogView<S, I> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if space == Space::Log
            && key.len() == KEY_BYTES
            && let Some(entry) = self.index.borrow().get(Position::of(key))
        {
            return Ok(Some(entry.value.clone()));
        }
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if space != Space::Log {
            return self.store.scan(space, from, to, visit);
        }
        self.scan_log((from, to), visit, |to, visit| self.store.scan(space, from, to, visit).map(|()| true)).map(drop)
    }

    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        let Some(to) = range.to.as_deref().filter(|_| range.space == Space::Log) else {
            return self.store.scan_cached(range, visit);
        };
        self.scan_log((&range.from, to), visit, |to, visit| {
            self.store.scan_cached(&Extent { to: Some(to.to_vec()), ..range.clone() }, visit)
        })
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        match space {
            Space::Log => Err(StoreError::Invalid { what: "the log can only be scanned in ascending order".into() }),
            _ => self.store.scan_back(space, from, to, visit),
        }
    }

    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if space == Space::Log {
            self.scan(space, from, to, visit)
        } else {
            self.store.scan_once(space, from, to, visit)
        }
    }

    fn is_cached(&self, extent: &Extent) -> bool {
        let is_empty = |to: &[u8]| self.index.borrow().excludes_rows(Position::of(&extent.from), Position::of(to));
        extent.space == Space::Log && extent.to.as_deref().is_some_and(is_empty) || self.store.is_cached(extent)
    }

    fn snapshot(&self) -> Option<SharedStorage> {
        Some(Arc::new(LogView { store: self.store.snapshot()?, index: Index::clone(self.index.borrow()) }))
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a view of the log is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}
