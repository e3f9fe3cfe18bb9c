//! The workload of serial commands, bounded staleness and sessions. Its keys begin with a capital letter:
//!
//! | Letter | Key |
//! |---|---|
//! | `S`, `L`, `N` | a serial string; a lock with a lease; a source of IDs |
//! | `C` | a serial key that changes between a set, a hash and a string, and expires |
//! | `P` | like `C`, but made serial by a policy |
//! | `W` | a key that gets one plain strict write, and then only serial commands |
//! | `Z` | a key that gets one serial write, and then plain strict requests |
//! | `V`, `G` | a string and a set that sessions use |
//! | `U` | like `G` under a policy, of which most reads opt out |
//! | `A`, `B` | a string and a set with plain writes, which are read with a maximum age |
//! | `Q`, `R`, `X` | lists (`list_load`) |
//! | `E`, `I`, `H`, `Y` | streams (`stream_load`) |
//! | `F` | not a key: fallback levels and policies with levels (`policy_load`) |
//! | `M`, `D`, `T`, `J`, `K` | not keys: Redis clients (`redis`) |

use std::collections::BTreeMap;

use bytes::Bytes;

use super::load;
use super::plan::{Kind, Plan};
use super::random::Random;
use super::stream_load;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::id::Namespace;
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, SetExpiry};
use crate::data::terms::Terms;
use crate::ring::policy::Policy;

/// The letters of the keys whose serial commands are replayed on a model.
pub(crate) const SERIAL_KEYS: &[u8] = b"SLNCPWRH";

pub(crate) fn has_levels(plan: &Plan) -> bool {
    plan.kinds.iter().any(u8::is_ascii_uppercase)
}

pub(crate) fn has_serial(plan: &Plan) -> bool {
    plan.kinds.iter().any(|kind| SERIAL_KEYS.contains(kind))
}

pub(crate) fn has_clock_leap(plan: &Plan) -> bool {
    plan.faults.iter().any(|fault| fault.kind == Kind::ClockLeap)
}

/// Returns the policies that the plan's keys need.
pub(crate) fn policies(plan: &Plan) -> impl Iterator<Item = Policy> {
    let kinds = (*b"PU").into_iter().filter(|kind| plan.kinds.contains(kind));
    kinds.map(|kind| Policy::new(Namespace::default(), vec![kind]))
}

/// A request that a client is going to send. The client fills in its session token.
#[derive(Clone)]
pub(crate) struct PlannedRequest {
    pub key: Key,
    pub op: Op,
    pub consistency: Consistency,
    pub terms: Terms,
}

/// Draws the next requests of one client.
pub(crate) struct Script<'a> {
    pub random: &'a mut Random,
    pub plan: &'a Plan,
    /// The index of the first request in the history. It makes values unique.
    pub number: usize,
    pub wall_ms: u64,
    /// The client's latest reply to a read of each key, or to any command on a stream.
    pub read: &'a BTreeMap<Key, Reply>,
    /// True once every member has the policies.
    pub has_policies: bool,
}

