//! The store that holds the backups: a directory or an S3 bucket, behind `object_store`.
//!
//! A request to S3 is repeated for minutes, so that a backup or a restore outlasts an outage. Only a server that has
//! never answered is given up within seconds, because its address is probably wrong.

use std::error::Error;
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use object_store::client::HttpError;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt as _};

use super::{BackupError, BackupSettings, Cipher, Manifest, TargetUrl, blocking, s3};
use crate::host::clock;

/// The most characters of a server's error that are passed on.
const ERROR_CHARS_MAX: usize = 600;
/// The pause before a request is sent again after an error that the library does not retry.
const RESEND_PAUSE: Duration = Duration::from_secs(1);
/// The time limit for cleaning up, which must not wait for the end of an outage.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

type Store = Arc<dyn ObjectStore>;

/// One of the three folders of a target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Folder {
    Objects,
    Manifests,
    Locks,
}

impl Folder {
    fn name(self) -> &'static str {
        match self {
            Folder::Objects => "objects",
            Folder::Manifests => "manifests",
            Folder::Locks => "locks",
        }
    }
}

/// A file in a target.
pub(super) struct Entry {
    pub name: String,
    pub bytes: u64,
    /// The time of the last write, in Unix milliseconds by the target's clock.
    pub modified_ms: i64,
}

impl From<ObjectMeta> for Entry {
    fn from(meta: ObjectMeta) -> Self {
        let name = meta.location.filename().unwrap_or_default().to_owned();
        Self { name, bytes: meta.size, modified_ms: meta.last_modified.timestamp_millis() }
    }
}

/// An open target. Every write is atomic, and durable when it returns. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Target {
    store: Store,
    /// For S3, a client that gives up within seconds. It sends the requests until `has_answered` is set.
    quick: Option<Store>,
    has_answered: Arc<AtomicBool>,
    /// False if a request that fails with the `quick` client is not repeated.
    waits: bool,
    url: TargetUrl,
    prefix: String,
    secrets: Arc<[String]>,
    /// The keys of the objects, or `None` for plain objects.
    pub(super) cipher: Option<Cipher>,
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}", self.url)
    }
}

impl Target {
    /// Opens the configured target. A directory must exist.
    pub(crate) async fn open(settings: &BackupSettings) -> Result<Self, BackupError> {
        let url = settings.target.clone().ok_or_else(|| BackupError::new(BackupSettings::NO_TARGET))?;
        let s3 = settings.s3.clone();
        blocking(move || match &url {
            TargetUrl::Directory(path) => {
                let path = fs::canonicalize(path).map_err(BackupError::io("open the backup target", path))?;
                fs::read_dir(&path).map_err(BackupError::io("open the backup target", &path))?;
                let store = LocalFileSystem::new_with_prefix(&path)
                    .map_err(|error| BackupError(format!("cannot open the backup target: {error}")))?;
                Ok(Self::new(Arc::new(store.with_fsync(true)), TargetUrl::Directory(path)))
            }
            TargetUrl::S3 { bucket, prefix } => {
                let s3::Clients { quick, patient, secrets } = s3::clients(bucket, &s3)?;
                let (quick, target) = (Arc::new(quick) as Store, Self::new(Arc::new(patient), url.clone()));
                Ok(Self { quick: Some(quick), prefix: prefix.clone(), secrets: secrets.into(), ..target })
            }
        })
        .await
        .map(|target| Self { cipher: settings.cipher.clone(), ..target })
    }

    /// Returns this target with the keys that read the objects of `manifest`. Fails if no configured key can.
    pub(crate) fn for_reading(&self, manifest: &Manifest) -> Result<Self, BackupError> {
        let Some(encryption) = &manifest.encryption else { return Ok(Self { cipher: None, ..self.clone() }) };
        let cause = match self.cipher.as_ref().map(|cipher| cipher.for_reading(encryption)) {
            Some(Some(cipher)) => return Ok(Self { cipher: Some(cipher), ..self.clone() }),
            Some(None) => "is encrypted with another key",
            None => "is encrypted, and no key was given",
        };
        Err(BackupError(format!(
            "backup {} {cause}; use --key-file with the private key of one of its recipients: {encryption}",
            manifest.id
        )))
    }

