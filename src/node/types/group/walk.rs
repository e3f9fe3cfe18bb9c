//! Runs the read phases of a group's operation, and makes the owners' replies cover the same rows.

use std::collections::BTreeSet;
use std::mem::take;

use bytes::Bytes;

use super::rows::{Decided, Page};
use super::survey::Surveyed;
use super::task::{LAST_ENTRY, Next, Task, Wanted};
use crate::data::collect::CollectTree;
use crate::data::list::End;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::path::Component;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::StreamId;
use crate::data::stream_group::{DELIVERED_MAX, GroupAction as Action, GroupOp};
use crate::node::types::list::align::{Aligned, Aligner};
use crate::node::types::list::walk::LISTED_MAX;
use crate::node::types::stream::walk::Listed;
use crate::node::types::walk::{Narrowed, OwnerReply, Progress, WalkLimits};
use crate::wire::indexed::Description;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::group::{Lookup, Report};
use crate::wire::indexed::holdings::{Holdings, Survey};
use crate::wire::indexed::stretch::{Part, Stretch};
use crate::wire::message::Scope;

/// A scan for one consumer's entries lists at least this many of the group at a time.
const SCANNED_MIN: u64 = 256;
/// An owner that has not indexed a group after this many surveys keeps losing its index.
const UNFINISHED_MAX: u16 = 1_024;

#[derive(Debug)]
enum Phase {
    Stretch(Stretch),
    Lookup(Lookup),
    Survey(Survey),
    /// Reads the pending entries that a survey has named, as further fields of a stretch.
    Named(Stretch, Listed),
}

impl Phase {
    fn new(task @ Task { op, ids, .. }: &Task, wanted: Wanted, expired: &Expired) -> Self {
        let (group, consumer) = (op.group.clone(), op.consumer().cloned());
        let (ids, limit, cursor) = match wanted {
            Wanted::Ids => (ids.iter().copied().take(LISTED_MAX as usize).collect(), 0, None),
            Wanted::New(cursor, limit) => (Vec::new(), limit.clamp(1, DELIVERED_MAX), cursor),
            Wanted::Rows { section, from, after, limit } => {
                let limit = limit.clamp(1, LISTED_MAX) as u32;
                return Self::Stretch(Stretch { from, after, limit, ..Self::stretch(op, section, expired) });
            }
            Wanted::Held { after, limit } => {
                let (consumer, after) = (task.holder().cloned(), after.as_deref().and_then(StreamId::from_bytes));
                return Self::Survey(Survey { group, consumer, after, limit });
            }
        };
        Self::Lookup(Lookup { group, consumer, ids, limit, cursor })
    }

    /// Returns the read of the first row of `section`, with the rows of the group and its consumer.
    fn stretch(op: &GroupOp, section: Section, expired: &Expired) -> Stretch {
        // The names must be sorted.
        let mut names = Vec::from_iter(op.consumer().map(|name| Section::consumers(&op.group).field(name)));
        names.extend([Section::GROUPS.field(&op.group), Section::HEAD.field(&[])]);
        let (part, expired) = (Part { section, until: None, names }, expired.clone());
        Stretch { from: End::Left, after: None, limit: 1, counts_only: false, expired, since: None, part }
    }
}

/// The progress of one request through a group's rows.
#[derive(Debug)]
pub(crate) struct GroupWalk {
    task: Task,
    phase: Phase,
    aligner: Aligner,
    report: Option<Report>,
    surveyed: Option<Surveyed>,
    /// The number of surveys that have found an owner still indexing the group.
    unfinished: u16,
    /// True once a later phase relies on a survey.
    has_surveyed: bool,
    expired: Expired,
    /// The placement and start ID of the group in the previous phase, if there was one. Both are zero without a group.
    placement: Option<(u64, StreamId)>,
}

impl GroupWalk {
    pub(super) fn new(op: &GroupOp, limits: WalkLimits) -> Self {
        let task = Task::new(op.clone(), limits);
        let phase = Phase::new(&task, task.first_read(), &Expired::default());
        let (aligner, report, surveyed, expired) = Default::default();
        Self { task, phase, aligner, report, surveyed, unfinished: 0, has_surveyed: false, expired, placement: None }
    }

