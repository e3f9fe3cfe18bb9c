//! The simulated workload of sorted sets and HyperLogLogs.
//!
//! | Letter | Key |
//! |---|---|
//! | `z` | a sorted set whose scores are written and removed; every written score is unique |
//! | `w` | a sorted set whose scores are only incremented |
//! | `p` | a queue: every member is added once, and members are popped |
//! | `g` | a HyperLogLog |
//! | `y` | any operation of these types and of hashes, with expiry; only convergence and the index are checked |

use std::ops::Bound;

use bytes::Bytes;

use super::random::Random;
use crate::data::decimal::Decimal;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::op::{Condition, DeadlineCondition, Op, SetExpiry};
use crate::data::path::PLACES;
use crate::data::sorted::{Range, ScoreChange, ScoreRule, Selection, SortedOp};

/// The first letters of the keys that this workload uses.
pub(super) const KINDS: &[u8] = b"zwpgy";

/// The number of distinct members of a sorted set, except a queue.
const MEMBERS: u64 = 6;
/// A score in a `z` key is `random(0..LEVELS) * SPACING + number`. The operation's `number` makes the score unique.
const LEVELS: u64 = 16;
const SPACING: u64 = 1 << 20;

fn member(random: &mut Random) -> Bytes {
    format!("m{}", random.below(MEMBERS)).into()
}

/// Draws a random range query for a sorted set whose scores lie roughly in `0..scale`.
fn selection(random: &mut Random, scale: u64) -> Selection {
    let range = match random.below(6) {
        0 | 1 => Range::ALL,
        2 => Range::Rank(random.below(8) as i64 - 4, random.below(8) as i64 - 4),
        3 => Range::Name(Bound::Excluded(member(random)), Bound::Unbounded),
        _ => Range::Score(Bound::Included(random.below(scale / 2) as f64), Bound::Excluded(random.below(scale) as f64)),
    };
    let limit = random.chance(700_000).then(|| random.between(1, 3));
    Selection { range, reverse: random.chance(500_000), offset: u64::from(random.chance(150_000)), limit }
}

fn add(member: Bytes, score: u64) -> SortedOp {
    SortedOp::Add { members: vec![(member, score as f64)], rule: ScoreRule::ALWAYS, counts_changes: false }
}

fn increment(random: &mut Random) -> SortedOp {
    SortedOp::Increment { member: member(random), by: random.between(1, 9) as f64, rule: ScoreRule::ALWAYS }
}

/// Draws an operation for a key whose first letter is `kind`. `number` makes written values unique.
pub(super) fn draw(random: &mut Random, kind: u8, number: usize, wall_ms: u64) -> Op {
    let unique = number as u64;
    let op = match (kind, random.below(10)) {
        (b'z' | b'w', 0) => SortedOp::Scores { members: vec![member(random), member(random)] },
        (b'z', 1..=3) => SortedOp::Range { selection: selection(random, LEVELS * SPACING) },
        (b'z', 4 | 5) => SortedOp::Remove { members: vec![member(random)] },
        (b'z', _) => add(member(random), random.below(LEVELS) * SPACING + unique),
        (b'w', 1 | 2) => SortedOp::Range { selection: selection(random, 200) },
        (b'w', _) => increment(random),
        (b'p', 0..=5) => add(format!("job {number}").into(), random.below(LEVELS)),
        (b'p', _) => {
            let selection = Selection { reverse: random.chance(300_000), ..Selection::lowest(random.between(1, 2)) };
            SortedOp::RemoveRange { selection, returns: true }
        }
        (b'g', 0 | 1) => return Op::from(SketchOp::Registers),
        (b'g', _) => return Op::from(SketchOp::Merge(Sketch::of([unique.to_be_bytes()]))),
        _ => return anything(random, unique, wall_ms),
    };
    op.into()
}

fn anything(random: &mut Random, unique: u64, wall_ms: u64) -> Op {
    let presence = *random.pick(&[Condition::Always, Condition::Always, Condition::Absent, Condition::Present]);
    let change = *random.pick(&[ScoreChange::Any, ScoreChange::Any, ScoreChange::Greater, ScoreChange::Less]);
    let rule = ScoreRule { presence, change };
    let score = *random.pick(&[0.0, 1.0, 2.5, 7.0, 20.0, -3.0, 1e30, f64::INFINITY, f64::NEG_INFINITY]);
    let op = match random.below(36) {
        0 => return Op::Kinds,
        1 => return Op::Delete,
        2..=4 => {
            let at_ms = random.chance(800_000).then_some(wall_ms + random.between(0, 3_000));
            return Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
        }
        5 => return Op::HashPageRemove { from: random.below(PLACES), limit: random.between(1, 5) as u32 },
        6 => return Op::HashIncrement { field: member(random), by: Decimal::from_integer(1), integer: true },
        7 if random.chance(300_000) => {
            return Op::Set {
                value: "text".into(),
                expiry: SetExpiry::Never,
                condition: Condition::Always,
                old: false,
            };
        }
        8 => return Op::from(SketchOp::Merge(Sketch::of([(unique % 3).to_be_bytes()]))),
        9 => return Op::from(SketchOp::Count),
        10 | 11 => SortedOp::Range { selection: selection(random, 20) },
        12 => SortedOp::Count { range: selection(random, 20).range },
        13 => SortedOp::Rank { member: member(random), reverse: random.chance(500_000) },
        14 => SortedOp::Pick { count: random.between(1, 3) as u32, seed: random.draw() },
        15 => SortedOp::Page { from: random.below(PLACES), limit: random.between(1, 3) as u32 },
        16 | 17 => SortedOp::Remove { members: vec![member(random)] },
        18 | 19 => SortedOp::RemoveRange { selection: selection(random, 20), returns: random.chance(500_000) },
        20 | 21 => SortedOp::Increment { member: member(random), by: score, rule },
        22..=28 => increment(random),
        _ => {
            SortedOp::Add { members: vec![(member(random), score), (member(random), 4.0)], rule, counts_changes: true }
        }
    };
    op.into()
}
