//! Sends the output of a committed batch: frames to peers and responses to clients.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Lane;
use super::admit::TOO_MANY_LARGE_READS;
use super::streams::{LARGE_CLASS, Streams};
use crate::data::failure::Busy;
use crate::data::id::NodeId;
use crate::data::op::Response;
use crate::data::row::{Register, Row};
use crate::host::clock;
use crate::host::handle::WeakHandle;
use crate::host::peers::SendError;
use crate::host::reply::{ANSWER_BYTES_MAX, reply_bytes};
use crate::net::link::Route;
use crate::node::effects::{Effects, Outgoing};
use crate::node::scheduler::Work;
use crate::wire::codec;
use crate::wire::feed::{self, FeedBody};
use crate::wire::frame::{Class, FrameError};
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Refusal, Rows, row_bytes};
use crate::wire::page_reply::PageReply;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};
use crate::wire::serial::{Forwarded, Question, SerialBody};
use crate::wire::shard_message::Message;
use crate::wire::zone::ZoneBody;

/// Messages to the same peer are packed into frames of about this size.
const FRAME_MESSAGES_BYTES: usize = 128 << 10;
/// The most messages for which a new frame reserves memory.
const FRAME_CAPACITY: usize = 128;
/// While more bytes than this wait on a peer's `LARGE_CLASS` stream, the reply to a large read is not encoded, and the
/// peer gets a refusal instead.
const LARGE_QUEUE_BYTES_MAX: usize = 48 << 20;

/// The messages of one frame.
struct Frame {
    to: NodeId,
    route: Route,
    batch: MessageBatch,
    /// The estimated encoded size.
    bytes: usize,
}

impl Lane {
    pub(super) fn flush(
        &mut self,
        Effects { mut sends, mut replies, pages, own_pages, greets, progress, notices, .. }: Effects,
    ) {
        self.own_pages.extend(own_pages);
        if let Some(observer) = &self.observer {
            observer.separate_traced_writes(&mut sends);
        }
        let answered = self.observer.as_ref().and_then(|observer| observer.answered_peers(&sends));
        let mut frames = self.pack(&mut sends);
        while let Some(frame) = frames.pop_front() {
            self.send_frame(frame, &mut frames);
        }
        if let Some((observer, answered)) = self.observer.as_mut().zip(answered) {
            observer.finish_peers(&answered);
        }
        if !notices.is_empty()
            && let Some(node) = self.publisher.as_ref().and_then(WeakHandle::upgrade)
        {
            node.publish_notices(notices);
        }
        let now_us = if replies.is_empty() { 0 } else { clock::mono_us() };
        // A client's next command must not find its key remembered as empty.
        replies.iter().for_each(|reply| self.additions.finish(reply.ticket));
        self.additions.flush(now_us);
        replies.drain(..).for_each(|reply| self.answer_client(reply, now_us));
        self.core.recycle(sends, replies);
        for (ticket, page) in pages {
            if let Some(reply) = self.scans.remove(&ticket) {
                reply.answer(page);
            }
        }
        if let Some(control) = &self.control {
            greets.into_iter().for_each(|peer| control.greet(peer));
            progress.into_iter().for_each(|progress| control.set_progress(self.number, progress));
        }
    }

