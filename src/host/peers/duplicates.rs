//! Keeps two processes with one name apart, as when a replaced machine is switched on again.
//!
//! The process at the layout's address is the member. A connection from elsewhere proves nothing by itself, because the
//! member may be behind NAT, or may have moved. Such a connection is therefore refused only while the member has a link
//! with another address. The refused node then dials its own address in the layout, and sees which process answers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::peer::{Peer, PeerReport, is_same_address};
use super::{Inner, Peers};
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::endpoint::{Arrival, NetError};
use crate::net::link::CloseCode;
use crate::node::clock_sync;

/// The reason for refusing a second process under a member's name. Other nodes compare this text, so it cannot change.
const NAME_IN_USE: &str = "a node with this name is already linked from another address";
/// The start of the reason for refusing a node with this node's own name. It cannot change either.
const SAME_NAME: &str = "both ends have the same name; this end is process ";
/// A duplicate is reported for this long after its latest dial.
const REPORT_US: u64 = 10_000_000;

pub(super) struct Duplicates {
    /// [`SAME_NAME`] and a random number that identifies this process.
    own_refusal: String,
    /// True once this node has given up its links to its successor.
    pub(super) has_withdrawn: AtomicBool,
    /// True while this node dials its own address, so that it does not report itself.
    is_dialling: AtomicBool,
    /// The address and the time of the latest dial by another process with this node's name.
    latest: Mutex<Option<(SocketAddr, u64)>>,
}

impl Duplicates {
    pub(super) fn new() -> Self {
        Self {
            own_refusal: format!("{SAME_NAME}{:016x}", clock::random_u64()),
            has_withdrawn: AtomicBool::new(false),
            is_dialling: AtomicBool::new(false),
            latest: Mutex::new(None),
        }
    }

    /// Refuses a node that has this node's name.
    pub(super) fn refuse(&self, arrival: Arrival) {
        if !self.is_dialling.load(Ordering::SeqCst) {
            *lock(&self.latest) = Some((arrival.remote(), clock::mono_us()));
        }
        arrival.refuse(CloseCode::NotMember, &self.own_refusal);
    }
}

impl Inner {
    /// Decides on a connection from a member whose link has another address.
    pub(super) async fn arbitrate(self: Arc<Self>, peer: Arc<Peer>, arrival: Arrival) {
        let listed = self.endpoint.resolve(&peer.member.addr).await;
        let is_listed = |remote| listed.iter().any(|address| is_same_address(*address, remote));
        let Some(link) = peer.current().filter(|_| !is_listed(arrival.remote())) else {
            return self.join(&peer, arrival.welcome(self.clone()));
        };
        self.refuse_stranger(arrival, NAME_IN_USE);
        // The link may lead to a process that has crashed. Only an unanswered packet shows that.
        let _ = link.send_datagram(clock_sync::encode(clock::machine_wall_ms()));
        // If neither process dials from the layout's address, the one that answers there wins.
        if !is_listed(link.remote())
            && let Ok(link) = self.endpoint.dial(&peer.member.addr, &peer.member.name, self.clone()).await
        {
            self.join(&peer, link);
        }
    }
}

/// The process that answers under this node's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::host) enum Namesake {
    ThisProcess,
    OtherProcess,
}

impl PeerReport {
    /// Returns true if the member refuses this node because its name is in use.
    pub(in crate::host) fn disputes_name(&self) -> bool {
        !self.connected && self.trouble.ends_with(NAME_IN_USE)
    }
}

impl Peers {
    /// Closes the links to all members for the rest of this run.
    pub(in crate::host) fn withdraw(&self) {
        self.0.duplicates.has_withdrawn.store(true, Ordering::SeqCst);
        self.set_members([]);
    }

    /// Returns whether the link to `node` leads to its address in the layout, or `None` without a link.
    pub(in crate::host) async fn is_at_listed_address(&self, node: NodeId) -> Option<bool> {
        let peer = self.0.peer(node)?;
        let link = peer.current()?;
        if link.dialled() {
            return Some(true);
        }
        let listed = self.0.endpoint.resolve(&peer.member.addr).await;
        Some(listed.iter().any(|address| is_same_address(*address, link.remote())))
    }

    /// Returns the process with this node's name that answers at `address`. Another process then reports this one.
    pub(in crate::host) async fn dial_namesake(&self, address: &str) -> Option<Namesake> {
        let Inner { endpoint, duplicates, .. } = &*self.0;
        duplicates.is_dialling.store(true, Ordering::SeqCst);
        let outcome = endpoint.dial(address, endpoint.identity().bearer().name(), self.0.clone()).await;
        duplicates.is_dialling.store(false, Ordering::SeqCst);
        let Err(NetError::Refused { why, .. }) = outcome else { return None };
        let namesake = if why == duplicates.own_refusal { Namesake::ThisProcess } else { Namesake::OtherProcess };
        why.starts_with(SAME_NAME).then_some(namesake)
    }

    /// Returns the address of another process with this node's name that has dialled this node recently.
    pub(in crate::host) fn duplicate(&self) -> Option<SocketAddr> {
        let (address, at_us) = (*lock(&self.0.duplicates.latest))?;
        (clock::mono_us() < at_us + REPORT_US).then(|| SocketAddr::new(address.ip().to_canonical(), address.port()))
    }
}
