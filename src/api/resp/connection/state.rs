//! The state of one connection, and the types of the commands and replies in its queue.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::sync::oneshot;

use super::pacing::Pacing;
use super::pipeline::{Pipeline, Role};
use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::access;
use crate::api::resp::blocking::AwaitedKeys;
use crate::api::resp::client_state::{Client, Deferred, Session};
use crate::api::resp::cluster::failover::ClusterClient;
use crate::api::resp::cluster::services::HostServices;
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::limits::backpressure::Backpressure;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::limits::memory::Account;
use crate::api::resp::limits::read_ahead::ReadAhead;
use crate::api::resp::observer::Observer;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::frame::Version;
use crate::api::resp::protocol::outcome::Outcome;
use crate::api::resp::protocol::parser::Parser;
use crate::api::resp::pubsub::subscriber::Subscriber;
use crate::api::resp::queue::Queue;
use crate::api::resp::unit::transaction::Transaction;
use crate::api::resp::wait::RecentWrites;
use crate::data::op::{Key, Op, Response};
use crate::host::runtime::Sleep;
use crate::host::telemetry::Scope;
use crate::node::injected_bugs::InjectedBug;

/// The wait until the other members know of a subscription. Its confirmation and all later commands wait too.
pub(super) type Announcing = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Size of unsent output above which no more commands are started and no more replies are encoded.
pub(super) const OUT_BYTES_HIGH: usize = 1 << 20;
/// The unsent output limit before authentication. It is small because unauthenticated clients can open every
/// connection.
const UNAUTHENTICATED_OUT_BYTES_HIGH: usize = 4 << 10;
/// Limit on the expected total size of the replies to commands in flight, estimated from recent replies.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// Time after an outage within which the node has accepted every connection that was opened during the outage.
const BACKLOG_DRAINED_US: u64 = 100_000;
pub(super) const READ_BYTES_MIN: usize = 1 << 10;
pub(super) const READ_BYTES_MAX: usize = 64 << 10;

/// How to send the reply to one command, captured when the command is parsed.
#[derive(Clone, Copy)]
pub(super) struct ReplyStyle {
    pub version: Version,
    pub silent: bool,
    /// Bytes the command adds to the queue size: its arguments, or its reply if the reply was available immediately.
    pub queue_bytes: usize,
    /// The slot of the command's first key, once the command is planned.
    pub slot: Option<u16>,
    /// True if the command may use keys outside that slot, as a script can.
    pub may_leave_slot: bool,
    /// True if the command makes serial requests.
    pub is_serial: bool,
    /// True if the reply pairs the IDs of stream entries with their rows, and must be encoded as nested arrays.
    pub lists_entries: bool,
    pub role: Role,
}

impl ReplyStyle {
    #[inline]
    pub(super) fn new(version: Version, silent: bool, queue_bytes: usize) -> Self {
        Self {
            version,
            silent,
            queue_bytes,
            slot: None,
            may_leave_slot: false,
            is_serial: false,
            lists_entries: false,
            role: Role::Other,
        }
    }
}

pub(super) struct QueuedReply {
    pub outcome: Outcome,
    pub style: ReplyStyle,
    /// Bytes that the reply adds to `Connection::reply_bytes`.
    pub bytes: usize,
}

/// Work that is not a plan. It receives the command's ticket and budget.
pub(super) type Job = Box<dyn FnOnce(u64, Budget) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send>;

pub(super) enum Run {
    Plan(Plan),
    Job(Job),
}

pub(super) struct Work {
    pub run: Run,
    pub terms: RequestOptions,
    pub style: ReplyStyle,
    /// If set, the command runs as a future in this telemetry scope.
    pub scope: Option<Arc<Scope>>,
}

/// The result of a command together with how to send its reply.
pub(super) struct Finished {
    pub ticket: u64,
    pub outcome: Outcome,
    pub style: ReplyStyle,
}

/// The commands that share one request.
pub(super) struct Group {
    /// The request that the first command would have made alone.
    pub first: (Key, Op, RequestOptions),
    /// The number of commands after the first. `later_sum` is the sum of their increments.
    pub followers: usize,
    pub later_sum: i64,
}

