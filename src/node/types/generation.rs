//! Chooses the TTL generation that a write joins, and plans TTL changes.
//!
//! A generation is a group of a key's entries that expire together. A TTL belongs to one generation, not to the key, so
//! it does not remove a write made after the expiry, or concurrently in another generation. See `docs/design/ttl.md`.

use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{OpId, hash64};
use crate::data::lifetime::ExpiryCopy;
use crate::data::mutation::{Basis, Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::DeadlineCondition;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put, Row};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::message::GLANCE;

use super::{Facts, Mutations};

/// The destination of a write that must move to another TTL generation (the part of a key's history that shares one
/// expiry), because its coordinator missed an expiry or a deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetGeneration {
    Life(Generation),
    /// A new TTL generation, so that the write shares its expiry with no earlier entry of the key.
    New,
}

/// The number of empty, unexpired generations that a string may have before a `SET` reuses one of any coordinator.
const EMPTY_GENERATIONS_MAX: usize = 3;

/// Once a key has this many unexpired expiry rows, a write stops deriving a new generation from its operation ID,
/// because such a generation cannot be reused.
const NAMED_GENERATIONS_MAX: usize = 3;

/// A TTL change on a large key extends up to this many generations without checking that they still have entries.
const UNCHECKED_GENERATIONS_MAX: usize = 8;

/// Chooses the TTL generation (a group of entries that expire together) for a string value that expires at `at_ms`, or
/// never. Returns the generation and the expiry that the value itself must carry.
///
/// A value without a TTL goes to generation 0 if that has no expiry row. Any other value reuses an empty generation or
/// starts a new one. If an owner reports a TTL that the reuse did not replace, the coordinator moves the value.
pub(super) fn generation_for_value(
    out: &mut Mutations,
    facts: &Facts,
    at_ms: Option<u64>,
) -> (Generation, Option<u64>) {
    let Facts { object, others, joins, lags, .. } = *facts;
    let may_share = at_ms.is_none() && joins.is_none() && !lags;
    if may_share && !object.rows.contains_key(&Path::deadline(Generation(0))) {
        return (Generation(0), None);
    }
    let reuse = || if may_share { reuse_shared_generation(out, facts) } else { reuse_generation(out, facts, at_ms) };
    // A collection may have entries that this node does not know.
    match others.rows.is_empty().then(reuse).flatten() {
        Some(generation) => (generation, None),
        None => (out.new_generation(), at_ms),
    }
}

/// Reuses an empty generation of any coordinator for a value without a TTL, while all owners respond. The write clears
/// only the TTL that this coordinator has seen, so an owner that knows of a newer one reports it.
fn reuse_shared_generation(out: &mut Mutations, facts: &Facts) -> Option<Generation> {
    let Facts { object, wall_ms, .. } = *facts;
    // An expired generation must not restart before it is garbage-collected. One without a TTL is collected soon anyway.
    let is_free = |(generation, at_ms): &(Generation, Option<u64>)| {
        at_ms.is_some_and(|at_ms| at_ms > wall_ms)
            && object.visible_entries(wall_ms).all(|entry| entry.life != *generation)
    };
    let (generation, _) = object.deadlines().filter(is_free).nth(EMPTY_GENERATIONS_MAX)?;
    let path = Path::deadline(generation);
    let stamp = Stamp { hlc: Hlc(object.rows.get(&path)?.stamp()?.hlc.0 + 1), ..out.mint.stamp };
    out.put(path, object, Put::Deadline { stamp, at_ms: None });
    Some(generation)
}

/// Gives one of the key's empty generations the expiry `at_ms` and returns it, if the write may reuse one.
fn reuse_generation(out: &mut Mutations, facts: &Facts, at_ms: Option<u64>) -> Option<Generation> {
    let generation = out.pool?.spare(facts.object, facts.wall_ms)?;
    if facts.planted != InjectedBug::ReusedExpiryKept {
        let stamp = out.mint.stamp;
        out.put(Path::deadline(generation), facts.object, Put::Deadline { stamp, at_ms });
    }
    Some(generation)
}

fn unexpired(object: &Object, wall_ms: u64) -> usize {
    object.deadlines().filter(|(_, at_ms)| at_ms.is_none_or(|at_ms| at_ms > wall_ms)).count()
}

/// For a TTL change that has read only the first rows of a key (`object`), returns up to how many rows are worth
/// reading to learn which generations are empty. Without that read, the change must extend every generation, and their
/// expiry rows never become garbage. Returns `None` if the key has only a few generations.
pub(crate) fn rows_worth_reading(object: &Object, wall_ms: u64) -> Option<usize> {
    let count = unexpired(object, wall_ms);
    (count > UNCHECKED_GENERATIONS_MAX).then_some(count * GLANCE)
}

