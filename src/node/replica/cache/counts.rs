//! Caches the number of entries of each large set, hash and sorted set that clients count.
//!
//! The first count of a key scans its rows, a page at a time. From then on, the end of each batch adjusts the cached count by the
//! entries that the batch has changed. It counts entries by their TTL generations, so an expiry needs no adjustment.
//!
//! Invariant: a cached count describes the *committed* entries before its cursor. It is kept only in memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::data::clock::AsOf;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key, split_row_key};
use crate::data::row::{Generation, Row, tally_is_live};
use crate::data::types::Type;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::garbage::{Omit, Skips};
use crate::node::replica::ordered::score_index::member_rows;
use crate::node::replica::read::page;
use crate::node::replica::rules::Rules;
use crate::node::replica::{Overlay, Replica, get_row};
use crate::storage::{Space, StoreError};
use crate::wire::message::{Collection, PAGE_BYTES, Scope};

/// The memory limit of one shard's [`CountCache`], and the allowance for each besides its key.
const BYTES_MAX: usize = 4 << 20;
const COUNT_BYTES: usize = 256;
/// A collection with at most this many rows is cheaper to read than to keep a count of.
const READ_ROWS_MAX: usize = 32;
/// One step of a first count reads this many entries.
const STEP_ENTRIES: u32 = 4_096;
/// A key whose entries have more combinations of TTL generations than this gets no cached count.
const GROUPS_MAX: usize = 64;

/// The result of [`Replica::count`].
pub(crate) enum Counted {
    /// The key has at least one entry.
    Entries(u64),
    /// The first count has read one more page.
    Unfinished,
    /// The caller must read the rows. A key without entries needs that too, because it may hold another data type.
    Unknown,
}

#[derive(Clone)]
struct CachedCount {
    /// The position in hash order at which the first count continues.
    cursor: Option<u64>,
    /// The number of entries of each data type that are live as long as one of these generations is.
    groups: BTreeMap<(Type, Vec<Generation>), u64>,
    /// True if a counted entry may have counter rows.
    has_counters: bool,
    last_use: u64,
}

/// One shard's cached counts by row-key prefix, with one map for sets and one for hashes and sorted sets.
#[derive(Default)]
pub(in crate::node::replica) struct CountCache {
    by_prefix: [BTreeMap<Vec<u8>, CachedCount>; 2],
    bytes: usize,
    uses: u64,
}

/// Returns the member or field to which a row belongs.
fn name_of(path: &Path) -> Bytes {
    path.field().unwrap_or_else(|| path.member.clone())
}

fn collection_of(own: Type) -> Collection {
    if own == Type::Set { Collection::Members } else { Collection::Fields }
}

impl CachedCount {
    /// Adds `change` to the count of the group to which the entry `name` belongs. `rows` holds that entry's rows.
    /// Returns false if a cached count cannot describe the entry.
    fn add(&mut self, of: Collection, name: &[u8], rows: &Object, change: i64) -> bool {
        let mut generations = BTreeSet::new();
        for (path, row) in &rows.rows {
            self.has_counters |= path.component.counts();
            match row {
                Row::Births(births) => generations.extend(births.iter().map(|birth| birth.life)),
                Row::Field(entries) if entries.iter().all(|entry| entry.deadline_ms.is_none()) => {
                    generations.extend(entries.iter().map(|entry| entry.life));
                }
                Row::Counter { tally, floor } => {
                    generations.extend(path.generation().filter(|_| tally_is_live(tally, floor)))
                }
                // A retried increment counts or not depending on what other owners know.
                _ => return false,
            }
        }
        let group =
            (if of == Collection::Members { Type::Set } else { Type::of_field(name) }, Vec::from_iter(generations));
        let count = self.groups.remove(&group).unwrap_or(0).saturating_add_signed(change);
        self.groups.extend((count > 0 && !group.1.is_empty()).then_some((group, count)));
        self.groups.len() <= GROUPS_MAX
    }

