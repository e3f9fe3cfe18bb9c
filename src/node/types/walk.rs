//! Walks: reads of an ordered collection that take several read phases. The coordinator runs the phases, and the data
//! type decides what each one reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::group::rows::Decided;
use super::group::walk::GroupWalk;
use super::list::selection::Selection;
use super::list::walk::ListWalk;
use super::sorted::range_walk::RangeWalk;
use super::stream::walk::{Listed, Steps, StreamWalk};
use super::{DataType, Facts, Found, Mutations};
use crate::data::context::Context;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::path::Path;
use crate::data::row::Row;
use crate::data::sorted::SortedOp;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::message::Scope;

/// One owner's rows in a read phase, with its causal context and its description of them.
pub(crate) type OwnerReply<'a> = (&'a mut BTreeMap<Path, Row>, &'a Context, Option<&'a Description>);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WalkLimits {
    /// A collection with fewer entries than this may be read whole.
    pub whole_entries: u32,
    /// The maximum size of the entries in a reply.
    pub reply_bytes: usize,
    pub planted: InjectedBug,
}

impl WalkLimits {
    /// A collection with fewer rows than this may be read whole, which needs only one read phase even if the owners disagree.
    const WHOLE_ROWS: usize = 256;

    pub fn of(options: &ShardOptions) -> Self {
        let whole_entries = Self::WHOLE_ROWS.min(options.entries_max) as u32;
        Self { whole_entries, reply_bytes: options.message_bytes_max / 2, planted: options.planted }
    }
}

#[derive(Debug)]
pub(crate) enum Walk {
    Sorted(Box<RangeWalk>),
    List(Box<ListWalk>),
    Stream(Box<StreamWalk>),
    Group(Box<GroupWalk>),
}

/// The state of a walk after a read phase.
#[derive(Debug)]
pub(crate) enum Progress {
    /// The walk needs another read phase, with [`Walk::scope`].
    Continues,
    /// `rows` suffice for the operation. They omit the first `skipped` entries of its range, which were only counted.
    Done { rows: Object, skipped: u64, narrowed: Option<Narrowed> },
}

/// The part of an operation that remains once a walk has selected its entries.
#[derive(Debug)]
pub(crate) enum Narrowed {
    Sorted(Box<SortedOp>),
    List(Box<Selection>),
    Stream(Arc<dyn Steps>, Vec<Listed>),
    Group(Box<Decided>),
}

impl Narrowed {
    pub fn answer(&self, found: &Found) -> Reply {
        match self {
            Self::Sorted(op) => op.answer(found),
            Self::List(selection) => selection.reply(),
            Self::Stream(steps, lists) => steps.reply(lists, found),
            Self::Group(decided) => decided.reply.clone(),
        }
    }

    pub fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        match self {
            Self::Sorted(op) => op.plan(out, facts),
            Self::List(selection) => selection.plan(out, facts),
            Self::Stream(steps, lists) => steps.write(lists, out, facts),
            Self::Group(decided) => Ok(decided.plan(out, facts)),
        }
    }
}

impl Walk {
    /// Skips the attempt to read the collection whole, if the walk would make one and `exceeds` its limit on the entries.
    pub fn start<E>(&mut self, exceeds: impl FnOnce(usize) -> Result<bool, E>) -> Result<(), E> {
        if let Self::Sorted(walk) = self
            && let Some(limit) = walk.whole_limit()
            && exceeds(limit as usize)?
        {
            walk.start_large();
        }
        Ok(())
    }

    /// Returns the rows to read next.
    pub fn scope(&self) -> Scope {
        match self {
            Self::Sorted(walk) => walk.scope(),
            Self::List(walk) => walk.scope(),
            Self::Stream(walk) => walk.scope(),
            Self::Group(walk) => walk.scope(),
        }
    }

