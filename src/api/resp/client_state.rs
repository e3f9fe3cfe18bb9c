//! The state of one connection: its [`Session`], and its [`Client`], which other tasks can read too.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use super::guarantees::ConnectionGuarantees;
use super::options::RespOptions;
use super::plan::Scope;
use super::protocol::frame::Version;
use super::protocol::outcome::{Answer, ErrorReply};
use crate::data::consistency::{Consistency, Receipt};
use crate::data::id::Namespace;
use crate::host::access::{Caller, Origin, Protocol};
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime;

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

/// The namespace, subscriptions, buffer sizes and guarantees of a connection. Only its own commands change them.
#[derive(Default)]
pub(super) struct ClientState {
    namespace: AtomicU16,
    /// True if the client has connected to the port for cluster clients, and so follows a `MOVED` and scans every master.
    is_on_cluster_port: AtomicBool,
    /// The host and port that the connection has last received as its master from this node as a Sentinel.
    pub named_master: Mutex<Option<(String, u16)>>,
    /// The number of subscriptions, indexed by [`Topic`](crate::api::resp::pubsub::Topic).
    pub subscriptions: [AtomicUsize; 3],
    /// The bytes of input that have been received and not yet parsed.
    pub input_bytes: AtomicUsize,
    /// The bytes of replies and messages that have not been sent yet.
    pub output_bytes: AtomicUsize,
    /// The bytes of all buffers of the connection.
    pub total_bytes: AtomicUsize,
    pub script_permits: ScriptPermits,
    pub guarantees: ConnectionGuarantees,
    pub blocked: Blocked,
}

/// The part of a connection's blocking command that other tasks use.
#[derive(Default)]
pub(super) struct Blocked {
    unblock: Mutex<Option<oneshot::Sender<Answer>>>,
    /// The monotonic time at which a blocking command last woke up. Its latency counts from there.
    pub resumed_us: AtomicU64,
}

impl Blocked {
    /// Marks the connection as blocked until the returned channel, which [`Self::end`] writes to, closes.
    pub fn begin(&self) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        *lock(&self.unblock) = Some(sender);
        receiver
    }

    pub fn is_waiting(&self) -> bool {
        lock(&self.unblock).as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// Makes the command return `reply` instead of sleeping. Returns false if no command blocks.
    pub fn end(&self, reply: Answer) -> bool {
        lock(&self.unblock).take().is_some_and(|sender| sender.send(reply).is_ok())
    }
}

/// The last step of a deferred command, which may change the session and builds the reply.
pub(super) type Finish = Box<dyn FnOnce(&mut Session) -> Answer + Send>;
/// The work of a command that waits for a login or for other nodes. No later command starts before it has finished.
pub(super) type Deferred = Pin<Box<dyn Future<Output = Finish> + Send>>;

/// The access state of one connection.
#[derive(Default)]
pub(super) struct Login {
    pub caller: Mutex<Option<Caller>>,
    pub deferred: Mutex<Option<Deferred>>,
    /// True once `CLIENT KILL` has ordered the connection to close. `killed` then wakes its task.
    is_killed: AtomicBool,
    killed: Notify,
}

impl Client {
    pub(super) fn new(id: u64, peer: String, local: String, now_ms: u64) -> Self {
        Self {
            id,
            peer,
            local,
            since_ms: now_ms,
            active_ms: AtomicU64::new(now_ms),
            command: AtomicUsize::new(usize::MAX),
            texts: Mutex::default(),
            state: ClientState::default(),
            login: Login::default(),
        }
    }

    pub fn texts(&self) -> ClientTexts {
        lock(&self.texts).clone()
    }

    pub(crate) fn update_texts(&self, change: impl FnOnce(&mut ClientTexts)) {
        change(&mut lock(&self.texts));
    }

    /// Returns the connection's user, or `None` before it has authenticated.
    pub(crate) fn caller(&self) -> Option<Caller> {
        lock(&self.login.caller).clone()
    }

    /// Closes the connection at once, without the replies that are still due.
    pub(super) fn kill(&self) {
        self.login.is_killed.store(true, Ordering::Relaxed);
        self.login.killed.notify_one();
    }

    pub(super) fn is_killed(&self) -> bool {
        self.login.is_killed.load(Ordering::Relaxed)
    }

    /// Waits for [`Client::kill`]. Only the connection's own task may call this.
    pub(super) async fn killed(&self) {
        self.login.killed.notified().await;
    }

    pub(super) fn origin(&self) -> Origin {
        Origin { protocol: Protocol::Resp, address: self.peer.parse().ok() }
    }

    /// Returns the client's IP address, in the same form whether the node listens on IPv4 or on IPv6.
    pub(super) fn host(&self) -> Option<IpAddr> {
        self.origin().address.map(|address| address.ip().to_canonical())
    }

    /// Returns the namespace that the connection has chosen with `SELECT`.
    pub(crate) fn namespace(&self) -> Namespace {
        Namespace(self.state.namespace.load(Ordering::Relaxed))
    }

    pub(super) fn select(&self, namespace: Namespace) {
        self.state.namespace.store(namespace.0, Ordering::Relaxed);
    }

    /// Records that the client has connected to the port for cluster clients.
    pub(super) fn use_cluster_port(&self) {
        self.state.is_on_cluster_port.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_on_cluster_port(&self) -> bool {
        self.state.is_on_cluster_port.load(Ordering::Relaxed)
    }

    /// Returns the keys that the connection's key scans cover.
    pub(super) fn scope(&self) -> Scope {
        Scope {
            namespace: Some(self.namespace()),
            has_own_slots_only: self.is_on_cluster_port(),
            needs_majority: false,
        }
    }
}

/// The maximum number of scripts that one connection runs at once, so that one pipeline cannot take every thread.
const RUNNING_PER_CONNECTION_MAX: usize = 8;

/// Limits the scripts that one connection runs at once.
pub(super) struct ScriptPermits(Semaphore);

impl Default for ScriptPermits {
    fn default() -> Self {
        Self(Semaphore::new(RUNNING_PER_CONNECTION_MAX))
    }
}

impl ScriptPermits {
    /// Waits, for at most `limit`, until the connection may run another script.
    pub(super) async fn take(&self, limit: Duration) -> Result<SemaphorePermit<'_>, ErrorReply> {
        let permit = runtime::timeout(limit, self.0.acquire()).await.ok().and_then(Result::ok);
        permit.ok_or_else(|| ErrorReply::overloaded("earlier scripts of this connection are still running"))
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

    /// Returns, for `WAIT`, the lowest acknowledgement count among the recorded writes, or `None` if there has been no
    /// write. Later calls return the same count, until the next write discards it and starts counting afresh.
    pub(crate) fn report(&mut self) -> Option<usize> {
        self.reported = true;
        self.least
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
        self.client.state.guarantees.reset();
        self.client.update_texts(|texts| {
            *texts = ClientTexts { library: std::mem::take(&mut texts.library), ..Default::default() }
        });
    }
}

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
