//! The data directory: which node owns it, which process holds it, and whether the last shutdown was clean.
//!
//! ```text
//! tidewater.toml   the marker: format, cluster, node, start count, layout; rewritten at every start
//! lock             locked with flock while a process uses the directory; contains its process ID
//! clean            the clean-shutdown marker; written last at shutdown, removed first at startup
//! store/           the engine's files
//! store/DAMAGED    present once corruption has been found (see `damage`)
//! store/checkpoints/   the checkpoint of a running backup
//! restore-incomplete   present while a restore fills the directory (see `restore`)
//! wipe             fault injection only: the next start discards the store (see `wipe`)
//! ```
//!
//! # When an incarnation may be resumed
//!
//! A node that has lost writes must not allocate the same dots again. So a shutdown counts as clean only if
//! the directory is exactly as the node left it. The file `clean` is trusted only if:
//! 1. Its checksum is valid and the previous start wrote it, according to the marker's start count.
//! 2. The directory and the file are the ones it was written to: same device, inodes and file birth time, which
//!    programs cannot set. A copied or moved directory fails this check, as does a restored backup, even if restored in
//!    place.
//! 3. The store's files have the same names, lengths and inodes. A replaced or incomplete store fails this check.
//!
//! These checks cannot detect a whole disk rolled back to a snapshot taken while the node was stopped. Only the age of
//! the shutdown reveals that, so [`Start::stopped_ms`] reports it and the caller asks its peers unless it is recent.
//! Rejecting a valid marker only costs a new incarnation.

mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use thiserror::Error;

use super::wipe::WIPE;
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, hash64};
pub(crate) use restore::RestoreFolder;

/// The format that this program writes.
pub const FORMAT: u64 = 13;
/// The oldest format that this program opens. `node::migrate` converts the stores of earlier formats.
pub const OLDEST_FORMAT: u64 = 6;

pub(super) const MARKER: &str = "tidewater.toml";
pub(super) const MARKER_NEW: &str = "tidewater.toml.new";
const LOCK: &str = "lock";
pub(super) const CLEAN: &str = "clean";
pub(super) const CLEAN_NEW: &str = "clean.new";
pub(super) const STORE: &str = "store";

/// The maximum number of changed layout settings listed in an error.
const DIFFERENCES_LISTED_MAX: usize = 8;

/// Entries allowed in a directory that has no marker yet: leftovers of an interrupted first start or of a wiped node,
/// `lost+found`, and the configuration and log files that operators keep there.
const HARMLESS: [&str; 10] = [
    LOCK,
    MARKER_NEW,
    WIPE,
    "node.pid",
    "node.pid.new",
    "lost+found",
    "node.toml",
    "node.log",
    AUDIT_LOG,
    AUDIT_LOG_OLD,
];
/// The file names of the audit log and, below, of the previous log that a rotation keeps.
pub(crate) const AUDIT_LOG: &str = "audit.log";
pub(crate) const AUDIT_LOG_OLD: &str = "audit.log.1";

/// A node's data directory, locked by this process until the value is dropped.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    node_name: String,
    cluster_name: String,
    /// The contents of `tidewater.toml` as they were written when the directory was opened.
    marker: Marker,
    /// Holds the lock for as long as it is open.
    _lock: File,
}

/// Facts about the node's previous runs, read when its data directory is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Start {
    /// The incarnation that shut down cleanly and may be resumed. `None` after any other end.
    pub clean: Option<Incarnation>,
    /// The time of that clean shutdown in Unix milliseconds, or 0 if there was none.
    pub stopped_ms: u64,
    /// True if this is the node's first start in this directory.
    pub first: bool,
    /// The number of starts, including this one.
    pub starts: u64,
}

