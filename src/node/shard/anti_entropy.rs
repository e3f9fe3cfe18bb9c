//! The shard's side of anti-entropy: sends reports, pulls log entries, runs full syncs, sends read repairs and trims
//! the replication log. `node::anti_entropy` holds the bookkeeping that decides when and from which peer to pull.

use std::collections::BTreeSet;

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::row::Row;
use crate::node::anti_entropy::FullSync;
use crate::node::conditions::NodeCondition;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::sync::size as row_bytes;
use crate::node::replica::{PartitionState, RECENT_US, Turn};
use crate::ring::record::SNAPSHOTS_VERSION;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Body, LogRow};
use crate::wire::packed_log::PackedLog;

use super::{Shard, background};

/// A full-sync page holds about `page_bytes` divided by this, so that reading or merging it barely delays requests.
const ROW_PAGE_DIVISOR: usize = 8;
/// A bootstrapping replica that lacks this many dots asks for a snapshot, even if the log might still have them.
const SNAPSHOT_DOTS_MIN: u64 = 256;
/// The approximate bytes of a log entry in a page, without its key and its rows.
const ENTRY_BYTES: usize = 48;

/// Number of parts in an anti-entropy round. Each part covers a fraction of the partitions, so that requests never wait
/// for a whole round.
pub(super) const ROUND_PARTS: u16 = 8;

/// Approximate number of log entries trimmed in one step.
const TRIMMED_AT_ONCE: u64 = 256;
/// The maximum number of keys whose read repairs are sent in one step.
const REPAIRS_AT_ONCE: usize = 32;

impl Shard {
    pub(super) fn row_page_bytes(&self) -> usize {
        self.options.page_bytes / ROW_PAGE_DIVISOR
    }

    /// Returns true if the replication log has outgrown `factor` times one of its limits.
    fn is_log_over(&self, factor: u64) -> bool {
        self.replica.log_entries / factor > self.options.log_entries_max
            || self.replica.log_bytes() / factor > self.log_bytes_max
    }

    /// Returns true if a running full sync will deliver one of these dots, in which case the write must be refused.
    /// [`AntiEntropy::is_to_bring`](crate::node::anti_entropy::AntiEntropy::is_to_bring) explains the race.
    pub(super) fn conflicts_with_full_sync(
        &mut self,
        turn: &Turn,
        partition: Partition,
        dots: impl Iterator<Item = Dot>,
    ) -> Result<bool, StoreError> {
        let seen = &self.replica.state(turn, partition)?.seen;
        Ok(self.options.planted != InjectedBug::WritesAmidSync && self.anti_entropy.is_to_bring(partition, seen, dots))
    }

    /// Runs the parts of the anti-entropy round that are due: normally one, but up to a whole round after a peer
    /// returns or the timer fires late.
    pub(super) fn run_due_rounds(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        let pause_us = (self.options.exchange_interval_us / u64::from(ROUND_PARTS)).max(1);
        let late = (now.mono_us - self.round_at_us) / pause_us;
        let due = u64::from(std::mem::take(&mut self.parts_due)).max(1 + late).min(u64::from(ROUND_PARTS));
        for _ in 0..due {
            self.run_round_part(now, turn, out)?;
        }
        // After a whole round, wait a full interval, so that no partition is reported again sooner than usual.
        let is_whole = due >= u64::from(ROUND_PARTS);
        self.round_at_us = now.mono_us + if is_whole { self.options.exchange_interval_us } else { pause_us };
        Ok(())
    }

