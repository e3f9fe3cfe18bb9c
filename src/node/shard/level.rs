//! The shard's side of anti-entropy: sends reports, pulls log entries, runs full syncs, sends read repairs and trims
//! the replication log. `node::anti_entropy` holds the bookkeeping that decides when and from which peer to pull.

use std::collections::BTreeSet;

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::row::Row;
use crate::node::exchange::Promise;
use crate::node::planted::Planted;
use crate::node::plight::Plight;
use crate::node::replica::sync::size as row_bytes;
use crate::node::replica::{PartitionState, RECENT_US, Turn};
use crate::node::turn::Outbox;
use crate::storage::StoreError;
use crate::wire::message::Body;
use crate::wire::packed_log::PackedLog;

use super::{Shard, background};

/// Pause between two pages when the rows of an unfinished full sync are added to the causal context.
const ENTER_PAUSE_US: u64 = 5_000;
/// Pause per pulled log entry while the node is also serving requests. An entry costs the sender and the receiver about
/// a third of this time, so catch-up leaves most of the CPU to requests.
const LOG_ROW_PAUSE_US: u64 = 100;

/// Multiplier from a log page's queueing delay to the extra pause before the next pull.
///
/// A delayed page indicates overload, and further pages would delay requests too. Without this back-off, a saturated
/// cluster falls further behind and fails requests until catch-up ends.
const HELD_UP_PAUSES: u64 = 4;
/// Upper limit on the overload back-off per pulled log entry. It guarantees a catch-up rate of about 700 entries per
/// second per shard under any load.
const HELD_UP_ROW_PAUSE_US_MAX: u64 = 1_250;

