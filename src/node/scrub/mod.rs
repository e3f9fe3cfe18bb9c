//! Scrubbing: owners compare their stored rows to detect disk corruption and bugs.
//!
//! Anti-entropy trusts each owner's causal context; a scrub checks the rows themselves. It goes through this node's
//! partitions one row range at a time and sends each range's digest with the local context. Only owners with an
//! identical context are compared. Rows awaiting garbage collection are left out, because each owner collects on its
//! own schedule.
//!
//! A mismatch counts only after three consecutive comparisons. If all other owners agree with each other, this node
//! drops the partition and copies it again. Otherwise no data is changed. Both cases raise an alarm.
//!
//! This module decides which range is next and evaluates the replies. `scrubber` reads the rows and sends the messages.

mod schedule;
pub(super) mod scrubber;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, Partition};
use crate::node::replica::sync::digest::piece_extent;
use crate::storage::Extent;
use crate::wire::message::Ticket;
use crate::wire::status::ScrubStatus;

/// A scrub's comparison of one row range is retried if not all owners answer within this time.
const ANSWER_US: u64 = 2_000_000;
/// Delay before retrying a range that could not be compared, for example because the owners' causal contexts differed.
const RETRY_US: u64 = 200_000;
/// Delay before comparing a range again after its digests differed.
const RECHECK_US: u64 = 2_000_000;
/// Number of retries of one row range after which a scrub skips the partition, because its owners are unreachable or
/// never have equal causal contexts.
const TRIES_MAX: u32 = 20;
/// Number of consecutive times that the owners' digests of a row range must differ before a scrub reports the mismatch.
const MISMATCHES_MAX: u32 = 3;

/// The start of the next row range that a scrub compares.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowRange {
    pub partition: Partition,
    /// The first row key of the range. Empty for the start of the partition.
    pub from: Bytes,
}

/// A row range whose local digest has been computed and whose comparison with the other owners is in flight.
struct Comparison {
    number: Ticket,
    digest: u128,
    /// The row key at which the next range starts, or `None` if this is the partition's last range.
    next: Option<Bytes>,
    rows: u64,
    waiting: BTreeSet<NodeId>,
    /// Each owner's digest. `None` if the owner could not compare: its causal context differs, or too many of its rows
    /// await garbage collection.
    answers: BTreeMap<NodeId, Option<u128>>,
    until_us: u64,
}

/// A confirmed mismatch between this node's rows and those of other owners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// All other owners agree with each other and differ from this node, so the local copy is wrong.
    OddOneOut(Partition),
    /// The listed owners differ from this node. Either the faulty copy cannot be identified, or it is on another node,
    /// whose own scrub will find it.
    Differs(Partition, Vec<NodeId>),
}

/// The reason for which a scrub runs.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Cause {
    /// The scrub waits at each partition that it cannot compare, so that the restart of an owner does not void the whole pass.
    #[default]
    Schedule,
    /// An operator waits for the result. The scrub skips the partitions of an owner that is down, and postpones the others
    /// that it cannot compare, so that their waits overlap.
    Operator,
}

/// A partition to which a scrub returns after it has tried the others.
struct Postponed {
    range: RowRange,
    tries: u32,
    mismatches: u32,
    until_us: u64,
}

/// The progress of one shard's scrub: a pass that compares its stored rows with those of the other owners.
#[derive(Default)]
pub struct Scrub {
    cause: Cause,
    queue: VecDeque<Partition>,
    postponed: VecDeque<Postponed>,
    range: Option<RowRange>,
    comparison: Option<Comparison>,
    tries: u32,
    mismatches: u32,
    next_us: u64,
    pause_us: u64,
    report: ScrubStatus,
    /// The Unix millisecond at which the next background scrub starts.
    pub(super) next_pass_ms: u64,
    /// True if that time or the position has changed since the shard stored them.
    pub(super) is_unsaved: bool,
}

