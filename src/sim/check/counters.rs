//! Checks that counters are exact under retries: an acknowledged increment counts once, one with an unknown outcome at
//! most once, and a refused one never.
//!
//! One known limit is tolerated. If the only disk that knew an increment's operation ID is lost after the running total
//! reached other nodes, a retry counts the increment again.
//!
//! Reads during the fault phase must stay within the same bounds, widened by the increments that the read's receipt
//! reports as possible duplicates. A read must include an increment only if the quorums of the two intersect.
//!
//! A deletion or a reset removes the increments that it has read, and must read those whose quorums it intersects.

use std::collections::BTreeMap;

use super::super::history::{Call, End};
use super::super::world::World;
use super::entries::{self, Entry, Evidence};
use super::registers::is_ordered;
use super::{Look, Objects, doubted, is_lost, meets, must_have_seen, times_counted};
use crate::data::decimal::Decimal;
use crate::data::op::{Key, Op, Reply};
use crate::sim::exemption::Exemption;

/// The largest absolute amount of one increment in the workload.
const LARGEST: i64 = 9;

#[derive(Default)]
struct Bounds {
    low: i64,
    high: i64,
}

/// The increments and resets of a counter that the workload also deletes or sets to 0.
#[derive(Default)]
struct Counted<'a> {
    adds: Vec<(&'a Call, i64)>,
    resets: Vec<&'a Call>,
}

pub fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let mut plain: BTreeMap<(Key, Option<bytes::Bytes>), Bounds> = BTreeMap::new();
    for kind in *b"ci" {
        for (_, call) in world.history.mutations(kind) {
            let (field, by) = match call.op() {
                Op::Increment { by, .. } => (None, by),
                Op::HashIncrement { field, by, .. } => (Some(field.clone()), by),
                _ => continue,
            };
            let by = by.to_integer().expect("the load counts in integers");
            let bounds = plain.entry((call.request.key.clone(), field)).or_default();
            let sure = call.end == End::Acked && !is_lost(world, call);
            // An increment whose operation ID was lost may count twice.
            let times = times_counted(&Look::last(world), call);
            if sure || by < 0 && call.may_have_happened() {
                bounds.low += by * if by < 0 { times } else { 1 };
            }
            if sure || by > 0 && call.may_have_happened() {
                bounds.high += by * if by > 0 { times } else { 1 };
            }
        }
    }
    resets(world, objects)?;
    for ((key, field), bounds) in plain {
        let value = value(world, objects, &key, field.as_deref())?;
        if value < bounds.low || value > bounds.high {
            return Err(format!(
                "{key:?} {field:?} is {value}, and must be from {} to {}; rows {:?}",
                bounds.low,
                bounds.high,
                objects.get(&key)
            ));
        }
    }
    Ok(())
}

