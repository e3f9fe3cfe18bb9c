//! A write buffer in front of the store. Reads see the buffered writes, which are then committed as one batch.
//!
//! ```text
//! get(key):  1. buffered puts and deletes   ->  the new value, or absent
//!            2. buffered range deletes      ->  absent
//!            3. the store
//! ```
//!
//! A range delete removes the buffered writes that it covers, so every remaining write is newer than any range over it.
//! A batch that lists the range deletes first therefore has the same effect as the original order.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::caching::{CachedOnly, Extent};
use super::contract::{Batch, Space, Storage, StoreError, Visitor};
use super::memory::within;

/// Uncommitted writes layered over a store. It has no size limit of its own: the caller checks [`Overlay::bytes`] and
/// commits in time.
pub struct Overlay<'a, S: ?Sized> {
    store: &'a S,
    spaces: [Pending; Space::ALL.len()],
    bytes: usize,
    read_bytes: AtomicUsize,
    undo_log: Option<Vec<Replaced>>,
}

/// A key that was written, and the buffered write that it had before, if any.
type Replaced = (Space, Bytes, Option<Option<Bytes>>);

/// The writes of an [`Overlay`] without its store, so that they can outlive a batch.
#[derive(Default)]
pub(crate) struct Buffered {
    spaces: [Pending; Space::ALL.len()],
    bytes: usize,
}

#[derive(Default)]
struct Pending {
    /// The buffered puts and deletes, by key. `None` is a deletion.
    written: BTreeMap<Bytes, Option<Bytes>>,
    /// Deleted ranges, `from <= key < to`, in the order of their deletion. Almost always empty.
    ranges: Vec<(Bytes, Bytes)>,
}

impl<'a, S: Storage + ?Sized> Overlay<'a, S> {
    pub fn new(store: &'a S) -> Self {
        Self::resume(store, Buffered::default())
    }

    /// Layers writes that [`Overlay::suspend`] has set aside over `store`.
    pub(crate) fn resume(store: &'a S, Buffered { spaces, bytes }: Buffered) -> Self {
        Self { store, spaces, bytes, read_bytes: AtomicUsize::new(0), undo_log: None }
    }

    pub(crate) fn suspend(self) -> Buffered {
        Buffered { spaces: self.spaces, bytes: self.bytes }
    }

    /// Returns a copy of the buffered writes that may affect the keys of `space` that start with `prefix`.
    pub(crate) fn copy_within(&self, space: Space, prefix: &[u8]) -> Buffered {
        let (pending, mut copy) = (&self.spaces[space.index()], Self::new(self.store));
        pending.ranges.iter().for_each(|(from, to)| copy.delete_range(space, from.clone(), to.clone()));
        let from = pending.written.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        for (key, value) in from.take_while(|(key, _)| key.starts_with(prefix)) {
            copy.write(space, key.clone(), value.clone());
        }
        copy.suspend()
    }

