//! Exports keys as NDJSON records that import can read (see `records::ndjson`).
//!
//! The export scans all partitions and reads several keys concurrently at the requested consistency level. It is not a
//! snapshot: concurrent writes may or may not be included. Collections are streamed one page at a time, so records
//! of different keys may interleave. A key that cannot be read is reported and omitted, except for pages already
//! written.
//!
//! A key may hold several types after writes on both sides of a network partition (`TYPE` reports only the first). Each
//! type is exported, and import combines them again. Their records share one expiry, the latest of the types' expiries.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::overload::OverloadQueue;
use crate::admin::lock::FolderLock;
use crate::admin::progress::Progress;
use crate::admin::{CliError, format};
use crate::client::{Client, ClientError, ErrorKind};
use crate::data::id::Namespace;
use crate::data::list::End;
use crate::data::op::{Key, Reply, RequestError};
use crate::data::sorted::Selection;
use crate::data::stream::StreamOp;
use crate::data::types::Type;
use crate::node::stream_copy::{Piece, StreamReader};
use crate::records::ndjson::{Item, Part};
use crate::records::record::{ListPart, Record};
use crate::wire::message::{GLANCE, PAGE_PLACES};

/// The number of keys requested per scan page.
const PAGE_KEYS: u32 = 512;
/// The maximum number of times that a key is re-read because its type changed during the export.
const CHANGES_MAX: usize = 3;
/// The number of keys that an export reports individually for each kind of warning; further keys are only counted.
const REPORTED_MAX: u64 = 20;

/// The settings of an export.
pub(crate) struct ExportOptions {
    /// The output file; `None` for standard output.
    pub out: Option<PathBuf>,
    /// Only keys with this prefix are exported.
    pub prefix: Option<Bytes>,
    /// Only this namespace is exported; `None` for all.
    pub namespace: Option<Namespace>,
    /// The number of keys read concurrently.
    pub concurrency: u16,
    /// Hides the progress display.
    pub quiet: bool,
}

/// The totals of a finished export.
pub(crate) struct ExportReport {
    pub keys: u64,
    pub bytes: u64,
    pub elapsed: Duration,
    /// The number of exported keys that hold values of several types at once, as concurrent writes can cause.
    pub mixed: u64,
    /// The number of keys that could not be read. The export is complete only if this is zero.
    pub unread: u64,
    /// The file that holds the output of an incomplete export.
    pub partial: Option<PathBuf>,
}

/// Exports the cluster's keys at the client's consistency level.
pub(crate) async fn run(client: &Client, options: ExportOptions) -> Result<ExportReport, CliError> {
    let (sender, lines) = mpsc::channel(usize::from(options.concurrency));
    let mut export = Export {
        progress: Progress::new("export", "keys", None, options.quiet),
        out: Destination::open(options.out)?,
        reading: JoinSet::new(),
        lines,
        unread: 0,
        mixed: 0,
    };
    let queue = Arc::new(OverloadQueue::default());
    // The mutex lets a closure that the queue calls repeatedly advance the scan.
    let scan = &Mutex::new(match options.namespace {
        Some(namespace) => client.in_namespace(namespace).scan(PAGE_KEYS),
        None => client.scan_every_namespace(PAGE_KEYS),
    });
    while let Some(page) = queue.run(|| async move { scan.lock().await.next_page().await }).await? {
        for (key, kind) in page {
            if options.prefix.as_ref().is_some_and(|prefix| !key.bytes.starts_with(prefix)) {
                continue;
            }
            // Drain finished reads before starting another, so that memory use is bounded by the concurrency.
            while export.reading.len() >= usize::from(options.concurrency) {
                export.write_next().await?;
            }
            let (client, queue, sender) = (client.in_namespace(key.namespace), queue.clone(), sender.clone());
            export.reading.spawn(async move {
                let read = read(&client, &queue, &key.bytes, kind, &sender).await;
                (key, read)
            });
        }
    }
    // Drop the last sender outside the tasks, so that the channel closes when they finish.
    drop(sender);
    while export.write_next().await? {}
    let Export { out, progress, unread, mixed, .. } = export;
    let partial = out.close(unread == 0)?;
    Ok(ExportReport {
        keys: progress.items(),
        bytes: progress.bytes(),
        elapsed: progress.elapsed(),
        mixed,
        unread,
        partial,
    })
}

