//! The results of a run, as stored in `results.json` and read by the report.
//!
//! Times are seconds since the start of the measured period (the warm-up is negative), unless a name gives another
//! unit.

use serde::{Deserialize, Serialize};

/// Version of the results format. The report rejects any other version.
pub const FORMAT: u32 = 1;

/// The complete results of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    pub format: u32,
    pub made: Made,
    pub setting: Setting,
    /// The reason the run ended early, or empty if it completed.
    #[serde(default)]
    pub cut_short: String,
    /// One entry per second of the measured period, in order.
    pub slices: Vec<Slice>,
    /// One entry per operation kind and consistency level, in a fixed order.
    pub operations: Vec<Operation>,
    /// All operations, grouped by the cluster's health when each request was due. States without requests are omitted.
    /// Empty in older results.
    #[serde(default)]
    pub by_health: Vec<HealthFigures>,
    pub faults: Vec<FaultSpan>,
    /// The layout changes that finished, in order.
    #[serde(default)]
    pub changes: Vec<LayoutChange>,
    pub staleness: Vec<Staleness>,
    pub check: Check,
    pub healings: Vec<Healing>,
    pub receipts: Vec<Receipts>,
    pub cost: Cost,
}

/// The content of `results.json`: the fields of both parts, side by side.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Run {
    #[serde(flatten)]
    pub results: Results,
    #[serde(flatten)]
    pub details: Details,
}

impl From<Results> for Run {
    fn from(results: Results) -> Self {
        Self { results, details: Details::default() }
    }
}

/// Further results of a run. New fields belong here, because a field in [`Results`] would break struct literals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// The faults as scenario lines, including the random ones.
    pub schedule: Vec<String>,
    pub sides: Vec<SideFigures>,
    /// The figures of `sides` during the faults, split by the faults that were active.
    pub sides_by_fault: Vec<SideFigures>,
    pub anomalies: Vec<Anomaly>,
    pub limits: Limits,
    pub events: Vec<EventFigures>,
    /// The keys that the run left in a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keys_left: Option<WrittenKeys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) neighbours: Option<NeighbourFigures>,
    /// The run had no access to the status of a running cluster's nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) faults_unobserved: bool,
}

/// The cost of a scenario's neighbours to the requests of the load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NeighbourFigures {
    /// The failed requests of the whole measured period.
    pub failed: u64,
    /// The rise of `takeovers_total` on all nodes, including the warm-up. `None` if a node did not answer.
    pub takeovers: Option<u64>,
    /// The requests that ended before the first neighbour began.
    pub without: Requests,
    /// The requests that overlapped a neighbour.
    pub with: Requests,
    pub p99_ratio: Option<f64>,
    /// The size of the smallest store before the load.
    pub store_bytes: Option<u64>,
    pub jobs: Vec<JobFigures>,
}

/// The requests that one neighbour made itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobFigures {
    /// The neighbour in scenario syntax.
    pub text: String,
    pub requests: u64,
    pub failed: u64,
    pub first_error: Option<String>,
    pub slowest_us: u64,
    /// The deletion was still in flight when the load ended.
    pub is_unfinished: bool,
}

/// The keys that a run sent a write to. Each is named `b<run in hexadecimal>:<number>`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WrittenKeys {
    pub run: u32,
    /// The first and the last number of each range of keys.
    pub ranges: Vec<(u32, u32)>,
    /// The keys are queues, so some also have a list of the jobs in progress.
    pub are_queues: bool,
}

/// The cost of a fault's start or end to the requests of one kind and side, until the next such event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventFigures {
    pub at_s: f64,
    /// For example, "start of kill n2" or "end of kill n2".
    pub event: String,
    pub side: String,
    pub operation: String,
    /// An error or a timeout also counts as a reply, here and in the next two fields.
    pub replies: u64,
    pub slowest_us: u64,
    pub over_50_ms: u64,
    pub errors: u64,
    /// The time from the event to the first success of a request that was due after it.
    pub first_success_us: Option<u64>,
}

