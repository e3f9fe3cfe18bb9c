//! An adaptive limit on the number of client requests that run in one lane.

/// The number of client requests that may run at once in a shard that has not been overloaded recently.
pub(crate) const INITIAL_LIMIT: usize = 128;
/// A shard's limit on concurrent client requests never falls below this, so that its commit batches stay large enough
/// to be efficient.
const LIMIT_MIN: usize = 48;
/// The queueing delay that a running request may accumulate before it counts as slow. It is below the delays after
/// which a coordinator writes to fallback nodes or retries.
const QUEUE_DELAY_US: u64 = 100_000;
/// The most network round trips of a normal request: forwarding to an owner, a read before the write, and replication.
const ROUND_TRIPS: u64 = 3;
/// A shard counts as busy if batches take more than `1 / BUSY_SHARE` of the time between two adjustments of its
/// concurrency limit.
const BUSY_SHARE: u64 = 4;
/// A busy shard lowers its concurrency limit if more than one in this many requests exceeds the target latency.
const SLOW_SHARE: usize = 10;
/// A running request stops counting against the concurrency limit after this many adjustments of the limit. It is then
/// waiting for an unresponsive peer rather than for the CPU, and must not block requests for other keys.
const SLOT_INTERVALS: usize = 2;

/// Limits the client requests that run at once in one lane (the task that runs one shard), so that most of them finish
/// within a target latency.
///
/// Once per interval the limit shrinks if too many requests exceeded the target, and otherwise grows if it was reached.
/// In a busy lane, "too many" is over a tenth, because one saturated peer delays only the requests forwarded to it. In
/// an idle lane it is over half, so that one failed peer does not shrink the limit.
///
/// The target includes the round-trip time without load, so distant peers and slow fsyncs do not count as queueing.
/// Load inflates the measured round-trip time, so a busy lane may lower its estimate of that time but never raise it.
pub(crate) struct ConcurrencyLimit {
    limit: usize,
    /// The sequence number of the current measurement interval. Each adjustment of the limit starts a new one.
    interval: u64,
    interval_start_us: u64,
    target_us: u64,
    /// The number of running requests that started in each recent measurement interval, newest interval first.
    occupied: [usize; SLOT_INTERVALS],
    observed: Observed,
    /// The estimated round trip to the most distant peer without load, or `u64::MAX` until the limit is first adjusted.
    round_trip_us: u64,
}

/// The measurements taken between two adjustments of the concurrency limit.
#[derive(Default)]
struct Observed {
    /// The most requests that counted against the concurrency limit at once.
    peak: usize,
    /// The number of successful requests that finished in the same batch of the shard's work that started them. Their
    /// latency cannot show queueing.
    immediate: usize,
    fast: usize,
    slow: usize,
    /// The time that the shard's task spent preparing batches.
    busy_us: u64,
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
            interval_start_us: 0,
            target_us: QUEUE_DELAY_US,
            occupied: [0; SLOT_INTERVALS],
            observed: Observed::default(),
            round_trip_us: u64::MAX,
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn target_us(&self) -> u64 {
        self.target_us
    }

    pub(crate) fn has_free_slot(&self) -> bool {
        self.running() < self.limit
    }

    fn running(&self) -> usize {
        self.occupied.iter().sum()
    }

    /// Counts a request against the concurrency limit. `batch_us` is the start time of the shard's batch that starts
    /// the request.
    pub(crate) fn acquire(&mut self, batch_us: u64) -> Slot {
        self.occupied[0] += 1;
        self.observed.peak = self.observed.peak.max(self.running());
        Slot { interval: self.interval, started_us: batch_us }
    }

    /// Stops counting a finished request against the concurrency limit. `batch_us` is the start time of the shard's
    /// batch that finished it. Only successes are measured, because the latency of a failure reflects timers and faults
    /// rather than load.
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

    /// Records the time that the shard's task spent preparing one batch.
    pub(crate) fn record_batch(&mut self, took_us: u64) {
        self.observed.busy_us += took_us;
    }

    /// Returns true if the current measurement interval, twice the target latency, is over and [`adjust`](Self::adjust)
    /// must be called.
    pub(crate) fn is_due(&self, now_us: u64) -> bool {
        now_us >= self.interval_start_us + 2 * self.target_us
    }

    /// Ends the measurement interval and adjusts the concurrency limit. `round_trip_us` is the latest duration of one
    /// round trip to the most distant peer, including any fsync.
    pub(crate) fn adjust(&mut self, now_us: u64, round_trip_us: u64) {
        let Observed { peak, immediate, fast, slow, busy_us } = std::mem::take(&mut self.observed);
        let is_busy = busy_us * BUSY_SHARE > now_us.saturating_sub(self.interval_start_us);
        if peak <= self.limit / 2 {
            // The lane's own requests did not cause any slowness. Recover from an earlier overload.
            self.limit = self.limit.max((self.limit + self.limit / 4).min(INITIAL_LIMIT));
        } else if slow > fast || is_busy && slow * SLOW_SHARE > slow + fast {
            self.limit = (self.limit - self.limit / 4).max(LIMIT_MIN);
        } else if peak >= self.limit && immediate + fast > 0 {
            self.limit += self.limit / 4;
        }
        self.round_trip_us = if is_busy { self.round_trip_us.min(round_trip_us) } else { round_trip_us };
        self.target_us = QUEUE_DELAY_US + ROUND_TRIPS * self.round_trip_us;
        self.interval += 1;
        self.interval_start_us = now_us;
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
            assert!(rate > 0.99 * per_ms as f64 && worst_ms < 200, "{per_ms}/ms: got {rate}/ms, {worst_ms} ms");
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
    fn only_a_busy_lane_shrinks_for_a_slow_minority_and_only_an_idle_one_raises_its_target() {
        let after_interval = |busy_us| {
            let mut limit = ConcurrencyLimit::new();
            limit.adjust(0, 1_000);
            let slots: Vec<Slot> = (0..INITIAL_LIMIT).map(|_| limit.acquire(1)).collect();
            for (at, slot) in slots.into_iter().enumerate() {
                limit.release(slot, true, if at % 5 == 0 { 150_000 } else { 10_000 });
            }
            limit.record_batch(busy_us);
            limit.adjust(210_000, 40_000);
            (limit.limit(), limit.target_us())
        };
        assert_eq!(after_interval(80_000), (96, 103_000));
        assert_eq!(after_interval(5_000), (160, 220_000));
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
