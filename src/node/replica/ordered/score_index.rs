//! The score index: a replica's own list of each sorted set's members in score order.
//!
//! Rows are stored in the order of their names' hashes, so a range by score would have to read the whole set. The index
//! is derived from the rows and is never replicated. [`Replica::update_score_index`] brings it up to date at the end of
//! each batch, so it is committed together with the rows, whichever path wrote them.
//!
//! ```text
//! Meta key: 'z' | key prefix | section | ...                                           value
//!   ASCENDING   generation u64 | score u64 | escaped member                            empty, or 1 if tentative
//!   UNSORTED    member                                                                 empty
//!   SKETCH      block u8 (marks the key as a HyperLogLog)                              empty
//!   LIST_HEADER, LIST_ENTRIES and STREAM: see `list_index`
//!   WRITERS and DOTS: see `dot_index`
//! ```
//!
//! Entries are grouped by TTL generation, so a read
//! skips an expired generation without visiting it. If a member has rows in several generations, its score depends on
//! which of them have expired. Such a member has a *tentative* entry for each possible score, which a read checks
//! against the rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use smallvec::SmallVec;

use super::heads::ListEnds;
use super::{dot_index, list_index};
use crate::data::clock::{Hlc, Stamp};
use crate::data::collect::CollectTree;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{
    Component, KeyPrefix, Path, field_prefix, key_prefix, lookup_key, row_key, row_prefix, split_row_key,
};
use crate::data::row::{Deadline, Generation, Row, tally_is_live};
use crate::data::section::Section;
use crate::data::sorted::{self, Position};
use crate::data::types::{FIELD_COMPONENTS, RESERVED, Type};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::garbage::{Omit, Skips};
use crate::node::replica::keys::{tagged, upper_bound};
use crate::node::replica::rules::Rules;
use crate::node::replica::{Overlay, Replica, get_row};
use crate::storage::{INDEX_TAG, Space, StoreError};

/// The first byte of the index's keys in the metadata space.
pub(crate) const TAG: u8 = INDEX_TAG;

pub(super) const ASCENDING: u8 = 0;
const UNSORTED: u8 = 2;
const SKETCH: u8 = 3;
pub(super) const LIST_HEADER: u8 = 4;
pub(in crate::node) const LIST_ENTRIES: u8 = 5;
pub(in crate::node) const STREAM: u8 = 6;
pub(super) const WRITERS: u8 = 7;
pub(super) const DOTS: u8 = 8;

/// Marks an index entry whose score depends on which of the member's rows have expired, so a read must check the rows.
pub(super) const TENTATIVE: &[u8] = &[1];

/// A member whose rows span more TTL generations (groups that each share one expiry) than this is indexed without a
/// score, so every read checks its rows. The number of possible scores doubles with each generation.
const GENERATIONS_MAX: usize = 4;

/// The most former rows that are kept. Writes that change nothing leave theirs behind until a batch changes a row.
const FORMER_ROWS_MAX: usize = 4_096;

/// The changed rows of one field.
type Paths = SmallVec<[Path; 1]>;

/// The in-memory state of the score index, the stored list of each sorted set's members in score order.
#[derive(Default)]
pub(in crate::node::replica) struct ScoreIndex {
    /// For each partition that was examined: false if it certainly has no reserved field.
    in_use: BTreeMap<Partition, bool>,
    pub(super) ends: ListEnds,
    /// The committed rows of the members and stream entries that the batch has changed, by storage key, where the write has read them.
    former_rows: BTreeMap<Bytes, Option<Row>>,
    /// The error that interrupted an update. The index is then incomplete, and must not answer reads.
    pub failure: Option<StoreError>,
}

impl ScoreIndex {
    /// Keeps `row`, which a write is about to replace at the storage key `at`, so that the index need not read it again.
    pub fn note_former_row(&mut self, overlay: &Overlay, at: &Bytes, path: &Path, row: Option<&Row>) {
        if (Type::of_path(path) == Some(Type::SortedSet) || Section::ENTRIES.name_at(path).is_some())
            && self.former_rows.len() < FORMER_ROWS_MAX
            && !overlay.touches(Space::Rows, at)
        {
            self.former_rows.insert(at.clone(), row.cloned());
        }
    }

