//! Anti-entropy bookkeeping: decides which causal contexts to report to peers and which missing writes to pull.
//!
//! Each round, an owner reports a digest of its causal context for every partition that changed. Usually the peer's
//! digest matches; if not, the two exchange full contexts. A dot is pulled only if it is still missing at the end of a
//! round, because most missing dots are merely in flight. Dots reported by a peer that has just come up are pulled
//! immediately. The cost is therefore proportional to the difference between replicas, not to the amount of data.
//!
//! The shard does the reading, writing and sending. See `docs/design/anti-entropy.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use bytes::Bytes;

use crate::data::collect::CollectTree;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, NodeId, Partition};
use crate::node::backup::HintLease;
use crate::wire::status::SyncStatus;

/// Maximum number of log pulls and full syncs in flight in one shard.
const PULLS_MAX: usize = 32;
/// Maximum number of log pulls in flight to nearby peers: one page is read while another is applied.
const LOG_PULLS_MAX: usize = 2;
/// The limit on concurrent log pulls rises by one for each multiple of this duration in the peer's round-trip time. A
/// distant peer's pages spend longer in transit, where they use no CPU.
const RTT_PER_EXTRA_PULL_US: u64 = 20_000;
/// A pull that makes no progress for this long is abandoned and may be retried with another peer.
const PULL_TIMEOUT_US: u64 = 5_000_000;
/// After this many anti-entropy rounds, every partition's causal context is reported to the peers again, even if it has
/// not changed.
const REFRESH_ROUNDS: u64 = 60;

/// One shard's anti-entropy state: the causal contexts that peers reported, and the queued and in-flight pulls.
#[derive(Default)]
pub struct AntiEntropy {
    /// While a backup holds this lease, no repair brings serial writes.
    pub(crate) backup_lease: HintLease,
    /// The causal context that each peer last reported for each partition.
    seen: BTreeMap<NodeId, BTreeMap<Partition, Context>>,
    /// Reported contexts that may be out of date because the peer may have lost its disk. Used only for status output.
    withdrawn: BTreeMap<(Partition, NodeId), Context>,
    /// For each peer and partition, one more than the version of the local context last reported to that peer.
    reported: BTreeMap<NodeId, BTreeMap<Partition, u64>>,
    /// Peer contexts that contained dots missing locally. If the dots are still missing at the end of the round, they
    /// are pulled.
    lacking: BTreeMap<(Partition, NodeId), Context>,
    /// Per partition and peer, the local causal context at the previous anti-entropy round, kept while the peer appears
    /// to lack part of it. A peer that still lacks those dots a round later is asked for a new report.
    lag_checks: BTreeMap<(Partition, NodeId), Context>,
    pulls: BTreeMap<Partition, Pull>,
    /// Pulls waiting for a free slot, as (partition, peer to pull from).
    ready: BTreeSet<(Partition, NodeId)>,
    /// The partition pulled most recently. Selection continues after it, so that partitions that keep falling behind do
    /// not starve the others.
    last_pulled: Option<Partition>,
    /// Monotonic time before which no new pull starts, in microseconds. 0 means that pulls are not paused.
    paused_until_us: u64,
    /// Each peer's shortest recent response time for a log page, in microseconds. It estimates the network round trip.
    best_response_us: BTreeMap<NodeId, u64>,
    /// Peers that went down or let a pull time out. Other peers are tried first.
    unresponsive: BTreeSet<NodeId>,
    /// Peers that just came up. Dots that they report and this replica lacks are pulled at once, not at the end of the
    /// anti-entropy round. The value is the number of rounds for which that still holds.
    returned: BTreeMap<NodeId, u8>,
    /// For each peer, the partitions that it has reported since it last came up.
    fresh_reports: BTreeMap<NodeId, BTreeSet<Partition>>,
    rounds: u64,
}

/// An in-flight log pull or full sync of one partition.
struct Pull {
    from: NodeId,
    asked_us: u64,
    deadline_us: u64,
    /// True if this is a full sync instead of a log pull.
    is_full_sync: bool,
    /// The state of the full sync, set when its first page arrives.
    full: Option<FullSync>,
    /// The next full-sync page to request: its monotonic due time and the row key to continue after. `None` if no
    /// request is pending.
    due: Option<(u64, Option<Bytes>)>,
    /// The ticket of the latest request for a full-sync page that described the local rows.
    compared: Option<u64>,
}

/// The receiver's state of a running full sync (a copy of a whole partition from a peer): the sender's causal context
/// at the first page, which the receiver adopts after the last page, and the current position.
#[derive(Clone, Default)]
pub struct FullSync {
    /// The sender's causal context when it served the first page of the full sync.
    pub seen: Context,
    /// The sender's pre-removed dots: writes whose removal reached the sender before the writes themselves did.
    pub dead: Vec<Dot>,
    /// True if this full sync, or an earlier unfinished one, has written rows with dots that `seen` lacks. Those dots
    /// must be added to the local causal context after the sync.
    pub left: bool,
    /// The row key after which the requested page starts. `None` for the first page.
    pub after: Option<Bytes>,
}

