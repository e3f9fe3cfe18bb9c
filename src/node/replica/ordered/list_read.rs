//! Reads a stretch of a list or a stream through the list index.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::heads::END_ENTRIES_MAX;
use super::list_index::{Indexed, ListEntry, hash_in, index_prefix, row_in};
use super::score_index::pending_elements;
use crate::data::collect::CollectTree;
use crate::data::context::{Context, Interval};
use crate::data::id::Dot;
use crate::data::list::End;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, lookup_key, row_key};
use crate::data::row::{Generation, Row};
use crate::data::section::Section;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::garbage::Abridgement;
use crate::node::replica::log::log_entry;
use crate::node::replica::read::DescribedRows;
use crate::node::replica::rules::Rulebook;
use crate::node::replica::{Overlay, Replica, decode};
use crate::storage::{Extent, StoreError};
use crate::wire::indexed::Description;
use crate::wire::indexed::stretch::{Change, Outline, Stretch};
use crate::wire::message::{PAGE_BYTES, row_bytes};

/// The most log entries that a read examines for changes, and the most changes that it reports.
const CHANGES_MAX: usize = 1_024;

impl Replica {
    /// Returns the key's expiry rows, the rows of the elements in `stretch`, and their [`Outline`].
    pub(in crate::node::replica) fn read_stretch(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        stretch: &Stretch,
        how: Option<Abridgement>,
    ) -> Result<DescribedRows, StoreError> {
        if let Some(failure) = &self.scores.failure {
            return Err(failure.clone());
        }
        let prefix = key_prefix(self.partition_of(key), key);
        let rules = &mut self.listed_rules(overlay, key, &prefix, how)?;
        rules.cover_generations(overlay, &prefix, stretch.expired.generations())?;
        let stretch = &Stretch { expired: stretch.expired.skipped_by(&rules.known), ..stretch.clone() };
        let (entries, mut outline) = self.first_entries(overlay, &prefix, stretch, rules)?;
        let listed = entries.iter().take(if stretch.counts_only { 0 } else { stretch.limit.max(1) as usize });
        let uncopied = listed.filter(|entry| row_in(&entry.value).is_none());
        overlay.expect(uncopied.map(|entry| Extent::row(row_key(&prefix, &stretch.part.section.path(&entry.id)))))?;
        let (mut rows, mut bytes) = (BTreeMap::new(), 0);
        for (ListEntry { id, value }, count) in entries.iter().zip(1..) {
            if !stretch.counts_only
                && let Some((path, row)) = self.element(overlay, &prefix, id, row_in(value), stretch, rules)?
            {
                bytes += row_bytes(&path, &row);
                rows.insert(path, row);
            }
            outline.count = count;
            if count >= u64::from(stretch.limit) || bytes >= PAGE_BYTES {
                outline.end = (count < entries.len() as u64).then(|| id.clone());
                break;
            }
        }
        if let Some(since) = &stretch.since {
            outline.changes = self.changes_since(overlay, key, &stretch.part.section, since)?;
            outline.end.take_if(|_| self.planted == InjectedBug::ListEndOmitted);
        }
        let mut changed_bytes = 0;
        for Change { id, .. } in outline.changes.iter().flatten() {
            let element = self.element(overlay, &prefix, id, None, stretch, rules)?;
            changed_bytes += id.len() + element.as_ref().map_or(0, |(path, row)| row_bytes(path, row));
            if changed_bytes > PAGE_BYTES {
                break;
            }
            rows.extend(element);
        }
        outline.changes.take_if(|_| changed_bytes > PAGE_BYTES);
        let named = stretch.part.names.iter().map(|name| Path::new(Component::Field, name.clone()));
        overlay.expect(named.clone().map(|path| Extent::row(row_key(&prefix, &path))))?;
        for path in named {
            if let Some(row) = self.fetch_row(overlay, &lookup_key(&prefix, &path))? {
                rules.cover(overlay, &prefix, [(&path, &row)])?;
                rows.insert(path, row);
            }
        }
        let mut reply = Vec::from_iter(std::mem::take(&mut rules.known.rows));
        reply.extend(rows);
        Ok((reply, Some(Box::new(Description::Outline(outline)))))
    }

