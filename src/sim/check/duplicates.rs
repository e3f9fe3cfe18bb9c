//! Checks the receipt of a retry that has found its first attempt.
//!
//! Such a retry may replicate the key's current rows, without the operation ID. Each node in the receipt must then hold
//! every entry of the write that nothing has replaced, and no owner in it may keep an entry that the write has removed.

use super::entries::{Entry, Evidence, Writes, path};
use super::{Look, floors, has_lost_copy};
use crate::data::consistency::{Ack, Receipt};
use crate::data::path::{key_prefix, row_key};
use crate::data::row::Row;
use crate::node::replica::sync::snapshot::context_after_start;
use crate::sim::exemption::Exemption;
use crate::sim::history::Call;
use crate::sim::ledger::Change;
use crate::sim::world::World;
use crate::storage::Space;
use crate::wire::codec;

pub(super) fn check(world: &World, call: &Call, receipt: &Receipt) -> Result<(), String> {
    let (oracle, op_id) = (&world.ghost, call.op_id());
    let mut live = Entry::all_of(world, call);
    live.retain(|entry| entry.copies.iter().all(|copy| is_current(world, copy)));
    for ack in &receipt.acks {
        let Some(node) = world.number_of(ack.node) else { return Err(format!("{:?} is not a member", ack.node)) };
        if oracle.ever_held(node, op_id, ack.stand_in_for) && (!ack.fsynced || oracle.was_durable(node, op_id)) {
            continue;
        }
        let lacks_entry = live.iter().any(|entry| !entry.copies.iter().any(|copy| holds(world, node, ack, copy)));
        let lacks_removal = ack.stand_in_for.is_none()
            && oracle.ledger.changes_of(op_id).any(|change| keeps_removed_entry(world, node, call, change))
            && !world.exempts(Exemption::RepeatedWrite, call, !oracle.is_single(op_id));
        let may_be_partial = oracle.has_full_sync_since(world.partition_of(&call.request.key), call.begun_us);
        if (lacks_entry || lacks_removal)
            && !has_lost_copy(world, call, world.now_us)
            && !world.exempts(Exemption::RepeatedWrite, call, oracle.had_no_effect(op_id) && !oracle.is_single(op_id))
            && !world.exempts(Exemption::RetryWithFewCopies, call, may_be_partial)
        {
            return Err(format!("node {node} lacks the effect of the retried {call:?}, but is in {receipt:?}"));
        }
    }
    Ok(())
}

/// Returns true if no mutation and no TTL can have taken the place of `copy` in its row.
fn is_current(world: &World, copy: &Change) -> bool {
    let (ledger, writes) = (&world.ghost.ledger, Writes::new());
    let evidence = Evidence { look: Look::last(world), writes: &writes };
    ledger.removals_of(copy.dot).next().is_none()
        && ledger.writes_to(&copy.log.key, path(copy)).next_back().is_some_and(|last| last.dot == copy.dot)
        && !evidence.may_be_removed(copy)
        && !evidence.may_be_expired(copy, 0)
}

fn holds(world: &World, node: usize, ack: &Ack, copy: &Change) -> bool {
    let (partition, dot) = copy.dot;
    let seen = match ack.fsynced {
        true => context_after_start(&world.nodes[node].disk.durable_copy(), partition).expect("the copy has no faults"),
        false => floors::read(world, node, |disk| context_after_start(disk, partition)),
    };
    seen.contains(dot) || world.ghost.has_hinted(node, copy.dot, ack.fsynced)
}

/// Returns true if `node` still stores an entry that `change` removes, and that the node had before `call` began.
fn keeps_removed_entry(world: &World, node: usize, call: &Call, change: &Change) -> bool {
    let (partition, log) = (change.dot.0, &change.log);
    let was_there = |dot| world.ghost.logged_us(node, (partition, dot)).is_some_and(|at_us| at_us < call.begun_us);
    log.paths.iter().filter(|_| !log.puts).any(|path| {
        let at = row_key(&key_prefix(partition, &log.key), path);
        let stored = floors::read(world, node, |disk| disk.get(Space::Rows, &at));
        let row = stored.and_then(|value| codec::decode::<Row>(&value, 1 << 20).ok());
        row.is_some_and(|row| log.removes.iter().any(|dot| row.holds(*dot) && was_there(*dot)))
    })
}
