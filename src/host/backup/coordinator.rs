//! Coordinates one backup: locks the target, leads the members through their steps, and writes the manifest.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::catalog::file_name;
use super::lock::TargetLock;
use super::prune::prune_locked;
use super::service::Service;
use super::target::Folder;
use super::verify::{check_listing, load_inventory};
use super::{BackupError, Catalog, Cipher, Manifest, Target};
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, NodeId};
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::admin::AdminClient;
use crate::node::backup::{Coverage, Inventory, check_record, late_phase};
use crate::ring::layout::Member;
use crate::ring::record::Record;
use crate::ring::recovery::EPOCH_LEAP;
use crate::ring::view::View;
use crate::storage::folder::FORMAT;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::backup::{
    BackupReply, BackupRequest, BackupStep, BackupSummary, JobStatus, MemberFiles, MemberStatus, PruneOptions,
};

/// The time limits for reaching a member and for its reply.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The backup fails if a member that has begun its part is unresponsive for this long.
const UNRESPONSIVE_US_MAX: u64 = 10_000_000;
/// The number of finished backups whose status a node remembers.
const JOBS_MAX: usize = 16;
/// The most incarnations that a manifest lists.
const WRITERS_MAX: usize = 64;
/// The most times that the lock may lapse while the manifest is being written.
const LAPSES_MAX: u32 = 5;

/// How often a backup is attempted if the cluster record changes during each attempt.
const ATTEMPTS_MAX: u32 = 8;

impl Service {
    /// Registers a backup for the caller to pass to [`Service::run_job`]. Fails if this node already coordinates one.
    pub(super) fn new_job(&self) -> Result<JobStatus, BackupError> {
        check_record(&self.record()).map_err(BackupError::new)?;
        let mut jobs = lock(&self.jobs);
        if let Some(running) = jobs.iter().find(|job| job.outcome.is_none()) {
            let id = &running.id;
            return Err(BackupError(format!("another backup is running ({id}); try again when it has finished")));
        }
        if jobs.len() == JOBS_MAX {
            jobs.pop_front();
        }
        let id = Manifest::new_id(clock::wall_ms(), clock::random_u64() as u32);
        let activity = "waiting for the target's lock".to_owned();
        let job = JobStatus { id, activity, done_bytes: 0, total_bytes: 0, outcome: None };
        jobs.push_back(job.clone());
        Ok(job)
    }

    /// Runs the backup `id` and returns true on success. If `prunes` is set, it then prunes the target, even after a
    /// failure, provided that the backup still holds the target's lock.
    pub(super) async fn run_job(self: Arc<Self>, id: String, prunes: bool) -> bool {
        tracing::info!(backup = id, "starting a backup");
        let mut attempts = 1..;
        let outcome = loop {
            let epoch = self.record().epoch;
            let outcome = self.lock_and_back_up(&id, prunes).await;
            // All checkpoints must have one epoch, and the phases of a layout change can follow each other quickly.
            if outcome.is_ok() || self.record().epoch == epoch || attempts.next() >= Some(ATTEMPTS_MAX) {
                break outcome;
            }
        };
        match &outcome {
            Ok(BackupSummary { bytes, uploaded_bytes, missing, .. }) if missing.is_empty() => {
                tracing::info!(backup = id, bytes, uploaded_bytes, "the backup is complete");
            }
            Ok(summary) => tracing::warn!(backup = id, missing = ?summary.missing, "the backup is partial"),
            Err(error) => tracing::error!(backup = id, "the backup failed: {error}"),
        }
        let has_succeeded = outcome.is_ok();
        self.update_job(&id, |job| job.outcome = Some(outcome.map_err(|error| error.0)));
        has_succeeded
    }

    fn update_job(&self, id: &str, change: impl FnOnce(&mut JobStatus)) {
        if let Some(job) = lock(&self.jobs).iter_mut().find(|job| job.id == id) {
            change(job);
        }
    }

