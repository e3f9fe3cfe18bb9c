//! Checks key scans: a page omits no key that certainly existed, and lists no key that was never written.
//!
//! A key certainly exists if a write to it was acknowledged before the scan by enough owners to intersect any majority,
//! no disk has lost data since, and no client ever sent an operation that could remove it. After healing, `final_reads`
//! checks scans exactly.

use super::super::history::{Call, End};
use super::super::world::{Scan, World};
use crate::data::op::{Key, Op, Reply, SetExpiry};
use crate::data::path::key_hash;

/// Checks that the history allows the page that a scan returned.
pub fn judge(world: &World, scan: &Scan) -> Result<(), String> {
    let Some(Ok(page)) = &scan.answer else { return Ok(()) };
    let request = &scan.request;
    let is_in_page = |call: &&Call| {
        let hash = key_hash(&call.request.key);
        world.partition_of(&call.request.key) == request.partition
            && request.after.is_none_or(|after| hash > after)
            && page.next.is_none_or(|next| hash <= next)
    };
    let calls = || world.history.calls.iter().filter(|call| !call.op().is_read());
    let was_written = |key: &Key| world.frontend_has_written(key) || calls().any(|call| call.request.key == *key);
    if let Some((key, _)) = page.keys.iter().find(|(key, _)| !was_written(key)) {
        return Err(format!("lists {key:?}, which was never written, in {page:?} for {request:?}"));
    }
    for call in calls().filter(is_in_page).filter(|call| is_in_every_majority(world, call, scan.begun_us)) {
        let key = &call.request.key;
        let takes = |other: &Call| other.request.key == *key && !other.op().is_read() && !only_adds(other.op());
        if !page.keys.iter().any(|(listed, _)| listed == key) && !calls().any(takes) {
            return Err(format!("omits {key:?} of {call:?}, in {page:?} for {request:?}"));
        }
    }
    Ok(())
}

/// Returns true if, before `by_us`, enough owners acknowledged the write to intersect any majority, and none has lost
/// data since.
fn is_in_every_majority(world: &World, call: &Call, by_us: u64) -> bool {
    let replicas = usize::from(world.plan.replicas);
    call.end == End::Acked
        && call.ended_us < by_us
        // A possible retry logs its operation ID even if its condition fails, so its receipt is not `unchanged`.
        && !matches!(call.reply, Some(Reply::Bool(false) | Reply::Old { written: false, .. }))
        && call.owner_acks() + replicas / 2 + 1 > replicas
        && call.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate && !receipt.unchanged)
        && super::attempts::is_stored(world, call)
        && !super::has_lost_copy(world, call, world.now_us)
}

/// Returns true if the operation makes its key exist and sets no expiry.
fn only_adds(op: &Op) -> bool {
    match op {
        Op::Set { expiry, .. } => *expiry == SetExpiry::Never,
        Op::Increment { .. } | Op::Append { .. } => true,
        Op::SetAdd { .. } | Op::HashSet { .. } | Op::HashIncrement { .. } | Op::SiblingsPut { .. } => true,
        _ => false,
    }
}
