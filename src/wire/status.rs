//! Status reports: of a node, for `tidewater status`, `INFO` and metrics; and of one key, for `tidewater explain`.
//!
//! The string constants are names of gauges in [`NodeStatus::counters`].

// The client API exposes these types.
#![warn(missing_docs)]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::path::Path;
use crate::data::row::Row;
use crate::wire::fault::FaultStatus;

/// For a key with this prefix, a [`KeyStatus`] shows only the state of the key's partition, and no rows. Requesting it
/// therefore needs only the right to monitor.
pub(crate) const PROBE_PREFIX: &[u8] = b"\0tidewater probe ";

/// The machine's wall clock when the node replied, in Unix milliseconds.
pub const WALL_CLOCK: &str = "wall_clock_ms";
/// The time that the node uses, as agreed with a majority of the members, in Unix milliseconds.
pub const TIME: &str = "time_ms";
/// The hash of the cluster's first layout, excluding addresses. Nodes with different hashes exchange no data.
pub const LAYOUT_HASH: &str = "layout_hash";
/// 1 while the node rejects requests because most members have a different layout.
pub const OUTVOTED: &str = "layout_outvoted";
/// 1 if the cluster limits the fallback nodes of each partition to its circle.
pub(crate) const CIRCLES: &str = "cluster_circles";
/// The revision number of the node's cluster record (the agreed layout and protocol version).
pub(crate) const EPOCH: &str = "cluster_epoch";
/// The protocol version that the cluster has agreed on, as far as the node knows.
pub(crate) const CLUSTER_VERSION: &str = "cluster_version";
/// The newest cluster version that the node's program supports.
pub(crate) const CLUSTER_VERSION_MAX: &str = "cluster_version_max";
/// The position of the current phase of a layout change, counted from 1, or 0 if no change is in progress.
pub(crate) const PHASE: &str = "layout_phase";
/// The number of partitions on which the node must still catch up in the current phase.
pub(crate) const PARTITIONS_LEFT: &str = "layout_partitions_left";
/// 1 if the node is a member that has not been evicted (declared dead).
pub(crate) const IS_MEMBER: &str = "member";
/// The number of days until the node's certificate expires.
pub const CERTIFICATE_DAYS: &str = "certificate_days_left";

/// 1 while disk space is so low that the node rejects writes other than removals.
pub const DISK_LOW: &str = "disk_low";
/// The free disk space in bytes.
pub const DISK_FREE: &str = "disk_free_bytes";
/// The free disk space in bytes below which the node rejects writes.
pub const DISK_NEEDED: &str = "disk_needed_bytes";
/// The node's capacity for hints in bytes, which is divided among its lanes (the tasks that each run one shard).
pub const HINT_BYTES_MAX: &str = "hint_bytes_max";
/// The share of its own hint capacity that the fullest lane (the task that runs one shard) uses, in thousandths.
pub const HINTS_FULLEST: &str = "hints_fullest_lane_permille";
/// The number of lanes (shard tasks) that did not answer the status request. Their last known figures are included.
pub const LANES_SILENT: &str = "lanes_silent";

/// A certificate that expires in fewer days than this triggers a warning.
pub const CERTIFICATE_DAYS_TOLD: u64 = 30;

/// The upper bounds, in microseconds, of the buckets of the request latency histogram.
pub const TOOK_US: [u64; 14] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

/// Statistics of the requests that clients sent to a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestStatus {
    /// The number of requests in flight.
    pub under_way: u64,
    /// The number of responses since the node started, by error code or `OK`.
    pub answers: BTreeMap<String, u64>,
    /// The latency histogram: a non-cumulative count for each bound in [`TOOK_US`], then one for all slower requests.
    /// It covers only requests that succeeded or timed out.
    pub took: Vec<u64>,
    /// The sum of the latencies in the histogram, in microseconds.
    pub took_us: u64,
}

/// A node's report of its own state and of its peers as it sees them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's ID.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The Tidewater version that the node runs.
    pub version: String,
    /// The node's current writer ID. It changes whenever the node may have lost writes.
    pub incarnation: Incarnation,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// The version of the node's layout.
    pub layout: u64,
    /// The number of partitions that this node owns.
    pub partitions_owned: u32,
    /// The number of partitions in the cluster.
    pub partitions: u32,
    /// The number of hints that this node stores for other nodes.
    pub hints: u64,
    /// The size in bytes of the hints that this node stores for other nodes.
    pub hint_bytes: u64,
    /// The number of hints by the name of the owner that they are for.
    pub hints_for: BTreeMap<String, u64>,
    /// The number of replication log entries kept because an owner may still lack them.
    pub log_entries: u64,
    /// By peer name, the number of this node's mutations that the peer lacked at its last report. All 0 when in sync.
    pub peer_lag: BTreeMap<String, u64>,
    /// The number of mutations that a peer has reported and this node lacks.
    pub behind: u64,
    /// The number of partitions whose lag is unknown, because another owner has not reported its causal context since
    /// this node started or since that owner lost its disk.
    pub unheard: u64,
    /// The number of rows awaiting garbage collection: tombstones, expired entries and counter reset baselines.
    pub garbage: u64,
    /// The members that block garbage collection of the oldest row that awaits it, if any do.
    pub held: Option<HeldStatus>,
    /// The progress of the current or last scrub.
    pub scrub: ScrubStatus,
    /// The progress of full syncs.
    pub sync: SyncStatus,
    /// Statistics of client requests.
    pub requests: RequestStatus,
    /// The size of the store on disk in bytes.
    pub store_bytes: u64,
    /// The reason why the node has stopped using its store, if it has.
    pub fenced: Option<String>,
    /// The active injected faults, or `None` if the node does not allow fault injection.
    pub faults: Option<FaultStatus>,
    /// The other members.
    pub peers: Vec<PeerStatus>,
    /// Counters since the node started, and gauges, by metric name (`reads_total`, `read_repairs_total`, ...).
    pub counters: BTreeMap<String, u64>,
}

