//! Paces RocksDB's compactions. Unpaced, one takes a whole core in 100 ms bursts, on all owners of the same rows at once.
//!
//! RocksDB's rate limiter has one fixed rate and would also slow the flushes that writers wait for. The pacer is
//! therefore called from a callback that a compaction runs for each key. Most spaces use a compaction filter. The rows
//! use their prefix extractor, because RocksDB reads every value from its blob file in order to show it to a filter.

use std::cell::Cell;
use std::ffi::CStr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use rocksdb::{CompactionDecision, Options, SliceTransform};

use super::ROW_PREFIX_BYTES;
use crate::storage::CompactionPacer;
use crate::storage::contract::Space;

/// A compaction filter calls its pacer after this many bytes.
const PACING_BYTES: usize = 32 << 10;
/// A compaction of rows calls the pacers after it has extracted this many prefixes.
const PACING_PREFIXES: u32 = 256;
const FILTER_NAME: &CStr = c"tidewater.walk";

/// The open stores of this process, of which a node has one. They share RocksDB's compaction threads, and a prefix
/// extractor has no state that could identify its store.
static STORES: Mutex<Vec<Weak<Pacing>>> = Mutex::new(Vec::new());

thread_local! {
    static PREFIXES: Cell<u32> = const { Cell::new(0) };
    static COMPACTS: bool = is_compaction_thread(Path::new("/proc/thread-self"));
}

/// The pacing of one store's compactions.
pub(super) struct Pacing {
    /// True while the store has a compaction backlog.
    pub(super) backlog: AtomicBool,
    pacer: CompactionPacer,
}

impl Pacing {
    pub(super) fn new(pacer: CompactionPacer) -> Arc<Self> {
        let pacing = Arc::new(Self { backlog: AtomicBool::new(false), pacer });
        let mut stores = STORES.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(&pacing));
        pacing
    }

    /// Makes the compactions of `space` call the pacer.
    pub(super) fn install(self: &Arc<Self>, space: Space, options: &mut Options) {
        if space == Space::Rows {
            // The name and the results equal those of RocksDB's own extractor, so each can use the other's filters.
            let name = format!("rocksdb.FixedPrefix.{ROW_PREFIX_BYTES}");
            let has_prefix = |key: &[u8]| key.len() >= ROW_PREFIX_BYTES;
            options.set_prefix_extractor(SliceTransform::create(name.as_str(), paced_prefix, Some(has_prefix)));
        } else {
            options.set_compaction_filter_factory(Filter { pacing: self.clone(), moved_bytes: 0 });
        }
    }

    fn pace(&self) {
        (self.pacer)(self.backlog.load(Ordering::Relaxed));
    }
}

fn paced_prefix(key: &[u8]) -> &[u8] {
    let count = PREFIXES.get().wrapping_add(1);
    PREFIXES.set(count);
    if count.is_multiple_of(PACING_PREFIXES) && COMPACTS.with(|compacts| *compacts) {
        let stores = STORES.lock().unwrap_or_else(PoisonError::into_inner).clone();
        stores.iter().filter_map(Weak::upgrade).for_each(|store| store.pace());
    }
    key.get(..ROW_PREFIX_BYTES).unwrap_or(key)
}

/// A compaction filter that keeps every entry. It is also the factory that gives each compaction a copy.
#[derive(Clone)]
struct Filter {
    pacing: Arc<Pacing>,
    /// Bytes processed since the last call of the pacer.
    moved_bytes: usize,
}

impl CompactionFilterFactory for Filter {
    type Filter = Self;

    fn create(&mut self, _: CompactionFilterContext) -> Self {
        self.clone()
    }

    fn name(&self) -> &CStr {
        FILTER_NAME
    }
}

impl CompactionFilter for Filter {
    fn filter(&mut self, _: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        self.moved_bytes += key.len() + value.len();
        if self.moved_bytes >= PACING_BYTES {
            self.moved_bytes = 0;
            self.pacing.pace();
        }
        CompactionDecision::Keep
    }

    fn name(&self) -> &CStr {
        FILTER_NAME
    }
}

/// Returns true if `thread`, a directory below `/proc`, describes one of RocksDB's compaction threads.
pub(super) fn is_compaction_thread(thread: &Path) -> bool {
    std::fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.trim_end() == "rocksdb:low")
}
