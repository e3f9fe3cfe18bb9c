//! Messages that the frontends of two nodes exchange without involving a shard. They need protocol version 6.
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::proxy::ProxyMessage;
use crate::data::context::Context;

/// A message between the frontends of two nodes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum RelayMessage {
    /// A message for the receiver's subscribers.
    Publish(Publication),
    /// Asks for the receiver's causal contexts of the partitions that contain these slots.
    AskContexts { ticket: u64, slots: Vec<u16> },
    /// The reply to `AskContexts`, in the order of the slots. An entry is `None` if the context could not be read.
    Contexts { ticket: u64, contexts: Vec<Option<Context>> },
    /// A request that a leaving node passes on, or the reply with the same ticket. Needs a link of version 7.
    Proxy { ticket: u64, message: Box<ProxyMessage> },
}

/// A message that a client has published.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Publication {
    /// True for `SPUBLISH`, whose channels are separate from those of `PUBLISH`.
    pub is_sharded: bool,
    pub channel: Bytes,
    pub payload: Bytes,
}
