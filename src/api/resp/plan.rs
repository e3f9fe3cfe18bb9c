//! Execution plans: the single-key requests that a command needs, and how to combine their results into one reply.
//! Command handlers build plans without I/O, and `execute` runs them.

use bytes::Bytes;

use crate::api::resp::protocol::error;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{self, Answer};
use crate::api::resp::queue::Touched;
use crate::data::consistency::{Consistency, Level};
use crate::data::id::{Namespace, OpId, hash64};
use crate::data::op::{Key, Op, Reply, RequestError};
use crate::data::types::Type;
use crate::wire::status::NodeStatus;

/// A function that converts the result of one request into a RESP reply.
pub enum Shape {
    Plain(fn(Reply) -> Frame),
    With(Box<dyn FnOnce(Reply) -> Frame + Send>),
}

impl Shape {
    pub fn frame(self, result: Result<Reply, RequestError>) -> Frame {
        outcome::frame(self.answer(result))
    }

    #[inline]
    pub(super) fn answer(self, result: Result<Reply, RequestError>) -> Answer {
        Ok(match self {
            Shape::Plain(shape) => shape(result?),
            Shape::With(shape) => shape(result?),
        })
    }
}

/// The result of one request of a multi-request command. An error reports "not applied" only if no request of the
/// command has changed data so far.
pub type Part = Result<Reply, RequestError>;

/// The work that remains for a command.
pub enum Plan {
    /// No work remains; this is the reply.
    Now(Frame),
    /// One request, and the function that converts its result.
    One(Key, Op, Shape),
    /// Several concurrent requests whose results yield the next plan.
    Many(Box<Many>),
    /// A scan over the keys of all partitions.
    Walk(Box<KeyScan>),
    /// A reply built from the node's status report.
    Status(Box<dyn FnOnce(NodeStatus) -> Frame + Send>),
}

/// Concurrent requests and a function that turns their results, in request order, into the next plan. An empty list of
/// requests represents a skipped step.
pub struct Many {
    pub parts: Vec<(Key, Op)>,
    /// Keys that the next plan will write. They are declared up front so that later commands on them wait.
    pub later: Vec<Bytes>,
    pub join: Box<dyn FnOnce(Vec<Part>) -> Plan + Send>,
}

/// A scan over the keys of all partitions, ordered by partition and key hash.
pub struct KeyScan {
    pub goal: Goal,
    pub pattern: Option<Bytes>,
    pub kind: Option<Type>,
}

/// The keys that a scan covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Scope {
    /// `None` selects every namespace.
    pub namespace: Option<Namespace>,
    /// True to cover only the slots that have this node as their master in its slot map.
    pub has_own_slots_only: bool,
    /// True to cover every write that a majority has acknowledged, and to fail without a majority.
    pub needs_majority: bool,
}

impl Scope {
    /// Applies a command's read level. Above `one`, a scan needs a majority of the owners, because a minority may lack
    /// acknowledged keys and still hold deleted ones.
    pub fn read_at(self, level: Level) -> Self {
        Self { needs_majority: self.needs_majority || level != Level::Count(1), ..self }
    }
}

impl Default for Scope {
    fn default() -> Self {
        Self { namespace: Some(Namespace::default()), has_own_slots_only: false, needs_majority: false }
    }
}

/// The command that a key scan serves.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// `SCAN`: about `count` keys, starting at `cursor`.
    Page { cursor: u64, count: u32 },
    /// `KEYS`: all matching keys, up to a limit.
    All,
    /// `DBSIZE`.
    Count,
    /// `RANDOMKEY`: the first key after a random position.
    Any { seed: u64 },
}

/// The consistency, timeout and operation ID that apply to all requests of one command.
#[derive(Clone, Copy, Debug)]
pub struct RequestOptions {
    pub consistency: Consistency,
    pub timeout_us: u64,
    /// The operation ID supplied by the client, if any. The owners remember it, and are checked for an earlier attempt
    /// with the same ID so that a retry is not applied twice.
    pub op_id: Option<OpId>,
}

