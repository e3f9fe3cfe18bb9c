//! Runs the simulator on a few new seeds of every plan. `full.rs` runs more of them, and the injected bugs.
//!
//! To run other seeds or trace one, see `tidewater sim --help`.

mod new_seeds;

use new_seeds::{check_new_seeds, run_new_seeds, run_new_swarm_seeds};
use tidewater::internal::sim::plan::Aim;
use tidewater::internal::sim::{self, Lines, SimOptions};

/// Number of new seeds for each scenario family.
const AIMED: u64 = 4;
/// Number of new seeds of the swarm plan.
const SWARM: u64 = 100;
/// Number of new seeds of the swarm plan in `make test`. They are too few for the assertions on coverage.
const QUICK: u64 = 40;

/// Returns the command that runs `tidewater sim` with `arguments` in the build that this suite has used.
fn replay_command(arguments: &str) -> String {
    format!("{} sim {arguments}", crate::common::PROGRAM)
}

#[test]
fn a_few_new_swarm_seeds_pass() {
    check_new_seeds("--swarm", QUICK, |seed| sim::run_swarm(seed + SWARM, &SimOptions::default()));
}

#[test]
fn new_swarm_seeds_pass() {
    run_new_swarm_seeds(SWARM);
}

#[test]
fn new_seeds_of_every_aim_pass() {
    for aim in Aim::ALL {
        run_new_seeds(aim, AIMED);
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