    /// Returns the committed row at the storage key `at`, which the current batch has changed.
    pub(super) fn take_former_row(&mut self, overlay: &Overlay, at: &[u8]) -> Result<Option<Row>, StoreError> {
        self.former_rows.remove(at).map_or_else(|| get_row(&Overlay::new(overlay.store()), at), Ok)
    }

    /// Returns the state for a fork of the partition, which cannot find the current batch's types in the stored index.
    pub fn fork(&self, partition: Partition) -> Self {
        let in_use = self.in_use.get(&partition).map(|in_use| (partition, *in_use));
        Self { in_use: in_use.into_iter().collect_tree(), ..Self::default() }
    }

    /// Drops the cached facts about `partitions`, whose index entries were replaced.
    pub fn forget(&mut self, partitions: &[Partition]) {
        self.in_use.retain(|partition, _| !partitions.contains(partition));
        (self.ends, self.former_rows) = Default::default();
    }

    /// Marks the partition as having reserved fields if the row being written at `path` belongs to one, so
    /// that the rest of the batch sees the key's type.
    pub fn note(&mut self, partition: Partition, path: &Path) {
        if matches!(Type::of_path(path), Some(Type::SortedSet | Type::HyperLogLog | Type::List | Type::Stream)) {
            self.in_use.insert(partition, true);
        }
    }
}

impl Replica {
    /// Returns false if the key certainly has no sorted set, HyperLogLog, list or stream. In a partition without these
    /// types, the answer comes from memory.
    pub(crate) fn may_hold_reserved_fields(&mut self, overlay: &Overlay, key: &Key) -> Result<bool, StoreError> {
        let partition = self.partition_of(key);
        let in_use = match self.scores.in_use.get(&partition) {
            Some(in_use) => *in_use,
            None => has_entries(overlay, &tagged(TAG, partition))?,
        };
        self.scores.in_use.insert(partition, in_use);
        let prefix = key_prefix(partition, key);
        Ok(in_use
            && (!pending(overlay, &prefix).is_empty()
                || pending_rows(overlay, &prefix, &[]).next().is_some()
                || has_entries(overlay, &[&[TAG][..], &prefix[..]].concat())?))
    }

    /// Writes the index changes that follow from the batch's row changes.
    pub(in crate::node::replica) fn update_score_index(&mut self, overlay: &mut Overlay) {
        let changed = pending(overlay, &[]);
        let mut rules: (KeyPrefix, Rules) = Default::default();
        for ((prefix, field), paths) in changed {
            if let Some(partition) = prefix.first_chunk() {
                self.scores.in_use.insert(Partition(u16::from_be_bytes(*partition)), true);
            }
            if rules.0 != prefix {
                rules = (prefix.clone(), self.rules_to_index(overlay, &prefix));
            }
            // After an error of the engine, the store refuses the commit. A damaged row fails the next read of the
            // index, and must not keep the other members from being indexed.
            if let Err(error) = self.index_field(overlay, &prefix, &field, paths, &mut rules.1) {
                self.scores.failure = Some(error);
            }
        }
        let mut elements = Vec::from_iter(pending_rows(overlay, &[], &[]));
        for ids in elements.chunk_by_mut(|(_, one), (_, other)| row_prefix(one) == row_prefix(other)) {
            ids.sort_unstable_by(|(_, one), (_, other)| field_at(one).cmp(field_at(other)));
            let Some(prefix) = row_prefix(&ids[0].1) else { continue };
            self.scores.in_use.insert(Partition(u16::from_be_bytes([prefix[0], prefix[1]])), true);
            let mut rules = self.rules_to_index(overlay, prefix);
            let mut rest = &ids[..];
            while let Some((section, _)) = rest.first().and_then(|(_, at)| Section::split(field_at(at))) {
                let count =
                    rest.partition_point(|(_, at)| field_at(at)[RESERVED.len()..].starts_with(section.as_bytes()));
                if let Err(error) = self.index_list(overlay, prefix, &section, &rest[..count], &mut rules.current) {
                    self.scores.failure = Some(error);
                }
                if section == Section::ENTRIES
                    && let Err(error) = self.index_dots(overlay, prefix, &rest[..count])
                {
                    self.scores.failure = Some(error);
                }
                rest = &rest[count..];
            }
        }
        (self.scores.ends, self.scores.former_rows) = Default::default();
    }

    fn rules_to_index(&mut self, overlay: &Overlay, prefix: &[u8]) -> Rules {
        self.rules(overlay, prefix).map_err(|error| self.scores.failure = Some(error)).unwrap_or_default()
    }

