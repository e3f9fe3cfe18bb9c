//! The import journal: records acknowledged items so that a repeated import resumes without applying any twice.
//!
//! An item is one record or one file, written by one or more requests called steps. Counter increments and sibling
//! writes are not idempotent, so their operation IDs are synced to the journal before they are sent, and a resumed
//! import retries with the same IDs.
//!
//! ```text
//!  tidewater-import 2
//!  name <item> <number> <step> <op id>  the operation ID of a non-idempotent step; synced before the step is sent
//!  from <item> <number> <step>          earlier steps were acknowledged; this one was rejected and needs a new ID
//!  done <item> [<number>]               all steps were acknowledged; a number marks the item as non-idempotent
//!  first <item>                         the key did not exist when the item began; synced before any step is sent
//!  void <item>                          cancels `first`: no step of the item was applied
//!  gone <item>                          a completed idempotent item is no longer in the input
//! ```
//!
//! The file is append-only. After a complete import it is deleted, unless it contains a non-idempotent item. In that
//! case the whole file is kept, because repeating that item would count it twice, and repeating a string before it
//! would reset the counter. Queued lines share one write and at most one fsync. A torn last line is truncated on open.
//! Lines lost in a crash cause repeated requests but never a double count, because an operation ID that was not synced
//! was never sent.
//!
//! Items are identified by source and content, not by position, so lines may be added to or removed from the input
//! between runs. If N identical items were completed, the first N are skipped; `<number>` distinguishes identical items
//! that have operation IDs. An idempotent item marked `gone` is imported again if it reappears, whereas non-idempotent
//! items are remembered permanently. Entries from earlier runs are held in memory, at about 40 bytes per item; entries
//! from the current run are not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::UNIX_EPOCH;

use tokio::sync::oneshot;

use crate::admin::CliError;
use crate::admin::lock::FolderLock;
use crate::data::id::{OpId, hash64, mix64};

const HEADER: &str = "tidewater-import 2";
/// The header of journal version 1, which identified items by position and cannot be resumed.
const HEADER_V1: &str = "tidewater-import 1";
/// The prefix of the header in every journal version.
const MAGIC: &[u8] = b"tidewater-import ";
/// An upper bound on the length of a valid journal line.
const LINE_BYTES_MAX: u64 = 256;
/// Capacity of the queue of lines for the writer thread.
const WAITING_MAX: usize = 4_096;

/// A 128-bit hash of an import item's source and content, which identifies the item in the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ItemId(u128);

impl ItemId {
    /// Hashes an item. `source` is the input path for a record, or the key for a file stored as a value. Changing
    /// `content` yields a different ID.
    pub fn new(source: &[u8], content: &[u8]) -> Self {
        let word = |bytes: &[u8]| {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            u64::from_le_bytes(word)
        };
        let seed = hash64(source) ^ content.len() as u64;
        // Two different 64-bit hashes are combined, because a single one could collide among a billion lines.
        let low = content.chunks(8).fold(seed, |hash, bytes| mix64(hash ^ word(bytes)));
        let high = mix64(seed) ^ hash64(content);
        Self(u128::from(high) << 64 | u128::from(low))
    }
}

/// The progress of an item that has not been completely imported yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingItem {
    item: ItemId,
    /// A serial number that distinguishes this item from others with identical source and content in the journal.
    /// `None` until the item's first operation ID is recorded.
    number: Option<u64>,
    next_step: u32,
    /// The operation ID of the item's next request (index `next_step`), if an earlier run of the import may have sent
    /// that request.
    name: Option<OpId>,
    is_first: bool,
}

impl PendingItem {
    /// The index of the first step (request) of this item that has not been acknowledged.
    pub fn next_step(&self) -> u32 {
        self.next_step
    }

    /// Returns true if the key did not exist when the import began to write this item, in this run or an earlier one.
    /// The key's current value may then be a partial write of this item.
    pub fn is_first(&self) -> bool {
        self.is_first
    }
}

/// A summary of the work that earlier runs of the same import recorded in its journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EarlierRuns {
    /// The number of items (records or files) that earlier runs of the import completed.
    pub items: u64,
    /// The journal's last modification time, in milliseconds since the Unix epoch.
    pub written_ms: u64,
}

