//! The replica: this node's copy of its partitions, made of the rows, a causal context and a replication log.
//!
//! A dot, `(incarnation, counter)`, identifies one mutation. A partition's causal context (`seen`) is the set of dots
//! applied to it. The log records the rows that each dot touched until every owner has applied the dot.
//!
//! ```text
//! Space  Key                                                          Value
//! Rows   partition, key hash, namespace, key, component, member       a row (`data::path` has the exact layout)
//! Log    partition, incarnation, counter                              the rows that the dot touched
//! Meta   's', partition                                               the partition's checkpoint
//! Meta   'd', partition, dot                                          empty; the dot was removed before it arrived
//! Meta   'o', partition, operation ID                                 the dot that the operation was applied as
//! Meta   'c', partition                                               the last agreed GC watermark
//! Meta   't', partition                                               the last trimmed serial position and its fingerprint
//! Meta   'g', partition, due time, row key                            a GC index entry (see `gc`)
//! Meta   'e', partition, ...                                          an entry of `reminders`
//! Meta   'z', partition, key, ...                                     an entry of `score_index` or `list_index`
//! Meta   'p', partition                                               the marker of an installation (see `snapshot`)
//! Meta   'q', partition, ...                                          writes to replay after it (see `own_writes`)
//! ```
//!
//! Invariants:
//! 1. A dot enters `seen` in the same batch as its effects and its log entry. After a restart, `seen` is rebuilt from
//!    the checkpoint plus the log.
//! 2. `seen` contains a dot only if *all* its effects were applied here, or a completed full sync proved it superseded.
//! 3. `newest` is at least the timestamp and the time of writing of every entry in the partition, so a register write with
//!    a later timestamp needs no read.
//! 4. Every write of a new row calls `Replica::record_component` in the same batch, so `mixed` and the kind index
//!    cover every key that may have a row other than a register.
//! 5. Only this replica allocates dots of its incarnation, each as the successor of the greatest one used so far.

mod allocate;
mod apply;
pub(crate) mod arena;
mod bulk_removal;
pub(crate) mod cache;
mod checkpoint;
mod context_digest;
mod counter_dedup;
mod direct;

mod fork;
mod gaps;
pub(crate) mod garbage;
pub mod gc;
mod key_dots;
mod keys;
mod log;
pub mod misplaced;
mod operations;
pub(crate) mod ordered;
pub(crate) mod probe;
pub mod read;
mod regroup;
mod rehearsal;
pub(crate) mod reminders;
mod replaced;
pub(crate) mod resume;
mod rules;
pub(crate) mod savepoint;
mod state;
pub mod sync;

use std::collections::{BTreeMap, BTreeSet};

