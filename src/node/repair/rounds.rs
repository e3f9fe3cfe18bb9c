//! Anti-entropy rounds: sends and compares reports, trims the replication log and sends read repairs.

use super::Repair;
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::last_stop::LastStop;
use crate::node::replica::{PartitionState, RECENT_US};
use crate::storage::StoreError;
use crate::wire::counters::PARTITIONS_CAUGHT_UP;
use crate::wire::message::Body;

/// Number of parts in an anti-entropy round. Each part covers a fraction of the partitions, so that requests never wait
/// for a whole round.
pub(super) const ROUND_PARTS: u16 = 8;

/// Approximate number of log entries trimmed in one step.
const TRIMMED_AT_ONCE: u64 = 256;
/// The maximum number of keys whose read repairs are sent in one step.
const REPAIRS_AT_ONCE: usize = 32;
/// After an orderly stop, the remaining owners get this long to appear once a majority has answered. A node that has just
/// started sees a member as down until it has reached it.
const MINORITY_WAIT_US: u64 = 5_000_000;

/// Counts the owned partitions whose owners are all up, and in which this replica has caught up with each of them.
fn count_caught_up(cx: &ShardContext) -> u64 {
    let (me, view) = (cx.options.me, cx.view);
    let is_caught_up = |(partition, state): &(Partition, &PartitionState)| {
        !(state.novice || state.behind || state.tail_lost)
            && view.is_owner(*partition, me)
            && view.owners(*partition).all(|owner| owner == me || view.is_up(owner))
    };
    cx.replica.partitions_loaded().filter(is_caught_up).count() as u64
}

impl Repair {
    /// Returns the number of parts of the round that are due, and sets the timer for the next: normally one, but up to a
    /// whole round after a peer returns or the timer fires late.
    pub fn take_due_parts(&mut self, now: Now, options: &ShardOptions) -> u64 {
        let pause_us = (options.exchange_interval_us / u64::from(ROUND_PARTS)).max(1);
        let late = (now.mono_us - self.round_at_us) / pause_us;
        let due = u64::from(std::mem::take(&mut self.parts_due)).max(1 + late).min(u64::from(ROUND_PARTS));
        // After a whole round, wait a full interval, so that no partition is reported again sooner than usual.
        let is_whole = due >= u64::from(ROUND_PARTS);
        self.round_at_us = now.mono_us + if is_whole { options.exchange_interval_us } else { pause_us };
        due
    }

    /// Returns true if the replication log has outgrown `factor` times one of its limits, without the entries that only the
    /// change feed needs.
    pub fn is_log_over(&self, cx: &ShardContext, factor: u64) -> bool {
        self.is_log_over_without(cx, factor, cx.replica.retention.entries)
    }

    fn is_log_over_without(&self, cx: &ShardContext, factor: u64, ignored: u64) -> bool {
        let (entries, bytes) = (cx.replica.log_entries, cx.replica.log_bytes());
        let ignored_bytes = bytes.div_ceil(entries.max(1)).saturating_mul(ignored);
        entries.saturating_sub(ignored) / factor > cx.options.log_entries_max
            || bytes.saturating_sub(ignored_bytes) / factor > self.log_bytes_max
    }

