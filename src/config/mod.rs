//! Builds a [`NodeConfig`] from the configuration file, the environment and `--set`. Errors name the line, the setting
//! and the allowed values. `deploy/node.toml` documents every setting, and a test keeps it in step with this module.

mod backup;
mod http;
pub mod kinds;
pub mod reader;
mod secrets;
mod shared;
mod syntax;
mod telemetry;

use std::path::{Path, PathBuf};

use toml::de::DeTable;
use tracing_subscriber::EnvFilter;

use crate::api::http::ApiSettings;
use crate::data::consistency::Consistency;
use crate::data::id::NodeId;
use crate::host::options::{HostSettings, LogConfig, NodeConfig, TlsConfig};
use crate::node::membership::SwimOptions;
use crate::ring::layout::{Layout, Member, REPLICAS_MAX};
use crate::wire::codec::MESSAGE_BYTES_MAX;

use kinds::{
    address, addresses, advertised, fallback_level, fingerprints, level, level_or_none, listen, name, or_auto, path,
    size, switch, text_kind, time_ms, whole,
};
use reader::{ConfigError, Meaning, Place, Problem, Reader, Section, place_in};
pub(crate) use shared::shared_settings;
pub use syntax::{duration, host_port};
pub(crate) use telemetry::LogFormat;

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 4 << 20;
const MEMBERS_MAX: usize = 1_000;
const DAY_MS: u64 = 86_400_000;

/// A validated configuration.
#[derive(Debug)]
pub struct Loaded {
    pub config: NodeConfig,
    /// The effective value and source of every setting, without secrets.
    pub meanings: Vec<Meaning>,
    /// Messages about settings that are allowed but probably unintended.
    pub warnings: Vec<String>,
}

/// The settings that [`NodeConfig`] does not hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExtraSettings {
    /// `shutdown_delay`: the time for which a stopping node fails its readiness probes but still serves requests.
    pub shutdown_delay_ms: u64,
    pub log_format: LogFormat,
    pub host: HostSettings,
    pub http: ApiSettings,
}

/// The reason a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("cannot read the settings in {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: std::io::Error },
    #[error("the path of the settings has several lines: give the path of the file, not its contents")]
    ContentsAsPath,
    #[error("{} has {length} bytes, which is too large for a configuration file", file.display())]
    TooLarge { file: PathBuf, length: u64 },
    #[error("invalid configuration\n{0}")]
    Invalid(#[from] ConfigError),
}

/// Reads and validates a node's configuration file. `environment` holds the process's variables, and `flags` the
/// `name=value` overrides.
pub(crate) fn load(
    file: &Path,
    environment: &[(String, String)],
    flags: &[String],
) -> Result<(Loaded, ExtraSettings), LoadError> {
    let unreadable = |error| match file.to_string_lossy().trim().contains('\n') {
        true => LoadError::ContentsAsPath,
        false => LoadError::Unreadable { file: file.to_owned(), error },
    };
    let length = std::fs::metadata(file).map_err(unreadable)?.len();
    if length > FILE_BYTES_MAX {
        return Err(LoadError::TooLarge { file: file.to_owned(), length });
    }
    let text = std::fs::read_to_string(file).map_err(unreadable)?;
    let base = file.parent().unwrap_or(Path::new(""));
    Ok(parse_all(&file.display().to_string(), &text, base, environment, flags)?)
}

/// Parses and validates configuration text. `origin` names it in errors, and relative paths in it start at `base`.
pub fn parse(
    origin: &str,
    text: &str,
    base: &Path,
    environment: &[(String, String)],
    flags: &[String],
) -> Result<Loaded, ConfigError> {
    parse_all(origin, text, base, environment, flags).map(without_extra)
}

/// Drops the settings that [`NodeConfig`] cannot hold. `[layout]` goes with `join`, because a node that cannot ask those
/// addresses must not found a cluster.
pub(crate) fn without_extra((mut loaded, extra): (Loaded, ExtraSettings)) -> Loaded {
    if let Some(member) = extra.host.member {
        loaded.config.layout = joining_layout(member);
    }
    loaded
}

/// Returns the placeholder layout of a node that can only join.
fn joining_layout(member: Member) -> Layout {
    Layout { version: 1, parent: 0, replicas: 1, partitions: 0, members: vec![member] }
}

