//! `INFO`: the node's status in Redis's format.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use super::client::is_subscriber;
use super::prelude::*;
use super::server::REDIS_VERSION;
use crate::api::resp::keys::keyspace::KeyCount;
use crate::api::resp::pubsub::Topic;
use crate::data::collect::CollectTree;
use crate::host::clock;
use crate::wire::status::NodeStatus;

pub(super) const TASKS: &[task::Entry] = &[(&["info"], info_task)];

pub const COMMANDS: &[Command] =
    &[barrier(plain("info", -1, LOADING | STALE, "server", "Report the node's status", info))];

/// Changes at every start of the process, which is how monitoring tools detect a restart.
static RUN_ID: LazyLock<String> =
    LazyLock::new(|| (0..5).map(|_| format!("{:08x}", clock::random_u64() as u32)).collect());

const SECTIONS: [&str; 8] =
    ["server", "clients", "memory", "persistence", "stats", "replication", "cluster", "keyspace"];

/// The RESP server's own figures, captured before the node's status is requested.
struct ServerFigures {
    port: u16,
    clients: usize,
    clients_max: usize,
    buffer_bytes: usize,
    buffer_bytes_max: usize,
    connections: u64,
    rejected: u64,
    commands: u64,
    wall_ms: u64,
    nodes_up: usize,
    nodes: usize,
    subscribers: usize,
    /// The number of channels, patterns and shard channels that have a subscriber.
    subscribed: [usize; 3],
    slow_subscribers: u64,
    unsent_messages: u64,
}

fn info_task(call: &Call<'_>, plan: Plan) -> Result<Task, ErrorReply> {
    let names = |section: &str| call.arguments[1..].iter().any(|argument| is(argument, section));
    let is_fresh = names("keyspace");
    let counts_keys = is_fresh || call.arguments.len() == 1 || ["default", "all", "everything"].into_iter().any(names);
    Ok(if counts_keys { Task::Info { plan, is_fresh } } else { Task::Plan(plan) })
}

fn info(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let asked: BTreeSet<String> =
        call.arguments[1..].iter().map(|section| String::from_utf8_lossy(section).to_ascii_lowercase()).collect_tree();
    let everything = asked.is_empty() || ["default", "all", "everything"].iter().any(|word| asked.contains(*word));
    let server = call.server;
    let (layout, up) = call.facts.layout();
    let clients = server.clients();
    let own = ServerFigures {
        port: server.port + server.port_offset(&call.session.client),
        clients: clients.len(),
        clients_max: server.options.max_connections,
        buffer_bytes: server.memory.used(),
        buffer_bytes_max: server.memory.limit(),
        connections: server.connections_total.load(Ordering::Relaxed),
        rejected: server.rejected_total.load(Ordering::Relaxed),
        commands: server.commands_total.load(Ordering::Relaxed),
        wall_ms: call.facts.wall_ms(),
        nodes_up: up.iter().filter(|up| **up).count(),
        nodes: layout.members.len(),
        subscribers: clients.iter().filter(|client| is_subscriber(client)).count(),
        subscribed: [Topic::Channel, Topic::Pattern, Topic::Shard].map(|topic| server.broker.name_count(topic)),
        slow_subscribers: server.broker.disconnected.load(Ordering::Relaxed),
        unsent_messages: server.node().map_or(0, |node| node.unsent_publications()),
    };
    // The connection refreshes the counts before it runs this plan.
    let counter = server.key_counter(call.session.client.scope());
    Ok(Plan::status(move |status| {
        let keys = counter.latest();
        let wanted = SECTIONS.iter().filter(|section| everything || asked.contains(**section));
        let texts: Vec<String> = wanted.map(|section| render_section(section, &own, &status, &keys)).collect();
        Frame::Verbatim(texts.join("\r\n"))
    }))
}

