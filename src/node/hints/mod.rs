//! Hint storage: writes (deltas) that this node keeps on disk for unreachable owners until it can deliver them.
//!
//! ```text
//! Hints   partition u16 | owner u64 | key hash u64 | key length u16 | key | dot 16  -> delta
//! ```
//! A stored hint is immutable, so deleting it after the owner's acknowledgement cannot lose a newer write. Counts and
//! sizes are held in memory and recomputed at start-up. A fallback node answers reads with its hints, but having no
//! hints for a key is not evidence that the key is absent.

pub(super) mod handoff;

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::data::id::{NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::data::path::key_hash;
use crate::node::replica::{Overlay, decode, try_scan, upper_bound};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// Stores and retrieves one shard's hints, and tracks their number and size.
#[derive(Default)]
pub struct Hints {
    counts: BTreeMap<(NodeId, Partition), Count>,
    pub count: u64,
    pub bytes: u64,
    /// Set when a hint is refused because the size limit is reached. The shard clears it once per anti-entropy round.
    pub refused: bool,
}

#[derive(Clone, Copy, Default)]
struct Count {
    hints: u64,
    bytes: u64,
}

impl Hints {
    /// Scans the stored hints of these partitions to rebuild the in-memory counts.
    pub fn load(overlay: &Overlay, partitions: impl Iterator<Item = Partition>) -> Result<Self, StoreError> {
        let mut hints = Self::default();
        for partition in partitions {
            let from = partition.0.to_be_bytes();
            overlay.scan(Space::Hints, &from, &upper_bound(&from), &mut |key, value| {
                if let Some(owner) = owner_of(key) {
                    hints.add(owner, partition, (key.len() + value.len()) as u64);
                }
                true
            })?;
        }
        Ok(hints)
    }

    /// Stores a delta as a hint for each of these owners. Returns false and stores none if the total would exceed
    /// `bytes_max`. A hint that is already stored is skipped.
    pub fn keep(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        owners: impl Iterator<Item = NodeId>,
        delta: &Delta,
        bytes_max: u64,
    ) -> Result<bool, StoreError> {
        let Some(last) = delta.mutations.last() else { return Ok(true) };
        let value = codec::encode(delta);
        let mut wanted = Vec::new();
        let mut bytes = self.bytes;
        for owner in owners {
            let mut at = key_prefix(partition, owner, &delta.key);
            at.extend_from_slice(&last.dot.incarnation.0.to_be_bytes());
            at.extend_from_slice(&last.dot.counter.to_be_bytes());
            if overlay.get(Space::Hints, &at)?.is_none() {
                bytes += (at.len() + value.len()) as u64;
                wanted.push((owner, at));
            }
        }
        if bytes > bytes_max && !wanted.is_empty() {
            self.refused = true;
            return Ok(false);
        }
        for (owner, at) in wanted {
            self.add(owner, partition, (at.len() + value.len()) as u64);
            overlay.put(Space::Hints, at, value.clone());
        }
        Ok(true)
    }

    /// Returns the distinct deltas stored for a key, across all intended owners.
    pub fn of_key(&self, overlay: &Overlay, partition: Partition, key: &Key) -> Result<Vec<Delta>, StoreError> {
        let mut deltas: Vec<Delta> = Vec::new();
        for (owner, _) in self.counts.keys().filter(|(_, held)| *held == partition) {
            let stored = scan(overlay, &key_prefix(partition, *owner, key), usize::MAX)?;
            deltas.extend(stored.into_iter().map(|(_, delta)| delta));
        }
        Ok(distinct(deltas, |delta| delta.mutations.last().map(|mutation| mutation.dot)))
    }

    /// Returns the number of hints stored for one key and one intended owner.
    pub fn of_key_for(
        &self,
        overlay: &Overlay,
        partition: Partition,
        owner: NodeId,
        key: &Key,
    ) -> Result<u64, StoreError> {
        Ok(scan(overlay, &key_prefix(partition, owner, key), usize::MAX)?.len() as u64)
    }

    /// Returns about `bytes_max` bytes of an owner's hints in one partition, each with its storage key for
    /// [`Hints::drop_one`].
    pub fn page(
        &self,
        overlay: &Overlay,
        owner: NodeId,
        partition: Partition,
        bytes_max: usize,
    ) -> Result<Vec<(Vec<u8>, Delta)>, StoreError> {
        let mut prefix = partition.0.to_be_bytes().to_vec();
        prefix.extend_from_slice(&owner.0.to_be_bytes());
        scan(overlay, &prefix, bytes_max)
    }

    /// Deletes the hint whose storage key is `at`, if it exists.
    pub fn drop_one(&mut self, overlay: &mut Overlay, at: &[u8]) -> Result<(), StoreError> {
        let (Some(owner), Some(value)) = (owner_of(at), overlay.get(Space::Hints, at)?) else { return Ok(()) };
        let partition = Partition(u16::from_be_bytes([at[0], at[1]]));
        overlay.delete(Space::Hints, at.to_vec());
        let size = (at.len() + value.len()) as u64;
        self.count -= 1;
        self.bytes -= size;
        if let Some(count) = self.counts.get_mut(&(owner, partition)) {
            count.hints -= 1;
            count.bytes -= size;
            if count.hints == 0 {
                self.counts.remove(&(owner, partition));
            }
        }
        Ok(())
    }

    /// Returns every (intended owner, partition) pair that has at least one stored hint.
    pub fn owed(&self) -> impl Iterator<Item = (NodeId, Partition)> + '_ {
        self.counts.keys().copied()
    }

    /// Returns true if any hint is stored for this partition.
    pub fn has_any(&self, partition: Partition) -> bool {
        self.counts.keys().any(|(_, held)| *held == partition)
    }

    /// Returns the number of stored hints per intended owner.
    pub fn by_owner(&self) -> BTreeMap<NodeId, u64> {
        let mut owners = BTreeMap::new();
        for ((owner, _), count) in &self.counts {
            *owners.entry(*owner).or_insert(0) += count.hints;
        }
        owners
    }

    fn add(&mut self, owner: NodeId, partition: Partition, size: u64) {
        let count = self.counts.entry((owner, partition)).or_default();
        count.hints += 1;
        count.bytes += size;
        self.count += 1;
        self.bytes += size;
    }
}

