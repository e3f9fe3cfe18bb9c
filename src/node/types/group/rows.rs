//! The values of a group's rows, which are part of the store format, and the changes that one operation makes to them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::data::clock::Stamp;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, Incarnation, mix64};
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::Reply;
use crate::data::path::Path;
use crate::data::row::{Generation, Put, Register};
use crate::data::section::Section;
use crate::data::stream::{self, StreamId};
use crate::node::types::generation::generation_for_addition;
use crate::node::types::{Facts, Mutations};
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};
use crate::wire::indexed::group::Cursor;

/// A group remembers this many ranges of expired entries, and then forgets the oldest.
const EXPIRED_MAX: usize = 64;

/// The dots of one writer's entries in an expired TTL generation.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ExpiredRange {
    pub generation: Generation,
    pub incarnation: Incarnation,
    pub first: u64,
    pub last: u64,
}

impl ExpiredRange {
    pub fn add_to(self, all: &mut Vec<Self>) {
        match all.iter_mut().find(|it| it.generation == self.generation && it.incarnation == self.incarnation) {
            Some(it) => (it.first, it.last) = (it.first.min(self.first), it.last.max(self.last)),
            None => all.push(self),
        }
        if all.len() > EXPIRED_MAX {
            all.remove(0);
        }
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    /// Identifies the `XGROUP CREATE` or `SETID` from which the cursor descends; 0 until that write has a timestamp.
    pub placed: u64,
    pub cursor: Cursor,
    pub last_delivered: StreamId,
    pub entries_read: Option<u64>,
    /// No delivery has left a pending entry above this ID. Unlike `last_delivered`, it never falls.
    pub highest: StreamId,
    /// The entries that the cursor has passed as expired. If there are any, they follow the other fields in the row.
    #[serde(skip)]
    pub expired: Vec<ExpiredRange>,
}

impl Group {
    pub fn decode(value: &[u8]) -> Option<Self> {
        decode::<Self>(value)
            .or_else(|| decode::<(Self, Vec<ExpiredRange>)>(value).map(|(group, expired)| Self { expired, ..group }))
    }

    fn encode(&self) -> Bytes {
        if self.expired.is_empty() {
            codec::encode_revised(self)
        } else {
            codec::encode_revised(&(self, &self.expired))
        }
    }

    /// Makes the entries new again whose expiry a concurrent `EXPIRE` or `PERSIST` has replaced. That is a new placement,
    /// so that neither a request in flight nor an older value of the row passes them again.
    fn revived(mut self, object: &Object, wall_ms: u64) -> Self {
        for range in std::mem::take(&mut self.expired) {
            let ExpiredRange { generation, incarnation, first, last } = range;
            // A read may leave out an expiry row that has passed, unless its generation can restart. Such a generation
            // loses a row without a TTL to garbage collection, although its entries stay.
            let may_be_left_out = !generation.can_restart() && object.expiry(generation).is_none();
            if may_be_left_out || !object.is_alive(generation, None, wall_ms) {
                self.expired.push(range);
                continue;
            }
            let (mut live, passed) = (Context::default(), std::mem::take(&mut self.cursor.dots));
            live.insert_interval(Interval { incarnation, first, last });
            live.missing(&passed).for_each(|interval| self.cursor.dots.insert_interval(interval));
            self.placed = self.placed.wrapping_add(mix64(incarnation.0 ^ first));
        }
        self
    }

    /// Merges the concurrent values of a group's row.
    pub fn of<'a>(values: impl Iterator<Item = &'a Register>) -> Option<Self> {
        Self::merged(values.filter_map(|value| Self::decode(value.payload.as_deref()?)))
    }

    fn merged(values: impl Iterator<Item = Self>) -> Option<Self> {
        let mut placements = SmallVec::<[Self; 1]>::new();
        for value in values {
            match placements.iter().position(|it| it.placed == value.placed) {
                Some(at) => placements[at].unite(&value),
                None => placements.push(value),
            }
        }
        placements.into_iter().reduce(Self::intersected)
    }

