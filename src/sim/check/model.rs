//! A sequential model of one Redis key. It shares no code with `node`, and knows nothing of rows, dots or generations.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::stream_model::Stream;
use crate::data::collect::CollectTree;
use crate::data::decimal::Decimal;
use crate::data::failure::Invalid;
use crate::data::list::{End, ListOp, positions_reply};
use crate::data::op::{Condition, Op, Reply, RequestError, SetExpiry};
use crate::data::types::Type;
use crate::sim::list_load::list_op;
use crate::sim::stream_load::{group_action, stream_op};

/// At most one of `text`, `members`, `fields`, `elements` and `stream` is not empty.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Model {
    text: Option<Bytes>,
    members: BTreeSet<Bytes>,
    fields: BTreeMap<Bytes, Bytes>,
    elements: Vec<Bytes>,
    stream: Stream,
    expiry_ms: Option<u64>,
}

impl Model {
    /// Deletes the key if it has expired at `time_ms`, and returns true if it has.
    pub fn expire(&mut self, time_ms: u64) -> bool {
        let has_expired = self.expiry_ms.is_some_and(|at_ms| at_ms <= time_ms);
        if has_expired {
            *self = Self::default();
        }
        has_expired
    }

    fn exists(&self) -> bool {
        self.text.is_some()
            || !self.members.is_empty()
            || !self.fields.is_empty()
            || !self.elements.is_empty()
            || self.stream.exists
    }

    pub fn run(&mut self, op: &Op, if_equal: Option<&Bytes>, time_ms: u64) -> Result<Reply, RequestError> {
        let (on_list, on_stream, on_group) = (list_op(op), stream_op(op), group_action(op));
        let has_type = match op {
            _ if on_list.is_some() => !self.elements.is_empty(),
            _ if on_stream.is_some() || on_group.is_some() => self.stream.exists,
            Op::Kind => !self.elements.is_empty() || self.stream.exists,
            Op::Exists | Op::Delete | Op::Deadline | Op::SetDeadline { .. } => true,
            Op::Set { old: false, .. } if if_equal.is_none() => true,
            Op::Get | Op::Set { .. } | Op::GetDelete | Op::Increment { .. } => self.text.is_some(),
            Op::SetAdd { .. } | Op::SetRemove { .. } | Op::SetMembers => !self.members.is_empty(),
            _ => !self.fields.is_empty(),
        };
        if self.exists() && !has_type {
            return Err(RequestError::WrongType);
        }
        let reply = match (on_list, on_stream, on_group) {
            (Some(op), ..) => apply_to_list(&mut self.elements, op)?,
            (_, Some(op), _) => self.stream.apply(op, time_ms)?,
            (.., Some(action)) => Reply::from(self.stream.apply_to_group(action)),
            _ => self.apply(op, if_equal),
        };
        self.expiry_ms = self.expiry_ms.filter(|_| self.exists());
        Ok(reply)
    }

    fn apply(&mut self, op: &Op, if_equal: Option<&Bytes>) -> Reply {
        let (exists, count) = (self.exists(), |count: usize| Reply::Integer(count as i64));
        match op {
            Op::Exists => Reply::Bool(exists),
            // Only the final reads of a list or a stream ask for the type.
            Op::Kind if self.stream.exists => Reply::Kind(Some(Type::Stream)),
            Op::Kind => Reply::Kind(exists.then_some(Type::List)),
            Op::Delete => Reply::Bool(std::mem::take(self).exists()),
            Op::Deadline => Reply::Deadline(exists.then_some(self.expiry_ms)),
            Op::SetDeadline { at_ms, .. } => {
                Reply::Bool(exists && std::mem::replace(&mut self.expiry_ms, *at_ms).or(*at_ms).is_some())
            }
            Op::Get => Reply::Value(self.text.clone()),
            Op::GetDelete => Reply::Value(self.text.take()),
            Op::Set { value, expiry, condition, old } => {
                let written = match condition {
                    Condition::Always => if_equal.is_none() || if_equal == self.text.as_ref(),
                    Condition::Absent => !exists,
                    Condition::Present => exists,
                };
                let expiry_ms = match expiry {
                    SetExpiry::Never => None,
                    SetExpiry::Keep => self.expiry_ms,
                    SetExpiry::At(at_ms) => Some(*at_ms),
                };
                let reply = if *old { Reply::Old { written, value: self.text.clone() } } else { Reply::Bool(written) };
                if written {
                    *self = Self { text: Some(value.clone()), expiry_ms, ..Self::default() };
                }
                reply
            }
            Op::Increment { by, .. } => increment(self.text.get_or_insert_default(), *by),
            Op::SetAdd { members } => count(members.iter().filter(|one| self.members.insert((*one).clone())).count()),
            Op::SetRemove { members } => count(members.iter().filter(|one| self.members.remove(*one)).count()),
            Op::SetMembers => Reply::Members(self.members.iter().cloned().collect()),
            Op::HashSet { fields, absent_only } => {
                let before = self.fields.len();
                for (field, value) in fields {
                    if !absent_only || !self.fields.contains_key(field) {
                        self.fields.insert(field.clone(), value.clone());
                    }
                }
                count(self.fields.len() - before)
            }
            Op::HashIncrement { field, by, .. } => increment(self.fields.entry(field.clone()).or_default(), *by),
            Op::HashRemove { fields } => count(fields.iter().filter_map(|field| self.fields.remove(field)).count()),
            Op::HashAll => Reply::Pairs(self.fields.clone().into_iter().collect()),
            other => unreachable!("the serial workload does not send {other:?}"),
        }
    }
}

