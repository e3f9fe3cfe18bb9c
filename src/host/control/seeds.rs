//! Fetches the cluster record for an empty node that has the `join` setting.
//!
//! A seed may be a node that the cluster has removed, with or without its knowledge, and its record may be outdated. The
//! node therefore also asks the members that the seeds name, and adopts only the newest record, and only from a member.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::host::HostError;
use crate::host::options::NodeConfig;
use crate::net::admin::{AdminClient, AdminError};
use crate::net::tls::Identity;
use crate::ring::record::Record;
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};

/// The time limit for reaching a node, and again for its reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round in which no node has returned the record.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Asks the seeds for the record until a member answers. Fails if a running member already has this node's name.
pub(super) async fn fetch_record(
    config: &NodeConfig,
    seeds: &[String],
    identity: &Identity,
) -> Result<Record, HostError> {
    if seeds.is_empty() {
        return Err(HostError::Config("the node has neither a layout nor an address to join".into()));
    }
    let client = AdminClient::new(identity.clone(), CALL_TIMEOUT)?;
    let mut logged = String::new();
    let record = loop {
        match ask_seeds(&client, &config.name, seeds).await {
            Ok(record) => break record,
            Err(why) if why == logged => {}
            Err(why) => {
                tracing::warn!("cannot fetch the cluster record from a node in `join`, retrying: {why}");
                logged = why;
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    // This process does not listen yet, so an answer under its name comes from another one.
    if let Some(member) = record.active().find(|member| member.name == config.name) {
        let answering = match client.call(&member.quic, AdminRequest::Status, CALL_TIMEOUT).await {
            Ok(AdminReply::Status(status)) => Some(status.member.name),
            Err(AdminError::OldRelease { name, .. }) => Some(name),
            _ => None,
        };
        if answering.as_ref() == Some(&config.name) {
            return Err(HostError::Config(format!(
                "a member called {} is already running at {}; give this node another name and certificate, or stop that \
                 member if this node replaces it",
                member.name, member.quic
            )));
        }
    }
    client.close().await;
    Ok(record)
}

/// Asks all seeds and the members that they name, except the member `me`. Returns the newest record if one of its
/// members holds it, and otherwise the reason for each failure.
async fn ask_seeds(client: &AdminClient, me: &str, seeds: &[String]) -> Result<Record, String> {
    let (mut calls, mut asked) = (JoinSet::new(), BTreeSet::new());
    let (mut answers, mut failures) = (Vec::<ControlStatus>::new(), Vec::new());
    loop {
        let members = newest(&answers).into_iter().flat_map(|status| status.record.active());
        let members = members.filter(|member| member.name != me).map(|member| &member.quic);
        for address in seeds.iter().chain(members).filter(|address| asked.insert((*address).clone())) {
            let (client, address) = (client.clone(), address.clone());
            calls.spawn(async move { (client.call(&address, AdminRequest::Status, CALL_TIMEOUT).await, address) });
        }
        let Some(Ok((reply, address))) = calls.join_next().await else { break };
        failures.push(match reply {
            Ok(AdminReply::Status(status)) => {
                // Another cluster may have taken over the address of a former member.
                if answers.first().is_none_or(|first| first.record.is_of_same_cluster(&status.record)) {
                    answers.push(*status);
                }
                format!("the node at {address} is not a current member")
            }
            Ok(_) => format!("the node at {address} is busy"),
            Err(error) => error.to_string(),
        });
    }
    failures.sort();
    let confirmed = newest(&answers).filter(|status| is_member(status));
    confirmed.map(|status| status.record.clone()).ok_or_else(|| failures.join("; "))
}

/// Returns the first answer with the newest record, from a member if possible.
fn newest(answers: &[ControlStatus]) -> Option<&ControlStatus> {
    answers.iter().rev().max_by_key(|status| (status.record.epoch, is_member(status)))
}

fn is_member(status: &ControlStatus) -> bool {
    !status.is_retired && status.record.is_active(status.member.id)
}
