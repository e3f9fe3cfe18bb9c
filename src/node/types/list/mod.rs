//! Lists, whose elements are stored as reserved hash fields. `docs/design/lists.md` describes the design.
//!
//! `walk` reads a list stretch by stretch, `align` reconciles the owners' replies, `selection` picks the elements that
//! an operation needs, and `effects` computes the reply and the mutations from them.

pub(super) mod align;
mod effects;
pub(crate) mod selection;
pub(crate) mod walk;

use bytes::Bytes;

use super::needs::{Handling, OwnRows, Placement, PreRead};
use super::walk::{Walk, WalkLimits};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, check_sizes};
use crate::data::failure::Invalid;
use crate::data::list::{self, End, ListOp};
use crate::data::object::Object;
use crate::data::op::{Access, Reply, RequestError};
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;
use selection::Selection;
use walk::ListWalk;

const ROWS: OwnRows = OwnRows::Of(Type::List);

impl DataType for ListOp {
    fn needs(&self) -> Needs {
        let access = self.access();
        let write = |pre_read| Needs { access, placement: Placement::FromPreRead, ..Needs::write(ROWS, pre_read) };
        match self {
            Self::Page { after: Some(_), .. } => Needs::read(ROWS).with(Handling::ContinuesScan),
            _ if access == Access::Read => Needs::read(ROWS),
            Self::Import { .. } => write(PreRead::Observes),
            Self::Pop { .. } => write(PreRead::Conditional).with(Handling::HandsOut),
            Self::Push { .. } | Self::Insert { .. } => write(PreRead::Conditional).with(Handling::KeepsTimestamp),
            _ => write(PreRead::Conditional),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        let malformed = || Err(Invalid::Malformed.into());
        match self {
            Self::Positions { rank: 0, .. } => malformed(),
            Self::Import { first, .. } if i64::try_from(*first).is_err() => malformed(),
            Self::Push { values, .. } | Self::Import { values, .. } => {
                check_sizes(values.iter().map(Bytes::len), options)?;
                check_count(values.iter(), options.message_bytes_max)
            }
            Self::Set { value, .. } | Self::Insert { value, .. } => check_sizes([value.len()], options),
            _ => Ok(()),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        match self {
            Self::RemoveId { id } => Scope::Fields(vec![Type::List.field(id)]),
            Self::RemoveIds { ids } | Self::RemoveEqual { ids, .. } => {
                Scope::Fields(ids.iter().map(|id| Type::List.field(id)).collect())
            }
            Self::Import { first, values } => Scope::Fields(imported_fields(*first).take(values.len()).collect()),
            _ => Scope::AllFields,
        }
    }

    fn walk(&self, limits: WalkLimits) -> Option<Walk> {
        let names_its_rows = matches!(
            self,
            Self::RemoveId { .. } | Self::RemoveIds { .. } | Self::RemoveEqual { .. } | Self::Import { .. }
        );
        (!names_its_rows).then(|| Walk::List(Box::new(ListWalk::new(self, limits))))
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        !matches!(self, Self::Import { .. })
    }

    fn answer(&self, found: &Found) -> Reply {
        Selection::of_whole(self, found.object, found.wall_ms).reply()
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        Selection::of_whole(self, facts.object, facts.wall_ms).plan(out, facts)
    }

    fn duplicate_reply(&self, found: &Found, traces: &Traces) -> Option<Reply> {
        let length = found.skipped as usize + list::elements(found.object, End::Left, found.wall_ms).len();
        let removed = || traces.own_rows().map(Iterator::count);
        Some(match self {
            Self::Push { if_exists: true, .. } if traces.fields(true)? == 0 => Reply::Integer(0),
            Self::Push { values, .. } => Reply::Integer(length.max(values.len()) as i64),
            Self::Insert { .. } if traces.fields(true)? == 0 => Reply::Integer(-i64::from(length > 0)),
            Self::Insert { .. } => Reply::Integer(length.max(2) as i64),
            // Only the stored reply has the values of popped elements.
            Self::Pop { .. } => traces.changed_nothing().then(|| Reply::Members(Vec::new()))?,
            Self::Remove { .. } | Self::QuickRemove { .. } | Self::RemoveIds { .. } | Self::RemoveEqual { .. } => {
                Reply::Integer(removed()? as i64)
            }
            Self::RemoveId { .. } => Reply::Bool(removed()? > 0),
            _ => Reply::Bool(true),
        })
    }
}

/// Returns the field names of the imported elements from the number `first` on.
fn imported_fields(first: u64) -> impl Iterator<Item = Bytes> {
    (first..=u64::MAX).map(|number| Type::List.field(&list::imported_id(number)))
}