    /// Runs one part of the anti-entropy round: reports its partitions, schedules their log trimming and starts due
    /// pulls. The first and last parts also do the once-per-round work.
    fn run_round_part(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        let (part, lanes) = (self.part, self.options.lanes);
        self.part = (part + 1) % ROUND_PARTS;
        let is_in = |partition: Partition| partition.0 / lanes % ROUND_PARTS == part;
        if part == 0 {
            self.anti_entropy.begin_round(now.mono_us);
            self.replica.forget_recent(now.mono_us, RECENT_US);
        }
        let me = self.options.me;
        let view = self.view.clone();
        let mut caught_up = Vec::new();
        let is_long = self.is_log_over(1);
        // At twice the limit, stop keeping the log even for live peers. A live peer that lags this far is not accepting
        // writes (its disk may be full) and may stay that way for days.
        let is_longest = self.is_log_over(2);
        for (partition, state) in self.replica.partitions_loaded() {
            if !is_in(partition) || !view.is_holder(partition, me) {
                continue;
            }
            let mut digest = None;
            // Report an empty context too: peers may remember a larger one from before this node lost its disk.
            for peer in view.holders(partition).filter(|peer| *peer != me && view.is_up(*peer)) {
                let waits = state.novice || state.behind || state.tail_lost || self.fences.waits();
                let answer = self.anti_entropy.doubts(peer, partition, &state.seen)
                    || waits && self.anti_entropy.told_by(peer, partition).is_none();
                if self.anti_entropy.must_report(peer, partition, state.version) || answer {
                    let digest = *digest.get_or_insert_with(|| digest_of(&view, &state.seen));
                    background(out, peer, partition, Body::ReportDigest { digest, answer });
                }
            }
            if state.novice || state.behind || state.tail_lost {
                let all = self.has_caught_up(partition, state, false);
                caught_up.extend((all || self.has_caught_up(partition, state, true)).then_some((partition, all)));
            }
            if state.log_entries > 0 {
                if self
                    .trim_frontiers
                    .get(&partition)
                    .is_some_and(|(_, at_us)| at_us + self.options.log_keep_us <= now.mono_us)
                {
                    self.trims.insert(partition);
                }
                let early = self.options.planted == InjectedBug::LogDroppedEarly;
                let waits_for = |peer: &NodeId| {
                    let is_kept_for = !is_long || view.is_up(*peer) && !is_longest;
                    *peer != me && !early && !self.fences.is_fenced(&view, *peer) && is_kept_for
                };
                let others = view.holders(partition).filter(waits_for);
                let cut = || (self.anti_entropy.stable(partition, &state.seen, others), now.mono_us);
                self.trim_frontiers.entry(partition).or_insert_with(cut);
            }
        }
        self.stats.add("logs_too_long_total", u64::from(is_long));
        for (partition, all) in caught_up {
            let is_bootstrapping = self.replica.is_bootstrapping(turn, partition)?;
            let all = all && (!is_bootstrapping || self.has_caught_up_on_operations(partition));
            self.replica.mark_in_sync(partition, all);
        }
        if !self.trims.is_empty() {
            self.trim_at_us = self.trim_at_us.min(now.mono_us);
        }
        let replica = &self.replica;
        self.anti_entropy.end_round(is_in, |partition| Some(replica.loaded(partition)?.seen.clone()));
        self.pull_next(now, turn, out)?;
        self.review_id_gaps(now);
        if self.part == 0 {
            self.anti_entropy.end_all();
            self.run_maintenance(now, turn, out)?;
        }
        Ok(())
    }

    /// Handles the digest of a peer's causal context. If it matches, the peer is recorded as having the same context as
    /// this replica; otherwise the two exchange full contexts. If `answer` is set, the peer needs a reply in either
    /// case.
    pub(super) fn handle_digest(
        &mut self,
        from: NodeId,
        partition: Partition,
        digest: u128,
        answer: bool,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if !self.view.is_holder(partition, self.options.me) {
            return Ok(());
        }
        let state = self.replica.state(turn, partition)?;
        if digest_of(&self.view, &state.seen) == digest {
            self.anti_entropy.take_report(from, partition, state.seen.clone(), &state.seen);
            if answer {
                self.anti_entropy.must_report(from, partition, state.version);
                background(out, from, partition, Body::ReportDigest { digest, answer: false });
            }
        } else {
            // The peer may have lost its disk since it reported a context that covers the local one.
            let theirs = self.anti_entropy.seen_by(from, partition);
            let seemed_in_sync = theirs.is_some_and(|theirs| theirs.covers(&state.seen));
            // The peer has never reported, so it may have discarded this node's earlier reports.
            let never_reported = theirs.is_none();
            if seemed_in_sync {
                self.anti_entropy.withdraw_report(from, partition);
            }
            let unreported = self.anti_entropy.must_report(from, partition, state.version);
            // If both owners sent differing digests, the one with the lower ID sends its full context
            // first.
            if seemed_in_sync || never_reported || unreported || answer || self.options.me < from {
                let seen = state.seen.clone();
                background(out, from, partition, Body::Report { seen, answer: true });
            }
        }
        Ok(())
    }

