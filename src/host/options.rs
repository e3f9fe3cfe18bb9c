//! A node's settings as plain values. The configuration loader parses them from the file, the environment and flags;
//! `deploy/node.toml` documents them for operators.
//!
//! [`NodeConfig::new`] is the only source of defaults. [`NodeConfig::faults`] checks that the settings are consistent
//! with each other.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use crate::data::consistency::{Consistency, Level};
use crate::data::id::NodeId;
use crate::host::backup::BackupSettings;
use crate::host::telemetry::TelemetrySettings;
use crate::net::fingerprint::Fingerprint;
use crate::net::options::NetOptions;
use crate::node::membership::{SwimOptions, SwimOptionsError};
use crate::ring::layout::{Layout, Member, REPLICAS_MAX};

/// Space reserved in a frame beyond the largest key and value, for receipts, causal contexts and other message fields.
pub const FRAME_OVERHEAD_BYTES: u64 = 256 << 10;

/// The example password in `deploy/node.toml`. It is public, so it is rejected.
const EXAMPLE_PASSWORD: &str = "change me";

/// The complete configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The cluster's name. Certificates of another cluster are refused.
    pub cluster: String,
    /// This node's name. It must match a member of `layout` and the node's certificate.
    pub name: String,
    /// The node's data directory. It must not be shared with another node.
    pub data: PathBuf,
    /// The memory target of the process. Default 256 MiB.
    ///
    /// About 130 MiB is working memory under load. A quarter of the rest is the object cache, and the remainder is the
    /// store's block cache and write buffers. Large values can exceed the target temporarily. While the store is
    /// stalled, queued peer messages can add half of the target, but at least 128 MiB.
    pub memory_bytes: u64,
    /// Worker threads, excluding the store's background threads. The default, 0, means one per CPU. The code that
    /// builds the runtime applies it through [`NodeConfig::thread_count`].
    pub threads: u16,
    /// The number of lanes: independent tasks that each serve a share of the partitions. The default, 0, means one per
    /// two threads.
    pub lanes: u16,
    /// The interval between background fsyncs. Default 10.
    pub fsync_interval_ms: u64,
    /// The interval between anti-entropy rounds. Default 1,000.
    pub exchange_interval_ms: u64,
    /// Writes timestamped further than this ahead of the node's clock are rejected. Default 500.
    pub clock_ahead_max_ms: u64,
    /// How long operation IDs are remembered for deduplication; older IDs are rejected. Default 600,000.
    pub op_id_window_ms: u64,
    /// The interval between scrubs, in which owners compare all rows. 0 means only on request. Default 86,400,000.
    pub scrub_interval_ms: u64,
    /// The maximum downtime. A member that is unreachable for longer is fenced and must rejoin with an empty store. 0
    /// disables fencing. Default 604,800,000.
    pub horizon_ms: u64,
    /// Rate limit for bulk transfers such as full syncs, in bytes per second. 0 means unlimited. Default 256 MiB.
    pub sync_bytes_per_second: u64,
    /// Allows clients to partition, pause, kill or wipe this node (`host::faults`). A user needs admin rights for that,
    /// but any client certificate that names no user is enough. Default false.
    pub allow_faults: bool,
    pub quic: QuicConfig,
    pub resp: RespConfig,
    pub http: HttpConfig,
    pub tls: TlsConfig,
    /// The cluster's first layout. It must be identical on every node that has one. A node with the `join`
    /// setting that no `[layout]` lists has a layout with no partitions and with itself as the only member.
    pub layout: Layout,
    pub limits: Limits,
    /// The consistency levels of requests that do not specify their own.
    pub consistency: Consistency,
    /// The timeout of requests that do not specify their own. Default 2,000.
    pub timeout_ms: u64,
    pub swim: SwimOptions,
    pub log: LogConfig,
}

/// The environment variable with which `tidewater dev` starts the only node of a cluster whose certificates it has just
/// created. No former member can exist, so the node does not wait for one.
pub(crate) const NEW_CLUSTER_VARIABLE: &str = "TIDEWATER_NEW_CLUSTER";

/// Settings of the host that have no field in [`NodeConfig`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostSettings {
    /// `join`: the QUIC addresses from which a node without a stored record fetches one.
    pub join: Vec<String>,
    /// With `join`: this node as `[member]` describes it. It can differ from the node's entry in `[layout]`.
    pub member: Option<Member>,
    /// With both `join` and `[layout]`: the hash of that layout, even if it does not list this node.
    pub configured_origin: Option<u64>,
    /// `quic.stream_window`: the flow-control window of each stream.
    pub stream_window_bytes: u64,
    /// `quic.fault_bandwidth`: the bytes per second of an emulated link between zones, or 0 for no limit.
    pub fault_bandwidth: u64,
    pub telemetry: TelemetrySettings,
    pub backup: BackupSettings,
    /// `acl.restore_default`: this node ignores the stored changes to the user `default`.
    pub restores_default_user: bool,
    /// The number of warnings about the secrets in the settings.
    pub suspect_secrets: usize,
    /// True if [`NEW_CLUSTER_VARIABLE`] is set.
    pub is_new_cluster: bool,
    /// `consistency.fallback`: the level that a Redis or HTTP request settles for, unless it names a level itself.
    pub fallback: Option<Level>,
    /// `feed.retain`: the time for which the log keeps a write that all owners have. `None` keeps the log by size.
    pub feed_retain_ms: Option<u64>,
}

