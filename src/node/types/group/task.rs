//! The state of a group's operation between its read phases, and the operations that create and remove groups and consumers.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::census::Census;
use super::claims::Handout;
use super::delivery::Delivery;
use super::rows::{ConsumerRow, Group, Page, PendingRow};
use crate::data::list::End;
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::path::Path;
use crate::data::section::Section;
use crate::data::stream::{Head, StreamId};
use crate::data::stream_group::{GroupAction as Action, GroupOp, GroupReply};
use crate::node::types::stream::effects::head_of;
use crate::node::types::stream::walk::Listed;
use crate::node::types::walk::WalkLimits;
use crate::wire::codec;
use crate::wire::indexed::group::Cursor;

/// An export looks for the lowest undelivered ID among this many entries.
const EXPORT_LOOKAHEAD: u64 = 1_024;
/// The allowance for one item of a reply or a write, besides its names and value.
const ITEM_BYTES: usize = 128;

pub(super) const LAST_ENTRY: Wanted =
    Wanted::Rows { section: Section::ENTRIES, from: End::Right, after: None, limit: 1 };

/// The rows that a phase reads besides the group's and the consumer's.
pub(super) enum Wanted {
    Rows {
        section: Section,
        from: End,
        after: Option<Bytes>,
        limit: u64,
    },
    /// Like `Rows` of the pending entries from the left, but only those of the operation's consumer. Without a consumer, only the
    /// count of each.
    Held {
        after: Option<Bytes>,
        limit: u64,
    },
    /// The entries and pending entries of the first of [`Task::ids`].
    Ids,
    /// Up to this many entries that are new to the cursor, by default the stored one.
    New(Option<Cursor>, u64),
}

impl Wanted {
    pub fn first(section: Section, limit: u64) -> Self {
        Self::Rows { section, from: End::Left, after: None, limit }
    }
}

pub(super) enum Next {
    Read(Wanted),
    Done(GroupReply),
}

#[derive(Debug)]
pub(super) struct Task {
    pub op: GroupOp,
    pub limits: WalkLimits,
    /// The IDs that remain to be looked up.
    pub ids: VecDeque<StreamId>,
    /// The stored state of the rows in `changes`, and the key's expiry rows.
    pub read: Object,
    pub changes: BTreeMap<Path, Option<Bytes>>,
    /// The group's new value.
    pub group: Option<Group>,
    /// The approximate size of the reply and the write so far.
    bytes: usize,
    pub delivery: Delivery,
    pub handout: Handout,
    pub census: Census,
}

impl Task {
    pub fn new(op: GroupOp, limits: WalkLimits) -> Self {
        let ids = match &op.action {
            Action::Claim { ids, .. } => ids.iter().copied().collect(),
            Action::Import { pending, .. } => pending.iter().map(|it| it.id).collect(),
            _ => VecDeque::new(),
        };
        let (read, changes, delivery, handout, census) = Default::default();
        Self { op, limits, ids, read, changes, group: None, bytes: 0, delivery, handout, census }
    }

    pub fn first_read(&self) -> Wanted {
        let pending = |after: Option<StreamId>, limit: u64| {
            let (section, after) = (Section::pending(&self.op.group), after.map(StreamId::to_bytes));
            Wanted::Rows { section, from: End::Left, after, limit }
        };
        let held = |after: Option<StreamId>, limit: u64| Wanted::Held { after: after.map(StreamId::to_bytes), limit };
        match self.op.action {
            Action::Create { .. } | Action::SetId { .. } | Action::Groups => LAST_ENTRY,
            Action::Read { count, .. } => Wanted::New(None, count),
            Action::Export => Wanted::New(None, EXPORT_LOOKAHEAD),
            Action::Destroy => pending(None, u64::MAX),
            Action::Consumers => held(None, u64::MAX),
            Action::DeleteConsumer { from, .. } => held(from.predecessor(), u64::MAX),
            Action::Pending { from, count, consumer: Some(_), .. } => held(from.predecessor(), count),
            Action::Pending { from, count, consumer: None, min_idle_ms: 0, .. } => pending(from.predecessor(), count),
            Action::Pending { from, count, .. } => pending(from.predecessor(), count.max(256)),
            Action::Reread { after, count, .. } => held(Some(after), count),
            Action::AutoClaim { from, count, .. } => {
                pending(from.predecessor(), count.saturating_mul(10).saturating_add(1))
            }
            Action::Import { ref consumers, .. } if !consumers.is_empty() => {
                Wanted::first(Section::consumers(&self.op.group), u64::MAX)
            }
            Action::CreateConsumer { .. } | Action::Ack { .. } | Action::Claim { .. } | Action::Import { .. } => {
                Wanted::Ids
            }
        }
    }

