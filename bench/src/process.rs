//! The server processes that a benchmark starts. None outlives its handle or the benchmark.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::cluster::Outcome;

/// Sends the output of `command` to `log`, and makes the kernel kill it when the spawning thread exits, even if this
/// process gets SIGKILL. A separate process group shields it from Ctrl-C, so the final check can still read from it.
pub(crate) fn prepare(command: &mut Command, log: File) -> io::Result<&mut Command> {
    let us = std::process::id();
    let die = move || {
        // SAFETY: both calls take and return only integers.
        let (set, parent) =
            unsafe { (libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong), libc::getppid()) };
        match set {
            0 if parent as u32 == us => Ok(()),
            0 => Err(io::ErrorKind::BrokenPipe.into()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    Ok(unsafe { command.pre_exec(die) })
}

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Outcome<Self> {
        Ok(command.spawn().map(Self).map_err(|error| format!("{}: {error}", command.get_program().display()))?)
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn signal(&self, signal: libc::c_int) -> Outcome<()> {
        // SAFETY: `kill` takes no pointers. The child has not been reaped, so its ID is still ours.
        match unsafe { libc::kill(self.id() as libc::pid_t, signal) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error().into()),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_process_dies_with_its_handle_and_with_the_spawning_thread() {
        let start = || Process::spawn(prepare(Command::new("sleep").arg("60"), tempfile::tempfile().unwrap()).unwrap());
        let mut orphan = std::thread::spawn(start).join().unwrap().unwrap();
        assert_eq!(orphan.0.wait().unwrap().signal(), Some(libc::SIGKILL));
        let dropped = start().unwrap().id();
        assert!(!std::fs::exists(format!("/proc/{dropped}")).unwrap());
    }
}
