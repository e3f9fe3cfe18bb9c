//! Stands for `host::gossip` and the links: the real rule of yielding, handshakes, closed ports, and the failure detector of
//! calm plans. The other plans have the erratic detector of `network`.

use super::World;
use super::events::Event;
use crate::data::id::NodeId;
use crate::node::event::{Event as Input, News};
use crate::node::membership::{Condition, TICK_US, Yielding};
use crate::sim::plan::tail::{DETECTION_US, SLOW_LINK_US};
use crate::wire::counters::PARTITIONS_CURRENT;

/// The shortest interval between two reports of one closed port.
const BOUNCE_US: u64 = 25_000;

const TICKS_PER_SAMPLE: usize = 10;

/// The state of one process.
pub(super) struct Gossip {
    yielding: Yielding,
    /// The members that yield, as far as the node knows.
    pub yielders: Vec<NodeId>,
    pub is_stopping: bool,
    is_catching_up: bool,
    ticks: usize,
    links: Vec<Link>,
}

struct Link {
    /// The peer's process, and the latest time at which it was in reach. Only a calm plan updates them.
    process: u64,
    reached_us: u64,
    next_bounce_us: u64,
}

impl Gossip {
    pub fn new(me: NodeId) -> Self {
        let (yielders, links) = Default::default();
        Self { yielding: Yielding::new(me), yielders, is_stopping: false, is_catching_up: false, ticks: 0, links }
    }
}

impl World {
    /// Resets the state of a node whose shards are about to start. The members of a new cluster do not yield.
    pub(super) fn start_gossip(&mut self, at: usize) {
        let link = |process: u64| Link { process: process.max(1), reached_us: self.now_us, next_bounce_us: 0 };
        let links = self.nodes.iter().map(|node| link(node.process)).collect();
        let (id, is_catching_up) = (self.nodes[at].id, self.now_us > 0);
        let yielders = Vec::from_iter(is_catching_up.then_some(id));
        self.nodes[at].gossip = Gossip { links, is_catching_up, yielders, ..Gossip::new(id) };
    }

    /// Connects a node whose shards have started.
    pub(super) fn open_links(&mut self, at: usize) {
        self.update_yielding(at);
        for peer in self.peers_up(at) {
            self.shake_hands(at, peer);
            if self.plan.is_calm() && self.is_reachable(at, peer) {
                self.detect(peer, at);
            }
        }
        let wait_us = self.net.between(1, TICK_US);
        self.after(wait_us, Event::GossipTick { node: at, process: self.nodes[at].process });
    }

    pub(super) fn tick_gossip(&mut self, at: usize) {
        self.after(TICK_US, Event::GossipTick { node: at, process: self.nodes[at].process });
        let (count, node) = (self.nodes.len(), &mut self.nodes[at]);
        if node.paused_until > self.now_us {
            return;
        }
        node.gossip.ticks += 1;
        if node.gossip.is_catching_up {
            let current: u64 = node.statuses().map(|status| status.stats.get(PARTITIONS_CURRENT)).sum();
            node.gossip.is_catching_up = current < node.placement.partitions_owned(node.id).count() as u64;
        }
        // The notices accompany the datagrams of SWIM, which go to one peer after another.
        let next = (at + node.gossip.ticks) % count;
        self.update_yielding(at);
        self.send_notices(at, next);
        if self.nodes[at].gossip.ticks.is_multiple_of(TICKS_PER_SAMPLE) {
            self.sample_links(at);
        }
        if self.plan.is_calm() {
            (0..count).filter(|of| *of != at).for_each(|of| self.detect(at, of));
        }
    }

    /// Tells the lanes of node `at` which of its links are busy with a backlog.
    fn sample_links(&mut self, at: usize) {
        for peer in 0..self.nodes.len() {
            let is_busy = |link| self.links.get(&link).is_some_and(|link| link.has_backlog());
            if self.is_reachable(at, peer) && (is_busy((at, peer)) || is_busy((peer, at))) {
                self.count("sim_links_busy", 1);
                self.push_input(at, Input::News(News::Transferring(self.nodes[peer].id)));
            }
        }
    }

    /// Lets node `at` decide whether it yields.
    pub(super) fn update_yielding(&mut self, at: usize) {
        let nearest_us = self.peers_up(at).into_iter().map(|peer| self.round_trip_us(at, peer)).min();
        let node = &mut self.nodes[at];
        let Gossip { is_catching_up, is_stopping, .. } = node.gossip;
        node.gossip.yielding.update(Condition { generation: node.process, is_catching_up, is_stopping, nearest_us });
        self.publish_yielding(at);
    }

