//! An adaptive limit on the number of client requests that run in one lane.

/// The limit of a lane that has not been overloaded recently.
pub(crate) const INITIAL_LIMIT: usize = 128;
/// The limit never falls below this, so that batches stay large enough to be efficient.
const LIMIT_MIN: usize = 32;
/// The queueing delay a running request may accumulate. It is well below the timers for fallback writes and retries.
const QUEUE_DELAY_US: u64 = 50_000;
/// The most network round trips of a normal request: forwarding, pre-read and replication.
const ROUND_TRIPS: u64 = 3;
/// The unloaded round trip is the smallest sample in the current and the previous period of this length.
const ROUND_TRIP_PERIOD_US: u64 = 1_500_000;
/// A request stops occupying its slot after this many intervals. It is then waiting for an unresponsive peer rather
/// than for the CPU, and must not block requests for other keys.
const SLOT_INTERVALS: usize = 3;

/// Limits running requests so that most of them finish within a target latency.
///
/// Once per interval the limit shrinks if most requests exceeded the target, and otherwise grows if it was reached.
/// Using the majority keeps one failed peer from shrinking the limit. The target includes the unloaded round trip, so
/// distant peers and slow fsyncs do not count as queueing.
pub(crate) struct ConcurrencyLimit {
    limit: usize,
    /// The number of the current interval.
    interval: u64,
    interval_end_us: u64,
    target_us: u64,
    /// Occupied slots by the interval in which they were acquired, newest first.
    occupied: [usize; SLOT_INTERVALS],
    observed: Observed,
    /// The smallest round-trip samples of the current and the previous period.
    round_trips_us: [u64; 2],
    period_end_us: u64,
}

/// Measurements of one interval.
#[derive(Default)]
struct Observed {
    /// The most slots occupied at once.
    peak: usize,
    /// Requests that finished in the batch that started them. Their latency cannot show queueing.
    immediate: usize,
    fast: usize,
    slow: usize,
}

/// The permission for one request to run.
pub(crate) struct Slot {
    interval: u64,
    started_us: u64,
}

