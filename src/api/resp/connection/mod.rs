//! The task that serves one connection: it reads, starts every complete command, and writes replies in order, once per
//! batch.
//!
//! ```text
//!  stream -> buffer -> Parser -> dispatch -> Queue -> backend (mailbox or future) -> Queue -> out -> stream
//! ```
//!
//! The task spawns nothing. A single-request command goes to the backend, which delivers the response to the
//! connection's mailbox. A multi-request command is a future that this task polls.
//!
//! Unanswered commands are limited by count, by argument size and by expected reply size. If the client does not read
//! its replies, no more commands are started. Its input is still read ahead, because many clients start reading only
//! after they have sent a whole pipeline. All buffers also count against a node-wide budget (see `buffers`).

mod buffers;
mod combine;
mod jobs;
mod pacing;
mod pushes;
mod units;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::Sleep;

use crate::api::backend::Backend;
use crate::api::resp::access;
use crate::api::resp::backpressure::Backpressure;
use crate::api::resp::budget::Budget;
use crate::api::resp::client_state::Deferred;
use crate::api::resp::dispatch::{self, Prepared, Resolved};
use crate::api::resp::execute::{Done, execute, request};
use crate::api::resp::failover::{self, ClusterClient};
use crate::api::resp::frame::{Frame, Version};
use crate::api::resp::mailbox::{Delivered, IDLE_CAPACITY, Mailbox, PendingReply};
use crate::api::resp::memory::{self, Account, ClientMemory, Threshold};
use crate::api::resp::observer::Observer;
use crate::api::resp::parser::Parser;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::pubsub::subscriber::Subscriber;
use crate::api::resp::queue::Queue;
use crate::api::resp::read_ahead::{Filled, ReadAhead};
use crate::api::resp::redirect;
use crate::api::resp::session::{Client, ReplyMode, Server, Session};
use crate::api::resp::unit::transaction::Transaction;
use crate::api::resp::wait::RecentWrites;
use crate::api::resp::{error, paged_read};
use crate::data::consistency::Receipt;
use crate::data::op::{Key, Op, RequestError, Response};
use crate::host::clock;
use crate::host::reply::{HungUp, reply_bytes};
use crate::host::telemetry::{Phases, Scope, in_scope};

use combine::Groups;
use jobs::{Extra, Job};
use pacing::Pacing;

/// Size of unsent output above which no more commands are started and no more replies are encoded.
const OUT_BYTES_HIGH: usize = 1 << 20;
/// The unsent output limit before authentication. It is small because unauthenticated clients can open every
/// connection.
const UNAUTHENTICATED_OUT_BYTES_HIGH: usize = 4 << 10;
/// Maximum number of unanswered commands before authentication.
const UNAUTHENTICATED_PIPELINE_MAX: usize = 8;
/// Limit on the expected total size of the replies to commands in flight, estimated from recent replies.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// Total size of queued commands above which no more are parsed. Writes to one key wait for each other while holding
/// their values.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// How long a client's FIN can trail its last data after a partition: one round trip plus a delayed ACK.
const FIN_DELAY_MAX: Duration = Duration::from_millis(100);
/// An outage shorter than this is treated as a brief stall in which the network lost no packets.
const PARTITION_MIN_US: u64 = 1_000_000;
/// Time after an outage within which the node has accepted every connection that was opened during the outage.
const BACKLOG_DRAINED_US: u64 = 100_000;
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// How to send the reply to one command, captured when the command is parsed.
#[derive(Clone, Copy)]
struct ReplyStyle {
    version: Version,
    silent: bool,
    /// Bytes the command adds to the queue size: its arguments, or its reply if the reply was available immediately.
    queue_bytes: usize,
    /// The slot of the command's first key, once the command is planned.
    slot: Option<u16>,
}

struct QueuedReply {
    frame: Frame,
    style: ReplyStyle,
    receipt: Option<(Receipt, usize)>,
    mutation: bool,
    /// Bytes that the reply adds to `Connection::reply_bytes`.
    bytes: usize,
}

/// The connection's own data that travels with a single request.
struct RequestTag {
    style: ReplyStyle,
    /// A copy of a read with a possibly large result, so that it can be repeated if memory is short.
    read: Option<(Key, Op, RequestOptions)>,
    phases: Phases,
}

