//! Chooses the record to propose, runs its ballots, and votes on the ballots of other nodes.

use super::paxos::{self, Next, Proposal};
use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::Record;
use crate::wire::control::{Ballot, ControlBody, Vote};

/// A proposer waits a random time, between this and twice this, before it starts its next Paxos ballot. The randomness
/// keeps competing proposers from colliding again.
const BALLOT_US: u64 = 400_000;

impl Control {
    /// Ends the pending operator command if its outcome is known, and starts a Paxos ballot if a new cluster record
    /// should be proposed.
    pub(super) fn drive(&mut self, now_us: u64, out: &mut ControlOutbox) {
        let commanded = self.review_command(now_us, out);
        if now_us < self.propose_at_us || !self.can_vote() {
            return;
        }
        // A proposal that one voter has accepted may have been chosen. Completing it now prevents it from taking effect
        // at some later vote, long after its operator has given up.
        let unfinished = || self.state.vote.accepted.as_ref().map(|(_, record)| record.clone());
        let Some(record) = commanded.or_else(|| self.next_phase()).or_else(unfinished) else {
            self.proposal = None;
            return;
        };
        let promised = self.state.vote.promised.map_or(0, |ballot| ballot.round);
        let ballot = Ballot { round: self.highest_round.max(promised) + 1, proposer: self.me };
        self.proposal = Some(Proposal::new(ballot, record));
        self.ask_voters(ControlBody::Prepare { ballot }, out);
        self.vote(now_us, self.me, |vote| paxos::promise(vote, ballot), out);
    }

    fn can_vote(&self) -> bool {
        self.state.may_vote && !self.state.is_retired && self.state.record.voters().any(|node| node == self.me)
    }

    /// Returns the cluster record for the next phase of a layout change, if this node is the one that advances the
    /// phases and every member that is not evicted has finished the current one.
    fn next_phase(&self) -> Option<Record> {
        let record = &self.state.record;
        let needed = record.active().count() - usize::from(self.bug == InjectedBug::BarrierSkipsMember);
        if record.is_stable() || self.done.len() < needed || self.driver() != Some(self.me) {
            return None;
        }
        // The removal of an evicted member derives a new layout from this one, and its addresses count from then on.
        record.clone().with_current_addresses(self.configured.as_ref()).advanced()
    }

    fn ask_voters(&self, body: ControlBody, out: &mut ControlOutbox) {
        for voter in self.state.record.voters().filter(|voter| *voter != self.me) {
            self.send(voter, body.clone(), out);
        }
    }

    /// Applies `cast`, a Paxos prepare or accept request from `proposer`, to this node's vote, and answers with the
    /// resulting vote. Does nothing if this node may not vote.
    pub(super) fn vote(
        &mut self,
        now_us: u64,
        proposer: NodeId,
        cast: impl FnOnce(&mut Vote),
        out: &mut ControlOutbox,
    ) {
        if !self.can_vote() {
            return;
        }
        cast(&mut self.state.vote);
        out.must_store = true;
        // Leave the proposer time to finish.
        self.propose_at_us = now_us + BALLOT_US + self.draw() % BALLOT_US;
        let vote = self.state.vote.clone();
        if proposer == self.me {
            self.count_vote(now_us, proposer, vote, out);
        } else {
            self.send(proposer, ControlBody::Voted(Box::new(vote)), out);
        }
    }

    /// Counts a voter's answer to this node's ballot.
    pub(super) fn count_vote(&mut self, now_us: u64, from: NodeId, vote: Vote, out: &mut ControlOutbox) {
        self.highest_round = self.highest_round.max(vote.promised.map_or(0, |ballot| ballot.round));
        // The proposer must be the first to accept its proposal, which it cannot after promising a higher ballot.
        let promised = self.state.vote.promised;
        let Some(proposal) = self.proposal.as_mut().filter(|one| one.is_accepting || promised == Some(one.ballot))
        else {
            return;
        };
        match proposal.count(from, vote, self.state.record.voters().count()) {
            Next::Wait => {}
            Next::Accept => {
                let (ballot, record) = (proposal.ballot, proposal.record.clone());
                if let Some(command) = &mut self.command {
                    command.may_be_chosen |= record.reflects(&command.command);
                }
                self.ask_voters(ControlBody::Accept { ballot, record: Box::new(record.clone()) }, out);
                self.vote(now_us, self.me, |vote| paxos::accept(vote, ballot, record), out);
            }
            Next::Decide => {
                let record = proposal.record.clone();
                // The members that this record removes must learn of it too.
                let mut peers: Vec<NodeId> = self.state.record.members().map(|member| member.id).collect();
                peers.extend(record.members().map(|one| one.id).filter(|node| !self.state.record.is_active(*node)));
                self.install(now_us, record, out);
                peers.into_iter().filter(|peer| *peer != self.me).for_each(|peer| self.send_record(peer, out));
            }
        }
    }
}
