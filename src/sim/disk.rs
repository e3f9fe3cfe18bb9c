//! A simulated disk that loses unsynced writes in a power cut.
//!
//! A commit is readable immediately, and killing the process loses nothing. A power cut keeps all synced batches and a
//! prefix of the later ones, as RocksDB does with point-in-time recovery (see `storage::Storage`). The disk is not
//! thread-safe.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;

use crate::storage::{Batch, Contents, Op, SharedStorage, Space, Storage, StoreError, Tables, Visitor};

/// An in-memory store that can simulate power cuts, I/O errors, corruption and restores from a backup.
#[derive(Default)]
pub struct SimDisk {
    live: RefCell<Contents>,
    durable: RefCell<Contents>,
    unsynced: RefCell<Vec<Batch>>,
    broken: Cell<Broken>,
    /// The latest injected error that [`SimDisk::take_error`] has not returned.
    error: RefCell<Option<StoreError>>,
    /// An injected bug: if true, a failed read returns "not found" instead of an error.
    pub hides_errors: Cell<bool>,
    /// A copy of the durable state at an earlier time, with the number of commits that it contains.
    backup: RefCell<Option<(Box<Contents>, u64)>>,
    commits: Cell<u64>,
    /// The keys whose blocks fail their checksums. They stay damaged until a range that covers them is deleted.
    rotten: RefCell<Vec<(Space, Vec<u8>)>>,
    /// True while a node reads the disk. The checkers see the data behind the damage.
    checks_sums: Cell<bool>,
    /// The key at which a read has first met damage, like the host's damage marker.
    damage_site: RefCell<Option<(Space, Vec<u8>)>>,
}

/// Selects which operations of a simulated disk fail with an I/O error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Broken {
    #[default]
    Nothing,
    Reads,
    Everything,
}

impl SimDisk {
    /// Returns the number of committed batches that a power cut could lose.
    pub fn unsynced(&self) -> usize {
        self.unsynced.borrow().len()
    }

    /// Returns the number of commits so far, and the number of those that are durable (always the oldest ones).
    pub(crate) fn commits(&self) -> (u64, u64) {
        (self.commits.get(), self.commits.get() - self.unsynced() as u64)
    }

    /// Simulates a power cut that keeps only the first `keep` unsynced batches.
    pub fn cut_power(&self, keep: usize) {
        let mut durable = self.durable.borrow_mut();
        for batch in self.unsynced.borrow_mut().drain(..).take(keep) {
            durable.commit(&batch);
        }
        *self.live.borrow_mut() = durable.clone();
    }

    /// Returns a disk with the contents that would survive any power cut.
    pub(crate) fn durable_copy(&self) -> Self {
        Self { live: self.durable.clone(), ..Self::default() }
    }

    /// Returns a disk on which all committed batches are durable, like a checkpoint.
    pub(crate) fn checkpoint_copy(&self) -> Self {
        Self { live: self.live.clone(), durable: self.live.clone(), ..Self::default() }
    }

    /// Erases the disk, as if it had been replaced.
    pub fn wipe(&self) {
        *self.live.borrow_mut() = Contents::default();
        *self.durable.borrow_mut() = Contents::default();
        self.unsynced.borrow_mut().clear();
        self.cure();
        self.forget_damage_site();
    }

    /// Makes every read of `key` fail with a checksum error.
    pub(crate) fn rot(&self, space: Space, key: Vec<u8>) {
        self.rotten.borrow_mut().push((space, key));
    }

    /// Undoes all damage that no repair has removed.
    pub(crate) fn cure(&self) {
        self.rotten.borrow_mut().clear();
    }

    /// Runs `read`, whose reads fail if they meet a damaged key.
    pub(crate) fn with_checksums<T>(&self, read: impl FnOnce() -> T) -> T {
        let site = self.damage_site();
        self.check_sums(true);
        let result = read();
        self.check_sums(false);
        (*self.damage_site.borrow_mut(), *self.error.borrow_mut()) = (site, None);
        result
    }

    /// Sets whether reads fail at a damaged key, and record its site.
    pub(crate) fn check_sums(&self, checks: bool) {
        self.checks_sums.set(checks);
    }

    pub(crate) fn damage_site(&self) -> Option<(Space, Vec<u8>)> {
        self.damage_site.borrow().clone()
    }

    pub(crate) fn forget_damage_site(&self) {
        self.damage_site.take();
    }

    fn is_rotten(&self, space: Space, key: &[u8]) -> bool {
        self.checks_sums.get() && self.rotten.borrow().iter().any(|(of, rotten)| (*of, &rotten[..]) == (space, key))
    }

    fn checksum_error(&self, space: Space, key: &[u8]) -> StoreError {
        let error = StoreError::Corrupt { doing: "reading", message: "a simulated block has a wrong checksum".into() };
        self.damage_site.borrow_mut().get_or_insert((space, key.to_vec()));
        self.error.replace(Some(error.clone()));
        error
    }

    /// Runs `scan`, and ends it with an error at the first damaged key.
    fn scan_soundly(&self, space: Space, visit: Visitor, scan: impl FnOnce(Visitor)) -> Result<(), StoreError> {
        let mut result = Ok(());
        scan(&mut |key, value| {
            if self.is_rotten(space, key) {
                result = Err(self.checksum_error(space, key));
            }
            result.is_ok() && visit(key, value)
        });
        result
    }

    /// Sets which operations fail from now on, and returns the previous setting.
    pub fn set_broken(&self, broken: Broken) -> Broken {
        self.broken.replace(broken)
    }

    /// Returns the latest error that an operation has reported since the previous call.
    pub(crate) fn take_error(&self) -> Option<StoreError> {
        self.error.take()
    }