/// The state of a running export.
struct Export {
    /// One task per key being read. A task finishes after sending all of its key's lines.
    reading: JoinSet<(Key, Result<Sent, ClientError>)>,
    lines: mpsc::Receiver<String>,
    out: Destination,
    progress: Progress,
    /// The number of keys that could not be read.
    unread: u64,
    /// The number of exported keys that hold values of several types at once, as concurrent writes can cause.
    mixed: u64,
}

impl Export {
    /// Writes the next available line or accounts for one finished key. Returns false when no work remains.
    async fn write_next(&mut self) -> Result<bool, CliError> {
        let read = tokio::select! {
            // Prefer lines: finishing a key starts another read, so unwritten lines would otherwise pile up.
            biased;
            Some(line) = self.lines.recv() => return self.out.write(&line).map(|()| true),
            Some(read) = self.reading.join_next() => read,
            else => return Ok(false),
        };
        let (key, read) = read.map_err(|error| CliError::failed(format!("the task reading a key failed: {error}")))?;
        match read {
            Ok(Sent { bytes: 0, .. }) => {}
            Ok(Sent { bytes, kinds }) => {
                if kinds > 1 {
                    self.warn(self.mixed, &key, &format!("holds values of {kinds} types"), "hold several types");
                    self.mixed += 1;
                }
                self.progress.advance(bytes);
            }
            Err(error) => {
                self.warn(self.unread, &key, &error.to_string(), "cannot be read");
                self.unread += 1;
            }
        }
        Ok(true)
    }

    /// Prints `warning` for `key`, unless `earlier`, the number of previous warnings of this kind, has reached
    /// [`REPORTED_MAX`]. `category` completes the final message, "further keys that ... are only counted".
    fn warn(&self, earlier: u64, key: &Key, warning: &str, category: &str) {
        if earlier < REPORTED_MAX {
            let place = if key.namespace.0 == 0 { String::new() } else { format!(" in database {}", key.namespace.0) };
            self.progress.say(&format!("export: {}{place}: {warning}", format::text(&key.bytes)));
        } else if earlier == REPORTED_MAX {
            self.progress.say(&format!("export: further keys that {category} are only counted"));
        }
    }
}

/// The totals for one exported key: the bytes written and the number of data types.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    /// The size of the lines exported for the key. Zero if the key was deleted or expired after the scan listed it.
    bytes: u64,
    kinds: usize,
}

/// A part of a value, unless the value is absent, and the cursor of the next part.
type Page = (Option<Content>, Option<Cursor>);

enum Content {
    Part(Part),
    List(ListPart),
    Stream(Piece),
}

/// The start of a page.
#[derive(Clone, Default)]
struct Cursor {
    /// The cursor of a scan in hash order or, in a list, the number of elements read so far.
    position: u64,
    /// The cursor of a list.
    after: Option<Bytes>,
    stream: StreamReader,
}

impl Cursor {
    fn at(position: u64) -> Self {
        Self { position, ..Self::default() }
    }
}

