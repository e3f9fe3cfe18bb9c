//! Forwards a request to an owner of its key, and to the next owner if that one does not reply.

use super::copies::sequence_of;
use super::inquiry::{Inquiry, pass_inquiry};
use super::{Forwarder, expiry, has_leases};
use crate::data::consistency::{Consistency, Level};
use crate::data::id::{NodeId, Partition, mix64};
use crate::data::op::{Outcome, Request, RequestError, Response};
use crate::data::path::Component;
use crate::data::rerun::Rerun;
use crate::data::terms::Proof;
use crate::node::coordinator::confirm::bounds::holders;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::{in_doubt, is_from_busy_owner, removals_lost};
use crate::node::coordinator::life::admit::check_op_id;
use crate::node::coordinator::lower_level::expects_lower_level;
use crate::node::coordinator::next::{Next, Step, pass};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::reply::{push_answer, push_proven};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::retry::attempts::Earlier;
use crate::node::coordinator::unit::lock::is_still_waiting;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::{id_reused, reply_lost};
use crate::ring::capability::Capability;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Ticket};

/// A request that relies on the first owner skips an owner that is up only after the owner has been unresponsive for
/// this long. Other requests skip it sooner, but two owners could grant the same lock or hand out the same member.
pub(in crate::node::coordinator) const UNRESPONSIVE_US: u64 = 500_000;

/// How much a request depends on its key's first owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node::coordinator) enum Affinity {
    None,
    /// The request is a majority write, which waits for no takeover. At a second coordinator, its reply can be inexact, and a
    /// transaction at the first owner can delete it unread.
    Preferred,
    /// A second coordinator could grant the same lock, or hand out the same entry.
    Required,
}

