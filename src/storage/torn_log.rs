//! Repairs RocksDB's write-ahead logs after a power cut, so that replay terminates and yields a prefix of the committed
//! batches.
//!
//! RocksDB (9.3 to at least 11.8) replays its logs up to the first incomplete record. After such damage it continues in
//! a newer log only if that has the next sequence number. This is correct, but RocksDB misses three kinds of damage:
//!
//! 1. Garbage whose type byte is one of six values used only by recycled logs. The reader
//!    (`log::Reader::ReadPhysicalRecord`) rejects the record without skipping it and loops forever. Log recycling
//!    cannot be combined with point-in-time recovery, so this store never writes those types.
//! 2. Zeros after the end of a record. The reader takes them for preallocated space and continues behind them.
//! 3. A log truncated exactly between two records, where a sync left it, while a newer log has data. The reader sees no
//!    damage, so it continues in the newer log without checking sequence numbers.
//!
//! The first two never occur in an intact log, so everything after them is already lost. This module turns each case
//! into damage that RocksDB does detect: a record header truncated to one byte. That byte is harmless if nothing is
//! missing, because replay continues in the next log, whose sequence numbers follow on, and fully flushed logs are not
//! replayed.
//!
//! The log format is unchanged since LevelDB. A log consists of 32 KiB blocks. A block holds little-endian records,
//! `checksum u32 | length u16 | type u8 | payload`, which never cross a block boundary. A batch is one record, or is
//! split into first, middle and last records. It starts with `sequence number u64 | operation count u32`, and each
//! operation uses one sequence number. Verifying checksums is left to RocksDB.
//!
//! An ingestion of tables also uses sequence numbers, but writes no batch. The store follows it with an
//! [`ingestion_note`]. For example, if one log ends with number 70 and an ingestion uses 71, the next log begins with a
//! note at 72 that names 71, which shows that no batch is missing.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The bytes after the sequence number in an [`ingestion_note`] batch: an operation count of 0, then the tag and the
/// length (8) of its log data.
const NOTE_HEADER: [u8; 6] = [0, 0, 0, 0, 3, 8];
/// How many leading bytes of each batch are read: enough for a whole [`ingestion_note`] batch.
const BATCH_START_BYTES: usize = 8 + NOTE_HEADER.len() + 8;

/// The write-ahead log record types that RocksDB uses only when it reuses log files. This store never does, so such a
/// record is damage.
const RECYCLED_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Returns the log data for the empty batch that follows an ingestion and shows that the skipped sequence numbers are
/// not lost batches. `first` was the next sequence number before the ingestion.
pub(super) fn ingestion_note(first: u64) -> [u8; 8] {
    first.to_le_bytes()
}

/// Truncates the logs in a RocksDB directory wherever replay must stop but would not. Costs one sequential read of the
/// logs. Returns the number of bytes removed.
///
/// # Errors
/// Returns `InvalidData` if the manifest has such damage. The manifest is never truncated, because all its records are
/// needed.
pub(super) fn cut_torn_logs(folder: &Path) -> io::Result<u64> {
    check_manifest(folder)?;
    let mut cut_bytes = 0;
    // The latest log that has a batch, with the sequence number expected after it.
    let mut before: Option<(PathBuf, Log, u64)> = None;
    for path in logs(folder)? {
        let log = Log::read(File::open(&path)?)?;
        if let (Some((path, log, next)), Some(first)) = (&before, log.first)
            && first > *next
        {
            end_log(path, log.end)?;
        }
        if let Some(at) = log.damaged_at {
            cut_bytes += end_log(&path, at)?;
            before = None;
        } else if log.first.is_some() {
            before = log.next.map(|next| (path, log, next));
        }
    }
    Ok(cut_bytes)
}

