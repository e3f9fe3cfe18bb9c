//! Sends Redis cluster clients to an owner with `MOVED` if this node cannot serve them, or their map is outdated.
//!
//! A member forwards any request, and redirects only on its port for cluster clients. A node that has left keeps forwarding
//! for plain clients, which cannot follow a redirect. A node that waits to join runs no request.
//!
//! `offset` is always the distance from the RESP port to the port that the client uses.

use crate::api::backend::Backend;
use crate::api::resp::cluster::failover::{ClusterClient, other_side};
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::cluster::placement::{Placement, address};
use crate::api::resp::plan::Plan;
use crate::api::resp::protocol::outcome::{Code, ErrorReply};
use crate::data::id::NodeId;
use crate::ring::layout::Member;
use crate::ring::slot;
use crate::ring::view::View;

/// Returns the slot of the first key of a plan, if it has a key.
pub(in crate::api::resp) fn slot_of(plan: &Plan) -> Option<u16> {
    let key = match plan {
        Plan::One(key, ..) => key,
        Plan::Many(many) => &many.parts.first()?.0,
        Plan::Now(_) | Plan::Walk(_) | Plan::Status(_) => return None,
    };
    Some(slot::slot(&key.bytes))
}

/// Returns the `MOVED` reply for a command on `slot`, unless this node runs or forwards the commands of `client`.
pub(in crate::api::resp) fn for_client<B: Backend>(
    backend: &B,
    slot: Option<u16>,
    offset: u16,
    client: &ClusterClient,
) -> Option<ErrorReply> {
    let is_served = backend.takes_requests()
        || offset == 0 && backend.as_handle().is_some_and(|node| node.proxies_for(client.slots()));
    if is_served { None } else { moved(backend, slot, offset) }
}

/// Returns the `MOVED` reply of a cut-off node that has refused a command on `slot`. It names the first owner that the node
/// cannot reach, as the node's slot map does.
pub(in crate::api::resp) fn to_other_side(node: &dyn NodeInfo, slot: u16, offset: u16) -> Option<ErrorReply> {
    let (layout, _, owner) = Placement::read(node, |layout| {
        let (owners, others) = (node.owners(slot::partition_of_slot(slot, layout.partitions)), other_side(node));
        owners.into_iter().find(|at| others.get(*at) == Some(&true))
    });
    moved_to(layout.members.get(owner?)?, slot, offset)
}

fn moved_to(member: &Member, slot: u16, offset: u16) -> Option<ErrorReply> {
    let (host, port) = address(member);
    let port = port.checked_add(offset)?;
    Some(format!("MOVED {slot} {host}:{port}").into())
}

/// Returns the `MOVED` reply that renews the slot map of a client of the port `offset` above the RESP port. Scans on that
/// port cover only the node's own slots, so a client that does not know a master misses its keys.
///
/// The reply names only a first owner, which redirects its slot only while it is cut off.
pub(in crate::api::resp) fn for_outdated_map<B: Backend>(
    backend: &B,
    slot: u16,
    offset: u16,
    client: &mut ClusterClient,
) -> Option<ErrorReply> {
    let node = backend.member().filter(|_| backend.misfit().is_none())?;
    let view = node.view();
    let first = other_master(&view, slot, Backend::me(backend), |peer| node.health().is_unresponsive(peer))?;
    let reply = moved_to(view.member(first)?, slot, offset)?;
    client.record_misrouted(slot, Backend::wall_ms(backend)).then_some(reply)
}

/// Returns the first owner of `slot` if a client should use it in place of `me`. A failed node counts as up for some seconds, in
/// which its clients try the other nodes.
fn other_master(view: &View, slot: u16, me: NodeId, is_unresponsive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let first = view.owners(slot::partition_of_slot(slot, view.layout.partitions)).next()?;
    (first != me && view.is_up(first) && !view.is_changing() && !is_unresponsive(first)).then_some(first)
}

/// Returns the `MOVED` reply for a command on `slot` if this node takes no requests. It names the first owner that is
/// up.
fn moved<B: Backend>(backend: &B, slot: Option<u16>, offset: u16) -> Option<ErrorReply> {
    let slot = slot.filter(|_| !backend.takes_requests() && backend.failure().is_none())?;
    let (layout, up, owners) =
        Placement::read(backend, |layout| Backend::owners(backend, slot::partition_of_slot(slot, layout.partitions)));
    let others = || owners.iter().copied().filter(|at| layout.members[*at].id != Backend::me(backend));
    let owner = others().find(|at| up.get(*at) == Some(&true)).or_else(|| others().next())?;
    moved_to(&layout.members[owner], slot, offset)
}

/// Replaces an `OUTOFSERVICE` reply with `MOVED` if nothing was applied and this node takes no requests. That happens
/// when the node leaves the layout after accepting the command, or cannot forward it.
pub(in crate::api::resp) fn replace_refusal<B: Backend>(
    backend: &B,
    slot: Option<u16>,
    offset: u16,
    error: ErrorReply,
) -> ErrorReply {
    match error.code_if_not_applied() {
        Some(Code::OutOfService) => moved(backend, slot, offset).unwrap_or(error),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Partition;
    use crate::ring::record::Record;
    use crate::ring::record::tests::layout;

    #[test]
    fn a_client_is_redirected_only_to_another_master_that_responds() {
        let view = View::of_record(&Record::first(layout(3, &["n1", "n2", "n3"]))).all_up();
        let owners: Vec<NodeId> = view.owners(Partition(0)).collect();
        assert_eq!(other_master(&view, 0, owners[1], |_| false), Some(owners[0]));
        assert_eq!(other_master(&view, 0, owners[0], |_| false), None);
        assert_eq!(other_master(&view, 0, owners[1], |peer| peer == owners[0]), None);
    }
}
