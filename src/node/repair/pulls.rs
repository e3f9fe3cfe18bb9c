//! Fetches the writes that this replica lacks, from a peer's log or by a full sync, and serves such requests of peers.

use std::collections::BTreeSet;

use super::Repair;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::node::anti_entropy::FullSync;
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::replica::sync::row_digests::{Buckets, describe_page};
use crate::node::replica::sync::{RowPage, size as row_bytes};
use crate::node::replica::{PartitionState, Replica};
use crate::storage::{Extent, StoreError};
use crate::wire::control::HandoverBody;
use crate::wire::message::{Body, LogRow, Ticket};
use crate::wire::packed_log::PackedLog;
use crate::wire::row_digests::{RowDigests, SyncPage};

/// A full-sync page holds about `page_bytes` divided by this, so that reading or merging it barely delays requests.
const ROW_PAGE_DIVISOR: usize = 8;
/// A bootstrapping replica that lacks this many dots asks for a snapshot, even if the log might still have them.
const SNAPSHOT_DOTS_MIN: u64 = 256;
/// The approximate bytes of a log entry in a page, without its key and its rows.
const ENTRY_BYTES: usize = 48;
/// The pause before a full-sync page that a backup has deferred is requested again.
const DEFERRED_PAGE_US: u64 = 200_000;

impl Repair {
    pub fn row_page_bytes(&self, cx: &ShardContext) -> usize {
        row_page_bytes(cx.options)
    }

    /// Returns true if a running full sync will deliver one of these dots, or a backup defers it. The write must be refused.
    /// [`AntiEntropy::is_to_bring`](crate::node::anti_entropy::AntiEntropy::is_to_bring) explains the race.
    pub fn conflicts_with_full_sync(
        &mut self,
        cx: &mut ShardContext,
        partition: Partition,
        dots: impl Iterator<Item = Dot>,
    ) -> Result<bool, StoreError> {
        let seen = &cx.replica.state(cx.overlay, partition)?.seen;
        Ok(cx.options.planted != InjectedBug::WritesAmidSync
            && self.anti_entropy.defers(cx.now.mono_us, partition, seen, dots))
    }

    /// Finds partitions with rows left by an unfinished full sync, and schedules adding those rows' dots to the causal
    /// context.
    pub fn schedule_leftover_rows(&mut self, cx: &mut ShardContext) {
        let anti_entropy = &self.anti_entropy;
        let left = |(partition, state): &(Partition, &PartitionState)| {
            state.unsure
                && cx.view.is_holder(*partition, cx.options.me)
                && !anti_entropy.is_pulling(*partition)
                && cx.options.planted != InjectedBug::SyncRowsNotSeen
        };
        let left: Vec<Partition> = cx.replica.partitions_loaded().filter(left).map(|(at, _)| at).collect();
        for partition in left {
            self.adopting.entry(partition).or_default();
        }
        if !self.adopting.is_empty() {
            self.adopt_at_us = self.adopt_at_us.min(cx.now.mono_us);
        }
    }

    /// Describes the rows that [`Repair::adopt_leftover_rows`] reads next.
    pub(crate) fn leftover_extent(&self, options: &ShardOptions) -> Option<Extent> {
        let (partition, after) = self.adopting.first_key_value()?;
        Some(Replica::page_extent(*partition, after.as_ref(), row_page_bytes(options)))
    }

    /// Adds the dots of one page of leftover full-sync rows to the causal context.
    pub fn adopt_leftover_rows(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        // A restarted full sync delivers these rows again.
        let anti_entropy = &self.anti_entropy;
        self.adopting.retain(|partition, _| !anti_entropy.is_pulling(*partition));
        if let Some((partition, after)) = self.adopting.pop_first() {
            let bytes_max = self.row_page_bytes(cx);
            let next = cx.replica.enter_rows(cx.overlay, cx.now, partition, after.as_ref(), bytes_max)?;
            cx.stats.add("sync_rows_entered_total", 1);
            self.adopting.extend(next.map(|next| (partition, Some(next))));
        }
        self.adopt_at_us = if self.adopting.is_empty() { u64::MAX } else { cx.now.mono_us };
        Ok(())
    }

    /// Pulls from an owner whose answer to a request has shown dots that this replica lacks. Its last report may predate those.
    pub fn pull_now(&mut self, cx: &mut ShardContext, partition: Partition, from: NodeId) -> Result<(), StoreError> {
        if !cx.view.is_holder(partition, cx.options.me) {
            return Ok(());
        }
        self.anti_entropy.withdraw_report(from, partition);
        self.anti_entropy.queue_pull(partition, from);
        self.pull_next(cx)
    }