    async fn lock_and_back_up(self: &Arc<Self>, id: &str, prunes: bool) -> Result<BackupSummary, BackupError> {
        let target = Target::open_or_create(&self.settings).await?;
        let client = AdminClient::new(self.identity.clone(), DIAL_TIMEOUT);
        let client = client.map_err(|error| BackupError(error.to_string()))?;
        let mut lock = TargetLock::acquire(&target, id).await?;
        let job = Job { service: self, id, record: self.record(), target, client };
        let mut taking_part = Vec::new();
        let result = job.run(&mut lock, &mut taking_part).await;
        let began_ms = result.as_ref().ok().filter(|manifest| manifest.is_complete()).map(|manifest| manifest.began_ms);
        // After a failure, pruning spares what this attempt has stored, so that the next one can reuse it. It still
        // deletes the leftovers of earlier attempts, which would otherwise fill the target.
        let mut spared = BTreeSet::new();
        for answer in job.ask_all(&taking_part, |_| BackupStep::End { began_ms }).await {
            if let Answer::Status(MemberStatus::Ended { objects }) = answer {
                spared.extend(objects);
            }
        }
        if prunes && lock.check().is_ok() {
            let (origin, options) = (Some(job.record.origin), PruneOptions::default());
            match prune_locked(&job.target, &lock, &self.settings, origin, &options, &spared).await {
                Ok(report) => tracing::info!(deleted = ?report.deleted, report.bytes_freed, "pruned the backups"),
                Err(error) => tracing::error!("cannot prune the backups: {error}"),
            }
        }
        job.client.close().await;
        lock.release().await;
        result.map(|manifest| manifest.summary())
    }
}

/// A member's answer to one step.
enum Answer {
    Status(MemberStatus),
    Failed(String),
    NoReply(String),
}

/// A running backup.
struct Job<'a> {
    service: &'a Arc<Service>,
    id: &'a str,
    record: Arc<Record>,
    target: Target,
    client: AdminClient,
}

