//! Measures how long a native client's request was in transit, so that the node never runs it after its deadline.
//!
//! A request carries a relative timeout. Time spent in the client's send queue, in retransmission or in the node's
//! socket would therefore extend its deadline, and a write could take effect after its client had moved on.
//!
//! The ticket of a request is opaque to the node and is echoed back, so the client puts its send time into it:
//!
//! ```text
//! | marker 0xd7, 8 bits | send time in ms, 36 bits | sequence number, 20 bits |
//! ```
//!
//! The send time is measured on the client's monotonic clock from just before it dialled the link, and the node
//! measures arrivals from when it accepted the link. Neither wall clock is involved. The smallest value of arrival
//! time minus send time is the offset between the two clocks plus the path's minimum latency; any excess is delay.
//!
//! A node that predates this scheme echoes the ticket like any other, and a ticket without the marker has no delay.

const MARKER: u64 = 0xd7;
const TIME_BITS: u32 = 36;
const SEQUENCE_BITS: u32 = 20;

/// The allowed drift between a client's and a node's monotonic clocks, as a divisor of elapsed time (200 ppm). Drift up
/// to this rate is not counted as transit delay.
pub(crate) const DRIFT_DIVISOR: u64 = 5_000;

/// Builds the ticket (the ID that matches a reply to its request) for a connection's request number `sequence`. The
/// ticket embeds `sent_ms`, the send time counted from just before the client dialled. If the connection is too old for
/// that time to fit (about two years), the ticket has no send time.
pub(crate) fn ticket(sequence: u64, sent_ms: u64) -> u64 {
    if sent_ms >> TIME_BITS != 0 {
        return sequence;
    }
    (MARKER << (TIME_BITS + SEQUENCE_BITS)) | (sent_ms << SEQUENCE_BITS) | (sequence % (1 << SEQUENCE_BITS))
}

/// Returns the send time that the client embedded in a request's ticket (its ID on the connection), if there is one.
pub(crate) fn sent_ms(ticket: u64) -> Option<u64> {
    (ticket >> (TIME_BITS + SEQUENCE_BITS) == MARKER).then_some((ticket >> SEQUENCE_BITS) % (1 << TIME_BITS))
}

/// The times by which a client may leave a silent node before the deadline of a write.
///
/// The node creates the write only within the lease. The client checks for packets once per step, and stays for at least
/// [`ClientLease::STEPS`] of them. The lease is half a step shorter, because the node underestimates the transit delay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientLease {
    step_us: u64,
}

impl ClientLease {
    pub(crate) const STEPS: u32 = 4;
    pub(crate) const STEP_US_MIN: u64 = 25_000;

    /// Returns the lease for a link with this round trip, whose slowest recent reply took `slowest_us`.
    pub(crate) fn new(round_trip_us: u64, slowest_us: u64) -> Self {
        Self { step_us: (Self::STEP_US_MIN + round_trip_us).max(slowest_us / 3) }
    }

    /// Lengthens the lease so that the client waits for at least `wait_us`.
    pub(crate) fn at_least(self, wait_us: u64) -> Self {
        Self { step_us: self.step_us.max(wait_us / u64::from(Self::STEPS)) }
    }

    pub(crate) fn lease_us(self) -> u64 {
        self.wait_us() - self.step_us / 2
    }

    /// Returns the time after which the client may send the write to another node.
    pub(crate) fn wait_us(self) -> u64 {
        self.step_us * u64::from(Self::STEPS)
    }
}

/// Estimates the transit delay of the requests on one client link.
///
/// The estimate errs on the low side, by the path's minimum latency plus the drift allowance since the last undelayed
/// request. For a link's first request it can also be low by the duration of the handshake.
#[derive(Debug, Default)]
pub(crate) struct TransitDelay {
    /// The smallest difference so far between a request's arrival time, on the node's clock, and its send time, on the
    /// client's. It starts at 0, which is an upper bound on the clock offset because the client's clock started first.
    /// Even a link's first request is therefore checked.
    offset_us: i64,
    /// The arrival time of the request with the least transit delay so far, which set `offset_us`.
    measured_us: u64,
}

