//! Writes one import item: sends its requests with retries, handles its expiry and records its progress in the journal.

use std::time::Duration;

use crate::admin::format;
use crate::admin::progress::Progress;
use crate::client::routing::backoff;
use crate::client::{Client, ClientError};
use crate::data::decimal::Decimal;
use crate::data::id::{Namespace, OpId};
use crate::data::list::ListOp;
use crate::data::op::{DeadlineCondition, Key, Op, Outcome, Reply, RequestError};
use crate::data::stream::{Head, StreamOp};
use crate::data::types::Type;
use crate::net::entropy;
use crate::node::stream_copy::{Piece, StreamReader, rest_of_removal};
use crate::records::ndjson::{CHUNK_BYTES, Item, Step};
use crate::records::record::Record;
use crate::transfer::journal::{Journal, PendingItem};
use crate::wire::frame::FRAME_BYTES_MAX_DEFAULT;

/// The space reserved in a message for everything except the value.
pub(super) const MESSAGE_ROOM_BYTES: u64 = 64 << 10;

/// The largest item that fits the nodes' default frame limit.
const ORDINARY_BYTES_MAX: u64 = FRAME_BYTES_MAX_DEFAULT as u64 - MESSAGE_ROOM_BYTES;

/// The advice appended to the node's error when the key holds a different type.
const WRONG_TYPE_ADVICE: &str = "use another key in this record, or add \"mixes\":true to keep both types";

const PAUSE_BASE: Duration = Duration::from_millis(200);

const PAUSE_CAP: Duration = Duration::from_secs(5);

/// The clients, journal and progress display that all in-flight items share.
pub(super) struct Writer {
    pub client: Client,
    /// A client with separate connections for items above [`ORDINARY_BYTES_MAX`], which may exceed a node's frame
    /// limit. A node closes a connection that carries an oversized frame, which would force all other requests on that
    /// connection to be resent.
    pub client_large: Client,
    pub journal: Journal,
    pub progress: Progress,
    /// The maximum number of times that a request is retried after a retryable error.
    pub retries: u32,
}

impl Writer {
    /// Returns true if the item has expired according to the cluster's clock, which the nodes use for expiry.
    pub(super) fn has_ended(&self, item: &Item) -> bool {
        item.has_ended(self.client.time_ms())
    }

    /// Sends the write requests of `record` that `pending` does not show as acknowledged, and journals the result. `size`
    /// is the item's size in the input, in bytes. Returns false, without writing, if the item has expired.
    pub(super) async fn write(
        &self,
        mut pending: PendingItem,
        namespace: Namespace,
        record: &Record,
        size: u64,
    ) -> Result<bool, Failure> {
        let key = &Key { namespace, bytes: record.item.key.clone() };
        if self.has_ended(&record.item) {
            if pending.is_first() {
                self.progress.say(&format!(
                    "import: {}: the record has expired, but an interrupted import may have written part of it without \
                     an expiry: check the key, and delete it if it holds no other data",
                    format::text(&record.item.key)
                ));
            }
            return Ok(false);
        }
        if record.list_offset() == Some(0) && pending.next_step() == 0 {
            self.clear_list(key, record.item.mixes).await?;
        }
        if matches!(record.stream, Some(Piece::Head(_))) && pending.next_step() == 0 {
            self.clear_stream(key, record.item.mixes).await?;
        }
        let was_first = pending.is_first();
        let end_ms = self.prepare_expiry(&mut pending, key, record).await?;
        let large = size > ORDINARY_BYTES_MAX;
        for (at, step) in (0..).zip(record.steps(end_ms)).skip(pending.next_step() as usize) {
            let new = self.client.next_op_id();
            let name = if step.once {
                self.journal.name(&mut pending, at, new).await.map_err(|error| Failure::new(&error))?
            } else {
                (new, true)
            };
            if let Err(failure) = self.send(key, &step, name, large).await {
                let is_none_done = at == pending.next_step() && failure.outcome == Outcome::NotApplied;
                // Keep a `first` entry from an earlier run, because that run's writes may have been applied.
                if is_none_done && pending.is_first() && !was_first {
                    self.journal.void_first(&pending).await.map_err(|error| Failure::new(&error))?;
                }
                if failure.fault != Fault::Unknown {
                    self.journal.note_refused(&pending, at).await.map_err(|error| Failure::new(&error))?;
                }
                return Err(failure);
            }
        }
        self.journal.note_done(&pending).await.map_err(|error| Failure::new(&error))?;
        Ok(true)
    }

    /// Removes the elements of the list that a record replaces. Unless `mixes` is set, a key of another type is an error.
    async fn clear_list(&self, key: &Key, mixes: bool) -> Result<(), Failure> {
        if mixes {
            let step = Step { op: Op::from(ListOp::Trim { start: 1, stop: 0 }), once: false, mixes };
            self.send(key, &step, (self.client.next_op_id(), true), false).await?;
        } else if self.ask(key, Op::from(ListOp::Length)).await? != Reply::Integer(0) {
            self.ask(key, Op::Delete).await?;
        }
        Ok(())
    }