impl Job<'_> {
    /// Creates the backup. `taking_part` receives the members that may have paused hinted handoff for it.
    async fn run(&self, lock: &mut TargetLock, taking_part: &mut Vec<Member>) -> Result<Manifest, BackupError> {
        check_record(&self.record).map_err(BackupError::new)?;
        let (began_ms, began_us) = (clock::wall_ms(), clock::mono_us());
        let (origin, epoch, layout) = (self.record.origin, self.record.epoch, &self.record.layout);
        self.show("pausing hinted handoff", 0, 0);
        let cipher = self.target.cipher.as_ref();
        let begin = |member: &Member| match cipher.map(Cipher::key_id) {
            Some(key_id) => BackupStep::BeginEncrypted { member: member.name.clone(), origin, epoch, key_id },
            None => BackupStep::Begin { member: member.name.clone(), origin, epoch },
        };
        let (mut missing, mut failure) = (BTreeMap::new(), None);
        let (asked, evicted): (Vec<Member>, Vec<Member>) =
            layout.members.iter().cloned().partition(|member| self.record.is_active(member.id));
        missing.extend(evicted.into_iter().map(|member| (member.name, "it is evicted".to_owned())));
        for (member, answer) in asked.iter().zip(self.ask_all(&asked, begin).await) {
            match answer {
                Answer::Status(MemberStatus::Unavailable(why)) | Answer::NoReply(why) => {
                    missing.insert(member.name.clone(), why);
                }
                Answer::Status(_) => taking_part.push(member.clone()),
                Answer::Failed(why) if self.record.is_absent(member.id) => _ = missing.insert(member.name.clone(), why),
                Answer::Failed(why) => failure = Some(BackupError(format!("{}: {why}", member.name))),
            }
        }
        failure.map_or(Ok(()), Err)?;
        let too_few = |partitions: u32| {
            let missing: String = missing.iter().map(|(name, why)| format!("; {name} is missing: {why}")).collect();
            BackupError(format!("{partitions} partitions have too few owners that are up and in sync{missing}"))
        };
        // Fail before the upload if too few members are up.
        let view = View::of_record(&self.record);
        let is_taking_part = |node, _| taking_part.iter().any(|member| member.id == node);
        Coverage::check_halves(&view, is_taking_part).map_err(too_few)?;
        // The uploads continue while the lock has lapsed. `publish` notices if a pruning has deleted any of them.
        let mut members = tokio::select! {
            members = self.collect(taking_part) => members?,
            error = lock.keep() => return Err(error),
        };

        self.show("writing the manifest", 0, 0);
        let mut inventories = BTreeMap::new();
        for (name, files) in &members {
            inventories.insert(NodeId::from_name(name), load_inventory(&self.target, files, layout.partitions).await?);
        }
        let coverage = Coverage::of(&view, &inventories).map_err(too_few)?;
        for member in taking_part.iter().filter(|member| !coverage.included.contains(&member.id)) {
            members.remove(&member.name);
            missing.insert(member.name.clone(), "the other members have fenced it".to_owned());
        }
        let (series, writers) = self.series(&inventories).await?;
        let manifest = Manifest {
            id: self.id.to_owned(),
            cluster: self.service.cluster.clone(),
            series,
            store_format: FORMAT,
            cluster_version: self.record.version,
            origin,
            epoch,
            began_ms,
            duration_ms: (clock::mono_us() - began_us) / 1_000,
            layout: layout.clone(),
            limits: self.service.limits,
            writers,
            members,
            missing,
            encryption: cipher.map(Cipher::encryption).transpose()?,
            policies: self.record.policies.clone(),
            notified: self.record.notified,
            levels: self.record.levels.clone().into_iter().collect(),
            // During a change or an absence, nodes outside a circle may hold its writes. The restored cluster must then ask every member.
            fallbacks: if view.has_other_layouts() { Default::default() } else { self.record.fallbacks },
            phase: late_phase(&self.record),
        };
        publish(&self.target, lock, &manifest).await?;
        Ok(manifest)
    }

    /// Has the members create and upload their checkpoints, and returns their files.
    async fn collect(&self, members: &[Member]) -> Result<BTreeMap<String, MemberFiles>, BackupError> {
        let (mut pending, mut uploaded) = (members.to_vec(), BTreeMap::new());
        // For each member that has answered: the monotonic time of its last answer, and its finished and total bytes.
        let mut progress: HashMap<NodeId, (u64, u64, u64)> = HashMap::new();
        let began_us = clock::mono_us();
        while !pending.is_empty() {
            let step = |member: &Member| {
                if progress.contains_key(&member.id) { BackupStep::Poll } else { BackupStep::Checkpoint }
            };
            let answers = self.ask_all(&pending, step).await;
            let now_us = clock::mono_us();
            for (Member { id, name, .. }, answer) in pending.iter().zip(answers) {
                let (done_bytes, total_bytes) = match answer {
                    Answer::Status(MemberStatus::Waiting) => (0, 0),
                    Answer::Status(MemberStatus::Ended { .. }) => {
                        return Err(BackupError(format!("{name} has ended its part")));
                    }
                    Answer::Status(MemberStatus::Working { done_bytes, total_bytes }) => (done_bytes, total_bytes),
                    Answer::Status(MemberStatus::Uploaded(files)) => {
                        let bytes = files.files.iter().map(|file| file.bytes).sum();
                        uploaded.insert(name.clone(), files);
                        (bytes, bytes)
                    }
                    Answer::Status(MemberStatus::Unavailable(why)) | Answer::Failed(why) => {
                        return Err(BackupError(format!("{name}: {why}")));
                    }
                    Answer::NoReply(why) => {
                        if now_us - progress.get(id).map_or(began_us, |(at_us, ..)| *at_us) > UNRESPONSIVE_US_MAX {
                            return Err(BackupError(format!("{name} stopped answering during the backup: {why}")));
                        }
                        continue;
                    }
                };
                progress.insert(*id, (now_us, done_bytes, total_bytes));
            }
            pending.retain(|member| !uploaded.contains_key(&member.name));
            let (done_bytes, total_bytes) = progress.values().fold((0, 0), |sum, one| (sum.0 + one.1, sum.1 + one.2));
            self.show(if done_bytes == 0 { "reading the checkpoints" } else { "uploading" }, done_bytes, total_bytes);
            if !pending.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(uploaded)
    }

    /// Returns the ID of the series (one cluster's backups) that this backup joins, and the incarnations to list in it.
    async fn series(
        &self,
        inventories: &BTreeMap<NodeId, Inventory>,
    ) -> Result<(String, BTreeSet<Incarnation>), BackupError> {
        let writers: BTreeSet<Incarnation> = inventories.values().flat_map(writers).collect_tree();
        let catalog = Catalog::load(&self.target).await?;
        let series = catalog.series_of(self.record.origin, &self.service.cluster, &writers);
        let is_later = |other: &&Manifest| other.recoveries() > self.record.epoch / EPOCH_LEAP;
        if let Some(later) = catalog.manifests.iter().filter(|other| Some(&*other.series) == series).find(is_later) {
            return Err(BackupError(format!(
                "the backup {} shows that other members have recovered the cluster without this node; stop this node, and see \
                 docs/recovery.md",
                later.id
            )));
        }
        let series = series.map_or_else(|| format!("{:08x}", clock::random_u64() as u32), str::to_owned);
        Ok((series, writers.into_iter().take(WRITERS_MAX).collect_tree()))
    }

    fn show(&self, activity: &str, done_bytes: u64, total_bytes: u64) {
        self.service.update_job(self.id, |job| {
            (job.activity, job.done_bytes, job.total_bytes) = (activity.to_owned(), done_bytes, total_bytes);
        });
    }

    /// Sends a step to all `members` at once, and returns their answers in the same order.
    async fn ask_all(&self, members: &[Member], step: impl Fn(&Member) -> BackupStep) -> Vec<Answer> {
        let mut calls = Vec::new();
        for member in members {
            calls.push(self.ask(member, step(member)));
        }
        join_all(calls).await
    }

    async fn ask(&self, member: &Member, step: BackupStep) -> Answer {
        let id = self.id.to_owned();
        if member.id == self.service.handle.me() {
            return self.service.step(id, step).await.map_or_else(|error| Answer::Failed(error.0), Answer::Status);
        }
        let request = AdminRequest::Backup(BackupRequest::Step { id, step });
        match self.client.call(&member.quic, request, REPLY_TIMEOUT).await {
            Ok(AdminReply::Backup(BackupReply::Member(status))) => Answer::Status(status),
            Ok(AdminReply::Backup(BackupReply::Failed(why))) => Answer::Failed(why),
            Ok(_) => Answer::NoReply("the node refused the request".to_owned()),
            Err(error) => Answer::NoReply(error.to_string()),
        }
    }
}

