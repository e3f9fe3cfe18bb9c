//! Checks transactions and scripts (*units*). A unit locks its key at one node, and then runs its commands.
//!
//! Under any faults, that node coordinates all commands of the unit, and no other command on the key in between. In a
//! healthy cluster every unit completes, a counter that scripts read and write is exact, and a rate limiter's key never
//! loses its expiry.
//!
//! Not checked: isolation from commands that other nodes coordinate, which is not promised. The checkers of the data
//! types verify each command's effect.

use std::collections::BTreeMap;

use super::super::history::{Call, End};
use super::super::plan::NetworkConditions;
use super::super::world::World;
use super::super::world::units::{COUNTER, LIMITER, Unit, count_read};
use super::objects;
use crate::data::id::NodeId;
use crate::data::op::Key;

pub(crate) fn check(world: &World) -> Result<(), String> {
    world.units.all.iter().try_for_each(|unit| is_isolated(world, unit))?;
    if world.units.all.is_empty() || !world.is_healthy() {
        return Ok(());
    }
    let (objects, calls) = (objects(world), &world.history.calls);
    let mut counts: BTreeMap<&Key, Vec<u64>> = BTreeMap::new();
    for unit in world.units.all.iter().filter(|unit| [COUNTER, LIMITER].contains(&unit.key.bytes[0])) {
        let mut steps = [&unit.begin].into_iter().chain(&unit.commands).map(|step| &calls[*step]);
        if let Some(failed) = steps.find(|step| step.end != End::Acked) {
            return Err(format!("a unit failed in a healthy cluster: {failed:?}"));
        }
        if let (COUNTER, Some(read)) = (unit.key.bytes[0], unit.commands.first()) {
            counts.entry(&unit.key).or_default().push(count_read(&calls[*read]));
        }
    }
    for (key, mut reads) in counts {
        reads.sort_unstable();
        let stored = objects.get(key).and_then(|object| object.text(None, world.true_ms()));
        if !reads.iter().copied().eq(0..reads.len() as u64) || stored != Some(reads.len().to_string().into()) {
            return Err(format!("{key:?} is {stored:?} after scripts that read {reads:?}"));
        }
    }
    // On a slower network a unit may last longer than the margin that protects it from an expiry.
    let is_fast = world.plan.weather == NetworkConditions::FAIR;
    match objects.iter().find(|(key, object)| is_fast && key.bytes[0] == LIMITER && object.is_visible(u64::MAX)) {
        Some((key, object)) => Err(format!("{key:?} expired inside a unit and now has no expiry; rows {object:?}")),
        None => Ok(()),
    }
}

fn coordinator(call: &Call) -> Option<NodeId> {
    call.receipt.as_ref()?.coordinator
}

/// Checks that the node that granted `unit` (a transaction or script) its key lock coordinated all its successful
/// commands, and no other command on that key between the grant and the last of those commands.
fn is_isolated(world: &World, unit: &Unit) -> Result<(), String> {
    let calls = &world.history.calls;
    let begin = &calls[unit.begin];
    let succeeded = || unit.commands.iter().copied().filter(|command| calls[*command].end == End::Acked);
    if let Some(command) = succeeded().find(|command| coordinator(&calls[*command]) != coordinator(begin)) {
        return Err(format!("{:?} ran away from the node that granted {begin:?}", calls[command]));
    }
    let Some(last) = succeeded().next_back() else { return Ok(()) };
    let mut others =
        (unit.begin..last).filter(|other| world.units.is_command(*other) && !unit.commands.contains(other));
    let intrudes = |other: &Call| {
        other.request.key == unit.key
            && coordinator(other) == coordinator(begin)
            && other.begun_us > begin.ended_us
            && other.ended_us < calls[last].begun_us
    };
    match others.find(|other| intrudes(&calls[*other])) {
        Some(other) => Err(format!("{:?} ran between {begin:?} and {:?}", calls[other], calls[last])),
        None => Ok(()),
    }
}
