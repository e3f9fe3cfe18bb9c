//! Contacts every member: for its status and its cluster record, at its TCP ports, and with a test request.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::admin::layout::{ChangeError, Nodes, Survey};
use crate::admin::{CliError, ClusterStatus};
use crate::cli::args::doctor::DoctorArgs;
use crate::cli::connect;
use crate::cli::status::Versions;
use crate::client::Client;
use crate::data::failure::ErrorKind;
use crate::data::op::{Condition, Key, Op, Reply, SetExpiry};
use crate::net::entropy;
use crate::ring::layout::Member;
use crate::wire::admin::ControlStatus;

/// Everything that the checks evaluate.
pub(super) struct Probed {
    pub cluster: ClusterStatus,
    /// The members' answers about the cluster record. Unlike `cluster`, they include joining and leaving nodes.
    pub survey: Result<Survey, ChangeError>,
    /// The answers of the nodes that `--connect` names, each with its address.
    pub seeds: Vec<(String, ControlStatus)>,
    /// The probes of the members that reported their status.
    pub nodes: Vec<NodeProbe>,
    pub is_read_only: bool,
}

pub(super) struct NodeProbe {
    pub name: String,
    /// A description of each advertised TCP port that accepted no connection.
    pub closed_ports: Vec<String>,
    /// The outcome of the test requests, or what went wrong.
    pub requests: Result<Served, String>,
}

/// The outcome of test requests of which none failed.
#[derive(Clone, Default)]
pub(super) struct Served {
    pub slowest: Duration,
    /// True if a quorum needed fallback nodes.
    pub is_degraded: bool,
    /// The requests, such as "a write", that the certificate's user may not send.
    pub denied: Vec<&'static str>,
}

/// Probes all members. Fails if the certificate's user may not read their status, because no check is possible then.
pub(super) async fn cluster(client: &Client, args: &DoctorArgs) -> Result<Probed, CliError> {
    let wait = args.connect.timeout;
    let given = Nodes::new(connect::identity(&args.connect.tls_dir)?, args.connect.connect.clone(), wait)?;
    let (cluster, versions, seeds) =
        tokio::join!(ClusterStatus::poll(client, wait), Versions::ask(client, &args.connect, wait), given.ask_seeds());
    given.close().await;
    if cluster.nodes.iter().all(|(_, status)| status.is_err()) {
        let asked = join_all(cluster.nodes.iter().map(|(member, _)| client.status(member.id))).await;
        if let Some(error) = asked.into_iter().filter_map(Result::err).find(|error| error.kind() == ErrorKind::Denied) {
            return Err(error.into());
        }
    }
    let answering = cluster.nodes.iter().filter(|(_, status)| status.is_ok());
    let nodes = join_all(answering.map(|(member, _)| node(client, member, args))).await;
    Ok(Probed { cluster, survey: versions?.0, seeds, nodes, is_read_only: args.read_only })
}

async fn node(client: &Client, member: &Member, args: &DoctorArgs) -> NodeProbe {
    let wait = args.connect.timeout;
    let (resp, http, requests) = tokio::join!(
        closed_port("Redis", &member.resp, wait),
        closed_port("HTTP", &member.http, wait),
        requests(client, member, args.read_only)
    );
    NodeProbe { name: member.name.clone(), closed_ports: resp.into_iter().chain(http).collect(), requests }
}

async fn closed_port(protocol: &str, address: &str, wait: Duration) -> Option<String> {
    let why = match timeout(wait, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    Some(format!("{protocol} port {address} accepts no connection from this machine: {why}"))
}

/// Writes, reads and deletes a new key through `member`. With `is_read_only`, only reads the key.
async fn requests(client: &Client, member: &Member, is_read_only: bool) -> Result<Served, String> {
    let name = format!("tidewater:doctor:{}", hex::encode(entropy::random_bytes::<8>()));
    let mut test = Test { client, member, key: Key::new(name.clone()), served: Served::default() };
    if is_read_only {
        test.step("a read", Op::Get).await?;
        return Ok(test.served);
    }
    let checked = test.write_and_read().await;
    // A write that failed may still have been applied.
    let deleted = test.step("a delete", Op::Delete).await;
    match (checked, deleted) {
        (Ok(()), Ok(_)) => Ok(test.served),
        (Err(why), Ok(_)) => Err(why),
        (Err(why), Err(_)) | (Ok(()), Err(why)) => Err(format!("{why} (the key {name} may remain)")),
    }
}

/// The state of the test requests that are sent through one member.
struct Test<'a> {
    client: &'a Client,
    member: &'a Member,
    key: Key,
    served: Served,
}

impl Test<'_> {
    async fn write_and_read(&mut self) -> Result<(), String> {
        let value = Bytes::from(self.member.name.clone());
        let set = Op::Set { value: value.clone(), expiry: SetExpiry::Never, condition: Condition::Always, old: false };
        let written = self.step("a write", set).await?;
        let read = self.step("a read", Op::Get).await?;
        let (Some(_), Some(read)) = (written, read) else { return Ok(()) };
        // A degraded quorum is allowed to miss the write, and is reported for itself.
        if read == Reply::Value(Some(value)) || self.served.is_degraded {
            return Ok(());
        }
        Err("a read did not return the value that was just written".to_owned())
    }

    /// Sends one request. Returns `None` if the certificate's user may not send it.
    async fn step(&mut self, what: &'static str, op: Op) -> Result<Option<Reply>, String> {
        let began = entropy::instant();
        let response = self.client.request_at(self.member.id, self.key.clone(), op).await;
        let response = response.map_err(|error| format!("{what} got no answer: {error}"))?;
        if response.result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
            self.served.denied.push(what);
            return Ok(None);
        }
        self.served.slowest = self.served.slowest.max(began.elapsed());
        self.served.is_degraded |= response.receipt.is_degraded();
        response.result.map(Some).map_err(|error| format!("{what} failed with {}: {error}", error.word()))
    }
}