    /// Returns the consumer whose pending entries the operation selects.
    pub fn holder(&self) -> Option<&Bytes> {
        if let Action::Pending { consumer, .. } = &self.op.action { consumer.as_ref() } else { self.op.consumer() }
    }

    pub fn pending_path(&self, id: StreamId) -> Path {
        Section::pending(&self.op.group).path(&id.to_bytes())
    }

    /// Makes the write of the row at `path` supersede the values that `page` has there.
    pub fn observe(&mut self, page: &Page, path: &Path) {
        self.read.rows.extend(page.object.rows.get(path).map(|row| (path.clone(), row.clone())));
    }

    /// Writes a row, or removes it if `value` is `None`.
    pub fn change(&mut self, page: &Page, path: Path, value: Option<Bytes>) {
        self.observe(page, &path);
        self.changes.insert(path, value);
    }

    /// Counts an item of this size, and returns false if it is one too many. The first item always fits.
    pub fn fits(&mut self, size: usize) -> bool {
        let is_first = self.bytes == 0;
        self.bytes += ITEM_BYTES + self.op.group.len() + self.op.consumer().map_or(0, Bytes::len) + size;
        is_first || self.bytes <= self.limits.reply_bytes / 2
    }

    /// Like [`Self::fits`], for a reply that must be whole.
    pub fn reserve(&mut self, size: usize) -> Result<(), RequestError> {
        let bytes = self.limits.reply_bytes as u64 / 2;
        if self.fits(size) { Ok(()) } else { Err(RequestError::CollectionTooLarge { entries: 0, bytes }) }
    }

    /// Writes the consumer's row if the consumer is new or `is_active`. Returns true if it is new.
    pub fn touch_consumer(&mut self, page: &Page, is_active: bool) -> bool {
        let Some(path) = self.op.consumer().map(|name| Section::consumers(&self.op.group).path(name)) else {
            return false;
        };
        let stored: Option<ConsumerRow> = page.get(&path);
        let row = ConsumerRow { seen_ms: page.wall_ms, active_ms: is_active.then_some(page.wall_ms) };
        if stored.as_ref().is_none_or(|stored| is_active && *stored != row) {
            self.change(page, path, Some(codec::encode_revised(&row)));
        }
        stored.is_none()
    }

    pub fn partial(&self, count: u64, action: Action) -> Next {
        Next::Done(GroupReply::Partial { count, rest: Box::new(GroupOp { group: self.op.group.clone(), action }) })
    }

