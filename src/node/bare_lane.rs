//! Runs a shard without a host or a network, for the microbenchmarks. This module is not a stable interface.
//!
//! Unlike the released adapter, it passes on every kind of message, and packs the log as a real lane does.

use bytes::Bytes;

use super::effects::{Effects, Outgoing};
use super::event::{ClientRequest, Event, Received};
use super::log_records::LogRecords;
use super::replica::Overlay;
use super::shard::Shard;
use crate::data::clock::Now;
use crate::data::id::NodeId;
use crate::data::op::Request;
use crate::storage::{Storage, StoreError};
use crate::wire::codec::DecodeError;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};

pub struct BareLane<S> {
    shard: Shard,
    store: S,
    log: LogRecords,
    requests: u64,
}

/// The messages that one frame carries from one node to another.
pub struct Frame {
    pub to: NodeId,
    from: NodeId,
    version: u16,
    frame: PeerFrame,
}

/// The result of one batch.
pub struct Output {
    /// The number of client requests that have succeeded.
    pub answered: usize,
    pub frames: Vec<Frame>,
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        self.frame.encode_for(self.version)
    }

    /// Decodes a frame between the same two nodes.
    pub fn decode(&self, bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self { frame: PeerFrame::decode_shared(bytes, usize::MAX)?, ..*self })
    }
}

impl<S: Storage> BareLane<S> {
    pub fn new(shard: Shard, store: S) -> Self {
        Self { shard, store, log: LogRecords::default(), requests: 0 }
    }

    /// Handles the requests, the frames and the due timers in one batch, and commits it.
    pub fn run_batch(&mut self, now: Now, requests: Vec<Request>, frames: Vec<Frame>) -> Result<Output, StoreError> {
        let (shard, store) = (&mut self.shard, self.log.view(&self.store));
        let (mut overlay, mut out) = (Overlay::new(&store as &dyn Storage), Effects::new(shard.epoch()));
        shard.begin(now);
        for request in requests {
            self.requests += 1;
            let request = ClientRequest { ticket: self.requests, request, terms: None, sole: true };
            shard.handle_event(now, Event::Request(request), &mut overlay, &mut out)?;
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
        if !batch.is_empty() || out.needs_sync() {
            self.store.commit(&batch, out.needs_sync())?;
        }
        let answered = out.replies.iter().filter(|reply| reply.response.result.is_ok()).count();
        Ok(Output { answered, frames: self.frames_of(out.sends) })
    }

    fn frames_of(&self, sends: Vec<Outgoing>) -> Vec<Frame> {
        let mut batches: Vec<(NodeId, MessageBatch)> = Vec::new();
        for Outgoing { to, epoch, message, .. } in sends {
            match batches.iter_mut().rfind(|(peer, _)| *peer == to) {
                Some((_, batch)) if batch.takes(epoch, &message) => batch.messages.push(message),
                _ => batches.push((to, MessageBatch { epoch, messages: vec![message], traced: Vec::new() })),
            }
        }
        let (from, version) = (self.shard.options().me, self.shard.view().version());
        batches
            .into_iter()
            .map(|(to, batch)| Frame { to, from, version, frame: PeerFrame::of(batch, version) })
            .collect()
    }
}
