//! Plans the operations on sorted sets and HyperLogLogs, and separates their rows from those of hashes.
//!
//! Every write of these types reads the key at the request's read level first, so none is ever relocated to another TTL
//! generation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Facts, Mutations, Traces, add_increment, generation_for_addition, own_components, pick};
use crate::data::decimal::Decimal;
use crate::data::hyperloglog::{self, BLOCKS, Sketch, SketchOp};
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::{Condition, Op, Reply, RequestError};
use crate::data::path::{Component, Path, place_order};
use crate::data::row::Put;
use crate::data::sorted::{self, Position, ScoreChange, ScoreRule, Scored, Selection, SortedOp};
use crate::data::types::{self, Type};
use crate::wire::carriers::op::TypedOp;
use crate::wire::message::{Collection, PAGE_PLACES, Scope};

/// The limit on the sum of a member's increments: 10^20. It leaves room for the sums of concurrent writers.
const INCREMENTS_MAX: Decimal = Decimal(10_i128.pow(37));

/// The maximum length of a member. A reply to a range read may hold a member three times, and must fit in a message.
const MEMBER_BYTES_MAX: u64 = 1 << 20;

/// Returns an error for invalid input. `BadConsistency` is the only released variant that carries free text, has the
/// error code `ERR` and means that nothing was applied.
fn invalid(text: &str) -> RequestError {
    RequestError::BadConsistency(text.to_string())
}

/// Refuses an operation that the planner must not see. `is_finalized` is true once the cluster runs at version 6.
pub(crate) fn check(op: &Op, is_finalized: bool, value_size_max: u64) -> Result<(), RequestError> {
    if types::names_reserved_field(op) {
        return Err(invalid(types::RESERVED_NAME));
    }
    if crate::wire::carriers::op::carried_type(op).is_none() {
        return Ok(());
    }
    if !is_finalized {
        return Err(invalid("sorted sets and HyperLogLogs need cluster version 6; run `tidewater upgrade finalize`"));
    }
    let TypedOp::Sorted(op) = TypedOp::of(op).ok_or_else(|| invalid("the operation is malformed"))? else {
        return Ok(());
    };
    if op.has_nan() {
        return Err(RequestError::NotFloat);
    }
    let size = op.named().into_iter().flatten().map(|member| member.len() as u64).max().unwrap_or(0);
    match size {
        _ if size > value_size_max => Err(RequestError::ValueTooLarge { size, limit: value_size_max }),
        _ if size > MEMBER_BYTES_MAX => {
            Err(invalid(&format!("the member has {size} bytes; a sorted set allows at most {MEMBER_BYTES_MAX}")))
        }
        _ => Ok(()),
    }
}

/// Returns the type that `op` works on, if it is one of the three that are stored in the rows of hash fields.
pub(crate) fn field_type(op: &Op) -> Option<Type> {
    match op {
        Op::HashSet { .. }
        | Op::HashGet { .. }
        | Op::HashAll
        | Op::HashPage { .. }
        | Op::HashRemove { .. }
        | Op::HashLength
        | Op::HashIncrement { .. } => Some(Type::Hash),
        // `HashPageRemove` is a step of deleting a large key, and removes the rows of all three types.
        _ => crate::wire::carriers::op::carried_type(op),
    }
}

/// Returns true if the row at `path` belongs to the data type that `op` works on.
pub(crate) fn is_own(op: &Op, path: &Path) -> bool {
    match field_type(op) {
        Some(own) => Type::of_path(path) == Some(own),
        None => own_components(op).is_none_or(|own| own.contains(&path.component)),
    }
}

/// Returns true if `object` has a live row of another data type than the one that `op` works on.
pub(crate) fn has_foreign(op: &Op, object: &Object, wall_ms: u64) -> bool {
    object.rows.iter().any(|(path, row)| !is_own(op, path) && object.path_is_visible(path, row, wall_ms))
}