    /// Lets the queued pulls take the place of those that await a peer which has just become unresponsive.
    pub fn handle_unresponsive(&mut self, cx: &mut ShardContext, peer: NodeId) -> Result<(), StoreError> {
        self.anti_entropy.abandon_log_pulls(peer);
        self.pull_next(cx)
    }

    /// Sends queued log pulls until the concurrency limit is reached.
    pub fn pull_next(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        while let Some((partition, from)) = self.anti_entropy.next_pull(cx.now.mono_us) {
            let have = cx.replica.state(cx.overlay, partition)?.seen.clone();
            // Skip the pull if the missing dots have arrived meanwhile. Do pull if the peer's report is withdrawn: two
            // owners whose rounds coincide could otherwise withdraw each other's reports in every round and never pull.
            let lacking = self.anti_entropy.seen_by(from, partition).map(|theirs| have.lacks(theirs));
            let responds = cx.view.is_up(from) && !cx.health.is_unresponsive(from);
            let is_useless = lacking == Some(0) || !responds || self.snapshots.is_expected(cx.replica, partition);
            if is_useless || lacking >= Some(SNAPSHOT_DOTS_MIN) && self.expect_snapshot(cx, from, partition) {
                self.anti_entropy.end_pull(partition);
                continue;
            }
            debug_assert!(from != cx.options.me, "a replica pulls only from other nodes");
            cx.stats.add("pulls_total", 1);
            cx.out.send_background(from, partition, Body::Pull { have });
        }
        Ok(())
    }

    /// Applies a page of a peer's replication log, and pulls the next one. `more` is true if the peer has further
    /// pages. If `trimmed`, the peer's log cannot supply the missing dots and a full sync starts instead.
    pub fn handle_log_page(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        entries: PackedLog,
        more: bool,
        trimmed: bool,
    ) -> Result<(), StoreError> {
        if !self.anti_entropy.answers_pull(partition, from, cx.now.mono_us) {
            return Ok(());
        }
        let merges_rows =
            cx.options.planted == InjectedBug::BootstrapsMergeRows && cx.replica.state(cx.overlay, partition)?.novice;
        let trimmed = trimmed || merges_rows;
        // A duplicate reply must not restart a running full sync.
        let begins_sync = trimmed && self.anti_entropy.promised(partition).is_none();
        if begins_sync && !merges_rows && self.expect_snapshot(cx, from, partition) {
            self.anti_entropy.end_pull(partition);
            return self.pull_next(cx);
        }
        if begins_sync
            && !merges_rows
            && let Some(other) = self.other_log(cx, from, partition)?
        {
            self.anti_entropy.end_pull(partition);
            self.anti_entropy.queue_pull(partition, other);
            return self.pull_next(cx);
        }
        self.short_logs.remove(&partition);
        let (taken, entries) = (entries.len() as u64, entries.unpack());
        // Removals count too, because a peer's full sync logs a serial removal under a dot of that peer.
        let dots = entries.iter().flat_map(|entry| entry.dots().into_iter().chain(entry.removes.iter().copied()));
        if self.anti_entropy.promised(partition).is_none()
            && self.anti_entropy.backup_lease.defers(cx.now.mono_us, dots)
        {
            self.anti_entropy.end_pull(partition);
            return self.pull_next(cx);
        }
        cx.stats.add("exchange_rows_taken_total", taken);
        if cx.options.sync_bytes_per_second > 0 {
            self.limit_rate(cx, log_page_bytes(&entries));
        }
        // The reply to a late duplicate of a pull may hold writes that the running full sync is going to deliver.
        if self.anti_entropy.promised(partition).is_none() {
            cx.replica.apply_log_page(cx.overlay, cx.now, partition, entries)?;
        }
        if begins_sync {
            cx.stats.add("full_syncs_total", 1);
            self.anti_entropy.ask_page(partition, None, cx.now.mono_us.max(self.transfer_at_us));
            self.request_sync_pages(cx)?;
        }
        if trimmed {
            return Ok(());
        }
        self.anti_entropy.record_response(partition, cx.now.mono_us);
        match more && taken > 0 {
            true => self.anti_entropy.pull_more(partition),
            false => self.anti_entropy.end_pull(partition),
        }
        self.pull_next(cx)
    }

