//! Turns an operation and the merged rows of its key into mutations and a reply. These are pure functions.
//!
//! A removal removes exactly the entries that were read. An addition supersedes the entries that it read in its own
//! row. An addition to a key without live entries starts a new TTL generation if the old one has a TTL.

mod duplicate_reply;
mod generation;
mod mutations;
mod read_scope;
pub(super) mod typed;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::data::decimal::Decimal;
use crate::data::id::{Dot, OpId, mix64};
use crate::data::mutation::{Effect, Entry, Mutation, context_token, parse_context_token};
use crate::data::object::Object;
use crate::data::op::{Condition, DeadlineCondition, Key, Kind, Op, Reply, RequestError, SetExpiry};
use crate::data::path::{Component, Path, place_order};
use crate::data::row::{Generation, Put, Row, tally_is_live};
use crate::data::sorted::SortedOp;
use crate::data::types::Type;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::DotAllocator;
use crate::wire::carriers::op::TypedOp;

pub use duplicate_reply::{Traces, repeated};
pub use generation::{TargetGeneration, basis, beside};
pub use read_scope::{
    Reach, further, hides_some, is_blind, judges_kinds, needs_pre_read, own_components, prefers_first_owner, scope,
};
pub(crate) use read_scope::{is_conditional, relies_on_absence};
pub(crate) use typed::{has_foreign, is_own};

use generation::{deadline, endless_life, generation_for_addition, set_deadline};
use mutations::Mutations;

#[doc(hidden)]
pub use {TargetGeneration as Joins, needs_pre_read as gathers};

#[doc(hidden)]
pub fn floor(path: &Path, row: &Row) -> Option<Effect> {
    Effect::reset(path, row)
}

/// The inputs for planning one write.
pub struct Facts<'a> {
    pub key: &'a Key,
    /// The key's rows within the operation's [`scope`], merged from the replicas that were read.
    pub object: &'a Object,
    /// The key's rows of the data types that the operation does not work on: all of them for `Set`, which replaces
    /// them, otherwise at most the first few.
    pub others: &'a Object,
    /// A live entry of the key, outside the rows read for this write, whose expiry the write adopts: the one that
    /// expires last. Set only if the rows that were read have no live entry and the key has a pending TTL.
    pub beside: Option<&'a Entry>,
    /// The TTL generation (the part of a key's history that shares one expiry) to write to. Set only when a write is
    /// repeated because it first went to the wrong one.
    pub joins: Option<TargetGeneration>,
    /// True if the coordinator is an owner of the key.
    pub owner: bool,
    /// True if the coordinator may have missed a TTL on the value that a `Set` replaces.
    pub lags: bool,
    /// True if only the key's first rows were read and the key may have more.
    pub is_short: bool,
    /// The cursor of the next page, if the operation read one page of a set or hash and more follow.
    pub next: Option<u64>,
    /// True if the write may coexist with values of other data types under the same key.
    pub mixes: bool,
    pub wall_ms: u64,
    pub siblings_max: u64,
    pub op_id: Option<OpId>,
    /// True if the request was never sent before with this operation ID, so it cannot be a retry.
    pub fresh: bool,
    /// True if no other node can add this increment to its per-node counter total, whichever nodes the client has
    /// tried. Even a retry then needs no separate row for deduplication.
    pub counts_alone: bool,
    /// True if the coordinator's rows contain all of its own earlier increments, so it may add this increment to their
    /// stored sum.
    pub counts_on: bool,
    /// The bug that the simulator has injected, if any.
    pub planted: InjectedBug,
}

/// Returns `WrongType` if the key has live rows of another data type and none of the operation's own. `mine` is true if
/// the key has live rows of the operation's type.
pub fn check_kind(op: &Op, mine: bool, others: &Object, wall_ms: u64) -> Result<(), RequestError> {
    if mine || own_components(op).is_none() {
        return Ok(());
    }
    // A scan in progress continues even if the key has gained another type.
    let under_way = matches!(
        op,
        Op::SetPage { from: 1.., .. }
            | Op::HashPage { from: 1.., .. }
            | Op::SetPageRemove { from: 1.., .. }
            | Op::HashPageRemove { from: 1.., .. }
    ) || matches!(TypedOp::of(op), Some(TypedOp::Sorted(SortedOp::Page { from: 1.., .. })));
    if under_way || matches!(op, Op::Set { old: false, .. }) {
        return Ok(());
    }
    if has_foreign(op, others, wall_ms) { Err(RequestError::WrongType) } else { Ok(()) }
}

