//! Answers the retry of an operation that was already applied, without applying it again.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use super::attempts::mark_found_attempt;
use crate::data::clock::Hlc;
use crate::data::consistency::Ack;
use crate::data::failure::{Invalid, Overload};
use crate::data::id::{Dot, Incarnation, NodeId, OpId};
use crate::data::mutation::{Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::provenance::OperationTag;
use crate::data::row::Row;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::refused;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::node_set::{NodeMap, NodeSet};
use crate::node::coordinator::read::decision::Merged;
use crate::node::coordinator::read::finish::with_expiry;
use crate::node::coordinator::read::level::Breadth;
use crate::node::coordinator::read::merge::{MissedRemovals, ReplicaRows};
use crate::node::coordinator::request::{Corrections, ExistingState, InFlightRequest, Payload};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::store::{existing, is_syncing};
use crate::node::coordinator::{ack, first_dot, write_quorum};
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::facts::Found;
use crate::node::types::traces::Traces;
use crate::storage::StoreError;
use crate::wire::carried_reply::take_latest_reply;
use crate::wire::codec;
use crate::wire::message::{Collection, LogRow, Refusal, Scope};

/// The most rows of a collection that a retry replicates whole.
const WHOLE_ROWS_MAX: usize = 20_000;

/// The replicas' reports that they have applied the operation of a request.
#[derive(Default)]
pub(in crate::node::coordinator) struct EarlierAttempt {
    /// The operation's log entries, unless they have left the log of every reporter.
    pub entries: Vec<LogRow>,
    reporters: NodeSet,
}

impl EarlierAttempt {
    pub fn hear(&mut self, from: NodeId, mut entries: Vec<LogRow>) {
        self.reporters.insert(from);
        let heard: BTreeMap<Dot, &LogRow> = self.entries.iter().map(|entry| (entry.dot, entry)).collect();
        entries.retain(|entry| heard.get(&entry.dot) != Some(&entry));
        self.entries.extend(entries);
    }

    /// Treats log entries that exceed one message as trimmed, if the rows of a reporter (`held`) can take their place.
    /// For example, two attempts of a `SET` each have an entry with the value, but the merged rows hold it once.
    pub fn fit_in_message(&mut self, cx: &RequestContext, held: &[(NodeId, ReplicaRows)]) {
        if held.iter().any(|(node, _)| self.reporters.contains(*node))
            && codec::encoded_len(&self.entries) > cx.options.message_bytes_max
        {
            self.entries.clear();
        }
    }

    /// Returns true if the owners' replies (`held`) may not show all entries that the operation has removed, and an owner
    /// that lacks the operation could count toward the quorum.
    ///
    /// For example, `a` is on n1 and n3, and only n1 has applied `DEL`. While n3 is silent, nothing but the log of n1 names
    /// `a`. If n2 acknowledged the retry without that name, a read of n2 and n3 would return `a`.
    pub fn may_hide_removals(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        held: &[(NodeId, ReplicaRows)],
    ) -> bool {
        let owners = || cx.view.owners(running.partition);
        let has_applied = |node: &NodeId| self.reporters.contains(*node);
        let applied: NodeMap<Ack> =
            owners().filter(has_applied).map(|node| (node, ack(cx, node, None, true))).collect();
        running.needs.may_remove_unnamed()
            && held.len() < cx.view.owner_count()
            && owners().any(|node| !has_applied(&node) && cx.view.is_up(node))
            && applied.len() <= cx.view.owner_count() / 2
            && !write_quorum(cx, running).met(&applied)
    }

    /// Returns the owners that are up, but have neither reported the operation nor shown their rows (`held`). Such an owner
    /// would acknowledge the merged rows and keep an entry that the operation has removed, because no reply names that entry.
    pub fn unread_owners(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        held: &[(NodeId, ReplicaRows)],
    ) -> Vec<NodeId> {
        let is_read = |node: NodeId| self.reporters.contains(node) || held.iter().any(|(other, _)| *other == node);
        cx.view.owners(running.partition).filter(|node| cx.view.is_up(*node) && !is_read(*node)).collect()
    }

    /// Returns true if neither a log entry nor `hint` holds the attempt that counts, so that the retry replicates rows.
    pub fn is_only_in_rows(&self, op_id: OpId, object: &Object, hint: Option<&Delta>) -> bool {
        let Some(winner) = object.winner(OperationTag::of(op_id)) else {
            return self.entries.is_empty() && hint.is_none();
        };
        let logged = self.entries.iter().filter(|entry| entry.op_id == Some(op_id)).map(|entry| entry.dot);
        logged.chain(hint.and_then(first_dot)).all(|dot| dot.incarnation != winner)
    }

    /// Returns true if every owner has reported the operation, as in a healthy cluster.
    pub fn is_at_all_owners(&self, cx: &RequestContext, running: &InFlightRequest) -> bool {
        cx.view.write_owners(running.partition).all(|node| self.reporters.contains(node))
    }

    /// Returns true if the owners that have applied the operation already meet its write level.
    pub fn meets_level(&self, cx: &RequestContext, running: &InFlightRequest) -> bool {
        let owners = cx.view.owners(running.partition).filter(|node| self.reporters.contains(*node));
        let applied: NodeMap<Ack> = owners.map(|node| (node, ack(cx, node, None, true))).collect();
        write_quorum(cx, running).met(&applied)
    }
}

/// Returns true if `owners` is not empty, and the other owners that are up cannot meet the request's write level.
pub(in crate::node::coordinator) fn needs_any_of(
    cx: &RequestContext,
    running: &InFlightRequest,
    owners: &[NodeId],
) -> bool {
    let others = cx.view.write_owners(running.partition).filter(|node| cx.view.is_up(*node) && !owners.contains(node));
    let acks: NodeMap<Ack> = others.map(|node| (node, ack(cx, node, None, true))).collect();
    !owners.is_empty() && !write_quorum(cx, running).met(&acks)
}

/// Returns the scope of the whole collection if the pre-read (`scope`) has chosen a part of it by position. The first attempt
/// may have chosen another part: for example, a pushed element need not be at the list's end any more.
/// A string's pre-read likewise misses the collection that it has replaced, which an owner may still hold (`is_mixed`).
pub(in crate::node::coordinator) fn unread_collection(
    cx: &RequestContext,
    running: &InFlightRequest,
    scope: &Scope,
    is_mixed: bool,
) -> Option<Scope> {
    match scope {
        _ if cx.replica.incarnation == Incarnation::SERIAL => None,
        Scope::Text if is_mixed && running.needs.replaces() => Some(Scope::Everything),
        Scope::Page { from: 0, upto: None, .. } => None,
        Scope::Page { of: Collection::Members, .. } => Some(Scope::AllMembers),
        Scope::Page { .. } => Some(Scope::AllFields),
        _ => running.paging.walk.is_some().then_some(Scope::AllFields),
    }
}

/// Returns true if the local replica holds more of the request's key than a retry may replicate.
pub(in crate::node::coordinator) fn is_too_large_to_send(
    cx: &mut RequestContext,
    running: &InFlightRequest,
) -> Result<bool, StoreError> {
    cx.replica.has_more_entries(cx.overlay, &running.request.key, WHOLE_ROWS_MAX, cx.options.message_bytes_max / 4)
}

/// Returns a write if neither its pre-read (`merged`) nor this node knows of an earlier attempt.
#[inline]
pub(in crate::node::coordinator) fn pass_earlier_attempt(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    merged: &mut Merged,
) -> Result<Gate, StoreError> {
    let (Some(op_id), owner) = (running.request.op_id, merged.owner) else { return Ok(Continue(running)) };

    // Even a request that claims to be a first attempt may have been forwarded twice.
    let mut known = merged.op_known.take();
    if cx.replica.knows_recent(op_id) || !running.request.is_first_attempt() {
        let here = cx.replica.earlier_attempt(cx.overlay, running.partition, op_id, owner)?;
        // A future owner copies IDs, but its rows are not among those read. Without log entries, it would replicate nothing.
        let is_unread =
            !owner && !running.request.is_first_attempt() && cx.view.is_holder(running.partition, cx.options.me);
        if let Some(rows) = here.filter(|rows| !(is_unread && rows.is_empty())) {
            known.get_or_insert_default().hear(cx.options.me, rows);
        }
    }
    // Of several hints for the operation, the one from the latest round has the most mutations.
    let rounds = |delta: &Delta| delta.mutations.len();
    let hinted = std::mem::take(&mut merged.hinted)
        .into_iter()
        .filter(|delta| delta.op_id == Some(op_id))
        .reduce(|one, other| if rounds(&other) > rounds(&one) { other } else { one });
    if known.is_none() && hinted.is_none() {
        return Ok(match running.paging.retry_scope {
            // The node that reported the ID has not answered again, and the write must not run twice.
            Some(_) => Break(Next::Finish(running, Err(RequestError::ReplyLost))),
            None => Continue(running),
        });
    }
    let Merged { object, held, scope, mixed, .. } = &*merged;
    let mut known = known.unwrap_or_default();
    known.fit_in_message(cx, held);
    let is_told = !known.entries.is_empty() || hinted.is_some();
    let doubts_log = cx.options.planted == InjectedBug::LoggedRemovalsDoubted && held.len() < cx.view.owner_count();
    if !is_told && known.may_hide_removals(cx, &running, held) || doubts_log {
        return Ok(Break(match running.confirmed {
            Some(_) => Next::Restart(running, Restart::Unconfirmed),
            None => Next::Finish(running, Err(RequestError::RemovalsLost)),
        }));
    }
    // A fallback node keeps only the ID after its handoff. Without an owner's rows, the retry has nothing to replicate.
    if !is_told && held.is_empty() {
        return Ok(Break(Next::Finish(running, Err(RequestError::ReplyLost))));
    }
    let is_mixed = *mixed || owner && cx.replica.mask(cx.overlay, &running.request.key)?.is_mixed();
    if let Some(whole) = unread_collection(cx, &running, scope, is_mixed)
        && known.is_only_in_rows(op_id, object, hinted.as_ref())
        && !known.is_at_all_owners(cx, &running)
    {
        if running.confirmed.is_some() {
            return Ok(Break(Next::Restart(running, Restart::Unconfirmed)));
        }
        if !owner || !is_too_large_to_send(cx, &running)? {
            return Ok(Break(Next::Restart(running, Restart::ReadCollection(whole))));
        }
        if !known.meets_level(cx, &running) {
            return Ok(Break(Next::Finish(running, Err(RequestError::ChangesLost))));
        }
    }
    // The effect of the first attempt may be among the garbage, and an owner that was not read may lack it.
    if !running.skips_digests
        && cx.replica.is_cluttered(&running.request.key)
        && known.is_only_in_rows(op_id, object, hinted.as_ref())
    {
        let reason = if running.confirmed.is_some() { Restart::Unconfirmed } else { Restart::DigestsInsufficient };
        return Ok(Break(Next::Restart(running, reason)));
    }
    if !is_told && running.needs.has_pre_read() {
        let unread = known.unread_owners(cx, &running, held);
        if running.breadth == Breadth::ReadLevel && needs_any_of(cx, &running, &unread) {
            return Ok(Break(Next::Restart(running, Restart::Widen(Breadth::WriteLevel))));
        }
        running.uncounted = unread;
    }
    let surplus = if is_told { MissedRemovals::default() } else { MissedRemovals::new(held, object) };
    answer_duplicate(cx, running, std::mem::take(&mut merged.object), owner, known.entries, hinted, surplus).map(Break)
}

/// Answers a retry of an operation that was already applied. The operation is not applied again, but its effect is
/// replicated at the requested consistency level. `owner` is true if this node owns the key.
///
/// The data to replicate comes from `known`, the operation's log entries, or from `hinted`, a hint that contains
/// the operation. If neither exists, the key's merged rows (`object`) are replicated, together with `surplus`:
/// removals that some replicas have missed.
#[allow(clippy::too_many_arguments)]
fn answer_duplicate(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    object: Object,
    owner: bool,
    mut known: Vec<LogRow>,
    hinted: Option<Delta>,
    surplus: MissedRemovals,
) -> Step {
    cx.stats.add("duplicates_total", 1);
    running.receipt.duplicate = true;
    let request = &running.request;
    if known.iter().any(|entry| entry.op_id == request.op_id && entry.key != request.key) {
        return Ok(Next::Finish(running, Err(Invalid::IdReused.into())));
    }
    let recorded = take_latest_reply(&mut known);
    // If a marker has superseded the attempt that was found, only the rows show the one that counts.
    let winner = request.op_id.and_then(|op_id| object.winner(OperationTag::of(op_id)));
    let counts = |dot: &Dot| winner.is_none_or(|winner| winner == dot.incarnation);
    let logged = known.iter().filter(|entry| entry.op_id == request.op_id).map(|entry| entry.dot).find(counts);
    let known = if logged.is_none() && winner.is_some() { Vec::new() } else { known };
    let hinted = hinted.filter(|hint| first_dot(hint).is_none_or(|dot| counts(&dot)));
    let found_attempt = logged.or(hinted.as_ref().and_then(first_dot));
    let mut known = if hinted.as_ref().is_some_and(|hint| extends(hint, &known)) { Vec::new() } else { known };
    let hinted = hinted.filter(|_| known.is_empty());
    let traces = Traces::new(request.op_id, &known, hinted.as_ref());
    let with_expiry = with_expiry(&object, cx.as_of(running.partition)?);
    let skipped = running.paging.walk.as_ref().map_or(0, |walk| walk.unlisted());
    let found = Found { skipped, ..Found::whole(&request.key, &with_expiry, cx.now.wall_ms) };
    let told = running.operation().duplicate_reply(&found, &traces);
    // Apply the check that every owner applies: a write into an expired generation would never be visible.
    let late = match &hinted {
        _ if !owner => false,
        Some(delta) => cx.replica.check_placement(cx.overlay, cx.now, delta)?.is_some_and(|strays| strays.ended),
        None => cx.replica.came_too_late(cx.overlay, cx.now, &known)?,
    };
    // This node reported the write as misplaced, and has not seen its coordinator relocate it.
    let mut put = known.iter().filter(|entry| entry.puts && entry.op_id == running.request.op_id).peekable();
    let is_lost =
        owner && put.peek().is_some() && put.all(|entry| cx.provisional.is_lost(running.partition, entry.dot));
    if late || is_lost {
        let error = refused(cx, cx.options.me, Refusal::Ended(Box::default()));
        return Ok(Next::Finish(running, Err(error)));
    }
    if let Some(dot) = found_attempt {
        mark_found_attempt(cx, &mut running, &object, dot.incarnation)?;
    }
    let brought = hinted.iter().flat_map(|delta| &delta.mutations).map(|mutation| mutation.dot);
    let logged = known.iter().flat_map(LogRow::dots);
    let stands = object.rows.values().filter(|_| known.is_empty() && hinted.is_none()).flat_map(Row::dots);
    running.skip_local_apply = owner && is_syncing(cx, running.partition, brought.chain(logged).chain(stands))?;
    let takes = owner && !running.skip_local_apply;
    let payload = match hinted {
        // Only a fallback node has the write so far.
        Some(delta) => {
            if takes {
                cx.replica.apply_delta(cx.overlay, cx.now, &delta, false)?;
            } else if !owner {
                let away = cx.view.write_owners(running.partition);
                if !cx.hints.keep(cx.overlay, running.partition, away, &delta, cx.options.hint_bytes_max)? {
                    return Ok(Next::Finish(running, Err(Overload::HintsFull.into())));
                }
            }
            Payload::Delta(Arc::new(delta))
        }
        // The log may have been trimmed before every owner had the write, so replicate the current rows.
        None if known.is_empty() && cx.options.planted != InjectedBug::TrimmedRetriesNotSent => {
            let note = match running.removals_to_note(surplus, owner) {
                surplus if surplus.is_empty() => None,
                effects => Some(cx.replica.build_delta(
                    cx.overlay,
                    cx.now,
                    &running.request.key,
                    None,
                    false,
                    Hlc(0),
                    |mint| vec![Mutation { dot: mint.dot(), effects }],
                )?),
            };
            let Some(payload) = existing(cx, &running, object, owner, note)? else {
                return Ok(Next::Finish(running, Err(Overload::HintsFull.into())));
            };
            payload
        }
        None => {
            // Anti-entropy brings no reply to an owner that already has the operation's dots.
            if let Some(copy) = &recorded
                && let Some(own) = known.iter_mut().find(|entry| entry.op_id == running.request.op_id)
            {
                own.carry_reply(copy);
            }
            if takes {
                cx.replica.apply_log_page(cx.overlay, cx.now, running.partition, known.clone())?;
            }
            Payload::ExistingState(ExistingState { entries: known, ..ExistingState::default() })
        }
    };
    Ok(Next::Duplicate(running, payload, told))
}

/// Replicates the effect of an earlier attempt, whose reply is `told` as far as the log shows it.
pub(in crate::node::coordinator) fn replicate_duplicate(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    payload: Payload,
    told: Option<Reply>,
) -> Step {
    let reply = match (running.reply_keeping(cx), told) {
        (Some(keeping), told) => {
            running.want_first_reply(keeping, told);
            // The first reply takes the place of this one.
            Reply::Bool(true)
        }
        (None, Some(reply)) => reply,
        (None, None) => return Ok(Next::Finish(running, Err(RequestError::ReplyLost))),
    };
    // The write keeps its original timestamp, so that it stays earlier than the writes that followed it.
    Ok(Next::Replicate(running, payload, reply, Corrections::forbidden()))
}

/// Returns true if `hint` contains every mutation that the log entries `known` hold for its operation, and its last
/// mutation is not in `known`. An owner has such a part if it has missed a later round of the write.
fn extends(hint: &Delta, known: &[LogRow]) -> bool {
    let is_in_hint = |entry: &LogRow| hint.mutations.iter().any(|mutation| mutation.dot == entry.dot);
    known.iter().filter(|entry| entry.op_id == hint.op_id).all(is_in_hint)
        && hint.mutations.last().is_some_and(|last| known.iter().all(|entry| entry.dot != last.dot))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Key;

    #[test]
    fn a_hint_is_preferred_only_to_a_part_of_its_own_mutations() {
        let op_id = Some(OpId::new(1, [1; 10]));
        let dot = |counter| Dot { incarnation: Incarnation(1), counter };
        let mutations = [1, 2].map(|counter| Mutation { dot: dot(counter), effects: Vec::new() }).to_vec();
        let hint = Delta { key: Key::new("k"), op_id, remember: false, made: Hlc(0), basis: None, mutations };
        let entry = |counter: &u64| LogRow {
            dot: dot(*counter),
            key: Key::new("k"),
            rows: Vec::new(),
            removes: Vec::new(),
            puts: true,
            tally: false,
            op_id,
            remember: false,
            made: Hlc(0),
        };
        for (logged, expected) in [(vec![1], true), (vec![1, 2], false), (vec![1, 3], false)] {
            let known: Vec<LogRow> = logged.iter().map(entry).collect();
            assert_eq!(extends(&hint, &known), expected, "{logged:?}");
        }
    }
}