impl Script<'_> {
    pub fn draw(&mut self, kind: u8) -> Vec<PlannedRequest> {
        let slot = self.random.skewed(self.plan.keys);
        match kind {
            b'W' if self.random.chance(300_000) => self.after_plain_write(slot),
            b'W' if self.random.chance(300_000) => self.after_serial_write(slot),
            b'Q' | b'R' | b'X' => vec![self.on_list(key(kind, slot))],
            _ if stream_load::KINDS.contains(&kind) => vec![self.on_stream(key(kind, slot))],
            b'A' | b'B' => vec![self.bounded(key(kind, slot))],
            b'U' if !self.has_policies => vec![self.serial(key(b'S', slot))],
            b'V' | b'G' | b'U' => (0..self.random.between(1, 3)).map(|_| self.in_session(key(kind, slot))).collect(),
            b'W' => vec![self.serial(key(b'S', slot))],
            _ => vec![self.serial(key(kind, slot))],
        }
    }

    pub(super) fn value(&mut self) -> Bytes {
        format!("{}{:09}", self.number + 1, self.random.below(1_000_000_000)).into()
    }

    fn set(&mut self, expiry: SetExpiry, condition: Condition) -> Op {
        Op::Set { value: self.value(), expiry, condition, old: false }
    }

    pub(super) fn any_consistency(&mut self) -> Consistency {
        load::consistency(self.random, self.plan.replicas, self.plan.zones)
    }

    /// Returns an expiry. A clock that leaps by an hour legitimately ends a lease, so such runs use distant ones.
    pub(super) fn expiry_ms(&mut self) -> u64 {
        self.wall_ms + if has_clock_leap(self.plan) { 86_400_000 } else { self.random.between(20, 500) }
    }

    fn serial(&mut self, key: Key) -> PlannedRequest {
        let mut terms =
            Terms { serial: (key.bytes[0] != b'P' || !self.has_policies).then_some(true), ..Terms::default() };
        let (at_ms, by) = (self.expiry_ms(), Decimal::from_integer(1));
        let member = Bytes::from(format!("m{}", self.random.below(3)));
        let choice = match key.bytes[0] {
            b'N' => *self.random.pick(&[0, 7, 7, 7]),
            b'L' => *self.random.pick(&[0, 0, 0, 1, 1, 1, 2, 3, 4]),
            b'S' => self.random.below(11),
            _ => self.random.below(26),
        };
        let op = match choice {
            0 | 10 => Op::Get,
            1 => self.set(SetExpiry::At(at_ms), Condition::Absent),
            2 => {
                terms.if_equal = Some(match self.read.get(&key) {
                    Some(Reply::Value(Some(value))) => value.clone(),
                    _ => Bytes::from_static(b"1"),
                });
                self.set(SetExpiry::At(at_ms), Condition::Always)
            }
            3 | 11 | 12 => Op::Delete,
            4 | 13 => {
                let at_ms = self.random.chance(800_000).then_some(at_ms);
                Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }
            }
            5 => self.set(SetExpiry::Never, Condition::Always),
            6 => Op::Set { value: self.value(), expiry: SetExpiry::Keep, condition: Condition::Present, old: true },
            7 => Op::Increment { by, integer: true },
            8 => Op::GetDelete,
            9 => Op::Deadline,
            14..=16 => Op::SetAdd { members: vec![member] },
            17 => Op::SetRemove { members: vec![member] },
            18 | 19 => Op::SetMembers,
            20 | 21 => Op::HashSet { fields: vec![(member, self.value())], absent_only: choice == 20 },
            22 => Op::HashIncrement { field: member, by, integer: true },
            23 => Op::HashRemove { fields: vec![member] },
            _ => Op::HashAll,
        };
        PlannedRequest { key, op, consistency: self.any_consistency(), terms }
    }

    fn after_plain_write(&mut self, slot: u64) -> Vec<PlannedRequest> {
        let key = Key::new(format!("W{{{slot}}}{}", self.number));
        let consistency = Consistency { owners_only: true, ..Consistency::default() };
        let step = |op, serial| PlannedRequest {
            key: key.clone(),
            op,
            consistency,
            terms: Terms { serial, ..Terms::default() },
        };
        let second = match self.random.below(4) {
            0 => Op::Get,
            1 => Op::Increment { by: Decimal::from_integer(1), integer: true },
            2 => self.set(SetExpiry::Never, Condition::Absent),
            _ => self.set(SetExpiry::Never, Condition::Always),
        };
        let first = self.set(SetExpiry::Never, Condition::Always);
        vec![step(first, None), step(second, Some(true)), step(Op::Get, Some(true))]
    }

    fn after_serial_write(&mut self, slot: u64) -> Vec<PlannedRequest> {
        let key = Key::new(format!("Z{{{slot}}}{}", self.number));
        let consistency = Consistency { owners_only: true, ..Consistency::default() };
        let step = |op, serial| PlannedRequest {
            key: key.clone(),
            op,
            consistency,
            terms: Terms { serial, ..Terms::default() },
        };
        let (write, read) = match self.random.below(4) {
            0 => (Op::Increment { by: Decimal::from_integer(1), integer: true }, Op::Get),
            1 => (self.set(SetExpiry::Never, Condition::Always), Op::Get),
            2 => (Op::SetAdd { members: vec![self.value()] }, Op::SetMembers),
            _ => (Op::HashSet { fields: vec![(self.value(), self.value())], absent_only: false }, Op::HashAll),
        };
        let plain = match self.random.below(4) {
            0 => vec![self.set(SetExpiry::Never, Condition::Always), Op::Get],
            1 => vec![Op::Delete, Op::Exists],
            _ => vec![read],
        };
        [step(write, Some(true))].into_iter().chain(plain.into_iter().map(|op| step(op, None))).collect()
    }

    /// Draws an operation on a string or a set. No value or member is written twice, so a reply identifies its writes.
    fn traceable(&mut self, key: &Key) -> Op {
        match (b"VA".contains(&key.bytes[0]), self.random.below(10), self.read.get(key)) {
            (true, 0..=5, _) => Op::Get,
            (true, ..) => self.set(SetExpiry::Never, Condition::Always),
            (false, 0..=5, _) => Op::SetMembers,
            (false, 6 | 7, Some(Reply::Members(members))) if !members.is_empty() => {
                Op::SetRemove { members: vec![self.random.pick(members).clone()] }
            }
            (false, ..) => Op::SetAdd { members: vec![self.value()] },
        }
    }

    fn bounded(&mut self, key: Key) -> PlannedRequest {
        let op = self.traceable(&key);
        let max_age_ms = op.is_read().then(|| *self.random.pick(&[0, 50, 200, 500, 500, 5_000]));
        PlannedRequest { key, op, consistency: self.any_consistency(), terms: Terms { max_age_ms, ..Terms::default() } }
    }

    fn in_session(&mut self, key: Key) -> PlannedRequest {
        let op = self.traceable(&key);
        let consistency = match self.random.below(4) {
            0 => self.any_consistency(),
            1 => Consistency::ONE,
            _ => Consistency { read: Level::Count(1), ..Consistency::default() },
        };
        let is_covered = key.bytes[0] == b'U';
        let terms = Terms {
            session: Some(Default::default()),
            serial: (is_covered && op.is_read() && self.random.chance(800_000)).then_some(false),
            max_age_ms: (!is_covered && op.is_read() && self.random.chance(50_000)).then_some(500),
            ..Terms::default()
        };
        PlannedRequest { key, op, consistency, terms }
    }
}

fn key(kind: u8, slot: u64) -> Key {
    Key::new(format!("{}{{{slot}}}", kind as char))
}
