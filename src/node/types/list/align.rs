//! Makes the owners' replies to a read of a list cover the same elements, so that the ordinary merge applies.
//!
//! A reply shows nothing beyond its end, so in general the merge must stop at the earliest end. But an owner that has
//! missed a million pops lists only popped elements, and a reader would have to step through them all. The *base* is the
//! reply whose causal context lacks the fewest dots. Another reply is *explained* if all that it could add to the base is
//! known: the base covers its context, both hold the same list, or it has reported its changes. An explained reply is
//! continued with the base's rows, so it does not shorten the merge.

use std::collections::BTreeSet;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::list::End;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::path::{Component, Path};
use crate::data::row::Generation;
use crate::data::section::Section;
use crate::node::types::walk::OwnerReply;
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::stretch::{Change, Outline, Stretch};

/// The extent of the merged replies.
#[derive(Debug)]
pub(crate) struct Aligned {
    /// The replies cover the list up to and including this ID; `None` if they reach the other end.
    pub end: Option<Bytes>,
    /// The number of elements in the base's stretch.
    pub count: u64,
    /// The number of the list's elements that the replies do not cover.
    pub unlisted: u64,
    /// True if no reply or hint can add anything to the base. Otherwise `count` and `unlisted` are estimates.
    pub is_exact: bool,
    /// The causal context of the base, if the replies differed.
    pub context: Option<Context>,
}

impl Aligned {
    /// Describes replies that are all equal.
    fn agreed(Outline { length, count, end, .. }: Outline) -> Self {
        Self { end, count, unlisted: length.saturating_sub(count), is_exact: true, context: None }
    }
}

/// What a walk remembers about the replies of a phase until they are merged.
#[derive(Debug, Default)]
pub(crate) struct Aligner {
    pub aligned: Option<Aligned>,
    /// The expiry rows of the aligned replies, before their merge.
    reported: Object,
}

impl Aligner {
    pub fn agree(&mut self, description: Option<Description>) {
        self.aligned =
            if let Some(Description::Outline(outline)) = description { Some(Aligned::agreed(outline)) } else { None };
    }

    pub fn align(&mut self, stretch: &Stretch, replies: Vec<OwnerReply>, hinted: &[Delta]) {
        let rows = replies.iter().flat_map(|(rows, ..)| rows.iter());
        let expiries = rows.filter(|(path, _)| path.component == Component::Deadline);
        self.reported = Object::new(expiries.map(|(path, row)| (path.clone(), row.clone())));
        self.aligned = align(stretch, replies, hinted);
    }

    /// Returns the extent of the merged `rows`, and the generations that their read should have listed as expired.
    pub fn take(
        &mut self,
        rows: &Object,
        evaluated: &Object,
        wall_ms: u64,
    ) -> Result<(Aligned, Expired), RequestError> {
        let Some(aligned) = self.aligned.take() else {
            return Err(RequestError::Protocol("an owner answered a read of a list without an outline".into()));
        };
        // The merge drops a generation that one owner has garbage-collected, but another owner may still count it.
        let is_collected = |generation| generation != Generation(0) && rows.expiry(generation).is_none();
        let collected = Expired::of(&std::mem::take(&mut self.reported), wall_ms, is_collected);
        Ok((aligned, collected.joined(Expired::of(evaluated, wall_ms, |_| true))))
    }
}

/// Leaves each reply with its expiry rows, its named rows and the elements of one common range. Returns `None`, and leaves no elements,
/// if there is no reply or one lacks its outline.
fn align(stretch: &Stretch, mut replies: Vec<OwnerReply>, hinted: &[Delta]) -> Option<Aligned> {
    let aligned = extend(stretch, &mut replies, hinted);
    let end = aligned.as_ref().filter(|_| !stretch.counts_only).map(|aligned| aligned.end.as_ref());
    for (rows, ..) in replies {
        rows.retain(|path, _| {
            path.component == Component::Deadline
                || end.is_some_and(|end| is_in(stretch, path, end) || stretch.part.is_named(path))
        });
    }
    aligned
}

