//! One node process of a local cluster: its paths, its start and its exit.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};

use super::process::{ProcessId, ReadyFile, last_lines};
use super::roster::{Entry, Roster};
use super::{NodeFlags, Plan};
use crate::admin::CliError;
use crate::host::options::NEW_CLUSTER_VARIABLE;

/// The interval at which a process is checked while it starts or stops.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// A log file larger than this is rotated when its node starts.
const LOG_BYTES_MAX: u64 = 16 << 20;

/// The paths, addresses and process state of one node of a local cluster.
#[derive(Debug)]
pub struct LocalNode {
    /// The number in the node's name, starting at 1. The number of a removed node is not used again.
    pub number: u16,
    pub name: String,
    pub config: PathBuf,
    /// The node's data directory.
    pub store: PathBuf,
    pub log: PathBuf,
    /// The `host:port` of the RESP listener; `quic` and `http` are those of the other listeners.
    pub resp: String,
    pub quic: String,
    pub http: String,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) enum State {
    Down,
    Child(Box<Child>, ProcessId),
    /// Running on this cluster's directory, but started by another process.
    Found(ProcessId),
}

/// A change in a node's process state, reported by [`LocalCluster::poll`](super::LocalCluster::poll).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// The node's process exited. `how` describes the exit status; `log_tail` holds the last lines of its log.
    Ended { number: u16, name: String, how: String, log_tail: Vec<String> },
    /// The node is running again after another process restarted it.
    Back { name: String, pid: u32 },
}

impl LocalNode {
    /// Describes a node of the cluster in `data`. It counts as down until it is polled.
    pub(super) fn new(data: &Path, entry: &Entry) -> Self {
        let numbered = format!("n{}", entry.number);
        let folder = data.join(&numbered);
        let name = entry.name.clone().unwrap_or(numbered);
        let address = |port: u16| format!("127.0.0.1:{port}");
        Self {
            number: entry.number,
            config: folder.join("node.toml"),
            store: folder.join("store"),
            log: folder.join("node.log"),
            resp: address(entry.resp_port),
            quic: address(entry.quic_port),
            http: address(entry.http_port),
            state: State::Down,
            name,
        }
    }

    pub fn pid(&self) -> Option<u32> {
        self.process().map(|process| process.pid)
    }

    /// Returns true if the node's process is running and has opened its listeners.
    pub fn is_open(&self) -> bool {
        self.process().is_some() && ReadyFile::read(&self.store) == self.process()
    }

    pub(super) fn process(&self) -> Option<ProcessId> {
        match &self.state {
            State::Down => None,
            State::Child(_, process) | State::Found(process) => Some(*process),
        }
    }

    pub(super) fn poll(&mut self) -> Option<LocalEvent> {
        let how = match &mut self.state {
            State::Down => {
                let process = ReadyFile::read(&self.store)?;
                self.state = State::Found(process);
                return Some(LocalEvent::Back { name: self.name.clone(), pid: process.pid });
            }
            State::Child(child, _) => match child.try_wait() {
                Ok(None) => return None,
                Ok(Some(status)) => describe_exit(status),
                Err(error) => format!("cannot be monitored: {error}"),
            },
            State::Found(process) if process.is_alive() => return None,
            State::Found(_) => "ended".into(),
        };
        self.state = State::Down;
        let log_tail = last_lines(&self.log, 5);
        Some(LocalEvent::Ended { number: self.number, name: self.name.clone(), how, log_tail })
    }

