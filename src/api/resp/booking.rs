//! Keeps other transactions from starving a client that uses `WATCH`.
//!
//! An `EXEC` waits for its keys behind other transactions, and loses if any of them writes a watched key. On a busy key, it would
//! lose every time. After two such losses, the connection's next `WATCH` therefore *books* the keys of the lost transaction: it
//! reserves them, so that other units wait, while ordinary commands still run. `EXEC` takes the booking over.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::data::op::Key;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime;
use crate::node::coordinator::unit::lock_set::LockSet;

/// The number of consecutive losses that earn a booking.
const LOSSES: u32 = 2;
/// A booking ends this long after its last reservation. A client that needs longer from `WATCH` to `EXEC` gets none.
const BOOKED_US: u64 = 250_000;
/// The limits on the number of booked keys, and on their total size.
const KEYS_MAX: usize = 16;
const BYTES_MAX: usize = 4 << 10;

/// Reserved keys. Dropping this value releases those that are still in `lock_set`.
pub(super) struct Reservations {
    pub lock_set: Arc<Mutex<LockSet>>,
    pub _renewing: oneshot::Sender<()>,
}

/// The reservations of one connection, until their time ends.
pub(super) struct Booking(Arc<Mutex<Option<Reservations>>>);

impl Booking {
    pub fn start(reservations: Reservations) -> Self {
        let booking = Self(Arc::new(Mutex::new(Some(reservations))));
        let ending = Arc::downgrade(&booking.0);
        runtime::spawn(async move {
            runtime::sleep(Duration::from_micros(BOOKED_US)).await;
            drop(ending.upgrade().map(Self).and_then(Self::redeem));
        });
        booking
    }

    /// Returns the reservations, unless their time has ended.
    pub fn redeem(self) -> Option<Reservations> {
        lock(&self.0).take()
    }
}

/// The latest consecutive transactions of one connection that a change of a watched key has aborted.
#[derive(Default)]
pub(super) struct Losses {
    count: u32,
    /// The sorted keys of the last of them.
    keys: Vec<Key>,
    /// The start of the latest `WATCH`.
    watched_us: u64,
}

impl Losses {
    /// Records a transaction on `keys` whose `EXEC` arrived at `began_us`.
    pub fn record(&mut self, keys: &[Key], began_us: u64, has_lost: bool) {
        let is_small = keys.len() <= KEYS_MAX && keys.iter().map(|key| key.bytes.len()).sum::<usize>() <= BYTES_MAX;
        if !has_lost || !is_small || began_us >= self.watched_us + BOOKED_US {
            *self = Self::default();
            return;
        }
        // A slice would keep the connection's whole input buffer in memory.
        let copy = |key: &Key| Key { namespace: key.namespace, bytes: Bytes::copy_from_slice(&key.bytes) };
        (self.count, self.keys) = (self.count.saturating_add(1), keys.iter().map(copy).collect());
    }

    /// Records a `WATCH` of `watched`, and returns the keys that it has earned the right to book.
    pub fn watch(&mut self, watched: &[Key], now_us: u64) -> Option<Vec<Key>> {
        self.watched_us = now_us;
        let is_due = self.count >= LOSSES && watched.iter().any(|key| self.keys.contains(key));
        is_due.then(|| std::mem::take(self).keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_quick_losses_earn_one_booking() {
        let keys = [Key::new("a"), Key::new("b")];
        // Each attempt has its duration and whether it has lost.
        for (attempts, watched, is_booked) in [
            (&[(9, true), (9, true)][..], "b", true),
            (&[(9, true), (9, true)], "c", false),
            (&[(9, true), (9, false), (9, true)], "b", false),
            (&[(9, true), (BOOKED_US, true)], "b", false),
        ] {
            let mut losses = Losses::default();
            for (took_us, has_lost) in attempts {
                assert_eq!(losses.watch(&keys, 1_000_000), None);
                losses.record(&keys, 1_000_000 + took_us, *has_lost);
            }
            assert_eq!(losses.watch(&[Key::new(watched)], 0), is_booked.then(|| keys.to_vec()), "{attempts:?}");
            assert_eq!(losses.watch(&[Key::new(watched)], 0), None);
        }
    }
}