fn apply_to_list(list: &mut Vec<Bytes>, op: ListOp) -> Result<Reply, Invalid> {
    let (old, length) = (list.clone(), list.len());
    let absolute = |index: i64| if index < 0 { index + length as i64 } else { index };
    let range = |start, stop| -> Vec<Bytes> {
        (absolute(start).max(0)..=absolute(stop)).map_while(|at| old.get(at as usize).cloned()).collect()
    };
    let indexes = |reverse: bool| (0..length).map(move |at| if reverse { length - 1 - at } else { at });
    let or_all = |count: u64| if count == 0 { usize::MAX } else { count as usize };
    match op {
        ListOp::Push { if_exists: true, .. } | ListOp::Insert { .. } if length == 0 => {}
        ListOp::Push { end: End::Left, values, .. } => values.into_iter().for_each(|value| list.insert(0, value)),
        ListOp::Push { values, .. } => list.extend(values),
        ListOp::Length => {}
        ListOp::Insert { before, pivot, value } => match old.iter().position(|one| *one == pivot) {
            Some(at) => list.insert(at + usize::from(!before), value),
            None => return Ok(Reply::Integer(-1)),
        },
        ListOp::Pop { end, count } => {
            let pop = |_| list.remove(if end == End::Left { 0 } else { list.len() - 1 });
            return Ok(Reply::Members((0..length.min(count as usize)).map(pop).collect()));
        }
        ListOp::Range { start, stop } => return Ok(Reply::Members(range(start, stop))),
        ListOp::Index { index } => return Ok(Reply::Value(range(index, index).pop())),
        ListOp::Set { .. } if length == 0 => return Err(Invalid::NoSuchKey),
        ListOp::Set { index, value } => {
            *list.get_mut(absolute(index) as usize).ok_or(Invalid::IndexOutOfRange)? = value;
            return Ok(Reply::Bool(true));
        }
        ListOp::Trim { start, stop } => {
            *list = range(start, stop);
            return Ok(Reply::Bool(true));
        }
        ListOp::Remove { count, value } => {
            let matches = indexes(count < 0).filter(|at| old[*at] == value);
            let gone: BTreeSet<usize> = matches.take(or_all(count.unsigned_abs())).collect_tree();
            *list = indexes(false).filter(|at| !gone.contains(at)).map(|at| old[at].clone()).collect();
            return Ok(Reply::Integer(gone.len() as i64));
        }
        ListOp::Positions { value, rank, count, max_len } => {
            let matches = indexes(rank < 0).take(or_all(max_len)).filter(|at| old[*at] == value);
            let wanted = matches.skip(rank.unsigned_abs() as usize - 1).take(or_all(count));
            return Ok(positions_reply(wanted.map(|at| at as u64)));
        }
        other => unreachable!("the serial workload does not send {other:?}"),
    }
    Ok(Reply::Integer(list.len() as i64))
}

/// Adds to a value. The workload writes only integers, and an empty value is a new one.
fn increment(text: &mut Bytes, by: Decimal) -> Reply {
    let sum = String::from_utf8_lossy(text).parse().unwrap_or(0) + by.to_integer().unwrap_or(0);
    *text = sum.to_string().into();
    Reply::Integer(sum)
}
