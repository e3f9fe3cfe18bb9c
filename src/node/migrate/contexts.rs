//! Converts the values whose causal contexts list every dot after a gap: partition checkpoints, and the inventories of backups.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::undecodable;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, StoreId};
use crate::node::backup::{Inventory, PartitionInventory};
use crate::storage::{Batch, Space, StoreError};
use crate::wire::codec::{self, DecodeError, MESSAGE_BYTES_MAX};

/// The first byte of a checkpoint's key, which the number of its partition follows.
pub(super) const CHECKPOINT_TAG: u8 = b's';

#[derive(Deserialize)]
pub(super) struct ListedContext {
    vector: Vec<(Incarnation, u64)>,
    dots: Vec<Dot>,
}

impl From<ListedContext> for Context {
    fn from(ListedContext { vector, dots }: ListedContext) -> Self {
        let mut context = Self::default();
        for (incarnation, counter) in vector {
            context.insert_upto(incarnation, counter);
        }
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

/// Rewrites the two contexts with which a checkpoint begins. Always returns true, so that the scan goes on.
pub(super) fn convert_checkpoint(key: &[u8], value: &[u8], batch: &mut Batch) -> Result<bool, StoreError> {
    if !codec::is_revised(value) {
        let (contexts, rest) =
            codec::decode_front::<[ListedContext; 2]>(value).map_err(|error| undecodable("a checkpoint", &error))?;
        batch.put(Space::Meta, key.to_vec(), [&codec::encode_revised(&contexts.map(Context::from)), rest].concat());
    }
    Ok(true)
}

#[derive(Deserialize)]
struct EarlierInventory {
    as_of_ms: u64,
    store: StoreId,
    fences: BTreeSet<(NodeId, StoreId)>,
    partitions: Vec<EarlierPartition>,
}

#[derive(Deserialize)]
struct EarlierPartition {
    seen: ListedContext,
    hinted: ListedContext,
    is_bootstrapping: bool,
    has_sync_rows: bool,
    rows: u64,
    rows_outside_context: u64,
    lasting_keys: u64,
    keys: u64,
    digest: u64,
}

/// Decodes the inventory in a backup of any release. A backup is never rewritten.
pub(crate) fn inventory(bytes: &[u8]) -> Result<Inventory, DecodeError> {
    if codec::is_revised(bytes) {
        return codec::decode_revised(bytes, MESSAGE_BYTES_MAX);
    }
    let EarlierInventory { as_of_ms, store, fences, partitions } = codec::decode(bytes, MESSAGE_BYTES_MAX)?;
    let convert = |earlier: EarlierPartition| PartitionInventory {
        seen: earlier.seen.into(),
        hinted: earlier.hinted.into(),
        is_bootstrapping: earlier.is_bootstrapping,
        has_sync_rows: earlier.has_sync_rows,
        rows: earlier.rows,
        rows_outside_context: earlier.rows_outside_context,
        lasting_keys: earlier.lasting_keys,
        keys: earlier.keys,
        digest: earlier.digest,
    };
    Ok(Inventory { as_of_ms, store, fences, partitions: partitions.into_iter().map(convert).collect() })
}
