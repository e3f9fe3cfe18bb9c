//! Finds out whether a removal empties a key with a TTL. Such a removal closes the key's generations (`data::closing`).
//!
//! `SREM` and `HDEL` normally read only the entries that they name. If the key is small and has an expiry row, their pre-read
//! asks for the whole collection instead, in the same round trip. The coordinator then drops the other rows from the replies.

use super::merge::{self, ReplicaRows};
use crate::data::clock::AsOf;
use crate::data::id::NodeId;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::path::Component;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::replica::garbage::Omit;
use crate::node::types::emptying::{named_entries, removes_all};
use crate::node::types::facts::{Found, Reach};
use crate::storage::StoreError;
use crate::wire::message::Scope;

/// The most rows of a collection that a removal reads besides those that it names.
const OTHER_ROWS_MAX: usize = 32;
/// The most rows and bytes of a collection that a removal reads whole.
const ROWS_MAX: usize = 1_024;
const BYTES_MAX: usize = 64 << 10;

/// Returns the scope of an owner's pre-read, if it must cover the whole collection.
#[inline]
pub(super) fn wider_scope(cx: &mut RequestContext, running: &InFlightRequest) -> Result<Option<Scope>, StoreError> {
    let Some((of, named)) = named_entries(running.operation()) else { return Ok(None) };
    let key = &running.request.key;
    let may_empty = running.paging.reach == Reach::Beginning
        && running.provenance(cx).is_some()
        && cx.replica.state(cx.overlay, running.partition)?.ends
        && cx.replica.mask(cx.overlay, key)?.has_any(&[Component::Deadline])
        && !cx.replica.has_more_entries(cx.overlay, key, ROWS_MAX.min(named + OTHER_ROWS_MAX), BYTES_MAX)?;
    // Another owner may have more rows than this one.
    Ok(may_empty.then_some(Scope::Page { of, from: 0, upto: None, limit: 2 * ROWS_MAX as u32 }))
}

/// Returns true if `scope` has come from [`wider_scope`].
#[inline]
pub(super) fn is_widened(running: &InFlightRequest, scope: &Scope) -> bool {
    matches!(scope, Scope::Page { .. }) && named_entries(running.operation()).is_some()
}

/// Reduces the replies for the scope `wide` to the removal's own scope, and returns that scope. Returns `None` if a reply is
/// incomplete, so that it may lack a named entry.
pub(super) fn narrow(
    running: &mut InFlightRequest,
    wide: &Scope,
    held: &mut [(NodeId, ReplicaRows)],
    hinted: &[Delta],
    as_of: AsOf,
) -> Option<Scope> {
    if held.iter().any(|(_, reply)| wide.end(reply.rows.iter()).is_some()) {
        return None;
    }
    let (own, mut whole) = (running.operation().scope(Reach::Whole), merge::join(held, hinted, wide));
    whole.end_by(as_of);
    running.paging.names_all_entries = whole.visible_entries(as_of.wall_ms).all(|entry| own.covers(&entry.path));
    held.iter_mut().for_each(|(_, reply)| reply.rows.retain(|path, _| own.covers(path)));
    Some(own)
}

impl InFlightRequest {
    /// Returns true if this write removes the last entries of a key with a TTL. Fewer than a majority of the owners cannot show
    /// that, and a wrong answer would cost later additions their TTL.
    #[inline]
    pub(in crate::node::coordinator) fn empties_expiring_key(
        &self,
        cx: &mut RequestContext,
        found: &Found,
    ) -> Result<bool, StoreError> {
        let is_emptied = self.needs.removes_observed()
            && self.paging.reach == Reach::Beginning
            && (self.paging.names_all_entries || named_entries(self.operation()).is_none())
            && removes_all(self.operation(), found)
            && self.receipt.owners() * 2 > cx.view.owner_count()
            && !found.object.closures(found.wall_ms, || true).is_empty();
        if !is_emptied {
            return Ok(false);
        }
        let all_types =
            Object::new(cx.replica.read_live(cx.overlay, found.key, &Scope::Glance, (Omit::Expired, found.wall_ms))?);
        Ok(!self.needs.rows.has_foreign(&all_types, found.wall_ms))
    }
}