    /// Runs one part of the anti-entropy round: reports its partitions, schedules their log trimming and starts due
    /// pulls. Returns true after the last part.
    pub fn run_round_part(&mut self, cx: &mut ShardContext) -> Result<bool, StoreError> {
        let (part, lanes) = (self.part, cx.options.lanes);
        self.part = (part + 1) % ROUND_PARTS;
        let is_in = |partition: Partition| partition.0 / lanes % ROUND_PARTS == part;
        if part == 0 {
            self.anti_entropy.begin_round(cx.now.mono_us);
            cx.replica.forget_recent(cx.now.mono_us, cx.replica.recent.keep_us);
            self.forget_increments(cx)?;
            cx.replica.review_retention(cx.now.mono_us);
        }
        let me = cx.options.me;
        let view = cx.view;
        let mut caught_up = Vec::new();
        let is_long = self.is_log_over(cx, 1);
        // At twice the limit, stop keeping the log even for live peers. A live peer that lags this far is not accepting
        // writes (its disk may be full) and may stay that way for days.
        let is_longest = self.is_log_over(cx, 2);
        for (partition, state) in cx.replica.partitions_loaded() {
            if !is_in(partition) || !view.is_holder(partition, me) || cx.replica.is_replaying(partition) {
                continue;
            }
            let mut digest = None;
            // Report an empty context too: peers may remember a larger one from before this node lost its disk.
            for peer in view.holders(partition).filter(|peer| *peer != me && view.is_up(*peer)) {
                let waits = state.novice || state.behind || state.tail_lost || cx.fences.waits();
                let answer = self.anti_entropy.doubts(peer, partition, &state.seen)
                    || waits && self.anti_entropy.told_by(peer, partition).is_none();
                if self.anti_entropy.must_report(peer, partition, state.version) || answer {
                    let digest = *digest.get_or_insert_with(|| state.seen.digest());
                    cx.out.send_background(peer, partition, Body::ReportDigest { digest, answer });
                }
            }
            if state.novice || state.behind || state.tail_lost {
                let all = self.has_caught_up(cx, partition, state, false);
                caught_up.extend((all || self.has_caught_up(cx, partition, state, true)).then_some((partition, all)));
            }
            if state.log_entries > 0 {
                if self
                    .trim_frontiers
                    .get(&partition)
                    .is_some_and(|(_, at_us)| at_us + cx.options.log_keep_us <= cx.now.mono_us)
                {
                    self.trims.insert(partition);
                }
                let early = cx.options.planted == InjectedBug::LogDroppedEarly;
                let waits_for = |peer: &NodeId| {
                    let is_kept_for = !is_long || view.is_up(*peer) && !is_longest;
                    *peer != me && !early && !cx.fences.is_fenced(view, *peer) && is_kept_for
                };
                let others = view.holders(partition).filter(waits_for);
                let cut = || (self.anti_entropy.stable(partition, &state.seen, others), cx.now.mono_us);
                self.trim_frontiers.entry(partition).or_insert_with(cut);
            }
        }
        cx.stats.add("logs_too_long_total", u64::from(is_long));
        for (partition, all) in caught_up {
            if !all && self.trusts_last_stop(cx, partition) {
                cx.replica.trust_tail(partition);
            }
            let is_bootstrapping = cx.replica.is_bootstrapping(cx.overlay, partition)?;
            let all = all && (!is_bootstrapping || self.has_caught_up_on_operations(cx, partition));
            let awaits_vote = cx.bootstrap_awaits_vote(partition);
            cx.replica.mark_in_sync(partition, all && !awaits_vote);
        }
        if !self.trims.is_empty() {
            self.trim_at_us = self.trim_at_us.min(cx.now.mono_us);
        }
        let replica = &cx.replica;
        self.anti_entropy.end_round(is_in, |partition| Some(replica.loaded(partition)?.seen.clone()));
        self.pull_next(cx)?;
        self.review_id_gaps(cx);
        if self.part == 0 {
            self.anti_entropy.end_all();
            let count = count_caught_up(cx);
            cx.stats.set(PARTITIONS_CAUGHT_UP, count);
        }
        Ok(self.part == 0)
    }

    /// Returns true if a replica that has caught up with the owners that are up need not wait for the others: the node has
    /// stopped in order, and those owners are a majority, in both layouts during a change.
    fn trusts_last_stop(&mut self, cx: &ShardContext, partition: Partition) -> bool {
        let (me, view, bug) = (cx.options.me, cx.view, cx.options.planted);
        let has_answered = |node: &NodeId| *node == me || view.is_up(*node) && !cx.fences.is_fenced(view, *node);
        let others = view.co_owners(partition);
        let is_majority = view.owners(partition).filter(has_answered).count() > view.owner_count() / 2
            && (others.is_empty() || others.iter().copied().filter(has_answered).count() > others.len() / 2);
        (self.last_stop == LastStop::Orderly || bug == InjectedBug::CrashesTrusted)
            && (is_majority || bug == InjectedBug::StopsTrustedAlone)
            // Another owner's vote may have shown that the disk is an old copy.
            && !cx.serial.lacks_vote(partition)
            && cx.now.mono_us >= *self.majority_at_us.entry(partition).or_insert(cx.now.mono_us) + MINORITY_WAIT_US
    }

    /// Drops the IDs that need no longer accompany a total, and the received ones that no retry can still use.
    fn forget_increments(&self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let (me, view, hints) = (cx.options.me, cx.view, &*cx.hints);
        cx.replica.unshared.retain(|partition, dot, age_us| {
            if !view.is_holder(partition, me) {
                return hints.has_any(partition) || age_us < RECENT_US;
            }
            let mut reports = view.owners(partition).filter_map(|owner| self.anti_entropy.seen_by(owner, partition));
            view.owner_count() > 1 && !reports.any(|theirs| theirs.contains(dot))
        });
        cx.replica.forget_announced(cx.overlay)
    }