impl Forwarder {
    /// Returns the node to which a client's request goes after those in `tried`, or `None` if this node coordinates it.
    pub(in crate::node::coordinator) fn route(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Result<Option<NodeId>, StoreError> {
        let me = cx.options.me;
        let place = cx.view.coordinators(running.partition).position(|owner| owner == me);
        let node = if let Some(lock_id) = running.lock_id() {
            Some(lock_id.node)
        } else if let Some(grantor) = self.other_grantor(cx, running, tried) {
            Some(grantor)
        } else if cx.replica.is_replaying(running.partition)
            && running.unit.action.is_none()
            && !running.prefers_first_owner(cx)
        {
            cx.view.owners(running.partition).find(|node| *node != me && cx.view.is_up(*node) && !tried.contains(*node))
        } else if place == Some(0) || place.is_some() && removes_what_one_owner_has(running) {
            None
        } else if place.is_none() && reads_one_replica(running) {
            usual_owner(cx, running, tried).or_else(|| any_owner(cx, running, tried))
        } else {
            // A client that repeats its write here has already waited for the first owner.
            let is_repeated = running.is_repeated_by_sender();
            match running.affinity(cx) {
                Affinity::None if place.is_some() && needs_order_without_leases(cx, running)? => {
                    self.first_owner(cx, running, Affinity::Required, tried)
                }
                Affinity::None if place.is_some() => None,
                Affinity::Preferred if place.is_some() && (is_repeated || expects_lower_level(cx, running)) => None,
                Affinity::None => any_owner(cx, running, tried),
                affinity => self.first_owner(cx, running, affinity, tried),
            }
        };
        let node = node.filter(|node| *node != me);
        Ok(node.or_else(|| other_coordinator(cx, running, tried)))
    }

    /// Sends a request to an owner. The request is still in the stage `Forwarded` if that owner has sent it back as waiting.
    pub(in crate::node::coordinator) fn forward(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        to: NodeId,
        tried: NodeSet,
    ) -> Step {
        let ticket = if has_leases(cx) {
            self.begin_attempt(cx, &mut running, to)?
        } else {
            running.attempt.begin_timed();
            let wait_us = expiry::wait_us(&running, running.deadline_us.saturating_sub(cx.now.mono_us));
            // A client grants leases as soon as this node is upgraded, and may write a newer value after one has ended.
            let valid_us = wait_us.min(running.lease.ends_us.saturating_sub(cx.now.mono_us));
            let ticket = expiry::ticket(sequence_of(cx.options, cx.ticket()), cx.now.wall_ms + valid_us / 1_000);
            send_forward(cx, &running, to, ticket)?;
            cx.stats.add("forwards_total", 1);
            running.wake_us = cx.now.mono_us + wait_us;
            ticket
        };
        running.asked_us = cx.now.mono_us;
        running.wake_us = running.wake_us.min(running.deadline_us);
        running.stage = Stage::Forwarded { to, tried };
        Ok(Next::Wait(ticket, running))
    }

    /// Records that `owner` may have run the request.
    pub(in crate::node::coordinator) fn note_unanswered(
        &mut self,
        cx: &RequestContext,
        running: &mut InFlightRequest,
        owner: NodeId,
    ) {
        // One owner's answer cannot settle two attempts.
        running.inquiry.take_if(|it| running.unanswered_forward.is_some() && matches!(**it, Inquiry::Possible(_)));
        (running.unanswered_forward, running.earlier) = (Some(owner), Earlier::Unanswered);
        running.request.fresh = false;
        self.unanswered.record(owner, running, cx.now.mono_us);
        if !running.needs.may_run_twice() {
            running.forgo_lower_level();
        }
    }

    /// Continues a forwarded request after the owner did not reply (`silent` is true) or refused: tries the next owner,
    /// or coordinates the request on this node.
    pub(in crate::node::coordinator) fn forward_on(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        silent: bool,
    ) -> Step {
        let Stage::Forwarded { to, mut tried } = std::mem::replace(&mut running.stage, Stage::Starting) else {
            return Ok(Next::Done);
        };
        if running.is_cancelled_read() {
            return Ok(Next::Finish(running, Err(RequestError::given_up())));
        }
        tried.insert(to);
        if silent {
            self.note_unanswered(cx, &mut running, to);
        }
        running.request.fresh &= running.is_waited_for(cx);
        // The command of a transaction or script is sent once, and only to the node that granted its lock.
        if running.lock_id().is_some() {
            let (node, mutation) = (cx.view.name_of(to).to_string(), silent && !running.needs.is_read());
            return Ok(Next::Finish(running, Err(RequestError::Disconnected { node, mutation })));
        }
        // Another unanswered attempt would use up the time that this node needs to coordinate the request itself.
        let is_hurried = silent && !running.attempt.is_bound() && !has_time_for_two(cx, &running, to);
        if is_hurried && !is_outsider(cx, running.partition) {
            return Ok(Next::Begin(running));
        }
        match self.route(cx, &running, &tried)? {
            Some(next) => self.forward(cx, running, next, tried),
            None => Ok(Next::Begin(running)),
        }
    }

    /// Returns the first untried owner that is reachable, for a request that needs one coordinator per key.
    fn first_owner(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        affinity: Affinity,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        let mut owners = running.owners_in_order(cx);
        owners.retain(|node| *node == cx.options.me || cx.view.is_up(*node) && !tried.contains(*node));
        let place = owners.iter().position(|node| !self.skips(cx, running, affinity, *node))?;
        cx.stats.add("silent_passed_over_total", u64::from(place > 0 && affinity == Affinity::Preferred));
        Some(owners[place])
    }

    /// Returns true if the request goes on to the owner after `node`.
    pub(in crate::node::coordinator) fn skips(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        affinity: Affinity,
        node: NodeId,
    ) -> bool {
        if node == cx.options.me {
            return false;
        } else if affinity == Affinity::Required {
            return self.is_replaced(cx, node);
        }
        // After one unanswered attempt, this node may be the one that is cut off. It must not wait for each owner in turn.
        let is_doubtful = running.unanswered_forward.is_some() && cx.peers.is_late(node);
        self.known_hop(cx, node).is_none_or(|hop| hop == node && is_doubtful)
    }

    /// Handles the reply to a forwarded request. It has a proof if the request has bounds, unless the owner is failing.
    pub(in crate::node::coordinator) fn take_forward_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        response: Response,
        proof: Option<Box<Proof>>,
    ) -> Step {
        // Only the two owners of a hedged read know its ticket, and either may answer it.
        let is_hedged = response.result.is_ok()
            && cx
                .requests
                .get(&ticket)
                .is_some_and(|running| running.attempt.is_hedged() && matches!(running.stage, Stage::Forwarded { .. }));
        let running = if is_hedged { cx.requests.unpark(ticket) } else { unpark_forwarded(cx, from, ticket) };
        let Some(running) = running else { return Ok(Next::Done) };
        let running = pass!(self.end_attempt(cx, (from, ticket), running, &response)?);
        if let (Some(_), Ok(reply)) = (&running.unit.action, &response.result) {
            self.note_unit_reply(cx, from, &running, reply);
        }
        if response.result.as_ref().is_err_and(is_still_waiting) {
            return self.keep_waiting(cx, running);
        }
        let again = matches!(
            response.result,
            Err(RequestError::Stopping { .. }
                | RequestError::OutOfService { .. }
                | RequestError::StoreFailed { .. }
                | RequestError::Unavailable { .. }
                | RequestError::Overloaded(_))
        );
        // The next owner would be a second coordinator beside a busy first owner.
        let again = again && !(running.attempt.is_bound() && response.result.as_ref().is_err_and(is_from_busy_owner));
        // If the operation ID is valid by this node's clock, the owner's clock is ahead, and another owner may accept
        // it.
        let again = again
            || matches!(response.result, Err(RequestError::OpIdExpired { .. }))
                && check_op_id(cx.options, &running.request, cx.now.wall_ms).is_ok();
        // An owner that gives up early has reached too few nodes. Another node may reach more, as if that owner were silent.
        // A fallback level can also make up for too few owners or zones among enough answers.
        let may_do_better = |error: &RequestError| {
            is_for_lack_of_nodes(error, running.request.consistency)
                || running.may_fall_back() && matches!(error, RequestError::Timeout { .. })
        };
        let again = again
            || response.result.as_ref().is_err_and(may_do_better)
                && running.request.op_id.is_some()
                && has_time_for_two(cx, &running, from);
        // The last node of the circle gives a better reason than this node could.
        let again = again && (!is_outsider(cx, running.partition) || has_untried_node(cx, &running));
        if again && running.lock_id().is_none() && cx.now.mono_us < running.deadline_us {
            let unknown = response.result.is_err_and(|error| error.outcome() == Outcome::Unknown);
            return self.forward_on(cx, running, unknown);
        }
        let Response { result, mut receipt } = response;
        if running.falls_back_on(&result) && proof.as_ref().is_none_or(|proof| proof.error.is_none()) {
            return Ok(Next::LowerLevel(running));
        }
        let mut running = pass!(pass_inquiry(cx, running, &result));
        // An owner applies one write for each ID, so this rejection also covers its unanswered attempt.
        running.unanswered_forward.take_if(|owner| *owner == from && result == Err(id_reused()));
        running.settlement(&result).mark(cx, &mut receipt);
        let response = Response { result: result.map_err(|error| in_doubt(cx.view, &running, error)), receipt };
        match proof {
            Some(mut proof) => {
                proof.session.iter_mut().for_each(|token| holders(cx).confirm(token, running.partition));
                push_proven(cx, running.origin, running.partition, response, *proof);
            }
            None => push_answer(cx.out, running.origin, running.partition, response),
        }
        Ok(Next::Done)
    }
}

