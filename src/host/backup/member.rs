//! One member's part in a backup: it pauses hinted handoff, creates a checkpoint, reads it, and uploads its files.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::objects::Uploader;
use super::service::Service;
use super::target::Folder;
use super::{BackupError, BackupSettings, Cipher, Target, blocking, read_inventory};
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::task;
use crate::node::backup::{HintLease, LEASE_US};
use crate::storage::Storage as _;
use crate::wire::backup::{BackupStep, MemberFiles, MemberStatus};

/// A member abandons a backup whose coordinator has not asked for its progress for this long. That frees the disk space
/// which the checkpoint pins.
const ABANDONED_AFTER: Duration = Duration::from_secs(45);
/// How long a member looks for the coordinator's lock. This must be well below the time that it has for its reply.
const FIND_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const INVENTORY: &str = "inventory";

/// The backup in which this node takes part.
pub(super) struct Session {
    id: String,
    epoch: u64,
    target: Target,
    lease: HintLease,
    progress: Arc<Progress>,
    task: Option<JoinHandle<()>>,
}

struct Progress {
    status: Mutex<Result<MemberStatus, BackupError>>,
    /// The hashes of this member's files that are in the target so far, whether uploaded or reused.
    stored: Mutex<Vec<String>>,
    polled: Notify,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.lease.release(clock::mono_us());
        self.task.iter().for_each(JoinHandle::abort);
    }
}

impl Service {
    /// Carries out one step of the backup `id`. Repeating a step does no harm.
    pub(super) async fn step(self: &Arc<Self>, id: String, step: BackupStep) -> Result<MemberStatus, BackupError> {
        match step {
            BackupStep::Begin { member, origin, epoch } => self.begin(id, &member, origin, epoch, None).await,
            BackupStep::BeginEncrypted { member, origin, epoch, key_id } => {
                self.begin(id, &member, origin, epoch, Some(key_id)).await
            }
            BackupStep::End { began_ms } => {
                let session = lock(&self.session).take_if(|session| session.id == id);
                let objects = session.map(|session| lock(&session.progress.stored).clone()).unwrap_or_default();
                if let Some(began_ms) = began_ms {
                    self.record_success(began_ms).await;
                }
                Ok(MemberStatus::Ended { objects })
            }
            BackupStep::Checkpoint | BackupStep::Poll => {
                let mut session = lock(&self.session);
                let session = session.as_mut().filter(|session| session.id == id);
                let session =
                    session.ok_or_else(|| BackupError::new("the node has restarted or begun another backup"))?;
                if step == BackupStep::Checkpoint && session.task.is_none() {
                    let Session { id, epoch, target, progress, .. } = &*session;
                    let work = self.clone().work(id.clone(), *epoch, target.clone(), progress.clone());
                    session.task = Some(task::spawn(work));
                }
                session.progress.polled.notify_one();
                lock(&session.progress.status).clone()
            }
        }
    }

    async fn begin(
        &self,
        id: String,
        member: &str,
        origin: u64,
        epoch: u64,
        key_id: Option<String>,
    ) -> Result<MemberStatus, BackupError> {
        if self.handle.name() != member || self.record().origin != origin {
            return Ok(MemberStatus::Unavailable("another node answers at its address".to_owned()));
        }
        if let Some(cause) = self.handle.fenced() {
            return Ok(MemberStatus::Unavailable(cause));
        }
        if let Err(BackupError(why)) = self.check_disk() {
            return Ok(MemberStatus::Unavailable(why));
        }
        self.check_epoch(epoch)?;
        if key_id != self.settings.cipher.as_ref().map(Cipher::key_id) {
            return Err(BackupError::new("backup.key_file or backup.recipients differs from the coordinator's"));
        }
        let not_shared = |why: &dyn std::fmt::Display| {
            BackupError(format!(
                "{why}. All nodes need the same backup.target, and a directory must be on a file system that they share"
            ))
        };
        let target = Target::open(&self.settings).await.map_err(|error| not_shared(&error))?;
        // During an outage of the target the member begins anyway. The coordinator checks its objects in the end.
        if let Ok(found) = tokio::time::timeout(FIND_LOCK_TIMEOUT, target.find(Folder::Locks, &id)).await
            && found?.is_none()
        {
            return Err(not_shared(&format_args!("{target} lacks the lock that the coordinator has written")));
        }
        let progress = Arc::new(Progress {
            status: Mutex::new(Ok(MemberStatus::Waiting)),
            stored: Mutex::default(),
            polled: Notify::new(),
        });
        // The coordinator holds the target's lock, so any earlier session is over.
        *lock(&self.session) = None;
        let lease = self.lease.clone();
        lease.grant(clock::mono_us() + LEASE_US);
        *lock(&self.session) = Some(Session { id, epoch, target, lease, progress, task: None });
        Ok(MemberStatus::Waiting)
    }

