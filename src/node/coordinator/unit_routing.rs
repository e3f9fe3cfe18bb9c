//! Sends the requests of a transaction or script (a *unit*) to the node that keeps the lock of their key.
//!
//! The request that takes the lock changes no data, so it moves on to the next owner if an owner does not reply. All
//! later requests go to the node that granted the lock and to no other, and each is sent once. A command whose outcome
//! is unknown is therefore never run again.

use super::node_set::NodeSet;
use super::request::{InFlightRequest, Stage};
use super::unit_lock::{is_still_waiting, waited_too_long};
use super::{Coordinator, CoordinatorContext};
use crate::data::id::NodeId;
use crate::data::op::{RequestError, Response};
use crate::storage::StoreError;
use crate::wire::unit::{Action, Hold};

/// A transaction or script skips an owner that is up only after the owner has been unresponsive for this long. Other
/// requests skip it sooner, but locks taken at two different owners do not exclude each other.
const UNRESPONSIVE_US: u64 = 500_000;
/// A request that waits for a locked key at an owner is not forwarded again if it has less time than this left.
const FORWARD_AGAIN_US_MIN: u64 = 10_000;

impl InFlightRequest {
    /// Returns true if the request reads or writes data, and false if it only concerns a key lock or the script cache.
    pub(super) fn is_command(&self) -> bool {
        matches!(self.unit.action.as_deref(), None | Some(Action::Run(_)))
    }

    /// Returns the lock grant under which the request runs, if it belongs to a transaction or script that has begun.
    pub(super) fn hold(&self) -> Option<Hold> {
        self.unit.action.as_ref()?.hold()
    }
}

impl Coordinator {
    /// Routes a request of a transaction, script or the script cache: to the node that granted its lock, or else to the
    /// first responsive owner not in `tried`. Returns `None` if that is this node, or if there is no such owner.
    pub(super) fn route_unit(
        &self,
        cx: &CoordinatorContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        let responds = |node: NodeId| !self.peers.is_silent_for(node, cx.now.mono_us, UNRESPONSIVE_US);
        let is_candidate = |node: &NodeId| cx.view.is_up(*node) && !tried.contains(*node) && responds(*node);
        let node = running.hold().map(|hold| hold.node);
        node.or_else(|| cx.view.owners(running.partition).find(is_candidate)).filter(|node| *node != cx.options.me)
    }

    /// Continues a request of a transaction, script or the script cache after `node` refused it or did not reply.
    /// `tried` includes `node`. `is_last_chance` is true if no time is left for another unanswered attempt.
    pub(super) fn forward_unit_on(
        &mut self,
        cx: &mut CoordinatorContext,
        running: Box<InFlightRequest>,
        node: NodeId,
        tried: NodeSet,
        is_last_chance: bool,
    ) -> Result<(), StoreError> {
        if running.hold().is_some() {
            let (node, mutation) = (cx.view.name_of(node).to_string(), !running.needs.is_read());
            return self.finish(cx, running, Err(RequestError::Disconnected { node, mutation }));
        }
        match self.route_unit(cx, &running, &tried).filter(|_| !is_last_chance) {
            Some(next) => self.forward(cx, running, next, tried),
            None => self.begin(cx, running),
        }
    }

    /// If `response` reports that a forwarded request still waits behind a transaction or script, sends the request to
    /// the same owner again, or fails it if it was cancelled or is out of time. Another owner would run it in the
    /// middle of that transaction or script. For any other `response`, returns the request.
    pub(super) fn keep_waiting(
        &mut self,
        cx: &mut CoordinatorContext,
        mut running: Box<InFlightRequest>,
        response: &Response,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        if !response.result.as_ref().is_err_and(is_still_waiting) {
            return Ok(Some(running));
        }
        match std::mem::replace(&mut running.stage, Stage::Starting) {
            _ if running.cancelled => self.finish(cx, running, Err(RequestError::given_up()))?,
            Stage::Forwarded { to, tried } if running.remaining_us(cx) >= FORWARD_AGAIN_US_MIN => {
                self.units.note_waiting(&running);
                self.forward(cx, running, to, tried)?;
            }
            _ => self.finish(cx, running, Err(waited_too_long()))?,
        }
        Ok(None)
    }
}