/// Returns the next node of the key's circle to try, if this node may not coordinate the request itself.
fn other_coordinator(cx: &RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    if !is_outsider(cx, running.partition) || running.remaining_us(cx) == 0 {
        return None;
    }
    let untried = cx.view.circle(running.partition).filter(|node| cx.view.is_up(*node) && !tried.contains(*node));
    untried.min_by_key(|node| cx.peers.is_unresponsive(*node))
}

pub(in crate::node::coordinator) fn send_forward(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    to: NodeId,
    ticket: Ticket,
) -> Result<(), StoreError> {
    let request = running.for_owner(cx);
    if let Some(bounded) = &running.bounded {
        let body = LevelBody::Forward { ticket, request: Box::new(request), bounds: bounded.bounds.clone() };
        cx.out.send_level(to, running.partition, body);
    } else if !running.ask_zone_to_vouch(cx, to, ticket)?
        && let Some(seen) = running.voucher(cx)?
    {
        let body = LevelBody::VouchedForward { ticket, request: Box::new(request), seen };
        cx.out.send_level(to, running.partition, body);
    } else {
        cx.send(to, running.partition, Body::Forward { ticket, request });
    }
    Ok(())
}

/// Returns true if the request has time for an unanswered attempt at a node like `owner`, and for one more.
fn has_time_for_two(cx: &RequestContext, running: &InFlightRequest, owner: NodeId) -> bool {
    running.remaining_us(cx) >= 2 * if has_leases(cx) { cx.peers.patience_us(owner) } else { expiry::RETRY_US }
}

