//! Gives a write the effect of one run when its coordinator cannot rule out another attempt.
//!
//! For example, n2 forwards `SADD k a` to n1, which stores it but is not heard. n2 then runs the command itself, and writes a
//! marker that supersedes the entry of n1. A later `SREM k a` thus holds when that entry arrives. A pop cannot be undone that
//! way, so it runs again only if every owner reports that it lacks the operation (`irreversible`).
//! `data::rerun` says which rule an operation follows.

use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{Dot, Incarnation, NodeId, OpId};
use crate::data::mutation::{Delta, Effect, Mutation};
use crate::data::object::Object;
use crate::data::op::{Request, RequestError};
use crate::data::provenance::{OperationTag, Provenance};
use crate::data::rerun::Rerun;
use crate::data::row::{Generation, Put, Row};
use crate::node::coordinator::AWAITED_US;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::store::spread;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::DotAllocator;
use crate::storage::StoreError;

/// Every read of a key examines the markers whose operations may still be attempted. A node does not repeat a write to a key
/// that has this many.
const MARKERS_MAX: usize = 1_024;
/// A client's retry gets no marker if the key has this many. Most writes with a client's ID are first attempts.
const CLIENT_MARKERS_MAX: usize = 256;

/// What a coordinator knows about the earlier attempts of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::node::coordinator) enum Earlier {
    None,
    /// The client may have sent the write before.
    Possible,
    /// An attempt has ended with an unknown outcome.
    Unanswered,
}

/// A marker that a write is going to store.
#[derive(Clone, Copy)]
pub(in crate::node::coordinator) struct Marker {
    operation: OperationTag,
    winner: Incarnation,
    last_attempt_ms: u64,
}

impl Marker {
    fn put(self, hlc: Hlc) -> Put {
        Put::Deadline { stamp: Stamp { hlc, incarnation: self.winner }, at_ms: Some(self.last_attempt_ms) }
    }

    pub fn mutation(self, mint: &mut DotAllocator) -> Mutation {
        let effect = Effect { path: self.operation.marker(), removes: Vec::new(), put: Some(self.put(mint.stamp.hlc)) };
        Mutation { dot: mint.dot(), effects: vec![effect] }
    }

    /// Returns the generation that the attempt starts if it needs a new one. Garbage collection may have dropped that
    /// generation on some owners if this node has `promised` a watermark since the operation began, and it must not restart then.
    pub fn generation(self, cx: &RequestContext, request: &Request, promised: Hlc) -> Option<Generation> {
        let is_recent = request.op_id.is_some_and(|op_id| op_id.wall_ms().min(cx.now.wall_ms) > promised.wall_ms());
        is_recent.then(|| self.operation.generation())
    }

    /// Hides the other attempts' entries from the plan. Read repair may have brought them without their operation ID, and
    /// `HSETNX` must not take its own field for another client's.
    pub fn anticipate(self, object: &mut Object) {
        let dot = Dot { incarnation: self.winner, counter: 0 };
        object.rows.insert(self.operation.marker(), Row::born(self.put(Hlc(0)), dot, &[]));
    }
}

impl InFlightRequest {
    /// Returns true if the sender, a native client or another node, has sent this write before. A write with a client-chosen ID
    /// does not show that.
    pub(in crate::node::coordinator) fn is_repeated_by_sender(&self) -> bool {
        self.earlier == Earlier::Possible && !self.request.is_unmarked()
    }

    /// Returns the operation ID if another coordinator may run the write too, and a marker then decides between them.
    fn supersedable(&self, cx: &RequestContext) -> Option<OpId> {
        let is_only_attempt =
            self.is_sole() && self.request.is_first_attempt() && !self.request.remember && self.unit.action.is_none();
        let may_have_marker = !is_only_attempt && cx.options.planted != InjectedBug::AttemptsAllKept;
        self.request.op_id.filter(|_| may_have_marker && self.operation().rerun() == Rerun::Supersedes)
    }

    /// Returns the provenance of the entries that the write adds now.
    pub(in crate::node::coordinator) fn provenance(&self, cx: &RequestContext) -> Option<Provenance> {
        let is_recorded = cx.replica.incarnation != Incarnation::SERIAL;
        let written_ms = if cx.options.planted == InjectedBug::ExpiryTakesLaterWrites { 0 } else { cx.now.wall_ms };
        is_recorded.then(|| Provenance { written_ms, operation: self.supersedable(cx).map(OperationTag::of) })
    }

