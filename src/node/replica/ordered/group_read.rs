//! Answers a consumer group's [`Lookup`], through the dot index.

use std::collections::BTreeMap;

use super::dot_index::{dot_at, dot_key, dots_in};
use super::score_index::pending_elements;
use crate::data::context::Interval;
use crate::data::id::Dot;
use crate::data::op::Key;
use crate::data::path::{Path, key_prefix, lookup_key, row_key};
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::StreamId;
use crate::node::replica::garbage::Abridgement;
use crate::node::replica::read::DescribedRows;
use crate::node::replica::{Overlay, Replica, corrupt, get_row, try_scan};
use crate::node::types::group::delivery::interleave;
use crate::node::types::group::rows::Group;
use crate::storage::{Extent, Space, StoreError};
use crate::wire::indexed::Description;
use crate::wire::indexed::group::{Cursor, Lookup, Report};
use crate::wire::message::{PAGE_BYTES, row_bytes};

/// The most entries up to a group's start ID that one read passes over.
const PASSED_MAX: u64 = 8_192;

impl Replica {
    /// Returns the key's expiry rows, about a page of the rows in `lookup`, and their [`Report`].
    pub(in crate::node::replica) fn read_lookup(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        Lookup { group, consumer, ids, limit, cursor }: Lookup,
        how: Option<Abridgement>,
    ) -> Result<DescribedRows, StoreError> {
        if let Some(failure) = &self.scores.failure {
            return Err(failure.clone());
        }
        let partition = self.partition_of(key);
        let (prefix, state) = (key_prefix(partition, key), self.state(overlay, partition)?);
        let has_unseen_rows = state.unsure || state.novice;
        let mut report = Report { seen: state.seen.clone(), ..Report::default() };
        let mut rules = self.listed_rules(overlay, key, &prefix, how)?;
        let (mut rows, group_path) = (BTreeMap::<Path, Row>::new(), Section::GROUPS.path(&group));
        for path in consumer.map(|name| Section::consumers(&group).path(&name)).into_iter().chain([group_path.clone()])
        {
            let row = self.fetch_row(overlay, &lookup_key(&prefix, &path))?;
            rows.extend(row.map(|row| (path, row)));
        }
        let cursor = cursor.or_else(|| match rows.get(&group_path) {
            Some(Row::Field(values)) if limit > 0 => Group::of(values.iter()).map(|group| group.cursor),
            _ => None,
        });

        let (head, mut new) = (self.writers_head(overlay, &prefix)?, Vec::<(Dot, StreamId, ())>::new());
        // The index does not reflect the current batch yet.
        for (name, at) in pending_elements(overlay, &prefix, &Section::ENTRIES) {
            let id = StreamId::from_bytes(&name).ok_or_else(|| corrupt("a stream's row key"))?;
            new.extend(dots_in(get_row(overlay, &at)?.as_ref()).into_iter().map(|dot| (dot, id, ())));
        }
        report.writers.extend(head.writers().iter().chain(new.iter().map(|it| &it.0)).map(|dot| dot.incarnation));
        report.writers.dedup();
        new.retain(|(dot, id, _)| cursor.as_ref().is_some_and(|cursor| cursor.is_new(*dot, *id)));
        if let Some(cursor) = &cursor {
            for &Dot { incarnation, counter: first } in head.writers() {
                let last = if has_unseen_rows { u64::MAX - 1 } else { report.seen.greatest(incarnation) };
                let dots = Interval { incarnation, first, last };
                new.extend(first_new(overlay, &prefix, cursor, dots, limit, &mut report.examined)?);
            }
        }

        let row_of = |section: &Section, id: &StreamId| Extent::row(row_key(&prefix, &section.path(&id.to_bytes())));
        let entries = ids.iter().chain(new.iter().map(|(_, id, _)| id)).map(|id| row_of(&Section::ENTRIES, id));
        overlay.expect(entries.chain(ids.iter().map(|id| row_of(&Section::pending(&group), id))))?;

        // Adds a row, and returns true if the page has space for another.
        let mut bytes = 0;
        let mut add = |path: Path| -> Result<bool, StoreError> {
            if let Some(row) = get_row(overlay, &lookup_key(&prefix, &path))? {
                bytes += row_bytes(&path, &row);
                rows.insert(path, row);
            }
            Ok(bytes < PAGE_BYTES)
        };
        for name in ids.into_iter().map(StreamId::to_bytes) {
            report.answered += 1;
            add(Section::pending(&group).path(&name))?;
            if !add(Section::ENTRIES.path(&name))? {
                break;
            }
        }
        let (start, mut left) = (cursor.as_ref().map(|cursor| cursor.start), limit);
        let mut new = interleave(new).peekable();
        while let Some((_, id, _)) = new.next_if(|(_, id, _)| left > 0 && Some(*id) > start) {
            report.examined += 1;
            left = if add(Section::ENTRIES.path(&id.to_bytes()))? { left - 1 } else { 0 };
        }
        report.end_before(new.map(|(dot, id, _)| (dot, id)));
        report.cursor = cursor;
        rules.cover(overlay, &prefix, &rows)?;
        Ok((rules.known.rows.into_iter().chain(rows).collect(), Some(Box::new(Description::Report(report)))))
    }
}

/// Returns the first `limit` new entries among `dots`, and one more. Once too many entries are `passed` over for their IDs,
/// the result ends with such an entry instead.
fn first_new(
    overlay: &Overlay,
    prefix: &[u8],
    cursor: &Cursor,
    dots: Interval,
    limit: u64,
    passed: &mut u64,
) -> Result<Vec<(Dot, StreamId, ())>, StoreError> {
    let (mut found, mut goes_on) = (Vec::new(), true);
    for Interval { incarnation, first, last } in cursor.dots.missing_in(dots) {
        let [from, to] = [first, last + 1].map(|counter| dot_key(prefix, Dot { incarnation, counter }));
        try_scan(overlay, Space::Meta, &from, &to, |at, value| {
            let (dot, id) = dot_at(at).zip(StreamId::from_bytes(value)).ok_or_else(|| corrupt("a dot index entry"))?;
            if id <= cursor.start && *passed < PASSED_MAX {
                *passed += 1;
            } else {
                found.push((dot, id, ()));
                goes_on = id > cursor.start && limit >= found.len() as u64;
            }
            Ok(goes_on)
        })?;
        if !goes_on {
            break;
        }
    }
    Ok(found)
}
