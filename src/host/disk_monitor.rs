//! Background threads that fsync the store, track free disk space and detect a hung disk.
//!
//! | Thread | Work | Can block on the disk |
//! |---|---|---|
//! | `keeper` | fsyncs every few milliseconds while there are writes; checks free space and background errors each second | yes |
//! | `watch` | fails the store if a call is stuck; announces the node's departure once it has failed | no |
//!
//! A hung disk (a stuck controller, an unreachable network volume) returns no error, and its node would look healthy
//! while answering no requests. A call whose thread is blocked for 30 seconds therefore counts as a store failure; a
//! thread that computes or waits for a CPU is not blocked. If the disk later responds, the process aborts so that its
//! supervisor restarts it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::host::blocking::{CHECK_INTERVAL, HangDetector, end_process, hung};
use crate::host::clock;
use crate::host::gossip::{GossipInput, GossipSender};
use crate::host::shared::LaneShared;
use crate::storage::Storage;

/// Owns the fsync thread and the hang-detection thread.
pub struct DiskMonitor {
    shared: Arc<LaneShared>,
    keeper: Worker,
    watch: Worker,
}

impl DiskMonitor {
    pub fn start(shared: Arc<LaneShared>, gossip: GossipSender, interval_ms: u64) -> io::Result<Self> {
        let state = shared.clone();
        let mut sample_at_us = 0;
        let keeper = Worker::start("keeper", Duration::from_millis(interval_ms.max(1)), move || {
            let (call, has_writes) = (state.keeper_calls.enter(), state.unsynced.swap(false, Ordering::Relaxed));
            if has_writes && let Err(error) = state.store.sync() {
                tracing::error!(%error, "fsync failed");
            }
            let now_us = clock::mono_us();
            if now_us >= sample_at_us {
                sample_at_us = now_us + 1_000_000;
                check_disk(&state);
            }
            drop(call);
            if !has_writes {
                // The next commit ends this sleep, and is fsynced one interval later.
                std::thread::park_timeout(Duration::from_micros(sample_at_us - now_us));
            }
        })?;
        shared.keeper_calls.set_sleeper(keeper.thread.thread().clone());
        let mut watch = Watch::new(shared.clone(), gossip);
        let watch = Worker::start("watch", CHECK_INTERVAL, move || watch.check())?;
        Ok(Self { shared, keeper, watch })
    }

    /// Stops the fsync thread and the hang-detection thread. If the fsync thread is stuck on the disk, this waits only
    /// until hang detection has failed the store.
    pub fn stop(self) {
        let Self { shared, keeper, watch } = self;
        drop(keeper.stop_signal);
        while !keeper.thread.is_finished() && shared.store.fenced().is_none() {
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(watch.stop_signal);
        drop(watch.thread.join());
    }
}

/// A thread that runs a function periodically.
struct Worker {
    /// Dropping this closes the thread's channel and then wakes the thread, which stops it.
    stop_signal: (mpsc::Sender<()>, UnparkOnDrop),
    thread: JoinHandle<()>,
}

struct UnparkOnDrop(Thread);

impl Drop for UnparkOnDrop {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl Worker {
    fn start(name: &str, every: Duration, mut work: impl FnMut() + Send + 'static) -> io::Result<Self> {
        let (stop_signal, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            while stopped.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                work();
            }
        })?;
        Ok(Self { stop_signal: (stop_signal, UnparkOnDrop(thread.thread().clone())), thread })
    }
}

fn check_disk(shared: &LaneShared) {
    if shared.store.fenced().is_some() {
        return;
    }
    if let Err(error) = shared.store.check() {
        tracing::error!(%error, "the store reports a background error");
    }
    shared.disk.sample(&*shared.store);
}

/// The state of the hang-detection thread, which never makes a store call that can block.
struct Watch {
    shared: Arc<LaneShared>,
    gossip: GossipSender,
    lanes: Vec<HangDetector>,
    keeper: HangDetector,
    /// True if a store call was hung at the previous check.
    was_hung: bool,
    has_left: bool,
}

impl Watch {
    fn new(shared: Arc<LaneShared>, gossip: GossipSender) -> Self {
        let lanes = shared.lane_calls.iter().map(|_| HangDetector::default()).collect();
        Self { shared, gossip, lanes, keeper: HangDetector::default(), was_hung: false, has_left: false }
    }

    fn check(&mut self) {
        let mut hangs = self.shared.keeper_calls.hangs(&mut self.keeper);
        for (calls, detector) in self.shared.lane_calls.iter().zip(&mut self.lanes) {
            hangs |= calls.hangs(detector);
        }
        if hangs && self.shared.store.fenced().is_none() {
            let cause = hung("using the store").to_string();
            self.shared.store.fence(cause.clone());
            tracing::error!(%cause, "the store hangs and is fenced: this node no longer serves data");
        }
        let is_over = std::mem::replace(&mut self.was_hung, hangs) && !hangs;
        if is_over || self.shared.came_back.load(Ordering::Relaxed) {
            // The hang was temporary, as in a volume migration, and may have hit every node. A restart recovers.
            tracing::error!("the disk responds again; aborting so that the supervisor restarts this node");
            end_process();
        }
        if !self.has_left && self.shared.store.fenced().is_some() {
            // Announce the departure, so that peers need not detect it by timeouts.
            let (done, _) = oneshot::channel();
            self.has_left = self.gossip.try_send(GossipInput::Leave(done)).is_ok();
        }
    }
}
