//! Aggregates the results of many simulator runs: totals, coverage and failures.

use std::collections::BTreeMap;

use super::Verdict;
use super::plan::Kind;
use crate::wire::counters::meaning;

/// Maximum number of failures whose full verdict is kept. Further failures record only their seed.
const FAILURES_MAX: usize = 100;
/// A run of at least this many seeds must cover every path in [`rare`] and every kind of fault.
pub const SEEDS_THAT_MEET_ALL: u64 = 1_000;

/// The coverage counters of the acknowledged writes and removals, and of those whose fate was checked.
pub(crate) const WRITES_ACKNOWLEDGED: &str = "sim_writes_acknowledged";
pub(crate) const WRITES_CHECKED: &str = "sim_writes_checked";

/// The node counters of rarely taken code paths that a large run must cover.
const RARE_IN_NODES: &[&str] = &[
    "clock_ahead_refused_total",
    "counter_rows_dropped_total",
    "deadlines_dropped_total",
    "delete_rows_dropped_total",
    "duplicates_total",
    "exchange_rows_taken_total",
    "expired_rows_dropped_total",
    "floors_total",
    "forwards_total",
    "full_syncs_total",
    "logs_too_long_total",
    "hedges_total",
    "reads_confirmed_by_context_total",
    "confirmed_requests_total",
    "reads_doubted_total",
    "hints_delivered_total",
    "hints_kept_total",
    "hints_refused_total",
    "hints_collapsed_total",
    "lives_reopened_total",
    "log_trimmed_total",
    "op_ids_forgotten_total",
    "pulls_total",
    "read_repairs_total",
    "increments_doubted_total",
    "moved_over_total",
    "stamped_again_total",
    "stood_still_total",
    "stand_in_coordinated_total",
    "silent_passed_over_total",
    "stand_ins_asked_total",
    "sync_rows_entered_total",
    "scrub_partitions_forgotten_total",
    "syncing_refused_total",
];

/// The rare simulator events that a large run must cover, with their descriptions.
const RARE_IN_WORLDS: &[(&str, &str)] = &[
    ("calls_acked", "operations acknowledged"),
    ("calls_unknown", "operations with an unknown outcome"),
    ("crash_between_commit_and_send", "a crash between a commit and its messages"),
    ("dots_lost_with_disks", "a write lost with the only disk that had it"),
    ("members_fenced_out", "a member that was fenced, wiped and rejoined"),
    ("power_cut_batches_lost", "batches lost in a power cut"),
    ("refused_timeout", "an operation that timed out"),
    ("refused_noreplicas", "an operation refused because too few replicas were up"),
    ("sim_incarnations_minted", "a new incarnation after an unclean shutdown"),
    ("sim_messages_cut", "messages dropped by a network partition"),
    ("sim_messages_doubled", "messages duplicated"),
    ("sim_messages_lost", "messages lost"),
    ("sim_messages_not_taken", "messages refused by a full send queue"),
    ("sim_rows_damaged", "a row silently corrupted"),
    ("sim_disks_restored", "an old copy of a disk restored"),
    ("sim_inputs_without_room", "a write to a nearly full disk"),
    ("stores_failed", "a store that stopped after an I/O error"),
];

/// Returns the name and description of every rare path and event that a large run must cover.
pub fn rare() -> impl Iterator<Item = (&'static str, &'static str)> {
    let in_nodes = RARE_IN_NODES.iter().map(|name| (*name, meaning(name).unwrap_or_default()));
    in_nodes.chain(RARE_IN_WORLDS.iter().copied())
}

/// Statistics for one kind of fault over a range of seeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCount {
    /// Number of times the fault was injected.
    pub times: u64,
    /// Number of seeds in which the fault was injected.
    pub seeds: u64,
    /// Number of those seeds that ended in a violation.
    pub failed: u64,
}

/// The combined results of a range of simulator seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub seeds: u64,
    pub events: u64,
    pub simulated_us: u64,
    /// The longest time that the replicas took to converge after the end of all faults.
    pub level_after_max_us: u64,
    pub coverage: BTreeMap<String, u64>,
    pub faults: BTreeMap<&'static str, FaultCount>,
    /// The failing seeds, grouped by the checker that reported the violation.
    pub failed: BTreeMap<&'static str, Vec<u64>>,
    /// The verdicts of the lowest failing seeds.
    pub failures: BTreeMap<u64, Verdict>,
}

