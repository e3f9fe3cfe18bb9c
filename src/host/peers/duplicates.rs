//! Keeps two processes with one name apart, as when a replaced machine is switched on again.
//!
//! The process at the layout's address is the member. A connection from elsewhere proves nothing by itself, because the
//! member may be behind NAT, or may have moved. Such a connection is therefore refused only while the member has a link
//! with another address. The refused node then dials its own address in the layout, and sees which process answers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::peer::{Peer, is_same_address};
use super::{Inner, Peers};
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
    /// Signalled when a member refuses this node with [`NAME_IN_USE`].
    refused: Notify,
    /// True while this node dials its own address, so that it does not report itself.
    is_dialling: AtomicBool,
    /// The address and the time of the latest dial by another process with this node's name.
    latest: Mutex<Option<(SocketAddr, u64)>>,
}

impl Duplicates {
    pub(super) fn new() -> Self {
        Self {
            own_refusal: format!("{SAME_NAME}{:016x}", clock::random_u64()),
            refused: Notify::new(),
            is_dialling: AtomicBool::new(false),
            latest: Mutex::new(None),
        }
    }

    pub(super) fn on_dial_failed(&self, error: &NetError) {
        if matches!(error, NetError::Refused { why, .. } if why == NAME_IN_USE) {
            self.refused.notify_one();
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

impl Peers {
    /// Waits until a member refuses this node because its name is in use. Returns the addresses of the members that are
    /// known to run.
    pub(in crate::host) async fn until_name_is_disputed(&self) -> Vec<String> {
        self.0.duplicates.refused.notified().await;
        let running = self.report().into_iter().filter(|peer| peer.connected || peer.trouble.ends_with(NAME_IN_USE));
        running.map(|peer| peer.addr).collect()
    }

    /// Returns true if another process with this node's name answers at `address`. That process then reports this one.
    pub(in crate::host) async fn dial_duplicate(&self, address: &str) -> bool {
        let Inner { endpoint, duplicates, .. } = &*self.0;
        duplicates.is_dialling.store(true, Ordering::SeqCst);
        let outcome = endpoint.dial(address, endpoint.identity().bearer().name(), self.0.clone()).await;
        duplicates.is_dialling.store(false, Ordering::SeqCst);
        let Err(NetError::Refused { why, .. }) = outcome else { return false };
        why.starts_with(SAME_NAME) && why != duplicates.own_refusal
    }

    /// Returns the address of another process with this node's name that has dialled this node recently.
    pub(in crate::host) fn duplicate(&self) -> Option<SocketAddr> {
        let (address, at_us) = (*lock(&self.0.duplicates.latest))?;
        (clock::mono_us() < at_us + REPORT_US).then(|| SocketAddr::new(address.ip().to_canonical(), address.port()))
    }
}