    /// Returns true if this replica has applied every dot that the partition's other owners have reported, apart from
    /// owners that are fenced (excluded for being down too long).
    ///
    /// With `up`, only live owners are considered. That is a weaker result, because a down owner may hold the only copy
    /// of a write.
    fn has_caught_up(&self, partition: Partition, state: &PartitionState, up: bool) -> bool {
        let (me, view) = (self.options.me, &self.view);
        let counts = |peer: &NodeId| !self.fences.is_fenced(view, *peer) && (!up || view.is_up(*peer));
        let mut others = view.holders(partition).filter(|peer| *peer != me && counts(peer));
        let knows = |peer| self.anti_entropy.told_by(peer, partition).is_some_and(|theirs| state.seen.covers(theirs));
        !state.unsure && others.all(knows)
    }

    /// Does the maintenance that runs once per anti-entropy round: checks the clock, updates the degraded conditions,
    /// starts garbage collection and retries hints.
    fn run_maintenance(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        if self.replica.clock.begins_anew(now, self.options.clock_ahead_max_ms) {
            // The clock was set back, and both of these hold timestamps from before the step.
            self.gc_rounds.begin_anew();
            self.collecting = None;
        }
        self.update_conditions();
        self.start_gc_rounds(now, turn, out)?;
        self.schedule_leftover_rows(now);
        self.find_old_copies(now);
        self.deliveries.abandon_overdue(now.mono_us);
        self.offloads.retain(|_, offload| offload.deadline_us > now.mono_us);
        let offloads = &self.offloads;
        self.offload_tickets.retain(|_, at| offloads.contains_key(at));
        self.deliveries.refused.clear();
        if self.hints.count > 0 {
            self.deliveries.schedule(now);
        }
        self.close_idle_snapshots(now);
        Ok(())
    }

    /// Determines which degraded conditions hold now and queues the changes for the host to log.
    fn update_conditions(&mut self) {
        let mut observed: BTreeSet<NodeCondition> =
            self.hints.by_owner().into_keys().map(NodeCondition::HintsFor).collect();
        observed.extend(std::mem::take(&mut self.hints.refused).then_some(NodeCondition::HintsFull));
        observed.extend(self.is_log_over(1).then_some(NodeCondition::LogTooLong));
        let is_syncing = self.anti_entropy.takes_whole() || self.snapshots.expects_any();
        observed.extend(is_syncing.then_some(NodeCondition::Syncing));
        let changes = self.conditions.look(&observed);
        self.condition_changes.extend(changes);
    }

    /// Trims some of the log entries that every owner applied at least `log_keep_us` ago.
    pub(super) fn trim_logs(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        let mut dropped = 0;
        while dropped < TRIMMED_AT_ONCE
            && let Some(partition) = self.trims.pop_first()
        {
            // The frontier is missing if it was discarded because a peer lost its disk. A partition that expects a snapshot
            // needs its whole log, to apply its own writes again.
            if let Some((cut, _)) = self.trim_frontiers.remove(&partition)
                && !self.expects_snapshot(partition)
            {
                dropped += self.replica.trim(turn, partition, &cut)?;
            }
        }
        self.stats.add("log_trimmed_total", dropped);
        self.trim_at_us = if self.trims.is_empty() { u64::MAX } else { now.mono_us };
        Ok(())
    }

    /// Sends the read repairs that are due: the current local version of each row that an owner lacked during a read
    /// and has not reported since.
    pub(super) fn send_read_repairs(&mut self, now: Now, turn: &Turn, out: &mut Effects) -> Result<(), StoreError> {
        for _ in 0..REPAIRS_AT_ONCE {
            let Some(missing) = self.read_repairs.next(now.mono_us) else { break };
            let partition = self.replica.partition_of(&missing.key);
            let still = missing.still(self.anti_entropy.seen_by(missing.node, partition));
            if still.is_empty() || !self.view.is_up(missing.node) || !self.view.is_holder(partition, missing.node) {
                continue;
            }
            let rows = self.replica.rows_at(turn, &missing.key, still)?;
            if rows.is_empty() {
                continue;
            }
            self.stats.add("read_repairs_total", 1);
            let body =
                Body::Repair { ticket: None, key: missing.key, rows, entries: Vec::new(), note: None, sync: false };
            background(out, missing.node, partition, body);
        }
        Ok(())
    }