/// Reads the current value of `key` and sends it to `lines` as records. `listed` is the type that the scan reported.
async fn read(
    client: &Client,
    queue: &OverloadQueue,
    key: &Bytes,
    listed: Type,
    lines: &mpsc::Sender<String>,
) -> Result<Sent, ClientError> {
    let (mut kind, mut changes) = (listed, 0);
    let (first, held) = loop {
        let (first, held) = tokio::join!(
            queue.run(move || page(client, key, kind, Cursor::default())),
            queue.run(move || client.types(key))
        );
        let held = held?.value;
        match first {
            Err(error) if is_wrong_type(&error) && changes < CHANGES_MAX => {}
            first => break (first?, held),
        }
        changes += 1;
        match held.first() {
            Some(now) => kind = *now,
            None => return Ok(Sent::default()),
        }
    };
    let has_other_fields = held.iter().any(|one| *one != kind && one.is_stored_in_fields());
    let mut kinds = kinds_to_export(kind, held);
    let has_fields = kinds.iter().any(|one| one.is_stored_in_fields());
    if has_fields && (has_other_fields || may_hide_types(&first)) {
        add_hidden_types(client, queue, key, &mut kinds).await?;
    }
    let (mut first, mut sent, mixes) = (Some(first), Sent::default(), kinds.len() > 1);
    for one in kinds {
        let from = if one.is_stored_in_fields() { UNCHECKED_START } else { 0 };
        let begin = match first.take_if(|_| one == kind) {
            Some(first) => first,
            None => match queue.run(move || page(client, key, one, Cursor::at(from))).await {
                // The value of this type was removed after the key's types were read.
                Err(error) if is_wrong_type(&error) => continue,
                begin => begin?,
            },
        };
        let bytes = send(client, queue, key, one, mixes, begin, lines).await?;
        sent.bytes += bytes;
        sent.kinds += usize::from(bytes > 0);
    }
    Ok(sent)
}

/// A cursor that starts a hash scan just after 0. At cursor 0, the read fails with a type error if its first page holds
/// only rows of other types. In practice starting at 1 skips nothing: only one name in 2^53 sorts before it.
const UNCHECKED_START: u64 = 1;

/// Returns true if [`Client::types`], which reads only a key's first rows, may have missed some of the key's types. The
/// argument is the first page of the key's value and the cursor of the next page.
fn may_hide_types((part, next): &Page) -> bool {
    next.is_some()
        || match part {
            Some(Content::List(list)) => list.elements.len() >= GLANCE / 4,
            Some(Content::Part(Part::Hash(pairs))) => {
                pairs.len() >= GLANCE / 4 || pairs.iter().any(|(field, _)| Type::of_field(field) == Type::HyperLogLog)
            }
            _ => true,
        }
}

/// Adds to `kinds` the key's types that [`Client::types`] has missed. Lists, streams, sorted sets and HyperLogLogs are
/// stored as hash rows, and that call reads only the first [`GLANCE`] of those rows.
async fn add_hidden_types(
    client: &Client,
    queue: &OverloadQueue,
    key: &Bytes,
    kinds: &mut Vec<Type>,
) -> Result<(), ClientError> {
    for kind in [Type::Hash, Type::List, Type::Stream, Type::SortedSet, Type::HyperLogLog] {
        if kinds.contains(&kind) {
            continue;
        }
        match queue.run(move || holds(client, key, kind)).await {
            Ok(is_held) => kinds.extend(is_held.then_some(kind)),
            Err(error) if is_wrong_type(&error) => {}
            Err(error) => return Err(error),
        }
    }
    kinds.sort_unstable();
    Ok(())
}

/// Returns true if the key holds a value of type `kind`, which is stored as hash rows.
async fn holds(client: &Client, key: &Bytes, kind: Type) -> Result<bool, ClientError> {
    match kind {
        Type::Hash => has_hash_fields(client, key).await,
        Type::List => client.list_length(key).await.map(|length| length.value > 0),
        Type::Stream => match client.request(key, StreamOp::Exists.into()).await {
            // The user has just run `TYPE`, so only a release without streams denies this, as an unknown operation.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
            exists => exists.map(|exists| exists.value == Reply::Bool(true)),
        },
        Type::SortedSet => client.sorted_range(key, Selection::lowest(1)).await.map(|one| !one.value.is_empty()),
        _ => client.hyperloglog(key).await.map(|sketch| sketch.value.is_some()),
    }
}

async fn has_hash_fields(client: &Client, key: &Bytes) -> Result<bool, ClientError> {
    let mut next = Some(UNCHECKED_START);
    while let Some(from) = next {
        let page = client.hash_page(key, from, PAGE_PLACES).await?.value;
        if !page.items.is_empty() {
            return Ok(true);
        }
        next = page.next;
    }
    Ok(false)
}

