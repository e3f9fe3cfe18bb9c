//! Measures a store's files and its disk.

use std::ffi::CString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rocksdb::{CStrLike, DB};

use super::{failed, family};
use crate::storage::contract::{Space, StoreError};

pub(super) const BLOB_FILES: &str = "rocksdb.num-blob-files";
pub(super) const BLOB_BYTES: &str = "rocksdb.live-blob-file-size";
pub(super) const BLOB_GARBAGE_BYTES: &str = "rocksdb.live-blob-file-garbage-size";

/// Reads an integer property of one space, or returns 0 if RocksDB cannot supply it.
pub(super) fn space_property(db: &DB, space: Space, name: impl CStrLike) -> u64 {
    db.property_int_value_cf(family(db, space), name).ok().flatten().unwrap_or(0)
}

/// Returns the sizes of the numbered files in `folder` that have this extension, oldest first.
pub(super) fn sizes(folder: &Path, extension: &str) -> Vec<u64> {
    let measure = |file: fs::DirEntry| {
        let number = file.file_name().to_str()?.strip_suffix(extension)?.strip_suffix('.')?.parse().ok()?;
        Some((number, file.metadata().ok()?.len()))
    };
    let mut files: Vec<(u64, u64)> = fs::read_dir(folder).into_iter().flatten().flatten().filter_map(measure).collect();
    files.sort_unstable();
    files.into_iter().map(|(_, bytes)| bytes).collect()
}

/// Fails if blob files are missing or truncated. RocksDB checks only its tables when it opens a database.
pub(super) fn check_blobs(db: &DB) -> Result<(), StoreError> {
    let doing = "opening the store";
    if space_property(db, Space::Rows, BLOB_FILES) == 0 {
        return Ok(());
    }
    // A compaction could otherwise delete a file between the two measurements.
    db.disable_file_deletions().map_err(|error| failed(doing, error))?;
    let expected = space_property(db, Space::Rows, BLOB_BYTES);
    let found: u64 = sizes(db.path(), "blob").iter().sum();
    db.enable_file_deletions().map_err(|error| failed(doing, error))?;
    if found < expected {
        let message = format!("the blob files hold {found} bytes instead of {expected}");
        return Err(StoreError::Corrupt { doing, message });
    }
    Ok(())
}

/// Returns the size to which the store in `folder` can grow: its tables and blob files, and the free space. The folder
/// need not exist yet.
pub(super) fn capacity_bytes(folder: &Path) -> u64 {
    let stored: u64 = ["sst", "blob"].into_iter().flat_map(|extension| sizes(folder, extension)).sum();
    folder.ancestors().find_map(free_bytes).map_or(u64::MAX, |free| free.saturating_add(stored))
}

/// Returns the free space of the file system that holds `path`.
pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    let mut found = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: `path` is NUL-terminated and `found` has space for one statvfs. Both outlive the call.
    if unsafe { libc::statvfs(path.as_ptr(), found.as_mut_ptr()) } != 0 {
        return None;
    }
    // SAFETY: statvfs returned 0, so it has initialized `found`.
    let found = unsafe { found.assume_init() };
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}
