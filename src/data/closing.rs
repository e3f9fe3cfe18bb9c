//! A `DEL` *closes* the TTL generations of its key, so that no later addition inherits their expiry. Any other
//! removal does the same if it finds that it empties a set, hash, number or flag.
//!
//! The `DEL` writes each expiry row again, with the same times and a flag in the timestamp's tie-breaker. The closed row
//! thus replaces the row that the `DEL` has read, and loses to every later change of the TTL. Entries that the `DEL` has
//! missed keep their expiry.

use super::clock::{Hlc, Stamp};
use super::decimal::Decimal;
use super::id::{Dot, Incarnation, mix64};
use super::lifetime::ExpiryCopy;
use super::mutation::{Effect, Mutation};
use super::object::Object;
use super::path::Path;
use super::row::{Generation, Put};

/// The upper half of the incarnation in a closed row's timestamp. The lower half distinguishes concurrent `DEL`s.
const CLOSED: u64 = 0xffff_fffe;

impl Stamp {
    /// Returns true if an expiry row with this timestamp closes its generation.
    pub(crate) fn closes(self) -> bool {
        self.incarnation.0 >> 32 == CLOSED
    }

    /// Returns true if this timestamp closes generation 0 at `path`, and GC has passed it (`dropped`). A replica without
    /// that row has collected a later `PERSIST`, and must not store the old expiry again.
    pub(crate) fn closes_collected(self, path: &Path, dropped: Hlc) -> bool {
        self.closes() && self.hlc <= dropped && *path == Path::deadline(Generation(0))
    }
}

impl Effect {
    pub(crate) fn closes_generation(&self) -> bool {
        matches!(self.put, Some(Put::Deadline { stamp, .. }) if stamp.closes())
    }
}

/// An expiry that a `DEL` closes.
#[derive(Clone, Copy)]
pub(crate) struct Closure {
    generation: Generation,
    hlc: Hlc,
    at_ms: u64,
}

impl Closure {
    pub fn mutation(self, dot: Dot) -> Mutation {
        let incarnation = Incarnation(CLOSED << 32 | mix64(dot.incarnation.0 ^ mix64(dot.counter)) >> 32);
        let put = Some(Put::Deadline { stamp: Stamp { hlc: self.hlc, incarnation }, at_ms: Some(self.at_ms) });
        Mutation { dot, effects: vec![Effect { path: Path::deadline(self.generation), removes: Vec::new(), put }] }
    }
}

impl Object {
    pub(crate) fn is_closed(&self, generation: Generation) -> bool {
        self.expiry(generation).is_some_and(|row| row.stamp.closes())
    }

    /// Returns the expiries that a `DEL` of these rows closes. A number's own TTL would cost a new row, and so is closed
    /// only if an owner may miss the `DEL`.
    pub(crate) fn closures(&self, wall_ms: u64, may_be_missed: impl FnOnce() -> bool) -> Vec<Closure> {
        let value = self.register(None, wall_ms);
        // No addition can join a string that is not a number.
        if value.and_then(|value| value.payload.as_ref()).is_some_and(|text| Decimal::parse(text).is_none()) {
            return Vec::new();
        }
        let stored = self.deadlines().filter_map(|(generation, at_ms)| {
            let (stamp, at_ms) = (self.expiry(generation)?.stamp, at_ms?);
            (at_ms > wall_ms && !stamp.closes()).then_some(Closure { generation, hlc: stamp.hlc, at_ms })
        });
        let own = value.and_then(ExpiryCopy::of).filter(|own| self.expiry(own.generation).is_none() && may_be_missed());
        stored
            .chain(own.map(|ExpiryCopy { generation, at_ms }| Closure { generation, hlc: ExpiryCopy::TIME, at_ms }))
            .collect()
    }
}
