//! A data directory that a restore is filling.
//!
//! The file `restore-incomplete` is created first, and removed after `tidewater.toml` is written. A node refuses a
//! directory that has only the former, and another restore may start over in it.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::{
    FolderError, MARKER, Marker, STORE, check_name, create, failed, format_at, refuse_foreign, remove_if_there,
    sync_folder, take_lock, write_marker,
};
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
    /// Locks `path` and creates an empty store directory in it. `path` must be missing, be empty, or hold an
    /// interrupted restore, whose files are discarded.
    pub(crate) fn begin(path: &Path) -> Result<Self, FolderError> {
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
            fs::remove_dir_all(&store).map_err(|error| failed("removing", &store, &error))?;
        }
        DirBuilder::new().mode(0o700).create(&store).map_err(|error| failed("creating", &store, &error))?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    pub(crate) fn store_path(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// Completes the restore. The directory then looks as if the node had run before and not shut down cleanly. The
    /// store's files must be fsynced and closed. `version` is the cluster version in the restored cluster record.
    pub(crate) fn finish(self, node_name: &str, cluster_name: &str, version: u16) -> Result<(), FolderError> {
        check_name("node", node_name)?;
        check_name("cluster", cluster_name)?;
        sync_folder(&self.store_path())?;
        let marker = Marker { format: format_at(version), starts: 1, placement: String::new() };
        write_marker(&self.path, node_name, cluster_name, &marker)?;
        remove_if_there(&self.path.join(INCOMPLETE))
    }
}

fn refuse_data(path: &Path) -> Result<(), FolderError> {
    if path.join(MARKER).exists() {
        let message = "it already holds a node's data; a restore needs an empty data directory".to_owned();
        return Err(FolderError::Io { doing: "cannot restore into", path: path.to_owned(), message });
    }
    if path.join(INCOMPLETE).exists() { Ok(()) } else { refuse_foreign(path) }
}
