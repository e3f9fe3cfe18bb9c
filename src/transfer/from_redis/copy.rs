//! Copies one key from Redis. A copy replaces the key's contents and expiry, so repeating it is harmless.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::hyperloglog;
use super::source::{Lifetime, ReadError, Reader};
use crate::admin::{CliError, format};
use crate::client::routing::backoff;
use crate::client::{Client, ClientError, ErrorKind};
use crate::data::hyperloglog::SketchOp;
use crate::data::op::{Condition, DeadlineCondition, Op, RequestError, SetExpiry};
use crate::data::sorted::{ScoreRule, SortedOp, parse_score};
use crate::data::stream::{Head, StreamId};
use crate::data::types::names_reserved_field;
use crate::net::entropy;
use crate::node::stream_copy::{GroupPart, Piece};
use crate::records::ndjson::{CHUNK_BYTES, CHUNK_ITEMS, chunks};
use crate::records::record::ListPart;
use crate::wire::codec::MESSAGE_BYTES_MAX;
use crate::wire::frame::FRAME_BYTES_MAX_DEFAULT;

/// The limit, in KiB, on the total size of the string values in flight. Any string that a node accepts fits within it.
pub(super) const STRINGS_KIB_MAX: usize = MESSAGE_BYTES_MAX >> 10;
/// A write with more bytes than this may exceed the nodes' default frame limit.
const ORDINARY_BYTES_MAX: usize = FRAME_BYTES_MAX_DEFAULT - (64 << 10);
/// The number of elements that one `LRANGE` reads, of which `LIST_OVERLAP` repeat the previous page.
const LIST_PAGE: usize = 1_000;
const LIST_OVERLAP: usize = 8;
const LIST_MOVED: &str = "the list's elements moved during the copy: stop its producers and consumers, and copy again";
const PAUSE_BASE: Duration = Duration::from_millis(200);
const PAUSE_CAP: Duration = Duration::from_secs(5);

/// The reason why a key was not copied.
pub(super) enum NotCopied {
    /// The key expired or was deleted in Redis after the scan had listed it.
    Gone,
    /// Redis refuses to return this key, or Tidewater cannot store it. The import lists the key and continues.
    NotTaken(String),
    /// Redis or the cluster is unusable. The import stops, and can be resumed.
    Failed(CliError),
}

impl From<ReadError> for NotCopied {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Key(why) => Self::NotTaken(why),
            ReadError::Source(error) => Self::Failed(error),
        }
    }
}

impl From<ClientError> for NotCopied {
    fn from(error: ClientError) -> Self {
        if is_about_the_key(&error) { Self::NotTaken(error.to_string()) } else { Self::Failed(error.into()) }
    }
}

/// Returns true if the cluster refuses only this key or its contents, and would accept other keys.
fn is_about_the_key(error: &ClientError) -> bool {
    matches!(error.kind(), ErrorKind::Denied | ErrorKind::InvalidInput)
        || matches!(error.refusal(), Some(RequestError::CollectionTooLarge { .. } | RequestError::WrongType))
}

#[derive(Clone, Copy)]
enum Collection {
    Set,
    Hash,
    SortedSet,
}

impl Collection {
    fn scan_command(self) -> &'static str {
        match self {
            Self::Set => "SSCAN",
            Self::Hash => "HSCAN",
            Self::SortedSet => "ZSCAN",
        }
    }

    /// Converts one page of an `SSCAN`, `HSCAN` or `ZSCAN` reply into the writes that add its entries to a key.
    fn writes(self, page: &[Bytes]) -> Result<Vec<Op>, NotCopied> {
        let pairs = || {
            let pairs: Vec<_> = page.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            chunks(&pairs, CHUNK_ITEMS, CHUNK_BYTES, |(name, value)| name.len() + value.len()).into_iter()
        };
        let add_scored = |pairs: Vec<(Bytes, Bytes)>| {
            let members = pairs.into_iter().map(|(member, score)| Some((member, parse_score(&score)?)));
            let members = members.collect::<Option<_>>();
            let members = members.ok_or_else(|| NotCopied::NotTaken("a score is not a number".into()))?;
            Ok(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into())
        };
        match self {
            Self::Set => {
                let batches = chunks(page, CHUNK_ITEMS, CHUNK_BYTES, Bytes::len).into_iter();
                Ok(batches.map(|members| Op::SetAdd { members }).collect())
            }
            Self::Hash => Ok(pairs().map(|fields| Op::HashSet { fields, absent_only: false }).collect()),
            Self::SortedSet => pairs().map(add_scored).collect(),
        }
    }
}

