//! The building blocks of commands that run as a sequence of requests.

use std::collections::VecDeque;

use bytes::Bytes;

use super::prelude::*;
use crate::data::op::{Condition, Key, Op, Reply, RequestError, SetExpiry};
use crate::data::sorted::{ScoreRule, Scored, SortedOp};

/// The most entries that one request writes or removes. `STEP_BYTES_MAX` limits their total size.
pub(super) const STEP_ENTRIES_MAX: usize = 1_000;
const STEP_BYTES_MAX: usize = 1 << 20;
/// The assumed overhead of one entry in a message, in bytes.
const ENTRY_BYTES: usize = 64;
/// The maximum number of restarts of a [`rewrite`] whose key was created or removed between its read and its write.
const RESTARTS_MAX: u32 = 3;

pub(super) const RETRY_READS_RESULT: &str = "a retry would take the first attempt's result as its input";

/// Refuses `TW.ID` for a command whose retry would write other data than its first attempt, with the given `effect`.
pub(super) fn check_no_op_id(call: &Call<'_>, effect: &str) -> Result<(), Refusal> {
    if call.is_named {
        return Err(format!("ERR {} cannot have an operation ID: {effect}", call.name.to_ascii_uppercase()).into());
    }
    Ok(())
}

/// Plans one request, followed by the plan that `next` builds from its result.
pub(super) fn step(key: Key, op: Op, next: impl FnOnce(Reply) -> Plan + Send + 'static) -> Plan {
    try_step(key, op, error::frame, next)
}

/// Like [`step`], with the function that converts a failure into the command's reply.
pub(super) fn try_step(
    key: Key,
    op: Op,
    failed: fn(&RequestError) -> Frame,
    next: impl FnOnce(Reply) -> Plan + Send + 'static,
) -> Plan {
    Plan::with_results(vec![(key, op)], Vec::new(), move |mut results| match results.remove(0) {
        Ok(reply) => next(reply),
        Err(error) => Plan::Now(failed(&error)),
    })
}

/// Plans `ops` on `key` one after another, followed by the plan that `next` builds.
pub(super) fn steps(
    key: Key,
    mut ops: VecDeque<Op>,
    failed: fn(&RequestError) -> Frame,
    next: Box<dyn FnOnce() -> Plan + Send>,
) -> Plan {
    match ops.pop_front() {
        Some(op) => try_step(key.clone(), op, failed, move |_| steps(key, ops, failed, next)),
        None => next(),
    }
}

/// Splits the entries of a collection into requests that each fit a message.
#[derive(Clone, Copy)]
pub(super) struct Batches {
    pub bytes_max: usize,
}

impl Batches {
    pub fn of(call: &Call<'_>) -> Self {
        Self { bytes_max: STEP_BYTES_MAX.min(call.server.options.message_size_max / 4) }
    }

    pub fn split<T: Clone>(
        self,
        entries: &[T],
        size: impl Fn(&T) -> usize,
        mut op: impl FnMut(Vec<T>) -> Op,
    ) -> Vec<Op> {
        let (mut ops, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        for entry in entries {
            let more = size(entry) + ENTRY_BYTES;
            if !batch.is_empty() && (batch.len() >= STEP_ENTRIES_MAX || bytes + more > self.bytes_max) {
                ops.push(op(std::mem::take(&mut batch)));
                bytes = 0;
            }
            batch.push(entry.clone());
            bytes += more;
        }
        ops.extend((!batch.is_empty()).then(|| op(batch)));
        ops
    }

    pub fn field_writes(self, pairs: &[(Bytes, Bytes)]) -> Vec<Op> {
        let size = |(field, value): &(Bytes, Bytes)| field.len() + value.len();
        self.split(pairs, size, |fields| Op::HashSet { fields, absent_only: false })
    }

    pub fn score_writes(self, members: &[Scored]) -> Vec<Op> {
        let add = |members| Op::from(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false });
        self.split(members, |(member, _): &Scored| member.len(), add)
    }
}

/// Plans a change to a part of the string at the command's key. The plan reads the string, pads it with zeros to `length`
/// bytes, applies `edit`, and writes all of it again under the same expiry. `edit` returns the command's reply.
pub(super) fn rewrite(call: &Call<'_>, length: usize, edit: impl Fn(&mut [u8]) -> Frame + Send + 'static) -> Plan {
    let (key, length_max) = (call.arguments[1].clone(), call.server.options.value_size_max);
    Rewrite { key, length, length_max, edit }.read(RESTARTS_MAX)
}

struct Rewrite<F> {
    key: Bytes,
    length: usize,
    length_max: usize,
    edit: F,
}

impl<F: Fn(&mut [u8]) -> Frame + Send + 'static> Rewrite<F> {
    fn read(self, restarts: u32) -> Plan {
        let read = vec![(Key::new(self.key.clone()), Op::Get)];
        Plan::with_results(read, vec![self.key.clone()], move |mut results| match results.remove(0) {
            Ok(Reply::Value(old)) => self.write(old, restarts),
            Ok(other) => Plan::Now(unexpected(&other)),
            Err(error) => Plan::Now(error::frame(&error)),
        })
    }

    fn write(self, old: Option<Bytes>, restarts: u32) -> Plan {
        if self.length > self.length_max {
            let too_large = RequestError::ValueTooLarge { size: self.length as u64, limit: self.length_max as u64 };
            return Plan::Now(error::frame(&too_large));
        }
        // Without the condition, a string that has just expired would return without its expiry.
        let condition = if old.is_some() { Condition::Present } else { Condition::Absent };
        let mut value = old.map_or_else(Vec::new, Vec::from);
        value.resize(value.len().max(self.length), 0);
        let reply = (self.edit)(&mut value);
        let op = Op::Set { value: value.into(), expiry: SetExpiry::Keep, condition, old: false };
        Plan::then(&self.key.clone(), op, move |written| match written {
            Reply::Bool(false) if restarts > 0 => self.read(restarts - 1),
            Reply::Bool(false) => {
                Plan::Now(Frame::error("ERR other clients kept creating and removing the key; it was not changed"))
            }
            _ => Plan::Now(reply),
        })
    }
}

/// Plans a read of the string at `key`. `answer` receives `None` if the key does not exist.
pub(super) fn read_string(key: &Bytes, answer: impl FnOnce(Option<&[u8]>) -> Frame + Send + 'static) -> Plan {
    Plan::one_with(key, Op::Get, |reply| match reply {
        Reply::Value(value) => answer(value.as_deref()),
        other => unexpected(&other),
    })
}
