//! Moves files to and from a target's objects, in chunks, and checks their hashes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::cipher::{Decrypter, Encrypter, HEADER_BYTES, header_bytes, payload_bytes};
use super::target::{Folder, Upload};
use super::{BackupError, BackupSettings, Cipher, Target};
use crate::host::clock;
use crate::host::scheduler::Scheduler;
use crate::node::scheduler::Work;
use crate::wire::backup::BackupFile;

/// The size of one request, which bounds the memory of a transfer. S3 requires parts of at least 5 MiB.
const CHUNK_BYTES: u64 = 8 << 20;

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, bytes))
}

/// Returns true if `text` can be the name of an object.
pub(super) fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns the name of the object whose plaintext has `hash`.
fn object_name(target: &Target, hash: Context) -> String {
    let hash = hash.finish();
    target.cipher.as_ref().map_or_else(|| hex::encode(hash), |cipher| cipher.object_name(hash.as_ref()))
}

/// Describes the problem with the object of `file`, given its size in the target. Returns `None` if the size is
/// possible. For an encrypted object, only [`encrypted_size_problem`] is exact.
pub(super) fn size_problem(file: &BackupFile, is_encrypted: bool, found_bytes: Option<u64>) -> Option<String> {
    let BackupFile { name, bytes, sha256 } = file;
    match found_bytes {
        None => Some(format!("objects/{sha256} ({name}) is missing")),
        Some(found) if is_encrypted => {
            let is_possible = HEADER_BYTES.contains(&found.saturating_sub(payload_bytes(*bytes)));
            (!is_possible).then(|| damaged(file, &format!("its {found} bytes cannot be the encryption of {bytes}")))
        }
        Some(found) => (found != *bytes).then(|| damaged(file, &format!("it has {found} bytes instead of {bytes}"))),
    }
}

/// Like [`size_problem`], but reads the header of an encrypted object to learn its exact size. This needs no key.
pub(super) async fn encrypted_size_problem(
    target: &Target,
    file: &BackupFile,
    found_bytes: u64,
) -> Result<Option<String>, BackupError> {
    let start = target.read(Folder::Objects, &file.sha256, 0..found_bytes.min(*HEADER_BYTES.end())).await?;
    let Some(header) = header_bytes(&start) else { return Ok(Some(damaged(file, "it has no age header"))) };
    let bytes = payload_bytes(file.bytes).saturating_add(header);
    Ok((found_bytes != bytes).then(|| damaged(file, &format!("it has {found_bytes} bytes instead of {bytes}"))))
}

fn damaged(file: &BackupFile, why: &str) -> String {
    format!("objects/{} ({}) is damaged: {why}", file.sha256, file.name)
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

/// Reads the plaintext of a file's object in chunks, and fails after the last one unless the hash is right.
struct ObjectReader<'a> {
    target: &'a Target,
    file: &'a BackupFile,
    offset: u64,
    stored_bytes: u64,
    decrypter: Option<Decrypter>,
    hash: Context,
}

impl<'a> ObjectReader<'a> {
    async fn open(target: &'a Target, file: &'a BackupFile) -> Result<Self, ReadError> {
        let found_bytes = target.find(Folder::Objects, &file.sha256).await?.map(|entry| entry.bytes);
        if let Some(problem) = size_problem(file, target.cipher.is_some(), found_bytes) {
            return Err(ReadError::Damaged(problem));
        }
        let (stored_bytes, decrypter) = (found_bytes.unwrap_or(0), target.cipher.as_ref().map(Cipher::decrypter));
        Ok(Self { target, file, offset: 0, stored_bytes, decrypter, hash: Context::new(&SHA256) })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let file = self.file;
        if self.offset == self.stored_bytes {
            return match object_name(self.target, self.hash.clone()) == file.sha256 {
                true => Ok(None),
                false => Err(ReadError::Damaged(damaged(file, "its hash is wrong"))),
            };
        }
        let end = (self.offset + CHUNK_BYTES).min(self.stored_bytes);
        let mut chunk = self.target.read(Folder::Objects, &file.sha256, self.offset..end).await?;
        if let Some(decrypter) = &mut self.decrypter {
            let plain = decrypter.decrypt(&chunk, end == self.stored_bytes);
            chunk = plain.map_err(|_| ReadError::Damaged(damaged(file, "it cannot be decrypted")))?.into();
        }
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
        if existing.len() == file.bytes && object_name(target, hash_of(&path).await?) == file.sha256 {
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

async fn hash_of(path: &Path) -> Result<Context, BackupError> {
    let (mut source, mut hash) = (Source::open(path).await?, Context::new(&SHA256));
    while let Some(chunk) = source.next().await? {
        hash.update(&chunk);
    }
    Ok(hash)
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
        let file = BackupFile { name: name.to_owned(), bytes, sha256: object_name(self.target, hash) };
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
            let problem = match self.target.cipher {
                Some(_) => encrypted_size_problem(self.target, file, found_bytes).await?,
                None => size_problem(file, false, Some(found_bytes)),
            };
            return problem.map_or(Ok(()), |problem| Err(BackupError(problem)));
        }
        let mut reader = ObjectReader::open(self.target, file).await?;
        while let Some(chunk) = reader.next().await? {
            self.pace(chunk.len() as u64).await;
        }
        Ok(())
    }

    async fn upload(&mut self, file: &BackupFile, source: Source<'_>) -> Result<(), BackupError> {
        let target = self.target;
        let mut parts = Parts { source, encrypter: target.cipher.as_ref().map(Cipher::encrypter).transpose()? };
        let first = parts.next().await?;
        if (first.len() as u64) < CHUNK_BYTES {
            self.pace(first.len() as u64).await;
            return target.write(Folder::Objects, &file.sha256, first).await;
        }
        let mut upload = target.begin_upload(&file.sha256).await?;
        let result = self.upload_parts(&mut upload, first, parts).await;
        if result.is_err() {
            upload.abort().await;
        }
        result
    }

    async fn upload_parts(
        &mut self,
        upload: &mut Upload<'_>,
        mut part: Bytes,
        mut rest: Parts<'_>,
    ) -> Result<(), BackupError> {
        while !part.is_empty() {
            self.pace(part.len() as u64).await;
            upload.write(part).await?;
            part = rest.next().await?;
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

/// The stored form of a local file. All parts but the last have [`CHUNK_BYTES`], as some S3 servers require.
struct Parts<'a> {
    source: Source<'a>,
    encrypter: Option<Encrypter>,
}

impl Parts<'_> {
    /// Returns the next part, which is empty after the last one.
    async fn next(&mut self) -> Result<Bytes, BackupError> {
        let Some(encrypter) = &mut self.encrypter else { return Ok(self.source.next().await?.unwrap_or_default()) };
        while encrypter.lacks(CHUNK_BYTES as usize) {
            match self.source.next().await? {
                Some(chunk) => encrypter.write(&chunk)?,
                None => encrypter.finish()?,
            }
        }
        Ok(encrypter.take(CHUNK_BYTES as usize).into())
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
