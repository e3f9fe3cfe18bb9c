//! The task that drives [`Control`]. It fsyncs changed state and publishes any new record before it sends messages.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::port::{Snapshot, Submitter};
use super::startup::{StoreAge, store_state};
use super::{RETIRED, SUPERSEDED, refused};
use crate::data::choices::Rule;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId};
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::options::NodeConfig;
use crate::host::shared::LaneShared;
use crate::node::clock_sync;
use crate::node::control::{Control, ControlOutbox, ControlState, LISTEN_US, SupersededMark, TICK_US, is_store_empty};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::circle::Fallbacks;
use crate::ring::layout::Layout;
use crate::ring::record::{Command, CommandError, Record, Transition};
use crate::storage::{DataFolder, StoreError};
use crate::wire::control::ControlMessage;
use crate::wire::frame::Class;
use crate::wire::peer_frame::PeerFrame;

pub(super) struct ControlTask {
    control: Control,
    handle: Handle,
    shared: Arc<LaneShared>,
    folder: Arc<DataFolder>,
    /// The layout in the configuration file, if there is one.
    configured: Option<Layout>,
    /// The ID of this node's store, and its maximum downtime in microseconds.
    own: (StoreId, u64),
    /// True if this process has created the data directory.
    is_first_start: bool,
    /// The client that waits for the outcome of the command in progress.
    caller: Option<Submitter>,
    /// The question to a refused node that is in flight. There is at most one.
    inquiry: JoinSet<Option<(NodeId, Record)>>,
}

impl ControlTask {
    pub(super) fn new(
        config: &NodeConfig,
        state: ControlState,
        handle: Handle,
        shared: Arc<LaneShared>,
        folder: Arc<DataFolder>,
        StoreAge { id, is_first_start, was_superseded, is_new_cluster }: StoreAge,
    ) -> Self {
        let configured = config.first_layout().cloned();
        let own = (id, config.horizon_ms * 1_000);
        let control = new_control(handle.me(), own, state, configured.clone());
        // A new store lacks the table of users until its node has reached the cluster.
        let control = control.with_empty_store(!handle.access().has_all_users());
        let control = if is_new_cluster { control } else { control.with_listening(was_superseded) };
        if control.is_listening() {
            let seconds = LISTEN_US / 1_000_000;
            tracing::info!("this node lists no other member; waiting {seconds} s for members of a former cluster");
            handle.control().set_listening(true);
        }
        handle.control().set_founding(control.is_founding());
        if control.knows_record() {
            handle.trust_record();
        }
        let (caller, inquiry) = (None, JoinSet::new());
        let task = Self { control, handle, shared, folder, configured, own, is_first_start, caller, inquiry };
        task.apply_record();
        task
    }

    pub(super) async fn run(
        mut self,
        mut messages: mpsc::Receiver<(NodeId, ControlMessage)>,
        mut commands: mpsc::Receiver<(Submitter, Command)>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        let mut ticks = tokio::time::interval(Duration::from_micros(TICK_US));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A node whose store has stopped can neither vote nor finish a phase.
        while self.shared.store.fenced().is_none() {
            let mut out = ControlOutbox::default();
            tokio::select! {
                _ = &mut stopped => return,
                _ = ticks.tick() => self.tick(&mut out),
                Some((from, message)) = messages.recv() => self.receive(from, message, &mut out),
                Some((caller, command)) = commands.recv() => self.submit(caller, command, &mut out),
                Some(answer) = self.inquiry.join_next() => {
                    if let Ok(Some((from, record))) = answer {
                        self.control.check_superseded(from, &record, &mut out);
                    }
                }
            }
            if let Err(error) = self.act_on(out).await {
                tracing::error!(%error, "cannot store the cluster record: this node no longer serves data");
                self.shared.store.fence(error.to_string());
            }
        }
        self.handle.control().set_done(false);
        self.handle.control().set_listening(false);
        if let Some(caller) = self.caller.take() {
            caller.reply(Err(CommandError::Undecided));
        }
    }

