//! Stores all of a batch's changes to the replication log as one record.
//!
//! The replica reads and writes one row per dot. [`LogRecords::pack`] replaces those writes just before the commit, and a
//! [`LogView`] shows the recorded entries as rows again. `index` has the encoding and the entries in memory.
//!
//! Invariants:
//! 1. An entry is either recorded or a row, never both.
//! 2. A record is deleted only after all its entries and all earlier records of its lane. A replay therefore loses no entry,
//!    and brings no trimmed one back.
//! 3. A start turns all records into rows ([`unpack`]), so the records of a partition belong to one lane.

mod index;
#[cfg(test)]
mod tests;
mod view;

use std::collections::VecDeque;

use bytes::Bytes;

use super::injected_bugs::InjectedBug;
use super::replica::Overlay;
use super::replica::arena::Arena;
use crate::storage::{Batch, Op, Space, Storage, StoreError};
use index::{CHANGE_BYTES, Entry, Index, Position, RecordWriter};
pub(crate) use view::LogView;

/// The records have the keys `RECORDS, lane u64, number u64` in the log's space, after the rows of every partition.
pub(super) const RECORDS: &[u8] = &[0xff, 0];
pub(super) const RECORDS_END: &[u8] = &[0xff, 1];
/// The memory that a record and an entry take beyond their bytes, with the spare capacity of their lists.
const RECORD_BYTES: usize = 112;
const ENTRY_BYTES: usize = size_of::<Entry>() * 3 / 2;
/// A batch moves about this many more entries to rows than it has operations.
const MOVES_MIN: usize = 256;
/// More records than this are deleted as one range.
const POINT_DELETES_MAX: u64 = 256;

/// Returns the memory for the records of a node whose object caches have `objects_bytes`. The cap keeps a start short.
pub(crate) fn memory_bytes(objects_bytes: u64) -> u64 {
    (objects_bytes / 2).min(64 << 20)
}

/// A shard's settings for packing one batch.
#[derive(Clone, Copy)]
pub(crate) struct Packing {
    pub lane: u16,
    /// An entry becomes a row if the records would otherwise take more memory than this.
    pub bytes_max: usize,
    pub now_us: u64,
    /// The entries of an older record move to rows, so that an absent owner does not keep all later records in memory.
    pub age_max_us: u64,
    pub bug: InjectedBug,
}

struct StoredRecord {
    changes: Bytes,
    written_us: u64,
    live_entries: usize,
    bytes: usize,
}

/// The records that one lane has written since its start.
#[derive(Default)]
pub(crate) struct LogRecords {
    index: Index,
    records: VecDeque<StoredRecord>,
    /// The number of the oldest stored record.
    first: u64,
    bytes: usize,
    writer: RecordWriter,
    keys: Arena,
}

