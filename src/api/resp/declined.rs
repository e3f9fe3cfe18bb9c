//! Makes a command meet its write level if it reads its keys and then declines to write.
//!
//! For example, `COPY a b` at `WRITE all` finds `b`, which only two owners have. Before the command replies 0, it sends a
//! write without effect to each key that it has read. The coordinator of such a write replicates the state that it finds.
//! A read that has already shown the state on enough owners needs no such write.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Plan;
use crate::data::collect::CollectTree;
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::op::{Key, Op};
use crate::data::step::StepOp;

/// Returns the requests that must precede the reply if `plan` makes none of the writes that it has declared. Each has the
/// index of the read that it confirms.
pub(super) fn confirmations(plan: &Plan) -> BTreeMap<usize, (Key, Op)> {
    let Plan::Many(many) = plan else { return BTreeMap::new() };
    if many.later.is_empty() || !many.parts.iter().all(|(_, op)| op.is_read()) {
        return BTreeMap::new();
    }
    let last_reads: BTreeMap<&Key, (usize, &Op)> =
        many.parts.iter().enumerate().map(|(at, (key, op))| (key, (at, op))).collect_tree();
    let confirm = |read: &Op| match read {
        Op::SetContains { members } => StepOp::ConfirmMembers(members.clone()),
        _ => StepOp::ConfirmKey,
    };
    last_reads.into_iter().map(|(key, (at, read))| (at, (key.clone(), Op::from(confirm(read))))).collect_tree()
}

pub(super) fn is_confirmation(op: &Op) -> bool {
    matches!(op, Op::Step(StepOp::ConfirmKey | StepOp::ConfirmMembers(_)))
}

/// Returns true if the read with this receipt has found the same state on as many owners as a write at `asked` needs.
pub(super) fn shows_level(receipt: &Receipt, asked: Consistency, replicas: u8) -> bool {
    let has_copies = match asked.write {
        Level::LocalQuorum | Level::EachQuorum => asked.read == asked.write || asked.read == Level::All,
        level => receipt.owners() >= usize::from(level.needed(replicas)),
    };
    let zones: BTreeSet<_> =
        receipt.acks.iter().filter(|ack| ack.stand_in_for.is_none()).map(|ack| ack.zone).collect_tree();
    has_copies
        && zones.len() >= usize::from(asked.zones)
        && asked.durable.is_none()
        && receipt.disagreed.is_empty()
        && !receipt.is_degraded()
}
