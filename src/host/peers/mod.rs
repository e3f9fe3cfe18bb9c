//! Maintains a QUIC link to every other member and decides which incoming connections to accept.
//!
//! ```text
//!   send(node, class, frame) --> [peer: breaker, current link] --> net
//!   set_members, kick ---------> [task per peer: dial, back off, dial again]
//!   incoming connection -------> member: added to its links | client: passed to `Inbound` | other node: a guest
//! ```
//!
//! Either of two nodes may dial. Both prefer the link dialled by the node with the smaller ID and otherwise use the
//! other one, so simultaneous dials need no negotiation: the second link is a spare that costs only keep-alives. The
//! node with the larger ID waits briefly before dialling, so there is usually a single link, on which replies can carry
//! the QUIC acknowledgements.
//!
//! Frames in flight on a broken link are lost without notice, so senders must use timeouts. Sending to a peer without a
//! link fails at once; the frame is not queued, because it would be stale by the time a link exists.

mod guests;
pub mod layouts;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::breaker::{Backoff, Breaker, Circuit};
use super::clock;
use crate::data::id::NodeId;
use crate::net::endpoint::{Arrival, Endpoint, NetError};
use crate::net::link::{self, CloseCode, Link, LinkEnd, Route, Sink};
use crate::net::stats::NetCounts;
use crate::net::task;
use crate::net::tls::{PeerIdentity, Protocol, TlsError};
use crate::wire::frame::{Class, FrameError};

use guests::Guests;
use layouts::Layouts;

/// The reason given for closing a link to a node of an older release once the upgrade is finalized.
const OUTDATED: &str = "the cluster has finalized a version that this link does not speak";

/// A link that lasted this long resets the redial backoff.
const STABLE_LINK_US: u64 = 1_000_000;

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

/// A member to which a link is maintained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerMember {
    pub id: NodeId,
    /// The name in the member's certificate.
    pub name: String,
    /// `host:port`.
    pub addr: String,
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
    /// Distinguishes simultaneous dials from a peer restart. A node dials only when it has no link, so an incoming link
    /// means that the peer has lost any outgoing link older than this, which is then closed. Must exceed the time a
    /// dial takes.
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

/// Why a frame was not queued. No part of the frame is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SendError {
    #[error("no such member")]
    NotMember,
    #[error("not connected to this member")]
    NotConnected,
    #[error("this member has stopped reading; its circuit breaker is open")]
    CircuitOpen,
    #[error("the send queue to this member is full")]
    Full,
    #[error("cannot be sent: {0}")]
    Unframeable(#[from] FrameError),
    #[error("a datagram of {len} bytes, but the link carries at most {max}")]
    DatagramTooLarge { len: usize, max: usize },
}

/// The link state and traffic counters of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    pub id: NodeId,
    pub name: String,
    pub addr: String,
    pub connected: bool,
    pub circuit: Circuit,
    /// Frames queued for sending; `sent_bytes` is their total size.
    pub sent_frames: u64,
    pub sent_bytes: u64,
    pub dropped: Dropped,
    /// The number of links established after the first.
    pub reconnects: u64,
    pub dials_failed: u64,
    pub round_trip_us: u64,
    /// Why the last dial failed or the last link closed. Empty while the link is healthy.
    pub trouble: String,
}

/// Counts of frames and datagrams that were not queued, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dropped {
    pub not_connected: u64,
    pub circuit_open: u64,
    pub full: u64,
    pub unframeable: u64,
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
    guests: Mutex<Guests>,
    layouts: Layouts,
    clients: AtomicUsize,
    clients_refused: AtomicU64,
    strangers_refused: AtomicU64,
    acceptor: Mutex<Option<JoinHandle<()>>>,
}

