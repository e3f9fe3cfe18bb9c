//! A *lease* is the time, on the receiver's monotonic clock, before which the sender of a request starts no other attempt.
//!
//! After that time the request creates no write and takes no timestamp, because its client may have written a newer value. A
//! peer states the first lease in the request's ticket:
//!
//! ```text
//! bit 62: set | bit 61: exclusive | bits 32 to 60: end, in milliseconds, modulo 2^29 | bits 29 to 31: rank | bits 0 to 28: sequence number
//! ```
//!
//! An end of 0 grants no lease. The owner refuses such a request at once, which shows the sender that it is alive.
//!
//! The rank is the receiver's place in the sender's order of coordinators, counted from 1. A rank of 0 states none.

use std::collections::BTreeMap;

use crate::data::id::NodeId;
use crate::node::coordinator::Origin;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::wire::message::Ticket;

const LEASED: Ticket = 1 << 62;
const EXCLUSIVE: Ticket = 1 << 61;
const RANK_SHIFT: u32 = 29;
const RANK_MAX: u64 = 7;
const SEQUENCE_MASK: u64 = (1 << RANK_SHIFT) - 1;
const TIME_SHIFT: u32 = 32;
const TIME_MASK: u64 = (1 << 29) - 1;

/// No peer grants a longer lease at once, so a later end refers to the clock of an earlier process.
pub(super) const LEASE_MAX_US: u64 = 8_000_000;
/// The extensions that have ended are dropped at this interval. Only requests in flight get new ones.
const SWEEP_US: u64 = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node::coordinator) struct Lease {
    pub ends_us: u64,
    /// True if the client starts no other attempt before that time either.
    pub is_exclusive: bool,
}

impl Lease {
    /// Stands for the lease of a request that has only a deadline.
    pub const NONE: Self = Self { ends_us: u64::MAX, is_exclusive: false };

    #[inline]
    pub fn has_ended(self, cx: &RequestContext) -> bool {
        cx.now.mono_us >= self.ends_us
            && !matches!(cx.options.planted, InjectedBug::ExpiredLeasesWrite | InjectedBug::ExpiredRequestsRun)
    }

    fn of(ticket: Ticket, now_us: u64) -> Self {
        let now_ms = now_us / 1_000;
        let left_ms = (ticket >> TIME_SHIFT).wrapping_sub(now_ms) & TIME_MASK;
        let ends_us = if left_ms > LEASE_MAX_US / 1_000 + 1 { 0 } else { (now_ms + left_ms) * 1_000 };
        Self { ends_us, is_exclusive: ticket & EXCLUSIVE != 0 }
    }

    pub(super) fn ticket(self, sequence: Ticket) -> Ticket {
        let exclusive = if self.is_exclusive { EXCLUSIVE } else { 0 };
        LEASED | exclusive | (((self.ends_us / 1_000) & TIME_MASK) << TIME_SHIFT) | (sequence & SEQUENCE_MASK)
    }
}

pub(in crate::node::coordinator) fn is_leased(ticket: Ticket) -> bool {
    ticket >> 62 == 1
}

/// Adds the receiver's `place` among the coordinators, counted from 0, to a leased ticket.
pub(super) fn with_place(ticket: Ticket, place: Option<usize>) -> Ticket {
    let rank = place.map(|place| place as u64 + 1).filter(|rank| *rank <= RANK_MAX);
    ticket | (rank.unwrap_or(0) << RANK_SHIFT)
}

/// Returns the place that [`with_place`] has added.
#[inline]
pub(in crate::node::coordinator) fn stated_place(ticket: Ticket) -> Option<usize> {
    (((ticket >> RANK_SHIFT) & RANK_MAX) as usize).checked_sub(1).filter(|_| is_leased(ticket))
}

/// Returns true if the request with this ticket needs a lease, and its sender has granted none.
pub(in crate::node::coordinator) fn is_void(ticket: Ticket) -> bool {
    is_leased(ticket) && (ticket >> TIME_SHIFT) & TIME_MASK == 0
}

/// The leases that have arrived apart from their requests. A request adopts its own whenever it continues.
#[derive(Default)]
pub(in crate::node::coordinator) struct Extensions {
    /// A client's request has no node.
    until_us: BTreeMap<(Option<NodeId>, Ticket), u64>,
    sweep_us: u64,
}

fn key_of(origin: Origin) -> Option<(Option<NodeId>, Ticket)> {
    match origin {
        Origin::Door { ticket, .. } => Some((None, ticket)),
        Origin::Peer { node, ticket } => Some((Some(node), ticket)),
        Origin::Scan { .. } => None,
    }
}

impl Extensions {
    fn get(&self, origin: Origin) -> Option<u64> {
        self.until_us.get(&key_of(origin)?).copied()
    }

    /// Records that the sender of a request, which is in flight or follows, starts no other attempt before `until_us`.
    pub fn extend(&mut self, origin: Origin, until_us: u64, now_us: u64) {
        if now_us >= self.sweep_us {
            // A flush may still hold a client's request, which must not start without its lease.
            let kept_us = |node: Option<NodeId>| if node.is_some() { 0 } else { LEASE_MAX_US };
            self.until_us.retain(|(node, _), until_us| *until_us + kept_us(*node) > now_us);
            self.sweep_us = now_us + SWEEP_US;
        }
        if let Some(key) = key_of(origin).filter(|(node, _)| node.is_none() || until_us <= now_us + LEASE_MAX_US) {
            let known_us = self.until_us.entry(key).or_default();
            *known_us = until_us.min(now_us + LEASE_MAX_US).max(*known_us);
        }
    }

    /// Returns the lease of a request that starts now.
    #[inline]
    pub fn lease_of(&mut self, origin: Origin, now_us: u64) -> Lease {
        match (origin, self.get(origin)) {
            (Origin::Peer { ticket, .. }, until_us) if is_leased(ticket) => {
                let first = Lease::of(ticket, now_us);
                Lease { ends_us: first.ends_us.max(until_us.unwrap_or(0)), ..first }
            }
            (Origin::Door { ticket, .. }, Some(ends_us)) => {
                self.until_us.remove(&(None, ticket));
                Lease { ends_us, is_exclusive: true }
            }
            _ => Lease::NONE,
        }
    }

    #[inline]
    pub fn apply(&self, running: &mut InFlightRequest) {
        if running.lease != Lease::NONE
            && let Some(until_us) = self.get(running.origin)
        {
            running.lease.ends_us = running.lease.ends_us.max(until_us);
            running.abandoned_us = running.abandoned_us.max(until_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_on_time_even_when_its_time_bits_wrap() {
        for (now_us, is_exclusive) in [(60_000_000, true), ((TIME_MASK - 50) * 1_000, false)] {
            let lease = Lease { ends_us: now_us + 100_000, is_exclusive };
            let ticket = lease.ticket(u64::MAX);
            assert!(is_leased(ticket) && !is_void(ticket));
            let places = [None, Some(0), Some(6), Some(7)].map(|place| stated_place(with_place(ticket, place)));
            assert_eq!(places, [None, Some(0), Some(6), None]);
            assert_eq!([now_us, now_us + 99_999].map(|at_us| Lease::of(ticket, at_us)), [lease; 2]);
            assert_eq!(Lease::of(ticket, now_us + 101_000).ends_us, 0);
            assert_eq!(Lease::of(ticket, 1_000_000).ends_us, 0, "the receiver has restarted");
        }
    }

    #[test]
    fn the_ticket_of_a_lane_has_no_lease() {
        assert!(!is_leased(u64::MAX) && !is_leased((255 << 48) | 12_345));
    }
}
