//! `RENAME`, `RENAMENX`, `COPY`, `MOVE` and `SMOVE`.
//!
//! The two keys may have different owners, so these commands are sequences of requests, which only a serial unit makes
//! atomic. Each writes the destination completely before it removes anything from the source. An interrupted command can
//! therefore leave the value under both keys, but never under neither.
//!
//! `RENAME`, `RENAMENX` and `MOVE` lock their keys as a transaction does (see `unit`). The lock does not stop
//! plain writes through another owner, so the removal also checks for such writes where it can.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;

use super::databases;
use super::prelude::*;
use super::steps::{Batches, STEP_ENTRIES_MAX, check_no_op_id, step, steps, try_step};
use crate::api::resp::retry;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::id::Namespace;
use crate::data::list::{self, End, ListOp};
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, RequestError, SetExpiry};
use crate::data::sorted::{self, ScoreRule, Scored, Selection, SortedOp};
use crate::data::types::Type;
use crate::node::stream_copy::{Piece, StreamReader};

pub const COMMANDS: &[Command] = &[
    two_keys(keyed("rename", 3, WRITE | ISOLATED, "generic", "Rename a key", rename)),
    two_keys(keyed(
        "renamenx",
        3,
        WRITE | ISOLATED | FAST,
        "generic",
        "Rename a key unless the new name exists",
        rename,
    )),
    two_keys(keyed("copy", -3, WRITE | DENYOOM, "generic", "Copy a key", copy)),
    keyed("move", 3, WRITE | ISOLATED | FAST, "generic", "Move a key to another database", move_key),
    two_keys(keyed("smove", 4, WRITE | FAST, "set", "Move a member to another set", smove)),
];

/// A retry would skip the writes to the destination as duplicates, and then remove what the source holds by then.
const RETRY_LOSES_WRITES: &str = "a retry could lose newer writes to the key";
const SAME_KEY: &str = "ERR source and destination objects are the same";
const MOVES_SIBLINGS: &str = "ERR siblings cannot be moved, because a concurrent TW.PUT could be lost: use COPY";
const MIXED: &str = "ERR the key holds values of several types after concurrent writes: copy it with `tidewater \
                     export` and `tidewater import`";

const fn two_keys(command: Command) -> Command {
    Command { keys: (1, 2, 1), ..command }
}

/// One command that copies a key and perhaps removes the original.
#[derive(Clone)]
struct Transfer {
    from: Key,
    to: Key,
    /// False if the command does nothing when the destination exists.
    replaces: bool,
    removes_source: bool,
    /// The reply if the source does not exist.
    missing: Frame,
    /// The reply after a successful transfer.
    done: Frame,
    batches: Batches,
}

fn rename(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    check_no_op_id(call, RETRY_LOSES_WRITES)?;
    let replaces = call.name == "rename";
    let transfer = Transfer::new(call, &call.arguments[2], call.session.client.namespace());
    let done = if replaces { Frame::OK } else { Frame::Integer(1) };
    Ok(Transfer { replaces, missing: Frame::error(error::NO_SUCH_KEY), done, ..transfer }.plan())
}

fn copy(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (mut replaces, mut namespace) = (false, call.session.client.namespace());
    let mut options = call.arguments[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "DB") {
            namespace = databases::parse(call.server, options.next().ok_or(SYNTAX)?)?;
        } else {
            return Err(SYNTAX.into());
        }
    }
    Transfer { replaces, removes_source: false, ..Transfer::new(call, &call.arguments[2], namespace) }.plan_distinct()
}

fn move_key(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    check_no_op_id(call, RETRY_LOSES_WRITES)?;
    let namespace = databases::parse(call.server, &call.arguments[2])?;
    Transfer::new(call, &call.arguments[1], namespace).plan_distinct()
}

impl Transfer {
    fn new(call: &Call<'_>, to: &Bytes, namespace: Namespace) -> Self {
        Self {
            from: Key { namespace: call.session.client.namespace(), bytes: call.arguments[1].clone() },
            to: Key { namespace, bytes: to.clone() },
            replaces: false,
            removes_source: true,
            missing: Frame::Integer(0),
            done: Frame::Integer(1),
            batches: Batches::of(call),
        }
    }