struct Work {
    plan: Plan,
    terms: RequestOptions,
    style: ReplyStyle,
    /// If set, this runs in place of the plan.
    job: Option<Job>,
    /// If set, the command runs as a future in this telemetry scope.
    scope: Option<Arc<Scope>>,
}

/// The result of a command together with how to send its reply.
struct Finished {
    done: Done,
    style: ReplyStyle,
}

struct Connection<S> {
    stream: S,
    server: Arc<Server>,
    session: Session,
    parser: Parser,
    buffer: BytesMut,
    /// Input that follows `buffer`. Empty unless dispatching stopped at a limit.
    read_ahead: ReadAhead,
    out: BytesMut,
    queue: Queue<Work, QueuedReply>,
    /// Sum of `ReplyStyle::queue_bytes` over all queued commands.
    queue_bytes: usize,
    /// A barrier command that is waiting for all earlier commands to be answered.
    held: Option<(Resolved, ReplyStyle)>,
    /// True while a barrier command is in flight; later commands wait for it.
    exclusive: bool,
    /// True if dispatching stopped at a limit and not for lack of input.
    blocked: bool,
    /// True once the client has closed its sending side.
    ended: bool,
    /// True if written bytes may still be in the stream's own (TLS) buffer.
    unflushed: bool,
    /// Size of the next read. Grows while reads fill the buffer.
    read_bytes: usize,
    /// Estimated reply size: a decaying maximum of recent replies.
    reply_estimate: usize,
    /// Timer that disconnects a client that has not authenticated in time.
    auth_deadline: Option<Pin<Box<Sleep>>>,
    /// True if input has arrived since the last check for commands abandoned during an outage.
    has_new_input: bool,
    /// Start time of the last node outage for which that check was made.
    checked_outage_us: Option<u64>,
    /// True if the held command waited for memory, so its client may have given up in the meantime.
    was_delayed: bool,
    backpressure: Backpressure,
    pacing: Pacing,
    /// Total size of the responses that wait in the queue to be encoded.
    reply_bytes: usize,
    /// Largest length of `out` since it was allocated, which is the memory that it occupies.
    out_peak: usize,
    /// Reads whose large result arrived out of order and was dropped, by ticket. Each runs again when its reply is next.
    deferred: BTreeMap<u64, Work>,
    groups: Groups,
    /// Set while an oversized pipeline is being rejected: the number of error replies still to be encoded.
    overflow: Option<u64>,
    cluster_client: ClusterClient,
    observer: Observer,
    /// `None` until the connection first changes its subscriptions.
    subscriber: Option<Subscriber>,
    recent_writes: RecentWrites,
    transaction: Transaction,
    /// True if the latest command is a long job that must stop when the client disconnects.
    watches_eof: bool,
    /// A login or a change to users that has not finished. No later command starts before it has.
    awaited: Option<(Deferred, ReplyStyle)>,
}

