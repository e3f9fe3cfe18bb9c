//! Shows a node's frontends which peers its shards find unresponsive.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::data::id::NodeId;

/// The number of shards that report each peer. A shard takes the lock only when its finding changes.
#[derive(Clone, Default)]
pub(crate) struct HealthBoard(Arc<Mutex<BTreeMap<NodeId, usize>>>);

impl HealthBoard {
    /// Returns true if any shard finds the peer unresponsive.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.reports().contains_key(&node)
    }

    pub(super) fn report(&self, node: NodeId) {
        *self.reports().entry(node).or_default() += 1;
    }

    pub(super) fn withdraw(&self, node: NodeId) {
        let mut reports = self.reports();
        if let Some(count) = reports.remove(&node).filter(|count| *count > 1) {
            reports.insert(node, count - 1);
        }
    }

    fn reports(&self) -> MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.0.lock().expect("no code panics under the lock")
    }
}