    /// Finds partitions with rows left by an unfinished full sync, and schedules adding those rows' dots to the causal
    /// context.
    pub(super) fn schedule_leftover_rows(&mut self, now: Now) {
        let anti_entropy = &self.anti_entropy;
        let left = |(partition, state): &(Partition, &PartitionState)| {
            state.unsure
                && self.view.is_holder(*partition, self.options.me)
                && !anti_entropy.is_pulling(*partition)
                && self.options.planted != InjectedBug::SyncRowsNotSeen
        };
        let left: Vec<Partition> = self.replica.partitions_loaded().filter(left).map(|(at, _)| at).collect();
        for partition in left {
            self.adopting.entry(partition).or_default();
        }
        if !self.adopting.is_empty() {
            self.adopt_at_us = self.adopt_at_us.min(now.mono_us);
        }
    }

    /// Adds the dots of one page of leftover full-sync rows to the causal context.
    pub(super) fn adopt_leftover_rows(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        // A restarted full sync delivers these rows again.
        let anti_entropy = &self.anti_entropy;
        self.adopting.retain(|partition, _| !anti_entropy.is_pulling(*partition));
        if let Some((partition, after)) = self.adopting.pop_first() {
            let next = self.replica.enter_rows(turn, now, partition, after.as_ref(), self.row_page_bytes())?;
            self.stats.add("sync_rows_entered_total", 1);
            self.adopting.extend(next.map(|next| (partition, Some(next))));
        }
        self.adopt_at_us = if self.adopting.is_empty() { u64::MAX } else { now.mono_us };
        Ok(())
    }

    /// Sends queued log pulls until the concurrency limit is reached.
    pub(super) fn pull_next(&mut self, now: Now, turn: &Turn, out: &mut Effects) -> Result<(), StoreError> {
        while let Some((partition, from)) = self.anti_entropy.next_pull(now.mono_us) {
            let have = self.replica.state(turn, partition)?.seen.clone();
            // Skip the pull if the missing dots have arrived meanwhile. Do pull if the peer's report is withdrawn: two
            // owners whose rounds coincide could otherwise withdraw each other's reports in every round and never pull.
            let lacking = self.anti_entropy.seen_by(from, partition).map(|theirs| have.lacks(theirs));
            let is_useless = lacking == Some(0) || !self.view.is_up(from) || self.snapshots.is_expected(partition);
            if is_useless || lacking >= Some(SNAPSHOT_DOTS_MIN) && self.expect_snapshot(now, from, partition) {
                self.anti_entropy.end_pull(partition);
                continue;
            }
            self.stats.add("pulls_total", 1);
            background(out, from, partition, Body::Pull { have });
        }
        Ok(())
    }

