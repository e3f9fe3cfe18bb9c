//! Compares a store whose batches are packed with one that has a row per entry.

use bytes::Bytes;

use super::*;
use crate::data::id::mix64;
use crate::storage::{Extent, MemoryStore, Visitor};

const ROOMY: Packing = Packing { lane: 3, bytes_max: 1 << 20, now_us: 0, age_max_us: 10, bug: InjectedBug::None };

/// Streams 0 and 1 are in partition 0, and streams 2 and 3 in partition 1.
fn key(stream: u64, counter: u64) -> Vec<u8> {
    Position { stream: (u128::from(stream / 2) << 64) | u128::from(stream), counter }.key().to_vec()
}

fn rows(store: &dyn Storage, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
    let mut rows = Vec::new();
    let scanned = store.scan(Space::Log, from, to, &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        rows.len() < limit
    });
    scanned.map(|()| rows).unwrap()
}

fn all(store: &dyn Storage) -> Vec<(Bytes, Bytes)> {
    rows(store, &[], &[0xff; 3], usize::MAX)
}

#[derive(Default)]
struct Stores {
    records: LogRecords,
    packed: MemoryStore,
    plain: MemoryStore,
}

impl Stores {
    /// Returns the number of operations in the packed batch.
    fn commit(&mut self, packing: Packing, write: impl FnOnce(&mut Overlay)) -> usize {
        let mut overlay = Overlay::new(&self.plain as &dyn Storage);
        write(&mut overlay);
        let batch = overlay.into_batch();
        self.plain.commit(&batch, false).unwrap();
        let batch = self.records.pack(&self.packed, batch, packing).unwrap();
        self.packed.commit(&batch, false).unwrap();
        batch.len()
    }

    fn restart(&mut self) {
        let mut overlay = Overlay::new(&self.packed as &dyn Storage);
        unpack(&mut overlay).unwrap();
        self.packed.commit(&overlay.into_batch(), false).unwrap();
        self.records = LogRecords::default();
    }
}

/// A store that has nothing in its cache.
struct ColdStore;

impl Storage for ColdStore {
    fn is_cached(&self, _: &Extent) -> bool {
        false
    }

    fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        unreachable!()
    }

    fn scan(&self, _: Space, _: &[u8], _: &[u8], _: Visitor) -> Result<(), StoreError> {
        unreachable!()
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        unreachable!()
    }

    fn sync(&self) -> Result<(), StoreError> {
        unreachable!()
    }

    fn size_bytes(&self) -> u64 {
        0
    }
}

#[test]
fn only_the_first_entry_of_a_stream_needs_the_end_of_its_log_from_the_disk() {
    let mut stores = Stores::default();
    stores.commit(Packing { bytes_max: 0, ..ROOMY }, |overlay| overlay.put(Space::Log, key(0, 9), "a"));
    let is_cached = |stores: &Stores, counter| {
        stores.records.view(&ColdStore).is_cached(&Extent::range(Space::Log, key(0, counter), key(0, u64::MAX), 1))
    };
    assert!(!is_cached(&stores, 10));
    stores.commit(ROOMY, |overlay| overlay.put(Space::Log, key(0, 10), "b"));
    assert!(is_cached(&stores, 11) && !is_cached(&stores, 9));
}

#[test]
fn reads_replays_and_restarts_find_exactly_the_entries_of_a_plain_log() {
    let (mut stores, mut draws) = (Stores::default(), 0);
    let mut below = |end: u64| {
        draws += 1;
        mix64(draws) % end
    };
    for step in 0..3_000_u64 {
        let bytes_max = [0, 2_000, 1 << 20, 1 << 20][below(4) as usize];
        stores.commit(Packing { bytes_max, now_us: step, ..ROOMY }, |overlay| {
            for _ in 0..below(8) {
                let (stream, counter) = (below(4), step / 2 + below(6));
                match below(40) {
                    0 => overlay.delete_range(Space::Log, vec![0, stream as u8 / 2], vec![0, stream as u8 / 2 + 1]),
                    1..5 => overlay.delete_range(
                        Space::Log,
                        key(stream, counter.saturating_sub(below(9))),
                        key(stream, counter),
                    ),
                    5..15 => overlay.delete(Space::Log, key(stream, counter)),
                    _ => overlay.put(Space::Log, key(stream, counter), step.to_string()),
                }
            }
        });
        let (view, expected) = (stores.records.view(&stores.packed), all(&stores.plain));
        assert_eq!(all(&view), expected, "step {step}");
        assert_eq!(all(&LogView::replay(&stores.packed).unwrap()), expected, "step {step}");
        let [from, to] = [(); 2].map(|()| key(below(4), step / 2 + below(6)));
        assert_eq!(view.get(Space::Log, &from), stores.plain.get(Space::Log, &from));
        assert_eq!(rows(&view, &from, &to, 3), rows(&stores.plain, &from, &to, 3));
        if below(50) == 0 {
            stores.restart();
            assert_eq!(all(&stores.packed), expected, "step {step}");
        }
    }
}