/// One node's view of another member.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The member's ID.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// The member's zone.
    pub zone: String,
    /// The member's QUIC address.
    pub quic: String,
    /// True if the failure detector considers the member up.
    pub up: bool,
    /// True if a connection to the member is open.
    pub connected: bool,
    /// Set if the member is unreachable, or is fenced (excluded for exceeding the maximum downtime).
    pub absence: Option<AbsenceStatus>,
}

/// The downtime of an unreachable member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AbsenceStatus {
    /// Milliseconds since the member was last up, or since the reporting node started.
    pub for_ms: u64,
    /// Milliseconds until the member is fenced for exceeding the maximum downtime (`horizon`). `None` if it is already
    /// fenced or never will be.
    pub left_ms: Option<u64>,
    /// True if the member is fenced: the cluster rejects its data until it returns with an empty store.
    pub fenced: bool,
}

/// The progress of full syncs, which copy whole partitions from another owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SyncStatus {
    /// The number of full syncs in progress.
    pub under_way: u64,
    /// The average progress of the full syncs in progress, in thousandths.
    pub permille: u64,
    /// The number of partitions waiting to be pulled, in full or in part.
    pub waiting: u64,
    /// The number of full syncs completed since the node started.
    pub done: u64,
    /// The number of rows received in full syncs since the node started.
    pub rows: u64,
}

/// The reason why garbage collection of a partition is blocked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldStatus {
    /// The blocked partition.
    pub partition: Partition,
    /// Milliseconds for which garbage collection has been blocked.
    pub for_ms: u64,
    /// The names of the members that garbage collection is waiting for.
    pub by: Vec<String>,
    /// True if the members in `by` replied that they hold hints or lag behind; false if they have not replied.
    pub told: bool,
}

/// The progress of the running scrub, or the result of the last one. A scrub compares all rows with the other owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// True while a scrub is running.
    pub running: bool,
    /// The number of partitions to compare.
    pub partitions: u64,
    /// The number of partitions finished.
    pub partitions_done: u64,
    /// The number of partitions that could not be fully compared, because an owner was unreachable or never in sync.
    pub skipped: u64,
    /// The number of rows compared.
    pub rows: u64,
    /// The number of row ranges that differed between owners.
    pub findings: u64,
}

/// One node's local state of a key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KeyStatus {
    /// The name of the reporting node.
    pub name: String,
    /// The key's partition.
    pub partition: Partition,
    /// True if the node owns that partition.
    pub owner: bool,
    /// The first stored rows of the key.
    pub rows: Vec<(Path, Row)>,
    /// True if the key has more rows than `rows` shows.
    pub more: bool,
    /// The node's causal context for the partition.
    pub seen: Context,
    /// The partition's dots that were removed before they arrived at this node.
    pub dead: Vec<Dot>,
    /// The number of hints for the key, by the name of the owner that they are for.
    pub hints: BTreeMap<String, u64>,
    /// The number of rows in the partition that await garbage collection.
    pub garbage: u64,
    /// The members that block garbage collection of the partition, if any do.
    pub held: Option<HeldStatus>,
    /// True while the node is copying the partition from another owner in a full sync.
    pub syncing: bool,
    /// The node's clock in Unix milliseconds.
    pub wall_ms: u64,
}

impl ScrubStatus {
    /// Merges in the figures of another shard of the same node.
    pub fn add(&mut self, other: &ScrubStatus) {
        self.running |= other.running;
        self.partitions += other.partitions;
        self.partitions_done += other.partitions_done;
        self.skipped += other.skipped;
        self.rows += other.rows;
        self.findings += other.findings;
    }
}

impl SyncStatus {
    /// Merges in the figures of another shard of the same node.
    pub fn add(&mut self, other: &SyncStatus) {
        let under_way = self.under_way + other.under_way;
        let come = self.permille * self.under_way + other.permille * other.under_way;
        self.permille = come / under_way.max(1);
        self.under_way = under_way;
        self.waiting += other.waiting;
        self.done += other.done;
        self.rows += other.rows;
    }
}

#[cfg(test)]
impl NodeStatus {
    /// Returns the status of a healthy node that is in sync.
    pub fn sample(name: &str) -> NodeStatus {
        Self {
            node: NodeId::from_name(name),
            name: name.into(),
            version: "0.1.0".into(),
            incarnation: Incarnation(1),
            uptime_ms: 90_000,
            layout: 1,
            partitions_owned: 16,
            partitions: 16,
            hints: 0,
            hint_bytes: 0,
            hints_for: BTreeMap::new(),
            log_entries: 3,
            peer_lag: BTreeMap::new(),
            behind: 0,
            unheard: 0,
            garbage: 0,
            scrub: Default::default(),
            sync: Default::default(),
            requests: Default::default(),
            held: None,
            store_bytes: 2048,
            fenced: None,
            faults: None,
            peers: Vec::new(),
            counters: BTreeMap::new(),
        }
    }
}
