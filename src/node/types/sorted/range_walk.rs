//! Decides which rows to read for an operation on a range of a sorted set, one read phase after another.
//!
//! A small set is read whole. In a large one, each owner lists its first members in score order. If the lists differ, a
//! member that is missing from one may have been removed or may have another score. The coordinator then looks up each
//! listed member individually, and trusts the merged result only up to the earliest end of any list.
//!
//! ```text
//!  Whole ──too large──> Count ──owners disagree, or the members to skip are counted──> List <──> Verify
//! ```
//!
//! The walk starts at the end of the set from which the ranks are counted. For example, `ZREMRANGEBYRANK k 0 -101` counts
//! the 100 highest members and lists the rest. For ranks from both ends, such as `5 -6`, it first finds the two members
//! that border the range, so that concurrent removals cannot make it list a member beyond them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ROWS;
use crate::data::collect::CollectTree;
use crate::data::id::mix64;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Access, RequestError};
use crate::data::path::{Component, PLACES, Path};
use crate::data::row::Row;
use crate::data::sorted::{self, Position, Range, Selection, SortedOp};
use crate::data::types::Type;
use crate::node::types::walk::{Narrowed, Progress};
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::window::{Summary, Window};
use crate::wire::message::{Collection, PAGE_PLACES, STEP_ROWS, Scope};

/// The maximum number of members that one request returns or removes.
const MEMBERS_MAX: u64 = 100_000;
/// The maximum total length in bytes of the members that one request returns or removes.
const BYTES_MAX: usize = 16 << 20;

/// The maximum number of members that one read lists with their rows.
const LISTED_MAX: u64 = STEP_ROWS as u64;
/// The bounds on how many members one read skips by counting them, without fetching their rows. The number shrinks
/// while the owners disagree, until the stretch in which they differ is short enough to fetch with its rows.
const STRIDE_MAX: u64 = 32_768;
const STRIDE_MIN: u64 = 512;
/// If at most this many members remain to be skipped, they are fetched with their rows instead of being counted.
const SKIPS_LISTED: u64 = 32;
/// A read of a few members fetches the whole set only if that has fewer than this many, or twice as many as it needs.
const WHOLE_MIN: u64 = 32;
/// The minimum number of members from which a random pick chooses.
const SAMPLE_MIN: u64 = 64;

#[derive(Clone, PartialEq, Debug)]
enum WalkStage {
    /// Read up to this many members in hash order, which may be all of them.
    Whole(u32),
    /// Read the member whose rank is wanted.
    Member(Bytes),
    /// Count the next members.
    Count,
    /// List the next members with their rows.
    List,
    /// Look up the members that the owners listed. Every list reached `end`; `None` means the end of the range.
    Verify { fields: Vec<Bytes>, end: Option<Position> },
    /// For a random pick, read members in hash order from the cursor `from`, wrapping around to end at `start`.
    Sample { start: u64, from: u64, has_wrapped: bool },
}

/// Returns the operation that remains of a range operation once its members are selected: it takes all that it is given.
fn narrowed(op: &SortedOp) -> Option<Narrowed> {
    let mut op = op.clone();
    let (SortedOp::Range { selection } | SortedOp::RemoveRange { selection, .. }) = &mut op else { return None };
    *selection = Selection { reverse: selection.reverse, ..Selection::new(Range::ALL) };
    Some(Narrowed::Sorted(Box::new(op)))
}

/// The search for the members just before and just after a range of ranks. Each takes a pass through the set.
#[derive(Debug)]
struct Borders {
    selection: Selection,
    /// The ranks of the two members. A negative rank counts from the end; `None` means that the range is open there.
    ranks: [Option<i64>; 2],
    /// The result of each finished search. `None` means that the set has no such member.
    found: Vec<Option<Position>>,
}

impl Borders {
    fn of(selection: &Selection) -> Option<Self> {
        let Range::Rank(start, stop) = selection.range else { return None };
        let ranks = [start.checked_sub(1).filter(|_| start != 0), stop.checked_add(1).filter(|_| stop != -1)];
        Some(Self { selection: selection.clone(), ranks, found: Vec::new() })
    }

