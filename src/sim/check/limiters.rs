//! Checks that a rate limiter's key always expires.
//!
//! Clients increment a key, and a client that receives the reply 1 sets its TTL. After the last window has passed, the
//! key must be gone. A key is exempt if a client has seen an error in the window that never ends: that client may have
//! missed the reply 1, or its `EXPIRE` may have failed. An `EXPIRE` also fails if it runs across a network partition from the increment.
//!
//! In a run without faults, only one client may receive the reply 1 in each window after the first.

use std::collections::BTreeMap;

use super::super::history::{Call, End};
use super::super::world::World;
use super::attempts::has_one_effect;
use super::{Objects, has_clock_leapt, has_lost_copy, is_lost};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply};
use crate::data::row::Generation;
use crate::sim::exemption::Exemption;
use crate::sim::ledger::{Change, is_marker};

/// The time allowed for a key's first TTL to reach every owner.
const SPREAD_US: u64 = 100_000;
/// Clocks that differ by more than this disagree about whole windows.
const SKEW_MS_MAX: u64 = 10;

pub(crate) fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let mut by_key: BTreeMap<&Key, Vec<&Call>> = BTreeMap::new();
    for (_, call) in world.history.mutations(b'l') {
        by_key.entry(&call.request.key).or_default().push(call);
    }
    for (key, calls) in by_key {
        if world.is_healthy() && world.plan.skew_ms <= SKEW_MS_MAX && calls.iter().all(|call| is_clean(call)) {
            one_start_per_window(&calls)?;
        }
        let Some(object) = objects.get(key).filter(|object| object.is_visible(u64::MAX)) else { continue };
        let (from_us, to_us) = endless_window(world, key, object, &calls);
        let is_exempt = |call: &&Call| {
            world.exempts(Exemption::LimiterWithoutTtl, call, call.end != End::Acked || call.tries > 1)
                || world.exempts(Exemption::LimiterWithoutTtl, call, misses_its_increment(world, call, &calls))
                || world.exempts(Exemption::WrongClock, call, world.clock_error_ms(0) > SKEW_MS_MAX)
                || world.exempts(Exemption::SurvivorWithoutTtl, call, overtakes_expiry(world, call, &calls))
                || has_clock_leapt(world, to_us)
                || is_lost(world, call)
                || has_lost_copy(world, call, to_us)
                || world.ghost.minted(call.op_id()).next().is_some() && !has_one_effect(world, call)
        };
        if !calls.iter().filter(|call| call.begun_us <= to_us && settled_us(world, call) >= from_us).any(is_exempt) {
            return Err(format!("{key:?} has no TTL and never expires; rows {object:?}"));
        }
    }
    Ok(())
}

fn is_clean(call: &Call) -> bool {
    call.end == End::Acked && call.tries == 1 && call.receipt.as_ref().is_some_and(|receipt| !receipt.is_degraded())
}

/// Returns true if `call` is an `EXPIRE` that shares no node with its client's increment. Only sloppy quorums on two sides of a
/// network partition can miss each other in that way. The `EXPIRE` then finds no key, or the window that its own side has started.
fn misses_its_increment(world: &World, call: &Call, calls: &[&Call]) -> bool {
    let of_client = calls.iter().filter(|start| start.client == call.client && start.ended_us <= call.begun_us);
    let starts = of_client.filter(|start| start.reply == Some(Reply::Integer(1)));
    let Some(start) = starts.max_by_key(|start| start.ended_us) else { return false };
    let generations = |call: &Call| {
        let changes = world.ghost.ledger.changes_of(call.op_id()).filter(|it| it.log.puts && !is_marker(&it.log));
        Vec::from_iter(changes.filter(|it| it.log.key == call.request.key).filter_map(|it| generation_of(world, it)))
    };
    let is_elsewhere = || generations(call).iter().all(|generation| !generations(start).contains(generation));
    matches!(call.op(), Op::SetDeadline { .. })
        && (call.reply == Some(Reply::Bool(false)) || is_elsewhere())
        && are_on_two_sides(call, start)
}

/// Returns true if the quorums of two calls share no node.
fn are_on_two_sides(one: &Call, other: &Call) -> bool {
    let Some((one, other)) = one.receipt.as_ref().zip(other.receipt.as_ref()) else { return false };
    (one.is_degraded() || other.is_degraded())
        && one.acks.iter().all(|ack| other.acks.iter().all(|it| it.node != ack.node))
}