/// The reason why a data directory cannot be used. Its contents are left unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FolderError {
    #[error("{doing} {}: {message}", path.display())]
    Io { doing: &'static str, path: PathBuf, message: String },

    #[error("{} is not a directory; check the `data` setting", path.display())]
    NotAFolder { path: PathBuf },

    #[error(
        "data directory {} is in use by {holder}; stop that process, or give this node its own directory",
        path.display()
    )]
    InUse { path: PathBuf, holder: String },

    #[error(
        "{} contains \"{found}\" but no {MARKER}, so it is not Tidewater's; set `data` to an empty directory or to \
         this node's own",
        path.display()
    )]
    Foreign { path: PathBuf, found: String },

    #[error(
        "data directory {} belongs to node \"{found}\", but this node is configured as \"{expected}\"; check the \
         `data` and `name` settings",
        path.display()
    )]
    WrongNode { path: PathBuf, found: String, expected: String },

    #[error(
        "data directory {} belongs to cluster \"{found}\", but this node is configured for \"{expected}\"; check the \
         `data` and `cluster` settings",
        path.display()
    )]
    WrongCluster { path: PathBuf, found: String, expected: String },

    #[error(
        "data directory {} has format {found}, but this program reads only format {OLDEST_FORMAT} to \
         format {FORMAT}; start it with the version that wrote it",
        path.display()
    )]
    UnknownFormat { path: PathBuf, found: u64 },

    #[error(
        "data directory {} was filled under another layout, which places keys differently: {differences}; set [layout] \
         back to its previous values. If only this node's layout was wrong, empty its data directory and it resyncs \
         from the others, but writes that only this node acknowledged are lost (\"A wrong layout\" in \
         docs/repair.md explains how to save them). To change the layout of the whole cluster, leave [layout] as \
         it was and use `tidewater layout`",
        path.display()
    )]
    OtherLayout { path: PathBuf, differences: String },

    #[error(
        "{} is damaged ({what}); restore that file, or empty the data directory and restart the node to resync it",
        path.display()
    )]
    BadMarker { path: PathBuf, what: String },

    #[error(
        "\"{name}\" is not a valid {what} name: use 1 to 255 bytes without quotes, backslashes or control characters"
    )]
    BadName { what: &'static str, name: String },
}

impl DataFolder {
    /// Opens and locks a node's data directory, creating it with owner-only permissions if needed. This consumes the
    /// clean-shutdown marker, so the run counts as unclean until [`DataFolder::mark_clean`] is called.
    ///
    /// `placement` lists the settings that determine key placement, one `name = value` per line (`Layout::placement`).
    /// It is stored in the directory, and later opens fail if it differs.
    pub fn open(
        path: &Path,
        node_name: &str,
        cluster_name: &str,
        placement: &str,
    ) -> Result<(DataFolder, Start), FolderError> {
        Self::open_with(path, node_name, cluster_name, Some(placement))
    }

    /// Like [`DataFolder::open`]. If `placement` is `None`, the stored placement is neither checked nor replaced.
    pub(crate) fn open_with(
        path: &Path,
        node_name: &str,
        cluster_name: &str,
        placement: Option<&str>,
    ) -> Result<(DataFolder, Start), FolderError> {
        check_name("node", node_name)?;
        check_name("cluster", cluster_name)?;
        create(path)?;
        // Check before taking the lock, so that no lock file is created in an unrelated directory.
        refuse_foreign(path)?;
        let lock = take_lock(path)?;
        let former = read_marker(path, node_name, cluster_name)?;
        let first = former.is_none();
        let former = former.unwrap_or(Marker { format: FORMAT, starts: 0, placement: String::new() });
        if let Some(differences) = placement.and_then(|placement| differences(&former.placement, placement)) {
            return Err(FolderError::OtherLayout { path: path.to_owned(), differences });
        }
        if first {
            // Check again under the lock, because another process may have written in between.
            refuse_foreign(path)?;
        }
        let clean = if first { None } else { read_clean_mark(path, former.starts) };
        let (clean, stopped_ms) = clean.map_or((None, 0), |(incarnation, at_ms)| (Some(incarnation), at_ms));

        remove_if_there(&path.join(CLEAN))?;
        remove_if_there(&path.join(CLEAN_NEW))?;
        let store = path.join(STORE);
        if !store.is_dir() {
            DirBuilder::new().mode(0o700).create(&store).map_err(|error| failed("creating", &store, &error))?;
        }
        let starts = former.starts + 1;
        let marker =
            Marker { format: former.format, starts, placement: placement.map_or(former.placement, str::to_owned) };
        write_marker(path, node_name, cluster_name, &marker)?;
        let (node_name, cluster_name) = (node_name.to_owned(), cluster_name.to_owned());
        let folder = DataFolder { path: path.to_owned(), node_name, cluster_name, marker, _lock: lock };
        Ok((folder, Start { clean, stopped_ms, first, starts }))
    }

    /// Returns the layout settings that `tidewater.toml` records, or an empty text if it records none.
    pub(crate) fn placement(&self) -> &str {
        &self.marker.placement
    }

