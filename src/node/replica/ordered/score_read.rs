//! Reads a window of a sorted set (a limited number of members from a range by score or name) through the score index.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use super::score_index::{
    TENTATIVE, decode_position, encode_position, generation_start, member_rows, pending, position_without,
    unsorted_section,
};
use crate::data::collect::CollectTree;
use crate::data::id::hash64;

use crate::data::op::Key;
use crate::data::path::key_prefix;
use crate::data::sorted::{self, Position, Range};
use crate::data::types::FIELD_COMPONENTS;
use crate::node::replica::garbage::{Abridgement, Omit};
use crate::node::replica::keys::upper_bound;
use crate::node::replica::read::DescribedRows;
use crate::node::replica::{Overlay, Replica, corrupt};
use crate::storage::{Space, StoreError};
use crate::wire::indexed::Description;
use crate::wire::indexed::window::{Summary, Window};
use crate::wire::message::{PAGE_BYTES, Scope};

/// The maximum number of index entries that one read examines in each TTL generation (entries that share one expiry).
/// It bounds the time for which a read blocks the shard.
const EXAMINED_MAX: usize = 32_768;

/// A scan for a range of member names seeks ahead, instead of stepping, after this many entries outside the range.
const MISSES_MAX: usize = 16;

/// The index entries that a read has found.
#[derive(Default)]
pub(super) struct Found {
    pub positions: Vec<Position>,
    /// The field names of the members whose score must be read from their rows, because the index may not have it.
    pub unsure: BTreeSet<Bytes>,
    /// For each scan that stopped before the end of the window, the last position that it examined.
    pub ends: Vec<Position>,
}

impl Replica {
    /// Returns the key's expiry rows, the rows of the first members in `window`, and their [`Summary`].
    pub(in crate::node::replica) fn read_window(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        window: &Window,
        how: Option<Abridgement>,
    ) -> Result<DescribedRows, StoreError> {
        if let Some(failure) = &self.scores.failure {
            return Err(failure.clone());
        }
        let prefix = key_prefix(self.partition_of(key), key);
        let (mut rules, head) = (self.listed_rules(overlay, key, &prefix, how)?, self.sorted_head(overlay, &prefix)?);
        rules.cover_generations(overlay, &prefix, head.generations().iter().chain(window.expired.generations()))?;
        let expired = Vec::from_iter(window.expired.skipped_by(&rules.known).generations().copied());
        let changed: BTreeSet<Bytes> = pending(overlay, &prefix).into_keys().map(|(_, field)| field).collect_tree();
        // Members that the current batch has changed may have left the window, so the scan lists as many more.
        let wider = Window { limit: window.limit.saturating_add(changed.len() as u32), ..window.clone() };
        let mut found = Found { unsure: changed, ..Found::default() };
        for generation in head.generations().iter().filter(|generation| !expired.contains(generation)) {
            found.scan(overlay, &generation_start(&prefix, *generation), &wider)?;
        }
        if head.has_unsorted() {
            let unsorted = unsorted_section(&prefix);
            overlay.scan(Space::Meta, &unsorted, &upper_bound(&unsorted), &mut |at, _| {
                found.unsure.insert(sorted::field(&at[unsorted.len()..]));
                true
            })?;
        }
        let Found { mut positions, unsure, ends } = found;
        if !unsure.is_empty() {
            positions.retain(|position| !unsure.contains(&sorted::field(&position.member)));
        }
        let may_count = self.mask(overlay, key)?.has_any(&FIELD_COMPONENTS[1..]);
        self.with_skips(overlay, &prefix, (Omit::Removed, None), |_, skips| {
            for field in &unsure {
                let rows = member_rows(overlay, skips, &prefix, field, may_count)?;
                rules.cover(overlay, &prefix, &rows.rows)?;
                positions.extend(position_without(&rules.known.regrouped(rows), field, &expired));
            }
            Ok(())
        })?;
        let mut end = window.earliest(ends.into_iter());
        positions.retain(|position| window.contains(position, end.as_ref()));
        window.sort(&mut positions);
        let limit = window.limit.max(1) as usize;
        if positions.len() > limit {
            positions.truncate(limit);
            end = positions.last().cloned();
        }
        let listed = positions.iter().filter(|_| !window.counts_only);
        let fields = listed.map(|position| sorted::field(&position.member)).collect();
        let rows = match how {
            // The reader must learn of every expiry on which the positions depend.
            Some(how) => {
                rules.known.rows.extend(self.read_abridged(overlay, key, &Scope::Fields(fields), how)?);
                Vec::from_iter(rules.known.rows)
            }
            None => self.read(overlay, key, &Scope::Fields(fields))?,
        };
        let names = positions.iter().fold(0, |names, position| names ^ hash64(&position.member));
        let summary = Summary { count: positions.len() as u64, names, end };
        Ok((rows, Some(Box::new(Description::Summary(summary)))))
    }
}