/// An open import journal, locked against other imports.
pub struct Journal {
    path: PathBuf,
    before: Option<EarlierRuns>,
    earlier: Mutex<Earlier>,
    next_number: AtomicU64,
    notes: SyncSender<Note>,
    writer: JoinHandle<io::Result<()>>,
    _lock: FolderLock,
}

struct Note {
    line: String,
    /// Notified once the line has been synced to disk.
    on_disk: Option<oneshot::Sender<()>>,
}

impl Journal {
    /// Opens or creates the journal at `path`. If `afresh` is true, its existing entries are discarded.
    pub fn open(path: &Path, afresh: bool) -> Result<Self, CliError> {
        let io_error = |what: &str| CliError::io(format!("{what} the journal {}", path.display()));
        let lock = FolderLock::take(path).map_err(io_error("opening"))?.ok_or_else(|| {
            CliError::failed(format!(
                "another import is using the journal {}: wait for it to finish, or use another --journal",
                path.display()
            ))
        })?;
        let mut file = OpenOptions::new().read(true).write(true).open(path).map_err(io_error("opening"))?;
        let written = file.metadata().and_then(|found| found.modified()).map_err(io_error("opening"))?;
        let written_ms = written.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let (earlier, complete_bytes) = load(&file, afresh).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => CliError::failed(format!(
                "{} is not an import journal ({error}): use another --journal, or move the file",
                path.display()
            )),
            io::ErrorKind::Unsupported => outdated(path),
            _ => io_error("reading")(error),
        })?;
        file.set_len(complete_bytes).and_then(|()| file.seek(SeekFrom::End(0))).map_err(io_error("truncating"))?;
        if complete_bytes == 0 {
            writeln!(file, "{HEADER}").map_err(io_error("creating"))?;
        }
        let (notes, waiting) = sync_channel(WAITING_MAX);
        let writer = std::thread::Builder::new().name("journal".into()).spawn(move || write(file, &waiting));
        let writer = writer.map_err(io_error("writing"))?;
        Ok(Self {
            path: path.to_owned(),
            before: earlier.is_something().then(|| EarlierRuns { items: earlier.items_done(), written_ms }),
            next_number: AtomicU64::new(earlier.next_number),
            earlier: Mutex::new(earlier),
            notes,
            writer,
            _lock: lock,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Summarises the earlier runs of this import; `None` if the journal held no progress when it was opened.
    pub fn before(&self) -> Option<EarlierRuns> {
        self.before
    }

    /// Returns true if some items completed by earlier runs have not yet been seen in this run's input.
    pub fn knows_more(&self) -> bool {
        let earlier = self.earlier();
        !earlier.done.is_empty() || !earlier.counted.is_empty()
    }

    /// Returns true if an earlier run of the import recorded an occurrence of `item` that [`take_up`](Self::take_up)
    /// has not yet matched to this run's input.
    pub(crate) fn contains(&self, item: ItemId) -> bool {
        let earlier = self.earlier();
        earlier.done.contains_key(&item)
            || earlier.counted.contains_key(&item)
            || earlier.first.contains(&item)
            || earlier.begun.range((item, 0)..=(item, u64::MAX)).next().is_some()
    }

    /// Matches one occurrence of `item` in the input to the journal's entries, each of which is used only once. Returns
    /// the item's progress, or `None` if an earlier run of the import completed it and it must be skipped.
    pub fn take_up(&self, item: ItemId) -> Option<PendingItem> {
        self.earlier().take_up(item)
    }

    fn earlier(&self) -> MutexGuard<'_, Earlier> {
        self.earlier.lock().expect("nothing that can panic happens under the lock")
    }

    /// Returns the operation ID for the item's non-idempotent request at index `step`, and whether that ID is new. An
    /// ID recorded by an earlier run of the import is reused; otherwise `new` is synced to the journal before this
    /// method returns.
    pub async fn name(&self, pending: &mut PendingItem, step: u32, new: OpId) -> Result<(OpId, bool), CliError> {
        if let Some(op_id) = pending.name.take().filter(|_| pending.next_step == step) {
            return Ok((op_id, false));
        }
        let number = *pending.number.get_or_insert_with(|| self.next_number.fetch_add(1, Ordering::Relaxed));
        self.note_on_disk(format!("name {:032x} {number} {step} {new}\n", pending.item.0)).await?;
        Ok((new, true))
    }

    /// Durably records that the item's key did not exist before the item's first write request was sent.
    pub async fn note_first(&self, pending: &mut PendingItem) -> Result<(), CliError> {
        pending.is_first = true;
        self.note_on_disk(format!("first {:032x}\n", pending.item.0)).await
    }

    /// Cancels the entry of [`note_first`](Self::note_first) because none of the item's writes was applied. A resumed
    /// import then knows that any value under the item's key was written by another client.
    pub async fn void_first(&self, pending: &PendingItem) -> Result<(), CliError> {
        self.note(Note { line: format!("void {:032x}\n", pending.item.0), on_disk: None }).await
    }

    /// Records that the item's request at index `step` was definitely not applied and needs a new operation ID, and
    /// that all its earlier requests were acknowledged.
    pub async fn note_refused(&self, pending: &PendingItem, step: u32) -> Result<(), CliError> {
        // An item without operation IDs is idempotent so far, so all its steps can be repeated.
        let Some(number) = pending.number else { return Ok(()) };
        self.note(Note { line: format!("from {:032x} {number} {step}\n", pending.item.0), on_disk: None }).await
    }

    /// Records that every write request of the item was acknowledged.
    pub async fn note_done(&self, pending: &PendingItem) -> Result<(), CliError> {
        let number = pending.number.map(|number| format!(" {number}")).unwrap_or_default();
        self.note(Note { line: format!("done {:032x}{number}\n", pending.item.0), on_disk: None }).await
    }

    /// Forgets completed idempotent items that were absent from this run's input, so that they are imported again if
    /// they reappear. Call this only after all input has been read.
    pub async fn forget_unmet(&self) -> Result<(), CliError> {
        let absent = std::mem::take(&mut self.earlier().done);
        for (item, count) in absent {
            for _ in 0..count {
                self.note(Note { line: format!("gone {:032x}\n", item.0), on_disk: None }).await?;
            }
        }
        Ok(())
    }

    async fn note_on_disk(&self, line: String) -> Result<(), CliError> {
        let (on_disk, written) = oneshot::channel();
        self.note(Note { line, on_disk: Some(on_disk) }).await?;
        written.await.map_err(|_| self.broken())
    }

    async fn note(&self, mut note: Note) -> Result<(), CliError> {
        loop {
            match self.notes.try_send(note) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(back)) => note = back,
                Err(TrySendError::Disconnected(_)) => return Err(self.broken()),
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    fn broken(&self) -> CliError {
        CliError::failed(format!("the journal {} cannot be written any more; is the disk full?", self.path.display()))
    }

    /// Flushes queued lines, then keeps or deletes the file according to `ending`. For [`Ending::Settled`], returns the
    /// number of completed non-idempotent items; otherwise returns 0.
    pub fn close(self, ending: Ending) -> Result<u64, CliError> {
        // The remaining fields, including the lock, are dropped when this function returns.
        let Self { path, notes, writer, .. } = self;
        drop(notes);
        let written = writer.join().unwrap_or_else(|_| Err(io::Error::other("the writer panicked")));
        written.map_err(CliError::io(format!("writing the journal {}", path.display())))?;
        match ending {
            Ending::Open => Ok(0),
            Ending::Settled => {
                settle(&path).map_err(CliError::io(format!("finalising the journal {}", path.display())))
            }
            Ending::Forgotten => {
                std::fs::remove_file(&path)
                    .map_err(CliError::io(format!("removing the journal {}", path.display())))?;
                Ok(0)
            }
        }
    }
}

/// The caller's choice, at the end of an import, of whether to keep the file that records the import's progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Keep the journal file: the import is incomplete, or the user chose the path with `--journal`.
    Open,
    /// The import is complete. Keep the journal file only if it lists items that would count twice if imported again.
    Settled,
    /// Delete the journal file: the import is complete, and its input was a pipe that cannot be replayed.
    Forgotten,
}