/// Copies keys from one Redis database into one namespace.
pub(super) struct Copier<'a> {
    pub source: &'a Reader,
    pub target: Client,
    /// A client with separate connections for writes above [`ORDINARY_BYTES_MAX`]. A node closes a connection that
    /// carries an oversized frame, which would also fail the writes of other keys on that connection.
    pub target_large: Client,
    /// The maximum number of times that a write is retried after a retryable error.
    pub retries: u32,
    /// Limits the size of the strings held in memory; one permit is 1 KiB.
    pub memory: Semaphore,
}

impl Copier<'_> {
    /// Copies `key`, and returns the size of its contents in bytes.
    pub(super) async fn copy(&self, key: &Bytes) -> Result<u64, NotCopied> {
        match self.source.type_name(key).await?.as_str() {
            "none" => Err(NotCopied::Gone),
            "string" => self.copy_string(key).await,
            "set" => self.copy_collection(key, Collection::Set).await,
            "hash" => self.copy_collection(key, Collection::Hash).await,
            "list" => self.copy_list(key).await,
            "stream" => match self.copy_stream(key).await {
                // `XINFO` replies with an error if the key is missing.
                Err(NotCopied::NotTaken(_)) if matches!(self.source.is_gone(key).await, Ok(true)) => {
                    Err(NotCopied::Gone)
                }
                copied => copied,
            },
            "zset" => self.copy_collection(key, Collection::SortedSet).await,
            other => Err(NotCopied::NotTaken(format!("Tidewater has no type {}", format::text(other.as_bytes())))),
        }
    }

    async fn copy_string(&self, key: &Bytes) -> Result<u64, NotCopied> {
        let length = self.source.string_length(key).await?;
        if length >= MESSAGE_BYTES_MAX as u64 {
            return Err(NotCopied::NotTaken(format!("the value has {}, which is too large", format::bytes(length))));
        }
        let _reservation = self.memory.acquire_many((length >> 10) as u32).await;
        let (value, lifetime) = self.source.string(key).await?;
        let (value, at_ms) = (value.ok_or(NotCopied::Gone)?, self.expiry(lifetime)?);
        let size = value.len();
        if let Some(sketch) = hyperloglog::decode(&value) {
            let fill = async {
                self.write(key, Op::from(SketchOp::Merge(sketch)), size).await?;
                self.expire(key, at_ms).await.map(|()| size as u64)
            };
            return self.replace(key, fill).await;
        }
        let expiry = at_ms.map_or(SetExpiry::Never, SetExpiry::At);
        let set = Op::Set { value, expiry, condition: Condition::Always, old: false };
        match self.write(key, set.clone(), size).await {
            // The key holds a collection that is too large for one write to replace.
            Err(error) if matches!(error.refusal(), Some(RequestError::CollectionTooLarge { .. })) => {
                self.write(key, Op::Delete, 0).await?;
                self.write(key, set, size).await?;
            }
            written => written?,
        }
        Ok(size as u64)
    }

    async fn copy_collection(&self, key: &Bytes, collection: Collection) -> Result<u64, NotCopied> {
        let first = self.source.entries(collection.scan_command(), key, 0).await?;
        self.replace(key, self.copy_pages(key, collection, first)).await
    }

    async fn copy_list(&self, key: &Bytes) -> Result<u64, NotCopied> {
        let first = self.source.elements(key, 0, LIST_PAGE).await?;
        self.replace(key, self.copy_elements(key, first)).await
    }

    /// Copies a list from its first `page` on. Redis has no cursor for lists, and a pop between two reads by index would
    /// make the copy skip an element that stays in the list. Pages therefore overlap, which reveals such a shift.
    async fn copy_elements(&self, key: &Bytes, mut page: Vec<Bytes>) -> Result<u64, NotCopied> {
        let (mut start, mut size) = (0, 0);
        loop {
            let overlap = if page.len() == LIST_PAGE { page.split_off(LIST_PAGE - LIST_OVERLAP) } else { Vec::new() };
            let page_bytes: usize = page.iter().map(Bytes::len).sum();
            size += page_bytes as u64;
            let list = ListPart { elements: page, offset: Some(start as u64) };
            for op in list.writes() {
                self.write(key, op, page_bytes).await?;
            }
            if overlap.is_empty() {
                break;
            }
            start += list.elements.len();
            page = self.source.elements(key, start, LIST_PAGE).await?;
            if !page.starts_with(&overlap) {
                let is_gone = self.source.lifetime(key).await? == Lifetime::Gone;
                return Err(if is_gone { NotCopied::Gone } else { NotCopied::NotTaken(LIST_MOVED.into()) });
            }
        }
        self.expire(key, self.expiry(self.source.lifetime(key).await?)?).await?;
        Ok(size)
    }

    async fn copy_stream(&self, key: &Bytes) -> Result<u64, NotCopied> {
        // The groups come first, so that none has passed an entry that the copy lacks.
        let groups = self.source.groups(key).await?;
        let (head, removed) = self.source.stream_head(key).await?;
        self.replace(key, self.copy_pieces(key, head, removed + 1, groups)).await
    }

    /// Copies a stream up to the last ID of `head`. Its first entry gets the number `ordinal`.
    async fn copy_pieces(
        &self,
        key: &Bytes,
        head: Head,
        mut ordinal: u64,
        groups: Vec<GroupPart>,
    ) -> Result<u64, NotCopied> {
        self.write_piece(key, Piece::Head(head), 0).await?;
        let (mut next, mut size) = (Some(StreamId::MIN), 0);
        while let Some(low) = next {
            let entries = self.source.stream_entries(key, [low, head.last_id], ordinal).await?;
            let page_bytes: usize = entries.iter().map(|entry| entry.value.len()).sum();
            next = entries.last().and_then(|last| last.id.successor());
            ordinal += entries.len() as u64;
            size += page_bytes as u64;
            self.write_piece(key, Piece::Entries(entries), page_bytes).await?;
        }
        for group in groups {
            let mut next = Some(StreamId::MIN);
            while let Some(low) = next {
                let pending = self.source.pending(key, &group.name, [low, head.last_id], self.target.time_ms()).await?;
                next = pending.last().and_then(|last| last.id.successor());
                self.write_piece(key, Piece::Group(GroupPart { pending, ..group.clone() }), 0).await?;
            }
            let consumers = self.source.consumers(key, &group.name, self.target.time_ms()).await?;
            self.write_piece(key, Piece::Group(GroupPart { consumers, ..group }), 0).await?;
        }
        self.expire(key, self.expiry(self.source.lifetime(key).await?)?).await?;
        Ok(size)
    }

    async fn write_piece(&self, key: &Bytes, piece: Piece, bytes: usize) -> Result<(), ClientError> {
        for op in piece.writes(CHUNK_BYTES) {
            self.write(key, op, bytes).await?;
        }
        Ok(())
    }

    /// Deletes `key` and runs `fill`, which copies it in several writes. If the key turns out to be gone or is not
    /// taken, it is deleted again, so that a part does not pass for the whole.
    async fn replace(&self, key: &Bytes, fill: impl Future<Output = Result<u64, NotCopied>>) -> Result<u64, NotCopied> {
        self.write(key, Op::Delete, 0).await?;
        let copied = fill.await;
        if let Err(NotCopied::Gone | NotCopied::NotTaken(_)) = copied {
            self.write(key, Op::Delete, 0).await?;
        }
        copied
    }

    async fn copy_pages(
        &self,
        key: &Bytes,
        collection: Collection,
        first: (u64, Vec<Bytes>),
    ) -> Result<u64, NotCopied> {
        let ((mut cursor, mut page), mut size) = (first, 0);
        loop {
            let page_bytes: usize = page.iter().map(Bytes::len).sum();
            size += page_bytes as u64;
            for op in collection.writes(&page)? {
                if names_reserved_field(&op) {
                    return Err(NotCopied::NotTaken("a field name starts with bytes that Tidewater reserves".into()));
                }
                self.write(key, op, page_bytes).await?;
            }
            if cursor == 0 {
                break;
            }
            (cursor, page) = self.source.entries(collection.scan_command(), key, cursor).await?;
        }
        let at_ms = self.expiry(self.source.lifetime(key).await?)?;
        self.expire(key, at_ms).await?;
        Ok(size)
    }

    /// Converts a remaining lifetime to an expiry on the cluster's clock, so that Redis's clock does not matter.
    fn expiry(&self, lifetime: Lifetime) -> Result<Option<u64>, NotCopied> {
        match lifetime {
            Lifetime::Gone => Err(NotCopied::Gone),
            Lifetime::Unlimited => Ok(None),
            Lifetime::Millis(left) => Ok(Some(self.target.time_ms().saturating_add(left))),
        }
    }

    async fn expire(&self, key: &Bytes, at_ms: Option<u64>) -> Result<(), NotCopied> {
        if at_ms.is_some() {
            self.write(key, Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }, 0).await?;
        }
        Ok(())
    }

    /// Sends one idempotent write, with retries. The values in `op` have at most `bytes` bytes.
    async fn write(&self, key: &Bytes, op: Op, bytes: usize) -> Result<(), ClientError> {
        let client = if key.len() + bytes > ORDINARY_BYTES_MAX { &self.target_large } else { &self.target };
        let mut attempt = 0;
        loop {
            match client.request(key, op.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) if error.retryable() && attempt < self.retries => attempt += 1,
                Err(error) => return Err(error),
            }
            tokio::time::sleep(backoff(attempt, PAUSE_BASE, PAUSE_CAP, entropy::random_u64())).await;
        }
    }
}
