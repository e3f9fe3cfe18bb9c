//! The frames on a link between two nodes.
//!
//! A node in epoch 0 sends its data messages in the form of version 5, a plain list, so that nodes of the first release
//! can read them. Every other frame is a [`PeerFrame`] and needs a link of version 6. The first byte tells them apart.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, DecodeError};
use super::control::{ControlMessage, HandoverBody, HandoverMessage};
use super::message::PeerMessage;
use super::relay::RelayMessage;
use super::trace::TracedTicket;
use super::users::UsersMessage;

/// One frame from a peer. Like all messages, it is encoded by position: a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerFrame {
    /// Messages from a shard whose view has this epoch.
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
}

impl PeerFrame {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Data { epoch: 0, messages } => codec::encode(messages),
            frame => codec::encode_v6(frame),
        }
    }

    /// Decodes a frame of either version. Rejects input longer than `limit`.
    pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<Self, DecodeError> {
        if codec::is_v6(bytes) {
            codec::decode_v6(bytes, limit)
        } else {
            codec::decode(bytes, limit).map(|messages| Self::Data { epoch: 0, messages })
        }
    }

    /// Returns true if the frame carries a page of rows, log entries or operation IDs.
    pub(crate) fn is_bulk(&self) -> bool {
        match self {
            Self::Data { messages, .. } | Self::Traced { messages, .. } => {
                messages.iter().any(|message| message.body.is_page())
            }
            Self::Handover { message, .. } => {
                matches!(&message.body, HandoverBody::State(state) if !state.operations.is_empty())
            }
            Self::Control(_) | Self::Relay(_) | Self::Users(_) => false,
        }
    }
}