/// Chooses the TTL generation (the part of a key's history that shares one expiry) for an addition such as `SADD`.
///
/// Unless `facts.joins` dictates the choice, the addition joins the key's live entries, to expire with them. If there
/// are none, it must not inherit a deleted value's expiry, so it clears that of an empty generation or starts one. A new
/// generation gets an expiry row, so that a later `EXPIRE` finds it. Where possible, the new generation is derived from
/// the operation ID `named`, so that all attempts choose the same one.
pub(super) fn generation_for_addition(out: &mut Mutations, facts: &Facts, named: Option<OpId>) -> Generation {
    let Facts { object, joins, .. } = *facts;
    match joins {
        Some(TargetGeneration::Life(generation)) => return generation,
        Some(TargetGeneration::New) => return start_generation(out, object, out.new_generation()),
        // The owners may know that generation 0 has expired, so a fallback coordinator starts a new one. An increment
        // stays in generation 0: another attempt may be there, and a deletion removes both only if they share a row.
        None if object.deadlines().next().is_none() && !facts.owner && named.is_none() => {
            return start_any_generation(out, facts);
        }
        None if object.deadlines().next().is_none() => return Generation(0),
        None => {}
    }
    // The entries that a `DEL` has missed pass on no TTL, and the additions beside them share one generation.
    let anchored = beside(facts).map(|entry| entry.life);
    let open =
        anchored.filter(|it| !object.is_closed(*it) || out.pool.is_some_and(|pool| pool.is_reopened(object, *it)));
    let endless = || object.endless_generation().filter(|_| anchored.is_some() || !object.will_end(facts.wall_ms));
    // A deletion removes two retries of an increment only if they share a row, and so a generation.
    let is_retry_row = named.is_some() && !(facts.counts_on && (facts.fresh || facts.counts_alone));
    let reused = || if is_retry_row { None } else { reuse_generation(out, facts, None) };
    if let Some(generation) = open.or_else(endless).or_else(reused) {
        return generation;
    }
    let named = named.filter(|_| is_retry_row || unexpired(object, facts.wall_ms) < NAMED_GENERATIONS_MAX);
    // A generation that has expired since the first attempt must not restart.
    let named = named.map(named_by);
    match named.filter(|generation| !object.rows.contains_key(&Path::deadline(*generation))) {
        Some(generation) if !facts.fresh => rejoin_generation(out, facts, generation),
        Some(generation) => start_generation(out, object, generation),
        None => start_any_generation(out, facts),
    }
}

/// Returns the generation that all attempts of an operation start.
pub(crate) fn named_by(op_id: OpId) -> Generation {
    Generation(hash64(&op_id.0) | 1)
}

/// Returns the anchor of an addition such as `SADD`: the key's live entry whose expiry the addition adopts. Returns
/// `None` if no live entry is known.
pub fn beside(facts: &Facts) -> Option<Entry> {
    let Facts { object, wall_ms, .. } = *facts;
    let elsewhere = || facts.beside.filter(|entry| object.is_alive(entry.life, None, wall_ms)).cloned();
    object.last_visible(wall_ms).or_else(elsewhere)
}

/// Returns what the coordinator assumed when it built `delta`, for other owners to verify: the key's TTL, and the live
/// entry whose expiry the write adopts.
pub fn basis(facts: &Facts, delta: &Delta) -> Basis {
    let object = facts.object;
    let beside = || beside(facts).filter(|entry| object.deadline_of(entry.life, None).is_some());
    let counted = || delta.mutations.iter().flat_map(|one| &one.effects).find(|effect| effect.put.is_some());
    let added = match counted().and_then(|effect| object.rows.get(&effect.path)) {
        Some(Row::Counter { tally, .. }) if delta.counts() => tally.map(|tally| tally.last_increment()),
        _ => None,
    };
    let copied = ExpiryCopy::stamp_in(delta);
    let Some(generation) = delta.generation().filter(|_| copied.is_some() || object.deadlines().next().is_some())
    else {
        return Basis { added, ..Basis::default() };
    };
    Basis {
        deadline: object.expiry(generation).map(|expiry| expiry.stamp).or(copied),
        beside: beside().filter(|entry| entry.life == generation).map(Box::new),
        added,
    }
}

/// Starts a new generation. A repeated attempt takes the one that its operation names, so that an `EXPIRE` which has read only
/// an earlier attempt can cover it. That `EXPIRE` may already have run, so the row gets one of the earliest timestamps.
fn start_any_generation(out: &mut Mutations, &Facts { object, wall_ms, .. }: &Facts) -> Generation {
    let is_free =
        |named: &Generation| object.expiry(*named).is_none() && unexpired(object, wall_ms) < NAMED_GENERATIONS_MAX;
    let Some(generation) = out.repeats_in.filter(is_free) else {
        return start_generation(out, object, out.new_generation());
    };
    let dot = out.mint.dot();
    let put = Some(Put::Deadline { stamp: Stamp { hlc: Hlc(dot.counter), ..out.mint.stamp }, at_ms: None });
    let effect = Effect { path: Path::deadline(generation), removes: Vec::new(), put };
    out.list.push(Mutation { dot, effects: vec![effect] });
    generation
}

