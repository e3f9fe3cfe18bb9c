//! Checks that no request creates a write after its deadline, however long it waited in a link or a queue.
//!
//! A write that is created before the deadline has a timestamp before the deadline, so it cannot replace a write that
//! began afterwards. The check allows for the largest difference between two clocks, and skips runs in which a clock
//! leaps.

use super::super::plan::Kind;
use super::super::world::World;

/// The tolerance for a write that is created after its request's deadline. It covers clock drift during a run, and
/// rounding to milliseconds.
const DRIFT_US: u64 = 30_000;

pub(crate) fn check(world: &World) -> Result<(), String> {
    if world.plan.faults.iter().any(|fault| fault.kind == Kind::ClockLeap) {
        return Ok(());
    }
    let slack_us = 2 * world.plan.skew_ms * 1_000 + DRIFT_US;
    for (number, call) in world.history.calls.iter().enumerate() {
        let Some(deadline_us) = world.last_deadline_us(number) else { continue };
        let written_us = world.ghost.last_minted_us(call.op_id());
        if written_us > deadline_us.saturating_add(slack_us) {
            return Err(format!("{call:?} expired at {deadline_us} us and created a write at {written_us} us"));
        }
    }
    Ok(())
}
