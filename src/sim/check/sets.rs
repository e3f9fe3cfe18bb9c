//! Checks sets and flags: an acknowledged addition stays unless a removal may have observed it, and a removed member
//! does not return.
//!
//! A removal *may* have observed any addition that started before the removal ended. If its quorums need not intersect,
//! the removal can be executed twice, and the second execution counts too.
//!
//! A removal *must* have observed an addition that was acknowledged, before the removal started, by
//! enough owners to intersect the owners that the removal has read. `fates` follows the removals at all other levels.
//!
//! Additions lost with a disk, and removals near such a loss, are not checked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::history::Call;
use super::super::world::World;
use super::{Look, Objects, must_have_seen};
use crate::data::collect::CollectTree;
use crate::data::consistency::Level;
use crate::data::op::{Key, Op};
use crate::sim::exemption::Exemption;

#[derive(Default)]
pub(super) struct Story<'a> {
    adds: Vec<&'a Call>,
    removes: Vec<&'a Call>,
}

/// Groups the additions and removals by key and member. A flag has no member.
pub(super) fn stories(world: &World) -> BTreeMap<(&Key, Option<&Bytes>), Story<'_>> {
    let mut stories: BTreeMap<_, Story> = BTreeMap::new();
    for (_, call) in world.history.mutations(b's').chain(world.history.mutations(b'f')) {
        if !call.may_have_happened() {
            continue;
        }
        let mut enter = |member, add: bool| {
            let story: &mut Story = stories.entry((&call.request.key, member)).or_default();
            if add { story.adds.push(call) } else { story.removes.push(call) }
        };
        match call.op() {
            Op::SetAdd { members } => {
                members.iter().collect_tree::<BTreeSet<_>>().into_iter().for_each(|one| enter(Some(one), true))
            }
            Op::SetRemove { members } => {
                members.iter().collect_tree::<BTreeSet<_>>().into_iter().for_each(|one| enter(Some(one), false));
            }
            Op::FlagSet { on } => enter(None, *on),
            _ => {}
        }
    }
    for ((key, _), story) in &mut stories {
        story.removes.extend(world.history.deletions(key));
    }
    stories
}

pub fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let wall_ms = world.wall_ms(0);
    for ((key, member), story) in stories(world) {
        let present = objects.get(key).is_some_and(|object| match member {
            Some(member) => object.has_member(member, wall_ms),
            None => object.flag(wall_ms),
        });
        may_show(&Look::last(world), &story, present)
            .map_err(|message| format!("{key:?} {member:?} {message}; rows {:?}", objects.get(key)))?;
    }
    Ok(())
}

/// Checks that the additions and removals in `story` allow the observation `look` to see the member as present or, if
/// `present` is false, as absent.
pub(super) fn may_show<'a>(look: &Look, story: &Story<'a>, present: bool) -> Result<(), String> {
    let met =
        |calls: &[&'a Call]| -> Vec<&'a Call> { calls.iter().copied().filter(|call| look.may_meet(call)).collect() };
    let (adds, removes) = (met(&story.adds), met(&story.removes));
    if !present {
        let may_have_seen =
            |remove: &Call, add: &Call| remove.ended_us >= add.begun_us || may_repeat(look.world, remove, add);
        let must_be_present =
            |add: &&&Call| look.must_meet(add) && !removes.iter().any(|remove| may_have_seen(remove, add));
        return adds
            .iter()
            .find(must_be_present)
            .map_or(Ok(()), |add| Err(format!("was added but is missing: {add:?}")));
    }
    let took = |remove: &Call, add: &Call| {
        must_have_seen(look.world, remove, add)
            && look.must_meet(remove)
            && look.missed_none(remove, add, removes.iter().copied())
    };
    let removed = |add: &&Call| removes.iter().any(|remove| took(remove, add));
    if adds.is_empty() {
        return Err("is present but was never added".into());
    }
    if adds.iter().rev().all(removed) {
        return Err(format!("was removed but is present; adds {adds:?}; removes {removes:?}"));
    }
    Ok(())
}

/// Returns true if `remove` may have run a second time after `add` started, and so may have removed that addition. This
/// requires consistency levels at which a retry can miss the first attempt.
pub(super) fn may_repeat(world: &World, remove: &Call, add: &Call) -> bool {
    let consistency = &remove.request.consistency;
    let needed = |level: Level| usize::from(level.needed(world.plan.replicas));
    let meet = needed(consistency.read) + needed(consistency.write) > usize::from(world.plan.replicas);
    !(meet && consistency.owners_only)
        && world.ghost.last_minted_us(remove.op_id()) >= add.begun_us
        && world.exempts(Exemption::RepeatedWrite, remove, world.ghost.minted(remove.op_id()).count() > 1)
}
