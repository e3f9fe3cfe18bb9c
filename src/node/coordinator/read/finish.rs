//! Ends the read phase: answers a read or passes a write on to be built.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::abridged;
use super::decision::{Merged, ReadDecision, merge_replies};
use super::gather::has_too_many_entries;
use super::level::Breadth;
use super::merge;
use super::merge::{MissedRemovals, ReplicaRows};
use super::phase::ReadPhase;
use crate::data::clock::AsOf;
use crate::data::id::NodeId;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::path::Component;
use crate::data::types::FIELD_COMPONENTS;
use crate::node::coordinator::confirm::unshared;
use crate::node::coordinator::errors::{effect_lost, removals_lost, too_many_entries};
use crate::node::coordinator::request::{InFlightRequest, ProbeState};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::counter_dedup::link_own_copies;
use crate::node::coordinator::retry::duplicate::{is_too_large_to_send, needs_any_of, unread_collection};
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::node::injected_bugs::InjectedBug;
use crate::node::read_repair::MissingRows;
use crate::node::replica::cache::object_cache::Mask;
use crate::node::replica::garbage::Omit;
use crate::node::replies::reply_lost;
use crate::node::types::facts::Found;
use crate::node::types::key::{hides_some, may_be_reset};
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::message::{GLANCE, Scope};

/// The most rows of fields and members that a type check examines. Without a limit, every command on a large expired
/// collection would scan all of it and block the shard.
const TYPE_CHECK_ROWS_MAX: usize = 4_096;

impl Coordinator {
    pub(in crate::node::coordinator) fn decide(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        mut reads: Box<ReadPhase>,
    ) -> Result<(), StoreError> {
        if !reads.asked.is_empty() && !self.try_lock_key(&mut running) {
            self.await_key(cx, running, Some(reads));
            return Ok(());
        }
        self.send_overdue_bundles(cx, &running, reads.replies.iter().map(|(node, reply)| (node, &reply.context)))?;
        if abridged::needs_replies(cx, &running, &reads) {
            return self.restart(cx, running, Restart::Unconfirmed);
        }
        if !abridged::reconcile(cx, &running, &mut reads)? {
            return self.restart(cx, running, Restart::DigestsInsufficient);
        }
        if running.bounded.is_some() {
            running.note_read(cx, Some(&reads))?;
        }
        if running.paging.walk.as_ref().is_some_and(|walk| walk.reads_window()) {
            return self.compare_windows(cx, running, *reads);
        }
        if self.needs_full_reread(cx, running.partition, &reads)? {
            self.send_full_reread(cx, running, reads);
            return Ok(());
        }
        match merge_replies(cx, &mut running, *reads)? {
            ReadDecision::Restart(reason) => self.restart(cx, running, reason),
            ReadDecision::Reply(reply) => self.finish(cx, running, Ok(reply)),
            ReadDecision::Probed(object, as_of) => self.finish_probe(cx, running, object, as_of),
            ReadDecision::Agreed(object) => self.answer(cx, running, object, true),
            ReadDecision::Merged(merged) => self.use_merged(cx, running, merged),
        }
    }