    /// Returns another owner whose log may have the oldest dots that the log of `from` lacks. The log of an owner that has just
    /// installed a snapshot starts there, which is no reason for a full sync. No owner gets a second chance.
    fn other_log(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
    ) -> Result<Option<NodeId>, StoreError> {
        let tried = self.short_logs.entry(partition).or_default();
        let Some(theirs) = self.anti_entropy.last_said(from, partition).filter(|_| !tried.contains(&from)) else {
            return Ok(None);
        };
        tried.push(from);
        let mine = &cx.replica.state(cx.overlay, partition)?.seen;
        let has_oldest = |other: &Context| {
            mine.missing(theirs)
                .all(|lacked| other.contains(Dot { incarnation: lacked.incarnation, counter: lacked.first }))
        };
        let mut others = cx.view.owners(partition).filter(|node| cx.view.is_up(*node) && !tried.contains(node));
        Ok(others.find(|node| self.anti_entropy.seen_by(*node, partition).is_some_and(has_oldest)))
    }

    /// Merges one page of a full sync, then requests the next page or, after the last one, adopts the causal context
    /// that the sender had at the first page.
    /// `ticket` is that of the request, if the page answers a comparison.
    pub fn handle_sync_page(
        &mut self,
        cx: &mut ShardContext,
        (from, partition, ticket): (NodeId, Partition, Option<Ticket>),
        SyncPage { seen, dead, after, rows, next, equal }: SyncPage,
    ) -> Result<(), StoreError> {
        if ticket.is_some_and(|ticket| !self.anti_entropy.is_compared(partition, ticket)) {
            return Ok(());
        }
        if !self.anti_entropy.answers_pull(partition, from, cx.now.mono_us) {
            return Ok(());
        }
        if !self.anti_entropy.expects_page(partition, after.as_ref()) {
            return Ok(());
        }
        let first = after.is_none() || cx.options.planted == InjectedBug::SyncTrustedLate;
        let context: Context = {
            let mut context = seen.clone();
            dead.iter().for_each(|dot| {
                context.insert(*dot);
            });
            context
        };
        let (lease, now_us) = (&self.anti_entropy.backup_lease, cx.now.mono_us);
        if lease.defers_copy(now_us, &context) || lease.defers(now_us, rows.iter().flat_map(|(_, row)| row.dots())) {
            self.anti_entropy.ask_page(partition, after, now_us + DEFERRED_PAGE_US);
            return Ok(());
        }
        if first {
            // The new sync may write rows before the position that the scan for leftover rows has reached.
            self.adopting.remove(&partition);
            let left = cx.replica.begin_sync(cx.overlay, partition)?;
            let left = left || self.anti_entropy.promised(partition).is_some_and(|before| before.left);
            self.anti_entropy.begin_full_sync(partition, FullSync { seen, dead, left, after: after.clone() });
        } else if self.anti_entropy.promised(partition).is_some_and(|sync| !seen.covers(&sync.seen))
            && cx.options.planted != InjectedBug::SyncSourceTrusted
        {
            // The sender's context shrank, so it lost its disk. Its remaining pages would lack rows that the first
            // page's context covers.
            cx.stats.add("syncs_broken_off_total", 1);
            self.anti_entropy.end_pull(partition);
            return self.pull_next(cx);
        }
        let known = &cx.replica.state(cx.overlay, partition)?.seen;
        let is_new = |dot: &Dot| {
            !known.contains(*dot) && self.anti_entropy.promised(partition).is_some_and(|sync| !sync.seen.contains(*dot))
        };
        if rows.iter().any(|(_, row)| row.dots().iter().any(is_new))
            && cx.options.planted != InjectedBug::NewsOfSyncsLost
        {
            self.anti_entropy.bring_more(partition);
        }
        let FullSync { seen: promised, dead, left, .. } =
            self.anti_entropy.promised(partition).cloned().unwrap_or_default();
        cx.stats.add("sync_rows_total", rows.len() as u64);
        let bytes: usize = rows.iter().map(|(at, row)| at.len() + row_bytes(row)).sum::<usize>() + equal.len();
        cx.stats.add("sync_bytes_total", bytes as u64);
        self.limit_rate(cx, bytes);
        let bytes_max = self.row_page_bytes(cx);
        let buckets = Buckets { seed: ticket.unwrap_or_default(), count: equal.len() };
        let is_omitted = |at: &[u8]| !equal.is_empty() && equal[buckets.of(at)];
        let (range, rows) = ((after.as_ref(), next), (rows, &is_omitted as _));
        let next = cx.replica.merge_row_page(cx.overlay, cx.now, partition, &context, range, rows, bytes_max)?;
        let dead = if cx.options.planted == InjectedBug::DeadNotSent { Vec::new() } else { dead };
        if cx.options.planted == InjectedBug::SyncTrustedEarly {
            cx.replica.finish_sync(cx.overlay, partition, &promised, &dead, left)?;
        }
        match next {
            Some(next) => {
                self.anti_entropy.ask_page(partition, Some(next), cx.now.mono_us.max(self.transfer_at_us));
                self.request_sync_pages(cx)?;
            }
            None => {
                cx.replica.finish_sync(cx.overlay, partition, &promised, &dead, left)?;
                cx.stats.add("syncs_done_total", 1);
                self.snapshots.allow_again(partition);
                self.anti_entropy.end_pull(partition);
                self.pull_next(cx)?;
            }
        }
        Ok(())
    }