    /// Returns true if the directory had the format of an earlier release when it was opened.
    pub(crate) fn has_earlier_format(&self) -> bool {
        self.marker.format < FORMAT
    }

    /// Durably raises the directory's format number, so that earlier releases refuse it. Call it before storing anything
    /// that they cannot read.
    pub(crate) fn raise_format(&self) -> Result<(), FolderError> {
        if !self.has_earlier_format() {
            return Ok(());
        }
        let marker = Marker { format: FORMAT, ..self.marker.clone() };
        write_marker(&self.path, &self.node_name, &self.cluster_name, &marker)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Erases the stored layout, so that the next [`DataFolder::open`] accepts any. Use it only if the store holds no
    /// keys.
    pub fn forget_layout(path: &Path, node_name: &str, cluster_name: &str) -> Result<(), FolderError> {
        let _lock = take_lock(path)?;
        match read_marker(path, node_name, cluster_name)? {
            Some(marker) => write_marker(path, node_name, cluster_name, &Marker { placement: String::new(), ..marker }),
            None => Ok(()),
        }
    }

    /// Returns the path of the engine's files within the data directory `path`.
    pub fn store_in(path: &Path) -> PathBuf {
        path.join(STORE)
    }

    /// Returns the existing directory for the engine's files.
    pub fn store_path(&self) -> PathBuf {
        Self::store_in(&self.path)
    }

    /// Records a clean shutdown, so that the next start may resume `incarnation`.
    ///
    /// This must be the last write to the directory, after the store has been flushed successfully *and dropped*. Do
    /// not call it if an error has stopped the store.
    pub fn mark_clean(&self, incarnation: Incarnation) -> Result<(), FolderError> {
        let (new, path) = (self.path.join(CLEAN_NEW), self.path.join(CLEAN));
        let failed = |error: io::Error| failed("writing", &new, &error);
        remove_if_there(&new)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new).map_err(failed)?;
        let fingerprint = Fingerprint::of(&self.path, &file).map_err(failed)?;
        file.write_all(clean_text(incarnation, self.marker.starts, &fingerprint).as_bytes()).map_err(failed)?;
        file.sync_all().map_err(failed)?;
        // Renaming preserves the inode and the birth time.
        fs::rename(&new, &path).map_err(failed)?;
        sync_folder(&self.path)
    }
}

/// File system facts that change if a data directory is copied, restored or modified.
#[derive(PartialEq, Eq)]
struct Fingerprint {
    device: u64,
    folder_inode: u64,
    mark_inode: u64,
    /// The birth time of the clean-shutdown marker in nanoseconds, or 0 if the file system does not record it.
    mark_born_ns: u128,
    store_files: u64,
}

impl Fingerprint {
    fn of(folder: &Path, mark: &File) -> io::Result<Self> {
        let (folder_meta, mark_meta) = (fs::metadata(folder)?, mark.metadata()?);
        let born = mark_meta.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            device: folder_meta.dev(),
            folder_inode: folder_meta.ino(),
            mark_inode: mark_meta.ino(),
            mark_born_ns: born.map_or(0, |since| since.as_nanos()),
            store_files: store_files(&folder.join(STORE))?,
        })
    }
}

/// Hashes the names, lengths and inodes of the store's files, except RocksDB's text logs and lock file, which change
/// independently of the data.
fn store_files(store: &Path) -> io::Result<u64> {
    let mut files = BTreeMap::new();
    for file in fs::read_dir(store)? {
        let file = file?;
        let (name, found) = (file.file_name(), file.metadata()?);
        let is_ignored = name.as_encoded_bytes().starts_with(b"LOG") || name == "LOCK";
        if !is_ignored {
            files.insert(name, (found.len(), found.ino()));
        }
    }
    let mut text = String::new();
    for (name, (length, inode)) in files {
        let _ = writeln!(text, "{name:?} {length} {inode}");
    }
    Ok(hash64(text.as_bytes()))
}

