//! The task that drives SWIM membership and clock synchronisation. It feeds datagrams and timer events to the state
//! machine and publishes the resulting views. Each outgoing datagram is accompanied by this machine's clock reading,
//! and by the notices of the members that yield.
//!
//! This task is the only one that publishes views, so it also applies each new cluster record to the view and the
//! links.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::inbox::Arrival;
use crate::host::peers::{PeerMember, Peers};
use crate::host::shared::LaneShared;
use crate::host::stall_detector::HEARTBEAT_US;
use crate::node::clock_sync::{self, Clocks};
use crate::node::event::News;
use crate::node::membership::{Condition, Membership, MembershipEvent, TICK_US, Yielding};
use crate::node::rollout::Members;
use crate::ring::view::View;

/// Capacity of the gossip task's input queue. Further inputs are dropped, which SWIM treats as packet loss.
const QUEUE_MAX: usize = 4_096;
/// The interval at which the task samples the counters of the links.
const LINK_SAMPLE_US: u64 = 1_000_000;
/// The longest time for which a node that begins to yield lets its lanes report to their successors first.
const LANES_WAIT: Duration = Duration::from_millis(20);

pub enum GossipInput {
    Datagram {
        from: NodeId,
        bytes: Bytes,
    },
    LinkUp(NodeId),
    LinkDown(NodeId),
    /// Announces this node's departure to its peers. The sender is signalled once the announcement has been sent.
    Leave(oneshot::Sender<()>),
}

pub type GossipSender = mpsc::Sender<GossipInput>;

pub fn channel() -> (GossipSender, mpsc::Receiver<GossipInput>) {
    mpsc::channel(QUEUE_MAX)
}

/// Derives this process's wall time from the clocks of all members.
pub struct Timekeeper {
    clocks: Clocks,
    settled: watch::Sender<bool>,
    corrects: bool,
}

impl Timekeeper {
    /// Detaches the process's wall time from the machine's clock, so that steps of that clock no longer affect it. The
    /// returned receiver becomes true once a majority of members agree on the time.
    pub fn start(clocks: Clocks) -> (Self, watch::Receiver<bool>) {
        let (settled, is_settled) = watch::channel(false);
        let mut timekeeper = Self { clocks, settled, corrects: false };
        timekeeper.update();
        (timekeeper, is_settled)
    }

    fn heard(&mut self, from: NodeId, wall_ms: u64) {
        self.clocks.heard(from, wall_ms, clock::boot_us());
        self.update();
    }

    fn update(&mut self) {
        let machine_us = clock::machine_offset_us();
        let offset_us = self.clocks.offset_us(machine_us, clock::boot_us());
        clock::set_cluster_offset(offset_us);
        if !*self.settled.borrow() && self.clocks.is_settled(machine_us, clock::boot_us()) {
            self.settled.send_replace(true);
        }
        match clock::error_us() {
            Some(error_us) if !self.corrects => {
                let ahead_ms = error_us / 1_000;
                tracing::warn!(
                    ahead_ms,
                    "this machine's clock is wrong: using the other members' time until it is corrected"
                );
                self.corrects = true;
            }
            // Require an exact match, so that a clock near the tolerance does not flood the log.
            None if self.corrects && offset_us == machine_us => {
                tracing::info!("this machine's clock is right again");
                self.corrects = false;
            }
            _ => {}
        }
    }
}

