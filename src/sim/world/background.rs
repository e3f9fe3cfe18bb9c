//! Runs the background work of a lane (the task that runs one shard) under the real scheduler: time slices, their
//! fsyncs, worker-thread jobs and the installation of snapshots. Steps and jobs take random amounts of time.

use super::World;
use super::events::Event;
use super::step_costs::StepSize;
use crate::data::id::Partition;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Job;
use crate::node::scheduler::{REST_US_MAX, SLICE_US, SliceStep, Work};
use crate::sim::check::answers::Facts;
use crate::sim::check::rows;
use crate::storage::{Batch, Op, Storage, Tables};

/// The longest time until a job ends, until an fsync reaches the disk, and from then until the lane learns of it.
const SLOW_US: u64 = 100_000;
const BUILD_US_MAX: u64 = 1_000_000;
/// The longest wait of a reply for the running fsync and for its own, with one more step for a node that was paused.
pub(super) const PARKED_US_MAX: u64 = 6 * SLOW_US;

/// The rate, in parts per million, at which a node crashes at each point between the steps of installing a snapshot.
const INSTALL_CRASH_PPM: u32 = 60_000;

/// Progress of a job or an fsync that a lane (the task that runs one shard) has started outside its batches.
#[derive(Clone, Copy)]
pub(super) enum Background {
    /// The worker thread finishes its next job.
    Job,
    /// An fsync reaches the disk. Batches committed between this event and `SyncEnds` are not made durable by it.
    SyncBegins,
    SyncEnds,
}

impl World {
    /// Returns the monotonic time from which the lane's next slice of background work may run, and the kind of work.
    pub(super) fn next_slice(&self, at: usize, lane: usize) -> Option<(u64, Work)> {
        self.nodes[at].lanes[lane].core.next_slice(self.nodes[at].budget.ready_us())
    }

    /// Runs one time slice of background work. Each step is its own batch, so the checkers see the state between steps.
    pub(super) fn run_slice(&mut self, at: usize, lane: usize, work: Work) {
        let (now_us, mut elapsed_us) = (self.now_of(at).mono_us, 0);
        while self.is_working(at) {
            let Some(step) = self.nodes[at].lanes[lane].core.next_step(now_us, work, elapsed_us) else { break };
            if elapsed_us >= SLICE_US {
                return self.violate("scheduler", format!("node {at} continues a slice after {elapsed_us} µs"));
            }
            elapsed_us += self.lanes.between(10, 300);
            self.run_step(at, lane, work, step);
        }
        self.charge(at, work, elapsed_us);
    }

    /// Charges `cost_us` to the node's budget for background work, and returns how long this kind of work must now
    /// pause. A pause longer than `REST_US_MAX` is reported as a violation, because the work would starve.
    fn charge(&mut self, at: usize, work: Work, cost_us: u64) -> u64 {
        let now_us = self.now_of(at).mono_us;
        let rest_us = self.nodes[at].budget.charge(now_us, work, cost_us).saturating_sub(now_us);
        if rest_us > REST_US_MAX {
            self.violate("scheduler", format!("node {at} makes {work:?} rest for {rest_us} µs"));
        }
        rest_us.min(REST_US_MAX)
    }

    /// Runs and commits one step of background work.
    fn run_step(&mut self, at: usize, lane: usize, work: Work, step: SliceStep) {
        self.begin_batch(at, lane);
        let inputs = if let SliceStep::Handle(input) = &step { std::slice::from_ref(&**input) } else { &[] };
        let (facts, _) = self.check_inputs((at, lane), inputs);
        let size = StepSize::of(inputs);
        let prepared = self.prepare(at, lane, (facts, size), |core, now, (loader, overlay), out| {
            loader.load(overlay, |cached| match &step {
                SliceStep::Handle(input) => core.shard.rehearse_event(now, input, cached),
                SliceStep::Own => core.shard.rehearse_step(work, cached),
            });
            core.run_step(now, (work, step), overlay, out)
        });
        let prepared = match prepared {
            Ok(prepared) => prepared,
            Err(error) => return self.fail(at, &error),
        };
        let tables = self.nodes[at].lanes[lane].core.shard.take_tables();
        let sync = tables.is_some() && prepared.out.needs_sync();
        let Some(out) = self.commit(at, lane, prepared, sync) else { return };
        if tables.is_none_or(|tables| self.install_tables(at, lane, tables).is_some()) {
            self.conclude(at, lane, out);
        }
    }

    fn has_random_faults(&self) -> bool {
        !self.healed && !self.plan.is_calm()
    }