    /// Returns the underlying store, which does not include the buffered writes.
    pub fn store(&self) -> &'a S {
        self.store
    }

    /// Returns the total size of the entries that have been read through this overlay.
    pub(crate) fn read_bytes(&self) -> usize {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Only one thread reads at a time, so the count needs no atomic addition.
    fn count_read(&self, bytes: usize) {
        self.read_bytes.store(self.read_bytes().wrapping_add(bytes), Ordering::Relaxed);
    }

    pub fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let pending = &self.spaces[space.index()];
        let value = match pending.written.get(key) {
            Some(written) => written.clone(),
            None if pending.is_range_deleted(key) => None,
            None => self.store.get(space, key)?,
        };
        self.count_read(value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    /// Works like [`Storage::scan`], but merges the buffered writes into the store's entries as it goes.
    pub fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.scan_in_order(space, from, to, false, visit)
    }

    /// Like [`Self::scan`], in descending order if `reverse` is set.
    pub(crate) fn scan_in_order(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: Visitor,
    ) -> Result<(), StoreError> {
        if from >= to {
            return Ok(());
        }
        let visit = &mut |key: &[u8], value: &[u8]| {
            self.count_read(key.len() + value.len());
            visit(key, value)
        };
        let pending = &self.spaces[space.index()];
        let mut range = pending.written.range::<[u8], _>(within(from, to));
        let mut written = std::iter::from_fn(|| if reverse { range.next_back() } else { range.next() }).peekable();
        let scan_store = |visit: Visitor| match reverse {
            true => self.store.scan_back(space, from, to, visit),
            false => self.store.scan(space, from, to, visit),
        };
        let precedes = |one: &[u8], other: &[u8]| if reverse { one > other } else { one < other };
        if written.peek().is_none() && pending.ranges.is_empty() {
            return scan_store(visit);
        }
        let mut keep_going = true;
        scan_store(&mut |key: &[u8], value: &[u8]| {
            while let Some((new_key, new_value)) = written.next_if(|(new_key, _)| precedes(new_key, key)) {
                if let Some(new_value) = new_value
                    && !visit(new_key, new_value)
                {
                    keep_going = false;
                    return false;
                }
            }
            keep_going = match written.next_if(|(new_key, _)| new_key.as_ref() == key) {
                Some((_, Some(new_value))) => visit(key, new_value),
                Some((_, None)) => true,
                None => pending.is_range_deleted(key) || visit(key, value),
            };
            keep_going
        })?;
        if keep_going {
            written.all(|(key, value)| value.as_ref().is_none_or(|value| visit(key, value)));
        }
        Ok(())
    }

    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.write(space, key.into(), Some(value.into()));
    }

    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        self.write(space, key.into(), None);
    }

    /// Deletes every key with `from <= key < to`, both in the store and among the buffered writes.
    pub fn delete_range(&mut self, space: Space, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        debug_assert!(self.undo_log.is_none(), "a range delete cannot be undone");
        let (from, to) = (from.into(), to.into());
        if from >= to {
            return;
        }
        let pending = &mut self.spaces[space.index()];
        let covered = pending.written.range::<[u8], _>(within(&from, &to));
        let covered: Vec<Bytes> = covered.map(|(key, _)| key.clone()).collect();
        for key in covered {
            let value = pending.written.remove(&key).flatten();
            self.bytes -= key.len() + value.map_or(0, |value| value.len());
        }
        self.bytes += from.len() + to.len();
        pending.ranges.push((from, to));
    }

    /// Iterates over the buffered puts and deletes (`None`) of a space in key order. Range deletes are not included.
    pub fn written(&self, space: Space) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.spaces[space.index()].written.iter().map(|(key, value)| (&key[..], value.as_deref()))
    }

    /// Iterates over the keys of the buffered puts and deletes that start with `prefix`, in order.
    pub(crate) fn written_keys<'k>(&'k self, space: Space, prefix: &'k [u8]) -> impl Iterator<Item = &'k [u8]> {
        let from = self.spaces[space.index()].written.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| &key[..]).take_while(move |key| key.starts_with(prefix))
    }

    /// Iterates over the start keys of the buffered range deletes of a space.
    pub fn deleted_ranges(&self, space: Space) -> impl Iterator<Item = &[u8]> {
        self.spaces[space.index()].ranges.iter().map(|(from, _)| &from[..])
    }

    /// Returns true if a buffered write may affect a key that starts with `prefix`. Any range delete in the space
    /// counts.
    pub fn touches(&self, space: Space, prefix: &[u8]) -> bool {
        let pending = &self.spaces[space.index()];
        if pending.written.is_empty() {
            return !pending.ranges.is_empty();
        }
        let mut from = pending.written.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.next().is_some_and(|(key, _)| key.starts_with(prefix)) || !pending.ranges.is_empty()
    }

    /// Returns the number of buffered operations.
    pub fn len(&self) -> usize {
        self.spaces.iter().map(|pending| pending.written.len() + pending.ranges.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.spaces.iter().all(|pending| pending.written.is_empty() && pending.ranges.is_empty())
    }

    /// Returns the total size of the buffered keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Moves the buffered writes into a batch, sorted by space and key. Commit the batch before reading again, because
    /// until then its writes are in neither the overlay nor the store.
    pub fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::with_capacity(self.len());
        for space in Space::ALL {
            let pending = &mut self.spaces[space.index()];
            if pending.written.is_empty() && pending.ranges.is_empty() {
                continue;
            }
            let pending = std::mem::take(pending);
            for (from, to) in pending.ranges {
                batch.delete_range(space, from, to);
            }
            for (key, value) in pending.written {
                match value {
                    Some(value) => batch.put(space, key, value),
                    None => batch.delete(space, key),
                }
            }
        }
        self.bytes = 0;
        batch
    }

    pub fn into_batch(mut self) -> Batch {
        self.take_batch()
    }

    /// Lets [`Self::undo`] take back the puts and deletes that follow.
    pub(crate) fn begin_undo_log(&mut self) {
        self.undo_log = Some(Vec::with_capacity(16));
    }

    pub(crate) fn end_undo_log(&mut self) {
        self.undo_log = None;
    }

    /// Takes back the logged writes, and ends the log. `visit` gets the space of each, and true for a delete.
    pub(crate) fn undo(&mut self, mut visit: impl FnMut(Space, bool)) {
        for (space, key, before) in self.undo_log.take().unwrap_or_default().into_iter().rev() {
            let undone = self.spaces[space.index()].written.remove(&key).flatten();
            visit(space, undone.is_none());
            self.bytes -= key.len() + undone.map_or(0, |value| value.len());
            if let Some(value) = before {
                self.write(space, key, value);
            }
        }
    }

    fn write(&mut self, space: Space, key: Bytes, value: Option<Bytes>) {
        if let Some(log) = &mut self.undo_log {
            log.push((space, key.clone(), self.spaces[space.index()].written.get(&key).cloned()));
        }
        let key_len = key.len();
        self.bytes += value.as_ref().map_or(0, Bytes::len);
        match self.spaces[space.index()].written.insert(key, value) {
            Some(old) => self.bytes -= old.map_or(0, |old| old.len()),
            None => self.bytes += key_len,
        }
    }
}