    pub(super) fn receive_notices(&mut self, at: usize, from: usize, datagram: &[u8]) {
        let sender = self.nodes[from].id;
        if self.nodes[at].is_running() && self.nodes[at].paused_until <= self.now_us {
            self.nodes[at].gossip.yielding.receive(self.now_us, sender, datagram);
            self.publish_yielding(at);
        }
    }

    /// Passes a change among the members that yield to the lanes, and then to the peers.
    fn publish_yielding(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let view = node.gossip.yielding.apply(&node.placement);
        let yields = |id: &NodeId| view.as_ref().is_some_and(|view| view.yields(*id));
        let yielders: Vec<NodeId> = self.nodes.iter().map(|node| node.id).filter(yields).collect();
        if yielders != self.nodes[at].gossip.yielders {
            let numbers = Vec::from_iter(yielders.iter().filter_map(|id| self.number_of(*id)));
            self.trace.line(|| format!("{:>10} {at} believes that {numbers:?} yield", self.now_us));
            self.count("sim_orders_changed", 1);
            self.nodes[at].gossip.yielders = yielders;
            self.push_input(at, Input::News(News::View(self.view_of(at))));
        }
        if self.nodes[at].gossip.yielding.take_news() {
            (0..self.nodes.len()).for_each(|to| self.send_notices(at, to));
        }
    }

    fn send_notices(&mut self, from: usize, to: usize) {
        if from != to && self.cut[from][to] <= self.now_us && !self.net.chance(self.weather.loss_ppm) {
            let datagram = self.nodes[from].gossip.yielding.datagram(self.now_us);
            let wait_us = self.delay() + self.link_delay_us(from, to);
            self.after(wait_us, Event::YieldNotices { to, from, datagram });
        }
    }

    /// Gives node `at` what precedes any message on a new link: the round trip, and the peer's notices.
    pub(super) fn shake_hands(&mut self, at: usize, peer: usize) {
        let id = self.nodes[peer].id;
        if self.nodes[at].placement.is_active(id) {
            self.push_input(at, Input::News(News::RoundTrip(id, self.round_trip_us(at, peer))));
        }
        if self.is_reachable(at, peer) {
            let datagram = self.nodes[peer].gossip.yielding.datagram(self.now_us);
            self.receive_notices(at, peer, &datagram);
        }
    }

    /// Updates what node `at` believes about node `of`. Like SWIM, it ignores a cut link while a third node reaches both.
    fn detect(&mut self, at: usize, of: usize) {
        let is_in_reach = (0..self.nodes.len()).any(|via| self.is_reachable(at, via) && self.is_reachable(via, of));
        let (id, process, was_up) = (self.nodes[of].id, self.nodes[of].process, self.nodes[at].up[of]);
        let link = &mut self.nodes[at].gossip.links[of];
        let has_restarted = is_in_reach && link.process != process;
        if is_in_reach {
            (link.process, link.reached_us) = (process, self.now_us);
        }
        let is_up = self.now_us < link.reached_us + DETECTION_US;
        if was_up && (!is_up || has_restarted) {
            self.push_input(at, Input::News(News::LinkDown(id)));
        }
        if was_up && has_restarted {
            self.shake_hands(at, of);
        }
        self.notice(at, of, Some(is_up));
        if is_up && (!was_up || has_restarted) {
            self.push_input(at, Input::News(News::LinkUp(id)));
        }
    }

    /// Answers a packet for the dead process of node `to`, if its machine reports closed ports.
    pub(super) fn bounce(&mut self, from: usize, to: usize) {
        let is_reported = self.nodes[to].reports_closed_port && self.cut[to][from] <= self.now_us;
        let link = &mut self.nodes[from].gossip.links[to];
        if is_reported && self.now_us >= link.next_bounce_us {
            link.next_bounce_us = self.now_us + BOUNCE_US;
            self.count("sim_ports_closed", 1);
            self.trace.line(|| format!("{:>10} {to} reports a closed port to {from}", self.now_us));
            let (process, input) = (self.nodes[from].process, Input::News(News::PortClosed(self.nodes[to].id)));
            self.after(self.round_trip_us(from, to) / 2, Event::Input { to: from, process, input });
        }
    }

    /// Returns the delay that one link adds to that of the whole network.
    pub(super) fn link_delay_us(&self, from: usize, to: usize) -> u64 {
        let until_us = self.nodes[from].slow_links_until.max(self.nodes[to].slow_links_until);
        if until_us > self.now_us { SLOW_LINK_US } else { 0 }
    }

    fn round_trip_us(&self, one: usize, other: usize) -> u64 {
        self.weather.delay_min_us + self.weather.delay_max_us + 2 * self.link_delay_us(one, other)
    }

    fn peers_up(&self, at: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|peer| *peer != at && self.nodes[at].up[*peer]).collect()
    }
}
