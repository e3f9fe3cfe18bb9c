//! The tasks and timers of the Redis frontend. They are Tokio's, unless the thread is inside a [`SimulatedProcess`].

mod simulated;

use std::time::Duration;

use futures_util::future::{Either, TryFutureExt};
use tokio::sync::oneshot;

pub(crate) use simulated::SimulatedProcess;
use simulated::Timer;

pub(crate) type Sleep = Either<tokio::time::Sleep, Timer>;

/// Starts a detached task.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    match SimulatedProcess::current() {
        None => drop(crate::net::task::spawn(future)),
        Some(process) => process.spawn(future),
    }
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    match SimulatedProcess::current() {
        None => Either::Left(tokio::time::sleep(duration)),
        Some(process) => Either::Right(process.timer(duration)),
    }
}

/// Returns the output of `future`, or an error if that takes longer than `limit`.
pub(crate) fn timeout<F: Future>(limit: Duration, future: F) -> impl Future<Output = Result<F::Output, ()>> {
    let Some(process) = SimulatedProcess::current() else {
        return Either::Left(tokio::time::timeout(limit, future).map_err(drop));
    };
    let timer = process.timer(limit);
    Either::Right(async move {
        tokio::select! {
            biased;
            output = future => Ok(output),
            () = timer => Err(()),
        }
    })
}

/// Blocking work on a thread of its own.
pub(crate) struct Thread<T> {
    /// Closes if the work panics.
    pub output: oneshot::Receiver<T>,
    simulated: Option<std::thread::JoinHandle<()>>,
}

impl<T: Send + 'static> Thread<T> {
    pub fn spawn(work: impl FnOnce() -> T + Send + 'static) -> Self {
        #[cfg(test)]
        let work = allocations::inherit(work);
        let (sender, output) = oneshot::channel();
        let work = move || drop(sender.send(work()));
        if SimulatedProcess::current().is_some() {
            return Self { output, simulated: Some(std::thread::spawn(work)) };
        }
        tokio::task::spawn_blocking(work);
        Self { output, simulated: None }
    }

    /// In a simulation, blocks until the thread has ended, or until `is_waiting` reports that the thread waits for its
    /// caller. The thread then takes no simulated time, and the result of a seed does not depend on the thread's speed.
    pub fn keep_in_step(&self, is_waiting: impl Fn() -> bool) {
        while self.simulated.as_ref().is_some_and(|thread| !thread.is_finished()) && !is_waiting() {
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
pub(crate) mod allocations;