/// After this long without a request the shard counts as idle and pulls log entries at full speed.
const IDLE_US: u64 = 20_000;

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
    pub(super) fn in_sync(
        &mut self,
        turn: &Turn,
        partition: Partition,
        dots: impl Iterator<Item = Dot>,
    ) -> Result<bool, StoreError> {
        let seen = &self.replica.state(turn, partition)?.seen;
        Ok(self.options.planted != Planted::WritesAmidSync && self.exchange.is_to_bring(partition, seen, dots))
    }

    /// Runs the parts of the anti-entropy round that are due: normally one, but up to a whole round after a peer
    /// returns or the timer fires late.
    pub(super) fn rounds(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if now.mono_us < self.round_at_us {
            return Ok(());
        }
        let pause_us = (self.options.exchange_interval_us / u64::from(ROUND_PARTS)).max(1);
        let late = (now.mono_us - self.round_at_us) / pause_us;
        let due = u64::from(std::mem::take(&mut self.parts_due)).max(1 + late).min(u64::from(ROUND_PARTS));
        for _ in 0..due {
            self.round(now, turn, out)?;
        }
        // After a whole round, wait a full interval, so that no partition is reported again sooner than usual.
        let is_whole = due >= u64::from(ROUND_PARTS);
        self.round_at_us = now.mono_us + if is_whole { self.options.exchange_interval_us } else { pause_us };
        Ok(())
    }

    /// Runs one part of the anti-entropy round: reports its partitions, schedules their log trimming and starts due
    /// pulls. The first and last parts also do the once-per-round work.
    fn round(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        let (part, lanes) = (self.part, self.options.lanes);
        self.part = (part + 1) % ROUND_PARTS;
        let is_in = |partition: Partition| partition.0 / lanes % ROUND_PARTS == part;
        if part == 0 {
            self.exchange.begin_round(now.mono_us);
            self.replica.forget_recent(now.mono_us, RECENT_US);
        }
        let me = self.options.me;
        let view = self.view.clone();
        let mut level = Vec::new();
        let is_long = self.replica.log_entries > self.options.log_entries_max;
        // At twice the limit, stop keeping the log even for live peers. A live peer that lags this far is not accepting
        // writes (its disk may be full) and may stay that way for days.
        let is_longest = self.replica.log_entries / 2 > self.options.log_entries_max;
        for (partition, state) in self.replica.partitions_loaded() {
            if !is_in(partition) || !view.is_owner(partition, me) {
                continue;
            }
            let mut digest = None;
            // Report an empty context too: peers may remember a larger one from before this node lost its disk.
            for peer in view.owners(partition).filter(|peer| *peer != me && view.is_up(*peer)) {
                let waits = state.novice || state.behind || state.tail_lost || self.fences.waits();
                let answer = self.exchange.doubts(peer, partition, &state.seen)
                    || waits && self.exchange.told_by(peer, partition).is_none();
                if self.exchange.must_report(peer, partition, state.version) || answer {
                    let digest = *digest.get_or_insert_with(|| state.seen.digest());
                    background(out, peer, partition, Body::ReportDigest { digest, answer });
                }
            }
            if state.novice || state.behind || state.tail_lost {
                let all = self.is_level(partition, state, false);
                level.extend((all || self.is_level(partition, state, true)).then_some((partition, all)));
            }
            if state.log_entries > 0 {
                if self.cuts.get(&partition).is_some_and(|(_, at_us)| at_us + self.options.log_keep_us <= now.mono_us) {
                    self.trims.insert(partition);
                }
                let early = self.options.planted == Planted::LogDroppedEarly;
                let waits_for = |peer: &NodeId| {
                    let is_kept_for = !is_long || view.is_up(*peer) && !is_longest;
                    *peer != me && !early && !self.fences.is_fenced(&view, *peer) && is_kept_for
                };
                let others = view.owners(partition).filter(waits_for);
                let cut = || (self.exchange.stable(partition, &state.seen, others), now.mono_us);
                self.cuts.entry(partition).or_insert_with(cut);
            }
        }
        self.stats.add("logs_too_long_total", u64::from(is_long));
        level.into_iter().for_each(|(partition, all)| self.replica.is_level(partition, all));
        if !self.trims.is_empty() {
            self.trim_at_us = self.trim_at_us.min(now.mono_us);
        }
        let replica = &self.replica;
        self.exchange.end_round(is_in, |partition| Some(replica.loaded(partition)?.seen.clone()));
        self.pull_next(now, turn, out)?;
        if self.part == 0 {
            self.exchange.end_all();
            self.look_after(now, turn, out)?;
        }
        Ok(())
    }

    /// Returns true if this replica has applied every dot that the partition's other unfenced owners have reported.
    ///
    /// With `up`, only live owners are considered. That is a weaker result, because a down owner may hold the only copy
    /// of a write.
    fn is_level(&self, partition: Partition, state: &PartitionState, up: bool) -> bool {
        let (me, view) = (self.options.me, &self.view);
        let counts = |peer: &NodeId| !self.fences.is_fenced(view, *peer) && (!up || view.is_up(*peer));
        let mut others = view.owners(partition).filter(|peer| *peer != me && counts(peer));
        let knows = |peer| self.exchange.told_by(peer, partition).is_some_and(|theirs| state.seen.covers(theirs));
        !state.unsure && others.all(knows)
    }

    /// Does the once-per-round maintenance: checks the clock, updates conditions, starts garbage collection and retries
    /// hints.
    fn look_after(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if self.replica.clock.begins_anew(now, self.options.clock_ahead_max_ms) {
            // The clock was set back, and both of these hold timestamps from before the step.
            self.floors.begin_anew();
            self.collecting = None;
        }
        self.look_at_plights();
        self.seek_floors(now, turn, out)?;
        self.begin_entering(now);
        self.deliveries.give_up_late(now.mono_us);
        self.collapses.retain(|_, collapse| collapse.deadline_us > now.mono_us);
        let collapses = &self.collapses;
        self.collapsing.retain(|_, at| collapses.contains_key(at));
        let owed: Vec<(NodeId, Partition)> = self.hints.owed().collect();
        for (owner, partition) in owed {
            self.deliver_hints(now, owner, partition, turn, out)?;
        }
        self.collapse_next(now, turn, out)
    }

    /// Determines which degraded conditions hold now and queues the changes for the host to log.
    fn look_at_plights(&mut self) {
        let mut met: BTreeSet<Plight> = self.hints.by_owner().into_keys().map(Plight::HintsFor).collect();
        met.extend(std::mem::take(&mut self.hints.refused).then_some(Plight::HintsFull));
        met.extend((self.replica.log_entries > self.options.log_entries_max).then_some(Plight::LogTooLong));
        met.extend(self.exchange.takes_whole().then_some(Plight::Syncing));
        let turns = self.plights.look(&met);
        self.turns.extend(turns);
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
            if let Some((cut, _)) = self.cuts.remove(&partition) {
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
    pub(super) fn repair(&mut self, now: Now, turn: &Turn, out: &mut Outbox) -> Result<(), StoreError> {
        while let Some(lack) = self.repairs.next(now.mono_us) {
            let partition = self.replica.partition_of(&lack.key);
            let still = lack.still(self.exchange.seen_by(lack.node, partition));
            if still.is_empty() || !self.view.is_up(lack.node) || !self.view.is_owner(partition, lack.node) {
                continue;
            }
            let rows = self.replica.rows_at(turn, &lack.key, still)?;
            if rows.is_empty() {
                continue;
            }
            self.stats.add("read_repairs_total", 1);
            let body = Body::Repair { ticket: None, key: lack.key, rows, entries: Vec::new(), note: None, sync: false };
            background(out, lack.node, partition, body);
        }
        Ok(())
    }

    /// Finds partitions with rows left by an unfinished full sync, and schedules adding those rows' dots to the causal
    /// context.
    pub(super) fn begin_entering(&mut self, now: Now) {
        let exchange = &self.exchange;
        let left = |(partition, state): &(Partition, &crate::node::replica::PartitionState)| {
            state.unsure && !exchange.is_pulling(*partition) && self.options.planted != Planted::SyncRowsNotSeen
        };
        let left: Vec<Partition> = self.replica.partitions_loaded().filter(left).map(|(at, _)| at).collect();
        for partition in left {
            self.entering.entry(partition).or_default();
        }
        if !self.entering.is_empty() {
            self.enter_at_us = self.enter_at_us.min(now.mono_us);
        }
    }

    /// Adds the dots of one page of leftover full-sync rows to the causal context, then pauses to let requests through.
    pub(super) fn enter_rows(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        if now.mono_us < self.enter_at_us {
            return Ok(());
        }
        // A restarted full sync delivers these rows again.
        let exchange = &self.exchange;
        self.entering.retain(|partition, _| !exchange.is_pulling(*partition));
        if let Some((partition, after)) = self.entering.pop_first() {
            let next = self.replica.enter_rows(turn, now, partition, after.as_ref(), self.options.page_bytes)?;
            self.stats.add("sync_rows_entered_total", 1);
            self.entering.extend(next.map(|next| (partition, Some(next))));
        }
        self.enter_at_us = if self.entering.is_empty() { u64::MAX } else { now.mono_us + ENTER_PAUSE_US };
        Ok(())
    }

    /// Sends queued log pulls until the concurrency limit is reached.
    pub(super) fn pull_next(&mut self, now: Now, turn: &Turn, out: &mut Outbox) -> Result<(), StoreError> {
        while let Some((partition, from)) = self.exchange.next_pull(now.mono_us) {
            let have = self.replica.state(turn, partition)?.seen.clone();
            // Skip the pull if the missing dots have arrived meanwhile. Do pull if the peer's report is withdrawn: two
            // owners whose rounds coincide could otherwise withdraw each other's reports in every round and never pull.
            let lacks = self.exchange.seen_by(from, partition).is_none_or(|theirs| have.lacks(theirs) > 0);
            if !lacks || !self.view.is_up(from) {
                self.exchange.end_pull(partition);
                continue;
            }
            self.stats.add("pulls_total", 1);
            background(out, from, partition, Body::Pull { have });
        }
        Ok(())
    }

    /// Applies a page of a peer's log and schedules the next pull: immediately if the shard is idle, otherwise after a
    /// pause. If `trimmed`, the peer's log cannot supply the missing dots and a full sync starts instead.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn take_log_page(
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
        self.replica.take_log_rows(turn, now, partition, entries.unpack())?;
        if trimmed {
            // A duplicate reply must not restart a running full sync.
            if self.exchange.promised(partition).is_none() {
                self.stats.add("full_syncs_total", 1);
                self.exchange.ask_page(partition, None, now.mono_us.max(self.page_at_us));
                self.ask_pages(now, out);
            }
            return Ok(());
        }
        let work_us = taken * LOG_ROW_PAUSE_US;
        let held_up_us = self.exchange.held_up_us(partition, now.mono_us, work_us);
        match more && taken > 0 {
            true => self.exchange.pull_more(partition),
            false => self.exchange.end_pull(partition),
        }
        let held_up_us = (held_up_us * HELD_UP_PAUSES).min(taken * HELD_UP_ROW_PAUSE_US_MAX);
        let pause_us = if now.mono_us < self.asked_us + IDLE_US { work_us + held_up_us } else { 0 };
        self.exchange.rest(now.mono_us, pause_us);
        self.pull_next(now, turn, out)
    }

    /// Merges one page of a full sync, then requests the next page or, after the last one, adopts the causal context
    /// that the sender had at the first page.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn take_sync_page(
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
        if !self.exchange.answers_pull(partition, from, now.mono_us) {
            return Ok(());
        }
        if !self.exchange.expects_page(partition, after.as_ref()) {
            return Ok(());
        }
        let first = after.is_none() || self.options.planted == Planted::SyncTrustedLate;
        let context: Context = {
            let mut context = seen.clone();
            dead.iter().for_each(|dot| {
                context.insert(*dot);
            });
            context
        };
        if first {
            // The new sync may write rows before the position that the scan for leftover rows has reached.
            self.entering.remove(&partition);
            let left = self.replica.begin_sync(turn, partition)?;
            let left = left || self.exchange.promised(partition).is_some_and(|before| before.left);
            self.exchange.begin_full_sync(partition, Promise { seen, dead, left, after: after.clone() });
        } else if self.exchange.promised(partition).is_some_and(|promise| !seen.covers(&promise.seen))
            && self.options.planted != Planted::SyncSourceTrusted
        {
            // The sender's context shrank, so it lost its disk. Its remaining pages would lack rows that the first
            // page's context covers.
            self.stats.add("syncs_broken_off_total", 1);
            self.exchange.end_pull(partition);
            return self.pull_next(now, turn, out);
        }
        let known = &self.replica.state(turn, partition)?.seen;
        let is_new = |dot: &Dot| {
            !known.contains(*dot)
                && self.exchange.promised(partition).is_some_and(|promise| !promise.seen.contains(*dot))
        };
        if rows.iter().any(|(_, row)| row.dots().iter().any(is_new)) && self.options.planted != Planted::NewsOfSyncsLost
        {
            self.exchange.bring_more(partition);
        }
        let Promise { seen: promised, dead, left, .. } = self.exchange.promised(partition).cloned().unwrap_or_default();
        self.stats.add("sync_rows_total", rows.len() as u64);
        let bytes: u64 = rows.iter().map(|(at, row)| (at.len() + row_bytes(row)) as u64).sum();
        self.stats.add("sync_bytes_total", bytes);
        if let Some(wait_us) = bytes.saturating_mul(1_000_000).checked_div(self.options.sync_bytes_per_second) {
            self.page_at_us = self.page_at_us.max(now.mono_us) + wait_us;
        }
        let bytes_max = self.options.page_bytes;
        let next = self.replica.take_row_page(turn, now, partition, &context, after.as_ref(), rows, next, bytes_max)?;
        let dead = if self.options.planted == Planted::DeadNotSent { Vec::new() } else { dead };
        if self.options.planted == Planted::SyncTrustedEarly {
            self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
        }
        match next {
            Some(next) => {
                self.exchange.ask_page(partition, Some(next), now.mono_us.max(self.page_at_us));
                self.ask_pages(now, out);
            }
            None => {
                self.replica.finish_sync(turn, partition, &promised, &dead, left)?;
                self.stats.add("syncs_done_total", 1);
                self.exchange.end_pull(partition);
                self.pull_next(now, turn, out)?;
            }
        }
        Ok(())
    }

    /// Requests every full-sync page that the rate limit allows by now.
    pub(super) fn ask_pages(&mut self, now: Now, out: &mut Outbox) {
        while let Some((from, partition, after)) = self.exchange.next_page(now.mono_us) {
            background(out, from, partition, Body::SyncPull { after });
        }
    }
}