    /// Groups messages into frames by peer and stream.
    fn pack(&mut self, sends: &mut Vec<Outgoing>) -> VecDeque<Frame> {
        let mut frames: VecDeque<Frame> = VecDeque::new();
        let (streams, count) = (Streams::of(sends), sends.len());
        for (at, send) in sends.drain(..).enumerate() {
            let mut bytes = encoded_size(&send.message);
            let mut route = streams.route(&send, bytes);
            let Outgoing { to, epoch, mut message, .. } = send;
            let is_read = self.admission.finish_peer_read(to, &message);
            if route == Route::Class(LARGE_CLASS) {
                let packed = frames.iter().filter(|frame| frame.to == to && frame.route == Route::Class(LARGE_CLASS));
                let queued_bytes =
                    self.shared.peers.queued_bytes(to, LARGE_CLASS) + packed.map(|frame| frame.bytes).sum::<usize>();
                if bytes > ANSWER_BYTES_MAX {
                    message.shorten(ANSWER_BYTES_MAX);
                    route = Route::Class(Class::Foreground);
                } else if is_read && queued_bytes > LARGE_QUEUE_BYTES_MAX {
                    replace_by_refusal(&self.shared.name, &mut message);
                    route = Route::Class(Class::Foreground);
                }
                bytes = encoded_size(&message);
            }
            match open_frame(&mut frames, (to, route), epoch, &message) {
                Some(frame) if frame.bytes + bytes <= FRAME_MESSAGES_BYTES => {
                    frame.bytes += bytes + increments_size(&message, &frame.batch.messages);
                    frame.batch.messages.push(message);
                }
                _ => {
                    bytes += increments_size(&message, &[]);
                    let mut messages = Vec::with_capacity(FRAME_CAPACITY.min(count - at));
                    messages.push(message);
                    frames.push_back(Frame {
                        to,
                        route,
                        batch: MessageBatch { epoch, messages, traced: Vec::new() },
                        bytes,
                    });
                }
            }
        }
        frames
    }

    /// Sends one frame. If it is too large, each of its messages goes to `retries` in a frame of its own. A reply that
    /// is too large by itself is replaced there by a size error.
    fn send_frame(&mut self, Frame { to, route, mut batch, .. }: Frame, retries: &mut VecDeque<Frame>) {
        batch.traced =
            self.observer.as_mut().and_then(|observer| observer.send(to, &batch.messages)).unwrap_or_default();
        let frame = PeerFrame::from(batch);
        let encoded = self.core.encode(&frame);
        let Err(error) = self.shared.peers.send_all_on(to, route, std::slice::from_ref(&encoded)).1 else {
            return self.count_sent(route, &frame, encoded.len());
        };
        let MessageBatch { epoch, mut messages, .. } = frame.into_batch();
        if let SendError::Unframeable(FrameError::TooLarge { max, .. }) = error
            && (messages.len() > 1
                || messages.iter_mut().any(|message| message.drop_increments() || message.shorten(max)))
        {
            let alone = |message| MessageBatch { epoch, messages: vec![message], traced: Vec::new() };
            // The parts stay ahead of the later frames, because no write may overtake a bundle.
            for message in messages.into_iter().rev() {
                retries.push_front(Frame { to, route, batch: alone(message), bytes: 0 });
            }
            return;
        }
        // `Peers` counts failed sends. Requests are refused locally at once; other messages are repeated or repaired.
        for message in messages {
            self.core.refuse_unsent(clock::mono_us(), to, message, error.to_string());
        }
    }

    fn count_sent(&self, route: Route, frame: &PeerFrame, bytes: usize) {
        let sent_bytes = match route {
            Route::Class(Class::Background) | Route::Bulk => &self.shared.traffic.background_sent_bytes,
            Route::Class(_) | Route::Probes | Route::LargeWrites => &self.shared.traffic.foreground_sent_bytes,
        };
        sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if matches!(frame, PeerFrame::Handover { .. }) {
            self.background.charge_bytes(Work::Transfer, bytes);
        }
    }
}

/// Returns the latest frame of a stream, if `message` may join it. No message overtakes another: a read, a reply or a round must
/// stay behind the batch's earlier writes, or their receiver would seem to lack them. A write must stay behind its marker and its
/// stored reply.
fn open_frame<'a>(
    frames: &'a mut VecDeque<Frame>,
    (to, route): (NodeId, Route),
    epoch: u64,
    message: &Message,
) -> Option<&'a mut Frame> {
    frames
        .iter_mut()
        .rfind(|frame| frame.to == to && frame.route == route)
        .filter(|frame| frame.batch.takes(epoch, message))
}

