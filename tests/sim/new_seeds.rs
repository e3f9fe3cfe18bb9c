//! Runs the simulator on seeds that no earlier version of the code has tested.

use std::sync::atomic::{AtomicUsize, Ordering};

use tidewater::internal::sim::plan::Aim;
use tidewater::internal::sim::summary::Summary;
use tidewater::internal::sim::{self, SimOptions, Verdict};

/// Returns the first new seed. It is derived from the hash of the committed `src` folder, so each change of the code
/// tests different seeds reproducibly.
fn first() -> u64 {
    let head = std::process::Command::new("git").args(["rev-parse", "HEAD:src"]).output();
    let head = head.map(|out| String::from_utf8_lossy(&out.stdout).chars().take(8).collect::<String>());
    head.ok().and_then(|head| u64::from_str_radix(&head, 16).ok()).unwrap_or(0) * 1000
}

/// Calls `run` for each input, on as many threads as there are cores. The results are in no particular order.
pub fn on_all_cores<T: Sync, R: Send>(inputs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| inputs.get(next.fetch_add(1, Ordering::Relaxed))).map(&run).collect::<Vec<_>>();
    let cores = std::thread::available_parallelism().map_or(1, |count| count.get());
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no run panics")).collect()
    })
}

/// Runs `count` new seeds, asserts that all pass and returns their summary. `flag` selects the same plans on the command line.
pub fn check_new_seeds(flag: &str, count: u64, run: impl Fn(u64) -> Verdict + Sync) -> Summary {
    let first = first();
    let mut summary = Summary::default();
    for verdict in on_all_cores(&Vec::from_iter(first..first + count), |seed| run(*seed)) {
        summary.add(verdict);
    }
    let describe = |verdict: &Verdict| {
        let violation = verdict.violation.as_ref().expect("it failed");
        let (seed, checker, message) = (verdict.seed, violation.checker, &violation.message);
        let replay = super::replay_command(&format!("{flag} --seed {seed} --trace"));
        format!("seed {seed} broke '{checker}' at {} us: {message}\nreplay: {replay}", violation.at_us)
    };
    let failures: Vec<String> = summary.failures.values().map(describe).collect();
    assert!(failures.is_empty(), "{} of {} seeds failed\n{}", failures.len(), summary.seeds, failures.join("\n"));
    summary
}

pub fn run_new_seeds(aim: Aim, count: u64) -> Summary {
    let options = SimOptions { aim, ..SimOptions::default() };
    check_new_seeds(&format!("--aim {}", aim.name()), count, |seed| sim::run(seed, &options))
}

pub fn run_new_swarm_seeds(count: u64) {
    let summary = check_new_seeds("--swarm", count, |seed| sim::run_swarm(seed, &SimOptions::default()));
    let [checked, all] = ["sim_writes_checked", "sim_writes_acknowledged"].map(|name| summary.coverage[name]);
    assert!(checked * 10 >= all * 9, "the fate of only {checked} of {all} writes and removals was checked");
    for met in [
        "workload_redis",
        "workload_streams",
        "workload_feed",
        "sim_redis_answers",
        "sim_phase_switch",
        "sim_backups_made",
        "reads_abridged_total",
        "reads_abridged_repeated_total",
    ] {
        assert!(summary.coverage.get(met).is_some_and(|count| *count > 0), "{met} was never covered");
    }
}
