//! Sends the output of a committed batch: frames to peers and responses to clients.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::Lane;
use super::admit::TOO_MANY_LARGE_READS;
use crate::data::id::NodeId;
use crate::data::op::{RequestError, Response};
use crate::data::row::{Register, Row};
use crate::host::admission::LARGE_BYTES;
use crate::host::reply::{ANSWER_BYTES_MAX, reply_bytes};
use crate::host::{clock, peers};
use crate::net::link::Route;
use crate::node::io::{Input, Outbox, Traffic};
use crate::node::scheduler::Work;
use crate::wire::control::HandoverMessage;
use crate::wire::frame::{Class, FrameError};
use crate::wire::message::{Body, PeerMessage, Refusal, Rows, row_bytes};
use crate::wire::peer_frame::PeerFrame;

/// Messages to the same peer are packed into frames of about this size.
const FRAME_MESSAGES_BYTES: usize = 128 << 10;
/// The most messages for which a new frame reserves memory.
const FRAME_CAPACITY: usize = 128;
/// Large replies use their own stream, so that they neither delay small messages nor fill their queue.
pub(super) const LARGE_CLASS: Class = Class::Transfer;
/// While more bytes than this wait on a peer's `LARGE_CLASS` stream, the reply to a large read is not encoded, and the
/// peer gets a refusal instead.
const LARGE_QUEUE_BYTES_MAX: usize = 48 << 20;

/// The messages of one frame.
struct Frame {
    to: NodeId,
    route: Route,
    messages: Vec<PeerMessage>,
    /// The estimated encoded size.
    bytes: usize,
}

impl Lane {
    pub(super) fn flush_outbox(&mut self, out: Outbox) {
        let answered = self.observer.as_ref().and_then(|observer| observer.answered_peers(&out));
        self.send_messages(out.sends);
        if self.shard.has_level_output() {
            let levels = self.shard.take_level_outbox();
            self.flush_levels(levels);
        }
        if let Some((observer, answered)) = self.observer.as_mut().zip(answered) {
            observer.finish_peers(&answered);
        }
        let now_us = if out.replies.is_empty() { 0 } else { clock::mono_us() };
        for (ticket, response) in out.replies {
            self.additions.finish(ticket);
            if let Some(mut running) = self.replies.remove(&ticket) {
                if let Some(observer) = &mut self.observer {
                    observer.finish_client(ticket, &mut running.reply, &response, running.started_us, now_us);
                }
                self.background.record_request(now_us.saturating_sub(running.started_us));
                self.admission.finish(running, &response, self.began_us).answer(response, now_us);
            }
        }
        self.additions.flush(&self.shared.peers, now_us);
        for (ticket, page) in out.pages {
            if let Some(reply) = self.scans.remove(&ticket) {
                reply.answer(page);
            }
        }
    }

    pub(super) fn send_messages(&mut self, sends: Vec<(NodeId, Traffic, PeerMessage)>) {
        let mut frames = self.pack(sends);
        while let Some(frame) = frames.pop_front() {
            self.send_frame(frame, &mut frames);
        }
    }

    pub(super) fn send_handovers(&mut self, handovers: Vec<(NodeId, HandoverMessage)>) {
        for (to, message) in handovers {
            let frame = PeerFrame::Handover { epoch: self.shard.epoch(), message: Box::new(message) };
            let route = if frame.is_bulk() { Route::Bulk } else { Route::Class(Class::Background) };
            // The shard repeats a question that gets no answer.
            if let Ok(bytes) = self.send_on(to, route, &frame) {
                self.background.charge_bytes(Work::Transfer, bytes);
            }
        }
    }

    /// Groups messages into frames by peer and stream.
    fn pack(&mut self, sends: Vec<(NodeId, Traffic, PeerMessage)>) -> VecDeque<Frame> {
        let mut frames: VecDeque<Frame> = VecDeque::new();
        let count = sends.len();
        for (at, (to, traffic, mut message)) in sends.into_iter().enumerate() {
            let is_read = self.admission.finish_peer_read(to, &message);
            let mut bytes = encoded_size(&message.body);
            let mut route = match traffic {
                Traffic::Foreground => Route::Class(Class::Foreground),
                _ if message.body.is_page() => Route::Bulk,
                _ => Route::Class(Class::Background),
            };
            if bytes >= LARGE_BYTES && matches!(message.body, Body::ReadReply { .. } | Body::ForwardReply { .. }) {
                let packed = frames.iter().filter(|frame| frame.to == to && frame.route == Route::Class(LARGE_CLASS));
                let queued_bytes =
                    self.shared.peers.queued_bytes(to, LARGE_CLASS) + packed.map(|frame| frame.bytes).sum::<usize>();
                if bytes > ANSWER_BYTES_MAX {
                    message = message.too_large(ANSWER_BYTES_MAX).unwrap_or(message);
                } else if is_read && queued_bytes > LARGE_QUEUE_BYTES_MAX {
                    replace_by_refusal(&self.shared.name, &mut message.body);
                } else {
                    route = Route::Class(LARGE_CLASS);
                }
                bytes = encoded_size(&message.body);
            }
            match frames.iter_mut().rev().find(|frame| frame.to == to && frame.route == route) {
                Some(frame) if frame.bytes + bytes <= FRAME_MESSAGES_BYTES => {
                    frame.messages.push(message);
                    frame.bytes += bytes;
                }
                _ => {
                    let mut messages = Vec::with_capacity(FRAME_CAPACITY.min(count - at));
                    messages.push(message);
                    frames.push_back(Frame { to, route, messages, bytes });
                }
            }
        }
        frames
    }