    /// Continues after the read of [`LAST_ENTRY`].
    pub fn take_last_entry(&mut self, page: &Page, stored: Option<Group>, last: &Listed) -> Next {
        let head = head_of(last, page.object, page.wall_ms);
        let (start, entries_read) = match self.op.action {
            Action::Groups => {
                // In a key with several types, the type check must find a row of the stream.
                last.names.iter().take(1).for_each(|name| self.observe(page, &Section::ENTRIES.path(name)));
                return self.census.begin(head, last);
            }
            Action::Create { .. } if stored.is_some() => return Next::Done(GroupReply::Count(0)),
            Action::Create { start, entries_read, makes_stream } if makes_stream || head.is_some() => {
                (start, entries_read)
            }
            Action::SetId { start, entries_read } if stored.is_some() => (start, entries_read),
            _ => return Next::Done(if head.is_some() { GroupReply::NoGroup } else { GroupReply::NoStream }),
        };
        // The group joins the TTL generation of these rows.
        last.names.iter().take(1).for_each(|name| self.observe(page, &Section::ENTRIES.path(name)));
        match head {
            Some(_) => self.observe(page, &Section::HEAD.path(&[])),
            None => self.change(page, Section::HEAD.path(&[]), Some(Head::default().encode())),
        }
        self.group = Some(Group {
            placed: 0,
            cursor: Cursor { start: start.unwrap_or_default(), ..Cursor::default() },
            last_delivered: start.unwrap_or(head.unwrap_or_default().last_id),
            entries_read,
            highest: stored.unwrap_or_default().highest,
            expired: Vec::new(),
        });
        // `$` needs the causal context, which the report of a lookup has.
        if start.is_none() { Next::Read(Wanted::Ids) } else { Next::Done(GroupReply::Count(1)) }
    }

    /// Continues after a read of `section` from the left. `rest` reads on, unless the section has ended.
    pub fn take_rows(
        &mut self,
        page: &Page,
        section: &Section,
        listed: &Listed,
        rest: Option<Wanted>,
    ) -> Result<Next, RequestError> {
        let consumers = Section::consumers(&self.op.group);
        let paths = listed.names.iter().map(|name| section.path(name));
        let pending = listed
            .names
            .iter()
            .filter_map(|name| Some((StreamId::from_bytes(name)?, page.get::<PendingRow>(&section.path(name))?)));
        Ok(match self.op.action.clone() {
            Action::Destroy => {
                paths.for_each(|path| self.change(page, path, None));
                if listed.has_more {
                    self.partial(0, Action::Destroy)
                } else if *section == consumers {
                    self.change(page, Section::GROUPS.path(&self.op.group), None);
                    Next::Done(GroupReply::Count(1))
                } else {
                    Next::Read(Wanted::first(consumers, u64::MAX))
                }
            }
            Action::DeleteConsumer { consumer, .. } => {
                for (id, _) in pending.filter(|(_, row)| row.consumer == consumer) {
                    self.change(page, self.pending_path(id), None);
                }
                let (count, last) = (self.changes.len() as u64, listed.names.last().filter(|_| listed.has_more));
                if let Some(from) = last.and_then(|name| StreamId::from_bytes(name)?.successor()) {
                    return Ok(self.partial(count, Action::DeleteConsumer { consumer, from }));
                }
                self.change(page, consumers.path(&consumer), None);
                Next::Done(GroupReply::Count(count))
            }
            Action::Import { consumers: imported, .. } => {
                for consumer in imported {
                    let row = ConsumerRow { seen_ms: consumer.seen_ms, active_ms: consumer.active_ms };
                    self.change(page, consumers.path(&consumer.name), Some(codec::encode_revised(&row)));
                }
                Next::Read(rest.unwrap_or(Wanted::Ids))
            }
            Action::Reread { .. } | Action::AutoClaim { .. } => {
                let is_complete = self.select_pending(pending, page.wall_ms);
                Next::Read(rest.filter(|_| !is_complete).unwrap_or(Wanted::Ids))
            }
            Action::Groups => self.describe_groups(page, section, listed, rest)?,
            Action::Consumers if *section == consumers => self.list_consumers(page, listed, rest)?,
            Action::Pending { to, count, consumer, min_idle_ms, .. } => {
                let is_wanted = |row: &PendingRow| {
                    consumer.as_ref().is_none_or(|name| *name == row.consumer) && row.is_idle(min_idle_ms, page.wall_ms)
                };
                let rest = rest.filter(|_| listed.names.last().is_some_and(|last| *last < to.to_bytes()));
                self.list_pending(pending.filter(|(id, row)| *id <= to && is_wanted(row)), count, rest, page.wall_ms)?
            }
            _ => {
                self.count_pending(pending)?;
                Next::Read(rest.unwrap_or(Wanted::first(consumers, u64::MAX)))
            }
        })
    }
}
