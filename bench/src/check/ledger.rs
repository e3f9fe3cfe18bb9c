//! The checker's state for every key. All load threads share it, and each key has its own briefly held lock.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use super::counter::Counter;
use super::freshness::WriteTimes;
use super::members::Members;
use super::register::Register;
use super::siblings::Siblings;
use crate::load::workload::{FIELDS, Model};

/// State is allocated for this many keys at once, when the first of them is used.
const CHUNK: usize = 1 << 14;
/// Maximum number of keys in a run, including inserts. Each key takes about 100 bytes.
pub const KEYS_MAX: u32 = 1 << 26;

/// The number of write times that all keys together keep. A register keeps at least 4 and at most 4,096.
const WRITE_TIMES_MAX: usize = 1 << 24;

type Chunk<T> = Box<[Mutex<T>]>;

/// An array that allocates lazily in chunks and never moves its elements.
struct Chunks<T> {
    chunks: Box<[OnceLock<Chunk<T>>]>,
}

impl<T: Default> Chunks<T> {
    fn new(most: usize) -> Self {
        Self { chunks: (0..most.div_ceil(CHUNK)).map(|_| OnceLock::new()).collect() }
    }

    fn at(&self, at: usize) -> MutexGuard<'_, T> {
        let chunk = self.chunks[at / CHUNK].get_or_init(|| (0..CHUNK).map(|_| Mutex::default()).collect());
        crate::lock(&chunk[at % CHUNK])
    }
}

/// The write history of every key, as far as the checker needs it.
pub struct Ledger {
    pub run: u32,
    pub model: Model,
    /// Number of keys that workers may choose from.
    count: AtomicU32,
    /// Number of keys including those reserved for inserts in flight; at least `count`.
    claimed: AtomicU32,
    most: u32,
    registers: Chunks<Register>,
    write_times: Chunks<WriteTimes>,
    counters: Chunks<Counter>,
    members: Chunks<Members>,
    siblings: Chunks<Siblings>,
}

impl Ledger {
    /// Creates a ledger with the keys `0..keys`. Inserts may double the keys or add a million, whichever is more.
    pub fn new(run: u32, model: Model, keys: u32) -> Self {
        let most = keys.saturating_mul(2).max(keys.saturating_add(1_000_000)).min(KEYS_MAX);
        let capacity = |wanted: bool, each: u32| if wanted { most as usize * each as usize } else { 0 };
        let (maps, counters) = (model == Model::Maps, model == Model::Counters);
        let registers = capacity(maps || model == Model::Strings, if maps { FIELDS } else { 1 });
        Self {
            run,
            model,
            count: AtomicU32::new(keys),
            claimed: AtomicU32::new(keys),
            most,
            registers: Chunks::new(registers),
            write_times: Chunks::new(registers),
            counters: Chunks::new(capacity(counters || maps, 1)),
            members: Chunks::new(capacity(model == Model::Sets, 1)),
            siblings: Chunks::new(capacity(model == Model::Siblings, 1)),
        }
    }

    /// Number of keys that workers may choose from.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Reserves a new key for an insert. Returns `None` at the key limit.
    pub fn claim(&self) -> Option<u32> {
        let more = |claimed: u32| (claimed < self.most).then(|| claimed + 1);
        self.claimed.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()
    }

    /// Makes the keys up to `key` available to workers. Inserts of lower keys may still be in flight, in which case
    /// reads of them may find nothing.
    pub fn inserted(&self, key: u32) {
        self.count.fetch_max(key + 1, Ordering::Relaxed);
    }

    pub fn register(&self, item: u32) -> MutexGuard<'_, Register> {
        self.registers.at(item as usize)
    }

    pub(crate) fn write_times(&self, item: u32) -> MutexGuard<'_, WriteTimes> {
        self.write_times.at(item as usize)
    }

    pub(crate) fn note_write_time(&self, item: u32, sequence: u32, at_us: u64) {
        let capacity = (WRITE_TIMES_MAX / self.count().max(1) as usize).clamp(4, 4_096);
        self.write_times(item).push(sequence, at_us, capacity);
    }

    pub fn counter(&self, key: u32) -> MutexGuard<'_, Counter> {
        self.counters.at(key as usize)
    }

    pub fn members(&self, key: u32) -> MutexGuard<'_, Members> {
        self.members.at(key as usize)
    }

    pub fn siblings(&self, key: u32) -> MutexGuard<'_, Siblings> {
        self.siblings.at(key as usize)
    }

    /// Upper bound (exclusive) on the keys that may have been written.
    pub fn claimed(&self) -> u32 {
        self.claimed.load(Ordering::Relaxed)
    }

    /// Returns true if a write to this key was ever started.
    pub fn is_written(&self, key: u32) -> bool {
        match self.model {
            _ if key >= self.most => false,
            Model::Strings => self.register(key).is_written(),
            Model::Siblings => self.siblings(key).is_written(),
            Model::Counters => self.counter(key).is_written(),
            Model::Sets => self.members(key).is_written(),
            Model::Maps => {
                self.counter(key).is_written()
                    || (0..FIELDS).any(|field| self.register(key * FIELDS + field).is_written())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_added_up_to_a_bound() {
        let ledger = Ledger::new(1, Model::Strings, 10);
        assert_eq!((ledger.count(), ledger.claim(), ledger.count()), (10, Some(10), 10));
        ledger.inserted(10);
        assert_eq!(ledger.count(), 11);
        let more = (0..2_000_000).map_while(|_| ledger.claim()).count();
        assert_eq!(more, 999_999, "a million beyond the first ten");
    }

    #[test]
    fn a_key_is_written_when_anything_in_it_was() {
        let ledger = Ledger::new(1, Model::Maps, 10);
        assert!(!ledger.is_written(3));
        ledger.register(3 * FIELDS + 1).begin(false);
        assert!(ledger.is_written(3) && !ledger.is_written(2) && !ledger.is_written(4));
    }
}
