//! The stored state of the control plane.
//!
//! ```text
//! Meta  'L'  ->  ControlState
//! ```

use serde::{Deserialize, Serialize};

use crate::node::replica::Overlay;
use crate::ring::record::Record;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::control::Vote;

pub(in crate::node) const KEY: &[u8] = b"L";

/// The part of the control plane that must survive a restart.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ControlState {
    pub record: Record,
    /// This node's Paxos vote on the next cluster record (the agreed layout and version).
    pub vote: Vote,
    /// True if this node may vote in Paxos. False for a new store until it has copied the other members' votes;
    /// otherwise a node whose disk was wiped could contradict its own earlier vote.
    pub may_vote: bool,
    /// True if the cluster has dropped this member while its store still held data. That data could bring deleted
    /// values back, so the store never takes part again.
    pub is_retired: bool,
}

impl ControlState {
    /// Returns the state of a store that has never voted and knows only the cluster record `record`, which comes from
    /// the configured layout or was fetched from a member.
    pub(crate) fn new(record: Record) -> Self {
        Self { record, vote: Vote::default(), may_vote: false, is_retired: false }
    }

    /// Reads the stored state, if there is one.
    pub(crate) fn load(store: &dyn Storage) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = store.get(Space::Meta, KEY)? else { return Ok(None) };
        let state = codec::decode_revised(&bytes, codec::MESSAGE_BYTES_MAX);
        state
            .map(Some)
            .map_err(|error| StoreError::Corrupt { doing: "decoding the cluster record", message: error.to_string() })
    }

    /// Returns the batch that stores this state. The commit must be fsynced.
    pub(crate) fn batch(&self, store: &dyn Storage) -> Batch {
        let mut overlay = Overlay::new(store);
        overlay.put(Space::Meta, KEY.to_vec(), codec::encode_revised(self));
        overlay.into_batch()
    }
}
