//! The decision logic of a node, as deterministic state machines. The caller supplies time, seeds, the cluster view and
//! a storage handle; this layer opens no clock, socket or file, so the simulator runs the same code as a real node.
//!
//! ```text
//! lane ───> shard ──┬── coordinator    runs a request: route, read, decide, replicate, reply
//!                   ├── serial         orders linearizable commands by a vote among the owners
//!                   ├── health         knows which peers answer, and how fast
//!                   ├── freshness      proves how stale this replica can be at most
//!                   ├── session        compares session tokens with replicas, and extends them
//!                   ├── types          the rules of each data type: what an operation reads, replies and writes
//!                   ├── replica        rows, causal contexts and the replication log
//!                   ├── hints          stores writes for unreachable owners, and delivers them
//!                   ├── repair         fetches missed writes (anti_entropy), and sends those that a read found missing
//!                   ├── handover       catches up on new partitions and deletes old copies in a layout change
//!                   ├── scan           merges pages of keys from several owners
//!                   ├── gc             drops tombstones and other garbage below an agreed watermark (gc_watermark)
//!                   ├── fence          excludes members that were down too long
//!                   ├── conditions     degraded states, logged when they start and end
//!                   └── scrub          compares stored rows between owners
//! batches ────── log_records          stores a batch's log entries as one record
//! cursors ────── feed                 plans the rounds of one call of the change feed
//! durations ──── scheduler            decides when background work may run
//! commands ───── control              agrees on the cluster record and advances layout changes
//! ACL changes ── users                replicates the users and their rights
//! checkpoints ── backup               decides what a backup contains, and prepares restored stores
//! old stores ─── migrate              converts the stores of earlier releases
//! datagrams ──┬── membership           detects which members are up (SWIM)
//!             └── clock_sync           corrects a wall clock that is far from the cluster's median
//! ```
//!
//! A shard works in batches, which its `lane` drives. It handles each `Event` over an overlay of the store, the host
//! commits the overlay once, and only then does the host carry out the batch's `Effects`.
//!
//! This layer assumes that commits are atomic, that the store reports its errors and that the layout is right about
//! ownership. It tolerates wrong clocks, wrong liveness information, and messages that are lost, reordered, duplicated
//! or late.

pub mod anti_entropy;
pub(crate) mod availability;
pub(crate) mod backup;
pub mod bare_lane;
pub mod clock_sync;
pub mod conditions;
mod context;
pub(crate) mod control;
pub mod coordinator;
pub(crate) mod damage;
pub(crate) mod effects;
pub(crate) mod event;
pub(crate) mod feed;
mod feed_survey;
pub mod fence;
pub(crate) mod flush;
pub(crate) mod freshness;
mod gc;
pub mod gc_watermark;
pub(crate) mod handover;
pub(crate) mod health;
pub mod hints;
mod in_turn;
pub mod injected_bugs;
pub mod io;
pub(crate) mod lane;
pub(crate) mod last_stop;
pub(crate) mod limits;
pub(crate) mod log_records;
pub mod membership;
pub(crate) mod migrate;
pub(crate) mod policies;
mod probes;
pub mod read_repair;
pub(crate) mod removal_notes;
pub mod repair;
pub mod replica;
pub(crate) mod replies;
pub(crate) mod rollout;
pub mod scan;
pub(crate) mod scheduler;
pub(crate) mod script_cache;
pub(crate) mod script_pops;
pub mod scrub;
pub(crate) mod serial;
pub(crate) mod session;
pub mod shard;
pub(crate) mod shortcuts;
pub(crate) mod stream_copy;
pub(crate) mod types;
pub(crate) mod users;
mod write_fingerprint;

#[cfg(test)]
mod tests;
