//! The frames on a link between two nodes.
//!
//! The *epoch* is the revision of the cluster record (the agreed layout and protocol version). In epoch 0 a node sends
//! its data messages in the form of version 5, a plain list, so that nodes of the first release can read them. Every
//! other frame is a [`PeerFrame`] and needs a link of version 6 or later. At cluster version 7, a shard's frames encode
//! their causal contexts as intervals. The first byte tells the three forms apart.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec::{self, DecodeError};
use super::control::{ControlMessage, HandoverMessage};
use super::increments::Increments;
use super::joined::Joined;
use super::levels::LevelMessage;
use super::message::{Body, PeerMessage, Ticket};
use super::plain_acks::PlainAcks;
use super::relay::RelayMessage;
use super::scan_round::ScanRound;
use super::sequence;
use super::shard_message::Message;
use super::trace::TracedTicket;
use super::users::UsersMessage;
use crate::data::id::Partition;
use crate::data::shared_bytes;
use crate::ring::capability::Capability;

/// A frame's messages stay in the boxes that they have in a [`Message`]. A box does not change the encoding.
pub(crate) type DataMessages = Vec<Box<PeerMessage>>;

/// One frame from a peer. Like all messages, it is encoded by position: a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerFrame {
    /// Messages from one shard. `epoch` is the revision of the cluster record that the shard used.
    Data {
        epoch: u64,
        messages: DataMessages,
    },
    Handover {
        epoch: u64,
        message: Box<HandoverMessage>,
    },
    Control(ControlMessage),
    Relay(RelayMessage),
    Users(UsersMessage),
    /// Like `Data`, when some of the messages belong to sampled traces.
    Traced {
        epoch: u64,
        messages: DataMessages,
        traced: Vec<TracedTicket>,
    },
    /// Like `Data`. Only nodes of protocols 7 and 8 send it, and the receiver ignores the contexts.
    WithContexts {
        epoch: u64,
        messages: DataMessages,
        contexts: Vec<ReadContext>,
    },
    /// Like `Data`, with `acks` following the messages. Only nodes of protocols 7 and 8 send it.
    WithAcks {
        epoch: u64,
        messages: DataMessages,
        acks: PlainAcks,
    },
    /// Messages of serial, bounded-staleness and session requests. Needs cluster version 7.
    Levels {
        epoch: u64,
        #[serde(serialize_with = "encode_levels", deserialize_with = "decode_levels")]
        messages: Vec<Message>,
    },
    /// Like `Levels`, when some of the messages belong to sampled traces. Needs cluster version 8.
    TracedLevels {
        epoch: u64,
        #[serde(serialize_with = "encode_levels", deserialize_with = "decode_levels")]
        messages: Vec<Message>,
        traced: Vec<TracedTicket>,
    },
    /// The requests of key scans. Needs cluster version 9.
    Scans {
        epoch: u64,
        rounds: Vec<ScanRound>,
    },
    /// Like `Data`, with lists of increments and the positions of the messages that each accompanies. The frame omits traces.
    /// Needs cluster version 9.
    WithIncrements {
        epoch: u64,
        messages: DataMessages,
        lists: Vec<(Increments, Vec<u32>)>,
    },
    /// One part of an anti-entropy round: each partition with the fields of its [`Body::ReportDigest`]. Needs cluster
    /// version 9.
    Digests {
        epoch: u64,
        digests: Vec<(Partition, u128, bool)>,
    },
    /// Like `Data`, when several forwarded requests, or their responses, form one message. Needs cluster version 9.
    Joined {
        epoch: u64,
        messages: Vec<Joined>,
    },
}

fn digest_in(message: &PeerMessage) -> Option<(Partition, u128, bool)> {
    let Body::ReportDigest { digest, answer } = message.body else { return None };
    Some((message.partition, digest, answer))
}

/// Encodes messages that are all of the kind [`Message::Level`].
fn encode_levels<S: Serializer>(messages: &[Message], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(messages.iter().map(|message| match message {
        Message::Level(message) => message,
        _ => unreachable!("a frame holds one kind of message"),
    }))
}

