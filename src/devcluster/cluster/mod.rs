//! Starts, supervises and stops the node processes of a local cluster.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::files::{make_certificates, refuse_foreign_folder, write_toml};
use super::node::{POLL, State, indent, not_started};
use super::process::{Signal, last_lines};
use super::roster::{Entry, Roster};
use super::{ClusterSpec, LocalEvent, LocalNode, NodeFlags, Plan, settings};
use crate::admin::CliError;
use crate::admin::lock::FolderLock;

/// A local cluster's directory and the node processes running on it. Holds the directory's lock until dropped.
#[derive(Debug)]
pub struct LocalCluster {
    pub data: PathBuf,
    pub plan: Plan,
    pub allow_faults: bool,
    /// The values of `--set` for every node.
    overrides: Vec<String>,
    program: PathBuf,
    roster: Roster,
    /// The nodes that the cluster now has (`roster`), and removed nodes whose process has not ended yet.
    nodes: Vec<LocalNode>,
    /// True if this process has created the cluster with one node, and has not started that node yet.
    is_new_single_node: bool,
    _lock: FolderLock,
}

impl LocalCluster {
    /// Opens the cluster in `data`, creating `dev.toml`, certificates and node configurations if they are missing.
    /// Adopts nodes that are already running but starts none. `program` is the binary that runs a node.
    pub fn open(data: &Path, spec: &ClusterSpec, program: PathBuf) -> Result<Self, CliError> {
        Self::open_with(data, spec, program, |roster| roster)
    }

    /// Like [`Self::open`], but the nodes of a new cluster also get cluster ports, if those ports are free.
    pub(crate) fn open_with_cluster_ports(data: &Path, spec: &ClusterSpec, program: PathBuf) -> Result<Self, CliError> {
        Self::open_with(data, spec, program, Roster::with_cluster_ports)
    }

    /// `complete` changes the roster of a new cluster.
    fn open_with(
        data: &Path,
        spec: &ClusterSpec,
        program: PathBuf,
        complete: fn(Roster) -> Roster,
    ) -> Result<Self, CliError> {
        let stored = Plan::stored(data)?;
        let plan = match &stored {
            Some(plan) => {
                plan.check()?;
                plan.matching(spec, &Roster::load(data, plan)?, data)?
            }
            None => Plan::new(spec)?,
        };
        plan.check()?;
        if stored.is_none() {
            refuse_foreign_folder(data)?;
        }
        fs::create_dir_all(data).map_err(CliError::io(format!("cannot create the folder {}", data.display())))?;
        let lock_path = data.join("dev.lock");
        let lock = FolderLock::take(&lock_path).map_err(CliError::io(lock_path.display().to_string()))?;
        let lock = lock.ok_or_else(|| {
            let data = data.display();
            CliError::failed(format!(
                "another `tidewater dev` is already running on {data}: stop it with Ctrl-C, or use another --data and \
                 other ports"
            ))
        })?;
        if stored.is_none() {
            write_toml(&data.join("dev.toml"), &plan)?;
            let mut roster = complete(Roster::first(&plan));
            roster.replicas_wanted = spec.replicas.unwrap_or(roster.replicas_wanted);
            if roster != Roster::first(&plan) {
                roster.store(data)?;
            }
        }
        let roster = Roster::load(data, &plan)?;
        let nodes = roster.local_nodes(data);
        make_certificates(data, &nodes)?;
        settings::write_missing(&plan, &roster, &nodes)?;
        let (allow_faults, overrides) = (spec.allow_faults, Vec::new());
        let (data, is_new_single_node) = (data.to_owned(), stored.is_none() && nodes.len() == 1);
        let mut cluster =
            Self { data, plan, allow_faults, overrides, program, roster, nodes, is_new_single_node, _lock: lock };
        cluster.poll();
        Ok(cluster)
    }

