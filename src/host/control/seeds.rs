//! Finds the cluster record for an empty node that has the `join` setting.
//!
//! A seed may be a node that the cluster has removed, with or without its knowledge, and its record may be outdated. The
//! node therefore also asks the members that the seeds name, and adopts only the newest record, and only from a member.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;

use super::waiting::{WaitingListener, is_waiting};
use crate::data::collect::CollectTree;
use crate::host::HostError;
use crate::host::launcher::Launcher;
use crate::host::options::{HostSettings, NodeConfig};
use crate::net::admin::{AdminClient, AdminError};
use crate::net::tls::Identity;
use crate::ring::layout::Layout;
use crate::ring::record::Record;
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};

/// The time limit for reaching a node, and again for its reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round in which no node has returned the record.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Asks the seeds for the record until a member answers. A node that `[layout]` lists also asks the other members of that
/// layout, and returns the record of epoch 0 once they and all seeds have answered and no node has reported a later one.
///
/// Fails if a running member already has this node's name.
pub(super) async fn find_record(
    config: &NodeConfig,
    settings: &HostSettings,
    identity: &Identity,
    launcher: &dyn Launcher,
) -> Result<Record, HostError> {
    let seeds = &settings.join;
    if seeds.is_empty() {
        return Err(HostError::Config("the node has neither a layout nor an address to join".into()));
    }
    let client = AdminClient::new(identity.clone(), CALL_TIMEOUT)?;
    let (first, mut listener, mut logged) = (config.first_layout(), None, String::new());
    let record = loop {
        match ask_seeds(&client, &config.name, seeds, first).await {
            Ok(record) => break record,
            Err(why) if why == logged => {}
            Err(why) => {
                tracing::warn!("cannot fetch the cluster record from a node in `join`, retrying: {why}");
                logged = why;
            }
        }
        launcher.on_waiting(&logged);
        // The members of a restored cluster would count the listener as a node with another layout, so it opens only
        // after a failed round.
        if let Some(origin) = settings.configured_origin.filter(|_| listener.is_none()) {
            listener = Some(WaitingListener::open(config.quic.listen, identity.clone().with_layout(origin))?);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    if let Some(listener) = listener {
        listener.close().await;
    }
    if first.is_some() && record.epoch == 0 {
        tracing::info!("no member of [layout] has a cluster record; starting with that layout");
        client.close().await;
        return Ok(record);
    }
    // This process does not listen yet, so an answer under its name comes from another one.
    if let Some(member) = record.active().find(|member| member.name == config.name) {
        let answering = match client.call(&member.quic, AdminRequest::Status, CALL_TIMEOUT).await {
            Ok(AdminReply::Status(status)) => Some(status.member.name),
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

/// Asks all seeds, the members of the layout `first` and the members that the answers name, except the member `me`.
/// Returns the newest record if one of its members holds it, or the record of `first` if no cluster exists. Otherwise
/// returns the reason for each failure.
async fn ask_seeds(client: &AdminClient, me: &str, seeds: &[String], first: Option<&Layout>) -> Result<Record, String> {
    let (mut calls, mut asked) = (JoinSet::new(), BTreeSet::new());
    let (mut answers, mut failures) = (Vec::<ControlStatus>::new(), Vec::new());
    let founders = || first.into_iter().flat_map(|layout| &layout.members);
    let own_address = founders().find(|member| member.name == me).map(|member| &member.quic);
    let seeds: BTreeSet<&String> = seeds.iter().chain(founders().map(|member| &member.quic)).collect_tree();
    // The nodes that may have a record.
    let mut awaited: Vec<&String> = seeds.iter().copied().filter(|address| Some(*address) != own_address).collect();
    loop {
        let members = newest(&answers).into_iter().flat_map(|status| status.record.active());
        let members = members.filter(|member| member.name != me).map(|member| &member.quic);
        let addresses = seeds.iter().copied().chain(members).filter(|address| Some(*address) != own_address);
        for address in addresses.filter(|address| asked.insert((*address).clone())) {
            let (client, address) = (client.clone(), address.clone());
            calls.spawn(async move { (client.call(&address, AdminRequest::Status, CALL_TIMEOUT).await, address) });
        }
        let Some(Ok((reply, address))) = calls.join_next().await else { break };
        if first.is_some() && has_no_record(&reply) {
            awaited.retain(|awaited| **awaited != address);
            continue;
        }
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
    let failures = failures.join("; ");
    match (newest(&answers), first) {
        (Some(status), _) if is_member(status) => Ok(status.record.clone()),
        (None, Some(layout)) if awaited.is_empty() => Ok(Record::first(layout.clone())),
        (None, Some(_)) => {
            let name_at =
                |address: &String| founders().find(|member| member.quic == *address).map(|member| &member.name);
            let names: Vec<&str> = awaited.iter().map(|address| name_at(address).unwrap_or(address).as_str()).collect();
            Err(format!("a new cluster waits for {}: {failures}", names.join(", ")))
        }
        _ => Err(failures),
    }
}

/// Returns true if the reply shows that its node has no record other than the one that its `[layout]` implies.
fn has_no_record(reply: &Result<AdminReply, AdminError>) -> bool {
    match reply {
        Ok(AdminReply::Status(status)) => status.record.epoch == 0,
        Ok(_) => false,
        Err(error) => is_waiting(error),
    }
}

/// Returns the first answer with the newest record, from a member if possible.
fn newest(answers: &[ControlStatus]) -> Option<&ControlStatus> {
    answers.iter().rev().max_by_key(|status| (status.record.epoch, is_member(status)))
}

fn is_member(status: &ControlStatus) -> bool {
    !status.is_retired && status.record.is_active(status.member.id)
}
