//! Background threads that fsync the store, track free disk space and detect a hung disk.
//!
//! | Thread | Work | Can block on the disk |
//! |---|---|---|
//! | `keeper` | fsyncs every few milliseconds; checks free space and background errors each second | yes |
//! | `watch` | fails the store if a call is stuck; announces the node's departure once it has failed | no |
//!
//! A hung disk (a stuck controller, an unreachable network volume) returns no error, and its node would look healthy
//! while answering no requests. A call that makes no progress for 30 seconds therefore counts as a store failure. If
//! the disk later responds, the process aborts so that its supervisor restarts it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::host::clock;
use crate::host::gossip::{GossipInput, GossipSender};
use crate::host::lane::Common;
use crate::storage::{Storage, StoreError};

/// Writes are refused when free space falls below this reserve plus the store's compaction headroom, so that deletes
/// and compaction can still run.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// Time for the logging thread to write its last lines before the process aborts.
const LAST_LINES: Duration = Duration::from_millis(100);

/// The interval between two progress checks of a store call.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A store call counts as hung after this many checks without progress.
const LOOKS_MAX: u32 = 30;

/// Distinguishes a slow store from a hung one. It counts checks rather than elapsed time, so a pause of the whole
/// process counts as a single check.
#[derive(Debug, Default)]
pub struct Patience {
    done: u64,
    looks: u32,
}

impl Patience {
    /// Records one check of the progress counter `done`. Returns true if the counter has been unchanged for too many
    /// checks.
    pub fn is_over(&mut self, done: u64) -> bool {
        if done != self.done {
            *self = Self { done, looks: 0 };
        }
        self.looks += 1;
        self.looks > LOOKS_MAX
    }
}

/// The error for a store call that has hung.
pub fn hung(doing: &'static str) -> StoreError {
    StoreError::Io { doing, message: format!("the disk has not answered for {LOOKS_MAX} seconds") }
}

/// Aborts the process after a short delay that lets the log be written.
pub fn end_process() -> ! {
    std::thread::sleep(LAST_LINES);
    std::process::abort()
}

/// Shows whether a thread is inside a store call. The counter is incremented on entry and on exit, so it is odd during
/// a call and identifies that call. Each lane updates its own counter in every batch, hence the cache-line alignment.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Calls(AtomicU64);

/// Marks a store call as in progress until it is dropped.
#[must_use]
pub struct Call<'a>(&'a Calls);

impl Calls {
    pub fn enter(&self) -> Call<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Call(self)
    }

    /// Records one check. Returns true if the thread has been in the same call for too many checks.
    fn hangs(&self, patience: &mut Patience) -> bool {
        let now = self.0.load(Ordering::Relaxed);
        now % 2 == 1 && patience.is_over(now)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Owns the fsync thread and the hang-detection thread.
pub struct Keeper {
    common: Arc<Common>,
    keeper: Worker,
    watch: Worker,
}

impl Keeper {
    pub fn start(common: Arc<Common>, gossip: GossipSender, interval_ms: u64) -> io::Result<Self> {
        let kept = common.clone();
        let mut look_at_us = 0;
        let keeper = Worker::start("keeper", Duration::from_millis(interval_ms.max(1)), move || {
            let _call = kept.keeper_calls.enter();
            if kept.unsynced.swap(false, Ordering::Relaxed)
                && let Err(error) = kept.store.sync()
            {
                tracing::error!(%error, "fsync failed");
            }
            let now_us = clock::mono_us();
            if now_us >= look_at_us {
                look_at_us = now_us + 1_000_000;
                look_at_disk(&kept);
            }
        })?;
        let mut watch = Watch::new(common.clone(), gossip);
        let watch = Worker::start("watch", LOOK_EVERY, move || watch.look())?;
        Ok(Self { common, keeper, watch })
    }

    /// Stops both threads. If the fsync thread is stuck on the disk, this waits only until hang detection has failed
    /// the store.
    pub fn stop(self) {
        let Self { common, keeper, watch } = self;
        drop(keeper.go_on);
        while !keeper.thread.is_finished() && common.store.fenced().is_none() {
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(watch.go_on);
        drop(watch.thread.join());
    }
}

/// A thread that runs a function periodically.
struct Worker {
    /// Dropping this sender stops the thread.
    go_on: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn start(name: &str, every: Duration, mut work: impl FnMut() + Send + 'static) -> io::Result<Self> {
        let (go_on, told) = mpsc::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            while told.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                work();
            }
        })?;
        Ok(Self { go_on, thread })
    }
}