/// Replaces the reply to a read by a refusal from the node called `name`.
fn replace_by_refusal(name: &str, message: &mut Message) {
    match message.bodies_mut() {
        (Some(Body::ReadReply { result, .. }), _) => {
            *result = Err(Refusal::Busy { cause: Busy::Resource(TOO_MANY_LARGE_READS.into()) });
        }
        (Some(Body::ForwardReply { response, .. }), _) => {
            let result = Err(Busy::Resource(TOO_MANY_LARGE_READS.into()).at(name));
            **response = Response { result, receipt: Default::default() };
        }
        _ => {}
    }
}

/// Estimates the size of the data in the successful reply to a read or a forwarded request. Returns `None` for any other
/// message.
pub(super) fn reply_payload_bytes(message: &Message) -> Option<usize> {
    // `row_bytes` sizes the pages of collections, so it leaves out the values of strings and siblings.
    let value_bytes = |row: &Row| match row {
        Row::Register(Register { payload: Some(payload), .. }) => payload.len(),
        Row::Sibling(sibling) => sibling.payload.len(),
        _ => 0,
    };
    let Some(Body::ReadReply { result: Ok(reading), .. }) = message.body() else {
        return message.response()?.result.as_ref().ok().map(reply_bytes);
    };
    Some(match &reading.rows {
        Rows::Same => 0,
        Rows::Held { rows, description, .. } => {
            let rows: usize = rows.iter().map(|(path, row)| row_bytes(path, row) + value_bytes(row)).sum();
            rows + description.as_ref().map_or(0, codec::encoded_len)
        }
        Rows::Hinted { deltas } => deltas.iter().map(|delta| delta.bytes()).sum(),
    })
}

/// Estimates the bytes that a message's increments add to a frame with the messages `packed`.
#[inline]
fn increments_size(message: &Message, packed: &[Message]) -> usize {
    let Some(list) = message.increments() else { return 0 };
    let is_packed = packed.iter().filter_map(Message::increments).any(|other| Arc::ptr_eq(other, list));
    if is_packed { 0 } else { list.iter().map(|increment| increment.bytes()).sum() }
}

