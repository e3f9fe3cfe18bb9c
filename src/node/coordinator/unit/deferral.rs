//! Lets a script continue while its writes replicate, so that all of them share one round trip.
//!
//! A write on a confirmed copy is final unless its expiry is in doubt, so its reply is known as soon as the owner has
//! stored it. The owner sends that reply at once, and keeps the outcome of the replication. The node that runs the
//! script (its *driver*) collects the outcomes with `Settle` before it answers its client. The key's next unit need not
//! wait for them.
//!
//! A reply waits for this node's fsync only if its receipt lists one (`lane::parked`). If any of the writes is durable, the
//! owner therefore fsyncs them all, and says so in the receipt of `Settle`.

use std::collections::BTreeMap;

use crate::data::consistency::Receipt;
use crate::data::op::{Reply, RequestError, Response};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::{Coordinator, RequestContext, push_answer};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// A unit with this many writes in flight waits for the replication of its next write, so that a long script cannot
/// outrun the replication.
const OPEN_MAX: u32 = 64;
/// The most units whose outcomes one shard keeps. At that limit it drops those that no driver has collected within `KEPT_US`.
const UNITS_MAX: usize = 4_096;
const KEPT_US: u64 = 60_000_000;

/// Whether a write may be answered before it is replicated, and whether it has been.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::node::coordinator) enum Deferral {
    #[default]
    Forbidden,
    Allowed,
    /// The driver has the reply.
    Answered,
}

/// The deferred writes of one unit.
#[derive(Default)]
struct Deferred {
    started: u32,
    open: u32,
    failure: Option<RequestError>,
    weakest: Option<Receipt>,
    /// True from the first durable write on. Its fsync also covers the earlier writes.
    is_durable: bool,
    /// The `Settle` request that waits for the open writes, and the number of writes that it expects.
    settling: Option<(Ticket, u32)>,
    active_us: u64,
}

/// The deferred writes of one shard, by unit.
#[derive(Default)]
pub(in crate::node::coordinator) struct DeferredWrites(BTreeMap<u64, Deferred>);

impl Coordinator {
    /// Sends the `reply` of a write that is stored and about to be replicated, if its driver allows that.
    pub(in crate::node::coordinator) fn defer(
        &mut self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
        reply: &Reply,
    ) {
        let may_defer = running.unit.deferral == Deferral::Allowed && running.bounded.is_none();
        let Some(lock_id) = running.lock_id().filter(|_| may_defer) else { return };
        let (units, now_us) = (&mut self.deferred.0, cx.now.mono_us);
        if units.len() >= UNITS_MAX {
            units.retain(|_, deferred| deferred.open > 0 || now_us < deferred.active_us + KEPT_US);
        }
        if units.get(&lock_id.unit).map_or(units.len() >= UNITS_MAX, |deferred| deferred.open >= OPEN_MAX) {
            return;
        }
        let deferred = units.entry(lock_id.unit).or_default();
        (deferred.started, deferred.open, deferred.active_us) = (deferred.started + 1, deferred.open + 1, now_us);
        deferred.is_durable |= running.request.consistency.durable.is_some();
        cx.out.sync_if(deferred.is_durable);
        running.unit.deferral = Deferral::Answered;
        cx.stats.add("deferred_writes_total", 1);
        let receipt = Receipt { acks: Vec::new(), needed: 0, ..running.receipt.clone() };
        push_answer(cx.out, running.origin, running.partition, Response { result: Ok(reply.clone()), receipt });
    }

    /// Records the outcome of a deferred write.
    pub(in crate::node::coordinator) fn finish_deferred(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        result: Result<Reply, RequestError>,
    ) -> Result<(), StoreError> {
        let Some(unit) = running.lock_id().map(|lock_id| lock_id.unit) else { return Ok(()) };
        let Some(deferred) = self.deferred.0.get_mut(&unit) else { return Ok(()) };
        deferred.open = deferred.open.saturating_sub(1);
        deferred.failure = deferred.failure.take().or(result.err());
        deferred.weakest = deferred.weakest.take().into_iter().chain([running.receipt]).min_by_key(Receipt::strength);
        let Some((ticket, writes)) = deferred.settling.filter(|_| deferred.open == 0) else { return Ok(()) };
        self.unpark(ticket).map_or(Ok(()), |settling| self.settle(cx, settling, unit, writes))
    }

    /// Answers a `Settle` request, once the unit has no open write.
    pub(in crate::node::coordinator) fn settle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        unit: u64,
        writes: u32,
    ) -> Result<(), StoreError> {
        let (ticket, waits) = (self.ticket(), cx.options.planted != InjectedBug::DeferredWritesUnawaited);
        if let Some(deferred) = self.deferred.0.get_mut(&unit).filter(|deferred| deferred.open > 0 && waits) {
            deferred.settling = Some((ticket, writes));
            (running.stage, running.wake_us) = (Stage::Settling, running.deadline_us);
            self.park(ticket, running);
            return Ok(());
        }
        let Deferred { started, failure, weakest, is_durable, .. } = self.deferred.0.remove(&unit).unwrap_or_default();
        running.receipt = weakest.unwrap_or(running.receipt);
        if is_durable {
            // The owner of a confirmed copy counts toward the quorum of each write.
            running.receipt.acks.iter_mut().for_each(|ack| ack.fsynced |= ack.node == cx.options.me);
        }
        // This node has restarted, or a reply has not reached the driver.
        let node = || cx.view.name_of(cx.options.me).to_string();
        let unknown = (started != writes).then(|| RequestError::Disconnected { node: node(), mutation: true });
        self.finish(cx, running, failure.or(unknown).map_or(Ok(Reply::Bool(true)), Err))
    }
}
