//! Determines the cluster record with which a node starts.
//!
//! | The store has | The configuration has | The node starts with |
//! |---|---|---|
//! | a record | either | the stored record |
//! | no record | `[layout]` | the record of epoch 0 for that layout |
//! | no record | `join` | the record of a node at one of those addresses |

use std::time::Duration;

use tokio::task::JoinSet;

use crate::data::id::hash64;
use crate::host::HostError;
use crate::host::options::NodeConfig;
use crate::net::admin::{AdminClient, AdminError};
use crate::net::tls::Identity;
use crate::node::control::ControlState;
use crate::ring::record::{FIRST_VERSION, Record};
use crate::storage::{DataFolder, Space, Storage, StoreError};
use crate::wire::admin::{AdminReply, AdminRequest};

/// The time limit for reaching a node, and again for its reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round in which no node has returned the record.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the control state with which the node starts. If it must be fetched from `seeds`, this waits until one of
/// them answers or `stop` completes.
pub(in crate::host) async fn initial_state(
    config: &NodeConfig,
    seeds: &[String],
    identity: &Identity,
    folder: &DataFolder,
    store: &(dyn Storage + Sync),
    stop: impl Future<Output = ()>,
) -> Result<ControlState, HostError> {
    match (ControlState::load(store)?, config.first_layout()) {
        (Some(state), Some(layout)) if state.record.origin != layout.hash() && !overrides_configured_layout(&state) => {
            if state.record.epoch == 0 {
                // The store holds no data, or the data directory would have refused the new layout.
                return Ok(ControlState::new(Record::first(layout.clone())));
            }
            Err(HostError::Config(format!(
                "[layout] differs from the layout in the cluster record in {}; set it back to its previous values or \
                 replace it by `join`, and use `tidewater layout` to change the layout",
                folder.path().display()
            )))
        }
        (Some(state), _) => {
            // An earlier release may have stored the record of a cluster version that it does not know.
            folder.raise_format(state.record.version)?;
            Ok(state)
        }
        (None, Some(layout)) => Ok(ControlState::new(Record::first(layout.clone()))),
        (None, None) => {
            let record = tokio::select! {
                record = fetch_record(config, seeds, identity) => record?,
                () = stop => return Err(HostError::Config("stopped before any node in `join` had answered".into())),
            };
            adopt(config, record, folder, store)
        }
    }
}

/// Returns true if the layout has changed or is changing, so that the `[layout]` setting is no longer checked.
pub(in crate::host) fn overrides_configured_layout(state: &ControlState) -> bool {
    state.record.layout.version > 1 || state.record.change.is_some()
}

/// Stores a fetched record, after checking that any data in the store belongs to its cluster.
fn adopt(
    config: &NodeConfig,
    record: Record,
    folder: &DataFolder,
    store: &dyn Storage,
) -> Result<ControlState, HostError> {
    let mut state = ControlState::new(record);
    if !is_store_empty(store)? {
        if hash64(folder.placement().as_bytes()) != state.record.origin {
            return Err(HostError::Config(format!(
                "data directory {} holds data of a cluster with another first layout; a node must join with an empty one",
                folder.path().display()
            )));
        }
        // The data belongs to a member of the first layout, which the cluster may have dropped since.
        state.is_retired = !state.record.is_active(config.id()) || state.record.joined.contains_key(&config.id());
    }
    store_state(store, &state, Some(folder).filter(|_| state.record.version > FIRST_VERSION))?;
    Ok(state)
}

/// Writes and fsyncs `state`. If `raised` is given, that data directory is first marked with the storage format of the
/// record's cluster version, so that older releases refuse to open it.
pub(super) fn store_state(
    store: &dyn Storage,
    state: &ControlState,
    raised: Option<&DataFolder>,
) -> Result<(), StoreError> {
    if let Some(folder) = raised {
        let doing = "raising the format of the data directory";
        folder
            .raise_format(state.record.version)
            .map_err(|error| StoreError::Io { doing, message: error.to_string() })?;
    }
    store.commit(&state.batch(store), true)
}

/// Returns true if the store holds no rows, log entries or hints.
pub(in crate::host) fn is_store_empty(store: &dyn Storage) -> Result<bool, StoreError> {
    let mut is_empty = true;
    for space in [Space::Rows, Space::Log, Space::Hints] {
        store.scan(space, &[], &[0xff; 16], &mut |_, _| {
            is_empty = false;
            false
        })?;
    }
    Ok(is_empty)
}

/// Asks the seeds for the record until one answers. Fails if a running member already has this node's name.
async fn fetch_record(config: &NodeConfig, seeds: &[String], identity: &Identity) -> Result<Record, HostError> {
    if seeds.is_empty() {
        return Err(HostError::Config("the node has neither a layout nor an address to join".into()));
    }
    let client = AdminClient::new(identity.clone(), CALL_TIMEOUT)?;
    let mut logged = String::new();
    let record = loop {
        match ask_seeds(&client, seeds).await {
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

/// Asks all seeds at once, and returns the first record or the reason for each failure.
async fn ask_seeds(client: &AdminClient, seeds: &[String]) -> Result<Record, String> {
    let mut calls = JoinSet::new();
    for seed in seeds {
        let (client, seed) = (client.clone(), seed.clone());
        calls.spawn(async move {
            match client.call(&seed, AdminRequest::Status, CALL_TIMEOUT).await {
                Ok(AdminReply::Status(status)) if status.is_retired => Err(format!("the node at {seed} is retired")),
                Ok(AdminReply::Status(status)) => Ok(status.record),
                Ok(_) => Err(format!("the node at {seed} is busy")),
                Err(error) => Err(error.to_string()),
            }
        });
    }
    let mut failures = Vec::new();
    while let Some(Ok(result)) = calls.join_next().await {
        match result {
            Ok(record) => return Ok(record),
            Err(why) => failures.push(why),
        }
    }
    failures.sort();
    Err(failures.join("; "))
}
