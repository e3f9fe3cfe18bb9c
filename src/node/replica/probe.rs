//! Finds the counter rows for a bounded probe (`Scope::Glance`) of a large hash or sorted set.
//!
//! The row of a removed counter stays for the whole deduplication window, so a key may have thousands of such rows and
//! few live ones. A probe leaves them out. The merge rule still removes the counter from another replica's reply,
//! because this replica has applied its dots and does not list it.
//!
//! To avoid stepping over the same rows in every probe, the replica remembers where the other rows are.

use std::collections::{BTreeMap, BTreeSet};

use super::keys::component_start;
use super::{Overlay, Replica, decode_row, try_scan};
use crate::data::context::Context;
use crate::data::id::{Incarnation, Partition};
use crate::data::path::{Component, Path, row_key};
use crate::data::row::{Row, tally_is_live};
use crate::storage::{Space, StoreError};
use crate::wire::message::GLANCE;

/// The memory limit of one shard's [`Bookmarks`].
const BYTES_MAX: usize = 2 << 20;
/// The allowance for the allocation and the tree node of each remembered row key.
const ROW_OVERHEAD_BYTES: usize = 48;
/// The maximum number of row keys in one [`Bookmark`].
const ROWS_MAX: usize = 4 * GLANCE;

/// The part of one key's counter rows that probes have already scanned.
#[derive(Clone)]
struct Bookmark {
    /// The row key at which the scan continues.
    end: Vec<u8>,
    /// The key of every row before `end` that is not known to be removed.
    rows: BTreeSet<Vec<u8>>,
}

impl Bookmark {
    fn add(&mut self, at: &[u8]) {
        if at < &self.end[..]
            && self.rows.insert(at.to_vec())
            && self.rows.len() > ROWS_MAX
            && let Some(last) = self.rows.pop_last()
        {
            self.end = last;
        }
    }

    fn bytes(&self) -> usize {
        // The second `end` stands for the key's prefix in the map.
        self.rows.iter().chain([&self.end; 2]).map(|at| at.len() + ROW_OVERHEAD_BYTES).sum()
    }
}

/// The bookmarks of the keys that have many removed counters, by row-key prefix.
#[derive(Default)]
pub(super) struct Bookmarks {
    by_prefix: BTreeMap<Vec<u8>, Bookmark>,
    bytes: usize,
}

impl Bookmarks {
    /// Records that a batch wrote the counter row `at` of the key with this row-key prefix.
    pub fn written(&mut self, prefix: &[u8], at: &[u8]) {
        if let Some(mut bookmark) = self.take(prefix) {
            bookmark.add(at);
            self.insert(prefix, bookmark);
        }
    }

    fn take(&mut self, prefix: &[u8]) -> Option<Bookmark> {
        self.by_prefix.remove(prefix).inspect(|bookmark| self.bytes -= bookmark.bytes())
    }

    fn insert(&mut self, prefix: &[u8], bookmark: Bookmark) {
        self.take(prefix);
        self.bytes += bookmark.bytes();
        while self.bytes > BYTES_MAX
            && let Some((_, evicted)) = self.by_prefix.pop_first()
        {
            self.bytes -= evicted.bytes();
        }
        self.by_prefix.insert(prefix.to_vec(), bookmark);
    }
}

impl Replica {
    /// Returns the first [`GLANCE`] rows of a key's field counters, without the removed ones. `others` holds the probe's
    /// other rows: a counter that a retried increment among them refers to is returned even if it was removed.
    pub(super) fn probe_counters(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        prefix: &[u8],
        others: &[(Path, Row)],
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        let start = component_start(prefix, Component::FieldCounter as u8);
        let end = component_start(prefix, Component::FieldCounter as u8 + 1);
        // A rehearsal fails at a cache miss, so the probe works on a copy, which only a success keeps.
        let known = self.bookmarks.by_prefix.get(prefix).cloned();
        let was_known = known.is_some();
        let mut bookmark = known.unwrap_or_else(|| Bookmark { end: start.clone(), rows: BTreeSet::new() });
        overlay.written_keys(Space::Rows, &start).for_each(|at| bookmark.add(at));
        let seen = &self.state(overlay, partition)?.seen;
        let is_listed = |(path, row): &(Path, Row)| !is_removed(path, row, seen);
        let stored = |at: &[u8]| overlay.get(Space::Rows, at)?.map(|value| decode_row(at, &value)).transpose();
        let mut found = BTreeMap::new();
        for at in std::mem::take(&mut bookmark.rows) {
            if found.len() < GLANCE {
                let Some(row) = stored(&at)?.filter(is_listed) else { continue };
                found.insert(at.clone(), row);
            }
            bookmark.rows.insert(at);
        }
        let mut skipped = 0;
        if found.len() < GLANCE && bookmark.end < end {
            let from = std::mem::replace(&mut bookmark.end, end.clone());
            try_scan(overlay, Space::Rows, &from, &end, |at, value| {
                if found.len() == GLANCE {
                    bookmark.end = at.to_vec();
                    return Ok(false);
                }
                let row = decode_row(at, value)?;
                if is_listed(&row) {
                    bookmark.rows.insert(at.to_vec());
                    found.insert(at.to_vec(), row);
                } else {
                    skipped += 1;
                }
                Ok(true)
            })?;
        }
        // A lookup costs several steps of a scan, so a bookmark helps only if most rows are removed.
        if was_known || skipped > 2 * found.len() {
            self.bookmarks.insert(prefix, bookmark);
        }
        for path in others.iter().flat_map(|(path, row)| linked_counters(path, row)) {
            let at = row_key(prefix, &path);
            found.extend(stored(&at)?.map(|row| (at, row)));
        }
        Ok(found.into_values().take(GLANCE).collect())
    }
}

/// Returns true if a reset has removed the whole counter row, and `seen` contains every increment that it removed.
fn is_removed(path: &Path, row: &Row, seen: &Context) -> bool {
    let (Row::Counter { tally, floor: Some(floor) }, Some(writer)) = (row, path.member.last_chunk()) else {
        return false;
    };
    !tally_is_live(tally, &Some(*floor)) && seen.upto(Incarnation(u64::from_be_bytes(*writer))) >= floor.upto
}

/// For the row of a retried increment of a field, returns the counter rows that decide whether the increment counts.
pub(crate) fn linked_counters(path: &Path, row: &Row) -> Vec<Path> {
    let (Row::Retried(retried), Some(field), Some(generation)) = (row, path.field(), path.generation()) else {
        return Vec::new();
    };
    retried.linked().map(|dot| Path::tally(Some(&field), generation, dot.incarnation)).collect()
}
