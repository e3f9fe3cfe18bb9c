//! Operations on a key of any data type: its type, existence, expiry and deletion.

use std::collections::BTreeSet;

use super::generation::{deadline, set_deadline};
use super::mutations::has_stored_string;
use super::needs::{Handling, OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces};
use crate::data::collect::CollectTree;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::operation::{KeyOp, Operation};
use crate::data::path::Component;
use crate::data::row::Row;
use crate::data::types::Type;
use crate::node::replica::probe::linked_counters;
use crate::wire::message::{GLANCE, Scope};

impl DataType for KeyOp {
    fn needs(&self) -> Needs {
        match self {
            Self::Type | Self::Types | Self::Exists | Self::Expiry => Needs::read(OwnRows::All),
            Self::SetExpiry(..) => {
                Needs::write(OwnRows::All, PreRead::Conditional).with(Handling::SetsExpiry { stores_rows: true })
            }
            Self::Delete => Needs::removal(OwnRows::All, PreRead::Observes).with(Handling::DeletesAll),
            Self::DeleteRest | Self::FinishDelete => Needs::removal(OwnRows::All, PreRead::Observes),
        }
    }

    fn scope(&self, reach: Reach) -> Scope {
        match (self, reach) {
            (Self::DeleteRest | Self::FinishDelete, _) | (Self::Delete, Reach::Rest) => Scope::Rest,
            (Self::Delete, _) | (_, Reach::Whole) => Scope::Everything,
            _ => Scope::Glance,
        }
    }

    fn further(&self, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
        // A live row of one data type reveals nothing about the other types.
        let sees_nothing = || !object.is_visible(wall_ms) || *self == Self::Types && hides_some(object, wall_ms);
        // The probed rows may all have expired while later rows are live, provided that any generation is live.
        let goes_on = || object.will_end(wall_ms) || object.endless_generation().is_some();
        let is_inconclusive = || more && sees_nothing() && goes_on() || may_be_reset(object, wall_ms);
        (self.scope(reach) == Scope::Glance && is_inconclusive()).then_some(Reach::Whole)
    }

    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        // A write acts on the whole key, and would treat every row that only the owners hold as absent.
        !self.needs().is_read() || self.needs().finds_nothing(object, wall_ms)
    }

    fn answer(&self, &Found { object, wall_ms, .. }: &Found) -> Reply {
        match self {
            Self::Type => Reply::Kind(kind(object, wall_ms)),
            Self::Types => Reply::Kinds(types(object, wall_ms)),
            Self::Expiry => Reply::Deadline(object.is_visible(wall_ms).then(|| deadline(object, wall_ms))),
            Self::FinishDelete => Reply::Bool(true),
            Self::Exists | Self::SetExpiry(..) | Self::Delete | Self::DeleteRest => {
                Reply::Bool(object.is_visible(wall_ms))
            }
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        match *self {
            Self::SetExpiry(at_ms, condition) => {
                let exists = facts.object.is_visible(facts.wall_ms);
                return Ok(Reply::Bool(exists && set_deadline(out, facts, at_ms, condition)));
            }
            Self::Delete | Self::DeleteRest | Self::FinishDelete => {
                out.remove_all(facts.object);
                // A string that the pre-read has missed loses to the tombstone's timestamp.
                if facts.lags && !has_stored_string(facts.object) {
                    out.put_tombstone(facts.object);
                }
            }
            Self::Type | Self::Types | Self::Exists | Self::Expiry => {}
        }
        Ok(self.answer(&facts.found()))
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        // A large key is deleted in steps, and the last step may find nothing.
        Some(Reply::Bool(
            matches!(self, Self::Delete | Self::DeleteRest | Self::FinishDelete) || !traces.changed_nothing(),
        ))
    }
}

/// Returns true if a read of only a key's first rows may have missed live ones: for some row kind, `object` reached the
/// row limit and has no live row.
pub fn hides_some(object: &Object, wall_ms: u64) -> bool {
    Component::ALL.into_iter().filter(|component| *component != Component::Deadline).any(|component| {
        let rows = || object.of(component);
        rows().count() >= GLANCE && !rows().any(|(path, row)| object.path_is_visible(path, row, wall_ms))
    })
}

/// Returns true if the merged probe `object` has live rows, but each could be undone by a counter reset that one owner
/// left out of its reply (`replica::probe`). Only retried and retracted increments can be such rows.
pub(crate) fn may_be_reset(object: &Object, wall_ms: u64) -> bool {
    let mut live = object.rows.iter().filter(|(path, row)| object.path_is_visible(path, row, wall_ms)).peekable();
    live.peek().is_some()
        && live.all(|(path, row)| match row {
            Row::Counter { tally: Some(tally), .. } => {
                path.field().is_some() && tally.last_increment() < tally.dot.counter
            }
            _ => linked_counters(path, row).iter().any(|linked| !object.rows.contains_key(linked)),
        })
}

/// Returns the data type of each live row of the key.
fn live_types(object: &Object, wall_ms: u64) -> impl Iterator<Item = Type> {
    let visible = object.rows.iter().filter(move |(path, row)| object.path_is_visible(path, row, wall_ms));
    visible.filter_map(|(path, _)| Type::of_path(path))
}

/// Returns every data type of which the key has live rows, in the order of [`Type`].
fn types(object: &Object, wall_ms: u64) -> Vec<Type> {
    live_types(object, wall_ms).collect_tree::<BTreeSet<Type>>().into_iter().collect()
}

/// Returns the first of the key's live types.
pub fn kind(object: &Object, wall_ms: u64) -> Option<Type> {
    live_types(object, wall_ms).min()
}

/// Returns true if the operation deletes an existing key, or ends the deletion of a large one.
pub(crate) fn deletes_key(operation: Operation, object: &Object, wall_ms: u64) -> bool {
    match operation {
        Operation::Key(KeyOp::Delete) => object.is_visible(wall_ms),
        Operation::Key(KeyOp::DeleteRest | KeyOp::FinishDelete) => true,
        _ => false,
    }
}
