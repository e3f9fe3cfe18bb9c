//! Extends the pre-read of a `DEL` to every owner and fallback node, which can save its tombstone (`write::tombstone`).

use super::gather::send_read;
use super::phase::ReadPhase;
use crate::data::consistency::Level;
use crate::data::mutation::Effect;
use crate::data::row::Row;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::wire::message::Ticket;

/// The most fallback nodes that a `DEL` reads. Only a cluster for which `doctor` recommends circles has more.
const FALLBACKS_MAX: usize = 12;

/// Extends the pre-read of a `DEL` to the key's whole circle, if that can save the tombstone. A `DEL` at a weak level
/// must not wait for so many nodes.
pub(super) fn seek_missed_string(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: &InFlightRequest,
    reads: &mut ReadPhase,
) {
    let (view, partition) = (cx.view, running.partition);
    let Some(local) = &reads.local else { return };
    let fallbacks = view.stand_ins(partition).len();
    // A `DEL` with entries to remove sends its tombstone along, which costs less than reading fallback nodes.
    let has_free_tombstone = local.held.rows.iter().any(|(path, row)| match row {
        Row::Register(held) => held.payload.is_some(),
        Row::Deadline(_) => false,
        Row::Counter { .. } | Row::Retried(_) => fallbacks > 0 && Effect::reset(path, row).is_some(),
        _ => fallbacks > 0,
    });
    let is_slow = |node| cx.peers.has_slowed(node) && cx.peers.is_slow(node, view.circle(partition));
    let can_read_circle = fallbacks <= FALLBACKS_MAX
        && !view.has_other_layouts()
        && view.owners(partition).chain(view.stand_ins(partition)).all(|node| cx.hears(node) && !is_slow(node));
    if has_free_tombstone
        || !can_read_circle
        || !running.request.is_first_attempt()
        || running.request.consistency.read == Level::LocalQuorum
        || running.is_weak_deletion(cx, reads.quorum.needed().into())
    {
        return;
    }
    reads.find_prior_attempt = true;
    for node in view.stand_ins(partition) {
        reads.searching.insert(node);
        send_read(cx, node, ticket, running, reads, None);
    }
}
