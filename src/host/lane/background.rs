//! Runs what no batch waits for: slices of background work as the node's time budget allows, jobs and fsyncs.

use std::sync::mpsc::Sender;

use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::prefetch::Loaded;
use super::{Lane, worker};
use crate::host::clock;
use crate::host::scheduler::Scheduler;
use crate::node::lane;
use crate::node::repair::{Job, Outcome};
use crate::node::scheduler::Work;
use crate::storage::{StoreError, Tables};

/// The assumed throughput of the network tasks, including encryption or decryption, in bytes per microsecond. Their CPU
/// time is not measured, so the budget is charged for background messages by size.
const NETWORK_BYTES_PER_US: usize = 400;

/// The result of work that a lane started outside its batches: a job on its worker thread, a load or an fsync.
pub(super) enum Done {
    Job(Outcome),
    /// The rows of an input or a step are cached. `has_waited` is true if they came from the disk.
    Load {
        of: Loaded,
        has_waited: bool,
    },
    /// An fsync that began at the monotonic time `began_us` has ended.
    Sync {
        began_us: u64,
        result: Result<(), StoreError>,
    },
}

/// The state of a lane's background work.
pub(super) struct Background {
    pub scheduler: Scheduler,
    /// The queue of the worker thread, which starts with the first job.
    jobs: Option<Sender<Job>>,
    pub done_sender: UnboundedSender<Done>,
    pub done: UnboundedReceiver<Done>,
    /// The number of requests that have finished in the current batch, and the sum of their latencies.
    requests: (u64, u64),
}

impl Background {
    pub(super) fn new() -> Self {
        let (done_sender, done) = mpsc::unbounded_channel();
        Self { scheduler: Scheduler::new(1_000), jobs: None, done_sender, done, requests: (0, 0) }
    }

    /// Records a client request's latency, which is used to adjust the time budget for background work.
    pub(super) fn record_request(&mut self, latency_us: u64) {
        self.requests = (self.requests.0 + 1, self.requests.1 + latency_us);
    }

    /// Charges the background budget with the estimated CPU time for sending or receiving a message of `bytes`.
    pub(super) fn charge_bytes(&self, work: Work, bytes: usize) {
        self.scheduler.budget().charge(clock::mono_us(), work, (bytes / NETWORK_BYTES_PER_US) as u64);
    }
}

impl Lane {
    /// Returns the monotonic time from which the next short batch of background work may run, and its kind of work.
    pub(super) fn next_slice(&mut self) -> Option<(u64, Work)> {
        let Background { scheduler, requests, .. } = &mut self.background;
        let (mut budget, (count, sum_us)) = (scheduler.budget(), std::mem::take(requests));
        if count > 0 {
            budget.record_requests(self.began_us, count, sum_us);
        }
        let mut ready_us = budget.ready_us();
        drop(budget);
        self.prefetch.hold_steps(&mut ready_us);
        self.core.next_slice(ready_us)
    }

    /// Runs one short batch (a slice) of `work`, and charges its whole duration to the budget for background work.
    pub(super) async fn run_slice(&mut self, work: Work) {
        let (began_us, mut tables) = (clock::mono_us(), None);
        let (batch, mut out) = self.prepare(|lane, now, overlay, out| {
            let mut elapsed_us = 0;
            while tables.is_none()
                && !lane.load_for_step(now, work, overlay)
                && let Some(step) = lane.core.next_step(now.mono_us, work, elapsed_us)
            {
                lane.end_step(work);
                lane.core.run_step(now, (work, step), overlay, out)?;
                elapsed_us = clock::mono_us() - now.mono_us;
                tables = lane.core.shard.take_tables();
            }
            Ok(())
        });
        let mut result = self.commit(batch).await;
        if let (Ok(()), Some(tables)) = (&result, tables) {
            result = self.install(tables).await;
        }
        self.conclude(result, &mut out);
        self.flush(out);
        let now_us = clock::mono_us();
        self.background.scheduler.budget().charge(now_us, work, now_us - began_us);
    }

    /// Makes the batch that began an installation durable, ingests the tables of the received snapshot, and commits the
    /// batch that adopts them. The lane handles no input meanwhile, since the partitions would lack their rows.
    async fn install(&mut self, tables: Tables) -> Result<(), StoreError> {
        self.shared.sync().await?;
        self.shared.run_blocking("ingesting tables", move |store| store.ingest(tables)).await?;
        let (batch, out) =
            self.prepare(|lane, now, overlay, out| lane.core.shard.finish_installation(now, overlay, out));
        debug_assert!(out.sends.is_empty() && out.replies.is_empty(), "the end of an installation has no output");
        self.commit(batch).await
    }

    /// Starts an fsync if some output waits for one, unless an fsync is running.
    #[inline]
    pub(super) fn start_sync(&mut self) {
        if self.core.begin_sync() {
            let (shared, done, began_us) = (self.shared.clone(), self.background.done_sender.clone(), clock::mono_us());
            tokio::spawn(async move {
                let _guard = super::AbortOnPanic;
                drop(done.send(Done::Sync { began_us, result: shared.sync().await }));
            });
        }
    }

    /// Starts no batch while `waits` holds. Only the end of an fsync may be needed to make it false.
    pub(super) async fn await_syncs_while(&mut self, waits: impl Fn(&lane::Lane) -> bool) {
        while waits(&self.core)
            && let Some(done) = self.background.done.recv().await
        {
            self.take_done(done);
        }
    }

    /// Passes the jobs of a committed batch to the worker thread.
    pub(super) fn start_jobs(&mut self) {
        // The jobs of a batch that the store has refused must not run.
        let has_failed = self.core.failure().is_some();
        for job in self.core.shard.take_jobs().into_iter().filter(|_| !has_failed) {
            let Background { scheduler, jobs, done_sender, .. } = &mut self.background;
            if jobs.is_none() {
                match worker::start(self.shared.clone(), scheduler.clone(), done_sender.clone()) {
                    Ok(started) => *jobs = Some(started),
                    // The shard waits for the outcome of every job, so it cannot go on without this one.
                    Err(error) => return self.shared.store.fence(format!("cannot start a thread: {error}")),
                }
            }
            drop(jobs.as_ref().map(|jobs| jobs.send(job)));
        }
    }

    /// Handles the end of a job, a load or an fsync.
    pub(super) fn take_done(&mut self, done: Done) {
        match done {
            Done::Load { of, has_waited } => self.finish_load(of, has_waited),
            _ if self.core.failure().is_some() => {}
            Done::Job(outcome) => self.core.receive_outcome(outcome, clock::mono_us()),
            Done::Sync { began_us, result } => {
                let now_us = clock::mono_us();
                self.admission.fsync_us = now_us - began_us;
                self.observer.iter_mut().for_each(|observer| observer.record_fsync(began_us..now_us));
                let out = match result {
                    Ok(()) => self.core.synced(),
                    Err(error) => self.fail(error),
                };
                self.start_sync();
                self.flush(out);
            }
        }
    }
}