    /// Answers a read from replies that differ, or passes a write on unless an earlier attempt has applied it.
    fn use_merged(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        merged: Merged,
    ) -> Result<(), StoreError> {
        let Merged { mut object, held, hinted, scope, op_known, mixed, has_demand, owner, as_of } = merged;
        // A single owner can differ from the merged rows too, because those include the hints.
        let may_differ = held.len() > 1 || !hinted.is_empty();
        if may_differ && scope != Scope::Glance {
            self.schedule_read_repair(cx, &mut running, owner, &held, &object);
        } else if may_differ {
            note_differing_probes(&mut running, &held, &object, as_of.wall_ms);
        }
        let needs_owner = held.is_empty() && running.operation().relies_on_absence(&object, as_of.wall_ms);
        if running.needs.is_read() {
            if needs_owner {
                return self.fail_without_owner(cx, running);
            }
            // A probe returns no counter value, so it needs no deduplication.
            if scope == Scope::Glance {
                return self.answer(cx, running, object, owner);
            }
            return self.dedup_and_answer(cx, running, object, owner, &held, &hinted);
        }
        if let Err(error) = self.check_reachable(cx, &running) {
            return self.finish(cx, running, Err(error));
        }
        let mut effects = hinted.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects);
        let mixed = mixed || effects.any(|effect| Mask::of(effect.path.component).is_mixed());
        if let Some(op_id) = running.request.op_id {
            // Even a request that claims to be a first attempt may have been forwarded twice.
            let mut known = op_known;
            if cx.replica.knows_recent(op_id) || !running.request.fresh {
                let here = cx.replica.earlier_attempt(cx.overlay, running.partition, op_id, owner)?;
                // A future owner copies IDs, but its rows are not among those read. Without log entries, it would replicate nothing.
                let is_unread = !owner && !running.request.fresh && cx.view.is_holder(running.partition, cx.options.me);
                if let Some(rows) = here.filter(|rows| !(is_unread && rows.is_empty())) {
                    known.get_or_insert_default().hear(cx.options.me, rows);
                }
            }
            // Of several hints for the operation, the one from the latest round has the most mutations.
            let rounds = |delta: &Delta| delta.mutations.len();
            let hinted = hinted
                .into_iter()
                .filter(|delta| delta.op_id == Some(op_id))
                .reduce(|one, other| if rounds(&other) > rounds(&one) { other } else { one });
            if known.is_some() || hinted.is_some() {
                let mut known = known.unwrap_or_default();
                known.fit_in_message(cx, &held);
                let is_told = !known.entries.is_empty() || hinted.is_some();
                let doubts_log =
                    cx.options.planted == InjectedBug::LoggedRemovalsDoubted && held.len() < cx.view.owner_count();
                if !is_told && known.may_hide_removals(cx, &running, &held) || doubts_log {
                    return match running.confirmed {
                        Some(_) => self.restart(cx, running, Restart::Unconfirmed),
                        None => self.finish(cx, running, Err(removals_lost())),
                    };
                }
                // A fallback node keeps only the ID after its handoff. Without an owner's rows, the retry has nothing to replicate.
                if !is_told && held.is_empty() {
                    return self.finish(cx, running, Err(reply_lost()));
                }
                let is_mixed = mixed || owner && cx.replica.mask(cx.overlay, &running.request.key)?.is_mixed();
                if let Some(whole) = unread_collection(cx, &running, &scope, is_mixed)
                    && known.is_only_in_rows(op_id, &object, hinted.as_ref())
                    && !known.is_at_all_owners(cx, &running)
                {
                    if running.confirmed.is_some() {
                        return self.restart(cx, running, Restart::Unconfirmed);
                    }
                    if !owner || !is_too_large_to_send(cx, &running)? {
                        return self.restart(cx, running, Restart::ReadCollection(whole));
                    }
                    if !known.meets_level(cx, &running) {
                        return self.finish(cx, running, Err(effect_lost()));
                    }
                }
                // The effect of the first attempt may be among the garbage, and an owner that was not read may lack it.
                if !running.skips_digests
                    && cx.replica.is_cluttered(&running.request.key)
                    && known.is_only_in_rows(op_id, &object, hinted.as_ref())
                {
                    let reason =
                        if running.confirmed.is_some() { Restart::Unconfirmed } else { Restart::DigestsInsufficient };
                    return self.restart(cx, running, reason);
                }
                if !is_told && running.needs.has_pre_read() {
                    let unread = known.unread_owners(cx, &running, &held);
                    if running.breadth == Breadth::ReadLevel && needs_any_of(cx, &running, &unread) {
                        return self.restart(cx, running, Restart::Widen(Breadth::WriteLevel));
                    }
                    running.uncounted = unread;
                }
                let surplus = if is_told { MissedRemovals::default() } else { MissedRemovals::new(&held, &object) };
                return self.answer_duplicate(cx, running, object, owner, known.entries, hinted, surplus);
            }
            if running.paging.retry_scope.is_some() {
                // The node that reported the ID has not answered again, and the write must not run twice.
                return self.finish(cx, running, Err(reply_lost()));
            }
        }
        if needs_owner {
            return self.fail_without_owner(cx, running);
        }
        if running.needs.handling == Handling::DeletesAll && scope == Scope::Rest {
            // No earlier attempt exists, and the entries to delete are too many to read.
            return self.finish(cx, running, Err(too_many_entries(cx)));
        }
        // A session's value must also replace the entries that the session has written at other owners.
        if matches!(running.needs.handling, Handling::Replaces { tests_existence, .. } if tests_existence || has_demand)
            && matches!(running.probe.state, ProbeState::Local)
        {
            // A replica without rows of another type may have missed their creation; a replica with them, their
            // removal.
            if mixed || owner && cx.replica.mask(cx.overlay, &running.request.key)?.is_mixed() {
                return self.restart(cx, running, Restart::CheckType);
            }
        }
        let is_sure = running.request.fresh && running.receipt.disagreed.is_empty();
        let surplus = if is_sure { MissedRemovals::default() } else { MissedRemovals::new(&held, &object) };
        if owner && held.len() > 1 && running.needs.handling == Handling::Increments {
            link_own_copies(cx, running.partition, &mut object)?;
        }
        let Some((running, object, _)) = self.walk(cx, running, object)? else { return Ok(()) };
        let others = self.others(cx, &running, &with_expiry(&object, as_of), owner)?;
        self.mutate(cx, running, object, others, owner, surplus)
    }

    /// Fails a request that only fallback nodes answered, and whose result would claim that data is absent.
    pub(super) fn fail_without_owner(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
    ) -> Result<(), StoreError> {
        let error = self.unavailable(cx, running.partition, 1, &Default::default());
        self.finish(cx, running, Err(error))
    }

    /// Replies to a read from the merged rows (`object`), after checking the key's type. `owner` is true if this node
    /// owns the key.
    pub(in crate::node::coordinator) fn answer(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        object: Object,
        owner: bool,
    ) -> Result<(), StoreError> {
        let Some((mut running, mut object, skipped)) = self.walk(cx, running, object)? else { return Ok(()) };
        let (as_of, wall_ms) = (cx.as_of(running.partition)?, cx.now.wall_ms);
        object.end_by(as_of);
        let mut others = if skipped > 0 { Object::default() } else { self.others(cx, &running, &object, owner)? };
        others.end_by(as_of);
        // Live entries may be on a later page, unless this page shows that the rows belong to another type.
        let (rows, next) = (running.needs.rows, running.paging.next_cursor);
        let mine =
            skipped > 0 || rows.has_live(&object, wall_ms) || next.is_some() && !rows.has_foreign(&object, wall_ms);
        if let Err(error) = running.needs.check_type(mine, &others, wall_ms) {
            return self.refuse_type(cx, running, error);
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
        self.finish(cx, running, Ok(reply))
    }

    /// Schedules read repair for the other owners whose replies (`held`) lacked part of the merged rows (`object`).
    /// Anti-entropy repairs the local replica. A coordinator that is not an owner (`owner` is false) schedules nothing,
    /// because it cannot see whether the owners have received the rows in the meantime.
    pub(super) fn schedule_read_repair(
        &mut self,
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

    /// Handles a wrong-type `error`. This node may have missed the key's deletion, so the request first restarts with a
    /// read of the other replicas. It fails with `error` only if that read has already been made.
    pub(in crate::node::coordinator) fn refuse_type(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        error: RequestError,
    ) -> Result<(), StoreError> {
        if !matches!(running.probe.state, ProbeState::Local) {
            return self.finish(cx, running, Err(error));
        }
        self.restart(cx, running, Restart::CheckType)
    }

    /// Restarts a request after a probe: an extra read of other replicas, for other data types or any live entry. The
    /// request continues with the result, `object`, unless the probe read only the key's first rows and may have missed
    /// live ones. In that case the probe is repeated for all rows.
    fn finish_probe(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        object: Object,
        as_of: AsOf,
    ) -> Result<(), StoreError> {
        let at_a_glance = matches!(running.probe.state, ProbeState::Reading(Scope::Glance));
        let evaluated = with_expiry(&object, as_of);
        // One live entry of the operation's own type is enough for an anchor.
        let has_anchor = running.probe.for_anchor && running.needs.rows.has_live(&evaluated, as_of.wall_ms);
        // The merge may have removed the rows that filled one owner's reply.
        let is_emptied = running.paging.truncated && !evaluated.is_visible(as_of.wall_ms);
        let is_incomplete = is_emptied || !has_anchor && hides_some(&evaluated, as_of.wall_ms);
        let may_miss = at_a_glance && (is_incomplete || may_be_reset(&evaluated, as_of.wall_ms));
        drop(evaluated);
        let state = match may_miss {
            true => ProbeState::Reading(Scope::Everything),
            false => ProbeState::Done(object),
        };
        self.restart(cx, running, Restart::Probed(state))
    }

    /// Returns the key's rows of the data types that the operation does not work on, as far as the operation needs
    /// them.
    pub(in crate::node::coordinator) fn others(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        object: &Object,
        owner: bool,
    ) -> Result<Object, StoreError> {
        let (request, rows) = (&running.request, running.needs.rows);
        let Some(own) = rows.components() else { return Ok(Object::default()) };
        let replaces = running.needs.replaces();
        let mut gathered = Object::default();
        if let ProbeState::Done(object) = &running.probe.state {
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
        let mut local = Object::new(if replaces && has_too_many_entries(cx, key)? {
            cx.replica.read_visible(cx.overlay, key, wall_ms, cx.options.entries_max + 1)?
        } else {
            let (scope, omit) =
                if replaces { (Scope::Everything, Omit::Removed) } else { (Scope::Glance, Omit::Expired) };
            cx.replica.read_live(cx.overlay, key, &scope, (omit, wall_ms))?
        });
        // The first rows may all be removed or expired, while later ones are live.
        if !replaces && hides_some(&local, wall_ms) {
            local =
                Object::new(cx.replica.read_visible_among(cx.overlay, key, wall_ms, GLANCE, TYPE_CHECK_ROWS_MAX)?);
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
