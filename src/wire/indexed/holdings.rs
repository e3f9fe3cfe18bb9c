//! Asks which consumers hold a group's pending entries.
//!
//! The reply has the key's expiry rows, and no row of the group. An owner that cannot answer leaves out the [`Holdings`], and the
//! coordinator then scans the group.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::row::Generation;
use crate::data::stream::StreamId;
use crate::wire::message::Scope;

/// Asks for the first `limit` pending IDs of one consumer beyond `after`, or else for the count of every consumer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub group: Bytes,
    pub consumer: Option<Bytes>,
    pub after: Option<StreamId>,
    pub limit: u64,
}

impl Survey {
    pub fn scope(&self) -> Scope {
        Scope::Survey(Box::new(self.clone()))
    }
}

/// A replica's answer to a [`Survey`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Holdings {
    /// True if the replica is still indexing the group, and gets further with each survey. The other fields are then empty.
    pub is_unfinished: bool,
    /// A hash of the dots of all pending entries.
    pub digest: u64,
    /// The TTL generations of those entries. The answer holds only while none has expired.
    pub generations: Vec<Generation>,
    pub counts: Vec<(Bytes, u64)>,
    /// The lowest and the highest pending ID of the group.
    pub ends: Option<(StreamId, StreamId)>,
    pub ids: Vec<StreamId>,
    /// True if the consumer has entries beyond `ids`.
    pub has_more: bool,
}