    /// Silently corrupts a row: overwrites it, or deletes it if `value` is `None`.
    pub fn damage(&self, key: Bytes, value: Option<Bytes>) {
        let op = match value {
            Some(value) => Op::Put { space: Space::Rows, key, value },
            None => Op::Delete { space: Space::Rows, key },
        };
        self.live.borrow_mut().apply(&op);
        self.durable.borrow_mut().apply(&op);
    }

    /// Saves a copy of the durable state for [`SimDisk::restore`].
    pub fn back_up(&self) {
        let unsynced = self.unsynced() as u64;
        *self.backup.borrow_mut() = Some((Box::new(self.durable.borrow().clone()), self.commits.get() - unsynced));
    }

    /// Restores the saved copy. Returns the number of commits lost, or `None` if there is no copy.
    pub fn restore(&self) -> Option<u64> {
        let (spaces, commits) = self.backup.borrow_mut().take()?;
        *self.live.borrow_mut() = (*spaces).clone();
        *self.durable.borrow_mut() = *spaces;
        self.unsynced.borrow_mut().clear();
        Some(self.commits.get() - commits)
    }

    fn is_hidden(&self) -> bool {
        self.hides_errors.get() && self.broken.get() != Broken::Nothing
    }

    fn check_broken(&self, doing: &'static str, reads: bool) -> Result<(), StoreError> {
        if self.broken.get() == Broken::Everything || reads && self.broken.get() == Broken::Reads {
            let error = || StoreError::Io { doing, message: "the simulated disk is broken".into() };
            self.error.replace(Some(error()));
            return Err(error());
        }
        Ok(())
    }
}

impl Storage for SimDisk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.is_hidden() {
            return Ok(None);
        }
        self.check_broken("reading", true)?;
        let value = self.live.borrow().get(space, key);
        if value.is_some() && self.is_rotten(space, key) { Err(self.checksum_error(space, key)) } else { Ok(value) }
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if self.is_hidden() {
            return Ok(());
        }
        self.check_broken("scanning", true)?;
        self.scan_soundly(space, visit, |visit| self.live.borrow().scan(space, from, to, visit))
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        if self.is_hidden() {
            return Ok(());
        }
        self.check_broken("scanning", true)?;
        self.scan_soundly(space, visit, |visit| self.live.borrow().scan_back(space, from, to, visit))
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.check_broken("committing", false)?;
        self.commits.set(self.commits.get() + 1);
        self.live.borrow_mut().commit(batch);
        self.rotten.borrow_mut().retain(|(of, key)| {
            let covers = |op: &Op| matches!(op, Op::DeleteRange { space, from, to } if space == of && (&from[..]..&to[..]).contains(&&key[..]));
            !batch.into_iter().any(covers)
        });
        self.unsynced.borrow_mut().push(batch.clone());
        if sync { self.sync() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.check_broken("syncing", false)?;
        let mut durable = self.durable.borrow_mut();
        for batch in self.unsynced.borrow_mut().drain(..) {
            durable.commit(&batch);
        }
        Ok(())
    }

    fn snapshot(&self) -> Option<SharedStorage> {
        Some(Arc::new(Snapshot(self.live.borrow().clone())))
    }

    /// Adds `tables` to the disk. They are durable at once, even if earlier batches are not.
    fn ingest(&self, tables: Tables) -> Result<(), StoreError> {
        self.check_broken("ingesting", false)?;
        self.commits.set(self.commits.get() + 1);
        self.live.borrow_mut().commit(&tables.batch);
        self.durable.borrow_mut().commit(&tables.batch);
        Ok(())
    }

    fn size_bytes(&self) -> u64 {
        self.live.borrow().bytes
    }
}

/// A read-only copy of a disk's contents.
struct Snapshot(Contents);

impl Storage for Snapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.get(space, key))
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.0.scan(space, from, to, visit);
        Ok(())
    }

    fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
        Err(StoreError::Invalid { what: "a snapshot is read-only".into() })
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn size_bytes(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(disk: &SimDisk, key: &'static str) {
        let mut batch = Batch::new();
        batch.put(Space::Rows, key, "value");
        disk.commit(&batch, false).unwrap();
    }

    fn has(disk: &SimDisk, key: &str) -> bool {
        disk.get(Space::Rows, key.as_bytes()).unwrap().is_some()
    }

    #[test]
    fn a_power_cut_keeps_what_was_synced_and_a_prefix() {
        let disk = SimDisk::default();
        put(&disk, "a");
        disk.sync().unwrap();
        put(&disk, "b");
        put(&disk, "c");
        assert_eq!(disk.unsynced(), 2);
        disk.cut_power(1);
        assert!(has(&disk, "a") && has(&disk, "b") && !has(&disk, "c"));
        put(&disk, "d");
        disk.cut_power(0);
        assert!(has(&disk, "b") && !has(&disk, "d"), "a batch that survived one power cut survives the next");
        disk.wipe();
        assert!(!has(&disk, "a"));
    }

    #[test]
    fn a_restore_returns_to_the_durable_state_at_backup_time() {
        let disk = SimDisk::default();
        put(&disk, "a");
        disk.sync().unwrap();
        put(&disk, "b");
        disk.back_up();
        put(&disk, "c");
        assert_eq!(disk.restore(), Some(2), "unsynced batches are not in the backup");
        assert!(has(&disk, "a") && !has(&disk, "b") && !has(&disk, "c"));
        assert_eq!(disk.restore(), None);
    }

    #[test]
    fn a_broken_disk_returns_errors_instead_of_not_found() {
        let disk = SimDisk::default();
        disk.set_broken(Broken::Everything);
        assert!(disk.get(Space::Rows, b"a").is_err());
        assert!(disk.commit(&Batch::new(), true).is_err());
    }
}
