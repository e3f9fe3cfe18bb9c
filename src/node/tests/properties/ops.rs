//! Shorthands for common operations and replies, and a source of random choices.

use bytes::Bytes;

use crate::data::decimal::Decimal;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};

pub fn add(member: &str) -> Op {
    Op::SetAdd { members: vec![Bytes::copy_from_slice(member.as_bytes())] }
}

pub fn members(members: &[&str]) -> Reply {
    Reply::Members(members.iter().map(|member| Bytes::copy_from_slice(member.as_bytes())).collect())
}

pub fn set(value: &str) -> Op {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}

pub fn expire_at(at_ms: u64) -> Op {
    Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always }
}

pub fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

/// Returns a seeded generator of random numbers below a given bound.
pub fn dice(seed: u64) -> impl FnMut(usize) -> usize {
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 1;
    move |bound| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) as usize % bound
    }
}
