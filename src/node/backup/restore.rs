//! Turns a checkpoint into the store of a member of a new cluster.
//!
//! Rows, causal contexts, logs, hints and users stay as they are, apart from the copies of co-owners. Only the identity of the store and of its cluster
//! changes. The caller must start the node as after an unclean shutdown, so that it takes a new incarnation and reuses
//! no dot.

use super::coverage::drops_co_owners;
use crate::data::clock::Now;
use crate::data::id::{Incarnation, NodeId, Partition, hash64};
use crate::node::control::ControlState;
use crate::node::replica::cache::object_cache::Objects;
use crate::node::replica::{Overlay, Replica};
use crate::node::{fence, log_records, serial};
use crate::ring::layout::Layout;
use crate::ring::record::{OLDEST_VERSION, Record};
use crate::ring::view::View;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;

/// The key of the store's ID in the `Meta` space.
pub(crate) const STORE_ID_KEY: &[u8] = b"i";
/// The `Meta` key of the time at which the last backup began or, without one, at which the node first looked for one.
pub(crate) const LAST_BACKUP_KEY: &[u8] = b"B";

/// Returns the cluster record of a restored cluster. `layout` is the backup's layout with the new addresses, and
/// `epoch` and `version` are the backup's epoch and cluster version. The cluster keeps that version if this program
/// supports it, so that the release that wrote the backup can run the restored cluster.
///
/// The record's `origin`, which identifies the cluster, is a hash of the two IDs and the layout. A node therefore
/// refuses survivors of the old cluster, and nodes from another restore, another backup or with other addresses.
pub(crate) fn restored_record(
    backup_id: &str,
    restore_id: &str,
    (epoch, version): (u64, u16),
    layout: &Layout,
) -> Record {
    let epoch = epoch.saturating_add(1);
    Record {
        origin: hash64(&codec::encode(&(backup_id, restore_id, layout))),
        epoch,
        settled: epoch,
        version: version.max(OLDEST_VERSION),
        // A layout version above 1 makes the record override the `[layout]` setting.
        ..Record::first(layout.successor())
    }
}

/// Returns the batch that deletes the copies which the node `me` had as a co-owner, if its checkpoint `store` needs that. It must
/// be committed before the checkpoint's cluster record is replaced.
pub(crate) fn co_owner_batch(store: &dyn Storage, me: NodeId) -> Result<Batch, StoreError> {
    let Some(ControlState { record, .. }) = ControlState::load(store)?.filter(|it| drops_co_owners(it.record.phase()))
    else {
        return Ok(Batch::new());
    };
    let (view, mut overlay) = (View::of_record(&record), Overlay::new(store));
    let is_dropped = |partition: &Partition| view.is_holder(*partition, me) && !view.is_owner(*partition, me);
    let mut replica = Replica::new(Incarnation(0), record.layout.partitions, Objects::new(0, 0));
    log_records::unpack(&mut overlay)?;
    replica.undo_installations(&mut overlay, Now { wall_ms: 0, mono_us: 0 }, is_dropped)?;
    for partition in (0..record.layout.partitions).map(Partition).filter(is_dropped) {
        replica.discard_partition(&mut overlay, partition)?;
    }
    replica.finish(&mut overlay);
    Ok(overlay.into_batch())
}

/// Returns the batch that gives `store` the record of the restored cluster. It also deletes the store's ID, votes,
/// fences and backup time, which describe the old cluster. The checkpoints are of different moments, so no serial vote
/// counts before the owners have compared them.
pub(crate) fn restore_batch(store: &dyn Storage, record: Record) -> Result<Batch, StoreError> {
    let mut batch = ControlState::new(record).batch(store);
    batch.delete(Space::Meta, STORE_ID_KEY);
    batch.delete(Space::Meta, LAST_BACKUP_KEY);
    crate::node::flush::store::spare_serial_writes(store, &mut batch)?;
    fence::delete_all(&mut batch);
    serial::distrust_votes(store, &mut batch)?;
    Ok(batch)
}
