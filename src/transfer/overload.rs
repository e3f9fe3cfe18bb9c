//! Repeats the reads that an overloaded cluster has refused.
//!
//! The export's own concurrency can be the cause, for example with large values. The refused reads therefore wait in
//! one queue and are repeated one at a time, which lowers the load and lets no read starve.

use std::time::Duration;

use tokio::sync::Mutex;

use crate::client::ClientError;
use crate::client::routing::backoff;
use crate::data::op::RequestError;
use crate::net::entropy;

/// After this many repeats in a row have been refused, the overload counts as permanent and no read is repeated again.
const REFUSALS_MAX: u32 = 60;
const PAUSE_BASE: Duration = Duration::from_millis(20);
const PAUSE_CAP: Duration = Duration::from_secs(2);

/// The queue that the concurrent reads of one export share.
#[derive(Default)]
pub(crate) struct OverloadQueue {
    /// The number of consecutive repeats that were refused. The holder of the lock is the read that is being repeated.
    refusals: Mutex<u32>,
}

impl OverloadQueue {
    /// Calls `read`, and calls it again for as long as the cluster answers `OVERLOADED`, up to [`REFUSALS_MAX`] times.
    pub(crate) async fn run<T, F>(&self, read: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut refusal = match read().await {
            Err(error) if is_overloaded(&error) => error,
            result => return result,
        };
        let mut refusals = self.refusals.lock().await;
        while *refusals < REFUSALS_MAX {
            match read().await {
                Err(error) if is_overloaded(&error) => refusal = error,
                result => {
                    *refusals = 0;
                    return result;
                }
            }
            *refusals += 1;
            tokio::time::sleep(backoff(*refusals, PAUSE_BASE, PAUSE_CAP, entropy::random_u64())).await;
        }
        Err(refusal)
    }
}

fn is_overloaded(error: &ClientError) -> bool {
    matches!(error.refusal(), Some(RequestError::Overloaded(_)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::data::op::Outcome;

    /// Runs a read whose first `failures` calls fail with `error`. Returns its success and the number of calls.
    async fn run(queue: &OverloadQueue, error: &RequestError, failures: u32) -> (bool, u32) {
        let calls = &Cell::new(0);
        let read = || async move {
            calls.set(calls.get() + 1);
            if calls.get() > failures {
                return Ok(());
            }
            let (error, outcome) = (error.clone(), Outcome::NotApplied);
            Err(ClientError::Refused { error, outcome, op_id: None, receipt: Box::default(), attempts: 1 })
        };
        (queue.run(read).await.is_ok(), calls.get())
    }

    #[tokio::test]
    async fn only_an_overload_is_retried_and_not_forever() {
        let (queue, overloaded) = (OverloadQueue::default(), RequestError::overloaded("busy"));
        assert_eq!(run(&queue, &overloaded, 3).await, (true, 4));
        assert_eq!(run(&queue, &RequestError::WrongType, 1).await, (false, 1));

        *queue.refusals.lock().await = REFUSALS_MAX - 1;
        assert_eq!(run(&queue, &overloaded, u32::MAX).await, (false, 2));
        assert_eq!(run(&queue, &overloaded, u32::MAX).await, (false, 1));
    }
}
