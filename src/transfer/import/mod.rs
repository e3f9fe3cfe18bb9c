//! Imports files as string values and records as typed keys.
//!
//! ```text
//!  sources -> items, read in order -> concurrent writes, limited by count and bytes -> acknowledgement -> journal
//! ```
//!
//! An item is one file or one record. An item that cannot be written (too large, invalid or rejected) is reported and
//! counted, and the import continues. Items with the same key are written in input order (`key_order`). The journal
//! lets a repeated import resume without applying any item twice.

mod decode;
mod key_order;
mod list_ranges;
pub mod sources;
mod stream;
mod writer;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use self::decode::{BYTE_ORDER_MARK, Framing};
use self::key_order::KeyOrder;
use self::list_ranges::ListRanges;
use self::sources::{LINE_BYTES_MAX, Line, Reading, Source, files, is_stdin, key_of, read_line};
use self::writer::{Failure, Fault, MESSAGE_ROOM_BYTES, Writer};
use super::journal::{Ending, ItemId, Journal};
use crate::admin::progress::Progress;
use crate::admin::{CliError, format};
use crate::client::Client;
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::data::path::key_hash;
use crate::host::locks::lock;
use crate::records::ndjson::{Item, Part};
use crate::records::record::Record;
use crate::wire::codec::MESSAGE_BYTES_MAX;

/// The memory budget for items in flight, in KiB. A larger item takes the whole budget and is written alone.
const MEMORY_KIB: u32 = 64 << 10;
/// The largest value that any node configuration accepts.
const VALUE_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64 - MESSAGE_ROOM_BYTES;
/// The number of import items (records or files) reported individually for each kind of failure; further items are only
/// counted.
const REPORTED_MAX: u64 = 20;
/// The message for an item that was not attempted because an earlier item with the same key failed.
const BLOCKED: &str = "not written, because an earlier item with the same key failed; repeat the command to retry both";
/// The message for an item (record or file) that was applied out of order: an earlier run wrote it, but only this run
/// wrote an item that precedes it in the input, has the same key and does not commute with it.
const OVERTAKEN: &str = "skipped because an earlier run imported it, but a preceding item with the same key was \
                         written only now, so the key may hold the wrong value. Check and correct the key; repeating \
                         the command will not fix it";

/// The number of items with each outcome.
#[derive(Default)]
pub(crate) struct Counts {
    pub acknowledged: u64,
    /// The number of items (records or files) skipped because the journal shows that an earlier run imported them.
    pub skipped: u64,
    /// The number of records not written because their expiry had already passed.
    pub expired: u64,
    pub oversize: u64,
    pub failed: u64,
    /// Items not attempted because an earlier item with the same key was not acknowledged.
    pub blocked: u64,
    /// The number of non-idempotent records (counter increments, siblings) that failed but may have been applied.
    pub unknown: u64,
    /// The number of items applied out of order: an earlier run of the import wrote the item, and only this run wrote
    /// an item that precedes it in the input and has the same key. The key may hold the wrong value.
    pub overtaken: u64,
}

/// The reasons why an import has not handled its whole input.
#[derive(Default)]
struct Flags {
    /// Set by Ctrl-C: no further item may start.
    stopped: AtomicBool,
    /// True if Ctrl-C left items of the import unstarted or abandoned.
    interrupted: AtomicBool,
    /// True if some file or directory could not be read.
    unread: AtomicBool,
}

/// The state shared by all in-flight items of an import.
struct Import {
    writer: Writer,
    counts: Mutex<Counts>,
    flags: Flags,
    /// Limits the size of the items held in memory; one permit is 1 KiB.
    memory: Arc<Semaphore>,
    /// Limits the number of items in flight.
    slots: Arc<Semaphore>,
}

