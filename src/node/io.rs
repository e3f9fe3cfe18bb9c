//! The settings and counters of a shard. Its input is an `event::Event`, and its output is `effects::Effects`.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use crate::data::consistency::Consistency;
use crate::data::id::{NodeId, StoreId};
use crate::node::injected_bugs::InjectedBug;

/// The ID that the host assigns to a client request in order to match the shard's reply to it.
pub type RequestTicket = u64;

/// The priority class of an outgoing peer message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Traffic {
    /// A client request is waiting for this message.
    Foreground,
    /// Maintenance traffic: read repair, hinted handoff, anti-entropy, garbage collection and scrubs.
    Background,
}

/// The identity, limits and timing settings of one shard.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    pub me: NodeId,
    /// The index of this shard among the node's `lanes` shards. After [`Shard::start`](super::shard::Shard::start),
    /// it serves the partitions with `partition % lanes == lane`.
    pub lane: u16,
    pub lanes: u16,
    pub key_size_max: u64,
    pub value_size_max: u64,
    pub siblings_max: u64,
    /// Maximum number of set members or hash fields that a single request may delete or replace. Reading more would
    /// delay other requests, and listing their dots would not fit in one message.
    pub entries_max: usize,
    /// Maximum bytes of hints that this shard may store for unreachable owners.
    pub hint_bytes_max: u64,
    /// Maximum number of in-flight requests in this shard. Further requests are refused as overloaded.
    pub requests_max: usize,
    /// How far a write's timestamp may be ahead of this node's clock before the write is refused, in milliseconds.
    pub clock_ahead_max_ms: u64,
    /// How long a client's operation ID is remembered for deduplicating retries, in milliseconds.
    pub op_id_window_ms: u64,
    /// Interval between anti-entropy rounds, in microseconds.
    pub exchange_interval_us: u64,
    /// How long the coordinator waits for an owner's acknowledgement before it also writes to a fallback node, in
    /// microseconds.
    pub stand_in_after_us: u64,
    pub default_consistency: Consistency,
    /// How long a replication log entry is kept after every owner has applied it, in microseconds. Entries carry
    /// operation IDs, which are needed to deduplicate retries that are still in flight.
    pub log_keep_us: u64,
    /// Maximum number of replication log entries kept for unreachable owners. A longer log slows start-up and fills the
    /// disk, so beyond this limit the log is trimmed and those owners catch up by full sync.
    pub log_entries_max: u64,
    /// The assumed upper bound on the lifetime of any request or message, in microseconds. Request timeouts are capped
    /// at this value, and garbage collection waits this long for in-flight writes to arrive.
    pub settle_us: u64,
    /// Minimum pause between two garbage-collection rounds of one partition, in microseconds.
    pub collect_rest_us: u64,
    /// Interval between background scrubs, which compare all rows between owners, in microseconds. 0 disables them.
    pub scrub_interval_us: u64,
    /// Maximum downtime in microseconds. A member that is down for longer is fenced: its messages are refused until it
    /// rejoins with an empty disk. 0 disables fencing.
    pub horizon_us: u64,
    /// The ID of this node's data directory. It changes when the directory is wiped.
    pub store: StoreId,
    /// True if the node may have lost recently acknowledged writes, as after a power cut. Until the replica has caught
    /// up, a missing row is not evidence that the row does not exist.
    pub tail_lost: bool,
    /// Rate limit for incoming full-sync data, in bytes per second. 0 means unlimited.
    pub sync_bytes_per_second: u64,
    /// Target size in bytes of one page of log entries, full-sync rows or hints.
    pub page_bytes: usize,
    /// Maximum size in bytes of a message to another node.
    pub message_bytes_max: usize,
    /// Capacity in bytes of this shard's in-memory object cache.
    pub objects_bytes: u64,
    /// Hash seed of the object cache. It is secret, so that clients cannot choose keys that collide.
    pub seed: u64,
    /// The bug that the simulator injects to test its checkers. Always `None` in production.
    pub planted: InjectedBug,
}

impl ShardOptions {
    /// Returns the default settings for a node with a single shard.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            lane: 0,
            lanes: 1,
            key_size_max: 32 << 10,
            value_size_max: 8 << 20,
            siblings_max: 64,
            entries_max: 20_000,
            hint_bytes_max: 1 << 30,
            requests_max: 16 << 10,
            clock_ahead_max_ms: 500,
            op_id_window_ms: 600_000,
            exchange_interval_us: 1_000_000,
            stand_in_after_us: 250_000,
            default_consistency: Consistency::default(),
            log_keep_us: 10_000_000,
            log_entries_max: 16 << 20,
            settle_us: 10_000_000,
            collect_rest_us: 20_000_000,
            scrub_interval_us: 24 * 3_600 * 1_000_000,
            horizon_us: 0,
            sync_bytes_per_second: 0,
            store: StoreId::default(),
            tail_lost: false,
            page_bytes: 256 << 10,
            message_bytes_max: 15 << 20,
            objects_bytes: 1 << 20,
            seed: 0,
            planted: InjectedBug::None,
        }
    }
}

/// Named event counters, accumulated since the process started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stats {
    counts: HashMap<&'static str, u64, BuildHasherDefault<NameHasher>>,
}

impl Stats {
    pub fn add(&mut self, name: &'static str, count: u64) {
        *self.counts.entry(name).or_insert(0) += count;
    }

    /// Replaces the value of a gauge.
    pub(crate) fn set(&mut self, name: &'static str, value: u64) {
        self.counts.insert(name, value);
    }

    /// Returns all counters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let mut counts: Vec<_> = self.counts.iter().map(|(name, count)| (*name, *count)).collect();
        counts.sort_unstable();
        counts.into_iter()
    }

    pub fn get(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }
}

/// A fast, unkeyed hasher for counter names. Every request updates several counters, and the names are constants in
/// this crate, so collision attacks are not a concern.
#[derive(Clone, Default)]
pub struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= xxh3_64(bytes);
    }

    fn write_u8(&mut self, _: u8) {
        // Ignore the terminator byte that `str::hash` appends.
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
