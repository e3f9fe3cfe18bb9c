//! The oracle's record of every mutation that is not serial: its coordinator and time, what it wrote, and what it removed.
//!
//! The client history cannot show which entries a removal has read, or how often a node has run a write. The checkers
//! learn that here, and so can follow a write at any consistency level.

use std::collections::{BTreeMap, BTreeSet};

use super::oracle::GlobalDot;
use crate::data::clock::Stamp;
use crate::data::id::{Dot, OpId, Partition};
use crate::data::op::Key;
use crate::data::path::Path;
use crate::data::row::{Generation, Register, Row};
use crate::node::replica::LogEntry;
use crate::node::replies::REPLIES;

/// One mutation, as its coordinator stored it.
#[derive(Debug)]
pub(crate) struct Change {
    pub dot: GlobalDot,
    pub node: usize,
    pub at_us: u64,
    /// The coordinator's wall time.
    pub wall_ms: u64,
    pub log: LogEntry,
}

/// Returns true if a mutation only marks the entries of other attempts as superseded.
pub(crate) fn is_marker(log: &LogEntry) -> bool {
    log.paths.first().is_some_and(|path| path.is_marker())
}

/// The parts of a stored entry that its log entry lacks.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Content {
    pub generation: Option<Generation>,
    pub stamp: Option<Stamp>,
    pub expiry_ms: Option<u64>,
    /// For a counter's reset baseline, the dot counter of the last increment that it removes.
    pub resets_upto: Option<u64>,
    pub is_tombstone: bool,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The wall time of the shard whose batch is running.
    pub wall_ms: u64,
    /// The time at which the client sent the latest attempt of each operation.
    pub sent_us: BTreeMap<OpId, u64>,
    /// The keys that have had a serial write, and whose record is therefore incomplete.
    pub serial_keys: BTreeSet<Key>,
    /// The nodes that have stored a hint of each key.
    pub fallback_nodes: BTreeMap<Key, BTreeSet<usize>>,
    /// All mutations in the order of their creation. The following maps hold indexes into it.
    changes: Vec<Change>,
    by_operation: BTreeMap<OpId, Vec<usize>>,
    by_removed_dot: BTreeMap<GlobalDot, Vec<usize>>,
    by_row: BTreeMap<Key, BTreeMap<Path, Vec<usize>>>,
    contents: BTreeMap<GlobalDot, Content>,
}

impl Ledger {
    /// Records a mutation that `node` has created in the running batch.
    pub fn record(&mut self, dot: GlobalDot, node: usize, at_us: u64, log: LogEntry) {
        if log.key.namespace == REPLIES {
            return;
        }
        let index = self.changes.len();
        log.op_id.into_iter().for_each(|op_id| self.by_operation.entry(op_id).or_default().push(index));
        log.removes.iter().for_each(|removed| self.by_removed_dot.entry((dot.0, *removed)).or_default().push(index));
        for path in log.paths.iter().filter(|_| log.puts) {
            self.by_row.entry(log.key.clone()).or_default().entry(path.clone()).or_default().push(index);
        }
        self.changes.push(Change { dot, node, at_us, wall_ms: self.wall_ms, log });
    }

    /// Returns the mutation with this position in the order of creation.
    pub fn change(&self, index: usize) -> Option<&Change> {
        self.changes.get(index)
    }

    /// Records the entries of a row that any node stores.
    pub fn note_row(&mut self, partition: Partition, row: &Row) {
        let mut note = |dot: Dot, content: Content| {
            self.contents.entry((partition, dot)).or_insert(content);
        };
        let none = Content::default();
        let value = |it: &Register| Content {
            generation: Some(it.life),
            stamp: Some(it.stamp),
            expiry_ms: it.deadline_ms,
            is_tombstone: it.payload.is_none(),
            ..none
        };
        match row {
            Row::Register(register) => note(register.dot, value(register)),
            Row::Field(entries) => entries.iter().for_each(|entry| note(entry.dot, value(entry))),
            Row::Births(tags) => {
                tags.iter().for_each(|tag| note(tag.dot, Content { generation: Some(tag.life), ..none }))
            }
            Row::Sibling(sibling) => note(sibling.dot, Content { generation: Some(sibling.life), ..none }),
            Row::Counter { tally, floor } => {
                tally.iter().for_each(|tally| note(tally.dot, none));
                floor.iter().for_each(|floor| note(floor.dot, Content { resets_upto: Some(floor.upto), ..none }));
            }
            Row::Deadline(row) => note(row.dot, Content { stamp: Some(row.stamp), expiry_ms: row.at_ms, ..none }),
            Row::Retried(_) => {}
        }
    }

    /// Returns `None` if the entry was replaced before any node committed it.
    pub fn content(&self, change: &Change) -> Option<Content> {
        self.contents.get(&change.dot).copied()
    }

    pub fn stamp(&self, change: &Change) -> Stamp {
        let made = Stamp { hlc: change.log.made, incarnation: change.dot.1.incarnation };
        self.content(change).and_then(|content| content.stamp).unwrap_or(made)
    }

    pub fn changes_of(&self, op_id: OpId) -> impl DoubleEndedIterator<Item = &Change> {
        self.resolve(self.by_operation.get(&op_id))
    }

    /// Returns the mutations that name `dot` as removed.
    pub fn removals_of(&self, dot: GlobalDot) -> impl DoubleEndedIterator<Item = &Change> {
        self.resolve(self.by_removed_dot.get(&dot))
    }

    /// Returns the mutations that have written to a row.
    pub fn writes_to<'a>(&'a self, key: &Key, path: &Path) -> impl DoubleEndedIterator<Item = &'a Change> + use<'a> {
        self.resolve(self.by_row.get(key).and_then(|rows| rows.get(path)))
    }

    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    fn resolve<'a>(&'a self, indexes: Option<&'a Vec<usize>>) -> impl DoubleEndedIterator<Item = &'a Change> {
        indexes.into_iter().flatten().map(|index| &self.changes[*index])
    }
}
