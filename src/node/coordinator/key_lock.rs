//! The per-key lock that keeps the writes of one coordinator in sequence.
//!
//! The pre-reads of one key run concurrently. When the replies of one have arrived, its write reads the local rows again and
//! stores its delta in the same step, so it follows every write that this node has stored meanwhile. For example, 30 pops
//! all ask for the first element, and the last to be answered finds 29 elements removed here, and takes the 30th.
//!
//! A write that combines several read phases, such as an `LTRIM` of many elements, keeps the lock between them. Otherwise
//! another write could take an entry that it has selected.

use std::collections::VecDeque;
use std::collections::btree_map::Entry;

use super::read_phase::ReadPhase;
use super::request::{InFlightRequest, ProbeState, Stage};
use super::{Coordinator, RequestContext};
use crate::storage::StoreError;

impl Coordinator {
    /// Takes the lock of a write's key, unless the write has it or runs without it. Returns false if the write must wait.
    pub(super) fn try_lock_key(&mut self, running: &mut InFlightRequest) -> bool {
        if running.needs.is_read() || running.holds_key_lock || running.skips_key_lock {
            return true;
        }
        if let Entry::Vacant(free) = self.busy.entry(running.request.key.clone()) {
            free.insert(VecDeque::new());
            running.holds_key_lock = true;
        }
        running.holds_key_lock
    }

    /// Queues a write for the lock of its key. `reads` holds the replies of a read phase that has ended.
    pub(super) fn await_key(
        &mut self,
        cx: &RequestContext,
        mut running: Box<InFlightRequest>,
        reads: Option<Box<ReadPhase>>,
    ) {
        let ticket = self.ticket();
        self.busy.entry(running.request.key.clone()).or_default().push_back(ticket);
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
        self.park(ticket, running);
    }

    /// Releases the request's key lock and starts the requests that wait for the lock.
    pub(super) fn release_key(
        &mut self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
    ) -> Result<(), StoreError> {
        if !std::mem::take(&mut running.holds_key_lock) {
            return Ok(());
        }
        let mut queue = self.busy.remove(&running.request.key).unwrap_or_default();
        while let Some(ticket) = queue.pop_front() {
            let Some(mut next) = self.unpark(ticket) else { continue };
            let key = next.request.key.clone();
            match std::mem::replace(&mut next.stage, Stage::Starting) {
                Stage::Queued(Some(reads)) if next.is_waited_for(cx) => self.decide(cx, next, reads)?,
                // The replies would not show a retry at another node. A second repetition takes the lock, so that a stream
                // of long writes cannot starve this one.
                Stage::Queued(Some(_)) => {
                    if std::mem::replace(&mut next.has_reread_for_lock, true) {
                        self.try_lock_key(&mut next);
                    }
                    self.begin(cx, next)?;
                }
                _ => self.begin(cx, next)?,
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