/// Deletes the journal unless it contains non-idempotent items. Returns the number of such items that are complete.
fn settle(path: &Path) -> io::Result<u64> {
    let (mut is_needed, mut items) = (false, 0);
    for line in BufReader::new(File::open(path)?).lines() {
        match read(&line?) {
            None
            | Some(Entry::Done { number: None, .. } | Entry::First { .. } | Entry::Void { .. } | Entry::Gone { .. }) => {
                continue;
            }
            Some(Entry::Done { .. }) => items += 1,
            Some(Entry::Step { .. }) => {}
        }
        is_needed = true;
    }
    if !is_needed {
        std::fs::remove_file(path)?;
    }
    Ok(items)
}

/// Journal entries from earlier runs that this run has not matched to an input item yet.
#[derive(Default)]
struct Earlier {
    /// Completed idempotent items, with the number of occurrences of each.
    done: BTreeMap<ItemId, u64>,
    /// Completed non-idempotent items, with the number of occurrences of each.
    counted: BTreeMap<ItemId, u64>,
    /// Partly imported items that have operation IDs, keyed by item ID and by the serial number that distinguishes
    /// identical items.
    begun: BTreeMap<(ItemId, u64), PendingItem>,
    /// Partly imported items whose key did not exist when the import began to write them.
    first: BTreeSet<ItemId>,
    next_number: u64,
}