    /// Aims `window` at the next border, or at the members between the two. Returns how many to skip and to take.
    fn next_pass(&mut self, window: &mut Window) -> (u64, u64) {
        while let Some(rank) = self.ranks.get(self.found.len()) {
            if let Some(rank) = *rank {
                window.reverse = self.selection.reverse != (rank < 0);
                return (rank.unsigned_abs() - u64::from(rank < 0), 1);
            }
            self.found.push(None);
        }
        window.reverse = self.selection.reverse;
        (window.after, window.before) = (self.found[0].clone(), self.found[1].clone());
        let starts_after_set = window.after.is_none() && self.ranks[0].is_some_and(|rank| rank >= 0);
        let ends_before_set = window.before.is_none() && self.ranks[1].is_some_and(|rank| rank < 0);
        let take = if starts_after_set || ends_before_set { 0 } else { self.selection.limit.unwrap_or(u64::MAX) };
        (self.selection.offset, take)
    }
}

/// The progress of one request through a sorted set.
#[derive(Debug)]
pub(crate) struct RangeWalk {
    op: SortedOp,
    /// Set for a range of ranks that are counted from both ends.
    borders: Option<Borders>,
    step: WalkStage,
    /// The first step in a set that is too large to read whole.
    first_step: WalkStage,
    window: Window,
    /// The number of members to skip at the start of the window. The `take` members after them are kept.
    skip: u64,
    take: u64,
    skipped: u64,
    /// The rows of the members that were kept, and the key's expiry rows.
    rows: Object,
    /// The latest expiry row of each generation that an owner has reported with a list of members.
    listed_expiries: BTreeMap<Path, Row>,
    /// The summary on which the replies to the latest read agree.
    summary: Option<Summary>,
    kept: BTreeSet<Bytes>,
    kept_bytes: usize,
    stride: u64,
    /// The number of reads so far that listed or sampled members. Each one doubles the minimum size of the next.
    pages: u32,
}

impl RangeWalk {
    /// Starts a walk, or returns `None` if `op` needs none. The walk first tries to read the set whole, if it has fewer
    /// than `whole_max` members.
    pub(super) fn new(op: &SortedOp, whole_max: u32) -> Option<Self> {
        let (mut first_step, mut range, mut reverse) = (WalkStage::Count, Range::ALL, false);
        let mut borders = None;
        let (skip, take) = match *op {
            SortedOp::Range { ref selection } | SortedOp::RemoveRange { ref selection, .. } => {
                let extent = extent(selection);
                borders = Borders::of(selection).filter(|_| extent.is_none());
                let (is_reversed, skip, take) = extent.unwrap_or_default();
                (range, reverse) = (selection.range.clone(), is_reversed);
                (skip, take)
            }
            SortedOp::Count { range: ref counted } => {
                range = counted.clone();
                (u64::MAX, 0)
            }
            SortedOp::Rank { ref member, reverse: is_reversed } => {
                (first_step, reverse) = (WalkStage::Member(sorted::field(member)), is_reversed);
                (u64::MAX, 0)
            }
            SortedOp::Pick { count, seed } => {
                let start = mix64(seed) % PLACES;
                first_step = WalkStage::Sample { start, from: start, has_wrapped: false };
                (0, u64::from(count).max((u64::from(count) * 2).clamp(SAMPLE_MIN, MEMBERS_MAX / 2)))
            }
            _ => return None,
        };
        // A write keeps the higher limit, because it needs two phases and the key lock for a set that it does not read whole.
        let is_bounded = matches!(op, SortedOp::Range { .. }) && borders.is_none();
        let needed = if is_bounded { skip.saturating_add(take).saturating_mul(2).max(WHOLE_MIN) } else { u64::MAX };
        let whole_max = needed.min(whole_max.into()) as u32;
        let (after, before, expired) = (None, None, Expired::default());
        Some(Self {
            op: op.clone(),
            borders,
            step: WalkStage::Whole(whole_max),
            first_step,
            window: Window { range, reverse, after, before, expired, limit: 0, counts_only: false },
            skip,
            take,
            skipped: 0,
            rows: Object::default(),
            listed_expiries: BTreeMap::new(),
            summary: None,
            kept: BTreeSet::new(),
            kept_bytes: 0,
            stride: STRIDE_MAX,
            pages: 0,
        })
    }

