//! Maintains a QUIC link to every other member and decides which incoming connections to accept.
//!
//! ```text
//!   send(node, class, frame) --> [peer: breaker, current link] --> net
//!   set_members, kick ---------> [task per peer: dial, back off, dial again]
//!   incoming connection -------> member: added to its links | client: passed to `Inbound` | other node: a non-member
//! ```
//!
//! Either of two nodes may dial. Both prefer the link dialled by the node with the smaller ID and otherwise use the
//! other one, so simultaneous dials need no negotiation: the second link is a spare that costs only keep-alives. The
//! node with the larger ID waits briefly before dialling, so there is usually a single link, on which replies can carry
//! the QUIC acknowledgements.
//!
//! Frames in flight on a broken link are lost without notice, so senders must use timeouts. Sending to a peer without a
//! link fails at once; the frame is not queued, because it would be stale by the time a link exists.

mod dial;
mod duplicates;
pub mod layouts;
mod links;
mod loss;
mod non_members;
mod peer;
mod progress;
mod search;
mod silence;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::breaker::{Backoff, Breaker};
use super::clock;
use super::locks::lock;
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::net::endpoint::Endpoint;
use crate::net::link::{self, CloseCode, Link, Route};
use crate::net::stats::NetCounts;
use crate::net::task;
use crate::net::tls::Identity;
use crate::wire::frame::Class;
use crate::wire::validity::Validity;

use duplicates::Duplicates;
pub(super) use duplicates::Namesake;
use layouts::Layouts;
use non_members::NonMembers;
use peer::Peer;
pub use peer::{PeerMember, PeerReport, SendError};
pub(super) use silence::KEEP_ALIVE_MS;

/// The reason given for closing a link to a node of an older release once the upgrade is finalized.
const OUTDATED: &str = "the cluster has finalized a version that this link does not speak";
/// The reason given for refusing a node whose cluster ID differs.
const OTHER_CLUSTER: &str = "the two nodes belong to different clusters with the same first layout, whose data is never \
     merged; export any writes that you need from the node that is in the wrong cluster, empty its data directory, and \
     start it with `join`";

/// Receives incoming traffic and link events. Methods run on network tasks: they must not block or call
/// [`Peers::set_members`].
pub trait Inbound: Send + Sync + 'static {
    /// Delivers one or more frames from a node, ordered per link and class. Frames may arrive shortly before `on_up`
    /// or after `on_down`.
    fn on_frames(&self, from: NodeId, class: Class, frames: Vec<Bytes>);
    fn on_datagram(&self, from: NodeId, datagram: Bytes);
    /// Reports a new link to a member that had none. For each member, `on_up` and `on_down` alternate.
    fn on_up(&self, node: NodeId);
    /// Reports that the link to a member has closed and its frames in flight are lost. If a spare link exists, `on_up`
    /// follows at once. Only SWIM decides whether the member is down.
    fn on_down(&self, node: NodeId, why: &str);
    /// Delivers frames from a native client. Replies are sent on `link`.
    fn on_client_frames(&self, link: &Link, frames: Vec<Bytes>);
    /// Reports that a client's link has closed. Later replies to it are discarded.
    fn on_client_gone(&self, link: &Link);
}

#[derive(Clone, Debug)]
pub struct PeersOptions {
    /// The backoff between failed dials.
    pub backoff: Backoff,
    /// The number of consecutive failures that opens a peer's circuit.
    pub failures_max: u32,
    /// A send queue that stays full for this long counts as one failure.
    pub stalled_ms: u64,
    /// How long the node with the larger ID waits for the other to dial first.
    pub courtesy_ms: u64,
    /// When a peer dials this node, this node closes its own outgoing link to that peer if that link is at least this
    /// old. A node dials only when it has no link, so the peer must have lost the old one, for example by restarting. A
    /// younger link may stem from simultaneous dials and is kept. Must exceed the time a dial takes.
    pub settle_ms: u64,
    /// The most concurrent native client links.
    pub clients_max: usize,
}

