//! Counts the acknowledgements of a write in its client's zone, although its coordinator is in another.
//!
//! A write on a confirmed copy is final, so the coordinator sends its reply at once, with its causal context. The node that has
//! forwarded the request holds that reply until a quorum of its zone has all those dots. They include the earlier writes on which a
//! write without effect relies. The ordinary reply follows in any case, and brings in the fallback nodes.

use std::collections::BTreeMap;

use super::zone_voucher::POLL_US;
use super::{Confirmer, OwnerReply};
use crate::data::consistency::{Ack, Receipt};
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Reply, Response};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::waiting::Waiting;
use crate::node::coordinator::{Origin, ack, missing, write_quorum};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::codec;
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::zone::ZoneBody;

/// A larger reply is sent only once, after the replication.
const REPLY_BYTES_MAX: usize = 64 << 10;
/// An owner awaits the dots of a reply for this long, and those of at most this many replies in each shard.
const AWAIT_US: u64 = 100_000;
const AWAITED_MAX: usize = 1_024;

struct HeldReply {
    coordinator: NodeId,
    response: Response,
    acks: NodeMap<Ack>,
}

/// The dots that `sender`, which may be this node, needs in the local replica.
pub(in crate::node::coordinator) struct Awaited {
    sender: NodeId,
    partition: Partition,
    ticket: Ticket,
    seen: Context,
    until_us: u64,
}

/// The state of one shard in the client's zone.
#[derive(Default)]
pub(in crate::node::coordinator) struct ZoneReplies {
    /// At most twice as many as the requests in flight at the latest insertion, plus one.
    held: BTreeMap<Ticket, HeldReply>,
    awaited: Vec<Awaited>,
    pub(super) due_us: Option<u64>,
}

impl InFlightRequest {
    /// Returns true if the client's zone may count the acknowledgements of this stored write. A context shows no fsync.
    #[inline]
    pub(in crate::node::coordinator) fn may_reply_to_zone(&self) -> bool {
        self.confirmed.is_some()
            && self.confirmation.is_by_zone()
            && self.request.consistency.durable.is_none()
            && !self.skip_local_apply
    }

    /// Sends the reply to this write, or to its bundle, ahead of the acknowledgements.
    pub(in crate::node::coordinator) fn reply_to_zone(&self, cx: &mut RequestContext, reply: &Reply) {
        let (Origin::Peer { node, ticket }, Some(state)) = (self.origin, cx.replica.loaded(self.partition)) else {
            return;
        };
        if codec::encode(reply).len() <= REPLY_BYTES_MAX.min(cx.options.message_bytes_max / 4) {
            let receipt = Receipt { took_us: cx.now.mono_us.saturating_sub(self.started_us), ..self.receipt.clone() };
            let response = Box::new(Response { result: Ok(reply.clone()), receipt });
            let body = ZoneBody::Reply { response, seen: state.seen.clone() };
            cx.out.send_level(node, self.partition, LevelBody::Zone { ticket, body });
        }
    }
}

impl Confirmer {
    /// Keeps a coordinator's reply, and asks the owners in this zone to report when they have the dots of `seen`.
    pub(crate) fn hold_zone_reply(
        &mut self,
        cx: &mut RequestContext,
        coordinator: NodeId,
        ticket: Ticket,
        response: Response,
        seen: &Context,
    ) {
        let Some(running) = cx.requests.get(&ticket) else { return };
        let (partition, owners) = (running.partition, running.zone_owners(cx));
        if self.zone_replies.held.len() > 2 * cx.requests.count() {
            self.zone_replies.held.retain(|ticket, _| cx.requests.get(ticket).is_some());
        }
        let acks = NodeMap::from_iter([(coordinator, ack(cx, coordinator, None, false))]);
        self.zone_replies.held.insert(ticket, HeldReply { coordinator, response, acks });
        for owner in owners {
            if owner == cx.options.me {
                self.await_dots(cx, (owner, partition, ticket), seen.clone());
            } else {
                cx.out.send_level(owner, partition, LevelBody::Zone { ticket, body: ZoneBody::Await(seen.clone()) });
            }
        }
    }

    pub(crate) fn await_dots(
        &mut self,
        cx: &RequestContext,
        (sender, partition, ticket): (NodeId, Partition, Ticket),
        seen: Context,
    ) {
        let ZoneReplies { awaited, due_us, .. } = &mut self.zone_replies;
        if awaited.len() < AWAITED_MAX {
            awaited.push(Awaited { sender, partition, ticket, seen, until_us: cx.now.mono_us + AWAIT_US });
            *due_us = Some(cx.now.mono_us);
        }
    }

    /// Returns the awaited dots, if it is time to pass each to [`Self::check_dots`].
    #[inline]
    pub(in crate::node::coordinator) fn take_due_dots(&mut self, now_us: u64) -> Vec<Awaited> {
        let ZoneReplies { awaited, due_us, .. } = &mut self.zone_replies;
        due_us.take_if(|due_us| *due_us <= now_us).map(|_| std::mem::take(awaited)).unwrap_or_default()
    }

    /// Acknowledges the awaited dots if they have arrived. Returns the held reply that then meets its write level, if one does.
    pub(in crate::node::coordinator) fn check_dots(
        &mut self,
        cx: &mut RequestContext,
        awaited: Awaited,
    ) -> Option<OwnerReply> {
        let now_us = cx.now.mono_us;
        let Awaited { sender, partition, ticket, until_us, .. } = awaited;
        let state = cx.replica.loaded(partition).filter(|_| cx.replica.may_vouch(partition));
        let is_stored = state.is_some_and(|state| state.seen.covers(&awaited.seen))
            || cx.options.planted == InjectedBug::ZoneRepliesUnchecked;
        if is_stored && sender == cx.options.me {
            return self.take_zone_ack(cx, sender, ticket);
        } else if is_stored {
            cx.out.send_level(sender, partition, LevelBody::Zone { ticket, body: ZoneBody::Stored });
        } else if now_us < until_us {
            self.zone_replies.awaited.push(awaited);
            self.zone_replies.due_us = Some(now_us + POLL_US);
        }
        None
    }

    /// Counts the owner `from` for a held reply, and returns that reply if it then meets its write level.
    pub(in crate::node::coordinator) fn take_zone_ack(
        &mut self,
        cx: &RequestContext,
        from: NodeId,
        ticket: Ticket,
    ) -> Option<OwnerReply> {
        let (mut held, running) = self.zone_replies.held.remove(&ticket).zip(cx.requests.get(&ticket))?;
        held.acks.insert(from, ack(cx, from, None, false));
        let quorum = write_quorum(cx, running);
        if !quorum.met(&held.acks) {
            self.zone_replies.held.insert(ticket, held);
            return None;
        }
        let receipt = &mut held.response.receipt;
        quorum.summarize(&held.acks, receipt);
        receipt.missing = missing(cx.view, running.partition, &receipt.acks);
        Some(OwnerReply { from: held.coordinator, ticket, response: held.response })
    }
}