    pub fn scope(&self) -> Scope {
        match &self.phase {
            Phase::Stretch(stretch) | Phase::Named(stretch, _) => stretch.scope(),
            Phase::Survey(survey) => survey.scope(),
            Phase::Lookup(lookup) => lookup.scope(),
        }
    }

    pub fn expired(&self) -> &Expired {
        &self.expired
    }

    pub fn has_progress(&self) -> bool {
        self.placement.is_some() || self.has_surveyed
    }

    pub fn agree(&mut self, description: Option<Description>) {
        (self.report, self.surveyed) = (None, None);
        match description {
            Some(Description::Report(report)) => self.report = Some(report),
            Some(Description::Holdings(holdings)) => self.surveyed = Some(Surveyed::agreed(holdings)),
            other => self.aligner.agree(other),
        }
    }

    /// Drops every value that some owner may have left out, because the merge would take it for removed.
    pub fn align(&mut self, replies: Vec<OwnerReply>, hinted: &[Delta]) {
        let lookup = match &self.phase {
            Phase::Stretch(stretch) | Phase::Named(stretch, _) => return self.aligner.align(stretch, replies, hinted),
            Phase::Survey(_) => return self.surveyed = Surveyed::among(replies, hinted),
            Phase::Lookup(lookup) => lookup,
        };
        let reports: Option<Vec<Report>> = replies.iter().map(|reply| reply.2?.report().cloned()).collect();
        let report = reports.and_then(|reports| reports.into_iter().reduce(Report::joined));
        let answered = report.as_ref().map_or(0, |report| report.answered as usize);
        let answered: BTreeSet<StreamId> = lookup.ids.iter().copied().take(answered).collect_tree();
        let listing = report.as_ref().and_then(|report| Some((report, report.cursor.as_ref()?)));
        let pending = Section::pending(&lookup.group);
        for (rows, ..) in replies {
            rows.retain(|path, row| {
                let Row::Field(values) = row else { return path.component == Component::Deadline };
                let name = Section::ENTRIES.name_at(path).or_else(|| pending.name_at(path));
                let Some(id) = name.as_deref().and_then(StreamId::from_bytes) else { return true };
                values.retain(|value| match listing {
                    Some((report, cursor)) => cursor.is_new(value.dot, id) && report.reaches(value.dot),
                    None => answered.contains(&id),
                });
                !values.is_empty()
            });
        }
        self.report = report;
    }

    /// Advances the walk with the merged `rows` of a read phase. `evaluated` has their expiries as they apply.
    pub fn absorb(&mut self, rows: &Object, evaluated: &Object, wall_ms: u64) -> Result<Progress, RequestError> {
        let page = Page { object: evaluated, wall_ms };
        if let Phase::Survey(survey) = &self.phase {
            self.phase = self.after_survey(survey.clone(), &page)?;
            return Ok(Progress::Continues);
        }
        let next = self.advance(rows, &page)?;
        let Task { op, read, changes, group, delivery, .. } = &mut self.task;
        read.rows.extend(rows.of(Component::Deadline).map(|(path, row)| (path.clone(), row.clone())));
        match next {
            Next::Read(wanted) => {
                self.phase = Phase::new(&self.task, wanted, &self.expired);
                Ok(Progress::Continues)
            }
            Next::Done(reply) => {
                // A write without effect repeats the removals that the last phase has shown, and needs their successors.
                for (path, row) in rows.of(Component::Field) {
                    read.rows.entry(path.clone()).or_insert_with(|| row.clone());
                }
                let group = group.take().map(|group| (Section::GROUPS.path(&op.group), group));
                let spared = take(&mut delivery.spared);
                let decided = Decided { reply: Reply::from(reply), changes: take(changes), group, spared };
                Ok(Progress::Done { rows: take(read), skipped: 0, narrowed: Some(Narrowed::Group(Box::new(decided))) })
            }
        }
    }