impl Scrub {
    /// Starts a scrub of these partitions with `pause_us` between row ranges. If a scrub is already running, it
    /// continues with the shorter of the two pauses.
    pub fn begin(&mut self, partitions: impl Iterator<Item = Partition>, now_us: u64, pause_us: u64) {
        if self.report.running {
            self.pause_us = self.pause_us.min(pause_us);
            self.next_us = self.next_us.min(now_us + self.pause_us);
            return;
        }
        self.cause = Cause::Schedule;
        self.queue = partitions.collect();
        self.report = ScrubStatus { running: true, partitions: self.queue.len() as u64, ..ScrubStatus::default() };
        self.pause_us = pause_us;
        self.next_us = now_us;
        self.range = None;
        self.comparison = None;
        self.next_partition();
    }

    /// Ends the running scrub, and counts its remaining partitions as skipped.
    pub(crate) fn cancel(&mut self) {
        self.report.skipped += self.partitions_left();
        self.queue.clear();
        self.postponed.clear();
        self.comparison = None;
        self.next_partition();
    }

    /// Moves a scrub that has just begun to the position and the `report` that an earlier process had reached.
    pub(super) fn skip_to(&mut self, position: RowRange, report: ScrubStatus) {
        self.report = ScrubStatus { running: self.report.running, ..report };
        while self.range.as_ref().is_some_and(|range| range.partition < position.partition) {
            self.next_partition();
        }
        if let Some(range) = self.range.as_mut().filter(|range| range.partition == position.partition) {
            *range = position;
        }
        // The earlier process may have finished partitions beyond one that it had postponed.
        self.report.partitions_done = self.report.partitions.saturating_sub(self.partitions_left());
    }

    fn partitions_left(&self) -> u64 {
        (self.queue.len() + self.postponed.len() + usize::from(self.range.is_some())) as u64
    }

    /// Returns the start of the first range that the running scrub has not compared yet.
    pub(super) fn position(&self) -> Option<&RowRange> {
        self.postponed.iter().map(|it| &it.range).chain(&self.range).min_by_key(|range| range.partition)
    }

    fn next_partition(&mut self) {
        self.is_unsaved |= self.report.running;
        self.range = self.queue.pop_front().map(|partition| RowRange { partition, from: Bytes::new() });
        (self.tries, self.mismatches) = (0, 0);
        if self.range.is_some() {
            return;
        }
        match self.postponed.pop_front() {
            Some(Postponed { range, tries, mismatches, until_us }) => {
                (self.range, self.tries, self.mismatches) = (Some(range), tries, mismatches);
                self.next_us = self.next_us.max(until_us);
            }
            None => self.report.running = false,
        }
    }

    /// Returns the progress of the current or most recent scrub.
    pub fn report(&self) -> ScrubStatus {
        self.report
    }

    /// Returns the monotonic time at which [`Scrub::next`] should be called.
    pub fn poll_timeout(&self) -> u64 {
        match (&self.comparison, &self.range) {
            (Some(comparison), _) => comparison.until_us,
            (None, Some(_)) => self.next_us,
            (None, None) => u64::MAX,
        }
    }

    /// Returns the row range to read and compare now, if one is due.
    pub fn next(&mut self, now_us: u64) -> Option<RowRange> {
        if let Some(comparison) = self.comparison.take_if(|comparison| comparison.until_us <= now_us) {
            drop(comparison);
            self.try_again(now_us, RETRY_US);
        }
        if self.comparison.is_some() || self.next_us > now_us {
            return None;
        }
        self.range.clone()
    }

    /// Describes the rows that the scrub reads next.
    pub(crate) fn next_extent(&self) -> Option<Extent> {
        let range = self.range.as_ref().filter(|_| self.comparison.is_none())?;
        Some(piece_extent(range.partition, &range.from))
    }

    /// Schedules a retry of the current row range after `wait_us`, or skips the partition after too many retries.
    pub fn try_again(&mut self, now_us: u64, wait_us: u64) {
        self.tries += 1;
        let until_us = now_us + wait_us.max(self.pause_us);
        self.next_us = match self.cause {
            Cause::Schedule => until_us,
            Cause::Operator => now_us + self.pause_us,
        };
        if self.tries > TRIES_MAX {
            self.skip_partition();
        } else if let Some(range) = self.range.take_if(|_| self.cause == Cause::Operator) {
            self.postponed.push_back(Postponed { range, tries: self.tries, mismatches: self.mismatches, until_us });
            self.next_partition();
        }
    }