    fn plan_distinct(self) -> Result<Plan, Refusal> {
        if self.from == self.to { Err(SAME_KEY.into()) } else { Ok(self.plan()) }
    }

    fn plan(self) -> Plan {
        let parts = vec![(self.from.clone(), Op::Kinds), (self.to.clone(), Op::Exists)];
        let mut later = vec![self.to.bytes.clone()];
        later.extend(self.removes_source.then(|| self.from.bytes.clone()));
        Plan::with_results(parts, later, move |results| match &results[..] {
            [Err(error), _] | [_, Err(error)] => Plan::Now(error::frame(error)),
            [Ok(types), Ok(Reply::Bool(exists))] => match Type::of_reply(types).as_deref() {
                None => Plan::Now(unexpected(types)),
                Some([]) => self.without_source(),
                Some(types) if *exists && !self.replaces => {
                    let types = types.to_vec();
                    decline(self.to.clone(), Frame::Integer(0), move || self.read(&types))
                }
                _ if self.from == self.to => Plan::Now(self.done),
                Some(types) => self.read(types),
            },
            _ => Plan::Now(Frame::error("ERR internal error: unexpected results for this command")),
        })
    }

    fn without_source(self) -> Plan {
        decline(self.to, self.missing, retry::outdated)
    }

    /// Reads the value and then its expiry. In the other order, a value could be copied without the expiry that it was
    /// written with.
    fn read(self, types: &[Type]) -> Plan {
        let &[kind] = types else { return Plan::Now(Frame::error(MIXED)) };
        let op = match kind {
            Type::String => Op::Get,
            Type::Set => Op::SetMembers,
            Type::Hash => Op::HashAll,
            Type::SortedSet => return self.read_sorted_set(Vec::new(), 0),
            Type::List => return self.read_list(Vec::new(), None),
            Type::Stream => return self.read_stream(StreamReader::default(), Vec::new()),
            Type::HyperLogLog => SketchOp::Registers.into_op(),
            Type::Siblings if self.removes_source => return Plan::Now(Frame::error(MOVES_SIBLINGS)),
            Type::Siblings => Op::SiblingsGet,
            Type::Flag => Op::FlagGet,
        };
        step(self.from.clone(), op, move |value| self.read_expiry(kind, value))
    }

    /// Reads the source sorted set from the cursor `from` on. `read` holds the members and scores of the earlier pages.
    fn read_sorted_set(self, mut read: Vec<(Bytes, Bytes)>, from: u64) -> Plan {
        let op = SortedOp::Page { from, limit: STEP_ENTRIES_MAX as u32 }.into_op();
        step(self.from.clone(), op, move |page| {
            let Reply::PairPage { pairs, next } = page else { return Plan::Now(unexpected(&page)) };
            read.extend(pairs);
            match next {
                Some(from) => self.read_sorted_set(read, from),
                None => self.read_expiry(Type::SortedSet, Reply::Pairs(read)),
            }
        })
    }

    /// Reads the source list beyond the ID `after`. `read` holds the IDs and values of the earlier pages.
    fn read_list(self, mut read: Vec<(Bytes, Bytes)>, after: Option<Bytes>) -> Plan {
        let op = ListOp::Page { from: End::Left, after, skip: 0, limit: STEP_ENTRIES_MAX as u32 }.into_op();
        step(self.from.clone(), op, move |page| {
            let Some((elements, next)) = list::page_of(&page) else { return Plan::Now(unexpected(&page)) };
            read.extend(elements.into_iter().map(|element| (element.id, element.value)));
            match next {
                Some(_) => self.read_list(read, next),
                None => self.read_expiry(Type::List, Reply::Pairs(read)),
            }
        })
    }

