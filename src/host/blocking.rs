//! Detects store calls that hang, and runs calls that may block for long off the network threads.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use tokio::task;

use super::thread_activity::{ThreadActivity, current_thread};
use crate::net::task::spawn;
use crate::storage::{FailStop, SharedStorage, Storage, StoreError};

/// Time for the logging thread to write its last lines before the process aborts.
const LOG_FLUSH_TIME: Duration = Duration::from_millis(100);

/// The interval between two progress checks of a store call.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A store call counts as hung after this many checks without progress.
const CHECKS_MAX: u32 = 30;

/// Distinguishes a slow store from a hung one. It counts checks rather than elapsed time, so a pause of the whole
/// process counts as a single check.
#[derive(Debug, Default)]
pub struct HangDetector {
    done: u64,
    checks: u32,
    /// The CPU time of the calling thread at the previous check, in clock ticks.
    cpu_ticks: u64,
}

impl HangDetector {
    /// Records one check of the progress counter `done`. Returns true if the counter has been unchanged for too many
    /// checks.
    pub fn is_over(&mut self, done: u64) -> bool {
        if done != self.done {
            (self.done, self.checks) = (done, 0);
        }
        self.checks += 1;
        self.checks > CHECKS_MAX
    }

    /// Like [`Self::is_over`], but the call also makes progress while its `thread` computes or waits for a CPU.
    fn is_blocked(&mut self, done: u64, thread: Option<ThreadActivity>) -> bool {
        if let Some(ThreadActivity { is_runnable, cpu_ticks }) = thread
            && (std::mem::replace(&mut self.cpu_ticks, cpu_ticks) != cpu_ticks || is_runnable)
        {
            self.checks = 0;
        }
        self.is_over(done)
    }
}

/// The error for a store call that has hung.
pub fn hung(doing: &'static str) -> StoreError {
    StoreError::Io { doing, message: format!("the disk has not responded for {CHECKS_MAX} seconds") }
}

/// Aborts the process after a short delay that lets the log be written.
pub fn end_process() -> ! {
    std::thread::sleep(LOG_FLUSH_TIME);
    std::process::abort()
}

/// Shows whether a thread is inside a store call. The counter is incremented on entry and on exit, so it is odd during
/// a call and identifies that call. Each lane updates its own counter in every batch, hence the cache-line alignment.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct StoreCalls {
    count: AtomicU64,
    /// The thread of the latest call. A lane moves between the runtime's threads.
    thread: AtomicI32,
    /// The thread that makes the calls, if it parks while it has none to make.
    sleeper: OnceLock<Thread>,
}

/// Marks a store call as in progress until it is dropped.
#[must_use]
pub struct Call<'a>(&'a StoreCalls);

impl StoreCalls {
    pub fn enter(&self) -> Call<'_> {
        self.thread.store(current_thread(), Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
        Call(self)
    }

    pub(super) fn set_sleeper(&self, thread: Thread) {
        self.sleeper.get_or_init(|| thread);
    }

    pub(super) fn wake_sleeper(&self) {
        self.sleeper.get().into_iter().for_each(Thread::unpark);
    }

