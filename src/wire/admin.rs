//! The messages with which the command line inspects and changes the cluster record (the agreed layout and protocol
//! version).
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backup::{BackupReply, BackupRequest};
use super::users::{UsersReply, UsersRequest};
use crate::data::id::{Incarnation, NodeId, Partition, StoreId};
use crate::ring::layout::{Layout, Member};
use crate::ring::record::{Command, CommandError, Record};

/// A request to one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    /// Asks for the node's cluster record and layout-change progress. Any certificate of the cluster may ask.
    Status,
    /// Asks for the approximate size of each partition that the node holds. Any certificate of the cluster may ask.
    Sizes,
    /// Keeps a planned layout in the node's memory under its plan hash. This needs an admin certificate.
    Stage {
        hash: u64,
        layout: Layout,
    },
    /// Asks for the layout that was staged under a plan hash. Any certificate of the cluster may ask.
    Staged {
        hash: u64,
    },
    /// Carries out a command, and replies when its outcome is known. This needs an admin certificate.
    Run(Command),
    Backup(BackupRequest),
    /// Lists or changes users. This needs an admin certificate.
    Users(UsersRequest),
    /// Asks whether the node holds no dot beyond the claim. This needs a node certificate.
    ConfirmDots(DotClaim),
    /// Asks for the members for which the node stores hints.
    Hints,
    /// Asks whether the sender's store has a successor. This needs a node certificate.
    Successor(StoreId),
    /// Asks for the ID of the node's store.
    Store,
    /// Asks which of these partitions the node can supply. This needs a node certificate.
    CheckCopies(Vec<Partition>),
}

/// A member's report that another store has run under the asking node's name, at the layout's address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Succession {
    pub epoch: u64,
    /// The QUIC address of that name in the member's record.
    pub address: String,
    /// True if the member's link for that name leads to another address.
    pub is_linked_elsewhere: bool,
}

/// A restarting node's statement of the dots that its previous incarnation has allocated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct DotClaim {
    /// The revision of the cluster record from which the node took the list of members to ask.
    pub epoch: u64,
    pub incarnation: Incarnation,
    /// For each partition, the counter of the last allocated dot, or 0 if there is none.
    pub last_counters: Vec<u64>,
    /// The node's causal context of each partition in which it has applied such a dot, encoded as intervals.
    pub contexts: Vec<(Partition, Bytes)>,
}

/// The answer to an [`AdminRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminReply {
    Status(Box<ControlStatus>),
    /// The bytes on disk of each partition that the node holds.
    Sizes(Vec<(Partition, u64)>),
    /// The staged layout, or `None` if the node has none under that hash.
    Staged(Option<Layout>),
    /// The layout was staged, or the command was carried out.
    Done,
    Refused(CommandError),
    /// The request needs an admin certificate.
    NotAdmin,
    Backup(BackupReply),
    Users(UsersReply),
    /// `by` is the answering node if it confirms the [`DotClaim`].
    DotsConfirmed {
        by: Option<NodeId>,
    },
    HintsFor(Vec<String>),
    Successor(Option<Succession>),
    Store(StoreId),
    /// The partitions on which the node has caught up, and which it has just read without an error.
    SoundCopies(Vec<Partition>),
}

/// One node's copy of the cluster record (agreed layout and protocol version), and its progress in a layout change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ControlStatus {
    /// The node as its own configuration describes it. `tidewater layout add` takes a new member from here.
    pub member: Member,
    /// The version of the node's program, such as `0.1.0`.
    pub release: String,
    /// The newest cluster version that the program supports.
    pub version_max: u16,
    pub record: Record,
    /// True if the node has finished the current phase of the layout change.
    pub is_done: bool,
    /// True if the cluster has dropped this node while it held data. Its data directory must be emptied.
    pub is_retired: bool,
    /// True if the node's configuration has a `[layout]` whose placement differs from the record's.
    pub has_outdated_layout: bool,
    /// The total number of partitions on which the node must catch up in this phase, including those already done.
    pub partitions: u32,
    pub partitions_left: u32,
    /// The finished share of this phase's catch-up, in thousandths. It includes partly copied partitions.
    pub permille: u32,
    /// The number of partitions that the node no longer owns and has not deleted yet.
    pub copies_left: u32,
    /// The bytes of rows, log entries and operation IDs that the node has received in paged transfers since it started.
    pub bytes_received: u64,
    /// The node's receive rate in this phase of the layout change. `time_left_ms` estimates when it will finish.
    pub bytes_per_second: u64,
    pub time_left_ms: Option<u64>,
    /// The free space on the node's disk beyond the reserve that the node keeps, if it is known.
    pub disk_free_bytes: Option<u64>,
}
