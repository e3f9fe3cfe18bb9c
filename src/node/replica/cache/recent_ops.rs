//! An in-memory cache of recent operation IDs, used to deduplicate a frontend's own retries.
//!
//! IDs are stored in generations: hash tables small enough to stay in the CPU cache while they are filled. A whole
//! generation is evicted at once. An ID contains its creation time, so most lookups check only one generation.

use std::collections::{HashMap, VecDeque}; // lookup only

use serde::{Deserialize, Serialize};

use super::object_cache::Seeded;
use crate::data::id::{Dot, OpId, Partition};
use crate::node::replica::RECENT_US;
use crate::node::replies::RecentReplies;

/// The number of operation IDs in one generation (one hash table) of the cache. A hash table reallocates when more than
/// 7/8 full, so this is the most that 4,096 slots can hold.
const GENERATION_MAX: usize = (1 << 12) / 8 * 7;
/// A node's budget of hash tables for recent operation IDs, about 20 MB in total. It is divided among the shards.
const GENERATIONS_MAX: usize = 128;
/// The minimum number of hash tables of recent operation IDs per shard, about 5 MB. That is 100,000 IDs, or four
/// seconds of writes on one saturated core; frontends retry for two seconds by default.
const GENERATIONS_MIN: usize = 32;

/// The record of an applied operation, used to recognize its retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Known {
    /// One of the dots that the operation was applied as.
    pub dot: Dot,
    /// True if the operation is an increment that was added to a tally (one node incarnation's sum of its own
    /// increments).
    pub tally: bool,
}

/// A [`Known`] with the partition of its dot, which fits in its padding.
#[derive(Clone, Copy)]
struct Entry {
    dot: Dot,
    tally: bool,
    partition: Partition,
}

struct Generation {
    known: HashMap<OpId, Entry, Seeded>, // lookup only
    /// The monotonic time at which an operation ID was last inserted into this table, in microseconds.
    last_us: u64,
    /// The earliest creation time embedded in this table's operation IDs, in Unix milliseconds. `newest_ms` is the
    /// latest.
    oldest_ms: u64,
    newest_ms: u64,
}

impl Generation {
    fn may_have(&self, op_id: OpId) -> bool {
        (self.oldest_ms..=self.newest_ms).contains(&op_id.wall_ms())
    }
}

/// A bounded map from recent operation IDs to the dots that they were applied as.
pub struct RecentOps {
    generations_max: usize,
    /// The number of IDs that fill a hash table.
    generation_len: usize,
    /// How long an ID stays, unless the cache is full.
    pub(crate) keep_us: u64,
    /// The hash tables of operation IDs, newest first. Each is evicted as a whole.
    generations: VecDeque<Generation>,
    /// The latest creation time of an operation ID in any hash table but the newest. A later ID can only be in the
    /// newest table.
    older_ms: u64,
    /// The cache still has every ID that was inserted at or after this monotonic time.
    pub(crate) complete_from_us: u64,
    hasher: Seeded,
    pub(crate) replies: RecentReplies,
}

impl RecentOps {
    pub fn new(hasher: Seeded) -> Self {
        Self {
            generations_max: GENERATIONS_MAX,
            generation_len: GENERATION_MAX,
            keep_us: RECENT_US,
            generations: VecDeque::new(),
            older_ms: 0,
            complete_from_us: 0,
            hasher,
            replies: Default::default(),
        }
    }

    /// Limits this cache to its share of the node's memory budget. `lanes` is the number of shards, each of which has
    /// such a cache.
    pub fn divide(&mut self, lanes: u16) {
        self.generations_max = (GENERATIONS_MAX / usize::from(lanes.max(1))).max(GENERATIONS_MIN);
    }

    /// Keeps IDs for only `keep_us`, and in small tables, so that a short simulation outlasts them.
    pub(crate) fn shorten(&mut self, keep_us: u64) {
        (self.keep_us, self.generation_len, self.generations_max) = (keep_us, 28, GENERATION_MAX);
    }

    /// Returns how many of the cache's hash tables, starting with the newest, may contain the ID.
    fn reach(&self, op_id: OpId) -> usize {
        if op_id.wall_ms() > self.older_ms { 1 } else { self.generations.len() }
    }

    pub fn get(&self, op_id: OpId) -> Option<Known> {
        self.find(op_id).map(|(_, known)| known)
    }

    /// Returns the record of an operation, and the partition in which it was applied.
    pub(in crate::node::replica) fn find(&self, op_id: OpId) -> Option<(Partition, Known)> {
        let mut asked = self.generations.iter().take(self.reach(op_id)).filter(|generation| generation.may_have(op_id));
        let Entry { dot, tally, partition } = *asked.find_map(|generation| generation.known.get(&op_id))?;
        Some((partition, Known { dot, tally }))
    }

    /// Forgets an operation that was rolled back.
    pub(in crate::node::replica) fn remove(&mut self, op_id: OpId) {
        let holders = self.generations.iter_mut().filter(|generation| generation.may_have(op_id));
        holders.for_each(|generation| _ = generation.known.remove(&op_id));
    }

