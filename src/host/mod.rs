//! Runs a node on a machine: the async shell around the pure core in `node`.
//!
//! ```text
//!  frontends -- Handle --> lane (task): drain the inbox, run node::Shard, commit once, send --> Peers --QUIC--> peers
//!  submit: authorizes the frontends' requests, filters their scans and pages large deletes
//!  QuicDispatcher <--QUIC-- peers and native clients: frames go to lanes, datagrams to gossip
//!  gossip (task): Membership -> View -> lanes; peers' clocks -> clock
//!  control (tasks): the cluster record -> gossip; admin requests
//!  access (task): the users -> the checks of all frontends
//!  scheduler: one budget for the lanes' background work, their worker threads, backups and compaction
//!  backup (thread): checkpoints -> the backup target
//!  disk_monitor (threads): periodic fsync, free space, hung-disk detection
//! ```
//!
//! This layer owns the clock, the threads and the lifetime of sockets. It never interprets an operation: `node` makes
//! those decisions and `net` moves the bytes.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod backup;
pub mod blocking;
pub mod breaker;
pub(crate) mod call;
pub mod clock;
mod closed_ports;
pub(crate) mod control;
mod departure;
pub mod disk_monitor;
mod encryption;
mod fast_hash;
pub mod faults;
pub(crate) mod feed;
pub mod gossip;
pub mod handle;
pub mod inbox;
mod incarnation;
pub mod lane;
pub(crate) mod launcher;
pub(crate) mod locks;
pub(crate) mod member;
mod migration;
pub mod options;
pub mod paged_delete;
pub mod peers;
pub mod quic_dispatch;
mod repair;
pub mod reply;
pub mod request_metrics;
pub(crate) mod resources;
pub(crate) mod runtime;
mod scheduler;
pub mod shared;
pub mod stall_detector;
pub(crate) mod submit;
pub(crate) mod telemetry;
mod thread_activity;
pub(crate) mod wakeups;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thiserror::Error;

use crate::data::id::{Incarnation, StoreId};
use crate::net::endpoint::{Endpoint, NetError};
use crate::net::fault::FaultControl;
use crate::net::link::CloseCode;
use crate::net::options::NetOptions;
use crate::net::task;
use crate::net::tls::{Identity, PeerIdentity, TlsError};
use crate::node::backup::STORE_ID_KEY;
use crate::node::clock_sync::Clocks;
use crate::node::control::{FounderMark, LISTEN_US, ListedAddress, SupersededMark};
use crate::node::io::ShardOptions;
use crate::node::log_records;
use crate::node::membership::Membership;
use crate::node::migrate;
use crate::node::replica::Overlay;
use crate::node::shard::Shard;
use crate::ring::lanes::LaneMap;
use crate::ring::layout::Layout;
use crate::storage::wipe::{self, Wiped};
use crate::storage::{
    Batch, CompactionPacer, DamageMarker, DataFolder, DiskControl, FailStop, FolderError, SharedStorage, SlowDisk,
    Space, Start, Storage, StoreError,
};
use crate::wire::validity::Validity;

use access::{RunningUsersTask, UsersTask};
use backup::Backups;
use blocking::StoreCalls;
use control::{ControlPort, ControlTasks, StoreAge};
use disk_monitor::DiskMonitor;
use faults::Faults;
use gossip::Timekeeper;
use handle::Handle;
use inbox::Arrival;
use incarnation::Evidence;
use lane::Lane;
use launcher::{Embedded, Launcher};
use options::{HostSettings, NodeConfig, TlsConfig};
use peers::{Peers, PeersOptions};
use quic_dispatch::QuicDispatcher;
use repair::Repair;
use scheduler::Scheduler;
use shared::{DiskUsage, LaneShared, TrafficCounts};
use stall_detector::StallDetector;
use telemetry::Telemetry;

