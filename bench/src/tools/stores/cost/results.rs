//! The measurements as stored in `results.json`, and what follows from them. Every pair has Tidewater first.

use serde::Serialize;

use super::restart::Restart;
use super::turn::Turn;
use super::warm_up::{COMPILER_SHARE_MAX, WarmUp};
use super::workload::Workload;
use crate::median;
use crate::report::format::{self, plural};
use crate::results::Made;

pub(super) const NAMES: [&str; 2] = ["Tidewater", "Cassandra"];
/// Above this share of a core, the load generator's one thread may have limited a peak rate.
const CLIENT_CORES_MAX: f64 = 0.9;

#[derive(Serialize)]
pub(super) struct Results {
    pub(super) made: Made,
    pub(super) versions: [String; 2],
    pub(super) settings: [String; 2],
    pub(super) keys: u32,
    pub(super) missed_writes: u32,
    pub(super) warm_up: WarmUp,
    pub(super) workloads: Vec<Rounds>,
    pub(super) wrong_counters: Option<[u64; 2]>,
    pub(super) restart: Option<[Restart; 2]>,
    /// The reason why the run ended early, or empty.
    pub(super) cut_short: String,
}

#[derive(Serialize)]
pub(super) struct Rounds {
    pub(super) workload: Workload,
    pub(super) peak: Vec<[Turn; 2]>,
    /// The requests per second in the paced turns.
    pub(super) rate: f64,
    pub(super) paced: Vec<[Turn; 2]>,
}

/// One quantity of both stores.
pub(super) struct Figure {
    pub(super) subject: &'static str,
    pub(super) name: String,
    pub(super) values: [f64; 2],
    pub(super) show: fn(f64) -> String,
    is_more_better: bool,
}

impl Figure {
    pub(super) fn cassandra_wins(&self) -> bool {
        let [tidewater, cassandra] = self.values;
        if self.is_more_better { cassandra > tidewater } else { cassandra < tidewater }
    }
}

pub(super) fn medians(rounds: &[[Turn; 2]], of: fn(&Turn) -> f64) -> [f64; 2] {
    [0, 1].map(|store| median(rounds.iter().map(|turns| of(&turns[store])).collect()))
}

impl Rounds {
    fn turns(&self, store: usize) -> impl Iterator<Item = &Turn> {
        self.peak.iter().chain(&self.paced).map(move |turns| &turns[store])
    }

    fn figures(&self) -> [Figure; 4] {
        let (subject, rate) = (self.workload.name(), format::rate(self.rate));
        let time = |name, values| Figure { subject, name, values, show: format::time, is_more_better: false };
        let peak = medians(&self.peak, Turn::rate);
        [
            time("CPU per request at the peak".into(), medians(&self.peak, Turn::cpu_us_per_request)),
            Figure { subject, name: "peak rate".into(), values: peak, show: format::rate, is_more_better: true },
            time(format!("CPU per request at {rate}"), medians(&self.paced, Turn::cpu_us_per_request)),
            time(format!("p99 at {rate}"), medians(&self.paced, |turn| turn.p99_us as f64)),
        ]
    }

    fn warnings(&self) -> Vec<String> {
        let (workload, mut warnings) = (self.workload.name(), Vec::new());
        for (store, name) in NAMES.into_iter().enumerate() {
            let failed = self.turns(store).map(|turn| turn.failed).sum();
            if failed > 0 {
                warnings.push(format!("{workload}: {} failed on {name}.", plural(failed, "request", "requests")));
            }
            if self.turns(store).any(|turn| turn.client_cpu_us > CLIENT_CORES_MAX * turn.seconds * 1e6) {
                warnings.push(format!("{workload}: the load generator may have limited {name}'s rate."));
            }
        }
        let sum = |of: fn(&Turn) -> f64| self.turns(1).map(of).sum::<f64>();
        let share = sum(|turn| turn.compiler_cpu_us) / sum(|turn| turn.server_cpu_us);
        if share > COMPILER_SHARE_MAX {
            warnings.push(format!("{workload}: the JIT compilers took {} of Cassandra's CPU.", format::percent(share)));
        }
        warnings
    }
}

