//! Starts a local cluster or connects to a remote one, and finds out its type and topology.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidewater::internal::admin::ClusterStatus;
use tidewater::{Client, ClientOptions};
use tokio::time::timeout;

use crate::args::{Address, Protocol, RunArgs};
use crate::check::freshness::Guarantees;
use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::load::pool::Connector;
use crate::options::Options;
use crate::report::format;
use crate::target::resp::RespOptions;
use crate::target::slots::Shared;
use crate::target::transport::{TRY_PLAIN, load_tls};
use crate::target::wire::{Login, Wire};

/// The system under test.
pub struct SystemUnderTest {
    pub door: Connector,
    /// A native client for status polling and fault injection, if the nodes are reachable over QUIC.
    pub client: Option<Client>,
    pub local: Option<Cluster>,
    pub nodes: Vec<String>,
    /// Number of zones, or 0 if unknown.
    pub zones: usize,
    pub replicas: u8,
    /// Description of the system for the report.
    pub text: String,
    /// Names and versions reported by the servers.
    pub servers: String,
    pub durability: String,
    pub levels: (String, String),
    pub is_tidewater: bool,
}

/// Starts a local cluster, or connects to `--target`.
pub async fn subject(args: &RunArgs) -> Outcome<SystemUnderTest> {
    open(&args.clone().into()).await
}

pub(crate) async fn open(all: &Options) -> Outcome<SystemUnderTest> {
    let (args, guarantees) = (&all.args, all.guarantees());
    let local = match &args.target {
        Some(_) => None,
        None => Some(
            Cluster::start_with(
                ClusterOptions {
                    nodes: args.nodes,
                    replicas: args.replicas.min(args.nodes.min(32) as u8),
                    first_port: args.port,
                    apart: false,
                    allow_faults: true,
                    zones: all.zone_count().into(),
                },
                all.node_settings(),
            )
            .await?,
        ),
    };
    let options = match (&local, &args.target) {
        (Some(cluster), _) => Some(cluster.options.clone()),
        (None, Some(target)) => {
            let seeds = if target.protocol == Protocol::Native { target.nodes.clone() } else { args.quic.clone() };
            match &args.tls_dir {
                Some(dir) if !seeds.is_empty() => {
                    let identity =
                        tidewater::internal::cli::connect::identity(dir).map_err(|error| error.to_string())?;
                    Some(ClientOptions::new(seeds, identity))
                }
                _ => None,
            }
        }
        (None, None) => None,
    };
    let client = match (&local, &options) {
        (Some(cluster), _) => Some(cluster.client.clone()),
        (None, Some(options)) => Some(Client::connect(options.clone()).await.map_err(|error| {
            format!("{error}\nquic:// and --quic need the nodes' QUIC ports; a RESP port needs resp:// or rediss://")
        })?),
        (None, None) => None,
    };
    let layout = client.as_ref().map(|client| client.layout().0);
    let nodes: Vec<String> =
        layout.iter().flat_map(|layout| layout.members.iter().map(|member| member.name.clone())).collect();
    let zones: BTreeSet<&str> =
        layout.iter().flat_map(|layout| layout.members.iter().map(|member| member.zone.as_str())).collect();
    let zones = zones.len();
    let replicas =
        layout.as_ref().map_or(args.replicas, |layout| layout.replicas.min(layout.members.len().min(255) as u8));
    let consistency = args.consistency();
    let addresses = match (&local, &args.target) {
        (Some(cluster), _) => cluster.nodes.iter().map(|node| node.resp.clone()).collect(),
        (None, Some(target)) => target.endpoints(),
        (None, None) => Vec::new(),
    };
    let tls_dir = args.tls_dir.as_deref().filter(|_| args.target.as_ref().is_some_and(Address::is_rediss));
    let login = Login { user: all.more.user.clone(), tls: tls_dir.map(load_tls).transpose()? };
    let servers = match &client {
        Some(client) => versions_from_status(client).await,
        None => versions_from_info(&addresses, &login, args.timeout).await,
    };
    // A local cluster runs the program beside this one, which comes from the same build.
    let build = if cfg!(debug_assertions) { "development build" } else { "optimized build" };
    let servers = if local.is_some() { format!("{servers} ({build})") } else { servers };
    let (door, is_tidewater) = match args.protocol() {
        Protocol::Native => {
            let options = options.ok_or("--target quic:// needs --tls-dir")?;
            let options = Box::new(ClientOptions { timeout: args.timeout, ..options });
            let clients = args.client_count().unwrap_or(1);
            (Connector::Native { options, consistency, clients }, true)
        }
        Protocol::Resp => connect_resp(all, &addresses, &login).await?,
    };
    let count =
        if nodes.is_empty() { String::new() } else { format!(", {} nodes{}", nodes.len(), describe_zones(all, zones)) };
    let resp = if login.tls.is_some() { "RESP over TLS" } else { "RESP" };
    let text = match (args.protocol(), is_tidewater) {
        (Protocol::Native, _) => format!("tidewater{count}, native"),
        (Protocol::Resp, true) => format!("tidewater{count}, {resp}"),
        (Protocol::Resp, false) => format!("redis, {resp}"),
    };
    let waits = if args.wait > 0 { format!(", WAIT {}", args.wait) } else { String::new() };
    let (levels, durability) = if is_tidewater {
        let needed = consistency.write.needed(replicas);
        let fsynced = consistency.durable.map(|level| format!(", {level} fsynced")).unwrap_or_default();
        let kept = if consistency.owners_only { "owners" } else { "owners or fallback nodes" };
        let durability = format!("{needed} of {replicas} {kept} have it in the operating system's cache{fsynced}");
        let fallback = guarantees.fallback.map(|level| format!(" or {level}")).unwrap_or_default();
        let session = fallback + if guarantees.session { "+session" } else { "" };
        let read =
            guarantees.max_age.map_or(consistency.read.to_string(), |age| format!("max-age:{}ms", age.as_millis()));
        match guarantees.serial {
            true => {
                (("serial".into(), "serial".into()), format!("a majority of the {replicas} owners have fsynced it"))
            }
            false => ((format!("{}{session}", consistency.write), format!("{read}{session}")), durability),
        }
    } else {
        let durability = format!("the primary has it, synced according to appendfsync{waits}");
        ((format!("primary{waits}"), "primary".to_owned()), durability)
    };
    Ok(SystemUnderTest { door, client, local, nodes, zones, replicas, text, servers, durability, levels, is_tidewater })
}

