//! Sorted sets: their operations, the order of their members, and the value of their rows.
//!
//! A member is stored like a hash field (see [`types`](super::types)). Its score is the last written double plus the
//! sum of the increments since that write. `docs/design/sorted-sets.md` describes the design.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::decimal::Decimal;
use super::object::Object;
use super::op::{Access, Condition, Reply};
use super::types::{FIELD_COMPONENTS, Type};

/// The maximum length of a member. A reply to a range read may hold a member three times, and must fit in a message.
pub(crate) const MEMBER_BYTES_MAX: usize = 1 << 20;

/// A member of a sorted set with its score.
pub type Scored = (Bytes, f64);

/// A part of a sorted set.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Range {
    /// The members with ranks from the first number to the second, both included. Rank 0 is the first member, and
    /// rank -1 the last.
    Rank(i64, i64),
    /// The members whose scores are between a lower and an upper bound.
    Score(Bound<f64>, Bound<f64>),
    /// The members whose names, compared as bytes, are between a lower and an upper bound.
    Name(Bound<Bytes>, Bound<Bytes>),
}

impl Range {
    /// Every member.
    pub const ALL: Range = Range::Rank(0, -1);

    /// Returns true if the bounds on scores or names admit this member. A range of ranks has no such bounds.
    pub(crate) fn admits(&self, position: &Position) -> bool {
        match self {
            Range::Rank(..) => true,
            Range::Score(min, max) => (*min, *max).contains(&position.score()),
            Range::Name(min, max) => RangeBounds::<Bytes>::contains(&(min.as_ref(), max.as_ref()), &position.member),
        }
    }

    fn has_nan(&self) -> bool {
        let is_nan = |bound: &Bound<f64>| matches!(bound, Bound::Included(at) | Bound::Excluded(at) if at.is_nan());
        matches!(self, Range::Score(min, max) if is_nan(min) || is_nan(max))
    }
}

/// The members that a range query returns, and their order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// The part of the set.
    pub range: Range,
    /// True to order and rank the members from the highest score to the lowest.
    pub reverse: bool,
    /// The number of members to skip at the start of the range.
    pub offset: u64,
    /// The maximum number of members, or `None` for all members of the range.
    pub limit: Option<u64>,
}

impl Selection {
    /// Selects all members of `range`, lowest score first.
    pub fn new(range: Range) -> Self {
        Self { range, reverse: false, offset: 0, limit: None }
    }

    /// Selects the `count` members with the lowest scores, lowest first.
    pub fn lowest(count: u64) -> Self {
        Self { limit: Some(count), ..Self::new(Range::ALL) }
    }

    /// Selects the `count` members with the highest scores, highest first.
    pub fn highest(count: u64) -> Self {
        Self { reverse: true, ..Self::lowest(count) }
    }

    /// Returns the selected members among `positions`, which are in ascending order. The caller may omit members from
    /// the start of the range if the selection would not return them; `skipped` is the number omitted.
    pub(crate) fn apply(&self, mut positions: Vec<Position>, skipped: u64) -> Vec<Position> {
        positions.retain(|position| self.range.admits(position));
        if self.reverse {
            positions.reverse();
        }
        let ranks = self.ranks(skipped + positions.len() as u64);
        (skipped..).zip(positions).filter(|(rank, _)| ranks.contains(rank)).map(|(_, position)| position).collect()
    }

    /// Returns the ranks that are selected, in the selection's order, if its range admits `length` members.
    pub(crate) fn ranks(&self, length: u64) -> std::ops::Range<u64> {
        let length = i128::from(length);
        let rank = |rank: i64| if rank < 0 { length + i128::from(rank) } else { i128::from(rank) };
        let (start, end) = match self.range {
            Range::Rank(start, stop) => (rank(start).max(0), rank(stop) + 1),
            _ => (0, length),
        };
        let start = start + i128::from(self.offset);
        let end = self.limit.map_or(end, |limit| end.min(start + i128::from(limit)));
        let start = start.min(length);
        start as u64..end.clamp(start, length) as u64
    }
}

/// The conditions under which `ZADD` writes a member's score. They are best effort, like [`Condition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScoreRule {
    /// The condition on the member's presence (`NX`, `XX`).
    pub presence: Condition,
    /// The condition on the new score of a member that is present (`GT`, `LT`).
    pub change: ScoreChange,
}

