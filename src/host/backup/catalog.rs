//! Reads the manifests of a target, and selects backups from them.

use std::collections::BTreeSet;

use super::settings::is_plain_name;
use super::target::{Entry, Folder};
use super::{BackupError, Manifest, Target};
use crate::data::id::Incarnation;
use crate::wire::backup::Listing;

/// The largest manifest that is read. That is enough for about a million files.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
const EXTENSION: &str = ".json";

pub(super) fn file_name(id: &str) -> String {
    format!("{id}{EXTENSION}")
}

/// All backups in a target.
pub(crate) struct Catalog {
    /// The backups, oldest first.
    pub(super) manifests: Vec<Manifest>,
    /// The ID of each backup whose manifest cannot be used, with the reason.
    pub(super) unreadable: Vec<(String, String)>,
}

impl Catalog {
    /// Reads every manifest. Fails only if the target cannot be listed.
    pub(crate) async fn load(target: &Target) -> Result<Self, BackupError> {
        let mut catalog = Self { manifests: Vec::new(), unreadable: Vec::new() };
        for entry in target.list(Folder::Manifests).await? {
            let Some(id) = entry.name.strip_suffix(EXTENSION) else { continue };
            match read(target, id, &entry).await {
                Ok(manifest) => catalog.manifests.push(manifest),
                Err(why) => catalog.unreadable.push((id.to_owned(), why)),
            }
        }
        catalog.manifests.sort_by_key(|manifest| manifest.began_ms);
        Ok(catalog)
    }

    /// Reads the backup `id`, or the latest backup if `id` is `None`.
    pub(crate) async fn select(target: &Target, id: Option<&str>) -> Result<Manifest, BackupError> {
        let Some(id) = id else { return Self::load(target).await?.latest(target).cloned() };
        let entry = if is_plain_name(id) { target.find(Folder::Manifests, &file_name(id)).await? } else { None };
        let entry = entry.ok_or_else(|| no_such_backup(target, id))?;
        read(target, id, &entry).await.map_err(|why| unreadable(id, &why))
    }

    /// Reads manifests from the newest on, and returns the first that `is_wanted` accepts. Skips unreadable ones.
    pub(super) async fn find_newest(
        target: &Target,
        is_wanted: impl Fn(&Manifest) -> bool,
    ) -> Result<Option<Manifest>, BackupError> {
        for entry in target.list(Folder::Manifests).await?.into_iter().rev() {
            let Some(id) = entry.name.strip_suffix(EXTENSION) else { continue };
            if let Some(manifest) = read(target, id, &entry).await.ok().filter(&is_wanted) {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// Returns the newest backup. Fails instead of guessing if a manifest that may be newer is unreadable, if two
    /// clusters have written to the target at the same time, or if the newest cluster may have been recreated empty.
    pub(super) fn latest(&self, target: &Target) -> Result<&Manifest, BackupError> {
        let newest = self.manifests.last();
        // The start of an ID is its time in seconds.
        let may_be_newer = |id: &str| newest.is_none_or(|newest| id.split('-').next() >= newest.id.split('-').next());
        if let Some((id, why)) = self.unreadable.iter().rfind(|(id, _)| may_be_newer(id)) {
            let error = unreadable(id, why);
            return Err(BackupError(format!("{error}; name an earlier backup from `tidewater backup list`")));
        }
        let newest = newest.ok_or_else(|| BackupError(format!("there is no backup in {target}")))?;
        let first_ms =
            self.manifests.iter().find(|other| other.series == newest.series).map_or(0, |first| first.began_ms);
        let is_rival = |other: &&Manifest| {
            other.series != newest.series
                && (other.began_ms >= first_ms || other.origin == newest.origin || newest.writers.is_empty())
        };
        if let Some(Manifest { series, .. }) = self.manifests.iter().rfind(is_rival) {
            return Err(BackupError(format!(
                "{target} holds the backups of several clusters (series {series} and {}), so the latest one is \
                 ambiguous; name a backup from `tidewater backup list`",
                newest.series
            )));
        }
        Ok(newest)
    }

    /// Returns the series (one cluster's sequence of backups) that a new backup continues, or `None` if it must start a
    /// new one. `origin` is the hash of the cluster's first layout; `writers` are the incarnations that wrote its data.
    ///
    /// A cluster recreated empty with the same settings has its predecessor's origin but none of its writers. It must
    /// start a new series, or retention would delete the backups that still hold the data. A backup that lists no
    /// writers could be of either cluster, so its series is continued only if it is that origin's newest backup.
    pub(super) fn series_of(&self, origin: u64, cluster: &str, writers: &BTreeSet<Incarnation>) -> Option<&str> {
        let alike = || self.manifests.iter().rev().filter(|other| other.origin == origin && other.cluster == cluster);
        let related = alike().find(|other| !other.writers.is_disjoint(writers));
        related.or(alike().next().filter(|newest| newest.writers.is_empty())).map(|other| other.series.as_str())
    }

    pub(crate) fn listing(&self) -> Listing {
        Listing { backups: self.manifests.iter().map(Manifest::summary).collect(), unreadable: self.unreadable.clone() }
    }
}

async fn read(target: &Target, id: &str, entry: &Entry) -> Result<Manifest, String> {
    if entry.bytes > MANIFEST_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {MANIFEST_BYTES_MAX}", entry.bytes));
    }
    let bytes = target.read(Folder::Manifests, &entry.name, 0..entry.bytes).await.map_err(|error| error.0)?;
    Manifest::decode(id, &bytes)
}

pub(super) fn unreadable(id: &str, why: &str) -> BackupError {
    BackupError(format!("the manifest of backup {id} cannot be used: {why}"))
}

pub(super) fn no_such_backup(target: &Target, id: &str) -> BackupError {
    BackupError(format!("there is no backup {id:?} in {target}; see `tidewater backup list`"))
}