/// The input and settings of an import.
pub(crate) struct ImportOptions {
    pub sources: Vec<Source>,
    /// True if the user passed `--format value`, which stores every file as one string, even a file of records.
    pub values_forced: bool,
    /// Prepended to the keys of files that are stored as values.
    pub prefix: String,
    /// The journal path given with `--journal`. That file is not imported, even if it lies inside an imported
    /// directory.
    pub named_journal: Option<PathBuf>,
    /// Whether the journal is kept if the import completes. An incomplete import always keeps it.
    pub on_completion: Ending,
    /// The expected number of items, for the progress display.
    pub total: Option<u64>,
    /// The maximum number of items in flight.
    pub concurrency: u16,
    /// The maximum number of times that a request is retried after a retryable error.
    pub retries: u32,
    /// Hides the progress display.
    pub quiet: bool,
}

/// The totals of a finished import.
pub(crate) struct ImportReport {
    pub counts: Counts,
    /// True if repeating the import would write more items.
    pub is_resumable: bool,
    /// The number of imported records that would count twice if repeated (counter increments, siblings). It is nonzero
    /// only if the import is complete and these records are the reason why its journal was kept.
    pub non_idempotent: u64,
    pub bytes: u64,
    pub elapsed: Duration,
    /// The average throughput, formatted for display.
    pub rate: String,
}

impl ImportReport {
    /// Returns true if the cluster has acknowledged every unexpired record or file, and no key's writes were applied in
    /// an order that conflicts with their order in the input.
    pub(crate) fn is_complete(&self) -> bool {
        !self.is_resumable && self.counts.overtaken == 0
    }
}

/// Imports all items and closes the clients and the journal. `client_large` must have its own connections; it carries
/// the items that may exceed a node's frame limit. Both clients must have called [`Client::learn_time`]. Files, and
/// records that name no namespace, go to the namespace of `client`.
///
/// Ctrl-C stops the import after the items in flight; a second Ctrl-C stops it immediately.
pub(crate) async fn run(
    client: Client,
    client_large: Client,
    journal: Journal,
    options: &ImportOptions,
) -> Result<ImportReport, CliError> {
    let progress = Progress::new("import", "items", options.total, options.quiet);
    let import = Arc::new(Import {
        writer: Writer { client, client_large, journal, progress, retries: options.retries },
        counts: Mutex::default(),
        flags: Flags::default(),
        memory: Arc::new(Semaphore::new(MEMORY_KIB as usize)),
        slots: Arc::new(Semaphore::new(usize::from(options.concurrency))),
    });
    let mut in_flight = InFlight::default();
    let read = tokio::select! {
        read = read_all(&import, options, &mut in_flight) => read,
        _ = tokio::signal::ctrl_c() => {
            import.stop();
            import.flags.interrupted.store(true, Ordering::Relaxed);
            Ok(())
        }
    };
    let is_read =
        read.is_ok() && !import.flags.stopped.load(Ordering::Relaxed) && !import.flags.unread.load(Ordering::Relaxed);
    in_flight.end(&import).await;
    let counts = std::mem::take(&mut *lock(&import.counts));
    let Import { writer, flags, .. } = Arc::into_inner(import).expect("all tasks have ended and dropped their share");
    writer.progress.finish();
    writer.client.close();
    writer.client_large.close();
    let missing = counts.failed + counts.blocked + counts.oversize + counts.unknown;
    let mut report = ImportReport {
        counts,
        is_resumable: read.is_err() || missing > 0 || flags.interrupted.load(Ordering::Relaxed),
        non_idempotent: 0,
        bytes: writer.progress.bytes(),
        elapsed: writer.progress.elapsed(),
        rate: writer.progress.rate(),
    };
    if is_read {
        writer.journal.forget_unmet().await?;
    }
    let ending = if report.is_complete() { options.on_completion } else { Ending::Open };
    report.non_idempotent = writer.journal.close(ending)?;
    read.map(|()| report)
}

/// Reads all sources in order and starts writing each item. An I/O error in a file of records ends the import. Other
/// failures, such as an invalid record or an unreadable file that would become one value, are reported and counted.
async fn read_all(import: &Arc<Import>, options: &ImportOptions, in_flight: &mut InFlight) -> Result<(), CliError> {
    for Source { path, reading, .. } in &options.sources {
        match reading {
            Reading::Records => {
                let name = if is_stdin(path) { "standard input".into() } else { path.to_string_lossy() };
                read_records(import, path, in_flight).await.map_err(CliError::io(format!("reading {name}")))?;
            }
            Reading::Values => {
                for found in files(path, options.named_journal.as_deref()) {
                    match found {
                        Ok(file) => read_file(import, options, &file, in_flight).await,
                        Err((path, error)) => import.fail_to_read(&path.display().to_string(), &error, 0),
                    }
                }
            }
        }
    }
    Ok(())
}

