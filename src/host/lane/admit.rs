//! Applies admission control to a lane's requests: starts them, queues them or refuses them.

use std::hash::{Hash, Hasher};
use std::mem::discriminant;
use std::sync::Arc;

use super::outbound::reply_payload_bytes;
use super::prefetch::Waiting;
use super::streams::LARGE_CLASS;
use super::{BATCH_INPUTS_MAX, BATCH_US_MAX, Lane};
use crate::data::clock::Now;
use crate::data::failure::{Busy, Overload};
use crate::data::id::{NodeId, OpId};
use crate::data::op::{Key, Request, RequestError, Response};
use crate::data::terms::Terms;
use crate::host::admission::{ClientKind, ClientQueue, ConcurrencyLimit, LARGE_BYTES, LargeReads, Slot};
use crate::host::call::Part;
use crate::host::clock;
use crate::host::fast_hash::{FastHasher, FastMap};
use crate::host::reply::{Answered, Requester, has_given_up, reply_bytes};
use crate::host::request_metrics::{InFlight, RequestMetrics};
use crate::node::effects::{ClientReply, Effects};
use crate::node::event::{ClientRequest, Event, Received, ticket_in_call};
use crate::node::io::Traffic;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::message::{Body, Refusal, Ticket};
use crate::wire::shard_message::Message;

/// While requests are waiting to start, the shard's task checks this often whether they have expired or may start.
const POLL_US: u64 = 5_000;
/// If a shard's task has not checked its waiting requests for this long, it was stalled, and that time does not count
/// as queueing delay.
const STALL_US: u64 = 250_000;
/// A read with a large expected reply does not start while more than this many bytes wait to be sent on the link that
/// would carry the reply.
const LINK_BYTES_MAX: usize = 8 << 20;
/// How long a read from a coordinator may be queued on this replica because its expected reply is large. Such a read
/// carries no timeout of its own, so this equals the default request timeout. A coordinator with more time asks again.
const REPLICA_READ_WAIT_US: u64 = 2_000_000;
/// The reply bytes reserved for a peer's read are released if the read has had no reply for this long, as happens to a
/// duplicate that the shard ignored.
const PEER_READ_US_MAX: u64 = 30_000_000;
/// This many requests of a call share one place under the concurrency limit.
const PARTS_PER_SLOT: usize = 16;

const SHED: &str = "the node is overloaded and the request waited too long; it was not executed";
pub(super) const TOO_MANY_LARGE_READS: &str = "too many large values are being read; the request was not executed";

/// The state with which one lane (the task that runs one shard) decides whether to start, queue or refuse requests.
pub(super) struct Admission {
    limit: ConcurrencyLimit,
    queue: ClientQueue<Pending>,
    large: LargeReads<LargeRead>,
    /// Reads running on behalf of peers, with the monotonic time at which each started.
    peer_reads: FastMap<(NodeId, Ticket), (RunningRead, u64)>,
    /// The shard's request metrics, through which its concurrency limit is published to the frontends.
    metrics: Arc<RequestMetrics>,
    /// The monotonic time of the next check for expired requests.
    poll_us: u64,
    /// The monotonic time at which the queue of waiting client requests was last used. A long gap means that the
    /// shard's task was stalled, and is added to `stalled_us`.
    queue_used_us: u64,
    stalled_us: u64,
    /// The duration of the latest fsync since the concurrency limit was last adjusted, or 0 if there was none.
    pub(super) fsync_us: u64,
}

/// A client request that has not started.
struct Pending {
    request: Request,
    requester: Requester,
}

/// A read with a large expected reply that waits until fewer reply bytes are in flight.
enum LargeRead {
    Client(Pending),
    Peer(Received),
}

/// A client request that the shard is running.
pub(super) struct RunningRequest {
    recipient: Recipient,
    /// The monotonic time at which the batch that started the request began.
    started_us: u64,
    /// The request's place under the shard's concurrency limit. `None` for a read with a large expected reply, which is
    /// limited by reply bytes instead.
    slot: Option<Slot>,
    /// The state that tracks and reserves a read's reply size. `None` for a mutation.
    read: Option<RunningRead>,
}

enum Recipient {
    Single(Requester),
    Call(Part, InFlight),
}

#[derive(Clone, Copy)]
struct RunningRead {
    fingerprint: u64,
    reserved_bytes: usize,
}

impl Pending {
    fn is_cancelled(&self) -> bool {
        self.requester.is_cancelled(self.request.is_read())
    }
}