    /// Removes the stream that a record replaces. Unless `mixes` is set, a key of another type is an error.
    async fn clear_stream(&self, key: &Key, mixes: bool) -> Result<(), Failure> {
        if !mixes {
            self.ask(key, Op::from(StreamOp::Length)).await?;
            return self.ask(key, Op::Delete).await.map(drop);
        }
        let step = |op| Step { op, once: false, mixes };
        // The reads would fail if the key held only other types.
        let create = step(StreamOp::ImportHead(Head::default()).into());
        self.send(key, &create, (self.client.next_op_id(), true), false).await?;
        let (mut reader, mut removals) = (StreamReader::default(), Vec::new());
        while let Some(op) = reader.request() {
            let reply = self.send(key, &step(op), (self.client.next_op_id(), true), false).await?;
            let piece =
                reader.accept(&reply).map_err(|_| Failure::new(&"the node's reply is not a part of a stream"))?;
            removals.extend(piece.iter().flat_map(|piece| piece.removals(CHUNK_BYTES)));
        }
        while let Some(op) = removals.pop() {
            let reply = self.send(key, &step(op), (self.client.next_op_id(), true), false).await?;
            removals.extend(rest_of_removal(&reply));
        }
        Ok(())
    }

    /// Runs before `record` is added to `key`, and extends the key's expiry if it is earlier than the item's. Returns the
    /// expiry (Unix milliseconds) to set after the write in case the key then has none, or `None` to set no expiry.
    ///
    /// If the key does not exist, the journal records that. Otherwise an import resumed after a partial write could not
    /// tell its own data from an existing value that must never expire.
    ///
    /// For an item with `Item::mixes` (stored alongside other types), a resumed import does not trust that journal
    /// entry and checks the key again. If the key exists without an expiry, it may hold a string that another client
    /// has written since and that must not expire. The item then gets no expiry either, and a warning is printed.
    async fn prepare_expiry(
        &self,
        pending: &mut PendingItem,
        key: &Key,
        record: &Record,
    ) -> Result<Option<u64>, Failure> {
        let Some(at_ms) = record.shared_deadline() else { return Ok(None) };
        if pending.is_first() && !record.item.mixes {
            return Ok(Some(at_ms));
        }
        match self.ask(key, Op::Deadline).await? {
            Reply::Deadline(None) => {
                self.journal.note_first(pending).await.map_err(|error| Failure::new(&error))?;
                Ok(Some(at_ms))
            }
            Reply::Deadline(Some(Some(current_ms))) => {
                if current_ms < at_ms && self.would_accept(key, record).await? {
                    let prolong = Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Greater };
                    self.ask(key, prolong).await?;
                }
                // A value added alongside a string has no expiry until the last step. Journal this, so that a run
                // resumed after an interruption prints the warning.
                if record.item.mixes && current_ms <= at_ms {
                    self.journal.note_first(pending).await.map_err(|error| Failure::new(&error))?;
                }
                // The existing value may expire before the item is written, leaving the item without an expiry.
                Ok(Some(at_ms.max(current_ms)))
            }
            _ => {
                if pending.is_first() {
                    self.progress.say(&format!(
                        "import: {}: no expiry was set, because an interrupted import began this record and another \
                         client may have written to the key since: check the key and set its expiry if needed",
                        format::text(&record.item.key)
                    ));
                }
                Ok(None)
            }
        }
    }

    /// Returns true if the key's current value can accept the item. An item that will be rejected must not extend the
    /// key's expiry.
    async fn would_accept(&self, key: &Key, record: &Record) -> Result<bool, Failure> {
        let held = Type::of_reply(&self.ask(key, Op::Kind).await?).and_then(|types| types.first().copied());
        let fits = held.is_some_and(|kind| record.fits_type(kind));
        // A counter added alongside another type starts from zero, so only a string needs to be numeric.
        if !fits || !record.item.counts() || held != Some(Type::String) {
            return Ok(fits);
        }
        let number = self.ask(key, Op::Get).await?;
        Ok(matches!(number, Reply::Value(Some(value)) if Decimal::parse(&value).is_some()))
    }

    /// Sends an idempotent request under a new operation ID.
    async fn ask(&self, key: &Key, op: Op) -> Result<Reply, Failure> {
        self.send(key, &Step { op, once: false, mixes: false }, (self.client.next_op_id(), true), false).await
    }

    /// Sends one request, retrying with the same operation ID. `new` is true if no earlier run of the import can have
    /// sent that ID; `large` selects the separate connections for items that may exceed a node's frame limit.
    async fn send(&self, key: &Key, step: &Step, (op_id, new): (OpId, bool), large: bool) -> Result<Reply, Failure> {
        let client = if large { &self.client_large } else { &self.client };
        let client = client.mixing_kinds(step.mixes).in_namespace(key.namespace);
        let mut outcome = if new { Outcome::NotApplied } else { Outcome::Unknown };
        let mut attempt = 0;
        loop {
            let named = match outcome {
                Outcome::NotApplied => client.freshly_named(op_id),
                Outcome::Unknown => client.named(op_id),
            };
            let error = match named.request(&key.bytes, step.op.clone()).await {
                Ok(answer) => return Ok(answer.value),
                Err(error) => error,
            };
            if error.outcome() == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            attempt += 1;
            if !error.retryable() || attempt > self.retries {
                return Err(Failure { outcome, ..Failure::of(fault(&error, step.once, outcome), &why(&error)) });
            }
            tokio::time::sleep(backoff(attempt, PAUSE_BASE, PAUSE_CAP, entropy::random_u64())).await;
        }
    }
}