impl Default for HostSettings {
    fn default() -> Self {
        Self {
            restores_default_user: false,
            suspect_secrets: 0,
            is_new_cluster: false,
            fallback: None,
            feed_retain_ms: None,
            join: Vec::new(),
            configured_origin: None,
            member: None,
            telemetry: TelemetrySettings::default(),
            backup: BackupSettings::default(),
            stream_window_bytes: NetOptions::default().stream_window_bytes.into(),
            fault_bandwidth: 0,
        }
    }
}

/// The QUIC listener for peers and native clients. The advertised address is in this node's layout entry.
#[derive(Clone, Debug)]
pub struct QuicConfig {
    pub listen: SocketAddr,
    /// The largest frame sent or accepted. It must be identical on every node. Default 16 MiB.
    pub frame_bytes_max: u64,
}

/// The listener for Redis clients.
#[derive(Clone, Debug)]
pub struct RespConfig {
    pub listen: SocketAddr,
    /// Serves TLS with the node's own certificate. Default false.
    pub tls: bool,
    /// Passwords accepted by `AUTH`; if empty, no authentication is required. Listing several allows rotation without
    /// downtime.
    pub passwords: Vec<Password>,
    /// Explicitly permits listening on a non-loopback address without a password. Default false.
    pub open: bool,
    /// The most concurrent connections. Further ones receive an error and are closed. Default 10,000.
    pub connections_max: u32,
    /// The most commands in flight per connection. Further ones wait in the socket. Default 128.
    pub pipeline_max: u32,
    /// A failed command that had no effect gets an error code that makes cluster clients retry. Default false.
    pub retry_prefixes: bool,
    /// Allows `FLUSHDB` and `FLUSHALL`. Default false.
    pub allow_flush: bool,
    /// The distance from the RESP port to the port for cluster clients. The default, 0, means no such port.
    pub cluster_port_offset: u16,
    /// Allows a transaction that names more than one key. Default true.
    pub multi_key_transactions: bool,
    /// The longest time for which one script may run, including its commands. Default 5,000.
    pub script_timeout_ms: u64,
    /// The memory limit of one script. Default 64 MiB.
    pub script_memory_bytes: u64,
}

/// The HTTP listener for health checks, metrics, status and, if enabled, the HTTP API.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    pub listen: SocketAddr,
}

/// The node's PEM files and the list of revoked certificates.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Fingerprints of revoked certificates, rejected for both nodes and clients. Default none.
    pub refused: Vec<Fingerprint>,
}

/// Limits on requests and on stored data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Default 32 KiB.
    pub key_bytes_max: u64,
    /// Also applies to set members, hash fields and hash values. Default 8 MiB.
    pub value_bytes_max: u64,
    /// The total size of one command's arguments. Default 64 MiB.
    pub command_bytes_max: u64,
    /// The most concurrent values (siblings) under one key. Default 64.
    pub siblings_max: u32,
    /// Disk space for hints held on behalf of unreachable nodes. Default 1 GiB.
    pub hint_bytes_max: u64,
    /// The most requests in flight or queued on this node. Further ones are refused as `OVERLOADED`, but each lane is
    /// guaranteed its share. Default 8,192.
    pub requests_max: u32,
}

#[derive(Clone, Debug)]
pub struct LogConfig {
    /// A log level, or levels per module as in `info,tidewater::node=debug`. Default `info`.
    pub filter: String,
}

/// A password that is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("Password(…)")
    }
}

/// A problem found by validating the settings against each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The name of the setting or section in the configuration file. Member settings are named
    /// `layout.members.<name>.<setting>`.
    pub field: String,
    /// A description of the problem and of the allowed values.
    pub message: String,
}

impl NodeConfig {
    /// The number of worker threads, with the default resolved.
    pub fn thread_count(&self) -> u16 {
        match self.threads {
            0 => std::thread::available_parallelism().map_or(1, |count| count.get().min(256) as u16),
            threads => threads,
        }
    }

