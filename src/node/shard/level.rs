//! Levelling replicas: rounds of reports, pulls of the log, full syncs, and repairs that reads asked for.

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

/// Between two pages of rows that a full sync left, entered as seen.
const ENTER_PAUSE_US: u64 = 5_000;
/// After each row that came from a log while requests came too. To take it costs about a third of that, here and where it comes from: a
/// member that is back then leaves most of the machines to the requests.
const LOG_ROW_PAUSE_US: u64 = 100;

/// A page that was held up came where there is more to do than can be done, and each further one holds up the requests in turn: the pause is so many
/// times as long. Without it a cluster at its limit fell behind further by the second until all was level, and requests were lost.
const HELD_UP_PAUSES: u64 = 4;
/// No longer than that for each row that it brought: however much there is to do, a lane takes some 700 rows a second.
const HELD_UP_ROW_PAUSE_US_MAX: u64 = 1_250;

/// Nobody has asked for anything for so long: a member that is back may take all that there is.
const IDLE_US: u64 = 20_000;

/// A round is made in parts, each for some of the partitions: requests wait for one of them, not for all.
pub(super) const ROUND_PARTS: u16 = 8;

/// Entries of the log dropped in one turn, about, and the pause between two: longer when a partition had many.
const TRIMMED_AT_ONCE: u64 = 256;
const TRIM_PAUSE_US: u64 = 1_000;
const TRIMMED_ENTRY_PAUSE_US: u64 = 10;

impl Shard {
    /// See [`Exchange::is_to_bring`](crate::node::exchange::Exchange::is_to_bring).
    pub(super) fn in_sync(
        &mut self,
        turn: &Turn,
        partition: Partition,
        dots: impl Iterator<Item = Dot>,
    ) -> Result<bool, StoreError> {
        let seen = &self.replica.state(turn, partition)?.seen;
        Ok(self.options.planted != Planted::WritesAmidSync && self.exchange.is_to_bring(partition, seen, dots))
    }

    /// The parts of rounds that are due: one, mostly, but all of them when a peer is back or time has leapt.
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
        // Whoever has just been reported on is looked at again after as long as ever.
        let is_whole = due >= u64::from(ROUND_PARTS);
        self.round_at_us = now.mono_us + if is_whole { self.options.exchange_interval_us } else { pause_us };
        Ok(())
    }

    /// One part of a round: what concerns its partitions, and with the first and the last what concerns all.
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
        // Who is up and lacks so much takes nothing, as with a full disk, and may do so for days.
        let is_longest = self.replica.log_entries / 2 > self.options.log_entries_max;
        for (partition, state) in self.replica.partitions_loaded() {
            if !is_in(partition) || !view.is_owner(partition, me) {
                continue;
            }
            let mut digest = None;
            // Nothing seen is worth a word too: it may have been more before the disk was lost.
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

    /// Does this owner hold all that the others have told of? One that is away may be the only one that has something. `up`: only those who
    /// are up are asked about.
    fn is_level(&self, partition: Partition, state: &PartitionState, up: bool) -> bool {
        let (me, view) = (self.options.me, &self.view);
        let counts = |peer: &NodeId| !self.fences.is_fenced(view, *peer) && (!up || view.is_up(*peer));
        let mut others = view.owners(partition).filter(|peer| *peer != me && counts(peer));
        let knows = |peer| self.exchange.told_by(peer, partition).is_some_and(|theirs| state.seen.covers(theirs));
        !state.unsure && others.all(knows)
    }

    /// What is done once a round.
    fn look_after(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if self.replica.clock.begins_anew(now, self.options.clock_ahead_max_ms) {
            // Both go by what the clock said.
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

    fn look_at_plights(&mut self) {
        let mut met: BTreeSet<Plight> = self.hints.by_owner().into_keys().map(Plight::HintsFor).collect();
        met.extend(std::mem::take(&mut self.hints.refused).then_some(Plight::HintsFull));
        met.extend((self.replica.log_entries > self.options.log_entries_max).then_some(Plight::LogTooLong));
        met.extend(self.exchange.takes_whole().then_some(Plight::Syncing));
        let turns = self.plights.look(&met);
        self.turns.extend(turns);
    }

    /// Drops some of what every owner has seen for long enough from the log. A pause after each part: together it may be what was written in ten
    /// seconds, and requests go on meanwhile.
    pub(super) fn trim_logs(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        if now.mono_us < self.trim_at_us {
            return Ok(());
        }
        let mut dropped = 0;
        while dropped < TRIMMED_AT_ONCE
            && let Some(partition) = self.trims.pop_first()
        {
            // A cut that is no more counted on what a peer had reported, and that has lost its disk.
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

    /// Sends owners what a read found them to lack and they have not seen since, as it stands here now.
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

    /// Where a full sync did not come to its end, its rows are to be entered as seen.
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

    /// The next page of them. A pause after each: requests go on meanwhile.
    pub(super) fn enter_rows(&mut self, now: Now, turn: &mut Turn) -> Result<(), StoreError> {
        if now.mono_us < self.enter_at_us {
            return Ok(());
        }
        // A sync that has begun anew brings them again.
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

    /// Sends as many pulls as there is room for.
    pub(super) fn pull_next(&mut self, now: Now, turn: &Turn, out: &mut Outbox) -> Result<(), StoreError> {
        while let Some((partition, from)) = self.exchange.next_pull(now.mono_us) {
            let have = self.replica.state(turn, partition)?.seen.clone();
            // What has come in the meantime needs no asking. Its report may be doubted just now: two whose rounds fall together would doubt
            // each other's at each.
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

    /// Takes what a pull was answered with, and asks for more: at once when there is nothing else to do, else after a pause.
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
            // One that comes twice begins nothing.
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
            // What it brings may lie before the place that has been come to.
            self.entering.remove(&partition);
            let left = self.replica.begin_sync(turn, partition)?;
            let left = left || self.exchange.promised(partition).is_some_and(|before| before.left);
            self.exchange.begin_full_sync(partition, Promise { seen, dead, left, after: after.clone() });
        } else if self.exchange.promised(partition).is_some_and(|promise| !seen.covers(&promise.seen))
            && self.options.planted != Planted::SyncSourceTrusted
        {
            // Its disk is not the one that promised: what comes from here on is not what is missing.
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

    /// Asks for the next pages of full syncs, as fast as they may come.
    pub(super) fn ask_pages(&mut self, now: Now, out: &mut Outbox) {
        while let Some((from, partition, after)) = self.exchange.next_page(now.mono_us) {
            background(out, from, partition, Body::SyncPull { after });
        }
    }
}