impl Earlier {
    fn is_something(&self) -> bool {
        self.items_done() > 0 || !self.begun.is_empty() || !self.first.is_empty()
    }

    fn items_done(&self) -> u64 {
        self.done.values().chain(self.counted.values()).sum()
    }

    fn add(&mut self, entry: Entry) {
        match entry {
            Entry::Step { item, number, step, name } => {
                self.next_number = self.next_number.max(number + 1);
                let pending = PendingItem { item, number: Some(number), next_step: step, name, is_first: false };
                self.begun.insert((item, number), pending);
            }
            Entry::Done { item, number } => {
                self.first.remove(&item);
                let done = match number {
                    Some(number) => {
                        self.next_number = self.next_number.max(number + 1);
                        self.begun.remove(&(item, number));
                        &mut self.counted
                    }
                    None => &mut self.done,
                };
                *done.entry(item).or_insert(0) += 1;
            }
            Entry::First { item } => {
                self.first.insert(item);
            }
            Entry::Void { item } => {
                self.first.remove(&item);
            }
            Entry::Gone { item } => {
                take_one(&mut self.done, item);
            }
        }
    }

    fn take_up(&mut self, item: ItemId) -> Option<PendingItem> {
        if take_one(&mut self.done, item) || take_one(&mut self.counted, item) {
            return None;
        }
        let begun = self.begun.range((item, 0)..=(item, u64::MAX)).next().map(|(at, _)| *at);
        let begun = begun.and_then(|at| self.begun.remove(&at));
        let pending = begun.unwrap_or(PendingItem { item, number: None, next_step: 0, name: None, is_first: false });
        Some(PendingItem { is_first: self.first.remove(&item), ..pending })
    }
}

/// Decrements the occurrence count of `item`. Returns false if no occurrence was left.
fn take_one(items: &mut BTreeMap<ItemId, u64>, item: ItemId) -> bool {
    let Some(count) = items.get_mut(&item) else { return false };
    *count -= 1;
    if *count == 0 {
        items.remove(&item);
    }
    true
}

fn outdated(path: &Path) -> CliError {
    CliError::failed(format!(
        "{} was written by an earlier version of tidewater and cannot be resumed: counters and siblings that were \
         already imported would count again. Resume with that version, or use --afresh to import everything again",
        path.display()
    ))
}

