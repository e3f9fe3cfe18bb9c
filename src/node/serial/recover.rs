//! Copies the other voters' votes to an owner that is new, or that may have lost its own.
//!
//! A leader stores its own vote before it asks for others. Whatever this node once voted for is therefore in some other
//! owner's vote, but this node cannot know in whose. It must hear from all of them.

use std::collections::BTreeSet;

use super::voter::Voter;
use super::{Register, Serial, SerialContext};
use crate::data::id::{NodeId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::replica::Turn;
use crate::ring::record::{Phase, SNAPSHOTS_VERSION};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::serial::{SerialBody, Vote};

/// The pause before an unanswered request for a vote is repeated. It doubles between these bounds.
const PAUSE_US_MIN: u64 = 100_000;
const PAUSE_US_MAX: u64 = 1_600_000;

/// The collection of all other votes of one partition, within one epoch.
pub(super) struct Inquiry {
    pub ticket: Ticket,
    answered: BTreeSet<NodeId>,
    pause_us: u64,
    pub due_us: u64,
}

impl Inquiry {
    /// Merges the vote of a node whose replica has the positions up to `applied`.
    pub fn take(
        &mut self,
        cx: &mut SerialContext,
        voter: &mut Voter,
        from: NodeId,
        vote: Vote,
        applied: u64,
    ) -> Result<(), StoreError> {
        // The own proposal may be one of only two copies of a chosen write. It stays until the replica has the write.
        if let Some((own, theirs)) = voter.vote.accepted.as_ref().zip(vote.accepted.as_ref())
            && own.round < theirs.round
            && !own.deltas.is_empty()
            && cx.applied(voter.partition)? < own.last().min(applied)
        {
            cx.pull(from, voter.partition);
        } else if self.answered.insert(from) && vote.promised.is_some() && vote != voter.vote {
            voter.raise(cx, vote);
        }
        Ok(())
    }

    /// Asks the voters that have not answered. Returns true once there are none.
    pub fn advance(&mut self, cx: &mut SerialContext, voter: &mut Voter) -> bool {
        let mut missing = cx.other_voters(voter.partition);
        let skips = cx.has_bug(InjectedBug::WipedOwnersVote) && !voter.is_trusted
            || cx.has_bug(InjectedBug::VotesNotMoved) && cx.view.phase().is_some();
        missing.retain(|node| !self.answered.contains(node) && !skips);
        if missing.is_empty() {
            voter.is_trusted = true;
            voter.store(cx.turn);
            return true;
        }
        if cx.now.mono_us >= self.due_us {
            missing.retain(|node| cx.is_up(*node));
            missing
                .iter()
                .for_each(|node| cx.send(*node, voter.partition, SerialBody::Inquire { ticket: self.ticket }));
            self.due_us = cx.now.mono_us + self.pause_us;
            self.pause_us = (2 * self.pause_us).min(PAUSE_US_MAX);
        }
        false
    }
}

/// Returns true if the new owners of the partition must copy its votes in the current phase. By then, no proposal can
/// be chosen without them.
fn is_moving(view: &View, partition: Partition) -> bool {
    let new_owners = view.co_owners(partition);
    view.phase() == Some(Phase::CatchUp)
        && (new_owners.len() != view.owner_count() || new_owners.iter().any(|node| !view.is_owner(partition, *node)))
}

impl Serial {
    /// Gives this node a voter for exactly the partitions that it holds, and starts the inquiries that they need.
    pub(super) fn plan_inquiries(&mut self, options: &ShardOptions, view: &View, doubts_all: bool, turn: &mut Turn) {
        self.next += 1;
        for partition in (options.lane..view.layout.partitions).step_by(options.lanes.into()).map(Partition) {
            if view.version() < SNAPSHOTS_VERSION || !view.is_holder(partition, options.me) {
                self.wake(partition, u64::MAX);
                self.registers.remove(&partition).iter().for_each(|register| register.voter.delete(turn));
                continue;
            }
            let Register { voter, inquiry, .. } =
                self.registers.entry(partition).or_insert_with(|| Register::new(Voter::new(partition)));
            if doubts_all && std::mem::take(&mut voter.is_trusted) {
                voter.store(turn);
            }
            let takes_over = is_moving(view, partition) && view.co_owners(partition).contains(&options.me);
            let new = Inquiry { ticket: self.next, answered: BTreeSet::new(), pause_us: PAUSE_US_MIN, due_us: 0 };
            *inquiry = (!voter.is_trusted || takes_over).then_some(new);
            self.wake(partition, 0);
        }
    }

    /// Repeats the open requests for votes at once, because a peer has become reachable.
    pub(super) fn hurry_inquiries(&mut self) {
        let mut open = Vec::new();
        for (partition, register) in &mut self.registers {
            if let Some(inquiry) = &mut register.inquiry {
                (inquiry.due_us, inquiry.pause_us) = (0, PAUSE_US_MIN);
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
