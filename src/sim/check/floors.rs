//! Checks that garbage collection is safe, by inspecting all disks when an owner starts collecting.
//!
//! 1. Every member of the circle has promised to create no more writes below the GC watermark (a timestamp), or all other members
//!    have fenced it (excluded it for being down too long).
//! 2. Every write below the watermark that is not lost is in the stable frontier (the join of all owners' causal
//!    contexts), including writes held only in a hint or by one owner.
//! 3. Every owner has applied the whole frontier.
//! 4. A node reuses a key's TTL generation 0 (its initial expiry period) only when no owner still holds an entry whose
//!    removal that node has applied.
//! 5. A node that removes expired entries during an outage removes none that the absent owner holds.
//!
//! The oracle checks in every batch that no write falls below a promise. Not checked: members that lost data during the
//! GC round and the keys that they held, members that were ever fenced, and whether more could have been
//! collected.

use std::collections::BTreeSet;

use crate::data::clock::{Hlc, Stamp};
use crate::data::collect::CollectTree;
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::object::Object;
use crate::data::path::{Path, key_prefix, parse_row_key, row_key};
use crate::data::row::{Generation, Row};
use crate::node::fence;
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::gc::content_of;
use crate::node::replica::sync::snapshot::context_after_start;
use crate::node::replica::{inspect, inspect_log};
use crate::node::replies::REPLIES;
use crate::sim::disk::Broken;
use crate::sim::exemption::Exemption;
use crate::sim::oracle::Knowledge;
use crate::sim::plan::{Fault, Kind};
use crate::sim::world::World;
use crate::storage::{Batch, Op, Space, Storage, StoreError};
use crate::wire::codec;

/// Returns the members of which `node` has fenced a store.
pub(super) fn fences_of(world: &World, node: usize) -> BTreeSet<NodeId> {
    read(world, node, |disk| fence::inspect(disk)).into_iter().map(|(member, _)| member).collect_tree()
}

/// Checks that it is safe for node `at` to start collecting garbage within the bounds `cut` (rules 1 to 3 of this
/// module): no older write can still appear, and every owner has applied the existing ones. `since_us` is when its GC
/// round started.
pub fn cut(world: &World, at: usize, partition: Partition, cut: &GcBounds, since_us: u64) -> Result<(), String> {
    let oracle = &world.ghost;
    let forgot = |node: usize| super::has_forgotten(world, node, since_us);
    let view = world.view_of_shard(at, partition);
    // A node that lost its record collects by a layout that the others have left.
    if world.exempts_event(
        Exemption::ForgottenState,
        at as u64,
        world.placement().has_left_epoch(world.nodes[at].id, view.epoch()),
    ) {
        return Ok(());
    }
    let all = (0..world.nodes.len()).filter(|node| view.is_active(world.nodes[*node].id));
    let fences_of = |node: usize| fences_of(world, node);
    let fenced = fences_of(at);
    let is_fenced =
        |node: usize| world.exempts_event(Exemption::FencedMember, node as u64, fenced.contains(&world.nodes[node].id));
    let may_write = |id: NodeId| !view.is_outside_circle(partition, id) || view.is_absent(id);
    let circle = all.clone().filter(|member| may_write(world.nodes[*member].id));
    for member in circle.filter(|member| oracle.promised(*member, partition) < cut.floor && !forgot(*member)) {
        let id = world.nodes[member].id;
        let mut others = all.clone().filter(|other| !is_fenced(*other) && !forgot(*other));
        if let Some(other) = others.find(|other| *other != member && !fences_of(*other).contains(&id)) {
            return Err(format!(
                "node {at} collects below {:?} of {partition:?}; node {member} has promised {:?} and is not fenced by node {other}",
                cut.floor,
                oracle.promised(member, partition)
            ));
        }
    }
    let asked: Vec<usize> = all.filter(|member| !is_fenced(*member)).collect();
    let missing: Vec<_> = oracle
        .made_below(partition, cut.floor)
        .filter(|(dot, minter)| !cut.target.contains(*dot) && asked.contains(minter))
        .filter(|(dot, _)| {
            let held = |node: usize| {
                oracle
                    .key_of((partition, *dot))
                    .is_none_or(|key| super::may_have_held(world, node, key, 0, world.now_us))
            };
            !world.exempts_event(
                Exemption::CopyLost,
                since_us,
                asked.iter().any(|node| oracle.forgot_since(*node, since_us) && held(*node)),
            )
        })
        .collect();
    if !missing.is_empty() {
        for node in &asked {
            let knowledge = read(world, *node, |disk| Knowledge::read(disk, world.plan.partitions));
            if let Some((dot, _)) = missing.iter().find(|(dot, _)| knowledge.has((partition, *dot))) {
                return Err(format!(
                    "node {at} collects below {:?} of {partition:?}; {dot:?} is older and held by node {node}, but is not in the frontier",
                    cut.floor
                ));
            }
        }
    }
    for owner in view.owners(partition).filter_map(|owner| world.number_of(owner)) {
        // An owner replays its saved writes before it answers any request, so they count as applied.
        let seen = read(world, owner, |disk| context_after_start(disk, partition));
        if asked.contains(&owner) && !seen.covers(&cut.target) && !forgot(owner) {
            return Err(format!(
                "node {at} collects up to {:?} of {partition:?}, but node {owner} has applied only {seen:?}",
                cut.target
            ));
        }
    }
    Ok(())
}