    /// Starts the node's process. `is_new_cluster` is true if no node of the cluster has ever run.
    pub(super) fn spawn(
        &self,
        program: &Path,
        flags: &NodeFlags,
        is_new_cluster: bool,
    ) -> Result<(Child, ProcessId), CliError> {
        let log_error = || CliError::io(format!("cannot write the log {}", self.log.display()));
        if fs::metadata(&self.log).is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
            fs::rename(&self.log, self.log.with_extension("log.1")).map_err(log_error())?;
        }
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log).map_err(log_error())?;
        let mut command = Command::new(program);
        command.arg("node").arg("--config").arg(&self.config).args(flags.arguments());
        // `TIDEWATER_*` variables override settings, so inherited ones would give every node the same values.
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("TIDEWATER_") {
                command.env_remove(variable);
            }
        }
        command.envs(is_new_cluster.then_some((NEW_CLUSTER_VARIABLE, "1")));
        command.stdin(Stdio::null()).stdout(log.try_clone().map_err(log_error())?).stderr(log).process_group(0);
        let child = command.spawn().map_err(CliError::io(format!("cannot run {}", program.display())))?;
        // The child has not been reaped, so its PID cannot have been reused. A child that has already exited gets start
        // time 0, which matches no process, so it is never signalled.
        let pid = child.id().unwrap_or(0);
        let process = ProcessId::of(pid).unwrap_or(ProcessId { pid, started: 0 });
        Ok((child, process))
    }
}

/// The path of the running executable.
pub fn own_program() -> Result<PathBuf, CliError> {
    std::env::current_exe().map_err(CliError::io("cannot find the path of this executable"))
}

/// The shell command that restarts node `number`, for display to the user.
pub fn restart_command(data: &Path, number: u16, allow_faults: bool) -> String {
    let faults = if allow_faults { " --allow-faults" } else { "" };
    match data == Path::new("./tidewater-data") {
        true => format!("tidewater dev --restart {number}{faults}"),
        false => format!("tidewater dev --data {} --restart {number}{faults}", data.display()),
    }
}

/// Starts node `number` of the cluster in `data` without taking the supervisor's lock, waits up to `longest` until the
/// node is ready, and returns its PID.
pub(crate) async fn restart(
    data: &Path,
    number: u16,
    program: &Path,
    flags: &NodeFlags,
    longest: Duration,
) -> Result<u32, CliError> {
    let node = LocalNode::new(data, Roster::load(data, &Plan::existing(data)?)?.entry(number)?);
    if let Some(process) = ReadyFile::read(&node.store) {
        return Err(CliError::failed(format!("{} is already running (pid {})", node.name, process.pid)));
    }
    flags.check(&node.config)?;
    let (mut child, process) = node.spawn(program, flags, false)?;
    let wait = async {
        loop {
            match child.try_wait() {
                Ok(None) if ReadyFile::read(&node.store) == Some(process) => return Ok(process.pid),
                Ok(None) => tokio::time::sleep(POLL).await,
                Ok(Some(status)) => {
                    let log = node.log.display().to_string();
                    return Err(not_started(&node.name, &describe_exit(status), &log, &last_lines(&node.log, 5)));
                }
                Err(error) => return Err(CliError::Io { what: format!("{} cannot be monitored", node.name), error }),
            }
        }
    };
    tokio::time::timeout(longest, wait).await.unwrap_or_else(|_| {
        let mut message =
            format!("{} (pid {}) is running but not ready after {} s:", node.name, process.pid, longest.as_secs());
        indent(&mut message, &last_lines(&node.log, 5));
        Err(CliError::failed(message))
    })
}

pub(super) fn not_started(name: &str, how: &str, log: &str, log_tail: &[String]) -> CliError {
    let mut message = format!("{name} could not start ({how}); its log {log} ends in:");
    indent(&mut message, log_tail);
    CliError::failed(message)
}

pub(super) fn indent(message: &mut String, lines: &[String]) {
    for line in lines {
        let _ = write!(message, "\n    {line}");
    }
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(0), _) => "stopped".into(),
        (Some(code), _) => format!("ended with exit code {code}"),
        (None, Some(libc::SIGKILL)) => "was killed (signal 9, SIGKILL)".into(),
        (None, Some(libc::SIGTERM)) => "was killed (signal 15, SIGTERM)".into(),
        (None, Some(libc::SIGSEGV)) => "crashed (signal 11, SIGSEGV)".into(),
        (None, Some(libc::SIGABRT)) => "crashed (signal 6, SIGABRT)".into(),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended".into(),
    }
}