/// Serves one connection until it closes or fails, or until `stop` becomes true. On `stop`, commands in flight are
/// still answered.
pub async fn run<S, B>(stream: S, backend: B, server: Arc<Server>, client: Arc<Client>, mut stop: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
    B: Backend,
{
    let read_ahead = ReadAhead::new(server.clone(), client.clone());
    let cluster_client = ClusterClient::new(client.since_ms);
    let backpressure = Backpressure::new(Account::new(server.memory.clone()), server.tick);
    let observer = Observer::new(backend.as_handle().map(|node| node.telemetry()), client.clone());
    let mut session = Session::new(client, &server.options);
    access::start(&mut session, &server, || backend.access());
    let mut connection = Connection {
        stream,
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
        was_delayed: false,
        backpressure,
        pacing: Pacing::new(),
        reply_bytes: 0,
        out_peak: 0,
        deferred: BTreeMap::new(),
        groups: Groups::new(),
        overflow: None,
        cluster_client,
        observer,
        subscriber: None,
        recent_writes: RecentWrites::default(),
        transaction: Transaction::default(),
        watches_eof: false,
        awaited: None,
        // A connection accepted well after an outage cannot carry commands sent during it, so it skips the check.
        checked_outage_us: backend
            .last_away()
            .filter(|outage| outage.over_us >= BACKLOG_DRAINED_US)
            .map(|outage| outage.since_us),
    };
    let stop_changes = stop.clone();
    // A dropped sender also means stop. Polling this future takes a lock shared by all connections, so it is polled
    // once to register the waker and afterwards only when the channel has changed.
    let mut stopping = pin!(unconstrained(async move {
        let _ = stop.wait_for(|stop| *stop).await;
    }));
    let (mut registered, mut stopped) = (false, false);
    let hung_up = Arc::<HungUp>::default();
    let mut in_flight = InFlight {
        mailbox: Mailbox::with_timing(hung_up.clone(), |tag: &mut RequestTag, phases| tag.phases = phases),
        futures: FuturesUnordered::new(),
        value_bytes_max: connection.server.options.value_size_max,
        memory: connection.server.memory.clone(),
        client: connection.session.client.clone(),
        hung_up,
        answered_us: 0,
        backend: &backend,
    };
    let (mut delivered, mut started) = (Vec::new(), Vec::new());
    let mut waited = false;
    loop {
        if connection.pacing.is_held() && connection.sample_backlog().await {
            in_flight.hung_up.give_up();
        }
        if std::mem::take(&mut connection.has_new_input) && connection.was_abandoned(&backend).await {
            in_flight.hung_up.give_up();
        }
        if std::mem::take(&mut connection.was_delayed) && connection.reaches_eof(Duration::ZERO).await {
            in_flight.hung_up.give_up();
        }
        connection.dispatch(&backend, &mut started);
        in_flight.start_all(&mut connection, &mut started);
        connection.encode_replies(&backend);
        if let Some((ticket, work)) = connection.next_deferred() {
            in_flight.start(ticket, work);
        }
        connection.limit_incomplete_command();
        connection.charge();
        if in_flight.is_empty() && delivered.capacity().max(started.capacity()) > IDLE_CAPACITY {
            (delivered, started) = (Vec::new(), Vec::new());
        }
        if connection.is_over() {
            break;
        }
        if connection.ended {
            in_flight.give_up();
        }
        if connection.can_resume() {
            tokio::task::yield_now().await;
            continue;
        }
        // More responses of the same batch are probably about to arrive. Yield once so that they share this write.
        if !waited && !connection.out.is_empty() && connection.out.len() < OUT_BYTES_HIGH && !in_flight.is_empty() {
            waited = true;
            tokio::task::yield_now().await;
        }
        let alive = poll_fn(|context| {
            if connection.poll_auth_deadline(context).is_ready() {
                return Poll::Ready(false);
            }
            if let Poll::Ready(alive) = connection.poll_backpressure(context) {
                return Poll::Ready(alive);
            }
            connection.observer.tick();
            let mut progress = connection.poll_awaited(context).is_ready();
            in_flight.mailbox.take(context, &mut delivered);
            for response in delivered.drain(..) {
                connection.receive(response, &backend, &mut started);
                progress = true;
            }
            while !in_flight.futures.is_empty()
                && let Poll::Ready(Some(finished)) = in_flight.futures.poll_next_unpin(context)
            {
                connection.finish(finished, Phases::default(), &mut started);
                progress = true;
            }
            // Reading the clock has a cost, and the time is needed only while commands are in flight.
            if progress && !in_flight.is_empty() {
                in_flight.answered_us = clock::mono_us();
            }
            in_flight.start_all(&mut connection, &mut started);
            if progress {
                return Poll::Ready(true);
            }
            let has_changed =
                !std::mem::replace(&mut registered, true) || !matches!(stop_changes.has_changed(), Ok(false));
            if !stopped && has_changed && stopping.as_mut().poll(context).is_ready() {
                stopped = true;
                connection.session.closing = true;
                return Poll::Ready(true);
            }
            if let Poll::Ready(alive) = connection.poll_pushes(context) {
                return Poll::Ready(alive);
            }
            match connection.poll_stream(context) {
                Poll::Ready(Ok(wrote)) => {
                    waited &= !wrote;
                    Poll::Ready(true)
                }
                Poll::Ready(Err(_)) => Poll::Ready(false),
                Poll::Pending => Poll::Pending,
            }
        })
        .await;
        if !alive {
            return;
        }
    }
    let _ = connection.stream.shutdown().await;
}

/// The commands that one connection has in flight.
struct InFlight<'a, F, B: Backend> {
    /// Receives the responses to single-request commands.
    mailbox: Mailbox<RequestTag>,
    futures: FuturesUnordered<F>,
    /// Maximum size of a stored value.
    value_bytes_max: usize,
    memory: Arc<ClientMemory>,
    client: Arc<Client>,
    /// Records that the client has closed its sending side.
    hung_up: Arc<HungUp>,
    /// Monotonic time at which the client began its current wait: the last response, or the first command after an idle
    /// period.
    answered_us: u64,
    backend: &'a B,
}