    fn tick(&mut self, out: &mut ControlOutbox) {
        let peers = &self.shared.peers;
        if self.inquiry.is_empty()
            && let Some(address) = peers.take_refused_node().filter(|_| self.control.is_sole_member())
        {
            self.inquiry.spawn(refused::record_of(peers.client_identity(), address.to_string()));
        }
        let (port, epoch) = (self.handle.control(), self.control.record().epoch);
        let up = self.handle.view().up_members().map(|member| member.id).collect_tree();
        let progress = port.progress(epoch);
        let finished = progress.is_done.then_some(epoch);
        self.control.observe(progress);
        self.control.tick(clock::mono_us(), up, finished, out);
        for peer in port.take_peers_to_greet() {
            self.control.greet(peer, out);
        }
    }

    fn receive(&mut self, from: NodeId, message: ControlMessage, out: &mut ControlOutbox) {
        // A node that waits to be added gets no gossip, but must know the cluster's time before its lanes start.
        if !self.control.record().is_active(from)
            && let Some(link) = self.shared.peers.control_link(from)
        {
            let _ = link.send_datagram(clock_sync::encode(clock::machine_wall_ms()));
        }
        self.control.handle(clock::mono_us(), from, message, out);
    }

    fn submit(&mut self, caller: Submitter, command: Command, out: &mut ControlOutbox) {
        let described = describe_command(&command, self.control.record());
        if let Submitter::Admin(caller) = &caller {
            tracing::info!(client = caller.link.peer().name(), "command: {described}");
            self.handle.access().link(&caller.link).audit("cluster command", &described);
        } else {
            tracing::info!("command: {described}");
        }
        match self.control.submit(clock::mono_us(), command, out) {
            Ok(()) => self.caller = Some(caller),
            Err(error) => caller.reply(Err(error)),
        }
    }

    async fn act_on(&mut self, out: ControlOutbox) -> Result<(), StoreError> {
        if out.must_store {
            self.store().await?;
        }
        if let Some(record) = &out.superseded_by {
            let former = describe_record(record);
            tracing::error!(former, "this node serves no data: {SUPERSEDED}");
            self.shared.run_blocking("marking the store as superseded", SupersededMark::store).await?;
            self.shared.store.fence(SUPERSEDED);
        }
        // The handle trusts any later record once it has passed that record to the lanes.
        if !self.control.record().is_founded() && self.control.knows_record() {
            self.handle.trust_record();
        }
        self.handle.control().set_done(self.control.is_done());
        self.handle.control().set_listening(self.control.is_listening());
        self.handle.control().set_founding(self.control.is_founding());
        if self.control.is_done_everywhere() {
            self.handle.control().common_epoch.store(self.control.record().epoch, Ordering::SeqCst);
        }
        for (to, message) in out.sends {
            if let Some(link) = self.shared.peers.control_link(to) {
                // The control plane repeats lost messages.
                let _ = link.send(Class::Foreground, &PeerFrame::Control(message).encode());
            }
        }
        if let Some(outcome) = out.outcome
            && let Some(caller) = self.caller.take()
        {
            caller.reply(outcome);
        }
        Ok(())
    }

    /// Fsyncs the state, and publishes its record if that is new.
    async fn store(&mut self) -> Result<(), StoreError> {
        let before = self.handle.control().snapshot().record;
        let mut state = self.control.state().clone();
        // An emptied node with an outdated `[layout]` has taken itself for a member. Without data it need not retire.
        if state.is_retired
            && before.epoch <= 1
            && self.is_first_start
            && self.shared.run_blocking("reading the store", is_store_empty).await?
        {
            state.is_retired = false;
            self.control = new_control(self.handle.me(), self.own, state.clone(), self.configured.clone());
        }
        let is_new = state.record.revision() != before.revision();
        let raised = (state.record.version > before.version).then(|| self.folder.clone());
        let (configured, page_bytes) = (self.configured.clone(), self.handle.control().page_bytes());
        let stored = self.shared.run_blocking("storing the cluster record", move |store| {
            store_state(store, &state, raised.as_deref())?;
            Ok(is_new.then(|| Snapshot::new(&state, configured.as_ref(), page_bytes)))
        });
        if let Some(snapshot) = stored.await? {
            // The lanes may use a later epoch only once no link of an older version is left.
            self.apply_record();
            self.handle.control().publish(snapshot);
        }
        Ok(())
    }

