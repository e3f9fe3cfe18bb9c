//! Shrinks a failing simulator plan: fewer faults, a more reliable network, fewer clients, nodes and keys, and a
//! shorter run.
//!
//! A smaller plan produces a different execution, so each candidate is run and kept only if the same checker fails.
//! Faults are removed by delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
//! 2002); the other settings are reduced one at a time.

use super::plan::{NetworkConditions, Plan};
use super::{Scenario, SimOptions, Verdict};

/// The smallest failing plan found so far, with its verdict.
pub struct Shrunk {
    pub plan: Plan,
    pub verdict: Verdict,
    /// Number of plans run during the search.
    pub tried: u64,
}

/// Searches for a smaller plan that fails in the same checker, using at most `tries_max` runs. Returns `None` if the
/// given plan does not fail. The operator does the same in every candidate.
pub(crate) fn shrink(
    seed: u64,
    Scenario { plan, layouts, has_restore, has_damage, checks }: Scenario,
    options: &SimOptions,
    tries_max: u64,
    mut progress: impl FnMut(&Shrunk),
) -> Option<Shrunk> {
    let run =
        |plan: &Plan| Scenario { plan: plan.clone(), layouts, has_restore, has_damage, checks }.run(seed, options);
    let verdict = run(&plan);
    let checker = verdict.violation.as_ref()?.checker;
    let mut best = Shrunk { plan, verdict, tried: 1 };
    let mut attempt = |best: &mut Shrunk, plan: Plan| {
        if best.tried >= tries_max {
            return false;
        }
        best.tried += 1;
        let verdict = run(&plan);
        let fails = verdict.violation.as_ref().is_some_and(|violation| violation.checker == checker);
        if fails {
            (best.plan, best.verdict) = (plan, verdict);
            progress(best);
        }
        fails
    };
    loop {
        let before = best.tried;
        let mut smaller = cut_short(&mut best, &mut attempt);
        smaller |= drop_faults(&mut best, &mut attempt);
        smaller |= simplify(&mut best, &mut attempt);
        if !smaller || best.tried == before || best.tried >= tries_max {
            return Some(best);
        }
    }
}

/// Tries ending the fault phase at 1/4, 1/2 and 3/4 of the time until the failure. Returns true if one still fails.
fn cut_short(best: &mut Shrunk, attempt: &mut impl FnMut(&mut Shrunk, Plan) -> bool) -> bool {
    let failed_us = best.verdict.violation.as_ref().map_or(0, |violation| violation.at_us);
    [1, 2, 3].into_iter().any(|share| {
        let hurt_us = failed_us.min(best.plan.hurt_us) * share / 4;
        let mut plan = best.plan.clone();
        plan.hurt_us = hurt_us.max(100_000);
        plan.faults.retain(|fault| fault.at_us < plan.hurt_us);
        plan.hurt_us < best.plan.hurt_us && attempt(best, plan)
    })
}

fn drop_faults(best: &mut Shrunk, attempt: &mut impl FnMut(&mut Shrunk, Plan) -> bool) -> bool {
    let mut any = false;
    let mut size = best.plan.faults.len().div_ceil(2).max(1);
    while !best.plan.faults.is_empty() {
        let mut from = 0;
        let mut found = false;
        while from < best.plan.faults.len() {
            let mut plan = best.plan.clone();
            plan.faults.drain(from..(from + size).min(plan.faults.len()));
            if attempt(best, plan) {
                (any, found) = (true, true);
            } else {
                from += size;
            }
        }
        if !found && size == 1 {
            break;
        }
        size = (size / 2).max(1);
    }
    any
}

fn simplify(best: &mut Shrunk, attempt: &mut impl FnMut(&mut Shrunk, Plan) -> bool) -> bool {
    let steps: [fn(&mut Plan); 11] = [
        |plan| plan.weather = NetworkConditions { loss_ppm: 0, ..plan.weather },
        |plan| plan.weather = NetworkConditions { full_ppm: 0, ..plan.weather },
        |plan| plan.weather = NetworkConditions { double_ppm: 0, ..plan.weather },
        |plan| plan.weather = NetworkConditions { tail_ppm: 0, ..plan.weather },
        |plan| plan.crash_at_turn_ppm = 0,
        |plan| plan.skew_ms = 0,
        |plan| plan.keys = 1,
        |plan| plan.kinds = &plan.kinds[..plan.kinds.len().div_ceil(2)],
        |plan| plan.partitions = 1,
        |plan| plan.clients -= usize::from(plan.clients > 1),
        |plan| {
            let least = usize::from(plan.replicas).max(3);
            plan.nodes = (plan.nodes - 1).max(least);
            let nodes = plan.nodes;
            plan.faults.retain(|fault| fault.node < nodes && fault.other < nodes);
        },
    ];
    let mut any = false;
    for step in steps {
        loop {
            let mut plan = best.plan.clone();
            step(&mut plan);
            if plan == best.plan || !attempt(best, plan) {
                break;
            }
            any = true;
        }
    }
    any
}
