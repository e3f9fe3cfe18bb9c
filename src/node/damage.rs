//! Finds the partitions that a checksum error has touched, and takes them out of a store.
//!
//! A damaged partition goes as a whole, with its causal context, its log and its vote. The node then copies it like a node with an
//! empty disk. Dropping only the unreadable rows would be wrong, because a dot that is in the context and in no row counts as
//! deleted. A node gives a copy up only after another holder has read its own without an error.

use std::collections::BTreeSet;

use super::log_records;
use super::replica::{Overlay, starts_bootstrapping, upper_bound};
use crate::data::id::Partition;
use crate::storage::{Batch, Space, Storage, StoreError};

/// The first bytes of the `Meta` keys that continue with a partition's number, in order. `node::replica` and `node::serial` describe them.
const PARTITION_TAGS: &[u8] = b"cdegopqstvz";

/// The keys `from..to` of one space.
pub(crate) type KeyRange = (Space, Vec<u8>, Vec<u8>);

/// The parts of a store that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Damage {
    pub partitions: BTreeSet<Partition>,
    /// The hints between the last readable one and the next. Hints do not depend on each other, so the others stay.
    pub hints: Vec<KeyRange>,
}

/// Returns the partition to which a key belongs, or `None` if the key concerns the whole node.
pub(crate) fn partition_of(space: Space, key: &[u8]) -> Option<Partition> {
    let key = match space {
        Space::Meta => key.split_first().filter(|(tag, _)| PARTITION_TAGS.contains(tag))?.1,
        Space::Rows | Space::Log | Space::Hints => key,
    };
    key.first_chunk().map(|number| Partition(u16::from_be_bytes(*number)))
}

fn with_prefix(space: Space, prefix: &[u8]) -> KeyRange {
    (space, prefix.to_vec(), upper_bound(prefix))
}

/// Returns everything that a store holds as a replica of `partition`.
fn ranges_of(partition: Partition) -> impl Iterator<Item = KeyRange> {
    let [high, low] = partition.0.to_be_bytes();
    let tagged = PARTITION_TAGS.iter().map(move |tag| with_prefix(Space::Meta, &[*tag, high, low]));
    [Space::Rows, Space::Log].map(|space| with_prefix(space, &[high, low])).into_iter().chain(tagged)
}

/// Returns false if a read has met damage. Any other error says nothing about the data, and is passed on.
fn has_succeeded(read: Result<(), StoreError>) -> Result<bool, StoreError> {
    match read {
        Err(StoreError::Corrupt { .. }) => Ok(false),
        read => read.map(|()| true),
    }
}

fn are_readable(store: &dyn Storage, mut ranges: impl Iterator<Item = KeyRange>) -> Result<bool, StoreError> {
    has_succeeded(ranges.try_for_each(|(space, from, to)| store.scan_once(space, &from, &to, &mut |_, _| true)))
}

/// Returns true if everything that belongs to no partition can be read: the node's own records, and the newest entries of all
/// logs. No other node can supply those.
pub(crate) fn has_sound_node_records(store: &dyn Storage) -> Result<bool, StoreError> {
    let starts = [0].into_iter().chain(PARTITION_TAGS.iter().map(|tag| tag + 1));
    let between = starts
        .zip(PARTITION_TAGS.iter().copied().chain([u8::MAX]))
        .map(|(from, to)| (Space::Meta, vec![from], vec![to]));
    are_readable(store, between.chain([(Space::Log, log_records::RECORDS.to_vec(), log_records::RECORDS_END.to_vec())]))
}

/// Returns true if the store has a copy of `partition` from which another node can replace its own: one that has finished
/// bootstrapping, and can be read to its end.
pub(crate) fn has_sound_copy(store: &dyn Storage, partition: Partition) -> Result<bool, StoreError> {
    Ok(are_readable(store, ranges_of(partition))? && !starts_bootstrapping(store, partition)?)
}

/// Returns the range of the partition's hints that cannot be read, if there is one.
fn unreadable_hints(store: &dyn Storage, partition: Partition) -> Result<Option<KeyRange>, StoreError> {
    let (space, from, to) = with_prefix(Space::Hints, &partition.0.to_be_bytes());
    let (mut first, mut end) = (from.clone(), to.clone());
    let forward = store.scan_once(space, &from, &to, &mut |key, _| {
        first = [key, &[0]].concat();
        true
    });
    if has_succeeded(forward)? {
        return Ok(None);
    }
    has_succeeded(store.scan_back(space, &first, &to, &mut |key, _| {
        end = key.to_vec();
        true
    }))?;
    Ok(Some((space, first, end)))
}

impl Damage {
    /// Reads the partitions `suspects` of the `count` that exist. One block can span several partitions, so this also reads the
    /// neighbours of each damaged one.
    pub(crate) fn find(
        store: &dyn Storage,
        suspects: impl IntoIterator<Item = Partition>,
        count: u16,
    ) -> Result<Self, StoreError> {
        let (mut damage, mut read, mut queue) = (Self::default(), BTreeSet::new(), Vec::from_iter(suspects));
        while let Some(partition) = queue.pop() {
            if partition.0 >= count || !read.insert(partition) {
                continue;
            }
            let (is_sound, hints) = (are_readable(store, ranges_of(partition))?, unreadable_hints(store, partition)?);
            if !is_sound || hints.is_some() {
                queue.extend(
                    [partition.0.checked_sub(1), partition.0.checked_add(1)].into_iter().flatten().map(Partition),
                );
            }
            damage.partitions.extend((!is_sound).then_some(partition));
            damage.hints.extend(hints);
        }
        Ok(damage)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.hints.is_empty()
    }

    /// Returns the key ranges that a repair gives up.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = KeyRange> + '_ {
        self.partitions.iter().flat_map(|partition| ranges_of(*partition)).chain(self.hints.iter().cloned())
    }

    /// Returns the batch that deletes the damaged parts. The node must then take a new incarnation, because it has forgotten which
    /// dots it has used.
    pub(crate) fn discard_batch(&self, store: &dyn Storage) -> Result<Batch, StoreError> {
        let mut overlay = Overlay::new(store);
        // A log record that stayed would put its dots back into the causal context, without their rows.
        log_records::unpack(&mut overlay)?;
        let mut batch = overlay.into_batch();
        self.ranges().for_each(|(space, from, to)| batch.delete_range(space, from, to));
        Ok(batch)
    }
}
