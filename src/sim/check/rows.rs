//! Checks that rows and causal contexts agree, even during the fault phase.
//!
//! 1. Owners with equal causal contexts hold equal rows. This is checked after writes, ignoring values that expire
//!    soon, as all stored replies do.
//! 2. After a full sync, once the dots of the rows it left behind have been added to the causal context, every dot in a
//!    row is in that context. Anti-entropy would never spread a dot outside it.
//!
//! Owners in the middle of a full sync are skipped. Rule 1 also skips an owner that has not yet applied everything that
//! its sync source had at the last page: the owner may lack a row whose removal is still in flight. `convergence`
//! checks that the removal arrives. The same holds for an owner with saved writes that it has yet to replay after a
//! snapshot: the removal may be in a later page, and nothing reads the copy until then.

use super::super::world::World;
use super::convergence::essence;
use super::{client_rows_on, floors, rows_on};
use crate::data::context::Context;
use crate::data::id::Partition;
use crate::data::row::Row;
use crate::node::replica::sync::snapshot::dots_in_marker;
use crate::wire::codec;

/// Values that expire within this time are not compared, because clocks may be an hour ahead and each owner collects on
/// its own schedule.
const LATER_MS: u64 = 2 * 3_600_000;

/// Returns the dots that a running node holds. After a snapshot, its causal context lacks the writes that it has saved on
/// its disk and not yet replayed.
pub(super) fn held_dots(world: &World, at: usize, partition: Partition) -> Option<Context> {
    let shard = world.nodes[at].shard(partition)?;
    let mut held = shard.seen(partition)?.clone();
    if shard.replica().is_replaying(partition) {
        for dot in floors::read(world, at, |disk| dots_in_marker(disk, partition)) {
            held.insert(dot);
        }
    }
    Some(held)
}

/// Checks that this owner's live rows equal those of every other owner with the same causal context.
pub fn alike(world: &World, at: usize, partition: Partition) -> Result<(), String> {
    let settled = |node: usize| {
        // After a failed commit, the causal context in memory is ahead of the disk. The node serves no data then.
        let shard = world.nodes[node].shard(partition).filter(|_| !world.nodes[node].failed)?;
        let seen = shard.seen(partition)?;
        let is_settled = !shard.is_syncing(partition)
            && !seen.is_empty()
            && world.ghost.is_sure(node, partition)
            && world.ghost.has_caught_up(node, partition, seen)
            && held_dots(world, node, partition).is_some_and(|held| seen.covers(&held));
        is_settled.then_some(seen)
    };
    let Some(seen) = settled(at) else { return Ok(()) };
    let view = world.placement();
    let owners: Vec<usize> = view.holders(partition).filter_map(|owner| world.number_of(owner)).collect();
    if !owners.contains(&at) {
        return Ok(());
    }
    let wall_ms = world.true_ms() + LATER_MS;
    let mine = floors::read(world, at, |disk| client_rows_on(disk, partition));
    for other in owners.into_iter().filter(|other| *other != at && settled(*other) == Some(seen)) {
        let theirs = floors::read(world, other, |disk| client_rows_on(disk, partition));
        if mine == theirs {
            continue;
        }
        let (mine, theirs) = (essence(&mine, wall_ms), essence(&theirs, wall_ms));
        if let Some(key) = mine.keys().chain(theirs.keys()).find(|key| mine.get(*key) != theirs.get(*key)) {
            return Err(format!(
                "{key:?}: node {at} holds {:?}, node {other} {:?}, although both have the context {seen:?}",
                mine.get(key),
                theirs.get(key),
            ));
        }
    }
    Ok(())
}

/// Checks that every dot in a node's rows is in its causal context.
pub fn seen(world: &World, at: usize, partition: Partition) -> Result<(), String> {
    let Some(seen) = world.nodes[at].shard(partition).and_then(|shard| shard.seen(partition)) else { return Ok(()) };
    for (key, value) in floors::read(world, at, |disk| rows_on(disk, partition)) {
        let Ok(row) = codec::decode::<Row>(&value, 1 << 20) else { continue };
        if let Some(dot) = row.dots().into_iter().find(|dot| !seen.contains(*dot)) {
            return Err(format!(
                "{dot:?} is in {key:?} on node {at} but not in its context: {row:?}; context {seen:?}"
            ));
        }
    }
    Ok(())
}