    /// Returns the list of expired generations that the walk's reads carry.
    pub fn expired(&self) -> &Expired {
        match self {
            Self::Sorted(walk) => walk.expired(),
            Self::List(walk) => walk.expired(),
            Self::Stream(walk) => walk.expired(),
            Self::Group(walk) => walk.expired(),
        }
    }

    /// Returns true if the replies to the next read cannot be merged, and go to [`Walk::compare`] instead.
    pub fn reads_window(&self) -> bool {
        matches!(self, Self::Sorted(walk) if walk.reads_window())
    }

    /// Returns the rows for [`Walk::absorb`] if the owners' replies agree. Otherwise prepares another read.
    pub fn compare(&mut self, replies: Vec<(Object, Option<Box<Description>>)>, hinted: &[Delta]) -> Option<Object> {
        if let Self::Sorted(walk) = self { walk.compare(replies, hinted) } else { None }
    }

    /// Takes the description of replies that are all equal, and so need no [`Walk::align`].
    pub fn agree(&mut self, description: Option<Box<Description>>) {
        let description = description.map(|description| *description);
        match self {
            Self::Sorted(_) => {}
            Self::List(walk) => walk.agree(description),
            Self::Stream(walk) => walk.agree(description),
            Self::Group(walk) => walk.agree(description),
        }
    }

    /// Makes the owners' replies cover the same entries, so that they can be merged. Returns the scope within which
    /// hints apply, if it is not the one that was read.
    pub fn align(&mut self, replies: Vec<OwnerReply>, hinted: &[Delta]) -> Option<Scope> {
        match self {
            Self::Sorted(_) => return None,
            Self::List(walk) => walk.align(replies, hinted),
            Self::Stream(walk) => walk.align(replies, hinted),
            Self::Group(walk) => walk.align(replies, hinted),
        }
        Some(Scope::AllFields)
    }

    /// Returns the number of entries outside the aligned replies, if the owners have reported it, and otherwise 0.
    pub fn unlisted(&self) -> u64 {
        if let Self::List(walk) = self { walk.unlisted() } else { 0 }
    }

    /// Returns true if the next phase builds on an earlier one, or cannot complete the walk.
    pub fn spans_phases(&self) -> bool {
        match self {
            Self::Sorted(walk) => walk.whole_limit().is_none(),
            Self::List(walk) => walk.has_progress(),
            Self::Stream(walk) => walk.has_progress(),
            Self::Group(walk) => walk.has_progress(),
        }
    }

    /// Returns the number of entries that the walk has selected so far. A group's operation limits them itself.
    pub fn selected(&self) -> usize {
        match self {
            Self::Sorted(walk) => walk.selected(),
            Self::List(walk) => walk.selected(),
            Self::Stream(walk) => walk.selected(),
            Self::Group(_) => 0,
        }
    }

    /// Returns true if the walk has selected no entry yet, so that other writes may run before its next phase.
    pub fn may_pause(&self) -> bool {
        match self {
            Self::Sorted(walk) => walk.is_counting(),
            Self::List(walk) => walk.may_pause(),
            Self::Stream(walk) => !walk.has_progress(),
            Self::Group(walk) => !walk.has_progress(),
        }
    }

    /// Advances the walk with the merged `rows` of a read phase. `evaluated` holds the same rows with their expiries
    /// adjusted to the GC watermark, and `next` is the cursor after a page in hash order.
    pub fn absorb(
        &mut self,
        rows: &Object,
        evaluated: &Object,
        next: Option<u64>,
        wall_ms: u64,
    ) -> Result<Progress, RequestError> {
        match self {
            Self::Sorted(walk) => walk.absorb(rows, evaluated, next, wall_ms),
            Self::List(walk) => walk.absorb(rows, evaluated, wall_ms),
            Self::Stream(walk) => walk.absorb(rows, evaluated, wall_ms),
            Self::Group(walk) => walk.absorb(rows, evaluated, wall_ms),
        }
    }
}