impl ConcurrencyLimit {
    pub(crate) fn new() -> Self {
        Self {
            limit: INITIAL_LIMIT,
            interval: 0,
            interval_end_us: 0,
            target_us: QUEUE_DELAY_US,
            occupied: [0; SLOT_INTERVALS],
            observed: Observed::default(),
            round_trips_us: [u64::MAX; 2],
            period_end_us: 0,
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn has_free_slot(&self) -> bool {
        self.running() < self.limit
    }

    fn running(&self) -> usize {
        self.occupied.iter().sum()
    }

    /// Occupies a slot for a request started by the batch that began at `batch_us`.
    pub(crate) fn acquire(&mut self, batch_us: u64) -> Slot {
        self.occupied[0] += 1;
        self.observed.peak = self.observed.peak.max(self.running());
        Slot { interval: self.interval, started_us: batch_us }
    }

    /// Frees the slot of a request finished by the batch that began at `batch_us`. Only successes are measured,
    /// because the latency of a failure reflects timers and faults rather than load.
    pub(crate) fn release(&mut self, slot: Slot, succeeded: bool, batch_us: u64) {
        if let Some(occupied) = self.occupied.get_mut((self.interval - slot.interval) as usize) {
            *occupied -= 1;
        }
        let counter = match batch_us.saturating_sub(slot.started_us) {
            0 => &mut self.observed.immediate,
            took_us if took_us <= self.target_us => &mut self.observed.fast,
            _ => &mut self.observed.slow,
        };
        *counter += usize::from(succeeded);
    }

    /// Returns true if the current interval is over and [`adjust`](Self::adjust) must be called.
    pub(crate) fn is_due(&self, now_us: u64) -> bool {
        now_us >= self.interval_end_us
    }

    /// Ends the interval and adjusts the limit. `round_trip_us` is the current time for one exchange with the most
    /// distant peer, including any fsync.
    pub(crate) fn adjust(&mut self, now_us: u64, round_trip_us: u64) {
        let Observed { peak, immediate, fast, slow } = std::mem::take(&mut self.observed);
        if peak <= self.limit / 2 {
            // The lane's own requests did not cause any slowness. Recover from an earlier overload.
            self.limit = self.limit.max((self.limit + self.limit / 4).min(INITIAL_LIMIT));
        } else if slow > fast {
            self.limit = (self.limit - self.limit / 4).max(LIMIT_MIN);
        } else if peak >= self.limit && immediate + fast > 0 {
            self.limit += self.limit / 4;
        }
        if now_us >= self.period_end_us {
            self.period_end_us = now_us + ROUND_TRIP_PERIOD_US;
            self.round_trips_us = [u64::MAX, self.round_trips_us[0]];
        }
        self.round_trips_us[0] = self.round_trips_us[0].min(round_trip_us);
        self.target_us = QUEUE_DELAY_US + ROUND_TRIPS * self.round_trips_us[0].min(self.round_trips_us[1]);
        self.interval += 1;
        self.interval_end_us = now_us + 2 * self.target_us;
        self.occupied.rotate_right(1);
        self.occupied[0] = 0;
        self.observed.peak = self.running();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Offers unlimited load for 20 simulated seconds to a FIFO server that completes `per_ms` requests each
    /// millisecond, each no sooner than `base_ms` after its start. Returns the completions per millisecond and the
    /// worst latency in milliseconds over the second half.
    fn saturate(per_ms: usize, base_ms: u64) -> (f64, u64) {
        let (mut limit, mut running) = (ConcurrencyLimit::new(), VecDeque::<Slot>::new());
        let (mut done, mut worst_us) = (0_u32, 0);
        for now_us in (1..20_000).map(|ms| ms * 1_000) {
            if limit.is_due(now_us) {
                limit.adjust(now_us, base_ms * 1_000 / 2);
            }
            let ready = running.iter().take(per_ms).filter(|slot| now_us - slot.started_us >= base_ms * 1_000).count();
            for slot in running.drain(..ready) {
                if now_us > 10_000_000 {
                    (done, worst_us) = (done + 1, worst_us.max(now_us - slot.started_us));
                }
                limit.release(slot, true, now_us);
            }
            while limit.has_free_slot() {
                running.push_back(limit.acquire(now_us));
            }
        }
        (f64::from(done) / 10_000.0, worst_us / 1_000)
    }

    #[test]
    fn a_saturated_server_stays_busy_with_a_short_queue_at_any_speed() {
        for per_ms in [1, 10, 100] {
            let (rate, worst_ms) = saturate(per_ms, 1);
            assert!(rate > 0.99 * per_ms as f64 && worst_ms < 100, "{per_ms}/ms: got {rate}/ms, {worst_ms} ms");
        }
    }

    #[test]
    fn distance_is_not_mistaken_for_queueing() {
        let (rate, _) = saturate(10, 150);
        assert!(rate > 9.0, "{rate}/ms");
    }

    #[test]
    fn requests_that_hang_give_up_their_slots_and_do_not_shrink_the_limit() {
        let mut limit = ConcurrencyLimit::new();
        let hung: Vec<Slot> = (0..INITIAL_LIMIT).map(|_| limit.acquire(1)).collect();
        for interval in 1..=SLOT_INTERVALS as u64 {
            assert!(!limit.has_free_slot());
            limit.adjust(interval * 100_000, 0);
        }
        assert!(limit.has_free_slot());
        hung.into_iter().for_each(|slot| limit.release(slot, false, 2_000_000));
        limit.adjust(2_000_000, 0);
        assert_eq!((limit.limit(), limit.running()), (INITIAL_LIMIT, 0));
    }

    #[test]
    fn the_limit_recovers_after_an_overload() {
        let mut limit = ConcurrencyLimit::new();
        for second in (1..20).map(|second| second * 1_000_000) {
            let slots: Vec<Slot> = (0..limit.limit()).map(|_| limit.acquire(second)).collect();
            slots.into_iter().for_each(|slot| limit.release(slot, true, second + 500_000));
            limit.adjust(second + 500_000, 0);
        }
        assert_eq!(limit.limit(), LIMIT_MIN);
        (20..30).for_each(|second| limit.adjust(second * 1_000_000, 0));
        assert_eq!(limit.limit(), INITIAL_LIMIT);
    }
}
