//! The messages with which a node copies a snapshot of a whole partition.
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One message of a snapshot transfer. All its messages carry one ticket (ID), chosen by the node that fetches it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotBody {
    /// Asks for the chunk at the cursor, or for the first chunk of a new snapshot if `None`. May be sent again.
    Ask(Option<Cursor>),
    Chunk(Box<Chunk>),
    /// The sender cannot serve a snapshot now, or no longer has the one that the cursor names.
    Declined,
}

/// A position in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The sender's ID of the snapshot.
    pub snapshot: u64,
    /// The index of one of the partition's key ranges: its rows, or one of its indexes.
    pub section: u8,
    /// The first key that has not been sent.
    pub key: Bytes,
}

/// The next stored keys and values of a snapshot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The cursor of the [`SnapshotBody::Ask`] that this chunk answers.
    pub from: Option<Cursor>,
    /// The encoded state of the partition, such as its causal context. Only the first chunk has it.
    pub head: Option<Bytes>,
    /// The keys and values, in the encoding of `storage::Pairs`.
    pub pairs: Bytes,
    /// `None` in the last chunk.
    pub next: Option<Cursor>,
}
