//! Advisory file locks that keep two tools from using the same directory or file.

use std::path::Path;
use std::{fs, io};

/// An exclusive `flock` on a file, released on drop or when the process exits.
#[derive(Debug)]
pub struct FolderLock {
    _file: fs::File,
}

impl FolderLock {
    /// Locks `path` without blocking; returns `None` if the lock is already held. A missing file is created with mode
    /// 0600, because journals and exports lock the file that will hold their data.
    pub fn take(path: &Path) -> io::Result<Option<Self>> {
        use std::os::fd::AsRawFd;
        use std::os::unix::fs::OpenOptionsExt;
        let file = fs::OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
        // SAFETY: the descriptor stays open as long as `file` lives, and flock accesses no memory.
        if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0 {
            return Ok(Some(Self { _file: file }));
        }
        match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EWOULDBLOCK) => Ok(None),
            error => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_locked_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lock");
        let held = FolderLock::take(&path).expect("no error").expect("it is free");
        assert!(FolderLock::take(&path).expect("no error").is_none());
        drop(held);
        assert!(FolderLock::take(&path).expect("no error").is_some());
    }
}
