//! Chooses fallback nodes for the owners that cannot take a write, and sends them hints.

use std::sync::Arc;

use smallvec::smallvec;

use super::build::is_too_large;
use super::later_timestamp::exceed_reports;
use super::rebuild;
use super::replicate::{acknowledged, count_acks};
use crate::data::clock::Hlc;
use crate::data::consistency::Ack;
use crate::data::id::NodeId;
use crate::data::mutation::{Delta, Mutation};
use crate::node::coordinator::ack;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::Step;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::StandIns;
use crate::node::coordinator::request::{InFlightRequest, Payload, Replicating, Stage};
use crate::node::coordinator::retry::first_reply::send_first_reply;
use crate::node::coordinator::stand_ins::fallback_candidates;
use crate::node::coordinator::store::store_locally;
use crate::storage::StoreError;
use crate::wire::message::{Body, Role, Ticket};

/// Returns true if the fallback node `node` is redundant, and so free to replace another owner. The quorum counts one
/// acknowledgement per owner, but two arrive if a node that was replaced as slow answers after all. The owner's own
/// acknowledgement is then preferred, followed by one from a fallback node in the owner's zone.
fn is_surplus(cx: &RequestContext, acks: &NodeMap<Ack>, node: NodeId) -> bool {
    let Some(place) = acks.get(node).and_then(|ack| ack.stand_in_for) else { return false };
    let fillers = acks.values().filter(|ack| ack.stand_in_for.unwrap_or(ack.node) == place);
    let keeper = fillers.min_by_key(|ack| (ack.node != place, ack.zone != cx.view.zone_of(place), ack.node));
    keeper.is_some_and(|keeper| keeper.node != node)
}

/// Returns true if the write may still ask `node` to replace an owner.
fn is_free(cx: &RequestContext, replicating: &Replicating, node: NodeId) -> bool {
    !replicating.pending.contains(node)
        && (!replicating.acks.contains(node) || is_surplus(cx, &replicating.acks, node))
        && !replicating.refusers.contains(node)
}

/// Returns true if `node` has stored the write for an owner on which the quorum does not depend.
fn is_uncounted(replicating: &Replicating, node: NodeId) -> bool {
    replicating
        .acks
        .get(node)
        .and_then(|ack| ack.stand_in_for)
        .is_some_and(|owner| !replicating.quorum.depends_on(owner))
}

/// Returns the delta that a fallback node keeps as a hint for this write. If the write only resends stored rows,
/// returns `None` when the quorum needs no hint or no hint can be built from those rows.
fn hint_for(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    replicating: &Replicating,
) -> Result<Option<Arc<Delta>>, StoreError> {
    let state = match &replicating.payload {
        Payload::Delta(delta) => return Ok(Some(delta.clone())),
        Payload::ExistingState(state) => state,
    };
    // Anti-entropy delivers stored state anyway, so the state becomes a hint only if the quorum depends on the
    // hint.
    if running.request.consistency.owners_only || replicating.quorum.met(&replicating.acks) {
        return Ok(None);
    }
    let key = &running.request.key;
    let hint = rebuild::as_hint(key, running.request.op_id, state);
    let Some(mut hint) = hint.filter(|hint| !is_too_large(hint, cx.options.message_bytes_max)) else {
        return Ok(None);
    };
    // A fallback node files a hint under its last dot, and ignores a second hint with the same last dot. A hint
    // that contains other operations' dots therefore ends with an empty mutation of its own.
    if hint.op_id.is_none() && !hint.mutations.is_empty() {
        let marker = cx.replica.build_delta(cx.overlay, cx.now, key, None, false, Hlc(0), |dots| {
            vec![Mutation { dot: dots.dot(), effects: Vec::new() }]
        })?;
        hint.made = hint.made.max(marker.made);
        hint.mutations.extend(marker.mutations.iter().cloned());
        let (partition, bytes_max) = (running.partition, cx.options.hint_bytes_max);
        // For the same reason, a coordinator that is a fallback node keeps the whole hint, and not only that mutation.
        if cx.view.is_owner(partition, cx.options.me) {
            store_locally(cx, running, &marker, true)?;
        } else if cx.hints.keep(cx.overlay, partition, cx.view.write_owners(partition), &hint, bytes_max)? {
            cx.replica.reserve_dots(cx.overlay, cx.now, &marker)?;
        } else {
            return Ok(None);
        }
    }
    Ok(Some(Arc::new(hint)))
}