    /// Adds the deliveries of another value of the same placement.
    fn unite(&mut self, other: &Self) {
        self.cursor.dots.join(&other.cursor.dots);
        self.cursor.start = self.cursor.start.min(other.cursor.start);
        self.last_delivered = self.last_delivered.max(other.last_delivered);
        self.entries_read = self.entries_read.max(other.entries_read);
        self.highest = self.highest.max(other.highest);
        other.expired.iter().for_each(|range| range.add_to(&mut self.expired));
    }

    /// Returns a new placement, to which an entry is new if it is new to either of two concurrent ones.
    fn intersected(self, other: Self) -> Self {
        let (dots, start) =
            (self.cursor.dots.intersection(&other.cursor.dots), self.cursor.start.min(other.cursor.start));
        let (last_delivered, entries_read) =
            (self.last_delivered, self.entries_read).min((other.last_delivered, other.entries_read));
        let (placed, highest) = (self.placed.wrapping_add(other.placed), self.highest.max(other.highest));
        let mut expired = self.expired;
        other.expired.iter().for_each(|range| range.add_to(&mut expired));
        Self { placed, cursor: Cursor { dots, start }, last_delivered, entries_read, highest, expired }
    }

    /// Encodes the group as a new placement by the write with this timestamp.
    fn placed_by(self, stamp: Stamp) -> Bytes {
        Self { placed: mix64(stamp.hlc.0 ^ mix64(stamp.incarnation.0)), ..self }.encode()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingRow {
    pub consumer: Bytes,
    pub delivered_ms: u64,
    pub deliveries: u64,
    /// The entry's dot, which shows whether an absent entry is deleted or has yet to arrive. `None` if an import found none.
    pub entry: Option<Dot>,
}

impl PendingRow {
    /// Returns the dot of the entry that one value of a pending row stands for.
    pub fn entry_of(value: &Register) -> Option<Dot> {
        decode::<Self>(value.payload.as_deref()?)?.entry
    }

    pub fn consumer_of(value: &Register) -> Option<Bytes> {
        Some(decode::<Self>(value.payload.as_deref()?)?.consumer)
    }

    pub fn is_idle(&self, min_idle_ms: u64, wall_ms: u64) -> bool {
        wall_ms.saturating_sub(self.delivered_ms) >= min_idle_ms
    }
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ConsumerRow {
    pub seen_ms: u64,
    pub active_ms: Option<u64>,
}

pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    codec::decode_revised(value, MESSAGE_BYTES_MAX).ok()
}

/// Returns the effects that take the serial positions after `position` out of the cursors in `object`.
pub(crate) fn rewind_to_position(object: &Object, position: u64, stamp: Stamp, wall_ms: u64) -> Vec<Effect> {
    Vec::from_iter(object.rows.iter().filter_map(|(path, row)| {
        let mut group = Page { object, wall_ms }.group(&Section::GROUPS.name_at(path)?)?;
        if group.cursor.dots.greatest(Incarnation::SERIAL) <= position {
            return None;
        }
        for interval in std::mem::take(&mut group.cursor.dots).intervals() {
            let last =
                if interval.incarnation == Incarnation::SERIAL { interval.last.min(position) } else { interval.last };
            if interval.first <= last {
                group.cursor.dots.insert_interval(Interval { last, ..interval });
            }
        }
        let life = object.generation_of_entry(object.register_in(row, wall_ms)?.written())?;
        let put = Some(Put::Field { stamp, life, payload: group.placed_by(stamp) });
        Some(Effect { path: path.clone(), removes: row.removable(), put })
    }))
}

/// The result of an operation whose reads have ended.
#[derive(Debug)]
pub(crate) struct Decided {
    pub reply: Reply,
    /// The new value of each changed row, or `None` for a removal.
    pub changes: BTreeMap<Path, Option<Bytes>>,
    pub group: Option<(Path, Group)>,
    /// The values of changed rows that the write must not supersede.
    pub spared: Vec<Dot>,
}

impl Decided {
    /// The cursor comes after the pending entries, so that no first part of the write passes an entry without recording it.
    pub fn plan(&self, out: &mut Mutations, facts: &Facts) -> Reply {
        let (stamp, mut generation) = (out.mint.stamp, None);
        let group = self.group.iter().map(|(path, group)| match group.placed {
            0 => (path, group.clone().placed_by(stamp)),
            _ => (path, group.encode()),
        });
        for (path, payload) in self.changes.iter().filter_map(|(path, value)| Some((path, value.clone()?))).chain(group)
        {
            let life = *generation.get_or_insert_with(|| generation_for_addition(out, facts, None));
            out.put(path.clone(), facts.object, Put::Field { stamp, life, payload });
        }
        for effect in out.list.iter_mut().flat_map(|mutation| &mut mutation.effects) {
            effect.removes.retain(|dot| !self.spared.contains(dot));
        }
        let removed = self.changes.iter().filter(|(_, value)| value.is_none());
        out.remove(removed.map(|(path, _)| path.clone()).collect(), facts.object);
        self.reply.clone()
    }
}

/// The merged rows of one read phase, which always include the group's and the consumer's.
pub(super) struct Page<'a> {
    pub object: &'a Object,
    pub wall_ms: u64,
}

impl Page<'_> {
    /// Returns the latest live value of a row.
    pub fn get<T: DeserializeOwned>(&self, path: &Path) -> Option<T> {
        decode(self.object.register_in(self.object.rows.get(path)?, self.wall_ms)?.payload.as_deref()?)
    }

