//! Runs a forwarded request at most once, although its sender may send a copy with the same ticket on another path.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Forwarder, Way};
use crate::data::failure::Busy;
use crate::data::id::{NodeId, OpId};
use crate::data::op::Response;
use crate::node::coordinator::Origin;
use crate::node::coordinator::confirm::voucher::is_small;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::Next;
use crate::node::coordinator::reply::push_answer;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::write::light_write::promote_light_writes;
use crate::node::effects::Effects;
use crate::node::io::ShardOptions;
use crate::wire::forwarding::{ForwardingBody, Relayed};
use crate::wire::message::{Body, Ticket};

/// The number of forwarded requests, and also of copies, that each shard remembers.
const REMEMBERED_MAX: usize = 8_192;
/// The number of rejections and replies to units that each shard keeps. No retry could find those by an operation ID.
const REPLIES_MAX: usize = 1_024;

type ForwardId = (NodeId, Ticket, Option<OpId>);

/// Returns the sequence number that a forwarded request carries in the low bits of its ticket, in place of the lane's own `ticket`.
///
/// A time takes the bits that name the lane. One lane of the receiver can serve several lanes of the sender, and would take
/// the request of one for a copy of another's. The lowest bits therefore name the lane here.
pub(in crate::node::coordinator) fn sequence_of(options: &ShardOptions, ticket: Ticket) -> Ticket {
    ticket.wrapping_mul(u64::from(options.lanes).next_power_of_two()) | u64::from(options.lane)
}

#[derive(Default)]
struct Recent {
    known: BTreeSet<ForwardId>,
    order: VecDeque<(ForwardId, u64)>,
    /// A request that arrived before this time may be missing.
    complete_from_us: u64,
}

impl Recent {
    fn insert(&mut self, id: ForwardId, now_us: u64) -> bool {
        if !self.known.insert(id) {
            return false;
        }
        self.order.push_back((id, now_us));
        if self.order.len() > REMEMBERED_MAX
            && let Some((oldest, arrived_us)) = self.order.pop_front()
        {
            self.known.remove(&oldest);
            self.complete_from_us = arrived_us + 1;
        }
        true
    }
}

/// The writes and the steps of units that were recently forwarded to this shard.
#[derive(Default)]
pub(in crate::node::coordinator) struct ForwardDedup {
    started: Recent,
    /// Copies are rare, so this set still stops an original that arrives after much other traffic.
    copied: Recent,
    replies: VecDeque<(NodeId, Ticket, Response)>,
    /// The relay and the deadline of each request in flight that has come through one.
    relays: BTreeMap<(NodeId, Ticket), (Way, u64)>,
}

/// The fate of a relayed request or a copy.
#[allow(clippy::large_enum_variant)]
pub(in crate::node::coordinator) enum Arrival {
    /// The request starts, as one from this node.
    New(NodeId),
    /// The request must not start. If its original is stuck, that one continues.
    Known(Next),
}

impl Way {
    pub(in crate::node::coordinator) fn id_of(self, relayed: &Relayed) -> ForwardId {
        (self.peer, relayed.ticket, relayed.request.op_id)
    }
}

impl Forwarder {
    /// Records the time of the shard's start, before which an earlier process may have run any request.
    pub(crate) fn note_start(&mut self, now_us: u64) {
        self.copies.started.complete_from_us = now_us;
    }

    /// Returns true if a request in flight has come from `node` through a relay.
    pub(in crate::node::coordinator) fn uses_relay(&self, node: NodeId) -> bool {
        self.copies.relays.range((node, 0)..=(node, Ticket::MAX)).next().is_some()
    }

    /// Keeps a rejection or the reply to a step of a unit, for a copy that may follow.
    pub(in crate::node::coordinator) fn keep_reply(&mut self, origin: Origin, response: &Response) {
        let Origin::Peer { node, ticket } = origin else { return };
        if response.result.iter().all(is_small) {
            if self.copies.replies.len() == REPLIES_MAX {
                self.copies.replies.pop_front();
            }
            self.copies.replies.push_back((node, ticket, response.clone()));
        }
    }

    /// Records a forwarded request. Returns false if it is a duplicate.
    pub(in crate::node::coordinator) fn is_first(&mut self, id: ForwardId, now_us: u64) -> bool {
        !self.copies.copied.known.contains(&id) && self.copies.started.insert(id, now_us)
    }