    /// Re-indexes one sorted-set member or HyperLogLog block, whose rows at `paths` the current batch has changed.
    fn index_field(
        &mut self,
        overlay: &mut Overlay,
        prefix: &[u8],
        field: &Bytes,
        paths: Paths,
        rules: &mut Rules,
    ) -> Result<(), StoreError> {
        let may_count = paths.iter().any(|path| path.component.counts())
            || self.known_mask(overlay, prefix).is_none_or(|mask| mask.has_any(&FIELD_COMPONENTS[1..]));
        let changes_retry = paths.iter().any(|path| path.component == Component::FieldRetry);
        let read = |skips: &mut Skips| member_rows(overlay, skips, prefix, field, may_count);
        let mut object = if changes_retry {
            read(&mut Skips::default())?
        } else {
            self.with_skips(overlay, prefix, (Omit::Removed, None), |_, skips| read(skips))?
        };
        if self.shows_clutter(object.rows.iter(), 0) {
            self.clutter.add(prefix);
        }
        rules.cover(overlay, prefix, &object.rows)?;
        let current = &rules.current.known;
        let regrouped = (!current.rows.is_empty()).then(|| current.regrouped(object.clone()));
        let new = entries(prefix, field, regrouped.as_ref().unwrap_or(&object));
        for path in paths {
            let at = lookup_key(prefix, &path);
            match self.scores.take_former_row(overlay, &at)? {
                Some(row) => object.rows.insert(path, row),
                None => object.rows.remove(&path),
            };
        }
        rules.cover(overlay, prefix, &object.rows)?;
        let old = entries(prefix, field, &rules.committed().regrouped(object));
        let keeps_old = self.planted == InjectedBug::OldScoresIndexed;
        for key in old.keys().filter(|key| !new.contains_key(*key) && !keeps_old) {
            overlay.delete(Space::Meta, key.clone());
        }
        // A partition that was discarded in this batch has lost its entries, although the store still has its rows.
        let was_discarded = overlay.deleted_ranges(Space::Rows).next().is_some();
        for (key, value) in new.into_iter().filter(|(key, value)| was_discarded || old.get(key) != Some(value)) {
            self.note_sorted_entry(prefix, &key);
            overlay.put(Space::Meta, key, value);
        }
        Ok(())
    }
}

pub(super) fn has_entries(overlay: &Overlay, prefix: &[u8]) -> Result<bool, StoreError> {
    Ok(first_key(overlay, prefix, &upper_bound(prefix))?.is_some())
}

/// Returns the first key of the index in `from..to`.
pub(super) fn first_key(overlay: &Overlay, from: &[u8], to: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let mut first = None;
    overlay.scan(Space::Meta, from, to, &mut |key, _| {
        first = Some(key.to_vec());
        false
    })?;
    Ok(first)
}

/// Returns the name and the key of each row of `section` that the batch has changed, among the keys that start with `within`.
pub(super) fn pending_elements<'a>(
    overlay: &'a Overlay,
    within: &'a [u8],
    section: &'a Section,
) -> impl Iterator<Item = (Bytes, Bytes)> {
    pending_rows(overlay, within, section.as_bytes())
}

/// Like [`pending_elements`], for all sections that begin with `start`.
fn pending_rows<'a>(overlay: &'a Overlay, within: &'a [u8], start: &'a [u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
    overlay.written_keys(Space::Rows, within).filter_map(move |at| {
        let (_, Component::Field, field) = split_row_key(at)? else { return None };
        field.strip_prefix(RESERVED)?.strip_prefix(start)?;
        let (_, name) = Section::split_bytes(field)?;
        let at = list_index::shareable(&[at]);
        Some((at.slice(at.len() - name.len()..), at))
    })
}

fn field_at(row_key: &[u8]) -> &[u8] {
    split_row_key(row_key).map(|(.., field)| field).unwrap_or_default()
}