/// The requests of one side in one state of the cluster. A request counts for the worst state between its due time and
/// its reply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SideFigures {
    /// The zones or nodes of the side, such as "z2,z3". `None` for all clients together.
    pub side: Option<String>,
    pub health: Health,
    /// The faults that were active. Only [`Details::sides_by_fault`] names them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    pub reads: Requests,
    pub writes: Requests,
    pub stale: StaleReads,
}

/// Only a request that succeeded counts as answered and has a latency.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Requests {
    pub sent: u64,
    pub answered: u64,
    pub p50_us: Option<u64>,
    pub p99_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StaleReads {
    /// The reads that the checker could decide, and those among them that missed an acknowledged write.
    pub checked: u64,
    pub count: u64,
    /// The longest time from the acknowledgement of a write to the start of a read that missed it.
    pub age_max_us: u64,
    /// The reads that missed a write which their own client had made or read.
    pub backwards: u64,
    /// The reads that their level forbids.
    pub violations: u64,
}

/// One kind of anomaly in a workload whose clients compete for keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Anomaly {
    pub name: String,
    pub allowed: u64,
    pub violations: u64,
    /// `None` in older results.
    #[serde(default)]
    pub(crate) by_state: Option<StateCounts>,
}

/// Counts by the worst state of the cluster during the request that showed the anomaly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StateCounts {
    pub calm: u64,
    pub hurt: u64,
    pub healing: u64,
    pub final_check: u64,
}

/// Signs that the load generator or the machine limited a run. An unsent request is not an error of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limits {
    /// The requests that waited because `--in-flight` others of their side and kind had no reply yet.
    pub in_flight: Delays,
    /// The requests that waited because the load thread was behind its schedule.
    pub schedule: Delays,
    /// The writes that were not sent because every key had a write in flight.
    pub no_free_key: u64,
    /// The CPU time of all processes on the machine, as a fraction of all cores.
    pub machine_cpu_share: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Delays {
    /// The requests that were sent more than 100 ms after their due time.
    pub late: u64,
    pub unsent: u64,
}

impl Limits {
    pub fn unsent(&self) -> u64 {
        self.in_flight.unsent + self.schedule.unsent + self.no_free_key
    }
}

/// Provenance of a run: command, versions, start time and machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Made {
    /// The command line, quoted so that it can be run again.
    pub command: String,
    /// Version of the benchmark program.
    pub version: String,
    /// The commit that the benchmark was built from, with `-dirty` for uncommitted changes. Empty if unknown.
    pub commit: String,
    /// Name and version reported by the servers, such as "tidewater 0.1.0" or "redis 7.0.15". Empty if unknown.
    #[serde(default)]
    pub servers: String,
    /// Start time, as RFC 3339 in UTC.
    pub started: String,
    pub machine: Machine,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    pub processor: String,
    pub cores: u32,
    pub memory_bytes: u64,
    pub system: String,
}

/// The parameters of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setting {
    /// A short name of the run, for legends and headings: "quorum, partition and kill".
    pub title: String,
    /// The system under test: "tidewater, 3 nodes, native" or "redis, RESP".
    pub target: String,
    /// Describes how durable an acknowledged write is on that system.
    pub durability: String,
    pub workload: String,
    pub write_level: String,
    pub read_level: String,
    pub keys: u64,
    /// "uniform", "zipfian 0.99", "latest".
    pub distribution: String,
    /// "100" or "10 to 1000".
    pub value_bytes: String,
    /// Number of workers, each with one request or pipeline in flight.
    pub connections: u32,
    /// Pipeline depth of each worker. `None` if it was 1 or was not recorded.
    #[serde(default)]
    pub pipeline: Option<u32>,
    /// Number of native clients shared by the workers. `None` for RESP, or if it was not recorded.
    #[serde(default)]
    pub clients: Option<u32>,
    /// Offered operations per second in an open loop. `None` for a closed loop.
    pub offered_rate: Option<f64>,
    /// Peak closed-loop rate found during the warm-up, if the offered rate is a share of it.
    #[serde(default)]
    pub highest_rate: Option<f64>,
    /// Actual length of the warm-up. Like `measured_s`, it is shorter than planned if the run ended early.
    pub warm_up_s: f64,
    pub measured_s: f64,
}

