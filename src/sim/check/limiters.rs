//! Checks that a rate limiter's key always expires.
//!
//! Clients increment a key, and a client that receives the reply 1 sets its TTL. After the last window has passed, the
//! key must be gone. A key is exempt if one of its requests failed, was retried or had a degraded quorum: the client
//! that should have set the TTL may then have missed its reply, or the TTL may have missed the write.
//!
//! In a run without faults, only one client may receive the reply 1 in each window after the first.

use std::collections::BTreeMap;

use super::super::history::{Call, End};
use super::super::world::World;
use super::attempts::{has_one_effect, is_old};
use super::{Objects, has_lost_copy};
use crate::data::op::{Key, Op, Reply};
use crate::sim::exemption::Exemption;
use crate::sim::level_load::has_clock_leap;

/// The time allowed for a key's first TTL to reach every owner.
const SPREAD_US: u64 = 100_000;
/// Clocks that differ by more than this disagree about whole windows.
const SKEW_MS_MAX: u64 = 10;

pub(crate) fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let is_clean = |call: &Call| {
        let receipt = call.receipt.as_ref().filter(|receipt| !receipt.is_degraded());
        call.end == End::Acked && call.tries == 1 && receipt.is_some()
    };
    let mut by_key: BTreeMap<&Key, Vec<&Call>> = BTreeMap::new();
    for (_, call) in world.history.mutations(b'l') {
        by_key.entry(&call.request.key).or_default().push(call);
    }
    for (key, calls) in by_key {
        if world.is_healthy() && world.plan.skew_ms <= SKEW_MS_MAX && calls.iter().all(|call| is_clean(call)) {
            one_start_per_window(&calls)?;
        }
        let is_exempt = |call: &&Call| {
            world.exempts(Exemption::LimiterWithoutTtl, call, !is_clean(call))
                || world.exempts(
                    Exemption::WrongClock,
                    call,
                    world.clock_error_ms(0) > SKEW_MS_MAX || has_clock_leap(&world.plan),
                )
                || has_lost_copy(world, call, u64::MAX)
                || call.receipt.as_ref().is_some_and(|receipt| receipt.duplicate) && is_old(world, call)
                || world.ghost.minted(call.op_id()).next().is_some() && !has_one_effect(world, call)
        };
        if let Some(object) = objects.get(key).filter(|object| object.is_visible(u64::MAX))
            && !calls.iter().any(is_exempt)
        {
            return Err(format!("{key:?} has no TTL and never expires; rows {object:?}"));
        }
    }
    Ok(())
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