fn render_section(section: &str, own: &ServerFigures, status: &NodeStatus, keys: &[KeyCount]) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a string cannot fail.
        let _ = write!(out, "{name}:{value}\r\n");
    };
    let title = match section {
        "server" => {
            line("redis_version", &REDIS_VERSION);
            line("redis_mode", &"cluster");
            line("tidewater_version", &status.version);
            line("tidewater_node", &status.name);
            line("tidewater_incarnation", &status.incarnation);
            line("os", &std::env::consts::OS);
            line("arch_bits", &usize::BITS);
            line("process_id", &std::process::id());
            line("run_id", &*RUN_ID);
            line("tcp_port", &own.port);
            line("server_time_usec", &own.wall_ms.saturating_mul(1_000));
            line("uptime_in_seconds", &(status.uptime_ms / 1_000));
            line("uptime_in_days", &(status.uptime_ms / 86_400_000));
            "# Server"
        }
        "clients" => {
            line("connected_clients", &own.clients);
            line("maxclients", &own.clients_max);
            line("blocked_clients", status.counters.get("blocked_clients").unwrap_or(&0));
            line("pubsub_clients", &own.subscribers);
            line("tidewater_client_buffer_bytes", &own.buffer_bytes);
            line("tidewater_client_buffer_limit", &own.buffer_bytes_max);
            "# Clients"
        }
        "memory" => {
            for (name, field) in [("used_memory", "VmRSS:"), ("used_memory_peak", "VmHWM:")] {
                let bytes = process_bytes(field);
                line(name, &bytes);
                line(&format!("{name}_human"), &format!("{:.2}M", bytes as f64 / f64::from(1 << 20)));
            }
            line("maxmemory", &0);
            line("maxmemory_policy", &"noeviction");
            "# Memory"
        }
        "persistence" => {
            line("loading", &0);
            line("store_bytes", &status.store_bytes);
            line("store_state", &if status.fenced.is_some() { "fenced" } else { "ok" });
            "# Persistence"
        }
        "stats" => {
            line("total_connections_received", &own.connections);
            line("total_commands_processed", &own.commands);
            line("rejected_connections", &own.rejected);
            line("pubsub_channels", &own.subscribed[Topic::Channel as usize]);
            line("pubsub_patterns", &own.subscribed[Topic::Pattern as usize]);
            line("pubsubshard_channels", &own.subscribed[Topic::Shard as usize]);
            line("client_output_buffer_limit_disconnections", &own.slow_subscribers);
            line("tidewater_pubsub_unsent_messages", &own.unsent_messages);
            line("tidewater_requests_under_way", &status.requests.under_way);
            for (word, count) in &status.requests.answers {
                line(&format!("tidewater_answers_{}", word.to_ascii_lowercase()), count);
            }
            for (name, value) in &status.counters {
                line(&format!("tidewater_{name}"), value);
            }
            "# Stats"
        }
        "replication" => {
            line("role", &"master");
            line("connected_slaves", &0);
            line("hints", &status.hints);
            line("hint_bytes", &status.hint_bytes);
            line("log_entries", &status.log_entries);
            line("behind", &status.behind);
            line("unheard", &status.unheard);
            for peer in &status.peers {
                let lag = status.peer_lag.get(&peer.name).copied().unwrap_or(0);
                let state = if peer.up { "up" } else { "down" };
                let hints = status.hints_for.get(&peer.name).copied().unwrap_or(0);
                line(
                    &format!("peer_{}", peer.name),
                    &format!("state={state},zone={},lag={lag},hints={hints}", peer.zone),
                );
            }
            "# Replication"
        }
        "cluster" => {
            line("cluster_enabled", &1);
            line("layout", &status.layout);
            line("partitions", &status.partitions);
            line("partitions_owned", &status.partitions_owned);
            line("nodes", &own.nodes);
            line("nodes_up", &own.nodes_up);
            "# Cluster"
        }
        _ => {
            for KeyCount { namespace, keys, expiring, average_ttl_ms } in keys {
                line(&format!("db{namespace}"), &format!("keys={keys},expires={expiring},avg_ttl={average_ttl_ms}"));
            }
            "# Keyspace"
        }
    };
    format!("{title}\r\n{out}")
}

/// Returns a memory figure of this process, or 0 if the kernel does not report it.
fn process_bytes(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1_024)
}
