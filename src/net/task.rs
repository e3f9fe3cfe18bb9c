//! Starts tasks without a copy of Tokio's task code for each type of future.
//!
//! The compiler generates that code twice for each spawned future type, once per scheduler. Boxed futures with the same
//! output type share one copy. Boxing costs an allocation, so tasks that start once per request do not use this module.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Erases the type of `future`, for a `JoinSet` or a runtime handle to spawn.
pub(crate) fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Like [`tokio::spawn`], with the type of `future` erased.
#[track_caller]
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}
