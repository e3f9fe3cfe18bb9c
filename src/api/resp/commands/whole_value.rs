//! Reads and writes the whole value of a key, whatever its type, for the commands in `copy` and `dump`.

use std::collections::VecDeque;

use bytes::Bytes;

use super::prelude::*;
use super::steps::{Batches, STEP_ENTRIES_MAX, step, steps};
use crate::api::resp::retry;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::list::{self, End, ListOp};
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, SetExpiry};
use crate::data::sorted::{self, Scored, SortedOp};
use crate::data::types::Type;
use crate::node::stream_copy::{Piece, StreamReader};
use crate::records::value::Value;

const MIXED: &str = "ERR the key holds values of several types after concurrent writes: copy it with `tidewater \
                     export` and `tidewater import`";

/// Plans the reads of a key that holds `types`, followed by the plan that `next` builds. `next` receives `None` if the
/// key does not exist, or has been removed meanwhile.
pub(super) fn read(key: Key, types: &[Type], next: impl FnOnce(Option<Value>) -> Plan + Send + 'static) -> Plan {
    let kind = match *types {
        [] => return next(None),
        [kind] => kind,
        _ => return Plan::Now(Frame::error(MIXED)),
    };
    let reader = Reader { key, next: Box::new(next) };
    let op = match kind {
        Type::String => Op::Get,
        Type::Set => Op::SetMembers,
        Type::Hash => Op::HashAll,
        Type::SortedSet => return reader.sorted_set(Vec::new(), 0),
        Type::List => return reader.list(Vec::new(), None),
        Type::Stream => return reader.stream(StreamReader::default(), Vec::new()),
        Type::HyperLogLog => Op::from(SketchOp::Registers),
        Type::Siblings => Op::SiblingsGet,
        Type::Flag => Op::FlagGet,
    };
    step(reader.key.clone(), op, move |reply| {
        let value = match reply {
            _ if kind == Type::HyperLogLog => Sketch::of_reply(&reply).map(Value::HyperLogLog),
            Reply::Value(string) => string.map(Value::String),
            Reply::Members(members) => Some(Value::Set(members)),
            Reply::Pairs(pairs) => Some(Value::Hash(pairs)),
            Reply::Siblings { values, .. } => Some(Value::Siblings(values)),
            Reply::Bool(is_on) => is_on.then_some(Value::Flag),
            other => return Plan::Now(unexpected(&other)),
        };
        reader.finish(value)
    })
}

/// A read in progress.
struct Reader {
    key: Key,
    next: Box<dyn FnOnce(Option<Value>) -> Plan + Send>,
}

impl Reader {
    fn finish(self, value: Option<Value>) -> Plan {
        (self.next)(value.filter(|value| !value.is_empty()))
    }

    /// Reads a sorted set from the cursor `from` on. `read` holds the members of the earlier pages.
    fn sorted_set(self, mut read: Vec<Scored>, from: u64) -> Plan {
        let op = Op::from(SortedOp::Page { from, limit: STEP_ENTRIES_MAX as u32 });
        step(self.key.clone(), op, move |page| {
            let Some((members, next)) = sorted::page_of(&page) else { return Plan::Now(unexpected(&page)) };
            read.extend(members);
            match next {
                Some(from) => self.sorted_set(read, from),
                None => self.finish(Some(Value::SortedSet(read))),
            }
        })
    }

    /// Reads a list beyond the ID `after`. `read` holds the IDs and values of the earlier pages.
    fn list(self, mut read: Vec<(Bytes, Bytes)>, after: Option<Bytes>) -> Plan {
        let op = Op::from(ListOp::Page { from: End::Left, after, skip: 0, limit: STEP_ENTRIES_MAX as u32 });
        step(self.key.clone(), op, move |page| {
            let Some((elements, next)) = list::page_of(&page) else { return Plan::Now(unexpected(&page)) };
            read.extend(elements.into_iter().map(|element| (element.id, element.value)));
            if next.is_some() {
                return self.list(read, next);
            }
            let (ids, elements): (Vec<Bytes>, Vec<Bytes>) = read.into_iter().unzip();
            self.finish(Some(Value::List { elements, ids }))
        })
    }

