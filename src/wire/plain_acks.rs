//! A short form for the write acknowledgements of one frame that have nothing to report, which nearly all have.

use serde::{Deserialize, Serialize};

use super::message::{Body, Counted, Kept, PeerMessage, Ticket};
use crate::data::id::{Incarnation, Partition};

/// Acknowledgements of writes that were stored without an fsync, lost to no newer write and replaced no other entry.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PlainAcks {
    /// The writer ID in every empty [`Counted`] report.
    incarnation: Option<Incarnation>,
    /// Each acknowledgement, and whether it has such a report.
    acks: Vec<(Partition, Ticket, bool)>,
}

impl PlainAcks {
    /// Adds `message` and returns true if this form can express it.
    pub fn add(&mut self, message: &PeerMessage) -> bool {
        let Body::ReplicateAck { ticket, result: Ok(Kept { fsynced: false, newer: None, strays: None, counted }) } =
            &message.body
        else {
            return false;
        };
        let is_plain = counted.as_ref().is_none_or(|counted| {
            counted.is_nothing() && *self.incarnation.get_or_insert(counted.incarnation) == counted.incarnation
        });
        if is_plain {
            self.acks.push((message.partition, *ticket, counted.is_some()));
        }
        is_plain
    }

    pub fn is_empty(&self) -> bool {
        self.acks.is_empty()
    }

    /// Returns the original messages.
    pub fn into_messages(self) -> impl Iterator<Item = PeerMessage> {
        self.acks.into_iter().map(move |(partition, ticket, has_report)| {
            let counted = self.incarnation.filter(|_| has_report).map(Counted::nothing);
            let result = Ok(Kept { fsynced: false, newer: None, strays: None, counted });
            PeerMessage { partition, body: Body::ReplicateAck { ticket, result } }
        })
    }
}
