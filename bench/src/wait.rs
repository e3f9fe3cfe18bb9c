//! Polls for a condition, for a limited time.

use std::time::{Duration, Instant};

use crate::cluster::Outcome;

/// Repeats `attempt` until it succeeds. Returns its last error once `limit` has passed.
pub(crate) async fn retry<T, E, F>(limit: Duration, pause_ms: u64, attempt: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() <= limit => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
            ended => return ended,
        }
    }
}

/// Waits until `is_done` returns true or fails. Once `limit` has passed, the error begins with `failure`.
pub(crate) async fn until<F>(failure: &str, limit: Duration, pause_ms: u64, is_done: impl Fn() -> F) -> Outcome<()>
where
    F: Future<Output = Outcome<bool>>,
{
    let attempt = || async {
        match is_done().await {
            Ok(false) => Err(format!("{failure} within {limit:?}")),
            ended => Ok(ended.map(drop)),
        }
    };
    retry(limit, pause_ms, attempt).await?
}
