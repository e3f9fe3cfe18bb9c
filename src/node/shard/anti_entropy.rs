//! The shard's side of anti-entropy: sends reports, pulls log entries, runs full syncs, sends read repairs and trims
//! the replication log. `node::anti_entropy` holds the bookkeeping that decides when and from which peer to pull.

use std::collections::BTreeSet;

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::row::Row;
use crate::node::anti_entropy::FullSync;
use crate::node::conditions::NodeCondition;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Outbox;
use crate::node::replica::sync::size as row_bytes;
use crate::node::replica::{PartitionState, RECENT_US, Turn};
use crate::storage::StoreError;
use crate::wire::message::Body;
use crate::wire::packed_log::PackedLog;

use super::{Shard, background};

/// Pause between two pages when the rows of an unfinished full sync are added to the causal context.
const ADOPT_PAUSE_US: u64 = 5_000;
/// Pause per pulled replication log entry while the node is also serving requests. An entry costs the sender and the
/// receiver about a third of this time, so catch-up leaves most of the CPU to requests.
const LOG_ROW_PAUSE_US: u64 = 100;

/// Multiplier from a log page's queueing delay to the extra pause before the next pull.
///
/// A delayed page indicates overload, and further pages would delay requests too. Without this back-off, a saturated
/// cluster falls further behind and fails requests until catch-up ends.
const BACKOFF_FACTOR: u64 = 4;
/// Upper limit, per pulled log entry, on the extra pause that anti-entropy takes when log pages arrive late because of
/// overload. It guarantees a catch-up rate of about 700 entries per second per shard under any load.
const BACKOFF_PER_ROW_US_MAX: u64 = 1_250;

/// After this long without a request the shard counts as idle and pulls log entries at full speed.
const IDLE_US: u64 = 20_000;
/// Pause per row that a layout change copies to this shard while the shard is also serving requests. A row costs the sender
/// and the receiver about a sixth of this time, compaction included.
const MOVED_ROW_PAUSE_US: u64 = 250;

/// Number of parts in an anti-entropy round. Each part covers a fraction of the partitions, so that requests never wait
/// for a whole round.
pub(super) const ROUND_PARTS: u16 = 8;

/// Approximate number of log entries trimmed in one batch.
const TRIMMED_AT_ONCE: u64 = 256;
/// Minimum pause between two batches of log trimming.
const TRIM_PAUSE_US: u64 = 1_000;
/// Pause per trimmed log entry, which lengthens the pause after a partition with many entries.
const TRIMMED_ENTRY_PAUSE_US: u64 = 10;

