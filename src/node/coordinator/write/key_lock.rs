//! The per-key lock that keeps the writes of one coordinator in sequence.
//!
//! The pre-reads of one key run concurrently. When the replies of one have arrived, its write reads the local rows again and
//! stores its delta in the same step, so it follows every write that this node has stored meanwhile. For example, 30 pops
//! all ask for the first element, and the last to be answered finds 29 elements removed here, and takes the 30th.
//!
//! A write that combines several read phases, such as an `LTRIM` of many elements, keeps the lock between them. Otherwise
//! another write could take an entry that it has selected. A forwarded conditional write that waits for the lock is sent back
//! in time as "still waiting", because its sender would otherwise run it at a second owner.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use crate::data::extended::Access;
use crate::node::coordinator::read::phase::ReadPhase;
use crate::node::coordinator::request::{InFlightRequest, ProbeState, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::unit::lock::{REPORT_AFTER_US, still_waiting};
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::ring::record::RECORD_VERSION;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

impl InFlightRequest {
    /// A node of the first release would take the report for a refusal, and try the next owner at once.
    fn reports_its_wait(&self, cx: &RequestContext) -> bool {
        self.is_forwarded()
            && self.needs.is_conditional()
            && self.lock_id().is_none()
            && cx.view.version() >= RECORD_VERSION
    }
}

impl Coordinator {
    /// Takes the lock of a write's key, unless the write has it or runs without it. Returns false if the write must wait.
    pub(in crate::node::coordinator) fn try_lock_key(&mut self, running: &mut InFlightRequest) -> bool {
        if running.needs.is_read() || running.holds_key_lock || running.skips_key_lock {
            return true;
        }
        if let Entry::Vacant(free) = self.busy.entry(running.request.key.clone()) {
            free.insert(BTreeSet::new());
            running.holds_key_lock = true;
        }
        running.holds_key_lock
    }

    /// Returns true if a write that asks no other replica needs the lock, because it could take an entry that the holder has
    /// selected.
    #[inline]
    pub(in crate::node::coordinator) fn must_follow_holder(&self, running: &InFlightRequest) -> bool {
        running.needs.is_conditional()
            && running.needs.access == Access::Remove
            && self.busy.contains_key(&running.request.key)
    }

    /// Queues a write for the lock of its key. `reads` holds the replies of a read phase that has ended.
    pub(in crate::node::coordinator) fn await_key(
        &mut self,
        cx: &RequestContext,
        mut running: Box<InFlightRequest>,
        reads: Option<Box<ReadPhase>>,
    ) {
        let ticket = self.ticket();
        // A request that is forwarded again keeps its deadline, and so its place.
        self.busy.entry(running.request.key.clone()).or_default().insert((running.deadline_us, ticket));
        if running.probe.for_anchor && reads.is_none() {
            // The local replica may have an anchor by the time that this request gets the lock.
            running.probe.state = ProbeState::Local;
        }
        running.stage = Stage::Queued(reads);
        running.wake_us = running.deadline_us;
        // The lock's holder may be waiting for unreachable owners. That must not fail a sloppy write that has no condition
        // to evaluate in sequence.
        if !running.request.consistency.owners_only && !running.needs.is_conditional() {
            running.wake_us = running.wake_us.min(cx.now.mono_us + running.fallback_after_us(cx));
        }
        if running.reports_its_wait(cx) {
            running.wake_us = cx.now.mono_us + REPORT_AFTER_US.min(running.remaining_us(cx) / 2);
        }
        self.park(ticket, running);
    }

    /// Removes a request from the queue for its key's lock. Returns false if it was not there.
    pub(in crate::node::coordinator) fn leave_key_queue(&mut self, ticket: Ticket, running: &InFlightRequest) -> bool {
        let Some(queue) = self.busy.get_mut(&running.request.key) else { return false };
        let place = queue.iter().find(|(_, waiting)| *waiting == ticket).copied();
        place.is_some_and(|place| queue.remove(&place))
    }

    /// Continues a request that has waited long enough for the lock, or that has yielded to other work.
    pub(in crate::node::coordinator) fn stop_awaiting_key(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
    ) -> Result<(), StoreError> {
        let was_queued = self.leave_key_queue(ticket, &running);
        if was_queued && running.reports_its_wait(cx) {
            return self.finish(cx, running, Err(still_waiting()));
        }
        // An old confirmation would not show a retry at another node.
        if was_queued && !running.is_waited_for(cx) {
            running.confirmation.renew();
        }
        self.restart(cx, running, Restart::SkipKeyLock)
    }

    /// Releases the request's key lock and starts the requests that wait for the lock.
    pub(in crate::node::coordinator) fn release_key(
        &mut self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
    ) -> Result<(), StoreError> {
        if !std::mem::take(&mut running.holds_key_lock) {
            return Ok(());
        }
        let mut queue = self.busy.remove(&running.request.key).unwrap_or_default();
        while let Some((_, ticket)) = queue.pop_first() {
            let Some(mut next) = self.unpark(ticket) else { continue };
            let (key, is_late) = (next.request.key.clone(), !next.is_waited_for(cx));
            match std::mem::replace(&mut next.stage, Stage::Starting) {
                Stage::Queued(Some(reads)) if !is_late => self.decide(cx, next, reads)?,
                // Old replies would not show a retry at another node. A second repetition takes the lock, so that a stream of
                // long writes cannot starve this one.
                stage => {
                    let rereads = is_late && (next.confirmation.renew() | matches!(stage, Stage::Queued(Some(_))));
                    if rereads && std::mem::replace(&mut next.has_reread_for_lock, true) {
                        self.try_lock_key(&mut next);
                    }
                    self.begin(cx, next)?;
                }
            }
            // The started request may have kept the lock.
            match self.busy.get_mut(&key) {
                Some(waiting) => {
                    waiting.extend(queue);
                    return Ok(());
                }
                None => continue,
            }
        }
        Ok(())
    }
}
