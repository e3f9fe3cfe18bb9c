//! Stores a delta on this node and sends it to other owners, for a write and for the records that accompany one.

use std::sync::Arc;

use super::context::RequestContext;
use super::request::{ExistingState, InFlightRequest, Payload};
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::node::shortcuts::Shortcut;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, RepairRow, Role, Ticket};
use crate::wire::write_batch::{EncodedDelta, WRITES_MAX};

/// A larger write gets a message of its own.
const BATCHED_BYTES_MAX: usize = 4 << 10;

/// Stores a new delta locally: in the rows if this node owns the key (`owner`), otherwise as a hint for every
/// owner. Returns false if the hint store is full.
pub(super) fn store_locally(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    delta: &Delta,
    owner: bool,
) -> Result<bool, StoreError> {
    debug_assert!(
        cx.replica.loaded(running.partition).is_none_or(|state| {
            delta.mutations.iter().all(|one| one.dot.counter > state.spent && !state.seen.contains(one.dot))
        }),
        "invariant 2: a new mutation must get a dot that was never used"
    );
    debug_assert!(
        owner == cx.view.is_owner(running.partition, cx.options.me),
        "invariant 6: the layout alone decides whether a write is stored as rows or as a hint"
    );
    if owner {
        cx.replica.apply_delta(cx.overlay, cx.now, delta, true)?;
        return Ok(true);
    }
    // Keep the hint for all owners or for none: a write reported as not applied must never be handed off.
    let away = cx.view.write_owners(running.partition);
    if !cx.hints.keep(cx.overlay, running.partition, away, delta, cx.options.hint_bytes_max)? {
        return Ok(false);
    }
    cx.stats.add("stand_in_coordinated_total", 1);
    cx.replica.reserve_dots(cx.overlay, cx.now, delta)?;
    Ok(true)
}

/// Builds the payload that replicates the merged rows (`object`), and stores those rows locally if this node owns
/// the key (`owner`). `note` is a delta that travels with the rows. Returns `None` if the hint store has no
/// capacity for `note`.
pub(super) fn existing(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    object: Object,
    owner: bool,
    note: Option<Delta>,
) -> Result<Option<Payload>, StoreError> {
    if let Some(note) = &note
        && !store_locally(cx, running, note, owner)?
    {
        return Ok(None);
    }
    let rows: Vec<RepairRow> = object.rows.into_iter().map(|(path, row)| RepairRow { path, row }).collect();
    if owner && !running.skip_local_apply {
        cx.replica.apply_repair(cx.overlay, cx.now, &running.request.key, rows.clone())?;
    }
    Ok(Some(match note {
        // A delta alone can go to a fallback node as it is.
        Some(note) if rows.is_empty() => Payload::Delta(Arc::new(note)),
        note => Payload::ExistingState(ExistingState { rows, note, ..ExistingState::default() }),
    }))
}

/// Returns true if a full sync in progress or a backup forbids this owner to apply `dots` now.
pub(super) fn is_syncing(
    cx: &mut RequestContext,
    partition: Partition,
    dots: impl Iterator<Item = Dot>,
) -> Result<bool, StoreError> {
    let seen = &cx.replica.state(cx.overlay, partition)?.seen;
    Ok(cx.options.planted != InjectedBug::WritesAmidSync && cx.exchange.defers(cx.now.mono_us, partition, seen, dots))
}

/// Stores a delta that accompanies the request's write, and sends it to the holders without awaiting them.
pub(super) fn spread(cx: &mut RequestContext, running: &InFlightRequest, delta: Delta) -> Result<(), StoreError> {
    let (delta, me, view) = (Arc::new(delta), cx.options.me, cx.view);
    if store_locally(cx, running, &delta, view.is_owner(running.partition, me))? {
        let (encoded, ticket) = (encode_for_batch(cx, &delta), cx.ticket());
        for node in view.holders(running.partition).filter(|node| *node != me && view.is_up(*node)) {
            send_to_owner(cx.out, (node, running.partition, ticket), &delta, encoded.as_ref(), false);
        }
    }
    Ok(())
}

/// Encodes a write once for all owners, if it may share their messages. A full batch stays well below the limit for messages.
pub(super) fn encode_for_batch(cx: &mut RequestContext, delta: &Arc<Delta>) -> Option<EncodedDelta> {
    let may_join = cx.view.owner_count() > 1
        && cx.replica.incarnation != Incarnation::SERIAL
        && delta.bytes() <= BATCHED_BYTES_MAX.min(cx.options.message_bytes_max / (4 * usize::from(WRITES_MAX)))
        && cx.replica.shortcuts.allows(Shortcut::BatchedWrite);
    may_join.then(|| EncodedDelta::new(delta.clone(), |bytes| cx.replica.arena.concat(&[bytes])))
}

/// Sends a delta to an owner: in the batch's message if it is `encoded` for that, and otherwise alone.
pub(super) fn send_to_owner(
    out: &mut Effects,
    (to, partition, ticket): (NodeId, Partition, Ticket),
    delta: &Arc<Delta>,
    encoded: Option<&EncodedDelta>,
    sync: bool,
) {
    if !encoded.is_some_and(|encoded| out.send_write(to, partition, ticket, encoded)) {
        let body = Body::Replicate { ticket, delta: delta.clone(), role: Role::Owner, sync };
        out.send(to, Traffic::Foreground, PeerMessage { partition, body });
    }
}
