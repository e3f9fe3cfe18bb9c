//! A lane's part in telemetry: it samples keys, times slow requests, and records the spans of traced requests.
//!
//! The shard knows nothing of traces, so the lane assigns an outgoing message to a traced request in four cases:
//! 1. The shard queued the message for the request's key while it handled that request or a reply to it.
//! 2. The message has the ticket of such a message, as a hedged read or a write to a fallback node does.
//! 3. The message has the request's operation ID.
//! 4. The message forwards a serial command on the request's key, or asks for a vote in its partition. Several commands
//!    share one round of votes, which belongs to the oldest traced one.
//!
//! Each such message gets a span on this node that ends with the reply, and carries that span's context to the peer.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use super::traced::{Asked, Outcome};
use crate::data::bundle::{COMMANDS_MAX, Work};
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, Request, Response};
use crate::host::clock;
use crate::host::reply::ReplyTo;
use crate::host::telemetry::{BatchHistory, BatchTime, Phases, Span, SpanKind, Telemetry, op_name};
use crate::node::effects::{Effects, Outgoing};
use crate::node::event::{ClientRequest, Received};
use crate::node::io::RequestTicket;
use crate::wire::levels::{LevelBody, LevelMessage};
use crate::wire::message::{Body, Role, Ticket};
use crate::wire::shard_message::Message;
use crate::wire::trace::{TraceContext, TracedTicket};
use crate::wire::write_batch::{Part, WriteBatch};

/// The most requests, and the most messages to peers, that one lane traces at a time.
const OPEN_MAX: usize = 1_024;
/// A span that is still open after this long is ended as unanswered.
const CALL_US_MAX: u64 = 10_000_000;
const SERVED_US_MAX: u64 = 60_000_000;
const SWEEP_US: u64 = 1_000_000;
/// A request gets a breakdown into phases only if it takes at least `1 / TIMED_DIVISOR` of the slow log's threshold. A
/// faster request cannot explain why its command was slow: nearly all of that time was spent in the frontend.
const TIMED_DIVISOR: u64 = 8;

/// Identifies a request that this lane serves.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Origin {
    Client(RequestTicket),
    Peer(NodeId, Ticket),
}

/// A traced request that this lane serves, as its coordinator or as a replica.
struct Served {
    span: Span,
    /// The monotonic time at which the request's first batch began.
    started_us: u64,
    key: Option<Key>,
    op_id: Option<OpId>,
    /// The operation IDs that the writes of a bundle may have.
    bundled: Vec<OpId>,
    /// The partition of a request that this lane coordinates, leads or forwards, and true if the request is serial.
    place: Option<(Partition, bool)>,
}

/// A traced message that awaits a peer's reply.
struct Call {
    span: Span,
    origin: Origin,
}

/// The traced request on whose behalf the shard handles an input, and the number of queued messages before that input.
#[derive(Clone, Copy)]
pub(super) struct Cause {
    origin: Origin,
    sends: usize,
}

pub(super) struct Observer {
    telemetry: Arc<Telemetry>,
    batches: BatchHistory,
    served: HashMap<Origin, Served>,
    /// The traced request behind each ticket (ID of a message to a peer) that this lane's coordinator has issued.
    tickets: HashMap<Ticket, Origin>,
    /// The traced requests that this lane coordinates, by operation ID.
    op_ids: HashMap<OpId, Origin>,
    calls: HashMap<(NodeId, Ticket), Call>,
    sweep_us: u64,
}

fn bundled_ids(request: &Request) -> Vec<OpId> {
    let (Some(bundle), Some(op_id)) = (request.bundle(), request.op_id) else { return Vec::new() };
    match &bundle.work {
        Work::Commands(commands) => commands.iter().filter_map(|command| command.op_id).collect(),
        Work::Script { .. } => (0..COMMANDS_MAX).map(|index| op_id.of_command(index)).collect(),
    }
}

impl Observer {
    pub(super) fn new(telemetry: Arc<Telemetry>) -> Self {
        Self {
            telemetry,
            batches: BatchHistory::default(),
            served: HashMap::new(),
            tickets: HashMap::new(),
            op_ids: HashMap::new(),
            calls: HashMap::new(),
            sweep_us: 0,
        }
    }