/// Returns the rows of `object` that belong to other data types than the one that `op` works on. If a key holds several
/// of the types that are stored as hash fields, none of them makes an operation on another one fail.
pub(crate) fn foreign_rows(op: &Op, object: &Object, wall_ms: u64) -> Object {
    let is_live_own = |(path, row)| is_own(op, path) && object.path_is_visible(path, row, wall_ms);
    let shares_fields = field_type(op).is_some() && object.rows.iter().any(is_live_own);
    let is_foreign = |path: &Path| !(is_own(op, path) || shares_fields && path.field().is_some());
    Object::new(object.rows.iter().filter(|(path, _)| is_foreign(path)).map(|(path, row)| (path.clone(), row.clone())))
}

/// Returns every data type of which the key has live rows, in the order of [`Type`].
pub(super) fn types(object: &Object, wall_ms: u64) -> Vec<Type> {
    let visible = object.rows.iter().filter(|(path, row)| object.path_is_visible(path, row, wall_ms));
    visible.filter_map(|(path, _)| Type::of_path(path)).collect::<BTreeSet<Type>>().into_iter().collect()
}

/// Returns the live hash fields with their values, sorted by field, without the entries of the other two types.
pub(super) fn hash_fields(object: &Object, wall_ms: u64) -> Vec<(Bytes, Bytes)> {
    let mut fields = object.fields(wall_ms);
    fields.retain(|(field, _)| Type::of_field(field) == Type::Hash);
    fields
}

/// Returns rows that suffice for `op`. For a range of a large sorted set, the coordinator reads fewer (`range_walk`).
pub(super) fn scope(op: &TypedOp) -> Scope {
    match op {
        TypedOp::Sorted(SortedOp::Page { from, limit }) => {
            Scope::Page { of: Collection::Fields, from: *from, upto: None, limit: (*limit).clamp(1, PAGE_PLACES) }
        }
        TypedOp::Sorted(op) => match op.named() {
            Some(members) => Scope::Fields(members.into_iter().map(|member| sorted::field(member)).collect()),
            None => Scope::AllFields,
        },
        TypedOp::Sketch(SketchOp::Merge(sketch)) if !sketch.numbers().is_empty() => {
            Scope::Fields(sketch.numbers().into_iter().map(hyperloglog::field).collect())
        }
        TypedOp::Sketch(_) => Scope::Fields((0..BLOCKS).map(hyperloglog::field).collect()),
    }
}

/// Returns true if the write's effect depends on the stored value, so that such writes should run in sequence.
pub(super) fn is_conditional(op: &TypedOp) -> bool {
    match op {
        TypedOp::Sorted(SortedOp::Add { rule, .. }) => *rule != ScoreRule::ALWAYS,
        TypedOp::Sorted(SortedOp::Increment { by, rule, .. }) => {
            *rule != ScoreRule::ALWAYS || sorted::mergeable(*by).is_none()
        }
        TypedOp::Sorted(SortedOp::RemoveRange { .. }) => true,
        _ => false,
    }
}

/// Returns true if the result of `op` depends on rows that are absent from `object`.
pub(super) fn relies_on_absence(op: &TypedOp, object: &Object, wall_ms: u64) -> bool {
    let is_absent = |member: &Bytes| sorted::score(object, &sorted::field(member), wall_ms).is_none();
    match op {
        TypedOp::Sorted(SortedOp::Add { .. } | SortedOp::Increment { .. }) if !is_conditional(op) => false,
        TypedOp::Sorted(op) => op.named().is_none_or(|members| members.into_iter().any(is_absent)),
        TypedOp::Sketch(op) => !matches!(op, SketchOp::Merge(_)),
    }
}