impl Plan {
    pub fn one(key: &Bytes, op: Op, shape: fn(Reply) -> Frame) -> Self {
        Plan::One(Key::new(key.clone()), op, Shape::Plain(shape))
    }

    pub fn one_with(key: &Bytes, op: Op, shape: impl FnOnce(Reply) -> Frame + Send + 'static) -> Self {
        Plan::One(Key::new(key.clone()), op, Shape::With(Box::new(shape)))
    }

    /// Plans one request per key and combines the results with `join`. If any request fails, the first error is the
    /// reply.
    pub fn each(
        keys: &[Bytes],
        op: impl Fn(&Bytes) -> Op,
        join: impl FnOnce(Vec<Reply>) -> Frame + Send + 'static,
    ) -> Self {
        Plan::many(keys.iter().map(|key| (Key::new(key.clone()), op(key))).collect(), join)
    }

    /// Plans concurrent requests and combines the results with `join`. If any request fails, the first error is the
    /// reply.
    pub fn many(parts: Vec<(Key, Op)>, join: impl FnOnce(Vec<Reply>) -> Frame + Send + 'static) -> Self {
        Plan::many_then(parts, |replies| Plan::Now(join(replies)))
    }

    /// Plans one request followed by the plan that `next` builds from its result. If the request fails, its error is
    /// the reply.
    pub fn then(key: &Bytes, op: Op, next: impl FnOnce(Reply) -> Plan + Send + 'static) -> Self {
        Plan::many_then(vec![(Key::new(key.clone()), op)], |mut replies| next(replies.remove(0)))
    }

    /// Plans concurrent requests followed by the plan that `next` builds from their results. If any request fails, the
    /// first error is the reply.
    pub fn many_then(parts: Vec<(Key, Op)>, next: impl FnOnce(Vec<Reply>) -> Plan + Send + 'static) -> Self {
        Plan::with_results(parts, Vec::new(), |parts| match parts.into_iter().collect() {
            Ok(replies) => next(replies),
            Err(error) => Plan::Now(error::frame(&error)),
        })
    }

    /// Plans concurrent requests, and passes all their results, including errors, to `next`. `later` lists the keys
    /// that the command's later steps write.
    pub(super) fn with_results(
        parts: Vec<(Key, Op)>,
        later: Vec<Bytes>,
        next: impl FnOnce(Vec<Part>) -> Plan + Send + 'static,
    ) -> Plan {
        Plan::Many(Box::new(Many { parts, later, join: Box::new(next) }))
    }

    pub fn status(shape: impl FnOnce(NodeStatus) -> Frame + Send + 'static) -> Self {
        Plan::Status(Box::new(shape))
    }

    /// Returns the keys that this plan reads or writes, which the pipeline queue uses for ordering.
    pub fn touched(&self) -> Touched {
        match self {
            Plan::One(key, op, _) => Touched::One(hash64(&key.bytes), !op.is_read()),
            Plan::Many(many) => Touched::many(
                many.parts
                    .iter()
                    .map(|(key, op)| (hash64(&key.bytes), !op.is_read()))
                    .chain(many.later.iter().map(|key| (hash64(key), true)))
                    .collect(),
            ),
            Plan::Now(_) | Plan::Walk(_) | Plan::Status(_) => Touched::Many(Vec::new()),
        }
    }

    /// Returns an error if a key or value in the plan exceeds its size limit.
    pub fn check(&self, key_size_max: usize, value_size_max: usize) -> Result<(), RequestError> {
        let check = |key: &Bytes, op: Option<&Op>| {
            if key.len() > key_size_max {
                return Err(RequestError::KeyTooLarge { size: key.len() as u64, limit: key_size_max as u64 });
            }
            let largest = op.map_or(0, largest_value);
            if largest > value_size_max {
                return Err(RequestError::ValueTooLarge { size: largest as u64, limit: value_size_max as u64 });
            }
            Ok(())
        };
        match self {
            Plan::One(key, op, _) => check(&key.bytes, Some(op)),
            Plan::Many(many) => {
                many.parts.iter().try_for_each(|(key, op)| check(&key.bytes, Some(op)))?;
                many.later.iter().try_for_each(|key| check(key, None))
            }
            Plan::Now(_) | Plan::Walk(_) | Plan::Status(_) => Ok(()),
        }
    }
}

