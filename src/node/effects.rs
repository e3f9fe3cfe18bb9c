//! The one output of a shard: everything that a batch tells other nodes, clients and the control plane.
//!
//! None of it may leave before the batch is committed, and some of it must also wait for an fsync (`lane::parked`).

use super::event::OwnPage;
use super::handover::Progress;
use super::io::{RequestTicket, Traffic};
use crate::data::id::{NodeId, Partition};
use crate::data::notification::Notice;
use crate::data::op::{Reply, RequestError, Response};
use crate::data::terms::Proof;
use crate::wire::control::{HandoverBody, HandoverMessage};
use crate::wire::levels::{LevelBody, LevelMessage};
use crate::wire::message::{Body, PeerMessage, Ticket};
use crate::wire::page_reply::PageReply;
use crate::wire::shard_message::Message;
use crate::wire::together::Together;
use crate::wire::write_batch::{EncodedDelta, WriteBatch};

/// A write looks for its peer's batch among this many of the latest messages.
const SEARCHED_MAX: usize = 256;

/// The output that must wait until a batch is fsynced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Fsync {
    #[default]
    NotNeeded,
    /// Votes, durable acknowledgements and background messages wait.
    BeforeClaims,
    /// Plain reads and writes wait too.
    BeforeAll,
}

/// A message for a peer.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub to: NodeId,
    /// The revision of the cluster record under which the shard produced the message.
    pub epoch: u64,
    pub traffic: Traffic,
    pub message: Message,
}

/// The response to a client's request.
#[derive(Debug)]
pub(crate) struct ClientReply {
    pub ticket: RequestTicket,
    pub response: Response,
    /// Set if the request has terms, or if a policy made it serial.
    pub proof: Option<Box<Proof>>,
}

#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The shard's current epoch, with which further messages are labelled.
    pub epoch: u64,
    pub fsync: Fsync,
    pub sends: Vec<Outgoing>,
    pub replies: Vec<ClientReply>,
    /// The keyspace events to publish.
    pub notices: Vec<Notice>,
    pub pages: Vec<(RequestTicket, Result<PageReply, RequestError>)>,
    /// The driver passes each of these back in a later batch, as `Event::OwnPage`.
    pub own_pages: Vec<OwnPage>,
    /// The results of the reads with which a key scan looks up the types of keys, as (scan ticket, the key's index in the
    /// page, result). The shard consumes these itself at the end of the batch.
    pub kinds: Vec<(Ticket, usize, Result<Reply, RequestError>)>,
    /// The peers with which the control plane should compare cluster records.
    pub greets: Vec<NodeId>,
    pub progress: Option<Progress>,
}

impl Effects {
    /// Queues a low-priority message, such as anti-entropy or hinted handoff traffic.
    pub fn send_background(&mut self, to: NodeId, partition: Partition, body: Body) {
        self.send(to, Traffic::Background, PeerMessage { partition, body });
    }

    pub fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// Asks for an fsync of the batch if `is_needed`, because its output claims that a write is durable.
    pub fn sync_if(&mut self, is_needed: bool) {
        if is_needed {
            self.fsync = self.fsync.max(Fsync::BeforeClaims);
        }
    }

    pub fn needs_sync(&self) -> bool {
        self.fsync != Fsync::NotNeeded
    }

    #[inline]
    pub fn send(&mut self, to: NodeId, traffic: Traffic, message: impl Into<Message>) {
        self.sends.push(Outgoing { to, epoch: self.epoch, traffic, message: message.into() });
    }

    pub fn send_level(&mut self, to: NodeId, partition: Partition, body: LevelBody) {
        self.send(to, Traffic::Foreground, LevelMessage { partition, body });
    }