    /// Counts the next page of committed entries.
    fn advance(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        of: Collection,
        rules: &mut Rules,
    ) -> Result<bool, StoreError> {
        let Some(from) = self.cursor else { return Ok(true) };
        let (scope, mut rows) = (Scope::Page { of, from, upto: None, limit: STEP_ENTRIES }, Vec::new());
        for component in of.components() {
            page(
                &Overlay::new(overlay.store()),
                &mut Skips::default(),
                prefix,
                *component,
                (from, None),
                STEP_ENTRIES,
                &mut rows,
            )?;
        }
        self.cursor = scope.end(rows.iter().map(|(path, row)| (path, row)));
        scope.cut(&mut rows);
        let mut entries: BTreeMap<Bytes, Object> = BTreeMap::new();
        for (path, row) in rows {
            rules.cover(overlay, prefix, [(&path, &row)])?;
            entries.entry(name_of(&path)).or_default().rows.insert(path, row);
        }
        Ok(entries.into_iter().all(|(name, rows)| self.add(of, &name, &rules.committed().regrouped(rows), 1)))
    }

    /// Applies the changes of the current batch.
    fn follow(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        of: Collection,
        rules: &mut Rules,
    ) -> Result<bool, StoreError> {
        let mut names = BTreeSet::new();
        for (_, component, member) in overlay.written_keys(Space::Rows, prefix).filter_map(split_row_key) {
            let path = Path::new(component, Bytes::copy_from_slice(member));
            if of.components().contains(&component) && self.cursor.is_none_or(|cursor| path.place() < Some(cursor)) {
                self.has_counters |= component.counts();
                names.insert(name_of(&path));
            }
        }
        let committed = Overlay::new(overlay.store());
        for name in names {
            for (rows, change) in [(&committed, -1), (overlay, 1)] {
                let rows = match of {
                    Collection::Fields => member_rows(rows, &mut Skips::default(), prefix, &name, self.has_counters)?,
                    Collection::Members => {
                        let path = Path::new(Component::Member, name.clone());
                        Object::new(get_row(rows, &row_key(prefix, &path))?.map(|row| (path, row)))
                    }
                };
                rules.cover(overlay, prefix, &rows.rows)?;
                let rules = if change < 0 { rules.committed() } else { &rules.current.known };
                if !self.add(of, &name, &rules.regrouped(rows), change) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

impl CountCache {
    /// Returns true if the key with this row-key prefix has a complete count for the data type `own`.
    pub fn has(&self, prefix: &[u8], own: Type) -> bool {
        self.get(prefix, collection_of(own)).is_some_and(|count| count.cursor.is_none())
    }

    fn get(&self, prefix: &[u8], of: Collection) -> Option<&CachedCount> {
        self.by_prefix[of as usize].get(prefix)
    }

    fn take(&mut self, prefix: &[u8], of: Collection) -> Option<CachedCount> {
        self.by_prefix[of as usize].remove(prefix).inspect(|_| self.bytes -= COUNT_BYTES + prefix.len())
    }

    /// Keeps a cached count. At the memory limit, it first drops the half that was used least recently.
    fn keep(&mut self, prefix: &[u8], of: Collection, count: CachedCount) {
        if self.bytes > BYTES_MAX {
            let mut uses: Vec<u64> = self.by_prefix.iter().flatten().map(|(_, count)| count.last_use).collect();
            uses.sort_unstable();
            self.by_prefix.iter_mut().for_each(|all| all.retain(|_, count| count.last_use > uses[uses.len() / 2]));
            self.bytes = self.by_prefix.iter().flatten().map(|(prefix, _)| COUNT_BYTES + prefix.len()).sum();
        }
        self.bytes += COUNT_BYTES + prefix.len();
        self.by_prefix[of as usize].insert(prefix.to_vec(), count);
    }

    /// Adjusts the cached counts to the batch that is about to be committed. A cached count that cannot be adjusted is dropped.
    fn follow(&mut self, overlay: &Overlay, replica: &Replica) {
        if self.bytes == 0 {
            return;
        }
        let mut written: Vec<&[u8]> =
            overlay.written_keys(Space::Rows, &[]).filter_map(split_row_key).map(|(prefix, ..)| prefix).collect();
        written.dedup();
        for (prefix, of) in written.into_iter().flat_map(|it| [(it, Collection::Members), (it, Collection::Fields)]) {
            if self.by_prefix[of as usize].get_mut(prefix).is_some_and(|it| {
                replica.rules(overlay, prefix).and_then(|mut rules| it.follow(overlay, prefix, of, &mut rules))
                    != Ok(true)
            }) {
                self.take(prefix, of);
            }
        }
    }
}

impl Replica {
    /// Counts the live entries of the data type `own` in a key that is not small. One read returns at most `entries_max` entries.
    ///
    /// A failed read leaves the cached count as it was, because a rehearsal's reads fail whenever the store's cache misses.
    pub(crate) fn count(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        own: Type,
        as_of: AsOf,
        entries_max: usize,
    ) -> Result<Counted, StoreError> {
        let (partition, of, small) = (self.partition_of(key), collection_of(own), READ_ROWS_MAX.min(entries_max / 2));
        if self.complete_context(overlay, partition)?.is_none() || overlay.deleted_ranges(Space::Rows).next().is_some()
        {
            return Ok(Counted::Unknown);
        }
        let prefix = key_prefix(partition, key);
        let how = (Omit::Expired, Some(as_of.wall_ms));
        if self.has_more_unskipped(overlay, &prefix, how, small, PAGE_BYTES)? == Some(false) {
            self.count_cache.take(&prefix, of);
            return Ok(Counted::Unknown);
        }
        let mut count = match self.count_cache.get(&prefix, of).cloned() {
            Some(count) => count,
            None if !self.has_more_entries(overlay, key, small, PAGE_BYTES)? => return Ok(Counted::Unknown),
            None => CachedCount { cursor: Some(0), groups: BTreeMap::new(), has_counters: false, last_use: 0 },
        };
        let mut rules = self.rules(overlay, &prefix)?;
        let is_described = count.advance(overlay, &prefix, of, &mut rules)?;
        self.count_cache.take(&prefix, of);
        if !is_described {
            return Ok(Counted::Unknown);
        }
        self.count_cache.uses += 1;
        self.count_cache.keep(&prefix, of, CachedCount { last_use: self.count_cache.uses, ..count.clone() });
        if count.cursor.is_some() {
            return Ok(Counted::Unfinished);
        }
        if !count.follow(overlay, &prefix, of, &mut rules)? {
            return Ok(Counted::Unknown);
        }
        rules.current.cover_generations(overlay, &prefix, count.groups.keys().flat_map(|group| group.1.iter()))?;
        let mut expiries = rules.current.known;
        expiries.end_by(as_of);
        let is_live = |generations: &[Generation]| {
            generations.iter().any(|generation| expiries.is_alive(*generation, None, as_of.wall_ms))
        };
        let live = count.groups.iter().filter(|((kind, generations), _)| *kind == own && is_live(generations));
        Ok(match live.map(|(_, count)| count).sum() {
            0 => Counted::Unknown,
            entries => Counted::Entries(entries),
        })
    }

    /// Keeps the cached counts in step with the batch's rows. Call this once per batch, just before the commit.
    pub(in crate::node::replica) fn update_counts(&mut self, overlay: &Overlay) {
        if overlay.deleted_ranges(Space::Rows).next().is_some() {
            self.count_cache = CountCache::default();
        } else if self.planted != InjectedBug::CountsUnchanged {
            let mut counts = std::mem::take(&mut self.count_cache);
            counts.follow(overlay, self);
            self.count_cache = counts;
        }
    }
}
