//! Makes the retry of a command of several steps follow the decisions of its first attempt.
//!
//! A retry reads its keys again, and sees the first attempt's own writes: the destination of a `COPY` now exists. A command
//! with an operation ID therefore never omits a write because of a read. It sends a *placeholder* under that write's ID.
//! The owners accept only one write per ID, so the first attempt to reach a step decides it. A later attempt that disagrees is
//! refused, and takes the other branch.
//!
//! This repeats decisions, but not data. A command whose first attempt changes the data that its retry would write, such as
//! `RENAME`, refuses an ID before it starts (`commands::steps::check_no_op_id`).

use super::plan::{Part, Plan};
use super::protocol::error;
use super::protocol::frame::Frame;
use crate::data::failure::Invalid;
use crate::data::id::{OpId, hash64, mix64};
use crate::data::op::{Key, Op, Reply, RequestError};

/// The error of a command whose operation ID has already served for other data.
pub(super) const OUTDATED: &str = "ERR this operation ID was used for another write, or the command's sources have changed \
    since an attempt that may be incomplete: send the command with a new ID";

/// Derives the operation ID of request `number` from the command's `id`, keeping its timestamp.
pub(super) fn derived(id: OpId, number: u64) -> OpId {
    let mut seed = [0; 24];
    seed[..16].copy_from_slice(&id.0);
    seed[16..].copy_from_slice(&number.to_be_bytes());
    let hash = hash64(&seed);
    let mut random = [0; 10];
    random[..8].copy_from_slice(&hash.to_be_bytes());
    random[8..].copy_from_slice(&mix64(hash ^ number).to_be_bytes()[..2]);
    OpId::new(id.wall_ms(), random)
}

/// Returns the write without effect that records an omitted step. `execute` sends it only for a command with an ID.
pub(super) fn placeholder() -> Op {
    Op::SetRemove { members: Vec::new() }
}

pub(super) fn is_placeholder(op: &Op) -> bool {
    matches!(op, Op::SetRemove { members } if members.is_empty())
}

/// Returns true if a step has failed because an earlier attempt has sent another write in its place.
pub(super) fn is_overruled(error: &RequestError) -> bool {
    matches!(error, RequestError::Invalid(Invalid::IdReused))
}

/// Returns the result of a step for which the choice of an earlier attempt is as good as this attempt's.
pub(super) fn either_way(result: Part) -> Result<(), RequestError> {
    result.map(drop).or_else(|error| if is_overruled(&error) { Ok(()) } else { Err(error) })
}

/// Plans the reply of a retry that cannot continue the first attempt.
pub(super) fn outdated() -> Plan {
    Plan::Now(Frame::error(OUTDATED))
}

/// Plans the `reply` of a command whose condition does not hold. If an earlier attempt has made the command's first write, which
/// goes to `key`, the condition held then, and the command continues with `resume`.
pub(super) fn decline(key: Key, reply: Frame, resume: impl FnOnce() -> Plan + Send + 'static) -> Plan {
    branch(key, placeholder(), |_| Plan::Now(reply), resume)
}

/// Plans the first write of a command whose condition holds. If an earlier attempt has declined, the command replies 0 again.
pub(super) fn begin(key: Key, op: Op, next: impl FnOnce(Reply) -> Plan + Send + 'static) -> Plan {
    branch(key.clone(), op, next, || decline(key, Frame::Integer(0), outdated))
}

/// Plans [`begin`] if the command's condition `holds`, and otherwise [`decline`] with the reply 0.
pub(super) fn begin_if(holds: bool, key: Key, op: Op, next: impl FnOnce(Reply) -> Plan + Send + 'static) -> Plan {
    if holds { begin(key, op, next) } else { decline(key.clone(), Frame::Integer(0), || begin(key, op, next)) }
}

/// Plans `op`, and continues with `overruled` if an earlier attempt has sent another write in its place.
fn branch(
    key: Key,
    op: Op,
    accepted: impl FnOnce(Reply) -> Plan + Send + 'static,
    overruled: impl FnOnce() -> Plan + Send + 'static,
) -> Plan {
    Plan::with_results(vec![(key, op)], Vec::new(), move |mut results| match results.remove(0) {
        Ok(reply) => accepted(reply),
        Err(error) if is_overruled(&error) => overruled(),
        Err(error) => Plan::Now(error::frame(&error)),
    })
}
