//! The simulated workload: random operations of every data type on a few keys.
//!
//! A key's first letter determines its operations, and therefore which checker verifies it:
//!
//! | Letter | Key |
//! |---|---|
//! | `c`, `d`, `t` | a counter that is never deleted; that is deleted; that is set to 0 |
//! | `r`, `e` | a string; a string with expiry times |
//! | `s`, `f`, `m` | a set; a flag; siblings |
//! | `h`, `i`, `u` | a hash of strings; of counters; of counters that are set to 0 |
//! | `a`, `b` | not keys: the length of a hash (`h`, `vh`); of a sorted set (`z`, `vz`) |
//! | `k` | a key that alternates between a string and a set |
//! | `l` | a rate limiter |
//! | `j`, `q`, `n` | not keys: Redis clients (`redis`) |
//! | `z`, `w`, `p`, `g`, `y` | sorted sets and HyperLogLogs (`typed_load`) |
//! | `v` | a set (`vs`), hash (`vh`) or sorted set (`vz`) that is emptied, refilled and given a TTL |
//! | `x` | any operation, with expiry; only convergence is checked |

use std::collections::BTreeMap;

use bytes::Bytes;

use super::random::Random;
use super::typed_load;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, SetExpiry};
use crate::data::path::PLACES;
use crate::data::sorted::{Range, SortedOp};

pub const KINDS: &[u8] = b"cdsrmhifx";

/// The share of the operations on sets, hashes and sorted sets that go to a key with a TTL, in parts per million.
const EXPIRING_PPM: u32 = 200_000;

/// For each key, the context token and sibling values that a client last read.
pub type SiblingsRead = BTreeMap<Key, (Bytes, Vec<Bytes>)>;

pub fn consistency(random: &mut Random, replicas: u8, zones: usize) -> Consistency {
    let usual = Consistency::default();
    let strict = Consistency { owners_only: true, ..usual };
    if zones > 1 && random.chance(400_000) {
        let base = *random.pick(&[usual, strict]);
        return match random.below(7) {
            0 | 1 => Consistency { write: Level::EachQuorum, read: Level::LocalQuorum, ..base },
            2 => Consistency { write: Level::LocalQuorum, read: Level::EachQuorum, ..base },
            3 => Consistency { write: Level::LocalQuorum, read: Level::LocalQuorum, ..base },
            4 => Consistency { durable: Some(Level::EachQuorum), ..base },
            5 => Consistency { write: Level::LocalQuorum, durable: Some(Level::LocalQuorum), ..base },
            _ => Consistency { zones: replicas.min(2), ..base },
        };
    }
    match random.below(20) {
        0 | 1 => Consistency::ONE,
        2 => Consistency { write: Level::Any, read: Level::Count(1), ..usual },
        3 => Consistency { write: Level::All, ..usual },
        4 => Consistency { read: Level::All, ..usual },
        5 => Consistency { durable: Some(Level::Quorum), ..usual },
        6 => Consistency { durable: Some(Level::Count(1)), ..strict },
        7 => Consistency { write: Level::Count(replicas.min(2)), read: Level::Count(1), ..usual },
        8..=13 => strict,
        _ => usual,
    }
}