    /// Applies a page of a peer's replication log, and pulls the next one. `more` is true if the peer has further
    /// pages. If `trimmed`, the peer's log cannot supply the missing dots and a full sync starts instead.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn handle_log_page(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        entries: PackedLog,
        more: bool,
        trimmed: bool,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        // A duplicate reply must not restart a running full sync.
        let begins_sync = trimmed && self.anti_entropy.promised(partition).is_none();
        if begins_sync && self.expect_snapshot(now, from, partition) {
            self.anti_entropy.end_pull(partition);
            return self.pull_next(now, turn, out);
        }
        let (taken, entries) = (entries.len() as u64, entries.unpack());
        self.stats.add("exchange_rows_taken_total", taken);
        if self.options.sync_bytes_per_second > 0 {
            self.limit_rate(now, log_page_bytes(&entries));
        }
        // The reply to a late duplicate of a pull may hold writes that the running full sync is going to deliver.
        if self.anti_entropy.promised(partition).is_none() {
            self.replica.apply_log_page(turn, now, partition, entries)?;
        }
        if begins_sync {
            self.stats.add("full_syncs_total", 1);
            self.anti_entropy.ask_page(partition, None, now.mono_us.max(self.transfer_at_us));
            self.request_sync_pages(now, out);
        }
        if trimmed {
            return Ok(());
        }
        self.anti_entropy.record_response(partition, now.mono_us);
        match more && taken > 0 {
            true => self.anti_entropy.pull_more(partition),
            false => self.anti_entropy.end_pull(partition),
        }
        self.pull_next(now, turn, out)
    }

    /// Merges one page of a full sync, then requests the next page or, after the last one, adopts the causal context
    /// that the sender had at the first page.
    ///
    /// `seen` is the sender's causal context, and `dead` lists the writes whose removal reached the sender before they
    /// did. The page starts after row key `after` (`None` for the first page), and the following one after `next`
    /// (`None` if this is the last).
    #[allow(clippy::too_many_arguments)]
    pub(super) fn handle_sync_page(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        seen: Context,
        dead: Vec<Dot>,
        after: Option<bytes::Bytes>,
        rows: Vec<(bytes::Bytes, Row)>,
        next: Option<bytes::Bytes>,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if !self.anti_entropy.answers_pull(partition, from, now.mono_us) {
            return Ok(());
        }
        if !self.anti_entropy.expects_page(partition, after.as_ref()) {
            return Ok(());
        }
        let first = after.is_none() || self.options.planted == InjectedBug::SyncTrustedLate;
        let context: Context = {
            let mut context = seen.clone();
            dead.iter().for_each(|dot| {
                context.insert(*dot);
            });
            context
        };
        if first {
            // The new sync may write rows before the position that the scan for leftover rows has reached.
            self.adopting.remove(&partition);
            let left = self.replica.begin_sync(turn, partition)?;
            let left = left || self.anti_entropy.promised(partition).is_some_and(|before| before.left);
            self.anti_entropy.begin_full_sync(partition, FullSync { seen, dead, left, after: after.clone() });
        } else if self.anti_entropy.promised(partition).is_some_and(|sync| !seen.covers(&sync.seen))
            && self.options.planted != InjectedBug::SyncSourceTrusted
        {
            // The sender's context shrank, so it lost its disk. Its remaining pages would lack rows that the first
            // page's context covers.
            self.stats.add("syncs_broken_off_total", 1);
            self.anti_entropy.end_pull(partition);
            return self.pull_next(now, turn, out);
        }
        let known = &self.replica.state(turn, partition)?.seen;
        let is_new = |dot: &Dot| {
            !known.contains(*dot) && self.anti_entropy.promised(partition).is_some_and(|sync| !sync.seen.contains(*dot))
        };
        if rows.iter().any(|(_, row)| row.dots().iter().any(is_new))
            && self.options.planted != InjectedBug::NewsOfSyncsLost
        {
            self.anti_entropy.bring_more(partition);
        }
        let FullSync { seen: promised, dead, left, .. } =
            self.anti_entropy.promised(partition).cloned().unwrap_or_default();
        self.stats.add("sync_rows_total", rows.len() as u64);
        let bytes: usize = rows.iter().map(|(at, row)| at.len() + row_bytes(row)).sum();
        self.stats.add("sync_bytes_total", bytes as u64);
        self.limit_rate(now, bytes);
        let bytes_max = self.row_page_bytes();
        let next =
            self.replica.apply_row_page(turn, now, partition, &context, after.as_ref(), rows, next, bytes_max)?;
        let dead = if self.options.planted == InjectedBug::DeadNotSent { Vec::new() } else { dead };
        if self.options.planted == InjectedBug::SyncTrustedEarly {
            self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
        }
        match next {
            Some(next) => {
                self.anti_entropy.ask_page(partition, Some(next), now.mono_us.max(self.transfer_at_us));
                self.request_sync_pages(now, out);
            }
            None => {
                self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
                self.stats.add("syncs_done_total", 1);
                self.snapshots.allow_again(partition);
                self.anti_entropy.end_pull(partition);
                self.pull_next(now, turn, out)?;
            }
        }
        Ok(())
    }

    /// Requests every full-sync page that the rate limit allows by now.
    pub(super) fn request_sync_pages(&mut self, now: Now, out: &mut Effects) {
        while let Some((from, partition, after)) = self.anti_entropy.next_page(now.mono_us) {
            background(out, from, partition, Body::SyncPull { after });
        }
    }
}

/// Returns the digest of a causal context in the form that all members compute at this cluster version.
fn digest_of(view: &View, seen: &Context) -> u128 {
    if view.version() >= SNAPSHOTS_VERSION { seen.digest_of_intervals() } else { seen.digest() }
}

/// Returns the approximate bytes of a log page in a message. A row that several entries share counts once.
fn log_page_bytes(entries: &[LogRow]) -> usize {
    let mut counted = BTreeSet::new();
    let rows = entries.iter().flat_map(|entry| entry.rows.iter().map(|(path, row)| (&entry.key, path, row)));
    let rows = rows.filter(|(key, path, _)| counted.insert((*key, *path)));
    let bytes = rows.map(|(key, path, row)| key.bytes.len() + path.member.len() + row.as_ref().map_or(0, row_bytes));
    entries.len() * ENTRY_BYTES + bytes.sum::<usize>()
}
