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

use crate::data::clock::Stamp;
use crate::data::id::mix64;
use crate::data::object::Object;
use crate::data::path::Component;
use crate::data::row::{Generation, Register};

/// The bits of a generation's number that identify its pool. The other 44 distinguish the generations of one key.
const TAG_BITS: u64 = (1 << 20) - 1;

/// The generations that one coordinator may reuse for one write.
#[derive(Clone, Copy)]
pub(crate) struct GenerationPool<'a> {
    tag: u64,
    /// The rows that other replicas returned when they were asked for a live entry of the key.
    probed: Option<&'a Object>,
}

/// Returns the number of the generation that a write with this timestamp starts, outside any pool.
pub(super) fn started_at(stamp: Stamp) -> Generation {
    Generation(mix64(stamp.hlc.0 ^ stamp.incarnation.0.rotate_left(32)) | 1)
}

/// Returns true if the write of this value started the value's generation.
pub(crate) fn started_generation(value: &Register) -> bool {
    (started_at(value.stamp).0 ^ value.life.0) & !TAG_BITS == 0
}

impl<'a> GenerationPool<'a> {
    /// `period` identifies the coordinator's process and the period in which it has reached the same nodes.
    pub fn new(period: [u64; 3], probed: Option<&'a Object>) -> Self {
        let tag = period.into_iter().fold(0, |hash, part| mix64(hash ^ part)) & TAG_BITS | 1;
        Self { tag, probed }
    }

    /// Turns the number of a new generation into one that belongs to this pool.
    pub fn adopt(&self, generation: Generation) -> Generation {
        Generation(generation.0 & !TAG_BITS | self.tag)
    }

    /// Returns true if the probed replicas have opened `generation` again since its expiry row in `object`.
    pub fn is_reopened(&self, object: &Object, generation: Generation) -> bool {
        let probed = self.probed.and_then(|probed| probed.expiry(generation));
        probed.zip(object.expiry(generation)).is_some_and(|(new, old)| new.stamp > old.stamp && !new.stamp.closes())
    }

    /// Returns a generation to reuse for a key that has no live entries, or whose entries the write replaces.
    ///
    /// An expired generation is never reused, and neither is one whose expiry another replica has changed. Of the rest,
    /// the most recently used one is left alone too, because writes to it may still be in flight.
    pub fn spare(&self, object: &Object, wall_ms: u64) -> Option<Generation> {
        let rows = object.of(Component::Deadline);
        let agreed = rows.filter(|(path, row)| self.probed.is_none_or(|probed| probed.rows.get(path) == Some(row)));
        let mut own: Vec<_> = agreed
            .filter_map(|(path, row)| Some((Reverse(row.stamp()), path.generation()?)))
            .filter(|(_, generation)| {
                generation.0 & TAG_BITS == self.tag && object.is_alive(*generation, None, wall_ms)
            })
            .collect();
        own.sort_unstable();
        let is_empty = |generation: &Generation| object.visible_entries(wall_ms).all(|entry| entry.life != *generation);
        own.into_iter().map(|(_, generation)| generation).skip(1).find(is_empty)
    }
}
