//! Decides which fallback nodes can replace the owners that are down or silent, for reads and writes alike.

use super::context::RequestContext;
use super::node_set::NodeMap;
use super::quorum::{Quorum, StandIns};
use super::request::InFlightRequest;
use super::{ack, write_quorum};
use crate::data::consistency::{Ack, Level};
use crate::data::id::{NodeId, Partition};
use crate::data::op::RequestError;

/// A zone that has no owner.
const NO_ZONE: u16 = u16::MAX;

/// Pairs each owner that is down with a fallback node. If the coordinator is not an owner, it is the first candidate,
/// because it stores the write in any case.
pub(super) fn fallbacks_for_down_owners(cx: &RequestContext, partition: Partition, quorum: &Quorum) -> StandIns {
    let me = cx.options.me;
    let is_away = |node| node != me && !cx.view.is_up(node);
    let first = (!cx.view.write_owners(partition).any(|owner| owner == me)).then_some(me);
    let others = cx.view.stand_ins(partition).filter(|node| *node != me && cx.view.is_up(*node));
    quorum.stand_ins(is_away, first.into_iter().chain(others).map(|node| (node, cx.view.zone_of(node))))
}

/// Checks, before anything is written, that the nodes that are up can satisfy the write level.
pub(super) fn check_reachable(cx: &RequestContext, running: &InFlightRequest) -> Result<(), RequestError> {
    let partition = running.partition;
    let me = cx.options.me;
    let consistency = &running.request.consistency;
    let is_there = |owner: NodeId| owner == me || cx.view.is_up(owner);
    // All owners together satisfy any level, unless the request also asks for zones or fsyncs.
    let asks_more = consistency.zones > 1 || consistency.durable.is_some();
    if !asks_more && cx.view.write_owners(partition).all(is_there) {
        return Ok(());
    }
    let quorum = write_quorum(cx, running);
    let there = cx.view.write_owners(partition).filter(|owner| is_there(*owner));
    let mut expected_acks: NodeMap<Ack> = there.map(|owner| (owner, ack(cx, owner, None, true))).collect();
    let counts_stand_ins = !consistency.owners_only || consistency.write == Level::Any;
    if counts_stand_ins {
        let stand_ins = fallbacks_for_down_owners(cx, partition, &quorum);
        expected_acks.extend(stand_ins.into_iter().map(|(owner, node)| (node, ack(cx, node, Some(owner), true))));
    }
    if quorum.met(&expected_acks) { Ok(()) } else { Err(cx.unavailable(partition, quorum.needed(), &expected_acks)) }
}

/// Lists the nodes that may serve as fallback nodes and pass `is_free`, with their zones, in the order in which to
/// try them: this node if it is not an owner, then the responsive nodes in preference order, then the late and the
/// unresponsive ones. Unless the request `needs_zones`, those get no zone, so that an owner does not prefer them to a
/// responsive node in another zone.
pub(super) fn fallback_candidates(
    cx: &RequestContext,
    partition: Partition,
    needs_zones: bool,
    is_free: impl Fn(NodeId) -> bool,
) -> Vec<(NodeId, u16)> {
    let me = cx.options.me;
    let free = cx.view.stand_ins(partition).filter(|node| (*node == me || cx.view.is_up(*node)) && is_free(*node));
    let doubts = |node| [cx.peers.is_unresponsive(node), cx.peers.is_late(node)];
    let zone_of = |node| if !needs_zones && doubts(node).contains(&true) { NO_ZONE } else { cx.view.zone_of(node) };
    let mut free: Vec<(NodeId, u16)> = free.map(|node| (node, zone_of(node))).collect();
    free.sort_by_key(|(node, _)| (*node != me, doubts(*node)));
    free
}
