//! The parts of the harness that let a test decide when each timer runs and each message arrives.
//!
//! Time passes only while a method awaits an answer or says so. Requests use the key `k` unless a method takes a key.

mod clients;
mod faults;
mod script;

use super::*;
use crate::wire::status::KeyStatus;

/// The wall time at which [`Cluster::configured`] returns.
pub const IN_SYNC_MS: u64 = BOOT_MS + 3_000;

/// Returns a layout of the members n1, n2 and so on.
pub fn numbered(nodes: usize, replicas: u8, partitions: u16) -> Layout {
    let names = Vec::from_iter((1..=nodes).map(|number| format!("n{number}")));
    Layout { partitions, ..layout(replicas, &Vec::from_iter(names.iter().map(String::as_str))) }
}

impl Cluster {
    /// Starts this many nodes as in [`Self::configured`]. The first three own the only partition.
    pub fn in_sync(nodes: usize) -> Self {
        Self::with_layout(numbered(nodes, 3, 1))
    }

    pub fn with_layout(layout: Layout) -> Self {
        Self::configured(layout, ShardOptions::new)
    }

    /// Starts nodes that have finished bootstrapping. All their repair mechanisms work, and their messages overtake each other.
    pub fn configured(layout: Layout, options: impl Fn(NodeId) -> ShardOptions) -> Self {
        let worker = Some((MemoryStore::new().staging(), 0));
        let mut cluster =
            Self { worker, compares_ids: true, newest_first: true, loses: |_| false, ..Self::booted(layout, options) };
        while cluster.now.wall_ms < IN_SYNC_MS {
            cluster.tick(1_000);
        }
        for (id, shard, _) in &cluster.nodes {
            let mut owned = shard.replica().partitions_loaded().filter(|(at, _)| cluster.view.is_owner(*at, *id));
            assert!(owned.all(|(_, state)| !state.novice && !state.behind), "the nodes have bootstrapped");
        }
        cluster
    }

    pub fn id(&self, node: usize) -> NodeId {
        self.nodes[node].0
    }

    /// Skips to the next timer or job, but at least `least_ms` and at most `most_ms`, and runs the nodes that have work.
    fn run_next_timers(&mut self, least_ms: u64, most_ms: u64) {
        let mut due_us = Vec::from_iter(self.nodes.iter().map(|(_, shard, _)| shard.poll_timeout()));
        self.queue.iter().for_each(|((at_us, _), (node, _))| due_us[*node] = due_us[*node].min(*at_us));
        let wait_ms = due_us.iter().min().unwrap().saturating_sub(self.now.mono_us).div_ceil(1_000);
        self.skip_ms(wait_ms.max(least_ms).min(most_ms));
        for (node, due_us) in due_us.into_iter().enumerate() {
            if due_us <= self.now.mono_us {
                self.deliver(node, None);
            }
        }
    }

    /// Lets time pass, and runs the timers at most 50 ms late.
    pub fn pass_ms(&mut self, ms: u64) {
        let until_us = self.now.mono_us + ms * 1_000;
        while self.now.mono_us < until_us {
            self.run_next_timers(50, (until_us - self.now.mono_us) / 1_000);
        }
    }

    pub fn pass(&mut self, seconds: u64) {
        self.pass_ms(seconds * 1_000);
    }

    /// Runs the timers punctually until the condition holds.
    #[track_caller]
    pub fn pass_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let until_us = self.now.mono_us + 5_000_000;
        while !is_done(self) {
            assert!(self.now.mono_us < until_us, "no answer in 5 seconds");
            self.run_next_timers(1, 1_000);
        }
    }

    /// Returns the number and total bytes of the hints that a node stores.
    pub fn hints(&self, node: usize) -> (u64, u64) {
        let status = self.nodes[node].1.status();
        (status.hints, status.hint_bytes)
    }

    /// Returns a node's local state for a key.
    pub fn explain(&mut self, node: usize, key: &str) -> KeyStatus {
        let (_, shard, store) = &mut self.nodes[node];
        shard.explain(self.now, &Key::new(key.to_string()), &Overlay::new(store as &dyn Storage)).unwrap()
    }
}
