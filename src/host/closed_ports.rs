//! Reports to the lanes that a member's port is closed, so that they need not wait for its silence.

use std::collections::BTreeMap;

use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::handle::WeakHandle;
use crate::host::inbox::Arrival;
use crate::host::peers::Peers;
use crate::net::closed_ports::ClosedPorts;
use crate::node::event::News;

/// The shortest interval between two reports about one member. A last answer of its process may undo the first report.
const REPORT_GAP_US: u64 = 25_000;

pub(super) async fn report(ports: ClosedPorts, peers: Peers, node: WeakHandle) {
    let mut reported_us: BTreeMap<NodeId, u64> = BTreeMap::new();
    while let Ok(address) = ports.next().await {
        let Some(node) = node.upgrade() else { return };
        let now_us = clock::mono_us();
        reported_us.retain(|_, at_us| now_us < *at_us + REPORT_GAP_US);
        let member = peers.member_at(address).filter(|member| node.view().is_up(*member));
        if let Some(member) = member.filter(|member| !reported_us.contains_key(member)) {
            reported_us.insert(member, now_us);
            node.tell_lanes(|| Arrival::News(News::PortClosed(member)));
        }
    }
}
