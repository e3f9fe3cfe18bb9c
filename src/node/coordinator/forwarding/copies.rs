//! Runs a forwarded request at most once, although its sender may send a copy with the same ticket on another path.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Way;
use crate::data::id::{NodeId, OpId};
use crate::data::op::{RequestError, Response};
use crate::node::coordinator::confirm::voucher::is_small;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::{Attachment, Coordinator, Origin, RequestContext, push_answer};
use crate::node::effects::Effects;
use crate::node::io::ShardOptions;
use crate::node::lane::DISK_LOW;
use crate::storage::StoreError;
use crate::wire::forwarding::{ForwardingBody, Relayed};
use crate::wire::levels::LevelBody;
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

impl ForwardDedup {
    /// Records a forwarded request. Returns false if it is a duplicate.
    pub fn first(&mut self, id: ForwardId, now_us: u64) -> bool {
        !self.copied.known.contains(&id) && self.started.insert(id, now_us)
    }

    /// Returns true if a request in flight has come from `node` through a relay.
    pub fn uses_relay(&self, node: NodeId) -> bool {
        self.relays.range((node, 0)..=(node, Ticket::MAX)).next().is_some()
    }

    /// Keeps a rejection or the reply to a step of a unit, for a copy that may follow.
    pub fn keep_reply(&mut self, origin: Origin, response: &Response) {
        let Origin::Peer { node, ticket } = origin else { return };
        if response.result.iter().all(is_small) {
            if self.replies.len() == REPLIES_MAX {
                self.replies.pop_front();
            }
            self.replies.push_back((node, ticket, response.clone()));
        }
    }
}

impl Coordinator {
    /// Records the time of the shard's start, before which an earlier process may have run any request.
    pub(crate) fn note_start(&mut self, now_us: u64) {
        self.forwards.started.complete_from_us = now_us;
    }

    /// Starts a relayed request, or a copy whose original has not arrived.
    pub(super) fn take_relayed(
        &mut self,
        cx: &mut RequestContext,
        way: Way,
        Relayed { ticket, request, bounds, until_us, original_us }: Relayed,
        undecided: Option<u64>,
    ) -> Result<(), StoreError> {
        let (node, now_us) = (way.peer, cx.now.mono_us);
        let (origin, id) = (Origin::Peer { node, ticket }, (node, ticket, request.op_id));
        self.extend_lease(origin, until_us);
        if way.is_relayed() {
            let deadline_us = now_us + request.timeout_us.min(cx.options.settle_us);
            self.forwards.relays.insert((node, ticket), (way, deadline_us));
        }
        let started = &self.forwards.started;
        let may_have_run = original_us
            .is_some_and(|at_us| started.known.contains(&id) || !(started.complete_from_us..=now_us).contains(&at_us));
        if may_have_run {
            self.answer_copy(cx, way, ticket)?;
        } else if self.units.lacks_room && request.op.asks_for_room() {
            let result = Err(RequestError::Overloaded(format!("{}: {DISK_LOW}", cx.view.name_of(cx.options.me))));
            push_answer(cx.out, origin, way.partition, Response { result, receipt: Default::default() });
        } else {
            self.start(cx, origin, request, bounds.map_or(Attachment::None, Attachment::Bounds), undecided)?;
        }
        if original_us.is_some() {
            self.forwards.copied.insert(id, now_us);
        }
        Ok(())
    }

    /// Answers the copy of a request that has ended. A request in flight will send its own reply.
    fn answer_copy(&mut self, cx: &mut RequestContext, way: Way, ticket: Ticket) -> Result<(), StoreError> {
        let is_original = |running: &InFlightRequest| matches!(running.origin, Origin::Peer { node, ticket: its } if (node, its) == (way.peer, ticket));
        self.promote_light_writes(cx, u64::MAX);
        self.park_queued_writes(u64::MAX);
        if let Some((&own, running)) = self.running.iter().find(|(_, running)| is_original(running)) {
            // The sender keeps to an owner that answers, although the next one may reach more nodes.
            let awaited = running.stage.awaited();
            let is_stuck = cx.now.mono_us >= running.started_us + running.request.timeout_us / 4
                && cx.now.mono_us >= running.asked_us + cx.options.stand_in_after_us
                && running.lock_id().is_none()
                && !awaited.is_empty()
                && awaited.iter().all(|node| self.peers.is_unresponsive(*node));
            if is_stuck && let Some(running) = self.unpark(own) {
                return self.time_out(cx, own, running);
            }
            return Ok(());
        }
        let kept = self.forwards.replies.iter().rfind(|(node, its, _)| (*node, *its) == (way.peer, ticket));
        let answer = match kept {
            Some((.., response)) => ForwardingBody::Reply { ticket, response: Box::new(response.clone()), proof: None },
            None => ForwardingBody::ReplyLost { ticket },
        };
        way.send(cx.out, answer);
        Ok(())
    }

    /// Sends the batch's replies to relayed requests through their relays too.
    pub(crate) fn relay_replies(&mut self, out: &mut Effects) {
        if self.forwards.relays.is_empty() {
            return;
        }
        let mut replies = Vec::new();
        for send in &out.sends {
            let (ticket, response, proof) = match (send.message.body(), send.message.level()) {
                (Some(Body::ForwardReply { ticket, response }), _) => (*ticket, response, None),
                (_, Some(LevelBody::ForwardReply { ticket, response, proof })) => (*ticket, response, Some(proof)),
                _ => continue,
            };
            if let Some((way, _)) = self.forwards.relays.remove(&(send.to, ticket)) {
                let reply = ForwardingBody::Reply { ticket, response: response.clone(), proof: proof.cloned() };
                replies.push((way, reply));
            }
        }
        replies.into_iter().for_each(|(way, reply)| way.send(out, reply));
        self.forwards.relays.retain(|_, (_, deadline_us)| *deadline_us > self.batch_us);
    }
}

#[cfg(test)]
mod tests {
    use super::super::lease::Lease;
    use super::*;
    use crate::node::coordinator::expiry;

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
                    let is_new = tickets.insert(lease.ticket(sequence)) && tickets.insert(expiry::ticket(sequence, 7));
                    assert!(is_new, "lane {lane} of {lanes}, ticket {own}");
                }
            }
        }
    }
}
