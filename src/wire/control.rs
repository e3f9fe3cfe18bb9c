//! The messages with which nodes agree on the cluster record and move partitions.
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::Fence;
use super::row_digests::{RowDigests, SyncPage};
use super::snapshot::SnapshotBody;
use crate::data::clock::Hlc;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, OpId, Partition};
use crate::ring::record::Record;

/// A Paxos ballot. Ballots of different proposers never compare equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub round: u64,
    pub proposer: NodeId,
}

/// A voter's Paxos state in the vote on the next cluster record (the agreed layout and protocol version).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vote {
    /// The voter accepts no proposal with a lower ballot.
    pub promised: Option<Ballot>,
    /// The proposal with the highest ballot that the voter has accepted.
    pub accepted: Option<(Ballot, Record)>,
}

/// A message with which two nodes agree on the cluster's layout and protocol version, or report the progress of a
/// change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ControlMessage {
    /// The revision number of the sender's cluster record (the agreed layout and protocol version). A receiver with a
    /// later record sends that record back.
    pub epoch: u64,
    pub body: ControlBody,
}

/// The content of a [`ControlMessage`]. Votes concern the cluster record that follows the sender's current one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ControlBody {
    /// The sender's progress. `done` is true if it has finished the current phase of the layout change.
    Report { done: bool },
    /// The sender's cluster record (layout and protocol version), which the members have already agreed on.
    Record(Box<Record>),
    /// Asks for the receiver's Paxos vote and the newest cluster version that it supports. `nonce` identifies the
    /// question.
    Survey { nonce: u64 },
    /// The answer to a [`ControlBody::Survey`], with its `nonce` and the sender's Paxos vote. `version` is the newest
    /// cluster version that the sender supports.
    Surveyed { nonce: u64, version: u16, vote: Box<Vote> },
    /// Paxos, first round: asks the voter to promise that it will accept no lower ballot.
    Prepare { ballot: Ballot },
    /// Paxos, second round: asks the voter to accept a record.
    Accept { ballot: Ballot, record: Box<Record> },
    /// The voter's state after a [`ControlBody::Prepare`] or [`ControlBody::Accept`].
    Voted(Box<Vote>),
    /// The sender is a member that knows of no agreed record.
    Founder { may_vote: bool },
    /// A [`ControlBody::Survey`] that a third member passes on, because the asker may have no link to the target.
    RelayedSurvey(SurveyRoute),
    /// The answer to a [`ControlBody::RelayedSurvey`], which returns the same way.
    RelayedAnswer { route: SurveyRoute, version: u16, vote: Box<Vote> },
    /// A Paxos round among all members except the `lost` ones: the first round without `record`, the second with it.
    Recover { ballot: Ballot, lost: BTreeSet<NodeId>, record: Option<Box<Record>> },
    /// The survivor's state after a [`ControlBody::Recover`].
    RecoveryVoted(Box<Vote>),
    /// Accompanies a report to the driver.
    Observed(Observation),
}

/// What a member tells the driver, so that the driver can propose absences and fences.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Observation {
    /// True if the sender cannot finish the phase, because its disk is full or its store is fenced.
    pub cannot_finish: bool,
    /// False while the sender restores its vote after a lost disk, which takes an answer from every member.
    pub has_vote: bool,
    /// The members that the sender sees as down.
    pub unreached: BTreeSet<NodeId>,
    /// The stores of members that are down and fenced, or to whose fencing the sender consents.
    pub fences: Vec<Fence>,
}

/// The two ends of a relayed survey, and the nonce that identifies its question.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SurveyRoute {
    pub asker: NodeId,
    pub target: NodeId,
    pub nonce: u64,
}

/// A message between two shards about the copy of one partition, such as one that is changing owners.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct HandoverMessage {
    pub partition: Partition,
    /// The number that matches a reply to its request.
    pub ticket: u64,
    pub body: HandoverBody,
}

/// The content of a [`HandoverMessage`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum HandoverBody {
    /// Asks for the receiver's state of the partition.
    Ask {
        /// True if the receiver must fsync before it replies.
        durable: bool,
        /// If set, the reply includes a page of the operation IDs that the receiver stores for deduplicating retries,
        /// starting with this one.
        operations_from: Option<OpId>,
    },
    State(Box<HandoverState>),
    /// Like `Ask`, but the reply omits the operation IDs that the sender already has.
    Compare(OperationDigests),
    /// A step in copying a snapshot of the partition, during a layout change or outside one.
    Snapshot(SnapshotBody),
    /// Asks for the rows of a full sync that differ from these digests.
    CompareRows(Box<RowDigests>),
    /// The answer to `CompareRows`.
    DifferingRows(Box<SyncPage>),
    /// The ticket is the number of the sender's GC round.
    RoundResult(Box<RoundResult>),
}

/// The result of a GC round, with which the partition's other owners collect garbage too.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct RoundResult {
    /// The GC watermark.
    pub floor: Hlc,
    /// The stable frontier.
    pub target: Context,
    /// The dots that an owner must have applied before it collects.
    pub confirmed: Context,
}

/// The digests of consecutive ranges of the operation IDs that a node stores for one partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct OperationDigests {
    /// The start of the first range.
    pub from: OpId,
    /// The exclusive end and the digest of each range. `None` means that the range has no end.
    pub ranges: Vec<(Option<OpId>, u64)>,
}

/// A partition's causal context, plus the state that anti-entropy does not transfer: GC progress and operation IDs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct HandoverState {
    /// The sender's causal context for the partition.
    pub seen: Context,
    /// The GC watermark that the sender has promised: it creates no more writes in the partition with an earlier
    /// timestamp.
    pub promised: Hlc,
    /// The GC watermark that all members have agreed on: no new write in the partition can have an earlier timestamp.
    pub agreed: Hlc,
    /// The newest timestamp of a last-writer-wins value that the sender has garbage-collected.
    pub dropped: Hlc,
    /// One page of the stored operation IDs, as `(ID, dot, is_tallied)`. `is_tallied` is true if the operation is an
    /// increment that was added to a node's running total for a counter.
    pub operations: Vec<(OpId, Dot, bool)>,
    /// The first operation ID of the next page of stored operation IDs, if there is one.
    pub next_operation: Option<OpId>,
}
