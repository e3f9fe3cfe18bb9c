//! The partition checkpoint: the stored part of a partition's state that replaying its log cannot rebuild.

use serde::{Deserialize, Serialize};

use super::cache::type_filter::TypeFilter;
use super::keys::checkpoint_key;
use super::resume::RUN_KEY;
use super::{Overlay, PartitionState, Replica, STORED_BYTES_MAX, undecodable};
use crate::data::clock::Hlc;
use crate::data::context::Context;
use crate::data::id::{Incarnation, Partition};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// The stored form of the parts of [`PartitionState`] that cannot be rebuilt from the log.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    seen: Context,
    log_start: Context,
    newest: Hlc,
    /// The partition's flags: a bit set of [`RETRIES`], [`NOTHING_COUNTED`], [`BOOTSTRAPPING`] and [`ID_GAP`].
    marks: u8,
    ends: bool,
    mixed: TypeFilter,
    /// The incarnation that wrote this checkpoint. `spent`, the highest allocated dot counter, applies only to that
    /// incarnation; any other counts from zero.
    spent_incarnation: Incarnation,
    spent: u64,
    promised: Hlc,
    dropped: Hlc,
    unsure: bool,
}

const RETRIES: u8 = 1;
/// Checkpoint flag: no counter row was ever written in the partition. The flag is inverted, so that a checkpoint
/// written before it existed reads as "may have counters".
const NOTHING_COUNTED: u8 = 2;
const BOOTSTRAPPING: u8 = 4;
/// Checkpoint flag: the partition may hold writes without their operation IDs.
const ID_GAP: u8 = 8;

impl Replica {
    /// Schedules the partition's checkpoint to be written in the current batch.
    pub(super) fn schedule_checkpoint(&mut self, partition: Partition) {
        if let Some(state) = self.partitions[partition.0 as usize].as_deref_mut() {
            state.checkpoint_due = true;
            self.due.insert(partition);
        }
    }

    /// Adds the scheduled checkpoints to the current batch.
    pub(super) fn write_checkpoints(&mut self, overlay: &mut Overlay) {
        // The checkpoints of a new incarnation do not record which dots the old one has allocated.
        if std::mem::take(&mut self.voids_run) || self.amnesia {
            overlay.delete(Space::Meta, RUN_KEY.to_vec());
        }
        while let Some(partition) = self.due.pop_first() {
            let state = self.partitions[partition.0 as usize].as_deref_mut().expect("due only when loaded");
            state.checkpoint_due = false;
            let marks = [
                (state.retries, RETRIES),
                (!state.counted, NOTHING_COUNTED),
                (state.novice, BOOTSTRAPPING),
                (self.id_gaps.contains_key(&partition), ID_GAP),
            ];
            let checkpoint = Checkpoint {
                seen: state.seen.clone(),
                log_start: state.log_start.clone(),
                newest: state.newest,
                marks: marks.into_iter().filter_map(|(is_so, mark)| is_so.then_some(mark)).sum(),
                ends: state.ends,
                mixed: state.mixed.clone(),
                spent_incarnation: self.incarnation,
                spent: state.spent,
                promised: state.promised,
                dropped: state.dropped,
                unsure: state.unsure,
            };
            overlay.put(Space::Meta, checkpoint_key(partition), codec::encode_revised(&checkpoint));
        }
    }
}

fn decode_checkpoint(bytes: &[u8]) -> Result<Checkpoint, StoreError> {
    codec::decode_revised(bytes, STORED_BYTES_MAX).map_err(|error| undecodable("a checkpoint", &error))
}

/// Copies a partition's checkpoint, if it has one, into `state`. `incarnation` is the replica's current incarnation.
/// Returns true if the partition may hold writes without their operation IDs.
pub(super) fn restore(
    overlay: &Overlay,
    partition: Partition,
    incarnation: Incarnation,
    state: &mut PartitionState,
) -> Result<bool, StoreError> {
    if let Some(bytes) = overlay.get(Space::Meta, &checkpoint_key(partition))? {
        let checkpoint: Checkpoint = decode_checkpoint(&bytes)?;
        state.seen = checkpoint.seen;
        state.log_start = checkpoint.log_start;
        state.newest = checkpoint.newest;
        state.retries = checkpoint.marks & RETRIES != 0;
        state.counted = checkpoint.marks & NOTHING_COUNTED == 0;
        state.novice = checkpoint.marks & BOOTSTRAPPING != 0;
        state.ends = checkpoint.ends;
        state.mixed = checkpoint.mixed;
        state.promised = checkpoint.promised;
        state.dropped = checkpoint.dropped;
        state.unsure = checkpoint.unsure;
        if checkpoint.spent_incarnation == incarnation {
            state.spent = checkpoint.spent;
        }
        return Ok(checkpoint.marks & ID_GAP != 0);
    }
    Ok(false)
}

/// Decodes a raw checkpoint record, for tools and tests that inspect a store. Returns the partition, the timestamp
/// below which the node has promised to create no writes in it, and whether it holds rows from an unfinished full sync.
/// Returns `None` for any other record.
pub fn inspect_checkpoint(key: &[u8], value: &[u8]) -> Option<(Partition, Hlc, bool)> {
    let partition = Partition(u16::from_be_bytes(key.strip_prefix(b"s")?.try_into().ok()?));
    let Checkpoint { promised, unsure, .. } = decode_checkpoint(value).ok()?;
    Some((partition, promised, unsure))
}