    /// Validates `flags`, uses them for every later start of a node, and stores them for other processes.
    pub(crate) fn set_flags(&mut self, flags: NodeFlags) -> Result<(), CliError> {
        self.nodes.iter().try_for_each(|node| flags.check(&node.config))?;
        flags.store(&self.data)?;
        (self.allow_faults, self.overrides) = (flags.allow_faults, flags.overrides);
        Ok(())
    }

    /// Returns a usage error unless every node accepts these values of `--set`.
    #[doc(hidden)]
    pub fn check_overrides(&self, overrides: &[String]) -> Result<(), CliError> {
        let flags = NodeFlags { allow_faults: self.allow_faults, overrides: overrides.to_vec() };
        self.nodes.iter().try_for_each(|node| flags.check(&node.config))
    }

    pub fn nodes(&self) -> &[LocalNode] {
        &self.nodes
    }

    /// Returns the replica count at creation, or after the latest resize.
    pub(crate) fn replicas(&self) -> u8 {
        self.roster.replicas
    }

    /// Returns the first node's cluster port, if its settings and the values of `--set` give it one.
    pub(crate) fn cluster_port(&self) -> Option<u16> {
        let (loaded, _) = crate::config::load(&self.nodes.first()?.config, &[], &self.overrides).ok()?;
        let offset = loaded.config.resp.cluster_port_offset;
        (offset > 0).then(|| loaded.config.resp.listen.port() + offset)
    }

