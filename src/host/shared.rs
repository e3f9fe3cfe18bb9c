//! Node-wide state that the lanes share with each other and with the background threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::host::blocking::{CHECK_INTERVAL, StoreCalls, run_blocking_watched};
use crate::host::faults::Faults;
use crate::host::peers::Peers;
use crate::host::stall_detector::StallDetector;
use crate::node::conditions;
use crate::storage::{Batch, FailStop, SharedStorage, Storage, StoreError};

/// Writes are refused when free space falls below this reserve plus the store's compaction headroom, so that deletes
/// and compaction can still run.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// State shared by all lanes of a node.
pub struct LaneShared {
    pub name: String,
    pub store: Arc<FailStop<SharedStorage>>,
    pub peers: Peers,
    /// `None` if fault injection is not allowed.
    pub faults: Option<Arc<Faults>>,
    pub traffic: Arc<TrafficCounts>,
    /// True if a batch has been committed since the last fsync.
    pub unsynced: AtomicBool,
    pub disk: DiskUsage,
    /// Ongoing node conditions that have already been logged.
    pub plights: Mutex<conditions::ConditionCounts>,
    pub commits: AtomicU64,
    pub commit_inputs: AtomicU64,
    /// True if the store may have lost writes made by this node's current incarnation, so a restart must not resume it.
    pub amnesia: AtomicBool,
    /// Tracks store calls in progress for hang detection, indexed by lane. `keeper_calls` tracks the fsync thread.
    pub lane_calls: Vec<StoreCalls>,
    pub keeper_calls: StoreCalls,
    /// Set when a store call that was abandoned as hung completes after all.
    pub came_back: Arc<AtomicBool>,
    /// Indexed by lane: true while a notification of disconnected clients waits in that lane's inbox.
    pub left: Vec<AtomicBool>,
    pub attention: StallDetector,
}

impl LaneShared {
    /// Commits a batch so that it survives a process crash.
    pub(super) async fn commit(&self, lane: usize, batch: Batch) -> Result<(), StoreError> {
        let store = &self.store;
        if batch.is_empty() {
            // A batch served from memory must still fail if the store has failed in another lane.
            return store.ensure_open();
        }
        let steps = batch.len() as u64;
        if !self.commit_at_once(lane, &batch)? {
            let commit = move |store: &dyn Storage| store.commit(&batch, false);
            let progress = |store: &dyn Storage| store.progress();
            run_blocking_watched(store, &self.came_back, CHECK_INTERVAL, "writing to the store", progress, commit)
                .await?;
        }
        self.commits.fetch_add(1, Ordering::Relaxed);
        self.commit_inputs.fetch_add(steps, Ordering::Relaxed);
        if !self.unsynced.swap(true, Ordering::Relaxed) {
            self.keeper_calls.wake_sleeper();
        }
        Ok(())
    }

    /// Fsyncs the store on a blocking thread.
    pub(super) async fn sync(&self) -> Result<(), StoreError> {
        let sync = |store: &dyn Storage| store.sync();
        run_blocking_watched(&self.store, &self.came_back, CHECK_INTERVAL, "syncing the store", |_| 0, sync).await
    }

    /// Runs a store call on a blocking thread, and abandons it with an error if the store hangs.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&dyn Storage) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        run_blocking_watched(&self.store, &self.came_back, CHECK_INTERVAL, doing, |store| store.progress(), work).await
    }

    /// Tries to commit on the current thread; returns false if the store would stall the write.
    ///
    /// A commit is usually just a copy into the page cache, and a thread handoff would add latency to every request. If
    /// the page cache is full and the disk hangs, this call blocks, as any read in a batch can. That is accepted. With
    /// several threads only this lane stops, and the node refuses new requests once the disk monitor has failed the
    /// store. With one thread the node stops responding and its peers declare it down.
    fn commit_at_once(&self, lane: usize, batch: &Batch) -> Result<bool, StoreError> {
        let _call = self.lane_calls[lane].enter();
        self.store.commit_at_once(batch)
    }
}

/// Disk usage as last sampled by the fsync thread. Other threads read this copy because querying the disk could block
/// them.
#[derive(Debug, Default)]
pub struct DiskUsage {
    /// The size of the store on disk, in bytes.
    pub store_bytes: AtomicU64,
    /// Free bytes on the disk. Writes are refused when this is below `needed_bytes`. Both are 0 if unknown.
    pub free_bytes: AtomicU64,
    pub needed_bytes: AtomicU64,
    /// True while the disk is so full that writes are refused.
    pub low: AtomicBool,
}

impl DiskUsage {
    pub(super) fn sample(&self, store: &dyn Storage) {
        self.store_bytes.store(store.size_bytes(), Ordering::Relaxed);
        let Some(free_bytes) = store.free_bytes() else { return };
        let needed_bytes = DISK_RESERVE_BYTES + store.spare_bytes();
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.needed_bytes.store(needed_bytes, Ordering::Relaxed);
        let low = free_bytes < needed_bytes;
        if self.low.swap(low, Ordering::Relaxed) != low {
            tracing::warn!(free_bytes, needed_bytes, low, "disk space");
        }
    }
}

/// Counters of the bytes sent to peers and of discarded input.
#[derive(Debug, Default)]
pub struct TrafficCounts {
    /// Bytes sent to peers on behalf of client requests.
    pub foreground_sent_bytes: AtomicU64,
    /// Bytes sent to peers for anti-entropy, hinted handoff, full syncs and scrubs.
    pub background_sent_bytes: AtomicU64,
    /// Frames that could not be decoded.
    pub refused: AtomicU64,
    /// Peer messages dropped because a lane's inbox or its queue of background work was full.
    pub dropped: AtomicU64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemoryStore;

    #[test]
    fn disk_usage_is_sampled_from_the_store() {
        let (usage, store) = (DiskUsage::default(), MemoryStore::default());
        let mut batch = crate::storage::Batch::new();
        batch.put(crate::storage::Space::Meta, "key", "value");
        store.commit(&batch, false).unwrap();
        usage.sample(&store);
        assert_eq!(usage.store_bytes.load(Ordering::Relaxed), store.size_bytes());
        assert!(store.size_bytes() > 0 && !usage.low.load(Ordering::Relaxed), "memory has no disk that fills up");
    }
}
