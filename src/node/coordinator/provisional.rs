//! Tracks provisional writes: additions whose TTL generation the other owners have not confirmed yet.
//!
//! An addition to a key with a TTL joins the generation of a live entry, its anchor. The coordinator may have missed
//! the anchor's deletion, which the other owners report when they receive the addition. A provisional write must not
//! serve as the anchor of another: the two would confirm each other, and both would expire with the deleted value. A
//! later addition therefore uses the first one's anchor. If the anchor is a write that this node has itself reported as
//! misplaced, the coordinator waits for all owners.

use std::collections::{BTreeMap, VecDeque};

use crate::data::id::{Dot, Partition};
use crate::data::mutation::{Delta, Entry};
use crate::wire::message::PlacementReport;

/// Capacity of each cache of the writes that were recently found in the wrong TTL generation. An entry is needed only
/// while another write that copied that write's generation is in flight.
const CACHE_ENTRIES_MAX: usize = 4_096;

#[derive(Default)]
pub struct ProvisionalWrites {
    /// The anchor of each provisional write in flight.
    beside: BTreeMap<(Partition, Dot), Entry>,
    /// The dots that this node has moved to another TTL generation; a running total does not show that. For an
    /// increment, the value is the dot counter of the last increment that remains in the old total.
    strayed: FifoCache<Option<u64>>,
    /// Other coordinators' dots that this node has reported as possibly misplaced. The value is true if their
    /// TTL generation has no other live entry here.
    told: FifoCache<bool>,
}

impl ProvisionalWrites {
    /// If `beside` is a provisional write in flight, returns that write's own anchor.
    pub fn first(&self, partition: Partition, beside: &Entry) -> Option<&Entry> {
        self.beside.get(&(partition, beside.dot))
    }

    /// Records `dots` as a provisional write anchored to `beside`.
    pub fn begin(&mut self, partition: Partition, dots: &[Dot], beside: &Entry) {
        self.beside.extend(dots.iter().map(|dot| ((partition, *dot), beside.clone())));
    }

    /// Records that the write has finished, so that it can be an anchor like any other entry.
    pub fn end(&mut self, partition: Partition, dots: &[Dot]) {
        dots.iter().for_each(|dot| drop(self.beside.remove(&(partition, *dot))));
    }

    /// Records that `delta` is moving to another TTL generation. For an increment, returns the dot counter of the last
    /// increment that remains in the old running total.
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

    pub fn holds(&self, partition: Partition, dot: Dot) -> bool {
        self.beside.contains_key(&(partition, dot)) || self.strayed.known.contains_key(&(partition, dot))
    }

    /// Records that this owner has reported `delta` to its coordinator as possibly misplaced.
    pub fn tell(&mut self, partition: Partition, delta: &Delta, strays: &PlacementReport) {
        let is_told = |entry: &Entry| self.told.known.get(&(partition, entry.dot)) == Some(&true);
        let stands = |entry: &Entry| Some(entry.life) == delta.life() && !is_told(entry);
        let is_alone = strays.gone && !strays.beside.iter().any(stands);
        delta.mutations.iter().for_each(|mutation| self.told.insert((partition, mutation.dot), is_alone));
    }

    pub fn was_told(&self, partition: Partition, dot: Dot) -> bool {
        self.told.known.contains_key(&(partition, dot))
    }

    /// Returns true if, as far as this node knows, the write joined the TTL generation of a deleted value, and will
    /// expire with that value unless it is moved to another generation.
    pub fn is_lost(&self, partition: Partition, dot: Dot) -> bool {
        self.told.known.get(&(partition, dot)) == Some(&true)
    }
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
