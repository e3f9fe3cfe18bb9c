//! The interface of command handlers. A [`Command`] has a handler, the handler receives a [`Call`], the call refers to
//! the [`Server`], and the server holds the table of commands.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::client_state::{Client, Session};
use super::cluster::failover::{CutOffCache, sends_clients_away};
use super::cluster::node_info::NodeInfo;
use super::cluster::referral::Referrals;
use super::cluster::services::Services;
use super::flags::{ADMIN, BLOCKING, FAST, FLAG_NAMES, Flags, MOVABLE, READ, WRITE};
use super::keys::keyspace::KeyCounter;
use super::limits::memory::{self, ClientMemory};
use super::options::RespOptions;
use super::plan::{Plan, Scope};
use super::protocol::error::Refusal;
use super::protocol::parser;
use super::pubsub::Broker;
use super::recovery::POPS_MAX;
use super::scripts::Scripts;
use crate::api::resp::stream::shared_reads::SharedReads;
use crate::data::consistency::Consistency;
use crate::data::decimal::Decimal;
use crate::host::access::Access;
use crate::host::handle::{Handle, WeakHandle};
use crate::host::locks::lock_anyway as lock;

/// A function that builds the plan for one command.
pub type Handler = fn(&mut Call<'_>) -> Result<Plan, Refusal>;

/// All commands, sorted by name.
pub(super) type Table = &'static [&'static Command];

/// The arguments and context passed to a command handler.
pub struct Call<'a> {
    /// The command's name in lower case.
    pub name: &'static str,
    /// All arguments, starting with the command name.
    pub arguments: &'a [Bytes],
    /// True if the client supplied an operation ID (`TW.ID`), so the command may be a retry.
    pub is_named: bool,
    pub session: &'a mut Session,
    pub server: &'a Server,
    pub facts: &'a dyn NodeInfo,
}

/// An entry of the command table: a command's metadata and handler.
pub struct Command {
    /// The command name in lower case.
    pub name: &'static str,
    /// Number of arguments including the name. A negative number `-n` means at least `n`.
    pub arity: i64,
    pub flags: Flags,
    /// Positions of the first and last key and the step between keys, or zeros if there are no keys. A negative last
    /// position counts from the end.
    pub keys: (i64, i64, i64),
    /// The command's group in Redis's terms, such as `string`, `set` or `generic`; `tidewater` for `TW.*`.
    pub group: &'static str,
    pub summary: &'static str,
    pub handler: Handler,
    /// True if the command runs alone: after all earlier commands of its connection and before all later ones.
    pub barrier: bool,
}

impl Command {
    pub fn has(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }

    /// Returns true if the command can have `count` arguments, including its name.
    pub(super) fn accepts(&self, count: usize) -> bool {
        if self.arity > 0 { count as i64 == self.arity } else { count as i64 >= -self.arity }
    }

    /// Returns true if the argument at index `at` is a key.
    pub fn is_key(&self, at: usize) -> bool {
        let (first, last, step) = self.keys;
        let at = at as i64;
        first > 0 && at >= first && (last < 0 || at <= last) && (at - first) % step.max(1) == 0
    }

    /// Returns the index of the argument that gives the number of the keys after it, if the command has one.
    pub(super) fn key_count_at(&self) -> Option<usize> {
        let follows_an_argument = self.keys.0 > 0 || self.has(BLOCKING) || self.group == "scripting";
        let has_count = self.has(MOVABLE) && self.group != "tidewater" && !self.lists_streams();
        has_count.then_some(1 + usize::from(follows_an_argument))
    }

    /// Returns true if the keys are the first half of the arguments after `STREAMS`.
    pub(super) fn lists_streams(&self) -> bool {
        self.has(MOVABLE) && self.group == "stream"
    }

