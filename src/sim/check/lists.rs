//! Checks the queues of `sim::list_load`. Serial lists are replayed on a model instead (`serial`).
//!
//! 1. The value of an acknowledged push is present, or was returned by a pop. Otherwise a pop whose reply no client
//!    received must have taken it.
//! 2. No coordinator runs a push or a pop twice, unless it has lost data.
//! 3. Two pops return one value only if two coordinators were involved, and never if their quorums intersect. A popped
//!    value does not return.
//! 4. A reply lists values in the order of their pushes, and skips no value that it must have seen.
//! 5. The length of a list that is small enough to be read whole is one that the history allows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::attempts::{has_one_effect, is_removed_whole, may_drop_element};
use super::{Look, Objects, has_holder_lost_data, has_lost_copy, is_intact_owner};
use crate::data::collect::CollectTree;
use crate::data::list::{self, End as Side, ListOp};
use crate::data::op::{Key, Reply};
use crate::data::path::Path;
use crate::sim::exemption::Exemption;
use crate::sim::history::{Call, End};
use crate::sim::list_load::list_op;
use crate::sim::world::World;

/// The history of one pushed value.
struct Job<'a> {
    value: Bytes,
    push: &'a Call,
    /// The value's number within its push.
    number: usize,
    /// The number of elements that the attempts of the push have created for the value.
    copies: usize,
    /// The calls that have removed one of those elements, each with the time at which it did.
    removals: Vec<(&'a Call, u64)>,
    /// The pops that returned the value to their clients.
    pops: Vec<&'a Call>,
}

impl Job<'_> {
    /// Returns true if `call` must find this value nearer to the head than `other`.
    fn precedes(&self, world: &World, call: &Call, other: &Job) -> bool {
        let has_one_place = |push: &Call| {
            world.ghost.is_single(push.op_id()) || has_one_effect(world, push) && has_seen(world, call, push)
        };
        let is_same_push = std::ptr::eq(self.push, other.push);
        (if is_same_push { self.number < other.number } else { has_seen(world, other.push, self.push) })
            && has_one_place(self.push)
            && has_one_place(other.push)
    }

    fn must_be_present(&self, world: &World, call: &Call) -> bool {
        self.removals.iter().all(|(_, at_us)| *at_us > call.ended_us) && has_seen(world, call, self.push)
    }

    fn must_be_gone(&self, world: &World, call: &Call) -> bool {
        self.pops
            .iter()
            .any(|pop| has_seen(world, call, pop) && is_removed_whole(&Look::of(world, call), self.push, pop))
    }
}

fn has_seen(world: &World, call: &Call, write: &Call) -> bool {
    Look::of(world, call).must_meet(write)
}

fn returned(call: &Call) -> &[Bytes] {
    if let Some(Reply::Members(values)) = &call.reply { values } else { &[] }
}

pub(crate) fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let mut queues: BTreeMap<&Key, Vec<(&Call, ListOp)>> = BTreeMap::new();
    for call in world.history.calls.iter().filter(|call| call.request.key.bytes[0] == b'Q') {
        let Some(op) = list_op(call.op()) else { continue };
        runs_once(world, call)?;
        queues.entry(&call.request.key).or_default().push((call, op));
    }
    for (key, calls) in queues {
        let elements = objects.get(key).into_iter().flat_map(|object| list::elements(object, Side::Left, 0));
        let present: Vec<Bytes> = elements.map(|element| element.value).collect();
        let jobs = jobs(world, &calls);
        jobs.iter().filter(|job| !present.contains(&job.value)).try_for_each(|job| is_accounted_for(world, job))?;
        jobs.iter().try_for_each(|job| is_handed_out_once(world, job, &present))?;
        let jobs = jobs.iter().map(|job| (&job.value, job)).collect_tree();
        for (call, op) in calls.iter().filter(|(call, _)| call.end == End::Acked) {
            is_plausible(world, &jobs, call, op).map_err(|message| format!("{op:?} {message}: {call:?}"))?;
        }
    }
    Ok(())
}

fn jobs<'a>(world: &World, calls: &[(&'a Call, ListOp)]) -> Vec<Job<'a>> {
    let mut removals: BTreeMap<&Path, Vec<(&Call, u64)>> = BTreeMap::new();
    let mut pops: BTreeMap<&Bytes, Vec<&Call>> = BTreeMap::new();
    for &(call, _) in calls.iter().filter(|(call, _)| call.op().only_removes()) {
        for (path, _, at_us) in world.ghost.rows_changed_by(call.op_id()) {
            removals.entry(path).or_default().push((call, at_us));
        }
        returned(call).iter().for_each(|value| pops.entry(value).or_default().push(call));
    }
    let mut jobs = Vec::new();
    for (push, op) in calls {
        let ListOp::Push { values, .. } = op else { continue };
        for (number, value) in values.iter().cloned().enumerate() {
            let written = world.ghost.rows_changed_by(push.op_id()).map(|(path, ..)| path);
            let suffix = (number as u32 + 1).to_be_bytes();
            let paths: BTreeSet<&Path> = written.filter(|path| path.member.ends_with(&suffix)).collect_tree();
            let removals = paths.iter().filter_map(|path| removals.get(path)).flatten().copied().collect();
            let pops = pops.get(&value).cloned().unwrap_or_default();
            jobs.push(Job { value, push, number, copies: paths.len(), removals, pops });
        }
    }
    jobs
}

