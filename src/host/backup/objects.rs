//! Moves files to and from a target's objects, in chunks, and checks their hashes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::target::{Folder, Upload};
use super::{BackupError, BackupSettings, Target};
use crate::host::clock;
use crate::host::scheduler::Scheduler;
use crate::node::scheduler::Work;
use crate::wire::backup::BackupFile;

/// The size of one request, and so the memory that a transfer needs. S3 requires parts of at least 5 MiB.
const CHUNK_BYTES: u64 = 8 << 20;

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, bytes))
}

/// Returns true if `text` can be the name of an object.
pub(super) fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Describes the problem with the object of `file`, given its size in the target. Returns `None` if the size is right.
pub(super) fn size_problem(file: &BackupFile, found_bytes: Option<u64>) -> Option<String> {
    let BackupFile { name, bytes, sha256 } = file;
    match found_bytes {
        None => Some(format!("objects/{sha256} ({name}) is missing")),
        Some(found) if found == *bytes => None,
        Some(found) => Some(format!("objects/{sha256} ({name}) is damaged: it has {found} bytes instead of {bytes}")),
    }
}

/// The reason why objects could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// An object is missing or has the wrong contents, so another attempt would fail too.
    #[error("{0}")]
    Damaged(String),
    #[error(transparent)]
    Other(#[from] BackupError),
}

impl From<ReadError> for BackupError {
    fn from(error: ReadError) -> Self {
        Self(error.to_string())
    }
}

/// Reads the object of a file in chunks, and fails after the last one unless the hash is right.
struct ObjectReader<'a> {
    target: &'a Target,
    file: &'a BackupFile,
    offset: u64,
    hash: Context,
}

impl<'a> ObjectReader<'a> {
    async fn open(target: &'a Target, file: &'a BackupFile) -> Result<Self, ReadError> {
        match size_problem(file, target.find(Folder::Objects, &file.sha256).await?.map(|entry| entry.bytes)) {
            Some(problem) => Err(ReadError::Damaged(problem)),
            None => Ok(Self { target, file, offset: 0, hash: Context::new(&SHA256) }),
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let BackupFile { name, bytes, sha256 } = self.file;
        if self.offset == *bytes {
            return match hex::encode(self.hash.clone().finish()) == *sha256 {
                true => Ok(None),
                false => Err(ReadError::Damaged(format!("objects/{sha256} ({name}) is damaged: its hash is wrong"))),
            };
        }
        let end = (self.offset + CHUNK_BYTES).min(*bytes);
        let chunk = self.target.read(Folder::Objects, sha256, self.offset..end).await?;
        self.hash.update(&chunk);
        self.offset = end;
        Ok(Some(chunk))
    }
}

/// Reads a small object into memory.
pub(super) async fn read(target: &Target, file: &BackupFile) -> Result<Vec<u8>, BackupError> {
    let (mut reader, mut bytes) = (ObjectReader::open(target, file).await?, Vec::new());
    while let Some(chunk) = reader.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Checks the hashes of the objects of `files` without storing them. `advance` receives the size of each chunk.
pub(super) async fn check_all(target: &Target, files: &[BackupFile], advance: &impl Fn(u64)) -> Result<(), ReadError> {
    for file in files {
        let mut reader = ObjectReader::open(target, file).await?;
        while let Some(chunk) = reader.next().await? {
            advance(chunk.len() as u64);
        }
    }
    Ok(())
}

/// Creates and fsyncs a file in `folder` from its object, unless an earlier download has left an intact copy there.
/// `advance` receives the size of each chunk.
pub(super) async fn download(
    target: &Target,
    file: &BackupFile,
    folder: &Path,
    advance: &impl Fn(u64),
) -> Result<(), ReadError> {
    let path = folder.join(&file.name);
    let failed = || BackupError::io("write", &path);
    if let Ok(existing) = tokio::fs::metadata(&path).await {
        if existing.len() == file.bytes && has_hash(&path, &file.sha256).await? {
            advance(file.bytes);
            return Ok(File::open(&path).await.map_err(failed())?.sync_all().await.map_err(failed())?);
        }
        tokio::fs::remove_file(&path).await.map_err(failed())?;
    }
    let mut reader = ObjectReader::open(target, file).await?;
    let mut out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).await.map_err(failed())?;
    while let Some(chunk) = reader.next().await? {
        out.write_all(&chunk).await.map_err(failed())?;
        advance(chunk.len() as u64);
    }
    // Only `flush` reports the error of the last write.
    out.flush().await.map_err(failed())?;
    Ok(out.sync_all().await.map_err(failed())?)
}

async fn has_hash(path: &Path, sha256: &str) -> Result<bool, BackupError> {
    let (mut source, mut hash) = (Source::open(path).await?, Context::new(&SHA256));
    while let Some(chunk) = source.next().await? {
        hash.update(&chunk);
    }
    Ok(hex::encode(hash.finish()) == sha256)
}

/// Stores one member's files in the target, at a limited rate and within the budget for background work.
pub(super) struct Uploader<'a> {
    target: &'a Target,
    scheduler: Scheduler,
    recheck: bool,
    bytes_per_second: u64,
    /// The monotonic time at which the bytes counted so far would have been transferred at exactly the rate limit.
    paid_until_us: u64,
    pub uploaded_bytes: u64,
}

