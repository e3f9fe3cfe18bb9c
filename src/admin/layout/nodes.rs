//! Sends admin requests to many nodes at once, and finds a cluster's members from a few seed addresses.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use thiserror::Error;
use tokio::task::JoinSet;

use super::survey::Replies;
use super::{ChangeError, Survey};
use crate::admin::CliError;
use crate::net::admin::{AdminClient, AdminError};
use crate::net::tls::Identity;
use crate::ring::record::Record;
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};

/// The time that [`Nodes::survey`] waits for the remaining seeds after all members have answered.
const SEED_GRACE: Duration = Duration::from_millis(50);

/// The reason why a node gave no usable answer.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum AskError {
    /// The request was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// No usable reply arrived, but the node may have carried out the request.
    #[error("{0}")]
    NoReply(String),
}

/// The nodes of one cluster, as an admin client reaches them.
#[derive(Clone)]
pub(crate) struct Nodes {
    client: AdminClient,
    seeds: Vec<String>,
    /// The newest cluster record seen so far. Its members are polled along with the seeds, so polling still works after
    /// a layout change has removed all seeds.
    record: Option<Record>,
    timeout: Duration,
}

impl Nodes {
    /// Creates the admin client. Each node gets `timeout` to answer each request. Needs a Tokio runtime.
    pub(crate) fn new(identity: Identity, seeds: Vec<String>, timeout: Duration) -> Result<Self, CliError> {
        let client = AdminClient::new(identity, timeout).map_err(|error| CliError::failed(error.to_string()))?;
        Ok(Self { client, seeds, record: None, timeout })
    }

    pub(crate) async fn close(&self) {
        self.client.close().await;
    }

    /// Sends a request to one node. The node gets `extra` more time than usual for its reply.
    pub(super) async fn ask(
        &self,
        address: &str,
        request: AdminRequest,
        extra: Duration,
    ) -> Result<AdminReply, AskError> {
        self.client.call(address, request, self.timeout + extra).await.map_err(|error| match error {
            AdminError::Unreachable(error) => AskError::Unreachable(error.to_string()),
            AdminError::NoReply { why, .. } => AskError::NoReply(why),
        })
    }

    /// Sends a request to every member that answered the survey, and returns the replies that arrive.
    pub(super) async fn ask_members(&self, survey: &Survey, request: AdminRequest) -> Vec<AdminReply> {
        let mut asked = JoinSet::new();
        for (address, _) in survey.record.active().filter_map(|member| survey.reached(member)) {
            let (nodes, address, request) = (self.clone(), address.to_owned(), request.clone());
            asked.spawn(async move { nodes.ask(&address, request, Duration::ZERO).await });
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    /// Returns the status of each seed that answers, with its address. The seeds may belong to different clusters.
    pub(crate) async fn ask_seeds(&self) -> Vec<(String, ControlStatus)> {
        let ask = async |seed: &String| Some((seed.clone(), self.status(seed).await.ok()?));
        join_all(self.seeds.iter().map(ask)).await.into_iter().flatten().collect()
    }

    pub(super) async fn status(&self, address: &str) -> Result<ControlStatus, AskError> {
        match self.ask(address, AdminRequest::Status, Duration::ZERO).await? {
            AdminReply::Status(status) => Ok(*status),
            AdminReply::NotAdmin => {
                Err(AskError::NoReply("NOPERM the certificate names a user without @monitor".into()))
            }
            _ => Err(AskError::NoReply("the reply is not a status".into())),
        }
    }

    /// Fetches the status of the seeds, and of the members in the newest cluster record that any reply contains.
    /// Returns once all members have answered, without waiting for a seed that is gone.
    pub(crate) async fn survey(&mut self) -> Result<Survey, ChangeError> {
        let (mut tasks, mut asked, mut replies) = (JoinSet::new(), HashSet::new(), Replies::new());
        loop {
            let members = || self.record.iter().flat_map(Record::active).map(|member| &member.quic);
            if self.record.is_some() && members().all(|address| replies.get(address).is_some_and(Result::is_ok)) {
                break;
            }
            for address in self.seeds.iter().chain(members()).filter(|address| asked.insert((*address).clone())) {
                let (nodes, address) = (self.clone(), address.clone());
                tasks.spawn(async move { (nodes.status(&address).await, address) });
            }
            let Some(joined) = tasks.join_next().await else { break };
            let Ok((reply, address)) = joined else { continue };
            if let Ok(status) = &reply
                && self.record.as_ref().is_none_or(|known| supersedes(status, known))
            {
                self.record = Some(status.record.clone());
            }
            replies.insert(address, reply);
        }
        // A node logs a warning if a handshake is abandoned, so a seed that is merely slower gets time to finish.
        drop(tokio::time::timeout(SEED_GRACE, tasks.join_all()).await);
        match &self.record {
            Some(record) if replies.values().any(Result::is_ok) => Ok(Survey { record: record.clone(), replies }),
            _ => {
                let causes = replies
                    .iter()
                    .filter_map(|(address, reply)| Some(format!("  {address}: {}", reply.as_ref().err()?)));
                Err(ChangeError::NoAnswer(causes.collect::<Vec<_>>().join("\n")))
            }
        }
    }
}

/// Returns true if the cluster record in `status` should replace `known`: it is of the same cluster and has a later
/// epoch (revision). A record of the same epoch also replaces `known` if its sender is a member, because the first
/// layout takes its addresses from the members' own configuration files.
fn supersedes(status: &ControlStatus, known: &Record) -> bool {
    let record = &status.record;
    let is_member = record.layout.member(status.member.id).is_some();
    record.is_of_same_cluster(known) && (record.epoch > known.epoch || record.epoch == known.epoch && is_member)
}
