//! Takes a new cluster to its first agreed record, without an operator.
//!
//! A *founder* is a member whose record has epoch 0: its store is new or emptied, or its cluster has never voted. The founders
//! announce themselves to the first voter, which proposes the record of epoch 1 once all of them can vote. Until then, a
//! majority of them serves under a provisional record (`provisional`).
//!
//! ```text
//! Meta  'F'  ->  the [`FounderMark`]; only the key counts
//! ```

use std::collections::BTreeSet;

use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::node::in_turn::in_turn;
use crate::ring::record::Record;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::control::ControlBody;

const KEY: &[u8] = b"F";

/// The stored proof that a store began with the configured layout, and not with a record that its node fetched through `join`.
pub(crate) struct FounderMark;

impl FounderMark {
    pub(crate) fn store(store: &dyn Storage) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        batch.put(Space::Meta, KEY, Vec::new());
        store.commit(&batch, true)
    }

    pub(crate) fn exists(store: &dyn Storage) -> Result<bool, StoreError> {
        Ok(store.get(Space::Meta, KEY)?.is_some())
    }

    pub(crate) fn delete(store: &dyn Storage) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        batch.delete(Space::Meta, KEY);
        store.commit(&batch, true)
    }
}

/// A founder's knowledge of the other founders.
#[derive(Default)]
pub(super) struct Founders {
    /// Those that have announced themselves to this process.
    pub met: BTreeSet<NodeId>,
    /// Those that have recently reported that they can vote.
    voters: BTreeSet<NodeId>,
}

impl Control {
    /// Sets the random number that a cluster gets if this node founds it.
    pub(crate) fn with_salt(self, salt: u64) -> Self {
        Self { salt, ..self }
    }

    /// Returns true if this node is a member that knows of no agreed record.
    pub(crate) fn is_founding(&self) -> bool {
        self.founders.is_some()
    }

    /// Announces a founder to the first voter, which proposes the first record, and in a new round to a few others.
    pub(super) fn announce_founder(&mut self, is_new_round: bool, out: &mut ControlOutbox) {
        let Some(founders) = &mut self.founders else { return };
        // A member that has stopped announcing itself may have lost its vote with its disk.
        if is_new_round {
            founders.voters.clear();
        }
        self.repeat_survey(out);
        self.start_survey(out);
        let mut voters = self.state.record.voters();
        // A cluster may wait for days for its last member, and can then keep the pace of the rounds.
        let is_due = is_new_round || self.state.may_vote || !self.state.record.is_provisional();
        let first = voters.next().filter(|peer| *peer != self.me && is_due);
        let others: Vec<NodeId> = voters.filter(|peer| is_new_round && *peer != self.me).collect();
        for peer in first.into_iter().chain(in_turn(&others, self.me.0.wrapping_add(self.reports_sent as u64))) {
            if is_new_round {
                self.share_provisional(peer, out);
            }
            self.send(peer, ControlBody::Founder { may_vote: self.state.may_vote }, out);
        }
    }

    pub(super) fn take_founder(&mut self, from: NodeId, may_vote: bool) {
        if let Some(founders) = &mut self.founders {
            founders.met.insert(from);
            founders.voters.extend(may_vote.then_some(from));
        }
    }

    /// Returns the record of epoch 1, if this node is the first voter, and all members can vote and support its version.
    pub(super) fn founding_record(&self) -> Option<Record> {
        let (founders, own) = (self.founders.as_ref()?, &self.state.record);
        let mut voters = own.voters();
        let all_can_vote = voters.next() == Some(self.me) && voters.all(|node| founders.voters.contains(&node));
        let salt = if own.is_provisional() { own.salt } else { self.salt };
        (all_can_vote && self.members_below(own.version).is_empty()).then(|| Record { salt, ..own.successor() })
    }
}