    /// The largest payload of a message between nodes, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.quic.frame_bytes_max.saturating_sub(FRAME_OVERHEAD_BYTES / 2) as usize
    }

    /// Returns the default configuration. The node listens on all interfaces, on the ports in its layout entry, and
    /// uses IPv6 only where that entry has an IPv6 address. If `name` is not a member, the ports are 0 and
    /// [`faults`](Self::faults) reports it.
    pub fn new(cluster: String, name: String, data: PathBuf, tls: TlsConfig, layout: Layout) -> Self {
        let member = layout.members.iter().find(|member| member.name == name);
        let listen = |listener: fn(&Member) -> &String| {
            let (host, port) = member.and_then(|member| listener(member).rsplit_once(':')).unwrap_or_default();
            // The IPv6 wildcard also accepts IPv4, but some machines lack IPv6.
            let all = if host.starts_with('[') {
                IpAddr::from(Ipv6Addr::UNSPECIFIED)
            } else {
                IpAddr::from(Ipv4Addr::UNSPECIFIED)
            };
            SocketAddr::new(all, port.parse().unwrap_or(0))
        };
        Self {
            memory_bytes: 256 << 20,
            threads: 0,
            lanes: 0,
            fsync_interval_ms: 10,
            exchange_interval_ms: 1_000,
            clock_ahead_max_ms: 500,
            op_id_window_ms: 600_000,
            scrub_interval_ms: 86_400_000,
            horizon_ms: 604_800_000,
            sync_bytes_per_second: 256 << 20,
            allow_faults: false,
            quic: QuicConfig { listen: listen(|member| &member.quic), frame_bytes_max: 16 << 20 },
            resp: RespConfig {
                listen: listen(|member| &member.resp),
                tls: false,
                passwords: Vec::new(),
                open: false,
                connections_max: 10_000,
                pipeline_max: 128,
                retry_prefixes: false,
                allow_flush: false,
                cluster_port_offset: 0,
                multi_key_transactions: true,
                script_timeout_ms: 5_000,
                script_memory_bytes: 64 << 20,
            },
            http: HttpConfig { listen: listen(|member| &member.http) },
            limits: Limits::default(),
            consistency: Consistency::default(),
            timeout_ms: 2_000,
            swim: SwimOptions::default(),
            log: LogConfig { filter: "info".into() },
            cluster,
            name,
            data,
            tls,
            layout,
        }
    }

    pub fn id(&self) -> NodeId {
        NodeId::from_name(&self.name)
    }

    /// This node's entry in the layout. `None` only if [`faults`](Self::faults) is not empty.
    pub fn member(&self) -> Option<&Member> {
        self.layout.members.iter().find(|member| member.name == self.name)
    }

    /// Returns the cluster's first layout, or `None` if the node can only join through the `join` setting.
    pub(crate) fn first_layout(&self) -> Option<&Layout> {
        Some(&self.layout).filter(|layout| layout.partitions > 0)
    }

    /// Validates the settings against each other. The node may start if the result is empty.
    pub fn faults(&self) -> Vec<ConfigError> {
        let mut faults = ConfigErrors::default();
        let first_layout = self.first_layout();
        if first_layout.is_some() || self.member().is_none() {
            self.check_layout(&mut faults);
        }
        self.check_listeners(&mut faults);
        self.check_limits(&mut faults);
        self.check_times(&mut faults);
        if let Err(message) = self.consistency.check(first_layout.map_or(REPLICAS_MAX, |layout| layout.replicas)) {
            faults.add("consistency", message);
        }
        let zones = first_layout.map_or(0, |layout| layout.zones().len());
        if zones > 0 && usize::from(self.consistency.zones) > zones {
            let asked = self.consistency.zones;
            faults.add("consistency.zones", format!("{asked} zones cannot be met: the members are in {zones}"));
        }
        faults.0
    }

    fn check_layout(&self, faults: &mut ConfigErrors) {
        let members = &self.layout.members;
        if members.is_empty() {
            let message = "no members are listed: add one [[layout.members]] entry for each node of a new cluster, or \
                           set `join` to the address of a running node";
            faults.add("layout.members", message);
            return;
        }
        if usize::from(self.layout.replicas) > members.len() {
            let (replicas, count) = (self.layout.replicas, members.len());
            faults.add(
                "layout.replicas",
                format!("{replicas} owners of each key need {replicas} members; there are {count}"),
            );
        }
        if self.member().is_none() {
            let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            let message = format!("'{}' is not among the members of the layout: {}", self.name, names.join(", "));
            faults.add("name", message);
        }
        let mut ids = HashMap::new();
        let mut addresses = HashMap::new();
        for member in members {
            let field = |name: &str| format!("layout.members.{}.{name}", member.name);
            if let Some(other) = ids.insert(NodeId::from_name(&member.name), &member.name) {
                let message = if *other == member.name {
                    format!("two members are called '{other}': give each its own name")
                } else {
                    format!("'{other}' and '{}' have the same hash: rename one of them", member.name)
                };
                faults.add(field("name"), message);
                continue;
            }
            // QUIC uses UDP and the other listeners use TCP; only ports of the same protocol can clash.
            for (kind, name, address) in
                [("udp", "quic", &member.quic), ("tcp", "resp", &member.resp), ("tcp", "http", &member.http)]
            {
                if let Some((other, listener)) = addresses.insert((kind, address.clone()), (&member.name, name)) {
                    let message = format!(
                        "{address} is taken already by '{other}' ({listener}): give each listener its own port"
                    );
                    faults.add(field(name), message);
                }
            }
        }
    }

    fn check_listeners(&self, faults: &mut ConfigErrors) {
        let (resp, http) = (self.resp.listen, self.http.listen);
        let overlap = resp.ip() == http.ip() || resp.ip().is_unspecified() || http.ip().is_unspecified();
        if resp.port() == http.port() && overlap && resp.port() != 0 {
            faults.add("http.listen", format!("{http} clashes with resp.listen {resp}: use another port"));
        }
        if self.resp.passwords.is_empty() && !self.resp.open && !is_loopback(resp.ip()) {
            let message = format!(
                "{resp} can be reached from other machines and asks for no password: set resp.passwords, listen on 127.0.0.1, \
                 or set resp.open = true"
            );
            faults.add("resp.listen", message);
        }
        if self.resp.passwords.iter().any(|password| password.0 == EXAMPLE_PASSWORD) {
            faults.add("resp.passwords", format!("'{EXAMPLE_PASSWORD}' is the example's password: choose your own"));
        }
    }

    fn check_limits(&self, faults: &mut ConfigErrors) {
        let limits = &self.limits;
        let largest = limits.key_bytes_max.saturating_add(limits.value_bytes_max).saturating_add(FRAME_OVERHEAD_BYTES);
        if largest > self.quic.frame_bytes_max {
            let message = format!(
                "{} bytes do not hold the largest key and value: use at least {largest} (limits.key_size_max + \
                 limits.value_size_max + {FRAME_OVERHEAD_BYTES}), or lower those",
                self.quic.frame_bytes_max
            );
            faults.add("quic.frame_size_max", message);
        }
        if limits.command_bytes_max < limits.key_bytes_max.saturating_add(limits.value_bytes_max) {
            faults.add("limits.command_size_max", "is less than limits.key_size_max + limits.value_size_max: raise it");
        }
        let lanes = u64::from(super::lane_count(self));
        if limits.hint_bytes_max / lanes < limits.value_bytes_max {
            let message = format!(
                "is less than limits.value_size_max for each of {lanes} lanes: a lane could not store a single hint; raise it"
            );
            faults.add("limits.hints_size_max", message);
        }
    }

    fn check_times(&self, faults: &mut ConfigErrors) {
        if self.op_id_window_ms < self.timeout_ms.saturating_mul(2) {
            let message = format!(
                "{} ms is less than twice consistency.timeout ({} ms): a retry could arrive after its operation ID is forgotten; raise it",
                self.op_id_window_ms, self.timeout_ms
            );
            faults.add("op_id_window", message);
        }
        match self.swim.check() {
            Ok(()) => {}
            Err(SwimOptionsError::PeriodBelowTwoRoundTrips { period_ms, rtt_ms }) => {
                let message =
                    format!("{period_ms} ms is less than twice swim.probe_rtt ({rtt_ms} ms): raise it or lower that");
                faults.add("swim.probe_period", message);
            }
            Err(error @ SwimOptionsError::OutOfRange { .. }) => faults.add("swim", error.to_string()),
        }
    }
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes_max: 32 << 10,
            value_bytes_max: 8 << 20,
            command_bytes_max: 64 << 20,
            siblings_max: 64,
            hint_bytes_max: 1 << 30,
            requests_max: 8_192,
        }
    }
}

#[derive(Default)]
struct ConfigErrors(Vec<ConfigError>);

impl ConfigErrors {
    fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.0.push(ConfigError { field: field.into(), message: message.into() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_listens_on_its_advertised_port_and_address_family() {
        for (host, all) in [("10.0.0.1", "0.0.0.0"), ("n1.example.net", "0.0.0.0"), ("[2001:db8::1]", "[::]")] {
            let at = |port: u16| format!("{host}:{port}");
            let member = Member {
                id: NodeId::from_name("n1"),
                name: "n1".into(),
                zone: "a".into(),
                weight: 1,
                quic: at(9001),
                resp: at(7001),
                http: at(8001),
            };
            let layout = Layout { version: 1, parent: 0, replicas: 1, partitions: 1, members: vec![member] };
            let config = NodeConfig::new("shop".into(), "n1".into(), "store".into(), TlsConfig::default(), layout);
            assert_eq!(config.quic.listen.to_string(), format!("{all}:9001"));
        }
    }
}