    /// Returns the keys among `arguments`, which start with the command's name.
    pub(super) fn keys_in<'a>(&self, arguments: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        let counted = self.key_count_at().and_then(|at| {
            let count = usize::try_from(Decimal::parse_integer(arguments.get(at)?)?.to_integer()?).ok()?;
            arguments[at + 1..].get(..count)
        });
        let movable = if self.lists_streams() { stream_keys(arguments) } else { counted };
        let end = arguments.len().saturating_add_signed((self.keys.1 as isize + 1).min(0));
        let fixed = arguments[..end].iter().enumerate().filter(|(at, _)| self.is_key(*at));
        fixed.map(|(_, key)| key).chain(movable.unwrap_or_default())
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }

    /// Returns the command's Redis ACL categories.
    pub fn categories(&self) -> Vec<&'static str> {
        let family = match self.group {
            "string" => Some("@string"),
            "set" => Some("@set"),
            "list" => Some("@list"),
            "stream" => Some("@stream"),
            "bitmap" => Some("@bitmap"),
            "hash" => Some("@hash"),
            "sorted-set" => Some("@sortedset"),
            "hyperloglog" => Some("@hyperloglog"),
            "generic" => Some("@keyspace"),
            "connection" => Some("@connection"),
            "pubsub" => Some("@pubsub"),
            "scripting" => Some("@scripting"),
            "transactions" => Some("@transaction"),
            _ => None,
        };
        let speed = if self.has(FAST) { "@fast" } else { "@slow" };
        let access = [(WRITE, "@write"), (READ, "@read"), (ADMIN, "@admin")];
        let access = access.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name);
        family.into_iter().chain(access).chain([speed]).chain(self.has(BLOCKING).then_some("@blocking")).collect()
    }
}

/// Returns the keys of an `XREAD` or `XREADGROUP`. A group or a consumer may have the name `STREAMS` too.
fn stream_keys(arguments: &[Bytes]) -> Option<&[Bytes]> {
    let mut at: usize = 1;
    while !arguments.get(at)?.eq_ignore_ascii_case(b"STREAMS") {
        at += if arguments[at].eq_ignore_ascii_case(b"GROUP") { 3 } else { 1 };
    }
    let rest = &arguments[at + 1..];
    Some(&rest[..rest.len() / 2])
}

