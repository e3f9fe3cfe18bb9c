//! Shares a node's [`Budget`] for background work between its lanes and its worker threads.

use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::host::clock;
use crate::node::scheduler::{Budget, Work};
use crate::storage::CompactionPacer;
use crate::wire::counters::{BACKGROUND_BUDGET, BACKGROUND_TIME};

/// The shortest sleep of a background thread. Shorter delays are skipped until they add up to this.
const REST_US_MIN: u64 = 1_000;

thread_local! {
    /// The CPU time of this thread that has been charged.
    static CHARGED_US: Cell<u64> = const { Cell::new(0) };
}

/// A handle to a node's budget.
#[derive(Clone)]
pub(crate) struct Scheduler(Arc<Mutex<Budget>>);

impl Scheduler {
    pub(super) fn new(millicores: u64) -> Self {
        Self(Arc::new(Mutex::new(Budget::new(millicores, clock::mono_us()))))
    }

    pub(super) fn budget(&self) -> MutexGuard<'_, Budget> {
        self.0.lock().expect("no code panics under the lock")
    }

    /// Charges the budget for `work` with the CPU time that this thread has used since its previous call. Returns how
    /// long the thread must sleep. The thread must do only this kind of work.
    pub(super) fn charge_thread(&self, work: Work) -> Duration {
        let (used_us, now_us) = (clock::thread_cpu_us(), clock::mono_us());
        let cost_us = used_us - CHARGED_US.replace(used_us);
        let rest_us = self.budget().charge(now_us, work, cost_us).saturating_sub(now_us);
        Duration::from_micros(if rest_us < REST_US_MIN { 0 } else { rest_us })
    }

    /// Charges like [`Scheduler::charge_thread`], and blocks until the work may continue.
    pub(super) fn rest(&self, work: Work) {
        std::thread::sleep(self.charge_thread(work));
    }

    /// Returns the callback that charges the store's compactions to the budget and pauses them. It does not pause them
    /// while the store has a compaction backlog, because the store would soon stall the requests' writes.
    pub(super) fn compaction_pacer(&self) -> CompactionPacer {
        let scheduler = self.clone();
        Arc::new(move |has_backlog| {
            let rest = scheduler.charge_thread(Work::Compaction);
            if !has_backlog {
                std::thread::sleep(rest);
            }
        })
    }

    /// Returns the budget, and the time that each kind of work has used, as status counters.
    pub(super) fn counters(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        let mut budget = self.budget();
        let percent = (BACKGROUND_BUDGET, budget.percent(clock::mono_us()));
        let used = BACKGROUND_TIME.into_iter().map(|(name, _)| name).zip(budget.used_us());
        used.chain([percent]).map(|(name, value)| (name.to_owned(), value))
    }
}