/// Returns true if `call` has added to a generation after its expiry, by the coordinator's clock, while another node was still
/// replicating that expiry, or had stored it across a network partition. No owner that `call` reached need have known the TTL, and
/// the expiry must spare the addition.
fn overtakes_expiry(world: &World, call: &Call, calls: &[&Call]) -> bool {
    let ledger = &world.ghost.ledger;
    let is_ttl = |call: &Call| matches!(call.op(), Op::SetDeadline { .. });
    let Some(added) = ledger.changes_of(call.op_id()).rfind(|it| it.log.puts && !is_ttl(call)) else { return false };
    let unseen = calls.iter().filter(|ttl| is_ttl(ttl) && (ttl.ended_us >= added.at_us || are_on_two_sides(ttl, call)));
    unseen.flat_map(|ttl| ledger.changes_of(ttl.op_id())).any(|expiry| {
        expiry.node != added.node
            && generation_of(world, expiry) == generation_of(world, added)
            && ledger.stamp(expiry).hlc.wall_ms() < added.wall_ms
            && ledger.content(expiry).and_then(|it| it.expiry_ms).is_some_and(|at_ms| at_ms <= added.wall_ms)
    })
}

fn generation_of(world: &World, change: &Change) -> Option<Generation> {
    change.log.paths.first()?.generation().or_else(|| world.ghost.ledger.content(change)?.generation)
}

/// Returns the time by which a call has had its last effect.
fn settled_us(world: &World, call: &Call) -> u64 {
    let known_us = if call.ended_us == u64::MAX { call.begun_us } else { call.ended_us };
    known_us.max(world.ghost.last_minted_us(call.op_id())) + SPREAD_US
}

/// Returns the interval in which the key has missed its TTL. It begins with the generations that never expire, and ends once
/// an undisturbed request has found the key alive after the last TTL.
fn endless_window(world: &World, key: &Key, object: &Object, calls: &[&Call]) -> (u64, u64) {
    let ledger = &world.ghost.ledger;
    let stored = object.rows.iter().filter(|(path, row)| object.path_is_visible(path, row, u64::MAX));
    let mut generations =
        Vec::from_iter(stored.filter_map(|(path, _)| path.generation().filter(|_| path.component.counts())));
    for entry in object.visible_entries(u64::MAX) {
        let written = ledger.writes_to(key, &entry.path).rfind(|change| change.dot.1 == entry.dot);
        generations.extend(written.and_then(|change| ledger.content(change)?.generation));
    }
    let starts = Vec::from_iter(generations.into_iter().filter_map(|generation| {
        let mut changes = ledger.changes().iter().filter(|it| it.log.key == *key);
        changes.find(|it| generation_of(world, it) == Some(generation)).map(|it| it.at_us)
    }));
    let ttls = calls.iter().filter(|call| matches!(call.op(), Op::SetDeadline { .. }));
    let last_us = ttls.map(|ttl| settled_us(world, ttl)).chain(starts.iter().map(|at_us| at_us + SPREAD_US)).max();
    let witness = calls.iter().find(|call| Some(call.begun_us) > last_us && is_clean(call));
    (starts.into_iter().min().unwrap_or(0), witness.map_or(u64::MAX, |call| call.ended_us))
}

/// Checks that a TTL was set between any two increments that started a rate-limit window (got the reply 1).
fn one_start_per_window(calls: &[&Call]) -> Result<(), String> {
    let ttls = || calls.iter().filter(|call| matches!(call.op(), Op::SetDeadline { .. }));
    let Some(first_us) = ttls().map(|call| call.ended_us).min() else { return Ok(()) };
    let is_start = |call: &&&Call| call.reply == Some(Reply::Integer(1)) && call.begun_us > first_us + SPREAD_US;
    let starts: Vec<&&Call> = calls.iter().filter(is_start).collect();
    for pair in starts.windows(2) {
        let (from_us, to_us) = (pair[0].begun_us, pair[0].ended_us.max(pair[1].ended_us));
        if !ttls().any(|ttl| ttl.ended_us >= from_us && ttl.begun_us <= to_us) {
            return Err(format!("two clients started one window: {pair:?}"));
        }
    }
    Ok(())
}
