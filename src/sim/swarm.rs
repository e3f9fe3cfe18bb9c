//! The swarm plan: each seed switches every workload, kind of fault, layout changes and backups on or off independently.
//!
//! A feature that is off in most runs cannot hide the faults of another, and over a batch every pair of features meets
//! (Groce and others, "Swarm Testing", 2012). The aims supply the cluster, its settings and the shapes of the faults.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{Aim, Fault, Kind, NetworkConditions, Plan};
use super::random::Random;
use super::redis::{FEED, FLUSHES, is_redis};
use super::{Checks, Layouts, Scenario};

/// Each workload, with the letters of its keys (`load`, `typed_load`, `level_load`, `redis`).
const WORKLOADS: [(&str, &[u8]); 17] = [
    ("counters", b"cdt"),
    ("strings", b"r"),
    ("sets", b"s"),
    ("hashes", b"hiua"),
    ("siblings", b"m"),
    ("flags", b"f"),
    ("changing_types", b"xxk"),
    ("expiries", b"ev"),
    ("limiters", b"l"),
    ("sorted_sets", b"zwpgyb"),
    ("redis", b"jjjD"),
    ("transactions", b"qqnM"),
    ("serial", b"SLNCPWU"),
    ("sessions", b"VG"),
    ("max_age", b"AB"),
    ("lists", b"QQRX"),
    ("fallbacks", b"F"),
];

/// The workloads that fewer seeds have.
const RARE_WORKLOADS: [(&str, &[u8]); 2] = [("streams", b"EEIHYJ"), ("feed", &[FEED])];

/// The aims whose plans take any workload and any further fault. The checkers of the others rely on their exact plans.
const BASES: [Aim; 8] =
    [Aim::Usual, Aim::Usual, Aim::FullSyncs, Aim::Hints, Aim::Removals, Aim::Retries, Aim::Stalls, Aim::Absences];

/// The shares of the seeds, in parts per million, that run one aim as it is, and that have each feature.
const AIMED_PPM: u32 = 250_000;
const WORKLOAD_PPM: u32 = 250_000;
const RARE_WORKLOAD_PPM: u32 = 200_000;
const FAULT_PPM: u32 = 300_000;
const SHORT_PAUSES_PPM: u32 = 300_000;
const MOVES_PPM: u32 = 250_000;
/// The share of the runs with layout changes in which members are away most of the time.
const ABSENCES_PPM: u32 = 300_000;
const DAMAGE_PPM: u32 = 150_000;
const BACKUP_PPM: u32 = 120_000;
/// The share of the seeds with Redis clients in which a further one flushes databases.
const FLUSHES_PPM: u32 = 400_000;

/// Draws the scenario of a seed.
pub(crate) fn draw(seed: u64, hurt_us: u64) -> Scenario {
    let random = Random::new(seed);
    let draw = &mut random.fork("swarm");
    if draw.chance(AIMED_PPM) {
        let aim = *draw.pick(&Aim::ALL);
        return Scenario::of_aim(seed, Plan::draw(&random, hurt_us, aim), aim);
    }
    combine(&random, draw, hurt_us)
}

/// Draws the swarm scenario of a seed for a cluster of `nodes`. Each node has about as many faults as in a small cluster.
pub(crate) fn draw_for_nodes(seed: u64, hurt_us: u64, nodes: usize) -> Scenario {
    let random = Random::new(seed);
    let draw = &mut random.fork("swarm");
    let mut scenario = combine(&random, draw, hurt_us);
    let plan = &mut scenario.plan;
    for fault in std::mem::take(&mut plan.faults) {
        let hits_all = matches!(fault.kind, Kind::Blackout | Kind::Split | Kind::Weather);
        for _ in 0..if hits_all { 1 } else { nodes.div_ceil(plan.nodes) } {
            let [node, other] = [0; 2].map(|_: usize| draw.below(nodes as u64) as usize);
            plan.faults.push(Fault { node, other, draw: draw.draw(), ..fault.clone() });
        }
    }
    plan.nodes = nodes;
    scenario
}

fn combine(random: &Random, draw: &mut Random, hurt_us: u64) -> Scenario {
    let mut kinds = draw.pick(&WORKLOADS).1.to_vec();
    kinds.extend(WORKLOADS.iter().filter(|_| draw.chance(WORKLOAD_PPM)).flat_map(|(_, letters)| *letters));
    let rare = &mut random.fork("workloads");
    kinds.extend(RARE_WORKLOADS.iter().filter(|_| rare.chance(RARE_WORKLOAD_PPM)).flat_map(|(_, letters)| *letters));
    // Redis clients send serial commands, so the run must stay within their limits.
    kinds.extend(kinds.iter().any(is_redis).then_some(b'W'));
    kinds.extend((kinds.iter().any(is_redis) && random.fork("flushes").chance(FLUSHES_PPM)).then_some(FLUSHES));
    let (has_moves, has_restore) = (draw.chance(MOVES_PPM), draw.chance(BACKUP_PPM));
    let mut plan = Plan::draw_base(random, hurt_us, *draw.pick(&BASES));
    if kinds.iter().any(u8::is_ascii_uppercase) {
        plan = plan.with_dense_faults(draw);
    }
    if has_moves {
        plan = plan.of_moves(draw);
    }
    plan.nodes = plan.nodes.max(if has_restore { 4 } else { 0 });
    // A `Plan` borrows its letters forever, which costs a few bytes per seed.
    plan.kinds = kinds.leak();
    switch_faults(&mut plan, draw);
    add_short_pauses(&mut plan, &mut random.fork("pauses"));
    let plan = plan.with_unheard_nodes(draw);
    let (plan, layouts) = match has_moves {
        true if random.fork("absences").chance(ABSENCES_PPM) => {
            (plan.with_time_for_absences(), Layouts::BesideAbsences)
        }
        true => (plan, Layouts::Changing),
        false => (plan, Layouts::Fixed),
    };
    let has_damage = random.fork("has damage").chance(DAMAGE_PPM);
    Scenario { plan, layouts, has_restore, has_damage, checks: Checks::All }
}

