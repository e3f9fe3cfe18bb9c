//! The server processes on the private network, and the faults that every store gets alike.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use crate::cluster::Outcome;
use crate::faults::injector::Injector;
use crate::faults::schedule::{Action, Effect, Fault};
use crate::network::{HOSTS, Network, address};
use crate::process::{Process, prepare};

struct Server {
    host: usize,
    command: Command,
    log: PathBuf,
    child: Option<Process>,
}

/// Dropping the testbed kills its servers and then deletes their data.
pub(super) struct Testbed {
    servers: Vec<Server>,
    pub(super) network: Network,
    /// The number of active faults that cut each direction, by sender and receiver.
    cuts: [[u32; HOSTS.len()]; HOSTS.len()],
    /// True for each host that is paused or killed, which includes its clients.
    pub(super) down: Arc<[AtomicBool; HOSTS.len()]>,
    pub(super) data: TempDir,
    logs: PathBuf,
}

impl Testbed {
    pub(super) fn new(logs: &Path) -> Outcome<Self> {
        fs::create_dir_all(logs)?;
        let (network, data) = (Network::new()?, tempfile::tempdir()?);
        Ok(Self {
            servers: Vec::new(),
            network,
            cuts: Default::default(),
            down: Arc::default(),
            data,
            logs: logs.to_owned(),
        })
    }

    pub(super) fn start(&mut self, host: usize, mut command: Command) -> Outcome<()> {
        let number = self.servers.iter().filter(|server| server.host == host).count() + 1;
        let log = self.logs.join(format!("{}-{number}.log", HOSTS[host]));
        self.network.hosts[host].contain(&mut command);
        let child = Some(Process::spawn(prepare(&mut command, File::create(&log)?)?)?);
        self.servers.push(Server { host, child, command, log });
        Ok(())
    }

    /// Returns the process ID of a running server. Servers are numbered from 0, in the order of their first start.
    pub(super) fn pid(&self, server: usize) -> Option<u32> {
        self.servers[server].child.as_ref().map(Process::id)
    }

    pub(super) fn kill(&mut self, server: usize) {
        self.servers[server].child = None;
    }

    pub(super) fn restart(&mut self, server: usize) -> Outcome<()> {
        let server = &mut self.servers[server];
        server.child = Some(Process::spawn(&mut server.command)?);
        Ok(())
    }

    /// Runs `work`, but fails as soon as a server has exited by itself.
    pub(super) async fn supervise<T>(&mut self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let mut work = std::pin::pin!(work);
        loop {
            for server in &mut self.servers {
                if let Some(status) = server.child.as_mut().map(|child| child.0.try_wait()).transpose()?.flatten() {
                    server.child = None;
                    let log = fs::read_to_string(&server.log).unwrap_or_default();
                    let last = log.lines().last().unwrap_or_default();
                    return Err(format!("a server ended ({status}): {last}; see {}", server.log.display()).into());
                }
            }
            if let Ok(done) = tokio::time::timeout(Duration::from_millis(200), &mut work).await {
                return done;
            }
        }
    }

    /// Begins or ends one cut. The router drops the packets silently, so a sender notices only by a timeout.
    fn cut(&mut self, from: usize, to: usize, begins: bool) -> Outcome<()> {
        let before = self.cuts[from][to];
        self.cuts[from][to] = if begins { before + 1 } else { before.saturating_sub(1) };
        let verb = match (before, begins) {
            (0, true) => "add",
            (1, false) => "delete",
            _ => return Ok(()),
        };
        self.network.router.ip(&format!("rule {verb} priority 100 from {} to {} blackhole", address(from), address(to)))
    }

    fn apply(&mut self, fault: &Fault, begins: bool) -> Outcome<()> {
        let groups = groups(fault)?;
        for (host, group) in groups.into_iter().enumerate().filter(|(_, group)| group.is_some()) {
            if fault.action.silences() {
                self.down[host].store(begins, Ordering::Relaxed);
                for server in self.servers.iter_mut().filter(|server| server.host == host) {
                    let signal = if begins { libc::SIGSTOP } else { libc::SIGCONT };
                    match (&fault.action, &server.child) {
                        (Action::Pause { .. }, child) => child.as_ref().ok_or("the server is down")?.signal(signal)?,
                        _ => server.child = (!begins).then(|| Process::spawn(&mut server.command)).transpose()?,
                    }
                }
            }
            for other in (0..HOSTS.len()).filter(|other| groups[*other] > group) {
                self.cut(host, other, begins)?;
                if matches!(fault.action, Action::Network { .. }) {
                    self.cut(other, host, begins)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns, for each host, which of the fault's lists names it. Fails if the testbed cannot inject the fault.
pub(super) fn groups(fault: &Fault) -> Result<[Option<usize>; HOSTS.len()], String> {
    let lists = match &fault.action {
        Action::Network { sides, effect: Effect::Cut } => sides.iter().collect(),
        Action::OneWay { from, to } if from.iter().any(|host| to.contains(host)) => {
            return Err(format!("'{}' names a host on both sides", fault.text));
        }
        Action::OneWay { from, to } => vec![from, to],
        Action::Pause { nodes } | Action::Kill { nodes } => vec![nodes],
        _ => return Err(format!("'{}': the stores can be compared under partition, cut, pause and kill", fault.text)),
    };
    Ok(HOSTS.map(|host| lists.iter().position(|list| list.iter().any(|name| name == host))))
}

impl Injector for Testbed {
    fn check(&self, fault: &Fault) -> Result<(), String> {
        groups(fault).map(drop)
    }

    async fn begin(&mut self, fault: &Fault) -> Outcome<bool> {
        self.apply(fault, true).map(|()| false)
    }

    fn is_over(&self, _: &Fault) -> Outcome<bool> {
        Ok(true)
    }

    async fn end(&mut self, fault: &Fault, _: bool) -> Outcome<()> {
        self.apply(fault, false)
    }
}
