//! State of one connection and state shared by all connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::api::backend::Backend;
use crate::api::resp::access::Login;
use crate::api::resp::client_state::ClientState;
use crate::api::resp::error::Refusal;
use crate::api::resp::failover::CutOffCache;
use crate::api::resp::frame::{Frame, Version};
use crate::api::resp::key_scan::Scope;
use crate::api::resp::keyspace::KeyCounter;
use crate::api::resp::memory::{self, ClientMemory};
use crate::api::resp::parser;
use crate::api::resp::pubsub::Broker;
use crate::api::resp::unit::scripts::Scripts;
use crate::api::resp::{RespOptions, ServerSettings};
use crate::data::consistency::{Consistency, Receipt};
use crate::data::id::{Namespace, NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation};
use crate::host::access::Access;
use crate::host::handle::{Handle, WeakHandle};
use crate::ring::layout::Layout;

/// The synchronous part of [`Backend`], as an object-safe trait so that command handlers need not be generic.
pub trait NodeInfo {
    fn wall_ms(&self) -> u64;
    fn random_u64(&self) -> u64;
    fn whereabouts(&self, key: &Key) -> KeyLocation;
    fn layout(&self) -> (Arc<Layout>, Vec<bool>);
    fn owners(&self, partition: Partition) -> Vec<usize>;
    fn me(&self) -> NodeId;

    /// Returns true if the node rejects all requests because of a configuration error.
    fn is_misconfigured(&self) -> bool {
        false
    }
}

impl<B: Backend> NodeInfo for B {
    fn wall_ms(&self) -> u64 {
        Backend::wall_ms(self)
    }

    fn random_u64(&self) -> u64 {
        Backend::random_u64(self)
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        Backend::whereabouts(self, key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        Backend::layout(self)
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        Backend::owners(self, partition)
    }

    fn me(&self) -> NodeId {
        Backend::me(self)
    }

    fn is_misconfigured(&self) -> bool {
        Backend::misfit(self).is_some()
    }
}

/// State shared by all connections of one RESP server.
pub struct Server {
    pub options: RespOptions,
    /// The listening port, reported by `INFO`.
    pub port: u16,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    client_next: AtomicU64,
    pub connections_total: AtomicU64,
    pub rejected_total: AtomicU64,
    pub commands_total: AtomicU64,
    /// The total bytes of unparsed input buffered for all clients that keep sending without reading their replies (see
    /// [`ReadAhead`](crate::api::resp::read_ahead::ReadAhead)).
    pub ahead_bytes: AtomicUsize,
    /// Permits that let a connection rejected at the connection limit stay open until the client has read the error.
    /// Without a permit the connection is closed immediately, and the client may not see the error.
    pub turned_away: Semaphore,
    pub(super) memory: Arc<ClientMemory>,
    /// Time unit of the timeouts for clients that hold memory: one second, except in tests.
    pub(super) tick: Duration,
    /// See [`ServerSettings::retry_prefixes`].
    pub(super) retry_prefixes: bool,
    /// See [`ServerSettings::allows_flush`].
    pub(super) allows_flush: bool,
    /// See [`ServerSettings::cluster_port_offset`].
    pub(super) cluster_port_offset: u16,
    cut_off: CutOffCache,
    pub(super) scripts: Scripts,
    pub(super) broker: Arc<Broker>,
    /// The key counts of the whole cluster and of this node's own slots.
    key_counters: [Arc<KeyCounter>; 2],
    node: OnceLock<WeakHandle>,
    /// The node's access rules, from the first connection on.
    pub(super) access: OnceLock<Access>,
}

/// The maximum number of connections, rejected at the connection limit, that stay open until the client has read the
/// error.
const TURNED_AWAY_MAX: usize = 64;

/// The details of one connection that `CLIENT LIST` reports.
pub struct Client {
    pub id: u64,
    /// The client's `host:port`; `local` is the server's.
    pub peer: String,
    pub local: String,
    pub since_ms: u64,
    pub active_ms: AtomicU64,
    /// Index of the latest command in the command table, or `usize::MAX` before the first command.
    pub command: AtomicUsize,
    texts: Mutex<ClientTexts>,
    /// True after `READONLY`, which a cluster client sends before it reads from replicas.
    pub(super) reads_replicas: AtomicBool,
    pub(super) state: ClientState,
    pub(super) login: Login,
}

/// The name, library and protocol version that a client has declared.
#[derive(Clone, Default)]
pub struct ClientTexts {
    pub name: String,
    pub library: String,
    pub library_version: String,
    pub three: bool,
}

/// Locks `mutex`, ignoring poisoning: holders only make plain assignments, so the data stays consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Client {
    pub fn texts(&self) -> ClientTexts {
        lock(&self.texts).clone()
    }

    pub(crate) fn update_texts(&self, change: impl FnOnce(&mut ClientTexts)) {
        change(&mut lock(&self.texts));
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `update_texts`")]
    pub fn tell(&self, change: impl FnOnce(&mut ClientTexts)) {
        self.update_texts(change);
    }
}

impl Server {
    pub fn new(options: RespOptions, port: u16) -> Self {
        Self::with_settings(options, ServerSettings::default(), port)
    }

