//! WHAT WAS MEASURED: the one shape that a run leaves behind. The load fills it, the report draws it, JSON and CSV carry it.
//!
//! Times are seconds since the measured part began (warm-up is before 0) unless the name has another unit.

use serde::{Deserialize, Serialize};

/// The version of this shape. A report refuses another one rather than drawing nonsense.
pub const FORMAT: u32 = 1;

/// Everything about one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    pub format: u32,
    pub made: Made,
    pub setting: Setting,
    /// Why the run ended before its time; empty: it did not.
    #[serde(default)]
    pub cut_short: String,
    /// One per second of the measured part, in order.
    pub slices: Vec<Slice>,
    /// One per kind of operation and level, in a fixed order.
    pub operations: Vec<Operation>,
    /// All kinds together, by how the cluster was when a request was due; only states in which any was. Earlier runs have none.
    #[serde(default)]
    pub by_health: Vec<HealthFigures>,
    pub faults: Vec<FaultSpan>,
    pub staleness: Vec<Staleness>,
    pub check: Check,
    pub healings: Vec<Healing>,
    pub receipts: Vec<Receipts>,
    pub cost: Cost,
}

/// By whom, with what, where.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Made {
    /// As typed, so that it can be typed again.
    pub command: String,
    /// Of the program that made the load.
    pub version: String,
    /// The one that it was built from, with `-dirty` where files had been changed since; empty if it is not known.
    pub commit: String,
    /// What the servers said they were: "tidewater 0.1.0", "redis 7.0.15"; empty if it is not known, as of earlier runs.
    #[serde(default)]
    pub servers: String,
    /// RFC 3339, UTC.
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

/// What was asked for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setting {
    /// A short name of the run, for legends and headings: "quorum, partition and kill".
    pub title: String,
    /// What was driven: "tidewater, 3 nodes, native" or "redis cluster, RESP".
    pub target: String,
    /// What an acknowledgement means on that target: "2 of 3 in the page cache, fsynced within 5 ms".
    pub durability: String,
    pub workload: String,
    pub write_level: String,
    pub read_level: String,
    pub keys: u64,
    /// "uniform", "zipfian 0.99", "latest".
    pub distribution: String,
    /// "100" or "10 to 1000".
    pub value_bytes: String,
    /// Callers, each with one request or pipeline under way.
    pub connections: u32,
    /// Requests that each sends at once; `None`: one, or it is not known, as of earlier runs.
    #[serde(default)]
    pub pipeline: Option<u32>,
    /// Native clients whose connections they share; `None`: each has its own, or it is not known, as of earlier runs.
    #[serde(default)]
    pub clients: Option<u32>,
    /// Operations per second that were offered; `None`: each caller sends when it has been answered.
    pub offered_rate: Option<f64>,
    /// Answers per second while each caller did so in the warm-up, if the rate that was offered is a share of it.
    #[serde(default)]
    pub highest_rate: Option<f64>,
    /// Both as long as they lasted, also in a run that was cut short.
    pub warm_up_s: f64,
    pub measured_s: f64,
}

/// One second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    pub at_s: f64,
    pub done: u64,
    pub errors: u64,
    /// Reads that were older than an acknowledged write; only those that could be judged.
    pub stale: u64,
    pub judged: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
    /// Mutations and hints that were still to be brought to some owner, if all could be asked. Under load some always are.
    pub behind: Option<u64>,
}

/// All of one kind of operation at one level.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// "read", "update", "insert", "scan", "read-modify-write", "increment", "add member" ...
    pub name: String,
    pub level: String,
    pub latency: Latency,
    /// By what was said: "not enough owners", "timeout" ... with how often.
    pub errors: Vec<(String, u64)>,
}

/// What was due while the cluster was so.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthFigures {
    pub health: Health,
    pub latency: Latency,
    pub errors: u64,
}

/// From when a request was due to the answer, errors left out. In a closed loop it is due when it is sent.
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
    /// (microseconds, share of answers that took no longer), both rising, the last share is 1.
    pub cdf: Vec<(u64, f64)>,
}

/// How the cluster was. The worse of two is the greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    #[default]
    Calm,
    /// No fault was on any more, and what the last one had left was still being brought to the owners.
    Healing,
    Hurt,
}

impl Health {
    pub const ALL: [Health; 3] = [Health::Calm, Health::Healing, Health::Hurt];