impl LogRecords {
    /// Returns `store` as this lane's shard must read it.
    pub(crate) fn view<'a>(&'a self, store: &'a dyn Storage) -> LogView<&'a dyn Storage, &'a Index> {
        LogView { store, index: &self.index }
    }

    /// Returns the batch to commit in place of `batch`, which must come from an overlay: its range deletions come first, and
    /// its keys differ. The lane must stop if this call or that commit fails.
    pub(crate) fn pack(
        &mut self,
        store: &dyn Storage,
        mut batch: Batch,
        packing: Packing,
    ) -> Result<Batch, StoreError> {
        let (mut failure, moves_max) = (None, MOVES_MIN + batch.len());
        batch.retain(|op| self.record(store, op, packing.bytes_max).map_err(|error| failure = Some(error)) != Ok(true));
        failure.map_or(Ok(()), Err)?;
        let mut batch = self.seal(batch, packing)?;
        self.move_old_entries(&mut batch, packing, moves_max)?;
        self.seal(batch, packing)
    }

    /// Writes the live entries of the oldest records as rows, and deletes them in the next record.
    fn move_old_entries(&mut self, batch: &mut Batch, packing: Packing, moves_max: usize) -> Result<(), StoreError> {
        let length_max = batch.len() + moves_max;
        for (number, stored) in (self.first..).zip(&self.records) {
            if packing.now_us.saturating_sub(stored.written_us) <= packing.age_max_us || batch.len() >= length_max {
                break;
            }
            if stored.live_entries == 0 {
                continue;
            }
            let mut written = Index::default();
            written.apply(&stored.changes, number, |_| ())?;
            for (at, value) in written.range(Position::of(&[]), Position::of(RECORDS)) {
                if self.index.get(at).is_some_and(|entry| entry.record == number) {
                    batch.put(Space::Log, at.key().to_vec(), value.clone());
                    self.writer.delete(at);
                    self.index.rows_end.entry(at.stream).and_modify(|end| *end = (*end).max(at.counter + 1));
                }
            }
        }
        Ok(())
    }

    /// Adds the pending record to `batch`, with the deletions of the records that it makes unnecessary.
    fn seal(&mut self, mut batch: Batch, packing: Packing) -> Result<Batch, StoreError> {
        if self.writer.bytes.is_empty() {
            return Ok(batch);
        }
        let (first, number) = (self.first, self.first + self.records.len() as u64);
        let (live_entries, bytes) = (self.writer.puts, self.pending_bytes());
        let record = self.writer.finish();
        self.bytes += bytes;
        self.records.push_back(StoredRecord {
            changes: record.clone(),
            written_us: packing.now_us,
            live_entries,
            bytes,
        });
        self.index.apply(&record, number, |of| self.records[(of - first) as usize].live_entries -= 1)?;
        while let Some(&StoredRecord { live_entries: 0, bytes, .. }) = self.records.front() {
            self.records.pop_front();
            (self.first, self.bytes) = (self.first + 1, self.bytes - bytes);
        }
        let lane = u64::from(packing.lane).to_be_bytes();
        let mut key = |number: u64| self.keys.concat(&[RECORDS, &lane[..], &number.to_be_bytes()[..]]);
        let end = number.min(self.first + u64::from(packing.bug == InjectedBug::LogRecordsDroppedEarly));
        if end - first > POINT_DELETES_MAX {
            batch.delete_range(Space::Log, key(first), key(end));
        } else {
            (first..end).for_each(|number| batch.delete(Space::Log, key(number)));
        }
        if !self.records.is_empty() {
            batch.put(Space::Log, key(number), record);
        }
        Ok(batch)
    }

    /// Adds the effect of `op` on the recorded entries to the next record. Returns true if `op` has no other effect.
    fn record(&mut self, store: &dyn Storage, op: &Op, bytes_max: usize) -> Result<bool, StoreError> {
        Ok(match op {
            Op::Put { space: Space::Log, key, value } => {
                let at = Position::of(key);
                let fits = self.bytes + self.pending_bytes() + CHANGE_BYTES + ENTRY_BYTES + value.len() <= bytes_max;
                let is_recorded = fits && self.follows_rows(store, at)?;
                if is_recorded {
                    self.writer.put(at, value);
                } else {
                    self.delete(at);
                    self.index.rows_end.entry(at.stream).and_modify(|end| *end = (*end).max(at.counter + 1));
                }
                is_recorded
            }
            Op::Delete { space: Space::Log, key } => self.delete(Position::of(key)),
            Op::DeleteRange { space: Space::Log, from, to } => {
                let (from, to) = (Position::of(from), Position::of(to));
                self.index.range(from, to).for_each(|(at, _)| self.writer.delete(at));
                self.index.excludes_rows(from, to)
            }
            _ => false,
        })
    }

    /// Deletes the entry at a position if it is recorded, and returns true if it was.
    fn delete(&mut self, at: Position) -> bool {
        let is_recorded = self.index.get(at).is_some();
        if is_recorded {
            self.writer.delete(at);
        }
        is_recorded
    }

    /// Returns true if the stream of `at` certainly has no row at or after it. Only a stream's first entries read the store.
    fn follows_rows(&mut self, store: &dyn Storage, at: Position) -> Result<bool, StoreError> {
        if let Some(end) = self.index.rows_end.get(&at.stream) {
            return Ok(*end <= at.counter);
        }
        let mut is_last = true;
        store.scan(Space::Log, &at.key(), &Position { counter: u64::MAX, ..at }.key(), &mut |_, _| {
            is_last = false;
            false
        })?;
        self.index.rows_end.extend(is_last.then_some((at.stream, at.counter)));
        Ok(is_last)
    }

    fn pending_bytes(&self) -> usize {
        RECORD_BYTES + self.writer.bytes.len() + self.writer.puts * ENTRY_BYTES
    }
}

/// Replaces the records of all lanes by rows. No lane may be running.
pub(crate) fn unpack(overlay: &mut Overlay) -> Result<(), StoreError> {
    let LogView { index, .. } = LogView::replay(overlay.store())?;
    // A lane's oldest record always has a live entry, so a store without such entries has no records.
    let mut entries = index.range(Position::of(&[]), Position::of(RECORDS)).peekable();
    if entries.peek().is_some() {
        overlay.delete_range(Space::Log, RECORDS, RECORDS_END);
    }
    entries.for_each(|(at, value)| overlay.put(Space::Log, at.key().to_vec(), value.clone()));
    Ok(())
}