    /// Logs the cluster record and refuses peers below its version or of another cluster. If this node is retired,
    /// stops its store and links.
    fn apply_record(&self) {
        let (record, me) = (self.control.record(), self.handle.me());
        let (epoch, version) = (record.epoch, record.version);
        tracing::info!(epoch, version, "cluster record: {}", describe_record(record));
        self.shared.peers.refuse_peers_below(record.agreed_version());
        if let Some(id) = record.cluster_id() {
            self.shared.peers.set_cluster_id(id, |node| record.is_active(node));
        }
        if self.control.state().is_retired {
            tracing::error!("this node is retired and serves no data: {RETIRED}");
            self.shared.store.fence(RETIRED);
            // A new member may have this node's name, and must not lose its links to this one.
            self.shared.peers.set_members([]);
        } else if !record.is_active(me) {
            tracing::info!("this node is not a member; it waits for `tidewater layout add`");
        }
    }
}

fn new_control(
    me: NodeId,
    (store, horizon_us): (StoreId, u64),
    state: ControlState,
    configured: Option<Layout>,
) -> Control {
    Control::new(me, state, clock::random_u64(), InjectedBug::default())
        .with_configured_layout(configured)
        .with_store(store)
        .with_horizon(horizon_us)
        .with_salt(clock::random_u64().max(1))
}

fn describe_record(record: &Record) -> String {
    let mut text = describe_layout(&record.layout);
    if let Some(change) = &record.change {
        text += &format!(", in phase {} of a change with {}", change.phase.name(), describe_layout(&change.other));
    }
    for member in record.members() {
        if record.evicted.contains(&member.id) {
            text += &format!("; {} is evicted", member.name);
        } else if record.is_absent(member.id) {
            text += &format!("; {} is absent", member.name);
        }
    }
    text
}

fn describe_layout(layout: &Layout) -> String {
    let names: Vec<&str> = layout.members.iter().map(|member| member.name.as_str()).collect();
    format!("layout {} (replicas {}: {})", layout.version, layout.replicas, names.join(" "))
}

fn describe_command(command: &Command, record: &Record) -> String {
    match command {
        Command::Finalize { version } => format!("finalize the upgrade to version {version}"),
        Command::Apply(layout) => format!("apply {}", describe_layout(layout)),
        Command::Begin(Transition { layout, evicted, accept_data_loss, .. }) => {
            let evicted = record.members().filter(|member| evicted.contains(&member.id));
            let text = format!("apply {}", describe_layout(layout));
            let text = evicted.fold(text, |text, member| format!("{text}, evict {}", member.name));
            text + if *accept_data_loss { ", accepting data loss" } else { "" }
        }
        Command::Abort { version } => format!("abort the change to layout {version}"),
        Command::AddPolicy(policy) => format!("add the serial policy for {policy}"),
        Command::RemovePolicy(policy) => format!("remove the policy for {policy}"),
        Command::SetLevels(policy, choices) => format!("set the policy for {policy} to {}", Rule::Levels(*choices)),
        Command::SetFallbacks(Fallbacks::Circle) => "limit the fallback nodes to circles".to_owned(),
        Command::SetFallbacks(_) => "make all members fallback nodes".to_owned(),
        Command::SetNotified(notified) => format!("set notify-keyspace-events to \"{notified}\""),
        Command::Recover(recovery) => {
            let lost = record.members().filter(|member| recovery.lost.contains(&member.id));
            lost.fold("recover without".to_owned(), |text, member| format!("{text} {}", member.name))
        }
        Command::Evict { node, accept_data_loss } => {
            let name = record.members().find(|member| member.id == *node).map_or("an unknown node", |one| &one.name);
            format!("evict {name}{}", if *accept_data_loss { ", accepting data loss" } else { "" })
        }
    }
}
