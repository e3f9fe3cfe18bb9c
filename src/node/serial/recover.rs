//! Copies the other voters' votes to an owner that is new, has restarted, or has lost its own.
//!
//! A leader stores its own vote before it asks for others. Whatever a node once voted for is therefore in some other
//! owner's vote, but a node that has lost its vote cannot know in whose. It must hear from all of them.
//!
//! After a restore, a replica can have positions that no vote shows, because the checkpoints were made at different times. A
//! node without a vote therefore also fetches such positions first, so that no majority gives them to other writes.
//!
//! A restarted node has its fsynced votes, unless its disk is an old copy. It copies the votes of the owners that answer,
//! and does not wait for the others.

use std::collections::BTreeMap;

use super::voter::{Trust, Voter};
use super::{Register, Serial, SerialContext};
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::node::fence::Fences;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::replica::Overlay;
use crate::ring::record::Phase;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::serial::{Proposal, SerialBody, Vote};

/// The pause before an unanswered request for a vote is repeated. It doubles between these bounds.
const PAUSE_US_MIN: u64 = 100_000;
const PAUSE_US_MAX: u64 = 1_600_000;
/// A restarted owner waits this long for the remaining votes after a majority has answered.
const CHECK_US: u64 = 1_500_000;

/// The collection of all other votes of one partition, within one epoch.
pub(super) struct Inquiry {
    pub ticket: Ticket,
    /// The nodes that have answered, each with the lowest position up to which it has reported its replica complete.
    answered: BTreeMap<NodeId, u64>,
    pause_us: u64,
    repeat_at_us: u64,
    /// The time from which a restarted owner votes without the remaining answers.
    check_until_us: Option<u64>,
    /// True if this node is a new owner, and so needs all votes even if it can rely on its own.
    takes_over: bool,
}

impl Inquiry {
    fn new(ticket: Ticket, takes_over: bool) -> Self {
        let answered = BTreeMap::new();
        Self { ticket, answered, pause_us: PAUSE_US_MIN, repeat_at_us: 0, check_until_us: None, takes_over }
    }

    pub fn due_us(&self) -> u64 {
        self.repeat_at_us.min(self.check_until_us.unwrap_or(u64::MAX))
    }

    /// Merges the vote of a node whose replica has the positions up to `applied`.
    pub fn take(
        &mut self,
        cx: &mut SerialContext,
        voter: &mut Voter,
        from: NodeId,
        mut vote: Vote,
        applied: u64,
    ) -> Result<(), StoreError> {
        // A checkpoint must not have a proposal without the earlier ones. The inquiry asks again.
        if cx.awaits_checkpoint()
            && vote.accepted.as_ref().map_or(0, |theirs| theirs.base) > cx.applied(voter.partition)?
        {
            return Ok(());
        }
        // The own proposal may be one of only two copies of a chosen write. It stays until the replica has the write.
        if let Some((own, theirs)) = voter.vote.accepted.as_ref().zip(vote.accepted.as_ref())
            && own.round < theirs.round
            && !own.deltas.is_empty()
        {
            let held = cx.applied(voter.partition)?;
            if held < own.last().min(applied) {
                cx.pull(from, voter.partition);
                return Ok(());
            }
            // The sender has only copied its proposal, and cannot supply the write. An owner that has accepted it can.
            if held < own.last().min(theirs.base) {
                vote.accepted = None;
            }
        }
        if let Some(lowest) = self.answered.get_mut(&from) {
            *lowest = applied.min(*lowest);
        } else {
            self.answered.insert(from, applied);
            if vote.promised.is_some() && vote != voter.vote {
                voter.raise(cx, vote);
            }
        }
        Ok(())
    }

