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

use super::Requests;
use crate::data::failure::Overload;
use crate::data::id::Partition;
use crate::data::op::Key;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::forwarding::route::UNRESPONSIVE_US;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::read::phase::ReadPhase;
use crate::node::coordinator::request::{ExtraReadState, InFlightRequest, Paging, Stage};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::unit::lock::REPORT_AFTER_US;
use crate::wire::message::Ticket;

/// A conditional write checks at this interval whether the holder of its lock is stuck.
const HOLDER_CHECK_US: u64 = 50_000;

#[derive(Default)]
pub(in crate::node::coordinator) struct KeyLock {
    /// The ticket under which the holder has last waited.
    holder: Option<Ticket>,
    /// The waiting requests, by deadline.
    queue: BTreeSet<(u64, Ticket)>,
}

impl InFlightRequest {
    fn may_take_lock_over(&self) -> bool {
        !self.request.consistency.owners_only && self.needs.is_conditional()
    }

    /// Returns the time at which a write that waits for the lock must act.
    fn next_lock_check_us(&self, cx: &RequestContext) -> u64 {
        let wait_us = if self.reports_its_wait() {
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

    /// Returns true if the owner tells the sender of this write that it waits for its key.
    fn reports_its_wait(&self) -> bool {
        self.is_forwarded() && self.needs.is_conditional() && self.lock_id().is_none()
    }
}

impl Requests {
    /// Takes the lock of a write's key, unless the write has it or runs without it. Returns false if the write must wait.
    pub(in crate::node::coordinator) fn try_lock_key(&mut self, running: &mut InFlightRequest) -> bool {
        if running.needs.is_read() || running.holds_key_lock || running.skips_key_lock {
            return true;
        }
        if let Entry::Vacant(free) = self.key_locks.entry(running.request.key.clone()) {
            free.insert(KeyLock::default());
            running.holds_key_lock = true;
        }
        running.holds_key_lock
    }

    /// Returns true if a write that asks no other replica needs the lock, because it could take an entry that the holder has
    /// selected.
    #[inline]
    pub(in crate::node::coordinator) fn must_follow_holder(&self, running: &InFlightRequest) -> bool {
        running.needs.competes_for_entries() && self.key_locks.contains_key(&running.request.key)
    }

    /// Removes a request from the queue for its key's lock. Returns its place, unless it was not there.
    pub(in crate::node::coordinator) fn leave_key_queue(
        &mut self,
        ticket: Ticket,
        running: &InFlightRequest,
    ) -> Option<(u64, Ticket)> {
        let queue = &mut self.key_locks.get_mut(&running.request.key)?.queue;
        let usual = queue.get(&(running.deadline_us, ticket));
        let place = *usual.or_else(|| queue.iter().find(|(_, waiting)| *waiting == ticket))?;
        queue.take(&place)
    }

    /// Drops the replies with which requests wait for a key lock, if their partition has new owners.
    pub(in crate::node::coordinator) fn forget_replies(&mut self, has_new_owners: impl Fn(Partition) -> bool) {
        for running in self.parked.values_mut().filter(|running| has_new_owners(running.partition)) {
            if let Stage::Queued(replies) = &mut running.stage {
                *replies = None;
            }
        }
    }

    /// Returns true if a write has locked `key`.
    pub(in crate::node::coordinator) fn is_locked(&self, key: &Key) -> bool {
        self.key_locks.contains_key(key)
    }

    /// Records the ticket under which a request waits, if that request has its key's lock.
    pub(super) fn note_holder(&mut self, ticket: Ticket, running: &InFlightRequest) {
        if running.holds_key_lock
            && let Some(lock) = self.key_locks.get_mut(&running.request.key)
        {
            lock.holder = Some(ticket);
        }
    }

    /// Releases the lock that `holder` has on its key, if it has one.
    #[inline]
    pub(in crate::node::coordinator) fn release_key(&mut self, holder: &mut InFlightRequest) -> Option<Waiters> {
        let lock = std::mem::take(&mut holder.holds_key_lock).then(|| self.key_locks.remove_entry(&holder.request.key));
        lock.flatten().map(|(key, lock)| Waiters { key, queue: lock.queue })
    }
}

/// The requests that have waited for a lock that was just released.
pub(in crate::node::coordinator) struct Waiters {
    key: Key,
    queue: BTreeSet<(u64, Ticket)>,
}

impl Waiters {
    /// Continues the next request. If an earlier one has kept the lock, the others wait for it again.
    pub fn resume_next(&mut self, cx: &mut RequestContext) -> Option<Next> {
        if let Some(lock) = cx.requests.key_locks.get_mut(&self.key) {
            lock.queue.append(&mut self.queue);
        }
        let Some(mut next) = cx.requests.unpark(self.queue.pop_first()?.1) else { return Some(Next::Done) };
        let is_late = !next.is_waited_for(cx);
        Some(match std::mem::replace(&mut next.stage, Stage::Starting) {
            Stage::Queued(Some(reads)) if !is_late => Next::Decide(next, reads),
            // Old replies would not show a retry at another node. A second repetition takes the lock, so that a stream of
            // long writes cannot starve this one.
            stage => {
                let rereads = is_late && (next.confirmation.renew() | matches!(stage, Stage::Queued(Some(_))));
                if rereads && std::mem::replace(&mut next.has_reread_for_lock, true) {
                    cx.requests.try_lock_key(&mut next);
                }
                Next::Begin(next)
            }
        })
    }
}

/// Queues a write for the lock of its key. `reads` holds the replies of a read phase that has ended.
pub(in crate::node::coordinator) fn await_key(
    cx: &mut RequestContext,
    running: Box<InFlightRequest>,
    reads: Option<Box<ReadPhase>>,
) -> Next {
    // A request that is forwarded again keeps its deadline, and so its place.
    let place = (running.deadline_us, cx.ticket());
    join_key_queue(cx, place, running, reads)
}

fn join_key_queue(
    cx: &mut RequestContext,
    (place_us, ticket): (u64, Ticket),
    mut running: Box<InFlightRequest>,
    reads: Option<Box<ReadPhase>>,
) -> Next {
    cx.requests.key_locks.entry(running.request.key.clone()).or_default().queue.insert((place_us, ticket));
    if running.extra_read.for_anchor && reads.is_none() {
        // The local replica may have an anchor by the time that this request gets the lock.
        running.extra_read.state = ExtraReadState::Local;
    }
    running.stage = Stage::Queued(reads);
    running.wake_us = running.next_lock_check_us(cx);
    Next::Wait(ticket, running)
}

/// Handles the timer of a request that waits for the lock, or that has yielded to other work.
pub(in crate::node::coordinator) fn stop_awaiting_key(
    cx: &mut RequestContext,
    ticket: Ticket,
    mut running: Box<InFlightRequest>,
    reads: Option<Box<ReadPhase>>,
) -> Step {
    let Some(place) = cx.requests.leave_key_queue(ticket, &running) else {
        return Ok(Next::Restart(running, Restart::SkipKeyLock));
    };
    if let Some(holder) = stuck_holder(cx, &running).and_then(|holder| cx.requests.unpark(holder)) {
        requeue_holder(cx, holder);
        running.holds_key_lock = true;
        running.confirmation.renew();
        return Ok(Next::Begin(running));
    }
    if running.reports_its_wait() {
        return Ok(Next::Finish(running, Err(Overload::StillWaiting.into())));
    }
    if running.may_take_lock_over() {
        return Ok(join_key_queue(cx, place, running, reads));
    }
    // An old confirmation would not show a retry at another node.
    if !running.is_waited_for(cx) {
        running.confirmation.renew();
    }
    Ok(Next::Restart(running, Restart::SkipKeyLock))
}

/// Returns the ticket of the lock's holder if that awaits unresponsive nodes, and must give way to `waiter`.
fn stuck_holder(cx: &RequestContext, waiter: &InFlightRequest) -> Option<Ticket> {
    let (ticket, now_us) = (cx.requests.key_locks.get(&waiter.request.key)?.holder?, cx.now.mono_us);
    let holder = cx.requests.get(&ticket).filter(|holder| holder.holds_key_lock)?;
    let Stage::Reading(reads) = &holder.stage else { return None };
    let is_unresponsive = |node| cx.peers.is_unresponsive(node);
    let is_stuck = now_us >= holder.asked_us + UNRESPONSIVE_US
        || reads.awaited().next().is_some() && reads.awaited().all(is_unresponsive);
    let gives_way = holder.request.consistency.owners_only || holder.deadline_us > waiter.deadline_us;
    (is_stuck && gives_way && waiter.may_take_lock_over() && !waiter.has_expired(cx)).then_some(ticket)
}

/// Puts the lock's holder behind all waiting requests. It starts afresh, because they may take the entries that it has read.
fn requeue_holder(cx: &mut RequestContext, mut holder: Box<InFlightRequest>) {
    holder.holds_key_lock = false;
    holder.paging = Paging::default();
    holder.extra_read.state = ExtraReadState::Local;
    holder.confirmation.renew();
    let last = cx.requests.key_locks.get(&holder.request.key).and_then(|lock| lock.queue.last());
    let place_us = last.map_or(0, |(place_us, _)| *place_us).max(holder.deadline_us);
    let ticket = cx.ticket();
    if let Next::Wait(ticket, holder) = join_key_queue(cx, (place_us, ticket), holder, None) {
        cx.requests.park(ticket, holder, cx.peers);
    }
}
