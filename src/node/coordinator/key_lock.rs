//! The per-key lock that runs writes with a remote pre-read one at a time.
//!
//! The lock is local to one coordinator. A request holds it from the start of its pre-read until its delta is stored,
//! so that the next request's pre-read includes that delta.

use std::collections::VecDeque;

use super::request::{InFlightRequest, ProbeState, Stage};
use super::{Coordinator, RequestContext};
use crate::storage::StoreError;

impl Coordinator {
    /// Takes the lock of the request's key and returns the request. If the key is locked, queues the request and
    /// returns `None`.
    pub(super) fn lock_key(
        &mut self,
        cx: &RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Option<Box<InFlightRequest>> {
        if !self.busy.contains_key(&running.request.key) {
            self.busy.insert(running.request.key.clone(), VecDeque::new());
            running.holds_key_lock = true;
            return Some(running);
        }
        let ticket = self.ticket();
        self.busy.entry(running.request.key.clone()).or_default().push_back(ticket);
        if running.probe.for_anchor {
            // The local replica may have an anchor by the time that this request gets the lock.
            running.probe.state = ProbeState::Local;
        }
        running.stage = Stage::Queued;
        running.wake_us = running.deadline_us;
        // The lock's holder may be waiting for unreachable owners. That must not fail a sloppy write that has no condition
        // to evaluate in sequence.
        if !running.request.consistency.owners_only && !running.needs.is_conditional() {
            running.wake_us = running.wake_us.min(cx.now.mono_us + running.fallback_after_us(cx));
        }
        self.park(ticket, running);
        None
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
            let Some(next) = self.unpark(ticket) else { continue };
            let key = next.request.key.clone();
            self.begin(cx, next)?;
            // The started request either took the lock or has already finished.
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
