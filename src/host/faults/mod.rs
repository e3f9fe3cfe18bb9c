//! Fault injection for a node started with `allow_faults`. On a client's command the node partitions itself, pauses,
//! exits, wipes its store, slows its links or its disk, or shifts its clock.
//!
//! ```text
//!   command --> Plan (active faults and their expiry) --> rules per peer --> FaultControl --> the node's UDP socket
//!                 |                                   |-> disk delays ----> DiskControl ---> the node's store
//!                 |                                   '-> offset ---------> host::clock
//!                 '--> after the reply: pause or kill the process, or mark the data directory for wiping
//! ```
//!
//! 1. Network faults are applied by peer address on the node's single UDP socket. Clients have other addresses and are
//!    not affected.
//! 2. A peer's addresses are those its name in the layout resolves to, plus those of its current links.
//! 3. A fault with a duration expires even if its client has gone. Every status response lists the active faults.

mod plan;
mod process;

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::Notify;

use super::clock;
use super::options::NodeConfig;
use super::peers::Peers;
use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::host::locks::lock;
use crate::net::fault::FaultControl;
use crate::net::link::Link;
use crate::net::task;
use crate::ring::view::View;
use crate::storage::{DiskControl, wipe};
use crate::wire::fault::{Doom, FaultOrder, FaultStatus, PeerFault};
use crate::wire::frame::Class;

use plan::Plan;

/// How often the links to peers with an injected network fault are checked for new addresses.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for resolving a peer's host name.
const LOOKUP_MAX: Duration = Duration::from_secs(1);
/// The most resolved addresses kept per peer.
const ADDRESSES_MAX: usize = 16;
/// The delay before an injected pause or kill, so that the reply to the fault command can leave the machine.
const REPLY_SEND_TIME: Duration = Duration::from_millis(50);
/// Before an injected pause or kill, the longest wait for the command's reply to leave the link's queue.
const REPLY_QUEUE_TIME_MAX: Duration = Duration::from_millis(500);

/// Applies and tracks the faults injected into one node.
pub struct Faults {
    me: NodeId,
    name: String,
    folder: PathBuf,
    control: Arc<FaultControl>,
    disk: Option<Arc<DiskControl>>,
    peers: Peers,
    state: Mutex<State>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct State {
    plan: Plan,
    /// The addresses of the peers that have an active network fault.
    addresses: HashMap<NodeId, HashSet<SocketAddr>>,
    /// The peers in other zones, to which `quic.fault_bandwidth` applies while their packets are delayed.
    distant: Vec<NodeId>,
    /// The offset most recently applied to the clock.
    clock_offset_ms: i64,
}

impl Faults {
    /// Starts the task that expires faults. Must be called inside a tokio runtime. `control` must belong to the socket
    /// that `peers` uses. Without `disk`, which controls the node's store, a slow disk is refused.
    pub(crate) fn start(
        config: &NodeConfig,
        control: Arc<FaultControl>,
        disk: Option<Arc<DiskControl>>,
        peers: Peers,
    ) -> Arc<Self> {
        let changed = Arc::new(Notify::new());
        let faults = Arc::new(Self {
            me: config.id(),
            name: config.name.clone(),
            folder: config.data.clone(),
            control,
            disk,
            peers,
            state: Mutex::default(),
            changed: changed.clone(),
        });
        task::spawn(expire_faults(Arc::downgrade(&faults), changed));
        faults
    }

    /// Applies a fault injection command, or rejects it and leaves the active faults unchanged. `client` names the
    /// sender in the log. If the result's `soon` holds a pause, kill or wipe, the caller must pass that to [`meet`]
    /// after sending the reply.
    pub async fn take(&self, order: FaultOrder, client: &str, view: &View) -> Result<FaultStatus, RequestError> {
        let refuse = |why: String| RequestError::FaultRefused(format!("{}: {why}", self.name));
        if self.disk.is_none() && matches!(order, FaultOrder::SlowDisk { .. }) {
            return Err(refuse("this node's store cannot be slowed down".into()));
        }
        let mut found = HashMap::new();
        if let FaultOrder::Network { peers, .. } = &order {
            for member in view.peers_of(self.me).filter(|member| peers.contains(&member.id)) {
                found.insert(member.id, self.find(member.id, &member.quic).await.map_err(refuse)?);
            }
        }
        if order == FaultOrder::Wipe {
            let (folder, name) = (self.folder.clone(), self.name.clone());
            let marked = tokio::task::spawn_blocking(move || wipe::mark(&folder, &name)).await;
            let marked = marked.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            marked.map_err(|error| refuse(format!("cannot write the wipe marker: {error}")))?;
        }
        let is_peer = |node| found.contains_key(&node);
        let doom = {
            let mut state = lock(&self.state);
            let doom = state.plan.take(clock::mono_us(), &order, is_peer).map_err(refuse)?;
            state.addresses.extend(found);
            let zone = view.layout.member(self.me).map(|member| &member.zone);
            state.distant =
                view.peers_of(self.me).filter(|peer| Some(&peer.zone) != zone).map(|peer| peer.id).collect();
            self.apply(&mut state);
            doom
        };
        tracing::warn!(client, "fault injected: {order:?}");
        self.changed.notify_one();
        Ok(FaultStatus { soon: doom, ..self.status(view) })
    }

