//! Divides the shard's background work into short steps, and classifies it for the scheduler (`node::scheduler`).
//!
//! A task does not pause between its own steps: if it has more to do, it is due again at once, and the scheduler's time
//! budget decides when it runs.

use super::{SHARD_TICKET, Shard};
use crate::data::clock::Now;
use crate::node::effects::Effects;
use crate::node::replica::Turn;
use crate::node::scheduler::{PerWork, Work};
use crate::storage::StoreError;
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
}

impl Task {
    const ALL: [Task; 12] = [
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
    ];

    fn work(self) -> Work {
        match self {
            Task::Round | Task::Pulls | Task::LeftoverRows | Task::ReadRepair => Work::CatchUp,
            Task::Hints => Work::Hints,
            Task::Handover | Task::Operations | Task::Snapshots => Work::Transfer,
            Task::Collect | Task::Sweep | Task::Trim => Work::Cleanup,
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
            Message::Handover(_) => return Some(Work::Transfer),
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
    pub(crate) fn step(&mut self, now: Now, work: Work, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        let task = Task::ALL.into_iter().filter(|task| task.work() == work).min_by_key(|task| self.due_us(*task));
        task.map_or(Ok(()), |task| self.run_if_due(now, task, turn, out))
    }

    /// Runs one step of every task that is due, for a host without a scheduler.
    pub(super) fn run_due_steps(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        Task::ALL.into_iter().try_for_each(|task| self.run_if_due(now, task, turn, out))
    }

    fn due_us(&self, task: Task) -> u64 {
        let due_us = match task {
            _ if self.fenced_out => None,
            Task::Round => Some(self.round_at_us),
            Task::Scrub => Some(self.scrub_at_us.min(self.scrub.poll_timeout())),
            Task::Collect => Some(self.collect_at_us),
            Task::Sweep => self.outage.step_at_us,
            Task::Trim => Some(self.trim_at_us),
            Task::Pulls => self.anti_entropy.pulls_due_us().into_iter().chain(self.anti_entropy.pages_due_us()).min(),
            Task::LeftoverRows => Some(self.adopt_at_us),
            Task::ReadRepair => self.read_repairs.due_us(),
            Task::Hints => self.deliveries.due_us.map(|due_us| due_us.max(self.transfer_at_us)),
            Task::Handover => self.handover.step_at_us,
            Task::Operations => self.operation_sync.step_at_us.map(|due_us| due_us.max(self.transfer_at_us)),
            Task::Snapshots => self.snapshots.step_at_us,
        };
        due_us.unwrap_or(u64::MAX)
    }

    fn run_if_due(&mut self, now: Now, task: Task, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        if now.mono_us < self.due_us(task) {
            return Ok(());
        }
        match task {
            Task::Round => self.run_due_rounds(now, turn, out),
            Task::Scrub => self.scrub(now, turn, out),
            Task::Collect => self.collect(now, turn),
            Task::Sweep => self.step_sweep(now, turn),
            Task::Trim => self.trim_logs(now, turn),
            Task::Pulls => {
                self.request_sync_pages(now, out);
                self.pull_next(now, turn, out)
            }
            Task::LeftoverRows => self.adopt_leftover_rows(now, turn),
            Task::ReadRepair => self.send_read_repairs(now, turn, out),
            Task::Hints => self.step_handoff(now, turn, out),
            Task::Handover => self.step_handover(now, turn, out),
            Task::Operations => self.request_operations(now, turn, out),
            Task::Snapshots => {
                self.step_snapshots(now, out);
                self.pull_next(now, turn, out)
            }
        }
    }

    /// Counts transferred bytes against `sync_rate`, which delays the next request for any kind of transfer.
    pub(super) fn limit_rate(&mut self, now: Now, bytes: usize) {
        if let Some(wait_us) = (bytes as u64 * 1_000_000).checked_div(self.options.sync_bytes_per_second) {
            self.transfer_at_us = self.transfer_at_us.max(now.mono_us) + wait_us;
            self.anti_entropy.rest(now.mono_us, wait_us);
        }
    }
}
