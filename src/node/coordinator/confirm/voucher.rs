//! Lets an owner that forwards a write to the first owner serve as the other half of its quorum, in both directions.
//!
//! The forwarding owner sends its causal context along (a *voucher*), so the first owner need not ask for a confirmation. The
//! first owner sends its reply ahead of the write, and the forwarding owner passes that reply on once it has stored the write. For
//! example, an `LPOP` that n2 forwards to n1 then takes one round trip, and not three.
//!
//! A voucher cannot show whether its sender has since retried the write elsewhere, so it is valid only under an exclusive
//! lease, or while it is provably recent. That proof compares no clocks of different nodes. A voucher that contains a dot which the first
//! owner made 30 ms ago is at most 30 ms old.

use std::collections::{BTreeMap, VecDeque};

use super::confirmation::may_confirm;
use super::{Confirmer, OwnerReply};
use crate::data::consistency::Receipt;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::{Reply, Response};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::waiting::Waiting;
use crate::node::coordinator::{AWAITED_US, Origin, ack, missing, write_quorum};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::levels::{EarlyReply, LevelBody};
use crate::wire::message::Ticket;

/// Without an exclusive lease, a voucher is valid for this long, or for a quarter of its request's timeout if that is less.
/// No client retries that soon.
const YOUNG_US: u64 = 2 * AWAITED_US;
/// The least time between two remembered dots of a partition.
const SPACING_US: u64 = 5_000;
/// The encoded size of the largest small reply: a value of 4 KiB with its framing.
const SMALL_BYTES_MAX: usize = (4 << 10) + 64;

/// The state of one shard as the receiver and as the sender of vouchers.
#[derive(Default)]
pub(in crate::node::coordinator) struct Vouchers {
    /// Some dots of this node's recent confirmed or forwarded writes, oldest first, each with the time at which it was made.
    recent: BTreeMap<Partition, VecDeque<(Dot, u64)>>,
    /// The early replies whose writes have not arrived, by the last dot of the write.
    early: BTreeMap<(Partition, Dot), (NodeId, EarlyReply)>,
}

impl Vouchers {
    /// Returns true if `seen` was certainly taken so recently that the sender of `running` still waits for it. The voucher of a
    /// bundle is younger than its probe, which has arrived at `probed_us`.
    pub fn is_young(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        seen: &Context,
        probed_us: Option<u64>,
    ) -> bool {
        if running.lease.is_exclusive {
            return !running.lease.has_ended(cx);
        }
        let since_us = cx.now.mono_us.saturating_sub(YOUNG_US.min(running.request.timeout_us / 4));
        let mut recent = self.recent.get(&running.partition).into_iter().flatten();
        recent
            .find(|(_, at_us)| *at_us > since_us)
            .is_some_and(|(dot, _)| seen.greatest(dot.incarnation) >= dot.counter)
            || probed_us.is_some_and(|at_us| at_us > since_us)
            || cx.options.planted == InjectedBug::OldVouchersTrusted
    }

    fn remember(&mut self, partition: Partition, dot: Dot, now_us: u64) {
        let recent = self.recent.entry(partition).or_default();
        recent.drain(..recent.partition_point(|(_, at_us)| at_us + YOUNG_US <= now_us));
        if recent.back().is_none_or(|(_, at_us)| at_us + SPACING_US <= now_us) {
            recent.push_back((dot, now_us));
        }
    }
}

impl InFlightRequest {
    /// Returns true for a write outside any transaction, script or session.
    pub(super) fn takes_voucher(&self) -> bool {
        !self.needs.is_read() && self.unit.action.is_none() && self.bounded.is_none()
    }

    /// Returns the context that goes along with this request, if this node could give it in answer to a question.
    pub(in crate::node::coordinator) fn voucher(&self, cx: &mut RequestContext) -> Result<Option<Context>, StoreError> {
        if self.takes_voucher() || self.bundle().is_some() { self.own_context(cx) } else { Ok(None) }
    }

