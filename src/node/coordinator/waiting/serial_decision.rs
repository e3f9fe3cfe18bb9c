//! Holds a plain request back while this owner has accepted a serial write to its key, but has not applied it.
//!
//! The leader may have acknowledged that write, so the local replica cannot count toward a quorum without it.
//! `shard::undecided` applies the same rule to the messages of other coordinators.

use std::ops::ControlFlow::{Break, Continue};

use super::Requests;
use crate::data::consistency::Level;
use crate::data::id::{Incarnation, Partition};
use crate::data::op::{Key, RequestError};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;

/// A request waits for the decision for at most this many quarters of its timeout.
const QUARTERS_MAX: u64 = 3;

impl InFlightRequest {
    /// Returns true if the request's levels promise that it follows acknowledged writes. A maximum age has its own rule.
    fn follows_acknowledged_writes(&self) -> bool {
        let (consistency, is_read) = (self.request.consistency, self.needs.is_read());
        let counts_others = |level| !matches!(level, Level::Count(1) | Level::Any);
        let reads_others = (is_read || self.needs.has_pre_read()) && counts_others(consistency.read);
        !self.has_max_age() && (consistency.owners_only || reads_others || !is_read && counts_others(consistency.write))
    }
}

/// Returns the request if its read phase may begin. If `undecided` is still set then, the decision has not come in
/// time, and the local replica counts like one that is catching up.
pub(in crate::node::coordinator) fn pass_decision(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
) -> Result<Gate, StoreError> {
    let (Some(position), partition) = (running.undecided, running.partition) else { return Ok(Continue(running)) };
    if !cx.view.is_owner(partition, cx.options.me)
        || !running.follows_acknowledged_writes()
        || cx.replica.state(cx.overlay, partition)?.seen.upto(Incarnation::SERIAL) >= position
        || cx.options.planted == InjectedBug::UndecidedCoordinatorCounts
    {
        running.undecided = None;
        return Ok(Continue(running));
    }
    let span_us = running.deadline_us.min(running.abandoned_us).saturating_sub(running.started_us);
    let until_us = running.started_us + span_us / 4 * QUARTERS_MAX;
    let reachable = cx.view.owners(partition).filter(|node| *node == cx.options.me || cx.view.is_up(*node));
    if cx.now.mono_us < until_us && reachable.count() > cx.view.owner_count() / 2 {
        cx.stats.add("serial_decisions_awaited_total", 1);
        (running.stage, running.wake_us) = (Stage::AwaitingClock, until_us);
        let ticket = cx.ticket();
        cx.requests.awaiting_decisions.push(ticket);
        return Ok(Break(Next::Wait(ticket, running)));
    }
    // The coordinator's own acknowledgement would count toward the write's quorum.
    if running.request.consistency.owners_only && !running.needs.is_read() {
        let missing = vec!["the decision about a serial write to the key".into()];
        return Ok(Break(Next::Finish(
            running,
            Err(RequestError::Timeout { needed: 0, got: 0, missing, mutation: false }),
        )));
    }
    Ok(Continue(running))
}

impl Requests {
    /// Wakes each waiting request whose serial write is now decided, which `is_undecided` reports by returning false.
    pub(crate) fn resume_decided(&mut self, now_us: u64, is_undecided: impl Fn(Partition, &Key, u64) -> bool) {
        self.awaiting_decisions.retain(|ticket| {
            let Some(running) = self.parked.get_mut(ticket) else { return false };
            if running.undecided.is_some_and(|position| is_undecided(running.partition, &running.request.key, position))
            {
                return true;
            }
            self.wakes.remove(&(running.wake_us, *ticket));
            (running.undecided, running.wake_us) = (None, now_us);
            self.wakes.insert((now_us, *ticket));
            false
        });
    }
}