fn parse_all(
    origin: &str,
    text: &str,
    base: &Path,
    environment: &[(String, String)],
    flags: &[String],
) -> Result<(Loaded, ExtraSettings), ConfigError> {
    let document = DeTable::parse(text).map_err(|error| {
        let place = error.span().map_or(Place::Nowhere, |span| place_in(text, span.start));
        let message = format!("invalid TOML: {}", error.message());
        ConfigError { origin: origin.to_owned(), problems: vec![Problem { place, field: String::new(), message }] }
    })?;
    let mut reader = Reader::new(origin, text, environment, flags);
    let root = reader.root(Some(document.get_ref()));
    let mut extra = ExtraSettings::default();
    let config = read(&mut reader, &root, base, &mut extra);
    if let Some(config) = &config
        && reader.is_fine()
    {
        for fault in config.faults() {
            reader.fault(&fault.field, fault.message);
        }
        http::check(&mut reader, config, &extra.http);
    }
    let (meanings, mut warnings) = reader.finish(&root)?;
    let config = config.expect("`finish` fails if a required setting is missing");
    warnings.extend(risky_settings(&config));
    warnings.extend(http::warning(&config, &extra.http));
    warnings.extend(telemetry::warning(&extra.host.telemetry, environment));
    Ok((Loaded { config, meanings, warnings }, extra))
}

/// Returns the names of all settings, without list indices: for example `layout.members.zone`.
pub fn settings() -> Vec<String> {
    // `[member]` is read only beside `join`.
    let mut known: Vec<String> = Vec::new();
    for text in ["[[layout.members]]", "join = 'host:1'"] {
        let document = DeTable::parse(text).expect("this is TOML");
        let mut reader = Reader::new("", text, &[], &[]);
        let root = reader.root(Some(document.get_ref()));
        read(&mut reader, &root, Path::new(""), &mut ExtraSettings::default());
        let added: Vec<String> = reader.known().iter().filter(|name| !known.contains(name)).cloned().collect();
        known.extend(added);
    }
    let is_section = |name: &String| known.iter().any(|other| other.starts_with(&format!("{name}.")));
    known.iter().filter(|name| !is_section(name)).cloned().collect()
}

