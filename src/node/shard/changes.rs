//! Answers a question of the change feed from this owner's log, and after a reset from its rows.

use super::Shard;
use crate::data::clock::Now;
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::op::{ScanMode, ScanRequest};
use crate::node::feed::ROUND_ENTRIES_MAX;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{Overlay, Replica};
use crate::storage::StoreError;
use crate::wire::feed::{Answer, Folded, Position, Question};
use crate::wire::page_reply::PageReply;

/// A page ends early if its log entries are larger than this on average.
const ENTRY_BYTES: usize = 256;

impl Shard {
    /// Returns the dots that every strict quorum read includes, or `None` unless a majority is up and has reported.
    fn majority_dots(&self, partition: Partition, own: &Context) -> Option<Context> {
        let (me, reports) = (self.options.me, &self.background.repair.anti_entropy);
        let report = |node: &NodeId| if *node == me { Some(own) } else { reports.seen_by(*node, partition) };
        let of_majority = |owners: &[NodeId]| {
            let copies = if self.options.planted == InjectedBug::MinorityDotsListed { 1 } else { owners.len() / 2 + 1 };
            let live = owners.iter().filter(|node| self.view.is_up(**node)).filter_map(report).count();
            (live >= copies).then(|| Context::common_to(copies, owners.iter().filter_map(report)))
        };
        let dots = of_majority(&Vec::from_iter(self.view.owners(partition)))?;
        // The consumer's next read may use either layout.
        match self.view.counts_co_owners() {
            true => Some(dots.intersection(&of_majority(self.view.co_owners(partition))?)),
            false => Some(dots),
        }
    }

    /// Returns this owner's fingerprints for a position with the dots `seen`, or `None` if it cannot identify their last
    /// serial write.
    fn fingerprints(
        &self,
        overlay: &Overlay,
        partition: Partition,
        seen: &Context,
    ) -> Result<Option<Vec<u64>>, StoreError> {
        Ok(match seen.greatest(Incarnation::SERIAL) {
            0 => Some(Vec::new()),
            last => self.replica.serial_fingerprint(overlay, partition, last)?.map(|own| vec![own]),
        })
    }

    /// Returns `question` with the folded dots in its position. If this owner knows no context that has exactly those dots, the
    /// question asks for a reset instead.
    pub(super) fn unfold(&self, partition: Partition, question: &Question, folded: &Folded) -> Question {
        let own = self.replica.loaded(partition).into_iter().flat_map(|state| [&state.seen, &state.log_start]);
        let reports = &self.background.repair.anti_entropy;
        let reported = self.view.holders(partition).filter_map(|node| reports.last_said(node, partition));
        let dots = own.chain(reported).find_map(|context| folded.find_in(partition, context));
        let position = question.position.clone().zip(dots).map(|(mut position, dots)| {
            position.seen.join(&dots);
            position
        });
        Question { namespace: question.namespace, position, limit: question.limit }
    }

