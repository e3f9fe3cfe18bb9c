//! Checks write receipts: every node that a receipt lists has stored the write, fsynced it if claimed, and the
//! acknowledgements satisfy the requested consistency level. A write that finds its work done must satisfy it too.
//!
//! The required counts are recomputed here from the request. `duplicates` checks the nodes of a deduplicated retry,
//! because replicas may have received the earlier attempt's effect as rows, not as an operation.

use std::collections::{BTreeMap, BTreeSet};

use super::super::history::Call;
use super::super::world::World;
use super::{counts_only_owners, has_lost_copy};
use crate::data::collect::CollectTree;
use crate::data::consistency::{Ack, Level, Receipt};
use crate::data::id::NodeId;
use crate::data::op::{Op, Reply, Response};
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::row::Row;
use crate::storage::{Space, Storage};
use crate::wire::codec;

/// Checks the receipt of a response that node `at` is sending to a client.
pub fn check(world: &World, at: usize, call: &Call, response: &Response) -> Result<(), String> {
    let receipt = &response.receipt;
    if response.result.is_err() || call.op().is_read() {
        return Ok(());
    }
    let op_id = call.op_id();
    let has_written = !receipt.unchanged && world.ghost.minted(op_id).next().is_some();
    let consistency = call.request.consistency;
    let counted: Vec<&Ack> = receipt
        .acks
        .iter()
        .filter(|ack| ack.stand_in_for.is_none() || !consistency.owners_only || consistency.write == Level::Any)
        .collect();
    let replicas = world.fewest_owners_around(receipt.layout);
    meets(world, at, call, (consistency.write, replicas), &counted)?;
    if let Some(level) = consistency.durable {
        let fsynced: Vec<&Ack> = counted.iter().copied().filter(|ack| ack.fsynced).collect();
        meets(world, at, call, (level, replicas), &fsynced)
            .map_err(|message| format!("counting only fsynced copies: {message}"))?;
    }
    let zones = counted.iter().map(|ack| ack.zone).collect_tree::<BTreeSet<_>>().len();
    if zones < usize::from(consistency.zones) && world.has_first_layout() {
        return Err(format!("{} zones were needed, got {:?} for {call:?}", consistency.zones, receipt.acks));
    }
    if !receipt.duplicate {
        absence_meets_level(world, call, response)?;
    }
    if !has_written {
        return Ok(());
    }
    if receipt.duplicate { super::duplicates::check(world, call, receipt) } else { acks_are_true(world, call, receipt) }
}

/// Checks that every node in the receipt has stored the write, and has fsynced it if the receipt says so.
fn acks_are_true(world: &World, call: &Call, receipt: &Receipt) -> Result<(), String> {
    let op_id = call.op_id();
    // For an operation without effect, a fallback node keeps the rows that the operation found, without its ID.
    for ack in receipt.acks.iter().filter(|ack| ack.stand_in_for.is_none() || !world.ghost.had_no_effect(op_id)) {
        let Some(node) = world.number_of(ack.node) else { return Err(format!("{:?} is not a member", ack.node)) };
        let has_seen = || {
            world.ghost.minted(op_id).any(|((partition, dot), _)| {
                super::rows::held_dots(world, node, partition).is_some_and(|seen| seen.contains(dot))
            })
        };
        if !world.ghost.ever_held(node, op_id, ack.stand_in_for) && !has_seen() {
            return Err(format!("node {node} never held {op_id} of {call:?}, but {receipt:?} says it did"));
        }
        // Another node may have received the write as a row, without its ID. The node that made it cannot have.
        let is_maker = world.ghost.minted(op_id).all(|(_, maker)| maker == node) && !world.ghost.had_no_effect(op_id);
        if ack.fsynced && !world.ghost.was_durable(node, op_id) && (is_maker || !has_seen()) {
            return Err(format!("node {node} had not synced {op_id}, but {receipt:?} says it had"));
        }
    }
    Ok(())
}