async fn read_file(import: &Arc<Import>, options: &ImportOptions, path: &Path, in_flight: &mut InFlight) {
    let label = path.display().to_string();
    let size = match tokio::fs::metadata(path).await {
        Ok(metadata) => metadata.len(),
        Err(error) => return import.fail_to_read(&label, &error, 0),
    };
    if size > VALUE_BYTES_MAX {
        let why = format!("the file has {}, which is too large for one value", format::bytes(size));
        return import.fail(&label, &Failure::of(Fault::TooLarge, &why), size);
    }
    let reservation = import.reserve(size).await;
    match tokio::fs::read(path).await {
        Ok(value) => {
            let key = key_of(&options.prefix, path);
            // Without the suffix, a one-line file would have the same ID as its record and be skipped if an earlier run
            // had imported it as a record.
            let suffix = if options.values_forced { "\0value" } else { "" };
            let namespace = import.writer.client.namespace();
            let id = ItemId::new(&[&key[..], suffix.as_bytes(), id_suffix(namespace).as_bytes()].concat(), &value);
            let parts = vec![Part::String(Bytes::from(value))];
            let item = Item { key, parts, mixes: false, expire_at_ms: None };
            import.start(label, id, (namespace, item.into()), size, reservation, in_flight).await;
        }
        Err(error) => import.fail_to_read(&label, &error, size),
    }
}

async fn read_records(import: &Arc<Import>, path: &Path, in_flight: &mut InFlight) -> io::Result<()> {
    let file = if is_stdin(path) { File::from(io::stdin().as_fd().try_clone_to_owned()?) } else { File::open(path)? };
    let (framing, mut lines) = stream::open(file).await?;
    in_flight.lists.next_source();
    let source = path.to_string_lossy();
    let default_namespace = import.writer.client.namespace();
    let (mut has_valid, mut has_invalid) = (false, false);
    for number in 1_u64.. {
        let label = match framing {
            Framing::Lines => format!("{source}:{number}"),
            Framing::Json => format!("{source}: record {number}"),
        };
        let line = match read_line(&mut lines, LINE_BYTES_MAX).await? {
            Line::End => break,
            Line::TooLong(bytes) => {
                let why = format!("the line has {}, which is too long for one record", format::bytes(bytes));
                import.fail(&label, &Failure::of(Fault::TooLarge, &why), bytes);
                continue;
            }
            Line::Text(line) => line,
        };
        let size = line.len() as u64;
        match parse_line(&line) {
            Ok(None) => {}
            Ok(Some((text, record))) => {
                has_valid = true;
                let reservation = import.reserve(size).await;
                // The ID covers the text, and with it a namespace that the record names.
                let suffix = if record.namespace.is_some() { String::new() } else { id_suffix(default_namespace) };
                let id = record_id(&import.writer.journal, &format!("{source}{suffix}"), text);
                let namespace = record.namespace.unwrap_or(default_namespace);
                import.start(label, id, (namespace, record), size, reservation, in_flight).await;
            }
            Err(why) => {
                has_invalid = true;
                import.fail(&label, &Failure::new(&why), size);
            }
        }
    }
    if has_invalid && !has_valid && !is_stdin(path) {
        let advice =
            format!("import: {source} has no valid records; to store the file as one value, use --format value");
        import.writer.progress.say(&advice);
    }
    Ok(())
}

/// Returns a suffix that is hashed into an item's journal ID, so that the item has a different ID in each namespace.
fn id_suffix(namespace: Namespace) -> String {
    if namespace == Namespace::default() { String::new() } else { format!("\0db {}", namespace.0) }
}