/// Statistics for one second of the measured period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    pub at_s: f64,
    pub done: u64,
    /// The failed requests that were due in this second, however late their errors came.
    pub errors: u64,
    /// Reads that missed an acknowledged write, out of the `judged` reads that the checker could decide.
    pub stale: u64,
    pub judged: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
    /// Replication backlog: mutations and hints that some owner still lacks, as far as the nodes that replied know.
    /// Rarely zero under load.
    pub behind: Option<u64>,
}

/// Statistics for one operation kind at one consistency level.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// "read", "update", "insert", "scan", "read-modify-write", "increment", "add member" ...
    pub name: String,
    pub level: String,
    pub latency: Latency,
    /// Error counts by cause, such as "not enough owners" or "timeout".
    pub errors: Vec<(String, u64)>,
}

/// Statistics for the requests that were due while the cluster was in one health state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthFigures {
    pub health: Health,
    pub latency: Latency,
    pub errors: u64,
}

/// Latency from a request's due time to its reply, excluding errors. In a closed loop a request is due when it is sent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub count: u64,
    pub mean_us: f64,
    pub min_us: u64,
    pub p50_us: u64,
    pub p90_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub p9999_us: u64,
    pub max_us: u64,
    /// Cumulative distribution as (microseconds, fraction of replies at most that slow). Both rise, and the last
    /// fraction is 1.
    pub cdf: Vec<(u64, f64)>,
}

/// The state of the cluster, ordered from best to worst: healthy, recovering, or with a fault active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    #[default]
    Calm,
    /// No fault is active, but the replicas are still catching up after the last one.
    Healing,
    Hurt,
}

impl Health {
    pub const ALL: [Health; 3] = [Health::Calm, Health::Healing, Health::Hurt];

    pub fn name(self) -> &'static str {
        match self {
            Health::Calm => "healthy",
            Health::Healing => "recovering",
            Health::Hurt => "fault active",
        }
    }
}

/// A fault and the interval in which it was active.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSpan {
    pub from_s: f64,
    /// `None` if the fault lasted until the end of the run.
    pub to_s: Option<f64>,
    /// The fault in scenario syntax, such as "partition n1 | n2,n3".
    pub text: String,
}

/// The cost of one `add` or `remove`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LayoutChange {
    /// The change in scenario syntax, such as "add n4,n5".
    pub text: String,
    pub from_s: f64,
    /// The time from the start of the change until the cluster was stable.
    pub took_s: f64,
    /// The partition copies that got a new owner, and the fewest that give a balanced layout.
    pub copies_moved: u32,
    pub copies_min: f64,
    /// The bytes of all anti-entropy pages that the nodes received during the change: rows, log entries and page headers.
    /// Writes that are replicated directly do not count.
    pub bytes_moved: u64,
    /// The size of the rows of `copies_min` average partitions, encoded as in those pages. It is estimated from a sample
    /// of the keys.
    pub bytes_min: u64,
    /// The requests that were due during the change.
    pub latency: Latency,
    pub errors: u64,
}

/// Stale reads, grouped by the age of the key's newest acknowledged write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Staleness {
    pub write_level: String,
    pub read_level: String,
    /// Contiguous age ranges, ordered by `from_us`.
    pub buckets: Vec<StalenessBucket>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StalenessBucket {
    pub from_us: u64,
    /// `None` for the last, unbounded bucket.
    pub to_us: Option<u64>,
    pub reads: u64,
    pub stale: u64,
    /// Reads made while no fault was active and the replicas were in sync.
    pub reads_healthy: u64,
    pub stale_healthy: u64,
    /// Reads made after a fault ended and before the replicas were seen to converge.
    #[serde(default)]
    pub reads_healing: u64,
    #[serde(default)]
    pub stale_healing: u64,
}

