//! The per-key lock that keeps the writes of one coordinator in sequence.
//!
//! The pre-reads of one key run concurrently. When the replies of one have arrived, its write reads the local rows again and
//! stores its delta in the same step, so it follows every write that this node has stored meanwhile. For example, 30 pops
//! all ask for the first element, and the last to be answered finds 29 elements removed here, and takes the 30th.
//!
//! A write that combines several read phases, such as an `LTRIM` of many elements, keeps the lock between them. Otherwise
//! another write could take an entry that it has selected. A forwarded conditional write that waits for the lock is sent back
//! in time as "still waiting", because its sender would otherwise run it at a second owner.
//!
//! A sloppy conditional write must not time out behind a holder that awaits an unreachable owner, and it cannot run beside
//! that holder either. It therefore takes the lock over, and the holder forgets what it has read and joins the queue. Only
//! a strict write, or one with a later deadline, loses the lock, so two writes never take it from each other in turn.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use crate::node::coordinator::forward::UNRESPONSIVE_US;
use crate::node::coordinator::read::phase::ReadPhase;
use crate::node::coordinator::request::{InFlightRequest, Paging, ProbeState, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::unit::lock::{REPORT_AFTER_US, still_waiting};
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::ring::capability::Capability;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// A conditional write checks at this interval whether the holder of its lock is stuck.
const HOLDER_CHECK_US: u64 = 50_000;

#[derive(Default)]
pub(in crate::node::coordinator) struct KeyLock {
    /// The ticket under which the holder has last waited.
    pub holder: Option<Ticket>,
    /// The waiting requests, by deadline.
    queue: BTreeSet<(u64, Ticket)>,
}

impl InFlightRequest {
    fn may_take_lock_over(&self) -> bool {
        !self.request.consistency.owners_only && self.needs.is_conditional()
    }

    /// Returns the time at which a write that waits for the lock must act.
    fn next_lock_check_us(&self, cx: &RequestContext) -> u64 {
        let wait_us = if self.reports_its_wait(cx) {
            REPORT_AFTER_US.min(self.remaining_us(cx) / 2)
        } else if self.request.consistency.owners_only {
            return self.deadline_us;
        } else if self.needs.is_conditional() {
            HOLDER_CHECK_US
        } else {
            // The write has no condition to evaluate in sequence, so it then runs without the lock.
            self.fallback_after_us(cx)
        };
        self.deadline_us.min(cx.now.mono_us + wait_us)
    }

    /// A node of the first release would take the report for a refusal, and try the next owner at once.
    fn reports_its_wait(&self, cx: &RequestContext) -> bool {
        self.is_forwarded()
            && self.needs.is_conditional()
            && self.lock_id().is_none()
            && cx.view.has(Capability::WaitReports)
    }
}

impl Coordinator {
    /// Takes the lock of a write's key, unless the write has it or runs without it. Returns false if the write must wait.
    pub(in crate::node::coordinator) fn try_lock_key(&mut self, running: &mut InFlightRequest) -> bool {
        if running.needs.is_read() || running.holds_key_lock || running.skips_key_lock {
            return true;
        }
        if let Entry::Vacant(free) = self.busy.entry(running.request.key.clone()) {
            free.insert(KeyLock::default());
            running.holds_key_lock = true;
        }
        running.holds_key_lock
    }

    /// Returns true if a write that asks no other replica needs the lock, because it could take an entry that the holder has
    /// selected.
    #[inline]
    pub(in crate::node::coordinator) fn must_follow_holder(&self, running: &InFlightRequest) -> bool {
        running.needs.competes_for_entries() && self.busy.contains_key(&running.request.key)
    }

    /// Queues a write for the lock of its key. `reads` holds the replies of a read phase that has ended.
    pub(in crate::node::coordinator) fn await_key(
        &mut self,
        cx: &RequestContext,
        running: Box<InFlightRequest>,
        reads: Option<Box<ReadPhase>>,
    ) {
        // A request that is forwarded again keeps its deadline, and so its place.
        let place = (running.deadline_us, self.ticket());
        self.join_key_queue(cx, place, running, reads);
    }

    fn join_key_queue(
        &mut self,
        cx: &RequestContext,
        (place_us, ticket): (u64, Ticket),
        mut running: Box<InFlightRequest>,
        reads: Option<Box<ReadPhase>>,
    ) {
        self.busy.entry(running.request.key.clone()).or_default().queue.insert((place_us, ticket));
        if running.probe.for_anchor && reads.is_none() {
            // The local replica may have an anchor by the time that this request gets the lock.
            running.probe.state = ProbeState::Local;
        }
        running.stage = Stage::Queued(reads);
        running.wake_us = running.next_lock_check_us(cx);
        self.park(ticket, running);
    }

    /// Removes a request from the queue for its key's lock. Returns its place, unless it was not there.
    pub(in crate::node::coordinator) fn leave_key_queue(
        &mut self,
        ticket: Ticket,
        running: &InFlightRequest,
    ) -> Option<(u64, Ticket)> {
        let queue = &mut self.busy.get_mut(&running.request.key)?.queue;
        let usual = queue.get(&(running.deadline_us, ticket));
        let place = *usual.or_else(|| queue.iter().find(|(_, waiting)| *waiting == ticket))?;
        queue.take(&place)
    }

    /// Handles the timer of a request that waits for the lock, or that has yielded to other work.
    pub(in crate::node::coordinator) fn stop_awaiting_key(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
        mut running: Box<InFlightRequest>,
        reads: Option<Box<ReadPhase>>,
    ) -> Result<(), StoreError> {
        let Some(place) = self.leave_key_queue(ticket, &running) else {
            return self.restart(cx, running, Restart::SkipKeyLock);
        };
        if let Some(holder) = self.stuck_holder(cx, &running).and_then(|holder| self.unpark(holder)) {
            self.requeue_holder(cx, holder);
            running.holds_key_lock = true;
            running.confirmation.renew();
            return self.begin(cx, running);
        }
        if running.reports_its_wait(cx) {
            return self.finish(cx, running, Err(still_waiting()));
        }
        if running.may_take_lock_over() {
            self.join_key_queue(cx, place, running, reads);
            return Ok(());
        }
        // An old confirmation would not show a retry at another node.
        if !running.is_waited_for(cx) {
            running.confirmation.renew();
        }
        self.restart(cx, running, Restart::SkipKeyLock)
    }

    /// Returns the ticket of the lock's holder if that awaits unresponsive nodes, and must give way to `waiter`.
    fn stuck_holder(&self, cx: &RequestContext, waiter: &InFlightRequest) -> Option<Ticket> {
        let (ticket, now_us) = (self.busy.get(&waiter.request.key)?.holder?, cx.now.mono_us);
        let holder = self.running.get(&ticket).filter(|holder| holder.holds_key_lock)?;
        let Stage::Reading(reads) = &holder.stage else { return None };
        let is_unresponsive = |node| self.peers.is_unresponsive(node);
        let is_stuck = now_us >= holder.asked_us + UNRESPONSIVE_US
            || reads.awaited().next().is_some() && reads.awaited().all(is_unresponsive);
        let gives_way = holder.request.consistency.owners_only || holder.deadline_us > waiter.deadline_us;
        (is_stuck && gives_way && waiter.may_take_lock_over() && !waiter.has_expired(cx)).then_some(ticket)
    }

    /// Puts the lock's holder behind all waiting requests. It starts afresh, because they may take the entries that it has read.
    fn requeue_holder(&mut self, cx: &RequestContext, mut holder: Box<InFlightRequest>) {
        holder.holds_key_lock = false;
        holder.paging = Paging::default();
        holder.probe.state = ProbeState::Local;
        holder.confirmation.renew();
        let last = self.busy.get(&holder.request.key).and_then(|lock| lock.queue.last());
        let place_us = last.map_or(0, |(place_us, _)| *place_us).max(holder.deadline_us);
        let ticket = self.ticket();
        self.join_key_queue(cx, (place_us, ticket), holder, None);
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
        let mut queue = self.busy.remove(&running.request.key).unwrap_or_default().queue;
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
                Some(lock) => {
                    lock.queue.extend(queue);
                    return Ok(());
                }
                None => continue,
            }
        }
        Ok(())
    }
}