    /// Starts over, without trying to read the set whole.
    pub fn start_large(&mut self) {
        self.borders.iter_mut().for_each(|borders| borders.found.clear());
        self.start_pass();
    }

    fn start_pass(&mut self) {
        (self.window.after, self.window.before) = (None, None);
        if let Some(borders) = &mut self.borders {
            (self.skip, self.take) = borders.next_pass(&mut self.window);
        }
        (self.skipped, self.kept_bytes, self.pages) = (0, 0, 0);
        self.rows.rows.clear();
        self.kept.clear();
        self.step = if self.first_step == WalkStage::Count { self.count_or_list() } else { self.first_step.clone() };
    }

    fn count_or_list(&self) -> WalkStage {
        if self.skip - self.skipped > SKIPS_LISTED { WalkStage::Count } else { WalkStage::List }
    }

    /// Returns true if the next read counts or lists members in score order. Its replies go to [`RangeWalk::compare`].
    pub fn reads_window(&self) -> bool {
        matches!(self.step, WalkStage::Count | WalkStage::List)
    }

    /// Returns the limit on the members of the next read, if that tries to fetch the whole set.
    pub fn whole_limit(&self) -> Option<u32> {
        if let WalkStage::Whole(limit) = self.step { Some(limit) } else { None }
    }

    /// Returns true if the next read only counts members, so the walk has not selected any yet.
    pub fn is_counting(&self) -> bool {
        self.step == WalkStage::Count
    }

    pub fn selected(&self) -> usize {
        self.kept.len()
    }

    pub fn expired(&self) -> &Expired {
        &self.window.expired
    }

    /// Returns the rows to read next.
    pub fn scope(&self) -> Scope {
        let page = |from, upto, limit| Scope::Page { of: Collection::Fields, from, upto, limit };
        let window = |limit: u64, counts_only| Window { limit: limit as u32, counts_only, ..self.window.clone() };
        let to_skip = self.skip - self.skipped;
        let to_take = self.take.saturating_sub(self.kept.len() as u64);
        let wanted = to_skip.min(STRIDE_MIN).saturating_add(to_take).max(1 << self.pages.min(16));
        match &self.step {
            WalkStage::Whole(limit) => page(0, None, *limit),
            WalkStage::Member(field) => Scope::Fields(vec![field.clone()]),
            WalkStage::Count => window(to_skip.min(self.stride), true).scope(),
            WalkStage::List => window(wanted.min(LISTED_MAX), false).scope(),
            WalkStage::Verify { fields, .. } => Scope::Fields(fields.clone()),
            WalkStage::Sample { start, from, has_wrapped } => {
                page(*from, has_wrapped.then_some(*start), wanted.min(PAGE_PLACES.into()) as u32)
            }
        }
    }