    /// Adds a write to the batch for the owner `to`. Returns false if the write must be sent alone, to stay behind another
    /// such write of its partition. That may be its marker or its stored reply.
    pub fn send_write(&mut self, to: NodeId, partition: Partition, ticket: Ticket, delta: &EncodedDelta) -> bool {
        if let Some(message) = self.last_write(to, partition) {
            let Some(batch) = message.write_batch_mut() else { return false };
            if batch.add(ticket, partition, delta) {
                return true;
            }
        }
        let mut batch = WriteBatch::new(ticket);
        batch.add(ticket, partition, delta);
        self.send_level(to, partition, LevelBody::Writes(batch));
        true
    }

    /// Returns the latest message for `to` that is a batch of writes, or that has a write of `partition`.
    #[inline]
    fn last_write(&mut self, to: NodeId, partition: Partition) -> Option<&mut Message> {
        let (epoch, latest) = (self.epoch, self.sends.iter_mut().rev().take(SEARCHED_MAX));
        latest.filter(|send| send.to == to && send.epoch == epoch).map(|send| &mut send.message).find(|message| {
            matches!(message.level(), Some(LevelBody::Writes(_)))
                || message.partition() == partition && message.main_body().is_some_and(Body::is_write)
        })
    }

    /// Sets the batch's messages aside, so that the next ones can travel together. [`Self::send_together`] takes them back.
    pub fn set_aside(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut self.sends)
    }

    /// Makes one message for each peer of the writes and acknowledgements of `partition` that were queued since the `earlier`
    /// messages were set aside. It takes the place of its last part, so that it stays behind a reply that a replica must keep.
    ///
    /// If a peer gets nothing but one batch of writes, those become one part of the batch that other requests share.
    pub fn send_together(&mut self, earlier: Vec<Outgoing>, partition: Partition) {
        let mut later = std::mem::replace(&mut self.sends, earlier);
        for at in (0..later.len()).rev() {
            let to = later[at].to;
            if later.iter().filter(|send| send.to == to).count() == 1
                && let Some(batch) = later[at].message.write_batch_mut()
                && batch.writes.iter().all(|write| write.partition == partition)
            {
                let (part, shared) = (batch.join(), self.last_write(to, partition).and_then(Message::write_batch_mut));
                let is_added = shared.is_some_and(|shared| shared.add_part(part));
                let removed = later.remove(at);
                self.sends.extend((!is_added).then_some(removed));
            }
        }
        let mut parts: Vec<(NodeId, usize, Vec<Body>)> = Vec::new();
        for Outgoing { to, epoch, traffic, message } in later {
            let mut singles = Vec::from_iter(message.singles().into_iter().map(Message::from));
            singles.extend(singles.is_empty().then_some(message));
            for message in singles {
                let joins = |body: &Body| body.is_write() || matches!(body, Body::ReplicateAck { .. });
                match message {
                    Message::Data { message, .. } if message.partition == partition && joins(&message.body) => {
                        let mut bodies =
                            parts.extract_if(.., |part| part.0 == to).next().map(|it| it.2).unwrap_or_default();
                        bodies.push(message.body);
                        parts.push((to, self.sends.len(), bodies));
                    }
                    message => self.sends.push(Outgoing { to, epoch, traffic, message }),
                }
            }
        }
        for (to, at, bodies) in parts.into_iter().rev() {
            let (epoch, message) = (self.epoch, Together::message(partition, bodies));
            self.sends.insert(at, Outgoing { to, epoch, traffic: Traffic::Foreground, message });
        }
    }

    pub fn send_handover(&mut self, to: NodeId, partition: Partition, ticket: Ticket, body: HandoverBody) {
        self.send(to, Traffic::Background, Message::Handover(Box::new(HandoverMessage { partition, ticket, body })));
    }

    #[inline]
    pub fn answer(&mut self, ticket: RequestTicket, response: Response, proof: Option<Proof>) {
        self.replies.push(ClientReply { ticket, response, proof: proof.map(Box::new) });
    }

    /// Answers a request that has not started.
    pub fn refuse(&mut self, ticket: RequestTicket, error: RequestError) {
        self.answer(ticket, Response { result: Err(error), receipt: Default::default() }, None);
    }
}
