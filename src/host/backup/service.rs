//! The backup service of a running node: its state, its thread, and the admin requests that it answers.
//!
//! The service has a runtime of its own, so that hashing and a slow target never delay a lane.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::runtime::{self, Runtime};

use super::member::Session;
use super::schedule::load_last_backup_ms;
use super::{BackupError, BackupSettings, Catalog, SizeLimits, Target, prune};
use crate::data::id::NodeId;
use crate::host::handle::Handle;
use crate::host::locks::lock;
use crate::host::options::NodeConfig;
use crate::host::shared::LaneShared;
use crate::host::{HostError, clock};
use crate::net::link::Link;
use crate::net::task;
use crate::net::tls::{Identity, Role};
use crate::node::backup::HintLease;
use crate::ring::record::Record;
use crate::storage::DataFolder;
use crate::wire::admin::AdminReply;
use crate::wire::backup::{BackupReply, BackupRequest, JobStatus};
use crate::wire::counters::{BACKUP_AGE, BACKUP_INTERVAL};

/// The directory for checkpoints, inside the store's, so that hard links work and a wipe removes it too.
const CHECKPOINTS: &str = "checkpoints";

pub(super) struct Service {
    pub settings: BackupSettings,
    /// The current value of `backup.rate`, which replaces the one in `settings`.
    pub bytes_per_second: AtomicU64,
    pub cluster: String,
    pub limits: SizeLimits,
    pub checkpoints: PathBuf,
    /// The node's TLS identity, not bound to a layout. The node uses it to dial other members as an admin client.
    pub identity: Identity,
    pub handle: Handle,
    pub shared: Arc<LaneShared>,
    pub lease: HintLease,
    pub session: Mutex<Option<Session>>,
    /// The latest backups that this node has coordinated, oldest first.
    pub jobs: Mutex<VecDeque<JobStatus>>,
    /// The Unix time in ms at which the last complete backup began or, if there is none, this node first expected one.
    pub last_backup_ms: AtomicU64,
    runtime: runtime::Handle,
}

/// Owns the backup service. Dropping it cancels all backup work.
pub(in crate::host) struct Backups(Option<(Runtime, Arc<Service>)>);

impl Backups {
    /// Prepares the service, which does nothing unless a target is configured.
    pub(in crate::host) fn start(
        config: &NodeConfig,
        settings: &BackupSettings,
        identity: Identity,
        handle: &Handle,
        shared: &Arc<LaneShared>,
    ) -> Result<Self, HostError> {
        let checkpoints = DataFolder::store_in(&config.data).join(CHECKPOINTS);
        if checkpoints.exists()
            && let Err(error) = std::fs::remove_dir_all(&checkpoints)
        {
            tracing::warn!(%error, "cannot delete the checkpoint of an interrupted backup");
        }
        if settings.target.is_none() {
            return Ok(Self(None));
        }
        // A node whose store is out of service must still start, so that it can report why.
        let last_backup_ms = load_last_backup_ms(&*shared.store).unwrap_or_else(|_| clock::wall_ms());
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).thread_name("backup").enable_all().build();
        let runtime = runtime.map_err(HostError::Thread)?;
        let port = handle.control().backups();
        let service = Arc::new(Service {
            settings: settings.clone(),
            bytes_per_second: AtomicU64::new(settings.bytes_per_second),
            cluster: config.cluster.clone(),
            limits: SizeLimits {
                key_bytes_max: config.limits.key_bytes_max,
                value_bytes_max: config.limits.value_bytes_max,
                frame_bytes_max: config.quic.frame_bytes_max,
            },
            checkpoints,
            identity,
            handle: handle.clone(),
            shared: shared.clone(),
            lease: port.lease.clone(),
            session: Mutex::default(),
            jobs: Mutex::default(),
            last_backup_ms: AtomicU64::new(last_backup_ms),
            runtime: runtime.handle().clone(),
        });
        let _ = port.service.set(Arc::downgrade(&service));
        runtime.spawn(task::boxed(service.clone().follow_target()));
        if settings.interval_ms > 0 {
            runtime.spawn(task::boxed(service.clone().run_schedule()));
        }
        Ok(Self(Some((runtime, service))))
    }
}