impl Results {
    pub(super) fn figures(&self) -> Vec<Figure> {
        let mut figures: Vec<_> = self.workloads.iter().flat_map(Rounds::figures).collect();
        let mut add = |subject, name: &str, values, show| {
            figures.push(Figure { subject, name: name.into(), values, show, is_more_better: false });
        };
        let most = |store| self.workloads.iter().flat_map(|it| it.turns(store)).map(|turn| turn.memory_bytes).max();
        if let [Some(tidewater), Some(cassandra)] = [0, 1].map(most) {
            let show: fn(f64) -> String = |bytes| format::bytes(bytes as u64);
            add("Memory", "of all nodes, without the page cache", [tidewater as f64, cassandra as f64], show);
        }
        if let Some(restart) = self.restart {
            add("Restart", "time until the replicas agree", restart.map(|one| one.seconds), format::seconds);
        }
        figures
    }

    /// Lists the reasons to distrust a figure.
    pub(super) fn warnings(&self) -> Vec<String> {
        let cold = "The JIT compilers were still busy after the warm-up, so the figures understate Cassandra: raise \
            --warm-up-max, and stop other work.";
        let cold = (!self.warm_up.compilers_idle && !self.workloads.is_empty()).then(|| cold.to_owned());
        cold.into_iter().chain(self.workloads.iter().flat_map(Rounds::warnings)).collect()
    }

    /// Lists the reasons why the run failed.
    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (store, name) in NAMES.into_iter().enumerate() {
            if let Some(wrong @ 1..) = self.wrong_counters.map(|wrong| wrong[store]) {
                failures.push(format!("{name} had a wrong sum in {}.", plural(wrong, "counter", "counters")));
            }
            if let Some(missing @ 1..) = self.restart.map(|restart| restart[store].missing) {
                failures.push(format!("{name}'s restarted node lacked {}.", plural(missing, "write", "writes")));
            }
        }
        failures.extend((!self.cut_short.is_empty()).then(|| format!("The run ended early: {}.", self.cut_short)));
        failures
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a run in which Tidewater is cheaper and faster, except for its p99 and its restart.
    pub(in super::super) fn sample() -> Results {
        let turn = |answered, p99_us, memory_bytes| Turn {
            seconds: 1.0,
            answered,
            p99_us,
            memory_bytes,
            server_cpu_us: 1e6,
            ..Turn::default()
        };
        let turns = vec![[turn(4_000, 900, 1 << 20), turn(1_000, 600, 1 << 30)]];
        Results {
            made: Made::default(),
            versions: Default::default(),
            settings: Default::default(),
            keys: 1,
            missed_writes: 1,
            warm_up: WarmUp { compilers_idle: true, ..WarmUp::default() },
            workloads: vec![Rounds { workload: Workload::A, peak: turns.clone(), rate: 500.0, paced: turns }],
            wrong_counters: Some([0, 0]),
            restart: Some([2.0, 1.0].map(|seconds| Restart { seconds, missing: 0 })),
            cut_short: String::new(),
        }
    }

    #[test]
    fn a_cold_jvm_and_failed_requests_are_warnings_and_wrong_data_is_a_failure() {
        let mut results = sample();
        assert!(results.warnings().is_empty() && results.failures().is_empty());
        results.warm_up.compilers_idle = false;
        results.workloads[0].peak[0][1].compiler_cpu_us = 4e5;
        results.workloads[0].paced[0][0].failed = 2;
        let warnings = results.warnings();
        assert!(warnings[0].contains("still busy") && results.failures().is_empty());
        assert_eq!(warnings[1], "YCSB A: 2 requests failed on Tidewater.");
        assert!(warnings[2].starts_with("YCSB A: the JIT compilers took 20"), "{warnings:?}");
        results.wrong_counters = Some([1, 0]);
        results.restart = Some([0, 3].map(|missing| Restart { seconds: 1.0, missing }));
        let expected = ["Tidewater had a wrong sum in 1 counter.", "Cassandra's restarted node lacked 3 writes."];
        assert_eq!(results.failures(), expected);
    }
}