fn describe_zones(options: &Options, zones: usize) -> String {
    let parts = [
        (zones > 1).then(|| format!(" in {zones} zones")),
        options.more.link_delay.map(|delay| format!(", {} apart", format::time(delay.as_micros() as f64))),
        options.more.link_bandwidth.map(|bits| format!(", {}bit/s per link", format::rough(bits as f64))),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns the distinct versions of the Tidewater nodes.
async fn versions_from_status(client: &Client) -> String {
    let status = ClusterStatus::poll(client, Duration::from_secs(1)).await;
    let statuses = status.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    named(statuses.map(|status| format!("tidewater {}", status.version)))
}

/// Returns the distinct versions of servers that are reachable only over RESP.
async fn versions_from_info(addresses: &[String], login: &Login, wait_max: Duration) -> String {
    let ask = async |address: &String| {
        let asked = async { Wire::open_as(address, login).await?.ask_text(&[b"INFO", b"server"]).await };
        server_of(&timeout(wait_max, asked).await.ok()?.ok()?.ok()?)
    };
    named(join_all(addresses.iter().map(ask)).await.into_iter().flatten())
}

/// Extracts name and version from `INFO server`. Tidewater also reports a `redis_version`, so its own field is tried
/// first.
fn server_of(info: &str) -> Option<String> {
    ["tidewater", "redis"].into_iter().find_map(|name| {
        let version = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("_version:"))?;
        Some(format!("{name} {}", version.trim()))
    })
}

fn named(servers: impl Iterator<Item = String>) -> String {
    servers.collect::<BTreeSet<String>>().into_iter().collect::<Vec<String>>().join(", ")
}

/// Connects over RESP. Returns the connection settings and whether the server is Tidewater.
async fn connect_resp(all: &Options, addresses: &[String], login: &Login) -> Outcome<(Connector, bool)> {
    let (args, guarantees) = (&all.args, all.guarantees());
    let consistency = args.consistency();
    let mut words: Vec<String> = ["TW.CONSISTENCY", "WRITE"].map(String::from).into();
    words.push(consistency.write.to_string());
    if let Some(level) = consistency.durable {
        words.extend(["DURABLE".into(), level.to_string()]);
    }
    words.extend(["ZONES".into(), consistency.zones.to_string()]);
    words.extend(["OWNERS".into(), if consistency.owners_only { "yes" } else { "no" }.into()]);
    words.extend(["TIMEOUT".into(), args.timeout.as_millis().to_string()]);
    let greeting =
        |level: String, asked: Guarantees| [words.clone(), vec!["READ".into(), level], asked.words()].concat();
    let usual = greeting(consistency.read.to_string(), guarantees);
    let mut last = String::new();
    for address in addresses {
        let asked: Vec<&[u8]> = usual.iter().map(String::as_bytes).collect();
        let reply = timeout(args.timeout, async { Wire::open_as(address, login).await?.ask_text(&asked).await }).await;
        let is_tidewater = match reply {
            Ok(Ok(Ok(_))) => true,
            Ok(Ok(Err(reply))) if reply.to_ascii_lowercase().contains("unknown command") => false,
            Ok(Ok(Err(reply))) => return Err(format!("{address}: {reply}").into()),
            Ok(Err(error)) => {
                last = format!("{address}: {error}{}", scheme_advice(error.kind(), login));
                continue;
            }
            Err(_) => {
                last = format!("{address} does not answer{}", scheme_advice(io::ErrorKind::TimedOut, login));
                continue;
            }
        };
        if !is_tidewater && (args.names_consistency() || guarantees != Guarantees::default()) {
            return Err(format!(
                "{address} is not Tidewater and has no consistency levels; remove those options or use --wait"
            )
            .into());
        }
        if is_tidewater && args.wait > 0 {
            return Err(format!("{address} is Tidewater; use --write-level instead of --wait").into());
        }
        let options = RespOptions {
            // Let the server's deadline expire first, so that its error reply arrives.
            timeout: args.timeout + Duration::from_millis(500),
            wait: args.wait,
            greeting: is_tidewater.then(|| usual.clone()),
            greeting_all: is_tidewater.then(|| greeting("all".into(), guarantees.for_final_check())),
        };
        let shared = Shared::open_as(addresses, is_tidewater, login.clone()).await?;
        return Ok((Connector::Resp(Arc::new(shared), Arc::new(options)), is_tidewater));
    }
    Err(format!("no server answered: {last}").into())
}

/// Returns the advice to append to a failed first connection, if a wrong scheme can cause that failure.
fn scheme_advice(failure: io::ErrorKind, login: &Login) -> String {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, TimedOut, UnexpectedEof};
    match (failure, login.tls.is_some()) {
        (ConnectionRefused, _) => "; if this is a QUIC port, use quic://".to_owned(),
        (ConnectionReset | UnexpectedEof, false) => "; if the server expects TLS, use rediss://".to_owned(),
        (TimedOut, true) => format!("; {TRY_PLAIN}"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_version_comes_from_info() {
        let redis = server_of("# Server\r\nredis_version:7.0.15\r\nredis_mode:cluster\r\n");
        let tidewater = server_of("# Server\r\nredis_version:7.2.4\r\ntidewater_version:0.1.0\r\n");
        assert_eq!((redis.as_deref(), tidewater.as_deref()), (Some("redis 7.0.15"), Some("tidewater 0.1.0")));
        assert_eq!(server_of("# Server\r\n"), None);
        assert_eq!(named(["b 2", "a 1", "b 2"].map(String::from).into_iter()), "a 1, b 2");
    }
}
