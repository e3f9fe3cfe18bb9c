//! Local storage: an ordered byte store that commits one atomic batch at a time.
//!
//! ```text
//! Overlay                 a lane's uncommitted writes; reads check it first
//!   └─ FailStop           refuses every call after the first error
//!        └─ Storage       get, scan, atomic commit, sync
//!             ├─ MemoryStore   tests and the simulator
//!             └─ RocksStore    RocksDB, in <data directory>/store
//! ```
//!
//! - `contract`: the [`Storage`] trait, its types and the guarantees that every engine gives.
//! - `bulk`: loads sorted keys and values as whole tables.
//! - `caching`: rehearsals, prefetches, and scans that leave the engine's cache alone.
//! - `overlay`: lets a batch read its own writes before they are committed.
//! - `fail_stop`: stops the store at its first error.
//! - `damage`: keeps a corrupt store stopped until it is repaired.
//! - `memory`, `rocks`: the engines. `tests/storage` runs the same cases against both.
//! - `sparse_cache`: spares RocksDB scans the tombstones of deleted rows and index entries.
//! - `torn_log`: repairs RocksDB's write-ahead logs before they are replayed.
//! - `folder`: the data directory's owner, its lock and the clean-shutdown marker.
//! - `slow_disk`: delays reads and writes for fault injection.
//! - `wipe`: simulates disk loss for fault injection.
//!
//! This layer knows only bytes and their order. `node` decides how keys are built, how rows merge and when they can be
//! dropped. The layer assumes that one process holds the data directory, which the lock enforces, and that lanes write
//! disjoint key ranges, which it does not check. It does not replicate, merge or encrypt.

mod bulk;
mod caching;
mod contract;
mod damage;
mod engine_stats;
mod fail_stop;
pub mod folder;
mod memory;
mod overlay;
#[cfg(feature = "rocks")]
mod rocks;
mod slow_disk;
#[cfg(feature = "rocks")]
mod sparse_cache;
#[cfg(all(test, feature = "rocks"))]
pub(crate) mod tests;
#[cfg(feature = "rocks")]
mod torn_log;
pub mod wipe;

pub(crate) use bulk::Pairs;
pub use bulk::{Staging, Tables};
pub use caching::Extent;
pub(crate) use caching::{Reuse, Rounds, SinglePass};
pub(crate) use contract::Visitor;
pub use contract::{Batch, MAX_BATCH_BYTES, Op, SharedStorage, Space, Storage, StoreError, prefix_end};
pub(crate) use damage::{DamageMarker, DamageSite, survives_restart};
pub use engine_stats::EngineStats;
pub use fail_stop::FailStop;
pub use folder::{DataFolder, FolderError, Start};
pub(crate) use memory::Contents;
pub use memory::MemoryStore;
pub(crate) use overlay::Buffered;
pub use overlay::Overlay;
#[cfg(feature = "rocks")]
pub(crate) use rocks::snapshot::ReadOnlyStore;
#[cfg(feature = "rocks")]
pub use rocks::{RocksOptions, RocksStore};
pub(crate) use slow_disk::{DiskControl, SlowDisk};

/// The first byte of the keys in [`Space::Meta`] that requests scan like rows. Their partition's number follows it.
pub(crate) const INDEX_TAG: u8 = b'z';

/// Called by a compaction after each short part of its work, and may sleep. The argument is true if the store has a
/// backlog, in which case a pause would soon stall writes.
pub(crate) type CompactionPacer = std::sync::Arc<dyn Fn(bool) + Send + Sync>;
