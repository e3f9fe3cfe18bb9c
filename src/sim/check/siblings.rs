//! Checks siblings: an acknowledged value stays until a write that had read it replaces it, and a replaced value never
//! returns.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::history::Call;
use super::super::world::World;
use super::attempts::is_removed_whole;
use super::{Look, Objects};
use crate::data::collect::CollectTree;
use crate::data::op::{Key, Op};

/// A sibling write, with the writes whose clients had read its value.
pub(super) struct Written<'a> {
    call: &'a Call,
    value: &'a Bytes,
    replacers: Vec<&'a Call>,
}

/// Groups the sibling writes by key. A search for the replacers at each read would take minutes in a long history.
pub(super) fn stories(world: &World) -> BTreeMap<&Key, Vec<Written<'_>>> {
    let mut stories: BTreeMap<&Key, Vec<Written>> = BTreeMap::new();
    let mut replacers: BTreeMap<(&Key, &Bytes), Vec<&Call>> = BTreeMap::new();
    for (_, call) in world.history.mutations(b'm') {
        if let Op::SiblingsPut { value, .. } = call.op()
            && call.may_have_happened()
        {
            stories.entry(&call.request.key).or_default().push(Written { call, value, replacers: Vec::new() });
            call.read.iter().for_each(|read| replacers.entry((&call.request.key, read)).or_default().push(call));
        }
    }
    for written in stories.values_mut().flatten() {
        written.replacers = replacers.get(&(&written.call.request.key, written.value)).cloned().unwrap_or_default();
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
pub(super) fn may_be(look: &Look, story: &[Written], values: &[Bytes]) -> Result<(), String> {
    let held: BTreeSet<&Bytes> = values.iter().collect_tree();
    let met = || story.iter().filter(|written| look.may_meet(written.call));
    for Written { call, value, replacers } in met() {
        let mut replacers = replacers.iter().filter(|other| look.may_meet(other));
        if !held.contains(value) {
            if replacers.next().is_none() && look.must_meet(call) {
                return Err(format!("lost the sibling {value:?} of {call:?}; it holds {values:?}"));
            }
        } else if let Some(replacer) =
            replacers.find(|other| look.must_meet(other) && is_removed_whole(look, call, other))
        {
            return Err(format!("still holds {value:?}, which was replaced by {replacer:?}"));
        }
    }
    match held.iter().find(|value| !met().any(|written| written.value == **value)) {
        Some(value) => Err(format!("holds {value:?}, which was never written")),
        None => Ok(()),
    }
}
