//! Runs enough new seeds to cover the rare paths of every aim, and checks that the simulator detects every injected bug.
//! `make test-sim` runs this suite.

mod injected_bugs;
mod new_seeds;

use new_seeds::{run_new_seeds, run_new_swarm_seeds};
use tidewater::internal::sim::plan::Aim;

/// Number of new seeds for the general scenario family.
const USUAL: u64 = 300;
/// Number of new seeds for each focused scenario family.
const AIMED: u64 = 60;
/// A plan of the family `tail` has only one fault, which is a kill in one plan of twelve. Each first version of the
/// family `moves` is about as rare.
const RARE: u64 = 240;
/// Number of new seeds of the swarm plan. `make sim-soak` runs many more.
const SWARM: u64 = 150;

/// Returns the command that runs `tidewater sim` with `arguments` in the build that this suite has used.
fn replay_command(arguments: &str) -> String {
    format!("make sim ARGS='{arguments}'")
}

#[test]
fn new_swarm_seeds_pass() {
    run_new_swarm_seeds(SWARM);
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
        let summary = run_new_seeds(aim, if matches!(aim, Aim::Tail | Aim::Moves) { RARE } else { AIMED });
        // A checker would also pass if every request were refused.
        let paths: &[&str] = match aim {
            Aim::Serial => &["sim_serial_answers", "sim_leaders_ambushed", "units_total", "duplicates_total"],
            Aim::SerialMoves => &["sim_serial_answers", "sim_phase_switch"],
            Aim::Turns => &["sim_unit_visits", "sim_watches_checked", "sim_scripts_in_lanes", "sim_rounds_ordered"],
            Aim::Staleness => &["sim_aged_answers"],
            Aim::Sessions => &["sim_session_answers", "sim_sessions_refused"],
            Aim::Fallbacks => &["level_fallbacks_total"],
            Aim::Tail => &[
                "sim_timed_plain",
                "sim_timed_firstowner",
                "sim_timed_pop",
                "sim_timed_unit",
                "sim_timed_serial",
                "sim_timed_fallback",
                "sim_timed_native",
                "sim_ports_closed",
                "sim_orders_changed",
                "takeovers_total",
                "relayed_forwards_total",
                "forward_retries_total",
                "serial_resends_total",
            ],
            Aim::Lists => &["sim_other_answers", "duplicates_total"],
            Aim::Streams => &["sim_groups_drained", "sim_serial_answers", "sim_redis_answers", "exempt_late_entry"],
            Aim::StreamMoves => &["sim_groups_drained", "sim_phase_switch"],
            Aim::Moves => &["sim_majority_foundings", "sim_settings_in_changes"],
            Aim::AbsentMembers => &["sim_changes_beside_absent_members", "sim_absent_members_returned"],
            Aim::Absences => &["sim_fences_recorded"],
            Aim::WholeUnits => &["sim_units_decided", "sim_units_unknown", "sim_units_read_in_outage"],
            Aim::LoneClients => &["sim_replies_after_return"],
            Aim::Heals => &["sim_keys_read_before_heal", "forward_retries_total"],
            Aim::Bandwidth => &["sim_large_values", "sim_segments_of_large_messages", "sim_rounds_ordered"],
            Aim::Feed => &["sim_redis_answers"],
            Aim::ListMoves => &["sim_other_answers", "sim_phase_switch"],
            Aim::SessionMoves => &["sim_session_answers", "sim_aged_answers", "sim_phase_switch"],
            _ => &[],
        };
        for path in paths {
            assert!(summary.coverage.get(*path).is_some_and(|count| *count > 0), "{aim:?} never covered {path}");
        }
    }
}
