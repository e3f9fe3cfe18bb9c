//! Delivers responses, either to a frontend in this process or over a link to a native client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::call::Part;
use super::handle::Handle;
use super::request_metrics::InFlight;
use super::telemetry::Phases;
use super::{clock, submit};
use crate::data::op::{self, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, UnitAction};
use crate::net::link::{Link, SendError};
use crate::node::coordinator::AWAITED_US;
use crate::wire::client::ServerFrame;
use crate::wire::codec;
use crate::wire::feed::Changes;
use crate::wire::frame::{Class, FrameError};
use crate::wire::page_reply::PageReply;
use crate::wire::trace::TraceContext;

/// The largest frame size that can be configured. Larger replies are replaced by an error without being encoded.
pub const ANSWER_BYTES_MAX: usize = 256 << 20;

/// The recipient of one response. If it is dropped without a response, the outcome of the request is unknown.
pub trait Answered: Send {
    /// Receives the response. This runs on the shard's task, so it must only hand the response over.
    fn answer(self: Box<Self>, response: Response);

    /// The monotonic time at which the client disconnected, if it has.
    fn hung_up_us(&self) -> Option<u64>;

    /// Returns true if the response can no longer reach the client. A client that has only closed its write side is
    /// not gone.
    fn is_gone(&self) -> bool {
        false
    }

    /// Returns true if the frontend generated the request's operation ID and never reuses it. The node may then replace
    /// the ID before the request starts. This does not apply to a request that sets [`Request::remember`], whose ID the
    /// client chose.
    fn owns_op_id(&self) -> bool {
        false
    }

    /// Returns the span on whose behalf the request runs, if its command is sampled for tracing.
    #[doc(hidden)]
    fn trace(&self) -> Option<TraceContext> {
        None
    }

    /// Receives a request's timing just before its response, if it took at least an eighth of the slow log's threshold.
    #[doc(hidden)]
    fn record_phases(&mut self, _: Phases) {}

    /// Receives the proof of a request that has terms or whose key has a policy, just before its response.
    fn record_proof(&mut self, _: Proof) {}
}

pub type Reply = Box<dyn Answered>;

/// Records whether and when a client disconnected. Shared between a connection and its requests.
#[derive(Debug, Default)]
pub struct HungUp {
    at_us: AtomicU64,
    has_waited: AtomicBool,
    is_gone: AtomicBool,
}

