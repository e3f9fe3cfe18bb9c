//! The encoding of log records, and the entries that a sequence of records leaves in the log.
//!
//! A record is a sequence of these changes, with big-endian numbers:
//!
//! ```text
//! 0, log key, length u64, value     adds or replaces an entry
//! 1, log key, end u64               deletes the recorded entries from that key's counter up to, but without, `end`
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::node::replica::corrupt;
use crate::storage::StoreError;

const PUT: u8 = 0;
const DELETE: u8 = 1;
pub(super) const KEY_BYTES: usize = 18;
pub(super) const CHANGE_BYTES: usize = 1 + KEY_BYTES + 8;

/// A log key as numbers, which sort like the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The partition and the incarnation.
    pub stream: u128,
    pub counter: u64,
}

impl Position {
    /// Returns the position of the first log key that is not less than `bound`.
    pub fn of(bound: &[u8]) -> Self {
        let (mut padded, length) = ([0; 24], bound.len().min(KEY_BYTES));
        padded[6..6 + length].copy_from_slice(&bound[..length]);
        let stream = u128::from_be_bytes(*padded.first_chunk().expect("16 of 24 bytes"));
        let counter = u64::from_be_bytes(*padded.last_chunk().expect("8 of 24 bytes"));
        Self { stream, counter: counter.saturating_add(u64::from(bound.len() > KEY_BYTES)) }
    }

    pub fn key(self) -> [u8; KEY_BYTES] {
        let mut key = [0; KEY_BYTES];
        key[..10].copy_from_slice(&self.stream.to_be_bytes()[6..]);
        key[10..].copy_from_slice(&self.counter.to_be_bytes());
        key
    }
}

/// Encodes one record.
#[derive(Default)]
pub(super) struct RecordWriter {
    pub bytes: Vec<u8>,
    pub puts: usize,
    /// The end of the last change, if that is a deletion.
    deleted_until: Option<Position>,
}

impl RecordWriter {
    pub fn put(&mut self, at: Position, value: &[u8]) {
        self.begin(PUT, at, value.len() as u64);
        self.bytes.extend_from_slice(value);
        (self.puts, self.deleted_until) = (self.puts + 1, None);
    }

    pub fn delete(&mut self, at: Position) {
        let end = Position { counter: at.counter + 1, ..at };
        if self.deleted_until.replace(end) == Some(at) {
            self.bytes.truncate(self.bytes.len() - 8);
            self.bytes.extend_from_slice(&end.counter.to_be_bytes());
        } else {
            self.begin(DELETE, at, end.counter);
        }
    }

    /// Returns the record, and keeps the buffer for the next one unless it is large.
    pub fn finish(&mut self) -> Bytes {
        let record = Bytes::copy_from_slice(&self.bytes);
        self.bytes.clear();
        self.bytes.shrink_to(64 << 10);
        (self.puts, self.deleted_until) = (0, None);
        record
    }

    fn begin(&mut self, tag: u8, at: Position, number: u64) {
        self.bytes.push(tag);
        self.bytes.extend_from_slice(&at.key());
        self.bytes.extend_from_slice(&number.to_be_bytes());
    }
}

#[derive(Clone)]
pub(super) struct Entry {
    counter: u64,
    /// The number of the record of which `value` is a slice.
    pub record: u64,
    pub value: Bytes,
}

#[derive(Clone, Default)]
pub(crate) struct Index {
    /// The recorded entries of each stream, by counter. A clone shares each stream until that stream changes.
    streams: BTreeMap<u128, Arc<VecDeque<Entry>>>,
    /// For each stream that this lane has recorded, a counter from which on the store has no row.
    pub(super) rows_end: BTreeMap<u128, u64>,
}

impl Index {
    /// Returns true if the store is known to have no row in the range.
    pub(super) fn excludes_rows(&self, from: Position, to: Position) -> bool {
        from.stream == to.stream && self.rows_end.get(&from.stream).is_some_and(|end| *end <= from.counter)
    }

    /// Applies the record with this `number`. Calls `release` with the record number of each replaced or deleted entry.
    pub(super) fn apply(
        &mut self,
        record: &Bytes,
        number: u64,
        mut release: impl FnMut(u64),
    ) -> Result<(), StoreError> {
        let (mut rest, malformed) = (&record[..], || corrupt("a log record"));
        while !rest.is_empty() {
            let head = rest.split_off(..CHANGE_BYTES).ok_or_else(malformed)?;
            let Position { stream, counter } = Position::of(&head[1..=KEY_BYTES]);
            let operand = u64::from_be_bytes(*head.last_chunk().ok_or_else(malformed)?);
            let (end, value) = match head[0] {
                PUT => (counter.saturating_add(1), Some(rest.split_off(..operand as usize).ok_or_else(malformed)?)),
                DELETE if operand > counter => (operand, None),
                _ => return Err(malformed()),
            };
            let entries = Arc::make_mut(self.streams.entry(stream).or_default());
            let places = places(entries, counter..end);
            entries.drain(places.clone()).for_each(|entry| release(entry.record));
            match value {
                Some(value) => {
                    entries.insert(places.start, Entry { counter, record: number, value: record.slice_ref(value) })
                }
                None if entries.capacity() > 4 * entries.len() + 4 => entries.shrink_to(2 * entries.len() + 4),
                None => {}
            }
        }
        Ok(())
    }

    pub(super) fn get(&self, at: Position) -> Option<&Entry> {
        let entries = self.streams.get(&at.stream)?;
        Some(&entries[entries.binary_search_by_key(&at.counter, |entry| entry.counter).ok()?])
    }

    /// Iterates over the entries with `from <= position < to`, in order.
    pub(super) fn range(&self, from: Position, to: Position) -> impl Iterator<Item = (Position, &Bytes)> {
        let to = to.max(from);
        self.streams.range(from.stream..=to.stream).flat_map(move |(&stream, entries)| {
            let first = if stream == from.stream { from.counter } else { 0 };
            let end = if stream == to.stream { to.counter } else { u64::MAX };
            let within = entries.range(places(entries, first..end));
            within.map(move |entry| (Position { stream, counter: entry.counter }, &entry.value))
        })
    }
}

fn places(entries: &VecDeque<Entry>, counters: Range<u64>) -> Range<usize> {
    // Most entries arrive in order.
    if entries.back().is_none_or(|last| last.counter < counters.start) {
        return entries.len()..entries.len();
    }
    let place = |counter| entries.partition_point(|entry| entry.counter < counter);
    place(counters.start)..place(counters.end)
}
