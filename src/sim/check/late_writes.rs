//! Checks that no request creates a write after its deadline, however long it waited in a link or a queue.
//!
//! A write that is created before the deadline has a timestamp before the deadline, so it cannot replace a write that
//! began afterwards. The check allows for the largest difference between two clocks, and skips the requests during
//! which a clock is wrong by an hour.

use super::super::plan::Kind;
use super::super::world::World;
use crate::sim::exemption::Exemption;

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
    Ok(())
}