    pub fn group(&self, name: &[u8]) -> Option<Group> {
        Group::of(stream::values(self.object, &Section::GROUPS, name, self.wall_ms))
            .map(|group| group.revived(self.object, self.wall_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(counter: u64) -> Dot {
        Dot { incarnation: Incarnation(9), counter }
    }

    fn group(placed: u64, counters: &[u64]) -> Group {
        let cursor = Cursor { dots: counters.iter().copied().map(dot).collect(), start: StreamId { ms: 2, seq: 3 } };
        let (last_delivered, highest) = (StreamId { ms: 4, seq: 5 }, StreamId { ms: 7, seq: 8 });
        Group { placed, cursor, last_delivered, entries_read: Some(6), highest, expired: Vec::new() }
    }

    #[test]
    fn cursors_unite_within_a_placement_and_intersect_between_placements() {
        let mut values = [group(1, &[1, 2]), group(1, &[3]), group(4, &[2, 3, 4])];
        for _ in 0..3 {
            values.rotate_left(1);
            assert_eq!(Group::merged(values.iter().cloned()), Some(group(5, &[2, 3])));
        }
    }

    #[test]
    fn the_rows_are_part_of_the_store_format() {
        let pending = PendingRow { consumer: "c".into(), delivered_ms: 2, deliveries: 3, entry: Some(dot(4)) };
        assert_eq!(hex::encode(group(1, &[1, 3]).encode()), "0701010901010903000203040501060708");
        let expired = vec![ExpiredRange { generation: Generation(5), incarnation: Incarnation(9), first: 1, last: 3 }];
        let extended = Group { expired, ..group(1, &[1, 3]) };
        assert_eq!(hex::encode(extended.encode()), "07010109010109030002030405010607080105090103");
        assert_eq!(Group::decode(&extended.encode()), Some(extended));
        assert_eq!(hex::encode(codec::encode_revised(&pending)), "0701630203010904");
        assert_eq!(hex::encode(codec::encode_revised(&ConsumerRow { seen_ms: 2, active_ms: Some(3) })), "07020103");
    }
}
