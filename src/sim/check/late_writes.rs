//! Checks that no request creates a write after its deadline, however long it waited in a link or a queue.
//!
//! A write that is created before the deadline has a timestamp before the deadline, so it cannot replace a write that
//! began afterwards. The check allows for the largest difference between two clocks, and skips the requests during
//! which a clock is wrong by an hour.
//!
//! Leases depend on no wall clock, so their two rules have no exemption:
//!
//! 1. A client's attempt begins no write after its lease.
//! 2. An owner that a forwarding node has left begins no `SET` after another coordinator has acknowledged it.

use super::super::plan::Kind;
use super::super::world::World;
use crate::data::op::Op;
use crate::sim::exemption::Exemption;
use crate::sim::history::Call;
use crate::sim::ledger::{Change, is_marker};

/// The tolerance for a write that is created after its request's deadline. It covers clock drift during a run, and
/// rounding to milliseconds.
const DRIFT_US: u64 = 30_000;

pub(crate) fn check(world: &World) -> Result<(), String> {
    let leaps = Vec::from_iter(world.plan.faults.iter().filter(|fault| fault.kind == Kind::ClockLeap));
    // The end of a second leap can put a clock back to where the first had left it.
    let is_wrong = |from_us, to_us| {
        leaps.iter().any(|leap| leap.at_us <= to_us && (leaps.len() > 1 || from_us <= leap.at_us + leap.for_us))
    };
    let slack_us = 2 * world.plan.skew_ms * 1_000 + DRIFT_US;
    for (number, call) in world.history.calls.iter().enumerate() {
        let Some(deadline_us) = world.last_deadline_us(number) else { continue };
        let written_us = world.ghost.last_minted_us(call.op_id());
        if written_us > deadline_us.saturating_add(slack_us)
            && !world.exempts(Exemption::WrongClock, call, is_wrong(call.begun_us, written_us))
        {
            return Err(format!("{call:?} expired at {deadline_us} us and created a write at {written_us} us"));
        }
    }
    let calls = world.history.calls.iter().enumerate().map(|(number, call)| (call, world.lease_end_us(number)));
    calls
        .chain(world.frontend_writes().map(|write| (write, None)))
        .filter(|(call, _)| call.tries == 1)
        .try_for_each(|(call, lease_end_us)| keeps_leases(world, call, lease_end_us))
}

/// Checks a call that its client has sent once.
fn keeps_leases(world: &World, call: &Call, lease_end_us: Option<u64>) -> Result<(), String> {
    let changes = || world.ghost.ledger.changes_of(call.op_id()).filter(|change| !is_marker(&change.log));
    let fail = |Change { node, at_us, .. }: &Change, event: &str, event_us: u64| {
        let faults = world.plan.faults.iter().filter(|it| it.at_us <= *at_us && call.begun_us <= it.at_us + it.for_us);
        Err(format!(
            "n{node} wrote {:?} to {:?} at {at_us} us, although {event} at {event_us} us. The call began at {} us, under {:?}",
            call.op(),
            call.request.key,
            call.begun_us,
            Vec::from_iter(faults),
        ))
    };
    if let Some((first, end_us)) = changes().next().zip(lease_end_us)
        && first.at_us > end_us
    {
        return fail(first, "the client's lease had ended", end_us);
    }
    let (Op::Set { .. }, Some(receipt)) = (call.op(), &call.receipt) else { return Ok(()) };
    let is_late = |change: &&Change| {
        change.log.puts
            && receipt.coordinator != Some(world.nodes[change.node].id)
            && changes().all(|other| other.node != change.node || other.at_us > call.ended_us)
    };
    changes().find(is_late).map_or(Ok(()), |late| fail(late, "another coordinator had acknowledged it", call.ended_us))
}
