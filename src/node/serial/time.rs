//! The serial time of a partition, and the translation of expiries between that time and the clock of a command's sender.
//!
//! A frontend or a client turns a relative TTL into an expiry by its own clock. While clocks are being corrected, that
//! clock can be far from the leader's, and the unchanged expiry would give a lease any length, including none.

use super::SerialContext;
use crate::data::attempt::Attempt;
use crate::data::op::{Op, Reply, Request};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::serial::Task;

/// An expiry stays as it is if the two clocks differ by at most its TTL divided by this number. Without this tolerance,
/// no absolute expiry would be read back exactly, because the difference includes the command's time in transit.
const TTL_PARTS: u64 = 100;

/// Returns the time at which a new draft evaluates expiry. `chosen_ms` is the time of the last chosen proposal.
///
/// The time does not go back when a leader with a slightly slower clock takes over. It does follow a correction of the
/// clocks, because no lease would end while it waited for them.
pub(super) fn serial_time_ms(cx: &SerialContext, chosen_ms: u64) -> u64 {
    not_before(cx, cx.now.wall_ms, chosen_ms)
}

/// Raises `clock_ms`, a reading of a leader's clock, to the time of a chosen proposal, unless the clocks have been set back.
pub(super) fn not_before(cx: &SerialContext, clock_ms: u64, chosen_ms: u64) -> u64 {
    let is_near = chosen_ms <= clock_ms.max(cx.now.wall_ms) + cx.options.clock_ahead_max_ms;
    if is_near && !cx.has_bug(InjectedBug::ExpiryByLocalClock) { clock_ms.max(chosen_ms) } else { clock_ms }
}

/// Returns the time of the clock from which the expiry in `task` was computed, for a command that arrives at `wall_ms`.
///
/// The Rust client computes expiries by its own clock, which also dates the operation ID, and repeats both in a retry. An
/// ID from `TW.ID` or HTTP may be much older than the command, whose expiry the frontend computes for each attempt.
pub(super) fn sender_time_ms(task: &Task, wall_ms: u64) -> u64 {
    let dates_its_id =
        |request: &Request| matches!(request.attempt, Attempt::First | Attempt::Retry) && !request.is_read();
    match task {
        Task::Single(call) | Task::Step(call, _) if dates_its_id(&call.request) => {
            call.request.op_id.map_or(wall_ms, |op_id| op_id.wall_ms())
        }
        _ => wall_ms,
    }
}

/// The readings of the sender's clock and of the serial time that stand for the same moment of one command.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    sender_ms: u64,
    serial_ms: u64,
    draft_ms: u64,
    tolerance_ms_max: u64,
}

impl Clocks {
    /// Pairs the clocks for a command that runs in a draft of the time `draft_ms`.
    pub fn new(cx: &SerialContext, sender_ms: u64, draft_ms: u64) -> Self {
        // The draft of a transaction or script keeps the time of its beginning, while the sender's clock runs on.
        let serial_ms =
            if cx.has_bug(InjectedBug::TtlBySenderClock) { sender_ms } else { draft_ms.max(cx.now.wall_ms) };
        Self { sender_ms, serial_ms, draft_ms, tolerance_ms_max: cx.options.clock_ahead_max_ms }
    }

    /// Makes the expiry that `op` sets count from the serial time.
    pub fn to_serial(self, op: &mut Op) {
        if let Some(at_ms) = op.expiry_mut() {
            *at_ms = match *at_ms <= self.sender_ms {
                true => self.draft_ms.min(*at_ms),
                false => self.translate(*at_ms, self.sender_ms, self.serial_ms),
            };
        }
    }

    /// Makes the expiry that `reply` reports count from the sender's clock.
    pub fn to_sender(self, reply: &mut Reply) {
        if let Reply::Deadline(Some(Some(at_ms))) = reply {
            *at_ms = self.translate(*at_ms, self.serial_ms, self.sender_ms);
        }
    }

    fn translate(self, at_ms: u64, from_ms: u64, to_ms: u64) -> u64 {
        let ttl_ms = at_ms.saturating_sub(from_ms);
        let agree = from_ms.abs_diff(to_ms) <= self.tolerance_ms_max.min(ttl_ms / TTL_PARTS);
        if agree { at_ms } else { to_ms.saturating_add(ttl_ms) }
    }
}