    pub(super) fn own_context(&self, cx: &mut RequestContext) -> Result<Option<Context>, StoreError> {
        let may_vouch = self.request.is_first_attempt()
            && self.undecided.is_none()
            && may_confirm(cx, self.partition)?
            && !self.request.op_id.is_some_and(|op_id| cx.replica.knows_recent(op_id));
        Ok(cx.replica.loaded(self.partition).filter(|_| may_vouch).map(|state| state.seen.clone()))
    }
}

/// Returns true for a reply that may be sent twice, or be kept for a copy of its request.
pub(in crate::node::coordinator) fn is_small(reply: &Reply) -> bool {
    codec::encoded_len(reply) <= SMALL_BYTES_MAX
}

impl Confirmer {
    /// Notes a write that is stored here. If it is confirmed, and its sender's copy will complete the quorum, sends its reply ahead.
    pub(in crate::node::coordinator) fn answer_early(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        delta: &Delta,
        reply: &Reply,
    ) {
        if running.confirmed.is_none() && !(running.is_forwarded() && running.takes_voucher()) {
            return;
        }
        let (Some(first), Some(last)) = (delta.mutations.first(), delta.mutations.last()) else { return };
        let partition = running.partition;
        self.vouchers.remember(partition, first.dot, cx.now.mono_us);
        let Origin::Peer { node, ticket } = running.origin else { return };
        // A durable write waits for the sender's fsync, which its plain acknowledgement would not show.
        let may_answer = running.confirmed.is_some()
            && !running.may_reply_to_zone()
            && running.takes_voucher()
            && running.request.consistency.durable.is_none()
            && is_small(reply);
        if !may_answer || !cx.view.is_owner(partition, node) {
            return;
        }
        let both = [cx.options.me, node].map(|node| (node, ack(cx, node, None, false))).into_iter().collect();
        let quorum = write_quorum(cx, running);
        if quorum.met(&both) {
            let (needed, acks) = quorum.summary(&both);
            let (missing, took_us) = (missing(cx.view, partition, &acks), cx.now.mono_us - running.started_us);
            let receipt = Receipt { needed, acks, missing, took_us, ..running.receipt.clone() };
            let response = Box::new(Response { result: Ok(reply.clone()), receipt });
            let early = EarlyReply { ticket, response, first: first.dot.counter, last: last.dot };
            cx.out.send_level(node, partition, LevelBody::EarlyReply(early));
        }
    }

    /// Returns an early reply if this replica has its write, and otherwise keeps it. The ordinary reply follows in any case.
    pub(in crate::node::coordinator) fn take_early_reply(
        &mut self,
        cx: &mut RequestContext,
        (from, partition): (NodeId, Partition),
        early: EarlyReply,
    ) -> Result<Option<OwnerReply>, StoreError> {
        // The reply's quorum counts this replica.
        if cx.replica.is_replaying(partition) {
            return Ok(None);
        }
        let write = Interval { incarnation: early.last.incarnation, first: early.first, last: early.last.counter };
        if cx.replica.state(cx.overlay, partition)?.seen.missing_in(write).next().is_none()
            || cx.options.planted == InjectedBug::EarlyRepliesUnchecked
        {
            return Ok(Some(OwnerReply { from, ticket: early.ticket, response: *early.response }));
        }
        let waits =
            |ticket: &Ticket| cx.requests.get(ticket).is_some_and(|it| matches!(it.stage, Stage::Forwarded { .. }));
        if self.vouchers.early.len() > 2 * cx.requests.count() {
            self.vouchers.early.retain(|_, (_, early)| waits(&early.ticket));
        }
        if waits(&early.ticket) {
            self.vouchers.early.insert((partition, early.last), (from, early));
        }
        Ok(None)
    }

    /// Removes and returns the early reply that waits for `delta`, with its sender.
    #[inline]
    pub(crate) fn early_reply_to(&mut self, partition: Partition, delta: &Delta) -> Option<(NodeId, EarlyReply)> {
        self.vouchers.early.remove(&(partition, delta.mutations.last()?.dot))
    }
}
