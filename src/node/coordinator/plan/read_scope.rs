//! The rows that each operation must read, and whether it must read them from other replicas.

use std::collections::BTreeSet;

use super::typed;
use crate::data::id::mix64;
use crate::data::object::Object;
use crate::data::op::{Condition, Op, Request, SetExpiry};
use crate::data::path::{Component, PLACES, Path};
use crate::data::sorted::SortedOp;
use crate::data::types::FIELD_COMPONENTS;
use crate::wire::carriers::op::TypedOp;
use crate::wire::message::{Collection, GLANCE, PAGE_PLACES, Scope};

/// The part of a key that a request reads next. A random pick from a large set reads only one range of the set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Reach {
    /// Read the key's first rows, which may be all of them.
    #[default]
    Beginning,
    /// Read a range of the set that starts at a random position, for `SPOP` or `SRANDMEMBER`.
    Somewhere,
    /// The random range read for `SPOP` or `SRANDMEMBER` reached the end of the set, and continues at the start for
    /// `places` more positions in the members' hash order.
    Around {
        places: u32,
    },
    Whole,
    /// Read all rows except set members and hash fields, for deleting a key that has too many of those.
    Rest,
}

/// The minimum length of the range of a set from which `SPOP` or `SRANDMEMBER` chooses, in distinct member hashes. A
/// member after a wide gap in hash order is more likely to start the range; a long range makes that bias small.
const PICK_PLACES: u32 = 64;