/// Returns the other reserved fields that the batch has changed and the index does not reflect yet,
/// by key prefix and field name, with the changed paths. Only row keys that start with `within` are examined.
pub(super) fn pending(overlay: &Overlay, within: &[u8]) -> BTreeMap<(KeyPrefix, Bytes), Paths> {
    let mut changed: BTreeMap<(KeyPrefix, Bytes), Paths> = BTreeMap::new();
    for at in overlay.written_keys(Space::Rows, within) {
        let Some((prefix, component, member)) = split_row_key(at) else { continue };
        let name = match component {
            Component::Field => member,
            Component::FieldCounter | Component::FieldRetry => member.get(4..).unwrap_or_default(),
            _ => continue,
        };
        if name.starts_with(RESERVED) && !matches!(Type::of_field(name), Type::List | Type::Stream) {
            let path = Path::new(component, Bytes::copy_from_slice(member));
            let Some(field) = path.field() else { continue };
            changed.entry((KeyPrefix::from_slice(prefix), field)).or_default().push(path);
        }
    }
    changed
}

/// Reads the rows of one field. `may_count` is false if the key certainly has no increments.
pub(in crate::node::replica) fn member_rows(
    overlay: &Overlay,
    skips: &mut Skips,
    prefix: &[u8],
    field: &Bytes,
    may_count: bool,
) -> Result<Object, StoreError> {
    let path = Path::new(Component::Field, field.clone());
    let (row, mut object) = (get_row(overlay, &lookup_key(prefix, &path))?, Object::default());
    object.rows.extend(row.map(|row| (path, row)));
    let mut none = Skips::default();
    for component in [Component::FieldRetry, Component::FieldCounter].into_iter().filter(|_| may_count) {
        let from = row_key(prefix, &Path::new(component, field_prefix(field)));
        // A retried increment may depend on a removed tally.
        let has_retries = object.of(Component::FieldRetry).next().is_some();
        let skips = if has_retries { &mut none } else { &mut *skips };
        skips.scan(overlay, &from, &upper_bound(&from), |path, row| {
            object.rows.insert(path, row);
            Ok(true)
        })?;
    }
    Ok(object)
}

/// Returns a member's place in score order if its entries in the TTL generations `expired` are ignored, or `None` if
/// the member is then absent. `rows` holds the member's rows and no expiry rows.
pub(super) fn position_without(rows: &Object, field: &Bytes, expired: &[Generation]) -> Option<Position> {
    if expired.is_empty() {
        return sorted::position(rows, field, 0);
    }
    let incarnation = Incarnation(0);
    let (dot, stamp) = (Dot { incarnation, counter: 0 }, Stamp { hlc: Hlc(u64::MAX), incarnation });
    // The rows are already regrouped, and no entry survives an expiry with this timestamp.
    let ended = Row::Deadline(Deadline { dot, stamp, at_ms: Some(0) });
    let mut object = rows.clone();
    object.rows.extend(expired.iter().map(|generation| (Path::deadline(*generation), ended.clone())));
    sorted::position(&object, field, 0)
}

/// Returns the index entries for one sorted-set member or HyperLogLog block, which is stored as the hash field `field`.
fn entries(prefix: &[u8], field: &Bytes, rows: &Object) -> BTreeMap<Vec<u8>, &'static [u8]> {
    // Nearly every member is one written score.
    if let (1, Some(Row::Field(written))) = (rows.rows.len(), rows.rows.values().next())
        && let ([only], Some(member)) = (&written[..], Type::SortedSet.entry(field))
        && let Some(score) = only.payload.as_deref().and_then(sorted::decode_score)
    {
        return BTreeMap::from([(sorted_key(prefix, only.life, &Position::new(score, member)), &[] as &[u8])]);
    }
    let mut generations = BTreeSet::new();
    for (path, row) in &rows.rows {
        match row {
            Row::Field(written) => generations.extend(written.iter().map(|entry| entry.life)),
            Row::Counter { tally, floor } if !tally_is_live(tally, floor) => {}
            _ => generations.extend(path.generation()),
        }
    }
    let listed = |section: u8, name: &[u8]| {
        BTreeMap::from([([&section_start(prefix, section)[..], name].concat(), &[] as &[u8])])
    };
    match (Type::HyperLogLog.entry(field), Type::SortedSet.entry(field)) {
        (Some(block), _) if !generations.is_empty() => return listed(SKETCH, &block),
        (_, Some(member)) if generations.len() > GENERATIONS_MAX => return listed(UNSORTED, &member),
        (_, Some(_)) => {}
        _ => return BTreeMap::new(),
    }
    let value: &'static [u8] = if generations.len() > 1 { TENTATIVE } else { &[] };
    let mut entries = BTreeMap::new();
    // Each bit of `alive` stands for one generation that has not expired.
    for alive in 1..1_u32 << generations.len() {
        let those = |bit: u32| generations.iter().zip(0..).filter(move |(_, at)| alive >> at & 1 == bit);
        let expired: Vec<Generation> = those(0).map(|(generation, _)| *generation).collect();
        let (Some((generation, _)), Some(position)) = (those(1).next(), position_without(rows, field, &expired)) else {
            continue;
        };
        entries.insert(sorted_key(prefix, *generation, &position), value);
    }
    entries
}

