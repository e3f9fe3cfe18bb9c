//! The measurements of a soak run, and the verdict that follows from them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use crate::median;
use crate::report::{State, Verdict, format};
use crate::results::Made;

/// The factor by which the late window may exceed the early one.
pub(super) const GROWTH_MAX: f64 = 1.25;
/// The factor by which one pattern's CPU per command may grow during the outage. One pattern varies more than their sum.
const OUTAGE_GROWTH_MAX: f64 = 1.5;
/// In a shorter outage, growth cannot be told from noise.
const OUTAGE_MIN_S: f64 = 120.0;
/// The time after `op_id_window` for garbage collection and compaction to catch up with the expiring operation IDs.
const SETTLE_S: f64 = 180.0;
/// A run with more failed steps per command than this did not apply the intended load.
const ERROR_SHARE_MAX: f64 = 0.001;
const EXAMPLES_MAX: usize = 10;

#[derive(Default, Serialize)]
pub(super) struct Results {
    pub(super) made: Made,
    pub(super) rate: u32,
    pub(super) interval_s: f64,
    /// The nodes' `op_id_window`. Stored operation IDs and replies accumulate for this long.
    pub(super) op_id_window_s: f64,
    pub(super) patterns: Vec<&'static str>,
    pub(super) samples: Vec<Sample>,
    /// The intervals after `samples`, in which one node was down.
    pub(super) outage: Vec<Sample>,
    pub(super) restarts: u32,
    /// The number of failed steps by pattern and error code.
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) live_data: Option<LiveData>,
    /// The reason why the load or the final check did not finish.
    pub(super) cut_short: Option<String>,
}

/// One interval, in which every pattern has one turn. CPU, memory and disk are sums over the nodes.
#[derive(Clone, Default, Serialize)]
pub(super) struct Sample {
    /// The scheduled end of the interval.
    pub(super) at_s: f64,
    pub(super) lag_s: f64,
    pub(super) commands: u64,
    pub(super) errors: u64,
    pub(super) cpu_us_per_command: f64,
    pub(super) memory_bytes: u64,
    pub(super) disk_bytes: u64,
    /// The part of `disk_bytes` that is in table and blob files.
    pub(super) table_bytes: u64,
    pub(super) restarted: Vec<String>,
    /// In the order of [`Results::patterns`].
    pub(super) patterns: Vec<PatternCost>,
}

#[derive(Clone, Serialize)]
pub(super) struct PatternCost {
    pub(super) cpu_us_per_command: f64,
    pub(super) step_p50_us: f64,
}

/// Selects one of a pattern's costs.
pub(super) type Cost = fn(&PatternCost) -> f64;

fn median_cost(samples: &[Sample], pattern: usize, cost: Cost) -> f64 {
    median(samples.iter().map(|sample| cost(&sample.patterns[pattern])).filter(|cost| cost.is_finite()).collect())
}

#[derive(Serialize)]
pub(super) struct LiveData {
    pub(super) keys: u64,
    pub(super) differences: Vec<String>,
}

/// A quantity that the verdict limits.
pub(super) struct Resource {
    pub(super) name: &'static str,
    pub(super) of: fn(&Sample) -> f64,
    pub(super) text: fn(f64) -> String,
}

pub(super) const RESOURCES: [Resource; 3] = [
    Resource { name: "CPU per command", of: |sample| sample.cpu_us_per_command, text: format::time },
    Resource { name: "Memory", of: |sample| sample.memory_bytes as f64, text: |bytes| format::bytes(bytes as u64) },
    Resource { name: "Disk", of: |sample| sample.disk_bytes as f64, text: |bytes| format::bytes(bytes as u64) },
];

impl Results {
    /// The time from which costs must stay constant.
    fn plateau_start_s(&self) -> f64 {
        self.op_id_window_s.ceil() + SETTLE_S
    }

    fn measured_s(&self) -> f64 {
        self.samples.len() as f64 * self.interval_s
    }

    /// Returns the reason if a run of `duration_s` cannot tell whether growth ends. The plateau must be at least half of the
    /// run, because even steady growth stays below [`GROWTH_MAX`] between windows that are close together.
    pub(super) fn too_short(&self, duration_s: f64) -> Option<String> {
        let text = |seconds: f64| humantime::format_duration(Duration::from_secs_f64(seconds));
        let needed_s = 2.0 * self.plateau_start_s();
        (duration_s.round() < needed_s).then(|| {
            format!(
                "the run is too short to tell whether growth ends; with an op_id_window of {}, the plateau begins after \
                 {} and --duration must be at least {}",
                text(self.op_id_window_s),
                text(self.plateau_start_s()),
                text(needed_s),
            )
        })
    }

    /// The indices of the samples in the early and the late window: the first and the last third of the plateau. A run
    /// that is too short uses two quarters of its length, such as minutes 3 to 8 and 15 to 20 of 20.
    pub(super) fn windows(&self) -> [Range<usize>; 2] {
        let count = self.samples.len();
        let plateau = (self.plateau_start_s() / self.interval_s).ceil() as usize;
        let (start, length) = match self.too_short(self.measured_s()) {
            Some(_) => (count * 3 / 20, count / 4),
            None => (plateau, (count - plateau) / 3),
        };
        [start..start + length, count - length..count]
    }

