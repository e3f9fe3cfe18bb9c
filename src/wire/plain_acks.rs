//! The short form in which nodes of protocols 7 and 8 send the write acknowledgements that have nothing to report.

use serde::{Deserialize, Serialize};

use super::message::{Body, Counted, Kept, PeerMessage, Ticket};
use crate::data::id::{Incarnation, Partition};

/// Acknowledgements of writes that were stored without an fsync, lost to no newer write and replaced no other entry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct PlainAcks {
    /// The writer ID in every empty [`Counted`] report.
    pub incarnation: Option<Incarnation>,
    /// Each acknowledgement, and whether it has such a report.
    pub acks: Vec<(Partition, Ticket, bool)>,
}

impl PlainAcks {
    /// Returns the original messages.
    pub fn into_messages(self) -> impl Iterator<Item = PeerMessage> {
        self.acks.into_iter().map(move |(partition, ticket, has_report)| {
            let counted = self.incarnation.filter(|_| has_report).map(Counted::nothing);
            let result = Ok(Kept { fsynced: false, newer: None, strays: None, counted });
            PeerMessage { partition, body: Body::ReplicateAck { ticket, result } }
        })
    }
}