    /// Asks the voters that have not answered. Returns true once no further answer is needed.
    pub fn advance(&mut self, cx: &mut SerialContext, voter: &mut Voter) -> bool {
        let mut missing = cx.other_voters(voter.partition);
        // Each chosen proposal has a present voter, and an owner that is new to the partition has lost no vote.
        let is_new = !cx.view.is_owner(voter.partition, cx.options.me);
        missing.retain(|node| !cx.view.is_absent(*node) || !voter.may_vote() && !is_new);
        let skips = cx.has_bug(InjectedBug::WipedOwnersVote) && !voter.may_vote()
            || cx.has_bug(InjectedBug::VotesNotMoved) && cx.view.phase().is_some();
        let held = cx.replica.loaded(voter.partition).map_or(0, |state| state.seen.upto(Incarnation::SERIAL));
        let known = voter.vote.accepted.as_ref().map_or(0, Proposal::last).max(held);
        let is_ahead = |applied: &u64| voter.trust == Trust::Lost && *applied > known;
        missing.retain(|node| self.answered.get(node).is_none_or(is_ahead) && !skips);
        if missing.is_empty() {
            // A crash must not bring the doubt back, because an owner may be down by then.
            cx.out.sync_if(voter.trust == Trust::Lost);
            voter.trust = Trust::Full;
            voter.store(cx.overlay);
            return true;
        }
        let has_answered = |node| node == cx.options.me || self.answered.contains_key(&node);
        if voter.trust == Trust::Unchecked && cx.is_majority(voter.partition, has_answered) {
            let until_us = *self.check_until_us.get_or_insert(cx.now.mono_us + CHECK_US);
            self.repeat_at_us = self.repeat_at_us.min(cx.now.mono_us + CHECK_US / 6);
            if cx.now.mono_us >= until_us {
                (voter.trust, self.check_until_us) = (Trust::Full, None);
            }
        }
        if voter.may_vote() && !self.takes_over {
            return true;
        }
        if cx.now.mono_us >= self.repeat_at_us {
            missing.retain(|node| cx.is_up(*node));
            missing
                .iter()
                .for_each(|node| cx.send(*node, voter.partition, SerialBody::Inquire { ticket: self.ticket }));
            self.repeat_at_us = cx.now.mono_us + self.pause_us;
            self.pause_us = (2 * self.pause_us).min(PAUSE_US_MAX);
        }
        false
    }
}

/// Answers an inquiry, unless the replica may have positions that neither the answer nor the inquirer's report shows: beyond
/// a gap, or in the rows of an unfinished full sync. The inquirer gets those by anti-entropy, and asks again.
pub(super) fn answer(cx: &mut SerialContext, voter: &Voter, to: NodeId, ticket: Ticket) -> Result<(), StoreError> {
    let (partition, applied) = (voter.partition, cx.applied(voter.partition)?);
    // A newcomer asks only once, and an absent owner may have the proposal that this voter has lost.
    let is_final = is_moving(cx.view, partition) && !cx.view.is_owner(partition, to);
    if is_final && voter.trust == Trust::Lost && cx.view.is_owner_beside_absent(partition, cx.options.me) {
        return Ok(());
    }
    let reported = cx.exchange.seen_by(to, partition).map_or(0, |theirs| theirs.greatest(Incarnation::SERIAL));
    let shown = voter.vote.accepted.as_ref().map_or(0, Proposal::last).max(applied).max(reported);
    let state = cx.replica.state(cx.overlay, partition)?;
    if state.seen.greatest(Incarnation::SERIAL) <= shown && !(state.unsure && voter.trust == Trust::Lost) {
        cx.send(to, partition, SerialBody::Vote { ticket, vote: voter.vote.clone(), applied });
    }
    Ok(())
}

/// Returns true if the new owners of the partition must copy its votes in the current phase. By then, no proposal can
/// be chosen without them.
fn is_moving(view: &View, partition: Partition) -> bool {
    view.phase() == Some(Phase::CatchUp) && view.is_moving(partition)
}

