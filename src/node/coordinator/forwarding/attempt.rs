//! One attempt of a forwarded request at its sender, from the send until the reply or the decision to leave the owner.
//!
//! A sender starts no other attempt of a write before the lease has ended, unless the owner has replied or its process is dead.

use std::ops::ControlFlow::{Break, Continue};

use super::copies::sequence_of;
use super::inquiry::{Abandoned, Inquiry, take_inquiry_reply};
use super::lease::{LEASE_MAX_US, Lease, is_leased, with_place};
use super::reach::{Reach, takeover_us};
use super::route::{Affinity, UNRESPONSIVE_US, reads_one_replica};
use super::send::{send_forward, unpark_forwarded};
use super::succession::POLL_MS;
use super::{CHECK_US, Forwarder, Way};
use crate::data::failure::Overload;
use crate::data::id::NodeId;
use crate::data::op::{RequestError, Response};
use crate::data::rerun::Rerun;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::unit::bundle::HEARD_US;
use crate::storage::StoreError;
use crate::wire::forwarding::{ForwardingBody, Relayed};
use crate::wire::message::Ticket;

/// A request is sent to one owner again at most this often because it had no lease, or found no link.
const RESENDS_MAX: u8 = 8;
/// How long a sender still awaits a reply that the owner has reported as lost. The report may have overtaken the reply.
const OVERTAKEN_US: u64 = 5_000;
/// A request may need the time for this many transfers at this rate: one to its owner, and two to the other owners. An earlier
/// second attempt would only compete with it for the links.
const TRANSFERS: u64 = 3;
const SLOWEST_BYTES_PER_US: u64 = 1;
/// A request's first lease lasts this much longer for each whole MiB of its payload, because the renewals of the lease can
/// queue behind that payload.
const MEBIBYTE_US: u64 = 100_000;

/// The rule by which a request leaves its owner.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Rule {
    /// The request has not been routed to another node.
    #[default]
    Unrouted,
    /// A read also goes to a second owner when the first is late.
    Hedged,
    /// Any owner may coordinate the write, so it leaves an unresponsive one.
    Free,
    /// The write prefers its first owner. It goes to the next owner if the first is unresponsive and no relay reaches it.
    Ordered,
    /// The request needs its first owner, and leaves it only at a takeover.
    Bound,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Progress {
    /// The request waits for a way to its owner.
    #[default]
    Held,
    /// The request was sent with a lease end of 0. The owner refuses it, which shows that the owner is alive.
    Void,
    Sent,
    /// The request was sent more than once under its ticket.
    Copied,
}

#[derive(Clone, Copy, Default)]
pub(in crate::node::coordinator) struct Attempt {
    rule: Rule,
    progress: Progress,
    /// The node to which the request was last sent: the owner or a relay.
    hop: Option<NodeId>,
    /// The time of the first send, on the owner's clock.
    original_us: u64,
    /// The end of the lease, on this node's clock.
    lease_us: u64,
    /// The wait after the lease. If the owner's wall clock is ahead, its attempt could otherwise beat the client's next write.
    spread_us: u64,
    /// The time at which the request or its reply counts as lost, although the owner answers probes.
    until_us: u64,
    resends: u8,
    /// The number of leases that have proved too short. Each doubles the next one.
    lapses: u8,
    /// True once the owner has reported that it keeps no reply under this ticket. The next check retries the request.
    is_reply_lost: bool,
}

impl Attempt {
    /// Returns true if the request has been routed to another node, under any rule.
    pub fn has_begun(&self) -> bool {
        self.rule != Rule::Unrouted
    }

    pub fn is_bound(&self) -> bool {
        self.rule == Rule::Bound
    }

    pub fn uses_relays(&self) -> bool {
        matches!(self.rule, Rule::Ordered | Rule::Bound)
    }

    pub fn is_hedged(&self) -> bool {
        self.rule == Rule::Hedged
    }

    pub fn postpone(&mut self, stalled_us: u64) {
        self.until_us = self.until_us.saturating_add(stalled_us);
    }

    /// Keeps the request or its reply from counting as lost before `until_us`.
    pub fn listen_until(&mut self, until_us: u64) {
        self.until_us = self.until_us.max(until_us);
    }

    /// Takes back an attempt that could not be sent, if its request must keep to its first owner. Returns false otherwise.
    pub fn hold_unsent(&mut self) -> bool {
        let holds = self.is_bound() && self.progress != Progress::Copied && self.resends < RESENDS_MAX;
        if holds {
            *self = Self { rule: Rule::Bound, resends: self.resends + 1, ..Self::default() };
        }
        holds
    }

