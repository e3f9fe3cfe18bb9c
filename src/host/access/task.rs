//! The task that replicates users through [`UserSync`]. It fsyncs and publishes changes before it sends messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::audit::AuditLog;
use super::change::{Change, ChangeError};
use super::warnings::{self, MemberNames};
use super::{Access, Caller, lock};
use crate::data::acl::password::Salt;
use crate::data::acl::rules;
use crate::data::acl::user::User;
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::host::handle::Handle;
use crate::host::options::{HostSettings, NodeConfig};
use crate::host::shared::LaneShared;
use crate::host::{HostError, clock};
use crate::net::task;
use crate::node::users::{Members, TICK_US, UserSync, UsersOutbox, UsersState};
use crate::storage::Storage;
use crate::wire::frame::Class;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::users::UsersMessage;

/// Maximum number of inputs that wait for the task.
const INPUTS_MAX: usize = 1_024;

/// Receives the number of users that a change has set or deleted.
type Reply = oneshot::Sender<Result<usize, ChangeError>>;

pub(super) enum Input {
    Message(NodeId, UsersMessage),
    Greet(NodeId),
    Change { caller: Caller, change: Change, reply: Reply },
}

/// A change that this node has made, and whose client waits for the other members to confirm it.
struct Waiting {
    caller: Caller,
    /// The number of users to report.
    count: usize,
    /// The users that the change takes a login or a right from.
    revoked: Vec<String>,
    unconfirmed: MemberNames,
}

/// The state of the task that replicates the users between nodes, loaded but not yet running.
pub(in crate::host) struct UsersTask {
    access: Access,
    cluster: String,
    sync: UserSync,
    inputs: mpsc::Receiver<Input>,
    /// The clients that wait for confirmations, by ticket.
    waiting: HashMap<u64, (Reply, Waiting)>,
}

pub(in crate::host) struct RunningUsersTask {
    /// Dropping this sender stops the task.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl RunningUsersTask {
    /// Stops the task after its current store call, which must not outlive the store.
    pub(in crate::host) async fn stop(self) {
        drop(self.stop);
        drop(self.task.await);
    }
}

impl UsersTask {
    /// Loads the users. A new store has no table, which counts as an incomplete one.
    pub(in crate::host) fn load(
        config: &NodeConfig,
        settings: &HostSettings,
        store: &dyn Storage,
    ) -> Result<(Access, Self), HostError> {
        let state = UsersState::load(store)?.unwrap_or_default();
        if settings.restores_default_user {
            tracing::warn!("acl.restore_default is set: on this node the user `default` has every right");
        }
        let (sender, inputs) = mpsc::channel(INPUTS_MAX);
        let audit = AuditLog::start(config.data.clone()).map_err(HostError::Thread)?;
        let passwords: Vec<String> = config.resp.passwords.iter().map(|password| password.0.clone()).collect();
        let access = Access::new(settings, Some(sender), audit).with_passwords(&passwords);
        access.publish(&state);
        let (cluster, sync) = (config.cluster.clone(), UserSync::new(state, clock::random_u64()));
        Ok((access.clone(), Self { access, cluster, sync, inputs, waiting: HashMap::new() }))
    }

