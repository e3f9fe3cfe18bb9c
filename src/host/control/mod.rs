//! Runs the control plane (`node::control`) and serves admin requests.
//!
//! ```text
//!  peers' control messages --> control task: decide, fsync, then send --> Snapshot --> gossip task --> views, links
//!  lanes' progress ----------------^    ^ commands                           |
//!  admin requests -----------> admin task <----------------------------------'
//! ```
//!
//! The two tasks are separate, so that a slow fsync delays no status request and a slow request delays no vote. All
//! other parts of the node reach them through the [`ControlPort`].

mod admin;
mod port;
mod refused;
mod replaced;
mod seeds;
mod startup;
mod task;
mod waiting;
mod witness;

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

use super::handle::Handle;
use super::launcher::Launcher;
use super::options::{HostSettings, NodeConfig};
use super::shared::LaneShared;
use crate::net::task::{boxed, spawn};
use crate::node::control::ControlState;
use crate::storage::DataFolder;

pub(super) use port::{ControlInputs, ControlPort};
pub(super) use replaced::SuccessorCheck;
pub(super) use startup::{StoreAge, initial_state, may_take_another_layout, overrides_configured_layout};

/// The reason given to clients and in the log once this node is retired: evicted or removed while it held data.
pub(crate) const RETIRED: &str = "the cluster has evicted or removed this node while it held data, and that data could \
     bring deleted values back; to use the node again, empty its data directory, set `join`, and add \
     it with `tidewater layout add`";

/// The reason given to clients and in the log once this node has met the cluster in whose place it has served alone.
pub(crate) const SUPERSEDED: &str = "this node has served as a cluster of its own, but members of its former cluster have \
     dialled it, and the data of the two is never merged; to keep its writes, restart it on another QUIC port and run \
     `tidewater export`; then empty its data directory and start it with `join`. If the former \
     cluster is obsolete, stop its nodes and restart this one";

/// The reason given to clients and in the log once this node has learned of its successor.
pub(crate) const REPLACED: &str = "another node with this name has run at the address in the layout, so this machine has been \
     replaced; stop this node for good, or empty its data directory and add it under a new name";

/// The running control and admin tasks.
pub(super) struct ControlTasks {
    /// Dropping these senders stops the tasks.
    stop_signals: [oneshot::Sender<()>; 2],
    tasks: [JoinHandle<()>; 2],
    /// The tasks that record the members' stores and look for a successor of this node.
    watcher: JoinSet<()>,
}

impl ControlTasks {
    /// Starts both tasks. `state` must be the state from which the port of `handle` was created.
    pub(super) fn start(
        (config, settings, launcher): (&NodeConfig, &HostSettings, Arc<dyn Launcher>),
        state: ControlState,
        inputs: ControlInputs,
        handle: &Handle,
        shared: &Arc<LaneShared>,
        folder: Arc<DataFolder>,
        age: StoreAge,
    ) -> Self {
        let ControlInputs { messages, requests, commands } = inputs;
        let [(stop_control, control_stopped), (stop_admin, admin_stopped)] = [(); 2].map(|()| oneshot::channel());
        let store = age.id;
        let control = task::ControlTask::new(config, state, handle.clone(), shared.clone(), folder, age);
        let admin = admin::AdminTask::new(config, settings, launcher, handle.clone(), shared.clone(), store);
        let tasks =
            [spawn(control.run(messages, commands, control_stopped)), spawn(admin.run(requests, admin_stopped))];
        let mut watcher = JoinSet::new();
        watcher.spawn(boxed(witness::record_stores(handle.clone(), shared.clone())));
        Self { stop_signals: [stop_control, stop_admin], tasks, watcher }
    }

    /// Repeats `check` until the node stops.
    pub(super) fn watch(&mut self, check: SuccessorCheck) {
        self.watcher.spawn(boxed(check.watch()));
    }

    /// Stops both tasks after their current store calls, which must not outlive the store.
    pub(super) async fn stop(mut self) {
        self.watcher.shutdown().await;
        drop(self.stop_signals);
        for task in self.tasks {
            drop(task.await);
        }
    }
}

#[cfg(test)]
mod tests;
