//! Reports a shard's state to the host: gauges and counters, alarms, degraded conditions and per-key diagnostics.

use std::collections::BTreeMap;

use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::op::Key;
use crate::node::conditions::NodeCondition;
use crate::node::fence::Absence;
use crate::node::gc_watermark::{GcBlocker, GcBounds};
use crate::node::handover::Progress;
use crate::node::io::Stats;
use crate::node::replica::Overlay;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::counters::{
    LOG_BYTES, LOG_RETAINED, PARTITIONS_CURRENT, SERIAL_STOPPED, SERIAL_VOTES_WAITING, SUCCESSORS_WAITING,
};
use crate::wire::message::{Scope, Ticket};
use crate::wire::status::{HeldStatus, KeyStatus, PROBE_PREFIX, ScrubStatus, SyncStatus};

use super::{Background, FENCED_OUT, Shard};

/// Maximum number of rows that [`Shard::explain`] returns for one key. It also limits the listed dots of writes whose
/// removal arrived before they did.
const EXPLAINED_ROWS_MAX: usize = 256;

/// A snapshot of one shard's gauges and counters, for `tidewater status` and the metrics endpoint.
#[derive(Clone, Debug, Default)]
pub struct ShardStatus {
    pub hints: u64,
    pub hint_bytes: u64,
    /// Maximum bytes of hints that this shard may store.
    pub hint_bytes_max: u64,
    /// Number of stored hints per intended owner.
    pub hints_for: BTreeMap<NodeId, u64>,
    pub log_entries: u64,
    /// Per peer, the number of dots that this replica has applied and the peer's last report lacks.
    pub peer_lag: BTreeMap<NodeId, u64>,
    /// Number of dots that this replica is known to lack, from its peers' reports and from the gaps in its causal
    /// contexts, summed over partitions.
    pub behind: u64,
    /// Number of partitions for which at least one other owner has not yet reported its causal context, or the
    /// operation IDs or serial votes that this replica has asked for.
    pub unheard: u64,
    /// Number of requests that this shard is coordinating.
    pub under_way: u64,
    /// Number of log pulls and full syncs in flight.
    pub pulls: u64,
    /// Number of rows awaiting garbage collection: tombstones, expired data, and records of the part of a counter that
    /// a delete or overwrite removed.
    pub garbage: u64,
    /// Number of partitions that have rows or operation IDs ready for garbage collection.
    pub due: u64,
    /// The longest-running garbage-collection round: its partition, its age and the members that it is waiting for.
    pub held: Option<HeldStatus>,
    pub scrub: ScrubStatus,
    /// Number of partitions holding rows from an unfinished full sync whose dots are not in the causal context yet.
    pub unsure: u64,
    pub sync: SyncStatus,
    /// The reason why this node refuses all requests, if its peers have fenced it for being down too long.
    pub fenced_out: Option<&'static str>,
    /// Members that are currently down, or fenced (excluded for being down too long).
    pub absences: BTreeMap<NodeId, Absence>,
    pub stats: Stats,
}

impl Shard {
    #[cfg(test)]
    pub(in crate::node) fn consents_to(&self, fence: crate::wire::message::Fence) -> bool {
        self.background.gc.consents.contains(&fence)
    }

    /// Returns a snapshot of this shard's gauges and counters.
    pub fn status(&self) -> ShardStatus {
        let Background { repair, gc, scrubber, .. } = &self.background;
        let mut status = ShardStatus {
            hints: self.hints.count,
            hint_bytes: self.hints.bytes,
            hint_bytes_max: self.options.hint_bytes_max,
            hints_for: self.hints.by_owner(),
            log_entries: self.replica.log_entries,
            under_way: self.coordinator.under_way() as u64,
            pulls: repair.anti_entropy.pulls() as u64,
            held: gc.rounds.oldest(self.replica.now_us).map(|held| blocker_status(held, &self.view)),
            scrub: scrubber.scrub.report(),
            sync: repair.anti_entropy.syncs(self.stats.get("syncs_done_total"), self.stats.get("sync_rows_total")),
            fenced_out: self.fenced_out(),
            absences: self.fences.absences(&self.view, self.options.me, self.replica.now_us).collect_tree(),
            stats: self.stats.clone(),
            ..ShardStatus::default()
        };
        status.sync.add(&repair.snapshots.status());
        self.coordinator.level_counts.iter().for_each(|(name, count)| status.stats.add(name, count));
        let (stopped, waiting) = self.serial.count_obstacles(&self.options, &self.view, &self.fences);
        status.stats.add(SERIAL_STOPPED, stopped);
        status.stats.add(SERIAL_VOTES_WAITING, waiting);
        status.stats.add(SUCCESSORS_WAITING, self.coordinator.lifecycle.forwarder.waiting_successors() as u64);
        status.stats.add(LOG_BYTES, self.replica.log_bytes());
        status.stats.add(LOG_RETAINED, self.replica.retention.entries);
        status.stats.add("objects_remembered_total", self.replica.objects.hits);
        status.stats.add("objects_read_total", self.replica.objects.misses);
        for (partition, state) in self.replica.partitions_loaded() {
            if !self.view.is_owner(partition, self.options.me) {
                continue;
            }
            status.garbage += state.garbage;
            status.unsure += u64::from(state.unsure);
            status.due += u64::from(self.replica.has_due(partition, self.replica.clock.last().wall_ms()));
            let (mut behind, mut unheard) =
                (0, repair.awaits_operations(&self.view, &self.fences, &self.replica, self.options.me, partition));
            let mut is_current = !(unheard || state.novice || state.behind || self.serial.lacks_vote(partition));
            for peer in self.view.owners(partition).filter(|peer| *peer != self.options.me) {
                behind = behind.max(repair.anti_entropy.known_missing(peer, partition, &state.seen));
                let lag = status.peer_lag.entry(peer).or_insert(0);
                match repair.anti_entropy.last_said(peer, partition) {
                    Some(theirs) => *lag += theirs.lacks(&state.seen),
                    // The peer has not reported yet, for example because this node just started. Its lag is unknown.
                    None => {
                        unheard = true;
                        is_current &= !self.view.is_up(peer);
                    }
                }
            }
            status.behind += behind;
            status.stats.add(PARTITIONS_CURRENT, is_current.into());
            // A replica that lacks nothing still counts toward no strict quorum until its next round has confirmed that.
            let is_unconfirmed = state.novice && behind == 0;
            status.unheard += u64::from(unheard || is_unconfirmed || self.serial.lacks_vote(partition));
        }
        status
    }