/// Returns the part of the key to read next for an operation that reads only some rows (such as `SPOP` or `EXISTS`), or
/// `None` if `object` is sufficient. `reach` is the part that was just read, and `more` is true if the key may have
/// rows beyond it.
pub fn further(op: &Op, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
    let Op::SetPick { count, .. } = op else {
        // The probed rows may all have expired while later rows are live, provided that any generation is live.
        let sees_nothing = more
            && scope(op, reach) == Scope::Glance
            && match op {
                // A live row of one data type reveals nothing about the other types.
                Op::Kinds => hides_some(object, wall_ms),
                _ => !object.is_visible(wall_ms),
            };
        let goes_on = || object.will_end(wall_ms) || object.endless_life().is_some();
        return (sees_nothing && goes_on()).then_some(Reach::Whole);
    };
    let is_enough = || object.members(wall_ms).count() >= *count as usize;
    match reach {
        Reach::Beginning => more.then_some(Reach::Somewhere),
        Reach::Somewhere if !more => {
            let places: BTreeSet<u64> = object.rows.keys().filter_map(Path::place).collect();
            // The owners' rows may differ, so the merged count can exceed the limit. Read at least one position.
            let places = pick_places(*count).saturating_sub(u32::try_from(places.len()).unwrap_or(u32::MAX)).max(1);
            Some(Reach::Around { places })
        }
        Reach::Somewhere | Reach::Around { .. } => (!is_enough()).then_some(Reach::Whole),
        Reach::Whole | Reach::Rest => None,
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

fn pick_places(count: u32) -> u32 {
    (count * 2).max(PICK_PLACES)
}

/// Returns the rows that an operation must read.
pub fn scope(op: &Op, reach: Reach) -> Scope {
    if let Some(op) = TypedOp::of(op) {
        return typed::scope(&op);
    }
    match op {
        Op::SetPick { count, seed, .. } if reach != Reach::Whole && *count <= PAGE_PLACES / 2 => {
            let somewhere = mix64(*seed) % PLACES;
            match reach {
                Reach::Somewhere => page(Collection::Members, somewhere, pick_places(*count)),
                Reach::Around { places } => {
                    let mut scope = page(Collection::Members, 0, places);
                    scope.up_to(Some(somewhere));
                    scope
                }
                _ => page(Collection::Members, 0, pick_places(*count)),
            }
        }
        Op::Kind | Op::Kinds | Op::Exists | Op::Deadline | Op::SetDeadline { .. } => match reach {
            Reach::Whole => Scope::Everything,
            _ => Scope::Glance,
        },
        Op::Delete if reach != Reach::Rest => Scope::Everything,
        Op::Delete | Op::DeleteRest => Scope::Rest,
        Op::Get | Op::Set { .. } | Op::GetDelete | Op::GetExpire { .. } | Op::Append { .. } | Op::Increment { .. } => {
            Scope::Text
        }
        Op::SetAdd { members } | Op::SetRemove { members } | Op::SetContains { members } => {
            Scope::Members(members.clone())
        }
        Op::SetMembers | Op::SetLength | Op::SetPick { .. } => Scope::AllMembers,
        Op::SetPage { from, limit } | Op::SetPageRemove { from, limit } => page(Collection::Members, *from, *limit),
        Op::HashPage { from, limit } | Op::HashPageRemove { from, limit } => page(Collection::Fields, *from, *limit),
        Op::HashSet { fields, .. } => Scope::Fields(fields.iter().map(|(field, _)| field.clone()).collect()),
        Op::HashGet { fields } | Op::HashRemove { fields } => Scope::Fields(fields.clone()),
        Op::HashIncrement { field, .. } => Scope::Fields(vec![field.clone()]),
        Op::HashAll | Op::HashLength => Scope::AllFields,
        Op::SiblingsGet | Op::SiblingsPut { .. } => Scope::Siblings,
        Op::FlagGet | Op::FlagSet { .. } => Scope::Flag,
    }
}

fn page(of: Collection, from: u64, limit: u32) -> Scope {
    Scope::Page { of, from, upto: None, limit: limit.clamp(1, PAGE_PLACES) }
}

/// Returns true if a write must first read the key at its read level. Conditional writes and removals must. Additions
/// and plain overwrites need only the coordinator's own copy, except in sorted sets and HyperLogLogs.
pub fn needs_pre_read(op: &Op) -> bool {
    match op {
        Op::Set { expiry, condition, old, .. } => *condition != Condition::Always || *old || *expiry == SetExpiry::Keep,
        Op::HashSet { absent_only, .. } => *absent_only,
        Op::Delete
        | Op::SetDeadline { .. }
        | Op::GetDelete
        | Op::GetExpire { .. }
        | Op::Append { .. }
        | Op::SetRemove { .. }
        | Op::SetPick { remove: true, .. }
        | Op::HashRemove { .. }
        | Op::SetPageRemove { .. }
        | Op::HashPageRemove { .. }
        | Op::DeleteRest
        | Op::FlagSet { on: false } => true,
        _ => crate::wire::carriers::op::carried_type(op).is_some() && !op.is_read(),
    }
}

/// Returns true if the result of `op` depends on the absence of the key, a member or a field from `object`. Only an owner
/// can establish absence: a fallback node holds just the writes that were handed to it.
pub(crate) fn relies_on_absence(op: &Op, object: &Object, wall_ms: u64) -> bool {
    if let Some(op) = TypedOp::of(op) {
        return typed::relies_on_absence(&op, object, wall_ms);
    }
    match op {
        _ if !op.is_read() && !needs_pre_read(op) => false,
        // These act on the whole key, and would treat every row that only the owners hold as absent.
        Op::Delete | Op::DeleteRest | Op::GetDelete | Op::GetExpire { .. } | Op::SetDeadline { .. } => true,
        Op::SetContains { members } | Op::SetRemove { members } => {
            !members.iter().all(|member| object.has_member(member, wall_ms))
        }
        Op::HashGet { fields } | Op::HashRemove { fields } => {
            fields.iter().any(|field| object.text(Some(field), wall_ms).is_none())
        }
        Op::HashSet { fields, .. } => fields.iter().any(|(field, _)| object.text(Some(field), wall_ms).is_none()),
        _ => {
            !object.rows.iter().any(|(path, row)| typed::is_own(op, path) && object.path_is_visible(path, row, wall_ms))
        }
    }
}

/// Returns true for a `SET` whose result depends on whether the key holds a value of any type.
pub fn judges_kinds(op: &Op) -> bool {
    matches!(op, Op::Set { condition, old, .. } if *condition != Condition::Always || *old)
}

/// Returns true for a `SET` whose effect does not depend on the previous string value.
pub fn is_blind(op: &Op) -> bool {
    matches!(op, Op::Set { .. }) && !needs_pre_read(op)
}

/// Returns true if the request should go to the key's first reachable owner, even from another owner. With one
/// coordinator, conditional writes run in sequence, and increments with client-chosen IDs are all added to that node's
/// counter total.
pub fn prefers_first_owner(Request { op, alike, .. }: &Request) -> bool {
    let increments = || {
        matches!(op, Op::Increment { .. } | Op::HashIncrement { .. })
            || matches!(TypedOp::of(op), Some(TypedOp::Sorted(SortedOp::Increment { .. })))
    };
    is_conditional(op) || *alike && increments()
}

/// Returns true if the write's effect depends on the stored value. A plain removal such as `DEL` or `SREM` does not
/// count: it commutes with other writes.
pub(crate) fn is_conditional(op: &Op) -> bool {
    if let Some(op) = TypedOp::of(op) {
        return typed::is_conditional(&op);
    }
    let removes_by_name = matches!(
        op,
        Op::Delete
            | Op::SetRemove { .. }
            | Op::HashRemove { .. }
            | Op::SetPageRemove { .. }
            | Op::HashPageRemove { .. }
            | Op::DeleteRest
            | Op::FlagSet { .. }
    );
    needs_pre_read(op) && !removes_by_name
}

/// Returns the row kinds of a key that an operation works on; `None` means all kinds.
pub fn own_components(op: &Op) -> Option<&'static [Component]> {
    match op {
        Op::Kind | Op::Kinds | Op::Exists | Op::Deadline | Op::SetDeadline { .. } | Op::Delete | Op::DeleteRest => None,
        Op::Get | Op::Set { .. } | Op::GetDelete | Op::GetExpire { .. } | Op::Append { .. } | Op::Increment { .. } => {
            Some(&[Component::Register, Component::Counter, Component::Retry])
        }
        Op::SetAdd { .. }
        | Op::SetRemove { .. }
        | Op::SetMembers
        | Op::SetPage { .. }
        | Op::SetContains { .. }
        | Op::SetLength
        | Op::SetPageRemove { .. }
        | Op::SetPick { .. } => Some(&[Component::Member]),
        Op::HashSet { .. }
        | Op::HashGet { .. }
        | Op::HashAll
        | Op::HashPage { .. }
        | Op::HashPageRemove { .. }
        | Op::HashRemove { .. }
        | Op::HashLength
        | Op::HashIncrement { .. } => Some(FIELD_COMPONENTS),
        Op::SiblingsPut { .. } if crate::wire::carriers::op::carried_type(op).is_some() => Some(FIELD_COMPONENTS),
        Op::SiblingsGet | Op::SiblingsPut { .. } => Some(&[Component::Sibling]),
        Op::FlagGet | Op::FlagSet { .. } => Some(&[Component::Flag]),
    }
}
