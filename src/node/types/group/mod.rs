//! Consumer groups, whose state is stored in further rows of their stream. See `docs/design/consumer-groups.md`.
//!
//! `walk` runs the read phases, and `task` decides what each one reads. `delivery` selects new entries and moves the cursor,
//! `claims` works on pending entries by ID, `census` answers the queries, `survey` compares the owners' counts by consumer, and `rows` has the stored values.

mod census;
mod claims;
pub(crate) mod delivery;
pub(crate) mod rows;
mod survey;
mod task;
pub(crate) mod walk;

use super::needs::{Handling, OwnRows, Placement, PreRead};
use super::walk::{Walk, WalkLimits};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, distinct};
use crate::data::failure::Invalid;
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::{Access, Reply, RequestError};
use crate::data::path::Path;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::{StreamError, StreamId};
use crate::data::stream_group::{GroupAction as Action, GroupOp, GroupReply, NAME_BYTES_MAX};
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;
use rows::PendingRow;
use walk::GroupWalk;

const ROWS: OwnRows = OwnRows::Of(Type::Stream);

impl DataType for GroupOp {
    fn needs(&self) -> Needs {
        let access = self.access();
        let write = Needs { access, placement: Placement::FromPreRead, ..Needs::write(ROWS, PreRead::Conditional) };
        match self.action {
            _ if access == Access::Read => Needs::read(ROWS),
            // Any other delivery leaves its entries pending, so its reply is not their only record.
            Action::Read { no_ack: true, .. } => write.with(Handling::HandsOut),
            _ => write.with(Handling::KeepsTimestamp),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        let mut longest = self.group.len().max(self.consumer().map_or(0, |name| name.len()));
        match &self.action {
            Action::Ack { ids } | Action::Claim { ids, .. } => check_count(ids.iter(), options.message_bytes_max)?,
            Action::Import { consumers, pending } => {
                let names = consumers.iter().map(|it| it.name.len()).chain(pending.iter().map(|it| it.consumer.len()));
                check_count(names.clone(), options.message_bytes_max)?;
                longest = names.fold(longest, usize::max);
            }
            _ => {}
        }
        if longest > NAME_BYTES_MAX { Err(StreamError::NameTooLong.into()) } else { Ok(()) }
    }

    fn scope(&self, _: Reach) -> Scope {
        let Action::Ack { ids } = &self.action else { return Scope::AllFields };
        let section = Section::pending(&self.group);
        let pending = ids.iter().map(|id| section.field(&id.to_bytes()));
        Scope::Fields(pending.chain([Section::GROUPS.field(&self.group)]).collect())
    }

    fn walk(&self, limits: WalkLimits) -> Option<Walk> {
        (!matches!(self.action, Action::Ack { .. })).then(|| Walk::Group(Box::new(GroupWalk::new(self, limits))))
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        true
    }

    /// Every read has a walk, which computes its reply. This value is no [`GroupReply`].
    fn answer(&self, _: &Found) -> Reply {
        Reply::Value(None)
    }

    /// Plans an `XACK`. Every other write has a walk, because rows alone do not show a causal context.
    fn plan(&self, out: &mut Mutations, &Facts { object, wall_ms, .. }: &Facts) -> Result<Reply, RequestError> {
        let Action::Ack { ids } = &self.action else { return Err(Invalid::Malformed.into()) };
        let section = Section::pending(&self.group);
        let is_live = |path: &Path| object.rows.get(path).is_some_and(|row| object.register_in(row, wall_ms).is_some());
        if !is_live(&Section::GROUPS.path(&self.group)) {
            return Ok(Reply::from(GroupReply::NoGroup));
        }
        let paths = distinct(ids).map(|id| section.path(&id.to_bytes())).filter(is_live);
        let effects = Vec::from_iter(paths.filter_map(|path| {
            let Row::Field(values) = object.rows.get(&path)? else { return None };
            // Entries that share an ID and were delivered separately need one `XACK` each.
            let live = values.iter().filter(|it| values.len() > 1 && object.shows(it.written(), None, wall_ms));
            let oldest = live.min_by_key(|it| it.stamp).and_then(PendingRow::entry_of);
            let acked = values.iter().filter(|it| oldest.is_none() || PendingRow::entry_of(it) == oldest);
            Some(Effect { path, removes: acked.map(|it| it.dot).collect(), put: None })
        }));
        let reply = GroupReply::Count(effects.len() as u64);
        out.chunked(effects);
        Ok(Reply::from(reply))
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        Some(Reply::from(match self.action {
            Action::Ack { .. } => GroupReply::Count(traces.own_rows()?.count() as u64),
            Action::Create { .. } | Action::SetId { .. } | Action::CreateConsumer { .. } | Action::Import { .. } => {
                (traces.fields(true)? > 0).then_some(GroupReply::Count(1))?
            }
            Action::Destroy if traces.own_rows()?.any(|(path, _)| Section::GROUPS.name_at(path).is_some()) => {
                GroupReply::Count(1)
            }
            // Only the stored reply has the entries of a delivery.
            Action::Read { .. } if traces.fields(true)? == 0 => {
                let (entries, deleted) = (Vec::new(), Vec::new());
                GroupReply::Delivered { entries, deleted, next: StreamId::MIN, is_new_consumer: false }
            }
            _ => return None,
        }))
    }
}
