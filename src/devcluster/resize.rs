//! Adds nodes to a running local cluster and removes them. An interrupted resize continues when it is repeated.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::files::make_certificates;
use super::node::POLL;
use super::process::{ReadyFile, Signal};
use super::roster::Roster;
use super::{LocalNode, NodeFlags, Plan, restart, settings};
use crate::admin::CliError;
use crate::admin::certificates::admin_identity;
use crate::admin::layout::{ChangeError, ChangeProgress, Edit, MemberEdit, Nodes, Operator, Survey};
use crate::admin::lock::FolderLock;
use crate::data::id::NodeId;
use crate::net::entropy;
use crate::ring::record::CommandError;

/// The time allowed for one node to answer one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a removed node gets to shut down before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// The result of a finished layout change.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Resized {
    /// The numbers of members and replicas afterwards.
    pub members: u32,
    pub replicas: u8,
    pub partitions: u16,
    /// The number of partition copies that got a new owner.
    pub copies_moved: u32,
    /// The lower bound for `copies_moved`: the number of copies that must move, under any placement, to give each
    /// joining node its weighted share and to empty each departing node.
    pub copies_min: f64,
    /// The size in bytes of the rows and log entries that all nodes together received by anti-entropy during the
    /// change.
    pub bytes_received: u64,
    /// The time from the start of the change until the cluster was stable.
    pub took: Duration,
}

/// Changes the set of nodes of a running local cluster. The cluster's supervisor process may run at the same time.
///
/// The `show` callback of its methods receives the progress of a change in thousandths, and a description.
pub struct Resizer {
    data: PathBuf,
    plan: Plan,
    roster: Roster,
    operator: Operator,
    _lock: FolderLock,
}

impl Resizer {
    /// Opens the cluster in `data`, and issues its admin certificate if that is missing. Needs a Tokio runtime.
    pub fn open(data: &Path) -> Result<Self, CliError> {
        let plan = Plan::existing(data)?;
        let path = data.join("resize.lock");
        let lock = FolderLock::take(&path).map_err(CliError::io(path.display().to_string()))?.ok_or_else(|| {
            CliError::failed(format!("another process is resizing the cluster in {}: wait for it", data.display()))
        })?;
        let roster = Roster::load(data, &plan)?;
        make_certificates(data, &[])?;
        let seeds = roster.local_nodes(data).into_iter().map(|node| node.quic).collect();
        let operator = Operator::new(Nodes::new(admin_identity(&data.join("tls"))?, seeds, TIMEOUT)?);
        Ok(Self { data: data.to_owned(), plan, roster, operator, _lock: lock })
    }

    /// Waits up to `timeout` until every member has a record on which all have voted. Nodes that are ready may have no
    /// links to each other yet, so every failure is retried, and the last one is returned.
    pub async fn until_founded(&mut self, timeout: Duration) -> Result<(), CliError> {
        let until = entropy::instant() + timeout;
        loop {
            match self.check_founded().await {
                Err(_) if entropy::instant() < until => tokio::time::sleep(POLL).await,
                result => return result,
            }
        }
    }

    async fn check_founded(&mut self) -> Result<(), CliError> {
        let survey = self.survey().await?;
        survey.check_founded()?;
        let has_record = |member| survey.status(member).is_some_and(|node| node.record.epoch > 0);
        let is_founded = survey.record.active().all(has_record);
        is_founded.then_some(()).ok_or_else(|| CliError::failed("not every node has joined the new cluster in time"))
    }

    /// Creates the certificate and the settings of a node that is to join. The caller must start the node.
    pub fn create_node(&mut self) -> Result<LocalNode, CliError> {
        let is_free = |port| {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
                && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        };
        let entry = self.roster.add(&self.plan, is_free)?;
        let nodes = self.roster.local_nodes(&self.data);
        make_certificates(&self.data, &nodes)?;
        settings::write_missing(&self.plan, &self.roster, &nodes)?;
        self.roster.store(&self.data)?;
        Ok(LocalNode::new(&self.data, &entry))
    }