fn start_generation(out: &mut Mutations, object: &Object, generation: Generation) -> Generation {
    let stamp = out.mint.stamp;
    out.put(Path::deadline(generation), object, Put::Deadline { stamp, at_ms: None });
    generation
}

/// Starts a TTL generation (a group of entries that expire together) for a possible retry. An earlier attempt
/// may have started the generation already, and a TTL may have been set on it since; that TTL must not be overwritten.
///
/// The generation needs an expiry row, because a read of only the key's first rows finds the generation by that row.
/// The row's timestamp is just before the previous generation's expiry, so any TTL set on `generation` overrides it.
fn rejoin_generation(out: &mut Mutations, facts: &Facts, generation: Generation) -> Generation {
    let Facts { object, wall_ms, .. } = *facts;
    // While another generation has yet to expire, reads look past the first rows anyway. The row would then only make the
    // owners report a misplaced write, and send this generation's entries back to the one that expires.
    if object.will_end(wall_ms) {
        return generation;
    }
    let ended_ms = object.deadlines().filter_map(|(_, at_ms)| at_ms).max();
    let hlc = Hlc::from_wall_ms(ended_ms.unwrap_or(0).saturating_sub(1));
    out.put(Path::deadline(generation), object, Put::Deadline { stamp: Stamp { hlc, ..out.mint.stamp }, at_ms: None });
    generation
}

pub(super) fn set_deadline(
    out: &mut Mutations,
    facts: &Facts,
    at_ms: Option<u64>,
    condition: DeadlineCondition,
) -> bool {
    let Facts { object, wall_ms, .. } = *facts;
    let current = deadline(object, wall_ms);
    let holds = match condition {
        DeadlineCondition::Always => at_ms.is_some() || current.is_some(),
        DeadlineCondition::None => current.is_none(),
        DeadlineCondition::Some => current.is_some(),
        // A key without a TTL expires later than any time.
        DeadlineCondition::Greater => current.is_some_and(|current| at_ms.is_some_and(|at_ms| at_ms > current)),
        DeadlineCondition::Less => current.is_none_or(|current| at_ms.is_some_and(|at_ms| at_ms < current)),
    };
    if holds {
        let stamp = out.mint.stamp;
        let mut generations = generations(object, wall_ms);
        // A bounded probe may have been filled by expired rows, and so may have missed the rows of a live generation.
        if facts.is_short && facts.planted != InjectedBug::GenerationsUnordered {
            let unseen =
                object.deadlines().filter(|(generation, at_ms)| at_ms.is_none() && !generations.contains(generation));
            let unseen: Vec<Generation> = unseen.map(|(generation, _)| generation).collect();
            generations.extend(unseen);
        }
        // An empty generation keeps its earlier expiry. If every new TTL extended it, its row would never be collected.
        // That of a repeated attempt may only look empty, because the other side of a network partition writes to it.
        if !facts.is_short {
            let stands = |generation| object.visible_entries(wall_ms).any(|entry| entry.life == generation);
            let is_sooner = |ends_ms| at_ms.is_some_and(|at_ms| at_ms < ends_ms);
            generations.retain(|generation| {
                stands(*generation)
                    || generation.is_of_attempt()
                    || object.deadline_of(*generation, None).is_none_or(is_sooner)
            });
        }
        for generation in generations {
            out.put(Path::deadline(generation), object, Put::Deadline { stamp, at_ms });
        }
    }
    holds
}

/// Returns the key's unexpired TTL generations (groups of entries that expire together) that may have live entries. For
/// a collection that is all of them, because `object` may hold only the first entries.
fn generations(object: &Object, wall_ms: u64) -> Vec<Generation> {
    let mut generations: Vec<Generation> = object.visible_entries(wall_ms).map(|entry| entry.life).collect();
    let alone = [Component::Register, Component::Counter, Component::Retry];
    let collection = object.visible_entries(wall_ms).any(|entry| !alone.contains(&entry.path.component));
    if collection {
        generations.push(Generation(0));
        generations.extend(object.deadlines().map(|(generation, _)| generation));
    }
    generations.sort_unstable();
    generations.dedup();
    generations.retain(|generation| object.is_alive(*generation, None, wall_ms));
    generations
}

/// Returns the key's expiry time: the latest among its live entries, or `None` if one of them has no TTL.
pub(super) fn deadline(object: &Object, wall_ms: u64) -> Option<u64> {
    let mut latest = None;
    let is_visible = |generation| object.visible_entries(wall_ms).any(|entry| entry.life == generation);
    for generation in generations(object, wall_ms) {
        match object.deadline_of(generation, None) {
            // Ignore an empty generation without a TTL. Generation 0 of a collection often is one.
            None if object.deadlines().next().is_some() && !is_visible(generation) => {}
            None => return None,
            Some(at_ms) => latest = latest.max(Some(at_ms)),
        }
    }
    latest
}
