//! Identifies, monitors and signals node processes on the local machine.
//!
//! A node that has opened its listeners keeps `node.pid` in its data directory, containing its PID and its start time
//! in kernel ticks. The kernel reuses PIDs, so a signal is sent only if both values match.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// A PID together with the process's start time, which distinguishes it from a later process with the same PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    pub pid: u32,
    /// The process's start time, in clock ticks since boot.
    pub started: u64,
}

/// A signal that stops a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM: shut down gracefully.
    Terminate,
    /// SIGKILL: exit immediately.
    Kill,
}

impl ProcessId {
    /// The identity of the current process; `None` if `/proc` cannot be read.
    pub fn own() -> Option<Self> {
        Self::of(std::process::id())
    }

    /// The identity of the process that currently has this PID; `None` if there is no such process or it is a zombie.
    pub fn of(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The second field is the program name in parentheses and may contain any character; the last ')' ends it.
        let (_, rest) = stat.rsplit_once(") ")?;
        let mut fields = rest.split(' ');
        let state = fields.next()?;
        let started = fields.nth(18)?.parse().ok()?;
        (!matches!(state, "Z" | "X" | "x")).then_some(Self { pid, started })
    }

    pub fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Sends the signal. Does nothing if the process has already exited.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        if !self.is_alive() {
            return Ok(());
        }
        let number = match signal {
            Signal::Terminate => libc::SIGTERM,
            Signal::Kill => libc::SIGKILL,
        };
        let Ok(pid) = libc::pid_t::try_from(self.pid) else { return Ok(()) };
        // SAFETY: kill takes two integers and accesses no memory. `pid` is positive, so it names one process, not a
        // group.
        if unsafe { libc::kill(pid, number) } == 0 {
            return Ok(());
        }
        match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            error => Err(error),
        }
    }
}

/// The `node.pid` file that marks a node as ready to serve. The file is removed when this value is dropped.
#[derive(Debug)]
pub struct ReadyFile {
    path: PathBuf,
}

impl ReadyFile {
    pub fn path(data: &Path) -> PathBuf {
        data.join("node.pid")
    }

    /// Marks the current process as the ready node of the data directory `data`. The caller must hold that directory's
    /// lock.
    pub fn write(data: &Path) -> io::Result<Self> {
        let own = ProcessId::own().ok_or_else(|| io::Error::other("this process is not in /proc"))?;
        let path = Self::path(data);
        // The rename is atomic, so readers never see a partial file.
        let new = data.join("node.pid.new");
        fs::write(&new, format!("{} {}\n", own.pid, own.started))?;
        fs::rename(&new, &path)?;
        Ok(Self { path })
    }

    /// Returns the live process named by the ready file in the data directory `data`, if there is one.
    pub fn read(data: &Path) -> Option<ProcessId> {
        let text = fs::read_to_string(Self::path(data)).ok()?;
        let (pid, started) = text.trim_end().split_once(' ')?;
        let named = ProcessId { pid: pid.parse().ok()?, started: started.parse().ok()? };
        named.is_alive().then_some(named)
    }
}

impl Drop for ReadyFile {
    fn drop(&mut self) {
        // A leftover file is harmless, because `read` ignores dead processes.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns up to `count` last lines of a file, reading at most its final 16 KiB. Returns no lines if the file cannot be
/// read.
pub fn last_lines(path: &Path, count: usize) -> Vec<String> {
    const TAIL_BYTES: u64 = 16 << 10;
    let read = || -> io::Result<String> {
        let mut file = fs::File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = read().unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].iter().map(|line| (*line).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_identity_includes_the_start_time() {
        let own = ProcessId::own().expect("this process lives");
        assert!(own.is_alive());
        let other = ProcessId { started: own.started + 1, ..own };
        assert!(!other.is_alive());
        other.signal(Signal::Kill).expect("nothing happens");
    }

    #[test]
    fn zombie_is_not_alive() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep runs");
        let process = ProcessId::of(child.id()).expect("it lives");
        process.signal(Signal::Kill).expect("it can be killed");
        for _ in 0..100 {
            if !process.is_alive() {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        assert!(!process.is_alive());
        child.wait().expect("it ended");
    }

    #[test]
    fn ready_file_requires_a_live_process() {
        let folder = tempfile::tempdir().expect("a folder");
        assert_eq!(ReadyFile::read(folder.path()), None);
        let ready = ReadyFile::write(folder.path()).expect("written");
        assert_eq!(ReadyFile::read(folder.path()), ProcessId::own());
        drop(ready);
        assert_eq!(ReadyFile::read(folder.path()), None);
        for text in ["", "x", "1", "1 1\n", "99999999999 1\n"] {
            fs::write(ReadyFile::path(folder.path()), text).expect("written");
            assert_eq!(ReadyFile::read(folder.path()), None, "{text}");
        }
    }

    #[test]
    fn last_lines_returns_the_tail() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        assert!(last_lines(&path, 3).is_empty());
        let lines: Vec<String> = (0..10_000).map(|number| format!("line {number}")).collect();
        fs::write(&path, lines.join("\n")).expect("written");
        assert_eq!(last_lines(&path, 2), ["line 9998", "line 9999"]);
    }
}