impl Shard {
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
    pub(super) fn run_due_rounds(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if now.mono_us < self.round_at_us {
            return Ok(());
        }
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
    fn run_round_part(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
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
        let is_long = self.replica.log_entries > self.options.log_entries_max;
        // At twice the limit, stop keeping the log even for live peers. A live peer that lags this far is not accepting
        // writes (its disk may be full) and may stay that way for days.
        let is_longest = self.replica.log_entries / 2 > self.options.log_entries_max;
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
                    let digest = *digest.get_or_insert_with(|| state.seen.digest());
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
        caught_up.into_iter().for_each(|(partition, all)| self.replica.mark_in_sync(partition, all));
        if !self.trims.is_empty() {
            self.trim_at_us = self.trim_at_us.min(now.mono_us);
        }
        let replica = &self.replica;
        self.anti_entropy.end_round(is_in, |partition| Some(replica.loaded(partition)?.seen.clone()));
        self.pull_next(now, turn, out)?;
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
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if !self.view.is_holder(partition, self.options.me) {
            return Ok(());
        }
        let state = self.replica.state(turn, partition)?;
        if state.seen.digest() == digest {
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
    fn run_maintenance(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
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
        let owed: Vec<(NodeId, Partition)> = self.hints.owed().collect();
        for (owner, partition) in owed {
            self.deliver_hints(now, owner, partition, turn, out)?;
        }
        self.offload_next(now, turn, out)
    }

    /// Determines which degraded conditions hold now and queues the changes for the host to log.
    fn update_conditions(&mut self) {
        let mut observed: BTreeSet<NodeCondition> =
            self.hints.by_owner().into_keys().map(NodeCondition::HintsFor).collect();
        observed.extend(std::mem::take(&mut self.hints.refused).then_some(NodeCondition::HintsFull));
        observed.extend((self.replica.log_entries > self.options.log_entries_max).then_some(NodeCondition::LogTooLong));
        observed.extend(self.anti_entropy.takes_whole().then_some(NodeCondition::Syncing));
        let changes = self.conditions.look(&observed);
        self.condition_changes.extend(changes);
    }

    /// Trims one batch of log entries that every owner applied at least `log_keep_us` ago. The backlog can be ten
    /// seconds of writes, so the batches are spaced out to let requests through.
    pub(super) fn trim_logs(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        if now.mono_us < self.trim_at_us {
            return Ok(());
        }
        let mut dropped = 0;
        while dropped < TRIMMED_AT_ONCE
            && let Some(partition) = self.trims.pop_first()
        {
            // The frontier is missing if it was discarded because a peer lost its disk.
            if let Some((cut, _)) = self.trim_frontiers.remove(&partition) {
                dropped += self.replica.trim(turn, partition, &cut)?;
            }
        }
        self.stats.add("log_trimmed_total", dropped);
        self.trim_at_us = if self.trims.is_empty() {
            u64::MAX
        } else {
            now.mono_us + TRIM_PAUSE_US.max(dropped * TRIMMED_ENTRY_PAUSE_US)
        };
        Ok(())
    }

    /// Sends the read repairs that are due: the current local version of each row that an owner lacked during a read
    /// and has not reported since.
    pub(super) fn send_read_repairs(&mut self, now: Now, turn: &Turn, out: &mut Outbox) -> Result<(), StoreError> {
        while let Some(missing) = self.read_repairs.next(now.mono_us) {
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

    /// Adds the dots of one page of leftover full-sync rows to the causal context, then pauses to let requests through.
    pub(super) fn adopt_leftover_rows(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        if now.mono_us < self.adopt_at_us {
            return Ok(());
        }
        // A restarted full sync delivers these rows again.
        let anti_entropy = &self.anti_entropy;
        self.adopting.retain(|partition, _| !anti_entropy.is_pulling(*partition));
        if let Some((partition, after)) = self.adopting.pop_first() {
            let next = self.replica.enter_rows(turn, now, partition, after.as_ref(), self.options.page_bytes)?;
            self.stats.add("sync_rows_entered_total", 1);
            self.adopting.extend(next.map(|next| (partition, Some(next))));
        }
        self.adopt_at_us = if self.adopting.is_empty() { u64::MAX } else { now.mono_us + ADOPT_PAUSE_US };
        Ok(())
    }

    /// Sends queued log pulls until the concurrency limit is reached.
    pub(super) fn pull_next(&mut self, now: Now, turn: &Turn, out: &mut Outbox) -> Result<(), StoreError> {
        while let Some((partition, from)) = self.anti_entropy.next_pull(now.mono_us) {
            let have = self.replica.state(turn, partition)?.seen.clone();
            // Skip the pull if the missing dots have arrived meanwhile. Do pull if the peer's report is withdrawn: two
            // owners whose rounds coincide could otherwise withdraw each other's reports in every round and never pull.
            let lacks = self.anti_entropy.seen_by(from, partition).is_none_or(|theirs| have.lacks(theirs) > 0);
            if !lacks || !self.view.is_up(from) {
                self.anti_entropy.end_pull(partition);
                continue;
            }
            self.stats.add("pulls_total", 1);
            background(out, from, partition, Body::Pull { have });
        }
        Ok(())
    }

    /// Applies a page of a peer's replication log. `more` is true if the peer has further pages. The next pull follows
    /// immediately if the shard is idle, otherwise after a pause. If `trimmed`, the peer's log cannot supply the
    /// missing dots and a full sync starts instead.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn handle_log_page(
        &mut self,
        now: Now,
        partition: Partition,
        entries: PackedLog,
        more: bool,
        trimmed: bool,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let taken = entries.len() as u64;
        self.stats.add("exchange_rows_taken_total", taken);
        self.replica.apply_log_page(turn, now, partition, entries.unpack())?;
        if trimmed {
            // A duplicate reply must not restart a running full sync.
            if self.anti_entropy.promised(partition).is_none() {
                self.stats.add("full_syncs_total", 1);
                self.anti_entropy.ask_page(partition, None, now.mono_us.max(self.page_at_us));
                self.request_sync_pages(now, out);
            }
            return Ok(());
        }
        let work_us = taken * LOG_ROW_PAUSE_US;
        let held_up_us = self.anti_entropy.held_up_us(partition, now.mono_us, work_us);
        match more && taken > 0 {
            true => self.anti_entropy.pull_more(partition),
            false => self.anti_entropy.end_pull(partition),
        }
        let held_up_us = (held_up_us * BACKOFF_FACTOR).min(taken * BACKOFF_PER_ROW_US_MAX);
        let pause_us = if now.mono_us < self.last_request_us + IDLE_US { work_us + held_up_us } else { 0 };
        self.anti_entropy.rest(now.mono_us, pause_us);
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
        out: &mut Outbox,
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
        let bytes: u64 = rows.iter().map(|(at, row)| (at.len() + row_bytes(row)) as u64).sum();
        self.stats.add("sync_bytes_total", bytes);
        if let Some(wait_us) = bytes.saturating_mul(1_000_000).checked_div(self.options.sync_bytes_per_second) {
            self.page_at_us = self.page_at_us.max(now.mono_us) + wait_us;
        }
        self.pace_move(now, rows.len() as u64 * MOVED_ROW_PAUSE_US);
        let bytes_max = self.options.page_bytes;
        let next =
            self.replica.apply_row_page(turn, now, partition, &context, after.as_ref(), rows, next, bytes_max)?;
        let dead = if self.options.planted == InjectedBug::DeadNotSent { Vec::new() } else { dead };
        if self.options.planted == InjectedBug::SyncTrustedEarly {
            self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
        }
        match next {
            Some(next) => {
                self.anti_entropy.ask_page(partition, Some(next), now.mono_us.max(self.page_at_us));
                self.request_sync_pages(now, out);
            }
            None => {
                self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
                self.stats.add("syncs_done_total", 1);
                self.anti_entropy.end_pull(partition);
                self.pull_next(now, turn, out)?;
            }
        }
        Ok(())
    }

    /// Delays the next pages and pulls by `pause_us`, if a layout change is running and the shard is serving requests. All
    /// data has its usual number of copies during a change, so the requests come first.
    pub(super) fn pace_move(&mut self, now: Now, pause_us: u64) {
        if self.view.phase().is_some() && now.mono_us < self.last_request_us + IDLE_US {
            self.page_at_us = self.page_at_us.max(now.mono_us) + pause_us;
            self.anti_entropy.rest(now.mono_us, pause_us);
        }
    }

    /// Requests every full-sync page that the rate limit allows by now.
    pub(super) fn request_sync_pages(&mut self, now: Now, out: &mut Outbox) {
        while let Some((from, partition, after)) = self.anti_entropy.next_page(now.mono_us) {
            background(out, from, partition, Body::SyncPull { after });
        }
    }
}
