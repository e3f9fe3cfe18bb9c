//! Admits a request: decodes and validates it, drops duplicates, and starts it here or forwards it.

use std::sync::Arc;

use super::Lifecycle;
use crate::data::consistency::{Level, Receipt};
use crate::data::context::Context;
use crate::data::failure::Overload;
use crate::data::id::Partition;
use crate::data::op::{Request, RequestError, Response};
use crate::data::unit::Action;
use crate::node::coordinator::confirm::bounds::Bounded;
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::confirm::light_read::AfterRound;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::not_in_layout;
use crate::node::coordinator::forwarding::attempt::attempt_us;
use crate::node::coordinator::forwarding::client::{releases_client, responsive_minority};
use crate::node::coordinator::forwarding::lease::{Lease, is_leased, is_void};
use crate::node::coordinator::lower_level::{LowerLevel, offer_lower_level};
use crate::node::coordinator::next::{Next, Step, pass};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::read::level::Breadth;
use crate::node::coordinator::reply::push_answer;
use crate::node::coordinator::request::{
    ExtraRead, InFlightRequest, Paging, Provisional, Stage, Timestamping, orders_writes,
};
use crate::node::coordinator::retry::attempts::Earlier;
use crate::node::coordinator::unit::lock::UnitRole;
use crate::node::coordinator::waiting::Waiting;
use crate::node::coordinator::write::light_write::write_lightly;
use crate::node::coordinator::{Origin, write_quorum};
use crate::node::io::ShardOptions;
use crate::node::types::needs::{Handling, Needs};
use crate::wire::levels::Bounds;

/// A request whose operation ID is older than this is treated as a retry, even if it is marked as never sent before: it
/// may have waited in a queue or on a stalled node while another coordinator ran it. The value is shorter than any
/// retry interval. Half of the request's timeout is used if that is less. An exclusive lease replaces this limit.
const FRESH_MAX_MS: u64 = 200;

/// What arrives with a request.
pub(crate) enum Attachment {
    None,
    /// The client's session token or maximum age.
    Bounds(Bounds),
    /// The client's fallback level, and its bounds if it has any.
    Fallback(Level, Option<Bounds>),
    /// The causal context of the owner that has forwarded the request.
    Voucher(Context),
    /// The request is a read that has already waited in a round.
    AfterRound(AfterRound),
}

impl InFlightRequest {
    /// Returns a first attempt without bounds. `needs` is that of the request's operation.
    #[inline]
    pub(in crate::node::coordinator) fn new(
        cx: &RequestContext,
        (origin, partition, started_us): (Origin, Partition, u64),
        request: Request,
        action: Option<Box<Action>>,
        mut needs: Needs,
    ) -> Box<Self> {
        if let Some(Action::Bundle(bundle)) = action.as_deref() {
            needs.access = bundle.access();
        }
        // A transaction or script acts on an increment's result, which must include increments that this replica missed.
        let numeric_recheck = action.is_some() && needs.handling == Handling::Increments;
        Box::new(Self {
            origin,
            partition,
            epoch: cx.view.epoch(),
            started_us,
            // Garbage collection assumes that no request lives longer than `settle_us`.
            deadline_us: started_us.saturating_add(request.timeout_us.min(cx.options.settle_us)),
            abandoned_us: u64::MAX,
            lease: Lease::NONE,
            attempt: Default::default(),
            wake_us: 0,
            asked_us: cx.now.mono_us,
            receipt: Receipt { coordinator: Some(cx.options.me), layout: cx.view.layout.version, ..Receipt::default() },
            holds_key_lock: false,
            skips_key_lock: false,
            has_reread_for_lock: false,
            skips_digests: false,
            skip_local_apply: false,
            unanswered_forward: None,
            inquiry: None,
            earlier: Earlier::None,
            breadth: Breadth::ReadLevel,
            uncounted: Vec::new(),
            cancelled: false,
            timestamping: Timestamping::default(),
            paging: Paging::default(),
            extra_read: ExtraRead { numeric_recheck, ..ExtraRead::default() },
            provisional: Provisional::default(),

            unit: UnitRole::new(action),
            confirmation: Confirmation::Unasked,
            confirmed: None,
            bounded: None,
            undecided: None,
            first_reply: None,
            popped: Vec::new(),
            notices: Vec::new(),
            lower_level: LowerLevel::None,
            stage: Stage::Starting,
            request,
            needs,
        })
    }
}