/// Returns the types to export for a key, given two separate replies: its value, which had type `read`, and the list
/// `held` of all its types. If `held` lacks `read`, the key changed between the replies. Those types never coexisted,
/// so only `read` is exported.
fn kinds_to_export(read: Type, held: Vec<Type>) -> Vec<Type> {
    if held.contains(&read) { held } else { vec![read] }
}

/// Sends the key's value of type `kind` to `lines` as records, and returns the bytes sent. `first` is the value's first
/// page, already read, and the cursor of the next. `mixes` is true if the key also holds other types.
async fn send(
    client: &Client,
    queue: &OverloadQueue,
    key: &Bytes,
    kind: Type,
    mixes: bool,
    first: Page,
    lines: &mpsc::Sender<String>,
) -> Result<u64, ClientError> {
    // All pages share the key's expiry, so it is read once.
    let deadline = queue.run(move || client.deadline(key)).await?.value;
    let (mut bytes, mut read) = (0, first);
    loop {
        let (content, next) = read;
        let Some(records) = content.and_then(|content| records(key, content, mixes, deadline)) else { break };
        for line in records.into_iter().map(|record| Record { namespace: Some(client.namespace()), ..record }.line()) {
            bytes += line.len() as u64 + 1;
            // A closed channel means that the export has failed and this task is about to be aborted.
            let _ = lines.send(line).await;
        }
        let Some(from) = next else { break };
        read = queue.run(|| page(client, key, kind, from.clone())).await?;
    }
    Ok(bytes)
}

/// Reads the key's value of type `kind`; `None` for an absent string or a flag that is off. For a collection, reads
/// the page at `cursor` and also returns the next page's cursor, if any. Only a first page can fail with a type
/// mismatch.
async fn page(client: &Client, key: &Bytes, kind: Type, cursor: Cursor) -> Result<Page, ClientError> {
    let from = cursor.position;
    let (part, next) = match kind {
        Type::List => return list_page(client, key, cursor).await,
        Type::Stream => return stream_page(client, key, cursor.stream).await,
        Type::String => (client.get(key).await?.value.map(Part::String), None),
        Type::Set => {
            let mut page = client.set_page(key, from, PAGE_PLACES).await?.value;
            page.items.sort_unstable();
            (Some(Part::Set(page.items)), page.next)
        }
        Type::Hash => {
            let mut page = client.hash_page(key, from, PAGE_PLACES).await?.value;
            page.items.sort_unstable();
            (Some(Part::Hash(page.items)), page.next)
        }
        Type::SortedSet => {
            let mut page = client.sorted_page(key, from, PAGE_PLACES).await?.value;
            page.items.sort_unstable_by(|(one, _), (two, _)| one.cmp(two));
            (Some(Part::sorted_set(page.items)), page.next)
        }
        Type::HyperLogLog => (client.hyperloglog(key).await?.value.as_ref().map(Part::hyperloglog), None),
        Type::Siblings => (Some(Part::Siblings(client.siblings(key).await?.value.values)), None),
        Type::Flag => (client.flag(key).await?.value.then_some(Part::Flag(true)), None),
    };
    Ok((part.map(Content::Part), next.map(Cursor::at)))
}

async fn list_page(client: &Client, key: &Bytes, cursor: Cursor) -> Result<Page, ClientError> {
    let offset = if cursor.after.is_some() { cursor.position } else { 0 };
    let page = client.list_page(key, End::Left, cursor.after, PAGE_PLACES).await?.value;
    let next = page.next.map(|after| Cursor { after: Some(after), ..Cursor::at(offset + page.elements.len() as u64) });
    let list = ListPart { elements: page.elements, offset: Some(offset) };
    Ok(((!list.elements.is_empty()).then_some(Content::List(list)), next))
}

async fn stream_page(client: &Client, key: &Bytes, mut stream: StreamReader) -> Result<Page, ClientError> {
    while let Some(op) = stream.request() {
        let reply = client.request(key, op).await?.value;
        let unexpected = |_| ClientError::UnexpectedReply { wanted: "a part of a stream", got: format!("{reply:?}") };
        if let Some(piece) = stream.accept(&reply).map_err(unexpected)? {
            return Ok((Some(Content::Stream(piece)), Some(Cursor { stream, ..Cursor::default() })));
        }
    }
    Ok((None, None))
}

