//! Decides whether an addition, such as `INCR` or `SADD`, may compute its reply from the local copy alone.
//!
//! The first owner coordinates all majority writes, so its copy is normally the newest. After a restart, a stall or the loss of a
//! peer, another owner may have done so. The copy is then *in doubt*, and an addition first confirms it or reads the other owners.

use std::collections::BTreeSet;

use super::Confirmer;
use super::confirmation::Confirmation;
use crate::data::id::Partition;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::storage::StoreError;

/// Within this many rounds after an interruption, anti-entropy has found out which partitions lack writes.
const ROUNDS: u64 = 3;

/// The latest event during which another owner may have coordinated this shard's keys.
#[derive(Default)]
pub(in crate::node::coordinator) struct Interruption {
    at_us: Option<u64>,
    /// The partitions whose copies a majority has confirmed since.
    confirmed: BTreeSet<Partition>,
}

impl InFlightRequest {
    /// Returns true for the first attempt of a majority addition at one of several owners. A retry asks the other owners in any case.
    ///
    /// Within a transaction or script, an overwrite counts too, and so does a write at a fallback node. A coordinator that can send
    /// but not receive would otherwise replicate the write, fail, and leave that part of the unit applied.
    #[inline]
    pub(in crate::node::coordinator) fn may_doubt_copy(&self, cx: &RequestContext) -> bool {
        self.is_ordered_write(cx)
            && !self.needs.has_pre_read()
            && (!self.needs.replaces() || self.unit.action.is_some())
            && self.request.is_first_attempt()
            && (cx.view.is_owner(self.partition, cx.options.me) || self.unit.action.is_some())
            && cx.view.owner_count() > 1
    }
}

impl Confirmer {
    /// Puts all copies in doubt.
    pub(crate) fn note_interruption(&mut self, now_us: u64) {
        self.interruption = Interruption { at_us: Some(now_us), confirmed: BTreeSet::new() };
    }

    /// Ends the doubt about a partition if the request has doubted its copy, and has had it confirmed.
    pub(super) fn note_confirmation(&mut self, running: &InFlightRequest) {
        let is_confirmed = running.confirmed.as_ref().is_some_and(|confirmed| confirmed.is_for_one_write());
        if running.extra_read.doubts_copy && is_confirmed && self.interruption.at_us <= Some(running.started_us) {
            self.interruption.confirmed.insert(running.partition);
        }
    }

    /// Returns true if an addition's reply could otherwise come from an old copy.
    #[inline]
    pub(in crate::node::coordinator) fn doubts_copy(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
    ) -> Result<bool, StoreError> {
        let (partition, view, me) = (running.partition, cx.view, cx.options.me);
        if !running.may_doubt_copy(cx) {
            return Ok(false);
        }
        // A transaction or script acts on the reply, so it also allows for an interruption that this node has not noticed.
        let mut earlier = view.coordinators(partition).take_while(|owner| *owner != me);
        if running.unit.action.is_some() || earlier.any(|owner| cx.hears(owner)) {
            return Ok(true);
        }
        let (Interruption { at_us, confirmed }, state) = (&self.interruption, cx.replica.state(cx.overlay, partition)?);
        let is_recent = at_us.is_some_and(|at_us| cx.now.mono_us < at_us + ROUNDS * cx.options.exchange_interval_us);
        Ok((is_recent || state.behind) && !confirmed.contains(&partition)
            || cx.exchange.is_lagging(partition, &state.seen, view.owners(partition).filter(|owner| *owner != me))
            || matches!(&running.confirmation, Confirmation::Vouched(theirs) if !state.seen.covers(theirs)))
    }
}
