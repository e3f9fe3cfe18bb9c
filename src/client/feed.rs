//! The client's side of the change feed.

use std::time::Duration;

use bytes::Bytes;

use super::{Client, ClientError};
use crate::net::entropy;
use crate::wire::feed::{Changes, POLL_MS, Query};

/// A consumer of the change feed. It lists each key whose write a majority of the owners hold, or resets the key's slots.
///
/// ```no_run
/// # async fn example(client: tidewater::Client) -> Result<(), tidewater::client::ClientError> {
/// let mut feed = client.changes("$").prefix("user:").block(std::time::Duration::from_secs(5));
/// let page = feed.next_page().await?;
/// println!("reread {:?}, and all keys in the slots {:?}", page.keys, page.resets);
/// # Ok(())
/// # }
/// ```
pub struct Feed {
    client: Client,
    query: Query,
    block: Duration,
}

impl Client {
    /// Follows the changes in this client's namespace after `cursor`, which is a [`Changes::cursor`], `"$"` to start at the
    /// first page, or `"0"` to list all keys first.
    pub fn changes(&self, cursor: impl Into<String>) -> Feed {
        let query = Query { namespace: self.settings.namespace, ..Query::new(cursor, 0) };
        Feed { client: self.clone(), query, block: Duration::ZERO }
    }
}

impl Feed {
    /// Lists only the keys with this prefix. A cursor of another prefix resets all slots.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.query.prefix = prefix.into();
        self
    }

    /// Divides the partitions among `count` consumers, and follows the share with this `number`, counted from 0.
    pub fn shard(mut self, number: u16, count: u16) -> Self {
        self.query.shard = (number, count);
        self
    }

    /// Sets the size of a page: 1,000 keys by default, and at most 10,000.
    pub fn count(mut self, count: u32) -> Self {
        self.query.count = count;
        self
    }

    /// Makes [`next_page`](Self::next_page) wait this long before it returns an empty page.
    pub fn block(self, block: Duration) -> Self {
        Self { block, ..self }
    }

    /// Returns the next page, and moves past it. A call that fails or is cancelled skips nothing. A page may take three times
    /// the client's timeout, because each node that is tried gets the whole timeout.
    pub async fn next_page(&mut self) -> Result<Changes, ClientError> {
        let began = entropy::instant();
        loop {
            let changes = self.client.calls.changes(&self.query, self.client.settings.timeout).await?;
            let previous = std::mem::replace(&mut self.query.cursor, changes.cursor.clone());
            let left = self.block.saturating_sub(began.elapsed());
            if !changes.is_empty() || left.is_zero() {
                return Ok(changes);
            }
            if changes.caught_up || changes.cursor == previous {
                tokio::time::sleep(left.min(Duration::from_millis(POLL_MS))).await;
            }
        }
    }
}
