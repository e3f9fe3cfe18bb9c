//! Estimates the most requested keys from a sample of the requests, with the Space-Saving algorithm.
//!
//! The table has a fixed size. A new key replaces the entry with the lowest count and inherits that count, so a stream
//! of rare keys cannot displace a frequent one. Reports leave out the inherited part of a count.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::describe::KEY_BYTES_MAX;
use crate::data::id::{hash64, mix64};
use crate::data::op::Key;

/// One request in this many is sampled.
const SAMPLE_EVERY: u64 = 64;
/// The table's size. A key that gets more than `1 / ENTRIES_MAX` of the sampled requests is always in the table.
const ENTRIES_MAX: usize = 64;
/// The length of a counting window. The estimate covers the current window and the previous one.
const WINDOW_US: u64 = 30_000_000;
/// A key with fewer samples may be in the table by chance, and is not reported.
const SAMPLES_MIN: u64 = 3;
const REPORTED_MAX: usize = 10;

/// Returns true if a lane's `sequence`-th request is sampled. Hashing the number keeps the sample from falling into
/// step with a periodic workload.
#[inline]
pub(super) fn is_sampled(sequence: u64) -> bool {
    mix64(sequence).is_multiple_of(SAMPLE_EVERY)
}

/// A frequently requested key.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct HotKey {
    /// The key, truncated to one byte more than [`key_text`](super::key_text) shows, so that it still appends `...`.
    pub key: Key,
    pub per_second: f64,
}

struct Entry {
    hash: u64,
    key: Key,
    /// The key's samples plus those inherited from the entry that it replaced.
    count: u64,
    inherited: u64,
}

#[derive(Default)]
pub(super) struct HotKeys {
    /// The number of the current window, counted from monotonic time 0.
    window: u64,
    current: Vec<Entry>,
    previous: Vec<Entry>,
}

impl HotKeys {
    pub(super) fn count(&mut self, key: &Key, now_us: u64) {
        self.advance(now_us);
        let hash = hash64(&key.bytes) ^ mix64(key.namespace.0.into());
        if let Some(entry) = self.current.iter_mut().find(|entry| entry.hash == hash) {
            entry.count += 1;
            return;
        }
        let inherited = if self.current.len() < ENTRIES_MAX { 0 } else { self.evict() };
        // The copy keeps the table from holding on to the client's read buffer.
        let bytes = Bytes::copy_from_slice(&key.bytes[..key.bytes.len().min(KEY_BYTES_MAX + 1)]);
        self.current.push(Entry {
            hash,
            key: Key { namespace: key.namespace, bytes },
            count: inherited + 1,
            inherited,
        });
    }

    /// Removes the entry with the lowest count and returns that count.
    fn evict(&mut self) -> u64 {
        let lowest = (0..self.current.len()).min_by_key(|at| self.current[*at].count);
        lowest.map_or(0, |at| self.current.swap_remove(at).count)
    }

    fn advance(&mut self, now_us: u64) {
        let window = now_us / WINDOW_US;
        if window > self.window {
            let ended = std::mem::take(&mut self.current);
            self.previous = if window == self.window + 1 { ended } else { Vec::new() };
            self.window = window;
        }
    }

    /// Returns the hottest keys of the last 30 to 60 seconds, hottest first.
    pub(super) fn hottest(&mut self, now_us: u64) -> Vec<HotKey> {
        self.advance(now_us);
        let mut samples: BTreeMap<&Key, u64> = BTreeMap::new();
        for entry in self.current.iter().chain(&self.previous) {
            *samples.entry(&entry.key).or_default() += entry.count - entry.inherited;
        }
        let mut samples: Vec<_> = samples.into_iter().filter(|(_, count)| *count >= SAMPLES_MIN).collect();
        samples.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let seconds = now_us.saturating_sub(self.window.saturating_sub(1) * WINDOW_US).max(1) as f64 / 1e6;
        let estimate = |(key, count): (&Key, u64)| HotKey {
            key: key.clone(),
            per_second: ((count * SAMPLE_EVERY) as f64 / seconds * 10.0).round() / 10.0,
        };
        samples.into_iter().take(REPORTED_MAX).map(estimate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_keys_stand_out_from_many_rare_ones_and_are_forgotten_when_idle() {
        let mut keys = HotKeys::default();
        // 10,000 requests per second for 40 seconds: a quarter for one key, a sixteenth for another.
        for sequence in (0..400_000).filter(|sequence| is_sampled(*sequence)) {
            let name = match sequence % 16 {
                0..4 => "first".to_owned(),
                4 => "second".to_owned(),
                _ => format!("rare:{sequence}"),
            };
            keys.count(&Key::new(name), sequence * 100);
        }
        assert_eq!(keys.current.len(), ENTRIES_MAX);
        let hottest = keys.hottest(40_000_000);
        let [first, second] = &hottest[..] else { panic!("{hottest:?}") };
        assert_eq!((&first.key, &second.key), (&Key::new("first"), &Key::new("second")));
        assert!((2_200.0..2_800.0).contains(&first.per_second), "{first:?}");
        assert!((500.0..750.0).contains(&second.per_second), "{second:?}");
        assert!(keys.hottest(3 * WINDOW_US).is_empty());
    }
}
