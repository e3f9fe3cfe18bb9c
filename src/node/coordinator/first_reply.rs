//! Gives a retry the reply of the first attempt, if the client chose the operation ID or the write hands out entries.
//!
//! The coordinator sends the reply (`node::replies`) just ahead of the write, to the same nodes, and waits for no
//! acknowledgement of it. A link keeps that order, so a node that acknowledges the write normally has the reply too.

use std::sync::Arc;

use super::node_set::NodeSet;
use super::request::{InFlightRequest, Stage};
use super::{Coordinator, CoordinatorContext};
use crate::data::clock::Hlc;
use crate::data::id::{Incarnation, NodeId};
use crate::data::mutation::Delta;
use crate::data::op::Reply;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::{NewestReply, StoredReply, reply_key, reply_lost};
use crate::node::types::needs::Handling;
use crate::ring::record::SNAPSHOTS_VERSION;
use crate::storage::StoreError;
use crate::wire::message::{Body, Role, Rows, Scope, Ticket};

/// A request's part in keeping the first reply.
pub(super) enum FirstReply {
    /// The request is the first attempt that took effect, and this delta stores its reply.
    Stored(Arc<Delta>),
    /// The request is a duplicate. It looks the reply up once it has replicated the first attempt's effect.
    Wanted(Box<Recall>),
}

/// The search for a stored reply.
pub(super) struct Recall {
    /// The reply as far as the log and the current rows show it.
    reconstructed: Option<Reply>,
    /// The nodes that answered the pre-read. The search waits for them, because a relocated write replaces its reply.
    witnesses: NodeSet,
    pub awaited: NodeSet,
    found: NewestReply,
}

impl InFlightRequest {
    /// Returns true if the reply to this write is stored. A plain `SET` has only one possible reply, and the leader of
    /// serial commands stores their replies itself.
    #[inline]
    pub(super) fn keeps_reply(&self, cx: &CoordinatorContext) -> bool {
        let may_repeat = || self.hold().is_none() && !(self.is_sole() && self.request.fresh);
        (self.request.remember || self.needs.handling == Handling::HandsOut && may_repeat())
            && (!self.needs.replaces() || self.needs.has_pre_read())
            && cx.view.version() >= SNAPSHOTS_VERSION
            && cx.replica.incarnation != Incarnation::SERIAL
            && cx.options.planted != InjectedBug::RepliesNotStored
    }

    /// Marks the request as a duplicate whose reply must be looked up.
    pub(super) fn want_first_reply(&mut self, reconstructed: Option<Reply>) {
        let mut witnesses = NodeSet::default();
        witnesses.extend(self.receipt.acks.iter().map(|ack| ack.node));
        let recall = Recall { reconstructed, witnesses, awaited: NodeSet::default(), found: NewestReply::default() };
        self.first_reply = Some(FirstReply::Wanted(Box::new(recall)));
    }
}

impl Coordinator {
    /// Stores the reply to a write that is about to be replicated, and sends it to the holders of the partition.
    pub(super) fn store_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        running: &mut InFlightRequest,
        reply: &Reply,
    ) -> Result<(), StoreError> {
        let is_duplicate = matches!(running.first_reply, Some(FirstReply::Wanted(_)));
        let Some(key) = reply_key(&running.request).filter(|_| !is_duplicate) else { return Ok(()) };
        let (view, options, now) = (cx.view, cx.options, cx.now);
        let stored = StoredReply { result: Ok(reply.clone()), unchanged: false, place: None };
        let delta = cx.replica.build_delta(cx.turn, now, &key, None, false, Hlc(0), |dots| {
            stored.mutations(dots, &running.request, options, now.wall_ms)
        })?;
        if self.store_locally(cx, running, &delta, view.is_owner(running.partition, options.me))? {
            running.first_reply = Some(FirstReply::Stored(Arc::new(delta)));
            for node in view.holders(running.partition).filter(|node| *node != options.me && view.is_up(*node)) {
                self.send_stored_reply(cx, running, node, Role::Owner);
            }
        }
        Ok(())
    }

    /// Sends the request's stored reply, if it has one.
    pub(super) fn send_stored_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        running: &InFlightRequest,
        to: NodeId,
        role: Role,
    ) {
        if let Some(FirstReply::Stored(delta)) = &running.first_reply {
            let body = Body::Replicate { ticket: self.ticket(), delta: delta.clone(), role, sync: false };
            self.send(cx, to, running.partition, body);
        }
    }

    /// Asks the owners, and the fallback nodes of the pre-read, for the stored reply.
    pub(super) fn recall_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        mut running: Box<InFlightRequest>,
        mut recall: Box<Recall>,
    ) -> Result<(), StoreError> {
        let Some(key) = reply_key(&running.request) else { return self.finish_recall(cx, running, *recall) };
        let (me, partition, ticket) = (cx.options.me, running.partition, self.ticket());
        recall.found.add_hints(&cx.hints.of_key(cx.turn, partition, &key)?);
        if cx.view.is_owner(partition, me) {
            recall.found.add_rows(&cx.replica.read(cx.turn, &key, &Scope::Text)?);
        }
        let nodes = cx.view.owners(partition).chain(recall.witnesses.iter());
        recall.awaited.extend(nodes.filter(|node| *node != me && cx.view.is_up(*node)));
        for node in recall.awaited.iter() {
            let body = Body::Read { ticket, key: key.clone(), scope: Scope::Text, digest: None, op_id: None };
            self.send(cx, node, partition, body);
        }
        running.asked_us = cx.now.mono_us;
        running.wake_us = cx.now.mono_us + running.remaining_us(cx) / 2;
        self.continue_recall(cx, ticket, running, recall, (me, None))
    }

    /// Continues the search after the node `from` has sent its `rows`, or has failed to.
    pub(super) fn continue_recall(
        &mut self,
        cx: &mut CoordinatorContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
        mut recall: Box<Recall>,
        (from, rows): (NodeId, Option<Rows>),
    ) -> Result<(), StoreError> {
        recall.awaited.remove(from);
        match rows {
            Some(Rows::Held { rows, .. }) => recall.found.add_rows(&rows),
            Some(Rows::Hinted { deltas }) => recall.found.add_hints(&deltas),
            Some(Rows::Same) | None => {}
        }
        if !recall.awaited.iter().any(|node| recall.found.is_missing() || recall.witnesses.contains(node)) {
            return self.finish_recall(cx, running, *recall);
        }
        running.stage = Stage::Recalling(recall);
        self.park(ticket, running);
        Ok(())
    }

    /// Answers a duplicate with the first attempt's reply, or reports that no reachable node has that reply.
    pub(super) fn finish_recall(
        &mut self,
        cx: &mut CoordinatorContext,
        running: Box<InFlightRequest>,
        Recall { reconstructed, found, .. }: Recall,
    ) -> Result<(), StoreError> {
        // The log shows whether a condition held and which members a pop took. It shows no earlier value or count.
        let is_exact = |reply: &Reply| matches!(reply, Reply::Bool(_) | Reply::Members(_) | Reply::Pairs(_));
        let exact = reconstructed.filter(|reply| running.needs.is_conditional() && is_exact(reply));
        let result = found.decode().and_then(|stored| stored.result.ok()).or(exact).ok_or_else(reply_lost);
        self.finish(cx, running, result)
    }
}