/// A condition on how a member's score changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScoreChange {
    /// The new score may be any number.
    Any,
    /// The new score must be greater than the current one.
    Greater,
    /// The new score must be less than the current one.
    Less,
}

impl ScoreRule {
    /// Write unconditionally.
    pub const ALWAYS: Self = Self { presence: Condition::Always, change: ScoreChange::Any };

    /// Returns true if a member with the score `old` may get the score `new`.
    pub(crate) fn allows(self, old: Option<f64>, new: f64) -> bool {
        let Some(old) = old else { return self.presence != Condition::Present };
        self.presence != Condition::Absent
            && match self.change {
                ScoreChange::Any => true,
                ScoreChange::Greater => new > old,
                ScoreChange::Less => new < old,
            }
    }
}

/// An operation on a sorted set. It is encoded by position, so a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum SortedOp {
    /// Writes scores. Returns [`Reply::Integer`]: the number of new members, plus the number of changed scores if
    /// `counts_changes` is set.
    Add { members: Vec<Scored>, rule: ScoreRule, counts_changes: bool },
    /// Adds to a score. [`scores_of`] decodes the reply to one entry: the new score, or `None` if `rule` forbids it.
    Increment { member: Bytes, by: f64, rule: ScoreRule },
    /// Removes members. Returns [`Reply::Integer`]: the number of members that were present.
    Remove { members: Vec<Bytes> },
    /// Removes the selected members. If `returns` is set, the reply lists them (decode it with [`members_of`]);
    /// otherwise it is their number as [`Reply::Integer`].
    RemoveRange { selection: Selection, returns: bool },
    /// Returns the members' scores. Decode the reply with [`scores_of`].
    Scores { members: Vec<Bytes> },
    /// Returns the selected members. Decode the reply with [`members_of`].
    Range { selection: Selection },
    /// Returns the number of members in a range as [`Reply::Integer`].
    Count { range: Range },
    /// Returns a member's rank and score. Decode the reply with [`rank_of`].
    Rank { member: Bytes, reverse: bool },
    /// Returns one page of members in hash order, from cursor `from` (0 at first). Decode the reply with [`page_of`].
    Page { from: u64, limit: u32 },
    /// Returns up to `count` distinct pseudo-randomly chosen members. Decode the reply with [`members_of`].
    Pick { count: u32, seed: u64 },
}

impl SortedOp {
    pub(crate) fn access(&self) -> Access {
        match self {
            SortedOp::Add { .. } | SortedOp::Increment { .. } => Access::Write,
            SortedOp::Remove { .. } | SortedOp::RemoveRange { .. } => Access::Remove,
            _ => Access::Read,
        }
    }

    /// Returns the members that the operation names, or `None` if it selects members by range, rank, page or at random.
    pub(crate) fn named(&self) -> Option<Vec<&Bytes>> {
        match self {
            SortedOp::Add { members, .. } => Some(members.iter().map(|(member, _)| member).collect()),
            SortedOp::Increment { member, .. } => Some(vec![member]),
            SortedOp::Remove { members } | SortedOp::Scores { members } => Some(members.iter().collect()),
            _ => None,
        }
    }

    /// Returns true if a score, an increment or a bound is not a number.
    pub(crate) fn has_nan(&self) -> bool {
        match self {
            SortedOp::Add { members, .. } => members.iter().any(|(_, score)| score.is_nan()),
            SortedOp::Increment { by, .. } => by.is_nan(),
            SortedOp::RemoveRange { selection, .. } | SortedOp::Range { selection } => selection.range.has_nan(),
            SortedOp::Count { range } => range.has_nan(),
            _ => false,
        }
    }
}

/// A member's place in the order of its set: by score, then by name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The score, transformed so that the integers have the order of the scores.
    pub order: u64,
    pub member: Bytes,
}

const SIGN: u64 = 1 << 63;

impl Position {
    pub fn new(score: f64, member: Bytes) -> Self {
        // Adding zero turns -0 into 0, which must be the same score.
        let bits = (score + 0.0).to_bits();
        Self { order: if bits & SIGN == 0 { bits | SIGN } else { !bits }, member }
    }

