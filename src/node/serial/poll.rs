//! One round of a leader: sends a question to the voters, repeats it, and collects their answers.

use std::collections::{BTreeMap, BTreeSet};

use super::SerialContext;
use super::leader::LeaderContext;
use super::peers::Peers;
use crate::data::consistency::Ack;
use crate::data::id::{NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::RequestError;
use crate::node::effects::Fsync;
use crate::node::replies::REPLIES;
use crate::storage::StoreError;
use crate::wire::serial::{Consent, Proposal, Question, Round, SerialBody};

/// An unanswered question is first repeated after this time. The pause then doubles, up to eight times this.
const REPEAT_US: u64 = 125_000;
/// A voter with a nearly full disk gets a proposal that adds data only if the other voters have not chosen it within this
/// time. An undecided proposal would block the partition's reads and removals too.
const SPARE_US: u64 = 500_000;
/// A leader that lacks a voter's writes pulls them after this time. Most are already on their way.
const PULL_AFTER_US: u64 = 5_000;
/// The bounds of the interval at which a leader with a majority checks whether missing writes have arrived.
const CHECK_US_MIN: u64 = 1_000;
const CHECK_US_MAX: u64 = 25_000;

pub(super) const RECOVERING: &str = "cannot vote until all other owners have answered it";

pub(super) struct Poll {
    partition: Partition,
    pub round: Round,
    question: Question,
    pub consents: Consents,
    pub recovering: BTreeSet<NodeId>,
    began_us: u64,
    repeat_at_us: u64,
}

impl Poll {
    /// Casts the leader's own vote and asks the others.
    pub fn start(
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        round: Round,
        question: Question,
    ) -> Result<Self, StoreError> {
        let consents = BTreeMap::from([(cx.options.me, shared.voter.consent(cx, round, &question)?)]);
        let (partition, began_us) = (shared.voter.partition, cx.now.mono_us);
        let mut poll =
            Self { partition, round, question, consents, recovering: BTreeSet::new(), began_us, repeat_at_us: 0 };
        // A sole voter applies its proposal before the fsync. A plain read must not pass the rows to another node, since a
        // power cut could give their positions to other writes.
        if poll.proposal().is_some() && poll.has_majority(cx) && cx.view.peers_of(cx.options.me).next().is_some() {
            cx.out.fsync = Fsync::BeforeAll;
        }
        poll.ask(cx, shared.peers);
        Ok(poll)
    }

    /// Sends the question to the voters that have not consented, if that is due.
    pub fn ask(&mut self, cx: &mut SerialContext, peers: &Peers) {
        if cx.now.mono_us < self.repeat_at_us {
            return;
        }
        self.repeat_at_us = cx.now.mono_us + self.age_us(cx).clamp(REPEAT_US, 8 * REPEAT_US);
        for node in cx.other_voters(self.partition) {
            let is_spared = peers.spares(cx, self.partition, node) && self.age_us(cx) < SPARE_US && self.adds_data();
            if cx.is_up(node) && !self.consents.contains_key(&node) && !is_spared {
                cx.send(node, self.partition, SerialBody::Ask { round: self.round, question: self.question.clone() });
            }
        }
    }

    /// Makes the next repetition due.
    pub fn hurry(&mut self) {
        self.repeat_at_us = 0;
    }

    fn adds_data(&self) -> bool {
        let adds = |delta: &Delta| !delta.only_removes() && delta.key.namespace != REPLIES;
        self.proposal().is_some_and(|proposal| proposal.deltas.iter().any(adds))
    }

    pub fn age_us(&self, cx: &SerialContext) -> u64 {
        cx.now.mono_us.saturating_sub(self.began_us)
    }

    pub fn due_us(&self, cx: &SerialContext) -> u64 {
        let pause_us = match self.has_majority(cx) {
            true => (self.age_us(cx) / 8).clamp(CHECK_US_MIN, CHECK_US_MAX),
            false => REPEAT_US,
        };
        self.repeat_at_us.min(cx.now.mono_us + pause_us)
    }

    pub fn proposal(&self) -> Option<&Proposal> {
        if let Question::Accept { proposal, .. } = &self.question { Some(proposal) } else { None }
    }

    pub fn has_majority(&self, cx: &SerialContext) -> bool {
        cx.is_majority(self.partition, |node| self.consents.contains_key(&node))
    }

    pub fn pull(&self, cx: &mut SerialContext) -> Result<(), StoreError> {
        pull(cx, self.partition, &self.consents, self.age_us(cx))
    }

    pub fn acks(&self, cx: &SerialContext) -> Vec<Ack> {
        let owners = cx.view.owners(self.partition).filter(|node| self.consents.contains_key(node));
        owners.map(|node| Ack { fsynced: self.proposal().is_some(), ..ack(cx, node) }).collect()
    }

    /// Returns the error for a command whose round has not reached a majority.
    pub fn failure(&self, cx: &SerialContext) -> RequestError {
        cx.no_majority(self.partition, |node| match self.consents.get(&node) {
            Some(consent) if consent.is_bootstrapping => Some("still catching up"),
            Some(_) => None,
            None if self.recovering.contains(&node) => Some(RECOVERING),
            None => Some("no vote"),
        })
    }
}

/// The voters' consents to one question.
pub(super) type Consents = BTreeMap<NodeId, Consent>;

/// Returns true if the replica has every write that a majority of the owners held when they consented. As in a strict read,
/// an owner that is catching up counts only if all owners have answered.
pub(super) fn has_majority_writes(
    cx: &mut SerialContext,
    partition: Partition,
    consents: &Consents,
) -> Result<bool, StoreError> {
    let (view, majority) = (cx.view, usize::from(cx.majority()));
    let mine = cx.seen(partition)?;
    let consents = view.owners(partition).filter_map(|node| consents.get(&node));
    let covered = consents.filter(|consent| mine.covers(&consent.seen));
    Ok(covered.clone().filter(|consent| !consent.is_bootstrapping).count() >= majority
        || covered.count() == view.owner_count())
}

/// Fetches the writes that the voters have reported and the replica lacks, if it has waited `waited_us` for them.
pub(super) fn pull(
    cx: &mut SerialContext,
    partition: Partition,
    consents: &Consents,
    waited_us: u64,
) -> Result<(), StoreError> {
    for (node, consent) in consents {
        if *node != cx.options.me && waited_us >= PULL_AFTER_US && !cx.seen(partition)?.covers(&consent.seen) {
            cx.pull(*node, partition);
        }
    }
    Ok(())
}

/// Returns the acknowledgement of an owner that has accepted a proposal.
pub(super) fn ack(cx: &SerialContext, node: NodeId) -> Ack {
    Ack { node, zone: cx.view.zone_of(node), stand_in_for: None, fsynced: true }
}
