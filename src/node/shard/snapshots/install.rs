//! Installs fully received snapshots. Each ingestion briefly stops the store's writers, so partitions go in groups.

use super::jobs::Job;
use super::receive::Stage;
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Turn;
use crate::node::replica::snapshot::{Head, OWN_BYTES_MAX, OwnWrites};
use crate::node::shard::Shard;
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

impl Shard {
    /// Returns true if another transfer may start: less than two full groups of received snapshots await installation.
    pub(super) fn has_staging_room(&self) -> bool {
        let complete = || self.snapshots.incoming.values().filter(|one| one.stage == Stage::Complete);
        complete().count() < 2 * GROUP_PARTITIONS
            && complete().map(|one| one.bytes).sum::<usize>() < 2 * GROUP_CHUNKS * self.options.page_bytes
    }

    /// Queues a job that builds storage tables from the snapshots of the lowest-numbered incoming partitions. Waits
    /// until those snapshots have fully arrived, and they either fill a group or are all the incoming ones.
    pub(super) fn build_next_group(&mut self) {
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
            entries += self.replica.loaded(*partition).map_or(0, |state| state.log_entries);
            if bytes >= GROUP_CHUNKS * self.options.page_bytes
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
        now: Now,
        group: &[(Partition, Ticket)],
        tables: Result<Tables, StoreError>,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.snapshots.is_building = false;
        self.schedule_snapshots(now);
        let (mut partitions, mut room) = (Vec::new(), OWN_BYTES_MAX);
        for (partition, ticket) in group.iter().copied() {
            let incoming = self.snapshots.incoming.get(&partition).filter(|one| one.ticket == ticket);
            let Some((from, head)) = incoming.and_then(|one| Some((one.from, one.head.clone()?))) else { continue };
            let is_valid = tables.is_ok() && !self.fences.is_fenced(&self.view, from);
            match self.replica.own_writes(turn, partition, &head)?.filter(|own| is_valid && own.bytes() <= room) {
                Some(own) => {
                    room -= own.bytes();
                    partitions.push((partition, head, own));
                }
                None => self.fail_transfer(now, partition),
            }
        }
        match tables {
            Ok(tables) if partitions.len() == group.len() => {
                for (partition, _, own) in &partitions {
                    self.replica.begin_installation(turn, *partition, own)?;
                }
                out.sync_if(self.options.planted != InjectedBug::MarkerNotSynced);
                self.snapshots.installation = Some(Installation { tables: Some(tables), partitions });
            }
            Ok(_) => {}
            Err(error) => {
                self.alarms.push(format!("cannot build tables from snapshots, so their rows are merged: {error}"))
            }
        }
        Ok(())
    }

    /// Returns the tables to ingest, if the current batch has begun a snapshot installation. Before the shard handles
    /// anything else, the host must commit that batch (with an fsync if [`Effects::sync`] is set), ingest the tables,
    /// and call [`Shard::finish_installation`] in a new batch.
    pub(crate) fn take_tables(&mut self) -> Option<Tables> {
        self.snapshots.installation.as_mut()?.tables.take()
    }

    /// Adopts the snapshots whose tables the host has ingested. An error means that the store failed, as in
    /// [`Shard::handle_event`].
    pub(crate) fn finish_installation(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        self.key_lister.clear();
        let Some(Installation { partitions, .. }) = self.snapshots.installation.take() else { return Ok(()) };
        self.replica.forget_cached(&partitions.iter().map(|(partition, ..)| *partition).collect::<Vec<_>>());
        for (partition, head, own) in partitions {
            self.replica.finish_installation(turn, now, partition, head, own)?;
            // These describe the copy that is gone.
            self.trim_frontiers.remove(&partition);
            if self.collecting.take_if(|(collected, ..)| *collected == partition).is_some() {
                self.begin_collecting(now);
            }
            self.stats.add("syncs_done_total", 1);
            self.stats.add("snapshots_installed_total", 1);
            self.end_transfer(now, partition);
        }
        Ok(())
    }
}
