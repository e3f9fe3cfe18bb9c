//! The task that serves admin requests, one at a time. It passes commands on to the control task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::port::{AdminCaller, Submitter};
use super::witness;
use crate::data::id::{Partition, StoreId};
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::incarnation::confirm_dots;
use crate::host::launcher::Launcher;
use crate::host::options::{HostSettings, NodeConfig};
use crate::host::repair;
use crate::host::shared::LaneShared;
use crate::node::handover::Progress;
use crate::node::replica::upper_bound;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::{CommandError, LATEST_VERSION};
use crate::storage::Space;
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};
use crate::wire::status::{LANES_SILENT, SyncStatus};
use crate::wire::users::UsersReply;

/// The most layouts that stay staged. A further one replaces the oldest.
const STAGED_MAX: usize = 16;
/// The longest time that a status request waits for the settings file.
const SETTINGS_WAIT: Duration = Duration::from_millis(250);

pub(super) struct AdminTask {
    handle: Handle,
    shared: Arc<LaneShared>,
    /// This node as its configuration describes it.
    member: Member,
    store: StoreId,
    /// The placement hash of the layout with which this node would start after losing its disk, unless it has `join`.
    configured_hash: Option<u64>,
    launcher: Arc<dyn Launcher>,
    /// The unfinished check for a new `join` setting. A hung file system blocks only this one thread.
    join_check: Option<JoinHandle<bool>>,
    /// The staged layouts with their plan hashes, oldest first.
    staged: VecDeque<(u64, Layout)>,
}

