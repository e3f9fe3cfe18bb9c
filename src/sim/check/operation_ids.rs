//! Checks that an operation ID is replicated as widely as its write: in an idle cluster, every owner stores each ID
//! that another owner stores. Otherwise the loss of one disk would let a retry be applied a second time.
//!
//! IDs near the end of their window are exempt. So is a write
//! whose coordinator, and every owner that acknowledged it, has lost data: a late hint may then give one owner the ID, after
//! the others have got the row by read repair and have compared their IDs.

use super::super::level_load::has_clock_leap;
use super::super::world::World;
use super::floors;
use crate::data::id::OpId;
use crate::node::replica::stores_operation;
use crate::sim::exemption::Exemption;

pub(crate) fn replicated(world: &World) -> Result<(), String> {
    let view = world.placement();
    if world.exempts_event(Exemption::WrongClock, 0, has_clock_leap(&world.plan)) {
        return Ok(());
    }
    let latest_ms = world.true_ms() + world.plan.skew_ms + 1_000;
    for call in world.history.calls.iter().filter(|call| call.request.remember) {
        let is_kept = |op_id: &OpId| latest_ms < op_id.wall_ms() + world.plan.op_id_window_ms;
        let Some(op_id) = call.request.op_id.filter(is_kept) else { continue };
        let partition = world.partition_of(&call.request.key);
        let owners = view.owners(partition).filter_map(|owner| world.number_of(owner));
        let (with, without): (Vec<usize>, Vec<usize>) =
            owners.partition(|node| floors::read(world, *node, |disk| stores_operation(disk, partition, op_id)));
        let has_forgotten = |node| world.ghost.forgot_since(node, call.begun_us);
        let acks = call.receipt.iter().flat_map(|receipt| &receipt.acks).filter(|ack| ack.stand_in_for.is_none());
        let is_orphan = (call.owner_acks() < 2 || acks.filter_map(|ack| world.number_of(ack.node)).all(has_forgotten))
            && world.ghost.minted(op_id).any(|(_, coordinator)| has_forgotten(coordinator));
        if !with.is_empty()
            && !without.is_empty()
            && !super::is_lost(world, call)
            && !world.exempts(Exemption::IncrementCountedTwice, call, is_orphan)
        {
            return Err(format!("the owners {without:?} lack the operation ID that {with:?} store for {call:?}"));
        }
    }
    Ok(())
}