/// Parses one line and returns its text and its record, or `None` if the line is blank.
fn parse_line(line: &[u8]) -> Result<Option<(&str, Record)>, String> {
    let text = std::str::from_utf8(line).map_err(|_| "the line is not valid UTF-8: save the file as UTF-8")?;
    // Concatenating files leaves their byte order marks at the start of later lines.
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    if text.trim().is_empty() {
        return Ok(None);
    }
    match Record::parse(text) {
        Ok(record) => Ok(Some((text, record))),
        Err(why) if text.trim().contains('\r') => Err(format!("{why} (lines must end with LF or CRLF, not CR alone)")),
        Err(why) => Err(why),
    }
}

/// Returns the ID under which the journal tracks the record `line` of the file `source`. The ID hashes a trailing `\r`
/// too, so if the journal knows the record only with the other line ending (LF or CRLF), that ID is returned. Otherwise
/// an editor that changes the line endings between runs of the import would make counters count twice.
fn record_id(journal: &Journal, source: &str, line: &str) -> ItemId {
    let id = ItemId::new(source.as_bytes(), line.as_bytes());
    if journal.before().is_none() || journal.contains(id) {
        return id;
    }
    let other = line.strip_suffix('\r').map_or_else(|| format!("{line}\r"), str::to_owned);
    let other = ItemId::new(source.as_bytes(), other.as_bytes());
    if journal.contains(other) { other } else { id }
}

/// The write tasks in flight and their ordering constraints.
#[derive(Default)]
struct InFlight {
    tasks: JoinSet<()>,
    order: KeyOrder,
    /// Maps the hash of each key that this run has written to whether any of those writes overwrote data, and so
    /// depends on write order. Maintained only while the journal has completed items left to skip.
    written: HashMap<u64, bool>,
    lists: ListRanges,
}

fn hash_of(namespace: Namespace, record: &Record) -> u64 {
    key_hash(&Key { namespace, bytes: record.item.key.clone() })
}

impl InFlight {
    fn note_written(&mut self, namespace: Namespace, record: &Record) {
        *self.written.entry(hash_of(namespace, record)).or_default() |= record.order_matters();
    }

    /// Returns true if `record`, which is skipped because an earlier run of the import wrote it, is now out of order:
    /// this run has written an item that precedes it in the input, has the same key, and does not commute with it.
    /// Additions (increments, set members, siblings) commute with each other.
    fn is_overtaken(&self, namespace: Namespace, record: &Record) -> bool {
        self.written.get(&hash_of(namespace, record)).is_some_and(|matters| *matters || record.order_matters())
    }

    /// Waits for all tasks in flight. The second Ctrl-C of the import aborts them.
    async fn end(&mut self, import: &Import) {
        loop {
            tokio::select! {
                () = async { while self.tasks.join_next().await.is_some() {} } => return,
                _ = tokio::signal::ctrl_c() => {
                    if !import.stop() {
                        import.flags.interrupted.store(true, Ordering::Relaxed);
                        return self.tasks.shutdown().await;
                    }
                }
            }
        }
    }
}

impl Import {
    /// Prevents further items from starting. Returns false if the import was already stopped.
    fn stop(&self) -> bool {
        let is_new = !self.flags.stopped.swap(true, Ordering::Relaxed);
        if is_new {
            self.writer.progress.say("import: stopping after the requests in flight (press Ctrl-C again to exit now)");
        }
        is_new
    }

    /// Waits until the memory budget has capacity for an item of `bytes` bytes, and reserves it.
    async fn reserve(&self, bytes: u64) -> OwnedSemaphorePermit {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(1, MEMORY_KIB);
        self.memory.clone().acquire_many_owned(kib).await.expect("the semaphore is never closed")
    }