fn clean_text(incarnation: Incarnation, starts: u64, fingerprint: &Fingerprint) -> String {
    let Fingerprint { device, folder_inode, mark_inode, mark_born_ns, store_files } = fingerprint;
    // The checksum covers the comment line too, so rewording it would invalidate the markers of earlier releases.
    let text = format!(
        "# Left by an orderly shutdown, removed at the next start. Remove it before starting on a disk that was rolled back.\n\
         incarnation = \"{incarnation}\"\nstarts = {starts}\ndevice = {device}\nfolder_inode = {folder_inode}\n\
         mark_inode = {mark_inode}\nmark_born_ns = {mark_born_ns}\nstore_files = \"{store_files:016x}\"\n"
    );
    let checksum = hash64(text.as_bytes());
    format!("{text}checksum = \"{checksum:016x}\"\n")
}

/// Returns the incarnation in a valid clean-shutdown marker and the time of the shutdown in Unix milliseconds. Returns
/// `None`, not an error, for a missing or invalid marker.
fn read_clean_mark(folder: &Path, starts: u64) -> Option<(Incarnation, u64)> {
    let file = File::open(folder.join(CLEAN)).ok()?;
    let found = read_bounded(&file).ok()?;
    let incarnation = fields(&found).get("incarnation").and_then(|hex| u64::from_str_radix(hex, 16).ok())?;
    let incarnation = Incarnation(incarnation);
    let fingerprint = Fingerprint::of(folder, &file).ok()?;
    // Regenerating the text from the current state and comparing it checks every field and the checksum.
    let written = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let is_valid = found == clean_text(incarnation, starts, &fingerprint);
    is_valid.then_some((incarnation, written.as_millis() as u64))
}

fn create(path: &Path) -> Result<(), FolderError> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => return Err(FolderError::NotAFolder { path: path.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed("opening", path, &error)),
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| failed("creating", path, &error))?;
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_folder(parent),
        _ => Ok(()),
    }
}

fn refuse_foreign(path: &Path) -> Result<(), FolderError> {
    let failed = |error: io::Error| failed("listing", path, &error);
    if path.join(MARKER).try_exists().map_err(failed)? {
        return Ok(());
    }
    restore::refuse_incomplete(path)?;
    for entry in fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        // An interrupted first start can leave an empty store directory without a marker.
        let is_empty_store = || {
            name.to_str() == Some(STORE) && fs::read_dir(entry.path()).is_ok_and(|mut inside| inside.next().is_none())
        };
        if !HARMLESS.iter().any(|harmless| name.to_str() == Some(harmless)) && !is_empty_store() {
            return Err(FolderError::Foreign { path: path.to_owned(), found: name.to_string_lossy().into_owned() });
        }
    }
    Ok(())
}

pub(super) fn take_lock(folder: &Path) -> Result<File, FolderError> {
    let path = folder.join(LOCK);
    let failed = |error: io::Error| failed("locking", &path, &error);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(failed)?;
    // SAFETY: the descriptor is open for as long as `file` lives.
    if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(failed(error));
        }
        let holder = read_bounded(&file).unwrap_or_default();
        let holder = match holder.trim().parse::<u32>() {
            Ok(pid) if pid == std::process::id() => "this process".to_owned(),
            Ok(pid) => format!("process {pid}"),
            Err(_) => "another process".to_owned(),
        };
        return Err(FolderError::InUse { path: folder.to_owned(), holder });
    }
    // The kernel releases the lock when the process exits. The process ID in the file is only for error messages.
    file.set_len(0).map_err(failed)?;
    file.write_all(format!("{}\n", std::process::id()).as_bytes()).map_err(failed)?;
    Ok(file)
}

/// The contents of `tidewater.toml`, other than the node and cluster names.
#[derive(Clone, Debug)]
pub(super) struct Marker {
    format: u64,
    starts: u64,
    /// The stored layout settings. Empty if none are recorded, in which case any layout is accepted.
    placement: String,
}

