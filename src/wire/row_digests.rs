//! The messages with which a full sync skips the rows that its receiver already has.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::row::Row;

/// Asks for the next page of a full sync, like `Body::SyncPull`, and describes the receiver's own rows in that page.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct RowDigests {
    /// The row key after which the page starts.
    pub after: Bytes,
    /// The last row key of the page, or `None` if the page reaches the end of the partition.
    pub last: Option<Bytes>,
    /// The digest of each bucket of rows. The message's ticket is the seed of all hashes.
    pub buckets: Vec<[u8; 8]>,
}

/// One page of a full sync. `Body::SyncPage` is such a page without equal buckets.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct SyncPage {
    /// The sender's causal context.
    pub seen: Context,
    /// The writes whose removal reached the sender before they did.
    pub dead: Vec<Dot>,
    /// The row key after which the page starts, or `None` for the first page.
    pub after: Option<Bytes>,
    pub rows: Vec<(Bytes, Row)>,
    /// The row key after which the following page starts, or `None` if this is the last.
    pub next: Option<Bytes>,
    /// For each bucket of the request, true if `rows` omits it because its digest matched.
    pub equal: Vec<bool>,
}
