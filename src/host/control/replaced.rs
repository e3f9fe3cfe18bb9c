//! Takes this node out of service, also across restarts, if another machine has taken its name and its place in the layout.
//!
//! Either of two facts proves that: a member has recorded a successor of this node's store (`witness`), or another process
//! answers at this node's address in the layout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{REPLACED, refused};
use crate::data::id::{NodeId, StoreId};
use crate::host::handle::Handle;
use crate::host::peers::{Namesake, PeerReport};
use crate::host::shared::LaneShared;
use crate::node::control::ListedAddress;
use crate::ring::record::Record;
use crate::wire::admin::{AdminReply, AdminRequest, Succession};

/// The interval of the checks that send nothing.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// The pause before a question or a dial is repeated.
pub(super) const PAUSE: Duration = Duration::from_secs(2);
/// The number of members that this node asks for a successor.
const WITNESSES: usize = 3;

/// The search for a successor of this node.
pub(in crate::host) struct SuccessorCheck {
    handle: Handle,
    shared: Arc<LaneShared>,
    store: StoreId,
    /// The members that know no successor, with their numbers of reconnects. An answer holds for as long as the link does,
    /// because a successor would take that link over.
    witnesses: Vec<(NodeId, u64)>,
    successor: Option<String>,
}

impl SuccessorCheck {
    /// Applies or deletes the `mark` of an earlier run. Call it before the node dials its peers.
    pub(in crate::host) async fn start(
        handle: Handle,
        shared: Arc<LaneShared>,
        store: StoreId,
        mark: Option<ListedAddress>,
    ) -> Self {
        let mut check = Self { handle, shared, store, witnesses: Vec::new(), successor: None };
        if let Some(mark) = mark {
            if check.is_listed_again(&mark).await {
                tracing::warn!("this machine was replaced, but the layout's address leads to it again");
                // An error stops the store.
                drop(check.shared.run_blocking("deleting the successor's address", ListedAddress::delete_mark).await);
            } else {
                check.withdraw(mark.address);
            }
        }
        check
    }

    /// Returns true if the members list an address at which this process answers. Its own record may be outdated.
    async fn is_listed_again(&self, mark: &ListedAddress) -> bool {
        let (me, own) = (self.handle.me(), self.handle.control().snapshot().record);
        let others = own.active().filter(|member| member.id != me).map(|member| member.quic.clone()).collect();
        let records = self.records_at(others).await;
        let listed = ListedAddress::of(me, &own, &records).filter(|listed| listed.epoch >= mark.epoch);
        let Some(listed) = listed else { return false };
        // The node accepts connections from this call on.
        self.shared.peers.set_members([]);
        self.shared.peers.dial_namesake(&listed.address).await == Some(Namesake::ThisProcess)
    }

    /// Repeats the checks, and never returns.
    pub(super) async fn watch(mut self) {
        loop {
            let mut pause = PAUSE;
            if let Some(successor) = &self.successor {
                // The successor reports this node for as long as these dials arrive.
                self.shared.peers.dial_namesake(successor).await;
            } else if self.ask_witnesses().await {
                pause = POLL;
            }
            let running = self.running_members();
            if running.iter().any(PeerReport::disputes_name) {
                self.dial_own_address(running).await;
                pause = PAUSE;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Asks further members for a successor if too few answers still hold. Returns false if a question must be repeated.
    pub(in crate::host) async fn ask_witnesses(&mut self) -> bool {
        if !self.handle.control().snapshot().record.is_founded() {
            return true;
        }
        let mut members = self.running_members();
        self.witnesses.retain(|link| members.iter().any(|peer| peer.connected && (peer.id, peer.reconnects) == *link));
        members.retain(|peer| !self.witnesses.contains(&(peer.id, peer.reconnects)));
        members.truncate(WITNESSES - self.witnesses.len());
        let mut questions = Vec::new();
        for peer in &members {
            let identity = self.shared.peers.client_identity();
            questions.push(refused::ask(identity, peer.addr.clone(), AdminRequest::Successor(self.store)));
        }
        let (replies, mut is_settled) = (join_all(questions).await, true);
        for (peer, reply) in members.into_iter().zip(replies) {
            match reply {
                Some(AdminReply::Successor(None)) => self.witnesses.push((peer.id, peer.reconnects)),
                // A member refuses only a connection that does not come from the layout's address.
                Some(AdminReply::Successor(Some(Succession { epoch, address, is_linked_elsewhere })))
                    if (is_linked_elsewhere || peer.disputes_name()) && epoch >= self.handle.view().epoch() =>
                {
                    self.yield_to(ListedAddress { epoch, address }).await;
                    return true;
                }
                _ => is_settled = false,
            }
        }
        is_settled
    }

    /// Yields to another process that answers at this node's address in the newest record.
    async fn dial_own_address(&mut self, running: Vec<PeerReport>) {
        let addresses = running.into_iter().map(|peer| peer.addr).collect();
        let mut records = self.records_at(addresses).await;
        let own = self.handle.control().snapshot().record;
        records.push(Record::clone(&own));
        if let Some(listed) = ListedAddress::of(self.handle.me(), &own, &records)
            && self.shared.peers.dial_namesake(&listed.address).await == Some(Namesake::OtherProcess)
        {
            self.yield_to(listed).await;
        }
    }

    fn running_members(&self) -> Vec<PeerReport> {
        self.shared.peers.report().into_iter().filter(|peer| peer.connected || peer.disputes_name()).collect()
    }

    async fn records_at(&self, addresses: Vec<String>) -> Vec<Record> {
        let asked =
            addresses.into_iter().map(|address| refused::record_of(self.shared.peers.client_identity(), address));
        join_all(asked).await.into_iter().flatten().map(|(_, record)| record).collect()
    }

    async fn yield_to(&mut self, successor: ListedAddress) {
        let address = successor.address.clone();
        let stored =
            self.shared.run_blocking("storing the successor's address", move |store| successor.store_mark(store));
        if let Err(error) = stored.await {
            tracing::error!(%error, "cannot record that this machine has been replaced");
        }
        self.withdraw(address);
    }

    fn withdraw(&mut self, successor: String) {
        tracing::error!(successor, "this node serves no data: {REPLACED}");
        self.shared.store.fence(REPLACED);
        self.shared.peers.withdraw();
        self.successor = Some(successor);
    }
}
