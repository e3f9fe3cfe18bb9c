//! Installs fully received snapshots. Each ingestion briefly stops the store's writers, so partitions go in groups.

use super::jobs::Job;
use super::receive::Stage;
use crate::data::id::Partition;
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::sync::own_writes::{OWN_BYTES_MAX, OwnWrites, Saving, SavingLimits};
use crate::node::replica::sync::snapshot::Head;
use crate::storage::{StoreError, Tables};
use crate::wire::message::Ticket;

/// Snapshots are installed in groups. A group is full at this many times `page_bytes` (32 MiB in all by default).
pub(super) const GROUP_CHUNKS: usize = 128;
/// A group of snapshots is also full at this many partitions, or at `GROUP_ENTRIES` local log entries to apply again.
const GROUP_PARTITIONS: usize = 128;
const GROUP_ENTRIES: u64 = 1_024;

/// How a shard replays its own writes after an installation.
#[derive(Clone, Copy)]
pub(crate) struct ReplayPace {
    /// The pages that the batch that ends the installation applies. Each later batch applies one.
    pub first_pages: usize,
    /// The least time from the start of one such batch to that of the next.
    pub pause_us: u64,
}

impl Default for ReplayPace {
    /// About 8,000 writes are replayed at once, so that most partitions never miss a quorum.
    fn default() -> Self {
        Self { first_pages: 16, pause_us: 1_000 }
    }
}

/// The progress of the group of snapshots that is installed next.
#[derive(Default)]
pub(super) enum Builder {
    #[default]
    Idle,
    /// The worker builds the group's tables.
    Building,
    /// The replica saves its own writes to the group's partitions.
    Built { group: Vec<(Partition, Ticket)>, tables: Tables },
}

/// A group of partitions whose snapshots are being installed: their local writes are saved, to be applied again after.
pub(super) struct Installation {
    /// The storage tables built from the group's snapshots. `None` once the host has taken them for ingestion.
    tables: Option<Tables>,
    partitions: Vec<(Partition, Head, OwnWrites)>,
}

impl Repair {
    /// Returns true if another transfer may start: less than two full groups of received snapshots await installation.
    pub(super) fn has_staging_room(&self, cx: &ShardContext) -> bool {
        let complete = || self.snapshots.incoming.values().filter(|one| one.stage == Stage::Complete);
        complete().count() < 2 * GROUP_PARTITIONS
            && complete().map(|one| one.bytes).sum::<usize>() < 2 * GROUP_CHUNKS * cx.options.page_bytes
    }

    /// Queues a job that builds storage tables from the snapshots of the lowest-numbered incoming partitions. Waits
    /// until those snapshots have fully arrived, and they either fill a group or are all the incoming ones.
    pub(super) fn build_next_group(&mut self, cx: &mut ShardContext) {
        if !matches!(self.snapshots.builder, Builder::Idle) {
            return;
        }
        let (mut group, mut bytes, mut entries) = (Vec::new(), 0, 0);
        for (partition, incoming) in &self.snapshots.incoming {
            // Tables that skipped this partition would overlap its later ones, and compaction would rewrite both.
            if incoming.stage != Stage::Complete {
                return;
            }
            group.push((*partition, incoming.ticket));
            bytes += incoming.bytes;
            entries += cx.replica.loaded(*partition).map_or(0, |state| state.log_entries);
            if bytes >= GROUP_CHUNKS * cx.options.page_bytes
                || group.len() >= GROUP_PARTITIONS
                || entries >= GROUP_ENTRIES
            {
                break;
            }
        }
        if !group.is_empty() {
            self.snapshots.builder = Builder::Building;
            self.snapshots.jobs.push(Job::Build { group });
        }
    }