impl RunningRequest {
    pub(super) fn is_cancelled(&self) -> bool {
        match &self.recipient {
            Recipient::Single(requester) => requester.is_cancelled(self.read.is_some()),
            Recipient::Call(part, _) if self.read.is_some() => part.is_gone(),
            Recipient::Call(part, in_flight) => has_given_up(part, in_flight),
        }
    }
}

impl Admission {
    pub(super) fn new(metrics: Arc<RequestMetrics>) -> Self {
        Self {
            limit: ConcurrencyLimit::new(),
            queue: ClientQueue::new(),
            large: LargeReads::new(),
            peer_reads: FastMap::default(),
            metrics,
            poll_us: 0,
            queue_used_us: 0,
            stalled_us: 0,
            fsync_us: 0,
        }
    }

    /// Returns the monotonic time at which the shard's task must next check its waiting requests: 0 if a queued request
    /// can start now, `u64::MAX` if none is waiting.
    pub(super) fn poll_timeout(&self) -> u64 {
        match (self.queue.is_empty(), self.large.is_empty()) {
            (true, true) => u64::MAX,
            (false, _) if self.limit.has_free_slot() => 0,
            _ => self.poll_us,
        }
    }

    /// Converts `now_us` to the clock by which queueing delay is measured. This clock stops while the shard's task is
    /// stalled, because a pause of the process is not overload. A client that may retry elsewhere is still held to its
    /// real deadline.
    fn queue_time_us(&mut self, now_us: u64) -> u64 {
        let gap_us = now_us.saturating_sub(std::mem::replace(&mut self.queue_used_us, now_us));
        if gap_us >= STALL_US && !self.queue.is_empty() {
            self.stalled_us += gap_us;
        }
        now_us - self.stalled_us
    }

    /// Records the time that the shard's task spent preparing one batch.
    pub(super) fn record_batch(&mut self, took_us: u64) {
        self.limit.record_batch(took_us);
    }

    /// Releases the resources of a client request finished by the batch that began at `batch_us`.
    fn finish(&mut self, running: RunningRequest, response: &Response, batch_us: u64) -> Recipient {
        if let Some(slot) = running.slot {
            self.limit.release(slot, response.result.is_ok(), batch_us);
        }
        if let Some(read) = running.read {
            self.finish_read(read, response.result.as_ref().ok().map(reply_bytes));
        }
        running.recipient
    }

    /// If `message`, sent to the peer `to`, answers a read by that peer, releases the reply bytes reserved for the
    /// read. Returns false if it answers no such read.
    pub(super) fn finish_peer_read(&mut self, to: NodeId, message: &Message) -> bool {
        let Some(Body::ForwardReply { ticket, .. } | Body::ReadReply { ticket, .. }) = message.body() else {
            return false;
        };
        let Some((read, _)) = self.peer_reads.remove(&(to, *ticket)) else { return false };
        self.finish_read(read, reply_payload_bytes(message));
        true
    }

    /// Records the reply size of a finished read and releases the bytes reserved for it. `bytes` is the size of the
    /// reply, or `None` if the read failed.
    fn finish_read(&mut self, read: RunningRead, bytes: Option<usize>) {
        if let Some(bytes) = bytes {
            self.large.record(read.fingerprint, bytes);
        }
        if read.reserved_bytes > 0 {
            self.large.release(read.reserved_bytes);
            self.poll_us = 0;
        }
    }
}

impl Lane {
    /// Starts a client's request if the shard is below its concurrency limit and no other request is queued, and queues
    /// it otherwise.
    pub(super) fn admit_client(
        &mut self,
        now: Now,
        request: Request,
        requester: Requester,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let client = Pending { request, requester };
        // Both kinds skip the queue: a failed lane refuses the request, and a serial unit blocks its partition.
        if self.core.failure().is_some() || client.requester.continues_unit() {
            return self.start_client(now, client, 0, None, overlay, out);
        }
        let mut may_start = self.admission.queue.is_empty() && self.admission.limit.has_free_slot();
        if let Some(terms) = &client.requester.terms {
            // The shard measures a reply's age at `now`, so a read that arrived later waits for the next batch.
            may_start &= terms.max_age_ms.is_none() || client.requester.reply.arrived_us() <= now.mono_us;
        }
        // A transaction or script that has begun holds its key, and shedding a command would leave it half done.
        if may_start || client.request.continues_unit() {
            return self.start_or_defer(now, client, 0, overlay, out);
        }
        let kind = if client.requester.reply.is_sole() { ClientKind::Waiting } else { ClientKind::Retrying };
        let timeout_us = client.request.timeout_us;
        let queue_time_us = self.admission.queue_time_us(now.mono_us);
        self.admission.queue.push(kind, client, timeout_us, queue_time_us);
        Ok(())
    }