    /// Returns the phase that uses the answer to a survey, or that scans the group if no answer holds.
    fn after_survey(&mut self, survey: Survey, page: &Page) -> Result<Phase, RequestError> {
        let (section, surveyed) = (Section::pending(&survey.group), self.surveyed.take());
        let wanted = match surveyed.filter(|it| it.is_live(page.object, page.wall_ms)).map(|it| it.holdings) {
            Some(Holdings { is_unfinished: true, .. }) if self.unfinished < UNFINISHED_MAX => {
                self.unfinished += 1;
                return Ok(Phase::Survey(survey));
            }
            None | Some(Holdings { is_unfinished: true, .. }) => {
                let (after, limit) = (survey.after.map(StreamId::to_bytes), survey.limit.max(SCANNED_MIN));
                Wanted::Rows { section, from: End::Left, after, limit }
            }
            Some(counts) if survey.consumer.is_none() => self.task.take_counts(counts)?,
            Some(Holdings { ids, has_more, .. }) => {
                self.has_surveyed = true;
                let names = Vec::from_iter(ids.into_iter().map(StreamId::to_bytes));
                let mut stretch = Phase::stretch(&self.task.op, Section::HEAD, &self.expired);
                stretch.part.names.extend(names.iter().map(|name| section.field(name)));
                return Ok(Phase::Named(stretch, Listed { names, has_more, ..Listed::default() }));
            }
        };
        Ok(Phase::new(&self.task, wanted, &self.expired))
    }

    fn advance(&mut self, rows: &Object, page: &Page) -> Result<Next, RequestError> {
        let group = page.group(&self.task.op.group);
        let placement = group.as_ref().map(|group| (group.placed, group.cursor.start)).unwrap_or_default();
        if self.placement.replace(placement).is_some_and(|before| before != placement) {
            self.task = Task::new(self.task.op.clone(), self.task.limits);
            return Ok(Next::Read(self.task.first_read()));
        }
        // The last entry and the head then show whether the stream is missing too.
        let lacks_group = group.is_none() && !matches!(self.task.op.action, Action::Create { .. } | Action::Groups);
        if lacks_group && !matches!(self.phase, Phase::Stretch(Stretch { from: End::Right, .. })) {
            return Ok(Next::Read(LAST_ENTRY));
        }
        let stretch = match &self.phase {
            Phase::Stretch(stretch) => stretch,
            Phase::Survey(_) => unreachable!("a survey has no rows of the group"),
            Phase::Named(_, listed) => {
                let (after, limit) = (listed.names.last().cloned(), 4 * listed.names.len() as u64);
                let rest = listed.has_more.then_some(Wanted::Held { after, limit });
                return self.task.take_rows(page, &Section::pending(&self.task.op.group), listed, rest);
            }
            Phase::Lookup(lookup) => {
                let Some(report) = self.report.take() else {
                    return Err(RequestError::Protocol("an owner answered a read of a group without a report".into()));
                };
                return match lookup.limit {
                    0 => self.task.take_ids(page, group.unwrap_or_default(), &report),
                    _ => Ok(self.task.take_new(page, group.unwrap_or_default(), lookup, report)),
                };
            }
        };
        let (Aligned { end, unlisted, is_exact, .. }, expired) = self.aligner.take(rows, page.object, page.wall_ms)?;
        let (section, from, limit) = (&stretch.part.section, stretch.from, u64::from(stretch.limit));
        let beyond = |after, limit| Wanted::Rows { section: section.clone(), from, after, limit };
        if expired != self.expired {
            // The owners have read the wrong generations.
            self.expired = expired;
            return Ok(Next::Read(beyond(stretch.after.clone(), limit)));
        }
        let live =
            page.object.of(Component::Field).filter(|(_, row)| page.object.register_in(row, page.wall_ms).is_some());
        let mut names: Vec<Bytes> = live.filter_map(|(path, _)| section.name_at(path)).collect();
        names.retain(|name| stretch.contains(name, end.as_ref()));
        if from == End::Right {
            names.reverse();
        }
        let length = names.len() as u64 + if stretch.after.is_none() && end.is_none() { 0 } else { unlisted };
        let listed = Listed { names, length, is_exact, has_more: end.is_some() };
        match end.map(|end| beyond(Some(end), 4 * limit)) {
            Some(rest) if listed.names.is_empty() => Ok(Next::Read(rest)),
            _ if from == End::Right => Ok(self.task.take_last_entry(page, group, &listed)),
            rest => self.task.take_rows(page, section, &listed, rest),
        }
    }
}
