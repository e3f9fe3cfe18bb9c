//! Decides which queries an operation on a stream needs.
//!
//! [`select`] runs again after each query. It finds the results so far in order, and stops at the first one that is missing.

use bytes::Bytes;

use super::walk::{Listed, Query, Values};
use crate::data::list::End;
use crate::data::section::Section;
use crate::data::stream::{Keep, NewId, Span, StreamId, StreamOp, Trim};

/// An approximate trim removes a multiple of this many entries.
pub(super) const TRIM_STEP: u64 = 100;
/// A retry with the ID `ms-*` looks for its entry among this many of that millisecond.
const TAKEN_MAX: u64 = 1_024;

/// A result, or the query that must run first.
type OrQuery<T> = Result<T, Box<Query>>;

struct Results<'a>(std::slice::Iter<'a, Listed>);

impl<'a> Results<'a> {
    fn of(&mut self, query: impl FnOnce() -> Query) -> OrQuery<&'a Listed> {
        self.0.next().ok_or_else(|| Box::new(query()))
    }
}

/// What an operation has found.
pub(super) struct Selected<'a> {
    /// The entries of a range, or else the last entry. A write reads this last, so that its new ID follows every ID that
    /// this coordinator has assigned meanwhile.
    pub main: &'a Listed,
    /// The entries that a trim may remove, or the first entry for `XINFO`.
    pub oldest: &'a [Bytes],
    pub groups: u64,
    /// The entries among which an addition finds its earlier attempt, if its ID is too small by now.
    pub taken: &'a [Bytes],
}

pub(super) fn select<'a>(op: &StreamOp, lists: &'a [Listed]) -> OrQuery<Selected<'a>> {
    let (results, mut groups) = (&mut Results(lists.iter()), 0);
    let mut oldest: &[Bytes] = &[];
    let main = match op {
        StreamOp::Range(span) | StreamOp::Page(span) => results.of(|| {
            let (after, until) = span.bounds();
            let values = if matches!(op, StreamOp::Page(_)) { Values::Page } else { Values::All };
            // The head lets the copy of an empty stream pass the type check in a key with several types.
            let names = Vec::from_iter(matches!(op, StreamOp::Page(_)).then(|| Section::HEAD.field(&[])));
            Query { after, until, values, names, ..Query::first(Section::ENTRIES, span.from, span.count) }
        })?,
        StreamOp::Add { trim: Some(trim), .. } | StreamOp::Trim(trim) => {
            let added = u64::from(matches!(op, StreamOp::Add { .. }));
            let mut expected = 1;
            if let (Keep::MaxLen(most @ 1..), true) = (trim.keep, trim.is_approximate) {
                let main = results.of(Query::last_entry)?;
                expected = (main.length + added).saturating_sub(most) / TRIM_STEP * TRIM_STEP;
                if expected == 0 || !main.is_exact {
                    return Ok(Selected { main, oldest, groups, taken: taken(op, main, results)? });
                }
            }
            oldest = surplus(*trim, added, expected, results)?;
            results.of(Query::last_entry)?
        }
        StreamOp::Delete { ids } => results.of(|| with_entries(ids.iter().copied()))?,
        StreamOp::Import { entries } => results.of(|| with_entries(entries.iter().map(|entry| entry.id)))?,
        StreamOp::Info | StreamOp::Exists => {
            groups = results.of(|| Query::first(Section::GROUPS, End::Left, 1))?.length;
            if *op == StreamOp::Info {
                oldest = &results.of(|| Query::first(Section::ENTRIES, End::Left, 1))?.names;
            }
            results.of(Query::last_entry)?
        }
        _ => results.of(Query::last_entry)?,
    };
    Ok(Selected { main, oldest, groups, taken: taken(op, main, results)? })
}

/// Only an addition that can get no new ID runs a query after that of the `last` entry.
fn taken<'a>(op: &StreamOp, last: &'a Listed, results: &mut Results<'a>) -> OrQuery<&'a [Bytes]> {
    let (low, high) = match *op {
        StreamOp::Add { id: NewId::Exact(id), .. } => (id, id),
        StreamOp::Add { id: NewId::InMs(ms), .. } => (StreamId { ms, seq: 0 }, StreamId { ms, seq: u64::MAX }),
        _ => return Ok(&[]),
    };
    if last.names.first().and_then(|name| StreamId::from_bytes(name)) <= Some(high) {
        return Ok(&last.names);
    }
    let span = Span { low, high, from: End::Right, count: TAKEN_MAX };
    let (after, until) = span.bounds();
    let query = Query { after, until, values: Values::Page, ..Query::first(Section::ENTRIES, span.from, span.count) };
    Ok(&results.of(|| query)?.names)
}

fn with_entries(ids: impl Iterator<Item = StreamId>) -> Query {
    let mut query = Query::last_entry();
    query.names.extend(ids.map(|id| Section::ENTRIES.field(&id.to_bytes())));
    query
}

/// Returns the oldest entries that `trim` does not keep beside `added` new ones. `expected` is their probable number.
fn surplus<'a>(trim: Trim, added: u64, expected: u64, results: &mut Results<'a>) -> OrQuery<&'a [Bytes]> {
    let limit = if trim.limit == 0 { u64::MAX } else { trim.limit };
    let values = if trim.limit == 0 && !trim.is_approximate { Values::All } else { Values::Fitting };
    let oldest =
        |count: u64, until| Query { until, values, ..Query::first(Section::ENTRIES, End::Left, count.min(limit)) };
    let until = match trim.keep {
        Keep::MinId(id) => Some(id.predecessor().unwrap_or(StreamId::MIN).to_bytes()),
        Keep::MaxLen(most) if most <= added => None,
        Keep::MaxLen(most) => {
            let kept = most - added;
            let mut listed = results.of(|| oldest(expected, None))?;
            let count = listed.length.saturating_sub(kept);
            if listed.is_exact && count > expected && !trim.is_approximate {
                listed = results.of(|| oldest(count, None))?;
            }
            if listed.is_exact || trim.is_approximate {
                let count = if listed.is_exact { listed.length.saturating_sub(kept) } else { 0 };
                return Ok(&listed.names[..listed.names.len().min(count as usize)]);
            }
            // The length is an estimate, so the entries that stay are counted one by one.
            let newest = results.of(|| Query { skip: kept, ..Query::first(Section::ENTRIES, End::Right, 1) })?;
            let Some(name) = newest.names.first() else { return Ok(&[]) };
            Some(name.clone())
        }
    };
    Ok(&results.of(|| oldest(u64::MAX, until))?.names)
}