    pub fn may_have_run(&self) -> bool {
        matches!(self.progress, Progress::Sent | Progress::Copied)
    }
}

fn rule_of(cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> Rule {
    let is_owner = cx.view.is_owner(running.partition, to);
    match running.affinity(cx) {
        Affinity::Required if is_owner || running.unit.action.is_some() => Rule::Bound,
        Affinity::Preferred if is_owner => Rule::Ordered,
        _ if running.needs.is_read() => Rule::Hedged,
        _ => Rule::Free,
    }
}

/// Returns the time at which a request leaves a first owner that it cannot reach, even before the takeover. A removal is
/// correct at any coordinator, so even a short timeout leaves it time for another one.
fn last_chance_us(running: &InFlightRequest) -> u64 {
    match running.needs.is_plain_removal() && running.lock_id().is_none() {
        true => running.started_us.midpoint(running.deadline_us),
        false => u64::MAX,
    }
}

/// Returns the place among the coordinators that the owner `to` must have in its own view too. Nodes must answer even if their
/// views keep differing, so a request that has waited for a takeover's time and for half of its own expects none.
fn expected_place(cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> Option<usize> {
    let until_us = running.started_us.midpoint(running.deadline_us).max(running.started_us + UNRESPONSIVE_US);
    cx.view.coordinators(running.partition).position(|owner| owner == to).filter(|_| cx.now.mono_us < until_us)
}

impl Forwarder {
    /// Sends a request to the owner `to`, or holds it until that owner can be reached. Returns its ticket.
    pub(in crate::node::coordinator) fn begin_attempt(
        &mut self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
        to: NodeId,
    ) -> Result<Ticket, StoreError> {
        let (now_us, sequence, rule) = (cx.now.mono_us, cx.ticket(), rule_of(cx, running, to));
        let until_us = lost_us(cx, running, to);
        let Attempt { resends, lapses, .. } = running.attempt;
        running.attempt = Attempt { rule, until_us, resends, lapses, ..Attempt::default() };
        if rule == Rule::Hedged {
            running.wake_us = now_us + forward_hedge_us(cx, running, to);
            running.attempt.progress = Progress::Sent;
            cx.stats.add("forwards_total", 1);
            return send_forward(cx, running, to, sequence).map(|()| sequence);
        }
        if running.attempt.uses_relays() {
            self.measure_detours(cx, to, running.partition);
        }
        let hop = match self.reach(cx, to) {
            _ if rule == Rule::Free => to,
            Reach::Through(hop) => hop,
            _ if rule == Rule::Ordered => to,
            Reach::Unknown | Reach::Lost => {
                running.wake_us = now_us;
                return Ok(sequence);
            }
        };
        let (way, patience_us) = (Way { peer: to, hop, partition: running.partition }, cx.peers.patience_us(to));
        let sending_us = (running.request.payload_bytes() as u64 >> 20) * MEBIBYTE_US;
        let least_us = (patience_us << lapses) + sending_us.min(running.remaining_us(cx) / 3);
        let lease_us = self.lease_end_us(cx, running, to, now_us + least_us);
        let times = self.clocks.translate(to, now_us).zip(self.clocks.translate(to, lease_us));
        if times.is_none() || lapses > 0 {
            way.ask_clock(cx);
        }
        let times = times.filter(|_| !self.needs_sign_of_life(cx, running, to));
        let (original_us, ends_us) = times.unwrap_or_default();
        running.attempt = Attempt { progress: Progress::Void, hop: Some(hop), original_us, ..running.attempt };
        if times.is_some() {
            let spread_us = if running.needs.is_read() { 0 } else { self.clocks.spread_us(cx, running.partition) };
            running.attempt = Attempt { progress: Progress::Sent, lease_us, spread_us, ..running.attempt };
            cx.stats.add("forwards_total", 1);
        }
        running.wake_us = now_us + patience_us / 2;
        let lease = Lease { ends_us, is_exclusive: running.is_sole() || running.lease.is_exclusive };
        let ticket = with_place(lease.ticket(sequence_of(cx.options, sequence)), expected_place(cx, running, to));
        if way.is_relayed() {
            send_relayed(cx, running, (way, ticket), ends_us, None);
        } else {
            send_forward(cx, running, to, ticket)?;
        }
        Ok(ticket)
    }

    /// Returns true if a pop or a `PFADD` must first check that its owner is alive, by a send that the owner refuses. An unanswered
    /// attempt would have an unknown outcome. The check costs another owner only the round trip that its voucher saves, and any
    /// other node makes it only if the owner is nearby.
    /// `LocalQuorum` allows no second round trip to another zone.
    fn needs_sign_of_life(&self, cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> bool {
        let is_irreversible_addition =
            running.operation().rerun() == Rerun::Irreversible && !running.prefers_first_owner(cx);
        if running.unit.action.is_some()
            || !(running.operation().is_pop() || is_irreversible_addition)
            || running.takes_zone_vouchers(cx, to) && !cx.peers.is_late(to)
        {
            return false;
        }
        let round_trip_us = cx.peers.round_trip_us(to);
        (round_trip_us < HEARD_US || cx.view.is_owner(running.partition, cx.options.me))
            && self.contacts.replied_us.get(&to).is_none_or(|at_us| at_us + HEARD_US + round_trip_us < cx.now.mono_us)
    }

    /// Returns the earliest time from `least_us` on at which the request or its client could leave the owner.
    fn lease_end_us(&self, cx: &RequestContext, running: &InFlightRequest, to: NodeId, least_us: u64) -> u64 {
        let now_us = cx.now.mono_us;
        let leaves_us = if running.attempt.is_bound() {
            let since_us = self.unreached_since_us(cx, to).unwrap_or(now_us);
            (since_us + takeover_us(cx, to)).min(last_chance_us(running).max(since_us + cx.peers.patience_us(to)))
        } else {
            // The patience leaves time for a probe's answer. The renewal and the lag of the clock reading take one more round trip.
            let span_us = cx.peers.patience_us(to) + cx.peers.round_trip_us(to);
            let since_us = if running.attempt.uses_relays() {
                self.unreached_since_us(cx, to)
            } else {
                cx.peers.owed_since_us(to)
            };
            (since_us.unwrap_or(now_us) + span_us).min(running.attempt.until_us)
        };
        leaves_us.max(least_us).min(running.deadline_us).min(running.lease.ends_us).min(now_us + LEASE_MAX_US)
    }

    /// Acts on the state of the owner that a forwarded request awaits.
    pub(in crate::node::coordinator) fn check_attempt(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
        to: NodeId,
    ) -> Step {
        let (now_us, attempt, partition) = (cx.now.mono_us, running.attempt, running.partition);
        if running.is_inquiring() {
            return self.check_inquiry(cx, running);
        } else if attempt.is_reply_lost {
            return self.retry_at_same_owner(cx, running, to);
        }
        cx.peers.expect(to, partition, now_us);
        running.wake_us = now_us + CHECK_US;
        if attempt.uses_relays() && cx.peers.is_late(to) {
            self.contacts.search(to, partition, cx.peers.owed_since_us(to).unwrap_or(now_us), now_us);
        }
        let reach = match attempt.rule {
            Rule::Unrouted => Reach::Lost,
            Rule::Hedged | Rule::Free if !cx.hears(to) || now_us >= attempt.until_us => Reach::Lost,
            Rule::Hedged | Rule::Free => Reach::Through(to),
            Rule::Ordered => {
                self.known_hop(cx, to).filter(|_| now_us < attempt.until_us).map_or(Reach::Lost, Reach::Through)
            }
            Rule::Bound => match self.reach(cx, to) {
                Reach::Unknown if now_us >= last_chance_us(&running) && !cx.hears(to) => Reach::Lost,
                reach => reach,
            },
        };
        match reach {
            Reach::Unknown => {}
            Reach::Lost => {
                if self.contacts.is_dead(to) {
                    running.attempt.lease_us = attempt.lease_us.min(now_us);
                }
                let free_us = running.attempt.lease_us + attempt.spread_us;
                if now_us >= free_us {
                    cx.stats.add("forward_retries_total", 1);
                    let is_plain_write = !running.needs.is_read() && running.unit.action.is_none();
                    if is_plain_write
                        && is_leased(ticket)
                        && attempt.may_have_run()
                        && running.unanswered_forward.is_none()
                    {
                        let abandoned = Abandoned { owner: to, ticket, original_us: attempt.original_us };
                        running.inquiry = Some(Box::new(Inquiry::Possible(abandoned)));
                    }
                    return self.forward_on(cx, running, attempt.may_have_run());
                }
                running.wake_us = running.wake_us.min(free_us);
            }
            Reach::Through(_) if attempt.is_hedged() => self.hedge_forward(cx, ticket, &mut running, to)?,
            Reach::Through(hop) => {
                let sends_again = attempt.hop != Some(hop) || now_us >= attempt.until_us;
                if sends_again && !attempt.may_have_run() {
                    return self.forward_again(cx, running);
                } else if attempt.may_have_run() && !running.cancelled {
                    self.renew(cx, &mut running, (Way { peer: to, hop, partition }, ticket), sends_again);
                }
            }
        }
        running.wake_us = running.wake_us.min(running.deadline_us);
        Ok(Next::Wait(ticket, running))
    }

    /// Extends a lease of which half has passed, or sends a copy of the request with a new lease.
    fn renew(
        &self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
        (way, ticket): (Way, Ticket),
        sends_copy: bool,
    ) {
        let (now_us, attempt) = (cx.now.mono_us, running.attempt);
        let lease_us = self.lease_end_us(cx, running, way.peer, 0).max(attempt.lease_us);
        let span_us = if attempt.is_bound() { takeover_us(cx, way.peer) } else { cx.peers.patience_us(way.peer) };
        let Some(until_us) = self.clocks.translate(way.peer, lease_us) else { return way.ask_clock(cx) };
        if sends_copy {
            send_relayed(cx, running, (way, ticket), until_us, Some(attempt.original_us));
            let until_us = lost_us(cx, running, way.peer);
            running.attempt = Attempt { progress: Progress::Copied, hop: Some(way.hop), lease_us, until_us, ..attempt };
        } else if lease_us > attempt.lease_us && attempt.lease_us <= now_us + span_us / 2 + CHECK_US {
            way.send(cx.out, ForwardingBody::Renew { ticket, until_us });
            running.attempt.lease_us = lease_us;
        }
    }

    /// Sends a read to a second owner if the first is late. A read at `one` keeps to its owner, or it could go backwards.
    fn hedge_forward(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        running: &mut InFlightRequest,
        to: NodeId,
    ) -> Result<(), StoreError> {
        let Stage::Forwarded { tried, .. } = &running.stage else { return Ok(()) };
        if running.attempt.progress == Progress::Copied || !cx.peers.is_late(to) || reads_one_replica(running) {
            return Ok(());
        }
        let mut tried = tried.clone();
        tried.insert(to);
        let next = self.route(cx, running, &tried)?;
        if let Some(next) = next.filter(|next| cx.view.is_owner(running.partition, *next) && cx.hears(*next)) {
            cx.stats.add("forward_hedges_total", 1);
            (running.stage, running.attempt.progress) = (Stage::Forwarded { to: next, tried }, Progress::Copied);
            send_forward(cx, running, next, ticket)?;
        }
        Ok(())
    }

    /// Routes a request again, without skipping the owner of its last attempt.
    fn forward_again(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Step {
        let tried = match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Forwarded { tried, .. } => tried,
            _ => NodeSet::default(),
        };
        if running.cancelled {
            return Ok(Next::Finish(running, Err(RequestError::given_up())));
        } else if running.has_expired(cx) {
            return Ok(running.reject_expired(cx));
        }
        if !running.is_waited_for(cx) {
            running.request.mark_as_retry();
        }
        match self.route(cx, &running, &tried)? {
            Some(to) => self.forward(cx, running, to, tried),
            None => Ok(Next::Begin(running)),
        }
    }

    /// Returns the request if the owner's `response` ends its attempt, and is no mere demand for a lease.
    pub(in crate::node::coordinator) fn end_attempt(
        &mut self,
        cx: &mut RequestContext,
        (from, ticket): (NodeId, Ticket),
        mut running: Box<InFlightRequest>,
        response: &Response,
    ) -> Result<Gate, StoreError> {
        self.contacts.replied_us.insert(from, cx.now.mono_us);
        if running.is_inquiring() {
            return take_inquiry_reply(ticket, running, &response.result);
        }
        let seeks_first_owner = running.attempt.is_bound() && running.lock_id().is_none();
        let attempt = &mut running.attempt;
        let overload = response.overload();
        match &response.result {
            Err(RequestError::Overloaded(Overload::LeaseEnded)) if attempt.resends < RESENDS_MAX => {
                attempt.resends += 1;
                attempt.lapses += u8::from(attempt.may_have_run());
                self.forward_again(cx, running).map(Break)
            }
            // The request is held, and routed again when this node may have learned the new order too.
            Err(RequestError::Overloaded(Overload::PassedOn)) => {
                *attempt = Attempt { rule: Rule::Bound, ..Attempt::default() };
                running.wake_us = running.deadline_us.min(cx.now.mono_us + POLL_MS * 1_000);
                Ok(Break(Next::Wait(ticket, running)))
            }
            // The owner's lane may have refused one copy while the other runs, so the request leaves as if it were unanswered.
            Err(RequestError::Overloaded(_) | RequestError::Stopping { .. } | RequestError::StoreFailed { .. })
                if attempt.progress == Progress::Copied
                    && !running.needs.is_read()
                    && !matches!(overload, Some(Overload::StillWaiting | Overload::AtLimit { .. })) =>
            {
                // A busy first owner keeps the request, and answers its next copy.
                if !(seeks_first_owner && overload.is_some_and(Overload::is_from_busy_owner)) {
                    (attempt.rule, attempt.until_us) = (Rule::Free, cx.now.mono_us);
                }
                Ok(Break(Next::Wait(ticket, running)))
            }
            _ => {
                (attempt.resends, attempt.lapses) = (0, 0);
                Ok(Continue(running))
            }
        }
    }

    /// Handles an owner's report that it has finished the request, and keeps no reply under its ticket. That is normal after a
    /// successful write. If the direct link works, the reply may still arrive.
    pub(super) fn handle_reply_lost(&mut self, cx: &mut RequestContext, way: Way, ticket: Ticket) -> Step {
        let Some(mut running) = unpark_forwarded(cx, way.peer, ticket) else { return Ok(Next::Done) };
        if running.is_inquiring() {
            return self.retry_after_inquiry(cx, running, way.peer);
        } else if way.is_relayed() {
            return self.retry_at_same_owner(cx, running, way.peer);
        }
        running.attempt.is_reply_lost = true;
        running.wake_us = running.deadline_us.min(cx.now.mono_us + OVERTAKEN_US);
        Ok(Next::Wait(ticket, running))
    }

    /// Continues a forwarded request whose link to its owner has broken.
    pub(in crate::node::coordinator) fn lose_link(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
    ) -> Step {
        // The write may have arrived before the link broke, and the owner may apply it until its lease
        // ends. An earlier retry would let the client write a newer value in that time.
        if !running.needs.is_read() || running.attempt.is_bound() {
            running.attempt.until_us = running.attempt.until_us.min(cx.now.mono_us);
            return Ok(Next::Wait(ticket, running));
        }
        self.forward_on(cx, running, true)
    }

    /// Continues a request whose owner keeps no reply under its ticket. A retry there finds the reply by the operation ID.
    fn retry_at_same_owner(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        owner: NodeId,
    ) -> Step {
        if running.lock_id().is_some() && !running.needs.is_read() {
            return self.forward_on(cx, running, true);
        }
        running.note_unanswered(owner);
        self.forward_again(cx, running)
    }
}

/// Returns how long one attempt between this node and a responsive `peer` may take, of the time that is left.
pub(in crate::node::coordinator) fn attempt_us(cx: &RequestContext, peer: NodeId, left_us: u64) -> u64 {
    (left_us / 3).max(3 * cx.peers.patience_us(peer))
}

/// Returns the time at which a request that is sent now counts as lost, although its owner answers probes.
fn lost_us(cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> u64 {
    let sending_us = running.request.payload_bytes() as u64 * TRANSFERS / SLOWEST_BYTES_PER_US;
    let left_us = running.remaining_us(cx);
    cx.now.mono_us + attempt_us(cx, to, left_us).max(sending_us.min(left_us / 4 * 3))
}

/// Returns the time in which the best other owner would answer a forwarded read, which takes two round trips.
fn forward_hedge_us(cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> u64 {
    let others = cx.view.owners(running.partition).filter(|node| ![to, cx.options.me].contains(node));
    let best_us = others.filter(|node| cx.hears(*node)).map(|node| cx.peers.high_us(node)).min();
    best_us.map_or(u64::MAX, |best_us| CHECK_US + 2 * best_us).min(cx.peers.patience_us(to))
}

pub(super) fn send_relayed(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    (way, ticket): (Way, Ticket),
    until_us: u64,
    original_us: Option<u64>,
) {
    let (request, bounds) = (running.for_owner(cx), running.bounded.as_ref().map(|bounded| bounded.bounds.clone()));
    way.send(cx.out, ForwardingBody::Request(Box::new(Relayed { ticket, request, bounds, until_us, original_us })));
    cx.stats.add("relayed_forwards_total", u64::from(way.is_relayed()));
}