    /// Starts a task that writes the item, unless the journal shows that it was already imported. `label` identifies
    /// the item in messages.
    async fn start(
        self: &Arc<Self>,
        label: String,
        id: ItemId,
        (namespace, record): (Namespace, Record),
        size: u64,
        reservation: OwnedSemaphorePermit,
        in_flight: &mut InFlight,
    ) {
        let conflict =
            record.list.as_ref().and_then(|list| in_flight.lists.admit(hash_of(namespace, &record), list).err());
        let conflict = conflict
            .or_else(|| in_flight.lists.admit_stream(hash_of(namespace, &record), record.stream.as_ref()?).err());
        let Some(pending) = self.writer.journal.take_up(id) else {
            if in_flight.is_overtaken(namespace, &record) && !self.writer.has_ended(&record.item) {
                return self.fail(&label, &Failure::of(Fault::Overtaken, &OVERTAKEN), size);
            }
            lock(&self.counts).skipped += 1;
            return self.writer.progress.advance(size);
        };
        if self.writer.journal.knows_more() && !self.writer.has_ended(&record.item) {
            in_flight.note_written(namespace, &record);
        }
        let slot = self.slots.clone().acquire_owned().await.expect("the semaphore is never closed");
        // Reap finished tasks so that the set stays small.
        while in_flight.tasks.try_join_next().is_some() {}
        let mut ticket = in_flight.order.enqueue(&hash_of(namespace, &record).to_be_bytes());
        let import = self.clone();
        in_flight.tasks.spawn(async move {
            let (_slot, _reservation) = (slot, reservation);
            if !ticket.wait(&import.flags.stopped).await {
                import.flags.interrupted.store(true, Ordering::Relaxed);
                return;
            }
            let written = if ticket.follows_a_failure() {
                Err(Failure::of(Fault::Blocked, &BLOCKED))
            } else if let Some(conflict) = conflict {
                Err(Failure::new(&conflict))
            } else {
                import.writer.write(pending, namespace, &record, size).await
            };
            match written {
                Ok(written) => {
                    match written {
                        true => lock(&import.counts).acknowledged += 1,
                        false => lock(&import.counts).expired += 1,
                    }
                    import.writer.progress.advance(size);
                }
                Err(failure) => {
                    ticket.fail();
                    import.fail(&label, &failure, size);
                }
            }
        });
    }

    /// Reports an unreadable file or directory. The journal must then keep the entries that match no item of this run's
    /// input, because they may belong to that file.
    fn fail_to_read(&self, label: &str, error: &io::Error, size: u64) {
        self.flags.unread.store(true, Ordering::Relaxed);
        self.fail(label, &Failure::new(error), size);
    }

    fn fail(&self, label: &str, failure: &Failure, size: u64) {
        let Failure { why, fault, .. } = failure;
        let mut counts = lock(&self.counts);
        let (counter, what) = match fault {
            Fault::TooLarge => (&mut counts.oversize, "oversized items"),
            Fault::Failed => (&mut counts.failed, "failures"),
            Fault::Blocked => (&mut counts.blocked, "blocked items"),
            Fault::Unknown => (&mut counts.unknown, "items of unknown outcome"),
            Fault::Overtaken => (&mut counts.overtaken, "out-of-order items"),
        };
        let earlier = std::mem::replace(counter, *counter + 1);
        drop(counts);
        if *fault == Fault::Unknown {
            // Report every such item, because the user may need to check its key.
            self.writer.progress.say(&format!("import: {label}: {why}; it may have been applied"));
        } else if earlier < REPORTED_MAX {
            self.writer.progress.say(&format!("import: {label}: {why}"));
        } else if earlier == REPORTED_MAX {
            self.writer.progress.say(&format!("import: further {what} are only counted"));
        }
        self.writer.progress.advance(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_item_is_overtaken_only_by_a_non_commuting_write() {
        let item = |line: &str| Record::parse(line).expect(line);
        let [string, counter, other] =
            [r#"{"key":"n","string":"10"}"#, r#"{"key":"n","counter":5}"#, r#"{"key":"other","counter":5}"#].map(item);
        for (written, skipped, wanted) in [
            (&string, &counter, true),
            (&counter, &string, true),
            (&string, &string, true),
            (&counter, &counter, false),
            (&string, &other, false),
        ] {
            let mut in_flight = InFlight::default();
            in_flight.note_written(Namespace(1), written);
            assert!(!in_flight.is_overtaken(Namespace(2), skipped));
            assert_eq!(in_flight.is_overtaken(Namespace(1), skipped), wanted, "{written:?} {skipped:?}");
        }
    }
}
