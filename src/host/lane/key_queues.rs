//! Holds inputs while their rows are loaded, and releases those of each key in their order of arrival. It does no I/O.

use std::collections::{BTreeMap, VecDeque};

use crate::host::fast_hash::FastMap;

/// Beyond these limits, the oldest input is released although its rows are missing. It then blocks the lane, which
/// slows the intake of further inputs and lets the disk monitor detect a hung disk.
const INPUTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 16 << 20;
const WAIT_US_MAX: u64 = 500_000;

struct Entry<T> {
    input: T,
    key: u64,
    bytes: usize,
    since_us: u64,
    is_loaded: bool,
}

/// Keys are identified by hash: a collision causes an unnecessary wait, never a wrong order.
pub(super) struct KeyQueues<T> {
    /// The inputs, numbered in their order of arrival.
    entries: BTreeMap<u64, Entry<T>>,
    queues: FastMap<u64, VecDeque<u64>>,
    /// The loaded inputs that are first in their queues.
    ready: VecDeque<u64>,
    next: u64,
    bytes: usize,
}

impl<T> KeyQueues<T> {
    pub(super) fn new() -> Self {
        Self { entries: BTreeMap::new(), queues: FastMap::default(), ready: VecDeque::new(), next: 0, bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.queues.contains_key(&key)
    }

    /// Adds an input, and returns its number for [`KeyQueues::mark_loaded`].
    pub(super) fn push(&mut self, key: u64, input: T, bytes: usize, since_us: u64) -> u64 {
        self.next += 1;
        self.bytes += bytes;
        self.entries.insert(self.next, Entry { input, key, bytes, since_us, is_loaded: false });
        self.queues.entry(key).or_default().push_back(self.next);
        self.next
    }

    pub(super) fn mark_loaded(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        entry.is_loaded = true;
        if self.queues.get(&entry.key).and_then(VecDeque::front) == Some(&number) {
            self.ready.push_back(number);
        }
    }

    /// Returns the input that [`KeyQueues::pop`] returns next, if its load has ended.
    pub(super) fn next_loaded(&self) -> Option<(u64, &T)> {
        let number = *self.ready.front()?;
        Some((number, &self.entries.get(&number)?.input))
    }

    /// Makes the input from [`KeyQueues::next_loaded`] wait for another load.
    pub(super) fn load_again(&mut self) {
        if let Some(entry) = self.ready.pop_front().and_then(|number| self.entries.get_mut(&number)) {
            entry.is_loaded = false;
        }
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.entries.len() > INPUTS_MAX || self.bytes > BYTES_MAX
    }

    /// Returns the monotonic time from which [`KeyQueues::pop`] returns an input, or `u64::MAX` if there is none.
    pub(super) fn due_us(&self) -> u64 {
        match self.entries.first_key_value() {
            None => u64::MAX,
            Some(_) if !self.ready.is_empty() || self.is_over_limit() => 0,
            Some((_, oldest)) => oldest.since_us + WAIT_US_MAX,
        }
    }

    /// Removes an input that may run at `now_us`, and returns it with its number.
    pub(super) fn pop(&mut self, now_us: u64) -> Option<(u64, T)> {
        if now_us < self.due_us() {
            return None;
        }
        let number = self.ready.pop_front().or_else(|| self.entries.keys().next().copied())?;
        let entry = self.entries.remove(&number)?;
        self.bytes -= entry.bytes;
        let queue = self.queues.entry(entry.key).or_default();
        queue.pop_front();
        match queue.front().copied() {
            Some(next) => self.ready.extend(self.entries.get(&next).filter(|next| next.is_loaded).map(|_| next)),
            None => drop(self.queues.remove(&entry.key)),
        }
        Some((number, entry.input))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_input_waits_only_for_its_own_key_and_within_the_limits() {
        let mut queues = KeyQueues::new();
        let [slow, behind, other] = [1, 1, 2].map(|key| queues.push(key, (), 1, 0));
        [behind, other].into_iter().for_each(|number| queues.mark_loaded(number));
        let popped = [0, 0, WAIT_US_MAX, 0].map(|now_us| queues.pop(now_us).map(|(number, ())| number));
        assert_eq!(popped, [Some(other), None, Some(slow), Some(behind)]);
        let [oldest, _] = [1, BYTES_MAX].map(|bytes| queues.push(3, (), bytes, 0));
        assert_eq!([queues.pop(0), queues.pop(0)], [Some((oldest, ())), None]);
    }

    proptest! {
        #[test]
        fn each_key_keeps_its_order_whenever_loads_end(
            keys in prop::collection::vec(0..4_u64, 20),
            loads in Just((1..=20).collect::<Vec<u64>>()).prop_shuffle(),
            times in prop::collection::vec(prop::sample::select(vec![0, 0, 0, WAIT_US_MAX]), 20),
        ) {
            let (mut queues, mut popped) = (KeyQueues::new(), Vec::new());
            let mut pushed: Vec<_> = keys.into_iter().map(|key| (queues.push(key, key, 1, 0), key)).collect();
            for (number, now_us) in loads.into_iter().zip(times) {
                queues.mark_loaded(number);
                popped.extend(queues.pop(now_us));
            }
            popped.extend(std::iter::from_fn(|| queues.pop(0)));
            [&mut pushed, &mut popped].into_iter().for_each(|inputs| inputs.sort_by_key(|(_, key)| *key));
            prop_assert_eq!(popped, pushed);
            prop_assert!(queues.queues.is_empty() && queues.bytes == 0);
        }
    }
}