    /// Reads the rest of the source stream, of which `pieces` have been read, and writes it.
    fn read_stream(self, mut reader: StreamReader, mut pieces: Vec<Piece>) -> Plan {
        let Some(op) = reader.request() else {
            return self.with_expiry(move |this, at_ms| this.write_stream(pieces, at_ms));
        };
        step(self.from.clone(), op, move |reply| {
            let Ok(piece) = reader.accept(&reply) else { return Plan::Now(unexpected(&reply)) };
            pieces.extend(piece);
            self.read_stream(reader, pieces)
        })
    }

    fn write_stream(self, pieces: Vec<Piece>, at_ms: Option<u64>) -> Plan {
        let bytes_max = self.batches.bytes_max;
        let additions = pieces.iter().flat_map(|piece| piece.writes(bytes_max)).collect();
        // Entries that were added meanwhile stay in the source.
        let removed = pieces.iter().rev().filter(|_| self.removes_source);
        let mut removals: Vec<Op> = removed.flat_map(|piece| piece.removals(bytes_max)).collect();
        removals.dedup();
        self.fill(additions, at_ms, move |this| {
            steps(this.from, removals.into(), source_remains, Box::new(move || Plan::Now(this.done)))
        })
    }

    fn read_expiry(self, kind: Type, value: Reply) -> Plan {
        self.with_expiry(move |this, at_ms| this.write(kind, value, at_ms))
    }

    fn with_expiry(self, next: impl FnOnce(Self, Option<u64>) -> Plan + Send + 'static) -> Plan {
        step(self.from.clone(), Op::Deadline, move |expiry| match expiry {
            Reply::Deadline(Some(at_ms)) => next(self, at_ms),
            _ => self.without_source(),
        })
    }

    fn write(self, kind: Type, value: Reply, at_ms: Option<u64>) -> Plan {
        let additions: Vec<Op> = match &value {
            _ if kind == Type::SortedSet => self.batches.score_writes(&sorted::members_of(&value).unwrap_or_default()),
            _ if kind == Type::HyperLogLog => {
                Sketch::of_reply(&value).map(|sketch| SketchOp::Merge(sketch).into_op()).into_iter().collect()
            }
            Reply::Value(Some(string)) => return self.write_string(string.clone(), at_ms),
            Reply::Members(members) => self.batches.split(members, Bytes::len, |members| Op::SetAdd { members }),
            Reply::Pairs(elements) if kind == Type::List => self.list_writes(elements),
            Reply::Pairs(pairs) => self.hash_writes(pairs),
            Reply::Siblings { values, .. } => {
                values.iter().map(|value| Op::SiblingsPut { value: value.clone(), context: None }).collect()
            }
            Reply::Bool(true) => vec![Op::FlagSet { on: true }],
            Reply::Value(None) | Reply::Bool(false) => Vec::new(),
            other => return Plan::Now(unexpected(other)),
        };
        self.fill(additions, at_ms, move |this| this.remove_source(kind, value))
    }

    /// Writes a collection and its expiry to the destination, and continues with `next`.
    fn fill(self, additions: Vec<Op>, at_ms: Option<u64>, next: impl FnOnce(Self) -> Plan + Send + 'static) -> Plan {
        if additions.is_empty() {
            return self.without_source();
        }
        let mut ops = VecDeque::from(additions);
        if at_ms.is_some() {
            let expire = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
            // The first expiry covers an interrupted copy. The second covers batches written after the key has expired.
            if ops.len() > 1 {
                ops.insert(1, expire.clone());
            }
            ops.push_back(expire);
        }
        let first = if self.replaces { Op::Delete } else { ops.pop_front().expect("the value has an entry") };
        retry::begin(self.to.clone(), first, move |_| {
            steps(self.to.clone(), ops, error::frame, Box::new(move || next(self)))
        })
    }

    fn write_string(self, value: Bytes, at_ms: Option<u64>) -> Plan {
        let expiry = at_ms.map_or(SetExpiry::Never, SetExpiry::At);
        let condition = if self.replaces { Condition::Always } else { Condition::Absent };
        retry::begin(self.to.clone(), Op::Set { value: value.clone(), expiry, condition, old: false }, move |written| {
            if written == Reply::Bool(false) {
                return Plan::Now(Frame::Integer(0));
            }
            if !self.removes_source {
                return Plan::Now(self.done);
            }
            step(self.from.clone(), Op::GetDelete, move |removed| match removed {
                // Another client changed the source after it was copied. Its write must not be lost.
                Reply::Value(Some(newer)) if newer != value => {
                    let op = Op::Set { value: newer, expiry, condition: Condition::Always, old: false };
                    step(self.to, op, move |_| Plan::Now(self.done))
                }
                _ => Plan::Now(self.done),
            })
        })
    }