    /// Records an operation of the first partition.
    pub fn insert(&mut self, op_id: OpId, known: Known, at_us: u64) {
        self.record(op_id, Partition(0), known, at_us);
    }

    pub(in crate::node::replica) fn record(
        &mut self,
        op_id: OpId,
        partition: Partition,
        Known { dot, tally }: Known,
        at_us: u64,
    ) {
        let known = Entry { dot, tally, partition };
        let reach = self.reach(op_id);
        let mut asked = self.generations.iter_mut().take(reach).filter(|generation| generation.may_have(op_id));
        if let Some(held) = asked.find_map(|generation| generation.known.get_mut(&op_id)) {
            // If an increment exists both as a retry row and in a tally, keep the record of the tally.
            if known.tally && !held.tally && held.partition == partition {
                *held = known;
            }
            return;
        }
        if self.generations.front().is_none_or(|newest| newest.known.len() >= self.generation_len) {
            // A cache that has filled one generation will fill the next, so allocate that at full size.
            self.older_ms = self.generations.iter().map(|generation| generation.newest_ms).max().unwrap_or(0);
            let room = if self.generations.is_empty() { 0 } else { self.generation_len };
            let known = HashMap::with_capacity_and_hasher(room, self.hasher);
            self.generations.push_front(Generation { known, last_us: at_us, oldest_ms: u64::MAX, newest_ms: 0 });
            while self.generations.len() > self.generations_max {
                self.evict();
            }
        }
        let newest = self.generations.front_mut().expect("a generation was pushed above");
        newest.known.insert(op_id, known);
        newest.last_us = newest.last_us.max(at_us);
        newest.oldest_ms = newest.oldest_ms.min(op_id.wall_ms());
        newest.newest_ms = newest.newest_ms.max(op_id.wall_ms());
    }

    /// Evicts the hash tables of operation IDs whose last insertion was before `before_us`.
    pub fn forget(&mut self, before_us: u64) {
        while self.generations.back().is_some_and(|oldest| oldest.last_us < before_us) {
            self.evict();
        }
    }

    fn evict(&mut self) {
        let after_us = self.generations.pop_back().map_or(0, |oldest| oldest.last_us.saturating_add(1));
        self.complete_from_us = self.complete_from_us.max(after_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    fn op_id(number: u64, wall_ms: u64) -> OpId {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&number.to_be_bytes());
        OpId::new(wall_ms, random)
    }

    fn known(counter: u64, tally: bool) -> Known {
        Known { dot: Dot { incarnation: Incarnation(1), counter }, tally }
    }

    #[test]
    fn keeps_recent_ids_within_its_limit() {
        let mut recent = RecentOps::new(Seeded::new(7));
        let total = (GENERATION_MAX * (GENERATIONS_MAX + 2)) as u64;
        for number in 0..total {
            // The IDs come from skewed clocks and arrive out of order.
            let id = op_id(number, 1_000 + number / 10 + 50 * (number % 3));
            assert_eq!(recent.get(id), None);
            recent.insert(id, known(number, false), number);
            assert_eq!(recent.get(id), Some(known(number, false)));
        }
        let id = |number: u64| op_id(number, 1_000 + number / 10 + 50 * (number % 3));
        let held = recent.generations.iter().map(|generation| generation.known.len()).sum::<usize>();
        assert!(held <= GENERATION_MAX * GENERATIONS_MAX);
        assert_eq!(recent.get(id(0)), None, "the oldest go first");
        let middle = total - (GENERATION_MAX * GENERATIONS_MAX / 2) as u64;
        recent.forget(middle);
        assert!((middle..total).all(|number| recent.get(id(number)) == Some(known(number, false))));
        assert_eq!(recent.get(id(middle - GENERATION_MAX as u64)), None);
    }

    #[test]
    fn one_lane_of_many_still_covers_the_retry_period() {
        let mut recent = RecentOps::new(Seeded::new(7));
        recent.divide(64);
        // 25,000 operations per second.
        let at = |number: u64| (op_id(number, number / 25), number * 40);
        for number in 0..300_000 {
            let (id, at_us) = at(number);
            recent.insert(id, known(number, false), at_us);
        }
        assert!((200_000..300_000).all(|number| recent.get(at(number).0).is_some()), "four seconds");
        assert!(recent.generations.len() <= GENERATIONS_MIN);
    }

    #[test]
    fn tally_record_replaces_retry_record_in_any_generation() {
        let mut recent = RecentOps::new(Seeded::new(7));
        let first = op_id(0, 5);
        recent.insert(first, known(1, false), 0);
        for number in 1..=GENERATION_MAX as u64 {
            recent.insert(op_id(number, 5), known(number, false), number);
        }
        recent.insert(first, known(2, true), 9);
        recent.insert(first, known(3, true), 9);
        recent.insert(first, known(4, false), 9);
        assert_eq!(recent.get(first), Some(known(2, true)));
    }
}
