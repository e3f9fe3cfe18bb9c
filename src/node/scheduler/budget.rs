//! A node's budget for background work: a percentage of its threads' time, which follows the latency of requests.

use super::{PerWork, Work};
use crate::node::injected_bugs::InjectedBug;

/// The budget is adjusted at this interval.
const WINDOW_US: u64 = 100_000;
/// Background work gets this percentage under any load, so that it never starves.
const PERCENT_MIN: u64 = 8;
const PERCENT_MAX: u64 = 80;
/// Catch-up gets this percentage under any load, whatever else is waiting. Replaying a write costs about a quarter of the
/// time that the requests take per write, so this outpaces a node that was two thirds busy during an outage.
const CATCH_UP_PERCENT_MIN: u64 = 16;
/// The budget grows by this many points after a window in which requests were not delayed.
const PERCENT_STEP: u64 = 2;
/// While requests arrive, the budget stays within this many points of what background work has used. New work thus
/// starts slowly, instead of with a budget that has never been tried.
const UNUSED_PERCENT_MAX: u64 = 8;
/// Requests that take less than this on average are never considered delayed.
const DELAY_US_MIN: u64 = 1_000;
/// Requests are delayed if they take this percentage of their quiet latency.
const DELAYED_PERCENT: u64 = 150;
/// Work may use budget that it left unused for at most this long. Timers are no more precise.
const BURST_US: u64 = 2_000;
/// The longest wait of any kind of work, so that one step that the disk has stalled does not stop the work for long.
pub(crate) const REST_US_MAX: u64 = 250_000;

/// Decides when each kind of background work may continue. All times are monotonic, in microseconds.
pub(crate) struct Budget {
    /// The processor time of the node's threads, in thousandths of a core. A container's quota can reduce it.
    millicores: u64,
    percent: u64,
    /// The time from which each kind of work may continue.
    ready_us: PerWork<u64>,
    /// The time that each kind of work has used since the start.
    used_us: PerWork<u64>,
    window: Window,
    /// The usual latency of requests while background work uses little time. `None` until the first such request.
    quiet_us: Option<u64>,
    pub planted: InjectedBug,
}

/// The measurements since the budget was last adjusted.
#[derive(Default)]
struct Window {
    began_us: u64,
    requests: u64,
    latency_sum_us: u64,
    used_us: u64,
}

impl Budget {
    pub(crate) fn new(millicores: u64, now_us: u64) -> Self {
        Self {
            millicores: millicores.max(1),
            percent: PERCENT_MIN + UNUSED_PERCENT_MAX,
            ready_us: PerWork::default(),
            used_us: PerWork::default(),
            window: Window { began_us: now_us, ..Window::default() },
            quiet_us: None,
            planted: InjectedBug::None,
        }
    }

    /// Returns the percentage of the node's threads' time that background work may use.
    pub(crate) fn percent(&mut self, now_us: u64) -> u64 {
        self.adjust(now_us);
        self.percent
    }

    pub(crate) fn used_us(&self) -> PerWork<u64> {
        self.used_us
    }

    pub(crate) fn ready_us(&self) -> PerWork<u64> {
        self.ready_us
    }

    /// Records that `count` requests have finished, and took `sum_us` together.
    pub(crate) fn record_requests(&mut self, now_us: u64, count: u64, sum_us: u64) {
        self.adjust(now_us);
        self.window.requests += count;
        self.window.latency_sum_us += sum_us;
    }

    /// Records that background work has just used `cost_us`, and returns the time from which it may continue.
    ///
    /// For example, with a budget of 10 % of one thread, a lone scrub that used 1 ms continues 9 ms later. While catch-up
    /// waits for the budget too, the scrub has one share of nine, and continues after 89 ms.
    pub(crate) fn charge(&mut self, now_us: u64, work: Work, cost_us: u64) -> u64 {
        self.adjust(now_us);
        self.used_us[work as usize] += cost_us;
        self.window.used_us += cost_us;
        let is_waiting = |other: &Work| *other == work || self.ready_us[*other as usize] > now_us;
        let shares: u64 = Work::ALL.into_iter().filter(is_waiting).map(Work::share).sum();
        let period_us = (cost_us * shares * 100_000).checked_div(work.share() * self.percent * self.millicores);
        let (mut period_us, mut latest_us) = (period_us.unwrap_or(u64::MAX), u64::MAX);
        if self.planted != InjectedBug::FloorIgnored {
            latest_us = now_us + REST_US_MAX;
            if work == Work::CatchUp {
                period_us = period_us.min(cost_us * 100_000 / (CATCH_UP_PERCENT_MIN * self.millicores));
            }
        }
        let ready_us = &mut self.ready_us[work as usize];
        let from_us = now_us.saturating_sub(cost_us + BURST_US).max(*ready_us);
        *ready_us = from_us.saturating_add(period_us).min(latest_us);
        *ready_us
    }