/// Reads `tidewater.toml`. Returns `None` for a new directory, and an error if the directory belongs to another node or
/// cluster.
pub(super) fn read_marker(folder: &Path, node_name: &str, cluster_name: &str) -> Result<Option<Marker>, FolderError> {
    let path = folder.join(MARKER);
    let found = match File::open(&path).and_then(|file| read_bounded(&file)) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(FolderError::BadMarker { path, what: error.to_string() });
        }
        Err(error) => return Err(failed("reading", &path, &error)),
    };
    let fields = fields(&found);
    let field = |name: &str| {
        fields
            .get(name)
            .copied()
            .ok_or_else(|| FolderError::BadMarker { path: path.clone(), what: format!("no field \"{name}\"") })
    };
    let number = |name: &str| {
        let text = field(name)?;
        text.parse::<u64>().map_err(|_| FolderError::BadMarker {
            path: path.clone(),
            what: format!("\"{name}\" is \"{text}\", not a number"),
        })
    };
    // Check the format first, because an unknown format may have different fields.
    let format = number("format")?;
    if !(OLDEST_FORMAT..=FORMAT).contains(&format) {
        return Err(FolderError::UnknownFormat { path: folder.to_owned(), found: format });
    }
    let placement = found.lines().filter(|line| line.starts_with("layout.")).flat_map(|line| [line, "\n"]).collect();
    let (path, found) = (folder.to_owned(), field("cluster")?.to_owned());
    if found != cluster_name {
        return Err(FolderError::WrongCluster { path, found, expected: cluster_name.to_owned() });
    }
    let found = field("node")?.to_owned();
    if found != node_name {
        return Err(FolderError::WrongNode { path, found, expected: node_name.to_owned() });
    }
    let starts = number("starts")?;
    if starts == u64::MAX {
        return Err(FolderError::BadMarker {
            path: folder.join(MARKER),
            what: format!("\"starts\" is {starts}, which is too large"),
        });
    }
    Ok(Some(Marker { format, starts, placement }))
}

/// Describes the settings that differ between two placements. Returns `None` if none differ or no earlier placement was
/// recorded.
fn differences(was: &str, is: &str) -> Option<String> {
    let (was, is) = (fields(was), fields(is));
    if was.is_empty() {
        return None;
    }
    let names: BTreeSet<&str> = was.keys().chain(is.keys()).copied().collect_tree();
    let describe = |name: &str| {
        let (was, is) = (was.get(name).unwrap_or(&"unset"), is.get(name).unwrap_or(&"unset"));
        (was != is).then(|| format!("{name} was {was}, is {is}"))
    };
    let mut differences: Vec<String> = names.into_iter().filter_map(describe).collect();
    let more = differences.len().saturating_sub(DIFFERENCES_LISTED_MAX);
    differences.truncate(DIFFERENCES_LISTED_MAX);
    if more > 0 {
        differences.push(format!("and {more} more"));
    }
    (!differences.is_empty()).then(|| differences.join("; "))
}

fn write_marker(folder: &Path, node_name: &str, cluster_name: &str, marker: &Marker) -> Result<(), FolderError> {
    let Marker { format, starts, placement } = marker;
    let (new, path) = (folder.join(MARKER_NEW), folder.join(MARKER));
    let text = format!(
        "# This folder holds the data of one Tidewater node. Written by the node; not to be edited or copied to another.\n\
         format = {format}\ncluster = \"{cluster_name}\"\nnode = \"{node_name}\"\nstarts = {starts}\n{placement}"
    );
    let failed = |error: io::Error| failed("writing", &new, &error);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    file.sync_all().map_err(failed)?;
    fs::rename(&new, &path).map_err(failed)?;
    sync_folder(folder)
}

/// Parses lines of the form `name = value` or `name = "value"` and ignores all others. Callers report missing fields by
/// name.
fn fields(text: &str) -> BTreeMap<&str, &str> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.trim(), value.trim().trim_matches('"')))
        .collect_tree()
}

/// Reads at most 256 KiB of a text file. That is enough for a marker with 1,000 members at up to 170 bytes each.
fn read_bounded(file: &File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(256 << 10).read_to_end(&mut bytes)?;
    String::from_utf8(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8 text"))
}

pub(super) fn remove_if_there(path: &Path) -> Result<(), FolderError> {
    match fs::remove_file(path) {
        Ok(()) => sync_folder(path.parent().expect("a file in the data directory has a parent")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("removing", path, &error)),
    }
}

/// Syncs a directory, which makes file creations, renames and removals in it durable.
pub(super) fn sync_folder(path: &Path) -> Result<(), FolderError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(|error| failed("syncing", path, &error))
}

fn check_name(what: &'static str, name: &str) -> Result<(), FolderError> {
    let is_fine = |c: char| !c.is_control() && c != '"' && c != '\\';
    if name.is_empty() || name.len() > 255 || !name.chars().all(is_fine) {
        return Err(FolderError::BadName { what, name: name.escape_debug().take(255).collect() });
    }
    Ok(())
}

pub(super) fn failed(doing: &'static str, path: &Path, error: &io::Error) -> FolderError {
    FolderError::Io { doing, path: path.to_owned(), message: error.to_string() }
}