/// Computes the reply to a read. For a page of a collection, `next` is the cursor of the next page.
pub fn answer(op: &Op, key: &Key, object: &Object, next: Option<u64>, wall_ms: u64) -> Reply {
    if let Some(op) = TypedOp::of(op) {
        return typed::answer(&op, object, next, 0, wall_ms);
    }
    match op {
        Op::Kind | Op::Kinds => Type::reply(typed::types(object, wall_ms), *op == Op::Kind),
        Op::Exists => Reply::Bool(object.is_visible(wall_ms)),
        Op::Deadline => Reply::Deadline(object.is_visible(wall_ms).then(|| deadline(object, wall_ms))),
        Op::Get => Reply::Value(object.text(None, wall_ms)),
        Op::SetMembers => Reply::Members(object.members(wall_ms).cloned().collect()),
        Op::SetPage { .. } | Op::SetPageRemove { .. } => {
            let mut members: Vec<Bytes> = object.members(wall_ms).cloned().collect();
            members.sort_by_cached_key(|member| place_order(member));
            Reply::MemberPage { members, next }
        }
        Op::SetContains { members } => {
            Reply::Bools(members.iter().map(|member| object.has_member(member, wall_ms)).collect())
        }
        Op::SetLength => Reply::Integer(object.members(wall_ms).count() as i64),
        Op::SetPick { count, repeat, seed, .. } => {
            Reply::Members(pick(object.members(wall_ms).cloned().collect(), *count, *repeat, *seed))
        }
        Op::HashGet { fields } => Reply::Values(fields.iter().map(|field| object.text(Some(field), wall_ms)).collect()),
        Op::HashAll => Reply::Pairs(typed::hash_fields(object, wall_ms)),
        Op::HashPage { .. } | Op::HashPageRemove { .. } => {
            let mut pairs = if op.is_read() { typed::hash_fields(object, wall_ms) } else { object.fields(wall_ms) };
            pairs.sort_by_cached_key(|(field, _)| place_order(field));
            Reply::PairPage { pairs, next }
        }
        Op::HashLength => Reply::Integer(typed::hash_fields(object, wall_ms).len() as i64),
        Op::SiblingsGet => siblings(key, object, wall_ms),
        Op::FlagGet => Reply::Bool(object.flag(wall_ms)),
        _ => unreachable!("a mutation is planned, not answered"),
    }
}

/// Returns the reply that the addition `op` (such as `INCR` or `SADD`) gives on an empty key, or `None` if the reply of
/// `op` does not show whether the key was empty.
pub(crate) fn reply_if_empty(op: &Op) -> Option<Reply> {
    match op {
        Op::Increment { by, integer } | Op::HashIncrement { by, integer, .. } => {
            if *integer {
                by.to_integer().map(Reply::Integer)
            } else {
                Some(Reply::Decimal(*by))
            }
        }
        Op::SetAdd { members } => Some(Reply::Integer(distinct(members).count() as i64)),
        Op::HashSet { fields, .. } => {
            Some(Reply::Integer(fields.iter().map(|(field, _)| field).collect::<BTreeSet<_>>().len() as i64))
        }
        Op::FlagSet { on: true } => Some(Reply::Bool(false)),
        _ => None,
    }
}

