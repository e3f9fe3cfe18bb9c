//! Selects the entries that are new to a group, and moves its cursor over them.

use bytes::Bytes;

use super::rows::{ExpiredRange, Group, Page, PendingRow};
use super::task::{Next, Task, Wanted};
use crate::data::context::{Context, Interval};
use crate::data::id::Dot;
use crate::data::path::Component;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::{Entry, StreamId};
use crate::data::stream_group::{DELIVERED_MAX, GroupAction as Action, GroupReply};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::codec;
use crate::wire::indexed::group::{Cursor, Lookup, Report};

/// The most listings that one request reads, so that it ends in time even between distant owners.
const LISTINGS_MAX: u8 = 4;
/// An empty poll stores its cursor if it has passed over this many entries, so that later polls need not.
const PASSED_MIN: u64 = 16;
/// A cursor with more intervals than this forgets the writers whose entries are all gone.
const KEPT_INTERVALS: usize = 8;
/// A cursor with this many intervals takes no entry that only a hint has, because each such entry can add one.
const INTERVALS_MAX: usize = 1_024;

/// The progress of an `XREADGROUP >`.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The dots that this request has passed.
    passed: Context,
    /// The superseded entries. They stay new, because a later marker can make one of them count again.
    superseded: Context,
    expired: Vec<ExpiredRange>,
    /// The number of other entries that the owners have examined.
    examined: u64,
    listings: u8,
    /// The pending values of other entries that share an ID with a delivered one.
    pub spared: Vec<Dot>,
    /// The first unlisted entries of the last listing.
    ends: Vec<(Dot, StreamId)>,
}

/// Returns entries in the order of their delivery: by ID, except that each writer's stay in the order of their dots.
pub(crate) fn interleave<T>(mut entries: Vec<(Dot, StreamId, T)>) -> impl Iterator<Item = (Dot, StreamId, T)> {
    entries.sort_unstable_by_key(|entry| entry.0);
    entries.dedup_by_key(|entry| entry.0);
    let mut highest = None;
    let mut ranked = Vec::from_iter(entries.into_iter().map(|entry| {
        // The writers ascend, so each starts with its own first ID.
        highest = Some((entry.0.incarnation, entry.1)).max(highest);
        (highest.map(|(_, id)| id), entry)
    }));
    ranked.sort_unstable_by_key(|(rank, entry)| (*rank, entry.0));
    ranked.into_iter().map(|(_, entry)| entry)
}

/// Adds the dots of the stream's writers that an owner has applied, up to each writer's first unlisted entry. A dot that no
/// owner has applied stays a gap, because it may be an entry.
pub(super) fn pass_listed(dots: &mut Context, report: &Report) {
    for interval in report.seen.intervals().filter(|it| report.writers.contains(&it.incarnation)) {
        let next = report.next.iter().find(|(next, _)| next.incarnation == interval.incarnation);
        let last = next.map_or(interval.last, |(next, _)| interval.last.min(next.counter - 1));
        if interval.first <= last {
            dots.insert_interval(Interval { last, ..interval });
        }
    }
}

impl Delivery {
    /// Returns the live new entries of a listing with their values, and each writer's first unlisted entry without one.
    fn candidates(&mut self, page: &Page, cursor: &Cursor, report: &Report) -> Vec<(Dot, StreamId, Option<Bytes>)> {
        let mut found = Vec::from_iter(report.next.iter().map(|(dot, id)| (*dot, *id, None)));
        let mut intervals = cursor.dots.intervals().count();
        self.examined += report.examined;
        for (path, row) in page.object.of(Component::Field) {
            let id = Section::ENTRIES.name_at(path).and_then(|name| StreamId::from_bytes(&name));
            let (Some(id), Row::Field(values)) = (id, row) else { continue };
            for value in values.iter().filter(|value| cursor.is_new(value.dot, id) && report.reaches(value.dot)) {
                let is_applied = report.seen.contains(value.dot);
                let Some(generation) = page.object.generation_of_entry(value.written()) else {
                    self.superseded.insert(value.dot);
                    self.examined = self.examined.saturating_sub(1);
                    continue;
                };
                if !page.object.is_alive(generation, None, page.wall_ms) {
                    let Dot { incarnation, counter } = value.dot;
                    ExpiredRange { generation, incarnation, first: counter, last: counter }.add_to(&mut self.expired);
                } else if is_applied || intervals < INTERVALS_MAX {
                    intervals += usize::from(!is_applied);
                    found.push((value.dot, id, value.payload.clone()));
                }
            }
        }
        found
    }
}

