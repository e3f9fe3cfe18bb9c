//! Fault injection for disk loss: a marker file that makes the node's next start begin with an empty store.
//!
//! A running node cannot delete its own store, so it creates the file `wipe` in its data directory and exits. The next
//! start wipes the store only if it allows faults; otherwise it removes the marker and keeps the data. The store is
//! first renamed in one atomic step, so an interrupted wipe never leaves half a store in place.

use std::fs;
use std::io;
use std::path::Path;

use super::folder::{self, FolderError};

pub(super) const WIPE: &str = "wipe";
const ASIDE: &str = "store.wiped";

/// The outcome of checking at startup for the marker file with which fault injection requests an empty store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wiped {
    /// No wipe of the store had been requested.
    Nothing,
    /// The store was wiped. The directory is like that of a node that has never started.
    All,
    /// A wipe of the store had been requested, but this start does not allow fault injection, so the data was kept.
    Refused,
}

/// Durably marks the store of `node_name` to be wiped at the next start.
pub fn mark(folder: &Path, node_name: &str) -> io::Result<()> {
    let file = fs::File::create(folder.join(WIPE))?;
    io::Write::write_all(&mut &file, format!("node = \"{node_name}\"\n").as_bytes())?;
    file.sync_all()?;
    fs::File::open(folder)?.sync_all()
}

/// Wipes the store before a start, if [`mark`] requested that and `allowed` says that fault injection is enabled.
/// Returns an error and changes nothing if the directory is in use or belongs to another node or cluster.
pub fn settle(folder: &Path, node_name: &str, cluster_name: &str, allowed: bool) -> Result<Wiped, FolderError> {
    let aside = folder.join(ASIDE);
    if !folder.join(WIPE).exists() && !aside.exists() {
        return Ok(Wiped::Nothing);
    }
    let _lock = folder::take_lock(folder)?;
    folder::read_marker(folder, node_name, cluster_name)?;
    let marked = folder.join(WIPE).exists();
    // An interrupted wipe is always finished, because the store has already been renamed.
    let allowed = allowed || aside.exists();
    if marked && allowed {
        remove_tree(&aside)?;
        match fs::rename(folder.join(folder::STORE), &aside) {
            Ok(()) => folder::sync_folder(folder)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(folder::failed("renaming the store to", &aside, &error)),
        }
        for name in [folder::CLEAN, folder::CLEAN_NEW, folder::MARKER_NEW, folder::MARKER] {
            folder::remove_if_there(&folder.join(name))?;
        }
    }
    // This also removes the leftovers of an interrupted wipe.
    remove_tree(&aside)?;
    folder::remove_if_there(&folder.join(WIPE))?;
    Ok(match (marked, allowed) {
        (true, true) => Wiped::All,
        (true, false) => Wiped::Refused,
        (false, _) => Wiped::Nothing,
    })
}

fn remove_tree(path: &Path) -> Result<(), FolderError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(folder::failed("removing", path, &error)),
        _ => Ok(()),
    }
}