    /// Removes `copied` from the source.
    fn remove_source(self, kind: Type, copied: Reply) -> Plan {
        let ops = match copied {
            _ if !self.removes_source => Vec::new(),
            _ if kind == Type::SortedSet => {
                let copied = sorted::members_of(&copied).into_iter().flatten().collect();
                return self.drain_sorted_set(SortedDrain { copied, ..SortedDrain::default() });
            }
            // Elements and members that were added meanwhile stay in the source.
            Reply::Pairs(elements) if kind == Type::List => {
                let ids: Vec<Bytes> = elements.into_iter().map(|(id, _)| id).collect();
                self.batches.split(&ids, Bytes::len, |ids| ListOp::RemoveIds { ids }.into_op())
            }
            Reply::Members(members) => self.batches.split(&members, Bytes::len, |members| Op::SetRemove { members }),
            Reply::Pairs(pairs) => return self.drain_hash(pairs.into_iter().collect(), 0),
            _ => vec![Op::Delete],
        };
        steps(self.from, ops.into(), source_remains, Box::new(move || Plan::Now(self.done)))
    }

    /// Removes the source hash page by page from the cursor `from`. Fields that have changed since they were `copied`
    /// are written to the destination again, so that concurrent increments are not lost.
    fn drain_hash(self, copied: HashMap<Bytes, Bytes>, from: u64) -> Plan {
        let op = Op::HashPageRemove { from, limit: STEP_ENTRIES_MAX as u32 };
        try_step(self.from.clone(), op, source_remains, move |removed| {
            let (mut pairs, next) = match removed {
                Reply::PairPage { pairs, next } => (pairs, next),
                other => return Plan::Now(unexpected(&other)),
            };
            pairs.retain(|(field, value)| copied.get(field) != Some(value));
            let (to, changes) = (self.to.clone(), self.hash_writes(&pairs));
            let rest = move || match next {
                Some(from) => self.drain_hash(copied, from),
                None => try_step(self.from, Op::DeleteRest, source_remains, move |_| Plan::Now(self.done)),
            };
            steps(to, changes.into(), source_remains, Box::new(rest))
        })
    }

    /// Removes the source sorted set in steps, and writes the scores that have changed since they were `copied` to the
    /// destination again.
    fn drain_sorted_set(self, mut drain: SortedDrain) -> Plan {
        let op = SortedOp::RemoveRange { selection: Selection::lowest(STEP_ENTRIES_MAX as u64), returns: true };
        try_step(self.from.clone(), op.into_op(), source_remains, move |removed| {
            let Some(members) = sorted::members_of(&removed) else { return Plan::Now(unexpected(&removed)) };
            let is_last = members.len() < STEP_ENTRIES_MAX;
            let members = drain.record(members);
            let (to, changes) = (self.to.clone(), self.batches.score_writes(&members));
            let rest = move || {
                if !is_last {
                    return self.drain_sorted_set(drain);
                }
                let restores = drain.recreated.into_iter().map(restore).collect();
                steps(self.from, restores, error::frame, Box::new(move || Plan::Now(self.done)))
            };
            steps(to, changes.into(), source_remains, Box::new(rest))
        })
    }

    /// Returns the writes of a list's elements. Two concurrent copies must not double the list, so a copy writes to fixed
    /// places. Two moves into one key on both sides of a network partition must not overwrite each other, so a move pushes.
    fn list_writes(&self, elements: &[(Bytes, Bytes)]) -> Vec<Op> {
        let values: Vec<Bytes> = elements.iter().map(|(_, value)| value.clone()).collect();
        let mut written = 0;
        self.batches.split(&values, Bytes::len, |values| {
            let first = written;
            written += values.len() as u64;
            match self.removes_source {
                true => ListOp::Push { end: End::Right, values, if_exists: false }.into_op(),
                false => ListOp::Import { first, values }.into_op(),
            }
        })
    }