impl AntiEntropy {
    /// Records that a peer came up. Every partition is reported to it again, and its reports trigger pulls immediately
    /// for two rounds: the round started for it now, and the next one, during which its replies arrive.
    pub fn peer_returned(&mut self, peer: NodeId) {
        self.reported.remove(&peer);
        self.returned.insert(peer, 2);
        self.hear_anew(peer);
        self.unresponsive.remove(&peer);
        // The network path to the peer may have changed.
        self.best_response_us.remove(&peer);
    }

    /// Marks all causal contexts that a peer has reported as stale, so that [`Self::told_by`] ignores them until the
    /// peer reports again.
    pub fn hear_anew(&mut self, peer: NodeId) {
        self.fresh_reports.insert(peer, BTreeSet::new());
    }

    /// Returns a peer's causal context for a partition, but only if the peer has reported it since it last came up.
    pub fn told_by(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        let is_old = self.fresh_reports.get(&peer).is_some_and(|fresh| !fresh.contains(&partition));
        self.seen_by(peer, partition).filter(|_| !is_old)
    }

    /// Discards all reports from and to a peer, and all pulls from it, because the peer's data directory was wiped.
    pub fn forget_peer(&mut self, peer: NodeId) {
        self.seen.remove(&peer);
        self.withdrawn.retain(|(_, from), _| *from != peer);
        self.reported.remove(&peer);
        self.lacking.retain(|(_, from), _| *from != peer);
        self.lag_checks.retain(|(_, of), _| *of != peer);
        self.pulls.retain(|_, pull| pull.from != peer);
        self.ready.retain(|(_, from)| *from != peer);
    }

