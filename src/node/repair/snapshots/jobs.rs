//! The I/O-heavy parts of a snapshot transfer, which run on a worker thread so that they do not block the shard.

use bytes::Bytes;

use crate::data::id::{NodeId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::sync::snapshot::{Head, check_chunk, read_chunk};
use crate::storage::{SharedStorage, Staging, StoreError, Tables};
use crate::wire::message::Ticket;
use crate::wire::snapshot::{Chunk, Cursor, SnapshotBody};

/// Snapshot work for a shard's worker thread. `ticket` identifies both a transfer and its chunks in the staging area.
pub(crate) enum Job {
    Read(Box<Read>),
    /// Checks that a received chunk holds only the partition's keys, and appends it to the staging area.
    Stage {
        partition: Partition,
        ticket: Ticket,
        pairs: Bytes,
    },
    /// Builds the tables of a group of fully staged partitions, which are in ascending order.
    Build {
        group: Vec<(Partition, Ticket)>,
    },
    Discard {
        ticket: Ticket,
    },
}

/// The job of reading one chunk of a pinned snapshot for the peer `to`.
pub(crate) struct Read {
    pub(super) to: NodeId,
    pub(super) partition: Partition,
    pub(super) ticket: Ticket,
    pub(super) store: SharedStorage,
    /// The ID of the snapshot.
    pub(super) id: u64,
    /// The position at which the requested chunk starts; `None` for the first chunk.
    pub(super) from: Option<Cursor>,
    pub(super) bytes_max: usize,
    pub(super) planted: InjectedBug,
}

/// The result of a [`Job`]. An error in `Read` means that the store has failed; other errors only end the transfers.
pub(crate) enum Outcome {
    Read { to: NodeId, partition: Partition, ticket: Ticket, body: Result<SnapshotBody, StoreError> },
    Staged { partition: Partition, ticket: Ticket, bytes: usize, rows: Result<u64, StoreError> },
    Built { group: Vec<(Partition, Ticket)>, tables: Result<Tables, StoreError> },
}

impl Job {
    /// Runs the job. A table build calls `rest` between its parts, and is cancelled if `rest` returns false.
    pub(crate) fn run(self, staging: &mut dyn Staging, rest: &mut dyn FnMut() -> bool) -> Option<Outcome> {
        match self {
            Job::Read(read) => {
                Some(Outcome::Read { to: read.to, partition: read.partition, ticket: read.ticket, body: read.run() })
            }
            Job::Stage { partition, ticket, pairs } => {
                let bytes = pairs.len();
                let rows = check_chunk(partition, &pairs).and_then(|rows| staging.append(ticket, pairs).map(|()| rows));
                Some(Outcome::Staged { partition, ticket, bytes, rows })
            }
            Job::Build { group } => {
                let streams: Vec<Ticket> = group.iter().map(|(_, ticket)| *ticket).collect();
                Some(Outcome::Built { tables: staging.build(&streams, rest), group })
            }
            Job::Discard { ticket } => {
                staging.discard(ticket);
                None
            }
        }
    }
}

impl Read {
    fn run(&self) -> Result<SnapshotBody, StoreError> {
        let mut head = None;
        if self.from.is_none() {
            let Some(read) = Head::read(&*self.store, self.partition, self.planted)? else {
                return Ok(SnapshotBody::Declined);
            };
            head = Some(read.encode());
        }
        let start = self.from.clone().unwrap_or(Cursor { snapshot: self.id, section: 0, key: Bytes::new() });
        let (pairs, next) = read_chunk(&*self.store, self.partition, &start, self.bytes_max, self.planted)?;
        Ok(SnapshotBody::Chunk(Box::new(Chunk { from: self.from.clone(), head, pairs, next })))
    }
}
