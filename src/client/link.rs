//! One connection to one node. It multiplexes many requests and matches replies to them by ticket.
//!
//! The transport is behind traits, so that tests can simulate nodes that misbehave, stall or disappear without a
//! network.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;
use tokio::time::{Instant, timeout};

use super::lease::Leases;
use crate::data::failure::Overload;
use crate::data::op::{RequestError, Response};
use crate::net::entropy;
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::codec;
use crate::wire::transit::{self, ClientLease};

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Opens connections. In `dial`, `name` is the node that must answer; `None` accepts any node of the cluster.
pub(crate) trait Transport: Send + Sync + 'static {
    fn dial<'a>(
        &'a self,
        address: &'a str,
        name: Option<&'a str>,
        receiver: Arc<dyn FrameReceiver>,
    ) -> BoxFuture<'a, Result<Dialled, String>>;

    /// Returns the time that resolving `address` may take, in addition to the dial timeout.
    fn lookup_allowance(&self, _address: &str) -> Duration {
        Duration::ZERO
    }

    /// Closes all open connections and prevents new ones.
    fn close(&self);
}

/// A newly opened connection and the name of the node at its other end.
pub(crate) struct Dialled {
    pub name: String,
    pub wire: Box<dyn FrameSender>,
}

/// The sending half of a connection.
pub(crate) trait FrameSender: Send + Sync + 'static {
    fn send(&self, frame: &Bytes) -> Result<(), SendRefused>;
    fn path_stats(&self) -> PathStats;
    fn close(&self, why: &str);
}

/// The callbacks for the receiving half of a connection.
pub(crate) trait FrameReceiver: Send + Sync + 'static {
    fn on_frames(&self, frames: Vec<Bytes>);
    fn on_closed(&self, why: &str);
}

/// The reason why a frame was not sent. No part of it was sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SendRefused {
    Full,
    Closed,
    TooLarge { size: u64, limit: u64 },
}

/// Transport statistics that show whether the peer is alive. A live peer acknowledges packets even while its reply is
/// slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PathStats {
    /// The number of packets of any kind received so far.
    pub packets: u64,
    pub bytes: u64,
    pub round_trip: Duration,
}

/// The limits on waiting for one reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WaitLimits {
    pub longest: Duration,
    pub failover: Failover,
}

/// When a request may leave its node for another before its time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failover {
    Never,
    /// A read leaves if the node sends no packets, answers no requests at all, or is found to lack a quorum.
    AnyTime,
    /// A write leaves a node that sends no packets, once its lease has ended. Before that, this attempt could overwrite the
    /// client's next write.
    AfterLease,
}

impl WaitLimits {
    /// Returns limits that wait the full `longest` time without failing over early.
    pub fn alone(longest: Duration) -> Self {
        Self { longest, failover: Failover::Never }
    }
}

/// A node counts as unreachable if it sends no packet within this time after a request was sent to it. The time is
/// extended to `UNREACHABLE_ROUND_TRIPS` round trips if that is longer.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(60);
const UNREACHABLE_ROUND_TRIPS: u32 = 4;
/// The number of replies needed before a link's latency is known well enough to call a reply late.
const ANSWERS_MIN: u64 = 64;
/// A node that answers no requests does not count as stuck ([`CallFailure::Stuck`]) if this many bytes have arrived
/// from it since the request was sent, because a large reply may be in transit.
const STUCK_BYTES_MAX: u64 = 16 << 10;

/// One in this many requests of a link renews the round trip for its leases.
const ROUND_TRIP_SAMPLING: u64 = 31;
/// A larger write has no lease, because its time to arrive would outweigh the gain.
const LEASED_BYTES_MAX: usize = 256 << 10;
/// A write leaves its node after this many steps of its lease without a packet. The first of them ends with a ping.
const QUIET_STEPS: u32 = ClientLease::STEPS - 1;

