//! Writes the items of each key sequentially, in input order, and stops writing a key after one of its items fails.
//!
//! If later items were written, a repeated import would apply the failed item after them and could overwrite them.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::data::id::hash64;

/// When the import tracks the write order of this many keys, it forgets the keys with no item in flight. The limit
/// exceeds the maximum `--concurrency`, so some keys can always be forgotten.
const TRACKED_KEYS_MAX: usize = 8_192;

/// A queue of import items for each key, indexed by the key's hash.
#[derive(Default)]
pub struct KeyOrder {
    /// For each key, a channel that closes when the key's most recently queued item finishes.
    last: HashMap<u64, oneshot::Receiver<()>>,
    failed: Arc<Mutex<HashSet<u64>>>,
}

/// An item's position in its key's queue. Dropping it lets the key's next item start.
pub struct Ticket {
    key: u64,
    /// Closes when the key's previous item finishes.
    before: Option<oneshot::Receiver<()>>,
    failed: Arc<Mutex<HashSet<u64>>>,
    _end: oneshot::Sender<()>,
}

impl KeyOrder {
    /// Appends an item to the queue of `key`.
    pub fn enqueue(&mut self, key: &[u8]) -> Ticket {
        if self.last.len() >= TRACKED_KEYS_MAX {
            self.last.retain(|_, last| matches!(last.try_recv(), Err(TryRecvError::Empty)));
        }
        let key = hash64(key);
        let (end, ended) = oneshot::channel();
        Ticket { key, before: self.last.insert(key, ended), failed: self.failed.clone(), _end: end }
    }
}

impl Ticket {
    /// Waits for the key's previous item to finish. Returns false if the import has been stopped, in which case this
    /// item must not start.
    pub async fn wait(&mut self, stopped: &AtomicBool) -> bool {
        if let Some(before) = self.before.take() {
            // No value is ever sent; the wait ends when the sender is dropped.
            let _ = before.await;
        }
        !stopped.load(Ordering::Relaxed)
    }

    /// Returns true if an earlier item with the same key failed. Valid once the previous item has finished.
    pub fn follows_a_failure(&self) -> bool {
        self.failed.lock().expect("nothing that can panic happens under the lock").contains(&self.key)
    }

    /// Marks this item as failed, so that later items with the same key are not written.
    pub fn fail(&self) {
        self.failed.lock().expect("nothing that can panic happens under the lock").insert(self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn items_wait_only_for_their_own_key() {
        let stopped = AtomicBool::new(false);
        let is_ready =
            async |ticket: &mut Ticket| tokio::time::timeout(Duration::ZERO, ticket.wait(&stopped)).await == Ok(true);
        let mut order = KeyOrder::default();
        let (mut first, mut other) = (order.enqueue(b"a"), order.enqueue(b"b"));
        assert!(is_ready(&mut first).await && is_ready(&mut other).await);
        let (mut second, mut third) = (order.enqueue(b"a"), order.enqueue(b"a"));
        drop(first);
        assert!(is_ready(&mut second).await);
        assert!(!is_ready(&mut third).await, "the second has not ended");
        let mut fourth = order.enqueue(b"a");
        stopped.store(true, Ordering::Relaxed);
        drop(third);
        assert!(!fourth.wait(&stopped).await, "a waiting item does not start after a stop");
    }

    #[tokio::test]
    async fn later_items_see_an_earlier_failure() {
        let stopped = AtomicBool::new(false);
        let mut order = KeyOrder::default();
        let (mut first, mut second, other) = (order.enqueue(b"a"), order.enqueue(b"a"), order.enqueue(b"b"));
        assert!(first.wait(&stopped).await && !first.follows_a_failure());
        first.fail();
        drop(first);
        assert!(second.wait(&stopped).await && second.follows_a_failure());
        drop(second);
        assert!(order.enqueue(b"a").follows_a_failure(), "the failure outlives the key's queue");
        assert!(!other.follows_a_failure());
    }
}