    /// Requests every full-sync page that the rate limit allows by now.
    ///
    /// Only the pages after the first are compared. Until the first page arrives, the replica still accepts writes that the sender has removed,
    /// and a bucket that was equal would keep such a write for good.
    pub fn request_sync_pages(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        while let Some((from, partition, after)) = self.anti_entropy.next_page(cx.now.mono_us) {
            let (ticket, page_bytes) = (cx.tickets.issue(), self.row_page_bytes(cx));
            let digests = match &after {
                Some(after) => describe_page(cx.overlay, partition, after, ticket, page_bytes)?,
                None => None,
            };
            if let Some(digests) = digests {
                self.anti_entropy.compare_page(partition, ticket);
                cx.stats.add("sync_pages_compared_total", 1);
                cx.stats.add("sync_bytes_total", size_of_val(&digests.buckets[..]) as u64);
                cx.out.send_handover(from, partition, ticket, HandoverBody::CompareRows(Box::new(digests)));
            } else {
                cx.out.send_background(from, partition, Body::SyncPull { after });
            }
        }
        Ok(())
    }

    /// Sends a peer the rows of a full-sync page that differ from its own.
    pub fn serve_comparison(
        &mut self,
        cx: &mut ShardContext,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        theirs: RowDigests,
    ) -> Result<(), StoreError> {
        let page = cx.replica.differing_rows(cx.overlay, partition, (theirs, ticket), self.row_page_bytes(cx))?;
        cx.out.send_handover(from, partition, ticket, HandoverBody::DifferingRows(Box::new(page)));
        Ok(())
    }

    /// Sends a peer the next page of the log entries that its causal context `have` lacks.
    pub fn serve_pull(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        have: &Context,
    ) -> Result<(), StoreError> {
        let page =
            cx.replica.log_page(cx.overlay, partition, have, cx.options.page_bytes, cx.options.message_bytes_max)?;
        cx.stats.add("exchange_rows_sent_total", page.entries.len() as u64);
        let entries = PackedLog::pack(page.entries);
        cx.out.send_background(from, partition, Body::PullReply { entries, more: page.more, trimmed: page.trimmed });
        Ok(())
    }

    /// Sends a peer the page of a full sync that starts after the row key `after`.
    pub fn serve_sync_page(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        after: Option<bytes::Bytes>,
    ) -> Result<(), StoreError> {
        let bytes_max = self.row_page_bytes(cx);
        let RowPage { seen, dead, rows, next } =
            cx.replica.row_page(cx.overlay, partition, after.as_ref(), bytes_max)?;
        cx.out.send_background(from, partition, Body::SyncPage { seen, dead, after, rows, next });
        Ok(())
    }
}

/// Returns the size of a full sync's page.
pub(crate) fn row_page_bytes(options: &ShardOptions) -> usize {
    options.page_bytes / ROW_PAGE_DIVISOR
}

/// Returns the approximate bytes of a log page in a message. A row that several entries share counts once.
fn log_page_bytes(entries: &[LogRow]) -> usize {
    let mut counted = BTreeSet::new();
    let rows = entries.iter().flat_map(|entry| entry.rows.iter().map(|(path, row)| (&entry.key, path, row)));
    let rows = rows.filter(|(key, path, _)| counted.insert((*key, *path)));
    let bytes = rows.map(|(key, path, row)| key.bytes.len() + path.member.len() + row.as_ref().map_or(0, row_bytes));
    entries.len() * ENTRY_BYTES + bytes.sum::<usize>()
}