    /// Encodes a frame, queues it for a peer, and counts and returns its bytes.
    fn send_on(&self, to: NodeId, route: Route, frame: &PeerFrame) -> Result<usize, peers::SendError> {
        self.send_encoded(to, route, &frame.encode_for(self.view.version()))
    }

    pub(super) fn send_encoded(&self, to: NodeId, route: Route, encoded: &Bytes) -> Result<usize, peers::SendError> {
        self.shared.peers.send_all_on(to, route, std::slice::from_ref(encoded)).1?;
        let sent_bytes = match route {
            Route::Class(Class::Background) | Route::Bulk => &self.shared.traffic.background_sent_bytes,
            Route::Class(_) => &self.shared.traffic.foreground_sent_bytes,
        };
        sent_bytes.fetch_add(encoded.len() as u64, Ordering::Relaxed);
        Ok(encoded.len())
    }

    /// Sends one frame. If it is too large, each of its messages goes to `retries` in a frame of its own. A reply that
    /// is too large by itself is replaced there by a size error.
    fn send_frame(&mut self, frame: Frame, retries: &mut VecDeque<Frame>) {
        let Frame { to, route, messages, .. } = frame;
        let (epoch, traced) = (self.shard.epoch(), self.observer.as_mut().and_then(|it| it.send(to, &messages)));
        let contexts: Vec<_> = messages.iter().filter_map(|message| self.shard.read_context(&message.body)).collect();
        // A node of the first release would drop a frame that carries trace contexts.
        let data = match traced.filter(|_| self.shared.peers.control_link(to).is_some()) {
            Some(traced) => PeerFrame::Traced { epoch, messages, traced },
            None if contexts.is_empty() => PeerFrame::data(epoch, messages, self.view.version()),
            None => PeerFrame::WithContexts { epoch, messages, contexts },
        };
        let Err(error) = self.send_on(to, route, &data) else { return };
        let mut messages = data.into_messages();
        if let peers::SendError::Unframeable(FrameError::TooLarge { max, .. }) = error {
            let alone = |message| Frame { to, route, messages: vec![message], bytes: 0 };
            if messages.len() > 1 {
                // Send the messages one by one, so that only the oversized one fails.
                retries.extend(messages.into_iter().map(alone));
                return;
            }
            if let Some(oversized) = messages.pop_if(|message| message.too_large(max).is_some()) {
                retries.extend(oversized.too_large(max).map(alone));
                return;
            }
        }
        // `Peers` counts failed sends. Requests are refused locally at once; anti-entropy repairs the rest.
        let refusal = Refusal::Busy { cause: error.to_string() };
        let name = self.view.name_of(to);
        let answers = messages.into_iter().filter_map(|message| message.refused(name, refusal.clone()));
        self.unsent.extend(answers.map(|message| Input::Message { from: to, message }));
    }
}

/// Replaces the reply to a read by a refusal from the node called `name`.
fn replace_by_refusal(name: &str, body: &mut Body) {
    match body {
        Body::ReadReply { result, .. } => *result = Err(Refusal::Busy { cause: TOO_MANY_LARGE_READS.into() }),
        Body::ForwardReply { response, .. } => {
            let result = Err(RequestError::Overloaded(format!("{name}: {TOO_MANY_LARGE_READS}")));
            **response = Response { result, receipt: Default::default() };
        }
        _ => {}
    }
}

/// Estimates the size of the data in a successful `ReadReply` or `ForwardReply`. Returns `None` for any other message.
pub(super) fn reply_payload_bytes(body: &Body) -> Option<usize> {
    // `row_bytes` sizes the pages of collections, so it leaves out the values of strings and siblings.
    let value_bytes = |row: &Row| match row {
        Row::Register(Register { payload: Some(payload), .. }) => payload.len(),
        Row::Sibling(sibling) => sibling.payload.len(),
        _ => 0,
    };
    match body {
        Body::ForwardReply { response, .. } => response.result.as_ref().ok().map(reply_bytes),
        Body::ReadReply { result: Ok(reading), .. } => Some(match &reading.rows {
            Rows::Same => 0,
            Rows::Held { rows, .. } => rows.iter().map(|(path, row)| row_bytes(path, row) + value_bytes(row)).sum(),
            Rows::Hinted { deltas } => deltas.iter().map(|delta| delta.bytes()).sum(),
        }),
        _ => None,
    }
}

/// Estimates the encoded size of a message, for packing frames.
fn encoded_size(body: &Body) -> usize {
    match body {
        Body::Replicate { delta, .. } => 64 + delta.bytes(),
        Body::ReadReply { .. } | Body::ForwardReply { .. } => 1024 + reply_payload_bytes(body).unwrap_or(0),
        Body::Forward { request, .. } => 1024 + request.op.payload_bytes(),
        Body::Repair { .. } => 1024,
        Body::AskTallied { op_ids, .. } => 64 + 17 * op_ids.len(),
        Body::Tallied { dots: Some(dots), .. } => 64 + 36 * dots.len(),
        // Each page gets a frame of its own.
        Body::PullReply { .. } | Body::SyncPage { .. } | Body::ScanReply { .. } => FRAME_MESSAGES_BYTES,
        _ => 128,
    }
}