impl Lifecycle {
    /// Admits a new request, and decides which node coordinates it.
    pub(super) fn admit(
        &mut self,
        cx: &mut RequestContext,
        origin: Origin,
        mut request: Request,
        attachment: Attachment,
        undecided: Option<u64>,
    ) -> Step {
        let partition = cx.view.partition_of(&request.key.bytes);
        if let Origin::Peer { node, ticket } = origin {
            if is_void(ticket) {
                let refusal = Response { result: Err(Overload::LeaseEnded.into()), receipt: Receipt::default() };
                push_answer(cx.out, origin, partition, refusal);
                return Ok(Next::Done);
            }
            let runs_once =
                (request.op_id.is_some() || is_leased(ticket)) && !matches!(attachment, Attachment::AfterRound(_));
            if runs_once && !self.forwarder.is_first((node, ticket, request.op_id), cx.now.mono_us) {
                return Ok(Next::Done);
            }
        }
        cx.replica.began_ms.get_or_insert(cx.now.wall_ms);
        let (started_us, epoch) = match &attachment {
            Attachment::AfterRound(after) => (after.started_us, after.epoch),
            _ => (cx.now.mono_us, cx.view.epoch()),
        };
        // The coordinator changes its copy of the action, and forwards the request with the original.
        let action = request.action.as_deref().cloned().map(Box::new);
        let lease = self.forwarder.first_lease(cx, origin, partition);
        let minority = if lease.is_from_client(origin) { responsive_minority(cx, partition) } else { None };
        let remaining_us = match origin {
            // The request should leave its sender time for another owner, unless it can go to no other.
            Origin::Peer { node, ticket } if action.as_deref().and_then(Action::lock_id).is_none() => {
                let leased_us = if is_leased(ticket) { lease.ends_us.saturating_sub(cx.now.mono_us) } else { 0 };
                Some(attempt_us(cx, node, request.timeout_us).max(leased_us))
            }
            _ => None,
        };
        let needs = request.op.operation().needs();
        let admission = self.check_admission(cx, &request);
        let is_plain = matches!(attachment, Attachment::None)
            && action.is_none()
            && undecided.is_none()
            && minority.is_none()
            && admission.is_ok()
            && cx.view.absent_holders(partition).next().is_none()
            && self.units.is_free(&request.key);
        let may_forward = needs.reads_at_first_owner(request.consistency.read)
            && !matches!(origin, Origin::Peer { .. })
            && cx.view.coordinators(partition).next() != Some(cx.options.me);
        if needs.is_read() && !needs.seeks_confirmation() && !may_forward && is_plain {
            let left_us = request.timeout_us.min(cx.options.settle_us).min(remaining_us.unwrap_or(u64::MAX));
            let Some(read) = self.confirmer.read_lightly(cx, (origin, partition), request, left_us)? else {
                return Ok(Next::Done);
            };
            request = read;
        }
        let (bounds, fallback, confirmation) = match attachment {
            Attachment::None => (None, None, Confirmation::Unasked),
            Attachment::Bounds(bounds) => (Some(bounds), None, Confirmation::Unasked),
            Attachment::Fallback(level, bounds) => (bounds, Some(level), Confirmation::Unasked),
            Attachment::AfterRound(after) => (None, None, after.confirmation),
            Attachment::Voucher(seen) => (None, None, Confirmation::Vouched(Arc::new(seen))),
        };
        let earlier = match request.take_unknown_attempt() {
            true => Earlier::Unanswered,
            false if request.is_first_attempt() => Earlier::None,
            false => Earlier::Possible,
        };
        // A request that cannot be retried elsewhere stays a first attempt however long it was queued. Otherwise an
        // overloaded node would search for earlier attempts of every queued request, and fall further behind.
        let fresh_ms = FRESH_MAX_MS.min(request.timeout_us / 2_000);
        let may_stay_first = matches!(origin, Origin::Door { sole: true, .. })
            || lease.is_exclusive
            || request.op_id.is_none_or(|op_id| op_id.wall_ms().abs_diff(cx.now.wall_ms) <= fresh_ms);
        if !may_stay_first {
            request.mark_as_retry();
        }
        let abandoned_us = remaining_us.map_or(u64::MAX, |remaining_us| cx.now.mono_us + remaining_us);
        if is_plain
            && earlier == Earlier::None
            && needs.replaces()
            && !needs.has_pre_read()
            && (self.forwarder.leads(cx, partition) || !orders_writes(cx, request.consistency.write))
        {
            let Some(write) = write_lightly(cx, (origin, partition), (request, needs), (abandoned_us, lease))? else {
                return Ok(Next::Done);
            };
            request = write;
        }
        let bounded = bounds.map(|bounds| Bounded::new(bounds, undecided));
        let mut running = InFlightRequest::new(cx, (origin, partition, started_us), request, action, needs);
        running.epoch = epoch;
        (running.abandoned_us, running.lease) = (abandoned_us, lease);
        (running.earlier, running.confirmation) = (earlier, confirmation);
        (running.bounded, running.undecided) = (bounded, undecided);
        // Only the node that received the request from the client counts it.
        if matches!(origin, Origin::Door { .. }) && running.is_command() {
            cx.stats.add(if needs.is_read() { "reads_total" } else { "writes_total" }, 1);
            cx.level_counts.add(&running);
        }
        if let Err(error) = admission {
            return Ok(Next::Finish(running, Err(error)));
        }
        if running.bounded.is_some()
            && let Err(error) = running.check_bounds(cx)
        {
            return Ok(Next::Finish(running, Err(error)));
        }
        if let Some(level) = fallback
            && let Err(error) = offer_lower_level(cx, &mut running, level)
        {
            return Ok(Next::Finish(running, Err(error)));
        }
        if let Err(error) = running.check_absent_holders(cx) {
            return Ok(Next::Finish(running, Err(error)));
        }
        if running.is_forwarded() && running.has_expired(cx) || lease.has_ended(cx) {
            return Ok(running.reject_expired(cx));
        }
        if let Some(got) = minority.filter(|_| releases_client(cx, &running)) {
            let unheard = cx.view.owners(partition).filter(|node| !cx.hears(*node));
            let missing = unheard.map(|node| cx.view.name_of(node).to_owned()).collect();
            let needed = write_quorum(cx, &running).least();
            return Ok(Next::Finish(running, Err(RequestError::Timeout { needed, got, missing, mutation: false })));
        }
        if !running.is_forwarded()
            && let Some(to) = self.forwarder.route(cx, &running, &NodeSet::default())?
        {
            return self.forwarder.forward_first(cx, running, to);
        }
        Ok(Next::Begin(pass!(self.confirmer.pass_zone_vouchers(cx, running))))
    }