/// A node's reply.
pub(crate) struct Received {
    pub message: ServerFrame,
    /// True for an error that a longer lease might have avoided.
    pub has_lapsed: bool,
}

/// The reason why a request on a link got no reply.
pub(crate) enum CallFailure {
    /// Too many requests are in flight. The request was not sent.
    Full,
    /// The request exceeds the client's or the node's frame size limit, and was not processed.
    TooLarge { size: u64, limit: u64 },
    /// The connection is closed. If `sent` is true, the request may have arrived.
    Broken { why: String, sent: bool },
    /// No reply arrived in time. The request may have arrived.
    Silent(LateReply),
    /// The lease of a write has ended, and the node sends no packets. The request may have arrived.
    Lapsed(LateReply),
    /// The node is reachable but has answered no request for twice its usual worst latency. It may be partitioned from
    /// its peers. A read also ends with this once another request has found the node silent or isolated.
    Stuck(LateReply),
}

/// The reason why the client stopped waiting for a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitEnd {
    /// No packet has arrived since the request was sent, or despite pings.
    Unreachable,
    /// Another request has found the node silent or isolated.
    Moved,
    /// The node is reachable but has answered no request for twice its usual worst latency ([`CallFailure::Stuck`]).
    Stuck,
    /// The time limit has passed.
    Slow,
}

/// The number of consecutive timeouts after which a link is closed, to be dialled again. A timeout counts only if its
/// request was sent after the previous counted timeout, so concurrent requests count as one.
const TIMEOUTS_MAX: u32 = 3;
/// A timeout shorter than this counts toward [`TIMEOUTS_MAX`] only if the node is unreachable, because callers with
/// longer timeouts share the link.
const COUNTED_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// How far a link moves its send times forward after this machine was suspended. Each request carries its send time
/// (see [`transit`]), and a suspension stops the client's clock, so later requests look delayed to the node. The step
/// exceeds any suspension that a connection survives, so the node then measures the clock offset afresh.
const CLOCK_SKIP_MS: u64 = 60_000;

/// An open connection to a node. Dropping it closes the connection.
pub(crate) struct Link {
    wire: Box<dyn FrameSender>,
    shared: Arc<LinkState>,
    leases: Leases,
}

/// The requests in flight on one link, with its health statistics. It is created before the link, because frames can
/// arrive as soon as the connection opens.
pub(crate) struct LinkState {
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Received>>>,
    in_flight_max: usize,
    frame_bytes_max: usize,
    /// The sequence number of the next request, from which its ticket (the ID that matches it to its reply) is built.
    next_ticket: AtomicU64,
    /// The instant from which the send times reported with this link's requests are counted (see [`transit`]). It
    /// precedes the dial.
    created: Instant,
    /// The time added to the send times reported with requests, in steps of [`CLOCK_SKIP_MS`], to make up for
    /// suspensions of this machine.
    skipped_ms: AtomicU64,
    /// The number of consecutive request timeouts on this link, with no frame received in between.
    silent: AtomicU32,
    /// The value of `next_ticket` when a frame last arrived or a timeout was last counted. Timeouts of requests with a
    /// lower sequence number do not count toward closing the link.
    last_event_ticket: AtomicU64,
    answers: AtomicU64,
    /// How often the node was found silent or isolated. A waiting read leaves when this changes.
    faults: AtomicU64,
    /// A decaying maximum of recent reply latencies, in microseconds.
    slowest_us: AtomicU64,
    /// The transport's round trip, as sampled for a recent write.
    round_trip_us: AtomicU64,
    /// The age of the link at its latest ping, in shortest steps of a lease.
    pinged_step: AtomicU64,
    /// The reason why the link closed, once it has.
    over: OnceLock<String>,
}