/// Asks a fallback node to keep the write for each of `owners` that has no fallback node yet.
pub(in crate::node::coordinator) fn ask_fallbacks(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    replicating: &mut Replicating,
    owners: &[NodeId],
) -> Result<(), StoreError> {
    if owners.is_empty() {
        return Ok(());
    }
    let partition = running.partition;
    let is_open = |owner| owners.contains(&owner) && !replicating.replaced.contains(owner);
    let quorum = &replicating.quorum;
    let may_count = |node| is_free(cx, replicating, node) || is_uncounted(replicating, node);
    let mut free = fallback_candidates(cx, partition, quorum.needs_zones(), may_count);
    // The owners on which the quorum depends choose first, and may take the fallback nodes of the others.
    let mut stand_ins = quorum.stand_ins(|owner| is_open(owner) && quorum.depends_on(owner), free.iter().copied());
    free.retain(|(node, _)| is_free(cx, replicating, *node) && stand_ins.iter().all(|pair| pair.1 != *node));
    stand_ins.extend(quorum.stand_ins(|owner| is_open(owner) && !quorum.depends_on(owner), free.into_iter()));
    replicating.replaced.extend(owners.iter().copied());
    send_hints(cx, ticket, running, replicating, stand_ins)
}

/// Asks an owner that is catching up, and cannot apply the write yet, to keep it as a hint for itself. That owner is known
/// to be reachable, and no other fallback node need be. It counts as a fallback node, as it does in a read.
///
/// A partition without fallback nodes takes no hints, because its users rely on every quorum being strict.
pub(super) fn ask_own_fallback(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    replicating: &mut Replicating,
    owner: NodeId,
) -> Result<(), StoreError> {
    if cx.view.stand_ins(running.partition).next().is_some() {
        send_hints(cx, ticket, running, replicating, smallvec![(owner, owner)])?;
    }
    if replicating.pending.contains(owner) || replicating.acks.contains(owner) {
        replicating.replaced.insert(owner);
        return Ok(());
    }
    ask_fallbacks(cx, ticket, running, replicating, &[owner])
}

/// Sends the write to each fallback node in `stand_ins`, as a hint for its owner.
fn send_hints(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    replicating: &mut Replicating,
    stand_ins: StandIns,
) -> Result<(), StoreError> {
    if stand_ins.is_empty() {
        return Ok(());
    }
    let (me, partition, sync) = (cx.options.me, running.partition, replicating.sync);
    let Some(delta) = hint_for(cx, running, replicating)? else { return Ok(()) };
    for (owner, node) in stand_ins {
        cx.stats.add("stand_ins_asked_total", 1);
        replicating.acks.remove(node);
        if node != me {
            send_first_reply(cx, running, node, Role::StandInFor(owner));
            let body = Body::Replicate { ticket, delta: delta.clone(), role: Role::StandInFor(owner), sync };
            cx.send(node, partition, body);
            replicating.pending.insert(node, Some(owner));
            continue;
        }
        // A coordinator that is not an owner has kept a new delta for every owner from the start.
        let is_kept = owner != me && matches!(replicating.payload, Payload::Delta(_))
            || cx.hints.keep(cx.overlay, partition, [owner].into_iter(), &delta, cx.options.hint_bytes_max)?;
        if is_kept {
            cx.out.sync_if(sync);
            replicating.acks.insert(me, ack(cx, me, Some(owner), sync));
        }
    }
    Ok(())
}

/// Returns true if `owner` needs no further fallback node, because a suitable node has acknowledged for it or is expected to.
///
/// A responsive fallback node is expected for half of the remaining time, because the write may never have reached it. A
/// node in another zone is unsuitable while the quorum needs zones and the owner's zone has a free node.
fn is_covered(cx: &RequestContext, running: &InFlightRequest, replicating: &Replicating, owner: NodeId) -> bool {
    let (now_us, zone) = (cx.now.mono_us, cx.view.zone_of(owner));
    let is_near = |node| cx.view.zone_of(node) == zone;
    let is_spare = |node| is_near(node) && cx.view.is_up(node) && is_free(cx, replicating, node);
    let needs_near = replicating.quorum.needs_zones() && cx.view.stand_ins(running.partition).any(is_spare);
    let is_expected = |node| now_us < running.asked_us.midpoint(running.deadline_us) && !cx.peers.is_unresponsive(node);
    let stored = replicating.acks.values().filter(|ack| ack.stand_in_for.unwrap_or(ack.node) == owner);
    let asked = replicating.pending.iter().filter(|(node, place)| **place == Some(owner) && is_expected(*node));
    stored.map(|ack| ack.node).chain(asked.map(|(node, _)| node)).any(|node| !needs_near || is_near(node))
}