/// Computes the reply to a read. `next` is the cursor of the next page. `skipped` is the number of members at the start
/// of the operation's range that were counted and are not in `object`.
pub(crate) fn answer(op: &TypedOp, object: &Object, next: Option<u64>, skipped: u64, wall_ms: u64) -> Reply {
    let op = match op {
        TypedOp::Sorted(op) => op,
        TypedOp::Sketch(SketchOp::Count) => {
            let count = Sketch::stored(object, wall_ms).map_or(0, |sketch| sketch.count());
            return Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        TypedOp::Sketch(_) => {
            return Reply::Value(Sketch::stored(object, wall_ms).map(|sketch| sketch.registers().into()));
        }
    };
    let positions = || sorted::positions(object, wall_ms);
    match op {
        SortedOp::Range { selection } => Reply::Pairs(sorted::pairs(selection.apply(positions(), skipped))),
        SortedOp::Count { range } => {
            Reply::Integer(skipped as i64 + Selection::new(range.clone()).apply(positions(), skipped).len() as i64)
        }
        SortedOp::Rank { member, reverse } => {
            let own = sorted::position(object, &sorted::field(member), wall_ms);
            sorted::rank_reply(own.map(|own| {
                let earlier = positions().iter().filter(|other| other.precedes(&own, *reverse)).count();
                (skipped + earlier as u64, own.score())
            }))
        }
        SortedOp::Page { .. } => {
            let mut page = positions();
            page.sort_by_cached_key(|position| place_order(&sorted::field(&position.member)));
            Reply::PairPage { pairs: sorted::pairs(page), next }
        }
        SortedOp::Pick { count, seed } => Reply::Pairs(sorted::pairs(pick(positions(), *count, false, *seed))),
        _ => {
            let score = |member: &Bytes| sorted::score(object, &sorted::field(member), wall_ms);
            let members = op.named().into_iter().flatten();
            Reply::Values(members.map(|member| score(member).map(sorted::encode_score)).collect())
        }
    }
}

/// Adds the mutations of a write to `out` and returns the reply.
pub(super) fn plan(out: &mut Mutations, facts: &Facts, op: &TypedOp) -> Result<Reply, RequestError> {
    let Facts { object, wall_ms, .. } = *facts;
    Ok(match op {
        TypedOp::Sorted(SortedOp::Add { members, rule, counts_changes }) => {
            add(out, facts, members, *rule, *counts_changes)
        }
        TypedOp::Sorted(SortedOp::Increment { member, by, rule }) => {
            let score = increment(out, facts, sorted::field(member), *by, *rule)?;
            Reply::Values(vec![score.map(sorted::encode_score)])
        }
        TypedOp::Sorted(SortedOp::Remove { members }) => {
            let fields: BTreeSet<Bytes> = members.iter().map(|member| sorted::field(member)).collect();
            out.remove_fields(object, &fields.iter().collect::<Vec<_>>());
            Reply::Integer(fields.iter().filter(|field| sorted::score(object, field, wall_ms).is_some()).count() as i64)
        }
        TypedOp::Sorted(SortedOp::RemoveRange { selection, returns }) => {
            let removed: Vec<Position> = selection.apply(sorted::positions(object, wall_ms), 0);
            let fields: Vec<Bytes> = removed.iter().map(|position| sorted::field(&position.member)).collect();
            out.remove_fields(object, &fields.iter().collect::<Vec<_>>());
            if *returns { Reply::Pairs(sorted::pairs(removed)) } else { Reply::Integer(removed.len() as i64) }
        }
        TypedOp::Sketch(SketchOp::Merge(sketch)) => Reply::Bool(merge(out, facts, sketch)),
        read => answer(read, object, facts.next, 0, wall_ms),
    })
}

/// Writes the values of reserved fields, and removes the increments that the values replace.
fn write_fields(out: &mut Mutations, facts: &Facts, values: BTreeMap<Bytes, Bytes>) {
    if values.is_empty() {
        return;
    }
    let life = generation_for_addition(out, facts, None);
    for (field, payload) in values {
        let resets = facts.object.counts_of(&field).filter_map(|(path, row)| Effect::reset(path, row)).collect();
        let put = Put::Field { stamp: out.mint.stamp, life, payload };
        out.put(Path::new(Component::Field, field), facts.object, put);
        out.floors(resets);
    }
}

/// Plans `ZADD`. An unchanged score is written too, so that the add wins over a concurrent removal.
fn add(out: &mut Mutations, facts: &Facts, members: &[Scored], rule: ScoreRule, counts_changes: bool) -> Reply {
    let mut written: BTreeMap<Bytes, f64> = BTreeMap::new();
    let mut count = 0;
    for (member, score) in members {
        let field = sorted::field(member);
        let old = written.get(&field).copied().or_else(|| sorted::score(facts.object, &field, facts.wall_ms));
        if rule.allows(old, *score) {
            count += i64::from(old.is_none() || counts_changes && old != Some(*score));
            written.insert(field, *score);
        }
    }
    write_fields(out, facts, written.into_iter().map(|(field, score)| (field, sorted::encode_score(score))).collect());
    Reply::Integer(count)
}

/// Plans `ZINCRBY`, and returns the new score unless `rule` forbids the change. An increment that a counter cannot hold
/// is written as a new score, which does not merge with concurrent increments.
fn increment(
    out: &mut Mutations,
    facts: &Facts,
    field: Bytes,
    by: f64,
    rule: ScoreRule,
) -> Result<Option<f64>, RequestError> {
    let Facts { object, wall_ms, .. } = *facts;
    let old = sorted::score(object, &field, wall_ms);
    let counted = sorted::mergeable(by).and_then(|amount| {
        let sum = object.count(Some(&field), wall_ms).unwrap_or(Decimal::ZERO).checked_add(amount)?;
        (INCREMENTS_MAX.negated()..=INCREMENTS_MAX).contains(&sum).then_some((amount, sum))
    });
    let new = counted.and_then(|(_, sum)| sorted::score_with(object, &field, Some(sum), wall_ms));
    let new = new.unwrap_or(old.unwrap_or(0.0) + by);
    if new.is_nan() && (ScoreRule { change: ScoreChange::Any, ..rule }).allows(old, new) {
        return Err(invalid("resulting score is not a number (NaN)"));
    }
    if !rule.allows(old, new) {
        return Ok(None);
    }
    match counted {
        Some((amount, _)) => add_increment(out, facts, Some(&field[..]), amount),
        None => write_fields(out, facts, BTreeMap::from([(field, sorted::encode_score(new))])),
    }
    Ok(Some(new))
}

/// Plans `PFADD` or `PFMERGE`, and returns true if a register rises or the key is new. An unchanged block is written
/// too, so that the add wins over a concurrent deletion.
fn merge(out: &mut Mutations, facts: &Facts, sketch: &Sketch) -> bool {
    let Facts { object, wall_ms, .. } = *facts;
    let (mut values, mut changes) = (BTreeMap::new(), false);
    for number in sketch.numbers() {
        let old = hyperloglog::stored_block(object, number, wall_ms);
        let new = old.iter().fold(sketch.block(number), hyperloglog::maximum);
        changes |= old != Some(new);
        values.insert(hyperloglog::field(number), hyperloglog::encode_block(&new));
    }
    // An empty block makes the key exist.
    if sketch.numbers().is_empty() && Sketch::stored(object, wall_ms).is_none() {
        values.insert(hyperloglog::field(0), Bytes::new());
        changes = true;
    }
    write_fields(out, facts, values);
    changes
}

/// Returns the reply to a retry of an applied write, or `None` if the original reply cannot be reconstructed.
pub(super) fn repeated(op: &TypedOp, object: &Object, wall_ms: u64, traces: &Traces) -> Option<Reply> {
    let wrote = traces.fields(true);
    match op {
        TypedOp::Sorted(SortedOp::Add { rule, counts_changes, .. }) if *rule != ScoreRule::ALWAYS => {
            // `NX` writes only new members, and `GT` and `LT` only changed ones.
            let counts_writes =
                rule.presence == Condition::Absent || *counts_changes && rule.change != ScoreChange::Any;
            if counts_writes { wrote.map(|count| Reply::Integer(count as i64)) } else { Some(Reply::Integer(0)) }
        }
        TypedOp::Sorted(SortedOp::Increment { member, rule, .. }) => {
            let was_applied = *rule == ScoreRule::ALWAYS || wrote? > 0;
            let score = was_applied.then(|| sorted::score(object, &sorted::field(member), wall_ms).unwrap_or(0.0));
            Some(Reply::Values(vec![score.map(sorted::encode_score)]))
        }
        // The scores of the removed members are gone.
        TypedOp::Sorted(SortedOp::RemoveRange { returns: true, .. }) => {
            (wrote? + traces.fields(false)? == 0).then(|| Reply::Pairs(Vec::new()))
        }
        TypedOp::Sorted(_) => Some(Reply::Integer(0)),
        TypedOp::Sketch(_) => Some(Reply::Bool(wrote != Some(0))),
    }
}