impl<'a> Uploader<'a> {
    pub(super) fn new(target: &'a Target, settings: &BackupSettings, scheduler: Scheduler) -> Self {
        let (recheck, bytes_per_second) = (settings.recheck, settings.bytes_per_second);
        Self { target, scheduler, recheck, bytes_per_second, paid_until_us: clock::mono_us(), uploaded_bytes: 0 }
    }

    /// Uploads the file `name` in `folder`, unless the target already has an intact copy.
    pub(super) async fn store(&mut self, folder: &Path, name: &str) -> Result<BackupFile, BackupError> {
        let path = folder.join(name);
        let (mut source, mut hash, mut bytes) = (Source::open(&path).await?, Context::new(&SHA256), 0);
        while let Some(chunk) = source.next().await? {
            hash.update(&chunk);
            bytes += chunk.len() as u64;
            self.pace(0).await;
        }
        let file = BackupFile { name: name.to_owned(), bytes, sha256: hex::encode(hash.finish()) };
        if let Some(entry) = self.target.find(Folder::Objects, &file.sha256).await? {
            match self.check(&file, entry.bytes).await {
                Ok(()) => return Ok(file),
                // The new copy also repairs the earlier backups that use this object.
                Err(error) => tracing::warn!("uploading an object of an earlier backup again: {error}"),
            }
        }
        self.upload(&file, Source::open(&path).await?).await?;
        self.uploaded_bytes += bytes;
        Ok(file)
    }

    /// Checks an existing object before it is reused.
    async fn check(&mut self, file: &BackupFile, found_bytes: u64) -> Result<(), BackupError> {
        if !self.recheck {
            // Hashing the local file has used the disk, so it counts too.
            self.pace(file.bytes).await;
            return size_problem(file, Some(found_bytes)).map_or(Ok(()), |problem| Err(BackupError(problem)));
        }
        let mut reader = ObjectReader::open(self.target, file).await?;
        while let Some(chunk) = reader.next().await? {
            self.pace(chunk.len() as u64).await;
        }
        Ok(())
    }

    async fn upload(&mut self, file: &BackupFile, mut source: Source<'_>) -> Result<(), BackupError> {
        let target = self.target;
        if file.bytes <= CHUNK_BYTES {
            self.pace(file.bytes).await;
            return target.write(Folder::Objects, &file.sha256, source.next().await?.unwrap_or_default()).await;
        }
        let mut upload = target.begin_upload(&file.sha256).await?;
        let result = self.upload_parts(&mut upload, source).await;
        if result.is_err() {
            upload.abort().await;
        }
        result
    }

    async fn upload_parts(&mut self, upload: &mut Upload<'_>, mut source: Source<'_>) -> Result<(), BackupError> {
        while let Some(chunk) = source.next().await? {
            self.pace(chunk.len() as u64).await;
            upload.write(chunk).await?;
        }
        upload.finish().await
    }

    /// Waits until the budget for background work allows more work and the rate limit allows `bytes` more. Time since
    /// the previous call shortens the wait, but idle time is not saved up for later bursts.
    async fn pace(&mut self, bytes: u64) {
        tokio::time::sleep(self.scheduler.charge_thread(Work::Backup)).await;
        let Some(cost_us) = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second) else { return };
        let now_us = clock::mono_us();
        self.paid_until_us = self.paid_until_us.saturating_add(cost_us).max(now_us);
        tokio::time::sleep(Duration::from_micros(self.paid_until_us - now_us)).await;
    }
}

/// A local file that is read in chunks.
struct Source<'a> {
    file: File,
    path: &'a Path,
}

impl<'a> Source<'a> {
    async fn open(path: &'a Path) -> Result<Self, BackupError> {
        Ok(Self { file: File::open(path).await.map_err(BackupError::io("read", path))?, path })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
        (&mut self.file).take(CHUNK_BYTES).read_to_end(&mut chunk).await.map_err(BackupError::io("read", self.path))?;
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}