/// Estimates the encoded size of a message, for packing frames.
pub(crate) fn encoded_size(message: &Message) -> usize {
    match message.level() {
        Some(LevelBody::Writes(batch)) => return batch.writes.iter().map(|write| 64 + write.delta.bytes()).sum(),
        Some(LevelBody::Acknowledged(_)) => return 64,
        Some(LevelBody::Together(together)) => {
            let size = |body: &Body| match body {
                Body::Replicate { delta, .. } => 64 + delta.bytes(),
                Body::ReplicateAck { .. } => 64,
                _ => 1024,
            };
            let increments = together.increments.iter().flat_map(|list| list.iter()).map(|increment| increment.bytes());
            return together.bodies.iter().map(size).chain(increments).sum();
        }
        Some(LevelBody::Feed { body: FeedBody::Answer(feed::Answer::Page { keys, .. }), .. }) => {
            return keys.iter().fold(128, |sum, key| sum + 4 + key.len());
        }
        Some(LevelBody::Feed { body: FeedBody::Surveyed { summary: Some(summary), .. }, .. }) => {
            return 256 + 20 * (summary.digests.len() + summary.fingerprints.len());
        }
        Some(LevelBody::Feed { body: FeedBody::AskFolded(_, folded), .. }) => {
            return 256 + 9 * folded.incarnations.len();
        }
        Some(LevelBody::Feed { .. }) => return 256,
        Some(LevelBody::Zone { body: ZoneBody::Reply { response, .. }, .. }) => {
            return 1024 + response.result.as_ref().map_or(0, reply_bytes);
        }
        Some(LevelBody::Forwarding(passed)) => {
            let reply = passed.response().and_then(|response| response.result.as_ref().ok());
            let request_bytes = passed.request().map_or(0, |it| it.key.bytes.len() + it.payload_bytes());
            return 256 + request_bytes + reply.map_or(0, reply_bytes);
        }
        _ => {}
    }
    let reply_size = || 1024 + reply_payload_bytes(message).unwrap_or(0);
    let Some(body) = message.body() else {
        let command = message.serial().and_then(SerialBody::forwarded).and_then(Forwarded::request);
        return match (command, message.serial()) {
            (Some(request), _) => 1024 + request.payload_bytes(),
            (_, Some(SerialBody::Ask { question: Question::Accept { proposal, .. }, .. })) => {
                1024 + proposal.deltas.iter().map(|delta| delta.bytes()).sum::<usize>()
            }
            _ => reply_size(),
        };
    };
    match body {
        Body::Replicate { delta, .. } => 64 + delta.bytes(),
        Body::ReadReply { .. } | Body::ForwardReply { .. } => reply_size(),
        Body::Forward { request, extra, .. } => {
            let fixed = if extra.is_some() { 1024 } else { 128 };
            fixed + request.key.bytes.len() + request.payload_bytes()
        }
        Body::Repair { .. } => 1024,
        Body::Scan { .. } => 48,
        Body::AskTallied { op_ids, .. } => 64 + 17 * op_ids.len(),
        Body::Tallied { dots: Some(dots), .. } => 64 + 36 * dots.len(),
        Body::ScanReply { page: Ok(told), .. } => match &told.page {
            PageReply::Keys(page) => page.keys.iter().fold(64, |sum, (key, _)| sum + 16 + key.bytes.len()),
            other => 64 + codec::encoded_len(other),
        },
        // Each page gets a frame of its own.
        Body::PullReply { .. } | Body::SyncPage { .. } => FRAME_MESSAGES_BYTES,
        _ => 128,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Partition;
    use crate::data::op::{Key, Op, Request};
    use crate::wire::levels::{LevelMessage, Probe};
    use crate::wire::message::PeerMessage;
    use crate::wire::write_batch::WriteBatch;

    fn forward(partition: u16) -> Message {
        let body = Body::Forward { ticket: 7, extra: None, request: Request::new(Key::new("k".repeat(100)), Op::Get) };
        PeerMessage { partition: Partition(partition), body }.into()
    }

    /// Returns the position of the frame that `message` joins, given the first message of each.
    fn joined(firsts: &[&Message], message: &Message) -> Option<usize> {
        let (to, route, mut frames) = (NodeId(1), Route::Class(Class::Foreground), VecDeque::new());
        for (at, first) in firsts.iter().enumerate() {
            let batch = MessageBatch { epoch: 1, messages: vec![Message::clone(first)], traced: Vec::new() };
            frames.push_back(Frame { to, route, batch, bytes: at });
        }
        open_frame(&mut frames, (to, route), 1, message).map(|frame| frame.bytes)
    }

    #[test]
    fn the_forwards_of_a_full_call_share_one_frame() {
        assert!((1..256).all(|partition| joined(&[&forward(0)], &forward(partition)) == Some(0)));
        assert!(256 * encoded_size(&forward(0)) <= FRAME_MESSAGES_BYTES);
    }

    #[test]
    fn no_request_or_round_overtakes_the_writes_of_its_batch() {
        let round =
            LevelBody::Round { probe: Probe { round: 7, digests: Default::default() }, operations: Default::default() };
        let [writes, round] = [LevelBody::Writes(WriteBatch::new(1)), round]
            .map(|body| Message::from(LevelMessage { partition: Partition(0), body }));
        let data = forward(0);
        for message in [&data, &writes, &round] {
            for firsts in [[&data, &writes], [&writes, &data], [&round, &data]] {
                assert_eq!(joined(&firsts, message), Some(1));
            }
        }
    }
}
