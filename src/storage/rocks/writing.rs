//! Writes batches and ingests tables, and waits while RocksDB throttles its writers.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::properties::{ACTUAL_DELAYED_WRITE_RATE, IS_WRITE_STOPPED};
use rocksdb::{ErrorKind, WriteBatch, WriteOptions};
use tempfile::TempPath;

use super::{RocksStore, failed, staging};
use crate::storage::contract::{Batch, Op, Space, Storage, StoreError};
use crate::storage::torn_log::ingestion_note;

/// The minimum pause between attempts of a write that RocksDB refused because flushes or compactions are behind.
const RETRY_PAUSE: Duration = Duration::from_millis(1);
/// The cap on the exponential backoff of a throttled write. A large write may wait longer: up to about twice the time
/// that its bytes take at RocksDB's throttled write rate.
const BACKOFF_US_MAX: u64 = 200_000;
/// How often a throttled writer checks whether the throttling has ended.
const THROTTLE_POLL: Duration = Duration::from_millis(10);

/// How often a throttled writer checks whether the store's files change size, which shows that the disk is working.
const GROWTH_POLL: Duration = Duration::from_millis(500);

impl RocksStore {
    pub(super) fn write(&self, batch: &Batch, writing: &WriteOptions) -> Result<(), rocksdb::Error> {
        // Batches are usually sorted by space, so cache the last column family handle.
        let mut last = None;
        let mut family = |space: Space| match last {
            Some((of, family)) if of == space => family,
            _ => last.insert((space, self.family(space))).1,
        };
        // A 12-byte header, and per operation a tag, a column family and two lengths.
        let mut writes = WriteBatch::with_capacity_bytes(12 + batch.bytes() + 12 * batch.len());
        for op in batch {
            match op {
                Op::Put { space, key, value } => writes.put_cf(family(*space), key, value),
                Op::Delete { space, key } => writes.delete_cf(family(*space), key),
                Op::DeleteRange { space, from, to } => writes.delete_range_cf(family(*space), from, to),
            }
        }
        self.sparse.commit(batch, || self.sparse_indexes.commit(batch, || self.db.write_opt(writes, writing)))?;
        self.last_bytes.store(batch.bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Repeats `write`, of about `bytes` bytes, until RocksDB accepts it. The caller must hold `throttled_writer`.
    pub(super) fn write_when_accepted(
        &self,
        _waiting: &MutexGuard<()>,
        bytes: usize,
        sync: bool,
        write: &dyn Fn(&WriteOptions) -> Result<(), rocksdb::Error>,
    ) -> Result<(), StoreError> {
        // On a full disk RocksDB would block writers until there is space, possibly forever. So the write is
        // non-blocking, and this loop waits while checking for errors. A throttling RocksDB also charges refused writes
        // against its write rate, so retrying too early delays every writer. Therefore one writer at a time retries,
        // once its share of the rate is due.
        let mut writing = WriteOptions::default();
        writing.set_sync(sync);
        writing.set_no_slowdown(true);
        // RocksDB computes a write's delay from the size of the previous write.
        let bytes = self.last_bytes.load(Ordering::Relaxed).max(bytes) as u64;
        let (mut slept, mut size_bytes, mut has_stalled) = (Duration::ZERO, 0, false);
        let mut sleep = |time: Duration| {
            self.stalls.fetch_add(u64::from(!std::mem::replace(&mut has_stalled, true)), Ordering::Relaxed);
            self.stalled_us.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
            std::thread::sleep(time);
            slept += time;
            if slept >= GROWTH_POLL {
                slept = Duration::ZERO;
                let before = std::mem::replace(&mut size_bytes, self.size_bytes());
                self.progress.fetch_add(u64::from(size_bytes != before), Ordering::Relaxed);
            }
        };
        let mut attempts = 0;
        loop {
            if let Some(share_us) = (bytes * 1_250_000).checked_div(self.property(ACTUAL_DELAYED_WRITE_RATE)?) {
                // A retry is charged a second share. Waiting much longer than two shares would only delay the queued
                // writers.
                let longest_us = BACKOFF_US_MAX.max(share_us * 2);
                let mut left = Duration::from_micros((share_us << attempts).min(longest_us)) + RETRY_PAUSE;
                attempts = (attempts + 1).min(20);
                while !left.is_zero() && self.property(ACTUAL_DELAYED_WRITE_RATE)? > 0 {
                    let step = left.min(THROTTLE_POLL);
                    sleep(step);
                    left -= step;
                }
            }
            match write(&writing) {
                Err(error) if error.kind() == ErrorKind::Incomplete => self.check()?,
                result => {
                    self.progress.fetch_add(1, Ordering::Relaxed);
                    return result.map_err(|error| failed("writing to the store", error));
                }
            }
            sleep(RETRY_PAUSE);
        }
    }

    /// Writes a batch unless that would block. Returns true if it was written.
    pub(super) fn write_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        let Ok(_shared) = self.prompt_writers.try_read() else { return Ok(false) };
        // RocksDB charges for refused writes, so make no attempt while a refusal is certain.
        if self.throttled.load(Ordering::Relaxed) {
            if self.property(ACTUAL_DELAYED_WRITE_RATE)? + self.property(IS_WRITE_STOPPED)? > 0 {
                return Ok(false);
            }
            self.throttled.store(false, Ordering::Relaxed);
        }
        let mut writing = WriteOptions::default();
        writing.set_no_slowdown(true);
        match self.write(batch, &writing) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                self.throttled.store(true, Ordering::Relaxed);
                Ok(false)
            }
            Err(error) => Err(failed("writing to the store", error)),
        }
    }

    /// Ingests table files. An ingestion can consume sequence numbers without logging them, and `torn_log` would
    /// mistake the gap for lost batches. So this method then logs an empty batch that records where the gap starts.
    pub(super) fn ingest_files(&self, files: &[(Space, TempPath)]) -> Result<(), StoreError> {
        let waiting = self.throttled_writer.lock().expect("no code under this lock panics");
        let _alone = self.prompt_writers.write().expect("no code under this lock panics");
        let note = ingestion_note(self.db.latest_sequence_number() + 1);
        // One space may have been ingested even if another has failed.
        let ingested = staging::ingest(&self.db, files);
        self.sparse.clear_all();
        self.sparse_indexes.clear_all();
        let noted = self.write_when_accepted(&waiting, note.len(), false, &|writing| {
            let mut batch = WriteBatch::default();
            batch.put_log_data(note);
            self.db.write_opt(batch, writing)
        });
        ingested.and(noted)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io;
    use std::path::Path;
    use std::sync::mpsc;

    use super::*;
    use crate::storage::RocksOptions;
    use crate::storage::bulk::Pairs;

    /// Retrying a throttled write every millisecond would starve it, because each refused attempt delays the next.
    #[test]
    fn throttled_writers_make_progress() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        // A single level-0 table now triggers throttling, and is never compacted.
        let behind = [("level0_file_num_compaction_trigger", "1000"), ("level0_slowdown_writes_trigger", "1")];
        store.db.set_options_cf(store.family(Space::Rows), &behind).unwrap();
        let batch = |number: u16| {
            let mut batch = Batch::new();
            // Alternate large and small batches, because each is delayed by the size of the previous one.
            let bytes = if number.is_multiple_of(2) { 256 << 10 } else { 100 };
            batch.put(Space::Rows, number.to_be_bytes().to_vec(), vec![7; bytes]);
            batch
        };
        store.commit(&batch(0), false).unwrap();
        store.flush().unwrap();
        assert!(store.property(ACTUAL_DELAYED_WRITE_RATE).unwrap() > 0, "writes are throttled");
        let (done, waiting) = mpsc::channel();
        std::thread::spawn(move || {
            let mut waited = 0;
            for number in 1..=50 {
                if !store.commit_at_once(&batch(number)).unwrap() {
                    waited += 1;
                    store.commit(&batch(number), false).unwrap();
                }
            }
            done.send((waited, store.get(Space::Rows, &50_u16.to_be_bytes()).unwrap().is_some())).unwrap();
        });
        let (waited, is_there) = waiting.recv_timeout(Duration::from_secs(60)).expect("6 MB at megabytes a second");
        assert!(waited > 0 && is_there);
    }

    #[test]
    fn progress_distinguishes_a_slow_disk_from_a_hung_one() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), RocksOptions::default()).unwrap();
        let rows = |settings: &[(&str, &str)]| store.db.set_options_cf(store.family(Space::Rows), settings).unwrap();
        let mut batch = Batch::new();
        batch.put(Space::Rows, "key", "value");
        // A single level-0 table now stops writes, and is never compacted.
        rows(&[("level0_file_num_compaction_trigger", "1000"), ("level0_slowdown_writes_trigger", "1")]);
        rows(&[("level0_stop_writes_trigger", "1")]);
        store.commit(&batch, false).unwrap();
        store.flush().unwrap();
        assert!(!store.commit_at_once(&batch).unwrap(), "writes are stopped");
        std::thread::scope(|threads| {
            let writer = threads.spawn(|| store.commit(&batch, false));
            // The first size check always counts as progress.
            std::thread::sleep(GROWTH_POLL * 3);
            let before = store.progress();
            std::thread::sleep(GROWTH_POLL * 3);
            let stalled = store.progress() == before;
            // Simulate a table that is being written.
            let mut table = fs::File::create(folder.path().join("growing")).unwrap();
            let mut progressed = false;
            for _ in 0..600 {
                io::Write::write_all(&mut table, b"more").unwrap();
                std::thread::sleep(Duration::from_millis(50));
                progressed = store.progress() >= before + 2;
                if progressed {
                    break;
                }
            }
            let waited = !writer.is_finished();
            // Unblock the writer before asserting, or a failure would hang the thread scope.
            rows(&[("level0_slowdown_writes_trigger", "1000"), ("level0_stop_writes_trigger", "1000")]);
            writer.join().unwrap().unwrap();
            assert!(waited && stalled && progressed, "{waited} {stalled} {progressed}");
        });
        assert_eq!(store.get(Space::Rows, b"key").unwrap().as_deref(), Some(&b"value"[..]));
    }

    fn put(store: &RocksStore, space: Space, key: &str) {
        let mut batch = Batch::new();
        batch.put(space, key.to_owned(), "value");
        store.commit(&batch, false).unwrap();
    }

    /// Ingests a table of 300 rows.
    fn ingest_rows(store: &RocksStore) {
        let (mut pairs, mut staging) = (Pairs::default(), store.staging());
        (0..300).for_each(|row| pairs.push(Space::Rows, format!("row {row:03} of many").as_bytes(), &[7; 1_000]));
        staging.append(1, pairs.finish()).unwrap();
        let tables = staging.build(&[1], &mut || true).unwrap();
        assert_eq!(tables.files.len(), 1);
        store.ingest(tables).unwrap();
    }

    /// Copies the files of an open store, which gives what a killed process leaves behind.
    fn copy_files(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for file in fs::read_dir(from).unwrap().map(Result::unwrap).filter(|file| file.path().is_file()) {
            // RocksDB deletes obsolete files in the background.
            let copied = fs::copy(file.path(), to.join(file.file_name())).map_err(|error| error.kind());
            assert!(matches!(copied, Ok(_) | Err(io::ErrorKind::NotFound)));
        }
    }

    /// Covers both times at which RocksDB can start a new log: during the ingestion, if the table overlaps a write
    /// buffer, and otherwise at the flush after the ingestion.
    #[test]
    fn a_crash_after_an_ingestion_loses_no_batch() {
        for (is_flushed_before, is_flushed_after) in [(false, false), (true, true), (false, true), (true, false)] {
            let folder = tempfile::tempdir().unwrap();
            let (live, crashed) = (folder.path().join("live"), folder.path().join("crashed"));
            let store = RocksStore::open(&live, RocksOptions::default()).unwrap();
            let flush = |space| store.db.flush_cf(store.family(space)).unwrap();
            // This space is never flushed, so that every log is replayed.
            put(&store, Space::Meta, "before");
            put(&store, Space::Hints, "before");
            put(&store, Space::Rows, "row 100 and more");
            if is_flushed_before {
                flush(Space::Rows);
                put(&store, Space::Meta, "before");
            }
            ingest_rows(&store);
            if is_flushed_after {
                flush(Space::Hints);
            }
            put(&store, Space::Meta, "after");
            copy_files(&live, &crashed);

            let store = RocksStore::open(&crashed, RocksOptions::default()).unwrap();
            for (space, key) in [(Space::Meta, "before"), (Space::Meta, "after"), (Space::Rows, "row 299 of many")] {
                let found = store.get(space, key.as_bytes()).unwrap();
                assert!(found.is_some(), "{key}, flushed before: {is_flushed_before}, after: {is_flushed_after}");
            }
        }
    }
}