    /// A number that changes whenever the thread enters or leaves a call.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Records one check. Returns true if the thread has been blocked in the same call for too many checks.
    pub(super) fn hangs(&self, detector: &mut HangDetector) -> bool {
        let now = self.count();
        now % 2 == 1 && detector.is_blocked(now, ThreadActivity::of(self.thread.load(Ordering::Relaxed)))
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Moves a store call that may block for a long time to a blocking thread, and awaits its result.
///
/// The call is abandoned with an error if its thread is blocked and `progress` stops changing for too many checks.
/// `came_back` is set if an abandoned call later succeeds.
pub(super) async fn run_blocking_watched<T: Send + 'static>(
    store: &Arc<FailStop<SharedStorage>>,
    came_back: &Arc<AtomicBool>,
    check_interval: Duration,
    doing: &'static str,
    progress: fn(&dyn Storage) -> u64,
    work: impl FnOnce(&dyn Storage) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let thread = Arc::new(AtomicI32::new(0));
    let (worked_on, worker) = (store.clone(), thread.clone());
    let mut work = task::spawn_blocking(move || {
        worker.store(current_thread(), Ordering::Relaxed);
        work(&*worked_on)
    });
    let mut detector = HangDetector::default();
    let result = loop {
        match tokio::time::timeout(check_interval, &mut work).await {
            Ok(result) => break result,
            Err(_) => {
                // A call to an engine that has hit a background error, or to a hung disk, might never return.
                store.check()?;
                if detector.is_blocked(progress(&**store), ThreadActivity::of(thread.load(Ordering::Relaxed))) {
                    let came_back = came_back.clone();
                    spawn(async move {
                        if matches!(work.await, Ok(Ok(_))) {
                            came_back.store(true, Ordering::Relaxed);
                        }
                    });
                    return Err(hung(doing));
                }
            }
        }
    };
    match result {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(StoreError::Io { doing, message: "the node is shutting down".into() }),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use bytes::Bytes;

    use super::*;
    use crate::storage::{Batch, Space};

    #[test]
    fn only_a_counter_that_stops_changing_counts_as_hung() {
        let mut detector = HangDetector::default();
        assert!((0..CHECKS_MAX).all(|_| !detector.is_over(7)));
        assert!(detector.is_over(7));
        assert!(!detector.is_over(8), "it was only slow");
        assert!(
            (0..10 * CHECKS_MAX).all(|look| !detector.is_over(u64::from(look / CHECKS_MAX))),
            "slow but steady progress"
        );
    }

    #[test]
    fn a_thread_that_computes_or_is_starved_of_cpu_is_not_blocked() {
        let hangs = |sample: fn(u64) -> Option<(bool, u64)>| {
            let mut detector = HangDetector::default();
            let activity =
                |check| sample(check).map(|(is_runnable, cpu_ticks)| ThreadActivity { is_runnable, cpu_ticks });
            (0..3 * u64::from(CHECKS_MAX)).any(|check| detector.is_blocked(1, activity(check)))
        };
        assert!(!hangs(|_| Some((true, 5))), "starved");
        assert!(!hangs(|check| Some((false, check / 10))), "computing between reads");
        assert!(hangs(|check| Some((check < 20, check.min(20)))), "blocked after it has computed");
        assert!(hangs(|_| None), "the kernel does not report the thread");
    }

    #[test]
    fn only_one_long_and_blocked_call_hangs() {
        let (calls, mut detector) = (StoreCalls::default(), HangDetector::default());
        assert!((0..=CHECKS_MAX).all(|_| !calls.hangs(&mut detector)), "not in a call");
        let call = calls.enter();
        assert!((0..3 * CHECKS_MAX).all(|_| !calls.hangs(&mut detector)), "this thread computes in its call");
        drop(call);
        std::thread::scope(|scope| {
            let (let_go, held) = std::sync::mpsc::channel::<()>();
            let calls = &calls;
            scope.spawn(move || {
                let _call = calls.enter();
                let _ = held.recv();
            });
            let hangs = |_| {
                std::thread::sleep(Duration::from_millis(1));
                calls.hangs(&mut detector)
            };
            assert!((0..30_000).any(hangs), "blocked in one call");
            drop(let_go);
        });
        assert!(!calls.hangs(&mut detector), "the call returned");
    }

    /// A store whose writes block until the sender of `held` is dropped. Its progress counter advances on every query.
    struct Stuck {
        held: Mutex<std::sync::mpsc::Receiver<()>>,
        progress: AtomicU64,
    }

    impl Storage for Stuck {
        fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Ok(None)
        }

        fn scan(
            &self,
            _: Space,
            _: &[u8],
            _: &[u8],
            _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
        ) -> Result<(), StoreError> {
            Ok(())
        }

        fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
            self.sync()
        }

        fn sync(&self) -> Result<(), StoreError> {
            // Returns an error when the sender is dropped; no value is ever sent.
            let _ = self.held.lock().expect("no code panics under the lock").recv();
            Ok(())
        }

        fn progress(&self) -> u64 {
            self.progress.fetch_add(1, Ordering::Relaxed)
        }

        fn size_bytes(&self) -> u64 {
            0
        }
    }

    #[tokio::test]
    async fn a_hung_store_fails_and_a_slow_one_does_not() {
        let (let_go, held) = std::sync::mpsc::channel();
        let engine: SharedStorage = Arc::new(Stuck { held: Mutex::new(held), progress: AtomicU64::new(1) });
        let store = Arc::new(FailStop::new(engine));
        let check_interval = Duration::from_millis(1);
        let came_back = Arc::new(AtomicBool::new(false));
        let hangs =
            run_blocking_watched(&store, &came_back, check_interval, "syncing", |_| 0, |store| store.sync()).await;
        assert!(matches!(&hangs, Err(StoreError::Io { doing: "syncing", .. })), "{hangs:?}");

        let compute = |_: &dyn Storage| {
            let until_us = crate::host::clock::mono_us() + 300_000;
            while crate::host::clock::mono_us() < until_us {}
            Ok(())
        };
        assert_eq!(run_blocking_watched(&store, &came_back, check_interval, "computing", |_| 0, compute).await, Ok(()));

        // Block for several times the hang limit.
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(let_go);
        });
        let commit = |store: &dyn Storage| store.commit(&Batch::new(), false);
        let slow =
            run_blocking_watched(&store, &came_back, check_interval, "writing", |store| store.progress(), commit).await;
        assert_eq!(slow, Ok(()));
        while !came_back.load(Ordering::Relaxed) {
            tokio::time::sleep(check_interval).await;
        }
    }
}