    pub fn name(self) -> &'static str {
        match self {
            Health::Calm => "no fault on",
            Health::Healing => "coming level again",
            Health::Hurt => "a fault on",
        }
    }
}

/// A fault and when it was on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSpan {
    pub from_s: f64,
    /// `None`: until the end.
    pub to_s: Option<f64>,
    /// As in a scenario: "partition n1 | n2,n3".
    pub text: String,
}

/// How likely a read was stale, by the time since the newest acknowledged write of the key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Staleness {
    pub write_level: String,
    pub read_level: String,
    /// In order of `from_us`, without gaps.
    pub buckets: Vec<StalenessBucket>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StalenessBucket {
    pub from_us: u64,
    /// `None`: no end.
    pub to_us: Option<u64>,
    pub reads: u64,
    pub stale: u64,
    /// While no fault was on and all was level.
    pub reads_healthy: u64,
    pub stale_healthy: u64,
    /// After a fault, until it was seen that all was level again.
    #[serde(default)]
    pub reads_healing: u64,
    #[serde(default)]
    pub stale_healing: u64,
}

impl StalenessBucket {
    /// Reads while it was so, and the stale ones among them.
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

/// What the checker says.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Check {
    /// Answers that were compared with what had been acknowledged.
    pub verified: u64,
    /// Keys that there were at the end; 0: it is not known.
    #[serde(default)]
    pub keys: u64,
    /// Keys read once more at the end, at the level all owners, after the cluster was level.
    pub keys_read_at_end: u64,
    /// These were read from their primaries instead: Redis has no level all.
    #[serde(default)]
    pub primaries_only: bool,
    /// Of their values, those that prove nothing: a write of unknown outcome may have left them, or one whose order among others is known
    /// to no owner.
    #[serde(default)]
    pub unproven: u64,
    /// Answers then for which the owners did not hold the same. It may be harmless: what has been removed each owner forgets in its own time.
    #[serde(default)]
    pub disagreed_at_end: u64,
    /// Those of them for which an owner lacked something and was sent it. What the owner that was asked lacks itself is not told.
    #[serde(default)]
    pub repaired_at_end: u64,
    /// Keys that should have been, and could not be read.
    #[serde(default)]
    pub unread: u64,
    /// The cluster did not come level in the time that it was given after the load.
    #[serde(default)]
    pub not_level: bool,
    /// Acknowledged and not there.
    pub lost: u64,
    /// Counted more often than asked for.
    pub duplicated: u64,
    /// Removed, acknowledged, and back.
    pub resurrected: u64,
    /// Values that nobody wrote.
    pub invented: u64,
    /// Reads that missed an acknowledged write; no fault at levels that do not promise otherwise.
    pub stale: u64,
    /// Of these, at levels that intersect (read + write owners > N) and with no stand-in involved.
    pub stale_against_promise: u64,
    /// Whether stale reads were against the promise could not be judged: stand-ins may have counted, as it is not known how many nodes
    /// there are.
    #[serde(default)]
    pub promise_unknown: bool,
    /// Writes whose outcome is unknown: they may or may not be there.
    pub unknown: u64,
    /// Reads of counters that were too high by no more than their receipts said they might be.
    #[serde(default)]
    pub doubted: u64,
    /// The first few of what is wrong, told in full.
    pub examples: Vec<String>,
}

/// What came after the faults ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Healing {
    pub healed_at_s: f64,
    /// Until all owners held the same, or, under load, no more was under way than before the first fault; `None` if that was not seen
    /// before the end, or before the next fault.
    pub level_after_s: Option<f64>,
    /// (seconds since healed, mutations and hints still to be brought to some owner).
    pub behind: Vec<(f64, u64)>,
}

/// What answers had behind them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Receipts {
    pub operation: String,
    pub level: String,
    pub owners: u32,
    pub stand_ins: u32,
    pub count: u64,
}

/// CPU and memory. An operation is here one that was answered within the measured part.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    /// Of the process that made the load, as a share of all cores.
    pub own_cpu_share: f64,
    /// The same as a share of what its threads could have used; 0: it is not known.
    #[serde(default)]
    pub own_thread_share: f64,
    pub own_cpu_us_per_operation: f64,
    /// Over all server processes, user and system; `None` if they are not on this machine.
    pub server_cpu_us_per_operation: Option<f64>,
    pub server_memory_bytes: Option<u64>,
}