impl Serial {
    /// Gives this node a voter for exactly the partitions that it holds, and starts the inquiries that they need. No
    /// voter keeps more trust than `trust`.
    pub(super) fn plan_inquiries(&mut self, options: &ShardOptions, view: &View, trust: Trust, overlay: &mut Overlay) {
        self.next += 1;
        for partition in self.share.partitions(view.layout.partitions) {
            if !view.is_founded() || !view.is_holder(partition, options.me) {
                self.wake(partition, u64::MAX);
                self.registers.remove(&partition).iter().for_each(|register| register.voter.delete(overlay));
                continue;
            }
            let Register { voter, inquiry, .. } =
                self.registers.entry(partition).or_insert_with(|| Register::new(Voter::new(partition)));
            let before = voter.trust;
            // The other owners may have chosen proposals in a layout in which this node had no vote.
            let is_listed = view.absent_holders(partition).any(|node| node == options.me)
                && options.planted != InjectedBug::ReturningMembersTrusted;
            voter.trust = if is_listed { Trust::Lost } else { before.min(trust) };
            if voter.trust == Trust::Lost && before != Trust::Lost {
                voter.store(overlay);
            }
            let takes_over = is_moving(view, partition) && view.co_owners(partition).contains(&options.me);
            *inquiry = (!voter.may_vote() || takes_over).then(|| Inquiry::new(self.next, takes_over));
            self.wake(partition, 0);
        }
    }

    /// Stops all voters until they have heard from all other owners, even across a restart.
    pub(super) fn distrust_all(&mut self, cx: &mut SerialContext) {
        self.plan_inquiries(cx.options, cx.view, Trust::Lost, cx.overlay);
        cx.out.sync_if(!self.registers.is_empty());
    }

    /// Counts the shard's partitions for which this node sees no majority that can vote, and those in which its own vote
    /// waits for an owner that is down.
    pub fn count_obstacles(&self, options: &ShardOptions, view: &View, fences: &Fences) -> (u64, u64) {
        let (mut stopped, mut waiting) = (0, 0);
        let partitions = self.share.partitions(view.layout.partitions);
        for partition in partitions.filter(|_| view.is_founded()) {
            let is_up = |node| node == options.me || view.is_up(node);
            let is_awaited = |node| !is_up(node) && view.is_active(node) && !fences.is_fenced(view, node);
            let waits = self.registers.get(&partition).is_some_and(|register| register.voter.trust == Trust::Lost)
                && view.write_owners(partition).any(is_awaited);
            let votes = |node: &NodeId| is_up(*node) && !(waits && *node == options.me);
            let others = if view.counts_co_owners() { view.co_owners(partition) } else { &[] };
            let has_majority = view.owners(partition).filter(votes).count() > view.owner_count() / 2
                && (others.is_empty() || others.iter().copied().filter(votes).count() > others.len() / 2);
            stopped += u64::from(!has_majority);
            waiting += u64::from(waits);
        }
        (stopped, waiting)
    }

    /// Returns true while this node must copy the other owners' votes before it can vote in the partition.
    pub fn lacks_vote(&self, partition: Partition) -> bool {
        self.registers.get(&partition).is_some_and(|register| register.voter.trust == Trust::Lost)
    }

    /// Repeats the open requests for votes at once, because a peer has become reachable.
    pub(super) fn hurry_inquiries(&mut self) {
        let mut open = Vec::new();
        for (partition, register) in &mut self.registers {
            if let Some(inquiry) = &mut register.inquiry {
                (inquiry.repeat_at_us, inquiry.pause_us) = (0, PAUSE_US_MIN);
                open.push(*partition);
            }
        }
        open.into_iter().for_each(|partition| self.wake(partition, 0));
    }

    /// Returns false while a layout change must wait for this node to copy votes.
    pub fn has_moved_votes(&self, view: &View) -> bool {
        !self.registers.iter().any(|(partition, register)| register.inquiry.is_some() && is_moving(view, *partition))
    }
}