/// Returns true if the read failed because the key now holds only other types.
fn is_wrong_type(error: &ClientError) -> bool {
    matches!(error.refusal(), Some(RequestError::WrongType))
}

/// Builds the records of a page, with the key's expiry, `deadline`, which was read after the value. `mixes` is true if
/// the key also holds other types. An outer `None` in `deadline` means that the key disappeared between the two reads.
/// The result is then `None`, because the value would otherwise be imported without an expiry.
fn records(key: &Bytes, content: Content, mixes: bool, deadline: Option<Option<u64>>) -> Option<Vec<Record>> {
    let item = Item { key: key.clone(), parts: Vec::new(), mixes, expire_at_ms: deadline? };
    Some(match content {
        Content::Part(part) => Item { parts: vec![part], ..item }.pieces().into_iter().map(Record::from).collect(),
        Content::List(list) => vec![Record { list: Some(list), ..item.into() }],
        Content::Stream(piece) => vec![Record { stream: Some(piece), ..item.into() }],
    })
}

/// The output of an export.
enum Destination {
    /// Standard output, a device or a pipe, written directly.
    Stream { what: String, writer: BufWriter<Box<dyn Write>> },
    /// A regular file. Lines go to `part`, which is renamed to `whole` only if the export is complete.
    File { part: PathBuf, whole: PathBuf, writer: BufWriter<File>, _lock: FolderLock },
}

impl Destination {
    fn open(out: Option<PathBuf>) -> Result<Self, CliError> {
        let stream = |what, writer: Box<dyn Write>| Self::Stream { what, writer: BufWriter::new(writer) };
        let Some(out) = out else { return Ok(stream("the standard output".into(), Box::new(io::stdout()))) };
        if std::fs::metadata(&out).is_ok_and(|found| !found.is_file()) {
            let what = format!("writing {}", out.display());
            let file = OpenOptions::new().write(true).open(&out).map_err(CliError::io(what.clone()))?;
            return Ok(stream(what, Box::new(file)));
        }
        // Resolve symbolic links, so that the rename replaces the link's target and not the link.
        let whole = std::fs::canonicalize(&out).unwrap_or(out);
        let mut name = whole.clone().into_os_string();
        name.push(".part");
        let part = PathBuf::from(name);
        let io_error = || CliError::io(format!("writing {}", part.display()));
        // Lock before truncating, because another export may be writing the same file.
        let lock = FolderLock::take(&part).map_err(io_error())?.ok_or_else(|| {
            CliError::failed(format!(
                "another export is writing {}: wait for it to finish, or use another --out",
                part.display()
            ))
        })?;
        let file = File::create(&part).map_err(io_error())?;
        Ok(Self::File { part, whole, writer: BufWriter::with_capacity(1 << 16, file), _lock: lock })
    }

    fn write(&mut self, line: &str) -> Result<(), CliError> {
        match self {
            Self::Stream { what, writer } => {
                writeln!(writer, "{line}").map_err(|error| CliError::Io { what: what.clone(), error })
            }
            Self::File { part, writer, .. } => writeln!(writer, "{line}")
                .map_err(|error| CliError::Io { what: format!("writing {}", part.display()), error }),
        }
    }