    /// Counts the current partition as skipped, and continues with the next.
    pub(super) fn skip_partition(&mut self) {
        self.report.skipped += 1;
        self.report.partitions_done += 1;
        self.next_partition();
    }

    /// Postpones the current row range because an owner is down or the partition is still catching up.
    pub fn cannot_ask(&mut self, now_us: u64) {
        self.try_again(now_us, RETRY_US);
    }

    /// Records the local `digest` of the current row range, which has `rows` rows, and starts waiting for the digests
    /// of `others`. Their replies must carry `number`. `next` is the start of the following range, or `None` at the end
    /// of the partition. Always returns `None`, because a mismatch needs another owner's reply.
    pub fn ask(
        &mut self,
        number: Ticket,
        digest: u128,
        next: Option<Bytes>,
        rows: u64,
        others: impl Iterator<Item = NodeId>,
        now_us: u64,
    ) -> Option<Finding> {
        let waiting: BTreeSet<NodeId> = others.collect_tree();
        let alone = waiting.is_empty();
        let until_us = now_us + ANSWER_US;
        self.comparison = Some(Comparison { number, digest, next, rows, waiting, answers: BTreeMap::new(), until_us });
        if alone { self.compare(now_us) } else { None }
    }

    /// Records an owner's digest of the current row range (`None` if the owner cannot compare now). `number` identifies
    /// the comparison; replies to other ones are ignored. Returns a finding if this reply confirms a mismatch.
    pub fn take(&mut self, from: NodeId, number: Ticket, digest: Option<u128>, now_us: u64) -> Option<Finding> {
        let comparison = self.comparison.as_mut().filter(|comparison| comparison.number == number)?;
        if !comparison.waiting.remove(&from) {
            return None;
        }
        comparison.answers.insert(from, digest);
        if comparison.waiting.is_empty() { self.compare(now_us) } else { None }
    }

