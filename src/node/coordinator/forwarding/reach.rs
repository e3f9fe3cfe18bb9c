//! Decides how a silent first owner is reached, and when the next owner takes over.
//!
//! Two coordinators can pop one job, so a sender does not decide alone. It asks the owner through other nodes (a *search*), and
//! sends its requests through one that gets an answer. A shard has one search for each silent peer, whatever the number of requests.

use std::collections::BTreeMap;

use super::detours::Detours;
use super::{CHECK_US, Forwarder, Way};
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;

/// The takeover follows this long after the patience, which makes 500 ms on a local network.
const GRACE_US: u64 = 400_000;
/// A search that has a result repeats its question at this interval. A timer that is this late shows a stall of this node.
const RECHECK_US: u64 = 100_000;
/// A search asks through this many nodes, beginning with the other owners.
const RELAYS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    /// Requests go to this node, which is the owner itself or a relay.
    Through(NodeId),
    /// Requests wait for the result of the search.
    Unknown,
    /// The owner answers no node, so the next one takes over.
    Lost,
}

struct Search {
    /// A partition of this shard, by which the answers find it.
    address: Partition,
    reach: Reach,
    /// The start of the silence on all paths, and the time of the first question since.
    silence: Option<(u64, u64)>,
    /// True if the owner's machine has reported a closed port during that silence.
    is_closed: bool,
    due_us: u64,
}

/// Each map has at most one entry for each member that is up.
#[derive(Default)]
pub(in crate::node::coordinator) struct Contacts {
    searches: BTreeMap<NodeId, Search>,
    pub(super) detours: Detours,
    /// The time of each owner's latest reply to a forwarded request.
    pub(super) replied_us: BTreeMap<NodeId, u64>,
}

impl Contacts {
    #[inline]
    pub fn due_us(&self) -> Option<u64> {
        self.searches.values().map(|search| search.due_us).min()
    }

    /// Starts a search for an owner that has been silent since `since_us`, unless one is running.
    pub(super) fn search(&mut self, node: NodeId, address: Partition, since_us: u64, now_us: u64) {
        let (reach, silence) = (Reach::Unknown, Some((since_us, now_us)));
        self.searches.entry(node).or_insert(Search { address, reach, silence, is_closed: false, due_us: now_us });
    }

    /// Returns true if the owner's process has ended: its port is closed, and it answers no relay.
    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.searches.get(&node).is_some_and(|search| search.is_closed && search.reach == Reach::Lost)
    }

    pub(super) fn forget_unreachable(&mut self, view: &View) {
        self.detours.forget_unreachable(view);
        self.replied_us.retain(|node, _| view.is_up(*node));
    }
}

impl Forwarder {
    /// Returns the time since which `node` has owed an answer on every path.
    pub(super) fn unreached_since_us(&self, cx: &RequestContext, node: NodeId) -> Option<u64> {
        match self.contacts.searches.get(&node) {
            Some(search) => search.silence.map(|(since_us, _)| since_us),
            None => cx.peers.owed_since_us(node),
        }
    }

    pub(super) fn reach(&self, cx: &RequestContext, node: NodeId) -> Reach {
        match self.contacts.searches.get(&node) {
            _ if !cx.view.is_up(node) => Reach::Lost,
            Some(search) if cx.peers.is_unresponsive(node) => search.reach,
            Some(search) if cx.peers.is_late(node) && search.reach != Reach::Lost => search.reach,
            _ if cx.peers.is_unresponsive(node) => Reach::Unknown,
            _ => Reach::Through(self.contacts.detours.hop(node, cx.now.mono_us).unwrap_or(node)),
        }
    }

    /// Returns true if the requests that need one coordinator per key skip the owner `node`.
    pub(in crate::node::coordinator) fn is_replaced(&self, cx: &RequestContext, node: NodeId) -> bool {
        self.reach(cx, node) == Reach::Lost
    }

    /// Returns the node through which a write that waits for no search reaches the owner `node`, if there is one.
    pub(in crate::node::coordinator) fn known_hop(&self, cx: &RequestContext, node: NodeId) -> Option<NodeId> {
        match self.reach(cx, node) {
            Reach::Through(hop) => Some(hop),
            Reach::Unknown | Reach::Lost => cx.hears(node).then_some(node),
        }
    }

    /// Starts the search for an unresponsive peer, so that a later command finds its result ready.
    pub(in crate::node::coordinator) fn search_ahead(&mut self, cx: &RequestContext, node: NodeId) {
        let mut partitions = cx.replica.share.partitions(cx.view.layout.partitions);
        if cx.view.is_founded()
            && cx.view.is_up(node)
            && let Some(since_us) = cx.peers.silent_since_us(node)
            && let Some(address) = partitions.find(|partition| cx.view.is_owner(*partition, node))
        {
            self.contacts.search(node, address, since_us, cx.now.mono_us);
        }
    }

