//! Computes the reply and the mutations of a list operation from the elements that it has selected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::imported_fields;
use super::selection::Selection;
use crate::data::collect::CollectTree;
use crate::data::failure::Invalid;
use crate::data::id::OpId;
use crate::data::list::{self, Element, End, ListOp};
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::row::Row;
use crate::data::types::Type;
use crate::node::types::facts::Facts;
use crate::node::types::hash::write_fields;
use crate::node::types::mutations::Mutations;

impl Selection {
    fn elements(&self) -> impl Iterator<Item = &Element> {
        self.picked.iter().map(|(_, element)| element)
    }

    pub fn reply(&self) -> Reply {
        let values = || self.elements().map(|element| element.value.clone());
        let found = self.picked.len() as i64;
        // While the owners differ, the length is an estimate. The search for an outermost element is not.
        let length = if found == 0 { 0 } else { found.max(self.length as i64) };
        match &self.op {
            ListOp::Push { if_exists: true, .. } if found == 0 => Reply::Integer(0),
            ListOp::Push { values, .. } => Reply::Integer(length + values.len() as i64),
            ListOp::Length => Reply::Integer(length),
            ListOp::Insert { .. } if found == 0 => Reply::Integer(-i64::from(self.previous.is_some())),
            ListOp::Insert { .. } => Reply::Integer(length + 1),
            ListOp::Pop { .. } => Reply::Members(values().collect()),
            ListOp::Range { .. } => {
                let mut values: Vec<Bytes> = values().collect();
                if self.pass.from == End::Right {
                    values.reverse();
                }
                Reply::Members(values)
            }
            ListOp::Index { .. } => Reply::Value(values().next()),
            ListOp::Remove { .. } | ListOp::RemoveIds { .. } => Reply::Integer(found),
            ListOp::QuickRemove { .. } | ListOp::RemoveEqual { .. } => Reply::Integer(found),
            ListOp::Positions { rank, .. } => {
                let index = |distance: u64| if *rank < 0 { self.length.saturating_sub(distance + 1) } else { distance };
                list::positions_reply(self.picked.iter().map(|(distance, _)| index(*distance)))
            }
            ListOp::Page { .. } => {
                let pairs = self.elements().map(|element| element.id.clone()).zip(values()).collect();
                Reply::PairPage { pairs, next: self.is_satisfied().then_some(0) }
            }
            ListOp::RemoveId { .. } => Reply::Bool(found > 0),
            ListOp::Set { .. } | ListOp::Trim { .. } | ListOp::Import { .. } => Reply::Bool(true),
        }
    }

    pub fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let op_id = facts.op_id.unwrap_or_else(|| out.mint.op_id(facts.wall_ms));
        let first = self.elements().next().map(|element| &element.id[..]);
        match (&self.op, first) {
            (ListOp::Push { if_exists: true, .. } | ListOp::Insert { .. }, None) => {}
            (ListOp::Push { end, values, .. }, _) => {
                let fields = (0..).map(|number| Type::List.field(&list::pushed_id(*end, first, op_id, number)));
                write_fields(out, facts, fields.zip(values.iter().cloned()).collect_tree());
            }
            (ListOp::Import { first, values }, _) => {
                write_fields(out, facts, imported_fields(*first).zip(values.iter().cloned()).collect_tree());
            }
            (ListOp::Insert { before, value, .. }, Some(pivot)) => {
                let id = self.id_beside(pivot, *before, facts.object, op_id).ok_or(Invalid::NoPlace)?;
                write_fields(out, facts, BTreeMap::from([(Type::List.field(&id), value.clone())]));
            }
            (ListOp::Set { value, .. }, Some(id)) => {
                write_fields(out, facts, BTreeMap::from([(Type::List.field(id), value.clone())]));
            }
            (ListOp::Set { .. }, None) => {
                let mistake = if self.length == 0 { Invalid::NoSuchKey } else { Invalid::IndexOutOfRange };
                return Err(mistake.into());
            }
            (
                ListOp::Pop { .. }
                | ListOp::Remove { .. }
                | ListOp::QuickRemove { .. }
                | ListOp::RemoveEqual { .. }
                | ListOp::Trim { .. }
                | ListOp::RemoveId { .. }
                | ListOp::RemoveIds { .. },
                _,
            ) => {
                // The two passes of a trim may overlap.
                let paths: BTreeSet<_> = self.elements().map(|element| list::path(&element.id)).collect_tree();
                out.remove(paths.into_iter().collect(), facts.object);
            }
            (ListOp::Length | ListOp::Range { .. } | ListOp::Index { .. }, _) => {}
            (ListOp::Positions { .. } | ListOp::Page { .. }, _) => {}
        }
        Ok(self.reply())
    }

    /// Returns the ID for an insertion. A run of insertions usually continues beside its latest element, so the ID stays
    /// close to the newer neighbour and leaves most of the gap free.
    fn id_beside(&self, pivot: &[u8], before: bool, object: &Object, op_id: OpId) -> Option<Bytes> {
        let stamp_of = |id: &[u8]| object.rows.get(&list::path(id)).and_then(Row::stamp);
        let (side, neighbour) = match before {
            true => (End::Left, self.previous.as_ref().map(|(id, row)| (id, row.stamp()))),
            false => (End::Right, self.elements().nth(1).map(|next| (&next.id, stamp_of(&next.id)))),
        };
        let Some((other, stamp)) = neighbour else { return Some(list::pushed_id(side, Some(pivot), op_id, 0)) };
        let near = if stamp > stamp_of(pivot) { side } else { side.opposite() };
        list::id_between(pivot.min(&other[..]), pivot.max(&other[..]), near, op_id)
    }
}