/// Lists the incarnations that wrote a member's data. Serial writes have the same incarnation in every cluster, so the
/// store's random ID stands for them.
pub(super) fn writers(inventory: &Inventory) -> impl Iterator<Item = Incarnation> {
    let writers = inventory.partitions.iter().flat_map(|partition| partition.seen.vector());
    writers.map(|(writer, _)| if writer == Incarnation::SERIAL { Incarnation(inventory.store.0) } else { writer })
}

/// Writes `manifest` if the target has all of its objects. The check and the write happen without a lapse of the lock
/// between them, so no pruning can have deleted an object without seeing the manifest.
pub(super) async fn publish(target: &Target, lock: &mut TargetLock, manifest: &Manifest) -> Result<(), BackupError> {
    let (name, bytes) = (file_name(&manifest.id), manifest.encode());
    Manifest::decode(&manifest.id, &bytes).map_err(|why| BackupError(format!("the new manifest is invalid: {why}")))?;
    let mut lapses = 0;
    loop {
        lock.regain().await?;
        let attempt = async {
            let objects = target.list(Folder::Objects).await?;
            lock.check()?;
            if let Err(error) = check_listing(manifest, &objects) {
                // An earlier attempt may have written the manifest. No other failure deletes it, because a pruning may
                // already have deleted an older backup in its favour.
                target.clean_up(Folder::Manifests, &name).await;
                return Err(error);
            }
            target.write(Folder::Manifests, &name, bytes.clone()).await
        };
        let result = lock.while_held(attempt).await;
        match lock.check() {
            Ok(()) => return result,
            Err(error) if lapses == LAPSES_MAX => return Err(error),
            Err(_) => lapses += 1,
        }
    }
}
