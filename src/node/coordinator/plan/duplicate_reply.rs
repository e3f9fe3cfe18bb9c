//! Reconstructs the reply to a retry of an operation that was already applied.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Condition, Key, Op, Reply};
use crate::data::path::{Component, Path};
use crate::wire::carriers::op::TypedOp;
use crate::wire::message::LogRow;

use super::siblings;

/// The rows that an already applied operation changed, as far as the log or a hint still shows them.
#[derive(Default)]
pub struct Traces {
    /// Each row that the retried operation changed. The value is true if the operation wrote an entry there, and false
    /// if it only removed entries.
    rows: BTreeMap<Path, bool>,
    is_known: bool,
    /// True if an earlier attempt of the retried operation had no effect. That attempt's removals, if any, only
    /// repaired replicas.
    was_idle: bool,
}

impl Traces {
    /// Collects the rows that operation `op_id` changed, from the log entries `known`, which may include other
    /// operations' removals, and from the hint `hinted`.
    pub fn new(op_id: Option<OpId>, known: &[LogRow], hinted: Option<&Delta>) -> Self {
        let mut traces = Self::default();
        for entry in known.iter().filter(|entry| entry.op_id == op_id) {
            traces.add(entry.rows.iter().map(|(path, _)| (path, entry.puts)));
        }
        for mutation in hinted.iter().flat_map(|delta| &delta.mutations) {
            traces.add(mutation.effects.iter().map(|effect| (&effect.path, effect.put.is_some())));
        }
        traces
    }

    /// Records the rows that one mutation changed, each with true if the mutation wrote an entry there.
    fn add<'a>(&mut self, rows: impl Iterator<Item = (&'a Path, bool)>) {
        let mut is_empty = true;
        for (path, put) in rows {
            is_empty = false;
            *self.rows.entry(path.clone()).or_default() |= put;
        }
        self.is_known = true;
        self.was_idle |= is_empty;
    }

    /// Returns the number of rows of fields that the operation wrote to (if `put` is set) or only removed from. Returns
    /// `None` if the rows are not known.
    pub(super) fn fields(&self, put: bool) -> Option<usize> {
        let fields = self.rows.iter().filter(|(path, _)| path.field().is_some());
        // A new score also resets the member's increments, which is not a write of its own.
        let fields: BTreeSet<_> = fields.filter(|(_, wrote)| **wrote == put).map(|(path, _)| path.field()).collect();
        self.is_known.then_some(fields.len())
    }

    fn put(&self) -> bool {
        self.rows.values().any(|put| *put)
    }
}

/// Returns the reply to a retry of an applied operation, or `None` if the original reply cannot be reconstructed.
pub fn repeated(op: &Op, key: &Key, object: &Object, wall_ms: u64, traces: &Traces) -> Option<Reply> {
    if let Some(typed) = TypedOp::of(op) {
        return super::typed::repeated(&typed, object, wall_ms, traces);
    }
    let text = || object.text(None, wall_ms);
    // The first attempt had no effect.
    let was_idle = traces.is_known && traces.rows.is_empty();
    match op {
        Op::Set { condition, old, .. } if traces.is_known && !traces.put() && *condition != Condition::Always => {
            return Some(if *old { Reply::Old { written: false, value: text() } } else { Reply::Bool(false) });
        }
        Op::Set { old: true, .. } => return None,
        Op::Set { condition, .. } if !traces.is_known && *condition != Condition::Always => return None,
        Op::GetDelete if !was_idle => return None,
        Op::GetExpire { .. } => return Some(Reply::Value(text())),
        Op::SetPick { remove: true, .. } => {
            let members = traces.rows.iter().filter(|(path, _)| path.component == Component::Member);
            let members = members.map(|(path, _)| path.member.clone()).collect();
            let are_its_own = traces.is_known && (!traces.was_idle || traces.rows.is_empty());
            return are_its_own.then_some(Reply::Members(members));
        }
        Op::HashSet { absent_only: true, .. } => {
            let fields = traces.rows.iter().filter(|(path, put)| **put && path.component == Component::Field);
            return traces.is_known.then(|| Reply::Integer(fields.count() as i64));
        }
        _ => {}
    }
    Some(match effect_of(op, key, object, wall_ms) {
        // A large key is deleted in steps, and the last step may find nothing.
        Reply::Bool(true) if was_idle && !matches!(op, Op::Delete | Op::DeleteRest) => Reply::Bool(false),
        reply => reply,
    })
}

/// Returns the reply that matches the current state of the key, in which the operation has taken effect.
fn effect_of(op: &Op, key: &Key, object: &Object, wall_ms: u64) -> Reply {
    let number = |field: Option<&[u8]>, integer: bool| match object.number(field, integer, wall_ms) {
        Ok(sum) if integer => Reply::Integer(sum.to_integer().unwrap_or(i64::MAX)),
        Ok(sum) => Reply::Decimal(sum),
        Err(_) => Reply::Decimal(Decimal::ZERO),
    };
    match op {
        Op::Increment { integer, .. } => number(None, *integer),
        Op::HashIncrement { field, integer, .. } => number(Some(field), *integer),
        Op::Append { .. } => Reply::Integer(object.text(None, wall_ms).map_or(0, |text| text.len() as i64)),
        Op::SetAdd { .. } | Op::SetRemove { .. } | Op::HashSet { .. } | Op::HashRemove { .. } => Reply::Integer(0),
        Op::SetPick { .. } => Reply::Members(Vec::new()),
        // The page's entries are gone, so continuing from the same cursor skips nothing.
        Op::SetPageRemove { from, .. } => Reply::MemberPage { members: Vec::new(), next: Some(*from) },
        Op::HashPageRemove { from, .. } => Reply::PairPage { pairs: Vec::new(), next: Some(*from) },
        Op::GetDelete => Reply::Value(None),
        Op::SiblingsPut { .. } => siblings(key, object, wall_ms),
        _ => Reply::Bool(true),
    }
}