/// Reads every setting. Returns `None` if a required one is missing or invalid; `reader` records the problem.
fn read<'a>(reader: &mut Reader<'a>, root: &Section<'a>, base: &Path, extra: &mut ExtraSettings) -> Option<NodeConfig> {
    let cluster = reader.required(root, "cluster", name());
    let own_name = reader.required(root, "name", name());
    let data = reader.required(root, "data", path(base));
    let tls = read_tls(reader, root, base);
    extra.host.join = reader.or(root, "join", addresses(), Vec::new());
    let (layout, first_layout) = if extra.host.join.is_empty() {
        reader.forbid(root, "member", "needs `join`: without it, describe the node in [[layout.members]]");
        (read_layout(reader, root), None)
    } else {
        let own_name = own_name.as_deref().unwrap_or_default();
        let first = reader.has(root, "layout").then(|| read_layout(reader, root));
        if first.as_ref().is_some_and(|layout| layout.members.is_empty()) && reader.is_fine() {
            reader.fault("layout.members", "no members are listed: list the first members, or remove [layout]".into());
        }
        let entry = first.as_ref().and_then(|layout| layout.member(NodeId::from_name(own_name))).cloned();
        extra.host.configured_origin = first.as_ref().map(Layout::hash);
        // A node that the first layout does not list can only join.
        (read_own_member(reader, root, own_name, entry.as_ref()), first.filter(|_| entry.is_some()))
    };
    let is_complete = cluster.is_some() && own_name.is_some() && data.is_some() && tls.is_some();
    let mut config = NodeConfig::new(
        cluster.unwrap_or_default(),
        own_name.unwrap_or_default(),
        data.unwrap_or_default(),
        tls.unwrap_or_default(),
        layout,
    );
    let memory = kinds::size_or_share(32 << 20, 1 << 42, crate::host::resources::memory_limit_bytes);
    config.memory_bytes = reader.or(root, "memory", memory, config.memory_bytes);
    config.threads = reader.or(root, "threads", whole(0, 256), config.threads);
    config.lanes = reader.or(root, "lanes", whole(0, 256), config.lanes);
    config.fsync_interval_ms = reader.or(root, "fsync_interval", time_ms(1, 10_000), config.fsync_interval_ms);
    config.exchange_interval_ms =
        reader.or(root, "exchange_interval", time_ms(50, 600_000), config.exchange_interval_ms);
    config.clock_ahead_max_ms = reader.or(root, "clock_ahead_max", time_ms(1, 60_000), config.clock_ahead_max_ms);
    config.op_id_window_ms = reader.or(root, "op_id_window", time_ms(1_000, DAY_MS), config.op_id_window_ms);
    config.scrub_interval_ms = reader.or(root, "scrub_interval", time_ms(0, 365 * DAY_MS), config.scrub_interval_ms);
    config.horizon_ms = reader.or(root, "horizon", time_ms(0, 3_650 * DAY_MS), config.horizon_ms);
    config.sync_bytes_per_second = reader.or(root, "sync_rate", size(0, 1 << 40), config.sync_bytes_per_second);
    config.allow_faults = reader.or(root, "allow_faults", switch(), config.allow_faults);
    extra.shutdown_delay_ms = reader.or(root, "shutdown_delay", time_ms(0, 600_000), 0);
    read_listeners(reader, root, base, &mut config, extra);
    if !extra.host.join.is_empty() {
        if first_layout.is_none() {
            advertise_listen_addresses(reader, &mut config);
        }
        extra.host.member = config.member().cloned();
        config.layout = first_layout.unwrap_or(config.layout);
    }
    read_limits(reader, root, &mut config);
    read_consistency(reader, root, &mut config, &mut extra.host);
    config.swim = read_swim(reader, root);
    extra.host.backup = backup::read(reader, root, base);
    let feed = reader.section(root, "feed");
    extra.host.feed_retain_ms =
        reader.or(&feed, "retain", or_auto(time_ms(10_000, 7 * DAY_MS)), extra.host.feed_retain_ms);
    let log = reader.section(root, "log");
    let is_filter = |text: &str| !text.is_empty() && EnvFilter::try_new(text).is_ok();
    let filter = text_kind(is_filter, "a level or levels by module, as \"info\" or \"info,tidewater::node=debug\"");
    config.log = LogConfig { filter: reader.or(&log, "filter", filter, config.log.filter) };
    telemetry::read(reader, root, &log, base, extra);
    extra.host.suspect_secrets = reader.suspect_secret_count();
    is_complete.then_some(config)
}

fn read_tls<'a>(reader: &mut Reader<'a>, root: &Section<'a>, base: &Path) -> Option<TlsConfig> {
    let tls = reader.section(root, "tls");
    let authority = reader.required(&tls, "authority", path(base));
    let certificate = reader.required(&tls, "certificate", path(base));
    let key = reader.required(&tls, "key", path(base));
    let refused = reader.or(&tls, "refused", fingerprints(), Vec::new());
    Some(TlsConfig { authority: authority?, certificate: certificate?, key: key?, refused })
}

fn read_layout<'a>(reader: &mut Reader<'a>, root: &Section<'a>) -> Layout {
    let section = reader.section(root, "layout");
    let replicas = reader.or(&section, "replicas", whole(1, 7), 3);
    let partitions = reader.or(&section, "partitions", whole(1, 16_384), 1_024);
    if !u16::is_power_of_two(partitions) {
        let message = format!("{partitions} is not allowed: use a power of two from 1 to 16384");
        reader.fault("layout.partitions", message);
    }
    let sections = reader.sections(&section, "members");
    if sections.len() > MEMBERS_MAX {
        let message = format!("{} members are too many: use at most {MEMBERS_MAX}", sections.len());
        reader.fault("layout.members", message);
    }
    let mut members: Vec<Member> = sections.iter().filter_map(|section| read_member(reader, section)).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Layout { version: 1, parent: 0, replicas, partitions, members }
}

fn read_member<'a>(reader: &mut Reader<'a>, section: &Section<'a>) -> Option<Member> {
    let own_name = reader.required(section, "name", name());
    let zone = reader.or(section, "zone", name(), "default".into());
    let weight = reader.or(section, "weight", whole(1, 1_000), 1);
    let quic = reader.required(section, "quic", address());
    let resp = reader.required(section, "resp", address());
    let http = reader.required(section, "http", address());
    let own_name = own_name?;
    reader.alias(section, &format!("layout.members.{own_name}"));
    let id = NodeId::from_name(&own_name);
    Some(Member { id, name: own_name, zone, weight, quic: quic?, resp: resp?, http: http? })
}