impl Default for PeersOptions {
    fn default() -> Self {
        Self {
            backoff: Backoff { first_ms: 50, most_ms: 2_000 },
            failures_max: 5,
            stalled_ms: 500,
            courtesy_ms: 250,
            settle_ms: 5_000,
            clients_max: 1_024,
        }
    }
}

/// A shared handle to the links to all peers.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

struct Inner {
    me: NodeId,
    endpoint: Endpoint,
    inbound: Arc<dyn Inbound>,
    options: PeersOptions,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Locked before `peers` and a peer's `links`, if they are held together.
    non_members: Mutex<NonMembers>,
    layouts: Layouts,
    duplicates: Duplicates,
    dial_turns: Arc<dial::Turns>,
    clients: AtomicUsize,
    clients_refused: AtomicU64,
    strangers_refused: AtomicU64,
    /// The address of the latest node that was refused for its cluster ID, layout or version.
    refused_node: Mutex<Option<SocketAddr>>,
    acceptor: Mutex<Option<JoinHandle<()>>>,
}

impl Peers {
    /// Creates the peer set. Must be called inside the runtime in which the endpoint was bound. Incoming connections
    /// wait until [`Peers::set_members`] is first called.
    pub fn start(me: NodeId, endpoint: Endpoint, inbound: Arc<dyn Inbound>, options: PeersOptions) -> Self {
        Self(Arc::new(Inner {
            me,
            endpoint,
            inbound,
            options,
            peers: RwLock::default(),
            non_members: Mutex::default(),
            layouts: Layouts::default(),
            duplicates: Duplicates::new(),
            dial_turns: Arc::default(),
            clients: AtomicUsize::new(0),
            clients_refused: AtomicU64::new(0),
            strangers_refused: AtomicU64::new(0),
            refused_node: Mutex::new(None),
            acceptor: Mutex::new(None),
        }))
    }

    /// Replaces the set of members, ignoring this node itself. Links to removed or readdressed members are closed. The
    /// first call starts accepting connections; any earlier, members would be refused as unknown.
    pub fn set_members(&self, members: impl IntoIterator<Item = PeerMember>) {
        let mut wanted: BTreeMap<NodeId, PeerMember> = members
            .into_iter()
            .filter(|member| member.id != self.0.me)
            .map(|member| (member.id, member))
            .collect_tree();
        let mut gone = Vec::new();
        let mut peers = self.0.peers.write().expect("no code panics under the lock");
        if self.0.duplicates.has_withdrawn.load(Ordering::SeqCst) {
            wanted.clear();
        }
        peers.retain(|id, peer| {
            let stays = wanted.get(id) == Some(&peer.member);
            if stays {
                wanted.remove(id);
            } else {
                gone.push(peer.clone());
            }
            stays
        });
        for (id, member) in wanted {
            let breaker = Breaker::new(self.0.options.failures_max, self.0.options.backoff);
            let peer = Arc::new(Peer::new(member, self.0.me, breaker));
            task::spawn(dial::maintain_link(Arc::downgrade(&self.0), peer.clone()));
            peers.insert(id, peer);
        }
        drop(peers);
        for peer in gone {
            self.0.remove_member(&peer);
        }
        let promoted = lock(&self.0.non_members).take_members(|link| self.0.peer_of(link));
        for (peer, link) in promoted {
            self.0.join(&peer, link);
        }
        let accept = || task::spawn(links::accept(self.0.endpoint.clone(), Arc::downgrade(&self.0)));
        lock(&self.0.acceptor).get_or_insert_with(accept);
    }

    /// Removes a member but keeps its link open, so that the requests in flight on it get their replies.
    pub(super) fn keep_as_non_member(&self, node: NodeId) {
        let mut non_members = lock(&self.0.non_members);
        let Some(peer) = self.0.peers.write().expect("no code panics under the lock").remove(&node) else { return };
        if let Some(link) = peer.current().filter(|_| non_members.has_room_for(node)) {
            lock(&peer.links).remove(&link);
            non_members.insert(node, link);
        }
        drop(non_members);
        self.0.remove_member(&peer);
    }