fn decode_levels<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Message>, D::Error> {
    sequence::decode(deserializer, Vec::with_capacity, |all: &mut Vec<Message>, one: LevelMessage| all.push(one.into()))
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
        let is_scan = |message: &Message| matches!(message.body(), Some(Body::Scan { .. }));
        epoch == self.epoch
            && self.messages.first().is_some_and(is_scan) == is_scan(message)
            && matches!(
                (self.messages.first(), message),
                (Some(Message::Data { .. }), Message::Data { .. }) | (Some(Message::Level(_)), Message::Level(_))
            )
    }
}

/// The digest of the causal context under which a coordinator read its own rows for the read with this ticket.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ReadContext {
    pub ticket: Ticket,
    pub digest: u128,
}

impl PeerFrame {
    /// Returns the shortest frame that a cluster at this version can read. The batch's messages must agree with
    /// [`MessageBatch::takes`].
    pub(crate) fn of(MessageBatch { epoch, messages: all, traced }: MessageBatch, cluster_version: u16) -> Self {
        if matches!(all.first(), Some(Message::Level(_))) {
            return match traced.is_empty() || !Capability::TracedLevels.is_in(cluster_version) {
                true => Self::Levels { epoch, messages: all },
                false => Self::TracedLevels { epoch, messages: all, traced },
            };
        }
        let mut messages = Vec::with_capacity(all.len());
        let mut lists: Vec<(Increments, Vec<u32>)> = Vec::new();
        for message in all {
            match message {
                Message::Data { message, increments } => {
                    if let Some(list) = increments {
                        let at = messages.len() as u32;
                        match lists.iter_mut().find(|(other, _)| Arc::ptr_eq(other, &list)) {
                            Some((_, positions)) => positions.push(at),
                            None => lists.push((list, vec![at])),
                        }
                    }
                    messages.push(message);
                }
                Message::Level(_) => unreachable!("a frame holds one kind of message"),
                Message::Handover(message) => return Self::Handover { epoch, message },
            }
        }
        if !lists.is_empty() {
            return Self::WithIncrements { epoch, messages, lists };
        } else if !traced.is_empty() {
            return Self::Traced { epoch, messages, traced };
        } else if Capability::SharedMessages.is_in(cluster_version)
            && let Some(rounds) = ScanRound::join(&messages)
        {
            return Self::Scans { epoch, rounds };
        } else if Capability::SharedMessages.is_in(cluster_version)
            && let Some(digests) = messages.iter().map(|message| digest_in(message)).collect::<Option<Vec<_>>>()
        {
            return Self::Digests { epoch, digests };
        } else if Capability::SharedMessages.is_in(cluster_version)
            && messages.windows(2).any(|pair| Joined::joins(&pair[0].body, &pair[1].body))
        {
            return Self::Joined { epoch, messages: Joined::join(messages) };
        }
        Self::Data { epoch, messages }
    }