    /// Like [`Self::provenance`], for a further round of `delta`. The write's marker names the incarnation of its first round,
    /// and must not supersede the entries of a later one.
    pub(in crate::node::coordinator) fn provenance_again(
        &self,
        cx: &RequestContext,
        delta: &Delta,
    ) -> Option<Provenance> {
        let is_same_writer = delta.mutations.iter().all(|one| one.dot.incarnation == cx.replica.incarnation);
        self.provenance(cx).map(|it| if is_same_writer { it } else { Provenance::at(it.written_ms) })
    }

    /// Makes the owners store the ID of a forwarded increment on disk. The sender may miss the reply and repeat the increment as a
    /// hint, which can arrive after memory has dropped the ID.
    pub(in crate::node::coordinator) fn secure_id(&self, delta: &mut Delta) {
        delta.remember |=
            self.is_forwarded() && delta.op_id.is_some() && delta.mutations.iter().any(Mutation::adds_to_a_tally);
    }

    /// Returns the owners that have not answered the pre-read.
    pub(in crate::node::coordinator) fn unheard_owners(&self, cx: &RequestContext) -> Vec<NodeId> {
        cx.view.owners(self.partition).filter(|owner| self.receipt.acks.iter().all(|ack| ack.node != *owner)).collect()
    }
}

/// Returns the marker that a write needs if it runs here. `object` holds the rows of its pre-read.
#[inline]
pub(in crate::node::coordinator) fn marker(
    cx: &RequestContext,
    running: &InFlightRequest,
    object: &Object,
) -> Result<Option<Marker>, RequestError> {
    if running.earlier == Earlier::None {
        return Ok(None);
    }
    let Some(op_id) = running.supersedable(cx) else { return Ok(None) };
    let (request, operation, unheard) = (&running.request, OperationTag::of(op_id), running.unheard_owners(cx));
    let is_clients = running.earlier == Earlier::Possible && request.remember;
    // Any write with `TW.ID` may be a retry, but a healthy cluster must not pay a marker for each.
    let is_alone = match op_id.wall_ms().abs_diff(cx.now.wall_ms) < AWAITED_US / 1_000 {
        true => unheard.iter().all(|owner| cx.hears(*owner)),
        false => unheard.is_empty() && cx.view.stand_ins(running.partition).next().is_none(),
    };
    // An existing marker would supersede this attempt, so it is replaced in any case.
    if object.winner(operation).is_none() {
        let count = object.markers().filter(|(_, marker)| marker.at_ms >= Some(cx.now.wall_ms)).count();
        if is_clients && (request.is_unmarked() && is_alone || count >= CLIENT_MARKERS_MAX) {
            return Ok(None);
        } else if count >= MARKERS_MAX {
            return Err(RequestError::AttemptUnknown);
        }
    }
    let window_ms = if request.remember { cx.options.op_id_window_ms } else { cx.options.settle_us / 1_000 };
    let last_attempt_ms = op_id.wall_ms().max(cx.now.wall_ms).saturating_add(window_ms);
    Ok(Some(Marker { operation, winner: cx.replica.incarnation, last_attempt_ms }))
}

/// Stores and sends a marker for the attempt of `winner`, which a retry has found and is going to acknowledge. A retry
/// between the two may have run at an owner that does not answer.
pub(super) fn mark_found_attempt(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    object: &Object,
    winner: Incarnation,
) -> Result<(), StoreError> {
    let Ok(Some(marker)) = marker(cx, running, object) else { return Ok(()) };
    if object.winner(marker.operation).is_some() || running.unheard_owners(cx).is_empty() || running.has_expired(cx) {
        return Ok(());
    }
    let (began, key) = (running.timestamping.start.take(), &running.request.key);
    let plan = |mint: &mut DotAllocator| vec![Marker { winner, ..marker }.mutation(mint)];
    let delta = cx.replica.build_delta_at(cx.overlay, cx.now, began, key, None, false, Hlc(0), plan)?;
    spread(cx, running, delta)
}