    /// Queues one frame for a member without blocking.
    pub fn send(&self, to: NodeId, class: Class, frame: &Bytes) -> Result<(), SendError> {
        self.send_all(to, class, std::slice::from_ref(frame)).1
    }

    /// Queues frames for a member in order until one is refused. Returns the number queued and the error, if any. This
    /// takes one lock and one wake-up, so it is cheaper than repeated calls to [`Peers::send`].
    pub fn send_all(&self, to: NodeId, class: Class, frames: &[Bytes]) -> (usize, Result<(), SendError>) {
        self.send_all_on(to, Route::Class(class), frames)
    }

    /// Like [`Peers::send_all`], for any stream.
    pub(super) fn send_all_on(&self, to: NodeId, route: Route, frames: &[Bytes]) -> (usize, Result<(), SendError>) {
        match self.0.peer(to) {
            Some(peer) => peer.send_all(route, frames, self.0.options.stalled_ms),
            None => (0, Err(SendError::NotMember)),
        }
    }

    /// Returns the link to `to`, which need not be a member.
    pub(super) fn control_link(&self, to: NodeId) -> Option<Link> {
        let link = self.0.peer(to).and_then(|peer| peer.current()).or_else(|| lock(&self.0.non_members).link(to));
        link.filter(|link| link.protocol().is_peer())
    }

    /// Closes the links to members whose protocol version is below `version`, and refuses such links from now on.
    pub(super) fn refuse_peers_below(&self, version: u16) {
        self.0.endpoint.identity().refuse_peers_below(version);
        let peers: Vec<_> = self.0.peers.read().expect("no code panics under the lock").values().cloned().collect();
        for peer in peers {
            let links = lock(&peer.links);
            for link in links.dialled.iter().chain(&links.accepted).filter(|link| link.protocol().version() < version) {
                link.close(CloseCode::NotMember, OUTDATED);
            }
        }
    }

    /// Refuses the nodes of other clusters from now on. The first call also closes the links of the non-members that are not
    /// members by `is_member`, because their handshakes compared no IDs.
    pub(super) fn set_cluster_id(&self, id: u64, is_member: impl Fn(NodeId) -> bool) {
        if self.0.endpoint.identity().set_cluster_id(id) {
            lock(&self.0.non_members).close_unless(is_member, "this node has a new cluster record; dial again");
        }
    }

    /// Returns the address of the latest node that was refused for its cluster ID, layout or version, and forgets it.
    pub(super) fn take_refused_node(&self) -> Option<SocketAddr> {
        lock(&self.0.refused_node).take()
    }

    /// Returns this node's identity for client links.
    pub(super) fn client_identity(&self) -> Identity {
        self.0.endpoint.identity().without_layout()
    }

    /// Sends an unreliable datagram to a member.
    pub fn send_datagram(&self, to: NodeId, datagram: Bytes) -> Result<(), SendError> {
        self.0.peer(to).ok_or(SendError::NotMember)?.send_datagram(datagram)
    }

    /// Returns true if a link to `node` exists.
    pub fn connected(&self, node: NodeId) -> bool {
        self.0.peer(node).is_some_and(|peer| peer.current().is_some())
    }

    /// The bytes of `class` that wait on the link to `node`; 0 without a link.
    pub(super) fn queued_bytes(&self, node: NodeId, class: Class) -> usize {
        self.0.peer(node).and_then(|peer| peer.current()).map_or(0, |link| link.waiting(class).0)
    }

    /// QUIC's counters for the link to `node`, if there is one.
    pub(super) fn path(&self, node: NodeId) -> Option<link::PathCounts> {
        Some(self.0.peer(node)?.current()?.path())
    }

    /// Measures each member's packet loss, and closes the links to members that no longer answer. Call it once a second.
    /// Returns the members whose links are working off a backlog.
    pub(super) fn sample_links(&self, now_us: u64) -> Vec<NodeId> {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        peers.values().for_each(|peer| peer.sample_link(now_us));
        peers.values().filter(|peer| peer.sample_progress()).map(|peer| peer.member.id).collect()
    }