/// The reason an item was not acknowledged.
pub(super) struct Failure {
    pub why: String,
    pub fault: Fault,
    /// Whether the failed request may have been applied; `NotApplied` if no request was sent.
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    TooLarge,
    /// The item was not applied, or it is idempotent and safe to repeat.
    Failed,
    /// The item was not attempted because an earlier item with the same key failed.
    Blocked,
    /// The item may have been applied and would count twice under a new operation ID.
    Unknown,
    /// The item was applied out of order: an earlier run of the import wrote it, and only this run wrote an item that
    /// precedes it in the input and has the same key.
    Overtaken,
}

impl Failure {
    pub(super) fn new(why: &impl ToString) -> Self {
        Self::of(Fault::Failed, why)
    }

    pub(super) fn of(fault: Fault, why: &impl ToString) -> Self {
        Self { why: why.to_string(), fault, outcome: Outcome::NotApplied }
    }
}

/// Classifies a failed request from its last `error` and the combined `outcome` of all attempts. `once` is true if the
/// request is not idempotent.
fn fault(error: &ClientError, once: bool, outcome: Outcome) -> Fault {
    if once && outcome == Outcome::Unknown {
        return Fault::Unknown;
    }
    match error {
        ClientError::Refused {
            error: RequestError::ValueTooLarge { .. } | RequestError::KeyTooLarge { .. }, ..
        } => Fault::TooLarge,
        _ => Fault::Failed,
    }
}

/// The message for a failed step.
fn why(error: &ClientError) -> String {
    match error.refusal() {
        Some(RequestError::WrongType) => format!("{error}: {WRONG_TYPE_ADVICE}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::client::tests::Cluster;
    use crate::records::ndjson::Part;
    use crate::transfer::journal::ItemId;

    #[tokio::test]
    async fn resumed_mixed_item_does_not_expire_a_newer_value() {
        let (cluster, folder) = (Cluster::new(), tempfile::tempdir().expect("a folder"));
        let client = cluster.client().await;
        let writer = Writer {
            client_large: client.clone(),
            client,
            journal: Journal::open(&folder.path().join("journal"), false).expect("open"),
            progress: Progress::new("import", "items", None, true),
            retries: 0,
        };
        let (key, at_ms) = (Bytes::from("k"), Some(4_000_000_000_000));
        for (mixes, current, wanted) in [
            (true, Some(None), None),
            (true, Some(at_ms), at_ms),
            (true, None, at_ms),
            // Without `mixes`, the key can hold only the item's own type, so the value is its partial write.
            (false, Some(None), at_ms),
        ] {
            let item = Item { key: key.clone(), parts: vec![Part::Flag(true)], mixes, expire_at_ms: at_ms };
            cluster
                .world(|world| world.deadlines = current.map(|current| (key.clone(), current)).into_iter().collect());
            let mut pending = writer.journal.take_up(ItemId::new(b"file", b"line")).expect("it is not done");
            writer.journal.note_first(&mut pending).await.expect("noted");
            assert!(matches!(writer.write(pending, Namespace::default(), &item.into(), 1).await, Ok(true)));
            let ends = cluster.world(|world| world.deadlines.get(&key).copied().flatten());
            assert_eq!(ends, wanted, "{mixes} {current:?}");
        }
    }

    #[test]
    fn unknown_outcome_is_distinguished_from_rejection() {
        let refused = |error: RequestError| ClientError::Refused {
            outcome: error.outcome(),
            error,
            op_id: None,
            receipt: Box::default(),
            attempts: 1,
        };
        let expired = refused(RequestError::OpIdExpired { window_ms: 600_000 });
        let large = refused(RequestError::ValueTooLarge { size: 2, limit: 1 });
        let no_reply = ClientError::NoAnswer {
            last: "silence".into(),
            waited_ms: 1,
            outcome: Outcome::Unknown,
            op_id: None,
            attempts: 1,
        };
        for (error, once, outcome, wanted) in [
            (&expired, true, Outcome::NotApplied, Fault::Failed),
            (&expired, true, Outcome::Unknown, Fault::Unknown),
            (&expired, false, Outcome::Unknown, Fault::Failed),
            (&large, true, Outcome::NotApplied, Fault::TooLarge),
            (&no_reply, true, Outcome::Unknown, Fault::Unknown),
            (&no_reply, false, Outcome::Unknown, Fault::Failed),
        ] {
            assert_eq!(fault(error, once, outcome), wanted, "{error}");
        }
        let wrong_type = why(&refused(RequestError::WrongType));
        assert!(
            wrong_type.starts_with("Operation against a key") && wrong_type.contains(r#""mixes":true"#),
            "{wrong_type}"
        );
        assert_eq!(why(&large), large.to_string());
    }
}
