//! Gives a retried operation the effect and the reply of one attempt.
//!
//! `duplicate` handles a retry whose earlier attempt was found, and `first_reply` stores and fetches that attempt's reply.
//! If two coordinators have both applied an increment, `counter_dedup` keeps later reads from counting it twice.
//! `attempts` handles a retry that has found no earlier attempt, although there may be one. `irreversible` keeps a pop
//! from running twice, and `unseen_pops` keeps the recovery of a failed one from undoing a removal.
//! `unseen_attempts` keeps the retry of an addition from undoing a removal or a TTL on the other side of a network partition.

pub(super) mod attempts;
pub(super) mod counter_dedup;
pub(super) mod duplicate;
pub(super) mod first_reply;
pub(super) mod irreversible;
pub(super) mod unseen_attempts;

mod unseen_pops;

use std::collections::BTreeMap;

use crate::data::id::NodeId;

/// What one shard knows about the attempts of other coordinators.
#[derive(Default)]
pub(crate) struct Retries {
    foreign_attempts: irreversible::ForeignAttempts,
    /// Since when removals have left notes on account of each peer that has not been heard since.
    unheard_since_us: BTreeMap<NodeId, u64>,
    splits: unseen_attempts::Splits,
}

impl Retries {
    #[inline]
    pub(super) fn note_message(&mut self, node: NodeId) {
        self.unheard_since_us.remove(&node);
    }
}
