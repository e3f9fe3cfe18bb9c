//! Request metrics: requests in flight, responses by error code, and latency.
//!
//! Every request updates these twice, so each lane has its own lock-free counters on separate cache lines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::data::op::{Reply, RequestError, WORDS};
use crate::host::admission::INITIAL_LIMIT;
use crate::host::telemetry::NativeObservation;
use crate::wire::status::{RequestStatus, TOOK_US};

/// The request counters of one lane (the task that runs one shard).
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct RequestMetrics {
    under_way: AtomicUsize,
    done: AtomicU64,
    /// Failed requests per error code, indexed like [`WORDS`].
    refused: [AtomicU64; WORDS.len()],
    /// Latency histogram with the bounds in [`TOOK_US`], plus an overflow bucket.
    took: [AtomicU64; TOOK_US.len() + 1],
    took_us: AtomicU64,
    /// The shard's current limit on concurrent client requests, or 0 before the shard's task has published one.
    concurrency_limit: AtomicUsize,
}

impl RequestMetrics {
    /// Counts a request that arrived at the monotonic time `since_us` as in flight until the returned guard is dropped.
    pub fn begin(self: &Arc<Self>, since_us: u64) -> InFlight {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        InFlight { requests: self.clone(), since_us, native: None, lease_until_us: None }
    }

    pub fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Relaxed)
    }

    /// The most client requests that the shard currently runs at once.
    pub(super) fn concurrency_limit(&self) -> usize {
        match self.concurrency_limit.load(Ordering::Relaxed) {
            0 => INITIAL_LIMIT,
            limit => limit,
        }
    }

    pub(super) fn set_concurrency_limit(&self, limit: usize) {
        self.concurrency_limit.store(limit, Ordering::Relaxed);
    }

    fn count(&self, result: &Result<Reply, RequestError>, took_us: u64) {
        match result {
            Ok(_) => _ = self.done.fetch_add(1, Ordering::Relaxed),
            Err(error) => self.count_refusal(error.word()),
        }
        // Refusals are immediate; including them would make an overloaded node look fast.
        if result.as_ref().err().is_none_or(RequestError::is_unanswered) {
            let bucket = TOOK_US.partition_point(|bound_us| *bound_us < took_us);
            self.took[bucket].fetch_add(1, Ordering::Relaxed);
            self.took_us.fetch_add(took_us, Ordering::Relaxed);
        }
    }

    /// Counts a failed request, whether or not it reached a lane. An unknown error code counts as `ERR`.
    pub(super) fn count_refusal(&self, code: &str) {
        let at = WORDS.iter().position(|known| *known == code).unwrap_or(0);
        self.refused[at].fetch_add(1, Ordering::Relaxed);
    }

    /// Adds this shard's request counters to `status`.
    pub fn tell(&self, status: &mut RequestStatus) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        status.under_way += self.under_way() as u64;
        let answers = std::iter::once(("OK", &self.done)).chain(WORDS.into_iter().zip(&self.refused));
        for (word, count) in answers {
            *status.answers.entry(word.into()).or_insert(0) += read(count);
        }
        status.took.resize(self.took.len(), 0);
        for (sum, count) in status.took.iter_mut().zip(&self.took) {
            *sum += read(count);
        }
        status.took_us += read(&self.took_us);
    }
}

/// Counts a request as in flight until it is dropped.
pub struct InFlight {
    requests: Arc<RequestMetrics>,
    pub(super) since_us: u64,
    /// Set for the request of a native client, which has no frontend to observe it.
    pub(super) native: Option<Box<NativeObservation>>,
    /// The monotonic time after which a native client may send this write to another node.
    pub(super) lease_until_us: Option<std::num::NonZeroU64>,
}

impl InFlight {
    /// Records the request's result and latency.
    pub fn end(self, result: &Result<Reply, RequestError>, now_us: u64) {
        self.requests.count(result, self.waited_us(now_us));
    }

    pub fn waited_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.since_us)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.requests.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_counted_by_error_code_and_refusals_skip_the_histogram() {
        let requests = Arc::new(RequestMetrics::default());
        let waits = requests.begin(1_000);
        requests.begin(1_000).end(&Ok(Reply::Bool(true)), 1_000 + TOOK_US[0]);
        requests.begin(1_000).end(&Ok(Reply::Bool(true)), 1_001 + TOOK_US[0]);
        requests.begin(1_000).end(&Err(RequestError::overloaded("the lane's queue is full")), 1_000);
        let late = RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation: false };
        requests.begin(1_000).end(&Err(late), 1_000_000_000);
        let mut status = RequestStatus::default();
        requests.tell(&mut status);
        requests.tell(&mut status);
        assert_eq!(status.under_way, 2, "one request, reported twice");
        assert_eq!((status.answers["OK"], status.answers["OVERLOADED"], status.answers["TIMEOUT"]), (4, 2, 2));
        assert_eq!(status.answers["WRONGTYPE"], 0, "exported before its first increment");
        assert_eq!((status.took[0], status.took[1], status.took[TOOK_US.len()]), (2, 2, 2));
        assert_eq!(status.took.iter().sum::<u64>(), 6, "a refusal takes no time");
        drop(waits);
        assert_eq!(requests.under_way(), 0);
    }
}
