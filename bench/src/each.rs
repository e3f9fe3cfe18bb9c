//! A simple load for the developer tools: one call per key, run concurrently.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidewater::data::id::{hash64, mix64};
use tidewater::{Client, ClientError};
use tokio::task::JoinSet;

use crate::cluster::Outcome;

const CALLERS: usize = 64;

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
        let next = Arc::new(AtomicU64::new(0));
        let keys = self.keys as u64;
        let mut callers = JoinSet::new();
        for _ in 0..CALLERS {
            let (next, client, call) = (next.clone(), self.client.clone(), call.clone());
            callers.spawn(async move {
                let mut sum = 0;
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= keys {
                        return Ok::<u64, ClientError>(sum);
                    }
                    sum += call(client.clone(), key(at as usize)).await?;
                }
            });
        }
        let mut sum = 0;
        while let Some(done) = callers.join_next().await {
            sum += done??;
        }
        Ok(sum)
    }
}