    /// Returns the messages between shards that the frame carries. Other frames give an empty batch.
    pub(crate) fn into_batch(self) -> MessageBatch {
        let data = |messages: DataMessages| messages.into_iter().map(Message::plain).collect();
        let (epoch, messages, traced) = match self {
            Self::Data { epoch, messages } | Self::WithContexts { epoch, messages, .. } => {
                (epoch, data(messages), Vec::new())
            }
            Self::Traced { epoch, messages, traced } => (epoch, data(messages), traced),
            Self::WithAcks { epoch, mut messages, acks } => {
                messages.extend(acks.into_messages().map(Box::new));
                (epoch, data(messages), Vec::new())
            }
            Self::WithIncrements { epoch, messages, lists } => {
                let mut messages: Vec<Message> = data(messages);
                for (list, positions) in lists {
                    for at in positions {
                        if let Some(Message::Data { increments, .. }) = messages.get_mut(at as usize) {
                            *increments = Some(list.clone());
                        }
                    }
                }
                (epoch, messages, Vec::new())
            }
            Self::Scans { epoch, rounds } => {
                (epoch, data(rounds.into_iter().flat_map(ScanRound::into_messages).map(Box::new).collect()), Vec::new())
            }
            Self::Digests { epoch, digests } => {
                let report = |(partition, digest, answer)| PeerMessage {
                    partition,
                    body: Body::ReportDigest { digest, answer },
                };
                (epoch, digests.into_iter().map(report).map(Message::from).collect(), Vec::new())
            }
            Self::Joined { epoch, messages } => (epoch, Joined::split(messages), Vec::new()),
            Self::Levels { epoch, messages } => (epoch, messages, Vec::new()),
            Self::TracedLevels { epoch, messages, traced } => (epoch, messages, traced),
            Self::Handover { epoch, message } => (epoch, vec![Message::Handover(message)], Vec::new()),
            Self::Control(_) | Self::Relay(_) | Self::Users(_) => return MessageBatch::default(),
        };
        MessageBatch { epoch, messages, traced }
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Data { epoch: 0, messages } => codec::encode(messages),
            frame => codec::encode_v6(frame),
        }
    }

    /// Encodes the frame in the best form that the members of a cluster at this version can read.
    pub(crate) fn encode_for(&self, cluster_version: u16) -> Bytes {
        self.encode_with(cluster_version, Bytes::copy_from_slice)
    }

    /// Like [`PeerFrame::encode_for`], but `keep` may provide the memory for a short encoding.
    pub(crate) fn encode_with(&self, cluster_version: u16, keep: impl FnMut(&[u8]) -> Bytes) -> Bytes {
        if Capability::IntervalContexts.is_in(cluster_version) {
            codec::encode_v7_with(self, keep)
        } else {
            self.encode()
        }
    }

    /// Decodes a frame of any version. Rejects input longer than `limit`.
    pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<Self, DecodeError> {
        if codec::is_v7(bytes) {
            codec::decode_v7(bytes, limit)
        } else if codec::is_v6(bytes) {
            codec::decode_v6(bytes, limit)
        } else {
            codec::decode(bytes, limit).map(|messages| Self::Data { epoch: 0, messages })
        }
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
    use crate::data::id::{Dot, Incarnation};
    use crate::data::mutation::{Delta, Effect, Mutation};
    use crate::data::op::Key;
    use crate::data::path::{Component, Path};
    use crate::data::row::{Generation, Put};
    use crate::wire::message::{Role, Scope};

    const STAMP: Stamp = Stamp { hlc: Hlc(5), incarnation: Incarnation(1) };

    #[test]
    fn the_digests_of_a_round_are_one_message_from_version_9() {
        let report = |at: u16| PeerMessage {
            partition: Partition(at),
            body: Body::ReportDigest { digest: at.into(), answer: at == 1 },
        };
        let reports =
            MessageBatch { epoch: 2, messages: (0..128).map(|at| report(at).into()).collect(), traced: Vec::new() };
        for version in [8, 9] {
            let frame = PeerFrame::of(reports.clone(), version);
            assert_eq!(matches!(frame, PeerFrame::Digests { .. }), version == 9);
            assert_eq!(PeerFrame::decode(&frame.encode_for(version), usize::MAX).unwrap().into_batch(), reports);
        }
    }

    #[test]
    fn the_read_of_an_older_node_arrives_without_its_context() {
        let body = Body::Read { ticket: 4, key: Key::new("k"), scope: Scope::Text, digest: Some(1), op_id: None };
        let (read, contexts) =
            (PeerMessage { partition: Partition(3), body }, vec![ReadContext { ticket: 4, digest: 5 }]);
        let frame = PeerFrame::WithContexts { epoch: 9, messages: vec![Box::new(read.clone())], contexts };
        assert_eq!(frame.into_batch().messages, [Message::from(read)]);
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
        let frame =
            PeerFrame::Data { epoch: 9, messages: vec![Box::new(PeerMessage { partition: Partition(3), body })] };
        let bytes = frame.encode_for(7);
        assert!((0..bytes.len()).all(|end| PeerFrame::decode_shared(&bytes.slice(..end), usize::MAX).is_err()));
        let decoded = PeerFrame::decode_shared(&bytes, usize::MAX).unwrap();
        assert!(decoded == frame && !bytes.is_unique());
        drop(decoded);
        assert!(bytes.is_unique());
    }
}
