//! The frames on a link between two nodes.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, DecodeError};
use super::control::{ControlMessage, HandoverMessage};
use super::increments::Increments;
use super::joined::{Joined, Runs};
use super::relay::RelayMessage;
use super::sequence;
use super::shard_message::Message;
use super::trace::TracedTicket;
use super::users::UsersMessage;
use crate::data::shared_bytes;

/// One frame from a peer. Like all messages, it is encoded by position: a later release may only append variants.
///
/// An `epoch` is the revision of the cluster record that the sending shard used.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerFrame {
    /// Messages from one shard.
    Shard {
        epoch: u64,
        #[serde(with = "sequence")]
        runs: Runs,
        parts: Vec<FramePart>,
    },
    Handover {
        epoch: u64,
        message: Box<HandoverMessage>,
    },
    Control(ControlMessage),
    Relay(RelayMessage),
    Users(UsersMessage),
}

/// An optional part of a shard's frame. A later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum FramePart {
    /// The messages that belong to sampled traces.
    Traces(Vec<TracedTicket>),
    /// A list of increments, and the positions of the messages that it accompanies.
    Increments(Increments, Vec<u32>),
}

/// The messages of one shard that share a frame.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct MessageBatch {
    /// The revision of the cluster record that the shard used.
    pub epoch: u64,
    pub messages: Vec<Message>,
    /// The messages that belong to sampled traces.
    pub traced: Vec<TracedTicket>,
}

impl MessageBatch {
    /// Returns true if one frame can carry `message` after the batch's messages.
    #[inline]
    pub fn takes(&self, epoch: u64, message: &Message) -> bool {
        let is_handover = |message: &Message| matches!(message, Message::Handover(_));
        epoch == self.epoch && !is_handover(message) && !self.messages.first().is_some_and(is_handover)
    }
}

impl From<MessageBatch> for PeerFrame {
    /// The batch's messages must agree with [`MessageBatch::takes`].
    fn from(MessageBatch { epoch, mut messages, traced }: MessageBatch) -> Self {
        if let Some(Message::Handover(message)) = messages.pop_if(|last| matches!(last, Message::Handover(_))) {
            debug_assert!(messages.is_empty(), "a handover message has a frame of its own");
            return Self::Handover { epoch, message };
        }
        let mut parts = Vec::new();
        for (message, at) in messages.iter_mut().zip(0..) {
            if let Message::Data { increments, .. } = message
                && let Some(list) = increments.take()
            {
                let shared = parts.iter_mut().find_map(|part| match part {
                    FramePart::Increments(other, positions) if Arc::ptr_eq(other, &list) => Some(positions),
                    _ => None,
                });
                match shared {
                    Some(positions) => positions.push(at),
                    None => parts.push(FramePart::Increments(list, vec![at])),
                }
            }
        }
        if !traced.is_empty() {
            parts.push(FramePart::Traces(traced));
        }
        Self::Shard { epoch, runs: Joined::join(messages), parts }
    }
}

impl PeerFrame {
    /// Returns the messages between shards that the frame carries. Other frames give an empty batch.
    pub(crate) fn into_batch(self) -> MessageBatch {
        let (epoch, mut messages, parts) = match self {
            Self::Shard { epoch, runs, parts } => (epoch, Joined::split(runs), parts),
            Self::Handover { epoch, message } => (epoch, vec![Message::Handover(message)], Vec::new()),
            Self::Control(_) | Self::Relay(_) | Self::Users(_) => return MessageBatch::default(),
        };
        let mut traced = Vec::new();
        for part in parts {
            match part {
                FramePart::Traces(tickets) => traced = tickets,
                FramePart::Increments(list, positions) => {
                    for at in positions {
                        if let Some(Message::Data { increments, .. }) = messages.get_mut(at as usize) {
                            *increments = Some(list.clone());
                        }
                    }
                }
            }
        }
        MessageBatch { epoch, messages, traced }
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::encode_message(self)
    }

    /// Like [`PeerFrame::encode`], but `keep` may provide the memory for a short encoding.
    pub(crate) fn encode_with(&self, keep: impl FnMut(&[u8]) -> Bytes) -> Bytes {
        codec::encode_message_with(self, keep)
    }