    /// Flushes the output. A complete export (`is_complete`) replaces the target file. For an incomplete one, returns
    /// the path of the partial file and leaves the target unchanged.
    fn close(self, is_complete: bool) -> Result<Option<PathBuf>, CliError> {
        match self {
            Self::Stream { what, mut writer } => writer.flush().map(|()| None).map_err(CliError::io(what)),
            // The lock stays in `self`, so it is held until this function returns.
            Self::File { part, whole, writer, .. } => {
                let io_error = || CliError::io(format!("writing {}", part.display()));
                let file = writer.into_inner().map_err(|error| io_error()(error.into_error()))?;
                file.sync_all().map_err(io_error())?;
                if !is_complete {
                    return Ok(Some(part));
                }
                // Keep the permissions of the file being replaced.
                if let Ok(replaced) = std::fs::metadata(&whole) {
                    std::fs::set_permissions(&part, replaced.permissions()).map_err(io_error())?;
                }
                std::fs::rename(&part, &whole).map_err(CliError::io(format!("renaming to {}", whole.display())))?;
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(key: &Bytes, part: Part, mixes: bool, deadline: Option<Option<u64>>) -> Option<Item> {
        Some(records(key, Content::Part(part), mixes, deadline)?.pop()?.item)
    }

    #[test]
    fn only_coexisting_types_are_exported_together() {
        for (read, held, written) in [
            (Type::String, vec![Type::String], vec![Type::String]),
            (Type::Set, vec![Type::String, Type::Set], vec![Type::String, Type::Set]),
            (Type::String, vec![Type::Set, Type::Flag], vec![Type::String]),
            (Type::Hash, vec![], vec![Type::Hash]),
        ] {
            assert_eq!(kinds_to_export(read, held.clone()), written, "{read:?} of {held:?}");
        }
    }

    #[test]
    fn mixed_types_are_marked() {
        let is_marked = |part, mixes| item(&Bytes::from("k"), part, mixes, Some(None)).expect("it is there").mixes;
        for part in [Part::Flag(true), Part::String(Bytes::from("x"))] {
            assert!(is_marked(part.clone(), true) && !is_marked(part, false));
        }
    }

    #[test]
    fn only_a_complete_export_replaces_the_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let whole = folder.path().join("all.ndjson");
        let mut out = Destination::open(Some(whole.clone())).expect("open");
        out.write("{}").expect("written");
        assert!(!whole.exists());
        assert_eq!(out.close(true).expect("closed"), None);
        assert_eq!(std::fs::read_to_string(&whole).expect("there"), "{}\n");

        let mut out = Destination::open(Some(whole.clone())).expect("open");
        out.write("half").expect("written");
        let part = out.close(false).expect("closed").expect("the partial file is kept");
        assert_eq!(std::fs::read_to_string(part).expect("there"), "half\n");
        assert_eq!(std::fs::read_to_string(&whole).expect("there"), "{}\n");
    }

    #[test]
    fn export_is_private_or_keeps_existing_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let whole = folder.path().join("all.ndjson");
        let mode = |path: &PathBuf| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
        let export = || {
            let out = Destination::open(Some(whole.clone())).expect("open");
            assert_eq!(mode(&folder.path().join("all.ndjson.part")), 0o600);
            out.close(true).expect("closed");
            mode(&whole)
        };
        assert_eq!(export(), 0o600);
        std::fs::set_permissions(&whole, PermissionsExt::from_mode(0o640)).expect("ours");
        assert_eq!(export(), 0o640);
    }

    #[test]
    fn two_exports_do_not_write_one_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let whole = folder.path().join("all.ndjson");
        let mut out = Destination::open(Some(whole.clone())).expect("open");
        out.write("{}").expect("written");
        let refused = Destination::open(Some(whole.clone())).err().expect("it is in use").to_string();
        assert!(refused.contains("another export") && refused.contains("--out"), "{refused}");
        out.close(true).expect("closed");
        assert_eq!(std::fs::read_to_string(&whole).expect("there"), "{}\n");
    }

    #[test]
    fn a_device_is_written_to_and_not_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let device = folder.path().join("out");
        std::os::unix::fs::symlink("/dev/null", &device).expect("linked");
        let mut out = Destination::open(Some(device.clone())).expect("open");
        out.write("{}").expect("written");
        out.close(true).expect("closed");
        assert_eq!(std::fs::read_link(&device).expect("still a link"), PathBuf::from("/dev/null"));
        assert_eq!(std::fs::read_dir(folder.path()).expect("there").count(), 1, "no partial file is created");
    }

    #[test]
    fn value_that_expired_during_the_read_is_dropped() {
        let read = |deadline| item(&Bytes::from("k"), Part::Flag(true), false, deadline).map(|item| item.expire_at_ms);
        assert_eq!(read(None), None);
        assert_eq!(read(Some(None)), Some(None));
        assert_eq!(read(Some(Some(5))), Some(Some(5)));
    }
}