    /// Returns this node's local state for one key, for `tidewater explain`: rows, causal context, hints and GC state.
    pub fn explain(&mut self, now: Now, key: &Key, overlay: &Overlay) -> Result<KeyStatus, StoreError> {
        let partition = self.replica.partition_of(key);
        let is_probe = key.bytes.starts_with(PROBE_PREFIX);
        let mut rows = if is_probe { Vec::new() } else { self.replica.read(overlay, key, &Scope::Glance)? };
        let more = rows.len() >= EXPLAINED_ROWS_MAX;
        rows.truncate(EXPLAINED_ROWS_MAX);
        let mut hints = BTreeMap::new();
        for owner in self.view.owners(partition) {
            let count = self.hints.of_key_for(overlay, partition, owner, key)?;
            if count > 0 {
                hints.insert(self.view.name_of(owner).to_string(), count);
            }
        }
        let Background { repair, gc, .. } = &self.background;
        let held = gc.rounds.held(partition, now.mono_us).map(|held| blocker_status(held, &self.view));
        let syncing =
            repair.anti_entropy.promised(partition).is_some() || repair.snapshots.is_expected(&self.replica, partition);
        let state = self.replica.state(overlay, partition)?;
        Ok(KeyStatus {
            name: self.view.name_of(self.options.me).to_string(),
            partition,
            owner: self.view.is_owner(partition, self.options.me),
            rows,
            more,
            seen: state.seen.clone(),
            dead: state.dead.iter().copied().take(EXPLAINED_ROWS_MAX).collect(),
            hints,
            garbage: state.garbage,
            held,
            syncing,
            wall_ms: now.wall_ms,
        })
    }

    /// Returns this replica's causal context for a partition, or `None` if the partition's state has not been loaded.
    pub fn seen(&self, partition: Partition) -> Option<&Context> {
        Some(&self.replica.loaded(partition)?.seen)
    }

    /// Returns true if this replica is receiving a full copy of the partition from a peer.
    pub fn is_syncing(&self, partition: Partition) -> bool {
        self.background.repair.anti_entropy.promised(partition).is_some()
    }

    /// Drains the degraded conditions that started (`true`) or ended (`false`) since the last call, for the host to
    /// log.
    pub fn take_condition_changes(&mut self) -> Vec<(NodeCondition, bool)> {
        std::mem::take(&mut self.condition_changes)
    }

    /// Drains the messages that need an operator's attention, such as scrub mismatches and fenced members.
    pub fn take_alarms(&mut self) -> Vec<String> {
        std::mem::take(&mut self.alarms)
    }

    /// Returns the reason why this node refuses all requests, if its peers have fenced it for being down too long.
    pub fn fenced_out(&self) -> Option<&'static str> {
        self.fenced_out.then_some(FENCED_OUT)
    }

    /// Returns true if this node has fenced the member's data directory `store`: excluded it from the cluster because
    /// the member was down too long.
    pub fn has_fenced(&self, node: NodeId, store: StoreId) -> bool {
        self.fences.has_fenced(node, store)
    }

    /// Returns the partition that is being garbage-collected, if any, and the agreed bounds of that collection.
    pub fn collecting(&self) -> Option<(Partition, &GcBounds)> {
        self.background.gc.collecting()
    }

    pub(crate) fn is_gc_round(&self, partition: Partition, number: Ticket) -> bool {
        self.background.gc.is_gc_round(partition, number)
    }

    /// Returns this shard's progress in the layout change. It may be reported once the current batch is committed.
    pub(crate) fn progress(&self) -> Progress {
        let progress = self.background.handover.progress(self.view.epoch(), self.background.gc.consents.clone());
        Progress { is_done: progress.is_done && !self.fenced_out, ..progress }
    }
}

fn blocker_status(held: GcBlocker, view: &View) -> HeldStatus {
    HeldStatus {
        partition: held.partition,
        for_ms: held.for_us / 1_000,
        by: held.by.into_iter().map(|node| view.name_of(node).to_string()).collect(),
        told: held.told,
    }
}
