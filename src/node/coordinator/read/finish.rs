//! Ends the read phase: answers a read or passes a write on to be built.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::abridged;
use super::decision::{Merged, ReadDecision, merge_replies};
use super::gather::{has_too_many_entries, needs_full_reread, send_full_reread};
use super::merge::{self, MissedRemovals, ReplicaRows};
use super::phase::ReadPhase;
use super::ranges::{compare_windows, walk};
use crate::data::clock::AsOf;
use crate::data::id::NodeId;
use crate::data::object::Object;
use crate::data::path::Component;
use crate::data::types::FIELD_COMPONENTS;
use crate::node::coordinator::confirm::unshared;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::too_many_entries;
use crate::node::coordinator::next::{Next, Step, pass};
use crate::node::coordinator::request::{ExtraReadState, InFlightRequest};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::counter_dedup::link_own_copies;
use crate::node::coordinator::stand_ins::check_reachable;
use crate::node::coordinator::write::build::PreRead;
use crate::node::read_repair::MissingRows;
use crate::node::replica::cache::object_cache::Mask;
use crate::node::replica::garbage::Omit;
use crate::node::types::facts::Found;
use crate::node::types::key::{hides_some, may_be_reset};
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::message::{GLANCE, Scope};

/// The most rows of fields and members that a type check examines. Without a limit, every command on a large expired
/// collection would scan all of it and block the shard.
const TYPE_CHECK_ROWS_MAX: usize = 4_096;

/// Merges the replies of a read phase, unless it needs further ones.
pub(in crate::node::coordinator) fn end_reading(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
) -> Step {
    if abridged::needs_replies(cx, &running, &reads) {
        return Ok(Next::Restart(running, Restart::Unconfirmed));
    }
    if !abridged::reconcile(cx, &running, &mut reads)? {
        return Ok(Next::Restart(running, Restart::DigestsInsufficient));
    }
    if running.bounded.is_some() {
        running.note_read(cx, Some(&reads))?;
    }
    if running.paging.walk.as_ref().is_some_and(|walk| walk.reads_window()) {
        return compare_windows(cx, running, *reads);
    }
    if needs_full_reread(cx, running.partition, &reads)? {
        return Ok(send_full_reread(cx, running, reads));
    }
    match merge_replies(cx, &mut running, *reads)? {
        ReadDecision::Restart(reason) => Ok(Next::Restart(running, reason)),
        ReadDecision::Reply(reply) => Ok(Next::Finish(running, Ok(reply))),
        ReadDecision::Probed(object, as_of) => finish_probe(running, object, as_of),
        ReadDecision::Agreed(object) => Ok(Next::Answer(running, object, true)),
        ReadDecision::Merged(merged) => use_merged(cx, running, merged),
    }
}

/// Schedules the repair of the replicas whose replies differ, and passes the request on.
fn use_merged(cx: &mut RequestContext, mut running: Box<InFlightRequest>, mut merged: Merged) -> Step {
    let Merged { object, held, hinted, scope, owner, as_of, .. } = &merged;
    // A single owner can differ from the merged rows too, because those include the hints.
    let may_differ = held.len() > 1 || !hinted.is_empty();
    if may_differ && *scope != Scope::Glance {
        schedule_read_repair(cx, &mut running, *owner, held, object);
    } else if may_differ {
        note_differing_probes(&mut running, held, object, as_of.wall_ms);
    }
    if running.needs.is_read() {
        return match merged.scope {
            _ if merged.needs_owner(&running) => fail_without_owner(cx, running),
            // A probe returns no counter value, so it needs no deduplication.
            Scope::Glance => Ok(Next::Answer(running, merged.object, merged.owner)),
            _ => Ok(Next::Deduplicate(running, merged)),
        };
    }
    if let Err(error) = check_reachable(cx, &running) {
        return Ok(Next::Finish(running, Err(error)));
    }
    let mut effects = hinted.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects);
    let is_hinted_mixed = effects.any(|effect| Mask::of(effect.path.component).is_mixed());
    merged.mixed |= is_hinted_mixed;
    Ok(Next::FindAttempt(running, merged))
}

