//! The lock that lets one backup or one pruning at a time use a target.
//!
//! The lock needs no conditional writes. A contender writes its own file and then lists the folder, so of two
//! contenders at least one sees the other's file and withdraws. The holder rewrites its file every few seconds, and
//! stops trusting the lock well before others may treat the file as stale. A killed holder delays the next by at most
//! [`STALE_MS`]. File ages use the target's clock. The files are empty, so that pruning works on a full disk.
//!
//! The lock lapses during an outage of the target. Its holder can take it again, but a pruning may have run in between.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::target::{Entry, Folder};
use super::{BackupError, Target};
use crate::host::clock;
use crate::net::task;

const RENEW_EVERY: Duration = Duration::from_secs(3);
/// The time limit of one renewal. It leaves time for further renewals before the lock lapses.
const RENEW_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a task that waits for a renewal to be due, or for the lock to lapse, reads the clock.
const POLL: Duration = Duration::from_millis(20);
/// The holder gives up the lock if it could not renew it for this long.
const TRUSTED_US: u64 = 20_000_000;
/// A lock file that has not been written for this long belongs to a dead process.
const STALE_MS: i64 = 30_000;
/// The longest wait for another holder. A contender normally sees much sooner whether the holder is alive or dead.
const WAIT_US_MAX: u64 = 45_000_000;
/// A contender concludes that the target is busy once it has seen another's lock file renewed this many times.
const RENEWALS_SEEN: u32 = 2;
/// The most times that a contender starts again because the target was slow. It then holds a lock that may have lapsed.
const SLOW_ATTEMPTS_MAX: u32 = 5;

/// A held lock. If it is dropped without [`TargetLock::release`], its file becomes stale.
pub(super) struct TargetLock {
    target: Target,
    name: String,
    /// The value of [`clock::boot_us`] until which no other process can have taken the lock.
    trusted_until_us: Arc<AtomicU64>,
    renewal: JoinHandle<()>,
}

impl TargetLock {
    /// Takes the lock under the unique `name`, which also describes the operation to other contenders. Fails if a live
    /// process holds the lock. If the holder has died, waits until its lock file is stale.
    pub(super) async fn acquire(target: &Target, name: &str) -> Result<Self, BackupError> {
        let (mut first_rival_us, mut slow_attempts) = (None::<u64>, 0);
        // For each other lock file, its last modification time and the number of times that this has changed.
        let mut watched: HashMap<String, (i64, u32)> = HashMap::new();
        loop {
            let written_us = clock::boot_us();
            target.write(Folder::Locks, name, Bytes::new()).await?;
            let rivals = match live_rivals(target, name).await {
                // Some file systems omit a file from a listing during which it is replaced, so list twice.
                Ok(rivals) if rivals.is_empty() => live_rivals(target, name).await,
                rivals => rivals,
            };
            if rivals.as_ref().is_ok_and(Vec::is_empty) {
                // After an outage of the target, too little of the trusted time may be left for a renewal.
                if clock::boot_us() - written_us > TRUSTED_US / 2 {
                    slow_attempts += 1;
                    if slow_attempts < SLOW_ATTEMPTS_MAX {
                        continue;
                    }
                }
                let trusted_until_us = Arc::new(AtomicU64::new(written_us + TRUSTED_US));
                let renewal = task::spawn(renew(target.clone(), name.to_owned(), trusted_until_us.clone()));
                return Ok(Self { target: target.clone(), name: name.to_owned(), trusted_until_us, renewal });
            }
            target.clean_up(Folder::Locks, name).await;
            for rival in rivals? {
                let now_us = clock::boot_us();
                let waited_us = now_us - *first_rival_us.get_or_insert(now_us);
                let (modified_ms, renewals) = watched.entry(rival.name.clone()).or_insert((rival.modified_ms, 0));
                *renewals += u32::from(std::mem::replace(modified_ms, rival.modified_ms) != rival.modified_ms);
                if *renewals >= RENEWALS_SEEN || waited_us > WAIT_US_MAX {
                    return Err(busy(target, &rival));
                }
            }
            // The random pause lets one of two simultaneous contenders win.
            tokio::time::sleep(Duration::from_millis(100 + clock::random_u64() % 500)).await;
        }
    }

