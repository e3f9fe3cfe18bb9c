//! Forwards a request to an owner of its key, and to the next owner if that one does not reply.

use super::admit::check_op_id;
use super::errors::in_doubt;
use super::node_set::NodeSet;
use super::request::{InFlightRequest, Stage};
use super::{Coordinator, CoordinatorContext, expiry, push_answer};
use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::data::op::{Outcome, Request, RequestError, Response};
use crate::data::path::Component;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::{Body, Ticket};

/// The minimum time to wait for an owner's reply before the request goes to the next owner.
const RETRY_US: u64 = 300_000;

impl Coordinator {
    /// Returns the owner to which a client's request is forwarded, or `None` if this node coordinates it.
    pub(super) fn route(
        &self,
        cx: &mut CoordinatorContext,
        running: &InFlightRequest,
    ) -> Result<Option<NodeId>, StoreError> {
        if running.unit.action.is_some() {
            return Ok(self.route_unit(cx, running, &NodeSet::default()));
        }
        let me = cx.options.me;
        let Some(first) = self.next_owner(cx, running, &NodeSet::default()).filter(|first| *first != me) else {
            return Ok(None);
        };
        let forwards = !cx.view.is_owner(running.partition, me)
            || running.needs.prefers_first_owner(running.request.alike)
            || adds_to_key_with_ttl(cx, running)?;
        Ok(forwards.then_some(first))
    }

    pub(super) fn forward(
        &mut self,
        cx: &mut CoordinatorContext,
        mut running: Box<InFlightRequest>,
        to: NodeId,
        tried: NodeSet,
    ) -> Result<(), StoreError> {
        let mut request = running.request.clone();
        request.timeout_us = running.deadline_us.saturating_sub(cx.now.mono_us);
        // An earlier owner may have applied the request.
        request.fresh &= tried.is_empty();
        // The command of a transaction or script goes to no other node, so its attempt may take all the time.
        let attempts = if running.hold().is_some() { 1 } else { 3 };
        let wait_us = RETRY_US.max(request.timeout_us / attempts).min(request.timeout_us);
        let ticket = expiry::ticket(self.ticket(), cx.now.wall_ms + wait_us / 1_000);
        self.send(cx, to, running.partition, Body::Forward { ticket, request });
        cx.stats.add("forwards_total", 1);
        running.asked_us = cx.now.mono_us;
        running.wake_us = cx.now.mono_us + wait_us;
        running.stage = Stage::Forwarded { to, tried };
        self.park(ticket, running);
        Ok(())
    }

    /// Continues a forwarded request after the owner did not reply (`silent` is true) or refused: tries the next owner,
    /// or coordinates the request on this node.
    pub(super) fn forward_on(
        &mut self,
        cx: &mut CoordinatorContext,
        mut running: Box<InFlightRequest>,
        silent: bool,
    ) -> Result<(), StoreError> {
        let Stage::Forwarded { to, mut tried } = std::mem::replace(&mut running.stage, Stage::Starting) else {
            return Ok(());
        };
        if running.is_cancelled_read() {
            return self.finish(cx, running, Err(RequestError::given_up()));
        }
        tried.insert(to);
        if silent {
            running.unanswered_forward = Some(to);
        }
        running.request.fresh = false;
        let me = cx.options.me;
        // Another unanswered attempt would use up the time that this node needs to coordinate the request itself.
        let is_last_chance = silent && running.remaining_us(cx) < 2 * RETRY_US;
        if running.unit.action.is_some() {
            return self.forward_unit_on(cx, running, to, tried, is_last_chance);
        }
        if is_last_chance || cx.view.is_owner(running.partition, me) {
            return self.begin(cx, running);
        }
        match self.next_owner(cx, &running, &tried) {
            Some(next) => self.forward(cx, running, next, tried),
            None => self.begin(cx, running),
        }
    }