    fn hash_writes(&self, pairs: &[(Bytes, Bytes)]) -> Vec<Op> {
        let size = |(field, value): &(Bytes, Bytes)| field.len() + value.len();
        self.batches.split(pairs, size, |fields| Op::HashSet { fields, absent_only: false })
    }
}

/// Like [`retry::decline`]. A skipped step stands for the reads of the value, so that the placeholder gets the first write's ID.
fn decline(to: Key, reply: Frame, resume: impl FnOnce() -> Plan + Send + 'static) -> Plan {
    Plan::many_then(Vec::new(), |_| retry::decline(to, reply, resume))
}

/// The progress of removing a sorted set that has been copied.
#[derive(Default)]
struct SortedDrain {
    copied: HashMap<Bytes, f64>,
    removed: HashSet<Bytes>,
    /// Members that a client added to the source again after their removal, and that a later step removed once more.
    /// They are written back to the source at the end.
    recreated: Vec<Scored>,
}

impl SortedDrain {
    /// Records `members` as removed from the source. Returns those that the destination needs because they were added
    /// or changed after the copy. A member that was already removed once goes to `recreated` instead.
    fn record(&mut self, members: Vec<Scored>) -> Vec<Scored> {
        let mut changed = Vec::new();
        for (member, score) in members {
            if !self.removed.insert(member.clone()) {
                self.recreated.push((member, score));
            } else if self.copied.get(&member) != Some(&score) {
                changed.push((member, score));
            }
        }
        changed
    }
}

/// Returns the write that puts a removed member back into the source. It adds the score instead of setting it, so that
/// it does not overwrite increments made since the removal.
fn restore((member, by): Scored) -> Op {
    SortedOp::Increment { member, by, rule: ScoreRule::ALWAYS }.into_op()
}

/// Returns the error reply for a failed removal of the source. It warns against repeating the command, which would
/// replace the destination with the remainder of the source.
fn source_remains(error: &RequestError) -> Frame {
    let context =
        "the value was copied, but part of the source may remain; delete the source instead of repeating the command";
    Frame::Error(ErrorReply::from(error.clone()).with_context(context).text)
}

fn smove(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (from, to) = (Key::new(call.arguments[1].clone()), Key::new(call.arguments[2].clone()));
    let members = vec![call.arguments[3].clone()];
    let contains = Op::SetContains { members: members.clone() };
    let parts = vec![(from.clone(), Op::Exists), (from.clone(), contains.clone()), (to.clone(), contains)];
    Ok(Plan::with_results(parts, vec![from.bytes.clone(), to.bytes.clone()], move |results| {
        let is_member = match &results[..] {
            // Redis checks the types only if the source exists.
            [Ok(Reply::Bool(false)), ..] => false,
            [Err(error), ..] | [_, Err(error), _] | [_, _, Err(error)] => return Plan::Now(error::frame(error)),
            [_, Ok(Reply::Bools(found)), _] => found.contains(&true),
            _ => false,
        };
        if from == to {
            return Plan::Now(Frame::Integer(is_member.into()));
        }
        retry::begin_if(is_member, to, Op::SetAdd { members: members.clone() }, move |_| {
            step(from, Op::SetRemove { members }, |removed| Plan::Now(shape::integer(removed)))
        })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_member_does_not_replace_its_copy() {
        let (ada, bob) = (Bytes::from("ada"), Bytes::from("bob"));
        let copied = HashMap::from([(ada.clone(), 500.0), (bob.clone(), 7.0)]);
        let mut drain = SortedDrain { copied, ..SortedDrain::default() };
        assert_eq!(drain.record(vec![(ada.clone(), 500.0), (bob.clone(), 8.0)]), vec![(bob, 8.0)]);
        assert!(drain.record(vec![(ada.clone(), 1.0)]).is_empty());
        assert_eq!(drain.recreated, vec![(ada, 1.0)]);
    }
}
