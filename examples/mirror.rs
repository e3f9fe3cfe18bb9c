//! A copy of some strings that follows the change feed. Start `tidewater dev`, and run `cargo run --example mirror` in the
//! same directory.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use tidewater::Client;
use tidewater::client::ClientError;
use tidewater::data::consistency::Consistency;
use tidewater::data::op::RequestError;
use tidewater::ring::slot::slot;

#[cfg(not(test))]
mod common;

#[cfg(not(test))]
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    run(&common::connect().await?).await
}

/// A mirror on disk would store both fields in one transaction.
struct Mirror {
    /// Each value has its expiry in Unix milliseconds, because the feed does not list a key when it expires.
    strings: BTreeMap<Bytes, (Bytes, Option<u64>)>,
    cursor: String,
}

impl Mirror {
    /// Applies one page. After an error the cursor has not moved, so the next call repeats the page.
    async fn follow(&mut self, client: &Client) -> Result<(), ClientError> {
        let mut feed = client.changes(self.cursor.clone()).prefix("mirror:").block(Duration::from_secs(1));
        let page = feed.next_page().await?;
        // The feed lists the keys that exist in a reset range, but not those that were deleted.
        let mut keys = page.keys;
        for slots in &page.resets {
            keys.extend(self.strings.keys().filter(|key| slots.contains(&slot(key))).cloned());
        }
        let strict = client.with(Consistency { owners_only: true, ..Consistency::default() });
        for key in keys {
            let value = match strict.get(&key).await {
                Err(ClientError::Refused { error: RequestError::WrongType, .. }) => None,
                answer => answer?.value,
            };
            match value.zip(strict.deadline(&key).await?.value) {
                Some(entry) => self.strings.insert(key, entry),
                None => self.strings.remove(&key),
            };
        }
        let now_ms = client.time_ms();
        self.strings.retain(|_, (_, expiry_ms)| expiry_ms.is_none_or(|at_ms| at_ms > now_ms));
        self.cursor = page.cursor;
        Ok(())
    }

    fn has(&self, key: &str) -> bool {
        self.strings.contains_key(key.as_bytes())
    }
}

pub async fn run(client: &Client) -> Result<(), Box<dyn Error>> {
    // The cursor `0` starts with a copy of the existing keys.
    client.set("mirror:ada", "London").await?;
    let mut mirror = Mirror { strings: BTreeMap::new(), cursor: "0".into() };
    while !mirror.has("mirror:ada") {
        mirror.follow(client).await?;
    }
    println!("copied {:?}", mirror.strings);

    client.set("mirror:grace", "Arlington").await?;
    client.delete("mirror:ada").await?;
    while mirror.has("mirror:ada") || !mirror.has("mirror:grace") {
        mirror.follow(client).await?;
    }
    println!("after a write and a delete: {:?}", mirror.strings);
    Ok(())
}