impl Found {
    /// Scans the index of one TTL generation and records the entries in `window`, until a count or size limit is hit.
    /// `generation` is the prefix of that generation's index keys.
    pub fn scan(&mut self, overlay: &Overlay, generation: &[u8], window: &Window) -> Result<(), StoreError> {
        let reverse = window.reverse;
        let key_of = |position: &Position| [generation, &encode_position(position)[..]].concat();
        let score_start = |order: u64| [generation, &order.to_be_bytes()[..]].concat();
        let (mut from, mut to) = (generation.to_vec(), upper_bound(generation));
        if let Range::Score(min, max) = &window.range {
            let start = |score: f64| score_start(Position::new(score, Bytes::new()).order);
            match *min {
                Bound::Included(score) => from = start(score),
                Bound::Excluded(score) => from = upper_bound(&start(score)),
                Bound::Unbounded => {}
            }
            match *max {
                Bound::Included(score) => to = upper_bound(&start(score)),
                Bound::Excluded(score) => to = start(score),
                Bound::Unbounded => {}
            }
        }
        let (below, above) = if reverse { (&window.before, &window.after) } else { (&window.after, &window.before) };
        if let Some(below) = below {
            from = from.max(upper_bound(&key_of(below)));
        }
        if let Some(above) = above {
            to = to.min(key_of(above));
        }
        let (mut listed, mut examined, mut bytes, mut is_damaged) = (0, 0, 0, false);
        let mut next = Some((from, to));
        while let Some((from, to)) = next.take() {
            let mut misses = 0;
            overlay.scan_in_order(Space::Meta, &from, &to, reverse, &mut |at, value| {
                let Some(position) = decode_position(&at[generation.len()..]) else {
                    is_damaged = true;
                    return false;
                };
                let is_admitted = window.range.admits(&position);
                examined += 1;
                if is_admitted {
                    listed += 1;
                    bytes += position.member.len();
                } else {
                    misses += 1;
                }
                let is_full = listed >= window.limit || bytes >= PAGE_BYTES || examined >= EXAMINED_MAX;
                if is_full {
                    self.ends.push(position.clone());
                } else if !is_admitted && misses >= MISSES_MAX {
                    next = Some(match first_name(window, &position) {
                        Some(start) if reverse => (from.clone(), upper_bound(&key_of(&start)).min(at.to_vec())),
                        None if reverse => (from.clone(), score_start(position.order)),
                        Some(start) => (key_of(&start).max(upper_bound(at)), to.clone()),
                        None => (upper_bound(&score_start(position.order)), to.clone()),
                    });
                }
                if is_admitted && value == TENTATIVE {
                    self.unsure.insert(sorted::field(&position.member));
                } else if is_admitted {
                    self.positions.push(position);
                }
                !is_full && next.is_none()
            })?;
        }
        if is_damaged { Err(corrupt("a score index key")) } else { Ok(()) }
    }
}