    /// Ingests tables and finishes their installation. Returns `None` if the node has failed or crashed instead.
    fn install_tables(&mut self, at: usize, lane: usize, tables: Tables) -> Option<()> {
        if self.planted == InjectedBug::AdoptedBeforeIngest {
            self.adopt_snapshots(at, lane)?;
        }
        // An ingestion is not atomic, so a crash may leave any part of it.
        let is_torn = self.has_random_faults() && self.chaos.chance(INSTALL_CRASH_PPM);
        let mut batch = Batch::new();
        for op in &tables.batch {
            if let Op::Put { space, key, value } = op
                && (!is_torn || self.chaos.chance(500_000))
            {
                batch.put(*space, key.clone(), value.clone());
            }
        }
        let mut tables = tables;
        tables.batch = batch.clone();
        if let Err(error) = self.nodes[at].disk.ingest(tables) {
            self.fail(at, &error);
            return None;
        }
        let is_synced = self.nodes[at].disk.unsynced() == 0;
        self.note_commit(at, self.nodes[at].lanes[lane].incarnation, &batch, is_synced);
        if is_torn || self.has_random_faults() && self.chaos.chance(INSTALL_CRASH_PPM) {
            self.count("sim_installations_interrupted", 1);
            let (power, down_us) = (self.chaos.chance(500_000), self.chaos.between(10_000, 1_000_000));
            self.kill(at, power, down_us);
            return None;
        }
        self.adopt_snapshots(at, lane)
    }

    fn adopt_snapshots(&mut self, at: usize, lane: usize) -> Option<()> {
        let before = self.knowledge(at);
        let prepared =
            self.prepare(at, lane, (Facts::default(), StepSize::of_installation()), |core, now, (_, overlay), out| {
                core.shard.finish_installation(now, overlay, out)
            });
        let prepared = prepared.map_err(|error| self.fail(at, &error)).ok()?;
        self.commit(at, lane, prepared, false)?;
        let after = self.knowledge(at);
        if let Some(dot) = before.dots().find(|dot| !after.has(*dot)) {
            self.violate("dots", format!("node {at} has lost {dot:?} by installing a snapshot"));
        }
        let mut partitions = (0..self.plan.partitions).map(Partition).filter(|_| !self.damaged);
        if let Err(message) = partitions.try_for_each(|partition| rows::alike(self, at, partition)) {
            self.violate("rows", message);
        }
        Some(())
    }

    pub(super) fn start_sync(&mut self, at: usize, lane: usize) {
        if self.nodes[at].lanes[lane].core.begin_sync() {
            self.after_random(at, lane, 0, Background::SyncBegins);
        }
    }

    /// Passes the jobs of a committed batch to the worker thread.
    pub(super) fn start_jobs(&mut self, at: usize, lane: usize) {
        let held = &mut self.nodes[at].lanes[lane];
        let was_idle = held.jobs.is_empty();
        held.jobs.extend(held.core.shard.take_jobs());
        if was_idle && !held.jobs.is_empty() {
            self.schedule_job(at, lane, 0);
        }
    }

    /// Some table builds are slow, so that the receiver of a snapshot collects writes of its own.
    fn schedule_job(&mut self, at: usize, lane: usize, rest_us: u64) {
        let builds = matches!(self.nodes[at].lanes[lane].jobs.front(), Some(Job::Build { .. }));
        let build_us = if builds && self.has_random_faults() && self.lanes.chance(500_000) {
            self.lanes.below(BUILD_US_MAX)
        } else {
            0
        };
        self.after_random(at, lane, rest_us + build_us, Background::Job);
    }

    fn after_random(&mut self, node: usize, lane: usize, least_us: u64, what: Background) {
        let longest_us = if self.lanes.chance(20_000) && !self.plan.is_calm() { SLOW_US } else { 2_000 };
        let wait_us = least_us + self.lanes.between(1, longest_us);
        self.after(wait_us, Event::Background { node, lane, process: self.nodes[node].process, what });
    }

    pub(super) fn handle_background(&mut self, at: usize, lane: usize, what: Background) {
        if self.nodes[at].paused_until > self.now_us {
            return self.after_random(at, lane, 50_000, what);
        }
        let held = &mut self.nodes[at].lanes[lane];
        match what {
            Background::Job => {
                let outcome = held.jobs.pop_front().and_then(|job| job.run(&mut *held.staging, &mut || true));
                let (has_more, cost_us) = (!held.jobs.is_empty(), self.lanes.between(10, 300));
                let rest_us = self.charge(at, Work::Transfer, cost_us);
                if has_more {
                    self.schedule_job(at, lane, rest_us);
                }
                if let Some(outcome) = outcome {
                    let now_us = self.now_of(at).mono_us;
                    self.nodes[at].lanes[lane].core.receive_outcome(outcome, now_us);
                    self.want_batch(at, lane);
                }
            }
            Background::SyncBegins => match self.nodes[at].disk.sync() {
                Ok(()) => {
                    self.ghost.synced(at);
                    self.after_random(at, lane, 0, Background::SyncEnds);
                }
                Err(error) => self.fail(at, &error),
            },
            Background::SyncEnds => {
                let out = held.core.synced();
                if !held.core.awaits_sync() && held.commit_to_sync > self.nodes[at].disk.commits().1 {
                    return self.violate("scheduler", format!("node {at} sends {:?} before its fsync", out.sends));
                }
                self.start_sync(at, lane);
                self.flush((at, lane), out);
            }
        }
    }
}
