//! The figures of each command under one fault, and their comparison with the bounds.

use std::ops::Range;

use serde::Serialize;

use super::cases::{Command, Fault};
use crate::load::events::SLOW_US;
use crate::median;

/// The start of the error of a request that got no connection.
pub(super) const NOT_LISTENING: &str = "cannot connect";
/// A node waits at least this long for a peer, so a faster request has not discovered the fault again.
const SETTLED_MAX_MS: f64 = 100.0;
/// After this time, a node sends no further command to a failed owner.
const DISCOVERY_S: f64 = 0.15;
/// A median counts as healthy up to twice the median before the fault, plus this margin.
const MEDIAN_MARGIN_MS: f64 = 5.0;

/// One request. Its times are seconds since the scheduled start of the fault.
pub(super) struct Sample {
    pub(super) command: Command,
    pub(super) due_s: f64,
    pub(super) sent_s: f64,
    pub(super) ended_s: f64,
    pub(super) error: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Trial {
    pub(super) nodes: u16,
    pub(super) fault: Fault,
    /// The longest delay of the load generator, which the figures include.
    pub(super) send_lag_ms: f64,
    /// The tool's own slowest fsync during the fault. A serial write waits for the same disk.
    pub(super) fsync_ms: f64,
    pub(super) rows: Vec<Row>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) command: &'static str,
    pub(super) bound_ms: Option<f64>,
    /// The slowest reply during the fault, or the time until a returned node's first success.
    pub(super) slowest_ms: Option<f64>,
    pub(super) over_50_ms: usize,
    pub(super) healthy_p50_ms: Option<f64>,
    /// These two cover the requests between the fault's settling time and its end.
    pub(super) settled_p50_ms: Option<f64>,
    pub(super) settled_slowest_ms: Option<f64>,
    pub(super) healed_slowest_ms: Option<f64>,
    pub(super) errors: usize,
    /// The requirements that the command missed.
    pub(super) misses: Vec<String>,
}

impl Row {
    /// Evaluates the samples of `command`. The fault was active during `active_s`.
    pub(super) fn of(command: Command, fault: Fault, active_s: &Range<f64>, samples: &[Sample]) -> Self {
        let samples: Vec<&Sample> = samples.iter().filter(|one| one.command == command).collect();
        let mut row = Self { command: command.name(), bound_ms: command.bound_ms(fault), ..Self::default() };
        if command == Command::Returned {
            row.add_return(active_s.end, &samples);
        } else {
            row.add_latencies(fault, active_s, &samples);
            row.add_errors(fault, active_s.start, &samples);
        }
        match (row.slowest_ms, row.bound_ms) {
            (None, _) => row.misses.push("no request succeeded".to_owned()),
            (Some(ms), Some(bound_ms)) if ms > bound_ms => row.misses.push(format!("{ms:.1} ms exceeds {bound_ms} ms")),
            _ => {}
        }
        row
    }

    /// A restarted node has returned once it listens, because the time to open its store depends on the data.
    fn add_return(&mut self, healed_s: f64, samples: &[&Sample]) {
        let refused = samples.iter().filter(|one| one.error.as_ref().is_some_and(|why| why.starts_with(NOT_LISTENING)));
        let first_s = samples.iter().filter(|one| one.error.is_none()).map(|one| one.ended_s).reduce(f64::min);
        let returned_s = refused.map(|one| one.sent_s).filter(|at_s| Some(*at_s) < first_s).fold(healed_s, f64::max);
        self.slowest_ms = first_s.map(|first_s| (first_s - returned_s) * 1e3);
        self.errors = samples.iter().filter(|one| one.sent_s > returned_s && one.error.is_some()).count();
    }