    pub(super) fn check_admission(&self, cx: &RequestContext, request: &Request) -> Result<(), RequestError> {
        let options = cx.options;
        // A peer can forward a request to an emptied node, which would count the replicas of a guessed layout.
        if !cx.view.takes_requests(options.me) || !cx.view.is_founded() {
            return Err(not_in_layout(cx.view, options.me));
        }
        let size = request.key.bytes.len() as u64;
        if size > options.key_size_max {
            return Err(RequestError::KeyTooLarge { size, limit: options.key_size_max });
        }
        request.check_form()?;
        request.op.operation().check(options)?;
        request.consistency.check_zones(cx.view.zone_names().len()).map_err(RequestError::BadConsistency)?;
        request.consistency.check(cx.view.layout.replicas).map_err(RequestError::BadConsistency)?;
        check_op_id(options, request, cx.now.wall_ms)?;
        // The other owners may have dropped the IDs before this node's watermark, even if its clock has since been set back.
        let promised =
            || cx.replica.loaded(cx.view.partition_of(&request.key.bytes)).map(|state| state.promised.wall_ms());
        if !request.is_first_attempt() && request.remember {
            check_op_id(options, request, promised().unwrap_or(0).max(cx.now.wall_ms))?;
        }
        let under_way = cx.requests.count() + cx.light_writes.count() + self.confirmer.rounds().count();
        if under_way >= options.requests_max {
            return Err(Overload::AtLimit { requests: under_way as u64 }.into());
        }
        Ok(())
    }
}

/// Rejects an operation ID that is outside the deduplication window, because no replica remembers its outcome.
pub(crate) fn check_op_id(options: &ShardOptions, request: &Request, wall_ms: u64) -> Result<(), RequestError> {
    match request.op_id.filter(|_| request.remember) {
        // An ID from the far future is rejected too; it would be stored until its time came.
        Some(op_id) if op_id.wall_ms().abs_diff(wall_ms) > options.op_id_window_ms => {
            Err(RequestError::OpIdExpired { window_ms: options.op_id_window_ms })
        }
        _ => Ok(()),
    }
}
