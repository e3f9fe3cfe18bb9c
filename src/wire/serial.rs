//! The messages and the stored vote of serial commands. `docs/design/serial.md` describes the protocol.
//!
//! The types are encoded by position, and [`Vote`] is part of the store format.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::message::Ticket;
use crate::data::context::Context;
use crate::data::id::NodeId;
use crate::data::mutation::Delta;
use crate::data::op::{Request, Response};
use crate::data::terms::UnitStep;

/// Identifies one attempt of one node to lead a partition. A higher ballot displaces a lower one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub number: u64,
    pub node: NodeId,
    /// Differs between attempts, so that even a node that has lost its vote never repeats a ballot.
    pub nonce: u64,
}

/// One exchange between a leader and the voters. Later exchanges have higher numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Round {
    pub ballot: Ballot,
    pub number: u64,
}

/// The next writes of a partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub round: Round,
    /// The position before the first mutation. All positions up to it are decided.
    pub base: u64,
    /// The serial time at which the commands evaluated expiry.
    pub time_ms: u64,
    /// The writes, whose dots are the positions after `base`, in order.
    pub deltas: Arc<Vec<Delta>>,
}

impl Proposal {
    /// Returns the position after the proposal's writes.
    pub fn last(&self) -> u64 {
        self.base + self.deltas.iter().map(|delta| delta.mutations.len() as u64).sum::<u64>()
    }
}

/// What one owner has promised and accepted for one partition.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub promised: Option<Ballot>,
    pub accepted: Option<Proposal>,
}

/// A leader's request to the voters.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Asks for a promise to ignore lower ballots, and for the accepted proposal.
    Prepare,
    /// Asks whether the ballot is still the highest. The voter stores nothing.
    Confirm,
    /// Asks the voter to store a proposal. `seen` is the leader's causal context, for a voter that must catch up.
    Accept { proposal: Proposal, seen: Context },
}

/// A voter's positive answer to a [`Question`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Consent {
    pub seen: Context,
    /// True if the voter may lack writes that it has acknowledged.
    pub is_bootstrapping: bool,
    /// The voter's accepted proposal, if the question was `Prepare`.
    pub accepted: Option<Proposal>,
}

/// A voter's state, as far as a read depends on it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The highest position that the voter has accepted or applied, and the serial time by its clock.
    pub place: Place,
    pub consent: Consent,
}

/// A voter's negative answer to a [`Question`].
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Objection {
    /// The voter has promised this higher ballot.
    Outbid(Ballot),
    /// The voter follows another leader, and will relay commands to it.
    HasLeader,
    /// The voter may have lost its vote, and has not heard from all other owners since.
    Recovering,
}

/// The work that a leader does for one command.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    Single(Box<Call>),
    Step(Box<Call>, UnitStep),
    /// Makes a proposal, so that the sender's undecided one is either chosen or replaced.
    Settle,
}

/// A client's request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub request: Request,
    pub if_equal: Option<Bytes>,
    /// True if the request may be sent again, so that its reply must be stored with its write.
    pub stores_reply: bool,
}

/// The place of a command in the order of its partition.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    pub position: u64,
    /// The Unix time at which the command evaluated expiry.
    pub time_ms: u64,
}

/// The result of a [`Task`]. It has a place if the leader has evaluated the command.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub response: Response,
    pub place: Option<Place>,
}

/// A command on its way to the leader.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub ticket: Ticket,
    pub task: Task,
    pub timeout_us: u64,
    pub expires_ms: u64,
    /// The nodes that have passed the command on or failed to run it.
    pub path: Vec<NodeId>,
    /// The wall-clock time from which the command's TTL counts.
    pub sender_ms: u64,
}

impl Forwarded {
    pub fn request(&self) -> Option<&Request> {
        match &self.task {
            Task::Single(call) | Task::Step(call, _) => Some(&call.request),
            Task::Settle => None,
        }
    }
}

/// A message about the serial commands of one partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum SerialBody {
    /// Passes a command toward the leader.
    Forward(Forwarded),
    Answer {
        ticket: Ticket,
        answer: Box<Answer>,
    },
    Ask {
        round: Round,
        question: Question,
    },
    Reply {
        round: Round,
        result: Result<Consent, Objection>,
    },
    /// Announces that the proposal of this round may be applied.
    Chosen(Round),
    /// Asks for a copy of the receiver's vote.
    Inquire {
        ticket: Ticket,
    },
    /// Answers `Inquire`. The sender's replica has all positions up to `applied`.
    Vote {
        ticket: Ticket,
        vote: Vote,
        applied: u64,
    },
    /// Asks whether the receiver has disk space. It also makes the receiver check that the partition's other owners respond.
    Ping,
    Pong,
    /// Reports that the sender's disk is nearly full. It takes the place of `Pong`, and also answers `Ask` and `Forward`.
    NoRoom,
    /// Asks how far the receiver's vote and replica have come, for reads that the sender answers.
    Survey {
        ticket: Ticket,
    },
    /// Answers `Survey`. There is no report if the sender cannot rely on its vote.
    Report {
        ticket: Ticket,
        report: Option<Report>,
    },
}

impl SerialBody {
    /// Returns the command that the message passes on.
    pub fn forwarded(&self) -> Option<&Forwarded> {
        if let Self::Forward(command) = self { Some(command) } else { None }
    }

    pub fn is_forward(&self) -> bool {
        self.forwarded().is_some()
    }
}