    /// Observes a client's request just before the shard handles it; `batch_us` is the start of the current batch. If
    /// the result is `Some`, the caller passes it to [`Observer::attribute`] after the shard has handled the request.
    #[inline]
    pub(super) fn start_client(
        &mut self,
        ClientRequest { ticket, request, .. }: &ClientRequest,
        is_serial: bool,
        reply: &ReplyTo,
        batch_us: u64,
        out: &Effects,
    ) -> Option<Cause> {
        self.telemetry.sample_key(*ticket, &request.key, batch_us);
        if !self.telemetry.is_tracing() {
            return None;
        }
        let span = Span::start("coordinate".into(), SpanKind::Internal, Some(reply.trace()?), reply.arrived_us());
        self.coordinate(Origin::Client(*ticket), span, (request, is_serial), batch_us, out)
    }

    pub(super) fn sample_key(&self, ticket: RequestTicket, key: &Key, batch_us: u64) {
        self.telemetry.sample_key(ticket, key, batch_us);
    }

    /// Returns where a request has spent its time, if it was slow enough to matter.
    #[inline]
    pub(super) fn phases(&self, response: &Response, arrived_us: u64, started_us: u64, now_us: u64) -> Option<Phases> {
        let is_timed = now_us.saturating_sub(arrived_us) >= self.telemetry.slow_log().threshold_us() / TIMED_DIVISOR;
        is_timed.then(|| self.batches.phases(arrived_us, started_us, now_us, response.receipt.fsynced() > 0))
    }

    /// Observes the response to a client's request, whose first batch began at `started_us`.
    #[inline]
    pub(super) fn finish_client(
        &mut self,
        ticket: RequestTicket,
        reply: &mut ReplyTo,
        response: &Response,
        started_us: u64,
        now_us: u64,
    ) {
        if let Some(phases) = self.phases(response, reply.arrived_us(), started_us, now_us) {
            reply.record_phases(phases);
        }
        if !self.served.is_empty() {
            self.end_served(Origin::Client(ticket), Outcome::Response(response), now_us);
        }
    }

    /// Observes a peer's message before the shard handles it. `traced` lists the trace contexts in the message's frame.
    /// If the result is `Some`, the caller passes it to [`Observer::attribute`] once the message has been handled.
    #[inline]
    pub(super) fn receive(
        &mut self,
        &Received { from, arrived_us, ref message, .. }: &Received,
        traced: Option<&[TracedTicket]>,
        batch_us: u64,
        out: &Effects,
    ) -> Option<Cause> {
        if traced.is_none() && self.calls.is_empty() {
            return None;
        }
        if let Some((ticket, outcome)) = Outcome::of(message) {
            let Call { span, origin } = self.calls.remove(&(from, ticket))?;
            self.telemetry.export(span, outcome.error(), arrived_us);
            return Some(Cause { origin, sends: out.sends.len() });
        }
        let asked = Asked::of(message).filter(|_| self.telemetry.is_tracing())?;
        let parent = traced?.iter().find(|traced| traced.ticket == asked.ticket)?.parent;
        let origin = Origin::Peer(from, asked.ticket);
        let mut span = Span::start(asked.names.1.into(), SpanKind::Server, Some(parent), arrived_us);
        if let Some(request) = asked.forwarded {
            return self.coordinate(origin, span, (request, asked.is_serial), batch_us, out);
        }
        if let Some(Body::Replicate { role: Role::StandInFor(owner), .. }) = message.main_body() {
            span.set("tidewater.hint_for", self.telemetry.view().name_of(*owner));
        }
        self.serve(
            origin,
            Served {
                span,
                started_us: batch_us,
                key: asked.key.cloned(),
                op_id: None,
                bundled: Vec::new(),
                place: None,
            },
        );
        None
    }

    fn coordinate(
        &mut self,
        origin: Origin,
        mut span: Span,
        (request, is_serial): (&Request, bool),
        batch_us: u64,
        out: &Effects,
    ) -> Option<Cause> {
        span.set("tidewater.operation", op_name(request));
        let partition = self.telemetry.view().partition_of(&request.key.bytes);
        span.set("tidewater.partition", u64::from(partition.0));
        self.telemetry.describe_key(&mut span, &request.key.bytes);
        let (key, place) = (Some(request.key.clone()), Some((partition, is_serial)));
        let served =
            Served { span, started_us: batch_us, key, op_id: request.op_id, bundled: bundled_ids(request), place };
        self.serve(origin, served).then_some(Cause { origin, sends: out.sends.len() })
    }

