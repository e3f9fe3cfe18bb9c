//! Records the progress of an import from Redis, and lists the keys that the import had to reject ("not taken").
//!
//! The progress file is replaced before and after every page of keys. The list is a second file, with one JSON object
//! per key. The progress file records the list's length as of the last finished page. A resumed import truncates the
//! list to that length, so the page that it copies again is not listed twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::admin::CliError;
use crate::admin::lock::FolderLock;
use crate::data::id::Namespace;

/// The contents of the progress file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    /// The source's Redis processes and their slots. The saved cursors are valid only while this text is unchanged.
    topology: String,
    /// The next `SCAN` cursor of each keyspace that the import has started, or `None` if the keyspace is finished.
    cursors: BTreeMap<String, Option<u64>>,
    copied: u64,
    not_taken: u64,
    list_bytes: u64,
    unfinished: Option<Page>,
}

/// A page of keys that the import has started. Each of them may be partly written, and may still lack its TTL.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Page {
    pub keyspace: String,
    pub namespace: Namespace,
    pub keys: BTreeSet<Bytes>,
}

pub(super) struct Checkpoint {
    path: PathBuf,
    list_path: PathBuf,
    list: File,
    state: State,
    /// True if an earlier run's progress was dropped because the source has restarted or moved slots.
    pub is_restarted: bool,
    _lock: FolderLock,
}

impl Checkpoint {
    /// Opens the progress in `path`. The import starts from the beginning if `afresh` is set or `topology` has changed.
    pub(super) fn open(path: &Path, topology: &str, afresh: bool) -> Result<Self, CliError> {
        let mut list_path = path.as_os_str().to_owned();
        list_path.push(".not-taken");
        let list_path = PathBuf::from(list_path);
        let failed = |path: &Path| CliError::io(path.display().to_string());
        let lock = FolderLock::take(&list_path).map_err(failed(&list_path))?;
        let lock = lock.ok_or_else(|| CliError::failed(format!("another import is using {}", path.display())))?;
        let earlier = match fs::read(path) {
            Ok(text) => Some(serde_json::from_slice::<State>(&text).map_err(|_| {
                CliError::failed(format!(
                    "{} is not the journal of an import from Redis: delete it, or name another file with --journal",
                    path.display()
                ))
            })?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(path)(error)),
        };
        let list = OpenOptions::new().append(true).mode(0o600).open(&list_path).map_err(failed(&list_path))?;
        let list_bytes = list.metadata().map_err(failed(&list_path))?.len();
        let unfinished = earlier.as_ref().and_then(|state| state.unfinished.clone());
        let earlier = earlier.filter(|_| !afresh);
        let is_valid = |state: &State| state.topology == topology && state.list_bytes <= list_bytes;
        let is_restarted = earlier.as_ref().is_some_and(|state| !is_valid(state));
        let state =
            earlier.filter(is_valid).unwrap_or(State { topology: topology.to_owned(), unfinished, ..State::default() });
        list.set_len(state.list_bytes).map_err(failed(&list_path))?;
        Ok(Self { path: path.to_owned(), list_path, list, state, is_restarted, _lock: lock })
    }

    /// Returns the cursor at which to continue `keyspace`, or `None` if that keyspace is finished.
    pub(super) fn cursor(&self, keyspace: &str) -> Option<u64> {
        self.state.cursors.get(keyspace).copied().unwrap_or(Some(0))
    }

    /// Returns the number of keys copied and the number rejected, including those of the runs that this one resumes.
    pub(super) fn totals(&self) -> (u64, u64) {
        (self.state.copied, self.state.not_taken)
    }

    /// Returns the page that was started last, unless it was finished.
    pub(super) fn unfinished(&self) -> Option<&Page> {
        self.state.unfinished.as_ref()
    }

    /// Durably records that the import is about to write the keys of `page`.
    pub(super) fn start(&mut self, page: Page) -> Result<(), CliError> {
        self.state.unfinished = Some(page);
        self.store().map_err(CliError::io(self.path.display().to_string()))
    }

    /// Durably records one finished page. `next` is the following cursor, and `not_taken` has one JSON line per key.
    pub(super) fn advance(
        &mut self,
        keyspace: &str,
        next: Option<u64>,
        copied: u64,
        not_taken: &[String],
    ) -> Result<(), CliError> {
        if !not_taken.is_empty() {
            let lines = not_taken.join("\n") + "\n";
            let written = self.list.write_all(lines.as_bytes()).and_then(|()| self.list.sync_data());
            written.map_err(CliError::io(self.list_path.display().to_string()))?;
            self.state.list_bytes += lines.len() as u64;
        }
        self.state.cursors.insert(keyspace.to_owned(), next);
        self.state.unfinished = None;
        self.state.copied += copied;
        self.state.not_taken += not_taken.len() as u64;
        self.store().map_err(CliError::io(self.path.display().to_string()))
    }

    fn store(&self) -> io::Result<()> {
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(&serde_json::to_vec(&self.state)?)?;
        file.as_file().sync_data()?;
        file.persist(&self.path)?;
        Ok(())
    }

    /// Deletes the progress of a finished import. Returns the path of the list, unless the list is empty.
    pub(super) fn finish(self) -> Result<Option<PathBuf>, CliError> {
        let remove = |path: &Path| match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(CliError::io(path.display().to_string())(error))
            }
            _ => Ok(()),
        };
        remove(&self.path)?;
        if self.state.not_taken == 0 {
            return remove(&self.list_path).map(|()| None);
        }
        Ok(Some(self.list_path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_resumes_only_for_the_same_topology() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let mut first = Checkpoint::open(&path, "a", false).unwrap();
        assert!(Checkpoint::open(&path, "a", false).is_err(), "two imports must not share a journal");
        first.advance("x/0", None, 5, &["one".into()]).unwrap();
        first.advance("x/1", Some(7), 2, &[]).unwrap();
        first.list.write_all(b"an entry of an unfinished page\n").unwrap();
        drop(first);

        let resumed = Checkpoint::open(&path, "a", false).unwrap();
        assert_eq!(["x/0", "x/1", "x/2"].map(|keyspace| resumed.cursor(keyspace)), [None, Some(7), Some(0)]);
        assert_eq!((resumed.totals(), resumed.is_restarted), ((7, 1), false));
        assert_eq!(fs::read_to_string(&resumed.list_path).unwrap(), "one\n");
        drop(resumed);

        let restarted = Checkpoint::open(&path, "b", false).unwrap();
        assert_eq!((restarted.cursor("x/0"), restarted.totals(), restarted.is_restarted), (Some(0), (0, 0), true));
        assert_eq!(restarted.finish().unwrap(), None);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn another_file_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes.txt");
        fs::write(&path, "notes").unwrap();
        assert!(Checkpoint::open(&path, "a", true).err().unwrap().to_string().contains("is not the journal"));
        assert_eq!(fs::read_to_string(&path).unwrap(), "notes");
    }
}
