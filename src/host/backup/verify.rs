//! Checks a backup against its manifest: by the sizes of its objects, by their contents, or after a restore.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use super::objects::{self, encrypted_size_problem, size_problem};
use super::restore::{download_member, open_migrated};
use super::target::{Entry, Folder};
use super::{BackupError, Manifest, Target, blocking, open_read_only, read_inventory};
use crate::data::id::NodeId;
use crate::node::backup::{Coverage, Expected, Inventory};
use crate::node::migrate;
use crate::ring::view::View;
use crate::storage::DataFolder;
use crate::storage::folder::FORMAT;
use crate::wire::backup::{BackupFile, MemberFiles};

/// The most problems that an error lists.
const PROBLEMS_LISTED_MAX: usize = 10;

/// Describes each file of a backup whose object is missing from `objects` or has the wrong size.
pub(super) async fn size_problems(
    target: &Target,
    manifest: &Manifest,
    objects: &[Entry],
) -> Result<Vec<String>, BackupError> {
    let mut problems = Vec::new();
    for (file, found_bytes) in stored_sizes(manifest, objects) {
        problems.extend(match found_bytes {
            Some(bytes) if manifest.encryption.is_some() => encrypted_size_problem(target, file, bytes).await?,
            _ => size_problem(file, false, found_bytes),
        });
    }
    Ok(problems)
}

fn stored_sizes<'a>(manifest: &'a Manifest, objects: &[Entry]) -> Vec<(&'a BackupFile, Option<u64>)> {
    let sizes: HashMap<&String, u64> = objects.iter().map(|entry| (&entry.name, entry.bytes)).collect();
    manifest.files().map(|file| (file, sizes.get(&file.sha256).copied())).collect()
}

/// Checks that the target has an object of the right size for every file of a backup.
pub(crate) async fn check_files(target: &Target, manifest: &Manifest) -> Result<(), BackupError> {
    report(size_problems(target, manifest, &target.list(Folder::Objects).await?).await?)
}

/// Like [`check_files`], as far as a listing of the target's `objects` can show.
pub(super) fn check_listing(manifest: &Manifest, objects: &[Entry]) -> Result<(), BackupError> {
    let sizes = stored_sizes(manifest, objects).into_iter();
    report(sizes.filter_map(|(file, bytes)| size_problem(file, manifest.encryption.is_some(), bytes)).collect())
}

fn report(mut problems: Vec<String>) -> Result<(), BackupError> {
    if problems.len() > PROBLEMS_LISTED_MAX {
        let more = problems.split_off(PROBLEMS_LISTED_MAX).len();
        problems.push(format!("{more} more objects are missing or damaged"));
    }
    if problems.is_empty() { Ok(()) } else { Err(BackupError(problems.join("; "))) }
}

pub(super) async fn load_inventory(
    target: &Target,
    member: &MemberFiles,
    partitions: u16,
) -> Result<Inventory, BackupError> {
    let bytes = objects::read(target, &member.inventory).await?;
    let inventory = migrate::inventory(&bytes).ok();
    let inventory = inventory.filter(|inventory| inventory.partitions.len() == usize::from(partitions));
    inventory.ok_or_else(|| BackupError(format!("objects/{} is not a valid inventory", member.inventory.sha256)))
}

/// Reads the inventories of a backup, and checks that they cover every partition.
pub(crate) async fn load_inventories(
    target: &Target,
    manifest: &Manifest,
) -> Result<BTreeMap<NodeId, Inventory>, BackupError> {
    let mut inventories = BTreeMap::new();
    for (name, member) in &manifest.members {
        inventories.insert(NodeId::from_name(name), load_inventory(target, member, manifest.layout.partitions).await?);
    }
    match Coverage::of(&manifest.view(), &inventories) {
        Ok(coverage) if coverage.included.len() == inventories.len() => Ok(inventories),
        Ok(_) => Err(BackupError::new("the backup contains the store of a fenced member")),
        Err(partitions) => Err(BackupError(format!("the backup has too few of the owners of {partitions} partitions"))),
    }
}

/// Decodes every row of the closed store in `path`, and compares the store with the `inventory` of the member `name`.
pub(crate) async fn check_store(path: &Path, name: &str, inventory: &Inventory) -> Result<(), BackupError> {
    let found = read_inventory(path, inventory.partitions.len() as u16, inventory.as_of_ms, None).await?;
    inventory
        .difference(&found)
        .map_or(Ok(()), |problem| Err(BackupError(format!("in the store of {name}, {problem}"))))
}

/// Downloads and checks one member after the other, in a temporary directory below `scratch`.
pub(crate) async fn verify_deep(
    target: &Target,
    manifest: &Manifest,
    inventories: &BTreeMap<NodeId, Inventory>,
    scratch: &Path,
    advance: &impl Fn(u64),
) -> Result<(), BackupError> {
    for (name, member) in &manifest.members {
        let folder = tempfile::tempdir_in(scratch).map_err(BackupError::io("create a directory in", scratch))?;
        download_member(target, member, folder.path(), advance).await?;
        if manifest.store_format < FORMAT {
            // Opening for writing would create whatever is missing, so first make sure that the files are a whole store.
            drop(open_read_only(folder.path())?);
            let path = folder.path().to_owned();
            blocking(move || Ok(open_migrated(&path)?.flush()?)).await?;
        }
        check_store(folder.path(), name, &inventories[&NodeId::from_name(name)]).await?;
    }
    Ok(())
}

/// Checks that the stopped member `name` of a restored cluster has applied every write that any checkpoint held for its
/// partitions. `data` is its data directory.
pub(crate) async fn check_convergence(
    data: &Path,
    name: &str,
    view: &View,
    expected: &Expected,
) -> Result<(), BackupError> {
    let found = read_inventory(&DataFolder::store_in(data), view.layout.partitions, 0, None).await?;
    for partition in view.partitions_owned(NodeId::from_name(name)).map(|partition| usize::from(partition.0)) {
        let lacking = found.partitions[partition].seen.lacks(&expected.contexts[partition]);
        if lacking > 0 {
            return Err(BackupError(format!("the restored {name} lacks {lacking} writes to partition {partition}")));
        }
    }
    Ok(())
}
