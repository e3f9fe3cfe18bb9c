//! Runs a serial transaction or script (a unit) at the leader.
//!
//! The node that received the unit sends its commands one by one. They all run in one draft, while the partition's
//! other serial commands wait, and `Commit` proposes that draft. A unit that ends in any other way leaves no trace.

use std::collections::VecDeque;

use super::SerialContext;
use super::command::Command;
use super::draft::Draft;
use super::leader::{Leader, LeaderContext, Stage};
use crate::data::context::Interval;
use crate::data::id::Incarnation;
use crate::data::op::RequestError;
use crate::data::terms::{UnitAction, UnitStep, Watch};
use crate::node::coordinator::LOCK_TIMEOUT_US;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Replica;
use crate::storage::StoreError;
use crate::wire::serial::Task;

pub(super) struct Unit {
    id: u64,
    pub draft: Draft,
    /// The steps that have arrived in the current batch.
    pub steps: VecDeque<Command>,
    active_us: u64,
    deadline_us: u64,
}

impl Unit {
    pub fn is_continued_by(&self, command: &Command) -> bool {
        command.continues_unit() && command.unit() == Some(self.id)
    }

    pub fn ends_us(&self) -> u64 {
        self.deadline_us.min(self.active_us + LOCK_TIMEOUT_US)
    }
}

/// Returns the error for a step of a unit that is not open.
pub(super) fn unit_lost() -> RequestError {
    let cause = "the serial transaction or script took too long or lost its leader, and none of it was applied";
    RequestError::overloaded(cause)
}

impl Leader {
    /// Opens a unit for a confirmed `Begin`, unless a watched key has changed.
    pub(super) fn begin_unit(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        command: Command,
        mut draft: Draft,
    ) -> Result<Stage, StoreError> {
        let Task::Step(_, UnitStep { unit: id, action: UnitAction::Begin(watches) }) = &command.task else {
            command.fail(cx, unit_lost());
            return Ok(Stage::Idle);
        };
        if self.has_changed(cx, &mut draft, watches)? && !cx.has_bug(InjectedBug::WatchesIgnored) {
            self.flight.commands.push((command, draft.verdict(false)));
            return self.submit(cx, shared, &mut draft);
        }
        // Garbage collection assumes that a write is stored within `settle_us` of its timestamp.
        let (id, active_us, deadline_us) = (*id, cx.now.mono_us, cx.now.mono_us + cx.options.settle_us / 2);
        cx.stats.add("units_total", 1);
        command.conclude(cx, draft.verdict(true), &self.acks);
        Ok(Stage::Unit(Box::new(Unit { id, draft, steps: VecDeque::new(), active_us, deadline_us })))
    }

    /// Returns true if a watched key has expired, or may have been written since it was watched.
    fn has_changed(&self, cx: &mut SerialContext, draft: &mut Draft, watches: &[Watch]) -> Result<bool, StoreError> {
        for watch in watches {
            if watch.position > self.position || draft.exists(cx, &watch.key)? != watch.existed {
                return Ok(true);
            }
        }
        let first = watches.iter().map(|watch| watch.position + 1).min().filter(|first| *first <= self.position);
        let since = first.map(|first| Interval { incarnation: Incarnation::SERIAL, first, last: self.position });
        Replica::may_have_written(cx.overlay, self.partition, since.as_slice(), |key, dot| {
            watches.iter().any(|watch| watch.position < dot.counter && watch.key == *key)
        })
    }

    /// Runs the steps that have arrived. Returns the next stage if the unit has ended.
    pub(super) fn continue_unit(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        unit: &mut Unit,
    ) -> Result<Option<Stage>, StoreError> {
        if !unit.steps.is_empty() {
            unit.active_us = cx.now.mono_us;
        }
        let has_expired = cx.now.mono_us >= unit.ends_us();
        cx.stats.add("unit_leases_expired_total", has_expired.into());
        let mut next = (has_expired || !self.is_current(cx)?).then_some(Stage::Idle);
        while let Some(command) = unit.steps.pop_front() {
            match next {
                Some(_) => command.fail(cx, unit_lost()),
                None => next = self.run_step(cx, shared, &mut unit.draft, command)?,
            }
        }
        Ok(next)
    }

    fn run_step(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        draft: &mut Draft,
        command: Command,
    ) -> Result<Option<Stage>, StoreError> {
        let Task::Step(call, UnitStep { action, .. }) = &command.task else { unreachable!("a unit queues only steps") };
        let (answer, next) = match action {
            UnitAction::Run => (draft.run(cx, call, command.sender_ms)?, None),
            UnitAction::Begin(_) | UnitAction::Renew => (draft.verdict(true), None),
            UnitAction::Abort => (draft.verdict(true), Some(Stage::Idle)),
            UnitAction::Commit => {
                self.flight.commands.push((command, draft.verdict(true)));
                if cx.has_bug(InjectedBug::HalfUnitProposed) {
                    draft.deltas.truncate(1);
                }
                return self.submit(cx, shared, draft).map(Some);
            }
        };
        let bytes_max = cx.proposal_bytes_max();
        if draft.bytes > bytes_max {
            let cause = format!("a serial transaction or script may write at most {bytes_max} bytes; none was applied");
            command.fail(cx, RequestError::overloaded(cause));
            return Ok(Some(Stage::Idle));
        }
        command.conclude(cx, answer, &self.acks);
        Ok(next)
    }
}
