//! The public items of `tidewater::client` that commit 542bf59b has and commit 91e5e12c lacks.

mod root {
    use bytes::Bytes;
    use std::ops::RangeInclusive;
    use std::time::Duration;
    use tidewater::client::{Changes, Client, ClientError, Feed};
    fields! {
        Changes { cursor: String, keys: Vec<Bytes>, resets: Vec<RangeInclusive<u16>>, caught_up: bool };
    }
    signatures! {
        Changes::is_empty(&Changes) -> bool;
        [A: Into<String>] Client::changes(&Client, A) -> Feed;
        [A: Into<Bytes>] Feed::prefix(Feed, A) -> Feed;
        Feed::shard(Feed, u16, u16) -> Feed;
        Feed::count(Feed, u32) -> Feed;
        Feed::block(Feed, Duration) -> Feed;
        Feed::next_page(&mut Feed).awaited() -> Result<Changes, ClientError>;
    }
}
