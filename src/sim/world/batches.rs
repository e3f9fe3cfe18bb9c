//! Drives a lane's batches as the host does: handle inputs, commit, and only then send. The checkers see every commit.

use super::background::PARKED_US_MAX;
use super::events::Event;
use super::step_costs::{Loader, StepSize};
use super::{INPUTS_MAX, World};
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Incarnation, Partition};
use crate::node::effects::Effects;
use crate::node::event::Event as Input;
use crate::node::injected_bugs::InjectedBug;
use crate::node::lane::Lane;
use crate::node::replica::Overlay;
use crate::sim::cache::CachedDisk;
use crate::sim::check::answers::Facts;
use crate::sim::disk::Broken;
use crate::storage::{Batch, Storage, StoreError};

/// The time between the end of a shortened timeout and the moment at which its reply is overdue.
const REPLY_US: u64 = 1_000;

/// A batch that is ready to be committed.
pub(super) struct Prepared {
    pub batch: Batch,
    pub out: Effects,
    /// The state before the batch, for the checkers.
    facts: Facts,
    old_copies: Vec<(Partition, Context)>,
    epoch_before: u64,
}

impl World {
    /// Runs what is due on shard number `lane` of node `at`: a foreground batch, and then one slice of background work.
    pub(super) fn run_batch(&mut self, at: usize, lane: usize) {
        if self.nodes[at].paused_until > self.now_us {
            return;
        }
        let held = &self.nodes[at].lanes[lane];
        if !held.inbox.is_empty() || held.core.due_us() <= self.now_of(at).mono_us {
            self.run_foreground(at, lane);
        }
        if self.is_working(at)
            && let Some((due_us, work)) = self.next_slice(at, lane)
            && due_us <= self.now_of(at).mono_us
        {
            self.run_slice(at, lane, work);
        }
        if self.is_working(at) {
            self.schedule_batch(at, lane);
            self.check_deadlines(at);
        } else if self.nodes[at].lanes.get(lane).is_some_and(|held| !held.inbox.is_empty()) {
            self.want_batch(at, lane);
        }
    }

    /// Returns true if the node is running and its store has not failed.
    pub(super) fn is_working(&self, at: usize) -> bool {
        self.nodes[at].is_running() && !self.nodes[at].failed
    }

    fn schedule_batch(&mut self, at: usize, lane: usize) {
        let slice_us = self.next_slice(at, lane).map_or(u64::MAX, |(due_us, _)| due_us);
        let node = &mut self.nodes[at];
        let (held, process) = (&mut node.lanes[lane], node.process);
        let due_us = held.core.due_us().min(slice_us);
        let next = due_us.saturating_sub(node.mono_offset_us).max(self.now_us + 1);
        if due_us < u64::MAX && next < held.wake_at {
            held.wake_at = next;
            self.after(next - self.now_us, Event::Wake { node: at, lane, process });
        }
        if !self.nodes[at].lanes[lane].inbox.is_empty() {
            self.want_batch(at, lane);
        }
    }

    fn run_foreground(&mut self, at: usize, lane: usize) {
        let inbox = &mut self.nodes[at].lanes[lane].inbox;
        let mut inputs: Vec<Input> = inbox.drain(..inbox.len().min(INPUTS_MAX)).collect();
        let is_early = |input: &Input| matches!(input, Input::Peer(it) if it.arrived_us > self.now_of(at).mono_us);
        debug_assert!(!inputs.iter().any(is_early), "a lane would run a batch each microsecond until the arrival");
        self.deduct_queue_time(at, &mut inputs);
        self.begin_batch(at, lane);
        self.pass_leases(at, lane, &inputs);
        let (facts, admitted) = self.check_inputs((at, lane), &inputs);
        let size = StepSize::of(&inputs);
        let mut left = inputs.into_iter();
        let prepared = self.prepare(at, lane, (facts, size), |core, now, (loader, overlay), out| {
            core.resume(now, overlay, out)?;
            left.by_ref().try_for_each(|input| loader.handle((core, now), input, overlay, out))?;
            core.expire(now, overlay, out)
        });
        let held = &mut self.nodes[at].lanes[lane];
        left.rev().for_each(|input| held.inbox.push_front(input));
        let epoch = held.core.shard.epoch();
        self.note_epoch(&admitted, epoch);
        match prepared {
            Ok(prepared) if self.nodes[at].failed => self.flush((at, lane), prepared.out),
            Ok(prepared) => {
                self.commit(at, lane, prepared, false).into_iter().for_each(|out| self.conclude(at, lane, out))
            }
            Err(error) => self.fail(at, &error),
        }
    }

    /// Shortens the timeout of each request that has waited in the inbox for longer than the `deadlines` checker allows
    /// for. The host also counts queue time against a timeout.
    fn deduct_queue_time(&self, at: usize, inputs: &mut [Input]) {
        for input in inputs {
            if let Input::Request(call) = input
                && let Some(due_us) = self.nodes[at].pending_requests.get(&call.ticket)
            {
                let left_us = due_us.saturating_sub(self.now_us + REPLY_US).max(1);
                call.request.timeout_us = call.request.timeout_us.min(left_us);
            }
        }
    }

    /// Tells a lane the time and the state of its disk, so that the checkers can ask it which inputs it will refuse.
    pub(super) fn begin_batch(&mut self, at: usize, lane: usize) {
        let (now, has_room) = (self.now_of(at), self.nodes[at].low_until <= self.now_us);
        let core = &mut self.nodes[at].lanes[lane].core;
        core.begin(now, has_room);
        core.shard.advance_clock(now.wall_ms * 1_000 + self.now_us % 1_000);
        self.ghost.ledger.wall_ms = now.wall_ms;
    }

