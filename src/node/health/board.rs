//! Shows a node's frontends and shards which peers any shard finds unresponsive, and how slow the node itself is.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::own_delay::OwnDelay;
use crate::data::id::NodeId;

/// A shard takes the lock only when a finding changes.
#[derive(Clone, Default)]
pub(crate) struct HealthBoard(Arc<Findings>);

#[derive(Default)]
struct Findings {
    reports: Mutex<BTreeMap<NodeId, Reports>>,
    /// The number of reports ever made.
    total: AtomicU64,
    own_delay: OwnDelay,
}

/// The number of shards that report one peer, and the time from which at least one has.
struct Reports {
    shards: usize,
    since_us: u64,
}

impl HealthBoard {
    pub fn own_delay(&self) -> &OwnDelay {
        &self.0.own_delay
    }

    /// Returns true if any shard finds the peer unresponsive.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.reports().contains_key(&node)
    }

    /// Returns each unresponsive peer with the time at which it became so.
    pub fn unresponsive_since_us(&self) -> Vec<(NodeId, u64)> {
        self.reports().iter().map(|(node, reports)| (*node, reports.since_us)).collect()
    }

    pub(super) fn report(&self, node: NodeId, now_us: u64) {
        self.reports().entry(node).or_insert(Reports { shards: 0, since_us: now_us }).shards += 1;
        self.0.total.fetch_add(1, Ordering::Release);
    }

    /// Returns the reported peers if there has been a report since the last call with this `cursor`.
    pub(super) fn news(&self, cursor: &mut u64) -> Vec<NodeId> {
        let total = self.0.total.load(Ordering::Acquire);
        if std::mem::replace(cursor, total) == total { Vec::new() } else { self.reports().keys().copied().collect() }
    }

    pub(super) fn withdraw(&self, node: NodeId) {
        let mut reports = self.reports();
        if let Some(Reports { shards, since_us }) = reports.remove(&node).filter(|reports| reports.shards > 1) {
            reports.insert(node, Reports { shards: shards - 1, since_us });
        }
    }

    fn reports(&self) -> MutexGuard<'_, BTreeMap<NodeId, Reports>> {
        self.0.reports.lock().expect("no code panics under the lock")
    }
}
