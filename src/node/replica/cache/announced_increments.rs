//! The increments whose IDs have accompanied a total (`unshared_increments`).
//!
//! The replica uses such an ID only to link a retry's row to the tally. The ID must not answer a retry, because the replica may
//! lack the increment itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::unshared_increments::LIST_BYTES_MAX;
use crate::data::id::{Dot, Incarnation, OpId};
use crate::data::op::Key;
use crate::data::path::Path;
use crate::wire::increments::{Increments, TalliedIncrement};

/// Beyond this encoded size, an increment replaces the oldest one.
const BYTES_MAX: usize = 4 * LIST_BYTES_MAX;
const FIRST_DOT: Dot = Dot { incarnation: Incarnation(0), counter: 0 };

/// The announced increments of one partition.
#[derive(Default)]
pub(in crate::node::replica) struct AnnouncedIncrements {
    by_id: BTreeMap<(OpId, Dot), TalliedIncrement>,
    /// The increments that no local total contains yet.
    awaited: BTreeSet<(Key, Path, Dot, OpId)>,
    bytes: usize,
    /// The latest list, which the other messages of its frame repeat.
    latest: Increments,
}

fn by_tally(increment: &TalliedIncrement) -> (Key, Path, Dot, OpId) {
    (increment.key.clone(), increment.path.clone(), increment.dot, increment.op_id)
}

impl AnnouncedIncrements {
    /// Adds a list, and returns the tallies of its new increments.
    pub fn extend(&mut self, increments: &Increments) -> BTreeSet<(Key, Path)> {
        let mut tallies = BTreeSet::new();
        if Arc::ptr_eq(&std::mem::replace(&mut self.latest, increments.clone()), increments) {
            return tallies;
        }
        for increment in increments.iter() {
            if self.by_id.insert((increment.op_id, increment.dot), increment.clone()).is_none() {
                self.bytes += increment.bytes();
                self.awaited.insert(by_tally(increment));
                tallies.insert((increment.key.clone(), increment.path.clone()));
            }
        }
        self.forget(0);
        tallies
    }

    /// Drops the IDs that were created before `before_ms`, and the oldest ones beyond the size limit.
    pub fn forget(&mut self, before_ms: u64) {
        while let Some(oldest) = self.by_id.first_entry()
            && (self.bytes > BYTES_MAX || oldest.get().op_id.wall_ms() < before_ms)
        {
            let increment = oldest.remove();
            self.bytes = self.bytes.saturating_sub(increment.bytes());
            self.awaited.remove(&by_tally(&increment));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the increments that the tally at `path` does not contain yet, oldest first.
    pub fn awaited_at(&self, key: &Key, path: &Path) -> Vec<(Dot, OpId)> {
        let rest = self.awaited.range((key.clone(), path.clone(), FIRST_DOT, OpId([0; 16]))..);
        rest.take_while(|(of, at, ..)| of == key && at == path).map(|(.., dot, op_id)| (*dot, *op_id)).collect()
    }

    pub fn mark_arrived(&mut self, op_id: OpId, dot: Dot) {
        if let Some(increment) = self.by_id.get(&(op_id, dot)) {
            self.awaited.remove(&by_tally(increment));
        }
    }

    /// Returns the increment with this ID, if a total that contains it has arrived.
    pub fn arrived(&self, op_id: OpId) -> Option<&TalliedIncrement> {
        let rest = self.by_id.range((op_id, FIRST_DOT)..).map(|(_, increment)| increment);
        rest.take_while(|it| it.op_id == op_id).find(|it| !self.awaited.contains(&by_tally(it)))
    }
}