    /// The mean of a resource in each window.
    pub(super) fn means(&self, resource: &Resource) -> [f64; 2] {
        let mean = |samples: &[Sample]| samples.iter().map(resource.of).sum::<f64>() / samples.len() as f64;
        self.windows().map(|window| mean(&self.samples[window]))
    }

    /// The median of a pattern's cost in each window. A mean would charge a restart to the pattern that follows it.
    pub(super) fn medians(&self, pattern: usize, cost: Cost) -> [f64; 2] {
        self.windows().map(|window| median_cost(&self.samples[window], pattern, cost))
    }

    /// The median of a pattern's cost in the first and the last fifth of the outage.
    pub(super) fn outage_medians(&self, pattern: usize, cost: Cost) -> [f64; 2] {
        let (count, length) = (self.outage.len(), self.outage.len().div_ceil(5));
        [0..length, count - length..count].map(|window| median_cost(&self.outage[window], pattern, cost))
    }

    /// Names the patterns whose CPU per command grew during the outage. Memory and disk may grow, because garbage waits.
    fn slowed_by_outage(&self) -> Vec<&'static str> {
        let slowed = self.patterns.iter().enumerate().filter(|(at, _)| {
            let [early, late] = self.outage_medians(*at, |cost| cost.cpu_us_per_command);
            late > early * OUTAGE_GROWTH_MAX
        });
        slowed.map(|(_, name)| *name).collect()
    }

    pub(super) fn verdict(&self) -> Verdict {
        let grew = |[early, late]: [f64; 2]| late > early * GROWTH_MAX;
        let grown: Vec<_> = RESOURCES.iter().filter(|one| grew(self.means(one))).map(|one| one.name).collect();
        let too_short = self.too_short(self.measured_s()).filter(|_| !grown.is_empty());
        let (slowed, outage_s) = (self.slowed_by_outage().join(", "), self.outage.len() as f64 * self.interval_s);
        let commands: u64 = self.samples.iter().chain(&self.outage).map(|sample| sample.commands).sum();
        let errors: u64 = self.errors.values().sum();
        let differences = self.live_data.as_ref().map_or(&[][..], |live| &live.differences);
        let (state, headline) = if !differences.is_empty() {
            (State::Broken, "Failed: the live data differs from what the patterns wrote.".to_owned())
        } else if !slowed.is_empty() && outage_s >= OUTAGE_MIN_S {
            (
                State::Broken,
                format!("Failed: the outage raised CPU per command over {OUTAGE_GROWTH_MAX} times: {slowed}."),
            )
        } else if let Some(reason) = self.cut_short.as_ref().or(too_short.as_ref()) {
            (State::Open, format!("Inconclusive: {reason}."))
        } else if !grown.is_empty() {
            (State::Broken, format!("Failed: above {GROWTH_MAX} times the early window: {}.", grown.join(", ")))
        } else if !slowed.is_empty() {
            (State::Open, format!("Inconclusive: an --outage below {OUTAGE_MIN_S}s cannot confirm growth: {slowed}."))
        } else if errors as f64 > commands as f64 * ERROR_SHARE_MAX {
            (State::Open, "Inconclusive: too many steps failed.".to_owned())
        } else {
            let headline =
                format!("Passed: CPU per command, memory and disk are within {GROWTH_MAX} times the early window.");
            (State::Kept, headline)
        };
        let mut details = vec![format!(
            "The run had {} commands at {}, {} and {}.",
            format::count(commands),
            format::rate(self.rate.into()),
            format::plural(self.restarts.into(), "restart", "restarts"),
            format::plural(errors, "failed step", "failed steps"),
        )];
        details
            .extend((outage_s > 0.0).then(|| format!("One node was down for the last {}.", format::seconds(outage_s))));
        details.extend(self.errors.iter().map(|(kind, count)| format!("Failed steps of {kind}: {count}.")));
        if let Some(live) = self.live_data.as_ref().filter(|_| differences.is_empty()) {
            details.push(format!("The live data stayed constant: {} keys, each of the expected size.", live.keys));
        }
        let patterns = self.patterns.iter().enumerate();
        let worn = patterns.filter(|(at, _)| grew(self.medians(*at, |cost| cost.cpu_us_per_command)));
        let worn: Vec<_> = worn.map(|(_, name)| *name).collect();
        if !worn.is_empty() {
            details.push(format!("CPU per command grew more than {GROWTH_MAX} times for {}.", worn.join(", ")));
        }
        let examples = differences.iter().take(EXAMPLES_MAX).cloned().collect();
        Verdict { state, headline, details, examples, examples_left: differences.len().saturating_sub(EXAMPLES_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 40 steady minutes in which `change` has altered the samples of `minutes`.
    fn run(minutes: Range<usize>, change: fn(&mut Sample)) -> Results {
        let sample = Sample {
            commands: 1_000,
            cpu_us_per_command: 100.0,
            memory_bytes: 100,
            disk_bytes: 100,
            patterns: vec![PatternCost { cpu_us_per_command: 100.0, step_p50_us: 500.0 }; 2],
            ..Sample::default()
        };
        let mut samples = vec![sample; 40];
        samples[minutes].iter_mut().for_each(change);
        let patterns = vec!["limiter", "leaderboard"];
        Results { samples, patterns, interval_s: 60.0, op_id_window_s: 600.0, ..Results::default() }
    }

    /// Returns a run of `minutes` in which disk use and the limiter's cost grow steadily up to minute `until`.
    fn growing(minutes: usize, until: u64) -> Results {
        let mut results = run(0..0, |_| ());
        results.samples.truncate(minutes);
        for (sample, minute) in results.samples.iter_mut().zip(1..) {
            sample.disk_bytes += 10 * until.min(minute);
            sample.patterns[0].cpu_us_per_command = sample.disk_bytes as f64;
        }
        results
    }

    #[test]
    fn growth_that_ends_with_the_op_id_window_passes() {
        for minutes in [26, 40] {
            let verdict = growing(minutes, 12).verdict();
            assert!(verdict.state == State::Kept && !verdict.details.concat().contains("grew"), "{verdict:?}");
        }
    }

    #[test]
    fn steady_growth_fails() {
        for minutes in [26, 40] {
            let verdict = growing(minutes, 40).verdict();
            assert!(verdict.state == State::Broken && verdict.headline.contains("Disk"), "{verdict:?}");
        }
    }

    #[test]
    fn growth_in_a_short_run_is_inconclusive() {
        assert_eq!(growing(20, 0).verdict().state, State::Kept);
        for (minutes, until) in [(10, 40), (20, 12), (25, 40)] {
            let verdict = growing(minutes, until).verdict();
            assert!(verdict.state == State::Open && verdict.headline.contains("at least 26m"), "{verdict:?}");
        }
        let live_data = Some(LiveData { keys: 8, differences: vec!["a key is missing".into()] });
        assert_eq!(Results { live_data, ..growing(5, 0) }.verdict().state, State::Broken);
    }

    #[test]
    fn the_plateau_follows_the_op_id_window() {
        assert_eq!(Results { op_id_window_s: 60.0, ..growing(10, 0) }.windows(), [4..6, 8..10]);
        assert_eq!(Results { op_id_window_s: 1_200.0, ..growing(40, 40) }.verdict().state, State::Open);
    }

    #[test]
    fn each_resource_is_limited_between_the_windows() {
        assert_eq!(run(0..0, |_| ()).windows(), [13..22, 31..40]);
        assert_eq!(run(31..40, |sample| sample.disk_bytes = 125).verdict().state, State::Kept);
        assert_eq!(run(0..13, |sample| sample.disk_bytes = 1).verdict().state, State::Kept);
        for (results, name) in [
            (run(31..40, |sample| sample.cpu_us_per_command = 126.0), "CPU"),
            (run(31..40, |sample| sample.memory_bytes = 126), "Memory"),
            (run(31..40, |sample| sample.disk_bytes = 126), "Disk"),
        ] {
            let verdict = results.verdict();
            assert!(verdict.state == State::Broken && verdict.headline.contains(name), "{verdict:?}");
        }
    }

    #[test]
    fn an_outage_may_cost_disk_but_must_not_slow_a_pattern() {
        let verdict = |outage: Results, interval_s: f64| {
            Results { outage: outage.samples, interval_s, ..run(0..0, |_| ()) }.verdict()
        };
        assert_eq!(verdict(run(20..40, |sample| sample.disk_bytes = 900), 60.0).state, State::Kept);
        let slowed = verdict(growing(10, 10), 60.0);
        assert!(slowed.state == State::Broken && slowed.headline.ends_with(": limiter."), "{slowed:?}");
        assert_eq!(verdict(growing(10, 10), 1.0).state, State::Open);
    }

    #[test]
    fn a_pattern_that_wears_is_named() {
        let details = run(31..40, |sample| sample.patterns[1].cpu_us_per_command = 200.0).verdict().details.concat();
        assert!(details.contains("leaderboard") && !details.contains("limiter"), "{details}");
    }

    #[test]
    fn steady_costs_do_not_pass_with_changed_data_many_errors_or_an_early_end() {
        let steady = || run(0..0, |_| ());
        let live_data = Some(LiveData { keys: 8, differences: vec!["DBSIZE returned 7 instead of 8".into()] });
        assert_eq!(Results { live_data, ..steady() }.verdict().state, State::Broken);
        assert_eq!(Results { errors: [("limiter".into(), 41)].into(), ..steady() }.verdict().state, State::Open);
        let empty = Results { cut_short: Some("interrupted".into()), samples: Vec::new(), ..steady() };
        assert_eq!(empty.verdict().state, State::Open);
    }
}
