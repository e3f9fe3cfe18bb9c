//! Lets the blocked `XREAD`s of one node share a fetch, so that an entry crosses the network once for each node.
//!
//! A reader takes the entries that another reader has fetched if that fetch began after its own command. An empty result counts only
//! if the fetch began after the reader's wake-up, because it may otherwise precede the write.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::data::choices::Choices;
use crate::data::op::{Request, Response};
use crate::data::path::key_hash;
use crate::data::stream::entries_of;
use crate::host::locks::lock_anyway as lock;

/// The most different reads of one key that others can join, for example from different cursors.
const FETCHES_PER_KEY_MAX: usize = 16;

/// A position in the order in which a node's fetches begin.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::api::resp) struct Turn(u64);

struct Fetch {
    read: (Request, Choices),
    turn: Turn,
    /// `None` if the result is of no use to other readers.
    response: OnceCell<Option<Response>>,
}

#[derive(Default)]
struct Table {
    /// The fetches in flight, by the hash of their key. Each has a waiter, so the limit on awaited keys applies.
    fetches: BTreeMap<u64, Vec<Arc<Fetch>>>,
    next: Turn,
}

#[derive(Default)]
pub(in crate::api::resp) struct SharedReads(Mutex<Table>);

/// Takes a fetch out of the table when its first reader has ended.
struct Listed<'a>(&'a SharedReads, Arc<Fetch>);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let (mut table, hash) = (lock(&self.0.0), key_hash(&self.1.read.0.key));
        let fetches = table.fetches.entry(hash).or_default();
        fetches.retain(|other| !Arc::ptr_eq(other, &self.1));
        if fetches.is_empty() {
            table.fetches.remove(&hash);
        }
    }
}

impl SharedReads {
    /// Returns the turn of the next fetch.
    pub(in crate::api::resp) fn next_turn(&self) -> Turn {
        lock(&self.0).next
    }

    /// Returns the response to `read` for a command that began at the turn `began`, and true if another reader has fetched it.
    /// `fetch` returns a response, and true if that is whole.
    pub(in crate::api::resp) async fn read<F: Future<Output = (Response, bool)>>(
        &self,
        read: (Request, Choices),
        began: Turn,
        fetch: impl Fn() -> F,
    ) -> (Response, bool) {
        let woken = self.next_turn();
        loop {
            let (shared, _listed) = self.join(&read);
            let mut own = None;
            let result = shared.response.get_or_init(|| async {
                let (response, is_whole) = fetch().await;
                Some(own.insert(response).clone()).filter(|response| is_whole && response.result.is_ok())
            });
            let result = result.await;
            let has_entries = |response: &Response| {
                response.result.as_ref().ok().and_then(entries_of).is_some_and(|entries| !entries.is_empty())
            };
            match (own, result) {
                (Some(response), _) => return (response, false),
                (_, Some(it)) if shared.turn >= woken || shared.turn >= began && has_entries(it) => {
                    return (it.clone(), true);
                }
                // Any fetch that is in flight now began after this reader's wake-up.
                (_, Some(_)) => {}
                // The readers must not wait for each other's timeouts in turn.
                (_, None) => return (fetch().await.0, false),
            }
        }
    }

    fn join(&self, read: &(Request, Choices)) -> (Arc<Fetch>, Option<Listed<'_>>) {
        let Table { fetches, next } = &mut *lock(&self.0);
        let fetches = fetches.entry(key_hash(&read.0.key)).or_default();
        if let Some(fetch) = fetches.iter().find(|fetch| fetch.read == *read && !fetch.response.initialized()) {
            return (fetch.clone(), None);
        }
        let fetch = Arc::new(Fetch { read: read.clone(), turn: *next, response: OnceCell::new() });
        next.0 += 1;
        if fetches.len() < FETCHES_PER_KEY_MAX {
            fetches.push(fetch.clone());
        }
        (fetch.clone(), Some(Listed(self, fetch)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;
    use crate::data::op::{Key, Op, Reply, RequestError};

    /// Returns the number of fetches that ten readers make. They began their commands before the first fetch if `were_waiting`.
    async fn fetches(result: Result<Reply, RequestError>, were_waiting: bool, keys: [&'static str; 2]) -> usize {
        let (shared, count) = (SharedReads::default(), Cell::new(0));
        let first = shared.next_turn();
        let fetch = || async {
            count.set(count.get() + 1);
            tokio::task::yield_now().await;
            (Response { result: result.clone(), receipt: Default::default() }, true)
        };
        let reader = async |number: usize| {
            let read = (Request::new(Key::new(keys[number % 2]), Op::Get), Choices::default());
            shared.read(read, if were_waiting { first } else { shared.next_turn() }, fetch).await.0
        };
        assert!(join_all((0..10).map(reader)).await.iter().all(|response| response.result == result));
        assert!(lock(&shared.0).fetches.is_empty());
        count.get()
    }

    #[tokio::test]
    async fn readers_share_a_fetch_unless_it_may_be_too_old_for_them() {
        let (entry, nothing) = (Reply::Pairs(vec![(vec![1; 16].into(), "entry".into())]), Reply::Pairs(Vec::new()));
        assert_eq!(fetches(Ok(entry.clone()), true, ["a", "a"]).await, 1);
        assert_eq!(fetches(Ok(entry.clone()), true, ["a", "b"]).await, 2);
        assert_eq!(fetches(Ok(entry), false, ["a", "a"]).await, 2);
        assert_eq!(fetches(Ok(nothing), true, ["a", "a"]).await, 2);
        assert_eq!(fetches(Err(RequestError::given_up()), true, ["a", "a"]).await, 10);
    }
}