    /// Calls `run` on a lane whose batch has begun, and returns its writes and output without committing or sending them.
    pub(super) fn prepare(
        &mut self,
        at: usize,
        lane: usize,
        (facts, size): (Facts, StepSize),
        run: impl FnOnce(&mut Lane, Now, (Loader, &mut Overlay), &mut Effects) -> Result<(), StoreError>,
    ) -> Result<Prepared, StoreError> {
        let (now, old_copies) = (self.now_of(at), self.old_copies(at, lane));
        let is_cold = self.age_cache(at);
        let node = &mut self.nodes[at];
        // Only errors of this batch may fail it.
        node.disk.take_error();
        let held = &mut node.lanes[lane];
        let disk = CachedDisk { disk: &node.disk, cache: &node.cold.cache };
        let store = held.log.view(&disk);
        let (core, mut overlay) = (&mut held.core, Overlay::new(&store as &dyn Storage));
        let (epoch_before, size) = (core.shard.epoch(), size.with_backlog_of(core));
        let mut out = Effects::new(epoch_before);
        node.disk.check_sums(true);
        let result = run(core, now, (Loader(is_cold.then_some(&disk)), &mut overlay), &mut out);
        let result = result.map(|()| core.end(&mut overlay, &mut out));
        node.disk.check_sums(false);
        result?;
        // A real store is wrapped in `FailStop`, which refuses the commit after any failed read. `end` relies on that,
        // because it cannot return an error.
        node.disk.take_error().map_or(Ok(()), Err)?;
        let batch = overlay.into_batch();
        self.check_step(at, size, &batch, &out);
        Ok(Prepared { batch, out, facts, old_copies, epoch_before })
    }

    /// Commits and checks a batch, and returns its output. Returns `None` if the node has failed or crashed instead.
    pub(super) fn commit(&mut self, at: usize, lane: usize, prepared: Prepared, sync: bool) -> Option<Effects> {
        let Prepared { batch, out, facts, old_copies, epoch_before } = prepared;
        let incarnation = self.nodes[at].lanes[lane].incarnation;
        let crash = !self.healed && self.chaos.chance(self.plan.crash_at_turn_ppm);
        if crash && self.planted == InjectedBug::RepliesBeforeCommit {
            self.flush((at, lane), out);
            self.kill(at, false, 10_000);
            return None;
        }
        if !batch.is_empty() || sync {
            // The disk gets the packed batch, and the checkers get one row per log entry.
            let node = &mut self.nodes[at];
            let held = &mut node.lanes[lane];
            let packed = held.log.pack(&node.disk, batch.clone(), held.core.shard.packing());
            let packed = packed.inspect_err(|error| self.fail(at, error)).ok()?;
            if let Err(error) = self.nodes[at].disk.commit(&packed, sync) {
                // A commit that reports an error may still have been written.
                if self.chaos.chance(500_000) {
                    self.nodes[at].disk.set_broken(Broken::Nothing);
                    self.nodes[at].disk.commit(&packed, false).expect("injected errors are disabled");
                    self.note_commit(at, incarnation, &batch, false);
                    self.nodes[at].disk.set_broken(Broken::Everything);
                }
                self.fail(at, &error);
                return None;
            }
            self.note_commit(at, incarnation, &batch, sync);
        }
        self.check_batch((at, lane), incarnation, &facts, &batch, &out);
        self.check_releases(at, lane, old_copies);
        if self.nodes[at].lanes[lane].core.shard.epoch() != epoch_before {
            self.check_epoch_jump(at, lane, epoch_before);
        }
        if crash {
            self.count("crash_between_commit_and_send", 1);
            let down_us = self.chaos.between(10_000, 3_000_000);
            self.kill(at, self.now_us.is_multiple_of(2), down_us);
        }
        (!crash).then_some(out)
    }

    /// Shows the oracle a batch that has reached the disk.
    pub(super) fn note_commit(&mut self, at: usize, incarnation: Incarnation, batch: &Batch, sync: bool) {
        self.ghost.now_us = self.now_us;
        if let Err(message) = self.ghost.committed(at, incarnation, batch, sync) {
            self.violate("dots", message);
        }
        self.note_script_writes();
        self.check_votes(|votes, world| votes.committed(world, at, batch));
    }

    /// Sends the output of a committed batch, unless it must wait for an fsync, and acts on the shard's new state.
    pub(super) fn conclude(&mut self, at: usize, lane: usize, mut out: Effects) {
        let node = &mut self.nodes[at];
        let held = &mut node.lanes[lane];
        if out.needs_sync() {
            held.commit_to_sync = node.disk.commits().0;
        }
        let mut parked: Vec<u64> = out.replies.iter().map(|reply| reply.ticket).collect();
        held.core.committed(&mut out);
        parked.retain(|ticket| out.replies.iter().all(|reply| reply.ticket != *ticket));
        for ticket in parked {
            node.pending_requests
                .entry(ticket)
                .and_modify(|due_us| *due_us = (*due_us).max(self.now_us + PARKED_US_MAX));
        }
        self.note_flushes(at, lane);
        self.start_sync(at, lane);
        self.start_jobs(at, lane);
        self.flush((at, lane), out);
        let node = &mut self.nodes[at];
        let held = &mut node.lanes[lane];
        let fenced_out = held.core.shard.fenced_out().is_some();
        if held.core.shard.take_data_loss_flag() {
            held.incarnation = Incarnation(self.identity.draw());
            held.core.shard.reincarnate(held.incarnation);
            node.lost_own_writes = true;
            self.count("amnesia", 1);
        }
        if fenced_out {
            // Act as the operator would: wipe the fenced node and restart it.
            self.count("members_fenced_out", 1);
            let down_us = self.chaos.between(10_000, 2_000_000);
            self.kill(at, false, down_us);
            self.wipe(at);
        }
    }
}