    /// Rejects input longer than `limit`.
    pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<Self, DecodeError> {
        codec::decode_message(bytes, limit)
    }

    /// Like [`PeerFrame::decode`], but the values of replicated writes share the memory of `bytes`.
    pub(crate) fn decode_shared(bytes: &Bytes, limit: usize) -> Result<Self, DecodeError> {
        shared_bytes::within(bytes, || Self::decode(bytes, limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Dot, Incarnation, Partition};
    use crate::data::mutation::{Delta, Effect, Mutation};
    use crate::data::op::Key;
    use crate::data::path::{Component, Path};
    use crate::data::row::{Generation, Put};
    use crate::wire::levels::{LevelBody, LevelMessage};
    use crate::wire::message::{Body, PeerMessage, Role};
    use crate::wire::trace::TraceContext;

    const STAMP: Stamp = Stamp { hlc: Hlc(5), incarnation: Incarnation(1) };

    #[test]
    fn the_digests_of_a_round_are_one_message() {
        let report = |at: u16| PeerMessage {
            partition: Partition(at),
            body: Body::ReportDigest { digest: at.into(), answer: at == 1 },
        };
        let reports =
            MessageBatch { epoch: 2, messages: (0..128).map(|at| report(at).into()).collect(), traced: Vec::new() };
        let frame = PeerFrame::from(reports.clone());
        assert!(matches!(&frame, PeerFrame::Shard { runs, .. } if matches!(runs[..], [Joined::Digests(_)])));
        assert_eq!(PeerFrame::decode(&frame.encode(), usize::MAX).unwrap().into_batch(), reports);
    }

    #[test]
    fn any_mix_of_messages_arrives_in_order_with_its_traces_and_increments() {
        let (partition, list) = (Partition(3), Increments::default());
        let data = |body, increments| Message::Data { message: Box::new(PeerMessage { partition, body }), increments };
        let kinds = [
            data(Body::SyncPull { after: None }, None),
            data(Body::SyncPull { after: None }, Some(list.clone())),
            data(Body::ReportDigest { digest: 1, answer: true }, Some(list)),
            LevelMessage { partition, body: LevelBody::KeysInUse(None) }.into(),
        ];
        let traced = vec![TracedTicket { ticket: 4, parent: TraceContext { trace_id: [1; 16], span_id: [2; 8] } }];
        for choice in 0..1 << 10 {
            let messages = (0..5).map(|at| kinds[(choice >> (2 * at)) & 3].clone()).collect();
            let batch = MessageBatch { epoch: 9, messages, traced: traced.clone() };
            let bytes = PeerFrame::from(batch.clone()).encode();
            assert_eq!(PeerFrame::decode(&bytes, usize::MAX).unwrap().into_batch(), batch);
        }
    }

    #[test]
    fn the_value_of_a_write_is_a_slice_of_its_frame() {
        let (stamp, generation) = (STAMP, Generation(0));
        let register = |payload| Put::Register { stamp, life: generation, deadline_ms: None, payload };
        let puts =
            [Put::Field { stamp, life: generation, payload: "v".into() }, register(Some("".into())), register(None)];
        let effects =
            puts.map(|put| Effect { path: Path::new(Component::Field, "f"), removes: Vec::new(), put: Some(put) });
        let mutations =
            vec![Mutation { dot: Dot { incarnation: Incarnation(1), counter: 1 }, effects: effects.into() }];
        let delta = Delta { key: Key::new("k"), op_id: None, remember: false, made: Hlc(5), basis: None, mutations };
        let body = Body::Replicate { ticket: 1, delta: Arc::new(delta), role: Role::Owner, sync: false };
        let messages = vec![PeerMessage { partition: Partition(3), body }.into()];
        let frame = PeerFrame::from(MessageBatch { epoch: 9, messages, traced: Vec::new() });
        let bytes = frame.encode();
        assert!((0..bytes.len()).all(|end| PeerFrame::decode_shared(&bytes.slice(..end), usize::MAX).is_err()));
        let decoded = PeerFrame::decode_shared(&bytes, usize::MAX).unwrap();
        assert!(decoded == frame && !bytes.is_unique());
        drop(decoded);
        assert!(bytes.is_unique());
    }
}