/// Looks up a command in a table that is sorted by name, ignoring case. Also returns its index.
pub(super) fn find_in(table: &[&'static Command], name: &[u8]) -> Option<(usize, &'static Command)> {
    let mut lower = [0; 24];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let place = table.binary_search_by(|command| command.name.as_bytes().cmp(lower)).ok()?;
    Some((place, table[place]))
}

/// State shared by all connections of one RESP server.
pub struct Server {
    pub options: RespOptions,
    /// The listening port, reported by `INFO`.
    pub port: u16,
    /// The command table, for the handlers that report on other commands.
    pub(super) commands: Table,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    client_next: AtomicU64,
    pub connections_total: AtomicU64,
    pub rejected_total: AtomicU64,
    pub commands_total: AtomicU64,
    /// The total bytes of unparsed input buffered for all clients that keep sending without reading their replies (see
    /// [`ReadAhead`](crate::api::resp::limits::read_ahead::ReadAhead)).
    pub ahead_bytes: AtomicUsize,
    /// Permits that let a connection rejected at the connection limit stay open until the client has read the error.
    /// Without a permit the connection is closed immediately, and the client may not see the error.
    pub turned_away: Semaphore,
    pub(super) memory: Arc<ClientMemory>,
    /// Time unit of the timeouts for clients that hold memory: one second, except in tests.
    pub(super) tick: Duration,
    cut_off: CutOffCache,
    pub(super) referrals: Referrals,
    pub(super) services: Services,
    pub(super) scripts: Scripts,
    pub(super) broker: Arc<Broker>,
    /// Each blocking command holds a permit per key.
    pub(super) awaited_keys: Arc<Semaphore>,
    pub(super) shared_reads: SharedReads,
    /// Each pop holds a permit until its elements have been delivered or put back.
    pub(super) pops: Arc<Semaphore>,
    /// Each flush holds a permit until its reply.
    pub(super) flushes: Arc<Semaphore>,
    /// The key counts of the whole cluster and of this node's own slots.
    key_counters: [Arc<KeyCounter>; 2],
    node: OnceLock<WeakHandle>,
    /// The node's access rules. Set when the first connection starts.
    pub(super) access: OnceLock<Access>,
}

/// The maximum number of connections, rejected at the connection limit, that stay open until the client has read the
/// error.
const TURNED_AWAY_MAX: usize = 64;
/// The most flushes that one node runs at once.
const FLUSHES_MAX: usize = 32;
/// The most keys that the blocked clients of one node wait for. A key counts once for each of its waiters.
pub(super) const AWAITED_KEYS_MAX: u32 = 100_000;

impl Server {
    pub(super) fn with_commands(options: RespOptions, port: u16, commands: Table) -> Self {
        let memory = Arc::new(ClientMemory::new(memory::limit_for(options.memory_bytes)));
        Self {
            port,
            commands,
            clients: Mutex::new(BTreeMap::new()),
            client_next: AtomicU64::new(1),
            connections_total: AtomicU64::new(0),
            rejected_total: AtomicU64::new(0),
            commands_total: AtomicU64::new(0),
            ahead_bytes: AtomicUsize::new(0),
            turned_away: Semaphore::new(TURNED_AWAY_MAX),
            memory: memory.clone(),
            tick: Duration::from_secs(1),
            cut_off: CutOffCache::default(),
            referrals: Referrals::default(),
            services: Services::default(),
            scripts: Scripts::new(&options, memory),
            broker: Arc::default(),
            awaited_keys: Arc::new(Semaphore::new(AWAITED_KEYS_MAX as usize)),
            shared_reads: Default::default(),
            pops: Arc::new(Semaphore::new(POPS_MAX as usize)),
            flushes: Arc::new(Semaphore::new(FLUSHES_MAX)),
            key_counters: Default::default(),
            node: OnceLock::new(),
            access: OnceLock::new(),
            options,
        }
    }

    pub(crate) fn allowing_flushes(mut self) -> Self {
        self.options.allows_flush = true;
        self
    }

    /// Connects the server to the node that it runs on, so that its subscribers receive other nodes' messages.
    pub(super) fn attach(&self, node: &Handle) {
        self.node.get_or_init(|| node.downgrade());
        let broker = Arc::downgrade(&self.broker);
        node.set_subscribers(broker);
    }

    /// Returns the node that the server runs on, or `None` if its backend is not a [`Handle`].
    pub(super) fn node(&self) -> Option<Handle> {
        self.node.get()?.upgrade()
    }

    pub(super) fn key_counter(&self, scope: Scope) -> Arc<KeyCounter> {
        self.key_counters[usize::from(scope.has_own_slots_only)].clone()
    }

    /// Returns true if clients that use the default consistency should move to other nodes, because this node is
    /// misconfigured, or can serve at most half of the keys while the members that it cannot reach could serve them.
    pub(super) fn is_cut_off(&self, node: &dyn NodeInfo) -> bool {
        self.cut_off.get(node, &self.options.consistency)
    }

    /// Returns the distance from the RESP port to the port that `client` uses. A `MOVED` names the same kind of port.
    pub(super) fn port_offset(&self, client: &Client) -> u16 {
        if client.is_on_cluster_port() { self.options.cluster_port_offset } else { 0 }
    }

    /// Like [`sends_clients_away`], but cheap enough for periodic checks while the node is not cut off.
    pub(super) fn sends_away(&self, node: &dyn NodeInfo, consistency: &Consistency) -> bool {
        (*consistency != self.options.consistency || self.is_cut_off(node)) && sends_clients_away(node, consistency)
    }

    /// Registers a connection, or returns `None` if the connection limit is reached.
    pub fn enter(&self, peer: String, local: String, now_ms: u64) -> Option<Arc<Client>> {
        let mut clients = lock(&self.clients);
        if clients.len() >= self.options.max_connections {
            self.rejected_total.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.connections_total.fetch_add(1, Ordering::Relaxed);
        let id = self.client_next.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client::new(id, peer, local, now_ms));
        clients.insert(id, client.clone());
        self.memory.set_connections(clients.len());
        Some(client)
    }

    pub fn leave(&self, id: u64) {
        let mut clients = lock(&self.clients);
        clients.remove(&id);
        self.memory.set_connections(clients.len());
    }

    pub fn clients(&self) -> Vec<Arc<Client>> {
        lock(&self.clients).values().cloned().collect()
    }

    /// Returns the parser limits: an argument too large to be either a key or a value is discarded.
    pub fn parser_limits(&self) -> parser::Limits {
        let argument_bytes_max = self.options.value_size_max.max(self.options.key_size_max);
        parser::Limits { argument_bytes_max, command_bytes_max: self.options.command_size_max }
    }
}