/// Returns the index entries that the rows of one key imply.
pub(crate) fn implied_by(prefix: &[u8], object: &Object) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut fields: BTreeMap<Bytes, Object> = BTreeMap::new();
    for (path, row) in &object.rows {
        if let Some(field) = path.field() {
            fields.entry(field).or_default().rows.insert(path.clone(), row.clone());
        }
    }
    let all = fields.into_iter().flat_map(|(field, rows)| entries(prefix, &field, &object.regrouped(rows)));
    all.map(|(key, value)| (key, value.to_vec()))
        .chain(list_index::implied_by(prefix, object))
        .chain(dot_index::implied_by(prefix, object))
        .collect()
}

pub(super) fn section_start(prefix: &[u8], section: u8) -> Vec<u8> {
    [&[TAG][..], prefix, &[section][..]].concat()
}

/// Returns the start of the keys that list a sorted set's members in order.
pub(in crate::node::replica) fn sorted_section(prefix: &[u8]) -> Vec<u8> {
    section_start(prefix, ASCENDING)
}

pub(super) fn generation_start(prefix: &[u8], generation: Generation) -> Vec<u8> {
    [&[TAG][..], prefix, &[ASCENDING][..], &generation.0.to_be_bytes()[..]].concat()
}

fn sorted_key(prefix: &[u8], generation: Generation, position: &Position) -> Vec<u8> {
    [&[TAG][..], prefix, &[ASCENDING][..], &generation.0.to_be_bytes()[..], &encode_position(position)[..]].concat()
}

/// Returns the index key prefix of the members that are listed without a score, because they have too many expiries.
pub(super) fn unsorted_section(prefix: &[u8]) -> Vec<u8> {
    section_start(prefix, UNSORTED)
}

/// Encodes a position so that byte order is ascending order.
///
/// A zero byte in the name is followed by 0xff, and the name ends with two zero bytes. No encoding is then a prefix of
/// another, so inverting the bits reverses the order.
pub(super) fn encode_position(position: &Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(10 + position.member.len());
    bytes.extend_from_slice(&position.order.to_be_bytes());
    for byte in position.member.iter().copied() {
        bytes.push(byte);
        bytes.extend((byte == 0).then_some(u8::MAX));
    }
    bytes.extend_from_slice(&[0, 0]);
    bytes
}

