//! Runs a `SET` that reads nothing without the state of a whole request (a *light write*), while all owners respond.
//!
//! The light writes wait in one queue with one timer. Anything but a plain acknowledgement turns a write into the
//! request that the general path would have at that moment, in the stage `Replicating`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::data::clock::Now;
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::notification::{Notice, Notified};
use crate::data::object::Object;
use crate::data::op::{Key, Reply, Request, RequestError, Response};
use crate::data::provenance::Provenance;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::forwarding::lease::Lease;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::{Owners, Quorum};
use crate::node::coordinator::read::gather::can_skip_read_phase;
use crate::node::coordinator::reply::push_answer;
use crate::node::coordinator::request::{Corrections, InFlightRequest, Payload, Replicating, Stage, fallback_after_us};
use crate::node::coordinator::store::{encode_for_batch, send_to_owner};
use crate::node::coordinator::waiting::{Stall, Waiting};
use crate::node::coordinator::{AWAITED_US, Origin, ack, missing, owners};
use crate::node::effects::Effects;
use crate::node::health::Health;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::RequestTicket;
use crate::node::shortcuts::Shortcut;
use crate::node::types::events::notices;
use crate::node::types::facts::Facts;
use crate::node::types::generation::basis;
use crate::node::types::mutations::Mutations;
use crate::node::types::needs::Needs;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Counted, Kept, Refusal, Ticket};

/// A write stays light for at most this long.
const LIGHT_US: u64 = AWAITED_US;
/// The reply to every `SET` without a condition.
const STORED: Reply = Reply::Bool(true);

struct LightWrite {
    ticket: Ticket,
    origin: Origin,
    request: Request,
    partition: Partition,
    delta: Arc<Delta>,
    /// The owners, the client's zone, the epoch and the layout's version when the write began.
    owners: Owners,
    zone: u16,
    epoch: u64,
    layout: u64,
    /// The other owners that have stored the write, each with the incarnation in its empty report.
    stored: SmallVec<[(NodeId, Option<Incarnation>); 2]>,
    started_us: u64,
    abandoned_us: u64,
    lease: Lease,
    /// The time that a stall of this node has taken from the write.
    stalled_us: u64,
    cancelled: bool,
}

impl LightWrite {
    fn quorum(&self) -> Quorum {
        Quorum::write(&self.request.consistency, self.owners.clone(), self.zone)
    }

    fn acks(&self, cx: &RequestContext) -> NodeMap<Ack> {
        let nodes = self.stored.iter().map(|(node, _)| *node).chain([cx.options.me]);
        nodes.map(|node| (node, ack(cx, node, None, false))).collect()
    }

    fn notices(&self, notified: Notified) -> Vec<Notice> {
        let Request { key, op, .. } = &self.request;
        notices(notified, key, op.operation(), &STORED, Some(&*self.delta))
    }

    /// Answers the write and returns true if it has met its quorum.
    fn try_answer(&self, cx: &mut RequestContext) -> bool {
        let (quorum, acks) = (self.quorum(), self.acks(cx));
        if !quorum.met(&acks) {
            return false;
        }
        let took_us = cx.now.mono_us.saturating_sub(self.started_us);
        let mut receipt =
            Receipt { coordinator: Some(cx.options.me), layout: self.layout, took_us, ..Receipt::default() };
        quorum.summarize(&acks, &mut receipt);
        receipt.missing = missing(cx.view, self.partition, &receipt.acks);
        push_answer(cx.out, self.origin, self.partition, Response { result: Ok(STORED), receipt });
        if cx.view.notified().is_on() {
            cx.out.notices.extend(self.notices(cx.view.notified()));
        }
        true
    }
}

/// The light writes, in the order of their tickets and so of their start.
#[derive(Default)]
pub(in crate::node::coordinator) struct LightWrites(VecDeque<LightWrite>);

impl LightWrites {
    pub fn count_for(&self, key: &Key) -> usize {
        self.0.iter().filter(|write| write.request.key == *key).count()
    }
}

impl Waiting for LightWrites {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn keys(&self) -> Vec<(Origin, &Key)> {
        self.0.iter().map(|write| (write.origin, &write.request.key)).collect()
    }

    #[inline]
    fn due_us(&self) -> Option<u64> {
        self.0.front().map(|write| write.started_us + LIGHT_US)
    }

    fn has_any_before(&self, epoch: u64) -> bool {
        self.0.iter().any(|write| write.epoch < epoch)
    }

