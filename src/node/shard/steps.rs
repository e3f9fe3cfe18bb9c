//! Divides the shard's background work into short steps, and classifies it for the scheduler (`node::scheduler`).
//!
//! A task does not pause between its own steps: if it has more to do, it is due again at once, and the scheduler's time
//! budget decides when it runs.

use std::collections::BTreeSet;

use super::{Background, Shard};
use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::node::conditions::NodeCondition;
use crate::node::context::SHARD_TICKET;
use crate::node::effects::Effects;
use crate::node::replica::Overlay;
use crate::node::scheduler::{PerWork, Work};
use crate::storage::StoreError;
use crate::wire::control::HandoverBody;
use crate::wire::message::{Body, Role};
use crate::wire::shard_message::Message;

/// One of the shard's recurring background tasks.
#[derive(Clone, Copy)]
enum Task {
    Round,
    Scrub,
    Collect,
    Sweep,
    Trim,
    Pulls,
    LeftoverRows,
    ReadRepair,
    Hints,
    Handover,
    Operations,
    Snapshots,
    Reminders,
}

impl Task {
    const ALL: [Task; 13] = [
        Task::Round,
        Task::Scrub,
        Task::Collect,
        Task::Sweep,
        Task::Trim,
        Task::Pulls,
        Task::LeftoverRows,
        Task::ReadRepair,
        Task::Hints,
        Task::Handover,
        Task::Operations,
        Task::Snapshots,
        Task::Reminders,
    ];

    fn work(self) -> Work {
        match self {
            Task::Round | Task::Pulls | Task::LeftoverRows | Task::ReadRepair => Work::CatchUp,
            Task::Hints => Work::Hints,
            Task::Handover | Task::Operations | Task::Snapshots => Work::Transfer,
            Task::Collect | Task::Sweep | Task::Trim | Task::Reminders => Work::Cleanup,
            Task::Scrub => Work::Scrub,
        }
    }
}

impl Shard {
    /// Returns the class of background work under which a peer's message is scheduled. Returns `None` if the message
    /// must be handled at once, because a request waits for it or because queueing it would cost more than handling it.
    #[inline]
    pub(crate) fn work_of(message: &Message) -> Option<Work> {
        let body = match message {
            Message::Data { message, .. } => &message.body,
            Message::Level(_) => return None,
            Message::Handover(message) => {
                return Some(match message.body {
                    HandoverBody::CompareRows(_) | HandoverBody::DifferingRows(_) => Work::CatchUp,
                    HandoverBody::RoundResult(_) => Work::Cleanup,
                    _ => Work::Transfer,
                });
            }
        };
        match body {
            Body::Pull { .. }
            | Body::PullReply { .. }
            | Body::SyncPull { .. }
            | Body::SyncPage { .. }
            | Body::Repair { ticket: None, .. } => Some(Work::CatchUp),
            Body::Replicate { role: Role::OwnerOfHint, .. } => Some(Work::Hints),
            Body::ReplicateAck { ticket, .. } if ticket & SHARD_TICKET != 0 => Some(Work::Hints),
            Body::Ask { .. } | Body::Answered { .. } => Some(Work::Cleanup),
            Body::Compare { .. } => Some(Work::Scrub),
            _ => None,
        }
    }

    /// Returns the monotonic time at which the next step of each kind of work is due, or `u64::MAX` if there is none.
    pub(crate) fn steps_due_us(&self) -> PerWork<u64> {
        let mut due_us = [u64::MAX; Work::ALL.len()];
        for task in Task::ALL {
            let earliest_us = &mut due_us[task.work() as usize];
            *earliest_us = self.due_us(task).min(*earliest_us);
        }
        due_us
    }

    /// Runs the step of this kind of work that has been due for the longest time, if one is due. An error means that
    /// the store failed, as in [`Shard::handle_event`].
    pub(crate) fn step(
        &mut self,
        now: Now,
        work: Work,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.next_task(work).map_or(Ok(()), |task| self.run_if_due(now, task, overlay, out))
    }

    /// Rehearses the shard's next step of this kind of work.
    pub(crate) fn rehearse_step(&self, work: Work, overlay: &Overlay) -> Result<(), StoreError> {
        match self.next_task(work) {
            Some(Task::Collect) => self.background.gc.rehearse(&self.replica, overlay),
            Some(Task::Scrub) => overlay.expect(self.background.scrubber.scrub.next_extent()),
            Some(Task::LeftoverRows) => overlay.expect(self.background.repair.leftover_extent(&self.options)),

            _ => Ok(()),
        }
    }

    fn next_task(&self, work: Work) -> Option<Task> {
        Task::ALL.into_iter().filter(|task| task.work() == work).min_by_key(|task| self.due_us(*task))
    }

