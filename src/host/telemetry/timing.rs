//! Divides the duration of a request into phases, from the timing of the batches that started and finished it.
//!
//! A lane times its batches, not its requests, so the phases cost nothing until a slow or traced request needs them.

use std::collections::VecDeque;
use std::ops::Range;

/// A lane forgets batches shorter than this. If one started a request, its time counts as `Phases::replicas_us`.
const NOTABLE_US: u64 = 200;
/// The most batches that a lane remembers.
const BATCHES_MAX: usize = 2_048;

/// Where one request spent its time on one node, in microseconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Phases {
    /// The time spent waiting in the lane's inbox and for admission.
    pub(crate) queue_us: u32,
    /// The total time spent running the batches that started and finished the request, including reads from the store.
    pub(crate) execute_us: u32,
    /// The total time spent committing the request's first and last batch, including write stalls and any fsync.
    pub(crate) commit_us: u32,
    /// The time between the request's first and last batch, spent waiting for peers or an earlier request on its key.
    pub(crate) replicas_us: u32,
}

impl Phases {
    pub(crate) fn total_us(&self) -> u64 {
        [self.queue_us, self.execute_us, self.commit_us, self.replicas_us].into_iter().map(u64::from).sum()
    }
}

/// The monotonic times at which a batch began, was prepared and was committed.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::host) struct BatchTime {
    pub began_us: u64,
    pub prepared_us: u64,
    pub committed_us: u64,
}

/// The timing of a lane's latest batch and of its recent long ones.
#[derive(Default)]
pub(in crate::host) struct BatchHistory {
    latest: BatchTime,
    /// Earlier batches of at least [`NOTABLE_US`], oldest first.
    notable: VecDeque<BatchTime>,
    /// The monotonic times of the latest fsync, which ran beside the batches.
    pub fsync_us: Range<u64>,
}

impl BatchHistory {
    #[inline]
    pub(in crate::host) fn record(&mut self, batch: BatchTime) {
        let previous = std::mem::replace(&mut self.latest, batch);
        if previous.committed_us - previous.began_us >= NOTABLE_US {
            if self.notable.len() == BATCHES_MAX {
                self.notable.pop_front();
            }
            self.notable.push_back(previous);
        }
    }

    /// Returns the phases of a request that the latest batch has finished. The request arrived at `arrived_us`, and the
    /// batch that began at `started_us` started it. If the request `is_durable`, the latest fsync counts as its commit.
    pub(in crate::host) fn phases(&self, arrived_us: u64, started_us: u64, now_us: u64, is_durable: bool) -> Phases {
        let at = self.notable.partition_point(|batch| batch.began_us < started_us);
        let first = self.notable.get(at).filter(|batch| batch.began_us == started_us);
        let (mut execute_us, mut commit_us) = (0, 0);
        for batch in first.into_iter().chain([&self.latest]) {
            // A request can arrive while its first batch is already running.
            execute_us += batch.prepared_us.saturating_sub(batch.began_us.max(arrived_us));
            commit_us += batch.committed_us - batch.prepared_us;
        }
        let queue_us = started_us.saturating_sub(arrived_us);
        let mut replicas_us = now_us.saturating_sub(arrived_us + queue_us + execute_us + commit_us);
        if is_durable {
            let fsync_us = self.fsync_us.end.saturating_sub(self.fsync_us.start.max(started_us)).min(replicas_us);
            (commit_us, replicas_us) = (commit_us + fsync_us, replicas_us - fsync_us);
        }
        if started_us == self.latest.began_us {
            // One batch did everything, so the remainder was spent sending its output.
            execute_us += std::mem::take(&mut replicas_us);
        }
        let [queue_us, execute_us, commit_us, replicas_us] =
            [queue_us, execute_us, commit_us, replicas_us].map(|us| u32::try_from(us).unwrap_or(u32::MAX));
        Phases { queue_us, execute_us, commit_us, replicas_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(began_us: u64, execute_us: u64, commit_us: u64) -> BatchTime {
        BatchTime { began_us, prepared_us: began_us + execute_us, committed_us: began_us + execute_us + commit_us }
    }

    #[test]
    fn only_the_first_and_the_last_batch_count_as_the_work_of_a_request() {
        let mut history = BatchHistory::default();
        for time in [batch(1_000, 100, 5_000), batch(10_000, 4_000, 4_000), batch(50_000, 20, 0)] {
            history.record(time);
        }
        let expected = Phases { queue_us: 700, execute_us: 120, commit_us: 5_000, replicas_us: 43_900 };
        assert_eq!(history.phases(300, 1_000, 50_020, false), expected);
        assert_eq!(expected.total_us(), 50_020 - 300);
    }

    #[test]
    fn a_request_that_joins_a_running_batch_waits_for_nothing() {
        let mut history = BatchHistory::default();
        history.record(batch(1_000, 500, 300));
        let expected = Phases { queue_us: 0, execute_us: 110, commit_us: 300, replicas_us: 0 };
        assert_eq!(history.phases(1_400, 1_000, 1_810, false), expected);
    }

    #[test]
    fn the_history_is_bounded() {
        let mut history = BatchHistory::default();
        (0..2 * BATCHES_MAX as u64).for_each(|at| history.record(batch(at * 1_000, NOTABLE_US, 0)));
        assert_eq!(history.notable.len(), BATCHES_MAX);
    }
}
