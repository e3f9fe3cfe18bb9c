//! Chooses the leases of one link's writes, and how long the client must stay for each. All times are ages of the link.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::wire::transit::{ClientLease, DRIFT_DIVISOR};

/// The error of a node's transit delays grows by its allowance for drift, and by the drift itself.
const ERROR_DIVISOR: u64 = DRIFT_DIVISOR / 2;
/// Send times are whole milliseconds.
const ROUNDING_US: u64 = 1_000;
/// Leases stay longer for this time after one was too short.
const LENGTHENED_US: u64 = 5_000_000;

pub(super) struct Leases {
    /// The time at which an error of zero would have had to start growing, to reach the present bound.
    exact_us: AtomicI64,
    /// The shortest wait of a lease until `lengthened_until_us`.
    least_wait_us: AtomicU64,
    lengthened_until_us: AtomicU64,
}

impl Leases {
    /// The node has started its clock for the link during the handshake, which took `handshake_us`.
    pub fn new(handshake_us: u64) -> Self {
        let exact_us = AtomicI64::new(exact_us(0, handshake_us));
        Self { exact_us, least_wait_us: AtomicU64::new(0), lengthened_until_us: AtomicU64::new(0) }
    }

    /// Records an answered request, whose transit cannot have taken longer than its reply.
    pub fn note_answer(&self, sent_us: u64, took_us: u64) {
        self.exact_us.fetch_max(exact_us(sent_us, took_us), Ordering::Relaxed);
    }

    /// Records that a live node could not finish a write within `lease`. Distance or clock skew would do that to every write.
    pub fn note_lapse(&self, now_us: u64, lease: ClientLease) {
        self.least_wait_us.store(lease.wait_us() + lease.wait_us() / 2, Ordering::Relaxed);
        self.lengthened_until_us.store(now_us + LENGTHENED_US, Ordering::Relaxed);
    }

    /// Returns the lease to grant in place of the `usual` one, and the time after which it has certainly ended at the node.
    pub fn grant(&self, now_us: u64, usual: ClientLease) -> (ClientLease, u64) {
        let is_lengthened = now_us < self.lengthened_until_us.load(Ordering::Relaxed);
        let lease = if is_lengthened { usual.at_least(self.least_wait_us.load(Ordering::Relaxed)) } else { usual };
        let error_us = now_us.cast_signed().abs_diff(self.exact_us.load(Ordering::Relaxed)) / ERROR_DIVISOR;
        (lease, lease.wait_us().max(lease.lease_us() + error_us))
    }
}

fn exact_us(sent_us: u64, took_us: u64) -> i64 {
    sent_us.cast_signed() - ((took_us + ROUNDING_US) * ERROR_DIVISOR).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_stays_for_as_long_as_the_node_may_misjudge_the_transit() {
        let leases = Leases::new(200_000);
        let stay_us = |now_us| leases.grant(now_us, ClientLease::new(0, 0)).1;
        assert_eq!(stay_us(0), 288_500);
        leases.note_answer(0, 1_000);
        leases.note_answer(0, 300_000);
        assert_eq!([0, 120_000_000].map(stay_us), [100_000, 137_500]);
    }

    #[test]
    fn leases_grow_while_they_are_too_short() {
        let (leases, usual) = (Leases::new(0), ClientLease::new(0, 0));
        for wait_us in [100_000, 150_000, 225_000] {
            let lease = leases.grant(0, usual).0;
            assert_eq!(lease.wait_us(), wait_us);
            (0..10).for_each(|_| leases.note_lapse(0, lease));
        }
        assert_eq!(leases.grant(LENGTHENED_US, usual).0.wait_us(), 100_000);
    }
}