/// Reads the `[member]` section of a node that has the `join` setting. Returns a placeholder for [`NodeConfig::layout`]
/// whose only member is this node; the real layout comes from the cluster. `entry`, the node's entry in `[layout]`,
/// supplies the defaults.
fn read_own_member<'a>(reader: &mut Reader<'a>, root: &Section<'a>, own_name: &str, entry: Option<&Member>) -> Layout {
    let section = reader.section(root, "member");
    let zone = reader.or(&section, "zone", name(), entry.map_or("default", |entry| &entry.zone).into());
    let weight = reader.or(&section, "weight", whole(1, 1_000), entry.map_or(1, |entry| entry.weight));
    let [quic, resp, http] = entry.map_or([""; 3], |entry| [&entry.quic, &entry.resp, &entry.http]);
    let [quic, resp, http] = [("quic", quic), ("resp", resp), ("http", http)]
        .map(|(name, default)| reader.or(&section, name, advertised(), default.to_owned()));
    joining_layout(Member {
        id: NodeId::from_name(own_name),
        name: own_name.to_owned(),
        zone,
        weight,
        quic,
        resp,
        http,
    })
}

/// Fills in the addresses that `[member]` leaves out. Each listener needs a listen address or an advertised one.
fn advertise_listen_addresses(reader: &mut Reader, config: &mut NodeConfig) {
    let Member { quic, resp, http, .. } = &mut config.layout.members[0];
    for (name, advertised, listen) in
        [("quic", quic, config.quic.listen), ("resp", resp, config.resp.listen), ("http", http, config.http.listen)]
    {
        let (field, member_field) = (format!("{name}.listen"), format!("member.{name}"));
        if !reader.is_given(&field) && !reader.is_given(&member_field) {
            reader.fault(&field, format!("is missing: a node with `join` needs {field} or {member_field}"));
        } else if advertised.is_empty() {
            *advertised = listen.to_string();
        }
    }
}

fn read_listeners<'a>(
    reader: &mut Reader<'a>,
    root: &Section<'a>,
    base: &Path,
    config: &mut NodeConfig,
    extra: &mut ExtraSettings,
) {
    let quic = reader.section(root, "quic");
    config.quic.listen = reader.or(&quic, "listen", listen(), config.quic.listen);
    config.quic.frame_bytes_max =
        reader.or(&quic, "frame_size_max", size(64 << 10, MESSAGE_BYTES_MAX as u64), config.quic.frame_bytes_max);
    extra.host.stream_window_bytes =
        reader.or(&quic, "stream_window", size(64 << 10, 256 << 20), extra.host.stream_window_bytes);
    extra.host.fault_bandwidth = reader.or(&quic, "fault_bandwidth", size(0, 1 << 40), 0);

    let resp = reader.section(root, "resp");
    let defaults = config.resp.clone();
    config.resp.listen = reader.or(&resp, "listen", listen(), defaults.listen);
    config.resp.tls = reader.or(&resp, "tls", switch(), defaults.tls);
    config.resp.passwords = secrets::read_passwords(reader, &resp, base);
    config.resp.open = reader.or(&resp, "open", switch(), defaults.open);
    config.resp.connections_max = reader.or(&resp, "connections_max", whole(1, 1_000_000), defaults.connections_max);
    config.resp.pipeline_max = reader.or(&resp, "pipeline_max", whole(1, 1_000_000), defaults.pipeline_max);
    config.resp.retry_prefixes = reader.or(&resp, "retry_prefixes", switch(), defaults.retry_prefixes);
    config.resp.allow_flush = reader.or(&resp, "allow_flush", switch(), defaults.allow_flush);
    config.resp.multi_key_transactions =
        reader.or(&resp, "multi_key_transactions", switch(), defaults.multi_key_transactions);
    config.resp.script_timeout_ms = reader.or(&resp, "script_timeout", time_ms(10, 60_000), defaults.script_timeout_ms);
    config.resp.script_memory_bytes =
        reader.or(&resp, "script_memory", size(1 << 20, 1 << 30), defaults.script_memory_bytes);
    let offset_max = u64::from(u16::MAX - config.resp.listen.port());
    config.resp.cluster_port_offset =
        reader.or(&resp, "cluster_port_offset", whole(0, offset_max), defaults.cluster_port_offset);

    let acl = reader.section(root, "acl");
    extra.host.restores_default_user = reader.or(&acl, "restore_default", switch(), false);

    let http = reader.section(root, "http");
    config.http.listen = reader.or(&http, "listen", listen(), config.http.listen);
    extra.http = http::read(reader, &http);
}

