//! A data directory that a restore is filling.
//!
//! The file `restore-incomplete` is created first, and removed after `tidewater.toml` is written. A node refuses a
//! directory that has only the former, and another restore may continue in it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::{
    FORMAT, FolderError, MARKER, Marker, STORE, check_name, create, failed, refuse_foreign, remove_if_there,
    sync_folder, take_lock, write_marker,
};
use crate::data::collect::CollectTree;
use crate::storage::wipe::WIPE;

const INCOMPLETE: &str = "restore-incomplete";

/// Fails if `path` holds an unfinished restore. Call it only if `path` has no `tidewater.toml`.
pub(super) fn refuse_incomplete(path: &Path) -> Result<(), FolderError> {
    if !path.join(INCOMPLETE).exists() {
        return Ok(());
    }
    let message = "a restore into this directory has not finished; run `tidewater restore` again".to_owned();
    Err(FolderError::Io { doing: "opening", path: path.to_owned(), message })
}

/// A locked data directory that a restore is filling. It has a store but no `tidewater.toml` yet.
pub(crate) struct RestoreFolder {
    path: PathBuf,
    _lock: File,
}

impl RestoreFolder {
    /// Locks `path` and creates a store directory in it. `path` must be missing, be empty, or hold an interrupted
    /// restore. Of that restore's files, only those named in `wanted` stay, and the caller must check their contents.
    pub(crate) fn begin(path: &Path, wanted: &[&str]) -> Result<Self, FolderError> {
        create(path)?;
        // Check before taking the lock, so that no lock file is created in an unrelated directory.
        refuse_data(path)?;
        let lock = take_lock(path)?;
        refuse_data(path)?;
        let (flag, store) = (path.join(INCOMPLETE), path.join(STORE));
        File::create(&flag).map_err(|error| failed("creating", &flag, &error))?;
        sync_folder(path)?;
        remove_if_there(&path.join(WIPE))?;
        if store.exists() {
            keep_only(&store, wanted).map_err(|error| failed("clearing", &store, &error))?;
        } else {
            DirBuilder::new().mode(0o700).create(&store).map_err(|error| failed("creating", &store, &error))?;
        }
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    pub(crate) fn store_path(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// Completes the restore. The directory then looks as if the node had run before and not shut down cleanly. The
    /// store must be migrated, and its files fsynced and closed.
    pub(crate) fn finish(self, node_name: &str, cluster_name: &str) -> Result<(), FolderError> {
        check_name("node", node_name)?;
        check_name("cluster", cluster_name)?;
        sync_folder(&self.store_path())?;
        let marker = Marker { format: FORMAT, starts: 1, placement: String::new() };
        write_marker(&self.path, node_name, cluster_name, &marker)?;
        remove_if_there(&self.path.join(INCOMPLETE))
    }
}

/// Makes the directory `store` private, and deletes everything in it except the regular files named in `wanted`.
fn keep_only(store: &Path, wanted: &[&str]) -> io::Result<()> {
    fs::set_permissions(store, Permissions::from_mode(0o700))?;
    let wanted: BTreeSet<&str> = wanted.iter().copied().collect_tree();
    for entry in fs::read_dir(store)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if !kind.is_file() || !entry.file_name().to_str().is_some_and(|name| wanted.contains(name)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn refuse_data(path: &Path) -> Result<(), FolderError> {
    if path.join(MARKER).exists() {
        let message = "it already holds a node's data; a restore needs an empty data directory".to_owned();
        return Err(FolderError::Io { doing: "cannot restore into", path: path.to_owned(), message });
    }
    if path.join(INCOMPLETE).exists() { Ok(()) } else { refuse_foreign(path) }
}