/// Computes the mutations and the reply of a write. The list is empty if the write has no effect.
pub fn plan(op: &Op, facts: &Facts, mint: &mut DotAllocator) -> Result<(Vec<Mutation>, Reply), RequestError> {
    let Facts { object, wall_ms, .. } = *facts;
    let mut out = Mutations { mint, list: Vec::new() };
    if let Some(op) = TypedOp::of(op) {
        let reply = typed::plan(&mut out, facts, &op)?;
        return Ok((out.list, reply));
    }
    let reply = match op {
        Op::Delete | Op::DeleteRest => {
            let was = object.is_visible(wall_ms);
            out.remove_all(object);
            Reply::Bool(was)
        }
        Op::SetPageRemove { .. } | Op::HashPageRemove { .. } => {
            out.remove_all(object);
            answer(op, facts.key, object, facts.next, wall_ms)
        }
        Op::SetDeadline { at_ms, condition } => {
            Reply::Bool(object.is_visible(wall_ms) && set_deadline(&mut out, facts, *at_ms, *condition))
        }
        Op::Set { value, expiry, condition, old } => {
            let former = object.text(None, wall_ms);
            let holds = match condition {
                Condition::Always => true,
                Condition::Absent => former.is_none() && !facts.others.is_visible(wall_ms),
                Condition::Present => former.is_some() || facts.others.is_visible(wall_ms),
            };
            if holds {
                set(&mut out, facts, value.clone(), *expiry);
            }
            if *old { Reply::Old { written: holds, value: former } } else { Reply::Bool(holds) }
        }
        Op::GetDelete => {
            let former = object.text(None, wall_ms);
            if former.is_some() {
                out.remove_all(object);
            }
            Reply::Value(former)
        }
        Op::GetExpire { at_ms } => {
            let former = object.text(None, wall_ms);
            if let (Some(_), Some(at_ms)) = (&former, at_ms) {
                set_deadline(&mut out, facts, *at_ms, DeadlineCondition::Always);
            }
            Reply::Value(former)
        }
        Op::Append { value } => {
            let mut text = object.text(None, wall_ms).map(|text| text.to_vec()).unwrap_or_default();
            text.extend_from_slice(value);
            let length = text.len() as i64;
            set(&mut out, facts, text.into(), SetExpiry::Keep);
            Reply::Integer(length)
        }
        Op::Increment { by, integer } => increment(&mut out, facts, None, *by, *integer)?,
        Op::HashIncrement { field, by, integer } => increment(&mut out, facts, Some(field), *by, *integer)?,
        Op::SetAdd { members } => {
            let life = generation_for_addition(&mut out, facts, None);
            let mut added = 0;
            for member in distinct(members) {
                added += i64::from(!object.has_member(member, wall_ms));
                out.put(Path::new(Component::Member, member.clone()), object, Put::Birth { life });
            }
            Reply::Integer(added)
        }
        Op::SetRemove { members } => {
            let gone: Vec<&Bytes> = distinct(members).collect();
            let count = gone.iter().filter(|member| object.has_member(member, wall_ms)).count();
            let paths = gone.into_iter().map(|member| Path::new(Component::Member, member.clone()));
            out.remove(paths.collect(), object);
            Reply::Integer(count as i64)
        }
        Op::SetPick { count, repeat, remove: _, seed } => {
            let picked = pick(object.members(wall_ms).cloned().collect(), *count, *repeat, *seed);
            let paths = picked.iter().map(|member| Path::new(Component::Member, member.clone()));
            out.remove(paths.collect(), object);
            Reply::Members(picked)
        }
        Op::HashSet { fields, absent_only } => hash_set(&mut out, facts, fields, *absent_only),
        Op::HashRemove { fields } => {
            let gone: Vec<&Bytes> = distinct(fields).collect();
            let count = gone.iter().filter(|field| object.text(Some(field), wall_ms).is_some()).count();
            out.remove_fields(object, &gone);
            Reply::Integer(count as i64)
        }
        Op::SiblingsPut { value, context } => {
            let replaced = match context {
                None => Vec::new(),
                Some(token) => parse_context_token(facts.key, token).ok_or(RequestError::BadContext)?,
            };
            siblings_put(&mut out, facts, value, replaced)?
        }
        Op::FlagSet { on } => {
            let was = object.flag(wall_ms);
            let path = Path::new(Component::Flag, Bytes::new());
            if *on {
                let life = generation_for_addition(&mut out, facts, None);
                out.put(path, object, Put::Birth { life });
            } else {
                out.remove(vec![path], object);
            }
            Reply::Bool(was)
        }
        read => answer(read, facts.key, object, None, wall_ms),
    };
    Ok((out.list, reply))
}