impl Drop for Backups {
    fn drop(&mut self) {
        if let Some((runtime, _)) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The interface of the backup service to the rest of the node. No method blocks.
#[derive(Default)]
pub(in crate::host) struct BackupPort {
    /// While this lease lasts, all shards of the node keep their hints, so that a backup's checkpoints miss none.
    pub lease: HintLease,
    /// Weak, because the service holds the node's handle.
    service: OnceLock<Weak<Service>>,
}

impl BackupPort {
    fn service(&self) -> Option<Arc<Service>> {
        self.service.get()?.upgrade()
    }

    /// Sets the rate of the uploads that begin later.
    pub(in crate::host) fn set_rate(&self, bytes_per_second: u64) {
        if let Some(service) = self.service() {
            service.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
        }
    }

    /// Checks the certificate of `link`, and answers `request` in the background through `reply`.
    pub(in crate::host) fn ask(
        &self,
        handle: &Handle,
        link: &Link,
        request: BackupRequest,
        reply: impl FnOnce(AdminReply) + Send + 'static,
    ) {
        let peer = link.peer();
        let is_allowed = match request {
            BackupRequest::Step { .. } => {
                peer.role() == Role::Node && handle.view().is_active(NodeId::from_name(peer.name()))
            }
            _ => link.is_admin(),
        };
        if !is_allowed {
            return reply(AdminReply::NotAdmin);
        }
        match &request {
            BackupRequest::Create => handle.access().link(link).audit("backup create", ""),
            BackupRequest::Prune(options) if !options.is_dry_run => {
                handle.access().link(link).audit("backup prune", &format!("{options:?}"));
            }
            _ => {}
        }
        let Some(service) = self.service() else {
            return reply(AdminReply::Backup(BackupReply::Failed(BackupSettings::NO_TARGET.to_owned())));
        };
        service.runtime.clone().spawn(async move {
            let answer = service.serve(request).await;
            reply(AdminReply::Backup(answer.unwrap_or_else(|error| BackupReply::Failed(error.0))));
        });
    }

    /// Returns the backup metrics. A node without a target has none.
    pub(in crate::host) fn gauges(&self) -> Vec<(String, u64)> {
        let Some(service) = self.service() else { return Vec::new() };
        let age_ms = clock::wall_ms().saturating_sub(service.last_backup_ms.load(Ordering::Relaxed));
        let interval_ms = service.settings.interval_ms;
        vec![(BACKUP_AGE.to_owned(), age_ms / 1_000), (BACKUP_INTERVAL.to_owned(), interval_ms.div_ceil(1_000))]
    }
}

impl Service {
    pub(super) fn record(&self) -> Arc<Record> {
        self.handle.control().snapshot().record
    }

    async fn serve(self: &Arc<Self>, request: BackupRequest) -> Result<BackupReply, BackupError> {
        Ok(match request {
            BackupRequest::Locate if !self.record().is_active(self.handle.me()) => {
                return Err(BackupError::new("the node is not a member of the cluster"));
            }
            BackupRequest::Locate => {
                let location = self.settings.location();
                BackupReply::Located(location.ok_or_else(|| BackupError::new(BackupSettings::NO_TARGET))?)
            }
            BackupRequest::Create => {
                let job = self.new_job()?;
                task::spawn(self.clone().run_job(job.id.clone(), false));
                BackupReply::Job(job)
            }
            BackupRequest::Job { id } => {
                let job = lock(&self.jobs).iter().find(|job| job.id == id).cloned();
                BackupReply::Job(
                    job.ok_or_else(|| BackupError::new("the coordinator has restarted during the backup"))?,
                )
            }
            BackupRequest::List => {
                let target = Target::open_or_create(&self.settings).await?.without_waiting();
                BackupReply::Listed(Catalog::load(&target).await?.listing())
            }
            BackupRequest::Prune(options) => {
                let (target, origin) = (Target::open_or_create(&self.settings).await?, self.record().origin);
                BackupReply::Pruned(prune(&target, &self.settings, Some(origin), &options).await?)
            }
            BackupRequest::Step { id, step } => BackupReply::Member(self.step(id, step).await?),
        })
    }
}