/// Draws a random key and an operation for it. `kinds` lists the allowed first letters of the key, which select its
/// data type, and `keys` is the number of keys per letter. For a sibling write, also returns the values that it
/// replaces. `number` makes written values unique.
pub fn draw(
    random: &mut Random,
    kinds: &[u8],
    keys: u64,
    number: usize,
    wall_ms: u64,
    read: &SiblingsRead,
) -> (Key, Op, Vec<Bytes>) {
    let kind = *random.pick(kinds);
    if matches!(kind, b'a' | b'b') {
        let (letter, op) =
            if kind == b'a' { ('h', Op::HashLength) } else { ('z', Op::from(SortedOp::Count { range: Range::ALL })) };
        let prefix = if random.chance(EXPIRING_PPM) { "v" } else { "" };
        return (Key::new(format!("{prefix}{letter}{}", random.skewed(keys))), op, Vec::new());
    }
    if kind == b'v' || b"shz".contains(&kind) && random.chance(EXPIRING_PPM) {
        let kind = if kind == b'v' { *random.pick(b"hhs") } else { kind };
        let key = Key::new(format!("v{}{}", kind as char, random.skewed(keys)));
        return (key, on_expiring_collection(random, kind, number, wall_ms), Vec::new());
    }
    let key = Key::new(format!("{}{}", kind as char, random.skewed(keys)));
    let value = || Bytes::from(format!("v{number}"));
    let member = |random: &mut Random| Bytes::from(format!("m{}", random.below(4)));
    let members = |random: &mut Random| (0..random.between(1, 2)).map(|_| member(random)).collect::<Vec<_>>();
    let by = |random: &mut Random| Decimal::from_integer(random.between(1, 9) as i64);
    let from = |random: &mut Random| if random.chance(500_000) { random.below(PLACES) } else { 0 };
    let mut context_values = Vec::new();
    let op = match kind {
        b's' | b'h' | b'z' if random.chance(30_000) => Op::Delete,
        b'c' => match random.below(8) {
            0 | 1 => Op::Get,
            2 => Op::Increment { by: by(random).negated(), integer: true },
            _ => Op::Increment { by: by(random), integer: true },
        },
        b'd' => match random.below(8) {
            0 => Op::Get,
            1 | 2 => Op::Delete,
            _ => Op::Increment { by: by(random), integer: true },
        },
        b's' => match random.below(11) {
            0 => Op::SetMembers,
            10 => Op::SetPage { from: from(random), limit: random.between(1, 3) as u32 },
            1 => Op::SetContains { members: members(random) },
            2 => Op::SetLength,
            3..=5 => Op::SetRemove { members: members(random) },
            _ => Op::SetAdd { members: members(random) },
        },
        b'r' => match random.below(10) {
            0..=2 => Op::Get,
            3 => Op::Delete,
            4 => Op::GetDelete,
            _ => Op::Set {
                value: value(),
                expiry: SetExpiry::Never,
                condition: Condition::Always,
                old: random.chance(100_000),
            },
        },
        b'm' => match random.below(10) {
            0..=3 => Op::SiblingsGet,
            _ => {
                let context = match read.get(&key) {
                    Some((context, values)) if random.chance(700_000) => {
                        context_values = values.clone();
                        Some(context.clone())
                    }
                    _ => None,
                };
                Op::SiblingsPut { value: value(), context }
            }
        },
        b'h' => match random.below(10) {
            0 => Op::HashAll,
            1 => Op::HashGet { fields: members(random) },
            2..=4 => Op::HashRemove { fields: members(random) },
            _ => Op::HashSet { fields: vec![(member(random), value())], absent_only: false },
        },
        b'i' => match random.below(7) {
            0 => Op::HashAll,
            1 => Op::HashPage { from: from(random), limit: random.between(1, 3) as u32 },
            _ => Op::HashIncrement { field: member(random), by: by(random), integer: true },
        },
        b't' => match random.below(8) {
            0 => Op::Get,
            1 | 2 => {
                let value = Bytes::from_static(b"0");
                Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false }
            }
            _ => Op::Increment { by: by(random), integer: true },
        },
        b'u' => match random.below(8) {
            0 => Op::HashAll,
            1 | 2 => Op::HashSet { fields: vec![(member(random), Bytes::from_static(b"0"))], absent_only: false },
            _ => Op::HashIncrement { field: member(random), by: by(random), integer: true },
        },
        b'e' => {
            // Most expiry times pass during the run. The distant ones test that a later `SET` clears the expiry.
            let at_ms = wall_ms + if random.chance(600_000) { random.between(0, 2_000) } else { 86_400_000 };
            let set = |expiry| Op::Set { value: value(), expiry, condition: Condition::Always, old: false };
            match random.below(12) {
                0 => Op::Get,
                1 => Op::Delete,
                2 => Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always },
                3..=5 => Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always },
                6 => set(SetExpiry::At(at_ms)),
                _ => set(SetExpiry::Never),
            }
        }
        b'k' => match random.below(8) {
            0 => Op::SetMembers,
            1 | 2 => Op::Delete,
            3..=5 => Op::SetAdd { members: members(random) },
            _ => Op::Set { value: value(), expiry: SetExpiry::Never, condition: Condition::Always, old: false },
        },
        // The key's number selects the data type. Each of these additions replies 1 if the key was empty.
        b'l' => {
            let (field, by) = (Bytes::from_static(b"m"), Decimal::from_integer(1));
            match key.bytes.last().map_or(0, |digit| digit % 4) {
                0 => Op::Increment { by, integer: true },
                1 => Op::HashIncrement { field, by, integer: true },
                2 => Op::SetAdd { members: vec![field] },
                _ => Op::HashSet { fields: vec![(field, value())], absent_only: false },
            }
        }
        _ if typed_load::KINDS.contains(&kind) => typed_load::draw(random, kind, number, wall_ms),
        b'f' => match random.below(5) {
            0 => Op::FlagGet,
            _ => Op::FlagSet { on: random.chance(500_000) },
        },
        _ => {
            let (members, by) = (members(random), by(random));
            anything(random, wall_ms, value(), members, by, read.get(&key).map(|read| read.0.clone()))
        }
    };
    (key, op, context_values)
}

