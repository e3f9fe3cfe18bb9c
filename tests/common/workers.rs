//! Client tasks that work in rounds until the test stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::JoinHandle;

use super::until;

/// The state that one worker shares with the test.
#[derive(Default)]
pub struct Rounds {
    stop: AtomicBool,
    served: AtomicU64,
}

impl Rounds {
    /// Returns the numbers of the rounds, from 0 until the test stops the worker.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        (0..).take_while(|_| !self.stop.load(Ordering::Relaxed))
    }

    /// Counts the round if it had no failure, and pauses to leave CPU time for the nodes' background work.
    pub async fn finish(&self, is_served: bool, pause: Duration) {
        self.served.fetch_add(is_served.into(), Ordering::Relaxed);
        tokio::time::sleep(pause).await;
    }
}

/// Running workers, each of which returns a `T`.
#[derive(Default)]
pub struct Workers<T>(Vec<(Arc<Rounds>, JoinHandle<T>)>);

impl<T: Send + 'static> Workers<T> {
    pub fn spawn<F: Future<Output = T> + Send + 'static>(&mut self, work: impl FnOnce(Arc<Rounds>) -> F) {
        let rounds = Arc::<Rounds>::default();
        self.0.push((rounds.clone(), tokio::spawn(work(rounds))));
    }

    /// Waits until each worker has finished `more` further rounds without a failure.
    pub async fn until_served(&self, more: u64) {
        let goals: Vec<u64> = self.0.iter().map(|(rounds, _)| rounds.served.load(Ordering::Relaxed) + more).collect();
        for (number, (rounds, task)) in self.0.iter().enumerate() {
            let is_served = async || task.is_finished() || rounds.served.load(Ordering::Relaxed) >= goals[number];
            until(&format!("client {number} is served"), Duration::from_secs(90), is_served).await;
            assert!(!task.is_finished(), "client {number} has panicked");
        }
    }

    /// Lets each worker finish its round, and returns the results in the order of the workers.
    pub async fn stop(self) -> Vec<T> {
        self.0.iter().for_each(|(rounds, _)| rounds.stop.store(true, Ordering::Relaxed));
        try_join_all(self.0.into_iter().map(|(_, task)| task)).await.expect("no client panics")
    }
}