fn largest_value(op: &Op) -> usize {
    let longest = |values: &[Bytes]| values.iter().map(Bytes::len).max().unwrap_or(0);
    match op {
        Op::Set { value, .. } | Op::Append { value } | Op::SiblingsPut { value, .. } => value.len(),
        Op::SetAdd { members } | Op::SetRemove { members } | Op::SetContains { members } => longest(members),
        Op::HashSet { fields, .. } => {
            fields.iter().map(|(field, value)| field.len().max(value.len())).max().unwrap_or(0)
        }
        Op::HashGet { fields } | Op::HashRemove { fields } => longest(fields),
        Op::HashIncrement { field, .. } => field.len(),
        _ => 0,
    }
}

/// Returns an internal-error reply for a result of the wrong type, which indicates a bug.
pub fn unexpected(reply: &Reply) -> Frame {
    let kind = format!("{reply:?}");
    let kind = kind.split(|letter: char| !letter.is_ascii_alphabetic()).next().unwrap_or("nothing").to_string();
    Frame::error(format!("ERR internal error: unexpected result type {kind} for this command"))
}

/// Common conversions from a request result to a RESP reply.
pub mod shape {
    use super::*;

    pub fn integer(reply: Reply) -> Frame {
        match reply {
            Reply::Integer(number) => Frame::Integer(number),
            Reply::Bool(yes) => Frame::Integer(i64::from(yes)),
            other => unexpected(&other),
        }
    }

    /// Returns `OK`, or null if the write's condition did not hold.
    pub fn ok_or_null(reply: Reply) -> Frame {
        match reply {
            Reply::Bool(true) => Frame::OK,
            Reply::Bool(false) => Frame::Null,
            other => unexpected(&other),
        }
    }

    pub fn value(reply: Reply) -> Frame {
        match reply {
            Reply::Value(value) | Reply::Old { value, .. } => Frame::bulk(value),
            other => unexpected(&other),
        }
    }

    /// Returns a number as a bulk string, as Redis does for floats.
    pub fn decimal(reply: Reply) -> Frame {
        match reply {
            Reply::Decimal(number) => Frame::text(number.to_string()),
            Reply::Integer(number) => Frame::text(number.to_string()),
            other => unexpected(&other),
        }
    }

    pub fn set(reply: Reply) -> Frame {
        match reply {
            Reply::Members(members) => Frame::Set(Frame::bulks(members)),
            other => unexpected(&other),
        }
    }

    pub fn array(reply: Reply) -> Frame {
        match reply {
            Reply::Members(members) => Frame::Array(Frame::bulks(members)),
            other => unexpected(&other),
        }
    }

    /// Returns the first member, or null.
    pub fn first(reply: Reply) -> Frame {
        match reply {
            Reply::Members(members) => Frame::bulk(members.into_iter().next()),
            other => unexpected(&other),
        }
    }

    pub fn values(reply: Reply) -> Frame {
        match reply {
            Reply::Values(values) => Frame::Array(values.into_iter().map(Frame::bulk).collect()),
            other => unexpected(&other),
        }
    }

    pub fn first_value(reply: Reply) -> Frame {
        match reply {
            Reply::Values(values) => Frame::bulk(values.into_iter().next().flatten()),
            other => unexpected(&other),
        }
    }

    pub fn bools(reply: Reply) -> Frame {
        match reply {
            Reply::Bools(bools) => Frame::Array(bools.into_iter().map(|yes| Frame::Integer(i64::from(yes))).collect()),
            other => unexpected(&other),
        }
    }

    pub fn first_bool(reply: Reply) -> Frame {
        match reply {
            Reply::Bools(bools) => Frame::Integer(i64::from(bools.first() == Some(&true))),
            other => unexpected(&other),
        }
    }

    pub fn pairs(reply: Reply) -> Frame {
        match reply {
            Reply::Pairs(pairs) => Frame::Pairs(pairs),
            other => unexpected(&other),
        }
    }
}