    pub(super) fn with_settings(options: RespOptions, settings: ServerSettings, port: u16) -> Self {
        Self {
            options,
            port,
            clients: Mutex::new(BTreeMap::new()),
            client_next: AtomicU64::new(1),
            connections_total: AtomicU64::new(0),
            rejected_total: AtomicU64::new(0),
            commands_total: AtomicU64::new(0),
            ahead_bytes: AtomicUsize::new(0),
            turned_away: Semaphore::new(TURNED_AWAY_MAX),
            memory: Arc::new(ClientMemory::new(memory::limit_for(settings.memory_bytes))),
            tick: Duration::from_secs(1),
            retry_prefixes: settings.retry_prefixes,
            allows_flush: settings.allows_flush,
            cluster_port_offset: settings.cluster_port_offset,
            cut_off: CutOffCache::default(),
            scripts: Scripts::new(settings.units),
            broker: Arc::default(),
            key_counters: Default::default(),
            node: OnceLock::new(),
            access: OnceLock::new(),
        }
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

    /// Registers a connection, or returns `None` if the connection limit is reached.
    pub fn enter(&self, peer: String, local: String, now_ms: u64) -> Option<Arc<Client>> {
        let mut clients = lock(&self.clients);
        if clients.len() >= self.options.max_connections {
            self.rejected_total.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.connections_total.fetch_add(1, Ordering::Relaxed);
        let id = self.client_next.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client {
            id,
            peer,
            local,
            since_ms: now_ms,
            active_ms: AtomicU64::new(now_ms),
            command: AtomicUsize::new(usize::MAX),
            texts: Mutex::default(),
            reads_replicas: AtomicBool::new(false),
            state: ClientState::default(),
            login: Login::default(),
        });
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

/// Which replies the client wants, as set by `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppress the reply to the next command.
    SkipNext,
    /// Suppress the reply to the current command.
    Skipping,
}

impl ReplyMode {
    /// Turns replies back on after the one command whose reply `CLIENT REPLY SKIP` suppressed has been processed.
    pub fn skipped(&mut self) {
        if *self == Self::Skipping {
            *self = Self::On;
        }
    }
}

/// The lowest acknowledgement count among a connection's recent writes, which `WAIT` reports.
#[derive(Clone, Copy, Default)]
pub struct WriteAcks {
    least: Option<usize>,
    reported: bool,
}

impl WriteAcks {
    /// Records a write that `acks` replicas had acknowledged when it was answered.
    pub fn note(&mut self, acks: usize) {
        let before = self.least.filter(|_| !self.reported);
        *self = Self { least: Some(before.map_or(acks, |least| least.min(acks))), reported: false };
    }

    /// Returns, for `WAIT`, the fewest replica acknowledgements that any write in the current series had, or `None` if
    /// there has been no write. Later calls return the same count until the next write starts a new series.
    pub(crate) fn report(&mut self) -> Option<usize> {
        self.reported = true;
        self.least
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `report`")]
    pub fn tell(&mut self) -> Option<usize> {
        self.report()
    }
}

/// The state of one connection.
pub struct Session {
    pub client: Arc<Client>,
    pub version: Version,
    pub authenticated: bool,
    pub consistency: Consistency,
    pub timeout_ms: u64,
    pub reply_mode: ReplyMode,
    /// The receipt (the report of which replicas answered) of the latest command that produced one, and the number of
    /// requests that command made.
    pub receipt: Option<(Receipt, usize)>,
    pub reached: WriteAcks,
    /// True between `MULTI` and `EXEC` or `DISCARD`, where other commands are queued.
    pub in_transaction: bool,
    /// True if the connection is to be closed once all pending replies are sent.
    pub closing: bool,
}

impl Session {
    pub fn new(client: Arc<Client>, options: &RespOptions) -> Self {
        Self {
            client,
            version: Version::Two,
            authenticated: options.passwords.is_empty(),
            consistency: options.consistency,
            timeout_ms: options.timeout_ms,
            reply_mode: ReplyMode::On,
            receipt: None,
            reached: WriteAcks::default(),
            in_transaction: false,
            closing: false,
        }
    }

    /// Restores the state of a new connection (`RESET`).
    pub fn reset(&mut self, options: &RespOptions) {
        *self = Self::new(self.client.clone(), options);
        self.client.select(Namespace::default());
        self.client.update_texts(|texts| {
            *texts = ClientTexts { library: std::mem::take(&mut texts.library), ..Default::default() }
        });
    }
}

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

/// Parses an operation ID supplied by a client.
pub fn parse_op_id(text: &Bytes) -> Result<OpId, Refusal> {
    std::str::from_utf8(text).ok().and_then(OpId::parse).ok_or_else(|| {
        "ERR the operation id must be a UUID of version 7, such as 0190163d-8694-739b-aea5-966c26f8ad91".into()
    })
}

/// Wraps an error text in a reply frame.
pub fn refused(refusal: Refusal) -> Frame {
    Frame::Error(refusal)
}

// Names used by the first release.
#[doc(hidden)]
pub use self::NodeInfo as Facts;
#[doc(hidden)]
pub use self::WriteAcks as Reached;
#[doc(hidden)]
pub use super::dispatch::{Prepared, Resolved, prepare, resolve};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_count_is_reported_until_the_next_write() {
        let mut reached = WriteAcks::default();
        assert_eq!(reached.report(), None);
        reached.note(3);
        reached.note(2);
        reached.note(3);
        assert_eq!([reached.report(), reached.report()], [Some(2), Some(2)]);
        reached.note(3);
        assert_eq!(reached.report(), Some(3));
    }
}
