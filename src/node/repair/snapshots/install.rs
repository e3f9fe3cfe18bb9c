//! Installs fully received snapshots. Each ingestion briefly stops the store's writers, so partitions go in groups.

use super::jobs::Job;
use super::receive::Stage;
use crate::data::id::Partition;
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::snapshot::{Head, OWN_BYTES_MAX, OwnWrites};
use crate::storage::{StoreError, Tables};
use crate::wire::message::Ticket;

/// Snapshots are installed in groups. A group is full at this many times `page_bytes` (32 MiB in all by default).
const GROUP_CHUNKS: usize = 128;
/// A group of snapshots is also full at this many partitions, or at `GROUP_ENTRIES` local log entries to apply again.
const GROUP_PARTITIONS: usize = 128;
const GROUP_ENTRIES: u64 = 1_024;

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
        if self.snapshots.is_building {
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
            self.snapshots.is_building = true;
            self.snapshots.jobs.push(Job::Build { group });
        }
    }

    /// Starts installing a group of snapshots whose tables are built: saves each partition's local writes and deletes
    /// its copy. If a partition can no longer accept its snapshot, the tables are dropped and later rebuilt without it.
    pub(super) fn begin_installation(
        &mut self,
        cx: &mut ShardContext,
        group: &[(Partition, Ticket)],
        tables: Result<Tables, StoreError>,
    ) -> Result<(), StoreError> {
        self.snapshots.is_building = false;
        self.schedule_snapshots(cx);
        let (mut partitions, mut room) = (Vec::new(), OWN_BYTES_MAX);
        for (partition, ticket) in group.iter().copied() {
            let incoming = self.snapshots.incoming.get(&partition).filter(|one| one.ticket == ticket);
            let Some((from, head)) = incoming.and_then(|one| Some((one.from, one.head.clone()?))) else { continue };
            let is_valid = tables.is_ok() && !cx.fences.is_fenced(cx.view, from);
            match cx.replica.own_writes(cx.overlay, partition, &head)?.filter(|own| is_valid && own.bytes() <= room) {
                Some(own) => {
                    room -= own.bytes();
                    partitions.push((partition, head, own));
                }
                None => self.fail_transfer(cx, partition),
            }
        }
        match tables {
            Ok(tables) if partitions.len() == group.len() => {
                for (partition, _, own) in &partitions {
                    cx.replica.begin_installation(cx.overlay, *partition, own)?;
                }
                cx.out.sync_if(cx.options.planted != InjectedBug::MarkerNotSynced);
                self.snapshots.installation = Some(Installation { tables: Some(tables), partitions });
            }
            Ok(_) => {}
            Err(error) => {
                cx.alarms.push(format!("cannot build tables from snapshots, so their rows are merged: {error}"))
            }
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
        Ok(installed)
    }
}
