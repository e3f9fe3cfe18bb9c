//! Stages streams of keys and values, builds RocksDB tables from them, and ingests those.
//!
//! All files are in the directory `staging` inside the store, which is emptied whenever the store opens. A stream may
//! hold a whole partition, so only a limited part of the streams stays in memory.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rocksdb::{DB, IngestExternalFileOptions, Options, SstFileWriter};
use tempfile::{NamedTempFile, TempPath};

use super::{RocksStore, failed, family, has_backlog};
use crate::storage::bulk::{Pairs, Staging, Tables};
use crate::storage::contract::{Batch, Op, Space, StoreError};

const FOLDER: &str = "staging";
/// The streams may take the store's memory budget divided by this. A store that is being filled has caches to spare.
const MEMORY_DIVISOR: usize = 4;
/// The minimum data for a table; less is committed as a batch. Each table costs an fsync and can cause write stalls.
const TABLE_BYTES_MIN: usize = 256 << 10;
/// Before it starts, a table build waits for a compaction backlog to clear, because more tables would stall writes. It
/// sleeps for `BACKLOG_PAUSE` at most this many times.
const BACKLOG_PAUSES_MAX: u32 = 200;
const BACKLOG_PAUSE: Duration = Duration::from_millis(50);

/// Deletes the files that an earlier process has left in the store at `store`, which this process has open.
pub(super) fn clear(store: &Path) -> io::Result<()> {
    fs::remove_dir_all(store.join(FOLDER)).or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })
}

/// Links the table files into the database. RocksDB first flushes a write buffer that has keys within their range.
pub(super) fn ingest(db: &DB, files: &[(Space, TempPath)]) -> Result<(), StoreError> {
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    for space in Space::ALL {
        let paths: Vec<&Path> = files.iter().filter(|(of, _)| *of == space).map(|(_, path)| &**path).collect();
        if !paths.is_empty() {
            db.ingest_external_file_cf_opts(family(db, space), &options, paths)
                .map_err(|error| failed("ingesting tables", error))?;
        }
    }
    Ok(())
}

/// The bytes of staged data that all lanes of a store may still keep in memory.
pub(super) struct MemoryRoom(AtomicUsize);

impl MemoryRoom {
    pub(super) fn new(memory_bytes: usize) -> Arc<Self> {
        Arc::new(Self(AtomicUsize::new(memory_bytes / MEMORY_DIVISOR)))
    }

    fn take(&self, bytes: usize) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(bytes)).is_ok()
    }
}

/// One encoded sequence of pairs in a stream.
enum Part {
    Memory(Bytes, Arc<MemoryRoom>),
    /// The next so many bytes of the stream's file.
    File(usize),
}

