//! One type for everything that a shard sends to the shard of another node.

use serde::Serialize;

use super::control::{HandoverBody, HandoverMessage};
use super::feed::{Answer, FeedBody};
use super::forward::Extra;
use super::forwarding::{Forwarding, ForwardingBody};
use super::increments::Increments;
use super::levels::{LevelBody, LevelMessage, ProbeReply};
use super::message::{Body, PeerMessage, Refusal, Ticket};
use super::serial::SerialBody;
use super::snapshot::SnapshotBody;
use crate::data::id::{Namespace, Partition};
use crate::data::op::{Request, Response};

/// A message between two shards. Its own encoding is never sent; the simulator hashes it.
///
/// Every kind is boxed, because a message is moved a dozen times between the shard and the socket.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) enum Message {
    Data {
        message: Box<PeerMessage>,
        /// The increments that a total in the message may contain, and whose IDs the recipient may lack.
        #[serde(skip)]
        increments: Option<Increments>,
    },
    Level(Box<LevelMessage>),
    Handover(Box<HandoverMessage>),
}

impl From<PeerMessage> for Message {
    #[inline]
    fn from(message: PeerMessage) -> Self {
        Self::plain(Box::new(message))
    }
}

impl From<LevelMessage> for Message {
    fn from(message: LevelMessage) -> Self {
        Self::Level(Box::new(message))
    }
}

impl Message {
    #[inline]
    pub fn plain(message: Box<PeerMessage>) -> Self {
        Self::Data { message, increments: None }
    }

    #[inline]
    pub fn increments(&self) -> Option<&Increments> {
        if let Self::Data { increments, .. } = self { increments.as_ref() } else { None }
    }

    #[inline]
    pub fn partition(&self) -> Partition {
        match self {
            Self::Data { message, .. } => message.partition,
            Self::Level(message) => message.partition,
            Self::Handover(message) => message.partition,
        }
    }

    #[inline]
    pub fn data(&self) -> Option<&PeerMessage> {
        if let Self::Data { message, .. } = self { Some(message) } else { None }
    }

    #[inline]
    pub fn body(&self) -> Option<&Body> {
        self.data().map(|message| &message.body)
    }

    #[inline]
    pub fn level_message(&self) -> Option<&LevelMessage> {
        if let Self::Level(message) = self { Some(message) } else { None }
    }

    #[inline]
    pub fn level(&self) -> Option<&LevelBody> {
        self.level_message().map(|message| &message.body)
    }

    /// Returns the results of [`Message::body`] and [`Message::level`], for modification.
    #[inline]
    pub fn bodies_mut(&mut self) -> (Option<&mut Body>, Option<&mut LevelBody>) {
        match self {
            Self::Data { message, .. } => (Some(&mut message.body), None),
            Self::Level(message) => (None, Some(&mut message.body)),
            Self::Handover(_) => (None, None),
        }
    }

    pub fn serial(&self) -> Option<&SerialBody> {
        if let LevelBody::Serial(body) = self.level()? { Some(body) } else { None }
    }

    /// Returns true if the message passes on a client's request, which a link must not deliver twice.
    pub fn is_forward(&self) -> bool {
        self.forwarded().is_some()
            || self.serial().is_some_and(SerialBody::is_forward)
            || matches!(self.level(), Some(LevelBody::Forwarding(passed)) if passed.request().is_some())
    }

    /// Returns the request that the message passes on to a coordinator.
    #[inline]
    pub fn forwarded(&self) -> Option<&Request> {
        if let Body::Forward { request, .. } = self.body()? { Some(request) } else { None }
    }

    /// Returns the ticket of the request in [`Message::forwarded`].
    pub fn forward_ticket(&self) -> Option<Ticket> {
        if let Body::Forward { ticket, .. } = self.body()? { Some(*ticket) } else { None }
    }

    /// Returns the bounds or the voucher of the request in [`Message::forwarded`].
    #[inline]
    pub fn forward_extra(&self) -> Option<&Extra> {
        if let Body::Forward { extra, .. } = self.body()? { extra.as_deref() } else { None }
    }

    /// Returns the time that the sender has left for a forwarded request or a scan.
    #[inline]
    pub fn timeout_us(&mut self) -> Option<&mut u64> {
        match self.bodies_mut().0? {
            Body::Forward { request, .. } => Some(&mut request.timeout_us),
            Body::Scan { scan, .. } => Some(&mut scan.timeout_us),
            _ => None,
        }
    }

