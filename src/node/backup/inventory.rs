//! Reads a checkpoint in full and summarizes it. A backup stores the summary, and verification computes it again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::STORE_ID_KEY;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::object::Object;
use crate::data::path::{Path, parse_row_key, row_prefix};
use crate::data::row::Row;
use crate::node::coordinator::plan;
use crate::node::fence;
use crate::node::hints::inspect_hint;
use crate::node::log_records::LogView;
use crate::node::replica::sync::own_writes::dots_in_pages;
use crate::node::replica::sync::snapshot::is_installing;
use crate::node::replica::{decode, inspect, upper_bound};
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;

/// The most rows, and bytes of rows, of one key that are held in memory to decide whether the key is live.
const KEY_ROWS_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 16 << 20;
const ROWS_PER_REST: u64 = 512;
/// A Unix time in milliseconds so far ahead that a key that is still live then counts as never expiring.
const FAR_FUTURE_MS: u64 = 1 << 46;

/// The summary of one checkpoint. The manifest format encodes these fields by position, so their order is fixed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// The Unix time in milliseconds at which keys were checked for expiry.
    pub as_of_ms: u64,
    pub store: StoreId,
    /// The stores that this member had fenced: excluded from the cluster after too long an absence.
    pub fences: BTreeSet<(NodeId, StoreId)>,
    /// One entry per partition of the cluster, in order.
    pub partitions: Vec<PartitionInventory>,
}

/// The summary of one partition in a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartitionInventory {
    /// The causal context.
    pub seen: Context,
    /// The dots of the stored hints, and of the saved writes that a start would replay.
    pub hinted: Context,
    pub is_bootstrapping: bool,
    /// True if an unfinished full sync or snapshot installation may have left rows with dots outside the causal context.
    pub has_sync_rows: bool,
    pub rows: u64,
    /// The number of rows with a dot outside the causal context; 0 if `has_sync_rows` is set or the store is sound.
    pub rows_outside_context: u64,
    /// The number of keys that are certainly live and never expire.
    pub lasting_keys: u64,
    /// The number of keys that may be live. It includes keys with an expiry and keys too large to evaluate.
    pub keys: u64,
    /// A hash of all rows and hints.
    pub digest: u64,
}

impl Inventory {
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode_revised(self)
    }

    /// Reads and decodes every row, log entry and hint of `store`. Keys expired by `as_of_ms` are not counted.
    pub(crate) fn read(store: &dyn Storage, partitions: u16, as_of_ms: u64) -> Result<Self, StoreError> {
        Self::read_with_rests(store, partitions, as_of_ms, &|| ())
    }

    /// Like [`Inventory::read`], but calls `rest` every `ROWS_PER_REST` rows, so that the caller can throttle the work.
    pub(crate) fn read_with_rests(
        store: &dyn Storage,
        partitions: u16,
        as_of_ms: u64,
        rest: &dyn Fn(),
    ) -> Result<Self, StoreError> {
        let store: &dyn Storage = &LogView::replay(store)?;
        let id = store.get(Space::Meta, STORE_ID_KEY)?.and_then(|bytes| <[u8; 8]>::try_from(&bytes[..]).ok());
        let partitions = (0..partitions).map(|partition| read_partition(store, Partition(partition), as_of_ms, rest));
        Ok(Self {
            as_of_ms,
            store: StoreId(id.map_or(0, u64::from_be_bytes)),
            fences: fence::inspect(store)?,
            partitions: partitions.collect::<Result<_, _>>()?,
        })
    }

    /// Describes the first partition in which `found` differs from this inventory, or has dots outside its context.
    pub(crate) fn difference(&self, found: &Self) -> Option<String> {
        self.partitions.iter().zip(&found.partitions).enumerate().find_map(|(number, (listed, found))| {
            let problem = if listed.rows != found.rows {
                format!("has {} rows instead of {}", found.rows, listed.rows)
            } else if listed != found {
                "has other contents than the backup recorded".to_owned()
            } else if found.rows_outside_context > 0 {
                format!("has {} rows with a dot outside its causal context", found.rows_outside_context)
            } else {
                return None;
            };
            Some(format!("partition {number} {problem}"))
        })
    }
}

fn read_partition(
    store: &dyn Storage,
    partition: Partition,
    as_of_ms: u64,
    rest: &dyn Fn(),
) -> Result<PartitionInventory, StoreError> {
    let state = inspect(store, partition)?;
    let mut found = PartitionInventory {
        seen: state.seen,
        is_bootstrapping: state.novice,
        has_sync_rows: state.unsure || is_installing(store, partition)?,
        ..PartitionInventory::default()
    };
    if found.has_sync_rows {
        found.hinted = dots_in_pages(store, partition)?.into_iter().collect();
    }
    let (mut digest, mut key) = (Xxh3::new(), KeyRows::default());
    scan(store, Space::Rows, partition, &mut digest, |at, value| {
        let (prefix, (.., path)) = row_prefix(at).zip(parse_row_key(at)).ok_or_else(|| undecodable("a row key"))?;
        let row: Row = decode(value, "a row")?;
        if key.prefix != prefix {
            let next = KeyRows { prefix: prefix.to_vec(), ..KeyRows::default() };
            std::mem::replace(&mut key, next).count(&mut found, as_of_ms);
        }
        let is_outside = !found.has_sync_rows && row.dots().into_iter().any(|dot| !found.seen.contains(dot));
        found.rows_outside_context += u64::from(is_outside);
        if found.rows.is_multiple_of(ROWS_PER_REST) {
            rest();
        }
        found.rows += 1;
        key.bytes += value.len();
        key.is_truncated |= key.rows.len() == KEY_ROWS_MAX || key.bytes > KEY_BYTES_MAX;
        if !key.is_truncated {
            key.rows.insert(path, row);
        }
        Ok(())
    })?;
    key.count(&mut found, as_of_ms);
    scan(store, Space::Hints, partition, &mut digest, |at, value| {
        let (.., delta) = inspect_hint(at, value).ok_or_else(|| undecodable("a hint"))?;
        for mutation in &delta.mutations {
            found.hinted.insert(mutation.dot);
        }
        Ok(())
    })?;
    found.digest = digest.digest();
    Ok(found)
}

/// The rows of one key, as far as they fit the limits.
#[derive(Default)]
struct KeyRows {
    prefix: Vec<u8>,
    rows: BTreeMap<Path, Row>,
    bytes: usize,
    is_truncated: bool,
}

impl KeyRows {
    fn count(self, found: &mut PartitionInventory, as_of_ms: u64) {
        let object = Object::new(self.rows);
        let is_live = |at_ms| plan::kind(&object, at_ms).is_some();
        if self.is_truncated || is_live(as_of_ms) {
            found.keys += 1;
            found.lasting_keys += u64::from(!self.is_truncated && is_live(FAR_FUTURE_MS));
        }
    }
}

/// Visits a partition's entries in one space until the first error, and adds them to `digest`.
fn scan(
    store: &dyn Storage,
    space: Space,
    partition: Partition,
    digest: &mut Xxh3,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let (from, mut result) = (partition.0.to_be_bytes(), Ok(()));
    store.scan(space, &from, &upper_bound(&from), &mut |key, value| {
        for bytes in [key, value] {
            digest.update(&(bytes.len() as u64).to_be_bytes());
            digest.update(bytes);
        }
        result = visit(key, value);
        result.is_ok()
    })?;
    result
}

fn undecodable(what: &str) -> StoreError {
    StoreError::Corrupt { doing: "reading a checkpoint", message: format!("{what} cannot be decoded") }
}
