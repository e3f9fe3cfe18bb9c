//! Bounds the reply bytes that one lane has in flight.
//!
//! A short request can produce a reply of many megabytes, and its size is not known in advance. The lane therefore
//! remembers which reads recently had large replies. Further such reads wait in a queue of their own, where they hold
//! no memory and do not delay small requests.

use std::collections::{HashMap, VecDeque};

use super::queue::extract;

/// A reply of at least this size is large: further reads of the same kind on that key are queued separately and limited
/// by the reply bytes in flight.
pub(crate) const LARGE_BYTES: usize = 256 << 10;
/// The most expected reply bytes of the large reads running at once in one shard. A single larger read may run alone.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// The most reads with large expected replies that may wait to start in one shard.
const WAITING_MAX: usize = 1_024;
/// The most large reply sizes that one shard remembers. A full table is cleared and relearned.
const SIZES_MAX: usize = 8_192;

struct Entry<T> {
    item: T,
    fingerprint: u64,
    deadline_us: u64,
}

/// The known sizes of large replies, and the reads that wait until fewer reply bytes are in flight. A read is
/// identified by a fingerprint: a hash of its key and its kind of operation.
pub(crate) struct LargeReads<T> {
    sizes: HashMap<u64, usize>,
    waiting: VecDeque<Entry<T>>,
    in_flight_bytes: usize,
}

impl<T> LargeReads<T> {
    pub(crate) fn new() -> Self {
        Self { sizes: HashMap::new(), waiting: VecDeque::new(), in_flight_bytes: 0 }
    }

    /// Returns true if no read is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns true if the latest reply to a read with this `fingerprint` (a hash of the key and the kind of operation)
    /// had at least [`LARGE_BYTES`].
    pub(crate) fn is_large(&self, fingerprint: u64) -> bool {
        self.sizes.contains_key(&fingerprint)
    }

    /// Records the reply size of a read. `fingerprint` is a hash of the read's key and kind of operation.
    pub(crate) fn record(&mut self, fingerprint: u64, bytes: usize) {
        if bytes >= LARGE_BYTES {
            if self.sizes.len() >= SIZES_MAX {
                self.sizes.clear();
            }
            self.sizes.insert(fingerprint, bytes);
        } else if !self.sizes.is_empty() {
            self.sizes.remove(&fingerprint);
        }
    }

    /// Queues a read, or returns it if the queue is full.
    pub(crate) fn push(&mut self, item: T, fingerprint: u64, deadline_us: u64) -> Option<T> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(item);
        }
        self.waiting.push_back(Entry { item, fingerprint, deadline_us });
        None
    }

    /// Removes the oldest waiting read whose expected reply fits within [`IN_FLIGHT_BYTES_MAX`] and whose recipient,
    /// according to `has_room`, can accept that reply. Returns the read with the bytes reserved for it, which must be
    /// passed to [`release`](Self::release) when it ends.
    pub(crate) fn pop(&mut self, mut has_room: impl FnMut(&T) -> bool) -> Option<(T, usize)> {
        let (at, bytes) = self.waiting.iter().enumerate().find_map(|(at, entry)| {
            let bytes = self.sizes.get(&entry.fingerprint).copied().unwrap_or(0);
            let fits = self.in_flight_bytes == 0 || self.in_flight_bytes + bytes <= IN_FLIGHT_BYTES_MAX;
            (bytes == 0 || fits && has_room(&entry.item)).then_some((at, bytes))
        })?;
        self.in_flight_bytes += bytes;
        self.waiting.remove(at).map(|entry| (entry.item, bytes))
    }

    pub(crate) fn release(&mut self, reserved_bytes: usize) {
        self.in_flight_bytes -= reserved_bytes;
    }

    /// Removes and returns the waiting reads that have expired or match `is_removed`.
    pub(crate) fn remove(&mut self, now_us: u64, is_removed: impl Fn(&T) -> bool) -> Vec<T> {
        let removed = extract(&mut self.waiting, |entry| now_us >= entry.deadline_us || is_removed(&entry.item));
        removed.into_iter().map(|entry| entry.item).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn reply_bytes_in_flight_are_bounded_and_smaller_reads_overtake() {
        let mut reads = LargeReads::new();
        reads.record(1, 10 * MIB);
        reads.record(2, MIB);
        (0..128).for_each(|item| assert_eq!(reads.push(item, 1, 100), None));
        reads.push(500, 2, 100);
        let started: Vec<_> = std::iter::from_fn(|| reads.pop(|_| true)).collect();
        assert_eq!(started, [(0, 10 * MIB), (1, 10 * MIB), (2, 10 * MIB), (500, MIB)]);
        reads.release(10 * MIB);
        assert_eq!(reads.pop(|item| *item != 3), Some((4, 10 * MIB)), "a slow recipient blocks only its own reads");
        assert_eq!(reads.remove(99, |item| *item == 3), [3]);
        assert_eq!(reads.remove(100, |_| false).len(), 123, "the rest expire without running");
    }

    #[test]
    fn a_reply_above_the_budget_runs_alone_and_a_shrunken_value_stops_waiting() {
        let mut reads = LargeReads::new();
        reads.record(1, 100 * MIB);
        (0..2).for_each(|item| assert_eq!(reads.push(item, 1, 100), None));
        assert_eq!((reads.pop(|_| true), reads.pop(|_| true)), (Some((0, 100 * MIB)), None));
        reads.record(1, 10);
        assert!(!reads.is_large(1));
        assert_eq!(reads.pop(|_| false), Some((1, 0)));
    }

    #[test]
    fn the_queue_and_the_size_table_are_bounded() {
        let mut reads = LargeReads::new();
        assert_eq!((0..).find_map(|item| reads.push(item, 1, 100)), Some(WAITING_MAX));
        (0..3 * SIZES_MAX as u64).for_each(|fingerprint| reads.record(fingerprint, MIB));
        assert!(reads.sizes.len() <= SIZES_MAX);
    }
}