    /// Returns the first untried owner that is up, preferring a responsive one. A `LocalQuorum` request prefers an
    /// owner in this zone, unless the operation needs one coordinator per key.
    pub(super) fn next_owner(
        &self,
        cx: &mut CoordinatorContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        let owners = cx.view.owners(running.partition);
        let mut up = owners.filter(|node| cx.view.is_up(*node) && !tried.contains(*node));
        let consistency = &running.request.consistency;
        let level = if running.needs.is_read() { consistency.read } else { consistency.write };
        if level == Level::LocalQuorum && !running.needs.prefers_first_owner(running.request.alike) {
            let zone = cx.view.zone_of(cx.options.me);
            let is_near = |node: &NodeId| cx.view.zone_of(*node) == zone;
            let answers = |node: &NodeId| !self.peers.is_silent(*node, cx.now.mono_us);
            if let Some(near) = up.clone().find(|node| is_near(node) && answers(node)) {
                return Some(near);
            }
        }
        let first = up.next()?;
        if !self.peers.is_silent(first, cx.now.mono_us) {
            return Some(first);
        }
        let other = up.find(|node| !self.peers.is_silent(*node, cx.now.mono_us));
        cx.stats.add("silent_passed_over_total", u64::from(other.is_some()));
        // If every owner has been unresponsive for long, this node coordinates: it then tries all owners at once.
        let is_unreachable = self.peers.is_silent_for(first, cx.now.mono_us, cx.options.stand_in_after_us);
        other.or((!is_unreachable).then_some(first))
    }

    pub fn handle_forward_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        from: NodeId,
        ticket: Ticket,
        response: Response,
    ) -> Result<(), StoreError> {
        let stage = self.running.get(&ticket).map(|running| &running.stage);
        let answers = matches!(stage, Some(Stage::Forwarded { to, .. }) if *to == from);
        if !answers {
            return Ok(());
        }
        let running = self.unpark(ticket).expect("looked up just above");
        let Some(running) = self.keep_waiting(cx, running, &response)? else { return Ok(()) };
        let again = matches!(
            response.result,
            Err(RequestError::Stopping { .. }
                | RequestError::OutOfService { .. }
                | RequestError::StoreFailed { .. }
                | RequestError::Unavailable { .. }
                | RequestError::Overloaded(_))
        );
        // If the operation ID is valid by this node's clock, the owner's clock is ahead, and another owner may accept
        // it.
        let again = again
            || matches!(response.result, Err(RequestError::OpIdExpired { .. }))
                && check_op_id(cx.options, &running.request, cx.now.wall_ms).is_ok();
        if again && running.hold().is_none() && cx.now.mono_us < running.deadline_us {
            let unknown = response.result.is_err_and(|error| error.outcome() == Outcome::Unknown);
            return self.forward_on(cx, running, unknown);
        }
        let result = response.result.map_err(|error| in_doubt(cx.view, &running, error));
        let response = Response { result, receipt: response.receipt };
        push_answer(cx.out, running.origin, running.partition, response);
        Ok(())
    }
}

/// Returns true if the request adds to a key for which this owner stores a TTL, expired or not.
///
/// Such a request may re-create an expired key with a new expiry. The client that re-creates the key must also be the
/// one whose reply shows an empty key (`docs/design/ttl.md`). These additions therefore go to the first reachable
/// owner, which already coordinates every TTL change. `LocalQuorum` is exempt: it must not wait for another zone.
fn adds_to_key_with_ttl(cx: &mut CoordinatorContext, running: &InFlightRequest) -> Result<bool, StoreError> {
    let Request { key, consistency, .. } = &running.request;
    Ok(running.needs.is_relocatable()
        && !running.needs.replaces()
        && consistency.write != Level::LocalQuorum
        && cx.options.planted != InjectedBug::GenerationsUnordered
        && cx.replica.state(cx.turn, running.partition)?.ends
        && cx.replica.mask(cx.turn, key)?.has_any(&[Component::Deadline]))
}