impl HungUp {
    /// Records that the client has disconnected now. `since_us` is the monotonic time at which it began waiting for a
    /// response, or `None` if it was not waiting. Returns false if the disconnection was already recorded.
    pub fn begin(&self, since_us: Option<u64>) -> bool {
        let now_us = clock::mono_us().max(1);
        let has_waited = since_us.is_some_and(|since_us| now_us.saturating_sub(since_us) >= AWAITED_US);
        self.has_waited.fetch_or(has_waited && !self.has_begun(), Ordering::SeqCst);
        self.at_us.compare_exchange(0, now_us, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Records that the client had already stopped waiting, and may have retried on another node, by the time its
    /// commands reached this node.
    pub fn give_up(&self) {
        self.has_waited.store(true, Ordering::SeqCst);
    }

    /// Records that the connection has ended, so that no response can be delivered any more.
    pub(crate) fn close(&self) {
        self.is_gone.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_gone.load(Ordering::SeqCst)
    }

    /// Returns true if the client has disconnected.
    pub fn has_begun(&self) -> bool {
        self.at_us().is_some()
    }

    /// The monotonic time of the disconnection, if any.
    pub fn at_us(&self) -> Option<u64> {
        Some(self.at_us.load(Ordering::SeqCst)).filter(|at_us| *at_us > 0)
    }

    /// Returns true if the client disconnected after waiting for a response. It may have retried its remaining commands
    /// on another node.
    pub fn has_given_up(&self) -> bool {
        self.has_waited.load(Ordering::SeqCst)
    }
}

/// Delivers one response, with its proof, through a oneshot channel.
pub(super) struct AwaitedReply {
    pub answer: oneshot::Sender<(Response, Option<Proof>)>,
    pub hung_up: Arc<HungUp>,
    pub proof: Option<Proof>,
}

impl AwaitedReply {
    pub fn send(self, response: Response) {
        // The caller may have stopped waiting.
        drop(self.answer.send((response, self.proof)));
    }
}

impl Answered for AwaitedReply {
    fn answer(self: Box<Self>, response: Response) {
        self.send(response);
    }

    fn hung_up_us(&self) -> Option<u64> {
        self.hung_up.at_us()
    }

    fn is_gone(&self) -> bool {
        self.answer.is_closed()
    }

    fn record_proof(&mut self, proof: Proof) {
        self.proof = Some(proof);
    }
}

/// The destination of a response.
pub enum ReplyTo {
    Door {
        reply: Reply,
        under_way: InFlight,
        /// True if the client waits for this response indefinitely and does not retry on another node meanwhile. Other
        /// clients stop waiting at the request's timeout.
        sole: bool,
    },
    Native {
        link: Link,
        ticket: u64,
        under_way: InFlight,
    },
    /// Wraps the destination of a delete. If the key is too large for one write, it is deleted page by page before the
    /// response is sent.
    Delete {
        request: Box<Request>,
        handle: Handle,
        reply: Box<ReplyTo>,
    },
}

pub enum ScanReplyTo {
    Door(oneshot::Sender<Result<PageReply, RequestError>>),
    Native { link: Link, ticket: u64 },
}

/// The sender of a request: where its response goes, and what it asks for beyond the request itself.
pub(super) struct Requester {
    pub reply: ReplyTo,
    /// A native client that sends terms, even the default ones, gets a proof with its response.
    pub terms: Option<Box<Terms>>,
}

impl Requester {
    /// Returns the sender of a call's request that is admitted by itself.
    pub fn of_part(part: Part, under_way: InFlight) -> Self {
        Self { reply: ReplyTo::Door { reply: Box::new(part), under_way, sole: true }, terms: None }
    }

    /// Delivers the response and records it in the request metrics. `now_us` is monotonic time.
    pub fn answer(self, response: Response, proof: Option<Box<Proof>>, now_us: u64) {
        match self.reply {
            ReplyTo::Door { mut reply, under_way, .. } => {
                under_way.end(&response.result, now_us);
                proof.into_iter().for_each(|proof| reply.record_proof(*proof));
                reply.answer(response);
            }
            ReplyTo::Native { link, ticket, mut under_way } => {
                let proof =
                    self.terms.map(|terms| Box::new(Proof { policy: terms.policy, ..*proof.unwrap_or_default() }));
                if let Some(observation) = &mut under_way.native {
                    observation.finish(&response, &link, now_us);
                }
                under_way.end(&response.result, now_us);
                send_response(&link, ticket, response, proof);
            }
            ReplyTo::Delete { request, handle, reply } => {
                let requester = Self { reply: *reply, terms: self.terms };
                submit::answer_delete(handle, *request, requester, (response, proof), now_us);
            }
        }
    }

    /// Answers a request that has not started.
    pub fn refuse(self, error: RequestError, now_us: u64) {
        self.answer(Response { result: Err(error), receipt: Default::default() }, None, now_us);
    }

    /// Returns true if the request should not run any more. A read is cancelled once its response cannot be delivered,
    /// and a mutation once its client has [disconnected after waiting](ReplyTo::is_given_up) and so may retry elsewhere.
    pub fn is_cancelled(&self, is_read: bool) -> bool {
        let is_unwanted = match &self.reply {
            ReplyTo::Door { reply, .. } if is_read => reply.is_gone(),
            ReplyTo::Native { link, .. } if is_read => link.end().is_some(),
            reply => reply.is_given_up(),
        };
        // An abort frees its partition for other clients.
        is_unwanted && self.action() != Some(&UnitAction::Abort)
    }

    /// Returns true if `request` may write. The commit of a serial unit does, although its operation is a read.
    pub fn may_write(&self, request: &Request) -> bool {
        !request.is_read() || self.action() == Some(&UnitAction::Commit)
    }

    /// See [`Terms::continues_unit`].
    #[inline]
    pub fn continues_unit(&self) -> bool {
        self.terms.as_deref().is_some_and(Terms::continues_unit)
    }

    fn action(&self) -> Option<&UnitAction> {
        self.terms.as_ref()?.action()
    }
}

impl ReplyTo {
    /// Returns true if the client does not retry on another node while it waits for this response.
    pub fn is_sole(&self) -> bool {
        match self {
            ReplyTo::Door { sole, .. } => *sole,
            ReplyTo::Native { .. } => false,
            ReplyTo::Delete { reply, .. } => reply.is_sole(),
        }
    }

    /// Returns true if the client disconnected after waiting, and so may retry elsewhere under a new operation ID. A
    /// client that disconnects right after sending still wants its request executed, and may only have closed its write
    /// side.
    pub fn is_given_up(&self) -> bool {
        match self {
            ReplyTo::Door { reply, under_way, .. } => has_given_up(&**reply, under_way),
            ReplyTo::Native { .. } => false,
            ReplyTo::Delete { reply, .. } => reply.is_given_up(),
        }
    }

    /// Returns true if the node may replace the request's operation ID before the request starts, because the frontend
    /// generated it; see [`Answered::owns_op_id`].
    pub(super) fn owns_op_id(&self) -> bool {
        matches!(self, ReplyTo::Door { reply, sole: true, .. } if reply.owns_op_id())
    }

    /// The bytes of earlier replies that wait to be sent to a native (QUIC) client; 0 for other clients.
    pub(super) fn unread_bytes(&self) -> usize {
        if let ReplyTo::Native { link, .. } = self { link.waiting(Class::Foreground).0 } else { 0 }
    }

    /// The monotonic time at which the request reached this node's handle.
    #[inline]
    pub(super) fn arrived_us(&self) -> u64 {
        match self {
            ReplyTo::Door { under_way, .. } | ReplyTo::Native { under_way, .. } => under_way.since_us,
            ReplyTo::Delete { reply, .. } => reply.arrived_us(),
        }
    }

    /// The monotonic time at which the lease of a native client's write ends, if it has one.
    #[inline]
    pub(super) fn lease_until_us(&self) -> Option<u64> {
        match self {
            ReplyTo::Door { .. } => None,
            ReplyTo::Native { under_way, .. } => under_way.lease_until_us.map(u64::from),
            ReplyTo::Delete { reply, .. } => reply.lease_until_us(),
        }
    }

    /// See [`Answered::trace`].
    pub(super) fn trace(&self) -> Option<TraceContext> {
        match self {
            ReplyTo::Door { reply, .. } => reply.trace(),
            ReplyTo::Native { under_way, .. } => under_way.native.as_ref()?.trace(),
            ReplyTo::Delete { reply, .. } => reply.trace(),
        }
    }

    /// See [`Answered::record_phases`].
    pub(super) fn record_phases(&mut self, phases: Phases) {
        match self {
            ReplyTo::Door { reply, .. } => reply.record_phases(phases),
            ReplyTo::Native { under_way, .. } => {
                if let Some(observation) = &mut under_way.native {
                    observation.phases = phases;
                }
            }
            ReplyTo::Delete { reply, .. } => reply.record_phases(phases),
        }
    }

    /// The monotonic time at which the client stops waiting.
    pub(super) fn until_us(&self, timeout_us: u64) -> u64 {
        let now_us = clock::mono_us();
        now_us.saturating_add(timeout_us.saturating_sub(self.waited_us(now_us)))
    }

    /// How much of the request's timeout has elapsed. This is 0 while a client that waits indefinitely is connected.
    pub fn waited_us(&self, now_us: u64) -> u64 {
        match self {
            ReplyTo::Door { sole: true, reply, .. } if reply.hung_up_us().is_none() => 0,
            ReplyTo::Door { under_way, .. } | ReplyTo::Native { under_way, .. } => under_way.waited_us(now_us),
            ReplyTo::Delete { reply, .. } => reply.waited_us(now_us),
        }
    }
}

/// See [`ReplyTo::is_given_up`].
pub(super) fn has_given_up(reply: &dyn Answered, in_flight: &InFlight) -> bool {
    reply.hung_up_us().is_some_and(|at_us| in_flight.waited_us(at_us) >= AWAITED_US)
}

impl ScanReplyTo {
    /// Returns true if the page can no longer reach the client.
    pub(super) fn is_gone(&self) -> bool {
        match self {
            ScanReplyTo::Door(reply) => reply.is_closed(),
            ScanReplyTo::Native { link, .. } => link.end().is_some(),
        }
    }

    /// Returns how much of the timeout of a scan that arrived at `arrived_us` has elapsed. This is always 0 for a
    /// frontend in this process, which waits indefinitely.
    pub(super) fn waited_us(&self, arrived_us: u64, now_us: u64) -> u64 {
        if matches!(self, ScanReplyTo::Native { .. }) { now_us.saturating_sub(arrived_us) } else { 0 }
    }

    pub fn answer(self, page: Result<PageReply, RequestError>) {
        match self {
            // The caller may have stopped waiting.
            ScanReplyTo::Door(reply) => drop(reply.send(page)),
            ScanReplyTo::Native { link, ticket } => {
                send_to_client(&link, &ServerFrame::ScanPage { ticket, page: page.and_then(PageReply::into_keys) });
            }
        }
    }
}

/// Sends a message to a native client. If the link's queue is full, the message is dropped and the client times out.
pub(super) fn send_to_client(link: &Link, message: &ServerFrame) {
    // The error has already been logged.
    let _ = try_send_to_client(link, &codec::encode_message(message));
}

/// Sends a response to a native client, or the error that it is too large.
fn send_response(link: &Link, ticket: u64, mut response: Response, proof: Option<Box<Proof>>) {
    if response.result.as_ref().is_ok_and(|reply| reply_bytes(reply) > ANSWER_BYTES_MAX) {
        response = response.too_large(ANSWER_BYTES_MAX as u64);
    }
    let policy = proof.as_ref().and_then(|proof| proof.policy.clone());
    let message = ServerFrame::Response { ticket, response, proof, policy };
    if let Err(SendError::Unframeable(FrameError::TooLarge { max, .. })) =
        try_send_to_client(link, &codec::encode_message(&message))
        && let ServerFrame::Response { response, .. } = message
    {
        send_to_client(link, &ServerFrame::plain(ticket, response.too_large(max as u64)));
    }
}

/// Sends a page of the change feed, or the error that it is too large.
pub(super) fn send_changes(link: &Link, ticket: u64, changes: Result<Changes, RequestError>) {
    let frame = codec::encode_message(&ServerFrame::Changes { ticket, changes });
    if let Err(SendError::Unframeable(FrameError::TooLarge { max, .. })) = try_send_to_client(link, &frame) {
        let text =
            format!("the page exceeds {max} bytes (setting quic.frame_size_max): use a lower count or more shards");
        send_to_client(link, &ServerFrame::Changes { ticket, changes: Err(RequestError::Protocol(text)) });
    }
}

fn try_send_to_client(link: &Link, frame: &Bytes) -> Result<(), SendError> {
    link.send(Class::Foreground, frame).inspect_err(|error| {
        tracing::debug!(peer = link.peer().name(), %error, "a reply was not sent");
    })
}

/// Estimates the size of a reply. Returns 0 for kinds of reply that are always small.
pub fn reply_bytes(reply: &op::Reply) -> usize {
    match reply {
        op::Reply::Value(Some(value)) | op::Reply::Old { value: Some(value), .. } => value.len(),
        op::Reply::Siblings { values, .. } => values.iter().map(Bytes::len).sum(),
        op::Reply::StreamInfo(_) | op::Reply::Group(_) | op::Reply::Verdict(_) => codec::encoded_len(reply),
        op::Reply::Values(values) => values.iter().flatten().map(Bytes::len).sum(),
        op::Reply::Members(members) | op::Reply::MemberPage { members, .. } => {
            members.iter().map(|member| member.len() + 8).sum()
        }
        op::Reply::Pairs(pairs) | op::Reply::PairPage { pairs, .. } => {
            pairs.iter().map(|(field, value)| field.len() + value.len() + 16).sum()
        }
        _ => 0,
    }
}