impl LinkState {
    pub fn new(in_flight_max: usize, frame_bytes_max: usize) -> Self {
        Self {
            waiting: Mutex::new(BTreeMap::new()),
            in_flight_max,
            frame_bytes_max,
            next_ticket: AtomicU64::new(1),
            created: entropy::instant(),
            skipped_ms: AtomicU64::new(0),
            silent: AtomicU32::new(0),
            last_event_ticket: AtomicU64::new(0),
            answers: AtomicU64::new(0),
            faults: AtomicU64::new(0),
            slowest_us: AtomicU64::new(0),
            round_trip_us: AtomicU64::new(0),
            pinged_step: AtomicU64::new(0),
            over: OnceLock::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Received>>> {
        self.waiting.lock().expect("no code panics while holding this lock")
    }

    /// Records that request number `number` timed out, and returns true if the link should be closed.
    ///
    /// A request counts only if it was sent after the last received frame and the last counted timeout, so concurrent
    /// requests count as one timeout.
    fn handle_timeout(&self, number: u64) -> bool {
        let known = self.last_event_ticket.load(Ordering::Relaxed);
        let next = self.next_ticket.load(Ordering::Relaxed);
        // The compare-and-swap lets only one of several simultaneous timeouts count.
        let counts = number >= known
            && self.last_event_ticket.compare_exchange(known, next, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        counts && self.silent.fetch_add(1, Ordering::Relaxed) + 1 >= TIMEOUTS_MAX
    }

    /// Adds [`CLOCK_SKIP_MS`] to the send times of later requests. Called when the node wrongly rejects a request as
    /// expired in transit, because a suspension stopped this machine's monotonic clock. `skipped_ms` is the value that
    /// `self.skipped_ms` had when that request was sent, so that concurrent rejections add only one step.
    fn skip_clock(&self, skipped_ms: u64) {
        let _ = self.skipped_ms.compare_exchange(
            skipped_ms,
            skipped_ms + CLOCK_SKIP_MS,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    fn handle_answer(&self, took: Duration) {
        let held_us = self.slowest_us.load(Ordering::Relaxed);
        self.slowest_us.store((held_us - held_us / 256).max(took.as_micros() as u64), Ordering::Relaxed);
        self.answers.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the latency above which a reply is late, or `None` if there are too few samples.
    fn late_after(&self) -> Option<Duration> {
        let known = self.answers.load(Ordering::Relaxed) >= ANSWERS_MIN;
        known.then(|| Duration::from_micros(self.slowest_us.load(Ordering::Relaxed) * 2))
    }

    fn end(&self, why: &str) {
        let _ = self.over.set(why.to_owned());
        // Dropping the senders wakes all waiting callers.
        drop(std::mem::take(&mut *self.lock()));
    }
}

impl FrameReceiver for LinkState {
    fn on_frames(&self, frames: Vec<Bytes>) {
        self.last_event_ticket.fetch_max(self.next_ticket.load(Ordering::Relaxed), Ordering::Relaxed);
        self.silent.store(0, Ordering::Relaxed);
        for frame in frames {
            let message: ServerFrame = match codec::decode_message(&frame, self.frame_bytes_max) {
                Ok(message) => message,
                Err(error) => return self.end(&error.to_string()),
            };
            // A reply that arrives after its call has ended has no receiver and is dropped.
            if let Some(asker) = self.lock().remove(&message.ticket()) {
                let _ = asker.send(Received { message, has_lapsed: false });
            }
        }
    }

    fn on_closed(&self, why: &str) {
        self.end(why);
    }
}

/// A guard that unregisters an in-flight request when its call ends or is cancelled.
struct Ticket {
    shared: Arc<LinkState>,
    id: u64,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.shared.lock().remove(&self.id);
    }
}

/// A request that timed out but whose reply may still arrive.
pub(crate) struct LateReply {
    answer: oneshot::Receiver<Received>,
    _ticket: Ticket,
}

/// Waits for the first successful late reply to any of `requests`, forever if none arrives. Error replies are ignored,
/// because the call is already being retried elsewhere.
pub(crate) async fn late_reply(requests: &mut Vec<LateReply>) -> Received {
    poll_fn(|context| {
        let mut found = None;
        requests.retain_mut(|request| match Pin::new(&mut request.answer).poll(context) {
            Poll::Ready(answer) => {
                found = found.take().or(answer.ok().filter(|received| !is_refusal(&received.message)));
                false
            }
            Poll::Pending => true,
        });
        found.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

fn is_refusal(message: &ServerFrame) -> bool {
    matches!(
        message,
        ServerFrame::Response { response: Response { result: Err(_), .. }, .. }
            | ServerFrame::ScanPage { page: Err(_), .. }
            | ServerFrame::Changes { changes: Err(_), .. }
    )
}

fn is_expired_in_transit(message: &ServerFrame) -> bool {
    matches!(message, ServerFrame::Response { response, .. } if response.overload() == Some(&Overload::ExpiredInTransit))
}

/// Returns true if an error before the deadline is due to the write's lease. A serial write, and one that needed a later
/// timestamp, report that as a timeout. A prompt timeout comes from a node that is cut off.
fn is_cut_short(message: &ServerFrame, lease: ClientLease, took_us: u64) -> bool {
    let ServerFrame::Response { response: Response { result: Err(error), .. }, .. } = message else { return false };
    matches!(error, RequestError::Overloaded(Overload::LeaseEnded))
        || error.is_unanswered() && took_us >= lease.lease_us() / 2
}

impl Drop for Link {
    fn drop(&mut self) {
        self.wire.close("no longer needed");
    }
}

impl Link {
    pub fn new(wire: Box<dyn FrameSender>, shared: Arc<LinkState>) -> Self {
        let leases = Leases::new(shared.created.elapsed().as_micros() as u64);
        Self { wire, shared, leases }
    }

    pub fn is_over(&self) -> bool {
        self.shared.over.get().is_some()
    }

    pub fn close(&self, why: &str) {
        self.wire.close(why);
        self.shared.end(why);
    }

    /// Returns the failure for a request of `size` bytes on a link that has closed. `sent` is true if the request may
    /// have reached the node.
    fn broken(&self, size: usize, sent: bool) -> CallFailure {
        let why = self.shared.over.get().cloned().unwrap_or_else(|| "the link is closed".into());
        match parse_frame_limit(&why).filter(|limit| size as u64 > *limit) {
            Some(limit) => CallFailure::TooLarge { size: size as u64, limit },
            None => CallFailure::Broken { why, sent },
        }
    }

    /// Sends the request that `build_message` builds from a new ticket (the ID that matches it to its reply), and waits
    /// for the reply.
    pub async fn call(
        &self,
        build_message: impl FnOnce(u64) -> ClientFrame,
        limits: WaitLimits,
    ) -> Result<Received, CallFailure> {
        let number = self.shared.next_ticket.fetch_add(1, Ordering::Relaxed);
        let (built, skipped_ms) = (entropy::instant(), self.shared.skipped_ms.load(Ordering::Relaxed));
        let age_us = (built - self.shared.created).as_micros() as u64;
        let id = transit::ticket(number, age_us / 1_000 + skipped_ms);
        let mut message = build_message(id);
        let (mut lease, mut expires_after) = (None, Duration::ZERO);
        if let ClientFrame::Request { request, terms, lease_us, .. } = &mut message {
            expires_after = Duration::from_micros(request.timeout_us);
            if limits.failover == Failover::AfterLease {
                let compared = terms.as_ref().and_then(|terms| terms.if_equal.as_ref());
                let bytes = request.key.bytes.len() + request.payload_bytes() + compared.map_or(0, Bytes::len);
                lease = self.lease(number, age_us, bytes, limits.longest);
                *lease_us = lease.map(|(lease, _)| lease.lease_us());
            }
        }
        let frame = codec::encode_message(&message);
        drop(message);
        let (asker, mut answer) = oneshot::channel();
        {
            let mut waiting = self.shared.lock();
            if waiting.len() >= self.shared.in_flight_max {
                return Err(CallFailure::Full);
            }
            waiting.insert(id, asker);
        }
        let ticket = Ticket { shared: self.shared.clone(), id };
        // Check after registering the ticket, so that a concurrent close is either seen here or wakes this call.
        if self.is_over() {
            return Err(self.broken(frame.len(), false));
        }
        let path_stats = (limits.failover == Failover::AnyTime).then(|| self.wire.path_stats());
        match self.wire.send(&frame) {
            Ok(()) => {}
            Err(SendRefused::Full) => return Err(CallFailure::Full),
            Err(SendRefused::TooLarge { size, limit }) => return Err(CallFailure::TooLarge { size, limit }),
            Err(SendRefused::Closed) => return Err(self.broken(frame.len(), false)),
        }
        let began = entropy::instant();
        let waited = match lease {
            Some(lease) => self.wait_with_lease(&mut answer, limits.longest, lease).await,
            None => self.wait(&mut answer, limits.longest, path_stats).await,
        };
        match waited {
            Ok(Ok(mut received)) => {
                let answered = entropy::instant();
                self.shared.handle_answer(answered - began);
                let took_us = (answered - built).as_micros() as u64;
                if !expires_after.is_zero() {
                    self.leases.note_answer(age_us, took_us);
                }
                if let Some((lease, _)) = lease
                    && answered - built < expires_after
                    && is_cut_short(&received.message, lease, took_us)
                {
                    self.leases.note_lapse(age_us + took_us, lease);
                    received.has_lapsed = true;
                }
                if is_expired_in_transit(&received.message) && built.elapsed() < expires_after {
                    self.shared.skip_clock(skipped_ms);
                }
                Ok(received)
            }
            Ok(Err(_)) => Err(self.broken(frame.len(), true)),
            Err(WaitEnd::Stuck) => {
                // Raise the latency estimate, so that a node that has become uniformly slow gets more time.
                self.shared.slowest_us.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
                Err(CallFailure::Stuck(LateReply { answer, _ticket: ticket }))
            }
            Err(WaitEnd::Moved) => Err(CallFailure::Stuck(LateReply { answer, _ticket: ticket })),
            Err(quiet) => {
                if quiet == WaitEnd::Unreachable {
                    self.move_reads();
                }
                let counts = quiet == WaitEnd::Unreachable || limits.longest >= COUNTED_TIMEOUT_MIN;
                if counts && self.shared.handle_timeout(number) {
                    self.close("no answers");
                }
                let late = LateReply { answer, _ticket: ticket };
                let has_lapsed = lease.is_some() && quiet == WaitEnd::Unreachable;
                Err(if has_lapsed { CallFailure::Lapsed(late) } else { CallFailure::Silent(late) })
            }
        }
    }

    /// Makes every waiting read that has another node to try leave at its next check.
    pub fn move_reads(&self) {
        self.shared.faults.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the lease of write `number` and the time to stay for it, if it may have one that ends before its time limit.
    fn lease(&self, number: u64, age_us: u64, bytes: usize, longest: Duration) -> Option<(ClientLease, Duration)> {
        if bytes > LEASED_BYTES_MAX {
            return None;
        }
        let LinkState { round_trip_us, slowest_us, .. } = &*self.shared;
        // Reading the statistics locks the connection.
        if number.is_multiple_of(ROUND_TRIP_SAMPLING) || round_trip_us.load(Ordering::Relaxed) == 0 {
            round_trip_us.store(self.wire.path_stats().round_trip.as_micros() as u64, Ordering::Relaxed);
        }
        // Like the time limit, the lease allows for sending at 1 MB/s.
        let transit_us = round_trip_us.load(Ordering::Relaxed) + bytes as u64 / u64::from(ClientLease::STEPS);
        let (lease, stay_us) =
            self.leases.grant(age_us, ClientLease::new(transit_us, slowest_us.load(Ordering::Relaxed)));
        let stay = Duration::from_micros(stay_us);
        (stay < longest).then_some((lease, stay))
    }

    /// Waits up to `longest` for the reply to a write, or until its lease has ended and the node is silent. It counts steps
    /// instead of time, so that a stall of this process is not taken for silence.
    async fn wait_with_lease(
        &self,
        answer: &mut oneshot::Receiver<Received>,
        longest: Duration,
        (lease, stay): (ClientLease, Duration),
    ) -> Result<Result<Received, RecvError>, WaitEnd> {
        let (began, step) = (entropy::instant(), Duration::from_micros(lease.wait_us()) / ClientLease::STEPS);
        let (mut packets, mut quiet_steps, mut left) = (None, 0, longest);
        // The first step only takes a baseline.
        while quiet_steps < QUIET_STEPS || began.elapsed() < stay {
            if quiet_steps > 0 {
                self.ping();
            }
            if let Ok(answered) = timeout(step.min(left), &mut *answer).await {
                return Ok(answered);
            }
            left = longest.checked_sub(began.elapsed()).ok_or(WaitEnd::Slow)?;
            let received = self.wire.path_stats().packets;
            quiet_steps = if packets.replace(received) == Some(received) { quiet_steps + 1 } else { 0 };
        }
        Err(WaitEnd::Unreachable)
    }

    /// Makes a live node send a packet. All waiting requests share one ping, whose reply matches no request.
    fn ping(&self) {
        let step = self.shared.created.elapsed().as_micros() as u64 / ClientLease::STEP_US_MIN;
        if self.shared.pinged_step.swap(step, Ordering::Relaxed) != step {
            // A link that refuses the frame is closed, or has other packets to send.
            let _ = self.wire.send(&codec::encode_message(&ClientFrame::Layout { ticket: 0 }));
        }
    }

    /// Waits up to `longest` for a reply. If `before` holds the transport statistics from when the request was sent,
    /// the wait ends early when the node appears unreachable or stuck, to this request or to another.
    async fn wait(
        &self,
        answer: &mut oneshot::Receiver<Received>,
        longest: Duration,
        before: Option<PathStats>,
    ) -> Result<Result<Received, RecvError>, WaitEnd> {
        let Some(before) = before else { return timeout(longest, answer).await.map_err(|_| WaitEnd::Slow) };
        let answers = self.shared.answers.load(Ordering::Relaxed);
        let unreachable_after = UNREACHABLE_AFTER.max(before.round_trip * UNREACHABLE_ROUND_TRIPS);
        let stuck_after =
            self.shared.late_after().map_or(Duration::MAX, |late_after| late_after.max(unreachable_after));
        let (began, faults) = (entropy::instant(), self.shared.faults.load(Ordering::Relaxed));
        let (mut step, mut packets, mut quiet_steps) = (unreachable_after, before.packets, 0);
        let mut left = longest;
        while step < left {
            if let Ok(answered) = timeout(step, &mut *answer).await {
                return Ok(answered);
            }
            let (now, waited) = (self.wire.path_stats(), began.elapsed());
            quiet_steps = if now.packets == packets { quiet_steps + 1 } else { 0 };
            // The first quiet step precedes the pings.
            if now.packets == before.packets || quiet_steps > QUIET_STEPS {
                return Err(WaitEnd::Unreachable);
            }
            if self.shared.faults.load(Ordering::Relaxed) != faults {
                return Err(WaitEnd::Moved);
            }
            let is_answering = self.shared.answers.load(Ordering::Relaxed) > answers;
            if waited >= stuck_after && !is_answering && now.bytes - before.bytes < STUCK_BYTES_MAX {
                return Err(WaitEnd::Stuck);
            }
            if quiet_steps > 0 {
                self.ping();
            }
            (step, packets, left) = (unreachable_after / QUIET_STEPS, now.packets, longest.saturating_sub(waited));
        }
        timeout(left, answer).await.map_err(|_| WaitEnd::Slow)
    }
}

/// Extracts the node's frame size limit from a close reason. A node that receives an oversized frame closes the
/// connection with the text of [`FrameError::TooLarge`](crate::wire::frame::FrameError::TooLarge).
fn parse_frame_limit(why: &str) -> Option<u64> {
    let (_, rest) = why.split_once("but the bound is ")?;
    let (bound, _) = rest.split_once(" (setting quic.frame_size_max)")?;
    bound.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::{Key, Op, Request, ScanPage};

    /// A connection that accepts every frame and never replies.
    struct NeverReplies;

    impl FrameSender for NeverReplies {
        fn send(&self, _: &Bytes) -> Result<(), SendRefused> {
            Ok(())
        }

        fn path_stats(&self) -> PathStats {
            PathStats::default()
        }

        fn close(&self, _: &str) {}
    }

    fn unresponsive_link() -> Link {
        Link::new(Box::new(NeverReplies), Arc::new(LinkState::new(16, 1 << 20)))
    }

    async fn time_out(link: &Link) {
        let asked = link.call(|ticket| ClientFrame::Layout { ticket }, WaitLimits::alone(COUNTED_TIMEOUT_MIN)).await;
        assert!(matches!(asked, Err(CallFailure::Silent(_))));
    }

    /// A connection that never replies. A live node acknowledges each frame with a packet.
    struct Acknowledges {
        is_live: bool,
        frames: Arc<Mutex<Vec<Bytes>>>,
    }

    impl FrameSender for Acknowledges {
        fn send(&self, frame: &Bytes) -> Result<(), SendRefused> {
            self.frames.lock().unwrap().push(frame.clone());
            Ok(())
        }

        fn path_stats(&self) -> PathStats {
            let packets = if self.is_live { self.frames.lock().unwrap().len() as u64 } else { 0 };
            PathStats { packets, ..PathStats::default() }
        }

        fn close(&self, _: &str) {}
    }

    #[tokio::test]
    async fn a_write_leaves_early_only_after_its_lease_and_only_a_silent_node() {
        for (is_live, leaves) in [(false, true), (true, false)] {
            let frames = Arc::new(Mutex::new(Vec::new()));
            let wire = Acknowledges { is_live, frames: frames.clone() };
            let link = Link::new(Box::new(wire), Arc::new(LinkState::new(16, 1 << 20)));
            let (longest, began) = (Duration::from_millis(if leaves { 60_000 } else { 300 }), entropy::instant());
            let write = |ticket| ClientFrame::plain(ticket, Request::new(Key::new("k"), Op::Delete));
            let result = link.call(write, WaitLimits { longest, failover: Failover::AfterLease }).await;
            assert_eq!(matches!(result, Err(CallFailure::Lapsed(_))), leaves, "{is_live}");
            let sent = frames.lock().unwrap()[0].clone();
            let Ok(ClientFrame::Request { lease_us: Some(lease_us), .. }) = codec::decode_message(&sent, 1 << 20)
            else {
                panic!("the write has no lease")
            };
            assert!(began.elapsed() > Duration::from_micros(lease_us));
        }
    }

    #[tokio::test]
    async fn an_acknowledged_read_leaves_once_its_node_is_found_isolated() {
        let wire = Acknowledges { is_live: true, frames: Arc::default() };
        let link = Link::new(Box::new(wire), Arc::new(LinkState::new(16, 1 << 20)));
        let limits = WaitLimits { longest: Duration::from_secs(60), failover: Failover::AnyTime };
        let isolate = async {
            tokio::time::sleep(UNREACHABLE_AFTER * 4).await;
            link.move_reads();
        };
        let (result, ()) = tokio::join!(link.call(|ticket| ClientFrame::Layout { ticket }, limits), isolate);
        assert!(matches!(result, Err(CallFailure::Stuck(_))));
    }

    #[tokio::test]
    async fn a_lone_read_leaves_a_node_that_falls_silent_after_a_packet() {
        let (link, (_asker, mut answer)) = (unresponsive_link(), oneshot::channel());
        let before = PathStats { packets: u64::MAX, ..PathStats::default() };
        let waited = link.wait(&mut answer, Duration::from_secs(60), Some(before)).await;
        assert!(matches!(waited, Err(WaitEnd::Unreachable)));
    }

    #[test]
    fn a_timeout_at_the_end_of_a_lease_is_a_lapse() {
        let is_lapse = |error, took_us| {
            let response = Response { result: Err(error), receipt: Default::default() };
            is_cut_short(&ServerFrame::plain(1, response), ClientLease::new(0, 0), took_us)
        };
        let timed_out = || RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation: true };
        assert!(is_lapse(Overload::LeaseEnded.into(), 0) && is_lapse(timed_out(), 88_000));
        assert!(!is_lapse(RequestError::WrongType, 88_000) && !is_lapse(timed_out(), 1_000));
    }

    #[tokio::test]
    async fn concurrent_timeouts_count_as_one() {
        let link = unresponsive_link();
        for _ in 1..TIMEOUTS_MAX {
            tokio::join!(time_out(&link), time_out(&link), time_out(&link), time_out(&link));
            assert!(!link.is_over(), "too few consecutive timeouts");
        }
        time_out(&link).await;
        assert!(link.is_over(), "the link is closed after consecutive timeouts");
    }

    #[tokio::test]
    async fn a_received_frame_resets_the_timeout_count() {
        let link = unresponsive_link();
        let hear = async {
            // Deliver the frame after the requests have been sent.
            tokio::task::yield_now().await;
            let page = Ok(ScanPage { keys: Vec::new(), next: None });
            link.shared.on_frames(vec![codec::encode_message(&ServerFrame::ScanPage { ticket: 0, page })]);
        };
        tokio::join!(time_out(&link), time_out(&link), time_out(&link), hear);
        for _ in 1..TIMEOUTS_MAX {
            time_out(&link).await;
            assert!(!link.is_over(), "requests sent before the frame do not count");
        }
        time_out(&link).await;
        assert!(link.is_over(), "later timeouts close the link");
    }

    /// Sends a request that the node immediately reports as expired, and returns the send time in its ticket.
    async fn expire(link: &Link, timeout_us: u64) -> u64 {
        let id = AtomicU64::new(0);
        let build_message = |ticket| {
            id.store(ticket, Ordering::Relaxed);
            ClientFrame::plain(ticket, Request { timeout_us, ..Request::new(Key::new("k"), Op::Get) })
        };
        let reject = async {
            let response = Response { result: Err(Overload::ExpiredInTransit.into()), receipt: Default::default() };
            let ticket = id.load(Ordering::Relaxed);
            link.shared.on_frames(vec![codec::encode_message(&ServerFrame::plain(ticket, response))]);
        };
        let call = link.call(build_message, WaitLimits::alone(Duration::from_secs(60)));
        let (reply, ()) = tokio::join!(biased; call, reject);
        assert!(reply.is_ok(), "the reply is matched to its request");
        transit::sent_ms(id.load(Ordering::Relaxed)).expect("the ticket has a send time")
    }

    #[tokio::test]
    async fn the_clock_skips_ahead_only_if_the_node_expires_a_request_too_early() {
        let link = unresponsive_link();
        assert!(expire(&link, 0).await < CLOCK_SKIP_MS);
        assert!(expire(&link, 60_000_000).await < CLOCK_SKIP_MS, "the first request had really expired");
        assert!(expire(&link, 0).await >= CLOCK_SKIP_MS, "the second had not");
    }
}
