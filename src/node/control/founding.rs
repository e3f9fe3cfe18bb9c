//! Raises a new cluster to the latest version without an operator.
//!
//! A *founder* is a node whose store this release created, which no earlier release has opened, and which has met only
//! other founders. A cluster that consists of founders has no release to roll back to, so it finalizes itself. Until all
//! its members have met, a majority of them serves under a provisional record (`provisional`).
//!
//! An empty store alone proves nothing. An operator may upgrade by replacing n1, n2 and n3 in turn with empty nodes.
//! Then n1 meets an old release, and n3 meets n1, so neither remains a founder.
//!
//! ```text
//! Meta  'F'  ->  the data directory's start count at the founder's latest start, and the byte 1
//! ```
//! Earlier releases count their starts, which invalidates the mark. Their own marks lack the last byte.

use std::collections::BTreeSet;

use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::node::in_turn::in_turn;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::{Command, Record};
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::control::ControlBody;

const KEY: &[u8] = b"F";

/// Rewrites an error that asks for `upgrade finalize`, for a cluster that will finalize itself. Nodes and clients match on
/// the original texts, so only what a person reads is rewritten.
pub(crate) fn with_founding_advice(error: &str) -> Option<String> {
    let (cause, _) = error.split_once("run `tidewater upgrade finalize`")?;
    let cause =
        cause.split_once(": once every node runs").map_or(cause, |(cause, _)| cause).trim_end_matches([';', ' ']);
    Some(format!("{cause}; this new cluster waits for a member, which `tidewater status` names"))
}

/// The stored proof that only this release has used a store, and that its node has met no node of an older cluster.
pub(crate) struct FounderMark;

impl FounderMark {
    /// Returns true if the node is a founder at its data directory's start number `starts`, and updates the mark.
    /// `is_unused` is true if no earlier start has written to the store, for example because the first one failed.
    pub(crate) fn renew(store: &dyn Storage, starts: u64, is_unused: bool) -> Result<bool, StoreError> {
        let mark = store.get(Space::Meta, KEY)?;
        let mark_at = |starts: u64| [&starts.to_be_bytes()[..], &[1]].concat();
        let is_founder = is_unused || mark.as_deref() == Some(&mark_at(starts.wrapping_sub(1))[..]);
        if is_founder {
            let mut batch = Batch::new();
            batch.put(Space::Meta, KEY, mark_at(starts));
            store.commit(&batch, true)?;
        } else if mark.is_some() {
            Self::delete(store)?;
        }
        Ok(is_founder)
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
    /// Sets whether this node has a valid [`FounderMark`].
    pub(crate) fn with_founder_mark(self, has_mark: bool) -> Self {
        // Only a founder holds a provisional record, and a failed start can invalidate its mark.
        let has_mark =
            has_mark || self.state.record.is_provisional() || self.bug == InjectedBug::UpgradeFinalizesItself;
        let is_founder = has_mark && self.state.record.epoch == 0 && self.state.record.is_active(self.me);
        Self { founders: is_founder.then(Founders::default), ..self }
    }

    /// Sets the random number that a cluster gets if this node founds it.
    pub(crate) fn with_salt(self, salt: u64) -> Self {
        Self { salt, ..self }
    }

    /// Returns true if this node still expects its cluster to finalize itself.
    pub(crate) fn is_founding(&self) -> bool {
        self.founders.is_some()
    }

    /// Records that a member runs an earlier release or is not a founder, so that only an operator may finalize.
    pub(crate) fn stop_founding(&mut self, out: &mut ControlOutbox) {
        out.must_delete_founder_mark |= self.founders.take().is_some();
        out.must_store |= self.state.record.revoke_provisional();
    }

    /// Announces a founder to the first voter, which proposes the new version, and in a new round to a few others.
    pub(super) fn announce_founder(&mut self, is_new_round: bool, out: &mut ControlOutbox) {
        let Some(founders) = &mut self.founders else { return };
        // A member that has stopped announcing itself may have been replaced by an earlier release.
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

    pub(super) fn take_founder(&mut self, from: NodeId, may_vote: bool, out: &mut ControlOutbox) {
        match &mut self.founders {
            Some(founders) => {
                founders.met.insert(from);
                founders.voters.extend(may_vote.then_some(from));
            }
            None => self.send(from, ControlBody::NotFounder, out),
        }
    }

    /// Returns the record with the latest version, if this node is the first voter and all members are founders.
    pub(super) fn founding_record(&self) -> Option<Record> {
        let (founders, mut voters) = (self.founders.as_ref()?, self.state.record.voters());
        let is_new = voters.next() == Some(self.me) && voters.all(|node| founders.voters.contains(&node));
        let record = is_new.then(|| self.state.record.after(&Command::Finalize, |_| true).ok())??;
        Some(if self.state.record.is_provisional() { record } else { Record { salt: self.salt, ..record } })
    }
}
