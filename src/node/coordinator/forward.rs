//! Forwards a request to an owner of its key, and to the next owner if that one does not reply.

use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::data::op::{Op, Outcome, Request, RequestError, Response};
use crate::data::path::Component;
use crate::node::planted::Planted;
use crate::storage::StoreError;
use crate::wire::message::{Body, Ticket};

use super::few::NodeSet;
use super::running::{Running, Stage};
use super::{Coordinator, Desk, check_op_id, expiry, in_doubt, moving, plan, push_answer};

/// The minimum time to wait for an owner's reply before the request goes to the next owner.
pub(super) const RETRY_US: u64 = 300_000;

impl Coordinator {
    /// Returns the owner to which a client's request is forwarded, or `None` if this node coordinates it.
    pub(super) fn route(&self, desk: &mut Desk, running: &Running) -> Result<Option<NodeId>, StoreError> {
        let me = desk.options.me;
        let Some(first) = self.next_owner(desk, running, &NodeSet::default()).filter(|first| *first != me) else {
            return Ok(None);
        };
        let forwards = !desk.view.is_owner(running.partition, me)
            || plan::prefers_first_owner(&running.request)
            || adds_to_key_with_ttl(desk, running)?;
        Ok(forwards.then_some(first))
    }

    pub(super) fn forward(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        to: NodeId,
        tried: NodeSet,
    ) -> Result<(), StoreError> {
        let mut request = running.request.clone();
        request.timeout_us = running.deadline_us.saturating_sub(desk.now.mono_us);
        // An earlier owner may have applied the request.
        request.fresh &= tried.is_empty();
        let wait_us = RETRY_US.max(request.timeout_us / 3).min(request.timeout_us);
        let ticket = expiry::ticket(self.ticket(), desk.now.wall_ms + wait_us / 1_000);
        self.send(desk, to, running.partition, Body::Forward { ticket, request });
        desk.stats.add("forwards_total", 1);
        running.asked_us = desk.now.mono_us;
        running.wake_us = desk.now.mono_us + wait_us;
        running.stage = Stage::Forwarded { to, tried };
        self.park(ticket, running);
        Ok(())
    }

    /// Continues after an owner did not reply (`silent`) or refused: tries the next owner, or coordinates locally.
    pub(super) fn forward_on(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        silent: bool,
    ) -> Result<(), StoreError> {
        let Stage::Forwarded { to, mut tried } = std::mem::replace(&mut running.stage, Stage::Starting) else {
            return Ok(());
        };
        if running.is_cancelled_read() {
            return self.finish(desk, running, Err(RequestError::given_up()));
        }
        tried.insert(to);
        if silent {
            running.silent = Some(to);
        }
        running.request.fresh = false;
        let me = desk.options.me;
        // Another unanswered attempt would use up the time that this node needs to coordinate the request itself.
        let is_last_chance = silent && running.remaining_us(desk) < 2 * RETRY_US;
        if is_last_chance || desk.view.is_owner(running.partition, me) {
            return self.begin(desk, running);
        }
        match self.next_owner(desk, &running, &tried) {
            Some(next) => self.forward(desk, running, next, tried),
            None => self.begin(desk, running),
        }
    }

    /// Returns the first untried owner that is up, preferring a responsive one. A `LocalQuorum` request prefers an
    /// owner in this zone, unless the operation needs one coordinator per key.
    pub(super) fn next_owner(&self, desk: &mut Desk, running: &Running, tried: &NodeSet) -> Option<NodeId> {
        let owners = desk.view.owners(running.partition);
        let mut up = owners.filter(|node| desk.view.is_up(*node) && !tried.contains(*node));
        let Request { op, consistency, .. } = &running.request;
        let level = if op.is_read() { consistency.read } else { consistency.write };
        if level == Level::LocalQuorum && !plan::prefers_first_owner(&running.request) {
            let zone = desk.view.zone_of(desk.options.me);
            let is_near = |node: &NodeId| desk.view.zone_of(*node) == zone;
            let answers = |node: &NodeId| !self.patience.is_silent(*node, desk.now.mono_us);
            if let Some(near) = up.clone().find(|node| is_near(node) && answers(node)) {
                return Some(near);
            }
        }
        let first = up.next()?;
        if !self.patience.is_silent(first, desk.now.mono_us) {
            return Some(first);
        }
        let other = up.find(|node| !self.patience.is_silent(*node, desk.now.mono_us));
        desk.stats.add("silent_passed_over_total", u64::from(other.is_some()));
        // If every owner has been unresponsive for long, this node coordinates: it then tries all owners at once.
        let is_unreachable = self.patience.is_silent_for(first, desk.now.mono_us, desk.options.stand_in_after_us);
        other.or((!is_unreachable).then_some(first))
    }

    pub fn handle_forward_reply(
        &mut self,
        desk: &mut Desk,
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
                && check_op_id(desk.options, &running.request, desk.now.wall_ms).is_ok();
        if again && desk.now.mono_us < running.deadline_us {
            let unknown = response.result.is_err_and(|error| error.outcome() == Outcome::Unknown);
            return self.forward_on(desk, running, unknown);
        }
        let result = response.result.map_err(|error| in_doubt(desk.view, &running, error));
        let response = Response { result, receipt: response.receipt };
        push_answer(desk.out, running.origin, running.partition, response);
        Ok(())
    }
}

/// Returns true if the request adds to a key for which this owner stores a TTL, expired or not.
///
/// Such a request may start the key's next TTL generation. The first reachable owner already coordinates every TTL change,
/// so it must coordinate these additions too: the client that starts a generation is then the client that sees an empty
/// key (`docs/design/ttl.md`). `LocalQuorum` is exempt, because that level promises not to wait for another zone.
fn adds_to_key_with_ttl(desk: &mut Desk, running: &Running) -> Result<bool, StoreError> {
    let Request { key, op, consistency, .. } = &running.request;
    Ok(moving::may_stray(op)
        && !matches!(op, Op::Set { .. })
        && consistency.write != Level::LocalQuorum
        && desk.options.planted != Planted::GenerationsUnordered
        && desk.replica.state(desk.turn, running.partition)?.ends
        && desk.replica.mask(desk.turn, key)?.has_any(&[Component::Deadline]))
}