/// Checks an `SREM` or `HDEL` that has found nothing to remove: as many owners as its level needs lack the entries, and
/// would lack them after a power cut if it is durable. An entry that reached an owner during the request does not count.
fn absence_meets_level(world: &World, call: &Call, response: &Response) -> Result<(), String> {
    let (key, consistency) = (&call.request.key, call.request.consistency);
    let (component, names) = match (key.bytes[0], call.op(), &response.result) {
        (b's', Op::SetRemove { members }, Ok(Reply::Integer(0))) => (Component::Member, members),
        (b'h', Op::HashRemove { fields }, Ok(Reply::Integer(0))) => (Component::Field, fields),
        _ => return Ok(()),
    };
    if world.changes_layout() || !counts_only_owners(world, consistency) || has_lost_copy(world, call, world.now_us) {
        return Ok(());
    }
    let (partition, ledger) = (world.partition_of(key), &world.ghost.ledger);
    let has_entry = |node: usize, disk: &dyn Storage| {
        names.iter().map(|name| Path::new(component, name.clone())).any(|path| {
            let stored = disk.get(Space::Rows, &row_key(&key_prefix(partition, key), &path)).ok().flatten();
            let Some(row) = stored.and_then(|value| codec::decode::<Row>(&value, 1 << 20).ok()) else { return false };
            ledger.writes_to(key, &path).any(|change| {
                row.holds(change.dot.1)
                    && change.log.op_id.is_some_and(|op_id| world.ghost.is_single(op_id))
                    && world
                        .ghost
                        .logged_us(node, change.dot)
                        .is_some_and(|at_us| at_us < call.begun_us && !world.ghost.forgot_since(node, at_us))
            })
        })
    };
    let require = |level: Level, has_entry: &dyn Fn(usize) -> bool| {
        let owners = world.placement().owners(partition).filter_map(|owner| world.number_of(owner));
        let (with, without): (Vec<usize>, Vec<usize>) = owners.partition(|node| has_entry(*node));
        let needed =
            if matches!(level, Level::LocalQuorum | Level::Any) { 0 } else { level.needed(world.plan.replicas) };
        match without.len() < usize::from(needed) {
            true => {
                Err(format!("the owners {with:?} still have an entry, against {level:?}: {response:?} for {call:?}"))
            }
            false => Ok(()),
        }
    };
    require(consistency.write, &|node| has_entry(node, &world.nodes[node].disk))?;
    consistency
        .durable
        .map_or(Ok(()), |level| require(level, &|node| has_entry(node, &world.nodes[node].disk.durable_copy())))
}

/// Checks that the acknowledgements satisfy a consistency level. They must come from enough distinct nodes, and also
/// represent enough distinct owners; a fallback node represents the owner for which it stores the hint.
fn meets(world: &World, at: usize, call: &Call, (level, replicas): (Level, u8), acks: &[&Ack]) -> Result<(), String> {
    let place = |ack: &Ack| ack.stand_in_for.unwrap_or(ack.node);
    if !matches!(level, Level::LocalQuorum | Level::EachQuorum) {
        let needed = usize::from(level.needed(replicas).min(replicas));
        let places = acks.iter().map(|ack| place(ack)).collect_tree::<BTreeSet<_>>().len();
        let nodes = acks.iter().map(|ack| ack.node).collect_tree::<BTreeSet<_>>().len();
        if places < needed || nodes < needed {
            return Err(format!("{needed} acknowledgements were needed, got {acks:?} for {call:?}"));
        }
        return Ok(());
    }
    if !world.has_first_layout() {
        return Ok(());
    }
    let view = world.view_of(at);
    let owners: Vec<NodeId> = view.owners(view.partition_of(&call.request.key.bytes)).collect();
    let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for owner in &owners {
        zones.entry(view.zone_name(*owner)).or_default().push(*owner);
    }
    if level == Level::LocalQuorum {
        let asked = view.zone_name(world.nodes[at].id);
        let local = if zones.contains_key(asked) { asked } else { view.zone_name(owners[0]) };
        zones.retain(|zone, _| *zone == local);
    }
    for (zone, owners) in zones {
        // `EachQuorum` requires the copies to be inside each zone.
        let counts = |ack: &Ack| level == Level::LocalQuorum || view.zone_name(ack.node) == zone;
        let is_filled = |owner: &&NodeId| acks.iter().any(|ack| place(ack) == **owner && counts(ack));
        let majority = owners.len() / 2 + 1;
        if owners.iter().filter(is_filled).count() < majority {
            return Err(format!("{majority} of {owners:?} in {zone} were needed, got {acks:?} for {call:?}"));
        }
    }
    Ok(())
}
