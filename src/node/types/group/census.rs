//! Answers `XPENDING`, `XINFO CONSUMERS` and `XINFO GROUPS`.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;

use super::rows::{ConsumerRow, Group, Page, PendingRow};
use super::task::{Next, Task, Wanted};
use crate::data::op::RequestError;
use crate::data::section::Section;
use crate::data::stream::{Head, StreamId};
use crate::data::stream_group::{Consumer, GroupInfo, GroupReply, Pending};
use crate::node::types::stream::walk::Listed;
use crate::wire::indexed::holdings::Holdings;

/// A count lists this many rows, which makes it exact for a small section even while the owners differ.
const COUNTED_ROWS: u64 = 64;

/// The findings of a query so far.
#[derive(Debug, Default)]
pub(super) struct Census {
    pending: Vec<Pending>,
    consumers: BTreeMap<Bytes, Consumer>,
    ends: Option<(StreamId, StreamId)>,
    head: Option<Head>,
    length: u64,
    first_id: StreamId,
    groups: Vec<GroupInfo>,
    /// The number of `groups` whose rows have been counted.
    counted: usize,
}

impl Census {
    pub fn begin(&mut self, head: Option<Head>, last: &Listed) -> Next {
        (self.head, self.length) = (head, if last.names.is_empty() { 0 } else { last.length });
        Next::Read(Wanted::first(Section::ENTRIES, 1))
    }

    /// Returns the number of undelivered entries as Redis computes it, or `None` if deletions hide that number.
    fn lag(&self, &Group { last_delivered, entries_read, .. }: &Group) -> Option<u64> {
        let Head { last_id, entries_added, max_deleted_id } = self.head.unwrap_or_default();
        let has_holes = self.length > 0 && max_deleted_id >= self.first_id;
        match entries_read {
            _ if entries_added == 0 => Some(0),
            Some(read) if !has_holes || max_deleted_id < last_delivered => Some(entries_added.saturating_sub(read)),
            _ if last_delivered == last_id || self.length == 0 && last_delivered < last_id => Some(0),
            _ if has_holes || last_delivered > self.first_id => None,
            _ => self.length.checked_sub(u64::from(last_delivered == self.first_id)),
        }
    }
}

impl Task {
    pub fn list_pending(
        &mut self,
        rows: impl Iterator<Item = (StreamId, PendingRow)>,
        count: u64,
        rest: Option<Wanted>,
        now_ms: u64,
    ) -> Result<Next, RequestError> {
        let count = count as usize;
        for (id, PendingRow { consumer, delivered_ms, deliveries, .. }) in rows.take(count - self.census.pending.len())
        {
            self.reserve(consumer.len())?;
            self.census.pending.push(Pending { id, consumer, delivered_ms, deliveries });
        }
        Ok(match rest {
            Some(rest) if self.census.pending.len() < count => Next::Read(rest),
            _ => Next::Done(GroupReply::Pending { pending: take(&mut self.census.pending), now_ms }),
        })
    }

    fn consumer_named(&mut self, name: Bytes) -> Result<&mut Consumer, RequestError> {
        if !self.census.consumers.contains_key(&name) {
            self.reserve(name.len())?;
        }
        Ok(self.census.consumers.entry(name.clone()).or_insert(Consumer { name, ..Consumer::default() }))
    }

    pub fn count_pending(&mut self, rows: impl Iterator<Item = (StreamId, PendingRow)>) -> Result<(), RequestError> {
        for (id, row) in rows {
            self.census.ends.get_or_insert((id, id)).1 = id;
            self.consumer_named(row.consumer)?.pending += 1;
        }
        Ok(())
    }

    /// Like [`Self::count_pending`], with an owner's counts of all entries.
    pub fn take_counts(&mut self, Holdings { counts, ends, .. }: Holdings) -> Result<Wanted, RequestError> {
        self.census.ends = ends;
        for (name, count) in counts {
            self.consumer_named(name)?.pending = count;
        }
        Ok(Wanted::first(Section::consumers(&self.op.group), u64::MAX))
    }

    pub fn list_consumers(&mut self, page: &Page, listed: &Listed, rest: Option<Wanted>) -> Result<Next, RequestError> {
        let section = Section::consumers(&self.op.group);
        for name in &listed.names {
            let Some(ConsumerRow { seen_ms, active_ms }) = page.get(&section.path(name)) else { continue };
            let consumer = self.consumer_named(name.clone())?;
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
        }
        if let Some(rest) = rest {
            return Ok(Next::Read(rest));
        }
        let consumers = take(&mut self.census.consumers).into_values().collect();
        Ok(Next::Done(GroupReply::Consumers { consumers, ends: self.census.ends, now_ms: page.wall_ms }))
    }

    /// Takes the first entry, then the groups, and then the numbers of each group's pending entries and consumers.
    pub fn describe_groups(
        &mut self,
        page: &Page,
        section: &Section,
        listed: &Listed,
        rest: Option<Wanted>,
    ) -> Result<Next, RequestError> {
        if *section == Section::ENTRIES {
            self.census.first_id = listed.names.first().and_then(|name| StreamId::from_bytes(name)).unwrap_or_default();
            return Ok(Next::Read(Wanted::first(Section::GROUPS, u64::MAX)));
        } else if *section == Section::GROUPS {
            for (name, group) in listed.names.iter().filter_map(|name| Some((name.clone(), page.group(name)?))) {
                self.reserve(name.len())?;
                let (lag, Group { last_delivered, entries_read, .. }) = (self.census.lag(&group), group);
                self.census.groups.push(GroupInfo {
                    name,
                    consumers: 0,
                    pending: 0,
                    last_delivered,
                    entries_read,
                    lag,
                });
            }
            if let Some(rest) = rest {
                return Ok(Next::Read(rest));
            }
        } else {
            let group = &mut self.census.groups[self.census.counted];
            if *section == Section::pending(&group.name) {
                group.pending = listed.length;
                return Ok(Next::Read(Wanted::first(Section::consumers(&group.name), COUNTED_ROWS)));
            }
            group.consumers = listed.length;
            self.census.counted += 1;
        }
        Ok(match self.census.groups.get(self.census.counted) {
            Some(group) => Next::Read(Wanted::first(Section::pending(&group.name), COUNTED_ROWS)),
            None if self.census.head.is_none() && self.census.counted == 0 => Next::Done(GroupReply::NoStream),
            None => Next::Done(GroupReply::Groups(take(&mut self.census.groups))),
        })
    }
}
