//! Tracks provisional writes: additions whose TTL generation the other owners have not confirmed yet.
//!
//! A TTL generation is the part of a key's history that shares one expiry. An addition (such as `SADD`) to a key with a
//! TTL joins the generation of a live entry, called its *anchor*. The coordinator may have missed the anchor's
//! deletion; the other owners report that when they receive the addition.
//!
//! A provisional write must not be the anchor of another: the two would confirm each other, and both would expire with
//! the deleted value. A later addition therefore uses the provisional write's own anchor. If this node has itself
//! reported the anchor as being in the wrong generation, the coordinator waits for all owners.

use std::collections::{BTreeMap, VecDeque};

use crate::data::clock::Stamp;
use crate::data::id::{Dot, Partition};
use crate::data::mutation::{Delta, Entry};
use crate::data::provenance::Provenance;
use crate::wire::message::PlacementReport;

/// Capacity of each cache of recently reported or relocated dots. A dot is needed only while a write that uses it as
/// its anchor (the entry whose expiry that write adopts) is in flight.
const CACHE_ENTRIES_MAX: usize = 4_096;
/// How long an owner expects a reported write to be relocated. No message says that the coordinator has kept the write
/// instead, because it knew a live entry that the owner lacked.
const RELOCATION_US: u64 = 1_000_000;

#[derive(Default)]
pub struct ProvisionalWrites {
    /// For each dot of an addition in flight, the existing entry whose expiry the addition adopted. The other owners
    /// have not yet confirmed that this entry is live.
    beside: BTreeMap<(Partition, Dot), Entry>,
    /// The dots of writes that this node has relocated (rewritten under another expiry of their key). An increment's
    /// dot maps to the dot counter of the last increment left in the old counter total, because the stored total does
    /// not show which increments were moved out of it.
    strayed: FifoCache<Option<u64>>,
    /// The dots of other coordinators' writes that this node has reported as possibly having the wrong expiry. A dot
    /// maps to true if its write adopted the expiry of a deleted entry, and no other live local entry has that expiry.
    told: FifoCache<bool>,
    /// For each dot that maps to true in `told`, the monotonic time of the report and the timestamp of the expiry that it concerned.
    moving: FifoCache<(u64, Option<Stamp>)>,
    /// The provenance of each increment that precedes a relocated one in its tally.
    preceding: FifoCache<Option<Provenance>>,
}

impl ProvisionalWrites {
    /// If the entry `beside` was added by a write that is still in flight, returns the entry whose expiry that write
    /// adopted.
    pub fn first(&self, partition: Partition, beside: &Entry) -> Option<&Entry> {
        self.beside.get(&(partition, beside.dot))
    }

    /// Records that the write with these `dots` adopted the expiry of the entry `beside`, which the other owners have
    /// not confirmed as live yet.
    pub fn begin(&mut self, partition: Partition, dots: &[Dot], beside: &Entry) {
        self.beside.extend(dots.iter().map(|dot| ((partition, *dot), beside.clone())));
    }

    /// Records that the write with these `dots` has finished and is no longer provisional. A later addition may now
    /// adopt its expiry directly from the members or fields that this write added.
    pub fn end(&mut self, partition: Partition, dots: &[Dot]) {
        dots.iter().for_each(|dot| drop(self.beside.remove(&(partition, *dot))));
    }

    /// Records that `delta` is being rewritten under another expiry of its key. For an increment, returns the dot
    /// counter of this node's last increment that remains in the counter total under the old expiry, if there is one.
    pub fn stray(&mut self, partition: Partition, delta: &Delta) -> Option<u64> {
        let mut added = delta.basis.as_ref().and_then(|basis| basis.added);
        while let Some(counter) = added
            && let Some(dot) = delta.mutations.first().map(|mutation| Dot { counter, ..mutation.dot })
            && let Some(before) = self.strayed.known.get(&(partition, dot))
        {
            // The counter must decrease, so that the loop ends even if the cache has dropped entries.
            added = before.filter(|before| *before < counter);
        }
        delta.mutations.iter().for_each(|mutation| self.strayed.insert((partition, mutation.dot), added));
        added
    }

