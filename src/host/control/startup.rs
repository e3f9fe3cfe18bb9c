//! Determines the cluster record with which a node starts.
//!
//! | The store has | The configuration has | The node starts with |
//! |---|---|---|
//! | a record | either | the stored record |
//! | no record | `[layout]` | the record of epoch 0 for that layout |
//! | no record | `join` | the newest record of the members found through those addresses |
//! | no record and no data | both | that record, or the one of epoch 0 once `[layout]`'s members and those addresses have none |

use super::seeds::find_record;
use crate::data::id::StoreId;
use crate::data::id::hash64;
use crate::host::HostError;
use crate::host::launcher::Launcher;
use crate::host::options::{HostSettings, NodeConfig};
use crate::net::tls::Identity;
use crate::node::control::{ControlState, FounderMark, is_store_empty};
use crate::ring::record::Record;
use crate::storage::{DataFolder, Storage, StoreError};

/// How new a node's store is.
pub(in crate::host) struct StoreAge {
    pub id: StoreId,
    /// True if this process has created the data directory.
    pub is_first_start: bool,
    /// True if the store has a [`SupersededMark`](crate::node::control::SupersededMark).
    pub was_superseded: bool,
    /// True if the cluster has certainly never run before.
    pub is_new_cluster: bool,
}

/// Returns the control state with which the node starts. If it must be fetched through `join`, this waits until a
/// member answers or `stop` completes.
pub(in crate::host) async fn initial_state(
    config: &NodeConfig,
    settings: &HostSettings,
    identity: &Identity,
    folder: &DataFolder,
    store: &(dyn Storage + Sync),
    launcher: &dyn Launcher,
    stop: impl Future<Output = ()>,
) -> Result<ControlState, HostError> {
    let layout = config.first_layout();
    let differs = |state: &ControlState| {
        layout.is_some_and(|layout| state.record.origin != layout.hash()) && !overrides_configured_layout(state)
    };
    let mismatch = |place: String| {
        HostError::Config(format!(
            "[layout] differs from the layout in the cluster record {place}; set it back to its previous values or \
             replace it by `join`, and use `tidewater layout` to change the layout"
        ))
    };
    let is_corrected = match ControlState::load(store)? {
        Some(state) if !differs(&state) => return Ok(state),
        Some(state) if state.record.is_founded() && !may_take_another_layout(store, Some(&state))? => {
            return Err(mismatch(format!("in {}", folder.path().display())));
        }
        // The store holds no data, or the data directory would have refused the new layout.
        stored => stored.is_some(),
    };
    let mut record = match layout {
        Some(layout) if settings.join.is_empty() || !is_store_empty(store)? => Record::first(layout.clone()),
        _ => tokio::select! {
            record = find_record(config, settings, identity, launcher) => record?,
            () = stop => return Err(HostError::Config("stopped before any node in `join` had answered".into())),
        },
    };
    // A provisional record binds only its founders. If this node is one, its control plane gets the record from the others.
    record.revoke_provisional();
    let state = ControlState::new(record);
    if differs(&state) {
        return Err(mismatch("of the nodes in `join`".into()));
    }
    if layout.is_none() || state.record.epoch > 0 {
        return adopt(config, state, folder, store);
    }
    if is_corrected {
        store_state(store, &state, None)?;
    }
    Ok(state)
}

/// Returns true if the layout has changed or is changing, so that the `[layout]` setting is no longer checked.
pub(in crate::host) fn overrides_configured_layout(state: &ControlState) -> bool {
    state.record.layout.version > 1 || state.record.change.is_some()
}

/// Returns true if an operator may still correct `[layout]`: the store is empty, and its cluster has at most been founded.
pub(in crate::host) fn may_take_another_layout(
    store: &dyn Storage,
    state: Option<&ControlState>,
) -> Result<bool, StoreError> {
    let epoch = state.map_or(0, |state| state.record.epoch);
    Ok((epoch == 0 || epoch == 1 && FounderMark::exists(store)?) && is_store_empty(store)?)
}

/// Stores a fetched record, after checking that any data in the store belongs to its cluster.
fn adopt(
    config: &NodeConfig,
    mut state: ControlState,
    folder: &DataFolder,
    store: &dyn Storage,
) -> Result<ControlState, HostError> {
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
    if state.record.epoch > 0 {
        // With the mark, another `[layout]` could replace the record of a cluster that this node has not founded.
        FounderMark::delete(store)?;
    }
    store_state(store, &state, Some(folder))?;
    Ok(state)
}

/// Writes and fsyncs `state`. If `raised` is given, that data directory is first marked with the latest store
/// format, so that older releases refuse to open it.
pub(super) fn store_state(
    store: &dyn Storage,
    state: &ControlState,
    raised: Option<&DataFolder>,
) -> Result<(), StoreError> {
    if let Some(folder) = raised {
        let doing = "raising the format of the data directory";
        folder.raise_format().map_err(|error| StoreError::Io { doing, message: error.to_string() })?;
    }
    store.commit(&state.batch(store), true)
}