/// Draws an operation for a collection with a TTL. `kind` is the letter of its data type.
fn on_expiring_collection(random: &mut Random, kind: u8, number: usize, wall_ms: u64) -> Op {
    let name = Bytes::from(format!("m{}", random.below(6)));
    match (kind, random.below(14)) {
        (_, 0) | (b'h', 1 | 2) => Op::Delete,
        (_, 3..=5) => {
            let at_ms = Some(wall_ms + *random.pick(&[50, 500, 500, 3_000, 3_000, 86_400_000]));
            Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }
        }
        (b'h', 6) => Op::HashAll,
        (b'h', 7 | 8) => Op::HashIncrement { field: "count".into(), by: Decimal::from_integer(1), integer: true },
        (b'h', _) => Op::HashSet { fields: vec![(name, format!("v{number}").into())], absent_only: false },
        (b's', 1) => Op::SetRemove { members: vec![name] },
        (b's', 2) => Op::SetPick { count: 1, repeat: false, remove: true, seed: random.draw() },
        (b's', 6 | 7) => Op::SetMembers,
        (b's', _) => Op::SetAdd { members: vec![name] },
        _ => typed_load::draw(random, kind, number, wall_ms),
    }
}

fn anything(
    random: &mut Random,
    wall_ms: u64,
    value: Bytes,
    members: Vec<Bytes>,
    by: Decimal,
    context: Option<Bytes>,
) -> Op {
    let soon = wall_ms + random.between(0, 5_000);
    let conditions = [Condition::Always, Condition::Absent, Condition::Present];
    let deadlines = [
        DeadlineCondition::Always,
        DeadlineCondition::None,
        DeadlineCondition::Some,
        DeadlineCondition::Greater,
        DeadlineCondition::Less,
    ];
    match random.below(27) {
        0 => Op::Kind,
        1 => Op::Exists,
        2 => Op::Deadline,
        3 => Op::SetDeadline { at_ms: random.chance(700_000).then_some(soon), condition: *random.pick(&deadlines) },
        4 | 5 => Op::Delete,
        6..=8 => {
            let expiry = match random.below(3) {
                0 => SetExpiry::Never,
                1 => SetExpiry::Keep,
                _ => SetExpiry::At(soon),
            };
            Op::Set {
                value: by.to_string().into(),
                expiry,
                condition: *random.pick(&conditions),
                old: random.chance(200_000),
            }
        }
        9 => Op::GetDelete,
        10 => Op::GetExpire { at_ms: random.chance(700_000).then_some(random.chance(500_000).then_some(soon)) },
        11 => Op::Append { value: Bytes::from_static(b"1") },
        12 | 13 => Op::Increment { by, integer: random.chance(500_000) },
        14 | 15 => Op::SetAdd { members },
        16 => Op::SetRemove { members },
        17 => Op::SetPick { count: 1, repeat: false, remove: random.chance(500_000), seed: random.draw() },
        18 | 19 => Op::HashSet {
            fields: members.into_iter().map(|field| (field, by.to_string().into())).collect(),
            absent_only: random.chance(300_000),
        },
        20 => Op::HashRemove { fields: members },
        21 => Op::HashIncrement { field: members.into_iter().next().expect("at least one"), by, integer: false },
        22 => Op::SiblingsPut { value, context },
        // The operations that delete a large collection in pages.
        23 => Op::SetPageRemove { from: random.below(PLACES), limit: random.between(1, 3) as u32 },
        24 => Op::HashPageRemove { from: random.below(PLACES), limit: random.between(1, 3) as u32 },
        25 => Op::DeleteRest,
        _ => Op::FlagSet { on: random.chance(500_000) },
    }
}

/// Returns the request that a rate limiter must send next after this reply, if any.
pub(crate) fn follow_up(random: &mut Random, key: &Key, reply: &Reply, wall_ms: u64) -> Option<Op> {
    (key.bytes.starts_with(b"l") && *reply == Reply::Integer(1)).then(|| {
        let at_ms = Some(wall_ms + *random.pick(&[8, 12, 20]));
        Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }
    })
}

/// Records the siblings in a reply, so that the client's next write can replace them.
pub fn remember(read: &mut SiblingsRead, key: &Key, reply: &Reply) {
    if let Reply::Siblings { values, context } = reply {
        read.insert(key.clone(), (context.clone(), values.clone()));
    }
}