impl<F, B: Backend> InFlight<'_, F, B> {
    fn is_empty(&self) -> bool {
        self.mailbox.is_empty() && self.futures.is_empty()
    }

    fn give_up(&self) {
        let since_us = (!self.is_empty()).then_some(self.answered_us);
        if self.hung_up.begin(since_us) && since_us.is_some() {
            self.backend.left();
        }
    }
}

impl<F, B: Backend> Drop for InFlight<'_, F, B> {
    fn drop(&mut self) {
        self.hung_up.close();
        if self.hung_up.has_begun() && !self.is_empty() {
            // The lanes were notified at the end of input, when the reads could not be cancelled yet.
            self.backend.left();
        }
        self.give_up();
    }
}

impl<B: Backend> InFlight<'_, Pin<Box<dyn Future<Output = Finished> + Send>>, B> {
    fn start_all<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<S>,
        started: &mut Vec<(u64, Work)>,
    ) {
        for (ticket, mut work) in started.drain(..) {
            connection.combine(ticket, &mut work);
            self.start(ticket, work);
        }
    }

    fn start(&mut self, ticket: u64, work: Work) {
        if self.is_empty() {
            self.answered_us = clock::mono_us();
        }
        let backend = self.backend;
        let Work { plan, terms, style, job, scope } = work;
        match plan {
            Plan::One(key, op, shape) if job.is_none() && scope.is_none() && !paged_read::is_whole(&op) => {
                let mutation = !op.is_read();
                let read = matches!(op, Op::Get | Op::HashGet { .. }).then(|| (key.clone(), op.clone(), terms));
                let tag = RequestTag { style, read, phases: Phases::default() };
                let reply = self.mailbox.send(PendingReply { ticket, shape, style: tag, mutation });
                if mutation && terms.op_id.is_none() && self.hung_up.has_given_up() {
                    let result = Err(RequestError::given_up());
                    return reply.answer(Response { result, receipt: Receipt::default() });
                }
                backend.submit_with(request(backend, key, op, &terms, 0), reply);
            }
            plan => {
                let backend = backend.clone();
                let budget = Budget::new(self.value_bytes_max, self.hung_up.clone()).charged_to(self.memory.clone());
                let budget = budget.scanning(self.client.scope()).for_caller(self.client.caller());
                let done = async move {
                    let done = match job {
                        Some(job) => job(ticket, plan, budget).await,
                        None => execute(backend, ticket, plan, terms, budget).await,
                    };
                    Finished { done, style }
                };
                self.futures.push(Box::pin(in_scope(scope, done)));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns true if the latest input was sent during an outage of this node by a client that has since disconnected.
    ///
    /// That client may have retried on another node and written again; executing the old command now would overwrite
    /// the newer write. A client that is still connected is delayed by at most [`FIN_DELAY_MAX`], once per outage.
    async fn was_abandoned<B: Backend>(&mut self, backend: &B) -> bool {
        let Some(outage) = backend.last_away() else { return false };
        let since_us = Some(outage.since_us);
        if self.checked_outage_us.replace(outage.since_us) == since_us {
            return false;
        }
        // After a partition the retransmitted data arrives first, and the FIN follows only once that data is
        // acknowledged.
        let wait = if outage.lasted_us >= PARTITION_MIN_US { FIN_DELAY_MAX } else { Duration::ZERO };
        self.reaches_eof(wait).await
    }

    /// Returns true if the client's input ends within `wait` and within one more buffer of data.
    async fn reaches_eof(&mut self, wait: Duration) -> bool {
        let ends = unconstrained(poll_fn(|context| {
            while self.buffer.len() < READ_BYTES_MAX {
                match ready!(self.poll_read(context)) {
                    Ok(count) if count > 0 => {}
                    _ => return Poll::Ready(true),
                }
            }
            Poll::Ready(false)
        }));
        tokio::time::timeout(wait, ends).await.unwrap_or(false)
    }

    /// Starts the complete commands in the buffer until a limit is reached.
    fn dispatch<B: Backend>(&mut self, backend: &B, started: &mut Vec<(u64, Work)>) {
        self.observer.tick();
        self.blocked = false;
        let (mut count, mut window, mut is_paced) = (0, None, false);
        let is_overflowing = !self.session.closing && self.reject_overflow();
        while !self.session.closing && !is_overflowing {
            if self.is_full() {
                self.blocked = true;
                break;
            }
            if let Some((resolved, style)) = self.held.take() {
                self.run_command(resolved, style, backend, started);
                count += 1;
                continue;
            }
            if self.must_pace(backend, &mut window) {
                (self.blocked, is_paced) = (true, true);
                break;
            }
            match self.parser.next(&mut self.buffer, self.session.authenticated) {
                Ok(Some(command)) => {
                    let queue_bytes = command.weight();
                    let style =
                        ReplyStyle { version: self.session.version, silent: self.is_silent(), queue_bytes, slot: None };
                    let has_waited = self.backpressure.end_command();
                    let resolved = match command.is_discarded() {
                        true => Err(memory::exhausted().into()),
                        false => dispatch::resolve(command, &self.session, backend),
                    };
                    match resolved {
                        // The client may have timed out and retried elsewhere. Check for that before running it.
                        Ok(resolved) if has_waited => {
                            self.held = Some((resolved, style));
                            (self.was_delayed, self.blocked) = (true, true);
                            break;
                        }
                        Ok(resolved) if resolved.is_barrier() && !self.queue.is_empty() => {
                            self.held = Some((resolved, style));
                        }
                        Ok(resolved) => {
                            self.run_command(resolved, style, backend, started);
                            count += 1;
                        }
                        Err(refusal) => {
                            self.session.reply_mode.skipped();
                            self.transaction.note_refusal(&self.session);
                            self.answer(Frame::Error(refusal), style);
                        }
                    }
                }
                Ok(None) => {
                    self.pacing.record_drained();
                    if !self.read_ahead.give(&mut self.buffer) {
                        break;
                    }
                }
                Err(error) => {
                    let style = ReplyStyle { version: self.session.version, silent: false, queue_bytes: 0, slot: None };
                    self.answer(Frame::error(error.to_string()), style);
                    self.session.closing = true;
                }
            }
        }
        self.pacing.set_held(is_paced);
        if count > 0 {
            self.server.commands_total.fetch_add(count, Ordering::Relaxed);
            self.session.client.active_ms.store(backend.wall_ms(), Ordering::Relaxed);
        }
        if self.session.closing {
            self.buffer = BytesMut::new();
            self.read_ahead.clear();
        }
    }

    fn is_full(&self) -> bool {
        let pipeline_max = self.server.options.pipeline_max.max(1);
        let pipeline_max =
            if self.session.authenticated { pipeline_max } else { pipeline_max.min(UNAUTHENTICATED_PIPELINE_MAX) };
        self.exclusive
            || self.awaited.is_some()
            || (self.held.is_some() && !self.queue.is_empty())
            || self.queue.len() >= pipeline_max
            || self.out.len() >= self.out_bytes_high()
            || self.queue_bytes >= QUEUE_BYTES_MAX
            || (!self.queue.is_empty() && self.queue.len().saturating_mul(self.reply_estimate) >= IN_FLIGHT_BYTES_MAX)
            || self.is_throttled()
    }

    fn out_bytes_high(&self) -> usize {
        if self.session.authenticated { OUT_BYTES_HIGH } else { UNAUTHENTICATED_OUT_BYTES_HIGH }
    }

    /// Returns true if dispatching can resume although there is no output to write.
    ///
    /// This happens when suppressed replies (`CLIENT REPLY`) leave the queue. No event would wake the task then: no
    /// response is due, and the stream is not read while commands are waiting. Rejecting an overflowed pipeline can
    /// always resume.
    fn can_resume(&self) -> bool {
        self.blocked && (self.overflow.is_some() || (self.out.is_empty() && !self.is_full() && !self.pacing.is_held()))
    }

    fn is_silent(&mut self) -> bool {
        match self.session.reply_mode {
            ReplyMode::On => false,
            ReplyMode::Off | ReplyMode::Skipping => true,
            ReplyMode::SkipNext => {
                self.session.reply_mode = ReplyMode::Skipping;
                true
            }
        }
    }

    fn run_command<B: Backend>(
        &mut self,
        resolved: Resolved,
        mut style: ReplyStyle,
        backend: &B,
        started: &mut Vec<(u64, Work)>,
    ) {
        let barrier = resolved.is_barrier();
        let (prepared, extra) = self.prepare(resolved, style.queue_bytes, backend);
        // `HELLO` replies in the version it selected, and `CLIENT REPLY` in the mode it selected.
        style.version = self.session.version;
        match self.session.reply_mode {
            ReplyMode::On => style.silent = false,
            // The command that selects `OFF` or `SKIP` gets no reply either.
            ReplyMode::Off | ReplyMode::SkipNext => style.silent = true,
            ReplyMode::Skipping => self.session.reply_mode.skipped(),
        }
        style.silent |= matches!(extra, Extra::Pushed);
        let job = match extra {
            Extra::Unit(unit, terms) => return self.queue_unit(unit, terms, style, backend, started),
            Extra::Job(job) => Some(job),
            Extra::None | Extra::Pushed => None,
        };
        match prepared {
            Err(refusal) => match access::take_deferred(&self.session.client, &refusal) {
                Some(work) => self.awaited = Some((work, style)),
                None => self.answer(Frame::Error(refusal), style),
            },
            Ok(Prepared { plan: Plan::Now(frame), .. }) if job.is_none() => self.answer(frame, style),
            Ok(Prepared { plan, .. }) if self.lacks_memory_for(&plan) => {
                self.answer(error::frame(&memory::exhausted()), style)
            }
            Ok(Prepared { plan, terms }) => {
                style.slot = redirect::slot_of(&plan);
                if let Some(moved) = redirect::moved(backend, style.slot) {
                    return self.answer(moved, style);
                }
                if let Some(error) = self.pacing.shed_error() {
                    return self.answer(error::frame(&error), style);
                }
                if matches!(&plan, Plan::One(_, op, _) if op.is_read()) {
                    self.pacing.record_read();
                }
                self.cluster_client.record_command(style.slot);
                self.exclusive = barrier;
                let touched = plan.touched();
                self.queue_bytes += style.queue_bytes;
                let is_single = job.is_none() && matches!(&plan, Plan::One(_, op, _) if !paged_read::is_whole(op));
                let scope = self.observer.enqueue(self.next_ticket(), !is_single);
                started.extend(self.queue.push_work(Work { plan, terms, style, job, scope }, touched));
            }
        }
    }

    /// Returns `Ready` when the awaited command has finished and its reply is queued.
    fn poll_awaited(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((work, _)) = &mut self.awaited else { return Poll::Pending };
        let finish = ready!(work.as_mut().poll(context));
        if let Some((_, mut style)) = self.awaited.take() {
            let frame = finish(&mut self.session).unwrap_or_else(Frame::Error);
            style.version = self.session.version;
            self.answer(frame, style);
        }
        Poll::Ready(())
    }

    /// Returns the ticket that the next queued command gets.
    fn next_ticket(&self) -> u64 {
        self.queue.first_ticket() + self.queue.len() as u64
    }

    /// Queues a reply that needed no request.
    fn answer(&mut self, frame: Frame, mut style: ReplyStyle) {
        self.observer.answer(&frame);
        let bytes = frame.weight();
        let (frame, bytes) = self.limit_reply(frame, bytes, true);
        style.queue_bytes = bytes;
        self.queue_bytes += bytes;
        self.queue.push_answer(QueuedReply { frame, style, receipt: None, mutation: false, bytes: 0 });
    }

    /// Handles the response to a single-request command.
    fn receive<B: Backend>(&mut self, delivered: Delivered<RequestTag>, backend: &B, started: &mut Vec<(u64, Work)>) {
        let (PendingReply { ticket, shape, style: RequestTag { style, read, phases }, mutation }, response) = delivered;
        let response = response.unwrap_or_else(|| backend.lost(mutation));
        if let Some(group) = self.groups.remove(&ticket) {
            return self.finish_group(group, (ticket, shape, style), response, phases, started);
        }
        let bytes = response.result.as_ref().map_or(0, reply_bytes);
        if let Some((key, op, terms)) = read
            && ticket != self.queue.first_ticket()
            && !self.can_hold(bytes, Threshold::Throttle)
        {
            // The command stays unfinished, so later writes to its key still wait for it.
            self.reply_estimate = self.reply_estimate.max(bytes);
            self.deferred
                .insert(ticket, Work { plan: Plan::One(key, op, shape), terms, style, job: None, scope: None });
            return;
        }
        let done = Done { ticket, frame: shape.frame(response.result), receipt: Some((response.receipt, 1)), mutation };
        self.finish(Finished { done, style }, phases, started);
    }

    /// Returns a deferred read if its reply is the next to send and the client has read the earlier ones.
    fn next_deferred(&mut self) -> Option<(u64, Work)> {
        if self.out.len() >= self.out_bytes_high() {
            return None;
        }
        self.deferred.remove_entry(&self.queue.first_ticket())
    }

    /// Records a finished command and appends the commands that it unblocks to `started`.
    fn finish(&mut self, finished: Finished, phases: Phases, started: &mut Vec<(u64, Work)>) {
        self.observer.finish(&finished.done, phases);
        let Finished { done: Done { ticket, frame, receipt, mutation }, style } = finished;
        self.pacing.record_response();
        let weight = frame.weight();
        self.reply_estimate = weight.max(self.reply_estimate - self.reply_estimate / 8);
        let is_next = ticket == self.queue.first_ticket();
        let (frame, bytes) = if mutation { (frame, weight) } else { self.limit_reply(frame, weight, is_next) };
        self.reply_bytes += bytes;
        // Charge a large reply now, so that it counts against the other replies of this batch.
        if bytes > READ_BYTES_MAX {
            self.charge();
        }
        let answer = QueuedReply { frame, style, receipt, mutation, bytes };
        self.queue.finish(ticket, answer, |ticket, work| started.push((ticket, work)));
        // A barrier command is alone in the queue, so any finished command ends the barrier.
        self.exclusive = false;
    }

    /// Encodes the finished replies at the front of the queue into the output buffer.
    fn encode_replies<B: Backend>(&mut self, backend: &B) {
        let mut has_written = false;
        self.encode_pushes(self.out_bytes_high());
        while self.out.len() < self.out_bytes_high() {
            let Some(mut answer) = self.queue.pop() else {
                let Some(error) = self.next_overflow_error() else { break };
                self.encode(error, self.session.version, backend);
                continue;
            };
            self.queue_bytes -= answer.style.queue_bytes;
            self.reply_bytes -= answer.bytes;
            if let Some((receipt, count)) = answer.receipt {
                if answer.mutation {
                    // The receipt of a degraded read may hide a write with fewer acknowledgements.
                    let is_uncertain = count > 1 && receipt.is_degraded();
                    self.session.reached.note(if is_uncertain { receipt.owners().min(1) } else { receipt.acks.len() });
                    self.recent_writes.note(answer.style.slot.filter(|_| count == 1), &receipt);
                }
                self.session.receipt = Some((receipt, count));
            }
            answer.frame = redirect::replace_refusal(backend, answer.style.slot, answer.frame);
            let is_unavailable = matches!(&answer.frame, Frame::Error(text) if failover::is_unavailable(text));
            has_written |= answer.mutation && !is_unavailable;
            if is_unavailable && !has_written && self.should_fail_over(backend) {
                tracing::debug!(
                    peer = self.session.client.peer,
                    "closing a cluster client's connection: node is cut off"
                );
                self.session.closing = true;
            } else if !answer.style.silent {
                self.encode(answer.frame, answer.style.version, backend);
            }
        }
        if has_written {
            self.cluster_client.record_write(backend.wall_ms());
        }
        self.out_peak = self.out_peak.max(self.out.len());
    }

    /// Appends a reply to the output buffer, with a retry prefix if that is enabled and applies.
    fn encode<B: Backend>(&mut self, mut frame: Frame, version: Version, backend: &B) {
        if let Frame::Error(text) = &mut frame
            && self.server.retry_prefixes
            && let Some(prefix) = failover::retry_prefix(text, || self.server.is_cut_off(backend))
        {
            *text = format!("{prefix} {text}").into();
        }
        frame.encode(version, &mut self.out);
    }

    /// Returns true if the connection should be closed in place of the "unavailable" error that was just dequeued.
    ///
    /// Other commands must not be in flight, because they might be applied. The session must have the default options,
    /// because a client that reconnects automatically would silently lose its own.
    fn should_fail_over<B: Backend>(&mut self, backend: &B) -> bool {
        let defaults = &self.server.options;
        !self.server.retry_prefixes
            && self.queue.is_empty()
            && self.overflow.is_none()
            && (self.session.consistency, self.session.timeout_ms) == (defaults.consistency, defaults.timeout_ms)
            && self.server.is_cut_off(backend)
            && self.cluster_client.record_rejection(backend, &self.session.client)
    }

    fn is_over(&self) -> bool {
        let quiet = self.queue.is_empty() && self.awaited.is_none() && self.out.is_empty() && !self.unflushed;
        quiet && (self.session.closing || (self.ended && self.held.is_none() && !self.blocked))
    }

    /// Returns `Ready` when the authentication deadline has passed. The deadline restarts after `RESET`.
    fn poll_auth_deadline(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.session.authenticated {
            self.auth_deadline = None;
            return Poll::Pending;
        }
        let wait = self.server.options.stranger_wait;
        let auth_deadline = self.auth_deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(wait)));
        ready!(auth_deadline.as_mut().poll(context));
        tracing::debug!(peer = self.session.client.peer, "closing a RESP connection that did not authenticate in time");
        Poll::Ready(())
    }

    /// Writes and reads as much as the stream allows. Returns `Ready` on any progress, with true if all output was
    /// flushed.
    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<bool>> {
        let mut progress = false;
        let mut wrote = false;
        while !self.out.is_empty() {
            match Pin::new(&mut self.stream).poll_write(context, &self.out)? {
                Poll::Ready(0) => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => {
                    self.out.advance(count);
                    self.unflushed = true;
                    self.backpressure.record_transfer(count);
                    self.read_ahead.moved();
                    progress = true;
                }
                Poll::Pending => break,
            }
        }
        if self.out.is_empty() && self.unflushed {
            if Pin::new(&mut self.stream).poll_flush(context)?.is_ready() {
                self.unflushed = false;
                wrote = true;
                progress = true;
            }
            if self.out_peak > READ_BYTES_MAX {
                (self.out, self.out_peak) = (BytesMut::new(), 0);
                self.charge();
            }
        }
        let watches_eof =
            self.watches_eof && self.exclusive && self.buffer.len() < READ_BYTES_MAX && self.read_ahead.bytes() == 0;
        if !self.ended && !self.session.closing && (!self.blocked || watches_eof) && !self.backpressure.is_waiting() {
            match self.poll_read(context)? {
                Poll::Ready(0) => {
                    self.ended = true;
                    progress = true;
                }
                Poll::Ready(_) => (self.has_new_input, progress) = (true, true),
                Poll::Pending => {}
            }
        }
        // The client is not reading, so no command can start: buffer its input. Unauthenticated clients get no such
        // buffer.
        let stuck = self.blocked && !self.out.is_empty() && !progress;
        if stuck
            && self.session.authenticated
            && !self.session.closing
            && let Poll::Ready(result) =
                self.read_ahead.poll_fill(&mut self.stream, context, &self.backpressure.account)
        {
            match result? {
                Filled::Read(count) => self.backpressure.record_transfer(count),
                Filled::Overflow => self.begin_overflow(),
            }
            progress = true;
        }
        if progress { Poll::Ready(Ok(wrote)) } else { Poll::Pending }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        // A large argument is read into one allocation that grows with the bytes received, not with the announced
        // length.
        let wanted = self.parser.wanted(self.buffer.len()).min(self.buffer.len().max(READ_BYTES_MAX));
        let spare = self.buffer.capacity() - self.buffer.len();
        if spare < wanted || spare < self.read_bytes / 2 {
            self.buffer.reserve(wanted.max(self.read_bytes));
        }
        let spare = self.buffer.capacity() - self.buffer.len();
        let count = {
            let read = pin!(self.stream.read_buf(&mut self.buffer));
            ready!(read.poll(context))?
        };
        self.backpressure.record_transfer(count);
        // Commands before authentication are short, so the read size does not grow for them.
        if count >= spare && self.read_bytes < READ_BYTES_MAX && self.session.authenticated {
            self.read_bytes *= 4;
        } else if count < self.read_bytes / 8 && self.read_bytes > READ_BYTES_MIN {
            self.read_bytes /= 2;
        }
        Poll::Ready(Ok(count))
    }
}