    fn expect_answers(&self, peers: &mut Health, _: &View, me: NodeId, until_us: u64) {
        for write in self.0.iter().take_while(|write| write.started_us <= until_us) {
            let is_awaited = |node: &NodeId| *node != me && write.stored.iter().all(|(other, _)| other != node);
            for node in write.owners.iter().map(|(node, _)| *node).filter(is_awaited) {
                peers.expect(node, write.partition, write.started_us);
            }
        }
    }

    fn cancel(&mut self, tickets: &BTreeSet<RequestTicket>) {
        for write in &mut self.0 {
            write.cancelled |= matches!(&write.origin, Origin::Door { ticket, .. } if tickets.contains(ticket));
        }
    }

    fn postpone(&mut self, stall: Stall, _: &Health) {
        self.0.iter_mut().for_each(|write| write.stalled_us = write.stalled_us.max(stall.lost_us));
    }

    fn fail_all(&mut self, _: &View, out: &mut Effects, _: Now, error: &dyn Fn(bool) -> RequestError) {
        for write in self.0.drain(..) {
            let response = Response { result: Err(error(true)), receipt: Receipt::default() };
            push_answer(out, write.origin, write.partition, response);
        }
    }
}

/// Stores and sends the first attempt of a `SET` without a session token, fallback level or voucher. Returns the request if it
/// must take the general path instead. Its sender waits until `abandoned_us`.
pub(in crate::node::coordinator) fn write_lightly(
    cx: &mut RequestContext,
    (origin, partition): (Origin, Partition),
    (request, needs): (Request, Needs),
    (abandoned_us, lease): (u64, Lease),
) -> Result<Option<Request>, StoreError> {
    let (me, consistency, started_us) = (cx.options.me, request.consistency, cx.now.mono_us);
    let remaining_us = request.timeout_us.min(cx.options.settle_us).min(abandoned_us - started_us);
    let is_light = consistency.durable.is_none()
        && consistency.zones <= 1
        && !lease.has_ended(cx)
        // A strict write that may be retried reads before it takes its timestamp.
        && (!consistency.owners_only || matches!(origin, Origin::Door { sole: true, .. }))
        && fallback_after_us(cx, remaining_us) >= LIGHT_US
        && is_healthy(cx, partition)
        && can_skip_read_phase(cx, partition, &request, needs)?
        && cx.replica.shortcuts.allows(Shortcut::LightWrite);
    if !is_light {
        return Ok(Some(request));
    }
    let zone = cx.view.zone_of(if let Origin::Peer { node, .. } = origin { node } else { me });
    let owners = owners(cx.view, partition);
    let is_checked = usize::from(Quorum::write(&consistency, owners.clone(), zone).least()) * 2 > owners.len();
    let Some(delta) = plan(cx, partition, &request, is_checked)? else { return Ok(Some(request)) };
    cx.replica.apply_delta(cx.overlay, cx.now, &delta, true)?;
    if matches!(origin, Origin::Door { .. }) {
        cx.stats.add("writes_total", 1);
        cx.level_counts.add_level(consistency.write);
    }
    let (ticket, delta) = (cx.ticket(), Arc::new(delta));
    let encoded = encode_for_batch(cx, &delta);
    for (node, _) in owners.iter().filter(|(node, _)| *node != me) {
        send_to_owner(cx.out, (*node, partition, ticket), &delta, encoded.as_ref(), false);
    }
    let write = LightWrite {
        ticket,
        origin,
        request,
        partition,
        delta,
        owners,
        zone,
        epoch: cx.view.epoch(),
        layout: cx.view.layout.version,
        stored: SmallVec::new(),
        started_us,
        abandoned_us,
        lease,
        stalled_us: 0,
        cancelled: false,
    };
    if !write.try_answer(cx) {
        cx.light_writes.0.push_back(write);
    }
    Ok(None)
}

/// Returns true if this node owns the partition in a stable layout, and expects every owner to store a write.
fn is_healthy(cx: &RequestContext, partition: Partition) -> bool {
    cx.view.phase().is_none()
        && cx.view.is_owner(partition, cx.options.me)
        && cx.view.owners(partition).all(|owner| cx.hears(owner))
        && cx.replica.incarnation != Incarnation::SERIAL
        && !cx.replica.is_replaying(partition)
}