/// Removes and returns the request that awaits `owner` under this ticket.
pub(in crate::node::coordinator) fn unpark_forwarded(
    cx: &mut RequestContext,
    owner: NodeId,
    ticket: Ticket,
) -> Option<Box<InFlightRequest>> {
    let awaits = matches!(cx.requests.get(&ticket)?.stage, Stage::Forwarded { to, .. } if to == owner);
    if awaits { cx.requests.unpark(ticket) } else { None }
}

/// Returns the untried, responsive owner whose replica this node's clients use at `READ one`: one in this zone if
/// possible. A node keeps to one owner, so that its clients' reads do not go backwards, but nodes differ in their
/// choice, so that a hot key uses all its owners.
fn usual_owner(cx: &RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    let me = cx.options.me;
    let responds = |node| cx.view.is_up(node) && !cx.peers.is_unresponsive(node);
    let owners = cx.view.owners(running.partition).filter(|node| !tried.contains(*node) && responds(*node));
    let is_slow = |node| cx.peers.is_slow(node, owners.clone());
    owners
        .clone()
        .min_by_key(|node| (is_slow(*node), cx.view.zone_of(*node) != cx.view.zone_of(me), mix64(me.0 ^ node.0)))
}

/// Returns the first untried owner that is up, preferring a responsive and fast one. A `LocalQuorum` request, and one with
/// a session token or a maximum age, prefers an owner in this zone.
fn any_owner(cx: &mut RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    let owners = cx.view.coordinators(running.partition);
    let mut up = owners.filter(|node| cx.view.is_up(*node) && !tried.contains(*node));
    let (consistency, needs) = (&running.request.consistency, running.needs);
    let level = if needs.is_read() { consistency.read } else { consistency.write };
    // This node cannot see whether an addition's key has a TTL, for which it would need the first owner.
    if level == Level::LocalQuorum || running.bounded.is_some() && (needs.is_read() || needs.replaces()) {
        let zone = cx.view.zone_of(cx.options.me);
        let is_near = |node: &NodeId| cx.view.zone_of(*node) == zone;
        let answers = |node: &NodeId| !cx.peers.is_unresponsive(*node);
        if let Some(near) = up.clone().find(|node| is_near(node) && answers(node)) {
            return Some(near);
        }
    }
    // A write must meet its client's earlier ones.
    if needs.is_read() && up.clone().next().is_some_and(|first| cx.peers.is_slow(first, up.clone())) {
        return up.clone().find(|node| cx.hears(*node) && !cx.peers.is_slow(*node, up.clone()));
    }
    let first = up.next()?;
    if !cx.peers.is_unresponsive(first) {
        return Some(first);
    }
    let other = up.find(|node| !cx.peers.is_unresponsive(*node));
    cx.stats.add("silent_passed_over_total", u64::from(other.is_some()));
    // If every owner is unresponsive, this node coordinates: it then tries all owners at once.
    other
}

