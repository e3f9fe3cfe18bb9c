//! The admin requests that concern backups. They never carry credentials.
//!
//! Like all messages, they are encoded by position: a later release may only append variants.

use serde::{Deserialize, Serialize};

/// A request to one node. [`BackupRequest::Step`] needs a member's certificate, and all others an admin certificate.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BackupRequest {
    /// Asks where the node keeps its backups.
    Locate,
    /// Makes the node coordinate a new backup. The reply is the first [`JobStatus`].
    Create,
    /// Asks for the status of a backup that the node coordinates.
    Job {
        id: String,
    },
    List,
    Prune(PruneOptions),
    /// One step of the backup `id`, from its coordinator to a member.
    Step {
        id: String,
        step: BackupStep,
    },
}

/// A member's steps in a backup, in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BackupStep {
    /// Pauses the member's hinted handoff for a limited time, until its checkpoint is created. Fails unless the node is
    /// named `member` and its cluster record has this `origin` (hash of the first layout) and `epoch` (revision).
    Begin { member: String, origin: u64, epoch: u64 },
    /// Starts the checkpoint and the upload. The coordinator sends it once all participants have paused hinted handoff.
    Checkpoint,
    /// Asks for the member's progress. A member that is not polled for some time abandons the backup.
    Poll,
    /// Ends the member's part. If the backup is complete, `began_ms` is its start in Unix milliseconds.
    End { began_ms: Option<u64> },
    /// Like `Begin`, and fails unless the member's keys have the ID `key_id`.
    BeginEncrypted { member: String, origin: u64, epoch: u64, key_id: String },
}

/// The answer to a [`BackupRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BackupReply {
    Failed(String),
    Located(Location),
    Job(JobStatus),
    Listed(Listing),
    Pruned(PruneReport),
    Member(MemberStatus),
}

/// The place where backups are stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub target: String,
    /// The URL and the region of an S3 server. They are empty if they are not set.
    pub endpoint: String,
    pub region: String,
}

/// The state of a backup on its coordinator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct JobStatus {
    pub id: String,
    /// The current activity, as a phrase for the operator.
    pub activity: String,
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// `None` while the backup is running.
    pub outcome: Option<Result<BackupSummary, String>>,
}

/// The state of a member's part in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MemberStatus {
    /// The member's store is out of service, for this reason. The backup continues without the member.
    Unavailable(String),
    /// The member has nothing to do until the next step.
    Waiting,
    Working {
        done_bytes: u64,
        total_bytes: u64,
    },
    Uploaded(MemberFiles),
    /// The answer to [`BackupStep::End`], with the hashes of the files that the member has uploaded or reused.
    Ended {
        objects: Vec<String>,
    },
}

/// The files of one member's checkpoint. The manifest stores this type as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MemberFiles {
    pub files: Vec<BackupFile>,
    /// The file that summarizes the checkpoint's contents. Verification computes the summary again and compares.
    pub inventory: BackupFile,
    /// The bytes that the member had to upload, because the target lacked them or held a damaged copy.
    pub uploaded_bytes: u64,
}

/// One file of a backup. The backup target (a directory or an S3 bucket) stores it under its hash.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BackupFile {
    pub name: String,
    pub bytes: u64,
    /// The SHA-256 of the contents, in lower-case hexadecimal. In an encrypted backup, an HMAC of that hash.
    pub sha256: String,
}

/// What a backup lacks, in place of a member's name, if it was taken in a late phase of a layout change.
pub(crate) const OTHER_LAYOUT: &str = "the other layout";

/// One line of `tidewater backup list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BackupSummary {
    pub id: String,
    pub cluster: String,
    /// Identifies the backups of one cluster. A restored or recreated cluster starts a new series.
    pub series: String,
    pub began_ms: u64,
    pub duration_ms: u64,
    pub members: u32,
    /// The name of each member that the backup lacks, or [`OTHER_LAYOUT`], with the reason.
    pub missing: Vec<(String, String)>,
    pub bytes: u64,
    pub uploaded_bytes: u64,
}

/// The backups found in a backup target (a directory or an S3 bucket).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The backups, oldest first.
    pub backups: Vec<BackupSummary>,
    /// The ID of each backup whose manifest cannot be used, with the reason.
    pub unreadable: Vec<(String, String)>,
}

/// The flags of `tidewater backup prune`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PruneOptions {
    /// Overrides of the settings `backup.keep` and `backup.keep_for`.
    pub keep: Option<u32>,
    pub keep_for_ms: Option<u64>,
    /// If this is not empty, exactly these backups are deleted, and retention is not applied.
    pub delete: Vec<String>,
    pub is_dry_run: bool,
}

/// The result of pruning.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PruneReport {
    pub deleted: Vec<String>,
    pub kept: u64,
    pub objects_deleted: u64,
    pub bytes_freed: u64,
}