use crate::data::clock::HybridClock;
use crate::data::context::Context;
use crate::data::id::{Incarnation, OpId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::data::path::{Component, KeyPrefix, Path, key_prefix, parse_row_key, split_row_key};
use crate::data::row::Row;
use crate::node::injected_bugs::InjectedBug;
use crate::node::shortcuts::Shortcuts;
use crate::ring::lanes::{LaneMap, LaneShare};
use crate::ring::slot;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::message::Counted;

pub use allocate::DotAllocator;
use cache::announced_increments::AnnouncedIncrements;
use cache::kind_index::KindIndex;
use cache::object_cache::Objects;
use cache::recent_ops::RecentOps;
use cache::unshared_increments::UnsharedIncrements;
pub use checkpoint::inspect_checkpoint;
pub use keys::upper_bound;
use log::size::LogSize;
pub use log::{LogEntry, inspect_log};
pub use operations::RECENT_US;
pub(crate) use operations::{count_operations, stores_operation};
use ordered::score_index::ScoreIndex;
use probe::Bookmarks;
pub(crate) use state::starts_bootstrapping;
pub use state::{PartitionState, inspect};
pub(crate) use sync::handover::{OPERATION_BYTES, operation_digests};

pub use cache::{object_cache, packed, recent_ops};

/// The store as the current batch sees it: committed data plus the batch's own uncommitted writes.
pub type Overlay<'a> = crate::storage::Overlay<'a, dyn Storage + 'a>;

/// Size limit for decoding a stored value. It stops a corrupt length field from causing a huge allocation.
const STORED_BYTES_MAX: usize = 64 << 20;
/// The memory limit for the entries of a key that one request deletes or replaces. `ShardOptions::entries_max` limits
/// their number.
pub(crate) const ENTRIES_BYTES_MAX: usize = 16 << 20;

/// The [`KindIndex`] may use the object cache's capacity divided by this, on top of the cache's own memory.
const KIND_INDEX_DIVISOR: u64 = 8;

/// The local copy of all partitions served by one lane (the task that runs one shard).
pub struct Replica {
    pub incarnation: Incarnation,
    partitions: Vec<Option<Box<PartitionState>>>,
    /// The partitions that this replica's lane serves.
    pub(super) share: LaneShare,
    pub clock: HybridClock,
    pub(super) objects: Objects,
    context_digests: context_digest::ContextDigests,
    kinds: KindIndex,
    scores: ScoreIndex,
    consumers: ordered::consumer_index::ConsumerIndex,
    bookmarks: Bookmarks,
    clutter: garbage::Clutter,
    pub(crate) thresholds: garbage::Thresholds,
    regrouping: regroup::Regrouping,
    pub(super) reminders: reminders::Reminders,
    count_cache: cache::counts::CountCache,
    own_pages: sync::own_writes::OwnPages,
    pub recent: RecentOps,
    pub(super) unshared: UnsharedIncrements,
    announced: BTreeMap<Partition, AnnouncedIncrements>,
    /// Partitions whose checkpoint must be written in the current batch.
    due: BTreeSet<Partition>,
    /// For each recent `SET` or `HSET`, the increments and entries of other types that its value replaced on arrival
    /// here. They are kept so that a retry reports the same entries to the coordinator for removal. `None` means that
    /// the write lost to a newer value. A write that replaced nothing is not in the map.
    resets: BTreeMap<OpId, Option<Counted>>,
    /// The partitions that may hold writes without their operation IDs (see `repair::operation_sync`). The number grows
    /// with each such write.
    pub(super) id_gaps: BTreeMap<Partition, u64>,
    /// For each partition, the monotonic time at which a serial write last arrived without its operation ID. `None` stands for
    /// some time since `now_us`.
    serial_id_gaps: BTreeMap<Partition, Option<u64>>,
    /// For each partition, a superset of the dots of the counter rows that this replica has dropped. It is unknown from a full
    /// sync until the next garbage collection.
    collected_within: BTreeMap<Partition, Context>,
    /// For each partition, the monotonic time at which it last applied another coordinator's write.
    received_us: Vec<u64>,
    /// The total number of log entries in all loaded partitions.
    pub log_entries: u64,
    log_size: LogSize,
    pub(crate) retention: log::retention::Retention,
    /// Set if the store is missing writes of its own incarnation, after data loss or after discarding a partition to
    /// fetch it again. The node must then switch to a new incarnation.
    pub amnesia: bool,
    /// True if the current batch must delete the run record, so that no restart resumes the abandoned incarnation.
    voids_run: bool,
    /// The latest monotonic time passed to this replica, in microseconds. Operation IDs loaded from the log enter the
    /// cache of recent operations with this as their insertion time.
    pub now_us: u64,
    /// The wall-clock time, in Unix milliseconds, of the first request that this shard coordinated. Reset to `None`
    /// when the incarnation or the layout epoch changes, and set again by the next request.
    pub began_ms: Option<u64>,
    /// The bug injected by a simulator test, if any.
    pub planted: InjectedBug,
    pub(crate) shortcuts: Shortcuts,
    /// How long an operation ID is kept for deduplicating retries, in milliseconds.
    pub op_id_window_ms: u64,
    /// The deltas that this replica has built, if it is a fork (see `fork`).
    journal: Option<Vec<Delta>>,
    pub(crate) arena: arena::Arena,
}

impl Replica {
    pub fn new(incarnation: Incarnation, partitions: u16, objects: Objects) -> Self {
        Self {
            incarnation,
            partitions: (0..partitions).map(|_| None).collect(),
            share: LaneMap::by_number(1).share(0),
            clock: HybridClock::default(),
            recent: RecentOps::new(objects.hasher()),
            unshared: UnsharedIncrements::default(),
            announced: BTreeMap::new(),
            kinds: KindIndex::new(objects.capacity() / KIND_INDEX_DIVISOR),
            objects,
            context_digests: Default::default(),
            scores: ScoreIndex::default(),
            consumers: Default::default(),
            bookmarks: Bookmarks::default(),
            clutter: Default::default(),
            thresholds: garbage::Thresholds::REAL,
            regrouping: Default::default(),
            reminders: Default::default(),
            count_cache: Default::default(),
            own_pages: Default::default(),
            due: BTreeSet::new(),
            resets: BTreeMap::new(),
            id_gaps: BTreeMap::new(),
            collected_within: BTreeMap::new(),
            serial_id_gaps: BTreeMap::new(),
            received_us: vec![0; partitions.into()],
            log_entries: 0,
            log_size: LogSize::new(partitions),
            retention: Default::default(),
            amnesia: false,
            voids_run: false,
            now_us: 0,
            began_ms: None,
            planted: InjectedBug::None,
            shortcuts: Shortcuts::default(),
            op_id_window_ms: 600_000,
            journal: None,
            arena: Default::default(),
        }
    }

    pub fn partition_of(&self, key: &Key) -> Partition {
        slot::partition(&key.bytes, self.partitions.len() as u16)
    }

    #[inline]
    pub(crate) fn locate(&self, key: &Key) -> Location {
        let partition = self.partition_of(key);
        Location { partition, prefix: key_prefix(partition, key) }
    }

    /// Returns true if the partition may have applied another coordinator's write at this monotonic time or later.
    pub(crate) fn has_received_since(&self, partition: Partition, since_us: u64) -> bool {
        self.received_us[partition.0 as usize] >= since_us
    }

    /// Returns the partition's change counter, for a later call to [`Replica::is_unchanged`].
    pub fn rows_version(&mut self, overlay: &Overlay, partition: Partition) -> Result<u64, StoreError> {
        Ok(self.state(overlay, partition)?.rows_version)
    }

    /// Returns true if a key's rows are certain not to have changed since [`Replica::rows_version`] returned `version`.
    pub fn is_unchanged(&mut self, overlay: &Overlay, key: &Key, version: u64) -> Result<bool, StoreError> {
        let partition = self.partition_of(key);
        let same = self.state(overlay, partition)?.rows_version == version;
        Ok(same && !overlay.touches(Space::Rows, &key_prefix(partition, key)))
    }

    /// Updates the score index and the object cache with the batch's row changes, and writes the pending checkpoints.
    /// Call this once per batch, just before the commit.
    pub fn finish(&mut self, overlay: &mut Overlay) {
        if overlay.touches(Space::Rows, &[]) {
            self.follow_rows(overlay);
        }
        self.write_checkpoints(overlay);
    }

    /// Updates the indexes and caches for the rows that the batch has changed.
    fn follow_rows(&mut self, overlay: &mut Overlay) {
        self.update_score_index(overlay);
        self.update_counts(overlay);
        self.clutter.follow(overlay, self.planted);
        for (key, value) in overlay.written(Space::Rows) {
            let partition = key.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes));
            let Some((prefix, component, member)) = split_row_key(key) else { continue };
            if component == Component::FieldCounter && value.is_some() {
                self.bookmarks.written(prefix, key);
            }
            if value.is_none() {
                self.kinds.note_deletion(prefix, component);
            }
            let mut is_all = false;
            if let Some(Some(state)) = self.partitions.get_mut(usize::from(partition)) {
                state.rows_version += 1;
                is_all = component == Component::Register && !state.mixed.has(prefix);
            }
            if self.planted != InjectedBug::OldRowsHeld {
                self.objects.changed(prefix, component, member, value, is_all);
            }
        }
        let partition_of = |from: &[u8]| Partition(from.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes)));
        let discarded: Vec<Partition> = overlay.deleted_ranges(Space::Rows).map(partition_of).collect();
        for partition in &discarded {
            if let Some(Some(state)) = self.partitions.get_mut(usize::from(partition.0)) {
                state.rows_version += 1;
            }
            self.kinds.forget(*partition);
            self.bookmarks = Bookmarks::default();
        }
        self.objects.forget(&discarded);
    }
}