    fn compare(&mut self, now_us: u64) -> Option<Finding> {
        let (comparison, range) = (self.comparison.take()?, self.range.clone()?);
        if comparison.answers.values().any(Option::is_none) {
            self.try_again(now_us, RETRY_US);
            return None;
        }
        let others: Vec<u128> = comparison.answers.values().flatten().copied().collect();
        let differing: Vec<NodeId> = comparison
            .answers
            .iter()
            .filter(|(_, theirs)| **theirs != Some(comparison.digest))
            .map(|(node, _)| *node)
            .collect();
        if !differing.is_empty() && self.mismatches + 1 < MISMATCHES_MAX {
            self.mismatches += 1;
            self.next_us = now_us + RECHECK_US;
            return None;
        }
        self.report.rows += comparison.rows;
        self.is_unsaved = true;
        (self.tries, self.mismatches) = (0, 0);
        self.next_us = now_us + self.pause_us;
        if differing.is_empty() {
            match comparison.next {
                Some(from) => self.range = Some(RowRange { from, ..range }),
                None => {
                    self.report.partitions_done += 1;
                    self.next_partition();
                }
            }
            return None;
        }
        self.report.findings += 1;
        self.report.partitions_done += 1;
        self.next_partition();
        let agreed = others.len() > 1 && others.windows(2).all(|pair| pair[0] == pair[1]);
        Some(match agreed {
            true => Finding::OddOneOut(range.partition),
            false => Finding::Differs(range.partition, differing),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: Partition = Partition(4);

    fn begun() -> Scrub {
        let mut scrub = Scrub::default();
        scrub.begin([P, Partition(5)].into_iter(), 0, 0);
        scrub
    }

    /// Runs one comparison against two other owners.
    fn compare(scrub: &mut Scrub, now_us: u64, mine: u128, theirs: [Option<u128>; 2]) -> Option<Finding> {
        scrub.next(now_us).expect("a range is due");
        assert_eq!(scrub.ask(now_us, mine, None, 10, [NodeId(2), NodeId(3)].into_iter(), now_us), None);
        assert_eq!(scrub.take(NodeId(2), now_us, theirs[0], now_us), None);
        scrub.take(NodeId(3), now_us, theirs[1], now_us)
    }

    #[test]
    fn a_persistent_mismatch_with_all_other_owners_blames_this_node() {
        let mut scrub = begun();
        assert_eq!(compare(&mut scrub, 0, 7, [Some(8), Some(8)]), None);
        assert_eq!(scrub.next(1), None, "the recheck is delayed");
        assert_eq!(compare(&mut scrub, RECHECK_US, 7, [Some(8), Some(8)]), None);
        let found = compare(&mut scrub, 2 * RECHECK_US, 7, [Some(8), Some(8)]);
        assert_eq!(found, Some(Finding::OddOneOut(P)));
        assert_eq!((scrub.report().findings, scrub.report().partitions_done), (1, 1));
    }

    #[test]
    fn a_mismatch_with_one_owner_does_not_blame_this_node() {
        let mut scrub = begun();
        for round in 0..2 {
            assert_eq!(compare(&mut scrub, round * RECHECK_US, 7, [Some(7), Some(8)]), None);
        }
        let found = compare(&mut scrub, 2 * RECHECK_US, 7, [Some(7), Some(8)]);
        assert_eq!(found, Some(Finding::Differs(P, vec![NodeId(3)])));
    }

    #[test]
    fn owners_with_different_contexts_are_not_compared() {
        let mut scrub = begun();
        let mut now_us = 0;
        for _ in 0..=TRIES_MAX {
            assert_eq!(compare(&mut scrub, now_us, 7, [Some(8), None]), None);
            now_us += RETRY_US;
        }
        assert_eq!((scrub.report().skipped, scrub.report().findings), (1, 0));
        assert_eq!(scrub.next(now_us), Some(RowRange { partition: Partition(5), from: Bytes::new() }));
        assert_eq!(compare(&mut scrub, now_us, 7, [Some(7), Some(7)]), None);
        let report = scrub.report();
        assert_eq!((report.running, report.partitions_done, report.rows), (false, 2, 10));
        assert_eq!(scrub.poll_timeout(), u64::MAX);
    }

    /// Runs an operator's scrub of 100 partitions, and returns its report and its duration.
    fn run_for_operator(is_comparable: impl Fn(Partition, u64) -> bool) -> (ScrubStatus, u64) {
        let (mut scrub, mut now_us) = (Scrub::default(), 0);
        scrub.begin((0..100).map(Partition), 0, 0);
        scrub.cause = Cause::Operator;
        while scrub.report().running {
            now_us = scrub.poll_timeout();
            let range = scrub.next(now_us).expect("a range is due");
            let digest = is_comparable(range.partition, now_us).then_some(7);
            assert_eq!(compare(&mut scrub, now_us, 7, [Some(7), digest]), None);
        }
        (scrub.report(), now_us)
    }

    #[test]
    fn an_operator_waits_once_for_all_partitions_of_a_lagging_owner() {
        let (report, took_us) = run_for_operator(|partition, _| partition.0 % 2 == 0);
        assert_eq!((report.partitions_done, report.skipped, report.rows), (100, 50, 500));
        assert_eq!(took_us, u64::from(TRIES_MAX) * RETRY_US);
    }

    #[test]
    fn a_postponed_partition_is_compared_once_its_owner_has_caught_up() {
        let (report, took_us) = run_for_operator(|partition, now_us| partition.0 % 2 == 0 || now_us >= 3 * RETRY_US);
        assert_eq!((report.partitions_done, report.skipped, report.rows, took_us), (100, 0, 1_000, 3 * RETRY_US));
    }

    #[test]
    fn a_restart_returns_to_a_postponed_partition() {
        let mut scrub = begun();
        scrub.cause = Cause::Operator;
        assert_eq!(compare(&mut scrub, 0, 7, [Some(7), None]), None);
        assert_eq!(compare(&mut scrub, 0, 7, [Some(7), Some(7)]), None);
        let mut restarted = begun();
        restarted.skip_to(scrub.position().expect("the scrub is running").clone(), scrub.report());
        assert_eq!((restarted.next(0).map(|range| range.partition), restarted.report().partitions_done), (Some(P), 0));
    }
}
