//! The receiver's side of a snapshot transfer: chooses the senders, asks for the chunks and has them staged.

use super::install::GROUP_CHUNKS;
use super::jobs::Job;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::repair::Repair;
use crate::node::replica::sync::snapshot::Head;
use crate::storage::StoreError;
use crate::wire::control::HandoverBody;
use crate::wire::message::Ticket;
use crate::wire::snapshot::{Chunk, Cursor, SnapshotBody};

/// The most partitions that one shard streams at once, each with one chunk in flight.
const STREAMS_MAX: usize = 16;
/// A chunk is requested again if it makes no progress for this long. The transfer fails after [`TRIES_MAX`] attempts.
const ANSWER_US: u64 = 2_000_000;
const TRIES_MAX: u32 = 5;

/// A snapshot that this shard is receiving.
pub(super) struct Incoming {
    pub from: NodeId,
    pub ticket: Ticket,
    /// The sender's replication state of the partition at the snapshot. `None` until the first chunk has arrived.
    pub head: Option<Head>,
    /// The start of the next chunk. `None` before the first chunk and after the last.
    cursor: Option<Cursor>,
    pub bytes: usize,
    pub stage: Stage,
}

/// The state of an incoming snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for a chunk that has been requested `tries` times so far. The next request is due at `at_us`.
    Asking { at_us: u64, tries: u32 },
    /// All chunks have arrived. The worker stages them before it runs any later job.
    Complete,
}

impl Incoming {
    /// Returns the share of the snapshot that has arrived, in thousandths.
    pub(super) fn permille(&self) -> u64 {
        match (&self.head, &self.cursor) {
            (None, _) => 0,
            // Row keys are ordered by a 64-bit hash after the partition number.
            (_, Some(Cursor { section: 0, key, .. })) => {
                let hash = key.get(2..).and_then(|rest| rest.first_chunk()).map_or(0, |hash| u64::from_be_bytes(*hash));
                ((u128::from(hash) * 1_000) >> 64) as u64
            }
            _ => 999,
        }
    }
}

impl Repair {
    /// Returns true if the partition may catch up by snapshot: the node has its cluster record, the local copy is
    /// replaceable, and no transfer has failed since the partition's last full sync.
    fn may_take_snapshot(&self, cx: &ShardContext, partition: Partition) -> bool {
        cx.view.is_founded() && cx.replica.is_replaceable(partition) && !self.snapshots.failed.contains(&partition)
    }

    /// Returns true if the partition waits for a snapshot and can still install it. The log is kept for that purpose
    /// as long as for a live peer.
    pub fn expects_snapshot(&self, cx: &ShardContext, partition: Partition) -> bool {
        self.snapshots.is_expected(cx.replica, partition)
            && self.may_take_snapshot(cx, partition)
            && !self.is_log_over(cx, 2)
    }

    /// Queues a snapshot transfer of the partition, because `peer` has writes that this replica lacks. Returns false if
    /// the partition must catch up from the log or by a row-by-row full sync instead.
    pub fn expect_snapshot(&mut self, cx: &mut ShardContext, peer: NodeId, partition: Partition) -> bool {
        let may_take = self.may_take_snapshot(cx, partition);
        if may_take && !self.snapshots.is_expected(cx.replica, partition) {
            self.snapshots.wanted.insert(partition, peer);
            self.schedule_snapshots(cx);
        }
        may_take
    }

    /// Gives each unanswered request to this peer its whole time again.
    pub(in crate::node::repair) fn await_chunks(&mut self, now_us: u64, peer: NodeId) {
        for incoming in self.snapshots.incoming.values_mut().filter(|incoming| incoming.from == peer) {
            if let Stage::Asking { at_us, tries: 1.. } = &mut incoming.stage {
                *at_us = now_us + ANSWER_US;
            }
        }
    }

    pub(super) fn schedule_snapshots(&mut self, cx: &mut ShardContext) {
        self.snapshots.step_at_us =
            Some(self.snapshots.step_at_us.map_or(cx.now.mono_us, |at_us| at_us.min(cx.now.mono_us)));
    }

