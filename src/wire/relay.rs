//! Messages that the frontends of two nodes exchange without involving a shard.
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::interest::Announcement;
use super::proxy::ProxyMessage;
use crate::data::context::Context;
use crate::data::id::NodeId;

/// A message between the frontends of two nodes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum RelayMessage {
    /// A message for the receiver's subscribers.
    Publish(Publication),
    /// Asks for the receiver's causal contexts of the partitions that contain these slots.
    AskContexts {
        ticket: u64,
        slots: Vec<u16>,
    },
    /// The reply to `AskContexts`, in the order of the slots. An entry is `None` if the context could not be read.
    Contexts {
        ticket: u64,
        contexts: Vec<Option<Context>>,
    },
    /// A request that a leaving node passes on, or the reply with the same ticket.
    Proxy {
        ticket: u64,
        message: Box<ProxyMessage>,
    },
    /// The sender has clients that wait for the keys with these hashes.
    Await(Vec<u64>),
    /// The keys with these hashes may have new elements.
    Wake(Vec<u64>),
    /// A question about the receiver's subscribers.
    Ask {
        ticket: u64,
        question: Question,
    },
    /// The reply to `Ask`.
    Answer {
        ticket: u64,
        audience: Audience,
    },
    /// Like `Wake`, but the receiver passes on each wake-up that its waiters do not use up.
    WakeInTurn(Vec<WakeUp>),
    /// The messages that the sender may have subscribers for. If it `asks`, it lacks the receiver's announcement.
    Interest {
        announcement: Announcement,
        asks: bool,
    },
    InterestKnown {
        process: u64,
        number: u64,
    },
}

/// The news that a key may have new elements. It visits the nodes that wait for the key in the cyclic order of their IDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct WakeUp {
    pub hash: u64,
    /// The node at which the cycle began.
    pub first: NodeId,
}

/// The kind of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Topic {
    Channel,
    Pattern,
    /// A channel of `SSUBSCRIBE` and `SPUBLISH`.
    Shard,
}

/// A question about one node's subscribers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Delivers a message, and counts its receivers.
    Deliver(Publication),
    /// Counts the receivers that a message would have.
    Receivers { is_sharded: bool, channel: Bytes },
    /// Counts the subscribers of each channel.
    Subscribers { topic: Topic, channels: Vec<Bytes> },
    /// Lists the matching channels or patterns that have a subscriber.
    Names { topic: Topic, pattern: Option<Bytes> },
    /// Reports that a member has named RESP ports to a Sentinel or cluster client. The answer is empty.
    Discovered,
}

/// The answer to a [`Question`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Audience {
    Counts(Vec<u64>),
    Names(Vec<Bytes>),
    /// The text of an error reply.
    Refused(String),
}

/// A message that a client has published.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Publication {
    /// True for `SPUBLISH`, whose channels are separate from those of `PUBLISH`.
    pub is_sharded: bool,
    pub channel: Bytes,
    pub payload: Bytes,
}
