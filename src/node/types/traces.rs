//! The evidence from which a data type reconstructs the reply to a retry of an applied operation.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::id::OpId;
use crate::data::mutation::Delta;
use crate::data::path::Path;
use crate::wire::message::LogRow;

/// The rows that an already applied operation changed, as far as the log or a hint still shows them.
#[derive(Default)]
pub struct Traces {
    /// Each row that the retried operation changed. The value is true if the operation wrote an entry there, and false
    /// if it only removed entries.
    rows: BTreeMap<Path, bool>,
    is_known: bool,
    /// True if an earlier attempt of the retried operation had no effect. Any removals recorded for that attempt only
    /// passed on earlier removals that some replica had missed.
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
            if !path.is_marker() {
                *self.rows.entry(path.clone()).or_default() |= put;
            }
        }
        self.is_known = true;
        self.was_idle |= is_empty;
    }

    /// Counts the distinct fields that the operation wrote or, if `put` is false, the fields with a row from which it
    /// only removed entries. Returns `None` if the rows are not known.
    pub(super) fn fields(&self, put: bool) -> Option<usize> {
        let fields = self.rows.iter().filter(|(path, _)| path.field().is_some());
        // A new score also resets the member's increments, which is not a write of its own.
        let fields: BTreeSet<_> =
            fields.filter(|(_, wrote)| **wrote == put).map(|(path, _)| path.field()).collect_tree();
        self.is_known.then_some(fields.len())
    }

    /// Returns the changed rows, each with true if the operation wrote an entry there, or `None` if they are not known.
    pub(super) fn rows(&self) -> Option<impl Iterator<Item = (&Path, bool)>> {
        self.is_known.then(|| self.rows.iter().map(|(path, put)| (path, *put)))
    }

    /// Like [`Traces::rows`], but also `None` if an attempt had no effect yet changed rows, to repair stale replicas.
    pub(super) fn own_rows(&self) -> Option<impl Iterator<Item = (&Path, bool)>> {
        self.rows().filter(|_| !self.was_idle || self.rows.is_empty())
    }

    /// Returns true if the first attempt is known to have had no effect.
    pub(super) fn changed_nothing(&self) -> bool {
        self.is_known && self.rows.is_empty()
    }
}