    /// Takes the lock again if it has lapsed. Whatever the caller has read from the target before may then be outdated.
    pub(super) async fn regain(&mut self) -> Result<(), BackupError> {
        if self.check().is_ok() {
            return Ok(());
        }
        self.renewal.abort();
        self.target.delete(Folder::Locks, &self.name).await?;
        // The file gets a new name, so that a delayed deletion of the old file cannot remove it.
        let operation = self.name.split('.').next().unwrap_or_default();
        self.name = format!("{operation}.{:08x}", clock::random_u64() as u32);
        *self = Self::acquire(&self.target, &self.name).await?;
        tracing::info!(lock = self.name, "took the lock on the backup target again after it had lapsed");
        Ok(())
    }

    /// Takes the lock again whenever it lapses. Returns only if that fails.
    pub(super) async fn keep(&mut self) -> BackupError {
        loop {
            self.lapsed().await;
            if let Err(error) = self.regain().await {
                return error;
            }
        }
    }

    /// Runs `work`, and cancels it if the lock lapses. A request that waits for the end of an outage would otherwise
    /// take effect when another process holds the lock.
    pub(super) async fn while_held<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        self.check()?;
        tokio::select! {
            biased;
            error = self.lapsed() => Err(error),
            result = work => result,
        }
    }

    /// Waits until the lock has lapsed.
    async fn lapsed(&self) -> BackupError {
        loop {
            if let Err(error) = self.check() {
                return error;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Makes the lock lapse, as an outage of the target would.
    #[cfg(test)]
    pub(super) fn lapse(&self) {
        self.trusted_until_us.store(0, Ordering::SeqCst);
    }

    /// Fails if another process may have taken the lock since it was acquired or regained.
    pub(super) fn check(&self) -> Result<(), BackupError> {
        if clock::boot_us() < self.trusted_until_us.load(Ordering::SeqCst) {
            return Ok(());
        }
        let (target, seconds) = (&self.target, TRUSTED_US / 1_000_000);
        Err(BackupError(format!("the lock on the backup target {target} could not be renewed for {seconds} s")))
    }

    pub(super) async fn release(mut self) {
        // Wait for a write in flight, which would otherwise create the file again.
        self.trusted_until_us.store(0, Ordering::SeqCst);
        let _ = (&mut self.renewal).await;
        self.target.clean_up(Folder::Locks, &self.name).await;
    }
}

impl Drop for TargetLock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// Rewrites the lock file until the lock is released or lost.
async fn renew(target: Target, name: String, trusted_until_us: Arc<AtomicU64>) {
    let mut renewed_us = clock::boot_us();
    while clock::boot_us() < trusted_until_us.load(Ordering::SeqCst) {
        if clock::boot_us() - renewed_us < RENEW_EVERY.as_micros() as u64 {
            tokio::time::sleep(POLL).await;
            continue;
        }
        renewed_us = clock::boot_us();
        if let Ok(Ok(())) = tokio::time::timeout(RENEW_TIMEOUT, target.write(Folder::Locks, &name, Bytes::new())).await
        {
            // A renewal that arrives too late does not bring a lost lock back.
            let extend = |until_us: u64| (clock::boot_us() < until_us).then_some(renewed_us + TRUSTED_US);
            let _ = trusted_until_us.try_update(Ordering::SeqCst, Ordering::SeqCst, extend);
        }
    }
}

/// Returns the lock files other than `name` that are not stale, and deletes the stale ones.
async fn live_rivals(target: &Target, name: &str) -> Result<Vec<Entry>, BackupError> {
    let entries = target.list(Folder::Locks).await?;
    let own = entries.iter().find(|entry| entry.name == name);
    let unlisted = || BackupError(format!("the backup target {target} does not list a file that was just written"));
    let now_ms = own.ok_or_else(unlisted)?.modified_ms;
    let mut rivals = Vec::new();
    for entry in entries.into_iter().filter(|entry| entry.name != name) {
        if now_ms.saturating_sub(entry.modified_ms) < STALE_MS {
            rivals.push(entry);
        } else {
            tracing::warn!(lock = entry.name, "removing a stale lock from the backup target");
            target.clean_up(Folder::Locks, &entry.name).await;
        }
    }
    Ok(rivals)
}

fn busy(target: &Target, rival: &Entry) -> BackupError {
    let name = rival.name.escape_debug();
    BackupError(format!(
        "another backup or pruning is running on {target} (locks/{name}); try again when it has finished"
    ))
}
