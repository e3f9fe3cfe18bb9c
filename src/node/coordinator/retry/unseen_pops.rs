//! Writes the notes of `node::removal_notes`, if a removal may have missed a pop at another owner.

use super::Retries;
use crate::data::clock::Hlc;
use crate::data::id::Incarnation;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::store::spread;
use crate::node::removal_notes::{ExpiryNote, Removed, add_notes, removals_key};
use crate::node::replies::expiring_string;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::codec;

impl Retries {
    /// Records the elements that `delta` has removed from `object`, in the reply of a pop and in removal notes.
    #[inline]
    pub(in crate::node::coordinator) fn note_removal(
        &mut self,
        cx: &mut RequestContext,
        running: &mut InFlightRequest,
        delta: &Delta,
        object: &Object,
    ) -> Result<(), StoreError> {
        let removes = running.needs.removes_observed() || matches!(running.needs.handling, Handling::SetsExpiry { .. });
        if !removes || cx.replica.incarnation == Incarnation::SERIAL {
            return Ok(());
        }
        if running.request.remember && running.operation().is_pop() {
            running.popped = Removed::by(delta, object);
        }
        let window_us = cx.options.op_id_window_ms.saturating_mul(1_000).saturating_add(cx.options.settle_us);
        if !self.may_miss_pop(cx, running, window_us) {
            return Ok(());
        }
        let (removed, wall_ms, keep_ms) = (Removed::by(delta, object), cx.now.wall_ms, window_us / 1_000);
        let notes = if !removed.is_empty() {
            cx.replica.build_delta(cx.overlay, cx.now, &removals_key(&delta.key), None, false, Hlc(0), |dots| {
                add_notes(dots, delta.op_id, &removed, wall_ms, keep_ms)
            })?
        } else if let Some(note) = ExpiryNote::of(delta, object) {
            cx.replica.build_delta(cx.overlay, cx.now, &ExpiryNote::key(&delta.key), None, false, Hlc(0), |dots| {
                expiring_string(dots, codec::encode(&note), wall_ms + keep_ms)
            })?
        } else {
            return Ok(());
        };
        spread(cx, running, notes)
    }

    /// Returns true if an owner that the pre-read has missed may coordinate pops, because it precedes this node or is out of
    /// touch with it. A pop that failed as its owner went away can be recovered for only `window_us`.
    fn may_miss_pop(&mut self, cx: &RequestContext, running: &InFlightRequest, window_us: u64) -> bool {
        let (mut precedes, mut may_miss) = (true, false);
        for owner in cx.view.owners(running.partition) {
            precedes &= owner != cx.options.me;
            let has_answered = owner == cx.options.me || running.receipt.acks.iter().any(|ack| ack.node == owner);
            if !has_answered && (precedes || !cx.hears(owner)) {
                let since_us = *self.unheard_since_us.entry(owner).or_insert(cx.now.mono_us);
                may_miss |= cx.now.mono_us.saturating_sub(since_us) < window_us;
            }
        }
        may_miss
    }
}
