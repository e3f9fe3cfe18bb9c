//! The messages with which the members keep track of a flush. They are encoded by position.

use serde::{Deserialize, Serialize};

use crate::data::consistency::Consistency;
use crate::data::flush::Cutoff;
use crate::data::id::Namespace;
use crate::data::op::Key;

/// All that a node needs to finish a flush in one partition. It is part of the store format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct FlushRecord {
    /// `None` stands for all databases.
    pub namespace: Option<Namespace>,
    pub consistency: Consistency,
    pub timeout_us: u64,
    pub cutoff: Cutoff,
}

impl FlushRecord {
    pub fn selects(&self, key: &Key) -> bool {
        self.namespace.map_or(key.namespace.0 < Namespace::COUNT, |namespace| namespace == key.namespace)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum FlushNews {
    /// The sender is removing the partition's keys. It repeats this message until it has finished.
    Running(Box<FlushRecord>),
    /// The sender has fsynced the record.
    Stored,
    Finished,
    /// The receiver must start no command in the partition until `Running` or `Finished` arrives.
    Pause(PauseRequest),
    /// The sender is waiting for the commands that it began before the pause.
    Busy,
    /// Those commands have ended.
    Drained,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct PauseRequest {
    /// `None` stands for all databases.
    pub namespace: Option<Namespace>,
    /// The flush's timeout, from which the longest pause follows.
    pub timeout_us: u64,
}