    fn new(store: Store, url: TargetUrl) -> Self {
        let (has_answered, secrets) = (Arc::default(), Vec::<String>::new().into());
        Self { store, quick: None, has_answered, waits: true, url, prefix: String::new(), secrets, cipher: None }
    }

    /// Makes requests fail within seconds during an outage, for a command that has no work to lose.
    pub(crate) fn without_waiting(self) -> Self {
        Self { waits: false, ..self }
    }

    /// Like [`Target::open`], but creates a missing directory. Its parent must exist, so that a backup does not land on
    /// the local disk when a file system is not mounted.
    pub(super) async fn open_or_create(settings: &BackupSettings) -> Result<Self, BackupError> {
        if let Some(TargetUrl::Directory(path)) = settings.target.clone() {
            blocking(move || {
                let created = match DirBuilder::new().mode(0o700).create(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                    created => created.and_then(|()| File::open(path.join(".."))?.sync_all()),
                };
                created.map_err(BackupError::io("create the backup target", &path))
            })
            .await?;
        }
        Self::open(settings).await
    }

    /// Lists a folder, sorted by name.
    pub(super) async fn list(&self, folder: Folder) -> Result<Vec<Entry>, BackupError> {
        let path = &self.path(folder, "");
        let listed = self.request(|store| async move { store.list_with_delimiter(Some(path)).await }.boxed()).await;
        let listed = listed.map_err(|error| self.failed("list", folder, "", &error))?;
        let mut entries: Vec<Entry> = listed.objects.into_iter().map(Entry::from).collect();
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    /// Returns `None` if there is no such file.
    pub(super) async fn find(&self, folder: Folder, name: &str) -> Result<Option<Entry>, BackupError> {
        let path = &self.path(folder, name);
        match self.request(|store| async move { store.head(path).await }.boxed()).await {
            Ok(meta) => Ok(Some(meta.into())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", folder, name, &error)),
        }
    }

    /// Reads a range of bytes, which must lie within the file.
    pub(super) async fn read(&self, folder: Folder, name: &str, range: Range<u64>) -> Result<Bytes, BackupError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let (path, range) = (&self.path(folder, name), &range);
        let read = self.request(|store| async move { store.get_range(path, range.clone()).await }.boxed()).await;
        read.map_err(|error| self.failed("read", folder, name, &error))
    }

    pub(super) async fn write(&self, folder: Folder, name: &str, bytes: Bytes) -> Result<(), BackupError> {
        let (path, bytes) = (&self.path(folder, name), &bytes);
        let written = self.request(|store| async move { store.put(path, bytes.clone().into()).await }.boxed()).await;
        written.map(drop).map_err(|error| self.failed("write", folder, name, &error))
    }

    /// Starts writing an object in parts. The object appears when the upload is finished.
    pub(super) async fn begin_upload<'a>(&'a self, name: &'a str) -> Result<Upload<'a>, BackupError> {
        match self.store.put_multipart(&self.path(Folder::Objects, name)).await {
            Ok(parts) => Ok(Upload { target: self, name, parts }),
            Err(error) => Err(self.failed("write", Folder::Objects, name, &error)),
        }
    }

    /// Deletes a file. A missing file is not an error.
    pub(super) async fn delete(&self, folder: Folder, name: &str) -> Result<(), BackupError> {
        let path = &self.path(folder, name);
        match self.request(|store| async move { store.delete(path).await }.boxed()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("delete", folder, name, &error)),
        }
    }

    /// Deletes a leftover file if that is possible within seconds, and logs a failure.
    pub(super) async fn clean_up(&self, folder: Folder, name: &str) {
        let deleted = tokio::time::timeout(CLEANUP_TIMEOUT, self.delete(folder, name)).await;
        if let Err(error) = deleted.unwrap_or_else(|_| Err(BackupError::new("the target is failing or slow"))) {
            tracing::warn!("{}/{} stays in the backup target: {error}", folder.name(), name.escape_debug());
        }
    }