    /// Ends the window if it is over: halves the budget if requests were delayed, and otherwise raises it.
    fn adjust(&mut self, now_us: u64) {
        let length_us = now_us.saturating_sub(self.window.began_us);
        if length_us < WINDOW_US {
            return;
        }
        let window = std::mem::replace(&mut self.window, Window { began_us: now_us, ..Window::default() });
        let Some(latency_us) = window.latency_sum_us.checked_div(window.requests) else {
            self.percent = PERCENT_MAX;
            return;
        };
        let used_percent = window.used_us * 100_000 / length_us.saturating_mul(self.millicores);
        let quiet_us = *self.quiet_us.get_or_insert(latency_us);
        let is_delayed = latency_us > DELAY_US_MIN.max(quiet_us * DELAYED_PERCENT / 100);
        if used_percent <= PERCENT_MIN + UNUSED_PERCENT_MAX {
            // The quiet latency rises slowly, and one stall barely moves it. If requests stay slow although background
            // work is small, they are slow for another reason, and the budget may grow again.
            self.quiet_us = Some(match latency_us < quiet_us {
                true => quiet_us - (quiet_us - latency_us) / 16,
                false => quiet_us + (latency_us - quiet_us).min(quiet_us.max(DELAY_US_MIN)).div_ceil(64),
            });
        }
        let floor = if self.planted == InjectedBug::FloorIgnored { 0 } else { PERCENT_MIN };
        let percent = self.percent.min(used_percent + UNUSED_PERCENT_MAX);
        self.percent = if is_delayed { percent / 2 } else { percent + PERCENT_STEP }.clamp(floor, PERCENT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// A simulated thread whose background work always has more to do. Its clock advances in steps of 500 µs.
    struct Thread {
        budget: Budget,
        now_us: u64,
    }

    impl Thread {
        fn new() -> Self {
            Self { budget: Budget::new(1_000, 0), now_us: 0 }
        }

        /// Runs for a second and returns the percentage that each of `works` got. `latency_us` maps the budget to the
        /// latency of requests, or to `None` if there are none.
        fn run(&mut self, works: &[Work], latency_us: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
            let (end_us, before) = (self.now_us + SECOND_US, self.budget.used_us());
            while self.now_us < end_us {
                let ready = self.budget.ready_us();
                self.now_us += 500;
                let due = works.iter().filter(|work| ready[**work as usize] < self.now_us);
                if let Some(work) = due.min_by_key(|work| ready[**work as usize]) {
                    self.budget.charge(self.now_us, *work, 500);
                }
                if let Some(latency_us) = latency_us(self.budget.percent(self.now_us)) {
                    self.budget.record_requests(self.now_us, 1, latency_us);
                }
            }
            let used = self.budget.used_us();
            works.iter().map(|work| (used[*work as usize] - before[*work as usize]) * 100 / SECOND_US).collect()
        }

        fn run_for(&mut self, seconds: u64, works: &[Work], latency_us: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
            (0..seconds).map(|_| self.run(works, &latency_us)).last().unwrap()
        }
    }

    #[test]
    fn an_idle_node_gives_most_of_its_time_even_to_the_smallest_share() {
        assert!((78..=81).contains(&Thread::new().run_for(2, &[Work::Scrub], |_| None)[0]));
    }

    #[test]
    fn a_busy_node_divides_its_budget_by_shares() {
        let mut thread = Thread::new();
        thread.run_for(2, &[], |_| Some(2_000));
        assert_eq!(thread.run_for(2, &[Work::Transfer, Work::Cleanup], |_| Some(40_000)), [5, 2]);
    }

    #[test]
    fn catch_up_keeps_its_own_minimum_beside_other_work() {
        let mut thread = Thread::new();
        thread.run_for(2, &[], |_| Some(2_000));
        assert!((15..=17).contains(&thread.run_for(2, &[Work::CatchUp, Work::Transfer], |_| Some(40_000))[0]));
    }

    #[test]
    fn a_trickle_of_fast_requests_does_not_hold_background_work_back() {
        assert!(Thread::new().run_for(6, &[Work::Transfer], |_| Some(300))[0] >= 75);
    }

    #[test]
    fn the_budget_settles_below_the_point_at_which_requests_suffer() {
        let mut thread = Thread::new();
        let latency_us = |percent| Some(if percent > 30 { 20_000 } else { 2_000 });
        thread.run_for(2, &[], latency_us);
        assert!((15..=30).contains(&thread.run_for(20, &[Work::Transfer], latency_us)[0]));
    }

    #[test]
    fn work_keeps_its_minimum_under_overload_and_recovers_if_it_is_not_the_cause() {
        let mut thread = Thread::new();
        thread.run_for(2, &[], |_| Some(2_000));
        assert!((7..=9).contains(&thread.run_for(2, &[Work::Transfer], |_| Some(40_000))[0]));
        assert!(thread.run_for(40, &[Work::Transfer], |_| Some(40_000))[0] > 25);
    }

    #[test]
    fn a_stalled_step_causes_a_bounded_rest() {
        assert_eq!(
            Budget::new(1_000, 0).charge(60 * SECOND_US, Work::Scrub, 60 * SECOND_US),
            60 * SECOND_US + REST_US_MAX
        );
    }

    #[test]
    fn a_quarter_of_a_core_gives_background_work_a_quarter_of_the_time() {
        let period_us = |millicores| Budget::new(millicores, 0).charge(0, Work::CatchUp, 1_600);
        assert_eq!([1_000, 250].map(period_us), [10_000, 40_000]);
    }
}