    /// Shortens the search for a peer whose port is closed. A firewall on one link reports the same, so the relays are still asked.
    pub(crate) fn note_closed_port(&mut self, cx: &RequestContext, node: NodeId) {
        let address = cx.replica.share.partitions(cx.view.layout.partitions).next();
        let Some(address) = address.filter(|_| cx.view.is_founded() && cx.view.is_up(node)) else { return };
        self.contacts.search(node, address, cx.now.mono_us, cx.now.mono_us);
        if let Some(search) = self.contacts.searches.get_mut(&node) {
            search.is_closed = !matches!(search.reach, Reach::Through(_));
        }
    }

    /// Records that a peer has answered a question on this way.
    pub(super) fn note_reached(&mut self, cx: &mut RequestContext, way: Way) {
        let Some(search) = self.contacts.searches.get_mut(&way.peer) else { return };
        // The first answer to a question has taken the fastest relay.
        if search.silence.take().is_some() || !way.is_relayed() {
            let before = std::mem::replace(&mut search.reach, Reach::Through(way.hop));
            search.is_closed = false;
            if !matches!(before, Reach::Through(_)) {
                wake_forwards(cx, way.peer);
            }
        }
    }

    /// Repeats the questions that are due, and gives up on the owners that have answered none for long enough.
    pub(in crate::node::coordinator) fn advance_searches(&mut self, cx: &mut RequestContext) {
        let now_us = cx.now.mono_us;
        let due = self.contacts.searches.iter().filter(|(_, search)| search.due_us <= now_us);
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            let search = self.contacts.searches.remove(&node);
            let Some(mut search) = search.filter(|_| cx.view.is_up(node) && cx.peers.is_late(node)) else { continue };
            let stalled_us = Some(now_us - search.due_us).filter(|late_us| *late_us >= RECHECK_US).unwrap_or(0);
            let postpone = |(since_us, asked_us): (u64, u64)| (since_us + stalled_us, asked_us + stalled_us);
            let (since_us, asked_us) = *search.silence.insert(search.silence.map_or((now_us, now_us), postpone));
            let unanswered_us = asked_us + cx.peers.patience_us(node);
            let lost_us = match search.is_closed {
                true => asked_us + CHECK_US + 2 * cx.peers.round_trip_us(node),
                false => unanswered_us.max(since_us + takeover_us(cx, node)),
            };
            if search.reach != Reach::Lost && now_us >= lost_us {
                search.reach = Reach::Lost;
                cx.stats.add("takeovers_total", 1);
                wake_forwards(cx, node);
            } else if search.reach != Reach::Lost && now_us >= unanswered_us {
                search.reach = Reach::Unknown;
            }
            let is_open = search.reach == Reach::Unknown;
            search.due_us = if is_open { lost_us.min(now_us + CHECK_US) } else { now_us + RECHECK_US };
            ask_on_all_ways(cx, node, search.address);
            self.contacts.searches.insert(node, search);
        }
    }
}

/// Returns the silence after which the next owner takes over from `node`.
pub(super) fn takeover_us(cx: &RequestContext, node: NodeId) -> u64 {
    cx.peers.patience_us(node) + GRACE_US
}

pub(super) fn ask_on_all_ways(cx: &mut RequestContext, peer: NodeId, partition: Partition) {
    Way::direct(peer, partition).ask_clock(cx);
    if cx.options.planted == InjectedBug::SendersTakeOverAlone {
        return;
    }
    let (view, me) = (cx.view, cx.options.me);
    let members = view.owners(partition).chain(view.stand_ins(partition));
    let mut relays: Vec<NodeId> = members.filter(|node| ![me, peer].contains(node) && view.is_up(*node)).collect();
    relays.sort_by_key(|node| cx.peers.is_unresponsive(*node));
    for hop in relays.into_iter().take(RELAYS_MAX) {
        Way { peer, hop, partition }.ask_clock(cx);
    }
}

fn wake_forwards(cx: &mut RequestContext, node: NodeId) {
    let awaits = |running: &InFlightRequest| {
        matches!(running.stage, Stage::Forwarded { to, .. } if to == node) && running.attempt.uses_relays()
    };
    for ticket in cx.requests.select(awaits) {
        if let Some(mut running) = cx.requests.unpark(ticket) {
            running.wake_us = cx.now.mono_us;
            cx.requests.park(ticket, running, cx.peers);
        }
    }
}
