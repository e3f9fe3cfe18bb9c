//! Runs the simulator on new seeds, and checks that it detects every injected bug.
//!
//! To run more seeds or trace one, see `tidewater sim --help`.

mod injected_bugs;

use std::sync::atomic::{AtomicUsize, Ordering};

use tidewater::sim::plan::Aim;
use tidewater::sim::summary::Summary;
use tidewater::sim::{self, Lines, SimOptions, Verdict};

/// Number of new seeds for the general scenario family.
const USUAL: u64 = 300;
/// Number of new seeds for each focused scenario family.
const AIMED: u64 = 60;
/// Number of new seeds of the swarm plan. `make sim-soak` runs many more.
const SWARM: u64 = 150;

/// Returns the first new seed. It is derived from the commit hash, so each commit tests different seeds reproducibly.
fn first() -> u64 {
    let head = std::process::Command::new("git").args(["rev-parse", "HEAD"]).output();
    let head = head.map(|out| String::from_utf8_lossy(&out.stdout).chars().take(8).collect::<String>());
    head.ok().and_then(|head| u64::from_str_radix(&head, 16).ok()).unwrap_or(0) * 1000
}

/// Calls `run` for each input, on as many threads as there are cores. The results are in no particular order.
fn on_all_cores<T: Sync, R: Send>(inputs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| inputs.get(next.fetch_add(1, Ordering::Relaxed))).map(&run).collect::<Vec<_>>();
    let cores = std::thread::available_parallelism().map_or(1, |count| count.get());
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no run panics")).collect()
    })
}

/// Runs `count` new seeds, asserts that all pass and returns their summary. `flag` selects the same plans on the command line.
fn check_new_seeds(flag: &str, count: u64, run: impl Fn(u64) -> Verdict + Sync) -> Summary {
    let first = first();
    let mut summary = Summary::default();
    for verdict in on_all_cores(&Vec::from_iter(first..first + count), |seed| run(*seed)) {
        summary.add(verdict);
    }
    let describe = |verdict: &Verdict| {
        let violation = verdict.violation.as_ref().expect("it failed");
        let (seed, checker, message) = (verdict.seed, violation.checker, &violation.message);
        let replay = format!("cargo run --no-default-features -- sim {flag} --seed {seed} --trace");
        format!("seed {seed} broke '{checker}' at {} us: {message}\nreplay: {replay}", violation.at_us)
    };
    let failures: Vec<String> = summary.failures.values().map(describe).collect();
    assert!(failures.is_empty(), "{} of {} seeds failed\n{}", failures.len(), summary.seeds, failures.join("\n"));
    summary
}

fn run_new_seeds(aim: Aim, count: u64) -> Summary {
    let options = SimOptions { aim, ..SimOptions::default() };
    check_new_seeds(&format!("--aim {}", aim.name()), count, |seed| sim::run(seed, &options))
}

#[test]
fn new_swarm_seeds_pass() {
    let summary = check_new_seeds("--swarm", SWARM, |seed| sim::run_swarm(seed, &SimOptions::default()));
    for met in ["workload_redis", "sim_redis_answers", "sim_phase_switch", "sim_backups_made"] {
        assert!(summary.coverage.get(met).is_some_and(|count| *count > 0), "{met} was never covered");
    }
}

#[test]
fn new_seeds_pass() {
    let summary = run_new_seeds(Aim::Usual, USUAL);
    // Make sure that the workload exercised the main paths.
    for met in ["calls_acked", "duplicates_total", "full_syncs_total", "hints_delivered_total", "read_repairs_total"] {
        assert!(summary.coverage.get(met).is_some_and(|count| *count > 0), "{met} was never covered");
    }
}

#[test]
fn new_seeds_of_every_aim_pass() {
    for aim in Aim::ALL.into_iter().filter(|aim| *aim != Aim::Usual) {
        let summary = run_new_seeds(aim, AIMED);
        // A checker would also pass if every request were refused.
        let paths: &[&str] = match aim {
            Aim::Serial => &["sim_serial_answers", "sim_leaders_ambushed", "units_total", "duplicates_total"],
            Aim::SerialMoves => &["sim_serial_answers", "sim_phase_switch"],
            Aim::Turns => &["sim_unit_visits", "sim_watches_checked"],
            Aim::Staleness => &["sim_aged_answers"],
            Aim::Sessions => &["sim_session_answers", "sim_sessions_refused"],
            Aim::Fallbacks => &["level_fallbacks_total"],
            Aim::Lists => &["sim_other_answers", "duplicates_total"],
            Aim::ListMoves => &["sim_other_answers", "sim_phase_switch"],
            Aim::SessionMoves => &["sim_session_answers", "sim_aged_answers", "sim_phase_switch"],
            _ => &[],
        };
        for path in paths {
            assert!(summary.coverage.get(*path).is_some_and(|count| *count > 0), "{aim:?} never covered {path}");
        }
    }
}

#[test]
fn a_seed_replays_exactly() {
    for (run, seed) in [sim::run, sim::run_redis].into_iter().flat_map(|run| (0..3).map(move |seed| (run, seed))) {
        let one = run(seed, &SimOptions::default());
        let two = run(seed, &SimOptions { lines: Lines::Tail, ..SimOptions::default() });
        assert_eq!(one.trace_hash, two.trace_hash, "seed {seed}");
    }
}