    /// Returns the provenance of the increment `remaining`, which [`Self::stray`] has returned for `delta`. `before` is the
    /// provenance of the increment that directly precedes `delta`.
    pub(super) fn provenance_of(
        &mut self,
        partition: Partition,
        delta: &Delta,
        before: Option<Provenance>,
        remaining: Option<u64>,
    ) -> Option<Provenance> {
        let first = delta.mutations.first()?.dot;
        self.preceding.insert((partition, Dot { counter: delta.basis.as_ref()?.added?, ..first }), before);
        *self.preceding.known.get(&(partition, Dot { counter: remaining?, ..first }))?
    }

    pub fn holds(&self, partition: Partition, dot: Dot) -> bool {
        self.beside.contains_key(&(partition, dot)) || self.strayed.known.contains_key(&(partition, dot))
    }

    /// Records that this owner has sent `strays` to the coordinator of `delta`: a report that the write may have
    /// adopted the wrong expiry of its key.
    pub fn tell(&mut self, partition: Partition, delta: &Delta, strays: &PlacementReport) {
        let is_told = |entry: &Entry| self.told.known.get(&(partition, entry.dot)) == Some(&true);
        let stands = |entry: &Entry| Some(entry.life) == delta.generation() && !is_told(entry);
        let is_alone = strays.gone && !strays.beside.iter().any(stands);
        delta.mutations.iter().for_each(|mutation| self.told.insert((partition, mutation.dot), is_alone));
    }

    /// Calls [`Self::tell`] at the monotonic time `now_us`.
    pub(crate) fn tell_at(&mut self, partition: Partition, delta: &Delta, strays: &PlacementReport, now_us: u64) {
        self.tell(partition, delta, strays);
        for mutation in &delta.mutations {
            if self.is_lost(partition, mutation.dot) {
                self.moving.insert((partition, mutation.dot), (now_us, strays.news.max(assumed_expiry(delta))));
            }
        }
    }

    /// Returns true if this owner has just reported that the write with this dot found its key empty, and the coordinator
    /// of `delta` cannot know that. Such a write must not confirm `delta`, which would stay behind with the old TTL.
    pub(crate) fn is_moving(&self, partition: Partition, dot: Dot, delta: &Delta, now_us: u64) -> bool {
        // A later `EXPIRE` has found the generation live.
        let applies =
            |&(at_us, expiry): &(u64, Option<Stamp>)| now_us < at_us + RELOCATION_US && assumed_expiry(delta) <= expiry;
        self.moving.known.get(&(partition, dot)).is_some_and(applies)
            && delta.mutations.iter().all(|mutation| mutation.dot.incarnation != dot.incarnation)
    }

    pub fn was_told(&self, partition: Partition, dot: Dot) -> bool {
        self.told.known.contains_key(&(partition, dot))
    }

    /// Returns true if the write with this dot may yet be rewritten under another expiry of its key.
    pub(super) fn is_doubtful(&self, partition: Partition, dot: Dot) -> bool {
        self.holds(partition, dot) || self.was_told(partition, dot)
    }

    /// Returns true if this node has reported that the write with this dot adopted the expiry of a deleted value.
    /// Unless its coordinator rewrites it, the write will disappear when that value would have expired.
    pub fn is_lost(&self, partition: Partition, dot: Dot) -> bool {
        self.told.known.get(&(partition, dot)) == Some(&true)
    }
}

fn assumed_expiry(delta: &Delta) -> Option<Stamp> {
    delta.basis.as_ref()?.deadline
}

/// A map that keeps a bounded number of entries and evicts the oldest.
#[derive(Default)]
struct FifoCache<T> {
    known: BTreeMap<(Partition, Dot), T>,
    order: VecDeque<(Partition, Dot)>,
}

impl<T> FifoCache<T> {
    /// Inserts a value unless the key is already present.
    fn insert(&mut self, at: (Partition, Dot), value: T) {
        if self.known.contains_key(&at) {
            return;
        }
        self.known.insert(at, value);
        self.order.push_back(at);
        if self.order.len() > CACHE_ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}
