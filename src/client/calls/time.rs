//! Provides the time for operation IDs, and adopts the cluster's time if this machine's clock is wrong.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Calls;
use crate::data::id::OpId;
use crate::net::entropy;
use crate::wire::status::TIME;

/// The largest difference from the cluster's time that the client leaves uncorrected. It is harmless: nodes accept
/// operation IDs whose timestamp is within `op_id_window` of their own time, and that setting is at least this long.
const CLOCK_WRONG_MS: u64 = 1_000;

impl Calls {
    /// Returns the time for operation IDs, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        match self.created_ms.load(Ordering::Relaxed) {
            0 => entropy::wall_ms(),
            // Advance by the monotonic clock, so that further jumps of this machine's wall clock have no effect.
            created_ms => created_ms + self.age_ms(),
        }
    }

    pub(super) fn age_ms(&self) -> u64 {
        (entropy::instant() - self.created).as_millis() as u64
    }

    /// Returns true if a write should be resent under a new ID, after the nodes rejected `op_id` because its timestamp
    /// is more than `window_ms` from their time.
    ///
    /// Returns true at once if the client's own time also puts the ID outside the window: the write waited too long, or
    /// another call has just corrected the clock. Otherwise fetches the cluster's time. If that time puts the ID
    /// outside the window, the client's clock is wrong, so this adopts the cluster's time and returns true.
    pub async fn needs_new_op_id(self: &Arc<Self>, op_id: OpId, window_ms: u64, timeout: Duration) -> bool {
        let _learning = self.learning.lock().await;
        if !is_within_window(op_id, window_ms, self.wall_ms()) {
            return true;
        }
        let reported_ms = self.ask_counter(TIME, timeout).await.ok().flatten();
        let Some(time_ms) = reported_ms.filter(|time_ms| !is_within_window(op_id, window_ms, *time_ms)) else {
            return false;
        };
        self.adopt_time(time_ms);
        true
    }

    /// Fetches the cluster's time and adopts it if it differs from the client's. Does nothing if no node answers.
    pub async fn learn_time(self: &Arc<Self>, timeout: Duration) {
        let _learning = self.learning.lock().await;
        if let Ok(Some(time_ms)) = self.ask_counter(TIME, timeout).await
            && time_ms.abs_diff(self.wall_ms()) > CLOCK_WRONG_MS
        {
            self.adopt_time(time_ms);
        }
    }

    fn adopt_time(&self, time_ms: u64) {
        let wrong_by_ms = time_ms.abs_diff(self.wall_ms());
        tracing::warn!(wrong_by_ms, "this machine's clock is wrong; using the cluster's time for operation IDs");
        self.created_ms.store(time_ms.saturating_sub(self.age_ms()), Ordering::Relaxed);
    }
}

/// Returns true if `op_id` is within the deduplication window of a node whose clock reads `time_ms`.
pub(super) fn is_within_window(op_id: OpId, window_ms: u64, time_ms: u64) -> bool {
    op_id.wall_ms().abs_diff(time_ms) <= window_ms
}