    /// The nodes' QUIC addresses, for use as client seeds.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.quic.clone()).collect()
    }

    /// The directory that holds the client certificate.
    pub fn tls_dir(&self) -> PathBuf {
        self.data.join("tls")
    }

    /// Starts every node that is down and waits until all are ready. On error, nodes already started keep running.
    pub async fn start_all(&mut self, ready_timeout: Duration) -> Result<(), CliError> {
        self.check_ports()?;
        let down: Vec<u16> = self.nodes.iter().filter(|node| node.pid().is_none()).map(|node| node.number).collect();
        for number in &down {
            self.spawn(*number)?;
        }
        self.wait_ready(&down, ready_timeout).await
    }

    /// Starts one node and waits until it is ready.
    pub async fn start(&mut self, number: u16, ready_timeout: Duration) -> Result<(), CliError> {
        self.poll();
        if let Some(pid) = self.node(number)?.pid() {
            return Err(CliError::failed(format!("n{number} is already running (pid {pid})")));
        }
        self.spawn(number)?;
        self.wait_ready(&[number], ready_timeout).await
    }

    /// Sends a signal to one node without waiting. [`poll`](Self::poll) reports the node's exit later.
    pub fn signal(&self, number: u16, signal: Signal) -> Result<(), CliError> {
        match self.node(number)?.process() {
            Some(process) => process.signal(signal).map_err(CliError::io(format!("cannot signal n{number}"))),
            None => Ok(()),
        }
    }

    /// Checks each node's process once and returns the exits and restarts since the previous call. Also adopts
    /// the nodes that a [`Resizer`](super::Resizer) has added, and forgets the removed ones once they have stopped.
    pub fn poll(&mut self) -> Vec<LocalEvent> {
        // If the roster cannot be read, the known nodes must still be supervised and stopped.
        if let Ok(roster) = Roster::load(&self.data, &self.plan) {
            let added = roster.nodes.iter().filter(|entry| entry.number > self.roster.last_number);
            self.nodes.extend(added.map(|entry| LocalNode::new(&self.data, entry)));
            self.roster = roster;
        }
        let is_listed = |node: &LocalNode| self.roster.entry(node.number).is_ok();
        let events = self.nodes.iter_mut().filter_map(|node| node.poll().filter(|_| is_listed(node))).collect();
        self.nodes.retain(|node| is_listed(node) || node.pid().is_some());
        events
    }

    /// Returns true if at least one node was running at the last poll.
    pub fn is_running(&self) -> bool {
        self.nodes.iter().any(|node| node.pid().is_some())
    }

    /// Stops all nodes with SIGTERM and kills those still running after `grace`. Returns the names of the killed nodes.
    pub async fn stop_all(&mut self, grace: Duration) -> Vec<String> {
        self.signal_all(Signal::Terminate);
        if self.wait_down(grace).await {
            return Vec::new();
        }
        let remaining = self.nodes.iter().filter(|node| node.pid().is_some()).map(|node| node.name.clone()).collect();
        self.signal_all(Signal::Kill);
        // SIGKILL ends a process unless it is stuck in the kernel, in which case no further action helps.
        self.wait_down(Duration::from_secs(10)).await;
        remaining
    }

    fn signal_all(&mut self, signal: Signal) {
        self.poll();
        for process in self.nodes.iter().filter_map(LocalNode::process) {
            // A process that cannot be signalled is still running after the grace period and is reported then.
            let _ = process.signal(signal);
        }
    }

    async fn wait_down(&mut self, longest: Duration) -> bool {
        let wait = async {
            while self.is_running() {
                self.poll();
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(longest, wait).await.is_ok()
    }

    fn node(&self, number: u16) -> Result<&LocalNode, CliError> {
        self.nodes.iter().find(|node| node.number == number).ok_or_else(|| self.roster.no_such_node(number))
    }

    fn spawn(&mut self, number: u16) -> Result<(), CliError> {
        let node = self.nodes.iter_mut().find(|node| node.number == number);
        let node = node.ok_or_else(|| self.roster.no_such_node(number))?;
        let flags = NodeFlags { allow_faults: self.allow_faults, overrides: self.overrides.clone() };
        let (child, process) = node.spawn(&self.program, &flags, std::mem::take(&mut self.is_new_single_node))?;
        node.state = State::Child(Box::new(child), process);
        Ok(())
    }

    async fn wait_ready(&mut self, numbers: &[u16], longest: Duration) -> Result<(), CliError> {
        let wait = async {
            loop {
                for event in self.poll() {
                    if let LocalEvent::Ended { name, how, log_tail, number } = event
                        && numbers.contains(&number)
                    {
                        let log = self.node(number)?.log.display().to_string();
                        return Err(not_started(&name, &how, &log, &log_tail));
                    }
                }
                let mut asked = self.nodes.iter().filter(|node| numbers.contains(&node.number));
                if asked.all(LocalNode::is_open) {
                    return Ok(());
                }
                tokio::time::sleep(POLL).await;
            }
        };
        if let Ok(result) = tokio::time::timeout(longest, wait).await {
            return result;
        }
        let remaining: Vec<&LocalNode> =
            self.nodes.iter().filter(|node| numbers.contains(&node.number) && !node.is_open()).collect();
        let mut message = format!("not ready after {} s:", longest.as_secs());
        for node in remaining {
            let _ = write!(message, "\n  {}, whose log {} ends in:", node.name, node.log.display());
            indent(&mut message, &last_lines(&node.log, 5));
        }
        Err(CliError::failed(message))
    }

    fn check_ports(&self) -> Result<(), CliError> {
        for node in self.nodes.iter().filter(|node| node.pid().is_none()) {
            let Entry { resp_port, quic_port, http_port, .. } = *self.roster.entry(node.number)?;
            let tcp = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop);
            let udp = |port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).map(drop);
            for (listener, flag, port, result) in [
                ("RESP", "--resp-port", resp_port, tcp(resp_port)),
                ("QUIC", "--quic-port", quic_port, udp(quic_port)),
                ("HTTP", "--http-port", http_port, tcp(http_port)),
            ] {
                if let Err(error) = result {
                    return Err(CliError::failed(format!(
                        "port {port} ({listener} of {}) cannot be used: {error}\nFree it, or create a cluster on \
                         other ports: {flag} PORT --data DIR",
                        node.name
                    )));
                }
            }
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    /// Sends SIGTERM to the nodes that this process started, without waiting. [`LocalCluster::stop_all`] also waits.
    fn drop(&mut self) {
        for node in &self.nodes {
            if let State::Child(_, process) = &node.state {
                let _ = process.signal(Signal::Terminate);
            }
        }
    }
}

#[cfg(test)]
mod tests;
