//! Decides which stretch of a list each read phase of an operation asks for.
//!
//! A push, a pop or `LLEN` normally takes one phase, which lists the outermost elements. If the replies do not settle
//! the result, the phase is repeated once with a request for the owners' changes (`align`), or for all of a small list.

use super::align::{Aligned, Aligner};
use super::selection::{Pass, Selection};
use crate::data::list::{self, Element, ListOp};
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::path::{Component, Path};
use crate::data::row::Row;
use crate::node::types::walk::{Narrowed, OwnerReply, Progress, WalkLimits};
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::stretch::{Part, Stretch};
use crate::wire::message::{STEP_ROWS, Scope};

/// The maximum number of elements that one request returns or removes.
pub(crate) const ELEMENTS_MAX: usize = 100_000;
/// The most elements that one read lists with their rows, and the most that it only counts.
pub(crate) const LISTED_MAX: u64 = STEP_ROWS as u64;
const COUNTED_MAX: u64 = 16_384;
/// Listing this many more elements is cheaper than another read phase.
const SPARE: u32 = 16;
/// A quick search passes this many times as many elements as a list that is read whole has.
const QUICK_SEARCH_FACTOR: u64 = 16;
/// A changing list could make a walk change its direction forever, so the walk does that at most this often.
const REVERSALS_MAX: u8 = 4;

/// The progress of one request through a list.
#[derive(Debug)]
pub(crate) struct ListWalk {
    selection: Selection,
    limits: WalkLimits,
    /// The next read.
    stretch: Stretch,
    aligner: Aligner,
    /// True once the current pass has consumed a stretch.
    has_begun: bool,
    reversals: u8,
    /// The minimum number of elements that the next read lists. It grows with every stretch.
    listed_min: u64,
    /// The row of some live element, which shows the key's type even if the operation picks none.
    witness: Option<(Path, Row)>,
}

impl ListWalk {
    pub(super) fn new(op: &ListOp, limits: WalkLimits) -> Self {
        let selection = Selection::new(op);
        let (from, after) = (selection.pass.from, selection.cursor());
        let stretch = Stretch {
            from,
            after,
            limit: 0,
            counts_only: false,
            expired: Expired::default(),
            since: None,
            part: Part::default(),
        };
        let mut walk = Self {
            selection,
            limits,
            stretch,
            aligner: Aligner::default(),
            has_begun: false,
            reversals: 0,
            listed_min: 1,
            witness: None,
        };
        walk.aim(false);
        walk
    }

    pub fn scope(&self) -> Scope {
        self.stretch.scope()
    }

    pub fn agree(&mut self, description: Option<Description>) {
        self.aligner.agree(description);
    }

    pub fn align(&mut self, replies: Vec<OwnerReply>, hinted: &[Delta]) {
        self.aligner.align(&self.stretch, replies, hinted);
    }

    pub fn expired(&self) -> &Expired {
        &self.stretch.expired
    }

    pub fn unlisted(&self) -> u64 {
        self.aligner.aligned.as_ref().map_or(0, |aligned| aligned.unlisted)
    }

    pub fn selected(&self) -> usize {
        self.selection.picked.len()
    }

    pub fn may_pause(&self) -> bool {
        self.selection.picked.is_empty()
    }

    /// Returns true if the walk has counted or selected elements that its next phase does not read again.
    pub fn has_progress(&self) -> bool {
        self.has_begun || self.selection.pass_number > 0 || !self.selection.picked.is_empty()
    }

    fn spare(&self) -> u64 {
        SPARE.min(self.limits.whole_entries).into()
    }

    /// Sets up the next read. `may_count` is true if the last one found that one owner's count holds for all.
    fn aim(&mut self, may_count: bool) -> Progress {
        let Pass { from, skip, take } = self.selection.pass;
        if !self.has_begun {
            (self.stretch.from, self.stretch.after) = (from, self.selection.cursor());
        }
        let (is_search, is_far) = (self.selection.is_search(), skip > self.spare());
        self.stretch.counts_only = may_count && self.has_begun && is_far && !is_search;
        let wanted = if is_search || is_far { self.spare() } else { skip.saturating_add(take) };
        let listed = wanted.max(self.listed_min).min(LISTED_MAX);
        self.stretch.limit = if self.stretch.counts_only { skip.min(COUNTED_MAX) } else { listed } as u32;
        Progress::Continues
    }

