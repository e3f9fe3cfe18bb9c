//! `RENAME`, `RENAMENX`, `COPY`, `MOVE` and `SMOVE`.
//!
//! The two keys may have different owners, so these commands are sequences of requests, which only a serial unit makes
//! atomic. Each writes the destination completely before it removes anything from the source. An interrupted command can
//! therefore leave the value under both keys, but never under neither.
//!
//! `RENAME`, `RENAMENX` and `MOVE` lock their keys as a transaction does (see `unit`). The lock does not stop
//! plain writes through another owner, so the removal also checks for such writes where it can.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use super::databases;
use super::prelude::*;
use super::steps::{Batches, STEP_ENTRIES_MAX, check_no_op_id, step, steps, try_step};
use super::whole_value::{self, Destination};
use crate::api::resp::retry;
use crate::data::id::Namespace;
use crate::data::list::ListOp;
use crate::data::op::{Condition, Key, Op, Reply, RequestError, SetExpiry};
use crate::data::sorted::{self, ScoreRule, Scored, Selection, SortedOp};
use crate::data::types::Type;
use crate::records::value::Value;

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
            namespace = databases::parse(options.next().ok_or(SYNTAX)?)?;
        } else {
            return Err(SYNTAX.into());
        }
    }
    Transfer { replaces, removes_source: false, ..Transfer::new(call, &call.arguments[2], namespace) }.plan_distinct()
}

fn move_key(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    check_no_op_id(call, RETRY_LOSES_WRITES)?;
    let namespace = databases::parse(&call.arguments[2])?;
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
        if self.removes_source && matches!(types, [Type::Siblings]) {
            return Plan::Now(Frame::error(MOVES_SIBLINGS));
        }
        whole_value::read(self.from.clone(), types, move |value| {
            step(self.from.clone(), Op::Deadline, move |expiry| match (value, expiry) {
                (Some(value), Reply::Deadline(Some(at_ms))) => self.write(value, at_ms),
                _ => self.without_source(),
            })
        })
    }

    fn write(self, value: Value, at_ms: Option<u64>) -> Plan {
        let to = Destination {
            key: self.to.clone(),
            replaces: self.replaces,
            occupied: Frame::Integer(0),
            is_move: self.removes_source,
            batches: self.batches,
        };
        to.write(value, at_ms, move |copied| self.remove_source(copied, at_ms))
    }

    /// Removes `copied`, whose expiry is `at_ms`, from the source.
    fn remove_source(self, copied: Value, at_ms: Option<u64>) -> Plan {
        if !self.removes_source {
            return Plan::Now(self.done);
        }
        let ops = match copied {
            Value::String(string) => return self.remove_string(string, at_ms),
            Value::Hash(pairs) => return self.drain_hash(pairs.into_iter().collect(), 0),
            Value::SortedSet(members) => {
                let copied = members.into_iter().collect();
                return self.drain_sorted_set(SortedDrain { copied, ..SortedDrain::default() });
            }
            // Elements, members and entries that were added meanwhile stay in the source.
            Value::List { ids, .. } => self.batches.split(&ids, Bytes::len, |ids| Op::from(ListOp::RemoveIds { ids })),
            Value::Set(members) => self.batches.split(&members, Bytes::len, |members| Op::SetRemove { members }),
            Value::Stream(pieces) => {
                let bytes_max = self.batches.bytes_max;
                let mut removals: Vec<Op> = pieces.iter().rev().flat_map(|piece| piece.removals(bytes_max)).collect();
                removals.dedup();
                removals
            }
            Value::HyperLogLog(_) | Value::Siblings(_) | Value::Flag => vec![Op::Delete],
        };
        steps(self.from, ops.into(), source_remains, Box::new(move || Plan::Now(self.done)))
    }

    fn remove_string(self, copied: Bytes, at_ms: Option<u64>) -> Plan {
        step(self.from.clone(), Op::GetDelete, move |removed| match removed {
            // Another client changed the source after it was copied. Its write must not be lost.
            Reply::Value(Some(newer)) if newer != copied => {
                let expiry = at_ms.map_or(SetExpiry::Never, SetExpiry::At);
                let op = Op::Set { value: newer, expiry, condition: Condition::Always, old: false };
                step(self.to, op, move |_| Plan::Now(self.done))
            }
            _ => Plan::Now(self.done),
        })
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
            let (to, changes) = (self.to.clone(), self.batches.field_writes(&pairs));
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
        try_step(self.from.clone(), op.into(), source_remains, move |removed| {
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
    SortedOp::Increment { member, by, rule: ScoreRule::ALWAYS }.into()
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