/// Collects the rows from which a write is planned that no earlier attempt has applied.
pub(in crate::node::coordinator) fn prepare_write(
    cx: &mut RequestContext,
    running: Box<InFlightRequest>,
    merged: Merged,
) -> Step {
    let needs_owner = merged.needs_owner(&running);
    let Merged { mut object, held, scope, mixed, has_demand, owner, as_of, .. } = merged;
    if needs_owner {
        return fail_without_owner(cx, running);
    }
    if running.needs.handling == Handling::DeletesAll && scope == Scope::Rest {
        // No earlier attempt exists, and the entries to delete are too many to read.
        return Ok(Next::Finish(running, Err(too_many_entries(cx))));
    }
    // A session's value must also replace the entries that the session has written at other owners.
    if matches!(running.needs.handling, Handling::Replaces { tests_existence, .. } if tests_existence || has_demand)
        && matches!(running.extra_read.state, ExtraReadState::Local)
    {
        // A replica without rows of another type may have missed their creation; a replica with them, their
        // removal.
        if mixed || owner && cx.replica.mask(cx.overlay, &running.request.key)?.is_mixed() {
            return Ok(Next::Restart(running, Restart::CheckType));
        }
    }
    let is_sure = running.request.is_first_attempt() && running.receipt.disagreed.is_empty();
    let surplus = if is_sure { MissedRemovals::default() } else { MissedRemovals::new(&held, &object) };
    if owner && held.len() > 1 && running.needs.handling == Handling::Increments {
        link_own_copies(cx, running.partition, &mut object)?;
    }
    let (running, object, _) = pass!(walk(cx, running, object)?);
    let others = others(cx, &running, &with_expiry(&object, as_of), owner)?;
    Ok(Next::Write(running, PreRead { object, others, owner, surplus }))
}

/// Fails a request that only fallback nodes answered, and whose result would claim that data is absent.
pub(super) fn fail_without_owner(cx: &mut RequestContext, running: Box<InFlightRequest>) -> Step {
    let error = cx.unavailable(running.partition, 1, &Default::default());
    Ok(Next::Finish(running, Err(error)))
}

/// Replies to a read from the merged rows (`object`), after checking the key's type. `owner` is true if this node
/// owns the key.
pub(in crate::node::coordinator) fn answer(
    cx: &mut RequestContext,
    running: Box<InFlightRequest>,
    object: Object,
    owner: bool,
) -> Step {
    let (mut running, mut object, skipped) = pass!(walk(cx, running, object)?);
    let (as_of, wall_ms) = (cx.as_of(running.partition)?, cx.now.wall_ms);
    object.end_by(as_of);
    let mut others = if skipped > 0 { Object::default() } else { others(cx, &running, &object, owner)? };
    others.end_by(as_of);
    // Live entries may be on a later page, unless this page shows that the rows belong to another type.
    let (rows, next) = (running.needs.rows, running.paging.next_cursor);
    let mine = skipped > 0 || rows.has_live(&object, wall_ms) || next.is_some() && !rows.has_foreign(&object, wall_ms);
    if let Err(error) = running.needs.check_type(mine, &others, wall_ms) {
        return Ok(running.refuse_type(error));
    }
    // A command of several steps declines on these answers, and then needs to know whether the other owners share them.
    if running.confirmed.is_some() && (!mine || rows.may_decline_command()) {
        unshared::note_disagreement(cx, &mut running)?;
    }
    let found = Found { key: &running.request.key, object: &object, next, skipped, wall_ms };
    let reply = match &running.paging.narrowed {
        Some(narrowed) => narrowed.answer(&found),
        None => running.operation().answer(&found),
    };
    Ok(Next::Finish(running, Ok(reply)))
}

/// Schedules read repair for the other owners whose replies (`held`) lacked part of the merged rows (`object`).
/// Anti-entropy repairs the local replica. A coordinator that is not an owner (`owner` is false) schedules nothing,
/// because it cannot see whether the owners have received the rows in the meantime.
pub(super) fn schedule_read_repair(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    owner: bool,
    held: &[(NodeId, ReplicaRows)],
    object: &Object,
) {
    let me = cx.options.me;
    let due_us = cx.now.mono_us + 2 * cx.options.exchange_interval_us;
    for (node, part) in held {
        if part.rows != object.rows {
            running.receipt.disagreed.push(*node);
        }
        if *node == me || !owner {
            continue;
        }
        let rows: Vec<_> = merge::repair(part, object).into_iter().map(|row| (row.path, row.row.dots())).collect();
        if rows.is_empty() {
            continue;
        }
        let lack = MissingRows { node: *node, key: running.request.key.clone(), rows };
        if cx.repairs.remember(due_us, lack) {
            running.receipt.repaired.push(*node);
        } else {
            cx.stats.add("read_repairs_left_total", 1);
        }
    }
}

/// Restarts a request after a probe: an extra read of other replicas, for other data types or any live entry. The
/// request continues with the result, `object`, unless the probe read only the key's first rows and may have missed
/// live ones. In that case the probe is repeated for all rows.
fn finish_probe(running: Box<InFlightRequest>, object: Object, as_of: AsOf) -> Step {
    let at_a_glance = matches!(running.extra_read.state, ExtraReadState::Reading(Scope::Glance));
    let evaluated = with_expiry(&object, as_of);
    // One live entry of the operation's own type is enough for an anchor.
    let has_anchor = running.extra_read.for_anchor && running.needs.rows.has_live(&evaluated, as_of.wall_ms);
    // The merge may have removed the rows that filled one owner's reply.
    let is_emptied = running.paging.truncated && !evaluated.is_visible(as_of.wall_ms);
    let is_incomplete = is_emptied || !has_anchor && hides_some(&evaluated, as_of.wall_ms);
    let may_miss = at_a_glance && (is_incomplete || may_be_reset(&evaluated, as_of.wall_ms));
    drop(evaluated);
    let state = match may_miss {
        true => ExtraReadState::Reading(Scope::Everything),
        false => ExtraReadState::Done(object),
    };
    Ok(Next::Restart(running, Restart::Probed(state)))
}