/// A blocking command that has no result yet. Dropping it cancels the command.
pub(super) struct Wait {
    /// `None` once the connection has cancelled the command.
    pub confirm: Option<oneshot::Sender<()>>,
    pub is_serial: bool,
    pub keys: Box<AwaitedKeys>,
}

/// The state of a connection's periodic check (`steering`).
#[derive(Default)]
pub(super) struct Steering {
    /// Outlives a blocking command, so that a series of short waits is checked too.
    pub timer: Option<Pin<Box<Sleep>>>,
    /// Set if the client's host has asked this node for a master.
    pub services: Option<Arc<HostServices>>,
    /// The master at the latest check, if the client listens for a change.
    pub candidate: Option<(String, u16)>,
}

pub(super) struct Connection<S> {
    pub stream: S,
    /// The backend for units, blocking commands and flushes.
    pub backend: DynBackend,
    pub server: Arc<Server>,
    pub session: Session,
    pub parser: Parser,
    pub buffer: BytesMut,
    /// Input that follows `buffer`. Empty unless dispatching stopped at a limit.
    pub read_ahead: ReadAhead,
    pub out: BytesMut,
    pub queue: Queue<Work, QueuedReply>,
    /// Sum of `ReplyStyle::queue_bytes` over all queued commands.
    pub queue_bytes: usize,
    /// A parsed command that cannot start yet. Either it must run alone and earlier commands are still queued, or it
    /// waited for memory and the connection must first check that the client is still there.
    pub held: Option<(Resolved, ReplyStyle)>,
    /// True while a command that must run alone (a barrier) is in flight; later commands wait for it.
    pub exclusive: bool,
    /// True if dispatching stopped at a limit and not for lack of input.
    pub blocked: bool,
    /// True once the client has closed its sending side.
    pub ended: bool,
    /// True if written bytes may still be in the stream's own (TLS) buffer.
    pub unflushed: bool,
    /// Size of the next read. Grows while reads fill the buffer.
    pub read_bytes: usize,
    /// Estimated reply size: a decaying maximum of recent replies.
    pub reply_estimate: usize,
    /// Timer that disconnects a client that has not authenticated in time.
    pub auth_deadline: Option<Pin<Box<Sleep>>>,
    /// True if input has arrived since the last check for commands abandoned during an outage.
    pub has_new_input: bool,
    /// Start time of the last node outage after which the connection was checked for abandoned commands.
    pub checked_outage_us: Option<u64>,
    /// The monotonic time of the latest input.
    pub input_us: Option<u64>,
    /// The monotonic time by which the FIN arrives, if the client has disconnected during the outage.
    pub fin_due_us: Option<u64>,
    /// True if the command in `held` waited for memory or for the end of an outage, so its client may have given up.
    pub was_delayed: bool,
    pub backpressure: Backpressure,
    pub pacing: Pacing,
    pub pipeline: Pipeline,
    pub injected_bug: InjectedBug,
    /// Total size of the responses that wait in the queue to be encoded.
    pub reply_bytes: usize,
    /// Largest length of `out` since it was allocated, which is the memory that it occupies.
    pub out_peak: usize,
    /// Reads whose large result arrived out of order and was dropped, by ticket. Each reruns when its reply is next.
    pub deferred: BTreeMap<u64, Work>,
    /// The combined requests in flight, by the ticket of their first command.
    pub groups: BTreeMap<u64, Group>,
    /// For each bundle of pipelined writes, by the ticket of its first command: the responses to the others, unless it is declined.
    pub bundles: BTreeMap<u64, oneshot::Receiver<Vec<Response>>>,
    /// The commands with a lower ticket begin no bundle.
    pub bundles_from: u64,
    /// Set while an oversized pipeline is being rejected: the number of error replies still to be encoded.
    pub overflow: Option<u64>,
    pub cluster_client: ClusterClient,
    pub steering: Steering,
    pub observer: Observer,
    /// `None` until the connection first changes its subscriptions.
    pub subscriber: Option<Subscriber>,
    pub recent_writes: RecentWrites,
    pub transaction: Transaction,
    /// True if the latest command is a long job that must stop when the client disconnects.
    pub watches_eof: bool,
    /// A login or a change to users that has not finished. No later command starts before it has.
    pub awaited: Option<(Deferred, ReplyStyle)>,
    pub announcing: Option<Announcing>,
    pub wait: Option<Wait>,
    /// The blocking commands whose replies have not been written yet, by ticket. Dropping one puts its elements back.
    pub undelivered: Vec<(u64, oneshot::Sender<()>)>,
    /// Set while only `PUBLISH` commands are in flight. The lock keeps their messages in order.
    pub publishing: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl<S> Connection<S> {
    pub(super) fn new<B: Backend>(stream: S, backend: &B, server: Arc<Server>, client: Arc<Client>) -> Self {
        let read_ahead = ReadAhead::new(server.clone(), client.clone());
        let cluster_client = ClusterClient::new(client.since_ms);
        let backpressure = Backpressure::new(Account::new(server.memory.clone()), server.tick);
        let observer = Observer::new(backend.as_handle().map(|node| node.telemetry()), client.clone());
        let mut session = Session::new(client, &server.options);
        access::start(&mut session, &server, || backend.access());
        Self {
            stream,
            backend: DynBackend::new(backend.clone()),
            parser: Parser::new(server.parser_limits()),
            server,
            session,
            buffer: BytesMut::new(),
            read_ahead,
            out: BytesMut::new(),
            queue: Queue::default(),
            queue_bytes: 0,
            held: None,
            exclusive: false,
            blocked: false,
            ended: false,
            unflushed: false,
            read_bytes: READ_BYTES_MIN,
            reply_estimate: IN_FLIGHT_BYTES_MAX / 64,
            auth_deadline: None,
            has_new_input: false,
            input_us: None,
            fin_due_us: None,
            was_delayed: false,
            backpressure,
            pacing: Pacing::new(),
            pipeline: Pipeline::default(),
            injected_bug: backend.member().map_or(InjectedBug::None, |node| node.injected_bug()),
            reply_bytes: 0,
            out_peak: 0,
            deferred: BTreeMap::new(),
            groups: BTreeMap::new(),
            bundles: BTreeMap::new(),
            bundles_from: 0,
            overflow: None,
            cluster_client,
            steering: Steering::default(),
            observer,
            subscriber: None,
            recent_writes: RecentWrites::default(),
            transaction: Transaction::default(),
            watches_eof: false,
            awaited: None,
            announcing: None,
            wait: None,
            undelivered: Vec::new(),
            publishing: None,
            // A connection accepted well after an outage cannot carry commands sent during it, so it skips the check.
            checked_outage_us: backend
                .last_away()
                .filter(|outage| outage.over_us >= BACKLOG_DRAINED_US)
                .map(|outage| outage.since_us),
        }
    }

    pub(super) fn out_bytes_high(&self) -> usize {
        if self.session.authenticated { OUT_BYTES_HIGH } else { UNAUTHENTICATED_OUT_BYTES_HIGH }
    }

    /// Returns the ticket that the next queued command gets.
    pub(super) fn next_ticket(&self) -> u64 {
        self.queue.first_ticket() + self.queue.len() as u64
    }

    /// Returns true if the session has no consistency, timeout or guarantee that an automatic reconnect would silently lose.
    pub(super) fn has_default_session(&self) -> bool {
        let defaults = &self.server.options;
        (self.session.consistency, self.session.timeout_ms) == (defaults.consistency, defaults.timeout_ms)
            && !self.session.client.state.guarantees.would_be_lost()
    }

    pub(super) fn is_over(&self) -> bool {
        let quiet = self.queue.is_empty()
            && self.awaited.is_none()
            && self.announcing.is_none()
            && self.out.is_empty()
            && !self.unflushed;
        quiet && (self.session.closing || (self.ended && self.held.is_none() && !self.blocked))
    }
}
