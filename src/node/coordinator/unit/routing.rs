//! Keeps the requests of a transaction or script (a *unit*) at the node that keeps the lock of their key.
//!
//! The request that takes the lock changes no data, so it moves on to the next owner if an owner does not reply. All
//! later requests go to the node that granted the lock and to no other, and each runs at most once. A command whose outcome
//! is unknown is therefore never run again.
//!
//! An owner whose disk is nearly full could not store the unit's writes, so it leaves its locks to the next owner. The last
//! reachable owner never does, so units that only read or remove stay isolated even if all disks are full.

use super::lock::{is_still_waiting, waited_too_long};
use crate::data::id::NodeId;
use crate::data::op::{RequestError, Response};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::{Coordinator, Origin, RequestContext};
use crate::storage::StoreError;
use crate::wire::unit::{Action, LockId};

/// A request that waits for a locked key at an owner is not forwarded again if it has less time than this left.
const FORWARD_AGAIN_US_MIN: u64 = 10_000;

impl InFlightRequest {
    /// Returns true if the request reads or writes data, and false if it only concerns a key lock or the script cache.
    pub(in crate::node::coordinator) fn is_command(&self) -> bool {
        self.unit.action.as_deref().is_none_or(Action::is_command)
    }

    /// Returns true if the node that answers this request gets the later requests of its unit.
    #[inline]
    fn seeks_grantor(&self) -> bool {
        matches!(
            self.unit.action.as_deref(),
            Some(Action::Begin { .. } | Action::Lock { .. } | Action::Prepare { .. } | Action::Propose { .. })
        )
    }

    /// Returns the lock grant under which the request runs, if it belongs to a transaction or script that has begun.
    pub(in crate::node::coordinator) fn lock_id(&self) -> Option<LockId> {
        self.unit.action.as_ref()?.lock_id()
    }
}

impl Coordinator {
    /// Records whether this node's disk has room for further data.
    #[inline]
    pub(crate) fn set_room(&mut self, has_room: bool) {
        self.units.lacks_room = !has_room;
    }

    /// Refuses a unit whose sender has noticed this node's return before this node has. The unit's commands would find no
    /// quorum here, and could no longer go to the next owner.
    #[inline]
    pub(super) fn check_returned(&self, cx: &RequestContext, running: &InFlightRequest) -> Result<(), RequestError> {
        match running.origin {
            Origin::Peer { node, .. } if running.seeks_grantor() && !cx.view.is_up(node) => {
                self.check_reachable(cx, running)
            }
            _ => Ok(()),
        }
    }

    /// Returns the first other owner outside `tried`, if the request asks for a lock that this node must not grant for lack
    /// of room.
    #[inline]
    pub(in crate::node::coordinator) fn other_grantor(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        if !self.units.lacks_room || !running.seeks_grantor() {
            return None;
        }
        let me = cx.options.me;
        let is_usable = |node: NodeId| node != me && !tried.contains(node) && !self.is_replaced(cx, node);
        let owners = running.owners_in_order(cx);
        let has_successor = owners.iter().copied().skip_while(|node| *node != me).any(is_usable);
        owners.into_iter().find(|node| has_successor && is_usable(*node))
    }

    /// If `response` reports that a forwarded request still waits for its key, sends the request to the same owner again,
    /// or fails it if it was cancelled or is out of time. Another owner would run it in the middle of the transaction, script
    /// or long write that has the key. For any other `response`, returns the request.
    pub(in crate::node::coordinator) fn keep_waiting(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        response: &Response,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        if !response.result.as_ref().is_err_and(is_still_waiting) {
            return Ok(Some(running));
        }
        match &running.stage {
            _ if running.cancelled => self.finish(cx, running, Err(RequestError::given_up()))?,
            Stage::Forwarded { to, tried } if running.remaining_us(cx) >= FORWARD_AGAIN_US_MIN => {
                let (to, tried) = (*to, tried.clone());
                self.units.note_waiting(&running);
                self.forward(cx, running, to, tried)?;
            }
            _ => self.finish(cx, running, Err(waited_too_long()))?,
        }
        Ok(None)
    }
}