/// Drops repeated items and keeps the order. Only items of one group are compared, because a busy key has thousands of hints.
fn distinct<T: PartialEq, G: Ord>(items: Vec<T>, group_of: impl Fn(&T) -> G) -> Vec<T> {
    let mut kept: Vec<T> = Vec::with_capacity(items.len());
    let mut groups: BTreeMap<G, SmallVec<[usize; 2]>> = BTreeMap::new();
    for item in items {
        let group = groups.entry(group_of(&item)).or_default();
        if !group.iter().any(|at| kept[*at] == item) {
            group.push(kept.len());
            kept.push(item);
        }
    }
    kept
}

fn scan(overlay: &Overlay, prefix: &[u8], bytes_max: usize) -> Result<Vec<(Vec<u8>, Delta)>, StoreError> {
    let mut found = Vec::new();
    let mut bytes = 0;
    try_scan(overlay, Space::Hints, prefix, &upper_bound(prefix), |key, value| {
        bytes += value.len();
        found.push((key.to_vec(), decode(value, "a hint")?));
        Ok(bytes < bytes_max)
    })?;
    Ok(found)
}

fn key_prefix(partition: Partition, owner: NodeId, key: &Key) -> Vec<u8> {
    let mut at = Vec::with_capacity(40 + key.bytes.len());
    at.extend_from_slice(&partition.0.to_be_bytes());
    at.extend_from_slice(&owner.0.to_be_bytes());
    at.extend_from_slice(&key_hash(key).to_be_bytes());
    at.extend_from_slice(&(key.bytes.len() as u16).to_be_bytes());
    at.extend_from_slice(&key.bytes);
    at
}