    /// Returns the name of each member to which packets were recently lost, with the lost share in thousandths.
    pub(super) fn losses(&self) -> Vec<(String, u64)> {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        let losses = peers.values().map(|peer| (peer.member.name.clone(), lock(&peer.loss).permille()));
        losses.filter(|(_, permille)| *permille > 0).collect()
    }

    /// The smoothed round-trip time to the most distant connected member; 0 without links.
    pub(super) fn longest_round_trip_us(&self) -> u64 {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        peers.values().filter_map(|peer| peer.current()).map(|link| link.path().round_trip_us).max().unwrap_or(0)
    }

    /// Returns true if so many members have a different layout that this node must refuse requests. Always false once
    /// the members have agreed on a record, and with it on this node's layout.
    pub fn is_outvoted(&self) -> bool {
        self.0.layouts.is_outvoted() && !self.0.endpoint.identity().has_cluster_id()
    }

    /// The remote addresses of the links to `node`. They usually equal its listening address, because a node dials from
    /// its listening socket.
    pub fn remotes(&self, node: NodeId) -> Vec<SocketAddr> {
        let Some(peer) = self.0.peer(node) else { return Vec::new() };
        let links = lock(&peer.links);
        [&links.dialled, &links.accepted].into_iter().flatten().map(Link::remote).collect()
    }

    /// Returns the member whose current link leads to `address`.
    pub(super) fn member_at(&self, address: SocketAddr) -> Option<NodeId> {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        let leads_there = |link: Link| peer::is_same_address(link.remote(), address);
        peers.values().find(|peer| peer.current().is_some_and(leads_there)).map(|peer| peer.member.id)
    }

    /// Closes the member's circuit and dials it without waiting for the backoff.
    pub fn kick(&self, node: NodeId) {
        if let Some(peer) = self.0.peer(node) {
            peer.close_circuit();
            peer.kicked.store(true, Ordering::Relaxed);
            peer.wake.notify_one();
        }
    }

    /// Returns a report for each member, sorted by ID.
    pub fn report(&self) -> Vec<PeerReport> {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        peers.values().map(|peer| peer.report()).collect()
    }

    /// The number of open native client links.
    #[cfg(test)]
    pub fn clients(&self) -> usize {
        self.0.clients.load(Ordering::Relaxed)
    }

    /// Returns the number of clients refused at the connection limit and the number of nodes refused as non-members.
    pub fn refused(&self) -> (u64, u64) {
        (self.0.clients_refused.load(Ordering::Relaxed), self.0.strangers_refused.load(Ordering::Relaxed))
    }

    pub(crate) fn certificate_validity(&self) -> Validity {
        Validity::at(self.0.endpoint.identity().validity_s(), clock::wall_ms())
    }

    /// Whole days until this node's certificate expires; 0 on its last day and afterwards.
    pub fn certificate_days(&self) -> u64 {
        self.0.endpoint.identity().days_left(clock::wall_ms()).try_into().unwrap_or(0)
    }

    /// The QUIC endpoint's counters.
    pub fn net_counts(&self) -> NetCounts {
        self.0.endpoint.stats().counts()
    }

    /// Stops dialling and accepting, closes all links and waits up to `wait_ms` for the peers to be notified.
    #[cfg(test)]
    pub async fn shutdown(&self, wait_ms: u64) {
        if let Some(acceptor) = lock(&self.0.acceptor).take() {
            acceptor.abort();
        }
        let peers = std::mem::take(&mut *self.0.peers.write().expect("no code panics under the lock"));
        for peer in peers.values() {
            peer.removed.store(true, Ordering::Relaxed);
            peer.wake.notify_one();
        }
        self.0.endpoint.close(CloseCode::Shutdown, "this node is shutting down", wait_ms).await;
    }
}

#[cfg(test)]
mod tests;