    /// Starts the requests of a call, and leaves those that do not fit into this batch for the next.
    pub(super) fn admit_call(
        &mut self,
        now: Now,
        parts: Vec<(Request, Part, InFlight)>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (mut parts, mut started) = (parts.into_iter(), 0);
        while let Some(part) = parts.next() {
            self.taken += 1;
            let result = self.admit_part(now, part, &mut started, overlay, out);
            // After an error, the next batch refuses the remaining requests, so that their outcome is known.
            if result.is_err() || self.is_batch_full(overlay) {
                self.rest_of_call.extend(parts);
                return result;
            }
        }
        Ok(())
    }

    /// Starts a request after `started` others of its call. One that must wait, or is traced, continues as a single request.
    fn admit_part(
        &mut self,
        now: Now,
        (request, part, in_flight): (Request, Part, InFlight),
        started: &mut usize,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if let Some(miss) = self.find_request_miss(now, &request, overlay) {
            self.park(miss, Waiting::Request(request, Requester::of_part(part, in_flight)), 0);
            return Ok(());
        }
        let read = request_fingerprint(&request).map(|fingerprint| RunningRead { fingerprint, reserved_bytes: 0 });
        let needs_slot = started.is_multiple_of(PARTS_PER_SLOT);
        let must_wait = !self.admission.queue.is_empty()
            || needs_slot && !self.admission.limit.has_free_slot()
            || read.is_some_and(|read| self.admission.large.is_large(read.fingerprint));
        if must_wait || self.core.failure().is_some() || part.trace().is_some() || part.hung_up_us().is_some() {
            return self.admit_client(now, request, Requester::of_part(part, in_flight), overlay, out);
        }
        let ticket = ticket_in_call(self.ticket(), *started, &request);
        let slot = needs_slot.then(|| self.admission.limit.acquire(now.mono_us));
        *started += 1;
        self.observer.iter().for_each(|observer| observer.sample_key(ticket, &request.key, now.mono_us));
        self.additions.start(ticket, &request, None, now.mono_us);
        let recipient = Recipient::Call(part, in_flight);
        self.replies.insert(ticket, RunningRequest { recipient, started_us: now.mono_us, slot, read });
        let event = Event::Request(ClientRequest { ticket, request, terms: None, sole: true });
        self.run_measured(now, event, read, overlay, out)
    }

    /// Passes the shard's reply to its client.
    #[inline]
    pub(super) fn answer_client(&mut self, ClientReply { ticket, response, proof }: ClientReply, now_us: u64) {
        let Some(running) = self.replies.remove(&ticket) else { return };
        let started_us = running.started_us;
        self.background.record_request(now_us.saturating_sub(started_us));
        match self.admission.finish(running, &response, self.began_us) {
            Recipient::Single(mut requester) => {
                if let Some(observer) = &mut self.observer {
                    observer.finish_client(ticket, &mut requester.reply, &response, started_us, now_us);
                }
                requester.answer(response, proof, now_us);
            }
            Recipient::Call(mut part, in_flight) => {
                let phases =
                    self.observer.as_ref().and_then(|it| it.phases(&response, in_flight.since_us, started_us, now_us));
                phases.into_iter().for_each(|phases| part.record_phases(phases));
                in_flight.end(&response.result, now_us);
                part.send(response);
            }
        }
    }

    /// Starts a request that the concurrency limit allows and that has been queued for `queued_us`. A read with a large
    /// expected reply instead waits until fewer reply bytes are in flight.
    fn start_or_defer(
        &mut self,
        now: Now,
        client: Pending,
        queued_us: u64,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some(fingerprint) = request_fingerprint(&client.request) else {
            return self.start_client(now, client, queued_us, None, overlay, out);
        };
        if !self.admission.large.is_large(fingerprint) {
            let read = RunningRead { fingerprint, reserved_bytes: 0 };
            return self.start_client(now, client, queued_us, Some(read), overlay, out);
        }
        let left_us =
            client.request.timeout_us.saturating_sub(queued_us.max(client.requester.reply.waited_us(now.mono_us)));
        self.defer_large(now, LargeRead::Client(client), fingerprint, left_us, out);
        Ok(())
    }