    /// Opens the span of a request. Returns false if too many are open.
    fn serve(&mut self, origin: Origin, served: Served) -> bool {
        if self.served.len() >= OPEN_MAX {
            self.telemetry.count_dropped_span();
            return false;
        }
        self.op_ids.extend(served.op_id.iter().chain(&served.bundled).map(|op_id| (*op_id, origin)));
        self.served.insert(origin, served);
        true
    }

    /// Assigns to a traced request the messages that the shard has queued for it since `cause` was taken.
    pub(super) fn attribute(&mut self, cause: Cause, out: &Effects) {
        let Some(served) = self.served.get(&cause.origin) else { return };
        for asked in out.sends.iter().skip(cause.sends).filter_map(|send| Asked::of(&send.message)) {
            // Finishing one write can start the next one that waits for the same key.
            if asked.key == served.key.as_ref() && asked.op_id.is_none_or(|op_id| Some(op_id) == served.op_id) {
                self.tickets.insert(asked.ticket, cause.origin);
            }
        }
    }

    /// Takes the writes of traced requests out of their batches, because a trace context belongs to one message. All writes
    /// keep their order, because a marker and a stored reply must arrive ahead of their write.
    #[inline]
    pub(super) fn separate_traced_writes(&self, sends: &mut Vec<Outgoing>) {
        if self.op_ids.is_empty() {
            return;
        }
        let is_traced = |part: &Part| {
            part.writes.iter().any(|write| write.delta.op_id.is_some_and(|op_id| self.op_ids.contains_key(&op_id)))
        };
        for send in std::mem::take(sends) {
            let Some(LevelBody::Writes(batch)) = send.message.level() else {
                sends.push(send);
                continue;
            };
            for run in Vec::from_iter(batch.parts()).chunk_by(|one, next| !is_traced(one) && !is_traced(next)) {
                let message = if is_traced(&run[0]) {
                    run[0].alone()
                } else {
                    let writes = run.iter().flat_map(|part| part.writes).cloned().collect();
                    let body = LevelBody::Writes(WriteBatch { first: batch.first, writes });
                    Message::from(LevelMessage { partition: run[0].partition(), body })
                };
                sends.push(Outgoing { to: send.to, epoch: send.epoch, traffic: send.traffic, message });
            }
        }
    }

    /// Observes the messages of a frame for `to`, and returns the trace contexts that the frame should carry.
    #[inline]
    pub(super) fn send(&mut self, to: NodeId, messages: &[Message]) -> Option<Vec<TracedTicket>> {
        if self.served.is_empty() { None } else { Some(self.trace_frame(to, messages)).filter(|it| !it.is_empty()) }
    }

    fn trace_frame(&mut self, to: NodeId, messages: &[Message]) -> Vec<TracedTicket> {
        let now_us = clock::mono_us();
        let mut traced = Vec::new();
        for message in messages {
            if let Some(asked) = Asked::of(message)
                && let Some(parent) = self.call(to, &asked, now_us)
            {
                traced.push(TracedTicket { ticket: asked.ticket, parent });
            }
        }
        traced
    }

    /// Opens the span of a message to `to` if the message belongs to a traced request, and returns its context.
    fn call(&mut self, to: NodeId, asked: &Asked<'_>, now_us: u64) -> Option<TraceContext> {
        if let Some(call) = self.calls.get(&(to, asked.ticket)) {
            return Some(call.span.context());
        }
        let origin = self.tickets.get(&asked.ticket).or_else(|| self.op_ids.get(&asked.op_id?));
        let origin = *origin.or_else(|| self.serial_origin(asked)).or_else(|| self.round_origin(asked))?;
        let parent = self.served.get(&origin)?.span.context();
        if self.calls.len() >= OPEN_MAX {
            self.telemetry.count_dropped_span();
            return None;
        }
        let view = self.telemetry.view();
        let mut span = Span::start(asked.names.0.into(), SpanKind::Client, Some(parent), now_us);
        span.set("tidewater.peer", view.name_of(to));
        let context = span.context();
        self.calls.insert((to, asked.ticket), Call { span, origin });
        Some(context)
    }

