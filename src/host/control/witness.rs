//! Records the stores of the other members, and answers a node that asks whether its store has a successor.

use std::sync::Arc;

use super::replaced::{PAUSE, POLL};
use crate::data::id::{NodeId, StoreId};
use crate::host::handle::Handle;
use crate::host::shared::LaneShared;
use crate::net::link::Link;
use crate::net::tls::Role;
use crate::node::control::StoreHistory;
use crate::ring::record::CommandError;
use crate::wire::admin::{AdminReply, Succession};

const READING: &str = "reading the members' store IDs";

/// Keeps the [`StoreHistory`] in line with gossip, until this node's store fails.
pub(super) async fn record_stores(handle: Handle, shared: Arc<LaneShared>) {
    let Ok(mut history) = shared.run_blocking(READING, StoreHistory::load).await else { return };
    loop {
        let (view, mut has_changed, mut pause) = (handle.view(), false, POLL);
        let members: Vec<NodeId> = view.members().map(|member| member.id).collect();
        for member in members {
            let store = view.store_of(member);
            if view.is_active(member) && history.differs(member, store) {
                let is_listed = view.is_up(member) && shared.peers.is_at_listed_address(member).await == Some(true);
                if history.observe(member, store, is_listed) {
                    tracing::info!(node = %view.name_of(member), store = store.0, "recorded a member's store");
                    has_changed = true;
                } else if shared.peers.connected(member) {
                    // Each attempt resolves the member's address.
                    pause = PAUSE;
                }
            }
        }
        if has_changed {
            history.prune(&handle.control().snapshot().record);
            let copy = history.clone();
            if shared.run_blocking("storing the members' store IDs", move |store| copy.store(store)).await.is_err() {
                return;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Answers the node at the other end of `link`, whose store ID is `store`.
pub(super) async fn answer(handle: &Handle, shared: &LaneShared, link: &Link, store: StoreId) -> AdminReply {
    if link.peer().role() != Role::Node {
        return AdminReply::NotAdmin;
    }
    let Ok(history) = shared.run_blocking(READING, StoreHistory::load).await else {
        return AdminReply::Refused(CommandError::NotAVoter);
    };
    let (node, record) = (NodeId::from_name(link.peer().name()), handle.control().snapshot().record);
    let address = record.active().find(|member| member.id == node).map(|member| member.quic.clone());
    let Some(address) = address.filter(|_| history.is_former(node, store)) else { return AdminReply::Successor(None) };
    let is_linked_elsewhere = shared.peers.is_at_listed_address(node).await == Some(false);
    AdminReply::Successor(Some(Succession { epoch: record.epoch, address, is_linked_elsewhere }))
}