impl StalenessBucket {
    /// Returns (reads, stale reads) made while the cluster was in this state.
    pub fn of(&self, health: Health) -> (u64, u64) {
        match health {
            Health::Calm => (self.reads_healthy, self.stale_healthy),
            Health::Healing => (self.reads_healing, self.stale_healing),
            Health::Hurt => (
                self.reads.saturating_sub(self.reads_healthy + self.reads_healing),
                self.stale.saturating_sub(self.stale_healthy + self.stale_healing),
            ),
        }
    }
}

/// The checker's counts for a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Check {
    /// Replies that were compared with the acknowledged writes.
    pub verified: u64,
    /// Number of keys at the end of the run, or 0 if unknown.
    #[serde(default)]
    pub keys: u64,
    /// Keys read back from all owners in the final check, after the replicas converged.
    pub keys_read_at_end: u64,
    /// The final check read from primaries only, because Redis has no level `all`.
    #[serde(default)]
    pub primaries_only: bool,
    /// Final values that prove nothing, because they may come from a write with an unknown outcome or from a write that
    /// shares no owner with the later writes.
    #[serde(default)]
    pub unproven: u64,
    /// Final reads for which the owners' rows differed. This can be harmless, because each owner garbage-collects
    /// tombstones independently.
    #[serde(default)]
    pub disagreed_at_end: u64,
    /// The subset of `disagreed_at_end` that triggered read repair. Repairs of the coordinator's own replica are not
    /// reported.
    #[serde(default)]
    pub repaired_at_end: u64,
    /// Keys that the final check should have read but could not.
    #[serde(default)]
    pub unread: u64,
    /// The replicas did not converge within `--settle` after the load ended.
    #[serde(default)]
    pub not_level: bool,
    /// Acknowledged writes that are missing.
    pub lost: u64,
    /// Counter reads that exceed the number of increments sent.
    pub duplicated: u64,
    /// Values that reappeared after an acknowledged delete.
    pub resurrected: u64,
    /// Values that were never written, or whose write was rejected.
    pub invented: u64,
    /// Reads that missed an acknowledged write. Weak consistency levels allow this.
    pub stale: u64,
    /// Stale reads that violate a guarantee: R + W > N, and no fallback node took part.
    pub stale_against_promise: u64,
    /// The checker could not decide whether stale reads violate a guarantee, because the number of nodes is unknown and
    /// fallback nodes may have counted.
    #[serde(default)]
    pub promise_unknown: bool,
    /// Writes with an unknown outcome, which may or may not have been applied.
    pub unknown: u64,
    /// Counter reads that were too high, but within the `doubted` margin in their receipts.
    #[serde(default)]
    pub doubted: u64,
    /// Full descriptions of the first few violations.
    pub examples: Vec<String>,
}

/// The recovery that followed the end of all active faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Healing {
    pub healed_at_s: f64,
    /// Seconds until the replicas converged or, under load, the backlog fell to its level before the first fault.
    /// `None` if that was not seen before the next fault or the end of the run.
    pub level_after_s: Option<f64>,
    /// Samples of (seconds since the faults ended, replication backlog).
    pub behind: Vec<(f64, u64)>,
}

/// The number of replies that were backed by a given combination of owners and fallback nodes (`stand_ins`).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Receipts {
    pub operation: String,
    pub level: String,
    pub owners: u32,
    pub stand_ins: u32,
    pub count: u64,
}

/// CPU and memory use. Per-operation figures count the successful replies within the measured period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    /// The load generator's CPU time as a fraction of all cores.
    pub own_cpu_share: f64,
    /// The load generator's CPU time as a fraction of the time available to its threads, or 0 if unknown.
    #[serde(default)]
    pub own_thread_share: f64,
    pub own_cpu_us_per_operation: f64,
    /// User and system CPU of all server processes. `None` if the servers run on another machine.
    pub server_cpu_us_per_operation: Option<f64>,
    pub server_memory_bytes: Option<u64>,
}