/// Checks the manifest named in `CURRENT`, the only one that RocksDB reads, for recycled-log record types. RocksDB
/// reports other damage itself.
fn check_manifest(folder: &Path) -> io::Result<()> {
    let current = match fs::read(folder.join("CURRENT")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        current => current?,
    };
    let name = String::from_utf8_lossy(&current);
    if !name.starts_with("MANIFEST-") {
        return Ok(());
    }
    let path = folder.join(name.trim_end());
    let manifest = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        manifest => manifest?,
    };
    let mut damaged_at = None;
    visit_records(manifest, |record| {
        if record.is_recycled() {
            damaged_at = Some(record.at);
        }
        damaged_at.is_none()
    })?;
    match damaged_at {
        Some(at) => {
            let message = format!("{} is damaged at byte {at}", path.display());
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        }
        None => Ok(()),
    }
}

/// Returns the write-ahead logs in a directory, oldest first.
fn logs(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let files = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut logs = Vec::new();
    for file in files {
        let path = file?.path();
        let number = path.file_stem().and_then(|name| name.to_str()?.parse::<u64>().ok());
        if let Some(number) = number.filter(|_| path.extension().is_some_and(|extension| extension == "log")) {
            logs.push((number, path));
        }
    }
    logs.sort();
    Ok(logs.into_iter().map(|(_, path)| path).collect())
}

/// Truncates or extends a log so that it ends one byte after the record boundary `at`. Returns the number of bytes
/// removed.
fn end_log(path: &Path, at: u64) -> io::Result<u64> {
    let log = OpenOptions::new().write(true).open(path)?;
    let cut_bytes = log.metadata()?.len().saturating_sub(at + 1);
    log.set_len(at + 1)?;
    log.sync_all()?;
    Ok(cut_bytes)
}

/// A summary of one write-ahead log, built from its record and batch headers.
#[derive(Default)]
struct Log {
    /// The offset of the first record that RocksDB cannot have written.
    damaged_at: Option<u64>,
    /// The sequence number of the first batch or, if that is an [`ingestion_note`], the first that the ingestion used.
    first: Option<u64>,
    /// The sequence number that the next log must start with. `None` if the last batch is incomplete (replay stops
    /// there anyway) or empty (RocksDB writes an empty batch after damage, and may then skip sequence numbers).
    next: Option<u64>,
    /// The offset at which the next record would start.
    end: u64,
    /// The first bytes of the batch being read.
    batch: Vec<u8>,
}

impl Log {
    fn read(log: impl Read) -> io::Result<Self> {
        let mut found = Self::default();
        visit_records(log, |record| {
            if record.is_recycled() || record.is_zeroed() {
                found.damaged_at = Some(record.at);
            } else {
                found.add(&record);
            }
            found.damaged_at.is_none()
        })?;
        Ok(found)
    }

    fn add(&mut self, record: &Record) {
        self.next = None;
        let Some(payload) = record.payload else { return };
        self.end = record.at + (HEADER_BYTES + payload.len()) as u64;
        let left = BLOCK_BYTES as u64 - self.end % BLOCK_BYTES as u64;
        if left < HEADER_BYTES as u64 {
            self.end += left;
        }
        let (begins, ends) = match record.kind {
            1 => (true, true),
            2 => (true, false),
            3 => (false, false),
            4 => (false, true),
            _ => return,
        };
        if begins {
            self.batch.clear();
        }
        let missing = BATCH_START_BYTES - self.batch.len();
        self.batch.extend(payload.iter().take(missing));
        let (true, Some((sequence, rest))) = (ends, self.batch.split_first_chunk::<8>()) else { return };
        let sequence = u64::from_le_bytes(*sequence);
        if let Some(ingested) = rest.strip_prefix(&NOTE_HEADER).and_then(<[u8]>::first_chunk::<8>) {
            self.first.get_or_insert(u64::from_le_bytes(*ingested));
            self.next = Some(sequence);
        } else {
            self.first.get_or_insert(sequence);
            let count = rest.first_chunk::<4>().map_or(0, |count| u32::from_le_bytes(*count));
            self.next = (count > 0).then(|| sequence.saturating_add(count.into()));
        }
    }
}

struct Record<'a> {
    at: u64,
    kind: u8,
    /// `None` if the record's length runs past the end of its block.
    payload: Option<&'a [u8]>,
}

