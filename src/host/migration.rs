//! Migrates a store of an earlier release before its node starts. `node::migrate` converts the data; this file does the I/O.
//!
//! Releases up to 0.4.0 share no protocol with this one, so all nodes of a cluster must stop for the upgrade. An operator who
//! upgrades one node at a time, out of habit, must be able to undo that. A node therefore converts nothing while another member
//! still runs such a release.

use std::time::Duration;

use futures_util::future::join_all;

use super::launcher::Launcher;
use super::options::NodeConfig;
use super::{HostError, clock};
use crate::net::admin::{AdminClient, AdminError};
use crate::net::endpoint::NetError;
use crate::net::tls::Identity;
use crate::node::migrate::{self, Migration};
use crate::ring::layout::Member;
use crate::ring::record::Record;
use crate::storage::{DataFolder, SharedStorage, Storage};
use crate::wire::admin::AdminRequest;

/// A member that has not answered within this time counts as stopped.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const REPORT_INTERVAL_US: u64 = 2_000_000;

/// Brings the data directory and its store to the latest format, unless they have it.
pub(super) async fn run(
    config: &NodeConfig,
    identity: &Identity,
    folder: &DataFolder,
    store: SharedStorage,
    launcher: &dyn Launcher,
) -> Result<(), HostError> {
    if folder.has_earlier_format() {
        wait_for_old_members(&other_members(config, &*store)?, identity, launcher).await?;
        folder.raise_format()?;
    }
    let Some(mut migration) = Migration::resume(&*store, config.first_layout())? else { return Ok(()) };
    let (began_us, mut report_at_us) = (clock::mono_us(), 0);
    loop {
        if clock::mono_us() >= report_at_us {
            report_at_us = clock::mono_us() + REPORT_INTERVAL_US;
            let progress = format!("migrating the store: {migration}");
            tracing::info!("{progress}");
            launcher.on_waiting(&progress);
        }
        let store = store.clone();
        let rest = tokio::task::spawn_blocking(move || migration.advance(&*store)).await;
        match rest.map_err(|error| HostError::Thread(error.into()))?? {
            Some(rest) => migration = rest,
            None => break,
        }
    }
    tracing::info!(took_ms = (clock::mono_us() - began_us) / 1_000, "migrated the store");
    Ok(())
}

fn other_members(config: &NodeConfig, store: &dyn Storage) -> Result<Vec<Member>, HostError> {
    let stored = migrate::control_state(store)?.map(|state| state.record.with_current_addresses(config.first_layout()));
    let record = stored.or_else(|| config.first_layout().cloned().map(Record::first));
    Ok(record.iter().flat_map(Record::active).filter(|member| member.id != config.id()).cloned().collect())
}

/// Returns once none of the `members` refuses this release's protocol.
async fn wait_for_old_members(
    members: &[Member],
    identity: &Identity,
    launcher: &dyn Launcher,
) -> Result<(), HostError> {
    let (client, mut logged) = (AdminClient::new(identity.clone(), DIAL_TIMEOUT)?, String::new());
    loop {
        let calls = members.iter().map(|member| client.call(&member.quic, AdminRequest::Status, DIAL_TIMEOUT));
        let replies = members.iter().zip(join_all(calls).await);
        let old =
            replies.filter(|(_, reply)| matches!(reply, Err(AdminError::Unreachable(NetError::OtherProtocol { .. }))));
        let old: Vec<String> = old.map(|(member, _)| format!("{} runs an earlier release", member.name)).collect();
        if old.is_empty() {
            break;
        }
        let why = format!(
            "{}. Stop all nodes of that release, and this node continues by itself. It has converted nothing yet, so the \
             earlier release can also start on its data directory again",
            old.join(", ")
        );
        launcher.on_waiting(&why);
        if why != logged {
            tracing::warn!("{why}");
            logged = why;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    client.close().await;
    Ok(())
}
