//! Compares a cursor of the change feed with the members' summaries of their dots. `shard::feed_survey` gathers those.

use std::collections::BTreeMap;
use std::ops::Range;

use super::feed::Work;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::op::RequestError;
use crate::ring::view::View;
use crate::wire::feed::{Summary, digest};
use crate::wire::feed_cursor::Cursor;
use crate::wire::page_reply::PageReply;

/// The survey with which one call begins.
pub(super) struct Survey {
    partitions: Range<u16>,
    /// The members that are up.
    members: Vec<NodeId>,
    /// True if no other member can write or hold hints.
    has_all_members: bool,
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
        let has_all_members = view.members().all(|member| view.is_up(member.id) || !view.is_active(member.id));
        let copies_of = |partition: Partition| {
            let has_majority = 2 * view.owners(partition).filter(is_live).count() > view.owner_count();
            has_majority.then(|| view.holders(partition).filter(is_live).count() as u64)
        };
        let copies = partitions.clone().map(Partition).map(copies_of).collect::<Option<_>>()?;
        Some(Self { partitions, members, has_all_members, copies, summary: None })
    }

    pub fn work(&self) -> Work {
        Work::Survey { partitions: self.partitions.clone(), members: self.members.clone() }
    }

    /// Accepts the replies of this node's lanes.
    pub fn accept(&mut self, pages: Vec<Result<PageReply, RequestError>>) {
        self.summary = pages.into_iter().try_fold(Summary::default(), |mut sum, page| {
            let Ok(PageReply::Survey(summary)) = page else { return None };
            sum.merge(summary?);
            Some(sum)
        });
    }

    fn copies_of(&self, partition: Partition) -> u64 {
        self.copies[usize::from(partition.0 - self.partitions.start)]
    }

    /// Returns the digests that the members would send if each replica had exactly the unfolded dots of `cursor`.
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
        let (ended, others): (BTreeMap<Incarnation, u64>, BTreeMap<Incarnation, u64>) =
            summary.digests.clone().into_iter().partition(|(incarnation, _)| cursor.ended.contains(incarnation));
        let folded = cursor.folded.iter().map(|(partition, sum)| sum.wrapping_mul(self.copies_of(*partition)));
        cursor.positions.values().filter(|position| position.unlisted.is_none()).count() == self.copies.len()
            && summary.fingerprints.iter().all(is_known)
            && ended.into_values().fold(0, u64::wrapping_add) == folded.fold(0, u64::wrapping_add)
            && others == self.expected(cursor).digests
    }

    /// Returns true if a member writes under an incarnation that `cursor` has folded.
    pub fn has_revived(&self, cursor: &Cursor) -> bool {
        self.summary.as_ref().is_some_and(|summary| !summary.running.is_disjoint(&cursor.ended))
    }

    /// Folds each incarnation that no member runs, and of which every replica has exactly the dots of `cursor`.
    pub fn fold_ended(&self, cursor: &mut Cursor) {
        let Some(summary) = self.summary.as_ref().filter(|summary| self.has_all_members && summary.hints == 0) else {
            return;
        };
        let has_ended = |writer: &Incarnation| *writer != Incarnation::SERIAL && !summary.running.contains(writer);
        if summary.digests.keys().any(|writer| has_ended(writer) && !cursor.ended.contains(writer)) {
            let expected = self.expected(cursor).digests.into_iter();
            let complete = expected.filter(|(writer, sum)| summary.digests.get(writer) == Some(sum));
            cursor.fold(complete.map(|(writer, _)| writer).filter(has_ended));
        }
    }
}