    /// Returns all active faults.
    pub fn status(&self, view: &View) -> FaultStatus {
        let (state, now_us) = (lock(&self.state), clock::mono_us());
        let peer = |(peer, fault, left_ms)| PeerFault { peer, name: view.name_of(peer).to_string(), fault, left_ms };
        let mut network: Vec<PeerFault> = state.plan.network(now_us).map(peer).collect();
        network.sort_by(|one, other| (&one.name, one.fault).cmp(&(&other.name, other.fault)));
        FaultStatus {
            network,
            slow_disk: state.plan.disk(now_us),
            clock: state.plan.clock(now_us),
            soon: None,
            counts: self.control.counts(),
        }
    }

    /// Returns a peer's addresses, from name resolution and from its current links.
    async fn find(&self, peer: NodeId, quic: &str) -> Result<HashSet<SocketAddr>, String> {
        let mut addresses: HashSet<SocketAddr> = self.peers.remotes(peer).into_iter().collect();
        let found = match tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host(quic)).await {
            Ok(Ok(found)) => {
                addresses.extend(found.take(ADDRESSES_MAX));
                Ok(())
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no answer within {} ms", LOOKUP_MAX.as_millis())),
        };
        match found {
            // A failed lookup is harmless if a link supplied an address.
            Err(why) if addresses.is_empty() => Err(format!("cannot resolve {quic}: {why}")),
            _ => Ok(addresses),
        }
    }

    /// Expires faults, refreshes peer addresses and returns the time until the next check.
    fn refresh(&self) -> Duration {
        let mut state = lock(&self.state);
        let now_us = clock::mono_us();
        if state.plan.expire(now_us) {
            tracing::warn!("an injected fault has expired");
        }
        self.apply(&mut state);
        let left = state.plan.poll_timeout().map(|at_us| Duration::from_micros(at_us.saturating_sub(now_us)));
        left.map_or(CHECK_INTERVAL, |left| left.min(CHECK_INTERVAL))
    }

    fn apply(&self, state: &mut State) {
        let rules = state.plan.rules();
        state.addresses.retain(|peer, _| rules.contains_key(peer));
        for (peer, addresses) in &mut state.addresses {
            if addresses.len() < ADDRESSES_MAX * 2 {
                addresses.extend(self.peers.remotes(*peer));
            }
        }
        let addresses = &state.addresses;
        let of = |peer: &NodeId| addresses.get(peer).into_iter().flatten().copied();
        self.control.set_peers(rules.iter().flat_map(|(peer, rule)| of(peer).map(|address| (address, *rule))));
        let is_delayed = |peer: &&NodeId| rules.get(*peer).is_some_and(|rule| rule.delay_us > 0 || rule.jitter_us > 0);
        let rates = state.plan.bandwidths().flat_map(|(peer, rate)| of(&peer).map(move |address| (address, rate)));
        self.control.limit_links(state.distant.iter().filter(is_delayed).flat_map(of), rates);
        if let Some(disk) = &self.disk {
            let delays = state.plan.disk_delays();
            disk.set(delays.read_us, delays.write_us);
        }
        let offset_ms = state.plan.clock_offset_ms();
        if std::mem::replace(&mut state.clock_offset_ms, offset_ms) != offset_ms {
            clock::set_wall_offset_ms(offset_ms);
        }
    }
}

/// Expires faults until the node stops.
async fn expire_faults(faults: Weak<Faults>, changed: Arc<Notify>) {
    loop {
        let Some(wait) = faults.upgrade().map(|faults| faults.refresh()) else { return };
        // A new command ends the wait early.
        let _ = tokio::time::timeout(wait, changed.notified()).await;
    }
}

/// Pauses or kills the process once the reply queued on `link` has been sent.
pub async fn meet(doom: Doom, link: &Link) {
    let sent = async {
        while link.end().is_none() && link.waiting(Class::Foreground) != (0, 0) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let _ = tokio::time::timeout(REPLY_QUEUE_TIME_MAX, sent).await;
    carry_out(doom).await;
}

/// Pauses or kills the process after the time that a reply needs to leave the machine.
pub(super) async fn carry_out(doom: Doom) {
    tokio::time::sleep(REPLY_SEND_TIME).await;
    match doom {
        Doom::Pause { for_ms } => {
            let paused = tokio::task::spawn_blocking(move || process::pause(for_ms)).await;
            match paused.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
                Ok(()) => tracing::warn!(for_ms, "resumed after an injected pause"),
                Err(error) => tracing::error!(%error, "cannot inject the pause"),
            }
        }
        Doom::Kill | Doom::Wipe => process::kill(),
    }
}