impl Task {
    /// Continues after a read of [`Wanted::New`].
    pub fn take_new(&mut self, page: &Page, group: Group, lookup: &Lookup, mut report: Report) -> Next {
        let mut cursor = group.cursor.clone();
        cursor.dots.join(&self.delivery.passed);
        if lookup.cursor.is_none() && report.cursor.as_ref() != Some(&cursor) {
            // An owner has listed by an outdated cursor.
            return Next::Read(Wanted::New(Some(cursor), lookup.limit));
        }
        let candidates = self.delivery.candidates(page, &cursor, &report);
        let Action::Read { consumer, count, no_ack } = self.op.action.clone() else {
            let start =
                candidates.iter().filter_map(|(_, id, _)| id.predecessor()).fold(group.last_delivered, StreamId::min);
            return Next::Done(GroupReply::Position {
                start: start.max(cursor.start),
                entries_read: group.entries_read,
            });
        };
        let mut wanted = count.min(DELIVERED_MAX) - self.handout.entries.len() as u64;
        let mut candidates = interleave(candidates).peekable();
        while let Some((dot, id, Some(value))) = candidates.peek().cloned() {
            if wanted == 0 || !self.fits(value.len()) {
                wanted = 0;
                break;
            }
            candidates.next();
            wanted -= 1;
            self.handout.entries.push(Entry { id, value });
            self.delivery.passed.insert(dot);
            if self.limits.planted == InjectedBug::GroupCursorClosesGaps {
                self.delivery.passed.insert_upto(dot.incarnation, dot.counter);
            }
            // The pending entry must not expire before its entry.
            self.observe(page, &Section::ENTRIES.path(&id.to_bytes()));
            if !no_ack {
                let row = PendingRow {
                    consumer: consumer.clone(),
                    delivered_ms: page.wall_ms,
                    deliveries: 1,
                    entry: Some(dot),
                };
                self.change(page, self.pending_path(id), Some(codec::encode_revised(&row)));
                // An earlier delivery may have left a value, which this one must replace.
                self.ids.extend((id <= group.highest).then_some(id));
            }
        }
        report.end_before(candidates.map(|(dot, id, _)| (dot, id)));
        pass_listed(&mut self.delivery.passed, &report);
        self.delivery.listings += 1;
        let is_unfinished = wanted > 0 && !report.next.is_empty();
        if is_unfinished && self.delivery.listings < LISTINGS_MAX {
            cursor.dots.join(&self.delivery.passed);
            self.delivery.ends = report.next;
            Next::Read(Wanted::New(Some(cursor), 16 * lookup.limit))
        } else if !self.ids.is_empty() {
            Next::Read(Wanted::Ids)
        } else if is_unfinished
            && self.handout.entries.is_empty()
            && self.delivery.examined >= PASSED_MIN
            && self.delivery.ends != report.next
        {
            self.move_cursor(group, &report);
            self.partial(0, self.op.action.clone())
        } else {
            self.finish_delivery(page, group, &report)
        }
    }

    pub fn finish_delivery(&mut self, page: &Page, group: Group, report: &Report) -> Next {
        if !self.handout.entries.is_empty() || self.delivery.examined >= PASSED_MIN {
            self.move_cursor(group, report);
        }
        self.hand_out(page, true)
    }