impl InFlightRequest {
    pub(in crate::node::coordinator) fn affinity(&self, cx: &RequestContext) -> Affinity {
        let is_ordered = self.is_ordered_write(cx);
        // No other owner could repeat an unanswered `PFADD`, so it must not leave a first owner that is only slow.
        let runs_once = is_ordered && self.operation().rerun() == Rerun::Irreversible;
        if self.unit.action.is_some() || self.prefers_first_owner(cx) || runs_once {
            Affinity::Required
        } else if is_ordered {
            Affinity::Preferred
        } else {
            Affinity::None
        }
    }

    /// Returns true if the request goes to the key's first reachable owner, even from another owner.
    pub(in crate::node::coordinator) fn prefers_first_owner(&self, cx: &RequestContext) -> bool {
        self.needs.prefers_first_owner(self.request.alike)
            || self.needs.reads_at_first_owner(self.request.consistency.read)
                && !self.has_max_age()
                && cx.options.planted != InjectedBug::AnyOwnerReadsStreams
    }

    /// Returns the request in the form in which it is forwarded now.
    pub(in crate::node::coordinator) fn for_owner(&self, cx: &RequestContext) -> Request {
        let mut request = self.request.clone();
        if self.earlier == Earlier::Unanswered && cx.view.has(Capability::UnknownAttempts) {
            request.repeat_after_unknown();
        }
        request.timeout_us = self.deadline_us.saturating_sub(cx.now.mono_us);
        request
    }
}

/// Returns true if this node may only forward the partition's requests, because garbage collection does not ask it.
#[inline]
pub(in crate::node::coordinator) fn is_outsider(cx: &RequestContext, partition: Partition) -> bool {
    cx.view.is_outside_circle(partition, cx.options.me) && cx.options.planted != InjectedBug::OutsidersCoordinate
}

/// Returns true if a node of the key's circle is up, and has not received this forwarded request.
fn has_untried_node(cx: &RequestContext, running: &InFlightRequest) -> bool {
    let Stage::Forwarded { to, tried } = &running.stage else { return false };
    cx.view.circle(running.partition).any(|node| node != *to && !tried.contains(node) && cx.view.is_up(node))
}

/// Returns true if a coordinator lacked acknowledgements, or what only other nodes know about an earlier attempt.
fn is_for_lack_of_nodes(error: &RequestError, consistency: Consistency) -> bool {
    // Enough acknowledgements may have come from the wrong zones.
    let is_zonal = |level| matches!(level, Level::LocalQuorum | Level::EachQuorum);
    let has_zones = consistency.zones > 1 || is_zonal(consistency.write) || consistency.durable.is_some_and(is_zonal);
    matches!(error, RequestError::Timeout { needed, got, .. } if got < needed || has_zones && *needed > 0)
        || [reply_lost(), removals_lost()].contains(error)
}

/// Returns true for a removal that reads one replica. That must be the replica from which its client reads, or the
/// removal could miss an entry that the client has just seen.
fn removes_what_one_owner_has(running: &InFlightRequest) -> bool {
    running.needs.is_plain_removal()
        && running.request.consistency.read == Level::Count(1)
        && running.unit.action.is_none()
}

/// Returns true for a plain read at `one`. The writes of its client stay with the first owner, so that each of them finds
/// the effects of the earlier ones.
pub(in crate::node::coordinator) fn reads_one_replica(running: &InFlightRequest) -> bool {
    running.needs.is_read()
        && running.request.consistency.read == Level::Count(1)
        && running.bounded.is_none()
        && running.unit.action.is_none()
}

/// Returns true if an addition needs the first owner although the cluster version is too old to order all majority writes.
///
/// That holds if this owner stores a TTL for the key, because only one client may start the key anew after its expiry.
/// `LocalQuorum` must not wait for another zone.
fn needs_order_without_leases(cx: &mut RequestContext, running: &InFlightRequest) -> Result<bool, StoreError> {
    let Request { key, consistency, .. } = &running.request;
    Ok(!has_leases(cx)
        && running.needs.is_relocatable()
        && !running.needs.replaces()
        && consistency.write != Level::LocalQuorum
        && cx.replica.state(cx.overlay, running.partition)?.ends
        && cx.replica.mask(cx.overlay, key)?.has_any(&[Component::Deadline]))
}
