//! Arguments of `tidewater sim`.

use std::time::Duration;

use clap::Args;

use super::{Output, duration};
use crate::node::injected_bugs::InjectedBug;
use crate::sim::plan::Aim;

/// `tidewater sim`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater sim                            the seeds 0 to 99, on all cores
  tidewater sim --seeds 0..10000 --jobs 2
  tidewater sim --swarm --seeds 0..10000   every feature with every other
  tidewater sim --seed 4711                one seed: its verdict, and the hash of its trace
  tidewater sim --seed 4711 --trace        the same, with one line per event
  tidewater sim --seed 4711 --shrink       search for a smaller scenario that fails in the same way

A seed determines the cluster, its clients and every fault, and produces the same trace on every
machine. Exit code 1: an invariant was violated, or a range of at least 1,000 seeds never covered
some fault, rare code path or, with --swarm, pair of features.")]
pub struct SimArgs {
    /// Run only this seed
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seeds", "jobs"])]
    pub seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive)
    #[arg(long, value_name = "A..B", default_value = "0..100", value_parser = seeds)]
    pub seeds: std::ops::Range<u64>,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub jobs: Option<u16>,
    /// Stop at the first seed that violates an invariant
    #[arg(long, conflicts_with = "seed")]
    pub first: bool,
    /// Print a line for each event
    #[arg(long, requires = "seed")]
    pub trace: bool,
    /// Search for a smaller scenario that fails in the same way
    #[arg(long, requires = "seed")]
    pub shrink: bool,
    /// Maximum number of scenarios that --shrink tries
    #[arg(long, value_name = "COUNT", default_value_t = 500, requires = "shrink")]
    pub tries: u64,
    /// Scenario family: usual (a mix of all faults), or a focus on one of full_syncs, hints, removals, old_disks,
    /// lost_sources, retries, absences, stalls, resets, deadlines, limiters, partitions, lost_copies,
    /// sorted_sets, sorted_set_moves, units, unit_moves, backups, outages, refills, moves, lost_records, serial,
    /// serial_moves, staleness, sessions, session_moves, turns, lists, list_moves, fallbacks, tail, streams,
    /// stream_moves, feed, whole_units, lone_clients, heals, bandwidth or absent_members
    #[arg(long, value_name = "FAMILY", default_value = "usual", value_parser = aim)]
    pub aim: Aim,
    /// Inject a known bug into the nodes to check that the simulator detects it; an unknown name lists all bugs
    #[arg(long, value_name = "BUG", value_parser = planted)]
    pub plant: Option<InjectedBug>,
    /// How long faults are injected before they are healed, in simulated time, up to 10m
    #[arg(long, value_name = "TIME", default_value = "8s", value_parser = hurt)]
    pub hurt: Duration,
    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    /// Let each seed switch every workload, fault, layout changes and backups on or off independently
    #[arg(long, conflicts_with = "aim")]
    pub swarm: bool,
    /// Run Redis clients against the real frontend, and check only their replies
    #[arg(long, conflicts_with_all = ["aim", "swarm"])]
    pub redis: bool,
    /// Run the plans of --swarm on this many nodes, from 10 to 100 [default: 3 to 9, by seed]
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["aim", "redis"])]
    #[arg(value_parser = clap::value_parser!(u16).range(10..=100))]
    pub nodes: Option<u16>,
}

impl SimArgs {
    /// The default of `--hurt`, the duration of fault injection.
    pub const HURT: Duration = Duration::from_secs(8);
}

fn planted(name: &str) -> Result<InjectedBug, String> {
    let names: Vec<&str> = InjectedBug::ALL.into_iter().map(InjectedBug::name).collect();
    let found = InjectedBug::ALL.into_iter().find(|planted| planted.name() == name);
    found.ok_or_else(|| format!("unknown bug; use one of: {}", names.join(", ")))
}

fn aim(name: &str) -> Result<Aim, String> {
    let names: Vec<&str> = Aim::ALL.into_iter().map(Aim::name).collect();
    let found = Aim::ALL.into_iter().find(|aim| aim.name() == name);
    found.ok_or_else(|| format!("unknown scenario family; use one of: {}", names.join(", ")))
}

/// Parses a range such as `0..10000` that contains between one and ten million seeds.
fn seeds(text: &str) -> Result<std::ops::Range<u64>, String> {
    let wrong = || format!("'{text}' is not a range of seeds: use A..B with A below B, as 0..10000");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let (from, to): (u64, u64) = (from.parse().map_err(|_| wrong())?, to.parse().map_err(|_| wrong())?);
    match to.checked_sub(from) {
        None | Some(0) => Err(wrong()),
        Some(count) if count > 10_000_000 => {
            Err(format!("'{text}' contains {count} seeds: use at most 10000000 at a time"))
        }
        Some(_) => Ok(from..to),
    }
}

/// Parses the duration of fault injection, which must be between 100 ms and 10 minutes.
fn hurt(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if (Duration::from_millis(100)..=Duration::from_secs(600)).contains(&time) {
        Ok(time)
    } else {
        Err(format!("'{text}' is not between 100ms and 10m"))
    }
}
