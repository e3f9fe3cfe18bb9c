//! The lanes of a simulated node. As on a real host, the partitions are divided among lanes, and each lane runs its own
//! shard and its own batches.

use std::collections::VecDeque;

use super::Node;
use crate::data::clock::Hlc;
use crate::data::id::{Incarnation, NodeId, Partition, StoreId};
use crate::node::event::Event;
use crate::node::handover::Progress;
use crate::node::lane;
use crate::node::log_records::LogRecords;
use crate::node::repair::Job;
use crate::node::shard::{Shard, ShardStatus};
use crate::storage::Staging;

pub(super) struct Lane {
    pub core: lane::Lane,
    pub log: LogRecords,
    /// The writer ID under which this shard allocates dots: the node's at first, and a new one if it detects data loss.
    pub incarnation: Incarnation,
    pub inbox: VecDeque<Event>,
    /// The number of the latest commit that has asked for an fsync.
    pub commit_to_sync: u64,
    /// The jobs queued for the worker thread. `staging` holds the data from which those jobs build tables.
    pub jobs: VecDeque<Job>,
    pub staging: Box<dyn Staging>,
    /// The shard's progress through a layout change, as the node's control plane knows it.
    pub progress: Progress,
    pub batch_due: bool,
    pub wake_at: u64,
    /// The partition and start time of the last GC round that was checked, so that each round is checked once.
    pub cut: Option<(Partition, Hlc)>,
}

impl Lane {
    pub fn new(core: lane::Lane, incarnation: Incarnation, staging: Box<dyn Staging>) -> Self {
        Self {
            progress: core.shard.progress(),
            core,
            log: LogRecords::default(),
            incarnation,
            inbox: VecDeque::new(),
            commit_to_sync: 0,
            jobs: VecDeque::new(),
            staging,
            batch_due: false,
            wake_at: u64::MAX,
            cut: None,
        }
    }
}

impl Node {
    /// Returns true if the node's process is running.
    pub fn is_running(&self) -> bool {
        !self.lanes.is_empty()
    }

    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.lanes.iter().map(|lane| &lane.core.shard)
    }

    pub(super) fn shards_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.lanes.iter_mut().map(|lane| &mut lane.core.shard)
    }

    /// Returns the shard that serves a partition, or `None` if the node is not running.
    pub fn shard(&self, partition: Partition) -> Option<&Shard> {
        self.lane_of(partition).map(|lane| &self.lanes[lane].core.shard)
    }

    pub fn statuses(&self) -> impl Iterator<Item = ShardStatus> {
        self.shards().map(Shard::status)
    }

    /// Returns true if any shard of this node has fenced the member's data directory `store`: excluded it because the
    /// member was down too long.
    pub fn has_fenced(&self, member: NodeId, store: StoreId) -> bool {
        self.shards().any(|shard| shard.has_fenced(member, store))
    }

    pub(super) fn lane_of(&self, partition: Partition) -> Option<usize> {
        Some(self.lane_map.lane_of(partition)).filter(|lane| *lane < self.lanes.len())
    }
}
