//! One message for all writes that a bundle sends to a node, and one for their acknowledgements.
//!
//! The receiver handles the message in one event, and so commits all of its writes or none. No queue, frame or lane splits it.

use serde::{Deserialize, Serialize};

use super::increments::Increments;
use super::levels::{LevelBody, LevelMessage};
use super::message::{Body, PeerMessage, Refusal};
use super::shard_message::Message;
use crate::data::id::Partition;

/// Messages about one partition that arrive together or not at all. They are either writes or acknowledgements.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Together {
    pub bodies: Vec<Body>,
    /// The increments that a total in the messages may contain, and whose IDs the recipient may lack.
    pub increments: Option<Increments>,
}

impl Together {
    /// Returns the one message that carries `bodies`.
    pub fn message(partition: Partition, bodies: Vec<Body>) -> Message {
        LevelMessage { partition, body: LevelBody::Together(Self { bodies, increments: None }) }.into()
    }

    /// Returns the reply with which the node called `name` rejects all writes, or `None` if there are none.
    pub fn refused(self, partition: Partition, name: &str, refusal: &Refusal) -> Option<Message> {
        let refuse = |body| Some(PeerMessage { partition, body }.refused(name, refusal.clone())?.body);
        let bodies = Vec::from_iter(self.bodies.into_iter().filter_map(refuse));
        (!bodies.is_empty()).then(|| Self::message(partition, bodies))
    }
}

impl Message {
    /// Returns the body of a data message, or the bodies that travel together.
    #[inline]
    pub fn data_bodies(&self) -> &[Body] {
        match (self.body(), self.level()) {
            (Some(body), _) => std::slice::from_ref(body),
            (_, Some(LevelBody::Together(together))) => &together.bodies,
            _ => &[],
        }
    }

    /// Returns the body that stands for the message in measurements and traces. A bundle's bookkeeping precedes its commands.
    #[inline]
    pub fn main_body(&self) -> Option<&Body> {
        self.data_bodies().last()
    }
}

impl Body {
    /// Returns true for a coordinator's write to an owner or a fallback node.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Body::Replicate { .. } | Body::Repair { ticket: Some(_), .. })
    }
}