    /// Compares the owners' replies to a read in score order. Returns their rows for [`RangeWalk::absorb`] if
    /// the replies agree, and no `hinted` write or retried increment needs merging. Otherwise prepares another read.
    pub fn compare(&mut self, replies: Vec<(Object, Option<Box<Description>>)>, hinted: &[Delta]) -> Option<Object> {
        // A write always reads its members by name, because that read also finds an earlier attempt of the write.
        let may_trust = self.op.access() == Access::Read || self.is_counting();
        let agree = hinted.is_empty() && !replies.is_empty() && replies.windows(2).all(|two| two[0] == two[1]);
        let (mut replies, descriptions): (Vec<_>, Vec<_>) = replies.into_iter().unzip();
        let mut summaries = descriptions.iter().flatten().filter_map(|description| description.summary());
        // Only a merged read detects a retried increment that counts twice.
        if agree && may_trust && replies[0].counted_beside().is_empty() {
            self.summary = summaries.next().cloned();
            return replies.pop();
        }
        if self.step == WalkStage::Count {
            if self.stride == STRIDE_MIN {
                self.step = WalkStage::List;
            }
            self.stride = (self.stride / 8).max(STRIDE_MIN);
            return None;
        }
        for (path, row) in replies.iter().flat_map(|reply| reply.of(Component::Deadline)) {
            let latest = self.listed_expiries.remove(path).into_iter().fold(row.clone(), Row::joined);
            self.listed_expiries.insert(path.clone(), latest);
        }
        let ends = summaries.filter_map(|summary| summary.end.clone());
        let end = self.window.earliest(ends);
        let mut fields: BTreeSet<Bytes> = replies.iter().flat_map(sorted::fields).collect_tree();
        let effects = hinted.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects);
        let written = effects.filter_map(|effect| effect.path.field());
        fields.extend(written.filter(|field| Type::of_field(field) == Type::SortedSet));
        self.step = WalkStage::Verify { fields: fields.into_iter().collect(), end };
        None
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
        let expired = self.expired_generations(evaluated, wall_ms);
        let is_outdated = std::mem::replace(&mut self.window.expired, expired) != self.window.expired;
        self.rows.rows.extend(rows.of(Component::Deadline).map(|(path, row)| (path.clone(), row.clone())));
        let (summary, was_counting) = (self.summary.take(), self.is_counting());
        let is_done = match self.step.clone() {
            WalkStage::Whole(_) if next.is_none() => {
                return Ok(Progress::Done { rows: rows.clone(), skipped: 0, narrowed: None });
            }
            WalkStage::Whole(_) => {
                self.start_large();
                false
            }
            WalkStage::Member(field) => {
                self.window.before = sorted::position(evaluated, &field, wall_ms);
                self.keep(rows, field);
                self.step = WalkStage::Count;
                self.window.before.is_none()
            }
            WalkStage::Sample { start, has_wrapped, .. } => {
                let members = sorted::positions(evaluated, wall_ms);
                if members.is_empty() && self.kept.is_empty() && ROWS.has_foreign(evaluated, wall_ms) {
                    return Ok(Progress::Done { rows: rows.clone(), skipped: 0, narrowed: None });
                }
                members.iter().for_each(|position| self.keep(rows, sorted::field(&position.member)));
                self.pages += 1;
                self.step =
                    WalkStage::Sample { start, from: next.unwrap_or(0), has_wrapped: has_wrapped || next.is_none() };
                self.kept.len() as u64 >= self.take || has_wrapped && next.is_none_or(|next| next >= start)
            }
            // The owners evaluated the scores with the wrong generations.
            _ if is_outdated => {
                self.start_large();
                false
            }
            WalkStage::Count => {
                let Summary { count, end, .. } = summary.ok_or_else(missing_summary)?;
                self.skipped = self.skip.min(self.skipped + count);
                self.stride = (self.stride * 2).min(STRIDE_MAX);
                self.advance(end)
            }
            WalkStage::List => self.take_members(rows, evaluated, summary.ok_or_else(missing_summary)?.end, wall_ms),
            WalkStage::Verify { end, .. } => self.take_members(rows, evaluated, end, wall_ms),
        };
        if self.kept.len() as u64 > MEMBERS_MAX || self.kept_bytes > BYTES_MAX {
            return Err(RequestError::CollectionTooLarge { entries: MEMBERS_MAX, bytes: BYTES_MAX as u64 });
        }
        Ok(if is_done { self.finish(was_counting, evaluated, wall_ms) } else { Progress::Continues })
    }

    /// Returns the list of the generations that the owners must ignore when they order the members.
    ///
    /// The `merged` rows lack an expiry that an abridged read has left out, or that one owner has already collected. An owner
    /// may still add the increments of that generation to a score, and would list the member in the wrong place.
    fn expired_generations(&self, merged: &Object, wall_ms: u64) -> Expired {
        if self.listed_expiries.is_empty() {
            return Expired::of(merged, wall_ms, |_| true);
        }
        let mut expiries = Object { rows: self.listed_expiries.clone() };
        expiries.rows.extend(merged.of(Component::Deadline).map(|(path, row)| (path.clone(), row.clone())));
        Expired::of(&expiries, wall_ms, |_| true)
    }

    /// Ends a pass through the set. `was_counting` is true if its last read, `evaluated`, only counted members.
    fn finish(&mut self, was_counting: bool, evaluated: &Object, wall_ms: u64) -> Progress {
        if let Some(borders) = self.borders.as_mut().filter(|borders| borders.found.len() < borders.ranks.len()) {
            borders.found.push(self.kept.first().and_then(|field| sorted::position(evaluated, field, wall_ms)));
            self.start_pass();
            return Progress::Continues;
        }
        // Even a write that selects nothing needs a read by name, to find its earlier attempt.
        if was_counting && self.op.access() != Access::Read {
            self.step = WalkStage::Verify { fields: Vec::new(), end: None };
            return Progress::Continues;
        }
        Progress::Done { rows: std::mem::take(&mut self.rows), skipped: self.skipped, narrowed: narrowed(&self.op) }
    }

    /// Skips or keeps the members of the window up to `end`. Returns true if the walk is complete.
    fn take_members(&mut self, rows: &Object, evaluated: &Object, end: Option<Position>, wall_ms: u64) -> bool {
        let mut members = sorted::positions(evaluated, wall_ms);
        members.retain(|position| self.window.contains(position, end.as_ref()));
        self.window.sort(&mut members);
        for position in members {
            if self.skipped < self.skip {
                self.skipped += 1;
            } else if (self.kept.len() as u64) < self.take {
                self.keep(rows, sorted::field(&position.member));
            }
        }
        self.pages += 1;
        self.advance(end)
    }

    /// Moves the window past `end`. Returns true if the walk is complete.
    fn advance(&mut self, end: Option<Position>) -> bool {
        self.window.after = end;
        self.step = self.count_or_list();
        self.window.after.is_none() || self.skipped == self.skip && self.kept.len() as u64 >= self.take
    }

    /// Keeps the rows of one member. A member whose score changes during the walk is kept as it was seen first.
    fn keep(&mut self, rows: &Object, field: Bytes) {
        if !self.kept.insert(field.clone()) {
            return;
        }
        self.kept_bytes += field.len();
        let written = rows.rows.get_key_value(&Path::new(Component::Field, field.clone()));
        let own = written.into_iter().chain(rows.counts_of(&field));
        self.rows.rows.extend(own.map(|(path, row)| (path.clone(), row.clone())));
    }
}