    /// Returns the newest traced request about whose partition a round asks.
    fn round_origin(&self, asked: &Asked<'_>) -> Option<&Origin> {
        let is_for =
            |served: &Served| asked.probed.iter().any(|(partition, _)| served.place == Some((*partition, false)));
        let requests = self.served.iter().filter(|(_, served)| is_for(served));
        requests.max_by_key(|(_, served)| served.started_us).map(|(origin, _)| origin)
    }

    /// Returns the oldest traced serial command for which `asked` may have been sent.
    fn serial_origin(&self, asked: &Asked<'_>) -> Option<&Origin> {
        let is_for = |served: &Served| {
            asked.is_serial
                && served.place == Some((asked.partition, true))
                && asked.key.is_none_or(|key| served.key.as_ref() == Some(key) && served.op_id == asked.op_id)
        };
        let commands = self.served.iter().filter(|(_, served)| is_for(served));
        commands.min_by_key(|(_, served)| served.started_us).map(|(origin, _)| origin)
    }

    /// Returns the replies to peers' traced requests among `sends`. The caller passes them to [`Observer::finish_peers`]
    /// after it has sent the batch's frames, because a forwarded request may send its writes in that same batch.
    #[inline]
    pub(super) fn answered_peers(&self, sends: &[Outgoing]) -> Option<Vec<(NodeId, Message)>> {
        if self.served.is_empty() {
            return None;
        }
        let is_traced = |send: &&Outgoing| {
            Outcome::of(&send.message)
                .is_some_and(|(ticket, _)| self.served.contains_key(&Origin::Peer(send.to, ticket)))
        };
        Some(sends.iter().filter(is_traced).map(|send| (send.to, send.message.clone())).collect())
    }

    pub(super) fn finish_peers(&mut self, answers: &[(NodeId, Message)]) {
        for (to, message) in answers {
            if let Some((ticket, outcome)) = Outcome::of(message) {
                self.end_served(Origin::Peer(*to, ticket), outcome, clock::mono_us());
            }
        }
    }

    fn end_served(&mut self, origin: Origin, outcome: Outcome<'_>, now_us: u64) {
        let Some(Served { mut span, started_us, op_id, bundled, .. }) = self.served.remove(&origin) else { return };
        for op_id in op_id.into_iter().chain(bundled) {
            self.op_ids.remove(&op_id);
        }
        self.tickets.retain(|_, owner| *owner != origin);
        let is_durable = match outcome {
            Outcome::Response(response) => response.receipt.acks.iter().any(|ack| ack.fsynced),
            outcome => matches!(outcome, Outcome::Stored { fsynced: true } | Outcome::Voted),
        };
        span.set_phases(self.batches.phases(span.start_us(), started_us, now_us, is_durable));
        match outcome {
            Outcome::Response(response) => span.set_receipt(&response.receipt, &self.telemetry.view()),
            Outcome::Stored { fsynced } => span.set("tidewater.fsynced", fsynced),
            Outcome::Read { rows } => span.set("tidewater.rows", rows),
            Outcome::Voted | Outcome::Failed(_) => {}
        }
        self.telemetry.export(span, outcome.error(), now_us);
    }

    /// Records the timing of a batch, before its output is sent.
    #[inline]
    pub(super) fn record_batch(&mut self, time: BatchTime) {
        self.batches.record(time);
        if !(self.served.is_empty() && self.calls.is_empty()) && time.began_us >= self.sweep_us {
            self.sweep(time.committed_us);
        }
    }

    /// Records the monotonic times of an fsync, before the output that waited for it is sent.
    pub(super) fn record_fsync(&mut self, time_us: Range<u64>) {
        self.batches.fsync_us = time_us;
    }

    /// Ends the spans of messages and requests that were never answered.
    fn sweep(&mut self, now_us: u64) {
        const NO_REPLY: &str = "NOREPLY";
        self.sweep_us = now_us + SWEEP_US;
        for (_, call) in self.calls.extract_if(|_, call| call.span.start_us() + CALL_US_MAX <= now_us) {
            self.telemetry.export(call.span, Some(NO_REPLY), now_us);
        }
        let lost = self.served.iter().filter(|(_, served)| served.started_us + SERVED_US_MAX <= now_us);
        for origin in lost.map(|(origin, _)| *origin).collect::<Vec<_>>() {
            self.end_served(origin, Outcome::Failed(NO_REPLY), now_us);
        }
    }
}