fn set(out: &mut Mutations, facts: &Facts, value: Bytes, expiry: SetExpiry) {
    let Facts { object, wall_ms, .. } = *facts;
    let register = object.register(None, wall_ms);
    let counted = object.tallies(None, wall_ms).next().and_then(|(path, ..)| path.life());
    let kept = match register {
        Some(register) => Some((register.life, object.deadline_of(register.life, register.deadline_ms))),
        None => counted.map(|life| (life, object.deadline_of(life, None).filter(|_| life != Generation(0)))),
    };
    let (life, deadline_ms) = match (expiry, kept) {
        (SetExpiry::Keep, Some(kept)) => kept,
        (SetExpiry::At(at_ms), _) => (out.new_life(), Some(at_ms)),
        // The replaced value may have been of another type.
        (SetExpiry::Keep, None) => match deadline(facts.others, wall_ms) {
            Some(at_ms) => (out.new_life(), Some(at_ms)),
            None => (endless_life(out, facts, None), None),
        },
        _ => (endless_life(out, facts, kept.map(|(life, _)| life)), None),
    };
    let stamp = out.mint.stamp;
    let put = Put::Register { stamp, life, deadline_ms, payload: Some(value) };
    out.put(Path::new(Component::Register, Bytes::new()), object, put);
    let floors = [Component::Counter, Component::Retry]
        .into_iter()
        .flat_map(|component| object.of(component))
        .filter_map(|(path, row)| Effect::reset(path, row))
        .collect();
    out.floors(floors);
    let mut others = facts.others.clone();
    others.rows.retain(|path, _| {
        !matches!(path.component, Component::Register | Component::Counter | Component::Retry | Component::Deadline)
    });
    if !facts.mixes {
        out.remove_all(&others);
    }
}

fn increment(
    out: &mut Mutations,
    facts: &Facts,
    field: Option<&Bytes>,
    by: Decimal,
    integer: bool,
) -> Result<Reply, RequestError> {
    let Facts { object, wall_ms, .. } = *facts;
    let field = field.map(|field| &field[..]);
    let now = object.number(field, integer, wall_ms).map_err(|_| match (field, integer) {
        (None, true) => RequestError::NotInteger,
        (None, false) => RequestError::NotFloat,
        (Some(_), true) => RequestError::HashNotInteger,
        (Some(_), false) => RequestError::HashNotFloat,
    })?;
    let sum = now.checked_add(by).ok_or(RequestError::Overflow)?;
    if integer && sum.to_integer().is_none() {
        return Err(RequestError::Overflow);
    }
    add_increment(out, facts, field, by);
    Ok(if integer { Reply::Integer(sum.to_integer().expect("checked above")) } else { Reply::Decimal(sum) })
}

/// Adds `by` to the counter of the hash field `field`, or of the key's string if `field` is `None`.
fn add_increment(out: &mut Mutations, facts: &Facts, field: Option<&[u8]>, by: Decimal) {
    let Facts { object, wall_ms, .. } = *facts;
    // Choose the generation that expires last; the others may belong to a deleted value.
    let lives = || object.tallies(field, wall_ms).filter_map(|(path, ..)| path.life());
    let counted = || lives().max_by_key(|life| (object.deadline_of(*life, None).unwrap_or(u64::MAX), *life));
    let stands = object.register(field, wall_ms).map(|register| register.life).or_else(counted);
    let life = match stands.filter(|_| facts.joins.is_none()) {
        Some(life) => life,
        // Two attempts of one increment can be deduplicated only within one generation.
        None => generation_for_addition(out, facts, facts.op_id),
    };
    // A fallback coordinator has handed off its earlier increments. A new running total would overwrite them.
    let apart = (!facts.counts_on && facts.planted != InjectedBug::StandInsCountAnew).then(|| out.mint.op_id(wall_ms));
    match facts.op_id.filter(|_| !(facts.fresh || facts.counts_alone) || apart.is_some()).or(apart) {
        Some(op_id) => {
            let path = Path::retry(field, life, op_id);
            out.push(vec![Effect { path, removes: Vec::new(), put: Some(Put::Retried { amount: by }) }]);
        }
        None => {
            let path = Path::tally(field, life, out.mint.incarnation);
            // Do not extend a total that was reset completely: a replica may have garbage-collected it.
            let held = match object.rows.get(&path) {
                Some(Row::Counter { tally, floor }) => {
                    tally.filter(|_| tally_is_live(tally, floor) || facts.planted == InjectedBug::FloorsCountedOn)
                }
                _ => None,
            };
            let dot = out.mint.dot();
            let put = match held {
                Some(tally) => Put::Tally { run: tally.run, total: tally.total.saturating_add(by), added: None },
                None => Put::Tally { run: dot.counter - 1, total: by, added: None },
            };
            let effect = Effect { path, removes: Vec::new(), put: Some(put) };
            out.list.push(Mutation { dot, effects: vec![effect] });
        }
    }
}