/// Reads a journal and returns its entries and the length in bytes of its complete lines. Fails with `InvalidData` if
/// the file is not a journal, or `Unsupported` if it is a version 1 journal.
fn load(file: &File, afresh: bool) -> io::Result<(Earlier, u64)> {
    let foreign = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let mut reader = BufReader::new(file);
    let (mut earlier, mut complete_bytes) = (Earlier::default(), 0);
    let mut line = Vec::new();
    for number in 1_u64.. {
        line.clear();
        reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        let text = line.strip_suffix(b"\n");
        if number == 1 {
            let is_begun = text.is_none() && HEADER.as_bytes().starts_with(&line);
            if is_begun || (afresh && line.starts_with(MAGIC)) {
                break;
            }
            if text == Some(HEADER_V1.as_bytes()) {
                return Err(io::ErrorKind::Unsupported.into());
            }
            if text != Some(HEADER.as_bytes()) {
                return Err(foreign(format!("it does not begin with \"{HEADER}\"")));
            }
        } else {
            let is_torn = text.is_none() && (line.len() as u64) < LINE_BYTES_MAX;
            if is_torn {
                break;
            }
            let entry = text.and_then(|text| read(std::str::from_utf8(text).ok()?));
            earlier.add(entry.ok_or_else(|| foreign(format!("line {number} is not a journal entry")))?);
        }
        complete_bytes += line.len() as u64;
    }
    Ok((earlier, complete_bytes))
}

/// A parsed journal line.
enum Entry {
    /// The progress of a partly imported item: `step` is the index of its next request, and `name` is that request's
    /// operation ID if one was recorded. `number` distinguishes identical items.
    Step {
        item: ItemId,
        number: u64,
        step: u32,
        name: Option<OpId>,
    },
    Done {
        item: ItemId,
        number: Option<u64>,
    },
    /// The item's key did not exist when the import began to write the item.
    First {
        item: ItemId,
    },
    /// Withdraws an earlier `First` entry (the item's key did not exist), because none of the item's writes was
    /// applied.
    Void {
        item: ItemId,
    },
    /// A completed idempotent item was removed from the input.
    Gone {
        item: ItemId,
    },
}

fn read(line: &str) -> Option<Entry> {
    let item = |text: &str| u128::from_str_radix(text, 16).ok().map(ItemId);
    let number = |text: &str| text.parse().ok().filter(|number: &u64| *number < u64::MAX);
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["done", id] => Some(Entry::Done { item: item(id)?, number: None }),
        ["done", id, at] => Some(Entry::Done { item: item(id)?, number: Some(number(at)?) }),
        ["first", id] => Some(Entry::First { item: item(id)? }),
        ["void", id] => Some(Entry::Void { item: item(id)? }),
        ["gone", id] => Some(Entry::Gone { item: item(id)? }),
        ["from", id, at, step] => {
            Some(Entry::Step { item: item(id)?, number: number(at)?, step: step.parse().ok()?, name: None })
        }
        ["name", id, at, step, op_id] => {
            let name = Some(OpId::parse(op_id)?);
            Some(Entry::Step { item: item(id)?, number: number(at)?, step: step.parse().ok()?, name })
        }
        _ => None,
    }
}

