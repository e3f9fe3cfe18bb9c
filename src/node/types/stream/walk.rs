//! Reads the parts of a stream that an operation asks for, one [`Query`] after another.
//!
//! A query normally takes one read phase. The owners' replies are aligned like those for a list (`list::align`).

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use crate::data::list::End;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::path::{Component, Path};
use crate::data::row::Row;
use crate::data::section::Section;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::list::align::{Aligned, Aligner};
use crate::node::types::list::walk::{ELEMENTS_MAX, LISTED_MAX};
use crate::node::types::walk::{Narrowed, OwnerReply, Progress, WalkLimits};
use crate::node::types::{Facts, Found, Mutations};
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::stretch::{Part, Stretch};
use crate::wire::message::{PAGE_BYTES, Scope, row_bytes};

/// A read of consecutive rows of one section.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub section: Section,
    pub from: End,
    /// The read starts beyond this name.
    pub after: Option<Bytes>,
    /// The read ends with this name.
    pub until: Option<Bytes>,
    pub skip: u64,
    pub count: u64,
    /// Further fields of any section, which the same phases read.
    pub names: Vec<Bytes>,
    pub values: Values,
}

/// What a query does about the size of its rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Values {
    /// It fails if they exceed one reply.
    All,
    /// It stops before they exceed one reply.
    Fitting,
    /// It stops at about 1 MiB.
    Page,
}

impl Query {
    pub fn first(section: Section, from: End, count: u64) -> Self {
        Self { section, from, after: None, until: None, skip: 0, count, names: Vec::new(), values: Values::All }
    }

    /// Reads the last entry and the fields `names`.
    pub fn named(names: Vec<Bytes>) -> Self {
        Self { names, ..Self::first(Section::ENTRIES, End::Right, 1) }
    }

    /// Reads the last entry and the head.
    pub fn last_entry() -> Self {
        Self::named(vec![Section::HEAD.field(&[])])
    }

    /// Returns the result of this query on all rows of a stream.
    pub fn of_whole(self, object: &Object, wall_ms: u64) -> Listed {
        let (skip, count, stretch) =
            (self.skip as usize, self.count as usize, Cursor::new(self, Expired::default()).stretch);
        let all = live_rows(&stretch, object, wall_ms);
        let length = all.len() as u64;
        let names = all.into_iter().map(|(name, ..)| name).filter(|name| stretch.contains(name, None));
        Listed { names: names.skip(skip).take(count).collect(), length, is_exact: true, has_more: false }
    }
}

/// The result of a query.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The names of the live rows, in the query's direction.
    pub names: Vec<Bytes>,
    /// The number of rows in the whole section.
    pub length: u64,
    /// False if `length` is an estimate, because the owners differ.
    pub is_exact: bool,
    /// True if the size of the rows has ended the query early.
    pub has_more: bool,
}

/// The results of the finished queries.
#[derive(Debug, Default)]
pub(crate) struct Read {
    pub lists: Vec<Listed>,
    /// Their rows, and the key's expiry rows. A write without effect replicates these, so they must stay unaltered.
    pub rows: Object,
}

/// An operation that a [`StreamWalk`] can run. It keeps no state, because the walk may start over.
pub(crate) trait Steps: Debug + Send + Sync {
    /// Returns the next query, or `None` if `read` suffices. An empty `read` never does.
    fn query(&self, read: &mut Read, limits: WalkLimits, wall_ms: u64) -> Result<Option<Query>, RequestError>;

    fn reply(&self, lists: &[Listed], found: &Found) -> Reply;

    fn write(&self, lists: &[Listed], out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError>;
}

/// The progress of one query.
#[derive(Debug)]
struct Cursor {
    /// The next read.
    stretch: Stretch,
    skip: u64,
    count: u64,
    values: Values,
    /// `None` until the query has consumed a stretch.
    listed: Option<Listed>,
    bytes: usize,
}

impl Cursor {
    fn new(query: Query, expired: Expired) -> Self {
        let Query { section, from, after, until, skip, count, mut names, values } = query;
        names.sort_unstable();
        let (limit, part) = (skip.saturating_add(count).clamp(1, LISTED_MAX) as u32, Part { section, until, names });
        let stretch = Stretch { from, after, limit, counts_only: false, expired, since: None, part };
        Self { stretch, skip, count, values, listed: None, bytes: 0 }
    }

    fn first(steps: &dyn Steps, limits: WalkLimits, expired: Expired) -> Self {
        let query = steps.query(&mut Read::default(), limits, 0).ok().flatten();
        Self::new(query.unwrap_or_else(Query::last_entry), expired)
    }
}

/// The progress of one request through a stream.
#[derive(Debug)]
pub(crate) struct StreamWalk {
    steps: Arc<dyn Steps>,
    limits: WalkLimits,
    cursor: Cursor,
    aligner: Aligner,
    read: Read,
}

impl StreamWalk {
    pub fn new(steps: impl Steps + 'static, limits: WalkLimits) -> Self {
        let cursor = Cursor::first(&steps, limits, Expired::default());
        Self { steps: Arc::new(steps), limits, cursor, aligner: Aligner::default(), read: Read::default() }
    }

    pub fn scope(&self) -> Scope {
        self.cursor.stretch.scope()
    }