#[test]
fn a_batch_costs_one_put_and_one_deletion() {
    let (mut stores, keys) = (Stores::default(), || (0..50).map(|at| key(at % 4, 1 + at / 4)));
    assert_eq!(stores.commit(ROOMY, |overlay| keys().for_each(|key| overlay.put(Space::Log, key, "entry"))), 1);
    assert_eq!(stores.commit(ROOMY, |overlay| keys().for_each(|key| overlay.delete(Space::Log, key))), 1);
    assert_eq!((stores.packed.size_bytes(), stores.records.bytes), (0, 0));
}

#[test]
fn an_untrimmed_log_stays_within_its_memory() {
    let (mut stores, packing) = (Stores::default(), Packing { bytes_max: 100_000, ..ROOMY });
    for counter in 1..2_000 {
        stores.commit(packing, |overlay| overlay.put(Space::Log, key(0, counter), "entry"));
    }
    assert!((99_000..=100_000).contains(&stores.records.bytes));
    assert_eq!(stores.commit(packing, |overlay| overlay.delete_range(Space::Log, key(0, 1), key(0, 2_000))), 2);
    assert_eq!(stores.packed.size_bytes(), 0);
}

#[test]
fn an_old_entry_becomes_a_row_and_frees_the_later_records() {
    let mut stores = Stores::default();
    stores.commit(ROOMY, |overlay| overlay.put(Space::Log, key(0, 1), "untrimmed"));
    stores.commit(ROOMY, |overlay| overlay.put(Space::Log, key(2, 1), "trimmed"));
    stores.commit(ROOMY, |overlay| overlay.delete(Space::Log, key(2, 1)));
    assert_eq!(stores.commit(Packing { now_us: 10, ..ROOMY }, |_| ()), 0);
    stores.commit(Packing { now_us: 11, ..ROOMY }, |_| ());
    assert_eq!((all(&stores.packed), stores.records.bytes), (all(&stores.plain), 0));
}

#[test]
fn a_record_outlives_its_last_entry() {
    for (bug, entries) in [(InjectedBug::None, 1), (InjectedBug::LogRecordsDroppedEarly, 0)] {
        let (mut stores, packing) = (Stores::default(), Packing { bug, ..ROOMY });
        stores.commit(packing, |overlay| (0..2).for_each(|stream| overlay.put(Space::Log, key(stream, 1), "entry")));
        stores.commit(packing, |overlay| overlay.delete(Space::Log, key(0, 1)));
        stores.restart();
        assert_eq!(rows(&stores.packed, &[], RECORDS, usize::MAX).len(), entries);
    }
}

#[test]
fn the_encoding_is_fixed_and_a_truncated_record_is_an_error() {
    let mut stores = Stores::default();
    stores.commit(ROOMY, |overlay| (5..8).for_each(|counter| overlay.put(Space::Log, key(2, counter), "a")));
    stores.commit(ROOMY, |overlay| {
        (5..7).for_each(|counter| overlay.delete(Space::Log, key(2, counter)));
        overlay.put(Space::Log, key(2, 8), "b");
    });
    let (at, record) = all(&stores.packed).remove(1);
    assert_eq!(format!("{at:x}"), format!("ff00{:016x}{:016x}", 3, 1));
    let change = |tag: u8, counter: u8, operand: u8| format!("{tag:02x}0001{:016x}{counter:016x}{operand:016x}", 2);
    assert_eq!(format!("{record:x}"), change(1, 5, 7) + &change(0, 8, 1) + "62");
    for length in (1..record.len()).filter(|length| *length != CHANGE_BYTES) {
        assert!(Index::default().apply(&record.slice(..length), 0, |_| ()).is_err());
    }
}
