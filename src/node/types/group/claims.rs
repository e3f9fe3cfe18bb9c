//! Works on pending entries by ID: claims, repeated reads and imports.

use std::mem::take;

use bytes::Bytes;

use super::delivery::pass_listed;
use super::rows::{Group, Page, PendingRow, decode};
use super::task::{Next, Task, Wanted};
use crate::data::id::Dot;
use crate::data::op::RequestError;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::{self, Entry, StreamId};
use crate::data::stream_group::{Claim, ClaimTime, DELIVERED_MAX, GroupAction as Action, GroupReply, Pending};
use crate::wire::codec;
use crate::wire::indexed::group::Report;

/// The reply of a delivery or claim so far.
#[derive(Debug, Default)]
pub(super) struct Handout {
    pub entries: Vec<Entry>,
    deleted: Vec<StreamId>,
    next: StreamId,
    /// The number of selected pending entries that will count toward `COUNT`.
    eligible: u64,
}

impl Task {
    /// Selects the pending entries that a `Reread` or an `AutoClaim` looks up. Returns true if it needs no further ones.
    pub fn select_pending(&mut self, rows: impl Iterator<Item = (StreamId, PendingRow)>, wall_ms: u64) -> bool {
        for (id, row) in rows {
            let selected = self.ids.len() as u64;
            match &self.op.action {
                Action::AutoClaim { claim, count, .. } => {
                    if self.handout.eligible.max(selected / 10) >= DELIVERED_MAX.min(*count) {
                        self.handout.next = id;
                        return true;
                    }
                    // Redis also drops a deleted entry that is not idle.
                    self.ids.push_back(id);
                    self.handout.eligible += u64::from(row.is_idle(claim.min_idle_ms, wall_ms));
                }
                Action::Reread { consumer, count, .. } if selected < DELIVERED_MAX.min(*count) => {
                    self.ids.extend((row.consumer == *consumer).then_some(id));
                }
                _ => return true,
            }
        }
        matches!(self.op.action, Action::Reread { count, .. } if self.ids.len() as u64 >= DELIVERED_MAX.min(count))
    }

    /// Continues after a read of [`Wanted::Ids`].
    pub fn take_ids(&mut self, page: &Page, mut group: Group, report: &Report) -> Result<Next, RequestError> {
        let action = self.op.action.clone();
        for _ in 0..report.answered {
            let Some(id) = self.ids.pop_front() else { break };
            let (path, done) = (self.pending_path(id), self.handout.entries.len() + self.handout.deleted.len());
            let goes_on = match &action {
                Action::Claim { claim, .. } => self.claim(page, report, id, claim)?,
                Action::AutoClaim { claim, count, .. } => {
                    *count > done as u64 && self.claim(page, report, id, claim)?
                }
                Action::Reread { consumer, .. } => {
                    self.claim(page, report, id, &Claim { consumer: consumer.clone(), ..Claim::default() })?
                }
                Action::Import { pending, .. } => {
                    let Pending { consumer, delivered_ms, deliveries, .. } =
                        pending[pending.len() - self.ids.len() - 1].clone();
                    let row = PendingRow { consumer, delivered_ms, deliveries, entry: live_dot(page, id) };
                    self.change(page, path, Some(codec::encode_revised(&row)));
                    true
                }
                _ => {
                    self.observe(page, &path);
                    self.spare_other_entries(page, report, id);
                    true
                }
            };
            if !goes_on {
                self.ids.clear();
                self.handout.next = if matches!(action, Action::AutoClaim { .. }) { id } else { StreamId::MIN };
            }
        }
        Ok(match action {
            _ if !self.ids.is_empty() => Next::Read(Wanted::Ids),
            Action::Read { .. } => self.finish_delivery(page, group, report),
            Action::Reread { .. } => self.hand_out(page, true),
            Action::Claim { claim, .. } | Action::AutoClaim { claim, .. } => {
                if let Some(id) = claim.last_id.filter(|id| *id > group.last_delivered) {
                    (group.cursor.start, group.last_delivered) = (id, id);
                    self.group = Some(group);
                }
                self.hand_out(page, false)
            }
            Action::CreateConsumer { .. } => Next::Done(GroupReply::Count(self.touch_consumer(page, false).into())),
            _ => {
                // A group is being placed at `$`.
                if let Some(group) = &mut self.group {
                    pass_listed(&mut group.cursor.dots, report);
                }
                Next::Done(GroupReply::Count(1))
            }
        })
    }

