//! Chooses the record to propose, runs its ballots, and votes on the ballots of other nodes.

use super::paxos::{self, Next, Proposal, Quorum};
use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::ring::record::{Command, Record};
use crate::wire::control::{Ballot, ControlBody, Vote};

/// A node that has voted on a record's first ballot waits between this time and twice this time before it starts a
/// ballot. The randomness keeps competing proposers from colliding again.
const FIRST_BALLOT_US: u64 = 400_000;
/// The wait doubles with each further ballot up to this time, so that a vote also ends on slow links and machines.
const BALLOT_US_MAX: u64 = 2_000_000;

fn ballot_us(ballot: Ballot) -> u64 {
    (FIRST_BALLOT_US << ballot.round.saturating_sub(1).min(16)).min(BALLOT_US_MAX)
}

impl Control {
    /// Ends the pending operator command if its outcome is known, and starts a Paxos ballot if a new cluster record
    /// should be proposed.
    pub(super) fn drive(&mut self, now_us: u64, out: &mut ControlOutbox) {
        let commanded = self.review_command(now_us, out);
        let quorum = match self.command.as_ref().map(|pending| &pending.command) {
            Some(Command::Recover(recovery)) if commanded.is_some() => Quorum::AllExcept(recovery.lost.clone()),
            _ => Quorum::Majority,
        };
        if now_us < self.propose_at_us || !self.can_vote(&quorum) {
            return;
        }
        // A proposal that one voter has accepted may have been chosen. Completing it now prevents it from taking effect
        // at some later vote, long after its operator has given up.
        let wanted = commanded.or_else(|| self.next_record()).or_else(|| self.founding_record());
        let Some(record) = wanted.or_else(|| self.state.vote.accepted.as_ref().map(|(_, record)| record.clone()))
        else {
            self.proposal = None;
            return;
        };
        let promised = self.state.vote.promised.map_or(0, |ballot| ballot.round);
        let ballot = Ballot { round: self.highest_round.max(promised) + 1, proposer: self.me };
        self.proposal = Some(Proposal::new(ballot, quorum.clone(), record));
        self.start_round(now_us, &quorum, ballot, None, out);
    }

    fn can_vote(&self, quorum: &Quorum) -> bool {
        !self.has_stopped()
            && !self.is_listening()
            && match quorum {
                Quorum::Majority => self.state.may_vote && self.state.record.voters().any(|node| node == self.me),
                // A member that any survivor can reach is not lost.
                Quorum::AllExcept(lost) => lost.is_disjoint(&self.up),
            }
    }

    pub(super) fn wants_recovery(&self) -> bool {
        self.command.as_ref().is_some_and(|pending| matches!(pending.command, Command::Recover(_)))
    }

