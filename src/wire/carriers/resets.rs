//! Lets a placement report name the increments that resets have removed at its owner.
//!
//! A reset covers one counter row up to a dot of that row's writer, and says nothing about the writer's other dots. The report's
//! causal context therefore holds it under an incarnation that is the hash of the row's path. Earlier releases never look
//! that incarnation up.

use crate::data::id::{Incarnation, hash64};
use crate::data::path::{Path, row_key};
use crate::wire::message::PlacementReport;

fn incarnation_of(path: &Path) -> Incarnation {
    Incarnation(hash64(&row_key(&[], path)))
}

impl PlacementReport {
    pub(crate) fn add_reset(&mut self, path: &Path, upto: u64) {
        self.seen.insert_upto(incarnation_of(path), upto);
    }

    /// Returns true if the report uses this incarnation for a reset of the row at `path`, and not for a writer.
    pub(crate) fn stands_for_reset(incarnation: Incarnation, path: &Path) -> bool {
        incarnation == incarnation_of(path)
    }

    /// Returns true if the owner has reset the counter row at `path` up to its writer's dot `counter`, or further.
    pub(crate) fn has_reset(&self, path: &Path, counter: u64) -> bool {
        counter <= self.seen.upto(incarnation_of(path))
    }
}
