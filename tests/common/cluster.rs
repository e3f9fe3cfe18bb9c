//! Starts, stops and suspends the node processes of a cluster, and handles their files.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidewater::internal::devcluster::process::Signal;
use tidewater::internal::devcluster::{LocalCluster, LocalNode, Resizer};

use super::until;

/// A local cluster for one test. Dropping it kills the nodes, and prints their logs if the test has failed.
pub struct Cluster {
    pub local: LocalCluster,
    /// The time limit for a node to start, stop or change its state.
    pub wait_max: Duration,
    pub(super) folder: TempDir,
    pub(super) _lock: Box<dyn Send + Sync>,
}

impl Cluster {
    /// A temporary directory for the test's files, and the working directory of [`run`](Self::run).
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Writes a file in the test's directory.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path().join(name), content).expect("written");
    }

    pub fn node(&self, number: u16) -> &LocalNode {
        self.local.nodes().iter().find(|node| node.number == number).unwrap_or_else(|| panic!("no n{number}"))
    }

    pub fn pid(&self, number: u16) -> u32 {
        self.node(number).pid().unwrap_or_else(|| panic!("n{number} runs"))
    }

    pub async fn start_all(&mut self) {
        self.local.start_all(self.wait_max).await.expect("all start");
    }

    pub async fn restart(&mut self, number: u16) {
        self.local.start(number, self.wait_max).await.expect("it starts again");
    }

    /// Starts a node of a [portable](Self::make_portable) cluster with `program`, and does not wait for the node.
    pub async fn spawn(&mut self, number: u16, program: &Path) {
        // `local` runs every node through this link.
        let link = self.local.data.join("tidewater");
        std::os::unix::fs::symlink(program, &link).expect("linked");
        let started = self.local.start(number, Duration::ZERO).await;
        assert!(self.node(number).pid().is_some(), "{started:?}");
        fs::remove_file(link).expect("removed");
    }

    /// Creates the files of a node that is to join, without starting it, and returns its number.
    pub fn make_joiner(&mut self) -> u16 {
        let node = Resizer::open(&self.local.data).and_then(|mut resizer| resizer.create_node()).expect("created");
        self.local.poll();
        node.number
    }

    /// Starts a node that waits to be added, and returns its QUIC address.
    pub async fn start_joiner(&mut self) -> String {
        let number = self.make_joiner();
        self.restart(number).await;
        self.node(number).quic.clone()
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    pub async fn kill(&mut self, number: u16) {
        self.local.signal(number, Signal::Kill).expect("ours");
        self.until_gone(number).await;
    }

    /// Stops a node gracefully and waits for it to exit.
    pub async fn stop(&mut self, number: u16) {
        self.local.signal(number, Signal::Terminate).expect("ours");
        self.until_gone(number).await;
    }

    /// Kills a node if it runs, and deletes its data directory.
    pub async fn destroy(&mut self, number: u16) {
        self.kill(number).await;
        fs::remove_dir_all(&self.node(number).store).expect("removed");
    }

    /// Copies the data directory of a stopped node.
    pub fn copy_store(&self, number: u16, to: &Path) {
        let copied = std::process::Command::new("cp").arg("-a").arg(&self.node(number).store).arg(to).status();
        assert!(copied.expect("cp runs").success());
    }

    pub async fn until_gone(&mut self, number: u16) {
        until("it is gone", self.wait_max, async || {
            self.local.poll();
            self.node(number).pid().is_none()
        })
        .await;
    }

    /// Suspends a node with SIGSTOP: its sockets stay open but it does not reply. Returns once all its threads have
    /// stopped; on a busy machine they can still serve requests for several milliseconds after the signal.
    pub fn pause(&self, number: u16) {
        send_signal(self.pid(number), libc::SIGSTOP);
        let mut state = std::mem::MaybeUninit::<libc::siginfo_t>::zeroed();
        let events = libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT;
        // SAFETY: `state` has space for one `siginfo_t`, and `WNOWAIT` leaves the child unreaped.
        let result = unsafe { libc::waitid(libc::P_PID, self.pid(number), state.as_mut_ptr(), events) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    pub fn resume(&self, number: u16) {
        send_signal(self.pid(number), libc::SIGCONT);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.local.poll();
        for node in self.local.nodes() {
            let _ = self.local.signal(node.number, Signal::Kill);
            if std::thread::panicking() {
                eprintln!("--- the log of {}\n{}", node.name, fs::read_to_string(&node.log).unwrap_or_default());
            }
        }
        // The directory is removed next, so the nodes must have stopped writing to it.
        let began = Instant::now();
        while self.local.is_running() && began.elapsed() < self.wait_max {
            std::thread::sleep(Duration::from_millis(10));
            self.local.poll();
        }
    }
}

/// Sends a signal to an unreaped child process.
pub fn send_signal(pid: u32, signal: libc::c_int) {
    let pid = libc::pid_t::try_from(pid).expect("a process id");
    // SAFETY: kill takes two integers, and accesses no memory.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "{}", std::io::Error::last_os_error());
}
