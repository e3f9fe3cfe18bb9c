//! Single-decree Paxos, which chooses one revision (epoch) of the cluster record: the agreed layout and version.
//!
//! The caller stores its [`Vote`] durably before it sends any message, and a proposer votes first for its own proposal.
//! Every promise or acceptance that a voter has given is therefore also on the proposer's disk. A node that lost its
//! disk relies on that: it restores its vote by combining the other members' votes with [`merge`].

use std::collections::BTreeSet;

use crate::data::id::NodeId;
use crate::ring::record::Record;
use crate::wire::control::{Ballot, Vote};

/// Promises to accept no ballot below `ballot`, unless a higher one was promised.
pub(super) fn promise(vote: &mut Vote, ballot: Ballot) {
    vote.promised = vote.promised.max(Some(ballot));
}

/// Accepts a proposal, unless a higher ballot was promised.
pub(super) fn accept(vote: &mut Vote, ballot: Ballot, record: Record) {
    if vote.promised <= Some(ballot) {
        *vote = Vote { promised: Some(ballot), accepted: Some((ballot, record)) };
    }
}

/// Raises `vote` to the promise and the accepted proposal of `other`, where those are higher.
pub(super) fn merge(vote: &mut Vote, other: Vote) {
    vote.promised = vote.promised.max(other.promised);
    if accepted_ballot(&other) > accepted_ballot(vote) {
        vote.accepted = other.accepted;
    }
}

fn accepted_ballot(vote: &Vote) -> Option<Ballot> {
    vote.accepted.as_ref().map(|(ballot, _)| *ballot)
}

/// The members whose votes choose a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Quorum {
    /// A majority of the voters.
    Majority,
    /// For a recovery: every member except these lost ones, even a member that has not restored its vote. Two recoveries
    /// that share a survivor therefore learn of each other.
    AllExcept(BTreeSet<NodeId>),
}

impl Quorum {
    /// Returns the members that vote on the successor of `record`.
    pub(super) fn voters(&self, record: &Record) -> Vec<NodeId> {
        match self {
            Self::Majority => record.voters().collect(),
            Self::AllExcept(lost) => record.active().map(|one| one.id).filter(|node| !lost.contains(node)).collect(),
        }
    }
}

/// A proposer's state for one Paxos ballot on the next cluster record.
pub(super) struct Proposal {
    pub ballot: Ballot,
    pub quorum: Quorum,
    /// The cluster record to propose. Paxos's prepare round replaces it if a voter has already accepted another.
    pub record: Record,
    /// The record with which the ballot began.
    pub own: Record,
    /// False during Paxos's first round (prepare) and true during the second (accept).
    pub is_accepting: bool,
    /// The highest ballot that any voter had already accepted when it promised this one. That ballot's record is
    /// proposed instead of the proposer's own.
    inherited: Option<Ballot>,
    /// The voters that have agreed in the current Paxos round: promised in the first, or accepted in the second.
    agreed: BTreeSet<NodeId>,
}

/// The proposer's next action after a vote.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Next {
    Wait,
    /// A quorum has promised: start Paxos's accept round.
    Accept,
    /// A quorum has accepted: the record is chosen.
    Decide,
}

impl Proposal {
    pub(super) fn new(ballot: Ballot, quorum: Quorum, record: Record) -> Self {
        Self {
            ballot,
            quorum,
            own: record.clone(),
            record,
            is_accepting: false,
            inherited: None,
            agreed: BTreeSet::new(),
        }
    }

    /// Counts the Paxos state `vote` of voter `from` toward this ballot, and returns the proposer's next action.
    /// `voters` is the total number of voters.
    pub(super) fn count(&mut self, from: NodeId, vote: Vote, voters: usize) -> Next {
        let agrees = if self.is_accepting { accepted_ballot(&vote) } else { vote.promised } == Some(self.ballot);
        if !agrees {
            return Next::Wait;
        }
        if let Some((ballot, record)) = vote.accepted.filter(|(ballot, _)| Some(*ballot) > self.inherited) {
            (self.inherited, self.record) = (Some(ballot), record);
        }
        self.agreed.insert(from);
        let needed = if self.quorum == Quorum::Majority { voters / 2 + 1 } else { voters };
        if self.agreed.len() < needed {
            return Next::Wait;
        }
        self.agreed.clear();
        if std::mem::replace(&mut self.is_accepting, true) { Next::Decide } else { Next::Accept }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::layout;

    #[test]
    fn a_later_ballot_keeps_a_record_that_a_voter_has_accepted() {
        let record = |name| Record::first(layout(1, &[name]));
        let ballot = |round| Ballot { round, proposer: NodeId(round) };
        let mut votes = [Vote::default(), Vote::default()];
        accept(&mut votes[0], ballot(1), record("first"));
        let mut rival = Proposal::new(ballot(2), Quorum::Majority, record("second"));
        votes.iter_mut().for_each(|vote| promise(vote, ballot(2)));
        assert_eq!(rival.count(NodeId(1), votes[1].clone(), 3), Next::Wait);
        assert_eq!(rival.count(NodeId(1), votes[1].clone(), 3), Next::Wait, "a voter counts once");
        assert_eq!(rival.count(NodeId(0), votes[0].clone(), 3), Next::Accept);
        assert_eq!(rival.record, record("first"));
        assert_eq!(rival.count(NodeId(0), votes[0].clone(), 3), Next::Wait, "a promise is not an acceptance");
        accept(&mut votes[1], ballot(1), record("first"));
        assert_eq!(votes[1].accepted, None, "the voter has promised a higher ballot");
    }
}