    /// Runs one step of every task that is due, for a host without a scheduler.
    pub(super) fn run_due_steps(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        Task::ALL.into_iter().try_for_each(|task| self.run_if_due(now, task, overlay, out))
    }

    fn due_us(&self, task: Task) -> u64 {
        let Background { repair, handoff, gc, scrubber, handover, .. } = &self.background;
        let pulls = &repair.anti_entropy;
        let due_us = match task {
            _ if self.fenced_out => None,
            Task::Round => Some(repair.round_at_us),
            Task::Scrub => Some(scrubber.due_us()),
            Task::Collect => Some(gc.collect_at_us),
            Task::Sweep => gc.outage.step_at_us,
            Task::Trim => Some(repair.trim_at_us),
            Task::Pulls => pulls.pulls_due_us().into_iter().chain(pulls.pages_due_us()).min(),
            Task::LeftoverRows => Some(repair.adopt_at_us),
            Task::ReadRepair => repair.read_repairs.due_us(),
            Task::Hints => handoff.due_us().map(|due_us| due_us.max(repair.transfer_at_us)),
            Task::Handover => handover.step_at_us,
            Task::Operations => repair.operation_sync.step_at_us.map(|due_us| due_us.max(repair.transfer_at_us)),
            Task::Snapshots => repair.snapshots.step_at_us,
            Task::Reminders => self.replica.reminders.search_due_us(),
        };
        due_us.unwrap_or(u64::MAX)
    }

    fn run_if_due(&mut self, now: Now, task: Task, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        if now.mono_us < self.due_us(task) {
            return Ok(());
        }
        let epoch = self.view.epoch();
        let has_older = matches!(task, Task::Handover)
            && (self.coordinator.has_requests_before(epoch) || self.scans.values().any(|scan| scan.epoch < epoch));
        let (Background { repair, handoff, gc, scrubber, handover, flushes }, cx) =
            &mut self.split_background(now, overlay, out);
        match task {
            Task::Round => {
                (0..repair.take_due_parts(now, cx.options)).try_for_each(|_| self.run_round_part(now, overlay, out))
            }
            Task::Scrub => scrubber.step(cx, repair),
            Task::Collect => gc.collect(cx),
            Task::Sweep => gc.step_sweep(cx, repair),
            Task::Trim => repair.trim_logs(cx),
            Task::Reminders => cx.replica.search_expiries(cx.overlay, now),
            Task::Pulls => {
                repair.request_sync_pages(cx)?;
                repair.pull_next(cx)
            }
            Task::LeftoverRows => repair.adopt_leftover_rows(cx),
            Task::ReadRepair => repair.send_read_repairs(cx),
            Task::Hints => handoff.step(cx, repair),
            Task::Handover => {
                let owes_flushes = !flushes.hand_over(cx);
                handover.step(cx, repair, has_older || owes_flushes)
            }
            Task::Operations => repair.request_operations(cx),
            Task::Snapshots => {
                repair.step_snapshots(cx)?;
                repair.pull_next(cx)
            }
        }
    }

    /// Runs one part of the anti-entropy round. The last part is followed by the maintenance of all mechanisms.
    fn run_round_part(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        let (Background { repair, gc, .. }, cx) = &mut self.split_background(now, overlay, out);
        if !repair.run_round_part(cx)? {
            return Ok(());
        }
        // The clock was set back, and garbage collection holds timestamps from before the step.
        if cx.replica.clock.begins_anew(now, cx.options.clock_ahead_max_ms) {
            gc.begin_anew();
        }
        let mut observed: BTreeSet<NodeCondition> =
            cx.hints.by_owner().into_keys().map(NodeCondition::HintsFor).collect_tree();
        observed.extend(std::mem::take(&mut cx.hints.refused).then_some(NodeCondition::HintsFull));
        observed.extend(repair.is_log_over(cx, 1).then_some(NodeCondition::LogTooLong));
        let is_syncing = repair.anti_entropy.takes_whole() || repair.snapshots.expects_any();
        observed.extend(is_syncing.then_some(NodeCondition::Syncing));
        self.condition_changes.extend(self.conditions.look(&observed));
        // Persist the store IDs of the initial view too, which arrived without a view change.
        self.update_fence_records(overlay);
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.forwarder.read_clocks(&mut cx);
        let (Background { repair, handoff, gc, handover, .. }, cx) = &mut self.split_background(now, overlay, out);
        gc.start_gc_rounds(cx, repair)?;
        repair.schedule_leftover_rows(cx);
        handover.find_old_copies(cx);
        handoff.retry(cx);
        repair.close_idle_snapshots(cx);
        Ok(())
    }
}
