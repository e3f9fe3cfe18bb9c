//! Checks siblings: an acknowledged value stays until a write that had read it replaces it, and a replaced value never
//! returns.
//!
//! A value that several coordinators wrote (after retries) may be replaced only in part, so only its loss is checked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::history::Call;
use super::super::world::World;
use super::{Look, Objects};
use crate::data::op::{Key, Op};

/// Groups the sibling writes by key.
pub(super) fn stories(world: &World) -> BTreeMap<&Key, Vec<(&Call, &Bytes)>> {
    let mut stories: BTreeMap<&Key, Vec<(&Call, &Bytes)>> = BTreeMap::new();
    for (_, call) in world.history.mutations(b'm') {
        if let Op::SiblingsPut { value, .. } = call.op()
            && call.may_have_happened()
        {
            stories.entry(&call.request.key).or_default().push((call, value));
        }
    }
    stories
}

pub fn check(world: &World, objects: &Objects) -> Result<(), String> {
    for (key, story) in stories(world) {
        let values: Vec<Bytes> = objects
            .get(key)
            .map(|object| object.siblings(world.wall_ms(0)).into_iter().map(|(_, value)| value).collect())
            .unwrap_or_default();
        may_be(&Look::last(world), &story, &values).map_err(|message| format!("{key:?} {message}"))?;
    }
    Ok(())
}

/// Checks that the writes in `story` allow the observation `look` to see exactly the siblings `values`.
pub(super) fn may_be(look: &Look, story: &[(&Call, &Bytes)], values: &[Bytes]) -> Result<(), String> {
    let held: BTreeSet<&Bytes> = values.iter().collect();
    let met = || story.iter().filter(|(call, _)| look.may_meet(call));
    for (call, value) in met() {
        let mut replacers = met().map(|(other, _)| other).filter(|other| other.read.contains(value));
        if !held.contains(value) {
            if look.must_meet(call) && replacers.next().is_none() {
                return Err(format!("lost the sibling {value:?} of {call:?}; it holds {values:?}"));
            }
        } else if look.world.ghost.is_single(call.op_id())
            && let Some(replacer) = replacers.find(|other| look.must_meet(other))
        {
            return Err(format!("still holds {value:?}, which was replaced by {replacer:?}"));
        }
    }
    match held.iter().find(|value| !met().any(|(_, written)| written == *value)) {
        Some(value) => Err(format!("holds {value:?}, which was never written")),
        None => Ok(()),
    }
}