/// Disk usage as last sampled by the fsync thread. Other threads read this copy because querying the disk could block
/// them.
#[derive(Debug, Default)]
pub struct DiskLook {
    /// The size of the store on disk, in bytes.
    pub store_bytes: AtomicU64,
    /// Free bytes on the disk. Writes are refused when this is below `needed_bytes`. Both are 0 if unknown.
    pub free_bytes: AtomicU64,
    pub needed_bytes: AtomicU64,
    /// True while the disk is so full that writes are refused.
    pub low: AtomicBool,
}

impl DiskLook {
    fn look(&self, store: &dyn Storage) {
        self.store_bytes.store(store.size_bytes(), Ordering::Relaxed);
        let Some(free_bytes) = store.free_bytes() else { return };
        let needed_bytes = DISK_RESERVE_BYTES + store.spare_bytes();
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.needed_bytes.store(needed_bytes, Ordering::Relaxed);
        let low = free_bytes < needed_bytes;
        if self.low.swap(low, Ordering::Relaxed) != low {
            tracing::warn!(free_bytes, needed_bytes, low, "disk space");
        }
    }
}

fn look_at_disk(common: &Common) {
    if common.store.fenced().is_some() {
        return;
    }
    if let Err(error) = common.store.check() {
        tracing::error!(%error, "the store reports a background error");
    }
    common.disk.look(&*common.store);
}

/// The state of the hang-detection thread, which never makes a store call that can block.
struct Watch {
    common: Arc<Common>,
    gossip: GossipSender,
    lanes: Vec<Patience>,
    keeper: Patience,
    /// True if a store call was hung at the previous check.
    waits: bool,
    gone: bool,
}

impl Watch {
    fn new(common: Arc<Common>, gossip: GossipSender) -> Self {
        let lanes = common.lane_calls.iter().map(|_| Patience::default()).collect();
        Self { common, gossip, lanes, keeper: Patience::default(), waits: false, gone: false }
    }

    fn look(&mut self) {
        let mut hangs = self.common.keeper_calls.hangs(&mut self.keeper);
        for (calls, patience) in self.common.lane_calls.iter().zip(&mut self.lanes) {
            hangs |= calls.hangs(patience);
        }
        if hangs && self.common.store.fenced().is_none() {
            let cause = hung("using the store").to_string();
            self.common.store.fence(cause.clone());
            tracing::error!(%cause, "the store hangs and is fenced: this node answers for no data any more");
        }
        let is_over = std::mem::replace(&mut self.waits, hangs) && !hangs;
        if is_over || self.common.came_back.load(Ordering::Relaxed) {
            // The hang was temporary, as in a volume migration, and may have hit every node. A restart recovers.
            tracing::error!("the disk answers again: this node ends, to be started anew");
            end_process();
        }
        if !self.gone && self.common.store.fenced().is_some() {
            // Announce the departure, so that peers need not detect it by timeouts.
            let (done, _) = oneshot::channel();
            self.gone = self.gossip.try_send(GossipInput::Leave(done)).is_ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemoryStore;

    #[test]
    fn patience_ends_with_who_does_nothing_and_not_with_who_is_slow() {
        let mut patience = Patience::default();
        assert!((0..LOOKS_MAX).all(|_| !patience.is_over(7)));
        assert!(patience.is_over(7));
        assert!(!patience.is_over(8), "it was only slow");
        assert!((0..10 * LOOKS_MAX).all(|look| !patience.is_over(u64::from(look / LOOKS_MAX))), "something, at last");
    }

    #[test]
    fn only_one_long_call_hangs() {
        let (calls, mut patience) = (Calls::default(), Patience::default());
        assert!((0..=LOOKS_MAX).all(|_| !calls.hangs(&mut patience)), "in none");
        for _ in 0..=LOOKS_MAX {
            let _call = calls.enter();
            assert!(!calls.hangs(&mut patience), "in another each time");
        }
        let call = calls.enter();
        assert!((0..=LOOKS_MAX).any(|_| calls.hangs(&mut patience)), "in one all the time");
        drop(call);
        assert!(!calls.hangs(&mut patience), "it came back");
    }

    #[test]
    fn how_much_the_store_takes_is_known_without_asking_it() {
        let (look, store) = (DiskLook::default(), MemoryStore::default());
        let mut batch = crate::storage::Batch::new();
        batch.put(crate::storage::Space::Meta, "key", "value");
        store.commit(&batch, false).unwrap();
        look.look(&store);
        assert_eq!(look.store_bytes.load(Ordering::Relaxed), store.size_bytes());
        assert!(store.size_bytes() > 0 && !look.low.load(Ordering::Relaxed), "memory has no disk that fills up");
    }
}