/// Returns the key's rows of the data types that the operation does not work on, as far as the operation needs
/// them.
pub(in crate::node::coordinator) fn others(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    object: &Object,
    owner: bool,
) -> Result<Object, StoreError> {
    let (request, rows) = (&running.request, running.needs.rows);
    let Some(own) = rows.components() else { return Ok(Object::default()) };
    let replaces = running.needs.replaces();
    let mut gathered = Object::default();
    if let ExtraReadState::Done(object) = &running.extra_read.state {
        gathered = rows.foreign(object, cx.now.wall_ms);
        let mut with_expiry = gathered.clone();
        with_expiry.end_by(cx.as_of(running.partition)?);
        // If the probe found nothing live, the local rows of other types need not be replaced.
        if !replaces || !with_expiry.is_visible(cx.now.wall_ms) {
            return Ok(gathered);
        }
    }
    if !owner {
        return Ok(gathered);
    }
    if !replaces && rows.has_live(object, cx.now.wall_ms) {
        return Ok(Object::default());
    }
    let mask = cx.replica.mask(cx.overlay, &request.key)?;
    let foreign: SmallVec<[Component; 16]> = Component::ALL
        .into_iter()
        .filter(|component| !own.contains(component) && *component != Component::Deadline)
        .collect();
    // Several data types are stored as fields, so the operation's own components may hold foreign rows too.
    let may_share_fields = mask.has_any(FIELD_COMPONENTS)
        && rows.shares_fields()
        && !(rows.are_scored() && cx.replica.has_sorted_member(cx.overlay, &request.key)?)
        && (!rows.are_unreserved_fields() || cx.replica.may_hold_reserved_fields(cx.overlay, &request.key)?);
    if !may_share_fields && !cx.replica.may_have(cx.overlay, &request.key, &foreign)? {
        return Ok(gathered);
    }
    let (key, wall_ms) = (&request.key, cx.now.wall_ms);
    let mut local = Object::new(if replaces && has_too_many_entries(cx, key, None)? {
        cx.replica.read_visible(cx.overlay, key, wall_ms, cx.options.entries_max + 1)?
    } else {
        let (scope, omit) = if replaces { (Scope::Everything, Omit::Removed) } else { (Scope::Glance, Omit::Expired) };
        cx.replica.read_live(cx.overlay, key, &scope, (omit, wall_ms))?
    });
    // The first rows may all be removed or expired, while later ones are live.
    if !replaces && hides_some(&local, wall_ms) {
        local = Object::new(cx.replica.read_visible_among(cx.overlay, key, wall_ms, GLANCE, TYPE_CHECK_ROWS_MAX)?);
    }
    for (path, row) in rows.foreign(&local, wall_ms).rows {
        // The removal must cover the dots that either side knows.
        let row = match gathered.rows.remove(&path) {
            Some(other) => row.joined(other),
            None => row,
        };
        gathered.rows.insert(path, row);
    }
    Ok(gathered)
}

/// Records the owners whose bounded probes (`held`) lack the state on which a command may find its work done. For a change of
/// the TTL only the expiry counts, so that `EXPIRE NX` on a busy counter takes no further round trip.
fn note_differing_probes(running: &mut InFlightRequest, held: &[(NodeId, ReplicaRows)], merged: &Object, wall_ms: u64) {
    let sets_expiry = matches!(running.needs.handling, Handling::SetsExpiry { .. });
    let expiry = |object: &Object| object.last_visible(wall_ms).map(|entry| object.deadline_of(entry.life, None));
    for (node, part) in held.iter().filter(|(_, part)| part.rows != merged.rows) {
        if !sets_expiry || expiry(&Object { rows: part.rows.clone() }) != expiry(merged) {
            running.receipt.disagreed.push(*node);
        }
    }
}

/// Returns `object` with its expiries adjusted to `as_of`, so that a value that garbage collection may have dropped
/// stays expired even if the local clock is behind. The object is copied only if the clock is behind.
pub(in crate::node::coordinator) fn with_expiry(object: &Object, as_of: AsOf) -> Cow<'_, Object> {
    let mut with_expiry = Cow::Borrowed(object);
    if as_of.is_behind() {
        with_expiry.to_mut().end_by(as_of);
    }
    with_expiry
}
