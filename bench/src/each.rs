//! The load loop of the developer tools. A tool supplies its workers, its requests and the code that sends one request.

use std::iter::repeat_n;
use std::sync::{Arc, Mutex};

use futures_util::future::try_join_all;
use futures_util::{Stream, TryStreamExt, stream};
use tidewater::data::id::{hash64, mix64};
use tidewater::{Client, ClientError};
use tokio::task::JoinSet;

use crate::cluster::Outcome;
use crate::lock;

const CALLERS: usize = 64;

/// Gives each request to an idle worker, until the requests end or one fails. The loop takes a request only when a worker
/// is free, so a fixed number of `workers` makes a closed loop, and an endless supply makes an open loop.
#[doc(hidden)]
pub async fn drive<W, R>(
    workers: impl IntoIterator<Item = W>,
    requests: impl Stream<Item = Outcome<R>>,
    send: impl AsyncFn(&mut W, R) -> Outcome<()>,
) -> Outcome<()> {
    let unused = workers.into_iter();
    let (limit, unused, idle) = (unused.size_hint().1, Mutex::new(unused), Mutex::new(Vec::new()));
    let serve = |request| async {
        let mut worker = lock(&idle).pop().or_else(|| lock(&unused).next()).ok_or("the load has no worker")?;
        send(&mut worker, request).await.map(|()| lock(&idle).push(worker))
    };
    requests.try_for_each_concurrent(limit, serve).await
}

/// Like [`drive`], but deals the requests to the workers in turn, so that a slow worker keeps its share.
#[doc(hidden)]
pub async fn deal<W, R>(
    workers: &mut [W],
    requests: impl Iterator<Item = R> + Clone,
    send: impl AsyncFn(&mut &mut W, R) -> Outcome<()>,
) -> Outcome<()> {
    let count = workers.len();
    let shares = (0..count).map(|first| stream::iter(requests.clone().skip(first).step_by(count).map(Ok)));
    try_join_all(workers.iter_mut().zip(shares).map(|(worker, share)| drive([worker], share, &send))).await.map(drop)
}

/// Returns the name of the key with this number.
pub fn key(number: usize) -> String {
    format!("key:{number:08}")
}

/// Returns incompressible bytes derived from `key`.
pub fn noise(key: &str, bytes: usize) -> Vec<u8> {
    let mut state = hash64(key.as_bytes());
    (0..bytes)
        .map(|_| {
            state = mix64(state.wrapping_add(1));
            state as u8
        })
        .collect()
}

/// Runs a call for each of `keys` keys, 64 at a time.
pub struct Each {
    pub keys: usize,
    pub client: Client,
}

impl Each {
    /// Runs `call` once per key and returns the sum of the results, or the first error.
    pub async fn call<F, A>(&self, call: F) -> Outcome<u64>
    where
        F: Fn(Client, String) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = Result<u64, ClientError>> + Send,
    {
        let sum = Arc::new(Mutex::new(0));
        // The workers own all state, because an async closure that borrows would keep this future from being `Send`.
        let workers = repeat_n((self.client.clone(), call, sum.clone()), CALLERS);
        drive(workers, stream::iter((0..self.keys).map(Ok)), async |(client, call, sum), at| {
            // Each call is a task, so that a runtime with several threads runs the calls in parallel.
            let (client, call) = (client.clone(), call.clone());
            let mut task = JoinSet::from_iter([async move { call(client, key(at)).await }]);
            Ok(task.join_next().await.ok_or("the call did not start")??.map(|result| *lock(sum) += result)?)
        })
        .await?;
        Ok(*lock(&sum))
    }
}
