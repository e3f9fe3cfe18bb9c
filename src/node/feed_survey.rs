//! Compares a cursor of the change feed with the members' summaries of their dots. `shard::feed_survey` gathers those.

use std::ops::Range;

use super::feed::Work;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{RequestError, ScanPage};
use crate::ring::view::View;
use crate::wire::carriers::scan::feed_result;
use crate::wire::feed::{Summary, digest};
use crate::wire::feed_cursor::Cursor;

/// The survey with which one call begins.
pub(super) struct Survey {
    partitions: Range<u16>,
    /// The members that are up.
    members: Vec<NodeId>,
    /// For each partition, the number of replicas that those members hold.
    copies: Vec<u64>,
    /// The sum of the summaries of all their lanes, once each has answered.
    summary: Option<Summary>,
}

impl Survey {
    /// Returns `None` unless a majority of each partition's owners is up, because the others may have dots to list.
    pub fn new(view: &View, partitions: Range<u16>) -> Option<Self> {
        let is_live = |node: &NodeId| view.is_up(*node);
        let members = view.members().map(|member| member.id).filter(is_live).collect();
        let copies_of = |partition: Partition| {
            let has_majority = 2 * view.owners(partition).filter(is_live).count() > view.owner_count();
            has_majority.then(|| view.holders(partition).filter(is_live).count() as u64)
        };
        let copies = partitions.clone().map(Partition).map(copies_of).collect::<Option<_>>()?;
        Some(Self { partitions, members, copies, summary: None })
    }

    pub fn work(&self) -> Work {
        Work::Survey { partitions: self.partitions.clone(), members: self.members.clone() }
    }

    /// Accepts the replies of this node's lanes.
    pub fn accept(&mut self, pages: Vec<Result<ScanPage, RequestError>>) {
        self.summary = pages.into_iter().try_fold(Summary::default(), |mut sum, page| {
            sum.merge(feed_result::<Option<Summary>>(&page.ok()?).ok()??);
            Some(sum)
        });
    }

    fn copies_of(&self, partition: Partition) -> u64 {
        self.copies[usize::from(partition.0 - self.partitions.start)]
    }

    /// Returns the summary that the members would send if each replica had exactly the dots of `cursor`, without fingerprints.
    fn expected(&self, cursor: &Cursor) -> Summary {
        let mut expected = Summary::default();
        for (&partition, position) in &cursor.positions {
            for interval in position.seen.intervals() {
                let sum = digest(partition, interval).wrapping_mul(self.copies_of(partition));
                expected.add_digest(interval.incarnation, sum);
            }
        }
        expected
    }

    /// Returns true if every live replica has exactly the writes of `cursor`, so that no owner has anything to list.
    pub fn is_caught_up(&self, cursor: &Cursor) -> bool {
        let Some(summary) = &self.summary else { return false };
        let is_known = |(partition, fingerprint): &(Partition, u64)| {
            cursor.positions.get(partition).is_some_and(|position| position.fingerprints.contains(fingerprint))
        };
        cursor.positions.values().filter(|position| position.unlisted.is_none()).count() == self.copies.len()
            && summary.fingerprints.iter().all(is_known)
            && summary.digests == self.expected(cursor).digests
    }
}
