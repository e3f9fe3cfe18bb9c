//! Sends the requests of a transaction or script (a *unit*) to the node that orders the units of their key.
//!
//! A request that takes the key changes no data, so it moves on to the next owner if one does not reply. All later
//! requests go to the node that granted the hold and to no other, and each is sent once. A command whose outcome is
//! unknown is therefore never run again.

use super::node_set::NodeSet;
use super::request::{InFlightRequest, Stage};
use super::unit_lock::{is_still_waiting, waited_too_long};
use super::{Coordinator, CoordinatorContext};
use crate::data::id::NodeId;
use crate::data::op::{RequestError, Response};
use crate::storage::StoreError;
use crate::wire::unit::{Action, Hold};

/// A unit passes over an owner that is up only after the owner has been unresponsive for this long. Other requests do so
/// sooner, but units at two owners do not exclude each other.
const UNRESPONSIVE_US: u64 = 500_000;
/// A waiting request with less time than this left is not forwarded again.
const FORWARD_AGAIN_US_MIN: u64 = 10_000;

impl InFlightRequest {
    /// Returns false for a request that concerns only a unit's lock or the script directory.
    pub(super) fn is_command(&self) -> bool {
        matches!(self.unit.action.as_deref(), None | Some(Action::Run(_)))
    }

    /// Returns the hold under which the request runs, if it belongs to a unit that has begun.
    pub(super) fn hold(&self) -> Option<Hold> {
        self.unit.action.as_ref()?.hold()
    }
}

impl Coordinator {
    /// Returns the node to which a request that arrived in an envelope is forwarded, or `None` if this node handles it.
    /// That is the case if this node is the first owner not in `tried`, or if it reaches no owner.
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

    /// Continues a request that arrived in an envelope, after `node` refused it or did not reply. `tried` includes
    /// `node`. `is_last_chance` is true if no time is left for another unanswered attempt.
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

    /// Handles an owner's report that a forwarded request is still waiting for a unit, by sending the request to the same
    /// owner again. Another owner would run it in the middle of that unit. Returns the request if `response` is
    /// anything else.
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