/// The place of a key's rows in the store. Finding it hashes the key twice, so the steps of one write share it.
pub(crate) struct Location {
    partition: Partition,
    prefix: KeyPrefix,
}

pub(super) fn get_row(overlay: &Overlay, at: &[u8]) -> Result<Option<Row>, StoreError> {
    match overlay.get(Space::Rows, at)? {
        Some(bytes) => decode(&bytes, "a row").map(Some),
        None => Ok(None),
    }
}

/// Visits the entries in `from..to` in order, until `visit` returns false or fails.
pub(super) fn try_scan(
    overlay: &Overlay,
    space: Space,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut failure = None;
    overlay.scan(space, from, to, &mut |key, value| {
        visit(key, value).map_err(|error| failure = Some(error)) == Ok(true)
    })?;
    failure.map_or(Ok(()), Err)
}

/// Decodes the row that is stored under the key `at`.
fn decode_row(at: &[u8], value: &[u8]) -> Result<(Path, Row), StoreError> {
    let (.., path) = parse_row_key(at).ok_or_else(|| corrupt("a row key"))?;
    Ok((path, decode(value, "a row")?))
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, StoreError> {
    codec::decode(bytes, STORED_BYTES_MAX).map_err(|error| undecodable(what, &error))
}

fn undecodable(what: &str, error: &codec::DecodeError) -> StoreError {
    StoreError::Corrupt { doing: "reading the store", message: format!("{what}: {error}") }
}

pub(super) fn corrupt(what: &'static str) -> StoreError {
    StoreError::Corrupt { doing: "reading the store", message: format!("{what} is malformed") }
}