    /// Advances the walk with the merged `rows` of a read phase. `evaluated` has their expiries as they apply.
    pub fn absorb(&mut self, rows: &Object, evaluated: &Object, wall_ms: u64) -> Result<Progress, RequestError> {
        // Other writes may have run since an earlier phase that made no progress.
        self.witness = self.witness.take().filter(|_| self.has_progress());
        let (Aligned { end, count, unlisted, is_exact, context }, expired) =
            self.aligner.take(rows, evaluated, wall_ms)?;
        if expired != self.stretch.expired {
            // The owners have read the wrong generations.
            *self = Self::new(&self.selection.op, self.limits);
            self.stretch.expired = expired;
            return Ok(Progress::Continues);
        }
        let mut elements = list::elements(evaluated, self.stretch.from, wall_ms);
        elements.retain(|element| self.stretch.contains(&element.id, end.as_ref()));
        if let Some(Element { id, .. }) = elements.first().filter(|_| self.witness.is_none()) {
            self.witness = rows.rows.get_key_value(&list::path(id)).map(|(path, row)| (path.clone(), row.clone()));
        }
        if self.stretch.after.is_none() && end.is_none() {
            self.selection = Selection::of_whole(&self.selection.op, evaluated, wall_ms);
            return self.check_size().map(|()| self.finish(rows));
        }
        let length = unlisted + elements.len() as u64;
        if context.is_some_and(|context| self.stretch.since.replace(context).is_none()) {
            let whole = u64::from(self.limits.whole_entries);
            self.listed_min = self.listed_min.max(if length < whole { 2 * whole } else { self.spare() });
            return Ok(self.aim(false));
        }
        if !self.has_begun {
            self.selection.begin_pass(length);
            if is_exact && self.selection.certain_picks() > ELEMENTS_MAX as u64 {
                return Err(self.too_large());
            }
            if is_exact && self.selection.pass.skip > self.spare() && self.reversals < REVERSALS_MAX {
                self.selection.shorten_pass();
            }
            if self.selection.pass.from != self.stretch.from {
                self.reversals += 1;
                return Ok(self.aim(false));
            }
        }
        match self.stretch.counts_only {
            true if !is_exact => return Ok(self.aim(false)),
            true => self.selection.pass.skip = self.selection.pass.skip.saturating_sub(count),
            false => {
                self.selection.offer(elements, evaluated);
                self.listed_min = (u64::from(self.stretch.limit) * 4).min(LISTED_MAX);
            }
        }
        self.check_size()?;
        if end.is_some() && self.selection.is_slower_than(u64::from(self.limits.whole_entries) * QUICK_SEARCH_FACTOR) {
            return Err(self.too_large());
        }
        self.has_begun = end.is_some() && !self.selection.is_satisfied();
        self.stretch.after = end;
        Ok(if self.has_begun || self.selection.next_pass() { self.aim(is_exact) } else { self.finish(rows) })
    }

    /// Refuses a selection whose reply could not be sent. A pop must find that out before it removes anything.
    fn check_size(&self) -> Result<(), RequestError> {
        let Selection { op, picked, bytes, .. } = &self.selection;
        let is_bounded = picked.len() <= 1 || matches!(op, ListOp::Page { .. });
        if is_bounded || picked.len() <= ELEMENTS_MAX && *bytes <= self.limits.reply_bytes {
            return Ok(());
        }
        Err(self.too_large())
    }

    fn too_large(&self) -> RequestError {
        RequestError::CollectionTooLarge { entries: ELEMENTS_MAX as u64, bytes: self.limits.reply_bytes as u64 }
    }

    /// Ends the walk. `last` holds the rows of its last read phase.
    fn finish(&mut self, last: &Object) -> Progress {
        let mut rows = std::mem::take(&mut self.selection.rows);
        rows.rows.extend(self.witness.take().filter(|_| self.selection.picked.is_empty()));
        rows.rows.extend(last.of(Component::Deadline).map(|(path, row)| (path.clone(), row.clone())));
        Progress::Done { rows, skipped: 0, narrowed: Some(Narrowed::List(Box::new(self.selection.clone()))) }
    }
}