/// The writer thread: appends queued lines in batches and syncs a batch if a sender is waiting for durability. Returns
/// when the channel closes.
fn write(mut file: File, waiting: &Receiver<Note>) -> io::Result<()> {
    while let Ok(first) = waiting.recv() {
        let mut text = String::new();
        let mut waiters = Vec::new();
        for note in std::iter::once(first).chain(waiting.try_iter()) {
            text.push_str(&note.line);
            waiters.extend(note.on_disk);
        }
        file.write_all(text.as_bytes())?;
        if !waiters.is_empty() {
            file.sync_data()?;
        }
        for on_disk in waiters {
            // The waiting task may have been cancelled.
            let _ = on_disk.send(());
        }
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Client;

    fn item(content: &str) -> ItemId {
        ItemId::new(b"file.ndjson", content.as_bytes())
    }

    fn open(path: &Path) -> Journal {
        open_as(path, false)
    }

    fn open_as(path: &Path, afresh: bool) -> Journal {
        for _ in 0..1_000 {
            match Journal::open(path, afresh) {
                // A child process forked by another test briefly inherits this process's descriptors and their locks.
                Err(error) if error.to_string().contains("another import") => {
                    std::thread::sleep(std::time::Duration::from_millis(10));
                }
                opened => return opened.unwrap_or_else(|error| panic!("{error}")),
            }
        }
        panic!("the journal stays locked")
    }

    async fn name(journal: &Journal, pending: &mut PendingItem, step: u32) -> (OpId, bool) {
        journal.name(pending, step, Client::new_op_id()).await.expect("named")
    }

    async fn import(journal: &Journal, content: &str, names: u32) {
        let mut pending = journal.take_up(item(content)).expect("it is not done");
        for step in 0..names {
            name(journal, &mut pending, step).await;
        }
        journal.note_done(&pending).await.expect("noted");
    }

    #[tokio::test]
    async fn progress_survives_reopening() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        assert_eq!(journal.before(), None);
        let mut pending = journal.take_up(item("a")).expect("it is not done");
        let (named, new) = name(&journal, &mut pending, 0).await;
        assert!(new);
        import(&journal, "b", 0).await;
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        assert_eq!(journal.before().map(|before| before.items), Some(1));
        assert!(journal.take_up(item("b")).is_none());
        let mut pending = journal.take_up(item("a")).expect("it is not done");
        assert_eq!(name(&journal, &mut pending, 0).await, (named, false));
        assert!(name(&journal, &mut pending, 1).await.1);
        journal.close(Ending::Forgotten).expect("closed");
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn identical_items_are_skipped_by_count() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        for _ in 0..2 {
            import(&journal, "twice", 1).await;
        }
        let mut open_one = journal.take_up(item("twice")).expect("a third one");
        let (named, _) = name(&journal, &mut open_one, 0).await;
        journal.close(Ending::Open).expect("closed");

        // The items are matched by content, so their positions may have changed.
        let journal = open(&path);
        for _ in 0..2 {
            assert!(journal.take_up(item("twice")).is_none());
        }
        let mut third = journal.take_up(item("twice")).expect("it was not done");
        assert_eq!(name(&journal, &mut third, 0).await, (named, false));
        let mut fourth = journal.take_up(item("twice")).expect("it is new");
        assert!(name(&journal, &mut fourth, 0).await.1);
        assert_ne!(third.number, fourth.number);
        journal.close(Ending::Open).expect("closed");
    }

    #[tokio::test]
    async fn rejected_step_resumes_with_a_new_op_id() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        let mut pending = journal.take_up(item("a")).expect("it is not done");
        name(&journal, &mut pending, 0).await;
        let (refused, _) = name(&journal, &mut pending, 1).await;
        journal.note_refused(&pending, 1).await.expect("noted");
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        let mut pending = journal.take_up(item("a")).expect("it is not done");
        assert_eq!(pending.next_step(), 1);
        let (again, new) = name(&journal, &mut pending, 1).await;
        assert!(new && again != refused);
        journal.close(Ending::Open).expect("closed");
    }

    #[tokio::test]
    async fn completed_journal_is_kept_only_for_non_idempotent_items() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        import(&journal, "string", 0).await;
        import(&journal, "counter", 1).await;
        assert_eq!(journal.close(Ending::Settled).expect("closed"), 1);

        let journal = open(&path);
        assert!(journal.take_up(item("counter")).is_none());
        assert!(journal.knows_more());
        assert!(journal.take_up(item("string")).is_none(), "rewriting it would reset the counter");
        assert!(!journal.knows_more());
        assert_eq!(journal.close(Ending::Settled).expect("closed"), 1);
        std::fs::remove_file(&path).expect("there");

        let journal = open(&path);
        import(&journal, "string", 0).await;
        assert_eq!(journal.close(Ending::Settled).expect("closed"), 0);
        assert_eq!(std::fs::read_dir(folder.path()).expect("there").count(), 0);
    }

    #[tokio::test]
    async fn removed_idempotent_item_is_imported_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        for (content, names) in [("string", 0), ("string", 0), ("counter", 1)] {
            import(&journal, content, names).await;
        }
        journal.forget_unmet().await.expect("items of this run are not forgotten");
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        assert!(journal.take_up(item("string")).is_none());
        import(&journal, "changed", 0).await;
        journal.forget_unmet().await.expect("noted");
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        assert_eq!(journal.before().map(|before| before.items), Some(3));
        for content in ["string", "changed", "counter"] {
            assert!(journal.take_up(item(content)).is_none(), "{content}");
        }
        assert!(journal.take_up(item("string")).is_some(), "the second one was gone");
        journal.close(Ending::Open).expect("closed");
    }

    #[tokio::test]
    async fn absent_key_is_remembered_until_the_item_completes() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        for content in ["half", "whole"] {
            let mut pending = journal.take_up(item(content)).expect("it is not done");
            assert!(!pending.is_first());
            journal.note_first(&mut pending).await.expect("noted");
            assert!(pending.is_first());
            if content == "whole" {
                journal.note_done(&pending).await.expect("noted");
            }
        }
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        assert!(journal.take_up(item("whole")).is_none());
        assert!(journal.take_up(item("half")).expect("it is not done").is_first());
        assert!(!journal.take_up(item("half")).expect("another that is equal").is_first());
        assert_eq!(journal.close(Ending::Settled).expect("closed"), 0);
        assert!(!path.exists(), "nothing in it would count twice");
    }

    #[tokio::test]
    async fn absent_key_is_forgotten_if_nothing_was_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        let mut pending = journal.take_up(item("refused")).expect("it is not done");
        journal.note_first(&mut pending).await.expect("noted");
        journal.void_first(&pending).await.expect("noted");
        journal.close(Ending::Open).expect("closed");

        let journal = open(&path);
        assert_eq!(journal.before(), None);
        assert!(!journal.take_up(item("refused")).expect("it is not done").is_first());
        assert_eq!(journal.close(Ending::Settled).expect("closed"), 0);
        assert!(!path.exists(), "nothing in it would count twice");
    }

    #[tokio::test]
    async fn afresh_discards_all_entries() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        import(&journal, "a", 1).await;
        journal.close(Ending::Open).expect("closed");
        let journal = open_as(&path, true);
        assert_eq!(journal.before(), None);
        assert!(journal.take_up(item("a")).is_some());
        journal.close(Ending::Open).expect("closed");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), format!("{HEADER}\n"));
    }

    #[test]
    fn version_1_journal_requires_afresh() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let text = format!("{HEADER_V1}\ndone 00ab\n");
        std::fs::write(&path, &text).expect("written");
        let message = Journal::open(&path, false).err().expect("it cannot be resumed").to_string();
        assert!(message.contains("would count again") && message.contains("--afresh"), "{message}");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
        open_as(&path, true).close(Ending::Open).expect("closed");
        assert_eq!(std::fs::read_to_string(&path).expect("there"), format!("{HEADER}\n"));
    }

    #[tokio::test]
    async fn a_journal_serves_one_import_at_a_time() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        let refused = Journal::open(&path, true).err().expect("it is in use").to_string();
        assert!(refused.contains("another import is using"), "{refused}");
        journal.close(Ending::Open).expect("closed");
        open(&path).close(Ending::Open).expect("closed");
    }

    #[tokio::test]
    async fn a_torn_last_line_is_cut_off() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("journal");
        let journal = open(&path);
        import(&journal, "a", 0).await;
        journal.close(Ending::Open).expect("closed");
        let mut file = OpenOptions::new().append(true).open(&path).expect("there");
        write!(file, "done 00ab").expect("written");
        drop(file);

        let journal = open(&path);
        import(&journal, "b", 0).await;
        journal.close(Ending::Open).expect("closed");
        let journal = open(&path);
        assert!(journal.take_up(item("a")).is_none() && journal.take_up(item("b")).is_none());
        journal.close(Ending::Open).expect("closed");

        std::fs::write(&path, "tidewater-im").expect("written");
        open(&path).close(Ending::Open).expect("closed");
    }

    #[test]
    fn another_file_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("novel");
        let endless = "and so on ".repeat(1_000);
        for text in [
            "It was a dark and stormy night\n",
            "It was",
            &format!("{HEADER}\nand then\n"),
            &format!("{HEADER}\n{endless}"),
            &endless,
        ] {
            std::fs::write(&path, text).expect("written");
            assert!(Journal::open(&path, false).is_err());
            assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
        }
        std::fs::write(&path, "It was a dark and stormy night\n").expect("written");
        assert!(Journal::open(&path, true).is_err());
    }

    #[test]
    fn item_id_depends_on_source_and_content() {
        assert_eq!(item("content"), item("content"));
        assert_ne!(item("content"), item("changed"));
        assert_ne!(item("content"), item("content\0"));
        assert_ne!(item("content"), ItemId::new(b"other.ndjson", b"content"));
    }
}
