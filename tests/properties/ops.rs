//! Shorthands for common operations and replies.

use bytes::Bytes;
use tidewater::data::decimal::Decimal;
use tidewater::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};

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