    /// Returns the entries in `stretch` and at least one more if the list goes on, with the list's length and digest. The
    /// index does not reflect the current batch yet, so the rows decide for the elements that the batch has changed.
    fn first_entries(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        stretch: &Stretch,
        rules: &mut Rulebook,
    ) -> Result<(Vec<ListEntry>, Outline), StoreError> {
        let section = &stretch.part.section;
        let indexed: &[u8] = &index_prefix(prefix, section);
        let changed: BTreeSet<Bytes> = pending_elements(overlay, prefix, section).map(|(id, _)| id).collect_tree();
        let (mut entries, mut length, mut digest) = (Vec::<ListEntry>::new(), 0, 0);
        let head = self.list_head(overlay, prefix, section)?;
        rules.cover_generations(overlay, prefix, head.chains().iter().flat_map(|chain| chain.generations.iter()))?;
        for chain in head.chains().iter().filter(|chain| is_live(&chain.generations, stretch)) {
            (length, digest) = (length + chain.length, digest ^ chain.digest);
            let mut count = stretch.limit.max(1) as usize + 1;
            for id in &changed {
                if let Some(value) = self.scores.ends.find(overlay, indexed, chain, id)? {
                    (length, digest, count) = (u64::saturating_sub(length, 1), digest ^ hash_in(&value)?, count + 1);
                }
            }
            let is_current = |entry: &ListEntry| !changed.contains(&entry.id);
            let is_unbounded = stretch.after.is_none() && stretch.part.until.is_none();
            if is_unbounded && count == 2 && stretch.from == End::Right && *section != Section::LIST {
                // The header names the last entry, and its other end shows that there are more. A list scans instead,
                // because a pop needs the neighbour as the new end.
                let ends = chain.ends.iter().rev().flatten().take(chain.length.min(2) as usize);
                entries.extend(ends.map(|id| ListEntry { id: id.clone(), value: Bytes::new() }));
            } else if is_unbounded && count <= END_ENTRIES_MAX {
                let outermost = self.scores.ends.read(overlay, indexed, chain, stretch.from, count)?;
                entries.extend(outermost.iter().take(count).filter(|entry| is_current(entry)).cloned());
            } else {
                chain.scan(overlay, indexed, (stretch.from, stretch.after.as_deref()), |id, value| {
                    let is_inside = stretch.contains(id, None);
                    entries.extend(is_inside.then(|| ListEntry::new(id, value)).filter(is_current));
                    count -= 1;
                    is_inside && count > 0
                })?;
            }
        }
        for id in changed {
            if let Some((_, row)) = self.element(overlay, prefix, &id, None, stretch, rules)? {
                let hash = Indexed::of(section, &row, &rules.known).and_then(|indexed| indexed.hash);
                (length, digest) = (length + 1, digest ^ hash.unwrap_or(0));
                entries.extend(stretch.contains(&id, None).then_some(ListEntry { id, value: Bytes::new() }));
            }
        }
        entries.sort_by(|one, other| one.id.cmp(&other.id));
        if stretch.from == End::Right {
            entries.reverse();
        }
        Ok((entries, Outline { length, digest, count: 0, end: None, changes: None }))
    }

    /// Returns the row of an element, unless the element is absent, superseded or expired. `copy` is from its entry.
    fn element(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        id: &[u8],
        copy: Option<&[u8]>,
        stretch: &Stretch,
        rules: &mut Rulebook,
    ) -> Result<Option<(Path, Row)>, StoreError> {
        let path = stretch.part.section.path(id);
        let row: Option<Row> = match copy {
            Some(copy) => Some(decode(copy, "a row")?),
            None => self.row(overlay, &lookup_key(prefix, &path))?,
        };
        rules.cover(overlay, prefix, row.as_ref().map(|row| (&path, row)))?;
        let rules = &rules.known;
        Ok(row
            .filter(|row| {
                stretch.expired.is_empty() && rules.rows.is_empty()
                    || Indexed::of(&stretch.part.section, row, rules)
                        .is_some_and(|it| is_live(&it.generations, stretch))
            })
            .map(|row| (path, row)))
    }

    /// Returns the changes to a list whose dots `since` lacks, or `None` if they are many or not all in the log.
    fn changes_since(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        section: &Section,
        since: &Context,
    ) -> Result<Option<Vec<Change>>, StoreError> {
        let partition = self.partition_of(key);
        let seen = &self.state(overlay, partition)?.seen;
        if since.lacks(seen) > CHANGES_MAX as u64 {
            return Ok(None);
        }
        let mut changes = Vec::new();
        for Interval { incarnation, first, last } in since.missing(seen) {
            for dot in (first..=last).map(|counter| Dot { incarnation, counter }) {
                let Some(entry) = log_entry(overlay, partition, dot)? else { return Ok(None) };
                let ids = entry.paths.iter().filter(|_| entry.key == *key).filter_map(|path| section.name_at(path));
                changes.extend(ids.map(|id| Change::new(dot, id, entry.puts, &entry.removes)));
                if changes.len() > CHANGES_MAX {
                    return Ok(None);
                }
            }
        }
        Ok(Some(changes))
    }
}

fn is_live(generations: &[Generation], stretch: &Stretch) -> bool {
    generations.iter().any(|generation| !stretch.expired.contains(generation))
}