    /// Takes the lease and the relay of a relayed request or a copy, and decides whether that request starts.
    pub(in crate::node::coordinator) fn accept_relayed(
        &mut self,
        cx: &mut RequestContext,
        way: Way,
        relayed: &Relayed,
    ) -> Arrival {
        let (&Relayed { ticket, ref request, until_us, original_us, .. }, now_us) = (relayed, cx.now.mono_us);
        let (origin, id) = (Origin::Peer { node: way.peer, ticket }, way.id_of(relayed));
        cx.requests.extend_lease(origin, until_us);
        if way.is_relayed() {
            let deadline_us = now_us + request.timeout_us.min(cx.options.settle_us);
            self.copies.relays.insert((way.peer, ticket), (way, deadline_us));
        }
        let started = &self.copies.started;
        let may_have_run = original_us
            .is_some_and(|at_us| started.known.contains(&id) || !(started.complete_from_us..=now_us).contains(&at_us));
        if may_have_run {
            return Arrival::Known(self.answer_copy(cx, way, ticket));
        } else if cx.lacks_room && request.asks_for_room() {
            let result = Err(Busy::DiskFull.at(cx.view.name_of(cx.options.me)));
            push_answer(cx.out, origin, way.partition, Response { result, receipt: Default::default() });
            return Arrival::Known(Next::Done);
        }
        Arrival::New(way.peer)
    }

    /// Records that a copy has been handled, so that its original does not run if it arrives later.
    pub(in crate::node::coordinator) fn note_copy(&mut self, id: ForwardId, now_us: u64) {
        self.copies.copied.insert(id, now_us);
    }

    /// Answers the copy of a request that has ended. A request in flight will send its own reply.
    fn answer_copy(&mut self, cx: &mut RequestContext, way: Way, ticket: Ticket) -> Next {
        let is_original = |running: &InFlightRequest| matches!(running.origin, Origin::Peer { node, ticket: its } if (node, its) == (way.peer, ticket));
        promote_light_writes(cx, u64::MAX);
        if let Some(&own) = cx.requests.select(is_original).first()
            && let Some(running) = cx.requests.get(&own)
        {
            // The sender keeps to an owner that answers, although the next one may reach more nodes.
            let awaited = running.stage.awaited();
            let is_stuck = cx.now.mono_us >= running.started_us + running.request.timeout_us / 4
                && cx.now.mono_us >= running.asked_us + cx.options.stand_in_after_us
                && running.lock_id().is_none()
                && !awaited.is_empty()
                && awaited.iter().all(|node| cx.peers.is_unresponsive(*node));
            if is_stuck && let Some(running) = cx.requests.unpark(own) {
                return Next::TimeOut(own, running);
            }
            return Next::Done;
        }
        let kept = self.copies.replies.iter().rfind(|(node, its, _)| (*node, *its) == (way.peer, ticket));
        let answer = match kept {
            Some((.., response)) => ForwardingBody::Reply { ticket, response: Box::new(response.clone()), proof: None },
            None => ForwardingBody::ReplyLost { ticket },
        };
        way.send(cx.out, answer);
        Next::Done
    }

    /// Sends the batch's replies to relayed requests through their relays too.
    pub(crate) fn relay_replies(&mut self, out: &mut Effects, now_us: u64) {
        if self.copies.relays.is_empty() {
            return;
        }
        let mut replies = Vec::new();
        for send in &out.sends {
            let Some(&Body::ForwardReply { ticket, ref response, ref proof }) = send.message.body() else { continue };
            if let Some((way, _)) = self.copies.relays.remove(&(send.to, ticket)) {
                let reply = ForwardingBody::Reply { ticket, response: response.clone(), proof: proof.clone() };
                replies.push((way, reply));
            }
        }
        replies.into_iter().for_each(|(way, reply)| way.send(out, reply));
        self.copies.relays.retain(|_, (_, deadline_us)| *deadline_us > now_us);
    }
}

#[cfg(test)]
mod tests {
    use super::super::lease::Lease;
    use super::*;

    #[test]
    fn no_two_lanes_forward_under_one_ticket() {
        let lease = Lease { ends_us: 5_000_000, is_exclusive: true };
        for lanes in [1, 2, 3, 64] {
            let mut tickets = BTreeSet::new();
            for lane in 0..lanes {
                let options = ShardOptions { lane, lanes, ..ShardOptions::new(NodeId(1)) };
                // All lanes count from the same number, and their sequence numbers wrap around.
                for own in ((1 << 32) - 100..(1 << 32) + 100).map(|count| Ticket::from(lane) << 48 | count) {
                    let sequence = sequence_of(&options, own);
                    let is_new = tickets.insert(lease.ticket(sequence));
                    assert!(is_new, "lane {lane} of {lanes}, ticket {own}");
                }
            }
        }
    }
}