    /// Starts a node with the binary `program` and makes it a member. If an earlier addition was interrupted, finishes
    /// that one instead.
    pub(crate) async fn add_node(
        &mut self,
        program: &Path,
        flags: &NodeFlags,
        ready_timeout: Duration,
        show: impl FnMut(u32, String),
    ) -> Result<(LocalNode, Resized), CliError> {
        self.roster.local_nodes(&self.data).iter().try_for_each(|node| flags.check(&node.config))?;
        let survey = self.survey().await?;
        let node = match self.roster.nodes.iter().find(|entry| entry.is_joining) {
            Some(entry) => LocalNode::new(&self.data, entry),
            None => {
                check_all_up(&survey)?;
                self.create_node()?
            }
        };
        if ReadyFile::read(&node.store).is_none() {
            restart(&self.data, node.number, program, flags, ready_timeout).await?;
        }
        let resized = self.change(&[node.number], &[], show).await?;
        Ok((node, resized))
    }

    /// Moves the data of node `number` to the other members, and stops its process.
    pub(crate) async fn remove_node(
        &mut self,
        number: u16,
        show: impl FnMut(u32, String),
    ) -> Result<Resized, CliError> {
        let node = LocalNode::new(&self.data, self.roster.entry(number)?);
        let resized = self.change(&[], &[number], show).await?;
        if let Some(process) = ReadyFile::read(&node.store) {
            for signal in [Signal::Terminate, Signal::Kill] {
                process.signal(signal).map_err(CliError::io(format!("cannot stop {}", node.name)))?;
                let until = entropy::instant() + STOP_GRACE;
                while process.is_alive() && entropy::instant() < until {
                    tokio::time::sleep(POLL).await;
                }
            }
        }
        Ok(resized)
    }

    /// In one layout change, adds the running nodes numbered in `add` to the cluster and removes those in `remove`.
    /// Returns when the cluster is stable. The caller must then stop the removed nodes.
    pub async fn change(
        &mut self,
        add: &[u16],
        remove: &[u16],
        mut show: impl FnMut(u32, String),
    ) -> Result<Resized, CliError> {
        let node = |number: &u16| Ok(LocalNode::new(&self.data, self.roster.entry(*number)?));
        let nodes = |numbers: &[u16]| numbers.iter().map(node).collect::<Result<Vec<_>, CliError>>();
        let (joining, leaving) = (nodes(add)?, nodes(remove)?);
        let mut report = |progress: &ChangeProgress| show(progress.permille, progress.to_string());
        self.survey().await?;
        let survey = self.operator.until_stable(None, |_, progress| report(progress)).await?;
        let layout = &survey.record.layout;
        let is_member = |node: &&LocalNode| layout.member(NodeId::from_name(&node.name)).is_some();
        let addresses: Vec<String> =
            joining.iter().filter(|node| !is_member(node)).map(|node| node.quic.clone()).collect();
        let names: Vec<String> = leaving.iter().filter(is_member).map(|node| node.name.clone()).collect();
        let members = layout.members.len() + addresses.len() - names.len();
        if members == 0 {
            return Err(CliError::usage("the last node of a cluster cannot be removed"));
        }
        let mut resized = Resized {
            members: members as u32,
            replicas: layout.replicas,
            partitions: layout.partitions,
            ..Resized::default()
        };
        if !addresses.is_empty() || !names.is_empty() {
            resized.replicas = self.roster.replicas_for(layout.replicas, layout.members.len(), members);
            let survey = self.operator.until_stable(None, |_, _| ()).await?;
            let add = self.operator.joiners(&survey, &addresses, &MemberEdit::default()).await?;
            let edit = Edit { add, remove: names, set: None, replicas: Some(resized.replicas) };
            self.apply(&survey, &edit, &mut resized, report).await?;
        }
        self.roster.replicas = resized.replicas;
        self.roster.nodes.retain(|entry| !remove.contains(&entry.number));
        self.roster.nodes.iter_mut().for_each(|entry| entry.is_joining &= !add.contains(&entry.number));
        self.roster.store(&self.data)?;
        if survey.record.layout.version > 1 || !resized.took.is_zero() {
            settings::follow(&self.plan, &self.roster.local_nodes(&self.data))?;
        }
        Ok(resized)
    }