/// Decodes a stored hint into its partition, intended owner and delta. For tools and tests that inspect a store.
pub fn inspect_hint(at: &[u8], value: &[u8]) -> Option<(Partition, NodeId, Delta)> {
    let partition = Partition(u16::from_be_bytes(at.get(..2)?.try_into().ok()?));
    Some((partition, owner_of(at)?, decode(value, "a hint").ok()?))
}

fn owner_of(at: &[u8]) -> Option<NodeId> {
    Some(NodeId(u64::from_be_bytes(at.get(2..10)?.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::id::{Dot, Incarnation};
    use crate::data::mutation::Mutation;
    use crate::storage::{MemoryStore, Storage};

    /// A write that is re-sent with extra mutations has the same first dot as the original. Hints are therefore keyed
    /// by their last dot, so that both versions are stored.
    #[test]
    fn an_extended_delta_is_stored_beside_the_original_and_duplicates_are_skipped() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut hints = Hints::default();
        let key = Key::new("k");
        let delta = |counters: &[u64]| Delta {
            key: key.clone(),
            op_id: None,
            remember: false,
            made: Hlc(1),
            basis: None,
            mutations: counters
                .iter()
                .map(|counter| Mutation {
                    dot: Dot { incarnation: Incarnation(1), counter: *counter },
                    effects: Vec::new(),
                })
                .collect(),
        };
        for counters in [&[1][..], &[1, 2], &[1, 2]] {
            let owners = std::iter::once(NodeId(7));
            assert!(hints.keep(&mut overlay, Partition(0), owners, &delta(counters), u64::MAX).unwrap());
        }
        assert_eq!(hints.of_key(&overlay, Partition(0), &key).unwrap(), [delta(&[1]), delta(&[1, 2])]);
        assert_eq!(hints.count, 2);

        // Another owner's hint is returned only if it differs, even if it has the same last dot.
        for counter in [1, 2] {
            let owners = std::iter::once(NodeId(8));
            assert!(hints.keep(&mut overlay, Partition(0), owners, &delta(&[counter]), u64::MAX).unwrap());
        }
        assert_eq!(hints.of_key(&overlay, Partition(0), &key).unwrap(), [delta(&[1]), delta(&[1, 2]), delta(&[2])]);
    }

    #[test]
    fn a_hint_is_compared_only_with_its_copies() {
        struct Counted<'a>(u32, &'a Cell<u32>);
        impl PartialEq for Counted<'_> {
            fn eq(&self, other: &Self) -> bool {
                self.1.set(self.1.get() + 1);
                self.0 == other.0
            }
        }
        let comparisons = Cell::new(0);
        let items: Vec<_> = (0..1_000).chain(0..1_000).map(|number| Counted(number, &comparisons)).collect();
        assert!(distinct(items, |item| item.0).iter().map(|item| item.0).eq(0..1_000));
        assert_eq!(comparisons.get(), 1_000);
    }

    /// A refused write is reported as not applied, so no hint may deliver it later.
    #[test]
    fn a_delta_is_stored_for_all_owners_or_for_none() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut hints = Hints::default();
        let delta = |key: &'static str| Delta {
            key: Key::new(key),
            op_id: None,
            remember: false,
            made: Hlc(1),
            basis: None,
            mutations: vec![Mutation { dot: Dot { incarnation: Incarnation(1), counter: 1 }, effects: Vec::new() }],
        };
        assert!(hints.keep(&mut overlay, Partition(0), [NodeId(7)].into_iter(), &delta("a"), u64::MAX).unwrap());
        // There is capacity for exactly one more hint.
        let (bytes_max, owners) = (2 * hints.bytes, [NodeId(7), NodeId(8)]);
        assert!(!hints.keep(&mut overlay, Partition(0), owners.into_iter(), &delta("b"), bytes_max).unwrap());
        assert!(hints.of_key(&overlay, Partition(0), &Key::new("b")).unwrap().is_empty());
        assert!(hints.keep(&mut overlay, Partition(0), [NodeId(7)].into_iter(), &delta("b"), bytes_max).unwrap());
    }
}