/// Checks counters that the workload deletes or sets to 0: increments that certainly preceded a reset are gone, and
/// increments after the last reset count.
fn resets(world: &World, objects: &Objects) -> Result<(), String> {
    let mut counted: BTreeMap<(Key, Option<bytes::Bytes>), Counted<'_>> = BTreeMap::new();
    for (_, call) in b"dtu".iter().flat_map(|kind| world.history.mutations(*kind)) {
        if !call.may_have_happened() {
            continue;
        }
        let key = &call.request.key;
        let mut adds = |field, by: &Decimal| {
            let by = by.to_integer().expect("the load counts in integers");
            counted.entry((key.clone(), field)).or_default().adds.push((call, by));
        };
        match call.op() {
            Op::Increment { by, .. } => adds(None, by),
            Op::HashIncrement { field, by, .. } => adds(Some(field.clone()), by),
            Op::Set { .. } | Op::Delete => counted.entry((key.clone(), None)).or_default().resets.push(call),
            Op::HashSet { fields, .. } => {
                for (field, _) in fields {
                    counted.entry((key.clone(), Some(field.clone()))).or_default().resets.push(call);
                }
            }
            _ => {}
        }
    }
    let writes = entries::writes(world);
    let evidence = Evidence { look: Look::last(world), writes: &writes };
    for ((key, field), Counted { adds, resets }) in counted {
        let mut bounds = Bounds::default();
        for (add, by) in adds {
            let is_reset = |reset: &&Call| {
                must_have_seen(world, reset, add)
                    && !world.exempts(
                        Exemption::WeakReset,
                        reset,
                        *reset.op() != Op::Delete && !super::intersect(world, add, reset),
                    )
            };
            let copies = Vec::from_iter(Entry::all_of(world, add).into_iter().flat_map(|entry| entry.copies));
            let has_lost_reset =
                || copies.iter().flat_map(|copy| evidence.removals(copy)).any(|it| !evidence.must_reflect(it));
            let is_gone = copies.iter().all(|copy| evidence.certain_end(copy).is_some())
                || resets.iter().any(is_reset) && !world.exempts(Exemption::EarlierRemovalLost, add, has_lost_reset());
            if !is_gone {
                bounds.high += by * times_counted(&evidence.look, add);
            }
            let survives = add.end == End::Acked && !is_lost(world, add);
            // At levels that do not intersect, a second coordinator can repeat a reset after the client got its reply.
            let last_us = |reset: &Call| match is_ordered(world, reset) {
                true => reset.ended_us,
                false => reset.ended_us.max(world.ghost.last_minted_us(reset.op_id())),
            };
            let may_be_reset = copies.iter().any(|copy| evidence.may_be_removed(copy))
                && resets.iter().rev().any(|reset| last_us(reset) >= add.begun_us);
            if survives && !may_be_reset {
                bounds.low += by;
            }
        }
        let value = value(world, objects, &key, field.as_deref())?;
        if value < bounds.low || value > bounds.high {
            return Err(format!(
                "{key:?} {field:?} is {value} after its resets, and must be from {} to {}; rows {:?}",
                bounds.low,
                bounds.high,
                objects.get(&key)
            ));
        }
    }
    Ok(())
}

/// Checks the values that reads returned for counters that are never deleted.
pub fn reads(world: &World) -> Result<(), String> {
    let values_read = |call: &Call| -> Vec<(Option<bytes::Bytes>, bytes::Bytes)> {
        match &call.reply {
            Some(Reply::Value(value)) => value.iter().map(|value| (None, value.clone())).collect(),
            Some(Reply::Pairs(pairs) | Reply::PairPage { pairs, .. }) => {
                pairs.iter().map(|(field, value)| (Some(field.clone()), value.clone())).collect()
            }
            _ => Vec::new(),
        }
    };
    for (kind, read) in (*b"ci").into_iter().flat_map(|kind| world.history.reads(kind).map(move |read| (kind, read))) {
        for (field, value) in values_read(read) {
            let sum = Decimal::parse(&value).and_then(|sum| sum.to_integer());
            let sum = sum.ok_or_else(|| format!("{read:?} returned {value:?}, which is not a number"))?;
            let mut bounds = Bounds::default();
            for (_, call) in world.history.mutations(kind) {
                let by = match call.op() {
                    Op::Increment { by, .. } if field.is_none() => by,
                    Op::HashIncrement { field: of, by, .. } if field.as_ref() == Some(of) => by,
                    _ => continue,
                };
                if call.request.key != read.request.key || call.begun_us > read.ended_us || !call.may_have_happened() {
                    continue;
                }
                let by = by.to_integer().expect("the load counts in integers");
                let times = times_counted(&Look::of(world, read), call);
                let sure = meets(world, read, call);
                if sure || by < 0 {
                    bounds.low += by * if by < 0 { times } else { 1 };
                }
                if sure || by > 0 {
                    bounds.high += by * if by > 0 { times } else { 1 };
                }
            }
            let doubted = i64::from(doubted(world, read)) * LARGEST;
            if sum < bounds.low - doubted || sum > bounds.high + doubted {
                return Err(format!(
                    "{:?} {field:?} was read as {sum}, and must have been from {} to {}: {read:?}",
                    read.request.key, bounds.low, bounds.high,
                ));
            }
        }
    }
    Ok(())
}

fn value(world: &World, objects: &Objects, key: &Key, field: Option<&[u8]>) -> Result<i64, String> {
    let Some(object) = objects.get(key) else { return Ok(0) };
    let sum = object.number(field, true, world.wall_ms(0)).map_err(|_| format!("{key:?} is not a number"))?;
    Ok(sum.to_integer().expect("integer was asked for"))
}