/// Draws a scenario of Redis clients under dense faults, in which only their replies are checked.
pub(crate) fn draw_for_redis(seed: u64, hurt_us: u64) -> Scenario {
    let random = Random::new(seed);
    let draw = &mut random.fork("swarm");
    let plan = Plan { kinds: b"jW", clients: 1, ..Plan::draw(&random, hurt_us, Aim::Usual) }.with_dense_faults(draw);
    // A low limit makes the commands on short collections run in pages.
    let plan = if random.fork("paged").chance(150_000) { Plan { entries_max: 2, ..plan } } else { plan };
    let (plan, layouts) = match draw.below(6) {
        0 => (plan.of_moves(draw), Layouts::Changing),
        // Only a cluster without other faults may lose the disk of its lone founder.
        1 => {
            let plan = Plan { faults: Vec::new(), weather: NetworkConditions::FAIR, crash_at_turn_ppm: 0, ..plan };
            (plan.of_moves(draw), Layouts::ChangingOnce)
        }
        2 | 3 => (plan.with_lagging_replicas(draw), Layouts::Fixed),
        _ => (plan, Layouts::Fixed),
    };
    Scenario { plan, layouts, has_restore: false, has_damage: false, checks: Checks::Replies }
}

/// Removes the kinds of fault that are off, and adds one fault of each kind that is on.
fn switch_faults(plan: &mut Plan, draw: &mut Random) {
    let on: Vec<Kind> = Kind::ALL.into_iter().filter(|_| draw.chance(FAULT_PPM)).collect();
    plan.faults.retain(|fault| on.contains(&fault.kind));
    for kind in on {
        let [node, other] = [0; 2].map(|_: usize| draw.below(plan.nodes as u64) as usize);
        let (at_us, for_us) = (draw.below(plan.hurt_us), draw.between(50_000, 2_000_000));
        plan.faults.push(Fault { at_us, kind, node, other, for_us, draw: draw.draw() });
    }
    plan.faults.sort_by_key(|fault| fault.at_us);
}

/// In some runs, adds pauses around the lengths of a lease and of the silence before a takeover.
fn add_short_pauses(plan: &mut Plan, draw: &mut Random) {
    if !draw.chance(SHORT_PAUSES_PPM) {
        return;
    }
    for _ in 0..draw.between(3, 12) {
        let (node, at_us) = (draw.below(plan.nodes as u64) as usize, draw.below(plan.hurt_us));
        let for_us = draw.between(50_000, 600_000);
        plan.faults.push(Fault { at_us, kind: Kind::Pause, node, other: node, for_us, draw: 0 });
    }
    plan.faults.sort_by_key(|fault| fault.at_us);
}

/// Returns the coverage counters that show which workloads a plan has.
pub(super) fn workloads_of(plan: &Plan) -> impl Iterator<Item = String> {
    let is_on = |letters: &[u8]| plan.kinds.contains(&letters[0]);
    WORKLOADS
        .iter()
        .chain(&RARE_WORKLOADS)
        .filter(move |(_, letters)| is_on(letters))
        .map(|(name, _)| format!("workload_{name}"))
}

/// The pairs of features that have occurred in the same run.
#[derive(Default)]
pub(crate) struct Meetings(BTreeSet<(usize, usize)>);

impl Meetings {
    /// Returns the coverage counter of each feature.
    fn features() -> Vec<String> {
        let workloads = WORKLOADS.iter().chain(&RARE_WORKLOADS).map(|(name, _)| format!("workload_{name}"));
        let faults = Kind::ALL.iter().map(|kind| format!("fault_{}", kind.name()));
        workloads.chain(faults).chain(["sim_phase_switch", "sim_backups_made"].map(String::from)).collect()
    }

    pub fn add(&mut self, coverage: &BTreeMap<String, u64>) {
        let features = Self::features();
        let on: Vec<usize> = (0..features.len()).filter(|at| coverage.get(&features[*at]) > Some(&0)).collect();
        self.0.extend(on.iter().flat_map(|one| on.iter().map(move |other| (*one, *other))));
    }

    pub fn never_met(&self) -> Vec<(String, String)> {
        let features = Self::features();
        let pairs = (0..features.len()).flat_map(|other| (0..other).map(move |one| (one, other)));
        pairs.filter(|pair| !self.0.contains(pair)).map(|(a, b)| (features[a].clone(), features[b].clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_has_faults_on_its_later_nodes_too() {
        let plans: Vec<Plan> = (0..5).map(|seed| draw_for_nodes(seed, 8_000_000, 100).plan).collect();
        assert!(plans.iter().all(|plan| plan.nodes == 100));
        let hit: BTreeSet<usize> = plans.iter().flat_map(|plan| &plan.faults).map(|fault| fault.node).collect();
        assert!(hit.len() > 50 && hit.last() < Some(&100), "{hit:?}");
    }

    #[test]
    fn only_the_pairs_of_one_run_have_met() {
        let mut meetings = Meetings::default();
        let all = meetings.never_met().len();
        for names in [["workload_sets", "fault_kill"], ["workload_lists", "fault_kill"]] {
            meetings.add(&names.map(|name| (name.to_string(), 1)).into());
        }
        assert_eq!(meetings.never_met().len(), all - 2);
        assert!(meetings.never_met().contains(&("workload_sets".into(), "workload_lists".into())));
    }
}