/// If a fallback node has become redundant because another node acknowledged for the same owner ([`is_surplus`]),
/// reuses it for an owner that still lacks a fallback node. Does nothing once the quorum is met.
pub(super) fn reuse_surplus_fallbacks(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    replicating: &mut Replicating,
) -> Result<(), StoreError> {
    if !replicating.acks.nodes().any(|node| is_surplus(cx, &replicating.acks, node) || is_uncounted(replicating, node))
        || replicating.quorum.met(&replicating.acks)
    {
        return Ok(());
    }
    let is_open =
        |owner: &NodeId| replicating.replaced.contains(*owner) && !is_covered(cx, running, replicating, *owner);
    let open: Vec<NodeId> = cx.view.write_owners(running.partition).filter(is_open).collect();
    for owner in &open {
        replicating.replaced.remove(*owner);
    }
    ask_fallbacks(cx, ticket, running, replicating, &open)
}

/// Asks fallback nodes in place of the owners that have not acknowledged in time, and in place of earlier fallback
/// nodes that are no longer expected. A sloppy write repeats this check until its deadline.
pub(in crate::node::coordinator) fn replace_slow_nodes(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    let now_us = cx.now.mono_us;
    let pending = replicating.pending.clone();
    let places = pending.iter().map(|(node, place)| place.unwrap_or(node));
    let slow: Vec<NodeId> = places.filter(|owner| !is_covered(cx, &running, &replicating, *owner)).collect();
    for owner in &slow {
        replicating.replaced.remove(*owner);
    }
    ask_fallbacks(cx, ticket, &running, &mut replicating, &slow)?;
    if replicating.quorum.met(&replicating.acks) {
        return acknowledged(cx, ticket, running, replicating);
    }
    running.wake_us = running.deadline_us;
    if !running.request.consistency.owners_only && cx.view.stand_ins(running.partition).next().is_some() {
        if replicating.pending.len() > pending.len() {
            running.asked_us = now_us;
        }
        running.wake_us = running.wake_us.min(now_us + running.fallback_after_us(cx));
    }
    Ok(running.wait_in(Stage::Replicating(replicating), ticket))
}

/// Asks fallback nodes at once for owners that are already unresponsive, if the quorum cannot be met without them.
pub(in crate::node::coordinator) fn replace_unresponsive_owners(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    replicating: &mut Replicating,
) -> Result<(), StoreError> {
    let is_silent = |node: NodeId| cx.peers.is_unresponsive(node);
    let asked = replicating.pending.iter();
    let silent: Vec<NodeId> =
        asked.filter(|(node, place)| place.is_none() && is_silent(*node)).map(|(node, _)| node).collect();
    if silent.is_empty() {
        return Ok(());
    }
    let mut expected_acks = replicating.acks.clone();
    let others = replicating.pending.iter().filter(|(node, _)| !silent.contains(node));
    expected_acks.extend(others.map(|(node, place)| (node, ack(cx, node, *place, replicating.sync))));
    if !replicating.quorum.met(&expected_acks) {
        ask_fallbacks(cx, ticket, running, replicating, &silent)?;
    }
    Ok(())
}

/// Continues a write whose timer has fired.
pub(in crate::node::coordinator) fn wake_write(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: Box<InFlightRequest>,
    replicating: Box<Replicating>,
) -> Step {
    if !replicating.lost_to.is_empty() {
        exceed_reports(cx, running, replicating)
    } else if replicating.quorum.met(&replicating.acks) {
        acknowledged(cx, ticket, running, replicating)
    } else {
        replace_slow_nodes(cx, ticket, running, replicating)
    }
}

/// Continues a write whose link to `node` has broken. That node may or may not have stored the write, so a fallback node takes its
/// place. It is not asked again for another owner, because its first reply could be mistaken for the second.
pub(in crate::node::coordinator) fn lose_replica(
    cx: &mut RequestContext,
    (node, ticket): (NodeId, Ticket),
    running: Box<InFlightRequest>,
    mut replicating: Box<Replicating>,
) -> Step {
    replicating.refusers.insert(node);
    if let Some(place) = replicating.pending.remove(node) {
        let owner = place.unwrap_or(node);
        replicating.replaced.remove(owner);
        ask_fallbacks(cx, ticket, &running, &mut replicating, &[owner])?;
    }
    count_acks(cx, ticket, running, replicating)
}
