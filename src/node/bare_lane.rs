//! Runs a shard without a host or a network, for benchmarks and tests. This module is not a stable interface.

use bytes::Bytes;

use super::effects::{ClientReply, Effects, Outgoing};
use super::event::{ClientRequest, Event, Received};
use super::log_records::LogRecords;
use super::replica::Overlay;
use super::shard::Shard;
use crate::data::clock::Now;
use crate::data::id::NodeId;
use crate::data::op::{Request, RequestError, Response, ScanPage, ScanRequest};
use crate::storage::{Storage, StoreError};
use crate::wire::codec::DecodeError;
use crate::wire::message::PeerMessage;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};

pub struct BareLane<S> {
    pub shard: Shard,
    pub store: S,
    /// True if no client sends its request to another node too.
    pub are_requests_sole: bool,
    log: LogRecords,
    requests: u64,
}

/// The messages that one frame carries from one node to another.
pub struct Frame {
    pub to: NodeId,
    from: NodeId,
    frame: PeerFrame,
}

/// The result of one batch.
pub struct Output {
    replies: Vec<ClientReply>,
    pub pages: Vec<Result<ScanPage, RequestError>>,
    pub frames: Vec<Frame>,
    pub is_fsynced: bool,
}

impl Output {
    /// Returns the responses to clients.
    pub fn responses(&self) -> impl Iterator<Item = &Response> {
        self.replies.iter().map(|reply| &reply.response)
    }
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        self.frame.encode()
    }

    /// Decodes a frame between the same two nodes.
    pub fn decode(&self, bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self { frame: PeerFrame::decode_shared(bytes, usize::MAX)?, ..*self })
    }

    /// Returns the frame's reads, writes and their replies, each as a message of its own.
    pub fn into_messages(self) -> Vec<PeerMessage> {
        let messages = self.frame.into_batch().messages;
        messages.iter().flat_map(|message| message.singles().into_iter().chain(message.data().cloned())).collect()
    }
}

impl<S: Storage> BareLane<S> {
    pub fn new(shard: Shard, store: S) -> Self {
        Self { shard, store, are_requests_sole: true, log: LogRecords::default(), requests: 0 }
    }

    /// Returns the frame in which a peer sends `message` to this node.
    pub fn frame_from(&self, from: NodeId, message: PeerMessage) -> Frame {
        let batch = MessageBatch { epoch: self.shard.epoch(), messages: vec![message.into()], traced: Vec::new() };
        Frame { to: self.shard.options().me, from, frame: batch.into() }
    }

    /// Handles the requests, the frames and the due timers in one batch, and commits it.
    pub fn run_batch(&mut self, now: Now, requests: Vec<Request>, frames: Vec<Frame>) -> Result<Output, StoreError> {
        let (first, sole) = (self.requests + 1, self.are_requests_sole);
        self.requests += requests.len() as u64;
        let event = |(request, ticket)| Event::Request(ClientRequest { ticket, request, terms: None, sole });
        self.run(now, requests.into_iter().zip(first..).map(event), frames)
    }

    /// Like [`Self::run_batch`], for a request for one page of keys.
    pub fn run_scan(&mut self, now: Now, scan: ScanRequest) -> Result<Output, StoreError> {
        self.requests += 1;
        self.run(now, [Event::Scan { ticket: self.requests, scan }], Vec::new())
    }

    fn run(
        &mut self,
        now: Now,
        events: impl IntoIterator<Item = Event>,
        frames: Vec<Frame>,
    ) -> Result<Output, StoreError> {
        let (shard, store) = (&mut self.shard, self.log.view(&self.store));
        let (mut overlay, mut out) = (Overlay::new(&store as &dyn Storage), Effects::new(shard.epoch()));
        shard.begin(now);
        for event in events {
            shard.handle_event(now, event, &mut overlay, &mut out)?;
        }
        for Frame { from, frame, .. } in frames {
            let MessageBatch { epoch, messages, .. } = frame.into_batch();
            for message in messages {
                let received = Received { from, epoch, arrived_us: now.mono_us, message };
                shard.handle_event(now, Event::Peer(received), &mut overlay, &mut out)?;
            }
        }
        shard.run_timers(now, &mut overlay, &mut out)?;
        shard.end_batch(&mut overlay, &mut out);
        let batch = overlay.into_batch();
        let batch = self.log.pack(&self.store, batch, shard.packing())?;
        let is_fsynced = out.needs_sync();
        if !batch.is_empty() || is_fsynced {
            self.store.commit(&batch, is_fsynced)?;
        }
        let pages = out.pages.into_iter().map(|(_, page)| page?.into_keys()).collect();
        Ok(Output { replies: out.replies, pages, frames: self.frames_of(out.sends), is_fsynced })
    }

    fn frames_of(&self, sends: Vec<Outgoing>) -> Vec<Frame> {
        let mut batches: Vec<(NodeId, MessageBatch)> = Vec::new();
        for Outgoing { to, epoch, message, .. } in sends {
            match batches.iter_mut().rfind(|(peer, _)| *peer == to) {
                Some((_, batch)) if batch.takes(epoch, &message) => batch.messages.push(message),
                _ => batches.push((to, MessageBatch { epoch, messages: vec![message], traced: Vec::new() })),
            }
        }
        let from = self.shard.options().me;
        batches.into_iter().map(|(to, batch)| Frame { to, from, frame: batch.into() }).collect()
    }
}