fn hash_set(out: &mut Mutations, facts: &Facts, fields: &[(Bytes, Bytes)], absent_only: bool) -> Reply {
    let Facts { object, wall_ms, .. } = *facts;
    let life = generation_for_addition(out, facts, None);
    let mut added = 0;
    // If a field is listed several times, its last value wins.
    let last: BTreeMap<&Bytes, &Bytes> = fields.iter().map(|(field, value)| (field, value)).collect();
    for (field, value) in last {
        let known = object.text(Some(field), wall_ms).is_some();
        if absent_only && known {
            continue;
        }
        added += i64::from(!known);
        let stamp = out.mint.stamp;
        let put = Put::Field { stamp, life, payload: value.clone() };
        out.put(Path::new(Component::Field, field.clone()), object, put);
        out.floors(object.counts_of(field).filter_map(|(path, row)| Effect::reset(path, row)).collect());
    }
    Reply::Integer(added)
}

fn siblings_put(out: &mut Mutations, facts: &Facts, value: &Bytes, replaced: Vec<Dot>) -> Result<Reply, RequestError> {
    let Facts { key, object, wall_ms, siblings_max, .. } = *facts;
    let kept: Vec<(Dot, Bytes)> =
        object.siblings(wall_ms).into_iter().filter(|(dot, _)| !replaced.contains(dot)).collect();
    let count = kept.len() as u64 + 1;
    if count > siblings_max {
        return Err(RequestError::TooManySiblings { count, limit: siblings_max });
    }
    let life = generation_for_addition(out, facts, None);
    let dot = out.mint.dot();
    let put = Some(Put::Sibling { life, payload: value.clone() });
    // Add the new sibling first: a replica with only this mutation shows an extra sibling, never a missing one.
    out.list.push(Mutation { dot, effects: vec![Effect { path: sibling_path(dot), removes: Vec::new(), put }] });
    let effects =
        replaced.into_iter().map(|gone| Effect { path: sibling_path(gone), removes: vec![gone], put: None }).collect();
    out.chunked(effects);
    let mut after = kept;
    after.push((dot, value.clone()));
    after.sort_by_key(|(dot, _)| *dot);
    let dots: Vec<Dot> = after.iter().map(|(dot, _)| *dot).collect();
    Ok(Reply::Siblings {
        values: after.into_iter().map(|(_, value)| value).collect(),
        context: context_token(key, &dots),
    })
}

fn sibling_path(dot: Dot) -> Path {
    let mut member = Vec::with_capacity(16);
    member.extend_from_slice(&dot.incarnation.0.to_be_bytes());
    member.extend_from_slice(&dot.counter.to_be_bytes());
    Path::new(Component::Sibling, member)
}

fn siblings(key: &Key, object: &Object, wall_ms: u64) -> Reply {
    let siblings = object.siblings(wall_ms);
    let dots: Vec<Dot> = siblings.iter().map(|(dot, _)| *dot).collect();
    Reply::Siblings {
        values: siblings.into_iter().map(|(_, value)| value).collect(),
        context: context_token(key, &dots),
    }
}

/// Returns the first of the key's live types. Sorted sets and HyperLogLogs count as hashes.
pub fn kind(object: &Object, wall_ms: u64) -> Option<Kind> {
    kinds(object, wall_ms).first().copied()
}

/// Returns every data type of which the key has live rows, in the order of [`Kind`].
pub fn kinds(object: &Object, wall_ms: u64) -> Vec<Kind> {
    let mut kinds: Vec<Kind> = typed::types(object, wall_ms).into_iter().map(Type::kind).collect();
    kinds.dedup();
    kinds
}

/// Returns the list without duplicates, in order of first occurrence.
fn distinct(list: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let mut met = BTreeSet::new();
    list.iter().filter(move |one| met.insert(*one))
}

fn pick<T: Clone>(mut from: Vec<T>, count: u32, repeat: bool, seed: u64) -> Vec<T> {
    let mut state = seed;
    let mut draw = |below: usize| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix64(state) % below as u64) as usize
    };
    if from.is_empty() {
        return from;
    }
    if repeat {
        return (0..count).map(|_| from[draw(from.len())].clone()).collect();
    }
    let take = from.len().min(count as usize);
    for at in 0..take {
        let other = at + draw(from.len() - at);
        from.swap(at, other);
    }
    from.truncate(take);
    from
}
