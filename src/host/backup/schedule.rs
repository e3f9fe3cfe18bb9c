//! Starts scheduled backups, and tracks the age of the last complete one.
//!
//! Of the members that are up, the first in the layout starts the backups. It computes the next start from the newest
//! backup in the target, so a restart or a change of that member neither skips nor repeats a backup. If two members
//! both believe that they are first, the target's lock stops one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::service::Service;
use super::{BackupError, Catalog, Manifest, Target};
use crate::host::clock;
use crate::node::backup::LAST_BACKUP_KEY;
use crate::ring::recovery::EPOCH_LEAP;
use crate::storage::{Batch, Space, Storage, StoreError};

const TICK: Duration = Duration::from_millis(500);
/// The longest pause after a failed backup.
const RETRY_US_MAX: u64 = 300_000_000;
/// How often a node reads the last backup's time from the target, in case it was not notified when that backup ended.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// A node that has just started waits this long for the other members, before it starts a backup without them.
const STARTUP_GRACE_US: u64 = 60_000_000;
/// A backup that claims to be further in the future than this was made with a wrong clock, and is ignored.
const AHEAD_MS_MAX: u64 = 60_000;

/// Returns the stored time from which the age of the last backup is counted. If there is none, the current time is
/// stored, so that the age also grows across restarts while no backup has ever succeeded.
pub(super) fn load_last_backup_ms(store: &dyn Storage) -> Result<u64, StoreError> {
    let stored = store.get(Space::Meta, LAST_BACKUP_KEY)?.and_then(|bytes| <[u8; 8]>::try_from(&bytes[..]).ok());
    let now_ms = clock::wall_ms();
    match stored.map(u64::from_be_bytes) {
        Some(stored_ms) if stored_ms <= now_ms + AHEAD_MS_MAX => Ok(stored_ms),
        _ => store_last_backup_ms(store, now_ms).map(|()| now_ms),
    }
}

fn store_last_backup_ms(store: &dyn Storage, at_ms: u64) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    batch.put(Space::Meta, LAST_BACKUP_KEY, at_ms.to_be_bytes().to_vec());
    store.commit(&batch, true)
}

impl Service {
    /// Records that the newest complete backup began at `began_ms`.
    pub(super) async fn record_success(&self, began_ms: u64) {
        if self.last_backup_ms.swap(began_ms, Ordering::Relaxed) == began_ms {
            return;
        }
        let stored =
            self.shared.run_blocking("storing a backup's time", move |store| store_last_backup_ms(store, began_ms));
        if let Err(error) = stored.await {
            tracing::warn!(%error, "cannot store the time of the last backup");
        }
    }

    /// Periodically updates `last_backup_ms` from the newest complete backup in the target. Never returns.
    pub(super) async fn follow_target(self: Arc<Self>) {
        loop {
            let before_ms = self.last_backup_ms.load(Ordering::Relaxed);
            match self.newest_backup_ms(true).await {
                // A backup that has ended in the meantime is newer than the listing.
                Ok(Some(began_ms)) if self.last_backup_ms.load(Ordering::Relaxed) == before_ms => {
                    self.record_success(began_ms).await;
                }
                Ok(_) => {}
                // A directory does not exist before the first backup, and a failing backup is logged anyway.
                Err(error) => tracing::debug!("cannot read the time of the last backup: {error}"),
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Starts a backup whenever one is due and this node is responsible. Never returns.
    pub(super) async fn run_schedule(self: Arc<Self>) {
        let (interval_us, started_us) = (self.settings.interval_ms * 1_000, clock::mono_us());
        let mut due_us = 0;
        loop {
            tokio::time::sleep(TICK).await;
            let now_us = clock::mono_us();
            if now_us < due_us || !self.is_first_member_up(now_us - started_us < STARTUP_GRACE_US) {
                continue;
            }
            // If the target cannot be read, the backup fails and reports the reason.
            let newest_ms = self.newest_backup_ms(false).await.ok().flatten();
            let age_us = newest_ms.map(|began_ms| clock::wall_ms().saturating_sub(began_ms) * 1_000);
            if let Some(age_us) = age_us.filter(|age_us| *age_us < interval_us) {
                due_us = now_us + interval_us - age_us;
                continue;
            }
            let has_succeeded = match self.new_job() {
                Ok(job) => self.clone().run_job(job.id, true).await,
                Err(error) => {
                    tracing::warn!("cannot start the scheduled backup: {error}");
                    false
                }
            };
            due_us =
                if has_succeeded { now_us + interval_us } else { clock::mono_us() + interval_us.min(RETRY_US_MAX) };
        }
    }

    fn is_first_member_up(&self, needs_all: bool) -> bool {
        let view = self.handle.view();
        let up: Vec<_> = view.layout.members.iter().map(|member| member.id).filter(|node| view.is_up(*node)).collect();
        up.first() == Some(&self.handle.me())
            && self.handle.fenced().is_none()
            && (!needs_all || up.len() == view.layout.members.len())
    }

    /// Returns the start of this cluster's newest backup in the target.
    async fn newest_backup_ms(&self, must_be_complete: bool) -> Result<Option<u64>, BackupError> {
        let (target, record) = (Target::open(&self.settings).await?, self.record());
        let is_wanted = |manifest: &Manifest| {
            (manifest.origin, &manifest.cluster) == (record.origin, &self.cluster)
                // The members that a recovery has given up may still be writing backups, which lack this cluster's writes.
                && manifest.recoveries() >= record.epoch / EPOCH_LEAP
                && (manifest.is_complete() || !must_be_complete)
                && manifest.began_ms <= clock::wall_ms() + AHEAD_MS_MAX
        };
        Ok(Catalog::find_newest(&target, is_wanted).await?.map(|manifest| manifest.began_ms))
    }
}