impl<'a> Overlay<'a, dyn Storage + 'a> {
    /// Runs `read` on the buffered writes and the cached part of the store, and returns the entries that it has lacked.
    ///
    /// Any other error recurs in the real read.
    pub(crate) fn rehearse(
        &mut self,
        read: impl for<'b> FnOnce(&Overlay<'b, dyn Storage + 'b>) -> Result<(), StoreError>,
    ) -> Vec<Extent> {
        let cached = CachedOnly { store: self.store, missing: Default::default() };
        let buffered = Buffered { spaces: std::mem::take(&mut self.spaces), bytes: self.bytes };
        let view = Overlay::resume(&cached as &dyn Storage, buffered);
        drop(read(&view));
        self.spaces = view.suspend().spaces;
        cached.missing.into_inner()
    }

    /// Announces a series of reads (see [`Storage::expect`]).
    #[inline]
    pub(crate) fn expect(&self, extents: impl IntoIterator<Item = Extent>) -> Result<(), StoreError> {
        self.store.expect(&mut extents.into_iter())
    }
}

impl Pending {
    fn is_range_deleted(&self, key: &[u8]) -> bool {
        self.ranges.iter().any(|(from, to)| from.as_ref() <= key && key < to.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::super::MemoryStore;
    use super::super::contract::tests::page;
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum OverlayAction {
        Put(Space, Vec<u8>, Vec<u8>),
        Delete(Space, Vec<u8>),
        DeleteRange(Space, Vec<u8>, Vec<u8>),
        /// Commits the overlay's batch.
        Commit,
    }

    /// Generates few, short keys, so that steps collide.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(0u8..4, 0..4)
    }

    fn step() -> impl Strategy<Value = OverlayAction> {
        let space = || proptest::sample::select(&Space::ALL[..2]);
        prop_oneof![
            6 => (space(), key(), proptest::collection::vec(any::<u8>(), 0..3))
                .prop_map(|(space, key, value)| OverlayAction::Put(space, key, value)),
            3 => (space(), key()).prop_map(|(space, key)| OverlayAction::Delete(space, key)),
            2 => (space(), key(), key()).prop_map(|(space, from, to)| OverlayAction::DeleteRange(space, from, to)),
            1 => Just(OverlayAction::Commit),
        ]
    }

    proptest! {
        /// Reads through an overlay equal reads of a store to which every write was committed immediately.
        #[test]
        fn an_overlay_reads_as_if_committed(
            steps in proptest::collection::vec(step(), 1..60),
            queries in proptest::collection::vec((key(), key(), 1usize..6), 8),
        ) {
            let (store, direct) = (MemoryStore::new(), MemoryStore::new());
            let mut overlay = Overlay::new(&store);
            for step in steps {
                overlay.begin_undo_log();
                for (one, other, _) in &queries {
                    overlay.put(Space::ALL[0], one.clone(), "undone");
                    overlay.delete(Space::ALL[0], other.clone());
                }
                overlay.undo(|_, _| {});
                let mut batch = Batch::new();
                match step {
                    OverlayAction::Put(space, key, value) => {
                        overlay.put(space, key.clone(), value.clone());
                        batch.put(space, key, value);
                    }
                    OverlayAction::Delete(space, key) => {
                        overlay.delete(space, key.clone());
                        batch.delete(space, key);
                    }
                    OverlayAction::DeleteRange(space, from, to) => {
                        overlay.delete_range(space, from.clone(), to.clone());
                        batch.delete_range(space, from, to);
                    }
                    OverlayAction::Commit => {
                        let (len, bytes) = (overlay.len(), overlay.bytes());
                        let taken = overlay.take_batch();
                        prop_assert_eq!((taken.len(), taken.bytes()), (len, bytes));
                        prop_assert!(overlay.is_empty() && overlay.bytes() == 0);
                        store.commit(&taken, false).unwrap();
                    }
                }
                direct.commit(&batch, false).unwrap();
                for space in Space::ALL {
                    for (from, to, limit) in &queries {
                        prop_assert_eq!(overlay.get(space, from).unwrap(), direct.get(space, from).unwrap());
                        let seen = page(*limit, |visit| overlay.scan(space, from, to, visit));
                        let expected = page(*limit, |visit| direct.scan(space, from, to, visit));
                        prop_assert_eq!(seen, expected);
                        let seen = page(*limit, |visit| overlay.scan_in_order(space, from, to, true, visit));
                        let all = page(usize::MAX, |visit| direct.scan(space, from, to, visit));
                        prop_assert_eq!(seen, Vec::from_iter(all.into_iter().rev().take(*limit)));
                    }
                }
            }
            store.commit(&overlay.into_batch(), false).unwrap();
            for space in Space::ALL {
                let all = |store: &MemoryStore| page(usize::MAX, |visit| store.scan(space, b"", b"\xff", visit));
                prop_assert_eq!(all(&store), all(&direct));
            }
        }
    }

    #[test]
    fn stopping_on_a_buffered_entry_ends_the_scan() {
        let store = MemoryStore::new();
        let mut batch = Batch::new();
        batch.put(Space::Rows, "b", "old");
        batch.put(Space::Rows, "d", "old");
        store.commit(&batch, false).unwrap();
        let mut overlay = Overlay::new(&store);
        overlay.put(Space::Rows, "a", "new");
        overlay.put(Space::Rows, "e", "new");
        assert_eq!(page(1, |visit| overlay.scan(Space::Rows, b"a", b"z", visit)).len(), 1);
        let keys: Vec<_> =
            page(9, |visit| overlay.scan(Space::Rows, b"a", b"z", visit)).into_iter().map(|e| e.0).collect();
        assert_eq!(keys, [b"a", b"b", b"d", b"e"]);
    }
}