    /// Starts queued transfers, sends the chunk requests that are due, and advances the group that is installed next.
    pub fn step_snapshots(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        self.start_transfers(cx);
        // The next group arrives while the worker builds tables, as far as the node's memory allows.
        let chunks = (cx.options.objects_bytes as usize / 2 / cx.options.page_bytes).clamp(STREAMS_MAX, GROUP_CHUNKS);
        let may_ask = self.snapshots.unstaged_bytes < chunks * cx.options.page_bytes;
        let (mut asked, mut failed) = (Vec::new(), Vec::new());
        for (partition, incoming) in self.snapshots.incoming.iter_mut().filter(|_| may_ask) {
            let Stage::Asking { at_us, tries } = &mut incoming.stage else { continue };
            if cx.now.mono_us < self.transfer_at_us.max(*at_us) {
                continue;
            }
            (*at_us, *tries) = (cx.now.mono_us + ANSWER_US, *tries + 1);
            match *tries > TRIES_MAX {
                true => failed.push(*partition),
                false => asked.push((incoming.from, *partition, incoming.ticket, incoming.cursor.clone())),
            }
        }
        for (to, partition, ticket, cursor) in asked {
            cx.out.send_handover(to, partition, ticket, HandoverBody::Snapshot(SnapshotBody::Ask(cursor)));
        }
        let due_us = |incoming: &Incoming| match incoming.stage {
            Stage::Asking { at_us, .. } => may_ask.then_some(at_us.max(self.transfer_at_us)),
            Stage::Complete => None,
        };
        self.snapshots.step_at_us = self.snapshots.incoming.values().filter_map(due_us).min();
        failed.into_iter().for_each(|partition| self.fail_transfer(cx, partition));
        self.build_next_group(cx);
        self.begin_installation(cx)
    }

    /// Starts the waiting transfers in partition order, so that each group of tables covers a range of keys of its own.
    fn start_transfers(&mut self, cx: &mut ShardContext) {
        // Under a low rate limit, many streams would each wait longer than their senders keep a snapshot.
        let chunks_per_second =
            cx.options.sync_bytes_per_second.checked_sub(1).map(|rate| rate / cx.options.page_bytes as u64);
        let streams_max = chunks_per_second.map_or(STREAMS_MAX, |chunks| STREAMS_MAX.min(chunks as usize + 1));
        let mut streams = self.snapshots.incoming.values().filter(|one| one.stage != Stage::Complete).count();
        while streams < streams_max
            && self.has_staging_room(cx)
            && let Some((partition, peer)) = self.snapshots.wanted.pop_first()
        {
            if !self.may_take_snapshot(cx, partition) {
                self.anti_entropy.queue_pull(partition, peer);
                continue;
            }
            let (from, ticket) = (self.choose_sender(cx, partition).unwrap_or(peer), cx.tickets.issue());
            let stage = Stage::Asking { at_us: cx.now.mono_us, tries: 0 };
            self.snapshots
                .incoming
                .insert(partition, Incoming { from, ticket, head: None, cursor: None, bytes: 0, stage });
            cx.stats.add("full_syncs_total", 1);
            cx.stats.add("snapshots_started_total", 1);
            streams += 1;
        }
    }

    /// Chooses the live peer to copy the partition from. Each peer is scored by how many dots it has reported that this
    /// replica lacks. Of the peers with at least 7/8 of the top score, the one currently sending this shard the fewest
    /// snapshots wins.
    fn choose_sender(&self, cx: &ShardContext, partition: Partition) -> Option<NodeId> {
        let mine = &cx.replica.loaded(partition)?.seen;
        let is_usable =
            |peer: &NodeId| *peer != cx.options.me && cx.view.is_up(*peer) && !cx.fences.is_fenced(cx.view, *peer);
        let offer = |peer| Some((peer, mine.lacks(self.anti_entropy.seen_by(peer, partition)?)));
        let offers: Vec<(NodeId, u64)> = cx.view.holders(partition).filter(is_usable).filter_map(offer).collect();
        let most = offers.iter().map(|(_, dots)| *dots).max().filter(|most| *most > 0)?;
        let streams = self.snapshots.incoming.values().filter(|one| one.stage != Stage::Complete);
        let good = offers.into_iter().filter(|(_, dots)| *dots >= most - most / 8).map(|(peer, _)| peer);
        good.min_by_key(|peer| streams.clone().filter(|one| one.from == *peer).count())
    }