impl Drop for Part {
    fn drop(&mut self) {
        if let Self::Memory(pairs, room) = self {
            room.0.fetch_add(pairs.len(), Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct Stream {
    parts: Vec<Part>,
    file: Option<TempPath>,
}

/// The place in which one lane (the task that runs one shard) collects keys and values for bulk loading.
pub(super) struct FileStaging {
    db: Arc<DB>,
    /// The options of each space, so that the tables have the same filters and format as the store's own.
    options: Arc<[Options; Space::ALL.len()]>,
    /// A table ends at this size, like those that RocksDB writes.
    table_bytes: u64,
    folder: PathBuf,
    room: Arc<MemoryRoom>,
    streams: BTreeMap<u64, Stream>,
}

impl FileStaging {
    pub(super) fn new(store: &RocksStore, room: Arc<MemoryRoom>) -> Self {
        let (db, options, table_bytes) = (store.db.clone(), store.space_options.clone(), store.limits.table_bytes());
        Self { folder: db.path().join(FOLDER), db, options, table_bytes, room, streams: BTreeMap::new() }
    }
}

impl Staging for FileStaging {
    fn append(&mut self, stream: u64, pairs: Bytes) -> Result<(), StoreError> {
        // After an error, the stream is not staged.
        let mut staged = self.streams.remove(&stream).unwrap_or_default();
        if self.room.take(pairs.len()) {
            staged.parts.push(Part::Memory(pairs, self.room.clone()));
        } else {
            let path = staged.file.take().map_or_else(|| new_file(&self.folder), Ok)?;
            // The file is not kept open, because hundreds of streams may be staged.
            OpenOptions::new()
                .append(true)
                .open(&path)
                .and_then(|mut file| file.write_all(&pairs))
                .map_err(unusable)?;
            staged.parts.push(Part::File(pairs.len()));
            staged.file = Some(path);
        }
        self.streams.insert(stream, staged);
        Ok(())
    }

    fn discard(&mut self, stream: u64) {
        self.streams.remove(&stream);
    }

    fn build(&mut self, streams: &[u64], rest: &mut dyn FnMut() -> bool) -> Result<Tables, StoreError> {
        for _ in 0..BACKLOG_PAUSES_MAX {
            if !has_backlog(&self.db)? || !rest() {
                break;
            }
            std::thread::sleep(BACKLOG_PAUSE);
        }
        let mut sections: BTreeMap<(Space, Option<u8>), Section> = BTreeMap::new();
        let (mut tables, mut buffer) = (Tables::default(), Vec::new());
        for stream in streams {
            let missing = || StoreError::Invalid { what: format!("the stream {stream} is not staged") };
            let staged = self.streams.get(stream).ok_or_else(missing)?;
            let mut file = staged.file.as_ref().map(File::open).transpose().map_err(unusable)?;
            for part in &staged.parts {
                let pairs = match part {
                    Part::Memory(pairs, _) => &pairs[..],
                    Part::File(size) => {
                        buffer.resize(*size, 0);
                        file.as_mut().ok_or_else(missing)?.read_exact(&mut buffer).map_err(unusable)?;
                        &buffer[..]
                    }
                };
                Pairs::visit(pairs, &mut |space, key, value| {
                    let index = key.first().copied().filter(|_| space != Space::Rows);
                    let new = || Section::new(space, &self.options[space.index()], self.table_bytes, &self.folder);
                    sections.entry((space, index)).or_insert_with(new).put(key, value, &mut tables)
                })?;
                if !rest() {
                    return Err(StoreError::Invalid { what: "building the tables was cancelled".into() });
                }
            }
        }
        sections.into_values().try_for_each(|mut section| section.finish(&mut tables))?;
        Ok(tables)
    }
}

/// Writes one ascending sequence of keys, such as the rows or one index, to as many tables as it needs.
struct Section<'a> {
    space: Space,
    options: &'a Options,
    table_bytes: u64,
    folder: &'a Path,
    /// The keys and values added since the last table ended, buffered until they reach `TABLE_BYTES_MIN`.
    few: Batch,
    table: Option<(SstFileWriter<'a>, TempPath)>,
}

impl<'a> Section<'a> {
    fn new(space: Space, options: &'a Options, table_bytes: u64, folder: &'a Path) -> Self {
        Self { space, options, table_bytes, folder, few: Batch::new(), table: None }
    }

    fn put(&mut self, key: &[u8], value: &[u8], tables: &mut Tables) -> Result<(), StoreError> {
        if let Some((writer, _)) = &mut self.table {
            writer.put(key, value).map_err(unwritable)?;
            return if writer.file_size() < self.table_bytes { Ok(()) } else { self.finish(tables) };
        }
        self.few.put(self.space, key.to_vec(), value.to_vec());
        if self.few.bytes() >= TABLE_BYTES_MIN {
            let (mut writer, path) = (SstFileWriter::create(self.options), new_file(self.folder)?);
            writer.open(&path).map_err(unwritable)?;
            for op in &std::mem::take(&mut self.few) {
                if let Op::Put { key, value, .. } = op {
                    writer.put(key, value).map_err(unwritable)?;
                }
            }
            self.table = Some((writer, path));
        }
        Ok(())
    }

    /// Finishes and fsyncs the current table file. Data that was too small for a file goes into `tables.batch` instead.
    fn finish(&mut self, tables: &mut Tables) -> Result<(), StoreError> {
        tables.batch.append(&mut self.few);
        if let Some((mut writer, path)) = self.table.take() {
            writer.finish().map_err(unwritable)?;
            tables.files.push((self.space, path));
        }
        Ok(())
    }
}

fn new_file(folder: &Path) -> Result<TempPath, StoreError> {
    Ok(fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder)).map_err(unusable)?.into_temp_path())
}

fn unusable(error: io::Error) -> StoreError {
    StoreError::Invalid { what: format!("cannot use a staging file: {error}") }
}

fn unwritable(error: rocksdb::Error) -> StoreError {
    StoreError::Invalid { what: format!("cannot write a table: {error}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{RocksOptions, Storage};

    #[test]
    fn a_stream_may_alternate_between_memory_and_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let room = Arc::new(MemoryRoom(AtomicUsize::new(100)));
        let mut staging = FileStaging::new(&store, room.clone());
        let rows =
            [(b"a", 10), (b"b", 300_000), (b"c", 10), (b"d", 200)].map(|(key, bytes)| (key, vec![key[0]; bytes]));
        for (key, value) in &rows {
            let mut pairs = Pairs::default();
            pairs.push(Space::Rows, *key, value);
            staging.append(1, pairs.finish()).unwrap();
        }
        let in_memory: Vec<bool> =
            staging.streams[&1].parts.iter().map(|part| matches!(part, Part::Memory(..))).collect();
        assert_eq!(in_memory, [true, false, true, false]);
        store.ingest(staging.build(&[1], &mut || true).unwrap()).unwrap();
        for (key, value) in rows {
            assert_eq!(store.get(Space::Rows, key).unwrap(), Some(value.into()));
        }
        staging.discard(1);
        assert_eq!(room.0.load(Ordering::Relaxed), 100);
    }
}
