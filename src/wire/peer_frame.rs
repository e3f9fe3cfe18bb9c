//! The frames on a link between two nodes.
//!
//! The *epoch* is the revision of the cluster record (the agreed layout and protocol version). In epoch 0 a node sends
//! its data messages in the form of version 5, a plain list, so that nodes of the first release can read them. Every
//! other frame is a [`PeerFrame`] and needs a link of version 6 or later. At cluster version 7, a shard's frames encode
//! their causal contexts as intervals. The first byte tells the three forms apart.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, DecodeError};
use super::control::{ControlMessage, HandoverBody, HandoverMessage};
use super::message::{PeerMessage, Ticket};
use super::relay::RelayMessage;
use super::snapshot::SnapshotBody;
use super::trace::TracedTicket;
use super::users::UsersMessage;
use crate::ring::record::SNAPSHOTS_VERSION;

/// One frame from a peer. Like all messages, it is encoded by position: a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerFrame {
    /// Messages from one shard. `epoch` is the revision of the cluster record that the shard used.
    Data {
        epoch: u64,
        messages: Vec<PeerMessage>,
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
        messages: Vec<PeerMessage>,
        traced: Vec<TracedTicket>,
    },
    /// Like `Data`, when an owner may confirm some of the reads by its causal context. Needs cluster version 7.
    WithContexts {
        epoch: u64,
        messages: Vec<PeerMessage>,
        contexts: Vec<ReadContext>,
    },
}

/// The digest of the causal context under which a coordinator read its own rows for the read with this ticket.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ReadContext {
    pub ticket: Ticket,
    pub digest: u128,
}

impl PeerFrame {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Data { epoch: 0, messages } => codec::encode(messages),
            frame => codec::encode_v6(frame),
        }
    }

    /// Encodes the frame in the best form that the members of a cluster at this version can read.
    pub(crate) fn encode_for(&self, cluster_version: u16) -> Bytes {
        if cluster_version >= SNAPSHOTS_VERSION { codec::encode_v7(self) } else { self.encode() }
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

    /// Returns true if the frame carries a page of rows, log entries or operation IDs.
    pub(crate) fn is_bulk(&self) -> bool {
        match self {
            Self::Data { messages, .. } | Self::Traced { messages, .. } | Self::WithContexts { messages, .. } => {
                messages.iter().any(|message| message.body.is_page())
            }
            Self::Handover { message, .. } => match &message.body {
                HandoverBody::State(state) => !state.operations.is_empty(),
                HandoverBody::Snapshot(body) => matches!(body, SnapshotBody::Chunk(_)),
                HandoverBody::Ask { .. } | HandoverBody::Compare(_) => false,
            },
            Self::Control(_) | Self::Relay(_) | Self::Users(_) => false,
        }
    }
}
