//! `tidewater status`: shows each node's status in one table.
//!
//! The exit code is 1 if a node does not reply, has a failed store, or has a different layout from the majority, or if
//! the cluster has fewer members than replicas or does not report their number. Scripts need not parse the table.
//! `--wait level` accepts fewer members than replicas, and `--wait caught-up` also accepts the members of `--except`.

mod json;
mod partition;
mod serial;
mod text;
mod versions;

use std::process::ExitCode;
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::serial::SerialObstacle;
pub use self::text::held_by;
pub(super) use self::versions::Versions;
use super::args::{AwaitedState, ConnectArgs, StatusArgs};
use super::{CliError, connect, emit, exit_code, render};
use crate::admin::ClusterStatus;
use crate::admin::layout::awaited_members;
use crate::admin::sync_barrier::SyncBarrier;
use crate::client::{Client, ClientError};
use crate::data::consistency::Consistency;
use crate::net::entropy;
use crate::ring::layout::Member;

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The timeout of one status request while `--wait` is polling.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_500);

/// `--wait` names the members that do not answer once it has waited this long. They may merely be starting.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Prints the cluster's status. With `--wait`, first polls until the cluster reaches the requested state.
pub(super) async fn run(args: StatusArgs) -> Result<ExitCode, CliError> {
    let StatusArgs { connect: args, wait: awaited, except } = args;
    let except = &except[..];
    if !except.is_empty() && awaited != Some(AwaitedState::CaughtUp) {
        return Err(CliError::usage("--except needs --wait caught-up, because the other states need every member"));
    }
    let (client, cluster, versions) = match awaited {
        None => {
            let client = connect::to_seeds(&args, Consistency::default()).await?;
            let polled = ClusterStatus::poll(&client, args.timeout);
            let (cluster, versions) = tokio::join!(polled, Versions::ask(&client, &args, args.timeout));
            (client, cluster, versions?)
        }
        Some(state) => {
            let until = entropy::instant() + args.timeout;
            let client = connect_until(until, &args).await?;
            check_exceptions(&client.layout().0.members, except).map_err(CliError::usage)?;
            let cluster = wait(&client, state, except, until, args.timeout).await?;
            let mut versions = Versions::ask(&client, &args, POLL_TIMEOUT).await?;
            while versions.copies_missing().is_none() && entropy::instant() < until {
                tokio::time::sleep(POLL_INTERVAL).await;
                versions = Versions::ask(&client, &args, POLL_TIMEOUT).await?;
            }
            (client, cluster, versions)
        }
    };
    emit(args.output, || cluster.text_with(Some(&versions)), || versions.added_to(cluster.json(), &cluster))?;
    client.close();
    Ok(exit_code(match awaited {
        // A script waits for the remaining owners after an eviction, before it adds the nodes that restore the copies.
        Some(AwaitedState::Level) => cluster.is_healthy() && versions.copies_missing().is_some(),
        Some(AwaitedState::CaughtUp) => true,
        _ => versions.is_well(&cluster),
    }))
}

/// Fails unless `except` names a minority of the members.
///
/// The operator must name them, because a node that is still starting looks like one that is down.
fn check_exceptions(members: &[Member], except: &[String]) -> Result<(), String> {
    if let Some(name) = except.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        return Err(format!("--except names {name}, which is not a member"));
    }
    let count = members.iter().filter(|member| except.contains(&member.name)).count();
    match 2 * count < members.len() {
        true => Ok(()),
        false => Err(format!("--except names {count} of the {} members, but a majority must be up", members.len())),
    }
}

/// Connects, retrying until the deadline `until` while no node replies, since the cluster may still be starting.
async fn connect_until(until: Instant, args: &ConnectArgs) -> Result<Client, CliError> {
    loop {
        let left = until.saturating_duration_since(entropy::instant());
        let args = ConnectArgs { timeout: left, ..args.clone() };
        match connect::to_seeds(&args, Consistency::default()).await {
            Err(CliError::Client { error: ClientError::NoSeed { .. } })
                if entropy::instant() + POLL_INTERVAL < until =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            connected => return connected,
        }
    }
}

/// Polls until the cluster reaches `state` or the deadline `until` passes. `timeout` is used only in the error message.
async fn wait(
    client: &Client,
    state: AwaitedState,
    except: &[String],
    until: Instant,
    timeout: Duration,
) -> Result<ClusterStatus, CliError> {
    let (mut barrier, asker) = (SyncBarrier::new(client.layout().0), client.within(POLL_TIMEOUT));
    let (began, mut named) = (entropy::instant(), Vec::new());
    loop {
        let left = until.saturating_duration_since(entropy::instant());
        let cluster = ClusterStatus::poll(client, POLL_TIMEOUT.min(left.max(POLL_INTERVAL))).await;
        let is_reached = match state {
            AwaitedState::Up => cluster.is_healthy(),
            AwaitedState::CaughtUp => cluster.has_caught_up_without(except),
            AwaitedState::InSync | AwaitedState::Level => {
                let passed = tokio::time::timeout(left.max(POLL_TIMEOUT), barrier.is_passed(&asker, &cluster)).await;
                let has_writes = passed.is_ok_and(|is_passed| is_passed);
                // A node yields until it has caught up. If all owners yield, the next one to stop has no successor.
                has_writes && (matches!(state, AwaitedState::Level) || cluster.catching_up().is_empty())
            }
        };
        if is_reached {
            return Ok(cluster);
        }
        let silent = cluster.nodes.iter().filter(|(_, status)| status.is_err()).map(|(member, _)| member.name.clone());
        let silent: Vec<String> = silent.filter(|name| !except.contains(name)).collect();
        if began.elapsed() >= QUIET_WAIT && silent.iter().any(|name| !named.contains(name)) {
            eprintln!("waiting: {}", awaited_members(&silent));
            named.extend(silent);
        }
        if left < POLL_INTERVAL {
            let wanted = match state {
                AwaitedState::Up => "up",
                AwaitedState::CaughtUp => "caught up",
                AwaitedState::InSync | AwaitedState::Level => "in sync",
            };
            let late = cluster.catching_up().join(", ");
            let note = if late.is_empty() { late } else { format!("\nstill catching up since the start: {late}") };
            return Err(CliError::failed(format!(
                "the cluster is not {wanted} after {}:\n{}{note}",
                render::duration(timeout),
                cluster.text().trim_end()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
