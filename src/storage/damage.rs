//! The damage marker: a file that keeps a corrupt store stopped across restarts.
//!
//! Corruption is found only when the damaged block is read. Without a record, a restarted node would look healthy until
//! then, and a supervisor that restarts failed nodes would hide the damage. Faults that a restart can cure, such as a
//! full or hung disk, leave no marker.
//!
//! The marker also says where the damage was found, so that the next start can repair the store (`host::repair`).
//!
//! The marker lies among the engine's files, so it goes away with the data that it describes.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use super::Space;

/// The name of the file, within the store directory, that marks the store as corrupt across restarts.
const FILE_NAME: &str = "DAMAGED";
/// The name of the empty file that exists from the start of a run until its store fails for any reason.
const HEALTHY: &str = "HEALTHY";
/// The text that identifies corruption in the message of [`StoreError::Corrupt`](super::StoreError::Corrupt).
const DAMAGE_TEXT: &str = "damaged data";
/// The maximum number of bytes read from the file that marks a store as corrupt, to be quoted in the error message.
const QUOTED_BYTES_MAX: u64 = 1 << 10;

/// The second line of the marker begins with this text, and names the [`DamageSite`].
const SITE: &str = "found by: ";
/// A [`DamageSite`] keeps this many bytes of a key, which identify its partition.
const SITE_KEY_BYTES: usize = 3;

/// The call in which the storage engine has found damage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DamageSite {
    /// A read that began at a key with this prefix. The store has lost no commit.
    Read(Space, Vec<u8>),
    /// A write or a compaction, after which the engine accepts no more writes.
    Engine,
}

impl DamageSite {
    pub(super) fn of_read(space: Space, key: &[u8]) -> Self {
        Self::Read(space, key.iter().copied().take(SITE_KEY_BYTES).collect())
    }

    fn text(&self) -> String {
        match self {
            Self::Read(space, key) => key.iter().fold(space.to_string(), |text, byte| format!("{text} {byte}")),
            Self::Engine => "engine".to_owned(),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let name = words.next()?;
        match Space::ALL.into_iter().find(|space| space.name() == name) {
            Some(space) => Some(Self::Read(space, words.map(|byte| byte.parse().ok()).collect::<Option<_>>()?)),
            None => (name == "engine").then_some(Self::Engine),
        }
    }
}

/// Returns true if the reason for which a store has stopped is corruption, which a restart does not cure.
pub(crate) fn survives_restart(cause: &str) -> bool {
    cause.contains(DAMAGE_TEXT)
}

/// The location of the file that marks one store as corrupt across restarts. The file may or may not exist.
pub(crate) struct DamageMarker {
    directory: PathBuf,
}

impl DamageMarker {
    /// Locates the corruption marker file in `directory`, the directory of the storage engine's files. Does no I/O.
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    /// Marks the store of a starting run as healthy. Returns true if the previous run ended without a store failure.
    pub(crate) fn begin_run(&self) -> bool {
        File::create_new(self.directory.join(HEALTHY)).is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists)
    }

    /// Records that the store has failed and may have lost commits. Deleting a file works on a full disk, and a thread
    /// of its own keeps a hung disk from blocking the caller.
    pub(super) fn fail_run(&self) -> io::Result<JoinHandle<io::Result<()>>> {
        let path = self.directory.join(HEALTHY);
        std::thread::Builder::new().spawn(move || std::fs::remove_file(path))
    }

    /// Durably writes `cause` to the file that marks the store as corrupt. An existing file is kept, because the first
    /// cause is the most useful one.
    pub(super) fn write(&self, cause: &str, site: Option<&DamageSite>) -> io::Result<()> {
        let mut file = match File::create_new(self.directory.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            file => file?,
        };
        let site = site.map(|site| format!("{SITE}{}\n", site.text())).unwrap_or_default();
        file.write_all(format!("{cause}\n{site}").as_bytes())?;
        file.sync_all()?;
        File::open(&self.directory)?.sync_all()
    }

    /// Returns the call that has found the recorded damage, or `None` if no engine call did.
    pub(crate) fn site(&self) -> Option<DamageSite> {
        let mut recorded = String::new();
        File::open(self.directory.join(FILE_NAME))
            .ok()?
            .take(64 * QUOTED_BYTES_MAX)
            .read_to_string(&mut recorded)
            .ok()?;
        DamageSite::parse(recorded.lines().last()?.strip_prefix(SITE)?)
    }

