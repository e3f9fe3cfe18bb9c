//! Snapshot transfers: a bootstrapping replica copies the stored keys of a whole partition, and ingests them as tables.
//!
//! ```text
//!  receiver: worker       receiver: shard                 sender: shard        sender: worker
//!                              | -- Ask ------------------> pins a snapshot -- Read --> |
//!      | <-- Stage ----------- | <- Chunk ----------------- | <------------------------ |
//!      |                       | -- Ask (next cursor) ----> |            until the last chunk
//!      | <-- Build (a group) - |
//!      | --------------------> | installs the group (`replica::sync::snapshot`), then pulls the log
//! ```
//!
//! The shard only decides. All reading and table building is done by [`Job`]s, which the host runs in order on a worker
//! thread. See `docs/design/anti-entropy.md`.

mod install;
mod jobs;
mod receive;
mod send;

use std::collections::{BTreeMap, BTreeSet};

use super::Repair;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::replica::Replica;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::snapshot::SnapshotBody;
use crate::wire::status::SyncStatus;
pub(crate) use install::ReplayPace;
use install::{Builder, Installation};
pub(crate) use jobs::{Job, Outcome};
use receive::Incoming;
use send::Pinned;

/// One shard's snapshot transfers, in both directions.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// The snapshots that peers are reading, by peer and by the ticket of its transfer.
    pinned: BTreeMap<(NodeId, Ticket), Pinned>,
    /// The partitions that wait for a transfer to start, each with a peer that has writes which this replica lacks.
    wanted: BTreeMap<Partition, NodeId>,
    incoming: BTreeMap<Partition, Incoming>,
    /// The partitions whose transfer has failed. Their next full sync merges rows instead.
    failed: BTreeSet<Partition>,
    /// The bytes of the chunks that have arrived, and that the worker has not staged yet.
    unstaged_bytes: usize,
    builder: Builder,
    installation: Option<Installation>,
    jobs: Vec<Job>,
    /// The monotonic time at which the incoming transfers next need attention.
    pub step_at_us: Option<u64>,
    /// The monotonic time at which a replay of local writes continues, if one is running.
    pub replay_at_us: u64,
    pub replay_pace: ReplayPace,
}

impl Snapshots {
    /// Returns true if a snapshot of the partition has been asked for, and its installation or replay has not ended.
    pub fn is_receiving(&self, replica: &Replica, partition: Partition) -> bool {
        self.incoming.contains_key(&partition) || replica.is_replaying(partition)
    }

    /// Returns true if a snapshot transfer of the partition is running or queued. No log is pulled for it meanwhile.
    pub fn is_expected(&self, replica: &Replica, partition: Partition) -> bool {
        self.wanted.contains_key(&partition) || self.is_receiving(replica, partition)
    }

    pub fn expects_any(&self) -> bool {
        !self.wanted.is_empty() || !self.incoming.is_empty()
    }

    /// Forgets that a transfer of the partition has failed.
    pub fn allow_again(&mut self, partition: Partition) {
        self.failed.remove(&partition);
    }

    pub fn status(&self) -> SyncStatus {
        let under_way = self.incoming.len() as u64;
        let permille = self.incoming.values().map(Incoming::permille).sum::<u64>() / under_way.max(1);
        SyncStatus { under_way, permille, waiting: self.wanted.len() as u64, ..SyncStatus::default() }
    }
}

impl Repair {
    pub fn take_jobs(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.snapshots.jobs)
    }

    /// Handles a peer's message about a snapshot.
    pub fn handle_snapshot(
        &mut self,
        cx: &mut ShardContext,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        body: SnapshotBody,
    ) {
        match body {
            SnapshotBody::Ask(cursor) => self.serve_chunk(cx, (from, partition, ticket), cursor),
            SnapshotBody::Chunk(chunk) => self.take_chunk(cx, from, partition, ticket, *chunk),
            SnapshotBody::Declined => self.take_refusal(cx, from, partition, ticket),
        }
    }

    /// Handles the outcome of a job.
    pub fn handle_outcome(&mut self, cx: &mut ShardContext, outcome: Outcome) -> Result<(), StoreError> {
        match outcome {
            Outcome::Read { to, partition, ticket, body } => self.send_chunk(cx, to, partition, ticket, body?)?,
            Outcome::Staged { partition, ticket, bytes, rows } => {
                self.snapshots.unstaged_bytes -= bytes;
                self.take_staged(cx, partition, ticket, rows);
            }
            Outcome::Built { group, tables } => self.take_built(cx, group, tables)?,
        }
        Ok(())
    }

    /// Ends the transfers of each partition and peer for which `is_over` returns true. Anti-entropy starts them again.
    pub fn abandon_snapshots(&mut self, cx: &mut ShardContext, is_over: impl Fn(Partition, NodeId) -> bool) {
        self.snapshots.pinned.retain(|(peer, _), pinned| !is_over(pinned.partition, *peer));
        self.snapshots.wanted.retain(|partition, peer| !is_over(*partition, *peer));
        let over = self.snapshots.incoming.iter().filter(|(partition, incoming)| is_over(**partition, incoming.from));
        for partition in over.map(|(partition, _)| *partition).collect::<Vec<_>>() {
            self.end_transfer(cx, partition);
        }
    }
}
