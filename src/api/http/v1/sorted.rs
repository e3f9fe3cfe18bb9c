//! The JSON forms of sorted sets, and their translation to operations.

use std::ops::Bound;

use serde::{Deserialize, Serialize};
use utoipa::openapi::{OneOfBuilder, Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::blob::Blob;
use super::problem::Problem;
use super::query;
use super::receipt::Receipt;
use crate::data::op::Op;
use crate::data::sorted::{self, Range, ScoreRule, Selection, SortedOp};

/// A score. JSON has no infinite numbers, so those are the strings `inf` and `-inf`. A request may give any number as a
/// string.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "a number, \"inf\" or \"-inf\"")]
pub(super) enum Score {
    Number(f64),
    Text(String),
}

impl Score {
    pub fn new(score: f64) -> Self {
        if score.is_finite() { Self::Number(score) } else { Self::Text(sorted::format_score(score)) }
    }

    fn value(self) -> Result<f64, Problem> {
        match self {
            Self::Number(score) => Ok(score),
            Self::Text(text) => sorted::parse_score(text.as_bytes())
                .ok_or_else(|| Problem::unprocessable(format!("a score is a number, inf or -inf; not '{text}'"))),
        }
    }
}

/// A member of a sorted set.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Scored {
    pub member: Blob,
    pub score: Score,
}

/// Members of a sorted set, in the order of their scores.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Ranking {
    pub ranking: Vec<Scored>,
    pub receipt: Receipt,
}

/// A member's score after an increment.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewScore {
    /// Null after a retry if the member has since been removed.
    #[schema(required = true)]
    pub score: Option<Score>,
    pub receipt: Receipt,
}

/// The result of a change to a sorted set: `NewScore` after an increment, otherwise `Changed`.
pub(super) struct SortedSetWritten;

impl PartialSchema for SortedSetWritten {
    fn schema() -> RefOr<Schema> {
        OneOfBuilder::new().item(Ref::from_schema_name("Changed")).item(Ref::from_schema_name("NewScore")).into()
    }
}

impl ToSchema for SortedSetWritten {}

/// Builds the operation that reads the members whose scores are within the inclusive `bounds`.
pub(super) fn range(bounds: [Option<Score>; 2], reverse: bool, offset: u32, limit: Option<u32>) -> Result<Op, Problem> {
    let bound = |score: Option<Score>| score.map_or(Ok(Bound::Unbounded), |score| score.value().map(Bound::Included));
    let range = match bounds {
        [None, None] => Range::ALL,
        [min, max] => Range::Score(bound(min)?, bound(max)?),
    };
    let limit = Some(query::page_limit(limit)?.into());
    Ok(SortedOp::Range { selection: Selection { range, reverse, offset: offset.into(), limit } }.into())
}

pub(super) fn score(member: &Blob) -> Op {
    SortedOp::Scores { members: vec![member.0.clone()] }.into()
}

pub(super) fn add(members: Vec<Scored>) -> Result<Op, Problem> {
    let members = members.into_iter().map(|scored| Ok((scored.member.0, scored.score.value()?)));
    let members = members.collect::<Result<_, Problem>>()?;
    Ok(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into())
}

pub(super) fn remove(members: Vec<Blob>) -> Op {
    SortedOp::Remove { members: Blob::into_bytes(members) }.into()
}

pub(super) fn increment(member: Blob, by: Score) -> Result<Op, Problem> {
    Ok(SortedOp::Increment { member: member.0, by: by.value()?, rule: ScoreRule::ALWAYS }.into())
}