    pub fn score(&self) -> f64 {
        f64::from_bits(if self.order & SIGN == 0 { !self.order } else { self.order & !SIGN })
    }

    /// Returns true if this position comes before `other`, in descending order if `reverse` is set.
    pub fn precedes(&self, other: &Position, reverse: bool) -> bool {
        if reverse { self > other } else { self < other }
    }

    pub fn scored(self) -> Scored {
        let score = self.score();
        (self.member, score)
    }
}

/// Returns the field name under which `member` is stored.
pub(crate) fn field(member: &[u8]) -> Bytes {
    Type::SortedSet.field(member)
}

/// Encodes a score as it is stored and sent: the big-endian bytes of the double.
pub(crate) fn encode_score(score: f64) -> Bytes {
    Bytes::copy_from_slice(&(score + 0.0).to_be_bytes())
}

pub(crate) fn decode_score(bytes: &[u8]) -> Option<f64> {
    Some(f64::from_be_bytes(bytes.try_into().ok()?)).filter(|score| !score.is_nan())
}

/// Returns the score of the member that is stored under `field`, or `None` if the member is absent.
pub(crate) fn score(object: &Object, field: &[u8], wall_ms: u64) -> Option<f64> {
    score_with(object, field, object.count(Some(field), wall_ms), wall_ms)
}

/// Like [`score`], but adds the given `increments` to the last written score instead of the stored increments.
pub(crate) fn score_with(object: &Object, field: &[u8], increments: Option<Decimal>, wall_ms: u64) -> Option<f64> {
    let written = object.register(Some(field), wall_ms).and_then(|register| register.payload.as_ref());
    let written = written.map(|payload| decode_score(payload).unwrap_or(0.0));
    let Some(increments) = increments else { return written };
    // Converting through text rounds once, to the nearest double.
    Some(written.unwrap_or(0.0) + increments.to_string().parse::<f64>().unwrap_or(0.0))
}

/// An increment of at least this magnitude may be rounded to a [`Decimal`]. A smaller one must convert without loss.
const ROUNDED_INCREMENT_MIN: f64 = 1e-9;

/// Converts `by` to a [`Decimal`], the form in which concurrent increments add up. Returns `None` if `by` is out of
/// range, or is below [`ROUNDED_INCREMENT_MIN`] in magnitude and would lose digits.
pub(crate) fn mergeable(by: f64) -> Option<Decimal> {
    let amount = Decimal::parse(format!("{by:e}").as_bytes())?;
    (by.abs() >= ROUNDED_INCREMENT_MIN || amount.to_string().parse::<f64>() == Ok(by)).then_some(amount)
}

/// Returns the names of the fields of `object` that store members, live or not.
pub(crate) fn fields(object: &Object) -> BTreeSet<Bytes> {
    let paths = FIELD_COMPONENTS.iter().flat_map(|component| object.of(*component));
    paths.filter_map(|(path, _)| path.field()).filter(|field| Type::of_field(field) == Type::SortedSet).collect()
}

/// Returns the position of the member that is stored under `field`, or `None` if the member is absent.
pub(crate) fn position(object: &Object, field: &Bytes, wall_ms: u64) -> Option<Position> {
    Some(Position::new(score(object, field, wall_ms)?, Type::SortedSet.entry(field)?))
}

/// Returns the live members in ascending order.
pub(crate) fn positions(object: &Object, wall_ms: u64) -> Vec<Position> {
    let mut all: Vec<Position> = fields(object).iter().filter_map(|field| position(object, field, wall_ms)).collect();
    all.sort_unstable();
    all
}

/// Parses a score: a decimal number or an infinity. Returns `None` for NaN and for a number that a double cannot hold.
pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let score: f64 = text.parse().ok()?;
    let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
    let has_digits = mantissa.bytes().any(|byte| (b'1'..=b'9').contains(&byte));
    let is_out_of_range = has_digits && (score.is_infinite() || score == 0.0);
    (!score.is_nan() && !is_out_of_range).then_some(score)
}

/// Formats a score with the fewest digits that identify it. Infinities are `inf` and `-inf`.
pub(crate) fn format_score(score: f64) -> String {
    if score == 0.0 || score.is_infinite() || (1e-5..1e17).contains(&score.abs()) {
        return score.to_string();
    }
    let text = format!("{score:e}");
    if text.contains("e-") { text } else { text.replace('e', "e+") }
}

