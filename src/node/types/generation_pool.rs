//! Reuses a key's empty TTL generations, so that a key that is emptied and refilled keeps only a few expiry rows.
//!
//! An expiry row must stay until its time has passed, because a write to its generation may still arrive. A key that
//! started a generation at every refill would therefore gain a row each time, and every read examines those rows.
//!
//! Reuse replaces a generation's expiry, which would also affect entries that the coordinator does not know of. A
//! coordinator therefore reuses only generations that it started itself, since the reachable nodes last changed. For
//! example, if n3 is cut off while generation `g` is live, n3 may keep adding to `g`, so n1 never reuses `g`. The low
//! bits of a generation's number identify its pool, so the rule needs no stored state.

use std::cmp::Reverse;

use crate::data::id::{Incarnation, mix64};
use crate::data::object::Object;
use crate::data::path::Component;
use crate::data::row::Generation;

/// The bits of a generation's number that identify its pool. The other 44 distinguish the generations of one key.
const TAG_BITS: u64 = (1 << 20) - 1;

/// The generations that one coordinator may reuse for one write.
#[derive(Clone, Copy)]
pub(crate) struct GenerationPool<'a> {
    tag: u64,
    /// The rows that other replicas returned when they were asked for a live entry of the key.
    probed: Option<&'a Object>,
}

impl<'a> GenerationPool<'a> {
    /// `view_changes` counts the coordinator's changes of cluster view, and `is_in_sync` is true if every owner responds
    /// and the local replica has caught up with all of them.
    pub fn new(incarnation: Incarnation, view_changes: u64, is_in_sync: bool, probed: Option<&'a Object>) -> Self {
        let serial = mix64(incarnation.0).wrapping_add(view_changes << 1 | u64::from(is_in_sync));
        Self { tag: (serial << 1 | 1) & TAG_BITS, probed }
    }

    /// Turns the number of a new generation into one that belongs to this pool.
    pub fn adopt(&self, life: Generation) -> Generation {
        Generation(life.0 & !TAG_BITS | self.tag)
    }

    /// Returns a generation to reuse for a key that has no live entries, or whose entries the write replaces.
    ///
    /// An expired generation is never reused, and neither is one whose expiry another replica has changed. Of the rest,
    /// the most recently used one is left alone too, because writes to it may still be in flight.
    pub fn spare(&self, object: &Object, wall_ms: u64) -> Option<Generation> {
        let rows = object.of(Component::Deadline);
        let agreed = rows.filter(|(path, row)| self.probed.is_none_or(|probed| probed.rows.get(path) == Some(row)));
        let mut own: Vec<_> = agreed
            .filter_map(|(path, row)| Some((Reverse(row.stamp()), path.life()?)))
            .filter(|(_, life)| life.0 & TAG_BITS == self.tag && object.is_alive(*life, None, wall_ms))
            .collect();
        own.sort_unstable();
        let is_empty = |life: &Generation| object.visible_entries(wall_ms).all(|entry| entry.life != *life);
        own.into_iter().map(|(_, life)| life).skip(1).find(is_empty)
    }
}