    pub fn agree(&mut self, description: Option<Description>) {
        self.aligner.agree(description);
    }

    pub fn align(&mut self, replies: Vec<OwnerReply>, hinted: &[Delta]) {
        self.aligner.align(&self.cursor.stretch, replies, hinted);
    }

    pub fn expired(&self) -> &Expired {
        &self.cursor.stretch.expired
    }

    pub fn selected(&self) -> usize {
        self.read.rows.rows.len()
    }

    /// Returns true if the walk has passed rows that its next phase does not read again.
    pub fn has_progress(&self) -> bool {
        self.cursor.listed.is_some() || !self.read.lists.is_empty()
    }

    /// Advances the walk with the merged `rows` of a read phase. `evaluated` has their expiries as they apply.
    pub fn absorb(&mut self, rows: &Object, evaluated: &Object, wall_ms: u64) -> Result<Progress, RequestError> {
        let (aligned, expired) = self.aligner.take(rows, evaluated, wall_ms)?;
        if expired != self.cursor.stretch.expired {
            // The owners have read the wrong generations.
            (self.cursor, self.read) = (Cursor::first(&*self.steps, self.limits, expired), Read::default());
            return Ok(Progress::Continues);
        }
        let Some(listed) = self.consume(aligned, evaluated, wall_ms)? else { return Ok(Progress::Continues) };
        let (part, kept) = (&self.cursor.stretch.part, &mut self.read.rows.rows);
        kept.retain(|path, _| !part.is_named(path));
        let others = rows.rows.iter().filter(|(path, _)| path.component == Component::Deadline || part.is_named(path));
        kept.extend(others.map(|(path, row)| (path.clone(), row.clone())));
        let skipped = listed.length.saturating_sub(listed.names.len() as u64);
        self.read.lists.push(listed);
        if let Some(query) = self.steps.query(&mut self.read, self.limits, wall_ms)? {
            self.cursor = Cursor::new(query, expired);
            return Ok(Progress::Continues);
        }
        let Read { lists, rows } = std::mem::take(&mut self.read);
        Ok(Progress::Done { rows, skipped, narrowed: Some(Narrowed::Stream(self.steps.clone(), lists)) })
    }

    /// Takes the rows of one stretch. Returns the query's result, or prepares its next read.
    fn consume(&mut self, aligned: Aligned, object: &Object, wall_ms: u64) -> Result<Option<Listed>, RequestError> {
        let Aligned { end, unlisted, is_exact, context, .. } = aligned;
        let Cursor { stretch, skip, count, values, listed: progress, bytes } = &mut self.cursor;
        let mut live = live_rows(stretch, object, wall_ms);
        live.retain(|(name, ..)| stretch.contains(name, end.as_ref()));
        let is_whole = stretch.after.is_none() && stretch.part.until.is_none() && end.is_none();
        let length = live.len() as u64 + if is_whole { 0 } else { unlisted };
        // The owners differ, so they are asked for their changes, and for all of a small section.
        if end.is_some() && context.is_some_and(|context| stretch.since.replace(context).is_none()) {
            if length < u64::from(self.limits.whole_entries) {
                stretch.limit = stretch.limit.max(2 * self.limits.whole_entries);
            }
            return Ok(None);
        }
        let listed = progress.get_or_insert_with(|| Listed { length, is_exact: true, ..Listed::default() });
        // The least length keeps a trim from removing the surplus again that another trim has just removed.
        listed.length = listed.length.min(length);
        listed.is_exact &= is_exact || is_whole || self.limits.planted == InjectedBug::EstimatedLengthsTrimmed;
        let passed = (*skip).min(live.len() as u64);
        *skip -= passed;
        let reply_bytes = self.limits.reply_bytes;
        let bytes_max = match values {
            Values::All => reply_bytes,
            // A write needs space for its other effects.
            Values::Fitting => reply_bytes / 4,
            Values::Page => reply_bytes.min(PAGE_BYTES),
        };
        for (name, path, row) in live.into_iter().skip(passed as usize).take(*count as usize) {
            *bytes += row_bytes(path, row);
            listed.has_more = *bytes > bytes_max && !listed.names.is_empty() || listed.names.len() >= ELEMENTS_MAX;
            if listed.has_more {
                break;
            }
            *count -= 1;
            listed.names.push(name);
            self.read.rows.rows.insert(path.clone(), row.clone());
        }
        if listed.has_more && *values == Values::All {
            return Err(RequestError::CollectionTooLarge { entries: ELEMENTS_MAX as u64, bytes: reply_bytes as u64 });
        }
        if listed.has_more || *count == 0 || end.is_none() {
            return Ok(progress.take());
        }
        (stretch.after, stretch.limit) = (end, (stretch.limit * 4).min(LISTED_MAX as u32));
        Ok(None)
    }
}

/// Returns the live rows of `object` in the section and direction of `stretch`, with their names.
fn live_rows<'a>(stretch: &Stretch, object: &'a Object, wall_ms: u64) -> Vec<(Bytes, &'a Path, &'a Row)> {
    let live = object.of(Component::Field).filter(|(_, row)| object.register_in(row, wall_ms).is_some());
    let mut all = Vec::from_iter(live.filter_map(|(path, row)| Some((stretch.part.section.name_at(path)?, path, row))));
    if stretch.from == End::Right {
        all.reverse();
    }
    all
}
