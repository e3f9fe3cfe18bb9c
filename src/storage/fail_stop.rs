//! Fail-stop behaviour: the first storage error stops the store.
//!
//! After a failed write, the disk's contents are unknown. A failed fsync may have dropped its pages and then succeed on
//! a retry, so a node that continued would acknowledge writes on top of a gap. After a failed read, a node that still
//! served some keys would look healthy while failing others. So every call after the first error returns
//! [`StoreError::Fenced`] with the original cause, which the node reports to peers, clients and operators.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::bulk::{Staging, Tables};
use super::caching::Extent;
use super::contract::{Batch, SharedStorage, Space, Storage, StoreError, Visitor};
use super::damage::{DamageMarker, DamageSite, survives_restart};

/// Wraps a storage engine and refuses all calls after its first error, other than [`StoreError::Invalid`].
///
/// The failing call returns the original error. Calls already in flight on other threads may still succeed.
pub struct FailStop<S> {
    storage: S,
    cause: OnceLock<String>,
    /// Set if a checksum error in a read has stopped the store.
    is_only_damaged: AtomicBool,
    damage_marker: Option<DamageMarker>,
}

impl<S: Storage> FailStop<S> {
    pub fn new(storage: S) -> Self {
        Self { storage, cause: OnceLock::new(), is_only_damaged: AtomicBool::new(false), damage_marker: None }
    }

    /// Makes the store write `marker` if corruption stops it.
    pub(crate) fn recording_damage(self, marker: DamageMarker) -> Self {
        Self { damage_marker: Some(marker), ..self }
    }

    /// Stops the store if an earlier run has recorded corruption, and returns the cause.
    pub(crate) fn stop_if_marked_damaged(&self) -> Option<String> {
        let cause = self.damage_marker.as_ref()?.cause()?;
        let _ = self.cause.set(cause.clone());
        Some(cause)
    }

    /// Returns the reason why the store has stopped, or `None` while it is working.
    pub fn fenced(&self) -> Option<String> {
        self.cause.get().cloned()
    }

    /// Stops the store for a reason found outside the engine, such as a row that does not decode. Only the first cause
    /// is kept.
    pub fn fence(&self, cause: impl Into<String>) {
        self.stop(cause.into(), None);
    }

    /// Returns true if a read has stopped the store, which then still holds every commit.
    pub(crate) fn has_kept_its_commits(&self) -> bool {
        self.is_only_damaged.load(Ordering::Relaxed)
    }

    fn stop(&self, cause: String, site: Option<DamageSite>) {
        // Stop first, because writing the marker may block on a failing disk.
        if self.cause.set(cause.clone()).is_ok() {
            self.is_only_damaged.store(matches!(site, Some(DamageSite::Read(..))), Ordering::Relaxed);
            drop(self.damage_marker.as_ref().map(DamageMarker::fail_run));
        }
        if let Some(marker) = self.damage_marker.as_ref().filter(|_| survives_restart(&cause))
            && let Err(error) = marker.write(&cause, site.as_ref())
        {
            tracing::error!(%error, "could not record the damage; after a restart the store will appear healthy");
        }
    }

    /// Returns an error if the store has stopped. Call it after producing a reply without touching the store.
    pub fn ensure_open(&self) -> Result<(), StoreError> {
        match self.cause.get() {
            None => Ok(()),
            Some(cause) => Err(StoreError::Fenced { cause: cause.clone() }),
        }
    }

    pub fn inner(&self) -> &S {
        &self.storage
    }

    fn guard<T>(&self, call: impl FnOnce(&S) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.guard_at(|| DamageSite::Engine, call)
    }

    fn guard_read<T>(
        &self,
        space: Space,
        key: &[u8],
        call: impl FnOnce(&S) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.guard_at(|| DamageSite::of_read(space, key), call)
    }

    fn guard_at<T>(
        &self,
        site: impl FnOnce() -> DamageSite,
        call: impl FnOnce(&S) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.ensure_open()?;
        let result = call(&self.storage);
        match &result {
            Err(StoreError::Fenced { cause }) => self.stop(cause.clone(), None),
            Err(error @ StoreError::Corrupt { .. }) => self.stop(error.to_string(), Some(site())),
            Err(error) if !error.is_callers_mistake() => self.stop(error.to_string(), None),
            _ => {}
        }
        result
    }
}

impl<S: Storage> Storage for FailStop<S> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.guard_read(space, key, |storage| storage.get(space, key))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.guard_read(space, from, |storage| storage.scan(space, from, to, visit))
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.guard_read(space, from, |storage| storage.scan_back(space, from, to, visit))
    }

    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.guard_read(space, from, |storage| storage.scan_once(space, from, to, visit))
    }

    /// Returns true on a stopped store, whose reads fail without using the disk.
    fn is_cached(&self, extent: &Extent) -> bool {
        self.cause.get().is_some() || self.storage.is_cached(extent)
    }

    fn scan_cached(&self, range: &Extent, visit: Visitor) -> Result<bool, StoreError> {
        self.guard_read(range.space, &range.from, |storage| storage.scan_cached(range, visit))
    }

    fn prefetch(&self, extent: &Extent) {
        if self.cause.get().is_none() {
            self.storage.prefetch(extent);
        }
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.guard(|storage| storage.commit(batch, sync))
    }

    fn commit_at_once(&self, batch: &Batch) -> Result<bool, StoreError> {
        self.guard(|storage| storage.commit_at_once(batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.guard(|storage| storage.sync())
    }

    /// Fails on a stopped store, so that a shutdown after an error is not recorded as clean.
    fn flush(&self) -> Result<(), StoreError> {
        self.guard(|storage| storage.flush())
    }

    /// Fails on a stopped store. A failed checkpoint does not stop the store.
    fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
        self.ensure_open()?;
        self.storage.checkpoint(to)?;
        self.ensure_open()
    }

    /// Returns `None` on a stopped store. The caller must stop the store if a read of the snapshot fails.
    fn snapshot(&self) -> Option<SharedStorage> {
        self.ensure_open().ok().and_then(|()| self.storage.snapshot())
    }

    fn staging(&self) -> Box<dyn Staging> {
        self.storage.staging()
    }

    fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
        self.guard(|storage| storage.ingest(tables))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.guard(|storage| storage.check())
    }

    fn progress(&self) -> u64 {
        self.storage.progress()
    }

    fn size_bytes(&self) -> u64 {
        self.storage.size_bytes()
    }

    fn range_bytes(&self, space: Space, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError> {
        self.guard_read(space, &[], |storage| storage.range_bytes(space, ranges))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.storage.free_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.storage.spare_bytes()
    }
}
