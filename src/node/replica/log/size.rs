//! Counts the entries and the approximate bytes of the replication log.

use crate::data::id::Partition;
use crate::node::replica::Replica;

/// The approximate bytes of each partition's log. Entries are deleted unread, so a deletion subtracts the average size.
pub(in crate::node::replica) struct LogSize {
    partitions: Vec<u64>,
    total: u64,
    deleted: u64,
}

impl LogSize {
    pub(in crate::node::replica) fn new(partitions: u16) -> Self {
        Self { partitions: vec![0; partitions.into()], total: 0, deleted: 0 }
    }

    pub(in crate::node::replica) fn add(&mut self, partition: Partition, bytes: u64) {
        self.partitions[usize::from(partition.0)] += bytes;
        self.total += bytes;
    }

    /// Returns the bytes of all entries that this process has loaded or logged. The number never falls.
    pub(super) fn logged(&self) -> u64 {
        self.total + self.deleted
    }
}

impl Replica {
    /// Returns the approximate size of the logs of all loaded partitions, in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_size.total
    }

    /// Records that up to `count` entries were deleted from the log of a loaded partition.
    pub(in crate::node::replica) fn shorten_log(&mut self, partition: Partition, count: u64) {
        let at = usize::from(partition.0);
        let state = self.partitions[at].as_deref_mut().expect("loaded by every caller");
        let (count, held) = (count.min(state.log_entries), &mut self.log_size.partitions[at]);
        let bytes = (u128::from(*held) * u128::from(count) / u128::from(state.log_entries.max(1))) as u64;
        (state.log_entries, self.log_entries) = (state.log_entries - count, self.log_entries.saturating_sub(count));
        (*held, self.log_size.total) = (*held - bytes, self.log_size.total - bytes);
        self.log_size.deleted += bytes;
    }
}