impl AdminTask {
    pub(super) fn new(
        config: &NodeConfig,
        settings: &HostSettings,
        launcher: Arc<dyn Launcher>,
        handle: Handle,
        shared: Arc<LaneShared>,
        store: StoreId,
    ) -> Self {
        let member =
            settings.member.as_ref().or(config.member()).expect("a valid configuration lists its own node").clone();
        let configured_hash = config.first_layout().filter(|_| settings.join.is_empty()).map(Layout::hash);
        Self { handle, shared, member, store, configured_hash, launcher, join_check: None, staged: VecDeque::new() }
    }

    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<(AdminCaller, AdminRequest)>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        loop {
            tokio::select! {
                _ = &mut stopped => return,
                Some((caller, request)) = requests.recv() => self.serve(caller, request).await,
            }
        }
    }

    async fn serve(&mut self, caller: AdminCaller, request: AdminRequest) {
        let reply = match request {
            // A client that has given up must not start a command that it would not learn the outcome of.
            _ if caller.link.end().is_some() => return,
            AdminRequest::Stage { .. } | AdminRequest::Run(_) if !caller.link.is_admin() => AdminReply::NotAdmin,
            AdminRequest::Status => AdminReply::Status(Box::new(self.status().await)),
            AdminRequest::Hints => self.hints().await,
            AdminRequest::Store => AdminReply::Store(self.store),
            AdminRequest::Sizes => AdminReply::Sizes(self.sizes().await),
            AdminRequest::Stage { hash, layout } => self.stage(hash, layout),
            AdminRequest::Staged { hash } => AdminReply::Staged(
                self.staged.iter().find(|(staged, _)| *staged == hash).map(|(_, layout)| layout.clone()),
            ),
            AdminRequest::Run(command) => return self.handle.control().submit(Submitter::Admin(caller), command),
            AdminRequest::Users(request) => {
                let (link, node) = (caller.link.clone(), self.handle.clone());
                return self.handle.access().serve(&link, request, move |mut reply| {
                    if let AdminReply::Users(UsersReply::Refused(text)) = &mut reply
                        && let Some(reworded) = node.reworded(text)
                    {
                        *text = reworded;
                    }
                    caller.reply(reply);
                });
            }
            AdminRequest::ConfirmDots(claim) => confirm_dots(&self.handle, &self.shared, &caller.link, claim).await,
            AdminRequest::Successor(store) => witness::answer(&self.handle, &self.shared, &caller.link, store).await,
            AdminRequest::CheckCopies(asked) => {
                let check = repair::check_copies(self.handle.clone(), self.shared.clone(), caller.link.clone(), asked);
                return drop(crate::net::task::spawn(async move { caller.reply(check.await) }));
            }
            AdminRequest::Backup(request) => {
                let link = caller.link.clone();
                return self.handle.control().backups().ask(&self.handle, &link, request, |reply| caller.reply(reply));
            }
        };
        caller.reply(reply);
    }

    fn stage(&mut self, hash: u64, layout: Layout) -> AdminReply {
        if let Err(error) = layout.validate() {
            return AdminReply::Refused(CommandError::Invalid(error.to_string()));
        }
        self.staged.retain(|(staged, _)| *staged != hash);
        if self.staged.len() == STAGED_MAX {
            self.staged.pop_front();
        }
        self.staged.push_back((hash, layout));
        AdminReply::Done
    }

    async fn hints(&self) -> AdminReply {
        let status = self.handle.status().await;
        if status.counters.get(LANES_SILENT).is_some_and(|lanes| *lanes > 0) {
            return AdminReply::Refused(CommandError::Busy);
        }
        AdminReply::HintsFor(
            status.hints_for.into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name).collect(),
        )
    }

    /// Returns true if this node would start under an old layout after losing its disk. That start would read the
    /// settings anew, so a `join` that was added since this start counts.
    async fn has_outdated_layout(&mut self) -> bool {
        if self.configured_hash.is_none_or(|hash| hash == self.handle.control().snapshot().record.layout.hash()) {
            return false;
        }
        let launcher = self.launcher.clone();
        let check =
            self.join_check.get_or_insert_with(|| tokio::task::spawn_blocking(move || launcher.has_gained_join()));
        if let Ok(has_join) = tokio::time::timeout(SETTINGS_WAIT, check).await {
            self.join_check = None;
            if matches!(has_join, Ok(true)) {
                self.configured_hash = None;
            }
        }
        self.configured_hash.is_some()
    }

    async fn status(&mut self) -> ControlStatus {
        let has_outdated_layout = self.has_outdated_layout().await;
        let (port, snapshot) = (self.handle.control(), self.handle.control().snapshot());
        let progress = port.progress(snapshot.record.epoch);
        let is_copying = progress.partitions_left > 0;
        let syncs = if is_copying { self.handle.sync_status().await } else { SyncStatus::default() };
        let permille =
            if is_copying || progress.is_done || progress.partitions > 0 { permille(&progress, &syncs) } else { 0 };
        let (bytes_received, elapsed_ms) = (port.page_bytes(), (clock::mono_us() - snapshot.began_us) / 1_000);
        let rate = (bytes_received - snapshot.page_bytes_before) * 1_000 / elapsed_ms.max(1);
        let disk = &self.shared.disk;
        let (free_bytes, needed_bytes) =
            (disk.free_bytes.load(Ordering::Relaxed), disk.needed_bytes.load(Ordering::Relaxed));
        ControlStatus {
            member: self.member.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            version_max: LATEST_VERSION,
            record: (*snapshot.record).clone(),
            is_done: snapshot.is_done,
            is_retired: snapshot.is_retired,
            has_outdated_layout,
            partitions: progress.partitions,
            partitions_left: progress.partitions_left,
            permille,
            copies_left: progress.copies_left,
            bytes_received,
            bytes_per_second: if is_copying { rate } else { 0 },
            time_left_ms: time_left_ms(elapsed_ms, permille).filter(|_| is_copying),
            disk_free_bytes: (needed_bytes > 0).then(|| free_bytes.saturating_sub(needed_bytes)),
        }
    }

    /// Returns the size of the rows of each partition that this node holds, or no sizes if the store has stopped.
    async fn sizes(&self) -> Vec<(Partition, u64)> {
        let (view, me) = (self.handle.view(), self.handle.me());
        let held: Vec<_> = (0..view.layout.partitions).map(Partition).filter(|at| view.is_holder(*at, me)).collect();
        let prefixes = held.iter().map(|partition| partition.0.to_be_bytes());
        let ranges: Vec<_> = prefixes.map(|prefix| (prefix.to_vec(), upper_bound(&prefix))).collect();
        let sizes =
            self.shared.run_blocking("measuring the store", move |store| store.range_bytes(Space::Rows, &ranges));
        held.into_iter().zip(sizes.await.unwrap_or_default()).collect()
    }
}

/// Returns how much of a layout change's copying this node has done, in thousandths, including unfinished full syncs.
fn permille(progress: &Progress, syncs: &SyncStatus) -> u32 {
    let (all, left) = (u64::from(progress.partitions), u64::from(progress.partitions_left));
    let finished = all.saturating_sub(left) * 1_000 + syncs.under_way.min(left) * syncs.permille.min(999);
    finished.checked_div(all).unwrap_or(1_000) as u32
}

/// Extrapolates the time left from the progress so far. Returns `None` before the first progress.
fn time_left_ms(elapsed_ms: u64, permille: u32) -> Option<u64> {
    (elapsed_ms * u64::from(1_000 - permille)).checked_div(permille.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_partly_copied_partitions_and_gives_the_time_left() {
        let progress = |partitions, partitions_left| Progress { partitions, partitions_left, ..Progress::default() };
        let syncs = |under_way, permille| SyncStatus { under_way, permille, ..SyncStatus::default() };
        assert_eq!(permille(&progress(10, 6), &syncs(2, 500)), 500);
        assert_eq!(permille(&progress(10, 1), &syncs(4, 1_000)), 999, "it is not finished");
        assert_eq!(permille(&progress(0, 0), &syncs(0, 0)), 1_000, "there is nothing to copy");
        assert_eq!((time_left_ms(3_000, 250), time_left_ms(3_000, 0)), (Some(9_000), None));
    }
}