pub(super) fn decode_position(bytes: &[u8]) -> Option<Position> {
    let (order, escaped) = bytes.split_first_chunk::<8>()?;
    let order = u64::from_be_bytes(*order);
    let mut escaped = escaped.iter().copied();
    let mut member = Vec::with_capacity(escaped.len().saturating_sub(2));
    loop {
        let byte = escaped.next()?;
        if byte == 0 && escaped.next()? == 0 {
            return Some(Position { order, member: member.into() });
        }
        member.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::data::decimal::Decimal;
    use crate::data::id::OpId;
    use crate::data::provenance::Provenance;
    use crate::data::row::Put;

    #[test]
    fn index_entries_are_part_of_the_store_format() {
        let field = sorted::field(b"a\0");
        let stamp = Stamp { hlc: Hlc(1), incarnation: Incarnation(1) };
        let put = Put::Field { stamp, life: Generation(5), payload: sorted::encode_score(2.0) };
        let row = Row::born(put, Dot { incarnation: Incarnation(1), counter: 1 }, &[]);
        let rows = Object::new([(Path::new(Component::Field, field.clone()), row)]);
        let keys: Vec<Vec<u8>> = entries(b"KEY", &field, &rows).into_keys().collect();
        let ascending = b"zKEY\x00\0\0\0\0\0\0\0\x05\xc0\0\0\0\0\0\0\0a\x00\xff\x00\x00";
        assert_eq!(keys, [ascending.to_vec()]);
    }

    #[test]
    fn the_link_of_a_retry_is_indexed_with_its_surviving_tally() {
        let (field, life, incarnation) = (sorted::field(b"m"), Generation(5), Incarnation(1));
        let (dot, amount) = (|counter| Dot { incarnation, counter }, Decimal::from_integer(1));
        let expiry = Put::Deadline { stamp: Stamp { hlc: Hlc(1), incarnation }, at_ms: Some(100) };
        let rules = Object::new([(Path::deadline(life), Row::born(expiry, dot(4), &[]))]);
        let total = Put::Tally { run: 0, total: Decimal::from_integer(2), added: None };
        let link = Row::born(Put::RetriedTallied { amount, tally: dot(1) }, dot(3), &[]);
        let rows = Object::new([
            (
                Path::tally(Some(&field[..]), life, incarnation),
                Row::born(total, dot(2), &[Provenance::at(200).to_dot()]),
            ),
            (Path::retry(Some(&field[..]), life, OpId([1; 16])), link),
        ]);
        let regrouped = rules.regrouped(rows);
        assert!(regrouped.rows.keys().all(|path| path.generation() == Some(life.successor())));
        assert_eq!(position_without(&regrouped, &field, &[]), Some(Position::new(2.0, "m".into())));
    }

    #[test]
    fn the_indexed_score_equals_that_of_the_rows_whichever_counter_rows_survive() {
        let (field, life, incarnation) = (sorted::field(b"m"), Generation(5), Incarnation(1));
        let (dot, amount) = (|counter| Dot { incarnation, counter }, Decimal::from_integer(1));
        let expiry = Put::Deadline { stamp: Stamp { hlc: Hlc(1), incarnation }, at_ms: Some(100) };
        let rules = Object::new([(Path::deadline(life), Row::born(expiry, dot(9), &[]))]);
        let born = |put, counter, is_late: bool| {
            Row::born(put, dot(counter), &[Provenance::at(if is_late { 200 } else { 50 }).to_dot()])
        };
        let total = |run, total| Put::Tally { run, total: Decimal::from_integer(total), added: None };
        let tally = |life| Path::tally(Some(&field[..]), life, incarnation);
        let retry = |life| Path::retry(Some(&field[..]), life, OpId([1; 16]));
        for case in 0..32_u8 {
            let [tally_survives, retry_survives, is_removed, has_new_tally, has_new_retry] =
                [1, 2, 4, 8, 16].map(|bit: u8| case & bit != 0);
            let attempt = if is_removed { Put::RetriedRemoved { amount } } else { Put::Retried { amount } };
            let link =
                born(attempt, 3, retry_survives).joined(born(Put::RetriedTallied { amount, tally: dot(1) }, 4, false));
            let mut rows = Object::new([(tally(life), born(total(0, 10), 2, tally_survives)), (retry(life), link)]);
            rows.rows.extend(has_new_tally.then(|| (tally(life.successor()), born(total(4, 100), 5, true))));
            rows.rows.extend(has_new_retry.then(|| (retry(life.successor()), born(Put::Retried { amount }, 6, true))));
            let indexed = position_without(&rules.regrouped(rows.clone()), &field, &[life]);
            let unexpired = position_without(&rules.regrouped(rows.clone()), &field, &[]);
            rows.rows.extend(rules.rows.clone());
            assert_eq!(unexpired, sorted::position(&rows, &field, 99), "case {case}");
            assert_eq!(indexed, sorted::position(&rows, &field, 300), "case {case}");
            if has_new_tally && !tally_survives && !has_new_retry {
                let before = if is_removed { 109.0 } else { 110.0 };
                let after = if retry_survives && !is_removed { 101.0 } else { 100.0 };
                assert_eq!(unexpired, Some(Position::new(before, "m".into())), "case {case}");
                assert_eq!(indexed, Some(Position::new(after, "m".into())), "case {case}");
            }
        }
    }

    fn position() -> impl Strategy<Value = Position> {
        let member = proptest::collection::vec(proptest::sample::select(vec![0_u8, 1, 255]), 0..4);
        (-2..2_i32, member).prop_map(|(score, member)| Position::new(score.into(), member.into()))
    }

    proptest! {
        #[test]
        fn encoded_positions_keep_their_order(one in position(), two in position()) {
            let (first, second) = (encode_position(&one), encode_position(&two));
            prop_assert_eq!(first < second, one < two);
            prop_assert_eq!(decode_position(&first), Some(one));
        }
    }
}