/// Returns where to seek after a scan by member name meets `position`, which is outside the range: the start of the
/// range among the members with the same score. Returns `None` if the scan is already past that start.
fn first_name(window: &Window, position: &Position) -> Option<Position> {
    let Range::Name(min, max) = &window.range else { return None };
    let (Bound::Included(name) | Bound::Excluded(name)) = (if window.reverse { max } else { min }) else { return None };
    let first = Position { order: position.order, member: name.clone() };
    (!first.precedes(position, window.reverse)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Dot, Incarnation};
    use crate::data::object::Object;
    use crate::data::path::{Component, Path, row_key};
    use crate::data::row::{Generation, Put, Row};
    use crate::node::replica::cache::object_cache::Objects;
    use crate::node::tests::Counting;
    use crate::storage::Storage;
    use crate::wire::codec;
    use crate::wire::indexed::expired::Expired;

    fn write(replica: &mut Replica, overlay: &mut Overlay, key: &Key, number: u32, score: f64, generation: u64) {
        let partition = replica.partition_of(key);
        let prefix = key_prefix(partition, key);
        let (incarnation, counter) = (Incarnation(1), u64::from(number) + 1);
        let stamp = Stamp { hlc: Hlc(counter), incarnation };
        let put = Put::Field { stamp, life: Generation(generation), payload: sorted::encode_score(score) };
        let path = Path::new(Component::Field, sorted::field(format!("m{number:05}").as_bytes()));
        replica.state(overlay, partition).unwrap();
        replica.record_component(partition, &prefix, Component::Field);
        let row = Row::born(put, Dot { incarnation, counter }, &[]);
        overlay.put(Space::Rows, row_key(&prefix, &path), codec::encode(&row));
    }

    #[test]
    fn a_window_costs_its_members_and_includes_the_current_batch() {
        let (store, key) = (Counting::default(), Key::new("board"));
        let mut replica = Replica::new(Incarnation(1), 4, Objects::new(1 << 20, 7));
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let (partition, path) = (replica.partition_of(&key), Path::deadline(Generation(1)));
        let (prefix, incarnation) = (key_prefix(partition, &key), Incarnation(2));
        let put = Put::Deadline { stamp: Stamp { hlc: Hlc(1), incarnation }, at_ms: Some(1) };
        let expiry = Row::born(put, Dot { incarnation, counter: 1 }, &[]);
        replica.state(&overlay, partition).unwrap().ends = true;
        replica.record_component(partition, &prefix, Component::Deadline);
        overlay.put(Space::Rows, row_key(&prefix, &path), codec::encode(&expiry));
        let rules = Object::new([(path, expiry)]);
        // The upper half belongs to a generation that has expired. Each score has a thousand members.
        for number in 0..10_000 {
            write(&mut replica, &mut overlay, &key, number, f64::from(number / 1_000), u64::from(number / 5_000));
        }
        replica.finish(&mut overlay);
        store.commit(&overlay.take_batch(), false).unwrap();
        write(&mut replica, &mut overlay, &key, 4_999, -1.0, 0);
        let name = |name: &'static str| Bound::Excluded(Bytes::from(name));
        for (range, reverse, wanted) in [
            (Range::ALL, true, ["m04997", "m04998"]),
            (Range::ALL, false, ["m04999", "m00000"]),
            (Range::Score(Bound::Excluded(1.0), Bound::Unbounded), false, ["m02000", "m02001"]),
            (Range::Name(name("m02500"), Bound::Unbounded), false, ["m04999", "m02501"]),
            (Range::Name(Bound::Unbounded, name("m00500")), true, ["m00498", "m00499"]),
        ] {
            let expired = Expired::of(&rules, 1, |_| true);
            let window = Window { range, reverse, after: None, before: None, expired, limit: 2, counts_only: false };
            store.read.set(0);
            let rows = Object::new(replica.read(&overlay, &key, &window.scope()).unwrap());
            let members: Vec<Bytes> = sorted::positions(&rows, 0).into_iter().map(|found| found.member).collect();
            assert_eq!(members, wanted, "{window:?}");
            assert!(store.read.get() < 300, "{} entries were read for {window:?}", store.read.get());
        }
    }
}