struct Peer {
    member: PeerMember,
    /// True if this node's ID is smaller than the peer's.
    dials_first: bool,
    links: Mutex<Links>,
    /// The link used for sending. It is a copy from `links` under its own lock, because every send reads it.
    current: RwLock<Option<Link>>,
    /// The state last reported to `Inbound`: `None` for down, or the value of `Links::ended` when reported up.
    reported: Mutex<Option<u64>>,
    /// True if the breaker must be consulted before sending.
    troubled: AtomicBool,
    breaker: Mutex<Breaker>,
    /// The time since which the send queue has been full, or 0 if it is not full.
    full_since_us: AtomicU64,
    /// Wakes the peer's dialling task.
    wake: Notify,
    /// True if the next dial should skip its backoff.
    kicked: AtomicBool,
    removed: AtomicBool,
    sent_frames: AtomicU64,
    sent_bytes: AtomicU64,
    not_connected: AtomicU64,
    circuit_open: AtomicU64,
    full: AtomicU64,
    unframeable: AtomicU64,
    ups: AtomicU64,
    dials_failed: AtomicU64,
    trouble: Mutex<String>,
}

#[derive(Default)]
struct Links {
    dialled: Option<Link>,
    dialled_us: u64,
    accepted: Option<Link>,
    /// The number of links that closed while they were in use for sending.
    ended: u64,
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
            guests: Mutex::default(),
            layouts: Layouts::default(),
            clients: AtomicUsize::new(0),
            clients_refused: AtomicU64::new(0),
            strangers_refused: AtomicU64::new(0),
            acceptor: Mutex::new(None),
        }))
    }

    /// Replaces the set of members, ignoring this node itself. Links to removed or readdressed members are closed. The
    /// first call starts accepting connections; any earlier, members would be refused as unknown.
    pub fn set_members(&self, members: impl IntoIterator<Item = PeerMember>) {
        let mut wanted: BTreeMap<NodeId, PeerMember> =
            members.into_iter().filter(|member| member.id != self.0.me).map(|member| (member.id, member)).collect();
        let mut gone = Vec::new();
        let mut peers = self.0.peers.write().expect("no code panics under the lock");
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
            let peer = Arc::new(Peer::new(member, self.0.me, &self.0.options));
            task::spawn(maintain_link(Arc::downgrade(&self.0), peer.clone()));
            peers.insert(id, peer);
        }
        drop(peers);
        for peer in gone {
            self.0.remove_member(&peer);
        }
        let promoted = lock(&self.0.guests).take_members(|link| self.0.peer_of(link));
        for (peer, link) in promoted {
            self.0.join(&peer, link);
        }
        let accept = || task::spawn(accept(self.0.endpoint.clone(), Arc::downgrade(&self.0)));
        lock(&self.0.acceptor).get_or_insert_with(accept);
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

    /// Returns a link of version 6 or later to a member or guest, if there is one. Control messages need such a link.
    pub(super) fn control_link(&self, to: NodeId) -> Option<Link> {
        let link = match self.0.peer(to) {
            Some(peer) => peer.current(),
            None => lock(&self.0.guests).link(to),
        };
        link.filter(|link| link.protocol().is_peer() && link.protocol().is_v6())
    }

    /// Returns true if the link to a member has version 5, so that the member runs the first release.
    pub(super) fn has_v5_link(&self, to: NodeId) -> bool {
        self.0.peer(to).and_then(|peer| peer.current()).is_some_and(|link| !link.protocol().is_v6())
    }

    /// Closes the members' links below this version and refuses new ones.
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

    /// Sends an unreliable datagram to a member.
    pub fn send_datagram(&self, to: NodeId, datagram: Bytes) -> Result<(), SendError> {
        let peer = self.0.peer(to).ok_or(SendError::NotMember)?;
        let Some(link) = peer.current() else {
            count(&peer.not_connected, 1);
            return Err(SendError::NotConnected);
        };
        link.send_datagram(datagram).map_err(|error| peer.refused(error, 1))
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

    /// The smoothed round-trip time to the most distant connected member; 0 without links.
    pub(super) fn longest_round_trip_us(&self) -> u64 {
        let peers = self.0.peers.read().expect("no code panics under the lock");
        peers.values().filter_map(|peer| peer.current()).map(|link| link.path().round_trip_us).max().unwrap_or(0)
    }

    /// Returns true if so many members have a different layout that this node must refuse requests. After
    /// finalization this is never the case, because the members have agreed on this node's layout.
    pub fn is_outvoted(&self) -> bool {
        self.0.layouts.is_outvoted() && !self.0.endpoint.identity().refuses(Protocol::PeerV5)
    }

    /// The remote addresses of the links to `node`. They usually equal its listening address, because a node dials from
    /// its listening socket.
    pub fn remotes(&self, node: NodeId) -> Vec<SocketAddr> {
        let Some(peer) = self.0.peer(node) else { return Vec::new() };
        let links = lock(&peer.links);
        [&links.dialled, &links.accepted].into_iter().flatten().map(Link::remote).collect()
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
    pub fn clients(&self) -> usize {
        self.0.clients.load(Ordering::Relaxed)
    }

    /// Returns the number of clients refused at the connection limit and the number of nodes refused as non-members.
    pub fn refused(&self) -> (u64, u64) {
        (self.0.clients_refused.load(Ordering::Relaxed), self.0.strangers_refused.load(Ordering::Relaxed))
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

impl Inner {
    fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().expect("no code panics under the lock").get(&node).cloned()
    }

    /// The member at the other end of `link`.
    fn peer_of(&self, link: &Link) -> Option<Arc<Peer>> {
        self.member(link.peer())
    }

    fn member(&self, identity: &PeerIdentity) -> Option<Arc<Peer>> {
        let PeerIdentity::Node(name) = identity else { return None };
        self.peer(NodeId::from_name(name)).filter(|peer| peer.member.name == *name)
    }

    /// Registers a new link to or from a member.
    fn join(&self, peer: &Peer, link: Link) {
        let mut links = lock(&peer.links);
        if peer.removed.load(Ordering::Relaxed) {
            return link.close(CloseCode::NotMember, "no longer a member");
        }
        // The handshake may have begun before the upgrade was finalized.
        if self.endpoint.identity().refuses(link.protocol()) {
            return link.close(CloseCode::NotMember, OUTDATED);
        }
        let now_us = clock::mono_us();
        let mut lost = None;
        let replaced = if link.dialled() {
            links.dialled_us = now_us;
            links.dialled.replace(link.clone())
        } else {
            if now_us.saturating_sub(links.dialled_us) >= self.options.settle_ms * 1000 {
                lost = links.dialled.take();
            }
            links.accepted.replace(link.clone())
        };
        // The link may have closed before it was registered, in which case no further close event follows.
        if link.end().is_some() {
            links.remove(&link);
        }
        peer.choose(&mut links);
        drop(links);
        for replaced in [replaced, lost].into_iter().flatten() {
            replaced.close(CloseCode::Replaced, "replaced by a newer link");
        }
        self.report_change(peer, "the link closed immediately after opening");
    }

    /// Unregisters a member's closed link.
    fn leave(&self, peer: &Peer, link: &Link, why: &str) {
        let mut links = lock(&peer.links);
        links.remove(link);
        peer.choose(&mut links);
        drop(links);
        self.report_change(peer, why);
    }

    /// Reports to `Inbound` any change since the last report. Comparing states keeps up and down alternating,
    /// regardless of which task runs first.
    fn report_change(&self, peer: &Peer, why: &str) {
        let mut reported = lock(&peer.reported);
        let links = lock(&peer.links);
        let now = peer.current().map(|_| links.ended);
        drop(links);
        // Always wake the dialling task: it may be waiting on a link that opened and closed between two reports.
        peer.wake.notify_one();
        if *reported == now {
            return;
        }
        if reported.is_some() {
            *lock(&peer.trouble) = why.to_owned();
            self.inbound.on_down(peer.member.id, why);
        }
        if now.is_some() {
            count(&peer.ups, 1);
            peer.close_circuit();
            lock(&peer.trouble).clear();
            self.layouts.meet(peer.member.id, true);
            self.inbound.on_up(peer.member.id);
        }
        *reported = now;
    }

    /// Records that a member has a different layout. This is ignored while a link exists: either the observation is
    /// stale, or the link closes soon and the next dial repeats it.
    fn note_other_layout(&self, peer: &Peer) {
        if peer.current().is_none() && !self.endpoint.identity().refuses(Protocol::PeerV5) {
            self.layouts.meet(peer.member.id, false);
        }
    }

    /// Closes the links of a member that was removed or readdressed.
    fn remove_member(&self, peer: &Peer) {
        peer.removed.store(true, Ordering::Relaxed);
        peer.wake.notify_one();
        let mut held = lock(&peer.links);
        let links = std::mem::take(&mut *held);
        peer.choose(&mut held);
        drop(held);
        self.report_change(peer, "no longer a member");
        for link in [links.dialled, links.accepted].into_iter().flatten() {
            link.close(CloseCode::NotMember, "the layout has changed");
        }
    }

    fn arrive(self: &Arc<Self>, arrival: Arrival) {
        if !arrival.protocol().is_peer() {
            return self.arrive_client(arrival);
        }
        // The lock keeps `set_members` from missing a guest that it has just made a member.
        let mut guests = lock(&self.guests);
        if let Some(peer) = self.member(arrival.peer()) {
            drop(guests);
            return self.join(&peer, arrival.welcome(self.clone()));
        }
        let name = arrival.peer().name();
        let id = NodeId::from_name(name);
        let has_free_id = id != self.me && self.peer(id).is_none();
        if arrival.protocol().is_v6() && has_free_id && guests.has_room_for(id) {
            return guests.insert(id, arrival.welcome(self.clone()));
        }
        let text = format!("{name} is not a member of the layout");
        let refused = self.strangers_refused.fetch_add(1, Ordering::Relaxed) + 1;
        // The node keeps redialling, so log only at powers of two.
        if refused.is_power_of_two() {
            tracing::warn!(remote = %arrival.remote(), refused, "refused: {text}");
        }
        arrival.refuse(CloseCode::NotMember, &text);
    }

    fn arrive_client(self: &Arc<Self>, arrival: Arrival) {
        if self.clients.fetch_add(1, Ordering::Relaxed) >= self.options.clients_max {
            self.clients.fetch_sub(1, Ordering::Relaxed);
            count(&self.clients_refused, 1);
            return arrival.refuse(CloseCode::Overloaded, "too many clients on this node; try another");
        }
        arrival.welcome(self.clone());
    }
}

impl Sink for Inner {
    fn on_frames(&self, link: &Link, class: Class, frames: Vec<Bytes>) {
        if link.protocol().is_peer() {
            self.inbound.on_frames(NodeId::from_name(link.peer().name()), class, frames);
        } else {
            self.inbound.on_client_frames(link, frames);
        }
    }

    fn on_datagram(&self, link: &Link, datagram: Bytes) {
        // Only members gossip.
        if let Some(peer) = self.peer_of(link).filter(|_| link.protocol().is_peer()) {
            self.inbound.on_datagram(peer.member.id, datagram);
        }
    }

    fn on_closed(&self, link: &Link, end: &LinkEnd) {
        if !link.protocol().is_peer() {
            self.clients.fetch_sub(1, Ordering::Relaxed);
            return self.inbound.on_client_gone(link);
        }
        lock(&self.guests).remove(link);
        if let Some(peer) = self.peer_of(link) {
            self.leave(&peer, link, &end.text);
        }
    }
}

impl Peer {
    fn new(member: PeerMember, me: NodeId, options: &PeersOptions) -> Self {
        Self {
            dials_first: me < member.id,
            member,
            links: Mutex::default(),
            current: RwLock::default(),
            reported: Mutex::default(),
            troubled: AtomicBool::new(false),
            breaker: Mutex::new(Breaker::new(options.failures_max, options.backoff)),
            full_since_us: AtomicU64::new(0),
            wake: Notify::new(),
            kicked: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            sent_frames: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            not_connected: AtomicU64::new(0),
            circuit_open: AtomicU64::new(0),
            full: AtomicU64::new(0),
            unframeable: AtomicU64::new(0),
            ups: AtomicU64::new(0),
            dials_failed: AtomicU64::new(0),
            trouble: Mutex::default(),
        }
    }

    fn send_all(&self, route: Route, frames: &[Bytes], stalled_ms: u64) -> (usize, Result<(), SendError>) {
        let current = self.current.read().expect("no code panics under the lock");
        let Some(link) = current.as_ref() else {
            count(&self.not_connected, frames.len() as u64);
            return (0, Err(SendError::NotConnected));
        };
        let troubled = self.troubled.load(Ordering::Relaxed);
        if troubled && !lock(&self.breaker).admit(clock::mono_us()) {
            count(&self.circuit_open, frames.len() as u64);
            return (0, Err(SendError::CircuitOpen));
        }
        let (taken, outcome) = link.send_all_on(route, frames);
        drop(current);
        if taken > 0 {
            count(&self.sent_frames, taken as u64);
            count(&self.sent_bytes, frames[..taken].iter().map(|frame| frame.len() as u64).sum());
        }
        match outcome {
            Ok(()) => {
                if troubled {
                    self.close_circuit();
                }
                (taken, Ok(()))
            }
            Err(error) => {
                if error == link::SendError::Full {
                    self.stalled(taken > 0, stalled_ms);
                }
                (taken, Err(self.refused(error, (frames.len() - taken) as u64)))
            }
        }
    }

    /// Records that the send queue is full. A brief burst is harmless; a queue that stays full counts as a breaker
    /// failure.
    fn stalled(&self, took_some: bool, stalled_ms: u64) {
        let now_us = clock::mono_us().max(1);
        let since_us = self.full_since_us.load(Ordering::Relaxed);
        self.troubled.store(true, Ordering::Relaxed);
        if took_some || since_us == 0 {
            self.full_since_us.store(now_us, Ordering::Relaxed);
            return;
        }
        let mut breaker = lock(&self.breaker);
        // The trial of a half-open circuit fails immediately.
        if breaker.circuit() == Circuit::HalfOpen || now_us.saturating_sub(since_us) >= stalled_ms * 1000 {
            self.full_since_us.store(now_us, Ordering::Relaxed);
            breaker.fail(now_us, clock::random_u64());
        }
    }

    /// Closes the peer's circuit and clears its failure state.
    fn close_circuit(&self) {
        self.full_since_us.store(0, Ordering::Relaxed);
        let mut breaker = lock(&self.breaker);
        breaker.succeed();
        self.troubled.store(false, Ordering::Relaxed);
    }

    fn refused(&self, error: link::SendError, frames: u64) -> SendError {
        let (counter, error) = match error {
            link::SendError::Full => (&self.full, SendError::Full),
            link::SendError::Closed => (&self.not_connected, SendError::NotConnected),
            link::SendError::Unframeable(error) => (&self.unframeable, SendError::Unframeable(error)),
            link::SendError::DatagramTooLarge { len, max } => {
                (&self.unframeable, SendError::DatagramTooLarge { len, max })
            }
        };
        count(counter, frames);
        error
    }

    fn current(&self) -> Option<Link> {
        self.current.read().expect("no code panics under the lock").clone()
    }

    /// Selects the link for sending. Both ends prefer the one dialled by the node with the smaller ID.
    fn choose(&self, links: &mut Links) {
        let (first, second) = match self.dials_first {
            true => (&links.dialled, &links.accepted),
            false => (&links.accepted, &links.dialled),
        };
        let chosen = first.as_ref().or(second.as_ref()).cloned();
        let mut current = self.current.write().expect("no code panics under the lock");
        // A link that was only superseded stays open and delivers its frames, so it does not count as ended.
        if current.is_some() && *current != links.dialled && *current != links.accepted {
            links.ended += 1;
        }
        *current = chosen;
    }

    fn report(&self) -> PeerReport {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let current = self.current();
        PeerReport {
            id: self.member.id,
            name: self.member.name.clone(),
            addr: self.member.addr.clone(),
            connected: current.is_some(),
            circuit: lock(&self.breaker).circuit(),
            sent_frames: read(&self.sent_frames),
            sent_bytes: read(&self.sent_bytes),
            dropped: Dropped {
                not_connected: read(&self.not_connected),
                circuit_open: read(&self.circuit_open),
                full: read(&self.full),
                unframeable: read(&self.unframeable),
            },
            reconnects: read(&self.ups).saturating_sub(1),
            dials_failed: read(&self.dials_failed),
            round_trip_us: current.map_or(0, |link| link.path().round_trip_us),
            trouble: lock(&self.trouble).clone(),
        }
    }
}

impl Links {
    /// Removes `link` if it is one of the registered links.
    fn remove(&mut self, link: &Link) {
        let place = if link.dialled() { &mut self.dialled } else { &mut self.accepted };
        if place.as_ref() == Some(link) {
            *place = None;
        }
    }
}

/// Accepts incoming connections. A layout mismatch counts only if it comes from a member, so that an unknown node
/// cannot take this one out of service.
async fn accept(endpoint: Endpoint, inner: Weak<Inner>) {
    loop {
        tokio::select! {
            Some(arrival) = endpoint.accept() => {
                let Some(inner) = inner.upgrade() else { return };
                inner.arrive(arrival);
            }
            Some(misfit) = endpoint.misfit() => {
                let Some(inner) = inner.upgrade() else { return };
                if let Some(peer) = inner.member(&misfit) {
                    inner.note_other_layout(&peer);
                }
            }
            else => return,
        }
    }
}

/// Dials one peer whenever it has no link. Ends when the peer is removed or `Peers` is dropped.
async fn maintain_link(inner: Weak<Inner>, peer: Arc<Peer>) {
    let mut wait_ms = 0;
    let mut short_lived = 0;
    while !peer.removed.load(Ordering::Relaxed) {
        if peer.current().is_some() {
            let since_us = clock::mono_us();
            while peer.current().is_some() && !peer.removed.load(Ordering::Relaxed) {
                peer.wake.notified().await;
            }
            let Some(peers) = inner.upgrade() else { return };
            // A link that breaks immediately is likely to break again, so back off as after a failed dial.
            let lived = clock::mono_us().saturating_sub(since_us) >= STABLE_LINK_US;
            short_lived = if lived { 0 } else { short_lived + 1 };
            wait_ms = if lived { 0 } else { peers.options.backoff.wait_ms(short_lived, clock::random_u64()) };
            continue;
        }
        let Some(peers) = inner.upgrade() else { return };
        let courtesy_ms = if peer.dials_first { 0 } else { peers.options.courtesy_ms };
        drop(peers);
        // A kick ends the wait early. An incoming link is noticed after the wait.
        let kicked = async {
            while !peer.kicked.load(Ordering::Relaxed) && !peer.removed.load(Ordering::Relaxed) {
                peer.wake.notified().await;
            }
        };
        let _ = timeout(Duration::from_millis(wait_ms + courtesy_ms), kicked).await;
        let Some(peers) = inner.upgrade() else { return };
        if peer.current().is_none() && !peer.removed.load(Ordering::Relaxed) {
            peer.kicked.store(false, Ordering::Relaxed);
            wait_ms = dial(&peers, &peer).await;
        }
    }
}

/// Dials once and returns the wait in milliseconds before the next attempt.
async fn dial(peers: &Arc<Inner>, peer: &Peer) -> u64 {
    // The backoff has already elapsed; this call only marks the dial as the breaker's trial.
    let _ = lock(&peer.breaker).admit(clock::mono_us());
    match peers.endpoint.dial(&peer.member.addr, &peer.member.name, peers.clone()).await {
        Ok(link) => {
            peers.join(peer, link);
            0
        }
        Err(error) => {
            if matches!(error, NetError::Tls(TlsError::OtherLayout { .. })) {
                peers.note_other_layout(peer);
            }
            let text = error.to_string();
            count(&peer.dials_failed, 1);
            let mut trouble = lock(&peer.trouble);
            if *trouble != text {
                match error {
                    // The peer is reachable, but the error persists until an operator changes a setting.
                    NetError::Tls(_) => tracing::error!(peer = peer.member.name, "no link: {text}"),
                    _ => tracing::info!(peer = peer.member.name, "{text}"),
                }
                *trouble = text;
            }
            drop(trouble);
            let random = clock::random_u64();
            let mut breaker = lock(&peer.breaker);
            breaker.fail(clock::mono_us(), random);
            peers.options.backoff.wait_ms(breaker.failures(), random)
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics under the lock")
}

fn count(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

#[cfg(test)]
mod tests;