/// Encodes members for [`Reply::Pairs`] or [`Reply::PairPage`].
pub(crate) fn pairs(positions: Vec<Position>) -> Vec<(Bytes, Bytes)> {
    positions.into_iter().map(Position::scored).map(|(member, score)| (member, encode_score(score))).collect()
}

fn decode_pairs(pairs: &[(Bytes, Bytes)]) -> Option<Vec<Scored>> {
    pairs.iter().map(|(member, score)| Some((member.clone(), decode_score(score)?))).collect()
}

/// Returns the members in a reply to [`SortedOp::Range`], [`SortedOp::RemoveRange`] or [`SortedOp::Pick`].
pub(crate) fn members_of(reply: &Reply) -> Option<Vec<Scored>> {
    let Reply::Pairs(pairs) = reply else { return None };
    decode_pairs(pairs)
}

/// Returns the members and the cursor of the next page in a reply to [`SortedOp::Page`].
pub(crate) fn page_of(reply: &Reply) -> Option<(Vec<Scored>, Option<u64>)> {
    let Reply::PairPage { pairs, next } = reply else { return None };
    Some((decode_pairs(pairs)?, *next))
}

/// Returns the scores in a reply to [`SortedOp::Scores`] or [`SortedOp::Increment`].
pub(crate) fn scores_of(reply: &Reply) -> Option<Vec<Option<f64>>> {
    let Reply::Values(values) = reply else { return None };
    Some(values.iter().map(|value| value.as_deref().and_then(decode_score)).collect())
}

/// Returns the reply to [`SortedOp::Rank`].
pub(crate) fn rank_reply(ranked: Option<(u64, f64)>) -> Reply {
    let values = ranked.map(|(rank, score)| [Bytes::copy_from_slice(&rank.to_be_bytes()), encode_score(score)]);
    Reply::Values(values.into_iter().flatten().map(Some).collect())
}

/// Returns the rank and score in a reply to [`SortedOp::Rank`]. The inner value is `None` if the member is absent.
pub(crate) fn rank_of(reply: &Reply) -> Option<Option<(u64, f64)>> {
    let Reply::Values(values) = reply else { return None };
    match &values[..] {
        [] => Some(None),
        [Some(rank), Some(score)] => Some(Some((u64::from_be_bytes(rank[..].try_into().ok()?), decode_score(score)?))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_have_the_order_of_their_scores() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -5e-324, 0.0, 5e-324, 1.0, f64::MAX, f64::INFINITY];
        let positions = scores.map(|score| Position::new(score, Bytes::new()));
        assert!(positions.is_sorted_by(|one, two| one < two));
        assert_eq!(positions.map(|position| position.score()), scores);
        assert_eq!(Position::new(-0.0, Bytes::new()), Position::new(0.0, Bytes::new()));
    }

    #[test]
    fn the_stored_score_is_part_of_the_store_format() {
        assert_eq!(&encode_score(1.5)[..], [0x3f, 0xf8, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&encode_score(f64::NEG_INFINITY)[..], [0xff, 0xf0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&encode_score(-0.0)[..], [0; 8]);
    }

    #[test]
    fn scores_are_parsed_and_printed() {
        for (text, printed) in [
            ("1.50", "1.5"),
            ("+inf", "inf"),
            ("-Infinity", "-inf"),
            ("1e3", "1000"),
            ("1e21", "1e+21"),
            ("0.1", "0.1"),
            ("0e9", "0"),
            ("-2.5e-9", "-2.5e-9"),
        ] {
            assert_eq!(parse_score(text.as_bytes()).map(format_score).as_deref(), Some(printed), "{text}");
        }
        for text in ["", "nan", " 1", "1 ", "one", "1e999", "1e-999"] {
            assert_eq!(parse_score(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn only_increments_that_fit_a_counter_merge() {
        for by in [0.0, 1.0, -0.1, 1e-17, 1e18, 0.012_345_678_901_234_567] {
            assert!(mergeable(by).is_some(), "{by}");
        }
        for by in [f64::INFINITY, -1e30, 1e-18, 1.234_567_890_123e-12, 1e-300] {
            assert_eq!(mergeable(by), None, "{by}");
        }
    }
}
