//! Finds keys at the moment at which they expire, while the cluster publishes `expired` events.
//!
//! ```text
//! Meta  'e' | partition | time u64 | row key of the key's string  ->  empty: a *reminder* to examine the key
//! Meta  'e' | partition                                           ->  where the search for older expiries continues
//! ```
//!
//! Invariant: once that search has ended, a key with a pending expiry has a reminder that is not later. Only events depend on this.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::garbage::Omit;
use super::gc::{note_key, note_parts};
use super::keys::{tagged, upper_bound};
use super::{Overlay, Replica, get_row};
use crate::data::clock::Now;
use crate::data::id::{Namespace, Partition};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, parse_row_key, row_key};
use crate::data::row::Row;
use crate::storage::{Space, StoreError};
use crate::wire::message::{GLANCE, Scope};

const TAG: u8 = b'e';
/// A replica that learns of an expiry this long after its time assumes that another owner has announced it.
const LATE_MS: u64 = 5_000;
/// The most entries of the GC index that one step of the search reads.
const SEARCHED_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Reminders {
    is_on: bool,
    /// For each partition that may have reminders, a time before which it has none. Scans thus pass few deleted entries.
    first_ms: BTreeMap<Partition, u64>,
    /// The partitions that may have expiries without a reminder. They take turns, so the earliest expiries are found first.
    unsearched: VecDeque<Partition>,
    searched_us: u64,
}

/// The times at which an expiry was set and takes effect.
#[derive(Clone, Copy)]
struct Expiry {
    set_ms: u64,
    at_ms: u64,
}

impl Expiry {
    /// Returns the expiry in a row. An `EXPIRE` to a time in the past counts as a deletion.
    fn of(path: &Path, row: &Row) -> Option<Self> {
        let set_ms = row.stamp()?.hlc.wall_ms();
        let at_ms = match row {
            Row::Register(register) => register.deadline_ms,
            Row::Deadline(row) => row.at_ms.filter(|at_ms| *at_ms > set_ms && path.generation().is_some()),
            _ => None,
        };
        Some(Self { set_ms, at_ms: at_ms? })
    }

    /// Returns the time of the next reminder. The first is rounded down, so that a TTL that slides with every write leaves few.
    fn reminder_ms(self, now_ms: u64) -> u64 {
        let step = (self.at_ms.saturating_sub(self.set_ms) / 8).max(1).next_power_of_two();
        let rounded_ms = self.at_ms / step * step;
        if rounded_ms > now_ms { rounded_ms } else { self.at_ms }
    }
}

/// A reminder's key has the form of a key in the GC index.
fn reminder_key(partition: Partition, due_ms: u64, key: Option<&Key>) -> Vec<u8> {
    let at = key.map(|key| row_key(&key_prefix(partition, key), &Path::new(Component::Register, Bytes::new())));
    [tagged(TAG, partition), due_ms.to_be_bytes().to_vec(), at.unwrap_or_default()].concat()
}

impl Reminders {
    /// Continues with the reminders that the store has for these partitions.
    pub fn resume(partitions: impl Iterator<Item = Partition>) -> Self {
        let unsearched = VecDeque::from_iter(partitions);
        let first_ms = BTreeMap::from_iter(unsearched.iter().map(|partition| (*partition, 0)));
        Self { is_on: true, first_ms, unsearched, searched_us: 0 }
    }

    /// Deletes all reminders, and writes no further ones.
    pub fn stop(&mut self, overlay: &mut Overlay) {
        for from in std::mem::take(self).first_ms.into_keys().map(|partition| tagged(TAG, partition)) {
            let to = upper_bound(&from);
            overlay.delete_range(Space::Meta, from, to);
        }
    }

    /// Starts the search of a partition whose rows were stored without reminders.
    pub fn search_anew(&mut self, overlay: &mut Overlay, partition: Partition) {
        if self.is_on {
            overlay.delete(Space::Meta, tagged(TAG, partition));
            self.unsearched.retain(|other| *other != partition);
            self.unsearched.push_back(partition);
        }
    }

    pub fn search_due_us(&self) -> Option<u64> {
        self.unsearched.front().map(|_| self.searched_us)
    }

    fn put(&mut self, overlay: &mut Overlay, partition: Partition, key: &Key, due_ms: u64) {
        overlay.put(Space::Meta, reminder_key(partition, due_ms, Some(key)), Bytes::new());
        self.first_ms.entry(partition).and_modify(|first_ms| *first_ms = due_ms.min(*first_ms)).or_insert(due_ms);
    }

    pub fn delete(overlay: &mut Overlay, partition: Partition, key: &Key, due_ms: u64) {
        overlay.delete(Space::Meta, reminder_key(partition, due_ms, Some(key)));
    }

    pub fn has_due(&self, until_ms: u64) -> bool {
        self.first_ms.values().any(|first_ms| *first_ms <= until_ms)
    }