    /// Durably adds the site to a marker that has none.
    pub(crate) fn add_site(&self, site: &DamageSite) -> io::Result<()> {
        let mut file = File::options().append(true).open(self.directory.join(FILE_NAME))?;
        file.write_all(format!("\n{SITE}{}\n", site.text()).as_bytes())?;
        file.sync_all()
    }

    /// Durably deletes the marker, because the store has been repaired.
    pub(crate) fn remove(&self) -> io::Result<()> {
        std::fs::remove_file(self.directory.join(FILE_NAME))?;
        File::open(&self.directory)?.sync_all()
    }

    /// If the file that marks the store as corrupt exists, returns the reason why the store must stay stopped, with
    /// instructions for the operator. An empty or unreadable file counts too.
    pub(crate) fn cause(&self) -> Option<String> {
        let path = self.directory.join(FILE_NAME);
        let mut recorded = Vec::new();
        let recorded = match File::open(&path).and_then(|file| file.take(QUOTED_BYTES_MAX).read_to_end(&mut recorded)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => format!("unknown, the marker is unreadable: {error}"),
            Ok(_) => String::from_utf8_lossy(&recorded).replace(char::is_control, " "),
        };
        Some(format!(
            "an earlier run found {DAMAGE_TEXT} in this store, and the node could not repair it; its log says why. Empty the \
             data directory and restart the node to resync it, or delete {} and restart to use the store as it is. \
             Original error: {}",
            path.display(),
            recorded.trim()
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::storage::{FailStop, MemoryStore, StoreError};

    fn corrupt(message: &str) -> String {
        StoreError::Corrupt { doing: "reading the store", message: message.into() }.to_string()
    }

    fn stop(directory: &Path, causes: &[String]) -> Option<String> {
        let store = FailStop::new(MemoryStore::new()).recording_damage(DamageMarker::new(directory));
        causes.iter().for_each(|cause| store.fence(cause.as_str()));
        DamageMarker::new(directory).cause()
    }

    #[test]
    fn a_run_learns_whether_the_previous_one_had_a_store_failure() {
        let directory = tempfile::tempdir().unwrap();
        let marker = DamageMarker::new(directory.path());
        assert_eq!([marker.begin_run(), marker.begin_run()], [false, true]);
        marker.fail_run().unwrap().join().unwrap().unwrap();
        assert_eq!([marker.begin_run(), marker.begin_run()], [false, true]);
    }

    #[test]
    fn faults_that_a_restart_can_cure_leave_no_marker() {
        let directory = tempfile::tempdir().unwrap();
        let causes = [
            StoreError::Io { doing: "writing", message: "the disk does not answer".into() }.to_string(),
            StoreError::Full { doing: "writing", message: "No space left on device".into() }.to_string(),
        ];
        assert!(!causes.iter().any(|cause| survives_restart(cause)));
        assert_eq!(stop(directory.path(), &causes), None);
    }

    #[test]
    fn the_first_damage_is_recorded_even_after_another_fault() {
        let directory = tempfile::tempdir().unwrap();
        let causes = ["the disk hangs".to_owned(), corrupt("first"), corrupt("second")];
        let cause = stop(directory.path(), &causes).unwrap();
        assert!(survives_restart(&cause) && cause.contains("first") && !cause.contains("second"), "{cause}");
        assert_eq!(stop(directory.path(), std::slice::from_ref(&cause)), Some(cause), "restarts do not nest messages");
    }

    #[test]
    fn a_marker_keeps_the_site_of_the_damage() {
        for site in [None, Some(DamageSite::Engine), Some(DamageSite::of_read(Space::Meta, b"z\x01\xffkey"))] {
            let directory = tempfile::tempdir().unwrap();
            let marker = DamageMarker::new(directory.path());
            marker.write(&corrupt("two\nlines"), site.as_ref()).unwrap();
            assert_eq!(marker.site(), site);
            marker.remove().unwrap();
            assert_eq!(marker.cause(), None);
        }
    }

    #[test]
    fn a_marker_with_any_content_gives_a_bounded_one_line_cause() {
        let directory = tempfile::tempdir().unwrap();
        for content in [Vec::new(), b"a\r\nb\xff".repeat(100_000)] {
            fs::write(directory.path().join(FILE_NAME), content).unwrap();
            let cause = DamageMarker::new(directory.path()).cause().unwrap();
            assert!(survives_restart(&cause) && cause.len() < 4 << 10 && !cause.contains(['\r', '\n']), "{cause}");
        }
    }
}