fn is_in(stretch: &Stretch, path: &Path, end: Option<&Bytes>) -> bool {
    stretch.part.section.name_at(path).is_some_and(|id| stretch.contains(&id, end))
}

/// Continues the explained replies with the rows of the base.
fn extend(stretch: &Stretch, replies: &mut [OwnerReply], hinted: &[Delta]) -> Option<Aligned> {
    let outlines: SmallVec<[&Outline; 3]> = replies.iter().map(|reply| reply.2?.outline()).collect::<Option<_>>()?;
    let mut all = Context::default();
    replies.iter().for_each(|(_, context, _)| all.join(context));
    // An owner that lacks an expiry row or a marker counts elements that are not live.
    let rules =
        replies.iter().flat_map(|(rows, ..)| rows.iter().take_while(|(path, _)| path.component <= Component::Deadline));
    let rules: Vec<_> = rules.flat_map(|(_, row)| row.dots()).collect();
    // A replica that answers alone gives no causal context.
    let has_rule =
        |at: usize, dot: Dot| replies[at].1.contains(dot) || replies[at].0.values().any(|row| row.holds(dot));
    let lacks_rules =
        SmallVec::<[bool; 8]>::from_iter((0..replies.len()).map(|at| !rules.iter().all(|dot| has_rule(at, *dot))));
    let at = (0..replies.len()).min_by_key(|at| (lacks_rules[*at], replies[*at].1.lacks(&all)))?;
    let (base, known) = (outlines[at], replies[at].1);
    let base_rows = (replies.len() > 1).then(|| replies[at].0.clone());
    let are_changes_complete = stretch.since.as_ref().is_some_and(|since| known.covers(since));
    let (mut changes, mut ends) =
        (hinted_changes(&stretch.part.section, hinted), SmallVec::from_buf([base.end.clone()]));
    for ((rows, context, _), outline) in replies.iter_mut().zip(&outlines) {
        let is_same = outline.digest == base.digest && !stretch.part.section.indexes_only_names();
        let own = match &outline.changes {
            Some(own) if are_changes_complete => &own[..],
            _ if is_same || known.covers(context) => &[],
            _ => {
                ends.push(outline.end.clone());
                continue;
            }
        };
        let changed: BTreeSet<Path> = own.iter().map(|change| stretch.part.section.path(&change.id)).collect_tree();
        for (path, row) in base_rows.iter().flatten().filter(|(path, _)| path.component == Component::Field) {
            if !is_in(stretch, path, outline.end.as_ref()) && !changed.contains(path) && !stretch.part.is_named(path) {
                rows.insert(path.clone(), row.clone());
            }
        }
        changes.extend_from_slice(own);
    }
    changes.retain(|change| !known.contains(change.dot));

    let is_exact = ends.len() == 1 && changes.is_empty() && !lacks_rules[at];
    let ends = ends.into_iter().flatten();
    let end = if stretch.from == End::Left { ends.min() } else { ends.max() };
    // Several nodes may report one change, or may each have removed one element.
    let outside = changes.iter().filter(|change| !stretch.contains(&change.id, end.as_ref()));
    let distinct: BTreeSet<(&Bytes, i8)> = outside.map(|change| (&change.id, change.growth)).collect_tree();
    let growth: i64 = distinct.into_iter().map(|(_, growth)| i64::from(growth)).sum();
    let listed = replies[at].0.keys().filter(|path| is_in(stretch, path, end.as_ref())).count();
    let unlisted = base.length.saturating_add_signed(growth - listed as i64);
    Some(Aligned { end, count: base.count, unlisted, is_exact, context: (!is_exact).then(|| known.clone()) })
}

fn hinted_changes(section: &Section, hinted: &[Delta]) -> Vec<Change> {
    let mut changes = Vec::new();
    for mutation in hinted.iter().flat_map(|delta| &delta.mutations) {
        for effect in &mutation.effects {
            let change = |id| Change::new(mutation.dot, id, effect.put.is_some(), effect.removed());
            changes.extend(section.name_at(&effect.path).map(change));
        }
    }
    changes
}
