//! Limits the share of a lane's time that garbage collection takes.
//!
//! A collection step blocks the lane's thread, and with it any network task on that thread. After many keys have expired,
//! steps would run almost back to back, and a request would wait for one at every hop. A key scan such as `DBSIZE` makes
//! hundreds of hops. So after each step the collector rests, for a time proportional to the step's duration.

/// The pause after a garbage-collection step, as a multiple of the step's duration: the collector gets at most half of
/// the shard's time.
const REST_FACTOR: u64 = 1;
/// The pause after a garbage-collection step while a key scan is running, as a multiple of the step's duration: the
/// collector gets at most a fifth of the shard's time.
const SCAN_REST_FACTOR: u64 = 4;
/// Garbage collection treats a key scan as running, and slows down, for this long after the shard has served one of the
/// scan's pages.
const SCAN_ACTIVE_US: u64 = 500_000;
/// The longest pause after a garbage-collection step, so that a step that was stalled by the disk does not delay
/// collection for long.
const REST_US_MAX: u64 = 100_000;

/// Decides when the next garbage-collection step may run. All times are monotonic, in microseconds.
#[derive(Default)]
pub(super) struct GcPacer {
    /// True if a garbage-collection step has run whose duration has not been passed to `record_timer_work` yet.
    has_stepped: bool,
    scan_active_until_us: u64,
    rest_until_us: u64,
}

impl GcPacer {
    /// Returns the earliest monotonic time for the next garbage-collection step.
    pub(super) fn rest_until_us(&self) -> u64 {
        self.rest_until_us
    }

    pub(super) fn record_step(&mut self) {
        self.has_stepped = true;
    }

    pub(super) fn record_scan_page(&mut self, now_us: u64) {
        self.scan_active_until_us = now_us + SCAN_ACTIVE_US;
    }

    /// Records that the shard's timer handler ran from `start_us` to `end_us`. If that included a garbage-collection
    /// step, pauses collection for a time proportional to the duration.
    pub(super) fn record_timer_work(&mut self, start_us: u64, end_us: u64) {
        if std::mem::take(&mut self.has_stepped) {
            let factor = if start_us < self.scan_active_until_us { SCAN_REST_FACTOR } else { REST_FACTOR };
            self.rest_until_us = end_us + (factor * end_us.saturating_sub(start_us)).min(REST_US_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the 5 ms steps of a collector with unlimited work during the simulated second from `now_us` on.
    fn steps_in_a_second(pacer: &mut GcPacer, mut now_us: u64, is_scanning: bool) -> u64 {
        let (end_us, mut steps) = (now_us + 1_000_000, 0);
        while now_us < end_us {
            if is_scanning {
                pacer.record_scan_page(now_us);
            }
            pacer.record_step();
            pacer.record_timer_work(now_us, now_us + 5_000);
            (now_us, steps) = (pacer.rest_until_us(), steps + 1);
        }
        steps
    }

    #[test]
    fn collection_gets_half_of_a_lane_and_a_fifth_during_a_scan() {
        let mut pacer = GcPacer::default();
        assert_eq!(steps_in_a_second(&mut pacer, 0, false), 100);
        assert_eq!(steps_in_a_second(&mut pacer, 1_000_000, true), 40);
        assert_eq!(steps_in_a_second(&mut pacer, 2_000_000 + SCAN_ACTIVE_US, false), 100);
    }

    #[test]
    fn only_a_step_starts_a_rest_and_the_rest_is_bounded() {
        let mut pacer = GcPacer::default();
        pacer.record_timer_work(0, 5_000);
        assert_eq!(pacer.rest_until_us(), 0);
        pacer.record_step();
        pacer.record_timer_work(5_000, 60_000_000);
        assert_eq!(pacer.rest_until_us(), 60_000_000 + REST_US_MAX);
    }
}
