//! Time limits and polling.

use std::time::{Duration, Instant};

/// The timeout for operations that take well under a second on an idle machine.
pub const WAIT_MAX: Duration = Duration::from_secs(20);

/// Runs a test on a runtime with two worker threads, and panics if the test takes longer than `longest`.
pub fn run_test(longest: Duration, test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(within(longest, Box::pin(test)));
}

/// Runs `test` and panics if it takes longer than `longest`.
pub async fn within<T>(longest: Duration, test: impl Future<Output = T>) -> T {
    tokio::time::timeout(longest, test).await.unwrap_or_else(|_| panic!("not done after {longest:?}"))
}

/// Polls `condition` until it returns true. Panics with the description `what` after `longest`.
pub async fn until(what: &str, longest: Duration, mut condition: impl AsyncFnMut() -> bool) {
    until_some(what, longest, async || condition().await.then_some(())).await;
}

/// Like [`until`], but polls until `attempt` returns a value.
pub async fn until_some<T>(what: &str, longest: Duration, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(began.elapsed() < longest, "condition not met after {longest:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
