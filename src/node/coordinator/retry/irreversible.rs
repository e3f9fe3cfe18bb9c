//! Lets at most one attempt of an irreversible write, such as a pop, take effect.
//!
//! 1. Only an owner coordinates a pop, so an owner knows of each attempt that has run.
//! 2. After an attempt with an unknown outcome, the next one runs only if all owners report that they lack the operation.
//! 3. That report also fences the owner's own attempts. For example, n1 resumes from a pause, tells n2 that it lacks the pop, and then finds
//!    the first attempt in its queue. That attempt must ask all owners too, and one that had already begun fails.

use std::collections::{BTreeMap, VecDeque};

use super::Retries;
use super::attempts::Earlier;
use crate::data::id::OpId;
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::rerun::Rerun;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::read::level::Breadth;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::write::decision::WriteDecision;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::needs::Handling;

/// The operations that one shard remembers. It needs an entry only until the other coordinator's write has arrived.
const ATTEMPTS_MAX: usize = 8_192;

/// The operations about which other coordinators have asked this node, each with the time of the latest question.
#[derive(Default)]
pub(in crate::node::coordinator) struct ForeignAttempts {
    asked_us: BTreeMap<OpId, u64>,
    order: VecDeque<OpId>,
}

impl Retries {
    /// Records that this node is answering the pre-read of another coordinator's write.
    pub(crate) fn note_foreign_attempt(&mut self, op_id: OpId, now_us: u64) {
        let ForeignAttempts { asked_us, order } = &mut self.foreign_attempts;
        if asked_us.insert(op_id, now_us).is_none() {
            order.push_back(op_id);
        }
        if order.len() > ATTEMPTS_MAX
            && let Some(oldest) = order.pop_front()
        {
            asked_us.remove(&oldest);
        }
    }

    /// Replaces the `decision` about an irreversible write if another attempt may take effect too.
    pub(in crate::node::coordinator) fn guard_rerun(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        decision: WriteDecision,
    ) -> WriteDecision {
        let writes = match decision {
            WriteDecision::Replicate(..) => true,
            // A quorum would still hold every acknowledged entry that the earlier attempt has taken.
            WriteDecision::Unchanged(_) | WriteDecision::ReplicateExisting(_)
                if !running.timestamping.retry_read_is_quorum =>
            {
                false
            }
            _ => return decision,
        };
        if running.operation().rerun() != Rerun::Irreversible || cx.options.planted == InjectedBug::PopsRepeatedBlindly
        {
            return decision;
        }
        let foreign_us = running.request.op_id.and_then(|op_id| self.foreign_attempts.asked_us.get(&op_id));
        let is_first = running.earlier != Earlier::Unanswered && foreign_us.is_none();
        if writes && running.operation().is_pop() {
            match cx.view.coordinators(running.partition).position(|owner| owner == cx.options.me) {
                None if is_first => {
                    return WriteDecision::Refuse(cx.unavailable(running.partition, 1, &Default::default()));
                }
                None => return WriteDecision::Refuse(RequestError::AttemptUnknown),
                // An owner that is cut off must not take an element and then fail, while the first owner leaves no notes yet.
                Some(1..) if running.may_read_too_few(cx) => {
                    return WriteDecision::Restart(Restart::Widen(Breadth::WriteLevel));
                }
                Some(_) => {}
            }
        }
        if is_first {
            return decision;
        }
        let unheard = running.unheard_owners(cx);
        if foreign_us.is_some_and(|asked_us| *asked_us >= running.started_us) {
            WriteDecision::Refuse(RequestError::AttemptUnknown)
        } else if unheard.is_empty() && running.confirmed.is_none() {
            decision
        } else if running.breadth != Breadth::AllOwners && unheard.into_iter().all(|owner| cx.hears(owner)) {
            WriteDecision::Restart(Restart::Widen(Breadth::AllOwners))
        } else {
            WriteDecision::Refuse(RequestError::AttemptUnknown)
        }
    }
}

/// Returns true if the retry of a TTL change must fail, because its key has expired since the first attempt.
///
/// For example, n1 stores `EXPIRE k 60` and is cut off. `k` then expires on n2, which gets the retry. The reply 0 would be wrong,
/// because the first attempt brings `k` back after the heal. Only a majority promises that a heal changes none of its keys, so a
/// smaller side does reply 0.
pub(in crate::node::coordinator) fn has_outlived_its_key(
    cx: &RequestContext,
    running: &InFlightRequest,
    object: &Object,
) -> bool {
    let may_have_run = (running.earlier == Earlier::Unanswered || running.is_repeated_by_sender())
        && matches!(running.needs.handling, Handling::SetsExpiry { .. });
    let Some(op_id) = running.request.op_id.filter(|_| may_have_run) else { return false };
    let (began_ms, now_ms) = (op_id.wall_ms(), cx.now.wall_ms);
    let has_expired =
        object.deadlines().any(|(_, at_ms)| at_ms.is_some_and(|at_ms| began_ms < at_ms && at_ms <= now_ms))
            || object.register(None, began_ms).is_some() && object.register(None, now_ms).is_none();
    let responsive = cx.view.owners(running.partition).filter(|owner| cx.hears(*owner)).count();
    let is_majority_side = running.writes_to_majority(cx) && 2 * responsive > cx.view.owner_count();
    has_expired && is_majority_side && !running.unheard_owners(cx).is_empty()
}
