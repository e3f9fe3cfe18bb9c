//! The expiry time of a forwarded request below cluster version 9. Later versions use the leases of `forwarding`.
//!
//! A request carries only a relative timeout, so the receiver cannot see how long the request waited in a link or a
//! queue. The forwarding node therefore puts an absolute time into the request's ticket: the wall-clock time at which
//! it stops waiting for this attempt. The receiver creates no write for the request after that time, because the client
//! may by then have received an answer and written a newer value.
//!
//! ```text
//! bit 63: set | bits 32 to 62: expiry, in milliseconds since 1970, modulo 2^31 | bits 0 to 31: sequence number
//! ```
//!
//! Receivers only echo tickets, so a node that does not know this layout still serves the request. Other tickets leave
//! bit 63 clear.

use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::wire::message::Ticket;

/// The minimum time to wait for an owner's reply before the request goes to the next owner.
pub(in crate::node::coordinator) const RETRY_US: u64 = 300_000;

const HAS_EXPIRY: Ticket = 1 << 63;
const TIME_SHIFT: u32 = 32;
const TIME_MASK: u64 = (1 << 31) - 1;

/// Returns how long the sender waits for one attempt of a request that has `left_us` until its deadline.
pub(in crate::node::coordinator) fn wait_us(running: &InFlightRequest, left_us: u64) -> u64 {
    // The command of a transaction or script goes to no other node, so its attempt may take all the time.
    let attempts = if running.lock_id().is_some() { 1 } else { 3 };
    // A removal is correct at any coordinator, so even a short timeout leaves it time for another one.
    let share = if attempts > 1 && running.needs.is_plain_removal() { 2 } else { 1 };
    let mut wait_us = RETRY_US.max(left_us / attempts);
    // The owner has just reported that the write is queued there, and another owner would run it out of sequence.
    if running.needs.is_conditional() && matches!(running.stage, Stage::Forwarded { .. }) {
        wait_us *= 2;
    }
    // A wait of zero would end in the batch that begins it.
    wait_us.min(left_us / share).max(1)
}

/// Returns the ticket (request ID) for a forwarded request. It carries the low bits of `sequence`, and `expires_ms`:
/// the wall-clock time at which the forwarding node stops waiting.
pub(in crate::node::coordinator) fn ticket(sequence: Ticket, expires_ms: u64) -> Ticket {
    HAS_EXPIRY | (expires_ms & TIME_MASK) << TIME_SHIFT | sequence & u64::from(u32::MAX)
}

/// Returns the microseconds until the sender of a forwarded request stops waiting (zero if it has stopped), or `None`
/// if the request's ticket carries no such time.
pub(in crate::node::coordinator) fn remaining_us(ticket: Ticket, wall_ms: u64) -> Option<u64> {
    let ahead_ms = (ticket >> TIME_SHIFT).wrapping_sub(wall_ms) & TIME_MASK;
    let has_expired = ahead_ms > TIME_MASK / 2;
    (ticket & HAS_EXPIRY != 0).then_some(if has_expired { 0 } else { ahead_ms * 1_000 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_expires_on_time_even_when_its_time_bits_wrap() {
        for now_ms in [1_800_000_000_000, (1 << 41) - 100] {
            let ticket = ticket(u64::MAX, now_ms + 667);
            assert_eq!(remaining_us(ticket, now_ms), Some(667_000));
            assert_eq!(remaining_us(ticket, now_ms + 666), Some(1_000));
            assert_eq!(remaining_us(ticket, now_ms + 667), Some(0));
            assert_eq!(remaining_us(ticket, now_ms + 86_400_000), Some(0));
        }
    }

    #[test]
    fn the_ticket_of_an_older_release_has_no_expiry() {
        assert_eq!(remaining_us(255 << 48 | 12_345, 1_800_000_000_000), None);
    }
}