/// How long a starting node waits for its peers' clock readings before it serves requests. Peers reject timestamps from
/// a clock that runs ahead, and since timestamps never decrease they would reject this node's later writes too.
const CLOCK_SYNC_WAIT: Duration = Duration::from_secs(1);
/// How much longer a founder that reaches a majority delays its start for the cluster record, and then for the users.
const FOUNDING_WAIT_US: u64 = 3_000_000;
const USERS_WAIT_US: u64 = 1_000_000;

/// How long shutdown waits for the lanes. This exceeds the time after which a store counts as hung. `STOP_WAIT_FENCED`
/// applies instead if the store has already failed, because the lanes then have no work to finish.
const STOP_WAIT: Duration = Duration::from_secs(35);
const STOP_WAIT_FENCED: Duration = Duration::from_secs(1);

/// Why a node failed to start or to shut down cleanly. Stored data is preserved in either case.
#[derive(Debug, Error)]
pub enum HostError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("the store failed: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error("invalid configuration: {0}")]
    Config(String),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// A running node without its RESP and HTTP frontends.
pub struct Host {
    handle: Handle,
    folder: Arc<DataFolder>,
    incarnation: Incarnation,
    shared: Arc<LaneShared>,
    endpoint: Endpoint,
    port_reports: tokio::task::JoinHandle<()>,
    gossip: gossip::GossipSender,
    lanes: Vec<tokio::task::JoinHandle<()>>,
    control: ControlTasks,
    backups: Backups,
    users: RunningUsersTask,
    disk_monitor: DiskMonitor,
    repair: Repair,
}

impl Host {
    /// Starts a node. Loads the certificate, opens the data directory and the store, binds the network and joins the
    /// membership, in that order. It then waits briefly for a majority of members to agree on the time before it starts
    /// the lanes. An empty node whose layout lists no other member first waits four seconds for members of a former
    /// cluster. On error, no task is left running.
    pub async fn start(config: &NodeConfig) -> Result<Self, HostError> {
        Self::start_with(config, &HostSettings::default(), Arc::new(Embedded), std::future::pending()).await
    }

    /// Like [`Host::start`]. A node that joins a cluster waits for the cluster record, and fails if `stop` completes
    /// first.
    pub(crate) async fn start_with(
        config: &NodeConfig,
        settings: &HostSettings,
        launcher: Arc<dyn Launcher>,
        stop: impl Future<Output = ()>,
    ) -> Result<Self, HostError> {
        if let Some(fault) = config.faults().first() {
            return Err(HostError::Config(format!("{}: {}", fault.field, fault.message)));
        }
        let me = config.id();
        let identity = identity(&config.tls)?;
        if let Some(fault) = foreign_certificate(config, identity.bearer(), identity.cluster()) {
            return Err(HostError::Config(fault));
        }
        match wipe::settle(&config.data, &config.name, &config.cluster, config.allow_faults)? {
            Wiped::Nothing => {}
            Wiped::All => tracing::warn!("the store has been wiped by an injected fault"),
            Wiped::Refused => tracing::warn!("ignoring a pending wipe because fault injection is not allowed"),
        }
        let (folder, mut start) = open_folder(config)?;
        let mut last_stop = incarnation::last_stop(&start, clock::wall_ms());
        let (mut stop, store_path) = (std::pin::pin!(stop), folder.store_path());
        // A repair can take long, and the next start continues an interrupted one.
        let repair = tokio::select! {
            biased;
            repair = repair::run(config, &store_path, &identity) => repair,
            () = &mut stop => return Err(HostError::Config("stopped while repairing the store".into())),
        };
        if repair != Repair::Needless {
            // The store may no longer show which dots the previous incarnation has used.
            (start.clean, last_stop) = (None, last_stop.after_repair());
        }
        tracing::info!(node = config.name, first = start.first, "starting");
        let resources = resources::of(config);
        resources.excesses().for_each(|excess| tracing::warn!("this node {}. {}", excess.problem, excess.advice));
        let scheduler = Scheduler::new(resources.usable_millicores());
        let (store_bytes, pacer) = (memory_shares(config).store_bytes, scheduler.compaction_pacer());
        let engine =
            open_paced_store(&folder.store_path(), store_bytes, config.thread_count(), spare_files(config), pacer)?;
        let disk = config.allow_faults.then(Arc::<DiskControl>::default);
        let engine = match &disk {
            Some(disk) => SlowDisk::wrap(engine, disk.clone()),
            None => engine,
        };
        let store = Arc::new(FailStop::new(engine).recording_damage(DamageMarker::new(&folder.store_path())));
        // The next start continues an interrupted migration.
        tokio::select! {
            biased;
            migrated = migration::run(config, &identity, &folder, store.clone(), &*launcher) => migrated?,
            () = &mut stop => return Err(HostError::Config("stopped before the store was migrated".into())),
        }
        if store.get(Space::Meta, STORE_ID_KEY)?.is_none() {
            FounderMark::store(&*store)?;
        }
        let store_id = store_id(&*store)?;
        let tail_lost = last_stop.may_have_lost_writes();
        let was_superseded = SupersededMark::exists(&*store)?;
        let successor = ListedAddress::load_mark(&*store)?;
        let state = control::initial_state(config, settings, &identity, &folder, &*store, &*launcher, stop).await?;
        let evidence =
            Evidence { me, start, folder: &folder, store: &*store, record: &state.record, identity: &identity };
        let incarnation = evidence.choose(last_stop).await?;
        let (access, users) = UsersTask::load(config, settings, &*store)?;
        let admin_identity = identity.clone();
        let identity = identity.with_layout(state.record.origin);
        // Handshakes begin as soon as the socket is bound.
        identity.refuse_peers_below(state.record.agreed_version());
        if let Some(id) = state.record.cluster_id() {
            identity.set_cluster_id(id);
        }
        let net = NetOptions {
            stream_window_bytes: settings.stream_window_bytes.try_into().unwrap_or(u32::MAX),
            keep_alive_ms: peers::KEEP_ALIVE_MS,
            idle_timeout_ms: 3 * peers::KEEP_ALIVE_MS,
            ..NetOptions::for_frames(config.quic.frame_bytes_max as usize)
        };
        let control = config.allow_faults.then(|| FaultControl::new(clock::random_u64()));
        control.iter().for_each(|control| control.set_bandwidth(settings.fault_bandwidth));
        let (endpoint, ports) = Endpoint::bind_node(config.quic.listen, identity, net, control.clone())?;
        let (gossip_sender, gossip_inputs) = gossip::channel();
        let traffic = Arc::new(TrafficCounts::default());
        let frame_bytes_max = config.quic.frame_bytes_max as usize;
        let dispatcher = QuicDispatcher::new(gossip_sender.clone(), frame_bytes_max, traffic.clone());
        let dispatcher = Arc::new(dispatcher);
        let peers = Peers::start(me, endpoint.clone(), dispatcher.clone(), PeersOptions::default());
        let lane_count = lane_count(config);
        let shared = Arc::new(LaneShared {
            name: config.name.clone(),
            store: store.clone(),
            peers: peers.clone(),
            faults: control.map(|control| Faults::start(config, control, disk, peers.clone())),
            traffic,
            unsynced: AtomicBool::new(false),
            disk: DiskUsage::default(),
            plights: Mutex::default(),
            commits: AtomicU64::new(0),
            commit_inputs: AtomicU64::new(0),
            amnesia: AtomicBool::new(false),
            lane_calls: (0..lane_count).map(|_| StoreCalls::default()).collect(),
            keeper_calls: StoreCalls::default(),
            came_back: Arc::default(),
            left: (0..lane_count).map(|_| AtomicBool::new(false)).collect(),
            attention: StallDetector::new(config.swim.probe_period_ms),
        });
        let peer_count = state.record.active().filter(|member| member.id != me).count();
        let (timekeeper, mut settled) = Timekeeper::start(Clocks::new(peer_count + 1, config.clock_ahead_max_ms));
        let (port, control_inputs) = ControlPort::new(config, &state, lane_count.into());
        if let Repair::Done { partitions } = repair {
            port.partitions_repaired.store(partitions, Ordering::Relaxed);
        }
        let view = Arc::new(port.snapshot().view.with_up(me, true));
        let lane_map = LaneMap::of(&view, me, lane_count);
        let telemetry = Telemetry::start(&settings.telemetry, &config.cluster, &config.name, view.clone(), resources)
            .map_err(HostError::Config)?;
        let mut senders = Vec::new();
        let mut lanes = Vec::new();
        for lane in 0..lane_count {
            let options = ShardOptions { store: store_id, tail_lost, ..shard_options(config, lane, lane_count) };
            let mut overlay = Overlay::new(&*store as &dyn Storage);
            let mut shard = Shard::start_in(&lane_map, options, view.clone(), incarnation, clock::now(), &mut overlay)?;
            shard.note_last_stop(last_stop);
            shard.obey_hint_lease(port.backups().lease.clone());
            match settings.feed_retain_ms {
                Some(retain_ms) => shard.retain_log(retain_ms * 1_000),
                None => shard.retain_log_bytes(feed::RETAINED_BYTES),
            }
            store.commit(&overlay.into_batch(), false)?;
            let (sender, lane) = Lane::new(lane.into(), shard, view.clone(), shared.clone());
            senders.push(sender);
            lanes.push(lane.reporting_to(port.clone()).observed_by(telemetry.clone()).scheduled_by(scheduler.clone()));
        }
        // This must follow the shards' startup reads. The node then runs without serving data, so it can report why.
        if let Some(cause) = store.stop_if_marked_damaged() {
            tracing::error!(%cause, "the store is marked as damaged; this node serves no data");
        }
        let requests_max = config.limits.requests_max as usize;
        let waiting_bytes_max = resources::waiting_bytes_max(config.memory_bytes) as usize;
        let limits = (requests_max, waiting_bytes_max, settings.fallback);
        let handle = Handle::new(
            me,
            incarnation,
            (senders, lane_map),
            port,
            shared.clone(),
            (access, telemetry, scheduler),
            limits,
        );
        lanes.iter_mut().for_each(|lane| lane.attach(&handle));
        let backups = Backups::start(config, &settings.backup, admin_identity, &handle, &shared)?;
        let disk_monitor = DiskMonitor::start(shared.clone(), gossip_sender.clone(), config.fsync_interval_ms)
            .map_err(HostError::Thread)?;
        dispatcher.ready(&handle);
        let folder = Arc::new(folder);
        let is_new_cluster = settings.is_new_cluster && start.first;
        let may_found = state.record.epoch == 0 && state.record.is_active(me);
        let age = StoreAge { id: store_id, is_first_start: start.first, was_superseded, is_new_cluster };
        let mut successor_check =
            control::SuccessorCheck::start(handle.clone(), shared.clone(), store_id, successor).await;
        let mut control = ControlTasks::start(
            (config, settings, launcher),
            state,
            control_inputs,
            &handle,
            &shared,
            folder.clone(),
            age,
        );
        let users = users.start(handle.clone(), shared.clone()).await;
        // The start count orders membership generations; the random bits only break ties.
        let generation = (start.starts << 32) | (clock::random_u64() >> 32);
        // The gossip task takes the members from the record, and starts accepting connections.
        let membership = Membership::new(me, generation, store_id, &[], config.swim.clone(), clock::random_u64());
        task::spawn(gossip::run(membership, timekeeper, gossip_inputs, handle.clone(), peers.clone(), shared.clone()));
        let port_reports = task::spawn(closed_ports::report(ports, peers.clone(), handle.downgrade()));
        let has_listened = listen_for_former_members(&handle).await;
        let until_us = clock::mono_us() + CLOCK_SYNC_WAIT.as_micros() as u64;
        if tokio::time::timeout(CLOCK_SYNC_WAIT, settled.wait_for(|settled| *settled)).await.is_err() {
            tracing::info!("too few members reachable to agree on the time; using this machine's clock");
        }
        // If a majority of a new cluster is running, the node does not refuse its first request.
        let is_founding = || may_found && handle.missing_for_quorum().is_empty();
        wait_while(until_us, || !handle.knows_record()).await;
        wait_while(until_us + FOUNDING_WAIT_US, || !handle.knows_record() && is_founding()).await;
        let lacks_users = || (has_listened || is_founding()) && !handle.access().has_all_users();
        wait_while(clock::mono_us() + USERS_WAIT_US, lacks_users).await;
        if !start.first {
            successor_check.ask_witnesses().await;
        }
        control.watch(successor_check);
        let lanes = lanes.into_iter().map(Lane::start).collect();
        handle.start_accepting();
        task::spawn(handle.downgrade().watch_catch_up());
        task::spawn(watch_certificate(endpoint.identity().clone()));
        Ok(Self {
            handle,
            folder,
            incarnation,
            shared,
            endpoint,
            port_reports,
            gossip: gossip_sender,
            lanes,
            control,
            backups,
            users,
            disk_monitor,
            repair,
        })
    }

    /// Returns when the store has stopped because of damage that another start may repair.
    pub(crate) fn until_repairable(&self) -> impl Future<Output = ()> + use<> {
        let (handle, repair) = (self.handle.clone(), self.repair);
        async move {
            match repair {
                Repair::Impossible => std::future::pending().await,
                Repair::Postponed => repair::pause_before_retry().await,
                Repair::Needless | Repair::Done { .. } => repair::until_damaged(&handle).await,
            }
        }
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The node's TLS identity, shared with its QUIC endpoint.
    pub(crate) fn identity(&self) -> &Identity {
        self.endpoint.identity()
    }

    /// Shuts down cleanly: yields, announces the departure, stops accepting requests, ends the requests in flight, then flushes
    /// and closes the store. Only then does it mark the incarnation as safe to resume.
    pub async fn stop(self) -> Result<(), HostError> {
        let Self {
            handle,
            folder,
            incarnation,
            shared,
            endpoint,
            port_reports,
            gossip,
            lanes,
            control,
            backups,
            users,
            disk_monitor,
            repair: _,
        } = self;
        drop(backups);
        departure::depart(&handle, &gossip, &shared.peers).await;
        let ended = async {
            control.stop().await;
            users.stop().await;
            handle.tell_lanes(|| Arrival::Stop);
            for lane in lanes {
                drop(lane.await);
            }
        };
        let wait = if shared.store.fenced().is_some() { STOP_WAIT_FENCED } else { STOP_WAIT };
        if tokio::time::timeout(wait, ended).await.is_err() {
            tracing::warn!("a lane is blocked on its disk; shutting down without it");
        }
        handle.telemetry().flush().await;
        drop(tokio::task::spawn_blocking(move || disk_monitor.stop()).await);
        endpoint.close(CloseCode::Shutdown, "the node is shutting down", 500).await;
        port_reports.abort();
        drop(port_reports.await);
        let has_kept_commits = shared.store.has_kept_its_commits();
        let resumable =
            !shared.amnesia.load(Ordering::Relaxed) && (has_kept_commits || shared.store.fenced().is_none());
        if has_kept_commits { shared.store.inner().sync() } else { shared.store.flush() }?;
        drop(handle);
        // The store closes when its last reference is dropped. The clean-shutdown mark must not be written earlier.
        for _ in 0..200 {
            if Arc::strong_count(&shared) == 1 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let alone = Arc::strong_count(&shared) == 1;
        drop(shared);
        if resumable && alone {
            folder.mark_clean(incarnation)?;
            tracing::info!("stopped cleanly");
        } else {
            tracing::warn!("unclean stop; the next start will assume that recent writes may be missing");
        }
        Ok(())
    }
}

/// Waits while the control plane listens for former members, and returns true if it did. A peer can prolong that wait,
/// so this one has its own limit. The node refuses requests until both have ended.
async fn listen_for_former_members(handle: &Handle) -> bool {
    let (is_listening, until_us) = (handle.control().is_listening(), clock::mono_us() + 4 * LISTEN_US);
    while handle.control().is_listening() && clock::mono_us() < until_us {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    is_listening
}

/// Opens the data directory. A directory created under a different `[layout]` is adopted if it holds no data yet, so
/// that an operator can correct a mistake. Once the cluster has changed its layout, `[layout]` is no longer checked.
fn open_folder(config: &NodeConfig) -> Result<(DataFolder, Start), HostError> {
    let open = |placement| DataFolder::open_with(&config.data, &config.name, &config.cluster, placement);
    let placement = config.first_layout().map(Layout::placement);
    match open(placement.as_deref()) {
        Err(FolderError::OtherLayout { path, differences }) => {
            let store = open_store(&DataFolder::store_in(&path), memory_shares(config).store_bytes)?;
            let state = migrate::control_state(&*store)?;
            let is_unused = control::may_take_another_layout(&*store, state.as_ref())?;
            drop(store);
            if state.as_ref().is_some_and(control::overrides_configured_layout) {
                return Ok(open(None)?);
            }
            if !is_unused {
                return Err(FolderError::OtherLayout { path, differences }.into());
            }
            tracing::info!(%differences, "the layout has changed and the store is empty; adopting the new layout");
            DataFolder::forget_layout(&path, &config.name, &config.cluster)?;
            Ok(open(placement.as_deref())?)
        }
        opened => Ok(opened?),
    }
}

/// Loads the node's TLS identity from the configured files.
pub(crate) fn identity(tls: &TlsConfig) -> Result<Identity, TlsError> {
    Identity::load(&tls.authority, &tls.certificate, &tls.key, clock::wall_ms())?.refusing(&tls.refused)
}

/// Returns an error message if the certificate was not issued to this node. Peers identify a node by its certificate,
/// so it would impersonate another member.
pub(crate) fn foreign_certificate(config: &NodeConfig, subject: &PeerIdentity, cluster: &str) -> Option<String> {
    let name = &config.name;
    if cluster != config.cluster {
        // Not fatal: nodes check each other against the cluster name in their certificates.
        tracing::warn!(
            certificate = cluster,
            setting = config.cluster,
            "the cluster name in the certificate differs from the `cluster` setting"
        );
    }
    (*subject != PeerIdentity::Node(name.clone())).then(|| {
        format!(
            "tls.certificate {} is that of {subject}, but this is node {name}: give it its own (`tidewater tls issue --dir DIR --name {name} \
             --role node`)",
            config.tls.certificate.display()
        )
    })
}

/// Logs a daily warning while the certificate is close to expiry. Runs until the runtime stops.
async fn watch_certificate(identity: Identity) {
    loop {
        let days = identity.days_left(clock::wall_ms());
        if Validity::at(identity.validity_s(), clock::wall_ms()).is_expiring() {
            tracing::warn!(days, "this node's certificate expires soon: issue a new one and install it");
        }
        tokio::time::sleep(Duration::from_secs(86_400)).await;
    }
}

fn shard_options(config: &NodeConfig, lane: u16, lanes: u16) -> ShardOptions {
    let defaults = ShardOptions::new(config.id());
    ShardOptions {
        me: config.id(),
        lane,
        lanes,
        key_size_max: config.limits.key_bytes_max,
        value_size_max: config.limits.value_bytes_max,
        siblings_max: config.limits.siblings_max.into(),
        hint_bytes_max: config.limits.hint_bytes_max / u64::from(lanes),
        // The shard limits its log by bytes.
        log_entries_max: u64::MAX,
        requests_max: config.limits.requests_max as usize,
        message_bytes_max: config.message_bytes_max(),
        clock_ahead_max_ms: config.clock_ahead_max_ms,
        op_id_window_ms: config.op_id_window_ms,
        scrub_interval_us: config.scrub_interval_ms * 1_000,
        horizon_us: config.horizon_ms * 1_000,
        sync_bytes_per_second: config.sync_bytes_per_second.div_ceil(u64::from(lanes)),
        // The settle time must exceed the lifetime of any request.
        settle_us: defaults.settle_us.max(config.timeout_ms * 2_000),
        exchange_interval_us: config.exchange_interval_ms * 1_000,
        objects_bytes: memory_shares(config).objects_bytes / u64::from(lanes),
        seed: clock::random_u64(),
        ..defaults
    }
}

/// Memory a busy node needs outside its caches: code, requests in flight, recent operation IDs and compaction.
const WORKING_BYTES: u64 = 128 << 20;
const STORE_BYTES_MIN: u64 = 32 << 20;
const OBJECTS_BYTES_MIN: u64 = 4 << 20;

struct MemoryShares {
    /// Size of the object cache.
    objects_bytes: u64,
    /// Size of the store's block cache and write buffers.
    store_bytes: u64,
}

/// Divides the `memory` setting between the caches. The object cache always gets a minimum: without it, every `SET` in
/// a store that also holds sets or counters would have to read the value it replaces.
fn memory_shares(config: &NodeConfig) -> MemoryShares {
    // Allocator overhead adds about an eighth.
    let caches_bytes = config.memory_bytes.saturating_sub(WORKING_BYTES) / 8 * 7;
    let objects_bytes = (caches_bytes / 4).min(caches_bytes.saturating_sub(STORE_BYTES_MIN)).max(OBJECTS_BYTES_MIN);
    MemoryShares {
        objects_bytes,
        store_bytes: caches_bytes
            .saturating_sub(objects_bytes + log_records::memory_bytes(objects_bytes))
            .max(STORE_BYTES_MIN),
    }
}

/// Returns the store's ID, generating a random one if the store is new. Wiping the store therefore changes its ID.
fn store_id(store: &dyn Storage) -> Result<StoreId, StoreError> {
    if let Some(bytes) = store.get(Space::Meta, STORE_ID_KEY)? {
        let damaged = || StoreError::Corrupt { doing: "starting", message: "the store's id is not 8 bytes".into() };
        return Ok(StoreId(u64::from_be_bytes(bytes[..].try_into().map_err(|_| damaged())?)));
    }
    let id = StoreId(clock::random_u64().max(1));
    let mut batch = Batch::new();
    batch.put(Space::Meta, STORE_ID_KEY, id.0.to_be_bytes().to_vec());
    store.commit(&batch, true)?;
    Ok(id)
}

/// Waits while `condition` holds, at most until the monotonic time `until_us`.
async fn wait_while(until_us: u64, condition: impl Fn() -> bool) {
    while condition() && clock::mono_us() < until_us {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The number of lanes: by default one per two threads, which leaves half of the threads for network I/O.
fn lane_count(config: &NodeConfig) -> u16 {
    match config.lanes {
        0 => config.thread_count().div_ceil(2),
        lanes => lanes,
    }
}

/// The number of file descriptors left for the store's tables: the open-file limit, minus one for each allowed Redis
/// connection and 512 for all other uses.
fn spare_files(config: &NodeConfig) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a live local. On failure the limit stays 0.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    limit.rlim_cur.saturating_sub(u64::from(config.resp.connections_max) + 512)
}

/// Opens a store that no node is running on.
fn open_store(path: &Path, memory_bytes: u64) -> Result<SharedStorage, StoreError> {
    open_paced_store(path, memory_bytes, 1, 0, Arc::new(|_| ()))
}

#[cfg(feature = "rocks")]
fn open_paced_store(
    path: &Path,
    memory_bytes: u64,
    threads: u16,
    spare_files: u64,
    pacer: CompactionPacer,
) -> Result<SharedStorage, StoreError> {
    let options = crate::storage::RocksOptions { memory_bytes: memory_bytes as usize };
    Ok(Arc::new(crate::storage::RocksStore::open_for_node(path, options, threads, spare_files, pacer)?))
}

/// Without the `rocks` feature a node keeps its data in memory, which is only useful for trying out the frontends.
#[cfg(not(feature = "rocks"))]
fn open_paced_store(_: &Path, _: u64, _: u16, _: u64, _: CompactionPacer) -> Result<SharedStorage, StoreError> {
    tracing::warn!("built without RocksDB: data is kept in memory and lost when the process exits");
    Ok(Arc::new(crate::storage::MemoryStore::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_accepts_only_its_own_certificate() {
        let files = TlsConfig::default();
        let layout = Layout { version: 1, parent: 0, replicas: 1, partitions: 1, members: Vec::new() };
        let config = NodeConfig::new("shop".into(), "n1".into(), "store".into(), files, layout);
        let node = |name: &str| PeerIdentity::Node(name.into());
        assert_eq!(foreign_certificate(&config, &node("n1"), "shop"), None);
        assert_eq!(foreign_certificate(&config, &node("n1"), "stage"), None, "another cluster name only warns");
        for (bearer, cluster, expected) in [
            (node("n2"), "shop", "is that of node n2, but this is node n1"),
            (PeerIdentity::Client("n1".into()), "shop", "is that of client n1"),
        ] {
            let fault = foreign_certificate(&config, &bearer, cluster).expect(expected);
            assert!(fault.contains(expected) && fault.contains("tls issue --dir DIR --name n1 --role node"), "{fault}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_with_a_failed_store_still_reports_status() {
        use crate::data::op::{Condition, Key, Op, Request, SetExpiry};
        use crate::net::tls::Role;
        use crate::ring::layout::Member;

        let folder = tempfile::tempdir().unwrap();
        let [ca, certificate, key, data] = ["ca.crt", "n1.crt", "n1.key", "data"].map(|name| folder.path().join(name));
        let issuer = crate::net::tests::authority("shop");
        let issued = issuer.issue("n1", Role::Node, &[], 36_500, 1_000_000_000_000).unwrap();
        std::fs::write(&ca, issuer.certificate_pem()).unwrap();
        std::fs::write(&certificate, issued.certificate_pem).unwrap();
        std::fs::write(&key, issued.key_pem).unwrap();
        let files = TlsConfig { authority: ca, certificate, key, ..TlsConfig::default() };
        let [quic, resp, http] = [0, 1, 2].map(|port| format!("127.0.0.1:{port}"));
        let id = crate::data::id::NodeId::from_name("n1");
        let member = Member { id, name: "n1".into(), zone: "a".into(), weight: 1, quic, resp, http };
        let layout = Layout { version: 1, parent: 0, replicas: 1, partitions: 8, members: vec![member] };
        let mut config = NodeConfig::new("shop".into(), "n1".into(), data, files, layout);
        (config.resp.open, config.lanes) = (true, 2);
        let host = Host::start(&config).await.unwrap();
        let set = || {
            let (expiry, condition) = (SetExpiry::Never, Condition::Always);
            let op = Op::Set { value: "v".into(), expiry, condition, old: false };
            host.handle().submit(Request::new(Key::new("k"), op))
        };
        assert!(set().await.result.is_ok());
        host.shared.store.fence("the disk is gone");
        // The lane notices the failure in its next batch, so ask twice.
        for _ in 0..2 {
            let status = host.handle().status().await;
            assert_eq!((status.log_entries, status.requests.answers["OK"]), (1, 1));
        }
        assert!(set().await.result.is_err());
        let status = host.handle().status().await;
        assert_eq!((status.requests.answers["STOREFAILED"], status.requests.under_way), (1, 0));
        assert_eq!(status.counters["writes_total"], 1);
    }
}