    /// Discards the reports and pulls of each partition and peer for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(Partition, NodeId) -> bool) {
        self.seen.iter_mut().for_each(|(peer, seen)| seen.retain(|partition, _| keep(*partition, *peer)));
        self.reported.iter_mut().for_each(|(peer, sent)| sent.retain(|partition, _| keep(*partition, *peer)));
        for contexts in [&mut self.withdrawn, &mut self.lacking, &mut self.lag_checks] {
            contexts.retain(|(partition, peer), _| keep(*partition, *peer));
        }
        self.pulls.retain(|partition, pull| keep(*partition, pull.from));
        self.ready.retain(|(partition, peer)| keep(*partition, *peer));
    }

    /// Queues a pull without waiting for the end of the round.
    pub(crate) fn queue_pull(&mut self, partition: Partition, from: NodeId) {
        self.ready.insert((partition, from));
    }

    /// Returns the peers from which a pull of this partition is queued or in flight.
    fn sources(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let queued = self.ready.range((partition, NodeId(0))..=(partition, NodeId(u64::MAX)));
        queued.map(|(_, from)| *from).chain(self.pulls.get(&partition).map(|pull| pull.from))
    }

    /// Returns true if a pull of this partition is queued or in flight.
    pub(crate) fn will_pull(&self, partition: Partition) -> bool {
        self.sources(partition).next().is_some()
    }

    /// Like [`Self::will_pull`], but ignores the peers that have let a pull time out.
    pub(crate) fn expects_writes(&self, partition: Partition) -> bool {
        self.sources(partition).any(|from| !self.unresponsive.contains(&from))
    }

    /// Records that a peer went down or lost its connection, and cancels the pulls from it.
    pub fn peer_left(&mut self, peer: NodeId) {
        self.pulls.retain(|_, pull| pull.from != peer);
        self.ready.retain(|(_, from)| *from != peer);
        self.returned.remove(&peer);
        self.unresponsive.insert(peer);
    }

    /// Cancels the log pulls from a peer that has stopped answering, because each holds a slot and keeps its partition from
    /// other peers. A full sync continues, since it would have to start from the beginning.
    pub(crate) fn abandon_log_pulls(&mut self, peer: NodeId) {
        self.pulls.retain(|_, pull| pull.from != peer || pull.is_full_sync);
    }

    /// Starts an anti-entropy round: abandons pulls that timed out and, every `REFRESH_ROUNDS` rounds, schedules the
    /// causal contexts of all partitions to be reported again.
    pub fn begin_round(&mut self, now_us: u64) {
        self.rounds += 1;
        if self.rounds.is_multiple_of(REFRESH_ROUNDS) {
            self.reported.clear();
            // Let the round-trip estimate grow, but slowly, so that an overloaded peer is not mistaken for a distant
            // one.
            self.best_response_us
                .values_mut()
                .for_each(|best_response_us| *best_response_us = (*best_response_us * 2).min(PULL_TIMEOUT_US));
        }
        let unresponsive = &mut self.unresponsive;
        self.pulls.retain(|_, pull| {
            let waits = pull.deadline_us > now_us;
            if !waits {
                unresponsive.insert(pull.from);
            }
            waits
        });
    }

    /// Returns true if this version of the partition's causal context has not been reported to the peer yet, and
    /// records it as reported.
    pub fn must_report(&mut self, peer: NodeId, partition: Partition, version: u64) -> bool {
        let reported = self.reported.entry(peer).or_default();
        let version = version + 1;
        reported.insert(partition, version) != Some(version)
    }

    /// Returns true if the peer should be asked to report its causal context: it has never reported, or its last report
    /// lacks dots that this replica already had a round ago. Either a report was lost or the peer is lagging. Call once
    /// per anti-entropy round, with the local context as `mine`.
    pub fn doubts(&mut self, peer: NodeId, partition: Partition, mine: &Context) -> bool {
        // A peer that has never reported may hold writes that are missing here.
        let theirs = self.seen.get(&peer).and_then(|seen| seen.get(&partition));
        let has = |mine: &Context| theirs.is_some_and(|theirs| theirs.covers(mine));
        let at = (partition, peer);
        match self.lag_checks.get_mut(&at) {
            Some(before) => {
                let still = !has(before);
                // Drop the entry once the peer has caught up and the local context was unchanged for a round.
                if *before == *mine && !still {
                    self.lag_checks.remove(&at);
                } else {
                    before.clone_from(mine);
                }
                still
            }
            None => {
                if !has(mine) {
                    self.lag_checks.insert(at, mine.clone());
                }
                false
            }
        }
    }

    /// Records a peer's reported causal context. If it contains dots that `mine` lacks, schedules a pull: immediately
    /// if the peer just came up, otherwise subject to a check at the end of the round.
    pub fn take_report(&mut self, from: NodeId, partition: Partition, theirs: Context, mine: &Context) {
        if mine.lacks(&theirs) > 0 {
            if self.returned.contains_key(&from) {
                self.ready.insert((partition, from));
            } else {
                self.lacking.entry((partition, from)).or_insert_with(|| theirs.clone());
            }
        }
        self.withdrawn.remove(&(partition, from));
        if let Some(fresh_reports) = self.fresh_reports.get_mut(&from) {
            fresh_reports.insert(partition);
        }
        self.seen.entry(from).or_default().insert(partition, theirs);
    }

    /// Stops relying on a peer's last report for a partition until the peer reports again, because it may have lost
    /// data.
    pub fn withdraw_report(&mut self, from: NodeId, partition: Partition) {
        if let Some(report) = self.seen.get_mut(&from).and_then(|seen| seen.remove(&partition)) {
            self.withdrawn.insert((partition, from), report);
        }
    }

    /// Ends the anti-entropy round for the partitions selected by `is_in`: queues a pull wherever dots that a peer
    /// reported earlier are still missing from the local causal context, which `mine` returns.
    pub fn end_round(&mut self, is_in: impl Fn(Partition) -> bool, mine: impl Fn(Partition) -> Option<Context>) {
        let due: Vec<_> = self.lacking.keys().filter(|(partition, _)| is_in(*partition)).copied().collect();
        for at @ (partition, peer) in due {
            let (Some(marked), Some(mine)) = (self.lacking.remove(&at), mine(partition)) else { continue };
            if mine.lacks(&marked) > 0 {
                self.ready.insert(at);
                self.lacking.insert(at, marked);
            } else if let Some(now) = self.seen.get(&peer).and_then(|seen| seen.get(&partition))
                && mine.lacks(now) > 0
            {
                self.lacking.insert(at, now.clone());
            }
        }
    }

    /// Ends an anti-entropy round for all partitions. For each peer that just came up, counts down the rounds during
    /// which dots missing locally are pulled from it without delay.
    pub fn end_all(&mut self) {
        self.returned.retain(|_, rounds| {
            *rounds -= 1;
            *rounds > 0
        });
    }

    /// Returns the next pull to send and records it as in flight. Returns `None` if none is queued, pulls are paused or
    /// a concurrency limit is reached.
    pub fn next_pull(&mut self, now_us: u64) -> Option<(Partition, NodeId)> {
        if now_us < self.paused_until_us {
            return None;
        }
        self.paused_until_us = 0;
        let first = (Partition(self.last_pulled.map_or(0, |last_pulled| last_pulled.0.wrapping_add(1))), NodeId(0));
        let round_robin = || self.ready.range(first..).chain(self.ready.range(..first));
        // Prefer responsive peers: one with a broken link must not block pulls from others that hold the same data.
        let free = || round_robin().filter(|(partition, _)| !self.pulls.contains_key(partition));
        let next = *free().find(|(_, peer)| !self.unresponsive.contains(peer)).or_else(|| free().next())?;
        let from_log = self.pulls.values().filter(|pull| !pull.is_full_sync).count();
        let extra =
            self.best_response_us.get(&next.1).map_or(0, |best_response_us| best_response_us / RTT_PER_EXTRA_PULL_US)
                as usize;
        if from_log >= LOG_PULLS_MAX + extra || self.pulls.len() >= PULLS_MAX {
            return None;
        }
        self.ready.remove(&next);
        self.last_pulled = Some(next.0);
        let deadline_us = now_us + PULL_TIMEOUT_US;
        let pull = Pull {
            from: next.1,
            asked_us: now_us,
            deadline_us,
            is_full_sync: false,
            full: None,
            due: None,
            compared: None,
        };
        self.pulls.insert(next.0, pull);
        Some(next)
    }

    /// Records the response time of the log page that just arrived. Returns the microseconds by which it exceeds the
    /// peer's shortest response time.
    pub(crate) fn record_response(&mut self, partition: Partition, now_us: u64) -> u64 {
        let Some(pull) = self.pulls.get(&partition) else { return 0 };
        let took_us = now_us.saturating_sub(pull.asked_us);
        let best_response_us = self.best_response_us.entry(pull.from).or_insert(took_us);
        *best_response_us = took_us.min(*best_response_us);
        took_us - *best_response_us
    }

    /// Extends the pause before the next pull by `pause_us`.
    pub fn rest(&mut self, now_us: u64, pause_us: u64) {
        if pause_us > 0 {
            self.paused_until_us = self.paused_until_us.max(now_us) + pause_us;
        }
    }

    /// Returns the time at which the pause ends, if pulls are paused and at least one is queued.
    pub fn pulls_due_us(&self) -> Option<u64> {
        (self.paused_until_us > 0 && !self.ready.is_empty()).then_some(self.paused_until_us)
    }

    /// Re-queues a partition's pull because the peer's log has more pages.
    pub fn pull_more(&mut self, partition: Partition) {
        if let Some(pull) = self.pulls.remove(&partition) {
            self.ready.insert((partition, pull.from));
        }
    }

    /// Returns true if a pull of this partition from this peer is in flight, and if so extends the pull's deadline.
    pub fn answers_pull(&mut self, partition: Partition, from: NodeId, now_us: u64) -> bool {
        match self.pulls.get_mut(&partition) {
            Some(pull) if pull.from == from => {
                pull.deadline_us = now_us + PULL_TIMEOUT_US;
                self.unresponsive.remove(&from);
                true
            }
            _ => false,
        }
    }

    /// Gives each pull from this peer its whole time again.
    pub(crate) fn await_pulls(&mut self, now_us: u64, peer: NodeId) {
        for pull in self.pulls.values_mut().filter(|pull| pull.from == peer) {
            pull.deadline_us = pull.deadline_us.max(now_us + PULL_TIMEOUT_US);
        }
    }

    /// Records the state of a full sync whose first page has arrived, including the sender's causal context.
    pub fn begin_full_sync(&mut self, partition: Partition, sync: FullSync) {
        if let Some(pull) = self.pulls.get_mut(&partition) {
            (pull.full, pull.compared) = (Some(sync), None);
        }
    }

    /// Records that a full-sync page contained dots outside the causal context that came with the sync's first page.
    /// They must be added to the local context after the sync, because no peer may be able to supply them later.
    pub fn bring_more(&mut self, partition: Partition) {
        if let Some(sync) = self.pulls.get_mut(&partition).and_then(|pull| pull.full.as_mut()) {
            sync.left = true;
        }
    }

    /// Returns true if a full-sync page that starts after `after` is the one that was requested. Duplicate and late
    /// pages must be ignored: the last page of an earlier sync would otherwise end the current sync early.
    pub fn expects_page(&self, partition: Partition, after: Option<&Bytes>) -> bool {
        match (self.promised(partition), after) {
            (None, after) => after.is_none(),
            (Some(sync), after) => sync.after.as_ref() == after,
        }
    }

    /// Schedules the request for a full-sync page at `due_us`: the first page, or the page after the row key `after`.
    pub fn ask_page(&mut self, partition: Partition, after: Option<Bytes>, due_us: u64) {
        if let Some(pull) = self.pulls.get_mut(&partition) {
            pull.deadline_us = due_us + PULL_TIMEOUT_US;
            pull.is_full_sync = true;
            if let Some(sync) = &mut pull.full {
                sync.after.clone_from(&after);
            }
            pull.due = Some((due_us, after));
        }
    }

    /// Returns a full-sync page request that is due, as (peer, partition, row key to continue after), and records it as
    /// sent.
    pub fn next_page(&mut self, now_us: u64) -> Option<(NodeId, Partition, Option<Bytes>)> {
        self.pulls.iter_mut().find_map(|(partition, pull)| {
            let (_, after) = pull.due.take_if(|(due_us, _)| *due_us <= now_us)?;
            Some((pull.from, *partition, after))
        })
    }

    /// Records that the request for a full-sync page, with this ticket, describes the local rows.
    pub(crate) fn compare_page(&mut self, partition: Partition, ticket: u64) {
        self.pulls.get_mut(&partition).into_iter().for_each(|pull| pull.compared = Some(ticket));
    }

    /// Returns true if `ticket` is that of the latest such request. An earlier one described rows that may have changed
    /// before the current full sync began.
    pub(crate) fn is_compared(&self, partition: Partition, ticket: u64) -> bool {
        self.pulls.get(&partition).is_some_and(|pull| pull.compared == Some(ticket))
    }

    /// Returns the monotonic time at which the next full-sync page request is due.
    pub fn pages_due_us(&self) -> Option<u64> {
        self.pulls.values().filter_map(|pull| pull.due.as_ref()).map(|(due_us, _)| *due_us).min()
    }

    /// Returns true if any partition is being copied in full from a peer (a full sync).
    pub fn takes_whole(&self) -> bool {
        self.pulls.values().any(|pull| pull.is_full_sync)
    }

    /// Returns the progress of the running full syncs. `done` (full syncs completed) and `rows` (rows received) are the
    /// caller's totals, and are copied into the result.
    pub fn syncs(&self, done: u64, rows: u64) -> SyncStatus {
        let syncs = self.pulls.values().filter(|pull| pull.is_full_sync);
        // Row keys are ordered by a 64-bit hash after the partition number, so the current position gives the fraction
        // done.
        let share = |pull: &Pull| {
            let after = pull.full.as_ref().and_then(|sync| sync.after.as_ref());
            let hash = after.and_then(|at| at.get(2..10)?.try_into().ok()).map_or(0, u64::from_be_bytes);
            ((u128::from(hash) * 1_000) >> 64) as u64
        };
        let shares: Vec<u64> = syncs.map(share).collect();
        let ready: BTreeSet<Partition> = self.ready.iter().map(|(partition, _)| *partition).collect_tree();
        SyncStatus {
            under_way: shares.len() as u64,
            permille: shares.iter().sum::<u64>() / (shares.len() as u64).max(1),
            waiting: ready.iter().filter(|partition| !self.pulls.contains_key(partition)).count() as u64,
            done,
            rows,
        }
    }

    /// Returns the state of the partition's running full sync, or `None` if no first page has arrived.
    pub fn promised(&self, partition: Partition) -> Option<&FullSync> {
        self.pulls.get(&partition)?.full.as_ref()
    }

    /// Returns true if one of `dots` is not yet in the local causal context `seen`, and a running full sync will
    /// deliver it: the sync's sender has applied either that write or its removal.
    ///
    /// A write with such a dot must be refused. If it were applied after the page for its row had passed, the row would
    /// stay live although the sender had already removed it.
    pub fn is_to_bring(&self, partition: Partition, seen: &Context, mut dots: impl Iterator<Item = Dot>) -> bool {
        self.promised(partition).is_some_and(|sync| {
            dots.any(|dot| (sync.seen.contains(dot) || sync.dead.contains(&dot)) && !seen.contains(dot))
        })
    }

    /// Returns true if a replica with the causal context `seen` must not apply `dots` now, because of a
    /// [full sync](Self::is_to_bring) or a backup.
    pub(crate) fn defers(
        &self,
        now_us: u64,
        partition: Partition,
        seen: &Context,
        mut dots: impl Iterator<Item = Dot>,
    ) -> bool {
        if !self.backup_lease.is_held(now_us) {
            return self.is_to_bring(partition, seen, dots);
        }
        dots.any(|dot| {
            self.is_to_bring(partition, seen, once(dot))
                || !seen.contains(dot) && self.backup_lease.defers(now_us, once(dot))
        })
    }

    /// Returns true if a log pull or a full sync of this partition is in flight.
    pub fn is_pulling(&self, partition: Partition) -> bool {
        self.pulls.contains_key(&partition)
    }

    pub fn end_pull(&mut self, partition: Partition) {
        self.pulls.remove(&partition);
    }

    /// Returns the dots that this replica and all of `others` are known to have applied. The result is empty if one of
    /// them has not reported.
    pub fn stable(&self, partition: Partition, mine: &Context, others: impl Iterator<Item = NodeId>) -> Context {
        let mut stable = mine.clone();
        for other in others {
            match self.seen.get(&other).and_then(|seen| seen.get(&partition)) {
                Some(theirs) => stable = stable.meet(theirs),
                None => return Context::default(),
            }
        }
        stable
    }

    /// Returns the causal context that a peer last reported for a partition. Returns `None` if there is no report, or
    /// if it was withdrawn because the peer may have lost data since.
    pub fn seen_by(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        self.seen.get(&peer)?.get(&partition)
    }

    /// Returns the causal context that a peer last reported, even if the peer may have lost data since. Use it only to
    /// display replication lag.
    pub fn last_said(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        self.seen_by(peer, partition).or_else(|| self.withdrawn.get(&(partition, peer)))
    }

    /// Counts the dots that the local causal context `mine` is known to lack: those in `peer`'s last report, plus those
    /// in gaps of `mine` (4 and 5, if it has 1-3 and 6). Exception: if the peer reported 6 but not 4 and 5, these two
    /// are not counted, because they may have been lost with a disk.
    pub(crate) fn known_missing(&self, peer: NodeId, partition: Partition, mine: &Context) -> u64 {
        let nothing = Context::default();
        let theirs = self.last_said(peer, partition).unwrap_or(&nothing);
        let is_news = |gap: &Interval| !theirs.contains(Dot { incarnation: gap.incarnation, counter: gap.last + 1 });
        let unreported = mine.gaps().filter(is_news).flat_map(|gap| theirs.missing_in(gap));
        mine.lacks(theirs) + unreported.map(Interval::count).sum::<u64>()
    }

    /// Returns true if this replica seems to have missed writes. Either a pull of the partition is queued or running,
    /// or the local causal context `mine` has a gap and [`Self::known_missing`] is nonzero for one of `peers`.
    pub(crate) fn is_lagging(
        &self,
        partition: Partition,
        mine: &Context,
        mut peers: impl Iterator<Item = NodeId>,
    ) -> bool {
        self.will_pull(partition)
            || mine.gaps().next().is_some() && peers.any(|peer| self.known_missing(peer, partition, mine) > 0)
    }

    /// Returns the number of log pulls and full syncs in flight.
    pub fn pulls(&self) -> usize {
        self.pulls.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    fn upto(counter: u64) -> Context {
        (1..=counter).map(|counter| Dot { incarnation: Incarnation(1), counter }).collect()
    }

    #[test]
    fn unresponsive_peers_are_pulled_from_last() {
        let mut state = AntiEntropy::default();
        let (unresponsive, other) = (NodeId(1), NodeId(2));
        for partition in (0..4).map(Partition) {
            state.take_report(unresponsive, partition, upto(5), &upto(3));
            state.take_report(other, partition, upto(5), &upto(3));
        }
        let mut asked = Vec::new();
        for round in 0..3 {
            let now_us = round * 2 * PULL_TIMEOUT_US;
            state.begin_round(now_us);
            state.end_round(|_| true, |_| Some(upto(3)));
            while let Some((partition, peer)) = state.next_pull(now_us) {
                asked.push(peer);
                if peer == other {
                    state.end_pull(partition);
                }
            }
        }
        assert_eq!(asked[..LOG_PULLS_MAX], [unresponsive; LOG_PULLS_MAX]);
        assert!(asked.iter().filter(|peer| **peer == other).count() >= 4, "{asked:?}");
    }

    #[test]
    fn a_gap_counts_as_missing_until_a_peer_reports_the_same_gap() {
        let (mut state, peer, partition) = (AntiEntropy::default(), NodeId(2), Partition(0));
        let mut mine = upto(3);
        mine.insert(Dot { incarnation: Incarnation(1), counter: 10 });
        assert_eq!(state.known_missing(peer, partition, &mine), 6, "the peer has not reported");
        for (report, missing) in [(upto(2), 6), (upto(5), 6), (upto(12), 8), (mine.clone(), 0)] {
            state.take_report(peer, partition, report, &mine);
            assert_eq!(state.known_missing(peer, partition, &mine), missing);
            assert_eq!(state.is_lagging(partition, &mine, [peer].into_iter()), missing > 0);
        }
    }

    #[test]
    fn in_flight_dots_are_not_pulled() {
        let mut state = AntiEntropy::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        state.take_report(peer, partition, upto(5), &upto(3));
        state.end_round(|_| true, |_| Some(upto(5)));
        assert_eq!(state.next_pull(0), None, "the dots arrived without a pull");
        state.take_report(peer, partition, upto(9), &upto(7));
        assert_eq!(state.next_pull(0), None, "missing for the first time");
        state.end_round(|_| true, |_| Some(upto(7)));
        assert_eq!(state.next_pull(0), Some((partition, peer)), "missing over two rounds");
    }

    #[test]
    fn a_returned_peer_is_pulled_from_immediately_with_one_pull_per_partition() {
        let mut state = AntiEntropy::default();
        state.peer_returned(NodeId(2));
        state.peer_returned(NodeId(3));
        state.take_report(NodeId(2), Partition(0), upto(5), &upto(3));
        state.take_report(NodeId(3), Partition(0), upto(6), &upto(3));
        assert_eq!(state.next_pull(0), Some((Partition(0), NodeId(2))));
        assert_eq!(state.next_pull(0), None);
        state.end_pull(Partition(0));
        assert_eq!(state.next_pull(0), Some((Partition(0), NodeId(3))));
    }

    #[test]
    fn immediate_pulls_from_a_returned_peer_end_after_two_rounds() {
        let mut state = AntiEntropy::default();
        let peer = NodeId(2);
        state.peer_returned(peer);
        state.end_all();
        state.take_report(peer, Partition(0), upto(5), &upto(3));
        assert_eq!(state.next_pull(0), Some((Partition(0), peer)), "the peer has only just returned");
        state.end_all();
        state.take_report(peer, Partition(1), upto(5), &upto(3));
        assert_eq!(state.next_pull(0), None, "the missing dots may be in flight");
    }

    #[test]
    fn log_pulls_and_full_syncs_have_separate_limits() {
        let mut state = AntiEntropy::default();
        let peer = NodeId(2);
        state.peer_returned(peer);
        (0..100).for_each(|partition| state.take_report(peer, Partition(partition), upto(5), &upto(3)));
        let pulls = |state: &mut AntiEntropy| -> Vec<Partition> {
            std::iter::from_fn(|| state.next_pull(0)).map(|(at, _)| at).collect()
        };
        let first = pulls(&mut state);
        assert_eq!(first.len(), LOG_PULLS_MAX);
        state.end_pull(first[0]);
        assert_eq!(pulls(&mut state).len(), 1, "as one ends the next begins");
        for partition in 0..100 {
            state.ask_page(Partition(partition), None, 0);
            pulls(&mut state);
        }
        assert_eq!(state.pulls(), PULLS_MAX);
    }

    #[test]
    fn every_full_sync_page_waits_for_its_due_time() {
        let mut state = AntiEntropy::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        state.peer_returned(peer);
        state.take_report(peer, partition, upto(5), &upto(3));
        assert_eq!(state.next_pull(0), Some((partition, peer)));
        state.ask_page(partition, None, 100);
        assert_eq!((state.next_page(99), state.pages_due_us()), (None, Some(100)));
        assert_eq!((state.syncs(0, 0).waiting, state.syncs(0, 0).under_way), (0, 1));
        assert_eq!(state.next_page(100), Some((peer, partition, None)));
        assert_eq!((state.next_page(100), state.pages_due_us()), (None, None), "once");

        state.begin_full_sync(partition, FullSync { seen: upto(5), ..FullSync::default() });
        let after = Bytes::from_static(b"row");
        state.ask_page(partition, Some(after.clone()), 200);
        assert_eq!((state.syncs(0, 0).waiting, state.syncs(0, 0).under_way), (0, 1));
        assert!(state.expects_page(partition, Some(&after)) && !state.expects_page(partition, None));
        assert_eq!(state.next_page(200), Some((peer, partition, Some(after))));
    }

    #[test]
    fn a_lagging_peer_is_asked_for_a_report() {
        let mut state = AntiEntropy::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        state.take_report(peer, partition, upto(0), &upto(0));
        assert!(!state.doubts(peer, partition, &upto(0)), "both contexts are empty");
        assert!(!state.doubts(peer, partition, &upto(5)), "the report may be in flight");
        assert!(state.doubts(peer, partition, &upto(6)));
        state.take_report(peer, partition, upto(6), &upto(8));
        assert!(!state.doubts(peer, partition, &upto(8)), "the peer covers the previous round");
        state.take_report(peer, partition, upto(8), &upto(8));
        assert!(!state.doubts(peer, partition, &upto(8)));
    }

    #[test]
    fn an_empty_replica_asks_a_peer_that_never_reported() {
        let mut state = AntiEntropy::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        assert!(!state.doubts(peer, partition, &upto(0)), "the report may be in flight");
        assert!(state.doubts(peer, partition, &upto(0)), "the report was lost");
        state.take_report(peer, partition, upto(3), &upto(0));
        assert!(!state.doubts(peer, partition, &upto(0)));
    }

    #[test]
    fn the_stable_context_is_the_meet_of_all_reports() {
        let mut state = AntiEntropy::default();
        state.take_report(NodeId(2), Partition(0), upto(5), &upto(9));
        let others = [NodeId(2), NodeId(3)];
        assert!(state.stable(Partition(0), &upto(9), others.into_iter()).is_empty(), "one peer has not reported");
        state.take_report(NodeId(3), Partition(0), upto(4), &upto(9));
        assert_eq!(state.stable(Partition(0), &upto(9), others.into_iter()), upto(4));
    }

    #[test]
    fn queueing_delay_excludes_round_trip_and_processing_time() {
        let (near, far) = (NodeId(2), NodeId(3));
        let mut state = AntiEntropy::default();
        [near, far].iter().for_each(|peer| state.peer_returned(*peer));
        let mut pull = |peer, asked_us: u64, took_us: u64, work_us| {
            state.take_report(peer, Partition(1), upto(1), &upto(0));
            assert_eq!(state.next_pull(asked_us), Some((Partition(1), peer)));
            let held_up_us = state.record_response(Partition(1), asked_us + took_us).saturating_sub(work_us);
            state.end_pull(Partition(1));
            held_up_us
        };
        assert_eq!(pull(near, 0, 1_000, 0), 0, "the first page sets the baseline");
        assert_eq!(pull(far, 10_000, 100_000, 50), 0);
        assert_eq!(pull(near, 200_000, 9_000, 3_000), 5_000);
        assert_eq!(pull(far, 300_000, 101_000, 3_000), 0, "the delay is network latency");
        assert_eq!(pull(near, 500_000, 500, 0), 0);
        assert_eq!(pull(near, 600_000, 1_000, 0), 500);
    }

    #[test]
    fn a_partition_that_keeps_lagging_does_not_starve_the_others() {
        let peer = NodeId(2);
        let mut state = AntiEntropy::default();
        state.peer_returned(peer);
        let pulled = [(); 4].map(|()| {
            (0..3).for_each(|at| state.take_report(peer, Partition(at), upto(1), &upto(0)));
            let (partition, _) = state.next_pull(0).expect("all three lag");
            state.end_pull(partition);
            partition.0
        });
        assert_eq!(pulled, [0, 1, 2, 0]);
    }

    #[test]
    fn distant_peers_get_more_concurrent_pulls_once_their_latency_is_learned() {
        let peer = NodeId(2);
        let mut state = AntiEntropy::default();
        state.peer_returned(peer);
        (0..100).for_each(|at| state.take_report(peer, Partition(at), upto(1), &upto(0)));
        // Returns the number of concurrent pulls and the queueing delay of the last one.
        let pull_all = |state: &mut AntiEntropy, took_us| {
            let asked: Vec<_> = std::iter::from_fn(|| state.next_pull(0)).collect();
            let mut held_up_us = 0;
            for (partition, _) in &asked {
                held_up_us = state.record_response(*partition, took_us);
                state.end_pull(*partition);
            }
            (asked.len(), held_up_us)
        };
        assert_eq!(pull_all(&mut state, 1_000), (LOG_PULLS_MAX, 0));
        assert_eq!(pull_all(&mut state, 5 * RTT_PER_EXTRA_PULL_US), (LOG_PULLS_MAX, 5 * RTT_PER_EXTRA_PULL_US - 1_000));
        (0..REFRESH_ROUNDS).for_each(|_| state.begin_round(0));
        assert_eq!(
            pull_all(&mut state, 5 * RTT_PER_EXTRA_PULL_US),
            (LOG_PULLS_MAX, 5 * RTT_PER_EXTRA_PULL_US - 2_000),
            "the peer may be busy"
        );
        (0..6 * REFRESH_ROUNDS).for_each(|_| state.begin_round(0));
        assert_eq!(pull_all(&mut state, 5 * RTT_PER_EXTRA_PULL_US).1, 0);
        assert_eq!(pull_all(&mut state, 5 * RTT_PER_EXTRA_PULL_US), (LOG_PULLS_MAX + 5, 0));
    }

    #[test]
    fn log_pulls_wait_for_the_pause_to_end() {
        let (peer, partitions) = (NodeId(2), [Partition(1), Partition(2)]);
        let mut state = AntiEntropy::default();
        state.peer_returned(peer);
        for partition in partitions {
            state.take_report(peer, partition, upto(1), &upto(0));
        }
        assert_eq!(state.next_pull(0), Some((partitions[0], peer)));
        assert_eq!(state.pulls_due_us(), None);
        state.pull_more(partitions[0]);
        state.rest(10, 100);
        state.rest(20, 100);
        assert_eq!((state.pulls_due_us(), state.next_pull(209)), (Some(210), None), "pauses add up");
        assert_eq!(state.next_pull(210), Some((partitions[1], peer)), "round-robin order");
        assert_eq!((state.pulls_due_us(), state.next_pull(210)), (None, Some((partitions[0], peer))));
        state.rest(300, 100);
        assert_eq!(state.pulls_due_us(), None, "no pull is queued");
    }
}
