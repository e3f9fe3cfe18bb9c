//! Sorted sets, whose members are stored as reserved hash fields. `docs/design/sorted-sets.md` describes the design.
//!
//! Every write first reads the key at the request's read level and takes its expiry from that read. Unlike `SADD`, it
//! is therefore never rewritten under another expiry afterwards.

pub(crate) mod range_walk;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::counter::add_increment;
use super::hash::write_fields;
use super::needs::{Handling, OwnRows, Placement, PreRead};
use super::set::pick;
use super::walk::{Walk, WalkLimits};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, check_sizes, distinct, page};
use crate::data::collect::CollectTree;
use crate::data::decimal::Decimal;
use crate::data::failure::Invalid;
use crate::data::object::Object;
use crate::data::op::{Condition, Reply, RequestError};
use crate::data::path::place_order;
use crate::data::sorted::{
    self, MEMBER_BYTES_MAX, Position, Range, ScoreChange, ScoreRule, Scored, Selection, SortedOp,
};
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::{Collection, Scope};
use range_walk::RangeWalk;

const ROWS: OwnRows = OwnRows::Of(Type::SortedSet);

/// The limit on the sum of a member's increments: 10^20. It leaves room for the sums of concurrent writers.
const INCREMENTS_MAX: Decimal = Decimal(10_i128.pow(37));