    fn move_cursor(&mut self, mut group: Group, report: &Report) {
        self.delivery.expired.iter().for_each(|range| range.add_to(&mut group.expired));
        let dots = &mut group.cursor.dots;
        self.delivery.superseded.missing(&self.delivery.passed).for_each(|interval| dots.insert_interval(interval));
        if dots.intervals().count() > KEPT_INTERVALS {
            let may_have_entries = |it: &Interval| {
                report.writers.contains(&it.incarnation) || report.seen.missing_in(*it).next().is_some()
            };
            std::mem::take(dots).intervals().filter(may_have_entries).for_each(|it| dots.insert_interval(it));
        }
        if let Some(last) = self.handout.entries.iter().max_by_key(|entry| entry.id) {
            group.highest = group.highest.max(last.id);
            if last.id > group.last_delivered {
                (group.last_delivered, group.entries_read) = (last.id, Some(last.ordinal()));
            }
        }
        if self.limits.planted == InjectedBug::GroupCursorIsId {
            group.cursor.start = group.last_delivered;
        }
        self.group = Some(group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Incarnation, OpId};
    use crate::data::object::Object;
    use crate::data::provenance::{OperationTag, Provenance};
    use crate::data::row::{Generation, Put};
    use crate::data::stream_group::GroupOp;
    use crate::node::types::walk::WalkLimits;

    fn dot(writer: u64, counter: u64) -> Dot {
        Dot { incarnation: Incarnation(writer), counter }
    }

    #[test]
    fn a_superseded_entry_stays_new_and_a_hint_adds_only_its_own_dot() {
        let (stamp, tag) = (Stamp { hlc: Hlc(1), incarnation: Incarnation(2) }, OperationTag::of(OpId([1; 16])));
        let mut object = Object::new([(2, Some(tag)), (3, None), (6, None)].map(|(ms, operation)| {
            let put = Put::Field { stamp, life: Generation(0), payload: "v".into() };
            let row = Row::born(put, dot(1, ms), &[Provenance { written_ms: 1, operation }.to_dot()]);
            (Section::ENTRIES.path(&StreamId { ms, seq: 0 }.to_bytes()), row)
        }));
        object.rows.insert(tag.marker(), Row::born(Put::Deadline { stamp, at_ms: Some(9) }, dot(2, 1), &[]));
        let op = GroupOp { group: "g".into(), action: Action::Read { consumer: "c".into(), count: 9, no_ack: false } };
        let mut task = Task::new(op, WalkLimits { reply_bytes: 1 << 20, ..WalkLimits::default() });
        let lookup =
            Lookup { group: "g".into(), consumer: None, ids: Vec::new(), limit: 9, cursor: Some(Cursor::default()) };
        let seen = (1..=4).map(|counter| dot(1, counter)).collect();
        let report = Report { seen, writers: vec![Incarnation(1)], ..Report::default() };
        let next = task.take_new(&Page { object: &object, wall_ms: 1 }, Group::default(), &lookup, report);
        assert!(matches!(next, Next::Done(GroupReply::Delivered { entries, .. }) if entries.len() == 2));
        assert_eq!(task.group.unwrap().cursor.dots, Context::from_iter([1, 3, 4, 6].map(|counter| dot(1, counter))));
    }

    #[test]
    fn writers_interleave_by_id_and_keep_their_own_order() {
        let entries = [(2, 2, 6), (1, 1, 2), (1, 3, 4), (1, 2, 7), (2, 1, 1), (2, 1, 1), (2, 3, 9)];
        let entries = entries.map(|(writer, counter, ms)| (dot(writer, counter), StreamId { ms, seq: 0 }, ()));
        assert_eq!(Vec::from_iter(interleave(entries.to_vec()).map(|entry| entry.1.ms)), [1, 2, 6, 7, 4, 9]);
    }

    #[test]
    fn a_cursor_gains_no_gap_no_unlisted_entry_and_no_writer_of_other_keys() {
        let seen = [dot(1, 1), dot(1, 3), dot(1, 4), dot(1, 6), dot(2, 1)].into_iter().collect();
        let (writers, next) = (vec![Incarnation(1)], vec![(dot(1, 4), StreamId::MAX)]);
        let mut dots = Context::default();
        pass_listed(&mut dots, &Report { seen, writers, next, ..Report::default() });
        assert_eq!(dots, Context::from_iter([dot(1, 1), dot(1, 3)]));
    }
}