    fn add_latencies(&mut self, fault: Fault, active_s: &Range<f64>, samples: &[&Sample]) {
        let [mut healthy, mut during, mut settled, mut healed]: [Vec<f64>; 4] = Default::default();
        for one in samples {
            let took_ms = (one.ended_s - one.due_s) * 1e3;
            if one.due_s >= active_s.end {
                healed.push(took_ms);
            } else if one.ended_s >= active_s.start {
                during.push(took_ms);
                settled.extend((one.due_s >= active_s.start + fault.settling_s()).then_some(took_ms));
            } else if one.due_s >= active_s.start - 1.0 {
                healthy.push(took_ms);
            }
        }
        let slowest = |times: &[f64]| times.iter().copied().reduce(f64::max);
        let p50 = |times: &[f64]| (!times.is_empty()).then(|| median(times.to_vec()));
        self.slowest_ms = slowest(&during);
        self.over_50_ms = during.iter().filter(|ms| **ms * 1e3 > SLOW_US as f64).count();
        self.healthy_p50_ms = p50(&healthy);
        self.settled_p50_ms = p50(&settled);
        self.settled_slowest_ms = slowest(&settled);
        self.healed_slowest_ms = slowest(&healed);
        if let Some(ms) = self.settled_slowest_ms.filter(|ms| *ms > SETTLED_MAX_MS) {
            self.misses.push(format!("a request still took {ms:.0} ms after {} s", fault.settling_s()));
        }
        if let (Fault::Slow, Some(before), Some(after)) = (fault, self.healthy_p50_ms, self.settled_p50_ms)
            && after > 2.0 * before + MEDIAN_MARGIN_MS
        {
            self.misses.push(format!("the median rose from {before:.1} ms to {after:.1} ms"));
        }
    }

    fn add_errors(&mut self, fault: Fault, started_s: f64, samples: &[&Sample]) {
        let (discovered_s, removes_node) = (started_s + DISCOVERY_S, !matches!(fault, Fault::Link | Fault::Slow));
        let mut first = None;
        for one in samples.iter().filter(|one| one.ended_s >= started_s) {
            let Some(why) = &one.error else { continue };
            self.errors += 1;
            let is_excused = removes_node && one.command.may_fail_in_flight() && one.sent_s < discovered_s;
            if !is_excused && first.is_none() {
                first = Some(format!("a request at {:.2} s failed: {why}", one.due_s));
            }
        }
        self.misses.extend(first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates requests around a fault of six seconds. Each has its due time, its milliseconds and its error, if any.
    fn row(command: Command, fault: Fault, requests: &[(f64, f64, &str)]) -> Row {
        let samples = requests.iter().map(|&(due_s, took_ms, why)| {
            let error = (!why.is_empty()).then(|| why.to_owned());
            Sample { command, due_s, sent_s: due_s, ended_s: due_s + took_ms / 1e3, error }
        });
        Row::of(command, fault, &(0.0..6.0), &samples.collect::<Vec<_>>())
    }

    #[test]
    fn a_command_may_stall_once_within_its_bound() {
        for (command, fault, request, is_met) in [
            (Command::Pop, Fault::Freeze, (-0.001, 550.0, ""), true),
            (Command::Pop, Fault::Kill, (-0.001, 550.0, ""), false),
            (Command::Get, Fault::Freeze, (0.0, 160.0, ""), false),
            (Command::Delete, Fault::Link, (0.0, 120.0, ""), true),
            (Command::Delete, Fault::Link, (2.0, 120.0, ""), false),
            (Command::Pop, Fault::Kill, (0.0, 1.0, "TIMEOUT"), true),
            (Command::Pop, Fault::Kill, (2.0, 1.0, "TIMEOUT"), false),
            (Command::Pop, Fault::Freeze, (0.4, 1.0, "TIMEOUT"), false),
            (Command::Pop, Fault::Link, (0.0, 1.0, "TIMEOUT"), false),
            (Command::Serial, Fault::Kill, (0.0, 1.0, "TIMEOUT"), false),
            (Command::Set, Fault::Slow, (2.0, 800.0, ""), true),
            (Command::Set, Fault::Slow, (4.0, 30.0, ""), false),
        ] {
            let row = row(command, fault, &[(-0.5, 1.0, ""), request]);
            assert_eq!(row.misses.is_empty(), is_met, "{fault:?}, {request:?}: {row:?}");
        }
    }

    #[test]
    fn a_return_lasts_from_listening_to_the_first_success() {
        let requests = [(6.5, 0.0, NOT_LISTENING), (6.6, 1.0, "NOREPLICAS"), (6.7, 10.0, "")];
        let returned = row(Command::Returned, Fault::Kill, &requests);
        assert_eq!((returned.slowest_ms.map(f64::round), returned.errors, returned.misses.len()), (Some(210.0), 1, 0));
        for missing in [&requests[1..], &requests[..2]] {
            assert_eq!(row(Command::Returned, Fault::Cut, missing).misses.len(), 1);
        }
    }
}