    /// Handles the digest of a peer's causal context. If it matches, the peer is recorded as having the same context as
    /// this replica; otherwise the two exchange full contexts. If `answer` is set, the peer needs a reply in either
    /// case.
    pub fn handle_digest(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        digest: u128,
        answer: bool,
    ) -> Result<(), StoreError> {
        if !cx.view.is_holder(partition, cx.options.me) {
            return Ok(());
        }
        let state = cx.replica.state(cx.overlay, partition)?;
        if state.seen.digest() == digest {
            self.anti_entropy.take_report(from, partition, state.seen.clone(), &state.seen);
            if answer {
                self.anti_entropy.must_report(from, partition, state.version);
                cx.out.send_background(from, partition, Body::ReportDigest { digest, answer: false });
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
            if seemed_in_sync || never_reported || unreported || answer || cx.options.me < from {
                let seen = state.seen.clone();
                cx.out.send_background(from, partition, Body::Report { seen, answer: true });
            }
        }
        Ok(())
    }

    /// Returns true if this replica has applied every dot that the partition's other owners have reported, apart from
    /// owners that are fenced (excluded for being down too long).
    ///
    /// With `up`, only live owners are considered. That is a weaker result, because a down owner may hold the only copy
    /// of a write.
    pub(super) fn has_caught_up(
        &self,
        cx: &ShardContext,
        partition: Partition,
        state: &PartitionState,
        up: bool,
    ) -> bool {
        let (me, view) = (cx.options.me, cx.view);
        let counts = |peer: &NodeId| !cx.fences.is_fenced(view, *peer) && (!up || view.is_up(*peer));
        let mut others = view.holders(partition).filter(|peer| *peer != me && counts(peer));
        let knows = |peer| self.anti_entropy.told_by(peer, partition).is_some_and(|theirs| state.seen.covers(theirs));
        !state.unsure && others.all(knows)
    }

    /// Trims some of the log entries that every owner applied at least `log_keep_us` ago.
    pub fn trim_logs(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let mut dropped = 0;
        while dropped < TRIMMED_AT_ONCE
            && let Some(partition) = self.trims.pop_first()
        {
            // The frontier is missing if it was discarded because a peer lost its disk. A partition that expects a snapshot
            // needs its whole log, to apply its own writes again.
            if let Some((cut, _)) = self.trim_frontiers.remove(&partition)
                && !self.expects_snapshot(cx, partition)
            {
                let is_full =
                    self.is_log_over_without(cx, 1, 0) || cx.replica.retention.is_exceeded_by(cx.replica.log_bytes());
                let cut = cx.replica.retention.exchange(partition, cut, cx.now.mono_us, is_full);
                dropped += cx.replica.trim(cx.overlay, partition, &cut)?;
            }
        }
        cx.stats.add("log_trimmed_total", dropped);
        self.trim_at_us = if self.trims.is_empty() { u64::MAX } else { cx.now.mono_us };
        Ok(())
    }

    /// Sends the read repairs that are due: the current local version of each row that an owner lacked during a read
    /// and has not reported since.
    pub fn send_read_repairs(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        for _ in 0..REPAIRS_AT_ONCE {
            let Some(missing) = self.read_repairs.next(cx.now.mono_us) else { break };
            let partition = cx.replica.partition_of(&missing.key);
            let still = missing.still(self.anti_entropy.seen_by(missing.node, partition));
            if still.is_empty() || !cx.view.is_up(missing.node) || !cx.view.is_holder(partition, missing.node) {
                continue;
            }
            let rows = cx.replica.rows_at(cx.overlay, &missing.key, still)?;
            if rows.is_empty() {
                continue;
            }
            cx.stats.add("read_repairs_total", 1);
            let body =
                Body::Repair { ticket: None, key: missing.key, rows, entries: Vec::new(), note: None, sync: false };
            cx.out.send_background(missing.node, partition, body);
        }
        Ok(())
    }

    /// Handles a peer's whole causal context. If `answer` is set, the peer needs this replica's too.
    pub fn handle_report(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        seen: Context,
        answer: bool,
    ) -> Result<(), StoreError> {
        if !cx.view.is_holder(partition, cx.options.me) {
            return Ok(());
        }
        let state = cx.replica.state(cx.overlay, partition)?;
        self.anti_entropy.take_report(from, partition, seen, &state.seen);
        if answer {
            self.anti_entropy.must_report(from, partition, state.version);
            cx.out.send_background(from, partition, Body::Report { seen: state.seen.clone(), answer: false });
        }
        self.pull_next(cx)
    }
}