/// Counts an acknowledgement for a light write. Returns false if the general path must handle it. `is_free` is true
/// for a key that no transaction or script holds or awaits.
#[inline]
pub(in crate::node::coordinator) fn take_light_ack(
    cx: &mut RequestContext,
    from: NodeId,
    ticket: Ticket,
    result: &Result<Kept, Refusal>,
    is_free: impl Fn(&Key) -> bool,
) -> bool {
    let queue = &mut cx.light_writes.0;
    let Ok(at) = queue.binary_search_by_key(&ticket, |write| write.ticket) else { return false };
    let Some(mut write) = queue.remove(at) else { return false };
    // A transaction or script that has asked for the key since waits for the end of this write.
    if let Ok(Kept { fsynced: false, newer: None, strays: None, counted }) = result
        && counted.as_ref().is_none_or(Counted::is_nothing)
        && is_free(&write.request.key)
    {
        if write.stored.iter().all(|(node, _)| *node != from) {
            write.stored.push((from, counted.as_ref().map(|counted| counted.incarnation)));
        }
        if !write.try_answer(cx) {
            cx.light_writes.0.insert(at, write);
        }
        return true;
    }
    promote(cx, write);
    false
}

/// Turns the light writes whose timer is due at `due_us` into ordinary requests.
pub(in crate::node::coordinator) fn promote_light_writes(cx: &mut RequestContext, due_us: u64) {
    while cx.light_writes.due_us().is_some_and(|at_us| at_us <= due_us)
        && let Some(write) = cx.light_writes.0.pop_front()
    {
        promote(cx, write);
    }
}

fn promote(cx: &mut RequestContext, write: LightWrite) {
    let mut replicating =
        Replicating::new(write.quorum(), Payload::Delta(write.delta.clone()), STORED, Corrections::default(), false);
    let acks = write.acks(cx);
    let awaited = write.owners.iter().filter(|(node, _)| !acks.contains(*node));
    replicating.pending.extend(awaited.map(|(node, _)| (*node, None)));
    replicating.acks = acks;
    let notices = write.notices(cx.view.notified());
    let LightWrite { origin, partition, started_us, request, .. } = write;
    let needs = request.op.operation().needs();
    let mut running = InFlightRequest::new(cx, (origin, partition, started_us), request, None, needs);
    (running.abandoned_us, running.lease, running.cancelled) = (write.abandoned_us, write.lease, write.cancelled);
    (running.epoch, running.receipt.layout, running.notices) = (write.epoch, write.layout, notices);
    (running.receipt.needed, running.unit.has_started) = (replicating.quorum.needed(), true);
    for incarnation in write.stored.iter().filter_map(|(_, incarnation)| *incarnation) {
        replicating.corrections.counts.hear(Counted::nothing(incarnation));
    }
    let wait_us = fallback_after_us(cx, running.deadline_us.min(running.abandoned_us) - started_us);
    let spare_us = started_us.saturating_add(cx.options.settle_us) - running.deadline_us;
    let more_us = if running.is_sole() { write.stalled_us.min(spare_us) } else { 0 };
    running.deadline_us += more_us;
    running.asked_us = started_us + more_us;
    running.wake_us = running.asked_us + wait_us;
    running.stage = Stage::Replicating(replicating);
    cx.requests.park(write.ticket, running, cx.peers);
}

/// Plans a `SET` as the general path does when it has read no row. `is_checked` is true if a majority will check the write.
fn plan(
    cx: &mut RequestContext,
    partition: Partition,
    request: &Request,
    is_checked: bool,
) -> Result<Option<Delta>, StoreError> {
    let (nothing, wall_ms, planted) = (Object::default(), cx.now.wall_ms, cx.options.planted);
    let state = cx.replica.state(cx.overlay, partition)?;
    let (above, lags) = (state.newest, state.behind || !is_checked);
    let Request { ref key, ref op, op_id, remember, mixes, .. } = *request;
    let facts = Facts {
        key,
        object: &nothing,
        others: &nothing,
        beside: None,
        joins: None,
        owner: true,
        lags,
        is_short: false,
        next: None,
        mixes,
        wall_ms,
        siblings_max: cx.options.siblings_max,
        op_id,
        fresh: true,
        counts_alone: false,
        counts_on: false,
        planted,
    };
    let mut delta = cx.replica.build_delta(cx.overlay, cx.now, key, op_id, remember, above, |dots| {
        let mut out = Mutations::new(dots);
        if op.operation().plan(&mut out, &facts) == Ok(STORED) { out.list } else { Vec::new() }
    })?;
    Provenance::at(if planted == InjectedBug::ExpiryTakesLaterWrites { 0 } else { wall_ms })
        .record(&mut delta.mutations);
    delta.basis = Some(basis(&facts, &delta));
    Ok((!delta.mutations.is_empty()).then_some(delta))
}