    fn defer_large(&mut self, now: Now, read: LargeRead, fingerprint: u64, left_us: u64, out: &mut Effects) {
        self.admission.poll_us = 0;
        if let Some(read) = self.admission.large.push(read, fingerprint, now.mono_us.saturating_add(left_us)) {
            self.refuse_large(now, read, out);
        }
    }

    /// Hands a client's request to the shard with the time it has left, or refuses it if it expired or was cancelled.
    fn start_client(
        &mut self,
        now: Now,
        client: Pending,
        queued_us: u64,
        read: Option<RunningRead>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let waited_us = queued_us.max(client.requester.reply.waited_us(now.mono_us));
        let has_lapsed = client.requester.reply.lease_until_us().is_some_and(|until_us| until_us <= now.mono_us);
        if has_lapsed || client.is_cancelled() || waited_us > 0 && waited_us >= client.request.timeout_us {
            if let Some(read) = read {
                self.admission.finish_read(read, None);
            }
            match has_lapsed {
                true => client.requester.refuse(Overload::LeaseEnded.into(), now.mono_us),
                false => self.refuse_client(now, client.requester, Busy::ExpiredInQueue),
            }
            return Ok(());
        }
        let Pending { mut request, requester } = client;
        let (reply, terms) = (&requester.reply, requester.terms.clone());
        request.timeout_us -= waited_us;
        if queued_us > 0
            && request.op_id.is_some()
            && request.is_first_attempt()
            && !request.remember
            && reply.owns_op_id()
        {
            // An owner treats an old operation ID as a possible retry and pays for a pre-read. This ID has not left
            // the node, so it can be replaced.
            request.op_id = Some(OpId::new(now.wall_ms, clock::random_bytes()));
        }
        let is_large = read.is_some_and(|read| read.reserved_bytes > 0);
        // Waiting for a key is not load, so it must not keep requests for other keys from starting. A bundle of writes is.
        let waits_for_key = request.action.is_some() && request.is_read() && !request.continues_unit();
        // Nor is waiting for a vote: one round serves all the serial commands that have reached the leader.
        let is_serial = terms.as_deref().and_then(Terms::is_serial);
        let is_serial = is_serial.unwrap_or_else(|| self.core.shard.view().is_serial(&request.key));
        let slot = (!is_large && !waits_for_key && !is_serial).then(|| self.admission.limit.acquire(now.mono_us));
        let ticket = self.ticket();
        match reply.lease_until_us() {
            // A serial command has only its deadline.
            Some(until_us) if is_serial => request.timeout_us = request.timeout_us.min(until_us - now.mono_us),
            Some(until_us) => self.core.shard.extend_lease(ticket, until_us),
            None => {}
        }
        let call = ClientRequest { ticket, request, terms, sole: reply.is_sole() };
        let trace = self.observer.as_mut().and_then(|it| it.start_client(&call, is_serial, reply, now.mono_us, out));
        self.additions.start(call.ticket, &call.request, call.terms.as_deref(), now.mono_us);
        self.replies.insert(
            call.ticket,
            RunningRequest { recipient: Recipient::Single(requester), started_us: now.mono_us, slot, read },
        );
        self.run_measured(now, Event::Request(call), read, overlay, out)?;
        self.attribute_sends(trace, out);
        Ok(())
    }

    /// Hands a peer's message to the shard, or queues it if it is a read with a large expected reply.
    #[inline]
    pub(super) fn admit_peer(
        &mut self,
        now: Now,
        mut received: Received,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        match peer_read(&received.message).filter(|_| self.core.failure().is_none()) {
            Some((_, fingerprint)) if self.admission.large.is_large(fingerprint) => {
                let timeout_us = received.message.timeout_us().map_or(REPLICA_READ_WAIT_US, |timeout_us| *timeout_us);
                let left_us = timeout_us.saturating_sub(now.mono_us.saturating_sub(received.arrived_us));
                self.defer_large(now, LargeRead::Peer(received), fingerprint, left_us, out);
                Ok(())
            }
            Some(_) => self.start_peer_read(now, received, 0, overlay, out),
            None => self.core.handle(now, Event::Peer(received), overlay, out),
        }
    }

    fn start_peer_read(
        &mut self,
        now: Now,
        received: Received,
        reserved_bytes: usize,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let read = peer_read(&received.message).map(|(ticket, fingerprint)| {
            let read = RunningRead { fingerprint, reserved_bytes };
            if let Some((duplicate, _)) = self.admission.peer_reads.insert((received.from, ticket), (read, now.mono_us))
            {
                self.admission.finish_read(duplicate, None);
            }
            read
        });
        self.run_measured(now, Event::Peer(received), read, overlay, out)
    }

