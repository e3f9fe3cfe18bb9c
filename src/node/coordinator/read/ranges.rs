//! Runs the successive read phases with which a `Walk` reads a part of an ordered collection.

use std::ops::ControlFlow::{self, Break, Continue};

use super::finish::{fail_without_owner, with_expiry};
use super::phase::ReadPhase;
use crate::data::id::Incarnation;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::operation::Operation;
use crate::data::step::StepRole;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::too_many_entries;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::request::{InFlightRequest, Paging, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::unit::lock::Part;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::walk::{Progress, WalkLimits};
use crate::storage::StoreError;
use crate::wire::message::{PAGE_BYTES, STEP_ROWS, Scope};

/// The limit for a confirmed copy, on which a second phase is cheap.
const CONFIRMED_WHOLE_ROWS: usize = 16;

/// After this many read phases, a walk yields to the shard's other work before each further phase.
/// Phases that need only the local replica would otherwise all run without a break.
const UNINTERRUPTED_PHASES: u32 = 2;

/// A request, the rows read for it, and how many entries at the start of its range were skipped.
type Walked = (Box<InFlightRequest>, Object, u64);

/// The replicas that the read phases of an owner use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node::coordinator) enum Phases {
    Local,
    Remote,
}

impl InFlightRequest {
    /// Returns the most entries that a write may select, if its sender can run a larger one in steps. The driver of a bundle always can.
    ///
    /// A repeated write has no budget. Its first attempt may still run, and would not recognize the steps as its retry.
    pub(super) fn removal_budget(&self, cx: &RequestContext) -> Option<usize> {
        let may_split = self.request.step_role == Some(StepRole::Whole) && self.request.is_first_attempt()
            || self.unit.part == Part::Tried && !self.needs.is_read();
        let applies = may_split
            && cx.replica.incarnation != Incarnation::SERIAL
            && cx.options.planted != InjectedBug::RemovalsUnsplit;
        applies.then(|| STEP_ROWS.min(cx.options.entries_max))
    }

    pub(in crate::node::coordinator) fn is_repeated_removal(&self) -> bool {
        self.request.step_role == Some(StepRole::Whole) && !self.request.is_first_attempt()
    }
}

/// Returns the rows that a request reads next. If the operation needs a walk, first starts it in `paging`. `owner` is `None`
/// on a fallback node.
pub(in crate::node::coordinator) fn scope(
    cx: &mut RequestContext,
    operation: Operation,
    key: &Key,
    paging: &mut Paging,
    owner: Option<Phases>,
) -> Result<Scope, StoreError> {
    if let Some(scope) = &paging.retry_scope {
        return Ok(scope.clone());
    }
    if paging.walk.is_none()
        && let Some(mut walk) = operation.walk(WalkLimits::of(cx.options))
    {
        if let Some(phases) = owner {
            let most = if phases == Phases::Local { CONFIRMED_WHOLE_ROWS } else { usize::MAX };
            walk.start(|rows| cx.replica.has_more_entries(cx.overlay, key, rows.min(most), PAGE_BYTES))?;
        }
        paging.walk = Some(walk);
    }
    Ok(match &paging.walk {
        Some(walk) => walk.scope(),
        None => operation.scope(paging.reach),
    })
}

/// Compares the owners' replies for one stretch of a sorted set, then answers or starts the next read phase.
pub(super) fn compare_windows(cx: &mut RequestContext, mut running: Box<InFlightRequest>, reads: ReadPhase) -> Step {
    let ReadPhase { local, replies, hinted, acks, .. } = reads;
    running.receipt.acks = acks.values().cloned().collect();
    let owner = local.is_some();
    // Hints cannot show that a member is absent from the window.
    if !owner && replies.is_empty() {
        return fail_without_owner(cx, running);
    }
    // An owner whose digest matched has the local rows.
    let held = local.map(|local| local.held).into_iter().chain(replies.into_iter().map(|(_, held)| held));
    let trusted = if cx.options.planted == InjectedBug::ScoreListsTrusted { 1 } else { usize::MAX };
    let replies = held.take(trusted).map(|held| (Object { rows: held.rows }, held.description)).collect();
    match running.paging.walk.as_mut().and_then(|walk| walk.compare(replies, &hinted)) {
        Some(rows) => Ok(Next::Answer(running, rows, owner)),
        None => read_on(cx, running),
    }
}

/// Passes the merged `rows` of a read phase to the request's walk, and returns the rows that the operation
/// needs (`rows` itself if there is no walk). Breaks if the request has failed or needs another read phase.
pub(in crate::node::coordinator) fn walk(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    rows: Object,
) -> Result<ControlFlow<Next, Walked>, StoreError> {
    let Some(mut walk) = running.paging.walk.take() else { return Ok(Continue((running, rows, 0))) };
    let as_of = cx.as_of(running.partition)?;
    let next = running.paging.next_cursor.take();
    match walk.absorb(&rows, &with_expiry(&rows, as_of), next, as_of.wall_ms) {
        Ok(Progress::Done { rows, skipped, narrowed }) => {
            running.paging.narrowed = narrowed;
            if let Some(acks) = running.paging.degraded_acks.take() {
                running.receipt.acks = acks;
            }
            Ok(Continue((running, rows, skipped)))
        }
        Ok(Progress::Continues) if running.removal_budget(cx).is_some_and(|rows| walk.selected() >= rows) => {
            Ok(Break(Next::Finish(running, Err(too_many_entries(cx)))))
        }
        Ok(Progress::Continues) => {
            running.paging.walk = Some(walk);
            read_on(cx, running).map(Break)
        }
        Err(error) => Ok(Break(Next::Finish(running, Err(error)))),
    }
}

/// Starts the next read phase of a walk, at once or after yielding to the shard's other work.
fn read_on(cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Step {
    for nodes in [&mut running.receipt.disagreed, &mut running.receipt.repaired] {
        nodes.sort_unstable();
        nodes.dedup();
    }
    if running.receipt.is_degraded() {
        running.paging.degraded_acks = Some(running.receipt.acks.clone());
    }
    running.paging.phases += 1;
    // A write that reads only the local replica holds no key lock, so it must not be interrupted once it selects
    // members. A write that holds the lock waits for other replicas in every phase anyway.
    let may_pause = running.paging.walk.as_ref().is_some_and(|walk| walk.may_pause());
    let may_yield = running.needs.is_read() || may_pause && !running.holds_key_lock;
    // The leader of serial commands runs each one to its end in one call.
    if running.paging.phases <= UNINTERRUPTED_PHASES || !may_yield || cx.replica.incarnation == Incarnation::SERIAL {
        let reach = running.paging.reach;
        return Ok(Next::Restart(running, Restart::ReadMore(reach)));
    }
    Ok(pause(cx, running))
}

/// Lets the shard's other work run before the request's next read phase.
pub(super) fn pause(cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Next {
    running.stage = Stage::Queued(None);
    running.wake_us = running.deadline_us.min(cx.now.mono_us + 1);
    Next::Wait(cx.ticket(), running)
}