    /// Starts the task. On a node that knows that it has no peers, the user table is complete when this returns.
    pub(in crate::host) async fn start(mut self, handle: Handle, shared: Arc<LaneShared>) -> RunningUsersTask {
        *lock(&self.access.shared.pending) = other_members(&handle);
        self.step(None, &handle, &shared).await;
        let (stop, mut stopped) = oneshot::channel();
        let task = task::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_micros(TICK_US));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let input = tokio::select! {
                    _ = &mut stopped => return,
                    _ = ticks.tick() => None,
                    Some(input) = self.inputs.recv() => Some(input),
                };
                self.step(input, &handle, &shared).await;
            }
        });
        RunningUsersTask { stop, task }
    }

    /// Handles one input, or a tick if there is none.
    async fn step(&mut self, input: Option<Input>, handle: &Handle, shared: &LaneShared) {
        let (members, mut out) = (members(handle), UsersOutbox::default());
        match input {
            None => self.sync.tick(clock::mono_us(), &members, &mut out),
            Some(Input::Greet(peer)) => self.sync.greet(clock::mono_us(), peer, &members, &mut out),
            Some(Input::Message(from, message)) => self.receive(from, message, &members, &mut out),
            Some(Input::Change { caller, change, reply }) => {
                match self.change(caller, change, handle, &members, &mut out).await {
                    Ok((ticket, waiting)) => drop(self.waiting.insert(ticket, (reply, waiting))),
                    Err(error) => drop(reply.send(Err(error))),
                }
            }
        }
        lock(&self.access.shared.pending).retain(|member, _| members.others.contains(member));
        self.act_on(out, shared).await;
    }

    /// Handles a peer's message, and records which changes the message proves the peer to have. `out` must be empty.
    fn receive(&mut self, from: NodeId, message: UsersMessage, members: &Members, out: &mut UsersOutbox) {
        if let UsersMessage::Stored { ticket } = &message
            && let Some((_, waiting)) = self.waiting.get_mut(ticket)
        {
            waiting.unconfirmed.remove(&from);
        }
        let is_comparison = matches!(message, UsersMessage::Summary { is_reply: false, .. });
        self.sync.handle(clock::mono_us(), from, message, members, out);
        // Such a summary gets a reply unless both nodes have the same users.
        if is_comparison && out.sends.is_empty() {
            lock(&self.access.shared.pending).remove(&from);
        }
    }

    /// Makes and audits a change, and returns it with its ticket.
    async fn change(
        &mut self,
        caller: Caller,
        change: Change,
        handle: &Handle,
        members: &Members,
        out: &mut UsersOutbox,
    ) -> Result<(u64, Waiting), ChangeError> {
        let record = handle.control().snapshot().record;
        if handle.fenced().is_some() {
            return Err(ChangeError::Stopped);
        } else if !record.is_active(handle.me()) {
            return Err(ChangeError::NotMember);
        }
        let (action, detail, count, users): (_, _, _, Vec<(String, User)>) = match change {
            Change::Set { name, rules } => {
                let detail = format!("{name} {}", rules::describe(&rules));
                let (before, salt) =
                    (self.sync.state().table.user(&name), Salt::new(&self.cluster, record.origin, &name));
                let applied = tokio::task::spawn_blocking(move || rules::apply(&before, &rules, salt)).await;
                ("acl setuser", detail, 1, vec![(name, applied.map_err(|_| ChangeError::Stopped)??)])
            }
            Change::Delete { names } => {
                let users = names.iter().map(|name| (name.clone(), self.sync.state().table.user(name)));
                let count = users.clone().filter(|(_, user)| user.exists).count();
                // An unknown name gets a tombstone too, because another node may have a user of that name already.
                let deleted = users.filter(|(_, user)| user.exists || !self.sync.is_full());
                ("acl deluser", names.join(" "), count, deleted.map(|(name, user)| (name, user.deleted())).collect())
            }
        };
        let table = &self.sync.state().table;
        let revoked = users.iter().filter(|(name, user)| warnings::is_revocation(&table.user(name), user));
        let revoked: Vec<String> = revoked.map(|(name, _)| name.clone()).collect();
        let had_administrator = self.access.has_administrator(table);
        let ticket = self.sync.write(clock::mono_us(), users, members, out)?;
        caller.audit(action, detail.trim_end());
        if had_administrator && !self.access.has_administrator(&self.sync.state().table) {
            warnings::warn_of_lockout(&caller);
        }
        Ok((ticket, Waiting { caller, count, revoked, unconfirmed: other_members(handle) }))
    }

    /// Stores and publishes changed users, then sends the messages and replies in `out`. A node whose store has failed
    /// still enforces the changes that it receives, but confirms none.
    async fn act_on(&mut self, mut out: UsersOutbox, shared: &LaneShared) {
        if out.must_store {
            if shared.store.fenced().is_none() {
                let batch = self.sync.state().batch();
                let stored = shared.run_blocking("storing the users", move |store| store.commit(&batch, true)).await;
                if let Err(error) = stored {
                    tracing::error!(%error, "cannot store the users: this node no longer serves data");
                    shared.store.fence(error.to_string());
                }
            }
            self.access.publish(self.sync.state());
        }
        if shared.store.fenced().is_some() {
            out.sends.retain(|(_, message)| !matches!(message, UsersMessage::Stored { .. }));
            // Dropping a reply reports `ChangeError::Stopped`.
            self.waiting.clear();
        }
        for (to, message) in out.sends {
            if let Some(link) = shared.peers.control_link(to) {
                // Lost messages are repeated.
                let _ = link.send(Class::Foreground, &PeerFrame::Users(message).encode());
            }
        }
        for (ticket, confirmed) in out.outcomes {
            if let Some((reply, Waiting { caller, count, revoked, unconfirmed })) = self.waiting.remove(&ticket) {
                if !revoked.is_empty() && !unconfirmed.is_empty() {
                    warnings::warn_of_unconfirmed(&caller, &revoked, &unconfirmed);
                }
                lock(&self.access.shared.pending).extend(unconfirmed);
                let error = ChangeError::Unconfirmed { stored: confirmed.stored, members: confirmed.members };
                drop(reply.send(if confirmed.is_majority() { Ok(count) } else { Err(error) }));
            }
        }
    }
}

fn other_members(handle: &Handle) -> MemberNames {
    let record = handle.control().snapshot().record;
    let others = record.active().filter(|member| member.id != handle.me());
    others.map(|member| (member.id, member.name.clone())).collect_tree()
}

fn members(handle: &Handle) -> Members {
    // The record is published before it is trusted, so this value must be read first.
    let knows_record = handle.knows_record();
    let (record, view) = (handle.control().snapshot().record, handle.view());
    let others: Vec<NodeId> = record.active().map(|member| member.id).filter(|id| *id != handle.me()).collect();
    Members {
        up: others.iter().copied().filter(|member| view.is_up(*member)).collect_tree(),
        is_founded: record.is_founded(),
        may_be_more: others.is_empty() && !knows_record,
        others,
    }
}
