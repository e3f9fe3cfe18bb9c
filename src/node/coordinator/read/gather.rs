//! The read phase: chooses the replicas to read, hedges slow ones, and decides when the replies are sufficient.

use smallvec::SmallVec;

use super::circle::seek_missed_string;
use super::count::count_locally;
use super::merge::ReplicaRows;
use super::phase::{LocalRead, ReadPhase, Reread, is_owner};
use super::plan::{Counts, Purpose, ReadPlan};
use super::ranges::Phases;
use super::{abridged, emptying};
use crate::data::consistency::{Consistency, Level};
use crate::data::failure::Busy;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, Reply, Request, RequestError};
use crate::data::row::Row;
use crate::node::coordinator::confirm::bounds::fail_behind;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::too_many_entries;
use crate::node::coordinator::next::{Next, Step, pass};
use crate::node::coordinator::node_set::{NodeMap, NodeSet};
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::request::{ExtraReadState, InFlightRequest, REPLY_WAIT_MIN_US, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::stand_ins::{check_reachable, fallback_candidates};
use crate::node::coordinator::waiting::key_lock::await_key;
use crate::node::coordinator::write::build::PreRead;
use crate::node::coordinator::{ack, owners};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::ENTRIES_BYTES_MAX;
use crate::node::replica::garbage::Omit;
use crate::node::replica::read;
use crate::node::session::Demand;
use crate::node::types::facts::Reach;
use crate::node::types::needs::{Handling, Needs};
use crate::storage::StoreError;
use crate::wire::message::{Body, Reading, Refusal, Rows, Shortcut, Ticket};

/// Starts a read phase, or goes on without one if the local replica suffices. `demand` holds what the request's session needs
/// from other replicas.
pub(in crate::node::coordinator) fn start_reading(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    demand: Option<Box<Demand>>,
) -> Step {
    let me = cx.options.me;
    let partition = running.partition;
    let (request, needs) = (&running.request, running.needs);
    let owner = cx.view.is_owner(partition, me);
    let mut quorum = running.widened(cx, quorum_read(cx, &running, &NodeSet::default()));
    let mut strict = request.consistency.owners_only;
    let is_lagging = owner
        && needs.is_read()
        && reads_one_owner(request, &quorum)
        && demand.is_none()
        && !running.has_max_age()
        && is_lagging(cx, partition)?;
    if is_lagging {
        // The local rows are merged into the reply regardless of which other replicas answer, and they alone
        // satisfy the level. The read may therefore fall back to them even if it asks for owners only.
        let sloppy = Consistency { owners_only: false, ..request.consistency };
        (quorum, strict) = (Quorum::read(&sloppy, owners(cx.view, partition), running.zone(cx)), false);
        cx.stats.add("lagging_reads_total", 1);
    }
    let asks_beside = matches!(running.extra_read.state, ExtraReadState::Reading(_));
    let needs_rows = needs.is_read() || needs.has_pre_read();
    let purpose = match needs.is_read() {
        true => Purpose::Read,
        false if needs_rows || demand.is_some() => Purpose::PreRead,
        // A search for an anchor gives up early, and a copy in doubt would then start the key anew without its TTL.
        false if running.extra_read.for_anchor && running.extra_read.doubts_copy && request.is_first_attempt() => {
            Purpose::Order
        }
        false if running.extra_read.for_anchor && (asks_beside || running.extra_read.numeric_recheck) => {
            Purpose::Anchor
        }
        false if asks_beside || running.extra_read.numeric_recheck => Purpose::Recheck,
        false if needs_order(cx, &running) || running.extra_read.doubts_copy && request.is_first_attempt() => {
            Purpose::Order
        }
        false => Purpose::Write,
    };
    if purpose == Purpose::Order {
        // The owners that may acknowledge the write may answer its pre-read too, even if they are catching up.
        let at_write_level = Consistency { read: request.consistency.write, ..request.consistency };
        (quorum, strict) = (Quorum::read(&at_write_level, owners(cx.view, partition), running.zone(cx)), false);
        running.skips_key_lock = true;
    }
    let ReadPlan { asks_others, finds_prior_attempt, is_best_effort, meets_all_writes } =
        ReadPlan::new(purpose, request.is_first_attempt(), || {
            let members = owners(cx.view, partition);
            let (count, write) = (members.len(), Quorum::write(&request.consistency, members, running.zone(cx)));
            Counts { owners: count, read: quorum.needed().into(), write: write.least().into() }
        });
    let asks_others = asks_others && running.confirmed.is_none();
    if asks_others && !needs.is_read() && running.timestamping.start.is_none() {
        running.timestamping.start = Some(cx.replica.clock.tick(cx.now, running.timestamping.min));
    }
    running.timestamping.retry_read_is_quorum = meets_all_writes && cx.options.planted != InjectedBug::StampedAgainLate;
    let (mut acks, mut bootstrapping) = (NodeMap::default(), NodeMap::default());
    if let Some(confirmed) = &running.confirmed {
        acks = confirmed.acks.clone();
    } else if owner {
        let is_bootstrapping =
            is_lagging || running.undecided.is_some() || cx.replica.is_bootstrapping(cx.overlay, partition)?;
        let own = if is_bootstrapping { &mut bootstrapping } else { &mut acks };
        own.insert(me, ack(cx, me, None, false));
    }
    let alone = !asks_others || (owner && quorum.met(&acks) && !finds_prior_attempt && demand.is_none());
    let is_get = needs.handling == Handling::ReturnsText && !asks_beside;
    let as_of = cx.as_of(partition)?;
    if is_get
        && alone
        && let Some(rows) = cx.replica.plain_text(cx.overlay, &request.key)
    {
        let text = read::text(rows, as_of)?;
        cx.replica.objects.count_hit();
        running.receipt.needed = quorum.needed();
        running.receipt.acks = acks.values().cloned().collect();
        if running.bounded.is_some() {
            running.note_read(cx, None)?;
        }
        return Ok(Next::Finish(running, Ok(Reply::Value(text))));
    }
    if owner && alone && needs.handling == Handling::Counts && !asks_beside {
        running.receipt.needed = quorum.needed();
        running.receipt.acks = acks.values().cloned().collect();
        running = pass!(count_locally(cx, running)?);
    }
    let request = &running.request;
    if owner && alone && can_skip_read_phase(cx, partition, request, needs)? {
        // The key holds at most a register, so a timestamp later than every row of the partition replaces it.
        running.timestamping.min = running.timestamping.min.max(cx.replica.state(cx.overlay, partition)?.newest);
        running.receipt.needed = quorum.needed();
        running.receipt.acks = acks.values().cloned().collect();
        return match check_reachable(cx, &running) {
            Ok(()) => Ok(Next::Write(running, PreRead { owner, ..PreRead::default() })),
            Err(error) => Ok(Next::Finish(running, Err(error))),
        };
    }
    if owner
        && running.needs.handling == Handling::DeletesAll
        && has_too_many_entries(cx, &request.key, running.removal_budget(cx))?
    {
        if request.is_first_attempt() && !request.op_id.is_some_and(|op_id| cx.replica.knows_recent(op_id)) {
            return Ok(Next::Finish(running, Err(too_many_entries(cx))));
        }
        // An earlier attempt may have deleted the key before it was filled again. If no replica knows of such an
        // attempt, the request is refused after the pre-read.
        running.paging.reach = Reach::Rest;
    }
    let wider = if owner { emptying::wider_scope(cx, &running)? } else { None };
    let scope = match (&running.extra_read.state, wider) {
        (ExtraReadState::Reading(scope), _) => scope.clone(),
        (_, Some(wider)) => wider,
        _ => super::ranges::scope(
            cx,
            request.op.operation(),
            &request.key,
            &mut running.paging,
            owner.then_some(if running.confirmed.is_some() { Phases::Local } else { Phases::Remote }),
        )?,
    };
    let write_quorum = (asks_others && !needs_rows && !strict).then(|| {
        let consistency = Consistency { read: request.consistency.write, ..request.consistency };
        Quorum::read(&consistency, owners(cx.view, partition), running.zone(cx))
    });
    // A matching digest would not show whether an owner has the session's dots.
    let skips_digests = running.skips_digests || demand.as_ref().is_some_and(|demand| !demand.dots.is_empty());
    let mut reads = Box::new(ReadPhase {
        quorum,
        write_quorum,
        strict: strict && cx.options.planted != InjectedBug::BootstrappingOwnersCount,
        counts_empty: cx.options.planted != InjectedBug::EmptyFallbacksIgnored,
        has_own_hints: false,
        overdue: NodeSet::default(),
        local: None,
        same: NodeSet::default(),
        replies: NodeMap::default(),
        hinted: Vec::new(),
        acks,
        bootstrapping,
        lacks_decision: running.undecided.is_some(),
        asked: NodeMap::default(),
        failed: NodeSet::default(),
        empty: NodeMap::default(),
        silent: NodeSet::default(),
        op_known: None,
        mixed: false,
        hedged: demand.is_some(),
        best_effort: is_best_effort,
        find_prior_attempt: finds_prior_attempt,
        searching: NodeSet::default(),
        reread: if skips_digests { Reread::Sent { waiting: NodeSet::default() } } else { Reread::NotSent },
        scope,
        demand,
    });
    // A fallback node reads its hints only here, so it would miss a write that it stores during the phase.
    let locks = if alone { cx.requests.must_follow_holder(&running) } else { !owner || running.spans_phases() };
    if locks && !cx.requests.try_lock_key(&mut running) {
        return Ok(await_key(cx, running, None));
    }
    if owner {
        reads.local = Some(read_locally(cx, &running, &reads, is_get, alone)?);
    } else {
        reads.hinted = cx.hints.of_key(cx.overlay, partition, &running.request.key)?;
        reads.has_own_hints = !reads.hinted.is_empty();
    }
    reads.trust_complete_replies();
    running.receipt.needed = reads.quorum.needed();
    if alone {
        return Ok(Next::Decide(running, reads));
    }
    if is_lagging && running.undecided.is_none() {
        skip_distant_owners(cx, partition, &mut reads);
    }
    let ticket = cx.ticket();
    if needs.handling == Handling::DeletesAll {
        seek_missed_string(cx, ticket, &running, &mut reads);
    }
    ask(cx, ticket, running, reads)
}

/// Keeps a lagging owner's read at `one` from waiting for any but nearby owners, because its client has chosen speed.
fn skip_distant_owners(cx: &mut RequestContext, partition: Partition, reads: &mut ReadPhase) {
    let (owners, mine) = (unasked_owners(cx, partition, reads), cx.replica.loaded(partition));
    if owners.iter().all(|node| cx.peers.is_near(*node)) {
        return;
    }
    // The reply of a nearby owner that lacks the same writes would hide that the read is degraded.
    let is_no_better = |node| Some(mine?.seen.covers(cx.exchange.told_by(node, partition)?));
    for node in owners {
        if !cx.peers.is_near(node) {
            // No read would correct an outdated round trip.
            cx.peers.expect(node, partition, cx.now.mono_us);
        } else if is_no_better(node) != Some(true) {
            continue;
        }
        reads.asked.insert(node, None);
        reads.failed.insert(node);
    }
}

/// Returns the read quorum. If no owner in the client's zone responds, `LocalQuorum` uses this node's zone instead.
/// `failed` holds the nodes that have already failed this read.
pub(super) fn quorum_read(cx: &RequestContext, running: &InFlightRequest, failed: &NodeSet) -> Quorum {
    let Request { consistency, .. } = &running.request;
    let at = |zone| Quorum::read(consistency, owners(cx.view, running.partition), zone);
    let (zone, mine) = (running.zone(cx), cx.view.zone_of(cx.options.me));
    let quorum = at(zone);
    let answers = |node| cx.view.is_up(node) && !failed.contains(node) && !cx.peers.is_unresponsive(node);
    let is_near = |node| !quorum.is_far(node) && answers(node);
    let stays = zone == mine || consistency.owners_only || cx.view.owners(running.partition).any(is_near);
    // A write without effect is acknowledged from its pre-read, which must then satisfy the write level.
    let may_acknowledge = !running.needs.is_read() && running.needs.has_pre_read();
    if stays || may_acknowledge && consistency.write == Level::LocalQuorum { quorum } else { at(mine) }
}

/// Sends reads to as many further nodes as the quorum needs, then waits for them, proceeds with the replies so far,
/// or fails the request. Nodes that were asked earlier reply under the same `ticket`.
pub(in crate::node::coordinator) fn ask(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
) -> Step {
    let now_us = cx.now.mono_us;
    if !reads.asked.is_empty() {
        // An owner has failed, so a `DEL` needs its tombstone whatever the fallback nodes hold.
        reads.searching = NodeSet::default();
    }
    let (mut targets, owners_suffice) = choose_owners(cx, &running, &mut reads);
    if !owners_suffice && !running.request.consistency.owners_only {
        targets.extend(choose_fallbacks(cx, &running, &mut reads));
    }
    if reads.is_behind() {
        targets.extend(reads.choose_hint_holders(cx, running.partition));
        if reads.awaited().next().is_none() {
            return fail_behind(cx, running, &reads);
        }
    }
    if reads.expected().next().is_none() {
        reads.settle();
    }
    if targets.is_empty() && (reads.best_effort || reads.is_enough()) {
        return Ok(Next::Decide(running, reads));
    }
    let possible = (!owners_suffice && !reads.best_effort).then(|| reads.with_replies_from(cx, reads.awaited()));
    if let Some(possible) = possible.filter(|possible| !reads.could_be_met_by(possible)) {
        let mut error = cx.unavailable(running.partition, reads.quorum.needed(), &possible);
        if let RequestError::Unavailable { missing, reachable, .. } = &mut error {
            // The error names the level that would have worked, but no level reads fallback nodes alone.
            if reads.write_quorum.is_none() && !cx.view.owners(running.partition).any(|owner| possible.contains(owner))
            {
                *reachable = 0;
            }
            let is_catching_up = |name: &str| reads.bootstrapping.nodes().any(|node| cx.view.name_of(node) == name);
            missing.iter_mut().filter(|name| is_catching_up(name)).for_each(|name| *name += " (still catching up)");
        }
        running.receipt.acks = reads.acks.values().cloned().collect();
        return Ok(Next::Finish(running, Err(error)));
    }
    let shortcut = reads.shortcut();
    for node in targets {
        if cx.peers.is_unresponsive(node) {
            reads.silent.insert(node);
            cx.stats.add("silent_asked_total", 1);
        }
        send_read(cx, node, ticket, &running, &reads, shortcut);
    }
    // The timer of an optional read ends it, so a faster owner that it has not asked is no reason to hurry.
    let others = unasked_owners(cx, running.partition, &reads).into_iter().filter(|_| !reads.best_effort);
    let hedge = cx.peers.hedge_us(reads.awaited(), others);
    if reads.find_prior_attempt && !reads.hedged && !running.request.is_first_attempt() {
        // The search ends at the hedge delay, so waiting for these owners would gain nothing.
        let owners = reads.awaited().filter(|node| matches!(reads.asked.get(*node), Some(None)));
        let too_slow: Vec<NodeId> = owners.filter(|node| cx.peers.round_trip_us(*node) > hedge).collect();
        reads.silent.extend(too_slow);
    }
    if reads.is_enough() || reads.best_effort && reads.expected().next().is_none() {
        return Ok(Next::Decide(running, reads));
    }
    running.asked_us = now_us;
    let all_respond = || reads.expected().all(|node| !cx.peers.is_unresponsive(node));
    running.wake_us = running.deadline_us.min(if reads.hedged && all_respond() {
        next_check_us(cx, &running, &reads)
    } else if reads.find_prior_attempt {
        // A fruitless search must leave time for the write.
        now_us + running.last_owner_wait_us(hedge).min(running.remaining_us(cx) / 2)
    } else {
        now_us + hedge
    });
    Ok(running.wait_in(Stage::Reading(reads), ticket))
}

/// Asks `to` for the rows that the request reads.
pub(in crate::node::coordinator) fn send_read(
    cx: &mut RequestContext,
    to: NodeId,
    ticket: Ticket,
    running: &InFlightRequest,
    reads: &ReadPhase,
    shortcut: Option<Shortcut>,
) {
    // Even a write that was never sent before asks for its operation ID: its pre-read may be answered after the
    // forwarding node has had the write applied elsewhere, and a removal would then see entries that must stay.
    let op_id = running.request.op_id.filter(|_| !running.needs.is_read());
    let body = Body::Read { ticket, key: running.request.key.clone(), scope: reads.scope.clone(), shortcut, op_id };
    cx.send(to, running.partition, body);
}

/// Chooses further owners to read from, responsive and nearby ones first, and records them as asked. Also returns
/// true if the replies that are then expected satisfy the quorum.
fn choose_owners(
    cx: &RequestContext,
    running: &InFlightRequest,
    reads: &mut ReadPhase,
) -> (SmallVec<[NodeId; 4]>, bool) {
    let mut candidates = unasked_owners(cx, running.partition, reads);
    // An owner that is catching up prefers the owners that have, or may have, the writes that it lacks.
    let mine = cx.replica.loaded(running.partition).filter(|_| reads.bootstrapping.contains(cx.options.me));
    let is_no_better = |node| Some(mine?.seen.covers(cx.exchange.told_by(node, running.partition)?));
    candidates.sort_by_key(|node| {
        let is_slow = cx.peers.is_late(*node) || cx.peers.is_slow(*node, cx.view.owners(running.partition));
        // The reply of an owner that is catching up may not count, which costs a second round trip.
        let is_behind = (is_no_better(*node) == Some(true), cx.view.yields(*node));
        (cx.peers.is_unresponsive(*node), reads.quorum.is_far(*node), is_behind, is_slow)
    });
    let mut expected_acks = reads.acks.clone();
    expected_acks.extend(reads.expected().map(|node| (node, reads.ack_of(cx, node))));
    let mut chosen = SmallVec::<[NodeId; 4]>::new();
    for node in candidates {
        if reads.quorum.met(&expected_acks) && !reads.hedged && !reads.find_prior_attempt {
            break;
        }
        chosen.push(node);
        reads.asked.insert(node, None);
        if cx.peers.is_unresponsive(node) && !reads.strict {
            reads.overdue.insert(node);
        } else {
            expected_acks.insert(node, ack(cx, node, None, false));
        }
    }
    // A read that depends on the rows may fail without an owner, and an unresponsive owner may be reachable again. The
    // read therefore waits for the first one until its next check, which also gives the others time to reply.
    if reads.write_quorum.is_none()
        && reads.bootstrapping.is_empty()
        && !expected_acks.values().any(is_owner)
        && let Some(first) = chosen.first()
    {
        reads.overdue.remove(*first);
    }
    // After a failure or a delay, a node that is asked again may not count as expected.
    (chosen, reads.failed.is_empty() && reads.overdue.is_empty() && reads.quorum.met(&expected_acks))
}

/// Chooses a fallback node for each owner that is not expected to reply, if the quorum needs them, and records them
/// as asked. If this node is not an owner, it is the first candidate, because it has already read its own hints.
fn choose_fallbacks(cx: &RequestContext, running: &InFlightRequest, reads: &mut ReadPhase) -> Vec<NodeId> {
    let me = cx.options.me;
    let expected_acks = reads.with_replies_from(cx, reads.expected());
    // Writes go to the first fallback nodes in the preference list, so a longer search for hints would find none.
    let has_searched = reads.empty.len() >= cx.view.owner_count() && !reads.accepts_empty(&expected_acks);
    if reads.quorum.met(&expected_acks) || has_searched {
        return Vec::new();
    }
    let is_free = |node: NodeId| !reads.asked.contains(node);
    let needs_zones = reads.quorum.needs_zones() || reads.write_quorum.as_ref().is_some_and(Quorum::needs_zones);
    let free = fallback_candidates(cx, running.partition, needs_zones, is_free);
    let is_open = |owner| !expected_acks.values().any(|ack| ack.stand_in_for.unwrap_or(ack.node) == owner);
    // A node answers for one owner, so it must not be spent on an owner that does not count.
    let counts = |owner| reads.write_quorum.iter().chain([&reads.quorum]).any(|quorum| quorum.depends_on(owner));
    let stand_ins = reads.quorum.stand_ins(|owner| is_open(owner) && counts(owner), free.into_iter());
    let mut chosen = Vec::new();
    for (owner, node) in stand_ins {
        reads.asked.insert(node, Some(owner));
        if node != me {
            chosen.push(node);
            continue;
        }
        let replies = if reads.has_own_hints { &mut reads.acks } else { &mut reads.empty };
        replies.insert(me, ack(cx, me, Some(owner), false));
        // This node's reply is known at once. If the reply is empty, another node may have to fill the place.
        chosen.extend(choose_fallbacks(cx, running, reads));
        break;
    }
    chosen
}

/// Returns true if a reply or hint contains a dot unknown to this replica while other owners replied only that
/// their digest matches. Those owners may know that the dot was removed, so they must be read again in full.
pub(super) fn needs_full_reread(
    cx: &mut RequestContext,
    partition: Partition,
    reads: &ReadPhase,
) -> Result<bool, StoreError> {
    let agreed = reads.replies.is_empty() && reads.hinted.is_empty();
    if reads.same.is_empty() || agreed || matches!(reads.reread, Reread::Sent { .. }) {
        return Ok(false);
    }
    let state = cx.replica.state(cx.overlay, partition)?;
    let rows = reads.replies.values().flat_map(|held| held.rows.values());
    let hinted = reads.hinted.iter().flat_map(|delta| &delta.mutations);
    let mut told = rows.flat_map(Row::dots).chain(hinted.map(|mutation| mutation.dot));
    Ok(told.any(|dot| !state.knows(dot)))
}

/// Reads the owners that replied with a matching digest again, this time with their rows and causal context.
pub(super) fn send_full_reread(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
) -> Next {
    cx.stats.add("reads_doubted_total", 1);
    // Outstanding replies carry the old ticket and will be ignored.
    reads.searching = NodeSet::default();
    let late: Vec<NodeId> = reads.awaited().collect();
    for node in late {
        reads.asked.remove(node);
    }
    reads.reread = Reread::Sent { waiting: reads.same.clone() };
    let ticket = cx.ticket();
    for node in reads.same.iter() {
        send_read(cx, node, ticket, &running, &reads, None);
    }
    running.asked_us = cx.now.mono_us;
    // Wait longer than a hedge delay: these owners have just replied, and a removed value must not be returned.
    let left_us = running.deadline_us.saturating_sub(cx.now.mono_us);
    running.wake_us = cx.now.mono_us + left_us / 2;
    running.stage = Stage::Reading(reads);
    Next::Wait(ticket, running)
}

/// Continues the read phase with the reply of the node `from`.
pub(in crate::node::coordinator) fn take_reading(
    cx: &mut RequestContext,
    (from, ticket): (NodeId, Ticket),
    mut running: Box<InFlightRequest>,
    mut reads: Box<ReadPhase>,
    result: Result<Reading, Refusal>,
) -> Step {
    let was_searched = reads.searching.remove(from);
    if was_searched && matches!(&result, Ok(Reading { rows: Rows::Hinted { deltas }, .. }) if deltas.is_empty()) {
        running.extra_read.without_hints.insert(from);
    }
    let Some(place) = reads.asked.get(from).copied() else {
        if was_searched && reads.is_enough() {
            return Ok(Next::Decide(running, reads));
        }
        return Ok(running.wait_in(Stage::Reading(reads), ticket));
    };
    // A replica does not know the request's timeout, so it queues a large read only for a fixed time. It has not failed.
    if matches!(result, Err(Refusal::Busy { cause: Busy::ExpiredInQueue })) && !running.is_cancelled_read() {
        send_read(cx, from, ticket, &running, &reads, None);
        return Ok(running.wait_in(Stage::Reading(reads), ticket));
    }
    let is_reread = reads.reread.remove(from);
    match result {
        // The node has another layout, in which it has the other role.
        Ok(reading) if matches!(reading.rows, Rows::Hinted { .. }) != place.is_some() => {
            reads.failed.insert(from);
        }
        Ok(reading) => {
            reads.mixed |= reading.mixed;
            if let Some(rows) = reading.op_known {
                reads.op_known.get_or_insert_default().hear(from, rows);
            }
            match reading.rows {
                Rows::Same => {
                    reads.same.insert(from);
                    reads.hear(from, ack(cx, from, None, false), reading.novice);
                }
                Rows::Held { rows, context, description } => {
                    if cx.options.planted == InjectedBug::PeersSeenFromOneKey && reads.local.is_some() {
                        cx.replica.state(cx.overlay, running.partition)?.seen.join(&context);
                    }
                    reads.same.remove(from);
                    reads.replies.insert(from, ReplicaRows::new((rows, description), context));
                    reads.hear(from, ack(cx, from, None, false), reading.novice);
                }
                Rows::Hinted { deltas } => {
                    if deltas.is_empty() {
                        reads.empty.insert(from, ack(cx, from, place, false));
                    } else {
                        reads.hinted.extend(deltas);
                        reads.acks.insert(from, ack(cx, from, place, false));
                    }
                }
            }
        }
        Err(_) if is_reread => return Ok(Next::Restart(running, Restart::DigestsInsufficient)),
        // A fallback node has a hint for every write, so the size of its reply says nothing about that of the key.
        Err(Refusal::TooLarge { .. }) if place.is_some() => {
            reads.failed.insert(from);
        }
        // Handle this like a key that is too large on the local replica.
        Err(Refusal::TooLarge { .. })
            if running.needs.handling == Handling::DeletesAll
                && !running.request.is_first_attempt()
                && running.paging.reach != Reach::Rest =>
        {
            return Ok(Next::Restart(running, Restart::ReadMore(Reach::Rest)));
        }
        Err(Refusal::TooLarge { .. }) if emptying::is_widened(&running, &reads.scope) => {
            return Ok(Next::Restart(running, Restart::ReadMore(Reach::Whole)));
        }
        Err(Refusal::TooLarge { .. }) if running.paging.retry_scope.is_some() => {
            return Ok(Next::Finish(running, Err(RequestError::ChangesLost)));
        }
        // The write needs no stored value, so it must not fail for their size. Its reply then counts the local fields.
        Err(Refusal::TooLarge { .. }) if reads_only_for_reply(cx, &running, &reads) => {
            running.receipt.disagreed.push(from);
            running.extra_read.oversized.insert(from);
            reads.hear(from, ack(cx, from, None, false), false);
        }
        // A probe for an anchor is optional, so an oversized probe counts as a failed reply.
        Err(Refusal::TooLarge { bytes_max }) if !running.extra_read.for_anchor => {
            let error = RequestError::CollectionTooLarge { entries: 0, bytes: bytes_max };
            return Ok(Next::Finish(running, Err(error)));
        }
        Err(_) => {
            reads.failed.insert(from);
        }
    }
    ask_or_wait(cx, ticket, running, reads)
}

/// Continues the read phase after a reply, a refusal or a broken link: proceeds with the replies so far, asks
/// further nodes, or keeps waiting.
pub(in crate::node::coordinator) fn ask_or_wait(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    reads: Box<ReadPhase>,
) -> Step {
    if reads.is_enough() {
        return Ok(Next::Decide(running, reads));
    }
    if reads.reread.is_waiting() {
        return Ok(running.wait_in(Stage::Reading(reads), ticket));
    }
    if reads.find_prior_attempt && running.request.is_first_attempt() && reads.hedged && reads.is_met() {
        let wait_us = running.last_owner_wait_us(0).min(running.remaining_us(cx) / 2);
        running.wake_us = running.wake_us.min(cx.now.mono_us + wait_us);
    }
    if reads.is_met() && !reads.has_all_rows() {
        running.wake_us = running.wake_us.min(hints_due_us(cx, &running));
    }
    let open = reads.expected().next().is_some() || !reads.searching.is_empty() && reads.is_met();
    if open && (reads.failed.is_empty() || unasked_owners(cx, running.partition, &reads).is_empty()) {
        return Ok(running.wait_in(Stage::Reading(reads), ticket));
    }
    ask(cx, ticket, running, reads)
}

/// Returns the time at which a read that has its quorum stops waiting for further hints.
pub(super) fn hints_due_us(cx: &RequestContext, running: &InFlightRequest) -> u64 {
    running.asked_us.midpoint(cx.now.mono_us + running.remaining_us(cx))
}

/// Returns the time at which a sloppy read stops expecting even responsive nodes, which may never have received it.
pub(super) fn half_time_us(cx: &RequestContext, running: &InFlightRequest) -> u64 {
    hints_due_us(cx, running).max(running.asked_us + REPLY_WAIT_MIN_US)
}

/// Returns the next time at which a hedged read may give up on a responsive node; `u64::MAX` if there is none.
pub(in crate::node::coordinator) fn next_check_us(
    cx: &RequestContext,
    running: &InFlightRequest,
    reads: &ReadPhase,
) -> u64 {
    let at_us = if reads.is_met() { hints_due_us(cx, running) } else { half_time_us(cx, running) };
    if at_us > cx.now.mono_us && !reads.strict { at_us } else { u64::MAX }
}

/// Returns true for the first attempt of a strict write that must read before it takes its timestamp.
///
/// A write that loses to a newer timestamp is normally sent again with a later one. A retry never is, so it must already have
/// the right one. For example, n1 misses `SET k a`, has a slow clock, and stores `SET k b` alone before that times out. The
/// retry would then acknowledge `b`, although `a` still wins.
#[inline]
fn needs_order(cx: &RequestContext, running: &InFlightRequest) -> bool {
    running.request.consistency.owners_only
        && running.request.is_first_attempt()
        && !running.is_sole()
        && running.needs.is_last_writer_wins()
        && running.writes_to_majority(cx)
}

/// Returns true if an addition reads the other owners for no other reason than a doubt about the local copy. A transaction or
/// script also reads because it acts on the reply.
fn reads_only_for_reply(cx: &RequestContext, running: &InFlightRequest, reads: &ReadPhase) -> bool {
    running.extra_read.doubts_copy
        && running.request.is_first_attempt()
        && !matches!(running.extra_read.state, ExtraReadState::Reading(_))
        && running.unit.action.is_none()
        && !running.extra_read.numeric_recheck
        && reads.demand.is_none()
        && !needs_order(cx, running)
}

/// Reads this owner's rows. `is_get` is true for a `GET`, and `alone` if no other replica will be asked.
#[inline]
fn read_locally(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    reads: &ReadPhase,
    is_get: bool,
    alone: bool,
) -> Result<LocalRead, StoreError> {
    let (key, partition, scope) = (&running.request.key, running.partition, &reads.scope);
    // A read that needs no other replica has already tried the cache above.
    let plain = if is_get && !alone { cx.replica.plain_text(cx.overlay, key).cloned() } else { None };
    if plain.is_some() {
        cx.replica.objects.count_hit();
    }
    let (omit, wall_ms) = abridged::abridgement(cx, running);
    let may_abridge = alone && !running.skips_digests || matches!(reads.reread, Reread::NotSent);
    let is_abridged = may_abridge && plain.is_none() && cx.replica.is_cluttered(key);
    let rows = if plain.is_some() {
        (Vec::new(), None)
    } else if is_abridged {
        cx.stats.add("reads_abridged_total", 1);
        let (rows, description) = abridged::read(cx, running, scope)?;
        (Vec::from_iter(rows), description)
    } else if may_abridge {
        // This returns all rows, and notes whether the key has become cluttered.
        cx.replica.read_live_described(cx.overlay, key, scope, (omit, wall_ms))?
    } else {
        cx.replica.read_described(cx.overlay, key, scope, None)?
    };
    let shortcut = match &plain {
        Some(rows) => Some(Shortcut::Digest(rows.digest())),
        None if alone => None,
        None if is_abridged => Some(Shortcut::Abridged { omits_expired: omit == Omit::Expired, wall_ms }),
        None => cx.replica.held_digest(cx.overlay, key, scope).map(Shortcut::Digest),
    };
    let version = cx.replica.rows_version(cx.overlay, partition)?;
    let state = cx.replica.state(cx.overlay, partition)?;
    let (resets, seen) = (state.forgotten, (!alone && plain.is_none()).then(|| state.seen.clone()));
    let held = ReplicaRows::new(rows, Default::default());
    Ok(LocalRead { held, plain, shortcut, seen, version, resets, is_abridged })
}

/// Returns true if the key has several owners and a reply from any one of them satisfies `quorum`. Always false for
/// `LocalQuorum` and `EachQuorum`, so that a lagging replica does not make the read wait for another zone.
fn reads_one_owner(request: &Request, quorum: &Quorum) -> bool {
    let is_zoned = matches!(request.consistency.read, Level::LocalQuorum | Level::EachQuorum);
    !is_zoned && quorum.needed() == 1 && quorum.owner_count() > 1
}

/// Returns true if the local replica has lost no data, but knows that another owner may have writes which it lacks.
fn is_lagging(cx: &mut RequestContext, partition: Partition) -> Result<bool, StoreError> {
    let peers = cx.view.owners(partition).filter(|owner| *owner != cx.options.me);
    let state = cx.replica.state(cx.overlay, partition)?;
    Ok(!state.novice && !state.tail_lost && (state.behind || cx.exchange.is_lagging(partition, &state.seen, peers)))
}

/// Returns true if the local replica holds more entries of the key than one request may delete or replace, or than its `budget`.
pub(super) fn has_too_many_entries(
    cx: &mut RequestContext,
    key: &Key,
    budget: Option<usize>,
) -> Result<bool, StoreError> {
    Ok(!cx.replica.is_plain_text(cx.overlay, key)?
        && cx.replica.has_more_entries(cx.overlay, key, budget.unwrap_or(cx.options.entries_max), ENTRIES_BYTES_MAX)?)
}

/// Returns the other owners that are up and that the read phase has not asked yet.
pub(in crate::node::coordinator) fn unasked_owners(
    cx: &RequestContext,
    partition: Partition,
    reads: &ReadPhase,
) -> SmallVec<[NodeId; 8]> {
    let is_free = |node: &NodeId| *node != cx.options.me && cx.view.is_up(*node) && !reads.asked.contains(*node);
    cx.view.owners(partition).filter(is_free).collect()
}

/// Returns true if the write can skip all reads: it is a plain `SET` that needs neither the stored value nor a
/// search for an earlier attempt of the same request.
pub(in crate::node::coordinator) fn can_skip_read_phase(
    cx: &mut RequestContext,
    partition: Partition,
    request: &Request,
    needs: Needs,
) -> Result<bool, StoreError> {
    let Request { key, op_id, .. } = request;
    if !request.is_first_attempt() || !needs.replaces() || needs.has_pre_read() {
        return Ok(false);
    }
    // Loading the partition state also loads its recent operation IDs.
    let newest = cx.replica.state(cx.overlay, partition)?.newest;
    // A clock that ran far ahead can leave such a timestamp. Writes to other keys must not inherit it.
    let latest_ms = cx.now.wall_ms.saturating_add(cx.options.clock_ahead_max_ms);
    Ok(newest.wall_ms() <= latest_ms
        && !op_id.is_some_and(|op_id| cx.replica.knows_recent(op_id))
        && cx.replica.is_plain_text(cx.overlay, key)?)
}