    async fn work(self: Arc<Self>, id: String, epoch: u64, target: Target, progress: Arc<Progress>) {
        let abandoned =
            async { while tokio::time::timeout(ABANDONED_AFTER, progress.polled.notified()).await.is_ok() {} };
        let result = tokio::select! {
            result = self.back_up(epoch, &target, &progress) => result,
            () = abandoned => Err(BackupError::new("the coordinator has stopped asking for the progress")),
        };
        if let Err(error) = &result {
            tracing::warn!(backup = id, "this node's part of a backup failed: {error}");
        }
        *lock(&progress.status) = result.map(MemberStatus::Uploaded);
    }

    async fn back_up(&self, epoch: u64, target: &Target, progress: &Progress) -> Result<MemberFiles, BackupError> {
        let checkpoint = self.checkpoint(epoch).await?;
        let folder = &checkpoint.0;
        let names = list_files(folder).map_err(BackupError::io("list", folder))?;
        let (mut done_bytes, total_bytes) = (0, names.iter().map(|(_, bytes)| bytes).sum());
        let report = |done_bytes| *lock(&progress.status) = Ok(MemberStatus::Working { done_bytes, total_bytes });
        report(0);
        // Reading every row also makes sure that a damaged store does not become a backup.
        let scheduler = self.handle.scheduler();
        let (partitions, pacer) = (self.record().layout.partitions, Some(scheduler.clone()));
        let inventory = read_inventory(folder, partitions, clock::wall_ms(), pacer).await?;
        let path = folder.join(INVENTORY);
        tokio::fs::write(&path, inventory.encode()).await.map_err(BackupError::io("write", &path))?;
        let bytes_per_second = self.bytes_per_second.load(Ordering::Relaxed);
        let settings = BackupSettings { bytes_per_second, ..self.settings.clone() };
        let (mut uploader, mut files) = (Uploader::new(target, &settings, scheduler.clone()), Vec::new());
        for (name, bytes) in names {
            self.check_disk()?;
            let file = uploader.store(folder, &name).await?;
            lock(&progress.stored).push(file.sha256.clone());
            files.push(file);
            done_bytes += bytes;
            report(done_bytes);
        }
        let inventory = uploader.store(folder, INVENTORY).await?;
        Ok(MemberFiles { files, inventory, uploaded_bytes: uploader.uploaded_bytes })
    }

    /// Creates the checkpoint and ends the lease that pauses hinted handoff. Fails if the lease expired before the
    /// checkpoint was complete, or if the cluster record is no longer at revision `epoch`.
    async fn checkpoint(&self, epoch: u64) -> Result<Checkpoint, BackupError> {
        let (shared, parent) = (self.shared.clone(), self.checkpoints.clone());
        let created = blocking(move || {
            fs::create_dir_all(&parent).map_err(BackupError::io("create", &parent))?;
            let checkpoint = Checkpoint(parent.join(format!("{:016x}", clock::random_u64())));
            shared.store.checkpoint(&checkpoint.0)?;
            Ok(checkpoint)
        });
        let created = created.await;
        let has_lasted = self.lease.release(clock::mono_us());
        let checkpoint = created?;
        if !has_lasted {
            let seconds = LEASE_US / 1_000_000;
            return Err(BackupError(format!("the checkpoint was not complete within the hint lease of {seconds} s")));
        }
        self.check_epoch(epoch)?;
        Ok(checkpoint)
    }

    fn check_epoch(&self, epoch: u64) -> Result<(), BackupError> {
        match self.record().epoch {
            own if own == epoch => Ok(()),
            own => Err(BackupError(format!(
                "the node is at epoch {own} of the cluster record and the backup at epoch {epoch}; try again"
            ))),
        }
    }

    /// Fails if the disk is nearly full. A checkpoint pins files that compaction would free, and the store needs space.
    fn check_disk(&self) -> Result<(), BackupError> {
        match self.shared.disk.low.load(Ordering::Relaxed) {
            true => Err(BackupError::new("the node's disk is nearly full")),
            false => Ok(()),
        }
    }
}

/// The directory of a checkpoint, which is deleted when the value is dropped.
struct Checkpoint(PathBuf);

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // The next start deletes the directory if this fails.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the names and sizes of the files in `folder`, sorted by name.
fn list_files(folder: &Path) -> std::io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        files.push((file.file_name().to_string_lossy().into_owned(), file.metadata()?.len()));
    }
    files.sort();
    Ok(files)
}