    /// Plans and applies an edit, waits until the cluster is stable, and records the figures in `resized`.
    async fn apply(
        &mut self,
        survey: &Survey,
        edit: &Edit,
        resized: &mut Resized,
        mut report: impl FnMut(&ChangeProgress),
    ) -> Result<(), ChangeError> {
        let plan = self.operator.plan(survey, edit.next_layout(&survey.record.layout, None)?).await?;
        let mut received = ReceivedBytes::default();
        received.update(survey);
        received.total = 0;
        let began = entropy::instant();
        self.operator.apply(survey, &plan).await?;
        let watch = |survey: &Survey, progress: &ChangeProgress| {
            received.update(survey);
            report(progress);
        };
        let stable = self.operator.until_applied(&plan.after, None, watch).await?;
        received.update(&stable);
        (resized.took, resized.bytes_received) = (began.elapsed(), received.total);
        (resized.copies_moved, resized.copies_min) = (plan.copies_moved(), plan.copies_min());
        Ok(())
    }

    async fn survey(&mut self) -> Result<Survey, CliError> {
        self.operator.survey().await.map_err(|error| match error {
            ChangeError::NoAnswer(_) => CliError::failed(format!(
                "the cluster is not running: start it with `tidewater dev --data {}`",
                self.data.display()
            )),
            other => other.into(),
        })
    }
}

fn check_all_up(survey: &Survey) -> Result<(), ChangeError> {
    let down = survey.down();
    if down.is_empty() { Ok(()) } else { Err(CommandError::MembersDown(down).into()) }
}

/// Adds up the bytes that the nodes receive, allowing for a node's counter returning to 0 when the node restarts.
#[derive(Default)]
struct ReceivedBytes {
    latest: BTreeMap<NodeId, u64>,
    total: u64,
}

impl ReceivedBytes {
    fn update(&mut self, survey: &Survey) {
        for status in survey.record.members().filter_map(|member| survey.status(member)) {
            let before = self.latest.insert(status.member.id, status.bytes_received).unwrap_or(0);
            self.total += status.bytes_received.checked_sub(before).unwrap_or(status.bytes_received);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devcluster::{ClusterSpec, LocalCluster};
    use crate::host::Host;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_wait_for_a_new_cluster_outlasts_a_member_that_does_not_answer_at_first() {
        let folder = tempfile::tempdir().unwrap();
        let is_free = |port: u16| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        let quic_port = (21_000..22_000).find(|port| is_free(*port) && is_free(port + 1));
        let spec = ClusterSpec { nodes: Some(2), quic_port, ..ClusterSpec::default() };
        let cluster = LocalCluster::open(&folder.path().join("data"), &spec, PathBuf::new()).unwrap();
        let start = async |node: &LocalNode| {
            let (loaded, _) = crate::config::load(&node.config, &[], &["layout.partitions=8".into()]).unwrap();
            Host::start(&loaded.config).await.unwrap()
        };
        let first = start(&cluster.nodes()[0]).await;
        let mut resizer = Resizer::open(&cluster.data).unwrap();
        let late = async {
            tokio::time::sleep(TIMEOUT + Duration::from_millis(500)).await;
            start(&cluster.nodes()[1]).await
        };
        let (founded, second) = tokio::join!(resizer.until_founded(Duration::from_secs(60)), late);
        founded.unwrap();
        for host in [first, second] {
            assert!(host.handle().view().is_founded());
            host.stop().await.unwrap();
        }
    }
}
