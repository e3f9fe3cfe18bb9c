//! Makes a command meet its write level if it reads its keys and then declines to write.
//!
//! For example, `COPY a b` at `WRITE all` finds `b`, which only two owners have. Before the command replies 0, it sends a
//! write without effect to each key that it has read. The coordinator of such a write replicates the state that it finds.

use std::collections::BTreeMap;

use super::plan::Plan;
use crate::data::collect::CollectTree;
use crate::data::op::{Key, Op};
use crate::data::step::StepOp;

/// Returns the requests that must precede the reply if `plan` makes none of the writes that it has declared.
pub(super) fn confirmations(plan: &Plan) -> Vec<(Key, Op)> {
    let Plan::Many(many) = plan else { return Vec::new() };
    if many.later.is_empty() || !many.parts.iter().all(|(_, op)| op.is_read()) {
        return Vec::new();
    }
    let last_reads: BTreeMap<&Key, &Op> = many.parts.iter().map(|(key, op)| (key, op)).collect_tree();
    let confirm = |read: &Op| match read {
        Op::SetContains { members } => StepOp::ConfirmMembers(members.clone()),
        _ => StepOp::ConfirmKey,
    };
    last_reads.into_iter().map(|(key, read)| (key.clone(), confirm(read).into_op())).collect()
}

pub(super) fn is_confirmation(op: &Op) -> bool {
    matches!(StepOp::of(op), Some(StepOp::ConfirmKey | StepOp::ConfirmMembers(_)))
}