fn read_limits<'a>(reader: &mut Reader<'a>, root: &Section<'a>, config: &mut NodeConfig) {
    let section = reader.section(root, "limits");
    let limits = &mut config.limits;
    limits.key_bytes_max = reader.or(&section, "key_size_max", size(1, u64::from(u16::MAX)), limits.key_bytes_max);
    limits.value_bytes_max = reader.or(&section, "value_size_max", size(1, 128 << 20), limits.value_bytes_max);
    limits.command_bytes_max =
        reader.or(&section, "command_size_max", size(1 << 10, 4 << 30), limits.command_bytes_max);
    limits.siblings_max = reader.or(&section, "siblings_max", whole(1, 10_000), limits.siblings_max);
    limits.hint_bytes_max = reader.or(&section, "hints_size_max", size(1 << 20, 1 << 44), limits.hint_bytes_max);
    limits.requests_max = reader.or(&section, "requests_max", whole(1, 1_000_000), limits.requests_max);
}

fn read_consistency<'a>(reader: &mut Reader<'a>, root: &Section<'a>, config: &mut NodeConfig, host: &mut HostSettings) {
    let section = reader.section(root, "consistency");
    let default = config.consistency;
    config.consistency = Consistency {
        read: reader.or(&section, "read", level(), default.read),
        write: reader.or(&section, "write", level(), default.write),
        durable: reader.or(&section, "durable", level_or_none(), default.durable),
        zones: reader.or(&section, "zones", whole(1, 7), default.zones),
        owners_only: reader.or(&section, "owners_only", switch(), default.owners_only),
    };
    let replicas = config.first_layout().map_or(REPLICAS_MAX, |layout| layout.replicas);
    host.fallback = reader.or(&section, "fallback", fallback_level(replicas), None);
    config.timeout_ms = reader.or(&section, "timeout", time_ms(1, 600_000), config.timeout_ms);
}

fn read_swim<'a>(reader: &mut Reader<'a>, root: &Section<'a>) -> SwimOptions {
    let section = reader.section(root, "swim");
    let default = SwimOptions::default();
    SwimOptions {
        probe_period_ms: reader.or(&section, "probe_period", time_ms(20, 60_000), default.probe_period_ms),
        probe_rtt_ms: reader.or(&section, "probe_rtt", time_ms(5, 30_000), default.probe_rtt_ms),
        suspect_ms: reader.or(&section, "suspect", time_ms(20, 600_000), default.suspect_ms),
        indirect_probes: reader.or(&section, "indirect_probes", whole(1, 32), default.indirect_probes),
        gossip_period_ms: reader.or(&section, "gossip_period", time_ms(10, 60_000), default.gossip_period_ms),
        gossip_fanout: reader.or(&section, "gossip_fanout", whole(1, 32), default.gossip_fanout),
        transmissions: reader.or(&section, "transmissions", whole(1, 100), default.transmissions),
        announce_period_ms: reader.or(&section, "announce_period", time_ms(50, 600_000), default.announce_period_ms),
        packet_bytes: default.packet_bytes,
    }
}

/// Returns warnings about settings that are allowed but risky.
fn risky_settings(config: &NodeConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.allow_faults {
        warnings.push(
            "allow_faults = true: ANY CLIENT CAN PARTITION, PAUSE, KILL AND WIPE THIS NODE (`tidewater faults`); not for production".into(),
        );
    }
    if !config.resp.passwords.is_empty() && !config.resp.tls && !config.resp.listen.ip().is_loopback() {
        warnings.push("resp.passwords are sent unencrypted: set resp.tls = true, or keep the network private".into());
    }
    if config.layout.replicas < 3 && config.layout.members.len() >= 3 {
        let replicas = config.layout.replicas;
        warnings.push(format!(
            "layout.replicas = {replicas}: a quorum needs every owner, so it tolerates no failure; 3 is usual"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests;