impl Summary {
    pub fn add(&mut self, verdict: Verdict) {
        self.seeds += 1;
        self.events += verdict.events;
        self.simulated_us += verdict.simulated_us;
        self.level_after_max_us = self.level_after_max_us.max(verdict.level_after_us);
        for (name, count) in &verdict.coverage {
            *self.coverage.entry(name.clone()).or_insert(0) += count;
        }
        for kind in Kind::ALL {
            let times = verdict.coverage.get(&format!("fault_{}", kind.name())).copied().unwrap_or(0);
            if times > 0 {
                let count = self.faults.entry(kind.name()).or_default();
                count.times += times;
                count.seeds += 1;
                count.failed += u64::from(verdict.violation.is_some());
            }
        }
        if let Some(violation) = &verdict.violation {
            self.failed.entry(violation.checker).or_default().push(verdict.seed);
            self.failures.insert(verdict.seed, verdict);
            if self.failures.len() > FAILURES_MAX {
                self.failures.pop_last();
            }
        }
    }

    /// Returns the percentage of the acknowledged writes and removals whose fate was checked, unless there were none.
    pub(crate) fn checked_percent(&self) -> Option<f64> {
        let all = self.coverage.get(WRITES_ACKNOWLEDGED).filter(|count| **count > 0)?;
        Some(100.0 * *self.coverage.get(WRITES_CHECKED)? as f64 / *all as f64)
    }

    pub fn failed_count(&self) -> u64 {
        self.failed.values().map(|seeds| seeds.len() as u64).sum()
    }

    /// Returns the rare paths and faults that never occurred, with descriptions. It is empty if fewer than
    /// [`SEEDS_THAT_MEET_ALL`] seeds ran.
    pub fn unmet(&self) -> Vec<(String, &'static str)> {
        if self.seeds < SEEDS_THAT_MEET_ALL {
            return Vec::new();
        }
        let faults = Kind::ALL.map(|kind| (format!("fault_{}", kind.name()), "this kind of fault"));
        let rare = rare().map(|(name, description)| (name.to_string(), description));
        rare.chain(faults).filter(|(name, _)| self.coverage.get(name).copied().unwrap_or(0) == 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::Violation;

    fn verdict(seed: u64, coverage: &[(&str, u64)], broke: bool) -> Verdict {
        Verdict {
            seed,
            violation: broke.then(|| Violation { checker: "sets", at_us: 1, message: String::new() }),
            trace_hash: 0,
            coverage: coverage.iter().map(|(name, count)| (name.to_string(), *count)).collect(),
            events: 10,
            simulated_us: 1_000,
            level_after_us: seed,
            lines: Vec::new(),
        }
    }

    #[test]
    fn verdicts_add_up() {
        let mut summary = Summary::default();
        summary.add(verdict(1, &[("fault_kill", 2), ("hedges_total", 1)], false));
        summary.add(verdict(2, &[("fault_kill", 1)], true));
        assert_eq!((summary.seeds, summary.events, summary.level_after_max_us), (2, 20, 2));
        assert_eq!(summary.faults["kill"], FaultCount { times: 3, seeds: 2, failed: 1 });
        assert_eq!(summary.failed["sets"], [2]);
        assert_eq!(summary.failed_count(), 1);
    }

    #[test]
    fn missing_coverage_is_reported_only_for_large_runs() {
        let mut summary = Summary::default();
        for seed in 0..SEEDS_THAT_MEET_ALL {
            assert!(summary.unmet().is_empty(), "too few seeds to report coverage");
            summary.add(verdict(seed, &[("hedges_total", 1)], false));
        }
        let unmet: Vec<String> = summary.unmet().into_iter().map(|(name, _)| name).collect();
        assert!(unmet.contains(&"fault_wipe".to_string()) && unmet.contains(&"full_syncs_total".to_string()));
        assert!(!unmet.contains(&"hedges_total".to_string()));
    }
}