impl TransitDelay {
    /// Records the arrival of a request and returns its transit delay in microseconds, or 0 if `ticket` embeds no send
    /// time. `arrived_us` is the time since the link was accepted.
    pub(crate) fn observe(&mut self, ticket: u64, arrived_us: u64) -> u64 {
        let Some(sent_ms) = sent_ms(ticket) else { return 0 };
        let offset_us = arrived_us.cast_signed() - (sent_ms * 1_000).cast_signed();
        let drift_us = arrived_us.saturating_sub(self.measured_us) / DRIFT_DIVISOR;
        let delay_us = offset_us - self.offset_us - drift_us.cast_signed();
        if delay_us <= 0 {
            *self = Self { offset_us, measured_us: arrived_us };
        }
        delay_us.max(0).cast_unsigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay in milliseconds of a request with these send and arrival times.
    fn delay_ms(link: &mut TransitDelay, sent_ms: u64, arrived_ms: u64) -> u64 {
        link.observe(ticket(1, sent_ms), arrived_ms * 1_000).div_ceil(1_000)
    }

    #[test]
    fn tickets_are_distinct_and_carry_their_send_time() {
        assert_eq!(sent_ms(ticket(u64::MAX, 1_234)), Some(1_234));
        assert_eq!(sent_ms(ticket(0, (1 << TIME_BITS) - 1)), Some((1 << TIME_BITS) - 1));
        assert_ne!(ticket(1, 5), ticket(2, 5));
        assert_ne!(ticket(1, 5), ticket(1 + (1 << SEQUENCE_BITS), 6));
        assert_eq!(ticket(7, 1 << TIME_BITS), 7);
    }

    #[test]
    fn a_ticket_without_a_send_time_has_no_delay() {
        for ticket in [0, 1, 1 << 40, u64::MAX] {
            assert_eq!(TransitDelay::default().observe(ticket, 60_000_000), 0);
        }
    }

    #[test]
    fn a_backlog_is_measured_against_the_fastest_request() {
        let mut link = TransitDelay::default();
        // The client's clock started 300 ms before the node's.
        assert_eq!(delay_ms(&mut link, 310, 10), 0);
        // A partition holds back three requests, which then arrive together.
        assert_eq!([400, 1_400, 3_290].map(|sent_ms| delay_ms(&mut link, sent_ms, 3_000)), [2_900, 1_900, 10]);
        assert_eq!(delay_ms(&mut link, 3_400, 3_100), 0);
    }

    #[test]
    fn the_first_request_is_measured_from_the_accept_time() {
        assert_eq!(delay_ms(&mut TransitDelay::default(), 5, 3_000), 2_995);
    }

    #[test]
    fn a_standing_queue_does_not_become_the_baseline() {
        let mut link = TransitDelay::default();
        for sent_ms in (0..60_000).step_by(10) {
            assert!(delay_ms(&mut link, sent_ms, sent_ms + 2_000) >= 1_980);
        }
    }

    #[test]
    fn clock_drift_in_either_direction_is_not_delay() {
        for ppm in [-150, 150] {
            let mut link = TransitDelay::default();
            for minute in 0..1_440_u64 {
                let arrived_us = minute * 60 * 1_000_000_u64.saturating_add_signed(ppm);
                assert_eq!(link.observe(ticket(minute, minute * 60_000), arrived_us), 0);
            }
        }
    }

    #[test]
    fn a_client_clock_that_skips_ahead_resets_the_baseline() {
        let mut link = TransitDelay::default();
        // The client's machine was suspended for five seconds, during which its monotonic clock stopped.
        assert_eq!(delay_ms(&mut link, 1_000, 6_000), 4_999);
        assert_eq!(delay_ms(&mut link, 61_010, 6_010), 0);
        assert_eq!(delay_ms(&mut link, 61_020, 6_520), 500);
    }
}
