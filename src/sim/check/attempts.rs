//! Decides what the checkers may assume about a write that ran more than once.
//!
//! A coordinator can rewrite its entries in a further round, a node repeats a write after an unanswered forward, and a
//! client retries. In each case the checkers require the attempt that was acknowledged.

use super::entries::{Evidence, is_element, path};
use super::{Look, is_lost};
use crate::data::list::ListOp;
use crate::data::op::{Condition, Reply};
use crate::data::operation::{FlagOp, HashOp, Operation, SetOp};
use crate::data::provenance::OperationTag;
use crate::data::sorted::{ScoreRule, SortedOp};
use crate::data::stream::StreamOp;
use crate::sim::exemption::Exemption;
use crate::sim::history::{Call, End};
use crate::sim::ledger::{Change, is_marker};
use crate::sim::world::World;

/// Returns true if `change` belongs to the attempt of `write` whose reply the client received.
pub(super) fn is_acknowledged(world: &World, write: &Call, change: &Change) -> bool {
    let Some(receipt) = &write.receipt else { return false };
    let sent_us = || world.ghost.ledger.sent_us.get(&write.op_id()).copied().unwrap_or(write.begun_us);
    world.ghost.is_single(write.op_id()) && !is_marker(&change.log)
        || !receipt.duplicate
            && receipt.coordinator == Some(world.nodes[change.node].id)
            && (sent_us()..=write.ended_us).contains(&change.at_us)
}

/// Returns true if the nodes in the receipt of `write` have stored a known attempt of it.
pub(super) fn is_stored(world: &World, write: &Call) -> bool {
    let changes = || world.ghost.ledger.changes_of(write.op_id());
    world.ghost.is_single(write.op_id())
        || changes().next().is_some()
            && !is_lost(world, write)
            && !world.exempts(Exemption::RepeatedWrite, write, !changes().any(|it| is_acknowledged(world, write, it)))
}

/// Returns true if only one attempt of `write` has a lasting effect: the only one, or the acknowledged one.
pub(super) fn has_one_effect(world: &World, write: &Call) -> bool {
    world.ghost.is_single(write.op_id())
        || is_stored(world, write)
            && (world.ghost.ledger.changes_of(write.op_id()).all(|change| is_acknowledged(world, write, change))
                || !world.exempts(Exemption::RepeatedWrite, write, !supersedes_others(world, write)))
}

/// Returns true if the acknowledged attempt of `write` must undo the others. A node's own repetition must, if the clocks
/// put it last. A client's retry must only if its coordinator has taken it for one.
fn supersedes_others(world: &World, write: &Call) -> bool {
    let ledger = &world.ghost.ledger;
    let markers = ledger.writes_to(&write.request.key, &OperationTag::of(write.op_id()).marker());
    match markers.max_by_key(|marker| ledger.stamp(marker)) {
        Some(latest) => is_acknowledged(world, write, latest) && !world.ghost.is_dot_lost(latest.dot),
        None => write.tries == 1 && adds_entries(write),
    }
}

fn adds_entries(write: &Call) -> bool {
    match write.op().operation() {
        Operation::Set(SetOp::Add(_))
        | Operation::Hash(HashOp::Set { .. })
        | Operation::Flag(FlagOp::Set(true))
        | Operation::Siblings(_)
        | Operation::Stream(StreamOp::Add { .. })
        | Operation::List(ListOp::Push { .. } | ListOp::Insert { .. }) => true,
        Operation::Sorted(SortedOp::Add { rule, .. }) => *rule == ScoreRule::ALWAYS,
        _ => false,
    }
}

/// Returns true if `copy` is from an earlier attempt of a conditional addition, and the acknowledged attempt had a reason to omit it.
/// The client then expects no such entry. For example, `LPUSHX` has found no list, or `HSETNX` another client's field.
pub(super) fn has_declined(evidence: &Evidence, write: &Call, copy: &Change) -> bool {
    let (world, look) = (evidence.look.world, Look::of(evidence.look.world, write));
    let is_gone = |entry: &Change| {
        let removals = world.ghost.ledger.removals_of(entry.dot).filter(|it| it.log.paths.contains(path(entry)));
        removals.filter_map(|it| evidence.writer(it)).any(|removal| look.must_meet(removal))
    };
    let is_others = |it: &Change| it.log.puts && it.log.op_id != copy.log.op_id && it.at_us <= write.ended_us;
    let is_taken = || world.ghost.ledger.writes_to(&copy.log.key, path(copy)).any(|it| is_others(it) && !is_gone(it));
    let adds_fewer = |count: usize| matches!(write.reply, Some(Reply::Integer(added)) if added < count as i64);
    match write.op().operation() {
        Operation::Hash(HashOp::Set { fields, absent_only: true }) => adds_fewer(fields.len()) && is_taken(),
        Operation::Sorted(SortedOp::Add { members, rule, .. }) => {
            rule.presence == Condition::Absent && adds_fewer(members.len()) && is_taken()
        }
        _ => is_element(path(copy)) && adds_fewer(1),
    }
}

/// Returns true if `look` cannot show an entry of `write` through another attempt, once it reflects `removal` of that entry.
pub(super) fn is_removed_whole(look: &Look, write: &Call, removal: &Call) -> bool {
    let (world, ledger) = (look.world, &look.world.ghost.ledger);
    let names =
        |change: &Change, call: &Call| ledger.removals_of(change.dot).any(|it| it.log.op_id == call.request.op_id);
    let took_other =
        |change: &Change| names(change, removal) && (!is_acknowledged(world, write, change) || names(change, write));
    world.ghost.is_single(write.op_id())
        || has_one_effect(world, write)
            && !world.exempts(Exemption::RepeatedWrite, write, ledger.changes_of(write.op_id()).any(took_other))
            && !world.exempts(Exemption::LaggingOwner, write, !look.must_meet(write))
}

/// Returns true if `pop` may have taken an element that its client never received.
///
/// A native client tells the coordinator that an earlier attempt has an unknown outcome. A client that only reuses its
/// operation ID cannot, but has seen that outcome itself.
pub(super) fn may_drop_element(world: &World, pop: &Call) -> bool {
    let ran_twice = pop.end == End::Acked && !world.ghost.is_single(pop.op_id());
    world.exempts(
        Exemption::PopReplyLost,
        pop,
        pop.end == End::Unknown || ran_twice && pop.maybe && (pop.request.is_unmarked() || pop.request.mixes),
    ) || ran_twice && (is_lost(world, pop) || super::has_lost_copy(world, pop, pop.ended_us))
}