/// Runs the gossip loop until the node leaves the cluster.
pub async fn run(
    mut membership: Membership,
    mut timekeeper: Timekeeper,
    mut inputs: mpsc::Receiver<GossipInput>,
    handle: Handle,
    peers: Peers,
    shared: Arc<LaneShared>,
) {
    let mut snapshots = handle.control().snapshots();
    let (mut revision, mut sample_at_us, mut tick_at_us) = (None, 0, 0);
    let is_empty = handle.control().is_founding() && !handle.knows_record();
    let mut yielding = Yielding::new(handle.me()).with_empty_store(is_empty);
    let mut is_catching_up = true;
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        if revision.replace(snapshot.record.revision()) != Some(snapshot.record.revision()) && !snapshot.is_retired {
            follow(&snapshot.view, &mut membership, &mut timekeeper, &handle, &peers);
        }
        timekeeper.update();
        if clock::mono_us() >= tick_at_us {
            tick_at_us = clock::mono_us() + TICK_US;
            let condition = condition(&membership, &handle, &peers);
            is_catching_up = condition.is_catching_up;
            yielding.update(condition);
            let missing = handle.missing_for_quorum();
            peers.search(&missing);
            missing.into_iter().filter(|node| peers.connected(*node)).for_each(|node| membership.announce(node));
        }
        // A member that returns must yield from the moment at which it is up.
        publish_yielding(&mut yielding, &handle, &peers).await;
        if !is_catching_up {
            handle.note_catch_up_announced();
        }
        publish(&mut membership, &handle);
        shared.attention.heartbeat(clock::boot_us());
        while let Some((to, datagram)) = membership.poll_transmit() {
            send_notices(&yielding, &peers, to);
            // SWIM tolerates lost datagrams.
            let _ = peers.send_datagram(to, clock_sync::encode(clock::machine_wall_ms()));
            let _ = peers.send_datagram(to, datagram);
        }
        let now_us = clock::mono_us();
        if now_us >= sample_at_us {
            sample_at_us = now_us + LINK_SAMPLE_US;
            for node in peers.sample_links(now_us) {
                handle.tell_lanes(|| Arrival::News(News::Transferring(node)));
            }
        }
        let wait_us = membership.poll_timeout().map_or(HEARTBEAT_US, |at_us| at_us.saturating_sub(now_us));
        let wait = Duration::from_micros(wait_us.min(HEARTBEAT_US).min(tick_at_us.saturating_sub(now_us)));
        let input = tokio::select! {
            input = tokio::time::timeout(wait, inputs.recv()) => input,
            Ok(()) = snapshots.changed() => continue,
        };
        let now_us = clock::mono_us();
        match input {
            Err(_) => membership.handle_timeout(now_us),
            Ok(None) => return,
            Ok(Some(GossipInput::Datagram { from, bytes })) => {
                shared.attention.peer_seen(clock::boot_us());
                match clock_sync::decode(&bytes) {
                    Some(wall_ms) => timekeeper.heard(from, wall_ms),
                    None if yielding.receive(now_us, from, &bytes) => {}
                    None => membership.handle_datagram(now_us, from, &bytes),
                }
            }
            Ok(Some(GossipInput::LinkUp(node))) => {
                if let Some(path) = peers.path(node) {
                    handle.tell_lanes(|| Arrival::News(News::RoundTrip(node, path.round_trip_us)));
                }
                membership.link_up(now_us, node);
                publish_link(&handle, node, true);
                handle.tell_lanes(|| Arrival::News(News::LinkUp(node)));
            }
            Ok(Some(GossipInput::LinkDown(node))) => {
                membership.link_down(now_us, node);
                publish_link(&handle, node, false);
                handle.tell_lanes(|| Arrival::News(News::LinkDown(node)));
            }
            Ok(Some(GossipInput::Leave(done))) => {
                membership.leave(now_us);
                while let Some((to, datagram)) = membership.poll_transmit() {
                    let _ = peers.send_datagram(to, datagram);
                }
                let _ = done.send(());
                return;
            }
        }
        if membership.poll_timeout().is_some_and(|at_us| at_us <= now_us) {
            membership.handle_timeout(now_us);
        }
    }
}

fn condition(membership: &Membership, handle: &Handle, peers: &Peers) -> Condition {
    let view = handle.view();
    let paths = view.up_members().filter_map(|member| peers.path(member.id));
    let own_us = handle.as_member().health().own_delay().delay_us(clock::mono_us());
    let nearest_us = paths.map(|path| path.round_trip_us + own_us).min();
    Condition {
        generation: membership.generation(),
        is_catching_up: handle.catching_up_with(Members::Up).is_some(),
        is_stopping: handle.is_draining(),
        nearest_us,
    }
}

