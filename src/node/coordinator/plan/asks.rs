//! What an operation needs to see before it is planned: which rows, how much of them, and of whom.

use std::collections::BTreeSet;

use crate::data::id::mix64;
use crate::data::object::Object;
use crate::data::op::{Condition, Op, Request, SetExpiry};
use crate::data::path::{Component, PLACES, Path};
use crate::wire::message::{Collection, GLANCE, PAGE_PLACES, Scope};

/// How much of a set is looked at for members picked at random. Most sets are small, and of a large one some stretch will do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Its beginning, which may be all of it.
    Beginning,
    /// Where the dice fell.
    Somewhere,
    /// From there it goes round to the beginning, where so many places are still to be looked at.
    Around {
        places: u32,
    },
    Whole,
    /// All but the members and fields of a key that is to be deleted: they are too many.
    Rest,
}

/// Members are picked from so many places at least, so that the gaps between them matter little: the wider the gap before a stretch, the
/// likelier it is looked at.
const PICK_PLACES: u32 = 64;

/// Where to look next, when a pick or a glance has seen so much: `None` when it is enough. `more`: there may be something behind. What was
/// seen before is kept when it goes round.
pub fn further(op: &Op, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
    let Op::SetPick { count, .. } = op else {
        // All that it has seen may have reached its deadline, and what was added since lie behind: if any life goes on.
        let sees_nothing = more
            && scope(op, reach) == Scope::Glance
            && match op {
                // What is visible of one kind tells nothing of the others.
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
            // Each owner may have reached the end with other rows; one place at least is looked at.
            let places = pick_places(*count).saturating_sub(u32::try_from(places.len()).unwrap_or(u32::MAX)).max(1);
            Some(Reach::Around { places })
        }
        Reach::Somewhere | Reach::Around { .. } => (!is_enough()).then_some(Reach::Whole),
        Reach::Whole | Reach::Rest => None,
    }
}

/// Is there a component of which a glance has seen no more than it sees at most, and nothing of that is visible?
pub fn hides_some(object: &Object, wall_ms: u64) -> bool {
    Component::ALL.into_iter().filter(|component| *component != Component::Deadline).any(|component| {
        let rows = || object.of(component);
        rows().count() >= GLANCE && !rows().any(|(path, row)| object.path_is_visible(path, row, wall_ms))
    })
}

fn pick_places(count: u32) -> u32 {
    (count * 2).max(PICK_PLACES)
}

/// Which rows an operation must see.
pub fn scope(op: &Op, reach: Reach) -> Scope {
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

/// Must a mutation first see what a read level of replicas hold? True for whatever judges or removes; an addition or an overwrite
/// is right on what its coordinator has.
pub fn gathers(op: &Op) -> bool {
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
        _ => false,
    }
}

/// Returns true if the result of `op` depends on the absence of the key, a member or a field from `object`. Only an owner
/// can establish absence: a fallback node holds just the writes that were handed to it.
pub(crate) fn relies_on_absence(op: &Op, object: &Object, wall_ms: u64) -> bool {
    match op {
        _ if !op.is_read() && !gathers(op) => false,
        Op::SetContains { members } | Op::SetRemove { members } => {
            !members.iter().all(|member| object.has_member(member, wall_ms))
        }
        Op::HashGet { fields } | Op::HashRemove { fields } => {
            fields.iter().any(|field| object.text(Some(field), wall_ms).is_none())
        }
        Op::HashSet { fields, .. } => fields.iter().any(|(field, _)| object.text(Some(field), wall_ms).is_none()),
        _ => {
            let is_own = |path: &Path| own_components(op).is_none_or(|own| own.contains(&path.component));
            !object.rows.iter().any(|(path, row)| is_own(path) && object.path_is_visible(path, row, wall_ms))
        }
    }
}

/// Does it go by whether the key holds anything at all, or anything but a string?
pub fn judges_kinds(op: &Op) -> bool {
    matches!(op, Op::Set { condition, old, .. } if *condition != Condition::Always || *old)
}

/// Does it write the same whatever string was there before?
pub fn is_blind(op: &Op) -> bool {
    matches!(op, Op::Set { .. }) && !gathers(op)
}

/// Is one coordinator for all of a key's requests of this kind worth a hop? What judges first then judges in turn, and what is counted within
/// one total takes no row of its own.
pub fn prefers_first_owner(Request { op, alike, .. }: &Request) -> bool {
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
    gathers(op) && !removes_by_name || *alike && matches!(op, Op::Increment { .. } | Op::HashIncrement { .. })
}

/// The components that an operation is about; `None`: all of them.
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
        | Op::HashIncrement { .. } => Some(&[Component::Field, Component::FieldCounter, Component::FieldRetry]),
        Op::SiblingsGet | Op::SiblingsPut { .. } => Some(&[Component::Sibling]),
        Op::FlagGet | Op::FlagSet { .. } => Some(&[Component::Flag]),
    }
}