    /// Runs one event. If it is a `read` with no reply bytes reserved that loads much data, further reads of the same kind on
    /// that key are presumed to have replies of that size. Otherwise a whole burst of reads of one large value would start
    /// before the first reply reveals the size.
    ///
    /// The time that the read takes is no measure: on a busy machine, any read can lose the CPU for milliseconds.
    #[inline]
    fn run_measured(
        &mut self,
        now: Now,
        event: Event,
        read: Option<RunningRead>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let before = overlay.read_bytes();
        self.core.handle(now, event, overlay, out)?;
        let bytes = overlay.read_bytes().wrapping_sub(before);
        if let Some(read) = read.filter(|read| read.reserved_bytes == 0 && bytes >= LARGE_BYTES) {
            self.admission.large.record(read.fingerprint, bytes);
        }
        Ok(())
    }

    /// Refuses the queued requests that have waited too long and starts those that the limits now allow. This uses
    /// about half of the shard's batch at most, so that neither queued requests nor newly arrived inputs can starve the
    /// other.
    pub(super) fn admit_waiting(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.admission.limit.is_due(now.mono_us) {
            self.adjust_limit(now.mono_us);
        }
        if self.admission.queue.is_empty() && self.admission.large.is_empty() {
            return Ok(());
        }
        let queue_time_us = self.admission.queue_time_us(now.mono_us);
        let is_poll_due = now.mono_us >= self.admission.poll_us;
        if is_poll_due {
            self.admission.poll_us = now.mono_us + POLL_US;
            self.drop_abandoned(now, out);
        }
        while self.admission.limit.has_free_slot()
            && let Some((client, queued_us)) = self.admission.queue.pop(queue_time_us)
        {
            self.taken += 1;
            self.start_or_defer(now, client, queued_us, overlay, out)?;
            if self.is_half_full() {
                break;
            }
        }
        if is_poll_due { self.start_large_reads(now, overlay, out) } else { Ok(()) }
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.taken >= BATCH_INPUTS_MAX / 2 || clock::mono_us().saturating_sub(self.began_us) >= BATCH_US_MAX / 2
    }

    fn start_large_reads(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        loop {
            let peers = &self.shared.peers;
            let has_room = |read: &LargeRead| match read {
                LargeRead::Client(client) => client.requester.reply.unread_bytes() <= LINK_BYTES_MAX,
                LargeRead::Peer(received) => peers.queued_bytes(received.from, LARGE_CLASS) <= LINK_BYTES_MAX,
            };
            let Some((read, reserved_bytes)) = self.admission.large.pop(has_room) else { return Ok(()) };
            self.taken += 1;
            match read {
                LargeRead::Client(client) => {
                    let read = request_fingerprint(&client.request);
                    let read = read.map(|fingerprint| RunningRead { fingerprint, reserved_bytes });
                    self.start_client(now, client, 0, read, overlay, out)?;
                }
                LargeRead::Peer(received) => self.start_peer_read(now, received, reserved_bytes, overlay, out)?,
            }
            if self.is_half_full() {
                self.admission.poll_us = 0;
                return Ok(());
            }
        }
    }

    /// Frees the concurrency-limit slots of requests that are blocked by a transaction or script, so that requests for
    /// other keys can start. The latency of the blocked requests is not measured, because it does not reflect load.
    pub(super) fn release_waiting_slots(&mut self) {
        for ticket in self.core.shard.take_waiting_requests() {
            if let Some(slot) = self.replies.get_mut(&ticket).and_then(|running| running.slot.take()) {
                self.admission.limit.release(slot, false, self.began_us);
            }
        }
    }

    fn adjust_limit(&mut self, now_us: u64) {
        let admission = &mut self.admission;
        let round_trip_us = self.shared.peers.longest_round_trip_us() + std::mem::take(&mut admission.fsync_us);
        let before = admission.limit.limit();
        admission.limit.adjust(now_us, round_trip_us);
        let (limit, target_us) = (admission.limit.limit(), admission.limit.target_us());
        if limit != before {
            tracing::debug!(lane = self.number, limit, target_us, round_trip_us, "concurrency limit changed");
        }
        admission.metrics.set_concurrency_limit(limit);
        let is_lost = |_: &(NodeId, Ticket), (_, since_us): &mut (RunningRead, u64)| {
            now_us.saturating_sub(*since_us) >= PEER_READ_US_MAX
        };
        for (_, (read, _)) in admission.peer_reads.extract_if(is_lost) {
            admission.large.release(read.reserved_bytes);
        }
    }