/// Checks rule 1 for a value that is not present.
fn is_accounted_for(world: &World, job: &Job) -> Result<(), String> {
    let has_lost_reply = |(call, _): &(&Call, u64)| may_drop_element(world, call);
    if Look::last(world).must_meet(job.push) && job.pops.is_empty() && !job.removals.iter().any(has_lost_reply) {
        return Err(format!("{:?} is lost: pushed by {:?}, removed by {:?}", job.value, job.push, job.removals));
    }
    Ok(())
}

/// Returns true if every node that has run `call` still knows that, whatever the other nodes have lost.
fn has_intact_coordinators(world: &World, call: &Call) -> bool {
    let span = (call.begun_us, world.now_us);
    world.ghost.minted(call.op_id()).all(|(_, node)| is_intact_owner(world, node, &call.request.key, span))
}

/// Checks rule 2.
fn runs_once(world: &World, call: &Call) -> Result<(), String> {
    let mut runs = BTreeMap::new();
    for (_, writer, at_us) in world.ghost.rows_changed_by(call.op_id()) {
        let first_us = *runs.entry(writer).or_insert(at_us);
        if first_us != at_us
            && !world.exempts(
                Exemption::CopyLost,
                call,
                has_holder_lost_data(world, &call.request.key, first_us, at_us)
                    && !has_intact_coordinators(world, call),
            )
        {
            return Err(format!("{writer:?} ran a call at {first_us} and again at {at_us}: {call:?}"));
        }
    }
    Ok(())
}

/// Checks the parts of rule 3 that do not depend on quorums.
fn is_handed_out_once(world: &World, job: &Job, present: &[Bytes]) -> Result<(), String> {
    let look = Look::last(world);
    let kept: Vec<_> =
        job.pops.iter().filter(|pop| look.must_meet(pop) && is_removed_whole(&look, job.push, pop)).collect();
    if kept.is_empty() {
        return Ok(());
    }
    if present.contains(&job.value) {
        return Err(format!("{:?} is present after {kept:?}", job.value));
    }
    let changes = kept.iter().flat_map(|pop| world.ghost.rows_changed_by(pop.op_id()));
    let coordinators: BTreeSet<_> = changes.map(|(_, writer, _)| writer).collect_tree();
    if kept.len() > 1
        && !world.exempts(Exemption::PoppedTwice, job.push, coordinators.len() >= kept.len())
        && (kept.iter().all(|pop| has_intact_coordinators(world, pop))
            || !has_lost_copy(world, kept[0], kept[kept.len() - 1].ended_us))
    {
        return Err(format!("one coordinator handed out {:?} twice: {kept:?}", job.value));
    }
    Ok(())
}

/// Checks rules 3 to 5 for one reply.
fn is_plausible(world: &World, jobs: &BTreeMap<&Bytes, &Job>, call: &Call, op: &ListOp) -> Result<(), String> {
    let begun = || jobs.values().filter(|job| job.push.begun_us <= call.ended_us);
    let required = || begun().filter(|job| job.must_be_present(world, call));
    let is_complete = match (op, &call.reply) {
        (ListOp::Range { start: 0, stop: -1 }, _) => true,
        (ListOp::Pop { count, .. }, _) => (returned(call).len() as u64) < *count,
        (ListOp::Length, Some(Reply::Integer(length))) => {
            let most: usize = begun().filter(|job| !job.must_be_gone(world, call)).map(|job| job.copies).sum();
            let (bounds, is_small) = (required().count()..=most, most < world.plan.entries_max.min(256));
            return if !bounds.contains(&(*length as usize))
                && !world.exempts(Exemption::EstimatedLength, call, !is_small)
            {
                Err(format!("is outside {bounds:?}"))
            } else {
                Ok(())
            };
        }
        _ => return Ok(()),
    };
    let mut last: Option<&Job> = None;
    for value in returned(call) {
        let job = *jobs.get(value).filter(|job| job.push.may_have_happened()).ok_or("returns an unpushed value")?;
        if job.must_be_gone(world, call) {
            return Err(format!("returns {value:?} after {:?}", job.pops));
        }
        if last.replace(job).is_some_and(|previous| job.precedes(world, call, previous)) {
            return Err(format!("returns {value:?} too late"));
        }
    }
    let is_due = |job: &Job| is_complete || last.is_some_and(|last| job.precedes(world, call, last));
    match required().find(|job| !returned(call).contains(&job.value) && is_due(job)) {
        Some(job) => Err(format!("skips {:?} of {:?}", job.value, job.push)),
        None => Ok(()),
    }
}