fn missing_summary() -> RequestError {
    RequestError::Protocol("an owner answered a read of a sorted set without a summary".into())
}

/// Returns the selected members as `(reverse, skip, take)`: whether to read in descending order, how many leading
/// members are only counted, and how many are read after those. Returns `None` if that depends on the size of the set.
fn extent(selection: &Selection) -> Option<(bool, u64, u64)> {
    let Selection { reverse, offset, limit, .. } = *selection;
    match selection.range {
        Range::Rank(0.., -1..) | Range::Score(..) | Range::Name(..) => {
            let ranks = selection.ranks(u64::MAX);
            Some((reverse, ranks.start, ranks.end - ranks.start))
        }
        Range::Rank(start, stop) if start <= 0 && stop < 0 && offset == 0 && limit.is_none() => {
            let skip = stop.unsigned_abs() - 1;
            Some((!reverse, skip, if start == 0 { u64::MAX } else { start.unsigned_abs().saturating_sub(skip) }))
        }
        Range::Rank(..) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Dot, Incarnation};
    use crate::data::row::{Generation, Put};

    const GENERATION: Generation = Generation(5);

    fn expiry(counter: u64, at_ms: u64) -> Object {
        let incarnation = Incarnation(1);
        let put = Put::Deadline { stamp: Stamp { hlc: Hlc(counter), incarnation }, at_ms: Some(at_ms) };
        Object::new([(Path::deadline(GENERATION), Row::born(put, Dot { incarnation, counter }, &[]))])
    }

    #[test]
    fn a_walk_starts_over_if_only_the_lists_show_that_a_generation_has_expired() {
        let (passed, extended, none) = (|| expiry(1, 100), || expiry(2, 10_000), Object::default);
        // The lists of two owners, the merged rows of their members, and whether the generation has expired.
        for (case, (lists, merged, has_expired)) in [
            ([passed(), none()], none(), true),
            ([passed(), extended()], none(), false),
            ([extended(), passed()], none(), false),
            ([passed(), none()], extended(), false),
        ]
        .into_iter()
        .enumerate()
        {
            let mut walk = RangeWalk::new(&SortedOp::Range { selection: Selection::highest(2) }, 256).unwrap();
            walk.start_large();
            assert!(walk.compare(lists.map(|list| (list, None)).into(), &[]).is_none());
            let continues = matches!(walk.absorb(&merged, &merged, None, 1_000), Ok(Progress::Continues));
            assert_eq!((continues, walk.expired().contains(&GENERATION)), (has_expired, has_expired), "case {case}");
        }
    }
}
