//! Each check of the families in `plan::exact` detects a forged fault.

use std::collections::BTreeSet;

use crate::data::id::OpId;
use crate::data::op::{Key, Op, Request};
use crate::node::injected_bugs::InjectedBug;
use crate::sim::Checks;
use crate::sim::plan::{Aim, Fault, Kind, Plan};
use crate::sim::random::Random;
use crate::sim::trace::Trace;
use crate::sim::world::World;

fn start(plan: Plan) -> World {
    let mut world = World::start_all(0, plan, Trace::new(false, false), InjectedBug::None, false);
    world.checks = Checks::Replies;
    world.start_frontends(0);
    world
}

/// Returns the message of the violation, or an empty one.
fn finish(mut world: World) -> String {
    world.run_until(world.plan.hurt_us);
    world.heal();
    world.await_frontends();
    world.check_frontends();
    world.violation.take().map(|violation| violation.message).unwrap_or_default()
}

/// Deletes the first key of each probe, without its client's knowledge, this long after the end of the outage.
fn finding_after_deletions(aim: Aim, after_us: u64) -> String {
    let mut world = start(Plan::draw(&Random::new(0), 0, aim));
    let outage = world.plan.sole_outage().expect("the plan has one outage");
    world.run_until(outage.until_us + after_us);
    let written = world.frontend_writes().map(|write| write.request.key.clone());
    let keys: BTreeSet<Key> = written.filter(|key| key.bytes.ends_with(b"}a")).collect();
    for (number, key) in (0_u8..=u8::MAX).zip(keys) {
        let op_id = Some(OpId::new(world.true_ms(), [number; 10]));
        let request = Request { op_id, ..Request::new(key, Op::Delete) };
        world.submit((outage.node + 1) % world.plan.nodes, request, None, true);
    }
    finish(world)
}

#[test]
fn a_unit_that_loses_one_of_its_keys_is_detected() {
    let finding = finding_after_deletions(Aim::WholeUnits, 900_000);
    assert!(finding.contains("is not whole or absent"), "{finding}");
}

#[test]
fn a_reply_from_another_state_is_detected() {
    let finding = finding_after_deletions(Aim::LoneClients, 200_000);
    assert!(finding.contains("that Redis would not give"), "{finding}");
}

#[test]
fn a_key_that_changes_after_a_heal_is_detected() {
    let finding = finding_after_deletions(Aim::Heals, 900_000);
    assert!(finding.contains("the heal has changed keys"), "{finding}");
}

#[test]
fn a_takeover_beside_large_values_is_detected() {
    // A node falls silent as if its probes waited behind data. One of the three is the first owner of the values.
    let detects = |node| {
        let faults = vec![Fault { at_us: 1_100_000, kind: Kind::Pause, node, other: node, for_us: 1_300_000, draw: 0 }];
        let plan = Plan { faults, nodes: 3, ..Plan::draw(&Random::new(0), 0, Aim::Bandwidth) };
        finish(start(plan)).contains("takeovers")
    };
    assert!((0..3).any(detects));
}