    /// Refuses the waiting requests that have waited too long, and the large reads that were cancelled. Other
    /// cancelled requests are refused when they reach the head of the queue.
    fn drop_abandoned(&mut self, now: Now, out: &mut Effects) {
        let queue_time_us = self.admission.queue_time_us(now.mono_us);
        for client in self.admission.queue.shed(queue_time_us) {
            self.refuse_client(now, client.requester, Busy::Resource(SHED.into()));
        }
        let is_cancelled = |read: &LargeRead| matches!(read, LargeRead::Client(client) if client.is_cancelled());
        for read in self.admission.large.remove(now.mono_us, is_cancelled) {
            match read {
                LargeRead::Peer(received) if !received.message.is_forward() => {
                    self.refuse_peer(received, Refusal::Busy { cause: Busy::ExpiredInQueue }, out);
                }
                read => self.refuse_large(now, read, out),
            }
        }
    }

    /// Answers every waiting client with `error`, and every waiting peer with `refusal`.
    pub(super) fn refuse_waiting(&mut self, error: &RequestError, refusal: Refusal, out: &mut Effects) {
        let queued = self.admission.queue.remove(|_| true).into_iter().map(LargeRead::Client);
        for waiting in queued.chain(self.admission.large.remove(0, |_| true)) {
            match waiting {
                LargeRead::Client(client) => client.requester.refuse(error.clone(), clock::mono_us()),
                LargeRead::Peer(received) => self.refuse_peer(received, refusal.clone(), out),
            }
        }
    }

    fn refuse_large(&self, now: Now, read: LargeRead, out: &mut Effects) {
        match read {
            LargeRead::Client(client) => {
                self.refuse_client(now, client.requester, Busy::Resource(TOO_MANY_LARGE_READS.into()))
            }
            LargeRead::Peer(received) => {
                self.refuse_peer(received, Refusal::Busy { cause: Busy::Resource(TOO_MANY_LARGE_READS.into()) }, out)
            }
        }
    }

    fn refuse_client(&self, now: Now, requester: Requester, cause: Busy) {
        requester.refuse(cause.at(&self.shared.name), now.mono_us);
    }

    fn refuse_peer(&self, Received { from, message, .. }: Received, refusal: Refusal, out: &mut Effects) {
        if let Some(reply) = message.refused(&self.shared.name, refusal) {
            out.send(from, Traffic::Foreground, reply);
        }
    }
}

/// If `message` is a peer's read whose reply carries the value, returns its ticket (request ID) and a hash of its key and
/// kind of read. Returns `None` for a replica read with a digest: it is normally answered without the value, and its
/// coordinator has already reserved the reply bytes.
#[inline]
fn peer_read(message: &Message) -> Option<(Ticket, u64)> {
    match message.body()? {
        Body::Forward { ticket, request, .. } => Some((*ticket, request_fingerprint(request)?)),
        Body::Read { ticket, key, scope, shortcut: None, .. } => {
            Some((*ticket, fingerprint(key, (true, discriminant(scope)))))
        }
        _ => None,
    }
}

/// Returns the hash of key and kind of operation under which a read's reply size is remembered; `None` for a mutation.
fn request_fingerprint(request: &Request) -> Option<u64> {
    request.is_read().then(|| fingerprint(&request.key, (false, request.size_class())))
}

/// Hashes a key and a kind of read, to identify reads that probably have replies of the same size. A collision only
/// misjudges one size.
fn fingerprint(key: &Key, kind: impl Hash) -> u64 {
    let mut hasher = FastHasher::default();
    (key, kind).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Partition;
    use crate::data::op::Op;
    use crate::wire::message::PeerMessage;

    fn forward(key: &'static str, op: Op) -> Message {
        let body = Body::Forward { ticket: 7, extra: None, request: Request::new(Key::new(key), op) };
        PeerMessage { partition: Partition(0), body }.into()
    }

    #[test]
    fn reads_are_told_apart_by_key_and_operation() {
        let read = |key, op| peer_read(&forward(key, op));
        assert_eq!(read("k", Op::Get), read("k", Op::Get));
        assert_ne!(read("k", Op::Get), read("other", Op::Get));
        assert_ne!(read("k", Op::Get), read("k", Op::Exists));
        assert_eq!(read("k", Op::Delete), None, "a mutation is never deferred");
    }
}
