//! Runs `tidewater dev`, which starts and supervises the nodes itself.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;
use tidewater::internal::devcluster::process::{ProcessId, ReadyFile, Signal};
use tokio::process::Child;
use tokio::sync::RwLockReadGuard;

use super::setup::shared_test_lock;
use super::{WAIT_MAX, command, send_signal, until, within};

/// A running `tidewater dev`. Dropping it also kills any nodes that a failed test left running.
pub struct Dev {
    child: Child,
    data: PathBuf,
    nodes: u16,
    output: NamedTempFile,
    lock: Option<RwLockReadGuard<'static, ()>>,
}

impl Dev {
    /// Starts `nodes` nodes on the ports from `first`, and waits until they are ready.
    pub async fn start(data: &Path, nodes: u16, first: u16, flags: &[&str]) -> Self {
        let lock = shared_test_lock().await;
        let mut dev = Self::spawn(data, nodes, first, &[&["--nodes", &nodes.to_string()], flags].concat());
        dev.lock = Some(lock);
        dev.says("Ctrl-C stops all nodes.").await;
        dev
    }

    /// Runs the program with ports for `nodes` nodes, for a test that already holds the test lock.
    pub fn spawn(data: &Path, nodes: u16, first: u16, flags: &[&str]) -> Self {
        let output = NamedTempFile::new().expect("a file");
        let mut dev =
            command(format!("dev --resp-port {first} --quic-port {first} --http-port {}", first + nodes).split(' '));
        dev.arg("--data").arg(data).args(flags).stdout(output.reopen().expect("opened")).stderr(Stdio::inherit());
        Self { child: dev.spawn().expect("the program runs"), data: data.to_owned(), nodes, output, lock: None }
    }

    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.output).expect("text")
    }

    pub async fn says(&self, part: &str) {
        until(&format!("dev says {part:?}"), WAIT_MAX, async || self.output().contains(part)).await;
    }

    /// Returns the process of a node that is ready.
    pub fn node(&self, number: u16) -> Option<ProcessId> {
        ReadyFile::read(&self.data.join(format!("n{number}/store")))
    }

    /// Sends SIGINT and returns the exit code.
    pub async fn stop(&mut self) -> Option<i32> {
        send_signal(self.child.id().expect("it runs"), libc::SIGINT);
        within(WAIT_MAX, self.child.wait()).await.expect("ours").code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if let Some(pid) = self.child.id() {
            send_signal(pid, libc::SIGINT);
        }
        let began = Instant::now();
        while began.elapsed() < WAIT_MAX && matches!(self.child.try_wait(), Ok(None)) {
            std::thread::sleep(Duration::from_millis(50));
        }
        for process in (1..=self.nodes).filter_map(|number| self.node(number)) {
            let _ = process.signal(Signal::Kill);
        }
    }
}