/// Passes a change among the members that yield to the lanes, and then to the peers.
async fn publish_yielding(yielding: &mut Yielding, handle: &Handle, peers: &Peers) {
    let (view, me) = (handle.view(), handle.me());
    if let Some(next) = yielding.apply(&view) {
        let is_own = next.yields(me) != view.yields(me);
        handle.set_view(Arc::new(next));
        match yielding.reason() {
            Some(reason) if is_own => {
                tracing::info!(reason, "yielding: other owners coordinate in this node's place");
                if !handle.is_starting() {
                    let _ = tokio::time::timeout(LANES_WAIT, handle.has_waiting_successors()).await;
                }
            }
            None if is_own => tracing::info!("no longer yielding"),
            _ => {}
        }
    }
    if yielding.take_news() {
        view.peers_of(me).for_each(|member| send_notices(yielding, peers, member.id));
    }
}

fn send_notices(yielding: &Yielding, peers: &Peers, to: NodeId) {
    // Every later datagram repeats the notices.
    let _ = peers.send_datagram(to, yielding.datagram(clock::mono_us()));
}

/// Applies `next`, the view of a new cluster record, to the failure detector, clock sync, published view and links.
fn follow(next: &View, membership: &mut Membership, timekeeper: &mut Timekeeper, handle: &Handle, peers: &Peers) {
    let me = handle.me();
    let others = || next.peers_of(me).filter(|member| !next.is_evicted(member.id));
    let ids: Vec<NodeId> = others().map(|member| member.id).collect();
    timekeeper.clocks.set_peers(&ids);
    // Members do not gossip with other nodes. For those, a member counts as up while a link to it is open.
    let is_member = next.is_active(me);
    publish(membership, handle);
    membership.set_members(clock::mono_us(), if is_member { &ids } else { &[] });
    // The only new events report the removed members as down, which the new view covers.
    while membership.poll_event().is_some() {}
    let is_up = |node| if is_member { membership.is_up(node) } else { peers.connected(node) };
    let up: Vec<bool> = next.members().map(|member| is_up(member.id)).collect();
    handle.observe_departures(next);
    handle.set_view(Arc::new(next.with_liveness_of(&handle.view()).with_flags(&up)));
    peers.set_members(others().map(|one| PeerMember { id: one.id, name: one.name.clone(), addr: one.quic.clone() }));
}

/// If this node is not a member (and so gets no gossip), publishes `node` as up or down according to its link.
fn publish_link(handle: &Handle, node: NodeId, up: bool) {
    let view = handle.view();
    if !view.is_active(handle.me()) {
        handle.set_view(Arc::new(view.with_up(node, up)));
    }
}

fn publish(membership: &mut Membership, handle: &Handle) {
    let mut view = None;
    while let Some(event) = membership.poll_event() {
        let (node, up, store) = match event {
            MembershipEvent::Up { node, store, .. } => (node, true, Some(store)),
            MembershipEvent::Restarted { node, store, .. } => (node, membership.is_up(node), Some(store)),
            MembershipEvent::Down { node } => (node, false, None),
        };
        let base = view.take().unwrap_or_else(|| handle.view());
        let base = store.map_or(base.clone(), |store| Arc::new(base.with_store(node, store)));
        let name = base.name_of(node).to_string();
        if base.is_up(node) != up {
            tracing::info!(node = name, up, "liveness");
        }
        // Report a fast restart as down and then up, because messages in flight to the old process are lost.
        let base = if matches!(event, MembershipEvent::Restarted { .. }) && base.is_up(node) {
            handle.set_view(Arc::new(base.with_up(node, false)));
            handle.view()
        } else {
            base
        };
        view = Some(Arc::new(base.with_up(node, up)));
    }
    if let Some(view) = view {
        handle.set_view(view);
    }
}