impl Record<'_> {
    fn is_recycled(&self) -> bool {
        RECYCLED_TYPES.contains(&self.kind)
    }

    /// Returns true if the header's type and length are zero.
    fn is_zeroed(&self) -> bool {
        self.kind == 0 && self.payload.is_some_and(<[u8]>::is_empty)
    }
}

/// Calls `visit` for each record that RocksDB's reader would encounter, until it returns false.
fn visit_records(mut log: impl Read, mut visit: impl FnMut(Record) -> bool) -> io::Result<()> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut block_at = 0;
    loop {
        block.clear();
        log.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        let mut at = 0;
        while let Some(header) = block.get(at..at + HEADER_BYTES) {
            let (length, kind) = (usize::from(u16::from_le_bytes([header[4], header[5]])), header[6]);
            let payload_at = at + HEADER_BYTES;
            let payload = block.get(payload_at..payload_at + length);
            if !visit(Record { at: block_at + at as u64, kind, payload }) {
                return Ok(());
            }
            // After a zeroed header, or a length that runs past the block, the reader skips the rest of the block.
            if kind == 0 && length == 0 {
                break;
            }
            at = payload_at + length;
        }
        if block.len() < BLOCK_BYTES {
            return Ok(());
        }
        block_at += BLOCK_BYTES as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u16).to_le_bytes();
        [&[1, 2, 3, 4][..], &length, &[kind], payload].concat()
    }

    /// Builds a record whose payload is all 5s. If misread as a header, 5 is one of the `RECYCLED_TYPES`.
    fn fives(kind: u8, length: usize) -> Vec<u8> {
        record(kind, &vec![5; length])
    }

    fn batch(sequence: u64, count: u32, length: usize) -> Vec<u8> {
        [&sequence.to_le_bytes()[..], &count.to_le_bytes(), &vec![5; length]].concat()
    }

    fn read(log: &[u8]) -> Log {
        Log::read(log).unwrap()
    }

    #[test]
    fn intact_logs_pass_with_any_payload() {
        for log in [
            vec![],
            vec![5; 6],
            fives(1, 100),
            [fives(1, 100), fives(2, BLOCK_BYTES - 107 - 7), fives(4, 50)].concat(),
            // The block's last bytes are too few for a header and are padding.
            [fives(1, BLOCK_BYTES - 7 - 6), vec![0; 6], fives(1, 3)].concat(),
            // Exactly one header fits at the end of the block.
            [fives(1, BLOCK_BYTES - 7 - 7), fives(2, 0), fives(4, 3)].concat(),
            [fives(1, 10), fives(1, 500)[..300].to_vec()].concat(),
        ] {
            assert_eq!(read(&log).damaged_at, None);
        }
    }

    #[test]
    fn finds_the_first_impossible_record() {
        for kind in RECYCLED_TYPES {
            assert_eq!(read(&fives(kind, 0)).damaged_at, Some(0));
            let log = [fives(1, 100), fives(3, 7), fives(kind, 60_000), vec![9; 100]].concat();
            assert_eq!(read(&log).damaged_at, Some(107 + 14));
            let log = [fives(1, BLOCK_BYTES - 7), fives(kind, 4)].concat();
            assert_eq!(read(&log).damaged_at, Some(BLOCK_BYTES as u64), "at the start of a block");
        }
        let log = [fives(1, 10), vec![0; BLOCK_BYTES - 17], fives(1, 4)].concat();
        assert_eq!(read(&log).damaged_at, Some(17), "zeros up to the next block");
    }

    #[test]
    fn reports_the_next_sequence_number() {
        let summary = |log: &[u8]| {
            let log = read(log);
            (log.first, log.next, log.end)
        };
        let (one, two) = (record(1, &batch(70, 3, 50)), record(1, &batch(73, 2, 0)));
        assert_eq!(summary(&[]), (None, None, 0));
        assert_eq!(summary(&one), (Some(70), Some(73), 69));
        assert_eq!(summary(&[&one[..], &two].concat()), (Some(70), Some(75), 69 + 19));
        assert_eq!(summary(&[&one[..], &two[..18]].concat()).1, None, "incomplete batch");
        assert_eq!(summary(&record(1, &batch(70, 0, 0))).1, None, "an empty batch leaves the next number unknown");

        // A batch split over three records, the first of which is shorter than the batch header.
        let long = batch(73, 1 << 20, 40_000);
        let filling = record(1, &batch(72, 1, BLOCK_BYTES - 7 - 12 - 7 - 5));
        let pieces = [filling, record(2, &long[..5]), record(3, &long[5..32_766]), record(4, &long[32_766..])];
        assert_eq!(pieces[2].len(), BLOCK_BYTES);
        assert_eq!(summary(&pieces.concat()).1, Some(73 + (1 << 20)));
        assert_eq!(summary(&pieces[..3].concat()).1, None);

        // A record never begins in the last six bytes of a block.
        let nearly = record(1, &batch(1, 1, BLOCK_BYTES - 7 - 12 - 6));
        assert_eq!(summary(&nearly), (Some(1), Some(2), BLOCK_BYTES as u64));
    }

    #[test]
    fn truncates_a_log_only_before_a_sequence_gap() {
        let (one, two) = (record(1, &batch(70, 3, 50)), record(1, &batch(73, 2, 0)));
        let (shorter, later) = (record(1, &batch(70, 2, 0)), record(1, &batch(75, 1, 9)));
        let note = record(1, &[&75_u64.to_le_bytes()[..], &NOTE_HEADER, &ingestion_note(73)].concat());
        let [one_and_more, one_and_zeros] = [&[7, 7, 7][..], &[0; 90]].map(|rest| [&one[..], rest].concat());
        let (nothing, ended) = (Vec::new(), |log: &[u8]| [log, &[0]].concat());
        for (before, after) in [
            ([&one, &two, &later], [one.clone(), two.clone(), later.clone()]),
            ([&one, &nothing, &two], [one.clone(), vec![], two.clone()]),
            ([&nothing, &two, &later], [vec![], two.clone(), later.clone()]),
            // The first log is from an earlier run that continued after damage.
            ([&two, &one, &two], [two.clone(), one.clone(), two.clone()]),
            ([&one, &later, &nothing], [ended(&one), later.clone(), vec![]]),
            ([&one, &nothing, &later], [ended(&one), vec![], later.clone()]),
            // An ingestion used the numbers 73 and 74.
            ([&one, &note, &later], [one.clone(), note.clone(), later.clone()]),
            ([&shorter, &note, &later], [ended(&shorter), note.clone(), later.clone()]),
            // Replay stops at the incomplete header anyway.
            ([&one_and_more, &nothing, &nothing], [one_and_more.clone(), vec![], vec![]]),
            ([&one_and_zeros, &later, &nothing], [ended(&one), later.clone(), vec![]]),
        ] {
            let folder = tempfile::tempdir().unwrap();
            // Log numbers can exceed six digits, so they must be sorted numerically.
            let paths = ["999998.log", "999999.log", "1000000.log"].map(|name| folder.path().join(name));
            for (path, log) in paths.iter().zip(before) {
                fs::write(path, log).unwrap();
            }
            for _ in 0..2 {
                cut_torn_logs(folder.path()).unwrap();
                assert_eq!(paths.each_ref().map(|path| fs::read(path).unwrap()), after, "{before:?}");
            }
        }
    }

    #[test]
    fn only_the_current_manifest_must_be_intact() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, content: &[u8]| fs::write(folder.path().join(name), content).unwrap();
        write("MANIFEST-000001", &fives(5, 0));
        write("MANIFEST-000004", &[fives(1, 10), vec![0; BLOCK_BYTES]].concat());
        cut_torn_logs(folder.path()).unwrap();
        write("CURRENT", b"MANIFEST-000004\n");
        cut_torn_logs(folder.path()).unwrap();
        write("CURRENT", b"MANIFEST-000001\n");
        assert_eq!(cut_torn_logs(folder.path()).unwrap_err().kind(), io::ErrorKind::InvalidData);
        write("CURRENT", b"MANIFEST-000009\n");
        cut_torn_logs(folder.path()).unwrap();
        write("CURRENT", b"");
        cut_torn_logs(folder.path()).unwrap();
    }
}
