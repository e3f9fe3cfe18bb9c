//! A deterministic executor with a simulated clock. Tasks run only inside [`SimulatedProcess::run`], oldest first.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};

use crate::data::clock::Now;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;

/// The most polls in one run. Tasks that keep waking each other for longer are in a livelock, and the run panics.
const POLLS_MAX: usize = 1_000_000;

thread_local! {
    static CURRENT: RefCell<Option<SimulatedProcess>> = const { RefCell::new(None) };
}

/// The tasks of one simulated process.
#[derive(Clone, Default)]
pub(crate) struct SimulatedProcess(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    tasks: BTreeMap<u64, (BoxFuture<'static, ()>, Waker)>,
    ready: BTreeSet<u64>,
    /// The wakers of the pending timers, by due time and timer number.
    timers: BTreeMap<(u64, u64), Waker>,
    next: u64,
}

impl State {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

struct TaskWaker(Weak<Mutex<State>>, u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(state) = self.0.upgrade() {
            lock(&state).ready.insert(self.1);
        }
    }
}

/// Keeps a process and its clock current on this thread, until it is dropped.
struct Entered;

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.take();
        clock::simulate(None);
    }
}

impl SimulatedProcess {
    #[inline]
    pub(super) fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    fn enter(&self, now: Now) -> Entered {
        CURRENT.set(Some(self.clone()));
        clock::simulate(Some(now));
        Entered
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        let state = &mut *lock(&self.0);
        let number = state.number();
        let waker = Waker::from(Arc::new(TaskWaker(Arc::downgrade(&self.0), number)));
        state.tasks.insert(number, (future.boxed(), waker));
        state.ready.insert(number);
    }

    pub(super) fn timer(&self, duration: Duration) -> Timer {
        let at_us = clock::mono_us().saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        Timer { process: self.clone(), key: (at_us, lock(&self.0).number()) }
    }

    /// Runs the tasks at the time `now` until all of them wait. Returns false if none had anything to do.
    pub fn run(&self, now: Now) -> bool {
        let _entered = self.enter(now);
        let due = {
            let timers = &mut lock(&self.0).timers;
            let later = timers.split_off(&(now.mono_us + 1, 0));
            std::mem::replace(timers, later)
        };
        due.into_values().for_each(Waker::wake);
        for polls in 0..POLLS_MAX {
            let Some(number) = lock(&self.0).ready.pop_first() else { return polls > 0 };
            let Some((mut task, waker)) = lock(&self.0).tasks.remove(&number) else { continue };
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                lock(&self.0).tasks.insert(number, (task, waker));
            }
        }
        panic!("the tasks of a process never wait");
    }

    /// Returns the monotonic time of the next timer.
    pub fn due_us(&self) -> Option<u64> {
        lock(&self.0).timers.keys().next().map(|(at_us, _)| *at_us).filter(|at_us| *at_us < u64::MAX)
    }

    pub fn is_finished(&self) -> bool {
        lock(&self.0).tasks.is_empty()
    }

    /// Drops all tasks, as a crash does. A task that one of their destructors spawns is dropped too, and never runs.
    pub fn kill(&self, now: Now) {
        let _entered = self.enter(now);
        while !self.is_finished() {
            let tasks = std::mem::take(&mut lock(&self.0).tasks);
            drop(tasks);
        }
    }
}

pub(crate) struct Timer {
    process: SimulatedProcess,
    key: (u64, u64),
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if clock::mono_us() >= self.key.0 {
            return Poll::Ready(());
        }
        lock(&self.process.0).timers.insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        lock(&self.process.0).timers.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runtime::{sleep, timeout};

    #[test]
    fn a_task_sees_only_the_simulated_time() {
        let (process, seen) = (SimulatedProcess::default(), Arc::new(Mutex::new(None)));
        let result = seen.clone();
        process.spawn(async move {
            let outcome = timeout(Duration::from_secs(1), sleep(Duration::MAX)).await;
            *lock(&result) = Some((outcome, clock::mono_us(), clock::wall_ms()));
        });
        assert!(process.run(Now { mono_us: 5, wall_ms: 7 }));
        assert_eq!(process.due_us(), Some(1_000_005));
        assert!(!process.run(Now { mono_us: 1_000_004, wall_ms: 7 }));
        assert!(process.run(Now { mono_us: 1_000_005, wall_ms: 9 }) && process.is_finished());
        assert_eq!(*lock(&seen), Some((Err(()), 1_000_005, 9)));
        assert!(clock::wall_ms() > 1_700_000_000_000, "the real clock is back");
    }
}