    /// Returns the response to a forwarded request, if the message carries one.
    #[inline]
    pub fn response(&self) -> Option<&Response> {
        match (self.body(), self.level()) {
            (Some(Body::ForwardReply { response, .. }), _) => Some(response),
            (_, Some(LevelBody::Serial(SerialBody::Answer { answer, .. }))) => Some(&answer.response),
            _ => None,
        }
    }

    /// Returns true if the message is a page of rows, log entries or operation IDs.
    pub fn is_page(&self) -> bool {
        match self {
            Self::Data { message, .. } => message.body.is_page(),
            Self::Level(_) => false,
            Self::Handover(message) => match &message.body {
                HandoverBody::State(state) => !state.operations.is_empty(),
                HandoverBody::Snapshot(body) => matches!(body, SnapshotBody::Chunk(_)),
                HandoverBody::DifferingRows(_) => true,
                HandoverBody::Ask { .. }
                | HandoverBody::Compare(_)
                | HandoverBody::CompareRows(_)
                | HandoverBody::RoundResult(_) => false,
            },
        }
    }

    /// Returns true if a node with a nearly full disk refuses the message. Serial commands have their own rule, because
    /// an undecided proposal would also block reads and removals.
    pub fn grows(&self) -> bool {
        match self {
            Self::Data { message, .. } => message.body.grows(),
            Self::Level(_) => {
                // The pops of a bundle must be able to free space, so its replica drops only their stored replies and notes.
                let is_reserved = |body: &Body| matches!(body, Body::Replicate { delta, .. } if delta.key.namespace == Namespace::RESERVED);
                self.data_bodies().iter().any(|body| body.grows() && !is_reserved(body))
            }
            Self::Handover(message) => {
                matches!(message.body, HandoverBody::Snapshot(SnapshotBody::Chunk(_)) | HandoverBody::DifferingRows(_))
            }
        }
    }

    /// Returns the reply with which the node called `name` rejects this message, or `None` if the sender expects none.
    pub fn refused(self, name: &str, refusal: Refusal) -> Option<Self> {
        let LevelMessage { partition, body } = match self {
            Self::Data { message, .. } => return message.refused(name, refusal).map(Self::from),
            Self::Level(message) => *message,
            Self::Handover(_) => return None,
        };
        match body {
            LevelBody::Writes(batch) => {
                Some(LevelMessage { partition, body: LevelBody::Acknowledged(batch.refused(refusal)) }.into())
            }
            LevelBody::Together(together) => together.refused(partition, name, &refusal),
            LevelBody::Round { probe, .. } => {
                let reply = ProbeReply { round: probe.round, lanes: 0, contexts: Default::default() };
                Some(LevelMessage { partition, body: LevelBody::RoundReply { reply, known: Vec::new() } }.into())
            }
            LevelBody::Feed { ticket, body: FeedBody::Ask(_) | FeedBody::AskFolded(..) } => {
                let body = LevelBody::Feed { ticket, body: FeedBody::Answer(Answer::Declined) };
                Some(LevelMessage { partition, body }.into())
            }
            LevelBody::Feed { ticket, body: FeedBody::Survey { first, .. } } => {
                let body = FeedBody::Surveyed { asked: partition, summary: None, other_lanes: Vec::new() };
                Some(LevelMessage { partition: first, body: LevelBody::Feed { ticket, body } }.into())
            }
            _ => None,
        }
    }

    /// Removes the increments from a message that is too large with them. Returns false if it has none.
    pub fn drop_increments(&mut self) -> bool {
        self.increments_mut().and_then(Option::take).is_some()
    }

    /// Returns the place for the increments that accompany the message, if it has one.
    #[inline]
    pub fn increments_mut(&mut self) -> Option<&mut Option<Increments>> {
        match self {
            Self::Data { increments, .. } => Some(increments),
            Self::Level(message) => match &mut message.body {
                LevelBody::Together(together) => Some(&mut together.increments),
                _ => None,
            },
            Self::Handover(_) => None,
        }
    }

    /// Replaces a reply by the error that it exceeds `bytes_max`. Returns false for a message without such a substitute.
    pub fn shorten(&mut self, bytes_max: usize) -> bool {
        if let Self::Data { message, .. } = self {
            return message.too_large(bytes_max).map(|error| **message = error).is_some();
        }
        let response = match self.bodies_mut().1 {
            Some(LevelBody::Forwarding(Forwarding { body: ForwardingBody::Reply { response, .. }, .. })) => {
                &mut **response
            }
            Some(LevelBody::Serial(SerialBody::Answer { answer, .. })) => &mut answer.response,
            _ => return false,
        };
        std::mem::replace(response, response.too_large(bytes_max as u64)).result.is_ok()
    }
}