    /// Returns up to `count` reminders that are due at `until_ms`. The caller must delete each just before it examines the key,
    /// because an earlier one may have written it again.
    pub fn take_due(&mut self, overlay: &Overlay, until_ms: u64, count: usize) -> Result<Vec<(Key, u64)>, StoreError> {
        let firsts = self.first_ms.iter().map(|(partition, first_ms)| (*first_ms, *partition));
        let (firsts, mut due) = (BTreeSet::from_iter(firsts.filter(|(first_ms, _)| *first_ms <= until_ms)), Vec::new());
        for (first_ms, partition) in firsts.into_iter().take(count) {
            if due.len() == count {
                break;
            }
            self.first_ms.remove(&partition);
            let (from, to) = (reminder_key(partition, first_ms, None), upper_bound(&tagged(TAG, partition)));
            overlay.scan(Space::Meta, &from, &to, &mut |reminder, _| {
                let (due_ms, at) = note_parts(reminder).unwrap_or_default();
                if due_ms > until_ms || due.len() == count {
                    self.first_ms.insert(partition, due_ms);
                    return false;
                }
                due.extend(parse_row_key(at).map(|(.., key, _)| (key, due_ms)));
                true
            })?;
        }
        Ok(due)
    }
}

impl Replica {
    /// Writes a reminder if the row with the storage key `at` holds an expiry.
    #[inline]
    pub(super) fn remind(&mut self, overlay: &mut Overlay, at: &[u8], path: &Path, row: &Row) {
        let now_ms = self.clock.last().wall_ms();
        if self.reminders.is_on
            && let Some(expiry) = Expiry::of(path, row).filter(|expiry| expiry.at_ms > now_ms.saturating_sub(LATE_MS))
            && let Some((partition, _, key, _)) = parse_row_key(at)
            && key.namespace.0 < Namespace::COUNT
        {
            self.reminders.put(overlay, partition, &key, expiry.reminder_ms(now_ms));
        }
    }

    /// Writes the reminders for one page of the GC index, which lists every expiry, but at too late a time.
    pub(crate) fn search_expiries(&mut self, overlay: &mut Overlay, now: Now) -> Result<(), StoreError> {
        let Some(partition) = self.reminders.unsearched.pop_front() else { return Ok(()) };
        let (cursor, end) = (tagged(TAG, partition), note_key(partition, u64::MAX, &[]));
        let from = overlay.get(Space::Meta, &cursor)?.unwrap_or_else(|| note_key(partition, 1, &[]).into());
        let mut notes: Vec<Vec<u8>> = Vec::new();
        overlay.scan(Space::Meta, &from, &end, &mut |note, _| {
            notes.push(note.to_vec());
            notes.len() < SEARCHED_MAX
        })?;
        let next = if notes.len() == SEARCHED_MAX { notes.pop() } else { None };
        for (_, at) in notes.iter().filter_map(|note| note_parts(note)) {
            // An expiry that has passed may have been announced through a reminder of its own.
            if let (Some((.., path)), Some(row)) = (parse_row_key(at), get_row(overlay, at)?)
                && Expiry::of(&path, &row).is_some_and(|expiry| expiry.at_ms > now.wall_ms)
            {
                self.remind(overlay, at, &path, &row);
            }
        }
        self.reminders.unsearched.extend(next.is_some().then_some(partition));
        self.reminders.searched_us = now.mono_us;
        overlay.put(Space::Meta, cursor, next.unwrap_or(end));
        Ok(())
    }

    /// Handles a key's reminder for the time `due_ms`, and writes its next one. Returns true if this replica's rows show that
    /// the key expired at that time.
    pub(crate) fn has_expired_at(
        &mut self,
        overlay: &mut Overlay,
        key: &Key,
        due_ms: u64,
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        let before_ms = due_ms.saturating_sub(1);
        let mut object = Object::new(self.read_live(overlay, key, &Scope::Glance, (Omit::Expired, before_ms))?);
        // A serial command that has found the key expired has moved that expiry to the distant past.
        for row in object.rows.values_mut() {
            if let Row::Deadline(expiry) = row
                && expiry.is_sealed()
                && expiry.at_ms != Some(0)
            {
                expiry.at_ms = expiry.cutoff_ms().filter(|at_ms| *at_ms <= now_ms).or(expiry.at_ms);
            }
        }
        let expiries = || object.rows.iter().filter_map(|(path, row)| Expiry::of(path, row));
        if let Some(next) = expiries().filter(|expiry| expiry.at_ms > due_ms).min_by_key(|expiry| expiry.at_ms) {
            let partition = self.partition_of(key);
            self.reminders.put(overlay, partition, key, next.reminder_ms(now_ms));
        }
        // A deleted key keeps its expiry row. Entries that have expired earlier can hide the others from a bounded probe.
        let is_partial = |component: Component| object.of(component).count() >= GLANCE;
        let had_entries = object.is_visible(before_ms) || is_partial(Component::Field) || is_partial(Component::Member);
        Ok(had_entries && !object.is_visible(due_ms) && expiries().any(|expiry| expiry.at_ms == due_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sliding_ttl_leaves_few_reminders_and_none_is_late() {
        let expiries = (0..1_800_000).step_by(70).map(|set_ms| Expiry { set_ms, at_ms: set_ms + 1_800_000 });
        let mut times = BTreeSet::new();
        for expiry in expiries {
            let first_ms = expiry.reminder_ms(expiry.set_ms);
            assert!(first_ms <= expiry.at_ms && expiry.reminder_ms(first_ms) == expiry.at_ms);
            times.insert(first_ms);
        }
        assert!(times.len() <= 9);
    }
}