    /// Returns true if this node's current ballot is for a recovery.
    pub(super) fn is_recovering(&self) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| proposal.quorum != Quorum::Majority)
    }

    /// Returns the record that the driver proposes by itself, if this node is the driver: the next phase of a layout change,
    /// or news about members that are missing.
    fn next_record(&mut self) -> Option<Record> {
        if self.driver() != Some(self.me) {
            return None;
        }
        let record = self.next_absent().or_else(|| self.next_phase());
        record.or_else(|| self.next_downtimes()).or_else(|| self.next_fences())
    }

    fn next_phase(&mut self) -> Option<Record> {
        if self.state.record.is_stable() || !self.has_phase_ended() {
            return None;
        }
        let record = &self.state.record;
        // The removal of an evicted member derives a new layout from this one, and its addresses count from then on.
        record.clone().with_current_addresses(self.configured.as_ref()).advanced()
    }

    /// Asks the voters, and first this node, to accept `record` or, without one, to promise `ballot`.
    fn start_round(
        &mut self,
        now_us: u64,
        quorum: &Quorum,
        ballot: Ballot,
        record: Option<Record>,
        out: &mut ControlOutbox,
    ) {
        if !self.can_vote(quorum) {
            return;
        }
        let body = match (quorum, record.clone().map(Box::new)) {
            (Quorum::Majority, None) => ControlBody::Prepare { ballot },
            (Quorum::Majority, Some(record)) => ControlBody::Accept { ballot, record },
            (Quorum::AllExcept(lost), record) => ControlBody::Recover { ballot, lost: lost.clone(), record },
        };
        for voter in quorum.voters(&self.state.record).into_iter().filter(|voter| *voter != self.me) {
            self.send(voter, body.clone(), out);
        }
        self.vote(now_us, quorum, ballot, record, out);
    }

    /// Accepts `record` or, without one, promises `ballot`, and answers the proposer with the resulting vote. Does
    /// nothing if this node may not vote.
    pub(super) fn vote(
        &mut self,
        now_us: u64,
        quorum: &Quorum,
        ballot: Ballot,
        record: Option<Record>,
        out: &mut ControlOutbox,
    ) {
        if !self.can_vote(quorum) {
            return;
        }
        match record {
            Some(record) => paxos::accept(&mut self.state.vote, ballot, record),
            None => paxos::promise(&mut self.state.vote, ballot),
        }
        out.must_store = true;
        // Leave the proposer time to finish. Surviving members may keep repeating ordinary ballots that cannot reach a
        // majority, and those ballots must not delay a recovery.
        if *quorum != Quorum::Majority || ballot.proposer == self.me || !self.wants_recovery() {
            self.propose_at_us = now_us + ballot_us(ballot) + self.draw() % ballot_us(ballot);
        }
        let vote = self.state.vote.clone();
        match quorum {
            _ if ballot.proposer == self.me => self.count_vote(now_us, self.me, vote, out),
            Quorum::Majority => self.send(ballot.proposer, ControlBody::Voted(Box::new(vote)), out),
            Quorum::AllExcept(_) => {
                // Late votes must not complete a proposal that the recovery replaces.
                self.proposal.take_if(|own| own.ballot < ballot);
                self.send(ballot.proposer, ControlBody::RecoveryVoted(Box::new(vote)), out);
            }
        }
    }

    /// Counts a voter's answer to this node's ballot.
    pub(super) fn count_vote(&mut self, now_us: u64, from: NodeId, mut vote: Vote, out: &mut ControlOutbox) {
        self.highest_round = self.highest_round.max(vote.promised.map_or(0, |ballot| ballot.round));
        // The proposer must be the first to accept its proposal, which it cannot after promising a higher ballot.
        let promised = self.state.vote.promised;
        let Some(proposal) = self.proposal.as_mut().filter(|one| one.is_accepting || promised == Some(one.ballot))
        else {
            return;
        };
        let (current, voters) = (&self.state.record, proposal.quorum.voters(&self.state.record));
        if !voters.contains(&from) {
            return;
        }
        // The lost members may have chosen another record for the next epoch, so survivors must not complete an ordinary
        // proposal. The recovered record replaces whichever was chosen.
        if proposal.quorum != Quorum::Majority && !proposal.is_accepting {
            vote.accepted.take_if(|(_, accepted)| !current.is_recovered_by(accepted));
        }
        match proposal.count(from, vote, voters.len()) {
            Next::Wait => {}
            Next::Accept => {
                // An interrupted recovery must not fence a member that has returned and is a survivor of this one.
                if proposal.quorum != Quorum::Majority && !voters.iter().all(|node| proposal.record.is_active(*node)) {
                    proposal.record = proposal.own.replacing(&proposal.record);
                }
                let (ballot, quorum, record) = (proposal.ballot, proposal.quorum.clone(), proposal.record.clone());
                if let Some(command) = &mut self.command {
                    command.may_be_chosen |= record.reflects(&command.command);
                }
                self.start_round(now_us, &quorum, ballot, Some(record), out);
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