impl DataType for SortedOp {
    fn needs(&self) -> Needs {
        let write = |commutes: bool| {
            let needs = Needs::write(ROWS, if commutes { PreRead::Observes } else { PreRead::Conditional });
            Needs { access: self.access(), placement: Placement::FromPreRead, ..needs }
        };
        match self {
            Self::Add { rule, .. } => write(*rule == ScoreRule::ALWAYS),
            Self::Increment { by, rule, .. } => {
                write(*rule == ScoreRule::ALWAYS && sorted::mergeable(*by).is_some()).with(Handling::Increments)
            }
            Self::Remove { .. } => write(true),
            Self::RemoveRange { .. } => write(false),
            Self::Page { from, .. } => Needs::page(ROWS, *from, false),
            Self::Count { range } if *range == Range::ALL => Needs::read(ROWS).with(Handling::Counts),
            Self::Scores { .. } | Self::Range { .. } | Self::Count { .. } | Self::Rank { .. } | Self::Pick { .. } => {
                Needs::read(ROWS)
            }
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        if self.has_nan() {
            return Err(RequestError::NotFloat);
        }
        let size = self.named().into_iter().flatten().map(Bytes::len).max().unwrap_or(0);
        check_sizes([size], options)?;
        if size > MEMBER_BYTES_MAX {
            let (size, limit) = (size as u64, MEMBER_BYTES_MAX as u64);
            return Err(Invalid::MemberTooLarge { size, limit }.into());
        }
        match self {
            Self::Add { members, rule: ScoreRule::ALWAYS, .. } => {
                check_count(distinct(members.iter().map(|(member, _)| member)), options.message_bytes_max)
            }
            _ => Ok(()),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        match (self, self.named()) {
            (Self::Page { from, limit }, _) => page(Collection::Fields, *from, *limit),
            (_, Some(members)) => Scope::Fields(members.into_iter().map(|member| sorted::field(member)).collect()),
            (_, None) => Scope::AllFields,
        }
    }

    fn walk(&self, limits: WalkLimits) -> Option<Walk> {
        RangeWalk::new(self, limits.whole_entries).map(Box::new).map(Walk::Sorted)
    }

    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        match self {
            Self::Add { .. } | Self::Increment { .. } if !self.needs().is_conditional() => false,
            _ => {
                self.named().is_none_or(|members| members.iter().any(|member| score(object, member, wall_ms).is_none()))
            }
        }
    }

    fn answer(&self, &Found { object, next, skipped, wall_ms, .. }: &Found) -> Reply {
        let positions = || sorted::positions(object, wall_ms);
        match self {
            Self::Range { selection } => Reply::Pairs(sorted::pairs(selection.apply(positions(), skipped))),
            Self::Count { range } => {
                let listed = positions().iter().filter(|position| range.admits(position)).count();
                let ranks = Selection::new(range.clone()).ranks(skipped + listed as u64);
                Reply::Integer((ranks.end - ranks.start) as i64)
            }
            Self::Rank { member, reverse } => {
                let own = sorted::position(object, &sorted::field(member), wall_ms);
                sorted::rank_reply(own.map(|own| {
                    let earlier = positions().iter().filter(|other| other.precedes(&own, *reverse)).count();
                    (skipped + earlier as u64, own.score())
                }))
            }
            Self::Page { .. } => {
                let mut page = positions();
                page.sort_by_cached_key(|position| place_order(&sorted::field(&position.member)));
                Reply::PairPage { pairs: sorted::pairs(page), next }
            }
            Self::Pick { count, seed } => Reply::Pairs(sorted::pairs(pick(positions(), *count, false, *seed))),
            Self::Scores { members } => Reply::Values(
                members.iter().map(|member| score(object, member, wall_ms).map(sorted::encode_score)).collect(),
            ),
            Self::Add { .. } | Self::Increment { .. } | Self::Remove { .. } | Self::RemoveRange { .. } => {
                unreachable!("a mutation is planned, not answered")
            }
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let Facts { object, wall_ms, .. } = *facts;
        Ok(match self {
            Self::Add { members, rule, counts_changes } => add(out, facts, members, *rule, *counts_changes),
            Self::Increment { member, by, rule } => {
                let score = increment(out, facts, sorted::field(member), *by, *rule)?;
                Reply::Values(vec![score.map(sorted::encode_score)])
            }
            Self::Remove { members } => {
                let fields: BTreeSet<Bytes> = members.iter().map(|member| sorted::field(member)).collect_tree();
                out.remove_fields(object, &fields.iter().collect::<Vec<_>>());
                Reply::Integer(
                    fields.iter().filter(|field| sorted::score(object, field, wall_ms).is_some()).count() as i64
                )
            }
            Self::RemoveRange { selection, returns } => {
                let removed: Vec<Position> = selection.apply(sorted::positions(object, wall_ms), 0);
                let fields: Vec<Bytes> = removed.iter().map(|position| sorted::field(&position.member)).collect();
                out.remove_fields(object, &fields.iter().collect::<Vec<_>>());
                if *returns { Reply::Pairs(sorted::pairs(removed)) } else { Reply::Integer(removed.len() as i64) }
            }
            _ => self.answer(&facts.found()),
        })
    }

    fn duplicate_reply(&self, &Found { object, wall_ms, .. }: &Found, traces: &Traces) -> Option<Reply> {
        let wrote = traces.fields(true);
        match self {
            Self::Add { rule, counts_changes, .. } if *rule != ScoreRule::ALWAYS => {
                // `NX` writes only new members, and `GT` and `LT` only changed ones.
                let counts_writes =
                    rule.presence == Condition::Absent || *counts_changes && rule.change != ScoreChange::Any;
                if counts_writes { wrote.map(|count| Reply::Integer(count as i64)) } else { Some(Reply::Integer(0)) }
            }
            Self::Increment { member, rule, .. } => {
                let was_applied = *rule == ScoreRule::ALWAYS || wrote? > 0;
                let score = was_applied.then(|| score(object, member, wall_ms).unwrap_or(0.0));
                Some(Reply::Values(vec![score.map(sorted::encode_score)]))
            }
            // The scores of the removed members are gone.
            Self::RemoveRange { returns: true, .. } => {
                (wrote? + traces.fields(false)? == 0).then(|| Reply::Pairs(Vec::new()))
            }
            _ => Some(Reply::Integer(0)),
        }
    }
}

fn score(object: &Object, member: &[u8], wall_ms: u64) -> Option<f64> {
    sorted::score(object, &sorted::field(member), wall_ms)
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
    write_fields(
        out,
        facts,
        written.into_iter().map(|(field, score)| (field, sorted::encode_score(score))).collect_tree(),
    );
    Reply::Integer(count)
}

/// Plans `ZINCRBY`, and returns the new score unless `rule` forbids the change. If the member's counter cannot
/// represent the increment or the sum, the new score is written instead, and does not merge with concurrent increments.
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
        return Err(Invalid::NanScore.into());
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
