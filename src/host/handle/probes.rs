//! The state behind the health probes that depends on the process's history: whether the node has caught up since it
//! started, and whether it is about to stop.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Handle, WeakHandle};
use crate::host::locks::lock;
use crate::node::rollout::{self, Members};

/// The interval at which a node checks whether it has caught up.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Probes {
    /// The reason why the node has not caught up. Once it is `None` it stays so: an orchestrator takes a node that fails
    /// its probe out of service, and a node that is cut off must go on serving.
    catching_up: Mutex<Option<String>>,
    /// The same for the members that are up.
    catching_up_with_live: Mutex<Option<String>>,
    /// True once the node has told its peers that it has caught up with the members that are up.
    has_announced_catch_up: AtomicBool,
    is_draining: AtomicBool,
}

impl Default for Probes {
    fn default() -> Self {
        let starting = || Mutex::new(Some("is starting".to_owned()));
        Self {
            catching_up: starting(),
            catching_up_with_live: starting(),
            has_announced_catch_up: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
        }
    }
}

impl Probes {
    fn obstacle(&self, members: Members) -> &Mutex<Option<String>> {
        match members {
            Members::All => &self.catching_up,
            Members::Up => &self.catching_up_with_live,
        }
    }
}

impl Handle {
    /// Returns the reason why this node has not caught up with the other owners since it started, or `None` if it has.
    pub(crate) fn catching_up(&self) -> Option<String> {
        self.catching_up_with(Members::All)
    }

    pub(crate) fn catching_up_with(&self, members: Members) -> Option<String> {
        lock(self.inner.probes.obstacle(members)).clone()
    }

    /// Records that the node has told its peers that it no longer yields in order to catch up.
    pub(in crate::host) fn note_catch_up_announced(&self) {
        self.inner.probes.has_announced_catch_up.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_announced_catch_up(&self) -> bool {
        self.inner.probes.has_announced_catch_up.load(Ordering::Relaxed)
    }

    /// Makes the readiness probes fail, and the node yield. The node goes on serving requests.
    pub(crate) fn start_draining(&self) {
        self.inner.probes.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.inner.probes.is_draining.load(Ordering::Relaxed)
    }

    async fn check_caught_up(&self) -> bool {
        // Checked first, so that the status counts the partitions of a layout that has this node.
        let is_established = rollout::is_established(&self.control().snapshot().record, self.me());
        let (status, snapshot) = (self.status().await, self.control().snapshot());
        // The members of a new cluster get their votes with its first epoch.
        let has_vote = snapshot.record.epoch == 0 || snapshot.is_done;
        let has_cluster_state = has_vote && self.knows_record() && self.access().has_all_users();
        for members in [Members::Up, Members::All] {
            let found = match is_established {
                true => rollout::obstacle(&status, members, has_cluster_state),
                false => Some("waits for a layout change to add or remove it".to_owned()),
            };
            let mut obstacle = lock(self.inner.probes.obstacle(members));
            *obstacle = obstacle.take().and(found);
        }
        self.catching_up().is_none()
    }
}

impl WeakHandle {
    /// Updates [`Handle::catching_up`] until the node has caught up or stopped.
    pub(in crate::host) async fn watch_catch_up(self) {
        while let Some(node) = self.upgrade() {
            if node.check_caught_up().await {
                return tracing::info!("caught up with all other owners");
            }
            drop(node);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