    pub(super) fn list_changes(
        &mut self,
        now: Now,
        partition: Partition,
        question: &Question,
        overlay: &Overlay,
    ) -> Result<Answer, StoreError> {
        self.stats.add("feed_questions_total", 1);
        let serves = self.view.is_holder(partition, self.options.me) && !self.replica.is_replaying(partition);
        let Some(state) = self.replica.loaded(partition).filter(|_| serves) else { return Ok(Answer::Declined) };
        let Some(majority) = self.majority_dots(partition, &state.seen) else { return Ok(Answer::Declined) };
        let (ready, bug) = (majority.intersection(&state.seen), self.options.planted);
        let lags = !ready.covers(&majority);
        let reset = || -> Result<Answer, StoreError> {
            Ok(match self.fingerprints(overlay, partition, &ready)? {
                Some(fingerprints) if !lags => {
                    Answer::Reset(Position { seen: ready.clone(), unlisted: None, fingerprints })
                }
                _ => Answer::Declined,
            })
        };
        let Some(Position { mut seen, mut unlisted, mut fingerprints }) = question.position.clone() else {
            return reset();
        };
        if !state.seen.covers(&seen) {
            // Either this owner lags, or the consumer has read writes that all owners have lost.
            let (mut known, reports) = (state.seen.clone(), &self.background.repair.anti_entropy);
            self.view
                .holders(partition)
                .filter_map(|node| reports.last_said(node, partition))
                .for_each(|it| known.join(it));
            return if known.covers(&seen) { Ok(Answer::Declined) } else { reset() };
        }
        // After a rollback, the cursor's serial dots can stand for other writes.
        let last_serial = seen.greatest(Incarnation::SERIAL);
        if last_serial > 0
            && !matches!(bug, InjectedBug::FingerprintsIgnored | InjectedBug::LogStartIgnored)
            && self
                .replica
                .serial_fingerprint(overlay, partition, last_serial)?
                .is_none_or(|own| !fingerprints.contains(&own))
        {
            return reset();
        }
        let trimmed = ready.intersection(&state.log_start);
        match bug {
            InjectedBug::LogStartIgnored => seen.join(&trimmed),
            InjectedBug::DotsTakenAfterListing if unlisted.is_some() => seen.join(&ready),
            _ => {}
        }
        // An owner that lags must not report that the consumer has caught up.
        if !seen.covers(&trimmed) || lags && seen.covers(&ready) {
            return reset();
        }

        let limit = question.limit.min(ROUND_ENTRIES_MAX);
        let (dots, mut keys) = (first_dots(seen.missing(&ready), limit.into()), Vec::new());
        let (mut bytes, bytes_max) = (0, self.options.page_bytes.min(ENTRY_BYTES * limit as usize));
        let is_whole = Replica::visit_log(overlay, partition, &dots, |entry, dot| {
            seen.insert(dot);
            bytes += entry.key.bytes.len() + 16 * entry.paths.len();
            let has_effect = entry.puts || !entry.paths.is_empty() || !entry.removes.is_empty();
            if has_effect && entry.key.namespace == question.namespace {
                keys.push(entry.key.bytes);
            }
            bytes <= bytes_max
        })?;
        if !is_whole && bytes <= bytes_max {
            return reset();
        }
        if bug == InjectedBug::PartialPagesPassed && limit > 0 {
            seen.join(&ready);
        }
        if seen.greatest(Incarnation::SERIAL) != last_serial {
            fingerprints = self.fingerprints(overlay, partition, &seen)?.unwrap_or_default();
        }
        let spare = dots.iter().fold(limit, |left, interval| left - interval.count() as u32);
        // This replica has all dots of the cursor, so each key that its rows lack is absent or has a dot that is yet to come.
        if let Some(hash) = unlisted.filter(|_| spare > 0) {
            let scan = ScanRequest {
                partition,
                after: hash.checked_sub(1),
                limit: spare,
                timeout_us: 0,
                majority: false,
                namespace: Some(question.namespace),
                mode: ScanMode::Short,
                owners_min: 0,
            };
            let Ok(told) = self.serve_scan_page(now, &scan, overlay)? else { return Ok(Answer::Declined) };
            let PageReply::Keys(page) = told.page else { return Ok(Answer::Declined) };
            unlisted = page.next.and_then(|last| last.checked_add(1));
            keys.extend(page.keys.into_iter().map(|(key, _)| key.bytes));
        }
        keys.sort_unstable();
        keys.dedup();
        self.stats.add("feed_keys_total", keys.len() as u64);
        let backlog = seen.lacks(&ready);
        let position = (limit > 0).then_some(Position { seen, unlisted, fingerprints });
        Ok(Answer::Page { position, keys, backlog })
    }
}

/// Returns the first `count` dots of `intervals`.
fn first_dots(intervals: impl Iterator<Item = Interval>, mut count: u64) -> Vec<Interval> {
    let shorten = |interval: Interval| {
        let taken = interval.count().min(count);
        count -= taken;
        Some(Interval { last: interval.first + taken.checked_sub(1)?, ..interval })
    };
    intervals.map_while(shorten).collect()
}