    /// Keeps the other entries with a delivered entry's ID pending. Two sides of a partition can accept one explicit ID.
    fn spare_other_entries(&mut self, page: &Page, report: &Report, id: StreamId) {
        let own = self.changes.get(&self.pending_path(id)).and_then(|row| decode::<PendingRow>(row.as_deref()?)?.entry);
        let entries = page.object.rows.get(&Section::ENTRIES.path(&id.to_bytes()));
        let may_exist = |dot: Dot| !report.seen.contains(dot) || entries.is_some_and(|row| row.holds(dot));
        for value in stream::values(page.object, &Section::pending(&self.op.group), &id.to_bytes(), page.wall_ms) {
            if PendingRow::entry_of(value).is_some_and(|dot| Some(dot) != own && may_exist(dot)) {
                self.delivery.spared.push(value.dot);
            }
        }
    }

    /// Claims one entry if the options allow it. Returns false if the reply has no space for it.
    fn claim(&mut self, page: &Page, report: &Report, id: StreamId, claim: &Claim) -> Result<bool, RequestError> {
        let (path, wall_ms, entry) = (self.pending_path(id), page.wall_ms, live_dot(page, id));
        let is_reread = matches!(self.op.action, Action::Reread { .. });
        // A command may name one ID twice.
        let stored: Option<PendingRow> = match self.changes.get(&path) {
            Some(changed) => changed.as_deref().and_then(decode),
            None => page.get(&path),
        };
        let deliveries = match (stored, entry) {
            (Some(row), _) if is_reread && row.consumer != claim.consumer => return Ok(true),
            (Some(row), None) if row.entry.is_none_or(|dot| is_deleted(page, report, id, dot)) => row.deliveries,
            (Some(row), Some(_)) if row.is_idle(claim.min_idle_ms, wall_ms) => row.deliveries,
            (None, Some(_)) if claim.force => 1,
            _ => return Ok(true),
        };
        let entries = match entry {
            Some(_) if !claim.just_id => Vec::from_iter(Entry::all_at(page.object, id, wall_ms)),
            _ => vec![Entry { id, value: Bytes::new() }],
        };
        if let Err(error) = self.reserve(entries.iter().map(|entry| entry.value.len()).sum()) {
            return if matches!(self.op.action, Action::Claim { .. }) { Err(error) } else { Ok(false) };
        }
        if entry.is_some() {
            let delivered_ms = claim.time.and_then(|time| match time {
                ClaimTime::Idle(idle_ms) => wall_ms.checked_sub(idle_ms),
                ClaimTime::At(at_ms) => Some(at_ms.min(wall_ms)),
            });
            let deliveries = claim.retry_count.unwrap_or(deliveries.saturating_add(u64::from(!claim.just_id)));
            let (consumer, delivered_ms) = (claim.consumer.clone(), delivered_ms.unwrap_or(wall_ms));
            self.change(
                page,
                path,
                Some(codec::encode_revised(&PendingRow { consumer, delivered_ms, deliveries, entry })),
            );
        } else if !is_reread {
            self.change(page, path, None);
            self.handout.deleted.push(id);
            return Ok(true);
        }
        self.handout.entries.extend(entries);
        Ok(true)
    }

    /// Ends a delivery or claim. If it has no entries, it creates its consumer only with `creates_consumer`.
    pub fn hand_out(&mut self, page: &Page, creates_consumer: bool) -> Next {
        let Handout { entries, deleted, next, .. } = take(&mut self.handout);
        let is_new_consumer =
            (creates_consumer || !entries.is_empty()) && self.touch_consumer(page, !entries.is_empty());
        Next::Done(GroupReply::Delivered { entries, deleted, next, is_new_consumer })
    }
}

fn live_dot(page: &Page, id: StreamId) -> Option<Dot> {
    stream::values(page.object, &Section::ENTRIES, &id.to_bytes(), page.wall_ms).next().map(|value| value.dot)
}

/// Returns true if an entry that is not live will never be. The owners may just lack it, and a later marker may make a
/// superseded entry count again.
fn is_deleted(page: &Page, report: &Report, id: StreamId, dot: Dot) -> bool {
    let is_superseded = matches!(page.object.rows.get(&Section::ENTRIES.path(&id.to_bytes())), Some(Row::Field(values))
        if values.iter().any(|value| page.object.is_superseded(value.written())));
    report.seen.contains(dot) && !is_superseded
}