    /// Takes the tables that the worker has built for a group of snapshots.
    pub(super) fn take_built(
        &mut self,
        cx: &mut ShardContext,
        group: Vec<(Partition, Ticket)>,
        tables: Result<Tables, StoreError>,
    ) -> Result<(), StoreError> {
        self.snapshots.builder = Builder::Idle;
        self.schedule_snapshots(cx);
        match tables {
            Ok(tables) => self.snapshots.builder = Builder::Built { group, tables },
            Err(error) => {
                cx.alarms.push(format!("cannot build tables from snapshots, so their rows are merged: {error}"));
                for (partition, ticket) in group {
                    if self.snapshots.incoming.get(&partition).is_some_and(|one| one.ticket == ticket) {
                        self.fail_transfer(cx, partition);
                    }
                }
            }
        }
        self.begin_installation(cx)
    }

    /// Saves some of the local writes of the group whose tables are built. Once all are saved, starts the installation and
    /// deletes the local copies. If a partition can no longer accept its snapshot, the tables are rebuilt without it.
    pub(super) fn begin_installation(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let Builder::Built { group, .. } = &self.snapshots.builder else { return Ok(()) };
        let (group, mut partitions) = (group.clone(), Vec::new());
        self.schedule_snapshots(cx);
        let pages = if cx.has_room { self.log_bytes_max } else { 0 };
        let mut limits = SavingLimits { page: cx.options.page_bytes, marker: OWN_BYTES_MAX, pages };
        // A long log ends its group, so the other partitions are not read in each of its steps.
        for (partition, ticket) in group.iter().copied().rev() {
            let incoming = self.snapshots.incoming.get(&partition).filter(|one| one.ticket == ticket);
            let Some((from, head)) = incoming.and_then(|one| Some((one.from, one.head.clone()?))) else { break };
            match cx.replica.save_own_writes(cx.overlay, partition, &head.seen, &limits)? {
                Saving::Continues => return Ok(()),
                Saving::Done(own) if !cx.fences.is_fenced(cx.view, from) => {
                    limits.marker -= own.bytes();
                    partitions.push((partition, head, own));
                }
                Saving::Done(_) | Saving::Impossible => self.fail_transfer(cx, partition),
            }
        }
        if let Builder::Built { tables, .. } = std::mem::take(&mut self.snapshots.builder)
            && partitions.len() == group.len()
        {
            for (partition, _, own) in &partitions {
                cx.replica.begin_installation(cx.overlay, *partition, own)?;
            }
            cx.out.sync_if(cx.options.planted != InjectedBug::MarkerNotSynced);
            self.snapshots.installation = Some(Installation { tables: Some(tables), partitions });
        }
        Ok(())
    }

    /// Returns the tables to ingest, if the current batch has begun a snapshot installation.
    pub fn take_tables(&mut self) -> Option<Tables> {
        self.snapshots.installation.as_mut()?.tables.take()
    }

    /// Adopts the snapshots whose tables the host has ingested, and returns their partitions.
    pub fn finish_installation(&mut self, cx: &mut ShardContext) -> Result<Vec<Partition>, StoreError> {
        let Some(Installation { partitions, .. }) = self.snapshots.installation.take() else { return Ok(Vec::new()) };
        let installed: Vec<Partition> = partitions.iter().map(|(partition, ..)| *partition).collect();
        cx.replica.forget_cached(&installed);
        for (partition, head, own) in partitions {
            cx.replica.finish_installation(cx.overlay, cx.now, partition, head, own)?;
            // The frontier describes the copy that is gone.
            self.trim_frontiers.remove(&partition);
            cx.stats.add("syncs_done_total", 1);
            cx.stats.add("snapshots_installed_total", 1);
            self.end_transfer(cx, partition);
        }
        self.replay_own_writes(cx, self.snapshots.replay_pace.first_pages)?;
        Ok(installed)
    }

    /// Applies some of the writes that installations have saved. The partitions count toward no quorum meanwhile, so this
    /// does not wait for the budget of background work.
    pub fn replay_own_writes(&mut self, cx: &mut ShardContext, pages: usize) -> Result<(), StoreError> {
        for partition in cx.replica.replay(cx.overlay, cx.now, pages)? {
            cx.stats.add("snapshot_replays_total", 1);
            self.queue_pulls(cx, partition);
        }
        self.snapshots.replay_at_us = cx.now.mono_us + self.snapshots.replay_pace.pause_us;
        Ok(())
    }
}