    /// Reads the rest of a stream, of which `pieces` have been read.
    fn stream(self, mut reader: StreamReader, mut pieces: Vec<Piece>) -> Plan {
        let Some(op) = reader.request() else { return self.finish(Some(Value::Stream(pieces))) };
        step(self.key.clone(), op, move |reply| {
            let Ok(piece) = reader.accept(&reply) else { return Plan::Now(unexpected(&reply)) };
            pieces.extend(piece);
            self.stream(reader, pieces)
        })
    }
}

/// The key to which a command writes a value.
pub(super) struct Destination {
    pub key: Key,
    /// False if the command does nothing when the key exists.
    pub replaces: bool,
    /// The reply if a string is not written because the key exists.
    pub occupied: Frame,
    /// True if the command removes the original of the value.
    pub is_move: bool,
    pub batches: Batches,
}

impl Destination {
    /// Returns the requests that add `value` to the key. A string is one request, which includes the expiry `at_ms`.
    fn additions(&self, value: &Value, at_ms: Option<u64>) -> Vec<Op> {
        match value {
            Value::String(string) => {
                let expiry = at_ms.map_or(SetExpiry::Never, SetExpiry::At);
                let condition = if self.replaces { Condition::Always } else { Condition::Absent };
                vec![Op::Set { value: string.clone(), expiry, condition, old: false }]
            }
            Value::Set(members) => self.batches.split(members, Bytes::len, |members| Op::SetAdd { members }),
            Value::Hash(pairs) => self.batches.field_writes(pairs),
            Value::SortedSet(members) => self.batches.score_writes(members),
            Value::List { elements, .. } => self.list_writes(elements),
            Value::Stream(pieces) => pieces.iter().flat_map(|piece| piece.writes(self.batches.bytes_max)).collect(),
            Value::HyperLogLog(sketch) => vec![Op::from(SketchOp::Merge(sketch.clone()))],
            Value::Siblings(values) => {
                values.iter().map(|value| Op::SiblingsPut { value: value.clone(), context: None }).collect()
            }
            Value::Flag => vec![Op::FlagSet { on: true }],
        }
    }

    /// Returns the writes of a list's elements. Two concurrent copies must not double the list, so a copy writes to fixed
    /// places. Two moves into one key on both sides of a network partition must not overwrite each other, so a move pushes.
    fn list_writes(&self, elements: &[Bytes]) -> Vec<Op> {
        let mut written = 0;
        self.batches.split(elements, Bytes::len, |values| {
            let first = written;
            written += values.len() as u64;
            match self.is_move {
                true => Op::from(ListOp::Push { end: End::Right, values, if_exists: false }),
                false => Op::from(ListOp::Import { first, values }),
            }
        })
    }

    /// Plans the writes of `value` with the expiry `at_ms`, followed by the plan that `next` builds from the value.
    pub fn write(self, value: Value, at_ms: Option<u64>, next: impl FnOnce(Value) -> Plan + Send + 'static) -> Plan {
        let is_string = matches!(value, Value::String(_));
        let mut ops = VecDeque::from(self.additions(&value, at_ms));
        if !is_string && at_ms.is_some() {
            let expire = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
            // The first expiry covers an interrupted copy. The second covers batches written after the key has expired.
            if ops.len() > 1 {
                ops.insert(1, expire.clone());
            }
            ops.push_back(expire);
        }
        let Self { key, replaces, occupied, .. } = self;
        let first = if replaces && !is_string { Op::Delete } else { ops.pop_front().expect("the value has an entry") };
        retry::begin(key.clone(), first, move |written| {
            if is_string && written == Reply::Bool(false) {
                return Plan::Now(occupied);
            }
            steps(key, ops, error::frame, Box::new(move || next(value)))
        })
    }
}
