//! The write phase: sends a write to the owners and fallback nodes, and counts their acknowledgements.

use std::sync::Arc;

use smallvec::SmallVec;

use super::fallback::{
    ask_fallbacks, ask_own_fallback, replace_slow_nodes, replace_unresponsive_owners, reuse_surplus_fallbacks,
};
use super::later_timestamp::weigh_newer_writes;
use super::relocate::{self, Move};
use crate::data::clock::Hlc;
use crate::data::consistency::Level;
use crate::data::id::{NodeId, Partition};
use crate::data::mutation::{Basis, Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::{Key, Reply, Request, RequestError};
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::provenance::Provenance;
use crate::data::row::{Put, Row};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::{refused, refused_among, timeout};
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::request::{Corrections, InFlightRequest, Payload, Replicating, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::first_reply::FirstReply;
use crate::node::coordinator::stand_ins::fallbacks_for_down_owners;
use crate::node::coordinator::store::{encode_for_batch, is_syncing, send_to_owner, store_locally};
use crate::node::coordinator::{ROUNDS_MAX, ack, write_quorum};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::DotAllocator;
use crate::node::replica::misplaced::EntryHeld;
use crate::node::types::facts::{Facts, Reach};
use crate::node::types::generation::TargetGeneration;
use crate::node::types::needs::{Handling, Needs};
use crate::ring::record::Phase;
use crate::storage::StoreError;
use crate::wire::message::{BESIDE_MAX, Body, Counted, Kept, LogRow, PlacementReport, Refusal, Scope, Ticket};
use crate::wire::write_batch::EncodedDelta;

/// How long the coordinator waits, after the quorum is met, for an owner whose acknowledgement could force a correction
/// of the write. This is less than [`AWAITED_US`](crate::node::coordinator::AWAITED_US), the time for which the client certainly still
/// waits, so a corrected write may still be sent afterwards.
pub(super) const EXTRA_WAIT_US: u64 = 25_000;

/// Sends a write to the owners, and to fallback nodes in place of those that are down.
pub(in crate::node::coordinator) fn replicate(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    payload: Payload,
    reply: Reply,
    corrections: Corrections,
) -> Step {
    let me = cx.options.me;
    let partition = running.partition;
    let consistency = running.request.consistency;
    let sync = consistency.durable.is_some();
    cx.out.sync_if(sync);
    let quorum = write_quorum(cx, &running);
    running.receipt.needed = quorum.needed();
    let owner = cx.view.is_owner(partition, me);
    let mut replicating = Replicating::new(quorum, payload, reply, corrections, sync);
    // The coordinator counts itself only if it stored the write, beside all that it has acknowledged before.
    let is_whole = !cx.replica.is_replaying(partition);
    let stands = matches!(&replicating.payload, Payload::ExistingState(_));
    let keeps = if owner { is_whole && !running.skip_local_apply } else { !stands };
    if keeps && owner {
        replicating.acks.insert(me, ack(cx, me, None, sync));
    } else if !owner && cx.view.write_owners(partition).any(|node| node == me) {
        let is_stored = store_as_co_owner(cx, &running, &replicating.payload)? && is_whole;
        replicating.acks.extend(is_stored.then(|| (me, ack(cx, me, None, sync))));
    } else if keeps {
        let mut stand_ins = fallbacks_for_down_owners(cx, partition, &replicating.quorum).into_iter();
        let my_place = stand_ins.find(|(_, node)| *node == me).map(|(owner, _)| owner);
        replicating.replaced.extend(my_place);
        // The coordinator keeps a hint for every owner, so it counts for one even if other fallback nodes were
        // chosen.
        let counts = |owner: &NodeId| !cx.view.is_up(*owner) || consistency.write == Level::Any;
        let place = my_place.or_else(|| cx.view.owners(partition).find(counts));
        replicating.acks.extend(place.map(|owner| (me, ack(cx, me, Some(owner), sync))));
    }
    let ticket = cx.ticket();
    if let Payload::Delta(delta) = &replicating.payload
        && owner
        && cx.view.owner_count() > 1
    {
        cx.replica.unshared.record(partition, ticket, delta);
    }
    let encoded = match &replicating.payload {
        Payload::Delta(delta) if !sync => encode_for_batch(cx, delta),
        _ => None,
    };
    if cx.view.phase() == Some(Phase::Copy) {
        // The new owners stay current this way, but no request waits for them.
        let new_owners = cx.view.holders(partition).skip(cx.view.owner_count());
        for node in new_owners.filter(|node| *node != me && cx.view.is_up(*node)).collect::<Vec<_>>() {
            let unawaited = cx.ticket();
            send_payload(cx, (node, partition, unawaited), &running.request.key, &replicating, encoded.as_ref());
        }
    }
    let others = cx.view.write_owners(partition).filter(|node| *node != me);
    let (others, mut away): (SmallVec<[NodeId; 4]>, SmallVec<_>) = others.partition(|node| cx.view.is_up(*node));
    replicating.refused = running.skip_local_apply.then(|| refused(cx, me, Refusal::Syncing));
    for node in others {
        send_payload(cx, (node, partition, ticket), &running.request.key, &replicating, encoded.as_ref());
        if running.uncounted.contains(&node) {
            away.push(node);
        } else {
            replicating.pending.insert(node, None);
        }
    }
    if owner && !keeps {
        ask_own_fallback(cx, ticket, &running, &mut replicating, me)?;
    }
    ask_fallbacks(cx, ticket, &running, &mut replicating, &away)?;
    if replicating.quorum.met(&replicating.acks) {
        return written(running, replicating);
    }
    running.asked_us = cx.now.mono_us;
    replace_unresponsive_owners(cx, ticket, &running, &mut replicating)?;
    if replicating.quorum.met(&replicating.acks) {
        return acknowledged(cx, ticket, running, replicating);
    }
    running.wake_us = running.deadline_us.min(cx.now.mono_us + running.fallback_after_us(cx));
    Ok(running.wait_in(Stage::Replicating(replicating), ticket))
}

/// Sends the write to an owner.
fn send_payload(
    cx: &mut RequestContext,
    (to, partition, ticket): (NodeId, Partition, Ticket),
    key: &Key,
    replicating: &Replicating,
    encoded: Option<&EncodedDelta>,
) {
    let body = match &replicating.payload {
        Payload::Delta(delta) => {
            return send_to_owner(cx.out, (to, partition, ticket), delta, encoded, replicating.sync);
        }
        Payload::ExistingState(existing) => Body::Repair {
            ticket: Some(ticket),
            key: key.clone(),
            rows: existing.rows.clone(),
            entries: existing.entries.clone(),
            note: existing.note.clone(),
            sync: replicating.sync,
        },
    };
    cx.send(to, partition, body);
}

/// Continues a write with the acknowledgement or the refusal of the node `from`.
pub(in crate::node::coordinator) fn take_ack(
    cx: &mut RequestContext,
    (from, ticket): (NodeId, Ticket),
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
    mut result: Result<Kept, Refusal>,
) -> Step {
    let Some(place) = replicating.pending.remove(from) else {
        return Ok(running.wait_in(Stage::Replicating(replicating), ticket));
    };
    if let Ok(kept) = &mut result
        && let Some(mut counted) = kept.counted.take()
    {
        let all = running.resets_counters(&replicating.corrections)
            || matches!(replicating.payload, Payload::ExistingState(_));
        if !all {
            counted.leave_counts();
        }
        if running.request.mixes && running.needs.replaces() {
            counted.leave_kinds();
        }
        if all || running.replaces_all(&replicating.corrections) {
            replicating.corrections.counts.hear(counted);
        }
    }
    // The newer write may be the client's next one. Relocating this write would give it a later timestamp.
    let overwritten = matches!(&result, Ok(Kept { newer: Some(_), .. })) && running.client_may_have_moved_on(cx);
    if !overwritten
        && let Ok(Kept { strays: Some(strays), .. }) | Err(Refusal::Ended(strays)) = &result
        && let Some((there, anchor)) = check_placement(cx, &running, &mut replicating, strays)?
    {
        let above = match &result {
            Ok(Kept { newer: Some(stamp), .. }) => stamp.hlc,
            _ => Hlc(0),
        };
        match relocate_write(cx, &mut running, &mut replicating, there, anchor, above)? {
            Relocation::Nothing => {}
            Relocation::Done => {
                return Ok(replicating.again(running));
            }
            Relocation::TooLate => {
                let error = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
                return Ok(Next::Finish(running, Err(error)));
            }
        }
    }
    match result {
        Ok(Kept { newer: Some(stamp), .. })
            if replicating.corrections.rounds < ROUNDS_MAX
                && !running.has_exceeded(cx, &replicating, from)
                && !running.timestamping.retry_read_is_quorum
                && !matches!(running.needs.handling, Handling::KeepsTimestamp | Handling::HandsOut)
                && cx.options.planted != InjectedBug::NotStampedAgain
                && replicating.payload.is_timestamped(running.needs) =>
        {
            if running.is_waited_for(cx) {
                replicating.lost_to.insert(from, stamp.hlc);
                return weigh_newer_writes(cx, ticket, running, replicating);
            }
            // A late report must not fail a write whose quorum is met. This owner does not count, because a majority of
            // the owners in a receipt promises that the write has beaten all earlier ones.
            if replicating.extra_wait_until_us.is_none() {
                let error = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
                return Ok(Next::Finish(running, Err(error)));
            }
        }
        Ok(kept) => {
            let place = place.filter(|_| cx.options.planted != InjectedBug::StandInsCountAsOwners);
            replicating.acks.insert(from, ack(cx, from, place, kept.fsynced));
            if cx.options.planted == InjectedBug::AnswersCountTwice
                && let Some(other) = replicating.pending.nodes().next()
            {
                replicating.acks.insert(other, ack(cx, other, None, kept.fsynced));
            }
            reuse_surplus_fallbacks(cx, ticket, &running, &mut replicating)?;
        }
        Err(refusal) => {
            replicating.refused = Some(refused(cx, from, refusal.clone()));
            replicating.refusers.insert(from);
            // A lower level would hide that an owner objects to the write itself.
            if matches!(refusal, Refusal::ClockAhead { .. } | Refusal::Ended(_)) {
                running.forgo_lower_level();
            }
            if refusal == Refusal::Syncing && place.is_none() {
                replicating.replaced.remove(from);
                ask_own_fallback(cx, ticket, &running, &mut replicating, from)?;
            } else if !matches!(refusal, Refusal::ClockAhead { .. }) {
                let owner = place.unwrap_or(from);
                replicating.replaced.remove(owner);
                ask_fallbacks(cx, ticket, &running, &mut replicating, &[owner])?;
            }
        }
    }
    count_acks(cx, ticket, running, replicating)
}

/// Continues a write after an acknowledgement, a refusal or a broken link: completes it, fails it or keeps waiting.
pub(in crate::node::coordinator) fn count_acks(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: Box<InFlightRequest>,
    replicating: Box<Replicating>,
) -> Step {
    if !replicating.lost_to.is_empty() {
        return weigh_newer_writes(cx, ticket, running, replicating);
    }
    if replicating.quorum.met(&replicating.acks) {
        return acknowledged(cx, ticket, running, replicating);
    }
    if replicating.pending.is_empty() {
        return fail_quorum(cx, running, replicating);
    }
    Ok(running.wait_in(Stage::Replicating(replicating), ticket))
}

/// Repeats the write with a timestamp later than `above`, the timestamp of a write that a replica reported. This
/// request began after that write, so it must win.
pub(super) fn retimestamp(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
    above: Hlc,
) -> Step {
    let Payload::Delta(delta) = replicating.payload else { return Ok(Next::Done) };
    cx.stats.add("stamped_again_total", 1);
    running.receipt.stamped_again = true;
    let owner = cx.view.is_owner(running.partition, cx.options.me);
    let mut again =
        cx.replica.build_delta(cx.overlay, cx.now, &delta.key, delta.op_id, delta.remember, above, |mint| {
            retimestamped(running.needs, &delta, mint)
        })?;
    // The entries keep their generation, which may have expired since, so they keep their time too.
    let first = delta.mutations.iter().flat_map(|one| &one.effects).find_map(Effect::provenance);
    if let Some((first, now)) = first.zip(running.provenance_again(cx, &delta)) {
        Provenance { written_ms: first.written_ms, ..now }.record(&mut again.mutations);
    }
    if !store_locally(cx, &running, &again, owner)? {
        // The first round was already sent, so the outcome is unknown.
        let error = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
        return Ok(Next::Finish(running, Err(error)));
    }
    // The new round also repeats the mutations without timestamps, because acknowledgements are counted per round.
    let mut whole = Arc::unwrap_or_clone(delta);
    whole.mutations.retain(|mutation| !is_timestamped(running.needs, mutation));
    whole.mutations.extend(again.mutations);
    whole.made = again.made;
    replicating.payload = Payload::Delta(Arc::new(whole));
    Ok(replicating.again(running))
}

/// Continues a write whose quorum is met. Before the reply, a further round of replication removes any increments
/// that the owners held when the new value arrived, so that the client reads exactly the value that it set.
pub(in crate::node::coordinator) fn acknowledged(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    let owner = cx.view.is_owner(running.partition, cx.options.me);
    match &replicating.payload {
        // This node's own increments were reset when the delta was built; any increments since then must stay.
        Payload::Delta(_) if owner && !replicating.corrections.counts.is_empty() => {
            replicating.corrections.counts.hear(Counted::nothing(cx.replica.incarnation));
        }
        Payload::ExistingState(_) if owner => {
            let Request { key, op_id, .. } = &running.request;
            let left = cx.replica.counts_left(cx.overlay, key, *op_id)?;
            left.into_iter().for_each(|left| replicating.corrections.counts.hear(left));
        }
        _ => {}
    }
    // Fallback nodes report nothing. A remaining owner may report a newer write, increments, or a misplaced write.
    let replaced = matches!(replicating.payload, Payload::Delta(_))
        && replicating.acks.values().any(|ack| ack.stand_in_for.is_some());
    let again = replicating.corrections.rounds > 0;
    if replicating.corrections.counts.has_unconfirmed_counts(again) || replaced || running.provisional.await_all_owners
    {
        let is_silent = |node: NodeId| cx.peers.is_unresponsive(node);
        let may_tell = replicating.pending.iter().any(|(node, place)| place.is_none() && !is_silent(node));
        let until_us = *replicating.extra_wait_until_us.get_or_insert(cx.now.mono_us + EXTRA_WAIT_US);
        if may_tell && cx.now.mono_us < until_us && until_us < running.deadline_us {
            running.wake_us = until_us;
            return Ok(running.wait_in(Stage::Replicating(replicating), ticket));
        }
    }
    // An owner that has not replied may know of a TTL on the shared generation, so the value gets its own
    // generation.
    if replaced
        && matches!(&replicating.payload, Payload::Delta(delta) if delta.has_basis() && delta.shares_generation())
        && running.needs.replaces()
        && cx.replica.state(cx.overlay, running.partition)?.ends
        && !running.client_may_have_moved_on(cx)
        && replicating.corrections.rounds < ROUNDS_MAX
        && owner
    {
        let there = Move { joins: TargetGeneration::New, ended: false, ends: false };
        if relocate_write(cx, &mut running, &mut replicating, there, None, Hlc(0))? == Relocation::Done {
            return Ok(replicating.again(running));
        }
    }
    if replicating.corrections.counts.is_empty() {
        return written(running, replicating);
    }
    let delta = match &replicating.payload {
        Payload::Delta(delta)
            if !replicating.corrections.counts.has_more()
                && !replicating.corrections.counts.has_unconfirmed_counts(again)
                && running.is_waited_for(cx) =>
        {
            delta
        }
        _ => return fail_counter_reset(running),
    };
    cx.stats.add("counts_reset_total", 1);

    let floors = replicating.corrections.counts.take();
    let again =
        cx.replica.build_delta(cx.overlay, cx.now, &delta.key, delta.op_id, delta.remember, Hlc(0), |mint| {
            floors.into_iter().map(|floor| Mutation { dot: mint.dot(), effects: vec![floor] }).collect()
        })?;
    if !store_locally(cx, &running, &again, owner)? {
        let error = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
        return Ok(Next::Finish(running, Err(error)));
    }
    let mut whole = Delta::clone(delta);
    whole.mutations.extend(again.mutations);
    whole.made = again.made;
    whole.basis = None;
    // The value keeps its timestamp: any newer write came after it.
    let corrections = Corrections { rounds: ROUNDS_MAX, has_reset_counters: true, ..replicating.corrections };
    Ok(Next::Replicate(running, Payload::Delta(Arc::new(whole)), replicating.reply, corrections))
}

/// Fails a write whose value is stored, but which can no longer safely remove the increments that the value
/// replaces: the client may have been answered by another node and have incremented again.
fn fail_counter_reset(running: Box<InFlightRequest>) -> Step {
    let missing = vec!["the reset of earlier increments".into()];
    Ok(Next::Finish(running, Err(RequestError::Timeout { needed: 0, got: 0, missing, mutation: true })))
}

/// Evaluates `strays`, an owner's report that the write may be in the wrong TTL generation (the part of a key's
/// history that shares one expiry). Returns `None` if the write stays. Otherwise returns where to move it, and the
/// anchor: an entry that shows the target generation to be live.
fn check_placement(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    replicating: &mut Replicating,
    strays: &PlacementReport,
) -> Result<Option<(Move, Option<Entry>)>, StoreError> {
    let Payload::Delta(delta) = &replicating.payload else { return Ok(None) };
    if !delta.has_basis()
        || replicating.corrections.rounds >= ROUNDS_MAX
        || strays.beside.len() > BESIDE_MAX
        || !cx.view.is_owner(running.partition, cx.options.me)
    {
        return Ok(None);
    }
    let mut here = Object::new(cx.replica.read(cx.overlay, &running.request.key, &Scope::Glance)?);
    // A reported entry that lies beyond the probe must not count as removed.
    let prefix = key_prefix(running.partition, &running.request.key);
    for Entry { path, .. } in &strays.beside {
        here.rows.extend(cx.replica.row(cx.overlay, &row_key(&prefix, path))?.map(|row| (path.clone(), row)));
    }
    // The reset by which an increment leaves a generation also removes its retry there, which would cancel it on its return.
    let may_have_retry = running.client_may_have_moved_on(cx);
    let is_barred = |generation| may_have_retry && relocate::has_reset_itself(delta, generation);
    let strays = &mut strays.clone();
    strays.beside.retain(|entry| !is_barred(entry.life));
    let wall_ms = cx.now.wall_ms;
    // A move would put the write after the later ones. For example, a `DEL` that overtakes a `SADD` must remove its member.
    let anchor = delta.basis.as_ref().and_then(|basis| basis.beside.as_ref()).filter(|_| strays.gone);
    let as_of = cx.replica.as_of(cx.overlay, cx.now, running.partition)?;
    let anchor = anchor.map(|anchor| cx.replica.held(cx.overlay, &delta.key, anchor, as_of)).transpose()?;
    if anchor != Some(EntryHeld::Stands)
        && !cx.replica.has_received_since(running.partition, running.started_us)
        && relocate::is_overtaken(strays, delta, &here, &cx.replica.state(cx.overlay, running.partition)?.seen)
    {
        return Ok(None);
    }
    let state = cx.replica.state(cx.overlay, running.partition)?;
    let knows = |dot| state.seen.contains(dot) || state.dead.contains(&dot);
    let is_provisional = |dot| cx.provisional.holds(running.partition, dot);
    let delta = &*relocate::without_removals(delta, &running.provisional.removed_before);
    let Some(mut there) = relocate::decide(strays, delta, &here, knows, is_provisional, wall_ms) else {
        return Ok(None);
    };
    // The owners find a generation empty once this write has replaced its last entry, but the key was never empty.
    let is_over = there.ended || strays.gone || strays.news.is_some_and(|stamp| stamp.closes());
    if replicating.corrections.has_replaced_anchor && there.joins == TargetGeneration::New && !is_over {
        return Ok(None);
    }
    replicating.corrections.has_replaced_anchor = relocate::replaces_anchor(strays, delta, there.joins);
    let TargetGeneration::Life(generation) = there.joins else { return Ok(Some((there, None))) };
    // The reporting owner may have missed the target's expiry.
    if !here.is_alive(generation, None, wall_ms) || is_barred(generation) {
        there.joins = TargetGeneration::New;
        return Ok(Some((there, None)));
    }
    let reported = strays.beside.iter().filter(|entry| !knows(entry.dot)).cloned();
    let anchor = reported.chain(here.visible_entries(wall_ms)).find(|entry| entry.life == generation);
    Ok(Some((there, anchor.filter(|_| here.deadline_of(generation, None).is_some()))))
}

/// Moves the live part of a write to the right TTL generation (the part of a key's history that shares one expiry),
/// after an owner reported a TTL or a deletion that this node had missed. The new timestamp is later than `above`.
fn relocate_write(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    replicating: &mut Replicating,
    Move { joins, ended, ends }: Move,
    anchor: Option<Entry>,
    above: Hlc,
) -> Result<Relocation, StoreError> {
    let Payload::Delta(delta) = &mut replicating.payload else { return Ok(Relocation::Nothing) };
    if running.has_expired(cx) {
        return Ok(Relocation::TooLate);
    }
    let request = &running.request;
    let rows = cx.replica.read(cx.overlay, &request.key, &running.operation().scope(Reach::Whole))?;
    let mut object = Object::new(rows);
    object.end_by(cx.as_of(running.partition)?);
    // Relocating an increment that later increments build on can hide it from the sum for a while. That is
    // acceptable only if the increment would otherwise expire.
    if !ends && running.client_may_have_moved_on(cx) && relocate::has_later_increments(delta, &object) {
        return Ok(Relocation::TooLate);
    }
    let facts = Facts {
        key: &request.key,
        object: &object,
        others: &Object::default(),
        beside: None,
        joins: Some(joins),
        owner: true,
        lags: false,
        is_short: true,
        next: None,
        mixes: request.mixes,
        wall_ms: cx.now.wall_ms,
        siblings_max: u64::MAX,
        op_id: request.op_id,
        fresh: request.is_first_attempt(),
        counts_alone: running.counts_alone(cx),
        counts_on: cx.replica.holds_its_own(cx.overlay, running.partition)?,
        planted: cx.options.planted,
    };
    let stamps = object.rows.values().filter_map(Row::stamp).map(|stamp| stamp.hlc);
    let above = stamps.fold(above, Hlc::max);
    let (op_id, remember) = (request.op_id, delta.remember);
    let (mut whole, mut reply) = (Delta::clone(delta), None);
    let added = cx.provisional.stray(running.partition, delta);
    let previous = cx.provisional.provenance_of(running.partition, delta, running.provisional.tally_before, added);
    if let Some(basis) = &mut whole.basis {
        basis.added = added;
    }
    let mut again = cx.replica.build_delta(cx.overlay, cx.now, &request.key, op_id, remember, above, |mint| {
        let (mutations, told) =
            relocate::rewrite(running.operation(), &facts, &mut whole, ended, previous, mint).unzip();
        reply = told;
        mutations.unwrap_or_default()
    })?;
    if again.mutations.is_empty() {
        return Ok(Relocation::Nothing);
    }
    if let Some(provenance) = running.provenance_again(cx, delta) {
        provenance.record(&mut again.mutations);
    }
    running.secure_id(&mut again);
    whole.remember = again.remember;
    cx.stats.add("moved_over_total", 1);
    running.receipt.stamped_again = true;
    cx.replica.apply_delta(cx.overlay, cx.now, &again, true)?;
    // An owner reports the target's expiry row unless the write states it. If that owner has missed a deletion, its
    // report would send the write back to the deleted generation.
    let deadline = again.generation().and_then(|generation| object.rows.get(&Path::deadline(generation))?.stamp());
    let tally = relocate::previous_tally(&again, &object);
    running.provisional.tally_before = tally.and_then(|tally| tally.provenance());
    let added = tally.map(|tally| tally.last_increment());
    whole.basis = Some(Basis { deadline, beside: anchor.map(Box::new), added });
    whole.mutations.extend(again.mutations);
    whole.made = again.made;
    *delta = Arc::new(whole);
    // The write that starts a generation must report an empty key, or no client would set the generation's TTL.
    let as_first = running.operation().reply_if_empty().filter(|_| joins == TargetGeneration::New);
    // A sibling context must list the new dots, and a counter reply must leave out the expired generation.
    let is_outdated = ended && !running.needs.replaces() || running.needs.handling == Handling::ReturnsDots;
    if let Some(reply) = as_first.or(reply.filter(|_| is_outdated)) {
        replicating.reply = reply;
    }
    Ok(Relocation::Done)
}

pub(in crate::node::coordinator) fn written(mut running: Box<InFlightRequest>, replicating: Box<Replicating>) -> Step {
    debug_assert!(replicating.quorum.met(&replicating.acks), "a write must meet its quorum before it succeeds");
    replicating.quorum.summarize(&replicating.acks, &mut running.receipt);
    if let Some(FirstReply::Wanted(recall)) = running.first_reply.take() {
        return Ok(Next::Recall(running, recall));
    }
    Ok(Next::Finish(running, Ok(replicating.reply)))
}

/// Fails a write whose quorum is not met and for which no acknowledgement is outstanding.
pub(super) fn fail_quorum(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    replicating: Box<Replicating>,
) -> Step {
    if running.may_lower_level() {
        let ticket = cx.ticket();
        return replicate_at_lower_level(cx, ticket, running, replicating);
    }
    replicating.quorum.summarize(&replicating.acks, &mut running.receipt);
    let short = timeout(cx, &running, replicating.quorum.needed(), &replicating.acks, true);
    let error = match replicating.refused {
        Some(refused) => refused_among(short, refused),
        None => short,
    };
    Ok(Next::Finish(running, Err(error)))
}

/// Applies a write locally during a layout change, on a coordinator that owns the key only in the layout that is not
/// serving reads. Returns false if this node must not count toward the quorum: a running full sync will deliver the
/// write instead, the write may have adopted the wrong expiry, or it lost to a newer write.
fn store_as_co_owner(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    payload: &Payload,
) -> Result<bool, StoreError> {
    let (delta, rows, entries) = match payload {
        Payload::Delta(delta) => (Some(&**delta), &[][..], &[][..]),
        Payload::ExistingState(state) => (state.note.as_ref(), &state.rows[..], &state.entries[..]),
    };
    let written = delta.iter().flat_map(|delta| &delta.mutations).map(|mutation| mutation.dot);
    let existing = rows.iter().flat_map(|row| row.row.dots()).chain(entries.iter().flat_map(LogRow::dots));
    if is_syncing(cx, running.partition, written.chain(existing))? {
        return Ok(false);
    }
    // Apply the checks of every other owner. The hint for this node delivers a write that fails them.
    let is_misplaced = match delta {
        Some(delta) => cx.replica.check_placement(cx.overlay, cx.now, delta)?.is_some(),
        None => cx.replica.came_too_late(cx.overlay, cx.now, entries)?,
    };
    if is_misplaced {
        return Ok(false);
    }
    cx.replica.apply_repair(cx.overlay, cx.now, &running.request.key, rows.to_vec())?;
    cx.replica.apply_log_page(cx.overlay, cx.now, running.partition, entries.to_vec())?;
    let newer = delta.map(|delta| cx.replica.apply_delta(cx.overlay, cx.now, delta, false)).transpose()?;
    // A write that loses to a newer one counts only where the loss is reported, so that it gets a later timestamp.
    Ok(newer.is_none_or(|outcome| outcome.newer.is_none()))
}

/// The outcome of an attempt to rewrite a write that adopted the wrong expiry of its key.
#[derive(PartialEq, Eq)]
enum Relocation {
    /// No part of the write is live any more, so nothing was rewritten under another expiry.
    Nothing,
    Done,
    /// The write keeps the expiry that it adopted, because the client may have retried it elsewhere or issued a later
    /// write.
    TooLate,
}

/// Returns true if the mutation is last-writer-wins, so its timestamp must be later than the stored row's. One row is
/// exempt: the "no TTL yet" expiry row that an addition writes when it creates or re-creates a key. A later TTL in that
/// row was set by a request that saw the addition, and must stay.
pub(in crate::node::coordinator) fn is_timestamped(needs: Needs, mutation: &Mutation) -> bool {
    let sets_deadline = matches!(needs.handling, Handling::SetsExpiry { .. });
    mutation.effects.iter().filter_map(|effect| effect.put.as_ref()).any(|put| match put {
        Put::Deadline { .. } => sets_deadline,
        put => put.stamp().is_some(),
    })
}

/// Rebuilds the timestamped mutations of `delta` with new dots and the allocator's later timestamp.
fn retimestamped(needs: Needs, delta: &Delta, mint: &mut DotAllocator) -> Vec<Mutation> {
    let stamp = mint.stamp;
    delta
        .mutations
        .iter()
        .filter(|mutation| is_timestamped(needs, mutation))
        .map(|mutation| {
            let mut effects = mutation.effects.clone();
            for effect in &mut effects {
                if let Some(
                    Put::Register { stamp: held, .. }
                    | Put::Field { stamp: held, .. }
                    | Put::Deadline { stamp: held, .. },
                ) = &mut effect.put
                {
                    *held = stamp;
                }
                if effect.path.component == Component::Field {
                    // The new field entry removes the previous round's entry by dot.
                    effect.also_remove(mutation.dot);
                }
            }
            Mutation { dot: mint.dot(), effects }
        })
        .collect()
}

/// Counts the acknowledgements of a write against its fallback level from now on.
pub(in crate::node::coordinator) fn replicate_at_lower_level(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    running.take_lower_level(cx);
    if cx.options.planted == InjectedBug::FallbacksWriteAgain {
        running.request.op_id.iter_mut().for_each(|op_id| op_id.0[15] ^= 0x80);
        return Ok(Next::Restart(running, Restart::LowerLevel));
    }
    replicating.quorum = write_quorum(cx, &running);
    if !replicating.quorum.met(&replicating.acks) && !replicating.pending.is_empty() {
        return replace_slow_nodes(cx, ticket, running, replicating);
    }
    count_acks(cx, ticket, running, replicating)
}
