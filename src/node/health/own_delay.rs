//! Measures how long this node takes to store a batch, whatever slows it: its disk, its CPU or its reads.
//!
//! A round trip does not show this. A probe that arrives at the end of a slow batch is answered at once.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::latency::{NEAR_US, SAMPLES};

/// A node that has stored nothing for this long has no delay.
const KEPT_US: u64 = 10_000_000;

/// The delay is the shortest of the latest batches of all lanes, so that one large job does not make a node slow.
#[derive(Default)]
pub(crate) struct OwnDelay {
    /// False while the latest batch was fast, so that a healthy lane takes no lock.
    is_rising: AtomicBool,
    /// The durations, newest first, and the end of the newest batch.
    samples: Mutex<([u64; SAMPLES], u64)>,
}

impl OwnDelay {
    /// Records a batch that has written to the store.
    #[inline]
    pub fn record(&self, began_us: u64, ended_us: u64) {
        let took_us = ended_us.saturating_sub(began_us);
        if took_us > NEAR_US || self.is_rising.load(Ordering::Relaxed) {
            let (samples, at_us) = &mut *self.samples.lock().expect("no code panics under the lock");
            if began_us > *at_us + KEPT_US {
                samples.fill(0);
            }
            samples.rotate_right(1);

            (samples[0], *at_us) = (took_us, ended_us);
            self.is_rising.store(took_us > NEAR_US, Ordering::Relaxed);
        }
    }

    pub fn delay_us(&self, now_us: u64) -> u64 {
        let (samples, at_us) = *self.samples.lock().expect("no code panics under the lock");
        if now_us > at_us + KEPT_US { 0 } else { samples.into_iter().min().unwrap_or(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_slow_batches_is_a_delay() {
        let delay = OwnDelay::default();
        let after = |took_us: u64| {
            delay.record(1_000_000 - took_us, 1_000_000);
            delay.delay_us(1_000_000)
        };
        assert_eq!([900_000, 100, 200_000, 300_000, 250_000].map(after), [0, 0, 0, 100, 100]);
        assert_eq!(after(400_000), 200_000);
        assert_eq!(delay.delay_us(1_000_001 + KEPT_US), 0);
        assert_eq!(after(100), 100);
        (0..SAMPLES).for_each(|_| delay.record(0, 1_000_000));
        delay.record(2 * KEPT_US, 3 * KEPT_US);
        assert_eq!(delay.delay_us(3 * KEPT_US), 0, "the earlier samples are outdated");
    }
}