    /// Stages a chunk if it is the one that was asked for.
    pub(super) fn take_chunk(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        ticket: Ticket,
        chunk: Chunk,
    ) {
        let lease = self.anti_entropy.backup_lease.clone();
        let Some(incoming) = self.awaited(from, partition, ticket).filter(|one| one.cursor == chunk.from) else {
            return;
        };
        if chunk.from.is_none() {
            incoming.head = chunk.head.and_then(|head| Head::decode(&head));
            if incoming.head.take_if(|head| lease.defers_copy(cx.now.mono_us, &head.seen)).is_some() {
                incoming.stage = Stage::Asking { at_us: cx.now.mono_us + ANSWER_US, tries: 0 };
                return self.schedule_snapshots(cx);
            }
        }
        if incoming.head.is_none() {
            return self.fail_transfer(cx, partition);
        }
        let bytes = chunk.pairs.len();
        let stage =
            if chunk.next.is_some() { Stage::Asking { at_us: cx.now.mono_us, tries: 0 } } else { Stage::Complete };
        (incoming.cursor, incoming.bytes, incoming.stage) = (chunk.next, incoming.bytes + bytes, stage);
        self.snapshots.unstaged_bytes += bytes;
        self.schedule_snapshots(cx);
        self.snapshots.jobs.push(Job::Stage { partition, ticket, pairs: chunk.pairs });
        cx.stats.add("sync_bytes_total", bytes as u64);
        self.limit_rate(cx, bytes);
    }

    pub(super) fn take_refusal(&mut self, cx: &mut ShardContext, from: NodeId, partition: Partition, ticket: Ticket) {
        if self.awaited(from, partition, ticket).is_some() {
            self.fail_transfer(cx, partition);
        }
    }

    /// Returns the transfer to which a peer's answer belongs, if that transfer waits for an answer.
    fn awaited(&mut self, from: NodeId, partition: Partition, ticket: Ticket) -> Option<&mut Incoming> {
        let incoming = self.snapshots.incoming.get_mut(&partition)?;
        let is_awaited =
            (incoming.from, incoming.ticket) == (from, ticket) && matches!(incoming.stage, Stage::Asking { .. });
        is_awaited.then_some(incoming)
    }

    /// Counts the `rows` of a chunk that the worker has staged, which makes room for another chunk.
    pub(super) fn take_staged(
        &mut self,
        cx: &mut ShardContext,
        partition: Partition,
        ticket: Ticket,
        rows: Result<u64, StoreError>,
    ) {
        self.schedule_snapshots(cx);
        if self.snapshots.incoming.get(&partition).is_none_or(|one| one.ticket != ticket) {
            return;
        }
        match rows {
            Ok(rows) => cx.stats.add("sync_rows_total", rows),
            Err(error) => {
                cx.alarms.push(format!("cannot stage the snapshot of {partition:?}, so its rows are merged: {error}"));
                self.fail_transfer(cx, partition);
            }
        }
    }

    /// Ends a transfer that cannot succeed. The partition catches up from the log or by a row-by-row full sync instead.
    pub(super) fn fail_transfer(&mut self, cx: &mut ShardContext, partition: Partition) {
        self.snapshots.failed.insert(partition);
        cx.stats.add("snapshots_failed_total", 1);
        self.end_transfer(cx, partition);
    }

    /// Forgets a transfer and its staged chunks, and queues log pulls from the partition's other old and new owners.
    pub(super) fn end_transfer(&mut self, cx: &mut ShardContext, partition: Partition) {
        let Some(incoming) = self.snapshots.incoming.remove(&partition) else { return };
        self.snapshots.jobs.push(Job::Discard { ticket: incoming.ticket });
        cx.replica.drop_saved_writes(cx.overlay, partition);
        self.queue_pulls(cx, partition);
    }

    pub(super) fn queue_pulls(&mut self, cx: &mut ShardContext, partition: Partition) {
        let (view, me) = (cx.view, cx.options.me);
        for peer in view.holders(partition).filter(|peer| *peer != me && view.is_holder(partition, me)) {
            self.anti_entropy.queue_pull(partition, peer);
        }
        self.schedule_snapshots(cx);
    }
}
