//! The state behind the health probes that depends on the process's history: whether the node has caught up since it
//! started, and whether it is about to stop.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Handle, WeakHandle};
use crate::host::locks::lock;
use crate::node::rollout;

/// The interval at which a node checks whether it has caught up.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Probes {
    /// The reason why the node has not caught up. Once it is `None` it stays so: an orchestrator takes a node that fails
    /// its probe out of service, and a node that is cut off must go on serving.
    catching_up: Mutex<Option<String>>,
    is_draining: AtomicBool,
}

impl Default for Probes {
    fn default() -> Self {
        Self { catching_up: Mutex::new(Some("is starting".to_owned())), is_draining: AtomicBool::new(false) }
    }
}

impl Handle {
    /// Returns the reason why this node has not caught up with the other owners since it started, or `None` if it has.
    pub(crate) fn catching_up(&self) -> Option<String> {
        lock(&self.inner.probes.catching_up).clone()
    }

    /// Makes the readiness probes fail. The node goes on serving requests.
    pub(crate) fn start_draining(&self) {
        self.inner.probes.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.inner.probes.is_draining.load(Ordering::Relaxed)
    }

    async fn check_caught_up(&self) -> bool {
        let (status, snapshot) = (self.status().await, self.control().snapshot());
        // A cluster that is not finalized has no votes.
        let has_vote = snapshot.record.epoch == 0 || snapshot.is_done;
        let obstacle = rollout::obstacle(&status, has_vote && self.knows_record() && self.access().has_all_users());
        let has_caught_up = obstacle.is_none();
        *lock(&self.inner.probes.catching_up) = obstacle;
        has_caught_up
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
