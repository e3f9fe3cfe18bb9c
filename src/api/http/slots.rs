//! Limits the number of HTTP connections, without letting idle or silent ones lock out a probe.
//!
//! At the limit, a new connection replaces the one that has waited longest for its client. A connection that uses the
//! routes under `/v1` is never replaced, because those have a lower limit of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::task::AbortHandle;

use crate::host::clock;

/// The value of `Activity::waiting_since_us` while the node works on a request.
const BUSY: u64 = u64::MAX;

/// The state of a connection that decides whether a new connection may replace it.
pub(super) struct Activity {
    /// The monotonic time at which the connection was accepted or its latest response was ready, or [`BUSY`].
    waiting_since_us: AtomicU64,
    uses_api: AtomicBool,
}

impl Activity {
    pub fn start() -> Arc<Self> {
        Arc::new(Self { waiting_since_us: AtomicU64::new(clock::mono_us()), uses_api: AtomicBool::new(false) })
    }

    pub fn begin_request(&self) {
        self.waiting_since_us.store(BUSY, Ordering::Relaxed);
    }

    pub fn end_request(&self) {
        self.waiting_since_us.store(clock::mono_us(), Ordering::Relaxed);
    }

    pub fn record_api_use(&self) {
        self.uses_api.store(true, Ordering::Relaxed);
    }

    /// Returns the time since which the connection has waited for its client, or `None` if it must not be replaced.
    fn replaceable_since_us(&self) -> Option<u64> {
        let since_us = self.waiting_since_us.load(Ordering::Relaxed);
        (since_us != BUSY && !self.uses_api.load(Ordering::Relaxed)).then_some(since_us)
    }
}

/// The open connections of one listener, with their tasks.
pub(super) struct Slots {
    limit: usize,
    open: Vec<(Arc<Activity>, AbortHandle)>,
}

impl Slots {
    pub fn new(limit: usize) -> Self {
        Self { limit, open: Vec::new() }
    }

    /// Returns true if one more connection may be served. At the limit, it closes a connection to free a slot.
    pub async fn free_one(&mut self) -> bool {
        self.open.retain(|(_, task)| !task.is_finished());
        if self.open.len() < self.limit {
            return true;
        }
        let Some(at) = self.longest_waiting() else { return false };
        self.open.remove(at).1.abort();
        // During a flood, this lets the aborted task close its socket and new connections read their requests.
        tokio::task::yield_now().await;
        true
    }

    /// Returns the index of the replaceable connection that has waited longest for its client.
    fn longest_waiting(&self) -> Option<usize> {
        let activities = self.open.iter().map(|(activity, _)| activity).enumerate();
        activities.filter_map(|(at, activity)| Some((activity.replaceable_since_us()?, at))).min().map(|(_, at)| at)
    }

    pub fn insert(&mut self, activity: Arc<Activity>, task: AbortHandle) {
        self.open.push((activity, task));
    }
}
