//! Applies the retention rules, and deletes the objects that no backup uses any more.

use std::collections::BTreeSet;

use super::catalog::{file_name, no_such_backup, unreadable};
use super::lock::TargetLock;
use super::objects::is_sha256;
use super::target::Folder;
use super::verify::size_problems;
use super::{BackupError, BackupSettings, Catalog, Manifest, Target};
use crate::data::collect::CollectTree;
use crate::host::clock;
use crate::wire::backup::{PruneOptions, PruneReport};

/// Prunes a target under its lock.
///
/// Retention applies only to one cluster's backups (a series); other backups and their objects are kept. The series is
/// that of the newest backup with this `origin` (first-layout hash), or of the latest backup if `origin` is `None`.
pub(crate) async fn prune(
    target: &Target,
    settings: &BackupSettings,
    origin: Option<u64>,
    options: &PruneOptions,
) -> Result<PruneReport, BackupError> {
    let name = format!("prune-{}", Manifest::new_id(clock::wall_ms(), clock::random_u64() as u32));
    let lock = TargetLock::acquire(target, &name).await?;
    let result = prune_locked(target, &lock, settings, origin, options, &BTreeSet::new()).await;
    lock.release().await;
    result
}

/// Like [`prune`], for a caller that holds the lock. The `spared` objects are kept even if no backup uses them.
pub(super) async fn prune_locked(
    target: &Target,
    lock: &TargetLock,
    settings: &BackupSettings,
    origin: Option<u64>,
    options: &PruneOptions,
    spared: &BTreeSet<String>,
) -> Result<PruneReport, BackupError> {
    let catalog = Catalog::load(target).await?;
    if let Some((id, why)) = catalog.unreadable.iter().find(|(id, _)| !options.delete.contains(id)) {
        return Err(BackupError(format!(
            "{}. Its objects are unknown, so nothing was deleted; if that backup is lost, run `tidewater backup prune \
             --delete {id}`",
            unreadable(id, why)
        )));
    }
    let objects = target.list(Folder::Objects).await?;
    let deleted: BTreeSet<&String> = if options.delete.is_empty() {
        let newest = match origin {
            Some(origin) => catalog.manifests.iter().rfind(|manifest| manifest.origin == origin),
            None if catalog.manifests.is_empty() => None,
            None => Some(catalog.latest(target)?),
        };
        let is_in_series = |manifest: &&Manifest| newest.is_some_and(|newest| newest.series == manifest.series);
        let series: Vec<&Manifest> = catalog.manifests.iter().filter(is_in_series).collect();
        let young_ms = clock::wall_ms().saturating_sub(options.keep_for_ms.unwrap_or(settings.keep_for_ms));
        let expired = expired(&series, options.keep.unwrap_or(settings.keep), young_ms);
        // An old backup is worth keeping while the one that replaces it is broken.
        let best = series.iter().rfind(|manifest| manifest.is_complete()).or(series.last());
        if let Some(best) = best.filter(|_| !expired.is_empty())
            && let Some(problem) = size_problems(target, best, &objects).await?.first()
        {
            return Err(BackupError(format!(
                "in backup {}, {problem}. Nothing was deleted; create a new backup first",
                best.id
            )));
        }
        expired
    } else {
        let known = catalog.manifests.iter().map(|manifest| &manifest.id);
        let known: BTreeSet<&String> = known.chain(catalog.unreadable.iter().map(|(id, _)| id)).collect_tree();
        if let Some(id) = options.delete.iter().find(|id| !known.contains(id)) {
            return Err(no_such_backup(target, id));
        }
        options.delete.iter().collect_tree()
    };
    let kept: Vec<&Manifest> = catalog.manifests.iter().filter(|manifest| !deleted.contains(&manifest.id)).collect();
    let used: BTreeSet<&String> =
        kept.iter().flat_map(|manifest| manifest.files()).map(|file| &file.sha256).chain(spared).collect_tree();
    let unused: Vec<_> = objects.iter().filter(|entry| is_sha256(&entry.name) && !used.contains(&entry.name)).collect();
    if !options.is_dry_run {
        // Manifests go first, so that an interruption leaves no backup without its objects.
        for id in &deleted {
            lock.while_held(target.delete(Folder::Manifests, &file_name(id))).await?;
        }
        target.sync_deletions(Folder::Manifests).await?;
        for entry in &unused {
            lock.while_held(target.delete(Folder::Objects, &entry.name)).await?;
        }
        lock.check()?;
        target.delete_unfinished_uploads().await?;
    }
    Ok(PruneReport {
        deleted: deleted.into_iter().cloned().collect(),
        kept: kept.len() as u64,
        objects_deleted: unused.len() as u64,
        bytes_freed: unused.iter().map(|entry| entry.bytes).sum(),
    })
}

/// Returns the IDs of the backups that retention does not keep. `series` is sorted from the oldest to the newest.
///
/// Retention keeps the newest `keep` backups, the newest `keep` complete backups, and all backups that began after
/// `young_ms`. Partial backups therefore never displace a complete one.
pub(super) fn expired<'a>(series: &[&'a Manifest], keep: u32, young_ms: u64) -> BTreeSet<&'a String> {
    let (keep, mut newer_complete, mut expired) = (keep.max(1), 0, BTreeSet::new());
    for (newer, manifest) in (0..).zip(series.iter().copied().rev()) {
        let is_kept = newer < keep || manifest.is_complete() && newer_complete < keep || manifest.began_ms > young_ms;
        newer_complete += u32::from(manifest.is_complete());
        if !is_kept {
            expired.insert(&manifest.id);
        }
    }
    expired
}