    /// Makes the deletions in a folder durable. The library fsyncs only writes.
    pub(super) async fn sync_deletions(&self, folder: Folder) -> Result<(), BackupError> {
        let Some(path) = self.directory(folder) else { return Ok(()) };
        blocking(move || match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => opened.and_then(|folder| folder.sync_all()).map_err(BackupError::io("sync", &path)),
        })
        .await
    }

    /// Deletes the temporary files that killed nodes have left among the objects of a directory. The library names them
    /// `NAME#N` and does not list them. The caller must hold the lock.
    pub(super) async fn delete_unfinished_uploads(&self) -> Result<(), BackupError> {
        let Some(path) = self.directory(Folder::Objects) else { return Ok(()) };
        blocking(move || {
            for file in fs::read_dir(&path).into_iter().flatten().flatten() {
                if file.file_name().as_encoded_bytes().get(64) == Some(&b'#') {
                    fs::remove_file(file.path()).map_err(BackupError::io("delete", &file.path()))?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Sends a request with `send`, and repeats it as the module's documentation describes.
    async fn request<'a, T>(
        &self,
        send: impl Fn(Store) -> BoxFuture<'a, object_store::Result<T>>,
    ) -> object_store::Result<T> {
        let is_quick = !self.waits || !self.has_answered.load(Ordering::Relaxed);
        if let Some(quick) = self.quick.clone().filter(|_| is_quick) {
            let result = send(quick).await;
            if !self.waits || result.as_ref().is_err_and(is_connection_error) {
                return result;
            }
            self.has_answered.store(true, Ordering::Relaxed);
            // The library reports every status that is worth a repeat as `Generic`.
            if !matches!(result, Err(object_store::Error::Generic { .. })) {
                return result;
            }
        }
        let give_up_us = clock::mono_us() + s3::PATIENCE.as_micros() as u64;
        loop {
            let result = send(self.store.clone()).await;
            // The library does not repeat a request after every broken connection, such as one in a listing.
            if !result.as_ref().is_err_and(is_connection_error) || clock::mono_us() > give_up_us {
                return result;
            }
            tokio::time::sleep(RESEND_PAUSE).await;
        }
    }

    fn directory(&self, folder: Folder) -> Option<PathBuf> {
        match &self.url {
            TargetUrl::Directory(path) => Some(Path::join(path, folder.name())),
            TargetUrl::S3 { .. } => None,
        }
    }

    fn path(&self, folder: Folder, name: &str) -> ObjectPath {
        self.prefix.split('/').chain([folder.name(), name]).filter(|part| !part.is_empty()).collect()
    }

    fn failed(&self, doing: &str, folder: Folder, name: &str, error: &object_store::Error) -> BackupError {
        let cause = redacted(describe(error), &self.secrets);
        BackupError(format!("cannot {doing} {}/{name} in the backup target {self}: {cause}", folder.name()))
    }
}

/// Returns the errors that have caused `error`, from the outermost to the innermost.
fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&error| error.source())
}

/// Returns true if the request got no complete answer.
fn is_connection_error(error: &object_store::Error) -> bool {
    causes(error).any(|cause| cause.is::<HttpError>())
}

/// Returns the text of `error` after that of its innermost cause, which alone says why a connection failed.
pub(super) fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    match causes(error).last().map(ToString::to_string).filter(|innermost| !text.contains(innermost)) {
        Some(innermost) => format!("{innermost}: {text}"),
        None => text,
    }
}

/// Returns `text` as one line of limited length without `secrets`. A server may quote credentials in its errors.
pub(super) fn redacted(text: String, secrets: &[String]) -> String {
    let text = secrets.iter().fold(text, |text, secret| text.replace(secret, "(redacted)"));
    // The details of a signature error repeat the request, also in hexadecimal.
    let text = text.split_inclusive("</Message>").next().unwrap_or_default();
    text.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).take(ERROR_CHARS_MAX).collect()
}

/// An object that is being written in parts.
pub(super) struct Upload<'a> {
    target: &'a Target,
    name: &'a str,
    parts: Box<dyn MultipartUpload>,
}

impl Upload<'_> {
    pub(super) async fn write(&mut self, part: Bytes) -> Result<(), BackupError> {
        let written = self.parts.put_part(part.into()).await;
        written.map_err(|error| self.target.failed("write", Folder::Objects, self.name, &error))
    }

    pub(super) async fn finish(&mut self) -> Result<(), BackupError> {
        let finished = self.parts.complete().await;
        finished.map(drop).map_err(|error| self.target.failed("write", Folder::Objects, self.name, &error))
    }

    /// Discards the parts after an error. That may fail for the same reason, which the caller already reports.
    pub(super) async fn abort(mut self) {
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, self.parts.abort()).await;
    }
}