/// Checks rule 4 of this module. Node `at` reuses a key's TTL generation 0 (its first expiry period) when `batch`
/// clears that generation's expiry. Fails if another owner still holds a value from the generation that `at` has
/// removed.
pub fn reopened(world: &World, at: usize, incarnation: Incarnation, batch: &Batch) -> Result<(), String> {
    for op in batch {
        let Op::Put { space: Space::Log, key, value } = op else { continue };
        let Some((partition, dot, entry)) = inspect_log(key, value) else { continue };
        let deadline = Path::deadline(Generation(0));
        if dot.incarnation != incarnation || entry.op_id.is_some() || entry.paths != [deadline.clone()] {
            continue;
        }
        let prefix = key_prefix(partition, &entry.key);
        let is_reopened = batch.into_iter().any(|op| match op {
            Op::Put { space: Space::Rows, key, value } => {
                key[..] == row_key(&prefix, &deadline)[..] && opens(&value[..], entry.made, incarnation)
            }
            _ => false,
        });
        let Some(seen) = world.nodes[at].shard(partition).and_then(|shard| shard.seen(partition)) else { continue };
        if !is_reopened {
            continue;
        }
        // A repair can bring back an old expiry row of this node with the entries written since. Those are not removed.
        let own = rows_of(world, at, &prefix);
        let held: Vec<_> = own.iter().flat_map(|(path, row)| content_of(path, row, Generation(0))).collect();
        let owners = world.view_of_shard(at, partition);
        let owners = owners.owners(partition).filter_map(|owner| world.number_of(owner));
        for owner in owners.filter(|owner| *owner != at && !is_left_out(world, at, *owner)) {
            for (path, row) in rows_of(world, owner, &prefix) {
                let mut dots = content_of(&path, &row, Generation(0));
                dots.retain(|dot| seen.contains(*dot) && !held.contains(dot));
                if !dots.is_empty() {
                    return Err(format!(
                        "node {at} reuses TTL generation 0 of {:?}, but node {owner} still has {path:?} {row:?}",
                        entry.key
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks rule 5 of this module for the removals that node `at` made in `batch`. The rule relies on the failure detector,
/// so it is checked only in runs whose single fault cuts a node off from all others.
pub(crate) fn swept(world: &World, at: usize, incarnation: Incarnation, batch: &Batch) -> Result<(), String> {
    let [Fault { kind: kind @ (Kind::Kill | Kind::Isolate), node: absent, at_us, for_us, .. }] = world.plan.faults[..]
    else {
        return Ok(());
    };
    for op in batch {
        let Op::Put { space: Space::Log, key, value } = op else { continue };
        let Some((partition, dot, entry)) = inspect_log(key, value) else { continue };
        let is_own_removal = dot.incarnation == incarnation && entry.op_id.is_none() && !entry.removes.is_empty();
        // Storing a reply again replaces the first one, and carries no operation ID either.
        if !is_own_removal || entry.key.namespace == REPLIES || at == absent {
            continue;
        }
        // An ordinary GC round removes only entries that expired before the absent node's last promise.
        let promised_ms = world.ghost.promised(absent, partition).wall_ms();
        let prefix = key_prefix(partition, &entry.key);
        let theirs = Object::new(rows_of(world, absent, &prefix));
        // A full sync logs the removals that its sender has already applied. Those were checked where they began.
        let is_passed_on = |dot| {
            (0..world.nodes.len()).filter(|node| *node != at).any(|node| {
                read(world, node, |disk| inspect(disk, partition)).seen.contains(dot)
                    && rows_of(world, node, &prefix).iter().all(|(_, row)| !row.holds(dot))
            })
        };
        // The node cannot extend a value that was written in its absence, and had expired by its return.
        let back_us = (at_us + if kind == Kind::Kill { for_us / 2 } else { for_us }).min(world.plan.hurt_us);
        let back_ms = world.wall_at(back_us) - world.clock_error_ms(back_us);
        let came_expired = |path: &Path, dot: Dot| {
            let mut writes = world.ghost.ledger.writes_to(&entry.key, path);
            let applies = writes.any(|it| it.dot.1 == dot && it.at_us > at_us && it.node != absent)
                && theirs.visible_entries(back_ms).all(|live| live.dot != dot);
            world.exempts_event(Exemption::ExpiredOnArrival, dot.incarnation.0 ^ dot.counter, applies)
        };
        if !world.view_of_shard(at, partition).is_up(world.nodes[absent].id)
            && let Some(held) = theirs.visible_entries(promised_ms).find(|held| {
                entry.removes.contains(&held.dot) && !is_passed_on(held.dot) && !came_expired(&held.path, held.dot)
            })
            && !world.exempts_event(
                Exemption::FencedMember,
                absent as u64,
                (1..=world.now_us).contains(&world.plan.horizon_us),
            )
        {
            return Err(format!("node {at} removes {held:?} of {:?}, which node {absent} may extend", entry.key));
        }
    }
    Ok(())
}

fn opens(value: &[u8], made: Hlc, incarnation: Incarnation) -> bool {
    let stamp = Stamp { hlc: made, incarnation };
    matches!(codec::decode::<Row>(value, 1 << 20), Ok(Row::Deadline(row)) if row.at_ms.is_none() && row.stamp == stamp)
}

fn is_left_out(world: &World, at: usize, owner: usize) -> bool {
    let (id, store) = (world.nodes[owner].id, world.nodes[owner].store);
    world.exempts_event(Exemption::FencedMember, owner as u64, world.nodes[at].has_fenced(id, store))
}

fn rows_of(world: &World, node: usize, prefix: &[u8]) -> Vec<(Path, Row)> {
    let mut rows = Vec::new();
    read(world, node, |disk| {
        disk.scan(Space::Rows, prefix, &[prefix, &[u8::MAX; 8]].concat(), &mut |key, value| {
            if let (Some((.., path)), Ok(row)) = (parse_row_key(key), codec::decode::<Row>(value, 1 << 20)) {
                rows.push((path, row));
            }
            true
        })
    });
    rows
}

/// Reads a node's disk, bypassing any injected I/O errors.
pub fn read<T>(world: &World, node: usize, inspect_disk: impl FnOnce(&dyn Storage) -> Result<T, StoreError>) -> T {
    let disk = &world.nodes[node].disk;
    let broken = disk.set_broken(Broken::Nothing);
    let found = inspect_disk(disk).expect("injected errors are disabled");
    disk.set_broken(broken);
    found
}
