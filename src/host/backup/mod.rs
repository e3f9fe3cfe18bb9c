//! Backups on a real machine: checkpoints, the target that stores them, the schedule, verification and restores.
//!
//! ```text
//!  schedule, `backup create` --> coordinator --Begin, Checkpoint, Poll, End--> member (one per node)
//!                                    | lock, manifest                             | files
//!                                    v                                            v
//!  TARGET/locks/ID          TARGET/manifests/ID.json                    TARGET/objects/SHA256
//! ```
//!
//! 1. An object is named by the hash of its contents, so backups share unchanged files and no backup changes another.
//!    The name of an encrypted object also depends on its recipients.
//! 2. A backup exists once its manifest does. The coordinator writes the manifest last.
//! 3. Backups and pruning hold the target's lock. Pruning deletes nothing unless it has read every manifest.
//! 4. The target, its credentials and the keys come from the node's settings, never from a request.
//!
//! `node::backup` makes the decisions. See `docs/backup.md`.

mod catalog;
mod cipher;
mod coordinator;
mod lock;
mod manifest;
mod member;
mod objects;
mod prune;
mod restore;
mod s3;
mod salvage;
mod schedule;
mod service;
mod settings;
mod target;
mod verify;

use std::path::Path;

pub(crate) use catalog::Catalog;
pub(crate) use cipher::{Cipher, KEYS_MAX};
pub(crate) use manifest::{Manifest, SizeLimits};
pub(crate) use prune::prune;
pub(crate) use restore::{refuse_other_clusters, restore_member};
pub(crate) use salvage::without_damaged_members;
pub(super) use service::{BackupPort, Backups};
pub(crate) use settings::{BackupSettings, S3Settings, TargetUrl};
pub(crate) use target::Target;
pub(crate) use verify::{check_convergence, check_files, check_store, load_inventories, verify_deep};

use crate::host::scheduler::Scheduler;
use crate::node::backup::Inventory;
use crate::node::scheduler::Work;
use crate::storage::{FolderError, Storage, StoreError};

/// The reason why a backup operation failed, as a sentence for the operator. It never contains credentials.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BackupError(pub String);

impl BackupError {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Returns a closure for `map_err` that describes an error with a local file.
    fn io(doing: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let what = format!("cannot {doing} {}", path.display());
        move |error| Self(format!("{what}: {error}"))
    }
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> Self {
        // The advice in a storage error is meant for a node's own store, and does not apply to a checkpoint.
        match error {
            StoreError::Io { doing, message }
            | StoreError::Corrupt { doing, message }
            | StoreError::Full { doing, message } => Self(format!("{doing}: {message}")),
            other => Self(other.to_string()),
        }
    }
}

impl From<FolderError> for BackupError {
    fn from(error: FolderError) -> Self {
        Self(error.to_string())
    }
}

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| BackupError(format!("a backup thread failed: {error}")))?
}

/// Reads and summarizes the whole checkpoint or closed store in `path`. `scheduler`, if given, paces the reading.
async fn read_inventory(
    path: &Path,
    partitions: u16,
    as_of_ms: u64,
    scheduler: Option<Scheduler>,
) -> Result<Inventory, BackupError> {
    let path = path.to_owned();
    let rest = move || scheduler.iter().for_each(|scheduler| scheduler.rest(Work::Backup));
    blocking(move || Ok(Inventory::read_with_rests(&*open_read_only(&path)?, partitions, as_of_ms, &rest)?)).await
}

#[cfg(feature = "rocks")]
fn open_read_only(path: &Path) -> Result<Box<dyn Storage>, BackupError> {
    Ok(Box::new(crate::storage::ReadOnlyStore::open(path)?))
}

#[cfg(not(feature = "rocks"))]
fn open_read_only(_: &Path) -> Result<Box<dyn Storage>, BackupError> {
    Err(BackupError::new("this program was built without RocksDB, so it cannot read backups"))
}

#[cfg(test)]
mod encryption_tests;
#[cfg(test)]
mod s3_tests;
#[cfg(test)]
mod tests;
